//! The event loop of a run with leases, and its faults.

use super::{
    clients::Client,
    oracle::{Oracle, texts},
    process::{Process, address_of},
};
use crate::{
    network::{Endpoint, Network},
    outcome::Counts,
    plan::Settings,
    random::Random,
    run::CONVERGE_WITHIN_MS,
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    protocol::{Replica, ServiceTable},
    wire::Codec,
};
use chinwag_proto::{ClientId, Phase, ReplicaId, Rules};
use chinwag_services::Store;
use std::{collections::BTreeMap, path::PathBuf};

/// More events in one run mean a loop in which the time hardly advances.
const EVENTS_MAX: u64 = 3_000_000;

/// The longest pause between two random faults, in milliseconds.
const FAULT_INTERVAL_MS_MAX: u64 = 5_000;

/// How long the end of a run waits for a needless tick, in milliseconds.
const SILENCE_MS: u64 = 10_000;

/// A fault of one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outage {
    /// The replica loses power, and starts again afterwards.
    PowerLoss,
    /// The process takes no step, but its clock runs and its messages wait.
    Pause,
    /// The replica exchanges messages only with clients.
    Isolation,
}

/// A future event.
pub(super) enum Scheduled {
    Message { from: Endpoint, to: Endpoint, bytes: Vec<u8> },
    Step(usize),
    Start(usize),
    Client(usize),
    RandomFault,
}

/// The state of a run with leases.
pub struct World {
    /// The first violated property. The run ends with it.
    pub violation: Option<String>,
    /// The events as text, if the caller wants them.
    pub story: Option<Vec<String>>,
    pub(super) settings: Settings,
    /// The true time: microseconds since the start.
    pub(super) now: u64,
    pub(super) network: Network,
    pub(super) codec: Codec,
    pub(super) random: Random,
    pub(super) clients: Vec<Client>,
    pub(super) oracle: Oracle,
    pub(super) counts: Counts,
    pub(super) digest: u64,
    processes: Vec<Process>,
    config: Config,
    rules: &'static Rules,
    queue: BTreeMap<(u64, u64), Scheduled>,
    next: u64,
}

impl World {
    /// Starts the replicas. The clients stay idle until they get a request.
    pub fn new(seed: u64, settings: Settings, rules: &'static Rules, logs_events: bool) -> Self {
        let config = shared_config(&settings);
        let mut world = Self {
            violation: None,
            story: logs_events.then(Vec::new),
            settings,
            now: 0,
            network: Network::new(seed, settings),
            codec: config.codec(ServiceTable::of::<Store>()).with_types(),
            random: Random::of(&[seed, 0x71c5]),
            clients: (0..settings.clients).map(|id| Client::new(ClientId(id))).collect(),
            oracle: Oracle::default(),
            counts: Counts::default(),
            digest: 0xcbf2_9ce4_8422_2325,
            processes: (0..settings.replicas).map(|_| Process::default()).collect(),
            config,
            rules,
            queue: BTreeMap::new(),
            next: 0,
        };
        for index in 0..world.processes.len() {
            world.start(index);
        }
        // The members need each other for their first start.
        let is_ready = |one: &Process| one.host.as_ref().is_some_and(|h| !h.status().recovering);
        while !world.processes.iter().all(is_ready) && world.violation.is_none() {
            world.pass(100);
        }
        world
    }

    /// Returns the true time since the start, in milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now / 1_000
    }

    /// Returns the running replica that leads the newest view.
    pub fn leader(&self) -> Option<usize> {
        let view = |index: &usize| {
            let state = self.processes[*index].host.as_ref()?.state();
            let leads = matches!(state.sequencer.phase, Phase::Leader { .. });
            leads.then_some(state.replica.votes().view)
        };
        (0..self.processes.len()).filter(|index| view(index).is_some()).max_by_key(view)
    }

    /// Returns the texts of a key at each running replica.
    pub fn texts(&self, key: &str) -> Vec<Vec<String>> {
        self.replicas().map(|replica| texts(replica.value().get::<Store>(), key)).collect()
    }

    /// Returns the number of ordered updates so far, including ticks.
    pub fn positions(&self) -> u64 {
        self.replicas().map(|replica| replica.replica_ts().ordered()).max().unwrap_or(0)
    }

    /// Begins a fault of a replica, which lasts this number of milliseconds.
    pub fn disturb(&mut self, index: usize, outage: Outage, ms: u64) {
        self.log(|| format!("rm{index}: {outage:?} for {ms} ms"));
        let until = self.now + ms * 1_000;
        let process = &mut self.processes[index];
        match outage {
            Outage::PowerLoss => {
                process.lose_power(&mut self.random);
                self.count("power losses");
                self.at(until, Scheduled::Start(index));
            }
            Outage::Pause => {
                process.paused_until = until;
                process.due = None;
                self.count("pauses");
                self.schedule_step(index, until);
            }
            Outage::Isolation => {
                for peer in 0..self.settings.replicas as Endpoint {
                    self.network.cut((index as Endpoint, peer), until);
                    self.network.cut((peer, index as Endpoint), until);
                }
                self.count("isolations");
            }
        }
    }

    /// Lets this number of milliseconds pass.
    pub fn pass(&mut self, ms: u64) {
        let until = self.now + ms * 1_000;
        while self.next_event(until) {}
        self.now = self.now.max(until);
    }

    /// Processes events until a condition holds, for at most this number of milliseconds. Returns whether it
    /// holds.
    pub fn pass_until(&mut self, ms: u64, mut holds: impl FnMut(&Self) -> bool) -> bool {
        let until = self.now + ms * 1_000;
        while !holds(self) {
            if !self.next_event(until) {
                return false;
            }
        }
        true
    }

    /// Ends the faults and the random requests, and waits until all keys with a duration have expired.
    /// Returns how long this took, in milliseconds.
    pub fn finish(&mut self) -> Option<u64> {
        let since = self.now_ms();
        self.network.heal();
        for client in &mut self.clients {
            client.is_random = false;
        }
        let limit_ms = CONVERGE_WITHIN_MS + self.settings.lease_ms;
        while let Some(what) = self.unfinished()
            && self.violation.is_none()
        {
            if self.now_ms() > since + limit_ms {
                self.fail(format!("{what} (within {limit_ms} ms after the faults)"));
            }
            self.pass(100);
        }
        let healed_ms = self.now_ms() - since;
        // A tick can still be under way, and a late copy of a request changes nothing.
        self.pass(SILENCE_MS);
        let positions = self.positions();
        self.pass(SILENCE_MS);
        if self.positions() != positions {
            self.fail("a store without deadlines sends no ticks".into());
        }
        if let Some(what) = self.unfinished().or_else(|| self.oracle.judge_grants()) {
            self.fail(what);
        }
        self.violation.is_none().then_some(healed_ms)
    }

    /// Starts the random requests and faults.
    pub(super) fn plan_at_random(&mut self) {
        for index in 0..self.clients.len() {
            self.clients[index].is_random = true;
            self.wake_client_after(index, 0);
        }
        self.after(FAULT_INTERVAL_MS_MAX / 2, Scheduled::RandomFault);
    }

    pub(super) fn after(&mut self, ms: u64, event: Scheduled) {
        self.at(self.now + ms * 1_000, event);
    }

    pub(super) fn log(&mut self, what: impl FnOnce() -> String) {
        if let Some(story) = &mut self.story {
            story.push(format!("{:>9.3} ms  {}", self.now as f64 / 1_000.0, what()));
        }
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.leases.entry(what).or_default() += 1;
    }

    pub(super) fn fail(&mut self, what: String) {
        if self.violation.is_none() {
            self.log(|| format!("VIOLATED: {what}"));
            self.violation = Some(what);
        }
    }

    pub(super) fn send(&mut self, from: Endpoint, to: Endpoint, bytes: Vec<u8>) {
        for (at, bytes) in self.network.send(self.now, (from, to), &self.codec, bytes) {
            self.at(at, Scheduled::Message { from, to, bytes });
        }
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.processes.iter().filter_map(|one| Some(&one.host.as_ref()?.state().replica))
    }

    /// Returns the property that would be violated if the run ended now.
    fn unfinished(&self) -> Option<String> {
        let all: Vec<_> = self.replicas().collect();
        if all.len() < self.processes.len() || !self.clients.iter().all(Client::is_idle) {
            return Some("every request is eventually answered".into());
        }
        if all.iter().any(|one| one.value_ts() != all[0].value_ts()) {
            return Some("every update is eventually applied everywhere".into());
        }
        if all.iter().any(|one| one.value() != all[0].value()) {
            return Some("replicas with equal timestamps have equal values".into());
        }
        let key = self
            .oracle
            .timed_keys()
            .find(|key| !texts(all[0].value().get::<Store>(), key).is_empty())?;
        Some(format!("every deadline eventually passes: {key} remains"))
    }

    fn at(&mut self, moment: u64, event: Scheduled) {
        self.next += 1;
        self.queue.insert((moment, self.next), event);
    }

    fn next_event(&mut self, before: u64) -> bool {
        if self.violation.is_some() {
            return false;
        }
        let first = self.queue.first_entry().filter(|first| first.key().0 < before);
        let Some(first) = first else { return false };
        let ((at, _), event) = first.remove_entry();
        self.now = at;
        self.counts.events += 1;
        self.digest = (self.digest ^ at).wrapping_mul(0x0100_0000_01b3);
        if self.counts.events > EVENTS_MAX {
            self.fail("no messages circulate without a pause".into());
        }
        match event {
            Scheduled::Message { from, to, bytes } => self.arrive(from, to.into(), bytes),
            Scheduled::Step(index) => self.step(index),
            Scheduled::Start(index) => self.start(index),
            Scheduled::Client(index) => self.wake_client(index),
            Scheduled::RandomFault if self.network.is_healed => {}
            Scheduled::RandomFault => self.fault_at_random(),
        }
        true
    }

    /// Most faults hit the leader, because it measures the time.
    fn fault_at_random(&mut self) {
        let any = self.random.below(self.settings.replicas) as usize;
        let index = match self.leader() {
            Some(leader) if self.random.chance(700) => leader,
            _ => any,
        };
        let outage = self.random.pick(&[Outage::PowerLoss, Outage::Pause, Outage::Isolation]);
        let ms = self.random.pick(&[50, 700, 1_500, 4_000, 8_000]);
        self.disturb(index, outage, ms);
        let pause_ms = self.random.below(FAULT_INTERVAL_MS_MAX);
        self.after(pause_ms, Scheduled::RandomFault);
    }

    fn arrive(&mut self, from: Endpoint, to: usize, bytes: Vec<u8>) {
        if let Some(client) = to.checked_sub(self.processes.len()) {
            self.on_reply(client, &bytes);
        } else if self.processes[to].host.is_some() {
            self.processes[to].inbox.push_back((from, bytes));
            self.schedule_step(to, self.now);
        }
    }

    fn start(&mut self, index: usize) {
        let process = &mut self.processes[index];
        if process.host.is_some() {
            return;
        }
        match process.open(ReplicaId(index as u16), &self.config, self.rules, self.now) {
            Ok(()) => self.schedule_step(index, self.now),
            Err(error) => self.fail(format!("every replica starts: rm{index}: {error}")),
        }
    }

    fn schedule_step(&mut self, index: usize, at: u64) {
        let process = &mut self.processes[index];
        let at = at.max(process.paused_until);
        if process.due.is_none_or(|due| at < due) {
            process.due = Some(at);
            self.at(at, Scheduled::Step(index));
        }
    }

    fn step(&mut self, index: usize) {
        let now = self.now;
        let process = &mut self.processes[index];
        if process.due.take_if(|due| *due == now).is_none() {
            return;
        }
        let output = match process.step(now) {
            Some(Ok(output)) => output,
            Some(Err(error)) => {
                return self.fail(format!("no healthy replica stops: rm{index}: {error}"));
            }
            None => return,
        };
        self.counts.steps += 1;
        let wake_at = process.started_at + output.wake_at.as_micros() as u64;
        let wake_at = if process.inbox.is_empty() { wake_at } else { now };
        let replica = &process.host.as_ref().expect("the host has taken a step").state().replica;
        if let Some(what) = self.oracle.judge_replica(index, replica, now) {
            self.fail(format!("{what} at rm{index}"));
        }
        for (to, bytes) in output.messages {
            self.send(index as Endpoint, to.socket.port() - 1, bytes);
        }
        self.schedule_step(index, wake_at.max(now + 1));
    }
}

/// Returns the configuration of all replicas, apart from their numbers.
fn shared_config(settings: &Settings) -> Config {
    Config {
        readers: Vec::new(),
        cluster: "simulated".into(),
        service: "kv".into(),
        replicas: (0..settings.replicas as u16).map(|id| address_of(id).to_string()).collect(),
        group: None,
        key_file: None,
        value_bytes_max: None,
        joining_ack_replicas: None,
        joining_retention: None,
        congestion_control: None,
        replica: Some(ReplicaConfig::new(0, PathBuf::new())),
        client: Default::default(),
    }
}
