//! Looks for the nearest violation from a state on, and walks at random from there.

use super::path::{self, Path};
use chinwag_catalogue::{
    engine::{Interned, InternedState},
    system::System,
};
use chinwag_runs::explain::Action;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use stateright::Model as _;
use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

/// States after which the search gives up: a person waits for it.
const STATES_MAX: usize = 200_000;
/// Time after which the search gives up.
const TIME_MAX: Duration = Duration::from_secs(20);

/// The result of a search for the nearest violation.
pub enum Nearest {
    /// These steps lead to a violation, and none leads to one in fewer.
    Found(Vec<Action>),
    /// No state that can be reached from here violates anything.
    None,
    /// The search reached a bound after this number of states.
    CutOff(usize),
}

/// The nearest state, from this one on, that violates a property.
pub fn violation(model: &Interned<System>, from: &InternedState<System>) -> Nearest {
    let started = Instant::now();
    let mut known = HashSet::from([from.fingerprint()]);
    // Each state with the index of its predecessor and the step between them.
    let mut found: Vec<(InternedState<System>, usize, Option<Action>)> =
        vec![(from.clone(), 0, None)];
    let mut at = 0;
    while at < found.len() {
        if found.len() > STATES_MAX || started.elapsed() > TIME_MAX {
            return Nearest::CutOff(found.len());
        }
        let mut moves = Vec::new();
        model.actions(&found[at].0, &mut moves);
        for chosen in moves {
            let action = chosen.action();
            let Some(next) = model.next_state(&found[at].0, chosen) else { continue };
            let next = path::settled(model, next);
            if !known.insert(next.fingerprint()) {
                continue;
            }
            let is_goal = model.check(&next).violated != 0;
            found.push((next, at, Some(action)));
            if is_goal {
                return Nearest::Found(path_to_last(&found));
            }
        }
        at += 1;
    }
    Nearest::None
}

/// The steps to the last state that was found.
fn path_to_last(found: &[(InternedState<System>, usize, Option<Action>)]) -> Vec<Action> {
    let mut steps = Vec::new();
    let mut at = found.len() - 1;
    while let (_, before, Some(action)) = &found[at] {
        steps.push(action.clone());
        at = *before;
    }
    steps.reverse();
    steps
}

/// Takes random steps, at most this number, until a property is violated. Returns the numbers of the steps.
pub fn walk(model: &Interned<System>, path: &mut Path, seed: u64, steps: usize) -> Vec<usize> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut numbers = Vec::new();
    while numbers.len() < steps {
        let mut choices = path::choices(model, &path.state);
        if choices.is_empty() {
            break;
        }
        let number = random.random_range(0..choices.len());
        path.take(choices.swap_remove(number));
        numbers.push(number);
        if model.check(&path.state).violated != 0 {
            break;
        }
    }
    numbers
}
