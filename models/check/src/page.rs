//! The model that stateright's explorer serves, and the text that it shows for each step. `explore.rs` starts
//! the explorer, and `diagram.rs` draws a run.
//!
//! A state of this model is a whole run, so a page can name a violation that an earlier step has had. It has
//! none of the properties: stateright's list calls each property safe for which its own search has kept no
//! counterexample. Each step is judged as in the terminal instead, by [`Counterexample::after`].

use crate::{diagram, notation, plan};
use chinwag_models::{
    Checked,
    counterexample::{Counterexample, Step},
    model::{Action, ClusterModel, State, in_flight},
};
use stateright::{Model, Path, Property, actor::Id};
use std::{
    fmt,
    hash::{Hash, Hasher},
    sync::{Arc, Mutex, OnceLock},
};

/// A model with the runs that a reader has looked at.
#[derive(Clone)]
pub struct ExploredModel<S: Checked> {
    start: Run<S>,
}

/// The steps from the initial state up to one page.
#[derive(Clone)]
pub struct Run<S: Checked>(Arc<Node<S>>);

struct Node<S: Checked> {
    setting: Arc<Setting<S>>,
    steps: Vec<Step<S>>,
    /// The violations before the last step.
    earlier: Vec<Arc<Counterexample<S>>>,
    /// These, and any violation in the last step.
    violations: OnceLock<Vec<Arc<Counterexample<S>>>>,
    /// The run after each action so far. Stateright repeats all steps of a run for each of its requests.
    next: Mutex<Vec<Successor<S>>>,
}

/// An action, and the run after it unless it has no effect.
type Successor<S> = (Action<S>, Option<Run<S>>);

/// What all pages have in common.
struct Setting<S: Checked> {
    model: ClusterModel<S>,
    initial: State<S>,
    /// The description of the cluster, its bounds and its seeded bug.
    caption: String,
}

/// How much of a state a page shows.
#[derive(Clone, Copy, PartialEq)]
enum Detail {
    /// The tables of each actor.
    Tables,
    /// Also the timers and the messages in flight.
    Complete,
}

/// An action that a page offers.
#[derive(Clone, Debug, PartialEq)]
pub struct Choice<S: Checked> {
    action: Action<S>,
    /// Whether the search would not take it, and only the continuation of a counterexample does.
    is_beyond_bounds: bool,
}

impl<S: Checked> ExploredModel<S> {
    pub fn new(model: ClusterModel<S>, seeded_bug: Option<&str>) -> Self {
        let bound = model.cluster.gossip_in_flight;
        let mut caption = plan::describe(&model.cluster, model.repeats);
        caption += &format!(
            "\n  Gossip timers pause while the gossip in flight is at its bound of {bound} (--in-flight)."
        );
        caption += &format!("\nSeeded bug: {}", seeded_bug.unwrap_or("none"));

        let initial = model.init_states().remove(0);
        let setting = Arc::new(Setting { model, initial, caption });
        Self { start: Run::new(setting, Vec::new(), Vec::new()) }
    }

    /// Returns the part of a URL that opens the last step of a counterexample, such as `#/steps/0/2/1`.
    pub fn link(&self, counterexample: &Counterexample<S>) -> String {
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

impl<S: Checked> Model for ExploredModel<S> {
    type State = Run<S>;
    type Action = Choice<S>;

    fn init_states(&self) -> Vec<Run<S>> {
        vec![self.start.clone()]
    }

    fn actions(&self, run: &Run<S>, actions: &mut Vec<Choice<S>>) {
        actions.extend(run.choices());
    }

    fn next_state(&self, run: &Run<S>, choice: Choice<S>) -> Option<Run<S>> {
        run.after(&choice.action)
    }

    /// Stateright's page fails to load with an empty list. This entry promises nothing, and the first state
    /// satisfies it, which ends stateright's own search of the infinitely many runs.
    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::sometimes("a run begins", |_, _| true)]
    }

    fn format_action(&self, choice: &Choice<S>) -> String {
        let remark = if choice.is_beyond_bounds { " (only in the continuation)" } else { "" };
        self.start.model().format_action(&choice.action) + remark
    }

    fn format_step(&self, run: &Run<S>, choice: Choice<S>) -> Option<String> {
        Some(run.after(&choice.action)?.describe(Detail::Tables))
    }

    fn as_svg(&self, path: Path<Run<S>, Choice<S>>) -> Option<String> {
        let run = path.last_state();

        let mut html = String::new();
        for violation in run.violations().iter().rev() {
            let name = diagram::escape(violation.property());
            html += &format!("<div class='violated'>Violated: {name}.</div>");
        }
        Some(html + &diagram::draw(run.model(), run.state_after(0), &run.0.steps))
    }
}

impl<S: Checked> Run<S> {
    fn new(
        setting: Arc<Setting<S>>,
        steps: Vec<Step<S>>,
        earlier: Vec<Arc<Counterexample<S>>>,
    ) -> Self {
        let (violations, next) = Default::default();
        Self(Arc::new(Node { setting, steps, earlier, violations, next }))
    }

    fn model(&self) -> &ClusterModel<S> {
        &self.0.setting.model
    }

    /// Returns the state after this number of steps.
    fn state_after(&self, steps: usize) -> &State<S> {
        self.0.steps[..steps].last().map_or(&self.0.setting.initial, |step| &step.state)
    }

    fn state(&self) -> &State<S> {
        self.state_after(self.0.steps.len())
    }

    /// Returns the actions within the bounds, and then the next step of each counterexample that this run
    /// has followed so far.
    fn choices(&self) -> Vec<Choice<S>> {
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
    fn follows(&self, counterexample: &Counterexample<S>) -> bool {
        let Some(steps) = counterexample.steps.get(..self.0.steps.len()) else { return false };
        steps.iter().zip(&self.0.steps).all(|(theirs, ours)| theirs.action == ours.action)
    }

    /// Returns the run with one more step, or `None` if the action has no effect.
    fn after(&self, action: &Action<S>) -> Option<Self> {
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
    fn violations(&self) -> &[Arc<Counterexample<S>>] {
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
    fn describe(&self, detail: Detail) -> String {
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
        if detail == Detail::Complete {
            text += &self.describe_timers_and_messages();
        }

        // The notation must cover the list of steps, the choices and the diagram too.
        let choices = self.choices().into_iter().map(|choice| choice.action);
        let mut shown = text.clone();
        for action in self.0.steps.iter().map(|step| step.action.clone()).chain(choices) {
            shown += &format!("{}\n", self.model().format_action(&action));
        }
        format!("{text}Notation, by example:\n{}", notation::explain(&shown))
    }

    fn describe_timers_and_messages(&self) -> String {
        let (model, state) = (self.model(), self.state());

        let mut timers = Vec::new();
        for (index, set) in state.timers_set.iter().enumerate() {
            let name = model.name(Id::from(index));
            timers.extend(set.iter().map(|timer| format!("  {name}: {timer:?}\n")));
        }

        let mut messages = Vec::new();
        for packet in in_flight(state) {
            let (from, to) = (model.name(packet.src), model.name(packet.dst));
            messages.push(format!("  {from} to {to}: {:?}\n", packet.msg));
        }
        for (index, choices) in state.random_choices.iter().enumerate() {
            let from = model.name(Id::from(index));
            let requests = choices.map.values().filter_map(|options| options.first());
            messages.extend(
                requests.map(|(_, request)| format!("  {from} to any replica: {request:?}\n")),
            );
        }

        let list = |mut lines: Vec<String>| {
            lines.sort();
            if lines.is_empty() { "  none\n".into() } else { lines.concat() }
        };
        format!("Timers:\n{}\nMessages in flight:\n{}\n", list(timers), list(messages))
    }

    fn describe_violation(&self, violation: &Counterexample<S>) -> String {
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
}

/// The explorer shows this for the initial state, and for the others under "Complete State?".
impl<S: Checked> fmt::Debug for Run<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.describe(Detail::Complete))
    }
}

impl<S: Checked> PartialEq for Run<S> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<S: Checked> Hash for Run<S> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        Arc::as_ptr(&self.0).hash(hasher);
    }
}
