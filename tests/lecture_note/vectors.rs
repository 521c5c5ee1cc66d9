//! Worked examples that check every timestamp.

use crate::common::*;
use chinwag_proto::membership::Membership;

/// A published exercise, whose RM1 to RM3 are our rm0 to rm2, and which writes `[0,1,0]` as 010. We correct
/// one error: after accepting u3, RM2 is at 010, not at 110.
#[test]
fn results_match_the_golden_vectors() {
    let mut cluster = Cluster::with_replicas(3);
    let [first, second, third, fourth] = [0, 0, 1, 2].map(|n| cluster.client(rm(n)));

    // u1 with prev 000 and u2 with prev 100, at RM1.
    assert_eq!(cluster.post(first, "u1"), ts([1, 0, 0]));
    cluster.tell(first, second, "u1 is out");
    cluster.tell(first, third, "u1 is out");
    cluster.deliver_all();
    assert_eq!(cluster.post(second, "u2"), ts([2, 0, 0]));
    assert_eq!(cluster.timestamps(rm(0)), (ts([2, 0, 0]), ts([2, 0, 0])));

    // u3 with prev 100 at RM2, where it is blocked.
    assert_eq!(cluster.post(third, "u3"), ts([1, 1, 0]));
    assert_eq!(cluster.timestamps(rm(1)), (ts([0, 1, 0]), ts([0, 0, 0])));

    // u4 with prev 200 at RM3, where it is blocked.
    cluster.tell(second, fourth, "u2 is out");
    cluster.deliver_where(|p| p.is("tell"));
    assert_eq!(cluster.post(fourth, "u4"), ts([2, 0, 1]));
    assert_eq!(cluster.timestamps(rm(2)), (ts([0, 0, 1]), ts([0, 0, 0])));

    // RM1 gossips to RM3, and then RM3 to RM2.
    cluster.gossip(rm(0), rm(2));
    assert_eq!(cluster.timestamps(rm(2)), (ts([2, 0, 1]), ts([2, 0, 1])));
    assert_eq!(cluster.applied(rm(2)), ["u1", "u2", "u4"]);
    cluster.gossip(rm(2), rm(1));
    assert_eq!(cluster.timestamps(rm(1)), (ts([2, 1, 1]), ts([2, 1, 1])));

    let ran = cluster.applied(rm(1));
    let place = |text| ran.iter().position(|t| t == text).expect("it ran");
    assert_eq!((ran.len(), place("u1")), (4, 0));
    assert!(place("u4") > place("u2"));
}

/// Plays the *master interleaving*, a run that combines three corner cases, until rm2 holds all updates
/// except `a`.
///
/// - `docs/learn/corner-cases.md#c1-a-timestamp-is-not-a-count-of-applied-updates`
/// - `docs/learn/corner-cases.md#c2-a-timestamp-cannot-replace-the-executed-operation-table`
/// - `docs/learn/corner-cases.md#c3-applying-one-update-makes-others-stable`
pub fn master_interleaving() -> (Cluster, usize) {
    let mut cluster = Cluster::build(Membership::new(3), |node| node.pulls = false);
    let ann = cluster.client(rm(0));
    assert_eq!(cluster.post(ann, "a"), ts([1, 0, 0]));
    cluster.turn_to(ann, rm(1));
    assert_eq!(cluster.post(ann, "u1"), ts([1, 1, 0]));

    let bob = cluster.client(rm(1));
    assert_eq!(cluster.post(bob, "u2"), ts([0, 2, 0]));
    assert_eq!(cluster.timestamps(rm(1)), (ts([0, 2, 0]), ts([0, 2, 0])));
    assert_eq!(cluster.applied(rm(1)), ["u2"], "u2 overtakes the blocked u1");

    assert_eq!(cluster.post(ann, "w"), ts([1, 3, 0]));
    cluster.gossip(rm(1), rm(2));
    assert_eq!(cluster.timestamps(rm(2)), (ts([0, 3, 0]), ts([0, 2, 0])));
    (cluster, ann)
}

/// A value timestamp does not tell which updates were applied, and the order within a set of stable updates
/// matters.
#[test]
fn the_master_interleaving_runs_in_causal_order() {
    let (mut cluster, _) = master_interleaving();

    cluster.gossip(rm(0), rm(2));

    assert_eq!(cluster.applied(rm(2)), ["u2", "a", "u1", "w"]);
    assert_eq!(cluster.timestamps(rm(2)), (ts([1, 3, 0]), ts([1, 3, 0])));
    cluster.settle();
    cluster.assert_converged();
}

/// The master interleaving with a query that waits for u1: the replica answers it only after it has applied
/// all updates that became stable.
#[test]
fn query_is_answered_after_all_stable_updates() {
    let (mut cluster, ann) = master_interleaving();
    cluster.turn_to(ann, rm(2));
    assert_eq!(cluster.ask(ann), None);

    cluster.gossip(rm(0), rm(2));
    cluster.deliver_all();

    assert_eq!(cluster.clients[ann].answers, [["u2", "a", "u1", "w"]]);
}
