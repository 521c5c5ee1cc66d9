//! Encodes a path through a model as a list of numbers, so that it fits in a URL. Each number is an index
//! into the steps that are possible at that point.
//!
//! The steps of a state are sorted by their text, so a list of numbers leads to the same state in every
//! process of one version. An *eager* delivery is one that the model performs immediately. It offers no
//! choice, and so has no number.

use crate::{CliError, actions, counterexample::Action};
use chinwag_model_catalogue::{
    model_checker::{InternedAction, InternedModel, InternedState, PathStep, Stage, Trace},
    system::System,
};
use stateright::Model as _;

/// A step that the user can choose in the current state.
pub struct Choice {
    /// The text of the step.
    pub text: String,
    /// The step.
    pub action: Action,
    /// The state after it, and after the eager deliveries that follow.
    pub next: InternedState<System>,
}

/// The result of following a list of step numbers.
pub struct Path {
    /// The steps that were chosen.
    pub actions: Vec<Action>,
    /// The texts of the steps.
    pub texts: Vec<String>,
    /// The state that they lead to.
    pub state: InternedState<System>,
}

/// Executes the numbered steps from the initial state. Fails if a number is out of range.
pub fn follow(model: &InternedModel<System>, path: &[usize]) -> Result<Path, CliError> {
    let state = start(model);
    let mut walked = Path { actions: Vec::new(), texts: Vec::new(), state };

    for (step_index, number) in path.iter().enumerate() {
        let mut choices = choices(model, &walked.state);
        if *number >= choices.len() {
            let possible = choices.len();
            return Err(CliError(format!(
                "step {} of the path has number {number}, but {possible} steps are possible there: the link \
                 is mistyped, or was made by another version",
                step_index + 1
            )));
        }
        walked.push(choices.swap_remove(*number));
    }
    Ok(walked)
}

impl Path {
    /// Appends a step that is possible in the last state.
    pub fn push(&mut self, choice: Choice) {
        self.actions.push(choice.action);
        self.texts.push(choice.text);
        self.state = choice.next;
    }
}

/// Returns the model's initial state, after its eager deliveries.
pub fn start(model: &InternedModel<System>) -> InternedState<System> {
    deliver_eager(model, model.init_states().swap_remove(0))
}

/// Returns the possible steps in `state`. A step's index in the result is its number.
pub fn choices(model: &InternedModel<System>, state: &InternedState<System>) -> Vec<Choice> {
    let system = model.tables().system();
    let mut moves = Vec::new();
    model.actions(state, &mut moves);

    let choice = |chosen: InternedAction<System>| {
        let action = chosen.action();
        let next = deliver_eager(model, model.next_state(state, chosen)?);
        Some(Choice { text: actions::describe(system, &action), action, next })
    };

    let mut choices: Vec<_> = moves.into_iter().filter_map(choice).collect();
    choices.sort_by_cached_key(|c| (c.text.clone(), c.next.fingerprint()));
    choices
}

/// Performs eager deliveries until none is left, and returns the resulting state.
pub fn deliver_eager(
    model: &InternedModel<System>,
    mut state: InternedState<System>,
) -> InternedState<System> {
    loop {
        let mut moves = Vec::new();
        model.actions(&state, &mut moves);
        let [only] = &moves[..] else { return state };
        if !actions::is_eager(model.tables().system(), &state.snapshot(), &only.action()) {
            return state;
        }

        match model.next_state(&state, only.clone()) {
            Some(next) => state = next,
            None => return state,
        }
    }
}

/// Converts actions to step numbers, as the inverse of [`follow`]. Fails if an action is not enabled.
pub fn step_numbers(
    model: &InternedModel<System>,
    actions: &[Action],
) -> Result<Vec<usize>, CliError> {
    let mut state = start(model);
    let mut numbers = Vec::new();
    for action in actions {
        let mut choices = choices(model, &state);
        let text = actions::describe(model.tables().system(), action);
        let found = choices.iter().position(|choice| choice.action == *action);
        let number = found.ok_or_else(|| {
            let step_index = numbers.len() + 1;
            CliError(format!("step {step_index}, \"{text}\", is not possible in this version"))
        })?;

        state = choices.swap_remove(number).next;
        numbers.push(number);
    }
    Ok(numbers)
}

/// Splits a trace into the positions that the explorer's web page moves through, and returns the exclusive
/// end index of each. A position is one step together with the eager deliveries after it, and the first is
/// the start with its own. The step is either chosen or *fair*, which means part of the fault-free end.
pub fn position_ends(trace: &Trace<System>) -> Vec<usize> {
    let beginnings = (0..trace.steps.len()).filter(|index| begins_position(&trace.steps[*index]));
    beginnings.chain([trace.steps.len()]).collect()
}

/// Returns whether a step begins a position, or else belongs to that of the previous step.
pub fn begins_position(step: &PathStep<System>) -> bool {
    match step.stage {
        Stage::Chosen => true,
        Stage::Eager => false,
        // A fair step drops only a message that every receiver ignores.
        Stage::Fair => !matches!(step.action, Action::Drop(_)),
    }
}
