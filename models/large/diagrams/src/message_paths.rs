//! Connects sent messages with received ones, so that diagrams can draw arrows.
//!
//! Steps and lanes (participants) are named by their indices in the [`Run`].

use crate::{LaneKind, Run, StepKind};

/// The life of one message: the step that sent it, and the steps in which it was received or lost.
#[derive(Clone, Debug, PartialEq)]
pub struct MessagePath {
    /// The message.
    pub label: String,
    /// The lane that sent it, if known.
    pub from: Option<usize>,
    /// The step that sent it; `None` when it was sent before the run.
    pub sent_at: Option<usize>,
    /// The addressee, if it has one.
    pub to: Option<usize>,
    /// The steps in which it was received or lost, in order. A duplicated message has several, and a message
    /// that is still in flight at the end has none.
    pub ends: Vec<usize>,
    /// Whether it can still arrive after the last step.
    pub is_in_flight: bool,
}

/// Returns all messages of the run in the order of sending. A message that was sent before the run is sorted
/// by its arrival instead.
pub fn message_paths(run: &Run) -> Vec<MessagePath> {
    let mut message_paths: Vec<MessagePath> = Vec::new();
    let mut ids: Vec<u64> = Vec::new();
    for (index, step) in run.steps.iter().enumerate() {
        if let Some(received) = &step.received {
            // Match the latest message with this id, because a retransmission may reuse the id.
            match ids.iter().rposition(|id| *id == received.id) {
                Some(message_path) => message_paths[message_path].ends.push(index),
                None => {
                    ids.push(received.id);
                    message_paths.push(MessagePath {
                        label: received.label.clone(),
                        from: received.from.filter(|lane| *lane < run.lanes.len()),
                        sent_at: None,
                        to: Some(step.lane),
                        ends: vec![index],
                        is_in_flight: false,
                    });
                }
            }
        }

        for sent in &step.sent {
            ids.push(sent.id);
            message_paths.push(MessagePath {
                label: sent.label.clone(),
                from: Some(step.lane).filter(|lane| *lane < run.lanes.len()),
                sent_at: Some(index),
                to: sent.to.filter(|lane| *lane < run.lanes.len()),
                ends: Vec::new(),
                is_in_flight: run.in_flight.contains(&sent.id),
            });
        }
    }
    message_paths
}

impl MessagePath {
    /// Returns the lane where the message last arrived or was lost, or else that of its addressee, if known.
    pub fn destination(&self, run: &Run) -> Option<usize> {
        let last = self.ends.last().map(|end| run.steps[*end].lane).or(self.to);
        last.filter(|lane| *lane < run.lanes.len())
    }

    /// Returns whether the arrow points to the right, or `None` if it does not lead to another lane.
    pub fn points_right(&self, run: &Run) -> Option<bool> {
        let from = self.from?;
        match self.destination(run) {
            Some(to) if to == from => None,
            Some(to) => Some(to > from),
            // The receiver is unknown, so point to the right if there is a lane on that side.
            None if from + 1 < run.lanes.len() => Some(true),
            None => (from > 0).then_some(false),
        }
    }

    /// Describes what became of the message, such as "received at step 4", "lost at step 5" or "in flight".
    pub fn describe_end(&self, run: &Run) -> String {
        let (lost, delivered): (Vec<_>, Vec<_>) =
            self.ends.iter().partition(|end| run.steps[**end].kind == StepKind::Loss);
        let events =
            [("received", delivered), ("lost", lost)].into_iter().filter(|(_, at)| !at.is_empty());
        let events: Vec<_> =
            events.map(|(what, at)| format!("{what} at {}", format_steps(run, &at))).collect();

        // A run records receipts only for replicas and clients, so a message to another lane may have
        // arrived.
        let to = self.to.and_then(|to| run.lanes.get(to));
        if !events.is_empty() {
            events.join(", ")
        } else if self.is_in_flight {
            "in flight".to_owned()
        } else if to.is_some_and(|lane| lane.kind == LaneKind::Other) {
            "its fate is not recorded".to_owned()
        } else {
            "does not arrive".to_owned()
        }
    }
}

/// Formats a list of steps: "step 4" or "steps 1, 2 and 5".
fn format_steps(run: &Run, steps: &[usize]) -> String {
    let numbers: Vec<_> = steps.iter().map(|step| run.step_number(*step).to_string()).collect();
    match numbers.split_last() {
        Some((last, before)) if !before.is_empty() => {
            format!("steps {} and {last}", before.join(", "))
        }
        _ => format!("step {}", numbers.concat()),
    }
}
