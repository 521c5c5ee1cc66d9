//! The parts that several tests share.
#![allow(dead_code, reason = "each test file uses its part")]

use chinwag_proto::causal::ReplicaId;

pub mod packets;

/// Returns the identifier of replica `n`.
pub fn rm(n: u16) -> ReplicaId {
    ReplicaId(n)
}
