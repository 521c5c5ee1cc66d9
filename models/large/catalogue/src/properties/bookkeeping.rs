//! Invariants of a replica's bookkeeping: its timestamps, its log, its tables and its journal.
//!
//! A timestamp has one *entry* for each member. The *replica timestamp* counts the records that a replica has
//! received, and the *value timestamp* those that it has applied. A record is *blocked* while it waits for
//! its dependencies. An identifier is *forgotten* once it has left the executed operation table.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use super::{
    reason::{Verdict, list, update},
    step_properties::holds_in_steps,
};
use crate::{
    application::{Application, name, names},
    node::{Goal, ModelReplicaState, violation},
    view::{NodeName, Record, View},
};
use chinwag_proto::{
    causal::{RecordKey, Timestamp, Update},
    node::DurableState,
};
use std::collections::BTreeMap;

/// Timestamps have one entry for each founding member until the members change. Tables have one row for each
/// entry, and the value agrees with the executed operation table.
/// See `docs/reference/properties.md#replica-state-is-well-formed`.
pub fn is_well_formed(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::MALFORMED)?;

    let entries = usize::from(view.constants.membership.replicas);
    for (rm, node) in view.named_replicas() {
        let replica = &node.state.durable;
        let has_length = |ts: &Timestamp| -> Verdict {
            ensure!(
                ts.len() == entries || node.changes.is_some(),
                "{rm} has the timestamp {ts:?}, but the cluster has {entries} members."
            );
            Ok(())
        };
        has_length(replica.value_ts())?;
        has_length(replica.replica_ts())?;
        for record in replica.log() {
            has_length(&record.ts)?;
            has_length(&record.update.prev)?;
        }

        let rows = node.state.causal.timestamp_table.len();
        let membership = replica
            .configuration()
            .map_or(view.constants.membership, |current| current.membership());
        ensure!(
            rows == usize::from(membership.replicas),
            "{rm} has {rows} rows in its timestamp table, but its timestamps have {} entries.",
            membership.replicas
        );

        let value_ts = replica.value_ts();
        for (id, ts) in replica.executed() {
            ensure!(
                value_ts.covers(&ts),
                "{rm} lists {id:?} as executed at {ts:?}, but its value timestamp {value_ts:?} does not \
                 cover that."
            );
        }
    }
    Ok(())
}

/// No timestamp counts more updates of a replica than that replica has recorded.
/// See `docs/reference/properties.md#timestamps-refer-only-to-existing-updates`.
pub fn timestamps_count_existing_updates(view: &View<'_>) -> Verdict {
    let is_issued = |owner: NodeName,
                     place: &str,
                     ts: &Timestamp,
                     id,
                     node: &ModelReplicaState|
     -> Verdict {
        // After a member's removal, its entry skips sequence numbers or passes to another member.
        let is_exempt = !view.constants.membership.has_entry(id)
            || node.changes.as_ref().is_some_and(|state| state.goal != Goal::Member);
        let recorded = node.state.durable.replica_ts();
        ensure!(
            is_exempt || ts.get(id) <= recorded.get(id),
            "{owner} has {ts:?} {place}. That counts the record {:?}, but its origin {} has only \
             {recorded:?}.",
            RecordKey { origin: id, seq: ts.get(id) },
            view.name_of(node)
        );
        Ok(())
    };

    let honest = view.constants.honest_clients;
    for ((_, a), (id, node)) in view.replica_pairs() {
        let rm = view.name_of(a);
        let replica = &a.state.durable;
        is_issued(rm, "as its replica timestamp", replica.replica_ts(), id, node)?;
        for row in &a.state.causal.timestamp_table {
            is_issued(rm, "in its timestamp table", row, id, node)?;
        }

        if honest {
            is_issued(rm, "as its value timestamp", replica.value_ts(), id, node)?;
            for record in replica.log() {
                is_issued(rm, "as the dependencies of a record", &record.update.prev, id, node)?;
            }
        }
    }

    if honest {
        for (client, id, node) in view.client_replica_pairs() {
            is_issued(view.name_of_client(client), "as its timestamp", &client.state.ts, id, node)?;
        }
    }
    Ok(())
}

/// The timestamp of a record contains the updates that its client had seen, and the record itself. It
/// contains nothing else, unless its replica had promised to place new records after an immediate update.
/// See `docs/reference/properties.md#an-updates-timestamp-is-its-dependencies-plus-itself`.
pub fn timestamp_is_dependencies_plus_itself(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        for record in node.records() {
            let RecordKey { origin, seq } = record.key();
            let Record { ts, update: Update { prev, .. }, .. } = record;
            ensure!(
                prev.get(origin) < seq,
                "{rm} has recorded {} with the dependencies {prev:?}, which count this very record. So \
                 it waits for itself.",
                update(record)
            );
            ensure!(
                record.has_valid_timestamp(),
                "{rm} has recorded {} with the timestamp {ts:?}, but its dependencies {prev:?} plus \
                 the record itself are {:?}.",
                update(record),
                prev.with(origin, seq)
            );
        }
    }
    Ok(())
}

/// No two records have the same key or the same timestamp. This includes lost records, because a client may
/// have seen their numbers.
/// See `docs/reference/properties.md#timestamps-are-unique`.
pub fn timestamps_are_unique(view: &View<'_>) -> Verdict {
    let received = |node, r: &Record| {
        format!("{} received {:?} {:?} at {:?}", view.name_of(node), r.update.id, r.update.op, r.ts)
    };

    for (a, b) in view.all_pairs() {
        // Equal timestamps have equal weights (sums of their entries), which are faster to compare.
        let others: Vec<_> = b.records().map(|s| (s.ts.weight(), s)).collect();
        for (key, r) in &a.received {
            if let Some(s) = b.received.get(key) {
                ensure!(
                    s == r,
                    "{key:?} belongs to two updates: {}, {}.",
                    received(a, r),
                    received(b, s)
                );
            }

            let weight = r.ts.weight();
            for (w, s) in &others {
                ensure!(
                    *w != weight || r.key() == s.key() || r.ts != s.ts,
                    "{:?} belongs to two updates: {}, {}.",
                    r.ts,
                    received(a, r),
                    received(b, s)
                );
            }
        }
    }
    Ok(())
}

/// The value contains only updates that are or were in the log.
/// See `docs/reference/properties.md#the-value-contains-only-received-updates`.
pub fn value_within_log(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let replica_ts = node.state.durable.replica_ts();
        let value_ts = node.state.durable.value_ts();
        ensure!(
            replica_ts.covers(value_ts),
            "{rm} has its value at {value_ts:?}, but has received only the records up to {replica_ts:?}."
        );
    }
    Ok(())
}

/// A replica has received exactly the records that its replica timestamp counts. Its log contains those that
/// garbage collection has not reached yet, and the blocked ones.
/// See `docs/reference/properties.md#the-log-has-no-gaps`.
pub fn log_has_no_gaps(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let replica = &node.state.durable;
        let replica_ts = replica.replica_ts();
        let discarded = replica.discarded();

        for (origin, count) in replica_ts.entries() {
            // Step over the sequence numbers that were skipped deliberately, such as those of a lost member.
            let gaps = || replica.gaps().iter().filter(move |gap| gap.origin == origin);
            let next =
                |seq| gaps().fold(seq, |seq, gap| if gap.last == seq { gap.end } else { seq }) + 1;
            let numbers = std::iter::successors(Some(next(0)), |seq| Some(next(*seq)));

            for seq in numbers.take_while(|seq| *seq <= count) {
                let key = RecordKey { origin, seq };
                ensure!(
                    node.received.contains_key(&key),
                    "{rm} claims to have {replica_ts:?}, but never received {key:?}."
                );

                let is_logged = replica.record(key).is_some();
                let is_blocked = replica.pending().any(|r| r.key() == key);
                ensure!(
                    is_logged == (seq > discarded.get(origin) || is_blocked),
                    "{rm} has discarded the records up to {discarded:?}, but its log {} {key:?}.",
                    if is_logged { "still has" } else { "lacks" }
                );
            }
        }

        for key in node.received.keys() {
            ensure!(
                key.seq <= replica_ts.get(key.origin),
                "{rm} has received {key:?}, but its replica timestamp {replica_ts:?} does not count it."
            );
        }
    }
    Ok(())
}

/// No timestamp decreases, except after a crash.
/// See `docs/reference/properties.md#timestamps-never-decrease`.
pub fn timestamps_are_monotonic(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::MONOTONE)
}

/// A peer has all updates that the timestamp table lists for it, and this replica has them, too.
/// See `docs/reference/properties.md#a-replica-never-overestimates-the-data-of-a-peer`.
pub fn timestamp_table_is_sound(view: &View<'_>) -> Verdict {
    for ((_, a), (peer, b)) in view.replica_pairs() {
        let Some(known) = a.state.causal.timestamp_table.get(peer.index()) else { continue };
        // The row can belong to an earlier or a later member with this entry.
        let configuration = a.state.durable.configuration();
        let is_its_row = configuration
            .map_or(b.state.durable.member_epoch().generation == 0, |configuration| {
                b.changes.is_none() || configuration.name_of(peer) == b.member_name()
            });

        let [i, j] = [a, b].map(|node| view.name_of(node));
        let [own, theirs] = [a, b].map(|node| node.state.durable.replica_ts());
        ensure!(
            !is_its_row || theirs.covers(known),
            "{i} assumes that {j} has {known:?}, but {j} has {theirs:?}."
        );
        ensure!(
            own.covers(known),
            "{i} has noted that {peer:?} has {known:?}, but has only {own:?} itself."
        );
    }
    Ok(())
}

/// A record is discarded only after every replica that needs it has it. No replica keeps records for a read
/// replica. Trimmed records do not count as discarded here.
/// See `docs/reference/properties.md#a-log-record-is-discarded-only-after-every-replica-has-it`.
pub fn discarded_is_everywhere(view: &View<'_>) -> Verdict {
    for ((_, a), (peer, b)) in view.replica_pairs() {
        let discarded = a.state.durable.everywhere();
        let held = b.state.durable.replica_ts();
        let is_lacking = |key: &&RecordKey| {
            key.seq <= discarded.get(key.origin) && key.seq > held.get(key.origin)
        };
        ensure!(
            !view.waits_for(peer) || a.has_removed(b) || held.covers(discarded),
            "{} has discarded the records up to {discarded:?}, but {} has only {held:?}, and lacks {}.",
            view.name_of(a),
            view.name_of(b),
            list(a.received.keys().filter(is_lacking))
        );
    }
    Ok(())
}

/// Discarded records are applied.
/// See `docs/reference/properties.md#a-log-record-is-discarded-only-after-it-is-applied`.
pub fn discarded_is_applied(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let applied = node.applied();
        let replica = &node.state.durable;
        let value_ts = replica.value_ts();
        for record in node.records().filter(|r| replica.record(r.key()).is_none()) {
            ensure!(
                applied.contains(record.update.op.tag) && value_ts.covers(&record.ts),
                "{rm} has discarded {} with the timestamp {:?}, but has applied only {}, and its value \
                 is at {value_ts:?}.",
                update(record),
                record.ts,
                names(node.order())
            );
        }
    }
    Ok(())
}

/// A reply covers every record of its update that the replying replica holds.
/// See `docs/reference/properties.md#a-reply-covers-every-record-of-its-update`.
pub fn replies_cover(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::REPLY)
}

/// A read replica accepts no update, because it has no entry in which to count it.
/// See `docs/reference/properties.md#a-read-replica-records-no-updates`.
pub fn read_replica_makes_no_record(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::READ_ONLY)
}

/// All updates in a sent message are on disk.
/// See `docs/reference/properties.md#nothing-is-sent-before-it-is-durable`.
pub fn durable_before_sent(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::DURABLE)
}

/// Replaying the journal on an empty replica gives the replica's current durable state.
/// See `docs/reference/properties.md#the-journal-reproduces-the-replica`.
pub fn journal_reproduces_replica(view: &View<'_>) -> Verdict {
    let summary = |replica: &DurableState<Application>| {
        let (ts, order) = (replica.replica_ts(), names(&replica.value().order));
        let log = list(replica.log().map(|record| record.key()));
        let mut text = format!("{ts:?}, with {order} applied and {log} in the log");

        let acceptor = replica.acceptor();
        if acceptor.view.has_leader() {
            let accepted = list(&acceptor.accepted);
            text += &format!(", in {:?} with {accepted} accepted", acceptor.view);
        }
        if acceptor.barrier > 0 {
            text += &format!(", and a barrier at position {}", acceptor.barrier);
        }
        text
    };

    for (rm, node) in view.named_replicas() {
        ensure!(
            node.disk == node.state.durable,
            "The disk of {rm} differs from its memory. In memory it has {}. Its disk has {}.",
            summary(&node.state.durable),
            summary(&node.disk)
        );
    }
    Ok(())
}

/// The replica replies to every update, and to every query whose dependencies it has applied, without
/// contact to others.
/// See `docs/reference/properties.md#an-isolated-replica-still-serves-clients`.
pub fn isolated_replica_serves(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::AVAILABLE)
}

/// A replica creates at most one record for an update, however often the client retries it there.
/// See `docs/reference/properties.md#a-replica-records-an-update-once`.
pub fn one_record_each(view: &View<'_>) -> Verdict {
    for (id, node) in &view.replicas {
        let mut keys = BTreeMap::new();
        for record in node.records().filter(|r| r.origin == *id) {
            let first = *keys.entry(record.update.id).or_insert(record.key());
            ensure!(
                first == record.key(),
                "{} has recorded update {} ({:?}) twice: as {first:?}, and again as {:?}.",
                view.name_of(node),
                name(record.update.op.tag),
                record.update.id,
                record.key()
            );
        }
    }
    Ok(())
}

/// No record is written to the journal twice.
/// See `docs/reference/properties.md#a-record-is-journalled-once`.
pub fn journalled_once(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::JOURNALLED_TWICE)
}

/// A replica never logs a record of an update whose identifier it has forgotten.
/// See `docs/reference/properties.md#a-late-duplicate-is-never-applied-again`.
pub fn late_duplicate_is_not_applied(view: &View<'_>) -> Verdict {
    holds_in_steps(view, violation::LATE_DUPLICATE)
}

/// When a replica forgets an identifier, it has received every record of that update.
/// See `docs/reference/properties.md#a-late-duplicate-is-never-recorded-again`.
pub fn late_duplicate_is_not_recorded(view: &View<'_>) -> Verdict {
    for ((i, a), (j, b)) in view.named_pairs() {
        for record in b.records().filter(|r| a.forgotten.contains(&r.update.id)) {
            ensure!(
                a.received.contains_key(&record.key()) || a.has_skipped(record),
                "{i} has removed the identifier {:?} of update {}, but {j} has a record of it that {i} \
                 never received: {:?}.",
                record.update.id,
                name(record.update.op.tag),
                record.key()
            );
        }
    }
    Ok(())
}
