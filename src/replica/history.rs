//! The evidence that tells a replica from one of another cluster, or from one with another history.
//!
//! No handler reads or changes this evidence. The host in `chinwag-node` does.

use crate::{RecordKey, ReplicaId, Table};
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
    /// The public part, which tokens and requests contain.
    pub identity: [u8; 8],
    /// The private part, which authenticates tokens.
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

/// The cluster of a replica and the digests of its records.
///
/// A replica contains its lineage, so that every checkpoint, copy, backup and migration keeps it. All
/// lineages compare as equal, because they are no part of the protocol's state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct ClusterHistory {
    /// `None` in a reader before its first copy.
    pub secret: Option<ClusterSecret>,
    /// The digest of all received records of each origin, with ordered updates first. Zero if it is missing.
    pub digests: Vec<u64>,
    /// For each record that is not discarded, the digest of all earlier records of its origin.
    pub earlier_digests: Table<RecordKey, u64>,
    /// The majority that an audit has found to agree on another value than this one. Otherwise empty.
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
