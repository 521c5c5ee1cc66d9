//! Ensures that only one process at a time is accepted as a given peer. `verification.rs` sends the
//! resulting challenges and rejections.
//!
//! Cloning a machine also clones its config file, keys and data directory, so two processes can claim to be
//! the same replica. Each message between replicas therefore carries an [`InstanceId`]. When a new instance
//! appears, we *challenge* the known one with a heartbeat. If it answers, the new one is a duplicate and is
//! refused. If it stays silent, we assume that the peer has restarted.

use crate::{transport::canonical, wire::InstanceId};
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// How long a peer's last known process may take to answer before another one is accepted in its place, plus
/// two round trips.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(1);

/// The minimum time between two rejections sent to processes that claim to be the same peer.
const REJECT_INTERVAL: Duration = Duration::from_millis(100);

/// How many refused processes are remembered for each peer. Beyond this limit, the oldest is forgotten, and
/// is checked again if it sends another message.
const REFUSED_MAX: usize = 16;

/// Refused processes get another chance once the accepted process has been silent for this long. A refusal
/// can be mistaken: the old process may have sent its reply just before it was stopped and its data directory
/// was moved.
const REFUSALS_END_AFTER: Duration = Duration::from_secs(10);

/// A message that names a peer as its sender.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdentityClaim {
    pub instance: InstanceId,
    pub from: SocketAddr,
    /// The peer's address according to the cluster configuration.
    pub configured: Option<SocketAddr>,
}

/// Whether a message is from the peer that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdentityCheck {
    Accepted,
    /// Undecided until the previously known process has had time to answer.
    Checking,
    /// The process runs beside the accepted one, with a copy of its data directory.
    Refused,
}

/// The process that is accepted as one peer.
#[derive(Debug, Default)]
pub(super) struct PeerIdentity {
    current: Option<(InstanceId, SocketAddr)>,
    /// The time of the last message of the current process.
    heard_at: Duration,
    duplicate: Option<DuplicateProcess>,
    refused: VecDeque<InstanceId>,
    rejected_at: Option<Duration>,
}

/// A process that may be a restart of the current one, or a copy beside it.
#[derive(Clone, Copy, Debug)]
struct DuplicateProcess {
    instance: InstanceId,
    address: SocketAddr,
    since: Duration,
    heard_at: Duration,
}

impl PeerIdentity {
    /// The fast path: returns whether the sender is the accepted process.
    pub fn is_current(&mut self, now: Duration, instance: InstanceId, from: SocketAddr) -> bool {
        match &mut self.current {
            Some((current, address)) if *current == instance => {
                *address = from;
                self.heard_at = now;
                true
            }
            _ => false,
        }
    }

    /// Returns the address from which the accepted process last sent a message.
    pub fn address(&self) -> Option<SocketAddr> {
        self.current.map(|(_, address)| address)
    }

    /// Checks a message of a process that is not the accepted one.
    pub fn check(
        &mut self,
        now: Duration,
        claim: IdentityClaim,
        round_trip: Duration,
    ) -> IdentityCheck {
        // Allow two round trips, because the challenge may have to open a connection first.
        let timeout = CHALLENGE_TIMEOUT + round_trip * 2;
        let IdentityClaim { instance, from, configured } = claim;
        if self.refused.contains(&instance) && now < self.heard_at + REFUSALS_END_AFTER {
            return IdentityCheck::Refused;
        }

        let is_at = |address: SocketAddr| canonical(address) == canonical(from);
        let is_configured = configured.is_some_and(is_at);
        // Two processes cannot share an address, so the earlier one has ended.
        let is_successor = match self.current {
            Some((_, address)) => is_at(address),
            None => is_configured,
        };

        let duplicate = self.duplicate.filter(|duplicate| duplicate.instance == instance);
        // Restart the check if the duplicate has been silent. Only its messages trigger challenges, so the
        // accepted process had nothing to answer meanwhile.
        let duplicate = duplicate.filter(|duplicate| now < duplicate.heard_at + timeout);
        let since = duplicate.map_or(now, |duplicate| duplicate.since);
        if !is_successor && now < since + timeout {
            self.duplicate =
                Some(DuplicateProcess { instance, address: from, since, heard_at: now });
            return IdentityCheck::Checking;
        }

        self.current = Some((instance, from));
        self.heard_at = now;
        self.duplicate = None;
        IdentityCheck::Accepted
    }

    /// Handles a heartbeat reply from the accepted process, which proves that it still runs. If another
    /// process is being checked, refuses it and returns its instance and address.
    pub fn on_reply(&mut self) -> Option<(InstanceId, SocketAddr)> {
        let duplicate = self.duplicate.take()?;
        if self.refused.len() == REFUSED_MAX {
            self.refused.pop_front();
        }
        self.refused.push_back(duplicate.instance);
        Some((duplicate.instance, duplicate.address))
    }

    /// Returns whether to send a rejection now, and if so, records it.
    pub fn may_reject(&mut self, now: Duration) -> bool {
        let rejected_at = &mut self.rejected_at;
        let due = rejected_at.is_none_or(|at| now >= at + REJECT_INTERVAL);
        if due {
            *rejected_at = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEAR: Duration = Duration::ZERO;
    const MS: Duration = Duration::from_millis(1);

    fn claim(run: u16, port: u16) -> IdentityClaim {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let instance = InstanceId { directory: 7, process: run };
        let configured = Some(at(1));
        IdentityClaim { instance, from: at(port), configured }
    }

    fn known_peer() -> PeerIdentity {
        let mut peer = PeerIdentity::default();
        assert_eq!(peer.check(MS, claim(1, 1), NEAR), IdentityCheck::Accepted);
        peer
    }

    #[test]
    fn restart_at_the_same_address_is_accepted_at_once() {
        assert_eq!(known_peer().check(MS, claim(2, 1), NEAR), IdentityCheck::Accepted);
    }

    #[test]
    fn restart_at_another_address_is_accepted_after_a_silence() {
        let mut peer = known_peer();

        let checked = [0, 500, 999, 1_000].map(|ms| peer.check(ms * MS, claim(2, 2), NEAR));

        assert_eq!(
            checked,
            [[IdentityCheck::Checking; 3].as_slice(), &[IdentityCheck::Accepted]].concat()[..]
        );
    }

    #[test]
    fn copy_is_refused_until_the_accepted_process_is_long_silent() {
        let mut peer = known_peer();
        assert_eq!(peer.check(MS, claim(2, 2), NEAR), IdentityCheck::Checking);

        assert_eq!(peer.on_reply(), Some((claim(2, 2).instance, claim(2, 2).from)));
        assert!(peer.is_current(5_000 * MS, claim(1, 1).instance, claim(1, 1).from));
        let checked = [14_999, 15_000].map(|ms| peer.check(ms * MS, claim(2, 2), NEAR));

        assert_eq!(checked, [IdentityCheck::Refused, IdentityCheck::Checking]);
    }

    #[test]
    fn after_a_restart_the_configured_address_is_believed_first() {
        let mut peer = PeerIdentity::default();
        assert_eq!(peer.check(MS, claim(2, 2), NEAR), IdentityCheck::Checking);
        assert_eq!(peer.check(MS, claim(1, 1), NEAR), IdentityCheck::Accepted);
        assert_eq!(peer.check(2 * MS, claim(2, 2), NEAR), IdentityCheck::Checking);
    }

    /// A process that was refused somewhere and speaks again much later must be checked again.
    #[test]
    fn silence_of_the_new_replica_does_not_count() {
        let mut peer = known_peer();
        assert_eq!(peer.check(MS, claim(2, 2), NEAR), IdentityCheck::Checking);
        assert_eq!(peer.check(9_000 * MS, claim(2, 2), NEAR), IdentityCheck::Checking);
    }
}
