//! Runs all short sequences of operations on the real store and on the reference store of `reference.rs`, and
//! compares the two.
//!
//! A model can afford only three or four fixed updates, because it searches every order of their messages.
//! The store never sees messages. So this module leaves them out, and instead varies the operations and their
//! dependencies (the updates that each has *seen*). `tests/sequences.rs` runs the sequences, and
//! `scripts/mutation.py` measures their coverage.

use super::{
    StoreBug, StoreUpdate,
    reference::{EXPIRY_KEYS_MAX, ReferenceStore},
    write,
};
use chinwag_proto::{
    causal::{ReplicaId, RequestId, Timestamp},
    service::{AppliedUpdate, Order, Service, validate},
    storage::Tables,
};
use chinwag_service::{
    crdt::{Expiring, Expiry, Field, Place},
    dynamic::ValueDigest,
    store::{
        Blob, Condition, ElementPage, FOLD_AFTER_MS, Page, PagedQuery, ReadContext, Store, StoreOp,
        StoreQuery, Version,
    },
};

const KEY: &str = "a";

/// One step of a sequence. An *expiry* is an update that removes overdue values, a *tick* is the leader's
/// update for due timeouts, and a *fold* merges the old additions of a counter.
#[derive(Clone, Debug)]
enum Step {
    /// An update that has seen all earlier ones.
    Next(StoreOp),
    /// An update that has seen no earlier one, from a client with a slow clock.
    Concurrent(StoreOp),
    /// An update with two records, of which later updates see only the second.
    RecordedTwice(StoreOp),
    /// An update that has seen all earlier ones, but may replace only what a read saw right after the first
    /// update.
    WithContext(StoreOp),
    /// An ordered update, after the leader has evaluated its conditions.
    Decided(StoreOp),
    /// This update, followed by a concurrent renewal of Ann's lease.
    RaceWithRenewal(StoreOp),
    /// An expiry at this time, in milliseconds.
    Expiry(u64),
    /// This update, followed by a concurrent expiry of all values that have a deadline.
    RaceWithExpiry(StoreOp),
    /// A query at this time, in milliseconds. The store counts its overdue rows for it, and keeps the counts.
    Query(u64),
    /// A tick for all timeouts that last at most this many milliseconds.
    Tick(u64),
    /// The store frees some deleted rows.
    CollectGarbage,
    /// The leader folds the counters once all updates are old enough. This update is applied just before the
    /// last fold, and is concurrent with it.
    RaceWithFold(StoreOp),
}

/// Both stores after some steps.
#[derive(Clone)]
struct Run {
    store: Store,
    reference: ReferenceStore,
    /// An [`Expiring`] map, which must expire values as the store does. It becomes `None` at the first
    /// operation that the map does not support.
    map: Option<Expiring<Blob>>,
    bug: Option<StoreBug>,
    /// Whether the store does its background work in the smallest possible steps. Its timeouts then differ
    /// from those of the reference store.
    is_stepwise: bool,
    /// The dependencies of an update that has seen all earlier ones.
    seen: Timestamp,
    /// The number of records so far. Each has an origin of its own.
    records: u16,
    /// Only one sequence in this many takes its last step.
    stride: usize,
    /// The sum of the places of the steps so far in their lists. It selects those sequences, so that
    /// different beginnings get different last steps.
    choices: usize,
}

/// Tries all sequences, with a seeded bug if one is given.
///
/// # Errors
///
/// Describes the first difference between the two stores, and the steps that lead to it.
pub fn check(bug: Option<StoreBug>) -> Result<(), String> {
    check_one_in(1, bug)
}

/// Tries one in `stride` of the longest sequences, and all shorter ones.
///
/// # Errors
///
/// Describes the first difference, like [`check`].
pub fn check_one_in(stride: usize, bug: Option<StoreBug>) -> Result<(), String> {
    let seen = Timestamp::zero(1);
    let start = Run {
        store: Store::default(),
        reference: ReferenceStore::default(),
        map: Some(Expiring::default()),
        bug,
        is_stepwise: false,
        seen,
        records: 0,
        stride,
        choices: 0,
    };

    // Any two single changes, in each causal relation.
    let causal = causal_changes();
    let singles =
        [&causal[..], &[compare_and_set(None, Some("x")), compare_and_set(Some("x"), None)]]
            .concat();
    let sequential = steps(&singles, &[Step::Next]);
    let any = steps(&singles, &[Step::Next, Step::Concurrent, Step::RecordedTwice]);
    start.search(&[&any, &any], &Run::check_has_seen_enough)?;
    start.search(&[&any, &any], &|run| run.check_decisions(&[]))?;

    // Batches of two and of three changes.
    let pairs = extended(&causal, &causal);
    start.search(&[&sequential, &steps(&pairs, &[Step::Next, Step::Concurrent])], &|_| Ok(()))?;
    let triples = steps(&extended(&pairs, &causal), &[Step::RecordedTwice]);
    for op in causal.iter().chain(&pairs) {
        ensure!(Store::order(op) == Order::Causal, "needs a quorum for {op:?}");
    }
    start.search(&[&triples], &Run::check_leftovers)?;

    // Pushes to one list share their search for its end, and those to two lists must not.
    let pushes =
        [KEY, "b"].map(|key| StoreOp::Push { key: key.into(), value: key.into(), ttl_ms: None });
    let batches = steps(&extended(&pushes, &pushes), &[Step::Next, Step::Concurrent]);
    start.search(&[&batches, &batches, &batches], &|_| Ok(()))?;

    // Conditions that follow other operations in the same proposal.
    let decided = [&singles[..], &[StoreOp::Unexpected(KEY.into())]].concat();
    let proposals = extended(&decided, &decided);
    start.search(&[&sequential], &|run| {
        proposals.iter().try_for_each(|proposal| run.check_decisions(proposal.changes()))
    })?;
    pairs.chunks(1).try_for_each(|proposal| start.check_decisions(proposal))?;

    check_expiry(&start)?;

    let stepwise =
        Run { store: Store::with_smallest_steps(), map: None, is_stepwise: true, ..start.clone() };
    check_small_steps(stepwise.clone(), &causal)?;
    check_prefixes(stepwise)?;

    // Writes that replace only what an earlier read has seen.
    start
        .search(&[&sequential, &sequential[..8], &steps(&causal, &[Step::WithContext])], &|_| {
            Ok(())
        })?;
    let ahead =
        StoreOp::DeleteAll.with_context(ReadContext::from_timestamp(Timestamp::from_iter([1])));
    start.search(&[&sequential, &[Step::Concurrent(ahead)]], &|_| Ok(()))?;

    check_locks(&start)?;

    // Validation must accept the first list of operations, and reject the second.
    let in_context = |op: StoreOp| op.with_context(ReadContext::default());
    let deletion = StoreOp::Delete(KEY.into());
    let causal: Vec<_> = causal.into_iter().flat_map(|change| [deletion.clone(), change]).collect();
    let conditional = batch(causal.clone()).only_if(Condition::Absent(KEY.into()));
    let guarded = write("b", "x", None).only_if(is_holder("ann"));
    for op in [conditional.clone(), guarded, in_context(batch(causal)), lock("ann", None)] {
        ensure!(validate::<Store>(&op).is_ok(), "refuses {op:?}");
    }

    let expiry = StoreOp::Expire(Expiry { now_ms: 1, expired: Vec::new() });
    for op in [
        expiry.clone(),
        batch(vec![expiry]),
        StoreOp::Evict(Vec::new()),
        StoreOp::BeginFolds,
        batch(vec![compare_and_set(None, None)]),
        batch(vec![conditional.clone()]),
        batch(vec![batch(Vec::new())]),
        batch(vec![
            write(KEY, "x", None),
            StoreOp::Add { key: KEY.into(), amount: 1, ttl_ms: None },
        ]),
        batch(vec![in_context(StoreOp::DeleteAll)]),
        batch(vec![StoreOp::DeletePrefix(String::new())]),
        in_context(conditional),
        StoreOp::DeleteAll.only_if(is_holder("ann")),
        lock("", None),
        StoreOp::Lock { key: String::new(), holder: "ann".into(), ttl_ms: 1, fence: None },
    ] {
        ensure!(validate::<Store>(&op).is_err(), "accepts {op:?}, which has no safe meaning");
    }
    Ok(())
}

/// Writes each kind of value with several times to live, mixed with later and concurrent expiries.
fn check_expiry(start: &Run) -> Result<(), String> {
    let kinds: [fn(Option<u64>) -> StoreOp; 5] = [
        |ttl_ms| write(KEY, &format!("{ttl_ms:?}"), ttl_ms),
        |ttl_ms| StoreOp::Add { key: KEY.into(), amount: 1, ttl_ms },
        |ttl_ms| StoreOp::Insert { key: KEY.into(), element: "e".into(), ttl_ms },
        |ttl_ms| StoreOp::SetField {
            key: KEY.into(),
            field: "e".into(),
            value: format!("{ttl_ms:?}"),
            ttl_ms,
        },
        |ttl_ms| StoreOp::Push { key: KEY.into(), value: "x".into(), ttl_ms },
    ];

    let check_both = |run: &Run| run.check_overdue().and_then(|()| run.check_leftovers());
    for kind in kinds {
        let any = [
            Step::Next(kind(Some(2_000))),
            Step::Concurrent(kind(Some(1_500))),
            Step::Concurrent(kind(None)),
            Step::RecordedTwice(batch(vec![kind(None), kind(Some(1_200))])),
            Step::RaceWithExpiry(kind(Some(1_000))),
            Step::Expiry(1_600),
        ];
        start.search(&[&any[..4], &any, &any, &any[4..]], &check_both)?;

        // Writes with deadlines on both sides of the counted time. The second update, if it is concurrent,
        // ends at 1,546 ms. The check gets a copy, because its own queries would move that time.
        let queries = [1_545, 1_546].map(Step::Query);
        start.search(&[&any[..4], &queries, &any], &|run| run.clone().check_overdue())?;
    }

    let expiry = [Step::Expiry(2_500)];
    start
        .search(&[&[Step::Next(large_expiring_batch())], &expiry, &expiry, &expiry], &check_both)?;

    // Keys side by side, of which only some expire. The store searches the large set in another way.
    let insert = |key: &str, element: usize, ttl_ms| StoreOp::Insert {
        key: key.into(),
        element: element.to_string(),
        ttl_ms,
    };
    let neighbours = [
        insert(KEY, 0, None),
        insert(KEY, 0, Some(2_000)),
        insert("ab", 0, Some(1_000)),
        write("b", "x", Some(1_500)),
    ];
    let any = steps(&neighbours, &[Step::Next, Step::Concurrent]);
    start.search(&[&any, &any], &Run::check_overdue)?;

    let large = batch((0..=200).map(|element| insert("c", element, Some(2_000))).collect());
    start.search(&[&[Step::Next(large)], &any[2..3]], &Run::check_overdue)
}

/// Converts an expiry of the store's texts to that of an [`Expiring`] map.
fn for_map(op: &StoreOp) -> Expiry {
    let StoreOp::Expire(Expiry { now_ms, expired }) = op else { panic!("{op:?} is no expiry") };
    Expiry { now_ms: *now_ms, expired: expired.iter().map(|one| one.key.clone()).collect() }
}

/// Lets two clients acquire, renew, release and lose a lock, while other updates write or delete its key.
fn check_locks(start: &Run) -> Result<(), String> {
    let unlock = |holder: &str| StoreOp::Unlock { key: KEY.into(), holder: holder.into() };
    let requests =
        [lock("ann", None), lock("bob", None), lock("ann", Some(1)), unlock("ann"), unlock("bob")];
    let others = [
        StoreOp::Delete(KEY.into()),
        StoreOp::DeleteAll,
        write(KEY, "ann", None),
        StoreOp::Add { key: KEY.into(), amount: 1, ttl_ms: None },
    ];
    let mut any = steps(&requests, &[Step::Decided]);
    any.extend(steps(&others, &[Step::Concurrent, Step::RaceWithRenewal]));
    any.extend([Step::Tick(1_000), Step::Expiry(u64::MAX)]);

    let guarded = ["ann", "bob"].map(|holder| batch(Vec::new()).only_if(is_holder(holder)));
    let check_after = |run: &Run, so_far: &[StoreOp]| {
        let reference = run.reference.after(so_far);
        requests.iter().chain(&guarded).try_for_each(|op| {
            let decided = StoreUpdate { op: op.clone(), bug: run.bug }.decide(&run.store, so_far);
            reference.check_decision(so_far, op, &decided.op)
        })
    };

    let start = Run { map: None, ..start.clone() };
    start.search(&[&any[..2], &any, &any], &|run| {
        check_after(run, &[])?;
        check_after(run, &[StoreOp::Remove { key: KEY.into(), element: "e".into() }])?;
        let mut earlier = requests.iter().chain(&others).map(|op| [run.store.decide(&[], op)]);
        earlier.try_for_each(|so_far| check_after(run, &so_far))?;

        run.check_decisions(&[run.store.decide(&[], &lock("bob", None))])?;
        run.check_decisions(&[run.store.decide(&[], &unlock("ann"))])
    })
}

fn lock(holder: &str, fence: Option<u64>) -> StoreOp {
    let ttl_ms = if fence.is_some() { 2_000 } else { 1_000 };
    StoreOp::Lock { key: KEY.into(), holder: holder.into(), ttl_ms, fence }
}

fn is_holder(holder: &str) -> Condition {
    Condition::Holder { key: KEY.into(), holder: holder.into() }
}

/// Deletes keys with all kinds of values, and interleaves garbage collection and folds with the later steps.
fn check_small_steps(mut start: Run, causal: &[StoreOp]) -> Result<(), String> {
    let add = StoreOp::Add { key: KEY.into(), amount: 1, ttl_ms: None };
    let mut counter = start.clone();
    for step in [Step::Next, Step::Concurrent, Step::RecordedTwice] {
        counter.take(&step(add.clone()));
    }
    counter.take(&Step::Next(StoreOp::Add { key: KEY.into(), amount: 8, ttl_ms: Some(1) }));

    for op in causal {
        start.take(&Step::Concurrent(op.clone()));
    }

    let whole = [StoreOp::Delete(KEY.into()), StoreOp::DeletePrefix(KEY.into())];
    let deletions = [&whole[..], &[StoreOp::DeleteAll, add, write("b", "x", None)]].concat();
    let mut first = steps(&deletions, &[Step::Next, Step::Concurrent, Step::RaceWithFold]);
    first.extend([Step::CollectGarbage, Step::Expiry(60_000)]);
    let later = [&steps(causal, &[Step::Next])[..], &first].concat();

    counter.search(&[&first], &Run::check_has_seen_enough)?;
    start.search(&[&first], &Run::check_has_seen_enough)?;
    counter.search(&[&first, &first], &Run::check_garbage_collection)?;
    start.search(&[&first[..6], &later], &Run::check_garbage_collection)?;

    // A row then has one write that the deletion has seen, and one that survives.
    let concurrent = steps(causal, &[Step::Concurrent]);
    start.search(&[&first[..3], &concurrent], &Run::check_garbage_collection)
}

/// Deletes prefixes that are nested, begin alike or are unrelated, before earlier rows are freed.
fn check_prefixes(mut start: Run) -> Result<(), String> {
    // The last two keys differ only in the second byte of a character.
    let keys = ["a", "aa", "ab", "aba", "abb", "b", "bé", "bê"];
    let writes = keys.map(|key| write(key, "x", None));
    start.take(&Step::Next(batch(writes.to_vec())));

    let prefixes = keys.map(|key| StoreOp::DeletePrefix(key.into()));
    let mut deletions = steps(&prefixes, &[Step::Next]);
    deletions.push(Step::Next(StoreOp::DeleteAll));

    let mut any = deletions.clone();
    any.extend(steps(&prefixes, &[Step::Concurrent]));
    any.extend(steps(&writes, &[Step::Next]));
    any.push(Step::CollectGarbage);
    start.search(&[&deletions, &any, &deletions], &Run::check_garbage_collection)
}

/// Returns a batch with more keys that expire than fit into two updates.
pub(super) fn large_expiring_batch() -> StoreOp {
    batch((0..=2 * EXPIRY_KEYS_MAX).map(|key| write(&key.to_string(), "x", Some(2_000))).collect())
}

impl Run {
    /// Tries every sequence that takes one step from each of `levels`. After each step, it compares the
    /// stores and runs `extra_check`.
    fn search(
        &self,
        levels: &[&[Step]],
        extra_check: &dyn Fn(&Self) -> Result<(), String>,
    ) -> Result<(), String> {
        extra_check(self)?;

        let Some((steps, rest)) = levels.split_first() else { return Ok(()) };
        for (choices, step) in (self.choices..).zip(*steps) {
            if rest.is_empty() && !choices.is_multiple_of(self.stride) {
                continue;
            }

            let mut next = Self { choices, ..self.clone() };
            next.take(step);
            let result = next.compare().and_then(|()| next.search(rest, extra_check));
            result.map_err(|difference| format!("takes {step:?}, and then {difference}"))?;
        }
        Ok(())
    }

    fn compare(&mut self) -> Result<(), String> {
        if self.is_stepwise {
            return self.reference.check_values(&self.store);
        }
        self.reference.check(&self.store)?;

        let Some(map) = &self.map else { return Ok(()) };
        let is_alike = map.expiry(1_600) == self.store.expiry(1_600).as_ref().map(for_map)
            && map.get(&KEY.into()).map(Into::into) == self.reference.values(KEY).pop()
            && map.is_empty() == map.range(..).next().is_none();
        ensure!(is_alike, "differs from the map {map:?}");
        Ok(())
    }

    /// Applies one step to both stores.
    fn take(&mut self, step: &Step) {
        let seen = self.seen.clone();
        let later_ms = 100 + u64::from(self.records);

        match step {
            Step::Next(op) => self.apply(op, &seen, later_ms, 1),
            Step::Concurrent(op) => self.apply(
                op,
                &Timestamp::zero(1),
                50_u64.saturating_sub(4 * u64::from(self.records)),
                1,
            ),
            Step::RecordedTwice(op) => self.apply(op, &seen, later_ms, 2),
            Step::WithContext(op) => {
                let context = ReadContext::from_timestamp(Timestamp::from_iter([1]));
                self.apply(&op.clone().with_context(context), &seen, later_ms, 1);
            }
            Step::Decided(op) => self.apply(&self.store.decide(&[], op), &seen, 0, 1),
            Step::RaceWithRenewal(op) => {
                let renewal = self.store.decide(&[], &lock("ann", Some(1)));
                self.apply(op, &seen, later_ms, 1);
                self.apply(&renewal, &seen, 0, 1);
            }
            Step::Expiry(now_ms) => self.apply_own(self.store.expiry(*now_ms), &seen),
            Step::RaceWithExpiry(op) => {
                let expiry = self.store.expiry(60_000);
                self.apply(op, &seen, later_ms, 1);
                self.apply_own(expiry, &seen);
            }
            Step::Query(now_ms) => {
                self.store.reads_overdue(&StoreQuery::Changes(String::new()), *now_ms);
            }
            Step::Tick(elapsed_ms) => self.apply_own(self.tick(*elapsed_ms), &seen),
            Step::CollectGarbage => _ = self.store.collect_garbage(),
            Step::RaceWithFold(op) => {
                for elapsed_ms in [FOLD_AFTER_MS, FOLD_AFTER_MS, 0] {
                    self.take(&Step::Tick(elapsed_ms));
                    self.store.settled(&self.seen);
                }

                let seen = self.seen.clone();
                let fold = self.tick(0);
                self.take(&Step::Next(op.clone()));
                self.apply_own(fold, &seen);
            }
        }
    }

    fn tick(&self, elapsed_ms: u64) -> Option<StoreOp> {
        let mut due = self.store.timeouts();
        due.retain(|timeout| timeout.after_ms <= elapsed_ms);
        self.store.tick(&due)
    }

    /// Applies the update that a replica has made itself, if there is one.
    fn apply_own(&mut self, op: Option<StoreOp>, prev: &Timestamp) {
        if let Some(op) = op {
            self.apply(&op, prev, 0, 1);
        }
    }

    /// Applies an update to both stores, as if `records` replicas had each recorded it.
    fn apply(&mut self, op: &StoreOp, prev: &Timestamp, time_ms: u64, records: u16) {
        let seeded = StoreUpdate { op: op.clone(), bug: self.bug };
        let id = RequestId::in_model(0, self.records.into());

        for record in 0..records {
            let mut ts = prev.with(ReplicaId(self.records + record), 1);
            if matches!(op, StoreOp::Lock { .. }) {
                ts.set(ReplicaId::SEQUENCER, prev.ordered() + 1);
                self.seen.merge(&ts);
            }
            let update = AppliedUpdate { op, id, prev, ts: &ts, time_ms };

            match (&mut self.map, op) {
                (Some(map), _) if record > 0 => map.add_timestamp(id, &ts),
                (Some(map), StoreOp::Write { key, value, ttl_ms }) => {
                    map.set(update, key.clone(), value.clone(), *ttl_ms)
                }
                (Some(map), StoreOp::Delete(key)) => map.remove(update, key),
                (Some(map), StoreOp::Expire(_)) => map.expire(update, &for_map(op)),
                _ => self.map = None,
            }

            if record == 0 {
                self.store.apply(update.with_op(&seeded.applied()));
                self.reference.apply(update);
            } else {
                self.store.merge_duplicate(update.with_op(&seeded.for_duplicate()));
                self.reference.add_record(id, &ts);
            }
        }

        self.records += records;
        self.seen.set(ReplicaId(self.records - 1), 1);
    }

    /// Checks the decision on each kind of condition, after the operations `so_far` of the same proposal.
    fn check_decisions(&self, so_far: &[StoreOp]) -> Result<(), String> {
        let key = || KEY.to_owned();
        let first = Version::from_write(RequestId::in_model(0, 0));
        let any_of: Vec<_> = [first].into_iter().chain(self.reference.version(KEY)).collect();
        let conditions = [
            vec![Condition::Present(key())],
            vec![
                Condition::Absent("ab".into()),
                Condition::Equals { key: key(), value: "y".into() },
            ],
            vec![Condition::Version { key: key(), any_of: vec![first] }],
            vec![Condition::Version { key: key(), any_of: any_of.clone() }],
            vec![Condition::NotVersion { key: key(), any_of }],
        ];
        let batches =
            conditions.map(|conditions| StoreOp::Batch { conditions, changes: Vec::new() });
        let insert = StoreOp::Insert { key: key(), element: "e".into(), ttl_ms: None };
        let others = [
            compare_and_set(None, None),
            compare_and_set(Some("x"), None),
            StoreOp::CompareAndSet { key: "b".into(), expected: None, value: None },
            batch(Vec::new()).only_if(is_holder("ann")),
            batch(vec![insert.clone(), insert.clone()]).only_if(Condition::Absent("c".into())),
            insert.only_if(Condition::Absent("c".into())),
            StoreOp::Remove { key: key(), element: "e".into() }
                .only_if(Condition::Absent("c".into())),
            StoreOp::DeleteField { key: key(), field: "f".into() }
                .only_if(Condition::Absent("c".into())),
            batch(vec![write(KEY, "x", None), write("b", "x", None)])
                .only_if(Condition::Absent("c".into())),
        ];

        let reference = self.reference.after(so_far);
        for op in batches.into_iter().chain(others) {
            let asked = StoreUpdate { op, bug: self.bug };
            if so_far.iter().any(|earlier| asked.must_follow(earlier)) {
                continue;
            }

            let decided = asked.decide(&self.store, so_far);
            reference.check_decision(so_far, &asked.op, &decided.op)?;
            let is_forced = [asked.order(), decided.order()] == [Order::Forced; 2];
            let is_reported = Store::refusal(&decided.op).is_some() == (decided != asked);
            ensure!(is_forced && is_reported, "does not order or report {:?}", decided.op);
        }
        Ok(())
    }

    /// Tries each kind of change with one dependency left out. Whenever `has_seen_enough` accepts it, the
    /// result must be the same as with all dependencies.
    fn check_has_seen_enough(&self) -> Result<(), String> {
        let both_keys = batch(vec![write("b", "y", None), write(KEY, "y", None)]);
        let in_context =
            both_keys.clone().with_context(ReadContext::from_timestamp(self.seen.clone()));
        let ops = [causal_changes(), vec![both_keys, in_context, StoreOp::DeleteAll]].concat();

        let items_after = |op, prev: &Timestamp| {
            let id = RequestId::in_model(1, 0);
            let ts = &prev.with(ReplicaId(self.records), 1);
            let mut store = self.store.clone();
            store.apply(AppliedUpdate { op, id, prev, ts, time_ms: 100 });
            store.answer(&StoreQuery::Scan(Page::default()))
        };

        for (missed, _) in self.seen.entries().filter(|(_, count)| *count > 0) {
            let prev = self.seen.with(missed, 0);
            for op in
                ops.iter().filter(|op| (Store::STORE_HOOKS.has_seen_enough)(&self.store, op, &prev))
            {
                let is_same = items_after(op, &prev) == items_after(op, &self.seen);
                ensure!(is_same, "claims that {op:?} has seen enough with {prev:?}");
            }
        }
        Ok(())
    }

    /// Runs garbage collection step by step, and checks that neither an answer nor the audit digest changes.
    fn check_garbage_collection(&self) -> Result<(), String> {
        let queries = [
            StoreQuery::Keys(Page::default()),
            StoreQuery::Entries(Page::default()),
            StoreQuery::Read(vec![KEY.into(), "ab".into()]),
            StoreQuery::Elements(ElementPage { key: KEY.into(), ..ElementPage::default() }),
            StoreQuery::Element { key: KEY.into(), name: "e".into() },
            StoreQuery::Backward(PagedQuery::Keys(Page::default())),
        ];
        let observe = |store: &Store| queries.each_ref().map(|query| store.answer(query));
        let digest = |store: &Store| ValueDigest::compute(store, &self.seen).ok();

        let before = observe(&self.store);
        let mut store = self.store.clone();
        while store.collect_garbage() {
            ensure!(observe(&store) == before, "changes an answer while it frees rows: {store:?}");
        }
        ensure!(digest(&store) == digest(&self.store), "changes its digest while it frees rows");

        self.check_decisions(&[])?;
        self.check_leftovers()
    }

    fn check_overdue(&self) -> Result<(), String> {
        self.reference.check_overdue(&self.store)
    }

    /// Deletes all keys, after which no table may have a row.
    fn check_leftovers(&self) -> Result<(), String> {
        let mut run = self.clone();
        run.take(&Step::Next(StoreOp::DeleteAll));
        while run.store.collect_garbage() {}

        let mut filled = Vec::new();
        run.store.tables(&mut Tables {
            scope: None,
            encoding: Store::ENCODING,
            visit: &mut |name, table| {
                if table.detach().len() > 0 {
                    filled.push(name.to_string());
                }
            },
        });
        ensure!(filled.is_empty(), "keeps rows in {filled:?} after the deletion of all keys");
        Ok(())
    }
}

/// Returns each kind of causal change of [`KEY`], and writes of two other keys, one of which has [`KEY`] as a
/// prefix.
fn causal_changes() -> Vec<StoreOp> {
    let key = || KEY.to_owned();
    let prev = &Timestamp::zero(1);
    let first =
        AppliedUpdate { op: &(), id: RequestId::in_model(0, 0), prev, ts: prev, time_ms: 100 };

    vec![
        StoreOp::Put { key: key(), value: "x".into() },
        write(KEY, "y", Some(1_000)),
        StoreOp::Write { key: key(), value: Blob::Bytes(b"x".into()), ttl_ms: None },
        StoreOp::Delete(key()),
        StoreOp::DeletePrefix(key()),
        StoreOp::Insert { key: "ab".into(), element: "e".into(), ttl_ms: None },
        write("b", "x", None),
        StoreOp::Add { key: key(), amount: 2, ttl_ms: None },
        StoreOp::Insert { key: key(), element: "e".into(), ttl_ms: None },
        StoreOp::Insert { key: key(), element: "f".into(), ttl_ms: None },
        StoreOp::Remove { key: key(), element: "e".into() },
        StoreOp::SetField { key: key(), field: "e".into(), value: "x".into(), ttl_ms: None },
        StoreOp::DeleteField { key: key(), field: "e".into() },
        StoreOp::Push { key: key(), value: "x".into(), ttl_ms: None },
        StoreOp::Pull { key: key(), place: Box::new(Place::end(first)) },
    ]
}

/// Returns a step for each combination of an operation and a way to apply it.
fn steps(ops: &[StoreOp], ways: &[fn(StoreOp) -> Step]) -> Vec<Step> {
    ways.iter().flat_map(|way| ops.iter().cloned().map(way)).collect()
}

/// Returns a batch for each way to append one of `lasts` to one of `firsts`.
fn extended(firsts: &[StoreOp], lasts: &[StoreOp]) -> Vec<StoreOp> {
    let mut batches = Vec::new();
    for first in firsts {
        for last in lasts.chunks(1) {
            batches.push(batch([first.changes(), last].concat()));
        }
    }
    batches
}

fn batch(changes: Vec<StoreOp>) -> StoreOp {
    StoreOp::Batch { conditions: Vec::new(), changes }
}

fn compare_and_set(expected: Option<&str>, value: Option<&str>) -> StoreOp {
    let [expected, value] = [expected, value].map(|text| text.map(String::from));
    StoreOp::CompareAndSet { key: KEY.into(), expected, value }
}
