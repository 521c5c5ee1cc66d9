//! Builds the JSON that the explorer's page displays: the nodes before and after the last step, the messages
//! in flight, the possible next steps, and the diagram.
//!
//! The page moves through a trace by *positions*: one step together with the deliveries that follow it
//! immediately.

use super::path::Choice;
use crate::counterexample::{self, Action, RunContext};
use chinwag_diagrams as render;
use chinwag_model_catalogue::{
    application::Application,
    model_checker::{
        Envelope, Expectation, InternedModel, PathStep, PropertyInfo, Stage, System as _, Trace,
    },
    node::NodeState,
    system::System,
};
use chinwag_models::seeded_bugs::SeededBug;
use chinwag_proto::Message;
use serde_json::{Value, json};

/// The result of replaying the path in a URL.
pub struct View {
    /// The steps so far.
    pub trace: Trace<System>,
    /// For each position of the whole trace, the index after its last step.
    pub ends: Vec<usize>,
    /// For each position, the number that its last step has in the diagram.
    pub numbers: Vec<usize>,
    /// The position that is shown.
    pub at: usize,
    /// The texts of all steps, including those after this position.
    pub texts: Vec<String>,
    /// The possible steps.
    pub choices: Vec<Choice>,
    /// The violated property, or the reachability check that was searched for.
    pub property: Option<PropertyInfo>,
    /// The property that the URL names, if the path does not in fact lead to it.
    pub unmet: Option<PropertyInfo>,
}

/// Converts a view to the JSON that the page's script expects.
pub fn to_json(
    model: &InternedModel<System>,
    seeded_bug: Option<&'static SeededBug>,
    view: &View,
) -> Value {
    let system = model.tables().system();
    let names: Vec<_> = (0..system.nodes()).map(|node| system.node_name(node)).collect();
    let trace = &view.trace;
    let context = RunContext { seeded_bug, property: view.property.as_ref(), replay: "" };
    let run = counterexample::build_run(system, trace, &context);

    // The start shows no change, even if it has eager deliveries.
    let last = view.ends[view.at.saturating_sub(1)];
    let after = trace.end();
    let before = trace.steps.get(last).map_or(after, |step| &step.before);
    let nodes = before.locals.iter().zip(&after.locals).enumerate();

    let properties = crate::cli::lookup::properties(system);
    let (seen, violated): (Vec<_>, Vec<_>) = properties
        .iter()
        .filter(|p| p.is_found_by(trace.verdict))
        .partition(|p| p.expectation == Expectation::Sometimes);
    let property_names =
        |list: Vec<&PropertyInfo>| list.into_iter().map(|p| p.name).collect::<Vec<_>>();

    let choices = view.choices.iter().enumerate();
    json!({
        "about": counterexample::describe_model(&system.model, seeded_bug),
        "purpose": system.model.purpose,
        "assumption": seeded_bug.map(|seeded_bug| seeded_bug.assumption),
        "at": view.at,
        "length": view.ends.len() - 1,
        "numbers": view.numbers,
        "texts": view.texts,
        "last": describe_last_steps(system, trace, last),
        "parties": nodes.map(|(i, (was, is))| node_view(&names[i], was, is)).collect::<Vec<_>>(),
        "messages": messages(system, &before.in_flight, &after.in_flight, &names),
        "choices": choices.map(|(i, choice)| describe_choice(system, i, choice, &names)).collect::<Vec<_>>(),
        "found": view.property.map(|property| property.name),
        "violated": property_names(violated),
        "note": view.unmet.map(unmet_note),
        "claim": run.claim,
        "verdict": run.verdict,
        "explain": run.explain,
        "seen": property_names(seen),
        "endless": trace.is_endless,
        "diagram": render::svg_parts(&run),
    })
}

/// Explains that the path does not lead to this property.
fn unmet_note(property: PropertyInfo) -> String {
    let what = match property.expectation {
        Expectation::Sometimes => "is not seen on this path",
        Expectation::Always | Expectation::Finally => "holds all along this path",
    };
    format!("The address says that the path leads to “{}”; but that {what}.", property.name)
}

/// Describes the last position, one step per line.
fn describe_last_steps(system: &System, trace: &Trace<System>, from: usize) -> Vec<String> {
    let steps = trace.steps[from..].iter();
    let steps = steps.filter(|s| !(s.stage == Stage::Fair && matches!(s.action, Action::Drop(_))));
    let line = |step: &PathStep<System>| {
        let (node, words, _) = counterexample::describe_action(system, &step.action, &step.before);
        match step.action {
            Action::LoseAll => words,
            _ => format!("{} {words}", system.node_name(node)),
        }
    };
    steps.map(line).collect()
}

fn node_view(name: &str, before: &NodeState, after: &NodeState) -> Value {
    let kind = match after {
        NodeState::Replica(_) => "manager",
        NodeState::Client(_) => "front-end",
    };
    let changes = render::diff(&counterexample::describe(before), &counterexample::describe(after));
    json!({
        "name": name,
        "kind": kind,
        "before": counterexample::state_view(before),
        "after": counterexample::state_view(after),
        "changes": changes,
    })
}

type Envelopes = [Envelope<Message<Application>>];

/// Lists the messages in flight and those that have just left the network. New ones are marked.
fn messages(system: &System, before: &Envelopes, after: &Envelopes, names: &[String]) -> Value {
    let row = |envelope: &Envelope<_>, mark: &str| {
        let kind = system.message_kind(&envelope.message);
        json!({ "text": counterexample::describe_envelope(envelope, names), "kind": kind, "mark": mark })
    };

    let mut old: Vec<_> = before.iter().collect();
    let mut rows = Vec::new();
    for envelope in after {
        let known = old.iter().position(|was| *was == envelope);
        if let Some(index) = known {
            old.remove(index);
        }
        rows.push(row(envelope, if known.is_some() { "" } else { "new" }));
    }

    rows.extend(old.into_iter().map(|envelope| row(envelope, "gone")));
    json!(rows)
}

/// Describes a possible step, with the kind and the node by which the page groups steps.
fn describe_choice(system: &System, number: usize, choice: &Choice, names: &[String]) -> Value {
    let (kind, actor) = match &choice.action {
        Action::Deliver { envelope, node } => {
            (system.message_kind(&envelope.message).to_owned(), *node)
        }
        Action::Fire { node, event } => (system.event_kind(event).to_owned(), *node),
        Action::Drop(envelope) => ("loss".to_owned(), envelope.to.receivers().start),
        Action::LoseAll => ("loss".to_owned(), 0),
    };
    json!({ "number": number, "text": choice.text, "kind": kind, "party": names[actor] })
}
