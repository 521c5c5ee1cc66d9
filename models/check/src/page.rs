//! The model that stateright's explorer serves, and the text that it shows for each step. `explore.rs` starts
//! the explorer.
//!
//! A state of this model is a whole run, so a page can name a violation that an earlier step has had. It has
//! none of the properties: stateright's list calls each property safe for which its own search has kept no
//! counterexample. Each step is judged as in the terminal instead, by [`Counterexample::after`].

use crate::{notation, plan};
use chinwag_models::{
    counterexample::{Counterexample, Step},
    model::{Action, ClusterModel, State},
};
use stateright::{Model, Path, Property, actor::Id};
use std::{
    fmt,
    hash::{Hash, Hasher},
    panic::{self, AssertUnwindSafe},
    sync::{Arc, Mutex, OnceLock},
};

const STYLE: &str = include_str!("page.css");

/// A model with the runs that a reader has looked at.
#[derive(Clone)]
pub struct ExploredModel {
    start: Run,
}

/// The steps from the initial state up to one page.
#[derive(Clone)]
pub struct Run(Arc<Node>);

struct Node {
    setting: Arc<Setting>,
    steps: Vec<Step>,
    /// The violations before the last step.
    earlier: Vec<Arc<Counterexample>>,
    /// These, and any violation in the last step.
    violations: OnceLock<Vec<Arc<Counterexample>>>,
    /// The run after each action so far. Stateright repeats all steps of a run for each of its requests.
    next: Mutex<Vec<(Action, Option<Run>)>>,
}

/// What all pages have in common.
struct Setting {
    model: ClusterModel,
    initial: State,
    /// The description of the cluster, its bounds and its seeded bug.
    caption: String,
}

/// An action that a page offers.
#[derive(Clone, Debug, PartialEq)]
pub struct Choice {
    action: Action,
    /// Whether the search would not take it, and only the continuation of a counterexample does.
    is_beyond_bounds: bool,
}

impl ExploredModel {
    pub fn new(model: ClusterModel, seeded_bug: Option<&str>) -> Self {
        let bound = model.cluster.gossip_in_flight;
        let mut caption = plan::describe(&model.cluster);
        caption += &format!(
            "\n  Gossip timers pause while the gossip in flight is at its bound of {bound} (--in-flight)."
        );
        caption += &format!("\nSeeded bug: {}", seeded_bug.unwrap_or("none"));

        let initial = model.init_states().remove(0);
        let setting = Arc::new(Setting { model, initial, caption });
        Self { start: Run::new(setting, Vec::new(), Vec::new()) }
    }

    /// Returns the part of a URL that opens the last step of a counterexample, such as `#/steps/0/2/1`.
    pub fn link(&self, counterexample: &Counterexample) -> String {
        let mut link = String::from("#/steps/0");
        let mut run = self.start.clone();

        for Step { action, .. } in &counterexample.steps {
            let index = run.choices().iter().position(|choice| choice.action == *action);
            link += &format!("/{}", index.expect("a page offers each step of a counterexample"));
            run = run.after(action).expect("each step of a counterexample has an effect");
        }
        link
    }
}

impl Model for ExploredModel {
    type State = Run;
    type Action = Choice;

    fn init_states(&self) -> Vec<Run> {
        vec![self.start.clone()]
    }

    fn actions(&self, run: &Run, actions: &mut Vec<Choice>) {
        actions.extend(run.choices());
    }

    fn next_state(&self, run: &Run, choice: Choice) -> Option<Run> {
        run.after(&choice.action)
    }

    /// Stateright's page fails to load with an empty list. This entry promises nothing, and the first state
    /// satisfies it, which ends stateright's own search of the infinitely many runs.
    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::sometimes("a run begins", |_, _| true)]
    }

    fn format_action(&self, choice: &Choice) -> String {
        let remark = if choice.is_beyond_bounds { " (only in the continuation)" } else { "" };
        self.start.model().format_action(&choice.action) + remark
    }

    fn format_step(&self, run: &Run, choice: Choice) -> Option<String> {
        Some(run.after(&choice.action)?.describe())
    }

    fn as_svg(&self, path: Path<Run, Choice>) -> Option<String> {
        let run = path.last_state();

        let mut html = format!("<style>{STYLE}</style>");
        for violation in run.violations().iter().rev() {
            let name = violation.property().replace('&', "&amp;").replace('<', "&lt;");
            html += &format!("<div class='violated'>Violated: {name}.</div>");
        }
        Some(format!("{html}<div class='diagram'>{}</div>", run.diagram().unwrap_or_default()))
    }
}

impl Run {
    fn new(setting: Arc<Setting>, steps: Vec<Step>, earlier: Vec<Arc<Counterexample>>) -> Self {
        let (violations, next) = Default::default();
        Self(Arc::new(Node { setting, steps, earlier, violations, next }))
    }

    fn model(&self) -> &ClusterModel {
        &self.0.setting.model
    }

    /// Returns the state after this number of steps.
    fn state_after(&self, steps: usize) -> &State {
        self.0.steps[..steps].last().map_or(&self.0.setting.initial, |step| &step.state)
    }

    fn state(&self) -> &State {
        self.state_after(self.0.steps.len())
    }

    /// Returns the actions within the bounds, and then the next step of each counterexample that this run
    /// has followed so far.
    fn choices(&self) -> Vec<Choice> {
        let mut offered = Vec::new();
        self.model().actions(self.state(), &mut offered);
        let within_bounds = offered.len();

        for violation in self.violations() {
            if self.follows(violation)
                && let Some(next) = violation.steps.get(self.0.steps.len())
                && !offered.contains(&next.action)
            {
                offered.push(next.action.clone());
            }
        }

        let choice = |(index, action)| Choice { action, is_beyond_bounds: index >= within_bounds };
        offered.into_iter().enumerate().map(choice).collect()
    }

    /// Returns whether each step of this run is that of a counterexample.
    fn follows(&self, counterexample: &Counterexample) -> bool {
        let Some(steps) = counterexample.steps.get(..self.0.steps.len()) else { return false };
        steps.iter().zip(&self.0.steps).all(|(theirs, ours)| theirs.action == ours.action)
    }

    /// Returns the run with one more step, or `None` if the action has no effect.
    fn after(&self, action: &Action) -> Option<Self> {
        let mut known = self.0.next.lock().expect("the model catches a handler's panic");
        if let Some((_, next)) = known.iter().find(|(tried, _)| tried == action) {
            return next.clone();
        }

        let next = self.model().next_state(self.state(), action.clone()).map(|state| {
            let steps = [&self.0.steps[..], &[Step { action: action.clone(), state }]].concat();
            Self::new(Arc::clone(&self.0.setting), steps, self.violations().to_vec())
        });
        known.push((action.clone(), next.clone()));
        next
    }

    /// Returns the violations of the run. As in a search, the first one is also the last, unless it only
    /// wastes disks or the network.
    fn violations(&self) -> &[Arc<Counterexample>] {
        self.0.violations.get_or_init(|| {
            let mut violations = self.0.earlier.clone();
            let mut model = self.model().clone();

            while violations.iter().all(|violation| violation.is_waste()) {
                model.waived = violations.iter().map(|violation| violation.property()).collect();
                let Some(new) = Counterexample::after(&model, &self.0.steps) else { break };
                violations.push(Arc::new(new));
            }
            violations
        })
    }

    /// Writes the text of the page: the violations, the model, the tables of every actor, and the notation.
    fn describe(&self) -> String {
        let mut text = String::new();
        for violation in self.violations().iter().rev() {
            text += &self.describe_violation(violation);
        }
        if text.is_empty() {
            text += "This run has shown no violation so far.\n";
            text += "Liveness is judged only in the steps that leave no message in flight.\n\n";
        }
        text += &format!("{}\n\n", self.0.setting.caption);

        let steps = self.0.steps.len();
        let (before, now) = (self.state_after(steps.saturating_sub(1)), self.state());
        text +=
            &if steps == 0 { "At the start:\n".into() } else { format!("After step {steps}:\n") };
        for (index, actor) in now.actor_states.iter().enumerate() {
            let name = self.model().name(Id::from(index));
            let change = if now.crashed[index] {
                " (crashed)"
            } else if *actor != before.actor_states[index] {
                " (changed)"
            } else {
                ""
            };
            text += &format!("{name}{change}\n{actor:#?}\n\n");
        }

        // The notation must cover the list of steps, the choices and the diagram too.
        let choices = self.choices().into_iter().map(|choice| choice.action);
        let mut shown = text.clone();
        for action in self.0.steps.iter().map(|step| step.action.clone()).chain(choices) {
            shown += &format!("{}\n", self.model().format_action(&action));
            if let Action::SelectRandom { random, .. } = action {
                shown += &format!("Random({random:?}): {:?}\n", random.1);
            }
        }
        format!("{text}Notation, by example:\n{}", notation::explain(&shown))
    }

    fn describe_violation(&self, violation: &Counterexample) -> String {
        let Counterexample { searched, steps, .. } = violation;
        let moment = if *searched == 0 { "the start".into() } else { format!("step {searched}") };

        let place = match violation.continuation() {
            None => format!("It shows at {moment}."),
            Some(rule) if steps.len() == *searched => format!("From {moment} on, {rule}."),
            Some(rule) => {
                let next = match steps.get(self.0.steps.len()) {
                    _ if !self.follows(violation) => "This run has left that continuation.".into(),
                    Some(next) => {
                        format!("Its next step: {}", self.model().format_action(&next.action))
                    }
                    None => "This is its last step.".into(),
                };
                format!(
                    "It shows at step {}, in this continuation: from {moment} on, {rule}.\n{next}",
                    steps.len()
                )
            }
        };
        format!("VIOLATED: {}\n{}\n{place}\n\n", violation.headline(), violation.reasons())
    }

    /// Lets stateright draw the sequence diagram of the run.
    fn diagram(&self) -> Option<String> {
        let actions = self.0.steps.iter().map(|step| &step.action);
        let path = Path::from_actions(&Replay(self), self.state_after(0).clone(), actions)?;

        // Drawing a run calls its handlers again. A panic there must not stop the explorer.
        panic::catch_unwind(AssertUnwindSafe(|| self.model().system.as_svg(path))).ok()?
    }
}

/// The explorer shows this for the initial state, and for the others under "Complete State?".
impl fmt::Debug for Run {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.steps.is_empty() { f.write_str(&self.describe()) } else { self.state().fmt(f) }
    }
}

impl PartialEq for Run {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Hash for Run {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        Arc::as_ptr(&self.0).hash(hasher);
    }
}

/// A model with just the steps of one run. Stateright makes a [`Path`] only from the actions of a model.
struct Replay<'a>(&'a Run);

impl Replay<'_> {
    fn steps_from(&self, state: &State) -> impl Iterator<Item = &Step> {
        let steps = self.0.0.steps.iter().enumerate();
        steps.filter(move |(index, _)| self.0.state_after(*index) == state).map(|(_, step)| step)
    }
}

impl Model for Replay<'_> {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.0.state_after(0).clone()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.extend(self.steps_from(state).map(|step| step.action.clone()));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let step = self.steps_from(state).find(|step| step.action == action)?;
        Some(step.state.clone())
    }
}
