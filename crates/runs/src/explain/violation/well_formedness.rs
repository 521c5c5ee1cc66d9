//! Explains errors in a single record, log, table or step, with the actual and the correct numbers.

use super::records_of;
use crate::explain::describe::{describe_violations, order};
use chinwag_catalogue::{
    application::{TAGS_MAX, Tag, Tags, name, names},
    node::{ReplicaNodeState, violation},
    view::{Record, View},
};
use chinwag_proto::{RecordKey, ReplicaId, Timestamp};
use std::collections::BTreeMap;

pub fn malformed_state(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let entries = usize::from(view.constants.membership.replicas);
    for (id, m) in &view.replicas {
        let replica = &m.state.replica;
        let value_ts = m.state.replica.value_ts();
        let beyond = replica.executed().find(|(_, ts)| !value_ts.covers(ts));
        if let Some((request, ts)) = beyond {
            found.push(format!(
                "{id:?} has applied {request:?} and would reply {ts:?}, but its value is only at \
                 {value_ts:?}."
            ));
        }
        let long = replica.log().find(|r| r.ts.len() != entries || r.update.prev.len() != entries);
        let long = long.map(|r| r.ts.len()).into_iter().chain([replica.replica_ts().len()]);
        if let Some(length) = long.into_iter().find(|length| *length != entries) {
            found.push(format!("{id:?} has a timestamp of {length} entries, not {entries}."));
        }
    }
    found
}

pub fn nonexistent_updates(view: &View<'_>) -> Vec<String> {
    let made = |ts: &Timestamp, k: ReplicaId, m: &ReplicaNodeState| {
        if !view.constants.membership.has_entry(k) {
            return None; // It has no entry.
        }
        let says = ts.get(k);
        let made = m.state.replica.replica_ts().get(k);
        (says > made).then_some((says, made))
    };
    let told = |who: String, what: &str, k: ReplicaId, (says, made): (u64, u64)| {
        let updates = if says == 1 { "update" } else { "updates" };
        let made = if made == 0 { "none".to_owned() } else { format!("only {made}") };
        format!("{what} of {who} counts {says} {updates} from {k:?}, which has recorded {made}.")
    };
    let mut found = Vec::new();
    for ((i, a), (k, m)) in view.replica_pairs() {
        let replica = &a.state.replica;
        let one = [("The replica timestamp", replica.replica_ts())].into_iter();
        let one = one.chain([("The value timestamp", replica.value_ts())]);
        let all = one
            .chain(a.state.causal.timestamp_table.iter().map(|row| ("The timestamp table", row)));
        let log: Vec<_> = replica.log().collect();
        let all = all.chain(log.iter().map(|r| ("A record in the log", &r.update.prev)));
        let first = all.into_iter().find_map(|(what, ts)| Some((what, made(ts, k, m)?)));
        found.extend(first.map(|(what, counts)| told(format!("{i:?}"), what, k, counts)));
    }
    for (id, client) in view.clients.iter().enumerate() {
        let ts = &client.state.ts;
        let first = view.replicas.iter().find_map(|(k, m)| Some((*k, made(ts, *k, m)?)));
        let what = "The timestamp";
        found.extend(first.map(|(k, counts)| told(format!("fe{id}"), what, k, counts)));
    }
    found.truncate(2);
    found
}

pub fn wrong_timestamps(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        for r in m.records() {
            let RecordKey { origin, seq } = r.key();
            let update = name(r.update.op.tag);
            let key = r.key();
            let prev = &r.update.prev;
            let right = prev.with(origin, seq);
            if prev.get(origin) >= seq {
                found.push(format!(
                    "{id:?} has {update} as {key:?}, but the dependencies {prev:?} of {update} contain this \
                     count already."
                ));
            } else if !r.is_stamped() {
                found.push(format!(
                    "{id:?} has {update} as {key:?} after {prev:?} with the timestamp {:?}. It should be \
                     {right:?}.",
                    r.ts
                ));
            }
        }
    }
    found.truncate(2);
    found
}

pub fn ahead_of_the_log(view: &View<'_>) -> Vec<String> {
    let replicas = view.replicas.iter().map(|(id, m)| (id, m, &m.state.replica));
    let ahead = replicas.filter(|(_, _, r)| !r.replica_ts().covers(r.value_ts()));
    let told = ahead.map(|(id, m, replica)| {
        format!(
            "{id:?}'s value is at {:?}, but its log has received only {:?}. It has applied {}.",
            replica.value_ts(),
            replica.replica_ts(),
            order(m)
        )
    });
    told.collect()
}

pub fn log_gaps(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let replica_ts = m.state.replica.replica_ts();
        let gone = m.state.replica.discarded();
        let counted = replica_ts
            .entries()
            .flat_map(|(origin, count)| (1..=count).map(move |seq| RecordKey { origin, seq }));
        let here = |key: &RecordKey| m.received.contains_key(key);
        for key in counted.filter(|key| !here(key)) {
            found
                .push(format!("{id:?} claims to have {replica_ts:?}, but never received {key:?}."));
        }
        for key in m.received.keys().filter(|key| key.seq > replica_ts.get(key.origin)) {
            found.push(format!("{id:?} has {key:?}, but claims to have only {replica_ts:?}."));
        }
        for key in m.received.keys().filter(|key| key.seq <= replica_ts.get(key.origin)) {
            let logged = m.state.replica.record(*key).is_some();
            let is_gone = key.seq <= gone.get(key.origin);
            let is_blocked = m.state.replica.pending().any(|r| r.key() == *key);
            match (logged, is_gone && !is_blocked) {
                (true, true) => found.push(format!(
                    "{id:?} still has {key:?} in its log, but claims to have discarded {gone:?}."
                )),
                (false, false) => found.push(format!(
                    "{id:?} received {key:?} and has not discarded it ({gone:?}), but its log lacks it."
                )),
                _ => {}
            }
        }
    }
    found.truncate(2);
    found
}

pub fn not_closed(view: &View<'_>) -> Vec<String> {
    let lacks = |ts: &Timestamp, m: &ReplicaNodeState| -> Option<Record> {
        m.records().find(|r| ts.get(r.origin) == r.key().seq && !ts.covers(&r.ts)).cloned()
    };
    let told = |what: String, ts: &Timestamp, r: Record| {
        format!(
            "{what} is at {ts:?}, so it covers {} as {:?}, but not its dependencies {:?}.",
            name(r.update.op.tag),
            r.key(),
            r.update.prev
        )
    };
    let mut found = Vec::new();
    for ((i, a), (_, b)) in view.replica_pairs() {
        let ts = a.state.replica.value_ts();
        let record = lacks(ts, b).or_else(|| lacks(ts, a));
        found.extend(record.map(|r| told(format!("{i:?}'s value"), ts, r)));
    }
    for (id, client) in view.clients.iter().enumerate() {
        let ts = &client.state.ts;
        let record = view.replicas.iter().find_map(|(_, m)| lacks(ts, m));
        found.extend(record.map(|r| told(format!("The timestamp of fe{id}"), ts, r)));
    }
    found.truncate(2);
    found
}

pub fn recorded_again(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, m) in &view.replicas {
        let mut own: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for r in m.records().filter(|r| r.origin == *id) {
            own.entry(r.update.id).or_default().push(r);
        }
        for (request, records) in own.iter().filter(|(_, records)| records.len() > 1) {
            let keys: Vec<_> = records.iter().map(|r| format!("{:?}", r.key())).collect();
            let update = name(records[0].update.op.tag);
            found.push(format!(
                "{id:?} has recorded the request {request:?} (update {update}) more than once, as {}.",
                keys.join(" and as ")
            ));
        }
    }
    found
}

pub fn decreased_timestamps(was: &View<'_>, view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    let mut compare = |who: String, what: &str, before: &Timestamp, now: &Timestamp| {
        if !now.covers(before) {
            found.push(format!("{what} of {who} was {before:?} and is {now:?}."));
        }
    };
    for (id, a, b) in before_and_after(was, view) {
        let before = &a.state.replica;
        let now = &b.state.replica;
        let who = || format!("{id:?}");
        compare(who(), "The value timestamp", before.value_ts(), now.value_ts());
        compare(who(), "The replica timestamp", before.replica_ts(), now.replica_ts());
        for (peer, (before, now)) in
            a.state.causal.timestamp_table.iter().zip(&b.state.causal.timestamp_table).enumerate()
        {
            compare(who(), &format!("The entry for rm{peer} in the timestamp table"), before, now);
        }
    }
    for (id, (before, now)) in was.clients.iter().zip(&view.clients).enumerate() {
        compare(format!("fe{id}"), "The timestamp", &before.state.ts, &now.state.ts);
    }
    found
}

/// Each replica before the last step and after it.
pub fn before_and_after<'v>(
    was: &'v View<'_>,
    view: &'v View<'_>,
) -> impl Iterator<Item = (ReplicaId, &'v ReplicaNodeState, &'v ReplicaNodeState)> {
    view.replicas.iter().filter_map(|(id, now)| {
        let before = was.replicas.iter().find(|(other, _)| other == id);
        before.map(|(_, before)| (*id, *before, *now))
    })
}

/// The replicas that broke this property in the last step.
fn new_violators<'v>(
    was: &'v View<'_>,
    view: &'v View<'_>,
    invariant: u64,
) -> impl Iterator<Item = (ReplicaId, &'v ReplicaNodeState)> {
    let broke = before_and_after(was, view)
        .filter(move |(_, a, b)| (b.violations & !a.violations) & invariant != 0);
    broke.map(|(id, _, now)| (id, now))
}

/// Describes all nodes that violated a step property in the last step.
pub fn step_violations(was: &View<'_>, view: &View<'_>) -> Vec<String> {
    let replicas = view.every_replica().map(|(id, now)| {
        let before = was.every_replica().find(|(other, _)| *other == id);
        (format!("{id:?}"), now.violations & !before.map_or(0, |(_, m)| m.violations))
    });
    let clients = was.clients.iter().zip(&view.clients).enumerate();
    let clients = clients.map(|(n, (a, b))| (format!("fe{n}"), b.violations & !a.violations));
    let all = replicas.chain(clients).filter(|(_, broken)| *broken != 0);
    all.map(|(who, broken)| format!("{who} {}.", describe_violations(broken).join(", and ")))
        .collect()
}

pub fn failed_trials(view: &View<'_>) -> Vec<String> {
    let replicas = view.every_replica().filter(|(_, m)| m.violations & violation::PANIC == 0);
    replicas
        .filter_map(|(id, m)| {
            Some(format!("In a trial on a copy, {id:?} {}.", m.failure.as_ref()?))
        })
        .collect()
}

pub fn panics(view: &View<'_>) -> Vec<String> {
    let replicas = view.every_replica().map(|(id, m)| (format!("{id:?}"), &m.failure));
    let clients = view.clients.iter().enumerate().map(|(n, c)| (format!("fe{n}"), &c.panic));
    let all = replicas.chain(clients);
    all.filter_map(|(who, panic)| Some(format!("{who} panicked: {}.", panic.as_ref()?))).collect()
}

pub fn reply_timestamp_too_small(was: &View<'_>, view: &View<'_>) -> Vec<String> {
    let told = new_violators(was, view, violation::REPLY).map(|(id, m)| {
        let tags: Tags = m.records().map(|r| r.update.op.tag).collect();
        let several = |tag: &Tag| m.records().filter(|r| r.update.op.tag == *tag).count() > 1;
        let all = (0..TAGS_MAX as Tag).filter(|tag| tags.contains(*tag));
        let records: Vec<_> = all
            .filter(several)
            .map(|tag| format!("of {} it has {}", name(tag), records_of(m, tag)))
            .collect();
        let records = if records.is_empty() { String::new() } else { format!(" ({})", records.join("; ")) };
        format!(
            "{id:?} replied to an update with a timestamp that does not cover all records that it has of \
             this update{records}. Its value is at {:?}.",
            m.state.replica.value_ts()
        )
    });
    told.collect()
}

pub fn updates_at_readers(was: &View<'_>, view: &View<'_>) -> Vec<String> {
    let told = new_violators(was, view, violation::READ_ONLY).map(|(id, m)| {
        let keys: Vec<_> = m.records().filter(|r| r.origin == id).map(|r| r.key()).collect();
        let recorded = if keys.is_empty() { String::new() } else { format!(", as {keys:?}") };
        format!("{id:?} is a reader, but has accepted an update{recorded}.")
    });
    told.collect()
}

pub fn unanswered_requests(was: &View<'_>, view: &View<'_>) -> Vec<String> {
    let told = new_violators(was, view, violation::AVAILABLE).map(|(id, m)| {
        format!(
            "{id:?} received a request that needs no other replica (its value is at {:?}, its log at \
             {:?}), but \
             did not reply.",
            m.state.replica.value_ts(),
            m.state.replica.replica_ts()
        )
    });
    told.collect()
}

pub fn journalled_twice(was: &View<'_>, view: &View<'_>) -> Vec<String> {
    let told = new_violators(was, view, violation::JOURNALLED_TWICE).map(|(id, m)| {
        let had: Vec<_> = m.records().map(|r| format!("{:?}", r.key())).collect();
        format!("{id:?} wrote a record to its journal again; it already had {}.", had.join(", "))
    });
    told.collect()
}

pub fn answers_without(view: &View<'_>) -> Vec<String> {
    let mut found = Vec::new();
    for (id, client) in view.clients.iter().enumerate() {
        let Some(seen) = &client.last_answer else { continue };
        let shown: Tags = seen.answer.order.iter().copied().collect();
        let replicas = view.replicas.iter().flat_map(|(_, m)| m.records());
        let missing = replicas
            .into_iter()
            .find(|r| seen.ts.covers(&r.ts) && !shown.contains(r.update.op.tag));
        found.extend(missing.map(|r| {
            format!(
                "fe{id} got the answer {} at {:?}. This timestamp covers {} ({:?} {:?}), which the answer \
                 lacks.",
                names(&seen.answer.order),
                seen.ts,
                name(r.update.op.tag),
                r.key(),
                r.ts
            )
        }));
    }
    found
}
