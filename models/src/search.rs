//! Runs stateright's checker on the forms of a model. `counterexample.rs` prints the runs that it finds.
//!
//! Stateright reports a *discovery* for a property: a path to a state that violates an `always` property, or
//! that satisfies a `sometimes` property.
//!
//! A model's *witness* is the hard situation that it must reach (`witnesses.rs`). A *continuation* is the
//! rest of a run after all faults have stopped (`fair_run.rs`).
//!
//! The searches of a [`Transcript`] are not generic, so that they are compiled in this optimised crate, and
//! not in that of their caller.

use crate::{
    Checked, Transcript,
    compact::{self, CompactModel},
    counterexample::Counterexample,
    folded::{AfterRead, Doubt, FoldedModel},
    judge,
    model::{Action, ClusterModel, Form, State},
    validation,
};
use stateright::{
    Checker, CheckerBuilder, Chooser, Expectation, HasDiscoveries, Model, UniformChooser,
};
use std::{hash::Hash, sync::atomic::Ordering::Relaxed, thread, time::Duration};

/// How many steps the plain form may try, to find the witnesses of a reader's service. They need about ten
/// steps each, so in a cluster for which this is too few, a whole plain search would take minutes.
const WITNESS_STEPS_MAX: usize = 30_000;

/// A compact search that needs more steps than this is preceded by random runs.
const QUICK_STEPS_MAX: usize = 100_000;

/// The total length of these random runs.
const RANDOM_STEPS: usize = 3_000;

/// How many steps the plain form may try, to shorten a counterexample of the compact one.
const SHORTENING_STEPS_MAX: usize = 50_000;

/// The first and the longest pause between two looks at a search. Most workloads take only milliseconds.
const PAUSE_MIN: Duration = Duration::from_micros(200);
const PAUSE_MAX: Duration = Duration::from_millis(5);

/// Why the faster forms cannot judge a model with an `always` of a reader.
const WHOLE_STATE: &str = "a property may look at the whole state";

/// The result of a search.
pub struct Report<S: Checked = Transcript> {
    /// The number of different states that stateright has reached.
    pub states: usize,
    /// Whether these are states of the folded form, each of which stands for very many.
    pub is_folded: bool,
    /// The witnesses for which the search has looked in vain. That is no failure, because a correct variant
    /// of the protocol can avoid a hard situation.
    pub absent: Vec<&'static str>,
    /// The verdict on the model.
    pub outcome: Outcome<S>,
}

/// The verdict on one model.
pub enum Outcome<S: Checked = Transcript> {
    /// All properties hold in all states.
    Holds,
    /// A property is violated.
    Violated(Box<Counterexample<S>>),
    /// No property is violated, but no state satisfies the reader's `sometimes` with this name.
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
    /// A state or a message does not survive [encoding](crate::assumptions::Assumptions::encoding_fault).
    Encoding,
    /// The folded form has a doubt, and no other form has found a counterexample.
    Doubt(Doubt),
    /// A handler has had different results for the same state and input.
    Nondeterminism,
    /// A handler does not return.
    Hang,
    /// Code outside the handlers has panicked.
    Panic,
}

/// Searches all states of a model breadth first, stopping at the first violation. Only the plain form looks
/// for the witness. Panics unless the model passes [`validation::validate`].
pub fn search(model: &ClusterModel) -> Report {
    watch_assumptions(model, search_some_form)
}

/// Searches one of the [models](crate::clusters::CLUSTERS), with its witness. A faster form takes over only
/// once the plain one has found that.
pub fn search_model(model: &ClusterModel) -> Report {
    watch_assumptions(model, |model| {
        if !judge::on_whole_state(model).is_empty() {
            model.progress.plain_form_reason.get_or_init(|| WHOLE_STATE);
            return search_plain(model);
        }
        if model.form == Form::Plain {
            return search_plain(model);
        }

        search_with_witnesses(model, model.steps_max)
    })
}

/// Searches a cluster that replicates a reader's service, with the witnesses of any service.
pub fn search_service<S: Checked>(model: &ClusterModel<S>) -> Report<S> {
    watch_assumptions(model, |model| match model.form {
        Form::Plain => search_plain(model),
        Form::Compact | Form::Folded | Form::Fastest => {
            search_with_witnesses(model, model.steps_max.min(WITNESS_STEPS_MAX))
        }
    })
}

/// Searches one of many [workloads](crate::workloads). Nearly all of them pass, so this begins with the
/// folded form, and goes on like [`search`] only after a doubt. A pass says nothing about the properties that
/// may look at the whole state.
pub fn search_workload(model: &ClusterModel) -> Report {
    // The models have run the same handlers, and have sampled their first steps.
    model.skip_first_samples();

    watch_assumptions(model, |model| {
        search_folded(model).unwrap_or_else(|doubt| {
            model.progress.doubt.get_or_init(|| doubt);
            unless_violated(search_bounded(model, Folding::Never), doubt)
        })
    })
}

/// Runs a search, and repeats it or withdraws its verdict if the actors have broken one of its assumptions.
fn watch_assumptions<S: Checked>(
    model: &ClusterModel<S>,
    search: fn(&ClusterModel<S>) -> Report<S>,
) -> Report<S> {
    prepare(model);
    let assumptions = &model.progress.assumptions;
    assumptions.check_encoding(None, &model.init_states()[0]);

    let mut report = search(model);
    let is_complete = matches!(
        report.outcome,
        Outcome::Holds | Outcome::Vacuous(_) | Outcome::Unfinished(Obstacle::Doubt(_))
    );
    if is_complete && assumptions.has_unexpected_response.load(Relaxed) {
        model.progress.delays_responses.store(true, Relaxed);
        report = search(model);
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
    if assumptions.encoding_fault.get().is_some() && !matches!(report.outcome, Outcome::Violated(_))
    {
        report.outcome = Outcome::Unfinished(Obstacle::Encoding);
    }
    report
}

/// Makes a model show every state that its properties could tell apart.
pub fn prepare<S: Checked>(model: &ClusterModel<S>) {
    if let Err(error) = validation::validate(model) {
        panic!("{error}");
    }

    let sees_any_moment = judge::sees_any_moment(model);
    if sees_any_moment {
        model.progress.delays_responses.store(true, Relaxed);
    }
    if sees_any_moment || !model.own_properties.is_empty() {
        model.progress.has_added_properties.store(true, Relaxed);
    }
}

/// Whether a search of the compact form turns to the folded one.
#[derive(Clone, Copy, PartialEq)]
enum Folding {
    Never,
    AfterQuickSearch,
}

/// Looks for the witnesses in the plain form, for at most `steps_max` steps, and then searches the model.
fn search_with_witnesses<S: Checked>(model: &ClusterModel<S>, steps_max: usize) -> Report<S> {
    let checker = look_for(model, &model.witnesses, steps_max);
    let absent = missed(&checker, &model.witnesses);
    if !absent.is_empty() && checker.state_count() >= steps_max {
        model.progress.has_given_up_on_witnesses.store(true, Relaxed);
    }

    let report = match Counterexample::from_checker(&checker) {
        Some(found) => {
            model
                .progress
                .plain_form_reason
                .get_or_init(|| "it has met a violation on its way to the hard situations");
            Report::new(checker.unique_state_count(), shorten_briefly(model, found))
        }
        None => {
            drop(checker);
            search_some_form(model)
        }
    };
    Report { absent, ..report }
}

/// Searches the plain form, until each of these situations has occurred.
fn look_for<S: Checked>(
    model: &ClusterModel<S>,
    situations: &[&'static str],
    steps_max: usize,
) -> impl Checker<ClusterModel<S>> + use<S> {
    let all = HasDiscoveries::AllOf(situations.iter().copied().collect());
    wait(model, limited(model, model.clone(), steps_max).finish_when(all).spawn_bfs())
}

/// Returns those of the situations that a search has not found.
fn missed<S: Checked>(
    checker: &impl Checker<ClusterModel<S>>,
    situations: &[&'static str],
) -> Vec<&'static str> {
    let found = checker.discoveries();
    situations.iter().copied().filter(|name| !found.contains_key(name)).collect()
}

fn search_some_form<S: Checked>(model: &ClusterModel<S>) -> Report<S> {
    // A `sometimes` may look at the whole state, but only until one satisfies it.
    let required = judge::added_with(model, Expectation::Sometimes);
    if model.form != Form::Plain && !required.is_empty() {
        let checker = look_for(model, &required, model.steps_max);
        if !missed(&checker, &required).is_empty() {
            model
                .progress
                .plain_form_reason
                .get_or_init(|| "no state so far satisfies a `sometimes`");
            return Report { absent: Vec::new(), ..conclude(model, checker) };
        }
    }

    match model.form {
        Form::Plain => search_plain(model),
        Form::Compact => search_bounded(model, Folding::Never),
        Form::Folded if !judge::on_whole_state(model).is_empty() => {
            Report::doubtful(Doubt::Unsupported(WHOLE_STATE))
        }
        Form::Folded => search_folded(model).unwrap_or_else(Report::doubtful),
        Form::Fastest => search_fastest(model),
    }
}

fn search_fastest<S: Checked>(model: &ClusterModel<S>) -> Report<S> {
    let report = search_bounded(model, Folding::AfterQuickSearch);
    if report.is_folded || !matches!(report.outcome, Outcome::Holds) {
        return report;
    }

    // An edit has led the search away from the folded form. The others cover fewer runs, so that edit would
    // narrow the very search that judges it.
    let doubt = model.progress.doubt.get().copied().or_else(|| search_folded(model).err());
    match doubt {
        Some(doubt) => unless_violated(report, *model.progress.doubt.get_or_init(|| doubt)),
        None => report,
    }
}

/// Keeps a counterexample, and otherwise replaces the result of a weaker search by the folded form's doubt.
fn unless_violated<S: Checked>(report: Report<S>, doubt: Doubt) -> Report<S> {
    match report.outcome {
        Outcome::Violated(_) => report,
        _ => Report::new(report.states, Outcome::Unfinished(Obstacle::Doubt(doubt))),
    }
}

/// Searches the compact form of a model, or the plain one if that does not apply.
fn search_bounded<S: Checked>(model: &ClusterModel<S>, folding: Folding) -> Report<S> {
    match search_compact(model, folding) {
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

fn search_plain<S: Checked>(model: &ClusterModel<S>) -> Report<S> {
    conclude(model, run_checker(model, model.cluster.run_length_max()))
}

/// Returns the result of a search of the plain form that has ended at a violation, at a limit, or because it
/// has visited all states.
fn conclude<S: Checked>(
    model: &ClusterModel<S>,
    checker: impl Checker<ClusterModel<S>>,
) -> Report<S> {
    let states = checker.unique_state_count();
    let absent = missed(&checker, &model.witnesses);
    let required = judge::added_with(model, Expectation::Sometimes);

    let outcome = if let Some(found) = Counterexample::from_checker(&checker) {
        drop(checker);
        Outcome::Violated(Box::new(shorten(model, found)))
    } else if let Some(obstacle) = obstacle(model, &checker) {
        Outcome::Unfinished(obstacle)
    } else if let Some(name) = missed(&checker, &required).first() {
        Outcome::Vacuous(name)
    } else {
        Outcome::Holds
    };
    Report { absent, ..Report::new(states, outcome) }
}

/// Searches the [compact form](crate::compact) of a model. Fails with the reason if only the plain form can
/// judge it.
fn search_compact<S: Checked>(
    model: &ClusterModel<S>,
    folding: Folding,
) -> Result<Report<S>, &'static str> {
    if !judge::on_whole_state(model).is_empty() {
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
    if found.is_empty() && folding == Folding::AfterQuickSearch {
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
            .ok_or("a counterexample of the compact form was not confirmed")?;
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

/// Searches the [folded form](crate::folded) of a model. Succeeds only if all properties hold, apart from
/// those that may look at the whole state.
fn search_folded<S: Checked>(model: &ClusterModel<S>) -> Result<Report<S>, Doubt> {
    let first = search_clouds(model, AfterRead::Keep);
    let Err(Doubt::Invariant(_)) = first else { return first };

    // If the more exact search is too large, the name of the invariant is the better clue.
    match search_clouds(model, AfterRead::Narrow) {
        Err(Doubt::TooLarge) => first,
        second => second,
    }
}

fn search_clouds<S: Checked>(
    model: &ClusterModel<S>,
    after_read: AfterRead,
) -> Result<Report<S>, Doubt> {
    let folded = FoldedModel::new(model, after_read);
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
    Ok(Report { is_folded: true, ..Report::new(checker.unique_state_count(), Outcome::Holds) })
}

/// Prepares a search of one form of a model, which stops at the first violation or after this many steps.
fn limited<S: Checked, M>(model: &ClusterModel<S>, form: M, steps_max: usize) -> CheckerBuilder<M>
where
    M: Model<State: Hash + Send + Sync> + Send + Sync + 'static,
{
    let checker = form.checker().finish_when(HasDiscoveries::AnyFailures);
    checker.target_max_depth(model.cluster.run_length_max() + 1).target_state_count(steps_max)
}

/// Makes some random runs in one form of a model.
fn random_runs<S: Checked, M, C: Chooser<M>>(
    model: &ClusterModel<S>,
    form: M,
    chooser: C,
) -> impl Checker<M> + use<S, M, C>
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
struct EffectiveActions<S: Checked>(ClusterModel<S>);

impl<S: Checked> Chooser<ClusterModel<S>> for EffectiveActions<S> {
    type State = <UniformChooser as Chooser<ClusterModel<S>>>::State;

    fn new_state(&self, seed: u64) -> Self::State {
        Chooser::<ClusterModel<S>>::new_state(&UniformChooser, seed)
    }

    fn choose_initial_state(&self, _: &mut Self::State, _: &[State<S>]) -> usize {
        0
    }

    fn choose_action(
        &self,
        random: &mut Self::State,
        state: &State<S>,
        actions: &[Action<S>],
    ) -> usize {
        let count = actions.len();
        let first =
            Chooser::<ClusterModel<S>>::choose_action(&UniformChooser, random, state, actions);

        // If no action has an effect, the run ends whichever we choose.
        let mut indexes = (first..count).chain(0..first);
        indexes
            .find(|&index| self.0.next_state(state, actions[index].clone()).is_some())
            .unwrap_or(0)
    }
}

/// Returns the limit that a search has met, if any.
fn obstacle<S: Checked, M: Model>(
    model: &ClusterModel<S>,
    checker: &impl Checker<M>,
) -> Option<Obstacle> {
    if checker.max_depth() > model.cluster.run_length_max() {
        Some(Obstacle::EndlessRun)
    } else if checker.state_count() >= model.steps_max {
        Some(Obstacle::StepLimit)
    } else {
        None
    }
}

/// Shortens a counterexample in a cluster that may be too large for the plain form.
fn shorten_briefly<S: Checked>(model: &ClusterModel<S>, found: Counterexample<S>) -> Outcome<S> {
    // The plain form can search each of the models, even if that takes longer.
    if model.cluster.is_large() {
        return Outcome::Violated(Box::new(shorten(model, found)));
    }

    let limited = ClusterModel { steps_max: SHORTENING_STEPS_MAX, ..model.clone() };
    let found = shorten(&limited, found);
    Outcome::Violated(Box::new(more_direct_run(model, &found).unwrap_or(found)))
}

/// Looks for a shorter run than one that reaches its wrong state only in its continuation. A search meets
/// such a run early, because it does not count those steps, but most of them do not matter.
fn more_direct_run<S: Checked>(
    model: &ClusterModel<S>,
    found: &Counterexample<S>,
) -> Option<Counterexample<S>> {
    if found.steps.len() == found.searched || found.findings[0].is_eventual {
        return None;
    }

    let compact = CompactModel::without_continuations(model);
    let checker = wait(model, limited(model, compact.clone(), QUICK_STEPS_MAX).spawn_bfs());
    let path = checker.discoveries().into_values().next()?;
    let direct = Counterexample::confirm(model, &compact.plain_run(&path.into_actions()))?;
    (direct.steps.len() < found.steps.len()).then_some(direct)
}

/// Stateright keeps the last path that it has found, which need not be the shortest. So search again, with a
/// lower depth limit each time, until no shorter path exists.
fn shorten<S: Checked>(model: &ClusterModel<S>, mut found: Counterexample<S>) -> Counterexample<S> {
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
fn run_checker<S: Checked>(
    model: &ClusterModel<S>,
    length: usize,
) -> impl Checker<ClusterModel<S>> + use<S> {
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
fn wait<S: Checked, M: Model, C: Checker<M>>(model: &ClusterModel<S>, checker: C) -> C {
    let mut pause = PAUSE_MIN;
    while !checker.is_done() {
        model.progress.states.store(checker.unique_state_count(), Relaxed);
        thread::sleep(pause);
        pause = PAUSE_MAX.min(pause + pause / 4);
    }
    checker.join()
}

impl<S: Checked> Report<S> {
    /// Creates the report of a search of the plain or the compact form.
    pub fn new(states: usize, outcome: Outcome<S>) -> Self {
        Self { states, is_folded: false, absent: Vec::new(), outcome }
    }

    fn doubtful(doubt: Doubt) -> Self {
        Self::new(0, Outcome::Unfinished(Obstacle::Doubt(doubt)))
    }
}
