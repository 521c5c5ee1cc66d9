//! Explains in words why a property is violated: which operation, at which node, and what was expected.
//!
//! A model identifies each update by a *tag*, shown as a letter. A [`View`] holds the states of all nodes.
//!
//! Only the properties that a student is likely to meet have an explanation. For the others, the diagram
//! shows just the name of the property and the fields that each step changed.
//!
//! This file explains the guarantees that clients see, `timestamps.rs` the replicas' internal invariants, and
//! `final_states.rs` liveness.

mod final_states;
mod timestamps;

use super::{capitalised, describe::applied_order};
use chinwag_model_catalogue::{
    application::{TAGS_MAX, Tag, Tags, name, names},
    node::{Dependencies, ModelClientState, ModelReplicaState, violation},
    properties::{fields, store},
    view::View,
};

/// Explains why a property is violated in `view`, the state after a step from `previous`. `busy_nodes` lists
/// the nodes that never stop sending.
pub fn explain_violation(
    property_name: &str,
    previous: &View<'_>,
    view: &View<'_>,
    busy_nodes: impl FnOnce() -> Vec<String>,
) -> Vec<String> {
    let mut found = match property_name {
        "updates are applied in causal order" => causal_order_violations(view),
        "updates are applied after everything their clients had seen" => applied_too_early(
            view,
            |c| c.own.union(c.read).union(c.told),
            "had written, read or heard of",
        ),
        "monotonic writes" => applied_too_early(view, |c| c.own, "had written"),
        "writes follow reads" => applied_too_early(view, |c| c.read, "had read"),
        "read your writes" => missing_from_answer(previous, view, |c| c.own, "had written"),
        "monotonic reads" => missing_from_answer(previous, view, |c| c.read, "had read"),
        "a client sees updates that other clients told it about" => {
            missing_from_answer(previous, view, |c| c.told, "had heard of")
        }
        "a read reflects everything its session has seen" => stale_answer(previous, view),
        "an update is applied at most once" => applied_twice(view),
        "no update is mistaken for another" => lost_updates(view),
        "replicas with equal updates give equal answers" => different_answers(view),
        "values have the properties of their service" | "no balance is ever negative" => {
            service_properties(view)
        }
        "the value contains exactly the updates that its timestamp covers" => {
            timestamps::value_and_ts(view)
        }
        "replicas with equal timestamps have equal values" => timestamps::equal_timestamps(view),
        "a replica never overestimates the data of a peer" => timestamps::overestimates(view),
        "a log record is discarded only after every replica has it" => {
            timestamps::discarded_early(view)
        }
        "a log record is discarded only after it is applied" => {
            timestamps::discarded_unapplied(view)
        }
        "timestamps are unique" => timestamps::duplicate_timestamps(view),
        "the journal reproduces the replica" => timestamps::journals(view),
        "nothing is sent before it is durable" => timestamps::not_durable(view),
        "a late duplicate is never applied again" => {
            timestamps::late_duplicate_applied(previous, view)
        }
        "a late duplicate is never recorded again" => timestamps::late_duplicate_recorded(view),
        "the log has no gaps" => timestamps::log_gaps(view),
        "nothing stays blocked once its dependencies are met" => {
            final_states::blocked_requests(view)
        }
        "idle replicas are equal" => final_states::unequal(view),
        "every update is eventually applied everywhere" => final_states::not_applied(view),
        "every query is eventually answered"
        | "a quorum makes progress while a minority stays down" => final_states::not_answered(view),
        "logs are eventually empty" => final_states::remaining_records(view),
        "the executed operation table eventually holds only unacknowledged updates" => {
            final_states::remaining_identifiers(view)
        }
        "gossip terminates" => final_states::busy_nodes(&busy_nodes()),
        // These properties describe their violations themselves.
        "each durable field agrees with the records" => fields::wrong_fields(view),
        "each durable field ends within its bound" => fields::large_fields(view),
        "nothing expires early" => store::early_expiries(view),
        _ => Vec::new(),
    };

    found.extend(failures(view));
    // Two pairs of replicas can yield the same explanation.
    found.dedup();
    if found.is_empty() {
        vec![format!("{}: this does not hold here.", capitalised(property_name))]
    } else {
        found
    }
}

/// Describes panics and failed *trials*, in which the model tries an operation on a clone of a replica.
fn failures(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, replica) in view.every_replica() {
        let Some(failure) = &replica.failure else { continue };
        if replica.violations & violation::PANIC == 0 {
            found.push(format!("In a trial on a copy, {id:?} {failure}."));
        } else {
            found.push(format!("{id:?} panicked: {failure}."));
        }
    }

    for (id, client) in view.clients.iter().enumerate() {
        found.extend(client.panic.as_ref().map(|panic| format!("fe{id} panicked: {panic}.")));
    }
    found
}

fn causal_order_violations(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((id, a), (other, b)) in view.replica_pairs() {
        for (at, tag) in a.order().iter().enumerate() {
            let applied: Tags = a.order()[..at].iter().copied().collect();
            for record in a.records().filter(|r| r.update.op.tag == *tag) {
                let past = a.records().chain(b.records());
                let missing = past.filter(|r| record.update.prev.covers(&r.ts));
                for missing in missing.filter(|r| !applied.contains(r.update.op.tag)) {
                    found.push(format!(
                        "{id:?} applied {} (after {:?}), whose dependencies include {} ({:?} {:?}), before \
                         it applied that update. {id:?} has applied {}, {other:?} has applied {}.",
                        name(*tag),
                        record.update.prev,
                        name(missing.update.op.tag),
                        missing.key(),
                        missing.ts,
                        applied_order(a),
                        applied_order(b),
                    ));
                }
            }
        }
    }
    first_two(found)
}

/// Finds updates that a replica applied before their client's dependencies. `past` selects the kind of
/// dependency, and `relation` names it in the text, such as "had read".
fn applied_too_early(
    view: &View<'_>,
    past: fn(&Dependencies) -> Tags,
    relation: &str,
) -> Vec<String> {
    let mut found = Vec::new();
    for (client, id, node) in view.client_replica_pairs() {
        for cause in &client.dependencies {
            let applied = node.order();
            let Some(at) = applied.iter().position(|tag| *tag == cause.tag) else { continue };
            let before: Tags = applied[..at].iter().copied().collect();
            let missing = difference(past(cause), before);

            if missing != Tags::default() {
                found.push(format!(
                    "{id:?} applied {} before {missing:?} (its order is {}), but the client that wrote \
                     {} {relation} {missing:?} already.",
                    name(cause.tag),
                    applied_order(node),
                    name(cause.tag),
                ));
            }
        }
    }
    first_two(found)
}

/// Compares the answer in the last step with the updates that it must contain.
fn missing_from_answer(
    previous: &View<'_>,
    view: &View<'_>,
    past: fn(&Dependencies) -> Tags,
    relation: &str,
) -> Vec<String> {
    let answer = |(id, before, now): (usize, &ModelClientState, &ModelClientState)| {
        let required = before.required?;
        let seen = now.last_answer.as_ref()?;
        let missing = difference(past(&required), seen.answer.order.iter().copied().collect());

        (now.violations != before.violations && missing != Tags::default()).then(|| {
            let missing = letters(missing);
            let shown = &seen.answer.order;
            let shown = if shown.is_empty() { "nothing".to_owned() } else { names(shown) };
            format!(
                "fe{id} {relation} {missing} before this query, but the answer contains {shown}, at {:?}: \
                 {missing} is missing.",
                seen.ts,
            )
        })
    };
    clients(previous, view).filter_map(answer).collect()
}

/// Finds an answer in the last step that is older than what its session had already seen.
fn stale_answer(previous: &View<'_>, view: &View<'_>) -> Vec<String> {
    let answer = |(id, before, now): (usize, &ModelClientState, &ModelClientState)| {
        if now.violations == before.violations {
            return None;
        }

        let seen = now.last_answer.as_ref()?;
        let mut asked = before.state.in_flight.values();
        let asked = asked.find(|r| !seen.ts.covers(&r.prev))?;
        Some(format!(
            "fe{id} has seen {:?}, but got the answer {} at {:?}.",
            asked.prev,
            names(&seen.answer.order),
            seen.ts
        ))
    };
    clients(previous, view).filter_map(answer).collect()
}

/// Returns each client's index, and its states before and after the last step.
fn clients<'v>(
    previous: &'v View<'_>,
    view: &'v View<'_>,
) -> impl Iterator<Item = (usize, &'v ModelClientState, &'v ModelClientState)> {
    let pairs = previous.clients.iter().zip(&view.clients).enumerate();
    pairs.map(|(id, (before, now))| (id, *before, *now))
}

fn applied_twice(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let applied = node.order();
        let duplicate = applied.iter().enumerate().find(|(at, tag)| applied[..*at].contains(tag));
        if let Some((_, tag)) = duplicate {
            found.push(format!(
                "{id:?} applied {} twice: its order is {}. The records of {} are {}.",
                name(*tag),
                applied_order(node),
                name(*tag),
                describe_records(node, *tag),
            ));
        }
    }
    found
}

/// Finds updates that a replica has received, but has neither applied nor kept pending.
fn lost_updates(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let waiting: Tags = node.state.durable.pending().map(|r| r.update.op.tag).collect();
        let lost = node.records().find(|r| {
            let tag = r.update.op.tag;
            !node.applied().contains(tag) && !waiting.contains(tag)
        });

        if let Some(record) = lost {
            found.push(format!(
                "{id:?} received {} as {:?}, but has neither applied nor blocked it: its order is {}.",
                name(record.update.op.tag),
                record.key(),
                applied_order(node)
            ));
        }
    }
    found
}

fn different_answers(view: &View<'_>) -> Vec<String> {
    let show = |node: &ModelReplicaState| node.state.durable.value().value.show();
    let mut pairs = view.replica_pairs();
    let pair = pairs.find(|((_, a), (_, b))| a.applied() == b.applied() && show(a) != show(b));

    let describe = |((i, a), (j, b)): ((_, &ModelReplicaState), (_, &ModelReplicaState))| {
        format!(
            "{i:?} applied {} and answers {}, but {j:?} applied {} and answers {}.",
            applied_order(a),
            show(a),
            applied_order(b),
            show(b)
        )
    };
    pair.map(describe).into_iter().collect()
}

fn service_properties(view: &View<'_>) -> Vec<String> {
    let found = view.replicas.iter().filter_map(|(id, node)| {
        let value = &node.state.durable.value().value;
        let property = value.violated()?;
        Some(format!(
            "{id:?} applied {}, and then \"{property}\" is violated: {}",
            applied_order(node),
            value.show()
        ))
    });
    found.collect()
}

/// Lists a replica's records of one update, each with its key, request and timestamp: `rm0:1 fe0#0 [1,0]`.
pub(super) fn describe_records(node: &ModelReplicaState, tag: Tag) -> String {
    let records = node.records().filter(|r| r.update.op.tag == tag);
    let each = records.map(|r| format!("{:?} {:?} {:?}", r.key(), r.update.id, r.ts));
    each.collect::<Vec<_>>().join(", ")
}

/// Formats a set of updates as `a, b`.
fn letters(tags: Tags) -> String {
    let all = (0..TAGS_MAX as Tag).filter(|tag| tags.contains(*tag));
    all.map(name).collect::<Vec<_>>().join(", ")
}

fn difference(these: Tags, others: Tags) -> Tags {
    Tags(these.0 & !others.0)
}

/// Keeps the first two explanations, because one bug usually causes many similar ones.
fn first_two(found: Vec<String>) -> Vec<String> {
    found.into_iter().take(2).collect()
}
