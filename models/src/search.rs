//! Runs stateright's checker on a model, and prints readable counterexamples.
//!
//! Stateright reports a *discovery* for a property: a path to a state that violates an `always` property, or
//! that satisfies a `sometimes` property.
//!
//! A model's *witness* is the hard situation that it must reach (`witnesses.rs`). A *continuation* is the
//! rest of a run after all faults have stopped (`fair_run.rs`).

use crate::{
    compact::CompactModel,
    diagnosis,
    fair_run::FairRun,
    model::{Action, ClusterModel, State},
    properties::{AVAILABILITY, PROPERTIES, Property, Violation},
};
use stateright::{Checker, HasDiscoveries, Model, UniformChooser, actor::Id};
use std::{fmt, net::SocketAddr, sync::atomic::Ordering::Relaxed, thread, time::Duration};

/// A compact search that needs more steps than this is preceded by random runs.
const QUICK_STEPS_MAX: usize = 100_000;

/// The total length of these random runs.
const RANDOM_STEPS: usize = 3_000;

/// How many steps the plain form may try, to shorten a counterexample of the compact one.
const SHORTENING_STEPS_MAX: usize = 50_000;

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
    /// The search has given up, so nothing is known.
    Unfinished(Obstacle),
}

/// The reason why a search has given up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// It has tried [`ClusterModel::steps_max`] steps.
    StepLimit,
    /// A single run reaches ever new states, so the model is infinite.
    EndlessRun,
    /// The memory is nearly full.
    Memory,
    /// A handler does not return.
    Hang,
    /// Code outside the handlers has panicked.
    Panic,
}

/// A run to a violation. `Display` prints its steps, and the reasons why it is wrong.
pub struct Counterexample {
    /// The violated property.
    pub property: &'static Property,
    /// The mistakes at the end of the run. There are several if it violates further properties.
    pub violations: Vec<Violation>,
    /// Whether a search has shown that no run with fewer steps violates a property.
    pub is_shortest: bool,
    model: ClusterModel,
    /// The steps that stateright has found. For a liveness property, the continuation follows them.
    steps: Vec<Step>,
    /// The number of steps before the continuation.
    searched: usize,
}

/// An action, and the state after it.
pub(crate) struct Step {
    pub action: Action,
    pub state: State,
}

/// Searches all states of a model breadth first, stopping at the first violation.
pub fn search(model: &ClusterModel) -> Report {
    if model.is_compact {
        match search_compact(model) {
            Ok(report) => return report,
            Err(reason) => model.progress.broken_assumption.get_or_init(|| reason),
        };
    }

    let checker = run_checker(model, model.cluster.run_length_max());
    let states = checker.unique_state_count();

    let outcome = if let Some(found) = Counterexample::from_checker(&checker) {
        drop(checker);
        Outcome::Violated(Box::new(shorten(model, found)))
    } else if let Some(obstacle) = obstacle(model, &checker) {
        Outcome::Unfinished(obstacle)
    } else if checker.discovery(model.cluster.witness.name).is_none() {
        Outcome::Vacuous
    } else {
        Outcome::Holds
    };
    Report { states, outcome }
}

/// Searches the [compact form](crate::compact) of a model. Fails with the reason if only the plain form can
/// judge these actors.
fn search_compact(model: &ClusterModel) -> Result<Report, &'static str> {
    let compact = CompactModel::new(model);
    let limited_to = |steps_max| {
        let checker = compact.clone().checker().finish_when(HasDiscoveries::AnyFailures);
        checker.target_max_depth(model.cluster.run_length_max() + 1).target_state_count(steps_max)
    };

    let quick_steps = model.steps_max.min(QUICK_STEPS_MAX);
    let mut checker = wait(model, limited_to(quick_steps).spawn_bfs());
    let mut found = checker.discoveries();

    // Random runs come before a long search, because that can fill the memory before it gets deep.
    if found.is_empty() && checker.state_count() >= quick_steps {
        let random = limited_to(RANDOM_STEPS).spawn_simulation(/* seed */ 1, UniformChooser).join();
        found = random.discoveries();
        if found.is_empty() {
            model.progress.random_steps.store(random.state_count(), Relaxed);
        }
        if found.is_empty() && checker.state_count() < model.steps_max {
            checker = wait(model, limited_to(model.steps_max).spawn_bfs());
            found = checker.discoveries();
        }
    }

    let states = checker.unique_state_count();
    let outcome = if let Some(path) = found.into_values().next() {
        drop(checker);
        let found = Counterexample::confirm(model, &compact.plain_run(&path.into_actions()))
            .ok_or("the plain form does not confirm its counterexample")?;
        let limited = ClusterModel { steps_max: SHORTENING_STEPS_MAX, ..model.clone() };
        Outcome::Violated(Box::new(shorten(&limited, found)))
    } else if let Some(obstacle) = obstacle(model, &checker) {
        Outcome::Unfinished(obstacle)
    } else if let Some(reason) = compact.broken_assumption() {
        return Err(reason);
    } else {
        Outcome::Holds
    };
    Ok(Report { states, outcome })
}

/// Returns the limit that a search has met, if any.
fn obstacle<M: Model>(model: &ClusterModel, checker: &impl Checker<M>) -> Option<Obstacle> {
    if checker.max_depth() > model.cluster.run_length_max() {
        Some(Obstacle::EndlessRun)
    } else if checker.state_count() >= model.steps_max {
        Some(Obstacle::StepLimit)
    } else {
        None
    }
}

/// Serves stateright's explorer until the process ends. Panics if it cannot listen at this address.
pub fn explore(model: ClusterModel, address: SocketAddr) {
    let steps_max = model.steps_max;
    model.checker().target_state_count(steps_max).serve(address);
}

/// Stateright keeps the last path that it has found, which need not be the shortest. So search again, with a
/// lower depth limit each time, until no shorter path exists.
fn shorten(model: &ClusterModel, mut found: Counterexample) -> Counterexample {
    loop {
        let checker = run_checker(model, found.searched);
        let Some(shorter) = Counterexample::from_checker(&checker) else {
            found.is_shortest = checker.state_count() < model.steps_max;
            return found;
        };
        found = shorter;
    }
}

/// Searches the runs that have fewer steps than `length`.
fn run_checker(model: &ClusterModel, length: usize) -> impl Checker<ClusterModel> + use<> {
    // ANCHOR: checker
    let checker = model
        .clone()
        .checker()
        .target_max_depth(length + 1)
        .target_state_count(model.steps_max)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs();
    // ANCHOR_END: checker
    wait(model, checker)
}

/// Waits for the end of a search, and publishes its progress meanwhile.
fn wait<M: Model, C: Checker<M>>(model: &ClusterModel, checker: C) -> C {
    while !checker.is_done() {
        model.progress.states.store(checker.unique_state_count(), Relaxed);
        thread::sleep(Duration::from_millis(5));
    }
    checker.join()
}

impl Counterexample {
    fn from_checker(checker: &impl Checker<ClusterModel>) -> Option<Self> {
        let found = PROPERTIES.iter().filter_map(|property| {
            Some(Self::new(
                checker.model(),
                property,
                checker.discovery(property.name)?.into_actions(),
            ))
        });
        found.min_by_key(|counterexample| counterexample.searched)
    }

    /// Returns a run up to its first violation, if it has one.
    fn confirm(model: &ClusterModel, actions: &[Action]) -> Option<Self> {
        let mut state = model.init_states().remove(0);
        let mut length = 0;
        loop {
            let is_violated = |property: &&Property| property.check(model, &state).is_err();
            if let Some(property) = PROPERTIES.iter().find(is_violated) {
                return Some(Self::new(model, property, actions[..length].to_vec()));
            }

            state = model.next_state(&state, actions.get(length)?.clone())?;
            length += 1;
        }
    }

    fn new(model: &ClusterModel, property: &'static Property, actions: Vec<Action>) -> Self {
        let mut run = Self {
            property,
            violations: Vec::new(),
            is_shortest: false,
            model: model.clone(),
            steps: Vec::new(),
            searched: actions.len(),
        };
        for action in actions {
            run.take(action);
        }
        let last = run.state_before(run.steps.len());

        if property.is_eventual() {
            // End the continuation at the first step that violates a safety property, and report that
            // property instead. The steps after it would only distract the reader.
            for action in FairRun::new(model, &last).actions {
                let state = run.take(action);
                let mut safety = PROPERTIES.iter().filter(|property| !property.is_eventual());
                if let Some(violated) = safety.find(|safe| safe.check(model, &state).is_err()) {
                    run.property = violated;
                    run.find_violations(&state);
                    return run;
                }
            }
        }
        run.find_violations(&last);
        run
    }

    /// Appends a step, and returns the state after it.
    fn take(&mut self, action: Action) -> State {
        let before = self.state_before(self.steps.len());
        let state =
            self.model.next_state(&before, action.clone()).expect("the search has taken this step");
        self.steps.push(Step { action, state: state.clone() });
        state
    }

    fn state_before(&self, index: usize) -> State {
        match self.steps[..index].last() {
            Some(step) => step.state.clone(),
            None => self.model.init_states().remove(0),
        }
    }

    /// Checks all safety properties, or all liveness properties, because one mistake can violate several. For
    /// example, a query waits forever because its replica never converges.
    fn find_violations(&mut self, state: &State) {
        let end = self.state_before(self.steps.len());

        for property in &PROPERTIES {
            if property.is_eventual() == self.property.is_eventual()
                && let Err(mut violation) = property.check(&self.model, state)
            {
                if violation.breaks == Some(AVAILABILITY)
                    && let Some(reason) = diagnosis::stuck_request(&self.model, &self.steps, &end)
                {
                    violation.reason = reason;
                }
                self.violations.push(violation);
            }
        }
    }

    /// Returns the part of a URL that opens this run in stateright's explorer, such as `#/steps/0/2/1`. It
    /// ends early if the continuation needs more retries than the model offers.
    pub fn url_fragment(&self) -> String {
        let mut fragment = String::from("#/steps/0");

        for (index, step) in self.steps.iter().enumerate() {
            let mut offered = Vec::new();
            self.model.actions(&self.state_before(index), &mut offered);
            let Some(choice) = offered.iter().position(|other| *other == step.action) else {
                break;
            };

            fragment += &format!("/{choice}");
        }
        fragment
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, Step { action, state }) in self.steps.iter().enumerate() {
            if index == self.searched {
                writeln!(
                    f,
                    "     From here on, every timer fires in turn, and every message arrives."
                )?;
            }
            writeln!(f, "{:>3}. {}", index + 1, self.model.format_action(action))?;

            let before = self.state_before(index);
            for (actor, actor_state) in state.actor_states.iter().enumerate() {
                if *actor_state != before.actor_states[actor] {
                    writeln!(f, "       {}: {actor_state:?}", self.model.name(Id::from(actor)))?;
                }
            }
        }
        if self.property.is_eventual() && self.steps.len() == self.searched {
            writeln!(
                f,
                "     From here on, nothing happens: no message is in flight, and no timer sends one."
            )?;
        }

        let reasons: Vec<_> = self.violations.iter().map(|violation| &*violation.reason).collect();
        write!(f, "\nWhy: {}.", reasons.join(".\n").replace('\n', "\n     "))
    }
}
