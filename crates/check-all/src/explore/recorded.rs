//! The runs of scenarios. The page shows them like the states of a model, but without possible steps.

use super::links;
use crate::{
    CliError, names,
    show::{self, SCENARIO},
};
use chinwag_render::{self as render, LaneKind};
use chinwag_runs::{
    recording::{Comparison, DIAGRAM_STEPS_MAX, InFlightMessage, Recording, Verdict},
    scenario::{PROTOCOL, ProtocolVariant, Script},
};
use serde::Deserialize;
use serde_json::{Value, json};

/// The name of the run that the command line named.
pub const OPENED: &str = "opened";

/// A place in a recorded run.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RunLocation {
    /// The scenario, or [`OPENED`].
    pub run: String,
    /// The enabled seeded bug.
    #[serde(default)]
    pub mutant: Option<String>,
    /// How many steps to show. The default is all.
    #[serde(default)]
    pub at: Option<usize>,
    /// The format of a file to save, or `None` to show the run.
    #[serde(default)]
    pub format: Option<String>,
}

/// The scenario from the command line.
pub struct Opened {
    pub title: String,
    pub script: Script,
}

/// A seeded bug: of the protocol, or of the host where scenarios know one.
#[derive(Clone, Copy)]
struct Bug {
    name: &'static str,
    assumption: &'static str,
    by: ProtocolVariant,
}

impl Bug {
    fn named(name: &str) -> Result<Self, CliError> {
        if let Some((of_host, by)) = ProtocolVariant::of_host(name) {
            let assumption = "a replica may accept updates as soon as it starts";
            return Ok(Bug { name: of_host, assumption, by });
        }
        let mutant = names::mutant(name)?;
        Ok(Bug {
            name: mutant.name,
            assumption: mutant.assumption,
            by: ProtocolVariant::from(mutant),
        })
    }
}

/// Shows, or writes, a place.
pub fn answer(opened: Option<&Opened>, location: &RunLocation) -> Result<Value, CliError> {
    let bug = location.mutant.as_deref().map(Bug::named).transpose()?;
    let by = bug.map(|bug| bug.by);
    let recording = match opened {
        Some(Opened { title, script }) if location.run == OPENED => record(title, script, by)?,
        _ => {
            let (name, text) = links::find_scenario(&location.run)
                .ok_or_else(|| CliError(format!("there is no scenario \"{}\"", location.run)))?;
            let script = Script::read(text).map_err(CliError)?;
            record(name, &script, by)?
        }
    };
    match &location.format {
        Some(format) => export(&recording, bug, format),
        None => Ok(view(&recording, bug, location.at)),
    }
}

/// Plays a scenario with the rules of `by`. The default is the correct protocol.
pub fn record(
    title: &str,
    script: &Script,
    by: Option<ProtocolVariant>,
) -> Result<Recording, CliError> {
    if by.is_some() && script.enables_bug() {
        let reason = "the scenario already names a seeded bug: remove its line `bug ..` first";
        return Err(CliError(reason.to_owned()));
    }
    script.record(by.unwrap_or(PROTOCOL), title).map_err(CliError)
}

/// The place as the page reads it: the fields of `view::of`.
fn view(recording: &Recording, bug: Option<Bug>, at: Option<usize>) -> Value {
    let run = &recording.run;
    let length = run.steps.len();
    let at = at.unwrap_or(length).min(length);
    let is_end = at == length;
    let lane = |lane: usize| run.lanes.get(lane).map_or("?", |lane| lane.name.as_str());
    let text = |step: &render::RunStep| format!("{} {}", lane(step.lane), step.action);
    let before = recording.nodes(at.saturating_sub(1));
    let after = recording.nodes(at);
    let last = at.checked_sub(1).and_then(|last| run.steps.get(last));
    let nodes = run.lanes.iter().zip(before.iter().zip(&after)).enumerate();
    let nodes = nodes.map(|(i, (lane, (before, after)))| {
        let kind = if lane.kind == LaneKind::Manager { "manager" } else { "front-end" };
        let is_touched = before != after && last.is_some_and(|step| step.lane == i);
        let changes = if is_touched { vec!["state"] } else { Vec::new() };
        json!({ "name": lane.name, "kind": kind, "before": before, "after": after, "changes": changes })
    });
    let said = at.checked_sub(1).and_then(|last| recording.frames.get(last)).map(|m| &m.source);
    let happened = last.map(|step| json!({ "text": text(step), "said": said }));
    let broken = if is_end { recording.violated.as_slice() } else { &[] };
    let said = is_end && !recording.headline.is_empty();
    let mut notes = recording.notes.clone();
    if at > DIAGRAM_STEPS_MAX {
        notes.push(format!(
            "The diagram has the last {DIAGRAM_STEPS_MAX} steps, and counts them from 1."
        ));
    }
    json!({
        "about": format!("{}: {}", run.title, run.model),
        "tale": recording.description,
        "assumption": bug.map(|bug| bug.assumption),
        "read_only": notes,
        "at": at,
        "length": length,
        "texts": run.steps.iter().map(text).collect::<Vec<_>>(),
        "last": happened.iter().map(|happened| happened["text"].clone()).collect::<Vec<_>>(),
        "said": happened.as_ref().map(|happened| happened["said"].clone()),
        "parties": nodes.collect::<Vec<_>>(),
        "messages": messages(recording, at),
        "choices": [],
        "found": broken.first(),
        "violated": broken,
        "claim": run.claim,
        "verdict": run.verdict,
        "headline": said.then_some(&recording.headline),
        "judged": match recording.verdict {
            Verdict::Unchecked => "not",
            Verdict::AsExpected => "good",
            Verdict::Unexpected => "bad",
        },
        "explain": if is_end { recording.reasons.as_slice() } else { &[] },
        "beside": said.then(|| comparison(&recording.comparison)),
        "seen": [],
        "endless": false,
        "diagram": render::svg(&without_text(recording.excerpt(at))),
        "exports": exports(recording),
    })
}

/// Returns the differences as rows, or null if there are none.
fn comparison(Comparison { columns, rows }: &Comparison) -> Value {
    let row = |(what, [one, other]): &(String, [String; 2])| json!([what, one, other]);
    let rows: Vec<_> = rows.iter().map(row).collect();
    if rows.is_empty() { Value::Null } else { json!({ "columns": columns, "rows": rows }) }
}

/// Returns the diagram without the text that the page shows beside it.
fn without_text(run: render::Run) -> render::Run {
    let render::Run { lanes, steps, outcome, .. } = run;
    render::Run { lanes, steps, outcome, ..render::Run::default() }
}

/// Lists the messages in flight and those that have just left the network. New ones are marked.
fn messages(recording: &Recording, at: usize) -> Value {
    let flight = |at: usize| match at.checked_sub(1).map(|last| &recording.frames[last]) {
        None => [].as_slice(),
        Some(moment) => moment.in_flight.as_slice(),
    };
    let before = flight(at.saturating_sub(1));
    let after = flight(at);
    let row = |envelope: &InFlightMessage, mark: &str| {
        let InFlightMessage { text, kind, .. } = envelope;
        json!({ "text": text, "kind": kind, "mark": mark })
    };
    let is_in = |all: &[InFlightMessage], envelope: &InFlightMessage| {
        all.iter().any(|other| other.id == envelope.id)
    };
    let mark = |envelope: &InFlightMessage| if is_in(before, envelope) { "" } else { "new" };
    let there = after.iter().map(|envelope| row(envelope, mark(envelope)));
    let gone = before
        .iter()
        .filter(|envelope| !is_in(after, envelope))
        .map(|envelope| row(envelope, "gone"));
    json!(there.chain(gone).collect::<Vec<_>>())
}

/// The formats that a run can be saved in.
fn exports(recording: &Recording) -> Vec<&'static str> {
    let scenario = recording.scenario.is_some().then_some(SCENARIO);
    ["svg", "txt"].into_iter().chain(scenario).collect()
}

/// The file of the whole run in a format: its name and its text.
fn export(recording: &Recording, bug: Option<Bug>, format: &str) -> Result<Value, CliError> {
    let run = &recording.run;
    let scenario = if format == SCENARIO { recording.scenario.clone() } else { None };
    let text = scenario.or_else(|| render::file(run, format)).ok_or_else(|| {
        let all = exports(recording).join(", ");
        CliError(format!("no format \"{format}\"; there are {all}"))
    })?;
    let words = [Some(run.title.as_str()), bug.map(|bug| bug.name)];
    let stem = show::slug(&words.into_iter().flatten().collect::<Vec<_>>().join(" "));
    Ok(json!({ "name": format!("{stem}.{format}"), "text": text }))
}
