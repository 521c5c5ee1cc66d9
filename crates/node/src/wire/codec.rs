//! The settings with which a party encodes messages. `encoding.rs` has the encoding itself.

use crate::{
    protocol::ServiceTable,
    wire::{ClusterId, InstanceId, Schema, VALUE_BYTES_DEFAULT},
};
use chinwag_proto::{ClusterSecret, MemberEpoch, Membership, Period, Timeline};

/// Writes and reads the messages of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Codec {
    /// The identifier of the cluster.
    pub cluster: ClusterId,
    /// The service whose operations, queries and answers the messages have.
    pub service: &'static ServiceTable,
    /// The members as far as they are known. Decoded timestamps have at least their entries.
    pub membership: Membership,
    /// The number of members that the configuration lists.
    pub(crate) listed_members: u16,
    /// The epoch and the generation that a replica adds to its messages.
    pub(crate) member_epoch: MemberEpoch,
    /// The period that a replica adds to its messages.
    pub(crate) period: Period,
    /// Whether the members of a replica have never changed, although it can have group records.
    pub(crate) is_group_unchanged: bool,
    /// The version of the service that answers are written for. `None`: that of the service itself.
    pub(crate) service_version: Option<u32>,
    /// The fingerprint of the sender's types. Zero: it is not known, or the sender does not use the types.
    pub(crate) types: u32,
    /// Records that one fragment of gossip carries at most.
    pub(crate) records_max: usize,
    /// The size of the largest value, from which the limits of requests and answers follow.
    pub(crate) value_bytes_max: usize,
    /// The sender's data directory and process, for messages between replicas.
    pub(crate) instance: InstanceId,
    /// The secret that a replica adds to its replies, and with which it signs positions.
    pub(crate) secret: Option<ClusterSecret>,
    /// The timeline in which the timestamps of the sender count.
    pub(crate) timeline: Timeline,
    /// The random identity of the cluster, which a client adds to requests with dependencies.
    pub(crate) identity: Option<[u8; 8]>,
}

/// The version of the wire format. The two ends of a connection agree on it in their handshake (ALPN).
pub const WIRE_VERSION: u8 = 18;

impl Codec {
    /// Reads and writes the messages of a cluster.
    pub const fn new(
        cluster: ClusterId,
        membership: Membership,
        service: &'static ServiceTable,
    ) -> Self {
        let records_max = chinwag_proto::STEP_RECORDS_MAX;
        let instance = InstanceId { directory: 0, process: 0 };
        let value_bytes_max = VALUE_BYTES_DEFAULT;
        Self {
            cluster,
            service,
            membership,
            listed_members: membership.replicas,
            member_epoch: MemberEpoch { timeline: Timeline::FIRST, epoch: 0, generation: 0 },
            period: 0,
            is_group_unchanged: false,
            value_bytes_max,
            service_version: None,
            types: 0,
            records_max,
            instance,
            secret: None,
            timeline: Timeline::FIRST,
            identity: None,
        }
    }

    /// Marks messages with the types of the service, so that replicas with other types refuse them.
    pub fn with_types(self) -> Self {
        Self { types: Schema::of_table(self.service).types().fingerprint, ..self }
    }

    /// Limits the number of records in each fragment of gossip, for tests.
    pub fn with_records_max(self, records_max: usize) -> Self {
        Self { records_max: records_max.max(1), ..self }
    }

    /// Writes answers for a client that uses this version of the service.
    pub fn for_service_version(self, version: u32) -> Self {
        Self { service_version: Some(version), ..self }
    }

    /// The version of the service in answers that are written.
    pub(crate) fn written(&self) -> u32 {
        self.service_version.unwrap_or(self.service.version)
    }
}
