//! The clock and the transport of a client: those of the system, or those of a `testing::Cluster`.

use super::random_client_id;
use crate::net::{ClientOptions, ClientTransport, SystemClock};
use chinwag_node::{
    config::Config,
    transport::{Address, Clock, Link, Transport, VirtualNetwork},
};
use chinwag_proto::ClientId;
use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    task::Waker,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// The clock of a client. It also starts the client's threads, because virtual time must wait for them.
#[derive(Clone, Debug)]
pub struct ClientClock {
    origin: Instant,
    /// `None` stands for real time.
    pub(super) network: Option<Arc<dyn VirtualNetwork>>,
}

/// The transport of a client.
pub enum AnyTransport {
    /// Connections to replicas.
    Quic(ClientTransport),
    /// A part of a [`VirtualNetwork`].
    Virtual(Box<dyn Transport + Send>),
}

impl ClientClock {
    pub(super) fn of(config: &Config) -> Self {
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

    /// Waits until `is_over` holds, at most for `time`. The thread that makes it hold unparks this one.
    pub(super) fn park(&self, time: Duration, is_over: impl Fn() -> bool + Send + 'static) {
        if let Some(network) = &self.network {
            return network.wait(time, Box::new(is_over));
        }
        let began = Instant::now();
        while !is_over()
            && let Some(left) = time.checked_sub(began.elapsed())
        {
            thread::park_timeout(left);
        }
    }

    pub(super) fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> io::Result<JoinHandle<T>> {
        let builder = thread::Builder::new().name(name.into());
        let Some(network) = &self.network else { return builder.spawn(work) };
        let of_thread = Arc::clone(network);
        let handle = builder.spawn(move || {
            let (mut work, mut result) = (Some(work), None);
            of_thread.run_helper(&mut || result = work.take().map(|work| work()));
            result.expect("the network runs the work once")
        })?;
        network.add_helper(handle.thread().id());
        Ok(handle)
    }

    /// Lets a thread of [`ClientClock::spawn`] run to its end, if it cannot do so by itself.
    pub(super) fn let_finish<T>(&self, handle: &JoinHandle<T>) {
        if let Some(network) = &self.network {
            network.join_helper(handle.thread().id());
        }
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
        let real = || SystemClock::default().time_ms();
        self.network.as_ref().map_or_else(real, |network| network.time_ms())
    }
}

impl AnyTransport {
    /// Opens the transport that belongs to the clock. It calls `waker` whenever a message arrives.
    pub(super) fn open(
        clock: &ClientClock,
        options: ClientOptions,
        waker: Option<Waker>,
    ) -> io::Result<Self> {
        if let Some(network) = &clock.network {
            return Ok(Self::Virtual(Arc::clone(network).open(waker)));
        }
        let mut transport = ClientTransport::open(options)?;
        if let Some(waker) = waker {
            transport.set_waker(waker);
        }
        Ok(Self::Quic(transport))
    }
}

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

    fn take_back(&mut self, from: &[SocketAddr]) -> bool {
        forward!(self.take_back(from))
    }

    fn is_refused(&self, by: SocketAddr) -> bool {
        forward!(self.is_refused(by))
    }

    fn other_wire_version(&self, of: SocketAddr) -> Option<u8> {
        forward!(self.other_wire_version(of))
    }
}
