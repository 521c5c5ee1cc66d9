//! The statements of the literature on the gossip architecture, numbered as in
//! `docs/learn/textbook-to-code.md`.
//!
//! Forced and immediate updates are tested in `tools/simulator/tests/ordered.rs`, and reconfiguration in
//! `tests/corner_cases/reconfiguration.rs`.

use crate::common::{self, ClusterExt};

mod agreement; // statements 22 to 44, and 48 to 50; `tools/simulator/tests/read_replicas.rs` has 47
mod cost; // statements 45 and 46
mod requests; // statements 1 to 21
mod vectors; // worked examples

#[test]
fn replicas_can_apply_concurrent_causal_updates_in_different_orders() {
    let mut cluster = common::Cluster::with_replicas(2);
    let [ann, bob] = [0, 1].map(|n| cluster.client(common::rm(n)));

    cluster.post(ann, "a");
    cluster.post(bob, "b");
    cluster.settle();

    assert_eq!(cluster.applied(common::rm(0)), ["a", "b"]);
    assert_eq!(cluster.applied(common::rm(1)), ["b", "a"]);
}
