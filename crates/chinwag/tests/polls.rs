//! Tests how a replica serves remote subscribers, which use long polling: the replica holds each poll until
//! the answer changes or a timeout expires.

use chinwag::testing::Cluster;
use chinwag_harness::hosts::{MS, address, codec, config, open, request, update};
use chinwag_node::{
    replica::{Host, Input, POLLS_MAX},
    storage::MemoryStorage,
    transport::{Address, KeyRole, SenderKey},
    wire::{Notification, NotificationKind, POLL_HELD_FOR, Packet, Poll, Since},
};
use chinwag_proto::{
    Refusal, Sender,
    membership::Membership,
    service::{Service, ServiceTypes},
};
use chinwag_service::demos::Counter;
use std::{assert_matches, time::Duration};

const MEMBERSHIP: Membership = Membership::new(1);

fn host() -> Host {
    open(config(0, MEMBERSHIP), MemoryStorage::default(), Duration::ZERO)
}

fn deliver(host: &mut Host, bytes: &[u8]) {
    host.handle_input(MS, Input::Message { from: address(9).into(), bytes }).unwrap();
}

/// The poll of a client that has seen the empty counter.
fn poll(client: usize, version: u32) -> Vec<u8> {
    let id = request(client as u64);
    let types = ServiceTypes { version, fingerprint: 0 };
    let poll = Poll {
        id,
        types,
        ts: MEMBERSHIP.zero(),
        answer: Some(0),
        proof: Default::default(),
        query: Vec::new(),
        last_key: None,
    };
    codec(MEMBERSHIP).encode(Sender::FrontEnd(id.client), &Packet::Poll(poll)).unwrap()
}

/// Returns all replies to polls that are due at this time.
fn replies(host: &mut Host, now: Duration) -> Vec<Result<NotificationKind, Refusal>> {
    let mut all = Vec::new();
    loop {
        let output = host.handle(now, Input::Tick).unwrap();
        for (_, bytes) in output.messages {
            if let (_, Packet::PollReply { result, .. }) = codec(MEMBERSHIP).decode(&bytes).unwrap()
            {
                let result: Result<Notification, (u8, Refusal)> =
                    host.service().scope(|| postcard::from_bytes(&result)).unwrap();
                all.push(
                    result.map(|notification| notification.kind).map_err(|(_, reason)| reason),
                );
            }
        }

        if output.wake_at > now {
            return all;
        }
    }
}

#[test]
fn full_replica_refuses_only_new_subscribers() {
    let mut host = host();

    for client in (0..=POLLS_MAX).chain([0]) {
        deliver(&mut host, &poll(client, Counter::VERSION));
    }
    assert_eq!(replies(&mut host, MS), [Err(Refusal::Overloaded)]);

    deliver(&mut host, &update(MEMBERSHIP, request(1), MEMBERSHIP.zero(), 5));
    assert!(replies(&mut host, MS) == vec![Ok(NotificationKind::Changed); POLLS_MAX]);
}

#[test]
fn read_replica_key_leaves_places_for_other_subscribers() {
    let mut host = host();
    let key = SenderKey { id: 1, role: KeyRole::ReadReplica };
    let from = Address { key, ..address(8).into() };
    let share = POLLS_MAX * 3 / 4;

    for client in (0..=share).chain([0]) {
        let bytes = &poll(client, Counter::VERSION);
        host.handle_input(MS, Input::Message { from, bytes }).unwrap();
    }
    deliver(&mut host, &poll(POLLS_MAX, Counter::VERSION));
    assert_eq!(replies(&mut host, MS), [Err(Refusal::Overloaded)]);

    deliver(&mut host, &update(MEMBERSHIP, request(1), MEMBERSHIP.zero(), 5));
    assert_eq!(replies(&mut host, MS).len(), share + 1);

    host.handle_input(MS, Input::Message { from, bytes: &poll(0, Counter::VERSION) }).unwrap();
    assert_eq!(replies(&mut host, MS), [Ok(NotificationKind::Changed)], "replies free the places");
}

#[test]
fn quiet_replica_replies_after_holding_the_poll() {
    let mut host = host();

    deliver(&mut host, &poll(1, Counter::VERSION));

    assert_eq!(replies(&mut host, MS), []);
    assert_eq!(replies(&mut host, MS + POLL_HELD_FOR), [Ok(NotificationKind::Progress)]);
    assert_eq!(replies(&mut host, 3 * POLL_HELD_FOR), []);
}

#[test]
fn subscriber_of_another_version_is_refused() {
    let mut host = host();

    deliver(&mut host, &poll(1, Counter::VERSION + 1));

    assert_matches!(replies(&mut host, MS)[..], [Err(Refusal::OtherVersion { .. })]);
}

#[test]
fn only_subscriber_in_the_minority_is_told_of_isolation() {
    use NotificationKind::{Changed, Connected, Isolated, Started};
    let cluster = Cluster::<Counter>::new(3);
    cluster.set_delay(300 * MS);
    let mut subscribers = [0, 1].map(|at| cluster.client_at(at));
    for subscriber in &mut subscribers {
        subscriber.subscribe(&(), Since::Now).unwrap();
    }

    let mut kinds = || {
        subscribers.each_mut().map(|subscriber| {
            let next = || subscriber.next_notification(Duration::from_secs(15)).unwrap();
            std::iter::from_fn(next).map(|next| next.kind).collect::<Vec<_>>()
        })
    };

    let at_first = kinds();
    cluster.isolate(0);
    cluster.client_at(0).update(1).unwrap();
    let apart = kinds();
    cluster.heal();

    assert_eq!(at_first, [[Started]; 2]);
    assert_eq!(apart, [vec![Changed, Isolated], vec![]]);
    assert_eq!(kinds(), [[Connected], [Changed]]);
}
