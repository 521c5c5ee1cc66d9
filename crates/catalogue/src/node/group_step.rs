//! The step properties of a replica in a model with group records. `replica_step.rs` has those of a cluster
//! with fixed members.
//!
//! A model submits only a few commands, and trims without a limit. Further inputs are therefore tried on a
//! copy of the state, which adds no states to the search.

use super::{ReplicaNodeState, trials::STRANGER, violation};
use crate::application::Application;
use chinwag_proto::{
    Change, Effects, GAP_NUMBERS, Group, GroupAction, GroupCommand, Input, ManagerState,
    MemberState, Message, Phase, ReplicaId, ReplicaManager, Sender, Sequencing, Timestamp,
};

/// One step of a replica.
pub(super) struct GroupStep<'a> {
    pub node: &'a ReplicaManager,
    pub before: &'a ReplicaNodeState,
    pub after: &'a ReplicaNodeState,
    pub journal: &'a [Change<Application>],
}

impl GroupStep<'_> {
    /// Returns the properties that the step breaks, as bits of [`violation`].
    pub fn check(&self) -> u64 {
        let [before, after] = [&self.before.state, &self.after.state];
        let has_entered = after.replica.epoch() > before.replica.epoch();
        let has_new_command = after.sequencer.command != before.sequencer.command;
        let properties = [
            (self.accepts_only_successors(), violation::GROUP),
            (!has_entered || self.ignores_invalid_commands(), violation::COMMAND),
            (!has_new_command || self.keeps_its_command(), violation::COMMAND),
            (!has_entered || self.trims_in_steps(), violation::COPY),
            (!has_entered || self.continues_to_lead(), violation::PROGRESS),
            (!has_entered || self.follows_its_group(), violation::MALFORMED),
        ];
        properties.iter().filter(|(holds, _)| !holds).fold(0, |found, (_, bit)| found | bit)
    }

    fn accepts_only_successors(&self) -> bool {
        let mut entered: Option<&Group> = None;
        self.journal.iter().all(|change| match change {
            Change::Enter { group, .. } => {
                entered = Some(group);
                true
            }
            Change::Accept { proposal } => proposal.group.as_ref().is_none_or(|new| {
                let first = self.node.group(&self.before.state.replica);
                let old = entered.unwrap_or(&first);
                counts_one_change(old, new)
                    && places_new_member(old, new)
                    && skips_lost(old, new)
                    && self.moves_safely(old, new)
            }),
            _ => true,
        })
    }

    /// A member that moves to the newest period keeps its last window, and the cut has its older records.
    fn moves_safely(&self, old: &Group, new: &Group) -> bool {
        let mut staying = new.members().filter(|(name, _)| old.name_of(name.id) == Some(*name));
        staying.all(|(name, member)| {
            let last = &old.entries[name.id.index()];
            let has_handed_over = self.after.records().all(|record| {
                record.origin != name.id
                    || record.update.period.abs_diff(last.period) <= 1
                    || record.key().seq <= new.cut.get(name.id)
            });
            member == last
                || [member.previous_period, member.period] == [last.period, new.period]
                    && has_handed_over
        })
    }

    /// A replica has the period of its group. Only after a restore, an update of an unknown entry is lost.
    fn follows_its_group(&self) -> bool {
        let replica = &self.after.state.replica;
        let group = self.node.group(replica);
        let is_lost = |count| replica.has_lost(&Timestamp::zero(1).with(STRANGER, count));
        group.period == replica.period()
            && [0, 1, group.timeline().start].map(is_lost)
                == [false, group.timeline().start > 0, false]
    }

    /// The last leader begins a view of the new epoch, so that no request waits for a timeout.
    fn continues_to_lead(&self) -> bool {
        !matches!(self.before.state.sequencer.phase, Phase::Leader { .. })
            || self.node.is_removed(&self.after.state.replica)
            || self.after.state.sequencer.phase != Phase::Follower
    }

    fn ignores_invalid_commands(&self) -> bool {
        let state = &self.after.state;
        let group = self.node.group(&state.replica);
        let me = self.node.id;
        let mut invalid = vec![
            (me, GroupAction::RemoveLost { id: STRANGER }),
            (STRANGER, GroupAction::Move { id: STRANGER, address: "new".into(), key: None }),
            (me, GroupAction::Renew { epoch: group.epoch - 1, ends_period: true }),
        ];
        if let Some((_, member)) = group.members().last() {
            let address = member.address.clone();
            let directory = member.directory;
            invalid.push((me, GroupAction::Join { key: None, address, directory: u32::MAX }));
            invalid.push((me, GroupAction::Join { key: None, address: "new".into(), directory }));
        }
        match self.any_peer() {
            Some(peer) => invalid.extend([
                (peer, GroupAction::Move { id: me, address: "new".into(), key: None }),
                (peer, GroupAction::Leave { id: me, replica_ts: Timestamp::zero(0) }),
            ]),
            None => invalid.push((me, GroupAction::RemoveLost { id: me })),
        }
        let is_ignored = |(from, action)| self.after_command(from, group.changes, action) == *state;
        let mut other_counts = group.changes.checked_sub(1).into_iter().chain([group.changes + 1]);
        invalid.into_iter().all(is_ignored)
            && other_counts.all(|changes| self.after_command(me, changes, new_join()) == *state)
    }

    /// No renewal displaces the command of an operator.
    fn keeps_its_command(&self) -> bool {
        let state = &self.after.state;
        let Some(kept) = &state.sequencer.command else { return true };
        let renewal = GroupAction::Renew { epoch: state.replica.epoch(), ends_period: false };
        kept.action.is_renewal()
            || self.after_command(self.node.id, kept.changes, renewal) == *state
    }

    /// With each limit, one trim passes exactly this number of records, also across gaps.
    fn trims_in_steps(&self) -> bool {
        let replica = &self.after.state.replica;
        let up_to = |ts: &Timestamp| {
            let keys = self.after.received.keys();
            let kept = keys.filter(|key| key.seq > replica.discarded().get(key.origin));
            kept.filter(|key| key.seq <= ts.get(key.origin)).count() as u64
        };
        let wanted = self.node.trimmable(replica, replica.replica_ts());
        (1..=up_to(&wanted)).all(|limit| {
            let mut node = self.node.clone();
            node.limits.discard_records = limit;
            let mut state = self.after.state.clone();
            node.on_trim(&mut state, &wanted, &mut Effects::default());
            up_to(state.replica.discarded()) == limit
        })
    }

    fn any_peer(&self) -> Option<ReplicaId> {
        self.node.members(&self.after.state.replica).members().find(|id| *id != self.node.id)
    }

    fn after_command(
        &self,
        from: ReplicaId,
        changes: u64,
        action: GroupAction,
    ) -> ManagerState<Application> {
        let message = Message::Sequencing(Sequencing::Command(GroupCommand { changes, action }));
        let input = Input::Message(Sender::Replica(from), message);
        let mut state = self.after.state.clone();
        self.node.handle(&mut state, input, &mut Effects::default());
        state
    }
}

/// Returns a join that every group of a model could carry out.
fn new_join() -> GroupAction {
    GroupAction::Join { key: None, address: "new".into(), directory: u32::MAX }
}

/// A vote changes at most one member, and only a renewal begins a period.
fn counts_one_change(old: &Group, new: &Group) -> bool {
    let changed = new.places().filter(|(id, _)| old.name_of(*id) != new.name_of(*id)).count();
    new.epoch == old.epoch + 1
        && new.timelines == old.timelines
        && changed <= 1
        && new.changes == old.changes + changed as u64
        && new.cut.covers(&old.cut)
        && (new.period == old.period || changed == 0 && new.period == old.period + 1)
}

/// A new member has a new name, the first free entry and the newest period. After a restore, a further entry
/// begins above all numbers that the lost members can have given to it.
fn places_new_member(old: &Group, new: &Group) -> bool {
    let taken = old.entries.iter().take_while(|member| member.state != MemberState::Free).count();
    let mut joined = new.members().filter(|(name, _)| old.name_of(name.id) != Some(*name));
    joined.all(|(name, member)| {
        !old.has_had(name)
            && name.id.index() == taken
            && [member.period, member.previous_period] == [new.period; 2]
            && old.entries.get(taken).is_none_or(|last| last.start == member.start)
            && (taken < old.entries.len() || member.start >= old.timeline().start)
    })
}

/// A closed entry skips all numbers that its lost member can have used.
fn skips_lost(old: &Group, new: &Group) -> bool {
    let has_gap = |origin| {
        let last = new.cut.get(origin);
        let end = last + GAP_NUMBERS;
        new.gaps.iter().any(|gap| gap.origin == origin && gap.last == last && gap.end >= end)
    };
    let is_lost =
        |group: &Group, id: ReplicaId| group.entries[id.index()].state == MemberState::Lost;
    let mut closed = old.places().filter(|(id, _)| is_lost(old, *id) && !is_lost(new, *id));
    closed.all(|(id, _)| has_gap(id))
}
