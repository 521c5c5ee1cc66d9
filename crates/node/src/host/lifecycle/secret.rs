//! Decides which [`ClusterSecret`] a replica without one stores. `handshake.rs` asks the peers for theirs.
//!
//! The first member uses its own random secret, but only after all peers have reported that they have none.
//! All other replicas take the secret of a peer. A replica stores the secret before it uses or reports it, so
//! a cluster never has two.

use chinwag_proto::{ClusterSecret, Membership, ReplicaId};
use std::time::Duration;

/// The interval between attempts to store the secret on a full disk.
const STORE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The candidates of a replica that has no secret yet.
#[derive(Debug)]
pub(super) struct SecretCandidates {
    own: Option<ClusterSecret>,
    of_peer: Option<ClusterSecret>,
    retry_at: Duration,
}

impl SecretCandidates {
    pub fn new(me: ReplicaId, membership: Membership, random: ClusterSecret) -> Self {
        let own = (membership.members().next() == Some(me)).then_some(random);
        Self { own, of_peer: None, retry_at: Duration::ZERO }
    }

    pub fn on_report(&mut self, secret: Option<ClusterSecret>) {
        self.of_peer = self.of_peer.or(secret);
    }

    /// Returns the secret to store now. If the disk is full, a later call returns it again.
    pub fn due(&mut self, now: Duration, silent_peers: usize) -> Option<ClusterSecret> {
        let own = if silent_peers == 0 { self.own } else { None };
        let secret = self.of_peer.or(own)?;
        if now < self.retry_at {
            return None;
        }
        self.retry_at = now + STORE_RETRY_INTERVAL;
        Some(secret)
    }
}
