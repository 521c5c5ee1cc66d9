//! Draws a run of a distributed system, such as a counterexample, as a sequence diagram.
//!
//! A [`Run`] has one *lane* for each participant, and a list of steps that send and receive messages. It
//! becomes a terminal diagram ([`text`]) or a picture ([`svg`]). This crate uses none of the protocol's
//! types.
//!
//! `text.rs` and `canvas.rs` draw for the terminal, and `svg/` draws pictures. Both use `message_paths.rs` to
//! match sends with receipts, and `width.rs` to wrap text. `diff.rs` finds what a step has changed.

mod canvas;
mod diff;
mod message_paths;
mod svg;
mod text;
mod width;

#[cfg(test)]
mod sample;
#[cfg(test)]
mod tests;

pub use diff::diff;
pub use svg::{SvgParts, svg, svg_parts};
pub use text::{TextStyle, text};

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
};

use serde::Serialize;
use serde_json::Value;

/// One run: the participants, the steps in their order, and the result.
///
/// Strings can have any content, also from the network. Every renderer escapes or replaces characters that
/// its format does not allow. Invalid indices are not drawn.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct Run {
    /// A headline, such as "a replica forgets an acknowledged update".
    pub title: String,
    /// The model, or the deployment, that the run belongs to, with its bounds.
    pub model: String,
    /// The property in words.
    pub claim: String,
    /// The result in a few words: "violated at step 7".
    pub verdict: String,
    /// The kind of result.
    pub outcome: RunOutcome,
    /// The explanation in sentences, such as the two operations that conflict.
    pub explain: Vec<String>,
    /// The participants, from left to right.
    pub lanes: Vec<Lane>,
    /// The steps, in their order. Step 1 of the pictures is the first one that is not a
    /// [`StepKind::Start`].
    pub steps: Vec<RunStep>,
    /// The identifiers of the messages that are still in flight after the last step. Any other message that
    /// no step receives has left the network.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub in_flight: BTreeSet<u64>,
    /// The steps from this index on repeat forever (the lasso of a liveness counterexample).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repeats_from: Option<usize>,
    /// The legend for abbreviations, or an empty text if there are none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub notation: String,
    /// The command that replays the run.
    pub replay: String,
}

/// The kind of result. It only affects the emphasis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RunOutcome {
    /// A counterexample: the claim does not hold.
    Violated,
    /// A witness: the claim says that this can happen, and it did.
    Witnessed,
    /// A recording that nobody has checked.
    #[default]
    Recorded,
}

/// One participant and its lifeline.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Lane {
    /// A short name, such as `rm0`; unique in the run.
    pub name: String,
    /// The kind of participant, which determines its colour and its place in the legend.
    pub kind: LaneKind,
    /// The whole state before the first step.
    pub start: Value,
}

/// The kind of a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum LaneKind {
    /// A replica.
    Manager,
    /// A client.
    FrontEnd,
    /// Anything else, such as the network or a clock.
    Other,
}

/// One thing that happened, at one participant.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct RunStep {
    /// Index of the participant. For [`StepKind::Loss`], of the one that will not get the message.
    pub lane: usize,
    /// The action, with the participant as the subject: "receives update fe0#1 from fe0".
    pub action: String,
    /// Whether the participant acted or was acted upon.
    pub kind: StepKind,
    /// The message that this step received.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub received: Option<MessageRef>,
    /// The messages that this step sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sent: Vec<SentMessage>,
    /// The changes in the participant's state; see [`diff`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<Change>,
    /// The participant's whole state afterwards; null when it is not known, or did not change.
    pub state: Value,
    /// How the claim is violated here, in words.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub violates: Option<String>,
    /// True if the step belongs to the *fair continuation*: the fault-free end of a liveness counterexample.
    pub fair: bool,
}

/// Whether a participant acted or was acted upon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum StepKind {
    /// The participant followed its program.
    #[default]
    Action,
    /// An initial action of the participant. It is not counted.
    Start,
    /// The participant suffered a fault: it crashed, its clock jumped, its link was cut.
    Fault,
    /// The network lost the message in `received`; no participant acted.
    Loss,
}

/// A message as its receiver sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MessageRef {
    /// The `id` of the [`SentMessage`]. The latest earlier step that sent it is its origin.
    pub id: u64,
    /// The text of the message. It is used only if no step of the run sent the message.
    pub label: String,
    /// The sender, if no step of the run sent the message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<usize>,
}

/// A message as its sender sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SentMessage {
    /// The identifier of the message in the run. A duplicated message is received twice, and one that is
    /// still in flight at the end is never received.
    pub id: u64,
    /// Index of the addressee; `None` when any participant may take it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<usize>,
    /// The message in a few words: `gossip [0,0]..[1,0] +1`.
    pub label: String,
}

/// One difference between two states.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Change {
    /// The path of the changed field, such as `value_ts` or `timestamp_table[1]`.
    pub path: String,
    /// The readable name, if it differs: "value timestamp".
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The previous content, if any.
    pub before: Option<String>,
    /// The new content, if any.
    pub after: Option<String>,
}

impl Change {
    /// Returns the readable name of the changed field.
    fn display_name(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.path)
    }
}

impl Run {
    /// Whether the run refutes its claim.
    pub fn is_counterexample(&self) -> bool {
        self.outcome == RunOutcome::Violated
            || self.steps.iter().any(|step| step.violates.is_some())
    }

    /// The name of a lane, or `?` when there is no such lane.
    fn lane_name(&self, lane: usize) -> &str {
        self.lanes.get(lane).map_or("?", |lane| &lane.name)
    }

    /// Returns the displayed number of the step at `index`. Initial steps have the number 0.
    pub fn step_number(&self, index: usize) -> usize {
        let starts = self.steps.iter().take_while(|step| step.kind == StepKind::Start).count();
        (index + 1).saturating_sub(starts)
    }

    /// Returns a caption if this step begins the fault-free part or the loop of a liveness counterexample.
    fn part_beginning_at(&self, index: usize) -> Option<String> {
        if self.repeats_from == Some(index) {
            let first = self.step_number(index);
            let last = self.step_number(self.steps.len() - 1);
            return Some(if first == last {
                format!("step {first} repeats forever")
            } else {
                format!("steps {first} to {last} repeat forever")
            });
        }

        let begins = self.steps[index].fair && (index == 0 || !self.steps[index - 1].fair);
        let caption = match self.steps[index].kind {
            StepKind::Loss => {
                "no more faults: messages in flight are lost, and all later ones arrive unless every \
                 receiver \
                 ignores them"
            }
            _ => "no more faults: from here on, every message arrives and nothing crashes",
        };
        begins.then(|| caption.to_owned())
    }
}

/// Writes the run as `STEM.txt`, `STEM.svg` and `STEM.json`.
///
/// Creates `dir` when it is missing and overwrites files of the same names. Returns the paths in
/// that order. `stem` is used as it is: the caller keeps path separators out of it.
pub fn write_all(dir: &Path, stem: &str, run: &Run) -> io::Result<Vec<PathBuf>> {
    fs::create_dir_all(dir)?;
    let write = |format| {
        let path = dir.join(format!("{stem}.{format}"));
        fs::write(&path, file(run, format).unwrap_or_default())?;
        Ok(path)
    };
    FORMATS.into_iter().map(write).collect()
}

/// The formats of [`file`](fn@file), which are also the endings of the files' names.
pub const FORMATS: [&str; 3] = ["txt", "svg", "json"];

/// Returns the run as a file in one of the [`FORMATS`], or nothing for another format.
pub fn file(run: &Run, format: &str) -> Option<String> {
    Some(match format {
        "txt" => text(run, &TextStyle::plain(100)),
        "svg" => svg(run),
        "json" => format!("{:#}\n", serde_json::json!(run)),
        _ => return None,
    })
}
