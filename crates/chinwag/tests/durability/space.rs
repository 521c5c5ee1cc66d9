//! Tests how a replica behaves while its disk is full, and that it recovers once there is space again.

use super::*;
use chinwag::services::Counter;
use chinwag_node::{
    protocol::{ErasedOp, Gossip, LogRecord, Update},
    replica::{CHECKPOINT_RETRY_INTERVAL, SPACE_RETRY_INTERVAL},
};
use chinwag_proto::Refusal;
use std::{assert_matches, sync::Arc};

/// The size of the disk in bytes: enough for the storage's reserve, one journal extent and a little more.
const SPACE: usize = 8_700;

/// Returns a request id. All ids belong to one client, so the log grows but the executed operation table
/// doesn't.
fn request(number: u64) -> chinwag::RequestId {
    chinwag::RequestId::in_model(1, number)
}

fn update(number: u64) -> Vec<u8> {
    hosts::update(MEMBERSHIP, request(number), MEMBERSHIP.zero(), 1)
}

/// Sends updates, beginning with this number, until the replica rejects one for lack of space. Returns the
/// number of that update.
fn fill(host: &mut Host, now: Duration, first: u64) -> u64 {
    for number in first.. {
        let packet = send(host, now, &update(number)).unwrap().pop().unwrap().1;
        if !is_reply(&packet) {
            let refused = Message::Refused { id: request(number), reason: Refusal::DiskFull };
            assert_eq!(packet, Packet::Message(refused));
            return number;
        }
    }
    unreachable!("a disk is not endless")
}

/// Delivers gossip of a peer with this replica timestamp and these records.
fn gossip(host: &mut Host, from: u16, replica_ts: [u64; 2], log: Vec<Arc<LogRecord>>) {
    let ts = Timestamp::from_iter(replica_ts);
    let gossip = Gossip::new(log, ts);

    let packet = Packet::Message(Message::Gossip(gossip));
    let bytes = codec().encode(Sender::Replica(ReplicaId(from)), &packet).unwrap();
    host.handle(MS, Input::Message { from: address(from).into(), bytes: &bytes }).unwrap();
}

#[test]
fn full_disk_refuses_updates_until_there_is_space() {
    let mut host = on_disk();
    host.storage_mut::<OnDisk>().disk().space = Some(SPACE);

    let refused = fill(&mut host, MS, 1);
    let was_full = host.status().full;
    let retried = send(&mut host, MS, &update(refused - 1)).unwrap().swap_remove(0).1;
    let answered = send(&mut host, MS, &query(1_000)).unwrap().swap_remove(0).1;
    host.storage_mut::<OnDisk>().disk().space = None;
    let told = tick(&mut host, MS + SPACE_RETRY_INTERVAL);

    assert!(refused > 10 && was_full);
    assert!(is_reply(&retried), "the retry of a stored update needs no space");
    let Packet::Message(Message::QueryReply { answer, .. }) = answered else { panic!("no answer") };
    assert_eq!(answer.into_typed::<Counter>(), i128::from(refused) - 1);
    assert!(told.iter().any(|(_, packet)| claimed(packet).is_some()), "no gossip was sent");
    assert!(!host.status().full, "it recovers without a further update");
    assert!(is_reply(&send(&mut host, MS, &update(refused)).unwrap().pop().unwrap().1));
    assert_eq!(durable(&mut host).get(ReplicaId(0)), refused);
}

#[test]
fn gossip_is_taken_although_the_disk_is_full() {
    let mut host = on_disk();
    host.storage_mut::<OnDisk>().disk().space = Some(SPACE);
    let refused = fill(&mut host, MS, 1);

    let id = request(9_999);
    let prev = MEMBERSHIP.zero();
    let op = ErasedOp::new::<Counter>(1);
    let update = Update::new(op, prev.clone(), id, id.serial, Default::default());
    let record = LogRecord::new(ReplicaId(1), prev.with(ReplicaId(1), 1), update);
    gossip(&mut host, 1, [0, 1], vec![Arc::new(record)]);

    assert_eq!(durable(&mut host), Timestamp::from_iter([refused - 1, 1]));
}

#[test]
fn full_disk_drains_when_absent_replicas_return() {
    let mut host = on_disk();
    host.storage_mut::<OnDisk>().disk().space = Some(SPACE);
    let refused = fill(&mut host, MS, 1);

    for peer in [1, 2] {
        gossip(&mut host, peer, [refused - 1, 0], Vec::new());
    }
    // The first tick writes a checkpoint, and the second one finds the space.
    let later = MS + CHECKPOINT_RETRY_INTERVAL;
    tick(&mut host, later);
    tick(&mut host, later + SPACE_RETRY_INTERVAL);

    assert_eq!((host.status().log, host.status().full), (0, false));
    assert!(is_reply(&send(&mut host, MS, &update(refused)).unwrap().pop().unwrap().1));
    assert_eq!(durable(&mut host).get(ReplicaId(0)), refused);
}

#[test]
fn checkpoint_is_postponed_on_a_full_disk() {
    let mut host = on_disk();
    send(&mut host, MS, &update(1)).unwrap();

    host.storage_mut::<OnDisk>().disk().space = Some(0);
    let full = host.checkpoint();
    assert_matches!(full, Err(HostError::Storage(StorageError::NoSpace { .. })));

    host.storage_mut::<OnDisk>().disk().space = Some(SPACE);
    assert!(is_reply(&send(&mut host, MS, &update(2)).unwrap()[1].1));
    assert_eq!(durable(&mut host).get(ReplicaId(0)), 2);
}
