//! Limits on the data that a replica or client keeps or sends at a time. They are fields of [`Limits`], so
//! that a small model can lower them far enough to reach them.
//!
//! An update or query is *blocked* while it waits for missing dependencies. A *pull* is a replica's request
//! for the records that it lacks, and a *step* is one call of a handler.

use crate::ordered::{BARRIER_TRIES_MAX, ORDERED_BATCH_BYTES_MAX, ORDERED_BATCH_MAX};

/// Maximum number of independent updates that are sent and not yet answered.
pub const IN_FLIGHT_MAX: usize = 64;

/// Maximum number of blocked updates at one replica. Further updates that would be blocked are refused.
/// Gossip is not refused, because another replica has accepted its records.
pub const PENDING_UPDATES_MAX: usize = 10_000;

/// Maximum number of blocked queries at one replica. Further queries that would be blocked are refused.
pub const WAITING_QUERIES_MAX: usize = 10_000;

/// Maximum number of records in a gossip message. The others follow when the peer has acknowledged these, or
/// asks for more.
///
/// Without this limit, a long log would make each message expensive, even if most records do not fit into it.
pub const GOSSIP_LOG_MAX: usize = 16_384;

/// Maximum number of records in the answer to a pull. The peer then asks for the next ones.
pub const GOSSIP_ANSWER_MAX: usize = GOSSIP_LOG_MAX;

/// Maximum size of the operations in a gossip message, in bytes. The last record can exceed it.
const GOSSIP_BYTES_MAX: usize = 16 << 20;

/// Maximum number of records in the reply to a read replica, and the size of their operations in bytes.
const READ_REPLICA_RECORDS_MAX: usize = 8_192;
const READ_REPLICA_BYTES_MAX: usize = 4 << 20;

/// A peer that lacks more than this many records gets gossip only from the timer or when it pulls. Otherwise,
/// each full batch of updates would read the backlog of an absent peer from disk. The same holds for a peer
/// that lacks several records with more than about [`BACKLOG_OP_BYTES_MIN`] in total.
const BATCH_LAG_MAX: u64 = 1_024;

/// A log with more than this many records counts as a backlog. A server sends and discards a backlog in steps
/// of [`STEP_RECORDS_MAX`] records.
pub const BACKLOG_RECORDS_MIN: usize = 4_096;

/// A server also sends a log as a backlog if its operations have more than this many bytes. Each gossip
/// message would otherwise read all of them from disk, even those that are already on their way.
pub const BACKLOG_OP_BYTES_MIN: usize = 1 << 20;

/// Maximum number of records of a backlog that one step handles. Each can cost a read from disk, and a query
/// waits for the step in progress.
pub const STEP_RECORDS_MAX: usize = 128;

/// Maximum number of records that one step discards, and the size of their operations in bytes.
const DISCARD_RECORDS_MAX: u64 = 2_048;
const DISCARD_BYTES_MAX: usize = 8 << 20;

/// The limits of a replica or client. Each field is a maximum. Production uses [`Limits::STANDARD`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Independent updates that a client has in progress concurrently.
    pub in_flight: usize,
    /// Updates that wait for missing dependencies. Gossip may bring more.
    pub pending_updates: usize,
    /// Queries that wait until the value contains all updates that their client has seen.
    pub waiting_queries: usize,
    /// Records in one message of gossip, before it is cut into fragments.
    pub gossip_records: usize,
    /// Records in the answer to one [`Message::Pull`](crate::Message::Pull).
    pub answer_records: usize,
    /// Bytes of the operations in gossip, or in the answer to a pull. The last record can exceed them.
    pub gossip_bytes: usize,
    /// Records in the reply to a read replica's poll.
    pub read_replica_records: usize,
    /// Bytes of the operations in the reply to a read replica's poll. The last record can exceed them.
    pub read_replica_bytes: usize,
    /// Records that a peer may lack and still get gossip with each full batch.
    pub batch_lag: u64,
    /// Records that one step discards. The following steps discard the others.
    pub discard_records: u64,
    /// Bytes of the operations that one step discards. The last record can exceed them.
    pub discard_bytes: usize,
    /// Ordered updates in one consensus proposal. Zero keeps the leader from starting a new proposal.
    pub ordered_batch: usize,
    /// Bytes in a proposal with several updates.
    pub ordered_batch_bytes: usize,
    /// Attempts to get all members to raise their [barriers](crate::ordered::AcceptorState::barrier) for an
    /// [immediate](crate::service::Order::Immediate) update, before the leader refuses it.
    pub barrier_tries: u8,
}

impl Limits {
    /// The limits of deployed nodes.
    pub const STANDARD: Self = Self {
        in_flight: IN_FLIGHT_MAX,
        pending_updates: PENDING_UPDATES_MAX,
        waiting_queries: WAITING_QUERIES_MAX,
        gossip_records: GOSSIP_LOG_MAX,
        answer_records: GOSSIP_ANSWER_MAX,
        gossip_bytes: GOSSIP_BYTES_MAX,
        read_replica_records: READ_REPLICA_RECORDS_MAX,
        read_replica_bytes: READ_REPLICA_BYTES_MAX,
        batch_lag: BATCH_LAG_MAX,
        discard_records: DISCARD_RECORDS_MAX,
        discard_bytes: DISCARD_BYTES_MAX,
        ordered_batch: ORDERED_BATCH_MAX,
        ordered_batch_bytes: ORDERED_BATCH_BYTES_MAX,
        barrier_tries: BARRIER_TRIES_MAX,
    };
}
