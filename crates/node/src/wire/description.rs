//! The two messages with which a process learns a cluster from the address of one replica.
//!
//! The process knows neither the cluster nor its service yet. So these messages have the usual header with
//! zeros in those places, and no [`Codec`](super::Codec) reads them.

use super::{
    KIND_AT, MAGIC, Writer,
    codec::version_byte,
    encoding::FROM_CLIENT,
    payload::{DESCRIPTION, DESCRIPTION_REQUEST},
};
use chinwag_proto::{ClientId, Group, ReplicaId, Timestamp};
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
pub fn request(client: ClientId) -> Vec<u8> {
    let mut out = header(DESCRIPTION_REQUEST);
    out.put(&FROM_CLIENT).put(&client.0);
    finish(out)
}

pub(crate) fn is_request(bytes: &[u8]) -> bool {
    bytes.starts_with(&finish(header(DESCRIPTION_REQUEST)))
}

/// Returns whether a message has the kind of a reply.
pub fn is_reply(bytes: &[u8]) -> bool {
    bytes.get(KIND_AT) == Some(&DESCRIPTION)
}

/// Encodes the reply of a replica.
pub(crate) fn reply(description: &Description) -> Vec<u8> {
    let mut out = header(DESCRIPTION);
    out.put(description);
    finish(out)
}

/// Returns the content of a reply, or `None` for any other message.
pub fn read_reply(bytes: &[u8]) -> Option<Description> {
    let content = bytes.strip_prefix(&finish(header(DESCRIPTION))[..])?;
    postcard::from_bytes(content).ok().filter(|found: &Description| found.group.is_sound())
}

fn header(kind: u8) -> Writer {
    let mut out = Writer::default();
    out.raw(&MAGIC).raw(&[version_byte(0), kind]).raw(&0u64.to_le_bytes());
    out
}

fn finish(out: Writer) -> Vec<u8> {
    out.finish().expect("numbers and text can be encoded")
}
