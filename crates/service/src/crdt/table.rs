//! A table of CRDTs, for data that does not fit into memory. Storing the rows on disk is left to [`Table`].
//!
//! `mod.rs` defines *change*, and what a client *had seen*. A *duplicate* is a second record of a retried
//! update: see `stamps.rs`.

use super::{Data, Field};
use chinwag_proto::{
    causal::{RequestId, Timestamp},
    service::{AppliedUpdate, Datum},
    storage::{Key, Table, Tables},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, fmt, ops::Deref};

/// A [`Table`] whose rows are CRDTs ([`Data`]), such as a [`Register`](super::Register). It dereferences to a
/// `Table` for reading.
///
/// The table drops empty rows. When a duplicate of an update arrives, it adds the duplicate's timestamp to
/// the rows that the update has changed. To find these, it stores a small index row for each surviving
/// change. Keys must be 32 bytes shorter than [`KEY_BYTES_MAX`](chinwag_proto::storage::KEY_BYTES_MAX), and
/// their [`Key::decode`] must accept bytes that are all zero.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// use chinwag::{AppliedUpdate, Service, crdt::{DataTable, Register}};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Book {
///     titles: DataTable<u32, Register<String>>,
/// }
///
/// impl Service for Book {
///     /// A page with its new title, or with `None` to remove it.
///     type Op = (u32, Option<String>);
///     type Query = u32;
///     type Answer = Option<String>;
///
///     fn apply(&mut self, update: AppliedUpdate<'_, Self::Op>) {
///         match update.op.clone() {
///             (page, Some(title)) => self.titles.change(page, |row| row.set(update, title)),
///             (page, None) => self.titles.remove(update, page),
///         }
///     }
///
///     fn answer(&self, page: &u32) -> Option<String> {
///         self.titles.get(page)?.latest().cloned()
///     }
///
///     chinwag::data_fields!(titles);
/// }
/// ```
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Default)]
#[serde(bound = "K: Key + Datum, V: Datum")]
pub struct DataTable<K: Key + Clone, V: Clone> {
    /// Invariant: no row is empty.
    #[serde(with = "super::rows")]
    rows: Table<K, V>,
    /// An index from updates to rows. Invariant: it has exactly the updates that each row
    /// [lists](Data::list_updates). Even old entries must stay, because a member that was offline can deliver
    /// a duplicate at any time.
    #[serde(with = "super::rows")]
    updates: Table<(RequestId, K), ()>,
}

impl<K: Key + Datum, V: Data> DataTable<K, V> {
    /// Calls `change` on the row with this key, and returns its result. A missing row starts out empty.
    pub fn change<T>(&mut self, key: K, change: impl FnOnce(&mut V) -> T) -> T {
        let row = self.rows.or_default(key.clone());
        let before = updates_in(row);
        let result = change(row);

        let mut after = updates_in(row);
        if row.is_empty() {
            after.clear();
            self.rows.remove(&key);
        }

        for id in before.difference(&after) {
            self.updates.remove(&(*id, key.clone()));
        }
        for id in after.difference(&before) {
            self.updates.insert((*id, key.clone()), ());
        }
        result
    }

    /// Removes the changes of a row that the client had seen. The changes of concurrent updates remain.
    pub fn remove<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: K) {
        self.change(key, |row| row.clear(update));
    }

    /// Converts all rows for a migration, as [`Table::map_values`] does. `convert` must keep the changes of a
    /// row with their timestamps, as [`Register::map`](super::Register::map) does.
    pub fn map_values<W: Data>(
        self,
        convert: impl Fn(V) -> W + Send + Sync + 'static,
    ) -> DataTable<K, W> {
        DataTable { rows: self.rows.map_values(convert), updates: self.updates }
    }
}

fn updates_in(row: &impl Data) -> BTreeSet<RequestId> {
    let mut ids = BTreeSet::new();
    row.list_updates(&mut ids);
    ids
}

impl<K: Key + Datum, V: Data> Field for DataTable<K, V> {
    fn add_timestamp(&mut self, id: RequestId, ts: &Timestamp) {
        for (key, _) in self.updates.with_prefix(&id) {
            if let Some(row) = self.rows.get_mut(&key.1) {
                row.merge_duplicate(id, ts);
            }
        }
    }

    fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        tables.add(name, &mut self.rows);
        tables.add_fmt(format_args!("{name}.updates"), &mut self.updates);
    }
}

impl<K: Key + Clone, V: Clone> Deref for DataTable<K, V> {
    type Target = Table<K, V>;

    fn deref(&self) -> &Table<K, V> {
        &self.rows
    }
}

impl<K: Key + Datum, V: Datum> fmt::Debug for DataTable<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.rows.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crdt::{Map, Sum};
    use chinwag_proto::{service::Encoding, storage::AnyTable};

    /// The second update replaces the first one in the entry of the map, but not in its sum.
    #[test]
    fn duplicate_reaches_nested_changes_and_removal_leaves_nothing() {
        let [nothing, first, second, duplicate] =
            [[0, 0], [1, 0], [2, 0], [0, 1]].map(Timestamp::from_iter);
        let id = |number| RequestId::in_model(0, number);
        let update =
            |number, prev, ts| AppliedUpdate { op: &(), id: id(number), prev, ts, time_ms: 0 };
        let mut table = DataTable::<(u8, u8), Map<u8, Sum>>::default();
        for (update, amount) in [(update(1, &nothing, &first), 1), (update(2, &first, &second), 10)]
        {
            table.change((7, 0), |row| row.entry(update, 0).add(update, amount));
        }

        table.add_timestamp(id(1), &duplicate);
        table.remove(update(3, &duplicate, &duplicate), (7, 0));
        let left: Vec<_> =
            table.with_prefix(&7).map(|(_, row)| row.get(&0).map(Sum::get)).collect();
        table.remove(update(4, &second, &second), (7, 0));

        assert_eq!(left, [Some(10)]);
        assert_eq!(table, DataTable::default());
    }

    #[test]
    fn rows_and_index_are_on_disk() {
        let mut names = Vec::new();
        let visit =
            &mut |name: std::fmt::Arguments<'_>, _: &mut dyn AnyTable| names.push(name.to_string());

        DataTable::<u8, Sum>::default()
            .add_to(&mut Tables { encoding: Encoding::Compact, scope: None, visit }, "sums");

        assert_eq!(names, ["sums", "sums.updates"]);
    }
}
