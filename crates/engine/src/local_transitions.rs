//! Access to all local steps that a search computed.

use super::{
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
    /// The state of the node after the step; nothing if a message was ignored.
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
    /// Calls `show` for every computed local step: each combination of a node state with a message or an
    /// internal step, also if it changed nothing.
    pub fn each_step(&self, mut show: impl FnMut(LocalTransition<'_, S>)) {
        for map in self.delivery_maps() {
            for (key, delivery) in map.iter() {
                let state_id = self.states.get((key >> 32) as u32);
                let message_id = self.messages.get(*key as u32);
                if message_id.receivers >> state_id.node & 1 == 1 {
                    let cause = Trigger::Message(&message_id.envelope);
                    show(self.taken(state_id, cause, delivery.step()));
                }
            }
        }
        for state_id in self.states.ids().map(|id| self.states.get(id)) {
            let fired = state_id.events.get().into_iter().flat_map(|events| events.iter());
            let fair = state_id.fair.get().into_iter().flat_map(|events| events.iter());
            for fired in fired.chain(fair) {
                show(self.taken(state_id, Trigger::Event(&fired.event), Some(fired.step)));
            }
        }
    }

    fn taken<'a>(
        &'a self,
        before: &'a StateEntry<S>,
        cause: Trigger<'a, S>,
        step: Option<u32>,
    ) -> LocalTransition<'a, S> {
        let after = step.map(|step| &self.states.get(self.steps.get(step).next).local);
        LocalTransition { node: before.node, before: &before.local, cause, after }
    }

    /// Every memoised local step as (node state before, node state after), each once.
    pub(super) fn edges(&self) -> Vec<(u32, u32)> {
        let mut edges = Vec::new();
        for map in self.delivery_maps() {
            let delivered = |(key, delivery): (&u64, &Delivery)| {
                delivery.step().map(|step| ((key >> 32) as u32, self.steps.get(step).next))
            };
            edges.extend(map.iter().filter_map(delivered));
        }
        for id in self.states.ids() {
            let state_id = self.states.get(id);
            let fired = state_id.events.get().into_iter().flat_map(|events| events.iter());
            let fair = state_id.fair.get().into_iter().flat_map(|events| events.iter());
            edges.extend(fired.chain(fair).map(|fired| (id, self.steps.get(fired.step).next)));
        }
        edges.retain(|(before, after)| before != after);
        edges.sort_unstable();
        edges.dedup();
        edges
    }
}
