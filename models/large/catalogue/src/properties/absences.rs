//! Properties of the mechanisms that bound a replica's state while a member is absent.
//!
//! To *trim* is to drop records that the absent member still lacks, so that it needs a snapshot later. Each
//! update names a *period*, a counter by which replicas forget old request identifiers. A *window* is a
//! period and the two next to it. A *renewal* is a new configuration that advances the members' periods, and
//! its *cut* is the timestamp of the records that precede it.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties. A
//! *witness* is a situation that a model must reach.

use super::{
    reason::{Verdict, list},
    step_properties::holds_in_steps,
};
use crate::{
    node::{ModelReplicaState, violation},
    view::View,
};
use chinwag_proto::{causal::RequestId, membership::Period};
use std::collections::BTreeSet;

/// Of any two members, at least one has all records that the other has discarded, so the other can use its
/// snapshot. A member also trims when it may, accepts such a snapshot, and keeps its identity.
/// See `docs/reference/properties.md#one-of-two-members-can-give-the-other-a-snapshot`.
pub fn snapshots_are_usable(view: &View<'_>) -> Verdict {
    for ((i, a), (j, b)) in view.named_pairs() {
        let [x, y] = [&a.state.durable, &b.state.durable];
        ensure!(
            !lack_each_others_records(a, b),
            "{i} has only {:?}, but {j} has discarded the records up to {:?}. And {j} has only {:?}, but \
             {i} has discarded those up to {:?}. So a snapshot of either would lose updates of the other.",
            x.replica_ts(),
            y.discarded(),
            y.replica_ts(),
            x.discarded()
        );
    }
    holds_in_steps(view, violation::SNAPSHOT)
}

/// Returns whether each of two members lacks a record that the other one has discarded.
fn lack_each_others_records(a: &ModelReplicaState, b: &ModelReplicaState) -> bool {
    let lacks = |a: &ModelReplicaState, b: &ModelReplicaState| {
        a.member_name().is_some()
            && !b.has_removed(a)
            && !a.state.durable.replica_ts().covers(b.state.durable.discarded())
    };
    lacks(a, b) && lacks(b, a)
}

/// When all members have returned, each replica keeps only the identifiers of the newest window.
/// See `docs/reference/properties.md#old-identifiers-eventually-expire`.
pub fn old_identifiers_expire(view: &View<'_>) -> Verdict {
    for (rm, node) in view.named_replicas() {
        let Some(old) = old_periods(node).next() else { continue };
        let ids = node.records().filter(|r| r.update.period == old).map(|r| r.update.id);
        let text = format!(
            "{rm} has reached period {}, but never drops its table of identifiers for period {old}, in \
             which it has recorded {}.",
            node.state.durable.period(),
            list(ids)
        );
        return Err(text.into());
    }
    Ok(())
}

/// Returns the periods before the newest window whose identifiers the replica keeps without need.
fn old_periods(local: &ModelReplicaState) -> impl Iterator<Item = Period> {
    let replica = &local.state.durable;
    // A period may stay if one of its records was blocked at the last renewal. That is possible only if the
    // cut does not cover the record's timestamp.
    let is_in_cut = move |period| {
        let mut records = local.records().filter(|r| r.update.period == period);
        replica.configuration().is_some_and(|current| records.all(|r| current.cut.covers(&r.ts)))
    };

    let remembered = local.records().filter(|r| replica.has_executed(r.update.id));
    let kept: BTreeSet<_> =
        replica.kept_periods().chain(remembered.map(|r| r.update.period)).collect();
    kept.into_iter().filter(move |old| old + 1 < replica.period() && is_in_cut(*old))
}

/// Returns whether an acknowledged identifier may stay in the executed operation table until its period
/// expires.
///
/// An identifier normally leaves when the record that acknowledges it is discarded. That does not happen if
/// this record was trimmed or belongs to another period, or if an ordered update gets its position only after
/// its client has abandoned and acknowledged it.
pub fn is_left_to_expiry(local: &ModelReplicaState, id: RequestId) -> bool {
    let Some(state) = &local.changes else { return false };
    let replica = &local.state.durable;
    let updates = || local.records().map(|r| &r.update).filter(|u| u.id.client == id.client);
    let period = updates().find(|update| update.id == id).map(|update| update.period);
    let is_acknowledged =
        updates().any(|update| Some(update.period) == period && update.acknowledged > id.serial);

    state.has_trimmed || replica.period() > 0 && (!is_acknowledged || replica.decided(id).is_some())
}

// ---- witnesses ----

/// A record has left a log although a member may lack it.
pub fn a_log_is_trimmed(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| node.state.durable.trimmed().is_some())
}

/// A member has installed the snapshot of a peer.
pub fn a_member_installs_a_snapshot(view: &View<'_>) -> bool {
    view.replicas
        .iter()
        .any(|(_, node)| node.changes.as_ref().is_some_and(|c| c.has_installed_snapshot))
}

/// A replica has dropped the tables of a period in which it has a record.
pub fn a_period_has_expired(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| {
        let is_kept = |period| node.state.durable.kept_periods().any(|kept| kept == period);
        node.state.durable.period() > 0 && node.records().any(|r| !is_kept(r.update.period))
    })
}

/// A replica has a record from a period after the first one, which its client learnt from a refusal.
pub fn a_later_period_is_used(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| node.records().any(|r| r.update.period > 0))
}
