//! Renewals, trimming and copies at members, with the handlers of `replica_manager/absences.rs`.
//!
//! This module stands for the runtime (`crates/node/src/host/retention.rs`,
//! `crates/node/src/host/installer/`). Unlike a host, a model trims whatever the length of its log, and asks
//! for a copy without waiting for other peers. The copy is one message, which can be late. The tests of the
//! runtime cover the transfer in pieces.

use super::{
    MembershipEvent, Outgoing, ReplicaNode, ReplicaNodeState, changes::state_mut,
    life_cycle::StateTransfer, violation,
};
use crate::application::Application;
use chinwag_models::mutants::{CopyBug, DriverMutation};
use chinwag_proto::{
    Change, Gossip, GroupAction, GroupCommand, Input, Message, ReplicaId, Sender, Timer,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The beginning of each message about the copy for a member.
pub(super) const COPY: &[u8] = b"copy";

#[derive(Serialize, Deserialize)]
enum CopyMessage {
    Request,
    Copy(Box<StateTransfer>),
}

impl ReplicaNode {
    /// Returns the trims and repairs that are possible before the faults end.
    pub(super) fn absence_events(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        let (Some(role), Some(state)) = (&self.changes, &local.changes) else { return Vec::new() };
        let replica = &local.state.replica;
        let mut events = Vec::new();
        if local.is_lost() {
            return events;
        }
        let trimmable = || self.node.trimmable(replica, replica.replica_ts());
        if role.changes.trims.contains(&role.place) && !replica.discarded().covers(&trimmable()) {
            events.push(MembershipEvent::Trim);
        }
        if self.is_member(local) && !state.has_asked_for_repair {
            let own = role.changes.repairs.iter().filter(|(member, _)| *member == role.place);
            events.extend(own.map(|(_, source)| MembershipEvent::Repair(ReplicaId(*source))));
        }
        events
    }

    /// Returns whether this member asks for a renewal after the last fault, which ends the previous windows.
    /// In a real cluster, the end of the next period does that.
    pub(super) fn wants_last_renewal(&self, local: &ReplicaNodeState) -> bool {
        let replica = &local.state.replica;
        let view = replica.votes().view;
        let has_old_window = replica.group().is_some_and(|group| {
            group.period > 1 && group.members().any(|(_, m)| m.previous_period < group.period)
        });
        // Another leader may lack the confirmations, and would renew in vain.
        has_old_window
            && self.is_member(local)
            && (!view.has_leader() || view.leader == self.node.id)
            && local.state.sequencer.command.is_none()
            && self.node.unconfirmed(&local.state).next().is_none()
    }

    pub(super) fn renew(&self, local: &ReplicaNodeState) -> (ReplicaNodeState, Vec<Outgoing>) {
        let group = self.node.group(&local.state.replica);
        let action = GroupAction::Renew { epoch: group.epoch, ends_period: false };
        self.handle_own_command(local, GroupCommand { changes: group.changes, action })
    }

    pub(super) fn trim(&self, local: &ReplicaNodeState) -> (ReplicaNodeState, Vec<Outgoing>) {
        let everything = local.state.replica.replica_ts().clone();
        let (mut next, sends) = self.step(local, Input::Trim(everything));
        state_mut(&mut next).has_trimmed = true;
        if self.step_properties && local.disk.discarded().covers(next.disk.discarded()) {
            next.violations |= violation::COPY;
        }
        (next, sends)
    }

    /// Asks for a copy although no record is missing.
    pub(super) fn repair(&self, next: &mut ReplicaNodeState, source: ReplicaId) -> Outgoing {
        state_mut(next).has_asked_for_repair = true;
        self.ask_for_copy(next, source)
    }

    /// Asks the node that has sent this gossip for a copy, if the protocol says so.
    pub(super) fn catch_up_after(
        &self,
        next: &mut ReplicaNodeState,
        from: ReplicaId,
        gossip: &Gossip<Application>,
    ) -> Option<Outgoing> {
        let is_needed = gossip.complete && self.node.needs_copy(&next.state.replica, &gossip.group);
        (is_needed && self.is_member(next)).then(|| self.ask_for_copy(next, from))
    }

    /// Handles a message about the copy for a member. Returns whether the input was one.
    pub(super) fn on_copy_message(
        &self,
        next: &mut ReplicaNodeState,
        input: &Input<Application>,
        sends: &mut Vec<Outgoing>,
    ) -> bool {
        let Input::Message(Sender::Replica(from), Message::Tell { body, .. }) = input else {
            return false;
        };
        let Some(body) = body.strip_prefix(COPY) else { return false };
        match postcard::from_bytes(body).expect("a replica encoded it") {
            CopyMessage::Request if self.is_member(next) => {
                let copy = CopyMessage::Copy(Box::new(StateTransfer::of(next)));
                sends.push(self.copy_message(*from, &copy));
            }
            CopyMessage::Copy(copy) if state_mut(next).wants_copy => self.install(next, *copy),
            CopyMessage::Request | CopyMessage::Copy(_) => {}
        }
        true
    }

    fn install(&self, next: &mut ReplicaNodeState, mut copy: StateTransfer) {
        state_mut(next).wants_copy = false;
        let own = &next.state.replica;
        let is_newer = copy.replica.epoch() == own.epoch()
            && copy.replica.replica_ts().covers(own.discarded())
            && copy.replica.gaps() == own.gaps();
        let source = copy.replica.clone();
        let Ok(mut replay) = self.node.continue_with_copy(&mut copy.replica, own) else {
            if self.step_properties && is_newer && self.is_member(next) {
                next.violations |= violation::COPY;
            }
            return;
        };
        match self.driver {
            DriverMutation::Copy(CopyBug::DropsOwnLog) => {
                replay =
                    Change::Log { replica_ts: source.replica_ts().clone(), records: Vec::new() };
                copy.replica.causal = source.causal;
            }
            DriverMutation::Copy(CopyBug::TakesBarrier) => {
                let position = source.votes().barrier;
                copy.replica.commit(self.node.rules(), &Change::RaiseBarrier { position });
            }
            _ => {}
        }
        let mut before = next.clone();
        copy.replace(next);
        next.state.replica = next.disk.clone();
        // The replayed records meet the deduplication table of the copy.
        before.forgotten.clone_from(&next.forgotten);
        next.observe(&before, [&replay]);
        self.check_promises(&before, next);
        self.check_place(&before, next);
        let group = next.disk.group().filter(|group| group.epoch > before.disk.epoch());
        let group = group.map(Arc::clone);
        next.received.extend(before.received);
        let state = state_mut(next);
        state.groups.extend(group);
        state.has_installed_copy = true;

        // A reader would repeat its poll.
        let polls = next.reader.take().map(|reader| Box::new(reader.without_own_polls()));
        self.restart_from_disk(next);
        // The replay can apply a record that the source has passed while it was blocked. The first timer for
        // gossip removes it from the log. Its message is lost.
        let peer = self.node.members(&next.disk).members().find(|peer| *peer != self.node.id);
        if let Some(to) = peer {
            *next = self.step(next, Input::Timer(Timer::Gossip { to })).0;
        }
        next.reader = polls;
        next.gossiped_to = 0;
    }

    /// Checks that a replica with a copy is the same member as before, and votes in the epoch of the copy.
    pub(super) fn check_place(&self, before: &ReplicaNodeState, next: &mut ReplicaNodeState) {
        let [old, new] = [&before.disk, &next.disk];
        let keeps_leave =
            old.leave() == new.leave() || new.leave().is_none() && new.epoch() > old.epoch();
        let is_kept = keeps_leave
            && old.member_epoch().generation == new.member_epoch().generation
            && new.votes().view.epoch() == new.epoch();
        if self.step_properties && !is_kept {
            next.violations |= violation::COPY;
        }
    }

    fn ask_for_copy(&self, next: &mut ReplicaNodeState, source: ReplicaId) -> Outgoing {
        state_mut(next).wants_copy = true;
        self.copy_message(source, &CopyMessage::Request)
    }

    fn is_member(&self, local: &ReplicaNodeState) -> bool {
        !self.node.is_reader() && !self.node.is_removed(&local.state.replica)
    }

    fn copy_message(&self, to: ReplicaId, message: &CopyMessage) -> Outgoing {
        let body = postcard::to_extend(message, COPY.to_vec()).expect("it can be encoded");
        self.membership_message(to, body)
    }
}

/// Returns the printed name of a message about a copy, without its first bytes.
pub(super) fn describe(body: &[u8]) -> &'static str {
    match postcard::from_bytes(body) {
        Ok(CopyMessage::Request) => "its request for a copy",
        Ok(CopyMessage::Copy(_)) | Err(_) => "a copy of itself",
    }
}
