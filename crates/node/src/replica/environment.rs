//! Lets the *driver*, which is the event loop around the host, report what the host cannot find out without
//! I/O: resolved addresses, round-trip times, transport errors, and problems of the server.

use super::{DropReason, Host, Observer, role::Role};
use crate::{
    transport::Link,
    wire::{ConfigurationReply, LinkError, NameProbe, Packet},
};
use chinwag_proto::{causal::ReplicaId, ordered::Phase};
use std::{net::SocketAddr, time::Duration};

/// How often the observer gets the measurements of the links.
const LINK_REPORT_INTERVAL: Duration = Duration::from_millis(250);

impl Host {
    /// Takes the pending request to probe a joining replica whose address is a host name. The driver resolves
    /// the name, and then calls [`Host::send_probe`].
    pub fn take_name_probe(&mut self) -> Option<NameProbe> {
        match &mut self.role {
            Role::Member(member) => member.name_probe.take(),
            Role::ReadReplica(_) => None,
        }
    }

    /// Sends a probe to a joining replica, to show it that this member can reach it at the address `at`.
    /// `directory` is the number that identifies the joining replica's data directory.
    pub fn send_probe(&mut self, at: SocketAddr, directory: u32) {
        let reply = Packet::ConfigurationReply(ConfigurationReply::Reached { directory });
        self.cx.outbox.queue_addressed(at.into(), &reply);
    }

    /// Sets the address of a peer. Until then nothing is sent to it.
    pub fn set_peer(&mut self, peer: ReplicaId, address: SocketAddr) {
        self.peers.set_address(peer, address);
        if let Role::ReadReplica(read_replica) = &mut self.role {
            read_replica.following.set_address(peer, address);
        }
    }

    /// Sets additional addresses at which a member looks for peers that have gone silent.
    pub fn set_hints(&mut self, hints: Vec<SocketAddr>) {
        self.peers.set_hints(hints);
    }

    /// Updates the measurements of the links to the peers. `link` returns the measurement for one address.
    ///
    /// All timeouts for peers are derived from these round-trip times. If you never call this, the host
    /// assumes that its peers are nearby.
    pub fn measure_links(&mut self, now: Duration, link: impl Fn(SocketAddr) -> Option<Link>) {
        self.peers.measure(now, &link);
        if let Role::ReadReplica(read_replica) = &mut self.role {
            read_replica.following.measure(now, link);
        }

        let longest = self.peers.longest_round_trip();
        self.timers.set_round_trip(longest);
        self.lifecycle.set_round_trip(now, longest);

        let state = self.cx.machine.state();
        self.timers.set_sync_time(self.peers.consensus_sync_time(now), state);
        if state.consensus.phase == Phase::Follower
            && self.peers.link(state.durable.acceptor().view.leader).is_transferring()
        {
            self.timers.extend_leader_timeout(now);
        }

        if now >= self.report_links_at {
            self.report_links_at = now + LINK_REPORT_INTERVAL;
            let links: Vec<_> = self.peers.links().collect();
            let leader_changes = self.cx.observer.statistics.leader_changes();
            self.cx.observer.links_measured(&links, leader_changes);
        }
    }

    /// Sets how many datagrams the transport has dropped by itself, for the status.
    pub fn set_transport_drops(&mut self, count: u64) {
        self.cx.observer.statistics.set_transport_drops(count);
    }

    /// Sets why the server around the host is not ready, such as a mistake in its token file, for the status.
    pub fn set_server_problem(&mut self, problem: Option<&'static str>) {
        self.server_problem = problem;
    }

    /// Counts a datagram that the transport lost.
    pub fn record_drop(&mut self, reason: DropReason) {
        self.cx.observer.dropped(reason);
    }

    /// Records why a message from or to this address did not arrive. Addresses that belong to no peer are
    /// ignored.
    pub fn record_link_error(&mut self, now: Duration, address: SocketAddr, error: LinkError) {
        self.peers.on_link_error(now, address, error);
        if let Role::ReadReplica(read_replica) = &mut self.role {
            read_replica.following.on_link_error(address, error);
        }
    }
}
