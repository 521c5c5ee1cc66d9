//! Properties of reconfigurations. All other properties hold across reconfigurations too.
//!
//! Each configuration begins an *epoch*, and each restore from a backup begins a *timeline*. A member owns
//! one *entry* of the timestamps. The entry of a lost member is *closed* once the others have agreed on its
//! last surviving record. A *period* is the counter by which replicas forget old request identifiers.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties. A
//! *witness* is a situation that a model must reach.

use crate::{
    node::{Goal, ModelReplicaState},
    view::{Record, View},
};
use chinwag_proto::membership::{Configuration, MemberState};

/// All replicas that enter an epoch of a timeline have the same configuration for it, and that configuration
/// has at least one member.
/// See `docs/reference/properties.md#each-epoch-has-one-configuration`.
pub fn epochs_have_one_configuration(view: &View<'_>) -> bool {
    view.all_pairs().all(|(a, b)| {
        configurations(a).all(|x| {
            x.is_sound() && configurations(b).all(|y| x.is_after(y) || y.is_after(x) || x == y)
        })
    })
}

/// In the end, the running replicas have every record whose origin was not removed as lost, and every record
/// that a replica held when it asked to leave.
/// See `docs/reference/properties.md#only-a-lost-member-loses-records`.
pub fn only_lost_members_lose_records(view: &View<'_>) -> bool {
    view.every_replica().all(|(_, source)| missing_records(view, source).next().is_none())
}

/// Returns the records of a replica that must survive, and that a running replica lacks.
fn missing_records<'a>(
    view: &'a View<'_>,
    source: &'a ModelReplicaState,
) -> impl Iterator<Item = &'a Record> {
    let must_survive = |record: &&Record| {
        source.changes.as_ref().is_some_and(|state| {
            let handed = state.held_at_leave.as_ref().map_or(0, |ts| ts.get(record.origin));
            state.goal != Goal::Lost && (record.origin == state.id || record.key().seq <= handed)
        })
    };
    let is_missing = |record: &&Record| {
        view.replicas.iter().any(|(_, node)| !node.received.contains_key(&record.key()))
    };

    source.records().filter(must_survive).filter(is_missing)
}

/// In the end, each new replica is a member, each removed one has shut down, and all others have the same
/// configuration. No entry waits to be closed, no member is leaving or in an old period, and no record waits
/// for its dependencies.
/// See `docs/reference/properties.md#every-reconfiguration-is-finished`.
pub fn changes_are_finished(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, node)| unfinished(view, node).is_none())
}

/// Returns the reason why the reconfigurations are not finished at a running replica.
pub fn unfinished(view: &View<'_>, local: &ModelReplicaState) -> Option<&'static str> {
    let goal = local.changes.as_ref()?.goal;
    let replica = &local.state.durable;
    let running = view.replicas.iter().filter(|(_, node)| node.member_name().is_some()).count();
    let Some(configuration) = replica.configuration() else {
        // The only member cannot leave.
        let is_alone = running == 1 && matches!(goal, Goal::Left | Goal::ReadReplica);
        let has_changed = view.replicas.iter().any(|(_, node)| node.state.durable.epoch() > 0);
        return (!is_alone || has_changed).then_some("has no configuration");
    };

    let is_member =
        local.member_name().is_some_and(|name| configuration.name_of(name.id) == Some(name));
    let has_goal = match goal {
        Goal::Member => is_member,
        Goal::ReadReplica => true,
        Goal::Left | Goal::Lost => is_member && running == 1,
    };

    let problems = [
        (!has_goal, "has not joined, or has not ended"),
        (
            view.replicas.iter().any(|(_, node)| node.state.durable.epoch() > configuration.epoch),
            "has an old configuration",
        ),
        (
            configuration.members().count() != running,
            "has a member in its configuration that does not run",
        ),
        (configuration.membership().lost != 0, "has an entry that is not closed"),
        (
            configuration.members().any(|(_, member)| member.period < configuration.period),
            "has a member in an old period",
        ),
        (replica.leave_request().is_some(), "still refuses updates"),
        (replica.pending_count() > 0, "has a blocked record"),
    ];
    problems.into_iter().find_map(|(is_true, problem)| is_true.then_some(problem))
}

/// Returns the configurations that a replica has entered.
pub fn configurations(local: &ModelReplicaState) -> impl Iterator<Item = &Configuration> {
    local
        .changes
        .iter()
        .flat_map(|state| &state.configurations)
        .map(|configuration| &**configuration)
}

// ---- witnesses ----

/// A member that joined during the run has created a record.
pub fn a_new_member_records(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(id, node)| {
        let is_new = node.member_name().is_some_and(|name| {
            name.generation > 0 || name.id.0 >= view.constants.membership.replicas
        });
        let cut = configurations(node).next().map_or(0, |configuration| configuration.cut.get(*id));
        is_new && node.records().any(|r| r.origin == *id && r.key().seq > cut)
    })
}

/// A replica has a configuration from which a member has left or was removed.
pub fn a_member_is_removed(view: &View<'_>) -> bool {
    let mut entries =
        view.replicas.iter().flat_map(|(_, node)| configurations(node)).flat_map(|c| &c.entries);
    entries.any(|member| member.state != MemberState::Active)
}

/// A member has the entry of an earlier one.
pub fn an_entry_is_reused(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| node.member_name().is_some_and(|name| name.generation > 0))
}

/// A replica has applied a record that depends on a lost one.
pub fn an_orphan_is_applied(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, node)| {
        let applied = node.applied();
        node.records().any(|r| {
            node.state.durable.has_lost(&r.update.prev) && applied.contains(r.update.op.tag)
        })
    })
}
