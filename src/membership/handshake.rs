//! The startup handshake, by which a replica finds out whether it has lost durable state. The runtime
//! measures the grace period, retries the requests, and computes the digests of the records.
//!
//! A peer's timestamp table lists only records that this replica has confirmed. If the replica now has fewer,
//! its data directory was replaced by an old copy. It would then reuse sequence numbers, and wait forever for
//! records that its peers have discarded.
//!
//! So a starting replica asks each peer which records and consensus promises the peer expects it to have. It
//! refuses updates until all have answered or a short grace period ends, because it must stay available
//! without its peers. Digests (`digests.rs`) would reveal an old copy later too, but the updates accepted in
//! the meantime would be lost.

use crate::{
    Destination, Message, Rules, Sender,
    causal::{RecordKey, ReplicaId, Timestamp},
    node::{DurableState, ReplicaState},
    ordered::{Ballot, ConsensusMessage, View},
    service::Service,
};
use serde::{Deserialize, Serialize};

/// Tracks which peers have not yet answered the handshake of a starting replica.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Handshake {
    unanswered: Vec<ReplicaId>,
}

/// The highest promises that a replica has made as an acceptor. `ordered/paxos/mod.rs` explains the terms.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Promises {
    /// The consensus view that the replica has joined.
    pub view: Option<View>,
    /// The proposal that the replica has accepted.
    pub ballot: Option<Ballot>,
    /// The position to which the replica has raised its barrier.
    pub barrier: u64,
}

/// State that a replica once had according to a peer, and has no longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StateLoss {
    /// The replica lacks this record.
    Record(RecordKey),
    /// The replica has forgotten a consensus promise.
    Promises,
    /// The replica has used one sequence number for two updates.
    ReusedNumber,
}

/// A loss of state, as a replica concludes from the evidence of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LossFinding {
    /// This replica has lost state, and must stop.
    Lost(StateLoss),
    /// The peer has used one sequence number for two updates.
    PeerReusedNumber,
    /// A third replica has used one sequence number for two updates, or two ordered updates share a position.
    OtherReusedNumber,
}

/// The evidence that a peer has about this replica's earlier state.
#[derive(Clone, Copy, Debug)]
pub struct PeerEvidence<'a> {
    /// The peer.
    pub peer: ReplicaId,
    /// The records and promises that the peer expects this replica to have, if it has said so.
    pub expected: Option<(&'a Timestamp, Promises)>,
    /// The records up to which the digests of the two replicas differ.
    pub differences: &'a [RecordKey],
}

impl Handshake {
    /// Starts to wait for the answers of these peers.
    pub fn new(peers: Vec<ReplicaId>) -> Self {
        Self { unanswered: peers }
    }

    /// Returns the peers that have not answered.
    pub fn unanswered(&self) -> &[ReplicaId] {
        &self.unanswered
    }

    /// Handles an answer that shows no loss of state, or the removal of a peer.
    pub fn on_answer(&mut self, peer: ReplicaId) {
        self.unanswered.retain(|unanswered| *unanswered != peer);
    }

    /// Returns whether the replica need not wait for further answers before it accepts updates.
    pub fn has_waited_enough(&self, rules: &Rules, is_grace_over: bool) -> bool {
        self.unanswered.is_empty() || rules.may_start_alone(is_grace_over)
    }

    /// Returns whether the replica may handle this message at this stage of its startup.
    pub fn may_handle<S: Service>(
        &self,
        accepts_updates: bool,
        sender: Sender,
        message: &Message<S>,
    ) -> bool {
        match message {
            Message::Update(_) => accepts_updates,
            Message::Consensus(_) => accepts_updates && self.may_vote(sender),
            _ => true,
        }
    }

    /// Returns whether the replica may send this message. A starting replica sends no gossip, not even to
    /// answer a pull, because it may be running on an old copy and claim records that it no longer has.
    ///
    /// After the grace period, it still sends none to a peer that has not answered. An old copy can record
    /// the retry of an update whose identifier that peer has discarded, and the peer would apply it again.
    pub fn may_send<S: Service>(
        &self,
        accepts_updates: bool,
        to: Destination,
        message: &Message<S>,
    ) -> bool {
        match (to, message) {
            (Destination::Replica(peer), Message::Gossip(_)) => {
                accepts_updates && !self.unanswered.contains(&peer)
            }
            _ => true,
        }
    }

    /// Returns whether the sender has answered the handshake, which shows that this replica has forgotten no
    /// promise that it made to that sender.
    fn may_vote(&self, sender: Sender) -> bool {
        !matches!(sender, Sender::Replica(peer) if self.unanswered.contains(&peer))
    }
}

impl Promises {
    /// Adds the promises that the sender of a message has made durable before it sent the message.
    pub fn add<S: Service>(&mut self, message: &ConsensusMessage<S>) {
        match message {
            ConsensusMessage::NewView { view } | ConsensusMessage::Joined { view, .. } => {
                self.view = self.view.max(Some(*view));
            }
            ConsensusMessage::Propose(proposal) => {
                self.view = self.view.max(Some(proposal.ballot.view))
            }
            ConsensusMessage::Accepted { ballot } | ConsensusMessage::Chosen { ballot } => {
                self.ballot = self.ballot.max(Some(*ballot));
            }
            ConsensusMessage::BarrierRaised { position, .. } => {
                self.barrier = self.barrier.max(*position)
            }
            ConsensusMessage::Forward(_)
            | ConsensusMessage::RaiseBarrier { .. }
            | ConsensusMessage::Command(_) => {}
        }
    }
}

impl PeerEvidence<'_> {
    /// Compares the evidence with the replica `me`. Returns `None` if nothing is wrong.
    pub fn detect_loss<S: Service>(
        self,
        rules: &Rules,
        me: ReplicaId,
        replica: &DurableState<S>,
    ) -> Option<LossFinding> {
        let loss = self
            .expected
            .and_then(|(records, promises)| missing_state(rules, replica, records, promises));
        let origins = || self.differences.iter().map(|key| key.origin);
        let has_reused = origins().any(|origin| rules.has_reused(origin, me));
        if let Some(loss) = loss.or(has_reused.then_some(StateLoss::ReusedNumber)) {
            return Some(LossFinding::Lost(loss));
        }

        if origins().any(|origin| origin == self.peer) {
            return Some(LossFinding::PeerReusedNumber);
        }
        self.differences.first().map(|_| LossFinding::OtherReusedNumber)
    }
}

impl<S: Service> ReplicaState<S> {
    /// Returns the updates that a peer must have, according to this replica.
    pub fn expected_at(&self, peer: ReplicaId) -> Timestamp {
        let row =
            self.causal.timestamp_table.get(peer.index()).cloned().unwrap_or(Timestamp::zero(1));
        // The peer must also have every record that it created itself.
        let own = self.durable.replica_ts().get(peer);
        if own > row.get(peer) { row.with(peer, own) } else { row }
    }
}

/// Compares a replica with the records and the promises that a peer expects there.
fn missing_state<S: Service>(
    rules: &Rules,
    replica: &DurableState<S>,
    expected: &Timestamp,
    promises: Promises,
) -> Option<StateLoss> {
    let replica_ts = replica.replica_ts();
    if let Some(key) = rules.first_lost(expected, replica_ts) {
        return Some(StateLoss::Record(key));
    }

    let acceptor = replica.acceptor();
    let kept = Promises {
        view: Some(acceptor.view),
        ballot: acceptor.accepted.as_ref().map(|proposal| proposal.ballot),
        barrier: acceptor.barrier.max(replica_ts.ordered()),
    };
    rules.has_forgotten(promises, kept).then_some(StateLoss::Promises)
}
