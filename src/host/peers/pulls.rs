//! Requests missing updates from the replicas that accepted them.
//!
//! The gossip of a peer or the dependencies of a request show that updates are missing. The replica pulls
//! them at once, and again after each incomplete answer, so a long backlog costs round trips instead of
//! gossip intervals. It does not pull while the fragments of a message are arriving. Without an answer, it
//! backs off and finally leaves the updates to gossip. To the protocol, an extra pull is a duplicated
//! message, and an omitted pull is a lost one.

use crate::protocol::{Message, ReplicaId, Sender, Service, Timestamp};
use std::time::Duration;

/// The initial time to wait for the answer to a pull, or for the rest of a message. It doubles with each
/// attempt.
pub const PULL_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum number of requests without success. After that, gossip brings the updates.
pub const PULLS_MAX: u32 = 6;

/// The missing updates of one peer. In all methods, `held` is the number of its updates that this replica
/// has.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    /// The number of updates that the peer has, according to itself.
    claimed: u64,
    /// The number of updates that the peer has, according to a request. This can be false.
    wanted: u64,
    /// The time of the last pull, and how many updates of the peer this replica had then.
    last_pull: Option<(Duration, u64)>,
    /// The number of pulls since the back-off was last reset.
    attempts: u32,
    /// The deadline for the remaining fragments of a message. After it, they count as lost.
    fragments_until: Option<Duration>,
}

/// Information in a message about missing updates.
pub(in crate::host) enum PullHint {
    /// This peer has accepted this number of updates.
    Claim(ReplicaId, u64),
    /// More fragments of this peer's message follow.
    Fragment(ReplicaId),
    /// A request depends on these updates.
    Dependencies(Timestamp),
}

impl PullHint {
    /// Extracts the information before a handler consumes the message.
    pub fn of<S: Service>(from: Sender, message: &Message<S>, held: &Timestamp) -> Option<Self> {
        let dependencies =
            |prev: &Timestamp| (!held.covers(prev)).then(|| Self::Dependencies(prev.clone()));
        match (from, message) {
            (Sender::Replica(peer), Message::Gossip(gossip)) if gossip.complete => {
                // A read-only replica has no entry and records no updates.
                let count = if peer.index() < gossip.ts.len() { gossip.ts.get(peer) } else { 0 };
                Some(Self::Claim(peer, count))
            }
            (Sender::Replica(peer), Message::Gossip(_)) => Some(Self::Fragment(peer)),
            (_, Message::Query { prev, .. }) => dependencies(prev),
            (_, Message::Update(update)) => dependencies(&update.prev),
            _ => None,
        }
    }
}

impl Pulls {
    /// Notes the number of its own updates that the peer reports in a complete message.
    pub fn on_claim(&mut self, count: u64, held: u64) {
        self.fragments_until = None;
        self.claimed = self.claimed.max(count);
        if count > held {
            // The peer is reachable.
            self.attempts = 0;
        }
    }

    /// Notes that a fragment has arrived and that more will follow.
    pub fn on_fragment(&mut self, now: Duration) {
        self.fragments_until = Some(now + PULL_INTERVAL);
        self.attempts = 0;
    }

    /// Notes that a request depends on this number of the peer's updates, some of which are missing.
    pub fn on_dependency(&mut self, count: u64) {
        if count > self.wanted || self.attempts >= PULLS_MAX {
            self.wanted = count;
            self.attempts = 0;
        }
    }

    /// Returns whether to pull now, and if so, records the pull. `is_requested`: a handler wants a pull.
    pub fn try_pull(&mut self, now: Duration, is_requested: bool, held: u64) -> bool {
        let requested_at = is_requested.then(|| self.earliest(held));
        let is_due = self.deadline(held).or(requested_at).is_some_and(|at| at <= now);
        if is_due {
            self.attempts = (self.attempts(held) + 1).min(PULLS_MAX);
            self.last_pull = Some((now, held));
            self.fragments_until = None;
        }
        is_due
    }

    /// Returns when to pull, if anything is missing.
    pub fn deadline(&self, held: u64) -> Option<Duration> {
        let is_missing = self.claimed.max(self.wanted) > held || self.fragments_until.is_some();
        (is_missing && self.attempts(held) < PULLS_MAX).then(|| self.earliest(held))
    }

    /// Returns the earliest time for the next pull: at once if updates have arrived since the last one.
    fn earliest(&self, held: u64) -> Duration {
        let unanswered = self.last_pull.filter(|_| !self.has_answered(held));
        let again =
            unanswered.map(|(at, _)| at + PULL_INTERVAL * (1 << self.attempts.saturating_sub(1)));
        again.unwrap_or_default().max(self.fragments_until.unwrap_or_default())
    }

    fn has_answered(&self, held: u64) -> bool {
        self.last_pull.is_some_and(|(_, then)| held > then)
    }

    /// The answer can bring all updates that the peer has claimed. It may not have the others.
    fn attempts(&self, held: u64) -> u32 {
        if self.claimed > held && self.has_answered(held) { 0 } else { self.attempts }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::fixtures::MS;

    #[test]
    fn unanswered_pulls_back_off_and_end() {
        let mut pulls = Pulls::default();
        pulls.on_dependency(1);

        let times: Vec<_> = (0..1_000).filter(|ms| pulls.try_pull(*ms * MS, false, 0)).collect();

        assert_eq!(times, [0, 5, 15, 35, 75, 155]);
    }
}
