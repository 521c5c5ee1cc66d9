//! Finds out which simulated machine has sent a datagram, so that `proxy.rs` can apply the faults of the
//! right link.
//!
//! The destination does not tell, because all processes send to the addresses in the cluster configuration.
//! Nor does the source, because a server has many client sockets with ephemeral ports. So this module asks
//! the operating system which process owns a socket.

use super::proxy::{CLIENTS, End};
use std::{
    assert_matches,
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    path::PathBuf,
    sync::{Arc, Mutex},
};

/// The number of cached sockets at which the cache is cleared.
const KNOWN_SOCKETS_MAX: usize = 1_024;

/// Maps processes and their sockets to their [`End`] in the simulated network.
#[derive(Clone, Default)]
pub struct Senders {
    /// The processes that have a fixed end, by their identifiers.
    processes: Arc<Mutex<BTreeMap<u32, End>>>,
    /// Cached results, keyed by the sockets' link targets in `/proc`. The same socket is looked up once for
    /// each replica that it contacts.
    sockets: Arc<Mutex<BTreeMap<Vec<PathBuf>, End>>>,
}

impl Senders {
    /// Puts all further sockets of a process at this end.
    pub fn place(&self, process: u32, end: End) {
        let mut all = self.processes.lock().unwrap();
        all.retain(|other, _| fs::exists(format!("/proc/{other}")).unwrap_or(false));
        all.insert(process, end);
    }

    /// Returns the end of a socket. The sockets of other processes are spread over the ends of the clients.
    pub fn end_of(&self, socket: SocketAddr) -> End {
        let of_client = End::Client(usize::from(socket.port()) % CLIENTS);
        let links = links_to(socket.port());
        if links.is_empty() {
            return of_client;
        }
        let mut known = self.sockets.lock().unwrap();
        if known.len() >= KNOWN_SOCKETS_MAX {
            known.clear();
        }
        *known
            .entry(links)
            .or_insert_with_key(|links| self.end_of_owner(links).unwrap_or(of_client))
    }

    fn end_of_owner(&self, links: &[PathBuf]) -> Option<End> {
        let all = self.processes.lock().unwrap().clone();
        let owner = all.into_iter().find(|(process, _)| {
            let files = fs::read_dir(format!("/proc/{process}/fd")).into_iter().flatten().flatten();
            files
                .filter_map(|file| fs::read_link(file.path()).ok())
                .any(|link| links.contains(&link))
        });
        owner.map(|(_, end)| end)
    }
}

/// Returns the targets of the file descriptors of all UDP sockets with this port.
fn links_to(port: u16) -> Vec<PathBuf> {
    let tables = ["udp", "udp6"].map(|name| fs::read_to_string(format!("/proc/net/{name}")));
    let suffix = format!(":{port:04X}");
    let link = |row: &str| {
        let mut columns = row.split_whitespace();
        let inode = columns.nth(1)?.ends_with(&suffix).then(|| columns.nth(7))??;
        Some(format!("socket:[{inode}]").into())
    };
    tables.iter().flatten().flat_map(|table| table.lines()).filter_map(link).collect()
}

#[test]
fn socket_belongs_to_the_end_of_its_process() {
    let socket = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap();
    let senders = Senders::default();

    senders.place(std::process::id(), End::Replica(4));

    assert_eq!(senders.end_of(address), End::Replica(4));
    assert_matches!(Senders::default().end_of(address), End::Client(_));
}
