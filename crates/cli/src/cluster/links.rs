//! The links between the founding members of `chinwag cluster --watch`, which can be cut and delayed.
//!
//! A link is two sockets of this process, and each stands for one replica towards the other. So the replicas
//! need no switch, and clients still reach all of them. `live.rs` receives the changes.

use crate::relay::{self, Relay};
use chinwag_proto::ReplicaId;
use clap::{Args, Subcommand};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// Maximum number of replicas with links. Each pair costs two sockets and two threads.
const LINKED_MAX: usize = 8;

/// The longest delay. A replica gives up a new connection whose first round trip takes 3 s.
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
    /// End the cuts and the delays of these links.
    Heal(Selection),
}

/// The links that a change concerns.
#[derive(Args, Serialize, Deserialize)]
pub struct Selection {
    /// The links between these replicas and all others, such as `rm2` or `rm3,rm4`. By default, all links.
    #[arg(value_name = "REPLICAS")]
    side: Option<String>,
    /// Only the links to these replicas.
    #[arg(value_name = "OTHERS")]
    other_side: Option<String>,
}

/// The delay of each link, by its ends in ascending order. `None` means that the link is cut.
type Delays = BTreeMap<(ReplicaId, ReplicaId), Option<Duration>>;

/// The links of a running cluster.
#[derive(Clone, Default)]
pub struct Links {
    /// For each replica, the addresses at which it reaches the founding members.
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
                    if let Some(delay) = delay.filter(|_| source == from) {
                        sender.send(&exit, to, bytes, delay);
                    }
                });
            }
        }
        Ok(links)
    }

    /// Returns the option of `chinwag serve` with which a replica uses its links, if it has any.
    pub fn option_of(&self, replica: ReplicaId) -> Option<String> {
        let peers: Vec<_> =
            self.peers.get(replica.index())?.iter().map(SocketAddr::to_string).collect();
        Some(format!("--peers={}", peers.join(",")))
    }

    /// Makes a change, and returns the state of all links in words.
    pub fn change(&self, change: &Change) -> Result<String, String> {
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
            return Err("no link leads from these replicas to others. Name fewer of them".into());
        }
        let mut delays = self.delays();
        delays.extend(selected.into_iter().map(|ends| (*ends, delay)));
        let line = |((a, b), delay): (_, &Option<Duration>)| match delay {
            None => format!("{a:?} - {b:?}  cut"),
            Some(Duration::ZERO) => format!("{a:?} - {b:?}  up"),
            Some(delay) => format!("{a:?} - {b:?}  delayed by {} ms", delay.as_millis()),
        };
        Ok(delays.iter().map(|(ends, delay)| line((*ends, delay))).collect::<Vec<_>>().join("\n"))
    }

    /// Returns the links for the live view. `delay_ms` is null if a link is cut.
    pub fn to_json(&self) -> Value {
        let link = |((a, b), delay): (&(ReplicaId, ReplicaId), &Option<Duration>)| {
            let ends = [a, b].map(|id| format!("{id:?}"));
            json!({ "ends": ends, "delay_ms": delay.map(|delay| delay.as_millis()) })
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
