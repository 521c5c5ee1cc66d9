//! The two messages with which a process learns a cluster from the address of one replica.
//!
//! The process knows neither the cluster nor its service yet. So these messages have the usual header with
//! zeros in those places, and no [`Codec`](super::Codec) reads them.

use super::{
    MAGIC, Writer,
    codec::version_byte,
    encoding::FROM_CLIENT,
    payload::{KIND_DESCRIPTION, KIND_DESCRIPTION_REQUEST},
};
use crate::protocol::{ClientId, ReplicaId};

/// Encodes the request of a client.
pub(crate) fn request(client: ClientId) -> Vec<u8> {
    let mut out = header(KIND_DESCRIPTION_REQUEST);
    out.put(&FROM_CLIENT).put(&client.0);
    finish(out)
}

pub(crate) fn is_request(bytes: &[u8]) -> bool {
    bytes.starts_with(&finish(header(KIND_DESCRIPTION_REQUEST)))
}

/// Encodes the reply of a replica. `settings` is the text of a configuration file.
pub(crate) fn reply(replica: ReplicaId, settings: &str) -> Vec<u8> {
    let mut out = header(KIND_DESCRIPTION);
    out.put(&replica).put(settings);
    finish(out)
}

/// Returns the sender and the settings in a reply, or `None` for any other message.
pub(crate) fn read_reply(bytes: &[u8]) -> Option<(ReplicaId, String)> {
    postcard::from_bytes(bytes.strip_prefix(&finish(header(KIND_DESCRIPTION))[..])?).ok()
}

fn header(kind: u8) -> Writer {
    let mut out = Writer::default();
    out.raw(&MAGIC).raw(&[version_byte(0), kind]).raw(&0u64.to_le_bytes());
    out
}

fn finish(out: Writer) -> Vec<u8> {
    out.finish().expect("numbers and text can be encoded")
}
