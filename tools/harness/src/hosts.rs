//! Helpers that run a production [`Host`] on in-memory storage and encode its clients' messages. Tests of
//! whole clusters use the simulator instead.

use chinwag_node::{
    protocol::{DurableState, ErasedOp, ErasedQuery, Message, ServiceVTable, Update},
    replica::{Counters, Host, HostConfig},
    storage::{
        BackupWriter, Identity, MemoryStorage, SavedState, SnapshotWriter, Storage,
        write_initial_state,
    },
    wire::{ClusterId, Codec, Packet},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp},
    membership::{ClusterSecret, Configuration, Membership},
    node::ReplicaNode,
    service::Service,
};
use chinwag_service::demos::Counter;
use std::{net::SocketAddr, time::Duration};

/// One millisecond.
pub const MS: Duration = Duration::from_millis(1);
/// The gossip interval of the hosts in this module.
pub const GOSSIP_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the codec of a cluster of counters.
pub fn codec(membership: Membership) -> Codec {
    codec_for::<Counter>(membership)
}

/// Returns the codec of a cluster of any service.
pub fn codec_for<S: Service>(membership: Membership) -> Codec {
    Codec::new(ClusterId(7), membership, ServiceVTable::for_service::<S>())
}

/// Returns the address of replica `id`. Tests use numbers beyond the last replica for clients.
pub fn address(id: u16) -> SocketAddr {
    ([127, 0, 0, 1], 1_000 + id).into()
}

/// Returns the settings of a replica of the counter.
pub fn config(id: u16, membership: Membership) -> HostConfig {
    config_for::<Counter>(id, membership)
}

/// Returns the settings of a replica of any service.
pub fn config_for<S: Service>(id: u16, membership: Membership) -> HostConfig {
    HostConfig {
        gossip_interval: GOSSIP_INTERVAL,
        grace: Duration::ZERO,
        ..HostConfig::new(ReplicaNode::new(ReplicaId(id), membership), codec_for::<S>(membership))
    }
}

/// Returns the identity of a data directory in a cluster of counters.
pub fn identity(id: u16) -> Identity {
    Identity {
        cluster: "test".into(),
        service: "counter".into(),
        cluster_id: ClusterId(7),
        replica: ReplicaId(id),
        types: Default::default(),
    }
}

/// Starts a host that knows the addresses of its peers.
pub fn open(config: HostConfig, storage: impl Storage + Send + 'static, now: Duration) -> Host {
    let membership = config.node.membership;
    let mut host = Host::open(config, storage, Counters::default(), now).unwrap();
    for peer in membership.members() {
        host.set_peer(peer, address(peer.0));
    }
    host
}

/// Returns the storage of a newly founded replica: no updates, but the cluster secret that verifies tokens.
pub fn founded_storage<S: Service>(membership: Membership) -> MemoryStorage {
    let mut storage = MemoryStorage::default();
    let configuration = Configuration::founding(membership, &[]);
    write_initial_state(
        ServiceVTable::for_service::<S>(),
        &mut storage,
        &configuration,
        ClusterSecret::new([7; 24]),
    )
    .unwrap();
    storage
}

/// Returns a request id whose client and serial number are both `number`.
pub fn request(number: u64) -> RequestId {
    RequestId { client: ClientId(number), serial: Serial { incarnation: 0, number } }
}

/// Encodes an update that adds `op` to the counter.
pub fn update(membership: Membership, id: RequestId, prev: Timestamp, op: i64) -> Vec<u8> {
    let op = ErasedOp::new::<Counter>(op);
    let update = Update { id, period: 0, acknowledged: id.serial, prev, op, time_ms: 0 };
    let packet = Packet::Message(Message::Update(update));
    codec(membership).encode(Sender::FrontEnd(id.client), &packet).unwrap()
}

/// Encodes a query for the total of the counter.
pub fn query(membership: Membership, id: RequestId, prev: Timestamp) -> Vec<u8> {
    let query = ErasedQuery::new::<Counter>(());
    let packet = Packet::Message(Message::Query { id, prev, query });
    codec(membership).encode(Sender::FrontEnd(id.client), &packet).unwrap()
}

/// Returns the backup file of a replica whose tables are in memory.
pub fn backup_file(mut replica: DurableState, identity: Identity) -> Vec<u8> {
    let snapshot =
        SnapshotWriter::new(&mut replica, &SavedState::default().rows).unwrap().read(usize::MAX);
    let mut writer =
        BackupWriter::new(replica.value().service(), identity, Vec::new(), "backup".as_ref());
    assert!(writer.push(&snapshot.unwrap()).unwrap().is_some());
    writer.into_inner()
}
