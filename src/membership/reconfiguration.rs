//! Reconfiguration: how a command reaches the leader, how the leader proposes the next configuration, and how
//! a replica enters its epoch. `configuration.rs` defines epochs, cuts, entries, gaps, periods and renewals,
//! and `ordered/paxos/mod.rs` explains consensus.
//!
//! | Change | Steps |
//! |---|---|
//! | join | a read replica catches up; consensus adds it; it catches up again, and starts as a member |
//! | leave | the member stops accepting updates; consensus removes it, with all of its records in the cut |
//! | remove as lost | consensus removes it; all members confirm; a second configuration closes its entry |
//! | move, set, revoke, renew | consensus chooses a configuration with the same members |

use crate::{
    Effects, Gossip, Refusal, Timer,
    causal::ReplicaId,
    membership::{
        Configuration, ConfigurationAction, ConfigurationCommand, ConfigurationReport, Leaving,
        MemberEpoch, MemberName, Membership, Settings,
    },
    node::{Change, DurableState, ReplicaNode, ReplicaState},
    ordered::{Ballot, ConsensusMessage, Phase, Proposal, send},
    service::Service,
};
use std::{borrow::Cow, sync::Arc};

/// How the sender of a message relates to the configuration of the receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Relation {
    /// The sender is a member.
    Member,
    /// The sender is not a member here, but has a newer configuration, which nobody else may be able to
    /// deliver.
    Newer,
    /// The sender was removed, or belongs to another timeline.
    Removed,
}

impl ReplicaNode {
    /// Returns the members according to the newest configuration of a replica.
    pub fn members<S: Service>(&self, replica: &DurableState<S>) -> Membership {
        replica.configuration().map_or(self.membership, |configuration| configuration.membership())
    }

    /// Returns the newest configuration of a replica, or else the founding configuration.
    pub fn configuration<'a, S: Service>(
        &self,
        replica: &'a DurableState<S>,
    ) -> Cow<'a, Configuration> {
        match replica.configuration() {
            Some(configuration) => Cow::Borrowed(configuration),
            None => Cow::Owned(Configuration {
                settings: self.settings.clone(),
                ..Configuration::founding(self.membership, &self.addresses)
            }),
        }
    }

    /// Returns the shared settings that a replica obeys now.
    pub fn settings<'a, S: Service>(&'a self, replica: &'a DurableState<S>) -> &'a Settings {
        replica.configuration().map_or(&self.settings, |configuration| &configuration.settings)
    }

    /// Returns how the sender of a message relates to the configuration of this replica.
    pub fn relation<S: Service>(
        &self,
        replica: &DurableState<S>,
        from: ReplicaId,
        member_epoch: MemberEpoch,
    ) -> Relation {
        let name = MemberName { id: from, generation: member_epoch.generation };
        let is_member = match replica.configuration() {
            Some(configuration) => configuration.name_of(from) == Some(name),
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

    /// Returns whether this replica knows that it was removed. Its only remaining task is then to pass on the
    /// configuration that removed it.
    pub fn is_removed<S: Service>(&self, replica: &DurableState<S>) -> bool {
        !self.is_read_replica()
            && self.relation(replica, self.id, replica.member_epoch()) != Relation::Member
    }

    /// Returns whether a removed replica may shut down. The newer configuration has `members` members, of
    /// which `told` have confirmed the removal.
    pub fn may_shut_down<S: Service>(
        &self,
        replica: &DurableState<S>,
        told: usize,
        members: usize,
    ) -> bool {
        // Members that joined later never hear from this replica, so they cannot confirm anything.
        let known = members.min(self.peers(replica).count());
        replica.leave_request().is_none() || self.rules.has_handed_over(told, known)
    }

    /// Returns whether a member that has left may shut down immediately, because the cluster's count of
    /// `changes` shows a later reconfiguration. A quorum must have known of the removal to choose that one.
    pub fn is_superseded<S: Service>(&self, replica: &DurableState<S>, changes: u64) -> bool {
        replica.leave_request().is_some_and(|leave| changes > leave.changes + 1)
    }

    /// Returns the name under which this read replica now becomes a member, or `None` if it must keep
    /// waiting. Call this after handling a member's `reply`. `directory` identifies the data directory, as in
    /// the request to join.
    pub fn joins_as<S: Service>(
        &self,
        replica: &DurableState<S>,
        reply: &Gossip<S>,
        directory: u32,
    ) -> Option<MemberName> {
        let name = replica.configuration()?.owner_of(directory)?;
        // The timestamp of a fragment counts only its own records.
        let has_all = reply.complete && replica.replica_ts().covers(&reply.ts);
        self.rules
            .may_become_member(has_all, reply.configuration.sender.epoch, replica.epoch())
            .then_some(name)
    }

    /// Turns the state of a read replica into that of the member which [`ReplicaNode::joins_as`] has named.
    pub fn promote<S: Service>(&self, replica: &mut DurableState<S>, name: MemberName) {
        replica.become_member(self.rules, name.generation);
    }

    // ---- commands ----

    /// Handles a command: one that this replica submits itself, or one that `from` has forwarded.
    pub(crate) fn on_command<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        from: ReplicaId,
        mut command: ConfigurationCommand,
        fx: &mut Effects<S>,
    ) {
        if self.configuration(&state.durable).validation_error(self.rules, &command).is_some() {
            return;
        }

        match &mut command.action {
            ConfigurationAction::Leave { id, .. } | ConfigurationAction::Move { id, .. }
                if *id != from =>
            {
                return;
            }
            ConfigurationAction::Leave { replica_ts, .. } if from == self.id => {
                *replica_ts = self.rules.handed_over(state.durable.replica_ts(), self.id);
                self.stop_recording(state, command, fx);
            }
            ConfigurationAction::Leave { replica_ts, .. } => {
                if !state.durable.replica_ts().covers(replica_ts) {
                    self.pull_from(state, from, fx);
                }
                state.consensus.command = Some(Arc::new(command));
            }
            // A renewal must not displace a pending reconfiguration, which advances the cut anyway.
            ConfigurationAction::Renew { .. } if Self::has_pending_reconfiguration(state) => return,
            ConfigurationAction::Join { .. }
            | ConfigurationAction::Move { .. }
            | ConfigurationAction::Set { .. }
            | ConfigurationAction::Revoke { .. }
            | ConfigurationAction::RemoveLost { .. }
            | ConfigurationAction::Renew { .. } => {
                state.consensus.command = Some(Arc::new(command));
            }
        }

        let view = state.durable.acceptor().view;
        match state.consensus.phase {
            Phase::Leader { .. } => self.propose_next(state, fx),
            Phase::Candidate { .. } => {}
            Phase::Follower if !view.has_leader() || view.leader == self.id => {
                self.start_view(state, fx);
            }
            Phase::Follower if from == self.id => self.forward_command(state, view.leader, fx),
            Phase::Follower => {}
        }
    }

    /// Sends this replica's pending command to the leader, if the command can be proposed.
    pub(crate) fn forward_command<S: Service>(
        &self,
        state: &ReplicaState<S>,
        leader: ReplicaId,
        fx: &mut Effects<S>,
    ) {
        if let Some(command) = self.proposable_command(state) {
            send(leader, ConsensusMessage::Command(command.clone()), fx);
        }
    }

    /// Stores this member's request to leave, which makes it refuse further updates.
    fn stop_recording<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        command: ConfigurationCommand,
        fx: &mut Effects<S>,
    ) {
        if state.durable.leave_request().is_none() {
            self.commit(state, Change::Leave { command: Arc::new(command) }, fx);
        }
    }

    /// Returns whether a command other than a renewal is pending at this replica.
    pub fn has_pending_reconfiguration<S: Service>(state: &ReplicaState<S>) -> bool {
        state.consensus.command.as_ref().is_some_and(|command| !command.action.is_renewal())
    }

    /// Returns a command that this replica could propose as the leader.
    fn proposable_command<'a, S: Service>(
        &self,
        state: &'a ReplicaState<S>,
    ) -> Option<&'a ConfigurationCommand> {
        let replica = &state.durable;
        let is_ready = |command: &&ConfigurationCommand| {
            let has_records = match &command.action {
                ConfigurationAction::Leave { replica_ts, .. } => {
                    replica.replica_ts().covers(replica_ts)
                }
                ConfigurationAction::Join { .. }
                | ConfigurationAction::Move { .. }
                | ConfigurationAction::Set { .. }
                | ConfigurationAction::Revoke { .. }
                | ConfigurationAction::RemoveLost { .. }
                | ConfigurationAction::Renew { .. } => true,
            };
            has_records
                && self.configuration(replica).validation_error(self.rules, command).is_none()
        };

        replica.leave_request().into_iter().chain(state.consensus.command.as_deref()).find(is_ready)
    }

    /// Returns the peers that have not yet confirmed the newest configuration to this replica.
    pub fn unconfirmed<'a, S: Service>(
        &self,
        state: &'a ReplicaState<S>,
    ) -> impl Iterator<Item = ReplicaId> + use<'a, S> {
        let is_behind =
            |peer: &ReplicaId| state.epoch_by_peer[peer.index()] < state.durable.epoch();
        self.peers(&state.durable).filter(is_behind)
    }

    /// Returns whether there are lost members whose entries can be closed, because this replica has all of
    /// their surviving records.
    fn may_close<S: Service>(&self, state: &ReplicaState<S>) -> bool {
        self.members(&state.durable).lost != 0
            && self
                .rules
                .may_close(self.unconfirmed(state).count(), self.peers(&state.durable).count())
    }

    /// Returns whether `member` has confirmed the newest configuration. This replica itself always has.
    fn has_confirmed<S: Service>(&self, state: &ReplicaState<S>, member: ReplicaId) -> bool {
        self.unconfirmed(state).all(|peer| peer != member)
    }

    /// Returns whether a member is back from an absence but still in an old period. It refuses most updates
    /// until a renewal moves it to the newest one.
    fn has_returned_member<S: Service>(&self, state: &ReplicaState<S>) -> bool {
        state.durable.configuration().is_some_and(|configuration| {
            let mut behind =
                configuration.members().filter(|(_, member)| member.period < configuration.period);
            behind.any(|(name, _)| self.has_confirmed(state, name.id))
        })
    }

    /// Returns whether this replica would propose a new configuration if it were the leader.
    pub(crate) fn wants_new_configuration<S: Service>(&self, state: &ReplicaState<S>) -> bool {
        self.is_voter(&state.durable)
            && (self.may_close(state)
                || self.has_returned_member(state)
                || self.proposable_command(state).is_some())
    }

    /// Proposes a new configuration if one is needed, and returns whether it did.
    ///
    /// Closing the entries of lost members has priority, so that a joining member can reuse one.
    pub(crate) fn propose_configuration<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        fx: &mut Effects<S>,
    ) -> bool {
        let replica = &state.durable;
        let cut = || replica.replica_ts().clone();
        let after = |action| {
            let has_confirmed = |member| self.has_confirmed(state, member);
            self.configuration(replica).after(self.rules, action, cut(), has_confirmed)
        };

        let renewal = ConfigurationAction::Renew { epoch: replica.epoch(), ends_period: false };
        let command = self.proposable_command(state);
        let next = match command {
            _ if self.may_close(state) => {
                self.configuration(replica).with_lost_entries_closed(self.rules, cut())
            }
            Some(command) => after(&command.action),
            None if self.has_returned_member(state) => after(&renewal),
            None => return false,
        };

        // In a cluster of one, a proposal is chosen immediately, so one without effect would be proposed
        // forever.
        let last = self.configuration(replica);
        let has_effect = next.changes != last.changes || next.entries != last.entries;
        let is_renewal = command.is_some_and(|command| command.action.is_renewal());
        assert!(has_effect || is_renewal, "the proposed configuration changes nothing");

        let view = replica.acceptor().view;
        let Phase::Leader { count, barrier, .. } = &mut state.consensus.phase else { return false };
        *count += 1;
        *barrier = None;
        let ballot = Ballot { view, count: *count };
        let proposal =
            Proposal { ballot, records: Vec::new(), configuration: Some(Arc::new(next)) };
        self.propose(state, Arc::new(proposal), fx);
        true
    }

    // ---- a new epoch ----

    /// Returns the configuration report for gossip to a receiver that is known to have the epoch `known`.
    pub(crate) fn configuration_report<S: Service>(
        replica: &DurableState<S>,
        known: u64,
    ) -> ConfigurationReport {
        let record =
            replica.configuration().filter(|configuration| known < configuration.epoch).cloned();
        ConfigurationReport {
            sender: replica.member_epoch(),
            record,
            trimmed: replica.trimmed().cloned(),
            leaving: Leaving::default(),
        }
    }

    /// Enters a chosen configuration whose cut this replica holds, and continues the work that has waited for
    /// it.
    pub(crate) fn adopt_configuration<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        configuration: &Arc<Configuration>,
        fx: &mut Effects<S>,
    ) {
        self.pass_gaps(state, configuration, fx);
        self.enter_epoch(state, configuration, fx);
        self.discard_and_answer(state, fx);
        self.continue_ordering(state, fx);
    }

    /// Advances the replica timestamp over each gap in a chosen configuration whose preceding records have
    /// all arrived. Returns whether there were any.
    pub(crate) fn pass_gaps<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        configuration: &Configuration,
        fx: &mut Effects<S>,
    ) -> bool {
        let before = fx.journal.len();
        for gap in configuration.all_gaps() {
            if gap.last < gap.end && state.durable.replica_ts().get(gap.origin) == gap.last {
                self.commit(state, Change::PassGap { gap }, fx);
                Self::refuse_lost_queries(state, fx);
            }
        }
        fx.journal.len() > before
    }

    /// Enters the epoch of a chosen configuration, if it is new and this replica holds its cut.
    pub(crate) fn enter_epoch<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        configuration: &Arc<Configuration>,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.durable;
        let replica_ts = replica.replica_ts();
        // A read replica that holds a lost record never passes the gap, and needs a snapshot instead.
        let has_passed_gaps =
            configuration.gaps.iter().all(|gap| replica_ts.get(gap.origin) >= gap.end);
        if configuration.epoch <= replica.epoch()
            || !has_passed_gaps
            || !self.rules.may_enter(&configuration.cut, replica_ts)
        {
            return;
        }

        let before = self.configuration(replica).into_owned();
        let leader = replica.acceptor().view.leader;
        let me = MemberName { id: self.id, generation: replica.member_epoch().generation };
        let is_member = configuration.name_of(self.id) == Some(me);
        self.commit(
            state,
            Change::EnterEpoch { configuration: Arc::clone(configuration), is_member },
            fx,
        );
        self.reset_changed_peers(state, &before, fx);
        Self::refuse_lost_queries(state, fx);

        let was_leader = matches!(state.consensus.phase, Phase::Leader { .. });
        state
            .consensus
            .command
            .take_if(|command| configuration.validation_error(self.rules, command).is_some());
        state.consensus.deferred_proposal = None;
        state.consensus.phase = Phase::Follower;
        if !is_member {
            state.consensus.requests.clear();
            return;
        }

        // A new epoch has no leader. To spare requests a timeout, the previous leader starts a view
        // immediately, or the first member does if that leader was removed.
        let first = configuration.members().next().map(|(name, _)| name.id);
        let is_successor = configuration.name_of(leader).is_none() && first == Some(self.id);
        if was_leader || is_successor {
            self.start_view(state, fx);
        }
    }

    /// Refuses the waiting queries that depend on a lost update. The value timestamp skips that update's
    /// sequence number, so the queries would otherwise be answered without the update.
    fn refuse_lost_queries<S: Service>(state: &mut ReplicaState<S>, fx: &mut Effects<S>) {
        let replica = &state.durable;
        let waiting = &mut state.causal.waiting;
        for (id, _) in waiting.extract_if(.., |_, query| replica.has_lost(&query.prev)) {
            fx.refuse(id, Refusal::Restored);
        }
    }

    /// Resets the per-peer state of each entry whose member has changed, and starts gossip to new members.
    fn reset_changed_peers<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        before: &Configuration,
        fx: &mut Effects<S>,
    ) {
        let configuration = self.configuration(&state.durable);
        let membership = configuration.membership();
        if configuration.changes != before.changes {
            state.leaving_peers = 0;
        }

        let entries = configuration.entries.len();
        state.causal.timestamp_table.resize(entries, membership.zero());
        state.epoch_by_peer.resize(entries, 0);
        state.causal.pending_acks.resize(entries, false);

        for id in
            membership.entries().filter(|id| configuration.name_of(*id) != before.name_of(*id))
        {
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
