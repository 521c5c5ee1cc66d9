//! The links between the members of `chinwag cluster --watch`, which can be cut and delayed.
//!
//! A link is a proxy with two sockets in this process. Each of the two replicas is given one socket's address
//! as that of its peer. The replicas therefore need no code for injecting faults, and clients still reach all
//! of them directly. `live/mod.rs` receives the requests to change a link, and `relay.rs` forwards the
//! datagrams.

use crate::relay::{self, Relay};
use chinwag_proto::causal::ReplicaId;
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fmt, io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Maximum number of replicas with links. Each pair costs two sockets and two threads.
const LINKED_MAX: usize = 8;

/// The longest delay. It is limited because a new connection times out if its first round trip takes 3 s.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// A change of some links.
#[derive(Subcommand, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// Cut links between the replicas of a cluster that runs with --watch.
    Cut(Selection),
    /// Delay each datagram on these links.
    Delay {
        /// The delay in each direction, in milliseconds: at most 1000.
        ms: u64,
        #[command(flatten)]
        #[serde(flatten)]
        links: Selection,
    },
    /// Restore links that were cut or delayed.
    Heal(Selection),
}

/// The links that a change concerns.
#[derive(Args, Serialize, Deserialize)]
pub struct Selection {
    /// Select the links between these replicas, such as `rm2` or `rm3,rm4`, and all others. By default, all
    /// links are selected.
    #[arg(value_name = "REPLICAS")]
    side: Option<String>,
    /// Select only the links between REPLICAS and these replicas.
    #[arg(value_name = "OTHERS")]
    other_side: Option<String>,
}

/// The state of a link, for the live view and the commands.
#[derive(Serialize, Deserialize)]
pub struct Link {
    ends: [String; 2],
    /// `None` if the link is cut.
    delay_ms: Option<u64>,
}

impl fmt::Display for Link {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b] = &self.ends;
        match self.delay_ms {
            None => write!(f, "{a} - {b}  cut"),
            Some(0) => write!(f, "{a} - {b}  up"),
            Some(ms) => write!(f, "{a} - {b}  delayed by {ms} ms"),
        }
    }
}

/// The delay of each link, keyed by its two replicas in ascending order. `None` means that the link is cut.
type Delays = BTreeMap<(ReplicaId, ReplicaId), Option<Duration>>;

/// The links of a running cluster.
#[derive(Clone, Default)]
pub struct Links {
    /// For each replica, the addresses at which it reaches the members.
    peers: Vec<Vec<SocketAddr>>,
    delays: Arc<Mutex<Delays>>,
}

impl Links {
    /// Links the replicas at these addresses. Returns no links for more than [`LINKED_MAX`] replicas.
    pub fn start(replicas: &[SocketAddr]) -> io::Result<Self> {
        if replicas.len() > LINKED_MAX {
            return Ok(Self::default());
        }

        let relay = Relay::start();
        let mut links = Self { peers: vec![replicas.to_vec(); replicas.len()], ..Self::default() };
        for (a, b) in (0..replicas.len() as u16).flat_map(|b| (0..b).map(move |a| (a, b))) {
            let [a, b] = [a, b].map(ReplicaId);
            links.delays().insert((a, b), Some(Duration::ZERO));

            let [facing_a, facing_b] = [relay::bind()?, relay::bind()?];
            let directions = [(a, &facing_a, &facing_b, b), (b, &facing_b, &facing_a, a)];
            for (from, entrance, exit, to) in directions {
                links.peers[from.index()][to.index()] = entrance.local_addr()?;
                let [from, to] = [from, to].map(|id| replicas[id.index()]);
                let (links, sender, exit) = (links.clone(), relay.clone(), Arc::clone(exit));
                relay.listen(Arc::clone(entrance), move |source, bytes| {
                    let delay = links.delays()[&(a, b)];
                    if source == from
                        && let Some(delay) = delay
                    {
                        sender.send(&exit, to, bytes, delay);
                    }
                });
            }
        }
        Ok(links)
    }

    /// Returns the `--peers` option that routes a replica's traffic through its links, if it has any.
    pub fn peers_option(&self, replica: ReplicaId) -> Option<String> {
        let peers: Vec<_> =
            self.peers.get(replica.index())?.iter().map(SocketAddr::to_string).collect();
        Some(format!("--peers={}", peers.join(",")))
    }

    /// Cuts, delays or heals the selected links. The error is a message for the user.
    pub fn change(&self, change: &Change) -> Result<(), String> {
        let (selection, delay) = match change {
            Change::Cut(links) => (links, None),
            Change::Delay { ms, links } => (links, Some(Duration::from_millis(*ms))),
            Change::Heal(links) => (links, Some(Duration::ZERO)),
        };
        if let Some(delay) = delay.filter(|delay| *delay > DELAY_MAX) {
            return Err(format!("use a delay of at most {DELAY_MAX:?}, not {delay:?}"));
        }
        if self.peers.len() < 2 {
            return Err(format!(
                "this cluster has no links. Start one with 2 to {LINKED_MAX} replicas"
            ));
        }

        let side = self.replicas_in(selection.side.as_deref())?;
        let other_side = self.replicas_in(selection.other_side.as_deref())?;
        let is_inside = |id| selection.side.is_some() && side.contains(id);
        let crosses = |a, b| side.contains(a) && other_side.contains(b) && !is_inside(b);
        let all: Vec<_> = self.delays().keys().copied().collect();
        let selected: Vec<_> = all.iter().filter(|(a, b)| crosses(a, b) || crosses(b, a)).collect();
        if selected.is_empty() {
            return Err(
                "there are no links between these replicas and others. Name fewer of them".into()
            );
        }

        self.delays().extend(selected.into_iter().map(|ends| (*ends, delay)));
        if delay.is_none() {
            eprintln!(
                "Links are cut. To the replicas this is a real network failure, so they will soon warn \
                 about silent peers and firewalls. You can ignore that until you heal the links."
            );
        }
        Ok(())
    }

    /// Returns the state of all links.
    pub fn all(&self) -> Vec<Link> {
        let link = |((a, b), delay): (&(ReplicaId, ReplicaId), &Option<Duration>)| Link {
            ends: [a, b].map(|id| format!("{id:?}")),
            delay_ms: delay.map(|delay| delay.as_millis() as u64),
        };
        self.delays().iter().map(link).collect()
    }

    /// Returns the replicas in a list such as `rm0,rm1` or `0,1`, or all replicas without a list.
    fn replicas_in(&self, list: Option<&str>) -> Result<Vec<ReplicaId>, String> {
        let count = self.peers.len() as u16;
        let Some(list) = list else { return Ok((0..count).map(ReplicaId).collect()) };

        let parse = |name: &str| match name.strip_prefix("rm").unwrap_or(name).parse() {
            Ok(number) if number < count => Ok(ReplicaId(number)),
            _ => Err(format!("{name:?} has no links. Use rm0 to rm{}", count - 1)),
        };
        list.split(',').map(parse).collect()
    }

    fn delays(&self) -> MutexGuard<'_, Delays> {
        self.delays.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::UdpSocket;

    #[test]
    fn link_carries_only_datagrams_of_its_replica() {
        let [rm0, rm1, stranger] = [(); 3].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let links = Links::start(&[&rm0, &rm1].map(|end| end.local_addr().unwrap())).unwrap();

        stranger.send_to(b"bad", links.peers[0][1]).unwrap();
        rm0.send_to(b"own", links.peers[0][1]).unwrap();

        let mut first = [0; 3];
        rm1.recv(&mut first).unwrap();
        assert_eq!(&first, b"own");
    }

    #[test]
    fn large_cluster_has_no_links() {
        let links = Links::start(&[([127, 0, 0, 1], 1).into(); LINKED_MAX + 1]).unwrap();

        let cut = links.change(&Change::Cut(Selection { side: None, other_side: None }));

        assert_eq!(cut.unwrap_err(), "this cluster has no links. Start one with 2 to 8 replicas");
    }
}
