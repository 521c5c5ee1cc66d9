//! A faulty network between the processes, which loses, duplicates and delays datagrams. Each link has its
//! own random number generator.
//!
//! The proxy has one socket that stands in for each replica, called its *door*. A datagram between peers
//! arrives at the receiver's door and is forwarded from the sender's door. Each replica therefore sees its
//! peers at their published addresses, so replies and address validation work.
//!
//! An *end* of a link is a replica or a location of clients. One end can have many client sockets, such as
//! the sessions of an HTTP server. As behind a NAT, each gets a separate socket towards the replica, so that
//! it receives its own replies.

use super::seeds::{TestRng, rng_of};
use chinwag_cli::relay::{self, BUFFER_BYTES, Relay};
use rand::RngExt;
use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, UdpSocket},
    sync::{
        Arc, Mutex, Weak,
        atomic::{AtomicU64, Ordering::Relaxed},
        mpsc::sync_channel,
    },
    thread,
    time::{Duration, Instant},
};

/// The number of ends for clients.
pub const CLIENTS: usize = 3;

/// The time without a reply after which a client loses its socket towards a replica.
const MAPPING_LIFETIME: Duration = Duration::from_secs(5);

/// Maximum number of datagrams of clients that wait at one socket. Further ones are lost.
const WAITING_REQUESTS_MAX: usize = 1_024;

/// An end of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum End {
    Replica(u16),
    Client(usize),
}

/// The faults of one direction of a link. Probabilities are in thousandths.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    /// Whether the link drops all datagrams.
    pub cut: bool,
    /// The probability that a datagram is lost.
    pub lost: u32,
    /// The probability that it arrives twice, with a separate delay for each copy.
    pub twice: u32,
    /// The probability that a further copy arrives [`LATE`] after the first one.
    pub late: u32,
    /// The longest delay in milliseconds. Delays vary, so datagrams overtake each other.
    pub delay_ms: u64,
    /// A constant delay in milliseconds, which is added to the varying one.
    pub latency_ms: u64,
}

/// The round-trip times between three distant sites in milliseconds: 0 to 1, 0 to 2, and 1 to 2.
const ROUND_TRIPS_MS: [u64; 3] = [40, 150, 80];

/// The time that a byte occupies a link between two sites. This is 10 Mbit/s.
const BYTE_TIME: Duration = Duration::from_nanos(800);

/// A link between two sites drops a datagram that would have to wait longer than this.
const QUEUE_MAX: Duration = Duration::from_millis(100);

/// One direction of a link between two sites.
struct LongLink {
    latency: Duration,
    /// When the link will have sent all waiting datagrams.
    free_at: Instant,
}

impl LongLink {
    /// Returns how long a datagram takes, or `None` if the queue is full.
    fn carry(&mut self, now: Instant, bytes: usize) -> Option<Duration> {
        let queue = self.free_at.saturating_duration_since(now);
        (queue <= QUEUE_MAX).then(|| {
            self.free_at = now + queue + BYTE_TIME * bytes as u32;
            self.free_at - now + self.latency
        })
    }
}

/// The shortest and the longest delay of a late copy, in milliseconds. This is longer than any timeout of
/// these tests.
const LATE: (u64, u64) = (1_000, 2_500);

/// How many datagrams have been forwarded, dropped or duplicated so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub passed: u64,
    pub cut: u64,
    pub lost: u64,
    pub twice: u64,
}

/// One direction of a link.
struct Direction {
    faults: Mutex<LinkFaults>,
    /// `None` if both ends are at one site.
    long_link: Mutex<Option<LongLink>>,
    rng: Mutex<TestRng>,
    counts: [AtomicU64; 4],
}

/// The path of a datagram from its arrival to its receiver.
#[derive(Clone)]
struct Path {
    way: Arc<Direction>,
    out: Arc<UdpSocket>,
    to: SocketAddr,
}

/// All links.
pub struct Network {
    seed: u64,
    ways: BTreeMap<(End, End), Arc<Direction>>,
    relay: Relay,
}

impl Network {
    /// Creates a network without links.
    pub fn new(seed: u64) -> Self {
        Self { seed, ways: BTreeMap::new(), relay: Relay::start() }
    }

    /// Links the replicas at these addresses with each other and with the clients. Returns the addresses at
    /// which all ends reach them.
    ///
    /// A client's address does not reveal which end it belongs to, so `end_of` must look that up.
    pub fn publish(
        &mut self,
        replicas: &[SocketAddr],
        end_of: impl Fn(SocketAddr) -> End + Clone + Send + 'static,
    ) -> Vec<SocketAddr> {
        let doors: Vec<_> = replicas.iter().map(|_| bind()).collect();
        let replica_ends = || (0..).map(End::Replica).zip(replicas).zip(&doors);

        for ((to, _), _) in replica_ends() {
            for ((from, _), _) in replica_ends() {
                self.add_way(from, to);
            }
            for client in (0..CLIENTS).map(End::Client) {
                self.add_way(client, to);
                self.add_way(to, client);
            }
        }

        for ((to, at), door) in replica_ends() {
            let ways = self.ways.clone();
            let path = |from, out: &Arc<UdpSocket>| Path {
                way: ways[&(from, to)].clone(),
                out: out.clone(),
                to: *at,
            };
            let peers =
                replica_ends().map(|((from, source), out)| (*source, path(from, out))).collect();
            let end_of = end_of.clone();
            self.listen(door.clone(), *at, peers, move |socket| {
                let from = end_of(socket);
                [(from, to), (to, from)].map(|ends| ways[&ends].clone())
            });
        }

        doors.iter().map(|door| door.local_addr().expect("it is bound")).collect()
    }

    fn add_way(&mut self, from: End, to: End) {
        let name = |end| match end {
            End::Replica(id) => u64::from(id),
            End::Client(number) => 1_000 + number as u64,
        };
        let way = Arc::new(Direction {
            faults: Mutex::default(),
            long_link: Mutex::default(),
            rng: Mutex::new(rng_of([self.seed, name(from), name(to)])),
            counts: Default::default(),
        });
        self.ways.insert((from, to), way);
    }

    /// Forwards the datagrams that arrive at `door` to the replica `to`. All senders except `peers` are
    /// clients, for which `ways_of` returns the directions of requests and of replies.
    fn listen(
        &mut self,
        door: Arc<UdpSocket>,
        to: SocketAddr,
        peers: BTreeMap<SocketAddr, Path>,
        ways_of: impl Fn(SocketAddr) -> [Arc<Direction>; 2] + Send + 'static,
    ) {
        // Clients have a thread of their own, so that peers never wait for the setup of a new client.
        let (client_queue, requests) = sync_channel::<(SocketAddr, Vec<u8>)>(WAITING_REQUESTS_MAX);
        let relay = self.relay.clone();
        let facing_clients = door.clone();
        thread::spawn(move || {
            let mut mappings = BTreeMap::<SocketAddr, (Arc<Direction>, Weak<UdpSocket>)>::new();
            for (from, bytes) in requests {
                let known =
                    mappings.get(&from).and_then(|(way, out)| Some((way.clone(), out.upgrade()?)));
                let (way, out) = known.unwrap_or_else(|| {
                    let [way, back] = ways_of(from);
                    let back = Path { way: back, out: facing_clients.clone(), to: from };
                    let out = relay_replies(back, relay.clone());
                    mappings.retain(|_, (_, socket)| socket.strong_count() > 0);
                    mappings.insert(from, (way.clone(), Arc::downgrade(&out)));
                    (way, out)
                });
                Path { way, out, to }.enter(&bytes, &relay);
            }
        });

        let relay = self.relay.clone();
        self.relay.listen(door, move |from, bytes| match peers.get(&from) {
            Some(path) => path.enter(bytes, &relay),
            None => drop(client_queue.try_send((from, bytes.to_vec()))),
        });
    }

    /// Sets the faults of each direction of each link.
    pub fn set(&self, faults: impl Fn(End, End) -> LinkFaults) {
        for ((from, to), way) in &self.ways {
            *way.faults.lock().unwrap() = faults(*from, *to);
        }
    }

    /// Spreads the ends over three distant sites, or brings them together again. The replica and the client
    /// with the same number share a site. Faults come on top of the distance.
    pub fn set_distant(&self, is_distant: bool) {
        let site = |end| match end {
            End::Replica(id) => usize::from(id) % 3,
            End::Client(number) => number % 3,
        };
        for ((from, to), way) in &self.ways {
            let [from, to] = [*from, *to].map(site);
            *way.long_link.lock().unwrap() = (is_distant && from != to).then(|| LongLink {
                latency: Duration::from_millis(ROUND_TRIPS_MS[from + to - 1] / 2),
                free_at: Instant::now(),
            });
        }
    }

    /// Ends all faults.
    pub fn calm(&self) {
        self.set(|_, _| LinkFaults::default());
    }

    /// Returns the sum over all selected directions.
    pub fn counts(&self, fits: impl Fn(End, End) -> bool) -> Counts {
        let mut sum = Counts::default();
        for ((_, _), way) in self.ways.iter().filter(|((from, to), _)| fits(*from, *to)) {
            let [passed, cut, lost, twice] = &way.counts;
            sum.passed += passed.load(Relaxed);
            sum.cut += cut.load(Relaxed);
            sum.lost += lost.load(Relaxed);
            sum.twice += twice.load(Relaxed);
        }
        sum
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.relay.stop();
    }
}

fn bind() -> Arc<UdpSocket> {
    relay::bind().expect("there are ports on loopback")
}

/// Opens the socket of one client towards a replica, and forwards the replies until they cease.
fn relay_replies(back: Path, relay: Relay) -> Arc<UdpSocket> {
    let socket = bind();
    socket.set_read_timeout(Some(MAPPING_LIFETIME)).expect("it is not zero");
    let replies = Arc::clone(&socket);
    thread::spawn(move || {
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            match replies.recv(&mut buffer) {
                Ok(length) => back.enter(&buffer[..length], &relay),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // A delayed request has yet to leave through this socket.
                Err(_) if Arc::strong_count(&replies) > 1 => {}
                Err(_) => return,
            }
        }
    });
    socket
}

impl Path {
    /// Decides the fate of an arriving datagram.
    fn enter(&self, bytes: &[u8], relay: &Relay) {
        let faults = *self.way.faults.lock().unwrap();
        let [passed, cut, lost, twice] = &self.way.counts;
        if faults.cut {
            cut.fetch_add(1, Relaxed);
            return;
        }

        let mut rng = self.way.rng.lock().unwrap();
        let now = Instant::now();
        let mut long_link = self.way.long_link.lock().unwrap();
        let travel =
            long_link.as_mut().map_or(Some(Duration::ZERO), |link| link.carry(now, bytes.len()));
        let Some(travel) = travel.filter(|_| !rng.random_ratio(faults.lost, 1_000)) else {
            lost.fetch_add(1, Relaxed);
            return;
        };
        passed.fetch_add(1, Relaxed);

        let mut delays = vec![rng.random_range(0..=faults.delay_ms)];
        if rng.random_ratio(faults.twice, 1_000) {
            twice.fetch_add(1, Relaxed);
            delays.push(rng.random_range(0..=faults.delay_ms));
        }
        if rng.random_ratio(faults.late, 1_000) {
            delays.push(rng.random_range(LATE.0..=LATE.1));
        }

        for delay in delays {
            let delay = travel + Duration::from_millis(faults.latency_ms + delay);
            relay.send(&self.out, self.to, bytes, delay);
        }
    }
}
