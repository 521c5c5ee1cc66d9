//! Finds free ports for clusters that run on one machine.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener, UdpSocket},
    ops::Range,
    sync::atomic::{AtomicUsize, Ordering},
};

/// The ports that [`free_addresses`] tries. Systems assign higher ports automatically (Linux: from 32,768),
/// so a client could get one of those before the replica binds it.
const FREE_PORTS: Range<u16> = 10_000..32_000;

/// The distance between the first ports of two processes with consecutive identifiers.
const PORTS_PER_PROCESS: usize = 37;

/// Returns `count` loopback addresses that were free for UDP and TCP a moment ago. Fails with
/// [`AddrInUse`](io::ErrorKind::AddrInUse) if there are too few.
///
/// Nothing reserves them. To avoid collisions between clusters that start together, each process begins at
/// its own port, and each call continues after the previous one.
pub fn free_addresses(count: u16) -> io::Result<Vec<SocketAddr>> {
    static TRIED: AtomicUsize = AtomicUsize::new(0);

    let first = std::process::id() as usize % FREE_PORTS.len() * PORTS_PER_PROCESS;
    let next_address = |_| {
        let offset = (first + TRIED.fetch_add(1, Ordering::Relaxed)) % FREE_PORTS.len();
        let offset = u16::try_from(offset).expect("it is less than the number of ports");
        SocketAddr::from((Ipv4Addr::LOCALHOST, FREE_PORTS.start + offset))
    };

    let is_free = |at: &SocketAddr| UdpSocket::bind(at).is_ok() && TcpListener::bind(at).is_ok();
    let free: Vec<_> = FREE_PORTS.map(next_address).filter(is_free).take(count.into()).collect();
    if free.len() == usize::from(count) { Ok(free) } else { Err(io::ErrorKind::AddrInUse.into()) }
}
