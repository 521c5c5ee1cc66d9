//! The header of a message. The receiver uses it to check that the timestamps in the payload refer to the
//! same history as its own, and for flow control. The protocol sees only the sender.
//!
//! The header carries several counters. The *timeline* changes with each restore from a backup, and the
//! *epoch* with each cluster configuration. A member's *generation* counts the earlier owners of its
//! timestamp entry. A *period* is a span of time that each update names, so that replicas can forget the
//! request identifiers of old periods.

use super::{ClusterId, Flow, payload::Kind};
use chinwag_proto::{
    Sender,
    causal::{ReplicaId, Timestamp},
    membership::{ClusterSecret, MemberEpoch, Period, Timeline},
    service::ServiceTypes,
};
use serde::{Deserialize, Serialize};

/// The beginning of each message. It has no wire version, because a connection agrees on the version in its
/// handshake.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The kind comes first, so that the transport can read it alone.
    pub kind: Kind,
    /// Whether the update is *checked*: the replica refuses it if it would fail to replace a value that its
    /// client has not seen (see `client/requests/checked_updates.rs`). This must be the second byte, because
    /// [`Header::set_checked`] patches it in place.
    pub is_checked: bool,
    /// The hash of the names of the cluster and of its service.
    pub cluster: ClusterId,
    /// The replica or the client that has sent the message.
    pub sender: Sender,
    /// The version of the service in the payload. Only messages to replicas have a fingerprint.
    pub types: ServiceTypes,
    /// Between replicas: the data directory and the process of the sender.
    pub instance: InstanceId,
    /// In a request: the random identity of the cluster whose updates the session has seen. Between
    /// replicas: that of the sender's cluster.
    pub identity: Option<[u8; 8]>,
    /// Between replicas: the peer to which the message is addressed, if any. It is set only together with
    /// `identity`.
    pub receiver: Option<ReplicaId>,
    /// In a reply: the secret of the replica's cluster.
    pub secret: Option<ClusterSecret>,
    /// The timeline to which the sender's timestamps belong.
    pub timeline: Timeline,
    /// From a replica: the epoch of its configuration, by which a client sees that the members have changed.
    pub epoch: u64,
    /// From a member: the number of earlier members with its entry.
    pub generation: u32,
    /// From a replica: its current period. It accepts only updates whose period is close to this one.
    pub period: Period,
    /// In gossip: digests of the sender's records. `src/membership/digests.rs` selects the records.
    pub digests: Vec<u64>,
    /// Between replicas: the flow control fields.
    pub flow: Option<Flow>,
    /// In the reply to a causal update, and after a failed check: the value timestamp of the replica.
    pub value_ts: Option<Timestamp>,
}

impl Header {
    /// Sets [`Header::is_checked`] in an encoded message, so that all copies of an update share one encoding.
    pub fn set_checked(message: &mut [u8]) {
        if let [_kind, is_checked, ..] = message {
            *is_checked = 1;
        }
    }

    /// Returns whether the answer to a read replica comes from a member without contact to a quorum. Only
    /// such an answer has flow control fields, because the wire format has no field of its own for this.
    pub(crate) fn is_from_isolated_member(&self) -> bool {
        self.flow.is_some()
    }

    /// Returns the timeline, epoch and generation in which the sender claims to be a member.
    pub fn member_epoch(&self) -> MemberEpoch {
        MemberEpoch { timeline: self.timeline, epoch: self.epoch, generation: self.generation }
    }
}

/// Identifies the data directory and the process that sent a message between replicas. Both fields are zero
/// if the replica has no data directory, as in simulations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InstanceId {
    /// A random number drawn when the data directory was created. A copy of the directory has the same
    /// number.
    pub directory: u32,
    /// A random number of the process. The chance that two processes have the same one is 1 in 65,536.
    pub process: u16,
}
