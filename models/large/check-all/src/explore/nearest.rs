//! Explores onwards from the state that the user is viewing, by breadth-first search or by a random walk.

use super::path::{self, Path};
use crate::counterexample::Action;
use chinwag_model_catalogue::{
    model_checker::{InternedModel, InternedState},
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
    Found(Vec<Action>),
    /// No state that can be reached from here violates anything.
    None,
    /// The search reached a bound after this number of states.
    CutOff(usize),
}

/// Searches breadth-first from `from` for a later state that violates a property.
pub fn find_violation(model: &InternedModel<System>, from: &InternedState<System>) -> Nearest {
    let started = Instant::now();
    let mut visited = HashSet::from([from.fingerprint()]);
    // Each state with the index of its predecessor and the step between them.
    let mut found: Vec<(InternedState<System>, usize, Option<Action>)> =
        vec![(from.clone(), 0, None)];

    let mut index = 0;
    while index < found.len() {
        if found.len() > STATES_MAX || started.elapsed() > TIME_MAX {
            return Nearest::CutOff(found.len());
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
                return Nearest::Found(path_to_last(&found));
            }
        }
        index += 1;
    }

    Nearest::None
}

/// Follows the predecessors back from the last state in `found`, and returns the steps that lead to it.
fn path_to_last(found: &[(InternedState<System>, usize, Option<Action>)]) -> Vec<Action> {
    let mut steps = Vec::new();
    let mut index = found.len() - 1;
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
