//! The messages of a subscription over the network. `replica/subscriptions/polls.rs` and
//! `client/subscription.rs` exchange them.
//!
//! A *poll* asks for the next notification after a *cursor*, which says which updates the subscriber has
//! seen. Only the subscriber stores its cursor, so lost messages, duplicates and replica crashes cannot make
//! it miss an update or see one twice.
//!
//! A subscriber can keep a *local copy* of the data that it watches. If that data is large, it arrives in
//! several *pages*, one in each notification.

use crate::wire::{CursorProof, ResumePoint};
use chinwag_proto::{
    Refusal,
    causal::{RequestId, Timestamp},
    membership::ClusterSecret,
    service::ServiceTypes,
};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long a replica holds a poll while it has nothing to report. After that time it replies with the
/// current cursor, which also serves as a heartbeat.
pub const POLL_HELD_FOR: Duration = Duration::from_secs(1);

/// Maximum size of the encoded query in a poll, in bytes, because a replica holds thousands of polls.
pub const POLL_QUERY_BYTES_MAX: usize = 900;

/// The point from which the replica computes a subscriber's next notification.
#[derive(Clone, Debug)]
pub(crate) enum Cursor {
    /// The subscriber is new, and its first answer must reflect these updates.
    Session(Timestamp),
    /// The subscriber has received all updates up to this cursor.
    ResumePoint(ResumePoint),
}

/// A request for the next notification.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Poll {
    /// The identifier, which all retries of this request share.
    pub id: RequestId,
    /// The types in which the subscriber writes the query and reads the notification.
    pub types: ServiceTypes,
    /// The timestamp of the cursor, or of the session before the first notification.
    pub ts: Timestamp,
    /// The digest of the answer in the cursor. `None` before the first notification.
    pub answer: Option<u64>,
    /// The evidence that the cluster has issued the cursor.
    pub proof: CursorProof,
    /// The encoded query.
    #[serde(with = "serde_bytes")]
    pub query: Vec<u8>,
    /// The key at which the subscriber's local copy ends, if further pages follow. `outline.rs` encodes it
    /// separately, because a long key would exceed the size limit for the other fields.
    #[serde(skip)]
    pub last_key: Option<String>,
}

/// The beginning of the reply to a poll, which clients of every version of a service can read.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum PollResult {
    /// The notification follows, in the encoding of the service.
    Served,
    /// No notification follows.
    Failed(PollError),
    /// The notification follows, from a replica without contact to a quorum.
    ServedInIsolation,
}

/// The reason why a replica sends no notification.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum PollError {
    /// The replica refuses the poll.
    Refused(Refusal),
    /// The answer does not fit into a message.
    AnswerTooLarge {
        /// The size of the answer, in bytes.
        bytes: u64,
    },
}

impl Poll {
    /// Returns whether the cluster with this secret has issued the cursor, if the poll has one.
    pub(crate) fn is_issued_with(&self, secret: Option<ClusterSecret>) -> bool {
        match self.start() {
            Cursor::Session(_) => true,
            Cursor::ResumePoint(point) => point.is_issued_with(secret, self.proof),
        }
    }

    /// Returns the point from which the subscriber wants its next notification.
    pub(crate) fn start(&self) -> Cursor {
        let ts = self.ts.clone();
        match self.answer {
            None => Cursor::Session(ts),
            Some(answer) => {
                Cursor::ResumePoint(ResumePoint { ts, answer, last_key: self.last_key.clone() })
            }
        }
    }
}
