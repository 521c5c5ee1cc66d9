//! Whether a peer is the replica that it claims to be, and the consequences on both sides.
//!
//! The later of two processes ends while it starts, before it takes any update. A replica that serves reports
//! a conflict and continues, unless all of its peers have accepted a copy in its place. Neither side takes in
//! the other's updates.

use super::{Host, divergence::Arrival};
use crate::{
    host::{
        ASK_INTERVAL, DropReason, Heard, HostError, Observer, PeerCheck, PeerIdentities,
        joining::known_of,
    },
    protocol::{Message, ReplicaId, Sender, Service},
    storage::{Storage, StorageError},
    wire::{Conflict, InstanceId, Packet, Rejection, payload},
};
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};

/// How long a conflict stays in the status after it was noticed last.
pub const CONFLICT_SHOWN_FOR: Duration = Duration::from_secs(60);

/// The identities of the peers, and the conflicts about them.
#[derive(Debug, Default)]
pub(super) struct Identities {
    /// `None` if this replica has no data directory. It then accepts every peer.
    peers: Option<PeerIdentities>,
    conflicts: BTreeMap<(ReplicaId, Conflict), Duration>,
}

impl Identities {
    /// Conflicts that were noticed lately.
    pub fn conflicts(&self) -> Vec<(ReplicaId, Conflict)> {
        self.conflicts.keys().copied().collect()
    }

    pub fn forget_old_conflicts(&mut self, now: Duration) {
        self.conflicts.retain(|_, noticed| now < *noticed + CONFLICT_SHOWN_FOR);
    }
}

impl<S: Service, D: Storage, O: Observer<S>> Host<S, D, O> {
    /// Marks outgoing datagrams with the data directory and with `run`, a random number of the process, and
    /// checks the marks of peers. Without this call, or without a data directory, every peer is accepted.
    pub(super) fn identify(&mut self, run: u16) {
        let directories = self.storage.directories();
        let directory = directories.get(self.config.node.id.index()).copied().unwrap_or_default();
        if directory != 0 {
            self.config.codec.instance = InstanceId { directory, process: run };
            let peers = PeerIdentities::new(&directories, self.peers.len());
            self.identities.peers = Some(peers);
        }
    }

    /// Returns a reason to drop the datagram if its mark is not the one that is known for this peer.
    pub(super) fn doubt(
        &mut self,
        now: Duration,
        peer: ReplicaId,
        (from, bytes): (SocketAddr, &[u8]),
        packet: &Packet<S>,
    ) -> Result<Option<DropReason>, HostError> {
        let Some(peers) = &mut self.identities.peers else { return Ok(None) };
        let instance = InstanceId::of(bytes);
        if let (Packet::Rejected { why, other }, true) = (packet, peers.may_be(peer, instance)) {
            return self.on_rejected(now, peer, from, (*why, *other)).map(Some);
        }
        let takes_part = matches!(packet, Packet::Message(_));
        if peers.is_current(peer, instance, from, takes_part) {
            let answers = matches!(packet, Packet::HeartbeatReply { .. });
            if let Some(rival) = answers.then(|| peers.answered(peer)).flatten() {
                self.reject(peer, rival, Rejection::SecondProcess);
                self.report(now, peer, rival, Conflict::SecondProcess);
            }
            return Ok(None);
        }
        let holds_nothing = known_of(&self.state, peer).entries().all(|(_, count)| count == 0);
        let configured = self.peers[peer.index()];
        let verdict =
            peers.judge(now, peer, Heard { instance, from, configured, holds_nothing, takes_part });
        // A rejection is never answered, or two replicas could reject each other without end.
        let tell = configured.is_some()
            && !matches!(packet, Packet::Rejected { .. })
            && !matches!(verdict, PeerCheck::Accepted | PeerCheck::FirstContact)
            && peers.may_tell(now, peer, ASK_INTERVAL);
        match verdict {
            PeerCheck::Accepted => Ok(None),
            PeerCheck::FirstContact => match self.storage.pin(peer, instance.directory) {
                // Without space, the directory is recorded at the first contact after the next start.
                Ok(()) | Err(StorageError::NoSpace { .. }) => Ok(None),
                Err(error) => Err(error.into()),
            },
            PeerCheck::Checking => {
                if tell {
                    self.reject(peer, from, Rejection::Checking);
                    self.challenge(peer, from);
                }
                Ok(Some(DropReason::Unconfirmed))
            }
            PeerCheck::Refused(conflict) => {
                let why = match conflict {
                    Conflict::SecondProcess => Rejection::SecondProcess,
                    _ => Rejection::OtherDirectory,
                };
                if tell {
                    self.reject(peer, from, why);
                }
                Ok(Some(self.report(now, peer, from, conflict)))
            }
        }
    }

    /// Returns a reason to drop the datagram if the peer has another history than this replica.
    pub(super) fn compare_histories(
        &mut self,
        now: Duration,
        peer: ReplicaId,
        (from, bytes): (SocketAddr, &[u8]),
        packet: &Packet<S>,
    ) -> Result<Option<DropReason>, HostError> {
        if self.restoring.is_some() {
            return Ok(None);
        }
        let digests = &self.config.codec.evidence_in(bytes).digests;
        let arrival = Arrival { peer, process: InstanceId::of(bytes), packet, digests };
        let conflict = self.divergence.check(&self.state.replica, &self.digests, &arrival)?;
        let Some(conflict) = conflict else { return Ok(None) };
        // With this report, the peer finds the difference too.
        match packet {
            Packet::Message(Message::Gossip(gossip)) => self.report_to(peer, &gossip.ts),
            Packet::Heartbeat { replica_ts } => self.report_to(peer, replica_ts),
            Packet::HeartbeatReply(_) => self.contacts.answered(peer, now),
            _ => {}
        }
        Ok(Some(self.report(now, peer, from, conflict)))
    }

    /// Returns whether the replica has updates, but not yet the secret with which to sign their timestamps.
    pub(super) fn cannot_sign(&self) -> bool {
        self.founding.is_some() && self.state.replica.replica_ts().weight() > 0
    }

    /// Whether this replica cannot handle messages of this sender yet.
    pub(super) fn ignores(&self, sender: Sender) -> bool {
        let is_peer = matches!(sender, Sender::Replica(_));
        let must_stay_empty = self.joining.must_stay_empty() || self.founding.is_some();
        self.awaits_data() || self.cannot_sign() || is_peer && must_stay_empty
    }

    /// Asks the process that was heard earlier whether it still runs, wherever it may be.
    fn challenge(&mut self, peer: ReplicaId, newcomer: SocketAddr) {
        let heard = self.identities.peers.as_ref().and_then(|peers| peers.address(peer));
        let configured = self.peers[peer.index()].filter(|at| Some(*at) != heard);
        let replica_ts = self.state.replica.replica_ts().clone();
        for to in [heard, configured].into_iter().flatten().filter(|at| *at != newcomer) {
            self.notify(to, &Packet::Heartbeat { replica_ts: replica_ts.clone() });
        }
    }

    fn reject(&mut self, peer: ReplicaId, to: SocketAddr, why: Rejection) {
        let other = self.identities.peers.as_ref().and_then(|peers| peers.address(peer));
        self.notify(to, &Packet::Rejected { why, other });
    }

    fn notify(&mut self, to: SocketAddr, packet: &Packet<S>) {
        if let Ok(bytes) = self.config.codec.encode(self.me(), packet) {
            self.observer.left(payload::name(packet), bytes.len());
            self.notices.push((to, bytes));
        }
    }

    fn report(
        &mut self,
        now: Duration,
        peer: ReplicaId,
        at: SocketAddr,
        conflict: Conflict,
    ) -> DropReason {
        self.identities.conflicts.insert((peer, conflict), now);
        self.observer.conflict(peer, at, conflict);
        DropReason::Conflict(conflict)
    }

    /// Whether every peer hears another process with a copy of this data directory, and refuses this one.
    fn is_replaced_by_copy(&self) -> bool {
        let refuses =
            |peer| self.identities.conflicts.contains_key(&(peer, Conflict::RefusedProcess));
        let me = self.config.node.id;
        let membership = self.config.node.membership;
        membership.members().filter(|peer| *peer != me).all(refuses)
    }

    /// A peer does not accept this replica.
    fn on_rejected(
        &mut self,
        now: Duration,
        peer: ReplicaId,
        from: SocketAddr,
        (why, other): (Rejection, Option<SocketAddr>),
    ) -> Result<DropReason, HostError> {
        let conflict = match why {
            Rejection::Checking => {
                if self.is_joining {
                    self.joining.checked(now);
                }
                return Ok(DropReason::Unconfirmed);
            }
            Rejection::SecondProcess => {
                let dropped = self.report(now, peer, from, Conflict::RefusedProcess);
                // Further updates of this process would reach no peer, and would be lost when the other
                // process continues.
                return if self.is_joining || self.is_replaced_by_copy() {
                    Err(HostError::SecondProcess { peer, other })
                } else {
                    Ok(dropped)
                };
            }
            Rejection::OtherDirectory if self.is_joining && self.joining.refused(peer, now) => {
                let accepted = self.joining.is_accepted();
                return Err(HostError::OtherDirectory { peer, from, accepted });
            }
            Rejection::OtherDirectory => Conflict::RefusedDirectory,
        };
        Ok(self.report(now, peer, from, conflict))
    }
}
