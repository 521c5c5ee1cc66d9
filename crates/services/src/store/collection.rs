//! The additions or elements of all keys of the store, each in its own row. `data::Register` merges the
//! changes of one row.

use super::{
    Expired, StoreOp, Version,
    counters::AdditionName,
    deletions::Budget,
    requests::PLACE_BYTES,
    zones::{Deleted, ZonedTable},
};
use crate::data::{Data, Deadlines, Expiry, Place, Register, Timed};
use chinwag_proto::{AppliedUpdate, ClientId, Datum, Key, RequestId, Serial, Tables, Timestamp};
use serde::{Deserialize, Serialize, Serializer};
use std::{
    borrow::Cow,
    collections::BTreeSet,
    num::Wrapping,
    ops::{Bound, RangeInclusive},
};

/// The rows of one kind, by the key of the store and a name within that key.
///
/// Invariant: no register is empty, and the [`Tally`] of each key describes its rows. Both include the
/// changes that a mark hides. So each read gets the dependencies of the marked deletions, as `hidden`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(bound = "N: Name, T: Datum")]
pub(super) struct Collection<N: Name, T: Clone> {
    table: ZonedTable<RowKey<N>, Register<Timed<T>>>,
    deadlines: Deadlines<RowKey<N>>,
}

/// The visible rows of one key, which are read while they are written.
struct Serialized<'a, N: Name, T: Clone> {
    collection: &'a Collection<N, T>,
    key: String,
    tally: Tally,
    hidden: Vec<&'a Timestamp>,
}

/// Describes the rows of one key in a [`Collection`], so that nobody has to read them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Tally {
    pub rows: u64,
    /// The rows whose latest value has a time to live.
    pub expiring_rows: u64,
    /// The sum of [`Measured::measure`] over the rows.
    pub total: i128,
    /// The sum of the versions of the rows.
    pub version: Wrapping<u64>,
}

/// Distinguishes the rows of one key.
pub(super) trait Name: Key + Datum {
    /// Returns a name that is not greater than any other.
    fn least() -> Self;
}

/// The value of a row with a name of type `N`.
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
    pub fn after<'a>(
        &'a self,
        key: &str,
        tally: &Tally,
        after: Option<&N>,
        hidden: Vec<&'a Timestamp>,
    ) -> impl Iterator<Item = (N, Timed<T>)> + use<'a, N, T> {
        let start = after.map_or(Bound::Included(N::least()), |name| Bound::Excluded(name.clone()));
        let rows = self.rows(key, tally, start, hidden);
        rows.filter_map(|(name, row)| Some((name, row.latest()?.clone())))
    }

    /// Returns the rows of a key from `start` on. It reads nothing if the tally is zero.
    pub fn rows<'a>(
        &'a self,
        key: &str,
        tally: &Tally,
        start: Bound<N>,
        hidden: Vec<&'a Timestamp>,
    ) -> impl Iterator<Item = (N, Cow<'a, Register<Timed<T>>>)> + use<'a, N, T> {
        let rows = (tally.rows > 0).then(|| {
            let marks = hidden.clone();
            let deleted = move |(key, _): &(String, N)| {
                marks.iter().map(|seen| Deleted { seen, end: Some(end_of_key(key)) }).collect()
            };
            self.table.search(range_of(key, start), deleted, move |_, row| visible(row, &hidden))
        });
        rows.into_iter().flatten().map(|((_, name), row)| (name, row))
    }

    /// Returns the rows of a key for a digest.
    pub fn serialized<'a>(
        &'a self,
        key: &str,
        tally: &Tally,
        hidden: Vec<&'a Timestamp>,
    ) -> impl Serialize + use<'a, N, T> {
        Serialized { collection: self, key: key.into(), tally: tally.clone(), hidden }
    }

    /// Lets a copy of a tally describe only the visible rows.
    pub fn recount(&self, key: &str, tally: &mut Tally, hidden: Vec<&Timestamp>) {
        if !hidden.is_empty() {
            let rows = self.rows(key, &std::mem::take(tally), Bound::Included(N::least()), hidden);
            rows.for_each(|(name, row)| tally.count(&name, &row));
        }
    }

    /// Writes a row. `value` gets the latest value before the write.
    pub fn write(
        &mut self,
        update: AppliedUpdate<'_, StoreOp>,
        (key, name): (&str, &N),
        tally: &mut Tally,
        zone_rows: usize,
        value: impl FnOnce(Option<&T>) -> T,
    ) {
        let key = (key.to_owned(), name.clone());
        self.table.prepare(key.clone(), update.ts, zone_rows);
        let row = self.table.rows.or_default(key.clone());

        let before = row.deadlines();
        let value = value(row.latest().map(|latest| &latest.value));
        tally.follow(name, row, |row| row.set(update, Timed { value, ttl_ms: update.op.ttl_ms() }));
        self.deadlines.replace(&key, &before, &row.deadlines());
    }

    /// Returns the first rows with overdue values.
    pub fn overdue(&self, now_ms: u64) -> Vec<RowKey<N>> {
        self.deadlines.overdue(now_ms)
    }

    /// Removes the overdue values of a row.
    pub fn expire(
        &mut self,
        update: AppliedUpdate<'_, Expiry<Expired>>,
        key: &str,
        tally: &mut Tally,
        name: &N,
    ) {
        self.reduce(key, tally, name, |row| row.expire(update));
    }

    /// Removes a row, as far as the client had seen it.
    pub fn remove<Op>(
        &mut self,
        update: AppliedUpdate<'_, Op>,
        key: &str,
        tally: &mut Tally,
        name: &N,
    ) {
        self.reduce(key, tally, name, |row| row.clear(update));
    }

    /// Deletes the changes that `seen` covers, in the rows of a key from `next` on. Returns the row at which
    /// the budget has ended.
    pub fn free(
        &mut self,
        key: &str,
        tally: &mut Tally,
        seen: &Timestamp,
        next: Option<N>,
        budget: &mut Budget,
    ) -> Option<N> {
        let start = Bound::Included(next?);
        let mut names = Vec::new();
        let mut rest = None;
        for (name, row) in self.rows(key, tally, start.clone(), Vec::new()) {
            let bytes: usize = row.values().map(|timed| timed.value.bytes(&name)).sum();
            if !budget.take_row(key.len() + bytes) {
                rest = Some(name);
                break;
            }
            names.extend(budget.concerns(&row, seen).then_some(name));
        }
        for name in names {
            self.reduce(key, tally, &name, |row| budget.delete(row, seen));
        }
        // This search lets the table note the freed range, which each page would pass otherwise.
        rest.inspect(|_| drop(self.table.rows.range_keys(range_of(key, start)).next()))
    }

    /// Removes and returns the rows in a range that `seen` covers.
    pub fn take(
        &mut self,
        key: &str,
        tally: &mut Tally,
        names: RangeInclusive<N>,
        seen: &Timestamp,
    ) -> Vec<Register<Timed<T>>> {
        let (first, last) = names.into_inner();
        let rows = self.table.rows.range((key.to_owned(), first)..=(key.to_owned(), last));
        let rows = rows.filter(|(_, row)| row.has_change_seen_by(seen));
        let mut taken = Vec::new();
        for name in rows.map(|(key, _)| key.1.clone()).collect::<Vec<_>>() {
            self.reduce(key, tally, &name, |row| taken.push(std::mem::take(row)));
        }
        taken
    }

    pub fn merge_duplicate<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: &str, name: &N) {
        // The row is missing if an update that covers the first timestamp has removed it.
        if let Some(row) = self.table.rows.get_mut(&(key.to_owned(), name.clone())) {
            row.merge_duplicate(update.id, update.ts);
        }
    }

    /// Makes the indexes again. Returns each key with its true tally, and a timestamp that has seen its rows.
    pub fn reindex(&mut self, zone_rows: usize) -> Vec<(String, Tally, Timestamp)> {
        self.table.reindex(Register::written, zone_rows);
        let mut keys: Vec<(String, Tally, Timestamp)> = Vec::new();
        self.deadlines.clear();
        for (key, row) in self.table.rows.iter() {
            self.deadlines.replace(&*key, &BTreeSet::new(), &row.deadlines());
            if keys.last().is_none_or(|(last, ..)| *last != key.0) {
                keys.push((key.0.clone(), Tally::default(), row.written()));
            }
            let (_, tally, written) = keys.last_mut().expect("see above");
            tally.count(&key.1, &row);
            written.merge(&row.written());
        }
        keys
    }

    /// Deletes changes of a row, and the row if none is left.
    fn reduce(
        &mut self,
        key: &str,
        tally: &mut Tally,
        name: &N,
        reduce: impl FnOnce(&mut Register<Timed<T>>),
    ) {
        let key = (key.to_owned(), name.clone());
        let Some(row) = self.table.rows.get_mut(&key) else { return };
        let before = row.deadlines();
        tally.follow(name, row, reduce);
        self.deadlines.replace(&key, &before, &row.deadlines());
        if row.is_empty() {
            self.table.remove(&key);
        }
    }
}

impl<N: Name, T: Measured<N>> Serialize for Serialized<'_, N, T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { collection, key, tally, hidden } = self;
        serializer.collect_map(collection.rows(
            key,
            tally,
            Bound::Included(N::least()),
            hidden.clone(),
        ))
    }
}

/// Returns a row without the changes that one of these timestamps covers, if any is left.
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

fn range_of<N: Name>(key: &str, start: Bound<N>) -> (Bound<RowKey<N>>, Bound<RowKey<N>>) {
    (start.map(|name| (key.to_owned(), name)), Bound::Excluded(end_of_key(key)))
}

/// No text lies between a key and this one.
fn end_of_key<N: Name>(key: &str) -> RowKey<N> {
    (format!("{key}\0"), N::least())
}

impl Collection<Place, String> {
    /// Returns the places that the update `id` has filled, from `first` on and before `next`.
    ///
    /// It reads only the rows that the caller takes, because each push of a batch needs the last one.
    pub fn run(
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

impl Tally {
    /// Changes a row, and adjusts the tally by the difference.
    fn follow<N: Name, T: Measured<N>>(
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
        self.count(name, row);
    }

    /// Adds a row.
    pub fn count<N: Name, T: Measured<N>>(&mut self, name: &N, row: &Register<Timed<T>>) {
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

impl<N: Name, T: Clone> Default for Collection<N, T> {
    fn default() -> Self {
        Self { table: ZonedTable::default(), deadlines: Deadlines::default() }
    }
}
