//! Garbage collection: when a replica may discard log records, and forget the identifiers of applied updates.
//!
//! An update *acknowledges* the earlier requests of its client, which promises never to retry them. See
//! `docs/learn/corner-cases.md`.

use crate::common::*;
use chinwag_proto::{
    Effects, Sender,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Membership,
    node::{Change, DurableState, ReplicaNode},
    rules::STANDARD,
    service::{AppliedUpdate, Service},
};
use serde::{Deserialize, Serialize};
use std::{ops::RangeInclusive, sync::Arc};

/// A copy of a request arrives after its record and its identifier were removed. It arrives at a replica that
/// had never received it from the client.
/// See `docs/learn/corner-cases.md#c11-a-late-duplicate-after-garbage-collection`.
#[test]
fn late_copy_of_a_forgotten_request_makes_no_record() {
    for late_at in 0..3 {
        let mut cluster = Cluster::with_replicas(3);
        let ann = cluster.client(rm(0));
        let id = cluster.update(ann, "a");
        let mut copy = cluster.network[0].clone();
        copy.to = Sender::Replica(rm(late_at));

        cluster.settle();
        cluster.post(ann, "b");
        cluster.settle();
        cluster.assert_converged();
        for member in cluster.membership.members() {
            assert!(!cluster.replica(member).has_executed(id), "collected");
        }

        cluster.arrive(copy);

        assert_eq!(cluster.records_of(id).len(), 1, "at rm{late_at}");
        assert!(cluster.network.is_empty(), "no client waits for an answer");
    }
}

/// A replica that has not received the client's acknowledgement would still record a duplicate of the
/// request. Until it has, all replicas must keep the identifier.
#[test]
fn identifier_stays_while_a_replica_could_record_it_again() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(0));
    let id = cluster.update(ann, "a");
    let mut copy = cluster.network[0].clone();
    copy.to = Sender::Replica(rm(2));
    cluster.deliver_all();

    cluster.isolated.insert(rm(2));
    cluster.post(ann, "b");
    for _ in 0..3 {
        cluster.gossip(rm(0), rm(1));
        cluster.gossip(rm(1), rm(0));
    }

    cluster.arrive(copy);
    assert_eq!(cluster.records_of(id).len(), 2, "rm2 cannot recognize the duplicate");
    cluster.deliver_all();
    cluster.isolated.clear();
    cluster.settle();

    // The invariant checker has checked that every replica applied the update once.
    cluster.assert_converged();
}

/// Even if messages of the client are lost repeatedly, the replicas keep only the identifier of its last
/// update.
#[test]
fn lost_replies_leave_nothing_behind() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));

    for n in 0..10 {
        cluster.update(ann, format!("a{n}"));
        cluster.deliver_where(|p| p.is("update"));
        cluster.take_where(|p| p.is("update reply"));
        cluster.retry(ann);
        cluster.settle();
    }

    cluster.assert_converged();
    assert_eq!(cluster.replica(rm(0)).executed_count(), 1);
}

/// After the last update, every replica learns that all replicas hold it.
/// See `docs/learn/corner-cases.md#c14-logs-must-become-empty`.
#[test]
fn logs_drain_on_a_mesh() {
    for replicas in 1..=5 {
        let mut cluster = Cluster::with_replicas(replicas);
        let ann = cluster.client(rm(0));
        cluster.post(ann, "a");
        cluster.post(ann, "b");

        cluster.settle();

        cluster.assert_converged();
    }
}

/// Creates a ring in which each replica gossips to the next one, or to both neighbours.
fn ring(both_ways: bool, relays: bool) -> Cluster {
    Cluster::build(Membership::new(4), |node| {
        node.partners = vec![rm((node.id.0 + 1) % 4)];
        if both_ways {
            node.partners.push(rm((node.id.0 + 3) % 4));
        }
        node.relays = relays;
    })
}

/// On a ring, a replica learns about distant replicas only if its neighbours relay their tables, and if a
/// replica with a log keeps asking. Otherwise, it never hears that they have its records.
#[test]
fn logs_drain_on_a_ring_with_relays() {
    for both_ways in [false, true] {
        for home in 0..4 {
            let mut cluster = ring(both_ways, true);
            let ann = cluster.client(rm(home));
            cluster.post(ann, "a");
            cluster.settle();
            cluster.assert_converged();

            cluster.post(ann, "b");
            cluster.settle();
            cluster.assert_converged();
        }
    }
}

/// Without relaying, a replica on a ring never learns that distant replicas have its records.
#[test]
fn logs_do_not_drain_on_a_ring_without_relays() {
    let mut cluster = ring(true, false);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");

    cluster.settle();

    for member in cluster.membership.members() {
        assert_eq!(cluster.applied(member), ["a"], "updates arrive all the same");
        assert_eq!(cluster.replica(member).log_len(), 1);
    }
}

/// A faulty client sends one identifier with two different dependencies. While one of the records is blocked,
/// the identifier stays in the table despite acknowledgements. Otherwise, the update would be applied again.
#[test]
fn identifier_stays_while_a_record_of_it_is_blocked() {
    let record = |origin, prev: Timestamp, seq, number, acknowledged| {
        let serial = |number| Serial { incarnation: 0, number };
        let id = RequestId { client: ClientId(0), serial: serial(number) };
        let acknowledged = serial(acknowledged);
        let op = format!("{number}");
        let update = Update::new(op, prev.clone(), id, acknowledged, Default::default());
        Arc::new(LogRecord::new(rm(origin), prev.with(rm(origin), seq), update))
    };

    let mut replica = DurableState::<Transcript>::empty(2);
    let mut log = |replica_ts, records| {
        replica.commit(&STANDARD, &Change::Log { replica_ts, records });
        replica.clone()
    };

    let applied = log(ts([1, 0]), vec![record(0, ts([0, 0]), 1, 1, 1)]);
    assert_eq!(applied.value().0, ["1"]);
    let waits = log(ts([1, 1]), vec![record(1, ts([3, 0]), 1, 1, 1)]);
    assert_eq!(waits.pending_count(), 1);
    let mut acknowledged = log(ts([2, 1]), vec![record(0, ts([1, 0]), 2, 2, 2)]);

    acknowledged.commit(&STANDARD, &Change::Discard { upto: ts([2, 0]) });
    assert_eq!(acknowledged.executed_count(), 2, "request 1 stays although it is acknowledged");

    let records = vec![record(0, ts([2, 0]), 3, 3, 2)];
    acknowledged.commit(&STANDARD, &Change::Log { replica_ts: ts([3, 1]), records });
    assert_eq!(
        (acknowledged.value().0.clone(), acknowledged.pending_count()),
        (vec!["1".into(), "2".into(), "3".into()], 0)
    );
}

/// Remembers the applied operations, and the last argument of `settled`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Settling(Vec<u64>, Option<Timestamp>);

impl Service for Settling {
    type Op = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, update: AppliedUpdate<'_, u64>) {
        self.0.push(*update.op);
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        self.1 = Some(everywhere.clone());
    }

    fn answer(&self, (): &()) {}
}

/// Adds the next record of `origin`: request `number` of a client, which acknowledges the earlier ones.
fn add(
    replica: &mut DurableState<Settling>,
    origin: u16,
    prev: Timestamp,
    client: u64,
    number: u64,
) {
    let seq = replica.count_of(rm(origin)) + 1;
    let id = RequestId { client: ClientId(client), serial: Serial { incarnation: 0, number } };
    let ts = prev.with(rm(origin), seq);
    let op = 10 * client + number;
    let update = Update::new(op, prev, id, id.serial, Default::default());

    let records = vec![Arc::new(LogRecord::new(rm(origin), ts, update))];
    let replica_ts = replica.replica_ts().with(rm(origin), seq);
    replica.commit(&STANDARD, &Change::Log { replica_ts, records });
    assert!(replica.is_sound());
}

fn discard_all(replica: &mut DurableState<Settling>) {
    replica.commit(&STANDARD, &Change::Discard { upto: replica.replica_ts().clone() });
    assert!(replica.is_sound());
}

/// Returns a replica that has tried to discard three records. The first and the third, from client 1, are
/// still blocked on rm0:1. The second one was applied.
fn with_passed_records() -> DurableState<Settling> {
    let mut replica = DurableState::empty(2);
    add(&mut replica, 1, ts([1, 0]), 1, 0);
    add(&mut replica, 1, ts([0, 0]), 2, 0);
    add(&mut replica, 1, ts([1, 1]), 1, 1);
    discard_all(&mut replica);
    replica
}

#[test]
fn blocked_records_stay_and_nothing_is_settled() {
    let replica = with_passed_records();

    assert_eq!(replica.log().map(|record| record.update.op).collect::<Vec<_>>(), [10, 11]);
    assert_eq!(*replica.value(), Settling(vec![20], None));
    assert_eq!(
        (0..2).flat_map(|origin| replica.records_after(rm(origin), 0)).count(),
        0,
        "every peer has them"
    );
}

#[test]
fn record_that_is_applied_late_leaves_nothing_behind() {
    let mut replica = with_passed_records();

    add(&mut replica, 0, ts([0, 0]), 3, 0);
    discard_all(&mut replica);

    assert_eq!(*replica.value(), Settling(vec![20, 30, 10, 11], Some(ts([1, 3]))));
    assert_eq!((replica.log_len(), replica.executed_count()), (0, 3));
}

#[test]
fn restore_applies_records_that_collection_has_passed() {
    let restored = super::restoring::restored(&with_passed_records(), 2).durable;

    assert_eq!(restored.value().0, [20, 10, 11]);
    assert_eq!((restored.log_len(), restored.is_sound()), (0, true));
}

/// Removing the identifiers of a whole backlog in one step would stall queries.
#[test]
fn identifiers_of_trimmed_records_leave_in_steps() {
    let mut replica = DurableState::<Settling>::empty(1);
    let mut add_then = |numbers: RangeInclusive<u64>,
                        removal: fn(Timestamp) -> Change<Settling>| {
        let replica_ts = ts([*numbers.end()]);
        let record = |number| {
            let serial = Serial { incarnation: 0, number };
            let id = RequestId { client: ClientId(1), serial };
            let update =
                Update { id, period: 0, acknowledged: serial, prev: ts([0]), op: 0, time_ms: 0 };
            Arc::new(LogRecord::new(rm(0), ts([number]), update))
        };

        let records = numbers.map(record).collect();
        replica.commit(&STANDARD, &Change::Log { replica_ts: replica_ts.clone(), records });
        replica.commit(&STANDARD, &removal(replica_ts));
        replica.executed_count()
    };

    let counts = [
        add_then(1..=5_000, |upto| Change::Trim { upto }),
        add_then(5_001..=5_001, |upto| Change::Discard { upto }),
        add_then(5_002..=5_002, |upto| Change::Discard { upto }),
    ];

    assert_eq!(counts, [5_000, 5_000 - 4_096, 1]);
}

/// No peer reports anything new, so only the late record itself gives a reason to collect.
#[test]
fn timer_discards_a_record_that_was_applied_late() {
    let mut replica = DurableState::empty(2);
    replica.add_all(ts([1, 0]), rm(1), [1]);
    replica.discard(ts([0, 1]));
    replica.add_all(ts([0, 0]), rm(0), [1]);
    let node = ReplicaNode::new(rm(0), Membership::new(2));
    let mut state = node.start(replica, &mut Effects::default());

    node.on_gossip_timer(&mut state, rm(1), &mut Effects::default());

    assert_eq!(keys(state.durable.log()), [(0, 1)]);
}

/// Returns a record with request `number` of fe0, which acknowledges the earlier ones.
fn numbered(origin: ReplicaId, number: u64) -> LogRecord<Transcript> {
    let mut record = record_after(ts([0, 0]), origin, 1);
    record.update.id = RequestId::in_model(0, number);
    record.update.acknowledged = record.update.id.serial;
    record
}

#[test]
fn highest_acknowledgement_removes_identifiers_and_decisions() {
    let [first, last] = [0, 9].map(|number| RequestId::in_model(0, number));
    let mut replica = DurableState::empty(2);
    replica.add(numbered(rm(0), 9));
    replica.add(numbered(rm(1), 5));
    replica.add(numbered(ReplicaId::SEQUENCER, 0));

    replica.discard(replica.replica_ts().clone());

    assert_eq!(replica.executed_in(first..=last).collect::<Vec<_>>(), [last]);
    assert_eq!(replica.decided(first), None);
}

#[test]
fn identifier_that_outlasts_its_period_keeps_its_decision() {
    let ordered = numbered(ReplicaId::SEQUENCER, 0);
    let id = ordered.update.id;
    let mut replica = DurableState::empty(2);
    replica.add(ordered.clone());
    replica.add(numbered(rm(0), 1));

    replica.causal.executed.expire(0, [id].into_iter());

    assert_eq!(replica.executed().collect::<Vec<_>>(), [(id, ordered.ts)]);
    assert_eq!(replica.decided(id), Some(ordered.update.op));
}
