//! Tests that a replica acknowledges or gossips an update only once it is durable, even if its disk fails.
//! The tests feed inputs by hand to a single `Host`, which combines a replica's protocol state with its
//! storage.

mod socket;
mod space;

use chinwag::{ReplicaId, Timestamp};
use chinwag_harness::hosts::{self, MS, address, open, request};
use chinwag_node::{
    protocol::Message,
    replica::{Host, HostConfig, HostError, Input, Output},
    storage::{FaultyDisk, FileStorage, MemoryStorage, StorageError},
    transport::Address,
    wire::{Codec, Packet},
};
use chinwag_proto::{
    Sender,
    membership::{Membership, Setting},
};
use std::{assert_matches, net::SocketAddr, time::Duration};

const MEMBERSHIP: Membership = Membership::new(3);

type OnDisk = FileStorage<FaultyDisk>;

fn codec() -> Codec {
    hosts::codec(MEMBERSHIP)
}

fn config(id: u16) -> HostConfig {
    hosts::config(id, MEMBERSHIP)
}

fn on_disk() -> Host {
    let storage =
        FileStorage::open_on(FaultyDisk::default(), &hosts::identity(0), Some(1)).unwrap();
    let mut host = open(config(0), storage.with_extent(4_096), Duration::ZERO);
    // Discard the messages that the host sends to its peers at startup.
    host.handle(Duration::ZERO, Input::Tick).unwrap();
    host
}

/// Returns the replica timestamp that rm0 would recover if the power failed now.
fn durable(host: &mut Host) -> Timestamp {
    let disk = host.storage_mut::<OnDisk>().disk().lose_power(8, || false);
    let storage = FileStorage::open_on(disk, &hosts::identity(0), None).unwrap();
    open(config(0), storage, Duration::ZERO).state().durable.replica_ts().clone()
}

fn update(number: u64) -> Vec<u8> {
    hosts::update(MEMBERSHIP, request(number), MEMBERSHIP.zero(), 1)
}

fn query(number: u64) -> Vec<u8> {
    hosts::query(MEMBERSHIP, request(number), MEMBERSHIP.zero())
}

fn send(
    host: &mut Host,
    now: Duration,
    bytes: &[u8],
) -> Result<Vec<(SocketAddr, Packet)>, HostError> {
    let output = host.handle(now, Input::Message { from: address(9).into(), bytes })?;
    Ok(read(&output))
}

fn tick(host: &mut Host, now: Duration) -> Vec<(SocketAddr, Packet)> {
    read(&host.handle(now, Input::Tick).unwrap())
}

fn read(output: &Output) -> Vec<(SocketAddr, Packet)> {
    let read = |(to, bytes): &(Address, Vec<u8>)| (to.socket, codec().decode(bytes).unwrap().1);
    output.messages.iter().map(read).collect()
}

fn is_reply(packet: &Packet) -> bool {
    matches!(packet, Packet::Message(Message::UpdateReply { .. }))
}

/// The timestamp of a message, if it is gossip.
fn claimed(packet: &Packet) -> Option<&Timestamp> {
    match packet {
        Packet::Message(Message::Gossip(gossip)) => Some(&gossip.ts),
        _ => None,
    }
}

#[test]
fn acknowledged_update_survives_a_power_failure() {
    let mut host = on_disk();

    let replies = send(&mut host, MS, &update(1)).unwrap();

    assert!(claimed(&replies[0].1).is_some() && is_reply(&replies[1].1));
    assert_eq!(durable(&mut host).get(ReplicaId(0)), 1);
}

/// If peers learned of an unsynced update, its origin could lose it in a crash and then assign the same
/// sequence number to a different update.
#[test]
fn peers_learn_only_of_synced_updates() {
    let mut host = on_disk();

    let mut heard = 0;
    for number in 1..20u32 {
        let now = number * 30 * MS;
        let mut sent = send(&mut host, now, &update(number.into())).unwrap();
        sent.extend(tick(&mut host, now));
        for ts in sent.iter().filter_map(|(_, packet)| claimed(packet)) {
            assert!(durable(&mut host).covers(ts));
            heard += 1;
        }
    }

    assert!(heard >= 6, "only {heard} gossip messages were checked");
}

#[test]
fn reply_waits_until_enough_replicas_hold_the_update() {
    let mut config = config(0);
    config.node.settings.values.insert(Setting::AckReplicas, 2.try_into().unwrap());
    let mut host = open(config, MemoryStorage::default(), Duration::ZERO);

    let sent = send(&mut host, MS, &update(1)).unwrap();
    assert!(!sent.iter().any(|(_, packet)| is_reply(packet)), "no peer has the update");

    let gossip = chinwag_proto::Gossip::new(Vec::new(), Timestamp::from_iter([1, 0]));
    let packet = Packet::Message(Message::Gossip(gossip));
    let bytes = codec().encode(Sender::Replica(ReplicaId(1)), &packet).unwrap();

    let sent = send(&mut host, MS, &bytes).unwrap();
    assert_eq!(sent.iter().filter(|(_, packet)| is_reply(packet)).count(), 1);

    let again = send(&mut host, MS, &update(1)).unwrap();
    assert_eq!(again.iter().filter(|(_, packet)| is_reply(packet)).count(), 1, "a retry succeeds");
}

#[test]
fn after_a_failed_sync_nothing_is_acknowledged_any_more() {
    let mut host = on_disk();
    assert!(is_reply(&send(&mut host, MS, &update(1)).unwrap()[1].1));

    host.storage_mut::<OnDisk>().disk().sync_fails = true;
    let failed = send(&mut host, MS, &update(2));

    assert_matches!(failed, Err(HostError::Storage(StorageError::Io { .. })));
    for number in 3..6 {
        let failed = send(&mut host, MS, &update(number));
        assert_matches!(failed, Err(HostError::Storage(StorageError::FailedBefore { .. })));
    }
}
