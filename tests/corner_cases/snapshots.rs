//! Validation of snapshots: a replica must reject a peer's state if that violates an invariant.

use crate::common::*;
use chinwag_proto::{
    causal::{ClientId, LogRecord, RecordKey, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::{
        ADDRESS_BYTES_MAX, Configuration, EARLIER_TIMELINES_MAX, Gap, MEMBERS_MAX, MemberState,
        Membership, REVOKED_KEYS_MAX, Timeline,
    },
    node::{Change, DurableState},
    ordered::{Ballot, Proposal, View},
    rules::STANDARD,
    service::Service,
    storage::{AnyTable, Tables},
};
use std::sync::Arc;

fn request_id(client: u64) -> RequestId {
    RequestId { client: ClientId(client), serial: Serial { incarnation: 0, number: 1 } }
}

/// Returns the only update of this client.
fn update(client: u64, prev: Timestamp) -> Update<Transcript> {
    let id = request_id(client);
    Update { id, period: 0, acknowledged: id.serial, prev, op: format!("of {client}"), time_ms: 0 }
}

fn record(origin: u16, ts: Timestamp, prev: Timestamp, client: u64) -> Arc<LogRecord<Transcript>> {
    LogRecord::new(rm(origin), ts, update(client, prev)).into()
}

/// Returns a well-formed record: its timestamp is `prev`, with the origin's entry set to `seq`.
fn valid_record(origin: u16, seq: u64, prev: Timestamp, client: u64) -> Arc<LogRecord<Transcript>> {
    record(origin, prev.with(rm(origin), seq), prev, client)
}

fn logged(
    replica_ts: Timestamp,
    records: impl IntoIterator<Item = Arc<LogRecord<Transcript>>>,
) -> Change<Transcript> {
    Change::Log { replica_ts, records: records.into_iter().collect() }
}

fn replay(changes: impl IntoIterator<Item = Change<Transcript>>) -> DurableState<Transcript> {
    let mut replica = DurableState::empty(2);
    for change in changes {
        replica.commit(&STANDARD, &change);
    }
    replica
}

/// Each of these replicas has exactly one error.
#[test]
fn impossible_replica_is_rejected() {
    let first = || valid_record(0, 1, ts([0, 0]), 1);
    let own = || logged(ts([1, 0]), [first()]);
    let collected = || Change::Discard { upto: ts([1, 0]) };
    // The only record of rm1 depends on `prev`, and waits for `awaited` in the index.
    let blocked = |prev, awaited| {
        let mut replica = DurableState::empty(2);
        let record = valid_record(1, 1, prev, 1);
        replica.causal.log.insert(Arc::clone(&record));
        replica.causal.log.block_until(&record, awaited);
        replica.causal.replica_ts = ts([0, 1]);
        replica
    };
    let unrelated = RecordKey { origin: rm(1), seq: 7 };
    let mut ahead = replay([own()]);
    ahead.causal.value_ts = ts([1, 1]);

    let unsound: [(&str, DurableState<Transcript>); 9] = [
        ("a record is missing", replay([logged(ts([2, 0]), [first()])])),
        (
            "a record depends on itself",
            replay([logged(ts([1, 0]), [valid_record(0, 1, ts([1, 0]), 1)])]),
        ),
        (
            "a timestamp is not its dependencies plus itself",
            replay([logged(
                ts([1, 1]),
                [record(0, ts([1, 1]), ts([0, 0]), 1), valid_record(1, 1, ts([0, 0]), 2)],
            )]),
        ),
        (
            "a record is beyond the replica timestamp",
            replay([logged(ts([1, 0]), [valid_record(0, 2, ts([1, 0]), 1)])]),
        ),
        (
            "a record was discarded",
            replay([own(), collected(), logged(ts([2, 0]), [valid_record(0, 1, ts([0, 0]), 2)])]),
        ),
        ("more was discarded than received", replay([collected()])),
        ("the value is ahead", ahead),
        ("a record is blocked without a reason", blocked(ts([0, 0]), unrelated)),
        ("it waits for something else", blocked(ts([2, 0]), unrelated)),
    ];

    for (reason, replica) in unsound {
        assert!(!replica.is_sound(), "{reason}");
    }

    for replica in [replay([]), replay([own()]), replay([own(), collected()])] {
        assert!(replica.is_sound(), "{replica:?}");
    }
    assert!(blocked(ts([2, 0]), RecordKey { origin: rm(0), seq: 2 }).is_sound());

    // A state is also valid if it still has the identifier of a discarded record.
    let full =
        replay([own(), collected(), logged(ts([2, 0]), [valid_record(0, 2, ts([1, 0]), 2)])]);
    assert!(full.is_sound());
}

const ENTRIES_MAX: usize = MEMBERS_MAX as usize;

/// Asserts that validation accepts the data that `is_sound` builds for `limit`, and rejects those one beyond.
#[track_caller]
fn assert_limit(limit: usize, is_sound: impl Fn(usize) -> bool) {
    assert_eq!([is_sound(limit), is_sound(limit + 1)], [true, false]);
}

/// Returns whether a replica of two is sound after an edit.
fn is_sound_after(edit: impl FnOnce(&mut DurableState<Transcript>)) -> bool {
    let mut replica = DurableState::empty(2);
    edit(&mut replica);
    replica.is_sound()
}

/// Returns whether a replica is sound whose decoded log has only this row. No handler would build such a log.
fn is_sound_with_row(key: RecordKey, record: LogRecord<Transcript>) -> bool {
    // After the rows come their size, four empty indexes, the discarded records and no gaps.
    let bytes = postcard::to_vec(&(vec![(key, record)], [0_u8; 5], ts([0, 0]), 0_u8)).unwrap();

    is_sound_after(|replica| {
        replica.causal.log = postcard::from_bytes(&bytes).unwrap();
        replica.causal.replica_ts.set(key.origin, key.seq);
    })
}

fn accept(record: LogRecord<Transcript>) -> Change<Transcript> {
    let ballot = Ballot { view: View::first_in_epoch(0), count: 1 };
    let proposal = Proposal { ballot, records: vec![record.into()], configuration: None };
    Change::Accept { proposal: proposal.into() }
}

#[test]
fn timestamps_of_a_replica_have_limited_entries() {
    let zero = Timestamp::zero;

    assert_limit(ENTRIES_MAX, |n| is_sound_after(|replica| replica.causal.value_ts = zero(n)));
    assert_limit(ENTRIES_MAX, |n| is_sound_after(|replica| replica.causal.replica_ts = zero(n)));
    assert_limit(ENTRIES_MAX, |n| is_sound_after(|replica| replica.causal.everywhere = zero(n)));
    assert_limit(ENTRIES_MAX, |n| replay([Change::Trim { upto: zero(n) }]).is_sound());
}

#[test]
fn timestamps_of_a_record_have_limited_entries() {
    let is_sound = |prev_entries, entries| {
        let mut record = record_after(Timestamp::zero(prev_entries), rm(0), 1);
        record.ts = ts([1]).widened(entries);
        is_sound_with_row(record.key(), record)
    };
    let proposed = |entries| record_after(Timestamp::zero(entries), ReplicaId::SEQUENCER, 1);

    assert_limit(ENTRIES_MAX, |entries| is_sound(entries, 2));
    assert_limit(ENTRIES_MAX, |entries| is_sound(2, entries));
    assert_limit(ENTRIES_MAX, |entries| replay([accept(proposed(entries))]).is_sound());
}

#[test]
fn record_under_another_key_is_rejected() {
    let record = record_after(ts([0, 0]), rm(0), 2);

    assert!(!is_sound_with_row(RecordKey { origin: rm(0), seq: 1 }, record));
}

#[test]
fn only_ordered_records_are_proposed() {
    let [ordered, causal] =
        [ReplicaId::SEQUENCER, rm(0)].map(|origin| record_after(ts([0, 0]), origin, 1));

    assert!(is_sound_after(|replica| replica.add(ordered)));
    assert!(!replay([accept(causal)]).is_sound());
}

/// The timestamp counts one ordered update. Because of a barrier, that can be more than the client has seen.
#[test]
fn record_counts_the_ordered_updates_of_its_dependencies() {
    let is_sound = |seen| {
        let mut record = record_after(ts([0, 0]).with(ReplicaId::SEQUENCER, seen as u64), rm(0), 1);
        record.ts.set(ReplicaId::SEQUENCER, 1);
        is_sound_after(|replica| replica.add(record))
    };

    assert!(is_sound(0));
    assert_limit(1, is_sound);
}

#[test]
fn gap_ends_within_the_replica_timestamp() {
    let is_sound = |origin, last: usize, end: usize| {
        let gap = Gap { origin, last: last as u64, end: end as u64 };
        let mut replica = replay([Change::PassGap { gap }]);
        replica.causal.value_ts = ts([0, 0]);
        replica.causal.replica_ts.set(origin, 5);
        replica.discard(replica.replica_ts().clone());
        replica.is_sound()
    };

    assert_limit(5, |end| is_sound(rm(1), 2, end));
    assert_limit(5, |last| is_sound(ReplicaId::SEQUENCER, last, 5));
}

#[test]
fn replica_that_misjudges_its_discarded_records_is_rejected() {
    let record = record_after(ts([0, 0]), rm(0), 1);
    let mut discarded = DurableState::empty(2);
    discarded.add(record.clone());
    discarded.discard(ts([1, 0]));

    discarded.causal.log.mark_applied(&record);

    assert!(!discarded.is_sound(), "the index of late records names one that is gone");
    assert!(!is_sound_after(|replica| replica.causal.everywhere = ts([1, 0])));
}

/// Returns whether a replica of two is sound after it has entered an edited configuration of epoch 3.
fn is_sound_in(edit: impl FnOnce(&mut Configuration)) -> bool {
    let founding = Configuration::founding(Membership::new(2), &[]);
    let mut configuration = Configuration { epoch: 3, period: 5, ..founding };
    edit(&mut configuration);

    replay([Change::EnterEpoch { configuration: configuration.into(), is_member: true }]).is_sound()
}

#[track_caller]
fn assert_configuration_limit(limit: usize, edit: impl Fn(&mut Configuration, usize)) {
    assert_limit(limit, |n| is_sound_in(|configuration| edit(configuration, n)));
}

#[test]
fn lists_of_a_configuration_have_limited_lengths() {
    let gap = Gap { origin: rm(0), last: 0, end: 1 };

    assert_limit(ENTRIES_MAX, |n| {
        let mut configuration = Configuration::founding(Membership::new(1), &[]);
        configuration.entries.resize(n, configuration.entries[0].clone());
        configuration.is_sound()
    });
    assert_configuration_limit(ENTRIES_MAX, |c, n| c.cut = Timestamp::zero(n));
    assert_configuration_limit(3, |c, n| c.gaps = vec![gap; n]);
    assert_configuration_limit(ADDRESS_BYTES_MAX, |c, n| c.entries[1].address = "a".repeat(n));
    assert_configuration_limit(REVOKED_KEYS_MAX, |c, n| c.settings.revoked.extend(0..n as u32));
    assert_configuration_limit(EARLIER_TIMELINES_MAX, |c, n| {
        c.timelines.earlier = vec![(Timeline::FIRST, ts([0])); n];
    });
}

#[test]
fn numbers_of_a_configuration_have_limited_values() {
    let gap = |origin| Gap { origin: rm(origin as u16), last: 0, end: 1 };

    assert_configuration_limit((1 << 30) - 1, |c, n| c.epoch = n as u64);
    assert_configuration_limit(3, |c, n| c.changes = n as u64);
    assert_configuration_limit(3, |c, n| c.entries[1].generation = n as u32);
    assert_configuration_limit(5, |c, n| c.entries[1].period = n as u32);
    assert_configuration_limit(0, |c, n| c.entries[1].previous_period = n as u32);
    assert_configuration_limit(0, |c, n| c.cut = ts([0, n as u64]));
    assert_configuration_limit(ENTRIES_MAX - 1, |c, n| c.gaps = vec![gap(0), gap(n)]);
}

#[test]
fn configuration_has_a_member() {
    assert_configuration_limit(1, |configuration, free| {
        for member in &mut configuration.entries[..free] {
            member.state = MemberState::Free;
        }
    });
}

/// A checkpoint stores the rows of each table under its name, so the names are a part of the format.
#[test]
fn every_table_of_the_protocol_is_registered() {
    let mut replica = DurableState::empty(2);
    replica.add_all(ts([0, 0]), rm(0), [1]);

    let mut names = Vec::new();
    let visit =
        &mut |name: std::fmt::Arguments<'_>, _: &mut dyn AnyTable| names.push(name.to_string());
    replica.own_tables(&mut Tables { encoding: Transcript::ENCODING, scope: None, visit });

    assert_eq!(names, ["decided 0", "executed 0", "finished 0", "digests", "log"]);
}
