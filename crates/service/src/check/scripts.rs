//! Generates the successors of a history: all records that can come next. They come from any sample operation
//! of any client, or from the next request in a model. `history.rs` defines *record* and *view*, and `mod.rs`
//! defines *samples*, *script* and *model*. An operation's *kind* is its enum variant.
//!
//! For ordered updates, this module plays the consensus leader, and checks `Service::decide` along the way.
//! The operation that `decide` returns is the *decision*. A *proposal* is a batch of ordered updates that the
//! leader decides before it applies any of them, and a *tick* is an ordered update that it issues after a
//! timeout.

use super::{
    Failure,
    counterexample::{Counterexample, Mistake},
    history::{History, Operation, Record, View, merged},
    replay::{Event, Path, ReplayError, is_same},
    values::{Findings, Node, ReachedValue, Values},
    watchdog::watch,
};
use crate::dynamic::erased::{ErasedOp, ErasedService};
use chinwag_proto::{
    causal::{ReplicaId, RequestId, Timestamp},
    service::{
        Model, ModelStep, Order, Request, Samples, Service, ServicePanic, reason_to_decline,
        validate,
    },
    storage::encoding,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The time of each replica's first record, in the year 2001. All replicas start at this time, so two updates
/// can have the same time, and an update can be older than its dependencies.
pub const FIRST_TIME_MS: u64 = 1_000_000_000_000;

/// The default pauses between a replica's generated records, used cyclically. The second is 1,000 days long,
/// so that even a short script has updates on both sides of a service's time limit.
const PAUSES_MS: [u64; 4] = [1_000, 86_400_000_000, 1, 3_600_000];

/// The pause between two requests of a client in a model.
const MODEL_PAUSE_MS: u64 = 1_000;

/// The first client identifier for generated ordered updates. Each further ordered update uses the next
/// identifier.
const FIRST_ORDERED_CLIENT: u64 = 100;

/// The first client identifier for the updates that replicas issue themselves.
const FIRST_REPLICA_CLIENT: u64 = 1 << 20;

/// The pauses after the last update at which a replica looks for overdue values and timeouts, in
/// milliseconds.
const REPLICA_PAUSES_MS: [u64; 2] = [1_000, 86_400_000];

/// Maximum number of duplicate records in a script.
pub const DUPLICATES_MAX: usize = 1;

/// Maximum number of operations of one kind that are kept for the coverage report of `variant_coverage.rs`.
const USED_PER_KIND_MAX: usize = 2_000;

/// Makes the records of one search.
pub struct Scripts {
    pub values: Values,
    source: Source,
    /// The pauses between a replica's generated records, used cyclically.
    pauses_ms: [u64; 4],
    pub decisions: Decisions,
    /// The operations and decisions in the histories checked so far, by kind and hash.
    pub used: BTreeMap<String, BTreeMap<u64, Arc<Operation>>>,
    /// The kinds of causal operations that `decide` has accepted unchanged.
    accepted_causal: BTreeSet<String>,
}

/// Where the updates of the clients come from.
enum Source {
    /// The samples, and those of the earlier version.
    Generated(Samples<ErasedService>, Option<Box<Samples<ErasedService>>>),
    /// The updates of each client of a model, and whether the model belongs to the earlier version.
    Fixed { clients: Vec<Vec<PlannedUpdate>>, is_old: bool },
}

/// An update of a model.
#[derive(Clone)]
struct PlannedUpdate {
    id: RequestId,
    step: ModelStep<ErasedService>,
    /// Whether the client reads directly before the update.
    follows_query: bool,
    /// Whether the update need not depend on the client's earlier updates.
    is_independent: bool,
}

/// The sender of a generated update.
#[derive(Clone, Copy)]
pub struct Client {
    pub id: RequestId,
    /// The client's number, as passed to the function that generates the sample operations.
    pub number: u64,
    pub time_ms: u64,
}

/// Observations about ordered updates that can be evaluated only after all searches have finished.
#[derive(Default)]
pub struct Decisions {
    /// The names of the variants that clients send.
    pub sent_kinds: BTreeSet<String>,
    /// For each variant that `decide` makes and that a client could send: a run with such a decision.
    pub sendable: BTreeMap<String, Path>,
    /// For each variant that `decide` has declined: such an operation, and a run that ends with it.
    pub declined: BTreeMap<String, (ErasedOp, Path)>,
    /// The names of the variants that `decide` has accepted at least once.
    pub accepted_kinds: BTreeSet<String>,
}

/// The parts of a record that its client chooses.
struct SentUpdate<'a> {
    client: Client,
    prev: &'a Timestamp,
    operation: &'a Arc<Operation>,
}

impl Scripts {
    pub fn from_samples(
        values: Values,
        samples: Samples<ErasedService>,
        old: Option<Samples<ErasedService>>,
    ) -> Self {
        let source = Source::Generated(samples, old.map(Box::new));
        Self::new(values, source)
    }

    /// Returns the scripts of a model. In a search with a migration, the model must belong to the service's
    /// earlier version.
    pub fn from_model(values: Values, model: &Model<ErasedService>) -> Self {
        let mut clients = Vec::new();
        for (client, steps) in (0..).zip(&model.clients) {
            let mut updates = Vec::new();
            let mut follows_query = false;
            for (number, step) in (0..).zip(steps) {
                if matches!(step, ModelStep::Fixed(Request::Query(_))) {
                    follows_query = true;
                    continue;
                }

                follows_query |= matches!(step, ModelStep::Computed(_));
                let is_independent =
                    matches!(step, ModelStep::Fixed(Request::Independent(_))) && !follows_query;
                let id = RequestId::in_model(client, number);
                updates.push(PlannedUpdate {
                    id,
                    step: step.clone(),
                    follows_query,
                    is_independent,
                });
                follows_query = false;
            }
            clients.push(updates);
        }

        let is_old = values.subject.migration.is_some();
        Self::new(values, Source::Fixed { clients, is_old })
    }

    fn new(values: Values, source: Source) -> Self {
        let decisions = Decisions::default();
        Self {
            values,
            source,
            pauses_ms: PAUSES_MS,
            decisions,
            used: BTreeMap::new(),
            accepted_causal: BTreeSet::new(),
        }
    }

    /// Uses the same pause between all records. Such scripts rerun an earlier search with other times, so
    /// they skip the slow tests of `values.rs`, and learn from its findings whether to call `settled`.
    pub fn with_pause(mut self, pause_ms: u64, earlier: &Findings) -> Self {
        self.pauses_ms = [pause_ms; _];
        self.values.thorough_nodes_max = 0;
        self.values.findings.settles = earlier.settles;
        self
    }

    /// Returns the number of updates in a model.
    pub fn planned_updates(&self) -> Option<usize> {
        match &self.source {
            Source::Generated(..) => None,
            Source::Fixed { clients, .. } => Some(clients.iter().map(Vec::len).sum()),
        }
    }

    /// Checks a history whose last record is new, and notes that record's operations as covered.
    /// `is_complete` says that a run may end here, so that the `finally` properties must hold.
    pub fn check(&mut self, history: &History, is_complete: bool) -> Result<(), Failure> {
        for operation in history.records().next_back().iter().flat_map(|r| [&r.sent, &r.decided]) {
            if !self.used.contains_key(&operation.kind) {
                self.used.insert(operation.kind.clone(), BTreeMap::new());
            }
            if let Some(same_kind) = self.used.get_mut(&operation.kind)
                && same_kind.len() < USED_PER_KIND_MAX
            {
                same_kind.entry(operation.hash).or_insert_with(|| Arc::clone(operation));
            }
        }

        self.values.check(history, is_complete)
    }

    /// Returns all records that can be made next in an exhaustive search.
    pub fn next_records(&mut self, history: &History) -> Result<Vec<Record>, Failure> {
        let views = history.views();
        let mut records = Vec::new();
        match &self.source {
            Source::Generated(..) => {
                for view in &views {
                    self.add_generated(history, view, &views, &mut records)?;
                    records.extend(self.replica_updates(history, view, &REPLICA_PAUSES_MS)?);
                }
            }
            Source::Fixed { clients, is_old } => {
                let is_due =
                    |update: &&PlannedUpdate| !history.has_update(history.all(), update.id);
                let due = clients.iter().filter_map(|updates| updates.iter().find(is_due));
                let is_old = *is_old;

                for update in due.cloned().collect::<Vec<_>>() {
                    let id = update.id;
                    let time_ms = FIRST_TIME_MS + MODEL_PAUSE_MS * id.serial.number;
                    let client = Client { id, number: id.client.0, time_ms };
                    for prev in &possible_dependencies(&update, history, &views) {
                        if let Some(operation) =
                            &self.planned_operation(history, &update.step, prev, is_old)?
                        {
                            let sent = SentUpdate { client, prev, operation };
                            self.add_records(history, &views, &sent, &mut records)?;
                        }
                    }
                }
            }
        }

        if history.len() - history.updates().count() < DUPLICATES_MAX {
            records.extend(duplicates(history));
        }
        Ok(records)
    }

    /// Returns the possible records for each sample operation of a client that has read `view`. An ordered
    /// update is decided once for each view in `leaders`, extended by the updates that a leader must have.
    pub fn client_updates(
        &mut self,
        history: &History,
        client: &Client,
        view: &View,
        leaders: &[View],
    ) -> Result<Vec<Record>, Failure> {
        let node = self.values.node(history, view.set)?;
        let mut records = Vec::new();
        for operation in self.operations(&node, client.number)?.iter() {
            let sent = SentUpdate { client: *client, prev: &view.ts, operation };
            self.add_records(history, leaders, &sent, &mut records)?;
        }
        Ok(records)
    }

    /// Adds the possible records of an update: one per replica if it is causal, or one per decision if it is
    /// ordered.
    fn add_records(
        &mut self,
        history: &History,
        leaders: &[View],
        sent: &SentUpdate<'_>,
        records: &mut Vec<Record>,
    ) -> Result<(), Failure> {
        if sent.operation.order != Order::Causal {
            return self.add_ordered(history, leaders, sent, records);
        }
        records.extend(history.origins().map(|origin| causal_record(history, origin, sent)));
        Ok(())
    }

    /// Adds the records of all clients that can have read `view`: a new client, and each existing one that
    /// can continue its session from there.
    fn add_generated(
        &mut self,
        history: &History,
        view: &View,
        views: &[View],
        records: &mut Vec<Record>,
    ) -> Result<(), Failure> {
        let node = self.values.node(history, view.set)?;

        // Continuing sessions multiplies the number of scripts. Leave that to the random histories, unless
        // the operations depend on their client.
        let sessions = history.sessions_in(if self.needs_client() { view.set } else { 0 });
        let continued =
            |last: &Arc<Record>| RequestId::in_model(last.client_number, last.id.serial.number + 1);
        let sessions: Vec<_> = sessions.map(continued).collect();

        for origin in history.origins().chain([ReplicaId::SEQUENCER]) {
            let is_ordered = origin == ReplicaId::SEQUENCER;
            let earlier = history.next_number(origin) - 1;
            // Derive the client from the record's origin and number, so that equal histories have equal
            // clients.
            let replicas = history.zero_ts().len() as u64;
            let new_client = if is_ordered {
                FIRST_ORDERED_CLIENT + earlier
            } else {
                earlier * replicas + u64::from(origin.0)
            };
            let time_ms =
                FIRST_TIME_MS + self.pauses_ms.iter().cycle().take(earlier as usize).sum::<u64>();

            for id in sessions.iter().copied().chain([RequestId::in_model(new_client, 0)]) {
                let client = Client { id, number: id.client.0, time_ms };
                for operation in self.operations(&node, client.number)?.iter() {
                    let sent = SentUpdate { client, prev: &view.ts, operation };
                    match (operation.order == Order::Causal, is_ordered) {
                        (true, false) => records.push(causal_record(history, origin, &sent)),
                        (false, true) => self.add_ordered(history, views, &sent, records)?,
                        (true, true) | (false, false) => {}
                    }
                }
            }
        }
        Ok(())
    }

    /// Returns whether the sample operations depend on the client's number.
    fn needs_client(&self) -> bool {
        let Source::Generated(samples, old_samples) = &self.source else { return false };
        samples.needs_client || old_samples.iter().any(|old| old.needs_client)
    }

    /// Returns the operation of a step of a model, for a client with these dependencies.
    fn planned_operation(
        &mut self,
        history: &History,
        step: &ModelStep<ErasedService>,
        prev: &Timestamp,
        is_old: bool,
    ) -> Result<Option<Arc<Operation>>, Failure> {
        let mut path = Path::default();
        let op = match step {
            ModelStep::Fixed(Request::Update(op) | Request::Independent(op)) => Some(op.clone()),
            ModelStep::Fixed(Request::Query(_) | Request::Tell { .. }) => None,
            ModelStep::Computed(compute) => {
                let node = self.values.node(history, history.view_from(prev.clone()).set)?;
                let Some(seen) = if is_old { &node.old } else { &node.values }.first() else {
                    return Ok(None);
                };
                path = seen.path.clone();
                self.values.call(&path, "then_update", &seen.value, || compute(&seen.value))?
            }
        };

        let Some(op) = op else { return Ok(None) };
        if is_old {
            return self.check_sendable(&path, self.migrated(&path, &op)?, Some(op)).map(Some);
        }
        self.check_sendable(&path, op, None).map(Some)
    }

    /// Returns the sample operations for a client that sees the value of `node`, including those of the
    /// earlier version during an upgrade. The result is cached in the node.
    fn operations(&mut self, node: &Node, client: u64) -> Result<Arc<[Arc<Operation>]>, Failure> {
        let Source::Generated(samples, old_samples) = &self.source else { return Ok(Arc::new([])) };
        let client = if self.needs_client() { client } else { 0 };
        if let Some(known) = node.operations.borrow().get(&client) {
            return Ok(Arc::clone(known));
        }

        let list = |samples: &Samples<ErasedService>,
                    ReachedValue { value, path, .. }: &ReachedValue| {
            let Some(list) = &samples.operations else { return Ok(Vec::new()) };
            self.values.call(path, "operations", value, || list(value, client))
        };

        let new = list(samples, &node.values[0])?;
        let old =
            old_samples.as_ref().zip(node.old.first()).map(|(samples, old)| list(samples, old));
        let old = old.transpose()?.unwrap_or_default();

        let path = &node.values[0].path;
        let mut operations = Vec::new();
        for op in old {
            operations.push(self.check_sendable(path, self.migrated(path, &op)?, Some(op))?);
        }
        for op in new {
            let operation = self.check_sendable(path, op, None)?;
            if operation.order == Order::Causal {
                self.test_causal(&node.values[0], &operation)?;
            }
            operations.push(operation);
        }

        let operations: Arc<[_]> = operations.into();
        node.operations.borrow_mut().insert(client, Arc::clone(&operations));
        Ok(operations)
    }

    fn migrated(&self, path: &Path, old: &ErasedOp) -> Result<ErasedOp, Failure> {
        let migration = self.values.subject.migration.expect("only an upgrade has old operations");
        self.values.call(path, "migrate_op", old, || (migration.op)(old.clone()))
    }

    /// Checks that a client can send an operation.
    fn check_sendable(
        &mut self,
        path: &Path,
        op: ErasedOp,
        old: Option<ErasedOp>,
    ) -> Result<Arc<Operation>, Failure> {
        let validity =
            self.values.call(path, "validate", &op, || validate::<ErasedService>(&op))?;
        if let (Err(reason), None) = (validity, &old) {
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

        let operation = self.check_storable(path, op, old, order)?;
        self.decisions.sent_kinds.insert(operation.kind.clone());
        Ok(operation)
    }

    /// Checks that an operation survives encoding and decoding.
    fn check_storable(
        &self,
        path: &Path,
        op: ErasedOp,
        old: Option<ErasedOp>,
        order: Order,
    ) -> Result<Arc<Operation>, Failure> {
        let stored = encoding::check_request::<ErasedService, _>(&op);
        let operation = stored.and_then(|()| Operation::new(op, old, order));
        operation
            .map(Arc::new)
            .map_err(|reason| self.values.failure(path, ReplayError::Unstorable(reason)))
    }

    // ---- ordered updates ----

    /// Fails if `decide` has a rule for a causal operation, because replicas would never use that rule.
    /// Panicking or always declining does not count as a rule, because a catch-all `match` arm may do either.
    fn test_causal(&mut self, seen: &ReachedValue, operation: &Operation) -> Result<(), Failure> {
        let Operation { op, kind, .. } = operation;
        let decide = || ServicePanic::catch("decide", op, || seen.value.decide(&[], op));
        let Ok(decided) = watch(&seen.path, "decide", decide) else { return Ok(()) };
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

    /// Adds one record of an ordered update for each value that the leader can have when it decides.
    fn add_ordered(
        &mut self,
        history: &History,
        views: &[View],
        sent: &SentUpdate<'_>,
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

        // The update can also share a proposal with the latest forced updates. The leader then decides all of
        // them against the same value.
        for first in (0..ordered.len()).rev() {
            let proposal = &ordered[first..];
            let leader = history.view_from(proposal[0].prev.clone());
            let has_same_value = |record: &&Arc<Record>| {
                // A tick is alone in its proposal.
                record.issued_after_ms.is_none()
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

    /// Returns the updates that a replica with this view issues itself after each of these pauses: expiries
    /// and, if it has all ordered updates and so can be the leader, ticks.
    pub fn replica_updates(
        &mut self,
        history: &History,
        view: &View,
        pauses_ms: &[u64],
    ) -> Result<Vec<Record>, Failure> {
        let node = self.values.node(history, view.set)?;
        let last_ms = history.records().map(|record| record.time_ms).max().unwrap_or(0);
        let can_lead = view.ts.ordered() + 1 >= history.next_number(ReplicaId::SEQUENCER);
        let mut records = Vec::new();

        for &pause_ms in pauses_ms {
            let expiry = |value: &ErasedService| value.expiry(last_ms + pause_ms);
            let tick = |value: &ErasedService| {
                let mut due = value.timeouts();
                due.retain(|timeout| can_lead && timeout.after_ms <= pause_ms);
                if due.is_empty() { None } else { value.tick(&due) }
            };

            let mut made = Vec::new();
            for operation in self.replica_operations(&node, "expiry", Order::Causal, &expiry)? {
                made.extend(history.origins().map(|origin| (origin, Arc::clone(&operation))));
            }
            for operation in self.replica_operations(&node, "tick", Order::Forced, &tick)? {
                made.push((ReplicaId::SEQUENCER, operation));
            }

            records.extend(made.into_iter().map(|(origin, operation)| Record {
                id: RequestId::in_model(
                    FIRST_REPLICA_CLIENT + u64::from(origin.0),
                    history.next_number(origin),
                ),
                origin,
                prev: view.ts.clone(),
                ts: history.next_timestamp(origin, &view.ts),
                time_ms: 0,
                client_number: 0,
                issued_after_ms: Some(pause_ms),
                sent: Arc::clone(&operation),
                decided: operation,
            }));
        }
        Ok(records)
    }

    /// Calls `method` in each version of the service, and returns the operations that it issues. Fails if the
    /// current version's operation does not have this `order`, or if a client could send it.
    fn replica_operations(
        &mut self,
        node: &Node,
        name: &'static str,
        order: Order,
        method: &dyn Fn(&ErasedService) -> Option<ErasedOp>,
    ) -> Result<Vec<Arc<Operation>>, Failure> {
        let make = |ReachedValue { value, path, .. }: &ReachedValue| {
            self.values.call(path, name, &(), || method(value))
        };
        let path = &node.values[0].path;
        let mut operations = Vec::new();
        if let Some(old) = node.old.first().map(make).transpose()?.flatten() {
            let migrated = self.migrated(path, &old)?;
            operations.push(self.check_storable(path, migrated, Some(old), order)?);
        }

        let Some(op) = make(&node.values[0])? else { return Ok(operations) };
        if self.values.call(path, "order", &op, || ErasedService::order(&op))? != order {
            return Err(Failure::Description(format!(
                "the {name} {op:?} has the wrong order. Return `Order::{order:?}` for it from \
                 `Service::order`"
            )));
        }
        if validate::<ErasedService>(&op).is_ok() {
            return Err(Failure::Description(format!(
                "a client could send the {name} {op:?}, and so end every deadline. Return `true` for it from \
                 `Service::is_decision`"
            )));
        }

        operations.push(self.check_storable(path, op, None, order)?);
        Ok(operations)
    }

    /// Returns the record that a leader makes, after these earlier records of its proposal.
    fn decide(
        &mut self,
        history: &History,
        leader: &View,
        proposal: &[&Arc<Record>],
        sent: &SentUpdate<'_>,
    ) -> Result<Record, Failure> {
        let node = self.values.node(history, leader.set)?;
        let ReachedValue { value, path, .. } = &node.values[0];
        let Operation { op, unmigrated: old, order, .. } = &**sent.operation;

        let old_so_far: Option<Vec<_>> =
            proposal.iter().map(|r| r.decided.unmigrated.clone()).collect();
        let decided = if let (Some(op), Some(so_far), Some(leader)) =
            (old, old_so_far, node.old.first())
        {
            let decide = || self.values.subject.in_old_version(|| leader.value.decide(&so_far, op));
            let decided = self.values.call(path, "decide", op, decide)?;
            self.check_storable(path, self.migrated(path, &decided)?, Some(decided), *order)?
        } else {
            let so_far: Vec<_> = proposal.iter().map(|record| record.decided.op.clone()).collect();
            let decided = self.values.call(path, "decide", op, || value.decide(&so_far, op))?;
            if is_same(&decided, op) && old.is_none() {
                Arc::clone(sent.operation)
            } else {
                self.check_storable(path, decided, None, *order)?
            }
        };

        let position = history.next_number(ReplicaId::SEQUENCER);
        let prev = leader.ts.with(ReplicaId::SEQUENCER, position - 1);
        let record = Record {
            id: sent.client.id,
            origin: ReplicaId::SEQUENCER,
            ts: prev.with(ReplicaId::SEQUENCER, position),
            prev,
            time_ms: sent.client.time_ms,
            client_number: sent.client.number,
            issued_after_ms: None,
            sent: Arc::clone(sent.operation),
            decided,
        };

        if proposal.is_empty() {
            self.note_decision(path, &record)?;
        }
        Ok(record)
    }

    /// Notes in [`Decisions`] whether an update was declined, and whether a client could forge its decision.
    fn note_decision(&mut self, before: &Path, record: &Record) -> Result<(), Failure> {
        let (sent, op) = (&record.sent, &record.decided.op);
        let path = || before.then(Event::Apply(Arc::new(record.clone())));
        let refusal = self.values.call(before, "refusal", op, || ErasedService::refusal(op))?;
        // The client also gets an error if `decide` replaces its operation by the fence.
        let is_fence = ErasedService::fence().is_some_and(|fence| is_same(&fence, op));
        if refusal.is_some() || (is_fence && !is_same(&sent.op, op)) {
            let example = || (sent.op.clone(), path());
            self.decisions.declined.entry(sent.kind.clone()).or_insert_with(example);
            return Ok(());
        }

        self.decisions.accepted_kinds.insert(sent.kind.clone());
        let is_new =
            !Arc::ptr_eq(&record.sent, &record.decided) && record.decided.unmigrated.is_none();
        if is_new && !is_fence && validate::<ErasedService>(op).is_ok() {
            self.decisions.sendable.entry(record.decided.kind.clone()).or_insert_with(path);
        }
        Ok(())
    }

    /// Fails if `decide` ignores an earlier update of the same proposal. There are two symptoms: it accepts
    /// an update that it would decline once the earlier one is applied, or it hands out the same thing, such
    /// as a ticket number, to two equal requests. Declining more than necessary is allowed.
    fn test_proposal(
        &mut self,
        history: &History,
        leader: &View,
        proposal: &[&Arc<Record>],
        sent: &SentUpdate<'_>,
        record: &Record,
    ) -> Result<(), Failure> {
        // Compare the decision within the proposal with the one made after the proposal has been applied.
        let together = &record.decided.op;
        let after = history.view_from(record.prev.clone());
        let apart = self.decide(history, &after, &[], sent)?.decided;
        if is_same(&apart.op, together) || ErasedService::refusal(together).is_some() {
            return Ok(());
        }

        let alone = self.values.node(history, leader.set)?;
        let ReachedValue { value, path, .. } = &alone.values[0];
        let op = &sent.operation.op;
        // Test this only for a single earlier update, because several could cancel each other out.
        let is_given_twice = proposal.len() == 1
            && proposal[0].sent.bytes == record.sent.bytes
            && proposal[0].decided.bytes == record.decided.bytes
            && is_same(&self.values.call(path, "decide", op, || value.decide(&[], op))?, together);
        if !is_given_twice && ErasedService::refusal(&apart.op).is_none() {
            return Ok(());
        }

        let mut events = path.events();
        events.extend(proposal.iter().map(|earlier| Event::Apply(Arc::clone(earlier))));
        events.push(Event::Apply(Arc::new(record.clone())));
        let observations = vec![
            format!("With earlier decisions in `so_far`, the last update becomes {together:?}."),
            format!("With all of them in the value, the last update becomes {:?}.", apart.op),
        ];
        Err(Counterexample::new(Mistake::EarlierDecisions, &events, observations).into())
    }
}

fn causal_record(history: &History, origin: ReplicaId, sent: &SentUpdate<'_>) -> Record {
    Record {
        id: sent.client.id,
        origin,
        prev: sent.prev.clone(),
        ts: history.next_timestamp(origin, sent.prev),
        time_ms: sent.client.time_ms,
        client_number: sent.client.number,
        issued_after_ms: None,
        sent: Arc::clone(sent.operation),
        decided: Arc::clone(sent.operation),
    }
}

/// Returns all possible duplicates: each causal update of a client, retried at each replica that has not
/// recorded it yet.
pub fn duplicates(history: &History) -> impl Iterator<Item = Record> {
    let originals =
        history.updates().filter(|first| !first.is_ordered() && first.issued_after_ms.is_none());
    originals.flat_map(move |first| {
        let has_record = move |at| history.records().any(|r| r.id == first.id && r.origin == at);
        history.origins().filter(move |at| !has_record(*at)).map(move |origin| Record {
            origin,
            ts: history.next_timestamp(origin, &first.prev),
            ..Record::clone(first)
        })
    })
}

/// Returns all dependencies (`prev`) that an update of a model can have. They vary with the replies that its
/// client has received to earlier updates, and with the answer to a preceding query.
fn possible_dependencies(
    update: &PlannedUpdate,
    history: &History,
    views: &[View],
) -> Vec<Timestamp> {
    let own = || history.records().filter(|record| record.id.client == update.id.client);
    let mut all = vec![own().fold(history.zero_ts(), |ts, record| merged(&ts, &record.prev))];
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
