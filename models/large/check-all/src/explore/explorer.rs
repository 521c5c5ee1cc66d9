//! The API behind the explorer's page: the current state, the possible steps, and the path to a violation.
//!
//! The parent module defines *location*, *position* and *fair continuation*.

use super::{
    links,
    location::{Location, PATH_MAX, Walk},
    nearest::{self, Nearest},
    path,
    view::{self, View},
};
use crate::{
    CliError, actions,
    cli::lookup,
    counterexample::{self, Action},
    runner,
    show::Counterexample,
};
use chinwag_model_catalogue::{
    model_checker::{
        self, Expectation, InternedModel, Options, PropertyInfo, SearchEnd, Stage, Target, Trace,
    },
    system::System,
};
use chinwag_models::seeded_bugs::{Expected, SeededBug};
use serde_json::{Value, json};
use std::{
    collections::VecDeque,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// Maximum number of steps of one random walk.
const WALK_STEPS_MAX: usize = 100;
/// Maximum number of models, with or without a seeded bug, whose transitions are cached.
const CACHED_MODELS_MAX: usize = 6;
/// Maximum number of cached counterexamples.
const CACHED_SEARCHES_MAX: usize = 200;
/// How long a search for a counterexample may take.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(60);
/// The memory limit of a search, in bytes.
const SEARCH_MEMORY_MAX: u64 = 4 << 30;

/// A model with an optional seeded bug, and the transitions that were cached while exploring it.
struct ExploredModel {
    name: (&'static str, Option<&'static str>),
    seeded_bug: Option<&'static SeededBug>,
    model: InternedModel<System>,
}

/// Answers the requests of the page.
#[derive(Default)]
pub struct Explorer {
    /// The cached models, oldest first.
    models: Mutex<VecDeque<Arc<ExploredModel>>>,
    /// The results of earlier searches, oldest first. The key names the model, the bug and the property.
    found: Mutex<VecDeque<(Location, Value)>>,
}

impl Explorer {
    /// Lists the models, seeded bugs and reachability checks that the page links to.
    pub fn catalogue(&self) -> Value {
        links::catalogue()
    }

    /// Describes a state and its possible steps.
    pub fn state(&self, location: &Location) -> Result<Value, CliError> {
        let explored = self.load_model(location)?;
        let view = replay_location(&explored, location)?;
        Ok(view::to_json(&explored.model, explored.seeded_bug, &view))
    }

    /// Renders the run up to a location in `format`, and returns the file's name and content.
    pub fn export(&self, location: &Location, format: &str) -> Result<Value, CliError> {
        let explored = self.load_model(location)?;
        let view = replay_location(&explored, location)?;
        let system = explored.model.tables().system();
        let shown = Counterexample::new(
            system,
            &view.trace,
            explored.seeded_bug,
            view.property.as_ref(),
            "",
        );
        let (name, text) = shown.export(format)?;
        Ok(json!({ "name": name, "text": text }))
    }

    /// Finds the shortest path from the initial state that violates the property `location.until`, or that
    /// satisfies it if it is a reachability check.
    pub fn find(&self, location: &Location) -> Result<Value, CliError> {
        let key = Location { path: Vec::new(), at: None, ..location.clone() };
        // Keep the lock during the search, so that only one search runs at a time.
        let mut found = locked(&self.found);
        if let Some((_, answer)) = found.iter().find(|(known, _)| *known == key) {
            return Ok(answer.clone());
        }

        let answer = self.search(&key)?;
        found.push_back((key, answer.clone()));
        if found.len() > CACHED_SEARCHES_MAX {
            found.pop_front();
        }
        Ok(answer)
    }

    fn search(&self, location: &Location) -> Result<Value, CliError> {
        let explored = self.load_model(location)?;
        let property_name = location.until.as_deref().unwrap_or_default();
        let property = lookup::property(explored.model.tables().system(), property_name)?;

        // Use separate transition tables, because those of a search are large and are not needed afterwards.
        let model = lookup::model(&location.model)?;
        let seeded_bug = explored.seeded_bug;
        let tables = runner::tables(model, seeded_bug);
        let options = Options {
            liveness: property.expectation == Expectation::Finally,
            time_max: Some(SEARCH_TIME_MAX),
            memory_max: Some(SEARCH_MEMORY_MAX),
            ..Options::default()
        };

        let limit_error = |end: SearchEnd| {
            let resource = match end {
                SearchEnd::Memory => "memory",
                _ => "time",
            };
            CliError(format!(
                "not found before the bound on {resource} was met; \
                 `check-all show {} \"{property_name}\"` has none",
                location.model
            ))
        };
        let trace = model_checker::shortest(&tables, Target::from_property(&property), &options)
            .map_err(limit_error)?;
        let trace = trace.ok_or_else(|| {
            CliError(format!(
                "model {} has no state for \"{property_name}\": all states were searched",
                location.model
            ))
        })?;

        self.location_after(&explored, location, &trace.actions(), Some(&property))
            .map(|location| json!({ "place": location }))
    }

    /// Finds the nearest violation that is reachable from a location.
    pub fn nearest(&self, location: &Location) -> Result<Value, CliError> {
        let explored = self.load_model(location)?;
        let path = path::follow(&explored.model, location.shown_path())?;
        let expected = match explored.seeded_bug.map(|seeded_bug| seeded_bug.expected) {
            Some(Expected::Killed { by, .. }) => Some(by),
            Some(Expected::Equivalent(_)) | None => None,
        };

        match nearest::find_violation(&explored.model, &path.state, expected) {
            Nearest::Found { steps, liveness } => {
                let actions = [path.actions, steps].concat();
                let place =
                    self.location_after(&explored, location, &actions, liveness.as_ref())?;
                Ok(json!({ "place": place }))
            }
            Nearest::None => Ok(json!({
                "note": "Nothing that can follow from here violates a property (all states were searched)."
            })),
            Nearest::CutOff(states) => Ok(json!({
                "note": format!("Nothing violated in the nearest {states} states from here.")
            })),
        }
    }

    /// Extends a location's path by random steps.
    pub fn walk(&self, walk: &Walk) -> Result<Value, CliError> {
        let explored = self.load_model(&walk.place)?;
        let mut path = walk.place.shown_path().to_vec();
        let mut walked = path::follow(&explored.model, &path)?;
        let steps = walk.steps.min(WALK_STEPS_MAX).min(PATH_MAX.saturating_sub(path.len()));
        path.extend(nearest::walk(&explored.model, &mut walked, walk.seed, steps));
        Ok(json!({ "place": Location { path, until: None, at: None, ..walk.place.clone() } }))
    }

    /// Returns the location that `actions` reach from the initial state of the model that `from` names.
    fn location_after(
        &self,
        explored: &ExploredModel,
        from: &Location,
        actions: &[Action],
        property: Option<&PropertyInfo>,
    ) -> Result<Location, CliError> {
        let path = path::step_numbers(&explored.model, actions)?;
        let until = property.map(|property| property.name.to_owned());
        Ok(Location { path, until, at: None, ..from.clone() })
    }

    /// Returns the model that a location names, and caches it on first use.
    fn load_model(&self, location: &Location) -> Result<Arc<ExploredModel>, CliError> {
        if location.path.len() > PATH_MAX {
            return Err(CliError(format!("a path has at most {PATH_MAX} steps")));
        }
        let model = lookup::model(&location.model)?;
        let seeded_bug = lookup::optional_seeded_bug(location.seeded_bug.as_deref())?;
        let name = (model.name, seeded_bug.map(|seeded_bug| seeded_bug.name));

        let mut models = locked(&self.models);
        if let Some(known) = models.iter().find(|explored| explored.name == name) {
            return Ok(Arc::clone(known));
        }

        let model = InternedModel::from_tables(runner::tables(model, seeded_bug));
        let explored = Arc::new(ExploredModel { name, seeded_bug, model });
        models.push_back(Arc::clone(&explored));
        if models.len() > CACHED_MODELS_MAX {
            models.pop_front();
        }
        Ok(explored)
    }

    /// Drops all cached models, because a panic can leave their transition tables inconsistent.
    pub fn clear_models(&self) {
        locked(&self.models).clear();
    }
}

/// Replays the steps that lead to a location.
fn replay_location(explored: &ExploredModel, location: &Location) -> Result<View, CliError> {
    let model = &explored.model;
    let tables = explored.model.tables();
    let whole = path::follow(model, &location.path)?;
    let goal = location
        .until
        .as_deref()
        .map(|property_name| lookup::property(tables.system(), property_name));
    let goal = goal.transpose()?;
    // Only the end of a fair continuation is checked, so it says nothing about any other kind of property.
    let replayed = match goal.filter(|goal| goal.expectation == Expectation::Finally) {
        Some(goal) => {
            model_checker::replay_to(tables, &whole.actions, Target::from_property(&goal))
        }
        None => model_checker::replay(tables, &whole.actions),
    };
    let mut trace = replayed.map_err(|error| CliError(error.to_string()))?;

    let ends = path::position_ends(&trace);
    let reached = counterexample::step_numbers(tables.system(), &trace);
    let numbers = ends.iter().map(|end| reached[*end]).collect();

    let mut texts = whole.texts;
    let fair =
        trace.steps.iter().filter(|step| step.stage == Stage::Fair && path::begins_position(step));
    texts.extend(
        fair.map(|step| format!("fair: {}", actions::describe(tables.system(), &step.action))),
    );

    let length = ends.len() - 1;
    let at = location.at.unwrap_or(usize::MAX).min(length);
    let is_whole = at == length;
    let here = path::follow(model, &location.path[..at.min(location.path.len())])?;
    if !is_whole {
        truncate(&mut trace, ends[at]);
    }

    let all = lookup::properties(tables.system());
    let found = |p: &PropertyInfo| p.is_found_by(trace.verdict);
    let is_violated = |p: &PropertyInfo| p.expectation != Expectation::Sometimes && found(p);
    let unmet = goal.filter(|goal| is_whole && !found(goal));
    let property = goal.filter(found).or_else(|| all.into_iter().find(is_violated));

    // A fair continuation is deterministic, so the user has no steps to choose from there.
    let choices =
        if at <= location.path.len() { path::choices(model, &here.state) } else { Vec::new() };
    Ok(View { texts, at, choices, property, unmet, ends, numbers, trace })
}

/// Keeps the first `steps` steps of a trace, with the verdict that it had reached by then.
fn truncate(trace: &mut Trace<System>, steps: usize) {
    trace.steps.truncate(steps);
    trace.verdict = trace.steps.last().map_or(trace.start_verdict, |step| step.verdict);
    trace.is_endless = false;
}

fn locked<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
