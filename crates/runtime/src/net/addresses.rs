//! Chooses among the addresses of a host name, because a firewall is often open only for IPv4 or for IPv6.
//!
//! Each address gets a packet with a reserved version of QUIC, and the first one to answer wins. A replica
//! replies with its versions (RFC 9000, section 6.3), which needs neither a key nor a connection.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs, UdpSocket},
    thread,
    time::{Duration, Instant},
};
use tracing::debug;

/// How long to wait for any address to answer. This covers the round trip of a satellite link.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The head start of the first address, as in Happy Eyeballs (RFC 8305). Retries back off exponentially.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// How often the sockets are checked for an answer.
const ANSWER_POLL: Duration = Duration::from_millis(2);

/// Maximum number of addresses of one name that are tried.
const ADDRESSES_MAX: usize = 16;

/// A long header with a reserved version. Servers ignore it in a datagram of less than 1,200 bytes.
const PROBE_HEADER: [u8; 5] = [0xc0, 0x1a, 0x1a, 0x1a, 0x1a];
const PROBE_BYTES: usize = 1_200;

/// Returns the first address of `host:port`, if it has one at present. To contact a replica, use [`locate`].
pub fn lookup(name: &str) -> Option<SocketAddr> {
    lookup_all(name, /* is_ipv6 */ true).first().copied()
}

/// Returns the address of `host:port` at which a replica answers, or else the first one. Blocks for up to two
/// seconds if the name has several addresses.
pub fn locate(name: &str) -> Option<SocketAddr> {
    choose(&lookup_all(name, /* is_ipv6 */ true))
}

/// Returns whether `host:port` resolves to an address of this machine.
pub fn is_local(name: &str) -> bool {
    lookup_all(name, /* is_ipv6 */ true).into_iter().any(|mut address| {
        address.set_port(0);
        UdpSocket::bind(address).is_ok()
    })
}

/// Returns an address of one of these names at which a replica has opened its port, even if it does not serve
/// yet.
pub fn find_listening(names: &[String], timeout: Duration) -> Option<SocketAddr> {
    let all: Vec<_> = names.iter().flat_map(|name| lookup_all(name, /* is_ipv6 */ true)).collect();
    first_to_answer(&all, timeout).ok()
}

/// Returns whether it is evident that no replica can answer at `host:port`: its machine reports the port as
/// closed, or the name has no reachable address. Silence proves nothing, so the result is then false, after
/// two seconds.
pub fn is_port_closed(name: &str) -> bool {
    let all = lookup_all(name, /* is_ipv6 */ true);
    first_to_answer(&all, ANSWER_TIMEOUT) == Err(io::ErrorKind::ConnectionRefused)
}

/// Returns `host:port` with its present addresses, for a message: `tokyo:4001 (2001:db8::1, 192.0.2.1)`.
pub fn describe_with_addresses(name: &str) -> String {
    describe(name, &lookup_all(name, /* is_ipv6 */ true))
}

/// Formats a name like [`describe_with_addresses`], from addresses that are already known.
pub(super) fn describe(name: &str, addresses: &[SocketAddr]) -> String {
    let all: Vec<_> = addresses.iter().map(|one| one.ip().to_string()).collect();
    if all.is_empty() || name.parse::<SocketAddr>().is_ok() {
        return name.into();
    }
    format!("{name} ({})", all.join(", "))
}

/// Returns the addresses of a name that a socket can reach. An IPv6 socket also reaches IPv4 addresses.
pub fn lookup_all(name: &str, is_ipv6: bool) -> Vec<SocketAddr> {
    let all = name.to_socket_addrs().into_iter().flatten();
    all.filter(|address| is_ipv6 || address.is_ipv4()).take(ADDRESSES_MAX).collect()
}

/// Returns the address at which a replica answers first, or else the first one.
pub(super) fn choose(addresses: &[SocketAddr]) -> Option<SocketAddr> {
    if addresses.len() < 2 {
        return addresses.first().copied();
    }
    first_to_answer(addresses, ANSWER_TIMEOUT).ok().or(Some(addresses[0]))
}

/// Fails with `ConnectionRefused` as soon as all ports are known to be closed, and otherwise with `TimedOut`.
fn first_to_answer(
    addresses: &[SocketAddr],
    timeout: Duration,
) -> Result<SocketAddr, io::ErrorKind> {
    let mut sockets: Vec<_> = addresses.iter().filter_map(|to| connect(*to).ok()).collect();
    let mut datagram = PROBE_HEADER.to_vec();
    datagram.resize(PROBE_BYTES, 0);

    let began = Instant::now();
    let mut send_at = Duration::ZERO;
    while !sockets.is_empty() && began.elapsed() < timeout {
        if began.elapsed() >= send_at {
            let count = if send_at.is_zero() { 1 } else { sockets.len() };
            for socket in &sockets[..count] {
                // An address that cannot be reached merely stays silent.
                let _ = socket.send(&datagram);
            }
            send_at = ATTEMPT_DELAY.max(send_at * 2);
        }
        thread::sleep(ANSWER_POLL);

        for (index, socket) in sockets.iter().enumerate() {
            match socket.recv(&mut [0; PROBE_BYTES]) {
                Ok(_) => return socket.peer_addr().map_err(|error| error.kind()),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // The port is closed, so the next address need not wait.
                Err(_) => {
                    sockets.remove(index);
                    send_at = Duration::ZERO;
                    break;
                }
            }
        }
    }

    debug!("no replica answers at {addresses:?}");
    Err(if sockets.is_empty() { io::ErrorKind::ConnectionRefused } else { io::ErrorKind::TimedOut })
}

fn connect(to: SocketAddr) -> io::Result<UdpSocket> {
    let any: IpAddr =
        if to.is_ipv6() { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect(to)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::quic::{ReplicaOptions, ReplicaTransport};
    use chinwag_proto::causal::ReplicaId;

    #[test]
    fn replica_is_found_behind_a_closed_and_a_silent_address() {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let closed = SocketAddr::from((Ipv4Addr::LOCALHOST, 1));
        let silent = UdpSocket::bind(any_port).unwrap();
        let options = ReplicaOptions {
            id: ReplicaId(0),
            keys: None,
            congestion_control: Default::default(),
            request_bytes_max: 1_000,
        };
        let replica = ReplicaTransport::bind(any_port, options).unwrap();

        let addresses = [closed, silent.local_addr().unwrap(), replica.address()];
        let found = first_to_answer(&addresses, Duration::from_secs(60));

        assert_eq!(found, Ok(replica.address()));
    }

    #[test]
    fn only_a_rejected_packet_shows_a_closed_port() {
        let silent = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();

        assert!(is_port_closed("127.0.0.1:1"));
        assert!(!is_port_closed(&silent.local_addr().unwrap().to_string()));
    }
}
