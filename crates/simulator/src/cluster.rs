//! Processes the events of a run in the order of virtual time: datagrams, steps of hosts, requests of
//! clients, and faults.

use crate::{
    disk::SimDisk,
    driver::Driver,
    fault::{Fault, Kind},
    judge::{Caller, HostStep, Judge, Moment, ReadBack},
    network::{Network, Place},
    node::{Common, INBOX_MAX, Node, Suspect},
    outcome::{Counts, End},
    plan::{Plan, Setting},
    random::Random,
    slips::{self, DiskSlip, HostSlip, Slip},
};
use chinwag::{
    ReplicaId,
    host::{BATCH_INPUTS_MAX, HostError, Input},
    protocol::{ClientId, Membership, Message, Sender},
    storage::{Durability, DurabilityLevel, StorageError},
    wire::{Codec, Packet},
};
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    path::Path,
    time::Duration,
};

pub mod clients;
pub mod faults;
pub mod judging;
pub mod power;
pub mod replacing;

/// A future event.
enum Scheduled {
    /// A datagram arrives at an address.
    Datagram { to: SocketAddr, from: SocketAddr, bytes: Vec<u8> },
    /// A replica handles the datagrams that have arrived, and checks its timers.
    Step(ReplicaId),
    /// A replica starts again.
    Start(ReplicaId),
    /// The fault with this index in the plan begins.
    Fault(usize),
    /// A fault ends.
    Over(ReplicaId, Kind),
    /// A client performs the errand with this index in the plan.
    Errand(usize),
    /// A process restarts with the configuration that contains the replacement.
    Changed(replacing::Starts),
    /// The session of a client checks its timers.
    Wake(u16),
}

/// The state of a run.
pub struct Cluster<J: Judge> {
    /// The description of the run.
    pub plan: Plan,
    /// The settings of all hosts.
    pub common: Common,
    /// Microseconds since the start.
    pub now: u64,
    queue: BTreeMap<(u64, u64), Scheduled>,
    next: u64,
    /// The replicas, by number.
    pub nodes: Vec<Node<J::Service>>,
    /// The links between replicas and clients.
    pub network: Network,
    callers: Vec<J::Caller>,
    clients: Vec<clients::Seat>,
    vanished: Vec<bool>,
    /// Clients outside of the plan, by address, and the datagrams that they have not taken yet.
    pub guests: BTreeMap<SocketAddr, VecDeque<(SocketAddr, Vec<u8>)>>,
    /// Whether a test has exchanged a disk itself. It then also judges which replicas stop.
    has_foreign_disk: bool,
    judge: J,
    dice: Random,
    /// A hash of all events.
    pub digest: u64,
    /// The numbers of events, by kind.
    pub counts: Counts,
    /// The number of datagrams in flight.
    pub under_way: u64,
    /// The end of the run, if it has been reached.
    pub end: Option<End>,
    /// The events as text, if the caller wants them.
    pub story: Option<Vec<String>>,
}

impl<J: Judge> Cluster<J> {
    /// Starts all replicas for the first time. They record their steps to this directory, if there is one.
    pub fn new(plan: &Plan, slip: Option<Slip>, tells: bool, record: Option<&Path>) -> Self {
        let Setting { replicas, writable, ack_replicas, batch, clients, fragment, .. } = plan.set;
        let membership =
            Membership::of(writable as u16).and_read_only((replicas - writable) as u16);
        let durability = match plan.level {
            DurabilityLevel::Fsync => Durability::Fsync,
            DurabilityLevel::Interval => Durability::Interval(Duration::from_millis(50)),
            DurabilityLevel::Os => Durability::Os,
        };
        let ack_replicas = ack_replicas as u16;
        let batch = batch as u32;
        let fragment = fragment as usize;
        let replaced = plan.replaced();
        let common =
            Common { membership, replaced, durability, ack_replicas, batch, fragment, slip };
        let judge = J::new(plan, &common);
        let clients: Vec<_> = (0..clients as u16).map(clients::Seat::new).collect();
        let caller = |(number, seat): (u16, &clients::Seat)| {
            judge.caller(number, Driver::new(seat.setup(plan, &common), &common))
        };
        let places = common.membership(true).places();
        let nodes = places.map(|id| Node::new(id, record.map(Path::to_owned)));
        let mut cluster = Self {
            common,
            now: 0,
            queue: BTreeMap::new(),
            next: 0,
            nodes: nodes.collect(),
            network: Network::new(plan.seed, plan.set),
            callers: (0..).zip(&clients).map(caller).collect(),
            vanished: vec![false; clients.len()],
            clients,
            guests: BTreeMap::new(),
            has_foreign_disk: false,
            judge,
            dice: Random::of(&[plan.seed, 0xd15c]),
            digest: 0xcbf2_9ce4_8422_2325,
            counts: Counts::default(),
            under_way: 0,
            end: None,
            story: tells.then(Vec::new),
            plan: plan.clone(),
        };
        cluster.begin();
        cluster
    }

    /// Completes all recordings, and counts the clients that still wait.
    pub fn finish(&mut self) {
        for node in &mut self.nodes {
            node.finish();
        }
        let in_vain = |c: &&J::Caller| !c.is_through() && self.judge.waits_in_vain(c);
        self.counts.in_vain = self.callers.iter().filter(in_vain).count() as u64;
    }

    fn begin(&mut self) {
        let slip = if let Some(Slip::Disk(slip)) = self.common.slip { Some(slip) } else { None };
        if let Some(newcomer) = self.nodes.get_mut(usize::from(self.common.membership.replicas)) {
            newcomer.absent = true;
        }
        for id in self.common.membership.members() {
            let disk = SimDisk { slip, ..SimDisk::default() };
            self.start(id, disk, Some(u64::from(id.0) + 1));
        }
        let times = self.plan.faults.iter().map(|fault| fault.at_ms).collect::<Vec<_>>();
        for (i, ms) in times.iter().enumerate() {
            self.at(ms * 1_000, Scheduled::Fault(i));
        }
        let times = self.plan.errands.iter().map(|errand| errand.at_ms).collect::<Vec<_>>();
        for (i, ms) in times.iter().enumerate() {
            self.at(ms * 1_000, Scheduled::Errand(i));
        }
    }

    fn at(&mut self, moment: u64, event: Scheduled) {
        self.next += 1;
        self.under_way += u64::from(matches!(event, Scheduled::Datagram { .. }));
        self.queue.insert((moment.max(self.now), self.next), event);
    }

    /// Processes the next event, if it is due before this time and the run has not ended. Returns whether it
    /// did.
    pub fn next(&mut self, before: u64) -> bool {
        if self.end.is_some() {
            return false;
        }
        let first = self.queue.first_key_value().map(|((at, _), _)| *at);
        if first.is_none_or(|at| at >= before) {
            self.now = self.now.max(before);
            return false;
        }
        let ((at, _), event) = self.queue.pop_first().expect("it was just looked at");
        self.now = at;
        self.counts.events += 1;
        self.mix(&at.to_le_bytes());
        match event {
            Scheduled::Datagram { to, from, bytes } => self.arrive(to, from, bytes),
            Scheduled::Step(id) => self.step(id),
            Scheduled::Start(id) => self.restart(id),
            Scheduled::Fault(number) => self.fault(self.plan.faults[number]),
            Scheduled::Over(id, kind) => self.over(id, kind),
            Scheduled::Errand(number) => self.errand(number),
            Scheduled::Changed(who) => self.changed(who),
            Scheduled::Wake(client) => self.wake(client),
        }
        true
    }

    fn mix(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.digest = (self.digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    fn tell(&mut self, what: impl FnOnce() -> String) {
        if let Some(story) = &mut self.story {
            story.push(format!("{:>9.3} ms  {}", self.now as f64 / 1_000.0, what()));
        }
    }

    /// Ends the run with a violated property.
    pub fn fail(&mut self, what: impl Into<String>) {
        let what = what.into();
        self.tell(|| format!("BROKEN: {what}"));
        self.end.get_or_insert(End::Broken(what));
    }

    /// Replicas come first, then the clients of the plan, then one place for all guests.
    fn place(&self, address: SocketAddr) -> Option<Place> {
        let nodes = self.nodes.iter().map(|node| node_address(node.id));
        let mut all = nodes.chain(self.clients.iter().map(|seat| seat.address));
        let guests = || self.guests.contains_key(&address).then_some(self.everyone());
        all.position(|one| one == address).map(|place| place as Place).or_else(guests)
    }

    /// The number of replicas and of clients of the plan.
    fn everyone(&self) -> Place {
        (self.nodes.len() + self.clients.len()) as Place
    }

    /// Returns the codec that can read this datagram: with a replacement, there is one from before it and one
    /// from after it.
    fn codec_of(&self, bytes: &[u8]) -> Codec {
        let after = self.common.codec(true);
        let is_after = self.common.replaced.is_none() || after.decode::<J::Service>(bytes).is_ok();
        if is_after { after } else { self.common.codec(false) }
    }

    /// Hands a datagram to the network.
    pub fn send(&mut self, from: SocketAddr, to: SocketAddr, mut bytes: Vec<u8>) {
        let codec = self.codec_of(&bytes);
        if let Some(Slip::Wire(slip)) = self.common.slip {
            let Some(changed) = slips::change::<J::Service>(slip, &codec, bytes) else { return };
            bytes = changed;
        }
        self.mix(&bytes);
        let (Some(source), Some(target)) = (self.place(from), self.place(to)) else { return };
        let link = (source, target);
        for (at, bytes) in self.network.send::<J::Service>(self.now, link, &codec, bytes) {
            self.at(at, Scheduled::Datagram { to, from, bytes });
        }
    }

    fn arrive(&mut self, to: SocketAddr, from: SocketAddr, bytes: Vec<u8>) {
        self.under_way -= 1;
        if let Some(inbox) = self.guests.get_mut(&to) {
            return inbox.push_back((from, bytes));
        }
        let Some(place) = self.place(to) else { return };
        if let Some(client) = place.checked_sub(self.nodes.len() as Place) {
            return self.arrive_at_client(client, &bytes);
        }
        let node = &mut self.nodes[usize::from(place)];
        if node.host.is_none() {
            return;
        }
        if node.inbox.len() >= INBOX_MAX {
            self.counts.overflown += 1;
            return;
        }
        node.inbox.push_back((from, bytes));
        self.due(ReplicaId(place), self.now);
    }

    /// Schedules a step of the host for this time, unless an earlier one is scheduled.
    fn due(&mut self, id: ReplicaId, at: u64) {
        let node = &mut self.nodes[id.index()];
        let at = at.max(node.idle_until).max(self.now);
        if node.due.is_none_or(|due| at < due) {
            node.due = Some(at);
            self.at(at, Scheduled::Step(id));
        }
    }

    /// Does one round of `server::serve`: handles the waiting datagrams, checks the timers, and commits once.
    fn step(&mut self, id: ReplicaId) {
        let now = self.now;
        let node = &mut self.nodes[id.index()];
        if node.due != Some(now) || node.host.is_none() {
            return;
        }
        node.due = None;
        if now < node.idle_until {
            return self.due(id, now);
        }
        let (cost, until) = node.slow;
        if now < until {
            node.idle_until = now + cost * 1_000;
        }
        let time = node.time(now);
        let suspect = node.suspect.is_some();
        let Some(host) = node.host.as_mut() else { return };
        let mut inputs = Vec::new();
        // The datagram that completes a copy gets a step of its own, because the judge must see the copied
        // state.
        let most = if node.waits { 1 } else { BATCH_INPUTS_MAX };
        while inputs.len() < most
            && let Some(input) = node.inbox.pop_front()
        {
            inputs.push(input);
        }
        let more = !node.inbox.is_empty();
        let slip = self.common.slip;
        let codec = self.common.codec(node.knows);
        let mut handle = || {
            for (from, bytes) in &inputs {
                if !is_ignored::<J::Service>(slip, &codec, bytes)? {
                    host.take(time, Input::Datagram { from: *from, bytes })?;
                }
            }
            if !matches!(slip, Some(Slip::Host(HostSlip::NoTimers))) {
                host.take(time, Input::Tick)?;
            }
            host.commit(time)
        };
        let done = handle();
        self.counts.steps += 1;
        self.counts.batched += u64::from(inputs.len() > 1);
        if self.nodes[id.index()].got_copy() {
            self.has_copy(id);
        }
        let unreadable = self.note(id, done.is_err());
        self.counts.unreadable += unreadable;
        match done {
            Ok(mut output) => {
                if matches!(slip, Some(Slip::Host(HostSlip::FirstDatagramOnly))) {
                    output.datagrams.truncate(1);
                }
                for (to, bytes) in output.datagrams {
                    if !suspect || self.is_harmless(id, &bytes) {
                        self.send(node_address(id), to, bytes);
                    }
                }
                let wake = self.nodes[id.index()].moment(now, output.wake_at);
                // If a tick asks to be called again at the same time, the run would never advance. So the
                // next one is later.
                self.due(id, if more { now } else { wake.max(now + 1) });
                if suspect {
                    self.must_not_record(id);
                } else {
                    self.look(Moment::Any);
                }
            }
            Err(error) => self.stopped(id, &error),
        }
    }

    /// Returns whether a replica that has lost state may send this datagram. Its peers must not receive the
    /// updates that it accepts before it detects the loss, because its right disk will not contain them.
    fn is_harmless(&self, id: ReplicaId, bytes: &[u8]) -> bool {
        let read = self.common.codec(self.nodes[id.index()].knows).decode::<J::Service>(bytes);
        let says = |packet: &_| matches!(packet, Packet::Joining { .. } | Packet::Known { .. });
        read.is_ok_and(|(_, packet)| says(&packet))
    }

    fn must_not_record(&mut self, id: ReplicaId) {
        let written = self.nodes[id.index()].written.take();
        let own = written.iter().flatten().any(|change| match change {
            chinwag::protocol::Change::Log { records, .. } => {
                records.iter().any(|r| r.origin == id)
            }
            _ => false,
        });
        if own {
            self.fail("a replica that lost state takes no update");
        }
    }
}

/// Returns the address of a replica.
pub fn node_address(id: ReplicaId) -> SocketAddr {
    ([10, 0, 0, 1], 4_000 + id.0).into()
}

/// Returns whether a seeded bug makes the host ignore this datagram.
fn is_ignored<S: chinwag::Service>(
    slip: Option<Slip>,
    codec: &Codec,
    bytes: &[u8],
) -> Result<bool, HostError> {
    let Some(Slip::Host(slip)) = slip else { return Ok(false) };
    match (slip, codec.decode::<S>(bytes)) {
        (HostSlip::IgnoresKnown, Ok((_, Packet::Known { .. }))) => Ok(true),
        (HostSlip::StopsAtGarbage, Err(_)) => {
            Err(HostError::Unreadable { what: "datagram", why: "it is garbage".into() })
        }
        _ => Ok(false),
    }
}
