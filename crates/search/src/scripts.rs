//! The records that can follow a history: any sampled operation of any client, or the next request of a
//! model. Also makes and tests the decisions on ordered updates.

use super::{
    Failure,
    counterexample::{Counterexample, Mistake},
    history::{History, Operation, Record, View, merged},
    replay::{Event, Path, ReplayError, is_same},
    values::{Node, Values, Variant},
};
use chinwag_proto::{
    Model, Order, ReplicaId, Request, RequestId, Samples, Service, ServicePanic, Timestamp,
    encoding, reason_to_decline, validate,
};
use chinwag_reflect::erased::{ErasedOp, ErasedService};
use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

/// The time of the first record of each replica, in the year 2001. So two updates can have the same time, and
/// an update can be older than its dependencies.
const FIRST_TIME_MS: u64 = 1_000_000_000_000;

/// The pauses between the generated records of a replica, in turn. The second one has 1,000 days, so that
/// even a short script has updates on both sides of a time limit of the service.
const PAUSES_MS: [u64; 4] = [1_000, 86_400_000_000, 1, 3_600_000];

/// The pause between two requests of a client in a model.
const MODEL_PAUSE_MS: u64 = 1_000;

/// The client of a generated ordered update has this number plus the position.
const ORDERED_CLIENTS: u64 = 100;

/// The times of the ticks that a leader can make, in milliseconds. The long one stands for many ticks,
/// because a history has too few records to reach a deadline second by second.
const TICKS_MS: [u64; 2] = [1_000, 86_400_000];

/// Makes the records of one search.
pub struct Scripts {
    pub values: Values,
    source: Source,
    /// Maximum number of repetitions in a history.
    pub repetitions_max: usize,
    pub decisions: Decisions,
    /// The kinds of causal operations that `decide` has accepted unchanged.
    accepted_causal: BTreeSet<String>,
}

enum Source {
    /// The samples, and those of the earlier version.
    Generated(Samples<ErasedService>, Option<Box<Samples<ErasedService>>>),
    /// The updates of each client of a model.
    Fixed(Vec<Vec<Planned>>),
}

/// An update of a model.
struct Planned {
    id: RequestId,
    operation: Rc<Operation>,
    /// Whether the client reads directly before the update.
    follows_query: bool,
    is_independent: bool,
}

/// The knowledge about ordered updates that can be judged only after the search.
#[derive(Default)]
pub struct Decisions {
    /// The names of the variants that clients send.
    pub sent_kinds: BTreeSet<String>,
    /// For each variant that `decide` makes and that a client could send: a run with such a decision.
    pub sendable: BTreeMap<String, Path>,
    /// A run with a declined update.
    pub declined: Option<Path>,
    pub has_accepted: bool,
}

/// The parts of a record that its client chooses.
struct Sent<'a> {
    id: RequestId,
    time_ms: u64,
    prev: &'a Timestamp,
    operation: &'a Rc<Operation>,
}

impl Scripts {
    pub fn generated(
        values: Values,
        samples: Samples<ErasedService>,
        old: Option<Samples<ErasedService>>,
    ) -> Self {
        let source = Source::Generated(samples, old.map(Box::new));
        Self::new(values, source)
    }

    pub fn fixed(values: Values, model: &Model<ErasedService>) -> Result<Self, Failure> {
        let mut scripts = Self::new(values, Source::Fixed(Vec::new()));
        let mut clients = Vec::new();
        for (client, requests) in (0..).zip(&model.clients) {
            let mut updates = Vec::new();
            let mut follows_query = false;
            for (number, request) in (0..).zip(requests) {
                if let Request::Update(op) | Request::Independent(op) = request {
                    let operation = scripts.sendable(&Path::default(), op.clone(), None)?;
                    let is_independent =
                        matches!(request, Request::Independent(_)) && !follows_query;
                    let id = RequestId::in_model(client, number);
                    updates.push(Planned { id, operation, follows_query, is_independent });
                }
                follows_query = matches!(request, Request::Query(_));
            }
            clients.push(updates);
        }
        scripts.source = Source::Fixed(clients);
        Ok(scripts)
    }

    fn new(values: Values, source: Source) -> Self {
        let decisions = Decisions::default();
        Self { values, source, repetitions_max: 1, decisions, accepted_causal: BTreeSet::new() }
    }

    /// Returns the number of updates in a model.
    pub fn planned_updates(&self) -> Option<usize> {
        match &self.source {
            Source::Generated(..) => None,
            Source::Fixed(clients) => Some(clients.iter().map(Vec::len).sum()),
        }
    }

    /// Returns all records that can be made next, if clients and leaders see one of these views.
    pub fn next_records(
        &mut self,
        history: &History,
        views: &[View],
    ) -> Result<Vec<Record>, Failure> {
        let mut records = Vec::new();
        match &self.source {
            Source::Generated(..) => {
                for view in views {
                    self.add_generated(history, view, views, &mut records)?;
                    self.add_ticks(history, view, &mut records)?;
                }
            }
            Source::Fixed(clients) => {
                let mut next = Vec::new();
                for updates in clients {
                    let is_due = |update: &&Planned| !history.has_update(history.all(), update.id);
                    let Some(update) = updates.iter().find(is_due) else { continue };
                    for prev in dependencies_of(update, history, views) {
                        next.push((update.id, prev, Rc::clone(&update.operation)));
                    }
                }
                for (id, prev, operation) in &next {
                    let time_ms = FIRST_TIME_MS + MODEL_PAUSE_MS * id.serial.number;
                    let sent = Sent { id: *id, time_ms, prev, operation };
                    if operation.order == Order::Causal {
                        records.extend(history.origins().map(|at| causal(history, at, &sent)));
                    } else {
                        self.add_ordered(history, views, &sent, &mut records)?;
                    }
                }
            }
        }
        if history.len() - history.updates().count() < self.repetitions_max {
            records.extend(repetitions(history));
        }
        Ok(records)
    }

    /// Adds the records of a new client that has read one view.
    fn add_generated(
        &mut self,
        history: &History,
        view: &View,
        views: &[View],
        records: &mut Vec<Record>,
    ) -> Result<(), Failure> {
        let node = self.values.node(history, view.set)?;
        for origin in history.origins().chain([ReplicaId::SEQUENCER]) {
            let is_ordered = origin == ReplicaId::SEQUENCER;
            let earlier = history.next_number(origin) - 1;
            // The client follows from the place of the record, so that equal histories have equal clients.
            let replicas = history.zero().len() as u64;
            let client = if is_ordered {
                ORDERED_CLIENTS + earlier
            } else {
                earlier * replicas + u64::from(origin.0)
            };
            let id = RequestId::in_model(client, 0);
            for operation in self.operations(&node, client)?.iter() {
                let sent = Sent { id, time_ms: time_ms(earlier), prev: &view.ts, operation };
                match (operation.order == Order::Causal, is_ordered) {
                    (true, false) => records.push(causal(history, origin, &sent)),
                    (false, true) => self.add_ordered(history, views, &sent, records)?,
                    (true, true) | (false, false) => {}
                }
            }
        }
        Ok(())
    }

    /// Returns the operations of a client of either version that sees a value.
    fn operations(&mut self, node: &Node, client: u64) -> Result<Rc<[Rc<Operation>]>, Failure> {
        let Source::Generated(samples, old_samples) = &self.source else { return Ok(Rc::new([])) };
        let needs_client = samples.needs_client || old_samples.iter().any(|old| old.needs_client);
        let client = if needs_client { client } else { 0 };
        if let Some(known) = node.operations.borrow().get(&client) {
            return Ok(Rc::clone(known));
        }
        let list = |samples: &Samples<ErasedService>, Variant { value, path, .. }: &Variant| {
            let Some(list) = &samples.operations else { return Ok(Vec::new()) };
            self.values.call(path, "operations", value, || list(value, client))
        };
        let new = list(samples, &node.variants[0])?;
        let old =
            old_samples.as_ref().zip(node.old.first()).map(|(samples, old)| list(samples, old));
        let old = old.transpose()?.unwrap_or_default();
        let path = &node.variants[0].path;
        let mut operations = Vec::new();
        for op in old {
            operations.push(self.sendable(path, self.migrated(path, &op)?, Some(op))?);
        }
        for op in new {
            let operation = self.sendable(path, op, None)?;
            if operation.order == Order::Causal {
                self.test_causal(&node.variants[0], &operation)?;
            }
            operations.push(operation);
        }
        let operations: Rc<[_]> = operations.into();
        node.operations.borrow_mut().insert(client, Rc::clone(&operations));
        Ok(operations)
    }

    fn migrated(&self, path: &Path, old: &ErasedOp) -> Result<ErasedOp, Failure> {
        let migration = self.values.subject.migration.expect("only its search has old operations");
        self.values.call(path, "migrate_op", old, || (migration.op)(old.clone()))
    }

    /// Checks that a client can send an operation.
    fn sendable(
        &mut self,
        path: &Path,
        op: ErasedOp,
        old: Option<ErasedOp>,
    ) -> Result<Rc<Operation>, Failure> {
        if let (Err(reason), None) = (validate::<ErasedService>(&op), &old) {
            return Err(Failure::Description(format!(
                "no client can send the sample {op:?}: {reason}"
            )));
        }
        let order = self.values.call(path, "order", &op, || ErasedService::order(&op))?;
        if order == Order::Immediate && ErasedService::fence().is_none() {
            return Err(Failure::Description(format!(
                "{op:?} is immediate, so the service must implement `Service::fence`. Without it, one \
                 unreachable replica would block all updates"
            )));
        }
        let operation = self.storable(path, op, old, order)?;
        self.decisions.sent_kinds.insert(operation.kind.clone());
        Ok(operation)
    }

    fn storable(
        &self,
        path: &Path,
        op: ErasedOp,
        old: Option<ErasedOp>,
        order: Order,
    ) -> Result<Rc<Operation>, Failure> {
        let stored = encoding::check_request::<ErasedService, _>(&op);
        let operation = stored.and_then(|()| Operation::new(op, old, order));
        operation
            .map(Rc::new)
            .map_err(|reason| self.values.failure(path, ReplayError::Unstorable(reason)))
    }

    // ---- ordered updates ----

    /// Fails if `decide` has a rule for a causal operation, because no replica would use this rule. It may
    /// panic for such an operation or always decline it, as the last arm of a `match` does.
    fn test_causal(&mut self, seen: &Variant, operation: &Operation) -> Result<(), Failure> {
        let Operation { op, kind, .. } = operation;
        let Ok(decided) = ServicePanic::catch("decide", op, || seen.value.decide(&[], op)) else {
            return Ok(());
        };
        if is_same(&decided, op) {
            self.accepted_causal.insert(kind.clone());
            return Ok(());
        }
        let has_rule = if reason_to_decline::<ErasedService>(&decided).is_some() {
            self.accepted_causal.contains(kind)
        } else {
            validate::<ErasedService>(&decided).is_err()
        };
        if !has_rule {
            return Ok(());
        }
        let lines = vec![format!("{op:?} is causal, but `decide` would turn it into {decided:?}.")];
        Err(Counterexample::new(Mistake::UnusedDecision, &seen.path.events(), lines).into())
    }

    /// Adds the record of an ordered update for each value by which a leader can decide it.
    fn add_ordered(
        &mut self,
        history: &History,
        views: &[View],
        sent: &Sent<'_>,
        records: &mut Vec<Record>,
    ) -> Result<(), Failure> {
        let ordered: Vec<_> = history.records().filter(|record| record.is_ordered()).collect();
        let needed = match (sent.operation.order, ordered.last()) {
            (Order::Immediate, _) => history.timestamp_of(history.all()),
            (_, Some(last)) => merged(sent.prev, &last.ts),
            (_, None) => sent.prev.clone(),
        };
        let mut tried = BTreeSet::new();
        for view in views {
            let leader = history.view_from(merged(&view.ts, &needed));
            if tried.insert(leader.set) {
                records.push(self.decide(history, &leader, &[], sent)?);
            }
        }
        // Forced updates can share a proposal. The leader then decides all of them by the same value.
        for first in (0..ordered.len()).rev() {
            let proposal = &ordered[first..];
            let leader = history.view_from(proposal[0].prev.clone());
            let has_same_value = |record: &&Rc<Record>| {
                // A tick, which has no time of day, is alone in its proposal.
                record.time_ms > 0
                    && record.sent.order == Order::Forced
                    && record.prev.counts().eq(leader.ts.counts())
            };
            if sent.operation.order != Order::Forced
                || !proposal.iter().all(has_same_value)
                || !leader.ts.covers(sent.prev)
            {
                continue;
            }
            let record = self.decide(history, &leader, proposal, sent)?;
            self.test_proposal(history, &leader, proposal, sent, &record)?;
            records.push(record);
        }
        Ok(())
    }

    /// Adds the ticks of a leader with this view, if that has all ordered updates and a deadline.
    fn add_ticks(
        &mut self,
        history: &History,
        leader: &View,
        records: &mut Vec<Record>,
    ) -> Result<(), Failure> {
        let position = history.next_number(ReplicaId::SEQUENCER);
        if leader.ts.ordered() + 1 < position {
            return Ok(());
        }
        let node = self.values.node(history, leader.set)?;
        let Variant { value, path, .. } = &node.variants[0];
        for elapsed_ms in TICKS_MS {
            let tick = self.values.call(path, "tick", &elapsed_ms, || value.tick(elapsed_ms))?;
            let Some(op) = tick else { continue };
            if self.values.call(path, "order", &op, || ErasedService::order(&op))? != Order::Forced
            {
                return Err(Failure::Description(format!(
                    "the tick {op:?} is not forced. Return `Order::Forced` for it from `Service::order`"
                )));
            }
            if validate::<ErasedService>(&op).is_ok() {
                return Err(Failure::Description(format!(
                    "a client could send the tick {op:?}, and so end every deadline. Return `true` for it \
                     from `Service::is_decision`"
                )));
            }
            let operation = self.storable(path, op, None, Order::Forced)?;
            // Random histories choose among these kinds.
            self.decisions.sent_kinds.insert(operation.kind.clone());
            records.push(Record {
                id: RequestId::in_model(ORDERED_CLIENTS + position - 1, 0),
                origin: ReplicaId::SEQUENCER,
                prev: leader.ts.clone(),
                ts: leader.ts.with(ReplicaId::SEQUENCER, position),
                time_ms: 0,
                sent: Rc::clone(&operation),
                decided: operation,
            });
        }
        Ok(())
    }

    /// Returns the record that a leader makes, after these earlier records of its proposal.
    fn decide(
        &mut self,
        history: &History,
        leader: &View,
        proposal: &[&Rc<Record>],
        sent: &Sent<'_>,
    ) -> Result<Record, Failure> {
        let node = self.values.node(history, leader.set)?;
        let Variant { value, path, .. } = &node.variants[0];
        let Operation { op, old, order, .. } = &**sent.operation;
        let old_so_far: Option<Vec<_>> = proposal.iter().map(|r| r.decided.old.clone()).collect();
        let decided = if let (Some(op), Some(so_far), Some(leader)) =
            (old, old_so_far, node.old.first())
        {
            let decide = || self.values.subject.in_old_version(|| leader.value.decide(&so_far, op));
            let decided = self.values.call(path, "decide", op, decide)?;
            self.storable(path, self.migrated(path, &decided)?, Some(decided), *order)?
        } else {
            let so_far: Vec<_> = proposal.iter().map(|record| record.decided.op.clone()).collect();
            let decided = self.values.call(path, "decide", op, || value.decide(&so_far, op))?;
            if decided == *op && old.is_none() {
                Rc::clone(sent.operation)
            } else {
                self.storable(path, decided, None, *order)?
            }
        };
        let position = history.next_number(ReplicaId::SEQUENCER);
        let prev = leader.ts.with(ReplicaId::SEQUENCER, position - 1);
        let record = Record {
            id: sent.id,
            origin: ReplicaId::SEQUENCER,
            ts: prev.with(ReplicaId::SEQUENCER, position),
            prev,
            time_ms: sent.time_ms,
            sent: Rc::clone(sent.operation),
            decided,
        };
        if proposal.is_empty() {
            self.note_decision(path, &record)?;
        }
        Ok(record)
    }

    fn note_decision(&mut self, before: &Path, record: &Record) -> Result<(), Failure> {
        let op = &record.decided.op;
        let path = || before.then(Event::Apply(Rc::new(record.clone())));
        if self.values.call(before, "refusal", op, || ErasedService::refusal(op))?.is_some() {
            self.decisions.declined.get_or_insert_with(path);
            return Ok(());
        }
        self.decisions.has_accepted = true;
        let is_new = !Rc::ptr_eq(&record.sent, &record.decided) && record.decided.old.is_none();
        if is_new
            && ErasedService::fence().as_ref() != Some(op)
            && validate::<ErasedService>(op).is_ok()
        {
            self.decisions.sendable.entry(record.decided.kind.clone()).or_insert_with(path);
        }
        Ok(())
    }

    /// Fails if `decide` ignores an earlier update of the same proposal, and so accepts an update that it
    /// would decline after that one, or gives two equal requests the same thing. A decision that is only more
    /// cautious than necessary passes.
    fn test_proposal(
        &mut self,
        history: &History,
        leader: &View,
        proposal: &[&Rc<Record>],
        sent: &Sent<'_>,
        record: &Record,
    ) -> Result<(), Failure> {
        let together = &record.decided.op;
        let after = history.view_from(record.prev.clone());
        let apart = self.decide(history, &after, &[], sent)?.decided;
        if is_same(&apart.op, together) || ErasedService::refusal(together).is_some() {
            return Ok(());
        }
        let alone = self.values.node(history, leader.set)?;
        let Variant { value, path, .. } = &alone.variants[0];
        let op = &sent.operation.op;
        // With several earlier updates, one can undo another.
        let is_given_twice = proposal.len() == 1
            && proposal[0].sent.bytes == record.sent.bytes
            && proposal[0].decided.bytes == record.decided.bytes
            && is_same(&self.values.call(path, "decide", op, || value.decide(&[], op))?, together);
        if !is_given_twice && ErasedService::refusal(&apart.op).is_none() {
            return Ok(());
        }
        let mut events = path.events();
        events.extend(proposal.iter().map(|earlier| Event::Apply(Rc::clone(earlier))));
        events.push(Event::Apply(Rc::new(record.clone())));
        let seen = vec![
            format!("With earlier decisions in `so_far`, the last update becomes {together:?}."),
            format!("With all of them in the value, the last update becomes {:?}.", apart.op),
        ];
        Err(Counterexample::new(Mistake::EarlierDecisions, &events, seen).into())
    }
}

fn causal(history: &History, origin: ReplicaId, sent: &Sent<'_>) -> Record {
    Record {
        id: sent.id,
        origin,
        prev: sent.prev.clone(),
        ts: history.next_timestamp(origin, sent.prev),
        time_ms: sent.time_ms,
        sent: Rc::clone(sent.operation),
        decided: Rc::clone(sent.operation),
    }
}

/// Returns a further record of each causal update, at each replica that has none of it.
fn repetitions(history: &History) -> impl Iterator<Item = Record> {
    history.updates().filter(|first| !first.is_ordered()).flat_map(move |first| {
        let has_record = move |at| history.records().any(|r| r.id == first.id && r.origin == at);
        history.origins().filter(move |at| !has_record(*at)).map(move |origin| Record {
            origin,
            ts: history.next_timestamp(origin, &first.prev),
            ..Record::clone(first)
        })
    })
}

/// Returns the dependencies that an update of a model can have. They differ in the replies that its client
/// has got to its earlier updates, and in the answer to its query.
fn dependencies_of(update: &Planned, history: &History, views: &[View]) -> Vec<Timestamp> {
    let own = || history.records().filter(|record| record.id.client == update.id.client);
    let mut all = vec![own().fold(history.zero(), |ts, record| merged(&ts, &record.prev))];
    for earlier in history.updates().filter(|record| record.id.client == update.id.client) {
        let replies = || own().filter(|record| record.id == earlier.id).map(|record| &record.ts);
        for reply in replies() {
            all.extend(all.iter().map(|ts| merged(ts, reply)).collect::<Vec<_>>());
        }
        all.retain(|ts| update.is_independent || replies().any(|reply| ts.covers(reply)));
        all.sort_by(Timestamp::total_cmp);
        all.dedup();
    }
    if !update.follows_query {
        return all;
    }
    let answers = views.iter().map(|view| &view.ts);
    answers.filter(|answer| all.iter().any(|ts| answer.covers(ts))).cloned().collect()
}

fn time_ms(earlier_records: u64) -> u64 {
    FIRST_TIME_MS + PAUSES_MS.iter().cycle().take(earlier_records as usize).sum::<u64>()
}
