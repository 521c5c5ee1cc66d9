//! Checks runs of a few updates by every property of the models, with the same view of the cluster as the
//! model checker.

use crate::{
    checker::{Checker, HostStep, Phase, Recovery},
    driver::Driver,
    mutations::Mutation,
    node::ClusterConfig,
    plan::Plan,
    typed::typed,
};
use chinwag_catalogue::{
    application::{Application, Tags},
    consistency::sessions,
    histories,
    model::ServiceKind,
    node::{ClientNodeState, MemberState, ReplicaNodeState, violation},
    properties::{Kind, PROPERTIES, Scope},
    view::{Constants, View},
};
use chinwag_models::mutants::Variant;
use chinwag_node::protocol::{ErasedOp, ErasedService, ManagerState, Message, ServiceTable};
use chinwag_proto::{
    Change, Effects, Order, Replica, ReplicaId, ReplicaManager, Service, Timestamp, rules::STANDARD,
};
use std::collections::BTreeSet;

mod client;
pub use client::FullClient;
use client::operation;

/// A state of a replica that may remain after power loss, with the checker's notes about it.
#[derive(Clone)]
struct Snapshot(ReplicaNodeState);

/// Checks a run by every property.
pub struct FullChecker {
    setting: Constants,
    config: ClusterConfig,
    locals: Vec<ReplicaNodeState>,
    /// For each replica, the states that may remain after power loss, oldest first: the last synced one, and
    /// all later ones.
    snapshots: Vec<Vec<Snapshot>>,
    /// For each replica, the updates that it may mention to others, because they were reported as synced.
    told: Vec<Timestamp>,
    plan: Plan,
    /// The replicas that have changed since the last check.
    new: BTreeSet<ReplicaId>,
    checks: u64,
}

impl Checker for FullChecker {
    const SERVICE: &'static ServiceTable = ServiceTable::of::<Application>();
    type Workload = FullClient;

    fn new(plan: &Plan, config: &ClusterConfig) -> Self {
        let membership = config.membership;
        let lawful = plan.serves != ServiceKind::Transcript;
        let asked = Tags::default();
        let setting = Constants {
            membership,
            honest_clients: true,
            connected: true,
            commutative: lawful,
            updates: asked,
            step_properties: false,
            outage: false,
            durable_fields: false,
        };
        let local = |id| {
            let mut empty = Replica::empty(membership.replicas.into());
            empty.commit(
                &STANDARD,
                &Change::Enter { group: config.founding_group().into(), is_member: true },
            );
            let node = ReplicaManager::new(id, membership);
            ReplicaNodeState {
                clock: None,
                changes: None,
                state: node.start(empty.clone(), &mut Effects::default()),
                disk: empty,
                unwritten: Vec::new(),
                crashes: 0,
                member_state: MemberState::Up,
                backup: None,
                gossiped_to: 0,
                received: Default::default(),
                forgotten: Default::default(),
                late: false,
                stopped_timers: Vec::new(),
                held_replies: None,
                feed: None,
                handshake: None,
                reader: None,
                has_copied: false,
                failure: None,
                violations: 0,
            }
        };
        let locals: Vec<_> = membership.places().map(local).collect();
        Self {
            setting,
            config: *config,
            snapshots: locals.iter().map(|local| vec![Snapshot(local.clone())]).collect(),
            told: locals.iter().map(|_| membership.zero()).collect(),
            locals,
            plan: plan.clone(),
            new: BTreeSet::new(),
            checks: 0,
        }
    }

    fn workload(&self, client: u16, driver: Driver) -> FullClient {
        FullClient::new(&self.plan, &self.config, client, driver)
    }

    fn any_op(&self) -> Option<ErasedOp> {
        Some(ErasedOp::new::<Application>(operation(self.plan.serves).get(0)))
    }

    fn on_step(&mut self, step: HostStep<'_>) {
        let me = step.me.index();
        let messages = step.messages;
        let idle =
            step.written.is_empty() && messages.sent.is_empty() && messages.received.is_empty();
        if idle && !step.stopped {
            // At most, earlier changes were synced.
            let last = self.snapshots[me].len().saturating_sub(1);
            if step.truly_synced {
                self.snapshots[me].drain(..last);
            }
            if step.synced {
                self.told[me].merge(step.state.replica.replica_ts());
            }
            return;
        }
        let mut next = self.locals[me].clone();
        let typed = typed::<Application>();
        next.state = typed.manager(step.state);
        let written: Vec<_> = step.written.iter().flatten().map(|own| typed.change(own)).collect();
        let Variant { rules, driver } = self.variant();
        for change in &written {
            driver.commit(&mut next.disk, rules, change);
        }
        if step.stopped {
            // The storage can fail before it gets the last changes. The host is then ahead of its disk.
            next.state.replica = next.disk.clone();
        }
        next.observe(&self.locals[me], written.iter());
        if step.stopped {
            self.snapshots[me].push(Snapshot(next));
            return;
        }
        if step.truly_synced {
            self.snapshots[me].clear();
        }
        if step.synced {
            self.told[me].merge(next.state.replica.replica_ts());
        }
        // Without a sync, the replica may send only what was synced earlier.
        let durable = self.told[me].clone();
        next.violations |= self.check_step(&self.locals[me], &step, &durable);
        for (_, message) in &messages.sent {
            next.violations |= next.check_outcome(&typed.message(message));
        }
        let snapshots = &mut self.snapshots[me];
        let before = &self.locals[me];
        let same = step.written.is_empty()
            && before.state.causal.timestamp_table == next.state.causal.timestamp_table
            && before.state.causal.waiting == next.state.causal.waiting
            && before.violations == next.violations;
        if !same {
            self.new.insert(step.me);
        }
        match snapshots.last_mut() {
            // The durable state is unchanged, so the new state replaces the latest snapshot.
            Some(Snapshot(last)) if step.written.is_empty() => *last = next.clone(),
            _ => snapshots.push(Snapshot(next.clone())),
        }
        self.locals[me] = next;
    }

    fn check_recovery(&mut self, me: ReplicaId, state: &ManagerState) -> Recovery {
        let state = &typed::<Application>().manager(state);
        let snapshots = &mut self.snapshots[me.index()];
        let is_it = |Snapshot(s): &Snapshot| s.disk == state.replica;
        let Some(at) = snapshots.iter().rposition(is_it) else {
            let less = !state.replica.replica_ts().covers(&self.told[me.index()]);
            return if less { Recovery::Incomplete } else { Recovery::Unknown };
        };
        let Snapshot(mut found) = snapshots.swap_remove(at);
        found.state = state.clone();
        *snapshots = vec![Snapshot(found.clone())];
        let is_complete = state.replica.replica_ts().covers(&self.told[me.index()]);
        self.told[me.index()] = state.replica.replica_ts().clone();
        self.locals[me.index()] = found;
        self.new.insert(me);
        if is_complete { Recovery::Complete } else { Recovery::Incomplete }
    }

    fn violation(
        &mut self,
        workloads: &[FullClient],
        vanished: &[bool],
        checked: &[bool],
        moment: Phase,
    ) -> Option<String> {
        if moment == Phase::Any {
            return self.changed(workloads, checked);
        }
        let ran = self.locals.iter().fold(Tags::default(), |ran, local| ran.union(local.applied()));
        let asked = workloads.iter().zip(vanished).map(|(workload, gone)| {
            let local = &workload.local;
            let required = if *gone { 0 } else { local.own.0 };
            required | (local.own.0 | workload.abandoned.0) & ran.0
        });
        self.setting.updates = Tags(asked.fold(0, |all, one| all | one));
        self.checks += 1;
        let all = workloads.iter().map(|workload| &workload.local);
        let here = all.clone().zip(vanished).filter(|(_, gone)| !**gone).map(|(local, _)| local);
        let here: Vec<_> = here.collect();
        let view = self.view(&here, |_| true);
        let unfinished = match moment {
            // A replica that cannot hear a peer never learns that this peer has all records, so it keeps its
            // log.
            Phase::Converged => {
                first_violation_except(&view, &[Scope::Idle, Scope::End], &NEED_EVERY_LINK)
            }
            _ => first_violation(&view, &[Scope::Idle, Scope::End]),
        };
        if unfinished.is_some() {
            return unfinished;
        }
        let abandoned: Vec<_> =
            workloads.iter().flat_map(FullClient::sessions_of_abandoned).collect();
        let clients: Vec<_> = all.collect();
        let view = View { clients: clients.iter().copied().chain(&abandoned).collect(), ..view };
        let seen = sessions::all(&histories::history(&view));
        let seen = seen.map_err(|violation| format!("{CAUSAL}: {violation}")).err();
        let view = View { clients, ..view };
        first_violation(&view, &[Scope::Node, Scope::Pair]).or(seen)
    }

    fn checks(&self) -> u64 {
        self.checks
    }
}

/// This property is checked for all clients, including those that stopped.
const CAUSAL: &str = "client histories are causally consistent";

/// Properties that hold only if every replica hears every peer.
const NEED_EVERY_LINK: [&str; 2] = [
    "logs are eventually empty",
    "the deduplication table eventually holds only unacknowledged updates",
];

/// Returns the first property of these scopes that the view violates.
fn first_violation(view: &View<'_>, scopes: &[Scope]) -> Option<String> {
    first_violation_except(view, scopes, &[])
}

fn first_violation_except(view: &View<'_>, scopes: &[Scope], but: &[&str]) -> Option<String> {
    let promises = PROPERTIES.iter().filter(|p| p.kind == Kind::Always && p.name != CAUSAL);
    let promises = promises.filter(|p| !but.contains(&p.name));
    let mut promises = promises.filter(|p| scopes.contains(&p.scope));
    promises.find(|p| !(p.holds)(view)).map(|p| p.name.to_owned())
}

impl FullChecker {
    /// Checks the changed replicas and clients, each alone and in pairs. Larger sets need no check (see
    /// `View`).
    fn changed(&mut self, workloads: &[FullClient], checked: &[bool]) -> Option<String> {
        let is_checked = |id: &ReplicaId| checked[id.index()];
        let mut broken = None;
        let mut look = |managers: &[ReplicaId], clients: &[&ClientNodeState]| {
            let scope = if managers.len() + clients.len() == 1 { Scope::Node } else { Scope::Pair };
            let view = self.view(clients, |id| managers.contains(&id));
            broken = broken.take().or_else(|| first_violation(&view, &[scope]));
        };
        let all: Vec<_> = self.setting.membership.places().filter(is_checked).collect();
        let (new, old): (Vec<_>, Vec<_>) = all.iter().partition(|id| self.new.contains(id));
        let mut checks = 0;
        for a in &new {
            checks += 1;
            look(&[*a], &[]);
            for b in all.iter().filter(|b| *b != a) {
                look(&[*a, *b], &[]);
            }
            for workload in workloads.iter() {
                look(&[*a], &[&workload.local]);
            }
        }
        for workload in workloads.iter().filter(|workload| workload.is_new.take()) {
            checks += 1;
            look(&[], &[&workload.local]);
            for a in old.iter() {
                look(&[*a], &[&workload.local]);
            }
        }
        self.checks += checks;
        self.new.clear();
        broken
    }

    /// Returns a view of these clients and of the chosen replicas.
    fn view<'a>(
        &'a self,
        clients: &[&'a ClientNodeState],
        which: impl Fn(ReplicaId) -> bool,
    ) -> View<'a> {
        let places = self.setting.membership.places().zip(&self.locals);
        View {
            constants: &self.setting,
            replicas: places.filter(|(id, _)| which(*id)).collect(),
            lost: Vec::new(),
            clients: clients.to_vec(),
        }
    }

    fn variant(&self) -> Variant {
        match self.config.mutation {
            Some(Mutation::Protocol(variant)) => variant,
            _ => Variant::CORRECT,
        }
    }

    /// Returns the violated properties that are visible only in a single step.
    fn check_step(
        &self,
        before: &ReplicaNodeState,
        step: &HostStep<'_>,
        durable: &Timestamp,
    ) -> u64 {
        let mut found = 0;
        let alone = self.config.ack_replicas == 1;
        for (_, message) in &step.messages.sent {
            match message {
                Message::UpdateReply { id, ts, .. } => {
                    let mut records = before.received.values().filter(|r| r.update.id == *id);
                    if alone && !records.all(|r| ts.covers(&r.ts)) {
                        found |= violation::REPLY;
                    }
                    let counts = step.me.index() < ts.len();
                    let synced = !counts || ts.get(step.me) <= durable.get(step.me);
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
        let unanswered = |(_, message): &(_, Message)| !serves(before, step, message);
        if alone && step.messages.received.iter().any(unanswered) {
            found |= violation::AVAILABLE;
        }
        found
    }
}

/// Returns whether the replica has answered the message, if it could do so without its peers.
fn serves(before: &ReplicaNodeState, step: &HostStep<'_>, message: &Message) -> bool {
    let sent = |what: &dyn Fn(&Message) -> bool| {
        step.messages.sent.iter().any(|(_, message)| what(message))
    };
    match message {
        Message::Update(update) => {
            let finished = step.state.replica.known(update.id).finished;
            // An ordered update needs the votes of a majority.
            finished
                || ErasedService::order(&update.op) != Order::Causal
                || sent(&|m| match m {
                    Message::UpdateReply { id, .. } | Message::Refused { id, .. } => {
                        *id == update.id
                    }
                    _ => false,
                })
        }
        Message::Query { id, prev, .. } if before.state.replica.value_ts().covers(prev) => {
            sent(&|m| matches!(m, Message::QueryReply { id: answered, .. } if answered == id))
        }
        _ => true,
    }
}
