//! Data types to build services from. They can be nested, and merge concurrent changes by themselves.
//!
//! A service calls them from [`Service::apply`](crate::protocol::Service::apply), and passes on
//! [`merge_duplicate`](crate::protocol::Service::merge_duplicate):
//!
//! ```
//! use chinwag::{AppliedUpdate, Service, data::{Data, Map, Register}};
//! use serde::{Deserialize, Serialize};
//!
//! /// The people in a lobby, each with their latest words.
//! #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
//! struct Lobby(Map<String, Register<String>>);
//!
//! #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
//! enum Op {
//!     Say { who: String, words: String },
//!     Leave(String),
//! }
//!
//! impl Service for Lobby {
//!     type Op = Op;
//!     type Query = ();
//!     type Answer = Vec<(String, Option<String>)>;
//!
//!     fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
//!         match update.op {
//!             Op::Say { who, words } => self.0.entry(update, who.clone()).set(update, words.clone()),
//!             Op::Leave(who) => self.0.remove(update, who),
//!         }
//!     }
//!
//!     fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Op>) {
//!         self.0.merge_duplicate(update.id, update.ts);
//!     }
//!
//!     fn answer(&self, (): &()) -> Self::Answer {
//!         self.0.iter().map(|(who, words)| (who.clone(), words.latest().cloned())).collect()
//!     }
//! }
//! ```
//!
//! There are no tombstones: a removal deletes exactly the changes that its client had seen, and every replica
//! applies it after that. So removed data takes no memory.
//!
//! One update can make any number of changes. They take effect in program order, as in a `Vec` or a
//! `BTreeMap`, and reads show them at once. But a change must not depend on such a read, because the read
//! also shows the concurrent updates that this replica happens to have.

mod list;

pub use list::{List, NoPlace, Place};

use super::Stamps;
use crate::protocol::{AppliedUpdate, Datum, RequestId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A part of a service's value that merges concurrent changes.
pub trait Data: Datum + Default {
    /// Deletes all changes that the client of this update had seen, and the earlier changes of the update.
    fn clear<Op>(&mut self, update: AppliedUpdate<'_, Op>) {
        // With `prev` as a further timestamp, the changes of this update count as seen.
        self.merge_duplicate(update.id, update.prev);
        self.forget(update.prev);
    }

    /// Deletes all changes with a timestamp that `seen` covers.
    ///
    /// Services call [`Data::clear`] instead, because `update.prev` does not cover the update's own changes.
    fn forget(&mut self, seen: &Timestamp);

    /// Whether nothing is left of any change.
    fn is_empty(&self) -> bool;

    /// Passes on a further timestamp of an update; see
    /// [`Service::merge_duplicate`](crate::protocol::Service::merge_duplicate).
    fn merge_duplicate(&mut self, id: RequestId, ts: &Timestamp);
}

/// One change, which later changes may replace.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Change<T> {
    /// The weight of the dependencies: a later change weighs more than those that its client had seen.
    #[serde(with = "weight")]
    weight: u128,
    id: RequestId,
    stamps: Stamps,
    value: T,
}

/// Stores a weight as text in self-describing formats, because serde cannot read a `u128` inside `flatten` or
/// a tagged or untagged enum.
mod weight {
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub fn serialize<S: Serializer>(weight: &u128, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(weight);
        }
        serializer.serialize_u128(*weight)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u128, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer)?.parse().map_err(de::Error::custom);
        }
        u128::deserialize(deserializer)
    }
}

/// The surviving changes, in the same order at every replica.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Changes<T>(Vec<Change<T>>);

impl<T> Default for Changes<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> Changes<T> {
    fn add<Op>(&mut self, update: AppliedUpdate<'_, Op>, value: T) {
        let weight = update.prev.weight();
        let stamps = Stamps::of(update.ts);
        let change = Change { weight, id: update.id, stamps, value };
        let rank = |change: &Change<T>| (change.weight, change.id);
        let place = self.0.partition_point(|other| rank(other) <= rank(&change));
        self.0.insert(place, change);
    }

    fn clear<Op>(&mut self, update: AppliedUpdate<'_, Op>) {
        self.0.retain(|change| change.id != update.id && !change.stamps.seen_by(update.prev));
    }

    fn has_change_of(&self, id: RequestId) -> bool {
        self.0.iter().any(|change| change.id == id)
    }

    fn forget(&mut self, seen: &Timestamp) {
        self.0.retain(|change| !change.stamps.seen_by(seen));
    }

    fn merge_duplicate(&mut self, id: RequestId, ts: &Timestamp) {
        for change in self.0.iter_mut().filter(|change| change.id == id) {
            change.stamps.add(ts);
        }
    }
}

/// A value that is replaced as a whole.
///
/// A write replaces the values that its client had seen, and an earlier write of the same update. Values of
/// concurrent writes are kept beside each other. [`Register::latest`] chooses one of them, the same at every
/// replica (last writer wins), and [`Register::values`] returns all, so that a person or a program can merge
/// them.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(bound = "T: Datum")]
pub struct Register<T>(Changes<T>);

impl<T> Default for Register<T> {
    fn default() -> Self {
        Self(Changes::default())
    }
}

impl<T: Datum> Register<T> {
    /// Writes a value.
    pub fn set<Op>(&mut self, update: AppliedUpdate<'_, Op>, value: T) {
        self.0.clear(update);
        self.0.add(update, value);
    }

    /// Returns the value of the write that had seen the most updates. `None` if there was no write.
    pub fn latest(&self) -> Option<&T> {
        self.0.0.last().map(|change| &change.value)
    }

    /// Returns the values of all writes that no later write has replaced.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.0.0.iter().map(|change| &change.value)
    }

    /// Converts all values and keeps their timestamps, for a [migration](crate::protocol::MigrateFrom).
    pub fn map<U>(self, convert: impl Fn(T) -> U) -> Register<U> {
        let changes = self.0.0.into_iter().map(|change| {
            let Change { weight, id, stamps, value } = change;
            Change { weight, id, stamps, value: convert(value) }
        });
        Register(Changes(changes.collect()))
    }
}

/// A number to which updates add.
///
/// A sum remembers every addition, so that a removal from a [`Map`] can take back those that its client had
/// seen. For a number that is never removed, use a plain integer.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Sum(Changes<i64>);

impl Sum {
    /// Adds to the number.
    pub fn add<Op>(&mut self, update: AppliedUpdate<'_, Op>, amount: i64) {
        self.0.add(update, amount);
    }

    /// Returns the sum.
    pub fn get(&self) -> i128 {
        self.0.0.iter().map(|change| i128::from(change.value)).sum()
    }
}

macro_rules! data_as_changes {
    ($([$($generic:tt)*] $type:ty),*) => {$(
        impl<$($generic)*> Data for $type {
            fn forget(&mut self, seen: &Timestamp) {
                self.0.forget(seen);
            }

            fn is_empty(&self) -> bool {
                self.0.0.is_empty()
            }

            fn merge_duplicate(&mut self, id: RequestId, ts: &Timestamp) {
                self.0.merge_duplicate(id, ts);
            }
        }
    )*};
}
data_as_changes!([T: Datum] Register<T>, [] Sum);

/// A map in which additions win over concurrent removals.
///
/// A removal deletes the changes of the entry that its client had seen. If another client changes the entry
/// at the same time, the entry stays, with that change only.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(bound = "K: Datum + Ord, V: Data")]
pub struct Map<K: Ord, V>(BTreeMap<K, Entry<V>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Entry<V> {
    /// The updates that have used the entry, and are not removed.
    used: Changes<()>,
    value: V,
}

impl<K: Ord, V> Default for Map<K, V> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

impl<K: Datum + Ord, V: Data> Map<K, V> {
    /// Returns an entry to change it. The entry is made if it is missing.
    pub fn entry<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: K) -> &mut V {
        let entry = self.0.entry(key).or_default();
        entry.used.clear(update);
        entry.used.add(update, ());
        &mut entry.value
    }

    /// Removes an entry, as far as the client had seen it or this update has written it.
    pub fn remove<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: &K) {
        let Some(entry) = self.0.get_mut(key) else { return };
        entry.used.clear(update);
        entry.value.clear(update);
        if entry.used.0.is_empty() {
            self.0.remove(key);
        }
    }

    /// Returns an entry.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key).map(|entry| &entry.value)
    }

    /// Returns all entries, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, entry)| (key, &entry.value))
    }

    /// Converts all entries and keeps their timestamps, for a [migration](crate::protocol::MigrateFrom).
    pub fn map_values<W>(self, convert: impl Fn(V) -> W) -> Map<K, W> {
        let entries = self.0.into_iter();
        let converted = entries
            .map(|(key, Entry { used, value })| (key, Entry { used, value: convert(value) }));
        Map(converted.collect())
    }
}

impl<K: Datum + Ord, V: Data> Data for Map<K, V> {
    fn forget(&mut self, seen: &Timestamp) {
        self.0.retain(|_, entry| {
            entry.used.forget(seen);
            entry.value.forget(seen);
            !entry.used.0.is_empty()
        });
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn merge_duplicate(&mut self, id: RequestId, ts: &Timestamp) {
        for entry in self.0.values_mut() {
            entry.used.merge_duplicate(id, ts);
            entry.value.merge_duplicate(id, ts);
        }
    }
}

/// The empty value, which turns a [`Map`] into a set.
impl Data for () {
    fn forget(&mut self, _: &Timestamp) {}

    fn is_empty(&self) -> bool {
        true
    }

    fn merge_duplicate(&mut self, _: RequestId, _: &Timestamp) {}
}

/// A set in which additions win over concurrent removals: [`Map::entry`] adds an element, [`Map::remove`]
/// removes it.
pub type Set<T> = Map<T, ()>;

/// Implements [`Data`] for a structure whose fields implement it.
///
/// ```
/// use chinwag::services::data::{Register, Sum};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
/// struct Product {
///     name: Register<String>,
///     stock: Sum,
/// }
///
/// chinwag::impl_data!(Product { name, stock });
/// ```
#[macro_export]
macro_rules! impl_data {
    ($type:ty { $($field:ident),+ $(,)? }) => {
        impl $crate::data::Data for $type {
            fn forget(&mut self, seen: &$crate::Timestamp) {
                $($crate::data::Data::forget(&mut self.$field, seen);)+
            }

            fn is_empty(&self) -> bool {
                $($crate::data::Data::is_empty(&self.$field))&&+
            }

            fn merge_duplicate(&mut self, id: $crate::RequestId, ts: &$crate::Timestamp) {
                $($crate::data::Data::merge_duplicate(&mut self.$field, id, ts);)+
            }
        }
    };
}
