//! The statements of the literature on the gossip architecture. Row numbers refer to `docs/protocol.md`.
//!
//! [`ABSENT`] lists the rows that this version does not implement. Where chinwag differs from the source, the
//! test says `Deviates:`.

use crate::common;

#[path = "seed/agreement.rs"]
mod agreement; // rows 22 to 44, and 47 to 50
#[path = "seed/cost.rs"]
mod cost; // rows 45 and 46
#[path = "seed/requests.rs"]
mod requests; // rows 1 to 21
#[path = "seed/vectors.rs"]
mod vectors; // worked examples

/// Statements of the source that this version does not implement.
const ABSENT: [(u32, &str); 3] = [
    (12, "forced updates: one total order among all of them"),
    (13, "immediate updates: one total order with respect to all updates"),
    (50, "its second half, reconfiguration: the group is fixed. Crash recovery is here"),
];

/// Rows 12, 13 and half of 50.
#[test]
fn only_causal_order_is_offered_and_the_group_is_fixed() {
    use chinwag::{Group, Request};
    assert_eq!(ABSENT.map(|(row, _)| row), [12, 13, 50]);

    // The match has no `_`, so the compiler requires a change here when a stronger kind of request is added.
    let request: Request<common::Transcript> = Request::Query(());
    match request {
        Request::Update(_) | Request::Independent(_) | Request::Query(_) | Request::Tell { .. } => {
        }
    }
    let Group { writable, replicas, .. } = Group::of(3);
    assert_eq!((writable, replicas), (3, 3));

    // Different replicas can apply concurrent updates in different orders.
    let mut cluster = common::Cluster::of(2);
    let [ann, bob] = [0, 1].map(|n| cluster.client(common::rm(n)));
    cluster.post(ann, "a");
    cluster.post(bob, "b");
    cluster.settle();
    assert_eq!(cluster.ran(common::rm(0)), ["a", "b"]);
    assert_eq!(cluster.ran(common::rm(1)), ["b", "a"]);
}
