//! The clock and the transport of a client: those of the system, or those of a `testing::Cluster`.

use super::random_client_id;
use crate::{
    net::{SystemClock, background_runtime},
    quic::{ClientOptions, ClientTransport},
};
use chinwag_node::{
    config::Config,
    transport::{Address, Clock, Link, Transport, VirtualNetwork},
};
use chinwag_proto::causal::ClientId;
use std::{
    io,
    net::SocketAddr,
    pin::{Pin, pin},
    sync::Arc,
    task::{Context, Wake, Waker},
    thread::{self, Thread},
    time::{Duration, Instant},
};
use tokio::task::coop::unconstrained;

/// The clock of a client. Blocking calls wait through it, because virtual time passes only during such a
/// wait.
#[derive(Clone, Debug)]
pub struct ClientClock {
    origin: Instant,
    /// `None` stands for real time.
    pub(super) network: Option<Arc<dyn VirtualNetwork>>,
}

/// The transport of a client.
pub enum AnyTransport {
    /// QUIC connections to real replicas.
    Quic(ClientTransport),
    /// An in-memory endpoint of a [`VirtualNetwork`], for tests.
    Virtual(Box<dyn Transport + Send>),
}

impl ClientClock {
    pub(super) fn from_config(config: &Config) -> Self {
        Self { network: config.network.clone(), ..Self::default() }
    }

    pub(super) fn instant(&self) -> Instant {
        self.network.as_ref().map_or_else(Instant::now, |network| self.origin + network.now())
    }

    /// Returns an identifier that no other client has.
    pub(super) fn new_id(&self) -> io::Result<ClientId> {
        let Some(network) = &self.network else { return random_client_id() };
        Ok(ClientId(network.unique_number()))
    }

    /// Blocks the thread until the future completes. Its tasks and timers run on the shared background
    /// runtime, or on the virtual network's runtime in a test.
    pub(super) fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut output = None;
        let work = async { output = Some(future.await) };
        match &self.network {
            Some(network) => network.block_on(pin!(work)),
            None => park_until_ready(pin!(work)),
        }
        output.expect("the future has ended")
    }
}

/// Polls a future on this thread. Unlike `Runtime::block_on`, this does not panic inside a task, where a
/// blocking client can be dropped.
fn park_until_ready(future: Pin<&mut dyn Future<Output = ()>>) {
    let _context = background_runtime().enter();
    let waker = Waker::from(Arc::new(Unparker(thread::current())));
    // Opt out of tokio's cooperative scheduling, because a surrounding task's budget is not refilled while
    // that task blocks.
    let mut future = pin!(unconstrained(future));

    while future.as_mut().poll(&mut Context::from_waker(&waker)).is_pending() {
        thread::park();
    }
}

struct Unparker(Thread);

impl Wake for Unparker {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}

/// Returns a clock with real time.
impl Default for ClientClock {
    fn default() -> Self {
        Self { origin: Instant::now(), network: None }
    }
}

impl Clock for ClientClock {
    fn now(&self) -> Duration {
        self.network.as_ref().map_or_else(|| self.origin.elapsed(), |network| network.now())
    }

    fn time_ms(&self) -> u64 {
        match &self.network {
            Some(network) => network.time_ms(),
            None => SystemClock::default().time_ms(),
        }
    }
}

impl AnyTransport {
    /// Opens a virtual transport if the clock is virtual, and a QUIC transport otherwise. The transport wakes
    /// `waker` whenever a message arrives.
    pub(super) fn open(
        clock: &ClientClock,
        options: ClientOptions,
        waker: Option<Waker>,
    ) -> io::Result<Self> {
        if let Some(network) = &clock.network {
            let waker = waker.ok_or(io::ErrorKind::Unsupported)?;
            return Ok(Self::Virtual(Arc::clone(network).open(waker)));
        }

        let mut transport = ClientTransport::open(options)?;
        if let Some(waker) = waker {
            transport.set_waker(waker);
        }
        Ok(Self::Quic(transport))
    }
}

/// Calls the same method on whichever transport is in use.
macro_rules! forward {
    ($self:ident.$($call:tt)*) => {
        match $self {
            Self::Quic(transport) => transport.$($call)*,
            Self::Virtual(transport) => transport.$($call)*,
        }
    };
}

impl Transport for AnyTransport {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        forward!(self.send(to, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        forward!(self.flush())
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        forward!(self.receive(wait))
    }

    fn link(&self, to: SocketAddr) -> Option<Link> {
        forward!(self.link(to))
    }

    fn ping_if_busy(&mut self, to: SocketAddr) {
        forward!(self.ping_if_busy(to))
    }

    fn cancel_unsent(&mut self, from: &[SocketAddr]) -> bool {
        forward!(self.cancel_unsent(from))
    }

    fn is_refused(&self, by: SocketAddr) -> bool {
        forward!(self.is_refused(by))
    }

    fn other_wire_version(&self, of: SocketAddr) -> Option<u8> {
        forward!(self.other_wire_version(of))
    }
}
