//! The event loop of a run with changes, and the lives of its processes.

use super::{
    Process, ProcessState, Tally,
    clients::Client,
    operator::{Action, Command},
    oracle::Oracle,
};
use crate::{
    disk::{SharedCell, SimDisk},
    network::{Endpoint, Network},
    outcome::Counts,
    plan::Settings,
    random::Random,
};
use chinwag_node::{
    config::{Config, MissingDependencies, ReplicaConfig},
    host::{HostError, PROBE_TIMEOUT},
    protocol::{Message, ServiceTable},
    wire::{Codec, Packet},
};
use chinwag_proto::{Group, MemberName, ReplicaId, Rules};
use std::{collections::BTreeMap, net::SocketAddr, num::NonZeroU64, path::PathBuf};

/// More events in one run mean a loop in which the time hardly advances.
const EVENTS_MAX: u64 = 3_000_000;

/// The first endpoints of clients and of commands. Those of processes come before.
pub(super) const CLIENTS: Endpoint = 10_000;
pub(super) const COMMANDS: Endpoint = 20_000;

/// A future event.
pub(super) enum Scheduled {
    Message { from: SocketAddr, to: SocketAddr, bytes: Vec<u8> },
    Step(usize),
    Start(usize),
    Client(usize),
    Command(usize),
    Action(Action),
    RandomChange,
    RandomFault,
    RandomAbsence,
    DiskHasRoom(usize),
}

/// The state of a run with changes.
pub struct World {
    /// All processes so far. The founding members come first.
    pub processes: Vec<Process>,
    /// The first violated property. The run ends with it.
    pub violation: Option<String>,
    /// The events as text, if the caller wants them.
    pub story: Option<Vec<String>>,
    pub(super) settings: Settings,
    /// Microseconds since the start.
    pub(super) now: u64,
    pub(super) network: Network,
    pub(super) codec: Codec,
    pub(super) random: Random,
    pub(super) clients: Vec<Client>,
    /// The encoded updates so far, which can arrive again at any time.
    pub(super) sent_updates: Vec<Vec<u8>>,
    pub(super) commands: Vec<Command>,
    pub(super) oracle: Oracle,
    pub(super) counts: Counts,
    pub(super) digest: u64,
    /// The end of the faults, once it has come.
    pub(super) healed_at: Option<u64>,
    /// The latest time at which a message arrives, of those sent so far.
    pub(super) last_arrival: u64,
    /// Whether any gossip is a violation.
    pub(super) expects_silence: bool,
    config: Config,
    rules: &'static Rules,
    queue: BTreeMap<(u64, u64), Scheduled>,
    next: u64,
}

impl World {
    /// Starts the founding members and the clients.
    pub fn new(seed: u64, settings: Settings, rules: &'static Rules, logs_events: bool) -> Self {
        let config = shared_config(&settings);
        let mut world = Self {
            processes: Vec::new(),
            violation: None,
            story: logs_events.then(Vec::new),
            settings,
            now: 0,
            network: Network::new(seed, settings),
            codec: config.codec(ServiceTable::of::<Tally>()).with_types(),
            random: Random::of(&[seed, 0x3011]),
            clients: Vec::new(),
            sent_updates: Vec::new(),
            commands: Vec::new(),
            oracle: Oracle::new(Group::founding(config.membership(), &config.replicas)),
            counts: Counts::default(),
            digest: 0xcbf2_9ce4_8422_2325,
            healed_at: None,
            last_arrival: 0,
            expects_silence: false,
            config,
            rules,
            queue: BTreeMap::new(),
            next: 0,
        };
        for id in world.config.membership().members() {
            let index = world.add_process(None);
            world.processes[index].name = Some(MemberName { id, generation: 0 });
        }
        world.start_clients();
        // The members need each other for their first start.
        while world.processes.iter().any(|p| p.host.as_ref().is_none_or(|h| h.status().recovering))
            && world.violation.is_none()
        {
            world.pass(100);
        }
        world
    }

    /// Returns the newest group that any replica has entered.
    pub fn group(&self) -> &Group {
        self.oracle.group()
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
            Scheduled::Message { from, to, bytes } => self.arrive(from, to, bytes),
            Scheduled::Step(index) => self.step(index),
            Scheduled::Start(index) => self.start(index),
            Scheduled::Client(index) => self.wake_client(index),
            Scheduled::Command(index) => self.repeat_command(index),
            Scheduled::Action(_)
            | Scheduled::RandomChange
            | Scheduled::RandomFault
            | Scheduled::RandomAbsence
                if self.healed_at.is_some() => {}
            Scheduled::Action(action) => self.act(action),
            Scheduled::RandomChange => self.change_at_random(),
            Scheduled::RandomFault => self.fault_at_random(),
            Scheduled::RandomAbsence => self.absence_at_random(),
            Scheduled::DiskHasRoom(index) => self.processes[index].disk().disk.space = None,
        }
        true
    }

    pub(super) fn after(&mut self, ms: u64, event: Scheduled) {
        self.at(self.now + ms * 1_000, event);
    }

    fn at(&mut self, moment: u64, event: Scheduled) {
        self.next += 1;
        self.queue.insert((moment, self.next), event);
    }

    pub(super) fn log(&mut self, what: impl FnOnce() -> String) {
        if let Some(story) = &mut self.story {
            story.push(format!("{:>9.3} ms  {}", self.now as f64 / 1_000.0, what()));
        }
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.counts.changes.entry(what).or_default() += 1;
    }

    pub(super) fn fail(&mut self, what: String) {
        if self.violation.is_some() {
            return;
        }
        for index in 0..self.processes.len() {
            let Process { host: Some(host), name, .. } = &self.processes[index] else { continue };
            let state = host.state();
            let replica = &state.replica;
            let line = format!(
                "p{index} is {name:?} in {}: received {:?}, applied {:?}, discarded {:?}, {} records, {} \
                 blocked, table {:?}, epochs {:?}, {:?}, {:?}, leave {:?}, {:?}, conflicts {:?}",
                host.group(),
                replica.replica_ts(),
                replica.value_ts(),
                replica.discarded(),
                replica.log_len(),
                replica.pending_count(),
                state.causal.timestamp_table,
                state.epoch_by_peer,
                replica.votes(),
                state.sequencer,
                replica.leave(),
                host.status().readiness(),
                host.status().conflicts,
            );
            self.log(|| line);
        }
        self.log(|| format!("VIOLATED: {what}"));
        self.violation = Some(what);
    }

    // ---- the network ----

    pub(super) fn send(&mut self, from: SocketAddr, to: SocketAddr, bytes: Vec<u8>) {
        if self.expects_silence
            && let Ok((_, Packet::Message(Message::Gossip(gossip)))) = self.codec.decode(&bytes)
        {
            self.fail(format!("gossip ends: {from} sends {gossip:?} to {to}"));
        }
        let is_isolated = |address| {
            self.listener(address).map(|index| self.now < self.processes[index].isolated_until)
        };
        if let (Some(a), Some(b)) = (is_isolated(from), is_isolated(to))
            && (a || b)
        {
            self.network.stats.cut += 1;
            return;
        }
        let link = (from.port() - 1, to.port() - 1);
        for (at, bytes) in self.network.send(self.now, link, &self.codec, bytes) {
            self.last_arrival = self.last_arrival.max(at);
            self.at(at, Scheduled::Message { from, to, bytes });
        }
    }

    /// Returns the running process with this address.
    pub(super) fn listener(&self, address: SocketAddr) -> Option<usize> {
        self.processes.iter().position(|one| one.address == address && one.host.is_some())
    }

    fn arrive(&mut self, from: SocketAddr, to: SocketAddr, bytes: Vec<u8>) {
        let endpoint = to.port() - 1;
        if let Some(command) = endpoint.checked_sub(COMMANDS) {
            self.on_reply_to_command(command.into(), &bytes);
        } else if let Some(client) = endpoint.checked_sub(CLIENTS) {
            self.on_reply_to_client(client.into(), from, &bytes);
        } else if let Some(index) = self.listener(to) {
            self.processes[index].inbox.push_back((from, bytes));
            self.schedule_step(index, self.now);
        }
    }

    // ---- processes ----

    /// Adds a reader with an empty disk, at a new address or at this one.
    pub(super) fn add_process(&mut self, address: Option<SocketAddr>) -> usize {
        let index = self.processes.len();
        let address = address.unwrap_or(address_of(index as Endpoint));
        self.processes.push(Process::new(address, index as u32 + 1));
        self.after(0, Scheduled::Start(index));
        index
    }

    /// Returns the running processes with the data directory of a present or former member.
    pub(super) fn running_members(&self) -> Vec<usize> {
        let runs = |process: &Process| process.host.is_some() && process.name.is_some();
        (0..self.processes.len()).filter(|index| runs(&self.processes[*index])).collect()
    }

    /// Returns a running process with the data directory of a present member, and the group that it knows.
    pub(super) fn ask_any_member(&mut self) -> Option<(usize, Group)> {
        let mut members = self.running_members();
        members.retain(|index| self.is_member(*index));
        let index = (!members.is_empty()).then(|| self.random.pick(&members))?;
        Some((index, self.processes[index].host.as_ref()?.group().clone()))
    }

    fn start(&mut self, index: usize) {
        let process = &self.processes[index];
        if process.state != ProcessState::Supervised || process.host.is_some() {
            return;
        }
        let is_reader = process.name.is_none();
        let is_member = self.is_member(index);
        let is_taken = self.listener(process.address).is_some();
        let group = self.ask_any_member().map(|(_, group)| group);
        let process = &mut self.processes[index];
        if is_taken && !is_member {
            return self.end(index, "processes whose address was taken");
        }
        if is_taken || is_reader && group.is_none() && process.promoted.is_none() {
            return self.after(200, Scheduled::Start(index));
        }
        let group = group.or_else(|| Some(self.oracle.group().clone()));
        process.disk.left = Some(SharedCell::default());
        let fragment = self.settings.fragment as usize;
        let opened = process.open(&self.config, self.rules, fragment, group, self.now);
        let name = process.name;
        self.log(|| format!("p{index} starts as {name:?}"));
        match opened {
            Ok(()) => self.schedule_step(index, self.now),
            Err(error) => self.on_error(index, error),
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
        let Some(done) = process.step(now) else { return };
        self.counts.steps += 1;
        match done {
            Ok(output) => {
                let from = process.address;
                let wake_at = process.started_at + output.wake_at.as_micros() as u64;
                let wake_at = if process.inbox.is_empty() { wake_at } else { now };
                self.check_step(index);
                for (to, bytes) in output.messages {
                    self.send(from, to.socket, bytes);
                }
                self.schedule_step(index, wake_at.max(now + 1));
            }
            Err(error) => self.on_error(index, error),
        }
    }

    fn on_error(&mut self, index: usize, error: HostError) {
        self.log(|| format!("p{index} stops: {error}"));
        let is_member = self.is_member(index);
        let is_lost = self.oracle.lost.contains(&index);
        let process = &mut self.processes[index];
        let has_run = process.host.is_some();
        process.stop();
        let is_misplaced = process.is_misplaced();
        let probes_from = self.now.saturating_sub(2 * PROBE_TIMEOUT.as_micros() as u64);
        let had_faults = self.healed_at.is_none_or(|at| at >= probes_from);
        match error {
            HostError::Storage(_) if process.disk.disk.fails_at.is_some() => {
                let left = process.disk.left.take().and_then(|left| left.take());
                if let Some(disk) = left
                    && !has_run
                {
                    process.disk = SimDisk { disk, ..SimDisk::default() };
                }
                return self.lose_power(index);
            }
            HostError::Joined(name) => return self.promote(index, name),
            HostError::Unreached { .. } if is_misplaced => {
                self.end(index, "wrong addresses refused")
            }
            HostError::Unreached { .. } if had_faults => self.restart(index, 500),
            // The reader has not yet heard that a command has removed the earlier member.
            HostError::AddressInUse { .. } | HostError::NoSuchMember(_) if !is_member => {
                self.end(index, "joins refused by a member that lags");
            }
            HostError::NotLost(_) if !is_member => {
                self.end(index, "replacements of members that have returned");
            }
            HostError::Left if !is_member => {
                self.oracle.left.insert(index);
                self.end(index, "processes ended after a leave");
            }
            HostError::Removed { .. } if is_lost => {
                self.end(index, "processes ended after a removal")
            }
            _ => self.fail(format!("no healthy replica stops: p{index}: {error}")),
        }
        self.processes[index].error = Some(error);
    }

    fn promote(&mut self, index: usize, name: MemberName) {
        self.count("promotions");
        let is_cut = self.has_power_losses() && self.random.chance(300);
        let process = &mut self.processes[index];
        let disk = &mut process.disk;
        disk.left = Some(SharedCell::default());
        disk.disk.space = None;
        if is_cut {
            disk.disk.fails_at = Some(disk.disk.steps() + self.random.between(1, 40));
        }
        match process.promote(&self.config, name) {
            Ok(()) => self.after(1, Scheduled::Start(index)),
            Err(error) => {
                self.count("promotions in which power was lost");
                self.on_error(index, error);
            }
        }
    }

    /// Cuts the power of a process, and schedules its restart. Chance decides which unsynced data remain.
    pub(super) fn lose_power(&mut self, index: usize) {
        self.count("power losses");
        let survival = self.random.pick(&[0, 500, 900, 1_000]);
        let piece = self.random.pick(&[7, 64, 512]);
        let process = &mut self.processes[index];
        process.stop();
        process.disk = process.disk.lose_power(piece, || self.random.chance(survival));
        let down_ms = process.down_ms;
        self.restart(index, down_ms);
    }

    /// Kills a process, and starts it again after this number of milliseconds.
    pub(super) fn restart(&mut self, index: usize, down_ms: u64) {
        let process = &mut self.processes[index];
        process.stop();
        process.disk.disk.space = None;
        self.after(down_ms, Scheduled::Start(index));
    }

    pub(super) fn end(&mut self, index: usize, counted_as: &'static str) {
        self.log(|| format!("p{index} ends, as one of the {counted_as}"));
        self.count(counted_as);
        self.processes[index].stop();
        self.processes[index].state = ProcessState::Ended;
    }
}

pub(super) fn address_of(endpoint: Endpoint) -> SocketAddr {
    ([10, 0, 0, 1], endpoint + 1).into()
}

/// Returns the configuration of all processes, apart from their numbers.
fn shared_config(settings: &Settings) -> Config {
    let mut replica = ReplicaConfig::new(ReplicaId::READER.0, PathBuf::new());
    replica.gossip_batch = settings.batch as u32;
    replica.audit_interval_s = settings.audit_s as u32;
    replica.log_records_max = NonZeroU64::new(settings.log_records_max);
    replica.backlog_records_max = NonZeroU64::new(settings.backlog);
    if settings.backlog > 0 {
        replica.retry_window_s = NonZeroU64::new(1);
        replica.period_updates_min = NonZeroU64::new(2);
    }
    replica.durability.ack_replicas = settings.ack_replicas as u16;
    if settings.reject_missing == 1 {
        replica.missing_dependencies = MissingDependencies::Reject;
    }
    Config {
        readers: Vec::new(),
        cluster: "simulated".into(),
        service: "any".into(),
        replicas: (0..settings.replicas as u16).map(|id| address_of(id).to_string()).collect(),
        group: None,
        key_file: None,
        value_bytes_max: None,
        joining_ack_replicas: None,
        joining_retention: None,
        congestion_control: None,
        replica: Some(replica),
        client: Default::default(),
    }
}
