//! Compares the disks and the load of the members, so that a slow member is not taken for a network fault.
//! `durability/sync_times.rs` measures this replica's own disk.

use super::{Peer, Peers};
use crate::{
    replica::{SLOW_SYNC, STALL_MAX},
    transport::Link,
    wire::{LinkError, LostPeer},
};
use chinwag_proto::causal::Timestamp;
use std::time::Duration;

/// A disk is *much slower* than another one if its syncs take more than this many times as long.
const MUCH_SLOWER: u32 = 4;

/// How long a peer's slow sync keeps it from counting as faster. After a stall of all disks, the first
/// member to recover would otherwise make the others slow.
const STALL_REMEMBERED_FOR: Duration = Duration::from_secs(3);

/// The reply to a heartbeat can wait for this many syncs of the peer: the one in progress, and its own.
const SYNCS_PER_REPLY: u32 = 2;

/// The speed of one peer's disk, according to its reports.
#[derive(Debug, Default)]
pub(super) struct SyncTime {
    /// How long the peer expects a sync of its disk to take.
    expected: Duration,
    /// The longest `expected` time of the last [`STALL_REMEMBERED_FOR`], and when the peer reported it.
    longest: Duration,
    longest_at: Duration,
}

impl SyncTime {
    pub fn on_report(&mut self, now: Duration, time: Duration) {
        self.expected = time;
        if time >= self.longest || now >= self.longest_at + STALL_REMEMBERED_FOR {
            self.longest = time;
            self.longest_at = now;
        }
    }

    /// Returns the extra time that the peer gets for its reply to a heartbeat.
    pub fn reply_allowance(&self, link: &Link) -> Duration {
        // Clients that leave a slow member must not lose their sessions because its replies are late. One
        // whose disk hangs has reported no slow sync, and gets no extra time.
        if !link.has_slow_disk {
            return Duration::ZERO;
        }
        self.expected.min(STALL_MAX) * SYNCS_PER_REPLY
    }
}

impl Peers {
    pub fn set_own_sync_time(&mut self, time: Duration) {
        self.own_sync_time = time;
    }

    /// Returns the slowest sync for which this replica would have to wait if it were the leader itself.
    /// Replacing a leader that is no slower would gain nothing. A peer that is short of processor time counts
    /// like one with a slow disk.
    pub fn consensus_sync_time(&self, now: Duration) -> Duration {
        let voters = self.active().filter(|peer| peer.liveness.may_vote(now));
        let mut times: Vec<_> =
            voters.map(|peer| peer.sync_time.expected.max(peer.link.delay)).collect();
        times.sort_unstable();

        let votes_needed = self.active().count().div_ceil(2);
        times.into_iter().take(votes_needed).fold(self.own_sync_time, Duration::max)
    }

    /// Returns whether clients would be better off at the other members, if this one needs `sync_time` for
    /// each sync. All members store the same updates, so no load from clients can cause this.
    ///
    /// A peer counts only once it has `stored` these records, because it may not have used its disk before.
    pub fn are_much_faster(&self, now: Duration, sync_time: Duration, stored: &Timestamp) -> bool {
        let mut faster = 0;
        for peer in self.active().filter(|peer| !peer.liveness.is_lost(now)) {
            // We cannot choose the member to which a client moves, and its write takes two round trips.
            if peer.link.round_trip * 2 >= sync_time {
                return false;
            }

            if peer.replication.has_confirmed(stored)
                && peer.sync_time.longest * MUCH_SLOWER < sync_time
            {
                faster += 1;
            }
        }
        2 * faster > self.active().count()
    }

    /// Returns whether a peer is too slow for the HTTP requests at this member to wait for its status. If
    /// this member is about as slow, the wait costs them little.
    pub(super) fn is_much_slower(&self, peer: &Peer) -> bool {
        // The reported time can be old, because an idle member does not sync.
        let sync_time =
            if peer.link.has_slow_disk { peer.sync_time.expected } else { Duration::ZERO };
        let delay = sync_time.max(peer.link.delay);
        delay >= SLOW_SYNC && delay > self.own_sync_time * MUCH_SLOWER
    }

    /// Corrects the reason for a lost contact, if load explains what looks like a network fault.
    pub(super) fn blame_load(&self, lost: LostPeer) -> LostPeer {
        let peer = &self.all[lost.peer.index()];
        let is_late = matches!(lost.link_error, LinkError::OneWay | LinkError::Stalled);

        if peer.link.has_slow_disk || (is_late && peer.sync_time.expected >= SLOW_SYNC) {
            LostPeer { link_error: LinkError::SlowDisk, ..lost }
        } else if is_late && self.own_sync_time >= SLOW_SYNC {
            LostPeer { link_error: LinkError::OwnLoad, ..lost }
        } else if is_late || lost.link_error == LinkError::Silent {
            let otherwise =
                if peer.link.is_late_here() { LinkError::OwnLoad } else { lost.link_error };
            LostPeer { link_error: peer.link.reason_for_delay().unwrap_or(otherwise), ..lost }
        } else {
            lost
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::{
        LOST_AFTER,
        fixtures::{PEER, SECOND, address, config},
    };

    #[test]
    fn busy_replica_blames_itself_only_if_the_connection_works() {
        let mut peers = Peers::new(&config(), 0, Duration::ZERO);
        peers.set_address(PEER, address(1));
        let lost =
            LostPeer { peer: PEER, generation: 0, seconds: 5, link_error: LinkError::Silent };

        let reasons = [Duration::ZERO, LOST_AFTER].map(|stalled_for| {
            let link = Link { own_delay: SECOND, stalled_for, ..Link::default() };
            peers.measure(LOST_AFTER, |_| Some(link));
            peers.blame_load(lost).link_error
        });

        assert_eq!(reasons, [LinkError::OwnLoad, LinkError::Silent]);
    }
}
