//! Explains violated invariants of timestamps, logs, timestamp tables and journals.
//!
//! Each function returns sentences for the reader of a counterexample. The parent module selects one by the
//! name of the violated property. A node's `records()` are all that it ever received, including discarded
//! ones.
//!
//! A [`View`] holds the states of all nodes, and a *tag* identifies an update.

use super::describe_records;
use crate::counterexample::describe::applied_order;
use chinwag_model_catalogue::{
    application::{name, names},
    node::{ModelReplicaState, violation},
    view::{Record, View},
};
use chinwag_proto::causal::{RecordKey, ReplicaId};

/// Finds replicas whose value timestamp does not match the updates that they have applied.
pub fn value_and_ts(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let replica = &node.state.durable;
        let covered = |r: &&Record| replica.value_ts().covers(&r.ts);
        let unapplied =
            node.records().filter(covered).find(|r| !node.applied().contains(r.update.op.tag));
        let mut merged = view.constants.membership.zero();
        for r in node.records().filter(covered) {
            merged.merge(&r.ts);
        }

        if let Some(record) = unapplied {
            found.push(format!(
                "{id:?}'s value timestamp {:?} covers {} ({:?} {:?}), but {id:?} has applied only {}.",
                replica.value_ts(),
                name(record.update.op.tag),
                record.key(),
                record.ts,
                applied_order(node)
            ));
        } else if merged != *replica.value_ts() {
            found.push(format!(
                "{id:?} has the value timestamp {:?}, but its applied updates have {merged:?}.",
                replica.value_ts()
            ));
        }
    }
    found
}

/// Finds two replicas with the same value timestamp but different values.
pub fn equal_timestamps(view: &View<'_>) -> Vec<String> {
    let violating = view.replica_pairs().find(|((_, a), (_, b))| {
        let same = a.state.durable.value_ts() == b.state.durable.value_ts();
        same && (a.applied() != b.applied() || service_value(a) != service_value(b))
    });

    let describe = |((i, a), (j, b)): ((_, &ModelReplicaState), (_, &ModelReplicaState))| {
        format!(
            "At the same timestamp {:?}, {i:?} has applied {}{} and {j:?} has applied {}{}.",
            a.state.durable.value_ts(),
            applied_order(a),
            answer_suffix(a),
            applied_order(b),
            answer_suffix(b)
        )
    };
    violating.map(describe).into_iter().collect()
}

fn service_value(node: &ModelReplicaState) -> &chinwag_model_catalogue::application::Value {
    &node.state.durable.value().value
}

fn answer_suffix(node: &ModelReplicaState) -> String {
    let shown = node.state.durable.value().value.show();
    if shown.is_empty() { shown } else { format!(" and shows {shown}") }
}

/// Finds rows of a timestamp table that exceed what the peer, or the replica itself, has received.
pub fn overestimates(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((i, a), (j, b)) in view.replica_pairs() {
        let Some(known) = a.state.causal.timestamp_table.get(j.index()) else { continue };
        let has = b.state.durable.replica_ts();
        if !has.covers(known) {
            found.push(format!("{i:?} assumes that {j:?} has {known:?}, but {j:?} has {has:?}."));
        } else if !a.state.durable.replica_ts().covers(known) {
            found.push(format!(
                "{i:?} assumes that {j:?} has {known:?}, which {i:?} does not have itself."
            ));
        }
    }
    found
}

/// Finds records that a replica discarded while a peer still lacked them.
pub fn discarded_early(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((i, a), (j, b)) in view.replica_pairs() {
        let discarded = a.state.durable.everywhere();
        let has = b.state.durable.replica_ts();
        if !has.covers(discarded) {
            let lacking = a.records().find(|r| {
                let key = r.key();
                key.seq <= discarded.get(key.origin) && key.seq > has.get(key.origin)
            });
            let which = lacking.map_or_else(String::new, |r| {
                format!(": {:?}, update {}", r.key(), name(r.update.op.tag))
            });
            found.push(format!(
                "{i:?} has discarded records up to {discarded:?}, but {j:?} has only {has:?}{which}."
            ));
        }
    }
    found
}

/// Finds records that a replica discarded before applying them.
pub fn discarded_unapplied(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let replica = &node.state.durable;
        let discarded = node.records().filter(|r| replica.record(r.key()).is_none());
        for record in discarded {
            if !node.applied().contains(record.update.op.tag)
                || !replica.value_ts().covers(&record.ts)
            {
                found.push(format!(
                    "{id:?} has discarded {:?} (update {} after {:?}), but has applied only {} (value at \
                     {:?}).",
                    record.key(),
                    name(record.update.op.tag),
                    record.update.prev,
                    applied_order(node),
                    replica.value_ts()
                ));
            }
        }
    }
    found
}

/// Finds different records that share a key or a timestamp.
pub fn duplicate_timestamps(view: &View<'_>) -> Vec<String> {
    let describe_record = |id: ReplicaId, r: &Record| {
        format!("{id:?} received {:?} {} at {:?}", r.update.id, name(r.update.op.tag), r.ts)
    };
    // Include lost replicas, because others may know their updates.
    let all: Vec<_> = view.replicas.iter().chain(&view.lost).copied().collect();
    let mut found = Vec::new();
    for (at, (i, a)) in all.iter().enumerate() {
        for (j, b) in &all[at + 1..] {
            for r in a.records() {
                for s in b.records() {
                    let what = if r.key() == s.key() && r != s {
                        format!("{:?}", r.key())
                    } else if r.key() != s.key() && r.ts == s.ts {
                        format!("{:?}", r.ts)
                    } else {
                        continue;
                    };
                    let one = describe_record(*i, r);
                    let other = describe_record(*j, s);
                    found.push(format!("{what} belongs to two updates: {one}, {other}."));
                }
            }
        }
    }
    found.into_iter().take(2).collect()
}

/// Finds replicas whose state on disk differs from that in memory.
pub fn journals(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let disk = &node.disk;
        let memory = &node.state.durable;
        if disk != memory {
            found.push(format!(
                "{id:?} has {:?} in memory, with {} applied. Its disk has {:?}, with {} applied.",
                memory.replica_ts(),
                names(&memory.value().order),
                disk.replica_ts(),
                names(&disk.value().order)
            ));
        }
    }
    found
}

/// Finds replicas that sent a message before its content was on disk.
pub fn not_durable(view: &View<'_>) -> Vec<String> {
    let violating =
        view.replicas.iter().filter(|(_, node)| node.violations & violation::DURABLE != 0);
    let sentences = violating.map(|(id, node)| {
        format!(
            "{id:?} sent a message that claims more than its disk has: {:?} on disk, {:?} in memory.",
            node.disk.replica_ts(),
            node.state.durable.replica_ts()
        )
    });
    sentences.collect()
}

/// Finds a duplicate that arrived in the last step, after its update had left the executed operation table.
pub fn late_duplicate_applied(previous: &View<'_>, view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, before, now) in before_and_after(previous, view) {
        let is_new = |r: &&Record| !before.received.contains_key(&r.key());
        let duplicate =
            now.records().filter(is_new).find(|r| before.forgotten.contains(&r.update.id));
        if let Some(record) = duplicate {
            let request = record.update.id;
            let update = name(record.update.op.tag);
            let consequence = if before.order() == now.order() {
                format!(
                    "It has not applied {update} again yet: its order is {}.",
                    applied_order(now)
                )
            } else {
                format!("Its order is now {}.", applied_order(now))
            };
            let action = if record.origin == id {
                "accepts a late duplicate as a new update".to_owned()
            } else {
                format!("accepts a new record of it from {:?}", record.origin)
            };
            found.push(format!(
                "{id:?} had removed the identifier {request:?} of update {update}, and {action}: {:?} \
                 {:?}. {consequence}",
                record.key(),
                record.ts
            ));
        }
    }
    found
}

/// Finds an update that left one replica's executed operation table while a peer holds a duplicate record
/// that this replica has not received.
pub fn late_duplicate_recorded(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((i, a), (j, b)) in view.replica_pairs() {
        let violating = b
            .records()
            .find(|r| a.forgotten.contains(&r.update.id) && !a.received.contains_key(&r.key()));
        if let Some(record) = violating {
            found.push(format!(
                "{i:?} has removed the identifier {:?}, but {j:?} has a record of it that {i:?} never \
                 received: {}.",
                record.update.id,
                describe_records(b, record.update.op.tag)
            ));
        }
    }
    found
}

/// Finds records that a replica's timestamp covers but that it never received.
pub fn log_gaps(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, node) in &view.replicas {
        let replica_ts = node.state.durable.replica_ts();
        let mut counted = replica_ts
            .entries()
            .flat_map(|(origin, count)| (1..=count).map(move |seq| RecordKey { origin, seq }));
        if let Some(key) = counted.find(|key| !node.received.contains_key(key)) {
            found
                .push(format!("{id:?} claims to have {replica_ts:?}, but never received {key:?}."));
        }
    }
    found
}

/// Returns each replica before the last step and after it.
fn before_and_after<'v>(
    previous: &'v View<'_>,
    view: &'v View<'_>,
) -> impl Iterator<Item = (ReplicaId, &'v ModelReplicaState, &'v ModelReplicaState)> {
    view.replicas.iter().filter_map(|(id, now)| {
        let before = previous.replicas.iter().find(|(other, _)| other == id);
        before.map(|(_, before)| (*id, *before, *now))
    })
}
