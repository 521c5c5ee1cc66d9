//! CRDTs to build services from. They can be nested, and they merge concurrent changes automatically.
//!
//! A service calls them from [`Service::apply`](chinwag_proto::service::Service::apply), and names their
//! fields with [`data_fields!`](crate::data_fields):
//!
//! ```
//! # mod chinwag {
//! #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
//! #     pub use chinwag_service::*;
//! #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
//! # }
//! use chinwag::{AppliedUpdate, Service, crdt::{Map, Register}};
//! use serde::{Deserialize, Serialize};
//!
//! /// The people in a lobby, each with their latest words.
//! #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
//! struct Lobby(Map<String, Register<String>>);
//!
//! #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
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
//!     chinwag::data_fields!(0);
//!
//!     fn answer(&self, (): &()) -> Self::Answer {
//!         self.0.iter().map(|(who, words)| (who.clone(), words.latest().cloned())).collect()
//!     }
//! }
//! ```
//!
//! A *change* is one write or addition, which is stored with the timestamps of its update. A client *had
//! seen* a change if the dependencies of its update (`prev`) cover the change's timestamp. A removal deletes
//! exactly the changes that its client had seen, and every replica applies it after those changes. So there
//! are no tombstones, and removed data takes no memory.
//!
//! One update can make any number of changes. They take effect in program order, as in a `Vec` or a
//! `BTreeMap`, and reads show them immediately. But a change must not depend on such a read, because the read
//! also shows the concurrent updates that this replica happens to have.
//!
//! # Data larger than memory
//!
//! A [`Map`] is always in memory. For more data, keep these types in the rows of a [`DataTable`].
//!
//! # Where things are
//!
//! | File | Content |
//! |---|---|
//! | `mod.rs` | [`Register`], [`Map`] and [`Set`]; the rule that picks the winner of concurrent writes |
//! | `list.rs`, `sum.rs` | [`List`] and [`Sum`] |
//! | `table.rs`, `rows.rs` | [`DataTable`], and the JSON form of its rows |
//! | `expiring.rs` | [`Expiring`], a map whose entries have a time to live |
//! | `stamps.rs` | [`Stamps`]: why a retried update has several timestamps, one for each *duplicate* record |

mod expiring;
mod list;
pub(super) mod rows;
mod stamps;
mod sum;
mod table;

pub use stamps::Stamps;

pub(super) use expiring::{Deadlines, NEVER_MS, Timed};
pub use expiring::{Expiring, Expiry};
pub use list::{List, NoPlace, Place};
pub use sum::Sum;
pub use table::DataTable;

use chinwag_proto::{
    causal::{RequestId, Timestamp},
    service::{AppliedUpdate, Datum},
    storage::{Key, Table, Tables},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeBounds,
};

/// A CRDT that can be part of a service's value, or be nested in another CRDT.
pub trait Data: Datum + Default {
    /// Deletes all changes that the client of this update had seen, and the earlier changes of the update.
    fn clear<Op>(&mut self, update: AppliedUpdate<'_, Op>) {
        // Give this update's own changes `prev` as an extra timestamp, so that `forget` deletes them too.
        self.merge_duplicate(update.id, update.prev);
        self.forget(update.prev);
    }

    /// Deletes all changes with a timestamp that `seen` covers.
    ///
    /// Services call [`Data::clear`] instead, because `update.prev` does not cover the update's own changes.
    fn forget(&mut self, seen: &Timestamp);

    /// Returns whether the value has no surviving changes.
    fn is_empty(&self) -> bool;

    /// Adds the timestamp of a duplicate record to the changes that the update `id` has made. See
    /// [`Service::merge_duplicate`](chinwag_proto::service::Service::merge_duplicate).
    fn merge_duplicate(&mut self, id: RequestId, ts: &Timestamp);

    /// Adds to `ids` the identifier of each update that has a surviving change in this value.
    fn list_updates(&self, ids: &mut BTreeSet<RequestId>);
}

/// A field of a service's value that [`data_fields!`](crate::data_fields) can name: any [`Data`], a
/// [`DataTable`], an [`Expiring`] map, or a plain [`Table`].
pub trait Field {
    /// Adds the timestamp of a duplicate record to the changes that the update `id` has made.
    fn add_timestamp(&mut self, id: RequestId, ts: &Timestamp);

    /// Registers the field's tables for storage on disk, under names that begin with `name`.
    fn add_to(&mut self, tables: &mut Tables<'_>, name: &str);
}

impl<T: Data> Field for T {
    fn add_timestamp(&mut self, id: RequestId, ts: &Timestamp) {
        self.merge_duplicate(id, ts);
    }

    fn add_to(&mut self, _: &mut Tables<'_>, _: &str) {}
}

/// The rows of a plain table have no timestamps.
impl<K: Key + Datum, V: Datum> Field for Table<K, V> {
    fn add_timestamp(&mut self, _: RequestId, _: &Timestamp) {}

    fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        tables.add(name, self);
    }
}

/// A written value, with the metadata that decides which later updates replace it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Change<T> {
    /// The time of the update, which ranks concurrent changes.
    time_ms: u64,
    /// The sum of the entries of the update's `prev`, which breaks ties between changes with equal times.
    #[serde(with = "weight")]
    weight: u128,
    id: RequestId,
    stamps: Stamps,
    value: T,
}

/// The sort key of concurrent changes: the time in milliseconds, the weight, and the update's identifier.
pub(super) type Rank = (u64, u128, RequestId);

impl<T> Change<T> {
    fn rank(&self) -> Rank {
        (self.time_ms, self.weight, self.id)
    }

    /// Returns whether the client of the update had seen this change, or the update has made it.
    fn is_seen_by<Op>(&self, update: AppliedUpdate<'_, Op>) -> bool {
        self.id == update.id || self.stamps.seen_by(update.prev)
    }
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
#[derive_where(Default)]
struct Changes<T>(Vec<Change<T>>);

impl<T> Changes<T> {
    fn add<Op>(&mut self, update: AppliedUpdate<'_, Op>, value: T) {
        let weight = update.prev.weight();
        let stamps = Stamps::new(update.ts);
        let change = Change { time_ms: update.time_ms, weight, id: update.id, stamps, value };

        let index = self.0.partition_point(|other| other.rank() <= change.rank());
        // Most values have one change, and `insert` alone would reserve room for four.
        self.0.reserve_exact(1);
        self.0.insert(index, change);
    }

    fn clear<Op>(&mut self, update: AppliedUpdate<'_, Op>) {
        self.0.retain(|change| !change.is_seen_by(update));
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
#[derive_where(Default)]
#[serde(bound = "T: Datum")]
pub struct Register<T>(Changes<T>);

impl<T: Datum> Register<T> {
    /// Writes a value.
    pub fn set<Op>(&mut self, update: AppliedUpdate<'_, Op>, value: T) {
        self.0.clear(update);
        self.0.add(update, value);
    }

    /// Returns the value of the last write. `None` if there was no write.
    ///
    /// A write wins over those that its client had seen, whatever the clocks say. Of concurrent writes, the
    /// one with the latest [time](AppliedUpdate::time_ms) wins.
    pub fn latest(&self) -> Option<&T> {
        self.0.0.last().map(|change| &change.value)
    }

    /// Returns the values of all writes that no later write has replaced.
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.0.0.iter().map(|change| &change.value)
    }

    /// Converts all values and keeps their timestamps, for a
    /// [migration](chinwag_proto::service::MigrateFrom).
    pub fn map<U>(self, convert: impl Fn(T) -> U) -> Register<U> {
        let changes = self.0.0.into_iter().map(|change| {
            let Change { time_ms, weight, id, stamps, value } = change;
            Change { time_ms, weight, id, stamps, value: convert(value) }
        });
        Register(Changes(changes.collect()))
    }

    /// Adds a value, and replaces none.
    pub(super) fn add<Op>(&mut self, update: AppliedUpdate<'_, Op>, value: T) {
        self.0.add(update, value);
    }

    /// Removes the values for which `condition` holds. Its first argument is the time of the value's update.
    pub(super) fn remove_if(&mut self, condition: impl Fn(u64, &T) -> bool) {
        self.0.0.retain(|change| !condition(change.time_ms, &change.value));
    }

    /// Returns the times of the updates that have written the values.
    pub(super) fn times(&self) -> impl Iterator<Item = u64> {
        self.0.0.iter().map(|change| change.time_ms)
    }

    /// Returns the ranks of the values, in ascending order.
    pub(super) fn ranks(&self) -> impl Iterator<Item = Rank> {
        self.0.0.iter().map(Change::rank)
    }

    /// Returns, for each value, the position of the last ordered update that its timestamp covers.
    pub(super) fn positions(&self) -> impl Iterator<Item = u64> {
        self.0.0.iter().map(|change| change.stamps.first().ordered())
    }

    /// Returns the updates that have written the values.
    pub(super) fn ids(&self) -> impl Iterator<Item = RequestId> {
        self.0.0.iter().map(|change| change.id)
    }

    pub(super) fn has_change_of(&self, id: RequestId) -> bool {
        self.0.has_change_of(id)
    }

    /// Returns whether [`Data::forget`] would delete a value.
    pub(super) fn has_change_seen_by(&self, seen: &Timestamp) -> bool {
        self.0.0.iter().any(|change| change.stamps.seen_by(seen))
    }

    /// Returns whether [`Data::forget`] would delete all values.
    pub(super) fn is_seen_by(&self, seen: &Timestamp) -> bool {
        self.0.0.iter().all(|change| change.stamps.seen_by(seen))
    }

    /// Returns a timestamp that covers the writes of all values.
    pub(super) fn covering_ts(&self) -> Timestamp {
        let mut all = Timestamp::zero(1);
        self.0.0.iter().for_each(|change| all.merge(change.stamps.first()));
        all
    }

    /// Adds the values of another register, as concurrent ones.
    pub(super) fn append(&mut self, other: Self) {
        self.0.0.extend(other.0.0);
    }

    /// Keeps only the values whose updates satisfy `is_kept`, and sorts them by rank.
    pub(super) fn retain(&mut self, is_kept: impl Fn(RequestId) -> bool) {
        self.0.0.retain(|change| is_kept(change.id));
        self.0.0.sort_by_key(|change| (change.time_ms, change.weight, change.id));
    }

    /// Returns a small set of *witnesses*: updates such that a client which has seen all of them has seen
    /// every value. Usually these are the latest update that each replica has accepted.
    pub(super) fn witnesses(&self) -> BTreeSet<RequestId> {
        let mut latest = BTreeMap::new();
        let mut known = Timestamp::zero(1);
        for change in &self.0.0 {
            let least = change.stamps.lower_bound();
            for (entry, count) in least.entries() {
                let highest = latest.entry(entry).or_insert((count, change.id));
                *highest = (count, change.id).max(*highest);
            }
            known.merge(&least);
        }

        // An update with several timestamps is not always implied by those in `latest`. It then becomes a
        // witness itself.
        let others = self.0.0.iter().filter(|change| !change.stamps.seen_by(&known));
        latest.into_values().map(|(_, id)| id).chain(others.map(|change| change.id)).collect()
    }
}

impl<T: Datum> Data for Register<T> {
    fn forget(&mut self, seen: &Timestamp) {
        self.0.forget(seen);
    }

    fn is_empty(&self) -> bool {
        self.0.0.is_empty()
    }

    fn merge_duplicate(&mut self, id: RequestId, ts: &Timestamp) {
        self.0.merge_duplicate(id, ts);
    }

    fn list_updates(&self, ids: &mut BTreeSet<RequestId>) {
        ids.extend(self.0.0.iter().map(|change| change.id));
    }
}

/// A map in which additions win over concurrent removals.
///
/// A removal deletes the changes of the entry that its client had seen. If another client changes the entry
/// concurrently, the entry stays, with that change only.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[derive_where(Default)]
#[serde(bound = "K: Datum + Ord, V: Data")]
pub struct Map<K: Ord, V>(BTreeMap<K, Entry<V>>);

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Entry<V> {
    /// The surviving updates that have called [`Map::entry`] for this key. The entry exists while there is
    /// one.
    used: Changes<()>,
    value: V,
}

impl<K: Datum + Ord, V: Data> Map<K, V> {
    /// Returns an entry for writing, and creates it if it is missing.
    pub fn entry<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: K) -> &mut V {
        let entry = self.0.entry(key).or_default();
        entry.used.clear(update);
        entry.used.add(update, ());
        &mut entry.value
    }

    /// Removes the changes of an entry that the client had seen or that this update has made. The entry
    /// disappears unless a concurrent update has changed it.
    pub fn remove<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: &K) {
        let Some(entry) = self.0.get_mut(key) else { return };
        entry.used.clear(update);
        entry.value.clear(update);
        if entry.used.0.is_empty() {
            self.0.remove(key);
        }
    }

    /// Returns the number of entries, in constant time.
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the entries in a range of keys, in ascending order. To paginate, start after the last key of
    /// the previous page: `map.range((Excluded(last), Unbounded)).take(100)`.
    ///
    /// # Panics
    ///
    /// Panics if the range ends before its start, as [`BTreeMap::range`] does.
    pub fn range(&self, keys: impl RangeBounds<K>) -> impl DoubleEndedIterator<Item = (&K, &V)> {
        self.0.range(keys).map(|(key, entry)| (key, &entry.value))
    }

    /// Returns an entry.
    pub fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key).map(|entry| &entry.value)
    }

    /// Returns all entries, by key.
    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.0.iter().map(|(key, entry)| (key, &entry.value))
    }

    /// Converts all entries and keeps their timestamps, for a
    /// [migration](chinwag_proto::service::MigrateFrom).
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

    fn list_updates(&self, ids: &mut BTreeSet<RequestId>) {
        for entry in self.0.values() {
            ids.extend(entry.used.0.iter().map(|change| change.id));
            entry.value.list_updates(ids);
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

    fn list_updates(&self, _: &mut BTreeSet<RequestId>) {}
}

/// A set in which additions win over concurrent removals. It has all methods of [`Map`].
pub type Set<T> = Map<T, ()>;

impl<T: Datum + Ord> Set<T> {
    /// Adds an element.
    pub fn insert<Op>(&mut self, update: AppliedUpdate<'_, Op>, element: T) {
        self.entry(update, element);
    }

    /// Returns whether the set has an element.
    pub fn contains(&self, element: &T) -> bool {
        self.0.contains_key(element)
    }
}

/// Implements [`Data`] for a structure whose fields implement it.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// use chinwag::crdt::{Register, Sum};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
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
        impl $crate::crdt::Data for $type {
            fn forget(&mut self, seen: &$crate::proto::causal::Timestamp) {
                $($crate::crdt::Data::forget(&mut self.$field, seen);)+
            }

            fn is_empty(&self) -> bool {
                $($crate::crdt::Data::is_empty(&self.$field))&&+
            }

            fn merge_duplicate(
                &mut self,
                id: $crate::proto::causal::RequestId,
                ts: &$crate::proto::causal::Timestamp,
            ) {
                $($crate::crdt::Data::merge_duplicate(&mut self.$field, id, ts);)+
            }

            fn list_updates(&self, ids: &mut ::std::collections::BTreeSet<$crate::proto::causal::RequestId>) {
                $($crate::crdt::Data::list_updates(&self.$field, ids);)+
            }
        }
    };
}

/// Implements the methods `merge_duplicate` and `tables` of a [`Service`](chinwag_proto::service::Service).
/// Call it inside `impl Service` with each field that implements [`Field`]: `chinwag::data_fields!(items,
/// owner);`.
///
/// A table is stored under the name of its field. For a duplicate of an update, the replica visits all
/// entries of each [`Map`], but only those rows of a [`DataTable`] that the update has changed.
#[macro_export]
macro_rules! data_fields {
    ($($field:tt),+ $(,)?) => {
        fn merge_duplicate(&mut self, update: $crate::proto::service::AppliedUpdate<'_, Self::Op>) {
            $($crate::crdt::Field::add_timestamp(&mut self.$field, update.id, update.ts);)+
        }

        fn tables(&mut self, tables: &mut $crate::proto::storage::Tables<'_>) {
            $($crate::crdt::Field::add_to(&mut self.$field, tables, stringify!($field));)+
        }
    };
}
