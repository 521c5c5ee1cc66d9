//! Connects a [`Model`] to the model checker: tells it which messages and events each node can handle, and
//! evaluates the properties.
//!
//! A run has two phases. Until the faults end, the search tries every event within the bounds of the model.
//! From each state it then follows a *fair continuation*, in which messages arrive and timers fire until
//! nothing is left to do.
//!
//! The documentation of [`model_checker`] defines *witness*, *dead* and *eager*.

use crate::{
    application::Application,
    dead_messages::{is_answered, is_dead_at_client, is_dead_at_replica},
    model::{ExpectedVerdict, Model, NetworkModel, Restart},
    model_checker::{
        self, Evaluation, Expectation, Options, Progress, PropertyInfo, Receivers, Report,
        SearchEnd, Tables, Target, Trace, Transition,
    },
    node::{
        Header, LifeStage, MembershipEvent, ModelClient, ModelClientState, ModelReplica,
        ModelReplicaState, Node, NodeState, Outgoing,
    },
    properties::{Kind, PROPERTIES, Property, Scope},
    view::{Constants, View},
};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::{
    Destination, Message, Refusal, Sender, Timer,
    causal::{ClientId, ReplicaId},
    node::Input,
    ordered::{ConsensusMessage, Phase},
};

/// The nodes and properties of a model, in the form that the model checker searches.
#[derive(Debug)]
pub struct System {
    /// The model.
    pub model: Model,
    /// Replicas first, then clients.
    pub nodes: Vec<Node>,
    constants: Constants,
    property_infos: Vec<PropertyInfo>,
}

/// An internal step of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum NodeEvent {
    /// A timer fires.
    Timer(Timer),
    /// The node crashes and restarts. A replica keeps its disk, and a client loses all its state.
    Crash,
    /// An event that a replica's runtime or operator would cause, such as a poll or a reconfiguration
    /// command.
    Membership(MembershipEvent),
}

/// Returns the bit of each property in an [`Evaluation`]. Invariants and witnesses are numbered separately,
/// because each kind has its own bit set.
fn property_bits() -> impl Iterator<Item = u32> {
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
    /// Creates the system of a model. `variant` is the correct protocol, or one with a seeded bug.
    pub fn new(model: &Model, variant: Variant) -> Self {
        let nodes = model.nodes(variant);
        let property_infos = PROPERTIES.iter().zip(property_bits()).map(|(p, bit)| PropertyInfo {
            name: p.name,
            expectation: match (p.kind, p.scope) {
                (Kind::Sometimes, _) => Expectation::Sometimes,
                (Kind::Always, Scope::End) => Expectation::Finally,
                (Kind::Always, _) => Expectation::Always,
            },
            bit,
        });
        let property_infos = property_infos.collect();

        Self { model: model.clone(), nodes, constants: model.constants(), property_infos }
    }

    /// Returns the network semantics and the state-space reductions for this model.
    pub fn model_options(&self) -> model_checker::ModelOptions {
        model_checker::ModelOptions {
            network: match self.model.network {
                NetworkModel::CountsCopies => model_checker::Network::Bag,
                _ => model_checker::Network::Once,
            },
            lossy: self.model.network == NetworkModel::Lossy,
            drop_dead: true,
            eager: self.model.eager || self.model.changes.instant_consensus,
        }
    }

    fn replicas(&self) -> usize {
        self.model.membership_for_clients().replicas.into()
    }

    /// Returns the sender's identity that the receivers of this node's messages see.
    pub fn sender(&self, node: usize) -> Sender {
        match node.checked_sub(self.replicas()) {
            None => Sender::Replica(ReplicaId(node as u16)),
            Some(client) => Sender::FrontEnd(ClientId(client as u64)),
        }
    }

    /// Turns the result of a node's step into a transition, without the messages that the model always loses.
    fn transition(
        &self,
        node: usize,
        (local, mut sends): (NodeState, Vec<Outgoing>),
    ) -> Transition<Self> {
        for (_, to) in self.model.broken_links.iter().filter(|(from, _)| usize::from(*from) == node)
        {
            sends.retain(|sent| sent.0 != Destination::Replica(ReplicaId(*to)));
        }
        // All read replicas share this identifier, so it is not an address. Only a seeded bug sends to it.
        sends.retain(|sent| sent.0 != Destination::Replica(ReplicaId::READ_REPLICA));
        if self.model.loses_forwards {
            sends
                .retain(|sent| !matches!(sent.1, Message::Consensus(ConsensusMessage::Forward(_))));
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

    /// Evaluates the properties with one of these scopes on the given nodes.
    fn check(&self, scope: &[Scope], nodes: &[(usize, &NodeState)]) -> Evaluation {
        let view = View::new(&self.constants, nodes.iter().copied());
        let mut verdict = Evaluation::NOTHING;
        let is_checked = |property: &Property| {
            scope.contains(&property.scope)
                && (self.constants.connected || !property.needs_connected_replicas())
        };

        for (property, bit) in PROPERTIES.iter().zip(property_bits()).filter(|(p, _)| is_checked(p))
        {
            let holds = (property.holds)(&view);
            verdict = match property.kind {
                Kind::Always => verdict.always(bit, holds),
                Kind::Sometimes => verdict.sometimes(bit, holds),
            };
        }
        verdict
    }

    /// Checks a whole state in a single [`View`], instead of node by node and pair by pair. The memoised
    /// evaluation must give the same result.
    pub fn check_whole(&self, locals: &[&NodeState]) -> Evaluation {
        let nodes: Vec<_> = locals.iter().copied().enumerate().collect();
        self.check(&[Scope::Node, Scope::Pair], &nodes)
    }
}

impl model_checker::System for System {
    type NodeState = NodeState;
    type Message = Message<Application>;
    type Event = NodeEvent;

    fn nodes(&self) -> usize {
        self.nodes.len()
    }

    fn start(&self, node: usize) -> Transition<Self> {
        self.transition(node, self.nodes[node].start())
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

        // Ignore this delivery, because the client would retry the refused update immediately, and keep doing
        // so for as long as its replicas are leaving or joining.
        let is_refusal =
            matches!(sends[..], [(_, Message::Refused { reason: Refusal::ReadOnly, .. })]);
        if is_refusal && next == *local && !self.model.changes.is_empty() {
            return None;
        }

        // A running node consumes a pull or a query even if nothing comes of it.
        let is_running = match local {
            NodeState::Replica(m) => m.life_stage != LifeStage::Lost,
            NodeState::Client(_) => true,
        };
        let has_effect = next != *local
            || !sends.is_empty()
            || is_running && matches!(message, Message::Pull { .. } | Message::Query { .. });
        has_effect.then(|| self.transition(node, (next, sends)))
    }

    fn events(&self, node: usize, local: &NodeState) -> Vec<NodeEvent> {
        match local {
            NodeState::Replica(replica) => {
                let (gossip, consensus): (Vec<_>, Vec<_>) = self
                    .enabled_timers(node, replica)
                    .into_iter()
                    .partition(|event| *event != NodeEvent::Timer(Timer::Order));

                let mut events = gossip;
                if replica.crashes > 0 && replica.is_active() {
                    events.push(NodeEvent::Crash);
                }
                events.extend(consensus);
                events.extend(self.membership_events(
                    node,
                    replica,
                    ModelReplica::membership_events,
                ));
                events
            }
            NodeState::Client(client) => {
                let mut events = if client.retries > 0 { retry_timers(client) } else { Vec::new() };
                if client.restarts < self.model.restarts {
                    events.push(NodeEvent::Crash);
                }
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
                self.transition(node, (NodeState::Client(next), sends))
            }
            (NodeEvent::Membership(change), Node::Replica(actor), NodeState::Replica(local)) => {
                let (next, sends) = actor.apply_event(local, *change);
                self.transition(node, (NodeState::Replica(next), sends))
            }
            // The replica on the client's fixed route may have been removed, so a retry can go anywhere.
            (NodeEvent::Timer(timer), Node::Client(actor), NodeState::Client(local))
                if !self.model.changes.is_empty() =>
            {
                let (next, sends) =
                    ModelClient { route: None, ..actor.clone() }.step(local, Input::Timer(*timer));
                self.transition(node, (NodeState::Client(next), sends))
            }
            (NodeEvent::Timer(timer), actor, local) => {
                self.transition(node, actor.step(local, Input::Timer(*timer)))
            }
            (NodeEvent::Crash | NodeEvent::Membership(_), ..) => {
                unreachable!("only replicas have these events")
            }
        }
    }

    /// A message stays dead because a node's knowledge only grows. The rules in `dead_messages.rs` allow for
    /// knowledge that a crash can erase, and `check_dead` tests them against every step.
    fn is_dead(&self, node: usize, local: &NodeState, src: usize, message: &Self::Message) -> bool {
        let (_, inner) = Header::split(message);
        let looks_dead = match (&self.nodes[node], local) {
            (Node::Replica(actor), NodeState::Replica(local)) => {
                is_dead_at_replica(actor, local, src, &inner)
            }
            (_, NodeState::Client(local)) => {
                is_dead_at_client(local, src.saturating_sub(self.replicas()), &inner)
            }
            _ => unreachable!("a node and its state are of the same kind"),
        };

        looks_dead && self.deliver(node, local, src, message).is_none()
    }

    fn is_eager(&self, _: usize, local: &NodeState, _: usize, message: &Self::Message) -> bool {
        let NodeState::Client(client) = local else {
            return self.model.changes.instant_consensus
                && matches!(message, Message::Consensus(_));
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
            // Retries and retransmissions to a replica that has stopped would never end.
            _ if may_stop_forever => Vec::new(),
            NodeState::Replica(replica) => {
                let round = round_in_epoch(replica);
                let has_views_left = round < u64::from(self.model.views) + FAIR_VIEWS_MAX;
                let is_useful = |timer: &Timer| match timer {
                    // Gossip to a stopped replica would never end.
                    Timer::Gossip { to } => !self.model.outage.contains(&to.0),
                    Timer::Order | Timer::Retry { .. } => {
                        // A single member reaches consensus without sending a message.
                        let has_effect = |step: Transition<Self>| {
                            !step.sends.is_empty()
                                || replica.changes.is_some() && step.local != *local
                        };
                        has_views_left
                            && has_effect(self.fire(node, local, &NodeEvent::Timer(*timer)))
                    }
                };

                let timers = self.replica(node).due_timers(replica).filter(is_useful);
                let mut events: Vec<_> = timers.map(NodeEvent::Timer).collect();
                events.extend(self.membership_events(
                    node,
                    replica,
                    ModelReplica::fair_membership_events,
                ));
                if has_views_left {
                    events.extend(
                        self.replica(node).fair_clock_event(replica).map(NodeEvent::Membership),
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

    fn may_be_duplicated(&self, message: &Self::Message) -> bool {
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

    fn may_lose_messages(&self) -> bool {
        self.model.network != NetworkModel::Reorders || !self.model.changes.is_empty()
    }

    /// Delivers the earlier fragments of gossip before the last one. If the last one came first, an acceptor
    /// would pull the missing records, and the fragments of each answer could be reordered in the same way
    /// forever.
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
        // Skip this if the model expects a violation, so that it is reported at the depth where the search
        // itself finds it.
        if self.model.final_invariants && self.model.expected == ExpectedVerdict::Holds {
            verdict.violated |= self.check_whole(locals).violated;
        }
        verdict
    }

    fn properties(&self) -> &[PropertyInfo] {
        &self.property_infos
    }

    fn message_kind(&self, message: &Self::Message) -> &'static str {
        let (_, inner) = Header::split(message);
        inner.kind()
    }

    fn event_kind(&self, event: &NodeEvent) -> &'static str {
        match event {
            NodeEvent::Timer(Timer::Gossip { .. }) => "gossip timer",
            NodeEvent::Timer(Timer::Retry { .. }) => "retry",
            NodeEvent::Timer(Timer::Order) => "consensus timer",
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
        local: &ModelReplicaState,
        which: fn(&ModelReplica, &ModelReplicaState) -> Vec<MembershipEvent>,
    ) -> Vec<NodeEvent> {
        which(self.replica(node), local).into_iter().map(NodeEvent::Membership).collect()
    }

    fn replica(&self, node: usize) -> &ModelReplica {
        let Node::Replica(actor) = &self.nodes[node] else { unreachable!("replicas come first") };
        actor
    }

    /// Returns the timers that may fire before the faults end.
    ///
    /// The search leaves out timers that have no work to do, and those beyond the bounds of the model. Each
    /// of them is still tried in every state, and becomes a step if it violates a property or has an
    /// unexpected effect.
    fn enabled_timers(&self, node: usize, local: &ModelReplicaState) -> Vec<NodeEvent> {
        let actor = self.replica(node);
        let is_within_bounds = |timer| match timer {
            Timer::Gossip { to } => {
                let is_retransmission = local.gossiped_to >> to.0 & 1 == 1;
                !self.model.late_gossip
                    && self
                        .model
                        .changes
                        .gossips_early(node as u16, actor.node_for_entry(local, to).0)
                    && (!is_retransmission || self.model.network == NetworkModel::Lossy)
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

    /// Returns whether the consensus timer may fire before the faults end.
    fn may_time_out(&self, local: &ModelReplicaState) -> bool {
        let consensus = &local.state.consensus;
        let has_reason = self.model.takeovers || !consensus.requests.is_empty();
        match consensus.phase {
            Phase::Follower => has_reason && round_in_epoch(local) < self.model.views.into(),
            // If the network loses nothing, a retransmission has the same effect as a late original.
            Phase::Candidate { .. } | Phase::Leader { .. } => {
                self.model.network != NetworkModel::Reorders
            }
        }
    }
}

/// Searches all states of a model: see [`model_checker::search`].
///
/// This function is not generic, so the search is compiled once, with the optimisation of this package.
#[inline(never)]
pub fn search(
    tables: &Tables<System>,
    options: &Options,
    progress: &mut dyn FnMut(&Progress),
) -> Report {
    model_checker::search(tables, options, progress)
}

/// Finds a shortest path to a target: see [`model_checker::shortest`].
#[inline(never)]
pub fn shortest(
    tables: &Tables<System>,
    target: Target,
    options: &Options,
) -> Result<Option<Trace<System>>, SearchEnd> {
    model_checker::shortest(tables, target, options)
}

/// Maximum number of additional consensus views (leader terms) after the last fault. It ends the fair
/// continuation if a bug makes leaders change forever.
const FAIR_VIEWS_MAX: u64 = 8;

/// Number of unanswered retries after which a client gives up, if its dependencies may be lost.
pub const UNANSWERED_RETRIES_MAX: u8 = 4;

/// Returns the round of the replica's view within its epoch, which is in the lower 32 bits.
fn round_in_epoch(local: &ModelReplicaState) -> u64 {
    local.state.durable.acceptor().view.round & u64::from(u32::MAX)
}

fn retry_timers(client: &ModelClientState) -> Vec<NodeEvent> {
    let numbers = client.state.in_flight.keys();
    numbers.map(|number| NodeEvent::Timer(Timer::Retry { number: *number })).collect()
}
