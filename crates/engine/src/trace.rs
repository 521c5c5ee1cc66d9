//! Counterexamples and witnesses in real node states and messages.

use super::{
    cursor::GlobalStep,
    packed::PackedState,
    system::{Envelope, Evaluation, Expectation, PropertyInfo, System},
    tables::Tables,
};
use std::sync::Arc;

/// The goal of a trace: a property, as its bit.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Target {
    /// A state that violates the property with this bit; [`super::TERMINATION`] for the engine's own.
    Violation(u32),
    /// A state that shows the witness with this bit.
    Witness(u32),
}

impl Target {
    /// The state that settles a property: one that violates it, or for a witness, one that shows it.
    pub fn of(property: &PropertyInfo) -> Self {
        match property.expectation {
            Expectation::Always | Expectation::Finally => Target::Violation(property.bit),
            Expectation::Sometimes => Target::Witness(property.bit),
        }
    }

    pub(super) fn is_met_by(self, verdict: Evaluation) -> bool {
        match self {
            Target::Violation(bit) => verdict.violated >> bit & 1 == 1,
            Target::Witness(bit) => verdict.seen >> bit & 1 == 1,
        }
    }
}

/// An action of a node or of the network.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub enum Action<M, E> {
    /// A node takes a message.
    Deliver {
        /// The message with its sender and destination.
        envelope: Envelope<M>,
        /// The node that takes it.
        node: usize,
    },
    /// A node takes an internal step.
    Fire {
        /// The node.
        node: usize,
        /// The step.
        event: E,
    },
    /// The network loses a message; on a fair continuation, no receiver wants it.
    Drop(Envelope<M>),
    /// The network loses everything in flight, before a fair continuation.
    LoseAll,
}

/// Why a step was taken.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Stage {
    /// The step was chosen.
    Chosen,
    /// An eager delivery, part of the chosen step before it.
    Eager,
    /// Part of the fair continuation.
    Fair,
}

/// A state as people read it.
#[derive(Debug)]
pub struct Snapshot<S: System> {
    /// The state of every node.
    pub locals: Vec<S::NodeState>,
    /// The messages in flight, in the order of the numbers the engine gave them.
    pub in_flight: Vec<Envelope<S::Message>>,
}

impl<S: System> PartialEq for Snapshot<S> {
    fn eq(&self, other: &Self) -> bool {
        self.locals == other.locals && self.in_flight == other.in_flight
    }
}

impl<S: System> Eq for Snapshot<S> {}

/// A step of a trace.
#[derive(Debug)]
pub struct PathStep<S: System> {
    /// The action.
    pub action: Action<S::Message, S::Event>,
    /// The reason why the step was taken.
    pub stage: Stage,
    /// The state before.
    pub before: Arc<Snapshot<S>>,
    /// The state after.
    pub after: Arc<Snapshot<S>>,
}

/// A path from the start to a state, followed by its fair continuation if necessary.
#[derive(Debug)]
pub struct Trace<S: System> {
    /// The initial state.
    pub start: Arc<Snapshot<S>>,
    /// The steps, in order.
    pub steps: Vec<PathStep<S>>,
    /// The violations and situations in the states of the trace and at the end of its fair continuation.
    pub verdict: Evaluation,
    /// Whether the fair continuation comes back to a state it has passed (or is longer than its limit); the
    /// steps show it once round.
    pub is_endless: bool,
}

impl<S: System> Trace<S> {
    /// Returns the chosen actions, as [`super::replay`] takes them.
    pub fn actions(&self) -> Vec<Action<S::Message, S::Event>> {
        let chosen = self.steps.iter().filter(|step| step.stage == Stage::Chosen);
        chosen.map(|step| step.action.clone()).collect()
    }

    /// How many actions were chosen: the depth of the state in a search.
    pub fn depth(&self) -> usize {
        self.steps.iter().filter(|step| step.stage == Stage::Chosen).count()
    }

    /// The last state.
    pub fn end(&self) -> &Snapshot<S> {
        self.steps.last().map_or(&self.start, |step| &step.after)
    }
}

/// An action that cannot be replayed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("action {index} is not possible in the state that the actions before it lead to")]
pub struct ReplayError {
    /// The index in the list of actions, from 0.
    pub index: usize,
}

/// A state as people read it.
pub(super) fn snapshot<S: System>(tables: &Tables<S>, state: &PackedState) -> Snapshot<S> {
    Snapshot {
        locals: state.nodes.iter().map(|id| tables.states.get(*id).local.clone()).collect(),
        in_flight: state.net.iter().map(|id| tables.messages.get(*id).envelope.clone()).collect(),
    }
}

/// A step of this state as people read it.
pub(super) fn action_in<S: System>(
    tables: &Tables<S>,
    state: &PackedState,
    global_step: GlobalStep,
) -> Action<S::Message, S::Event> {
    let node = match global_step {
        GlobalStep::Deliver { node, .. } | GlobalStep::Fire { node, .. } => node,
        GlobalStep::Drop { .. } => 0,
    };
    action_of(tables, state.nodes[node], global_step)
}

/// A step as people read it, `intern_state` being the node state that takes it.
pub(super) fn action_of<S: System>(
    tables: &Tables<S>,
    state_id: u32,
    global_step: GlobalStep,
) -> Action<S::Message, S::Event> {
    let envelope = |message_id| tables.messages.get(message_id).envelope.clone();
    match global_step {
        GlobalStep::Deliver { message_id, node, .. } => {
            Action::Deliver { envelope: envelope(message_id), node }
        }
        GlobalStep::Drop { message_id } => Action::Drop(envelope(message_id)),
        GlobalStep::Fire { node, index, .. } => {
            // A fair step counts down from the last index.
            let fired = tables
                .events(state_id)
                .get(index)
                .or_else(|| tables.fair(state_id).get(usize::MAX - index));
            let event = fired.expect("the jump was made from this state").event.clone();
            Action::Fire { node, event }
        }
    }
}
