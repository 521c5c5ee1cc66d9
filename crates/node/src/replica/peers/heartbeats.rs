//! Sends and answers heartbeats, and keeps what the replies say. `liveness.rs` decides when a heartbeat is
//! due, and `reachability.rs` draws the conclusions.

use super::{Peer, Peers};
use crate::{
    replica::{HostParts, durability::outbox::Outbox, state_machine::StateMachine},
    wire::{ClockReading, Packet, PeerReport},
};
use chinwag_proto::{
    causal::{RecordKey, ReplicaId, Timestamp},
    membership::MEMBERS_MAX,
};
use std::{collections::BTreeSet, net::SocketAddr, time::Duration};
use tracing::debug;

/// The facts that one peer has reported in its replies to heartbeats.
#[derive(Debug)]
pub(super) struct Replies {
    /// The addresses at which the peer hears members that have moved.
    hints: Vec<SocketAddr>,
    /// The members that do not answer the peer, each with the last record that the peer has from it. Taken
    /// from the peer's last heartbeat reply.
    overdue: Vec<RecordKey>,
    /// Whether the peer had contact with a quorum, according to its last reply to a heartbeat.
    has_quorum: bool,
    /// The updates that the peer had applied at its first reply to a heartbeat of this process.
    first_value_ts: Option<Timestamp>,
}

impl Replies {
    pub fn new() -> Self {
        Self { hints: Vec::new(), overdue: Vec::new(), has_quorum: true, first_value_ts: None }
    }

    pub fn has_quorum(&self) -> bool {
        self.has_quorum
    }

    pub fn first_value_ts(&self) -> Option<&Timestamp> {
        self.first_value_ts.as_ref()
    }

    pub fn has_overdue_members(&self) -> bool {
        !self.overdue.is_empty()
    }

    /// Returns how many records of an origin the peer has, if it has reported that the origin is overdue.
    pub fn last_record_of(&self, origin: ReplicaId) -> Option<u64> {
        self.overdue.iter().find(|key| key.origin == origin).map(|key| key.seq)
    }

    fn on_reply(&mut self, report: &PeerReport) {
        self.has_quorum = report.has_quorum;
        if self.first_value_ts.is_none() {
            self.first_value_ts = Some(report.value_ts.clone());
        }
        self.hints = report.moved.iter().copied().take(MEMBERS_MAX.into()).collect();
        self.overdue = report.overdue.iter().copied().take(MEMBERS_MAX.into()).collect();
    }
}

impl Peers {
    /// Queues the heartbeats that are due, and one for each peer in `also`. If one of these peers is silent,
    /// it may have moved, so a heartbeat also goes to every known address that no peer is using.
    pub fn send_heartbeats(
        &mut self,
        now: Duration,
        also: &[ReplicaId],
        replica_ts: &Timestamp,
        outbox: &mut Outbox,
    ) {
        let mut due = Vec::new();
        let mut overdue = Vec::new();
        for peer in self.active_mut() {
            if peer.liveness.probe(now) {
                due.push(peer.id);
                if peer.liveness.is_overdue() {
                    overdue.push(peer.id);
                }
            }
        }

        let mut must_search = false;
        for peer in self.active() {
            // The reply tells whether this peer can still forward the updates of an overdue one.
            let may_forward = !peer.liveness.is_overdue()
                && overdue.iter().any(|origin| peer.replies.last_record_of(*origin).is_none());
            // A peer that stays down gets only the regular heartbeats, until it is heard again.
            let is_asked = also.contains(&peer.id) && peer.liveness.may_vote(now);
            if due.contains(&peer.id) || is_asked || may_forward {
                let heartbeat = Packet::Heartbeat { replica_ts: replica_ts.clone(), sent_at: now };
                outbox.queue_packet(peer.id, heartbeat);
                must_search |= peer.addresses.heard_from(now).is_none();
            }
        }

        if must_search {
            let heartbeat = Packet::Heartbeat { replica_ts: replica_ts.clone(), sent_at: now };
            for at in self.unused_hints(now) {
                outbox.queue_addressed(at.into(), &heartbeat);
            }
        }
    }

    /// Returns the addresses to which a silent peer may have moved.
    fn unused_hints(&self, now: Duration) -> BTreeSet<SocketAddr> {
        let reported = self.active().flat_map(|peer| &peer.replies.hints);
        let mut unused: BTreeSet<_> = reported.chain(&self.hints).copied().collect();
        unused.retain(|at| self.active().all(|peer| peer.addresses.route(now) != Some(*at)));
        unused
    }

    /// Answers the heartbeat of a peer that has the records in `peer_ts`.
    pub fn on_heartbeat(
        &mut self,
        cx: &mut HostParts,
        peer: ReplicaId,
        peer_ts: &Timestamp,
        clock: Option<ClockReading>,
    ) {
        let mut moved = Vec::new();
        let mut overdue = Vec::new();
        for other in self.active().filter(|other| other.id != peer) {
            // The peer may know only the configured address of a member that we hear elsewhere.
            if let Some(at) = other.addresses.heard_from(cx.now)
                && Some(at) != other.addresses.configured()
            {
                moved.push(at);
            }

            // The count tells the peer whether we can forward records of a member that we no longer hear.
            if other.liveness.is_overdue() {
                let seq = cx.machine.durable().count_of(other.id);
                overdue.push(RecordKey { origin: other.id, seq });
            }
        }

        let report = PeerReport {
            moved,
            overdue,
            clock,
            has_quorum: self.has_quorum(cx.now),
            ..self.all[peer.index()].report(peer_ts, &cx.machine)
        };
        cx.outbox.queue_packet(peer, Packet::HeartbeatReply(report));

        self.all[peer.index()].liveness.on_heartbeat(cx.now);
    }

    pub fn on_heartbeat_reply(&mut self, now: Duration, peer: ReplicaId, report: &PeerReport) {
        let peer = &mut self.all[peer.index()];
        peer.replies.on_reply(report);
        peer.liveness.on_reply(now);
    }

    /// Notes that a peer has shut down cleanly.
    pub fn on_stopped(&mut self, now: Duration, peer: ReplicaId) {
        let peer = &mut self.all[peer.index()];
        debug!(peer = ?peer.id, "peer has shut down cleanly");
        peer.liveness.on_stopped(now);
    }
}

impl Peer {
    /// Builds the report of the state that we expect the peer to have. `peer_ts` is its replica timestamp.
    pub(super) fn report(&self, peer_ts: &Timestamp, machine: &StateMachine) -> PeerReport {
        let mut report = self.history.report(self.id, peer_ts, machine);
        if self.is_newer {
            // The row in the timestamp table belongs to an earlier member.
            report.replica_ts = Timestamp::zero(1);
        }
        report
    }
}
