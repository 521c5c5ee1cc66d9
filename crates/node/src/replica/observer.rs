//! The events that a host reports for logs and metrics. The server's `Telemetry` implements [`Observer`], and
//! tests use [`Counters`].
//!
//! A *host* runs one replica (`mod.rs`), and a *step* is one call of a protocol handler. A message is
//! *released* for sending once the changes on which it depends are durable.

use super::statistics::Statistics;
use crate::{
    protocol::{Change, Event, Input, Message, ReplicaState},
    storage::SavedState,
    wire::{Conflict, DecodeError, Divergence, LostPeer, Names, PeerLink, Readiness},
};
use chinwag_proto::{
    Destination, Refusal, Sender,
    causal::{ReplicaId, RequestId},
    membership::Membership,
    node::Limits,
};
use std::{any::Any, collections::BTreeMap, net::SocketAddr};

/// Observes a host. All methods do nothing by default, and none can change the host.
pub trait Observer: Any + Send {
    /// The replica was recovered from this data.
    fn recovered(&mut self, saved: &SavedState) {
        let _ = saved;
    }

    /// A valid message of this kind and size, in bytes, arrived.
    fn packet_received(&mut self, kind: &'static str, bytes: usize) {
        let _ = (kind, bytes);
    }

    /// A message arrived and is about to be handled.
    fn received(&mut self, from: Sender, message: &Message) {
        let _ = (from, message);
    }

    /// A message was dropped.
    fn dropped(&mut self, reason: DropReason) {
        let _ = reason;
    }

    /// A batch of changes was appended to the journal, and is about to be synced. `bytes` is its size.
    fn journalled(&mut self, changes: &[Change], bytes: usize) {
        let _ = (changes, bytes);
    }

    /// A checkpoint of this size, in bytes, was written.
    fn checkpointed(&mut self, bytes: usize) {
        let _ = bytes;
    }

    /// A message was released as this number of fragments.
    fn sent(&mut self, to: Destination, message: &Message, fragments: usize) {
        let _ = (to, message, fragments);
    }

    /// A message of this kind and size, in bytes, was released.
    fn packet_sent(&mut self, kind: &'static str, bytes: usize) {
        let _ = (kind, bytes);
    }

    /// Reports the members of the cluster, at the start and after each new configuration.
    fn started(&mut self, membership: Membership, names: Names) {
        let _ = (membership, names);
    }

    /// Reports all unreachable peers. Called when the list changes, and every second while it is not empty.
    fn peers_lost(&mut self, peers: &[LostPeer]) {
        let _ = peers;
    }

    /// Reports the measurements of the links to the peers, and how often the leader has changed since the
    /// start. Called about four times a second.
    fn links_measured(&mut self, links: &[PeerLink], leader_changes: u64) {
        let _ = (links, leader_changes);
    }

    /// This replica has rejected a peer's identity, or the peer has rejected this replica's. `at` is the
    /// address of the other process.
    fn conflict(&mut self, peer: ReplicaId, at: SocketAddr, conflict: Conflict) {
        let _ = (peer, at, conflict);
    }

    /// An audit has compared the value with those of these peers. `divergence` has all known differences.
    fn audited(&mut self, peers: &[ReplicaId], divergence: Option<&Divergence>) {
        let _ = (peers, divergence);
    }

    /// This member tries to take the lead from a distant leader, because its site is a better place.
    fn claimed_lead(&mut self) {}

    /// A query is blocked on missing dependencies.
    fn query_blocked(&mut self, id: RequestId) {
        let _ = id;
    }

    /// All inputs are committed. These are the new state and its readiness.
    fn committed(&mut self, state: &ReplicaState, readiness: Readiness) {
        let _ = (state, readiness);
    }

    /// Returns whether the host must call [`Observer::stepped`], for which it has to keep each input.
    fn wants_steps(&self) -> bool {
        false
    }

    /// One atomic step was taken. Nothing of it is durable yet, and nothing has been sent. The host does not
    /// report the installation of a snapshot, a rollback after a panic, or the expiry of a command.
    fn stepped(&mut self, step: &Step<'_>) {
        let _ = step;
    }

    /// Reports an event that concerns the operator.
    fn event(&mut self, event: &Event) {
        let _ = event;
    }
}

/// One atomic step of a host, with its results.
#[derive(Clone, Copy, Debug)]
pub struct Step<'a> {
    /// The cause of the step.
    pub input: StepInput<'a>,
    /// The limits of the last handler, with which the host can delay discards and proposals.
    pub limits: &'a Limits,
    /// Changes of the durable replica.
    pub journal: &'a [Change],
    /// The messages to send.
    pub sends: &'a [(Destination, Message)],
    /// The state after the step.
    pub state: &'a ReplicaState,
}

/// The cause of a step.
#[derive(Clone, Copy, Debug)]
pub enum StepInput<'a> {
    /// The start, with the recovered data.
    Started,
    /// A handler of the protocol ran.
    Handled(&'a Input),
    /// Queries and ordered updates that were blocked for too long were dropped.
    GaveUp(&'a [RequestId]),
}

/// The two observers of a host: its own statistics, and the caller's observer. Each event goes to both.
pub(super) struct Observers {
    pub statistics: Statistics,
    pub outside: Box<dyn Observer>,
}

impl Observer for Observers {
    fn recovered(&mut self, saved: &SavedState) {
        self.statistics.recovered(saved);
        self.outside.recovered(saved);
    }

    fn received(&mut self, from: Sender, message: &Message) {
        self.statistics.received(from, message);
        self.outside.received(from, message);
    }

    fn dropped(&mut self, reason: DropReason) {
        self.statistics.dropped(reason);
        self.outside.dropped(reason);
    }

    fn journalled(&mut self, changes: &[Change], bytes: usize) {
        self.statistics.journalled(changes, bytes);
        self.outside.journalled(changes, bytes);
    }

    fn checkpointed(&mut self, bytes: usize) {
        self.statistics.checkpointed(bytes);
        self.outside.checkpointed(bytes);
    }

    fn sent(&mut self, to: Destination, message: &Message, fragments: usize) {
        self.statistics.sent(to, message, fragments);
        self.outside.sent(to, message, fragments);
    }

    fn packet_received(&mut self, kind: &'static str, bytes: usize) {
        self.statistics.packet_received(kind, bytes);
        self.outside.packet_received(kind, bytes);
    }

    fn packet_sent(&mut self, kind: &'static str, bytes: usize) {
        self.statistics.packet_sent(kind, bytes);
        self.outside.packet_sent(kind, bytes);
    }

    fn started(&mut self, membership: Membership, names: Names) {
        self.statistics.started(membership, names);
        self.outside.started(membership, names);
    }

    fn peers_lost(&mut self, peers: &[LostPeer]) {
        self.statistics.peers_lost(peers);
        self.outside.peers_lost(peers);
    }

    fn links_measured(&mut self, links: &[PeerLink], leader_changes: u64) {
        self.statistics.links_measured(links, leader_changes);
        self.outside.links_measured(links, leader_changes);
    }

    fn conflict(&mut self, peer: ReplicaId, at: SocketAddr, conflict: Conflict) {
        self.statistics.conflict(peer, at, conflict);
        self.outside.conflict(peer, at, conflict);
    }

    fn audited(&mut self, peers: &[ReplicaId], divergence: Option<&Divergence>) {
        self.statistics.audited(peers, divergence);
        self.outside.audited(peers, divergence);
    }

    fn claimed_lead(&mut self) {
        self.statistics.claimed_lead();
        self.outside.claimed_lead();
    }

    fn query_blocked(&mut self, id: RequestId) {
        self.statistics.query_blocked(id);
        self.outside.query_blocked(id);
    }

    fn committed(&mut self, state: &ReplicaState, readiness: Readiness) {
        self.statistics.committed(state, readiness);
        self.outside.committed(state, readiness);
    }

    fn wants_steps(&self) -> bool {
        self.statistics.wants_steps() || self.outside.wants_steps()
    }

    fn stepped(&mut self, step: &Step<'_>) {
        self.statistics.stepped(step);
        self.outside.stepped(step);
    }

    fn event(&mut self, event: &Event) {
        self.statistics.event(event);
        self.outside.event(event);
    }
}

/// The observer that ignores all events.
impl Observer for () {}

/// Why an incoming or outgoing message was dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DropReason {
    /// The message could not be decoded.
    Undecodable(DecodeError),
    /// The message names this replica as its sender.
    OwnMessage,
    /// Replicas do not handle this kind of message.
    Unexpected,
    /// The key of the sender is revoked, or does not permit this message.
    NotPermitted,
    /// The sender or the receiver is no longer a member of the cluster.
    NoMember,
    /// The receiver's address is not known: a peer's name was not resolved yet, or a client has sent nothing
    /// recently.
    NoAddress,
    /// The message cannot be encoded.
    Unencodable,
    /// The replica is not ready for this message, because it is still starting or installing a snapshot.
    Starting,
    /// A client asked for a backup while the backup of another client is in progress.
    BackupInProgress,
    /// A client or a replica asked for service, but an audit has shown that this replica's value differs from
    /// the majority's.
    Diverged,
    /// A message of a peer arrived while a repair replaces the value of this replica.
    Repairing,
    /// Too many requests or subscribers are waiting, or too many records are blocked behind an update on
    /// which the service has panicked.
    Overloaded,
    /// A request was refused for its content or its session, and its client got the reason.
    Refused,
    /// A peer claims that this replica has made more updates than it has.
    Impossible,
    /// An update has missing dependencies, and either they are unreachable or too many such updates are
    /// waiting.
    MissingDependency,
    /// An update or gossip came that would have to be journalled, and the disk is full.
    DiskFull,
    /// The system reported an error when the replica tried to receive a datagram.
    NotReceived,
    /// Two processes claim to be the same replica, and it is not known yet whether the first has ended.
    Unconfirmed,
    /// The sender is not the replica that it claims to be, or takes us for another one.
    Conflict(Conflict),
}

impl DropReason {
    /// Returns a short label for counters.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Impossible => "implausible timestamp",
            Self::BackupInProgress => "backup in progress",
            Self::Diverged => "diverged",
            Self::Repairing => "repairing",
            Self::Overloaded => "overloaded",
            Self::Refused => "refused_request",
            Self::MissingDependency => "missing dependencies",
            Self::Undecodable(error) => error.reason(),
            Self::OwnMessage => "from itself",
            Self::NotPermitted => "key not permitted",
            Self::Unexpected => "unexpected message",
            Self::NoMember => "no member",
            Self::NoAddress => "unknown address",
            Self::Unencodable => "cannot be encoded",
            Self::Starting => "recovering",
            Self::DiskFull => "disk full",
            Self::NotReceived => "receive failed",
            Self::Unconfirmed => "unconfirmed_peer",
            Self::Conflict(conflict) => conflict.reason(),
        }
    }
}

/// The reason under which a refused request is counted.
impl From<Refusal> for DropReason {
    fn from(reason: Refusal) -> Self {
        match reason {
            Refusal::Overloaded => Self::Overloaded,
            Refusal::MissingDependency => Self::MissingDependency,
            Refusal::DiskFull => Self::DiskFull,
            Refusal::NotPermitted => Self::NotPermitted,
            Refusal::Encoding => Self::Undecodable(DecodeError::Data),
            Refusal::OtherVersion { .. } => Self::Undecodable(DecodeError::ServiceVersion),
            Refusal::ReadOnly
            | Refusal::NoQuorum
            | Refusal::Outdated
            | Refusal::Restored
            | Refusal::KeyReused
            | Refusal::OutsideWindow { .. }
            | Refusal::UnknownSession
            | Refusal::Invalid
            | Refusal::ServiceFailed
            | Refusal::DecisionFailed
            | Refusal::Damaged
            | Refusal::DependencyFailed => Self::Refused,
        }
    }
}

/// An observer for tests, which counts dropped messages and checkpoints.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Messages dropped, by reason.
    pub dropped: BTreeMap<DropReason, u64>,
    /// Checkpoints taken.
    pub checkpoints: u64,
}

impl Observer for Counters {
    fn dropped(&mut self, reason: DropReason) {
        *self.dropped.entry(reason).or_default() += 1;
    }

    fn checkpointed(&mut self, _bytes: usize) {
        self.checkpoints += 1;
    }
}
