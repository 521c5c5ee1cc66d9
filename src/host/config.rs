//! The settings, the inputs and the outputs of a host.

use crate::{protocol::ReplicaManager, storage::Durability, wire::Codec};
use std::{net::SocketAddr, time::Duration};

/// How long an ordered update may wait before its replica tries to replace the leader. The time doubles with
/// each further leader that orders nothing, up to 32 times.
pub const LEADER_TIMEOUT: Duration = Duration::from_millis(400);

/// How much longer each following replica waits, so that two of them rarely try at the same time.
pub const LEADER_STAGGER: Duration = Duration::from_millis(60);

/// How often a leader asks again for missing votes.
pub const VOTE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The settings of a host.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// The replica, its group and its gossip partners.
    pub node: ReplicaManager,
    /// The encoding of datagrams. Peers count as supporting its version until they say otherwise.
    pub codec: Codec,
    /// How often each peer is considered for gossip.
    pub gossip_interval: Duration,
    /// How long the replica refuses updates after a start, so that peers can report lost data. A replica
    /// without data waits for all peers. Zero disables these questions, and the digests in gossip.
    pub grace: Duration,
    /// The meaning of an acknowledgement.
    pub durability: Durability,
    /// How many replicas must hold an update before its client gets the reply, this one included.
    pub ack_replicas: u16,
}

/// An event for a host to handle.
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// A datagram arrived.
    Datagram {
        /// The address of the sender.
        from: SocketAddr,
        /// The content.
        bytes: &'a [u8],
    },
    /// Time has passed.
    Tick,
}

/// The outputs of a host.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Output {
    /// Datagrams to send.
    pub datagrams: Vec<(SocketAddr, Vec<u8>)>,
    /// When to call again at the latest.
    pub wake_at: Duration,
}
