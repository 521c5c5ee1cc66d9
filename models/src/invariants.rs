//! Judges a reader's invariants on any two actors. `own_properties.rs` lists them.
//!
//! Their type shows what they look at, so every form of the model can judge them: a cloud of the folded form
//! links each two states of replicas that can exist together.

use crate::{
    Checked, Transcript,
    judge::{Finding, Violation},
    model::{ClusterModel, State},
};
use chinwag_proto::{
    actor::{ActorState, ClientState},
    causal::{ClientId, ReplicaId},
    node::ReplicaState,
};
use derive_where::derive_where;
use stateright::actor::Id;
use std::collections::BTreeSet;

/// A statement about each two actors, in both orders, and about each actor paired with itself.
#[derive_where(Clone, Copy)]
pub struct Invariant<S: Checked = Transcript> {
    /// The statement in words.
    pub name: &'static str,
    /// Returns whether the statement is true of these two actors.
    pub holds: fn(Actor<'_, S>, Actor<'_, S>) -> bool,
}

/// One actor with all of its variables.
#[derive(Debug, Hash)]
#[derive_where(Clone, Copy)]
pub enum Actor<'a, S: Checked = Transcript> {
    /// A replica manager.
    Replica(ReplicaId, &'a ReplicaState<S>),
    /// A client with its front end.
    Client(ClientId, &'a ClientState<S>),
}

impl<'a, S: Checked> Actor<'a, S> {
    pub(crate) fn new(model: &ClusterModel<S>, index: usize, state: &'a ActorState<S>) -> Self {
        match state {
            ActorState::Replica(replica) => Self::Replica(ReplicaId(index as u16), replica),
            ActorState::Client(client) => Self::Client(model.client_id(Id::from(index)), client),
        }
    }
}

/// Returns the first invariant that two actors of a state violate.
pub(crate) fn finding<S: Checked>(model: &ClusterModel<S>, state: &State<S>) -> Option<Finding> {
    let actor = |index: usize| Actor::new(model, index, &state.actor_states[index]);
    let count = state.actor_states.len();

    for &Invariant { name, holds } in &model.invariants {
        let mut pairs = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
        if let Some((a, b)) = pairs.find(|&(a, b)| !holds(actor(a), actor(b))) {
            let named = |index: usize| model.name(Id::from(index));
            let other = if a == b { "itself".into() } else { named(b) };
            let mut reason =
                format!("the condition of \"{name}\" is false for {} and {other}", named(a));
            for index in BTreeSet::from([a, b]) {
                reason += &format!(".\n{}: {:?}", named(index), state.actor_states[index]);
            }

            let violation = Violation { breaks: None, reason };
            return Some(Finding { property: name, is_eventual: false, violation });
        }
    }
    None
}
