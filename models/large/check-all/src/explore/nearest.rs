//! Explores onwards from the state that the user is viewing, by breadth-first search or by a random walk.

use super::path::{self, Path};
use crate::{cli::lookup, counterexample::Action};
use chinwag_model_catalogue::{
    model_checker::{EvaluatedModel as _, Expectation, InternedModel, InternedState, PropertyInfo},
    system::System,
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use stateright::Model as _;
use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

/// The search gives up after this many states, because the user is waiting for the answer.
const STATES_MAX: usize = 200_000;
/// Time after which the search gives up.
const TIME_MAX: Duration = Duration::from_secs(20);

/// The result of a search for the nearest violation.
pub enum Nearest {
    /// A shortest sequence of steps that leads to a violation.
    Found {
        /// The steps.
        steps: Vec<Action>,
        /// The liveness property, if it is the fair continuation after these steps that violates one.
        liveness: Option<PropertyInfo>,
    },
    /// No state that can be reached from here violates anything.
    None,
    /// The search reached a bound after this number of states.
    CutOff(usize),
}

/// Searches breadth-first from `from` for a violation.
///
/// A violation of liveness needs few steps of its own, but has a long fair continuation. So it is the result
/// only if the search finds no other, or if it is that of the property `expected`.
pub fn find_violation(
    model: &InternedModel<System>,
    from: &InternedState<System>,
    expected: Option<&str>,
) -> Nearest {
    let started = Instant::now();
    let mut visited = HashSet::from([from.fingerprint()]);
    // Each state with the index of its predecessor and the step between them.
    let mut found: Vec<(InternedState<System>, usize, Option<Action>)> =
        vec![(from.clone(), 0, None)];

    let mut properties = lookup::properties(model.tables().system());
    properties.retain(|property| property.expectation == Expectation::Finally);
    properties.sort_by_key(|property| Some(property.name) != expected);
    // A model reports the end of each fair continuation only once, so this search needs one of its own.
    let fair = model.clone().with_properties(properties.clone());
    let mut fallback = None;

    let mut index = 0;
    while index < found.len() {
        if found.len() > STATES_MAX || started.elapsed() > TIME_MAX {
            return fallback.unwrap_or(Nearest::CutOff(found.len()));
        }

        let is_violated =
            |p: &&PropertyInfo| fair.is_found(&found[index].0, /* is_witness */ false, p.bit);
        if let Some(property) = properties.iter().find(is_violated) {
            let nearest =
                Nearest::Found { steps: path_to(&found, index), liveness: Some(*property) };
            if Some(property.name) == expected {
                return nearest;
            }
            fallback.get_or_insert(nearest);
            // Each further continuation can be endless, so follow one only for the expected property.
            properties.retain(|property| Some(property.name) == expected);
        }

        let mut moves = Vec::new();
        model.actions(&found[index].0, &mut moves);
        for chosen in moves {
            let action = chosen.action();
            let Some(next) = model.next_state(&found[index].0, chosen) else { continue };
            let next = path::deliver_eager(model, next);
            if !visited.insert(next.fingerprint()) {
                continue;
            }

            let is_violation = model.check(&next).violated != 0;
            found.push((next, index, Some(action)));
            if is_violation {
                return Nearest::Found { steps: path_to(&found, found.len() - 1), liveness: None };
            }
        }
        index += 1;
    }

    fallback.unwrap_or(Nearest::None)
}

/// Follows the predecessors back from the state at `index`, and returns the steps that lead to it.
fn path_to(
    found: &[(InternedState<System>, usize, Option<Action>)],
    mut index: usize,
) -> Vec<Action> {
    let mut steps = Vec::new();
    while let (_, before, Some(action)) = &found[index] {
        steps.push(action.clone());
        index = *before;
    }
    steps.reverse();
    steps
}

/// Appends up to `steps` random steps to `path`, stopping at a violation. Returns the index of each choice.
pub fn walk(model: &InternedModel<System>, path: &mut Path, seed: u64, steps: usize) -> Vec<usize> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut numbers = Vec::new();
    while numbers.len() < steps {
        let mut choices = path::choices(model, &path.state);
        if choices.is_empty() {
            break;
        }

        let number = random.random_range(0..choices.len());
        path.push(choices.swap_remove(number));
        numbers.push(number);
        if model.check(&path.state).violated != 0 {
            break;
        }
    }
    numbers
}
