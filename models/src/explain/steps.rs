//! Describes each step of a trace for the renderer: the party, its action, the received message and the
//! sent ones.

use super::{
    Action, Snapshot,
    describe::{gossip_label, label, told},
    describe_script, with_change,
};
use crate::{
    application::Application,
    engine::{self, Envelope, Receivers, Stage, System as _},
    node::{MembershipEvent, Node, NodeState},
    render::{MessageRef, RunStep, SentMessage, StepKind},
    system::{NodeEvent, System},
};
use chinwag::{
    ReplicaId,
    protocol::{Message, Sequencing, Timer},
};
use std::collections::HashMap;

type Letter = Envelope<Message<Application>>;

/// A story under construction.
pub(super) struct Telling<'a> {
    system: &'a System,
    /// The first state of every node.
    pub starts: Vec<&'a NodeState>,
    /// The steps so far.
    pub steps: Vec<RunStep>,
    /// For each step of the trace, with which step of the story it begins.
    pub begins: Vec<usize>,
    /// The number of the copy that is in flight.
    ids: HashMap<Letter, u64>,
    next_id: u64,
}

impl<'a> Telling<'a> {
    /// Returns the first requests of all clients.
    pub fn begin(system: &'a System, start: &'a Snapshot) -> Self {
        let starts = start.locals.iter().collect();
        let steps = Vec::new();
        let begins = Vec::new();
        let ids = HashMap::new();
        let mut telling = Self { system, starts, steps, begins, ids, next_id: 1 };
        let scripts = system.model.client_scripts();
        for node in 0..system.nodes() {
            let sends = system.start(node).sends;
            let Node::Client(client) = &system.nodes[node] else { continue };
            let script = describe_script(&scripts[client.node.id.0 as usize]);
            let step =
                RunStep { lane: node, action: format!("begins: {script}"), ..RunStep::default() };
            let step = RunStep { kind: StepKind::Start, ..step };
            telling.push(step, node, sends);
        }
        telling
    }

    /// Describes one step of the trace.
    pub fn step(&mut self, step: &engine::PathStep<System>) {
        self.begins.push(self.steps.len());
        match &step.action {
            Action::Deliver { .. } | Action::Fire { .. } => self.act(step),
            // A fair continuation delivers everything once. Messages without an effect are left out.
            Action::Drop(_) if step.stage == Stage::Fair => {}
            Action::Drop(letter) => self.lose(letter, step.stage),
            Action::LoseAll => {
                for letter in &step.before.in_flight {
                    self.lose(letter, step.stage);
                }
            }
        }
    }

    fn act(&mut self, step: &engine::PathStep<System>) {
        let (node, action, sends) = happening(self.system, &step.action, &step.before);
        let mut told = RunStep { lane: node, action, ..RunStep::default() };
        told.fair = step.stage == Stage::Fair;
        match &step.action {
            Action::Deliver { envelope, .. } => told.received = Some(self.received(envelope)),
            Action::Fire { event: NodeEvent::Crash | NodeEvent::Membership(_), .. } => {
                told.kind = StepKind::Fault
            }
            Action::Fire { .. } | Action::Drop(_) | Action::LoseAll => {}
        }
        let told = with_change(told, &step.before.locals[node], &step.after.locals[node]);
        self.push(told, node, sends);
    }

    fn lose(&mut self, letter: &Letter, stage: Stage) {
        let received = Some(self.received(letter));
        self.steps.push(RunStep {
            lane: letter.to.receivers().start,
            action: format!("The network loses {}", label(&letter.message)),
            kind: StepKind::Loss,
            received,
            fair: stage == Stage::Fair,
            ..RunStep::default()
        });
    }

    fn received(&mut self, letter: &Letter) -> MessageRef {
        let id = self.ids.get(letter).copied().unwrap_or(0);
        MessageRef { id, label: label(&letter.message), from: Some(letter.src) }
    }

    fn push(
        &mut self,
        mut step: RunStep,
        node: usize,
        sends: Vec<(Receivers, Message<Application>)>,
    ) {
        for (to, message) in sends {
            let sent = SentMessage { id: self.next_id, to: only(to), label: label(&message) };
            self.ids.insert(Letter { src: node, to, message }, self.next_id);
            self.next_id += 1;
            step.sent.push(sent);
        }
        self.steps.push(step);
    }
}

fn only(to: Receivers) -> Option<usize> {
    match to {
        Receivers::Node(node) => Some(node),
        Receivers::Any { first, end } => (end == first + 1).then_some(first),
    }
}

/// Returns the party, its action as text, and its messages.
pub fn happening(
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
            let words = takes(message, &system.node_name(src));
            (node, words, outcome.map_or_else(Vec::new, |outcome| outcome.sends))
        }
        Action::Fire { node, event } => {
            let outcome = system.fire(*node, &before.locals[*node], event);
            let words = match event {
                NodeEvent::Timer(Timer::Gossip { to }) if outcome.sends.is_empty() => silent(*to),
                _ => does(event),
            };
            (*node, words, outcome.sends)
        }
        Action::Drop(letter) => {
            let words = format!("does not receive {}", label(&letter.message));
            (letter.to.receivers().start, words, Vec::new())
        }
        Action::LoseAll => (0, "all messages in flight are lost".to_owned(), Vec::new()),
    }
}

pub(crate) fn takes(message: &Message<Application>, from: &str) -> String {
    match message {
        Message::Update(u) => format!("receives update {:?} {:?}", u.id, u.op),
        Message::UpdateReply { id, ts, .. } => {
            format!("learns that {id:?} is recorded at {ts:?}")
        }
        Message::Sequencing(vote) => sequencing(vote, from),
        Message::Query { id, .. } => format!("receives query {id:?}"),
        Message::QueryReply { id, answer, .. } => format!("reads {answer:?} ({id:?})"),
        Message::Refused { id, reason } => format!("is refused {id:?}: {reason:?}"),
        Message::Gossip(gossip) => format!("receives {} from {from}", gossip_label(gossip)),
        Message::Pull { .. } => format!("is asked by {from} for missing records"),
        Message::Tell { body, .. } => format!("hears of {} from {from}", told(body)),
    }
}

/// A step of the vote on ordered updates.
fn sequencing(vote: &Sequencing<Application>, from: &str) -> String {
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
    }
}

/// Describes a timer for gossip that is not due.
pub(crate) fn silent(to: ReplicaId) -> String {
    format!("has no news for {to:?}")
}

/// Describes an internal step of a node.
pub fn does(event: &NodeEvent) -> String {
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
        NodeEvent::Membership(MembershipEvent::Lost) => "is lost permanently".to_owned(),
        NodeEvent::Membership(MembershipEvent::RecordReplacement) => {
            "restarts and records the replacement".to_owned()
        }
        NodeEvent::Membership(MembershipEvent::RequestConfirmations) => {
            "asks which replicas have recorded it".to_owned()
        }
        NodeEvent::Membership(MembershipEvent::RequestSnapshot(from)) => {
            format!("asks {from:?} for a copy")
        }
    }
}
