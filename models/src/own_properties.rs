//! The place for properties of your own. `check` judges each of them in every model, and in a cluster from
//! the command line. The built-in properties are in `properties.rs`.
//!
//! Your properties can rely on a number of its own for each write, because a cluster with equal writes skips
//! them.
//!
//! `docs/learn/stateright.md#add-a-property-of-your-own` has an example.

#[allow(unused_imports, reason = "your properties may need them")]
use crate::{
    invariants::Actor::{Client, Replica},
    model::{State, in_flight, replica_state},
};
use crate::{invariants::Invariant, model::ClusterModel};

/// Stateright's property, for our model.
pub type Property = stateright::Property<ClusterModel>;

/// Returns your invariants. Each has a name, and a condition that must hold for any two actors, at any time.
/// `check` judges them in the workloads too.
// ANCHOR: invariants
pub fn invariants() -> Vec<Invariant> {
    vec![
        // Add your invariants here.
    ]
}
// ANCHOR_END: invariants

/// Returns your other properties. Each has a name, and a condition on the model and on one whole
/// [`State`]: the actors, their timers, and the messages in flight.
///
/// - `Property::eventually` must hold in the end, in whichever state the faults stop.
/// - `Property::always` must hold in every state.
/// - `Property::sometimes` must hold in at least one state of each model that you search.
///
/// The last two need the plain form, which is too slow for the search of every workload.
pub fn all() -> Vec<Property> {
    vec![
        // Add your properties here.
    ]
}

/// Returns the names in both lists.
pub fn names() -> Vec<&'static str> {
    let invariants = invariants().into_iter().map(|invariant| invariant.name);
    invariants.chain(all().into_iter().map(|property| property.name)).collect()
}
