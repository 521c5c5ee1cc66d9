//! Retried requests, and replicas or clients that lose their state. See `docs/learn/corner-cases.md`.

use crate::common::*;
use chinwag_proto::{
    Destination, Effects, Event, Gossip, Message, Refusal, Sender,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Membership,
    node::{DurableState, Input, ReplicaNode, ReplicaState},
    service::{Admittance, Request},
};
use chinwag_service::store::{Store, StoreOp};

/// Creates an update that two replicas have recorded, because the first reply was lost.
fn recorded_twice() -> (Cluster, usize, RequestId) {
    let mut cluster = Cluster::with_replicas(3);
    let ann = cluster.client(rm(0));
    let id = cluster.update(ann, "a");
    cluster.deliver_where(|p| p.is("update"));
    let late = cluster.take_where(|p| p.is("update reply"));

    cluster.retry(ann);
    cluster.exchange(id);
    for reply in late {
        cluster.arrive(reply);
    }

    assert_eq!(cluster.clients[ann].state.ts, ts([1, 1, 0]), "the late reply is merged too");
    (cluster, ann, id)
}

/// Without the second record, a client that has received both timestamps would wait at rm2 forever.
/// See `docs/learn/corner-cases.md#c10-one-update-two-records`.
#[test]
fn update_with_two_records_is_applied_once() {
    let (mut cluster, ann, id) = recorded_twice();
    cluster.turn_to(ann, rm(2));
    assert_eq!(cluster.ask(ann), None);

    cluster.gossip(rm(0), rm(2));
    assert_eq!(cluster.applied(rm(2)), ["a"]);
    assert_eq!(*cluster.replica(rm(2)).value_ts(), ts([1, 0, 0]));
    cluster.gossip(rm(1), rm(2));
    cluster.deliver_all();

    assert_eq!(cluster.records_of(id), [ts([1, 0, 0]), ts([0, 1, 0])]);
    assert_eq!(*cluster.replica(rm(2)).value_ts(), ts([1, 1, 0]));
    assert_eq!(cluster.clients[ann].answers, [["a"]]);
    cluster.settle();
    cluster.assert_converged();
}

/// When the client retries the update, the replica replies with the timestamps of both records.
#[test]
fn reply_to_a_copy_covers_all_records() {
    let (mut cluster, _, id) = recorded_twice();
    let events_before = cluster.events.len();
    cluster.gossip(rm(0), rm(1));
    let acknowledged = Serial::default();
    let update =
        Update { id, period: 0, acknowledged, prev: ts([0, 0, 0]), op: "a".into(), time_ms: 0 };
    let input = Input::Message(Sender::FrontEnd(ClientId(0)), Message::Update(update));

    cluster.step_replica(rm(1), input);

    let reply = cluster.network.iter().find(|p| p.is("update reply")).expect("a reply");
    assert_eq!(reply.message, Message::UpdateReply { id, ts: ts([1, 1, 0]), decided: None });
    assert_eq!(cluster.events.len(), events_before);
}

/// A refusal would tell the client that the addition had no effect, and the client could add a second time.
#[test]
fn service_cannot_refuse_a_copy_of_a_recorded_update() {
    let update = |client, op| {
        let id = RequestId::in_model(client, 0);
        Update::<Store> { id, period: 0, acknowledged: id.serial, prev: ts([0, 0]), op, time_ms: 0 }
    };
    let add = |client| update(client, StoreOp::Add { key: "k".into(), amount: 1, ttl_ms: None });
    let put = update(1, StoreOp::Put { key: "k".into(), value: "text".into() });
    let node = ReplicaNode::new(rm(0), Membership::new(2));
    let mut fx = Effects::default();
    let mut state = node.start(DurableState::empty(2), &mut fx);

    node.on_update(&mut state, add(0), &mut fx);
    node.on_update(&mut state, put, &mut fx);

    assert_eq!(node.admits(&state.durable, &add(0)).unwrap(), Admittance::Yes);
    std::assert_matches!(node.admits(&state.durable, &add(2)), Ok(Admittance::No(_)));
}

/// Creates rm0 with an empty state, as if it had lost its disk. The tests cannot use a `Cluster` for this,
/// because its invariant checker would fail on the lost state.
fn wiped_replica() -> (ReplicaNode, ReplicaState<Transcript>, Effects<Transcript>) {
    let node = ReplicaNode::new(rm(0), Membership::new(2));
    let mut fx = Effects::default();
    let state = node.start(DurableState::empty(2), &mut fx);
    (node, state, fx)
}

fn request(number: u64, prev: Timestamp) -> Update<Transcript> {
    let serial = Serial { incarnation: 0, number };
    let id = RequestId { client: ClientId(0), serial };
    Update { id, period: 0, acknowledged: serial, prev, op: format!("a{number}"), time_ms: 0 }
}

/// A client knows five updates of a replica that has none. The replica must not assign the number of the
/// first one to a new update.
/// See `docs/learn/corner-cases.md#c17-a-crash-must-not-repeat-a-number`.
#[test]
fn replica_detects_its_lost_state_from_a_request() {
    let (node, mut state, mut fx) = wiped_replica();
    let update = request(5, ts([5, 0]));

    node.on_update(&mut state, update.clone(), &mut fx);

    assert_eq!(state.durable, DurableState::empty(2));
    assert_eq!(fx.events, [Event::StateLost { known: 5, remembered: 0 }]);
    let [(_, Message::Refused { id, reason })] = &fx.sends[..] else { panic!("{fx:?}") };
    assert_eq!((*id, *reason), (update.id, Refusal::MissingDependency));
}

/// All replicas may reject a request with impossible dependencies. Without the timer, the request would
/// circulate at the speed of the network.
#[test]
fn client_waits_for_its_timer_after_a_rejection() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.clients[ann].state.ts = ts([5, 5]);
    let id = cluster.update(ann, "a");

    cluster.deliver_where(|p| p.is("update"));
    cluster.deliver_where(|p| p.is("refused"));
    assert_eq!(cluster.count("update"), 1, "the client has not retried yet");

    cluster.retry(ann);
    cluster.deliver_where(|p| p.is("update") && p.goes_to(rm(1)));
    assert_eq!((cluster.count("update"), cluster.records_of(id).len()), (2, 0));
}

/// A peer knows more updates of the replica than the replica itself. The replica ignores the rest of the
/// gossip.
#[test]
fn replica_detects_its_lost_state_from_gossip() {
    let (node, mut state, mut fx) = wiped_replica();
    let before = state.clone();
    let gossip = Gossip { asks: true, ..Gossip::new(Vec::new(), ts([3, 1])) };

    node.on_gossip(&mut state, rm(1), gossip, &mut fx);

    assert_eq!(state, before);
    assert_eq!(fx.events, [Event::StateLost { known: 3, remembered: 0 }]);
    assert!(fx.journal.is_empty() && fx.sends.is_empty());
}

/// A client does not wait for outstanding requests if its update does not depend on them.
#[test]
fn an_independent_update_waits_for_nothing() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.update(ann, "a");
    let id = cluster.request(ann, Request::Independent("b".into()));

    assert_eq!(cluster.network.len(), 2);
    cluster.deliver(1);
    cluster.deliver(1);
    assert_eq!(cluster.acknowledged_ts(id), Some(ts([1, 0])));
    cluster.settle();

    assert_eq!(cluster.applied(rm(0)), ["b", "a"]);
    cluster.post(ann, "c");
    cluster.settle();
    cluster.assert_converged();
}

/// A restarted client ignores a reply to its previous incarnation, although the request numbers are equal.
#[test]
fn restarted_client_ignores_earlier_replies() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.update(ann, "a");
    cluster.deliver_where(|p| p.is("update"));
    cluster.restart_client(ann);
    let id = cluster.update(ann, "b");

    cluster.deliver_where(|p| p.is("update reply"));

    assert_eq!(cluster.acknowledged_ts(id), None);
    assert_eq!(cluster.clients[ann].state.in_flight.len(), 1);
    cluster.settle();
    assert_eq!(cluster.applied(rm(1)), ["a", "b"]);
}

/// The client retries a query that was waiting at a replica when it crashed.
#[test]
fn query_lost_in_a_crash_is_retried() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.post(ann, "a");
    cluster.turn_to(ann, rm(1));
    assert_eq!(cluster.ask(ann), None);
    cluster.crash(rm(1));
    cluster.recover(rm(1));
    assert!(cluster.state(rm(1)).causal.waiting.is_empty());

    cluster.settle();
    cluster.retry(ann);
    cluster.settle();

    assert_eq!(cluster.clients[ann].answers, [["a"]]);
}

/// A finished request needs no reply, because its client has already received one.
#[test]
fn a_finished_request_is_not_answered() {
    let mut cluster = Cluster::with_replicas(2);
    let ann = cluster.client(rm(0));
    cluster.update(ann, "a");
    let late = cluster.network[0].clone();
    cluster.deliver_all();
    cluster.post(ann, "b");

    cluster.arrive(late);

    assert!(cluster.network.is_empty());
}

/// The client may get only this reply. With a timestamp that covers neither record, such as their minimum, it
/// could then miss its own update.
#[test]
fn reply_to_a_retry_covers_blocked_records() {
    // The record of rm1 always waits for rm2. That of rm0 has other dependencies, or the same.
    for prev in [ts([0, 0, 0]), ts([0, 0, 1])] {
        let first = record_after(prev, rm(0), 1);
        let update = Update { prev: ts([0, 0, 1]), ..first.update.clone() };
        let id = update.id;
        let mut replica = DurableState::empty(3);
        replica.add(first);
        replica.add(LogRecord::new(rm(1), ts([0, 1, 1]), update.clone()));
        let node = ReplicaNode::new(rm(0), Membership::new(3));
        let mut state = node.start(replica.clone(), &mut Effects::default());

        let mut fx = Effects::default();
        node.on_update(&mut state, update, &mut fx);

        let reply = Message::UpdateReply { id, ts: ts([1, 1, 1]), decided: None };
        assert_eq!(fx.sends, [(Destination::FrontEnd(id.client), reply)]);
        assert_eq!(state.durable, replica);
    }
}

/// The record of an ordered update is *void* if the service could not decide its outcome.
#[test]
fn retry_of_an_ordered_update_learns_its_outcome() {
    for prev in [ts([0, 0]), ts([0, 1])] {
        for is_void in [false, true] {
            let record =
                LogRecord { is_void, ..record_after(prev.clone(), ReplicaId::SEQUENCER, 1) };
            let Update { id, op, .. } = record.update.clone();
            let is_applied = prev == ts([0, 0]) && !is_void;
            let (node, mut state, mut fx) = wiped_replica();
            state.durable.add(record.clone());

            node.on_update(&mut state, Update { op: "other".into(), ..record.update }, &mut fx);

            let expected = if is_void {
                Message::Refused { id, reason: Refusal::DecisionFailed }
            } else {
                Message::UpdateReply { id, ts: record.ts, decided: Some(op) }
            };
            assert_eq!(fx.sends, [(Destination::FrontEnd(id.client), expected)]);
            assert_eq!(state.durable.value().0.len(), usize::from(is_applied));
        }
    }
}

#[test]
fn late_record_does_not_reopen_finished_requests() {
    for period in [0, 1] {
        let mut replica = DurableState::empty(2);
        replica.add(LogRecord::new(rm(0), ts([1, 0]), request(5, ts([0, 0]))));

        replica.add(LogRecord::new(rm(1), ts([0, 1]), Update { period, ..request(2, ts([0, 0])) }));

        let is_new = [4, 6].map(|number| replica.causal.is_new(RequestId::in_model(0, number)));
        assert_eq!(is_new, [false, true], "in period {period}");
    }
}
