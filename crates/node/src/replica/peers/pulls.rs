//! Decides when to ask one peer for missing records. `sources.rs` decides which peer has to send them.
//!
//! A *pull* asks a peer to send gossip now. The replica pulls as soon as the peer's gossip or a request's
//! dependencies show that records are missing. It pulls again whenever some arrive, because each pull also
//! acknowledges them and so frees the peer's send window. Without progress, it backs off and finally waits
//! for regular gossip. This pacing is safe, because to the protocol an extra pull is a duplicated message,
//! and an omitted pull is a lost one.

use std::time::Duration;

/// The time to wait for the answer to a pull, plus one round trip. It doubles with each attempt.
pub const PULL_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum number of pulls without success. After that, the replica waits for regular gossip.
pub const PULLS_MAX: u32 = 6;

/// After this number of pulls without any answer, another peer may be the better source.
const UNANSWERED_MAX: u32 = 3;

/// The pulls from one peer.
#[derive(Debug, Default)]
pub(super) struct Pulls {
    /// How many of the peer's updates a request depends on. The number comes from a client, so it may be
    /// wrong.
    dependency: u64,
    /// The time of the last pull, unless records have arrived since.
    pulled_at: Option<Duration>,
    /// The number of pulls since the backoff was last reset.
    attempts: u32,
    /// The number of pulls for missing records since the peer's last gossip.
    unanswered: u32,
    /// When to pull next, if anything is missing.
    due_at: Option<Duration>,
}

/// The reasons for a pull.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PullReasons {
    /// The peer has reported records that it should send, and they have not arrived.
    pub is_behind: bool,
    /// A handler of the protocol wants a pull.
    pub is_requested: bool,
    /// The number of the peer's own updates that this replica has.
    pub received: u64,
}

impl Pulls {
    /// Notes that gossip of the peer was accepted, and whether it has brought new records.
    pub fn on_gossip(&mut self, has_news: bool) {
        self.unanswered = 0;
        if has_news {
            self.pulled_at = None;
        }

        // The peer is reachable, so a further attempt can succeed.
        self.attempts = if has_news { 0 } else { self.attempts.min(PULLS_MAX - 1) };
    }

    /// Notes that a request depends on this number of the peer's updates, some of which are missing.
    pub fn on_dependency(&mut self, count: u64) {
        if count > self.dependency || self.attempts >= PULLS_MAX {
            self.dependency = count;
            self.attempts = 0;
        }
    }

    /// Returns whether to pull now, and if so, records the pull.
    pub fn try_pull(&mut self, now: Duration, need: PullReasons, round_trip: Duration) -> bool {
        let is_missing = need.is_behind || self.dependency > need.received;
        let is_wanted = (is_missing && self.attempts < PULLS_MAX) || need.is_requested;
        let is_due = is_wanted && self.earliest(round_trip) <= now;

        if is_due {
            self.attempts = (self.attempts + 1).min(PULLS_MAX);
            self.unanswered = self.unanswered.saturating_add(u32::from(is_missing));
            self.pulled_at = Some(now);
        }

        self.due_at = (is_missing && self.attempts < PULLS_MAX).then(|| self.earliest(round_trip));
        is_due
    }

    /// Returns when to call [`Pulls::try_pull`] again.
    pub fn deadline(&self) -> Option<Duration> {
        self.due_at
    }

    /// Returns whether the peer has answered none of several pulls.
    pub fn is_unanswered(&self) -> bool {
        self.unanswered >= UNANSWERED_MAX
    }

    /// Returns the earliest time at which the exponential backoff allows another pull.
    fn earliest(&self, round_trip: Duration) -> Duration {
        let wait =
            round_trip + (PULL_INTERVAL + round_trip / 4) * (1 << self.attempts.saturating_sub(1));
        self.pulled_at.map_or(Duration::ZERO, |at| at + wait)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::MS;

    fn times_of_pulls(round_trip_ms: u32) -> Vec<u32> {
        let mut pulls = Pulls::default();
        pulls.on_dependency(1);
        let is_due =
            |ms: &u32| pulls.try_pull(*ms * MS, PullReasons::default(), round_trip_ms * MS);
        (0..10_000).filter(is_due).collect()
    }

    #[test]
    fn pull_is_not_retried_within_a_round_trip() {
        assert_eq!(times_of_pulls(100), [0, 130, 290, 510, 850, 1_430]);
    }
}
