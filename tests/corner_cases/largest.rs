//! Steps at the protocol's own limits, which no model and no comparison with Coq reaches. A bound on the work
//! of a loop would lose records or queries only there.
//!
//! These tests call the handlers directly, because the checks of a `Cluster` are too slow for such sizes.

use crate::common::{rm, ts};
use chinwag_proto::{
    Effects, Gossip, Message, Sender, Timer,
    causal::{ClientId, FrontEnd, RequestId, Routing, Serial, Timestamp, Update},
    membership::{MEMBERS_MAX, Membership},
    node::{DurableState, GOSSIP_LOG_MAX, Input, ReplicaNode, ReplicaState, WAITING_QUERIES_MAX},
    service::Request,
};
use chinwag_service::demos::Counter;

struct Replica {
    node: ReplicaNode,
    state: ReplicaState<Counter>,
}

impl Replica {
    fn new(id: u16, members: u16) -> Self {
        let node = ReplicaNode::new(rm(id), Membership::new(members));
        let state = node.start(DurableState::empty(members.into()), &mut Effects::default());
        Self { node, state }
    }

    /// Handles an input, and returns the messages that the replica sends.
    fn handle(&mut self, input: Input<Counter>) -> Vec<Message<Counter>> {
        let mut fx = Effects::default();
        self.node.handle(&mut self.state, input, &mut fx);
        fx.sends.into_iter().map(|(_, message)| message).collect()
    }

    /// Receives the first update of a client.
    fn add(&mut self, client: u64, prev: Timestamp) {
        let id = first_request(client);
        let update = Update::new(1, prev, id, Serial::default(), Default::default());
        self.handle(Input::Message(Sender::FrontEnd(id.client), Message::Update(update)));
    }

    /// Receives the first query of a client.
    fn ask(&mut self, client: u64, prev: Timestamp) {
        let id = first_request(client);
        self.handle(Input::Message(
            Sender::FrontEnd(id.client),
            Message::Query { id, prev, query: () },
        ));
    }

    fn gossip_to(&mut self, to: u16) -> Gossip<Counter> {
        match self.handle(Input::Timer(Timer::Gossip { to: rm(to) })).pop() {
            Some(Message::Gossip(gossip)) => gossip,
            other => panic!("no gossip: {other:?}"),
        }
    }

    fn hear(&mut self, from: u16, gossip: Gossip<Counter>) -> Vec<Message<Counter>> {
        self.handle(Input::Message(Sender::Replica(rm(from)), Message::Gossip(gossip)))
    }
}

fn first_request(client: u64) -> RequestId {
    RequestId { client: ClientId(client), serial: Serial::default() }
}

/// The longest message and the most queries all wait for one update of rm0, and then it arrives.
#[test]
fn one_step_applies_the_largest_backlog() {
    let [mut first, mut busy, mut late] = [0, 1, 2].map(|id| Replica::new(id, 3));
    let count = GOSSIP_LOG_MAX as u64 - 1;
    first.add(0, ts([0, 0, 0]));
    busy.hear(0, first.gossip_to(1));
    (1..=count).for_each(|client| busy.add(client, ts([1, 0, 0])));

    let mut backlog = busy.gossip_to(2);
    backlog.log.retain(|record| record.origin == rm(1));
    late.hear(1, backlog);
    assert_eq!(late.state.causal.timestamp_table[1], ts([0, 0, 0]), "one record is missing");
    let all = ts([1, count, 0]);
    (1..=WAITING_QUERIES_MAX as u64).for_each(|reader| late.ask(count + reader, all.clone()));

    let answers = late.hear(0, first.gossip_to(2));

    assert_eq!(late.state.durable.value(), busy.state.durable.value());
    assert_eq!((late.state.durable.value_ts(), answers.len()), (&all, WAITING_QUERIES_MAX));
}

#[test]
fn largest_cluster_keeps_a_record_for_any_member() {
    for absent in 1..MEMBERS_MAX {
        let mut origin = Replica::new(0, MEMBERS_MAX);
        origin.add(0, Timestamp::zero(MEMBERS_MAX.into()));

        for id in (1..MEMBERS_MAX).filter(|id| *id != absent) {
            let mut peer = Replica::new(id, MEMBERS_MAX);
            peer.hear(0, origin.gossip_to(id));
            origin.hear(id, peer.gossip_to(0));
        }

        assert_eq!(origin.gossip_to(absent).log.len(), 1, "rm{absent}");
    }
}

#[test]
fn fullest_front_end_acknowledges_no_open_request() {
    let client = FrontEnd::new(ClientId(0), 0, Membership::new(1), Routing::Any);
    let mut state = client.start::<Counter>(ts([0]));

    for _ in 0..client.limits.in_flight {
        client.on_request(&mut state, Request::Independent(1), &mut Effects::default());
    }

    let acknowledged: Vec<_> = state.in_flight.values().map(|open| open.acknowledged).collect();
    assert_eq!(acknowledged, vec![Serial::default(); client.limits.in_flight]);
}

/// Two updates with the same idempotency key and different contents have different digests.
#[test]
fn keyed_update_acknowledges_no_other_digest() {
    let [lowest, own] =
        [0, 0xff].map(|byte| RequestId::from_key(ClientId(0), 7, [byte; 32]).serial);
    let client = FrontEnd::new(ClientId(0), own.incarnation, Membership::new(1), Routing::Any);
    let mut state = client.resume::<Counter>(ts([0]), own.number);

    client.on_request(&mut state, Request::Update(1), &mut Effects::default());

    assert_eq!(state.in_flight[&own.number].acknowledged, lowest);
}
