//! A model as a system for the engine: nodes with messages and internal steps, and their evaluation.

use crate::{
    application::Application,
    dead_messages::{is_answered, is_dead_at_client, is_dead_at_replica},
    engine::{
        self, End, Evaluation, Expectation, Options, Progress, PropertyInfo, Receivers, Report,
        Tables, Target, Trace, Transition,
    },
    model::{ExpectedVerdict, Model, NetworkModel, Restart},
    node::{
        ClientNode, ClientNodeState, Header, MemberState, MembershipEvent, Node, NodeState,
        Outgoing, ReplicaNode, ReplicaNodeState,
    },
    properties::{Kind, MAJORITY_PROGRESS, PROPERTIES, Property, Scope},
    view::{Constants, View},
};
use chinwag_models::mutants::Variant;
use chinwag_proto::{
    ClientId, Destination, Input, Message, Phase, Refusal, ReplicaId, Sender, Sequencing, Timer,
};

/// A model's system.
#[derive(Debug)]
pub struct System {
    /// The model.
    pub model: Model,
    /// Replicas first, then clients.
    pub nodes: Vec<Node>,
    constants: Constants,
    infos: Vec<PropertyInfo>,
}

/// An internal step of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeEvent {
    /// A timer fires.
    Timer(Timer),
    /// A replica crashes and starts again; or a client does, without its state.
    Crash,
    /// An event in the life of a replica.
    Membership(MembershipEvent),
}

/// The bit of each property in a verdict. Properties and reachability checks are numbered apart, because a
/// verdict has a word for each.
fn bits() -> impl Iterator<Item = u32> {
    PROPERTIES.iter().scan((0, 0), |(invariants, witnesses), property| {
        let next = match property.kind {
            Kind::Always => invariants,
            Kind::Sometimes => witnesses,
        };
        *next += 1;
        Some(*next - 1)
    })
}

impl System {
    /// The system of a model, with this variant of the protocol.
    pub fn new(model: &Model, variant: Variant) -> Self {
        let nodes = model.nodes(variant);
        let infos = PROPERTIES.iter().zip(bits()).map(|(p, bit)| PropertyInfo {
            name: p.name,
            expectation: match (p.kind, p.scope) {
                (Kind::Sometimes, _) => Expectation::Sometimes,
                (Kind::Always, Scope::End) => Expectation::Finally,
                (Kind::Always, _) => Expectation::Always,
            },
            bit,
        });
        let infos = infos.collect();
        Self { model: model.clone(), nodes, constants: model.constants(), infos }
    }

    /// How the network and the reductions are set for this model.
    pub fn rules(&self) -> engine::ModelOptions {
        engine::ModelOptions {
            network: match self.model.network {
                NetworkModel::CountsCopies => engine::Network::Bag,
                _ => engine::Network::Once,
            },
            lossy: self.model.network == NetworkModel::Lossy,
            drop_dead: true,
            eager: self.model.eager || self.model.changes.prompt_votes,
        }
    }

    fn replicas(&self) -> usize {
        self.model.membership_with_reader().replicas.into()
    }

    /// Returns the node as its receivers see it.
    pub fn sender(&self, node: usize) -> Sender {
        match node.checked_sub(self.replicas()) {
            None => Sender::Replica(ReplicaId(node as u16)),
            Some(client) => Sender::FrontEnd(ClientId(client as u64)),
        }
    }

    fn outcome(
        &self,
        node: usize,
        (local, mut sends): (NodeState, Vec<Outgoing>),
    ) -> Transition<Self> {
        for (_, to) in self.model.broken_links.iter().filter(|(from, _)| usize::from(*from) == node)
        {
            sends.retain(|sent| sent.0 != Destination::Replica(ReplicaId(*to)));
        }
        // A member has no address for the number of the readers. Only a seeded bug makes it send there.
        sends.retain(|sent| sent.0 != Destination::Replica(ReplicaId::READER));
        if self.model.loses_forwards {
            sends.retain(|sent| !matches!(sent.1, Message::Sequencing(Sequencing::Forward(_))));
        }
        let to = |destination| match destination {
            Destination::Replica(id) => Receivers::Node(id.index()),
            Destination::FrontEnd(id) => Receivers::Node(self.replicas() + id.0 as usize),
            Destination::AnyReplica => Receivers::Any { first: 0, end: self.replicas() },
            Destination::AnyMember => {
                let has_joins = self.model.changes.joins() > 0;
                let end = if has_joins { self.replicas() } else { self.model.replicas.into() };
                Receivers::Any { first: 0, end }
            }
        };
        Transition { local, sends: sends.into_iter().map(|(d, m)| (to(d), m)).collect() }
    }

    fn check(&self, scope: &[Scope], nodes: &[(usize, &NodeState)]) -> Evaluation {
        let view = View::of(&self.constants, nodes.iter().copied());
        let mut verdict = Evaluation::NOTHING;
        let is_judged = |property: &Property| {
            let needs_all = matches!(property.scope, Scope::Idle | Scope::End);
            scope.contains(&property.scope)
                && (self.constants.connected || !needs_all || property.name == MAJORITY_PROGRESS)
        };
        for (property, bit) in PROPERTIES.iter().zip(bits()).filter(|(p, _)| is_judged(p)) {
            let holds = (property.holds)(&view);
            verdict = match property.kind {
                Kind::Always => verdict.always(bit, holds),
                Kind::Sometimes => verdict.sometimes(bit, holds),
            };
        }
        verdict
    }

    /// Checks a whole state in one view. The memoised evaluation must give the same result.
    pub fn check_whole(&self, locals: &[&NodeState]) -> Evaluation {
        let nodes: Vec<_> = locals.iter().copied().enumerate().collect();
        self.check(&[Scope::Node, Scope::Pair], &nodes)
    }
}

impl engine::System for System {
    type NodeState = NodeState;
    type Message = Message<Application>;
    type Event = NodeEvent;

    fn nodes(&self) -> usize {
        self.nodes.len()
    }

    fn start(&self, node: usize) -> Transition<Self> {
        self.outcome(node, self.nodes[node].start())
    }

    fn deliver(
        &self,
        node: usize,
        local: &NodeState,
        src: usize,
        message: &Self::Message,
    ) -> Option<Transition<Self>> {
        let input = Input::Message(self.sender(src), message.clone());
        let (next, sends) = self.nodes[node].step(local, input);
        // A client would repeat a refused update at once, and without end while its replicas leave or join.
        let is_refusal =
            matches!(sends[..], [(_, Message::Refused { reason: Refusal::ReadOnly, .. })]);
        if is_refusal && next == *local && !self.model.changes.is_empty() {
            return None;
        }
        // A request for updates and a question are consumed even without a result, unless the receiver is
        // gone.
        let is_there = match local {
            NodeState::Replica(m) => m.member_state != MemberState::Lost,
            NodeState::Client(_) => true,
        };
        let acts = next != *local
            || !sends.is_empty()
            || is_there && matches!(message, Message::Pull { .. } | Message::Query { .. });
        acts.then(|| self.outcome(node, (next, sends)))
    }

    fn events(&self, node: usize, local: &NodeState) -> Vec<NodeEvent> {
        match local {
            NodeState::Replica(manager) => {
                let (gossip, vote): (Vec<_>, Vec<_>) = self
                    .enabled_timers(node, manager)
                    .into_iter()
                    .partition(|event| *event != NodeEvent::Timer(Timer::Order));
                let mut events = gossip;
                if manager.crashes > 0 && manager.is_active() {
                    events.push(NodeEvent::Crash);
                }
                events.extend(vote);
                events.extend(self.membership_events(
                    node,
                    manager,
                    ReplicaNode::membership_events,
                ));
                events
            }
            NodeState::Client(client) => {
                let mut events = if client.retries > 0 { retry_timers(client) } else { Vec::new() };
                let restarts = client.restarts < self.model.restarts;
                events.extend(restarts.then_some(NodeEvent::Crash));
                events
            }
        }
    }

    fn fire(&self, node: usize, local: &NodeState, event: &NodeEvent) -> Transition<Self> {
        match (event, &self.nodes[node], local) {
            (NodeEvent::Crash, Node::Replica(actor), NodeState::Replica(local)) => {
                Transition::quiet(NodeState::Replica(actor.crash(local)))
            }
            (NodeEvent::Crash, Node::Client(actor), NodeState::Client(local)) => {
                let (next, sends) = actor.restart(local);
                self.outcome(node, (NodeState::Client(next), sends))
            }
            (NodeEvent::Membership(change), Node::Replica(actor), NodeState::Replica(local)) => {
                let (next, sends) = actor.apply_event(local, *change);
                self.outcome(node, (NodeState::Replica(next), sends))
            }
            // The replica on the route can be gone.
            (NodeEvent::Timer(timer), Node::Client(actor), NodeState::Client(local))
                if !self.model.changes.is_empty() =>
            {
                let (next, sends) =
                    ClientNode { route: None, ..actor.clone() }.step(local, Input::Timer(*timer));
                self.outcome(node, (NodeState::Client(next), sends))
            }
            (NodeEvent::Timer(timer), actor, local) => {
                self.outcome(node, actor.step(local, Input::Timer(*timer)))
            }
            (NodeEvent::Crash | NodeEvent::Membership(_), ..) => {
                unreachable!("only replicas have these events")
            }
        }
    }

    /// This follows from monotonicity: logged, learnt, finished and reported updates stay so. Data that a
    /// crash can take is checked when it leaves a replica. `check_dead` tests this for every step.
    fn is_dead(&self, node: usize, local: &NodeState, src: usize, message: &Self::Message) -> bool {
        let (_, inner) = Header::split(message);
        let spent = match (&self.nodes[node], local) {
            (Node::Replica(actor), NodeState::Replica(local)) => {
                is_dead_at_replica(actor, local, src, &inner)
            }
            (_, NodeState::Client(local)) => {
                is_dead_at_client(local, src - src.min(self.replicas()), &inner)
            }
            _ => unreachable!("a party's state has the party's kind"),
        };
        spent && self.deliver(node, local, src, message).is_none()
    }

    fn is_eager(&self, _: usize, local: &NodeState, _: usize, message: &Self::Message) -> bool {
        let NodeState::Client(client) = local else {
            return self.model.changes.prompt_votes && matches!(message, Message::Sequencing(_));
        };
        let (_, inner) = Header::split(message);
        match &*inner {
            Message::UpdateReply { id, .. } | Message::QueryReply { id, .. } => {
                client.state.in_flight.contains_key(&id.serial.number)
            }
            _ => false,
        }
    }

    fn fair(&self, node: usize, local: &NodeState) -> Vec<NodeEvent> {
        let may_stop_forever = self.model.restart == Restart::OldCopy;
        match local {
            // Repetitions to a replica that has stopped would never end.
            _ if may_stop_forever => Vec::new(),
            NodeState::Replica(manager) => {
                let round = round_in_epoch(manager);
                let may_go_on = round < u64::from(self.model.views) + FAIR_VIEWS_MAX;
                let is_useful = |timer: &Timer| match timer {
                    // Gossip to a stopped replica would never end.
                    Timer::Gossip { to } => !self.model.outage.contains(&to.0),
                    Timer::Order | Timer::Retry { .. } => {
                        // The last member votes alone, without a message.
                        let acts = |step: Transition<Self>| {
                            !step.sends.is_empty()
                                || manager.changes.is_some() && step.local != *local
                        };
                        may_go_on && acts(self.fire(node, local, &NodeEvent::Timer(*timer)))
                    }
                };
                let timers = self.replica(node).due_timers(manager).filter(is_useful);
                let mut events: Vec<_> = timers.map(NodeEvent::Timer).collect();
                events.extend(self.membership_events(
                    node,
                    manager,
                    ReplicaNode::fair_membership_events,
                ));
                if may_go_on {
                    events.extend(
                        self.replica(node).fair_clock_event(manager).map(NodeEvent::Membership),
                    );
                }
                events
            }
            NodeState::Client(client) if client.unanswered_retries >= UNANSWERED_RETRIES_MAX => {
                Vec::new()
            }
            NodeState::Client(client) if self.model.retries_forever() => retry_timers(client),
            NodeState::Client(_) => Vec::new(),
        }
    }

    fn repeats(&self, message: &Self::Message) -> bool {
        match self.model.network {
            NetworkModel::Reorders | NetworkModel::CountsCopies | NetworkModel::Lossy => false,
            NetworkModel::DuplicatesRequests | NetworkModel::DuplicatesToSameReplica => {
                !matches!(message, Message::Gossip(_) | Message::Pull { .. })
            }
            NetworkModel::DuplicatesAll => true,
        }
    }

    fn keeps_receiver(&self, _: &Self::Message) -> bool {
        self.model.network == NetworkModel::DuplicatesToSameReplica
    }

    fn loses(&self) -> bool {
        self.model.network != NetworkModel::Reorders || !self.model.changes.is_empty()
    }

    /// A voter pulls again after a last fragment with a gap, and the answer would overtake the first one
    /// again.
    fn is_urgent(&self, message: &Self::Message) -> bool {
        matches!(message, Message::Gossip(gossip) if !gossip.complete)
    }

    fn may_be_obsolete(&self, message: &Self::Message) -> bool {
        matches!(message, Message::Query { .. })
    }

    fn is_obsolete(&self, _: usize, local: &NodeState, message: &Self::Message) -> bool {
        match (local, message) {
            (NodeState::Client(client), Message::Query { id, .. }) => is_answered(client, id),
            _ => false,
        }
    }

    fn check_node(&self, node: usize, local: &NodeState) -> Evaluation {
        self.check(&[Scope::Node], &[(node, local)])
    }

    fn check_pair(&self, a: usize, la: &NodeState, b: usize, lb: &NodeState) -> Evaluation {
        self.check(&[Scope::Pair], &[(a, la), (b, lb)])
    }

    fn check_idle(&self, locals: &[&NodeState]) -> Evaluation {
        let nodes: Vec<_> = locals.iter().copied().enumerate().collect();
        self.check(&[Scope::Idle], &nodes)
    }

    fn check_final(&self, locals: &[&NodeState]) -> Evaluation {
        let nodes: Vec<_> = locals.iter().copied().enumerate().collect();
        let mut verdict = self.check(&[Scope::End], &nodes);
        // An expected violation keeps the depth at which the search itself finds it.
        if self.model.final_invariants && self.model.expected == ExpectedVerdict::Holds {
            verdict.violated |= self.check_whole(locals).violated;
        }
        verdict
    }

    fn properties(&self) -> &[PropertyInfo] {
        &self.infos
    }

    fn message_kind(&self, message: &Self::Message) -> &'static str {
        let (_, inner) = Header::split(message);
        inner.kind()
    }

    fn event_kind(&self, event: &NodeEvent) -> &'static str {
        match event {
            NodeEvent::Timer(Timer::Gossip { .. }) => "gossip timer",
            NodeEvent::Timer(Timer::Retry { .. }) => "retry",
            NodeEvent::Timer(Timer::Order) => "vote timer",
            NodeEvent::Crash => "crash",
            NodeEvent::Membership(MembershipEvent::BackedUp) => "backup",
            NodeEvent::Membership(MembershipEvent::Restored) => "restored",
            NodeEvent::Membership(MembershipEvent::AskPeers) => "peers asked",
            NodeEvent::Membership(MembershipEvent::GraceEnds) => "grace over",
            NodeEvent::Membership(MembershipEvent::Poll(_)) => "poll",
            NodeEvent::Membership(MembershipEvent::Lost) => "lost",
            NodeEvent::Membership(MembershipEvent::Submit(_)) => "command submitted",
            NodeEvent::Membership(MembershipEvent::Heartbeat) => "heartbeat",
            NodeEvent::Membership(MembershipEvent::Renew) => "renewal",
            NodeEvent::Membership(
                MembershipEvent::TimePasses(_) | MembershipEvent::ReadsClocks(_),
            ) => "clock",
            NodeEvent::Membership(MembershipEvent::Trim) => "trim",
            NodeEvent::Membership(MembershipEvent::Repair(_)) => "repair",
        }
    }

    fn node_name(&self, node: usize) -> String {
        match self.sender(node) {
            Sender::Replica(id) => format!("{id:?}"),
            Sender::FrontEnd(id) => format!("{id:?}"),
        }
    }
}

impl System {
    fn membership_events(
        &self,
        node: usize,
        local: &ReplicaNodeState,
        which: fn(&ReplicaNode, &ReplicaNodeState) -> Vec<MembershipEvent>,
    ) -> Vec<NodeEvent> {
        which(self.replica(node), local).into_iter().map(NodeEvent::Membership).collect()
    }

    fn replica(&self, node: usize) -> &ReplicaNode {
        let Node::Replica(actor) = &self.nodes[node] else { unreachable!("replicas come first") };
        actor
    }

    /// Returns the timers that may fire before the faults end.
    ///
    /// The search leaves out timers without a reason, and those beyond the bounds of the model. Each of them
    /// is still tried in every state of a replica, and becomes a step if it does something wrong.
    fn enabled_timers(&self, node: usize, local: &ReplicaNodeState) -> Vec<NodeEvent> {
        let actor = self.replica(node);
        let is_within_bounds = |timer| match timer {
            Timer::Gossip { to } => {
                let is_repetition = local.gossiped_to >> to.0 & 1 == 1;
                !self.model.late_gossip
                    && self.model.changes.gossips_early(node as u16, actor.place_of(local, to).0)
                    && (!is_repetition || self.model.network == NetworkModel::Lossy)
            }
            Timer::Order | Timer::Retry { .. } => self.may_time_out(local),
        };
        let misbehaves = |timer, is_due: bool| {
            let (next, sends) = actor.step(local, Input::Timer(timer));
            next.violations != local.violations
                || !is_due && (next.state != local.state || !sends.is_empty())
        };
        let enabled = actor.timers(local).into_iter().filter(|&(timer, is_due)| {
            is_due && is_within_bounds(timer)
                || self.model.step_properties && misbehaves(timer, is_due)
        });
        enabled.map(|(timer, _)| NodeEvent::Timer(timer)).collect()
    }

    /// Returns whether the timer of the vote may fire before the faults end.
    fn may_time_out(&self, local: &ReplicaNodeState) -> bool {
        let sequencer = &local.state.sequencer;
        let has_reason = self.model.takeovers || !sequencer.requests.is_empty();
        match sequencer.phase {
            Phase::Follower => has_reason && round_in_epoch(local) < self.model.views.into(),
            // Without loss, a repetition adds nothing to a message that is late.
            Phase::Candidate { .. } | Phase::Leader { .. } => {
                self.model.network != NetworkModel::Reorders
            }
        }
    }
}

/// Searches all states of a model: see [`engine::search`].
///
/// This function is not generic, so the search is compiled once, with the optimisation of this package.
#[inline(never)]
pub fn search(
    tables: &Tables<System>,
    options: &Options,
    progress: &mut dyn FnMut(&Progress),
) -> Report {
    engine::search(tables, options, progress)
}

/// Finds a shortest path to a target: see [`engine::shortest`].
#[inline(never)]
pub fn shortest(
    tables: &Tables<System>,
    target: Target,
    options: &Options,
) -> Result<Option<Trace<System>>, End> {
    engine::shortest(tables, target, options)
}

/// Further views after the last fault. The limit ends the continuation if a bug makes leaders change forever.
const FAIR_VIEWS_MAX: u64 = 8;

/// Number of unanswered repetitions after which a client gives up, if its dependencies may be lost.
pub const UNANSWERED_RETRIES_MAX: u8 = 4;

/// Returns the number of the replica's view, which begins at zero in each epoch.
fn round_in_epoch(local: &ReplicaNodeState) -> u64 {
    local.state.replica.votes().view.round & u64::from(u32::MAX)
}

fn retry_timers(client: &ClientNodeState) -> Vec<NodeEvent> {
    let numbers = client.state.in_flight.keys();
    numbers.map(|number| NodeEvent::Timer(Timer::Retry { number: *number })).collect()
}
