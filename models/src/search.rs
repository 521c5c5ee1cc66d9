//! Runs stateright's checker on a model, and prints readable counterexamples.
//!
//! Stateright reports a *discovery* for a property: a path to a state that violates an `always` property, or
//! that satisfies a `sometimes` property.
//!
//! A model's *witness* is the hard situation that it must reach (`witnesses.rs`). A *continuation* is the
//! rest of a run after all faults have stopped (`fair_run.rs`).

use crate::{
    compact::{self, CompactModel},
    diagnosis,
    fair_run::{FairRun, Step},
    folded::{Doubt, FoldedModel},
    model::{Action, ClusterModel, Form, State},
    properties::{self, Finding, PROGRESS},
};
use stateright::{
    Checker, CheckerBuilder, Chooser, Expectation, HasDiscoveries, Model, UniformChooser, actor::Id,
};
use std::{fmt, hash::Hash, sync::atomic::Ordering::Relaxed, thread, time::Duration};

/// A compact search that needs more steps than this is preceded by random runs.
const QUICK_STEPS_MAX: usize = 100_000;

/// The total length of these random runs.
const RANDOM_STEPS: usize = 3_000;

/// How many steps the plain form may try, to shorten a counterexample of the compact one.
const SHORTENING_STEPS_MAX: usize = 50_000;

/// Why the faster forms cannot judge a model with a property of a reader.
const WHOLE_STATE: &str = "a property may look at the whole state";

/// The result of a search.
pub struct Report {
    /// The number of different states that stateright has reached.
    pub states: usize,
    /// Whether these are states of the folded form, each of which stands for very many.
    pub is_folded: bool,
    /// The verdict on the model.
    pub outcome: Outcome,
}

/// The verdict on one model.
pub enum Outcome {
    /// All properties hold in all states, and the situation of the witness occurs.
    Holds,
    /// A property is violated.
    Violated(Box<Counterexample>),
    /// No property is violated, but the situation with this name never occurs.
    Vacuous(&'static str),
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
    /// Different states have the same hash, so stateright would skip some of them.
    IncompleteHash,
    /// The search was to use only the folded form, which has a doubt.
    Doubt(Doubt),
    /// A handler has had different results for the same state and input.
    Nondeterminism,
    /// A handler does not return.
    Hang,
    /// Code outside the handlers has panicked.
    Panic,
}

/// A run to a violation. `Display` prints its steps, and the reasons why it is wrong.
pub struct Counterexample {
    /// The properties that the run violates. There is at least one.
    pub findings: Vec<Finding>,
    /// Whether a search has shown that the model has no counterexample with fewer steps.
    pub is_shortest: bool,
    model: ClusterModel,
    /// The steps that stateright has found. For a liveness property, the continuation follows them.
    steps: Vec<Step>,
    /// The number of steps before the continuation.
    searched: usize,
}

/// Searches all states of a model breadth first, stopping at the first violation. Panics unless the model
/// passes [`properties::validate`].
pub fn search(model: &ClusterModel) -> Report {
    prepare(model);
    let assumptions = &model.progress.assumptions;

    let mut report = search_some_form(model);
    if matches!(report.outcome, Outcome::Holds | Outcome::Vacuous(_))
        && assumptions.has_unexpected_response.load(Relaxed)
    {
        model.progress.delays_responses.store(true, Relaxed);
        report = search_some_form(model);
    }

    // A counterexample is real even if the search has skipped states, but no other result is.
    let broken = [
        (&assumptions.has_incomplete_hash, Obstacle::IncompleteHash),
        (&assumptions.is_nondeterministic, Obstacle::Nondeterminism),
    ];
    if let Some((_, obstacle)) = broken.into_iter().find(|(flag, _)| flag.load(Relaxed)) {
        match &mut report.outcome {
            Outcome::Violated(run) => run.is_shortest = false,
            outcome => *outcome = Outcome::Unfinished(obstacle),
        }
    }
    report
}

/// Makes a model show every state that its properties could tell apart.
pub(crate) fn prepare(model: &ClusterModel) {
    if let Err(error) = properties::validate(model) {
        panic!("{error}");
    }
    if properties::first_on_whole_state(model).is_some() {
        model.progress.has_added_properties.store(true, Relaxed);
        model.progress.delays_responses.store(true, Relaxed);
    }
}

fn search_some_form(model: &ClusterModel) -> Report {
    match model.form {
        Form::Plain => return search_plain(model),
        Form::Folded => {
            return search_folded(model).unwrap_or_else(|doubt| {
                Report::new(0, Outcome::Unfinished(Obstacle::Doubt(doubt)))
            });
        }
        Form::Compact | Form::Fastest => {}
    }

    match search_compact(model) {
        Ok(report) => report,
        Err(reason) => {
            model.progress.plain_form_reason.get_or_init(|| reason);

            // The cluster was chosen for a faster form, so the plain one may never get deep.
            let random = random_runs(model, model.clone(), EffectiveActions(model.clone()));
            match Counterexample::from_checker(&random) {
                Some(found) => Report::new(0, shorten_briefly(model, found)),
                None => search_plain(model),
            }
        }
    }
}

fn search_plain(model: &ClusterModel) -> Report {
    let checker = run_checker(model, model.cluster.run_length_max());
    let states = checker.unique_state_count();

    let mut situations = model.properties();
    situations.retain(|property| property.expectation == Expectation::Sometimes);
    let outcome = if let Some(found) = Counterexample::from_checker(&checker) {
        drop(checker);
        Outcome::Violated(Box::new(shorten(model, found)))
    } else if let Some(obstacle) = obstacle(model, &checker) {
        Outcome::Unfinished(obstacle)
    } else if let Some(missed) = situations.iter().find(|one| checker.discovery(one.name).is_none())
    {
        Outcome::Vacuous(missed.name)
    } else {
        Outcome::Holds
    };
    Report::new(states, outcome)
}

/// Searches the [compact form](crate::compact) of a model. Fails with the reason if only the plain form can
/// judge it.
fn search_compact(model: &ClusterModel) -> Result<Report, &'static str> {
    if properties::first_on_whole_state(model).is_some() {
        return Err(WHOLE_STATE);
    }

    let compact = CompactModel::new(model);
    let search_up_to =
        |steps_max| wait(model, limited(model, compact.clone(), steps_max).spawn_bfs());

    let quick_steps = model.steps_max.min(QUICK_STEPS_MAX);
    let mut checker = search_up_to(quick_steps);
    let mut found = checker.discoveries();

    // Random runs come before a long search, because that can fill the memory before it gets deep.
    let is_large = checker.state_count() >= quick_steps;
    if found.is_empty() && is_large {
        found = random_runs(model, compact.clone(), UniformChooser).discoveries();
    }

    // The folded form is worth trying even in a small cluster, because it covers more runs.
    if found.is_empty() && model.form == Form::Fastest {
        match search_folded(model) {
            Ok(report) => return Ok(report),
            Err(doubt) => model.progress.doubt.get_or_init(|| doubt),
        };
    }
    if found.is_empty() && is_large && checker.state_count() < model.steps_max {
        checker = search_up_to(model.steps_max);
        found = checker.discoveries();
    }

    let states = checker.unique_state_count();
    let outcome = if let Some(path) = found.into_values().next() {
        drop(checker);
        let found = Counterexample::confirm(model, &compact.plain_run(&path.into_actions()))
            .ok_or("the plain form does not confirm its counterexample")?;
        shorten_briefly(model, found)
    } else if let Some(obstacle) = obstacle(model, &checker) {
        Outcome::Unfinished(obstacle)
    } else if compact.has_irregular_choice() {
        return Err(compact::IRREGULAR_CHOICE);
    } else {
        Outcome::Holds
    };
    Ok(Report::new(states, outcome))
}

/// Searches the [folded form](crate::folded) of a model. Succeeds only if all properties hold.
fn search_folded(model: &ClusterModel) -> Result<Report, Doubt> {
    if properties::first_on_whole_state(model).is_some() {
        return Err(Doubt::Unsupported(WHOLE_STATE));
    }

    let folded = FoldedModel::new(model);
    model.progress.is_folded.store(true, Relaxed);
    let checker = wait(model, limited(model, folded.clone(), model.steps_max).spawn_bfs());
    model.progress.states.store(0, Relaxed);
    model.progress.is_folded.store(false, Relaxed);

    if let Some(doubt) = folded.doubt() {
        return Err(doubt);
    }
    if obstacle(model, &checker).is_some() {
        return Err(Doubt::TooLarge);
    }
    Ok(Report { states: checker.unique_state_count(), is_folded: true, outcome: Outcome::Holds })
}

/// Prepares a search of one form of a model, which stops at the first violation or after this many steps.
fn limited<M>(model: &ClusterModel, form: M, steps_max: usize) -> CheckerBuilder<M>
where
    M: Model<State: Hash + Send + Sync> + Send + Sync + 'static,
{
    let checker = form.checker().finish_when(HasDiscoveries::AnyFailures);
    checker.target_max_depth(model.cluster.run_length_max() + 1).target_state_count(steps_max)
}

/// Makes some random runs in one form of a model.
fn random_runs<M, C: Chooser<M>>(
    model: &ClusterModel,
    form: M,
    chooser: C,
) -> impl Checker<M> + use<M, C>
where
    M: Model + Send + Sync + 'static,
    M::State: Hash + Clone + PartialEq + Send + Sync,
    M::Action: Clone + PartialEq,
{
    let checker = limited(model, form, RANDOM_STEPS);
    let checker = checker.spawn_simulation(/* seed */ 1, chooser).join();
    model.progress.random_steps.store(checker.state_count(), Relaxed);
    checker
}

/// Chooses at random among the actions of the plain form that have an effect. After any other one, stateright
/// would report a wrong path.
#[derive(Clone)]
struct EffectiveActions(ClusterModel);

impl Chooser<ClusterModel> for EffectiveActions {
    type State = <UniformChooser as Chooser<ClusterModel>>::State;

    fn new_state(&self, seed: u64) -> Self::State {
        Chooser::<ClusterModel>::new_state(&UniformChooser, seed)
    }

    fn choose_initial_state(&self, _: &mut Self::State, _: &[State]) -> usize {
        0
    }

    fn choose_action(&self, random: &mut Self::State, state: &State, actions: &[Action]) -> usize {
        let count = actions.len();
        let first = Chooser::<ClusterModel>::choose_action(&UniformChooser, random, state, actions);

        // If no action has an effect, the run ends whichever we choose.
        let mut indexes = (first..count).chain(0..first);
        indexes
            .find(|&index| self.0.next_state(state, actions[index].clone()).is_some())
            .unwrap_or(0)
    }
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

/// Shortens a counterexample in a cluster that may be too large for the plain form.
fn shorten_briefly(model: &ClusterModel, found: Counterexample) -> Outcome {
    let limited = ClusterModel { steps_max: SHORTENING_STEPS_MAX, ..model.clone() };
    Outcome::Violated(Box::new(shorten(&limited, found)))
}

/// Stateright keeps the last path that it has found, which need not be the shortest. So search again, with a
/// lower depth limit each time, until no shorter path exists.
fn shorten(model: &ClusterModel, mut found: Counterexample) -> Counterexample {
    loop {
        let checker = run_checker(model, found.searched);
        let Some(shorter) = Counterexample::from_checker(&checker) else {
            // The search has not counted the steps of a continuation, and another one may have fewer.
            let has_continuation = found.steps.len() > found.searched;
            found.is_shortest = checker.state_count() < model.steps_max && !has_continuation;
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

impl Report {
    /// Creates the report of a search of the plain or the compact form.
    pub fn new(states: usize, outcome: Outcome) -> Self {
        Self { states, is_folded: false, outcome }
    }
}

impl Counterexample {
    /// Returns the name of the first property that the run violates.
    pub fn property(&self) -> &'static str {
        self.findings[0].property
    }

    /// Returns the shortest of the counterexamples that a search has found, for any property.
    fn from_checker(checker: &impl Checker<ClusterModel>) -> Option<Self> {
        let model = checker.model();
        let mut runs = Vec::new();
        for property in model.properties() {
            if property.expectation != Expectation::Sometimes {
                runs.extend(checker.discovery(property.name).map(|path| path.into_actions()));
            }
        }

        let shortest = runs.into_iter().min_by_key(Vec::len)?;
        Some(Self::confirm(model, &shortest).expect("a property depends only on the state"))
    }

    /// Returns a run up to its first violation, if it has one.
    fn confirm(model: &ClusterModel, actions: &[Action]) -> Option<Self> {
        let mut state = model.init_states().remove(0);
        let mut run = Self {
            findings: properties::findings(model, &state),
            is_shortest: false,
            model: model.clone(),
            steps: Vec::new(),
            searched: 0,
        };

        while run.findings.is_empty() {
            state = run.take(actions.get(run.searched)?.clone());
            run.findings = properties::findings(model, &state);
            run.searched += 1;
        }

        // The run ends here if the first violation needs no continuation.
        if run.findings[0].is_eventual {
            run.add_continuation(&state);
        } else {
            run.findings.retain(|finding| !finding.is_eventual);
        }
        Some(run)
    }

    /// Appends the continuation from the last state, in which a liveness property fails.
    fn add_continuation(&mut self, last: &State) {
        let continuation = FairRun::of(&self.model, last).expect("a property has judged it");

        // End at the first step that violates a safety property, and report that property instead. The steps
        // after it would only distract the reader.
        for step in &continuation.steps {
            self.steps.push(step.clone());
            if properties::is_unsafe(&self.model, &step.state) {
                self.findings = properties::findings(&self.model, &step.state);
                self.findings.retain(|finding| !finding.is_eventual);
                return;
            }
        }

        for Finding { violation, .. } in &mut self.findings {
            if violation.breaks == Some(PROGRESS)
                && let Some(reason) =
                    diagnosis::stuck_request(&self.model, &self.steps, &continuation.ending.state)
            {
                violation.reason = reason;
            }
        }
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

    /// Returns the part of a URL that opens this run in stateright's explorer, such as `#/steps/0/2/1`.
    ///
    /// The model may not offer all steps of a continuation, for example its retries. The link then ends at
    /// the last state in which the explorer can show the violation.
    pub fn url_fragment(&self) -> String {
        let mut fragment = String::from("#/steps/0");
        let mut violating = fragment.clone();

        for (index, step) in self.steps.iter().enumerate() {
            let mut offered = Vec::new();
            self.model.actions(&self.state_before(index), &mut offered);
            let Some(choice) = offered.iter().position(|other| *other == step.action) else {
                break;
            };

            fragment += &format!("/{choice}");
            if !properties::findings(&self.model, &step.state).is_empty() {
                violating.clone_from(&fragment);
            }
        }
        violating
    }
}

impl fmt::Display for Counterexample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.searched == 0 {
            writeln!(f, "     The initial state is enough.")?;
        }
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
        if self.findings[0].is_eventual && self.steps.len() == self.searched {
            writeln!(
                f,
                "     From here on, nothing happens: no message is in flight, and no timer sends one."
            )?;
        }

        let length_max = self.model.cluster.run_length_max();
        if self.steps.len() - self.searched >= length_max {
            writeln!(
                f,
                "     A continuation counts as endless after {length_max} steps, so it ends here."
            )?;
        }

        let reasons: Vec<_> =
            self.findings.iter().map(|finding| &*finding.violation.reason).collect();
        write!(f, "\nWhy: {}.", reasons.join(".\n").replace('\n', "\n     "))
    }
}
