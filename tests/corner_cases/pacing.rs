//! How much of a long log one step sends or discards. Each limit is tested on both sides.

use crate::common::*;
use chinwag_proto::{
    causal::{GossipWindow, Pacing, Timestamp},
    membership::Membership,
    node::{BACKLOG_OP_BYTES_MIN, BACKLOG_RECORDS_MIN, DurableState, Limits},
};
use std::collections::BTreeMap;

type Replica = DurableState<Transcript>;

/// Returns a replica with three records of rm0 that depend on `prev`, and three of rm1.
fn six_records(prev: Timestamp) -> Replica {
    let mut replica = DurableState::empty(2);
    replica.add_all(prev, rm(0), 1..=3);
    replica.add_all(ts([0, 0]), rm(1), 1..=3);
    replica
}

fn limits(gossip_records: usize, gossip_bytes: usize) -> Limits {
    Limits { gossip_records, gossip_bytes, ..Limits::STANDARD }
}

fn window(records: usize, bytes: usize) -> Option<GossipWindow> {
    Some(GossipWindow { sent: ts([0]), origins: vec![rm(0), rm(1), rm(2)], records, bytes })
}

/// Returns the gossip for a peer that has no records.
fn gossip(replica: &Replica, limits: Limits, window: Option<GossipWindow>) -> Vec<(u16, u64)> {
    let pacing = Pacing { limits: &limits, window: window.as_ref(), claimed: &BTreeMap::new() };
    keys(pacing.records_beyond(&ts([0]), &replica.causal, rm(3)))
}

const ANY: usize = usize::MAX;

#[test]
fn gossip_ends_with_the_record_that_exhausts_the_bytes() {
    let replica = six_records(ts([0, 0]));

    let sent = |bytes| gossip(&replica, limits(ANY, bytes), None);

    assert_eq!(sent(1), [(0, 1)]);
    assert_eq!(sent(2 * OP_BYTES), [(0, 1), (1, 1)]);
    assert_eq!(sent(2 * OP_BYTES + 1), [(0, 1), (0, 2), (1, 1)]);
}

#[test]
fn window_limits_only_a_long_log() {
    let replica = six_records(ts([0, 0]));
    let all_bytes = 6 * OP_BYTES;
    let window = GossipWindow { sent: ts([1, 0]), origins: vec![rm(0)], records: 1, bytes: ANY };

    let counts = [limits(6, all_bytes), limits(5, all_bytes), limits(6, all_bytes - 1)]
        .map(|limits| gossip(&replica, limits, Some(window.clone())).len());

    assert_eq!(counts, [6, 1, 1]);
}

#[test]
fn window_limits_a_backlog_that_fits_into_a_message() {
    let mut replica = DurableState::empty(1);
    replica.add_all(ts([0]), rm(0), 1..=BACKLOG_RECORDS_MIN as u64 + 1);

    assert_eq!(gossip(&replica, Limits::STANDARD, window(1, ANY)), [(0, 1)]);
}

#[test]
fn window_limits_a_backlog_of_few_large_records() {
    let mut replica = DurableState::empty(1);
    for seq in 1..=2 {
        let mut record = record_after(ts([0]), rm(0), seq);
        record.update.op = "x".repeat(BACKLOG_OP_BYTES_MIN / 2);
        replica.add(record);
    }

    assert_eq!(gossip(&replica, Limits::STANDARD, window(1, ANY)), [(0, 1)]);
    assert_eq!(gossip(&replica, Limits::STANDARD, None).len(), 2);
}

#[test]
fn smaller_of_window_and_limit_holds() {
    let replica = six_records(ts([0, 0]));

    let count = |limits, window| gossip(&replica, limits, window).len();

    assert_eq!(count(limits(2, ANY), window(3, ANY)), 2);
    assert_eq!(count(limits(5, 2 * OP_BYTES), window(5, 3 * OP_BYTES)), 2);
    assert_eq!(count(limits(5, 3 * OP_BYTES), window(5, 2 * OP_BYTES)), 2);
}

#[test]
fn gossip_omits_the_records_that_the_peer_claims() {
    let replica = six_records(ts([0, 0]));
    let claimed = BTreeMap::from([(rm(2), ts([2, 0]))]);
    let pacing = Pacing { limits: &Limits::STANDARD, window: None, claimed: &claimed };

    let sent = pacing.records_beyond(&ts([0, 2]), &replica.causal, rm(2));

    assert_eq!(keys(sent), [(0, 3), (1, 3)]);
}

#[test]
fn record_has_its_turn_once_its_dependency_is_sent_or_discarded() {
    let mut replica = six_records(ts([0, 1]));

    let with_dependency = gossip(&replica, limits(2, ANY), None);
    replica.discard(ts([0, 1]));

    assert_eq!(with_dependency, [(0, 1), (1, 1)]);
    assert_eq!(gossip(&replica, limits(1, ANY), None), [(0, 1)]);
}

#[test]
fn gossip_waits_for_no_dependency_that_the_sender_lacks() {
    let replica = six_records(ts([0, 9]));

    assert_eq!(
        gossip(&replica, limits(4, ANY), window(ANY, ANY)),
        [(0, 1), (1, 1), (1, 2), (1, 3)]
    );
}

/// A faulty client has made the records of rm1 and rm2 depend on each other.
#[test]
fn cyclic_dependencies_do_not_stop_gossip() {
    let mut replica = DurableState::empty(3);
    replica.add_all(ts([0, 0, 2]), rm(1), 1..=2);
    replica.add_all(ts([0, 2, 0]), rm(2), 1..=2);

    let only_cycle = gossip(&replica, limits(3, ANY), window(ANY, ANY));
    replica.add_all(ts([0, 0, 0]), rm(0), [1]);

    assert_eq!(only_cycle, [(1, 1)]);
    assert_eq!(gossip(&replica, limits(4, ANY), window(ANY, ANY)), [(0, 1)]);
    assert_eq!(gossip(&replica, limits(4, ANY), None), [(0, 1), (1, 1), (1, 2), (2, 1)]);
}

#[test]
fn peer_that_is_far_behind_gets_no_batches() {
    let mut cluster = Cluster::build(Membership::new(2), |node| {
        node.batch = 1;
        node.limits.batch_lag = 2;
    });
    let ann = cluster.client(rm(0));

    let counts = ["a", "b", "c"].map(|text| {
        cluster.post(ann, text);
        cluster.count("gossip")
    });

    assert_eq!(counts, [1, 2, 2]);
}

#[test]
fn peer_that_lacks_a_few_large_records_gets_no_batches() {
    let gossip_counts = |record_bytes| {
        let mut cluster = Cluster::build(Membership::new(2), |node| node.batch = 1);
        let ann = cluster.client(rm(0));
        ["a", "b", "c"].map(|text| {
            cluster.post(ann, text.repeat(record_bytes));
            cluster.count("gossip")
        })
    };

    assert_eq!(gossip_counts(BACKLOG_OP_BYTES_MIN * 2 / 5), [1, 2, 2]);
    assert_eq!(gossip_counts(BACKLOG_OP_BYTES_MIN + 1), [1, 1, 1], "one record is no backlog");
}

/// Discards up to `upto` in steps of this size. Returns the timestamp that each step reaches.
fn discard_steps(
    mut replica: Replica,
    upto: [u64; 2],
    records: u64,
    bytes: usize,
) -> Vec<[u64; 2]> {
    let limits = Limits { discard_records: records, discard_bytes: bytes, ..Limits::STANDARD };
    let pacing = Pacing { limits: &limits, window: None, claimed: &BTreeMap::new() };

    let mut steps = Vec::new();
    while !replica.discarded().covers(&ts(upto)) {
        let part = pacing.discardable_part(&ts(upto), &replica.causal);
        assert!(part > *replica.discarded(), "no progress after {steps:?}");
        steps.push([part.get(rm(0)), part.get(rm(1))]);
        replica.discard(part);
    }
    assert_eq!(replica.log_bytes(), replica.log_len() * OP_BYTES);
    steps
}

#[test]
fn one_step_discards_limited_records_and_bytes() {
    let steps = |records, bytes| discard_steps(six_records(ts([0, 0])), [3, 3], records, bytes);

    assert_eq!(steps(2, ANY), [[2, 0], [3, 1], [3, 3]]);
    assert_eq!(steps(6, ANY), [[3, 3]]);
    assert_eq!(steps(6, 2 * OP_BYTES), [[2, 0], [3, 1], [3, 3]]);
    assert_eq!(steps(6, 2 * OP_BYTES + 1), [[3, 0], [3, 3]]);
}

#[test]
fn steps_of_a_discard_jump_over_gaps() {
    let mut replica = six_records(ts([0, 0]));
    replica.skip_to(rm(0), 10);
    replica.add_all(ts([0, 0]), rm(0), [11, 12]);
    replica.skip_to(rm(0), 20);
    replica.add_all(ts([0, 0]), rm(0), [21]);
    replica.skip_to(rm(1), 30);

    let steps = |upto, records| discard_steps(replica.clone(), upto, records, ANY);

    assert_eq!(steps([21, 0], 1), [1, 2, 10, 11, 20, 21].map(|seq| [seq, 0]));
    assert_eq!(steps([21, 3], 4), [[11, 0], [21, 2], [21, 3]]);
    assert_eq!(steps([0, 30], 2), [[0, 2], [0, 30]]);
    assert_eq!(steps([21, 3], 5), [[20, 0], [21, 3]]);
    assert_eq!(steps([3, 3], 4), [[3, 1], [3, 3]], "a gap beyond the limit stays");
}
