//! The simulated network, which decides whether and when each message arrives.
//!
//! A *link* is one direction between two endpoints. Each link has its own random numbers, so that traffic on
//! one link does not change what happens on another. Times are in microseconds.
//!
//! If the setting `rate` is above zero, messages travel on connections, as in production. Otherwise each
//! message is lost, duplicated and delayed independently, which is the harsher test of the protocol.
//!
//! `connection.rs` simulates one connection, and `plan/mod.rs` describes the settings.

mod connection;

pub use connection::Parcel;

use crate::{plan::Settings, random::Random};
use chinwag_node::{
    protocol::Message,
    transport::Link,
    wire::{Codec, Packet, payload},
};
use connection::{Connection, Path};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
};

/// A sender or receiver: replicas first, then clients.
pub type Endpoint = u16;

/// The longest transit of a message after the end of all faults, in milliseconds.
const HEALED_DELAY_MS: u64 = 10;

/// The longest delay of an outlier, an unusually slow message, in microseconds. An ordinary delay above this
/// limit is not shortened.
const OUTLIER_MAX: u64 = 10_000_000;

/// A delay above this number of microseconds counts as long.
const LONG_DELAY: u64 = 500_000;

/// A round trip of at least this number of microseconds counts as long.
const LONG_ROUND_TRIP: u64 = 500_000;

/// Counts the messages by what happened to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkStats {
    /// Sent messages.
    pub sent: u64,
    /// Lost by chance.
    pub lost: u64,
    /// Lost at a partition.
    pub cut: u64,
    /// Delayed by a clogged link.
    pub clogged: u64,
    /// Arrived twice within a short time.
    pub duplicate: u64,
    /// Arrived again much later.
    pub late: u64,
    /// Changed in transit.
    pub corrupt: u64,
    /// Changed messages that could still be decoded. They were dropped, as the transport would do.
    pub checksum: u64,
    /// Took up to a hundred times as long as others.
    pub outlier: u64,
    /// Took more than half a second without being an outlier.
    pub long: u64,
    /// Sent on a connection.
    pub connected: u64,
    /// Sent on a connection with a long round trip.
    pub distant: u64,
    /// Sent on a connection between two replicas, although the way through a third one is faster.
    pub detour: u64,
    /// Lost with an open connection that broke.
    pub broken: u64,
}

/// The links between all replicas and clients.
#[derive(Debug)]
pub struct Network {
    seed: u64,
    /// The delays and the probabilities of faults.
    pub settings: Settings,
    /// How many random generators each link has used. The count seeds the next one.
    counts: BTreeMap<(Endpoint, Endpoint), u64>,
    /// The time until which each link drops its messages.
    cut: BTreeMap<(Endpoint, Endpoint), u64>,
    /// The time until which each link holds its messages back.
    clogged: BTreeMap<(Endpoint, Endpoint), u64>,
    /// The links that stay blocked even after the other faults have ended.
    severed: BTreeSet<(Endpoint, Endpoint)>,
    /// The exact delay of some links, in microseconds. Other links have random delays.
    pub fixed: BTreeMap<(Endpoint, Endpoint), u64>,
    /// The connections by their two endpoints, with the lower endpoint first.
    connections: BTreeMap<(Endpoint, Endpoint), Connection>,
    /// Links whose connections lose all gossip, and carry all other messages.
    pub loses_gossip: BTreeSet<(Endpoint, Endpoint)>,
    /// The bytes that were sent on the connections, by link.
    pub sent_bytes: BTreeMap<(Endpoint, Endpoint), u64>,
    /// Replicas and clients whose messages are not subject to faults.
    pub fault_free: Vec<Endpoint>,
    /// Whether the faults have ended.
    pub is_healed: bool,
    /// Numbers of events.
    pub stats: NetworkStats,
}

impl Network {
    /// Creates a network without messages.
    pub fn new(seed: u64, settings: Settings) -> Self {
        Self {
            seed,
            settings,
            counts: BTreeMap::new(),
            cut: BTreeMap::new(),
            clogged: BTreeMap::new(),
            severed: BTreeSet::new(),
            fixed: BTreeMap::new(),
            connections: BTreeMap::new(),
            loses_gossip: BTreeSet::new(),
            sent_bytes: BTreeMap::new(),
            fault_free: Vec::new(),
            is_healed: false,
            stats: NetworkStats::default(),
        }
    }

    /// Blocks this link until the given time.
    pub fn cut(&mut self, link: (Endpoint, Endpoint), until: u64) {
        let known = self.cut.entry(link).or_default();
        *known = until.max(*known);
    }

    /// Delays all messages on this link until the given time.
    pub fn clog(&mut self, link: (Endpoint, Endpoint), until: u64) {
        let known = self.clogged.entry(link).or_default();
        *known = until.max(*known);
    }

    /// Blocks both directions until [`Network::repair_severed_links`].
    pub fn sever(&mut self, (a, b): (Endpoint, Endpoint)) {
        self.severed.extend([(a, b), (b, a)]);
    }

    /// Repairs all links except severed ones.
    pub fn heal(&mut self) {
        self.is_healed = true;
        self.reconnect();
    }

    /// Ends the present partitions. Further faults can follow.
    pub fn reconnect(&mut self) {
        self.cut.clear();
        self.clogged.clear();
    }

    /// Repairs the severed links. Returns whether there were any.
    pub fn repair_severed_links(&mut self) -> bool {
        !std::mem::take(&mut self.severed).is_empty()
    }

    /// Returns whether any link is severed.
    pub fn is_severed(&self) -> bool {
        !self.severed.is_empty()
    }

    // ---- with connections ----

    /// Returns whether messages travel on connections.
    pub fn has_connections(&self) -> bool {
        self.settings.rate > 0
    }

    /// Returns whether the next message on this link goes to [`Network::enqueue`] instead of
    /// [`Network::send`].
    pub fn uses_connection(&self, link: (Endpoint, Endpoint)) -> bool {
        self.has_connections() && !self.is_fault_free(link)
    }

    /// Queues a message on its connection. [`Network::advance`] transmits it.
    pub fn enqueue(&mut self, link: (Endpoint, Endpoint), parcel: Parcel) {
        let is_gossip = payload::is_gossip(&parcel.bytes);
        self.stats.sent += 1;
        self.stats.connected += 1;
        self.stats.distant += u64::from(self.path(link).round_trip >= LONG_ROUND_TRIP);
        self.stats.detour += u64::from(self.has_detour(link));
        *self.sent_bytes.entry(link).or_default() += parcel.bytes.len() as u64;

        if !(is_gossip && self.loses_gossip.contains(&link)) {
            let (ends, side) = ends_of(link);
            self.connections.entry(ends).or_default().send(side, parcel, is_gossip);
        }
    }

    /// Returns the messages that have crossed this link, and when to call again. Times are in microseconds.
    pub fn advance(&mut self, now: u64, link: (Endpoint, Endpoint)) -> (Vec<Parcel>, Option<u64>) {
        let path = self.path(link);
        let [is_blocked, is_blocked_back] =
            [link, (link.1, link.0)].map(|link| self.is_blocked(now, link));
        let mut random = self.next_random(link);
        let (ends, side) = ends_of(link);
        let connection = self.connections.entry(ends).or_default();
        if connection.deadline(side).is_none() {
            return (Vec::new(), None);
        }

        // A handshake needs both directions.
        if is_blocked || is_blocked_back && !connection.is_open(now) {
            let retry_at = connection.on_blocked(now, side, path);
            if retry_at.is_none() {
                self.disconnect(now, link);
            }
            return (Vec::new(), retry_at);
        }

        (connection.advance(now, side, path, &mut random), connection.deadline(side))
    }

    /// Breaks the connection of this link. The messages in both directions are lost.
    pub fn disconnect(&mut self, now: u64, link: (Endpoint, Endpoint)) {
        let Some(connection) = self.connections.get_mut(&ends_of(link).0) else { return };
        let stats = &mut self.stats;
        let lost = if connection.is_open(now) { &mut stats.broken } else { &mut stats.cut };
        *lost += connection.close(now);
    }

    /// Breaks all connections of a process that has ended.
    pub fn disconnect_all(&mut self, now: u64, end: Endpoint) {
        let own = self.connections.keys().filter(|(a, b)| *a == end || *b == end);
        for link in own.copied().collect::<Vec<_>>() {
            self.disconnect(now, link);
        }
    }

    /// Returns the measurements of this link's connection, as the sender with the address `own` sees them.
    pub fn measure(&self, now: u64, link: (Endpoint, Endpoint), own: SocketAddr) -> Option<Link> {
        let (ends, side) = ends_of(link);
        self.connections.get(&ends)?.link(now, side, own, self.path(link))
    }

    /// Returns whether the connection of a link has finished its handshake, and has not broken since.
    pub(crate) fn is_open(&self, now: u64, link: (Endpoint, Endpoint)) -> bool {
        self.connections.get(&ends_of(link).0).is_some_and(|connection| connection.is_open(now))
    }

    fn is_blocked(&self, now: u64, link: (Endpoint, Endpoint)) -> bool {
        let ends = [self.cut.get(&link), self.clogged.get(&link)];
        self.severed.contains(&link) || ends.into_iter().flatten().any(|until| now < *until)
    }

    /// Returns the properties of a link. Its delay and rate remain after the faults have ended, because
    /// distance is not a fault.
    fn path(&self, link: (Endpoint, Endpoint)) -> Path {
        let delay = self.distance(link);
        Path {
            delay,
            round_trip: delay + self.distance((link.1, link.0)),
            rate: self.settings.rate,
            loss: if self.is_healed { 0 } else { self.settings.loss },
        }
    }

    /// Returns the one-way delay of a connection. Each pair of endpoints has its own, so a detour through a
    /// third can be faster than the direct link.
    fn distance(&self, link: (Endpoint, Endpoint)) -> u64 {
        self.fixed.get(&link).copied().unwrap_or_else(|| {
            let ((a, b), _) = ends_of(link);
            let mut random =
                Random::from_seeds(&[self.seed ^ u64::from(a) << 48 ^ u64::from(b) << 32]);
            self.settings.delay_ms * random.pick(&[100, 300, 1_000, 1_000])
        })
    }

    /// Returns whether the way between two replicas is faster through a third one.
    fn has_detour(&self, (from, to): (Endpoint, Endpoint)) -> bool {
        let replicas = self.settings.replicas as Endpoint;
        let direct = self.distance((from, to));
        let is_faster = |third| self.distance((from, third)) + self.distance((third, to)) < direct;
        from.max(to) < replicas && (0..replicas).any(is_faster)
    }

    // ---- without connections ----

    /// Sends a message without a connection. Returns the arrival time in microseconds and the bytes of each
    /// copy that arrives: none if the message is lost, and several if it is duplicated.
    pub fn send(
        &mut self,
        now: u64,
        link: (Endpoint, Endpoint),
        codec: &Codec,
        bytes: Vec<u8>,
    ) -> Vec<(u64, Vec<u8>)> {
        let mut random = self.next_random(link);
        self.stats.sent += 1;

        let fault_free = self.is_fault_free(link);
        if self.severed.contains(&link) && !fault_free {
            self.stats.cut += 1;
            return Vec::new();
        }
        if self.is_healed || fault_free {
            return vec![(now + random.between(100, HEALED_DELAY_MS * 1_000), bytes)];
        }
        if self.cut.get(&link).is_some_and(|until| now < *until) {
            self.stats.cut += 1;
            return Vec::new();
        }
        if random.chance(self.settings.loss) {
            self.stats.lost += 1;
            return Vec::new();
        }

        let departs_at = self.clogged.get(&link).copied().unwrap_or_default().max(now);
        self.stats.clogged += u64::from(departs_at > now);
        let mut arrivals = Vec::new();
        if random.chance(self.settings.duplicate) && may_duplicate(codec, &bytes) {
            self.stats.duplicate += 1;
            arrivals.push((departs_at + self.delay(link, &mut random), bytes.clone()));
        }
        if random.chance(self.settings.late) {
            self.stats.late += 1;
            let after = random.between(self.settings.late_ms / 4, self.settings.late_ms) * 1_000;
            arrivals.push((departs_at + after, bytes.clone()));
            if !may_duplicate(codec, &bytes) {
                return arrivals;
            }
        }

        let at = departs_at + self.delay(link, &mut random);
        if random.chance(self.settings.corrupt) {
            self.stats.corrupt += 1;
            let changed = corrupt(&mut random, bytes);
            // The protocol relies on the transport to detect changes, so changed messages that can still be
            // decoded are dropped here.
            match codec.decode(&changed) {
                Ok(_) => self.stats.checksum += 1,
                Err(_) => arrivals.push((at, changed)),
            }
        } else {
            arrivals.push((at, bytes));
        }
        arrivals
    }

    /// Draws the delay of one message, in microseconds.
    fn delay(&mut self, link: (Endpoint, Endpoint), random: &mut Random) -> u64 {
        if let Some(delay) = self.fixed.get(&link) {
            return *delay;
        }

        let usual = random.between(100, self.settings.delay_ms * 1_000);
        if !random.chance(self.settings.outlier) {
            self.stats.long += u64::from(usual > LONG_DELAY);
            return usual;
        }

        self.stats.outlier += 1;
        (usual * random.between(2, 100)).min(OUTLIER_MAX.max(usual))
    }

    // ---- in both modes ----

    fn next_random(&mut self, link: (Endpoint, Endpoint)) -> Random {
        let count = self.counts.entry(link).or_default();
        *count += 1;
        Random::from_seeds(&[self.seed, link.0.into(), link.1.into(), *count])
    }

    fn is_fault_free(&self, (from, to): (Endpoint, Endpoint)) -> bool {
        self.fault_free.contains(&from) || self.fault_free.contains(&to)
    }
}

/// Returns the endpoints of a link with the lower one first, and the position of the sender among them.
fn ends_of((from, to): (Endpoint, Endpoint)) -> ((Endpoint, Endpoint), usize) {
    ((from.min(to), from.max(to)), usize::from(from > to))
}

/// Returns whether a message can arrive twice.
///
/// A client concludes that an update had no effect when it has as many refusals as it made attempts. So it
/// relies on its connections to deliver each update and each refusal at most once. Replicas still get
/// duplicates of updates, because clients retry them.
fn may_duplicate(codec: &Codec, bytes: &[u8]) -> bool {
    codec.decode(bytes).is_ok_and(|(_, packet)| {
        !matches!(
            packet,
            Packet::Message(Message::Update(_) | Message::Refused { .. })
                | Packet::OtherVersion { .. }
        )
    })
}

/// Truncates a message, extends it, overwrites its end, or flips some of its bits.
fn corrupt(random: &mut Random, mut bytes: Vec<u8>) -> Vec<u8> {
    match random.below(4) {
        0 => bytes.truncate(random.below(bytes.len() as u64) as usize),
        1 => bytes.extend((0..random.between(1, 2_400)).map(|i| i as u8)),
        2 => {
            let from = random.below(bytes.len() as u64) as usize;
            bytes[from..].fill(0xff);
        }
        _ => {
            for _ in 0..random.between(1, 4) {
                let at = random.below(bytes.len() as u64) as usize;
                bytes[at] ^= 1 << random.below(8);
            }
        }
    }
    bytes
}
