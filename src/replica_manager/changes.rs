//! Changes of the members: commands, the leader's proposal, and the step into a new epoch.
//! `group.rs` explains group records, and `sequencer.rs` has the vote on them.
//!
//! | Change | Steps |
//! |---|---|
//! | join | a reader catches up; a group record; the reader catches up again, and becomes the member |
//! | leave | the member stops recording; a group record whose cut has all of its records |
//! | remove as lost | a group record; all members confirm it; a second record closes the entry |
//! | move, set, revoke, renew | a group record with the same members |

use super::{ManagerState, ReplicaManager, sequencer::send};
use crate::{
    Ballot, Change, Effects, Gossip, Group, GroupAction, GroupCommand, GroupReport, Leaving,
    MemberEpoch, MemberName, Membership, Phase, Proposal, Refusal, Replica, ReplicaId, Sequencing,
    Service, Settings, Timer,
};
use std::{borrow::Cow, sync::Arc};

/// How the sender of a message relates to the group of the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The sender is a member.
    Member,
    /// The sender is no member, but has a newer group. It may be the only source of that group.
    Newer,
    /// The sender was removed, or belongs to another timeline.
    Removed,
}

impl ReplicaManager {
    /// Returns the members according to the newest group record of a replica.
    pub fn members<S: Service>(&self, replica: &Replica<S>) -> Membership {
        replica.group().map_or(self.membership, |group| group.membership())
    }

    /// Returns the newest group record of a replica, or else the founding group.
    pub fn group<'a, S: Service>(&self, replica: &'a Replica<S>) -> Cow<'a, Group> {
        match replica.group() {
            Some(group) => Cow::Borrowed(group),
            None => Cow::Owned(Group {
                settings: self.settings.clone(),
                ..Group::founding(self.membership, &self.addresses)
            }),
        }
    }

    /// Returns the shared settings that a replica obeys now.
    pub fn settings<'a, S: Service>(&'a self, replica: &'a Replica<S>) -> &'a Settings {
        replica.group().map_or(&self.settings, |group| &group.settings)
    }

    /// Returns how the sender of a message relates to the group of this replica.
    pub fn relation<S: Service>(
        &self,
        replica: &Replica<S>,
        from: ReplicaId,
        member_epoch: MemberEpoch,
    ) -> Relation {
        let name = MemberName { id: from, generation: member_epoch.generation };
        let is_member = match replica.group() {
            Some(group) => group.name_of(from) == Some(name),
            None => self.membership.is_member(from) && name.generation == 0,
        };
        if !self.rules.shares_timeline(replica.timeline(), member_epoch.timeline) {
            Relation::Removed
        } else if is_member {
            Relation::Member
        } else if member_epoch.epoch > replica.epoch() {
            Relation::Newer
        } else {
            Relation::Removed
        }
    }

    /// Returns whether this replica knows that it was removed. It then only hands over its group record.
    pub fn is_removed<S: Service>(&self, replica: &Replica<S>) -> bool {
        !self.is_reader()
            && self.relation(replica, self.id, replica.member_epoch()) != Relation::Member
    }

    /// Returns whether a removed replica can end, after `told` of the `members` of a newer group have said
    /// so.
    pub fn may_end<S: Service>(&self, replica: &Replica<S>, told: usize, members: usize) -> bool {
        // Members that have joined since never hear from this replica, so they cannot tell it.
        let known = members.min(self.peers(replica).count());
        replica.leave().is_none() || self.rules.has_handed_over(told, known)
    }

    /// Returns whether a member that has left can end at once, because its successors have made this number
    /// of changes. A majority of them must have had its removal to make a further one.
    pub fn is_superseded<S: Service>(&self, replica: &Replica<S>, changes: u64) -> bool {
        replica.leave().is_some_and(|leave| changes > leave.changes + 1)
    }

    /// Returns the member that this reader must become now, after it has handled `reply` of a member.
    /// `directory` is the number in its request to join.
    pub fn joins_as<S: Service>(
        &self,
        replica: &Replica<S>,
        reply: &Gossip<S>,
        directory: u32,
    ) -> Option<MemberName> {
        let name = replica.group()?.owner_of(directory)?;
        // The timestamp of a fragment counts only its own records.
        let has_all = reply.complete && replica.replica_ts().covers(&reply.ts);
        self.rules
            .may_become_member(has_all, reply.group.sender.epoch, replica.epoch())
            .then_some(name)
    }

    /// Turns the state of a reader into that of the member which [`ReplicaManager::joins_as`] has named.
    pub fn promote<S: Service>(&self, replica: &mut Replica<S>, name: MemberName) {
        replica.become_member(self.rules, name.generation);
    }

    // ---- commands ----

    /// Handles a command: one that this replica submits itself, or one that `from` has forwarded.
    pub(super) fn on_command<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        from: ReplicaId,
        mut command: GroupCommand,
        fx: &mut Effects<S>,
    ) {
        if self.group(&state.replica).objection(self.rules, &command).is_some() {
            return;
        }
        match &mut command.action {
            GroupAction::Leave { id, .. } | GroupAction::Move { id, .. } if *id != from => return,
            GroupAction::Leave { replica_ts, .. } if from == self.id => {
                *replica_ts = self.rules.handed_over(state.replica.replica_ts(), self.id);
                self.stop_recording(state, command, fx);
            }
            GroupAction::Leave { replica_ts, .. } => {
                if !state.replica.replica_ts().covers(replica_ts) {
                    self.pull_from(state, from, fx);
                }
                state.sequencer.command = Some(Arc::new(command));
            }
            // Any other group record brings a newer cut too.
            GroupAction::Renew { .. } if Self::keeps_change(state) => return,
            GroupAction::Join { .. }
            | GroupAction::Move { .. }
            | GroupAction::Set { .. }
            | GroupAction::Revoke { .. }
            | GroupAction::RemoveLost { .. }
            | GroupAction::Renew { .. } => {
                state.sequencer.command = Some(Arc::new(command));
            }
        }
        let view = state.replica.votes().view;
        match state.sequencer.phase {
            Phase::Leader { .. } => self.propose_next(state, fx),
            Phase::Candidate { .. } => {}
            Phase::Follower if !view.has_leader() || view.leader == self.id => {
                self.start_view(state, fx);
            }
            Phase::Follower if from == self.id => self.forward_command(state, view.leader, fx),
            Phase::Follower => {}
        }
    }

    pub(super) fn forward_command<S: Service>(
        &self,
        state: &ManagerState<S>,
        leader: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        if let Some(command) = self.ready_command(state) {
            send(leader, Sequencing::Command(command.clone()), fx);
        }
    }

    fn stop_recording<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        command: GroupCommand,
        fx: &mut Effects<S>,
    ) {
        if state.replica.leave().is_none() {
            self.commit(state, Change::Leave { command: Arc::new(command) }, fx);
        }
    }

    /// Returns whether this replica keeps a command that changes the members.
    pub fn keeps_change<S: Service>(state: &ManagerState<S>) -> bool {
        state.sequencer.command.as_ref().is_some_and(|command| !command.action.is_renewal())
    }

    /// Returns a command that this replica could propose as the leader.
    fn ready_command<'a, S: Service>(
        &self,
        state: &'a ManagerState<S>,
    ) -> Option<&'a GroupCommand> {
        let replica = &state.replica;
        let is_ready = |command: &&GroupCommand| {
            let has_records = match &command.action {
                GroupAction::Leave { replica_ts, .. } => replica.replica_ts().covers(replica_ts),
                GroupAction::Join { .. }
                | GroupAction::Move { .. }
                | GroupAction::Set { .. }
                | GroupAction::Revoke { .. }
                | GroupAction::RemoveLost { .. }
                | GroupAction::Renew { .. } => true,
            };
            has_records && self.group(replica).objection(self.rules, command).is_none()
        };
        replica.leave().into_iter().chain(state.sequencer.command.as_deref()).find(is_ready)
    }

    /// Returns the members whose confirmation of the newest group record this replica has not got.
    pub fn unconfirmed<'a, S: Service>(
        &self,
        state: &'a ManagerState<S>,
    ) -> impl Iterator<Item = ReplicaId> + use<'a, S> {
        let is_behind =
            |peer: &ReplicaId| state.epoch_by_peer[peer.index()] < state.replica.epoch();
        self.peers(&state.replica).filter(is_behind)
    }

    /// Returns whether this replica has all records of lost members that any member will ever have.
    fn may_close<S: Service>(&self, state: &ManagerState<S>) -> bool {
        self.members(&state.replica).lost != 0
            && self
                .rules
                .may_close(self.unconfirmed(state).count(), self.peers(&state.replica).count())
    }

    fn has_confirmed<S: Service>(&self, state: &ManagerState<S>, member: ReplicaId) -> bool {
        self.unconfirmed(state).all(|peer| peer != member)
    }

    /// Returns whether a member has returned that is behind the newest period, and so refuses most updates.
    fn may_move<S: Service>(&self, state: &ManagerState<S>) -> bool {
        state.replica.group().is_some_and(|group| {
            let mut behind = group.members().filter(|(_, member)| member.period < group.period);
            behind.any(|(name, _)| self.has_confirmed(state, name.id))
        })
    }

    /// Returns whether this replica has a reason for a group record.
    pub(super) fn wants_group_record<S: Service>(&self, state: &ManagerState<S>) -> bool {
        self.is_voter(&state.replica)
            && (self.may_close(state)
                || self.may_move(state)
                || self.ready_command(state).is_some())
    }

    /// Proposes a group record if there is a reason. Returns whether it has.
    ///
    /// Closing comes first, so that a new member can take the entry.
    pub(super) fn propose_group<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) -> bool {
        let replica = &state.replica;
        let cut = || replica.replica_ts().clone();
        let after = |action| {
            let has_confirmed = |member| self.has_confirmed(state, member);
            self.group(replica).after(self.rules, action, cut(), has_confirmed)
        };
        let renewal = GroupAction::Renew { epoch: replica.epoch(), ends_period: false };
        let command = self.ready_command(state);
        let next = match command {
            _ if self.may_close(state) => self.group(replica).closed(self.rules, cut()),
            Some(command) => after(&command.action),
            None if self.may_move(state) => after(&renewal),
            None => return false,
        };
        // A single member chooses its proposal at once, and would repeat a useless one without end.
        let last = self.group(replica);
        let has_effect = next.changes != last.changes || next.entries != last.entries;
        let is_renewal = command.is_some_and(|command| command.action.is_renewal());
        assert!(has_effect || is_renewal, "a group record without a reason");
        let view = replica.votes().view;
        let Phase::Leader { count, barrier, .. } = &mut state.sequencer.phase else { return false };
        *count += 1;
        *barrier = None;
        let ballot = Ballot { view, count: *count };
        let proposal = Proposal { ballot, records: Vec::new(), group: Some(Arc::new(next)) };
        self.propose(state, Arc::new(proposal), fx);
        true
    }

    // ---- a new epoch ----

    /// Returns the part of gossip about the group, for a receiver that is known to have this epoch.
    pub(crate) fn group_report<S: Service>(replica: &Replica<S>, known: u64) -> GroupReport {
        let record = replica.group().filter(|group| known < group.epoch).cloned();
        GroupReport {
            sender: replica.member_epoch(),
            record,
            trimmed: replica.trimmed().cloned(),
            leaving: Leaving::default(),
        }
    }

    /// Enters a chosen group whose cut this replica holds, and continues the work that has waited for it.
    pub(super) fn follow_chosen<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        group: &Arc<Group>,
        fx: &mut Effects<S>,
    ) {
        self.pass_gaps(state, group, fx);
        self.enter(state, group, fx);
        self.collect_and_answer(state, fx);
        self.continue_ordering(state, fx);
    }

    /// Passes the gaps of a chosen group that the log has reached. Returns whether there were any.
    pub(super) fn pass_gaps<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        group: &Group,
        fx: &mut Effects<S>,
    ) -> bool {
        let before = fx.journal.len();
        for gap in group.all_gaps() {
            if gap.last < gap.end && state.replica.replica_ts().get(gap.origin) == gap.last {
                self.commit(state, Change::PassGap { gap }, fx);
                Self::refuse_lost_queries(state, fx);
            }
        }
        fx.journal.len() > before
    }

    /// Enters the epoch of a chosen group, if it is new and this replica holds its cut.
    pub(super) fn enter<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        group: &Arc<Group>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        let replica_ts = replica.replica_ts();
        // A reader can hold a record that is lost. It needs a copy.
        let is_passed = group.gaps.iter().all(|gap| replica_ts.get(gap.origin) >= gap.end);
        if group.epoch <= replica.epoch()
            || !is_passed
            || !self.rules.may_enter(&group.cut, replica_ts)
        {
            return;
        }
        let before = self.group(replica).into_owned();
        let leader = replica.votes().view.leader;
        let me = MemberName { id: self.id, generation: replica.member_epoch().generation };
        let is_member = group.name_of(self.id) == Some(me);
        self.commit(state, Change::Enter { group: Arc::clone(group), is_member }, fx);
        self.adapt_table(state, &before, fx);
        Self::refuse_lost_queries(state, fx);

        let has_led = matches!(state.sequencer.phase, Phase::Leader { .. });
        state.sequencer.command.take_if(|command| group.objection(self.rules, command).is_some());
        state.sequencer.offered = None;
        state.sequencer.phase = Phase::Follower;
        if !is_member {
            state.sequencer.requests.clear();
            return;
        }
        // Requests would otherwise wait for the timeout of a leader that does not exist.
        let first = group.members().next().map(|(name, _)| name.id);
        let succeeds = group.name_of(leader).is_none() && first == Some(self.id);
        if has_led || succeeds {
            self.start_view(state, fx);
        }
    }

    /// Refuses the waiting queries that depend on a lost update. The value timestamp passes its number, so
    /// they would be answered without it.
    fn refuse_lost_queries<S: Service>(state: &mut ManagerState<S>, fx: &mut Effects<S>) {
        let replica = &state.replica;
        let waiting = &mut state.causal.waiting;
        for (id, _) in waiting.extract_if(.., |_, query| replica.has_lost(&query.prev)) {
            fx.refuse(id, Refusal::Restored);
        }
    }

    /// Forgets the knowledge about each entry whose member has changed, and begins gossip to new members.
    fn adapt_table<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        before: &Group,
        fx: &mut Effects<S>,
    ) {
        let group = self.group(&state.replica);
        let membership = group.membership();
        if group.changes != before.changes {
            state.leaving_peers = 0;
        }
        let places = group.entries.len();
        state.causal.timestamp_table.resize(places, membership.zero());
        state.epoch_by_peer.resize(places, 0);
        state.causal.pending_acks.resize(places, false);
        for id in membership.places().filter(|id| group.name_of(*id) != before.name_of(*id)) {
            state.causal.timestamp_table[id.index()] = membership.zero();
            state.epoch_by_peer[id.index()] = 0;
            state.causal.pending_acks[id.index()] = false;
            state.claimed.remove(&id);
            if membership.is_member(id) && id != self.id {
                fx.start_timers.push(Timer::Gossip { to: id });
            }
        }
    }
}
