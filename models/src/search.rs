//! Runs stateright's checker on a model, and prints readable counterexamples.
//!
//! Stateright reports a *discovery* for a property: a path to a state that violates an `always` property, or
//! that satisfies a `sometimes` property.
//!
//! A model's *witness* is the hard situation that it must reach (`witnesses.rs`). A *continuation* is the
//! rest of a run after all faults have stopped (`fair_run.rs`).

use crate::{
    fair_run::FairRun,
    model::{Action, ClusterModel, State},
    properties::{PROPERTIES, Property, Violation},
};
use stateright::{Checker, HasDiscoveries, Model, Path, actor::Id};
use std::{fmt, net::SocketAddr};

/// Maximum number of steps in one run. The correct protocol reaches each of its states in far fewer.
const RUN_LENGTH_MAX: usize = 100;

/// The result of a search.
pub struct Report {
    /// The number of different states that stateright has reached.
    pub states: usize,
    /// The verdict on the model.
    pub outcome: Outcome,
}

/// The verdict on one model.
pub enum Outcome {
    /// All properties hold in all states, and the situation of the witness occurs.
    Holds,
    /// A property is violated.
    Violated(Box<Counterexample>),
    /// All properties hold, but the situation of the witness never occurs.
    Vacuous,
    /// The search has given up, for this reason.
    Unfinished(&'static str),
}

/// A shortest run to a violation. `Display` prints its steps, and the reason why it is wrong.
pub struct Counterexample {
    /// The violated property.
    pub property: &'static Property,
    /// The mistake at the end of the run.
    pub violation: Violation,
    model: ClusterModel,
    /// The steps that stateright has found.
    actions: Vec<Action>,
    /// For a liveness property, the fault-free steps that follow `actions`.
    continuation: Vec<Action>,
}

/// Searches all states of a model breadth first, stopping at the first violation.
pub fn search(model: &ClusterModel) -> Report {
    let checker = run_checker(model, RUN_LENGTH_MAX);

    let outcome = if let Some(mut found) = Counterexample::from_checker(&checker) {
        // Stateright keeps the last path that it found, which need not be the shortest. Search again with a
        // lower depth limit until no shorter one exists.
        while let Some(shorter) =
            Counterexample::from_checker(&run_checker(model, found.actions.len()))
        {
            found = shorter;
        }
        found.end_at_first_mistake();
        Outcome::Violated(Box::new(found))
    } else if checker.state_count() >= model.steps_max || checker.max_depth() > RUN_LENGTH_MAX {
        Outcome::Unfinished("the model is too large. Does a variable grow without a limit?")
    } else if checker.discovery(model.cluster.witness.name).is_none() {
        Outcome::Vacuous
    } else {
        Outcome::Holds
    };
    Report { states: checker.unique_state_count(), outcome }
}

/// Serves stateright's explorer until the process ends. Panics if it cannot listen at this address.
pub fn explore(model: ClusterModel, address: SocketAddr) {
    let steps_max = model.steps_max;
    model.checker().target_state_count(steps_max).serve(address);
}

// ANCHOR: checker
/// Searches the runs that have fewer steps than `length`.
fn run_checker(model: &ClusterModel, length: usize) -> impl Checker<ClusterModel> + use<> {
    model
        .clone()
        .checker()
        .target_max_depth(length + 1)
        .target_state_count(model.steps_max)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join()
}
// ANCHOR_END: checker

impl Counterexample {
    fn from_checker(checker: &impl Checker<ClusterModel>) -> Option<Self> {
        let found = PROPERTIES.iter().filter_map(|property| {
            Some(Self::new(checker.model(), property, checker.discovery(property.name)?))
        });
        found.min_by_key(|counterexample| counterexample.actions.len())
    }

    fn new(model: &ClusterModel, property: &'static Property, path: Path<State, Action>) -> Self {
        let last = path.last_state();
        let violation =
            (property.check)(model, last).expect_err("stateright has found a violation here");
        let continuation =
            if property.is_eventual { FairRun::new(model, last).actions } else { Vec::new() };

        Self {
            property,
            model: model.clone(),
            violation,
            actions: path.into_actions(),
            continuation,
        }
    }

    /// Truncates the continuation at the first step that violates a safety property, and reports that
    /// property instead. The steps after it would only distract the reader.
    fn end_at_first_mistake(&mut self) {
        let mut state = self.model.init_states().remove(0);
        for action in &self.actions {
            state = self.after(&state, action);
        }

        for index in 0..self.continuation.len() {
            state = self.after(&state, &self.continuation[index]);
            for property in PROPERTIES.iter().filter(|property| !property.is_eventual) {
                if let Err(violation) = (property.check)(&self.model, &state) {
                    self.property = property;
                    self.violation = violation;
                    self.continuation.truncate(index + 1);
                    return;
                }
            }
        }
    }

    /// Returns the part of a URL that opens this run in stateright's explorer, such as `#/steps/0/2/1`. It
    /// ends early if the continuation needs more retries than the model offers.
    pub fn url_fragment(&self) -> String {
        let mut fragment = String::from("#/steps/0");
        let mut state = self.model.init_states().remove(0);

        for action in self.actions.iter().chain(&self.continuation) {
            let mut offered = Vec::new();
            self.model.actions(&state, &mut offered);
            let Some(index) = offered.iter().position(|other| other == action) else { break };

            fragment += &format!("/{index}");
            state = self.after(&state, action);
        }
        fragment
    }

    fn after(&self, state: &State, action: &Action) -> State {
        self.model.next_state(state, action.clone()).expect("the search has taken this step")
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut state = self.model.init_states().remove(0);

        for (index, action) in self.actions.iter().chain(&self.continuation).enumerate() {
            if index == self.actions.len() {
                writeln!(
                    f,
                    "     From here on, every timer fires in turn, and every message arrives."
                )?;
            }
            writeln!(f, "{:>3}. {}", index + 1, self.model.format_action(action))?;

            let next = self.after(&state, action);
            for (actor, actor_state) in next.actor_states.iter().enumerate() {
                if *actor_state != state.actor_states[actor] {
                    writeln!(f, "       {}: {actor_state:?}", self.model.name(Id::from(actor)))?;
                }
            }
            state = next;
        }

        write!(f, "\nWhy: {}.", self.violation.reason)
    }
}
