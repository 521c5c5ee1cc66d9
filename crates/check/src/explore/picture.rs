//! Describes a place: the parties before and after the last step, the messages, the steps and the diagram.

use super::journey::Choice;
use chinwag_models::{
    engine::{Envelope, Expectation, Interned, PropertyInfo, Stage, System as _, Trace},
    explain::{self, About, Action},
    mutants::Mutant,
    node::NodeState,
    render::{self, Run},
    system::System,
};
use serde_json::{Value, json};

/// A place in a model, after replaying its steps.
pub struct Scene {
    /// The steps so far.
    pub trace: Trace<System>,
    /// Where each position of the whole trace ends.
    pub ends: Vec<usize>,
    /// The position that is shown.
    pub at: usize,
    /// The number of positions.
    pub length: usize,
    /// The texts of all steps, including those after this position.
    pub texts: Vec<String>,
    /// The possible steps.
    pub choices: Vec<Choice>,
    /// The violated property, or the situation that was searched for.
    pub property: Option<PropertyInfo>,
    /// The property in the address, if the path does not lead to its violation.
    pub unmet: Option<PropertyInfo>,
}

/// The place as the page reads it.
pub fn of(model: &Interned<System>, mutant: Option<&'static Mutant>, scene: &Scene) -> Value {
    let system = model.tables().system();
    let names: Vec<_> = (0..system.nodes()).map(|node| system.node_name(node)).collect();
    let trace = &scene.trace;
    let about = About { mutant, property: scene.property.as_ref(), replay: "" };
    let run = explain::tell(system, trace, &about);
    let last = last_steps(scene);
    let after = trace.end();
    let before = trace.steps.get(last).map_or(after, |step| &step.before);
    let parties = before.locals.iter().zip(&after.locals).enumerate();
    let told = crate::names::properties(system);
    let (seen, violated): (Vec<_>, Vec<_>) = told
        .iter()
        .filter(|p| p.is_found_by(trace.verdict))
        .partition(|p| p.expectation == Expectation::Sometimes);
    let sentences = |of: Vec<&PropertyInfo>| of.into_iter().map(|p| p.name).collect::<Vec<_>>();
    let choices = scene.choices.iter().enumerate();
    json!({
        "about": explain::describe_model(&system.model, mutant),
        "purpose": system.model.purpose,
        "assumption": mutant.map(|mutant| mutant.assumption),
        "at": scene.at,
        "length": scene.length,
        "texts": scene.texts,
        "last": happened(system, trace, last),
        "parties": parties.map(|(i, (was, is))| party(&names[i], was, is)).collect::<Vec<_>>(),
        "messages": messages(&before.in_flight, &after.in_flight, &names),
        "choices": choices.map(|(i, choice)| step(system, i, choice, &names)).collect::<Vec<_>>(),
        "found": scene.property.map(|property| property.name),
        "violated": sentences(violated),
        "note": scene.unmet.map(not_met),
        "claim": run.claim,
        "verdict": run.verdict,
        "explain": run.explain,
        "seen": sentences(seen),
        "endless": trace.is_endless,
        "diagram": diagram(run),
    })
}

/// Explains that the path does not lead to this property.
fn not_met(property: PropertyInfo) -> String {
    let what = match property.expectation {
        Expectation::Sometimes => "is not seen on this path",
        Expectation::Always | Expectation::Finally => "holds all along this path",
    };
    format!("The address says that the path leads to “{}”; but that {what}.", property.name)
}

/// The index of the first step of the trace that belongs to the last position.
fn last_steps(scene: &Scene) -> usize {
    match scene.at {
        0 => scene.trace.steps.len(),
        1 => {
            let first = scene.trace.steps.iter().position(|step| step.stage != Stage::Eager);
            first.unwrap_or(scene.trace.steps.len())
        }
        at => scene.ends[at - 2],
    }
}

/// Describes the last position, one step per line.
fn happened(system: &System, trace: &Trace<System>, from: usize) -> Vec<String> {
    let steps = trace.steps[from..].iter();
    let steps = steps.filter(|s| !(s.stage == Stage::Fair && matches!(s.action, Action::Drop(_))));
    let line = |step: &chinwag_models::engine::PathStep<System>| {
        let (node, words, _) = explain::happening(system, &step.action, &step.before);
        match step.action {
            Action::LoseAll => words,
            _ => format!("{} {words}", system.node_name(node)),
        }
    };
    steps.map(line).collect()
}

fn party(name: &str, before: &NodeState, after: &NodeState) -> Value {
    let kind = match after {
        NodeState::Replica(_) => "manager",
        NodeState::Client(_) => "front-end",
    };
    let changes = render::diff(&explain::describe(before), &explain::describe(after));
    json!({
        "name": name,
        "kind": kind,
        "before": explain::portrait(before),
        "after": explain::portrait(after),
        "changes": changes,
    })
}

type Letters = [Envelope<chinwag::protocol::Message<chinwag_models::application::Application>>];

/// Lists the messages in flight and those that have just left the network. New ones are marked.
fn messages(before: &Letters, after: &Letters, names: &[String]) -> Value {
    let row = |letter: &Envelope<_>, mark: &str| {
        let kind = chinwag::protocol::Message::kind(&letter.message);
        json!({ "text": explain::describe_envelope(letter, names), "kind": kind, "mark": mark })
    };
    let mut old: Vec<_> = before.iter().collect();
    let mut rows = Vec::new();
    for letter in after {
        let known = old.iter().position(|was| *was == letter);
        known.map(|place| old.remove(place));
        rows.push(row(letter, if known.is_some() { "" } else { "new" }));
    }
    rows.extend(old.into_iter().map(|letter| row(letter, "gone")));
    json!(rows)
}

/// Describes a possible step and its group.
fn step(system: &System, number: usize, choice: &Choice, names: &[String]) -> Value {
    let (kind, party) = match &choice.action {
        Action::Deliver { envelope, node } => (envelope.message.kind().to_owned(), *node),
        Action::Fire { node, event } => (system.event_kind(event).to_owned(), *node),
        Action::Drop(letter) => ("loss".to_owned(), letter.to.receivers().start),
        Action::LoseAll => ("loss".to_owned(), 0),
    };
    json!({ "number": number, "text": choice.text, "kind": kind, "party": names[party] })
}

/// Returns the sequence diagram without the text that the page shows beside it.
fn diagram(run: Run) -> String {
    let Run { lanes, steps, repeats_from, outcome, .. } = run;
    render::svg(&Run { lanes, steps, repeats_from, outcome, ..Run::default() })
}
