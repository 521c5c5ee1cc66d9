//! Timestamps form a lattice. The tests check {0..3}^3 exhaustively, and larger timestamps at random.

use super::{SEED, config};
use chinwag_proto::causal::{RecordKey, ReplicaId, Timestamp};
use proptest::prelude::*;
use std::{
    cmp::Ordering,
    collections::HashSet,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

/// All timestamps of three entries up to 3.
fn small_timestamps() -> Vec<Timestamp> {
    (0..64u64).map(|n| [n / 16, n / 4 % 4, n % 4].into_iter().collect()).collect()
}

fn join(a: &Timestamp, b: &Timestamp) -> Timestamp {
    let mut ts = a.clone();
    ts.merge(b);
    ts
}

fn meet(a: &Timestamp, b: &Timestamp) -> Timestamp {
    let mut ts = a.clone();
    ts.meet(b);
    ts
}

fn assert_pair_laws(a: &Timestamp, b: &Timestamp) {
    let join_ab = join(a, b);
    let meet_ab = meet(a, b);

    assert_eq!(join_ab, join(b, a), "merging commutes");
    assert_eq!(meet_ab, meet(b, a), "meeting commutes");
    assert_eq!(join(a, &meet_ab), *a, "absorption");
    assert_eq!(meet(a, &join_ab), *a, "absorption");
    assert!(join_ab.covers(a) && join_ab.covers(b), "an upper bound");
    assert!(a.covers(&meet_ab) && b.covers(&meet_ab), "a lower bound");

    assert_eq!(a.covers(b), join_ab == *a, "covering is the lattice's order");
    assert_eq!(a.covers(b) && b.covers(a), a == b, "covering is antisymmetric");
    assert_eq!(a.partial_cmp(b), b.partial_cmp(a).map(Ordering::reverse));
    assert_eq!(a >= b, a.covers(b), "`>=` is covering");

    assert_eq!(a.total_cmp(b) == Ordering::Equal, a == b, "the order for sorting is total");
    if a < b {
        assert!(a.weight() < b.weight(), "weight extends causality: {a:?} {b:?}");
    }
}

fn assert_triple_laws(a: &Timestamp, b: &Timestamp, c: &Timestamp) {
    assert_eq!(join(&join(a, b), c), join(a, &join(b, c)), "merging associates");
    assert_eq!(meet(&meet(a, b), c), meet(a, &meet(b, c)), "meeting associates");
    assert!(!(a.covers(b) && b.covers(c)) || a.covers(c), "covering is transitive");
    assert!(!(c.covers(a) && c.covers(b)) || c.covers(&join(a, b)), "the least upper bound");
    assert!(!(a.covers(c) && b.covers(c)) || meet(a, b).covers(c), "the greatest lower bound");
}

#[test]
fn small_timestamps_form_a_lattice_that_weight_extends() {
    let all = small_timestamps();
    for a in &all {
        assert_eq!(join(a, a), *a, "merging is idempotent");
        assert_eq!(meet(a, a), *a, "meeting is idempotent");
        for b in &all {
            assert_pair_laws(a, b);
            for c in all.iter() {
                assert_triple_laws(a, b, c);
            }
        }
    }
}

#[test]
fn concurrency_is_not_transitive() {
    let [a, b, c] = [[0, 1], [2, 0], [1, 2]].map(Timestamp::from_iter);

    assert_eq!((a.partial_cmp(&b), b.partial_cmp(&c)), (None, None));
    assert_eq!(a.partial_cmp(&c), Some(Ordering::Less));
}

#[test]
fn a_lexicographic_order_would_call_a_concurrent_timestamp_earlier() {
    let [a, b] = [[1, 0, 9], [2, 0, 0]].map(Timestamp::from_iter);

    assert_eq!(a.total_cmp(&b), Ordering::Less);
    assert_eq!(a.partial_cmp(&b), None);
    assert!(!b.covers(&a));
}

#[test]
fn a_timestamp_prints_as_its_entries() {
    assert_eq!(format!("{:?}", Timestamp::from_iter([2, 0, 1])), "[2,0,1]");
    assert_eq!(format!("{:?}", Timestamp::from_iter([7])), "[7]");
    assert_eq!(format!("{:?}", Timestamp::zero(0)), "[]");
    assert_eq!(format!("{:#?}", Timestamp::zero(2)), "[0,0]", "pretty printing is the same");
}

#[test]
fn setting_one_entry_leaves_the_others() {
    let ts = Timestamp::from_iter([1, 2, 3]);

    assert_eq!(ts.with(ReplicaId(1), 9), Timestamp::from_iter([1, 9, 3]));
    assert_eq!(ts.get(ReplicaId(1)), 2, "the original is as it was");
    assert_eq!(ts.entries().map(|(r, n)| (r.0, n)).collect::<Vec<_>>(), [(0, 1), (1, 2), (2, 3)]);
}

#[test]
fn missing_entry_counts_as_zero() {
    let short = Timestamp::from_iter([1, 2]).with(ReplicaId::SEQUENCER, 7);

    let long = short.with(ReplicaId(3), 0);

    assert_eq!((short.get(ReplicaId(2)), format!("{long:?}")), (0, "[1,2,0,0;7]".into()));
    assert_eq!(HashSet::from([short, long]).len(), 1);
}

#[test]
fn widening_never_removes_an_entry() {
    let ts = Timestamp::from_iter([1, 2]).with(ReplicaId::SEQUENCER, 1);

    let widened = [1, 2, 3].map(|entries| format!("{:?}", ts.widened(entries)));

    assert_eq!(widened, ["[1,2;1]", "[1,2;1]", "[1,2,0;1]"]);
    assert_eq!(Timestamp::zero(0).widened(0).len(), 1);
}

#[test]
fn missing_ordered_update_is_a_missing_dependency() {
    let known = Timestamp::from_iter([1, 2]);

    let missing = known.with(ReplicaId::SEQUENCER, 1).first_beyond(&known);

    assert_eq!(missing, Some(RecordKey { origin: ReplicaId::SEQUENCER, seq: 1 }));
}

/// The model checker takes states with equal hashes for the same.
#[test]
fn different_timestamps_have_different_hashes() {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    let all = small_timestamps().into_iter().flat_map(|ts| [ts.with(ReplicaId::SEQUENCER, 1), ts]);

    let hashes: HashSet<_> = all.map(|ts| hasher.hash_one(ts)).collect();

    assert_eq!(hashes.len(), 2 * small_timestamps().len());
}

proptest! {
    #![proptest_config(config(SEED))]

    #[test]
    fn different_lengths_behave_like_padded_timestamps(
        entries in [proptest::collection::vec(0..2u64, 2..5), proptest::collection::vec(0..2u64, 2..5)],
    ) {
        let [a, b] = entries.map(|entries| {
            Timestamp::from_iter(entries[1..].iter().copied()).with(ReplicaId::SEQUENCER, entries[0])
        });
        let results = |a: &Timestamp, b: &Timestamp| {
            let mut merged = a.clone();
            merged.merge(b);
            let mut met = a.clone();
            met.meet(b);
            (a == b, a.partial_cmp(b), a.total_cmp(b), merged, met)
        };

        prop_assert_eq!(results(&a, &b), results(&a.widened(4), &b.widened(4)));
    }
}

/// Returns three timestamps of one length. Some are too long to be stored without allocation.
fn timestamp_triples() -> impl Strategy<Value = [Timestamp; 3]> {
    (1..9usize).prop_flat_map(|n| {
        let entry = prop_oneof![0..4u64, any::<u64>(), Just(u64::MAX)];
        let one = proptest::collection::vec(entry, n).prop_map(Timestamp::from_iter);
        [one.clone(), one.clone(), one]
    })
}

proptest! {
    #![proptest_config(config(SEED))]

    #[test]
    fn timestamps_form_a_lattice_that_weight_extends([a, b, c] in timestamp_triples()) {
        assert_pair_laws(&a, &b);
        assert_pair_laws(&a, &join(&a, &b));
        assert_triple_laws(&a, &b, &c);
        assert_triple_laws(&meet(&a, &b), &a, &join(&a, &c));
    }
}
