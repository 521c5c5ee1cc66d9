//! Deployed hosts in memory, the datagrams of their clients, and a cluster whose network the test drives.
#![cfg(feature = "runtime")]

use chinwag::{
    FrontEndId, Group, Message, ReplicaId, ReplicaManager, RequestId, Sender, Serial, Service,
    Timestamp, Update,
    runtime::{
        ClusterId, Codec, Counters, Durability, Host, HostConfig, HostError, Input, MemoryStorage,
        Packet, Storage,
    },
    services::Counter,
};
use std::{collections::VecDeque, net::SocketAddr, time::Duration};

pub const MS: Duration = Duration::from_millis(1);
pub const GOSSIP_EVERY: Duration = Duration::from_millis(100);

pub fn codec(group: Group) -> Codec {
    Codec::new(ClusterId(7), group)
}

/// The address of a replica, or of a client with a higher number.
pub fn address(id: u16) -> SocketAddr {
    ([127, 0, 0, 1], 1_000 + id).into()
}

pub fn config(id: u16, group: Group) -> HostConfig {
    HostConfig {
        node: ReplicaManager::new(ReplicaId(id), group),
        codec: codec(group),
        gossip_every: GOSSIP_EVERY,
        grace: Duration::ZERO,
        durability: Durability::Fsync,
        acknowledged_by: 1,
    }
}

/// Starts a host that knows the addresses of its peers.
pub fn open<S: Service, D: Storage>(
    config: HostConfig,
    storage: D,
    now: Duration,
) -> Host<S, D, Counters> {
    let group = config.node.group;
    let mut host = Host::open(config, storage, Counters::default(), now).unwrap();
    group.members().for_each(|peer| host.set_peer(peer, address(peer.0)));
    host
}

/// The first request of the client with this number.
pub fn request(number: u64) -> RequestId {
    RequestId { front_end: FrontEndId(number), serial: Serial { incarnation: 0, number } }
}

/// The datagram of an update that adds `op`.
pub fn update(group: Group, id: RequestId, prev: Timestamp, op: i64) -> Vec<u8> {
    let update = Update::<Counter> { id, acknowledged: id.serial, prev, op };
    let packet = Packet::Message(Message::Update(update));
    codec(group).encode(Sender::FrontEnd(id.front_end), &packet).unwrap()
}

pub type MemoryHost = Host<Counter, MemoryStorage, Counters>;

/// A datagram: its sender, its destination, and its bytes.
pub type Datagram = (u16, SocketAddr, Vec<u8>);

/// Two updatable replicas and a read-only one. The test delivers their datagrams.
pub struct Cluster {
    /// `None` for a replica that has stopped, because it had lost updates.
    pub hosts: Vec<Option<MemoryHost>>,
    /// Whether all datagrams to and from a replica are lost.
    pub cut: [bool; 3],
    pub network: VecDeque<Datagram>,
    pub now: Duration,
    /// The number of the next request.
    pub next: u64,
    grace: Duration,
}

impl Cluster {
    pub const GROUP: Group = Group::of(2).and_read_only(1);

    pub fn new(grace: Duration) -> Self {
        let (hosts, network) = (vec![None, None, None], VecDeque::new());
        let (cut, now) = ([false; 3], Duration::ZERO);
        let mut cluster = Self { hosts, cut, network, now, next: 1, grace };
        (0..3).for_each(|id| cluster.restart(id, MemoryStorage::default()));
        cluster
    }

    pub fn restart(&mut self, id: u16, storage: MemoryStorage) {
        let config = HostConfig { grace: self.grace, ..config(id, Self::GROUP) };
        self.hosts[usize::from(id)] = Some(open(config, storage, self.now));
    }

    /// Returns a host that has not stopped.
    pub fn host(&self, id: u16) -> &MemoryHost {
        self.hosts[usize::from(id)].as_ref().expect("the replica runs")
    }

    pub fn storage(&self, id: u16) -> MemoryStorage {
        self.host(id).storage().clone()
    }

    pub fn input(&mut self, id: u16, input: Input<'_>) {
        let Some(host) = &mut self.hosts[usize::from(id)] else { return };
        match host.handle(self.now, input) {
            Ok(output) => {
                self.network
                    .extend(output.datagrams.into_iter().map(|(to, bytes)| (id, to, bytes)));
            }
            Err(HostError::StateLost { known, remembered, .. }) => {
                assert!(known > remembered);
                self.hosts[usize::from(id)] = None;
            }
            Err(error) => panic!("{error}"),
        }
    }

    /// Delivers a datagram to a replica, unless its sender or the replica is cut off.
    pub fn deliver(&mut self, (from, to, bytes): Datagram) {
        let to = to.port() - 1_000;
        let is_cut = |id: u16| self.cut.get(usize::from(id)) == Some(&true);
        if to < 3 && !is_cut(from) && !is_cut(to) {
            self.input(to, Input::Datagram { from: address(from), bytes: &bytes });
        }
    }

    /// All replicas gossip.
    pub fn tick(&mut self) {
        self.now += GOSSIP_EVERY;
        (0..3).for_each(|id| self.input(id, Input::Tick));
    }

    /// All replicas gossip, and all datagrams arrive.
    pub fn rounds(&mut self, count: u32) {
        for _ in 0..count {
            self.tick();
            while let Some(datagram) = self.network.pop_front() {
                self.deliver(datagram);
            }
        }
    }
}
