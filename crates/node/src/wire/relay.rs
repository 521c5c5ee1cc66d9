//! The packets with which a client gets the status of a member through another member.
//!
//! A member's HTTP API has no connections of its own to the other members. It asks through its replica, and
//! so reaches exactly the peers that the replica reaches and accepts.

use crate::wire::Status;
use chinwag_proto::causal::ReplicaId;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// The four steps of a relayed request for a status, in their order.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Relay {
    /// A client asks its member for the status of a peer.
    FromClient {
        /// The peer.
        peer: ReplicaId,
        /// A number that the reply repeats, so that the client recognises late replies.
        round: u32,
    },
    /// The member asks the peer.
    ToPeer(Requester),
    /// The peer answers the member.
    FromPeer(Requester, #[serde(serialize_with = "Status::serialize_all_fields")] Box<Status>),
    /// The member answers its client.
    ToClient {
        /// The peer.
        peer: ReplicaId,
        /// The number in the request.
        round: u32,
        /// The status of the peer.
        #[serde(serialize_with = "Status::serialize_all_fields")]
        status: Box<Status>,
    },
}

/// The client that waits for a relayed status. The peer echoes this value, so that the relaying member needs
/// no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requester {
    /// The UDP address of the client.
    pub socket: SocketAddr,
    /// The number that tells the client's session from others at the same UDP address.
    pub channel: u64,
    /// The number in its request.
    pub round: u32,
}
