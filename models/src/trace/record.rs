//! Describes a trace step by step for people.

use super::{
    Difference, Refused, Summary, Trace, instrumented::Instrumented, interleave::owner_of,
};
use crate::{
    explain,
    recording::{Comparison, Frame, Recording, RunBuilder, Verdict},
    render::{self, Ending, Lane, LaneKind, MessageRef, RunStep, SentMessage, StepKind},
};
use chinwag::{
    ReplicaId, Service,
    protocol::{Destination, ManagerState, Message, Sender, Timer},
    telemetry::{
        TraceInput, TraceOwner, TraceStep,
        live::{self, ROWS_MAX},
    },
};
use serde_json::{Value, json};
use std::{collections::BTreeMap, fmt::Debug};

/// Maximum number of recently applied updates to show.
const ORDER_MAX: usize = 8;

/// Characters of a message or of a value that are shown.
const TEXT_CHARACTERS_MAX: usize = 160;

/// Describes the steps of a trace for a [`RunBuilder`].
pub(super) struct TraceRecorder {
    /// The key of a message is its sender, its receiver and its content.
    builder: RunBuilder<(usize, usize, String)>,
    /// The replica of each lane but the last.
    owners: Vec<TraceOwner>,
    /// The lane of each entry, according to the group of the last step that had a group record.
    lanes: BTreeMap<ReplicaId, usize>,
    /// The lane that stands for all clients.
    clients: usize,
    /// The state of each replica, as [`diagram_fields`] returns it.
    lines: Vec<Value>,
    /// The number of omitted steps: timers that send nothing, which are most steps of an idle cluster.
    idle: u64,
}

impl TraceRecorder {
    /// Starts the description of a new cluster.
    pub fn new(owners: Vec<TraceOwner>) -> Self {
        let mut builder = RunBuilder::truncating();
        let replicas = owners.iter().map(|owner| (owner.to_string(), LaneKind::Manager));
        for (name, kind) in replicas.chain([("clients".to_owned(), LaneKind::Other)]) {
            builder.add_lane(Lane { name, kind, start: Value::Null }, Value::Null);
        }
        let lines = vec![diagram_fields(&Value::Null); owners.len()];
        Self { builder, clients: owners.len(), owners, lanes: BTreeMap::new(), lines, idle: 0 }
    }

    /// Adds a step of a replica and its new state. `source` is the place in the file. `lost` means that a
    /// crash lost the step before it was written to the journal, so it had no effect outside the process.
    /// `value` is the visible value.
    pub fn step<S: Service>(
        &mut self,
        node: usize,
        step: &TraceStep<Instrumented<S>>,
        state: &ManagerState<Instrumented<S>>,
        (source, lost, value): (String, bool, String),
    ) {
        if self.builder.recording().is_truncated() {
            return;
        }
        for (id, member) in state.replica.group().into_iter().flat_map(|group| group.places()) {
            if let Ok(lane) = self.owners.binary_search(&owner_of(id, member)) {
                self.lanes.insert(id, lane);
            }
        }
        let state_view = state_view(state, &value);
        let received = self.received(node, &step.input);
        let fault = lost || matches!(step.input, TraceInput::Start { .. });
        let kind = if fault { StepKind::Fault } else { StepKind::Action };
        let mut action = action(&step.input);
        if lost {
            action += " (lost in a crash before it is journalled)";
        }
        let lines = diagram_fields(&state_view);
        let changes = explain::with_readable_names(render::diff(&self.lines[node], &lines));
        let is_timer = matches!(step.input, TraceInput::Timer(_));
        if is_timer && step.sends.is_empty() && changes.is_empty() && !lost {
            self.idle += 1;
            return;
        }
        self.lines[node] = lines;
        let sends = if lost { &[] } else { step.sends.as_slice() };
        let sent = sends.iter().map(|(to, message)| self.sent(node, *to, message)).collect();
        let told =
            RunStep { lane: node, action, kind, received, sent, changes, ..RunStep::default() };
        self.builder.push(told, Frame { source, state_view, in_flight: None });
    }

    /// Adds a refused step of a replica, without its effects.
    fn refused<S: Service>(
        &mut self,
        node: usize,
        step: &TraceStep<Instrumented<S>>,
        source: String,
    ) {
        let received = self.received(node, &step.input);
        let told =
            RunStep { lane: node, action: action(&step.input), received, ..RunStep::default() };
        self.builder.push(told, Frame { source, ..Frame::default() });
    }

    /// Returns the verdict for the complete trace.
    pub fn end<S: Service>(
        mut self,
        trace: &Trace<Instrumented<S>>,
        ended: Result<Summary, Refused>,
    ) -> Recording {
        if let Err(refused) = &ended {
            // A step that violated a property is part of the recording.
            let place = format!("{}:{}", refused.file, refused.line);
            let is_there =
                self.builder.recording().frames.last().is_some_and(|last| last.source == place);
            let boot = trace.boots.iter().find(|boot| boot.file == refused.file);
            let step = boot.and_then(|boot| Some((boot, boot.steps.get(refused.line - 2)?)));
            if let (Some((boot, step)), false) = (step, is_there) {
                let lane = self.owners.partition_point(|owner| *owner < boot.header.owner());
                self.refused(lane, step, place);
            }
        }
        let mut recording = self.builder.finish();
        recording.run.notation = explain::notation(trace.membership().replicas);
        if self.idle > 0 {
            let many = self.idle;
            recording.notes.push(format!("Timer steps without an effect are omitted: {many}."));
        }
        recording.run.model = format!("{} replicas", self.owners.len());
        match ended {
            Ok(summary) => recording.accepted(summary),
            Err(refused) => recording.refused(refused),
        }
        recording.run.explain =
            [recording.reasons.clone(), recording.comparison.describe_rows()].concat();
        recording
    }

    /// Describes the message of an input, if it has one. No step has sent a fragment or a client's request.
    fn received<S: Service>(&mut self, to: usize, input: &TraceInput<S>) -> Option<MessageRef> {
        let TraceInput::Message { from, message } = input else { return None };
        let from = match from {
            Sender::Replica(id) => self.lane_of(*id),
            Sender::FrontEnd(_) => self.clients,
        };
        Some(self.builder.receive(&(from, to, format!("{message:?}")), from, short_debug(message)))
    }

    fn lane_of(&self, id: ReplicaId) -> usize {
        let founder = self.owners.binary_search(&TraceOwner::Founder(id)).unwrap_or(self.clients);
        self.lanes.get(&id).copied().unwrap_or(founder)
    }

    fn sent<S: Service>(
        &mut self,
        from: usize,
        to: Destination,
        message: &Message<S>,
    ) -> SentMessage {
        let to = match to {
            Destination::Replica(id) => self.lane_of(id),
            Destination::FrontEnd(_) | Destination::AnyReplica | Destination::AnyMember => {
                self.clients
            }
        };
        self.builder.send((from, to, format!("{message:?}")), Some(to), short_debug(message))
    }
}

impl Recording {
    fn accepted(&mut self, summary: Summary) {
        self.run.claim = "It is an execution of the model".to_owned();
        self.run.verdict = format!("accepted, in {} steps", summary.steps);
        self.headline = "Accepted: an execution of the model".to_owned();
        if summary.missing.is_empty() {
            self.verdict = Verdict::AsExpected;
            self.run.outcome = Ending::Witnessed;
        } else {
            self.headline += ", but the trace is incomplete";
            self.reasons = summary.missing;
        }
    }

    fn refused(&mut self, refused: Refused) {
        let Refused { file, line, why, details: because, differences, accepted, .. } = refused;
        let refusal = format!("{file}:{line} is refused: {why}");
        let mut reasons = vec![format!("{}.", explain::capitalised(&why))];
        reasons.extend(because);
        reasons.push(format!("{accepted} steps were accepted before it."));
        let row = |d: Difference| (d.what, [short(&d.recorded), short(&d.computed)]);
        let rows = differences.into_iter().map(row).collect();
        self.comparison = Comparison { columns: ["recorded", "computed"], rows };
        self.verdict = Verdict::Unexpected;
        self.headline = format!("Refused: {file}:{line} is not a step of the model");
        self.mark_violated(vec![refusal], reasons);
        self.run.claim = "It is an execution of the model".to_owned();
        self.run.verdict = format!("refused at step {}", self.frames.len());
    }
}

fn action<S: Service>(input: &TraceInput<S>) -> String {
    match input {
        TraceInput::Start { .. } => "starts from its journal".to_owned(),
        TraceInput::Message { from, message } => {
            let from = match from {
                Sender::Replica(id) => short_debug(id),
                Sender::FrontEnd(id) => short_debug(id),
            };
            format!("receives {} from {from}", short_debug(message))
        }
        TraceInput::Timer(Timer::Gossip { to }) => format!("gossips to {to:?}"),
        TraceInput::Timer(timer) => format!("handles the timer {timer:?}"),
        TraceInput::Refused { message, .. } => format!("refuses {}", short_debug(message)),
        TraceInput::GiveUp { queries } => format!("gives up on {}", short_debug(queries)),
        TraceInput::Clock { elapsed_ms } => format!("measures {elapsed_ms} ms"),
        TraceInput::Trim { wanted } => format!("trims its log up to {wanted:?}"),
        TraceInput::DropCommand => "drops its command".to_owned(),
        TraceInput::Copy { from, .. } => format!("receives a copy of {from:?}"),
        TraceInput::Install => "continues with the copy".to_owned(),
    }
}

fn state_view<S: Service>(state: &ManagerState<Instrumented<S>>, format_value: &str) -> Value {
    let value = state.replica.value();
    let hidden = value.order.len().saturating_sub(ORDER_MAX);
    let mut shown =
        live::state_view(state, ROWS_MAX, |record| json!(short_debug(&record.update.op)));
    let before = (hidden > 0).then(|| format!("({hidden} before)"));
    let order = value.order[hidden..].iter().map(short_debug);
    shown["value"] = json!(before.into_iter().chain(order).collect::<Vec<_>>());
    shown["shows"] = json!(short(format_value));
    shown["notes"] = json!([]);
    shown
}

/// The parts of a state view whose changes are worth a line of a diagram.
fn diagram_fields(state_view: &Value) -> Value {
    let ids = |field: &str| -> Value {
        let rows = state_view[field].as_array().into_iter().flatten();
        rows.map(|row| row["id"].clone()).collect()
    };
    let value_ts = &state_view["value_ts"];
    let replica_ts = &state_view["replica_ts"];
    json!({ "value_ts": value_ts, "replica_ts": replica_ts, "log": ids("log"), "queries": ids("queries") })
}

/// In short: long numbers of clients and long texts are cut.
fn short_debug(thing: &impl Debug) -> String {
    short(&format!("{thing:?}"))
}

fn short(text: &str) -> String {
    let mut parts = text.split("fe");
    let mut short = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let digits = part.chars().take_while(char::is_ascii_digit).count();
        let cut = if digits > 8 { digits - 4 } else { 0 };
        short += if cut > 0 { "fe…" } else { "fe" };
        short += &part[cut..];
    }
    match short.char_indices().nth(TEXT_CHARACTERS_MAX) {
        Some((end, _)) => format!("{}…", &short[..end]),
        None => short,
    }
}
