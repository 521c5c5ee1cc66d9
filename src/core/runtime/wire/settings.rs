//! The settings with which a party encodes datagrams. `datagram.rs` has the encoding itself.

use crate::{
    ClusterSecret, Group,
    runtime::{ClusterId, Mark},
};

/// The longest datagram that is sent or accepted: fits every path without fragmentation.
pub const DATAGRAM_BYTES_MAX: usize = 1_200;

/// Writes and reads the datagrams of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Codec {
    /// The identifier of the cluster.
    pub cluster: ClusterId,
    /// The size of the cluster.
    pub group: Group,
    /// The version of the service that answers are written for. `None`: that of the service itself.
    pub(in crate::runtime) service_version: Option<u32>,
    /// The fingerprint of the sender's types. Zero: it is not known, or the sender does not use the types.
    pub(in crate::runtime) types: u32,
    /// Records that one datagram of gossip carries at most.
    pub(in crate::runtime) records_max: usize,
    /// The size of the largest value, from which the limits of requests and answers follow.
    pub(in crate::runtime) value_bytes_max: usize,
    /// The sender's data directory and process, at the end of datagrams between replicas.
    pub(in crate::runtime) mark: Mark,
    /// The secret that a replica adds to its replies, and with which it signs positions.
    pub(in crate::runtime) secret: Option<ClusterSecret>,
    /// The random identity of the cluster, which a client adds to requests with dependencies.
    pub(in crate::runtime) identity: Option<[u8; 8]>,
}
