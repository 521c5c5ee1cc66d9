//! Runs a scenario on real hosts, with UDP on loopback, journals and recovery.
//!
//! Each replica is a [`Host`] with a socket. The scenario has a socket for each party, and the hosts send
//! to these sockets. So the scenario can reorder, repeat and lose datagrams, and hosts cannot distinguish
//! it from their peers. Clients are those of the model.

use super::{
    Follower,
    command::CLIENTS_MAX,
    follower::{self, Beside, GOSSIP_INTERVAL, GRACE, STEP, told},
};
use crate::{application::Application, party::Sent};
use chinwag::{
    ReplicaId,
    host::{Host, HostConfig},
    protocol::{Input, ManagerState, ReplicaManager},
    storage::{Durability, MemoryStorage},
    wire::{ClusterId, Codec, DATAGRAM_BYTES_MAX},
};
use std::{
    io,
    net::{SocketAddr, UdpSocket},
    time::Duration,
};

/// How long a datagram may take on loopback. It is there at once, unless the machine is very busy.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Hosts with sockets, which take the same steps as the model.
#[derive(Debug, Default)]
pub struct Live {
    hosts: Vec<Member>,
    /// The sockets of the scenario: one for each replica, then one for each client.
    doors: Vec<UdpSocket>,
    now: Duration,
    /// The number of datagrams that these sockets have received.
    pub datagrams: usize,
}

#[derive(Debug)]
struct Member {
    host: Option<Host<Application, MemoryStorage>>,
    config: HostConfig,
    socket: UdpSocket,
    backup: MemoryStorage,
}

impl Follower for &mut Live {
    fn begin(&mut self, node: &ReplicaManager) -> Result<(), String> {
        let config = HostConfig {
            gossip_interval: GOSSIP_INTERVAL,
            durability: Durability::default(),
            ..HostConfig::without_handshake(node.clone(), Codec::new(ClusterId(1), node.membership))
        };
        let members = usize::from(node.membership.replicas);
        while self.doors.len() < members + CLIENTS_MAX {
            self.doors.push(socket().map_err(told("a door"))?);
        }
        let socket = socket().map_err(told("a host's socket"))?;
        let backup = MemoryStorage::default();
        self.hosts.push(Member { host: None, config, socket, backup });
        self.open(node.id, MemoryStorage::default(), Duration::ZERO)
    }

    fn step(
        &mut self,
        id: ReplicaId,
        input: &Input<Application>,
        sends: &[Sent],
        state: &ManagerState<Application>,
    ) -> Result<(), String> {
        follower::step(*self, id, input, sends, state)
    }

    fn restart(&mut self, id: ReplicaId, state: &ManagerState<Application>) -> Result<(), String> {
        let host = self.hosts[id.index()].host.take();
        let storage = host.map_or_else(MemoryStorage::default, Host::into_storage);
        self.open(id, storage, Duration::ZERO)?;
        follower::compare(*self, id, state)
    }

    fn back_up(&mut self, id: ReplicaId) -> Result<(), String> {
        self.hosts[id.index()].backup = self.host(id).storage_mut().clone();
        Ok(())
    }

    fn restore(&mut self, id: ReplicaId, state: &ManagerState<Application>) -> Result<(), String> {
        let storage = self.hosts[id.index()].backup.clone();
        self.open(id, storage, GRACE)?;
        follower::compare(*self, id, state)
    }

    fn lost(&mut self, id: ReplicaId, input: &Input<Application>) -> Result<(), String> {
        follower::lost(*self, id, input)
    }
}

impl Live {
    /// Opens a host. Its first requests for missing updates are lost, because its peers have no address for
    /// it yet.
    fn open(
        &mut self,
        id: ReplicaId,
        storage: MemoryStorage,
        grace: Duration,
    ) -> Result<(), String> {
        let now = self.pass_time();
        let config = HostConfig { grace, ..self.hosts[id.index()].config.clone() };
        let host = Host::open(config, storage, (), now);
        let mut host = host.map_err(told("the start of a host"))?;
        host.commit(now).map_err(told("the journal"))?;
        for peer in 0..host.state().known_by_peer.len() {
            let door = self.doors[peer].local_addr().map_err(told("a door"))?;
            host.set_peer(ReplicaId(peer as u16), door);
        }
        self.hosts[id.index()].host = Some(host);
        Ok(())
    }
}

impl Beside for Live {
    type Storage = MemoryStorage;

    fn codec(&self) -> Codec {
        self.hosts[0].config.codec
    }

    fn pass_time(&mut self) -> Duration {
        self.now += STEP;
        self.now
    }

    fn host(&mut self, id: ReplicaId) -> &mut Host<Application, MemoryStorage> {
        self.hosts[id.index()].host.as_mut().expect("a host is absent only while it is opened")
    }

    /// Sends the datagram from the socket of its sender.
    fn carry_in(
        &mut self,
        to: ReplicaId,
        from: usize,
        bytes: Vec<u8>,
    ) -> Result<(Vec<u8>, SocketAddr), String> {
        let socket = &self.hosts[to.index()].socket;
        let host = socket.local_addr().map_err(told("a host's socket"))?;
        self.doors[from].send_to(&bytes, host).map_err(told("a door"))?;
        receive(socket).map_err(told("a host's socket"))
    }

    /// Sends the datagram to the socket of its receiver.
    fn carry_out(
        &mut self,
        from: ReplicaId,
        to: SocketAddr,
        bytes: &[u8],
    ) -> Result<(usize, Vec<u8>), String> {
        let socket = &self.hosts[from.index()].socket;
        socket.send_to(bytes, to).map_err(told("a host's socket"))?;
        let at = |door: &UdpSocket| door.local_addr().is_ok_and(|at| at == to);
        let door = self.doors.iter().position(at).ok_or(format!("{to} is no door"))?;
        self.datagrams += 1;
        let (bytes, _) = receive(&self.doors[door]).map_err(told("a door"))?;
        Ok((door, bytes))
    }
}

fn socket() -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    Ok(socket)
}

fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    let mut buffer = vec![0; DATAGRAM_BYTES_MAX + 1];
    let (length, from) = socket.recv_from(&mut buffer)?;
    buffer.truncate(length);
    Ok((buffer, from))
}
