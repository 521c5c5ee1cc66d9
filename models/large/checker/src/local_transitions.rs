//! Lists the *local steps* that a search has memoised. A local step is one call of a node's handler, for a
//! message or an internal event.

use crate::{
    system::{Envelope, System},
    tables::{Delivery, StateEntry, Tables},
};

/// A local step of a node.
pub struct LocalTransition<'a, S: System> {
    /// The node.
    pub node: usize,
    /// The state of the node before the step.
    pub before: &'a S::NodeState,
    /// The cause.
    pub cause: Trigger<'a, S>,
    /// The state of the node after the step, or `None` if it ignored the message.
    pub after: Option<&'a S::NodeState>,
}

/// The cause of a step.
pub enum Trigger<'a, S: System> {
    /// A message arrives.
    Message(&'a Envelope<S::Message>),
    /// An internal step.
    Event(&'a S::Event),
}

impl<S: System> Tables<S> {
    /// Calls `visit` for every local step that was computed, including those that changed nothing.
    pub fn for_each_step(&self, mut visit: impl FnMut(LocalTransition<'_, S>)) {
        for map in self.delivery_maps() {
            for (key, delivery) in map.iter() {
                let state = self.states.get((key >> 32) as u32);
                let message = self.messages.get(*key as u32);
                if message.receivers >> state.node & 1 == 1 {
                    let cause = Trigger::Message(&message.envelope);
                    visit(self.transition(state, cause, delivery.step()));
                }
            }
        }

        for state in self.states.ids().map(|id| self.states.get(id)) {
            let fired = state.events.get().into_iter().flat_map(|events| events.iter());
            let fair = state.fair.get().into_iter().flat_map(|events| events.iter());
            for fired in fired.chain(fair) {
                visit(self.transition(state, Trigger::Event(&fired.event), Some(fired.step)));
            }
        }
    }

    fn transition<'a>(
        &'a self,
        before: &'a StateEntry<S>,
        cause: Trigger<'a, S>,
        step: Option<u32>,
    ) -> LocalTransition<'a, S> {
        let after = step.map(|step| &self.states.get(self.steps.get(step).next).local);
        LocalTransition { node: before.node, before: &before.local, cause, after }
    }

    /// Returns the distinct pairs of node state ids (before, after) of all memoised steps that change the
    /// node's state.
    pub(super) fn edges(&self) -> Vec<(u32, u32)> {
        let mut edges = Vec::new();
        for map in self.delivery_maps() {
            let delivered = |(key, delivery): (&u64, &Delivery)| {
                delivery.step().map(|step| ((key >> 32) as u32, self.steps.get(step).next))
            };
            edges.extend(map.iter().filter_map(delivered));
        }

        for id in self.states.ids() {
            let state = self.states.get(id);
            let fired = state.events.get().into_iter().flat_map(|events| events.iter());
            let fair = state.fair.get().into_iter().flat_map(|events| events.iter());
            edges.extend(fired.chain(fair).map(|fired| (id, self.steps.get(fired.step).next)));
        }

        edges.retain(|(before, after)| before != after);
        edges.sort_unstable();
        edges.dedup();
        edges
    }
}
