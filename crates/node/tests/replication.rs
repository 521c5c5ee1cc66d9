//! Tests which records a host gossips to its peer, and when it retransmits them. A *pull* is a request for
//! missing records. Cases with more than two replicas run in the simulator.

use chinwag_harness::hosts::{self, GOSSIP_INTERVAL, MS, address, codec, config, open, request};
use chinwag_node::{
    protocol::Message,
    replica::{
        Counters, DropReason, Host, Input, Output, PULLS_MAX, QUIET_GOSSIP_INTERVAL,
        READ_REPLICAS_MAX, WINDOW_BYTES_MIN,
    },
    storage::MemoryStorage,
    transport::{Address, KeyRole, SenderKey},
    wire::{Pace, Packet, ReadReplicaPoll},
};
use chinwag_proto::{
    Sender,
    causal::ReplicaId,
    membership::{Membership, ReadReplicaProgress, Setting},
    node::{BACKLOG_RECORDS_MIN, STEP_RECORDS_MAX},
};
use std::time::Duration;

const MEMBERSHIP: Membership = Membership::new(2);
/// A time late enough after the start that the host may send another pull.
const LATER: Duration = Duration::from_millis(10);

/// The sizes of a batch with which a record leaves before its reply, and only with the gossip timer.
const PROMPT: u32 = 0;
const TIMER_ONLY: u32 = u32::MAX;

type Messages = Vec<(Address, Vec<u8>)>;

/// Creates a host that has already sent its first messages. It gossips after every `batch` updates.
fn host(id: u16, batch: u32) -> Host {
    let mut config = config(id, MEMBERSHIP);
    config.node.batch = batch;
    let mut host = open(config, MemoryStorage::default(), Duration::ZERO);
    host.handle(Duration::ZERO, Input::Tick).unwrap();
    host
}

/// Delivers an update of a new client. Returns the messages to the peer.
fn update(host: &mut Host, now: Duration, number: u64) -> Messages {
    let bytes = hosts::update(MEMBERSHIP, request(number), MEMBERSHIP.zero(), 1);
    let output =
        host.handle(now, Input::Message { from: address(9).into(), bytes: &bytes }).unwrap();
    output.messages.into_iter().filter(|(to, _)| *to != address(9).into()).collect()
}

fn tick(host: &mut Host, now: Duration) -> Messages {
    host.handle(now, Input::Tick).unwrap().messages
}

/// Delivers all messages, and returns the replies.
fn deliver(host: &mut Host, now: Duration, from: u16, messages: &Messages) -> Messages {
    let mut replies = Vec::new();
    for (_, bytes) in messages {
        let input = Input::Message { from: address(from).into(), bytes };
        replies.extend(host.handle(now, input).unwrap().messages);
    }
    replies
}

/// Returns the number of records in these messages.
fn count_records(messages: &Messages) -> usize {
    let count = |(_, bytes): &(Address, Vec<u8>)| match codec(MEMBERSHIP).decode(bytes) {
        Ok((_, Packet::Message(Message::Gossip(gossip)))) => gossip.log.len(),
        _ => 0,
    };
    messages.iter().map(count).sum()
}

fn is_heartbeat(bytes: &[u8]) -> bool {
    matches!(codec(MEMBERSHIP).decode(bytes), Ok((_, Packet::Heartbeat { .. })))
}

fn count_pulls(messages: &Messages) -> usize {
    let is_pull = |(_, bytes): &&(Address, Vec<u8>)| {
        matches!(codec(MEMBERSHIP).decode(bytes), Ok((_, Packet::Message(Message::Pull { .. }))))
    };
    messages.iter().filter(is_pull).count()
}

/// Returns the number of updates of rm0 that this host holds.
fn held(host: &Host) -> u64 {
    host.state().durable.replica_ts().get(ReplicaId(0))
}

#[test]
fn records_in_flight_are_not_retransmitted() {
    let mut rm0 = host(0, 1);
    let mut rm1 = host(1, 1);

    let mut sent = 0;
    for number in 1..=50 {
        let gossip = update(&mut rm0, MS, number);
        sent += count_records(&gossip);
        deliver(&mut rm1, MS, 0, &gossip);
    }
    sent += count_records(&tick(&mut rm0, GOSSIP_INTERVAL));

    assert_eq!((sent, held(&rm1)), (50, 50));
}

/// With `ack_replicas` above 1, a client waits for this report.
#[test]
fn records_are_reported_at_once_only_for_ack_replicas() {
    let confirmed = [1, 2].map(|ack_replicas: u64| {
        let [mut rm0, mut rm1] = [0, 1].map(|id| {
            let mut config = config(id, MEMBERSHIP);
            config.node.batch = 1;
            let count = ack_replicas.try_into().unwrap();
            config.node.settings.values.insert(Setting::AckReplicas, count);
            open(config, MemoryStorage::default(), Duration::ZERO)
        });
        deliver(&mut rm1, MS, 0, &update(&mut rm0, MS, 1));
        deliver(&mut rm0, GOSSIP_INTERVAL, 1, &tick(&mut rm1, GOSSIP_INTERVAL));

        let now = GOSSIP_INTERVAL + MS;
        let gossip = update(&mut rm0, now, 2);
        let report = [deliver(&mut rm1, now, 0, &gossip), tick(&mut rm1, now)].concat();
        deliver(&mut rm0, now, 1, &report);

        rm0.state().causal.timestamp_table[1].get(ReplicaId(0))
    });

    assert_eq!(confirmed, [1, 2]);
}

#[test]
fn lost_records_are_retransmitted_after_a_report() {
    let mut rm0 = host(0, 1);
    let mut rm1 = host(1, 1);
    update(&mut rm0, MS, 1);

    let announcement = tick(&mut rm0, GOSSIP_INTERVAL);
    let asked = deliver(&mut rm1, GOSSIP_INTERVAL, 0, &announcement);
    let answer = deliver(&mut rm0, GOSSIP_INTERVAL, 1, &asked);

    assert_eq!(
        (count_records(&announcement), count_pulls(&asked), count_records(&answer)),
        (0, 1, 1)
    );
}

/// A pull reports what the peer held when it asked. Records that were in flight then must not be sent again.
#[test]
fn pull_does_not_retransmit_records_in_flight() {
    let mut rm0 = host(0, 1);
    let mut rm1 = host(1, 1);
    update(&mut rm0, LATER, 1);

    let asked = query(&mut rm1, LATER, 1, 1);
    let answer = deliver(&mut rm0, LATER, 1, &asked);

    assert_eq!((count_pulls(&asked), count_records(&answer)), (1, 0));
}

#[test]
fn prompt_fragments_stay_unopened_for_a_gossip_interval() {
    let (mut rm0, mut rm1) = (host(0, PROMPT), host(1, PROMPT));
    let sent = [1, 2].map(|number| update(&mut rm0, LATER, number));

    let needs_commit = sent.each_ref().map(|messages| {
        let input = Input::Message { from: address(0).into(), bytes: &messages[0].1 };
        rm1.handle_input(LATER, input).unwrap();
        let needs_commit = rm1.needs_commit();
        rm1.commit(LATER).unwrap();
        needs_commit
    });
    query(&mut rm1, LATER, 1, 0);
    let records = [LATER + GOSSIP_INTERVAL - MS, LATER + GOSSIP_INTERVAL].map(|now| {
        tick(&mut rm1, now);
        held(&rm1)
    });

    assert_eq!(sent.each_ref().map(count_records), [1, 1]);
    assert_eq!((needs_commit, records), ([true, false], [0, 2]));
    assert_eq!(count_records(&tick(&mut rm0, LATER + GOSSIP_INTERVAL)), 0);
}

#[test]
fn prompt_fragment_passes_over_a_stopped_peer() {
    let three = Membership::new(3);
    let receivers = [false, true].map(|has_stopped| {
        let mut rm0 = open(config(0, three), MemoryStorage::default(), Duration::ZERO);
        tick(&mut rm0, Duration::ZERO);
        if has_stopped {
            let notice = codec(three).encode(Sender::Replica(ReplicaId(1)), &Packet::Stopped);
            deliver(&mut rm0, MS, 1, &vec![(address(0).into(), notice.unwrap())]);
        }

        let bytes = hosts::update(three, request(1), three.zero(), 1);
        let output = rm0.handle(LATER, Input::Message { from: address(9).into(), bytes: &bytes });
        output.unwrap().messages[0].0.socket
    });

    assert_eq!(receivers, [address(1), address(2)]);
}

#[test]
fn all_records_of_a_large_commit_leave_before_its_replies() {
    let mut rm0 = host(0, PROMPT);
    let count = 3 * STEP_RECORDS_MAX;
    for number in 1..=count as u64 {
        let bytes = hosts::update(MEMBERSHIP, request(number), MEMBERSHIP.zero(), 1);
        rm0.handle_input(LATER, Input::Message { from: address(9).into(), bytes: &bytes }).unwrap();
    }

    let mut messages = rm0.commit(LATER).unwrap().messages;

    messages.truncate(messages.iter().position(|(to, _)| *to == address(9).into()).unwrap());
    assert_eq!(count_records(&messages), count);
}

#[test]
fn prompt_fragments_are_opened_when_they_are_needed() {
    let needs: [fn(&mut Host); _] = [
        |host| assert_eq!(count_pulls(&query(host, LATER, 1, 1)), 0),
        |host| drop(update(host, LATER, 7)),
        |host| {
            host.begin_stop(LATER);
            tick(host, LATER);
        },
    ];

    for need in needs {
        let (mut rm0, mut rm1) = (host(0, PROMPT), host(1, PROMPT));
        deliver(&mut rm1, LATER, 0, &update(&mut rm0, LATER, 1));

        need(&mut rm1);

        assert_eq!(held(&rm1), 1);
    }
}

#[test]
fn blocked_query_does_not_wait_for_an_unopened_fragment() {
    let (mut rm0, mut rm1) = (host(0, PROMPT), host(1, PROMPT));
    query(&mut rm1, LATER, 1, 1);

    deliver(&mut rm1, LATER, 0, &update(&mut rm0, LATER, 1));

    assert_eq!(held(&rm1), 1);
}

/// Small steps let the host serve clients in between. The next step is due immediately, without waiting for
/// the gossip timer.
#[test]
fn backlog_is_sent_and_discarded_in_small_steps() {
    let mut rm0 = host(0, TIMER_ONLY);
    let mut rm1 = host(1, TIMER_ONLY);
    let backlog = BACKLOG_RECORDS_MIN + 2 * STEP_RECORDS_MAX;
    for number in 1..=backlog as u64 {
        update(&mut rm0, LATER, number);
    }
    let now = LATER + GOSSIP_INTERVAL;

    let parts = [(); 4].map(|()| tick(&mut rm0, now));
    deliver(&mut rm1, now, 0, &parts.concat());
    let report = tick(&mut rm1, now);
    deliver(&mut rm0, now, 1, &report);
    let logs = [(); 2].map(|()| {
        let wake_at = rm0.handle(now, Input::Tick).unwrap().wake_at;
        (rm0.state().durable.log_len(), wake_at)
    });

    assert_eq!(parts.each_ref().map(count_records), [STEP_RECORDS_MAX; 4]);
    assert_eq!(logs, [2, 3].map(|steps| (backlog - steps * STEP_RECORDS_MAX, now)));
}

#[test]
fn silent_peer_gets_no_records_until_it_asks() {
    let mut rm0 = host(0, TIMER_ONLY);
    let mut rm1 = host(1, TIMER_ONLY);
    for number in 1..=1_000 {
        update(&mut rm0, LATER, number);
    }
    let mut ticks = (1..=200).map(|count| tick(&mut rm0, GOSSIP_INTERVAL * count));

    let at_first: Messages = ticks.by_ref().take(100).flatten().collect();
    let later: Messages = ticks.flatten().filter(|(_, bytes)| !is_heartbeat(bytes)).collect();
    let now = GOSSIP_INTERVAL * 200 + QUIET_GOSSIP_INTERVAL;
    let announcement = tick(&mut rm0, now);
    let asked = deliver(&mut rm1, now, 0, &announcement);
    let answer = deliver(&mut rm0, now, 1, &asked);
    deliver(&mut rm1, now, 0, &answer);

    assert_eq!(count_records(&at_first), 1_000);
    assert_eq!((count_records(&later), later.len()), (0, 10), "one message each second");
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

    assert_eq!((count_records(&second), count_pulls(&asked), count_records(&answer)), (1, 1, 2));
    assert_eq!(held(&rm1), 2);
}

/// One message is lost, and many follow it. If each of them caused a request for the gap, the answers would
/// pile up.
#[test]
fn gap_is_not_requested_twice_at_once() {
    let mut rm0 = host(0, 1);
    let mut rm1 = host(1, 1);
    update(&mut rm0, LATER, 1);

    let mut asked = 0;
    for number in 2..=20 {
        let gossip = update(&mut rm0, LATER, number);
        asked += count_pulls(&deliver(&mut rm1, LATER, 0, &gossip));
    }

    assert_eq!(asked, 1);
}

#[test]
fn long_backlog_needs_no_timer() {
    send_backlog(10_000);
}

#[test]
#[ignore = "slow"]
fn longer_backlog_needs_no_timer() {
    send_backlog(20_000);
}

/// The backlog must exceed the flow-control window. The clock stands still, so no timer fires.
fn send_backlog(records: u64) {
    let mut rm0 = host(0, TIMER_ONLY);
    let mut rm1 = host(1, TIMER_ONLY);
    for number in 1..=records {
        update(&mut rm0, LATER, number);
    }

    let mut to_rm1 = tick(&mut rm0, GOSSIP_INTERVAL);
    let at_first: usize = to_rm1.iter().map(|(_, bytes)| bytes.len()).sum();
    assert!((count_records(&to_rm1) as u64) < records, "the backlog fits into the window");
    let mut sent = 0;
    while !to_rm1.is_empty() {
        sent += count_records(&to_rm1);
        let asked = deliver(&mut rm1, GOSSIP_INTERVAL, 0, &to_rm1);
        to_rm1 = deliver(&mut rm0, GOSSIP_INTERVAL, 1, &asked);
    }

    assert!(at_first as u64 <= WINDOW_BYTES_MIN, "{at_first}");
    assert_eq!((held(&rm1), sent as u64), (records, records));
}

/// Sends a query that depends on this many updates of rm0. Returns the messages to rm0.
fn query(host: &mut Host, now: Duration, number: u64, depends_on: u64) -> Messages {
    let output = query_beyond(host, now, number, [depends_on, 0]);
    output.messages.into_iter().filter(|(to, _)| *to == address(0).into()).collect()
}

fn query_beyond(host: &mut Host, now: Duration, number: u64, depends_on: [u64; 2]) -> Output {
    let bytes = hosts::query(MEMBERSHIP, request(number), depends_on.into_iter().collect());
    host.handle(now, Input::Message { from: address(9).into(), bytes: &bytes }).unwrap()
}

/// Clients write to one replica and read from the other. None of them waits for a timer.
#[test]
fn each_query_pulls_its_dependencies_at_once() {
    let mut rm0 = host(0, TIMER_ONLY);
    let mut rm1 = host(1, TIMER_ONLY);
    for number in 1..=20 {
        update(&mut rm0, LATER, number);
        let asked = query(&mut rm1, LATER, number, number);
        let answer = deliver(&mut rm0, LATER, 1, &asked);
        deliver(&mut rm1, LATER, 0, &answer);

        assert_eq!((count_pulls(&asked), held(&rm1)), (1, number));
    }
}

/// A client can claim to have seen an update that does not exist. This causes a limited number of pulls, at
/// increasing intervals.
#[test]
fn pulls_for_impossible_dependencies_are_limited() {
    let mut rm1 = host(1, TIMER_ONLY);
    let mut asked = vec![(LATER, count_pulls(&query(&mut rm1, LATER, 1, 77)))];
    let mut now = LATER;
    while now < LATER + GOSSIP_INTERVAL * 10 {
        now += MS;
        asked.push((now, count_pulls(&tick(&mut rm1, now))));
    }

    let at: Vec<_> = asked.iter().filter(|(_, n)| *n > 0).map(|(at, _)| *at - LATER).collect();
    assert_eq!(at, [0, 5, 15, 35, 75, 155].map(|ms| ms * MS));
    assert_eq!(at.len() as u32, PULLS_MAX);
}

#[test]
fn replica_never_pulls_from_itself() {
    let mut rm1 = host(1, TIMER_ONLY);
    let output = query_beyond(&mut rm1, LATER, 1, [0, 77]);

    assert_eq!(output.messages, []);
    assert!(output.wake_at > LATER);
}

#[test]
fn member_holds_a_limited_number_of_polls() {
    let mut member = host(0, TIMER_ONLY);
    let progress = ReadReplicaProgress {
        replica_ts: MEMBERSHIP.zero(),
        discarded: MEMBERSHIP.zero(),
        epoch: 0,
        timeline: Default::default(),
    };
    let poll = Packet::ReadReplicaPoll(ReadReplicaPoll { progress, pace: Pace::Round });
    let bytes = codec(MEMBERSHIP).encode(Sender::Replica(ReplicaId::READ_REPLICA), &poll).unwrap();

    let mut dropped_after = |key, first_node, count| {
        let key = SenderKey { id: key, role: KeyRole::ReadReplica };
        for node in (first_node..).take(count).chain([first_node]) {
            let from = Address { key, ..address(node).into() };
            member.handle_input(MS, Input::Message { from, bytes: &bytes }).unwrap();
        }
        member.observer::<Counters>().dropped[&DropReason::Overloaded]
    };

    assert_eq!(dropped_after(1, 100, READ_REPLICAS_MAX * 3 / 4 + 5), 5, "the share of one key");
    assert_eq!(dropped_after(2, 2_000, READ_REPLICAS_MAX / 4 + 2), 5 + 2);
}
