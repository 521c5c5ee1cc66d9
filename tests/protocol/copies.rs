//! States that come from another replica, and must be checked first.

use crate::common::*;
use chinwag_models::mutants;
use chinwag_proto::{
    Change, ClientId, LogRecord, Replica, RequestId, Rules, Serial, Timestamp, Update,
    rules::STANDARD,
};
use std::sync::Arc;

fn key(client: u64) -> RequestId {
    RequestId { client: ClientId(client), serial: Serial { incarnation: 0, number: 1 } }
}

/// Returns the only update of this client.
fn update(client: u64, prev: Timestamp) -> Update<Transcript> {
    let id = key(client);
    Update { id, period: 0, acknowledged: id.serial, prev, op: format!("of {client}"), time_ms: 0 }
}

fn record(origin: u16, ts: Timestamp, prev: Timestamp, client: u64) -> Arc<LogRecord<Transcript>> {
    LogRecord::new(rm(origin), ts, update(client, prev)).into()
}

/// Returns a record whose timestamp equals its dependencies, with one new update.
fn made(origin: u16, seq: u64, prev: Timestamp, client: u64) -> Arc<LogRecord<Transcript>> {
    record(origin, prev.with(rm(origin), seq), prev, client)
}

fn logged(
    replica_ts: Timestamp,
    records: impl IntoIterator<Item = Arc<LogRecord<Transcript>>>,
) -> Change<Transcript> {
    Change::Log { replica_ts, records: records.into_iter().collect() }
}

fn after(changes: impl IntoIterator<Item = Change<Transcript>>) -> Replica<Transcript> {
    by(&STANDARD, changes)
}

fn by(rules: &Rules, changes: impl IntoIterator<Item = Change<Transcript>>) -> Replica<Transcript> {
    let mut replica = Replica::empty(2);
    for change in changes {
        replica.commit(rules, &change);
    }
    replica
}

/// Each of these replicas has exactly one error.
#[test]
fn impossible_replica_is_rejected() {
    let first = || made(0, 1, ts([0, 0]), 1);
    let own = || logged(ts([1, 0]), [first()]);
    let collected = || Change::Discard { upto: ts([1, 0]) };
    let early = mutants::find("ignores missing dependencies").unwrap().rules;
    let astray = mutants::rules_of("awaits the wrong record");
    let unsound: [(&str, Replica<Transcript>); 9] = [
        ("a record is missing", after([logged(ts([2, 0]), [first()])])),
        ("a record depends on itself", after([logged(ts([1, 0]), [made(0, 1, ts([1, 0]), 1)])])),
        (
            "a timestamp is not its dependencies plus itself",
            after([logged(
                ts([1, 1]),
                [record(0, ts([1, 1]), ts([0, 0]), 1), made(1, 1, ts([0, 0]), 2)],
            )]),
        ),
        (
            "a record is beyond the replica timestamp",
            after([logged(ts([1, 0]), [made(0, 2, ts([1, 0]), 1)])]),
        ),
        (
            "a record was discarded",
            after([own(), collected(), logged(ts([2, 0]), [made(0, 1, ts([0, 0]), 2)])]),
        ),
        ("more was discarded than received", after([collected()])),
        ("the value is ahead", by(early, [logged(ts([1, 0]), [made(0, 1, ts([0, 1]), 1)])])),
        ("a record is blocked without a reason", by(astray, [own()])),
        (
            "it waits for something else",
            by(astray, [logged(ts([0, 1]), [made(1, 1, ts([2, 0]), 1)])]),
        ),
    ];
    for (reason, replica) in unsound {
        assert!(!replica.is_sound(), "{reason}");
    }
    for replica in [after([]), after([own()]), after([own(), collected()])] {
        assert!(replica.is_sound(), "{replica:?}");
    }
    // Identifiers, blocked records and clients of removed records change nothing.
    let full = after([own(), collected(), logged(ts([2, 0]), [made(0, 2, ts([1, 0]), 2)])]);
    assert!(full.is_sound());
}
