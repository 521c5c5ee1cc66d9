//! Paths of models as texts of scenarios: played again, they pass the same states and come to the same end.

use chinwag_catalogue::{
    catalogue::{self, CATALOGUE},
    engine::{
        self, Expectation, Interned, Options, PropertyInfo, System as _, Tables, Target, Trace,
    },
    model::{Family, Model},
    system::System,
};
use chinwag_models::mutants::{Expected, MUTANTS, Mutant, Variant};
use chinwag_runs::{
    explain::{Action, Snapshot, state_view},
    recording::Recording,
    scenario::{PROTOCOL, Script, StopReason, export, is_exportable},
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde_json::Value;
use stateright::Model as _;
use std::sync::Arc;

/// Walks in each model, and their steps. The seeds are 0, 1, ..
const WALKS: u64 = 12;
const STEPS: usize = 40;

/// Steps that a path of the page has at most.
const LONGEST: usize = 500;

fn tables(model: &Model, mutant: Option<&'static Mutant>) -> Arc<Tables<System>> {
    let variant = mutant.map_or(Variant::CORRECT, |m| m.variant);
    let model = mutant.map_or_else(|| model.clone(), |mutant| model.for_mutant(mutant));
    let system = Arc::new(System::new(&model, variant));
    let rules = system.rules();
    Arc::new(Tables::new(system, rules))
}

/// The shown state of all nodes, without the remaining budgets of a model.
fn shown(nodes: &[&Value]) -> Vec<Value> {
    let node = |node: &&Value| {
        let mut node = (*node).clone();
        if let Some(notes) = node["notes"].as_array_mut() {
            notes.retain(|note| note.as_str().is_none_or(|note| !note.contains("s left: ")));
        }
        node
    };
    nodes.iter().map(node).collect()
}

fn of_model(state: &Snapshot) -> Vec<Value> {
    let portraits: Vec<_> = state.locals.iter().map(state_view).collect();
    shown(&portraits.iter().collect::<Vec<_>>())
}

/// Plays the text, and checks that it reaches all states of the path in order, except the steps that it
/// omits.
fn played(text: &str, path: &Trace<System>) -> Result<Recording, String> {
    let script = Script::read(text)?;
    let (printed, _) = script.run(PROTOCOL, ())?;
    if let Some(difference) = script.difference(&printed) {
        return Err(difference);
    }
    let recording = script.record(PROTOCOL, "exported")?;
    let mut scenes = (0..=recording.frames.len()).map(|at| shown(&recording.nodes(at)));
    let states = [&path.start].into_iter().chain(path.steps.iter().map(|step| &step.after));
    let states = states.take(1 + path.steps.len() - left_out(text));
    let mut last = Vec::new();
    for (number, state) in states.enumerate() {
        let wanted = of_model(state);
        if wanted != last && !scenes.any(|scene| scene == wanted) {
            return Err(format!("the state after step {number} of the path is not passed"));
        }
        last = wanted;
    }
    Ok(recording)
}

/// How many steps of the path a text says that it does not have.
fn left_out(text: &str) -> usize {
    let words = text.lines().find_map(|line| line.split_once("Omitted: "));
    let number = words.and_then(|(_, words)| words.split(' ').next());
    number.map_or(0, |number| number.parse().expect("it is a number"))
}

fn nothing_in(complaints: &[String]) {
    assert!(complaints.is_empty(), "\n{}", complaints.join("\n\n"));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn exported_counterexamples_violate_the_same_property() {
    let mut complaints = Vec::new();
    let mut refused = Vec::new();
    let mut exported = 0;
    for mutant in MUTANTS.iter() {
        let Expected::Killed { model, by } = mutant.expected else { continue };
        let model = catalogue::find(model).expect("mutants name models of the catalogue");
        if matches!(
            model.family(),
            Family::Observed
                | Family::Outage
                | Family::Handshake
                | Family::Readers
                | Family::Changes
                | Family::Store
        ) {
            // Scenarios have no feeds, held replies, handshakes, readers, changes, clocks or replicas that
            // stay down.
            continue;
        }
        let tables = tables(model, Some(mutant));
        let system = tables.system();
        let silence = silence();
        let all = system.properties().iter().chain([&silence]);
        let property = *all.into_iter().find(|p| p.name == by).expect("and properties");
        let liveness = property.expectation == Expectation::Finally;
        let options = Options { liveness, threads: 1, ..Options::default() };
        let found = engine::shortest(&tables, Target::of(&property), &options);
        let path = found.expect("no bound is set").expect("it dies by this");
        let text = match export(system, &path, Some(mutant), Some(&property)) {
            Ok(text) => text,
            Err(reason) => {
                println!("{}: {reason}", mutant.name);
                refused.push(mutant.name);
                continue;
            }
        };
        exported += 1;
        let violated = played(&text, &path).and_then(|recording| {
            let is_it = recording.violated == [by] && left_out(&text) <= 1;
            is_it.then_some(()).ok_or(format!("it violates {:?}", recording.violated))
        });
        complaints
            .extend(violated.err().map(|reason| format!("{}: {reason}\n{text}", mutant.name)));
    }
    nothing_in(&complaints);
    let limited = [
        "overwrites with another client's timestamp",
        "ignores its limits",
        "allows only one request at a time",
    ];
    assert_eq!(refused, [&limited[..], &["never starts timers"]].concat());
    assert!(exported > 55, "{exported}");
}

#[test]
fn longest_explorer_path_exports_as_a_valid_scenario() {
    let model = catalogue::find("crash").expect("it is in the catalogue");
    let tables = tables(model, None);
    let path = walk(&tables, 0, LONGEST);
    assert_eq!(path.depth(), LONGEST);
    let text = export(tables.system(), &path, None, None).expect("the language has all of it");
    played(&text, &path).expect("and it shows the same");
}

/// The engine's own property.
fn silence() -> PropertyInfo {
    PropertyInfo {
        name: "gossip terminates",
        expectation: Expectation::Finally,
        bit: engine::TERMINATION,
    }
}

/// A walk of chosen steps. Eager deliveries follow by themselves.
fn walk(tables: &Arc<Tables<System>>, seed: u64, steps: usize) -> Trace<System> {
    let model = Interned::over(Arc::clone(tables));
    let system = tables.system();
    let mut state = model.init_states().swap_remove(0);
    let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
    let mut actions = Vec::new();
    let mut chosen = 0;
    while chosen < steps {
        let mut moves = Vec::new();
        model.actions(&state, &mut moves);
        if moves.is_empty() {
            break;
        }
        let step = moves[rng.random_range(0..moves.len())].clone();
        let action = step.action();
        let is_eager = matches!(&action, Action::Deliver { envelope, node } if system.model.eager
            && system.is_eager(*node, &state.snapshot().locals[*node], envelope.src, &envelope.message));
        let Some(next) = model.next_state(&state, step) else { continue };
        state = next;
        if !is_eager {
            actions.push(action);
            chosen += 1;
        }
    }
    engine::replay(tables, &actions).expect("these steps were just taken")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn exported_walk_visits_the_same_states() {
    let mut complaints = Vec::new();
    for model in CATALOGUE.iter().filter(|model| is_exportable(model)) {
        let tables = tables(model, None);
        for seed in 0..WALKS {
            let path = walk(&tables, seed, STEPS);
            // The property that this model refutes.
            let mut all = tables.system().properties().iter();
            let broken = all
                .find(|p| p.expectation != Expectation::Sometimes && p.is_found_by(path.verdict));
            match export(tables.system(), &path, None, broken) {
                Err(reason) => complaints.push(format!("{}, seed {seed}: {reason}", model.name)),
                Ok(text) => {
                    let played = played(&text, &path);
                    let at = |reason| format!("{}, seed {seed}: {reason}\n{text}", model.name);
                    complaints.extend(played.err().map(at));
                }
            }
        }
    }
    nothing_in(&complaints);
}

#[test]
fn scenario_with_a_seeded_bug_names_the_violation() {
    let text = "replicas 2\nbug answers too early\nclaim a read reflects everything its session has seen\n\
                client c at any\n\nc sends update a\nc sends query\ndeliver update c -> 0\n\
                deliver reply 0 -> c\ndeliver query c -> 1\ndeliver reply 1 -> c\n";
    let script = Script::read(text).expect("it makes sense");
    let (_, stop) = script.run(PROTOCOL, ()).expect("and can be done");
    assert_eq!(
        stop,
        Some(StopReason::Violated(vec!["a read reflects everything its session has seen"]))
    );
}
