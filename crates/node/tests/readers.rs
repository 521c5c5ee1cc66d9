//! Hosts in memory, on a virtual clock: readers follow three members.

use crate::common::hosts::{MS, address, codec, config, open, request, update};
use chinwag_node::{
    host::{
        Counters, DropReason, Host, HostConfig, Input, PROBE_MEMBERS_INTERVAL,
        READER_POLL_HELD_FOR, READERS_MAX, RECENT_BYTES_MAX, SOURCE_TIMEOUT,
    },
    storage::MemoryStorage,
    wire::{Pace, Packet, ReaderPoll},
};
use chinwag_proto::{
    ClusterSecret, Membership, ReaderProgress, ReplicaId, Sender, Service, Timestamp,
};
use chinwag_services::Counter;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{collections::BTreeMap, time::Duration};

const GROUP: Membership = Membership::of(3);
const MEMBERS: [u16; 3] = [0, 1, 2];

/// The node of the first reader, which polls rm0 first.
const READER: u16 = 3;

/// The memory for about four records.
const FEW_RECORDS_BYTES: usize = 1_400;

/// The time that each message takes.
const DELAY: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);

/// The hosts and the messages between them. Each node has a number, which determines its address.
struct Network {
    now: Duration,
    hosts: BTreeMap<u16, Host>,
    /// The sender, the receiver and the bytes of each message.
    travelling: Vec<(u16, u16, Vec<u8>)>,
    /// The senders and receivers whose messages wait.
    cut: Vec<(u16, u16)>,
    /// Whether the chunks of copies wait.
    holds_chunks: bool,
    /// How many messages of each hundred are lost, and how many are late or repeated.
    faults_percent: u32,
    random: Xoshiro256PlusPlus,
    recent_bytes_max: usize,
    secret: u8,
    updates: u64,
    /// How many complete copies were sent to readers.
    copies: usize,
    messages: usize,
}

impl Network {
    /// Starts the members and one reader, and waits until that has its copy.
    fn new(recent_bytes_max: usize, seed: u64) -> Self {
        let mut network = Self {
            now: Duration::ZERO,
            hosts: BTreeMap::new(),
            travelling: Vec::new(),
            cut: Vec::new(),
            holds_chunks: false,
            faults_percent: 0,
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
            recent_bytes_max,
            secret: 1,
            updates: 0,
            copies: 0,
            messages: 0,
        };
        network.found();
        network.start(READER, MemoryStorage::default());
        network.wait_for(READER, 0);
        network
    }

    fn found(&mut self) {
        for id in MEMBERS {
            self.start(id, MemoryStorage::default());
        }
        self.run(2 * SECOND);
    }

    fn start(&mut self, node: u16, storage: MemoryStorage) {
        let config = HostConfig {
            grace: SECOND / 10,
            process_id: self.random.random(),
            proposed_secret: Some(ClusterSecret::new([self.secret; 24])),
            recent_bytes_max: self.recent_bytes_max,
            ..config(if node < READER { node } else { ReplicaId::READER.0 }, GROUP)
        };
        self.hosts.insert(node, open(config, storage, self.now));
    }

    fn stop(&mut self, node: u16) -> MemoryStorage {
        self.hosts.remove(&node).unwrap().into_storage()
    }

    fn step(&mut self) {
        self.now += DELAY;
        for (from, to, bytes) in std::mem::take(&mut self.travelling) {
            let is_held = self.holds_chunks && is_chunk(&bytes);
            let mut is_faulty = || self.random.random_range(0..100) < self.faults_percent;
            if is_held || is_faulty() {
                self.travelling.push((from, to, bytes.clone()));
            }
            if let Some(host) = self.hosts.get_mut(&to)
                && !(is_held || is_faulty() || self.cut.contains(&(from, to)))
            {
                let input = Input::Message { from: address(from).into(), bytes: &bytes };
                host.handle_input(self.now, input).unwrap();
            }
        }
        for (from, host) in &mut self.hosts {
            for (to, bytes) in host.handle(self.now, Input::Tick).unwrap().messages {
                self.copies += usize::from(is_chunk(&bytes));
                self.messages += 1;
                self.travelling.push((*from, to.socket.port() - address(0).port(), bytes));
            }
        }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.step();
        }
    }

    /// Runs until the node shows this value. Returns how long that took.
    fn wait_for(&mut self, node: u16, value: i64) -> Duration {
        let start = self.now;
        while self.hosts[&node].awaits_data() || self.value(node) != value {
            assert!(self.now - start < 120 * SECOND, "{} instead of {value}", self.value(node));
            self.step();
        }
        self.now - start
    }

    fn value(&self, node: u16) -> i64 {
        self.hosts[&node].state().replica.value().get::<Counter>().answer(&()).try_into().unwrap()
    }

    /// Gives the same update to each of these nodes. It depends on all that the first one shows.
    fn add(&mut self, nodes: &[u16], amount: i64) {
        self.updates += 1;
        let prev: Timestamp = self.hosts[&nodes[0]].state().replica.value_ts().clone();
        let bytes = update(GROUP, request(self.updates), prev, amount);
        for node in nodes {
            let input = Input::Message { from: address(9_000).into(), bytes: &bytes };
            self.hosts.get_mut(node).unwrap().handle_input(self.now, input).unwrap();
        }
    }

    /// Adds 1 at a member, this many times, and waits until all members have discarded the records.
    fn count(&mut self, member: u16, times: usize) {
        for _ in 0..times {
            self.add(&[member], 1);
            self.step();
        }
        self.run(3 * SECOND);
        assert!(MEMBERS.iter().all(|id| self.hosts[id].status().log == 0));
    }
}

fn is_chunk(bytes: &[u8]) -> bool {
    matches!(codec(GROUP).decode(bytes).unwrap().1, Packet::SnapshotChunk(_))
}

/// Statement 47 of `docs/protocol.md`.
#[test]
fn reader_needs_one_copy_and_then_only_records() {
    let mut network = Network::new(RECENT_BYTES_MAX, 0);
    for member in MEMBERS {
        network.count(member, 50);
    }
    assert_eq!((network.value(READER), network.copies), (150, 1));
    let status = network.hosts[&READER].status();
    assert_eq!((status.log, status.recovering), (0, false));
}

/// Statement 47 of `docs/protocol.md`: the rejection of an update.
#[test]
fn reader_refuses_updates() {
    let mut network = Network::new(RECENT_BYTES_MAX, 0);
    network.add(&[READER], 1);
    network.run(SECOND);
    assert!(network.hosts.keys().all(|node| network.value(*node) == 0));
}

#[test]
fn returning_reader_takes_a_copy_only_if_no_member_has_the_records() {
    for (recent_bytes_max, copies) in [(RECENT_BYTES_MAX, 1), (FEW_RECORDS_BYTES, 2)] {
        let mut network = Network::new(recent_bytes_max, 0);
        network.count(0, 1);
        let storage = network.stop(READER);
        network.count(1, 20);

        network.start(READER, storage);
        assert_eq!(network.value(READER), 1);
        network.wait_for(READER, 21);

        assert_eq!(network.copies, copies);
    }
}

#[test]
fn member_frees_its_latest_records_when_its_readers_have_left() {
    let mut network = Network::new(RECENT_BYTES_MAX, 0);
    let storage = network.stop(READER);
    network.count(1, 20);
    network.run(65 * SECOND);
    network.start(READER, storage);
    network.wait_for(READER, 20);
    assert_eq!(network.copies, 2);
}

#[test]
fn reader_prefers_the_records_of_another_member_to_a_copy() {
    let mut network = Network::new(RECENT_BYTES_MAX, 0);
    let of_reader = network.stop(READER);
    network.count(1, 20);
    let of_source = network.stop(0);
    network.start(0, of_source);
    network.run(SECOND);

    network.start(READER, of_reader);
    network.wait_for(READER, 20);

    assert_eq!(network.copies, 1);
}

#[test]
fn reader_leaves_a_silent_member_and_returns_to_it() {
    let mut network = Network::new(RECENT_BYTES_MAX, 0);
    let storage = network.stop(0);
    network.add(&[1], 1);
    assert!(network.wait_for(READER, 1) <= READER_POLL_HELD_FOR + SOURCE_TIMEOUT + 20 * DELAY);

    network.start(0, storage);
    network.run(3 * PROBE_MEMBERS_INTERVAL);
    network.cut = vec![(1, READER), (2, READER)];
    network.add(&[0], 1);

    assert!(network.wait_for(READER, 2) < SECOND / 2);
    assert_eq!(network.copies, 1);
}

#[test]
fn reader_leaves_a_member_that_is_cut_off_from_the_others() {
    let mut network = Network::new(RECENT_BYTES_MAX, 0);
    network.cut = vec![(1, 0), (2, 0)];
    network.add(&[2], 1);
    assert!(network.wait_for(READER, 1) <= 2 * PROBE_MEMBERS_INTERVAL + SECOND);
}

/// At its arrival, the copy lacks more records than the member keeps.
#[test]
fn slow_copy_is_not_repeated() {
    let mut network = Network::new(20 * FEW_RECORDS_BYTES, 0);
    network.stop(READER);
    network.holds_chunks = true;
    network.start(READER, MemoryStorage::default());
    network.run(SECOND / 10);
    network.count(0, 200);
    let sent = network.copies;

    network.holds_chunks = false;
    network.wait_for(READER, 200);

    assert_eq!(network.copies, sent);
}

/// The new cluster has as many updates as the reader, so their timestamps are equal.
#[test]
fn reader_takes_a_copy_of_a_cluster_that_was_created_again() {
    for secret in [1, 2] {
        let mut network = Network::new(RECENT_BYTES_MAX, 0);
        network.count(0, 1);
        let storage = network.stop(READER);
        network.secret = secret;
        network.travelling.clear();
        network.found();
        network.add(&[0], 7);

        network.start(READER, storage);

        network.wait_for(READER, 7);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn idle_readers_cause_little_traffic() {
    const READERS: u16 = 100;
    let mut network = Network::new(RECENT_BYTES_MAX, 0);
    for node in READER + 1..READER + READERS {
        network.start(node, MemoryStorage::default());
    }
    network.add(&[0], 1);
    for node in READER..READER + READERS {
        network.wait_for(node, 1);
    }
    network.run(3 * SECOND);

    network.messages = 0;
    network.run(10 * SECOND);

    assert!(network.messages / 10 <= 2 * network.hosts.len(), "{}", network.messages);
}

#[test]
fn member_holds_a_limited_number_of_polls() {
    let mut network = Network::new(RECENT_BYTES_MAX, 0);
    let progress = ReaderProgress { replica_ts: GROUP.zero(), discarded: GROUP.zero(), epoch: 0 };
    let poll = Packet::ReaderPoll(ReaderPoll { progress, pace: Pace::Round });
    let bytes = codec(GROUP).encode(Sender::Replica(ReplicaId::READER), &poll).unwrap();
    let member = network.hosts.get_mut(&1).unwrap();

    for node in (100..).take(READERS_MAX + 5).chain([100]) {
        let input = Input::Message { from: address(node).into(), bytes: &bytes };
        member.handle_input(network.now + MS, input).unwrap();
    }

    assert_eq!(member.observer::<Counters>().dropped[&DropReason::Overloaded], 5);
}

/// Update number k adds 4 to the power k, so a value shows which updates were applied, and how often.
#[test]
fn readers_stay_causal_and_converge_under_random_faults() {
    const UPDATES: usize = 30;
    let readers = [READER, READER + 1];
    for seed in 0..24 {
        let mut network = Network::new(FEW_RECORDS_BYTES * (seed as usize % 3), seed);
        network.start(readers[1], MemoryStorage::default());
        network.faults_percent = 10;
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut dependencies = Vec::new();
        while dependencies.len() < UPDATES {
            let member = random.random_range(0..3);
            let node = random.random_range(0..5);
            match random.random_range(0..100) {
                0..15 if !network.hosts[&member].status().recovering => {
                    let shown = network.value(member);
                    network.add(&[member, node], 1 << (2 * dependencies.len()));
                    network.step();
                    dependencies.push(shown);
                }
                15 => {
                    let storage = network.stop(node);
                    let keeps_data = node < READER || random.random();
                    network
                        .start(node, if keeps_data { storage } else { MemoryStorage::default() });
                }
                16..19 => network.cut = vec![(member, node), (node, member), (0, READER)],
                19..21 => network.cut.clear(),
                _ => {}
            }
            for _ in 0..5 {
                network.step();
                for value in readers.map(|reader| network.value(reader)) {
                    let applied = |k: &usize| value >> (2 * k) & 1 == 1;
                    let applied = (0..dependencies.len()).filter(applied);
                    let closure = applied.fold(0, |all, k| all | 1 << (2 * k) | dependencies[k]);
                    assert_eq!(value, closure, "seed {seed}");
                }
            }
        }
        network.cut.clear();
        network.faults_percent = 0;
        network.run(8 * SECOND);
        for reader in readers {
            network.wait_for(reader, network.value(0));
        }
    }
}
