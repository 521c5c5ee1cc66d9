//! Measures how long a replica needs for a message, which its transport reports as [`Link::delay`].
//!
//! [`Link::delay`]: super::Link::delay

use std::{mem, time::Duration};

/// A replica's delay is the longest one of the last one to two intervals of this length. A single commit says
/// little, because it may contain only reads.
const DELAY_INTERVAL: Duration = Duration::from_secs(1);

/// A shorter delay counts as none, because it is far below all timeouts.
const DELAY_MIN: Duration = Duration::from_millis(20);

/// How long a replica needs for the messages of each kind of sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delays {
    /// From the arrival of a request until its commit.
    pub of_clients: Duration,
    /// The duration of one batch with its commit. Heartbeats and votes do not wait in the clients' queue.
    pub of_peers: Duration,
}

/// Measures the [`Delays`] of a replica. Only a commit raises them, so that nobody waits for a disk that
/// hangs.
///
/// All times are on one monotonic clock.
#[derive(Debug, Default)]
pub struct DelayMeter {
    /// When the first message was taken since the last commit.
    batch_began_at: Option<Duration>,
    /// The earliest arrival among the clients' requests in this batch.
    oldest_request: Option<Duration>,
    committed_at: Duration,
    /// The longest delays of the current interval, and of the one before.
    current: Delays,
    previous: Delays,
    interval_ends_at: Duration,
}

impl DelayMeter {
    /// Notes that the replica has taken a message. For a client's request, pass the time of its arrival too.
    pub fn on_taken(&mut self, now: Duration, request_arrived_at: Option<Duration>) {
        self.batch_began_at.get_or_insert(now);
        self.oldest_request = earlier(self.oldest_request, request_arrived_at);
    }

    /// See [`Transport::on_commit`](super::Transport::on_commit).
    pub fn on_commit(&mut self, now: Duration, deferred_for: Duration) {
        if now >= self.interval_ends_at {
            self.interval_ends_at = now + DELAY_INTERVAL;
            self.previous = mem::take(&mut self.current);
        }

        let batch = now.saturating_sub(self.batch_began_at.take().unwrap_or(now));
        let request = now.saturating_sub(self.oldest_request.take().unwrap_or(now));
        self.current.of_peers = self.current.of_peers.max(batch);
        self.current.of_clients = self.current.of_clients.max(batch).max(request).max(deferred_for);
        self.committed_at = now;
    }

    /// Returns the delays as of the last commit.
    pub fn delays(&self) -> Delays {
        let longer = |one: Duration, other: Duration| {
            let delay = one.max(other);
            if delay < DELAY_MIN { Duration::ZERO } else { delay }
        };
        Delays {
            of_clients: longer(self.current.of_clients, self.previous.of_clients),
            of_peers: longer(self.current.of_peers, self.previous.of_peers),
        }
    }

    /// Returns for how long a request has waited without any commit. `oldest_queued` is the earliest arrival
    /// among the requests that the replica has not taken yet.
    pub fn stalled_for(&self, now: Duration, oldest_queued: Option<Duration>) -> Duration {
        let arrived_at = earlier(self.oldest_request, oldest_queued).unwrap_or(now);
        now.saturating_sub(arrived_at.max(self.committed_at))
    }
}

fn earlier(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{MS, SECOND};

    #[test]
    fn hanging_commit_is_a_stall_and_no_delay() {
        let mut meter = DelayMeter::default();

        meter.on_taken(3 * SECOND, Some(SECOND));

        assert_eq!(meter.delays(), Delays::default());
        assert_eq!(meter.stalled_for(5 * SECOND, Some(2 * SECOND)), 4 * SECOND);
    }

    #[test]
    fn delay_outlasts_quick_commits_but_not_its_cause() {
        let mut meter = DelayMeter::default();
        meter.on_taken(3 * SECOND, Some(SECOND));

        let delays = [3_100, 3_200, 4_200, 5_200].map(|ms| {
            meter.on_commit(ms * MS, Duration::ZERO);
            meter.delays()
        });

        let busy = Delays { of_clients: 2_100 * MS, of_peers: 100 * MS };
        assert_eq!(delays, [busy, busy, busy, Delays::default()]);
    }
}
