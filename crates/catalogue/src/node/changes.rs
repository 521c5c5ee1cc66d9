//! A replica in a model with changes of the members. The handlers of the protocol make all decisions.
//!
//! This module stands for the runtime (`crates/node/src/host/changes.rs`,
//! `crates/node/src/host/readers/joining.rs`): it submits commands, finds the node that has an entry, ends a
//! removed replica, and restarts a reader as a member. The directory of a new replica is the number of its
//! node. Unlike a host, a model also submits unwise commands.

use super::{
    MemberState, MembershipEvent, Outgoing, ReplicaNode, ReplicaNodeState, trials::Trial, violation,
};
use crate::{
    application::Application,
    changes::{Changes, GroupChange},
};
use chinwag_proto::{
    Change, Destination, Effects, Event, Gossip, Group, GroupAction, GroupCommand, Input,
    MemberEpoch, MemberName, Message, PeerEvidence, Promises, Relation, ReplicaId, Sender,
    Sequencing, Timeline, Timestamp, rules::STANDARD,
};
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

/// The beginning of each message about a removal.
pub(super) const REMOVAL: &[u8] = b"removal";

/// The constants of a replica in a model with changes.
#[derive(Clone, Copy, Debug)]
pub struct ChangeRole {
    /// The changes of the model.
    pub changes: Changes,
    /// The number of this node.
    pub place: u16,
    /// The number of nodes that are no clients. The new replicas are the last ones.
    pub places: u16,
}

/// The state in which a replica must be when all commands are carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Goal {
    /// The replica is a member.
    Member,
    /// The replica is still a reader.
    Reader,
    /// The replica has left, unless it is the last member.
    Left,
    /// The replica was removed as lost.
    Lost,
}

/// The state of a replica in a model with changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ChangeState {
    /// The entry of the replica, or [`ReplicaId::READER`].
    pub id: ReplicaId,
    /// The requests that the replica has got before the last fault, as bits.
    submitted: u16,
    has_sent_heartbeats: bool,
    /// The members that have told this replica of its removal. A crash loses them.
    pub(super) told_by: BTreeSet<ReplicaId>,
    /// Whether the member waits for a copy. A crash ends that.
    pub(super) wants_copy: bool,
    pub(super) has_asked_for_repair: bool,
    /// Ghost: the replica has trimmed its log, or has the copy of a replica that had.
    pub has_trimmed: bool,
    /// Ghost: the replica has installed a copy as a member.
    pub has_installed_copy: bool,
    /// Ghost: the state that the replica must reach.
    pub goal: Goal,
    /// Ghost: the groups that the replica has entered.
    pub groups: Vec<Arc<Group>>,
    /// Ghost: the replica timestamp at the latest request to leave.
    pub held_at_leave: Option<Timestamp>,
}

#[derive(Serialize, Deserialize)]
enum RemovalMessage {
    /// Stands for all packets of a replica that can have been removed.
    Heartbeat(ReplicaId, MemberEpoch),
    /// The sender has a group without the receiver.
    Notice { members: usize },
}

impl ChangeRole {
    pub(super) fn start(&self, id: ReplicaId) -> ChangeState {
        let has = |change: fn(u16) -> GroupChange| self.changes.contains(change(self.place));
        let goal = if has(GroupChange::Leave) {
            Goal::Left
        } else if id == ReplicaId::READER && self.place < self.first_new() {
            Goal::Reader
        } else if id == ReplicaId::READER {
            Goal::Member
        } else if self.changes.expels(self.place) || has(GroupChange::Lose) {
            Goal::Lost
        } else {
            Goal::Member
        };
        ChangeState {
            id,
            submitted: 0,
            has_sent_heartbeats: false,
            told_by: BTreeSet::new(),
            wants_copy: false,
            has_asked_for_repair: false,
            has_trimmed: false,
            has_installed_copy: false,
            goal,
            groups: Vec::new(),
            held_at_leave: None,
        }
    }

    fn first_new(&self) -> u16 {
        self.places - self.changes.joins()
    }

    /// Returns the action of a request, unless it is carried out or must wait.
    fn action(&self, index: usize, group: &Group) -> Option<GroupAction> {
        let request = self.changes.requests[index];
        let is_member = |founder| {
            let id = ReplicaId(founder);
            group.name_of(id) == Some(MemberName { id, generation: 0 })
        };
        if group.changes < request.after || request.change.removed().is_some_and(|m| !is_member(m))
        {
            return None;
        }
        // With a member that can stop, only three members have a majority for certain.
        let mut requests = self.changes.requests.iter();
        let can_stop = requests.any(|r| matches!(r.change, GroupChange::Lose(m) if is_member(m)));
        let is_safe = !can_stop || group.members().count() > 3;
        match request.change {
            GroupChange::Join => {
                let earlier = Changes::of(&self.changes.requests[..index]).joins();
                let directory = u32::from(self.first_new() + earlier);
                let join =
                    GroupAction::Join { key: None, address: format!("node{directory}"), directory };
                group.owner_of(directory).is_none().then_some(join)
            }
            GroupChange::Leave(member) => (is_safe && member == self.place).then(|| {
                GroupAction::Leave { id: ReplicaId(member), replica_ts: Timestamp::zero(0) }
            }),
            GroupChange::Renew | GroupChange::EndPeriod => {
                let ends_period = request.change == GroupChange::EndPeriod;
                Some(GroupAction::Renew { epoch: group.epoch, ends_period })
            }
            GroupChange::Restore(_) => None,
            GroupChange::Expel(_) if !is_safe => None,
            GroupChange::Expel(member) | GroupChange::Lose(member) => {
                (member != self.place).then_some(GroupAction::RemoveLost { id: ReplicaId(member) })
            }
        }
    }
}

impl ReplicaNode {
    /// Returns this node with the entry that it has in this state.
    pub(crate) fn in_state(&self, local: &ReplicaNodeState) -> Cow<'_, Self> {
        let mut this = Cow::Borrowed(self);
        let Some(state) = &local.changes else { return this };
        if state.id != self.node.id {
            this.to_mut().node.id = state.id;
        }
        this
    }

    /// Returns the possible events of the changes, before or after the last fault.
    pub(super) fn change_events(
        &self,
        local: &ReplicaNodeState,
        is_fair: bool,
    ) -> Vec<MembershipEvent> {
        let (Some(role), Some(state)) = (&self.changes, &local.changes) else { return Vec::new() };
        if local.is_lost() || self.node.is_reader() {
            return Vec::new();
        }
        let is_leaving = local.state.replica.leave().is_some();
        let mut events = Vec::new();
        let mut has_earlier_renewal = false;
        for (index, request) in (0..).zip(role.changes.requests) {
            // A stored command must take effect without a repetition.
            let is_stored = match request.change {
                GroupChange::Leave(_) => is_leaving,
                _ => local.state.sequencer.command.is_some(),
            };
            let is_new = request.at == role.place && state.submitted >> index & 1 == 0;
            let is_due = if request.change.is_renewal() {
                let is_next = is_new && !has_earlier_renewal;
                has_earlier_renewal |= is_new;
                let is_first = request.at == role.place && local.state.replica.epoch() == 0;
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
            is_leaving || state.goal == Goal::Lost && role.changes.expels(role.place);
        if may_be_removed && (is_fair || role.changes.early_end && !state.has_sent_heartbeats) {
            events.push(MembershipEvent::Heartbeat);
        }
        if is_fair && self.wants_last_renewal(local) {
            events.push(MembershipEvent::Renew);
        }
        events
    }

    fn command(&self, local: &ReplicaNodeState, index: u8) -> Option<GroupCommand> {
        let replica = &local.state.replica;
        let group = self.node.group(replica);
        let action = self.changes?.action(index.into(), &group)?;
        let command = GroupCommand { changes: group.changes, action };
        let is_valid = group.objection(self.node.rules(), &command).is_none();
        (is_valid && !self.node.is_removed(replica)).then_some(command)
    }

    fn may_restore(&self, local: &ReplicaNodeState, index: u8) -> bool {
        let Some(role) = self.changes else { return false };
        let request = role.changes.requests[usize::from(index)];
        request.change == GroupChange::Restore(role.place)
            && local.disk.timeline() == Timeline::FIRST
            && local.disk.changes() >= request.after
    }

    /// Stops the member, restores its directory, and starts it in the new timeline.
    fn restore(&self, local: &ReplicaNodeState) -> ReplicaNodeState {
        let timeline = Timeline { start: 1 << 40, random: 0 };
        let mut next = local.clone();
        next.disk = self.node.restore(local.disk.clone(), timeline, "", 0);
        self.restart_from_disk(&mut next);

        let group = next.disk.group().cloned();
        state_mut(&mut next).groups.extend(group);
        next.observe(local, []);
        next.gossiped_to = 0;
        // A reader would repeat its poll.
        next.reader.clone_from(&local.reader);

        if self.trials
            && let Err((bit, failure)) = Trial::check_restore(self, &local.state, &next)
        {
            next.violations |= bit;
            next.failure = Some(failure.into());
        }
        next
    }

    /// Submits the command of a request, or does its restore.
    pub(super) fn submit(
        &self,
        local: &ReplicaNodeState,
        index: u8,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        let (mut next, sends) = match self.command(local, index) {
            Some(command) => self.handle_own_command(local, command),
            None => (self.restore(local), Vec::new()),
        };
        state_mut(&mut next).submitted |= 1 << index;
        (next, sends)
    }

    pub(super) fn handle_own_command(
        &self,
        local: &ReplicaNodeState,
        command: GroupCommand,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        let me = Sender::Replica(self.place_of(local, self.node.id));
        self.step(local, Input::Message(me, Message::Sequencing(Sequencing::Command(command))))
    }

    /// Sends a heartbeat to each member that this replica knows.
    pub(super) fn send_heartbeats(&self, next: &mut ReplicaNodeState) -> Vec<Outgoing> {
        state_mut(next).has_sent_heartbeats = true;
        let replica = &next.state.replica;
        let heartbeat = RemovalMessage::Heartbeat(self.node.id, replica.member_epoch());
        let peers = self.node.members(replica).members().filter(|peer| *peer != self.node.id);
        peers.map(|peer| self.removal_message(self.place_of(next, peer), &heartbeat)).collect()
    }

    /// Handles a message about a removal. Returns whether the input was one.
    pub(super) fn on_removal_message(
        &self,
        next: &mut ReplicaNodeState,
        input: &Input<Application>,
        sends: &mut Vec<Outgoing>,
    ) -> bool {
        let Input::Message(Sender::Replica(from), Message::Tell { body, .. }) = input else {
            return false;
        };
        let Some(body) = body.strip_prefix(REMOVAL) else { return false };
        let replica = &next.state.replica;
        match postcard::from_bytes(body).expect("a replica encoded it") {
            RemovalMessage::Heartbeat(id, member_epoch) => {
                let is_member = !self.node.is_reader() && !self.node.is_removed(replica);
                if is_member && self.node.relation(replica, id, member_epoch) == Relation::Removed {
                    let members = self.node.members(replica).members().count();
                    sends.push(self.removal_message(*from, &RemovalMessage::Notice { members }));
                }
            }
            RemovalMessage::Notice { members } => {
                let told_by = &mut state_mut(next).told_by;
                told_by.insert(*from);
                let told = told_by.len();
                if self.node.may_end(&next.state.replica, told, members) {
                    next.member_state = MemberState::Lost;
                }
            }
        }
        true
    }

    fn removal_message(&self, to: ReplicaId, message: &RemovalMessage) -> Outgoing {
        let body = postcard::to_extend(message, REMOVAL.to_vec()).expect("it can be encoded");
        self.membership_message(to, body)
    }

    // ---- nodes and entries ----

    /// Returns the node of the present or last member with this entry.
    pub(crate) fn place_of(&self, local: &ReplicaNodeState, entry: ReplicaId) -> ReplicaId {
        let member = local.state.replica.group().and_then(|group| group.entries.get(entry.index()));
        match member.map_or(0, |member| member.directory) {
            0 => entry,
            directory => ReplicaId(directory as u16),
        }
    }

    /// Returns the member that has sent a message from this node, if the message or the group shows it.
    pub(crate) fn sender_name(
        &self,
        local: &ReplicaNodeState,
        from: ReplicaId,
        message: &Message<Application>,
    ) -> Option<MemberName> {
        if from.0 < self.node.membership.replicas {
            return Some(MemberName { id: from, generation: 0 });
        }
        let carried = match message {
            Message::Gossip(gossip) => gossip.group.record.as_ref(),
            _ => None,
        };
        let mut groups = carried.into_iter().chain(local.state.replica.group());
        groups.find_map(|group| group.owner_of(from.0.into()))
    }

    /// Returns the input with the entry of its sender, or `None` if no handler gets it.
    pub(super) fn with_entry(
        &self,
        local: &ReplicaNodeState,
        input: Input<Application>,
    ) -> Option<Input<Application>> {
        let Some(role) = &self.changes else { return Some(input) };
        let Input::Message(Sender::Replica(from), message) = input else { return Some(input) };
        let name = self.sender_name(local, from, &message)?;
        let is_member = self.node.group(&local.state.replica).name_of(name.id) == Some(name);
        // The protocol itself judges the sender of gossip.
        let is_heard = is_member || matches!(message, Message::Gossip(_));
        let is_successor = name.id == self.node.id && from.0 != role.place;
        (is_heard && !is_successor).then_some(Input::Message(Sender::Replica(name.id), message))
    }

    // ---- the end of a step ----

    /// Updates the ghost state after a step of the protocol, and checks the step.
    pub(super) fn observe_changes(
        &self,
        before: &ReplicaNodeState,
        next: &mut ReplicaNodeState,
        input: &Input<Application>,
        fx: &Effects<Application>,
    ) {
        let Some(state) = &mut next.changes else { return };
        for change in &fx.journal {
            match change {
                Change::Enter { group, .. } => state.groups.push(Arc::clone(group)),
                Change::Leave { .. } => {
                    state.held_at_leave = Some(before.state.replica.replica_ts().clone());
                }
                _ => {}
            }
        }
        let has_expired =
            |period| before.disk.group().is_some_and(|group| !group.is_live(&STANDARD, period));
        let orders_expired = fx.journal.iter().any(|change| match change {
            Change::Accept { proposal } if proposal.ballot.view.epoch() == before.disk.epoch() => {
                proposal.records.iter().any(|record| has_expired(record.update.period))
            }
            _ => false,
        });
        if self.step_properties && orders_expired {
            next.violations |= violation::PROPOSAL;
        }
        let is_gossip = matches!(input, Input::Message(_, Message::Gossip(_)));
        let reports_loss = fx.events.iter().any(|event| matches!(event, Event::StateLost { .. }));
        if self.step_properties && is_gossip && reports_loss {
            next.violations |= violation::LOSS;
        }
        self.check_promises(before, next);
    }

    /// Checks that the state after a step is sound, and keeps the records and the promises of the one before.
    pub(super) fn check_promises(&self, before: &ReplicaNodeState, next: &mut ReplicaNodeState) {
        if !self.step_properties {
            return;
        }
        // A peer can have heard of each earlier promise. That must not stop the replica after a restart.
        let votes = before.state.replica.votes();
        let ballot = votes.accepted.as_ref().map(|accepted| accepted.ballot);
        let made = Promises { view: Some(votes.view), ballot, barrier: votes.barrier };
        let expected = Some((before.state.replica.replica_ts(), made));
        let evidence = PeerEvidence { peer: self.node.id, expected, differences: &[] };
        if evidence.judge(self.node.rules(), self.node.id, &next.state.replica).is_some() {
            next.violations |= violation::STATE_LOST;
        }
        if !next.state.replica.is_sound() {
            next.violations |= violation::MALFORMED;
        }
    }

    /// Addresses the messages of a step to nodes.
    pub(super) fn address(&self, next: &ReplicaNodeState, sends: &mut [Outgoing]) {
        for (destination, _) in sends {
            if let Destination::Replica(entry) = destination {
                *entry = self.place_of(next, *entry);
            }
        }
    }

    /// Restarts a new replica as a member, if the protocol says so after this reply.
    pub(super) fn join_after(&self, next: &mut ReplicaNodeState, reply: &Gossip<Application>) {
        let Some(role) = self.changes else { return };
        if !self.node.is_reader() {
            return;
        }
        let Some(name) = self.node.joins_as(&next.state.replica, reply, role.place.into()) else {
            return;
        };
        self.node.promote(&mut next.disk, name);
        state_mut(next).id = name.id;
        next.gossiped_to = 0;
        // A reader would repeat the polls that this replica has got too early.
        let polls = next.reader.take().map(|reader| Box::new(reader.without_own_polls()));
        self.in_state(next).restart_from_disk(next);
        next.reader = polls;
    }
}

impl ReplicaNodeState {
    /// Returns the name of the member that this replica is or was, in a model with changes.
    pub fn member_name(&self) -> Option<MemberName> {
        let id =
            self.changes.as_ref().map(|state| state.id).filter(|id| *id != ReplicaId::READER)?;
        Some(MemberName { id, generation: self.state.replica.member_epoch().generation })
    }

    /// Returns whether this replica knows that another one was removed.
    pub fn has_removed(&self, other: &Self) -> bool {
        let known = self.state.replica.group().zip(other.member_name());
        known.is_some_and(|(group, name)| {
            group.has_had(name) && group.name_of(name.id) != Some(name)
        })
    }
}

/// Returns the printed name of a message about a removal, without its first bytes.
pub(super) fn describe(body: &[u8]) -> &'static str {
    match postcard::from_bytes(body) {
        Ok(RemovalMessage::Heartbeat(..)) => "its heartbeat",
        Ok(RemovalMessage::Notice { .. }) | Err(_) => "the removal of the receiver",
    }
}

pub(super) fn state_mut(local: &mut ReplicaNodeState) -> &mut ChangeState {
    local.changes.as_mut().expect("only a model with changes has these events")
}
