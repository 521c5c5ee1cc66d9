//! A discrete-event simulation of a `Cluster`'s replicas and messages. `network.rs` decides when time passes.

use chinwag_node::{
    config::Config,
    protocol::{DurableState, ServiceVTable},
    replica::{Host, HostConfig, Input, replica_node},
    storage::{
        Checkpoint, MemoryStorage, Storage, StorageError, migration::recover_from,
        write_initial_state,
    },
    transport::Address,
    wire::Schema,
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{ClusterSecret, Configuration, Membership},
    service::{Service, ServicePanic},
};
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    task::Waker,
    time::Duration,
};

/// How often a replica is woken to check its service's expiry times and timeouts, in milliseconds.
const POLL_INTERVAL_MS: u64 = 100;

/// The one-way latency for clients, and between replicas unless a test changes it.
const DEFAULT_DELAY: Duration = Duration::from_millis(1);

/// The port of the first replica, and that of all clients.
const FIRST_PORT: u16 = 7400;
const CLIENT_PORT: u16 = 7399;

/// The whole simulated state: the time, the replicas, and all undelivered messages.
pub(super) struct World {
    pub now: Duration,
    pub nodes: Vec<Node>,
    /// The time that a message between two replicas takes.
    pub delay: Duration,
    /// The messages in flight as (sender, receiver, bytes), ordered by arrival time and then by sending
    /// order.
    in_transit: BTreeMap<(Duration, u64), (Address, Address, Vec<u8>)>,
    /// The last result of [`World::unique_number`].
    count: u64,
    pub inboxes: BTreeMap<Address, Inbox>,
}

/// One simulated machine. Its `Host` is the code of a deployed replica, without the I/O.
pub(super) struct Node {
    pub config: Config,
    /// The version of the service that the replica runs, and that its data have.
    pub service: &'static ServiceVTable,
    /// `None` while the replica is down.
    host: Option<Host>,
    /// The data of a replica that is down.
    storage: MemoryStorage,
    wake_at: Duration,
    /// The replica's side of a network partition. Only replicas on the same side can reach each other.
    pub side: u64,
}

/// The messages that have arrived at a client.
pub(super) struct Inbox {
    pub messages: VecDeque<(Address, Vec<u8>)>,
    pub waker: Waker,
}

impl World {
    /// Starts the replicas of a new cluster.
    pub fn new(service: &'static ServiceVTable, replicas: u16) -> Self {
        let addresses: Vec<_> = (0..replicas).map(|id| address_of(id).to_string()).collect();
        let configuration = Configuration::founding(Membership::new(replicas), &addresses);
        let node = |id| {
            let text = format!(
                "cluster = \"test\"\nservice = {:?}\nreplicas = {addresses:?}\n\
                 [replica]\nid = {id}\ndata_dir = \"unused\"\n",
                service.name()
            );
            let config = Config::parse("Cluster::new".as_ref(), &text)
                .unwrap_or_else(|reason| panic!("{reason}"));

            let mut storage = MemoryStorage::default();
            write_initial_state(service, &mut storage, &configuration, ClusterSecret::new([1; 24]))
                .unwrap_or_else(|reason| panic!("rm{id} cannot start: {reason}"));
            Node { config, service, host: None, storage, wake_at: Duration::ZERO, side: 0 }
        };

        assert!(replicas > 0, "a cluster needs at least one replica");
        let mut world = Self {
            now: Duration::ZERO,
            nodes: (0..replicas).map(node).collect(),
            delay: DEFAULT_DELAY,
            in_transit: BTreeMap::new(),
            count: 0,
            inboxes: BTreeMap::new(),
        };
        for id in 0..replicas {
            world.start(id);
        }
        world
    }

    /// Returns a positive number that no earlier call has returned.
    pub fn unique_number(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    /// Returns the address of a new client.
    pub fn add_client(&mut self, waker: Waker) -> Address {
        let socket = SocketAddr::from(([127, 0, 0, 1], CLIENT_PORT));
        let address = Address { channel: self.unique_number(), ..socket.into() };
        self.inboxes.insert(address, Inbox { messages: VecDeque::new(), waker });
        address
    }

    pub fn node(&mut self, replica: u16) -> &mut Node {
        let count = self.nodes.len();
        let node = self.nodes.get_mut(usize::from(replica));
        node.unwrap_or_else(|| panic!("the cluster has {count} replicas, and no rm{replica}"))
    }

    pub fn crash(&mut self, replica: u16) {
        let node = self.node(replica);
        if let Some(host) = node.host.take() {
            node.storage = host.into_storage();
        }
    }

    /// Converts the data of a replica that is down to this version of the service.
    pub fn migrate(
        &mut self,
        replica: u16,
        service: &'static ServiceVTable,
    ) -> Result<(), StorageError> {
        let node = self.node(replica);
        let own = node.config.replica.as_ref().expect("it is the configuration of a replica");
        let protocol_node = replica_node(&node.config, own);

        let stored = Schema::from_vtable(node.service);
        let mut migrated = recover_from(service, &stored, &protocol_node, &node.storage.load()?)?;
        service.scope(|| node.storage.checkpoint(Checkpoint::new(&mut migrated)?))?;
        node.service = service;
        Ok(())
    }

    pub fn start(&mut self, replica: u16) {
        let (now, process) = (self.now, self.unique_number() as u16);
        let replicas = self.nodes.len();
        let node = self.node(replica);

        let config = HostConfig::from_config(&node.config, node.service, process);
        let host = Host::open(config, std::mem::take(&mut node.storage), (), now);
        let mut host = host.unwrap_or_else(|reason| panic!("rm{replica} cannot start: {reason}"));
        for peer in (0..).take(replicas) {
            host.set_peer(ReplicaId(peer), address_of(peer));
        }

        node.host = Some(host);
        node.wake_at = now;
    }

    pub fn running(&self) -> impl Iterator<Item = (ReplicaId, &DurableState)> {
        let all = (0..).map(ReplicaId).zip(&self.nodes);
        all.filter_map(|(id, node)| Some((id, &node.host.as_ref()?.state().durable)))
    }

    /// Returns the time of the next message or timer.
    pub fn next_event(&self) -> Option<Duration> {
        let arrival = self.in_transit.keys().next().map(|(at, _)| *at);
        arrival.into_iter().chain(self.next_timer().map(|(at, _)| at)).min()
    }

    /// Handles all messages and timers that are due by `end`, and sets the clock to `end`.
    pub fn run_until(&mut self, end: Duration) {
        while self.next_event().is_some_and(|at| at <= end) {
            self.step();
        }
        self.now = end;
    }

    /// Handles the next message or timer.
    fn step(&mut self) {
        let timer = self.next_timer();
        let arrives_first = |at: Duration| timer.is_none_or(|(due, _)| at <= due);
        if let Some(next) = self.in_transit.first_entry().filter(|next| arrives_first(next.key().0))
        {
            let ((at, _), (from, to, bytes)) = next.remove_entry();
            self.now = self.now.max(at);
            self.deliver(from, to, bytes);
        } else if let Some((at, replica)) = timer {
            self.now = self.now.max(at);
            self.handle(replica, Input::Tick);
        }
    }

    /// Hands a message to its receiver, unless a partition has cut it off while it was in flight.
    fn deliver(&mut self, from: Address, to: Address, bytes: Vec<u8>) {
        if let Some(replica) = replica_at(to) {
            if self.can_reach(from, to) {
                self.handle(replica, Input::Message { from, bytes: &bytes });
            }
        } else if let Some(inbox) = self.inboxes.get_mut(&to) {
            inbox.messages.push_back((from, bytes));
            inbox.waker.wake_by_ref();
        }
    }

    pub fn send(&mut self, from: Address, to: Address, bytes: Vec<u8>) {
        let is_between_replicas = replica_at(from).is_some() && replica_at(to).is_some();
        let delay = if is_between_replicas { self.delay } else { DEFAULT_DELAY };
        self.count += 1;
        if self.can_reach(from, to) {
            self.in_transit.insert((self.now + delay, self.count), (from, to, bytes));
        }
    }

    fn next_timer(&self) -> Option<(Duration, u16)> {
        let running = (0..).zip(&self.nodes).filter(|(_, node)| node.host.is_some());
        running.map(|(id, node)| (node.wake_at, id)).min()
    }

    /// Passes an input to a replica if it is running, schedules its next timer, and sends its messages.
    fn handle(&mut self, replica: u16, input: Input<'_>) {
        let now = self.now;
        let node = self.node(replica);
        let Some(host) = &mut node.host else { return };

        host.set_time_of_day(now, super::network::FIRST_TIME_MS + now.as_millis() as u64);
        let output = match host.handle(now, input) {
            Ok(output) => output,
            Err(reason) => {
                // Take the replica down first. Clients that are dropped during unwinding can still run the
                // world, and a second panic would abort the process.
                node.host = None;
                panic!("rm{replica} has stopped: {reason}")
            }
        };

        // A server wakes its host regularly. Here that happens only if needed, so that idle time is cheap.
        let poll_at =
            Duration::from_millis((now.as_millis() as u64 + 1).next_multiple_of(POLL_INTERVAL_MS));
        let must_poll = poll_at < output.wake_at && depends_on_time(host);
        let wake_at = if must_poll { poll_at } else { output.wake_at };
        // Time must pass, even if a replica always has work.
        node.wake_at = wake_at.max(now + Duration::from_micros(1));

        for (to, bytes) in output.messages {
            self.send(address_of(replica).into(), to, bytes);
        }
    }

    /// Returns false if a partition separates the two addresses. Partitions never affect clients.
    fn can_reach(&self, from: Address, to: Address) -> bool {
        let side = |address| Some(self.nodes.get(usize::from(replica_at(address)?))?.side);
        side(from).zip(side(to)).is_none_or(|(one, other)| one == other)
    }
}

/// Returns whether the value has deadlines or timeouts. The host itself reports a panic of the service.
fn depends_on_time(host: &Host) -> bool {
    let value = host.state().durable.value();
    let has_any = || value.expiry(u64::MAX).is_some() || !value.timeouts().is_empty();
    ServicePanic::catch("expiry", &(), has_any).unwrap_or(true)
}

fn address_of(replica: u16) -> SocketAddr {
    ([127, 0, 0, 1], FIRST_PORT + replica).into()
}

/// Returns the number of the replica with this address, or `None` for a client.
fn replica_at(address: Address) -> Option<u16> {
    address.socket.port().checked_sub(FIRST_PORT)
}
