//! The header of a message. With it, the receiver checks that the timestamps in the payload count the same
//! updates as its own, and controls the flow of gossip. The protocol sees only the sender.

use super::{ClusterId, Flow, payload::Kind};
use chinwag_proto::{
    ClusterSecret, MemberEpoch, Period, ReplicaId, Sender, ServiceTypes, Timeline, Timestamp,
};
use serde::{Deserialize, Serialize};

/// The beginning of each message. It has no wire version, because a connection agrees on that once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// The kind comes first, so that the transport can read it alone.
    pub kind: Kind,
    /// Whether this copy of an update asks for a [`Check`](chinwag_proto::Check). It comes second, for
    /// [`Header::set_checked`].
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
    /// With the `identity` of a replica: the peer for which the message is meant, if it is for one.
    pub receiver: Option<ReplicaId>,
    /// In a reply: the secret of the replica's cluster.
    pub secret: Option<ClusterSecret>,
    /// The timeline in which the timestamps of the sender count.
    pub timeline: Timeline,
    /// From a replica: the epoch of its group, by which a client sees that the members have changed.
    pub epoch: u64,
    /// From a member: the number of earlier members with its entry.
    pub generation: u32,
    /// From a replica: the period around which it records updates.
    pub period: Period,
    /// In gossip: digests of the sender's records. `src/digests.rs` selects the records.
    pub digests: Vec<u64>,
    /// Between replicas: the state of the flow of records.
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

    /// Returns the sender's claim to be a member.
    pub fn member_epoch(&self) -> MemberEpoch {
        MemberEpoch { timeline: self.timeline, epoch: self.epoch, generation: self.generation }
    }
}

/// The sender of a message between replicas. Zeros: the replica has no data directory, as in simulations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct InstanceId {
    /// A random number of the data directory, drawn when it was made. A copy has the same.
    pub directory: u32,
    /// A random number of the process. The chance that two processes have the same one is 1 in 65,536.
    pub process: u16,
}
