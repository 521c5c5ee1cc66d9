//! Limits of replicas and clients: rejected requests, and messages that must not be sent.

use crate::common::*;
use chinwag_proto::{
    Effects, Message, Refusal,
    causal::{ClientId, LogRecord, RequestId, Serial, Update, WaitingQuery},
    membership::Membership,
    node::{
        Change, DurableState, PENDING_UPDATES_MAX, ReplicaNode, ReplicaState, WAITING_QUERIES_MAX,
    },
    rules::STANDARD,
};
use std::sync::Arc;

fn id(number: u64) -> RequestId {
    RequestId { client: ClientId(0), serial: Serial { incarnation: 0, number } }
}

type Fixture = (ReplicaNode, ReplicaState<Transcript>, Effects<Transcript>);

/// Replica rm0 of two, without a cluster, because its requests wait for updates that do not exist.
fn standalone_replica() -> Fixture {
    let node = ReplicaNode::new(rm(0), Membership::new(2));
    let mut fx = Effects::default();
    let state = node.start(DurableState::empty(2), &mut fx);
    (node, state, fx)
}

/// Sends an update. Returns whether the replica rejects it because too many are blocked.
fn update((node, state, fx): &mut Fixture, number: u64, prev: [u64; 2]) -> bool {
    let op = number.to_string();
    let request = Update::new(op, ts(prev), id(number), Serial::default(), Default::default());

    fx.sends.clear();
    node.on_update(state, request, fx);
    is_overloaded(fx)
}

/// Sends a query. Returns whether the replica rejects it because too many are blocked.
fn query((node, state, fx): &mut Fixture, number: u64, prev: [u64; 2]) -> bool {
    fx.sends.clear();
    node.on_query(state, id(number), WaitingQuery { prev: ts(prev), query: () }, fx);
    is_overloaded(fx)
}

fn is_overloaded(fx: &Effects<Transcript>) -> bool {
    let refused = Refusal::Overloaded;
    fx.sends.iter().any(|(_, m)| matches!(m, Message::Refused { reason, .. } if *reason == refused))
}

#[test]
fn one_update_releases_limited_bytes_of_answers() {
    let mut fixture = standalone_replica();
    for number in 1..100 {
        query(&mut fixture, number, [1, 0]);
    }
    let (node, state, fx) = &mut fixture;

    let op = "v".repeat(1 << 20);
    let large = Update::new(op, ts([0, 0]), id(0), Serial::default(), Default::default());
    node.on_update(state, large, fx);

    let answers = fx.sends.iter().filter(|(_, sent)| matches!(sent, Message::QueryReply { .. }));
    assert_eq!((answers.count(), state.causal.waiting.len()), (32, 0));
}

#[test]
fn blocked_updates_are_limited() {
    let mut fixture = standalone_replica();
    for number in 0..PENDING_UPDATES_MAX as u64 {
        assert!(!update(&mut fixture, number, [0, 1]), "{number} may wait");
    }

    assert!(update(&mut fixture, 1 << 40, [0, 1]));
    assert_eq!(fixture.1.durable.log_len(), PENDING_UPDATES_MAX);
    assert!(!update(&mut fixture, 7, [0, 1]), "a retry of a blocked request is accepted");
    assert!(!update(&mut fixture, 1 << 41, [0, 0]), "a request that is not blocked is accepted");
}

#[test]
fn blocked_queries_are_limited() {
    let mut fixture = standalone_replica();
    for number in 0..WAITING_QUERIES_MAX as u64 {
        assert!(!query(&mut fixture, number, [0, 1]), "{number} may wait");
    }

    assert!(query(&mut fixture, 1 << 40, [0, 1]));
    assert_eq!(fixture.1.causal.waiting.len(), WAITING_QUERIES_MAX);
    assert!(!query(&mut fixture, 7, [0, 1]), "a retry of a blocked request is accepted");
    assert!(!query(&mut fixture, 1 << 41, [0, 0]), "a request that is not blocked is accepted");
}

/// With batching off, nothing resets the counter of unsent updates. Counting would eventually overflow it,
/// and the model checker would distinguish states that behave alike.
#[test]
fn updates_are_not_counted_without_a_batch_size() {
    for (batch, counted) in [(0, 0), (3, 2)] {
        let mut fixture = standalone_replica();
        fixture.0.batch = batch;

        update(&mut fixture, 0, [0, 0]);
        update(&mut fixture, 1, [0, 0]);

        assert_eq!(fixture.1.causal.unsent, counted, "with a batch of {batch}");
    }
}

#[test]
fn a_replica_that_must_not_pull_waits_for_gossip() {
    for pulls in [true, false] {
        let mut fixture = standalone_replica();
        fixture.0.pulls = pulls;
        let pulled = |(_, _, fx): &Fixture| fx.sends.iter().any(|(_, m)| m.kind() == "pull");

        update(&mut fixture, 0, [0, 1]);
        assert_eq!(pulled(&fixture), pulls);

        query(&mut fixture, 1, [0, 1]);
        assert_eq!(pulled(&fixture), pulls);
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

    let mut replica = DurableState::<Transcript>::empty(1);
    let records = vec![record(1, 1, 0), record(2, 0, 2)];
    replica.commit(&STANDARD, &Change::Log { replica_ts: ts([2]), records });
    assert_eq!(replica.executed_count(), 2);

    replica.commit(&STANDARD, &Change::Discard { upto: ts([2]) });

    assert_eq!(replica.executed_count(), 0);
}
