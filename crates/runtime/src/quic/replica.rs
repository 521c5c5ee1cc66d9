//! The transport of a replica: one socket for its peers and its clients.
//!
//! `endpoint.rs` manages the connections, and `driver/mod.rs` waits for the socket. The *channel* in a
//! client's address combines the numbers of its connection and its session.

use super::{
    InProcess, TransportDrop,
    driver::Driver,
    endpoint::{Endpoint, REPLICA_SESSION, Serving, split_channel},
    inbox::IN_PROCESS,
    lock,
};
use crate::{net::socket::UdpSocket, telemetry::DiskWatch, tls::KeyFile};
use chinwag_node::{
    transport::{Address, CongestionControl, Delays, Link, SenderKey, Transport},
    wire::LinkError,
};
use chinwag_proto::{causal::ReplicaId, membership::KeyId};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io, mem,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Waker,
    time::{Duration, Instant},
};
use tracing::{error, info};

/// The settings of a [`ReplicaTransport`].
#[derive(Clone, Debug)]
pub struct ReplicaOptions {
    /// The number of the replica.
    pub id: ReplicaId,
    /// The replica's key ring. With `None`, the replica accepts every caller that has no keys either.
    pub keys: Option<KeyFile>,
    /// The congestion control algorithm for the data that the replica sends.
    pub congestion_control: CongestionControl,
    /// Maximum size of a client's message, in bytes.
    pub request_bytes_max: usize,
}

/// The connections of a replica. Dropping this value closes them and frees the port.
pub struct ReplicaTransport {
    driver: Driver,
    in_process: InProcess,
    keys: Option<KeyFile>,
    reload: Option<Arc<AtomicBool>>,
    /// The delays that the endpoint announces. This copy saves most commits the endpoint's lock.
    delays: Delays,
}

impl fmt::Debug for ReplicaTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the transport of the replica at {}", self.address())
    }
}

impl ReplicaTransport {
    /// Accepts connections at this address. `[::]` means all addresses, also those of IPv4.
    pub fn bind(address: SocketAddr, options: ReplicaOptions) -> io::Result<Self> {
        let ReplicaOptions { id, keys, congestion_control, request_bytes_max } = options;
        let socket = Arc::new(UdpSocket::bind(address)?);
        let serving = Some(Serving { id, request_bytes_max });
        let mut endpoint =
            Endpoint::new(Arc::clone(&socket), keys.clone(), congestion_control, serving);

        let in_process = InProcess::default();
        endpoint.add_session(REPLICA_SESSION, &in_process.replica);
        let driver = Driver::start(socket, endpoint)?;
        Ok(Self { driver, in_process, keys, reload: None, delays: Delays::default() })
    }

    /// Returns the address of the socket.
    pub fn address(&self) -> SocketAddr {
        self.driver.socket().address()
    }

    /// Returns the key with which this replica authenticates.
    pub fn key(&self) -> SenderKey {
        self.keys.as_ref().map_or(SenderKey::OPERATOR, |keys| keys.ring().sender_key())
    }

    /// Returns a handle with which sessions in this process reach the replica without the network.
    pub fn in_process(&self) -> InProcess {
        self.in_process.clone()
    }

    /// Returns a handle that interrupts a wait of [`Transport::receive`] from another thread.
    pub fn waker(&self) -> Waker {
        Arc::clone(&self.in_process.replica).into()
    }

    /// Returns the key ring, if the replica has one.
    #[cfg(feature = "http")]
    pub(crate) fn keys(&self) -> Option<KeyFile> {
        self.keys.clone()
    }

    /// Reloads the key ring whenever `asked` is set. If a reload fails, the transport logs the reason and
    /// keeps its current keys.
    pub fn reload_when(&mut self, asked: Arc<AtomicBool>) {
        self.reload = Some(asked);
    }

    /// Calls this function for each dropped datagram, connection or message, for example to count it in the
    /// metrics.
    pub fn on_drop(&mut self, notify: impl FnMut(TransportDrop) + Send + 'static) {
        self.driver.with(|endpoint| endpoint.problems.on_drop = Some(Box::new(notify)));
    }

    /// Tells the senders of messages when the replica cannot answer, because it is waiting for this disk.
    pub(crate) fn announce_waits(&mut self, disk: DiskWatch) {
        self.driver.with(|endpoint| endpoint.disk = disk);
    }

    /// Returns the number of drops for each reason.
    pub fn drops(&self) -> BTreeMap<TransportDrop, u64> {
        self.driver.with(|endpoint| endpoint.problems.dropped.clone())
    }

    /// Returns the number of open connections of clients.
    pub fn client_connections(&self) -> usize {
        self.driver.with(|endpoint| endpoint.client_count())
    }

    #[cfg(test)]
    pub(super) fn driver(&self) -> &Driver {
        &self.driver
    }

    fn reload_if_asked(&self) {
        if let (Some(keys), Some(asked)) = (&self.keys, &self.reload)
            && asked.swap(false, Ordering::Relaxed)
        {
            match keys.reload() {
                Ok(()) => info!("read the key ring again: {:?}", keys.ring().keys()),
                Err(error) => error!("the keys stay as they were: {error}"),
            }
        }
    }
}

impl Transport for ReplicaTransport {
    fn is_ipv6(&self) -> bool {
        self.address().is_ipv6()
    }

    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        let now = Instant::now();
        match split_channel(to.channel) {
            // Channel zero addresses a peer.
            (0, 0) => self
                .driver
                .with(|endpoint| endpoint.send_to_replica(now, REPLICA_SESSION, to.socket, bytes)),
            // Connection zero addresses a session in this process.
            (0, _) => {
                let inbox = lock(&self.in_process.sessions).get(&to.channel).cloned();
                if inbox.is_some_and(|inbox| !inbox.push(IN_PROCESS.into(), bytes)) {
                    self.driver.with(|endpoint| endpoint.problems.count(TransportDrop::QueueFull));
                }
            }
            _ => self.driver.with(|endpoint| endpoint.send_to_client(now, to, &bytes)),
        }
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.driver.flush()
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        self.reload_if_asked();
        self.driver.receive(&self.in_process.replica, wait)
    }

    fn take_read(&mut self) -> Option<(Address, Vec<u8>)> {
        self.in_process.replica.pop_read()
    }

    fn take_from_peer(&mut self, bytes_max: usize) -> Option<(Address, Vec<u8>)> {
        self.in_process.replica.pop_from_peer(bytes_max)
    }

    fn on_commit(&mut self, deferred_for: Duration) {
        let delays = self.in_process.replica.on_commit(deferred_for);
        if mem::replace(&mut self.delays, delays) != delays {
            self.driver.with(|endpoint| endpoint.delays = delays);
        }
    }

    fn link(&self, to: SocketAddr) -> Option<Link> {
        self.driver.with(|endpoint| endpoint.link(REPLICA_SESSION, to))
    }

    fn link_error(&mut self) -> Option<(SocketAddr, LinkError)> {
        self.driver.with(|endpoint| endpoint.problems.link_errors.pop_first())
    }

    fn set_revoked(&mut self, keys: &BTreeSet<KeyId>) {
        self.driver.with(|endpoint| endpoint.set_revoked(Instant::now(), keys));
    }

    fn dropped(&self) -> u64 {
        self.driver.with(|endpoint| endpoint.problems.dropped.values().sum())
    }
}
