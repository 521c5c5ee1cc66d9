//! Sends gossip to the peers, and chooses those that get records first. `replication.rs` decides which
//! records one peer gets, and when.

use super::Peers;
use crate::{
    protocol::{ConsensusMessage, Gossip, Message},
    replica::{DropReason, HostParts, Observer},
    wire::Flow,
};
use chinwag_proto::{
    Destination,
    causal::{GossipWindow, ReplicaId, Timestamp},
};
use std::time::Duration;
use tracing::debug;

/// The minimum time since the last gossip before a client's request can trigger gossip ahead of its timer.
const HURRY_INTERVAL: Duration = Duration::from_millis(10);

/// A peer gets no further proposal while more than this many bytes are still being sent to it, so that a slow
/// acceptor's link keeps room for gossip. The leader retries the proposal if it needs this peer's vote.
const PROPOSAL_BACKLOG_BYTES_MAX: u64 = 1 << 20;

impl Peers {
    /// Returns whether the peer has left gossip unanswered for so long that it is probably absent.
    pub fn is_silent(&self, peer: ReplicaId, now: Duration) -> bool {
        let peer = &self.all[peer.index()];
        peer.replication.is_silent(now, &peer.link)
    }

    /// Returns whether the timer for gossip to this peer should wait.
    pub fn is_throttled(&self, peer: ReplicaId, now: Duration, replica_ts: &Timestamp) -> bool {
        let peer = &self.all[peer.index()];
        peer.replication.is_throttled(now, replica_ts, &peer.link)
    }

    /// See [`Replication::window`](super::Replication::window).
    pub fn window(&self, peer: ReplicaId, now: Duration, replica_ts: &Timestamp) -> GossipWindow {
        let peer = &self.all[peer.index()];
        peer.replication.window(now, replica_ts, &peer.link)
    }

    /// Returns whether this peer wants records among `replica_ts` that were not sent yet.
    pub fn has_unsent(&self, peer: ReplicaId, replica_ts: &Timestamp) -> bool {
        self.all[peer.index()].replication.has_unsent(replica_ts)
    }

    /// See [`Replication::relay_once`](super::Replication::relay_once).
    pub fn relay_once(
        &mut self,
        now: Duration,
        peer: ReplicaId,
        needed: &Timestamp,
        is_retry: bool,
    ) {
        self.all[peer.index()].replication.relay_once(now, peer, needed, is_retry);
    }

    /// See [`Replication::report_at`](super::Replication::report_at).
    pub fn report_at(&self, peer: ReplicaId, replica_ts: &Timestamp) -> Option<Duration> {
        self.all[peer.index()].replication.report_at(replica_ts)
    }

    /// Lets further gossip to this peer carry all records that it lacks.
    pub fn hand_over_to(&mut self, peer: ReplicaId) {
        self.all[peer.index()].replication.hand_over();
    }

    /// See [`Replication::has_confirmed`](super::Replication::has_confirmed).
    pub fn has_confirmed(&self, peer: ReplicaId, ts: &Timestamp) -> bool {
        self.all[peer.index()].replication.has_confirmed(ts)
    }

    /// Returns the peers that can get a prompt fragment. Those that show no sign of trouble come first, and
    /// of these the nearest. Within a site, each member prefers the next one, which spreads the load.
    pub fn by_promptness(&self, now: Duration) -> Vec<ReplicaId> {
        let mut peers: Vec<_> = self.active().collect();
        peers.retain(|peer| !peer.replication.is_silent(now, &peer.link));

        peers.sort_by_key(|peer| {
            // The notice of a clean stop counts as contact, so such a peer looks responsive for a while.
            let may_be_dead = peer.liveness.has_stopped()
                || peer.link.is_stalled()
                || !self.is_responsive(peer.id, now);
            let distance = if peer.link.is_distant { Some(peer.link.round_trip) } else { None };
            (may_be_dead, peer.liveness.is_overdue(), distance, peer.id < self.me, peer.id)
        });
        peers.into_iter().map(|peer| peer.id).collect()
    }

    /// Returns the peers that should get their gossip now, because a client may turn to them next.
    pub fn due_for_early_gossip(&self, now: Duration, replica_ts: &Timestamp) -> Vec<ReplicaId> {
        let mut due = Vec::new();
        for peer in self.active() {
            if peer.replication.has_unsent(replica_ts)
                && peer.replication.may_hurry(now, HURRY_INTERVAL)
            {
                due.push(peer.id);
            }
        }
        due
    }

    /// Sends the part of this gossip that the peer needs now. Returns the number of its records.
    pub fn release_gossip(
        &mut self,
        cx: &mut HostParts,
        to: ReplicaId,
        mut gossip: Gossip,
    ) -> usize {
        let now = cx.now;
        let flow = self.flow(to, cx.machine.durable().replica_ts());
        let peer = &mut self.all[to.index()];
        let Some(address) = peer.addresses.route(now) else {
            cx.observer.dropped(DropReason::NoAddress);
            return 0;
        };

        peer.replication.select(now, &mut gossip, &peer.link);
        let records = gossip.log.len();
        let fragments = cx.outbox.codec().fragments(gossip.clone());
        cx.observer.sent(Destination::Replica(to), &Message::Gossip(gossip), fragments.len());

        for fragment in fragments {
            let has_records = !fragment.log.is_empty();
            let flow = Flow { number: peer.replication.begin_fragment(&fragment), ..flow.clone() };
            let bytes = cx.outbox.release_gossip(
                to,
                address,
                fragment,
                flow,
                &cx.machine.digests(),
                &mut cx.observer,
            );
            peer.replication.end_fragment(now, if has_records { bytes as u64 } else { 0 });
        }
        records
    }

    /// Returns whether to send a consensus message to this peer, and if so, records it as sent.
    pub fn admit_consensus_message(&mut self, peer: ReplicaId, message: &ConsensusMessage) -> bool {
        let peer = &mut self.all[peer.index()];
        let is_behind = peer.link.sending_bytes > PROPOSAL_BACKLOG_BYTES_MAX;
        if is_behind && matches!(message, ConsensusMessage::Propose(_)) {
            debug!(peer = ?peer.id, "withheld a proposal, because the link has a backlog");
            return false;
        }

        peer.replication.on_consensus_message(message);
        true
    }

    /// Returns the flow control fields for a message to this peer.
    pub fn flow(&self, to: ReplicaId, replica_ts: &Timestamp) -> Flow {
        Flow {
            number: 0,
            seen: self.all[to.index()].replication.seen(),
            replica_ts: replica_ts.clone(),
            wanted: self.sources.wanted_from(to),
            sync_ms: self.own_sync_time.as_millis().try_into().unwrap_or(u16::MAX),
        }
    }
}
