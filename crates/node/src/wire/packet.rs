//! All packets that replicas and clients exchange. `encoding.rs` encodes and decodes them.
//!
//! Some packets refer to a *timeline*, which is one history of the cluster. Each restore from a backup begins
//! a new timeline, and loses the updates made after that backup.

use crate::{
    protocol::Message,
    wire::{
        AuditMessage, CaptureState, Chunk, ChunkRequest, ConfigurationReply, ConfigurationRequest,
        Explanation, ExportRequest, InstanceId, Poll, ReadReplicaAnswer, ReadReplicaPoll,
        Rejection, Relay, Status, ValueReport,
    },
};
use chinwag_proto::{
    causal::{RecordKey, RequestId, Timestamp},
    membership::{Configuration, Gap, KeyId, Promises, Timelines},
    service::ServiceTypes,
};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, time::Duration};

/// Maximum number of replicas whose lag a status reports.
pub const LAGS_MAX: u16 = 64;

/// The sender and the receiver of a message. They decide which key may send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Direction {
    /// From a replica to a peer.
    BetweenReplicas,
    /// From a client to a replica.
    ToReplica,
    /// From a replica to a client.
    ToClient,
}

/// The content of a message, for the protocol or for the runtime.
///
/// Encode packets with a [`Codec`](super::Codec), because serde alone covers only some of the variants.
/// Large content is boxed, because each request moves its packet several times.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Packet {
    /// An answer is longer than [`Codec::answer_bytes_max`](super::Codec::answer_bytes_max).
    AnswerTooLarge {
        /// The query.
        id: RequestId,
        /// The size of the answer, in bytes.
        bytes: u64,
    },
    /// The reply to a declined ordered update, for a client of an earlier version of the service. Such a
    /// client cannot read the decided operation.
    Declined {
        /// The update.
        id: RequestId,
        /// The timestamp of the update.
        ts: Timestamp,
        /// The reason that the service gave.
        reason: String,
    },
    /// A client asks for the status of a replica.
    StatusRequest {
        /// A number that the reply repeats, so that the client recognises late replies.
        round: u32,
        /// Whether the replica should gossip immediately, because the client may next ask another replica for
        /// the updates that this status reports.
        hurries_gossip: bool,
    },
    /// The `round` of a status request, and the status of the replica.
    Status(u32, #[serde(serialize_with = "Status::serialize_all_fields")] Box<Status>),
    /// A client asks a replica to capture its value (see `audit.rs`), or for the digest of this value at a
    /// later timestamp.
    ValueRequest {
        /// A number that the reply repeats, so that the client recognises late replies.
        round: u32,
        /// The timestamp for which the client wants the digest. `None` asks for the capture.
        at: Option<Timestamp>,
    },
    /// The `round` of a request for a digest, and the reply to it.
    ValueReport(u32, ValueReport),
    /// Members compare their values.
    Audit(AuditMessage),
    /// Tests the link to a peer, and asks which state the peer expects the sender to have. A replica sends
    /// heartbeats when it starts, and regularly afterwards.
    Heartbeat {
        /// The updates that the sender has.
        replica_ts: Timestamp,
        /// The sender's monotonic time, which the reply echoes. It is `Duration::MAX` if the sender needs no
        /// clock reading.
        sent_at: Duration,
    },
    /// A read replica asks a member for its next records.
    ReadReplicaPoll(ReadReplicaPoll),
    /// A replica asks a member for a chunk of a snapshot.
    SnapshotRequest(ChunkRequest),
    /// A chunk of a snapshot.
    SnapshotChunk(Chunk),
    /// A client asks for a chunk of a backup. A request for no bytes frees the snapshot.
    BackupRequest(ChunkRequest),
    /// A chunk of a backup.
    BackupChunk(Chunk),
    /// The cluster continues in a later timeline than that of the receiver.
    Superseded {
        /// The process for which the notice is meant. A later process at the same address ignores the notice.
        to: InstanceId,
        /// The configuration of the sender.
        configuration: Box<Configuration>,
    },
    /// A client asks which updates the cluster has lost.
    LossesRequest,
    /// The updates that the cluster has lost.
    Losses(Losses),
    /// An operator or a new replica asks a member for a reconfiguration.
    ConfigurationRequest(ConfigurationRequest),
    /// The reply of the member.
    ConfigurationReply(ConfigurationReply),
    /// The receiver has been removed from the cluster.
    Removed {
        /// The process for which the notice is meant. A later process at the same address ignores the notice.
        to: InstanceId,
        /// The number of members in the configuration of the sender.
        members: u16,
        /// The sequence number up to which the cluster has kept the receiver's records.
        kept: u64,
        /// The number of reconfiguration commands that the sender's configuration reflects.
        changes: u64,
    },
    /// The receiver is not accepted as the replica that it claims to be.
    Rejected {
        /// The process that is not accepted. A later process at the same address ignores the rejection.
        to: InstanceId,
        /// The reason.
        reason: Rejection,
        /// The address of the process that is accepted, if it was heard.
        other: Option<SocketAddr>,
    },
    /// The reply to a heartbeat, with the state that the sender expects the receiver to have.
    HeartbeatReply(PeerReport),
    /// A subscriber asks for its next notification.
    Poll(Poll),
    /// The reply to a poll.
    PollReply {
        /// The poll.
        id: RequestId,
        /// The encoded notification or error.
        #[serde(with = "serde_bytes")]
        result: Vec<u8>,
    },

    /// The receiver must shut down, because its key is revoked.
    KeyRevoked {
        /// The process that must shut down. A later process at the same address ignores the notice, because
        /// it may be a member that still has to hand over its updates.
        to: InstanceId,
        /// The key with which that process has authenticated.
        key: KeyId,
    },
    /// One hop of a status request that a member relays to a peer, or of its reply.
    Relay(Relay),
    /// The last packet of a member that stops cleanly.
    Stopped,
    /// The cause for which the sender refuses or declines this request or poll in its next packet.
    Explanation(RequestId, Explanation),
    /// A client asks a replica to capture its value for an export, or reads from that capture.
    ExportRequest(ExportRequest),
    /// The reply to such a request, unless it is answered or refused like a query.
    ExportReply {
        /// The request.
        id: RequestId,
        /// Whether the replica has the capture.
        state: CaptureState,
    },
    /// A member asks a peer whose clock differs from its own whether that clock is good.
    ClockRequest {
        /// The sender's monotonic time, which the reply echoes.
        sent_at: Duration,
    },
    /// The reply to such a request.
    ClockReply {
        /// The sender's clock.
        reading: ClockReading,
        /// Whether a majority has confirmed that clock, and nothing has put it in doubt since.
        is_good: bool,
    },
    // The wire format grows by new variants here, because programs drop a packet that they do not know.
    //
    // `outline.rs` encodes the variants with data of the service. The skipped variants must be the last ones,
    // because serde counts them when it writes, but not when it reads.
    /// A message of the protocol.
    #[serde(skip)]
    Message(Message),
    /// A client's request that this replica cannot decode, because the client has another service version or
    /// schema.
    #[serde(skip)]
    OtherVersion {
        /// The request.
        id: RequestId,
        /// The types of the client.
        types: ServiceTypes,
    },
    /// The answer of a member to a read replica.
    #[serde(skip)]
    ReadReplicaAnswer(Box<ReadReplicaAnswer>),
}

/// A peer's reply to a heartbeat. The receiver uses it to check that it has not lost state, and to learn
/// about members that it cannot reach itself.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PeerReport {
    /// The receiver has lost data if it lacks any of these updates.
    pub replica_ts: Timestamp,
    /// The updates that the peer has applied. A receiver that has just started must catch up with them.
    pub value_ts: Timestamp,
    /// For each origin, the last record that both replicas have, and the digest of all records up to it.
    pub digests: Vec<(RecordKey, u64)>,
    /// The consensus promises and votes that the receiver has sent to the peer.
    pub promises: Promises,
    /// Whether the peer has contact with a quorum, so that it could lead consensus on the receiver's behalf.
    pub has_quorum: bool,
    /// The addresses from which the peer hears members, where these differ from its configuration.
    pub moved: Vec<SocketAddr>,
    /// For each member that does not answer the peer, the last record of this member that the peer has.
    pub overdue: Vec<RecordKey>,
    /// The peer's own clock, if the report answers a heartbeat.
    pub clock: Option<ClockReading>,
}

/// The time of day at which a peer has answered a heartbeat or a request for its clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClockReading {
    /// The `sent_at` of the request, which shows how old the reading can be.
    pub asked_at: Duration,
    /// The time of day, in milliseconds since 1970.
    pub time_ms: u64,
}

/// The updates that a cluster has lost in a restore or with a removed member, as far as one replica knows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// The present timeline, and what it has kept of earlier ones.
    pub timelines: Timelines,
    /// The ranges of sequence numbers that the cluster has skipped, because lost updates may have used them.
    pub gaps: Vec<Gap>,
    /// The replica's record count for each timestamp entry. `gaps` is complete up to these counts.
    pub known: Vec<u64>,
}
