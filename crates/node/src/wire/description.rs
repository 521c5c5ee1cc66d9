//! The two messages with which a process learns a cluster from the address of one replica.
//!
//! The process knows neither the cluster nor its service yet. So these messages have the usual header with
//! zeros in those places, and no [`Codec`](super::Codec) reads them.

use super::{
    MAGIC, Writer,
    codec::version_byte,
    encoding::FROM_CLIENT,
    payload::{DESCRIPTION, DESCRIPTION_REQUEST},
};
use chinwag_proto::{ClientId, Group, ReplicaId};
use serde::{Deserialize, Serialize};

/// A cluster as one of its replicas sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The replica that answers, or [`ReplicaId::READER`].
    pub replica: ReplicaId,
    /// The text of a configuration file with the settings that all processes share. Its `replicas` are the
    /// founding members.
    pub settings: String,
    /// The start of the latest restore, or zero without one. Each restore begins with epoch 0 again.
    pub timeline: u64,
    /// The present members.
    pub group: Group,
    /// The members whose confirmation of this group the replica has not got.
    pub unconfirmed: Vec<ReplicaId>,
    /// Whether the replica has stopped recording updates, because it leaves or has left.
    pub is_leaving: bool,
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
