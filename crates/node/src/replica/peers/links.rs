//! Knows where to send to each peer, and how far away it is. The transport measures the links, and
//! `heartbeats.rs` searches for peers that have moved.

use super::{Peers, liveness::LOST_AFTER};
use crate::{
    transport::{Link, canonical},
    wire::{LinkError, PeerLink},
};
use chinwag_proto::causal::ReplicaId;
use std::{net::SocketAddr, time::Duration};

/// The addresses of one peer.
#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// The address in the configuration, once its name is resolved.
    configured: Option<SocketAddr>,
    /// When a verified message of the peer arrived last, and from which address.
    heard: Option<(Duration, SocketAddr)>,
}

impl Addresses {
    pub fn on_verified(&mut self, now: Duration, from: SocketAddr) {
        self.heard = Some((now, from));
    }

    /// Returns where to send: to the address from which the peer was heard lately, because a NAT admits only
    /// replies, and otherwise to the configured one.
    pub fn route(&self, now: Duration) -> Option<SocketAddr> {
        self.heard_from(now).or(self.configured)
    }

    pub fn configured(&self) -> Option<SocketAddr> {
        self.configured
    }

    /// Returns the time and the address of the peer's last verified message, however old it is.
    pub fn last_heard(&self) -> Option<(Duration, SocketAddr)> {
        self.heard
    }

    /// Returns the address from which the peer was heard lately.
    pub fn heard_from(&self, now: Duration) -> Option<SocketAddr> {
        match self.heard {
            Some((at, address)) if now < at + LOST_AFTER => Some(address),
            _ => None,
        }
    }
}

impl Peers {
    pub fn set_address(&mut self, peer: ReplicaId, address: SocketAddr) {
        self.all[peer.index()].addresses.configured = Some(address);
    }

    pub fn set_hints(&mut self, hints: Vec<SocketAddr>) {
        self.hints = hints;
    }

    pub fn address(&self, now: Duration, peer: ReplicaId) -> Option<SocketAddr> {
        self.all[peer.index()].addresses.route(now)
    }

    /// Records why a message from or to this address did not arrive.
    pub fn on_link_error(&mut self, now: Duration, address: SocketAddr, error: LinkError) {
        for peer in self.active_mut() {
            if peer.addresses.configured.map(canonical) == Some(canonical(address)) {
                peer.liveness.on_link_error(now, error);
            }
        }
    }

    /// Refreshes each peer's link statistics, such as the round-trip time, from the transport.
    pub fn measure(&mut self, now: Duration, link: impl Fn(SocketAddr) -> Option<Link>) {
        for peer in self.active_mut() {
            if let Some(address) = peer.addresses.route(now)
                && let Some(measured) = link(address)
            {
                peer.link = measured;
            } else {
                peer.link = Link::idle(peer.link.round_trip);
            }
            peer.liveness.set_round_trip(peer.link.round_trip);
        }
    }

    pub fn link(&self, peer: ReplicaId) -> Link {
        self.all[peer.index()].link
    }

    /// Returns the link to the most distant member of the nearest quorum that answers, if there is one.
    pub fn link_to_quorum(&self, now: Duration) -> Option<Link> {
        let voters = self.active().filter(|peer| self.is_responsive(peer.id, now));
        let mut links: Vec<_> = voters.map(|peer| peer.link).collect();
        // A link that was never measured would seem to be the nearest.
        links.retain(|link| !link.round_trip.is_zero());
        links.sort_by_key(|link| (link.is_distant, link.round_trip));

        let votes_needed = self.active().count().div_ceil(2);
        links.get(votes_needed.checked_sub(1)?).copied()
    }

    /// Returns the round trip to the most distant peer.
    pub fn longest_round_trip(&self) -> Duration {
        self.active().map(|peer| peer.link.round_trip).max().unwrap_or_default()
    }

    /// Returns the measurements for the peers that were ever connected.
    pub fn links(&self) -> impl Iterator<Item = PeerLink> {
        self.active().filter_map(|peer| {
            let link = PeerLink::from_link(peer.id, peer.link, peer.replication.in_flight_bytes())?;
            Some(PeerLink { is_slow: self.is_much_slower(peer), ..link })
        })
    }
}
