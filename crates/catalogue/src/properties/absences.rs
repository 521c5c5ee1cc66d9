//! Properties of trimming, copies at members, and periods. The other properties hold with them too.

use crate::{
    node::{ReplicaNodeState, violation},
    view::View,
};
use chinwag_proto::{Period, RequestId};
use std::collections::BTreeSet;

/// One of two members holds all records that have left the log of the other, so that its copy fits. A member
/// trims when it may, accepts such a copy, and stays the same member.
/// See `docs/properties.md#one-of-two-members-can-give-the-other-a-copy`.
pub fn copies_are_possible(view: &View<'_>) -> bool {
    view.replica_pairs().all(|((_, a), (_, b))| !lack_each_others_records(a, b))
        && view.replicas.iter().all(|(_, m)| m.violations & violation::COPY == 0)
}

/// Returns whether each of two members lacks a record that the other one has discarded.
fn lack_each_others_records(a: &ReplicaNodeState, b: &ReplicaNodeState) -> bool {
    let lacks = |a: &ReplicaNodeState, b: &ReplicaNodeState| {
        a.member_name().is_some()
            && !b.has_removed(a)
            && !a.state.replica.replica_ts().covers(b.state.replica.discarded())
    };
    lacks(a, b) && lacks(b, a)
}

/// When all members have returned, each replica keeps only the identifiers of the newest window.
/// See `docs/properties.md#old-identifiers-eventually-expire`.
pub fn old_identifiers_expire(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| old_periods(m).next().is_none())
}

/// Returns the periods before the newest window of which a replica needlessly keeps identifiers.
fn old_periods(local: &ReplicaNodeState) -> impl Iterator<Item = Period> {
    let replica = &local.state.replica;
    // A record can have been blocked at the last renewal only if the cut does not cover its timestamp.
    let is_in_cut = move |period| {
        let mut records = local.records().filter(|r| r.update.period == period);
        replica.group().is_some_and(|group| records.all(|r| group.cut.covers(&r.ts)))
    };
    let remembered = local.records().filter(|r| replica.has_executed(r.update.id));
    let kept: BTreeSet<_> =
        replica.kept_periods().chain(remembered.map(|r| r.update.period)).collect();
    kept.into_iter().filter(move |old| old + 1 < replica.period() && is_in_cut(*old))
}

/// Returns whether only the end of its period removes an acknowledged identifier from the table.
///
/// A trimmed record removes no identifiers, and no record removes those of another period. An ordered update
/// can get its position after its client has given it up and acknowledged it.
pub fn is_left_to_expiry(local: &ReplicaNodeState, id: RequestId) -> bool {
    let Some(state) = &local.changes else { return false };
    let replica = &local.state.replica;
    let of_client = || local.records().map(|r| &r.update).filter(|u| u.id.client == id.client);
    let period = of_client().find(|update| update.id == id).map(|update| update.period);
    let is_acknowledged =
        of_client().any(|update| Some(update.period) == period && update.acknowledged > id.serial);
    state.has_trimmed || replica.period() > 0 && (!is_acknowledged || replica.decided(id).is_some())
}

// ---- witnesses ----

/// A record has left a log although a member may lack it.
pub fn a_log_is_trimmed(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| m.state.replica.trimmed().is_some())
}

/// A member has continued with the copy of a peer.
pub fn a_member_has_copied(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| m.changes.as_ref().is_some_and(|c| c.has_installed_copy))
}

/// A replica has dropped the tables of a period in which it has a record.
pub fn a_period_has_expired(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| {
        let is_kept = |period| m.state.replica.kept_periods().any(|kept| kept == period);
        m.state.replica.period() > 0 && m.records().any(|r| !is_kept(r.update.period))
    })
}

/// A replica has a record of a client that has learnt a period from a refusal.
pub fn a_later_period_is_used(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| m.records().any(|r| r.update.period > 0))
}
