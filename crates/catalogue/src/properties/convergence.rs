//! Convergence: all replicas become equal and idle. These are safety properties of idle states, because
//! stateright's `eventually` misses violations at joins and cycles of the state graph.

use super::{absences::is_left_to_expiry, ordered::differ_by_restore};
use crate::{
    application::Tags,
    node::{ClientNodeState, ReplicaNodeState},
    view::View,
};
use chinwag_proto::{LogRecord, Replica, RequestId, Service};

/// After a step, no update or query with met dependencies is still blocked.
/// See `docs/properties.md#nothing-stays-blocked-once-its-dependencies-are-met`.
pub fn nothing_ready_is_blocked(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        let replica = &m.state.replica;
        let value_ts = m.state.replica.value_ts();
        let waits = |r: &LogRecord<_>| {
            !value_ts.covers(&r.update.prev) || r.awaited_barrier(value_ts).is_some()
        };
        replica.pending().all(|r| waits(&r))
            && m.state.causal.waiting.values().all(|q| !value_ts.covers(&q.prev))
    })
}

/// Two replicas with one value timestamp have executed the same updates, and have the same value.
/// See `docs/properties.md#replicas-with-equal-timestamps-have-equal-values`.
pub fn equal_timestamps_equal_values(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let x = &a.state.replica;
        let y = &b.state.replica;
        let same = || x.value().value == y.value().value || !view.constants.commutative;
        x.value_ts() != y.value_ts() || a.applied() == b.applied() && same()
    })
}

/// Two replicas with the same updates give the same answers, independent of the order.
/// See `docs/properties.md#replicas-with-equal-updates-give-equal-answers`.
pub fn equal_updates_equal_answers(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let show = |m: &ReplicaNodeState| m.state.replica.value().value.show();
        a.applied() != b.applied() || show(a) == show(b) || differ_by_restore(a, b)
    })
}

/// The value of each replica has the properties that the service itself demands.
/// See `docs/properties.md#values-have-the-properties-of-their-service`.
pub fn service_invariants_hold(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| m.state.replica.value().value.violated().is_none())
}

/// When no message is in flight and nobody has a reason to send one, all replicas have received and applied
/// the same updates.
/// See `docs/properties.md#idle-replicas-are-equal`.
pub fn idle_is_equal(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let x = &a.state.replica;
        let y = &b.state.replica;
        x.replica_ts() == y.replica_ts()
            && x.value_ts() == y.value_ts()
            && a.applied() == b.applied()
    })
}

/// Every replica has applied every update, except lost updates and those that depend on them.
/// See `docs/properties.md#every-update-is-eventually-applied-everywhere`.
pub fn all_applied_everywhere(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        let replica = &m.state.replica;
        let waiting: Tags = replica.pending().map(|r| r.update.op.tag).collect();
        let abandoned = view.clients.iter().fold(Tags::default(), |all, c| all.union(c.abandoned));
        let known = m.applied().union(waiting).union(lost_updates(view)).union(abandoned);
        replica.pending().all(|r| view.waits_for_lost(&r.update.prev))
            && view.constants.updates.is_subset(known)
    })
}

/// Returns the updates that only a lost replica had, and the updates that clients never send because they
/// depend on lost ones.
fn lost_updates(view: &View<'_>) -> Tags {
    let held = |r: &&crate::view::Record| {
        view.replicas.iter().any(|(_, m)| m.received.contains_key(&r.key()))
    };
    let alone = view.lost.iter().flat_map(|(_, ghost)| ghost.records()).filter(|r| !held(r));
    let alone: Tags = alone.map(|r| r.update.op.tag).collect();
    let mut asked_for = Tags::default();
    for c in &view.clients {
        asked_for = asked_for.union(c.own);
    }
    let blocked = || view.clients.iter().filter(|c| has_seen_lost(view, c));
    let stuck = blocked().any(|c| c.required.is_some());
    // Without its dependencies, an ordered update gets no position, and a causal one can be refused for lack
    // of room. Later requests wait for its reply.
    let unanswered = blocked().filter(|c| !c.state.in_flight.is_empty());
    let alone = unanswered.fold(alone, |all, c| all.union(Tags(c.own.0 & !c.acknowledged.0)));
    let unasked = Tags(view.constants.updates.0 & !asked_for.0);
    alone.union(if stuck { unasked } else { Tags::default() })
}

/// Every client has finished its requests, except clients that wait for a lost update which they have seen.
/// See `docs/properties.md#every-query-is-eventually-answered`.
pub fn all_answered(view: &View<'_>) -> bool {
    view.clients.iter().all(|c| {
        c.required.is_none() && c.state.in_flight.is_empty() && c.state.outbox.is_empty()
            || has_seen_lost(view, c)
    })
}

/// Returns whether a client depends on a lost update. A late reply can take the timestamp of its session past
/// the gap, but its open requests keep their dependencies.
fn has_seen_lost(view: &View<'_>, client: &ClientNodeState) -> bool {
    let open = client.state.in_flight.values().map(|sent| &sent.prev);
    open.chain([&client.state.ts]).any(|ts| view.waits_for_lost(ts))
}

/// All logs are empty, except for records that depend on a lost update.
/// See `docs/properties.md#logs-are-eventually-empty`.
pub fn logs_become_empty(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        let replica = &m.state.replica;
        let stuck = replica.pending().filter(|r| view.waits_for_lost(&r.update.prev));
        replica.log().eq(stuck)
    })
}

/// The deduplication table contains only updates without a later acknowledgement, unless the acknowledging
/// record cannot leave a log, or only the end of a period removes them.
/// See `docs/properties.md#the-deduplication-table-eventually-holds-only-unacknowledged-updates`.
pub fn deduplication_table_empties(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        let replica = &m.state.replica;
        let is_stuck = |client| replica.waiting_of(client).next().is_some();
        count_acknowledged(replica).all(|id| is_stuck(id.client) || is_left_to_expiry(m, id))
    })
}

/// Returns the acknowledged updates in the deduplication table.
///
/// A leader can complete an ordered update after its client has restarted and acknowledged it. Such an
/// identifier stays until the next update of this client, and does not count.
fn count_acknowledged<S: Service>(replica: &Replica<S>) -> impl Iterator<Item = RequestId> {
    let is_needless = |id: &RequestId| {
        let finished = replica.finished(id.client);
        let is_abandoned =
            replica.decided(*id).is_some() && id.serial.incarnation < finished.incarnation;
        id.serial < finished && !is_abandoned
    };
    replica.executed().map(|(id, _)| id).filter(is_needless)
}
