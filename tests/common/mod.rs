//! A cluster in memory that runs the real handlers. The test plays the network.
//!
//! [`InvariantChecker`] checks every step, and each test adds its own assertions. There is no clock, so a
//! test fires the timers that it needs. `TestCluster` documents the methods that drive the cluster.

#![allow(dead_code, reason = "each test file uses its part")]

mod cluster;
mod invariant_checker;
mod records;
mod seeded_bug;
mod transcript;

pub use chinwag_models::test_cluster::{TestReplica, pairs};
pub use cluster::{Cluster, ClusterExt, Packet, Texts};
pub use invariant_checker::InvariantChecker;
pub use records::{DurableStateExt, OP_BYTES, keys, record_after};
pub use seeded_bug::variant;
pub use transcript::{Transcript, entries};

use chinwag_proto::causal::{ReplicaId, Timestamp};

/// Returns the identifier of replica `n`.
pub fn rm(n: u16) -> ReplicaId {
    ReplicaId(n)
}

/// Returns a timestamp with these entries.
pub fn ts<const N: usize>(entries: [u64; N]) -> Timestamp {
    entries.into_iter().collect()
}
