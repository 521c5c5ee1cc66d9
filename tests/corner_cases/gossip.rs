//! Timestamps, gossip and pulls. See `docs/learn/corner-cases.md`.
//!
//! A *pull* is a replica's request for records that it lacks. `tests/common/mod.rs` explains the test
//! cluster.

use crate::common::*;
use chinwag_proto::{
    Effects, Gossip, Message, Sender, Timer,
    causal::{ClientId, GossipWindow, LogRecord, RequestId, Routing, Serial, Timestamp, Update},
    membership::Membership,
    node::{
        Change, DurableState, GOSSIP_ANSWER_MAX, GOSSIP_LOG_MAX, Input, ReplicaNode, ReplicaState,
    },
    rules::STANDARD,
};
use std::assert_matches;

/// An answer must not claim records that the replica holds but has not applied.
#[test]
fn a_client_never_learns_of_an_update_that_waits() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(1))];
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));
    cluster.post(ann, "b"); // This update waits for a.

    assert_eq!(cluster.ask(bob), Some(vec![]));

    assert_eq!(cluster.clients[bob].state.ts, ts([0, 0]), "not [0,1]");
}

/// In a lexicographic order, [0,1] would come before [1,0].
#[test]
fn a_query_waits_for_a_concurrent_update_too() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(1))];
    cluster.post(ann, "a");
    cluster.post(bob, "b");
    cluster.turn_to(bob, rm(0));

    assert_eq!(cluster.ask(bob), None);

    cluster.settle();
    assert_eq!(cluster.clients[bob].answers, [["a", "b"]]);
}

/// A replica must ignore a relayed timestamp table while it lacks some of the sender's records. Otherwise rm0
/// could discard an identifier while a duplicate from rm2 is still on its way. That run is too long for a
/// model.
#[test]
fn relayed_rows_count_only_with_all_records() {
    let mut cluster = Cluster::with_replicas(3);
    cluster.replicas[1].node.relays = true;
    let ann = cluster.client(rm(2));
    cluster.post(ann, "a");
    cluster.gossip(rm(2), rm(1));

    cluster.tick(rm(1), rm(0));
    let mut packet = cluster.take_where(|packet| packet.goes(rm(1), rm(0))).remove(0);
    let Message::Gossip(gossip) = &mut packet.message else { panic!("{packet:?}") };
    assert_eq!(gossip.table[2], ts([0, 0, 1]));

    // The record was in an earlier fragment, which is lost.
    gossip.log.clear();
    cluster.arrive(packet);

    assert_eq!(cluster.state(rm(0)).causal.timestamp_table[2], ts([0, 0, 0]));
}

/// Gossip in flight contains the records and the timestamp of the moment at which it was sent.
/// See `docs/learn/corner-cases.md#c28-copies-of-timestamps`.
#[test]
fn gossip_in_flight_does_not_change() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.tick(rm(0), rm(1));

    cluster.post(ann, "b");
    cluster.deliver_where(|p| p.is("gossip"));

    assert_eq!(*cluster.replica(rm(1)).replica_ts(), ts([1, 0]));
    assert_eq!(cluster.applied(rm(1)), ["a"]);
    assert!(cluster.should_gossip(rm(0), rm(1)), "rm0 must still send b");
}

/// The size of a message is limited, so a peer that was away for long gets the log in several messages. This
/// test does not use `Cluster`, whose checks would take minutes for so many updates.
#[test]
fn long_log_arrives_in_several_messages() {
    let (nodes, mut states) = pair_with_backlog(GOSSIP_LOG_MAX + 1);
    let mut gossip = |from: usize, to: usize| {
        let mut fx = Effects::default();
        nodes[from].on_gossip_timer(&mut states[from], rm(to as u16), &mut fx);
        let Some((_, Message::Gossip(gossip))) = fx.sends.pop() else { return 0 };
        let carried = gossip.log.len();
        nodes[to].on_gossip(&mut states[to], rm(from as u16), gossip, &mut Effects::default());
        carried
    };

    assert_eq!(gossip(0, 1), GOSSIP_LOG_MAX);
    gossip(1, 0); // rm1 acknowledges the records that it has received.
    assert_eq!(gossip(0, 1), 1);
    gossip(1, 0);
    // One step discards a limited number of records, so emptying the log takes several.
    for _ in 0..GOSSIP_LOG_MAX as u64 / nodes[0].limits.discard_records {
        gossip(0, 1);
    }

    let count = GOSSIP_LOG_MAX as u64 + 1;
    assert_eq!(*states[1].durable.replica_ts(), ts([count, 0]));
    assert_eq!(states[0].durable.log_len(), 0, "rm0 has discarded all records");
}

/// The receiver asks again, beginning after the last record that it has received.
#[test]
fn answer_to_a_pull_is_limited() {
    let (nodes, mut states) = pair_with_backlog(GOSSIP_ANSWER_MAX + 1);
    let mut carried = Vec::new();

    while states[1].durable.replica_ts() != states[0].durable.replica_ts() {
        let mut fx = Effects::default();
        let replica_ts = states[1].durable.replica_ts().clone();
        nodes[0].on_pull(&mut states[0], rm(1), replica_ts, &mut fx);
        let Some((_, Message::Gossip(gossip))) = fx.sends.pop() else { panic!("no answer") };
        carried.push(gossip.log.len());
        // The receiver logs these records, so its next pull begins after them.
        nodes[1].on_gossip(&mut states[1], rm(0), gossip, &mut Effects::default());
    }

    assert_eq!(carried, [GOSSIP_ANSWER_MAX, 1]);
}

/// Creates two replicas, of which the first has accepted this many updates.
fn pair_with_backlog(count: usize) -> ([ReplicaNode; 2], [ReplicaState<Transcript>; 2]) {
    let nodes = [0, 1].map(|n| ReplicaNode::new(rm(n), Membership::new(2)));
    let mut states =
        nodes.each_ref().map(|node| node.start(DurableState::empty(2), &mut Effects::default()));

    for n in 0..count as u64 {
        let id = RequestId { client: ClientId(n), serial: Serial::default() };
        let update = Update::new(String::new(), ts([0, 0]), id, id.serial, Default::default());
        nodes[0].on_update(&mut states[0], update, &mut Effects::default());
    }
    (nodes, states)
}

/// rm0 has three records of rm1, and its own three depend on the second of them.
#[test]
fn long_log_is_sent_in_turns_and_after_the_dependencies() {
    let mut node = ReplicaNode::new(rm(0), Membership::new(3));
    node.limits.gossip_records = 4;
    let mut replica = DurableState::<Transcript>::empty(3);
    let record = |origin: u16, seq, prev: Timestamp| {
        let id = RequestId::in_model(origin.into(), seq);
        let ts = prev.with(rm(origin), seq);
        let update =
            Update { id, period: 0, acknowledged: id.serial, prev, op: String::new(), time_ms: 0 };
        LogRecord::new(rm(origin), ts, update).into()
    };
    let own = (1..=3).map(|seq| record(0, seq, ts([0, 2, 0])));
    let records = own.chain((1..=3).map(|seq| record(1, seq, ts([0, 0, 0])))).collect();
    replica.commit(&STANDARD, &Change::Log { replica_ts: ts([3, 3, 0]), records });

    let mut state = node.start(replica, &mut Effects::default());
    let mut sent = |node: &ReplicaNode| {
        let mut fx = Effects::default();
        node.on_gossip_timer(&mut state, rm(2), &mut fx);
        let Some((_, Message::Gossip(gossip))) = fx.sends.pop() else { panic!("no gossip") };
        gossip.log.iter().map(|record| (record.origin.0, record.key().seq)).collect::<Vec<_>>()
    };

    let four = sent(&node);
    node.limits.gossip_records = 2;

    assert_eq!(four, [(0, 1), (1, 1), (1, 2), (1, 3)]);
    assert_eq!(sent(&node), [(1, 1), (1, 2)]);

    // The window asks only for rm0's records. Another peer sends the two of rm1 that they depend on.
    let window = |sent, records| GossipWindow { sent, origins: vec![rm(0)], records, bytes: 100 };
    node.window = Some(window(ts([1, 0, 0]), 9));
    assert_eq!(sent(&node), [(0, 2), (0, 3)]);
    node.window = Some(window(ts([0, 0, 0]), 1));
    assert_eq!(sent(&node), [(0, 1)]);
    node.window = Some(window(ts([0, 0, 0]), 0));
    assert_eq!(sent(&node), []);
}

/// A replica asks again for a lost acknowledgement.
#[test]
fn a_lost_acknowledgement_is_retransmitted() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.gossip(rm(0), rm(1));
    cluster.tick(rm(1), rm(0));
    assert_eq!(cluster.take_where(|p| p.is("gossip")).len(), 1);
    assert!(
        !cluster.should_gossip(rm(1), rm(0)),
        "each request for an acknowledgement gets exactly one"
    );

    cluster.settle();

    cluster.assert_converged();
}

fn permutations(n: usize) -> Vec<Vec<usize>> {
    if n == 0 {
        return vec![Vec::new()];
    }

    let shorter = permutations(n - 1);
    let insert = |order: &Vec<usize>, at: usize| {
        let mut order = order.clone();
        order.insert(at, n - 1);
        order
    };
    shorter
        .iter()
        .flat_map(|order| (0..n).map(|at| insert(order, at)).collect::<Vec<_>>())
        .collect()
}

/// Creates a cluster in which rm0 has sent rm2 four records of two origins, one in each fragment.
fn fragments() -> (Cluster, Vec<Packet>) {
    let mut cluster = Cluster::with_replicas(3);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(1))];
    cluster.post(bob, "b1");
    cluster.post(bob, "b2");
    cluster.gossip(rm(1), rm(0));
    cluster.ask(ann);
    cluster.post(ann, "a1");
    cluster.post(ann, "a2");

    cluster.tick(rm(0), rm(2));
    let whole = cluster.take_where(|p| p.is("gossip")).remove(0);
    let Message::Gossip(gossip) = whole.message.clone() else { panic!("gossip") };
    let parts = gossip.fragments(1, |_| 1).into_iter();
    let packets = parts.map(|part| Packet { message: Message::Gossip(part), ..whole.clone() });
    (cluster, packets.collect())
}

/// A fragment claims only the records that it carries, so no order or loss of fragments opens a gap.
/// See `docs/learn/corner-cases.md#c8-fragments-overtake-each-other`.
#[test]
fn reordered_or_lost_fragments_leave_no_gap() {
    let (cluster, packets) = fragments();
    assert_eq!(packets.len(), 4);

    for order in permutations(4) {
        for arrive in 0..=4 {
            let mut cluster = cluster.clone();
            for n in &order[..arrive] {
                cluster.arrive(packets[*n].clone()); // The invariant checker looks for holes in the log.
            }

            let has_all = *cluster.replica(rm(2)).replica_ts() == ts([2, 2, 0]);
            let learned = cluster.state(rm(2)).causal.timestamp_table[0] == ts([2, 2, 0]);
            assert!(has_all || !learned, "{order:?}: the table advanced despite missing records");

            cluster.settle();
            cluster.assert_converged();
        }
    }
}

/// Fragments that arrive in order have the same effect as one message.
#[test]
fn fragments_in_order_have_the_effect_of_the_message() {
    let (mut cluster, packets) = fragments();

    for packet in packets {
        cluster.arrive(packet);
    }

    assert_eq!(cluster.applied(rm(2)), ["b1", "b2", "a1", "a2"]);
    assert_eq!(cluster.state(rm(2)).causal.timestamp_table[0], ts([2, 2, 0]));
}

/// A replica asks the origin of the missing update, once for each request that needs it.
#[test]
fn pull_goes_to_the_origin_of_the_update() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(1));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(2));

    cluster.post(ann, "b");

    let pulls: Vec<_> = cluster.network.iter().filter(|p| p.is("pull")).collect();
    assert_matches!(&pulls[..], [pull] if pull.goes(rm(2), rm(1)));
    cluster.deliver_all();
    assert_eq!(cluster.applied(rm(2)), ["a", "b"]);
}

/// A pull contains its sender's timestamp but no records, so it must not change the table.
#[test]
fn pull_does_not_change_the_timestamp_table() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(1))];
    cluster.post(bob, "b");
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));
    cluster.ask(ann);

    cluster.deliver_where(|p| p.is("pull"));

    assert_eq!(cluster.state(rm(0)).causal.timestamp_table[1], ts([0, 0]));
    cluster.deliver_all();
    assert_eq!(cluster.clients[ann].answers, [["b", "a"]]);
}

/// If the origin of the update is away, gossip from another replica delivers it.
#[test]
fn a_lost_pull_only_costs_time() {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.gossip(rm(0), rm(1));
    cluster.crash(rm(0));
    cluster.turn_to(ann, rm(2));
    assert_eq!(cluster.ask(ann), None);
    cluster.deliver_all();
    assert!(cluster.clients[ann].answers.is_empty());

    cluster.gossip(rm(1), rm(2));
    cluster.deliver_all();

    assert_eq!(cluster.clients[ann].answers, [["a"]]);
}

/// A pull that arrives after all replicas have the records is answered without harm.
#[test]
fn a_late_pull_does_no_harm() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client_with(Routing::Home(rm(0)), |_| ());
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));
    cluster.ask(ann);
    let late = cluster.take_where(|p| p.is("pull"));
    cluster.settle();
    cluster.turn_to(ann, rm(0));
    cluster.post(ann, "b");

    for pull in late {
        cluster.arrive(pull);
    }
    cluster.settle();

    cluster.assert_converged();
}

/// A replica ignores records that the timestamp of their gossip message does not count. Otherwise, it would
/// believe that the sender lacks records that came from that very sender.
#[test]
fn record_beyond_the_gossip_timestamp_is_ignored() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.post(ann, "b");

    let mut fx = Effects::default();
    let TestReplica { node, state, .. } = &mut cluster.replicas[0];
    let timer = Timer::Gossip { to: rm(1) };
    node.handle(state.as_mut().unwrap(), Input::Timer(timer), &mut fx);
    let Some((_, Message::Gossip(mut gossip))) = fx.sends.pop() else { panic!("no gossip") };
    assert_eq!((gossip.log.len(), &gossip.ts), (2, &ts([2, 0])));
    gossip.ts = ts([1, 0]);

    let TestReplica { node, state, .. } = &mut cluster.replicas[1];
    let state = state.as_mut().unwrap();
    let input = Input::Message(Sender::Replica(rm(0)), Message::Gossip(gossip));
    node.handle(state, input, &mut Effects::default());

    assert_eq!(state.durable.replica_ts(), &ts([1, 0]));
    assert_eq!(state.durable.value().0, ["a"]);
}

/// See `docs/learn/corner-cases.md#c19-a-dependency-that-nobody-has`.
#[test]
fn lost_update_blocks_only_clients_that_saw_it() {
    let mut cluster = Cluster::with_replicas(3);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(1))];
    cluster.post(ann, "a");

    cluster.crash(rm(0));
    cluster.turn_to(ann, rm(1));
    cluster.post(ann, "b");
    cluster.post(bob, "c");
    cluster.gossip(rm(1), rm(2));

    assert_eq!(cluster.ask(ann), None);
    assert_eq!(cluster.ask(bob), Some(vec!["c".to_owned()]));
    assert_eq!(cluster.applied(rm(2)), ["c"]);
}

#[test]
fn query_keeps_waiting_through_other_updates() {
    let mut cluster = Cluster::with_replicas(2);
    let [ann, bob] = [cluster.client(rm(0)), cluster.client(rm(1))];
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));
    cluster.ask(ann);

    cluster.post(bob, "b");
    cluster.settle();

    assert_eq!(cluster.clients[ann].answers, [["b", "a"]]);
}

#[test]
fn idle_replica_only_restarts_its_timer() {
    let (nodes, mut states) = pair_with_backlog(0);

    let mut fx = Effects::default();
    nodes[0].on_gossip_timer(&mut states[0], rm(1), &mut fx);
    nodes[0].on_pull(&mut states[0], rm(1), ts([0, 0]), &mut fx);

    let start_timers = vec![Timer::Gossip { to: rm(1) }];
    assert_eq!(fx, Effects { start_timers, ..Effects::default() });
}

/// A later fragment can carry a duplicate, whose identifier must not be forgotten before it arrives.
#[test]
fn only_the_last_fragment_advances_the_timestamp_table() {
    let rows = [false, true].map(|complete| {
        let (nodes, mut states) = pair_with_backlog(1);
        let fragment = Gossip { complete, ..Gossip::new(Vec::new(), ts([1, 0])) };

        nodes[0].on_gossip(&mut states[0], rm(1), fragment, &mut Effects::default());
        states[0].causal.timestamp_table[1].clone()
    });

    assert_eq!(rows, [ts([0, 0]), ts([1, 0])]);
}

#[test]
fn overtaken_gossip_is_not_acknowledged() {
    let (nodes, mut states) = pair_with_backlog(1);
    let mut is_owed_after = |gossip| {
        nodes[0].on_gossip(&mut states[0], rm(1), gossip, &mut Effects::default());
        nodes[0].should_gossip(&states[0], rm(1))
    };
    let gossip = |count, asks| Gossip { asks, ..Gossip::new(Vec::new(), ts([count, 0])) };

    let owed = [gossip(1, false), gossip(0, true), gossip(1, true)].map(&mut is_owed_after);

    assert_eq!(owed, [false, false, true]);
}
