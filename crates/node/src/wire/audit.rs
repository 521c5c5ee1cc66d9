//! The packets with which replicas compare digests of their values, to detect divergence. `replica/audit`
//! handles them.
//!
//! Values can be compared only at equal timestamps. So each replica is first asked to *capture* its value,
//! and then for the digest of that value after advancing it to a common timestamp.
//!
//! A replica's *value* is the state of its service. A *round* is a number that pairs a reply with its
//! request.

use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    service::ServiceTypes,
};
use chinwag_service::dynamic::ValueDigest;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The reply of a replica to a request for the digest of its value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ValueReport {
    /// The types of the replica's service. Only digests of equal types can be compared.
    pub types: ServiceTypes,
    /// The updates that the replica has applied by now.
    pub value_ts: Timestamp,
    /// The digest of the value at the requested timestamp, which can be older than `value_ts`.
    pub digest: Result<ValueDigest, NoDigest>,
}

/// Why a replica gives no digest of its value.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum NoDigest {
    /// The request named no timestamp, so the replica has captured its value. It can now compute a digest at
    /// any timestamp that covers the reported value timestamp.
    Captured,
    /// The replica has computed another digest too recently.
    RateLimited,
    /// The replica waits for its snapshot, or for the start of a restored cluster.
    Starting,
    /// [`Service::comparable`](chinwag_proto::service::Service::comparable) returns `None`.
    OptedOut,
    /// The service has panicked, or its value cannot be encoded. The text has at most
    /// [`DATA_PROBLEM_BYTES_MAX`](super::DATA_PROBLEM_BYTES_MAX) bytes.
    Failed(String),
    /// The replica is still computing this digest, and keeps the result for the next request.
    Running,
    /// The replica has not applied all updates up to the requested timestamp yet.
    Behind,
    /// The replica has no captured value from which it can reach the requested timestamp.
    NoCapture,
}

/// The reason in words, after "not compared:".
impl fmt::Display for NoDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Captured | Self::Running => "no answer",
            Self::RateLimited => "replicas limit how often they compute a digest. Try again later",
            Self::Starting => "still starting",
            Self::OptedOut => "the service opts out in `Service::comparable`",
            Self::Failed(reason) => return write!(f, "the digest failed: {reason}"),
            Self::Behind => "the updates of the other replicas were not applied there in time",
            Self::NoCapture => {
                "a restart, a snapshot transfer, another comparison or too many updates have \
                 interrupted it. Try again"
            }
        })
    }
}

/// A message between members about an audit: a regular comparison of their values.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum AuditMessage {
    /// A [`Packet::ValueRequest`](super::Packet::ValueRequest) of a member, with its round and its timestamp.
    Request(u32, Option<Timestamp>),
    /// The reply, with the round number of its request.
    Report(u32, ValueReport),
    /// The digests of the members that have the same types as the receiver, all at one timestamp.
    Outcome(Vec<(ReplicaId, ValueDigest)>),
}
