//! Invariants of a replica's bookkeeping: its timestamps, its log, its tables and its journal.
//!
//! A timestamp has one *entry* for each member. The *replica timestamp* counts the records that a replica has
//! received, and the *value timestamp* those that it has applied. A record is *blocked* while it waits for
//! its dependencies. An identifier is *forgotten* once it has left the executed operation table.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use super::step_properties::holds_in_steps;
use crate::{
    node::{Goal, ModelReplicaState, violation},
    view::{Record, View},
};
use chinwag_proto::causal::{RecordKey, ReplicaId, Timestamp};

/// Timestamps have one entry for each founding member until the members change. Tables have one row for each
/// entry, and the value agrees with the executed operation table.
/// See `docs/reference/properties.md#replica-state-is-well-formed`.
pub fn is_well_formed(view: &View<'_>) -> bool {
    let entries = usize::from(view.constants.membership.replicas);
    holds_in_steps(view, violation::MALFORMED)
        && view.replicas.iter().all(|(_, node)| {
            let replica = &node.state.durable;
            let table = &node.state.causal.timestamp_table;
            let has_lengths = replica.value_ts().len() == entries
                && replica.replica_ts().len() == entries
                && replica.log().all(|r| r.ts.len() == entries && r.update.prev.len() == entries);
            let membership = replica
                .configuration()
                .map_or(view.constants.membership, |current| current.membership());

            (has_lengths || node.changes.is_some())
                && table.len() == usize::from(membership.replicas)
                && replica.executed().all(|(_, ts)| replica.value_ts().covers(&ts))
        })
}

/// No timestamp counts more updates of a replica than that replica has recorded.
/// See `docs/reference/properties.md#timestamps-refer-only-to-existing-updates`.
pub fn timestamps_count_existing_updates(view: &View<'_>) -> bool {
    let issued = |id: ReplicaId, node: &ModelReplicaState, ts: &Timestamp| {
        // After a member's removal, its entry skips sequence numbers or passes to another member.
        !view.constants.membership.has_entry(id)
            || node.changes.as_ref().is_some_and(|state| state.goal != Goal::Member)
            || ts.get(id) <= node.state.durable.replica_ts().get(id)
    };

    let honest = view.constants.honest_clients;
    let replicas = view.replica_pairs().all(|((_, a), (id, node))| {
        let replica = &a.state.durable;
        let log = replica.log().all(|r| !honest || issued(id, node, &r.update.prev));
        issued(id, node, replica.replica_ts())
            && (!honest || issued(id, node, replica.value_ts()))
            && a.state.causal.timestamp_table.iter().all(|row| issued(id, node, row))
            && log
    });
    let clients =
        view.client_replica_pairs().all(|(c, id, node)| !honest || issued(id, node, &c.state.ts));

    replicas && clients
}

/// The timestamp of a record contains the updates that its client had seen, and the record itself. It
/// contains nothing else, unless its replica had promised to place new records after an immediate update.
/// See `docs/reference/properties.md#an-updates-timestamp-is-its-dependencies-plus-itself`.
pub fn timestamp_is_dependencies_plus_itself(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        node.records().all(|r| {
            let RecordKey { origin, seq } = r.key();
            r.update.prev.get(origin) < seq && r.has_valid_timestamp()
        })
    })
}

/// No two records have the same key or the same timestamp. This includes lost records, because a client may
/// have seen their numbers.
/// See `docs/reference/properties.md#timestamps-are-unique`.
pub fn timestamps_are_unique(view: &View<'_>) -> bool {
    view.all_pairs().all(|(a, b)| {
        // Equal timestamps have equal weights (sums of their entries), which are faster to compare.
        let others: Vec<_> = b.records().map(|s| (s.ts.weight(), s)).collect();
        a.received.iter().all(|(key, r)| b.received.get(key).is_none_or(|same| same == r))
            && a.records().all(|r| {
                let weight = r.ts.weight();
                others.iter().all(|(w, s)| *w != weight || r.key() == s.key() || r.ts != s.ts)
            })
    })
}

/// The value contains only updates that are or were in the log.
/// See `docs/reference/properties.md#the-value-contains-only-received-updates`.
pub fn value_within_log(view: &View<'_>) -> bool {
    view.replicas
        .iter()
        .all(|(_, node)| node.state.durable.replica_ts().covers(node.state.durable.value_ts()))
}

/// A replica has received exactly the records that its replica timestamp counts. Its log contains those that
/// garbage collection has not reached yet, and the blocked ones.
/// See `docs/reference/properties.md#the-log-has-no-gaps`.
pub fn log_has_no_gaps(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let replica = &node.state.durable;
        let replica_ts = replica.replica_ts();
        let discarded = replica.discarded();

        let complete = replica_ts.entries().all(|(origin, count)| {
            // Step over the sequence numbers that were skipped deliberately, such as those of a lost member.
            let gaps = || replica.gaps().iter().filter(move |gap| gap.origin == origin);
            let next =
                |seq| gaps().fold(seq, |seq, gap| if gap.last == seq { gap.end } else { seq }) + 1;
            let numbers = std::iter::successors(Some(next(0)), |seq| Some(next(*seq)));
            numbers.take_while(|seq| *seq <= count).all(|seq| {
                let key = RecordKey { origin, seq };
                let logged = replica.record(key).is_some();
                let is_blocked = replica.pending().any(|r| r.key() == key);
                node.received.contains_key(&key)
                    && logged == (seq > discarded.get(origin) || is_blocked)
            })
        });

        complete && node.received.keys().all(|key| key.seq <= replica_ts.get(key.origin))
    })
}

/// No timestamp decreases, except after a crash.
/// See `docs/reference/properties.md#timestamps-never-decrease`.
pub fn timestamps_are_monotonic(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::MONOTONE)
}

/// A peer has all updates that the timestamp table lists for it, and this replica has them, too.
/// See `docs/reference/properties.md#a-replica-never-overestimates-the-data-of-a-peer`.
pub fn timestamp_table_is_sound(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (peer, b))| {
        let Some(known) = a.state.causal.timestamp_table.get(peer.index()) else { return true };
        // The row can belong to an earlier or a later member with this entry.
        let configuration = a.state.durable.configuration();
        let is_its_row = configuration
            .map_or(b.state.durable.member_epoch().generation == 0, |configuration| {
                b.changes.is_none() || configuration.name_of(peer) == b.member_name()
            });

        (!is_its_row || b.state.durable.replica_ts().covers(known))
            && a.state.durable.replica_ts().covers(known)
    })
}

/// A record is discarded only after every replica that needs it has it. No replica keeps records for a read
/// replica. Trimmed records do not count as discarded here.
/// See `docs/reference/properties.md#a-log-record-is-discarded-only-after-every-replica-has-it`.
pub fn discarded_is_everywhere(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (peer, b))| {
        !view.waits_for(peer)
            || a.has_removed(b)
            || b.state.durable.replica_ts().covers(a.state.durable.everywhere())
    })
}

/// Discarded records are applied.
/// See `docs/reference/properties.md#a-log-record-is-discarded-only-after-it-is-applied`.
pub fn discarded_is_applied(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let applied = node.applied();
        let replica = &node.state.durable;
        let discarded = |r: &&Record| replica.record(r.key()).is_none();
        node.records()
            .filter(discarded)
            .all(|r| applied.contains(r.update.op.tag) && replica.value_ts().covers(&r.ts))
    })
}

/// A reply covers every record of its update that the replying replica holds.
/// See `docs/reference/properties.md#a-reply-covers-every-record-of-its-update`.
pub fn replies_cover(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::REPLY)
}

/// A read replica accepts no update, because it has no entry in which to count it.
/// See `docs/reference/properties.md#a-read-replica-records-no-updates`.
pub fn read_replica_makes_no_record(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::READ_ONLY)
}

/// All updates in a sent message are on disk.
/// See `docs/reference/properties.md#nothing-is-sent-before-it-is-durable`.
pub fn durable_before_sent(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::DURABLE)
}

/// Replaying the journal on an empty replica gives the replica's current durable state.
/// See `docs/reference/properties.md#the-journal-reproduces-the-replica`.
pub fn journal_reproduces_replica(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| node.disk == node.state.durable)
}

/// The replica replies to every update, and to every query whose dependencies it has applied, without
/// contact to others.
/// See `docs/reference/properties.md#an-isolated-replica-still-serves-clients`.
pub fn isolated_replica_serves(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::AVAILABLE)
}

/// A replica creates at most one record for an update, however often the client retries it there.
/// See `docs/reference/properties.md#a-replica-records-an-update-once`.
pub fn one_record_each(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(i, node)| {
        let own = || node.records().filter(|r| r.origin == *i).map(|r| r.update.id);
        own().collect::<std::collections::BTreeSet<_>>().len() == own().count()
    })
}

/// No record is written to the journal twice.
/// See `docs/reference/properties.md#a-record-is-journalled-once`.
pub fn journalled_once(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::JOURNALLED_TWICE)
}

/// A replica never logs a record of an update whose identifier it has forgotten.
/// See `docs/reference/properties.md#a-late-duplicate-is-never-applied-again`.
pub fn late_duplicate_is_not_applied(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::LATE_DUPLICATE)
}

/// When a replica forgets an identifier, it has received every record of that update.
/// See `docs/reference/properties.md#a-late-duplicate-is-never-recorded-again`.
pub fn late_duplicate_is_not_recorded(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let known = |r: &Record| a.received.contains_key(&r.key()) || a.has_skipped(r);
        a.forgotten.is_empty()
            || b.records().all(|r| !a.forgotten.contains(&r.update.id) || known(r))
    })
}
