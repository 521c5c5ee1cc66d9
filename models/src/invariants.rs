//! Judges a reader's invariants on any two actors. `own_properties.rs` lists them.
//!
//! Their type shows what they look at, so every form of the model can judge them: a cloud of the folded form
//! links each two states of replicas that can exist together.

use crate::{
    Transcript,
    model::{ClusterModel, State},
    properties::{Finding, Violation},
};
use chinwag_proto::{
    actor::{ActorState, ClientState},
    causal::{ClientId, ReplicaId},
    node::ReplicaState,
};
use stateright::actor::Id;

/// A statement about each two actors, in both orders, and about each actor paired with itself.
#[derive(Clone, Copy)]
pub struct Invariant {
    /// The statement in words.
    pub name: &'static str,
    /// Returns whether the statement is true of these two actors.
    pub holds: fn(Actor<'_>, Actor<'_>) -> bool,
}

/// One actor with all of its variables.
#[derive(Clone, Copy, Debug, Hash)]
pub enum Actor<'a> {
    /// A replica manager.
    Replica(ReplicaId, &'a ReplicaState<Transcript>),
    /// A client with its front end.
    Client(ClientId, &'a ClientState<Transcript>),
}

impl<'a> Actor<'a> {
    pub(crate) fn new(
        model: &ClusterModel,
        index: usize,
        state: &'a ActorState<Transcript>,
    ) -> Self {
        match state {
            ActorState::Replica(replica) => Self::Replica(ReplicaId(index as u16), replica),
            ActorState::Client(client) => Self::Client(model.client_id(Id::from(index)), client),
        }
    }
}

/// Returns the first invariant that two actors of a state violate.
pub(crate) fn finding(model: &ClusterModel, state: &State) -> Option<Finding> {
    let actor = |index: usize| Actor::new(model, index, &state.actor_states[index]);
    let count = state.actor_states.len();

    for &Invariant { name, holds } in &model.invariants {
        let mut pairs = (0..count).flat_map(|a| (0..count).map(move |b| (a, b)));
        if let Some((a, b)) = pairs.find(|&(a, b)| !holds(actor(a), actor(b))) {
            let b = if a == b { "itself".into() } else { model.name(Id::from(b)) };
            let a = model.name(Id::from(a));
            let reason = format!("the condition of \"{name}\" is false for {a} and {b}");
            let violation = Violation { breaks: None, reason };
            return Some(Finding { property: name, is_eventual: false, violation });
        }
    }
    None
}
