//! Checks liveness: from every reachable state, the system must come to rest in a correct state once faults
//! stop.
//!
//! The run without further faults is the state's *fair continuation*. It delivers all messages in flight,
//! lets each node take its [fair](System::fair) steps, and repeats this until nothing is left to do.
//!
//! This run is deterministic, so two continuations that meet in a state are identical from there on. A
//! continuation therefore stops at any state that an earlier one has passed, and the total cost is about one
//! step per distinct state.

use crate::{
    packed::PackedState,
    stepper::{GlobalStep, Stepper, bits},
    system::{Evaluation, System, TERMINATION},
    tables::{EnabledEvent, Tables},
    visited::Visited,
};

/// A fair continuation with more steps than this is reported as non-terminating.
///
/// The states of an endless continuation can grow with each step, so its cost is quadratic in this limit. A
/// limit that is too low can fail a correct model, but never pass a wrong one.
pub const FAIR_STEPS_MAX: usize = 1_000;

/// A step of a fair continuation.
#[derive(Clone, Copy, Debug)]
pub(super) enum FairStep {
    /// A node receives a message, or takes one of its fair steps.
    GlobalStep(GlobalStep),
    /// All receivers ignore the message with this id, so it is removed from the network.
    Ignored(u32),
}

/// Follows fair continuations, and remembers their states.
#[derive(Default)]
pub(super) struct FairRunner {
    state: PackedState,
    /// The fingerprints of the states on the current continuation.
    passed: Vec<u64>,
}

impl FairRunner {
    /// Follows the fair continuation of a state, and returns the verdict on its end.
    ///
    /// `known` holds the states of all earlier continuations. If this one reaches any of them, the verdict is
    /// empty, because any violation has been reported already.
    pub fn follow<S: System>(
        &mut self,
        stepper: &mut Stepper<'_, S>,
        from: &PackedState,
        known: &Visited,
    ) -> Evaluation {
        self.state.copy_from(from);
        self.passed.clear();

        // Brent's cycle detection: compare with one earlier state, which is replaced whenever the length of
        // the run reaches a power of two.
        let mut landmark = None;
        let verdict = loop {
            if known.contains(self.state.fingerprint) {
                break Evaluation::NOTHING;
            }
            let is_cycle = landmark == Some(self.state.fingerprint);
            if is_cycle || self.passed.len() > FAIR_STEPS_MAX {
                break Evaluation { violated: 1 << TERMINATION, seen: 0 };
            }

            self.passed.push(self.state.fingerprint);
            if self.passed.len().is_power_of_two() {
                landmark = Some(self.state.fingerprint);
            }

            let steps = fair_steps(stepper, &self.state);
            if steps.is_empty() {
                break stepper.tables.system.check_final(&stepper.locals(&self.state));
            }
            for step in steps {
                take_fair_step(stepper, &mut self.state, step);
            }
        };

        // Record the states only at the end, because a state that is known while its continuation is being
        // followed would hide a cycle.
        for fingerprint in &self.passed {
            known.insert(*fingerprint);
        }
        verdict
    }

    /// Follows the fair continuation after all messages in flight are lost.
    pub fn follow_without_messages<S: System>(
        &mut self,
        stepper: &mut Stepper<'_, S>,
        from: &PackedState,
        known: &Visited,
    ) -> Evaluation {
        if from.net.is_empty() {
            return Evaluation::NOTHING; // There is nothing to lose, so `follow` covers this case.
        }

        let mut without_messages = from.clone();
        lose_all(stepper, &mut without_messages);
        self.follow(stepper, &without_messages, known)
    }
}

/// Empties the network.
pub(super) fn lose_all<S: System>(stepper: &Stepper<'_, S>, state: &mut PackedState) {
    while let Some(message_id) = state.net.last().copied() {
        stepper.remove(state, message_id);
    }
}

/// Returns the next steps of the fair continuation, or none if it has ended.
///
/// If messages are in flight, one is delivered to the first receiver that does not ignore it. Urgent messages
/// come first, and the lowest fingerprint breaks ties. If the network is empty, every node takes all of its
/// fair steps.
pub(super) fn fair_steps<S: System>(
    stepper: &mut Stepper<'_, S>,
    state: &PackedState,
) -> Vec<FairStep> {
    let tables = stepper.tables;
    let rank = |message_id: &&u32| {
        let entry = tables.messages.get(**message_id);
        (!entry.is_urgent, entry.fingerprint)
    };
    let Some(&message_id) = state.net.iter().min_by_key(rank) else {
        let nodes = state.nodes.iter().enumerate();
        return nodes.flat_map(|(node, state_id)| node_round(tables, node, *state_id)).collect();
    };

    let entry = tables.messages.get(message_id);
    for node in bits(entry.receivers) {
        if let Some(step) = stepper.delivery(state.nodes[node], message_id).step() {
            return vec![FairStep::GlobalStep(GlobalStep::Deliver {
                message_id,
                node,
                step,
                kind: entry.kind,
            })];
        }
    }
    vec![FairStep::Ignored(message_id)]
}

/// Returns the fair steps that one node takes in a round. A step is skipped if an earlier step of the round
/// has disabled it.
fn node_round<S: System>(tables: &Tables<S>, node: usize, mut state_id: u32) -> Vec<FairStep> {
    let mut steps = Vec::new();
    for wanted in tables.fair_events(state_id) {
        let enabled = tables.fair_events(state_id);
        let Some(at) = enabled.iter().position(|fired| fired.event == wanted.event) else {
            continue;
        };
        let EnabledEvent { step, kind, .. } = enabled[at];

        // An ordinary index refers to `System::events`, which may not contain this event. So indexes into
        // `System::fair` count down from `usize::MAX`.
        steps.push(FairStep::GlobalStep(GlobalStep::Fire {
            node,
            index: usize::MAX - at,
            step,
            kind,
        }));
        state_id = tables.steps.get(step).next;
    }
    steps
}

/// Takes a step of the fair continuation. Each message is delivered once, independent of the network.
pub(super) fn take_fair_step<S: System>(
    stepper: &mut Stepper<'_, S>,
    state: &mut PackedState,
    step: FairStep,
) {
    match step {
        FairStep::Ignored(message_id) => stepper.remove(state, message_id),
        FairStep::GlobalStep(global_step) => {
            if let GlobalStep::Deliver { message_id, .. } = global_step {
                stepper.remove(state, message_id);
            }
            stepper.advance(state, global_step);
        }
    }
}
