//! Tells which peers, updates and quorums this replica can reach. It changes no state: `liveness.rs` judges
//! each peer alone, and `heartbeats.rs` collects whom the peers reach.

use super::{Peer, Peers, liveness::AWAITED_FOR, replication::SILENT_AFTER};
use crate::replica::{
    health::{CATCH_UP_PATIENCE, Progress},
    membership::startup::Lifecycle,
};
use chinwag_proto::causal::{ReplicaId, Timestamp};
use std::time::Duration;

impl Peers {
    /// Returns true unless the failure detector considers contact with the peer lost.
    pub fn is_responsive(&self, peer: ReplicaId, now: Duration) -> bool {
        !self.all[peer.index()].liveness.is_lost(now)
    }

    /// Returns the other members with which this one has not lost contact.
    pub fn responsive(&self, now: Duration) -> impl Iterator<Item = ReplicaId> {
        self.active().filter(move |peer| !peer.liveness.is_lost(now)).map(|peer| peer.id)
    }

    /// Compares the updates that this member has applied with those that its peers had when it met them.
    ///
    /// While the member `is_starting`, it expects to meet all peers, because those that return first after a
    /// power failure may all be behind. Later, one peer is enough.
    pub fn progress_since_start(
        &self,
        now: Duration,
        value_ts: &Timestamp,
        is_starting: bool,
    ) -> Progress {
        let mut is_any_ahead = false;
        let mut is_any_reachable = false;
        for peer in self.active() {
            let (is_ahead, answers) = match peer.replies.first_value_ts() {
                Some(ts) => {
                    (!value_ts.covers(ts), now < peer.liveness.replied_at() + CATCH_UP_PATIENCE)
                }
                // A peer that has not answered yet counts as ahead, or the member would be ready for a
                // moment.
                None => (true, peer.liveness.is_awaited(now) && !peer.liveness.is_lost(now)),
            };
            let is_reachable = answers && !peer.problems.has_any_conflict();

            if is_ahead && is_reachable {
                return Progress::Behind;
            }
            is_any_ahead |= is_ahead;
            is_any_reachable |= is_reachable;
        }

        if is_any_ahead && (is_starting || !is_any_reachable) {
            Progress::Unknown
        } else {
            Progress::CaughtUp
        }
    }

    /// Returns the origins from which this replica cannot get any records beyond `replica_ts`. An origin is
    /// unreachable if it does not answer, and no responsive peer hears it or has more of its records.
    pub fn unreachable(&self, now: Duration, replica_ts: &Timestamp) -> Vec<ReplicaId> {
        let mut origins = Vec::new();
        for peer in self.active() {
            if !peer.is_awaited(now) && !self.may_forward(now, peer.id, replica_ts.get(peer.id)) {
                origins.push(peer.id);
            }
        }

        // A quorum can recover every ordered update.
        if !self.is_quorum_with(|peer| !origins.contains(&peer.id))
            && self
                .awaited(now)
                .all(|peer| peer.received.reported().ordered() <= replica_ts.ordered())
        {
            origins.push(ReplicaId::SEQUENCER);
        }
        origins
    }

    /// Returns whether consensus on an ordered update is possible, because this replica or a reachable peer
    /// has contact with a quorum.
    pub fn can_order(&self, now: Duration) -> bool {
        self.has_quorum(now)
            || self.active().any(|peer| peer.liveness.may_vote(now) && peer.replies.has_quorum())
    }

    /// Returns whether every peer answers, except those that `leader` does not hear either.
    pub fn reaches_all_of(&self, leader: ReplicaId) -> bool {
        let leader = &self.all[leader.index()];
        self.active().all(|peer| {
            !peer.liveness.is_overdue() || leader.replies.last_record_of(peer.id).is_some()
        })
    }

    /// Returns the latest time since which enough peers for a quorum have replied.
    pub fn quorum_answered_since(&self) -> Duration {
        let mut latest = Duration::ZERO;
        for candidate in self.active() {
            let since = candidate.liveness.replied_at();
            if self.is_quorum_with(|peer| peer.liveness.replied_at() >= since) {
                latest = latest.max(since);
            }
        }
        latest
    }

    /// Returns a peer that answers and reaches a quorum, if no quorum answers this member itself.
    pub fn better_candidate(&self) -> Option<ReplicaId> {
        if self.is_quorum_with(|peer| !peer.liveness.is_overdue()) {
            return None;
        }

        let peer =
            self.active().find(|peer| !peer.liveness.is_overdue() && peer.replies.has_quorum())?;
        Some(peer.id)
    }

    /// Returns the peers that are worth waiting for while this replica hands over its records in a clean
    /// shutdown, which started at `began_at`.
    pub fn reachable_in_handover(
        &self,
        now: Duration,
        began_at: Duration,
        lifecycle: &Lifecycle,
    ) -> Vec<ReplicaId> {
        let mut reachable = Vec::new();
        for peer in self.active() {
            let is_reachable = match peer.addresses.last_heard() {
                Some((heard_at, _)) => {
                    let silent_at =
                        heard_at.max(began_at) + SILENT_AFTER + peer.link.round_trip * 2;
                    now < silent_at && !peer.liveness.has_stopped() && peer.liveness.may_vote(now)
                }
                // A replica that is still starting may not have had the time to hear the peer.
                None => !lifecycle.accepts_updates(now),
            };
            if is_reachable {
                reachable.push(peer.id);
            }
        }
        reachable
    }

    pub(super) fn has_quorum(&self, now: Duration) -> bool {
        self.is_quorum_with(|peer| peer.liveness.may_vote(now))
    }

    /// Returns whether this member and the peers that satisfy `counts` together form a quorum.
    pub(super) fn is_quorum_with(&self, counts: impl Fn(&&Peer) -> bool) -> bool {
        2 * self.active().filter(counts).count() >= self.active().count()
    }

    /// Returns whether an awaited peer may send more than `count` records of an origin that is silent here.
    fn may_forward(&self, now: Duration, origin: ReplicaId, count: u64) -> bool {
        self.awaited(now).any(|peer| match peer.replies.last_record_of(origin) {
            Some(last) => last > count,
            // The peer has not reported the origin as overdue, so it may still hear it.
            None => true,
        })
    }

    fn awaited(&self, now: Duration) -> impl Iterator<Item = &Peer> {
        self.active().filter(move |peer| peer.is_awaited(now))
    }
}

impl Peer {
    /// Returns whether requests should still wait for updates from the peer.
    fn is_awaited(&self, now: Duration) -> bool {
        let allowance = self.sync_time.reply_allowance(&self.link);
        self.liveness.is_awaited(now) || now < self.liveness.replied_at() + AWAITED_FOR + allowance
    }
}
