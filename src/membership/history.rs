//! The data by which a replica detects that a peer belongs to another cluster, or has a diverging history.
//!
//! Only the server code in `chinwag-node` reads and changes this data. The protocol's handlers never do.

use crate::{
    causal::{RecordKey, ReplicaId},
    storage::Table,
};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    hash::{Hash, Hasher},
};

/// The random identity that a cluster gets at its creation, and the key that signs its session tokens.
///
/// Replicas give the secret to each client that has a client key, but never to clients of the HTTP API.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterSecret {
    /// The public part, which session tokens and requests contain.
    pub identity: [u8; 8],
    /// The private part, which authenticates session tokens.
    pub key: [u8; 16],
}

impl ClusterSecret {
    /// Creates a secret from random bytes.
    pub fn new(random: [u8; 24]) -> Self {
        let mut secret = Self::default();
        secret.identity.copy_from_slice(&random[..8]);
        secret.key.copy_from_slice(&random[8..]);
        secret
    }
}

/// Prints only the public part.
impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.identity))
    }
}

/// The identity of a replica's cluster, and the digests of the replica's records.
///
/// The history is stored in the durable state, so that every checkpoint, snapshot, backup and migration keeps
/// it. All histories compare as equal, because they are not part of the protocol's state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterHistory {
    /// `None` in a read replica before its first snapshot.
    pub secret: Option<ClusterSecret>,
    /// For each origin, the digest of all its received records (see `digests.rs`). Index 0 is for ordered
    /// updates, and a missing element counts as zero.
    pub digests: Vec<u64>,
    /// For each record that is not discarded, the digest of all earlier records of its origin.
    pub earlier_digests: Table<RecordKey, u64>,
    /// The members that agreed on a different value, if an audit (`node/audit.rs`) found this replica in the
    /// minority. Otherwise empty.
    pub outvoted_by: Vec<ReplicaId>,
}

impl PartialEq for ClusterHistory {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ClusterHistory {}

impl Hash for ClusterHistory {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}
