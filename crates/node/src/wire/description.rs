//! The two messages with which a process learns a cluster from the address of one replica.
//!
//! The process knows neither the cluster nor its service yet. So these messages have only their kind in the
//! place of a header, and no [`Codec`](super::Codec) reads them.

use super::payload::Kind;
use chinwag_proto::{Group, ReplicaId, Timestamp, encoding::take_from_bytes};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// A cluster as one of its replicas sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The replica that answers, or [`ReplicaId::READER`].
    pub replica: ReplicaId,
    /// The random identity of its cluster. `None` at a reader without data.
    pub cluster: Option<[u8; 8]>,
    /// The text of a configuration file with the settings that all processes share.
    pub settings: String,
    /// The present members.
    pub group: Group,
    /// The members whose confirmation of this group the replica has not got.
    pub unconfirmed: Vec<ReplicaId>,
    /// Whether the replica has stopped recording updates, because it leaves or has left.
    pub is_leaving: bool,
    /// The records that the replica has.
    pub replica_ts: Timestamp,
    /// The peers that have answered the replica in the last seconds.
    pub heard: Vec<ReplicaId>,
    /// Whether an audit has found that a majority has another value.
    pub is_outvoted: bool,
    /// The readers that have polled the replica in the last minute.
    pub readers: Vec<SocketAddr>,
    /// Whether the replica has no value until its copy arrives. A member cannot vote then.
    pub awaits_data: bool,
    /// Whether the replica has found damage in its data, so that it can give no copy.
    pub is_damaged: bool,
}

/// Encodes the request of a client.
pub fn request() -> Vec<u8> {
    postcard::to_allocvec(&Kind::DescriptionRequest).expect("a kind can be encoded")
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
    postcard::to_allocvec(&(Kind::Description, description))
        .expect("numbers and text can be encoded")
}

/// Returns the content of a reply, or `None` for any other message.
pub fn read_reply(bytes: &[u8]) -> Option<Description> {
    let (Kind::Description, content) = take_from_bytes(bytes).ok()? else { return None };
    let (description, _) = take_from_bytes::<Description>(content).ok()?;
    description.group.is_sound().then_some(description)
}
