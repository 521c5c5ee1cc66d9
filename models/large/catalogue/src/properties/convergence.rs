//! Convergence: all replicas become equal and idle. We state these liveness goals as invariants of the state
//! at the end of a run, because stateright's `eventually` misses violations at joins and cycles of the state
//! graph.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use super::{absences::is_left_to_expiry, ordered::differ_by_restore};
use crate::{
    application::Tags,
    node::{ModelClientState, ModelReplicaState},
    view::{Record, View},
};
use chinwag_proto::{
    causal::{LogRecord, RequestId},
    node::DurableState,
    service::Service,
};

/// After a step, no update or query with met dependencies is still blocked.
/// See `docs/reference/properties.md#nothing-stays-blocked-once-its-dependencies-are-met`.
pub fn nothing_stable_is_blocked(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let replica = &node.state.durable;
        let value_ts = node.state.durable.value_ts();
        let waits = |r: &LogRecord<_>| {
            !value_ts.covers(&r.update.prev) || r.awaited_barrier(value_ts).is_some()
        };
        replica.pending().all(|r| waits(&r))
            && node.state.causal.waiting.values().all(|q| !value_ts.covers(&q.prev))
    })
}

/// Two replicas with equal value timestamps have applied the same updates. If the service's updates commute,
/// they also have the same value.
/// See `docs/reference/properties.md#replicas-with-equal-timestamps-have-equal-values`.
pub fn equal_timestamps_equal_values(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let x = &a.state.durable;
        let y = &b.state.durable;
        let same = || x.value().value == y.value().value || !view.constants.commutative;
        x.value_ts() != y.value_ts() || a.applied() == b.applied() && same()
    })
}

/// Two replicas with the same updates give the same answers, independent of the order.
/// See `docs/reference/properties.md#replicas-with-equal-updates-give-equal-answers`.
pub fn equal_updates_equal_answers(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let show = |node: &ModelReplicaState| node.state.durable.value().value.show();
        a.applied() != b.applied() || show(a) == show(b) || differ_by_restore(a, b)
    })
}

/// The value of each replica has the properties that the service itself demands.
/// See `docs/reference/properties.md#values-have-the-properties-of-their-service`.
pub fn service_invariants_hold(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| node.state.durable.value().value.violated().is_none())
}

/// When no message is in flight and nobody has a reason to send one, all replicas have received and applied
/// the same updates.
/// See `docs/reference/properties.md#idle-replicas-are-equal`.
pub fn idle_is_equal(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let x = &a.state.durable;
        let y = &b.state.durable;
        x.replica_ts() == y.replica_ts()
            && x.value_ts() == y.value_ts()
            && a.applied() == b.applied()
    })
}

/// Every replica has applied every update, except lost updates and those that depend on them.
/// See `docs/reference/properties.md#every-update-is-eventually-applied-everywhere`.
pub fn all_applied_everywhere(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let replica = &node.state.durable;
        let waiting: Tags = replica.pending().map(|r| r.update.op.tag).collect();
        let abandoned = view.clients.iter().fold(Tags::default(), |all, c| all.union(c.abandoned));
        let known = node.applied().union(waiting).union(lost_updates(view)).union(abandoned);
        replica.pending().all(|r| view.waits_for_lost(&r.update.prev))
            && view.constants.updates.is_subset(known)
    })
}

/// Returns the updates that only a lost replica had, and the updates that clients never send because they
/// depend on lost ones.
fn lost_updates(view: &View<'_>) -> Tags {
    let held =
        |r: &&Record| view.replicas.iter().any(|(_, node)| node.received.contains_key(&r.key()));
    let lost = view.lost.iter().flat_map(|(_, ghost)| ghost.records()).filter(|r| !held(r));
    let lost: Tags = lost.map(|r| r.update.op.tag).collect();

    let mut submitted = Tags::default();
    for c in &view.clients {
        submitted = submitted.union(c.own);
    }
    let blocked = || view.clients.iter().filter(|c| has_seen_lost(view, c));
    let stuck = blocked().any(|c| c.required.is_some());

    // A client that depends on a lost update may never get a reply: an ordered update is never proposed, and
    // a causal one can be refused as overload. Its later requests then wait forever.
    let unanswered = blocked().filter(|c| !c.state.in_flight.is_empty());
    let lost = unanswered.fold(lost, |all, c| all.union(Tags(c.own.0 & !c.acknowledged.0)));

    let unsubmitted = Tags(view.constants.updates.0 & !submitted.0);
    lost.union(if stuck { unsubmitted } else { Tags::default() })
}

/// Every client has finished its requests, except clients that wait for a lost update which they have seen.
/// See `docs/reference/properties.md#every-query-is-eventually-answered`.
pub fn all_answered(view: &View<'_>) -> bool {
    view.clients.iter().all(|c| {
        c.required.is_none() && c.state.in_flight.is_empty() && c.state.outbox.is_empty()
            || has_seen_lost(view, c)
    })
}

/// Returns whether a client depends on a lost update. Its requests in flight count too, because they keep
/// their dependencies even if a late reply moves the session's timestamp past the lost sequence numbers.
fn has_seen_lost(view: &View<'_>, client: &ModelClientState) -> bool {
    let open = client.state.in_flight.values().map(|sent| &sent.prev);
    open.chain([&client.state.ts]).any(|ts| view.waits_for_lost(ts))
}

/// All logs are empty, except for records that depend on a lost update.
/// See `docs/reference/properties.md#logs-are-eventually-empty`.
pub fn logs_become_empty(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let replica = &node.state.durable;
        let stuck = replica.pending().filter(|r| view.waits_for_lost(&r.update.prev));
        replica.log().eq(stuck)
    })
}

/// In the end, the executed operation table holds only updates whose replies their clients have not
/// acknowledged. The exceptions are clients with a record that is blocked forever, and the cases in
/// [`is_left_to_expiry`].
/// See
/// `docs/reference/properties.md#the-executed-operation-table-eventually-holds-only-unacknowledged-updates`.
pub fn executed_table_empties(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let replica = &node.state.durable;
        let is_stuck = |client| replica.pending_from(client).next().is_some();
        acknowledged_ids(replica).all(|id| is_stuck(id.client) || is_left_to_expiry(node, id))
    })
}

/// Returns the acknowledged updates in the executed operation table.
///
/// A leader can complete an ordered update after its client has restarted and acknowledged it. Such an
/// identifier stays until the next update of this client, and does not count.
fn acknowledged_ids<S: Service>(replica: &DurableState<S>) -> impl Iterator<Item = RequestId> {
    let is_needless = |id: &RequestId| {
        let finished = replica.finished(id.client);
        let is_abandoned =
            replica.decided(*id).is_some() && id.serial.incarnation < finished.incarnation;
        id.serial < finished && !is_abandoned
    };
    replica.executed().map(|(id, _)| id).filter(is_needless)
}
