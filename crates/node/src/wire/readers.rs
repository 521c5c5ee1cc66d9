//! The messages between a reader and a member. `host/readers/` exchanges them.

use crate::protocol::ReaderReply;
use chinwag_proto::{ClusterSecret, ReaderProgress, RecordKey, Timestamp};
use serde::{Deserialize, Serialize};

/// The request of a reader for its next records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReaderPoll {
    /// How far the reader is.
    pub progress: ReaderProgress,
    /// When the reader wants the answer.
    pub pace: Pace,
}

/// When a member answers the poll of a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Pace {
    /// At once, and without records. The member then keeps its latest records for some time.
    Probe,
    /// Together with all other readers, at most once in an interval of gossip.
    Round,
    /// As soon as there is news, because a request waits or the reader has a backlog.
    Urgent,
}

/// The answer to a [`ReaderPoll`]. Readers with equal polls get equal answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReaderAnswer {
    /// The records of the reader according to its poll.
    pub asked: Timestamp,
    /// The secret of the member's cluster.
    pub secret: Option<ClusterSecret>,
    /// How far the member is.
    pub member: ReaderProgress,
    /// For each origin, the last record of the member, and the digest of all records up to it.
    pub digests: Vec<(RecordKey, u64)>,
    /// The reply of the protocol. `None` for a probe.
    // `outline.rs` encodes the reply apart from the other fields, because it has records.
    #[serde(skip)]
    pub reply: Option<ReaderReply>,
}
