//! Encoding of datagrams. Data that does not fit into one is sent in pieces.

mod cluster_id;
mod conflict;
mod link_error;
mod notification;
mod poll;
pub(crate) mod position;
mod readiness;
pub(crate) mod signature;
mod token;

pub use cluster_id::{ClusterId, WRITABLE_MAX};
pub(crate) use codec::{Reader, Writer};
pub use conflict::{Conflict, Rejection};
pub(crate) use earlier::{Earlier, Recover};
pub(crate) use evidence::Evidence;
pub use link_error::{LOST_PEERS_MAX, LinkError, LostPeer};
pub(crate) use notification::PROGRESS_EVERY_MIN;
pub use notification::{Notification, NotificationKind, SeenUpdate, Since};
pub(crate) use pieces::{Given, Name, Pieces};
pub(crate) use poll::{Cursor, PollError, PollResult};
pub use poll::{POLL_HELD_FOR, POLL_QUERY_BYTES_MAX, Poll};
pub use position::Position;
pub(crate) use position::{Place, digest};
pub use readiness::Readiness;
pub(crate) use signature::Signature;
pub(crate) use token::Claim;
pub use token::{SessionError, SessionFile, SessionToken};
pub(crate) use transfers::{Progress, Transfers};

pub(crate) mod codec;
pub(crate) mod compact;
pub(crate) mod comparison;
mod datagram;
pub(crate) mod earlier;
pub(crate) mod error;
mod evidence;
pub(crate) mod long;
mod packet;
pub(crate) mod payload;
pub(crate) mod pieces;
mod schema;
pub(crate) mod sequencing;
mod settings;
mod status;
pub(crate) mod status_payload;
#[cfg(test)]
mod tests;
mod tracer;
pub(crate) mod transfers;
pub(crate) mod versions;

pub use crate::protocol::ServiceTypes;
pub use codec::COUNT_MAX;
pub use comparison::{NoDigest, ValueReport};
pub(crate) use datagram::Unreadable;
pub use error::{DecodeError, EncodeError};
pub use long::{MESSAGE_BYTES_MAX, VALUE_BYTES_DEFAULT, VALUE_BYTES_RANGE};
pub use packet::{
    Direction, GOSSIP_FRAGMENTS_MAX, GOSSIP_RECORDS_MAX, LAGS_MAX, Packet, PeerReport, Promises,
    Proposal,
};
pub(crate) use packet::{HEADER_BYTES, KIND_AT, MAGIC, VERSION_AT};
pub use pieces::{
    COPY_ASK_EVERY_MAX, COPY_ASK_INTERVAL, COPY_BYTES_MAX, COPY_DIGEST_BYTES, COPY_KEEP,
    COPY_PART_BYTES, COPY_TRIES_MAX, CopyPart, Wanted,
};
pub use schema::Schema;
pub use settings::{Codec, DATAGRAM_BYTES_MAX};
pub use status::{DATA_PROBLEM_BYTES_MAX, PanicReport, Status};
pub use transfers::{TRANSFERS_BYTES_MAX, TRANSFERS_MAX, Topic, Transfer, TransferOffer};
pub use versions::{SERVICE_VERSIONS_APART_MAX, WIRE_VERSION};
