//! Validation of snapshots: a replica must reject a peer's state if that violates an invariant.

use crate::common::*;
use chinwag_proto::{
    causal::{ClientId, LogRecord, RecordKey, RequestId, Serial, Timestamp, Update},
    node::{Change, DurableState},
    rules::STANDARD,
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
