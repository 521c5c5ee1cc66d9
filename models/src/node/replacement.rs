//! A replica that loses its state, and the one that takes its place.
//!
//! Three messages stand for the runtime's own datagrams (`src/host/lifecycle/handshake.rs`, `copy.rs`): a
//! member has recorded the replacement and reports its votes, the new replica requests a copy, and the whole
//! copy. The tests of the runtime cover its transfer in pieces.

use super::{
    DriverMutation, EffectKind, Outgoing, ReplicaNode, ReplicaNodeState,
    handshake::{self, HANDSHAKE},
    members::are_replaceable,
    reader::{self, READER},
    violation,
};
use crate::application::Application;
use chinwag::{
    ReplicaId, RequestId,
    protocol::{
        Destination, Input, LogRecord, Message, RecordKey, Replica, ReplicaManager, Sender, Votes,
    },
};
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The role of a replica in a replacement.
#[derive(Clone, Debug, Default)]
pub enum Role {
    /// No replica is replaced.
    #[default]
    None,
    /// The replica is lost, or an old copy of it comes back, at any moment; it is replaced, lost or not.
    Replaced,
    /// The replica records the replacement at any moment, and continues as this node.
    Remaining(Box<ReplicaManager>),
    /// The replica takes the old one's place.
    Replacement,
    /// The replica was replaced before the start.
    Removed,
    /// The replica stops forever at any moment, and nobody replaces it.
    Failing,
    /// An old copy of its disk comes back at any moment, and nobody replaces the replica.
    OldCopy,
}

/// The progress of a replica in a replacement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum MemberState {
    /// The replica runs with its original configuration and data.
    #[default]
    Up,
    /// The replica has recorded the replacement, or is the new one and has its copy.
    Reconfigured,
    /// A new replica. It waits until enough members have recorded the replacement, and then for its copy.
    Joining {
        /// The members that have confirmed this, as bits.
        confirmed: u16,
        /// The replica has asked for a copy.
        asked: bool,
    },
    /// The replica runs with an old copy of its data: see `handshake.rs`.
    Restored,
    /// The replica has stopped permanently: it was lost or replaced, or it has noticed that it lost data.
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
    /// The replica starts with the configuration that contains the replacement.
    RecordReplacement,
    /// The new replica asks the others again whether they have recorded the replacement.
    RequestConfirmations,
    /// The new replica asks this member for a copy.
    RequestSnapshot(ReplicaId),
    /// The replica asks its peers whether it has lost state.
    AskPeers,
    /// The grace period after a start is over.
    GraceEnds,
    /// The reader polls this member, or all members.
    Poll(Option<ReplicaId>),
}

/// The copy for a new replica: the data, and the ghost state of its source.
#[derive(Serialize, Deserialize)]
pub(super) struct StateTransfer {
    replica: Replica<Application>,
    received: BTreeMap<RecordKey, Arc<LogRecord<Application>>>,
    forgotten: BTreeSet<RequestId>,
}

impl StateTransfer {
    pub fn of(source: &ReplicaNodeState) -> Self {
        let ReplicaNodeState { disk, received, forgotten, .. } = source.clone();
        Self { replica: disk, received, forgotten }
    }

    /// Replaces the disk and the ghost state of a replica, and returns its earlier disk.
    pub fn replace(self, next: &mut ReplicaNodeState) -> Replica<Application> {
        next.received = self.received;
        next.forgotten = self.forgotten;
        std::mem::replace(&mut next.disk, self.replica)
    }
}

const CONFIRMATION: &[u8] = b"recorded";
/// The beginning of a confirmation from a member that has taken part in the vote.
const VOTES: &[u8] = b"votes";
const CONFIRMATION_REQUEST: &[u8] = b"recorded?";
const SNAPSHOT_REQUEST: &[u8] = b"copy, please";

impl ReplicaNode {
    /// Returns the current settings of the replica.
    pub fn protocol_node(&self, local: &ReplicaNodeState) -> &ReplicaManager {
        match (&self.role, local.member_state) {
            (Role::Remaining(after), MemberState::Reconfigured) => after,
            _ => &self.node,
        }
    }

    /// Returns the possible events.
    pub fn membership_events(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        [self.events_of_role(local), self.handshake_events(local), self.polls(local, false)]
            .concat()
    }

    fn events_of_role(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        match (&self.role, local.member_state) {
            (Role::Replaced, MemberState::Up) => {
                let backup = local.backup.is_none().then_some(MembershipEvent::BackedUp);
                [MembershipEvent::Restored, MembershipEvent::Lost]
                    .into_iter()
                    .chain(backup)
                    .collect()
            }
            (Role::Replaced, MemberState::Restored) | (Role::Failing, MemberState::Up) => {
                vec![MembershipEvent::Lost]
            }
            (Role::OldCopy, MemberState::Up) => {
                let is_new = local.backup.is_none() && self.may_go_back(local);
                let restored = self.may_go_back(local).then_some(MembershipEvent::Restored);
                restored.into_iter().chain(is_new.then_some(MembershipEvent::BackedUp)).collect()
            }
            (Role::Remaining(_), MemberState::Up) => vec![MembershipEvent::RecordReplacement],
            (Role::Replacement, MemberState::Joining { confirmed, asked: false }) => {
                let peers: Vec<_> = self.peers().collect();
                let confirmed = confirmed.count_ones() as usize;
                if self.node.rules().may_copy(confirmed, peers.len()) {
                    peers.into_iter().map(MembershipEvent::RequestSnapshot).collect()
                } else {
                    Vec::new()
                }
            }
            _ => Vec::new(),
        }
    }

    /// Returns the events that must happen in the end: the lost replica is stopped and replaced.
    pub fn fair_membership_events(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        let mut events = self.events_of_role(local);
        events.extend(self.awaits_answers(local).then_some(MembershipEvent::AskPeers));
        if let MemberState::Joining { confirmed, .. } = local.member_state {
            events = self.membership_events(&ReplicaNodeState {
                member_state: MemberState::Joining { confirmed, asked: false },
                ..local.clone()
            });
            events.push(MembershipEvent::RequestConfirmations);
        }
        events.retain(|event| {
            !matches!(event, MembershipEvent::BackedUp | MembershipEvent::Restored)
        });
        events.extend(self.polls(local, true));
        events.truncate(1);
        events
    }

    /// Applies a change in the life cycle of the replica.
    pub fn apply_event(
        &self,
        local: &ReplicaNodeState,
        event: MembershipEvent,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        self.without_panic(local, || self.on_event(local, event))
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
            MembershipEvent::RecordReplacement => {
                next.member_state = MemberState::Reconfigured;
                next.gossiped_to = 0;
                let members = self.protocol_node(&next).membership;
                if self.step_properties
                    && !(are_replaceable(members) && widening_adds_only_zeros(&local.disk))
                {
                    next.violations |= violation::MALFORMED;
                }
                self.restart_from_disk(&mut next);
                let newcomers = self.protocol_node(&next).membership;
                let newcomer = newcomers.members().filter(|peer| newcomers.is_newcomer(*peer));
                return (next, newcomer.map(|to| self.confirmation(local, to)).collect());
            }
            MembershipEvent::RequestConfirmations => {
                let peers = self.peers();
                return (
                    next,
                    peers
                        .map(|to| self.membership_message(to, CONFIRMATION_REQUEST.to_vec()))
                        .collect(),
                );
            }
            MembershipEvent::RequestSnapshot(from) => {
                let MemberState::Joining { confirmed, .. } = local.member_state else {
                    unreachable!("it waits")
                };
                next.member_state = MemberState::Joining { confirmed, asked: true };
                return (next, vec![self.membership_message(from, SNAPSHOT_REQUEST.to_vec())]);
            }
        }
        (next, Vec::new())
    }

    /// Handles messages of the replacement, and messages to a replica that is not a member. Returns `None`
    /// for all others.
    pub(super) fn handle_membership_message(
        &self,
        local: &ReplicaNodeState,
        input: &Input<Application>,
    ) -> Option<(ReplicaNodeState, Vec<Outgoing>)> {
        let ignored = || Some((local.clone(), Vec::new()));
        match (local.member_state, input) {
            (MemberState::Lost, _) => ignored(),
            // A host ignores all datagrams of another epoch. The model allows more: late votes of members.
            (
                MemberState::Reconfigured,
                Input::Message(Sender::Replica(from), Message::Sequencing(_)),
            ) if !self.protocol_node(local).membership.is_member(*from) => ignored(),
            (
                MemberState::Joining { confirmed, asked },
                Input::Message(Sender::Replica(from), Message::Tell { body, .. }),
            ) => {
                let mut next = local.clone();
                let votes = body.strip_prefix(VOTES);
                if let Some(votes) = votes {
                    self.add_votes(
                        &mut next,
                        &postcard::from_bytes(votes).expect("a member encoded them"),
                    );
                }
                if votes.is_some() || body == CONFIRMATION {
                    next.member_state =
                        MemberState::Joining { confirmed: confirmed | 1 << from.0, asked };
                } else {
                    self.install(&mut next, body);
                }
                Some((next, Vec::new()))
            }
            (MemberState::Joining { .. }, _) => ignored(),
            (
                MemberState::Reconfigured,
                Input::Message(Sender::Replica(from), Message::Tell { body, .. }),
            ) if body == SNAPSHOT_REQUEST => {
                let copy = StateTransfer::of(local);
                let body = postcard::to_allocvec(&copy).expect("a replica can be encoded");
                Some((local.clone(), vec![self.membership_message(*from, body)]))
            }
            (
                MemberState::Reconfigured,
                Input::Message(Sender::Replica(from), Message::Tell { body, .. }),
            ) if body == CONFIRMATION_REQUEST => {
                Some((local.clone(), vec![self.confirmation(local, *from)]))
            }
            _ => None,
        }
    }

    /// Installs the copy, which is durable before any further message is sent.
    fn install(&self, next: &mut ReplicaNodeState, copy: &[u8]) {
        let copy: StateTransfer =
            postcard::from_bytes(copy).expect("only copies and confirmations are sent to it");
        let reported = copy.replace(next);
        self.add_votes(next, reported.votes());
        next.member_state = MemberState::Reconfigured;
        self.restart_from_disk(next);
    }

    /// Takes over the promises of other replicas, and checks that the highest ones are the result.
    fn add_votes(&self, next: &mut ReplicaNodeState, theirs: &Votes<Application>) {
        let own = next.disk.votes().clone();
        if self.driver != DriverMutation::Drops(EffectKind::Votes) {
            next.disk.add_votes([theirs]);
        }
        let accepted = [&own, theirs].into_iter().filter_map(|votes| votes.accepted.clone());
        let highest = Votes {
            view: own.view.max(theirs.view),
            accepted: accepted.max_by_key(|proposal| proposal.ballot),
            barrier: own.barrier.max(theirs.barrier),
        };
        if self.step_properties && *next.disk.votes() != highest {
            next.violations |= violation::INHERITED_VOTES;
        }
    }

    fn confirmation(&self, local: &ReplicaNodeState, to: ReplicaId) -> Outgoing {
        let votes = local.disk.votes();
        if *votes == Votes::default() {
            return self.membership_message(to, CONFIRMATION.to_vec());
        }
        let body = postcard::to_extend(votes, VOTES.to_vec()).expect("votes can be encoded");
        self.membership_message(to, body)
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

    /// Returns whether the replica still waits for its copy of the data.
    pub fn is_joining(&self) -> bool {
        matches!(self.member_state, MemberState::Joining { .. })
    }

    /// Returns whether the replica sends messages without being asked.
    pub fn is_active(&self) -> bool {
        !self.is_joining() && !self.is_lost()
    }
}

/// Returns whether a further entry in the timestamps of a replica adds only zeros. In the models, the entry
/// exists from the start. A deployed replica adds it when it records a replacement.
fn widening_adds_only_zeros(replica: &Replica<Application>) -> bool {
    let entries = replica.replica_ts().len();
    let wide = replica.widened(entries + 1);
    // Equality ignores further zeros, so only `is_sound` finds a timestamp that has kept its length.
    wide == *replica && wide.is_sound(entries + 1) == replica.is_sound(entries)
}

/// Returns the printed name of a message of the replacement.
pub fn describe_membership_message(body: &[u8]) -> &'static str {
    match body {
        _ if body.starts_with(HANDSHAKE) => handshake::describe(&body[HANDSHAKE.len()..]),
        _ if body.starts_with(READER) => reader::describe(&body[READER.len()..]),
        _ if body.starts_with(VOTES) => "the replacement that it has recorded, with its votes",
        CONFIRMATION => "the replacement that it has recorded",
        CONFIRMATION_REQUEST => "its question whether it is recorded",
        SNAPSHOT_REQUEST => "its want of a copy",
        _ => "its whole replica",
    }
}
