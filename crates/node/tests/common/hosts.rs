//! Deployed hosts in memory, and the datagrams of their clients. Clusters run in the simulator.

use chinwag_node::{
    host::{Counters, Host, HostConfig},
    protocol::{ErasedOp, Message, Replica, ServiceTable, Update},
    storage::{
        BackupWriter, Identity, MemoryStorage, Saved, Storage, StreamWriter, write_first_state,
    },
    wire::{ClusterId, Codec, Packet},
};
use chinwag_proto::{
    ClientId, ClusterSecret, Group, Membership, ReplicaId, ReplicaManager, RequestId, Sender,
    Serial, Service, Timestamp,
};
use chinwag_services::Counter;
use std::{net::SocketAddr, time::Duration};

pub const MS: Duration = Duration::from_millis(1);
pub const GOSSIP_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the codec of a cluster of counters.
pub fn codec(membership: Membership) -> Codec {
    codec_of::<Counter>(membership)
}

pub fn codec_of<S: Service>(membership: Membership) -> Codec {
    Codec::new(ClusterId(7), membership, ServiceTable::of::<S>())
}

/// The address of a replica, or of a client with a higher number.
pub fn address(id: u16) -> SocketAddr {
    ([127, 0, 0, 1], 1_000 + id).into()
}

/// Returns the settings of a replica of the counter.
pub fn config(id: u16, membership: Membership) -> HostConfig {
    config_of::<Counter>(id, membership)
}

pub fn config_of<S: Service>(id: u16, membership: Membership) -> HostConfig {
    HostConfig {
        gossip_interval: GOSSIP_INTERVAL,
        grace: Duration::ZERO,
        ..HostConfig::new(ReplicaManager::new(ReplicaId(id), membership), codec_of::<S>(membership))
    }
}

/// Starts a host that knows the addresses of its peers.
pub fn open(config: HostConfig, storage: impl Storage + Send + 'static, now: Duration) -> Host {
    let membership = config.manager.membership;
    let mut host = Host::open(config, storage, Counters::default(), now).unwrap();
    for peer in membership.members() {
        host.set_peer(peer, address(peer.0));
    }
    host
}

/// Returns the storage of an empty replica that has the secret of its cluster, which verifies tokens.
pub fn founded<S: Service>(membership: Membership) -> MemoryStorage {
    let mut storage = MemoryStorage::default();
    let group = Group::founding(membership, &[]);
    write_first_state(ServiceTable::of::<S>(), &mut storage, &group, ClusterSecret::new([7; 24]))
        .unwrap();
    storage
}

/// The first request of the client with this number.
pub fn request(number: u64) -> RequestId {
    RequestId { client: ClientId(number), serial: Serial { incarnation: 0, number } }
}

/// The datagram of an update that adds `op`.
pub fn update(membership: Membership, id: RequestId, prev: Timestamp, op: i64) -> Vec<u8> {
    let op = ErasedOp::new::<Counter>(op);
    let update = Update { id, period: 0, acknowledged: id.serial, prev, op, time_ms: 0 };
    let packet = Packet::Message(Message::Update(update));
    codec(membership).encode(Sender::FrontEnd(id.client), &packet).unwrap()
}

/// Returns the backup file of a replica whose tables are in memory.
pub fn backup_of(mut replica: Replica, identity: Identity) -> Vec<u8> {
    let stream = StreamWriter::new(&mut replica, &Saved::default().rows).unwrap().read(usize::MAX);
    let mut writer =
        BackupWriter::new(replica.value().service(), identity, Vec::new(), "backup".as_ref());
    assert!(writer.push(&stream.unwrap()).unwrap().is_some());
    writer.into_inner()
}
