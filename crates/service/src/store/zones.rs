//! Lets a scan skip large ranges of rows that are deleted but not yet freed (see `deletions.rs`).
//!
//! A *zone map* divides a table into zones of adjacent rows, and keeps for each zone a timestamp that covers
//! all writes in it. If a deletion's dependencies cover that timestamp, none of these writes survives the
//! deletion, so the scan need not read them.

use super::Direction;
use chinwag_proto::{
    causal::Timestamp,
    service::Datum,
    storage::{Key, Table},
};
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
    #[serde(with = "crate::crdt::rows")]
    pub rows: Table<K, V>,
    /// The zones by their first keys. Each row belongs to the last zone that begins at or before it. The
    /// boundaries depend on the order of the updates, so they can differ between replicas.
    #[derive_where(skip)]
    #[serde(with = "pairs")]
    zones: BTreeMap<K, Zone>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Zone {
    /// The number of rows in the zone. Invariant: it is not zero.
    rows: usize,
    /// Invariant: this covers at least one timestamp of each write in the zone.
    written: Timestamp,
}

/// The range that a tombstone hides.
pub(super) struct DeletedRange<'a, K> {
    /// The dependencies of the deletion.
    pub seen: &'a Timestamp,
    pub start: K,
    /// The exclusive end of the range, or `None` if it extends to the end of the table.
    pub end: Option<K>,
}

impl<K: Key + Datum, V: Datum + Default> ZonedTable<K, V> {
    /// Records a coming write with this timestamp in the key's zone, and returns the row, which it creates if
    /// it is missing. A zone with more than `zone_rows` rows is split in half first.
    pub fn prepare_write(&mut self, key: K, ts: &Timestamp, zone_rows: usize) -> &mut V {
        let Some((first, zone)) = self.zones.range_mut(..=&key).next_back() else {
            // The key precedes all zones, so extend the first zone down to it, or create one.
            let first = self.zones.pop_first().map(|(_, zone)| zone);
            self.zones.insert(key.clone(), first.unwrap_or(Zone { rows: 0, written: ts.clone() }));
            return self.prepare_write(key, ts, zone_rows);
        };

        let find_middle = || self.rows.range_keys(first..).nth(zone.rows / 2).map(Cow::into_owned);
        if let Some(middle) = (zone.rows > zone_rows).then(find_middle).flatten() {
            let upper = Zone { rows: zone.rows.div_ceil(2), written: zone.written.clone() };
            zone.rows /= 2;
            self.zones.insert(middle, upper);
            return self.prepare_write(key, ts, zone_rows);
        }

        let (row, is_new) = self.rows.get_or_add(key);
        zone.rows += usize::from(is_new);
        zone.written.merge(ts);
        row
    }

    /// Removes a row that exists.
    pub fn remove(&mut self, key: K) {
        let zone = self.zones.range_mut(..=&key).next_back();
        self.rows.remove_existing(key);

        let Some((first, zone)) = zone else { return };
        zone.rows -= 1;
        if zone.rows == 0 {
            let first = first.clone();
            self.zones.remove(&first);
        }
    }

    /// Scans a range, and returns the rows that `visible` keeps. Whenever `visible` drops a row, the scan
    /// asks `deleted` for the tombstones over that key, and skips the zones that one of them hides
    /// completely.
    pub fn scan<'a, T>(
        &'a self,
        (start, end): (Bound<K>, Bound<K>),
        direction: Direction,
        deleted: impl Fn(&K) -> Vec<DeletedRange<'a, K>>,
        visible: impl Fn(&K, Cow<'a, V>) -> Option<T>,
    ) -> impl Iterator<Item = (K, T)> {
        let mut rows = self.rows.range((start.clone(), end.clone()));
        iter::from_fn(move || {
            loop {
                let (key, row) = direction.next(&mut rows)?;
                if let Some(row) = visible(&key, row) {
                    return Some((key.into_owned(), row));
                }

                for deletion in deleted(&key) {
                    let rest = match direction {
                        Direction::Forward => {
                            let next = self.first_unseen(&key, deletion)?;
                            (next > *key).then(|| (Bound::Included(next), end.clone()))
                        }
                        Direction::Backward => {
                            let seen_from = self.start_of_seen(&key, deletion);
                            seen_from.map(|first| (start.clone(), Bound::Excluded(first)))
                        }
                    };
                    if let Some(rest) = rest {
                        rows = self.rows.range(rest);
                        break;
                    }
                }
            }
        })
    }

    /// Rebuilds the zones after rows were lost. `written` returns a timestamp that covers all writes of a
    /// row.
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

    /// Returns the start of the first zone, from that of `key` on, in which a write may survive the deletion.
    /// If there is no such zone, returns the end of the deleted range.
    fn first_unseen(
        &self,
        key: &K,
        DeletedRange { seen, end, .. }: DeletedRange<'_, K>,
    ) -> Option<K> {
        let zone_start = self.zones.range(..=key).next_back().map_or(key, |(first, _)| first);
        let is_in_range = |first: &K| end.as_ref().is_none_or(|end| first < end);
        let mut zones = self.zones.range(zone_start..).take_while(|(first, _)| is_in_range(first));

        match zones.find(|(_, zone)| !seen.covers(&zone.written)) {
            Some((first, _)) => Some(first.clone()),
            None => end,
        }
    }

    /// Returns the least key from which no write up to `key` survives the deletion. Returns `None` if one may
    /// survive in the zone of `key`.
    fn start_of_seen(
        &self,
        key: &K,
        DeletedRange { seen, start, .. }: DeletedRange<'_, K>,
    ) -> Option<K> {
        let mut least = None;
        for (first, zone) in self.zones.range(..=key).rev() {
            if !seen.covers(&zone.written) {
                break;
            }
            if *first <= start {
                return Some(start);
            }
            least = Some(first);
        }
        least.cloned()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zone_counts_each_row_once() {
        let mut table = ZonedTable::<u8, u8>::default();

        for key in [1, 2, 1] {
            table.prepare_write(key, &Timestamp::zero(1), 8);
        }

        assert_eq!(table.zones[&1].rows, 2);
    }
}
