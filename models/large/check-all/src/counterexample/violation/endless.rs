//! Explains a run that never ends: what each node keeps doing, and where the replicas are stuck.

use super::facts;
use crate::counterexample::ModelState;
use chinwag_diagrams::{Run, RunStep};
use chinwag_model_catalogue::node::NodeState;

/// The number of final steps that stand for a run which never repeats a state.
const LAST_STEPS: usize = 8;

/// Maximum number of different messages that are listed for one node.
const MESSAGES_MAX: usize = 3;

/// Explains an endless run whose last state is `end`.
pub fn explain(run: &Run, end: &ModelState) -> Vec<String> {
    let first = run.repeats_from.unwrap_or(run.steps.len().saturating_sub(LAST_STEPS));
    let mut sentences = Vec::new();
    for (index, lane) in run.lanes.iter().enumerate() {
        let steps: Vec<_> = run.steps[first..].iter().filter(|step| step.lane == index).collect();
        sentences
            .extend(activity(run, &steps).map(|activity| format!("{} {activity}.", lane.name)));
    }

    for (node, (lane, local)) in run.lanes.iter().zip(&end.locals).enumerate() {
        if let NodeState::Replica(replica) = local {
            let facts = facts::sentence(&facts::progress(node, replica));
            sentences.push(format!("In the end, {} {facts}.", lane.name));
        }
    }
    sentences
}

/// Describes what a node does in these steps, or returns `None` if it only receives messages.
fn activity(run: &Run, steps: &[&RunStep]) -> Option<String> {
    let mut messages = Vec::new();
    for sent in steps.iter().flat_map(|step| &step.sent) {
        let to = sent.to.map_or("any replica", |lane| &run.lanes[lane].name);
        let message = format!("{} to {to}", sent.label);
        if !messages.contains(&message) && messages.len() < MESSAGES_MAX {
            messages.push(message);
        }
    }

    // Without a repeated state, the model checker has only given up after many steps.
    let repeats = run.repeats_from.is_some();
    if messages.is_empty() {
        let own = steps.iter().find(|step| step.received.is_none())?;
        return Some(format!("{} again and again", own.action));
    }
    let verb = if repeats { "will never stop sending" } else { "is still sending" };
    Some(format!("{verb} {}", facts::sentence(&messages)))
}
