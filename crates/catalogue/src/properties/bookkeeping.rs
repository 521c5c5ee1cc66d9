//! Timestamps, logs, tables and the journal.

use super::step_properties::holds_in_steps;
use crate::{
    node::{Goal, ReplicaNodeState, violation},
    view::View,
};
use chinwag_proto::{RecordKey, ReplicaId, Timestamp};

/// Timestamps have one entry for each founding member until the members change. Tables have one row
/// for each entry, and the value agrees with the deduplication table.
/// See `docs/properties.md#replica-state-is-well-formed`.
pub fn is_well_formed(view: &View<'_>) -> bool {
    let entries = usize::from(view.constants.membership.replicas);
    holds_in_steps(view, violation::MALFORMED)
        && view.replicas.iter().all(|(_, m)| {
            let replica = &m.state.replica;
            let table = &m.state.causal.timestamp_table;
            let has_lengths = replica.value_ts().len() == entries
                && replica.replica_ts().len() == entries
                && replica.log().all(|r| r.ts.len() == entries && r.update.prev.len() == entries);
            let membership =
                replica.group().map_or(view.constants.membership, |group| group.membership());
            (has_lengths || m.changes.is_some())
                && table.len() == usize::from(membership.replicas)
                && replica.executed().all(|(_, ts)| replica.value_ts().covers(&ts))
        })
}

/// No timestamp counts updates that its replica has not recorded.
/// See `docs/properties.md#timestamps-refer-only-to-existing-updates`.
pub fn timestamps_count_existing_updates(view: &View<'_>) -> bool {
    let issued = |k: ReplicaId, m: &ReplicaNodeState, ts: &Timestamp| {
        // After its removal, the numbers of a member continue with a gap or with another member.
        !view.constants.membership.has_entry(k)
            || m.changes.as_ref().is_some_and(|state| state.goal != Goal::Member)
            || ts.get(k) <= m.state.replica.replica_ts().get(k)
    };
    let honest = view.constants.honest_clients;
    let replicas = view.replica_pairs().all(|((_, a), (k, m))| {
        let replica = &a.state.replica;
        let log = replica.log().all(|r| !honest || issued(k, m, &r.update.prev));
        issued(k, m, replica.replica_ts())
            && (!honest || issued(k, m, replica.value_ts()))
            && a.state.causal.timestamp_table.iter().all(|row| issued(k, m, row))
            && log
    });
    let clients = view.client_replica_pairs().all(|(c, k, m)| !honest || issued(k, m, &c.state.ts));
    replicas && clients
}

/// The timestamp of a record contains the updates that its client had seen, and the record itself. It
/// contains nothing else, except for ordered updates if a barrier was raised.
/// See `docs/properties.md#an-updates-timestamp-is-its-dependencies-plus-itself`.
pub fn timestamp_is_dependencies_plus_itself(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        m.records().all(|r| {
            let RecordKey { origin, seq } = r.key();
            r.update.prev.get(origin) < seq && r.is_stamped()
        })
    })
}

/// No two records have the same key or the same timestamp. This includes lost records, because a client may
/// have seen their numbers.
/// See `docs/properties.md#timestamps-are-unique`.
pub fn timestamps_are_unique(view: &View<'_>) -> bool {
    view.all_pairs().all(|(a, b)| {
        // Equal timestamps have equal weights, which are faster to compare.
        let others: Vec<_> = b.records().map(|s| (s.ts.weight(), s)).collect();
        a.received.iter().all(|(key, r)| b.received.get(key).is_none_or(|same| same == r))
            && a.records().all(|r| {
                let weight = r.ts.weight();
                others.iter().all(|(w, s)| *w != weight || r.key() == s.key() || r.ts != s.ts)
            })
    })
}

/// The value contains only updates that are or were in the log.
/// See `docs/properties.md#the-value-contains-only-received-updates`.
pub fn value_within_log(view: &View<'_>) -> bool {
    view.replicas
        .iter()
        .all(|(_, m)| m.state.replica.replica_ts().covers(m.state.replica.value_ts()))
}

/// A replica has received exactly the updates in its replica timestamp. Its log contains those that
/// collection has not passed, and the blocked ones.
/// See `docs/properties.md#the-log-has-no-gaps`.
pub fn log_has_no_gaps(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        let replica = &m.state.replica;
        let replica_ts = replica.replica_ts();
        let gone = replica.discarded();
        let complete = replica_ts.entries().all(|(origin, count)| {
            let gaps = || replica.gaps().iter().filter(move |gap| gap.origin == origin);
            let next =
                |seq| gaps().fold(seq, |seq, gap| if gap.last == seq { gap.end } else { seq }) + 1;
            let numbers = std::iter::successors(Some(next(0)), |seq| Some(next(*seq)));
            numbers.take_while(|seq| *seq <= count).all(|seq| {
                let key = RecordKey { origin, seq };
                let logged = replica.record(key).is_some();
                let is_blocked = replica.pending().any(|r| r.key() == key);
                m.received.contains_key(&key) && logged == (seq > gone.get(origin) || is_blocked)
            })
        });
        complete && m.received.keys().all(|key| key.seq <= replica_ts.get(key.origin))
    })
}

/// No timestamp decreases, except after a crash.
/// See `docs/properties.md#timestamps-never-decrease`.
pub fn timestamps_are_monotonic(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::MONOTONE)
}

/// A peer has all updates that the timestamp table lists for it, and this replica has them, too.
/// See `docs/properties.md#a-replica-never-overestimates-the-data-of-a-peer`.
pub fn timestamp_table_is_sound(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (j, b))| {
        let Some(known) = a.state.causal.timestamp_table.get(j.index()) else { return true };
        // The row can belong to an earlier or a later member with this entry.
        let is_its_row = a
            .state
            .replica
            .group()
            .map_or(b.state.replica.member_epoch().generation == 0, |group| {
                b.changes.is_none() || group.name_of(j) == b.member_name()
            });
        (!is_its_row || b.state.replica.replica_ts().covers(known))
            && a.state.replica.replica_ts().covers(known)
    })
}

/// A record is discarded only after every replica that needs it has it. No replica keeps records for a
/// reader. Trimmed records do not count as discarded here.
/// See `docs/properties.md#a-log-record-is-discarded-only-after-every-replica-has-it`.
pub fn discarded_is_everywhere(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (j, b))| {
        !view.waits_for(j)
            || a.has_removed(b)
            || b.state.replica.replica_ts().covers(a.state.replica.everywhere())
    })
}

/// Discarded records are applied.
/// See `docs/properties.md#a-log-record-is-discarded-only-after-it-is-applied`.
pub fn discarded_is_applied(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        let ran = m.applied();
        let replica = &m.state.replica;
        let gone = |r: &&crate::view::Record| replica.record(r.key()).is_none();
        m.records()
            .filter(gone)
            .all(|r| ran.contains(r.update.op.tag) && replica.value_ts().covers(&r.ts))
    })
}

/// A reply covers every record of its update that the replying replica holds.
/// See `docs/properties.md#a-reply-covers-every-record-of-its-update`.
pub fn replies_cover(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::REPLY)
}

/// A reader takes no update: it has no entry to count it in.
/// See `docs/properties.md#a-reader-records-no-updates`.
pub fn reader_makes_no_record(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::READ_ONLY)
}

/// All updates in a sent message are on disk.
/// See `docs/properties.md#nothing-is-sent-before-it-is-durable`.
pub fn durable_before_sent(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::DURABLE)
}

/// The journal reproduces the replica from an empty one.
/// See `docs/properties.md#the-journal-reproduces-the-replica`.
pub fn journal_reproduces_replica(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| m.disk == m.state.replica)
}

/// The replica replies to every update, and to every query whose dependencies it has applied, without
/// contact to others.
/// See `docs/properties.md#an-isolated-replica-still-serves-clients`.
pub fn isolated_replica_serves(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::AVAILABLE)
}

/// However often an update is requested of one replica, it makes one record of it.
/// See `docs/properties.md#a-replica-records-an-update-once`.
pub fn one_record_each(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(i, m)| {
        let own = || m.records().filter(|r| r.origin == *i).map(|r| r.update.id);
        own().collect::<std::collections::BTreeSet<_>>().len() == own().count()
    })
}

/// The log is a set: nothing is written twice.
/// See `docs/properties.md#a-record-is-journalled-once`.
pub fn journalled_once(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::JOURNALLED_TWICE)
}

/// No record of a forgotten identifier comes in.
/// See `docs/properties.md#a-late-duplicate-is-never-applied-again`.
pub fn late_duplicate_is_not_applied(view: &View<'_>) -> bool {
    holds_in_steps(view, violation::LATE_DUPLICATE)
}

/// When a replica forgets an identifier, it has received every record of that update.
/// See `docs/properties.md#a-late-duplicate-is-never-recorded-again`.
pub fn late_duplicate_is_not_recorded(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let known = |r: &crate::view::Record| a.received.contains_key(&r.key()) || a.has_skipped(r);
        a.forgotten.is_empty()
            || b.records().all(|r| !a.forgotten.contains(&r.update.id) || known(r))
    })
}
