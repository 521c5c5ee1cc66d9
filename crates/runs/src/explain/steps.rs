//! Describes each step of a trace for the renderer: the node, its action, the received message and the
//! sent ones.

use super::{
    Action, Snapshot,
    describe::{describe_client_message, gossip_label, label},
    describe_script, lane, with_change,
};
use crate::recording::{Frame, RunBuilder};
use chinwag_catalogue::{
    application::Application,
    engine::{Envelope, PathStep, Receivers, Stage, System as _},
    node::{MembershipEvent, Node},
    system::{NodeEvent, System},
};
use chinwag_proto::{Message, ReplicaId, Sequencing, Timer};
use chinwag_render::{RunStep, StepKind};
use serde_json::Value;

type MessageEnvelope = Envelope<Message<Application>>;

/// Adds a lane for each node, and the first requests of all clients.
pub(super) fn add_start(
    builder: &mut RunBuilder<MessageEnvelope>,
    system: &System,
    start: &Snapshot,
) {
    let scripts = system.model.client_scripts();
    for (node, local) in start.locals.iter().enumerate() {
        builder.add_lane(lane(system.node_name(node), local), Value::Null);
        let Node::Client(client) = &system.nodes[node] else { continue };
        let action = format!("begins: {}", describe_script(&scripts[client.node.id.0 as usize]));
        let step = RunStep { lane: node, action, kind: StepKind::Start, ..RunStep::default() };
        add_with_sends(builder, step, system.start(node).sends);
    }
}

/// Adds one step of a path.
pub(super) fn add_step(
    builder: &mut RunBuilder<MessageEnvelope>,
    system: &System,
    step: &PathStep<System>,
) {
    let fair = step.stage == Stage::Fair;
    let (kind, received) = match &step.action {
        Action::Deliver { envelope, .. } => (
            StepKind::Action,
            Some(builder.receive(envelope, envelope.src, label(&envelope.message))),
        ),
        Action::Fire { event: NodeEvent::Timer(_), .. } => (StepKind::Action, None),
        Action::Fire { event: NodeEvent::Crash | NodeEvent::Membership(_), .. } => {
            (StepKind::Fault, None)
        }
        // A fair continuation delivers everything once. Messages without an effect are left out.
        Action::Drop(_) if fair => return,
        Action::Drop(envelope) => return add_losses(builder, [envelope], fair),
        Action::LoseAll => return add_losses(builder, &step.before.in_flight, fair),
    };
    let (lane, action, sends) = describe_action(system, &step.action, &step.before);
    let described = RunStep { lane, action, kind, received, fair, ..RunStep::default() };
    let described = with_change(described, &step.before.locals[lane], &step.after.locals[lane]);
    add_with_sends(builder, described, sends);
}

fn add_losses<'a>(
    builder: &mut RunBuilder<MessageEnvelope>,
    lost: impl IntoIterator<Item = &'a MessageEnvelope>,
    fair: bool,
) {
    for envelope in lost {
        let to = envelope.to.receivers().start;
        let step = builder.lose(envelope, envelope.src, to, label(&envelope.message));
        builder.push(RunStep { fair, ..step }, Frame::default());
    }
}

fn add_with_sends(
    builder: &mut RunBuilder<MessageEnvelope>,
    mut step: RunStep,
    sends: Vec<(Receivers, Message<Application>)>,
) {
    for (to, message) in sends {
        let label = label(&message);
        step.sent.push(builder.send(
            MessageEnvelope { src: step.lane, to, message },
            only_receiver(to),
            label,
        ));
    }
    builder.push(step, Frame::default());
}

fn only_receiver(to: Receivers) -> Option<usize> {
    match to {
        Receivers::Node(node) => Some(node),
        Receivers::Any { first, end } => (end == first + 1).then_some(first),
    }
}

/// Returns the node, its action as text, and its messages.
pub fn describe_action(
    system: &System,
    action: &Action,
    before: &Snapshot,
) -> (usize, String, Vec<(Receivers, Message<Application>)>) {
    match action {
        Action::Deliver { envelope, node } => {
            let node = *node;
            let src = envelope.src;
            let message = &envelope.message;
            let outcome = system.deliver(node, &before.locals[node], src, message);
            let words = describe_receipt(message, &system.node_name(src));
            (node, words, outcome.map_or_else(Vec::new, |outcome| outcome.sends))
        }
        Action::Fire { node, event } => {
            let outcome = system.fire(*node, &before.locals[*node], event);
            let words = match event {
                NodeEvent::Timer(Timer::Gossip { to }) if outcome.sends.is_empty() => {
                    describe_idle_gossip(*to)
                }
                _ => describe_event(event),
            };
            (*node, words, outcome.sends)
        }
        Action::Drop(envelope) => {
            let words = format!("does not receive {}", label(&envelope.message));
            (envelope.to.receivers().start, words, Vec::new())
        }
        Action::LoseAll => (0, "all messages in flight are lost".to_owned(), Vec::new()),
    }
}

pub(crate) fn describe_receipt(message: &Message<Application>, from: &str) -> String {
    match message {
        Message::Update(u) => format!("receives update {:?} {:?}", u.id, u.op),
        Message::UpdateReply { id, ts, .. } => {
            format!("learns that {id:?} is recorded at {ts:?}")
        }
        Message::Sequencing(vote) => describe_vote(vote, from),
        Message::Query { id, .. } => format!("receives query {id:?}"),
        Message::QueryReply { id, answer, .. } => format!("reads {answer:?} ({id:?})"),
        Message::Refused { id, reason } => format!("is refused {id:?}: {reason:?}"),
        Message::Gossip(gossip) => format!("receives {} from {from}", gossip_label(gossip)),
        Message::Pull { .. } => format!("is asked by {from} for missing records"),
        Message::Tell { body, .. } => {
            format!("hears of {} from {from}", describe_client_message(body))
        }
    }
}

/// A step of the vote on ordered updates.
fn describe_vote(vote: &Sequencing<Application>, from: &str) -> String {
    match vote {
        Sequencing::Forward(update) => format!("gets update {:?} from {from}", update.id),
        Sequencing::NewView { view } => format!("hears that {:?} wants to lead", view.leader),
        Sequencing::Joined { .. } => format!("hears that {from} has joined its view"),
        Sequencing::Propose(proposal) => format!("is asked by {from} for a vote on {proposal:?}"),
        Sequencing::Accepted { .. } => format!("hears that {from} has accepted"),
        Sequencing::Chosen { .. } => format!("hears from {from} that a majority has accepted"),
        Sequencing::RaiseBarrier { position } => {
            format!("is asked by {from} to raise its barrier to {position}")
        }
        Sequencing::BarrierRaised { .. } => format!("hears that {from} has raised its barrier"),
        Sequencing::Command(_) => format!("gets a command to change the members from {from}"),
    }
}

/// Describes a timer for gossip that is not due.
pub(crate) fn describe_idle_gossip(to: ReplicaId) -> String {
    format!("has no news for {to:?}")
}

/// Describes an internal step of a node.
pub fn describe_event(event: &NodeEvent) -> String {
    match event {
        NodeEvent::Timer(Timer::Gossip { to }) => format!("gossips to {to:?}"),
        NodeEvent::Timer(Timer::Order) => {
            "repeats its part in the vote, or wants to lead".to_owned()
        }
        NodeEvent::Timer(Timer::Retry { number }) => format!("times out and repeats #{number}"),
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
            format!("is asked for change {} of the model", index + 1)
        }
        NodeEvent::Membership(MembershipEvent::Heartbeat) => "sends heartbeats".to_owned(),
        NodeEvent::Membership(MembershipEvent::Renew) => "asks for a renewal".to_owned(),
        NodeEvent::Membership(MembershipEvent::TimePasses(ms)) => format!("waits for {ms} ms"),
        NodeEvent::Membership(MembershipEvent::Trim) => "trims its log".to_owned(),
        NodeEvent::Membership(MembershipEvent::Repair(source)) => {
            format!("asks {source:?} for a copy")
        }
    }
}
