//! Encoding of datagrams. Data that does not fit into one is sent in pieces.

pub(in crate::runtime) mod codec;
mod compact;
pub(in crate::runtime) mod earlier;
pub(in crate::runtime) mod error;
mod packet;
pub(in crate::runtime) mod payload;
pub(in crate::runtime) mod pieces;
pub(in crate::runtime) mod sequencing;
mod shape;
mod status;
pub(in crate::runtime) mod status_payload;
pub(in crate::runtime) mod versions;

pub use codec::COUNT_MAX;
pub(crate) use earlier::Earlier;
pub use error::{DecodeError, EncodeError};
pub use packet::*;
pub use pieces::{
    COPY_ASK_EVERY, COPY_ASK_EVERY_MAX, COPY_BYTES_MAX, COPY_DIGEST_BYTES, COPY_KEEP,
    COPY_PART_BYTES, COPY_PARTS, COPY_RANGES_MAX, COPY_TRIES_MAX,
};
pub use shape::{ServiceTypes, fingerprint};
pub use status::*;
pub use versions::{SERVICE_VERSIONS_APART_MAX, WIRE_VERSION};
