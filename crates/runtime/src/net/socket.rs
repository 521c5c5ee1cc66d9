//! The UDP socket below QUIC, and the TCP sockets of the HTTP servers.

use quinn_udp::{EcnCodepoint, RecvMeta, UdpSocketState};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};
use socket2::{Domain, Socket, Type};
use std::{
    io::{self, IoSliceMut},
    net::{self, Ipv4Addr, Ipv6Addr, SocketAddr},
    os::unix::net::UnixDatagram,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::Wake,
    time::Duration,
};

/// The requested size of the buffers of a UDP socket, in bytes. Linux limits it to `net.core.rmem_max` and
/// `net.core.wmem_max`.
const SOCKET_BUFFER_BYTES: usize = 2 << 20;

/// How long to wait for room in the send buffer before a datagram is dropped.
const SEND_TIMEOUT: Duration = Duration::from_millis(5);

/// Maximum number of reads in one system call.
const READS_AT_ONCE: usize = 8;

/// The buffer size for one read, in bytes. The kernel can coalesce many datagrams from one sender into it
/// (GRO).
const READ_BYTES: usize = 64 << 10;

/// Maximum number of datagrams in one write. Together they must stay below 64 KiB.
const SEGMENTS_MAX: usize = 32;

/// Maximum number of TCP connections that wait to be accepted.
#[cfg(feature = "http")]
const TCP_BACKLOG: i32 = 1_024;

/// A non-blocking UDP socket. Waking it through [`Wake`] interrupts a thread in [`UdpSocket::wait`].
#[derive(Debug)]
pub(crate) struct UdpSocket {
    socket: net::UdpSocket,
    state: UdpSocketState,
    address: SocketAddr,
    /// A self-pipe: writing a byte to the first socket wakes the thread that polls the second.
    interrupt: (UnixDatagram, UnixDatagram),
    is_interrupted: AtomicBool,
}

/// The memory into which a [`UdpSocket`] reads.
pub(crate) struct ReadBuffer(Vec<u8>);

impl Default for ReadBuffer {
    fn default() -> Self {
        Self(vec![0; READS_AT_ONCE * READ_BYTES])
    }
}

impl UdpSocket {
    /// Opens a socket at this address. `[::]` means all addresses, also those of IPv4.
    pub fn bind(address: SocketAddr) -> io::Result<Self> {
        let socket = bind(address, Type::DGRAM)?;
        // A failure is harmless: with smaller buffers, congestion control settles on a lower rate.
        let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
        let socket = net::UdpSocket::from(socket);
        let state = UdpSocketState::new((&socket).into())?;

        let interrupt = UnixDatagram::pair()?;
        interrupt.0.set_nonblocking(true)?;
        interrupt.1.set_nonblocking(true)?;

        let address = socket.local_addr()?;
        Ok(Self { socket, state, address, interrupt, is_interrupted: AtomicBool::new(false) })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a second descriptor of the socket.
    pub fn duplicate(&self) -> io::Result<net::UdpSocket> {
        self.socket.try_clone()
    }

    /// Converts an address to the form that this socket uses. An IPv6 socket needs IPv4-mapped addresses.
    pub fn native(&self, remote: SocketAddr) -> SocketAddr {
        match remote {
            SocketAddr::V4(v4) if self.address.is_ipv6() => {
                (v4.ip().to_ipv6_mapped(), v4.port()).into()
            }
            remote => remote,
        }
    }

    /// Returns whether the kernel may fragment datagrams, which rules out path MTU discovery.
    pub fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    /// Returns how many datagrams one call of [`UdpSocket::send`] can take.
    pub fn segments_max(&self) -> usize {
        self.state.max_gso_segments().min(SEGMENTS_MAX)
    }

    /// Sends the datagrams at the beginning of `buffer`.
    pub fn send(&self, transmit: &quinn_proto::Transmit, buffer: &[u8]) -> io::Result<()> {
        let transmit = quinn_udp::Transmit {
            destination: transmit.destination,
            ecn: transmit.ecn.and_then(|ecn| EcnCodepoint::from_bits(ecn as u8)),
            contents: &buffer[..transmit.size],
            segment_size: transmit.segment_size,
            src_ip: transmit.src_ip,
        };

        let send = || self.state.try_send((&self.socket).into(), &transmit);
        match send() {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                wait(&mut [PollFd::new(&self.socket, PollFlags::OUT)], SEND_TIMEOUT)?;
                send()
            }
            // Path MTU discovery sends oversized datagrams on purpose.
            Err(error) if error.raw_os_error() == Some(Errno::MSGSIZE.raw_os_error()) => Ok(()),
            sent => sent,
        }
    }

    /// Passes some of the datagrams that have arrived to `handle`. Returns whether more may be waiting.
    pub fn receive(
        &self,
        buffer: &mut ReadBuffer,
        mut handle: impl FnMut(&RecvMeta, &[u8]),
    ) -> io::Result<bool> {
        let mut parts = buffer.0.chunks_mut(READ_BYTES).map(IoSliceMut::new);
        let mut parts = [(); READS_AT_ONCE].map(|()| parts.next().expect("each read has a part"));
        let mut metas = [RecvMeta::default(); READS_AT_ONCE];

        let count = match self.state.recv((&self.socket).into(), &mut parts, &mut metas) {
            Err(error) if is_transient(error.kind()) => 0,
            count => count?,
        };

        for (meta, part) in metas.iter().zip(&parts).take(count) {
            for datagram in part[..meta.len].chunks(meta.stride.max(1)) {
                handle(meta, datagram);
            }
        }
        Ok(count == READS_AT_ONCE)
    }

    /// Waits for a datagram, an interruption or the timeout. Returns whether the socket is readable.
    pub fn wait(&self, timeout: Duration) -> io::Result<bool> {
        let mut sockets = [
            PollFd::new(&self.socket, PollFlags::IN),
            PollFd::new(&self.interrupt.1, PollFlags::IN),
        ];
        wait(&mut sockets, timeout)?;

        let [is_readable, is_interrupted] = sockets.map(|socket| !socket.revents().is_empty());
        if is_interrupted {
            // Clear the flag first, so that a concurrent interruption is never lost. At worst, the next wait
            // ends early.
            self.is_interrupted.store(false, Ordering::SeqCst);
            let _ = self.interrupt.1.recv(&mut [0]);
        }
        Ok(is_readable)
    }

    /// Ends the present wait, or the next one.
    pub fn interrupt(&self) {
        if !self.is_interrupted.swap(true, Ordering::SeqCst) {
            // If sending fails, the buffer is full of earlier interruptions.
            let _ = self.interrupt.0.send(&[0]);
        }
    }
}

impl Wake for UdpSocket {
    fn wake(self: Arc<Self>) {
        self.interrupt();
    }
}

fn wait(sockets: &mut [PollFd<'_>], timeout: Duration) -> io::Result<()> {
    let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
    match poll(sockets, Some(&timeout)) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Listens for TCP connections at this address. `[::]` means all addresses, also those of IPv4.
#[cfg(feature = "http")]
pub(crate) fn listen(address: SocketAddr) -> io::Result<std::net::TcpListener> {
    let socket = bind(address, Type::STREAM)?;
    socket.listen(TCP_BACKLOG)?;
    Ok(socket.into())
}

/// Binds a socket. `[::]` is dual-stack whatever the system's default is, and falls back to `0.0.0.0` on a
/// system without IPv6.
fn bind(address: SocketAddr, kind: Type) -> io::Result<Socket> {
    match bind_exactly(address, kind) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && is_ipv6_unavailable(&error) => {
            bind_exactly((Ipv4Addr::UNSPECIFIED, address.port()).into(), kind)
        }
        bound => bound,
    }
}

fn bind_exactly(address: SocketAddr, kind: Type) -> io::Result<Socket> {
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
}

fn is_ipv6_unavailable(error: &io::Error) -> bool {
    let codes = [Errno::AFNOSUPPORT, Errno::ADDRNOTAVAIL].map(Errno::raw_os_error);
    error.raw_os_error().is_some_and(|code| codes.contains(&code))
}

/// Returns whether an error is harmless: a timeout, an ICMP error for an earlier datagram, or a signal.
fn is_transient(kind: io::ErrorKind) -> bool {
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
