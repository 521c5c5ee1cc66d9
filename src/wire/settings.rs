//! The settings with which a party encodes datagrams. `datagram.rs` has the encoding itself.

use crate::{
    protocol::{ClusterSecret, Membership},
    wire::{ClusterId, InstanceId},
};

/// The longest datagram that is sent or accepted: fits every path without fragmentation.
pub const DATAGRAM_BYTES_MAX: usize = 1_200;

/// Writes and reads the datagrams of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Codec {
    /// The identifier of the cluster.
    pub cluster: ClusterId,
    /// The size of the cluster.
    pub membership: Membership,
    /// The version of the service that answers are written for. `None`: that of the service itself.
    pub(crate) service_version: Option<u32>,
    /// The fingerprint of the sender's types. Zero: it is not known, or the sender does not use the types.
    pub(crate) types: u32,
    /// Records that one datagram of gossip carries at most.
    pub(crate) records_max: usize,
    /// The size of the largest value, from which the limits of requests and answers follow.
    pub(crate) value_bytes_max: usize,
    /// The sender's data directory and process, at the end of datagrams between replicas.
    pub(crate) instance: InstanceId,
    /// The secret that a replica adds to its replies, and with which it signs positions.
    pub(crate) secret: Option<ClusterSecret>,
    /// The random identity of the cluster, which a client adds to requests with dependencies.
    pub(crate) identity: Option<[u8; 8]>,
}
