//! The event loop of a simulated cluster. It processes messages, steps of hosts, requests of clients and
//! faults in the order of virtual time, which is counted in microseconds.
//!
//! A *host* is the production code that runs one replica, without any I/O of its own. Each machine ([`Node`])
//! runs at most one.
//!
//! The submodules add further methods to [`Cluster`]:
//!
//! - [`faults`] injects the faults, and [`restarts`] stops and recovers hosts.
//! - [`clients`] runs the clients of the plan. *External* clients are run by a test or by `end_to_end/`
//!   instead.
//! - `first_tries.rs` lends a host to the HTTP API in its process.
//! - [`connections`] advances the simulated connections, and [`checks`] reports each step to the checker.

use crate::{
    checker::{CheckPhase, Checker, HostStep, Recovery, Workload},
    driver::Driver,
    machine::{
        ClusterConfig, INBOX_MAX, Maintenance, Node, Suspect, damage,
        disk::{SimDisk, SimStorage},
        update_addresses,
    },
    network::{Endpoint, Network, Parcel},
    outcome::{Counts, End, Feature},
    plan::{
        GATEWAYS_MAX, Plan, STORE, Settings,
        fault::{Fault, Kind},
    },
    random::Random,
    seeded_bugs::{self, HostBug, SimulatedBug},
};
use chinwag_node::{
    protocol::{Change, Message},
    replica::{BATCH_INPUTS_MAX, Exit, HostError, Input, Output},
    storage::StorageError,
    transport::{Address, KeyRole, Queued, SenderKey},
    wire::{Codec, Direction, Packet, StateError, Status, payload},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId},
    membership::{Configuration, Member, MemberName, Membership},
};
use std::{
    collections::{BTreeMap, VecDeque},
    net::{IpAddr, SocketAddr},
    num::NonZeroU64,
    time::Duration,
};

pub mod checks;
pub mod clients;
pub mod connections;
pub mod faults;
pub(crate) mod first_tries;
pub mod restarts;

/// The first three bytes of the IP addresses of machines outside the cluster.
const EXTERNAL_SUBNET: [u8; 3] = [10, 3, 0];

/// The port of the first machine of the cluster.
const FIRST_PORT: u16 = 4_000;

/// The parameters of FNV-1a, the hash function of [`Cluster::digest`].
const FNV_OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0100_0000_01b3;

/// A future event.
enum Scheduled {
    /// A message arrives at an address.
    Message { to: SocketAddr, from: Address, bytes: Vec<u8> },
    /// A slow sync ends.
    Synced(ReplicaId),
    /// A message leaves a replica, after the slow sync for which it has waited.
    Send { from: ReplicaId, to: SocketAddr, bytes: Vec<u8> },
    /// A connection transmits and delivers messages in this direction.
    Transmit((Endpoint, Endpoint)),
    /// A replica handles the messages that have arrived, and checks its timers.
    Step(ReplicaId),
    /// A replica starts again.
    Start(ReplicaId),
    /// The fault with this index in the plan begins.
    Fault(usize),
    /// A fault ends.
    FaultEnds(ReplicaId, Kind),
    /// A client performs the operation with this index in the plan.
    Operation(usize),
    /// The session of a client checks its timers.
    Wake(u16),
}

/// A hook that sees each message, with its sender and receiver, before the network does. It may change the
/// message, and returns false to drop it.
pub type Filter = Box<dyn FnMut((Endpoint, Endpoint), &mut Parcel) -> bool>;

/// The state of a run.
pub struct Cluster<C: Checker> {
    /// The description of the run.
    pub plan: Plan,
    /// The settings of all hosts.
    pub config: ClusterConfig,
    /// The codec of the cluster. It is cached, because computing it takes longer than a step.
    pub(crate) codec: Codec,
    /// Microseconds since the start.
    pub now: u64,
    /// The future events by time and sequence number, so that simultaneous events keep their order.
    queue: BTreeMap<(u64, u64), Scheduled>,
    sequence_number: u64,
    /// The machines of the founding members, and then the spare ones.
    pub nodes: Vec<Node>,
    /// The newest cluster configuration. Each new process is told the members in it.
    pub configuration: Configuration,
    /// The machine whose host has just taken a step or exited. An end-to-end run takes this value to check
    /// that machine.
    pub(crate) changed: Option<ReplicaId>,
    /// The links between replicas and clients.
    pub network: Network,
    /// The next event of each connection, by direction.
    transmit_at: BTreeMap<(Endpoint, Endpoint), u64>,
    workloads: Vec<C::Workload>,
    clients: Vec<clients::ClientProcess>,
    /// For each client, whether it has stopped without notice.
    vanished: Vec<bool>,
    /// Clients outside of the plan, by address, and the messages that they have not taken yet.
    pub external_clients: BTreeMap<SocketAddr, VecDeque<(SocketAddr, Vec<u8>)>>,
    /// The number of sockets that [`Cluster::open_socket`] has opened.
    sockets: u16,
    /// Whether an external client has received a message since the end-to-end run last cleared this flag.
    pub(crate) has_external_event: bool,
    /// Whether a test has called [`Cluster::restart_on`]. If so, the test is responsible for checking which
    /// replicas stop.
    has_foreign_disk: bool,
    /// Lets a test change or drop single messages.
    pub filter: Filter,
    /// Whether the service may panic. Otherwise a panic fails the run, although the replica would survive it.
    pub expects_panics: bool,
    checker: C,
    random: Random,
    /// A hash of all events, which shows whether two runs were identical.
    pub digest: u64,
    /// The numbers of events, by kind.
    pub counts: Counts,
    /// The arrival time of the last message that has been scheduled so far.
    pub last_arrival: u64,
    /// How the run ended, or `None` while it continues.
    pub end: Option<End>,
    /// The events as text, if the caller wants them.
    pub event_log: Option<Vec<String>>,
}

impl<C: Checker> Cluster<C> {
    /// Starts all replicas for the first time.
    pub fn new(plan: &Plan, bug: Option<SimulatedBug>, logs_events: bool) -> Self {
        let Settings { replicas, ack_replicas, batch, clients, fragment, .. } = plan.settings;
        let membership = Membership::new(replicas as u16);
        let ack_replicas = ack_replicas as u16;
        let batch = batch as u32;
        let fragment = fragment as usize;
        let config = ClusterConfig {
            service: C::SERVICE,
            membership,
            ack_replicas,
            batch,
            fragment,
            lead_score: plan.settings.lead_score as usize,
            bug,
            maintenance: plan.is_end_to_end().then_some(Maintenance {
                audit_s: plan.settings.audit_s as u32,
                backlog: NonZeroU64::new(plan.settings.backlog),
                retry_window_s: 1 + 8 * plan.settings.delay_ms / 1_000,
            }),
            adjust: |_| {},
        };

        let checker = C::new(plan, &config);
        let clients: Vec<_> = (0..clients as u16).map(clients::ClientProcess::new).collect();
        let workload = |(number, process): (u16, &clients::ClientProcess)| {
            checker.workload(number, Driver::new(process.setup(plan, &config)))
        };

        let founders = membership.entries().map(|id| Node::founder(id, config.service));
        let spares = (replicas..plan.settings.machines())
            .map(|id| Node::new(ReplicaId(id as u16), config.service));

        let mut cluster = Self {
            config,
            codec: config.codec(),
            now: 0,
            queue: BTreeMap::new(),
            sequence_number: 0,
            nodes: founders.chain(spares).collect(),
            configuration: config.founding_configuration(),
            changed: None,
            network: Network::new(plan.seed, plan.settings),
            transmit_at: BTreeMap::new(),
            workloads: (0..).zip(&clients).map(workload).collect(),
            vanished: vec![false; clients.len()],
            clients,
            external_clients: BTreeMap::new(),
            sockets: 0,
            has_external_event: false,
            has_foreign_disk: false,
            filter: Box::new(|_, _| true),
            expects_panics: false,
            checker,
            random: Random::from_seeds(&[plan.seed, 0xd15c]),
            digest: FNV_OFFSET_BASIS,
            counts: Counts::default(),
            last_arrival: 0,
            end: None,
            event_log: logs_events.then(Vec::new),
            plan: plan.clone(),
        };
        cluster.begin();
        cluster
    }

    /// Returns the machine that has the data directory of a member, or else the one at its address.
    pub fn node_of(&self, member: &Member) -> &Node {
        let found = self.nodes.iter().find(|node| node.directory == member.directory);
        found.unwrap_or(&self.nodes[machine_of(member).index()])
    }

    /// Copies the network's statistics into the feature counts. Call this at the end of a run.
    pub fn count_network_features(&mut self) {
        let stats = self.network.stats;
        self.counts.features.extend([
            (Feature::LongDelay, stats.long),
            (Feature::Connection, stats.connected),
            (Feature::LongRoundTrip, stats.distant),
            (Feature::Detour, stats.detour),
            (Feature::BrokenConnection, stats.broken),
        ]);
    }

    /// Starts the founding members, and schedules the faults and operations of the plan.
    fn begin(&mut self) {
        for id in self.config.membership.members() {
            self.start(id, self.config.first_disk(id, 1));
        }

        let times = self.plan.faults.iter().map(|fault| fault.at_ms).collect::<Vec<_>>();
        for (i, ms) in times.iter().enumerate() {
            self.schedule(ms * 1_000, Scheduled::Fault(i));
        }

        let times =
            self.plan.operations.iter().map(|operation| operation.at_ms).collect::<Vec<_>>();
        for (i, ms) in times.iter().enumerate() {
            self.schedule(ms * 1_000, Scheduled::Operation(i));
        }
    }

    fn schedule(&mut self, moment: u64, event: Scheduled) {
        self.sequence_number += 1;
        if matches!(event, Scheduled::Message { .. }) {
            self.last_arrival = self.last_arrival.max(moment);
        }
        self.queue.insert((moment.max(self.now), self.sequence_number), event);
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

        let ((at, _), event) = self.queue.pop_first().expect("the queue has an event that is due");
        self.now = at;
        self.counts.events += 1;
        self.add_to_digest(&at.to_le_bytes());

        match event {
            Scheduled::Message { to, from, bytes } => self.deliver(to, from, bytes),
            Scheduled::Transmit(link) => self.on_transmit(link),
            Scheduled::Send { from, to, bytes } => self.send(node_address(from), to, bytes),
            Scheduled::Synced(id) => {
                let now = Duration::from_micros(self.now);
                self.nodes[id.index()].meter.on_commit(now, Duration::ZERO);
            }
            Scheduled::Step(id) => self.step(id),
            Scheduled::Start(id) => self.restart(id),
            Scheduled::Fault(number) => self.begin_fault(self.plan.faults[number].fault),
            Scheduled::FaultEnds(id, kind) => self.end_disk_fault(id, kind),
            Scheduled::Operation(number) => self.start_operation(number),
            Scheduled::Wake(client) => self.wake(client),
        }
        true
    }

    fn add_to_digest(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.digest = (self.digest ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
        }
    }

    /// Adds a line to the event log, if the caller has asked for one.
    pub(crate) fn log(&mut self, what: impl FnOnce() -> String) {
        // An operator's command runs on until its timeout even after the run has ended. That is not worth
        // logging.
        if let Some(event_log) = &mut self.event_log
            && self.end.is_none()
        {
            event_log.push(format!("{:>9.3} ms  {}", self.now as f64 / 1_000.0, what()));
        }
    }

    /// Ends the run with a violated property.
    pub fn fail(&mut self, what: impl Into<String>) {
        let what = what.into();
        if self.end.is_some() {
            return;
        }

        for index in 0..self.nodes.len() {
            let Node { host: Some(host), name, .. } = &self.nodes[index] else { continue };
            let status = host.status();
            let Status { replica_ts, value_ts, log, pending, conflicts, .. } = &status;
            let line = format!(
                "machine {index} has {name:?} in {}, {:?}: received {replica_ts:?}, applied {value_ts:?}, \
                 {log} records, {pending} blocked, conflicts {conflicts:?}, {:?}",
                host.configuration(),
                status.readiness(),
                host.state().consensus,
            );
            self.log(|| line);
        }

        self.log(|| format!("VIOLATED: {what}"));
        self.end = Some(End::Violated(what));
    }

    /// Returns the network's number for the machine at an address. Replicas come first, then the clients of
    /// the plan, then the machines of external clients.
    fn endpoint(&self, address: SocketAddr) -> Option<Endpoint> {
        let nodes = self.nodes.iter().map(|node| node_address(node.id));
        let mut all = nodes.chain(self.clients.iter().map(|process| process.address));
        if let Some(index) = all.position(|one| one == address) {
            return Some(index as Endpoint);
        }

        let machine = match address.ip() {
            IpAddr::V4(ip) if ip.octets()[..3] == EXTERNAL_SUBNET => ip.octets()[3],
            _ => 0,
        };
        self.external_clients
            .contains_key(&address)
            .then(|| self.planned_endpoint_count() + Endpoint::from(machine))
    }

    /// Returns how many machines outside the cluster an end-to-end run has, for its gateways and subscribers.
    fn external_machines(&self) -> Endpoint {
        if self.plan.is_end_to_end() {
            GATEWAYS_MAX + self.plan.settings.subscribers as u16
        } else {
            0
        }
    }

    /// Opens a socket on a machine outside the cluster. Returns a new client identifier and the address.
    pub(crate) fn open_socket(&mut self, machine: u16) -> (ClientId, SocketAddr) {
        self.sockets += 1;
        let [a, b, c] = EXTERNAL_SUBNET;
        let address = ([a, b, c, machine as u8], self.sockets).into();
        self.external_clients.insert(address, VecDeque::new());
        (
            ClientId(Random::from_seeds(&[self.plan.seed, self.sockets.into()]).below(1 << 62)),
            address,
        )
    }

    /// Takes the next message from the socket of an external client, with its sender.
    pub(crate) fn receive(&mut self, address: SocketAddr) -> Option<(SocketAddr, Vec<u8>)> {
        self.external_clients.get_mut(&address)?.pop_front()
    }

    /// The number of replicas and of clients of the plan.
    fn planned_endpoint_count(&self) -> Endpoint {
        (self.nodes.len() + self.clients.len()) as Endpoint
    }

    /// Hands a message to the network.
    pub fn send(&mut self, from: SocketAddr, to: SocketAddr, mut bytes: Vec<u8>) {
        // An upgraded replica writes operations that the first version cannot read.
        let sender = self.nodes.iter().find(|node| node_address(node.id) == from);
        let mut codec = self.codec;
        codec.service = sender.map_or(codec.service, |node| node.service);
        if let Some(SimulatedBug::Wire(bug)) = self.config.bug {
            let Some(changed) = seeded_bugs::alter_message(bug, &codec, bytes) else {
                return;
            };
            bytes = changed;
        }
        self.add_to_digest(&bytes);

        let (Some(source), Some(target)) = (self.endpoint(from), self.endpoint(to)) else { return };
        let link = (source, target);
        let mut parcel = Parcel { from, to, bytes };
        if !(self.filter)(link, &mut parcel) {
            return;
        }

        if self.network.uses_connection(link) {
            self.network.enqueue(link, parcel);
            return self.transmit_by(link, self.now);
        }
        for (at, bytes) in self.network.send(self.now, link, &codec, parcel.bytes) {
            self.schedule(at, Scheduled::Message { to, from: self.sender_at(from), bytes });
        }
    }

    /// Returns the sender as the transport would report it: the address, and the key of the process there.
    fn sender_at(&self, socket: SocketAddr) -> Address {
        let sender = self.nodes.iter().find(|node| node_address(node.id) == socket);
        let key = sender
            .and_then(|node| node.key)
            .map_or(SenderKey::OPERATOR, |id| SenderKey { id, role: KeyRole::Member });
        Address { key, ..socket.into() }
    }

    /// Delivers a message to a client, or to the inbox of a replica.
    fn deliver(&mut self, to: SocketAddr, from: Address, bytes: Vec<u8>) {
        if let Some(inbox) = self.external_clients.get_mut(&to) {
            self.has_external_event = true;
            return inbox.push_back((from.socket, bytes));
        }
        let Some(endpoint) = self.endpoint(to) else { return };
        if let Some(client) = endpoint.checked_sub(self.nodes.len() as Endpoint) {
            return self.arrive_at_client(client, &bytes);
        }

        let sender = self.nodes.iter().find(|node| node_address(node.id) == from.socket);
        let sender_version = sender.map(|node| node.service.version);
        let node = &mut self.nodes[usize::from(endpoint)];
        if node.host.is_none() {
            return;
        }
        if sender_version.is_some_and(|version| version != node.service.version) {
            self.counts.add(Feature::MixedVersions);
        }

        if node.inbox.len() >= INBOX_MAX {
            self.counts.overflowed += 1;
            return;
        }
        node.inbox.push_back(Queued { from, bytes, since: Duration::from_micros(self.now) });
        self.schedule_step(ReplicaId(endpoint), self.now);
    }

    /// Schedules a step of the host for this time, unless an earlier one is scheduled.
    fn schedule_step(&mut self, id: ReplicaId, at: u64) {
        let node = &mut self.nodes[id.index()];
        let at = at.max(node.idle_until).max(self.now);
        if node.due.is_none_or(|due| at < due) {
            node.due = Some(at);
            self.schedule(at, Scheduled::Step(id));
        }
    }

    /// Does one round of the real server's event loop: handles the waiting messages, checks the timers, and
    /// commits once. Before the host's deadline, messages that need no commit get neither of the last two.
    fn step(&mut self, id: ReplicaId) {
        let now = self.now;
        let node = &self.nodes[id.index()];
        if node.due != Some(now) || node.host.is_none() {
            return;
        }

        let links = self.links_of(node_address(id));
        let node = &mut self.nodes[id.index()];
        node.due = None;
        if now < node.idle_until {
            return self.schedule_step(id, now);
        }
        let (step_ms, until) = node.slow;
        if now < until {
            node.idle_until = now + step_ms * 1_000;
        }

        let time = node.time(now);
        let suspect = node.suspect.is_some();
        let time_ms = node.time_of_day_ms(now);
        let Some(host) = node.host.as_mut() else { return };
        if self.plan.service == STORE || self.plan.is_end_to_end() {
            host.set_time_of_day(time, time_ms);
        }

        let mut inputs = Vec::new();
        let began = Duration::from_micros(now);
        while inputs.len() < BATCH_INPUTS_MAX
            && let Some(input) = node.inbox.pop_front()
        {
            let is_request = payload::Kind::peek(&input.bytes)
                .is_some_and(|kind| kind.direction() == Direction::ToReplica);
            node.meter.on_taken(began, is_request.then_some(input.since));
            inputs.push(input);
        }
        let has_more_inputs = !node.inbox.is_empty();

        let bug = self.config.bug;
        let codec = self.codec;
        let mut skips_commit = false;
        let durable_ts = host.state().durable.value_ts().clone();
        let mut early_answer = None;
        let handle = || {
            update_addresses(host, &mut node.known_members);
            for Queued { from, bytes, .. } in &inputs {
                if !is_ignored(bug, &codec, bytes)? {
                    host.handle_input(time, Input::Message { from: *from, bytes })?;
                }
            }

            if let Some(first_try) = node.last_first_try.as_ref().filter(|_| !inputs.is_empty()) {
                early_answer = first_try.run(host, time);
            }

            let needs_commit = host.needs_commit()
                && !matches!(bug, Some(SimulatedBug::Host(HostBug::NeedsNoCommit)));
            skips_commit = !inputs.is_empty() && !needs_commit && time < node.wake_at;
            if skips_commit {
                return Ok(Output { wake_at: node.wake_at, ..Output::default() });
            }

            host.measure_links(time, &links);
            if !matches!(bug, Some(SimulatedBug::Host(HostBug::NoTimers))) {
                host.handle_input(time, Input::Tick)?;
            }
            update_addresses(host, &mut node.known_members);
            host.commit(time)
        };
        let result = damage::as_host(handle);
        let waited = std::mem::take(&mut host.storage_mut::<SimStorage>().waited);
        let synced_at = now + waited.as_micros() as u64;
        node.idle_until = node.idle_until.max(synced_at);
        if waited.is_zero() {
            node.meter.on_commit(began, Duration::ZERO);
        } else {
            self.schedule(synced_at, Scheduled::Synced(id));
        }

        self.counts.steps += 1;
        self.counts.batched += u64::from(inputs.len() > 1);
        if skips_commit {
            self.check_skipped_commit(id);
        }
        if early_answer.is_some_and(|answered| !durable_ts.covers(&answered.ts)) {
            self.fail("an answer shows only durable updates");
        }
        let has_ended = !matches!(result, Ok(Output { exit: None, .. }));
        let unreadable = self.on_step(id, has_ended);
        self.counts.unreadable += unreadable;

        match result {
            Ok(Output { exit: Some(exit), .. }) => self.on_host_exit(id, exit),
            Ok(mut output) => {
                self.changed = Some(id);
                if matches!(bug, Some(SimulatedBug::Host(HostBug::FirstMessageOnly))) {
                    output.messages.truncate(1);
                }
                for (to, bytes) in output.messages {
                    if suspect && !self.is_harmless(&bytes) {
                        continue;
                    }
                    if synced_at > now {
                        self.schedule(
                            synced_at,
                            Scheduled::Send { from: id, to: to.socket, bytes },
                        );
                    } else {
                        self.send(node_address(id), to.socket, bytes);
                    }
                }

                self.nodes[id.index()].wake_at = output.wake_at;
                let wake = self.nodes[id.index()].virtual_time_at(now, output.wake_at);
                // Wait at least a microsecond, because time would stand still if the host kept asking to be
                // woken immediately.
                self.schedule_step(id, if has_more_inputs { now } else { wake.max(now + 1) });

                if suspect {
                    self.check_no_own_update(id);
                } else {
                    self.check(CheckPhase::Any);
                }

                let node = &self.nodes[id.index()];
                if node.host.as_ref().is_some_and(|host| host.has_stopped()) {
                    let down_ms = if self.network.is_healed { 1 } else { node.down_ms };
                    self.stop(id, now + down_ms * 1_000);
                }
            }
            Err(error) => self.on_host_error(id, error),
        }
    }

    /// Returns whether a replica that has lost state may send this message, which is true only of heartbeats.
    /// Its peers must not receive updates from it, because these would be missing once it has its own disk
    /// back.
    fn is_harmless(&self, bytes: &[u8]) -> bool {
        let decoded = self.codec.decode(bytes);
        matches!(decoded, Ok((_, Packet::Heartbeat { .. } | Packet::HeartbeatReply { .. })))
    }

    /// Fails the run if this replica, which has lost state, has logged an update of its own.
    fn check_no_own_update(&mut self, id: ReplicaId) {
        let written = self.nodes[id.index()].written.take();
        let has_own_record = written.iter().flatten().any(|change| match change {
            Change::Log { records, .. } => records.iter().any(|r| r.origin == id),
            _ => false,
        });
        if has_own_record {
            self.fail("a replica that lost state takes no update");
        }
    }
}

/// Returns the address of a machine.
pub fn node_address(id: ReplicaId) -> SocketAddr {
    ([10, 0, 0, 1], FIRST_PORT + id.0).into()
}

/// Returns the number of the machine at the address of a member.
pub fn machine_of(member: &Member) -> ReplicaId {
    let address: SocketAddr = member.address.parse().expect("a run has no names to look up");
    ReplicaId(address.port() - FIRST_PORT)
}

/// Returns whether a seeded bug makes the host ignore this message.
fn is_ignored(bug: Option<SimulatedBug>, codec: &Codec, bytes: &[u8]) -> Result<bool, HostError> {
    let Some(SimulatedBug::Host(bug)) = bug else { return Ok(false) };
    match (bug, codec.decode(bytes)) {
        (HostBug::IgnoresPeerReports, Ok((_, Packet::HeartbeatReply { .. }))) => Ok(true),
        (HostBug::StopsAtGarbage, Err(_)) => {
            Err(StateError::Unreadable { what: "message", reason: "it is garbage".into() }.into())
        }
        _ => Ok(false),
    }
}
