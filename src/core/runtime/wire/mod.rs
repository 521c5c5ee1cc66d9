//! Encoding of datagrams. Data that does not fit into one is sent in pieces.

pub(in crate::runtime) mod codec;
mod compact;
mod comparison;
mod datagram;
pub(in crate::runtime) mod earlier;
pub(in crate::runtime) mod error;
mod evidence;
pub(in crate::runtime) mod long;
mod packet;
pub(in crate::runtime) mod payload;
pub(in crate::runtime) mod pieces;
mod schema;
pub(in crate::runtime) mod sequencing;
mod settings;
mod status;
pub(in crate::runtime) mod status_payload;
#[cfg(test)]
mod tests;
mod tracer;
pub(in crate::runtime) mod transfers;
pub(in crate::runtime) mod versions;

pub use crate::ServiceTypes;
pub use codec::COUNT_MAX;
pub use comparison::{NoDigest, ValueReport};
pub(in crate::runtime) use datagram::Unreadable;
pub use error::{DecodeError, EncodeError};
pub use long::{MESSAGE_BYTES_MAX, VALUE_BYTES_DEFAULT, VALUE_BYTES_RANGE};
pub use packet::*;
pub use pieces::{
    COPY_ASK_EVERY, COPY_ASK_EVERY_MAX, COPY_BYTES_MAX, COPY_DIGEST_BYTES, COPY_KEEP,
    COPY_PART_BYTES, COPY_TRIES_MAX, CopyPart, Wanted,
};
pub use schema::Schema;
pub use settings::*;
pub use status::*;
pub use transfers::{TRANSFERS_BYTES_MAX, TRANSFERS_MAX, Topic, Transfer, TransferOffer};
pub use versions::{SERVICE_VERSIONS_APART_MAX, WIRE_VERSION};
