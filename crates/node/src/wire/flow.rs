//! The fields with which two replicas control the flow of records between them. The protocol never sees them,
//! and `replica/peers/replication.rs` explains their use.

use chinwag_proto::causal::{ReplicaId, Timestamp};
use serde::{Deserialize, Serialize};

/// The flow control fields that a replica attaches to its gossip, its pulls (requests for gossip) and its
/// heartbeat replies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flow {
    /// The sequence number of this gossip message. It counts from 1 for each receiver, and restarts with the
    /// sender's process. It is zero in messages other than gossip.
    pub number: u64,
    /// The number of the last gossip that has arrived from the receiver, whether it was accepted or not.
    pub seen: u64,
    /// The records that the sender of these fields has, after handling the gossip numbered `seen`.
    pub replica_ts: Timestamp,
    /// The origins whose records the sender wants from the receiver.
    pub wanted: Origins,
    /// How long the sender expects a sync of its disk to take, in milliseconds.
    pub sync_ms: u16,
}

/// A bit set of record origins. An origin is a member, or the sequencer, which is the virtual origin of
/// ordered records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origins(u32);

impl Origins {
    /// Returns whether the set contains this origin.
    pub fn contains(self, origin: ReplicaId) -> bool {
        self.0 & bit(origin) != 0
    }
}

impl FromIterator<ReplicaId> for Origins {
    fn from_iter<I: IntoIterator<Item = ReplicaId>>(origins: I) -> Self {
        Self(origins.into_iter().fold(0, |all, origin| all | bit(origin)))
    }
}

/// Returns the bit for an origin. The id of a read replica is out of range and yields no bit, which is right
/// because it never creates records.
fn bit(origin: ReplicaId) -> u32 {
    if origin == ReplicaId::SEQUENCER { 1 } else { 2_u32.unbounded_shl(origin.0.into()) }
}
