//! The sockets of replicas and blocking clients.

use crate::net::Transport;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};
use socket2::{Domain, Socket, Type};
use std::{
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// The requested size of the receive buffer, in bytes. Datagrams wait there during disk writes. Linux
/// provides twice this size, if `net.core.rmem_max` permits it: enough for two gossip messages of
/// [`GOSSIP_FRAGMENTS_MAX`](crate::wire::GOSSIP_FRAGMENTS_MAX) datagrams. In a larger buffer, requests
/// would wait longer than their clients.
pub const SOCKET_BUFFER_BYTES: usize = 208 << 10;

/// How long to wait for room in the send buffer before a datagram is dropped.
pub const SEND_WAIT: Duration = Duration::from_millis(5);

/// TCP connections that wait until they are accepted.
#[cfg(feature = "http")]
const TCP_BACKLOG: i32 = 128;

/// A non-blocking UDP socket. To wait for a datagram, the transport waits until the socket is readable.
#[derive(Debug)]
pub struct UdpTransport {
    socket: UdpSocket,
    is_ipv6: bool,
    /// The last attempt found no datagram, so the next one waits first. This saves a system call.
    was_empty: bool,
    waker: Option<SocketWaker>,
}

/// Ends the wait of a [`UdpTransport`] from another thread.
#[derive(Clone, Debug)]
pub struct SocketWaker(Arc<Wakes>);

#[derive(Debug)]
struct Wakes {
    /// A socket of loopback that sends only to itself.
    socket: UdpSocket,
    is_awake: AtomicBool,
}

impl std::task::Wake for SocketWaker {
    fn wake(self: Arc<Self>) {
        SocketWaker::wake(&self);
    }
}

impl SocketWaker {
    fn new() -> io::Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.connect(socket.local_addr()?)?;
        socket.set_nonblocking(true)?;
        Ok(Self(Arc::new(Wakes { socket, is_awake: AtomicBool::new(false) })))
    }

    /// Ends the present wait, or the next one.
    pub fn wake(&self) {
        if !self.0.is_awake.swap(true, Ordering::AcqRel) {
            // If sending fails, the wait soon ends by its timeout.
            let _ = self.0.socket.send(&[0]);
        }
    }

    /// Allows the next call of [`SocketWaker::wake`] to send again, before the last datagram is removed.
    /// So no call is lost, and some only end a further wait.
    fn rest(&self) {
        self.0.is_awake.store(false, Ordering::Release);
        let _ = self.0.socket.recv(&mut [0]);
    }
}

impl UdpTransport {
    /// A socket at this address. `[::]` means all addresses, also those of IPv4.
    pub fn bind(address: impl ToSocketAddrs) -> io::Result<Self> {
        let address = address.to_socket_addrs()?.next().ok_or(io::ErrorKind::NotFound)?;
        let socket = bind(address, Type::DGRAM)?;
        socket.set_nonblocking(true)?;
        let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        let socket = UdpSocket::from(socket);
        let is_ipv6 = socket.local_addr()?.is_ipv6();
        Ok(Self { socket, is_ipv6, was_empty: false, waker: None })
    }

    /// Returns a handle that ends a wait of this transport from another thread.
    pub fn waker(&mut self) -> io::Result<SocketWaker> {
        let waker = self.waker.take().map_or_else(SocketWaker::new, Ok)?;
        Ok(self.waker.insert(waker).clone())
    }

    /// Returns the local address of the socket.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn take(&mut self, buffer: &mut [u8]) -> io::Result<Option<(usize, SocketAddr)>> {
        let received = self.socket.recv_from(buffer);
        self.was_empty = received.is_err();
        match received {
            Ok((length, from)) => Ok(Some((length, canonical(from)))),
            Err(error) if is_transient(error.kind()) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn is_within(&self, wait: Duration, what: PollFlags) -> io::Result<bool> {
        let wait = Timespec::try_from(wait).map_err(io::Error::other)?;
        let waker = self.waker.as_ref().filter(|_| what == PollFlags::IN);
        let sockets = [&self.socket, waker.map_or(&self.socket, |waker| &waker.0.socket)];
        let mut waits_for = sockets.map(|socket| PollFd::new(socket, what));
        let polled = poll(&mut waits_for[..=usize::from(waker.is_some())], Some(&wait));
        let [is_ready, is_woken] = waits_for.map(|socket| !socket.revents().is_empty());
        if is_woken && let Some(waker) = waker {
            waker.rest();
        }
        match polled {
            Ok(_) => Ok(is_ready),
            Err(Errno::INTR) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}

impl Transport for UdpTransport {
    fn send(&mut self, to: SocketAddr, bytes: &[u8]) -> io::Result<()> {
        let to = as_seen_from(self.is_ipv6, to);
        match self.socket.send_to(bytes, to) {
            Err(error)
                if error.kind() == io::ErrorKind::WouldBlock
                    && self.is_within(SEND_WAIT, PollFlags::OUT)? =>
            {
                self.socket.send_to(bytes, to).map(drop)
            }
            sent => sent.map(drop),
        }
    }

    fn receive(
        &mut self,
        buffer: &mut [u8],
        wait: Duration,
    ) -> io::Result<Option<(usize, SocketAddr)>> {
        let at_once = if self.was_empty && !wait.is_zero() { None } else { self.take(buffer)? };
        match at_once {
            None if !wait.is_zero() && self.is_within(wait, PollFlags::IN)? => self.take(buffer),
            received => Ok(received),
        }
    }
}

/// Listens for TCP connections at this address. `[::]` means all addresses, also those of IPv4.
#[cfg(feature = "http")]
pub(crate) fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = bind(address, Type::STREAM)?;
    socket.listen(TCP_BACKLOG)?;
    Ok(socket.into())
}

/// Binds a socket. `[::]` also receives IPv4, independent of the system's defaults, and only IPv4 on a
/// system without IPv6.
fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    let bind_to = |address: SocketAddr| {
        let socket = Socket::new(Domain::for_address(address), kind, None)?;
        if address.ip() == Ipv6Addr::UNSPECIFIED {
            socket.set_only_v6(false)?;
        }
        if kind == Type::STREAM {
            // Connections of an earlier process can still be in the state TIME_WAIT.
            socket.set_reuse_address(true)?;
        }
        socket.bind(&address.into())?;
        Ok(socket)
    };
    let has_no_ipv6 = |error: &io::Error| {
        let code = error.raw_os_error();
        [Errno::AFNOSUPPORT, Errno::ADDRNOTAVAIL].iter().any(|no| code == Some(no.raw_os_error()))
    };
    match bind_to(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && has_no_ipv6(&error) => {
            bind_to((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

/// Converts an IPv4-mapped address, as IPv6 sockets report it, to plain IPv4.
pub(crate) fn canonical(address: SocketAddr) -> SocketAddr {
    (address.ip().to_canonical(), address.port()).into()
}

/// A socket for IPv6 reaches IPv4 by mapped addresses.
pub(crate) fn as_seen_from(is_ipv6: bool, to: SocketAddr) -> SocketAddr {
    match to {
        SocketAddr::V4(v4) if is_ipv6 => (v4.ip().to_ipv6_mapped(), v4.port()).into(),
        to => to,
    }
}

/// Returns whether an error is harmless: a timeout, an ICMP error for an earlier datagram, or a signal.
pub(crate) fn is_transient(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::*;
    matches!(
        kind,
        WouldBlock
            | TimedOut
            | Interrupted
            | ConnectionRefused
            | ConnectionReset
            | HostUnreachable
            | NetworkUnreachable
            | NetworkDown
    )
}
