//! The request and the reply with which a process discovers a cluster from the address of one replica.
//!
//! The process does not know the cluster or its service yet. These messages therefore begin with only their
//! kind instead of a full header, and need no [`Codec`](super::Codec).

use super::{payload::Kind, reply_outline};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::Configuration,
    storage::encoding::take_from_bytes,
};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// A cluster as one of its replicas sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The replica that answers, or [`ReplicaId::READ_REPLICA`].
    pub replica: ReplicaId,
    /// The random identity of its cluster. `None` at a read replica without data.
    pub cluster: Option<[u8; 8]>,
    /// The text of a config file with the settings that all processes share.
    pub settings: String,
    /// The current cluster configuration.
    pub configuration: Configuration,
    /// The members that have not yet confirmed this configuration to the replica.
    pub unconfirmed: Vec<ReplicaId>,
    /// Whether the replica has stopped recording updates, because it leaves or has left.
    pub is_leaving: bool,
    /// The records that the replica has.
    pub replica_ts: Timestamp,
    /// The peers that have answered the replica in the last seconds.
    pub heard: Vec<ReplicaId>,
    /// Whether an audit has found that this replica's value differs from that of a majority.
    pub is_outvoted: bool,
    /// The read replicas that have polled the replica in the last minute.
    pub read_replicas: Vec<SocketAddr>,
    /// Whether the replica is still waiting for a snapshot. Until it arrives, a member takes no part in
    /// consensus.
    pub awaits_data: bool,
    /// Whether the replica has found damage in its data, and therefore cannot provide a snapshot.
    pub is_damaged: bool,
}

/// Encodes the request of a client.
pub fn request() -> Vec<u8> {
    postcard::to_vec(&Kind::DescriptionRequest).expect("a kind can be encoded")
}

pub(crate) fn is_request(bytes: &[u8]) -> bool {
    bytes == request()
}

/// Returns whether a message has the kind of a reply.
pub fn is_reply(bytes: &[u8]) -> bool {
    Kind::peek(bytes) == Some(Kind::Description)
}

/// Encodes the reply of a replica.
pub(crate) fn reply(description: &Description) -> Vec<u8> {
    postcard::to_vec(&(Kind::Description, description)).expect("numbers and text can be encoded")
}

/// Returns the content of a reply, or `None` for any other message.
pub fn read_reply(bytes: &[u8]) -> Option<Description> {
    let (Kind::Description, content) = take_from_bytes(bytes).ok()? else { return None };
    let (description, _) = reply_outline::take::<Description>(content).ok()?;
    description.configuration.is_sound().then_some(description)
}
