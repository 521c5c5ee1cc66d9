//! A table with a *zone map*, which tells without a read that a client had seen all rows of a range. So a
//! search can leave out the rows that `deletions.rs` has marked as deleted.

use chinwag_proto::{Datum, Key, Table, Timestamp};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeMap, iter, ops::Bound};

/// A table whose rows are divided into zones of adjacent keys.
#[derive_where(Debug, PartialEq, Eq, PartialOrd, Ord, Hash; K, V)]
#[derive_where(Default)]
#[derive(Clone, Serialize, Deserialize)]
#[serde(bound = "K: Key + Datum, V: Datum")]
pub(super) struct ZonedTable<K: Key + Clone, V: Clone> {
    /// A caller may change rows here, but must add and remove them with the methods below.
    #[serde(with = "crate::data::rows")]
    pub rows: Table<K, V>,
    /// The zones with their first keys, in ascending order. Each row belongs to the last zone that begins at
    /// or before it. They depend on the order of the updates, so replicas differ in them.
    #[derive_where(skip)]
    #[serde(with = "pairs")]
    zones: BTreeMap<K, Zone>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Zone {
    /// Invariant: the number of its rows, which is not zero.
    rows: usize,
    /// Invariant: it covers a timestamp of each change in these rows.
    written: Timestamp,
}

/// Deleted rows, from some key on.
pub(super) struct Deleted<'a, K> {
    /// The dependencies of the deletion.
    pub seen: &'a Timestamp,
    /// The first key that the deletion does not concern, if there is one.
    pub end: Option<K>,
}

impl<K: Key + Datum, V: Datum + Default> ZonedTable<K, V> {
    /// Prepares a change with this timestamp, and adds its row if there is none. A zone with more than
    /// `zone_rows` rows is halved first.
    pub fn prepare(&mut self, key: K, ts: &Timestamp, zone_rows: usize) {
        let Some((first, zone)) = self.zones.range_mut(..=&key).next_back() else {
            let first = self.zones.pop_first().map(|(_, zone)| zone);
            self.zones.insert(key.clone(), first.unwrap_or(Zone { rows: 0, written: ts.clone() }));
            return self.prepare(key, ts, zone_rows);
        };
        let middle = || self.rows.range_keys(first..).nth(zone.rows / 2).map(Cow::into_owned);
        if let Some(middle) = (zone.rows > zone_rows).then(middle).flatten() {
            let upper = Zone { rows: zone.rows.div_ceil(2), written: zone.written.clone() };
            zone.rows /= 2;
            self.zones.insert(middle, upper);
            return self.prepare(key, ts, zone_rows);
        }
        let len = self.rows.len();
        self.rows.or_default(key);
        zone.rows += self.rows.len() - len;
        zone.written.merge(ts);
    }

    /// Removes a row that exists.
    pub fn remove(&mut self, key: &K) {
        self.rows.remove(key);
        let Some((first, zone)) = self.zones.range_mut(..=key).next_back() else { return };
        zone.rows -= 1;
        if zone.rows == 0 {
            let first = first.clone();
            self.zones.remove(&first);
        }
    }

    /// Returns the rows in a range that `visible` keeps. Only after a row that it drops, the search asks
    /// `deleted` for the deletions of that key, and jumps over the zones that one of them has seen.
    pub fn search<'a, T>(
        &'a self,
        (start, end): (Bound<K>, Bound<K>),
        deleted: impl Fn(&K) -> Vec<Deleted<'a, K>>,
        visible: impl Fn(&K, Cow<'a, V>) -> Option<T>,
    ) -> impl Iterator<Item = (K, T)> {
        let mut rows = self.rows.range((start, end.clone()));
        iter::from_fn(move || {
            loop {
                let (key, row) = rows.next()?;
                if let Some(row) = visible(&key, row) {
                    return Some((key.into_owned(), row));
                }
                for deletion in deleted(&key) {
                    let next = self.first_unseen(&key, deletion)?;
                    if next > *key {
                        rows = self.rows.range((Bound::Included(next), end.clone()));
                        break;
                    }
                }
            }
        })
    }

    /// Makes the zones again after a loss of rows. `written` covers all changes.
    pub fn reindex(&mut self, written: impl Fn(&V) -> Timestamp, zone_rows: usize) {
        self.zones.clear();
        for (number, (key, row)) in self.rows.iter().enumerate() {
            if number % zone_rows == 0 {
                self.zones.insert(key.into_owned(), Zone { rows: 0, written: written(&row) });
            }
            let zone = self.zones.values_mut().next_back().expect("the first row has made one");
            zone.rows += 1;
            zone.written.merge(&written(&row));
        }
    }

    /// Returns the first key from this one on that can have a change which the deletion leaves.
    fn first_unseen(&self, key: &K, Deleted { seen, end }: Deleted<'_, K>) -> Option<K> {
        let own = self.zones.range(..=key).next_back().map_or(key, |(first, _)| first);
        let is_concerned = |first: &K| end.as_ref().is_none_or(|end| first < end);
        let mut zones = self.zones.range(own..).take_while(|(first, _)| is_concerned(first));
        match zones.find(|(_, zone)| !seen.covers(&zone.written)) {
            Some((first, _)) => Some(first.clone()),
            None => end,
        }
    }
}

/// Writes a map as a list of pairs, because the key of a JSON object cannot be a tuple.
mod pairs {
    use super::*;
    use serde::{Deserializer, Serializer};

    pub fn serialize<K: Datum, S: Serializer>(
        zones: &BTreeMap<K, Zone>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(zones)
    }

    pub fn deserialize<'de, K: Datum + Ord, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<K, Zone>, D::Error> {
        Vec::deserialize(deserializer).map(BTreeMap::from_iter)
    }
}
