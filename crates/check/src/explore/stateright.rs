//! stateright's explorer over a model of the catalogue, with states and diagrams for people.

use crate::{actions, names, runner, vacuity};
use chinwag_models::{
    engine::{
        Interned, InternedState, Judge, Move, Options, PathStep, PropertyInfo, Stage, System as _,
        Trace, stateright_properties,
    },
    model::Model,
    mutants::Mutant,
    properties::is_step_property,
    system,
    system::System,
};
use chinwag_render as render;
use chinwag_runs::explain::{self, Action, Context};
use serde_json::Value;
use stateright::{Model as _, Path, Property};
use std::{
    fmt,
    hash::{Hash, Hasher},
    net::Ipv4Addr,
    sync::Arc,
};

/// The search for the properties that apply ends after this number of states.
const STATES_MAX: u64 = 2_000_000;

/// Serves the explorer on this port of the loopback until the process ends.
pub fn serve(model: &Model, mutant: Option<&'static Mutant>, port: u16, threads: usize) {
    ExplorerModel::new(model, mutant).checker().threads(threads).serve((Ipv4Addr::LOCALHOST, port));
}

/// Returns the properties that apply to a model: a property whose situation occurs there, with or without the
/// seeded bug, or that the bug violates. If the model is too large to tell, all of them apply.
fn applicable(model: &Model, mutant: Option<&Mutant>) -> Vec<PropertyInfo> {
    let search = |mutant: Option<&Mutant>, states_max| {
        let options = Options {
            liveness: true,
            keep_going: true,
            states_max: Some(states_max),
            ..Options::default()
        };
        system::search(&runner::tables(model, mutant), &options, &mut |_| {})
    };
    let mut reports = vec![search(None, STATES_MAX)];
    // A bug can violate several properties, and make the model endless.
    let states_max = (2 * reports[0].unique).clamp(50_000, STATES_MAX);
    reports.extend(mutant.map(|mutant| search(Some(mutant), states_max)));
    let mut properties = names::properties(runner::tables(model, None).system());
    if reports[0].is_exhaustive() {
        // Such a model does not look at single steps, so these properties could not fail there.
        let has_steps = mutant.is_none_or(|mutant| mutant.adapt_model(model).step_properties);
        properties.retain(|property| {
            reports.iter().any(|report| {
                report.finding(property.name).is_some_and(|finding| finding.depth.is_some())
                    || vacuity::is_premise_met(report, property.name)
                        && (has_steps || !is_step_property(property.name))
            })
        });
    }
    properties
}

/// The model that the explorer shows. Its name stands on the page.
#[derive(Clone)]
struct ExplorerModel {
    inner: Interned<System>,
    mutant: Option<&'static Mutant>,
    /// The names of the nodes.
    names: Arc<[String]>,
}

/// A state that people can read.
#[derive(Clone, PartialEq)]
struct Readable {
    state: InternedState<System>,
    names: Arc<[String]>,
}

impl Hash for Readable {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.state.hash(hasher);
    }
}

impl fmt::Debug for Readable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let snapshot = self.state.snapshot();
        for (name, local) in self.names.iter().zip(&snapshot.locals) {
            writeln!(f, "{name}")?;
            let Value::Object(fields) = explain::describe(local) else { continue };
            for (field, value) in fields.iter().filter(|(_, value)| !is_empty(value)) {
                writeln!(f, "  {field}: {}", value.to_string().replace('"', ""))?;
            }
        }
        for envelope in &snapshot.in_flight {
            writeln!(f, "in flight: {}", explain::describe_envelope(envelope, &self.names))?;
        }
        Ok(())
    }
}

fn is_empty(value: &Value) -> bool {
    value.as_array().is_some_and(Vec::is_empty)
}

impl ExplorerModel {
    fn new(model: &Model, mutant: Option<&'static Mutant>) -> Self {
        let inner =
            Interned::over(runner::tables(model, mutant)).judging(applicable(model, mutant));
        let system = inner.tables().system();
        let names = (0..system.nodes()).map(|node| system.node_name(node)).collect();
        Self { inner, mutant, names }
    }

    fn system(&self) -> &System {
        self.inner.tables().system()
    }

    fn readable(&self, state: InternedState<System>) -> Readable {
        Readable { state, names: Arc::clone(&self.names) }
    }

    fn trace(&self, path: Path<Readable, Move<System>>) -> Option<Trace<System>> {
        let path = path.into_vec();
        let shots: Vec<_> = path.iter().map(|(s, _)| Arc::new(s.state.snapshot())).collect();
        let actions = path.iter().filter_map(|(_, action)| action.as_ref().map(Move::action));
        let step = |(action, pair): (Action, &[Arc<explain::Snapshot>])| PathStep {
            action,
            stage: Stage::Chosen,
            before: Arc::clone(&pair[0]),
            after: Arc::clone(&pair[1]),
        };
        let steps = actions.zip(shots.windows(2)).map(step).collect();
        let verdict = self.inner.check(&path.last()?.0.state);
        Some(Trace { start: shots.first()?.clone(), steps, verdict, is_endless: false })
    }
}

impl stateright::Model for ExplorerModel {
    type State = Readable;
    type Action = Move<System>;

    fn init_states(&self) -> Vec<Readable> {
        self.inner.init_states().into_iter().map(|state| self.readable(state)).collect()
    }

    fn actions(&self, state: &Readable, actions: &mut Vec<Self::Action>) {
        self.inner.actions(&state.state, actions);
    }

    fn next_state(&self, last: &Readable, action: Self::Action) -> Option<Readable> {
        self.inner.next_state(&last.state, action).map(|state| self.readable(state))
    }

    fn format_action(&self, action: &Self::Action) -> String {
        actions::describe(self.system(), &action.action())
    }

    fn format_step(&self, last: &Readable, action: Self::Action) -> Option<String> {
        let before = last.state.snapshot();
        let (node, words, _) = explain::describe_action(self.system(), &action.action(), &before);
        let after = self.inner.next_state(&last.state, action)?.snapshot();
        let was = explain::describe(&before.locals[node]);
        let is = explain::describe(&after.locals[node]);
        let mut text = format!("{} {words}\n", self.system().node_name(node));
        for change in render::diff(&was, &is) {
            let side = |value: Option<String>| value.unwrap_or_else(|| "nothing".to_owned());
            let before = side(change.before);
            let after = side(change.after);
            text += &format!("  {}: {before} -> {after}\n", change.path);
        }
        Some(text)
    }

    fn as_svg(&self, path: Path<Readable, Self::Action>) -> Option<String> {
        let trace = self.trace(path)?;
        let about = Context { mutant: self.mutant, property: None, replay: "" };
        Some(render::svg(&explain::build_run(self.system(), &trace, &about)))
    }

    fn properties(&self) -> Vec<Property<Self>> {
        stateright_properties(self.inner.judged())
    }
}

impl Judge for ExplorerModel {
    fn is_found(&self, state: &Readable, is_witness: bool, bit: u32) -> bool {
        self.inner.is_found(&state.state, is_witness, bit)
    }
}
