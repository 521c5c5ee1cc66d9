//! The meaning of an acknowledgement at each durability level, full and failing disks, and lost state.
#![cfg(feature = "runtime")]

#[path = "durability/copies.rs"]
mod copies;
#[path = "durability/poison.rs"]
mod poison;
#[path = "durability/socket.rs"]
mod socket;
#[path = "durability/space.rs"]
mod space;

use crate::hosts::{self, Cluster, MS, MemoryHost, address, open, request};
use chinwag::{
    Group, Message, ReplicaId, Sender, Timestamp,
    runtime::{
        ClusterId, Codec, Counters, Durability, FaultyDisk, FileStorage, Host, HostConfig,
        HostError, Identity, Input, Level, MemoryStorage, Output, Packet, Storage, StorageError,
    },
    services::Counter,
};
use proptest::{collection::vec, prelude::*};
use std::{net::SocketAddr, time::Duration};

const GROUP: Group = Cluster::GROUP;
const GRACE: Duration = Duration::from_millis(300);

type OnDisk = FileStorage<FaultyDisk>;
type DiskHost = Host<Counter, OnDisk, Counters>;

fn codec() -> Codec {
    hosts::codec(GROUP)
}

fn config(id: u16) -> HostConfig {
    hosts::config(id, GROUP)
}

fn identity() -> Identity {
    let (cluster, service) = ("test".into(), "counter".into());
    let (cluster_id, replica) = (ClusterId(7), ReplicaId(0));
    Identity { cluster, service, cluster_id, group: GROUP, replica, types: Default::default() }
}

fn on_disk(durability: Durability) -> DiskHost {
    let storage = FileStorage::on(FaultyDisk::default(), &identity(), Some(1)).unwrap();
    let config = HostConfig { durability, ..config(0) };
    let mut host = open(config, storage.with_extent(4_096), Duration::ZERO);
    // The first messages of the host to its peers.
    host.handle(Duration::ZERO, Input::Tick).unwrap();
    host
}

/// The state of rm0 after power loss at this moment.
fn durable(host: &mut DiskHost) -> Timestamp {
    let disk = host.storage_mut().disk().lose_power(8, || false);
    let storage = FileStorage::on(disk, &identity(), None).unwrap();
    open::<Counter, _>(config(0), storage, Duration::ZERO).state().replica.replica_ts().clone()
}

fn update(number: u64) -> Vec<u8> {
    hosts::update(GROUP, request(number), GROUP.zero(), 1)
}

fn query(number: u64) -> Vec<u8> {
    let id = request(number);
    let packet = Packet::<Counter>::Message(Message::Query { id, prev: GROUP.zero(), query: () });
    codec().encode(Sender::FrontEnd(id.front_end), &packet).unwrap()
}

fn send<D: Storage>(
    host: &mut Host<Counter, D, Counters>,
    now: Duration,
    bytes: &[u8],
) -> Result<Vec<(SocketAddr, Packet<Counter>)>, HostError> {
    let output = host.handle(now, Input::Datagram { from: address(9), bytes })?;
    Ok(read(&output))
}

fn tick(host: &mut DiskHost, now: Duration) -> Vec<(SocketAddr, Packet<Counter>)> {
    read(&host.handle(now, Input::Tick).unwrap())
}

fn read(output: &Output) -> Vec<(SocketAddr, Packet<Counter>)> {
    let read = |(to, bytes): &(SocketAddr, Vec<u8>)| (*to, codec().decode(bytes).unwrap().1);
    output.datagrams.iter().map(read).collect()
}

fn is_reply(packet: &Packet<Counter>) -> bool {
    matches!(packet, Packet::Message(Message::UpdateReply { .. }))
}

/// The timestamp of a message, if it is gossip.
fn claimed(packet: &Packet<Counter>) -> Option<&Timestamp> {
    match packet {
        Packet::Message(Message::Gossip(gossip)) => Some(&gossip.ts),
        _ => None,
    }
}

#[test]
fn acknowledged_updates_have_the_configured_durability() {
    let interval = 10 * MS;
    let cases = [
        (Durability::Fsync, Level::Fsync, [1, 1]),
        (Durability::Interval(interval), Level::Interval, [0, 1]),
        (Durability::Memory, Level::Memory, [0, 0]),
    ];
    for (durability, level, expected) in cases {
        let mut host = on_disk(durability);
        let replies = send(&mut host, MS, &update(1)).unwrap();
        assert!(is_reply(&replies[0].1), "{level}: no acknowledgement");
        let at_once = durable(&mut host).get(ReplicaId(0));
        let output = host.handle(MS, Input::Tick).unwrap();
        assert!(durability != Durability::Interval(interval) || output.wake_at <= MS + interval);
        tick(&mut host, MS + interval);
        let later = durable(&mut host).get(ReplicaId(0));
        assert_eq!([at_once, later], expected, "{level}");
        assert_eq!(host.status().durability, level);
        host.sync().unwrap();
        assert_eq!(durable(&mut host).get(ReplicaId(0)), 1, "{level}: a clean stop forgets");
    }
}

/// Otherwise, peers would know an update that its sender can lose, and the sender would give its number to
/// another update.
#[test]
fn peers_learn_only_of_synced_updates() {
    for durability in [Durability::Fsync, Durability::Interval(9_000 * MS), Durability::Memory] {
        let mut host = on_disk(durability);
        let mut heard = 0;
        for number in 1..20u32 {
            let now = number * 30 * MS;
            let mut sent = send(&mut host, now, &update(number.into())).unwrap();
            sent.extend(tick(&mut host, now));
            for ts in sent.iter().filter_map(|(_, packet)| claimed(packet)) {
                assert!(durable(&mut host).covers(ts), "{durability:?}");
                heard += 1;
            }
        }
        assert!(heard >= 6, "{durability:?}: {heard} times is not often enough to tell");
    }
}

#[test]
fn reply_waits_until_enough_replicas_hold_the_update() {
    let config = HostConfig { acknowledged_by: 2, ..config(0) };
    let mut host = open(config, MemoryStorage::default(), Duration::ZERO);
    let sent = send(&mut host, MS, &update(1)).unwrap();
    assert!(!sent.iter().any(|(_, packet)| is_reply(packet)), "nobody else holds it");

    let held = Timestamp::from_iter([1, 0]);
    let (log, table) = (Vec::new(), Vec::new());
    let gossip = chinwag::Gossip { log, ts: held, complete: true, asks: false, table, epoch: 0 };
    let packet = Packet::<Counter>::Message(Message::Gossip(gossip));
    let bytes = codec().encode(Sender::Replica(ReplicaId(1)), &packet).unwrap();
    let sent = send(&mut host, MS, &bytes).unwrap();
    assert_eq!(sent.iter().filter(|(_, packet)| is_reply(packet)).count(), 1);

    let again = send(&mut host, MS, &update(1)).unwrap();
    assert_eq!(again.iter().filter(|(_, packet)| is_reply(packet)).count(), 1, "at once by now");
}

#[test]
fn after_a_failed_sync_nothing_is_acknowledged_any_more() {
    let mut host = on_disk(Durability::Fsync);
    assert!(is_reply(&send(&mut host, MS, &update(1)).unwrap()[0].1));
    host.storage_mut().disk().sync_fails = true;
    let failed = send(&mut host, MS, &update(2));
    assert!(matches!(failed, Err(HostError::Storage(StorageError::Io { .. }))));
    for number in 3..6 {
        let failed = send(&mut host, MS, &update(number));
        assert!(matches!(failed, Err(HostError::Storage(StorageError::FailedBefore { .. }))));
    }
}

impl Cluster {
    fn has_stopped(&self, id: u16) -> bool {
        self.hosts[usize::from(id)].is_none()
    }

    /// Sends an update to this replica. Returns whether the replica accepts it.
    fn update(&mut self, id: u16) -> bool {
        self.network.clear();
        self.input(id, Input::Datagram { from: address(9), bytes: &update(self.next) });
        let replied = self.network.drain(..).any(|(_, to, _)| to == address(9));
        self.next += u64::from(replied);
        replied
    }
}

/// If a replica with an old copy of its data sent gossip, its peers would accept that gossip forever (C18).
#[test]
fn one_that_may_have_an_old_copy_does_not_gossip_yet() {
    let mut cluster = Cluster::new(GRACE);
    cluster.rounds(2);
    cluster.cut = [true; 3];
    assert!(cluster.update(0), "and nobody hears of it");
    cluster.restart(0, cluster.storage(0));
    let gossips = |cluster: &mut Cluster| {
        cluster.tick();
        let sent = cluster.network.drain(..).filter(|(from, ..)| *from == 0);
        let mut packets = sent.map(|(.., bytes)| codec().decode(&bytes).unwrap().1);
        packets.any(|packet| claimed(&packet).is_some())
    };
    // No peer reports a loss, because none knows which updates rm0 must hold. So rm0 gossips after a waiting
    // time.
    assert_eq!([(); 4].map(|()| gossips(&mut cluster)), [false, false, true, true]);
}

#[test]
fn at_the_very_first_start_updates_wait_for_every_peer() {
    let mut cluster = Cluster::new(GRACE);
    cluster.cut[2] = true;
    cluster.rounds(20);
    assert!(!cluster.update(0), "rm2 may know more of rm0 than rm0 does");
    cluster.cut[2] = false;
    cluster.rounds(2);
    assert!(cluster.update(0));
}

#[test]
fn a_wiped_directory_takes_no_update_and_is_found_out_however_late_its_peers_come() {
    let mut cluster = Cluster::new(GRACE);
    cluster.rounds(4);
    assert!(cluster.update(0));
    cluster.rounds(4);
    cluster.restart(0, MemoryStorage::default());
    cluster.cut[0] = true;
    cluster.rounds(50);
    assert!(!cluster.update(0) && !cluster.has_stopped(0));
    cluster.cut[0] = false;
    cluster.rounds(2);
    assert!(cluster.has_stopped(0));
}

/// A read-only replica makes no updates that it could forget, but its peers no longer keep the records that
/// it needs.
#[test]
fn wiped_read_only_replica_is_detected() {
    let mut cluster = Cluster::new(GRACE);
    cluster.rounds(4);
    assert!(cluster.update(0));
    cluster.rounds(6);
    cluster.restart(2, MemoryStorage::default());
    cluster.rounds(2);
    assert!(cluster.has_stopped(2));
}

#[test]
fn replica_restarts_with_intact_data_without_its_peers() {
    let mut cluster = Cluster::new(GRACE);
    cluster.rounds(4);
    assert!(cluster.update(0));
    cluster.cut = [true; 3];
    let storage = cluster.storage(0);
    cluster.restart(0, storage);
    assert!(!cluster.update(0), "its peers had no time to answer");
    cluster.rounds(4);
    assert!(cluster.update(0));
}

#[derive(Clone, Debug)]
enum Step {
    Update(u16),
    Round,
    Cut(u16, bool),
    Restart(u16),
    Copy(u16),
    PutBack(u16),
}

fn step() -> impl Strategy<Value = Step> {
    let id = || 0..3u16;
    prop_oneof![
        5 => (0..2u16).prop_map(Step::Update),
        5 => Just(Step::Round),
        1 => (id(), any::<bool>()).prop_map(|(id, cut)| Step::Cut(id, cut)),
        1 => id().prop_map(Step::Restart),
        1 => id().prop_map(Step::Copy),
        1 => id().prop_map(Step::PutBack),
    ]
}

proptest! {
    /// Old copies of data directories are restored at any time. A replica stops if it has lost an update of
    /// its own that a peer knows, or data on which a peer relies. The other replicas converge.
    #[test]
    fn an_old_copy_that_is_put_back_is_found_out(steps in vec(step(), 0..80)) {
        let mut cluster = Cluster::new(GRACE);
        cluster.rounds(4);
        let mut copies: Vec<_> = (0..3).map(|id| cluster.storage(id)).collect();
        for step in steps {
            match step {
                Step::Update(id) => drop(cluster.update(id)),
                Step::Round => cluster.rounds(1),
                Step::Cut(id, cut) => cluster.cut[usize::from(id)] = cut,
                Step::Copy(id) if !cluster.has_stopped(id) => {
                    copies[usize::from(id)] = cluster.storage(id);
                }
                Step::Restart(id) if !cluster.has_stopped(id) => {
                    let storage = cluster.storage(id);
                    cluster.restart(id, storage);
                }
                Step::PutBack(id) if !cluster.has_stopped(id) => {
                    put_back(&mut cluster, id, copies[usize::from(id)].clone());
                }
                _ => {}
            }
        }
        cluster.cut = [false; 3];
        cluster.rounds(8);
        let values: Vec<_> = cluster.hosts.iter().flatten()
            .map(|host| (host.state().replica.replica_ts(), host.state().replica.value())).collect();
        if values.len() == 3 {
            prop_assert!(values.windows(2).all(|pair| pair[0] == pair[1]), "{values:?}");
        }
    }
}

/// The peers are reachable, so the replica learns their state before the waiting time ends. It may recover
/// the updates of other replicas from them, but not its own.
fn put_back(cluster: &mut Cluster, id: u16, copy: MemoryStorage) {
    let me = ReplicaId(id);
    let peers = (0..3).filter(|peer| *peer != id);
    let peers = peers.filter_map(|peer| cluster.hosts[usize::from(peer)].as_ref());
    let known = peers.map(|host| host.state().known_by_peer[me.index()].clone());
    let known: Vec<_> = known.collect();
    cluster.cut = [false; 3];
    cluster.restart(id, copy);
    let held = |host: &MemoryHost| host.state().replica.replica_ts().clone();
    let before = held(cluster.host(id));
    cluster.rounds(1);
    let Some(after) = cluster.hosts[usize::from(id)].as_ref().map(held) else { return };
    for known in known {
        assert!(after.covers(&known), "{known:?} is known of what holds {after:?}");
        let own = |ts: &Timestamp| if id < GROUP.updatable { ts.get(me) } else { 0 };
        assert!(own(&before) >= own(&known), "{known:?} is known of what had {before:?}");
    }
}

/// This holds also if the peer lost the gossip of the replica.
#[test]
fn restarted_peer_still_knows_the_updates_of_others() {
    let mut cluster = Cluster::new(GRACE);
    cluster.rounds(4);
    assert!(cluster.update(0));
    cluster.cut[2] = true;
    cluster.rounds(4);
    let storage = cluster.storage(1);
    cluster.restart(1, storage);
    let packet = Packet::<Counter>::Joining { replica_ts: GROUP.zero() };
    let bytes = codec().encode(Sender::Replica(ReplicaId(0)), &packet).unwrap();
    let host = cluster.hosts[1].as_mut().unwrap();
    let newest = Some(request(1));
    let known = Packet::Known { replica_ts: Timestamp::from_iter([1, 0]), newest };
    assert!(send(host, cluster.now, &bytes).unwrap().contains(&(address(0), known)));
}
