//! How a replica that starts finds out whether it has lost state.
//!
//! A peer's timestamp table contains only updates that this replica has confirmed. If the replica has
//! fewer, its directory was deleted or replaced by an old copy. It would then use numbers twice, and wait
//! forever for records that its peers have discarded.
//!
//! So a replica asks each peer after a start which updates the peer expects here. Until then it refuses
//! updates: for a short time if it has data, and until all peers have answered if it has none.
//! The wait only saves updates that would be lost. `divergence.rs` finds an old copy at any later time too.

use crate::protocol::{ManagerState, Membership, ReplicaId, Service, Timestamp};
use std::time::Duration;

/// How long to wait for an answer before asking again.
pub const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// How long a new data directory that a peer refuses waits for the other peers' answers.
const REFUSED_FOR: Duration = Duration::from_secs(3);

/// The peers that have not answered since the start.
#[derive(Debug)]
pub(crate) struct Joining {
    silent: Vec<ReplicaId>,
    ask_at: Duration,
    takes_updates_from: Duration,
    remembers_nothing: bool,
    /// Peers that have recorded another data directory for this replica, and the time of the first refusal.
    refused: Vec<ReplicaId>,
    refused_at: Duration,
    peers: Vec<ReplicaId>,
    /// Whether the replica waits for the secret of its cluster. It asks all peers again until then.
    lacks_secret: bool,
}

impl Joining {
    /// With a grace period of zero, the replica does not ask its peers.
    pub fn new<S: Service>(
        me: ReplicaId,
        membership: Membership,
        state: &ManagerState<S>,
        grace: Duration,
        now: Duration,
    ) -> Self {
        let peers = membership.members().filter(|peer| *peer != me);
        let silent: Vec<_> = if grace.is_zero() { Vec::new() } else { peers.collect() };
        let remembers_nothing = state.replica.replica_ts().entries().all(|(_, count)| count == 0);
        Self {
            peers: silent.clone(),
            lacks_secret: false,
            silent,
            ask_at: now,
            takes_updates_from: now + grace,
            remembers_nothing,
            refused: Vec::new(),
            refused_at: now,
        }
    }

    /// A peer checks whether another process serves as this replica: no updates before it has decided.
    pub fn checked(&mut self, now: Duration) {
        self.takes_updates_from = self.takes_updates_from.max(now + 5 * ASK_INTERVAL);
    }

    /// Notes that a peer has recorded another data directory for this replica. Returns whether this replica
    /// must stop.
    pub fn refused(&mut self, peer: ReplicaId, now: Duration) -> bool {
        if self.refused.is_empty() {
            self.refused_at = now;
        }
        if !self.refused.contains(&peer) {
            self.refused.push(peer);
        }
        let all_answered = self.silent.iter().all(|silent| self.refused.contains(silent));
        if self.remembers_nothing {
            all_answered || now >= self.refused_at + REFUSED_FOR
        } else {
            all_answered && !self.is_accepted()
        }
    }

    /// Whether a peer has answered, and so accepts this data directory.
    pub fn is_accepted(&self) -> bool {
        self.silent.len() < self.peers.len()
    }

    /// Returns the peers to ask now.
    pub fn ask(&mut self, now: Duration) -> Vec<ReplicaId> {
        if now < self.ask_at {
            return Vec::new();
        }
        self.ask_at = now + ASK_INTERVAL;
        if self.lacks_secret { self.peers.clone() } else { self.silent.clone() }
    }

    /// When to ask next.
    pub fn ask_at(&self) -> Option<Duration> {
        (self.lacks_secret || !self.silent.is_empty()).then_some(self.ask_at)
    }

    pub fn set_lacks_secret(&mut self, lacks_secret: bool) {
        self.lacks_secret = lacks_secret;
    }

    pub fn has_answered(&self, peer: ReplicaId) -> bool {
        !self.silent.contains(&peer)
    }

    pub fn answered(&mut self, peer: ReplicaId) {
        self.silent.retain(|silent| *silent != peer);
    }

    /// Returns whether an empty data directory may have replaced the real one. It must then stay empty, or it
    /// would look valid after the next start.
    pub fn must_stay_empty(&self) -> bool {
        self.remembers_nothing && !self.silent.is_empty()
    }

    /// Returns the number of peers that have not answered.
    pub fn silent(&self) -> usize {
        self.silent.len()
    }

    pub fn may_take_updates(&self, now: Duration) -> bool {
        let in_time = now >= self.takes_updates_from && !self.remembers_nothing;
        !self.lacks_secret && (in_time || self.silent.is_empty())
    }
}

/// Returns the updates that a peer must have, according to this replica.
pub(crate) fn known_of<S: Service>(state: &ManagerState<S>, peer: ReplicaId) -> Timestamp {
    let row = state.known_by_peer[peer.index()].clone();
    if peer.index() < row.len() {
        // The peer must also have all records that it made itself.
        row.with(peer, state.replica.replica_ts().get(peer).max(row.get(peer)))
    } else {
        row
    }
}
