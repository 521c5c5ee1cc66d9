//! Checks a simulated run against every property of the models.
//!
//! The properties are written for the state of the model checker. So this checker keeps such a state for each
//! replica, and updates it after each step of the real host. That state identifies an update by its *tag*, a
//! bit in a small set, which limits a run to a few updates.
//!
//! A *host* is the production code that runs one replica. A `View` is the selection of replicas and clients
//! that a property inspects, not a view of consensus. The properties are in
//! `chinwag_model_catalogue::properties`, and `client.rs` keeps the states of the clients.

use crate::{
    checker::{CheckPhase, Checker, HostStep, Recovery},
    driver::Driver,
    machine::ClusterConfig,
    plan::Plan,
    seeded_bugs::SimulatedBug,
    typed::typed,
};
use chinwag_model_catalogue::{
    application::{Application, Tags},
    consistency::sessions,
    histories,
    model::ServiceKind,
    node::{LifeStage, ModelClientState, ModelReplicaState, violation},
    properties::{Kind, PROPERTIES, Scope},
    view::{Constants, View},
};
use chinwag_models::seeded_bugs::Variant;
use chinwag_node::protocol::{ErasedOp, ErasedService, Message, ReplicaState, ServiceVTable};
use chinwag_proto::{
    Effects,
    causal::{ReplicaId, Timestamp},
    node::{Change, DurableState, ReplicaNode},
    rules::STANDARD,
    service::{Order, Service},
};
use std::collections::BTreeSet;

mod client;
pub use client::FullClient;
use client::operation;

/// A state of a replica that may remain after power loss, with the checker's notes about it.
#[derive(Clone)]
struct RecoverableState(ModelReplicaState);

/// Checks a run against every property of the models.
pub struct FullChecker {
    constants: Constants,
    config: ClusterConfig,
    /// The current state of each replica, in the form that the models use.
    replicas: Vec<ModelReplicaState>,
    /// For each replica, the states that may remain after power loss, oldest first: the last synced one, and
    /// all later ones.
    recoverable: Vec<Vec<RecoverableState>>,
    /// For each replica, the updates that it may mention to others, because they were reported as synced.
    reported_durable: Vec<Timestamp>,
    plan: Plan,
    /// The replicas that have changed since the last check.
    changed: BTreeSet<ReplicaId>,
    checks: u64,
}

impl Checker for FullChecker {
    const SERVICE: &'static ServiceVTable = ServiceVTable::for_service::<Application>();
    type Workload = FullClient;

    fn new(plan: &Plan, config: &ClusterConfig) -> Self {
        let membership = config.membership;

        let constants = Constants {
            membership,
            honest_clients: true,
            connected: true,
            commutative: plan.service != ServiceKind::Transcript,
            updates: Tags::default(),
            step_properties: false,
            outage: false,
            durable_fields: false,
        };

        let replicas: Vec<_> = membership.entries().map(|id| initial_state(config, id)).collect();
        Self {
            constants,
            config: *config,
            recoverable: replicas
                .iter()
                .map(|local| vec![RecoverableState(local.clone())])
                .collect(),
            reported_durable: replicas.iter().map(|_| membership.zero()).collect(),
            replicas,
            plan: plan.clone(),
            changed: BTreeSet::new(),
            checks: 0,
        }
    }

    fn workload(&self, client: u16, driver: Driver) -> FullClient {
        FullClient::new(&self.plan, &self.config, client, driver)
    }

    fn any_op(&self) -> Option<ErasedOp> {
        Some(ErasedOp::new::<Application>(operation(self.plan.service).get(0)))
    }

    fn on_step(&mut self, step: HostStep<'_>) {
        let me = step.me.index();
        let messages = step.messages;

        let idle =
            step.written.is_empty() && messages.sent.is_empty() && messages.received.is_empty();
        if idle && !step.stopped {
            // The state is unchanged, but the step may have synced earlier changes.
            let last = self.recoverable[me].len().saturating_sub(1);
            if step.truly_synced {
                self.recoverable[me].drain(..last);
            }
            if step.synced {
                self.reported_durable[me].merge(step.state.durable.replica_ts());
            }
            return;
        }

        let mut next = self.replicas[me].clone();
        let typed = typed::<Application>();
        next.state = typed.replica_state(step.state);
        let written: Vec<_> = step.written.iter().flatten().map(|own| typed.change(own)).collect();
        let Variant { rules, driver } = self.variant();
        for change in &written {
            driver.commit(&mut next.disk, rules, change);
        }

        if step.stopped {
            // The storage can fail before it gets the last changes. The host is then ahead of its disk.
            next.state.durable = next.disk.clone();
        }
        next.observe(&self.replicas[me], written.iter());
        if step.stopped {
            self.recoverable[me].push(RecoverableState(next));
            return;
        }

        if step.truly_synced {
            self.recoverable[me].clear();
        }
        if step.synced {
            self.reported_durable[me].merge(next.state.durable.replica_ts());
        }

        // Without a sync, the replica may send only what was synced earlier.
        let durable = self.reported_durable[me].clone();
        next.violations |= self.check_step(&self.replicas[me], &step, &durable);
        for (_, message) in &messages.sent {
            next.violations |= next.check_outcome(&typed.message(message));
        }

        let recoverable = &mut self.recoverable[me];
        let before = &self.replicas[me];
        let is_unchanged = step.written.is_empty()
            && before.state.causal.timestamp_table == next.state.causal.timestamp_table
            && before.state.causal.waiting == next.state.causal.waiting
            && before.violations == next.violations;
        if !is_unchanged {
            self.changed.insert(step.me);
        }

        match recoverable.last_mut() {
            // The durable state is unchanged, so this step adds no new outcome of a power loss.
            Some(RecoverableState(last)) if step.written.is_empty() => *last = next.clone(),
            _ => recoverable.push(RecoverableState(next.clone())),
        }
        self.replicas[me] = next;
    }

    fn check_recovery(&mut self, me: ReplicaId, state: &ReplicaState) -> Recovery {
        let state = &typed::<Application>().replica_state(state);
        let recoverable = &mut self.recoverable[me.index()];
        let is_recovered = |RecoverableState(s): &RecoverableState| s.disk == state.durable;
        let Some(at) = recoverable.iter().rposition(is_recovered) else {
            let lacks_updates =
                !state.durable.replica_ts().covers(&self.reported_durable[me.index()]);
            return if lacks_updates { Recovery::Incomplete } else { Recovery::Unknown };
        };

        let RecoverableState(mut found) = recoverable.swap_remove(at);
        found.state = state.clone();
        *recoverable = vec![RecoverableState(found.clone())];

        let is_complete = state.durable.replica_ts().covers(&self.reported_durable[me.index()]);
        self.reported_durable[me.index()] = state.durable.replica_ts().clone();
        self.replicas[me.index()] = found;
        self.changed.insert(me);

        if is_complete { Recovery::Complete } else { Recovery::Incomplete }
    }

    fn violation(
        &mut self,
        workloads: &[FullClient],
        vanished: &[bool],
        checked: &[bool],
        phase: CheckPhase,
    ) -> Option<String> {
        if phase == CheckPhase::Any {
            return self.check_changed(workloads, checked);
        }

        // Each update of a remaining client must be applied everywhere. An update that was abandoned, or
        // whose client has vanished, is required everywhere only if some replica has applied it.
        let applied =
            self.replicas.iter().fold(Tags::default(), |all, local| all.union(local.applied()));
        let required_by_client = workloads.iter().zip(vanished).map(|(workload, gone)| {
            let local = &workload.local;
            let required = if *gone { 0 } else { local.own.0 };
            required | (local.own.0 | workload.abandoned.0) & applied.0
        });
        self.constants.updates = Tags(required_by_client.fold(0, |all, one| all | one));
        self.checks += 1;

        let all = workloads.iter().map(|workload| &workload.local);
        let remaining =
            all.clone().zip(vanished).filter(|(_, gone)| !**gone).map(|(local, _)| local);
        let remaining: Vec<_> = remaining.collect();
        let view = self.view(&remaining, |_| true);
        let unfinished = match phase {
            // A replica that cannot hear a peer never learns that this peer has all records, so it keeps its
            // log.
            CheckPhase::Converged => {
                first_violation_except(&view, &[Scope::Idle, Scope::End], &NEED_EVERY_LINK)
            }
            _ => first_violation(&view, &[Scope::Idle, Scope::End]),
        };
        if unfinished.is_some() {
            return unfinished;
        }

        // Unlike the liveness properties above, the safety properties also cover the vanished clients.
        let abandoned: Vec<_> =
            workloads.iter().flat_map(FullClient::sessions_of_abandoned).collect();
        let clients: Vec<_> = all.collect();
        let view = View { clients: clients.iter().copied().chain(&abandoned).collect(), ..view };
        let causal_violation = sessions::all(&histories::history(&view));
        let causal_violation =
            causal_violation.map_err(|violation| format!("{CAUSAL}: {violation}")).err();

        let view = View { clients, ..view };
        first_violation(&view, &[Scope::Node, Scope::Pair]).or(causal_violation)
    }

    fn checks(&self) -> u64 {
        self.checks
    }
}

/// The property that is checked separately, because it also needs the updates that clients have abandoned.
const CAUSAL: &str = "client histories are causally consistent";

/// Properties that hold only if every replica hears every peer.
const NEED_EVERY_LINK: [&str; 2] = [
    "logs are eventually empty",
    "the executed operation table eventually holds only unacknowledged updates",
];

/// Returns the state of a founding member before its first step.
fn initial_state(config: &ClusterConfig, id: ReplicaId) -> ModelReplicaState {
    let membership = config.membership;
    let mut empty = DurableState::empty(membership.replicas.into());
    empty.commit(
        &STANDARD,
        &Change::EnterEpoch {
            configuration: config.founding_configuration().into(),
            is_member: true,
        },
    );

    let node = ReplicaNode::new(id, membership);
    ModelReplicaState {
        clock: None,
        changes: None,
        state: node.start(empty.clone(), &mut Effects::default()),
        disk: empty,
        unwritten: Vec::new(),
        crashes: 0,
        life_stage: LifeStage::Up,
        backup: None,
        gossiped_to: 0,
        received: Default::default(),
        forgotten: Default::default(),
        saw_late_duplicate: false,
        stopped_timers: Vec::new(),
        held_replies: None,
        feed: None,
        handshake: None,
        polling: None,
        has_fetched_snapshot: false,
        mistakes: Default::default(),
        violations: 0,
    }
}

/// Returns the first property of these scopes that the view violates.
fn first_violation(view: &View<'_>, scopes: &[Scope]) -> Option<String> {
    first_violation_except(view, scopes, &[])
}

fn first_violation_except(view: &View<'_>, scopes: &[Scope], excluded: &[&str]) -> Option<String> {
    let properties = PROPERTIES.iter().filter(|p| p.kind == Kind::Always && p.name != CAUSAL);
    let properties = properties.filter(|p| !excluded.contains(&p.name));
    let mut properties = properties.filter(|p| scopes.contains(&p.scope));
    properties.find(|p| !(p.holds)(view)).map(|p| p.name.to_owned())
}

impl FullChecker {
    /// Checks the replicas and clients that have changed, each alone and in pairs. This suffices because no
    /// property of `Scope::Node` or `Scope::Pair` relates more than two nodes.
    fn check_changed(&mut self, workloads: &[FullClient], checked: &[bool]) -> Option<String> {
        let is_checked = |id: &ReplicaId| checked[id.index()];
        let mut violated = None;
        let mut check = |replicas: &[ReplicaId], clients: &[&ModelClientState]| {
            let scope = if replicas.len() + clients.len() == 1 { Scope::Node } else { Scope::Pair };
            let view = self.view(clients, |id| replicas.contains(&id));
            violated = violated.take().or_else(|| first_violation(&view, &[scope]));
        };

        let all: Vec<_> = self.constants.membership.entries().filter(is_checked).collect();
        let (new, old): (Vec<_>, Vec<_>) = all.iter().partition(|id| self.changed.contains(id));
        let mut checks = 0;

        for a in &new {
            checks += 1;
            check(&[*a], &[]);
            for b in all.iter().filter(|b| *b != a) {
                check(&[*a, *b], &[]);
            }
            for workload in workloads.iter() {
                check(&[*a], &[&workload.local]);
            }
        }

        for workload in workloads.iter().filter(|workload| workload.has_changed.take()) {
            checks += 1;
            check(&[], &[&workload.local]);
            for a in old.iter() {
                check(&[*a], &[&workload.local]);
            }
        }

        self.checks += checks;
        self.changed.clear();
        violated
    }

    /// Returns a view of these clients and of the chosen replicas.
    fn view<'a>(
        &'a self,
        clients: &[&'a ModelClientState],
        is_included: impl Fn(ReplicaId) -> bool,
    ) -> View<'a> {
        let replicas_by_id = self.constants.membership.entries().zip(&self.replicas);
        View {
            constants: &self.constants,
            replicas: replicas_by_id.filter(|(id, _)| is_included(*id)).collect(),
            lost: Vec::new(),
            clients: clients.to_vec(),
            is_single_node: false,
        }
    }

    /// Returns the variant of the protocol that this run uses: the correct one, or one with a seeded bug.
    fn variant(&self) -> Variant {
        match self.config.bug {
            Some(SimulatedBug::Protocol(variant)) => variant,
            _ => Variant::CORRECT,
        }
    }

    /// Checks the properties that concern a single step. Returns the violated ones as bits of `violation`.
    fn check_step(
        &self,
        before: &ModelReplicaState,
        step: &HostStep<'_>,
        durable: &Timestamp,
    ) -> u64 {
        let mut found = 0;
        let acks_alone = self.config.ack_replicas == 1;
        for (_, message) in &step.messages.sent {
            match message {
                Message::UpdateReply { id, ts, .. } => {
                    let mut records = before.received.values().filter(|r| r.update.id == *id);
                    if acks_alone && !records.all(|r| ts.covers(&r.ts)) {
                        found |= violation::REPLY;
                    }

                    let has_own_entry = step.me.index() < ts.len();
                    let synced = !has_own_entry || ts.get(step.me) <= durable.get(step.me);
                    if !synced {
                        found |= violation::DURABLE;
                    }
                }
                Message::Gossip(gossip) if !durable.covers(&gossip.ts) => {
                    found |= violation::DURABLE
                }
                _ => {}
            }
        }

        let unanswered = |(_, message): &(_, Message)| !answers_if_able(before, step, message);
        if acks_alone && step.messages.received.iter().any(unanswered) {
            found |= violation::AVAILABLE;
        }
        found
    }
}

/// Returns false if the replica could have answered this request without its peers, but did not.
fn answers_if_able(before: &ModelReplicaState, step: &HostStep<'_>, message: &Message) -> bool {
    let sent = |is_wanted: &dyn Fn(&Message) -> bool| {
        step.messages.sent.iter().any(|(_, message)| is_wanted(message))
    };

    match message {
        Message::Update(update) => {
            let finished = step.state.durable.known(update.id).finished;
            // An ordered update needs consensus, so its reply may come later.
            finished
                || ErasedService::order(&update.op) != Order::Causal
                || sent(&|m| match m {
                    Message::UpdateReply { id, .. } | Message::Refused { id, .. } => {
                        *id == update.id
                    }
                    _ => false,
                })
        }
        Message::Query { id, prev, .. } if before.state.durable.value_ts().covers(prev) => {
            sent(&|m| matches!(m, Message::QueryReply { id: answered, .. } if answered == id))
        }
        _ => true,
    }
}
