//! How a replica that starts finds out whether it has lost state.
//!
//! A peer's timestamp table contains only updates that this replica has confirmed. If the replica has
//! fewer, its directory was deleted or replaced by an old copy. It would then use numbers twice, and wait
//! forever for records that its peers have discarded.
//!
//! So a replica asks each peer after a start which updates the peer expects here. Until then it refuses
//! updates: for a short time if it has data, and until all peers have answered if it has none.
//! The wait only saves updates that would be lost. `peers/history.rs` checks the answers, and finds an old
//! copy at any later time too.

use crate::protocol::ReplicaId;
use std::time::Duration;

/// How long a starting replica waits for an answer before it asks again.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a new data directory that a peer refuses waits for the other peers' answers.
const REFUSED_FOR: Duration = Duration::from_secs(3);

/// The answers of the peers since the start.
#[derive(Debug)]
pub(super) struct Handshake {
    peers: Vec<ReplicaId>,
    unanswered: Vec<ReplicaId>,
    ask_at: Duration,
    grace_ends: Duration,
    /// Whether the replica had no updates at its start.
    was_empty: bool,
    /// Peers that have recorded another data directory for this replica, and the time of the first refusal.
    refused: Vec<ReplicaId>,
    refused_at: Duration,
}

impl Handshake {
    /// With a grace period of zero, the replica does not ask its peers.
    pub fn new(now: Duration, peers: &[ReplicaId], grace: Duration, is_empty: bool) -> Self {
        let peers = if grace.is_zero() { Vec::new() } else { peers.to_vec() };
        Self {
            unanswered: peers.clone(),
            peers,
            ask_at: now,
            grace_ends: now + grace,
            was_empty: is_empty,
            refused: Vec::new(),
            refused_at: now,
        }
    }

    /// Returns whether the replica need not wait for further answers before it accepts updates.
    pub fn has_waited_enough(&self, now: Duration) -> bool {
        self.unanswered.is_empty() || now >= self.grace_ends && !self.was_empty
    }

    /// Returns whether an empty data directory may have replaced the real one. It must then stay empty, or it
    /// would look valid after the next start.
    pub fn must_stay_empty(&self) -> bool {
        self.was_empty && !self.unanswered.is_empty()
    }

    /// Returns the peers to ask now. Without the secret of its cluster, a replica asks all of them again.
    pub fn ask(&mut self, now: Duration, lacks_secret: bool) -> Vec<ReplicaId> {
        if now < self.ask_at {
            return Vec::new();
        }
        self.ask_at = now + ASK_INTERVAL;
        if lacks_secret { self.peers.clone() } else { self.unanswered.clone() }
    }

    /// Returns when to ask next.
    pub fn deadline(&self, lacks_secret: bool) -> Option<Duration> {
        (lacks_secret || !self.unanswered.is_empty()).then_some(self.ask_at)
    }

    pub fn on_answer(&mut self, peer: ReplicaId) {
        self.unanswered.retain(|unanswered| *unanswered != peer);
    }

    pub fn has_answered(&self, peer: ReplicaId) -> bool {
        !self.unanswered.contains(&peer)
    }

    /// Returns the number of peers that have not answered.
    pub fn unanswered(&self) -> usize {
        self.unanswered.len()
    }

    /// Returns whether a peer has answered, and so accepts this data directory.
    pub fn is_accepted(&self) -> bool {
        self.unanswered.len() < self.peers.len()
    }

    /// Prolongs the grace period, so that the replica accepts no updates before a peer has decided about it.
    pub fn prolong(&mut self, now: Duration) {
        self.grace_ends = self.grace_ends.max(now + 5 * ASK_INTERVAL);
    }

    /// Notes that a peer has recorded another data directory for this replica. Returns whether this replica
    /// must stop.
    pub fn on_refusal(&mut self, peer: ReplicaId, now: Duration) -> bool {
        if self.refused.is_empty() {
            self.refused_at = now;
        }
        if !self.refused.contains(&peer) {
            self.refused.push(peer);
        }
        let all_answered = self.unanswered.iter().all(|peer| self.refused.contains(peer));
        if self.was_empty {
            all_answered || now >= self.refused_at + REFUSED_FOR
        } else {
            all_answered && !self.is_accepted()
        }
    }
}
