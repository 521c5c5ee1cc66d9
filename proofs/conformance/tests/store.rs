//! Compares the key-value store with the proved one after each record of random histories, and after each
//! step of garbage collection. The store takes its smallest steps, so that tombstones and folds are common.
//!
//! The proved store accepts any sum in a fold and any place in a list, and takes both from Rust. The runs
//! therefore check these two choices with assertions of their own.

use chinwag_conformance::{Mismatch, Oracle, ProvedStore};
use chinwag_model_catalogue::{
    application::{Application, Op, Payload, Value},
    store::{StoreBug, StoreUpdate},
};
use chinwag_proto::{
    causal::{ReplicaId, RequestId, Timestamp},
    service::{AppliedUpdate, Order, Service},
};
use chinwag_service::{
    crdt::Place,
    demos::{OrSet, OrSetOp},
    store::{Blob, Condition, ReadContext, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue},
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde_json::json;
use std::{assert_matches, collections::BTreeMap};

const RUNS: u64 = 24;
const ACTIONS_PER_RUN: u64 = 80;
const MEMBERS: u16 = 3;
const LEADER: usize = 0;

/// Most updates change the first key, which is a prefix of the second.
const KEYS: [&str; 3] = ["a", "ab", "b"];

/// The number of variants of [`StoreOp`].
const OPERATIONS: usize = 23;

/// The runs must meet each of these events, and each operation, at least five times.
const EVENTS: [&str; 8] = [
    "a duplicate record",
    "a step of garbage collection",
    "a record meets a tombstone",
    "an expiry changes a value",
    "a key has concurrent values",
    "a deletion follows a concurrent fold",
    "a fold follows a concurrent deletion",
    "a fold changes a sum",
];

/// Compares the two stores in this many runs, and returns what the runs have met.
fn compare_stores(runs: u64) -> Counts {
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    let mut counts = Counts::default();

    for seed in 0..runs {
        if let Err(mismatch) = Run::new(&oracle, seed, None, &mut counts).finish() {
            panic!("seed {seed}: {mismatch}");
        }
    }
    counts
}

#[test]
fn store_equals_the_proved_one_in_a_few_runs() {
    let counts = compare_stores(RUNS / 6);

    assert!(counts.operations.len() > OPERATIONS / 2, "{counts:#?}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn store_equals_the_proved_one() {
    let counts = compare_stores(RUNS);

    println!("{counts:#?}");
    assert_eq!(counts.operations.len(), OPERATIONS);
    for (operation, count) in &counts.operations {
        assert!(*count >= 5, "the operation is too rare: {operation}");
    }
    for event in EVENTS {
        assert!(counts.events.get(event) >= Some(&5), "the event is too rare: {event}");
    }
}

/// The other seeded bugs of the store concern the leader's decisions and checked updates.
#[test]
fn seeded_bugs_of_merging_are_found() {
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    let bugs = [
        StoreBug::DropsDuration,
        StoreBug::ExpiresUnseen,
        StoreBug::DropsContext,
        StoreBug::AppliesFirstChange,
        StoreBug::MergesFirstChange,
        StoreBug::ReplacesWithEachRecord,
    ];

    for bug in bugs {
        let run = |seed| Run::new(&oracle, seed, Some(bug), &mut Counts::default()).finish();
        let result = (0..RUNS).try_for_each(run);

        assert_matches!(result, Err(Mismatch::Differs { .. }), "{bug:?}: {result:?}");
    }
}

/// The demo set gets the insertions and removals of a run, and so does one set of a store.
#[test]
fn demo_set_equals_a_proved_set() -> Result<(), Mismatch> {
    let oracle = Oracle::new()?;

    for seed in 0..6 {
        let mut counts = Counts::default();
        let mut run = Run::new(&oracle, seed, None, &mut counts);
        run.workload = Workload::Set;
        run.finish()?;

        let mut set = OrSet::default();
        let mut replica = Replica::new(&oracle, None);
        for mut record in run.replicas.remove(0).history {
            let key = KEYS[0].into();
            let op;
            (op, record.op) = match record.op.changes().first().cloned() {
                Some(StoreOp::Insert { element, .. }) => {
                    (OrSetOp::Add(element.clone()), StoreOp::Insert { key, element, ttl_ms: None })
                }
                Some(StoreOp::Remove { element, .. }) => {
                    (OrSetOp::Remove(element.clone()), StoreOp::Remove { key, element })
                }
                _ => continue,
            };

            if replica.has_applied(record.id) {
                set.merge_duplicate(record.applied().with_op(&op));
            } else {
                set.apply(record.applied().with_op(&op));
            }
            replica.execute(record, run.counts)?;

            let proved = replica.lookup(KEYS[0]).pop().unwrap_or(StoreValue::Set(Vec::new()));
            let elements = set.answer(&()).into_iter().collect();
            assert_eq!(StoreValue::Set(elements), proved, "seed {seed}");
        }
    }
    Ok(())
}

#[derive(Debug, Default)]
struct Counts {
    /// The first records of updates, by their operation.
    operations: BTreeMap<String, u64>,
    events: BTreeMap<&'static str, u64>,
}

impl Counts {
    fn note(&mut self, event: &'static str) {
        *self.events.entry(event).or_default() += 1;
    }

    fn note_operation(&mut self, op: &StoreOp) {
        let name = format!("{op:?}").chars().take_while(char::is_ascii_alphabetic).collect();
        *self.operations.entry(name).or_default() += 1;
    }
}

/// The updates that a run prefers. In an even mix, changes of kind would keep all collections tiny.
#[derive(Clone, Copy, PartialEq)]
enum Workload {
    Mixed,
    Text,
    Counter,
    Set,
    Map,
    List,
    Lock,
}

#[derive(Clone)]
struct Record {
    id: RequestId,
    op: StoreOp,
    prev: Timestamp,
    ts: Timestamp,
    time_ms: u64,
}

impl Record {
    fn applied(&self) -> AppliedUpdate<'_, StoreOp> {
        let Self { id, op, prev, ts, time_ms } = self;
        AppliedUpdate { op, id: *id, prev, ts, time_ms: *time_ms }
    }
}

struct Run<'a> {
    seed: u64,
    random: Xoshiro256PlusPlus,
    workload: Workload,
    replicas: Vec<Replica<'a>>,
    counts: &'a mut Counts,
    /// The number of updates so far, which is also the serial number of the last one.
    updates: u64,
}

impl<'a> Run<'a> {
    fn new(oracle: &'a Oracle, seed: u64, bug: Option<StoreBug>, counts: &'a mut Counts) -> Self {
        use Workload::{Counter, List, Lock, Map, Mixed, Set, Text};
        let workloads = [Mixed, Text, Counter, Set, Map, Counter, List, Lock];

        Self {
            seed,
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
            workload: workloads[seed as usize % workloads.len()],
            replicas: (0..MEMBERS).map(|_| Replica::new(oracle, bug)).collect(),
            counts,
            updates: 0,
        }
    }

    fn finish(&mut self) -> Result<(), Mismatch> {
        for _ in 0..ACTIONS_PER_RUN {
            let at = self.below(self.replicas.len());
            let peer = (at + 1 + self.below(self.replicas.len() - 1)) % self.replicas.len();

            match self.below(16) {
                0..=4 => self.update(at)?,
                5..=7 => self.gossip(peer, at)?,
                8 | 9 => self.retry(peer, at)?,
                10 => {
                    for _ in 0..=self.below(8) {
                        self.replicas[at].collect_garbage(self.counts)?;
                    }
                }
                11 => self.expire(at)?,
                12 => self.tick()?,
                13 if self.workload == Workload::Counter && at != LEADER => self.race(at)?,
                _ => self.update(at)?,
            }
        }
        Ok(())
    }

    fn update(&mut self, at: usize) -> Result<(), Mismatch> {
        let op = self.operation(at);
        if Store::order(&op) == Order::Forced {
            let decided = self.replicas[LEADER].store().decide(&[], &op);
            return self.record(LEADER, decided, self.replicas[LEADER].ts());
        }

        let prev = if self.below(3) == 0 { self.recent_ts(at) } else { self.replicas[at].ts() };
        let has_seen_all = prev == self.replicas[at].ts();
        self.record(at, op.clone(), prev)?;

        // A push follows the elements that its client has seen. Concurrent ones may still come after it.
        if has_seen_all && let [StoreOp::Push { key, value, .. }] = op.changes() {
            let last = self.replicas[at].last_element(key);
            assert_eq!(last.as_ref(), Some(value), "seed {}: a push is not at the end", self.seed);
        }
        Ok(())
    }

    fn gossip(&mut self, from: usize, to: usize) -> Result<(), Mismatch> {
        for record in self.replicas[from].history.clone() {
            if !self.replicas[to].ts().covers(&record.ts) {
                self.replicas[to].execute(record, self.counts)?;
            }
        }
        Ok(())
    }

    /// Lets the replica `at` make a second record of a causal update that `first` has.
    fn retry(&mut self, first: usize, at: usize) -> Result<(), Mismatch> {
        let replica = &self.replicas[at];
        let retried = self.replicas[first].history.iter().find(|record| {
            Store::order(&record.op) == Order::Causal
                && !replica.has_applied(record.id)
                && replica.ts().covers(&record.prev)
        });
        let Some(mut record) = retried.cloned() else { return Ok(()) };

        record.ts = self.next_ts(at, &record.op, &record.prev);
        self.replicas[at].execute(record, self.counts)
    }

    fn expire(&mut self, at: usize) -> Result<(), Mismatch> {
        let now_ms = self.clock_ms();
        let Some(op) = self.replicas[at].store().expiry(now_ms) else { return Ok(()) };
        self.record(at, op, self.replicas[at].ts())
    }

    /// Lets the leader end a lease or fold a counter. All its records count as settled, as after a trim.
    fn tick(&mut self) -> Result<(), Mismatch> {
        let ts = self.replicas[LEADER].ts();
        let store = self.replicas[LEADER].store();
        store.settled(&ts);

        let due = store.timeouts().pop();
        let Some(op) = store.tick(due.as_slice()) else { return Ok(()) };
        if matches!(op, StoreOp::Fold(_)) { self.fold(op) } else { self.record(LEADER, op, ts) }
    }

    /// Records a fold at the leader, and asserts that no value or version changes there, because the leader
    /// has summed its own additions. A replica with a concurrent deletion can see another sum afterwards.
    fn fold(&mut self, fold: StoreOp) -> Result<(), Mismatch> {
        let read_all = StoreQuery::Read(KEYS.map(String::from).into());
        let before = self.replicas[LEADER].store().answer(&read_all);

        self.record(LEADER, fold, self.replicas[LEADER].ts())?;

        let after = self.replicas[LEADER].store().answer(&read_all);
        assert_eq!(after, before, "seed {}: a fold changes an answer at the leader", self.seed);
        Ok(())
    }

    /// Lets a replica delete a counter while the leader folds it. Chance alone rarely leads there.
    fn race(&mut self, at: usize) -> Result<(), Mismatch> {
        let add = StoreOp::Add { key: KEYS[0].into(), amount: 1_000, ttl_ms: None };
        self.record(LEADER, add.clone(), self.replicas[LEADER].ts())?;
        self.gossip(LEADER, at)?;
        self.record(at, StoreOp::Delete(KEYS[0].into()), self.replicas[at].ts())?;

        if self.below(2) == 0 {
            self.record(LEADER, add, self.replicas[LEADER].ts())?;
        }
        for _ in 0..8 {
            self.tick()?;
        }
        self.gossip(LEADER, at)
    }

    fn record(&mut self, at: usize, op: StoreOp, prev: Timestamp) -> Result<(), Mismatch> {
        self.updates += 1;
        let id = RequestId::in_model(self.random.random_range(1..4), self.updates);
        let ts = self.next_ts(at, &op, &prev);
        let record = Record { id, op, prev, ts, time_ms: self.clock_ms() };
        self.replicas[at].execute(record, self.counts)
    }

    fn next_ts(&self, at: usize, op: &StoreOp, prev: &Timestamp) -> Timestamp {
        let is_forced = Store::order(op) == Order::Forced;
        let origin = if is_forced { ReplicaId::SEQUENCER } else { ReplicaId(at as u16) };
        prev.with(origin, self.replicas[at].ts().get(origin) + 1)
    }

    fn operation(&mut self, at: usize) -> StoreOp {
        let key = self.key();
        if self.workload == Workload::Lock && self.below(4) > 0 {
            let holder = self.name();
            return match self.below(4) {
                0 => StoreOp::Unlock { key, holder },
                _ => StoreOp::Lock { key, holder, ttl_ms: 5, fence: None },
            };
        }

        let changes = (0..=self.below(4)).map(|_| self.change(at)).collect();
        match self.below(24) {
            0..=3 => StoreOp::Batch { conditions: Vec::new(), changes },
            4..=7 => {
                // The context can come from another replica, and so exceed the dependencies.
                let read_at = self.below(self.replicas.len());
                let context = ReadContext::from_timestamp(self.recent_ts(read_at));
                StoreOp::WithContext { context, changes }
            }
            8 => StoreOp::Batch { conditions: vec![Condition::Present(key)], changes },
            9 => {
                let current = self.replicas[LEADER].store().answer(&StoreQuery::Get(key.clone()));
                let expected = current.texts().pop().map(String::from);
                let value = (self.below(3) > 0).then(|| self.name());
                StoreOp::CompareAndSet { key, expected, value }
            }
            _ => self.change(at),
        }
    }

    fn change(&mut self, at: usize) -> StoreOp {
        use Workload::{Counter, List, Lock, Map, Mixed, Set, Text};

        let key = self.key();
        let amount = self.random.random_range(-99..999);
        let value = format!("{amount}");
        let ttl_ms = (self.below(4) == 0).then(|| self.random.random_range(1..3));
        let kind = match self.workload {
            Mixed | Lock => [Text, Counter, Set, Map, List][self.below(5)],
            kind => kind,
        };

        match (kind, self.below(16)) {
            (_, 0) if self.below(3) == 0 => StoreOp::DeleteAll,
            (_, 0) => StoreOp::DeletePrefix(key),
            (_, 1) => StoreOp::Delete(key),
            (Counter, 2..=4) if at != LEADER => StoreOp::Delete(key),
            (Counter, _) => StoreOp::Add { key, amount, ttl_ms },
            (Set, 2..=4) => StoreOp::Remove { key, element: self.name() },
            (Set, _) => StoreOp::Insert { key, element: self.name(), ttl_ms },
            (Map, 2..=4) => StoreOp::DeleteField { key, field: self.name() },
            (Map, _) => StoreOp::SetField { key, field: self.name(), value, ttl_ms },
            (List, choice) => match (choice, self.place(at, &key)) {
                (2..=6, Some(place)) => StoreOp::Pull { key, place },
                (7 | 8, after) => {
                    let before = self
                        .places(at, &key)
                        .into_iter()
                        .map(Box::new)
                        .find(|place| Some(place) > after.as_ref());
                    StoreOp::PushBetween {
                        key,
                        value,
                        after,
                        before: before.filter(|_| choice == 8),
                        ttl_ms,
                    }
                }
                (9, before) => StoreOp::PushBetween { key, value, after: None, before, ttl_ms },
                _ => StoreOp::Push { key, value, ttl_ms },
            },
            (_, 2..=4) => StoreOp::Put { key, value },
            (_, 5..=7) => StoreOp::Write { key, value: Blob::Bytes(value.into()), ttl_ms },
            (_, _) => StoreOp::Write { key, value: Blob::Text(value), ttl_ms },
        }
    }

    fn place(&mut self, at: usize, key: &str) -> Option<Box<Place>> {
        let mut places = self.places(at, key);
        (!places.is_empty()).then(|| Box::new(places.remove(self.below(places.len()))))
    }

    fn places(&mut self, at: usize, key: &str) -> Vec<Place> {
        match self.replicas[at].lookup(key).pop() {
            Some(StoreValue::List(list)) => list.into_iter().map(|(place, _)| place).collect(),
            _ => Vec::new(),
        }
    }

    fn recent_ts(&mut self, at: usize) -> Timestamp {
        let age = self.below(5);
        let replica = &self.replicas[at];
        replica.ts_after(replica.history.len().saturating_sub(age))
    }

    /// Reads a slow and inexact clock, so that times are often equal or out of order.
    fn clock_ms(&mut self) -> u64 {
        self.updates / 5 + self.random.random_range(0..3)
    }

    fn key(&mut self) -> String {
        let index = if self.below(3) == 0 { self.below(KEYS.len()) } else { 0 };
        KEYS[index].into()
    }

    fn name(&mut self) -> String {
        ["x", "xy", "z"][self.below(3)].into()
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end)
    }
}

struct Replica<'a> {
    /// The real store, inside the service of the models, which applies the seeded bugs.
    rust: Application,
    bug: Option<StoreBug>,
    proved: ProvedStore<'a>,
    history: Vec<Record>,
}

impl<'a> Replica<'a> {
    fn new(oracle: &'a Oracle, bug: Option<StoreBug>) -> Self {
        let value = Value::Store(Store::with_smallest_steps());
        let rust = Application { order: Vec::new(), value };
        Self { rust, bug, proved: ProvedStore::new(oracle, MEMBERS), history: Vec::new() }
    }

    /// Executes a record on both sides, and compares them.
    fn execute(&mut self, record: Record, counts: &mut Counts) -> Result<(), Mismatch> {
        let before = KEYS.map(|key| self.lookup(key));
        if self.store().clone().collect_garbage() {
            counts.note("a record meets a tombstone");
        }

        let payload = Payload::Store(StoreUpdate { op: record.op.clone(), bug: self.bug });
        let op = Op { tag: 0, payload };
        if self.has_applied(record.id) {
            counts.note("a duplicate record");
            self.rust.merge_duplicate(record.applied().with_op(&op));
            self.proved.merge_duplicate(record.applied())?;
        } else {
            counts.note_operation(&record.op);
            self.note_races(&record, counts);
            self.rust.apply(record.applied().with_op(&op));
            self.proved.apply(record.applied())?;
        }

        let after = KEYS.map(|key| self.lookup(key));
        match record.op {
            StoreOp::Expire(_) if after != before => counts.note("an expiry changes a value"),
            StoreOp::Fold(_) if after != before => counts.note("a fold changes a sum"),
            _ => {}
        }
        if after.iter().any(|values| values.len() > 1) {
            counts.note("a key has concurrent values");
        }

        self.history.push(record);
        self.compare()
    }

    fn collect_garbage(&mut self, counts: &mut Counts) -> Result<(), Mismatch> {
        if !self.store().collect_garbage() {
            return Ok(());
        }
        counts.note("a step of garbage collection");
        self.compare()
    }

    fn compare(&mut self) -> Result<(), Mismatch> {
        let store = self.store().clone();
        self.proved.compare(&store, &KEYS)
    }

    fn note_races(&self, new: &Record, counts: &mut Counts) {
        if self.history.iter().any(|old| self.is_race(new, old)) {
            counts.note("a deletion follows a concurrent fold");
        }
        if self.history.iter().any(|old| self.is_race(old, new)) {
            counts.note("a fold follows a concurrent deletion");
        }
    }

    /// Returns whether a deletion is concurrent with a fold, and has seen one of its witnesses.
    fn is_race(&self, deletion: &Record, folding: &Record) -> bool {
        let (StoreOp::Delete(key), StoreOp::Fold(fold)) = (&deletion.op, &folding.op) else {
            return false;
        };
        if key != fold.key()
            || deletion.prev.covers(&folding.ts)
            || folding.prev.covers(&deletion.ts)
        {
            return false;
        }

        let witnesses: Vec<RequestId> =
            serde_json::from_value(json!(fold)["witnesses"].take()).expect("a fold has witnesses");
        self.history.iter().any(|old| witnesses.contains(&old.id) && deletion.prev.covers(&old.ts))
    }

    fn has_applied(&self, id: RequestId) -> bool {
        self.history.iter().any(|record| record.id == id)
    }

    fn ts(&self) -> Timestamp {
        self.ts_after(self.history.len())
    }

    fn ts_after(&self, records: usize) -> Timestamp {
        let mut ts = Timestamp::zero(MEMBERS.into());
        for record in &self.history[..records] {
            ts.merge(&record.ts);
        }
        ts
    }

    fn lookup(&mut self, key: &str) -> Vec<StoreValue> {
        match self.store().answer(&StoreQuery::Lookup(key.into())) {
            StoreAnswer::Values(values) => values,
            other => panic!("a lookup was answered with {other:?}"),
        }
    }

    /// Returns the last element of the list at `key`, or `None` if the key has no list.
    fn last_element(&mut self, key: &str) -> Option<String> {
        for value in self.lookup(key) {
            if let StoreValue::List(mut list) = value {
                return list.pop().map(|(_, element)| element);
            }
        }
        None
    }

    fn store(&mut self) -> &mut Store {
        let Value::Store(store) = &mut self.rust.value else { unreachable!("it began as a store") };
        store
    }
}
