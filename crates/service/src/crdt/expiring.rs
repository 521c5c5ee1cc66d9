//! Values with a time to live. Reads never consult a clock, because clocks differ between replicas. Instead,
//! a replica that finds overdue values removes them with a replicated update, an [`Expiry`].
//! `src/node/expiry.rs` in `chinwag-proto` decides which clock a replica trusts.
//!
//! `mod.rs` defines *change*, and what a client *had seen*.

use super::{Change, Data, DataTable, Field, Register};
use chinwag_proto::{
    causal::{RequestId, Timestamp},
    service::{AppliedUpdate, Datum, Recent},
    storage::{Key, Table, Tables},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::BTreeSet,
    ops::{Range, RangeBounds},
};

/// Maximum number of rows of one table in an [`Expiry`]. A replica handles no request while it applies an
/// expiry.
const EXPIRY_ROWS_MAX: usize = 200;

/// An [`Expiry`] takes no more rows from a table once their keys add up to this size, in bytes.
const EXPIRY_KEY_BYTES: usize = 32 << 10;

/// How many of the latest deadlines before [`Recent::written_from_ms`] a search examines. After a long
/// downtime, there can be millions, and nearly all of their rows must stay.
const OLDER_ROWS_MAX: usize = 5_000;

/// A deadline at or after this time, in milliseconds since 1970, means that the value never expires.
pub(crate) const NEVER_MS: u64 = 1 << 63;

/// A map whose entries can expire. Each entry is a [`Register`].
///
/// The deadline of an entry is the [time](AppliedUpdate::time_ms) of its update plus its time to live. After
/// the deadline, any member can remove the entry with a causal update, an [`Expiry`]. A write that is
/// concurrent with the expiry survives it.
///
/// The map must be a field of the service, and not an entry of another collection, because it has tables.
/// Keys must be 32 bytes shorter than [`KEY_BYTES_MAX`](chinwag_proto::storage::KEY_BYTES_MAX).
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// use chinwag::{AppliedUpdate, Recent, Service, crdt::{Expiring, Expiry}};
/// use serde::{Deserialize, Serialize};
///
/// /// The room of each person who has reported in the last 30 seconds.
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Presence(Expiring<u32>);
///
/// #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
/// enum Op {
///     Report { who: String, room: u32 },
///     Expire(Expiry),
/// }
///
/// impl Service for Presence {
///     type Op = Op;
///     type Query = String;
///     type Answer = Option<u32>;
///
///     fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
///         match update.op {
///             Op::Report { who, room } => self.0.set(update, who.clone(), *room, Some(30_000)),
///             Op::Expire(expiry) => self.0.expire(update, expiry),
///         }
///     }
///
///     chinwag::data_fields!(0);
///
///     fn expiry(&self, now_ms: u64) -> Option<Op> {
///         self.0.expiry(now_ms).map(Op::Expire)
///     }
///
///     fn recent_expiry(&self, recent: Recent) -> Option<Op> {
///         self.0.recent_expiry(recent).map(Op::Expire)
///     }
///
///     fn reads_overdue(&self, who: &String, now_ms: u64) -> bool {
///         self.0.is_overdue(who, now_ms)
///     }
///
///     fn is_decision(op: &Op) -> bool {
///         matches!(op, Op::Expire(_))
///     }
///
///     fn answer(&self, who: &String) -> Option<u32> {
///         self.0.get(who)
///     }
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Default)]
#[serde(bound = "T: Datum, K: Key + Datum")]
pub struct Expiring<T: Datum, K: Key + Datum = String> {
    entries: DataTable<K, Register<Timed<T>>>,
    deadlines: Deadlines<K>,
}

/// The update that removes overdue values from an [`Expiring`] map or from the store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Expiry<K = String> {
    /// The time of the expiry, in milliseconds since 1970. Values with a deadline up to this time are
    /// overdue.
    pub now_ms: u64,
    /// The keys with values that expire. Values of concurrent writes can remain.
    pub expired: Vec<K>,
}

impl<T: Datum, K: Key + Datum> Expiring<T, K> {
    /// Writes an entry that expires after `ttl_ms` milliseconds, or never for `None`. Writing the entry again
    /// restarts its time to live.
    pub fn set<Op>(
        &mut self,
        update: AppliedUpdate<'_, Op>,
        key: K,
        value: T,
        ttl_ms: Option<u64>,
    ) {
        self.change(&key, |register| register.set(update, Timed { value, ttl_ms }));
    }

    /// Removes the values of an entry that the client had seen. Concurrent writes survive.
    pub fn remove<Op>(&mut self, update: AppliedUpdate<'_, Op>, key: &K) {
        self.change(key, |register| register.clear(update));
    }

    /// Returns the value of an entry. Of concurrent writes, it returns the [latest](Register::latest).
    pub fn get(&self, key: &K) -> Option<T> {
        Some(self.entries.get(key)?.latest()?.value.clone())
    }

    /// Returns the entries in a range of keys, in ascending order. `..` selects all.
    pub fn range(&self, keys: impl RangeBounds<K>) -> impl Iterator<Item = (K, T)> {
        let rows = self.entries.range(keys);
        rows.filter_map(|(key, row)| Some((key.into_owned(), row.latest()?.value.clone())))
    }

    /// Returns whether the map has no entries.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the update for [`Service::expiry`](chinwag_proto::service::Service::expiry) to send, or `None`
    /// if no entry is overdue at `now_ms` (milliseconds since 1970).
    pub fn expiry(&self, now_ms: u64) -> Option<Expiry<K>> {
        self.recent_expiry(Recent::all(now_ms))
    }

    /// Returns the update for [`Service::recent_expiry`](chinwag_proto::service::Service::recent_expiry).
    pub fn recent_expiry(&self, recent: Recent) -> Option<Expiry<K>> {
        let is_recent = |key: &K| self.entries.get(key).is_some_and(|row| row.is_recent(recent));
        let expired = self.deadlines.overdue(recent, is_recent);
        (!expired.is_empty()).then_some(Expiry { now_ms: recent.now_ms, expired })
    }

    /// Returns whether an entry has a value that is overdue at `now_ms`, for
    /// [`Service::reads_overdue`](chinwag_proto::service::Service::reads_overdue).
    pub fn is_overdue(&self, key: &K, now_ms: u64) -> bool {
        self.entries.get(key).is_some_and(|row| row.is_overdue(now_ms))
    }

    /// Applies an [`Expiry`]: removes the overdue values that the replica which issued it had seen.
    pub fn expire<Op>(&mut self, update: AppliedUpdate<'_, Op>, expiry: &Expiry<K>) {
        for key in &expiry.expired {
            self.change(key, |register| register.expire(update.with_op(expiry)));
        }
    }

    /// Converts all values and keeps their timestamps and deadlines, for a
    /// [migration](chinwag_proto::service::MigrateFrom). `migrate_op` must pass each [`Expiry`] on unchanged.
    pub fn map_values<U: Datum>(
        self,
        convert: impl Fn(T) -> U + Send + Sync + 'static,
    ) -> Expiring<U, K> {
        let entries = self.entries.map_values(move |register| {
            register.map(|Timed { value, ttl_ms }| Timed { value: convert(value), ttl_ms })
        });
        Expiring { entries, deadlines: self.deadlines }
    }

    /// Changes an entry, and keeps the deadline index up to date.
    fn change(&mut self, key: &K, change: impl FnOnce(&mut Register<Timed<T>>)) {
        self.entries.change(key.clone(), |register| {
            let before = register.deadlines();
            change(register);
            self.deadlines.replace(key, &before, &register.deadlines());
        });
    }
}

impl<T: Datum, K: Key + Datum> Field for Expiring<T, K> {
    fn add_timestamp(&mut self, id: RequestId, ts: &Timestamp) {
        self.entries.add_timestamp(id, ts);
    }

    fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        self.entries.add_to(tables, name);
        self.deadlines.add_to(tables, name);
    }
}

/// A value that can expire.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Timed<T> {
    pub value: T,
    pub ttl_ms: Option<u64>,
}

impl<T> Change<Timed<T>> {
    /// Returns the time at which the value expires. It never changes, so an expiry commutes with all
    /// concurrent updates.
    fn deadline_ms(&self) -> Option<u64> {
        self.time_ms.checked_add(self.value.ttl_ms?).filter(|ms| *ms < NEVER_MS)
    }

    fn is_overdue(&self, now_ms: u64) -> bool {
        self.deadline_ms().is_some_and(|ms| ms <= now_ms)
    }
}

impl<T> Register<Timed<T>> {
    pub(crate) fn deadlines(&self) -> BTreeSet<u64> {
        self.0.0.iter().filter_map(Change::deadline_ms).collect()
    }

    /// Returns the time at which the last value expires, or `None` if one never does.
    pub(crate) fn last_deadline_ms(&self) -> Option<u64> {
        self.0.0.iter().try_fold(0, |last: u64, change| Some(last.max(change.deadline_ms()?)))
    }

    /// Returns the time at which each value expires.
    pub(crate) fn value_deadlines(&self) -> impl Iterator<Item = Option<u64>> {
        self.0.0.iter().map(Change::deadline_ms)
    }

    pub(crate) fn is_overdue(&self, now_ms: u64) -> bool {
        self.0.0.iter().any(|change| change.is_overdue(now_ms))
    }

    /// Returns whether `recent` selects all overdue values. An expiry cannot remove only some of them.
    pub(crate) fn is_recent(&self, recent: Recent) -> bool {
        let mut overdue = self.0.0.iter().filter(|change| change.is_overdue(recent.now_ms));
        overdue.all(|change| {
            change.time_ms >= recent.written_from_ms
                || change.value.ttl_ms <= Some(recent.ttl_ms_max)
        })
    }

    /// Removes the overdue values that the expiry has seen. A concurrent value must stay even if it is
    /// overdue, because other replicas may receive it only after the expiry.
    pub(crate) fn expire<K>(&mut self, update: AppliedUpdate<'_, Expiry<K>>) {
        self.0
            .0
            .retain(|change| !(change.is_overdue(update.op.now_ms) && change.is_seen_by(update)));
    }
}

/// An index of a table's rows by deadline. Invariant: it has exactly one entry for each deadline of each row.
#[derive_where(Default)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(bound = "K: Key + Datum")]
pub(crate) struct Deadlines<K: Key + Clone> {
    #[serde(with = "super::rows")]
    rows: Table<(u64, K), ()>,
}

impl<K: Key + Datum> Deadlines<K> {
    /// Keeps the index on disk, beside the table with this name.
    pub fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        tables.add_fmt(format_args!("{name}.deadlines"), &mut self.rows);
    }

    /// Updates the index after the deadlines of a row have changed from `before` to `after`.
    pub fn replace(
        &mut self,
        key: &(impl ToOwned<Owned = K> + ?Sized),
        before: &BTreeSet<u64>,
        after: &BTreeSet<u64>,
    ) {
        for deadline_ms in before.difference(after) {
            self.rows.remove(&(*deadline_ms, key.to_owned()));
        }
        for deadline_ms in after.difference(before) {
            self.rows.insert((*deadline_ms, key.to_owned()), ());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// Returns the entries in a range, each of which is a deadline and the key of its row.
    pub fn range(
        &self,
        entries: Range<&(u64, K)>,
    ) -> impl DoubleEndedIterator<Item = (u64, K)> + use<'_, K> {
        self.rows.range_keys(entries).map(Cow::into_owned)
    }

    /// Returns the keys of the selected rows that have been overdue longest, up to the limits of one
    /// [`Expiry`]. `is_recent` must call [`Register::is_recent`] for the row with a key.
    pub fn overdue(&self, recent: Recent, is_recent: impl Fn(&K) -> bool) -> Vec<K> {
        let mut keys = Vec::new();
        // Even in an empty table, a scan would have to step over the removed rows that are still on disk.
        if self.is_empty() {
            return keys;
        }

        let mut from_ms = recent.deadlines_from_ms;
        if from_ms < recent.written_from_ms
            && let Some(row) =
                self.rows.keys_before(&recent.written_from_ms).nth_back(OLDER_ROWS_MAX)
        {
            from_ms = from_ms.max(row.0 + 1);
        }

        let mut encoded = Vec::new();
        let rows = match from_ms {
            0 => self.rows.range_keys(..),
            from_ms => self.rows.keys_from(&from_ms),
        };
        for row in rows {
            let (deadline_ms, key) = row.into_owned();
            let is_full = keys.len() == EXPIRY_ROWS_MAX || encoded.len() >= EXPIRY_KEY_BYTES;
            if deadline_ms > recent.now_ms || is_full {
                break;
            }

            // An ordinary sweep takes every row, and need not read it.
            if recent.written_from_ms == 0 || is_recent(&key) {
                key.encode(&mut encoded);
                keys.push(key);
            }
        }
        keys
    }
}
