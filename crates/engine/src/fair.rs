//! "From every reachable state the fair continuation ends well."
//!
//! The fair continuation is a function of the state, so continuations merge: a state that one of them has
//! passed need not be passed again, and the cost is about one step for each state they reach together.

use super::{
    cursor::{Cursor, GlobalStep, bits},
    packed::PackedState,
    system::{Evaluation, System, TERMINATION},
    tables::{EnabledEvent, Tables},
    visited::Visited,
};

/// A fair continuation with more steps than this does not become silent.
pub const FAIR_STEPS_MAX: usize = 10_000;

/// A step of a fair continuation.
#[derive(Clone, Copy, Debug)]
pub(super) enum FairStep {
    /// A node takes a message or a fair step of its own.
    GlobalStep(GlobalStep),
    /// No receiver wants the message now: it is gone.
    Ignored(u32),
}

/// Follows fair continuations, and remembers their states.
#[derive(Default)]
pub(super) struct FairRunner {
    state: PackedState,
    passed: Vec<u64>,
}

impl FairRunner {
    /// How the fair continuation of a state ends; nothing when it joins one that was followed before.
    ///
    /// `known` contains every visited state of the continuations, including the violations that were
    /// reported before.
    pub fn follow<S: System>(
        &mut self,
        cursor: &mut Cursor<'_, S>,
        from: &PackedState,
        known: &Visited,
    ) -> Evaluation {
        self.state.copy_from(from);
        self.passed.clear();
        // Brent's cycle detection: compare with one earlier state, renewed at each power of two.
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
            let steps = fair_steps(cursor, &self.state);
            if steps.is_empty() {
                break cursor.tables.system.check_final(&cursor.locals(&self.state));
            }
            for step in steps {
                take_fair_step(cursor, &mut self.state, step);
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
        cursor: &mut Cursor<'_, S>,
        from: &PackedState,
        known: &Visited,
    ) -> Evaluation {
        if from.net.is_empty() {
            return Evaluation::NOTHING; // The same state.
        }
        let mut silenced = from.clone();
        lose_all(cursor, &mut silenced);
        self.follow(cursor, &silenced, known)
    }
}

/// Empties the network.
pub(super) fn lose_all<S: System>(cursor: &Cursor<'_, S>, state: &mut PackedState) {
    while let Some(message_id) = state.net.last().copied() {
        cursor.remove(state, message_id);
    }
}

/// The next steps of the fair continuation: the message with the lowest stamp, an urgent one if there is any,
/// to the first node that does not ignore it; if nothing is in flight, a round in which every node takes its
/// fair steps; if there are none, the end.
pub(super) fn fair_steps<S: System>(
    cursor: &mut Cursor<'_, S>,
    state: &PackedState,
) -> Vec<FairStep> {
    let tables = cursor.tables;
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
        if let Some(step) = cursor.delivery(state.nodes[node], message_id).step() {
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

/// The fair steps of one node in a round, as far as the earlier ones leave them enabled.
fn node_round<S: System>(tables: &Tables<S>, node: usize, mut state_id: u32) -> Vec<FairStep> {
    let mut steps = Vec::new();
    for wanted in tables.fair(state_id) {
        let now = tables.fair(state_id);
        let Some(at) = now.iter().position(|fired| fired.event == wanted.event) else { continue };
        let EnabledEvent { step, kind, .. } = now[at];
        // The index is only for steps of the search; this event may not be among them.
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
    cursor: &mut Cursor<'_, S>,
    state: &mut PackedState,
    step: FairStep,
) {
    match step {
        FairStep::Ignored(message_id) => cursor.remove(state, message_id),
        FairStep::GlobalStep(global_step) => {
            if let GlobalStep::Deliver { message_id, .. } = global_step {
                cursor.remove(state, message_id);
            }
            cursor.advance(state, global_step);
        }
    }
}
