//! Properties of reconfigurations. All other properties hold across reconfigurations too.
//!
//! Each configuration begins an *epoch*, and each restore from a backup begins a *timeline*. A member owns
//! one *entry* of the timestamps. The entry of a lost member is *closed* once the others have agreed on its
//! last surviving record. A *period* is the counter by which replicas forget old request identifiers.
//!
//! Each predicate reads a [`View`], the states of some nodes at one moment. `mod.rs` lists all properties. A
//! *witness* is a situation that a model must reach.

use super::reason::{Verdict, join, update};
use crate::{
    node::{Goal, ModelReplicaState},
    view::{Record, View},
};
use chinwag_proto::membership::{Configuration, MemberState};

/// All replicas that enter an epoch of a timeline have the same configuration for it, and that configuration
/// has at least one member.
/// See `docs/reference/properties.md#each-epoch-has-one-configuration`.
pub fn epochs_have_one_configuration(view: &View<'_>) -> Verdict {
    for (a, b) in view.all_pairs() {
        let [i, j] = [a, b].map(|node| view.name_of(node));
        for x in configurations(a) {
            ensure!(x.is_sound(), "{i} has entered {x}, which is not a valid configuration.");
            for y in configurations(b) {
                ensure!(
                    x.is_after(y) || y.is_after(x) || x == y,
                    "{i} has entered {x}, but {j} has entered another configuration for the same epoch: {y}."
                );
            }
        }
    }
    Ok(())
}

/// In the end, the running replicas have every record whose origin was not removed as lost, and every record
/// that a replica held when it asked to leave.
/// See `docs/reference/properties.md#only-a-lost-member-loses-records`.
pub fn only_lost_members_lose_records(view: &View<'_>) -> Verdict {
    for (_, source) in view.every_replica() {
        for record in surviving_records(source) {
            for (rm, node) in view.named_replicas() {
                ensure!(
                    node.received.contains_key(&record.key()),
                    "{rm} never receives {}. {} had that record, and was not removed as lost.",
                    update(record),
                    view.name_of(source)
                );
            }
        }
    }
    Ok(())
}

/// Returns the records of a replica that must survive.
fn surviving_records(source: &ModelReplicaState) -> impl Iterator<Item = &Record> {
    source.records().filter(|record| {
        source.changes.as_ref().is_some_and(|state| {
            let handed = state.held_at_leave.as_ref().map_or(0, |ts| ts.get(record.origin));
            state.goal != Goal::Lost && (record.origin == state.id || record.key().seq <= handed)
        })
    })
}

/// In the end, each new replica is a member, each removed one has shut down, and all others have the same
/// configuration. No entry waits to be closed, no member is leaving or in an old period, and no record waits
/// for its dependencies.
/// See `docs/reference/properties.md#every-reconfiguration-is-finished`.
pub fn changes_are_finished(view: &View<'_>) -> Verdict {
    view.replicas.iter().try_for_each(|(_, node)| is_finished(view, node))
}

/// Checks that the reconfigurations are finished at a running replica.
fn is_finished(view: &View<'_>, local: &ModelReplicaState) -> Verdict {
    let Some(goal) = local.changes.as_ref().map(|state| state.goal) else { return Ok(()) };
    let rm = view.name_of(local);
    let replica = &local.state.durable;
    let running = view.replicas.iter().filter(|(_, node)| node.member_name().is_some()).count();
    let Some(configuration) = replica.configuration() else {
        // The only member cannot leave.
        let is_alone = running == 1 && matches!(goal, Goal::Left | Goal::ReadReplica);
        let has_changed = view.replicas.iter().any(|(_, node)| node.state.durable.epoch() > 0);
        ensure!(is_alone && !has_changed, "{rm} never gets a new configuration.");
        return Ok(());
    };

    let is_member =
        local.member_name().is_some_and(|name| configuration.name_of(name.id) == Some(name));
    match goal {
        Goal::Member => {
            ensure!(is_member, "{rm} never becomes a member: it ends in {configuration}.")
        }
        Goal::ReadReplica => {}
        Goal::Left | Goal::Lost => ensure!(
            is_member && running == 1,
            "{rm} should leave or be removed, but never shuts down: it ends in {configuration}."
        ),
    }

    for (other, node) in view.named_replicas() {
        let epoch = node.state.durable.epoch();
        ensure!(
            epoch <= configuration.epoch,
            "{rm} ends in {configuration}, but {other} has reached epoch {epoch}."
        );
    }
    ensure!(
        configuration.members().count() == running,
        "{rm} ends in {configuration}, but the number of running members is {running}."
    );
    ensure!(
        configuration.membership().lost == 0,
        "{rm} ends in {configuration}, and never closes the entry of the lost member."
    );
    for (name, member) in configuration.members() {
        ensure!(
            member.period >= configuration.period,
            "{rm} ends in {configuration}, but {name} stays in period {}.",
            member.period
        );
    }

    ensure!(
        replica.leave_request().is_none(),
        "{rm} ends in {configuration}, and still refuses updates because it has asked to leave."
    );
    ensure!(
        replica.pending_count() == 0,
        "{rm} ends in {configuration} with its value at {:?}, and never applies {}.",
        replica.value_ts(),
        join(replica.pending().map(|r| format!("{} with the timestamp {:?}", update(&r), r.ts)))
    );
    Ok(())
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
