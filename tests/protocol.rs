//! The corner cases of gossip (`docs/corner-cases.md`), and the required behaviour in each of them.
//!
//! Other tests cover the order of execution (`tests/seed/vectors.rs`), the order of timestamps
//! (`tests/timestamps.rs`) and ordered updates (`crates/simulator/tests/votes.rs`). Races within a replica and
//! updates that read cannot occur, because a handler is one step and an update returns nothing.
//! `Cluster::assert_converged` checks that idle replicas are equal.

#[path = "protocol/collection.rs"]
mod collection;
#[path = "protocol/duplicates.rs"]
mod duplicates;
#[path = "protocol/gossip.rs"]
mod gossip;
#[path = "protocol/leading.rs"]
mod leading;
#[path = "protocol/limits.rs"]
mod limits;
#[path = "protocol/messages.rs"]
mod messages;
#[path = "protocol/replacing.rs"]
mod replacing;
#[path = "protocol/restoring.rs"]
mod restoring;
#[path = "protocol/subscribers.rs"]
mod subscribers;
