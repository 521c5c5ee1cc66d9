//! Properties that say which updates a replica applies, in which order, and how often.
//!
//! A *tag* identifies an update within a model. One update has several records if its client retried it at
//! several replicas.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties.

use crate::{
    application::{FENCE, Tags},
    node::Dependencies,
    view::{Record, View},
};
use chinwag_proto::causal::{ReplicaId, Timestamp};

/// A replica has applied every received record that its value timestamp covers. That timestamp contains
/// nothing but these records and deliberately skipped sequence numbers.
/// See `docs/reference/properties.md#the-value-contains-exactly-the-updates-that-its-timestamp-covers`.
pub fn value_matches_timestamp(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let replica = &node.state.durable;
        let applied = node.applied();
        let covered = || node.records().filter(|r| replica.value_ts().covers(&r.ts));

        let mut merged = view.constants.membership.zero();
        for r in covered() {
            merged.merge(&r.ts);
        }
        for gap in replica.gaps() {
            merged.set(gap.origin, merged.get(gap.origin).max(gap.end));
        }

        covered().all(|r| applied.contains(r.update.op.tag)) && merged == *replica.value_ts()
    })
}

/// A timestamp that contains an update also contains the dependencies of this update. Malicious clients are
/// exempt.
/// See `docs/reference/properties.md#timestamps-are-causally-closed`.
pub fn timestamps_are_closed(view: &View<'_>) -> bool {
    if !view.constants.honest_clients {
        return true;
    }

    let closed = |ts: &Timestamp, r: &Record| ts.get(r.origin) != r.key().seq || ts.covers(&r.ts);
    // Ordered records are exempt for clients. While an immediate update is being prepared, a reply can name
    // its position before the leader has decided its dependencies.
    let is_causal = |r: &&Record| r.origin != ReplicaId::SEQUENCER;

    let mut replicas = view.replica_pairs();
    let mut clients = view.client_replica_pairs();
    replicas.all(|((_, a), (_, b))| b.records().all(|r| closed(a.state.durable.value_ts(), r)))
        && clients
            .all(|(c, _, node)| node.records().filter(is_causal).all(|r| closed(&c.state.ts, r)))
}

/// A replica applies an update after all updates in its dependencies.
/// See `docs/reference/properties.md#updates-are-applied-in-causal-order`.
pub fn execution_respects_causality(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let own: Vec<_> = a.records().collect();
        let further =
            b.records().filter(|r| a.received.get(&r.key()).is_none_or(|same| **same != **r));
        let mut unapplied: Vec<_> = a.records().chain(further).collect();
        // A fence, the no-op with which a leader fills a position, never appears among the applied updates.
        unapplied.retain(|r| r.update.op.tag != FENCE && !a.has_skipped(r));

        a.order().iter().all(|tag| {
            let mut applied = own.iter().filter(|r| r.update.op.tag == *tag);
            let ordered =
                applied.all(|r| unapplied.iter().all(|later| !r.update.prev.covers(&later.ts)));
            unapplied.retain(|r| r.update.op.tag != *tag);
            ordered
        })
    })
}

/// A replica applies an update after all updates that its client had written, read or been told about. This
/// checks causal order without relying on the protocol's timestamps.
/// See `docs/reference/properties.md#updates-are-applied-after-everything-their-clients-had-seen`.
pub fn execution_respects_client_dependencies(view: &View<'_>) -> bool {
    applied_after(view, |cause| cause.own.union(cause.read).union(cause.told))
}

/// Returns whether every replica applied the updates of each client after the updates in `past`.
pub(super) fn applied_after(view: &View<'_>, past: fn(&Dependencies) -> Tags) -> bool {
    view.client_replica_pairs().all(|(client, _, node)| {
        client.dependencies.iter().all(|cause| {
            let order = node.order();
            let Some(at) = order.iter().position(|tag| *tag == cause.tag) else { return true };

            // As an exception, an update is applied without dependencies that were lost with a member.
            let mut own = node.records().filter(|r| r.update.op.tag == cause.tag);
            past(cause).is_subset(order[..at].iter().copied().collect())
                || node.changes.is_some()
                    && own.any(|r| node.state.durable.has_lost(&r.update.prev))
        })
    })
}

/// No replica applies an operation twice, however often it was sent.
/// See `docs/reference/properties.md#an-update-is-applied-at-most-once`.
pub fn at_most_once(view: &View<'_>) -> bool {
    view.replicas
        .iter()
        .all(|(_, node)| node.applied().0.count_ones() as usize == node.order().len())
}

/// Every received update is applied or waits for its dependencies, so none is dropped as a false duplicate.
/// See `docs/reference/properties.md#no-update-is-mistaken-for-another`.
pub fn no_false_duplicate(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| {
        let applied = node.applied();
        let waiting = Tags::from_iter(node.state.durable.pending().map(|r| r.update.op.tag));
        node.records()
            .all(|r| applied.contains(r.update.op.tag) || waiting.contains(r.update.op.tag))
    })
}
