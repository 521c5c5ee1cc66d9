//! A run that was recorded step by step, and its builder. It can be viewed, but not continued.
//!
//! Paths of models and scenarios both use `RunBuilder`. They supply the texts,
//! because this module knows no types of the protocol.

use crate::explain;
use chinwag_render::{Ending, Lane, MessageRef, Run, RunStep, SentMessage, StepKind};
use serde_json::Value;
use std::{collections::HashMap, hash::Hash};

/// Maximum number of steps to keep. A longer run is truncated, with a note.
pub const STEPS_MAX: usize = 5_000;

/// Maximum number of steps in a diagram, so that it stays readable.
pub const DIAGRAM_STEPS_MAX: usize = 99;

/// A run, with the state of every node after each step.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    /// The nodes, the steps and the violations.
    pub run: Run,
    /// The initial state of each node, as from [`state_view`](crate::explain::state_view).
    pub starts: Vec<Value>,
    /// The effect of each step.
    pub frames: Vec<Frame>,
    /// The violated properties at the end.
    pub violated: Vec<String>,
    /// The verdict for the whole run.
    pub verdict: Verdict,
    /// A one-line summary; nothing if it is not checked.
    pub headline: String,
    /// The reasons for the verdict, one sentence each.
    pub reasons: Vec<String>,
    /// The differences between the expected and the actual output.
    pub comparison: Comparison,
    /// The text of the run.
    pub description: Vec<String>,
    /// Reasons why the run cannot continue, and omitted parts. One sentence each.
    pub notes: Vec<String>,
    /// The text that is played, if it is a scenario.
    pub scenario: Option<String>,
}

/// The verdict for a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// The run was not checked, or not to its end.
    #[default]
    Unchecked,
    /// The result is as expected.
    AsExpected,
    /// A property is violated unexpectedly, or the output differs from the expected one.
    Unexpected,
}

/// Two columns of differences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Comparison {
    /// The headings.
    pub columns: [&'static str; 2],
    /// The place of each difference, and its content in both columns.
    pub rows: Vec<(String, [String; 2])>,
}

impl Comparison {
    /// A sentence for each row.
    pub fn describe_rows(&self) -> Vec<String> {
        let [one, other] = self.columns;
        let row = |(what, [a, b]): &(String, [String; 2])| {
            let [a, b] = [a, b].map(|text| if text.is_empty() { "nothing" } else { text.trim() });
            format!("{what}: {one}: {a}; {other}: {b}.")
        };
        self.rows.iter().map(row).collect()
    }
}

/// The effect of a step.
#[derive(Clone, Debug, Default)]
pub struct Frame {
    /// The line of the scenario that causes the step.
    pub source: String,
    /// The new state of the node that acted, or null if it did not change.
    pub state_view: Value,
    /// The messages in flight. Only scenarios have them.
    pub in_flight: Vec<InFlightMessage>,
}

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InFlightMessage {
    /// The identifier of the message in the run.
    pub id: u64,
    /// The kind of the message.
    pub kind: String,
    /// The message and its route.
    pub text: String,
}

impl Recording {
    /// Returns whether steps were left out.
    pub fn is_truncated(&self) -> bool {
        self.notes.contains(&truncation_note())
    }

    /// Records that the last step violated these properties, and why: a sentence each.
    pub fn mark_violated(&mut self, invariants: Vec<String>, reason: Vec<String>) {
        if self.is_truncated() {
            // The violating step is not among the kept ones.
            self.notes
                .extend(invariants.iter().map(|invariant| format!("Violated later: {invariant}")));
            self.reasons = reason;
            return;
        }
        let first = invariants.first().cloned().unwrap_or_default();
        self.run.outcome = Ending::Violated;
        self.run.claim = explain::capitalised(&first);
        self.run.verdict = format!("violated at step {}", self.frames.len());
        if let Some(step) = self.run.steps.last_mut() {
            step.violates = Some(reason.first().unwrap_or(&first).clone());
        }
        self.violated = invariants;
        self.reasons = reason;
    }

    /// Returns the state of every node after this number of steps.
    pub fn nodes(&self, at: usize) -> Vec<&Value> {
        let mut all: Vec<_> = self.starts.iter().collect();
        for (step, moment) in self.run.steps.iter().zip(&self.frames).take(at) {
            if let (false, Some(node)) = (moment.state_view.is_null(), all.get_mut(step.lane)) {
                *node = &moment.state_view;
            }
        }
        all
    }

    /// The run up to there: its last [`DIAGRAM_STEPS_MAX`] steps.
    pub fn excerpt(&self, at: usize) -> Run {
        let at = at.min(self.run.steps.len());
        let steps = self.run.steps[at.saturating_sub(DIAGRAM_STEPS_MAX)..at].to_vec();
        let whole = at == self.run.steps.len();
        let outcome = if whole { self.run.outcome } else { Ending::Recorded };
        Run { steps, outcome, ..self.run.without_steps() }
    }
}

/// Builds a [`Recording`], and connects each received message with the step that sent it. A key of type `K`
/// identifies a message.
#[derive(Debug)]
pub(crate) struct RunBuilder<K> {
    recording: Recording,
    /// Whether steps beyond [`STEPS_MAX`] are left out.
    truncates: bool,
    /// The identifier of the latest sent message with each key.
    ids: HashMap<K, u64>,
    last_id: u64,
}

impl<K: Eq + Hash> RunBuilder<K> {
    /// Creates a builder that keeps the first [`STEPS_MAX`] steps.
    pub fn truncating() -> Self {
        Self { truncates: true, ..Self::complete() }
    }

    /// Creates a builder that keeps every step.
    pub fn complete() -> Self {
        Self { recording: Recording::default(), truncates: false, ids: HashMap::new(), last_id: 0 }
    }

    /// Adds a node with its initial state. Its lane begins with the run, even if the node starts later.
    pub fn add_lane(&mut self, lane: Lane, state_view: Value) {
        self.recording.run.lanes.push(lane);
        self.recording.starts.push(state_view);
    }

    /// Describes a message for the step that sends it. `to` is the receiver's lane, if only one is possible.
    pub fn send(&mut self, key: K, to: Option<usize>, label: String) -> SentMessage {
        self.last_id += 1;
        self.ids.insert(key, self.last_id);
        SentMessage { id: self.last_id, to, label }
    }

    /// Describes a message for the step that receives it. If no step has sent it, it is drawn as coming
    /// from the lane `from`.
    pub fn receive(&mut self, key: &K, from: usize, label: String) -> MessageRef {
        let id = self.ids.get(key).copied().unwrap_or_else(|| {
            self.last_id += 1;
            self.last_id
        });
        MessageRef { id, label, from: Some(from) }
    }

    /// Describes the step in which the network loses a message on its way between these lanes.
    pub fn lose(&mut self, key: &K, from: usize, to: usize, label: String) -> RunStep {
        let action = format!("The network loses {label}");
        let received = Some(self.receive(key, from, label));
        RunStep { lane: to, action, kind: StepKind::Loss, received, ..RunStep::default() }
    }

    /// Adds a step.
    pub fn push(&mut self, step: RunStep, moment: Frame) {
        if !self.truncates || self.recording.frames.len() < STEPS_MAX {
            self.recording.run.steps.push(step);
            self.recording.frames.push(moment);
        } else if !self.recording.is_truncated() {
            self.recording.notes.push(truncation_note());
        }
    }

    /// Returns the run so far.
    pub fn recording(&self) -> &Recording {
        &self.recording
    }

    /// Returns the run, still without a verdict.
    pub fn finish(self) -> Recording {
        self.recording
    }
}

fn truncation_note() -> String {
    format!("It has more steps than the {STEPS_MAX} that are shown.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// One of two nodes counts its steps.
    fn counting(steps: usize) -> RunBuilder<&'static str> {
        let mut builder = RunBuilder::truncating();
        for name in ["a", "b"] {
            let name = name.to_owned();
            let kind = chinwag_render::LaneKind::Manager;
            builder.add_lane(Lane { name, kind, start: Value::Null }, json!(0));
        }
        for count in 1..=steps {
            let step = RunStep { lane: 1, ..RunStep::default() };
            builder.push(step, Frame { state_view: json!(count), ..Frame::default() });
        }
        builder
    }

    #[test]
    fn lanes_show_the_state_after_their_last_step() {
        let mut builder = counting(3);
        builder.push(RunStep::default(), Frame::default());
        let mut recording = builder.finish();
        assert_eq!(recording.nodes(0), [&json!(0), &json!(0)]);
        assert_eq!(recording.nodes(2), [&json!(0), &json!(2)]);
        assert_eq!(recording.nodes(usize::MAX), [&json!(0), &json!(3)]);
        recording.mark_violated(vec!["it counts".to_owned()], Vec::new());
        assert_eq!((recording.excerpt(3).outcome, recording.excerpt(4).outcome), {
            (Ending::Recorded, Ending::Violated)
        });
    }

    #[test]
    fn long_run_is_truncated_with_a_notice() {
        let mut recording = counting(STEPS_MAX + 2).finish();
        assert_eq!(recording.frames.len(), STEPS_MAX);
        assert_eq!(recording.notes, ["It has more steps than the 5000 that are shown."]);
        assert_eq!(recording.excerpt(STEPS_MAX).steps.len(), DIAGRAM_STEPS_MAX);
        recording.mark_violated(vec!["it counts".to_owned()], Vec::new());
        assert_eq!(recording.notes[1], "Violated later: it counts");
        assert_eq!((recording.violated, recording.run.outcome), (vec![], Ending::Recorded));
    }
}
