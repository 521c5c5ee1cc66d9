//! How a replica that starts finds out whether it has lost state. The runtime measures the grace period,
//! repeats the questions, and computes the digests of the records.
//!
//! A peer's timestamp table contains only updates that this replica has confirmed. If the replica has
//! fewer, its directory was replaced by an old copy. It would then use numbers twice, and wait
//! forever for records that its peers have discarded.
//!
//! So a replica asks each peer after a start which updates and votes the peer expects here. Until then it
//! refuses updates, but only for a short time, because it must stay available without its peers.
//! The wait only saves updates that would be lost, because digests reveal an old copy at any later time too.

use super::{
    Ballot, ManagerState, Message, RecordKey, Replica, ReplicaId, Rules, Sender, Sequencing,
    Service, Timestamp, View,
};
use serde::{Deserialize, Serialize};

/// The questions of a replica since its start.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Handshake {
    unanswered: Vec<ReplicaId>,
}

/// The highest promises of a replica in the vote on ordered updates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Promises {
    /// The view that the replica has joined.
    pub view: Option<View>,
    /// The proposal that the replica has accepted.
    pub ballot: Option<Ballot>,
    /// The position to which the replica has raised its barrier.
    pub barrier: u64,
}

/// State that a replica once had according to a peer, and has no longer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Loss {
    /// The replica lacks this record.
    Record(RecordKey),
    /// The replica has forgotten a promise in the vote.
    Votes,
    /// The replica has given one number to two updates.
    Numbers,
}

/// A loss of state, as a replica concludes from the evidence of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// This replica has lost state, and must stop.
    Lost(Loss),
    /// The peer has given one number to two updates.
    PeerReusedNumber,
    /// A third replica, or the vote, has given one number to two updates.
    OtherReusedNumber,
}

/// The knowledge of a peer about the past of this replica.
#[derive(Clone, Copy, Debug)]
pub struct PeerEvidence<'a> {
    /// The peer.
    pub peer: ReplicaId,
    /// From an answer of the peer: the records and the promises that it expects here.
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

    /// Returns whether a handler may get this message.
    pub fn may_handle<S: Service>(
        &self,
        accepts_updates: bool,
        sender: Sender,
        message: &Message<S>,
    ) -> bool {
        match message {
            Message::Update(_) => accepts_updates,
            Message::Sequencing(_) => accepts_updates && self.may_vote(sender),
            _ => true,
        }
    }

    /// Returns whether a message may leave. A starting replica sends no gossip, not even to answer a pull,
    /// because an old copy would claim that it still has everything.
    pub fn may_send<S: Service>(accepts_updates: bool, message: &Message<S>) -> bool {
        accepts_updates || !matches!(message, Message::Gossip(_))
    }

    /// Returns whether the sender of a vote has confirmed that this replica has forgotten no earlier vote.
    fn may_vote(&self, sender: Sender) -> bool {
        !matches!(sender, Sender::Replica(peer) if self.unanswered.contains(&peer))
    }
}

impl Promises {
    /// Adds the promises that the sender of a message has made durable before it sent the message.
    pub fn add<S: Service>(&mut self, message: &Sequencing<S>) {
        match message {
            Sequencing::NewView { view } | Sequencing::Joined { view, .. } => {
                self.view = self.view.max(Some(*view));
            }
            Sequencing::Propose(proposal) => self.view = self.view.max(Some(proposal.ballot.view)),
            Sequencing::Accepted { ballot } | Sequencing::Chosen { ballot } => {
                self.ballot = self.ballot.max(Some(*ballot));
            }
            Sequencing::BarrierRaised { position, .. } => {
                self.barrier = self.barrier.max(*position)
            }
            Sequencing::Forward(_) | Sequencing::RaiseBarrier { .. } | Sequencing::Command(_) => {}
        }
    }
}

impl PeerEvidence<'_> {
    /// Compares the evidence with the replica `me`. Returns `None` if nothing is wrong.
    pub fn judge<S: Service>(
        self,
        rules: &Rules,
        me: ReplicaId,
        replica: &Replica<S>,
    ) -> Option<Finding> {
        let loss = self
            .expected
            .and_then(|(records, promises)| missing_state(rules, replica, records, promises));
        let origins = || self.differences.iter().map(|key| key.origin);
        let has_reused = origins().any(|origin| rules.has_reused(origin, me));
        if let Some(loss) = loss.or(has_reused.then_some(Loss::Numbers)) {
            return Some(Finding::Lost(loss));
        }
        if origins().any(|origin| origin == self.peer) {
            return Some(Finding::PeerReusedNumber);
        }
        self.differences.first().map(|_| Finding::OtherReusedNumber)
    }
}

impl<S: Service> ManagerState<S> {
    /// Returns the updates that a peer must have, according to this replica.
    pub fn expected_at(&self, peer: ReplicaId) -> Timestamp {
        let row =
            self.causal.timestamp_table.get(peer.index()).cloned().unwrap_or(Timestamp::zero(1));
        // The peer must also have all records with its entry.
        let own = self.replica.replica_ts().get(peer);
        if own > row.get(peer) { row.with(peer, own) } else { row }
    }
}

/// Compares a replica with the records and the promises that a peer expects there.
fn missing_state<S: Service>(
    rules: &Rules,
    replica: &Replica<S>,
    expected: &Timestamp,
    promises: Promises,
) -> Option<Loss> {
    let replica_ts = replica.replica_ts();
    if let Some(key) = rules.first_lost(expected, replica_ts) {
        return Some(Loss::Record(key));
    }
    let votes = replica.votes();
    let kept = Promises {
        view: Some(votes.view),
        ballot: votes.accepted.as_ref().map(|proposal| proposal.ballot),
        barrier: votes.barrier.max(replica_ts.ordered()),
    };
    rules.has_forgotten(promises, kept).then_some(Loss::Votes)
}
