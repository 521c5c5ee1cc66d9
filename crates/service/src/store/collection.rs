//! Stores counters, sets, maps and lists with one row per addition or element, so that changing one element
//! does not read the others. Each row is a `crdt::Register`, which merges concurrent writes.
//!
//! A *change* is one write that a register stores, with its timestamps: see `crdt/mod.rs`. `zones.rs`
//! explains *zones* and `zone_rows`, and `conditions.rs` explains *versions*.

use super::{
    Direction, Expired, StoreOp, Version,
    counters::AdditionName,
    deadlines::CountedDeadlines,
    deletions::Budget,
    requests::PLACE_BYTES,
    zones::{DeletedRange, ZonedTable},
};
use crate::crdt::{Data, Expiry, Place, Register, Timed};
use chinwag_proto::{
    causal::{ClientId, RequestId, Serial, Timestamp},
    service::{AppliedUpdate, Datum, Keys, Recent},
    storage::{Key, Tables},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize, Serializer};
use std::{
    borrow::Cow,
    collections::BTreeSet,
    num::Wrapping,
    ops::{Bound, RangeInclusive},
};

/// The number of rows that cost as much as the start of a scan on disk.
const SEEK_ROWS: usize = 64;

/// All rows of one kind, such as the elements of all sets. A row is addressed by its key in the store and a
/// [`Name`] within that key.
///
/// Invariant: no register is empty, and the [`CollectionStats`] of each key match its rows. Rows and
/// statistics still include deleted changes that are not yet freed (see `deletions.rs`). Each read therefore
/// takes `hidden`, the timestamps of the relevant tombstones, and skips the changes that they cover.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[derive_where(Default)]
#[serde(bound = "N: Name, T: Datum")]
pub(super) struct Collection<N: Name, T: Clone> {
    table: ZonedTable<RowKey<N>, Register<Timed<T>>>,
    deadlines: CountedDeadlines<RowKey<N>>,
}

/// A row of a key, with its name.
pub(super) type NamedRow<'a, N, T> = (N, Cow<'a, Register<Timed<T>>>);

/// Reads the rows of ascending keys in one scan, because a seek on disk costs as much as dozens of rows. It
/// does not hide deleted rows, so the store must have no tombstones.
pub(super) struct Reader<'a, N: Name, T: Clone> {
    collection: &'a Collection<N, T>,
    /// `None` until a key has rows.
    scan: Option<Box<dyn Iterator<Item = StoredRow<'a, N, T>> + 'a>>,
}

type StoredRow<'a, N, T> = (Cow<'a, RowKey<N>>, Cow<'a, Register<Timed<T>>>);

/// Serializes the visible rows of one key while it reads them, without collecting them in memory.
struct VisibleRows<'a, N: Name, T: Clone> {
    collection: &'a Collection<N, T>,
    key: String,
    stats: CollectionStats,
    hidden: Vec<&'a Timestamp>,
}

/// Running totals over the rows of one key in a [`Collection`], so that a query can get the key's size, sum
/// and version without a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct CollectionStats {
    pub rows: u64,
    /// The number of rows whose latest value has a time to live.
    pub expiring_rows: u64,
    /// The sum of [`Measured::measure`] over the rows.
    pub total: i128,
    /// The sum of the versions of the rows.
    pub version: Wrapping<u64>,
}

/// Identifies a row within its key: a set's element, a map's field, a place in a list, or an addition.
pub(super) trait Name: Key + Datum {
    /// Returns a name that is not greater than any other.
    fn least() -> Self;
}

/// The value of a row, whose contribution to [`CollectionStats::total`] can be measured. `N` is the row's
/// [`Name`].
pub(super) trait Measured<N>: Datum {
    /// Returns the amount of an addition, or the size of an element in bytes.
    fn measure(&self, name: &N) -> i128;

    /// Returns the size of the row in bytes, roughly.
    fn bytes(&self, name: &N) -> usize {
        usize::try_from(self.measure(name)).unwrap_or(0)
    }
}

impl<N: Name, T: Measured<N>> Collection<N, T> {
    pub fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        tables.add(name, &mut self.table.rows);
        self.deadlines.add_to(tables, name);
    }

    /// Returns the latest value of a row.
    pub fn get(&self, key: &str, name: &N, hidden: &[&Timestamp]) -> Option<T> {
        let row = visible(self.table.rows.get(&(key.to_owned(), name.clone()))?, hidden)?;
        Some(row.latest()?.value.clone())
    }

    /// Returns the names and latest values of a key's rows, in ascending order.
    pub fn values<'a>(
        &'a self,
        key: &str,
        stats: &CollectionStats,
        hidden: Vec<&'a Timestamp>,
    ) -> impl Iterator<Item = (N, T)> + use<'a, N, T> {
        let rows = self.rows_after(key, stats, None, Direction::Forward, hidden);
        rows.filter_map(|(name, row)| Some((name, row.latest()?.value.clone())))
    }

    /// Returns the visible rows of a key that follow `after` in a direction.
    pub fn rows_after<'a>(
        &'a self,
        key: &str,
        stats: &CollectionStats,
        after: Option<&N>,
        direction: Direction,
        hidden: Vec<&'a Timestamp>,
    ) -> impl Iterator<Item = NamedRow<'a, N, T>> + use<'a, N, T> {
        let (mut start, mut end) = key_range(key, Bound::Included(N::least()));
        if let Some(name) = after {
            let bound = Bound::Excluded((key.to_owned(), name.clone()));
            match direction {
                Direction::Forward => start = bound,
                Direction::Backward => end = bound,
            }
        }
        self.scan((start, end), stats, direction, hidden)
    }

    /// Returns the visible rows of a key from `start` on.
    pub fn rows<'a>(
        &'a self,
        key: &str,
        stats: &CollectionStats,
        start: Bound<N>,
        hidden: Vec<&'a Timestamp>,
    ) -> impl Iterator<Item = NamedRow<'a, N, T>> + use<'a, N, T> {
        self.scan(key_range(key, start), stats, Direction::Forward, hidden)
    }

    /// Returns the visible rows in a range of one key. If `stats` counts no rows, the table is not read.
    fn scan<'a>(
        &'a self,
        range: (Bound<RowKey<N>>, Bound<RowKey<N>>),
        stats: &CollectionStats,
        direction: Direction,
        hidden: Vec<&'a Timestamp>,
    ) -> impl Iterator<Item = NamedRow<'a, N, T>> + use<'a, N, T> {
        let rows = (stats.rows > 0).then(|| {
            let tombstones = hidden.clone();
            let deleted = move |(key, _): &(String, N)| {
                let whole_key = |seen| DeletedRange {
                    seen,
                    start: (key.clone(), N::least()),
                    end: Some(end_of_key(key)),
                };
                tombstones.iter().copied().map(whole_key).collect()
            };
            // The scan takes kilobytes, which each iterator around it would copy several times.
            Box::new(
                self.table.scan(range, direction, deleted, move |_, row| visible(row, &hidden)),
            )
        });
        rows.into_iter().flatten().map(|((_, name), row)| (name, row))
    }

    /// Returns the visible rows of a key in serializable form, for the digest by which replicas compare their
    /// data.
    pub fn serialized<'a>(
        &'a self,
        key: &str,
        stats: &CollectionStats,
        hidden: Vec<&'a Timestamp>,
    ) -> impl Serialize + use<'a, N, T> {
        VisibleRows { collection: self, key: key.into(), stats: stats.clone(), hidden }
    }

    /// Recomputes `stats` from the visible rows only. Pass a clone, because the stored statistics must keep
    /// counting hidden rows.
    pub fn recount(&self, key: &str, stats: &mut CollectionStats, hidden: Vec<&Timestamp>) {
        if !hidden.is_empty() {
            let rows = self.rows(key, &std::mem::take(stats), Bound::Included(N::least()), hidden);
            rows.for_each(|(name, row)| stats.add_row(&name, &row));
        }
    }

    /// Writes a row. `value` computes the new value from the row's latest one.
    pub fn write(
        &mut self,
        update: AppliedUpdate<'_, StoreOp>,
        (key, name): (&str, &N),
        stats: &mut CollectionStats,
        zone_rows: usize,
        value: impl FnOnce(Option<&T>) -> T,
    ) {
        let key = (key.to_owned(), name.clone());
        let row = self.table.prepare_write(key.clone(), update.ts, zone_rows);

        let before = row.deadlines();
        let value = value(row.latest().map(|latest| &latest.value));
        stats.change_row(name, row, |row| {
            row.set(update, Timed { value, ttl_ms: update.op.ttl_ms() })
        });
        self.deadlines.replace(&key, &before, &row.deadlines());
    }

    /// Returns the first of the selected rows with overdue values.
    pub fn overdue(&self, recent: Recent) -> Vec<RowKey<N>> {
        let is_recent =
            |key: &RowKey<N>| self.table.rows.get(key).is_some_and(|row| row.is_recent(recent));
        self.deadlines.overdue(recent, is_recent)
    }

    /// Returns whether a visible row of a key has an overdue value.
    pub fn has_overdue(
        &self,
        key: &str,
        stats: &CollectionStats,
        hidden: Vec<&Timestamp>,
        now_ms: u64,
    ) -> bool {
        if stats.expiring_rows == 0 {
            return false;
        }

        // Millions of rows can become overdue at once, so count no more of them than a scan of the key would
        // cost. The scans that are needed meanwhile then cost no more in total than the counting.
        self.deadlines.count(now_ms, SEEK_ROWS + stats.rows as usize);
        match self.deadlines.has_overdue(Keys::One(key), now_ms) {
            Some(false) => false,
            Some(true) if hidden.is_empty() => true,
            // The counts include deleted rows. While a key has these, its answers need a scan too.
            Some(true) | None => {
                let mut rows = self.rows(key, stats, Bound::Included(N::least()), hidden);
                rows.any(|(_, row)| row.is_overdue(now_ms))
            }
        }
    }

    /// Returns the index of the rows by deadline, which includes the hidden rows.
    pub fn deadlines(&self) -> &CountedDeadlines<RowKey<N>> {
        &self.deadlines
    }

    /// Removes the overdue values of a row.
    pub fn expire(
        &mut self,
        update: AppliedUpdate<'_, Expiry<Expired>>,
        key: &str,
        stats: &mut CollectionStats,
        name: &N,
    ) {
        self.shrink_row(key, stats, name, |row| row.expire(update));
    }

    /// Removes the changes of a row that the client had seen.
    pub fn remove<Op>(
        &mut self,
        update: AppliedUpdate<'_, Op>,
        key: &str,
        stats: &mut CollectionStats,
        name: &N,
    ) {
        self.shrink_row(key, stats, name, |row| row.clear(update));
    }

    /// Deletes the changes that `seen` covers, in the rows of a key from `next` on. Returns the row at which
    /// to resume if the budget runs out. Does nothing if `next` is `None`.
    pub fn free(
        &mut self,
        key: &str,
        stats: &mut CollectionStats,
        seen: &Timestamp,
        next: Option<N>,
        budget: &mut Budget,
    ) -> Option<N> {
        let start = Bound::Included(next?);
        let mut shrunk = Vec::new();
        let mut resume_at = None;
        for (name, row) in self.rows(key, stats, start.clone(), Vec::new()) {
            let bytes: usize = row.values().map(|timed| timed.value.bytes(&name)).sum();
            if !budget.take_row(key.len() + bytes) {
                resume_at = Some(name);
                break;
            }
            if budget.would_delete(&row, seen) {
                let deadlines = row.deadlines();
                let mut row = row.into_owned();
                stats.change_row(&name, &mut row, |row| budget.delete(row, seen));
                shrunk.push(((key.to_owned(), name), deadlines, row));
            }
        }

        // `shrink_row` would search for each row on disk again, which takes longer than the scan.
        for (key, deadlines, row) in shrunk {
            self.deadlines.replace(&key, &deadlines, &row.deadlines());
            if row.is_empty() {
                self.table.remove(key);
            } else {
                self.table.rows.insert(key, row);
            }
        }

        // Scan the freed range once, so that the table remembers that it is empty. Otherwise every later page
        // would step over the removed rows.
        if resume_at.is_some() {
            self.table.rows.range_keys(key_range(key, start)).next();
        }
        resume_at
    }

    /// Removes and returns the rows in a range that `seen` covers.
    pub fn take(
        &mut self,
        key: &str,
        stats: &mut CollectionStats,
        names: RangeInclusive<N>,
        seen: &Timestamp,
    ) -> Vec<Register<Timed<T>>> {
        let (first, last) = names.into_inner();
        let rows = self.table.rows.range((key.to_owned(), first)..=(key.to_owned(), last));
        let rows = rows.filter(|(_, row)| row.has_change_seen_by(seen));

        let mut taken = Vec::new();
        for name in rows.map(|(key, _)| key.1.clone()).collect::<Vec<_>>() {
            self.shrink_row(key, stats, &name, |row| taken.push(std::mem::take(row)));
        }
        taken
    }

    pub fn merge_duplicate<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: &str, name: &N) {
        // The row is missing if an update that has seen the original record has removed it.
        if let Some(row) = self.table.rows.get_mut(&(key.to_owned(), name.clone())) {
            row.merge_duplicate(update.id, update.ts);
        }
    }

    /// Rebuilds the zone map and the deadline index. Returns each key with its recomputed statistics, and a
    /// timestamp that covers its rows.
    pub fn reindex(&mut self, zone_rows: usize) -> Vec<(String, CollectionStats, Timestamp)> {
        self.table.reindex(Register::covering_ts, zone_rows);

        let mut keys: Vec<(String, CollectionStats, Timestamp)> = Vec::new();
        self.deadlines.clear();
        for (key, row) in self.table.rows.iter() {
            self.deadlines.replace(&*key, &BTreeSet::new(), &row.deadlines());

            if keys.last().is_none_or(|(last, ..)| *last != key.0) {
                keys.push((key.0.clone(), CollectionStats::default(), row.covering_ts()));
            }
            let (_, stats, written) = keys.last_mut().expect("the key of this row has been pushed");
            stats.add_row(&key.1, &row);
            written.merge(&row.covering_ts());
        }
        keys
    }

    /// Lets `shrink` delete changes from a row, and removes the row if it becomes empty.
    fn shrink_row(
        &mut self,
        key: &str,
        stats: &mut CollectionStats,
        name: &N,
        shrink: impl FnOnce(&mut Register<Timed<T>>),
    ) {
        let key = (key.to_owned(), name.clone());
        let Some(row) = self.table.rows.get_mut(&key) else { return };

        let before = row.deadlines();
        stats.change_row(name, row, shrink);
        self.deadlines.replace(&key, &before, &row.deadlines());

        if row.is_empty() {
            self.table.remove(key);
        }
    }
}

impl<'a, N: Name, T: Measured<N>> Reader<'a, N, T> {
    pub fn new(collection: &'a Collection<N, T>) -> Self {
        Self { collection, scan: None }
    }

    /// Returns all rows of a key. The caller must have read all rows of the keys since its first call.
    pub fn rows(
        &mut self,
        key: &str,
        stats: &CollectionStats,
    ) -> impl Iterator<Item = NamedRow<'a, N, T>> {
        if stats.rows > 0 && self.scan.is_none() {
            let start = (key.to_owned(), N::least());
            self.scan = Some(Box::new(self.collection.table.rows.range(start..)));
        }

        self.scan.iter_mut().flatten().take(stats.rows as usize).map(move |(row_key, row)| {
            assert_eq!(row_key.0, key, "the statistics of a key do not match its rows");
            (row_key.1.clone(), row)
        })
    }
}

impl<N: Name, T: Measured<N>> Serialize for VisibleRows<'_, N, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { collection, key, stats, hidden } = self;
        let rows = collection.rows(key, stats, Bound::Included(N::least()), hidden.clone());
        serializer.collect_map(rows)
    }
}

/// Returns a row without the changes that a timestamp in `hidden` covers, or `None` if no change is left.
fn visible<'a, T: Datum>(
    mut row: Cow<'a, Register<Timed<T>>>,
    hidden: &[&Timestamp],
) -> Option<Cow<'a, Register<Timed<T>>>> {
    for seen in hidden {
        row.to_mut().forget(seen);
    }
    (!row.is_empty()).then_some(row)
}

type RowKey<N> = (String, N);

fn key_range<N: Name>(key: &str, start: Bound<N>) -> (Bound<RowKey<N>>, Bound<RowKey<N>>) {
    (start.map(|name| (key.to_owned(), name)), Bound::Excluded(end_of_key(key)))
}

/// Returns the exclusive upper bound of a key's rows. Appending a zero byte gives the next possible key.
fn end_of_key<N: Name>(key: &str) -> RowKey<N> {
    (format!("{key}\0"), N::least())
}

impl Collection<Place, String> {
    /// Returns the places that the update `id` has filled, from `first` on and before `next`.
    ///
    /// The iterator is lazy and double-ended, because each push of a batch needs only the last place.
    pub fn places_in_run(
        &self,
        key: &str,
        first: &Place,
        next: Option<&Place>,
        id: RequestId,
    ) -> impl DoubleEndedIterator<Item = Place> + use<'_> {
        let start = (key.to_owned(), first.clone());
        let end = (key.to_owned(), first.search_end(next, id));
        let end = if start < end { Bound::Excluded(end) } else { Bound::Included(end) };

        let rows = self.table.rows.range((Bound::Included(start), end));
        rows.filter(move |(_, row)| row.has_change_of(id)).map(|(key, _)| key.1.clone())
    }
}

impl CollectionStats {
    /// Changes a row, and adjusts the statistics by the difference.
    fn change_row<N: Name, T: Measured<N>>(
        &mut self,
        name: &N,
        row: &mut Register<Timed<T>>,
        change: impl FnOnce(&mut Register<Timed<T>>),
    ) {
        if let Some(Timed { value, ttl_ms }) = row.latest() {
            self.rows -= 1;
            self.expiring_rows -= u64::from(ttl_ms.is_some());
            self.total -= value.measure(name);
        }
        self.version -= Version::sum(name, row.ids());

        change(row);
        self.add_row(name, row);
    }

    /// Adds a row to the statistics.
    pub fn add_row<N: Name, T: Measured<N>>(&mut self, name: &N, row: &Register<Timed<T>>) {
        self.version += Version::sum(name, row.ids());
        if let Some(Timed { value, ttl_ms }) = row.latest() {
            self.rows += 1;
            self.expiring_rows += u64::from(ttl_ms.is_some());
            self.total += value.measure(name);
        }
    }
}

impl Name for String {
    fn least() -> Self {
        Self::new()
    }
}

impl Name for AdditionName {
    fn least() -> Self {
        (0, RequestId { client: ClientId(0), serial: Serial::default() })
    }
}

impl Name for Place {
    fn least() -> Self {
        Self::LEAST
    }
}

impl Measured<AdditionName> for i128 {
    fn measure(&self, _: &AdditionName) -> i128 {
        *self
    }

    fn bytes(&self, _: &AdditionName) -> usize {
        0
    }
}

impl Measured<String> for () {
    fn measure(&self, element: &String) -> i128 {
        element.len() as i128
    }
}

impl Measured<String> for String {
    fn measure(&self, field: &String) -> i128 {
        (field.len() + self.len()) as i128
    }
}

impl Measured<Place> for String {
    fn measure(&self, _: &Place) -> i128 {
        (PLACE_BYTES + self.len()) as i128
    }
}
