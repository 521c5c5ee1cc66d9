//! Properties of applied updates: which, in which order, and how often.

use crate::{
    application::{FENCE, Tags},
    node::Dependencies,
    view::{Record, View},
};
use chinwag_proto::{ReplicaId, Timestamp};

/// An executed record is covered, a covered record is executed, and nothing else is in the timestamp.
/// See `docs/properties.md#the-value-contains-exactly-the-updates-that-its-timestamp-covers`.
pub fn value_matches_timestamp(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        let replica = &m.state.replica;
        let ran = m.applied();
        let covered = || m.records().filter(|r| replica.value_ts().covers(&r.ts));
        let mut merged = view.constants.membership.zero();
        for r in covered() {
            merged.merge(&r.ts);
        }
        for gap in replica.gaps() {
            merged.set(gap.origin, merged.get(gap.origin).max(gap.end));
        }
        covered().all(|r| ran.contains(r.update.op.tag)) && merged == *replica.value_ts()
    })
}

/// A timestamp that contains an update also contains the dependencies of this update. Malicious clients are
/// exempt.
/// See `docs/properties.md#timestamps-are-causally-closed`.
pub fn timestamps_are_closed(view: &View<'_>) -> bool {
    let closed = |ts: &Timestamp, r: &Record| ts.get(r.origin) != r.key().seq || ts.covers(&r.ts);
    // Behind a barrier, a client learns a position before the dependencies of that position are decided.
    let is_causal = |r: &&Record| r.origin != ReplicaId::SEQUENCER;
    !view.constants.honest_clients
        || view
            .replica_pairs()
            .all(|((_, a), (_, b))| b.records().all(|r| closed(a.state.replica.value_ts(), r)))
            && view
                .client_replica_pairs()
                .all(|(c, _, m)| m.records().filter(is_causal).all(|r| closed(&c.state.ts, r)))
}

/// A replica applies an update after all updates in its dependencies.
/// See `docs/properties.md#updates-are-applied-in-causal-order`.
pub fn execution_respects_causality(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| {
        let own: Vec<_> = a.records().collect();
        let further =
            b.records().filter(|r| a.received.get(&r.key()).is_none_or(|same| **same != **r));
        let mut unapplied: Vec<_> = a.records().chain(further).collect();
        // A fence has no effect, so the order of the applied operations omits it.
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

/// Causal order, checked by the actions of the clients and without timestamps.
/// See `docs/properties.md#updates-are-applied-after-everything-their-clients-had-seen`.
pub fn execution_respects_client_dependencies(view: &View<'_>) -> bool {
    applied_after(view, |cause| cause.own.union(cause.read).union(cause.told))
}

/// Returns whether every replica applied the updates of each client after the updates in `past`.
pub(super) fn applied_after(view: &View<'_>, past: fn(&Dependencies) -> Tags) -> bool {
    view.client_replica_pairs().all(|(client, _, manager)| {
        client.dependencies.iter().all(|cause| {
            let order = manager.order();
            let Some(at) = order.iter().position(|tag| *tag == cause.tag) else { return true };
            // An acknowledged update is applied although its dependencies are lost with a member.
            let mut own = manager.records().filter(|r| r.update.op.tag == cause.tag);
            past(cause).is_subset(order[..at].iter().copied().collect())
                || manager.changes.is_some()
                    && own.any(|r| manager.state.replica.has_lost(&r.update.prev))
        })
    })
}

/// No replica applies an operation twice, however often it was sent.
/// See `docs/properties.md#an-update-is-applied-at-most-once`.
pub fn at_most_once(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| m.applied().0.count_ones() as usize == m.order().len())
}

/// A record that does not wait any more belongs to an operation that ran.
/// See `docs/properties.md#no-update-is-mistaken-for-another`.
pub fn no_false_duplicate(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| {
        let ran = m.applied();
        let waiting = Tags::from_iter(m.state.replica.pending().map(|r| r.update.op.tag));
        m.records().all(|r| ran.contains(r.update.op.tag) || waiting.contains(r.update.op.tag))
    })
}
