//! The events that the environment causes at a replica, such as a permanent failure, the rollback of its disk
//! to an old copy, or an operator's command.
//!
//! This module lists the possible events and dispatches them. `handshake.rs` handles those that follow a
//! restart, and `reconfiguration.rs` handles reconfigurations.

use super::{
    ModelReplica, ModelReplicaState, Outgoing,
    absences::{self, SNAPSHOT_PREFIX},
    handshake::{self, HANDSHAKE_PREFIX},
    read_replica::{self, READ_REPLICA_PREFIX},
    reconfiguration::{self, REMOVAL_PREFIX},
};
use crate::application::Application;
use chinwag_proto::{
    Destination, Message,
    causal::{LogRecord, RecordKey, ReplicaId, RequestId},
    node::DurableState,
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The permanent fault that a replica can have.
#[derive(Clone, Copy, Debug, Default)]
pub enum PermanentFault {
    /// The replica has no permanent fault.
    #[default]
    None,
    /// The replica is absent from the start, although timestamps have an entry for it.
    Removed,
    /// The replica may stop forever at any moment.
    Failing,
    /// The replica's disk may be replaced by an old copy at any moment.
    OldCopy,
}

/// The stage in the life of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum LifeStage {
    /// The replica runs with its own data.
    #[default]
    Up,
    /// The replica runs with an old copy of its data: see `handshake.rs`.
    Restored,
    /// The replica has stopped permanently: it was lost or removed, or it has noticed that it lost data.
    Lost,
}

/// An event that the runtime, an operator or a clock causes at a replica. This covers everything except
/// messages, protocol timers and crashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MembershipEvent {
    /// An operator copies the replica's data directory.
    BackedUp,
    /// The data directory is replaced by its earlier copy, or by an empty directory if there is no copy.
    Restored,
    /// The replica fails permanently.
    Lost,
    /// The replica asks its peers whether it has lost state.
    AskPeers,
    /// The grace period after a start is over.
    GraceEnds,
    /// The read replica polls the given member, or all members for `None`.
    Poll(Option<ReplicaId>),
    /// The member gets the request for a reconfiguration that has this index in
    /// [`Changes::requests`](crate::reconfiguration::Changes).
    Submit(u8),
    /// The replica sends heartbeats, after which a member can tell it of its removal.
    Heartbeat,
    /// After the last fault, the member requests a new configuration with the same members, so that the
    /// oldest request identifiers expire.
    Renew,
    /// The replica trims its log as far as the protocol allows.
    Trim,
    /// The member asks the given node for a snapshot, although it lacks no trimmed record.
    Repair(ReplicaId),
    /// The clock of the replica advances by this number of milliseconds.
    TimePasses(u16),
    /// The replica looks for overdue values, with the clocks at this index of [`READINGS`](super::READINGS).
    ReadsClocks(u8),
}

/// A snapshot in transit: the durable state of its source, and the ghost state that the properties need.
#[derive(Serialize, Deserialize)]
pub(super) struct StateTransfer {
    pub replica: DurableState<Application>,
    received: BTreeMap<RecordKey, Arc<LogRecord<Application>>>,
    forgotten: BTreeSet<RequestId>,
    has_trimmed: bool,
}

impl StateTransfer {
    pub fn from_source(source: &ModelReplicaState) -> Self {
        let ModelReplicaState { disk, received, forgotten, .. } = source.clone();
        let has_trimmed = source.changes.as_ref().is_some_and(|state| state.has_trimmed);
        Self { replica: disk, received, forgotten, has_trimmed }
    }

    /// Replaces the disk and the ghost state of a replica.
    pub fn install_into(self, next: &mut ModelReplicaState) {
        next.received = self.received;
        next.forgotten = self.forgotten;
        next.disk = self.replica;
        if let Some(state) = &mut next.changes {
            state.has_trimmed = self.has_trimmed;
        }
    }
}

impl ModelReplica {
    /// Returns the events that can happen next while the model still injects faults.
    pub fn membership_events(&self, local: &ModelReplicaState) -> Vec<MembershipEvent> {
        let this = self.in_state(local);
        let changes = this.change_events(local, /* is_fair */ false);
        [
            self.fault_events(local),
            self.handshake_events(local),
            this.polls(local, /* is_fair */ false),
            changes,
            this.absence_events(local),
            self.clock_events(local),
        ]
        .concat()
    }

    fn fault_events(&self, local: &ModelReplicaState) -> Vec<MembershipEvent> {
        match (self.fault, local.life_stage) {
            (PermanentFault::Failing, LifeStage::Up) => vec![MembershipEvent::Lost],
            (PermanentFault::OldCopy, LifeStage::Up) if self.may_roll_back(local) => {
                match local.backup {
                    Some(_) => vec![MembershipEvent::Restored],
                    None => vec![MembershipEvent::Restored, MembershipEvent::BackedUp],
                }
            }
            _ => Vec::new(),
        }
    }

    /// Returns the events that must eventually happen after the last fault. For example, a starting replica
    /// asks its peers again, and a read replica polls.
    pub fn fair_membership_events(&self, local: &ModelReplicaState) -> Vec<MembershipEvent> {
        let mut events = self.fault_events(local);
        events.extend(self.awaits_answers(local).then_some(MembershipEvent::AskPeers));
        events.retain(|event| {
            !matches!(event, MembershipEvent::BackedUp | MembershipEvent::Restored)
        });
        let this = self.in_state(local);
        events.extend(this.polls(local, /* is_fair */ true));
        // Offer only the first of these events. The others get their turn in later rounds.
        events.truncate(1);

        events.extend(this.change_events(local, /* is_fair */ true));
        events
    }

    /// Applies an event, and returns the next state and the messages to send.
    pub fn apply_event(
        &self,
        local: &ModelReplicaState,
        event: MembershipEvent,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        self.without_panic(local, || self.in_state(local).on_event(local, event))
    }

    fn on_event(
        &self,
        local: &ModelReplicaState,
        event: MembershipEvent,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        let mut next = local.clone();

        match event {
            MembershipEvent::AskPeers => {
                let sends = self.ask_peers(&mut next);
                return (next, sends);
            }
            MembershipEvent::Poll(member) => {
                let sends = self.poll(&mut next, member);
                return (next, sends);
            }
            MembershipEvent::Submit(index) => return self.submit(local, index),
            MembershipEvent::Heartbeat => {
                let sends = self.send_heartbeats(&mut next);
                return (next, sends);
            }
            MembershipEvent::Renew => return self.renew(local),
            MembershipEvent::TimePasses(ms) => return self.pass_time(local, ms),
            MembershipEvent::ReadsClocks(index) => {
                return self.read_clocks(local, index);
            }
            MembershipEvent::Trim => return self.trim(local),
            MembershipEvent::Repair(source) => {
                let request = self.repair(&mut next, source);
                return (next, vec![request]);
            }
            MembershipEvent::GraceEnds => self.end_grace(&mut next),
            MembershipEvent::BackedUp => next.backup = Some(Box::new(local.disk.clone())),
            MembershipEvent::Restored => {
                next.disk = next.backup.take().map_or_else(|| self.empty_disk(), |backup| *backup);
                self.restart_from_disk(&mut next);
                self.begin_handshake(&mut next);
                next.life_stage = LifeStage::Restored;
                next.gossiped_to = 0;
            }
            MembershipEvent::Lost => {
                next.life_stage = LifeStage::Lost;
                next.backup = None;
            }
        }

        (next, Vec::new())
    }

    /// Wraps a message of the runtime in a [`Message::Tell`], so that the model's network can carry it.
    pub(super) fn membership_message(&self, to: ReplicaId, body: Vec<u8>) -> Outgoing {
        let ts = self.node.membership.zero();
        (Destination::Replica(to), Message::Tell { ts, body })
    }
}

impl ModelReplicaState {
    /// Returns whether the replica has stopped permanently or runs from an old copy of its disk.
    pub fn is_lost(&self) -> bool {
        matches!(self.life_stage, LifeStage::Restored | LifeStage::Lost)
    }

    /// Returns whether the replica sends messages without being asked.
    pub fn is_active(&self) -> bool {
        !self.is_lost()
    }
}

/// Describes a wrapped message of the runtime for a counterexample.
pub fn describe_membership_message(body: &[u8]) -> &'static str {
    match body {
        _ if body.starts_with(HANDSHAKE_PREFIX) => {
            handshake::describe(&body[HANDSHAKE_PREFIX.len()..])
        }
        _ if body.starts_with(REMOVAL_PREFIX) => {
            reconfiguration::describe(&body[REMOVAL_PREFIX.len()..])
        }
        _ if body.starts_with(SNAPSHOT_PREFIX) => {
            absences::describe(&body[SNAPSHOT_PREFIX.len()..])
        }
        _ => read_replica::describe(body.strip_prefix(READ_REPLICA_PREFIX).unwrap_or(body)),
    }
}
