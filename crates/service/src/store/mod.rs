//! The key-value store, whose values are texts, bytes, counters, sets, maps and lists. This file implements
//! [`Service`] and manages the main row of each key.
//!
//! An update replaces the values that it has *seen*, which are those that its dependencies cover. Values of
//! concurrent updates survive. This rule, and the choice of a winner among concurrent writes, are implemented
//! by [`Register`] in `crdt/mod.rs`. A *change* of an update is one of the operations in its batch, or else
//! its only operation.
//!
//! | File | Subject |
//! |---|---|
//! | `requests.rs` | the operations, queries and answers. Start here |
//! | `admission.rs` | the requests that a replica refuses, because they would lose data or mislead |
//! | `hooks.rs` | the further functions that replicas and clients call |
//! | `batch.rs`, `conditions.rs` | atomic batches; compare-and-set and the versions of keys |
//! | `context.rs` | read-modify-write without consensus |
//! | `collection.rs`, `elements.rs` | the rows of counters, sets, maps and lists, and their pagination |
//! | `counters.rs` | *folds*, which replace old additions to a counter by their sum |
//! | `deletions.rs`, `zones.rs` | *tombstones* for large deletions, and *zones*, by which scans skip them |
//! | `expiry.rs`, `deadlines.rs` | values with a time to live, and their index |
//! | `locks.rs` | locks with leases, and the *places* in their queues |
//! | `pages.rs`, `parts.rs` | pages of keys, in either direction; all data with deadlines, for an export |
//! | `watch.rs` | subscriptions to a prefix; *renewals*, which rewrite an expiring value unchanged |

mod admission;
mod batch;
mod collection;
mod conditions;
mod context;
mod counters;
mod deadlines;
mod deletions;
mod elements;
mod expiry;
mod hooks;
mod locks;
mod pages;
mod parts;
mod requests;
#[cfg(test)]
mod tests;
mod watch;
mod zones;

pub use conditions::{Condition, NoVersion, Version};
pub use context::{NoContext, ReadContext};
pub use counters::{FOLD_AFTER_MS, Fold};
pub use elements::{Cursor, ElementPage, Elements, NoCursor};
pub use expiry::Expired;
pub use locks::{Eviction, LOCK_QUEUE_MAX};
pub use pages::{Direction, PAGE_BYTES, Page, PagedQuery};
pub use parts::{Part, PartCursor, PartPage, Parts};
pub use requests::{
    BATCH_LEN_MAX, Blob, Item, StoreAnswer, StoreOp, StoreQuery, StoreValue, TTL_MS_MAX, binary,
};
pub use watch::Changes;

use crate::crdt::{Data, Place, Register, Timed};
use admission::uses_of_stored_values;
use batch::ValueKind;
use chinwag_proto::{
    causal::{RequestId, Timestamp},
    service::{AppliedUpdate, Encoding, Keys, Order, Recent, Service, StoreHooks, Timeout},
    storage::{KEY_BYTES_MAX, Table, Tables},
};
use collection::{Collection, CollectionStats};
use counters::{AdditionName, FoldProgress, FoldedSum};
use deadlines::CountedDeadlines;
use deletions::{Budget, Tombstones, VisibleStore};
use derive_where::derive_where;
use pages::QueryView;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use watch::Renewals;
use zones::ZonedTable;

/// Maximum size of a key, an element of a set or the name of a field, in bytes.
const NAME_BYTES_MAX: usize = 16 << 10;

/// Maximum size of a lock holder's name, in bytes, so that a full queue fits into an answer.
const HOLDER_BYTES_MAX: usize = 256;

/// Maximum number of deletions by prefix in a batch, because each change is compared with all of them.
const BATCH_PREFIXES_MAX: usize = 16;

/// Maximum depth of a list element's [`Place`], so that it fits into the key of a row.
const PLACE_DEPTH_MAX: usize = 1_024;

// The longest row keys are those of the deadline indexes: 8 bytes of deadline, a key, and a name or place.
const _: () = assert!(8 + 2 * (NAME_BYTES_MAX + 1) <= KEY_BYTES_MAX);
const _: () = assert!(8 + NAME_BYTES_MAX + 1 + Place::key_bytes(PLACE_DEPTH_MAX) <= KEY_BYTES_MAX);

/// Maximum number of elements of a collection that a query reads whole.
const WHOLE_ELEMENTS_MAX: u64 = 1 << 16;

/// Maximum size of a collection that a query reads whole, in bytes. No setting allows a larger answer.
const WHOLE_BYTES_MAX: i128 = (32 << 20) + (16 << 10);

/// A map from keys to values of six kinds: text, bytes, counter, set, map and list.
///
/// Keys need not be declared: `Add` creates a counter, and `Insert` creates a set. A replica refuses a
/// request for a collection if the key has another kind of value, whereas `Put` replaces any value.
/// Concurrent writes lose nothing: texts are kept side by side until a client that has seen them writes
/// again, and all other changes merge. A key whose last element or text is deleted takes no memory.
///
/// Each addition and each element has its own row in a [`Table`], so an operation does not read the other
/// elements of its key. A deletion of any size takes effect immediately, and
/// [frees](Service::collect_garbage) its rows later. Keys, elements of sets and names of fields can have up
/// to 16 KiB.
///
/// ```
/// # mod chinwag {
/// #     pub use chinwag_proto::{causal::*, service::*, storage::*, *};
/// #     pub use chinwag_service::*;
/// #     pub mod services { pub use chinwag_service::{demos::*, store::*}; }
/// # }
/// # use chinwag::{*, services::{Store, StoreOp, StoreQuery, StoreAnswer, StoreValue}};
/// # let id = |number| RequestId::in_model(0, number);
/// # let put = |value: &str| StoreOp::Put { key: "door".into(), value: value.into() };
/// # let lookup = StoreQuery::Lookup("door".into());
/// # let values = |v: &[&str]| StoreAnswer::Values(v.iter().map(|v| StoreValue::from(*v)).collect());
/// let [nothing, ts1, ts2, both, ts3] =
///     [[0, 0], [1, 0], [0, 1], [1, 1], [2, 1]].map(Timestamp::from_iter);
///
/// let mut store = Store::default();
/// store.apply(AppliedUpdate { op: &put("open"), id: id(1), prev: &nothing, ts: &ts1, time_ms: 0 });
/// store.apply(AppliedUpdate { op: &put("shut"), id: id(2), prev: &nothing, ts: &ts2, time_ms: 0 });
/// assert_eq!(store.answer(&lookup), values(&["open", "shut"]));
/// store.apply(AppliedUpdate { op: &put("ajar"), id: id(3), prev: &both, ts: &ts3, time_ms: 0 });
/// assert_eq!(store.answer(&lookup), values(&["ajar"]));
/// ```
#[derive_where(Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Store {
    /// The main row of each key. Invariant: no row is empty. Reads use [`Store::visible_row`], which leaves
    /// out deleted values.
    keys: ZonedTable<String, KeyRow>,
    collections: Collections,
    /// An index of the keys whose texts or bytes expire.
    deadlines: CountedDeadlines<String>,
    /// An index of the leases. Invariant: it has one row for each place in a lock's queue, which consists of
    /// the `position` and `after_ms` of its [`Timeout`] and the lock's key.
    #[serde(with = "crate::crdt::rows")]
    leases: Table<(u64, u64, String), ()>,
    /// The tombstones of deletions whose rows are not all freed yet.
    tombstones: Tombstones,
    /// Invariant: the keys whose counters have more than [`Limits::counter_rows`] rows that never expire.
    long_counters: Table<String, ()>,
    #[serde(skip)]
    #[derive_where(skip)]
    folding: FoldProgress,
    /// The update applied last, to recognise an enclosing service that calls `apply` twice for one update.
    #[serde(skip)]
    #[derive_where(skip)]
    last_update: Option<RequestId>,
    #[serde(skip)]
    #[derive_where(skip)]
    renewals: Renewals,
    #[serde(skip)]
    #[derive_where(skip)]
    limits: Limits,
}

/// Thresholds for splitting the store's work into steps. Tests lower them.
#[derive(Clone, Copy)]
struct Limits {
    /// The number of rows that one step frees or folds.
    step_rows: usize,
    /// A zone is split when it has more rows than this. This bounds the number of deleted rows that a scan
    /// reads for each live row.
    zone_rows: usize,
    /// The number of additions beyond which a counter is folded.
    counter_rows: u64,
    /// The number of overdue rows of each kind that the watch of a long prefix counts before it gives up.
    overdue_rows: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self { step_rows: 1_024, zone_rows: 2_048, counter_rows: 128, overdue_rows: 250_000 }
    }
}

/// The main row of a key, with its texts and bytes and the statistics of its collections.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct KeyRow {
    /// The texts and bytes.
    text: Register<Timed<Blob>>,
    /// The statistics of the key's collections, or `None` if it has no rows in them. Boxed, because most keys
    /// have only a text.
    stats: Option<Box<KeyStats>>,
}

/// The statistics of one key in each collection. More than one is in use only after concurrent operations of
/// different kinds.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct KeyStats {
    counter: CollectionStats,
    /// The sum of the folded additions, which no longer have rows of their own.
    folded: Register<FoldedSum>,
    set: CollectionStats,
    map: CollectionStats,
    list: CollectionStats,
}

/// The rows of all counters, sets, maps and lists.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Collections {
    counters: Collection<AdditionName, i128>,
    sets: Collection<String, ()>,
    maps: Collection<String, String>,
    lists: Collection<Place, String>,
}

impl Service for Store {
    const NAME: &str = "kv";
    const VERSION: u32 = 9;
    const COMPATIBLE_SINCE: u32 = 8;
    const STORE_HOOKS: StoreHooks<Self> = hooks::HOOKS;
    const ENCODING: Encoding = Encoding::Compact;
    type Op = StoreOp;
    type Query = StoreQuery;
    type Answer = StoreAnswer;

    fn validate(op: &StoreOp) -> Result<(), String> {
        let (conditions, changes) = match op {
            StoreOp::Batch { conditions, changes } => (&conditions[..], changes),
            StoreOp::WithContext { changes, .. } => (&[][..], changes),
            _ => return check_change(op),
        };

        let prefixes = changes.iter().filter_map(StoreOp::deleted_prefix);
        for (part, len, len_max) in [
            ("conditions", conditions.len(), BATCH_LEN_MAX),
            ("changes", changes.len(), BATCH_LEN_MAX),
            ("deletions by prefix", prefixes.count(), BATCH_PREFIXES_MAX),
        ] {
            if len > len_max {
                return Err(format!(
                    "the batch has {len} {part}, and the store allows {len_max}: divide it"
                ));
            }
        }

        for (number, change) in (1..).zip(changes) {
            if matches!(change, StoreOp::Expire(_)) {
                return Err(format!("change {number} is an expiry, which only a member can make"));
            }

            let is_causal = Self::order(change) == Order::Causal;
            if matches!(change, StoreOp::WithContext { .. })
                || (!is_causal && matches!(op, StoreOp::WithContext { .. }))
            {
                return Err("an update with a context cannot have a condition, or be a part of \
                            another update: use either a context or conditions"
                    .into());
            }
            if matches!(change, StoreOp::Batch { .. }) || !is_causal {
                return Err(format!(
                    "change {number} of the batch is a batch or an ordered update: list its \
                     conditions and changes in the outer batch"
                ));
            }

            let is_own_lock = |condition: &Condition| {
                matches!(condition, Condition::Holder { .. })
                    && change.changed_keys().contains(condition.key())
            };
            if conditions.iter().any(is_own_lock) {
                return Err(format!(
                    "change {number} would replace the queue of its own lock: give the lock a key separate \
                     from the data"
                ));
            }

            check_change(change)
                .map_err(|reason| format!("change {number} of the batch: {reason}"))?;
        }
        uses_of_stored_values(changes).map(drop).map_err(|mismatch| mismatch.explain())
    }

    fn apply(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        let renewable = self.renewable(update.op);
        if Self::order(update.op) != Order::Causal {
            self.folding.on_ordered_update(update.ts);
        }

        match update.op {
            StoreOp::Expire(expiry) => self.apply_expiry(update.with_op(expiry)),
            StoreOp::Evict(all) => all.iter().for_each(|eviction| self.evict(eviction)),
            StoreOp::BeginFolds => self.begin_folds(update.ts),
            StoreOp::Fold(fold) => self.apply_fold(fold),
            _ => {}
        }

        let seen = match update.op {
            StoreOp::WithContext { context, .. } => &context.within(update.prev),
            _ => update.prev,
        };
        let changes = batch::reduce(update.op.changes());
        for series in changes.chunk_by(|(one, _), (next, _)| batch::append_to_same_list(one, next))
        {
            let mut last_place = None;
            for (change, kind) in series {
                let mut budget = self.budget(update.id, changes.len());
                self.apply_change(
                    update.with_op(change),
                    seen,
                    *kind,
                    &mut budget,
                    &mut last_place,
                );
            }
        }

        self.note_renewals(update.id, renewable);
        self.last_update = Some(update.id);
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        self.folding.on_settled(everywhere);
    }

    fn collect_garbage(&mut self) -> bool {
        self.free_some_rows()
    }

    fn reindex(&mut self) {
        let zone_rows = self.limits.zone_rows;
        let Collections { counters, sets, maps, lists } = &mut self.collections;

        // Recompute the statistics of each key from the rows of the collections.
        let mut stats_by_key = BTreeMap::<String, KeyStats>::new();
        let mut written = Timestamp::zero(1);
        let mut collect_stats =
            |keys: Vec<(String, CollectionStats, Timestamp)>,
             field: fn(&mut KeyStats) -> &mut CollectionStats| {
                for (key, stats, ts) in keys {
                    *field(stats_by_key.entry(key).or_default()) = stats;
                    written.merge(&ts);
                }
            };
        collect_stats(counters.reindex(zone_rows), |stats| &mut stats.counter);
        collect_stats(sets.reindex(zone_rows), |stats| &mut stats.set);
        collect_stats(maps.reindex(zone_rows), |stats| &mut stats.map);
        collect_stats(lists.reindex(zone_rows), |stats| &mut stats.list);

        // Rebuild the indexes of the main rows. Folded sums exist only there, so carry them over.
        self.deadlines.clear();
        self.leases.clear();
        for (key, key_row) in self.keys.rows.iter() {
            self.deadlines.replace(&*key, &BTreeSet::new(), &key_row.text.deadlines());
            for lease in locks::leases(&key_row.text) {
                self.leases.insert((lease.position, lease.after_ms, key.to_string()), ());
            }
            if let Some(stored) = &key_row.stats {
                written.merge(&stored.folded.covering_ts());
                stats_by_key.entry(key.into_owned()).or_default().folded = stored.folded.clone();
            }
        }

        // Write the statistics back, which also restores a lost main row.
        self.long_counters.clear();
        for (key, stats) in stats_by_key {
            if stats.foldable_rows() > self.limits.counter_rows {
                self.long_counters.insert(key.clone(), ());
            }
            let key_row = self.keys.rows.or_default(key.clone());
            key_row.stats = Some(Box::new(stats));
            key_row.drop_empty_stats();
            if key_row.is_empty() {
                self.keys.rows.remove(&key);
            }
        }

        let covering_ts = |key_row: &KeyRow| {
            let mut all = key_row.text.covering_ts();
            all.merge(&written);
            all
        };
        self.keys.reindex(covering_ts, zone_rows);
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        // Merging one push covers all of this update's pushes between the same neighbours, so skip the rest.
        let mut runs = BTreeSet::new();
        for change in update.op.changes() {
            let update = update.with_op(change);
            let is_push = matches!(change, StoreOp::Push { .. } | StoreOp::PushBetween { .. });
            if !is_push || runs.insert((change.key(), first_place(update))) {
                self.merge_duplicate_of_change(update);
            }
        }
    }

    fn tables(&mut self, tables: &mut Tables<'_>) {
        let Collections { counters, sets, maps, lists } = &mut self.collections;
        tables.add("keys", &mut self.keys.rows);
        tables.add("long_counters", &mut self.long_counters);
        counters.add_to(tables, "counters");
        sets.add_to(tables, "sets");
        maps.add_to(tables, "maps");
        lists.add_to(tables, "lists");
        self.deadlines.add_to(tables, "keys");
        tables.add("leases", &mut self.leases);
    }

    /// Only causal removals free space. The removal of an overlong name does not count, because no such name
    /// can be stored and the update would only fill the log.
    fn frees_space(op: &StoreOp) -> bool {
        let frees_space = |change: &StoreOp| {
            let name = match change {
                StoreOp::Remove { element: name, .. }
                | StoreOp::DeleteField { field: name, .. } => name,
                _ => change.key(),
            };
            change.is_removal() && change.key().len().max(name.len()) <= NAME_BYTES_MAX
        };

        let changes = op.changes();
        Self::order(op) == Order::Causal && !changes.is_empty() && changes.iter().all(frees_space)
    }

    /// Replicas compare only the visible rows, because they free deleted rows at different times.
    fn comparable(&self, _: &Timestamp) -> Option<impl Serialize> {
        Some(VisibleStore(self))
    }

    fn concerns(op: &StoreOp, query: &StoreQuery) -> Option<bool> {
        let is_read = |keys| !query.keys_read_among(keys).is_empty();
        let is_concerned = Self::keys_of_update(op).into_iter().any(is_read);

        match op {
            StoreOp::Unexpected(_) => Some(false),
            // A fold changes the sum only if a concurrent deletion has removed some of its additions, so the
            // operation alone does not tell.
            StoreOp::Fold(_) if is_concerned => None,
            _ => Some(is_concerned),
        }
    }

    fn keys_of_update(op: &StoreOp) -> Vec<Keys<'_>> {
        match op {
            StoreOp::Expire(expiry) => {
                expiry.expired.iter().map(|entry| Keys::One(&entry.key)).collect()
            }
            StoreOp::Evict(all) => all.iter().map(|entry| Keys::One(&entry.key)).collect(),
            StoreOp::BeginFolds => Vec::new(),
            StoreOp::Batch { changes, .. } | StoreOp::WithContext { changes, .. } => {
                changes.iter().map(StoreOp::changed_keys).collect()
            }
            _ => vec![op.changed_keys()],
        }
    }

    fn keys_of_condition(op: &StoreOp) -> Vec<Keys<'_>> {
        match op {
            StoreOp::Batch { conditions, .. } => {
                conditions.iter().map(|condition| Keys::One(condition.key())).collect()
            }
            StoreOp::CompareAndSet { key, .. }
            | StoreOp::Lock { key, .. }
            | StoreOp::Unlock { key, .. }
            | StoreOp::Unexpected(key) => vec![Keys::One(key)],
            _ => Vec::new(),
        }
    }

    fn keys_of_query(query: &StoreQuery) -> Vec<Keys<'_>> {
        match query.view() {
            QueryView::Get(key)
            | QueryView::Lookup(key)
            | QueryView::Elements(ElementPage { key, .. }, _)
            | QueryView::Length(key)
            | QueryView::Element { key, .. } => vec![Keys::One(key)],
            QueryView::Read(keys) => keys.iter().map(|key| Keys::One(key)).collect(),
            QueryView::Page(_, Page { prefix, .. }, _)
            | QueryView::Parts(PartPage { prefix, .. })
            | QueryView::Changes(prefix) => vec![Keys::Prefix(prefix)],
        }
    }

    fn order(op: &StoreOp) -> Order {
        match op {
            StoreOp::Batch { conditions, .. } if !conditions.is_empty() => Order::Forced,
            StoreOp::CompareAndSet { .. }
            | StoreOp::Lock { .. }
            | StoreOp::Unlock { .. }
            | StoreOp::Unexpected(_)
            | StoreOp::Evict(_)
            | StoreOp::BeginFolds
            | StoreOp::Fold(_) => Order::Forced,
            _ => Order::Causal,
        }
    }

    fn decide(&self, so_far: &[StoreOp], op: &StoreOp) -> StoreOp {
        // `admits` judges causal updates, and `check` demands that they pass here unchanged.
        if Self::order(op) == Order::Causal {
            return op.clone();
        }

        let conditions = match op {
            StoreOp::Batch { conditions, .. } => &conditions[..],
            StoreOp::CompareAndSet { key, expected: None, .. } => &[Condition::Absent(key.clone())],
            StoreOp::CompareAndSet { key, expected: Some(value), .. } => {
                &[Condition::Equals { key: key.clone(), value: value.clone() }]
            }
            StoreOp::Lock { key, .. } | StoreOp::Unlock { key, .. } => {
                let decided = self.queue(so_far, key).decide(op);
                return decided.unwrap_or_else(|| StoreOp::Unexpected(key.clone()));
            }
            _ => &[],
        };

        if let Some(failed) = conditions.iter().find(|condition| !self.holds(so_far, condition)) {
            return StoreOp::Unexpected(failed.key().into());
        }

        let uses = match uses_of_stored_values(op.changes()) {
            Ok(uses) => uses,
            // A member with a more lenient `validate` can forward such a batch.
            Err(mismatch) => return StoreOp::Unexpected(mismatch.used.key.into()),
        };
        match uses.into_iter().find(|used| self.has_other_kind(so_far, *used)) {
            Some(used) => StoreOp::Unexpected(used.key.into()),
            None => op.clone(),
        }
    }

    fn is_decision(op: &StoreOp) -> bool {
        matches!(
            op,
            StoreOp::Unexpected(_)
                | StoreOp::Expire(_)
                | StoreOp::Evict(_)
                | StoreOp::BeginFolds
                | StoreOp::Fold(_)
        )
    }

    fn expiry(&self, now_ms: u64) -> Option<StoreOp> {
        self.next_expiry(Recent::all(now_ms))
    }

    fn recent_expiry(&self, recent: Recent) -> Option<StoreOp> {
        self.next_expiry(recent)
    }

    fn reads_overdue(&self, query: &StoreQuery, now_ms: u64) -> bool {
        self.has_overdue(query, now_ms)
    }

    fn may_set_deadline(op: &StoreOp) -> bool {
        // A lease sets no deadline, because the leader times it with its own clock.
        let has_ttl =
            |change: &StoreOp| change.ttl_ms().is_some() && !matches!(change, StoreOp::Lock { .. });
        op.changes().iter().any(has_ttl)
    }

    fn timeouts(&self) -> Vec<Timeout> {
        [self.lease_timeouts(), self.fold_timeouts()].concat()
    }

    fn tick(&self, due: &[Timeout]) -> Option<StoreOp> {
        let evictions = self.evictions(due);
        if evictions.is_empty() { self.fold_tick(due) } else { Some(StoreOp::Evict(evictions)) }
    }

    fn refusal(decided: &StoreOp) -> Option<String> {
        let StoreOp::Unexpected(key) = decided else { return None };
        Some(format!("key {key:?} does not match the condition: query it for its current state"))
    }

    fn fence() -> Option<StoreOp> {
        Some(StoreOp::Unexpected(String::new()))
    }

    fn answer(&self, query: &StoreQuery) -> StoreAnswer {
        match query.view() {
            QueryView::Get(key) => StoreAnswer::Value(self.value(key)),
            QueryView::Lookup(key) => {
                let values = self.visible_row(key).map(|key_row| self.values(key, &key_row));
                StoreAnswer::Values(values.unwrap_or_default())
            }
            QueryView::Page(content, page, direction) => {
                self.page_of_keys(content, page, direction)
            }
            QueryView::Read(keys) => StoreAnswer::Items(self.read(keys)),
            QueryView::Changes(prefix) => {
                self.answer(&StoreQuery::Scan(Page { prefix: prefix.clone(), ..Page::default() }))
            }
            QueryView::Elements(page, direction) => {
                StoreAnswer::Elements(self.elements(page, direction))
            }
            QueryView::Length(key) => StoreAnswer::Length(self.stats(key).element_count()),
            QueryView::Parts(page) => StoreAnswer::Parts(self.parts(page)),
            QueryView::Element { key, name } => {
                let Collections { sets, maps, .. } = &self.collections;
                let element = sets.get(key, name, &self.tombstones.hiding(key, ValueKind::Set));
                let element = element.map(|()| StoreValue::Set(vec![name.clone()]));
                let field = maps.get(key, name, &self.tombstones.hiding(key, ValueKind::Map));
                let field = field.map(|text| [(name.clone(), text)].into());
                StoreAnswer::Values(element.into_iter().chain(field.map(StoreValue::Map)).collect())
            }
        }
    }
}

impl StoreOp {
    fn is_removal(&self) -> bool {
        matches!(
            self,
            Self::Delete(_)
                | Self::DeletePrefix(_)
                | Self::DeleteAll
                | Self::Unlock { .. }
                | Self::Remove { .. }
                | Self::DeleteField { .. }
                | Self::Pull { .. }
        )
    }
}

impl StoreQuery {
    /// Returns those of the changed keys that the query reads.
    fn keys_read_among<'a>(&'a self, changed: Keys<'a>) -> Vec<Keys<'a>> {
        let read = Store::keys_of_query(self).into_iter();
        let parts = read.filter_map(|read| read.intersection(changed));
        // A query can name a key twice.
        parts.take(if let Keys::One(_) = changed { 1 } else { usize::MAX }).collect()
    }
}

impl Store {
    /// Returns a store that splits all work into the smallest steps, so that even short tests exercise
    /// tombstones, zones and folds.
    #[doc(hidden)]
    pub fn with_smallest_steps() -> Self {
        let limits = Limits { step_rows: 0, zone_rows: 1, counter_rows: 0, ..Limits::default() };
        Self { limits, ..Self::default() }
    }

    /// Sets how many rows a step frees or folds, and beyond how many a counter is long. Call this before the
    /// second addition, and after each load.
    #[doc(hidden)]
    pub fn set_limits(&mut self, step_rows: usize, counter_rows: u64) {
        self.limits = Limits { step_rows, counter_rows, ..self.limits };
    }

    /// Applies a single change, which replaces the values that `seen` covers. If `kind` is given, the change
    /// also clears the key's collections of all other kinds. See [`KeyRow::apply`] for `last_place`.
    fn apply_change(
        &mut self,
        update: AppliedUpdate<'_, StoreOp>,
        seen: &Timestamp,
        kind: Option<ValueKind>,
        budget: &mut Budget,
        last_place: &mut Option<Place>,
    ) {
        let key = update.op.key();
        if let Some(prefix) = update.op.deleted_prefix() {
            return self.delete_prefix(prefix, seen, budget);
        }

        let zone_rows = self.limits.zone_rows;
        let written = (!update.op.is_removal()).then_some(update.ts);
        let mut has_collections = false;
        self.write_or_change(key, written, |key_row, collections| {
            key_row.apply(update, seen, collections, zone_rows, last_place);
            has_collections = key_row.stats.is_some();
        });

        if has_collections && let Some(kept) = kind {
            self.delete_collections(key, seen, kept, budget);
        }
    }

    /// Changes the main row of a key, if it exists.
    fn change(&mut self, key: &str, change: impl FnOnce(&mut KeyRow, &mut Collections)) {
        self.write_or_change(key, None, change);
    }

    /// Changes the main row of a key. `written` is the timestamp of a write, for which a missing row is
    /// created. Then updates the indexes, and removes the row if it is empty.
    fn write_or_change(
        &mut self,
        key: &str,
        written: Option<&Timestamp>,
        change: impl FnOnce(&mut KeyRow, &mut Collections),
    ) {
        let key_row = match written {
            Some(ts) => Some(self.keys.prepare_write(key.into(), ts, self.limits.zone_rows)),
            None => self.keys.rows.get_mut(key),
        };
        let Some(key_row) = key_row else { return };

        let counter_rows = self.limits.counter_rows;
        let is_long = |key_row: &KeyRow| {
            key_row.stats.as_ref().is_some_and(|stats| stats.foldable_rows() > counter_rows)
        };
        let was_long = is_long(key_row);
        let old_deadlines = key_row.text.deadlines();
        let old_leases = locks::leases(&key_row.text);

        change(key_row, &mut self.collections);
        key_row.drop_empty_stats();

        self.deadlines.replace(key, &old_deadlines, &key_row.text.deadlines());
        let leases = locks::leases(&key_row.text);
        for ended in old_leases.difference(&leases) {
            self.leases.remove(&(ended.position, ended.after_ms, key.to_owned()));
        }
        for begun in leases.difference(&old_leases) {
            self.leases.insert((begun.position, begun.after_ms, key.to_owned()), ());
        }

        match (was_long, is_long(key_row)) {
            (true, false) => {
                self.long_counters.remove(key);
            }
            (false, true) => {
                self.long_counters.insert(key.into(), ());
            }
            (true, true) | (false, false) => {}
        }

        if key_row.is_empty() {
            self.keys.remove(key.into());
        }
    }

    fn merge_duplicate_of_change(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        let Collections { counters, sets, maps, lists } = &mut self.collections;
        match update.op {
            StoreOp::Put { key, .. }
            | StoreOp::Write { key, .. }
            | StoreOp::CompareAndSet { key, .. } => {
                // The key is missing if an update that covers the first timestamp has deleted it.
                if let Some(key_row) = self.keys.rows.get_mut(key) {
                    key_row.text.merge_duplicate(update.id, update.ts);
                }
            }
            StoreOp::Add { key, ttl_ms, .. } => {
                counters.merge_duplicate(update, key, &(ttl_ms.unwrap_or(0), update.id));
                let key_row = self.keys.rows.get_mut(key);
                if let Some(stats) = key_row.and_then(|key_row| key_row.stats.as_mut()) {
                    stats.folded.merge_duplicate(update.id, update.ts);
                }
            }
            StoreOp::Insert { key, element, .. } => sets.merge_duplicate(update, key, element),
            StoreOp::SetField { key, field, .. } => maps.merge_duplicate(update, key, field),
            StoreOp::Push { key, .. } | StoreOp::PushBetween { key, .. } => {
                let (first, next) = first_place(update);
                let places: Vec<_> = lists.places_in_run(key, &first, next, update.id).collect();
                for place in places {
                    lists.merge_duplicate(update, key, &place);
                }
            }
            StoreOp::Delete(_)
            | StoreOp::DeletePrefix(_)
            | StoreOp::Remove { .. }
            | StoreOp::DeleteField { .. }
            | StoreOp::Pull { .. }
            | StoreOp::DeleteAll
            | StoreOp::Lock { .. }
            | StoreOp::Unlock { .. }
            | StoreOp::Batch { .. }
            | StoreOp::WithContext { .. }
            | StoreOp::Expire(_)
            | StoreOp::Evict(_)
            | StoreOp::BeginFolds
            | StoreOp::Fold(_)
            | StoreOp::Unexpected(_) => {}
        }
    }

    /// Reads several keys. Once the answer is full, [`StoreValue::TooLarge`] replaces the remaining values,
    /// to limit the memory.
    ///
    /// Plain values are counted separately. They get a placeholder only if they alone exceed every answer, so
    /// that the query fails.
    fn read(&self, keys: &[String]) -> Vec<Item> {
        let mut items = Vec::new();
        let (mut plain_bytes, mut other_bytes) = (0, 0);
        for key in BTreeSet::from_iter(keys) {
            let Some(key_row) = self.visible_row(key) else { continue };
            let item = self.item(key, &key_row);

            let bytes = if item.is_plain() { &mut plain_bytes } else { &mut other_bytes };
            let is_full = *bytes > WHOLE_BYTES_MAX;
            if !matches!(item.values[..], [StoreValue::TooLarge(_)]) {
                *bytes += item.bytes() as i128;
            }
            items.push(if is_full { item.with_placeholder() } else { item });
        }
        items
    }

    fn item(&self, key: &str, key_row: &KeyRow) -> Item {
        let mut earlier = key_row.text.values().map(|timed| timed.ttl_ms).collect::<Vec<_>>();
        let ttl_ms = earlier.pop().flatten();

        Item {
            key: key.into(),
            version: key_row.version(),
            values: self.values(key, key_row),
            ttl_ms,
            earlier_ttls_ms: if earlier.iter().any(Option::is_some) { earlier } else { Vec::new() },
            has_expiring_parts: key_row.stats.as_deref().is_some_and(KeyStats::has_expiring_rows),
        }
    }

    /// Returns the single value that answers a [`StoreQuery::Get`].
    fn value(&self, key: &str) -> Option<StoreValue> {
        let key_row = self.visible_row(key)?;

        // Take the latest ordinary value. Without one, index 0 is the holder of the lock, because the places
        // in a queue sort after all ordinary values.
        let ordinary =
            key_row.text.times().filter(|time_ms| *time_ms < locks::PLACES_FROM_MS).count();
        match key_row.text.values().nth(ordinary.saturating_sub(1)) {
            Some(timed) => Some(timed.value.clone().into()),
            None => self.values(key, &key_row).pop(),
        }
    }

    /// Returns all values of a key: its counter, set, map and list, and then its texts and bytes.
    fn values(&self, key: &str, key_row: &KeyRow) -> Vec<StoreValue> {
        let texts = key_row.text.values().map(|timed| timed.value.clone().into());
        let Some(stats) = &key_row.stats else { return texts.collect() };

        let KeyStats { counter, folded, set, map, list } = &**stats;
        let Collections { sets, maps, lists, .. } = &self.collections;
        let hidden = |kind| self.tombstones.hiding(key, kind);
        let elements = || sets.values(key, set, hidden(ValueKind::Set)).map(|(element, _)| element);
        let fields = || maps.values(key, map, hidden(ValueKind::Map));
        let items = || lists.values(key, list, hidden(ValueKind::List));

        let sum = counter.total + folded.latest().map_or(0, |folded| folded.total);
        let kinds = [
            (counter.rows > 0 || !folded.is_empty()).then_some(StoreValue::Counter(sum)),
            read_whole(set, || StoreValue::Set(elements().collect())),
            read_whole(map, || StoreValue::Map(fields().collect())),
            read_whole(list, || StoreValue::List(items().collect())),
        ];
        kinds.into_iter().flatten().chain(texts).collect()
    }

    /// Returns the statistics of a key's visible rows.
    fn stats(&self, key: &str) -> Box<KeyStats> {
        self.visible_row(key).and_then(|key_row| key_row.stats.clone()).unwrap_or_default()
    }
}

impl KeyStats {
    fn element_count(&self) -> u64 {
        self.set.rows + self.map.rows + self.list.rows
    }

    /// Returns the number of additions that never expire, because only those can be folded.
    fn foldable_rows(&self) -> u64 {
        self.counter.rows - self.counter.expiring_rows
    }

    fn has_expiring_rows(&self) -> bool {
        [&self.counter, &self.set, &self.map, &self.list]
            .iter()
            .any(|stats| stats.expiring_rows > 0)
    }
}

impl KeyRow {
    /// Applies a single change to this key. It replaces the values that `seen` covers.
    ///
    /// A push leaves its place in `last_place`. That saves the search for it, if the next change appends to
    /// the same list.
    fn apply(
        &mut self,
        original: AppliedUpdate<'_, StoreOp>,
        seen: &Timestamp,
        collections: &mut Collections,
        zone_rows: usize,
        last_place: &mut Option<Place>,
    ) {
        // Cap the time, so that a client's wrong clock cannot make a value look like a place in a lock's
        // queue.
        let original =
            AppliedUpdate { time_ms: original.time_ms.min(locks::PLACES_FROM_MS - 1), ..original };
        // A read context narrows what the update replaces. New texts and list elements are still ranked by
        // the full dependencies in `original`.
        let update = AppliedUpdate { prev: seen, ..original };

        match update.op {
            StoreOp::Put { value, .. } | StoreOp::CompareAndSet { value: Some(value), .. } => {
                self.text.clear(update);
                self.text.add(original, Timed { value: Blob::Text(value.clone()), ttl_ms: None });
            }
            StoreOp::Write { value, ttl_ms, .. } => {
                self.text.clear(update);
                self.text.add(original, Timed { value: value.clone(), ttl_ms: *ttl_ms });
            }
            StoreOp::Lock { .. } | StoreOp::Unlock { .. } => locks::apply(&mut self.text, update),
            StoreOp::Delete(_) | StoreOp::CompareAndSet { value: None, .. } => {
                self.text.clear(update);
            }
            StoreOp::DeletePrefix(_)
            | StoreOp::DeleteAll
            | StoreOp::Batch { .. }
            | StoreOp::WithContext { .. }
            | StoreOp::Expire(_)
            | StoreOp::Evict(_)
            | StoreOp::BeginFolds
            | StoreOp::Fold(_)
            | StoreOp::Unexpected(_) => {}
            StoreOp::Add { key, amount, ttl_ms } => {
                let name = (ttl_ms.unwrap_or(0), update.id);
                let stats = &mut self.clear_text_for_collection(update).counter;
                let sum = |earlier: Option<&i128>| earlier.unwrap_or(&0) + i128::from(*amount);
                collections.counters.write(update, (key, &name), stats, zone_rows, sum);
            }
            StoreOp::Insert { key, element, .. } => {
                let stats = &mut self.clear_text_for_collection(update).set;
                collections.sets.write(update, (key, element), stats, zone_rows, |_| ());
            }
            StoreOp::SetField { key, field, value, .. } => {
                let stats = &mut self.clear_text_for_collection(update).map;
                collections.maps.write(update, (key, field), stats, zone_rows, |_| value.clone());
            }
            StoreOp::Push { key, value, .. } | StoreOp::PushBetween { key, value, .. } => {
                let stats = &mut self.clear_text_for_collection(update).list;
                let (first, next) = first_place(original);
                let last = last_place.take().or_else(|| {
                    collections.lists.places_in_run(key, &first, next, update.id).next_back()
                });
                let place = last.map_or(first, |last| Place::between(Some(&last), next, update.id));
                collections.lists.write(update, (key, &place), stats, zone_rows, |_| value.clone());
                *last_place = Some(place);
            }
            StoreOp::Remove { key, element } => {
                let Some(stats) = &mut self.stats else { return };
                collections.sets.remove(update, key, &mut stats.set, element);
            }
            StoreOp::DeleteField { key, field } => {
                let Some(stats) = &mut self.stats else { return };
                collections.maps.remove(update, key, &mut stats.map, field);
            }
            StoreOp::Pull { key, place } => {
                let Some(stats) = &mut self.stats else { return };
                collections.lists.remove(update, key, &mut stats.list, place);
            }
        }
    }

    fn is_empty(&self) -> bool {
        self.text.is_empty() && self.stats.is_none()
    }

    fn drop_empty_stats(&mut self) {
        self.stats.take_if(|stats| **stats == KeyStats::default());
    }

    /// Removes the texts and bytes that the client had seen, and returns the key's statistics for writing.
    fn clear_text_for_collection(&mut self, update: AppliedUpdate<'_, StoreOp>) -> &mut KeyStats {
        self.text.clear(update);
        self.stats.get_or_insert_default()
    }
}

/// Returns the place for the first element that an update pushes, and the place of its successor.
fn first_place(update: AppliedUpdate<'_, StoreOp>) -> (Place, Option<&Place>) {
    let StoreOp::PushBetween { after, before, .. } = update.op else {
        return (Place::end(update), None);
    };
    (Place::between(after.as_deref(), before.as_deref(), update.id), before.as_deref())
}

/// Reads a whole collection. Returns `None` if it is empty, and a placeholder if it exceeds one answer.
fn read_whole(stats: &CollectionStats, read: impl FnOnce() -> StoreValue) -> Option<StoreValue> {
    if stats.rows > WHOLE_ELEMENTS_MAX || stats.total > WHOLE_BYTES_MAX {
        return Some(StoreValue::TooLarge(stats.total as u64));
    }
    (stats.rows > 0).then(read)
}

/// Validates a single change. A removal may have an overlong name, because no such name is stored and the
/// removal changes nothing.
fn check_change(op: &StoreOp) -> Result<(), String> {
    // An unset variable in a script must not delete all data.
    if matches!(op, StoreOp::DeletePrefix(prefix) if prefix.is_empty()) {
        return Err("the prefix is empty. To delete all keys, use the update `delete_all`".into());
    }
    if op.is_removal() {
        return Ok(());
    }

    check_name("key", op.key())?;
    if let Some(ttl_ms) = op.ttl_ms() {
        checked_ttl_ms(ttl_ms.into())?;
    }

    match op {
        StoreOp::Insert { element, .. } => check_name("element", element),
        StoreOp::SetField { field, .. } => check_name("name of the field", field),
        StoreOp::PushBetween { after, before, .. } => {
            after.iter().chain(before).try_for_each(|place| check_neighbour(place))
        }
        StoreOp::Lock { key, .. } if key.is_empty() => Err("the key of the lock is empty".into()),
        StoreOp::Lock { holder, .. } if holder.is_empty() || holder.len() > HOLDER_BYTES_MAX => {
            Err(format!("the holder of a lock is a text of 1 to {HOLDER_BYTES_MAX} bytes"))
        }
        _ => Ok(()),
    }
}

/// Returns a time to live in milliseconds, or the reason why the store refuses it.
pub fn checked_ttl_ms(ms: i128) -> Result<u64, String> {
    let allowed = u64::try_from(ms).ok().filter(|ms| (1..=TTL_MS_MAX).contains(ms));
    allowed.ok_or_else(|| {
        format!("the time to live is {ms} ms, and the store allows 1 ms to ten years")
    })
}

fn check_name(role: &str, name: &str) -> Result<(), String> {
    let bytes = name.len();
    if bytes <= NAME_BYTES_MAX {
        return Ok(());
    }
    Err(format!(
        "the {role} has {bytes} bytes, and the store allows {NAME_BYTES_MAX}: use a shorter one"
    ))
}

fn check_neighbour(place: &Place) -> Result<(), String> {
    let depth = place.depth();
    if depth < PLACE_DEPTH_MAX {
        return Ok(());
    }
    Err(format!(
        "the place of a neighbour has {depth} steps, and the store allows fewer than {PLACE_DEPTH_MAX}: \
         insert elsewhere, or write the list again"
    ))
}
