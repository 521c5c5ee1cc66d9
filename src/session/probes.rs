//! The state of the probes with which a client measures round trips. `sending.rs` sends them.

use crate::protocol::ReplicaId;
use std::time::Duration;

/// Measurements of the response times of other replicas.
#[derive(Debug)]
pub(crate) struct Probes {
    pub requests: u64,
    pub at: Duration,
    pub next: u16,
    pub asked: Vec<Option<Duration>>,
}

impl Probes {
    pub fn new(replicas: usize) -> Self {
        Self { requests: 0, at: Duration::ZERO, next: 0, asked: vec![None; replicas] }
    }

    /// Returns the response time, if this answer belongs to a probe.
    pub fn answered(&mut self, replica: ReplicaId, now: Duration) -> Option<Duration> {
        Some(now.saturating_sub(self.asked[replica.index()].take()?))
    }
}
