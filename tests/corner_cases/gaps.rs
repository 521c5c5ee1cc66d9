//! The log after a member was lost or has joined.
//!
//! A lost member leaves a *gap*, a range of sequence numbers without records. A new member makes timestamps
//! longer than those of the stored records.

use crate::common::*;
use chinwag_proto::{
    Effects,
    causal::{GAPS_MAX, RequestId},
    membership::{
        ClusterSecret, Configuration, Gap, Membership, ReadReplicaProgress, ReadReplicaReply,
        RecentRecords, Timeline,
    },
    node::{Change, DurableState, ReplicaNode},
    rules::STANDARD,
};

/// Returns a replica with the records 1 to 3 of rm0, and 1, 2 and 11 of rm1. Its configuration has the gap.
fn with_gap() -> DurableState<Transcript> {
    let mut replica = DurableState::empty(2);
    replica.add_all(ts([0, 0]), rm(0), 1..=3);
    replica.add_all(ts([0, 0]), rm(1), 1..=2);
    replica.skip_to(rm(1), 10);
    replica.add_all(ts([0, 0]), rm(1), [11]);
    list_gaps(&mut replica, vec![Gap { origin: rm(1), last: 2, end: 10 }]);
    replica
}

fn list_gaps(replica: &mut DurableState<Transcript>, gaps: Vec<Gap>) {
    let founding = Configuration::founding(Membership::new(2), &[]);
    let configuration = Configuration { epoch: replica.epoch() + 1, gaps, ..founding }.into();
    replica.commit(&STANDARD, &Change::EnterEpoch { configuration, is_member: true });
}

/// Returns the records that a read replica gets from a member, or `None` if it needs a snapshot.
fn poll(
    member: &DurableState<Transcript>,
    recent: &RecentRecords<Transcript>,
    received: [u64; 2],
) -> Option<Vec<(u16, u64)>> {
    let node = ReplicaNode::new(rm(0), Membership::new(2));
    let state = node.start(member.clone(), &mut Effects::default());
    let progress =
        ReadReplicaProgress { replica_ts: ts(received), ..ReadReplicaProgress::new(member) };

    match node.reply_to_read_replica(&state, recent, &progress) {
        ReadReplicaReply::Records(gossip) => Some(keys(gossip.log)),
        ReadReplicaReply::TooOld => None,
    }
}

#[test]
fn read_replica_gets_the_records_on_both_sides_of_a_gap() {
    let member = with_gap();

    let poll = |received| poll(&member, &RecentRecords::default(), received);

    assert_eq!(poll([2, 1]), Some(vec![(0, 3), (1, 2), (1, 11)]));
    assert_eq!([poll([3, 2]), poll([3, 10])], [Some(vec![(1, 11)]), Some(vec![(1, 11)])]);
    assert_eq!(poll([3, 11]), Some(vec![]));
}

#[test]
fn read_replica_with_a_lost_record_needs_a_snapshot() {
    let member = with_gap();

    for (seq, is_lost) in [(2, false), (3, true), (9, true), (10, false)] {
        let mut read_replica = DurableState::empty(2);
        read_replica.causal.replica_ts = ts([3, seq]);

        assert_eq!(poll(&member, &RecentRecords::default(), [3, seq]).is_none(), is_lost);
        assert_eq!(ReplicaNode::holds_lost_records(&read_replica, &member), is_lost);
    }
}

#[test]
fn read_replica_before_an_unlisted_gap_needs_a_snapshot() {
    let mut member = with_gap();

    member.skip_to(rm(0), 7);
    list_gaps(&mut member, vec![Gap { origin: rm(0), last: 3, end: 7 }]);

    let replies = [2, 10].map(|seq| poll(&member, &RecentRecords::default(), [3, seq]));
    assert_eq!(replies, [None, Some(vec![(1, 11)])]);
}

#[test]
fn read_replica_needs_no_snapshot_for_a_discarded_gap() {
    let mut member = with_gap();

    member.discard(ts([3, 10]));

    let replies = [1, 2].map(|seq| poll(&member, &RecentRecords::default(), [3, seq]));
    assert_eq!(replies, [None, Some(vec![(1, 11)])]);
}

#[test]
fn read_replica_gets_discarded_records_while_they_are_recent() {
    let mut member = with_gap();
    let journal = [Change::Log { replica_ts: ts([3, 11]), records: member.log().collect() }];
    member.discard(ts([3, 11]));

    // With its overhead, a record counts as a little more than 300 bytes, so the oldest one does not fit.
    let mut recent = RecentRecords::default();
    recent.append(&journal, 1_800);

    assert_eq!(poll(&member, &recent, [0, 11]), None);
    assert_eq!(poll(&member, &recent, [1, 2]), Some(vec![(0, 2), (0, 3), (1, 11)]));
}

#[test]
fn numbers_in_a_gap_do_not_count_as_records() {
    let replica = with_gap();

    let counts = [0, 2, 5, 10, 11].map(|known| replica.count_beyond(&ts([2, known])));

    assert_eq!(counts, [4, 2, 2, 2, 1]);
}

#[test]
fn only_discarded_gaps_of_one_origin_are_merged() {
    let mut replica = DurableState::<Transcript>::empty(3);
    for (origin, end) in [(0, 10), (1, 15), (0, 20)] {
        replica.skip_to(rm(origin), end);
    }
    replica.discard(ts([20, 15, 0]));

    for end in 1..=GAPS_MAX as u64 - 2 {
        replica.skip_to(rm(2), end);
    }

    let oldest = [(0, 20), (1, 15), (2, 1)].map(|(n, end)| Gap { origin: rm(n), last: 0, end });
    assert_eq!((&replica.gaps()[..3], replica.gaps().len()), (&oldest[..], GAPS_MAX));
}

/// Equal timestamps can differ in length, and a peer rejects a message with one that is too short.
#[test]
fn earlier_records_get_the_entry_of_a_new_member() {
    let mut replica = DurableState::empty(2);
    replica.add_all(ts([0, 0]), rm(0), [1]);
    replica.add_all(ts([0, 1]), rm(0), [2]);
    let new = [record_after(ts([0, 0, 0]), rm(2), 1).into()];

    replica.causal.append(&ts([2, 0, 1]), &new, &mut Vec::new());

    let in_log = replica.log().flat_map(|record| [record.ts.clone(), record.update.prev.clone()]);
    let in_replies = [1, 2].map(|seq| replica.timestamp_of(RequestId::in_model(0, seq)).unwrap());
    let lengths: Vec<_> = in_log.chain(in_replies).map(|ts| ts.len()).collect();
    assert_eq!(lengths, [3; 8]);
}

#[test]
fn read_replica_from_before_a_restore_needs_a_snapshot() {
    let backup = DurableState::<Transcript>::empty(2);
    let mut ahead = backup.clone();
    ahead.add_all(ts([0, 0]), rm(0), [1]);
    let node = ReplicaNode::new(rm(0), Membership::new(2));
    let restored = node.restore(backup.clone(), Timeline { start: 1 << 50, random: 0 }, "new", 1);
    let state = node.start(restored, &mut Effects::default());
    let progress = ReadReplicaProgress {
        replica_ts: state.durable.replica_ts().clone(),
        ..ReadReplicaProgress::new(&backup)
    };

    let reply = node.reply_to_read_replica(&state, &RecentRecords::default(), &progress);

    assert_eq!(reply, ReadReplicaReply::TooOld);
    assert!(ReplicaNode::holds_lost_records(&ahead, &state.durable));
    assert!(!ReplicaNode::holds_lost_records(&backup, &state.durable));
}

/// The backup has one entry. A second member of the old cluster used numbers below the start of the new
/// timeline, and a member that joins now uses those above it.
#[test]
fn entry_that_a_restore_has_dropped_is_lost() {
    let mut configuration = Configuration::founding(Membership::new(1), &[]);
    configuration.timelines.begin(Timeline { start: 10, random: 0 }, ts([0]));
    let mut replica = DurableState::<Transcript>::empty(1);
    let change = Change::EnterEpoch { configuration: configuration.into(), is_member: true };
    replica.commit(&STANDARD, &change);

    let lost = [0, 1, 9, 10].map(|seq| replica.has_lost(&ts([0, seq])));

    assert_eq!(lost, [false, true, true, false]);
}

/// A member with damaged data keeps only its *summary*. If that forgot a gap or a record, the member could
/// use a sequence number twice.
#[test]
fn summary_follows_the_journal_over_a_gap_and_a_join() {
    let mut replica = with_gap();
    replica.discard(ts([1, 0]));
    replica.commit(&STANDARD, &Change::RaiseBarrier { position: 1 });
    replica.history.secret = Some(ClusterSecret::new([1; 24]));
    let mut summary = replica.summary_with_log();
    let records = vec![record_after(ts([0, 0, 0]), rm(2), 1).into()];
    let gap = Gap { origin: rm(0), last: 3, end: 7 };

    for change in [Change::PassGap { gap }, Change::Log { replica_ts: ts([0, 0, 1]), records }] {
        replica.commit(&STANDARD, &change);
        summary.commit_to_summary(&STANDARD, &change);
    }

    assert_eq!(summary.summary(), replica.summary());
    assert_eq!((summary.replica_ts(), summary.everywhere()), (&ts([7, 11, 1]), &ts([1, 0, 0])));
    assert_eq!((summary.epoch(), summary.acceptor().barrier), (1, 1));
    assert_eq!(summary.history.secret, replica.history.secret);
    assert_eq!(keys(summary.log()), keys(replica.log()));
}

#[test]
fn salvaged_value_continues_after_all_records_and_gaps() {
    let replica = with_gap();

    let salvaged = replica.clone().without_log();

    assert_eq!((salvaged.value(), salvaged.gaps()), (replica.value(), replica.gaps()));
    assert_eq!([salvaged.value_ts(), salvaged.discarded()], [&ts([3, 11]); 2]);
}
