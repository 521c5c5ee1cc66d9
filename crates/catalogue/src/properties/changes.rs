//! Properties of changes of the members. The other properties hold across changes too.

use crate::{
    node::{Goal, ReplicaNodeState},
    view::{Record, View},
};
use chinwag_proto::{Group, MemberState};

/// All replicas that enter an epoch of a timeline have the same group record for it, which has a member.
/// See `docs/properties.md#each-epoch-has-one-group`.
pub fn epochs_have_one_group(view: &View<'_>) -> bool {
    view.all_pairs().all(|(a, b)| {
        groups(a)
            .all(|x| x.is_sound() && groups(b).all(|y| x.is_after(y) || y.is_after(x) || x == y))
    })
}

/// The members end with all records of each replica that was not removed as lost, and with all records that
/// a replica held when it asked to leave.
/// See `docs/properties.md#only-a-lost-member-loses-records`.
pub fn only_lost_members_lose_records(view: &View<'_>) -> bool {
    view.every_replica().all(|(_, source)| missing_records(view, source).next().is_none())
}

/// Returns the records of a replica that must survive, and that a running replica lacks.
fn missing_records<'a>(
    view: &'a View<'_>,
    source: &'a ReplicaNodeState,
) -> impl Iterator<Item = &'a Record> {
    let must_survive = |record: &&Record| {
        source.changes.as_ref().is_some_and(|state| {
            let handed = state.held_at_leave.as_ref().map_or(0, |ts| ts.get(record.origin));
            state.goal != Goal::Lost && (record.origin == state.id || record.key().seq <= handed)
        })
    };
    let is_missing = |record: &&Record| {
        view.replicas.iter().any(|(_, m)| !m.received.contains_key(&record.key()))
    };
    source.records().filter(must_survive).filter(is_missing)
}

/// Each new replica is a member, each removed one has ended, and all others have the same group. No entry
/// waits to be closed, no member is leaving or in an old period, and no record is blocked.
/// See `docs/properties.md#every-change-of-the-members-is-finished`.
pub fn changes_are_finished(view: &View<'_>) -> bool {
    view.replicas.iter().all(|(_, m)| unfinished(view, m).is_none())
}

/// Returns the reason why the changes are not finished at a running replica.
pub fn unfinished(view: &View<'_>, local: &ReplicaNodeState) -> Option<&'static str> {
    let goal = local.changes.as_ref()?.goal;
    let replica = &local.state.replica;
    let running = view.replicas.iter().filter(|(_, m)| m.member_name().is_some()).count();
    let Some(group) = replica.group() else {
        // The only member cannot leave.
        let is_alone = running == 1 && matches!(goal, Goal::Left | Goal::Reader);
        let has_changed = view.replicas.iter().any(|(_, m)| m.state.replica.epoch() > 0);
        return (!is_alone || has_changed).then_some("has no group record");
    };
    let is_member = local.member_name().is_some_and(|name| group.name_of(name.id) == Some(name));
    let has_goal = match goal {
        Goal::Member => is_member,
        Goal::Reader => true,
        Goal::Left | Goal::Lost => is_member && running == 1,
    };
    let problems = [
        (!has_goal, "has not joined, or has not ended"),
        (
            view.replicas.iter().any(|(_, m)| m.state.replica.epoch() > group.epoch),
            "has an old group",
        ),
        (group.members().count() != running, "has a member in its group that does not run"),
        (group.membership().lost != 0, "has an entry that is not closed"),
        (
            group.members().any(|(_, member)| member.period < group.period),
            "has a member in an old period",
        ),
        (replica.leave().is_some(), "still refuses updates"),
        (replica.pending_count() > 0, "has a blocked record"),
    ];
    problems.into_iter().find_map(|(is_true, problem)| is_true.then_some(problem))
}

/// Returns the groups that a replica has entered.
pub fn groups(local: &ReplicaNodeState) -> impl Iterator<Item = &Group> {
    local.changes.iter().flat_map(|state| &state.groups).map(|group| &**group)
}

// ---- witnesses ----

/// A replica that was a reader has made a record.
pub fn a_new_member_records(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(id, m)| {
        let is_new = m.member_name().is_some_and(|name| {
            name.generation > 0 || name.id.0 >= view.constants.membership.replicas
        });
        let cut = groups(m).next().map_or(0, |group| group.cut.get(*id));
        is_new && m.records().any(|r| r.origin == *id && r.key().seq > cut)
    })
}

/// A replica has a group from which a member has left or was removed.
pub fn a_member_is_removed(view: &View<'_>) -> bool {
    let mut entries = view.replicas.iter().flat_map(|(_, m)| groups(m)).flat_map(|g| &g.entries);
    entries.any(|member| member.state != MemberState::Active)
}

/// A member has the entry of an earlier one.
pub fn an_entry_is_reused(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| m.member_name().is_some_and(|name| name.generation > 0))
}

/// A replica has applied a record that depends on a lost one.
pub fn an_orphan_is_applied(view: &View<'_>) -> bool {
    view.replicas.iter().any(|(_, m)| {
        let ran = m.applied();
        m.records()
            .any(|r| m.state.replica.has_lost(&r.update.prev) && ran.contains(r.update.op.tag))
    })
}
