//! Tests that a host rejects and counts the messages of malicious clients and peers, or limits their effect.

use chinwag_harness::{
    hosts::{self, config, open},
    messages,
};
use chinwag_node::{
    protocol::{ErasedOp, ErasedQuery, Message, Update},
    replica::{Counters, DropReason, Host, HostConfig, HostError, Input, WAITING_UPDATES_MAX},
    storage::MemoryStorage,
    transport::{Address, KeyRole, SenderKey},
    wire::{Codec, ConfigurationRequest, ExportRequest, ExportStep, IncomingSnapshot, Packet},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp},
    membership::{ConfigurationAction, ConfigurationCommand, Membership, Timeline},
    node::ReplicaNode,
};
use chinwag_service::{
    demos::Counter,
    store::{Store, StoreQuery},
};
use std::{net::SocketAddr, time::Duration};

const MEMBERSHIP: Membership = Membership::new(2);

fn codec() -> Codec {
    hosts::codec(MEMBERSHIP)
}

/// Starts replica 0 of a cluster of two.
fn host() -> Host {
    let mut host = open(config(0, MEMBERSHIP), MemoryStorage::default(), Duration::ZERO);
    host.handle(Duration::ZERO, Input::Tick).unwrap();
    host
}

/// Delivers a packet, and returns the replies.
fn deliver(host: &mut Host, sender: Sender, message: Message) -> Vec<Packet> {
    let bytes = codec().encode(sender, &Packet::Message(message)).unwrap();
    let from = SocketAddr::from(([127, 0, 0, 1], 7));
    let now = Duration::from_secs(1);
    let output = host.handle(now, Input::Message { from: from.into(), bytes: &bytes }).unwrap();
    output.messages.iter().map(|(_, bytes)| codec().decode(bytes).unwrap().1).collect()
}

fn update(client: u64, number: u64, prev: [u64; 2]) -> (Sender, Message) {
    let client = ClientId(client);
    let id = RequestId { client, serial: Serial { incarnation: 0, number } };
    let prev = Timestamp::from_iter(prev);
    let op = ErasedOp::new::<Counter>(1);
    let update = Update::new(op, prev, id, Serial::default(), Default::default());
    (Sender::FrontEnd(client), Message::Update(update))
}

fn is_refused(replies: &[Packet]) -> bool {
    let overloaded = |packet: &Packet| {
        matches!(packet, Packet::Message(Message::Refused { reason: Refusal::Overloaded, .. }))
    };
    replies.iter().any(overloaded)
}

#[test]
fn client_with_false_dependencies_fills_only_its_quota() {
    let mut host = host();
    let mut refuses = |client, number, prev| {
        let (sender, message) = update(client, number, prev);
        is_refused(&deliver(&mut host, sender, message))
    };
    let quota = WAITING_UPDATES_MAX as u64;

    assert!((0..quota).all(|number| !refuses(1, number, [0, 1 << 40])));
    assert!((quota..2 * quota).all(|number| refuses(1, number, [0, 1 << 40])));
    assert!(!refuses(1, 3 * quota, [0, 0]), "an unblocked update is accepted");
    assert!(!refuses(1, 0, [0, 1 << 40]), "a recorded update is answered again");
    assert!(!refuses(2, 0, [0, 1 << 40]), "others have their own share");

    assert_eq!(host.status().pending, quota + 1);
    assert_eq!(host.observer::<Counters>().dropped[&DropReason::MissingDependency], quota);
}

#[test]
fn pull_with_nonexistent_updates_changes_nothing() {
    let mut host = host();
    let before = host.state().clone();
    let pull = Message::Pull { replica_ts: Timestamp::from_iter([1, 0]) };

    assert_eq!(deliver(&mut host, Sender::Replica(ReplicaId(1)), pull), []);
    assert_eq!(*host.state(), before);
    assert_eq!(host.observer::<Counters>().dropped[&DropReason::Impossible], 1);
}

#[test]
fn refusal_for_a_missing_ordered_update_does_not_panic() {
    let mut host = host();
    let limit = WAITING_UPDATES_MAX as u64;
    for number in 0..limit {
        let (sender, message) = update(1, number, [0, 1]);
        deliver(&mut host, sender, message);
    }
    let (sender, Message::Update(update)) = update(1, limit, [0, 0]) else { unreachable!() };
    let update = Update { prev: MEMBERSHIP.zero().with(ReplicaId::SEQUENCER, 1), ..update };

    assert!(is_refused(&deliver(&mut host, sender, Message::Update(update))));
}

#[test]
fn large_waiting_queries_have_a_total_limit() {
    let config = hosts::config_for::<Store>(0, MEMBERSHIP);
    let mut host = open(config, MemoryStorage::default(), Duration::ZERO);
    let codec = hosts::codec_for::<Store>(MEMBERSHIP);
    let query = ErasedQuery::new::<Store>(StoreQuery::Read(vec!["k".repeat(10_000); 100]));
    let waiting_after = |host: &mut Host, clients: std::ops::Range<u64>, seconds| {
        for id in clients.map(hosts::request) {
            let prev = Timestamp::from_iter([0, 9]);
            let packet = Packet::Message(Message::Query { id, prev, query: query.clone() });
            let bytes = &codec.encode(Sender::FrontEnd(id.client), &packet).unwrap();
            let input = Input::Message { from: hosts::address(7).into(), bytes };
            host.handle_input(Duration::from_secs(seconds), input).unwrap();
        }
        host.state().causal.waiting.len()
    };

    assert_eq!(waiting_after(&mut host, 0..2, 1), 2);
    assert_eq!(waiting_after(&mut host, 0..70, 1), 66, "64 MiB, and retries count once");
    assert!(host.state().causal.waiting.contains_key(&hosts::request(69)), "the newest one waits");

    for seconds in [100, 200] {
        host.handle(Duration::from_secs(seconds), Input::Tick).unwrap();
    }
    assert_eq!(waiting_after(&mut host, 70..72, 200), 2, "dropped queries make room");
}

fn export_request(step: ExportStep) -> Packet {
    let query = step.has_query().then(|| ErasedQuery::new::<Counter>(()));
    Packet::ExportRequest(ExportRequest { id: hosts::request(1), step, query })
}

#[test]
fn client_cannot_have_another_service_cloned() {
    let mut host = open(config(0, MEMBERSHIP), MemoryStorage::default(), Duration::ZERO);
    let request = export_request(ExportStep::Capture { prev: MEMBERSHIP.zero() });
    let bytes = codec().encode(Sender::FrontEnd(ClientId(1)), &request).unwrap();

    let input = Input::Message { from: hosts::address(9).into(), bytes: &bytes };
    host.handle(Duration::ZERO, input).unwrap();

    assert_eq!(host.observer::<Counters>().dropped.get(&DropReason::Unexpected), Some(&1));
}

#[test]
fn each_packet_needs_its_role_and_a_key_that_is_not_revoked() {
    use KeyRole::{Client, Member, Operator, ReadReplica};
    let [peer, read_replica] = [ReplicaId(1), ReplicaId::READ_REPLICA].map(Sender::Replica);
    let (client, update) = update(1, 0, [0, 0]);
    let chunk = IncomingSnapshot::new(1, 1).release_request();
    let submit = |action| {
        Packet::ConfigurationRequest(ConfigurationRequest::Submit(
            Timeline::FIRST,
            ConfigurationCommand { changes: 0, action },
        ))
    };
    let join =
        |key| submit(ConfigurationAction::Join { address: "new:1".into(), directory: 1, key });

    let cases: [(_, _, &[_]); _] = [
        (
            client,
            Packet::StatusRequest { round: 0, hurries_gossip: true },
            &[Client, ReadReplica, Member, Operator],
        ),
        (client, Packet::Message(update), &[Client, Member, Operator]),
        (client, export_request(ExportStep::Keep), &[Client, ReadReplica, Member, Operator]),
        (client, Packet::BackupRequest(chunk), &[Client, Member, Operator]),
        (read_replica, Packet::SnapshotRequest(chunk), &[ReadReplica, Member, Operator]),
        (peer, Packet::SnapshotRequest(chunk), &[Member, Operator]),
        (
            peer,
            Packet::Heartbeat { replica_ts: MEMBERSHIP.zero(), sent_at: Duration::ZERO },
            &[Member, Operator],
        ),
        (read_replica, join(Some(1)), &[Member, Operator]),
        (read_replica, join(None), &[Operator]),
        (read_replica, submit(ConfigurationAction::RemoveLost { id: ReplicaId(1) }), &[Operator]),
    ];

    for (sender, packet, expected) in cases {
        let bytes = codec().encode(sender, &packet).unwrap();
        let is_permitted = |id, role| {
            let mut config = config(0, MEMBERSHIP);
            config.node.settings.revoked.insert(2);
            let mut host = open(config, MemoryStorage::default(), Duration::ZERO);
            let from = Address { key: SenderKey { id, role }, ..hosts::address(1).into() };
            host.handle(Duration::ZERO, Input::Message { from, bytes: &bytes }).unwrap();
            !host.observer::<Counters>().dropped.contains_key(&DropReason::NotPermitted)
        };

        for role in [Client, ReadReplica, Member, Operator] {
            assert_eq!(
                [1, 2].map(|id| is_permitted(id, role)),
                [expected.contains(&role), false],
                "{role}: {packet:?}"
            );
        }
    }
}

/// The operation is cut off, so a replica that decoded it would give another reason.
#[test]
fn forbidden_update_is_refused_without_decoding() {
    let (client, Message::Update(update)) = update(1, 0, [0, 0]) else { unreachable!() };
    let id = update.id;
    let mut bytes = codec().encode(client, &Packet::Message(Message::Update(update))).unwrap();
    bytes.pop();
    let key = SenderKey { id: 1, role: KeyRole::ReadReplica };
    let from = Address { key, ..hosts::address(1).into() };

    let output = host().handle(Duration::ZERO, Input::Message { from, bytes: &bytes }).unwrap();

    let replies: Vec<_> =
        output.messages.iter().map(|(_, bytes)| codec().decode(bytes).unwrap().1).collect();
    assert_eq!(replies, [Packet::Message(Message::Refused { id, reason: Refusal::NotPermitted })]);
}

#[test]
fn untrusted_key_cannot_overflow_the_stack() {
    let revoked = SenderKey { id: 2, role: KeyRole::Member };
    let read_replica = SenderKey { id: 1, role: KeyRole::ReadReplica };
    let node = ReplicaNode::new(ReplicaId(0), messages::MEMBERSHIP);
    let mut config = HostConfig::new(node, messages::codec());
    config.node.settings.revoked.insert(revoked.id);
    let mut host = open(config, MemoryStorage::default(), Duration::ZERO);

    for key in [revoked, read_replica] {
        for [_, _, gossip] in [300, 100_000].map(messages::nested) {
            let from = Address { key, ..hosts::address(1).into() };
            host.handle(Duration::ZERO, Input::Message { from, bytes: &gossip }).unwrap();
        }
    }

    assert_eq!(host.observer::<Counters>().dropped, [(DropReason::NotPermitted, 4)].into());
}

/// As after a restore with an old copy of the key ring, which issues a revoked key again.
#[test]
fn sole_member_stops_if_its_key_is_revoked() {
    let mut config = config(0, Membership::new(1));
    config.node.settings.revoked.insert(2);
    config.key = Some(2);
    let mut host = open(config, MemoryStorage::default(), Duration::ZERO);

    let output = host.handle(Duration::ZERO, Input::Tick);

    assert!(matches!(output, Err(HostError::KeyRevoked)), "{:?}", output.err());
}
