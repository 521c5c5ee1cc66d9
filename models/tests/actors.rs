//! The properties of the plain actors. The tests of `check` try them with the seeded bugs.

use chinwag_models::Transcript;
use chinwag_models::{
    actors::{CONVERGENCE, Cluster},
    mutants::Variant,
};
use chinwag_proto::{Effects, Handlers, Input, ManagerState, ReplicaManager, Steps};
use stateright::{Checker, Model};
use std::sync::Arc;

/// Replicas that respond to each request, and keep nothing. They are always equal.
struct Forgetful;

impl Steps<Transcript> for Forgetful {
    fn replica(
        &self,
        manager: &ReplicaManager,
        state: &mut ManagerState<Transcript>,
        input: Input<Transcript>,
    ) -> Effects<Transcript> {
        Handlers.replica(manager, &mut state.clone(), input)
    }
}

#[test]
fn convergence_needs_every_acknowledged_update() {
    let mut model = Cluster::find("actors").expect("it exists").model(Variant::CORRECT);
    model.actors.iter_mut().for_each(|actor| actor.steps = Arc::new(Forgetful));

    let checker = model.checker().spawn_bfs().join();

    assert!(checker.discovery(CONVERGENCE).is_some());
}
