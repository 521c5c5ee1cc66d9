//! A run that was recorded step by step. It can be viewed, but not continued.
//!
//! For scenarios and for traces of real replicas. It contains only data for pages, and no types of the
//! protocol.

use crate::{
    explain,
    render::{Ending, Lane, Run, RunStep},
};
use serde_json::Value;

/// Maximum number of steps to keep. A longer run is truncated, with a note.
pub const STEPS_MAX: usize = 5_000;

/// Maximum number of steps in a diagram, so that it stays readable.
pub const DRAWN_MAX: usize = 99;

/// A run, with the state of every party after each step.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    /// The parties, the steps and the violations.
    pub run: Run,
    /// The initial state of each party, as from [`portrait`](crate::explain::portrait).
    pub starts: Vec<Value>,
    /// The effect of each step.
    pub moments: Vec<Moment>,
    /// The violated properties at the end.
    pub violated: Vec<String>,
    /// The verdict for the whole run.
    pub verdict: Verdict,
    /// A one-line summary; nothing if it is not judged.
    pub headline: String,
    /// The reasons for the verdict, one sentence each.
    pub why: Vec<String>,
    /// The differences between the expected and the actual output.
    pub beside: Beside,
    /// The text of the run.
    pub tale: Vec<String>,
    /// Reasons why the run cannot continue, and omitted parts. One sentence each.
    pub notes: Vec<String>,
    /// The text that is played, if it is a scenario.
    pub scenario: Option<String>,
}

/// The verdict for a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Verdict {
    /// The run was not judged, or not to its end.
    #[default]
    Unchecked,
    /// The result is as expected.
    AsExpected,
    /// A property is violated unexpectedly, or the output differs from the expected one.
    Unexpected,
}

/// Two columns of differences.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Beside {
    /// The headings.
    pub columns: [&'static str; 2],
    /// The place of each difference, and its content in both columns.
    pub rows: Vec<(String, [String; 2])>,
}

impl Beside {
    /// A sentence for each row.
    pub fn sentences(&self) -> Vec<String> {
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
pub struct Moment {
    /// Where the step stands: the line of a scenario, or of a file.
    pub said: String,
    /// The new state of the party that acted, or null if it did not change.
    pub portrait: Value,
    /// The messages in flight; none where that is not known.
    pub flight: Option<Vec<Flying>>,
}

/// A message in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flying {
    /// The identifier of the message in the run.
    pub id: u64,
    /// The kind of the message.
    pub kind: String,
    /// The message and its route.
    pub text: String,
}

impl Recording {
    /// Adds a party. Its lane begins with the run, even if it comes later.
    pub fn join(&mut self, lane: Lane, portrait: Value) {
        self.run.lanes.push(lane);
        self.starts.push(portrait);
    }

    /// Adds a step. Steps beyond [`STEPS_MAX`] are left out.
    pub fn push(&mut self, step: RunStep, moment: Moment) {
        if self.moments.len() < STEPS_MAX {
            self.run.steps.push(step);
            self.moments.push(moment);
        } else if !self.is_cut() {
            self.notes.push(cut());
        }
    }

    /// Returns whether steps were left out.
    pub fn is_cut(&self) -> bool {
        self.notes.contains(&cut())
    }

    /// Records that the last step violated these properties, and why: a sentence each.
    pub fn broken(&mut self, promises: Vec<String>, why: Vec<String>) {
        if self.is_cut() {
            // The violating step is not among the kept ones.
            self.notes.extend(promises.iter().map(|promise| format!("Violated later: {promise}")));
            self.why = why;
            return;
        }
        let first = promises.first().cloned().unwrap_or_default();
        self.run.outcome = Ending::Violated;
        self.run.claim = explain::capitalised(&first);
        self.run.verdict = format!("violated at step {}", self.moments.len());
        if let Some(step) = self.run.steps.last_mut() {
            step.violates = Some(why.first().unwrap_or(&first).clone());
        }
        self.violated = promises;
        self.why = why;
    }

    /// Returns the state of every party after this number of steps.
    pub fn parties(&self, at: usize) -> Vec<&Value> {
        let mut all: Vec<_> = self.starts.iter().collect();
        for (step, moment) in self.run.steps.iter().zip(&self.moments).take(at) {
            if let (false, Some(party)) = (moment.portrait.is_null(), all.get_mut(step.lane)) {
                *party = &moment.portrait;
            }
        }
        all
    }

    /// The run up to there: its last [`DRAWN_MAX`] steps.
    pub fn part(&self, at: usize) -> Run {
        let at = at.min(self.run.steps.len());
        let steps = self.run.steps[at.saturating_sub(DRAWN_MAX)..at].to_vec();
        let whole = at == self.run.steps.len();
        let outcome = if whole { self.run.outcome } else { Ending::Recorded };
        Run { steps, outcome, ..self.run.without_steps() }
    }
}

fn cut() -> String {
    format!("It has more steps than the {STEPS_MAX} that are shown.")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// One of two parties counts its steps.
    fn counting(steps: usize) -> Recording {
        let mut recording = Recording::default();
        for name in ["a", "b"] {
            let name = name.to_owned();
            let kind = crate::render::LaneKind::Manager;
            recording.join(Lane { name, kind, start: Value::Null }, json!(0));
        }
        for count in 1..=steps {
            let step = RunStep { lane: 1, ..RunStep::default() };
            recording.push(step, Moment { portrait: json!(count), ..Moment::default() });
        }
        recording
    }

    #[test]
    fn lanes_show_the_state_after_their_last_step() {
        let mut recording = counting(3);
        recording.push(RunStep::default(), Moment::default());
        assert_eq!(recording.parties(0), [&json!(0), &json!(0)]);
        assert_eq!(recording.parties(2), [&json!(0), &json!(2)]);
        assert_eq!(recording.parties(usize::MAX), [&json!(0), &json!(3)]);
        recording.broken(vec!["it counts".to_owned()], Vec::new());
        assert_eq!((recording.part(3).outcome, recording.part(4).outcome), {
            (Ending::Recorded, Ending::Violated)
        });
    }

    #[test]
    fn long_run_is_truncated_with_a_notice() {
        let mut recording = counting(STEPS_MAX + 2);
        assert_eq!(recording.moments.len(), STEPS_MAX);
        assert_eq!(recording.notes, ["It has more steps than the 5000 that are shown."]);
        assert_eq!(recording.part(STEPS_MAX).steps.len(), DRAWN_MAX);
        recording.broken(vec!["it counts".to_owned()], Vec::new());
        assert_eq!(recording.notes[1], "Violated later: it counts");
        assert_eq!((recording.violated, recording.run.outcome), (vec![], Ending::Recorded));
    }
}
