//! Pacing: when a host repeats records for its peers, and which records it omits because they are in flight.

use crate::common::hosts::{
    self, GOSSIP_INTERVAL, MS, MemoryHost, address, codec, config, open, request,
};
use chinwag::{
    ReplicaId,
    host::{Input, Output, PULL_INTERVAL, PULLS_MAX, SILENT_GOSSIP_INTERVAL, SILENT_RECORDS_MAX},
    protocol::{Membership, Message, Sender},
    services::Counter,
    storage::MemoryStorage,
    wire::{GOSSIP_FRAGMENTS_MAX, Packet},
};
use std::{net::SocketAddr, time::Duration};

const GROUP: Membership = Membership::of(2);
/// A time at which the host may repeat the requests of its start.
const LATER: Duration = Duration::from_millis(10);

type Datagrams = Vec<(SocketAddr, Vec<u8>)>;

/// Creates a host that gossips after each update and has already sent its first messages.
fn host(id: u16, batch: u32) -> MemoryHost {
    let mut config = config(id, GROUP);
    config.node.batch = batch;
    let mut host = open(config, MemoryStorage::default(), Duration::ZERO);
    host.handle(Duration::ZERO, Input::Tick).unwrap();
    host
}

/// Delivers an update of a new client. Returns the messages to the peer.
fn update(host: &mut MemoryHost, now: Duration, number: u64) -> Datagrams {
    let bytes = hosts::update(GROUP, request(number), GROUP.zero(), 1);
    let output = host.handle(now, Input::Datagram { from: address(9), bytes: &bytes }).unwrap();
    output.datagrams.into_iter().filter(|(to, _)| *to != address(9)).collect()
}

fn tick(host: &mut MemoryHost, now: Duration) -> Datagrams {
    host.handle(now, Input::Tick).unwrap().datagrams
}

/// Delivers all datagrams, and returns the replies.
fn deliver(host: &mut MemoryHost, now: Duration, from: u16, datagrams: &Datagrams) -> Datagrams {
    let mut back = Vec::new();
    for (_, bytes) in datagrams {
        let input = Input::Datagram { from: address(from), bytes };
        back.extend(host.handle(now, input).unwrap().datagrams);
    }
    back
}

/// Returns the number of records in these datagrams.
fn records(datagrams: &Datagrams) -> usize {
    let count = |(_, bytes): &(SocketAddr, Vec<u8>)| match codec(GROUP).decode::<Counter>(bytes) {
        Ok((_, Packet::Message(Message::Gossip(gossip)))) => gossip.log.len(),
        _ => 0,
    };
    datagrams.iter().map(count).sum()
}

fn is_heartbeat(bytes: &[u8]) -> bool {
    matches!(codec(GROUP).decode::<Counter>(bytes), Ok((_, Packet::Heartbeat { .. })))
}

fn pulls(datagrams: &Datagrams) -> usize {
    let is_pull = |(_, bytes): &&(SocketAddr, Vec<u8>)| {
        matches!(
            codec(GROUP).decode::<Counter>(bytes),
            Ok((_, Packet::Message(Message::Pull { .. })))
        )
    };
    datagrams.iter().filter(is_pull).count()
}

/// Returns the number of updates of rm0 that this host holds.
fn held(host: &MemoryHost) -> u64 {
    host.state().replica.replica_ts().get(ReplicaId(0))
}

#[test]
fn records_in_flight_are_not_repeated() {
    let mut rm0 = host(0, 1);
    let mut rm1 = host(1, 1);

    let mut sent = 0;
    for number in 1..=50 {
        let gossip = update(&mut rm0, MS, number);
        sent += records(&gossip);
        deliver(&mut rm1, MS, 0, &gossip);
    }
    sent += records(&tick(&mut rm0, GOSSIP_INTERVAL));

    assert_eq!((sent, held(&rm1)), (50, 50));
}

#[test]
fn lost_records_are_repeated_without_a_request() {
    let mut rm0 = host(0, 1);
    let mut rm1 = host(1, 1);
    update(&mut rm0, MS, 1);

    let mut rounds = 0;
    while held(&rm1) == 0 && rounds < 10 {
        rounds += 1;
        let gossip = tick(&mut rm0, rounds * GOSSIP_INTERVAL);
        // The replies are lost.
        deliver(&mut rm1, rounds * GOSSIP_INTERVAL, 0, &gossip);
    }

    assert_eq!((held(&rm1), rounds), (1, 3));
}

#[test]
fn silent_peer_gets_few_records_until_it_asks() {
    let mut rm0 = host(0, 0);
    let mut rm1 = host(1, 0);
    for number in 1..=1_000 {
        update(&mut rm0, LATER, number);
    }
    let mut ticks = (1..=200).map(|count| tick(&mut rm0, GOSSIP_INTERVAL * count));

    let at_first: Datagrams = ticks.by_ref().take(100).flatten().collect();
    let later: Datagrams = ticks.flatten().filter(|(_, bytes)| !is_heartbeat(bytes)).collect();
    let now = GOSSIP_INTERVAL * 200 + SILENT_GOSSIP_INTERVAL;
    let told = tick(&mut rm0, now);
    let asked = deliver(&mut rm1, now, 0, &told);
    let answer = deliver(&mut rm0, now, 1, &asked);
    deliver(&mut rm1, now, 0, &answer);

    assert!(records(&at_first) >= 1_000);
    let few = 10 * SILENT_RECORDS_MAX;
    assert_eq!((records(&later), later.len()), (few, 10), "one message each second");
    assert_eq!(held(&rm1), 1_000);
}

#[test]
fn gap_is_requested_and_filled_at_once() {
    let mut rm0 = host(0, 1);
    let mut rm1 = host(1, 1);
    update(&mut rm0, LATER, 1);

    let second = update(&mut rm0, LATER, 2);
    let asked = deliver(&mut rm1, LATER, 0, &second);
    let answer = deliver(&mut rm0, LATER, 1, &asked);
    deliver(&mut rm1, LATER, 0, &answer);

    assert_eq!((records(&second), pulls(&asked), records(&answer)), (1, 1, 2));
    assert_eq!(held(&rm1), 2);
}

/// One datagram is lost, and many follow it. If each of them caused a request for the gap, the answers would
/// pile up.
#[test]
fn gap_is_not_requested_twice_at_once() {
    let mut rm0 = host(0, 1);
    let mut rm1 = host(1, 1);
    update(&mut rm0, LATER, 1);

    let mut asked = 0;
    for number in 2..=20 {
        let gossip = update(&mut rm0, LATER, number);
        asked += pulls(&deliver(&mut rm1, LATER, 0, &gossip));
    }

    assert_eq!(asked, 1);
}

/// The backlog is longer than one gossip message. The clock stands still, so no timer fires.
#[test]
fn long_backlog_needs_no_timer() {
    let mut rm0 = host(0, 0);
    let mut rm1 = host(1, 0);
    for number in 1..=10_000 {
        update(&mut rm0, LATER, number);
    }

    let mut to_rm1 = tick(&mut rm0, GOSSIP_INTERVAL);
    let mut messages = 0;
    while !to_rm1.is_empty() {
        messages += 1;
        assert!(to_rm1.len() <= GOSSIP_FRAGMENTS_MAX);
        let asked = deliver(&mut rm1, GOSSIP_INTERVAL, 0, &to_rm1);
        to_rm1 = deliver(&mut rm0, GOSSIP_INTERVAL, 1, &asked);
    }

    assert_eq!((held(&rm1), messages), (10_000, 5));
}

/// Sends a query that depends on this many updates of rm0. Returns the messages to rm0.
fn query(host: &mut MemoryHost, now: Duration, number: u64, builds_on: u64) -> Datagrams {
    let output = query_beyond(host, now, number, [builds_on, 0]);
    output.datagrams.into_iter().filter(|(to, _)| *to == address(0)).collect()
}

fn query_beyond(host: &mut MemoryHost, now: Duration, number: u64, builds_on: [u64; 2]) -> Output {
    let id = request(number);
    let prev = builds_on.into_iter().collect();
    let packet = Packet::Message(Message::<Counter>::Query { id, prev, query: () });
    let bytes = codec(GROUP).encode(Sender::FrontEnd(id.front_end), &packet).unwrap();
    host.handle(now, Input::Datagram { from: address(9), bytes: &bytes }).unwrap()
}

/// Clients write to one replica and read from the other. None of them waits for a timer.
#[test]
fn each_query_pulls_its_dependencies_at_once() {
    let mut rm0 = host(0, 0);
    let mut rm1 = host(1, 0);
    for number in 1..=20 {
        update(&mut rm0, LATER, number);
        let asked = query(&mut rm1, LATER, number, number);
        let answer = deliver(&mut rm0, LATER, 1, &asked);
        deliver(&mut rm1, LATER, 0, &answer);

        assert_eq!((pulls(&asked), held(&rm1)), (1, number));
    }
}

#[test]
fn gap_is_not_requested_during_a_long_message() {
    let mut rm0 = host(0, 0);
    let mut rm1 = host(1, 0);
    for number in 1..=1_000 {
        update(&mut rm0, LATER, number);
    }
    let message = tick(&mut rm0, GOSSIP_INTERVAL);
    let (first, rest) = message.split_at(message.len() / 2);

    let asked = deliver(&mut rm1, GOSSIP_INTERVAL, 0, &first.to_vec());
    let asked_in_between = query(&mut rm1, GOSSIP_INTERVAL, 1, 1_000);
    let asked_after = deliver(&mut rm1, GOSSIP_INTERVAL, 0, &rest.to_vec());

    assert_eq!((pulls(&asked), pulls(&asked_in_between), pulls(&asked_after)), (0, 0, 0));
    assert_eq!(held(&rm1), 1_000);
}

/// Only the last datagram of a message states how many records there are, and the sender assumes that all of
/// them are in flight.
#[test]
fn lost_end_of_a_message_is_requested_later() {
    let mut rm0 = host(0, 0);
    let mut rm1 = host(1, 0);
    for number in 1..=1_000 {
        update(&mut rm0, LATER, number);
    }
    let mut message = tick(&mut rm0, GOSSIP_INTERVAL);
    message.pop();
    deliver(&mut rm1, GOSSIP_INTERVAL, 0, &message);

    let late = GOSSIP_INTERVAL + PULL_INTERVAL;
    let early = tick(&mut rm1, late - MS);
    let asked = tick(&mut rm1, late);
    let answer = deliver(&mut rm0, late, 1, &asked);
    deliver(&mut rm1, late, 0, &answer);

    assert_eq!((pulls(&early), pulls(&asked), held(&rm1)), (0, 1, 1_000));
}

/// A client can claim to have seen an update that does not exist. This causes a limited number of pulls, at
/// increasing intervals.
#[test]
fn pulls_for_impossible_dependencies_are_limited() {
    let mut rm1 = host(1, 0);
    let mut asked = vec![(LATER, pulls(&query(&mut rm1, LATER, 1, 77)))];
    let mut now = LATER;
    while now < LATER + GOSSIP_INTERVAL * 10 {
        now += MS;
        asked.push((now, pulls(&tick(&mut rm1, now))));
    }

    let at: Vec<_> = asked.iter().filter(|(_, n)| *n > 0).map(|(at, _)| *at - LATER).collect();
    assert_eq!(at, [0, 5, 15, 35, 75, 155].map(|ms| ms * MS));
    assert_eq!(at.len() as u32, PULLS_MAX);
}

#[test]
fn replica_never_pulls_from_itself() {
    let mut rm1 = host(1, 0);
    let output = query_beyond(&mut rm1, LATER, 1, [0, 77]);

    assert_eq!(output.datagrams, []);
    assert!(output.wake_at > LATER);
}
