//! Limits the records of third members that a leader sends behind its proposals. `replication.rs` sends them.
//!
//! Most of these records also reach the acceptor from their origin, so under load they could add half as much
//! traffic again. A token bucket keeps them below a sixth of the traffic. Beyond that, a vote waits for the
//! origin's gossip, or at most until the leader retries its proposal.

use chinwag_proto::causal::ReplicaId;
use std::time::Duration;

/// The most records of one origin that are relayed. More are a backlog, which should cross the network once.
pub(super) const RELAYED_RECORDS_MAX: u64 = 1_024;

/// The size of the bucket, in bytes. The first try of a proposal never relays more at once.
const BURST_BYTES: u64 = 48 << 10;

/// The bucket gains this many bytes each millisecond, so that a light load is never limited.
const BYTES_PER_MS: u64 = 5;

/// The bucket also gains one byte for this many bytes of other gossip.
const GOSSIP_BYTES_PER_BYTE: u64 = 14;

/// The records that one peer gets from this replica besides their usual source.
#[derive(Debug, Default)]
pub(super) struct Relay {
    /// The further origins whose records the next gossip carries.
    pub origins: Vec<ReplicaId>,
    /// Whether a vote is overdue, so that the records leave whatever they cost.
    is_urgent: bool,
    /// How many bytes the bucket lacks, as of `refilled_at`.
    spent_bytes: u64,
    refilled_at: Duration,
}

impl Relay {
    /// Returns whether records may follow a proposal now.
    pub fn begin(&mut self, now: Duration, is_retry: bool) -> bool {
        let elapsed_ms =
            u64::try_from(now.saturating_sub(self.refilled_at).as_millis()).unwrap_or(0);
        self.refilled_at += Duration::from_millis(elapsed_ms);
        self.spent_bytes = self.spent_bytes.saturating_sub(elapsed_ms * BYTES_PER_MS);

        self.is_urgent |= is_retry;
        is_retry || self.spent_bytes < BURST_BYTES
    }

    /// Pays for the relayed records of the next gossip, or leaves them out if they are too large.
    pub fn charge(&mut self, bytes: u64) {
        if bytes > BURST_BYTES && !self.is_urgent {
            self.origins.clear();
        } else {
            self.spent_bytes = (self.spent_bytes + bytes).min(2 * BURST_BYTES);
        }
    }

    /// Notes that the gossip has left.
    pub fn end(&mut self) {
        self.origins.clear();
        self.is_urgent = false;
    }

    /// Notes that this replica has sent or received gossip of this size.
    pub fn on_traffic(&mut self, bytes: u64) {
        self.spent_bytes = self.spent_bytes.saturating_sub(bytes / GOSSIP_BYTES_PER_BYTE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_bucket_admits_only_a_retry_until_it_refills() {
        let mut relay = Relay::default();
        let second = Duration::from_secs(1);

        relay.charge(BURST_BYTES);

        let admits = [
            relay.begin(Duration::ZERO, false),
            relay.begin(Duration::ZERO, true),
            relay.begin(second, false),
        ];
        assert_eq!(admits, [false, true, true]);
    }
}
