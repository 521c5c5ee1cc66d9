//! Computes and judges all values that a replica can have after a set of records.
//!
//! The protocol guarantees that a replica applies each update once, after its dependencies. So the values of
//! a set follow from those of each smaller set that lacks one last record. They depend on no other record, so
//! all histories share them.

use super::{
    Failure,
    counterexample::{Counterexample, Mistake},
    history::{History, Operation, Record, Set, merged},
    properties::{self, Named},
    replay::{Event, Form, Path, ReplayError, Subject, first_difference, is_same},
    watchdog::watch,
};
use chinwag_proto::{
    ClientId, Order, Property, ReplicaId, RequestId, Service, ServicePanic, Timestamp, encoding,
    reason_to_decline,
};
use chinwag_reflect::{
    DigestComparison, ValueDigest,
    erased::{ErasedAnswer, ErasedQuery, ErasedService},
};
use std::{
    cell::{OnceCell, RefCell},
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    rc::Rc,
    sync::Arc,
};

/// Maximum number of sets whose values are kept. They are computed again if they are needed later.
const NODES_MAX: usize = 40_000;

/// Maximum number of further sets that have only one value. Such a value is cheap to compute again, and a
/// search is fastest if these few stay in the cache of the processor.
const RECENT_MAX: usize = 200;

/// Maximum number of sets that are remembered to have only one value. They take up to 36 MiB.
const CONFLUENT_MAX: usize = 3_500_000;

/// Maximum number of unequal values with equal answers that are continued for one set.
const VARIANTS_MAX: usize = 64;

/// The same limit if only some orders are tried.
const RANDOM_VARIANTS_MAX: usize = 3;

/// Sets with up to this number of records get the slow tests: storage, decoded operations and subscriptions.
const THOROUGH_RECORDS_MAX: u32 = 3;

/// Maximum number of sets that get these tests in one exhaustive search.
const THOROUGH_NODES_MAX: u64 = 10_000;

/// In this number of the first such sets, even equal values are audited, because `==` can ignore a stored
/// field. Unequal values are always audited.
const AUDITED_NODES_MAX: u64 = 300;

/// One step of a random history in this number gets these tests, which cost more than all others together.
const THOROUGH_ONE_IN: u64 = 6;

/// Random histories are searched for needless dependencies up to this length.
const DEPENDENCY_RECORDS_MAX: usize = 5;

/// The number of the first values, which are computed again after the clock has moved.
const EARLY_VALUES: usize = 300;

/// The values of all sets so far, in one search.
pub struct Values {
    pub subject: Subject,
    properties: Vec<Named>,
    /// The queries of the earlier version.
    pub old_queries: Vec<ErasedQuery>,
    pub thorough_nodes_max: u64,
    mode: Mode,
    nodes: HashMap<u64, Rc<Node>>,
    /// The sets for which all orders have led to the same value. One order is enough to compute it again.
    confluent: HashSet<u64>,
    /// The latest values of confluent sets. `nodes` has those of the other sets.
    recent: HashMap<u64, Rc<Node>>,
    /// Whether [`Service::settled`] has ever changed a value. Otherwise large sets do not call it.
    settles: bool,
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

/// The knowledge from a search that does not end it.
#[derive(Default)]
pub struct Findings {
    /// The number of computed sets.
    pub nodes: u64,
    pub thorough_nodes: u64,
    /// The names of the properties with `sometimes` that a value has had.
    pub reached: BTreeSet<String>,
    /// Whether any update has changed an answer.
    pub has_seen_effect: bool,
    pub early: Vec<(Path, Vec<ErasedAnswer>)>,
    /// The sequences of kinds of operations in the sets with the slow tests. `early` has a value for each,
    /// because the first values lack an operation that needs an earlier one.
    early_kinds: BTreeSet<Vec<String>>,
    /// The shortest example of replicas that give equal answers, but store different data.
    pub divergence: Option<Counterexample>,
    pub notes: BTreeSet<&'static str>,
    /// The shortest example for each needless dependency of the answers, with its length.
    pub dependencies: BTreeMap<&'static str, (usize, String)>,
}

/// The values after one set of records.
#[derive(Default)]
pub struct Node {
    /// At least one. All have the same answers.
    pub variants: Vec<Variant>,
    /// The values of the earlier version, if all records belong to it.
    pub old: Vec<Variant>,
    pub answers: Vec<ErasedAnswer>,
    /// The digest of the first value, unless the service opts out of audits.
    digest: OnceCell<Option<ValueDigest>>,
    /// The first value after a restart, if the set has got the slow tests.
    restarted: Option<Variant>,
    /// The operations of a client that sees this value, by its number.
    pub operations: RefCell<BTreeMap<u64, Arc<[Arc<Operation>]>>>,
}

#[derive(Clone)]
pub struct Variant {
    pub value: ErasedService,
    pub path: Path,
    /// The updates that were reported as settled.
    settled: Option<Timestamp>,
}

impl Variant {
    /// Returns whether a replica with this value can still get a record. It has all settled ones already.
    fn may_get(&self, record: &Record) -> bool {
        self.settled.as_ref().is_none_or(|settled| !settled.covers(&record.ts))
    }

    /// Returns whether all continuations of another value are also continuations of this one.
    fn includes(&self, other: &Self) -> bool {
        let is_less_settled = match (&self.settled, &other.settled) {
            (None, _) => true,
            (Some(own), other) => other.as_ref().is_some_and(|other| other.covers(own)),
        };
        is_less_settled && is_same(&self.value, &other.value)
    }
}

impl Values {
    pub fn new(subject: Subject, properties: Vec<Named>) -> Self {
        Self {
            subject,
            properties,
            old_queries: Vec::new(),
            thorough_nodes_max: THOROUGH_NODES_MAX,
            mode: Mode::Exhaustive,
            nodes: HashMap::new(),
            confluent: HashSet::new(),
            recent: HashMap::new(),
            settles: false,
            findings: Findings::default(),
        }
    }

    /// Forgets all values, and continues in this mode.
    pub fn restart(&mut self, mode: Mode) {
        self.mode = mode;
        self.nodes.clear();
        self.confluent.clear();
        self.recent.clear();
    }

    /// Judges the values after all records of a history, and after each part of them.
    pub fn judge(&mut self, history: &History, is_complete: bool) -> Result<(), Failure> {
        if self.nodes.len() > NODES_MAX {
            self.nodes.clear();
        }
        if self.recent.len() > RECENT_MAX {
            self.recent.clear();
        }
        let node = self.node(history, history.all())?;
        if !is_complete {
            return Ok(());
        }
        let first = &node.variants[0];
        for named in &self.properties {
            if matches!(named.1, Property::Finally(_) | Property::Reference(_)) {
                self.require(named, first)?;
            }
        }
        if self.mode == Mode::Random
            && self.subject.migration.is_none()
            && history.len() <= DEPENDENCY_RECORDS_MAX
        {
            let found =
                properties::needless_dependency(&self.subject, &first.path.events(), &node.answers);
            if let Some((cause, example)) = found {
                let shortest =
                    self.findings.dependencies.entry(cause).or_insert((usize::MAX, String::new()));
                *shortest = (history.len(), example).min(shortest.clone());
            }
        }
        Ok(())
    }

    /// Fails if a value violates a property.
    fn require(&self, named: &Named, Variant { value, path, .. }: &Variant) -> Result<(), Failure> {
        let events =
            if matches!(named.1, Property::Always(_)) { Vec::new() } else { path.events() };
        let judge = || properties::violation(&self.subject, named, value, &events);
        match self.call(path, "a property", &named.0, judge)? {
            Some(violation) => Err(Counterexample::of_property(
                &self.subject,
                named,
                value,
                &path.events(),
                violation,
            )),
            None => Ok(()),
        }
    }

    /// Returns the values after a set that has the dependencies of each of its records.
    pub fn node(&mut self, history: &History, set: Set) -> Result<Rc<Node>, Failure> {
        let key = history.key_of(set);
        if let Some(node) = self.recent.get(&key).or_else(|| self.nodes.get(&key)) {
            return Ok(Rc::clone(node));
        }
        let node = Rc::new(if self.confluent.contains(&key) {
            self.in_one_order(history, set)?
        } else {
            self.in_all_orders(history, set, key)?
        });
        let kept = if self.confluent.contains(&key) { &mut self.recent } else { &mut self.nodes };
        kept.insert(key, Rc::clone(&node));
        Ok(node)
    }

    /// Computes the only value of a set again, if possible from a value that is still kept.
    fn in_one_order(&mut self, history: &History, set: Set) -> Result<Node, Failure> {
        let last_ones = || history.members(history.last_ones(set)).rev();
        let is_kept = |(bit, _): &(Set, _)| self.recent.contains_key(&history.key_of(set & !bit));
        let last = last_ones().find(is_kept).or_else(|| last_ones().next());
        let (bit, record) = last.expect("the empty set does not count as confluent");
        let before = self.node(history, set & !bit)?;
        let mut node = Node::default();
        self.continue_with(&before, &event_after(history, set & !bit, record), &mut node, false)?;
        Ok(node)
    }

    /// Computes and compares the values of a set, with each record that can be its last one.
    fn in_all_orders(&mut self, history: &History, set: Set, key: u64) -> Result<Node, Failure> {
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
            self.begin(&mut node)?;
        }
        // The latest record comes first, so that the first value has the updates in their natural order.
        for (bit, record) in history.members(self.last_ones(history, set, key)).rev() {
            let before = self.node(history, set & !bit)?;
            let event = event_after(history, set & !bit, record);
            self.continue_with(&before, &event, &mut node, is_thorough)?;
        }
        for index in 0..node.old.len() {
            let migrated = self.after(&node.old[index], Event::Migrate, Form::Old)?;
            self.compare_versions(&node.old[index], &migrated)?;
            self.admit(&mut node, migrated, is_thorough)?;
        }
        if self.settles || is_thorough {
            self.settle(history, set, &mut node)?;
        }
        if is_thorough {
            self.test_thoroughly(&mut node)?;
            self.test_fence(history, set, &node)?;
        }
        let kinds = history.members(set).map(|(_, record)| record.decided.kind.clone());
        let has_new_kinds =
            is_thorough && is_exhaustive && self.findings.early_kinds.insert(kinds.collect());
        if has_new_kinds || self.findings.early.len() < EARLY_VALUES {
            self.findings.early.push((node.variants[0].path.clone(), node.answers.clone()));
        }
        let has_one_value = is_exhaustive && node.variants.len() == 1 && node.old.is_empty();
        if has_one_value && set != 0 && !is_thorough && self.confluent.len() < CONFLUENT_MAX {
            self.confluent.insert(key);
        }
        Ok(node)
    }

    /// Calls the service or the samples with the value of a path. A panic is a counterexample.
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

    pub fn failure(&self, path: &Path, trouble: ReplayError) -> Failure {
        Counterexample::of_trouble(&self.subject, &path.events(), trouble)
    }

    fn last_ones(&self, history: &History, set: Set, key: u64) -> Set {
        let all = history.last_ones(set);
        if self.mode != Mode::Random || set == history.all() || all == 0 {
            return all;
        }
        let chosen = key % u64::from(all.count_ones());
        history.members(all).nth(chosen as usize).map_or(all, |(bit, _)| bit)
    }

    fn begin(&mut self, node: &mut Node) -> Result<(), Failure> {
        let path = Path::default();
        let start = |form| {
            let value = watch(&path, "default", || self.subject.start(form))
                .map_err(|reason| self.failure(&path, reason))?;
            Ok::<_, Failure>(Variant { value, path: path.clone(), settled: None })
        };
        if self.subject.migration.is_some() {
            node.old.push(start(Form::Old)?);
        }
        let first = start(Form::Original)?;
        self.admit(node, first, true)
    }

    /// Adds the values that follow from those of a smaller set.
    fn continue_with(
        &mut self,
        before: &Node,
        event: &Event,
        node: &mut Node,
        is_thorough: bool,
    ) -> Result<(), Failure> {
        let record = event.record().expect("a set grows by a record");
        let form = if is_thorough { Form::Decoded } else { Form::Original };
        let restarted = if is_thorough { before.restarted.as_ref() } else { None };
        for variant in before.variants.iter().chain(restarted).filter(|v| v.may_get(record)) {
            let next = self.after(variant, event.clone(), form)?;
            self.admit(node, next, is_thorough)?;
        }
        if record.decided.old.is_some() {
            for variant in &before.old {
                let next = self.after(variant, event.clone(), Form::Old)?;
                if node.old.len() < VARIANTS_MAX
                    && !node.old.iter().any(|known| known.includes(&next))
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

    fn after(&self, variant: &Variant, event: Event, form: Form) -> Result<Variant, Failure> {
        let settled = match (&event, &variant.settled) {
            (Event::Settle(ts), earlier) => Some(merged(ts, earlier.as_ref().unwrap_or(ts))),
            (_, earlier) => earlier.clone(),
        };
        let path = variant.path.then(event.clone());
        let value =
            watch(&path, event.method(), || self.subject.after(&variant.value, &event, form));
        let value = value.map_err(|reason| self.failure(&path, reason))?;
        Ok(Variant { value, path, settled })
    }

    /// Compares a value with the others of its set, and judges it if it is new. With `is_thorough`, it also
    /// asks an equal value, because `==` can ignore a field.
    fn admit(
        &mut self,
        node: &mut Node,
        variant: Variant,
        is_thorough: bool,
    ) -> Result<(), Failure> {
        let is_known = node.variants.iter().any(|known| known.includes(&variant));
        if is_known && !is_thorough {
            return Ok(());
        }
        self.compare(node, &variant)?;
        if !is_known || self.findings.thorough_nodes <= AUDITED_NODES_MAX {
            self.audit(node, &variant);
        }
        if is_known {
            return Ok(());
        }
        for named @ (name, property) in &self.properties {
            match property {
                Property::Always(_) => self.require(named, &variant)?,
                Property::Sometimes(holds)
                    if !self.findings.reached.contains(name)
                        && self.call(&variant.path, "a property", name, || {
                            holds(&variant.value)
                        })? =>
                {
                    self.findings.reached.insert(name.clone());
                }
                Property::Sometimes(_) | Property::Finally(_) | Property::Reference(_) => {}
            }
        }
        let variants_max =
            if self.mode == Mode::Random { RANDOM_VARIANTS_MAX } else { VARIANTS_MAX };
        if node.variants.len() < variants_max {
            node.variants.push(variant);
        } else if self.mode == Mode::Exhaustive {
            self.findings.notes.insert(
                "Some updates lead to more than 64 unequal values with equal answers. Further updates were \
                 tried only on 64 of them.",
            );
        }
        Ok(())
    }

    fn compare(&self, node: &mut Node, variant: &Variant) -> Result<(), Failure> {
        let answers = watch(&variant.path, "answer", || self.subject.answers(&variant.value));
        let answers = answers.map_err(|reason| self.failure(&variant.path, reason))?;
        let Some(first) = node.variants.first() else {
            node.answers = answers;
            return Ok(());
        };
        if first_difference(&node.answers, &answers).is_none() {
            return Ok(());
        }
        let one = (first.path.events(), node.answers.clone());
        Err(Counterexample::of_difference(&self.subject, one, (variant.path.events(), answers)))
    }

    /// Compares the stored data of a value with the first one of its set, as an audit does.
    ///
    /// The search continues after a difference, because a wrong answer in a longer history would tell more
    /// about the cause.
    fn audit(&mut self, node: &Node, variant: &Variant) {
        let Some(first) = node.variants.first() else { return };
        let events = variant.path.events();
        let records = || events.iter().filter_map(Event::record);
        let shortest = &mut self.findings.divergence;
        if shortest.as_ref().is_some_and(|known| known.updates.len() <= records().count()) {
            return;
        }

        let applied = records().fold(Timestamp::zero(1), |ts, record| merged(&ts, &record.ts));
        let digest = |Variant { value, path, .. }: &Variant| {
            watch(path, "comparable", || value.digest(&applied).ok().flatten())
        };
        if let Some(expected) = node.digest.get_or_init(|| digest(first))
            && let Some(found) = digest(variant)
            && expected.compare(&found) == DigestComparison::Different
        {
            *shortest = Some(Counterexample::of_divergence(&self.subject, [first, variant]));
        }
    }

    /// Adds the values after each record is settled, and after all of them are.
    fn settle(&mut self, history: &History, set: Set, node: &mut Node) -> Result<(), Failure> {
        let each = history.members(set).map(|(_, record)| record.ts.clone());
        for ts in each.chain((set.count_ones() > 1).then(|| history.timestamp_of(set))) {
            for index in 0..node.variants.len() {
                let before = &node.variants[index];
                let settled = self.after(before, Event::Settle(ts.clone()), Form::Original)?;
                if !is_same(&settled.value, &before.value) {
                    self.settles = true;
                    self.admit(node, settled, false)?;
                }
            }
        }
        Ok(())
    }

    /// Tests that the value and the answers survive their encoding.
    fn test_thoroughly(&self, node: &mut Node) -> Result<(), Failure> {
        let first = node.variants[0].clone();
        let restarted = self.after(&first, Event::Restart, Form::Original)?;
        self.compare(node, &restarted)?;
        let unstorable = |error| self.failure(&first.path, ReplayError::Unstorable(error));
        encoding::check_equal::<ErasedService, _>(&first.value, &restarted.value)
            .map_err(unstorable)?;
        for answer in &node.answers {
            encoding::encode_checked::<ErasedService, _>(answer).map_err(unstorable)?;
        }
        node.restarted = Some(restarted);
        Ok(())
    }

    /// Tests that the fence changes no answer. Fresh reads and leaders send it, so the samples lack it.
    fn test_fence(&self, history: &History, set: Set, node: &Node) -> Result<(), Failure> {
        let Some(fence) = ErasedService::fence() else { return Ok(()) };
        let first = &node.variants[0];
        let fence = Operation::new(fence, None, Order::Forced);
        let fence = Arc::new(fence.map_err(|reason| self.failure(&first.path, reason.into()))?);
        let prev = history.timestamp_of(set);
        let record = Arc::new(Record {
            id: RequestId::in_model(ClientId::LEADER.0, 0),
            origin: ReplicaId::SEQUENCER,
            ts: prev.with(ReplicaId::SEQUENCER, prev.ordered() + 1),
            prev,
            time_ms: 0,
            author: 0,
            pause_ms: None,
            sent: Arc::clone(&fence),
            decided: fence,
        });
        let next = self.after(first, Event::Apply(Arc::clone(&record)), Form::Original)?;
        let answers = watch(&next.path, "answer", || self.subject.answers(&next.value));
        let answers = answers.map_err(|reason| self.failure(&next.path, reason))?;
        self.test_effect(node, &record, &answers).map_err(|failure| {
            let run = (first.path.events(), node.answers.clone());
            Counterexample::of_chance(&self.subject, &run).unwrap_or(failure)
        })
    }

    /// Tests the promises about the answers that an update cannot change.
    fn test_effect(
        &self,
        before: &Node,
        record: &Arc<Record>,
        after: &[ErasedAnswer],
    ) -> Result<(), Failure> {
        let op = &record.decided.op;
        let path = before.variants[0].path.then(Event::Apply(Arc::clone(record)));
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
            let seen = format!(
                "Before the last update, {query:?} answers {old:?}, and afterwards {new:?}."
            );
            return Err(Counterexample::new(mistake, &path.events(), vec![seen]).into());
        }
        Ok(())
    }

    /// Tests that a client of the earlier version gets the same answers before and after a migration.
    fn compare_versions(&self, old: &Variant, new: &Variant) -> Result<(), Failure> {
        let Some(migration) = self.subject.migration else { return Ok(()) };
        for query in &self.old_queries {
            let (before, after) = self.call(&new.path, "migrate_query", query, || {
                let before = self.subject.in_old_version(|| old.value.answer(query));
                let new_query = (migration.query)(query.clone());
                (before, new_query.and_then(|query| (migration.answer)(new.value.answer(&query))))
            })?;
            if let Some(after) = after.filter(|after| !is_same(&before, after)) {
                let seen = format!(
                    "An old client gets {before:?} for {query:?} before the upgrade, and {after:?} \
                     afterwards."
                );
                return Err(Counterexample::new(
                    Mistake::Migration,
                    &new.path.events(),
                    vec![seen],
                )
                .into());
            }
        }
        Ok(())
    }
}

/// Returns the step in which a replica with the records of `set` gets a further one.
fn event_after(history: &History, set: Set, record: &Arc<Record>) -> Event {
    let record = Arc::clone(record);
    if history.has_update(set, record.id) { Event::Repeat(record) } else { Event::Apply(record) }
}
