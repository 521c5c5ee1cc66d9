//! A replica that stops forever, or starts from an old copy of its disk. `handshake.rs` has the questions
//! after a start, and `changes.rs` the changes of the members.

use super::{
    Outgoing, ReplicaNode, ReplicaNodeState,
    absences::{self, COPY},
    changes::{self, REMOVAL},
    handshake::{self, HANDSHAKE},
    reader::{self, READER},
};
use crate::application::Application;
use chinwag_proto::{Destination, LogRecord, Message, RecordKey, Replica, ReplicaId, RequestId};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The lasting fault that a replica can have.
#[derive(Clone, Copy, Debug, Default)]
pub enum Role {
    /// The replica has none.
    #[default]
    None,
    /// The entry has no member from the start.
    Removed,
    /// The replica stops forever at any moment.
    Failing,
    /// An old copy of its disk comes back at any moment.
    OldCopy,
}

/// The stage in the life of a replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MemberState {
    /// The replica runs with its own data.
    #[default]
    Up,
    /// The replica runs with an old copy of its data: see `handshake.rs`.
    Restored,
    /// The replica has stopped permanently: it was lost or removed, or it has noticed that it lost data.
    Lost,
}

/// An event in the life of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MembershipEvent {
    /// A copy of its directory is made.
    BackedUp,
    /// That copy is put back; an empty directory, if none was made.
    Restored,
    /// The replica is gone.
    Lost,
    /// The replica asks its peers whether it has lost state.
    AskPeers,
    /// The grace period after a start is over.
    GraceEnds,
    /// The reader polls this member, or all members.
    Poll(Option<ReplicaId>),
    /// The member gets the request with this index in [`Changes::requests`](crate::changes::Changes).
    Submit(u8),
    /// The replica sends heartbeats, after which a member can tell it of its removal.
    Heartbeat,
    /// The member asks for a renewal after the last fault, so that the oldest identifiers expire.
    Renew,
    /// The replica trims its log as far as the protocol allows.
    Trim,
    /// The member asks this node for a copy, although it lacks no trimmed record.
    Repair(ReplicaId),
    /// The clock of the replica advances by this number of milliseconds.
    TimePasses(u16),
    /// The replica looks for overdue values, with the clocks at this index of [`READINGS`](super::READINGS).
    ReadsClocks(u8),
}

/// The copy for a reader or a member: the data, and the ghost state of its source.
#[derive(Serialize, Deserialize)]
pub(super) struct StateTransfer {
    pub replica: Replica<Application>,
    received: BTreeMap<RecordKey, Arc<LogRecord<Application>>>,
    forgotten: BTreeSet<RequestId>,
    has_trimmed: bool,
}

impl StateTransfer {
    pub fn of(source: &ReplicaNodeState) -> Self {
        let ReplicaNodeState { disk, received, forgotten, .. } = source.clone();
        let has_trimmed = source.changes.as_ref().is_some_and(|state| state.has_trimmed);
        Self { replica: disk, received, forgotten, has_trimmed }
    }

    /// Replaces the disk and the ghost state of a replica.
    pub fn replace(self, next: &mut ReplicaNodeState) {
        next.received = self.received;
        next.forgotten = self.forgotten;
        next.disk = self.replica;
        if let Some(state) = &mut next.changes {
            state.has_trimmed = self.has_trimmed;
        }
    }
}

impl ReplicaNode {
    /// Returns the possible events.
    pub fn membership_events(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        let this = self.in_state(local);
        let changes = this.change_events(local, false);
        [
            self.events_of_role(local),
            self.handshake_events(local),
            this.polls(local, false),
            changes,
            this.absence_events(local),
            self.clock_events(local),
        ]
        .concat()
    }

    fn events_of_role(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        match (self.role, local.member_state) {
            (Role::Failing, MemberState::Up) => vec![MembershipEvent::Lost],
            (Role::OldCopy, MemberState::Up) => {
                let is_new = local.backup.is_none() && self.may_go_back(local);
                let restored = self.may_go_back(local).then_some(MembershipEvent::Restored);
                restored.into_iter().chain(is_new.then_some(MembershipEvent::BackedUp)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// Returns the events that must happen in the end: a failing replica stops.
    pub fn fair_membership_events(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        let mut events = self.events_of_role(local);
        events.extend(self.awaits_answers(local).then_some(MembershipEvent::AskPeers));
        events.retain(|event| {
            !matches!(event, MembershipEvent::BackedUp | MembershipEvent::Restored)
        });
        let this = self.in_state(local);
        events.extend(this.polls(local, true));
        events.truncate(1);
        events.extend(this.change_events(local, true));
        events
    }

    /// Applies a change in the life cycle of the replica.
    pub fn apply_event(
        &self,
        local: &ReplicaNodeState,
        event: MembershipEvent,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        self.without_panic(local, || self.in_state(local).on_event(local, event))
    }

    fn on_event(
        &self,
        local: &ReplicaNodeState,
        event: MembershipEvent,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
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
                return self.read_clocks(local, &super::READINGS[usize::from(index)]);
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
                next.member_state = MemberState::Restored;
                next.gossiped_to = 0;
            }
            MembershipEvent::Lost => {
                next.member_state = MemberState::Lost;
                next.backup = None;
            }
        }
        (next, Vec::new())
    }

    pub(super) fn membership_message(&self, to: ReplicaId, body: Vec<u8>) -> Outgoing {
        let ts = self.node.membership.zero();
        (Destination::Replica(to), Message::Tell { ts, body })
    }
}

impl ReplicaNodeState {
    /// Returns whether the replica has left the cluster.
    pub fn is_lost(&self) -> bool {
        matches!(self.member_state, MemberState::Restored | MemberState::Lost)
    }

    /// Returns whether the replica sends messages without being asked.
    pub fn is_active(&self) -> bool {
        !self.is_lost()
    }
}

/// Returns the printed name of a message that stands for one of the runtime.
pub fn describe_membership_message(body: &[u8]) -> &'static str {
    match body {
        _ if body.starts_with(HANDSHAKE) => handshake::describe(&body[HANDSHAKE.len()..]),
        _ if body.starts_with(REMOVAL) => changes::describe(&body[REMOVAL.len()..]),
        _ if body.starts_with(COPY) => absences::describe(&body[COPY.len()..]),
        _ => reader::describe(body.strip_prefix(READER).unwrap_or(body)),
    }
}
