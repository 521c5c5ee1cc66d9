//! Accepts only the data directory of a peer that took part first, and one process at a time.
//! `peers/mod.rs` sends and reports the decisions.
//!
//! A replica takes part when it sends gossip. Before that, it only asks its peers which updates it must have,
//! to detect an empty directory in the place of the real one. These questions therefore record no directory.
//!
//! A configuration file is copied with its cluster name and keys, and a data directory is copied with its
//! machine. Therefore each message between replicas ends with an [`InstanceId`], to tell copies apart.

use crate::{
    transport::canonical,
    wire::{Conflict, InstanceId},
};
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// How long a peer's last known process may take to answer before another one is accepted in its place,
/// beside two round trips.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(1);

/// How often at most the processes that claim to be one peer get a rejection.
const REJECT_INTERVAL: Duration = Duration::from_millis(100);

/// Refused processes that are remembered for each peer. Beyond it, the oldest is forgotten and checked again.
const REFUSED_MAX: usize = 16;

/// A message that names a peer as its sender.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdentityClaim {
    pub instance: InstanceId,
    pub from: SocketAddr,
    /// The peer's address by the configuration.
    pub configured: Option<SocketAddr>,
    /// The peer is not known to hold any update, so nothing is lost with its directory.
    pub holds_nothing: bool,
    /// The message has gossip, and not only a question or an answer of a replica that starts.
    pub takes_part: bool,
}

/// Whether a message is from the peer that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IdentityCheck {
    Accepted,
    /// The peer is accepted, and its data directory must be recorded before anything else is done.
    FirstContact,
    /// Undecided until the previously known process has had time to answer.
    Checking,
    Refused(Conflict),
}

/// The data directory and the process that are accepted as one peer.
#[derive(Debug, Default)]
pub(super) struct PeerIdentity {
    /// The number of its data directory; zero before it took part.
    directory: u32,
    current: Option<(InstanceId, SocketAddr)>,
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
    /// `directory` is the recorded number of the peer's data directory, or zero.
    pub fn new(directory: u32) -> Self {
        Self { directory, ..Self::default() }
    }

    /// Accepts only the data directory that a group record names.
    pub fn expect(&mut self, directory: u32) {
        self.directory = directory;
    }

    /// The fast path: returns whether the sender is the accepted process and nothing must be recorded.
    pub fn is_current(&mut self, instance: InstanceId, from: SocketAddr, takes_part: bool) -> bool {
        let is_recorded = !takes_part || self.directory == instance.directory;
        match &mut self.current {
            Some((current, address)) if *current == instance && is_recorded => {
                *address = from;
                true
            }
            _ => false,
        }
    }

    /// Whether a process of the recorded data directory may have written this.
    pub fn may_be(&self, instance: InstanceId) -> bool {
        [0, instance.directory].contains(&self.directory)
    }

    /// Where the accepted process was heard last.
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
        // The challenge may need a handshake first.
        let timeout = CHALLENGE_TIMEOUT + round_trip * 2;
        let IdentityClaim { instance, from, configured, holds_nothing, takes_part } = claim;
        if self.refused.contains(&instance) {
            return IdentityCheck::Refused(Conflict::SecondProcess);
        }
        if self.directory != 0 && self.directory != instance.directory && !holds_nothing {
            return IdentityCheck::Refused(Conflict::OtherDirectory);
        }
        let is_at = |address: SocketAddr| canonical(address) == canonical(from);
        let is_configured = configured.is_some_and(is_at);
        // Two processes cannot share an address, so the earlier one has ended.
        let succeeds = match self.current {
            Some((_, address)) => is_at(address) || holds_nothing && is_configured,
            None => is_configured,
        };
        let duplicate = self.duplicate.filter(|duplicate| duplicate.instance == instance);
        // Check a duplicate again after it was silent, because the current process is challenged only while
        // the duplicate sends.
        let duplicate = duplicate.filter(|duplicate| now < duplicate.heard_at + timeout);
        let since = duplicate.map_or(now, |duplicate| duplicate.since);
        if !succeeds && now < since + timeout {
            self.duplicate =
                Some(DuplicateProcess { instance, address: from, since, heard_at: now });
            return IdentityCheck::Checking;
        }
        self.current = Some((instance, from));
        self.duplicate = None;
        if !takes_part || self.directory == instance.directory {
            return IdentityCheck::Accepted;
        }
        self.directory = instance.directory;
        IdentityCheck::FirstContact
    }

    /// The accepted process has answered, so the other one is a copy. Returns the copy and its address.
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

    fn claim(directory: u32, run: u16, port: u16) -> IdentityClaim {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let instance = InstanceId { directory, process: run };
        let configured = Some(at(1));
        IdentityClaim {
            instance,
            from: at(port),
            configured,
            holds_nothing: false,
            takes_part: true,
        }
    }

    fn met() -> PeerIdentity {
        let mut peer = PeerIdentity::new(0);
        assert_eq!(peer.check(MS, claim(7, 1, 1), NEAR), IdentityCheck::FirstContact);
        peer
    }

    #[test]
    fn restart_at_the_same_address_is_accepted_at_once() {
        assert_eq!(met().check(MS, claim(7, 2, 1), NEAR), IdentityCheck::Accepted);
    }

    #[test]
    fn restart_at_another_address_is_accepted_after_a_silence() {
        let mut peer = met();
        let checked = [0, 500, 999, 1_000].map(|ms| peer.check(ms * MS, claim(7, 2, 2), NEAR));
        assert_eq!(
            checked,
            [[IdentityCheck::Checking; 3].as_slice(), &[IdentityCheck::Accepted]].concat()[..]
        );
    }

    #[test]
    fn copy_beside_a_live_process_is_refused_for_good() {
        let mut peer = met();
        assert_eq!(peer.check(MS, claim(7, 2, 2), NEAR), IdentityCheck::Checking);
        assert_eq!(peer.on_reply(), Some((claim(7, 2, 2).instance, claim(7, 2, 2).from)));
        let refused = IdentityCheck::Refused(Conflict::SecondProcess);
        assert_eq!([1, 5_000].map(|ms| peer.check(ms * MS, claim(7, 2, 2), NEAR)), [refused; 2]);
    }

    #[test]
    fn other_directory_is_refused_unless_nothing_can_be_lost() {
        let mut peer = met();
        let refused = IdentityCheck::Refused(Conflict::OtherDirectory);
        assert_eq!(peer.check(MS, claim(8, 2, 1), NEAR), refused);
        let unused = IdentityClaim { holds_nothing: true, ..claim(8, 2, 1) };
        assert_eq!(peer.check(MS, unused, NEAR), IdentityCheck::FirstContact);
    }

    /// An operator starts a replica with an empty directory, and then puts the true one back.
    #[test]
    fn directory_that_never_took_part_leaves_no_trace() {
        for mut peer in [PeerIdentity::new(0), met()] {
            let asks = IdentityClaim { holds_nothing: true, takes_part: false, ..claim(8, 2, 1) };
            assert_eq!(peer.check(MS, asks, NEAR), IdentityCheck::Accepted);
            assert!(peer.is_current(asks.instance, asks.from, false));
            assert!(!peer.is_current(asks.instance, asks.from, true), "it is checked again");
            let accepted = [IdentityCheck::Accepted, IdentityCheck::FirstContact];
            assert!(accepted.contains(&peer.check(2 * MS, claim(7, 3, 1), NEAR)));
            let refused = IdentityCheck::Refused(Conflict::OtherDirectory);
            assert_eq!(peer.check(3 * MS, claim(8, 2, 1), NEAR), refused);
        }
    }

    #[test]
    fn after_a_restart_the_configured_address_is_believed_first() {
        let mut peer = PeerIdentity::new(7);
        assert_eq!(peer.check(MS, claim(7, 2, 2), NEAR), IdentityCheck::Checking);
        assert_eq!(peer.check(MS, claim(7, 1, 1), NEAR), IdentityCheck::Accepted);
        assert_eq!(peer.check(2 * MS, claim(7, 2, 2), NEAR), IdentityCheck::Checking);
    }

    /// A process that was refused somewhere and speaks again much later must be checked again.
    #[test]
    fn silence_of_the_new_replica_does_not_count() {
        let mut peer = met();
        assert_eq!(peer.check(MS, claim(7, 2, 2), NEAR), IdentityCheck::Checking);
        assert_eq!(peer.check(9_000 * MS, claim(7, 2, 2), NEAR), IdentityCheck::Checking);
    }
}
