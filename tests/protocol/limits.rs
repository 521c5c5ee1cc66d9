//! Limits of replicas and clients: rejected requests, and messages that must not be sent.

use crate::common::*;
use chinwag_proto::{
    Change, ClientId, Effects, LogRecord, ManagerState, Membership, Message, PENDING_UPDATES_MAX,
    Refusal, Replica, ReplicaManager, RequestId, Serial, Update, WAITING_QUERIES_MAX, WaitingQuery,
    rules::STANDARD,
};
use std::sync::Arc;

fn id(number: u64) -> RequestId {
    RequestId { client: ClientId(0), serial: Serial { incarnation: 0, number } }
}

type Parts = (ReplicaManager, ManagerState<Transcript>, Effects<Transcript>);

/// Replica rm0 of two, without a cluster, because its requests wait for updates that do not exist.
fn alone() -> Parts {
    let party = ReplicaManager::new(rm(0), Membership::of(2));
    let mut fx = Effects::default();
    let state = party.start(Replica::empty(2), &mut fx);
    (party, state, fx)
}

/// Sends an update. Returns whether the replica rejects it because too many are blocked.
fn update((party, state, fx): &mut Parts, number: u64, prev: [u64; 2]) -> bool {
    let op = number.to_string();
    let request = Update {
        id: id(number),
        period: 0,
        acknowledged: Serial::default(),
        prev: ts(prev),
        op,
        time_ms: 0,
    };
    fx.sends.clear();
    party.on_update(state, request, fx);
    overloaded(fx)
}

/// Sends a query. Returns whether the replica rejects it because too many are blocked.
fn query((party, state, fx): &mut Parts, number: u64, prev: [u64; 2]) -> bool {
    fx.sends.clear();
    party.on_query(state, id(number), WaitingQuery { prev: ts(prev), query: () }, fx);
    overloaded(fx)
}

fn overloaded(fx: &Effects<Transcript>) -> bool {
    let refused = Refusal::Overloaded;
    fx.sends.iter().any(|(_, m)| matches!(m, Message::Refused { reason, .. } if *reason == refused))
}

#[test]
fn one_update_releases_limited_bytes_of_answers() {
    let mut parts = alone();
    for number in 1..100 {
        query(&mut parts, number, [1, 0]);
    }
    let (party, state, fx) = &mut parts;

    let op = "v".repeat(1 << 20);
    party.on_update(
        state,
        Update {
            id: id(0),
            period: 0,
            acknowledged: Serial::default(),
            prev: ts([0, 0]),
            op,
            time_ms: 0,
        },
        fx,
    );

    let answers = fx.sends.iter().filter(|(_, sent)| matches!(sent, Message::QueryReply { .. }));
    assert_eq!((answers.count(), state.causal.waiting.len()), (32, 0));
}

#[test]
fn blocked_updates_are_limited() {
    let mut parts = alone();
    for number in 0..PENDING_UPDATES_MAX as u64 {
        assert!(!update(&mut parts, number, [0, 1]), "{number} may wait");
    }
    assert!(update(&mut parts, 1 << 40, [0, 1]));
    assert_eq!(parts.1.replica.log_len(), PENDING_UPDATES_MAX);
    assert!(!update(&mut parts, 7, [0, 1]), "it waits already");
    assert!(!update(&mut parts, 1 << 41, [0, 0]), "it need not wait");
}

#[test]
fn blocked_queries_are_limited() {
    let mut parts = alone();
    for number in 0..WAITING_QUERIES_MAX as u64 {
        assert!(!query(&mut parts, number, [0, 1]), "{number} may wait");
    }
    assert!(query(&mut parts, 1 << 40, [0, 1]));
    assert_eq!(parts.1.causal.waiting.len(), WAITING_QUERIES_MAX);
    assert!(!query(&mut parts, 7, [0, 1]), "it waits already");
    assert!(!query(&mut parts, 1 << 41, [0, 0]), "it need not wait");
}

/// If updates were counted without a batch size, the counter would finally overflow, and equal states would
/// differ.
#[test]
fn updates_are_not_counted_without_a_batch_size() {
    for (batch, counted) in [(0, 0), (3, 2)] {
        let mut parts = alone();
        parts.0.batch = batch;
        update(&mut parts, 0, [0, 0]);
        update(&mut parts, 1, [0, 0]);
        assert_eq!(parts.1.causal.unsent, counted, "with a batch of {batch}");
    }
}

#[test]
fn a_replica_that_must_not_pull_waits_for_gossip() {
    for pulls in [true, false] {
        let mut parts = alone();
        parts.0.pulls = pulls;
        let pulled = |(_, _, fx): &Parts| fx.sends.iter().any(|(_, m)| m.kind() == "pull");
        update(&mut parts, 0, [0, 1]);
        assert_eq!(pulled(&parts), pulls);
        query(&mut parts, 1, [0, 1]);
        assert_eq!(pulled(&parts), pulls);
    }
}

/// A correct client never acknowledges a request that it has not sent. The replica removes an acknowledged
/// identifier anyway.
#[test]
fn acknowledged_identifiers_are_always_removed() {
    let record = |seq, number: u64, acknowledged| {
        let acknowledged = id(acknowledged).serial;
        let op = number.to_string();
        let update =
            Update { id: id(number), period: 0, acknowledged, prev: ts([0]), op, time_ms: 0 };
        Arc::new(LogRecord::new(rm(0), ts([seq]), update))
    };
    let mut replica = Replica::<Transcript>::empty(1);
    let records = vec![record(1, 1, 0), record(2, 0, 2)];
    replica.commit(&STANDARD, &Change::Log { replica_ts: ts([2]), records });
    assert_eq!(replica.executed_count(), 2);

    replica.commit(&STANDARD, &Change::Discard { upto: ts([2]) });

    assert_eq!(replica.executed_count(), 0);
}
