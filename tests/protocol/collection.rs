//! When a replica may discard log records and identifiers. See `docs/corner-cases.md`.

use crate::common::*;
use chinwag_proto::{
    AppliedUpdate, Change, ClientId, LogRecord, Membership, Replica, RequestId, Sender, Serial,
    Service, Timestamp, Update, rules::STANDARD,
};
use serde::{Deserialize, Serialize};
use std::{ops::RangeInclusive, sync::Arc};

/// A copy of a request arrives after its record and its identifier were removed. It arrives at a replica that
/// had never received it from the client.
/// See `docs/corner-cases.md#c11-a-late-duplicate-after-everything-was-collected`.
#[test]
fn late_copy_of_a_forgotten_request_makes_no_record() {
    for late_at in 0..3 {
        let mut cluster = Cluster::of(3);
        let ann = cluster.client(rm(0));
        let id = cluster.update(ann, "a");
        let mut copy = cluster.network[0].clone();
        copy.to = Sender::Replica(rm(late_at));
        cluster.settle();
        cluster.post(ann, "b");
        cluster.settle();
        cluster.assert_converged();
        for manager in cluster.membership.members() {
            assert!(!cluster.replica(manager).has_executed(id), "collected");
        }

        cluster.arrive(copy);

        assert_eq!(cluster.records_of(id).len(), 1, "at rm{late_at}");
        assert!(cluster.network.is_empty(), "no client waits for an answer");
    }
}

/// While some replica does not know the acknowledgement, it would record a copy of the request. So all
/// replicas keep the identifier.
#[test]
fn identifier_stays_while_a_replica_could_record_it_again() {
    let mut cluster = Cluster::of(3);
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
    assert_eq!(cluster.records_of(id).len(), 2, "rm2 could not know better");
    cluster.deliver_all();
    cluster.isolated.clear();
    cluster.settle();

    // The observer has checked that every replica applied the update once.
    cluster.assert_converged();
}

/// Even if messages of the client are lost repeatedly, the replicas keep only the identifier of its last
/// update.
#[test]
fn lost_replies_leave_nothing_behind() {
    let mut cluster = Cluster::of(2);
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
/// See `docs/corner-cases.md#c14-logs-must-become-empty`.
#[test]
fn logs_drain_on_a_mesh() {
    for replicas in 1..=5 {
        let mut cluster = Cluster::of(replicas);
        let ann = cluster.client(rm(0));
        cluster.post(ann, "a");
        cluster.post(ann, "b");

        cluster.settle();

        cluster.assert_converged();
    }
}

/// Creates a ring in which each replica gossips to the next one, or to both neighbours.
fn ring(both_ways: bool, relays: bool) -> Cluster {
    Cluster::build(Membership::of(4), |manager| {
        manager.partners = vec![rm((manager.id.0 + 1) % 4)];
        if both_ways {
            manager.partners.push(rm((manager.id.0 + 3) % 4));
        }
        manager.relays = relays;
    })
}

/// On a ring, a replica learns about distant replicas only if its neighbours relay their tables, and if a
/// replica with a log keeps asking. Otherwise, nobody tells rm0 the later news of rm1.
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

    for manager in cluster.membership.members() {
        assert_eq!(cluster.ran(manager), ["a"], "updates arrive all the same");
        assert_eq!(cluster.replica(manager).log_len(), 1);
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
        let update = Update {
            id,
            period: 0,
            acknowledged,
            prev: prev.clone(),
            op: format!("{number}"),
            time_ms: 0,
        };
        Arc::new(LogRecord::new(rm(origin), prev.with(rm(origin), seq), update))
    };
    let mut replica = Replica::<Transcript>::empty(2);
    let mut log = |replica_ts, records| {
        replica.commit(&STANDARD, &Change::Log { replica_ts, records });
        replica.clone()
    };
    let ran = log(ts([1, 0]), vec![record(0, ts([0, 0]), 1, 1, 1)]);
    assert_eq!(ran.value().0, ["1"]);
    let waits = log(ts([1, 1]), vec![record(1, ts([3, 0]), 1, 1, 1)]);
    assert_eq!(waits.pending_count(), 1);
    let mut acknowledged = log(ts([2, 1]), vec![record(0, ts([1, 0]), 2, 2, 2)]);

    acknowledged.commit(&STANDARD, &Change::Discard { upto: ts([2, 0]) });
    assert_eq!(acknowledged.executed_count(), 2, "both, though 1 is acknowledged everywhere");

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
fn add(replica: &mut Replica<Settling>, origin: u16, prev: Timestamp, client: u64, number: u64) {
    let seq = replica.count_of(rm(origin)) + 1;
    let id = RequestId { client: ClientId(client), serial: Serial { incarnation: 0, number } };
    let ts = prev.with(rm(origin), seq);
    let update = Update {
        id,
        period: 0,
        acknowledged: id.serial,
        prev,
        op: 10 * client + number,
        time_ms: 0,
    };
    let records = vec![Arc::new(LogRecord::new(rm(origin), ts, update))];
    let replica_ts = replica.replica_ts().with(rm(origin), seq);
    replica.commit(&STANDARD, &Change::Log { replica_ts, records });
    assert!(replica.is_sound());
}

fn discard_all(replica: &mut Replica<Settling>) {
    replica.commit(&STANDARD, &Change::Discard { upto: replica.replica_ts().clone() });
    assert!(replica.is_sound());
}

/// Collection has passed two updates of client 1 that wait for rm0:1, and an applied one between them.
fn with_passed_records() -> Replica<Settling> {
    let mut replica = Replica::empty(2);
    add(&mut replica, 1, ts([1, 0]), 1, 0);
    add(&mut replica, 1, ts([0, 0]), 2, 0);
    add(&mut replica, 1, ts([1, 1]), 1, 1);
    discard_all(&mut replica);
    replica
}

#[test]
fn blocked_records_stay_and_are_not_settled() {
    let replica = with_passed_records();

    assert_eq!(replica.log().map(|record| record.update.op).collect::<Vec<_>>(), [10, 11]);
    assert_eq!(*replica.value(), Settling(vec![20], Some(ts([0, 2]))));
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
    let restored = super::restoring::restored(&with_passed_records(), 2).replica;

    assert_eq!(restored.value().0, [20, 10, 11]);
    assert_eq!((restored.log_len(), restored.is_sound()), (0, true));
}

/// A query would wait for a step that removes the identifiers of a whole backlog.
#[test]
fn identifiers_of_trimmed_records_leave_in_steps() {
    let mut replica = Replica::<Settling>::empty(1);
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
