//! The wire format: how messages, session tokens and watch cursors are encoded and validated. Sending the
//! bytes is left to the transport.
//!
//! Start with [`Packet`], which lists all messages, and [`Codec`], which encodes and decodes them.
//!
//! | Subject | Files |
//! |---|---|
//! | the layout of a message | `packet.rs`, `header.rs`, `payload.rs`, `outline.rs`, `flow.rs` |
//! | encoding | `codec.rs`, `encoding.rs`, `fields.rs`, `compact.rs`, `versions.rs` |
//! | checks and errors | `validate.rs`, `limits.rs`, `schema.rs`, `error.rs`, `cause.rs` |
//! | session tokens | `token.rs`, `signature.rs` |
//! | subscriptions | `poll.rs`, `notification.rs`, `watch_cursor.rs` |
//! | snapshot transfer, with its chunk sizes and timeouts | `chunks.rs` |
//! | the status of a replica | `status.rs`, `relay.rs`, `link_error.rs`, `conflict.rs` |
//! | the cluster and its members | `cluster_id.rs`, `names.rs`, `description.rs`, `reconfiguration.rs` |
//! | read replicas | `read_replicas.rs` |
//! | exports | `export.rs` |
//! | comparing the replicas' values | `audit.rs` |

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

pub(crate) mod audit;
mod cause;
pub(crate) mod chunks;
mod cluster_id;
pub(crate) mod codec;
pub(crate) mod compact;
mod conflict;
pub mod description;
mod encoding;
pub(crate) mod error;
mod export;
pub(crate) mod fields;
mod flow;
mod header;
pub(crate) mod limits;
mod link_error;
mod names;
mod notification;
mod outline;
mod packet;
pub mod payload;
mod poll;
mod read_replicas;
mod reconfiguration;
mod relay;
mod reply_outline;
mod schema;
pub(crate) mod signature;
mod status;
#[cfg(test)]
mod tests;
mod token;
pub(crate) mod validate;
mod versions;
pub(crate) mod watch_cursor;

pub use audit::{AuditMessage, NoDigest, ValueReport};
pub use cause::{Cause, Explanation};
pub use chinwag_proto::service::ServiceTypes;
pub use chunks::{
    CHUNK_BYTES_MAX, Chunk, ChunkRequest, IncomingSnapshot, SNAPSHOT_IDLE_TIMEOUT,
    TRANSFER_ID_BYTES, TransferId,
};
pub use cluster_id::{ClusterId, ENTRIES_MAX};
pub use codec::Codec;
pub use conflict::{Conflict, Rejection};
pub use description::Description;
pub use error::{DecodeError, EncodeError, StateError};
pub use export::{CaptureState, ExportRequest, ExportStep};
pub use fields::COUNT_MAX;
pub use flow::{Flow, Origins};
pub use header::{Header, InstanceId};
pub use limits::{
    MESSAGE_BYTES_MAX, UNTRUSTED_PEER_BYTES_MAX, VALUE_BYTES_DEFAULT, VALUE_BYTES_RANGE,
};
pub use link_error::{LOST_PEERS_MAX, LinkError, LostPeer, SLOW_DISK_REMEDY};
pub use names::Names;
pub use notification::{
    Notification, NotificationKind, SUBSCRIBERS_MAX, SeenUpdate, Since, SubscribeError,
};
pub use packet::{ClockReading, Direction, LAGS_MAX, Losses, Packet, PeerReport};
pub use poll::{POLL_HELD_FOR, POLL_QUERY_BYTES_MAX, Poll, PollError, PollResult};
pub use read_replicas::{Pace, ReadReplicaAnswer, ReadReplicaPoll};
pub use reconfiguration::{
    ConfigurationReply, ConfigurationRequest, NameProbe, configuration_bytes_max,
};
pub use relay::{Relay, Requester};
pub use schema::Schema;
pub use status::{
    DATA_PROBLEM_BYTES_MAX, Divergence, FreeSpace, PanicReport, PeerLink, Readiness, Status,
    USELESS_SNAPSHOT,
};
pub use token::{SessionError, SessionToken, TokenTime};
pub use versions::{Versions, WIRE_VERSION};
pub use watch_cursor::{CursorProof, WatchCursor};

pub(crate) use encoding::Unreadable;
pub(crate) use fields::{Reader, Writer};
pub(crate) use notification::PROGRESS_INTERVAL_MIN;
pub(crate) use poll::Cursor;
pub(crate) use signature::{Signature, Signer};
pub use token::Claim;
pub(crate) use watch_cursor::{ResumePoint, digest};
