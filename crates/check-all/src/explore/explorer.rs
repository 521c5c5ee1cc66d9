//! Answers the requests of the page: the current state, the possible steps, and the way to a violation.

use super::{
    links,
    location::{Location, PATH_MAX, Walk},
    nearest::{self, Nearest},
    path,
    view::{self, View},
};
use crate::{CliError, actions, cli::Common, names, runner, show::Counterexample};
use chinwag_catalogue::{
    engine::{self, End, Expectation, Interned, Options, PropertyInfo, Target, Trace},
    system::System,
};
use chinwag_models::mutants::Mutant;
use chinwag_runs::explain::Action;
use serde_json::{Value, json};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// Maximum number of steps of one random walk.
const WALK_STEPS_MAX: usize = 100;
/// Maximum number of models, with or without a seeded bug, whose tables are cached.
const CACHED_MODELS_MAX: usize = 6;
/// Maximum number of cached counterexamples.
const FOUND_MAX: usize = 200;
/// How long a search for a counterexample may take.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(60);
/// The memory limit of a search, in bytes.
const SEARCH_MEMORY_MAX: u64 = 4 << 30;

/// A model, with a bug in it or not, and the tables that fill while it is explored.
struct ExploredModel {
    name: (&'static str, Option<&'static str>),
    mutant: Option<&'static Mutant>,
    model: Interned<System>,
}

/// Answers the requests of the page.
pub struct Explorer {
    threads: usize,
    /// The cached models, oldest first.
    models: Mutex<VecDeque<Arc<ExploredModel>>>,
    /// Places that searches led to: the model, the bug and the property, and the answer.
    found: Mutex<VecDeque<(Location, Value)>>,
}

impl Explorer {
    /// Creates an explorer without any visited states.
    pub fn new(common: &Common) -> Self {
        let threads = common.threads;
        Explorer { threads, models: Mutex::default(), found: Mutex::default() }
    }

    /// Everything that the page links to.
    pub fn catalogue(&self) -> Value {
        links::catalogue()
    }

    /// Describes a state and its possible steps.
    pub fn state(&self, place: &Location) -> Result<Value, CliError> {
        let explored = self.explored(place)?;
        let view = view(&explored, place)?;
        Ok(view::of(&explored.model, explored.mutant, &view))
    }

    /// The file of a place in one of the formats: its name and its text.
    pub fn export(&self, place: &Location, format: &str) -> Result<Value, CliError> {
        let explored = self.explored(place)?;
        let view = view(&explored, place)?;
        let system = explored.model.tables().system();
        let shown =
            Counterexample::of(system, &view.trace, explored.mutant, view.property.as_ref(), "");
        let (name, text) = shown.exported(format)?;
        Ok(json!({ "name": name, "text": text }))
    }

    /// The way from the start to the violation of a property, or to a witness.
    pub fn find(&self, place: &Location) -> Result<Value, CliError> {
        let asked = Location { path: Vec::new(), at: None, ..place.clone() };
        // Keep the lock during the search, so that only one search runs at a time.
        let mut found = locked(&self.found);
        if let Some((_, answer)) = found.iter().find(|(known, _)| *known == asked) {
            return Ok(answer.clone());
        }
        let answer = self.search(&asked)?;
        found.push_back((asked, answer.clone()));
        if found.len() > FOUND_MAX {
            found.pop_front();
        }
        Ok(answer)
    }

    fn search(&self, place: &Location) -> Result<Value, CliError> {
        let explored = self.explored(place)?;
        let words = place.until.as_deref().unwrap_or_default();
        let property = names::property(explored.model.tables().system(), words)?;
        // Use separate tables, because those of a search are large and are not needed afterwards.
        let model = names::model(&place.model)?;
        let mutant = explored.mutant;
        let tables = runner::tables(model, mutant);
        let options = Options {
            threads: self.threads,
            liveness: property.expectation == Expectation::Finally,
            time_max: Some(SEARCH_TIME_MAX),
            memory_max: Some(SEARCH_MEMORY_MAX),
            ..Options::default()
        };
        let bound = |end: End| {
            let what = match end {
                End::Memory => "memory",
                _ => "time",
            };
            CliError(format!(
                "not found before the bound on {what} was met; `check-all show {} \"{words}\"` has none",
                place.model
            ))
        };
        let trace = engine::shortest(&tables, Target::of(&property), &options).map_err(bound)?;
        let trace = trace.ok_or_else(|| {
            CliError(format!(
                "model {} has no state for \"{words}\": all states were searched",
                place.model
            ))
        })?;
        self.place(&explored, place, &trace.actions(), Some(&property))
            .map(|place| json!({ "place": place }))
    }

    /// The nearest violation from a place on.
    pub fn nearest(&self, place: &Location) -> Result<Value, CliError> {
        let explored = self.explored(place)?;
        let path = path::follow(&explored.model, place.shown_path())?;
        match nearest::violation(&explored.model, &path.state) {
            Nearest::Found(steps) => {
                let actions = [path.actions, steps].concat();
                Ok(json!({ "place": self.place(&explored, place, &actions, None)? }))
            }
            Nearest::None => Ok(json!({
                "note": "Nothing that can follow from here violates a property (all states were \
                     searched; liveness was not checked)."
            })),
            Nearest::CutOff(states) => Ok(json!({
                "note": format!("Nothing violated in the nearest {states} states from here.")
            })),
        }
    }

    /// A random walk from a place on.
    pub fn walk(&self, walk: &Walk) -> Result<Value, CliError> {
        let explored = self.explored(&walk.place)?;
        let mut path = walk.place.shown_path().to_vec();
        let mut walked = path::follow(&explored.model, &path)?;
        let steps = walk.steps.min(WALK_STEPS_MAX).min(PATH_MAX.saturating_sub(path.len()));
        path.extend(nearest::walk(&explored.model, &mut walked, walk.seed, steps));
        Ok(json!({ "place": Location { path, until: None, at: None, ..walk.place.clone() } }))
    }

    /// The place to which these steps lead, and the fair continuation if the violation needs one.
    fn place(
        &self,
        explored: &ExploredModel,
        from: &Location,
        actions: &[Action],
        property: Option<&PropertyInfo>,
    ) -> Result<Location, CliError> {
        let path = path::numbers(&explored.model, actions)?;
        let until = property.map(|property| property.name.to_owned());
        Ok(Location { path, until, at: None, ..from.clone() })
    }

    /// The tables of a place, which are made at the first visit.
    fn explored(&self, place: &Location) -> Result<Arc<ExploredModel>, CliError> {
        if place.path.len() > PATH_MAX {
            return Err(CliError(format!("a path has at most {PATH_MAX} steps")));
        }
        let model = names::model(&place.model)?;
        let mutant = names::optional_mutant(place.mutant.as_deref())?;
        let name = (model.name, mutant.map(|mutant| mutant.name));
        let mut models = locked(&self.models);
        if let Some(known) = models.iter().find(|explored| explored.name == name) {
            return Ok(Arc::clone(known));
        }
        let model = Interned::over(runner::tables(model, mutant));
        let explored = Arc::new(ExploredModel { name, mutant, model });
        models.push_back(Arc::clone(&explored));
        if models.len() > CACHED_MODELS_MAX {
            models.pop_front();
        }
        Ok(explored)
    }

    /// Forgets all tables, because tables must not be used after a panic.
    pub fn forget(&self) {
        locked(&self.models).clear();
    }
}

/// Replays the steps that lead to a place.
fn view(explored: &ExploredModel, place: &Location) -> Result<View, CliError> {
    let model = &explored.model;
    let tables = explored.model.tables();
    let whole = path::follow(model, &place.path)?;
    let goal = place.until.as_deref().map(|words| names::property(tables.system(), words));
    let goal = goal.transpose()?;
    let replayed = match &goal {
        Some(goal) => engine::replay_to(tables, &whole.actions, Target::of(goal)),
        None => engine::replay(tables, &whole.actions),
    };
    let trace = replayed.map_err(|error| CliError(error.to_string()))?;
    let ends = path::positions(&trace);
    let mut texts = whole.texts;
    let fair = ends.iter().skip(texts.len()).map(|end| &trace.steps[end - 1].action);
    texts
        .extend(fair.map(|action| format!("fair: {}", actions::describe(tables.system(), action))));
    let at = place.at.unwrap_or(usize::MAX).min(ends.len());
    let is_whole = at == ends.len();
    let here = path::follow(model, &place.path[..at.min(place.path.len())])?;
    let trace = if is_whole {
        trace
    } else {
        cut(trace, &ends, at, || engine::replay(tables, &here.actions))?
    };
    let all = names::properties(tables.system());
    let found = |p: &PropertyInfo| p.is_found_by(trace.verdict);
    let is_bad = |p: &PropertyInfo| p.expectation != Expectation::Sometimes && found(p);
    let unmet = goal.filter(|goal| is_whole && !found(goal));
    let property = goal.filter(found).or_else(|| all.into_iter().find(is_bad));
    // In a fair continuation nothing is chosen.
    let choices =
        if at <= place.path.len() { path::choices(model, &here.state) } else { Vec::new() };
    Ok(View { texts, at, length: ends.len(), choices, property, unmet, ends, trace })
}

/// The first part of a trace, checked by itself.
fn cut(
    mut trace: Trace<System>,
    ends: &[usize],
    at: usize,
    chosen: impl FnOnce() -> Result<Trace<System>, engine::ReplayError>,
) -> Result<Trace<System>, CliError> {
    let chosen = chosen().map_err(|error| CliError(error.to_string()))?;
    let steps = match at.checked_sub(1) {
        Some(last) => ends[last],
        None => chosen.steps.len(), // The eager deliveries at the start.
    };
    trace.steps.truncate(steps);
    trace.verdict = chosen.verdict;
    trace.is_endless = false;
    Ok(trace)
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
