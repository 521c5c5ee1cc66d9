//! Computes all values that a replica can have after a set of records, and checks that they agree. This is
//! where the search finds updates that do not commute.
//!
//! A replica applies each update once, after its dependencies. So there is no need to enumerate all orders:
//! for each record that can come last, it is enough to apply it to the values of the set without it. The
//! results are cached in one [`Node`] per set, which all histories share.
//!
//! A set is *confluent* if all orders lead to the same value. Some sets are tested *thoroughly*, which adds
//! the slow tests: storage, decoded operations and subscriptions. An *audit* compares digests of the stored
//! data, as running replicas do.
//!
//! `history.rs` defines *record* and *history*. An update is *settled* once all members have it.

use super::{
    Failure,
    counterexample::{Counterexample, Mistake, short_debug},
    history::{History, Operation, Record, RecordSet, merged},
    properties::{self, NamedProperty},
    replay::{Event, OpForm, Path, ReplayError, Subject, first_difference, has_nan, is_same},
    watchdog::watch,
};
use crate::dynamic::{
    DigestComparison, ValueDigest,
    erased::{ErasedAnswer, ErasedQuery, ErasedService},
};
use chinwag_proto::{
    causal::{ClientId, ReplicaId, RequestId, Timestamp},
    service::{Order, Property, Service, ServicePanic, reason_to_decline},
    storage::encoding,
};
use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    rc::Rc,
    sync::Arc,
};

/// Maximum number of sets whose values are kept. They are computed again if they are needed later.
const NODES_MAX: usize = 40_000;

/// Maximum number of confluent sets whose values are cached. Such a value is cheap to recompute, and the
/// search is fastest if this cache fits into the CPU cache.
const RECENT_MAX: usize = 200;

/// Maximum number of sets that are remembered as confluent. Their hashes take up to 36 MiB.
const CONFLUENT_MAX: usize = 3_500_000;

/// Maximum number of unequal values with equal answers that the search keeps for one set.
const VALUES_MAX: usize = 64;

/// Replaces [`VALUES_MAX`] for random histories.
const RANDOM_VALUES_MAX: usize = 3;

/// Sets with up to this number of records get the slow tests: storage, decoded operations and subscriptions.
const THOROUGH_RECORDS_MAX: u32 = 3;

/// Maximum number of sets that get the slow tests in one exhaustive search.
const THOROUGH_NODES_MAX: u64 = 10_000;

/// For this many thoroughly tested sets, even equal values are audited, because [`Service::comparable`] can
/// depend on more than the stored data, such as the order in a `HashMap`. Unequal values are always audited.
const AUDITED_NODES_MAX: u64 = 300;

/// In a random history, one step in this many gets the slow tests, which cost more than all others together.
const THOROUGH_ONE_IN: u64 = 6;

/// Random histories up to this length are tested for answers that depend on clocks or client identifiers.
const DEPENDENCY_RECORDS_MAX: usize = 5;

/// How many values from the start of a search `environment.rs` replays after the clock has advanced.
const EARLY_VALUES: usize = 300;

/// Computes, checks and caches the values of the sets of records in one search.
pub struct Values {
    pub subject: Subject,
    properties: Vec<NamedProperty>,
    /// The queries of the earlier version.
    pub old_queries: Vec<ErasedQuery>,
    /// How many sets may get the slow tests.
    pub thorough_nodes_max: u64,
    mode: Mode,
    /// The cached values of the sets that are not known to be confluent.
    nodes: HashMap<u64, Rc<Node>>,
    /// The sets for which all orders have led to the same value. One order is enough to compute that value
    /// again.
    confluent: HashSet<u64>,
    /// The latest values of confluent sets. All three collections are keyed by the hash of a set.
    recent: HashMap<u64, Rc<Node>>,
    pub findings: Findings,
}

/// The orders that a search tries, and the sets that get the slow tests.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// All orders, and the slow tests for small sets.
    Exhaustive,
    /// A few orders of each history, and the slow tests for some of its steps.
    Random,
    /// All orders of each history, and the slow tests for its whole set.
    Shrinking,
}

/// The statistics and observations that a search collects without stopping.
#[derive(Default)]
pub struct Findings {
    /// The number of computed sets.
    pub nodes: u64,
    /// The number of sets that got the slow tests.
    pub thorough_nodes: u64,
    /// The names of the `sometimes` properties that have held at least once.
    pub reached: BTreeSet<String>,
    /// Whether any update has changed an answer.
    pub has_seen_effect: bool,
    /// Whether [`Service::settled`] has ever changed a value. Until it has, only the slow tests call it.
    pub settles: bool,
    /// Whether an audit was skipped because [`Service::comparable`] has returned `None`.
    pub has_opted_out: bool,
    /// The paths and answers that `environment.rs` and `time_limits.rs` replay after the search.
    pub early: Vec<(Path, Vec<ErasedAnswer>)>,
    /// The sequences of operation kinds in the thoroughly tested sets. `early` gets one value for each,
    /// because the very first values do not cover operations that need an earlier update.
    early_kinds: BTreeSet<Vec<String>>,
    /// The shortest example of replicas that give equal answers, but store different data.
    pub divergence: Option<Counterexample>,
    pub notes: BTreeSet<&'static str>,
    /// For clocks and for client identifiers: the length and text of the shortest example in which the
    /// answers depend on them without concurrency.
    pub dependencies: BTreeMap<&'static str, (usize, String)>,
}

/// The values after one set of records. This is a node of the search graph, and not a machine.
#[derive(Default)]
pub struct Node {
    /// The distinct values that different orders lead to. There is at least one, and all give the same
    /// answers.
    pub values: Vec<ReachedValue>,
    /// The values of the earlier version, if all records come from that version.
    pub old: Vec<ReachedValue>,
    pub answers: Vec<ErasedAnswer>,
    /// The digest of the first value, unless the service opts out of audits.
    digest: OnceCell<Option<ValueDigest>>,
    /// The first value after a restart, if the set has got the slow tests.
    restarted: Option<ReachedValue>,
    /// A cache of the sample operations for a client that sees this value, by the client's number.
    pub operations: RefCell<BTreeMap<u64, Arc<[Arc<Operation>]>>>,
}

/// A value that a replica can reach, with the events that lead to it.
#[derive(Clone)]
pub struct ReachedValue {
    pub value: ErasedService,
    pub path: Path,
    /// The updates that were reported as settled.
    settled: Option<Timestamp>,
    /// A cache of the encoding of `value`, or `None` if it cannot be encoded.
    bytes: OnceCell<Option<Vec<u8>>>,
}

impl ReachedValue {
    /// Returns whether a replica with this value can still receive a record. A settled record cannot arrive
    /// later, because every member already has it.
    fn can_receive(&self, record: &Record) -> bool {
        self.settled.as_ref().is_none_or(|settled| !settled.covers(&record.ts))
    }

    /// Returns whether this value makes `other` redundant: it is equal, and can receive every record that
    /// `other` can.
    fn subsumes(&self, other: &Self) -> bool {
        let is_less_settled = match (&self.settled, &other.settled) {
            (None, _) => true,
            (Some(own), other) => other.as_ref().is_some_and(|other| other.covers(own)),
        };
        is_less_settled && self.has_same_data(other)
    }

    /// Returns whether two values are equal and are stored alike. The service's `==` alone is not enough,
    /// because it can ignore a field, and the search would then drop a value that behaves differently.
    fn has_same_data(&self, other: &Self) -> bool {
        (self.value == other.value || has_nan(&self.value)) && self.bytes() == other.bytes()
    }

    /// Returns the digest that an audit compares, or `None` if the service opts out of audits.
    fn digest(&self, applied: &Timestamp) -> Result<Option<ValueDigest>, Failure> {
        watch(&self.path, "comparable", || self.value.digest(applied)).map_err(|_| {
            let observations = vec![
                format!("The value is {}.", short_debug(&self.value)),
                "`comparable` panics for it, or returns data that cannot be serialized.".into(),
            ];
            Counterexample::new(Mistake::Panic, &self.path.events(), observations).into()
        })
    }

    fn bytes(&self) -> Option<&[u8]> {
        let encode = || encoding::encode_sorted::<ErasedService, _>(&self.value).ok();
        self.bytes.get_or_init(|| watch(&self.path, "serialize", encode)).as_deref()
    }
}

impl Values {
    pub fn new(subject: Subject, properties: Vec<NamedProperty>) -> Self {
        Self {
            subject,
            properties,
            old_queries: Vec::new(),
            thorough_nodes_max: THOROUGH_NODES_MAX,
            mode: Mode::Exhaustive,
            nodes: HashMap::new(),
            confluent: HashSet::new(),
            recent: HashMap::new(),
            findings: Findings::default(),
        }
    }

    /// Forgets all values, and continues in this mode.
    pub fn reset(&mut self, mode: Mode) {
        self.mode = mode;
        self.nodes.clear();
        self.confluent.clear();
        self.recent.clear();
    }

    /// Checks the values after a history and after its causally closed subsets, and compares the answers with
    /// the reference implementation. If the history is complete, also checks the `finally` properties.
    pub fn check(&mut self, history: &History, is_complete: bool) -> Result<(), Failure> {
        if self.nodes.len() > NODES_MAX {
            self.nodes.clear();
        }
        if self.recent.len() > RECENT_MAX {
            self.recent.clear();
        }

        let node = self.node(history, history.all())?;
        let first = &node.values[0];
        for named in &self.properties {
            match named.1 {
                // The values give the same answers, but a property can also look at their other data.
                Property::Finally(_) if is_complete => {
                    for reached in node.values.iter().chain(&node.restarted) {
                        self.check_property(named, reached)?;
                    }
                }
                // Do not wait for the end, because each complete run of a model may have concurrent updates.
                Property::Reference(_) => self.check_property(named, first)?,
                Property::Finally(_) | Property::Always(_) | Property::Sometimes(_) => {}
            }
        }

        if self.mode == Mode::Random
            && self.subject.migration.is_none()
            && history.len() <= DEPENDENCY_RECORDS_MAX
        {
            let found = properties::find_needless_dependency(
                &self.subject,
                &first.path.events(),
                &node.answers,
            );
            if let Some((cause, example)) = found {
                let shortest =
                    self.findings.dependencies.entry(cause).or_insert((usize::MAX, String::new()));
                *shortest = (history.len(), example).min(shortest.clone());
            }
        }
        Ok(())
    }

    /// Fails if a value violates a property.
    fn check_property(
        &self,
        named: &NamedProperty,
        ReachedValue { value, path, .. }: &ReachedValue,
    ) -> Result<(), Failure> {
        let events =
            if matches!(named.1, Property::Always(_)) { Vec::new() } else { path.events() };
        let find = || properties::find_violation(&self.subject, named, value, &events);
        let Some(violation) = self.call(path, "a property", &named.0, find)? else { return Ok(()) };

        Err(Counterexample::from_violation(&self.subject, named, value, &path.events(), violation))
    }

    /// Returns the values after a set of records, which must be causally closed.
    pub fn node(&mut self, history: &History, set: RecordSet) -> Result<Rc<Node>, Failure> {
        let key = history.set_hash(set);
        if let Some(node) = self.recent.get(&key).or_else(|| self.nodes.get(&key)) {
            return Ok(Rc::clone(node));
        }

        let node = Rc::new(if self.confluent.contains(&key) {
            self.compute_in_one_order(history, set)?
        } else {
            self.compute_in_all_orders(history, set, key)?
        });
        let cache = if self.confluent.contains(&key) { &mut self.recent } else { &mut self.nodes };
        cache.insert(key, Rc::clone(&node));
        Ok(node)
    }

    /// Recomputes the value of a confluent set, if possible from a predecessor that is still cached.
    fn compute_in_one_order(&mut self, history: &History, set: RecordSet) -> Result<Node, Failure> {
        let candidates = || history.records_in(history.maximal_records(set)).rev();
        let is_cached =
            |(bit, _): &(RecordSet, _)| self.recent.contains_key(&history.set_hash(set & !bit));
        let last = candidates().find(is_cached).or_else(|| candidates().next());
        let (bit, record) = last.expect("the empty set does not count as confluent");

        let before = self.node(history, set & !bit)?;
        let mut node = Node::default();
        // The set has been checked before, so `is_thorough` is false.
        self.continue_with(&before, &event_after(history, set & !bit, record), &mut node, false)?;
        Ok(node)
    }

    /// Computes and compares the values of a set, with each record that can be its last one.
    fn compute_in_all_orders(
        &mut self,
        history: &History,
        set: RecordSet,
        key: u64,
    ) -> Result<Node, Failure> {
        let is_small = set.count_ones() <= THOROUGH_RECORDS_MAX;
        let is_exhaustive = self.mode == Mode::Exhaustive;
        let is_thorough = match self.mode {
            Mode::Exhaustive => is_small && self.findings.thorough_nodes < self.thorough_nodes_max,
            Mode::Random => set != 0 && set == history.all() && key.is_multiple_of(THOROUGH_ONE_IN),
            Mode::Shrinking => set == history.all(),
        };
        self.findings.nodes += 1;
        self.findings.thorough_nodes += u64::from(is_thorough);

        let mut node = Node::default();
        if set == 0 {
            self.add_initial_values(&mut node)?;
        }
        // The latest record comes first, so that the first value has the updates in their natural order.
        for (bit, record) in history.records_in(self.last_records_to_try(history, set, key)).rev() {
            let before = self.node(history, set & !bit)?;
            let event = event_after(history, set & !bit, record);
            self.continue_with(&before, &event, &mut node, is_thorough)?;
        }

        for index in 0..node.old.len() {
            let migrated = self.after(&node.old[index], Event::Migrate, OpForm::Old)?;
            self.compare_versions(&node.old[index], &migrated)?;
            self.add_value(&mut node, migrated, is_thorough)?;
        }

        if self.findings.settles || is_thorough {
            self.settle(history, set, &mut node)?;
        }
        if is_thorough {
            self.test_encoding(&mut node)?;
            self.test_fence(history, set, &node)?;
        }

        let kinds = history.records_in(set).map(|(_, record)| record.decided.kind.clone());
        let has_new_kinds =
            is_thorough && is_exhaustive && self.findings.early_kinds.insert(kinds.collect());
        if has_new_kinds || self.findings.early.len() < EARLY_VALUES {
            self.findings.early.push((node.values[0].path.clone(), node.answers.clone()));
        }

        let has_one_value = is_exhaustive && node.values.len() == 1 && node.old.is_empty();
        if has_one_value && set != 0 && !is_thorough && self.confluent.len() < CONFLUENT_MAX {
            self.confluent.insert(key);
        }
        Ok(node)
    }

    /// Calls the user's code under the watchdog. A panic becomes a counterexample with the events of `path`.
    pub fn call<T>(
        &self,
        path: &Path,
        method: &'static str,
        input: &impl std::fmt::Debug,
        call: impl FnOnce() -> T,
    ) -> Result<T, Failure> {
        watch(path, method, || ServicePanic::catch(method, input, call))
            .map_err(|panic| self.failure(path, panic.into()))
    }

    /// Turns an error at the end of `path` into a counterexample.
    pub fn failure(&self, path: &Path, error: ReplayError) -> Failure {
        Counterexample::from_replay_error(&self.subject, &path.events(), error)
    }

    /// Returns the records to try as the last one of a set. For the proper subsets of a random history, it
    /// picks only one.
    fn last_records_to_try(&self, history: &History, set: RecordSet, key: u64) -> RecordSet {
        let all = history.maximal_records(set);
        if self.mode != Mode::Random || set == history.all() || all == 0 {
            return all;
        }
        let chosen = key % u64::from(all.count_ones());
        history.records_in(all).nth(chosen as usize).map_or(all, |(bit, _)| bit)
    }

    fn add_initial_values(&mut self, node: &mut Node) -> Result<(), Failure> {
        let path = Path::default();
        let start = |form| {
            let value = watch(&path, "default", || self.subject.initial_value(form))
                .map_err(|reason| self.failure(&path, reason))?;
            Ok::<_, Failure>(ReachedValue {
                value,
                path: path.clone(),
                settled: None,
                bytes: OnceCell::new(),
            })
        };

        if self.subject.migration.is_some() {
            node.old.push(start(OpForm::Old)?);
        }
        let first = start(OpForm::Original)?;
        self.add_value(node, first, /* is_thorough */ true)
    }

    /// Applies an event to the values of `before`, and adds the results to `node`.
    fn continue_with(
        &mut self,
        before: &Node,
        event: &Event,
        node: &mut Node,
        is_thorough: bool,
    ) -> Result<(), Failure> {
        let record = event.record().expect("a set grows by a record");
        let form = if is_thorough { OpForm::Decoded } else { OpForm::Original };
        let restarted = if is_thorough { before.restarted.as_ref() } else { None };
        for reached in before.values.iter().chain(restarted).filter(|v| v.can_receive(record)) {
            let next = self.after(reached, event.clone(), form)?;
            self.add_value(node, next, is_thorough)?;
        }

        if record.decided.unmigrated.is_some() {
            for reached in &before.old {
                let next = self.after(reached, event.clone(), OpForm::Old)?;
                if node.old.len() < VALUES_MAX
                    && !node.old.iter().any(|known| known.subsumes(&next))
                {
                    node.old.push(next);
                }
            }
        }

        self.findings.has_seen_effect = self.findings.has_seen_effect
            || first_difference(&before.answers, &node.answers).is_some();
        if is_thorough && matches!(event, Event::Apply(_)) {
            self.test_effect(before, record, &node.answers)?;
        }
        Ok(())
    }

    /// Returns the value after one more event.
    fn after(
        &self,
        reached: &ReachedValue,
        event: Event,
        form: OpForm,
    ) -> Result<ReachedValue, Failure> {
        let settled = match (&event, &reached.settled) {
            (Event::Settle(ts), earlier) => Some(merged(ts, earlier.as_ref().unwrap_or(ts))),
            (_, earlier) => earlier.clone(),
        };

        let path = reached.path.then(event.clone());
        let value =
            watch(&path, event.method(), || self.subject.value_after(&reached.value, &event, form));
        let value = value.map_err(|reason| self.failure(&path, reason))?;
        Ok(ReachedValue { value, path, settled, bytes: OnceCell::new() })
    }

    /// Compares a value with the others of its set. If it is new, checks its properties and adds it to the
    /// node. With `is_thorough`, even an equal value is queried and checked, because it can differ in a field
    /// that is neither stored nor compared.
    fn add_value(
        &mut self,
        node: &mut Node,
        reached: ReachedValue,
        is_thorough: bool,
    ) -> Result<(), Failure> {
        let is_known = node.values.iter().any(|known| known.subsumes(&reached));
        if is_known && !is_thorough {
            return Ok(());
        }

        self.compare_answers(node, &reached)?;
        if !is_known || self.findings.thorough_nodes <= AUDITED_NODES_MAX {
            self.audit(node, &reached)?;
        }
        self.check_value_properties(&reached)?;
        if is_known {
            return Ok(());
        }

        let values_max = if self.mode == Mode::Random { RANDOM_VALUES_MAX } else { VALUES_MAX };
        if node.values.len() < values_max {
            node.values.push(reached);
        } else if self.mode == Mode::Exhaustive {
            self.findings.notes.insert(
                "Some updates lead to more than 64 unequal values with equal answers. Further updates were \
                 tried only on 64 of them.",
            );
        }
        Ok(())
    }

    /// Fails if a value violates an `always` property, and notes the `sometimes` properties that it has.
    fn check_value_properties(&mut self, reached: &ReachedValue) -> Result<(), Failure> {
        for named @ (name, property) in &self.properties {
            match property {
                Property::Always(_) => self.check_property(named, reached)?,
                Property::Sometimes(holds)
                    if !self.findings.reached.contains(name)
                        && self.call(&reached.path, "a property", name, || {
                            holds(&reached.value)
                        })? =>
                {
                    self.findings.reached.insert(name.clone());
                }
                Property::Sometimes(_) | Property::Finally(_) | Property::Reference(_) => {}
            }
        }
        Ok(())
    }

    /// Fails if a value gives other answers than the node. The node's first value defines its answers.
    fn compare_answers(&self, node: &mut Node, reached: &ReachedValue) -> Result<(), Failure> {
        let answers = watch(&reached.path, "answer", || self.subject.answers(&reached.value));
        let answers = answers.map_err(|reason| self.failure(&reached.path, reason))?;
        let Some(first) = node.values.first() else {
            node.answers = answers;
            return Ok(());
        };
        if first_difference(&node.answers, &answers).is_none() {
            return Ok(());
        }

        let one = (first.path.events(), node.answers.clone());
        Err(Counterexample::from_different_answers(
            &self.subject,
            one,
            (reached.path.events(), answers),
        ))
    }

    /// Compares the stored data of a value with the first one of its set, as an audit does.
    ///
    /// The search continues after a difference, because a wrong answer in a longer history would tell more
    /// about the cause.
    fn audit(&mut self, node: &Node, reached: &ReachedValue) -> Result<(), Failure> {
        let Some(first) = node.values.first() else { return Ok(()) };
        let events = reached.path.events();
        let records = || events.iter().filter_map(Event::record);
        let shortest = self.findings.divergence.as_ref();
        if shortest.is_some_and(|known| known.updates.len() <= records().count()) {
            return Ok(());
        }

        let applied = records().fold(Timestamp::zero(1), |ts, record| merged(&ts, &record.ts));
        let expected = match node.digest.get() {
            Some(known) => *known,
            None => first.digest(&applied)?,
        };
        node.digest.get_or_init(|| expected);
        let (Some(expected), Some(found)) = (expected, reached.digest(&applied)?) else {
            self.findings.has_opted_out = true;
            return Ok(());
        };

        if expected.compare(&found) == DigestComparison::Different {
            let found = Counterexample::from_divergence(&self.subject, [first, reached]);
            self.findings.divergence = Some(found);
        }
        Ok(())
    }

    /// Adds the values after each record is settled, and after all of them are.
    fn settle(
        &mut self,
        history: &History,
        set: RecordSet,
        node: &mut Node,
    ) -> Result<(), Failure> {
        let each = history.records_in(set).map(|(_, record)| record.ts.clone());
        for ts in each.chain((set.count_ones() > 1).then(|| history.timestamp_of(set))) {
            for index in 0..node.values.len() {
                let before = &node.values[index];
                let settled = self.after(before, Event::Settle(ts.clone()), OpForm::Original)?;
                if !settled.has_same_data(before) {
                    self.findings.settles = true;
                    self.add_value(node, settled, /* is_thorough */ false)?;
                }
            }
        }
        Ok(())
    }

    /// Tests that the value and the answers survive their encoding.
    fn test_encoding(&mut self, node: &mut Node) -> Result<(), Failure> {
        let first = node.values[0].clone();
        let restarted = self.after(&first, Event::Restart, OpForm::Original)?;
        self.compare_answers(node, &restarted)?;

        let unstorable = |error| self.failure(&first.path, ReplayError::Unstorable(error));
        encoding::check_equal::<ErasedService, _>(&first.value, &restarted.value)
            .map_err(unstorable)?;
        for answer in &node.answers {
            encoding::encode_checked::<ErasedService, _>(answer).map_err(unstorable)?;
        }

        self.check_value_properties(&restarted)?;
        node.restarted = Some(restarted);
        Ok(())
    }

    /// Tests that the *fence*, the service's ordered no-op, changes no answer. The samples do not contain it,
    /// because only linearizable reads and leaders send it.
    fn test_fence(&self, history: &History, set: RecordSet, node: &Node) -> Result<(), Failure> {
        let Some(fence) = ErasedService::fence() else { return Ok(()) };
        let first = &node.values[0];
        let fence = Operation::new(fence, None, Order::Forced);
        let fence = Arc::new(fence.map_err(|reason| self.failure(&first.path, reason.into()))?);

        let prev = history.timestamp_of(set);
        let record = Arc::new(Record {
            id: RequestId::in_model(ClientId::LEADER.0, 0),
            origin: ReplicaId::SEQUENCER,
            ts: prev.with(ReplicaId::SEQUENCER, prev.ordered() + 1),
            prev,
            time_ms: 0,
            client_number: 0,
            issued_after_ms: None,
            sent: Arc::clone(&fence),
            decided: fence,
        });

        let next = self.after(first, Event::Apply(Arc::clone(&record)), OpForm::Original)?;
        let answers = watch(&next.path, "answer", || self.subject.answers(&next.value));
        let answers = answers.map_err(|reason| self.failure(&next.path, reason))?;
        self.test_effect(node, &record, &answers).map_err(|failure| {
            let run = (first.path.events(), node.answers.clone());
            Counterexample::find_nondeterminism(&self.subject, &run).unwrap_or(failure)
        })
    }

    /// Tests that a declined update changes no answer, and that subscribers would be notified of each answer
    /// that does change.
    fn test_effect(
        &self,
        before: &Node,
        record: &Arc<Record>,
        after: &[ErasedAnswer],
    ) -> Result<(), Failure> {
        let op = &record.decided.op;
        let path = before.values[0].path.then(Event::Apply(Arc::clone(record)));
        let is_declined = record.is_ordered() && reason_to_decline::<ErasedService>(op).is_some();

        for (query, (old, new)) in self.subject.queries.iter().zip(before.answers.iter().zip(after))
        {
            let (is_outside, concerns) = self.call(&path, "concerns", op, || {
                let read = ErasedService::keys_of_query(query);
                let is_outside = ErasedService::keys_of_update(op)
                    .into_iter()
                    .all(|changed| read.iter().all(|read| read.intersection(changed).is_none()));
                (is_outside, ErasedService::concerns(op, query))
            })?;

            let has_changed = !is_same(old, new);
            let mistake = match concerns {
                _ if is_declined && has_changed => Mistake::DeclinedEffect,
                Some(true) if is_outside => Mistake::Subscription,
                _ if has_changed && (is_outside || concerns == Some(false)) => {
                    Mistake::Subscription
                }
                _ => continue,
            };

            let observation = format!(
                "Before the last update, {query:?} answers {old:?}, and afterwards {new:?}."
            );
            return Err(Counterexample::new(mistake, &path.events(), vec![observation]).into());
        }
        Ok(())
    }

    /// Tests that a client of the earlier version gets the same answers before and after a migration.
    fn compare_versions(&self, old: &ReachedValue, new: &ReachedValue) -> Result<(), Failure> {
        let Some(migration) = self.subject.migration else { return Ok(()) };
        for query in &self.old_queries {
            let (before, after) = self.call(&new.path, "migrate_query", query, || {
                let before = self.subject.in_old_version(|| old.value.answer(query));
                let new_query = (migration.query)(query.clone());
                (before, new_query.and_then(|query| (migration.answer)(new.value.answer(&query))))
            })?;

            if let Some(after) = after.filter(|after| !is_same(&before, after)) {
                let observation = format!(
                    "An old client gets {before:?} for {query:?} before the upgrade, and {after:?} \
                     afterwards."
                );
                let events = new.path.events();
                return Err(
                    Counterexample::new(Mistake::Migration, &events, vec![observation]).into()
                );
            }
        }
        Ok(())
    }
}

/// Returns the step in which a replica with the records of `set` gets a further one.
fn event_after(history: &History, set: RecordSet, record: &Arc<Record>) -> Event {
    let record = Arc::clone(record);
    if history.has_update(set, record.id) { Event::Duplicate(record) } else { Event::Apply(record) }
}
