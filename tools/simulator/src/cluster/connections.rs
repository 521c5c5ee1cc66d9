//! Drives the simulated connections, in runs that have them, and reports their measurements, such as the
//! round-trip time, to hosts and sessions. `network/connection.rs` decides when each message arrives.

use super::*;
use crate::network::Parcel;
use chinwag_node::{
    replica::SLOW_SYNC,
    transport::{Delays, Link},
};

impl<C: Checker> Cluster<C> {
    /// Returns the measurements of the connection from a replica or client to a replica, if there ever was
    /// one.
    pub fn link(&self, from: SocketAddr, to: SocketAddr) -> Option<Link> {
        if !self.network.has_connections() {
            return None;
        }
        let (own, other) = (self.endpoint(from)?, self.endpoint(to)?);
        let link = self.network.measure(self.now, (own, other), from)?;
        let Some(replica) = self.nodes.get(usize::from(other)) else { return Some(link) };
        if !self.network.is_open(self.now, (own, other)) {
            return Some(link);
        }

        // Unlike a real replica, a simulated one needs no message to say that it is busy.
        let Delays { of_clients, of_peers } = replica.meter.delays();
        let is_peer = usize::from(own) < self.nodes.len();
        let delay = if is_peer { of_peers } else { of_clients };
        Some(Link { delay, has_slow_disk: of_peers >= SLOW_SYNC, ..link })
    }

    /// Returns a function that looks up the measurements of the connection from `from` to any replica. Hosts
    /// and sessions take it in `measure_links`.
    pub(crate) fn links_of(
        &self,
        from: SocketAddr,
    ) -> impl Fn(SocketAddr) -> Option<Link> + use<C> {
        let replicas = self.nodes.iter().map(|node| node_address(node.id));
        let links: Vec<_> = replicas.filter_map(|to| Some((to, self.link(from, to)?))).collect();
        move |address| links.iter().find(|(to, _)| *to == address).map(|(_, link)| *link)
    }

    /// Advances one direction of a connection, unless this event has been rescheduled in the meantime.
    pub(super) fn on_transmit(&mut self, link: (Endpoint, Endpoint)) {
        if self.transmit_at.get(&link) == Some(&self.now) {
            self.transmit_at.remove(&link);
            self.transmit(link);
        }
    }

    /// Delivers the messages that have crossed this link, and schedules its next event.
    fn transmit(&mut self, link: (Endpoint, Endpoint)) {
        let is_down =
            |end| self.nodes.get(usize::from(end)).is_some_and(|node| node.host.is_none());
        if is_down(link.0) || is_down(link.1) {
            return self.network.disconnect(self.now, link);
        }

        let (arrived, next) = self.network.advance(self.now, link);
        if let Some(at) = next {
            self.transmit_by(link, at);
        }
        for Parcel { from, to, bytes } in arrived {
            self.deliver(to, self.sender_at(from), bytes);
        }
    }

    /// Schedules an event of this link for this time, unless an earlier one is scheduled.
    pub(super) fn transmit_by(&mut self, link: (Endpoint, Endpoint), at: u64) {
        if self.transmit_at.get(&link).is_none_or(|due| at < *due) {
            self.transmit_at.insert(link, at);
            self.schedule(at, Scheduled::Transmit(link));
        }
    }
}
