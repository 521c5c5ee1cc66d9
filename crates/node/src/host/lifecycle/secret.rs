//! Decides which [`ClusterSecret`] a replica without one stores. `handshake.rs` asks the peers for theirs.
//!
//! The first member uses its own random secret, but only after all peers have reported that they have none.
//! All other replicas take the secret of a peer. A replica stores the secret before it uses or reports it, so
//! a cluster never has two.

use chinwag_proto::ClusterSecret;
use std::time::Duration;

/// The interval between attempts to store the secret on a full disk.
const STORE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The candidates of a replica that has no secret yet.
#[derive(Debug)]
pub(super) struct SecretCandidates {
    own: ClusterSecret,
    of_peer: Option<ClusterSecret>,
    retry_at: Duration,
}

impl SecretCandidates {
    pub fn new(own: ClusterSecret) -> Self {
        Self { own, of_peer: None, retry_at: Duration::ZERO }
    }

    pub fn on_report(&mut self, secret: Option<ClusterSecret>) {
        self.of_peer = self.of_peer.or(secret);
    }

    /// Returns the secret to store now. If the disk is full, a later call returns it again.
    pub fn due(&mut self, now: Duration, may_choose: bool) -> Option<ClusterSecret> {
        let secret = self.of_peer.or(may_choose.then_some(self.own))?;
        if now < self.retry_at {
            return None;
        }
        self.retry_at = now + STORE_RETRY_INTERVAL;
        Some(secret)
    }
}
