//! Traces of counterexamples and witnesses, with the actual node states and messages instead of their
//! interned ids. The [crate documentation](crate) defines *witness*, *eager* and *fair continuation*.

use crate::{
    packed::PackedState,
    stepper::GlobalStep,
    system::{Envelope, Evaluation, Expectation, PropertyInfo, System},
    tables::Tables,
};
use std::sync::Arc;

/// The goal of a trace. A property is identified by its bit in an [`Evaluation`].
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Target {
    /// A state that violates the property with this bit, which can also be the built-in
    /// [`crate::TERMINATION`].
    Violation(u32),
    /// A state that shows the witness with this bit.
    Witness(u32),
}

impl Target {
    /// Returns the target that decides a property: an example for a `Sometimes` property, and a violation for
    /// any other.
    pub fn from_property(property: &PropertyInfo) -> Self {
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
    /// The network loses a message. In a fair continuation, this means instead that all receivers ignored it.
    Drop(Envelope<M>),
    /// The network loses everything in flight, before a fair continuation.
    LoseAll,
}

/// Why a step was taken.
#[derive(Clone, Copy, Debug, Eq, Hash, PartialEq)]
pub enum Stage {
    /// The search chose this step among the enabled ones.
    Chosen,
    /// An eager delivery, part of the chosen step before it.
    Eager,
    /// Part of the fair continuation.
    Fair,
}

/// A global state with its actual node states and messages.
#[derive(Debug)]
pub struct SystemState<S: System> {
    /// The state of every node.
    pub locals: Vec<S::NodeState>,
    /// The messages in flight, ordered by their interned ids.
    pub in_flight: Vec<Envelope<S::Message>>,
}

impl<S: System> PartialEq for SystemState<S> {
    fn eq(&self, other: &Self) -> bool {
        self.locals == other.locals && self.in_flight == other.in_flight
    }
}

impl<S: System> Eq for SystemState<S> {}

/// A step of a trace.
#[derive(Debug)]
pub struct PathStep<S: System> {
    /// The action.
    pub action: Action<S::Message, S::Event>,
    /// The reason why the step was taken.
    pub stage: Stage,
    /// The state before.
    pub before: Arc<SystemState<S>>,
    /// The state after.
    pub after: Arc<SystemState<S>>,
    /// The violations and witnesses found up to that state. A fair continuation adds none before its end.
    pub verdict: Evaluation,
}

/// A path from the start to a state, followed by its fair continuation if necessary.
#[derive(Debug)]
pub struct Trace<S: System> {
    /// The initial state.
    pub start: Arc<SystemState<S>>,
    /// The violations and witnesses of the initial state.
    pub start_verdict: Evaluation,
    /// The steps, in order.
    pub steps: Vec<PathStep<S>>,
    /// The violations and witnesses found in the states of the trace, and at the end of its fair
    /// continuation.
    pub verdict: Evaluation,
    /// True if the fair continuation cycles or exceeds its step limit. The steps show one iteration of the
    /// cycle.
    pub is_endless: bool,
}

impl<S: System> Trace<S> {
    /// Returns the chosen actions, as [`crate::replay`] takes them.
    pub fn actions(&self) -> Vec<Action<S::Message, S::Event>> {
        let chosen = self.steps.iter().filter(|step| step.stage == Stage::Chosen);
        chosen.map(|step| step.action.clone()).collect()
    }

    /// How many actions were chosen: the depth of the state in a search.
    pub fn depth(&self) -> usize {
        self.steps.iter().filter(|step| step.stage == Stage::Chosen).count()
    }

    /// The last state.
    pub fn end(&self) -> &SystemState<S> {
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

/// Resolves the ids of a packed state to the actual node states and messages.
pub(super) fn snapshot<S: System>(tables: &Tables<S>, state: &PackedState) -> SystemState<S> {
    SystemState {
        locals: state.nodes.iter().map(|id| tables.states.get(*id).local.clone()).collect(),
        in_flight: state.net.iter().map(|id| tables.messages.get(*id).envelope.clone()).collect(),
    }
}

/// Converts a step that is enabled in `state` into an [`Action`].
pub(super) fn action_in<S: System>(
    tables: &Tables<S>,
    state: &PackedState,
    global_step: GlobalStep,
) -> Action<S::Message, S::Event> {
    let node = match global_step {
        GlobalStep::Deliver { node, .. } | GlobalStep::Fire { node, .. } => node,
        GlobalStep::Drop { .. } => 0,
    };
    resolve_action(tables, state.nodes[node], global_step)
}

/// Converts a step into an [`Action`]. For an internal step, `state_id` must be the state of the node that
/// takes it.
pub(super) fn resolve_action<S: System>(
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
            // The steps of a fair continuation have indexes that count down from `usize::MAX`.
            let fired = tables
                .events(state_id)
                .get(index)
                .or_else(|| tables.fair_events(state_id).get(usize::MAX - index));
            let event = fired.expect("the step is enabled in this node state").event.clone();
            Action::Fire { node, event }
        }
    }
}
