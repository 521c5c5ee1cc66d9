//! The timing of the questions after a start, and refusals of the data directory. `src/handshake.rs`
//! decides what the replica may do meanwhile, and judges the answers.

use chinwag_proto::{Handshake, ReplicaId, Rules};
use std::time::Duration;

/// How long a starting replica waits for an answer before it asks again.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a new data directory that a peer refuses waits for the other peers' answers, beside the round
/// trips of a question.
const REFUSED_FOR: Duration = Duration::from_secs(3);

/// The round trips of a question: the handshake of the connection, the question, and one for a loss.
const QUESTION_ROUND_TRIPS: u32 = 3;

/// The answers of the peers since the start.
#[derive(Debug)]
pub(super) struct TimedHandshake {
    peers: Vec<ReplicaId>,
    answers: Handshake,
    ask_at: Duration,
    grace_ends: Duration,
    /// The time for round trips that `grace_ends` includes.
    allowance: Duration,
    /// Peers that have recorded another data directory for this replica, and the time of the first refusal.
    refused: Vec<ReplicaId>,
    refused_at: Duration,
}

impl TimedHandshake {
    /// With a grace period of zero, the replica does not ask its peers.
    pub fn new(now: Duration, peers: &[ReplicaId], grace: Duration, is_empty: bool) -> Self {
        let peers = if grace.is_zero() { Vec::new() } else { peers.to_vec() };
        Self {
            answers: Handshake::new(peers.clone(), is_empty),
            peers,
            ask_at: now,
            grace_ends: now + grace,
            allowance: Duration::ZERO,
            refused: Vec::new(),
            refused_at: now,
        }
    }

    pub fn answers(&self) -> &Handshake {
        &self.answers
    }

    /// Returns whether the replica need not wait for further answers before it accepts updates.
    pub fn has_waited_enough(&self, rules: &Rules, now: Duration) -> bool {
        self.answers.has_waited_enough(rules, now >= self.grace_ends)
    }

    /// Returns the peers to ask now. Without the secret of its cluster, a replica asks all of them again.
    pub fn ask(&mut self, now: Duration, lacks_secret: bool) -> Vec<ReplicaId> {
        if now < self.ask_at {
            return Vec::new();
        }
        self.ask_at = now + ASK_INTERVAL;
        if lacks_secret { self.peers.clone() } else { self.answers.unanswered().to_vec() }
    }

    /// Returns when to ask next.
    pub fn deadline(&self, lacks_secret: bool) -> Option<Duration> {
        (lacks_secret || self.unanswered() > 0).then_some(self.ask_at)
    }

    pub fn on_answer(&mut self, peer: ReplicaId) {
        self.answers.on_answer(peer);
    }

    /// Forgets the peers for which `stays` returns false.
    pub fn retain(&mut self, stays: impl Fn(ReplicaId) -> bool) {
        for gone in self.peers.extract_if(.., |peer| !stays(*peer)) {
            self.answers.on_answer(gone);
        }
    }

    /// Returns the number of peers that have not answered.
    pub fn unanswered(&self) -> usize {
        self.answers.unanswered().len()
    }

    /// Returns whether a peer has answered, and so accepts this data directory.
    pub fn is_accepted(&self) -> bool {
        self.unanswered() < self.peers.len()
    }

    /// Prolongs the waits by the time for a question to the most distant peer. A grace period that has ended
    /// does not begin again.
    pub fn set_round_trip(&mut self, now: Duration, longest: Duration) {
        let more = (longest * QUESTION_ROUND_TRIPS).saturating_sub(self.allowance);
        self.allowance += more;
        if now < self.grace_ends {
            self.grace_ends += more;
        }
    }

    /// Prolongs the grace period, so that the replica accepts no updates before a peer has decided about it.
    pub fn prolong(&mut self, now: Duration) {
        self.grace_ends = self.grace_ends.max(now + 5 * ASK_INTERVAL + self.allowance);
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
        let all_answered = self.answers.unanswered().iter().all(|peer| self.refused.contains(peer));
        if self.answers.was_empty() {
            all_answered || now >= self.refused_at + REFUSED_FOR + self.allowance
        } else {
            all_answered && !self.is_accepted()
        }
    }
}
