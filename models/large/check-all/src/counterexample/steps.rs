//! Describes each step of a trace for the renderer: the node, its action, the received message and the
//! sent ones.
//!
//! Each node has a *lane*, its column in the sequence diagram. A step is *fair* if it belongs to the
//! fault-free end of a trace, in which every message arrives and the replicas must converge.

use super::{
    Action, ModelState,
    describe::{gossip_label, label, mentioned_updates},
    describe_script, lane, with_change,
};
use chinwag_diagrams::{MessageRef, Run, RunStep, SentMessage, StepKind};
use chinwag_model_catalogue::{
    application::Application,
    model_checker::{Envelope, PathStep, Receivers, Stage, System as _},
    node::{Header, MembershipEvent, Node},
    system::{NodeEvent, System},
};
use chinwag_proto::{Message, Timer, ordered::ConsensusMessage};
use std::collections::HashMap;

type MessageEnvelope = Envelope<Message<Application>>;

/// Builds a [`Run`], and connects each received message with the step that sent it.
#[derive(Default)]
pub(super) struct RunBuilder {
    /// The lanes and the steps so far.
    pub run: Run,
    /// The identifiers of the copies of each sent message, oldest first.
    ids: HashMap<MessageEnvelope, Vec<u64>>,
    last_id: u64,
}

impl RunBuilder {
    /// Begins a run with a lane for each node, and the first requests of all clients.
    pub fn start(system: &System, start: &ModelState) -> Self {
        let mut builder = Self::default();
        let scripts = system.model.client_scripts();
        for (node, local) in start.locals.iter().enumerate() {
            builder.run.lanes.push(lane(system.node_name(node), local));
            let Node::Client(client) = &system.nodes[node] else { continue };
            let action =
                format!("begins: {}", describe_script(&scripts[client.node.id.0 as usize]));
            let step = RunStep { lane: node, action, kind: StepKind::Start, ..RunStep::default() };
            builder.add_with_sends(step, system.start(node).sends);
        }
        builder
    }

    /// Adds one step of a path.
    pub fn add_step(&mut self, system: &System, step: &PathStep<System>) {
        let fair = step.stage == Stage::Fair;
        let (kind, received) = match &step.action {
            Action::Deliver { envelope, .. } => (StepKind::Action, Some(self.receive(envelope))),
            Action::Fire { event: NodeEvent::Timer(_), .. } => (StepKind::Action, None),
            Action::Fire { event: NodeEvent::Crash | NodeEvent::Membership(_), .. } => {
                (StepKind::Fault, None)
            }
            // A fair step drops only a message that would have no effect, so hide it.
            Action::Drop(_) if fair => return,
            Action::Drop(envelope) => return self.add_losses([envelope], fair),
            Action::LoseAll => return self.add_losses(&step.before.in_flight, fair),
        };

        let (lane, action, sends) = describe_action(system, &step.action, &step.before);
        let described = RunStep { lane, action, kind, received, fair, ..RunStep::default() };
        let described = with_change(described, &step.before.locals[lane], &step.after.locals[lane]);
        self.add_with_sends(described, sends);
    }

    /// Returns the run, whose last state is `end`.
    pub fn finish(self, end: &ModelState) -> Run {
        let copies = end.in_flight.iter().filter_map(|envelope| self.ids.get(envelope));
        Run { in_flight: copies.flatten().copied().collect(), ..self.run }
    }

    fn add_losses<'a>(&mut self, lost: impl IntoIterator<Item = &'a MessageEnvelope>, fair: bool) {
        for envelope in lost {
            let step = RunStep {
                lane: envelope.to.receivers().start,
                action: format!("The network loses {}", label(&envelope.message)),
                kind: StepKind::Loss,
                received: Some(self.receive(envelope)),
                fair,
                ..RunStep::default()
            };
            self.run.steps.push(step);
        }
    }

    fn add_with_sends(&mut self, mut step: RunStep, sends: Vec<(Receivers, Message<Application>)>) {
        for (to, message) in sends {
            let id = self.new_id();
            step.sent.push(SentMessage { id, to: only_receiver(to), label: label(&message) });
            self.ids.entry(MessageEnvelope { src: step.lane, to, message }).or_default().push(id);
        }
        self.run.steps.push(step);
    }

    /// Describes a message for the step that takes it from the network.
    fn receive(&mut self, envelope: &MessageEnvelope) -> MessageRef {
        let latest = self.ids.get(envelope).and_then(|ids| ids.last());
        let id = latest.copied().unwrap_or_else(|| self.new_id());
        MessageRef { id, label: label(&envelope.message), from: Some(envelope.src) }
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

/// Returns the receiver of a message, or `None` if any of several can take it.
pub(super) fn only_receiver(to: Receivers) -> Option<usize> {
    match to {
        Receivers::Node(node) => Some(node),
        Receivers::Any { first, end } => (end == first + 1).then_some(first),
    }
}

/// Executes `action` in the state `before`. Returns the index of the acting node, a description of the
/// action, and the messages that it sends.
pub fn describe_action(
    system: &System,
    action: &Action,
    before: &ModelState,
) -> (usize, String, Vec<(Receivers, Message<Application>)>) {
    match action {
        Action::Deliver { envelope, node } => {
            let node = *node;
            let src = envelope.src;
            let message = &envelope.message;
            let outcome = system.deliver(node, &before.locals[node], src, message);
            let text = describe_receipt(message, &system.node_name(src));
            (node, text, outcome.map_or_else(Vec::new, |outcome| outcome.sends))
        }
        Action::Fire { node, event } => {
            let outcome = system.fire(*node, &before.locals[*node], event);
            let text = match event {
                NodeEvent::Timer(Timer::Gossip { to }) if outcome.sends.is_empty() => {
                    format!("has no news for {to:?}")
                }
                _ => describe_event(event),
            };
            (*node, text, outcome.sends)
        }
        Action::Drop(envelope) => {
            let text = format!("does not receive {}", label(&envelope.message));
            (envelope.to.receivers().start, text, Vec::new())
        }
        Action::LoseAll => (0, "all messages in flight are lost".to_owned(), Vec::new()),
    }
}

fn describe_receipt(message: &Message<Application>, from: &str) -> String {
    let (_, inner) = Header::split(message);
    match &*inner {
        Message::Update(u) => format!("receives update {:?} {:?}", u.id, u.op),
        Message::UpdateReply { id, ts, .. } => {
            format!("learns that {id:?} is recorded at {ts:?}")
        }
        Message::Consensus(consensus) => describe_consensus(consensus, from),
        Message::Query { id, .. } => format!("receives query {id:?}"),
        Message::QueryReply { id, answer, .. } => format!("reads {answer:?} ({id:?})"),
        Message::Refused { id, reason } => format!("is refused {id:?}: {reason:?}"),
        Message::Gossip(gossip) => format!("receives {} from {from}", gossip_label(gossip)),
        Message::Pull { .. } => format!("is asked by {from} for missing records"),
        Message::Tell { body, .. } => match mentioned_updates(body) {
            Some(updates) => format!("hears of {updates:?} from {from}"),
            None => format!("receives from {from} {}", label(message)),
        },
    }
}

/// Describes the receipt of a consensus message.
fn describe_consensus(consensus: &ConsensusMessage<Application>, from: &str) -> String {
    match consensus {
        ConsensusMessage::Forward(update) => format!("gets update {:?} from {from}", update.id),
        ConsensusMessage::NewView { view } => format!("hears that {:?} wants to lead", view.leader),
        ConsensusMessage::Joined { accepted: None, .. } => {
            format!("hears that {from} has joined its view")
        }
        ConsensusMessage::Joined { accepted: Some(last), .. } => {
            format!("hears that {from} has joined its view, and had accepted {last:?}")
        }
        ConsensusMessage::Propose(proposal) => {
            format!("is asked by {from} for a vote on {proposal:?}")
        }
        ConsensusMessage::Accepted { .. } => format!("hears that {from} has accepted"),
        ConsensusMessage::Chosen { .. } => format!("hears from {from} that a quorum has accepted"),
        ConsensusMessage::RaiseBarrier { position } => {
            format!("is asked by {from} to raise its barrier to {position}")
        }
        ConsensusMessage::BarrierRaised { .. } => {
            format!("hears that {from} has raised its barrier")
        }
        ConsensusMessage::Command(_) => format!("gets a reconfiguration command from {from}"),
    }
}

/// Describes an internal step of a node.
pub fn describe_event(event: &NodeEvent) -> String {
    match event {
        NodeEvent::Timer(Timer::Gossip { to }) => format!("gossips to {to:?}"),
        NodeEvent::Timer(Timer::Order) => {
            "retransmits its consensus messages, or wants to lead".to_owned()
        }
        NodeEvent::Timer(Timer::Retry { number }) => format!("times out and retries #{number}"),
        NodeEvent::Crash => "crashes and restarts from its disk".to_owned(),
        NodeEvent::Membership(MembershipEvent::BackedUp) => "is backed up".to_owned(),
        NodeEvent::Membership(MembershipEvent::Restored) => {
            "restarts from an old copy of its disk".to_owned()
        }
        NodeEvent::Membership(MembershipEvent::AskPeers) => {
            "asks its peers whether it has lost state".to_owned()
        }
        NodeEvent::Membership(MembershipEvent::GraceEnds) => {
            "reaches the end of its grace period".to_owned()
        }
        NodeEvent::Membership(MembershipEvent::Poll(Some(member))) => format!("polls {member:?}"),
        NodeEvent::Membership(MembershipEvent::Poll(None)) => "polls all members".to_owned(),
        NodeEvent::Membership(MembershipEvent::Lost) => "is lost permanently".to_owned(),
        NodeEvent::Membership(MembershipEvent::Submit(index)) => {
            format!("is asked for scripted reconfiguration {}", index + 1)
        }
        NodeEvent::Membership(MembershipEvent::Heartbeat) => "sends heartbeats".to_owned(),
        NodeEvent::Membership(MembershipEvent::Renew) => "asks for a new epoch".to_owned(),
        NodeEvent::Membership(MembershipEvent::TimePasses(ms)) => format!("waits for {ms} ms"),
        NodeEvent::Membership(MembershipEvent::ReadsClocks(index)) => {
            let reading = &chinwag_model_catalogue::node::READINGS[usize::from(*index)];
            format!("reads the time: {reading}")
        }
        NodeEvent::Membership(MembershipEvent::Trim) => "trims its log".to_owned(),
        NodeEvent::Membership(MembershipEvent::Repair(source)) => {
            format!("asks {source:?} for a snapshot")
        }
    }
}
