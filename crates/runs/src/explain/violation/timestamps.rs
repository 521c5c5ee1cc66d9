//! Explains errors in timestamps, logs, tables and journals.

use super::records_of;
use crate::explain::describe::order;
use chinwag_catalogue::{
    application::{name, names},
    node::{ReplicaNodeState, violation},
    view::{Record, View},
};
use chinwag_proto::{RecordKey, ReplicaId};

pub fn value_and_ts(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let replica = &m.state.replica;
        let covered = |r: &&Record| replica.value_ts().covers(&r.ts);
        let unrun = m.records().filter(covered).find(|r| !m.applied().contains(r.update.op.tag));
        let mut merged = view.constants.membership.zero();
        for r in m.records().filter(covered) {
            merged.merge(&r.ts);
        }
        if let Some(record) = unrun {
            found.push(format!(
                "{id:?}'s value timestamp {:?} covers {} ({:?} {:?}), but {id:?} has applied only {}.",
                replica.value_ts(),
                name(record.update.op.tag),
                record.key(),
                record.ts,
                order(m)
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

pub fn equal_timestamps(view: &View<'_>) -> Vec<String> {
    let guilty = view.replica_pairs().find(|((_, a), (_, b))| {
        let same = a.state.replica.value_ts() == b.state.replica.value_ts();
        same && (a.applied() != b.applied() || value_of(a) != value_of(b))
    });
    let told = |((i, a), (j, b)): ((_, &ReplicaNodeState), (_, &ReplicaNodeState))| {
        format!(
            "At the same timestamp {:?}, {i:?} has applied {}{} and {j:?} has applied {}{}.",
            a.state.replica.value_ts(),
            order(a),
            shows(a),
            order(b),
            shows(b)
        )
    };
    guilty.map(told).into_iter().collect()
}

fn value_of(m: &ReplicaNodeState) -> &chinwag_catalogue::application::Value {
    &m.state.replica.value().value
}

fn shows(m: &ReplicaNodeState) -> String {
    let shown = m.state.replica.value().value.show();
    if shown.is_empty() { shown } else { format!(" and shows {shown}") }
}

pub fn overestimates(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((i, a), (j, b)) in view.replica_pairs() {
        let Some(known) = a.state.causal.timestamp_table.get(j.index()) else { continue };
        let has = b.state.replica.replica_ts();
        if !has.covers(known) {
            found.push(format!("{i:?} assumes that {j:?} has {known:?}, but {j:?} has {has:?}."));
        } else if !a.state.replica.replica_ts().covers(known) {
            found.push(format!(
                "{i:?} assumes that {j:?} has {known:?}, which {i:?} does not have itself."
            ));
        }
    }
    found
}

pub fn discarded_early(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((i, a), (j, b)) in view.replica_pairs() {
        let gone = a.state.replica.everywhere();
        let has = b.state.replica.replica_ts();
        if !has.covers(gone) {
            let lacking = a.records().find(|r| {
                let key = r.key();
                key.seq <= gone.get(key.origin) && key.seq > has.get(key.origin)
            });
            let which = lacking.map_or_else(String::new, |r| {
                format!(": {:?}, update {}", r.key(), name(r.update.op.tag))
            });
            found.push(format!(
                "{i:?} has discarded records up to {gone:?}, but {j:?} has only {has:?}{which}."
            ));
        }
    }
    found
}

pub fn discarded_unapplied(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let replica = &m.state.replica;
        let gone = m.records().filter(|r| replica.record(r.key()).is_none());
        for record in gone {
            if !m.applied().contains(record.update.op.tag) || !replica.value_ts().covers(&record.ts)
            {
                found.push(format!(
                    "{id:?} has discarded {:?} (update {} after {:?}), but has applied only {} (value at \
                     {:?}).",
                    record.key(),
                    name(record.update.op.tag),
                    record.update.prev,
                    order(m),
                    replica.value_ts()
                ));
            }
        }
    }
    found
}

pub fn duplicate_timestamps(view: &View<'_>) -> Vec<String> {
    let has_had = |id: ReplicaId, r: &Record| {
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
                    let one = has_had(*i, r);
                    let other = has_had(*j, s);
                    found.push(format!("{what} belongs to two updates: {one}, {other}."));
                }
            }
        }
    }
    found.into_iter().take(2).collect()
}

pub fn journals(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let disk = &m.disk;
        let memory = &m.state.replica;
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

pub fn not_durable(view: &View<'_>) -> Vec<String> {
    let guilty = view.replicas.iter().filter(|(_, m)| m.violations & violation::DURABLE != 0);
    let told = guilty.map(|(id, m)| {
        format!(
            "{id:?} sent a message that claims more than its disk has: {:?} on disk, {:?} in memory.",
            m.disk.replica_ts(),
            m.state.replica.replica_ts()
        )
    });
    told.collect()
}

/// The record that came in the last step, of an update that its replica had forgotten.
pub fn late_duplicate_applied(was: &View<'_>, view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, before, now) in before_and_after(was, view) {
        let is_new = |r: &&Record| !before.received.contains_key(&r.key());
        let again = now.records().filter(is_new).find(|r| before.forgotten.contains(&r.update.id));
        if let Some(record) = again {
            let request = record.update.id;
            let update = name(record.update.op.tag);
            let ran = if before.order() == now.order() {
                format!("It has not applied {update} again yet: its order is {}.", order(now))
            } else {
                format!("Its order is now {}.", order(now))
            };
            let takes = if record.origin == id {
                "accepts a late copy as a new update".to_owned()
            } else {
                format!("accepts a new record of it from {:?}", record.origin)
            };
            found.push(format!(
                "{id:?} had removed the identifier {request:?} of update {update}, and {takes}: {:?} \
                 {:?}. {ran}",
                record.key(),
                record.ts
            ));
        }
    }
    found
}

pub fn late_duplicate_recorded(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for ((i, a), (j, b)) in view.replica_pairs() {
        let guilty = b
            .records()
            .find(|r| a.forgotten.contains(&r.update.id) && !a.received.contains_key(&r.key()));
        if let Some(record) = guilty {
            found.push(format!(
                "{i:?} has removed the identifier {:?}, but {j:?} has a record of it that {i:?} never \
                 received: {}.",
                record.update.id,
                records_of(b, record.update.op.tag)
            ));
        }
    }
    found
}

pub fn log_gaps(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let replica_ts = m.state.replica.replica_ts();
        let mut counted = replica_ts
            .entries()
            .flat_map(|(origin, count)| (1..=count).map(move |seq| RecordKey { origin, seq }));
        if let Some(key) = counted.find(|key| !m.received.contains_key(key)) {
            found
                .push(format!("{id:?} claims to have {replica_ts:?}, but never received {key:?}."));
        }
    }
    found
}

/// Returns each replica before the last step and after it.
fn before_and_after<'v>(
    was: &'v View<'_>,
    view: &'v View<'_>,
) -> impl Iterator<Item = (ReplicaId, &'v ReplicaNodeState, &'v ReplicaNodeState)> {
    view.replicas.iter().filter_map(|(id, now)| {
        let before = was.replicas.iter().find(|(other, _)| other == id);
        before.map(|(_, before)| (*id, *before, *now))
    })
}
