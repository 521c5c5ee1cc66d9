//! The timing of the startup handshake, in which a replica asks each peer whether it has seen records or
//! votes that the replica has lost. The replica waits for the answers during a *grace period*.
//!
//! `src/membership/handshake.rs` judges the answers, and decides what the replica may do meanwhile.
//!
//! The length of the grace period is `START_GRACE` in `replica/config.rs`.

use chinwag_proto::{Rules, causal::ReplicaId, membership::Handshake};
use std::time::Duration;

/// How long a starting replica waits for an answer before it asks again. Once contact with a peer is lost,
/// only the regular heartbeats ask that peer.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// The round trips to allow for asking a peer: one to connect, one to ask, and one in case a packet is lost.
const QUESTION_ROUND_TRIPS: u32 = 3;

/// How many more times a replica may ask before its grace period ends, while a peer checks its identity.
const IDENTITY_CHECK_ATTEMPTS: u32 = 5;

/// How much longer the grace period lasts while no peer has answered. After a boot, the network may be late,
/// and only a peer can tell that the data directory is an old copy.
const LATE_NETWORK_ALLOWANCE: Duration = Duration::from_secs(4);

/// The answers of the peers since the start.
#[derive(Debug)]
pub(super) struct TimedHandshake {
    answers: Handshake,
    ask_at: Duration,
    grace_ends: Duration,
    /// The time for round trips that `grace_ends` includes.
    allowance: Duration,
    has_answer: bool,
}

impl TimedHandshake {
    /// Begins the handshake. If `grace` is zero, the replica does not ask its peers.
    pub fn new(now: Duration, peers: &[ReplicaId], grace: Duration) -> Self {
        let peers = if grace.is_zero() { Vec::new() } else { peers.to_vec() };
        Self {
            answers: Handshake::new(peers),
            ask_at: now,
            grace_ends: now + grace,
            allowance: Duration::ZERO,
            has_answer: false,
        }
    }

    pub fn answers(&self) -> &Handshake {
        &self.answers
    }

    /// Returns whether the replica need not wait for further answers before it accepts updates.
    pub fn has_waited_enough(&self, rules: &Rules, now: Duration) -> bool {
        let extra = if self.has_answer { Duration::ZERO } else { LATE_NETWORK_ALLOWANCE };
        self.answers.has_waited_enough(rules, now >= self.grace_ends + extra)
    }

    /// Returns the peers to ask now.
    pub fn ask(&mut self, now: Duration) -> Vec<ReplicaId> {
        if now < self.ask_at {
            return Vec::new();
        }
        self.ask_at = now + ASK_INTERVAL;
        self.answers.unanswered().to_vec()
    }

    /// Returns when to ask next.
    pub fn deadline(&self) -> Option<Duration> {
        (self.unanswered() > 0).then_some(self.ask_at)
    }

    pub fn on_answer(&mut self, peer: ReplicaId) {
        self.has_answer = true;
        self.answers.on_answer(peer);
    }

    /// Forgets the peers for which `stays` returns false.
    pub fn retain(&mut self, stays: impl Fn(ReplicaId) -> bool) {
        while let Some(&gone) = self.answers.unanswered().iter().find(|peer| !stays(**peer)) {
            self.answers.on_answer(gone);
        }
    }

    /// Returns the number of peers that have not answered.
    pub fn unanswered(&self) -> usize {
        self.answers.unanswered().len()
    }

    /// Prolongs the grace period by the time needed to ask the most distant peer, whose round-trip time is
    /// `longest`. A grace period that is already over does not begin again.
    pub fn set_round_trip(&mut self, now: Duration, longest: Duration) {
        let more = (longest * QUESTION_ROUND_TRIPS).saturating_sub(self.allowance);
        self.allowance += more;
        if now < self.grace_ends {
            self.grace_ends += more;
        }
    }

    /// Prolongs the grace period, so that the replica accepts no updates while a peer is checking its
    /// identity.
    pub fn prolong(&mut self, now: Duration) {
        self.grace_ends =
            self.grace_ends.max(now + IDENTITY_CHECK_ATTEMPTS * ASK_INTERVAL + self.allowance);
    }
}
