//! Accepts only the data directory of a peer that took part first, and one process at a time.
//! `host/identity.rs` sends and reports the decisions.
//!
//! A replica takes part when it sends gossip. Before that, it only asks its peers which updates it must have,
//! to detect an empty directory in the place of the real one. These questions therefore record no directory.
//!
//! A configuration file is copied with its cluster name and keys, and a data directory is copied with its
//! machine. Therefore each datagram between replicas ends with a [`InstanceId`], which tells copies apart.

use crate::{
    net::socket::canonical,
    protocol::ReplicaId,
    wire::{Conflict, InstanceId},
};
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

/// How long a peer's last known process may take to answer before another one is accepted in its place.
pub const CHECK_FOR: Duration = Duration::from_secs(1);

/// Refused processes that are remembered for each peer. Beyond it, the oldest is forgotten and checked again.
const REFUSED_MAX: usize = 16;

/// A datagram that names a peer as its sender.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Heard {
    pub instance: InstanceId,
    pub from: SocketAddr,
    /// The peer's address by the configuration.
    pub configured: Option<SocketAddr>,
    /// The peer is not known to hold any update, so nothing is lost with its directory.
    pub holds_nothing: bool,
    /// The datagram has gossip, and not only a question or an answer of a replica that starts.
    pub takes_part: bool,
}

/// Whether a datagram is from the peer that it names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PeerCheck {
    Accepted,
    /// The peer is accepted, and its data directory must be recorded before anything else is done.
    FirstContact,
    /// Undecided until the previously known process has had time to answer.
    Checking,
    Refused(Conflict),
}

#[derive(Clone, Debug, Default)]
struct Peer {
    /// The number of its data directory; zero before it took part.
    directory: u32,
    current: Option<(InstanceId, SocketAddr)>,
    rival: Option<Rival>,
    refused: VecDeque<InstanceId>,
    told_at: Option<Duration>,
}

/// A process that may be a restart of the current one, or a copy beside it.
#[derive(Clone, Copy, Debug)]
struct Rival {
    instance: InstanceId,
    address: SocketAddr,
    since: Duration,
    heard_at: Duration,
}

/// All peers of a replica, by replica number.
#[derive(Debug)]
pub(crate) struct PeerIdentities(Vec<Peer>);

impl PeerIdentities {
    /// `directories` are the recorded numbers, one for each replica.
    pub fn new(directories: &[u32], places: usize) -> Self {
        let number = |place| directories.get(place).copied().unwrap_or_default();
        let peer = |place| Peer { directory: number(place), ..Peer::default() };
        Self((0..places).map(peer).collect())
    }

    /// The fast path: returns whether the sender is the accepted process and nothing must be recorded.
    pub fn is_current(
        &mut self,
        peer: ReplicaId,
        instance: InstanceId,
        from: SocketAddr,
        takes_part: bool,
    ) -> bool {
        let Peer { current, directory, .. } = &mut self.0[peer.index()];
        let current = current.as_mut().filter(|(current, _)| *current == instance);
        let is_recorded = !takes_part || *directory == instance.directory;
        current.filter(|_| is_recorded).map(|(_, at)| *at = from).is_some()
    }

    /// Whether a process of the recorded data directory may have written this.
    pub fn may_be(&self, peer: ReplicaId, instance: InstanceId) -> bool {
        [0, instance.directory].contains(&self.0[peer.index()].directory)
    }

    /// Where the accepted process was heard last.
    pub fn address(&self, peer: ReplicaId) -> Option<SocketAddr> {
        self.0[peer.index()].current.map(|(_, address)| address)
    }

    /// Judges a datagram of a process that is not the accepted one.
    pub fn judge(&mut self, now: Duration, peer: ReplicaId, heard: Heard) -> PeerCheck {
        let peer = &mut self.0[peer.index()];
        let Heard { instance, from, configured, holds_nothing, takes_part } = heard;
        if peer.refused.contains(&instance) {
            return PeerCheck::Refused(Conflict::SecondProcess);
        }
        if peer.directory != 0 && peer.directory != instance.directory && !holds_nothing {
            return PeerCheck::Refused(Conflict::OtherDirectory);
        }
        let is_at = |address: SocketAddr| canonical(address) == canonical(from);
        let is_configured = configured.is_some_and(is_at);
        // Two processes cannot share an address, so the earlier one has ended.
        let succeeds = match peer.current {
            Some((_, address)) => is_at(address) || holds_nothing && is_configured,
            None => is_configured,
        };
        let rival = peer.rival.filter(|rival| rival.instance == instance);
        // Check a rival again after it was silent, because the current process is challenged only while the
        // rival sends.
        let rival = rival.filter(|rival| now < rival.heard_at + CHECK_FOR);
        let since = rival.map_or(now, |rival| rival.since);
        if !succeeds && now < since + CHECK_FOR {
            peer.rival = Some(Rival { instance, address: from, since, heard_at: now });
            return PeerCheck::Checking;
        }
        peer.current = Some((instance, from));
        peer.rival = None;
        if !takes_part || peer.directory == instance.directory {
            return PeerCheck::Accepted;
        }
        peer.directory = instance.directory;
        PeerCheck::FirstContact
    }

    /// The accepted process has answered, so its rival is a copy. Returns the rival's address.
    pub fn answered(&mut self, peer: ReplicaId) -> Option<SocketAddr> {
        let peer = &mut self.0[peer.index()];
        let rival = peer.rival.take()?;
        if peer.refused.len() == REFUSED_MAX {
            peer.refused.pop_front();
        }
        peer.refused.push_back(rival.instance);
        Some(rival.address)
    }

    /// Returns whether to answer a process that claims to be this peer. This is limited to once in each
    /// interval.
    pub fn may_tell(&mut self, now: Duration, peer: ReplicaId, every: Duration) -> bool {
        let told_at = &mut self.0[peer.index()].told_at;
        let due = told_at.is_none_or(|at| now >= at + every);
        if due {
            *told_at = Some(now);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: ReplicaId = ReplicaId(1);
    const MS: Duration = Duration::from_millis(1);

    fn heard(directory: u32, run: u16, port: u16) -> Heard {
        let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let instance = InstanceId { directory, process: run };
        let configured = Some(at(1));
        Heard { instance, from: at(port), configured, holds_nothing: false, takes_part: true }
    }

    fn met() -> PeerIdentities {
        let mut peers = PeerIdentities::new(&[], 2);
        assert_eq!(peers.judge(MS, PEER, heard(7, 1, 1)), PeerCheck::FirstContact);
        peers
    }

    #[test]
    fn restart_at_the_same_address_is_accepted_at_once() {
        assert_eq!(met().judge(MS, PEER, heard(7, 2, 1)), PeerCheck::Accepted);
    }

    #[test]
    fn restart_at_another_address_is_accepted_after_a_silence() {
        let mut peers = met();
        let judged = [0, 500, 999, 1_000].map(|ms| peers.judge(ms * MS, PEER, heard(7, 2, 2)));
        assert_eq!(
            judged,
            [[PeerCheck::Checking; 3].as_slice(), &[PeerCheck::Accepted]].concat()[..]
        );
    }

    #[test]
    fn copy_beside_a_live_process_is_refused_for_good() {
        let mut peers = met();
        assert_eq!(peers.judge(MS, PEER, heard(7, 2, 2)), PeerCheck::Checking);
        assert_eq!(peers.answered(PEER), Some(heard(7, 2, 2).from));
        let refused = PeerCheck::Refused(Conflict::SecondProcess);
        assert_eq!([1, 5_000].map(|ms| peers.judge(ms * MS, PEER, heard(7, 2, 2))), [refused; 2]);
    }

    #[test]
    fn other_directory_is_refused_unless_nothing_can_be_lost() {
        let mut peers = met();
        let refused = PeerCheck::Refused(Conflict::OtherDirectory);
        assert_eq!(peers.judge(MS, PEER, heard(8, 2, 1)), refused);
        let unused = Heard { holds_nothing: true, ..heard(8, 2, 1) };
        assert_eq!(peers.judge(MS, PEER, unused), PeerCheck::FirstContact);
    }

    /// An operator starts a replica with an empty directory, and then puts the true one back.
    #[test]
    fn directory_that_never_took_part_leaves_no_trace() {
        for mut peers in [PeerIdentities::new(&[], 2), met()] {
            let asks = Heard { holds_nothing: true, takes_part: false, ..heard(8, 2, 1) };
            assert_eq!(peers.judge(MS, PEER, asks), PeerCheck::Accepted);
            assert!(peers.is_current(PEER, asks.instance, asks.from, false));
            assert!(!peers.is_current(PEER, asks.instance, asks.from, true), "it is judged again");
            let accepted = [PeerCheck::Accepted, PeerCheck::FirstContact];
            assert!(accepted.contains(&peers.judge(2 * MS, PEER, heard(7, 3, 1))));
            let refused = PeerCheck::Refused(Conflict::OtherDirectory);
            assert_eq!(peers.judge(3 * MS, PEER, heard(8, 2, 1)), refused);
        }
    }

    #[test]
    fn after_a_restart_the_configured_address_is_believed_first() {
        let mut peers = PeerIdentities::new(&[0, 7], 2);
        assert_eq!(peers.judge(MS, PEER, heard(7, 2, 2)), PeerCheck::Checking);
        assert_eq!(peers.judge(MS, PEER, heard(7, 1, 1)), PeerCheck::Accepted);
        assert_eq!(peers.judge(2 * MS, PEER, heard(7, 2, 2)), PeerCheck::Checking);
    }

    /// A process that was refused somewhere and speaks again much later must be checked again.
    #[test]
    fn silence_of_the_new_replica_does_not_count() {
        let mut peers = met();
        assert_eq!(peers.judge(MS, PEER, heard(7, 2, 2)), PeerCheck::Checking);
        assert_eq!(peers.judge(9_000 * MS, PEER, heard(7, 2, 2)), PeerCheck::Checking);
    }
}
