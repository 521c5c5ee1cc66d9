//! The state that a replica or client needs to encode and decode messages. Most of it goes into the message
//! header, and `header.rs` explains its terms. `encoding.rs` has the encoding itself.

use crate::{
    protocol::ServiceVTable,
    wire::{ClusterId, InstanceId, Schema, VALUE_BYTES_DEFAULT},
};
use chinwag_proto::{
    membership::{ClusterSecret, MemberEpoch, Membership, Period, Timeline},
    service::ServiceTypes,
};

/// Writes and reads the messages of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Codec {
    /// The identifier of the cluster.
    pub cluster: ClusterId,
    /// The service whose operations, queries and answers the messages carry.
    pub service: &'static ServiceVTable,
    /// The known members. Decoded timestamps are padded to have an entry for each of them.
    pub membership: Membership,
    /// The number of members that the config file lists.
    pub(crate) listed_members: u16,
    /// The epoch and the generation that a replica adds to its messages.
    pub(crate) member_epoch: MemberEpoch,
    /// The current deduplication period, which a replica adds to its messages.
    pub(crate) period: Period,
    /// Whether the cluster still has its original members, even if its configuration has changed in other
    /// ways.
    pub(crate) has_original_members: bool,
    /// The receiver's version of the service, or `None` for this program's own version.
    pub(crate) service_version: Option<u32>,
    /// The fingerprint of the service's types, or zero if the sender does not know or use them.
    pub(crate) types: u32,
    /// Maximum number of records in one fragment of gossip.
    pub(crate) records_max: usize,
    /// The size of the largest value, from which the limits of requests and answers follow.
    pub(crate) value_bytes_max: usize,
    /// The sender's data directory and process, for messages between replicas.
    pub(crate) instance: InstanceId,
    /// The secret that a replica adds to its replies, and with which it signs cursors.
    pub(crate) secret: Option<ClusterSecret>,
    /// The timeline to which the sender's timestamps belong. Each restore from a backup begins a new one.
    pub(crate) timeline: Timeline,
    /// The random identity of the cluster, which a client adds to requests with dependencies.
    pub(crate) identity: Option<[u8; 8]>,
}

impl Codec {
    /// Creates a codec for a cluster, with the default limits and without a secret.
    pub const fn new(
        cluster: ClusterId,
        membership: Membership,
        service: &'static ServiceVTable,
    ) -> Self {
        let records_max = chinwag_proto::node::STEP_RECORDS_MAX;
        let instance = InstanceId { directory: 0, process: 0 };
        let value_bytes_max = VALUE_BYTES_DEFAULT;

        Self {
            cluster,
            service,
            membership,
            listed_members: membership.replicas,
            member_epoch: MemberEpoch { timeline: Timeline::FIRST, epoch: 0, generation: 0 },
            period: 0,
            has_original_members: false,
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

    /// Adds the fingerprint of the service's schema (see `schema.rs`) to each message for a replica, so that
    /// replicas with other types refuse them.
    pub fn with_types(self) -> Self {
        Self { types: Schema::from_vtable(self.service).types().fingerprint, ..self }
    }

    /// Limits the number of records in each fragment of gossip, for tests.
    pub fn with_records_max(self, records_max: usize) -> Self {
        Self { records_max: records_max.max(1), ..self }
    }

    /// Writes operations and answers for a receiver that has this version of the service.
    pub fn for_service_version(self, version: u32) -> Self {
        Self { service_version: Some(version), ..self }
    }

    /// Returns the receiver's version of the service.
    pub(crate) fn receiver_version(&self) -> u32 {
        self.service_version.unwrap_or(self.service.version)
    }

    /// Returns whether the receiver has an earlier version, to which this one has only added.
    pub(crate) fn extends_receiver(&self) -> bool {
        (self.service.compatible_since..self.service.version).contains(&self.receiver_version())
    }

    /// Returns the types that a header names for the operations in its message.
    ///
    /// A receiver refuses all operations of a later version, because it cannot know what they mean. Only we
    /// know that they mean the same as in its own, so we name that version. This is safe, because the
    /// receiver drops a message with a variant or a field that it lacks.
    pub(crate) fn named_types(&self) -> ServiceTypes {
        if self.extends_receiver() {
            ServiceTypes { version: self.receiver_version(), fingerprint: 0 }
        } else {
            ServiceTypes { version: self.service.version, fingerprint: self.types }
        }
    }
}
