//! Explains violations: the operation, the node, the expected and the actual result.
//!
//! Only the properties that a student meets have an explanation. For the others, the diagram shows the name
//! of the property and the fields that each step changed.

mod final_states;
mod timestamps;

use super::{capitalised, describe::order};
use chinwag_catalogue::{
    application::{TAGS_MAX, Tag, Tags, name, names},
    node::{ClientNodeState, Dependencies, ReplicaNodeState, violation},
    properties::{fields, store},
    view::View,
};

/// Returns the reasons for the violation of this property in the state `view`, after a step from `was`.
/// `busy_nodes` lists the nodes that never stop sending.
pub fn explain_violation(
    property_name: &str,
    was: &View<'_>,
    view: &View<'_>,
    restless: impl FnOnce() -> Vec<String>,
) -> Vec<String> {
    let mut found = match property_name {
        "updates are applied in causal order" => against_timestamps(view),
        "updates are applied after everything their clients had seen" => applied_too_early(
            view,
            |c| c.own.union(c.read).union(c.told),
            "had written, read or heard of",
        ),
        "monotonic writes" => applied_too_early(view, |c| c.own, "had written"),
        "writes follow reads" => applied_too_early(view, |c| c.read, "had read"),
        "read your writes" => unseen(was, view, |c| c.own, "had written"),
        "monotonic reads" => unseen(was, view, |c| c.read, "had read"),
        "a client sees updates that other clients told it about" => {
            unseen(was, view, |c| c.told, "had heard of")
        }
        "a read reflects everything its session has seen" => stale_answer(was, view),
        "an update is applied at most once" => applied_twice(view),
        "no update is mistaken for another" => lost_updates(view),
        "replicas with equal updates give equal answers" => different_answers(view),
        "values have the properties of their service" | "no balance is ever negative" => {
            own_properties(view)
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
        "a late duplicate is never applied again" => timestamps::late_duplicate_applied(was, view),
        "a late duplicate is never recorded again" => timestamps::late_duplicate_recorded(view),
        "the log has no gaps" => timestamps::log_gaps(view),
        "nothing stays blocked once its dependencies are met" => {
            final_states::blocked_requests(view)
        }
        "idle replicas are equal" => final_states::unequal(view),
        "every update is eventually applied everywhere" => final_states::not_applied(view),
        "every query is eventually answered"
        | "a majority makes progress while a minority stays down" => {
            final_states::not_answered(view)
        }
        "logs are eventually empty" => final_states::remaining_records(view),
        "the deduplication table eventually holds only unacknowledged updates" => {
            final_states::remaining_identifiers(view)
        }
        "gossip terminates" => final_states::busy_nodes(&restless()),
        // These properties describe their violations themselves.
        "each durable field agrees with the records" => fields::wrong_fields(view),
        "each durable field ends within its bound" => fields::large_fields(view),
        "nothing expires early" => store::early_expiries(view),
        _ => Vec::new(),
    };
    found.extend(failures(view));
    // Two pairs can yield the same explanation.
    found.dedup();
    if found.is_empty() {
        vec![format!("{}: this does not hold here.", capitalised(property_name))]
    } else {
        found
    }
}

/// Returns the texts of panics and of failed trials.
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

fn against_timestamps(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((id, a), (other, b)) in view.replica_pairs() {
        for (at, tag) in a.order().iter().enumerate() {
            let ran: Tags = a.order()[..at].iter().copied().collect();
            for record in a.records().filter(|r| r.update.op.tag == *tag) {
                let past = a.records().chain(b.records());
                let missing = past.filter(|r| record.update.prev.covers(&r.ts));
                for missing in missing.filter(|r| !ran.contains(r.update.op.tag)) {
                    found.push(format!(
                        "{id:?} applied {} (after {:?}), whose dependencies include {} ({:?} {:?}), before \
                         it applied that update. {id:?} has applied {}, {other:?} has applied {}.",
                        name(*tag),
                        record.update.prev,
                        name(missing.update.op.tag),
                        missing.key(),
                        missing.ts,
                        order(a),
                        order(b),
                    ));
                }
            }
        }
    }
    first_of(found)
}

fn applied_too_early(view: &View<'_>, past: fn(&Dependencies) -> Tags, knew: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (client, id, manager) in view.client_replica_pairs() {
        for cause in &client.dependencies {
            let ran = manager.order();
            let Some(at) = ran.iter().position(|tag| *tag == cause.tag) else { continue };
            let before: Tags = ran[..at].iter().copied().collect();
            let missing = minus(past(cause), before);
            if missing != Tags::default() {
                found.push(format!(
                    "{id:?} applied {} before {missing:?} (its order is {}), but the client that wrote \
                     {} {knew} {missing:?} already.",
                    name(cause.tag),
                    order(manager),
                    name(cause.tag),
                ));
            }
        }
    }
    first_of(found)
}

/// Compares the answer in the last step with the updates that it must contain.
fn unseen(
    was: &View<'_>,
    view: &View<'_>,
    past: fn(&Dependencies) -> Tags,
    knew: &str,
) -> Vec<String> {
    let answer = |(id, before, now): (usize, &ClientNodeState, &ClientNodeState)| {
        let must = before.required?;
        let seen = now.last_answer.as_ref()?;
        let missing = minus(past(&must), seen.answer.order.iter().copied().collect());
        (now.violations != before.violations && missing != Tags::default()).then(|| {
            let missing = letters(missing);
            let shown = &seen.answer.order;
            let shown = if shown.is_empty() { "nothing".to_owned() } else { names(shown) };
            format!(
                "fe{id} {knew} {missing} before this query, but the answer contains {shown}, at {:?}: \
                 {missing} is missing.",
                seen.ts,
            )
        })
    };
    clients(was, view).filter_map(answer).collect()
}

fn stale_answer(was: &View<'_>, view: &View<'_>) -> Vec<String> {
    let answer = |(id, before, now): (usize, &ClientNodeState, &ClientNodeState)| {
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
    clients(was, view).filter_map(answer).collect()
}

fn clients<'v>(
    was: &'v View<'_>,
    view: &'v View<'_>,
) -> impl Iterator<Item = (usize, &'v ClientNodeState, &'v ClientNodeState)> {
    let pairs = was.clients.iter().zip(&view.clients).enumerate();
    pairs.map(|(id, (before, now))| (id, *before, *now))
}

fn applied_twice(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, manager) in &view.replicas {
        let ran = manager.order();
        let again = ran.iter().enumerate().find(|(at, tag)| ran[..*at].contains(tag));
        if let Some((_, tag)) = again {
            found.push(format!(
                "{id:?} applied {} twice: its order is {}. The records of {} are {}.",
                name(*tag),
                order(manager),
                name(*tag),
                records_of(manager, *tag),
            ));
        }
    }
    found
}

fn lost_updates(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let waiting: Tags = m.state.replica.pending().map(|r| r.update.op.tag).collect();
        let lost = m.records().find(|r| {
            let tag = r.update.op.tag;
            !m.applied().contains(tag) && !waiting.contains(tag)
        });
        if let Some(record) = lost {
            found.push(format!(
                "{id:?} received {} as {:?}, but has neither applied nor blocked it: its order is {}.",
                name(record.update.op.tag),
                record.key(),
                order(m)
            ));
        }
    }
    found
}

fn different_answers(view: &View<'_>) -> Vec<String> {
    let show = |m: &ReplicaNodeState| m.state.replica.value().value.show();
    let mut pairs = view.replica_pairs();
    let pair = pairs.find(|((_, a), (_, b))| a.applied() == b.applied() && show(a) != show(b));
    let told = |((i, a), (j, b)): ((_, &ReplicaNodeState), (_, &ReplicaNodeState))| {
        format!(
            "{i:?} applied {} and answers {}, but {j:?} applied {} and answers {}.",
            order(a),
            show(a),
            order(b),
            show(b)
        )
    };
    pair.map(told).into_iter().collect()
}

fn own_properties(view: &View<'_>) -> Vec<String> {
    let found = view.replicas.iter().filter_map(|(id, m)| {
        let value = &m.state.replica.value().value;
        let property = value.violated()?;
        Some(format!(
            "{id:?} applied {}, and then \"{property}\" is violated: {}",
            order(m),
            value.show()
        ))
    });
    found.collect()
}

/// The keys of the records of an operation: `rm0:1 fe0#0 [1,0]`.
pub(super) fn records_of(manager: &ReplicaNodeState, tag: Tag) -> String {
    let records = manager.records().filter(|r| r.update.op.tag == tag);
    let each = records.map(|r| format!("{:?} {:?} {:?}", r.key(), r.update.id, r.ts));
    each.collect::<Vec<_>>().join(", ")
}

/// `a, b`.
fn letters(tags: Tags) -> String {
    let all = (0..TAGS_MAX as Tag).filter(|tag| tags.contains(*tag));
    all.map(name).collect::<Vec<_>>().join(", ")
}

fn minus(these: Tags, others: Tags) -> Tags {
    Tags(these.0 & !others.0)
}

/// Keeps the first explanation, and mentions the number of further ones.
fn first_of(found: Vec<String>) -> Vec<String> {
    found.into_iter().take(2).collect()
}
