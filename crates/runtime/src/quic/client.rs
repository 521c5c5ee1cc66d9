//! The transport of one session. All sessions of a process with the same settings share one socket, and one
//! connection to each replica.
//!
//! An *endpoint* (`endpoint.rs`) holds the connections of one socket, and its *driver* (`driver/mod.rs`)
//! waits for that socket. A *channel* identifies a session at a replica: see `join_channel`.

use super::{
    InProcess,
    driver::Driver,
    endpoint::{Endpoint, join_channel},
    inbox::{IN_PROCESS, Inbox},
    lock,
    tls::Refused,
};
use crate::{
    net::{Process, socket::UdpSocket},
    tls::KeyFile,
};
use chinwag_node::transport::{Address, CongestionControl, Link, Transport};
use std::{
    fmt, io, mem,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{
        Arc, Mutex, OnceLock, TryLockError, Weak,
        atomic::{AtomicU32, Ordering},
    },
    task::Waker,
    time::{Duration, Instant},
};

/// The endpoints of this process. The child of a `fork` also finds those of its parent here.
static ENDPOINTS: Mutex<Vec<(Process, ClientOptions, Weak<Driver>)>> = Mutex::new(Vec::new());

/// The process that has first used [`ENDPOINTS`].
static FIRST_PROCESS: OnceLock<Process> = OnceLock::new();

/// The number of the last session in this process.
static LAST_SESSION: AtomicU32 = AtomicU32::new(0);

/// The settings of a [`ClientTransport`].
#[derive(Clone, Debug, Default)]
pub struct ClientOptions {
    /// The keys of the client. With `None`, only replicas without keys accept it.
    pub keys: Option<KeyFile>,
    /// The congestion control algorithm for the data that the client sends.
    pub congestion_control: CongestionControl,
    /// Whether the client needs an IPv6 socket, because some replica has an IPv6 address.
    pub is_ipv6: bool,
    /// Whether the session never waits in [`Transport::receive`], and uses
    /// [`ClientTransport::set_waker`] instead.
    pub is_async: bool,
    /// The replica that has the address [`IN_PROCESS`].
    pub in_process: Option<InProcess>,
}

/// Carries the messages of one session to and from the replicas. Shared connections close when their last
/// session is dropped.
pub struct ClientTransport {
    driver: Arc<Driver>,
    inbox: Arc<Inbox>,
    /// The number of this session, which all of its messages carry. Zero is reserved for a replica.
    number: u32,
    options: ClientOptions,
    /// Whether a message has gone to a connection since the last flush.
    has_queued: bool,
    process: Process,
}

impl fmt::Debug for ClientTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the transport of session {} at {}", self.number, self.address())
    }
}

impl ClientTransport {
    /// Opens the transport for a new session. It connects to a replica when it first sends to it.
    ///
    /// Fails if the system cannot provide a socket or a thread.
    pub fn open(options: ClientOptions) -> io::Result<Self> {
        Ok(Self::with_driver(shared_driver(&options)?, options))
    }

    /// Opens a transport that shares no connections, as if its session ran in a separate process.
    pub fn open_unshared(options: ClientOptions) -> io::Result<Self> {
        Ok(Self::with_driver(start_driver(&options)?, options))
    }

    fn with_driver(driver: Arc<Driver>, options: ClientOptions) -> Self {
        let inbox = Arc::<Inbox>::default();
        let number = loop {
            let number = LAST_SESSION.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
            if number != 0 && driver.with(|endpoint| endpoint.add_session(number, &inbox)) {
                break number;
            }
        };
        if let Some(replica) = &options.in_process {
            lock(&replica.sessions).insert(join_channel(0, number), Arc::clone(&inbox));
        }

        let process = Process::current();
        Self { driver, inbox, number, options, has_queued: false, process }
    }

    /// Returns the address of the socket.
    pub fn address(&self) -> SocketAddr {
        self.driver.socket().address()
    }

    /// Calls `waker` whenever a message arrives.
    pub fn set_waker(&mut self, waker: Waker) {
        self.inbox.set_waker(Some(waker));
    }

    /// Makes the transport behave as in the child of a `fork`.
    #[cfg(test)]
    pub(crate) fn set_process(&mut self, process: Process) {
        self.process = process;
    }

    #[cfg(test)]
    pub(super) fn driver(&self) -> &Driver {
        &self.driver
    }

    /// Fails in the child of a `fork`, which would reuse its parent's nonces and consume its replies.
    fn check_process(&self) -> io::Result<()> {
        if self.process.is_current() {
            return Ok(());
        }
        Err(io::Error::other("the client was opened before this process forked: open a new one"))
    }
}

impl Transport for ClientTransport {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        self.check_process()?;

        if let Some(in_process) = self.options.in_process.as_ref()
            && to.socket == IN_PROCESS
        {
            let from = Address { channel: join_channel(0, self.number), ..IN_PROCESS.into() };
            let is_queued = in_process.replica.push(from, bytes);
            return if is_queued { Ok(()) } else { Err(io::ErrorKind::WouldBlock.into()) };
        }

        let now = Instant::now();
        self.driver.with(|endpoint| endpoint.send_to_replica(now, self.number, to.socket, bytes));
        self.has_queued = true;
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        if !mem::take(&mut self.has_queued) {
            return Ok(());
        }
        if self.options.is_async {
            return self.driver.flush_soon();
        }
        self.driver.flush()
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        if self.options.is_async {
            return Ok(self.inbox.pop());
        }
        self.check_process()?;
        self.driver.receive(&self.inbox, wait)
    }

    fn link(&self, to: SocketAddr) -> Option<Link> {
        if let Some(in_process) = self.options.in_process.as_ref()
            && to == IN_PROCESS
        {
            return Some(in_process.replica.link());
        }
        self.driver.with(|endpoint| endpoint.link(self.number, to))
    }

    fn ping_if_busy(&mut self, to: SocketAddr) {
        if self.process.is_current() {
            self.has_queued |=
                self.driver.with(|endpoint| endpoint.ping_if_busy(Instant::now(), to));
        }
    }

    fn is_refused(&self, by: SocketAddr) -> bool {
        self.driver.with(|endpoint| endpoint.refused(by)).is_some()
    }

    fn other_wire_version(&self, replica: SocketAddr) -> Option<u8> {
        match self.driver.with(|endpoint| endpoint.refused(replica))? {
            Refused::Key => None,
            Refused::Version(version) => Some(version),
        }
    }

    fn cancel_unsent(&mut self, from: &[SocketAddr]) -> bool {
        !from.contains(&IN_PROCESS)
            && self.driver.with(|endpoint| endpoint.cancel_unsent(self.number, from))
    }
}

impl Drop for ClientTransport {
    fn drop(&mut self) {
        // After a fork, the connections belong to the parent, and their lock can be held forever.
        if !self.process.is_current() {
            return mem::forget(Arc::clone(&self.driver));
        }

        self.driver.with(|endpoint| endpoint.remove_session(self.number));
        if let Some(replica) = &self.options.in_process {
            lock(&replica.sessions).remove(&join_channel(0, self.number));
        }
    }
}

impl ClientOptions {
    /// Returns whether sessions with these settings can share their connections.
    fn is_compatible(&self, other: &Self) -> bool {
        let has_same_keys = match (&self.keys, &other.keys) {
            (Some(own), Some(other)) => own.is_same(other),
            (own, other) => own.is_none() && other.is_none(),
        };
        has_same_keys
            && self.congestion_control == other.congestion_control
            && self.is_ipv6 == other.is_ipv6
            && self.is_async == other.is_async
    }
}

/// Returns this process's driver for these options, and starts one if there is none.
fn shared_driver(options: &ClientOptions) -> io::Result<Arc<Driver>> {
    let process = Process::current();
    let is_child = *FIRST_PROCESS.get_or_init(|| process) != process;
    let mut endpoints = match ENDPOINTS.try_lock() {
        // In the child of a `fork`, the thread that holds the lock may not exist.
        Err(TryLockError::WouldBlock) if is_child => return start_driver(options),
        Err(TryLockError::WouldBlock) => lock(&ENDPOINTS),
        Err(TryLockError::Poisoned(poisoned)) => poisoned.into_inner(),
        Ok(endpoints) => endpoints,
    };

    endpoints.retain(|(owner, _, driver)| *owner == process && driver.strong_count() > 0);
    let mut compatible = endpoints.iter().filter(|(_, other, _)| other.is_compatible(options));
    if let Some(driver) = compatible.find_map(|(.., driver)| driver.upgrade()) {
        return Ok(driver);
    }

    let driver = start_driver(options)?;
    let settings = ClientOptions { in_process: None, ..options.clone() };
    endpoints.push((process, settings, Arc::downgrade(&driver)));
    Ok(driver)
}

fn start_driver(options: &ClientOptions) -> io::Result<Arc<Driver>> {
    let any: IpAddr =
        if options.is_ipv6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = Arc::new(UdpSocket::bind((any, 0).into())?);
    let endpoint =
        Endpoint::new(Arc::clone(&socket), options.keys.clone(), options.congestion_control, None);
    Driver::start(socket, endpoint).map(Arc::new)
}
