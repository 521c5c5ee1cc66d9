//! The messages between a read replica and a member. `replica/read_replicas/` exchanges them.

use crate::protocol::ReadReplicaReply;
use chinwag_proto::{
    causal::{RecordKey, Timestamp},
    membership::{ClusterSecret, ReadReplicaProgress},
};
use serde::{Deserialize, Serialize};

/// The request of a read replica for its next records.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadReplicaPoll {
    /// The records and the configuration that the read replica already has.
    pub progress: ReadReplicaProgress,
    /// When the read replica wants the answer.
    pub pace: Pace,
}

/// When a member answers the poll of a read replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Pace {
    /// Immediately, and without records. The member then keeps its latest records for some time.
    Probe,
    /// Together with all other read replicas, at most once per gossip interval.
    Round,
    /// As soon as there is news, because a request waits or the read replica has a backlog.
    Urgent,
}

/// The answer to a [`ReadReplicaPoll`]. Read replicas with equal polls get equal answers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ReadReplicaAnswer {
    /// The replica timestamp from the poll, by which the read replica matches this answer to its request.
    pub asked: Timestamp,
    /// The secret of the member's cluster.
    pub secret: Option<ClusterSecret>,
    /// The records and the configuration that the member has.
    pub member: ReadReplicaProgress,
    /// For each origin, the last record of the member, and the digest of all records up to it.
    pub digests: Vec<(RecordKey, u64)>,
    /// The reply of the protocol. `None` for [`Pace::Probe`].
    // `outline.rs` encodes the reply apart from the other fields, because it has records.
    #[serde(skip)]
    pub reply: Option<ReadReplicaReply>,
}
