//! The additions or elements of all keys of the store, each in its own row. `data::Register` merges the
//! changes of one row.

use super::{Version, requests::PLACE_BYTES};
use crate::data::{Data, Place, Register};
use chinwag_proto::{AppliedUpdate, ClientId, Datum, Key, RequestId, Serial, Table, Tables};
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, num::Wrapping, ops::Bound};

/// The rows of one kind, by the key of the store and a name within that key.
///
/// Invariant: no register is empty, and the [`Tally`] of each key describes its rows.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent, bound = "N: Name, T: Datum")]
pub(super) struct Collection<N: Name, T: Clone>(
    #[serde(with = "crate::data::rows")] Table<(String, N), Register<T>>,
);

/// Describes the rows of one key in a [`Collection`], so that nobody has to read them.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(super) struct Tally {
    pub rows: u64,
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
}

impl<N: Name, T: Measured<N>> Collection<N, T> {
    pub fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        tables.add(name, &mut self.0);
    }

    /// Returns the latest value of a row.
    pub fn get(&self, key: &str, name: &N) -> Option<T> {
        self.0.get(&(key.to_owned(), name.clone()))?.latest().cloned()
    }

    /// Returns the names and latest values of a key's rows, in ascending order.
    pub fn after<'a>(
        &'a self,
        key: &str,
        tally: &Tally,
        after: Option<&N>,
    ) -> impl Iterator<Item = (N, T)> + use<'a, N, T> {
        let rows = self.rows(key, tally, after);
        rows.filter_map(|(key, row)| Some((key.1.clone(), row.latest()?.clone())))
    }

    /// Writes a row. `value` gets the latest value before the write.
    pub fn write<Op>(
        &mut self,
        update: AppliedUpdate<'_, Op>,
        key: &str,
        tally: &mut Tally,
        name: &N,
        value: impl FnOnce(Option<&T>) -> T,
    ) {
        let row = self.0.or_default((key.to_owned(), name.clone()));
        tally.follow(name, row, |row| row.set(update, value(row.latest())));
    }

    /// Removes a row, as far as the client had seen it.
    pub fn remove<Op>(
        &mut self,
        update: AppliedUpdate<'_, Op>,
        key: &str,
        tally: &mut Tally,
        name: &N,
    ) {
        let key = (key.to_owned(), name.clone());
        let Some(row) = self.0.get_mut(&key) else { return };
        tally.follow(name, row, |row| row.clear(update));
        if row.is_empty() {
            self.0.remove(&key);
        }
    }

    /// Removes all rows of a key, as far as the client had seen them.
    pub fn clear<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: &str, tally: &mut Tally) {
        let seen = self.rows(key, tally, None).filter(|(_, row)| row.has_change_seen_by(update));
        let names: Vec<_> = seen.map(|(key, _)| key.1.clone()).collect();
        for name in names {
            self.remove(update, key, tally, &name);
        }
    }

    pub fn merge_duplicate<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: &str, name: &N) {
        // The row is missing if an update that covers the first timestamp has removed it.
        if let Some(row) = self.0.get_mut(&(key.to_owned(), name.clone())) {
            row.merge_duplicate(update.id, update.ts);
        }
    }

    fn rows<'a>(
        &'a self,
        key: &str,
        tally: &Tally,
        after: Option<&N>,
    ) -> impl Iterator<Item = (Cow<'a, (String, N)>, Cow<'a, Register<T>>)> + use<'a, N, T> {
        let rows = (tally.rows > 0).then(|| {
            let start = match after {
                Some(name) => Bound::Excluded((key.to_owned(), name.clone())),
                None => Bound::Included((key.to_owned(), N::least())),
            };
            // No text lies between a key and this one.
            let end = Bound::Excluded((format!("{key}\0"), N::least()));
            self.0.range((start, end))
        });
        rows.into_iter().flatten()
    }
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
        let rows = self.0.range((Bound::Included(start), end));
        rows.filter(move |(_, row)| row.has_change_of(id)).map(|(key, _)| key.1.clone())
    }
}

impl Tally {
    /// Changes a row, and adjusts the tally by the difference.
    fn follow<N: Name, T: Measured<N>>(
        &mut self,
        name: &N,
        row: &mut Register<T>,
        change: impl FnOnce(&mut Register<T>),
    ) {
        if let Some(value) = row.latest() {
            self.rows -= 1;
            self.total -= value.measure(name);
        }
        self.version -= Version::sum(name, row.ids());
        change(row);
        self.version += Version::sum(name, row.ids());
        if let Some(value) = row.latest() {
            self.rows += 1;
            self.total += value.measure(name);
        }
    }
}

impl Name for String {
    fn least() -> Self {
        Self::new()
    }
}

impl Name for RequestId {
    fn least() -> Self {
        Self { client: ClientId(0), serial: Serial::default() }
    }
}

impl Name for Place {
    fn least() -> Self {
        Self::LEAST
    }
}

impl Measured<RequestId> for i128 {
    fn measure(&self, _: &RequestId) -> i128 {
        *self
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
        Self(Table::new())
    }
}
