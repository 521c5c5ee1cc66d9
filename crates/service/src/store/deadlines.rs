//! The store's index of deadlines, which also tells whether a given key has an overdue row. `expiry.rs` uses
//! that to refuse queries.
//!
//! The stored index is sorted by deadline, so a search for one key would read the overdue rows of all others.
//! The index therefore counts the overdue rows of each key in memory. It reads a row once, when the first
//! query comes after its deadline, and each write and removal adjusts the counts. Their cost thus depends
//! neither on the number of queries nor on the size of the keys that are read.

use super::collection::Name;
use crate::crdt::Deadlines;
use chinwag_proto::{
    service::{Datum, Keys, Recent},
    storage::{Key, Tables},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    mem,
    ops::Bound,
    sync::{Mutex, MutexGuard, PoisonError},
};

/// The memory for the counts of one index, in bytes. It suffices for about 50,000 keys.
const COUNTS_BYTES_MAX: usize = 4 << 20;

/// The memory that a count takes besides its key, in bytes, roughly.
const COUNT_BYTES: usize = 64;

/// An index of a table's rows by deadline, with the number of overdue rows of each key. Only the index is a
/// part of the store's value.
#[derive_where(Debug, PartialEq, Eq, PartialOrd, Ord, Hash; K)]
#[derive_where(Default)]
#[derive(Serialize, Deserialize)]
#[serde(transparent, bound = "K: RowAddress")]
pub(super) struct CountedDeadlines<K: RowAddress> {
    index: Deadlines<K>,
    /// `None` until a query needs them. The mutex lets a query count, although it only reads the store.
    #[serde(skip)]
    #[derive_where(skip)]
    counts: Mutex<Option<Box<Counts<K>>>>,
}

/// Identifies a row in a table of the store.
pub(super) trait RowAddress: Key + Datum {
    /// Returns an address that is not greater than any other.
    fn first() -> Self;

    /// Returns the key of the store to which the row belongs.
    fn store_key(&self) -> &str;
}

/// The number of entries that each key has in the beginning of an index.
#[derive(Clone)]
struct Counts<K> {
    /// Invariant: exactly the entries before this one are counted.
    end: (u64, K),
    /// The counts by the first `key_bytes_max` bytes of their keys. Invariant: none is zero.
    by_key: BTreeMap<Vec<u8>, u64>,
    /// Unlimited until the memory runs out. Then keys with the same beginning share a count, which still
    /// shows that all other keys have no overdue row.
    key_bytes_max: usize,
    /// The memory that `by_key` takes.
    bytes: usize,
}

impl<K: RowAddress> CountedDeadlines<K> {
    /// Keeps the index on disk, beside the table with this name.
    pub fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        self.index.add_to(tables, name);
    }

    /// Updates the index and the counts after the deadlines of a row have changed from `before` to `after`.
    pub fn replace(
        &mut self,
        row: &(impl ToOwned<Owned = K> + ?Sized),
        before: &BTreeSet<u64>,
        after: &BTreeSet<u64>,
    ) {
        self.index.replace(row, before, after);

        let counts = self.counts.get_mut().unwrap_or_else(PoisonError::into_inner);
        let Some(counts) = counts else { return };
        for deadline_ms in before.symmetric_difference(after) {
            // Most writes have a later deadline than all counted rows, and need no copy of their address.
            if *deadline_ms > counts.end.0 {
                break;
            }

            let entry = (*deadline_ms, row.to_owned());
            if entry >= counts.end {
                break;
            }
            if after.contains(deadline_ms) {
                counts.add(entry.1.store_key());
            } else {
                counts.subtract(entry.1.store_key());
            }
        }
    }

    pub fn clear(&mut self) {
        *self = Self::default();
    }

    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// Returns the rows for the next expiry: see [`Deadlines::overdue`].
    pub fn overdue(&self, recent: Recent, is_recent: impl Fn(&K) -> bool) -> Vec<K> {
        self.index.overdue(recent, is_recent)
    }

    /// Brings the counts to this time, or as near to it as `rows_max` entries of the index allow.
    pub fn count(&self, now_ms: u64, rows_max: usize) {
        // A failed read of the disk unwinds. That must drop the counts, because they are half changed.
        let mut stored = self.counts();
        let mut counts = stored.take().unwrap_or_else(|| Box::new(Counts::new()));

        counts.move_end(&self.index, end_of_overdue(now_ms), rows_max);
        *stored = Some(counts);
    }

    /// Returns whether one of these keys has an overdue row, without reading any. Returns `None` if
    /// [`CountedDeadlines::count`] has not reached this time, or if the keys share their count with others.
    pub fn has_overdue(&self, keys: Keys<'_>, now_ms: u64) -> Option<bool> {
        let stored = self.counts();
        let counts = stored.as_ref().filter(|counts| counts.end == end_of_overdue(now_ms))?;
        counts.has_any(keys)
    }

    fn counts(&self) -> MutexGuard<'_, Option<Box<Counts<K>>>> {
        self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: RowAddress> Clone for CountedDeadlines<K> {
    fn clone(&self) -> Self {
        Self { index: self.index.clone(), counts: Mutex::new(self.counts().clone()) }
    }
}

impl<K: RowAddress> Counts<K> {
    fn new() -> Self {
        Self { end: (0, K::first()), by_key: BTreeMap::new(), key_bytes_max: usize::MAX, bytes: 0 }
    }

    /// Moves the end of the counted entries towards `target`, across at most `rows_max` of them.
    fn move_end(&mut self, index: &Deadlines<K>, target: (u64, K), rows_max: usize) {
        if self.end < target {
            for (number, entry) in index.range(&self.end..&target).enumerate() {
                if number == rows_max {
                    self.end = entry;
                    return;
                }
                self.add(entry.1.store_key());
            }
        } else if target < self.end {
            // The time goes back if a clock is corrected, and also slightly if a round trip gets longer.
            for (number, entry) in index.range(&target..&self.end).rev().enumerate() {
                if number == rows_max {
                    return;
                }
                self.subtract(entry.1.store_key());
                self.end = entry;
            }
        }
        self.end = target;
    }

    /// Returns whether one of these keys has a count, or `None` if that count may be of other keys.
    fn has_any(&self, keys: Keys<'_>) -> Option<bool> {
        let (is_found, is_exact) = match keys {
            Keys::One(key) => {
                (self.by_key.contains_key(self.shortened(key)), key.len() < self.key_bytes_max)
            }
            Keys::Prefix(prefix) => {
                let start = self.shortened(prefix);
                let mut later =
                    self.by_key.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
                let is_found = later.next().is_some_and(|(key, _)| key.starts_with(start));
                (is_found, prefix.len() <= self.key_bytes_max)
            }
        };

        if is_found && !is_exact { None } else { Some(is_found) }
    }

    fn add(&mut self, key: &str) {
        self.add_rows(key.as_bytes(), 1);

        while self.bytes > COUNTS_BYTES_MAX {
            let longest = self.by_key.keys().map(Vec::len).max().unwrap_or(0);
            self.key_bytes_max = longest * 3 / 4;

            self.bytes = 0;
            for (key, rows) in mem::take(&mut self.by_key) {
                self.add_rows(&key, rows);
            }
        }
    }

    fn add_rows(&mut self, key: &[u8], rows: u64) {
        let key = self.shortened(key);
        if let Some(count) = self.by_key.get_mut(key) {
            *count += rows;
        } else {
            self.by_key.insert(key.to_vec(), rows);
            self.bytes += COUNT_BYTES + key.len();
        }
    }

    fn subtract(&mut self, key: &str) {
        let key = self.shortened(key);
        let Some(count) = self.by_key.get_mut(key) else { return };

        *count -= 1;
        if *count == 0 {
            self.by_key.remove(key);
            self.bytes -= COUNT_BYTES + key.len();
        }
        if self.by_key.is_empty() {
            self.key_bytes_max = usize::MAX;
        }
    }

    /// Returns the part of a key under which it is counted.
    fn shortened<'a>(&self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> &'a [u8] {
        let key = key.as_ref();
        &key[..key.len().min(self.key_bytes_max)]
    }
}

/// Returns the least entry of an index that is not overdue at this time.
fn end_of_overdue<K: RowAddress>(now_ms: u64) -> (u64, K) {
    (now_ms.saturating_add(1), K::first())
}

impl RowAddress for String {
    fn first() -> Self {
        Self::new()
    }

    fn store_key(&self) -> &str {
        self
    }
}

impl<N: Name> RowAddress for (String, N) {
    fn first() -> Self {
        (String::new(), N::least())
    }

    fn store_key(&self) -> &str {
        &self.0
    }
}
