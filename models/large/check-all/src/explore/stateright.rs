//! Adapts a model of the catalogue to stateright's explorer, with readable states and sequence diagrams.
//!
//! [`Tables`] cache a model's transitions. The *premise* of a property is the situation without which the
//! property holds vacuously (see `vacuity.rs`).

use crate::{
    actions,
    cli::lookup,
    counterexample::{self, Action, RunContext},
    runner, vacuity,
};
use chinwag_diagrams as render;
use chinwag_model_catalogue::{
    model::{Model, SMALL_STATES_MAX},
    model_checker::{
        EvaluatedModel, Expectation, InternedAction, InternedModel, InternedState, Options,
        PathStep, PropertyInfo, Stage, System as _, Tables, Target, Trace, stateright_properties,
    },
    properties::is_step_property,
    system::{self, System},
};
use chinwag_models::seeded_bugs::{Expected, SeededBug};
use serde_json::Value;
use stateright::{Model as _, Path, Property};
use std::{
    fmt,
    hash::{Hash, Hasher},
    io,
    net::TcpListener,
    sync::Arc,
};

/// The search for the shortest counterexample ends after this number of states.
const STATES_MAX: u64 = 2_000_000;

/// Serves the explorer at the address of this socket until the process ends.
pub fn serve(
    model: &Model,
    seeded_bug: Option<&'static SeededBug>,
    reserved: TcpListener,
    threads: usize,
) -> io::Result<()> {
    // Stateright binds the port itself. Building the model takes seconds, so we hold the port until the last
    // moment to keep other programs from taking it.
    let checker = ExplorerModel::new(model, seeded_bug).checker().threads(threads);
    let address = reserved.local_addr()?;
    drop(reserved);
    checker.serve(address);
    Ok(())
}

/// Returns the properties that are worth listing for a model: those whose premise occurs in it, and those
/// that reveal the seeded bug. For a model that is too large to search here, returns all properties.
fn applicable_properties(
    model: &Model,
    seeded_bug: Option<&SeededBug>,
    tables: &Tables<System>,
) -> Vec<PropertyInfo> {
    let mut properties = lookup::properties(tables.system());
    if !model.is_small() {
        return properties;
    }

    let options = Options {
        liveness: true,
        keep_going: true,
        states_max: Some(SMALL_STATES_MAX + 1),
        ..Options::default()
    };
    let mut reports = vec![system::search(&runner::tables(model, None), &options, &mut |_| {})];
    if !reports[0].is_exhaustive() {
        return properties;
    }

    if seeded_bug.is_some() {
        // A seeded bug can make the state space infinite, so this search needs a limit. It also ends at the
        // first violation, because each further state could have an endless fair continuation.
        let states_max = Some((2 * reports[0].unique).max(50_000));
        let options = Options { keep_going: false, states_max, ..options };
        reports.push(system::search(tables, &options, &mut |_| {}));
    }
    let expected = match seeded_bug {
        Some(SeededBug { expected: Expected::Killed { by, .. }, .. }) => Some(*by),
        _ => None,
    };

    // With a seeded bug, checks of single transitions may be disabled, and then they cannot fail.
    let checks_steps = seeded_bug.is_none() || tables.system().model.step_properties;
    properties.retain(|property| {
        expected == Some(property.name)
            || reports.iter().any(|report| {
                report.finding(property.name).is_some_and(|finding| finding.depth.is_some())
                    || vacuity::is_premise_met(report, property.name)
                        && (checks_steps || !is_step_property(property.name))
            })
    });
    properties
}

/// Returns the steps of the shortest counterexample of a seeded bug, if the tables are those of its model.
fn shortest_counterexample(tables: &Tables<System>, seeded_bug: &SeededBug) -> Option<Vec<Action>> {
    let Expected::Killed { model, by } = seeded_bug.expected else { return None };
    if model != tables.system().model.name {
        return None;
    }

    let property = lookup::property(tables.system(), by).ok()?;
    let liveness = property.expectation == Expectation::Finally;
    let options = Options { liveness, states_max: Some(STATES_MAX), ..Options::default() };
    let trace = system::shortest(tables, Target::from_property(&property), &options).ok()??;
    Some(trace.steps.into_iter().map(|step| step.action).collect())
}

/// The model that stateright's explorer shows. The page displays the name of this type.
#[derive(Clone)]
struct ExplorerModel {
    inner: InternedModel<System>,
    seeded_bug: Option<&'static SeededBug>,
    /// The shortest counterexample, whose steps stateright tries first. Its explorer searches depth-first,
    /// and could otherwise miss it in a large model. The hint changes only the order of the search.
    hint: Vec<Action>,
    /// The names of the nodes.
    names: Arc<[String]>,
}

/// A model state whose `Debug` output is formatted for the explorer's page.
#[derive(Clone, PartialEq)]
struct ReadableState {
    state: InternedState<System>,
    /// The number of steps so far, if all have followed the hint. It is hashed, because the search would lose
    /// the hint at a state that it has reached in another way.
    hinted: Option<usize>,
    names: Arc<[String]>,
}

impl Hash for ReadableState {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        (&self.state, self.hinted).hash(hasher);
    }
}

impl fmt::Debug for ReadableState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let snapshot = self.state.snapshot();
        for (name, local) in self.names.iter().zip(&snapshot.locals) {
            writeln!(f, "{name}")?;
            let Value::Object(fields) = counterexample::describe(local) else { continue };
            for (field, value) in fields.iter().filter(|(_, value)| !is_empty(value)) {
                writeln!(f, "  {field}: {}", value.to_string().replace('"', ""))?;
            }
        }

        for envelope in &snapshot.in_flight {
            writeln!(f, "in flight: {}", counterexample::describe_envelope(envelope, &self.names))?;
        }
        Ok(())
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty)
}

impl ExplorerModel {
    fn new(model: &Model, seeded_bug: Option<&'static SeededBug>) -> Self {
        let tables = runner::tables(model, seeded_bug);
        let hint = seeded_bug
            .and_then(|seeded_bug| shortest_counterexample(&tables, seeded_bug))
            .unwrap_or_default();
        let properties = applicable_properties(model, seeded_bug, &tables);

        let inner = InternedModel::from_tables(tables).with_properties(properties);
        let system = inner.tables().system();
        let names = (0..system.nodes()).map(|node| system.node_name(node)).collect();
        Self { inner, seeded_bug, hint, names }
    }

    fn system(&self) -> &System {
        self.inner.tables().system()
    }

    fn readable(&self, state: InternedState<System>, hinted: Option<usize>) -> ReadableState {
        ReadableState { state, hinted, names: Arc::clone(&self.names) }
    }

    fn follows_hint(&self, state: &ReadableState, action: &InternedAction<System>) -> bool {
        state
            .hinted
            .and_then(|steps| self.hint.get(steps))
            .is_some_and(|next| *next == action.action())
    }

    fn trace(&self, path: Path<ReadableState, InternedAction<System>>) -> Option<Trace<System>> {
        let path = path.into_vec();
        let states: Vec<_> = path.iter().map(|(s, _)| Arc::new(s.state.snapshot())).collect();
        let actions =
            path.iter().filter_map(|(_, action)| action.as_ref().map(InternedAction::action));

        let step = |(action, pair): (Action, &[Arc<counterexample::ModelState>])| PathStep {
            action,
            stage: Stage::Chosen,
            before: Arc::clone(&pair[0]),
            after: Arc::clone(&pair[1]),
        };
        let steps = actions.zip(states.windows(2)).map(step).collect();

        let verdict = self.inner.check(&path.last()?.0.state);
        Some(Trace { start: states.first()?.clone(), steps, verdict, is_endless: false })
    }
}

impl stateright::Model for ExplorerModel {
    type State = ReadableState;
    type Action = InternedAction<System>;

    fn init_states(&self) -> Vec<ReadableState> {
        let hinted = (!self.hint.is_empty()).then_some(0);
        self.inner.init_states().into_iter().map(|state| self.readable(state, hinted)).collect()
    }

    fn actions(&self, state: &ReadableState, actions: &mut Vec<Self::Action>) {
        self.inner.actions(&state.state, actions);
        // Move the hinted action to the end, because the search explores the last action first.
        if let Some(index) = actions.iter().position(|action| self.follows_hint(state, action)) {
            actions[index..].rotate_left(1);
        }
    }

    fn next_state(&self, last: &ReadableState, action: Self::Action) -> Option<ReadableState> {
        let hinted = if self.follows_hint(last, &action) {
            last.hinted.map(|steps| steps + 1)
        } else {
            None
        };
        self.inner.next_state(&last.state, action).map(|state| self.readable(state, hinted))
    }

    fn format_action(&self, action: &Self::Action) -> String {
        actions::describe(self.system(), &action.action())
    }

    fn format_step(&self, last: &ReadableState, action: Self::Action) -> Option<String> {
        let before = last.state.snapshot();
        let (node, words, _) =
            counterexample::describe_action(self.system(), &action.action(), &before);
        let after = self.inner.next_state(&last.state, action)?.snapshot();
        let old_fields = counterexample::describe(&before.locals[node]);
        let new_fields = counterexample::describe(&after.locals[node]);

        let mut text = format!("{} {words}\n", self.system().node_name(node));
        for change in render::diff(&old_fields, &new_fields) {
            let side = |value: Option<String>| value.unwrap_or_else(|| "nothing".to_owned());
            let before = side(change.before);
            let after = side(change.after);
            text += &format!("  {}: {before} -> {after}\n", change.path);
        }
        Some(text)
    }

    fn as_svg(&self, path: Path<ReadableState, Self::Action>) -> Option<String> {
        let trace = self.trace(path)?;
        let context = RunContext { seeded_bug: self.seeded_bug, property: None, replay: "" };
        Some(render::svg(&counterexample::build_run(self.system(), &trace, &context)))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        stateright_properties(self.inner.checked_properties())
    }
}

impl EvaluatedModel for ExplorerModel {
    fn is_found(&self, state: &ReadableState, is_witness: bool, bit: u32) -> bool {
        self.inner.is_found(&state.state, is_witness, bit)
    }
}
