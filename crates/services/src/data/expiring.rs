//! Values that expire. The crate `chinwag-proto` decides when a tick happens, and how much time it
//! contains.

use super::{Data, DataTable, Field, Register};
use chinwag_proto::{
    AppliedUpdate, Datum, Key, RequestId, TICK_INTERVAL_MS, Table, Tables, Timestamp,
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::RangeBounds,
};

/// Maximum number of keys in each list of a [`Tick`]. A replica handles no request while it applies a tick.
const TICK_KEYS_MAX: usize = 200;

/// A list of a [`Tick`] ends with the key that reaches this size, in bytes.
const TICK_KEY_BYTES: usize = 256 << 10;

/// The time until the next tick is this part of the time until the next deadline, up to a minute. So a long
/// time to live costs few writes, and a new leader, which measures that time again, delays it only a little.
const TICKS_UNTIL_DEADLINE: u64 = 8;
const TICK_INTERVAL_MS_MAX: u64 = 60_000;

/// A map whose entries can expire. Each entry is a [`Register`].
///
/// An entry never expires earlier than its time to live after the client sent it, and normally up to two
/// seconds later. Time stops while no majority of the replicas is connected. All replicas remove the entry
/// with the same update, a [`Tick`], and a concurrent write survives that.
///
/// The map must be a field of the service, and not an entry of another collection, because it has its own
/// clock. Keys must be 32 bytes shorter than [`KEY_BYTES_MAX`](chinwag_proto::KEY_BYTES_MAX).
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::*;
/// #     pub use chinwag_services::{self as services, *};
/// # }
/// use chinwag::{AppliedUpdate, Order, Service, data::{Expiring, Tick}};
/// use serde::{Deserialize, Serialize};
///
/// /// The room of each person who has reported in the last 30 seconds.
/// #[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
/// struct Presence(Expiring<u32>);
///
/// #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
/// enum Op {
///     Report { who: String, room: u32 },
///     Tick(Tick),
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
///             Op::Tick(tick) => self.0.apply_tick(update, tick),
///         }
///     }
///
///     chinwag::data_fields!(0);
///
///     fn tick(&self, elapsed_ms: u64) -> Option<Op> {
///         self.0.tick(elapsed_ms).map(Op::Tick)
///     }
///
///     fn tick_interval_ms(&self) -> u64 {
///         self.0.tick_interval_ms()
///     }
///
///     fn is_decision(op: &Op) -> bool {
///         matches!(op, Op::Tick(_))
///     }
///
///     fn order(op: &Op) -> Order {
///         if Self::is_decision(op) { Order::Forced } else { Order::Causal }
///     }
///
///     fn answer(&self, who: &String) -> Option<u32> {
///         self.0.get(who)
///     }
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(bound = "T: Datum, K: Key + Datum + Default")]
pub struct Expiring<T: Datum, K: Key + Datum + Default = String> {
    entries: DataTable<K, Register<Timed<T>>>,
    deadlines: Deadlines<K>,
}

/// The update that advances the clock of an [`Expiring`] map or of the store, and removes expired values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tick<K = String> {
    /// The new time: the sum of all ticks so far, in milliseconds.
    pub now_ms: u64,
    /// No deadline before this time is left after the tick.
    pub swept_ms: u64,
    /// The keys with new values, whose time to live begins now.
    pub started: Vec<K>,
    /// The keys with values that expire. Values of concurrent writes can remain.
    pub expired: Vec<K>,
}

impl<T: Datum, K: Key + Datum + Default> Expiring<T, K> {
    /// Writes an entry that expires after `ttl_ms` milliseconds, or never for `None`. Writing it again
    /// renews it.
    pub fn set<Op>(
        &mut self,
        update: AppliedUpdate<'_, Op>,
        key: K,
        value: T,
        ttl_ms: Option<u64>,
    ) {
        self.change(&key, |register| register.set(update, Timed::new(value, ttl_ms)));
    }

    /// Removes an entry, as far as the client had seen it.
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

    /// Returns the content for [`Service::tick`](chinwag_proto::Service::tick), or `None` if no entry can
    /// expire.
    pub fn tick(&self, elapsed_ms: u64) -> Option<Tick<K>> {
        (!self.deadlines.is_empty()).then(|| self.deadlines.tick(elapsed_ms))
    }

    /// Returns the result for [`Service::tick_interval_ms`](chinwag_proto::Service::tick_interval_ms).
    /// Without that method, there is a tick in each second, which removes at most 200 entries.
    pub fn tick_interval_ms(&self) -> u64 {
        self.deadlines.tick_interval_ms().unwrap_or(TICK_INTERVAL_MS)
    }

    /// Applies a tick: starts the time of new entries, and removes the expired ones.
    pub fn apply_tick<Op>(&mut self, update: AppliedUpdate<'_, Op>, tick: &Tick<K>) {
        for key in &tick.expired {
            self.change(key, |register| tick.expire(register));
        }
        for key in &tick.started {
            self.change(key, |register| tick.start(update, register));
        }
        self.deadlines.advance(tick);
    }

    /// Converts all values and keeps their timestamps and deadlines, for a
    /// [migration](chinwag_proto::MigrateFrom). `migrate_op` must pass each [`Tick`] on unchanged.
    pub fn map_values<U: Datum>(
        self,
        convert: impl Fn(T) -> U + Send + Sync + 'static,
    ) -> Expiring<U, K> {
        let entries = self.entries.map_values(move |register| {
            register.map(|Timed { value, lifetime }| Timed { value: convert(value), lifetime })
        });
        Expiring { entries, deadlines: self.deadlines }
    }

    fn change(&mut self, key: &K, change: impl FnOnce(&mut Register<Timed<T>>)) {
        self.entries.change(key.clone(), |register| {
            let before = Lifetimes::of(register);
            change(register);
            self.deadlines.replace(key, &before, &Lifetimes::of(register));
        });
    }
}

impl<T: Datum, K: Key + Datum + Default> Default for Expiring<T, K> {
    fn default() -> Self {
        Self { entries: DataTable::default(), deadlines: Deadlines::default() }
    }
}

impl<T: Datum, K: Key + Datum + Default> Field for Expiring<T, K> {
    fn add_timestamp(&mut self, id: RequestId, ts: &Timestamp) {
        self.entries.add_timestamp(id, ts);
    }

    fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        self.entries.add_to(tables, name);
        self.deadlines.add_to(tables, name);
    }
}

impl<K> Tick<K> {
    /// Removes the values of a key whose deadline has come. Only ticks set deadlines, so all replicas have
    /// the same ones.
    pub(crate) fn expire<T>(&self, values: &mut Register<Timed<T>>) {
        values.0.0.retain(|change| {
            let deadline_ms = change.value.lifetime.and_then(|lifetime| lifetime.deadline_ms);
            deadline_ms.is_none_or(|deadline_ms| deadline_ms > self.now_ms)
        });
    }

    /// Gives deadlines to the new values of a key. It skips a value that the dependencies of the tick do not
    /// cover, because other replicas get that value after the tick.
    pub(crate) fn start<T, Op>(
        &self,
        update: AppliedUpdate<'_, Op>,
        values: &mut Register<Timed<T>>,
    ) {
        for change in values.0.0.iter_mut().filter(|change| change.is_seen_by(update)) {
            if let Some(Lifetime { ttl_ms, deadline_ms }) = &mut change.value.lifetime {
                deadline_ms.get_or_insert(self.now_ms.saturating_add(*ttl_ms));
            }
        }
    }
}

/// A value that can expire.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct Timed<T> {
    pub value: T,
    lifetime: Option<Lifetime>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Lifetime {
    /// At least 1, so that a deadline is always later than the tick that sets it.
    ttl_ms: u64,
    /// `None` until a tick has seen the value. An update cannot set it, because replicas apply a causal
    /// update between different ticks.
    deadline_ms: Option<u64>,
}

impl<T> Timed<T> {
    pub fn new(value: T, ttl_ms: Option<u64>) -> Self {
        let lifetime = ttl_ms.map(|ttl_ms| Lifetime { ttl_ms: ttl_ms.max(1), deadline_ms: None });
        Self { value, lifetime }
    }

    pub fn ttl_ms(&self) -> Option<u64> {
        self.lifetime.map(|lifetime| lifetime.ttl_ms)
    }
}

/// The rows of one key in [`Deadlines`].
#[derive(Default)]
pub(crate) struct Lifetimes(BTreeSet<Row>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Row {
    /// `queue` is the binary logarithm of the time to live. `time_ms` is that of the update, and at least 1.
    Waiting {
        queue: u8,
        time_ms: u64,
    },
    Running {
        deadline_ms: u64,
    },
}

impl Lifetimes {
    pub fn of<T>(values: &Register<Timed<T>>) -> Self {
        let rows = values.0.0.iter().filter_map(|change| {
            let Lifetime { ttl_ms, deadline_ms } = change.value.lifetime?;
            let queue = ttl_ms.checked_ilog2().unwrap_or(0) as u8;
            let waiting = Row::Waiting { queue, time_ms: change.time_ms.max(1) };
            Some(deadline_ms.map_or(waiting, |deadline_ms| Row::Running { deadline_ms }))
        });
        Self(rows.collect())
    }
}

/// A clock, and the index of the values that can expire.
///
/// Removed rows stay on disk until a compaction, and a search passes all of them. So both tables are queues,
/// and a search begins at their first row. Its bounds have a margin, because the default key need not be the
/// least.
///
/// Invariant: the tables have exactly the [`Lifetimes`] of all keys.
#[derive_where(Debug, PartialEq, Eq, PartialOrd, Ord, Hash; K)]
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(bound = "K: Key + Datum")]
pub(crate) struct Deadlines<K: Key + Clone> {
    now_ms: u64,
    /// No deadline is earlier.
    swept_ms: u64,
    /// The values without a deadline. Short times to live come first, so that leases pass a large import.
    #[serde(with = "super::rows")]
    waiting: Table<(u8, u64, K), ()>,
    /// The other values, by their deadline.
    #[serde(with = "super::rows")]
    running: Table<(u64, K), ()>,
    /// For each queue with rows in `waiting`, a time before which it has none. `None` if that is unknown. It
    /// only saves work, so replicas can differ in it.
    #[serde(skip)]
    #[derive_where(skip)]
    heads: Option<BTreeMap<u8, u64>>,
}

impl<K: Key + Datum + Default> Deadlines<K> {
    pub fn add_to(&mut self, tables: &mut Tables<'_>, name: &str) {
        tables.add(&format!("{name}_waiting"), &mut self.waiting);
        tables.add(&format!("{name}_running"), &mut self.running);
    }

    /// Follows a change of the values of a key.
    pub fn replace(
        &mut self,
        key: &(impl ToOwned<Owned = K> + ?Sized),
        before: &Lifetimes,
        after: &Lifetimes,
    ) {
        for row in before.0.difference(&after.0) {
            match *row {
                Row::Waiting { queue, time_ms } => {
                    self.waiting.remove(&(queue, time_ms, key.to_owned()))
                }
                Row::Running { deadline_ms } => self.running.remove(&(deadline_ms, key.to_owned())),
            };
        }
        for row in after.0.difference(&before.0) {
            match *row {
                Row::Waiting { queue, time_ms } => {
                    if let Some(heads) = &mut self.heads {
                        let head = heads.entry(queue).or_insert(time_ms);
                        *head = time_ms.min(*head);
                    }
                    self.waiting.insert((queue, time_ms, key.to_owned()), ())
                }
                Row::Running { deadline_ms } => {
                    self.running.insert((deadline_ms, key.to_owned()), ())
                }
            };
        }
    }

    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Removes all rows, and keeps the time.
    pub fn clear(&mut self) {
        *self = Self { now_ms: self.now_ms, ..Self::default() };
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.running.is_empty()
    }

    pub fn tick(&self, elapsed_ms: u64) -> Tick<K> {
        let now_ms = self.now_ms.saturating_add(elapsed_ms);
        let mut overdue = self.overdue(now_ms);
        let expired = take_keys(overdue.by_ref().map(|row| row.into_owned().1));
        let swept_ms = overdue.next().map_or(now_ms, |row| row.0);
        Tick { now_ms, swept_ms, started: self.next_to_start(), expired }
    }

    /// Returns `None` if no value can expire.
    pub fn tick_interval_ms(&self) -> Option<u64> {
        if self.waiting.len() >= TICK_KEYS_MAX || self.next_to_start().len() < self.waiting.len() {
            return Some(0);
        }
        let until_deadline_ms =
            self.overdue(u64::MAX).next().map(|row| row.0.saturating_sub(self.now_ms));
        match until_deadline_ms {
            Some(0) => Some(0),
            _ if !self.waiting.is_empty() => Some(TICK_INTERVAL_MS),
            _ => Some(
                (until_deadline_ms? / TICKS_UNTIL_DEADLINE)
                    .clamp(TICK_INTERVAL_MS, TICK_INTERVAL_MS_MAX),
            ),
        }
    }

    /// Sets the clock without a tick. The next tick finds the deadlines that pass.
    pub fn set_time(&mut self, now_ms: u64) {
        self.now_ms = now_ms;
    }

    /// Sets the clock, after the values have followed the tick.
    pub fn advance(&mut self, tick: &Tick<K>) {
        self.now_ms = tick.now_ms;
        self.swept_ms = tick.swept_ms;
        let first_rows = self.queues().filter_map(|mut rows| rows.next());
        self.heads = Some(first_rows.map(|row| (row.0, row.1)).collect());
    }

    fn next_to_start(&self) -> Vec<K> {
        take_keys(self.queues().flatten().map(|row| row.into_owned().2))
    }

    fn queues(&self) -> impl Iterator<Item = impl Iterator<Item = Cow<'_, (u8, u64, K)>>> {
        let heads = match &self.heads {
            _ if self.waiting.is_empty() => BTreeMap::new(),
            Some(heads) => heads.clone(),
            None => (0..u64::BITS as u8).map(|queue| (queue, 1)).collect(),
        };
        heads.into_iter().map(|(queue, time_ms)| {
            self.waiting
                .range_keys((queue, time_ms - 1, K::default())..(queue + 1, 0, K::default()))
        })
    }

    fn overdue(&self, now_ms: u64) -> impl Iterator<Item = Cow<'_, (u64, K)>> {
        let start = (self.swept_ms.saturating_sub(1), K::default());
        let end = (now_ms.saturating_add(1), K::default());
        self.running.range_keys(start..end).take_while(move |row| row.0 <= now_ms)
    }
}

/// Returns the keys for one list of a tick, and leaves the further rows in the iterator.
fn take_keys<K: Key>(candidates: impl Iterator<Item = K>) -> Vec<K> {
    let mut keys = Vec::new();
    let mut encoded = Vec::new();
    for key in candidates {
        key.encode(&mut encoded);
        keys.push(key);
        if keys.len() == TICK_KEYS_MAX || encoded.len() >= TICK_KEY_BYTES {
            break;
        }
    }
    keys
}
