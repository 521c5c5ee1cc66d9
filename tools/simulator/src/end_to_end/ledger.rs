//! The service that end-to-end runs replicate. It wraps one of the shipped services, and lists the updates
//! that it has applied. Each update has a unique number, its *tag*, and every answer contains the applied
//! tags, so the oracle can tell exactly what a client has seen.
//!
//! The service has two versions, to test upgrades. Each operation and value carries its version, so that a
//! missing migration is noticed.
//!
//! Consensus orders two kinds of update: a *forced* one relative to the other ordered updates, and an
//! *immediate* one relative to all updates.

use chinwag_model_catalogue::{
    application::{Application, Op, Operations, Payload, Value, name},
    model::ServiceKind,
    store::{PRESENCE, StoreUpdate},
};
use chinwag_models::seeded_bugs::StoreBug;
use chinwag_node::protocol::{ErasedOp, ErasedService};
use chinwag_proto::{
    causal::{ClientId, RequestId, Timestamp},
    service::{
        Admittance, AppliedUpdate, Encoding, Keys, MigrateFrom, Migrations, Order, Recent, Service,
        StoreHooks, Timeout,
    },
};
use chinwag_service::{
    crdt::{Data, Map, Register},
    demos::{OrSetOp, Post},
    dynamic::erased,
    store::{FOLD_AFTER_MS, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue},
};
use serde::{Deserialize, Deserializer, Serialize};
use std::fmt;

/// A set of updates, stored as one bit for each tag.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Tags(Vec<u8>);

impl Tags {
    /// Adds an update. Returns whether it was new.
    pub fn add(&mut self, tag: u32) -> bool {
        let byte = tag as usize / 8;
        let bit = 1 << (tag % 8);
        if self.0.len() <= byte {
            self.0.resize(byte + 1, 0);
        }
        let is_new = self.0[byte] & bit == 0;
        self.0[byte] |= bit;
        is_new
    }

    /// Returns whether the update is in the set.
    pub fn contains(&self, tag: u32) -> bool {
        self.0.get(tag as usize / 8).is_some_and(|byte| byte >> (tag % 8) & 1 == 1)
    }

    /// Adds all updates of the other set.
    pub fn merge(&mut self, other: &Self) {
        if self.0.len() < other.0.len() {
            self.0.resize(other.0.len(), 0);
        }
        for (byte, more) in self.0.iter_mut().zip(&other.0) {
            *byte |= more;
        }
    }

    /// Returns the updates that are in both sets.
    pub fn intersection(&self, other: &Self) -> Self {
        Self(self.0.iter().zip(&other.0).map(|(a, b)| a & b).collect())
    }

    /// Returns the updates that are not in the other set.
    pub fn without(&self, other: &Self) -> Self {
        Self(
            self.0
                .iter()
                .enumerate()
                .map(|(i, byte)| byte & !other.0.get(i).unwrap_or(&0))
                .collect(),
        )
    }

    /// Returns the updates in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = u32> {
        (0..8 * self.0.len() as u32).filter(|tag| self.contains(*tag))
    }

    /// Returns whether all updates are in the other set.
    pub fn is_subset(&self, other: &Self) -> bool {
        self.0.iter().enumerate().all(|(i, byte)| byte & !other.0.get(i).unwrap_or(&0) == 0)
    }
}

impl fmt::Debug for Tags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.iter()).finish()
    }
}

/// An update, with its number among all updates of the run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Entry {
    /// The number of the update.
    pub tag: u32,
    /// The operation of the wrapped service. Its own `tag` field is unused.
    pub op: Op,
    /// The version of the service that has made or migrated the operation.
    pub version: u32,
    /// Whether the first version of the service panics when it applies the update.
    pub is_poison: bool,
}

impl Entry {
    /// Returns an operation of the first version.
    pub fn new(tag: u32, payload: Payload) -> Self {
        Self { tag, op: Op { tag: 0, payload }, version: 1, is_poison: false }
    }

    /// Returns an operation of the store.
    pub fn from_store_op(tag: u32, op: StoreOp, bug: Option<StoreBug>) -> Self {
        Self::new(tag, Payload::Store(StoreUpdate { op, bug }))
    }

    /// Returns the operation of the store, if this is one.
    pub fn store_op(&self) -> Option<&StoreOp> {
        if let Payload::Store(update) = &self.op.payload { Some(&update.op) } else { None }
    }

    /// Returns the content of an operation of either version.
    pub fn from_erased(op: &ErasedOp) -> &Self {
        if op.service().is::<First>() { op.get::<First>() } else { op.get::<Second>() }
    }

    /// Returns the operation as a client sends it.
    pub fn erased(self) -> ErasedOp {
        ErasedOp::new::<First>(self)
    }
}

/// The answer to a query. A query is just a number that identifies it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Reading {
    /// The query, so that a client notices if it gets the answer to a different one.
    pub query: u32,
    /// The applied updates.
    pub applied: Tags,
}

/// The value of the service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Ledger {
    /// The tags of the applied updates, in the order of their application.
    pub ran: Vec<u32>,
    /// The tags of the applied ordered updates. An immediate update comes with a checksum of all updates
    /// before it, because all replicas must apply it at the same point. A forced update has zero instead.
    pub ordered: Vec<(u32, u64)>,
    /// Whether the value has changed without an update: see [`WRONG`].
    pub is_wrong: bool,
    /// The value of the shipped service.
    pub value: Application,
    /// The version of the service that has made or migrated the value.
    pub version: u32,
    /// The additions to [`TOTAL`] that no applied deletion has seen. They are never folded.
    additions: Map<RequestId, Register<i64>>,
    /// How often the leader has raised the floor of the folds.
    floors: u32,
    /// Whether a fold has been applied.
    pub has_folded: bool,
}

/// The key of the store's counter.
pub const TOTAL: &str = "total";

/// The limits of the store: the rows in one step, and the rows beyond which a counter is long.
const STORE_LIMITS: (usize, u64) = (1_024, 2);

/// The time after which the leader raises the floor, in place of [`FOLD_AFTER_MS`], which outlasts most runs.
/// No lease has this duration.
const FLOOR_AFTER_MS: u64 = 777;

/// How often the leader raises the floor. It must stop, because a run ends with idle replicas, and a blocked
/// record keeps a counter long forever.
pub(super) const FLOORS_MAX: u32 = 40;

impl Ledger {
    /// Returns the content of a value of either version.
    pub fn from_erased(value: &ErasedService) -> &Self {
        if value.service().is::<First>() {
            &value.get::<First>().0
        } else {
            &value.get::<Second>().0
        }
    }

    /// Returns the wrapped store, or `None` if no update of the store has been applied yet.
    pub fn store(&self) -> Option<&Store> {
        if let Value::Store(store) = &self.value.value { Some(store) } else { None }
    }

    /// Returns whether the counter has exactly the additions that no applied deletion has seen.
    pub fn has_exact_sum(&self) -> bool {
        let Some(store) = self.store() else { return true };
        let amounts = self.additions.iter().flat_map(|(_, amounts)| amounts.values());
        let expected = amounts.map(|amount| i128::from(*amount)).reduce(|sum, amount| sum + amount);

        store.answer(&StoreQuery::Get(TOTAL.into()))
            == StoreAnswer::Value(expected.map(StoreValue::Counter))
    }

    /// Notes the effect that an update of the store must have on the counter.
    fn count(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        match update.op {
            StoreOp::Add { amount, .. } => {
                self.additions.entry(update, update.id).set(update, *amount)
            }
            StoreOp::WithContext { context, changes } if changes[0].key() == TOTAL => {
                self.additions.forget(context.ts());
            }
            StoreOp::BeginFolds => self.floors += 1,
            StoreOp::Fold(_) => self.has_folded = true,
            _ => {}
        }
    }

    /// Lets the store fold counters that are much shorter than those of a server.
    fn limit_store(&mut self) {
        if let Value::Store(store) = &mut self.value.value {
            store.set_limits(STORE_LIMITS.0, STORE_LIMITS.1);
        }
    }

    /// Returns the set of the applied updates.
    pub fn applied(&self) -> Tags {
        let mut tags = Tags::default();
        for tag in &self.ran {
            tags.add(*tag);
        }
        tags
    }
}

/// The service in one of its two versions.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(transparent)]
pub struct Versioned<const VERSION: u32>(Ledger);

impl<'de, const VERSION: u32> Deserialize<'de> for Versioned<VERSION> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut ledger = Ledger::deserialize(deserializer)?;
        ledger.limit_store();
        Ok(Self(ledger))
    }
}

/// The version of all processes before an upgrade. Clients other than subscribers keep it afterwards.
pub type First = Versioned<1>;

/// The version of the replicas and subscribers after an upgrade.
pub type Second = Versioned<2>;

impl<const VERSION: u32> Default for Versioned<VERSION> {
    fn default() -> Self {
        Self(Ledger {
            ran: Vec::new(),
            ordered: Vec::new(),
            is_wrong: false,
            value: Application::default(),
            version: VERSION,
            additions: Map::default(),
            floors: 0,
            has_folded: false,
        })
    }
}

/// The tag of the updates that replicas make themselves: empty updates, expiries and clock ticks.
pub const FENCE: u32 = u32::MAX;

/// The tag of an operation that is in no log, and makes the value of one replica differ from the others.
pub const WRONG: u32 = u32::MAX - 1;

/// The message with which the first version panics on an update that has [`Entry::is_poison`] set.
pub const POISON: &str = "this update needs a corrected service";

impl<const VERSION: u32> Service for Versioned<VERSION> {
    const NAME: &str = "Ledger";
    const VERSION: u32 = VERSION;
    const STORE_HOOKS: StoreHooks<Self> = StoreHooks {
        // Only the store and the registers need replacing writes. Other services' sessions turn them off.
        replaces_latest: true,
        has_seen_enough: |ledger, entry, prev| match (ledger.0.store(), entry.store_op()) {
            (Some(store), Some(op)) => (Store::STORE_HOOKS.has_seen_enough)(store, op, prev),
            _ => false,
        },
        context: |entry| (Store::STORE_HOOKS.context)(entry.store_op()?),
        admits: |ledger, entry, prev, applied| match &entry.op.payload {
            Payload::Store(StoreUpdate { op, bug }) if *bug != Some(StoreBug::AdmitsEverything) => {
                let empty = Store::default();
                (Store::STORE_HOOKS.admits)(ledger.0.store().unwrap_or(&empty), op, prev, applied)
            }
            _ => Admittance::Yes,
        },
        must_follow: |entry, earlier| {
            (Application::STORE_HOOKS.must_follow)(&entry.op, &earlier.op)
        },
        cause_of_decline: |ledger, asked, decided| {
            (Store::STORE_HOOKS.cause_of_decline)(
                ledger.0.store()?,
                asked.store_op()?,
                decided.store_op()?,
            )
        },
        // These concern the queries of the store, and the ledger has a query of its own.
        check_answer: |_, _, _| Ok(()),
        shortened: |_| None,
        validate_subscription: |_| Ok(()),
        narrow: |_, _| None,
        refresh: |_, _, _| None,
        has_left_unchanged: |_, _, _| false,
    };
    const ENCODING: Encoding = Encoding::Compact;
    type Op = Entry;
    type Query = u32;
    type Answer = Reading;

    fn migrations() -> Migrations<Self> {
        Migrations::new(erased::migrations_from::<First, Second>().last.filter(|_| VERSION > 1))
    }

    fn apply(&mut self, update: AppliedUpdate<'_, Entry>) {
        let AppliedUpdate { op: Entry { tag, op, version, is_poison }, id, prev, ts, time_ms } =
            update;
        assert_eq!(
            [*version, self.0.version],
            [VERSION; 2],
            "a program applies only data of its version"
        );

        self.0.is_wrong |= *tag == WRONG;
        if *tag < WRONG {
            let Ledger { ran, ordered, .. } = &mut self.0;
            match Application::order(op) {
                Order::Causal => {}
                Order::Forced => ordered.push((*tag, 0)),
                Order::Immediate => {
                    ordered.push((*tag, ran.iter().map(|tag| u64::from(*tag) + 1).sum()))
                }
            }
            ran.push(*tag);
        }

        // Panic after a part of the value has changed, to test that the replica does not keep such a value.
        assert!(!is_poison || VERSION > 1, "{POISON}");
        if op.payload == Payload::Noop {
            return;
        }
        self.0.value.apply(AppliedUpdate { op, id, prev, ts, time_ms });
        self.0.value.order.clear();
        self.0.limit_store();
        if let Some(op) = update.op.store_op() {
            self.0.count(update.with_op(op));
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Entry>) {
        let AppliedUpdate { op: Entry { op, .. }, id, prev, ts, time_ms } = update;
        self.0.value.merge_duplicate(AppliedUpdate { op, id, prev, ts, time_ms });
        self.0.additions.merge_duplicate(id, ts);
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        self.0.value.settled(everywhere);
        if let Value::Store(store) = &mut self.0.value.value {
            store.settled(everywhere);
        }
    }

    fn comparable(&self, applied: &Timestamp) -> Option<impl Serialize> {
        let mut ran = self.0.ran.clone();
        ran.sort_unstable();
        Some((ran, &self.0.ordered, self.0.is_wrong, self.0.value.comparable(applied)?))
    }

    fn order(entry: &Entry) -> Order {
        Application::order(&entry.op)
    }

    fn decide(&self, so_far: &[Entry], entry: &Entry) -> Entry {
        let so_far: Vec<_> = so_far.iter().map(|entry| entry.op.clone()).collect();
        Entry { op: self.0.value.decide(&so_far, &entry.op), ..*entry }
    }

    fn fence() -> Option<Entry> {
        Some(Entry { tag: FENCE, op: Application::fence()?, version: VERSION, is_poison: false })
    }

    fn tick(&self, due: &[Timeout]) -> Option<Entry> {
        let due: Vec<_> =
            due.iter().map(|due| with_duration(*due, FLOOR_AFTER_MS, FOLD_AFTER_MS)).collect();
        Some(Entry { op: self.0.value.tick(&due)?, ..Self::fence()? })
    }

    fn expiry(&self, now_ms: u64) -> Option<Entry> {
        Some(Entry { op: self.0.value.expiry(now_ms)?, ..Self::fence()? })
    }

    fn recent_expiry(&self, recent: Recent) -> Option<Entry> {
        Some(Entry { op: self.0.value.recent_expiry(recent)?, ..Self::fence()? })
    }

    /// Some queries count as reads of a key that expires. Subscribers have lower numbers.
    fn reads_overdue(&self, query: &u32, now_ms: u64) -> bool {
        let lookup = StoreQuery::Lookup(format!("{PRESENCE}/0"));
        query % 8 == 7 && self.0.store().is_some_and(|store| store.reads_overdue(&lookup, now_ms))
    }

    fn may_set_deadline(entry: &Entry) -> bool {
        entry.store_op().is_some_and(Store::may_set_deadline)
    }

    fn timeouts(&self) -> Vec<Timeout> {
        let mut all = self.0.value.timeouts();
        all.retain(|timeout| timeout.after_ms != FOLD_AFTER_MS || self.0.floors < FLOORS_MAX);
        all.into_iter()
            .map(|timeout| with_duration(timeout, FOLD_AFTER_MS, FLOOR_AFTER_MS))
            .collect()
    }

    fn keys_of_condition(entry: &Entry) -> Vec<Keys<'_>> {
        entry.store_op().map(Store::keys_of_condition).unwrap_or_default()
    }

    fn refusal(decided: &Entry) -> Option<String> {
        Store::refusal(decided.store_op()?)
    }

    fn declined(entry: &Entry) -> Option<Entry> {
        Some(Entry { op: Application::declined(&entry.op)?, ..*entry })
    }

    fn answer(&self, query: &u32) -> Reading {
        Reading { query: *query, applied: self.0.applied() }
    }
}

impl<const VERSION: u32> MigrateFrom<First> for Versioned<VERSION> {
    fn migrate_value(Versioned(old): First) -> Self {
        Self(Ledger { version: old.version + 1, ..old })
    }

    fn migrate_op(old: Entry) -> Entry {
        Entry { version: old.version + 1, ..old }
    }

    fn migrate_query(old: Self::Query) -> Option<Self::Query> {
        Some(old)
    }

    fn migrate_answer(new: Self::Answer) -> Option<Self::Answer> {
        Some(new)
    }
}

/// Returns a timeout with the duration `to_ms` in place of `from_ms`. Any other duration stays.
fn with_duration(timeout: Timeout, from_ms: u64, to_ms: u64) -> Timeout {
    if timeout.after_ms == from_ms { Timeout { after_ms: to_ms, ..timeout } } else { timeout }
}

/// Returns the update with this tag.
pub fn entry(service: ServiceKind, tag: u32) -> Entry {
    let word = |tag: u32| format!("{}{}", name((tag % 26) as u8), tag % 50);
    let payload = match service {
        ServiceKind::Transcript
        | ServiceKind::NaiveBank
        | ServiceKind::Settling(_)
        | ServiceKind::Store(_) => Payload::Noop,
        ServiceKind::Bank(actions) => Operations::Bank(actions).get(tag as u8).payload,
        ServiceKind::Counter => Payload::Count(i64::from(tag) + 1),
        ServiceKind::Set if tag % 3 == 2 => Payload::Set(OrSetOp::Remove(word(tag - 1))),
        ServiceKind::Set => Payload::Set(OrSetOp::Add(word(tag))),
        ServiceKind::Registers => {
            let key = if tag.is_multiple_of(9) { "x".to_owned() } else { word(tag) };
            Payload::Register(StoreOp::Put { key, value: tag.to_string() })
        }
        ServiceKind::Board => {
            let first = RequestId { client: ClientId(0), serial: Default::default() };
            let text = tag.to_string();
            Payload::Post(if tag.is_multiple_of(2) {
                Post::new(text)
            } else {
                Post::reply(first, text)
            })
        }
    };

    Entry::new(tag, payload)
}
