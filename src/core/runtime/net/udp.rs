//! Runs replicas and clients with UDP sockets and the system clock.

use crate::runtime::net::process::Process;
use crate::runtime::net::resolve::{Found, LOOKUP_POLL, Lookups};
pub use crate::runtime::net::resolve::{RESOLVE_EVERY, lookup, resolve};
pub use crate::runtime::net::socket::{SEND_WAIT, SOCKET_BUFFER_BYTES, SocketWaker, UdpTransport};
use crate::runtime::{
    BATCH_INPUTS_MAX, Channel, Client, ClientSetup, Clock, Config, DATAGRAM_BYTES_MAX, DropReason,
    Host, HostConfig, HostError, Input, KeyFile, MEMORY_LOOK_EVERY, Observer, Obstacle, Party,
    ReplicaConfig, Sealer, Storage, StorageError, Transport, Warnings, host::memory::Memory,
};
use crate::{FrontEndId, ReplicaId, ReplicaManager, Service, Timestamp};
use std::{
    io::{self, ErrorKind},
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, UdpSocket},
    ops::Range,
    path::Path,
    sync::{
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc::Receiver,
    },
    thread,
    time::{Duration, Instant},
};
use tracing::warn;

/// How long a loop waits at most before it looks whether it should stop.
pub const STOP_POLL: Duration = Duration::from_millis(50);

/// How long a replica takes no updates after its start: some round trips on any network.
pub const START_GRACE: Duration = Duration::from_millis(300);

/// Maximum number of consecutive socket errors that count as temporary. They span one second.
pub const RECEIVE_FAILURES_MAX: u32 = 100;

/// A batch with answers ends after this time, because slow answers are large and stay in memory until then.
const ANSWERS_WITHIN: Duration = Duration::from_millis(10);

/// The pause after a socket error.
pub const RECEIVE_PAUSE: Duration = Duration::from_millis(10);

/// How long a [`session`] waits for an answer in all.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(10);

/// A clock that measures the time since its creation.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock(Instant);

impl Default for SystemClock {
    fn default() -> Self {
        Self(Instant::now())
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Why a replica stopped serving.
#[derive(Debug)]
pub enum ServeError {
    /// The replica cannot continue.
    Host(HostError),
    /// The socket failed, or the configuration is unusable.
    Socket(io::Error),
}

impl std::fmt::Display for ServeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Host(error) => error.fmt(f),
            Self::Socket(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for ServeError {}

impl From<io::Error> for ServeError {
    fn from(error: io::Error) -> Self {
        Self::Socket(error)
    }
}

impl From<HostError> for ServeError {
    fn from(error: HostError) -> Self {
        Self::Host(error)
    }
}

/// The host of the replica that a configuration describes.
///
/// Every peer's address must be set, or resolved while serving: see [`resolve`].
pub fn open<S: Service, D: Storage, O: Observer<S>>(
    config: &Config,
    storage: D,
    observer: O,
    clock: &impl Clock,
) -> Result<Host<S, D, O>, HostError> {
    let replica = config.replica.as_ref().expect("the caller read a replica's configuration");
    let node = manager(config, replica);
    let gossip_every = Duration::from_millis(replica.gossip_interval_ms);
    let grace = if config.replicas.len() == 1 { Duration::ZERO } else { START_GRACE };
    let (durability, ack_replicas) = replica.durability.of();
    let codec = config.codec();
    let host = HostConfig { node, codec, gossip_every, grace, durability, ack_replicas };
    let mut host = Host::open(host, storage, observer, clock.now())?;
    let mut random = [0; 26];
    getrandom::fill(&mut random).map_err(|error| StorageError::Io {
        doing: "generate a random number for this process",
        path: replica.data_dir.clone(),
        error: io::Error::other(error),
    })?;
    let [low, high, secret @ ..] = random;
    host.identify(u16::from_le_bytes([low, high]));
    host.propose_secret(crate::ClusterSecret::new(secret));
    host.set_missing_dependencies(replica.missing_dependencies);
    if let Some(records) = replica.log_records_max {
        host.set_log_records_max(records.get());
    }
    host.set_earlier(config.earlier_codecs());
    host.watch_peers(clock.now());
    Ok(host)
}

/// The replica that a configuration describes.
pub fn manager(config: &Config, replica: &ReplicaConfig) -> ReplicaManager {
    let mut node = ReplicaManager::new(ReplicaId(replica.id), config.group());
    node.batch = replica.gossip_batch;
    if replica.durability.ack_replicas > 1 {
        // A reply waits for reports from peers, so they get the update at once.
        node.batch = 1;
    }
    node
}

/// Serves until `stop` is set. All acknowledged updates are durable when this function returns.
///
/// All inputs that arrived during a disk write are handled together, and share the next write.
pub fn serve<S: Service, D: Storage, O: Observer<S>>(
    host: &mut Host<S, D, O>,
    transport: &mut impl Transport,
    clock: &impl Clock,
    addresses: &Receiver<(ReplicaId, SocketAddr)>,
    stop: &AtomicBool,
) -> Result<(), ServeError> {
    let mut buffer = [0; DATAGRAM_BYTES_MAX + 1];
    let (mut wake_at, mut failures, mut warnings) = (clock.now(), 0, Warnings::default());
    let (mut memory, mut look_at) = (Memory::of_this_process(), clock.now());
    while !stop.load(Ordering::Relaxed) {
        let mut wait = wake_at.saturating_sub(clock.now()).min(STOP_POLL);
        let mut batch_began = None;
        for _ in 0..BATCH_INPUTS_MAX {
            let received = transport.receive(&mut buffer, wait);
            failures = if received.is_ok() { 0 } else { failures + 1 };
            let (length, from) = match received {
                Ok(Some(received)) => received,
                Ok(None) => break,
                Err(error) if failures > RECEIVE_FAILURES_MAX => Err(ServeError::Socket(error))?,
                Err(error) => {
                    host.note(DropReason::NotReceived);
                    if let Some(count) = warnings.count("receive", clock.now()) {
                        warn!(count, "cannot receive a datagram: {error}");
                    }
                    thread::sleep(RECEIVE_PAUSE);
                    break;
                }
            };
            let bytes = &buffer[..length];
            let now = clock.now();
            host.take(now, Input::Datagram { from, bytes })?;
            if now > *batch_began.get_or_insert(now) + ANSWERS_WITHIN && host.has_queued_answer() {
                break;
            }
            wait = Duration::ZERO;
        }
        // Take new addresses before sending, because a lookup may have finished during the wait.
        addresses.try_iter().for_each(|(peer, address)| host.set_peer(peer, address));
        host.set_refused(transport.refused());
        while let Some((from, obstacle)) = transport.obstacle() {
            host.note_obstacle(clock.now(), from, obstacle);
        }
        if clock.now() >= look_at {
            host.set_log_records_fit(memory.log_records_max(&host.state().replica));
            look_at = clock.now() + MEMORY_LOOK_EVERY;
        }
        host.take(clock.now(), Input::Tick)?;
        let output = host.commit(clock.now())?;
        for (to, bytes) in &output.datagrams {
            // This datagram is lost. The protocol repeats necessary messages.
            if let Err(error) = transport.send(*to, bytes) {
                host.note(DropReason::NotSent);
                if let Some(count) = warnings.count("send", clock.now()) {
                    warn!(count, "cannot send to {to}: {error}");
                }
                host.note_obstacle(clock.now(), *to, Obstacle::Unreachable);
            }
        }
        wake_at = output.wake_at;
    }
    host.sync()?;
    Ok(())
}

/// The ports that [`free_addresses`] tries. Systems assign higher ports automatically (Linux: from 32,768),
/// so a client could get one of those before the replica binds it.
const FREE_PORTS: Range<u16> = 10_000..32_000;

/// The distance between the first ports of two processes with consecutive identifiers.
const PORTS_PER_PROCESS: usize = 37;

/// Returns addresses on loopback that were free for UDP and TCP a moment ago.
///
/// Nothing reserves them. To avoid collisions between clusters that start together, each process begins at
/// its own port, and each call continues after the previous one.
pub fn free_addresses(count: u16) -> io::Result<Vec<SocketAddr>> {
    static TRIED: AtomicUsize = AtomicUsize::new(0);
    let first = std::process::id() as usize % FREE_PORTS.len() * PORTS_PER_PROCESS;
    let next = |_| {
        let offset = (first + TRIED.fetch_add(1, Ordering::Relaxed)) % FREE_PORTS.len();
        let offset = u16::try_from(offset).expect("it is less than the number of ports");
        SocketAddr::from((Ipv4Addr::LOCALHOST, FREE_PORTS.start + offset))
    };
    let is_free = |at: &SocketAddr| UdpSocket::bind(at).is_ok() && TcpListener::bind(at).is_ok();
    let free: Vec<_> = FREE_PORTS.map(next).filter(is_free).take(count.into()).collect();
    match free.len() == usize::from(count) {
        true => Ok(free),
        false => Err(io::ErrorKind::AddrInUse.into()),
    }
}

/// Returns a random client identifier.
pub fn random_front_end() -> io::Result<FrontEndId> {
    getrandom::u64().map(FrontEndId).map_err(io::Error::other)
}

/// Opens a socket on a free port that can reach all these addresses.
pub fn client_transport<'a>(
    addresses: impl IntoIterator<Item = &'a SocketAddr>,
) -> io::Result<UdpTransport> {
    match addresses.into_iter().all(SocketAddr::is_ipv4) {
        true => UdpTransport::bind((Ipv4Addr::UNSPECIFIED, 0)),
        false => UdpTransport::bind((Ipv6Addr::UNSPECIFIED, 0)),
    }
}

/// The socket of a replica, whose datagrams are encrypted if the configuration names keys.
///
/// Errors name the setting. [`ErrorKind::InvalidInput`] and [`ErrorKind::InvalidData`] mean that the operator
/// must correct the configuration or the key ring. All other kinds may be temporary: the address does not
/// exist yet, another process still uses it, or the key ring cannot be read.
pub fn listen(config: &Config, replica: &ReplicaConfig) -> io::Result<Channel<UdpTransport>> {
    let name = replica.listen.as_ref().unwrap_or(&config.replicas[usize::from(replica.id)]);
    let problem = |kind, why: String| io::Error::new(kind, format!("replica.listen: {why}"));
    let address = lookup(name).ok_or_else(|| {
        problem(ErrorKind::NotFound, format!("{name:?} has no address at present"))
    })?;
    if !address.ip().is_loopback() && config.key_file.is_none() {
        let why = format!(
            "{address}: without keys, the replica would trust every sender. Make a key ring with \
             `chinwag keygen FILE` and name it by `key_file = \"FILE\"`, or listen on loopback"
        );
        return Err(problem(ErrorKind::InvalidInput, why));
    }
    let transport = UdpTransport::bind(address)
        .map_err(|error| problem(error.kind(), format!("{address}: {error}")))?;
    sealed(config, Party::Replica, transport)
        .map_err(|error| io::Error::new(error.kind(), format!("key_file: {error}")))
}

/// A transport whose datagrams are encrypted with the configuration's keys, if it names any.
///
/// Errors: the key ring cannot be read, or lacks a key that this party needs.
pub fn sealed<T: Transport>(config: &Config, party: Party, inner: T) -> io::Result<Channel<T>> {
    sealed_with(config, key_file(config, party)?, party, inner)
}

/// Reads the key ring of a configuration, if it has one.
pub fn key_file(config: &Config, party: Party) -> io::Result<Option<KeyFile>> {
    config.key_file.as_deref().map(|path| KeyFile::open(path, party)).transpose()
}

pub(in crate::runtime) fn sealed_with<T: Transport>(
    config: &Config,
    keys: Option<KeyFile>,
    party: Party,
    inner: T,
) -> io::Result<Channel<T>> {
    let mut channel = match keys {
        None => Channel::new(inner, None),
        Some(keys) => {
            let mut random = [0; 40];
            getrandom::fill(&mut random).map_err(io::Error::other)?;
            let sealer = Sealer::new(party, config.codec().cluster, keys.ring(), random);
            Channel::new(inner, Some(sealer)).following(keys)
        }
    };
    if party == Party::Client {
        channel.reserve_for(Process::current());
    }
    Ok(channel)
}

/// A client over UDP.
pub type UdpClient<S> = Client<S, Channel<UdpTransport>, SystemClock>;

/// A client identifier, and an incarnation higher than any that was ever used under it.
pub type Name = (FrontEndId, u32);

/// Starts a session with the cluster in this configuration file. The client gives up a request after
/// [`GIVE_UP_AFTER`].
pub fn session<S: Service>(config: impl AsRef<Path>) -> io::Result<UdpClient<S>> {
    let config = Config::read(config.as_ref()).map_err(io::Error::other)?;
    connect(&config, (random_front_end()?, 0), config.group().zero(), GIVE_UP_AFTER)
}

/// Connects as this client, with a session that has seen `seen`.
pub fn connect<S: Service>(
    config: &Config,
    name: Name,
    seen: Timestamp,
    give_up_after: Duration,
) -> io::Result<UdpClient<S>> {
    let clock = SystemClock::default();
    let (mut lookups, mut found) = Lookups::of(config);
    while lookups.must_wait(&found, clock.now()) {
        thread::sleep(LOOKUP_POLL);
        found.extend(lookups.take());
    }
    let mut setup = client_setup(config, name, &found, give_up_after)?;
    let transport = client_transport(setup.replicas.iter().flatten())?;
    lookups.is_ipv6 = transport.local_addr()?.is_ipv6();
    let mut transport = sealed(config, Party::Client, transport)?;
    setup.front_end = transport.begin_session(setup.front_end);
    let mut client = Client::resume(setup, seen, transport, clock);
    client.build_on_latest(true);
    client.continue_lookups(lookups, found);
    client.post_in_background(config);
    Ok(client)
}

/// Returns the settings of a client, if it can use these addresses safely.
pub(in crate::runtime) fn client_setup(
    config: &Config,
    (front_end, incarnation): Name,
    found: &[Found],
    give_up_after: Duration,
) -> io::Result<ClientSetup> {
    let mut replicas = vec![None; config.replicas.len()];
    found.iter().for_each(|found| replicas[found.replica.index()] = found.address);
    let outside = replicas.iter().flatten().find(|address| !address.ip().is_loopback());
    if let (Some(address), None) = (outside, &config.key_file) {
        return Err(io::Error::other(format!(
            "{address} is not on loopback, and there is no key ring: anyone on the way could answer. Name \
             one by `key_file` in the configuration, or by --keys"
        )));
    }
    let (codec, retry_after) = (config.codec(), config.retry_after());
    let sending = config.client.sending();
    let earlier = config.earlier_codecs();
    Ok(ClientSetup {
        front_end,
        incarnation,
        codec,
        earlier,
        replicas,
        retry_after,
        give_up_after,
        sending,
    })
}
