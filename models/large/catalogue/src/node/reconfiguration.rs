//! Drives a replica through reconfigurations in a model. The handlers of the protocol make all decisions.
//!
//! This module stands in for the runtime (`crates/node/src/replica/membership/commands.rs`,
//! `crates/node/src/replica/read_replicas/joining.rs`): it submits commands, routes messages, shuts down a
//! removed replica, and restarts a read replica as a member. Unlike the runtime, it also submits risky
//! commands.
//!
//! A replica has two numbers here. Its *node index* is its fixed address in the model's network. Its *entry*
//! is its slot in the vector timestamps, which it gets when it joins and which a later member can reuse. The
//! two are equal for the founding members. A new replica uses its node index as the identifier of its data
//! directory, so the configuration maps entries to nodes. Each configuration begins a new *epoch*. A
//! *renewal* is a configuration with the same members. `mod.rs` explains ghost state and the two phases of a
//! run.

use super::{
    LifeStage, MembershipEvent, ModelReplica, ModelReplicaState, Outgoing, trials::Trial, violation,
};
use crate::{
    application::Application,
    reconfiguration::{Changes, ConfigurationChange},
};
use chinwag_proto::{
    Destination, Effects, Event, Gossip, Message, Sender,
    causal::{ReplicaId, Timestamp},
    membership::{
        Configuration, ConfigurationAction, ConfigurationCommand, MemberEpoch, MemberName,
        PeerEvidence, Promises, Relation, Timeline,
    },
    node::{Change, Input},
    ordered::ConsensusMessage,
    rules::STANDARD,
};
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

/// The prefix of each message about a removal.
pub(super) const REMOVAL_PREFIX: &[u8] = b"removal";

/// The fixed parameters of a replica in a model with reconfigurations.
#[derive(Clone, Copy, Debug)]
pub struct ChangeRole {
    /// The reconfigurations that the model requests.
    pub changes: Changes,
    /// The index of this node in the model's network.
    pub node_index: u16,
    /// The number of replica nodes. Those that join later have the highest indices.
    pub node_count: u16,
}

/// The state in which a replica must be when all commands are carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Goal {
    /// The replica is a member.
    Member,
    /// The replica is still a read replica.
    ReadReplica,
    /// The replica has left, unless it is the last member.
    Left,
    /// The replica was removed as lost.
    Lost,
}

/// The additional state of a replica in a model with reconfigurations.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChangeState {
    /// Ghost: the replica's number among the nodes, by which the reason for a violation names it.
    pub node_index: u16,
    /// The replica's entry in timestamps, or [`ReplicaId::READ_REPLICA`] if it has none.
    pub id: ReplicaId,
    /// Bit `i` is set once this replica has submitted the model's request with index `i`.
    submitted: u16,
    has_sent_heartbeats: bool,
    /// The members that have told this replica of its removal. A crash loses them.
    pub(super) told_by: BTreeSet<ReplicaId>,
    /// Whether the member waits for a snapshot. A crash resets this.
    pub(super) wants_snapshot: bool,
    pub(super) has_asked_for_repair: bool,
    /// Ghost: the replica has trimmed its log, or has installed the snapshot of a replica that had done so.
    pub has_trimmed: bool,
    /// Ghost: the replica has installed a snapshot as a member.
    pub has_installed_snapshot: bool,
    /// Ghost: the state that the replica must reach.
    pub goal: Goal,
    /// Ghost: the configurations that the replica has entered.
    pub configurations: Vec<Arc<Configuration>>,
    /// Ghost: the replica timestamp at the latest request to leave.
    pub held_at_leave: Option<Timestamp>,
}

#[derive(Serialize, Deserialize)]
enum RemovalMessage {
    /// Represents any packet from a replica that may have been removed.
    Heartbeat(ReplicaId, MemberEpoch),
    /// The sender has a configuration without the receiver.
    Notice { members: usize },
}

impl ChangeRole {
    /// Returns the initial state of this replica, with the goal that follows from the model's requests.
    pub(super) fn start(&self, id: ReplicaId) -> ChangeState {
        let has =
            |change: fn(u16) -> ConfigurationChange| self.changes.contains(change(self.node_index));
        let goal = if has(ConfigurationChange::Leave) {
            Goal::Left
        } else if id == ReplicaId::READ_REPLICA && self.node_index < self.first_joiner() {
            Goal::ReadReplica
        } else if id == ReplicaId::READ_REPLICA {
            Goal::Member
        } else if self.changes.removes_running(self.node_index) || has(ConfigurationChange::Lose) {
            Goal::Lost
        } else {
            Goal::Member
        };

        ChangeState {
            node_index: self.node_index,
            id,
            submitted: 0,
            has_sent_heartbeats: false,
            told_by: BTreeSet::new(),
            wants_snapshot: false,
            has_asked_for_repair: false,
            has_trimmed: false,
            has_installed_snapshot: false,
            goal,
            configurations: Vec::new(),
            held_at_leave: None,
        }
    }

    /// Returns the node index of the first replica that joins during the run.
    fn first_joiner(&self) -> u16 {
        self.node_count - self.changes.joins()
    }

    /// Returns the action for the request at `index`, or `None` if it is already done or must wait.
    fn action(&self, index: usize, configuration: &Configuration) -> Option<ConfigurationAction> {
        let request = self.changes.requests[index];
        let is_member = |founder| {
            let id = ReplicaId(founder);
            configuration.name_of(id) == Some(MemberName { id, generation: 0 })
        };
        if configuration.changes < request.after
            || request.change.removed().is_some_and(|m| !is_member(m))
        {
            return None;
        }

        // If a member may still fail permanently, at least three members must remain after a removal. With
        // fewer, that failure would leave no quorum.
        let mut requests = self.changes.requests.iter();
        let may_fail =
            requests.any(|r| matches!(r.change, ConfigurationChange::Lose(m) if is_member(m)));
        let is_safe = !may_fail || configuration.members().count() > 3;

        match request.change {
            ConfigurationChange::Join => {
                let earlier = Changes::new(&self.changes.requests[..index]).joins();
                let directory = u32::from(self.first_joiner() + earlier);
                let join = ConfigurationAction::Join {
                    key: None,
                    address: format!("node{directory}"),
                    directory,
                };
                configuration.owner_of(directory).is_none().then_some(join)
            }
            ConfigurationChange::Leave(member) => {
                (is_safe && member == self.node_index).then(|| ConfigurationAction::Leave {
                    id: ReplicaId(member),
                    replica_ts: Timestamp::zero(0),
                })
            }
            ConfigurationChange::Renew | ConfigurationChange::EndPeriod => {
                let ends_period = request.change == ConfigurationChange::EndPeriod;
                Some(ConfigurationAction::Renew { epoch: configuration.epoch, ends_period })
            }
            ConfigurationChange::Restore(_) => None,
            ConfigurationChange::RemoveRunning(_) if !is_safe => None,
            ConfigurationChange::RemoveRunning(member) | ConfigurationChange::Lose(member) => {
                (member != self.node_index)
                    .then_some(ConfigurationAction::RemoveLost { id: ReplicaId(member) })
            }
        }
    }
}

impl ModelReplica {
    /// Returns this node with the entry that it has in `local`, because a join changes the entry.
    pub(crate) fn in_state(&self, local: &ModelReplicaState) -> Cow<'_, Self> {
        let mut this = Cow::Borrowed(self);
        let Some(state) = &local.changes else { return this };
        if state.id != self.node.id {
            this.to_mut().node.id = state.id;
        }
        this
    }

    /// Returns the reconfiguration events that can happen next. `is_fair` is true after the last fault, when
    /// any member may submit the requests that are still unfinished.
    pub(super) fn change_events(
        &self,
        local: &ModelReplicaState,
        is_fair: bool,
    ) -> Vec<MembershipEvent> {
        let (Some(role), Some(state)) = (&self.changes, &local.changes) else { return Vec::new() };
        if local.is_lost() || self.node.is_read_replica() {
            return Vec::new();
        }

        let is_leaving = local.state.durable.leave_request().is_some();
        let mut events = Vec::new();
        let mut has_earlier_renewal = false;
        for (index, request) in (0..).zip(role.changes.requests) {
            // Do not retry a command that the replica has stored, because the protocol must finish it alone.
            let is_stored = match request.change {
                ConfigurationChange::Leave(_) => is_leaving,
                _ => local.state.consensus.command.is_some(),
            };
            let is_new = request.at == role.node_index && state.submitted >> index & 1 == 0;
            let is_due = if request.change.is_renewal() {
                let is_next = is_new && !has_earlier_renewal;
                has_earlier_renewal |= is_new;
                let is_first = request.at == role.node_index && local.state.durable.epoch() == 0;
                !is_stored && (is_next || is_fair && is_first)
            } else if is_fair {
                !is_stored
            } else {
                is_new
            };

            if is_due && (self.command(local, index).is_some() || self.may_restore(local, index)) {
                events.push(MembershipEvent::Submit(index));
            }
        }

        let may_be_removed =
            is_leaving || state.goal == Goal::Lost && role.changes.removes_running(role.node_index);
        if may_be_removed && (is_fair || role.changes.early_end && !state.has_sent_heartbeats) {
            events.push(MembershipEvent::Heartbeat);
        }

        if is_fair && self.wants_last_renewal(local) {
            events.push(MembershipEvent::Renew);
        }
        events
    }

    /// Returns the command for the request at `index`, if this replica can submit it now.
    fn command(&self, local: &ModelReplicaState, index: u8) -> Option<ConfigurationCommand> {
        let replica = &local.state.durable;
        let configuration = self.node.configuration(replica);
        let action = self.changes?.action(index.into(), &configuration)?;
        let command = ConfigurationCommand { changes: configuration.changes, action };
        let is_valid = configuration.validation_error(self.node.rules(), &command).is_none();
        (is_valid && !self.node.is_removed(replica)).then_some(command)
    }

    /// Returns whether the request at `index` restores the cluster from this replica, and is due.
    fn may_restore(&self, local: &ModelReplicaState, index: u8) -> bool {
        let Some(role) = self.changes else { return false };
        let request = role.changes.requests[usize::from(index)];
        request.change == ConfigurationChange::Restore(role.node_index)
            && local.disk.timeline() == Timeline::FIRST
            && local.disk.changes() >= request.after
    }

    /// Restores the member from its own disk as if that were a backup. This begins a new *timeline*, a
    /// history of the cluster in which all updates beyond the backup are lost.
    fn restore(&self, local: &ModelReplicaState) -> ModelReplicaState {
        let timeline = Timeline { start: 1 << 40, random: 0 };
        let mut next = local.clone();
        next.disk = self.node.restore(local.disk.clone(), timeline, "", 0);
        self.restart_from_disk(&mut next);

        let configuration = next.disk.configuration().cloned();
        state_mut(&mut next).configurations.extend(configuration);
        next.observe(local, []);
        next.gossiped_to = 0;
        // Keep the waiting polls across the restart, because a real read replica would retry them.
        next.polling.clone_from(&local.polling);

        if self.trials
            && let Err((bit, failure)) = Trial::check_restore(self, &local.state, &next)
        {
            next.violate(bit, failure);
        }
        next
    }

    /// Carries out the request at `index`, which is either a command or a restore.
    pub(super) fn submit(
        &self,
        local: &ModelReplicaState,
        index: u8,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        let (mut next, sends) = match self.command(local, index) {
            Some(command) => self.handle_own_command(local, command),
            None => (self.restore(local), Vec::new()),
        };
        state_mut(&mut next).submitted |= 1 << index;
        (next, sends)
    }

    /// Delivers a command to this replica as a message from itself.
    pub(super) fn handle_own_command(
        &self,
        local: &ModelReplicaState,
        command: ConfigurationCommand,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        let me = Sender::Replica(self.node_for_entry(local, self.node.id));
        self.step(local, Input::Message(me, Message::Consensus(ConsensusMessage::Command(command))))
    }

    /// Sends a heartbeat to each member that this replica knows.
    pub(super) fn send_heartbeats(&self, next: &mut ModelReplicaState) -> Vec<Outgoing> {
        state_mut(next).has_sent_heartbeats = true;
        let replica = &next.state.durable;
        let heartbeat = RemovalMessage::Heartbeat(self.node.id, replica.member_epoch());

        let peers = self.node.members(replica).members().filter(|peer| *peer != self.node.id);
        peers
            .map(|peer| self.removal_message(self.node_for_entry(next, peer), &heartbeat))
            .collect()
    }

    /// Handles a heartbeat or a notice of removal. Returns `false` if the input is something else.
    pub(super) fn on_removal_message(
        &self,
        next: &mut ModelReplicaState,
        input: &Input<Application>,
        sends: &mut Vec<Outgoing>,
    ) -> bool {
        let Input::Message(Sender::Replica(from), Message::Tell { body, .. }) = input else {
            return false;
        };
        let Some(body) = body.strip_prefix(REMOVAL_PREFIX) else { return false };

        let replica = &next.state.durable;
        match postcard::from_bytes(body).expect("a replica encoded it") {
            RemovalMessage::Heartbeat(id, member_epoch) => {
                let is_member = !self.node.is_read_replica() && !self.node.is_removed(replica);
                if is_member && self.node.relation(replica, id, member_epoch) == Relation::Removed {
                    let members = self.node.members(replica).members().count();
                    sends.push(self.removal_message(*from, &RemovalMessage::Notice { members }));
                }
            }
            RemovalMessage::Notice { members } => {
                let told_by = &mut state_mut(next).told_by;
                told_by.insert(*from);
                let told = told_by.len();
                if self.node.may_shut_down(&next.state.durable, told, members) {
                    next.life_stage = LifeStage::Lost;
                }
            }
        }
        true
    }

    fn removal_message(&self, to: ReplicaId, message: &RemovalMessage) -> Outgoing {
        let body = postcard::serialize_with_flavor(message, REMOVAL_PREFIX.to_vec())
            .expect("it can be encoded");
        self.membership_message(to, body)
    }

    // ---- nodes and entries ----

    /// Returns the node index of the member that has this entry, or that had it last.
    pub(crate) fn node_for_entry(&self, local: &ModelReplicaState, entry: ReplicaId) -> ReplicaId {
        let member = local
            .state
            .durable
            .configuration()
            .and_then(|current| current.entries.get(entry.index()));
        match member.map_or(0, |member| member.directory) {
            0 => entry,
            directory => ReplicaId(directory as u16),
        }
    }

    /// Returns the name of the member at node `from`, or `None` if neither the configuration in the message
    /// nor the local one lists that node.
    pub(crate) fn sender_name(
        &self,
        local: &ModelReplicaState,
        from: ReplicaId,
        message: &Message<Application>,
    ) -> Option<MemberName> {
        if from.0 < self.node.membership.replicas {
            return Some(MemberName { id: from, generation: 0 });
        }

        let carried = match message {
            Message::Gossip(gossip) => gossip.configuration.record.as_ref(),
            _ => None,
        };
        let mut known = carried.into_iter().chain(local.state.durable.configuration());
        known.find_map(|configuration| configuration.owner_of(from.0.into()))
    }

    /// Replaces the sender's node index by its entry. Returns `None` if the runtime would drop the message.
    pub(super) fn resolve_sender(
        &self,
        local: &ModelReplicaState,
        input: Input<Application>,
    ) -> Option<Input<Application>> {
        let Some(role) = &self.changes else { return Some(input) };
        let Input::Message(Sender::Replica(from), message) = input else { return Some(input) };

        let name = self.sender_name(local, from, &message)?;
        let is_member =
            self.node.configuration(&local.state.durable).name_of(name.id) == Some(name);
        // Gossip from a non-member passes, because the protocol validates its sender itself.
        let is_heard = is_member || matches!(message, Message::Gossip(_));
        let is_successor = name.id == self.node.id && from.0 != role.node_index;
        (is_heard && !is_successor).then_some(Input::Message(Sender::Replica(name.id), message))
    }

    // ---- the end of a step ----

    /// Updates the ghost state after a step of the protocol, and checks the step.
    pub(super) fn observe_changes(
        &self,
        before: &ModelReplicaState,
        next: &mut ModelReplicaState,
        input: &Input<Application>,
        fx: &Effects<Application>,
    ) {
        let Some(state) = &mut next.changes else { return };
        for change in &fx.journal {
            match change {
                Change::EnterEpoch { configuration, .. } => {
                    state.configurations.push(Arc::clone(configuration))
                }
                Change::Leave { .. } => {
                    state.held_at_leave = Some(before.state.durable.replica_ts().clone());
                }
                _ => {}
            }
        }

        // No update of an expired period may be ordered, because its duplicates can no longer be detected.
        let has_expired = |period| {
            before
                .disk
                .configuration()
                .is_some_and(|current| !current.is_period_live(&STANDARD, period))
        };
        let orders_expired = fx.journal.iter().any(|change| match change {
            Change::Accept { proposal } if proposal.ballot.view.epoch() == before.disk.epoch() => {
                proposal.records.iter().any(|record| has_expired(record.update.period))
            }
            _ => false,
        });
        if self.step_properties && orders_expired {
            next.violate(
                violation::PROPOSAL,
                "accepts a proposal with an update whose period has expired",
            );
        }

        let is_gossip = matches!(input, Input::Message(_, Message::Gossip(_)));
        let reports_loss = fx.events.iter().any(|event| matches!(event, Event::StateLost { .. }));
        if self.step_properties && is_gossip && reports_loss {
            next.violate(
                violation::LOSS,
                "concludes from gossip that it has lost state, although it has lost none",
            );
        }

        self.check_promises(before, next);
    }

    /// Checks that a step leaves a well-formed state that still has all earlier records and promises.
    pub(super) fn check_promises(&self, before: &ModelReplicaState, next: &mut ModelReplicaState) {
        if !self.step_properties {
            return;
        }

        // A peer may have heard any earlier promise. If it reports that promise after a restart, the replica
        // must not conclude that it has lost state.
        let acceptor = before.state.durable.acceptor();
        let ballot = acceptor.accepted.as_ref().map(|accepted| accepted.ballot);
        let promised = Promises { view: Some(acceptor.view), ballot, barrier: acceptor.barrier };
        let expected = Some((before.state.durable.replica_ts(), promised));
        let evidence = PeerEvidence { peer: self.node.id, expected, differences: &[] };
        if evidence.detect_loss(self.node.rules(), self.node.id, &next.state.durable).is_some() {
            next.violate(
                violation::STATE_LOST,
                "would now conclude that it has lost state, if a peer reminded it of what it had \
                 before this step",
            );
        }

        if !next.state.durable.is_sound() {
            next.violate(
                violation::MALFORMED,
                "has a log, tables and timestamps that contradict each other",
            );
        }
    }

    /// Replaces the entry in each destination by the node index of its member.
    pub(super) fn resolve_destinations(&self, next: &ModelReplicaState, sends: &mut [Outgoing]) {
        for (destination, _) in sends {
            if let Destination::Replica(entry) = destination {
                *entry = self.node_for_entry(next, *entry);
            }
        }
    }

    /// Restarts a read replica as a member, if this reply to its poll shows that its join is complete.
    pub(super) fn join_after(&self, next: &mut ModelReplicaState, reply: &Gossip<Application>) {
        let Some(role) = self.changes else { return };
        if !self.node.is_read_replica() {
            return;
        }
        let Some(name) = self.node.joins_as(&next.state.durable, reply, role.node_index.into())
        else {
            return;
        };

        self.node.promote(&mut next.disk, name);
        state_mut(next).id = name.id;
        next.gossiped_to = 0;

        // Keep the polls that arrived before the join, because a real read replica would retry them.
        let polls = next.polling.take().map(|state| Box::new(state.without_own_polls()));
        self.in_state(next).restart_from_disk(next);
        next.polling = polls;
    }
}

impl ModelReplicaState {
    /// Returns the name under which this replica is or was a member. Returns `None` for a read replica, and
    /// in a model without reconfigurations.
    pub fn member_name(&self) -> Option<MemberName> {
        let id = self
            .changes
            .as_ref()
            .map(|state| state.id)
            .filter(|id| *id != ReplicaId::READ_REPLICA)?;
        Some(MemberName { id, generation: self.state.durable.member_epoch().generation })
    }

    /// Returns whether this replica knows that another one was removed.
    pub fn has_removed(&self, other: &Self) -> bool {
        let known = self.state.durable.configuration().zip(other.member_name());
        known.is_some_and(|(configuration, name)| {
            configuration.was_ever_member(name) && configuration.name_of(name.id) != Some(name)
        })
    }
}

/// Describes a removal message for a counterexample. `body` excludes the prefix.
pub(super) fn describe(body: &[u8]) -> &'static str {
    match postcard::from_bytes(body) {
        Ok(RemovalMessage::Heartbeat(..)) => "a heartbeat",
        Ok(RemovalMessage::Notice { .. }) | Err(_) => "the notice that the receiver is removed",
    }
}

pub(super) fn state_mut(local: &mut ModelReplicaState) -> &mut ChangeState {
    local.changes.as_mut().expect("only a model with changes has these events")
}
