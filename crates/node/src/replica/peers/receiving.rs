//! Notes which records the peers have, and asks them for those that are missing here. `sources.rs` chooses
//! the peer to ask, and `pulls.rs` the time.

use super::{Peer, Peers, pulls::PullReasons, sources::Sources};
use crate::{protocol::Message, replica::Envelope, wire::InstanceId};
use chinwag_proto::{
    Destination,
    causal::{ReplicaId, Timestamp},
    ordered::View,
};
use std::{net::SocketAddr, time::Duration};

/// The facts that one peer's gossip has told about its records.
#[derive(Debug)]
pub(super) struct ReceivedGossip {
    /// The records that the peer has according to its gossip, and when its last gossip was accepted.
    reported: Timestamp,
    reported_at: Option<Duration>,
    /// The records that the peer cannot send, because it has *trimmed* them: removed them from its log before
    /// all members had them.
    trimmed: Timestamp,
    /// Gossip that will be handled again once this replica has caught up with its timestamp.
    early: Option<EarlyGossip>,
}

/// A gossip message whose timestamp was ahead of this replica. It is delivered to the protocol again when the
/// missing records have arrived from other peers.
///
/// A replica learns what a peer has only from gossip whose timestamp it covers. If the records of a third
/// replica always reach the peer first, then under load every gossip of that peer is ahead. Without the
/// second delivery, no record could be discarded.
#[derive(Debug)]
pub(in crate::replica) struct EarlyGossip {
    instance: InstanceId,
    ts: Timestamp,
    pub from: SocketAddr,
    pub bytes: Vec<u8>,
}

impl ReceivedGossip {
    pub fn new() -> Self {
        Self {
            reported: Timestamp::zero(1),
            reported_at: None,
            trimmed: Timestamp::zero(0),
            early: None,
        }
    }

    /// Notes that the peer has the records in `ts`.
    pub fn on_report(&mut self, now: Duration, ts: &Timestamp) {
        self.reported.merge(ts);
        self.reported_at = Some(now);
    }

    /// Notes which process is accepted as the peer, and forgets the early gossip of any other one.
    pub fn on_verified(&mut self, instance: InstanceId) {
        self.early.take_if(|early| early.instance != instance);
    }

    pub fn forget_early(&mut self) {
        self.early = None;
    }

    pub fn reported(&self) -> &Timestamp {
        &self.reported
    }

    pub fn reported_at(&self) -> Option<Duration> {
        self.reported_at
    }

    /// Returns whether the peer can send the record of this origin that follows the first `count`.
    pub fn has_next_record(&self, origin: ReplicaId, count: u64) -> bool {
        (self.trimmed.get(origin)..self.reported.get(origin)).contains(&count)
    }

    /// Keeps gossip whose timestamp `ts` is ahead of `replica_ts`, unless an older one is already waiting.
    fn keep_if_early(&mut self, envelope: Envelope<'_>, ts: Timestamp, replica_ts: &Timestamp) {
        if replica_ts.covers(&ts) {
            // A second delivery of older gossip would tell nothing new.
            self.early.take_if(|early| ts.covers(&early.ts));
        } else if self.early.is_none() {
            self.early = Some(EarlyGossip {
                ts,
                instance: envelope.header.instance,
                from: envelope.from.socket,
                bytes: envelope.bytes.to_vec(),
            });
        }
    }
}

impl Peers {
    /// Notes that the protocol has handled a gossip message. `claim` is the sender's replica timestamp, which
    /// only the last fragment carries. `before` and `replica_ts` are our replica timestamps before and after
    /// the message.
    pub fn on_gossip(
        &mut self,
        peer: ReplicaId,
        envelope: Envelope<'_>,
        claim: Option<Timestamp>,
        before: &Timestamp,
        replica_ts: &Timestamp,
    ) {
        for other in self.active_mut() {
            other.replication.on_traffic(envelope.bytes.len() as u64);
        }

        let peer = &mut self.all[peer.index()];
        peer.pulls.on_gossip(before != replica_ts);

        let Some(ts) = claim else { return };
        peer.received.on_report(envelope.now, &ts);
        self.sources.on_report(&ts);
        peer.received.keep_if_early(envelope, ts, replica_ts);
    }

    /// Notes the records that a peer has trimmed, so that they are requested from others.
    pub fn on_trimmed(&mut self, peer: ReplicaId, trimmed: Option<&Timestamp>) {
        if let Some(trimmed) = trimmed {
            self.all[peer.index()].received.trimmed.merge(trimmed);
        }
    }

    /// Returns whether a peer has trimmed records that are not in `replica_ts`.
    pub fn have_trimmed_beyond(&self, replica_ts: &Timestamp) -> bool {
        self.active().any(|peer| !replica_ts.covers(&peer.received.trimmed))
    }

    /// Returns gossip that came too early, if this replica now has the records of its timestamp.
    pub fn take_early(&mut self, replica_ts: &Timestamp) -> Option<EarlyGossip> {
        self.all
            .iter_mut()
            .find_map(|peer| peer.received.early.take_if(|early| replica_ts.covers(&early.ts)))
    }

    /// Notes the dependencies of a request that are not among the records in `replica_ts`.
    pub fn on_dependencies(&mut self, prev: &Timestamp, replica_ts: &Timestamp) {
        for (origin, count) in prev.entries() {
            // The leader sends ordered updates without being asked.
            if origin != ReplicaId::SEQUENCER && count > replica_ts.get(origin) {
                self.all[origin.index()].pulls.on_dependency(count);
            }
        }
    }

    /// Paces the requests for missing records: removes the pulls that the protocol has put into `messages`,
    /// and adds the pulls that are due.
    pub fn pull_missing(
        &mut self,
        now: Duration,
        replica_ts: &Timestamp,
        view: View,
        messages: &mut Vec<(Destination, Message)>,
    ) {
        let mut requested = Vec::new();
        messages.retain(|(to, message)| match (to, message) {
            (Destination::Replica(peer), Message::Pull { .. }) => {
                requested.push(*peer);
                false
            }
            _ => true,
        });

        let leader = if view.has_leader() { Some(view.leader) } else { None };
        self.sources.set_leader(leader);
        let changed = self.sources.update(now, replica_ts, &self.all);

        for peer in self.all.iter_mut().filter(|peer| peer.is_active) {
            let is_behind = peer.has_wanted_records(&self.sources, replica_ts);
            let is_requested = requested.contains(&peer.id);
            let need = PullReasons { is_behind, is_requested, received: replica_ts.get(peer.id) };

            // A pull also tells an old or a new source of the change.
            if peer.pulls.try_pull(now, need, peer.link.round_trip) || changed.contains(&peer.id) {
                let pull = Message::Pull { replica_ts: replica_ts.clone() };
                messages.push((Destination::Replica(peer.id), pull));
            }
        }
    }

    /// Adds a pull for every peer to these messages.
    pub fn pull_from_all(
        &self,
        replica_ts: &Timestamp,
        messages: &mut Vec<(Destination, Message)>,
    ) {
        for peer in self.active() {
            messages.push((
                Destination::Replica(peer.id),
                Message::Pull { replica_ts: replica_ts.clone() },
            ));
        }
    }
}

impl Peer {
    /// Returns whether the peer has left gossip or several pulls unanswered.
    pub(super) fn is_absent(&self, now: Duration) -> bool {
        self.replication.is_silent(now, &self.link) || self.pulls.is_unanswered()
    }

    /// Returns whether the peer has reported records beyond `replica_ts` for which it is the source.
    fn has_wanted_records(&self, sources: &Sources, replica_ts: &Timestamp) -> bool {
        if replica_ts.covers(&self.received.reported) {
            return false;
        }

        let wanted = sources.wanted_from(self.id);
        let mut reported = self.received.reported.entries();
        reported.any(|(origin, count)| wanted.contains(origin) && count > replica_ts.get(origin))
    }
}
