//! Explains a mistake that a node has made in one step. The node remembers it as a bit of [`violation`].
//!
//! The explanation names the step, the mistake, the messages that the node has sent, and its state before and
//! after. The guarantees that a student meets first have a shorter one.

use super::facts;
use crate::counterexample::{
    ModelState, describe::describe_violations, describe_action, label, steps::only_receiver,
};
use chinwag_model_catalogue::{
    application::{Tags, name, names},
    model_checker::{PathStep, System as _},
    node::{Dependencies, ModelClientState, ModelReplicaState, NodeState, violation},
    system::System,
};

/// Explains the last of these steps in which a node has set the bit, or else the node that has it at `start`.
pub fn explain(
    system: &System,
    start: &ModelState,
    steps: &[PathStep<System>],
    bit: u64,
) -> Vec<String> {
    let has_bit = |state: &ModelState, node: usize| violations(&state.locals[node]) & bit != 0;
    for step in steps.iter().rev() {
        let has_set_bit =
            |node: &usize| has_bit(&step.after, *node) && !has_bit(&step.before, *node);
        if let Some(node) = (0..system.nodes()).find(has_set_bit) {
            return explain_step(system, step, node, bit);
        }
    }

    let node = (0..system.nodes()).find(|node| has_bit(start, *node));
    let node = node.expect("a bit that no step has set was set at the start");
    let local = &start.locals[node];
    vec![
        format!("When {} starts, it {}.", system.node_name(node), mistake(local, bit)),
        format!("It then {}.", facts::sentence(&facts::for_step_property(node, local, bit))),
    ]
}

fn explain_step(system: &System, step: &PathStep<System>, node: usize, bit: u64) -> Vec<String> {
    let name = system.node_name(node);
    let before = &step.before.locals[node];
    let after = &step.after.locals[node];
    if let Some(sentence) = short_explanation(&name, before, after, bit) {
        return vec![sentence];
    }

    let (_, action, sends) = describe_action(system, &step.action, &step.before);
    let sends = sends.iter().map(|(to, message)| {
        let to = only_receiver(*to).map_or("any replica".to_owned(), |to| system.node_name(to));
        format!("sends {} to {to}", label(message))
    });
    let mut effects: Vec<_> = sends.collect();
    if effects.is_empty() {
        effects.push("sends nothing".to_owned());
    }

    let old = facts::for_step_property(node, before, bit);
    let mut new = facts::for_step_property(node, after, bit);
    new.retain(|fact| !old.contains(fact));

    let mut sentences = vec![
        format!("When {name} {action}, it {}.", mistake(after, bit)),
        format!("Before this step, {name} {}.", facts::sentence(&old)),
        format!("In this step, it {}.", facts::sentence(&effects)),
    ];
    if !new.is_empty() {
        sentences.push(format!("Afterwards, it {}.", facts::sentence(&new)));
    }
    sentences
}

fn violations(local: &NodeState) -> u64 {
    match local {
        NodeState::Replica(replica) => replica.violations,
        NodeState::Client(client) => client.violations,
    }
}

/// Returns what a node did wrong, to continue a sentence that begins with its name.
fn mistake(local: &NodeState, bit: u64) -> String {
    let noted = match local {
        NodeState::Replica(replica) => replica.mistakes.get(&bit).map(ToString::to_string),
        NodeState::Client(client) if bit == violation::PANIC => {
            client.panic.as_ref().map(|message| format!("panics: {message}"))
        }
        NodeState::Client(_) => None,
    };
    noted.unwrap_or_else(|| describe_violations(bit).concat())
}

fn short_explanation(
    name: &str,
    before: &NodeState,
    after: &NodeState,
    bit: u64,
) -> Option<String> {
    match (before, after) {
        (NodeState::Client(before), NodeState::Client(after)) => {
            let missing = |past, relation| missing_from_answer(name, before, after, past, relation);
            match bit {
                violation::OWN_WRITES => missing(|past| past.own, "had written"),
                violation::MONOTONIC_READS => missing(|past| past.read, "had read"),
                violation::CLIENT_MESSAGE => missing(|past| past.told, "had heard of"),
                violation::FRESH => stale_answer(name, before, after),
                _ => None,
            }
        }
        (NodeState::Replica(before), NodeState::Replica(after)) => match bit {
            violation::LATE_DUPLICATE => late_duplicate(name, before, after),
            violation::DURABLE => Some(format!(
                "{name} sent a message that claims more than its disk has: {:?} on disk, {:?} in memory.",
                after.disk.replica_ts(),
                after.state.durable.replica_ts()
            )),
            _ => None,
        },
        _ => None,
    }
}

/// Names the updates that an answer lacks. `past` selects those that it must contain, and `relation` says
/// why, such as "had read".
fn missing_from_answer(
    client: &str,
    before: &ModelClientState,
    after: &ModelClientState,
    past: fn(&Dependencies) -> Tags,
    relation: &str,
) -> Option<String> {
    let seen = after.last_answer.as_ref()?;
    let shown = &seen.answer.order;
    let missing = past(&before.required?).difference(Tags::from_slice(shown));

    let shown = if shown.is_empty() { "nothing".to_owned() } else { names(shown) };
    Some(format!(
        "{client} {relation} {missing} before this query, but the answer contains {shown}, at {:?}: \
         {missing} is missing.",
        seen.ts,
    ))
}

fn stale_answer(
    client: &str,
    before: &ModelClientState,
    after: &ModelClientState,
) -> Option<String> {
    let seen = after.last_answer.as_ref()?;
    let mut requests = before.state.in_flight.iter();
    let (_, query) = requests.find(|(number, _)| !after.state.in_flight.contains_key(number))?;

    let answer = names(&seen.answer.order);
    Some(format!(
        "{client} has seen {:?}, but got the answer {answer} at {:?}.",
        query.prev, seen.ts
    ))
}

fn late_duplicate(
    replica: &str,
    before: &ModelReplicaState,
    after: &ModelReplicaState,
) -> Option<String> {
    let mut new = after.records().filter(|record| !before.received.contains_key(&record.key()));
    let record = new.find(|record| before.forgotten.contains(&record.update.id))?;

    Some(format!(
        "{replica} had removed the identifier {:?} of update {}, and accepts a late duplicate as a new \
         update: {:?} {:?}. Its order is now {}.",
        record.update.id,
        name(record.update.op.tag),
        record.key(),
        record.ts,
        names(after.order())
    ))
}
