//! The fate of a message in flight. Each link has its own random numbers, which depend on the number of its
//! messages.

use crate::{plan::Settings, random::Random};
use chinwag::{
    Service,
    protocol::Message,
    wire::{Codec, Packet},
};
use std::collections::{BTreeMap, BTreeSet};

/// A sender or receiver: replicas first, then clients.
pub type Endpoint = u16;

/// The longest transit of a message after the end of all faults, in milliseconds.
const HEALED_DELAY_MS: u64 = 10;

/// An outlier takes at most this long, in microseconds, unless ordinary messages take longer.
const OUTLIER_MAX: u64 = 10_000_000;

/// The number of messages, by their fate.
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
    /// Changed messages that could still be decoded. They were dropped, as the checksum of UDP would do.
    pub checksum: u64,
    /// Took up to a hundred times as long as others.
    pub outlier: u64,
    /// Took more than half a second without being an outlier.
    pub long: u64,
}

/// The links between all replicas and clients.
#[derive(Debug)]
pub struct Network {
    seed: u64,
    /// The delays and the probabilities of faults.
    pub settings: Settings,
    counts: BTreeMap<(Endpoint, Endpoint), u64>,
    cut: BTreeMap<(Endpoint, Endpoint), u64>,
    clogged: BTreeMap<(Endpoint, Endpoint), u64>,
    severed: BTreeSet<(Endpoint, Endpoint)>,
    /// The exact delay of some links, in microseconds. Other links have random delays.
    pub fixed: BTreeMap<(Endpoint, Endpoint), u64>,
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
            fault_free: Vec::new(),
            is_healed: false,
            stats: NetworkStats::default(),
        }
    }

    /// Drops all messages on this link until the given time.
    pub fn cut(&mut self, link: (Endpoint, Endpoint), until: u64) {
        let known = self.cut.entry(link).or_default();
        *known = until.max(*known);
    }

    /// Delays all messages on this link until the given time.
    pub fn clog(&mut self, link: (Endpoint, Endpoint), until: u64) {
        let known = self.clogged.entry(link).or_default();
        *known = until.max(*known);
    }

    /// Drops all messages in both directions until [`Network::join`].
    pub fn sever(&mut self, (a, b): (Endpoint, Endpoint)) {
        self.severed.extend([(a, b), (b, a)]);
    }

    /// Repairs all links except severed ones.
    pub fn heal(&mut self) {
        self.is_healed = true;
        self.cut.clear();
        self.clogged.clear();
    }

    /// Repairs the severed links. Returns whether there were any.
    pub fn join(&mut self) -> bool {
        !std::mem::take(&mut self.severed).is_empty()
    }

    /// Returns whether a link is severed.
    pub fn is_severed(&self) -> bool {
        !self.severed.is_empty()
    }

    /// Returns the arrival times and contents of the copies, if any arrive. Times are in microseconds.
    pub fn send<S: Service>(
        &mut self,
        now: u64,
        link: (Endpoint, Endpoint),
        codec: &Codec,
        bytes: Vec<u8>,
    ) -> Vec<(u64, Vec<u8>)> {
        let count = self.counts.entry(link).or_default();
        *count += 1;
        let mut random = Random::of(&[self.seed, link.0.into(), link.1.into(), *count]);
        self.stats.sent += 1;
        let fault_free = [link.0, link.1].iter().any(|place| self.fault_free.contains(place));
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
        let free = self.clogged.get(&link).copied().unwrap_or_default().max(now);
        self.stats.clogged += u64::from(free > now);
        let mut arrivals = Vec::new();
        if random.chance(self.settings.duplicate) && may_duplicate::<S>(codec, &bytes) {
            self.stats.duplicate += 1;
            arrivals.push((free + self.delay(link, &mut random), bytes.clone()));
        }
        if random.chance(self.settings.late) {
            self.stats.late += 1;
            let after = random.between(self.settings.late_ms / 4, self.settings.late_ms) * 1_000;
            arrivals.push((free + after, bytes.clone()));
            if !may_duplicate::<S>(codec, &bytes) {
                return arrivals;
            }
        }
        let at = free + self.delay(link, &mut random);
        if random.chance(self.settings.corrupt) {
            self.stats.corrupt += 1;
            let changed = corrupt(&mut random, bytes);
            // The protocol relies on the checksum of UDP, so changed messages that can still be decoded
            // are dropped here.
            match codec.decode::<S>(&changed) {
                Ok(_) => self.stats.checksum += 1,
                Err(_) => arrivals.push((at, changed)),
            }
        } else {
            arrivals.push((at, bytes));
        }
        arrivals
    }

    fn delay(&mut self, link: (Endpoint, Endpoint), random: &mut Random) -> u64 {
        if let Some(delay) = self.fixed.get(&link) {
            return *delay;
        }
        let usual = random.between(100, self.settings.delay_ms * 1_000);
        if !random.chance(self.settings.outlier) {
            self.stats.long += u64::from(usual > 500_000);
            return usual;
        }
        self.stats.outlier += 1;
        (usual * random.between(2, 100)).min(OUTLIER_MAX.max(usual))
    }
}

/// Returns whether a message can arrive twice.
///
/// A client counts the refusals of an update to know that it has no effect. For this it relies on the secure
/// channel, which the simulator lacks, to deliver each update and each refusal at most once. Replicas still
/// get duplicates of updates, because clients repeat them.
fn may_duplicate<S: Service>(codec: &Codec, bytes: &[u8]) -> bool {
    codec.decode::<S>(bytes).is_ok_and(|(_, packet)| {
        !matches!(
            packet,
            Packet::Message(Message::Update(_) | Message::Refused { .. })
                | Packet::OtherVersion { .. }
        )
    })
}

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
