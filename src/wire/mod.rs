//! Encoding of datagrams. Data that does not fit into one is sent in pieces.

mod cluster_id;
mod conflict;
mod instance;
mod link_error;
mod notification;
mod poll;
pub(crate) mod position;
mod readiness;
pub(crate) mod signature;
mod token;

pub(crate) use chunks::{IncomingTransfer, OutgoingTransfer, TransferId};
pub use cluster_id::{ClusterId, WRITABLE_MAX};
pub(crate) use codec::{Reader, Writer};
pub use conflict::{Conflict, Rejection};
pub(crate) use evidence::Evidence;
pub use instance::{INSTANCE_ID_BYTES, InstanceId};
pub use link_error::{LOST_PEERS_MAX, LinkError, LostPeer};
pub(crate) use notification::PROGRESS_EVERY_MIN;
pub use notification::{
    Notification, NotificationKind, SUBSCRIBERS_MAX, SeenUpdate, Since, SubscribeError,
};
pub(crate) use poll::{Cursor, PollError, PollResult};
pub use poll::{POLL_HELD_FOR, POLL_QUERY_BYTES_MAX, Poll};
pub use position::Position;
pub(crate) use position::{Place, digest};
pub use readiness::Readiness;
pub(crate) use signature::Signature;
pub(crate) use token::Claim;
pub use token::{SessionError, SessionToken};
pub(crate) use transfers::{Progress, Transfers};

pub(crate) mod chunks;
pub(crate) mod codec;
pub(crate) mod compact;
pub(crate) mod comparison;
mod datagram;
pub(crate) mod error;
mod evidence;
pub(crate) mod long;
mod packet;
pub(crate) mod payload;
mod schema;
pub(crate) mod sequencing;
mod settings;
mod status;
pub(crate) mod status_payload;
#[cfg(test)]
mod tests;
pub(crate) mod transfers;
pub(crate) mod versions;

pub use crate::protocol::ServiceTypes;
pub use chunks::{
    CHUNK_ATTEMPTS_MAX, CHUNK_BYTES, CHUNK_RETRY_INTERVAL, CHUNK_RETRY_INTERVAL_MAX, Chunk,
    ChunkRequest, SNAPSHOT_BYTES_MAX, TRANSFER_ID_BYTES, TRANSFER_IDLE_TIMEOUT,
};
pub use codec::COUNT_MAX;
pub use comparison::{NoDigest, ValueReport};
pub(crate) use datagram::Unreadable;
pub use error::{DecodeError, EncodeError, StateError};
pub use long::{MESSAGE_BYTES_MAX, VALUE_BYTES_DEFAULT, VALUE_BYTES_RANGE};
pub use packet::{
    Direction, GOSSIP_FRAGMENTS_MAX, GOSSIP_RECORDS_MAX, LAGS_MAX, Packet, PeerReport, Promises,
    RestoreOffer,
};
pub(crate) use packet::{HEADER_BYTES, KIND_AT, MAGIC, VERSION_AT};
pub use schema::Schema;
pub use settings::{Codec, DATAGRAM_BYTES_MAX};
pub use status::{DATA_PROBLEM_BYTES_MAX, DurabilityLevel, PanicReport, Status};
pub use transfers::{TRANSFERS_BYTES_MAX, TRANSFERS_MAX, Topic, Transfer, TransferOffer};
pub use versions::{SERVICE_VERSIONS_APART_MAX, WIRE_VERSION};
