//! Runs a cluster inside this process, and counts the messages between its replicas.

use chinwag_node::{
    client::ClientSetup,
    protocol::ServiceVTable,
    replica::{Host, HostConfig},
    storage::Identity,
    transport::{Address, Link, Transport},
    wire::{ClusterId, Codec, Schema},
};
use chinwag_proto::{causal::ReplicaId, membership::Membership, node::ReplicaNode};
use chinwag_runtime::{
    client::{self, AnyTransport, ClientClock, QuicConnection},
    disk::{self, DirectoryStorage},
    net::SystemClock,
    quic::{ClientOptions, ClientTransport, ReplicaOptions, ReplicaTransport},
    server,
};
use chinwag_service::store::Store;
use std::{
    error::Error,
    io,
    net::SocketAddr,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
        mpsc::{Receiver, Sender, channel},
    },
    thread::{self, JoinHandle},
    time::Duration,
};

/// The timeout of each request, and of the wait for the replicas to converge.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The size and the gossip settings of the cluster.
#[derive(Clone, Copy, Debug)]
pub struct GossipSettings {
    /// The number of replicas.
    pub replicas: u16,
    /// The gossip interval for each peer.
    pub interval: Duration,
    /// Also gossip after this number of updates.
    pub batch: u32,
}

/// The number and the total size of the messages that replicas have sent to each other.
#[derive(Debug, Default)]
pub struct Counts {
    pub messages: AtomicU64,
    pub bytes: AtomicU64,
}

/// A cluster that runs until it is dropped.
pub struct Cluster {
    pub codec: Codec,
    pub addresses: Vec<SocketAddr>,
    pub counts: Arc<Counts>,
    stop: Arc<AtomicBool>,
    /// One channel to each replica, through which it learns the addresses of its peers.
    address_senders: Vec<Sender<(ReplicaId, SocketAddr)>>,
    running: Vec<JoinHandle<Result<(), String>>>,
}

impl Cluster {
    /// Starts the replicas. They cannot reach each other until you call [`Self::connect`].
    pub fn start(gossip: GossipSettings, directory: &Path) -> Result<Self, Box<dyn Error>> {
        let membership = Membership::new(gossip.replicas);
        // All replicas run in this program, so they agree on the service's types.
        let codec =
            Codec::new(ClusterId::new("bench", "kv"), membership, ServiceVTable::for_store());

        let bind = |id| {
            let request_bytes_max = codec.request_bytes_max();
            let options = ReplicaOptions {
                id,
                keys: None,
                congestion_control: Default::default(),
                request_bytes_max,
            };
            ReplicaTransport::bind(([127, 0, 0, 1], 0).into(), options)
        };
        let sockets = membership.members().map(bind).collect::<io::Result<Vec<_>>>()?;
        let addresses = sockets.iter().map(ReplicaTransport::address).collect();

        let counts = Arc::default();
        let mut cluster = Self {
            codec,
            addresses,
            counts,
            stop: Arc::default(),
            address_senders: Vec::new(),
            running: Vec::new(),
        };
        for (replica, socket) in membership.members().zip(sockets) {
            cluster.spawn_replica(replica, socket, gossip, directory)?;
        }
        Ok(cluster)
    }

    /// Creates the data directory of a replica, and serves it on a new thread.
    fn spawn_replica(
        &mut self,
        replica: ReplicaId,
        socket: ReplicaTransport,
        gossip: GossipSettings,
        directory: &Path,
    ) -> Result<(), Box<dyn Error>> {
        let Codec { cluster, membership, .. } = self.codec;
        let mut node = ReplicaNode::new(replica, membership);
        node.batch = gossip.batch;
        let config = HostConfig {
            gossip_interval: gossip.interval,
            grace: Duration::ZERO,
            ..HostConfig::new(node, self.codec)
        };

        let identity = Identity {
            cluster: "bench".into(),
            service: "kv".into(),
            cluster_id: cluster,
            replica,
            types: Schema::for_service::<Store>(),
        };
        let data = directory.join(format!("rm{}", replica.0));
        let storage = disk::open_storage(&data, &identity, /* init */ true)?;

        let (sender, peer_addresses) = channel();
        self.address_senders.push(sender);
        let stop = Arc::clone(&self.stop);
        let counts = Arc::clone(&self.counts);
        let transport = CountingTransport { socket, counts };
        self.running
            .push(thread::spawn(move || serve(config, storage, transport, &peer_addresses, &stop)));
        Ok(())
    }

    /// Gives each replica the addresses of its peers.
    pub fn connect(&self) {
        for sender in &self.address_senders {
            for (peer, address) in self.codec.membership.members().zip(&self.addresses) {
                // A stopped replica reports its error at the end.
                let _ = sender.send((peer, *address));
            }
        }
    }

    /// Returns a client with a new session.
    pub fn client(&self) -> io::Result<QuicConnection> {
        let replicas = self.addresses.iter().copied().map(Some).collect();
        let setup = ClientSetup::new(client::random_client_id()?, self.codec, replicas);
        let setup = ClientSetup { give_up_after: TIMEOUT, ..setup.sequential() };
        let transport = ClientTransport::open(ClientOptions::default())?;
        Ok(QuicConnection::new(setup, AnyTransport::Quic(transport), ClientClock::default()))
    }

    /// Waits until all replicas have applied the same updates and their logs are empty.
    pub fn settle(&self) -> Result<(), Box<dyn Error>> {
        let mut client = self.client()?;
        let start = std::time::Instant::now();

        loop {
            let ask = |replica| client.status(replica, TIMEOUT);
            let statuses: Option<Vec<_>> = self.codec.membership.members().map(ask).collect();
            let statuses = statuses.ok_or("a replica does not answer")?;

            let latest = &statuses[0].replica_ts;
            if statuses.iter().all(|status| status.value_ts == *latest && status.log == 0) {
                return Ok(());
            }
            if start.elapsed() > TIMEOUT {
                return Err("the replicas do not agree in time".into());
            }
            thread::sleep(Duration::from_millis(10));
        }
    }

    /// Stops the cluster. Fails if a replica has failed.
    pub fn stop(mut self) -> Result<(), Box<dyn Error>> {
        self.stop.store(true, Ordering::Relaxed);
        for running in self.running.drain(..) {
            running.join().map_err(|_| "a replica panicked")??;
        }
        Ok(())
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        for running in self.running.drain(..) {
            let _ = running.join();
        }
    }
}

fn serve(
    config: HostConfig,
    storage: DirectoryStorage,
    mut transport: CountingTransport,
    peer_addresses: &Receiver<(ReplicaId, SocketAddr)>,
    stop: &AtomicBool,
) -> Result<(), String> {
    let clock = SystemClock::default();
    let host = Host::open(config, storage, (), Duration::ZERO);
    let mut host = host.map_err(|error| error.to_string())?;

    server::serve(&mut host, &mut transport, &clock, peer_addresses, stop)
        .map_err(|e| e.to_string())
}

/// A transport that counts the messages to peers.
struct CountingTransport {
    socket: ReplicaTransport,
    counts: Arc<Counts>,
}

impl Transport for CountingTransport {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        // Channel 0 leads to a replica, and all others lead to clients.
        if to.channel == 0 {
            self.counts.messages.fetch_add(1, Ordering::Relaxed);
            self.counts.bytes.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        }
        self.socket.send(to, bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.socket.flush()
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        self.socket.receive(wait)
    }

    fn take_read(&mut self) -> Option<(Address, Vec<u8>)> {
        self.socket.take_read()
    }

    fn take_from_peer(&mut self, bytes_max: usize) -> Option<(Address, Vec<u8>)> {
        self.socket.take_from_peer(bytes_max)
    }

    fn on_commit(&mut self, deferred_for: Duration) {
        self.socket.on_commit(deferred_for);
    }

    fn link(&self, to: SocketAddr) -> Option<Link> {
        self.socket.link(to)
    }
}
