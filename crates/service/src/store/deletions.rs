//! Deletes large prefixes and collections without stalling the replica. The update frees a limited number of
//! rows, and leaves a range *tombstone* for the rest. Reads skip the changes that a tombstone hides. Garbage
//! collection frees them later in small steps, and then drops the tombstone.
//!
//! A tombstone hides exactly the changes that the deletion's dependencies cover. All of these were applied
//! before the deletion, so it does not matter when a row is freed, and writes can ignore tombstones.
//!
//! A *change* in a row is one stored write with its timestamps: see `crdt/mod.rs`. The tombstones are kept in
//! `Store::tombstones`, and `Limits` in `mod.rs` sets the size of a step.

use super::{
    Collections, Direction, KeyRow, KeyStats, Store, ValueKind, collection::Name,
    counters::AdditionName, zones::DeletedRange,
};
use crate::crdt::{Data, Place, Register};
use chinwag_proto::{
    causal::{RequestId, Timestamp},
    service::Datum,
};
use serde::{Deserialize, Serialize, Serializer};
use std::{borrow::Cow, collections::BTreeMap, ops::Bound};

/// Maximum number of keys and prefixes with tombstones. Beyond it, a deletion frees all of its rows
/// immediately.
pub(super) const TOMBSTONES_MAX: usize = 16 << 10;

/// Large rows take longer to read, so a [`Budget`] is charged one extra row for every this many bytes.
const BYTES_PER_ROW: usize = 4 << 10;

/// The tombstones of all deletions that still have rows to free.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Tombstones {
    /// The tombstones of deleted prefixes, each with the next key to free.
    prefixes: BTreeMap<String, Vec<Tombstone<String>>>,
    /// The tombstones of deleted collections, by key.
    keys: BTreeMap<String, Vec<Tombstone<NextRows>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Tombstone<T> {
    /// The dependencies of the deletion.
    seen: Timestamp,
    /// Where garbage collection resumes.
    next: T,
}

/// The next row to free in each collection of a key. A field is `None` if that collection is finished, or if
/// the update does not delete it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct NextRows {
    counter: Option<AdditionName>,
    set: Option<String>,
    map: Option<String>,
    list: Option<Place>,
}

/// The number of rows that an update or a step of garbage collection may still read.
pub(super) struct Budget {
    rows: usize,
    /// The current update, if its own earlier changes must be deleted too. A tombstone could not tell these
    /// from the update's later changes, so the budget is then unlimited.
    own: Option<RequestId>,
}

/// The store without its deleted rows. It is equal at all replicas that have applied the same updates,
/// however far their garbage collection has come.
pub(super) struct VisibleStore<'a>(pub &'a Store);

impl Store {
    /// Returns the budget for one operation of the update `id`, whose batch has `changes` operations.
    pub(super) fn budget(&self, id: RequestId, changes: usize) -> Budget {
        // A service that contains the store can apply several operations with one update.
        let own = self.last_update.filter(|last| *last == id);
        if own.is_some()
            || self.tombstones.prefixes.len() + self.tombstones.keys.len() >= TOMBSTONES_MAX
        {
            return Budget { rows: usize::MAX, own };
        }

        // Even in a large batch, each operation can free a small collection, so that few tombstones are left.
        let rows_min = self.limits.step_rows / 64;
        Budget { rows: (self.limits.step_rows / changes).max(rows_min), own }
    }

    /// Deletes the changes that `seen` covers in all keys with this prefix.
    pub(super) fn delete_prefix(&mut self, prefix: &str, seen: &Timestamp, budget: &mut Budget) {
        self.free_prefix(prefix, Tombstone { seen: seen.clone(), next: prefix.into() }, budget);
    }

    /// Deletes the changes that `seen` covers in the collections of a key, except for one kind.
    pub(super) fn delete_collections(
        &mut self,
        key: &str,
        seen: &Timestamp,
        kept: ValueKind,
        budget: &mut Budget,
    ) {
        let next = NextRows {
            counter: (kept != ValueKind::Counter).then(Name::least),
            set: (kept != ValueKind::Set).then(Name::least),
            map: (kept != ValueKind::Map).then(Name::least),
            list: (kept != ValueKind::List).then(Name::least),
        };
        self.free_collections(key, Tombstone { seen: seen.clone(), next }, budget);
    }

    /// Frees the next rows of one tombstone. Returns `false` if there is no tombstone.
    pub(super) fn free_some_rows(&mut self) -> bool {
        let budget = &mut Budget { rows: self.limits.step_rows.max(1), own: None };
        if let Some((key, tombstone)) = take_tombstone(&mut self.tombstones.keys) {
            self.free_collections(&key, tombstone, budget);
        } else if let Some((prefix, tombstone)) = take_tombstone(&mut self.tombstones.prefixes) {
            self.free_prefix(&prefix, tombstone, budget);
        } else {
            return false;
        }
        true
    }

    /// Returns the row of a key without the changes that tombstones hide, or `None` if nothing is left.
    pub(super) fn visible_row(&self, key: &str) -> Option<Cow<'_, KeyRow>> {
        self.visible(key, self.keys.rows.get(key)?)
    }

    /// Returns the keys in a range, each with its [`Store::visible_row`].
    pub(super) fn visible_rows(
        &self,
        keys: (Bound<String>, Bound<String>),
        direction: Direction,
    ) -> impl Iterator<Item = (String, Cow<'_, KeyRow>)> {
        let deleted = |key: &String| {
            let prefixes = self.tombstones.matching_prefixes(key);
            prefixes
                .map(|(prefix, seen)| DeletedRange {
                    seen,
                    start: prefix.to_string(),
                    end: end_of_prefix(prefix),
                })
                .collect()
        };
        self.keys.scan(keys, direction, deleted, |key, row| self.visible(key, row))
    }

    fn visible<'a>(&self, key: &str, row: Cow<'a, KeyRow>) -> Option<Cow<'a, KeyRow>> {
        let hidden = self.tombstones.hiding(key, ValueKind::Whole);
        if hidden.is_empty() && !self.tombstones.keys.contains_key(key) {
            return Some(row);
        }

        let mut key_row = row.into_owned();
        hidden.iter().for_each(|seen| key_row.text.forget(seen));
        if let Some(stats) = &mut key_row.stats {
            let Collections { counters, sets, maps, lists } = &self.collections;
            let KeyStats { counter, folded, set, map, list } = &mut **stats;
            hidden.iter().for_each(|seen| folded.forget(seen));
            counters.recount(key, counter, self.tombstones.hiding(key, ValueKind::Counter));
            sets.recount(key, set, self.tombstones.hiding(key, ValueKind::Set));
            maps.recount(key, map, self.tombstones.hiding(key, ValueKind::Map));
            lists.recount(key, list, self.tombstones.hiding(key, ValueKind::List));
        }

        key_row.drop_empty_stats();
        (!key_row.is_empty()).then_some(Cow::Owned(key_row))
    }

    /// Frees the keys under a prefix, and stores the tombstone if the budget runs out first.
    fn free_prefix(&mut self, prefix: &str, mut tombstone: Tombstone<String>, budget: &mut Budget) {
        let end = end_of_prefix(prefix).map_or(Bound::Unbounded, Bound::Excluded);
        let range = (Bound::Included(tombstone.next.clone()), end);
        let keys = self.keys.rows.range_keys(range.clone()).map(Cow::into_owned);
        let keys: Vec<_> = keys.take(budget.rows.saturating_add(1)).collect();

        for key in keys {
            if !budget.take_row(key.len()) {
                tombstone.next = key;
                add_tombstone(&mut self.tombstones.prefixes, prefix, tombstone);
                // Scan the freed range once, so that the table remembers that it is empty. Otherwise every
                // later listing would step over the removed rows.
                self.keys.rows.range_keys(range).next();
                return;
            }

            self.delete_collections(&key, &tombstone.seen, ValueKind::Whole, budget);
            self.change(&key, |key_row, _| {
                budget.charge(key_row.text.values().map(|timed| timed.value.len()).sum());
                budget.delete(&mut key_row.text, &tombstone.seen);
            });
        }
    }

    /// Frees the rows of a key's collections, and stores the tombstone if the budget runs out first.
    fn free_collections(
        &mut self,
        key: &str,
        mut tombstone: Tombstone<NextRows>,
        budget: &mut Budget,
    ) {
        let Tombstone { seen, next } = &mut tombstone;
        let mut remaining = NextRows::default();

        self.change(key, |key_row, Collections { counters, sets, maps, lists }| {
            let Some(stats) = &mut key_row.stats else { return };
            if next.counter.is_some() {
                stats.folded.forget(seen);
            }

            remaining = NextRows {
                counter: counters.free(key, &mut stats.counter, seen, next.counter.take(), budget),
                set: sets.free(key, &mut stats.set, seen, next.set.take(), budget),
                map: maps.free(key, &mut stats.map, seen, next.map.take(), budget),
                list: lists.free(key, &mut stats.list, seen, next.list.take(), budget),
            };
        });

        if remaining != NextRows::default() {
            add_tombstone(
                &mut self.tombstones.keys,
                key,
                Tombstone { next: remaining, ..tombstone },
            );
        }
    }
}

impl Tombstones {
    pub fn is_empty(&self) -> bool {
        self.prefixes.is_empty() && self.keys.is_empty()
    }

    /// Returns the dependencies of the deletions that hide changes of this kind in a key.
    pub fn hiding<'a>(&'a self, key: &str, kind: ValueKind) -> Vec<&'a Timestamp> {
        let has_rows_left = |Tombstone { next, .. }: &&Tombstone<NextRows>| match kind {
            ValueKind::Whole => false,
            ValueKind::Counter => next.counter.is_some(),
            ValueKind::Set => next.set.is_some(),
            ValueKind::Map => next.map.is_some(),
            ValueKind::List => next.list.is_some(),
        };

        let tombstones = self.keys.get(key).into_iter().flatten();
        let own = tombstones.filter(has_rows_left).map(|tombstone| &tombstone.seen);
        own.chain(self.matching_prefixes(key).map(|(_, seen)| seen)).collect()
    }

    /// Returns each prefix of `key` that has a tombstone, with the dependencies of its deletion.
    fn matching_prefixes<'a>(
        &'a self,
        key: &str,
    ) -> impl Iterator<Item = (&'a str, &'a Timestamp)> {
        let mut found = Vec::new();
        let mut last = Bound::Included(key);

        while let Some((prefix, tombstones)) =
            self.prefixes.range::<str, _>((Bound::Unbounded, last)).next_back()
        {
            if key.starts_with(prefix) {
                found.extend(tombstones.iter().map(|tombstone| (prefix.as_str(), &tombstone.seen)));
                last = Bound::Excluded(prefix);
            } else {
                // Any remaining match is a prefix of both strings, so skip to their common prefix.
                let common = key.bytes().zip(prefix.bytes()).take_while(|(a, b)| a == b).count();
                last = Bound::Included(&key[..key.floor_char_boundary(common)]);
            }
        }
        found.into_iter()
    }
}

impl Budget {
    /// Charges the budget for a row of this size in bytes. Returns `false` if it was already used up.
    pub fn take_row(&mut self, bytes: usize) -> bool {
        let Some(remaining) = self.rows.checked_sub(1) else { return false };
        self.rows = remaining;
        self.charge(bytes);
        true
    }

    /// Returns whether [`Budget::delete`] would change a row.
    pub fn would_delete<T: Datum>(&self, row: &Register<T>, seen: &Timestamp) -> bool {
        row.has_change_seen_by(seen) || self.own.is_some_and(|id| row.has_change_of(id))
    }

    /// Deletes the changes of a row that `seen` covers.
    pub fn delete<T: Datum>(&self, row: &mut Register<T>, seen: &Timestamp) {
        if let Some(id) = self.own {
            row.merge_duplicate(id, seen);
        }
        row.forget(seen);
    }

    fn charge(&mut self, bytes: usize) {
        self.rows = self.rows.saturating_sub(bytes / BYTES_PER_ROW);
    }
}

/// An arbitrary total order, for sorting only.
impl<T: Ord> Ord for Tombstone<T> {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.seen.total_cmp(&other.seen).then_with(|| self.next.cmp(&other.next))
    }
}

impl<T: Ord> PartialOrd for Tombstone<T> {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

/// Writes a map from each key to its row and the rows of its collections.
impl Serialize for VisibleStore<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Store { collections: Collections { counters, sets, maps, lists }, tombstones, .. } =
            self.0;
        let entries = self
            .0
            .visible_rows((Bound::Unbounded, Bound::Unbounded), Direction::Forward)
            .map(|(key, key_row)| {
                let rows = key_row.stats.as_ref().map(|stats| {
                    (
                        counters.serialized(
                            &key,
                            &stats.counter,
                            tombstones.hiding(&key, ValueKind::Counter),
                        ),
                        sets.serialized(&key, &stats.set, tombstones.hiding(&key, ValueKind::Set)),
                        maps.serialized(&key, &stats.map, tombstones.hiding(&key, ValueKind::Map)),
                        lists.serialized(
                            &key,
                            &stats.list,
                            tombstones.hiding(&key, ValueKind::List),
                        ),
                    )
                });
                (key, (key_row, rows))
            });

        serializer.collect_map(entries)
    }
}

/// Returns the smallest string that sorts after all strings with this prefix, if there is one.
pub(super) fn end_of_prefix(prefix: &str) -> Option<String> {
    let mut end = prefix.trim_end_matches(char::MAX).to_owned();
    let next = (end.pop()?..=char::MAX).nth(1)?;
    end.push(next);
    Some(end)
}

/// Adds a tombstone and drops those that it makes redundant, so that deleting a range again takes no space.
fn add_tombstone<T: RemainingRows>(
    by_name: &mut BTreeMap<String, Vec<Tombstone<T>>>,
    name: &str,
    tombstone: Tombstone<T>,
) {
    let tombstones = by_name.entry(name.into()).or_default();
    tombstones
        .retain(|old| !(tombstone.seen.covers(&old.seen) && tombstone.next.includes(&old.next)));
    tombstones.push(tombstone);
}

fn take_tombstone<T>(
    by_name: &mut BTreeMap<String, Vec<Tombstone<T>>>,
) -> Option<(String, Tombstone<T>)> {
    let mut first = by_name.first_entry()?;
    let tombstone = first.get_mut().pop()?;
    let name = if first.get().is_empty() { first.remove_entry().0 } else { first.key().clone() };
    Some((name, tombstone))
}

/// A resume point, which stands for the rows that a deletion has yet to free.
trait RemainingRows {
    /// Returns whether every row that remains for `other` also remains for `self`.
    fn includes(&self, other: &Self) -> bool;
}

impl RemainingRows for String {
    fn includes(&self, other: &Self) -> bool {
        self <= other
    }
}

impl RemainingRows for NextRows {
    fn includes(&self, other: &Self) -> bool {
        fn includes<N: Ord>(own: &Option<N>, other: &Option<N>) -> bool {
            other.is_none() || (own.is_some() && own <= other)
        }

        includes(&self.counter, &other.counter)
            && includes(&self.set, &other.set)
            && includes(&self.map, &other.map)
            && includes(&self.list, &other.list)
    }
}
