//! Processes the events of a run in the order of virtual time: messages, steps of hosts, requests of
//! clients, and faults.

use crate::{
    checker::{Checker, HostStep, Phase, Recovery, Workload},
    disk::SimDisk,
    driver::Driver,
    fault::{Fault, Kind},
    mutations::{self, HostMutation, Mutation},
    network::{Endpoint, Network, Parcel},
    node::{ClusterConfig, INBOX_MAX, Maintenance, Node, Suspect, update_addresses},
    outcome::{Counts, End, Feature},
    plan::{GATEWAYS_MAX, Plan, Settings},
    random::Random,
};
use chinwag_node::{
    host::{BATCH_INPUTS_MAX, HostError, Input},
    protocol::{Change, Message},
    storage::StorageError,
    transport::{Address, KeyRole, SenderKey},
    wire::{Codec, Packet, StateError, Status},
};
use chinwag_proto::{ClientId, Group, Member, MemberName, Membership, ReplicaId, Sender};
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
pub mod restarts;

/// The network of the machines outside the cluster.
const MACHINES: [u8; 3] = [10, 3, 0];

/// The port of the first machine of the cluster.
const FIRST_PORT: u16 = 4_000;

/// A future event.
enum Scheduled {
    /// A message arrives at an address.
    Message { to: SocketAddr, from: Address, bytes: Vec<u8> },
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

/// Gets each message with its link before the network does. It can change the message, and returns whether it
/// is sent.
pub type Filter = Box<dyn FnMut((Endpoint, Endpoint), &mut Parcel) -> bool>;

/// The state of a run.
pub struct Cluster<C: Checker> {
    /// The description of the run.
    pub plan: Plan,
    /// The settings of all hosts.
    pub config: ClusterConfig,
    /// The codec of the cluster, because computing it takes longer than a step.
    pub(crate) codec: Codec,
    /// Microseconds since the start.
    pub now: u64,
    queue: BTreeMap<(u64, u64), Scheduled>,
    next: u64,
    /// The machines of the founding members, and then the spare ones.
    pub nodes: Vec<Node>,
    /// The newest group. The operator names its members to each new process.
    pub group: Group,
    /// The machine whose host has just taken a step, or has ended for good. The reader resets it.
    pub(crate) changed: Option<ReplicaId>,
    /// The links between replicas and clients.
    pub network: Network,
    /// The next event of each connection, by direction.
    transmit_at: BTreeMap<(Endpoint, Endpoint), u64>,
    workloads: Vec<C::Workload>,
    clients: Vec<clients::ClientProcess>,
    vanished: Vec<bool>,
    /// Clients outside of the plan, by address, and the messages that they have not taken yet.
    pub external_clients: BTreeMap<SocketAddr, VecDeque<(SocketAddr, Vec<u8>)>>,
    /// The number of sockets that [`Cluster::open_socket`] has opened.
    sockets: u16,
    /// Whether one of these clients has got a message. The reader resets it.
    pub(crate) has_external_event: bool,
    /// Whether the owner has exchanged a disk itself. It then also checks which replicas stop.
    has_foreign_disk: bool,
    /// The faults of a test that concern single messages.
    pub filter: Filter,
    /// Whether the service may panic. A deployed replica survives that, but a run must report it.
    pub expects_panics: bool,
    checker: C,
    random: Random,
    /// A hash of all events.
    pub digest: u64,
    /// The numbers of events, by kind.
    pub counts: Counts,
    /// The latest time at which a message arrives, of those sent so far.
    pub last_arrival: u64,
    /// The end of the run, if it has been reached.
    pub end: Option<End>,
    /// The events as text, if the caller wants them.
    pub story: Option<Vec<String>>,
}

impl<C: Checker> Cluster<C> {
    /// Starts all replicas for the first time.
    pub fn new(plan: &Plan, mutation: Option<Mutation>, logs_events: bool) -> Self {
        let Settings { replicas, ack_replicas, batch, clients, fragment, .. } = plan.settings;
        let membership = Membership::of(replicas as u16);
        let ack_replicas = ack_replicas as u16;
        let batch = batch as u32;
        let fragment = fragment as usize;
        let config = ClusterConfig {
            service: C::SERVICE,
            membership,
            ack_replicas,
            batch,
            fragment,
            mutation,
            maintenance: plan.is_end_to_end().then_some(Maintenance {
                audit_s: plan.settings.audit_s as u32,
                backlog: NonZeroU64::new(plan.settings.backlog),
            }),
            adjust: |_| {},
        };
        let checker = C::new(plan, &config);
        let clients: Vec<_> = (0..clients as u16).map(clients::ClientProcess::new).collect();
        let workload = |(number, process): (u16, &clients::ClientProcess)| {
            checker.workload(number, Driver::new(process.setup(plan, &config)))
        };
        let founders = membership.places().map(|id| Node::founder(id, config.service));
        let spares = (replicas..plan.settings.machines())
            .map(|id| Node::new(ReplicaId(id as u16), config.service));
        let mut cluster = Self {
            config,
            codec: config.codec(),
            now: 0,
            queue: BTreeMap::new(),
            next: 0,
            nodes: founders.chain(spares).collect(),
            group: config.founding_group(),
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
            random: Random::of(&[plan.seed, 0xd15c]),
            digest: 0xcbf2_9ce4_8422_2325,
            counts: Counts::default(),
            last_arrival: 0,
            end: None,
            story: logs_events.then(Vec::new),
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

    /// Counts the features of the network.
    pub fn finish(&mut self) {
        let stats = self.network.stats;
        self.counts.features.extend([
            (Feature::LongDelay, stats.long),
            (Feature::Connection, stats.connected),
            (Feature::LongRoundTrip, stats.distant),
            (Feature::Detour, stats.detour),
            (Feature::BrokenConnection, stats.broken),
        ]);
    }

    fn begin(&mut self) {
        for id in self.config.membership.members() {
            self.start(id, self.config.first_disk(id, 1));
        }
        let times = self.plan.faults.iter().map(|fault| fault.at_ms).collect::<Vec<_>>();
        for (i, ms) in times.iter().enumerate() {
            self.at(ms * 1_000, Scheduled::Fault(i));
        }
        let times =
            self.plan.operations.iter().map(|operation| operation.at_ms).collect::<Vec<_>>();
        for (i, ms) in times.iter().enumerate() {
            self.at(ms * 1_000, Scheduled::Operation(i));
        }
    }

    fn at(&mut self, moment: u64, event: Scheduled) {
        self.next += 1;
        if matches!(event, Scheduled::Message { .. }) {
            self.last_arrival = self.last_arrival.max(moment);
        }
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
            Scheduled::Message { to, from, bytes } => self.arrive(to, from, bytes),
            Scheduled::Transmit(link) => self.on_transmit(link),
            Scheduled::Step(id) => self.step(id),
            Scheduled::Start(id) => self.restart(id),
            Scheduled::Fault(number) => self.fault(self.plan.faults[number]),
            Scheduled::FaultEnds(id, kind) => self.over(id, kind),
            Scheduled::Operation(number) => self.operation(number),
            Scheduled::Wake(client) => self.wake(client),
        }
        true
    }

    fn mix(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.digest = (self.digest ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }

    pub(crate) fn log(&mut self, what: impl FnOnce() -> String) {
        // A command of the operator continues to its timeout after the end of its run.
        if let Some(story) = &mut self.story
            && self.end.is_none()
        {
            story.push(format!("{:>9.3} ms  {}", self.now as f64 / 1_000.0, what()));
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
                host.group(),
                status.readiness(),
                host.state().sequencer,
            );
            self.log(|| line);
        }
        self.log(|| format!("VIOLATED: {what}"));
        self.end = Some(End::Violated(what));
    }

    /// Replicas come first, then the clients of the plan, then the machines of external clients.
    fn endpoint(&self, address: SocketAddr) -> Option<Endpoint> {
        let nodes = self.nodes.iter().map(|node| node_address(node.id));
        let mut all = nodes.chain(self.clients.iter().map(|process| process.address));
        if let Some(index) = all.position(|one| one == address) {
            return Some(index as Endpoint);
        }
        let machine = match address.ip() {
            IpAddr::V4(ip) if ip.octets()[..3] == MACHINES => ip.octets()[3],
            _ => 0,
        };
        self.external_clients
            .contains_key(&address)
            .then(|| self.everyone() + Endpoint::from(machine))
    }

    /// The number of machines of an end-to-end run outside the cluster: its gateways, then its subscribers.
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
        let [a, b, c] = MACHINES;
        let address = ([a, b, c, machine as u8], self.sockets).into();
        self.external_clients.insert(address, VecDeque::new());
        (ClientId(Random::of(&[self.plan.seed, self.sockets.into()]).below(1 << 62)), address)
    }

    /// Takes the next message from the socket of an external client, with its sender.
    pub(crate) fn receive(&mut self, address: SocketAddr) -> Option<(SocketAddr, Vec<u8>)> {
        self.external_clients.get_mut(&address)?.pop_front()
    }

    /// The number of replicas and of clients of the plan.
    fn everyone(&self) -> Endpoint {
        (self.nodes.len() + self.clients.len()) as Endpoint
    }

    /// Hands a message to the network.
    pub fn send(&mut self, from: SocketAddr, to: SocketAddr, mut bytes: Vec<u8>) {
        // An upgraded replica writes operations that the first version cannot read.
        let sender = self.nodes.iter().find(|node| node_address(node.id) == from);
        let mut codec = self.codec;
        codec.service = sender.map_or(codec.service, |node| node.service);
        if let Some(Mutation::Wire(mutation)) = self.config.mutation {
            let Some(changed) = mutations::change(mutation, &codec, bytes) else {
                return;
            };
            bytes = changed;
        }
        self.mix(&bytes);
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
            self.at(at, Scheduled::Message { to, from: self.sender_at(from), bytes });
        }
    }

    /// Returns this address with the key of the process that has it now.
    fn sender_at(&self, socket: SocketAddr) -> Address {
        let sender = self.nodes.iter().find(|node| node_address(node.id) == socket);
        let key = sender
            .and_then(|node| node.key)
            .map_or(SenderKey::OPERATOR, |id| SenderKey { id, role: KeyRole::Member });
        Address { key, ..socket.into() }
    }

    fn arrive(&mut self, to: SocketAddr, from: Address, bytes: Vec<u8>) {
        if let Some(inbox) = self.external_clients.get_mut(&to) {
            self.has_external_event = true;
            return inbox.push_back((from.socket, bytes));
        }
        let Some(place) = self.endpoint(to) else { return };
        if let Some(client) = place.checked_sub(self.nodes.len() as Endpoint) {
            return self.arrive_at_client(client, &bytes);
        }
        let sender = self.nodes.iter().find(|node| node_address(node.id) == from.socket);
        let sender_version = sender.map(|node| node.service.version);
        let node = &mut self.nodes[usize::from(place)];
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

    /// Does one round of `server::serve`: handles the waiting messages, checks the timers, and commits once.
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
            return self.due(id, now);
        }
        let (cost, until) = node.slow;
        if now < until {
            node.idle_until = now + cost * 1_000;
        }
        let time = node.time(now);
        let suspect = node.suspect.is_some();
        let time_ms = node.time_of_day_ms(now);
        let Some(host) = node.host.as_mut() else { return };
        if self.plan.serves == crate::plan::STORE {
            host.set_time_of_day(time, time_ms);
        }
        let mut inputs = Vec::new();
        while inputs.len() < BATCH_INPUTS_MAX
            && let Some(input) = node.inbox.pop_front()
        {
            inputs.push(input);
        }
        let more = !node.inbox.is_empty();
        let mutation = self.config.mutation;
        let codec = self.codec;
        let handle = || {
            update_addresses(host, &mut node.known_members);
            for (from, bytes) in &inputs {
                if !is_ignored(mutation, &codec, bytes)? {
                    host.handle_input(time, Input::Message { from: *from, bytes })?;
                }
            }
            host.measure_links(time, &links);
            if !matches!(mutation, Some(Mutation::Host(HostMutation::NoTimers))) {
                host.handle_input(time, Input::Tick)?;
            }
            update_addresses(host, &mut node.known_members);
            host.commit(time)
        };
        let done = crate::damage::as_host(handle);
        self.counts.steps += 1;
        self.counts.batched += u64::from(inputs.len() > 1);
        let unreadable = self.on_step(id, done.is_err());
        self.counts.unreadable += unreadable;
        match done {
            Ok(mut output) => {
                self.changed = Some(id);
                if matches!(mutation, Some(Mutation::Host(HostMutation::FirstMessageOnly))) {
                    output.messages.truncate(1);
                }
                for (to, bytes) in output.messages {
                    if !suspect || self.is_harmless(&bytes) {
                        self.send(node_address(id), to.socket, bytes);
                    }
                }
                let wake = self.nodes[id.index()].moment(now, output.wake_at);
                // If a tick asks to be called again at the same time, the run would never advance. So the
                // next one is later.
                self.due(id, if more { now } else { wake.max(now + 1) });
                if suspect {
                    self.must_not_record(id);
                } else {
                    self.check(Phase::Any);
                }

                let node = &self.nodes[id.index()];
                if node.host.as_ref().is_some_and(|host| host.has_stopped()) {
                    let down_ms = if self.network.is_healed { 1 } else { node.down_ms };
                    self.stop(id, now + down_ms * 1_000);
                }
            }
            Err(error) => self.stopped(id, error),
        }
    }

    /// Returns whether a replica that has lost state may send this message. Its peers must not receive the
    /// updates that it accepts before it detects the loss, because its right disk will not contain them.
    fn is_harmless(&self, bytes: &[u8]) -> bool {
        let read = self.codec.decode(bytes);
        let says =
            |packet: &_| matches!(packet, Packet::Heartbeat { .. } | Packet::HeartbeatReply { .. });
        read.is_ok_and(|(_, packet)| says(&packet))
    }

    fn must_not_record(&mut self, id: ReplicaId) {
        let written = self.nodes[id.index()].written.take();
        let own = written.iter().flatten().any(|change| match change {
            Change::Log { records, .. } => records.iter().any(|r| r.origin == id),
            _ => false,
        });
        if own {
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
fn is_ignored(mutation: Option<Mutation>, codec: &Codec, bytes: &[u8]) -> Result<bool, HostError> {
    let Some(Mutation::Host(mutation)) = mutation else { return Ok(false) };
    match (mutation, codec.decode(bytes)) {
        (HostMutation::IgnoresPeerReports, Ok((_, Packet::HeartbeatReply { .. }))) => Ok(true),
        (HostMutation::StopsAtGarbage, Err(_)) => {
            Err(StateError::Unreadable { what: "message", reason: "it is garbage".into() }.into())
        }
        _ => Ok(false),
    }
}
