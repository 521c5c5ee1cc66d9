//! Asks Linux which account owns a TCP socket, as `ss` does. `listener.rs` decides what that account may do.
//!
//! The manual page sock_diag(7) and `linux/inet_diag.h` have the formats. `/proc/net/tcp` has the same facts,
//! but lists all sockets, and can skip one while others close.

use socket2::{Domain, Protocol, Socket, Type};
use std::{
    io::{self, ErrorKind, Read},
    net::{IpAddr, SocketAddr},
};

const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const SOCK_DIAG_BY_FAMILY: u16 = 20;

/// The size of `nlmsghdr` and `inet_diag_req_v2`.
const REQUEST_BYTES: u32 = 72;

/// The size of `nlmsghdr` and `inet_diag_msg`, and the offsets of the fields that we read.
const REPLY_BYTES: usize = 88;
const TYPE_AT: usize = 4;
const ERROR_AT: usize = 16;
const REMOTE_PORT_AT: usize = 22;
const UID_AT: usize = 80;
const INODE_AT: usize = 84;

/// Returns the user ID of the open TCP socket at `local` that is connected to `remote`.
pub fn owner(local: SocketAddr, remote: SocketAddr) -> io::Result<u32> {
    // The kernel queues its reply before `send` returns, so nothing needs to block.
    let protocol = Some(Protocol::from(NETLINK_SOCK_DIAG));
    let mut kernel = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM.nonblocking(), protocol)?;
    kernel.send(&request(local, remote))?;

    let mut reply = [0; REPLY_BYTES];
    let length = kernel.read(&mut reply)?;
    if length < REPLY_BYTES || u16::from_ne_bytes(field(&reply, TYPE_AT)) != SOCK_DIAG_BY_FAMILY {
        return Err(io::Error::from_raw_os_error(-i32::from_ne_bytes(field(&reply, ERROR_AT))));
    }

    // A closed socket has no inode, and seems to belong to `root`. Once it has gone, the kernel describes
    // a listener at its address instead, which has no remote port.
    let is_open = u32::from_ne_bytes(field(&reply, INODE_AT)) != 0;
    let is_connected = u16::from_be_bytes(field(&reply, REMOTE_PORT_AT)) == remote.port();
    if !is_open || !is_connected {
        return Err(io::Error::new(ErrorKind::NotConnected, "the client has closed its socket"));
    }
    Ok(u32::from_ne_bytes(field(&reply, UID_AT)))
}

fn request(local: SocketAddr, remote: SocketAddr) -> Vec<u8> {
    let mut bytes = Vec::new();
    bytes.extend(REQUEST_BYTES.to_ne_bytes());
    bytes.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    bytes.extend(NLM_F_REQUEST.to_ne_bytes());
    bytes.extend([0; 8]); // No sequence number and no sender.

    let family = if local.is_ipv4() { AF_INET } else { AF_INET6 };
    bytes.extend([family, IPPROTO_TCP, 0, 0]);
    bytes.extend([0xff; 4]); // Any state.

    bytes.extend(local.port().to_be_bytes());
    bytes.extend(remote.port().to_be_bytes());
    for address in [local.ip(), remote.ip()] {
        match address {
            IpAddr::V4(address) => bytes.extend(address.octets().into_iter().chain([0; 12])),
            IpAddr::V6(address) => bytes.extend(address.octets()),
        }
    }
    bytes.extend([0; 4]); // No interface.
    bytes.extend([0xff; 8]); // No cookie.
    bytes
}

fn field<const BYTES: usize>(reply: &[u8; REPLY_BYTES], at: usize) -> [u8; BYTES] {
    *reply[at..].first_chunk().expect("each field lies inside the reply")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::tests::common::wait_until;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn connection_has_its_owner_only_while_it_is_open() {
        // Not every machine has IPv6.
        for listener in ["127.0.0.1:0", "[::1]:0"].into_iter().flat_map(TcpListener::bind) {
            let server = listener.local_addr().unwrap();
            let stream = TcpStream::connect(server).unwrap();
            let (_accepted, client) = listener.accept().unwrap();
            assert_eq!(owner(client, server).unwrap(), rustix::process::geteuid().as_raw());

            drop(stream);

            // The child process of another test can hold a copy of the socket for a moment.
            let has_no_owner = || owner(client, server).is_err();
            wait_until("the socket has no owner", has_no_owner);
        }
    }

    #[test]
    fn listener_is_not_taken_for_a_connection() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();

        let found = owner(listener.local_addr().unwrap(), ([127, 0, 0, 1], 1).into());

        assert!(found.is_err());
    }
}
