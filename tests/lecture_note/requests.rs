//! Statements 1 to 21: guarantees for clients, requests, responses, coordination.

use crate::common::*;
use chinwag_proto::{
    Effects, Message,
    causal::{ClientId, FrontEnd, Routing},
    membership::Membership,
    service::Request,
};

/// Statement 1 of `docs/learn/textbook-to-code.md`.
#[test]
fn every_replica_holds_the_data() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");

    cluster.settle();

    for member in cluster.membership.members() {
        assert_eq!(cluster.applied(member), ["a"]);
    }
}

/// Statement 2 of `docs/learn/textbook-to-code.md`.
#[test]
fn replicas_gossip_by_timer() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    assert_eq!(cluster.count("gossip"), 0, "no gossip is sent before the timer fires");

    cluster.gossip(rm(0), rm(1));

    assert_eq!(cluster.count("gossip"), 1);
    assert_eq!(cluster.applied(rm(1)), ["a"]);
}

/// Statement 3 of `docs/learn/textbook-to-code.md`.
#[test]
fn a_query_changes_nothing() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    let before = cluster.replica(rm(0)).clone();
    let journal = cluster.replicas[0].journal.len();

    assert_eq!(cluster.ask(ann), Some(vec!["a".into()]));

    assert_eq!(*cluster.replica(rm(0)), before);
    assert_eq!(cluster.replicas[0].journal.len(), journal);
}

/// Statement 4 of `docs/learn/textbook-to-code.md`. An update cannot read anything, because `Service::apply`
/// returns nothing.
#[test]
fn an_update_is_answered_with_its_timestamp_only() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));

    let stamp = cluster.post(ann, "a");

    assert_eq!(stamp, ts([1, 0]));
    assert!(cluster.clients[ann].answers.is_empty());
}

/// Statement 5 of `docs/learn/textbook-to-code.md`.
#[test]
fn a_client_may_send_each_request_to_another_replica() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client_with(Routing::Any, |_| ());

    for n in 0..3 {
        cluster.turn_to(ann, rm(n));
        cluster.post(ann, format!("at {n}"));
    }

    assert_eq!(cluster.clients[ann].state.ts, ts([1, 1, 1]));
    cluster.settle();
    assert_eq!(cluster.applied(rm(2)), ["at 0", "at 1", "at 2"]);
}

/// Statement 6 of `docs/learn/textbook-to-code.md`. The client stops using a replica that does not answer.
/// The driver measures response times.
#[test]
fn a_client_turns_to_an_available_replica() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.crash(rm(0));
    let update = cluster.update(ann, "a");
    cluster.deliver_all();
    assert_eq!(cluster.acknowledged_ts(update), None);

    cluster.retry(ann);
    cluster.deliver_all();

    assert_eq!(cluster.acknowledged_ts(update), Some(ts([0, 1])));
    assert_eq!(cluster.clients[ann].state.contact, rm(1));
}

/// Statement 7 of `docs/learn/textbook-to-code.md`, writes: a client reads its own writes at every replica.
#[test]
fn a_client_reads_its_own_writes_at_any_replica() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");

    cluster.turn_to(ann, rm(1));
    assert_eq!(cluster.ask(ann), None, "rm1 has nothing yet");
    cluster.gossip(rm(0), rm(1));
    cluster.deliver_all();

    assert_eq!(cluster.clients[ann].answers, [["a"]]);
}

/// Statement 7 of `docs/learn/textbook-to-code.md`, reads: a client continues to see every update that it has
/// seen once.
#[test]
fn a_client_never_reads_less_than_before() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(0))];
    cluster.post(ann, "a");
    assert_eq!(cluster.ask(bob), Some(vec!["a".into()]));

    cluster.turn_to(bob, rm(1));

    assert_eq!(cluster.ask(bob), None, "rm1 lacks an update that bob has read");
    cluster.gossip(rm(0), rm(1));
    cluster.deliver_all();
    assert_eq!(cluster.clients[bob].answers[1], ["a"]);
}

/// Statement 8 of `docs/learn/textbook-to-code.md`.
#[test]
fn consistency_holds_while_replicas_cannot_communicate() {
    let mut cluster = Cluster::with_replicas(3);
    cluster.isolated.extend([rm(0), rm(1), rm(2)]);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    assert_eq!(cluster.ask(ann), Some(vec!["a".into()]));

    cluster.turn_to(ann, rm(1));
    assert_eq!(cluster.ask(ann), None, "rm1 must not give a stale answer");
    cluster.turn_to(ann, rm(0));
    cluster.retry(ann); // The client turns to rm1.
    cluster.retry(ann); // The client turns to rm2.
    cluster.retry(ann); // The client returns to its first replica.
    cluster.deliver_all();

    assert_eq!(cluster.clients[ann].answers, [["a"], ["a"]]);
}

/// Statement 9 of `docs/learn/textbook-to-code.md`.
#[test]
fn a_timestamp_has_one_entry_for_each_member() {
    let mut cluster = Cluster::build(Membership::new(3), |_| ());
    for member in cluster.membership.members() {
        let state = cluster.state(member);
        assert_eq!(*state.durable.replica_ts(), ts([0, 0, 0]));
        assert_eq!(
            state.causal.timestamp_table,
            vec![ts([0, 0, 0]); 3],
            "the table has a row for each replica"
        );
    }

    let ann = cluster.client(rm(1));

    assert_eq!(cluster.post(ann, "a"), ts([0, 1, 0]));
}

/// Statement 10 of `docs/learn/textbook-to-code.md`.
#[test]
fn all_replicas_receive_all_updates_despite_losses() {
    let mut cluster = Cluster::with_replicas(3);
    let clients = [0, 1, 2].map(|n| cluster.client(rm(n)));
    for (n, client) in clients.into_iter().enumerate() {
        cluster.post(client, format!("from {n}"));
    }
    for _ in 0..5 {
        for (from, to) in pairs(cluster.membership) {
            cluster.tick(from, to);
        }
        cluster.take_where(|p| p.is("gossip"));
    }

    cluster.settle();

    cluster.assert_converged();
    assert_eq!(cluster.applied(rm(0)).len(), 3);
}

/// Statement 11 of `docs/learn/textbook-to-code.md`.
#[test]
fn causally_ordered_updates_run_in_that_order_everywhere() {
    let mut cluster = Cluster::with_replicas(3);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(0))];
    cluster.post(ann, "question");
    assert!(cluster.ask(bob).is_some());
    cluster.turn_to(bob, rm(1));
    cluster.post(bob, "answer");

    cluster.gossip(rm(1), rm(2));
    assert_eq!(cluster.applied(rm(2)), [""; 0], "the answer waits for the question");
    cluster.settle();

    for member in cluster.membership.members() {
        assert_eq!(cluster.applied(member), ["question", "answer"]);
    }
}

/// Statement 14 of `docs/learn/textbook-to-code.md`.
#[test]
fn client_without_newer_dependencies_may_read_stale_data() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [0, 1].map(|n| cluster.client(rm(n)));

    cluster.post(ann, "a");

    assert_eq!(cluster.ask(bob), Some(vec![]));
}

/// Statement 15 of `docs/learn/textbook-to-code.md`.
#[test]
fn a_client_stays_with_its_replica() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(1));

    for n in 1..=3 {
        assert_eq!(cluster.post(ann, format!("a{n}")), ts([0, n, 0]));
    }

    assert_eq!(cluster.clients[ann].state.contact, rm(1));
}

/// Statement 16 of `docs/learn/textbook-to-code.md`.
#[test]
fn query_blocks_until_the_replica_has_caught_up() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));

    assert_eq!(cluster.ask(ann), None);
    cluster.update(ann, "b");

    assert_eq!(cluster.state(rm(1)).causal.waiting.len(), 1);
    assert_eq!(cluster.clients[ann].state.outbox.len(), 1, "the query blocks later requests");
    cluster.settle();
    assert_eq!(cluster.clients[ann].answers, [["a"]]);
    assert!(cluster.state(rm(1)).causal.waiting.is_empty());
}

/// Statement 17 of `docs/learn/textbook-to-code.md`.
#[test]
fn an_update_returns_to_its_client_at_once() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));

    for n in 1..=3 {
        cluster.update(ann, format!("a{n}"));
    }

    assert!(cluster.events.is_empty(), "nothing has been answered");
    assert_eq!(cluster.network.len(), 1, "the others wait for its timestamp");
    cluster.settle();
    assert_eq!(cluster.applied(rm(1)), ["a1", "a2", "a3"]);
}

/// Statement 18 of `docs/learn/textbook-to-code.md`.
#[test]
fn an_update_is_answered_before_it_runs() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));

    assert_eq!(cluster.post(ann, "b"), ts([1, 1]));

    assert_eq!(cluster.applied(rm(1)), [""; 0]);
    assert_eq!(cluster.replica(rm(1)).pending_count(), 1);
}

/// Statements 19 and 20 of `docs/learn/textbook-to-code.md`.
#[test]
fn an_update_is_held_until_gossip_brings_its_dependencies() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));
    cluster.post(ann, "b");
    assert_eq!(cluster.timestamps(rm(1)), (ts([0, 1]), ts([0, 0])));

    cluster.gossip(rm(0), rm(1));

    assert_eq!(cluster.applied(rm(1)), ["a", "b"]);
    assert_eq!(cluster.timestamps(rm(1)), (ts([1, 1]), ts([1, 1])));
}

/// Statement 21 of `docs/learn/textbook-to-code.md`.
#[test]
fn client_keeps_the_value_timestamp_of_an_answer() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(0))];
    cluster.post(ann, "a");
    assert_eq!(cluster.clients[bob].state.ts, ts([0, 0]));

    cluster.ask(bob);

    assert_eq!(cluster.clients[bob].state.ts, ts([1, 0]));
}

/// Statement 48 of `docs/learn/textbook-to-code.md`: a message between clients carries the timestamp of its
/// sender.
#[test]
fn clients_that_talk_to_each_other_stay_consistent() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [0, 1].map(|n| cluster.client(rm(n)));
    cluster.update(ann, "a");
    cluster.tell(ann, bob, "I posted something");
    cluster.deliver_all();
    assert_eq!(cluster.clients[bob].told, ["I posted something"]);

    assert_eq!(cluster.ask(bob), None, "bob knows of it, rm1 does not");
    cluster.settle();

    assert_eq!(cluster.clients[bob].answers, [["a"]]);
}

/// Statement 48 of `docs/learn/textbook-to-code.md`: a client can continue its session at another front end,
/// with its timestamp.
#[test]
fn session_can_move_to_another_client() {
    let membership = Membership::new(2);
    let front_end = FrontEnd::new(ClientId(7), 0, membership, Routing::Home(rm(1)));

    let mut state = front_end.start::<Transcript>(ts([3, 0]));
    let mut fx = Effects::default();
    front_end.on_request(&mut state, Request::Query(()), &mut fx);

    let [(_, Message::Query { prev, .. })] = &fx.sends[..] else { panic!("{fx:?}") };
    assert_eq!(*prev, ts([3, 0]));
}
