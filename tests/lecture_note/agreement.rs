//! Statements 22 to 50, without the costs: the communication between replicas.

use crate::common::*;
use chinwag_proto::{
    Event, Message, Sender,
    causal::{LogRecord, RecordKey, RequestId, Routing, Timestamp, Update},
    membership::Membership,
};
use std::sync::Arc;

/// Statement 22 of `docs/learn/textbook-to-code.md`.
#[test]
fn one_gossip_message_carries_several_updates() {
    let mut cluster = Cluster::build(Membership::new(2), |node| node.batch = 3);
    let ann = cluster.client(rm(0));

    cluster.post(ann, "a1");
    cluster.post(ann, "a2");
    assert_eq!(cluster.count("gossip"), 0);
    cluster.post(ann, "a3");

    assert_eq!(cluster.count("gossip"), 1);
    cluster.deliver_all();
    assert_eq!(cluster.applied(rm(1)), ["a1", "a2", "a3"]);
}

/// Statement 23 of `docs/learn/textbook-to-code.md`.
#[test]
fn replica_pulls_missing_dependencies() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(2));

    assert_eq!(cluster.ask(ann), None);
    assert_eq!(cluster.network.len(), 1);
    assert!(cluster.network[0].is("pull") && cluster.network[0].goes(rm(2), rm(0)));
    cluster.deliver_all();

    assert_eq!(cluster.clients[ann].answers, [["a"]]);
    assert_eq!((cluster.count("pull"), cluster.count("gossip")), (1, 1), "and no timer fired");
}

/// Statement 24 of `docs/learn/textbook-to-code.md`.
#[test]
fn update_carries_operation_dependencies_and_identifier() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");

    let id = cluster.update(ann, "b");

    let Message::Update(update) = &cluster.network[0].message else { panic!("an update") };
    let acknowledged = id.serial; // All earlier requests are finished.
    assert_eq!(
        *update,
        Update { id, period: 0, acknowledged, prev: ts([1, 0]), op: "b".into(), time_ms: 0 }
    );
}

/// Statement 25 of `docs/learn/textbook-to-code.md`.
#[test]
fn an_update_sent_to_two_replicas_is_applied_once() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client_with(Routing::Home(rm(0)), |front_end| front_end.copies = 2);
    let id = cluster.update(ann, "a");
    let identifiers = cluster.network.iter().map(|p| match &p.message {
        Message::Update(update) => update.id,
        other => panic!("{other:?}"),
    });
    assert_eq!(identifiers.collect::<Vec<_>>(), [id, id]);

    cluster.settle();

    assert_eq!(cluster.records_of(id), [ts([1, 0]), ts([0, 1])]);
    assert_eq!([cluster.applied(rm(0)), cluster.applied(rm(1))], [["a"], ["a"]]);
    assert_eq!(cluster.clients[ann].state.ts, ts([1, 1]), "both replies count");
}

/// Sends an update, drops the reply, and lets the client retry until a duplicate is on its way to `home`.
fn send_and_retry(cluster: &mut Cluster, client: usize, text: &str, home: u16) -> RequestId {
    let id = cluster.update(client, text);
    cluster.deliver_where(|p| p.is("update"));
    cluster.take_where(|p| p.is("update reply"));

    cluster.retry(client);
    cluster.take_where(|p| p.is("update") && !p.goes_to(rm(home)));
    while cluster.clients[client].state.contact != rm(home) {
        cluster.retry(client);
        cluster.take_where(|p| p.is("update") && !p.goes_to(rm(home)));
    }
    id
}

/// Statement 26 of `docs/learn/textbook-to-code.md`.
#[test]
fn an_update_that_ran_is_not_recorded_again() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    let id = send_and_retry(&mut cluster, ann, "a", 0);
    assert_eq!(cluster.applied(rm(0)), ["a"]);

    cluster.exchange(id);

    assert_eq!(cluster.records_of(id), [ts([1, 0])]);
    assert_eq!(cluster.acknowledged_ts(id), Some(ts([1, 0])), "the reply had been lost");
}

/// Statement 27 of `docs/learn/textbook-to-code.md`.
#[test]
fn blocked_update_is_not_recorded_again() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));
    let id = send_and_retry(&mut cluster, ann, "b", 1);
    assert_eq!(cluster.applied(rm(1)), [""; 0]);

    cluster.exchange(id);

    assert_eq!(cluster.records_of(id), [ts([1, 1])]);
    assert_eq!(cluster.acknowledged_ts(id), Some(ts([1, 1])), "its timestamp, not the value's");
}

/// Statement 28 of `docs/learn/textbook-to-code.md`.
#[test]
fn accepting_an_update_moves_the_replicas_own_entry_only() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));

    cluster.post(ann, "b");

    assert_eq!(*cluster.replica(rm(1)).replica_ts(), ts([0, 1]), "only its own entry grows");
}

/// Statement 29 of `docs/learn/textbook-to-code.md`. The invariant checker checks this at every step. Here
/// the updates are concurrent.
#[test]
fn timestamps_are_unique() {
    let mut cluster = Cluster::with_replicas(2);
    let clients = [0, 1, 0].map(|n| cluster.client(rm(n)));

    let mut stamps: Vec<_> =
        clients.iter().map(|client| cluster.post(*client, format!("by {client}"))).collect();

    stamps.sort_by(Timestamp::total_cmp);
    assert_eq!(stamps, [ts([0, 1]), ts([1, 0]), ts([2, 0])]);
}

/// Statements 30 and 31 of `docs/learn/textbook-to-code.md`.
#[test]
fn timestamp_of_a_record_adds_one_to_its_dependencies() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(2));
    let id = cluster.update(ann, "b");
    cluster.exchange(id);

    let record = cluster.replica(rm(2)).record(RecordKey { origin: rm(2), seq: 1 });

    let acknowledged = id.serial;
    let update =
        Update { id, period: 0, acknowledged, prev: ts([1, 0, 0]), op: "b".into(), time_ms: 0 };
    let expected = LogRecord::new(rm(2), ts([1, 0, 1]), update);
    assert_eq!(record, Some(Arc::new(expected)));
}

/// Statement 32 of `docs/learn/textbook-to-code.md`.
#[test]
fn the_client_merges_the_timestamp_of_a_reply() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));
    cluster.ask(ann); // The query has to wait.
    cluster.settle();

    cluster.post(ann, "b");

    assert_eq!(cluster.clients[ann].state.ts, ts([1, 1]));
}

/// Statements 33, 34 and 35 of `docs/learn/textbook-to-code.md`.
#[test]
fn stable_update_is_applied_and_remembered() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));

    let id = cluster.update(ann, "a");
    cluster.exchange(id);

    let replica = cluster.replica(rm(0));
    assert_eq!(replica.value().0, ["a"]);
    assert_eq!(*replica.value_ts(), ts([1, 0]));
    assert_eq!(replica.executed().find(|(known, _)| *known == id), Some((id, ts([1, 0]))));
}

/// Statements 36 and 37 of `docs/learn/textbook-to-code.md`.
#[test]
fn acknowledged_records_are_not_sent_again() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.gossip(rm(0), rm(1));
    assert_eq!(
        cluster.state(rm(0)).causal.timestamp_table[1],
        ts([0, 0]),
        "sending alone does not advance the table"
    );
    cluster.gossip(rm(1), rm(0));
    assert_eq!(cluster.state(rm(0)).causal.timestamp_table[1], ts([1, 0]));

    cluster.post(ann, "b");
    cluster.tick(rm(0), rm(1));

    let Message::Gossip(gossip) = &cluster.network[0].message else { panic!("gossip") };
    let texts: Vec<_> = gossip.log.iter().map(|record| record.update.op.as_str()).collect();
    assert_eq!(texts, ["b"]);
}

/// Statement 38 of `docs/learn/textbook-to-code.md`.
#[test]
fn gossip_is_the_log_and_the_replica_timestamp() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");

    cluster.tick(rm(0), rm(1));

    let Message::Gossip(gossip) = &cluster.network[0].message else { panic!("gossip") };
    assert_eq!(gossip.log, cluster.replica(rm(0)).log().collect::<Vec<_>>());
    assert_eq!(gossip.ts, *cluster.replica(rm(0)).replica_ts());
    assert!(gossip.complete && gossip.asks);
}

/// Statement 39 of `docs/learn/textbook-to-code.md`.
#[test]
fn records_that_are_held_already_are_left_out() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.gossip(rm(0), rm(1));
    let journal = cluster.replicas[1].journal.len();

    cluster.gossip(rm(0), rm(1)); // rm0 has not received an acknowledgement, so it sends the record again.

    assert_eq!(cluster.replicas[1].journal.len(), journal, "nothing new");
    assert_eq!(cluster.applied(rm(1)), ["a"]);
}

/// Statement 40 of `docs/learn/textbook-to-code.md`.
#[test]
fn gossiped_updates_are_applied_in_causal_order() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(2));
    cluster.post(ann, "first");
    cluster.turn_to(ann, rm(1));
    cluster.post(ann, "second");
    cluster.turn_to(ann, rm(0));
    cluster.post(ann, "third");

    // In the order of their keys, the last update would come first.
    cluster.take_where(|p| p.is("pull"));
    cluster.gossip(rm(2), rm(1));
    cluster.gossip(rm(1), rm(0));

    assert_eq!(cluster.applied(rm(0)), ["first", "second", "third"]);
}

/// Statement 41 of `docs/learn/textbook-to-code.md`.
#[test]
fn a_record_leaves_the_log_when_everyone_holds_it() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.gossip(rm(0), rm(1));
    cluster.gossip(rm(1), rm(0));
    assert_eq!(cluster.replica(rm(0)).log_len(), 1, "rm2 has not confirmed the record");

    cluster.gossip(rm(0), rm(2));
    cluster.gossip(rm(2), rm(0));

    assert_eq!(cluster.replica(rm(0)).log_len(), 0);
}

/// Statement 42 of `docs/learn/textbook-to-code.md`. Differs from the paper: the published description
/// removes an identifier when every replica has applied the update. A copy of the request may arrive even
/// later, and would be applied again. Here, the identifier stays until every replica is known to reject the
/// copy. This is the case when all replicas hold a later update of the client that acknowledges the request.
#[test]
fn an_identifier_outlives_its_record_until_it_is_acknowledged() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    let id = cluster.update(ann, "a");
    let late = cluster.network[0].clone();
    cluster.settle();
    assert_eq!(cluster.replica(rm(0)).log_len(), 0, "ran everywhere");
    assert!(cluster.replica(rm(0)).has_executed(id));

    cluster.arrive(late.clone());
    assert_eq!(cluster.records_of(id).len(), 1);
    cluster.deliver_all();

    let next = cluster.update(ann, "b");
    cluster.settle();

    for member in cluster.membership.members() {
        assert_eq!(
            cluster.replica(member).executed().map(|(id, _)| id).collect::<Vec<_>>(),
            [next]
        );
    }
    cluster.arrive(late);
    assert_eq!(cluster.applied(rm(0)), ["a", "b"]);
}

/// Statement 43 of `docs/learn/textbook-to-code.md`.
#[test]
fn gossip_is_merged_into_the_replica_timestamp() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [0, 1].map(|n| cluster.client(rm(n)));
    cluster.post(ann, "a1");
    cluster.post(ann, "a2");
    cluster.post(bob, "b");

    cluster.gossip(rm(0), rm(1));

    assert_eq!(*cluster.replica(rm(1)).replica_ts(), ts([2, 1]));
}

/// Statement 44 of `docs/learn/textbook-to-code.md`.
#[test]
fn one_reachable_replica_is_enough() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(1));
    cluster.crash(rm(0));
    cluster.crash(rm(2));

    for n in 1..=3 {
        cluster.post(ann, format!("a{n}"));
        assert_eq!(cluster.ask(ann).map(|answer| answer.len()), Some(n));
    }
}

/// Statement 49 of `docs/learn/textbook-to-code.md`. Differs from the paper: Ladin et al. acknowledge each
/// update by a separate message, and keep the acknowledgement until a clock shows that no late message can
/// arrive. Here, each update acknowledges all earlier ones, and no clock is needed.
#[test]
fn acknowledgements_travel_with_updates_and_need_no_clock() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));

    for n in 1..=20 {
        cluster.post(ann, format!("a{n}"));
        cluster.settle();
        assert_eq!(cluster.replica(rm(0)).executed_count(), 1, "after {n} updates");
    }

    assert_eq!((cluster.count("update"), cluster.count("update reply")), (20, 20));
    assert_eq!(cluster.messages(), 40 + cluster.count("gossip"), "there is no other kind");
}

/// Statement 50 of `docs/learn/textbook-to-code.md`, its first half.
#[test]
fn a_replica_recovers_from_its_journal() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.gossip(rm(0), rm(1));
    cluster.post(ann, "b");
    let before = cluster.replica(rm(0)).clone();

    cluster.crash(rm(0));
    cluster.recover(rm(0));

    assert_eq!(*cluster.replica(rm(0)), before);
    assert_eq!(cluster.post(ann, "c"), ts([3, 0]), "no number is used twice");
    cluster.settle();
    cluster.assert_converged();
    let lost = |(s, e): &(Sender, Event<_>)| matches!((s, e), (_, Event::StateLost { .. }));
    assert!(!cluster.events.iter().any(lost));
}
