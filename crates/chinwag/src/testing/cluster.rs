//! Replicas and clients in one thread, with a network and a clock that a test controls. The simulator has
//! random faults, and `search` tries all orders.

use chinwag_node::{
    config::Config,
    host::{Host, HostConfig, Input},
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery, Replica, ServiceTable},
    session::{Acknowledged, ClientError, ClientSetup, REQUEST_TIMEOUT, Route},
    storage::{MemoryStorage, write_first_state},
    transport::{Address, Clock, Transport},
    wire::{Notification, SessionError, SessionToken, Since, SubscribeError},
};
use chinwag_proto::{ClientId, ClusterSecret, Group, Membership, ReplicaId, Service};
use chinwag_reflect::DigestComparison;
use chinwag_runtime::client::Connection;
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    fmt, io,
    marker::PhantomData,
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};

/// The time of day at which a cluster starts, in the year 2001.
const FIRST_TIME_MS: u64 = 1_000_000_000_000;

/// The port of the first replica, and that of all clients.
const FIRST_PORT: u16 = 7400;
const CLIENT_PORT: u16 = 7399;

/// The time in which a new cluster becomes ready.
const START: Duration = Duration::from_secs(1);

/// How long [`Cluster::assert_converged`] waits, and how often it looks.
const CONVERGENCE_MAX: Duration = Duration::from_secs(60);
const CONVERGENCE_POLL: Duration = Duration::from_millis(10);

/// A cluster in memory, for the tests of an application. Needs the feature `testing`.
///
/// It runs the same replicas and clients as a deployment, without sockets, files and threads. Its time is
/// virtual: it passes only while a client waits, and in [`Cluster::advance`]. So a timeout takes no real
/// time, and every run of a test is the same.
///
/// ```
/// use chinwag::{services::Counter, testing::Cluster};
///
/// let cluster = Cluster::<Counter>::new(3);
/// cluster.isolate(0);
/// cluster.client_at(0).update(5)?;
/// assert_eq!(cluster.client_at(1).query(())?, 0);
/// cluster.heal();
/// cluster.assert_converged();
/// assert_eq!(cluster.client_at(1).query(())?, 5);
/// # Ok::<(), chinwag::ClientError>(())
/// ```
///
/// # Panics
///
/// All methods panic if a number names no replica, and if a replica stops with an error.
pub struct Cluster<S: Service>(Shared, PhantomData<S>);

/// A session with a [`Cluster`]. Its methods are those of [`Client`](chinwag_runtime::client::Client).
pub struct ClusterClient<S: Service>(Connection<Socket, Shared>, PhantomData<S>);

struct Shared(Rc<RefCell<World>>);

struct Socket(Shared, Address);

struct World {
    service: &'static ServiceTable,
    now: Duration,
    nodes: Vec<Node>,
    delay: Duration,
    /// The messages with their senders and receivers, by their arrival and then by their number.
    in_transit: BTreeMap<(Duration, u64), (Address, Address, Vec<u8>)>,
    /// The number of messages, processes and clients so far.
    count: u64,
    inboxes: BTreeMap<Address, VecDeque<(Address, Vec<u8>)>>,
}

struct Node {
    config: Config,
    /// `None` while the replica is down.
    host: Option<Host>,
    /// The data of a replica that is down.
    storage: MemoryStorage,
    wake_at: Duration,
    /// Replicas reach each other only on the same side.
    side: u64,
}

impl<S: Service> Cluster<S> {
    /// Starts a cluster with 1 to 16 replicas, and waits until it is ready.
    pub fn new(replicas: u16) -> Self {
        let addresses: Vec<_> = (0..replicas).map(|id| address_of(id).to_string()).collect();
        let group = Group::founding(Membership::of(replicas), &addresses);
        let node = |id| {
            let text = format!(
                "cluster = \"test\"\nservice = {:?}\nreplicas = {addresses:?}\n\
                 [replica]\nid = {id}\ndata_dir = \"unused\"\n",
                S::name()
            );
            let config = Config::parse("Cluster::new".as_ref(), &text)
                .unwrap_or_else(|reason| panic!("{reason}"));
            let mut storage = MemoryStorage::default();
            write_first_state(
                ServiceTable::of::<S>(),
                &mut storage,
                &group,
                ClusterSecret::new([1; 24]),
            )
            .unwrap_or_else(|reason| panic!("rm{id} cannot start: {reason}"));
            Node { config, host: None, storage, wake_at: Duration::ZERO, side: 0 }
        };
        assert!(replicas > 0, "a cluster needs one replica at least");
        let world = World {
            service: ServiceTable::of::<S>(),
            now: Duration::ZERO,
            nodes: (0..replicas).map(node).collect(),
            delay: Duration::from_millis(1),
            in_transit: BTreeMap::new(),
            count: 0,
            inboxes: BTreeMap::new(),
        };
        let cluster = Self(Shared(Rc::new(RefCell::new(world))), PhantomData);
        for id in 0..replicas {
            cluster.0.0.borrow_mut().start(id);
        }
        cluster.advance(START);
        cluster
    }

    /// Begins a session that selects its replicas itself.
    pub fn client(&self) -> ClusterClient<S> {
        let mut world = self.0.0.borrow_mut();
        world.count += 1;
        let address = Address {
            channel: world.count,
            ..SocketAddr::from(([127, 0, 0, 1], CLIENT_PORT)).into()
        };
        world.inboxes.insert(address, VecDeque::new());
        let config = &world.nodes[0].config;
        let setup = ClientSetup {
            client: ClientId(address.channel),
            incarnation: 0,
            codec: config.codec(world.service),
            replicas: (0..).take(world.nodes.len()).map(|id| Some(address_of(id))).collect(),
            retry_after: config.retry_after(),
            give_up_after: REQUEST_TIMEOUT,
            sending: config.client.sending(),
        };
        let mut connection =
            Connection::new(setup, Socket(self.0.clone(), address), self.0.clone());
        connection.build_on_latest(true);
        connection.share();
        ClusterClient(connection, PhantomData)
    }

    /// Begins a session that uses only this replica.
    pub fn client_at(&self, replica: u16) -> ClusterClient<S> {
        self.0.0.borrow_mut().node(replica);
        let mut client = self.client();
        client.set_route(Route::Only(ReplicaId(replica)));
        client
    }

    /// Separates a replica from all others. Clients still reach it.
    pub fn isolate(&self, replica: u16) {
        self.partition(&[replica]);
    }

    /// Separates these replicas from all others, but not from each other. Clients still reach all of them.
    pub fn partition(&self, replicas: &[u16]) {
        let mut world = self.0.0.borrow_mut();
        world.count += 1;
        for replica in replicas {
            world.node(*replica).side = world.count;
        }
    }

    /// Ends all partitions.
    pub fn heal(&self) {
        for node in &mut self.0.0.borrow_mut().nodes {
            node.side = 0;
        }
    }

    /// Stops a replica at once. It keeps the data that it has stored.
    pub fn crash(&self, replica: u16) {
        let mut world = self.0.0.borrow_mut();
        let node = world.node(replica);
        if let Some(host) = node.host.take() {
            node.storage = host.into_storage();
        }
    }

    /// Starts a replica from its stored data. If it runs, it crashes first.
    pub fn restart(&self, replica: u16) {
        self.crash(replica);
        self.0.0.borrow_mut().start(replica);
    }

    /// Sets the time that each further message between two replicas takes. It is 1 ms at first, as for
    /// clients.
    pub fn set_delay(&self, delay: Duration) {
        self.0.0.borrow_mut().delay = delay;
    }

    /// Lets virtual time pass.
    pub fn advance(&self, time: Duration) {
        let mut world = self.0.0.borrow_mut();
        let end = world.now + time;
        while world.step(end) {}
    }

    /// Returns the virtual time since the start.
    pub fn now(&self) -> Duration {
        self.0.now()
    }

    /// Returns a copy of the value of a running replica.
    pub fn value(&self, replica: u16) -> S {
        let mut world = self.0.0.borrow_mut();
        let host =
            world.node(replica).host.as_ref().unwrap_or_else(|| panic!("rm{replica} is down"));
        host.state().replica.value().get::<S>().clone()
    }

    /// Waits until all running replicas have applied the same updates, and compares them.
    ///
    /// # Panics
    ///
    /// If that takes a virtual minute, if two replicas differ in an answer to a query of
    /// [`Service::samples`], or if they differ in the data that [`Service::comparable`] selects.
    #[track_caller]
    pub fn assert_converged(&self) {
        let end = self.now() + CONVERGENCE_MAX;
        while !self.0.0.borrow().has_converged() {
            if self.now() >= end {
                let world = self.0.0.borrow();
                let applied: Vec<_> =
                    world.running().map(|(id, own)| (id, own.value_ts())).collect();
                panic!(
                    "the replicas have applied different updates: {applied:?}. Call `heal` first"
                );
            }
            self.advance(CONVERGENCE_POLL);
        }
        let world = self.0.0.borrow();
        for ((one, first), (other, second)) in world.running().zip(world.running().skip(1)) {
            for query in S::samples().queries {
                let [a, b] =
                    [first, second].map(|replica| replica.value().get::<S>().answer(&query));
                assert!(
                    a == b || format!("{a:?}") == format!("{b:?}"),
                    "after the same updates, {one:?} answers {query:?} with {a:?}, and {other:?} with {b:?}"
                );
            }
            let digests = [first, second].map(|own| own.value().digest(own.value_ts()));
            if let [Ok(Some(a)), Ok(Some(b))] = digests {
                assert!(
                    a.compare(&b) != DigestComparison::Different,
                    "after the same updates, {one:?} has {:?}, and {other:?} has {:?}",
                    first.value(),
                    second.value()
                );
            }
        }
    }
}

impl<S: Service> ClusterClient<S> {
    /// Changes the value: see [`Client::update`](crate::Client::update).
    pub fn update(&mut self, op: S::Op) -> Result<Acknowledged<S::Op>, ClientError> {
        self.0.update(ErasedOp::new::<S>(op)).map(Acknowledged::typed::<S>)
    }

    /// Reads the value: see [`Client::query`](crate::Client::query).
    pub fn query(&mut self, query: S::Query) -> Result<S::Answer, ClientError> {
        self.0.query(ErasedQuery::new::<S>(query)).map(ErasedAnswer::into_typed::<S>)
    }

    /// Waits for the updates with an unknown outcome: see [`Client::flush`](crate::Client::flush).
    pub fn flush(&mut self) -> Result<(), ClientError> {
        self.0.flush()
    }

    /// Makes the session see the updates of all reachable replicas: see
    /// [`Client::catch_up`](crate::Client::catch_up).
    pub fn catch_up(&mut self) -> Result<(), ClientError> {
        self.0.catch_up()
    }

    /// Makes the session see all ordered updates: see [`Client::synchronize`](crate::Client::synchronize).
    pub fn synchronize(&mut self) -> Result<(), ClientError> {
        self.0.synchronize()
    }

    /// Returns a token of all updates that the session has seen.
    pub fn token(&self) -> SessionToken {
        self.0.token()
    }

    /// Continues after another session: see [`Client::merge_token`](crate::Client::merge_token).
    pub fn merge_token(&mut self, token: &SessionToken) -> Result<(), SessionError> {
        self.0.merge_token(token)
    }

    /// Subscribes to the answer of a query: see [`Client::subscribe`](crate::Client::subscribe).
    pub fn subscribe(&mut self, query: &S::Query, since: Since) -> Result<(), SubscribeError> {
        self.0.subscribe(&ErasedQuery::new::<S>(query.clone()), since)
    }

    /// Waits for the next notification, at most for this virtual time.
    pub fn next_notification(
        &mut self,
        at_most: Duration,
    ) -> Result<Option<Notification<S>>, ClientError> {
        Ok(self.0.next_notification(at_most)?.as_ref().map(Notification::typed))
    }

    /// Selects the replicas for all further requests.
    pub fn set_route(&mut self, route: Route) {
        self.0.set_route(route);
    }

    /// Sets the virtual time after which the client gives up a request. It is 10 s at first.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.0.set_timeout(timeout);
    }
}

impl World {
    fn node(&mut self, replica: u16) -> &mut Node {
        let count = self.nodes.len();
        let node = self.nodes.get_mut(usize::from(replica));
        node.unwrap_or_else(|| panic!("the cluster has {count} replicas, and no rm{replica}"))
    }

    fn start(&mut self, replica: u16) {
        self.count += 1;
        let Self { service, now, count, .. } = *self;
        let replicas = self.nodes.len();
        let node = self.node(replica);
        let config = HostConfig::of(&node.config, service, count as u16);
        let host = Host::open(config, std::mem::take(&mut node.storage), (), now);
        let mut host = host.unwrap_or_else(|reason| panic!("rm{replica} cannot start: {reason}"));
        for peer in (0..).take(replicas) {
            host.set_peer(ReplicaId(peer), address_of(peer));
        }
        node.host = Some(host);
        node.wake_at = now;
    }

    fn running(&self) -> impl Iterator<Item = (ReplicaId, &Replica)> {
        let all = (0..).map(ReplicaId).zip(&self.nodes);
        all.filter_map(|(id, node)| Some((id, &node.host.as_ref()?.state().replica)))
    }

    fn has_converged(&self) -> bool {
        let mut pairs =
            self.running().flat_map(|(_, one)| self.running().map(move |(_, other)| (one, other)));
        pairs.all(|(one, other)| one.replica_ts() == other.replica_ts() && one.pending_count() == 0)
    }

    /// Handles the next message or timer. Returns `false` if there is none until `end`, which is then the
    /// time.
    fn step(&mut self, end: Duration) -> bool {
        let running = (0..).zip(&self.nodes).filter(|(_, node)| node.host.is_some());
        let timer = running.map(|(id, node)| (node.wake_at, id)).min().filter(|(at, _)| *at <= end);
        let arrives_first = |at: Duration| at <= timer.map_or(end, |(at, _)| at);
        if let Some(next) = self.in_transit.first_entry().filter(|next| arrives_first(next.key().0))
        {
            let ((at, _), (from, to, bytes)) = next.remove_entry();
            self.now = self.now.max(at);
            match replica_at(to) {
                Some(replica) if self.is_open(from, to) => {
                    self.handle(replica, Input::Message { from, bytes: &bytes });
                }
                Some(_) => {}
                None => {
                    if let Some(inbox) = self.inboxes.get_mut(&to) {
                        inbox.push_back((from, bytes));
                    }
                }
            }
        } else if let Some((at, replica)) = timer {
            self.now = self.now.max(at);
            self.handle(replica, Input::Tick);
        } else {
            self.now = self.now.max(end);
            return false;
        }
        true
    }

    fn handle(&mut self, replica: u16, input: Input<'_>) {
        let now = self.now;
        let node = self.node(replica);
        let Some(host) = &mut node.host else { return };
        let output = host
            .handle(now, input)
            .unwrap_or_else(|reason| panic!("rm{replica} has stopped: {reason}"));
        // Time must pass, even if a replica always has work.
        node.wake_at = output.wake_at.max(now + Duration::from_micros(1));
        for (to, bytes) in output.messages {
            self.send(address_of(replica).into(), to, bytes);
        }
    }

    fn send(&mut self, from: Address, to: Address, bytes: Vec<u8>) {
        let is_between_replicas = replica_at(from).and(replica_at(to)).is_some();
        let delay = if is_between_replicas { self.delay } else { Duration::from_millis(1) };
        self.count += 1;
        if self.is_open(from, to) {
            self.in_transit.insert((self.now + delay, self.count), (from, to, bytes));
        }
    }

    fn is_open(&self, from: Address, to: Address) -> bool {
        let side = |address| Some(self.nodes.get(usize::from(replica_at(address)?))?.side);
        side(from).zip(side(to)).is_none_or(|(one, other)| one == other)
    }
}

fn address_of(replica: u16) -> SocketAddr {
    ([127, 0, 0, 1], FIRST_PORT + replica).into()
}

fn replica_at(address: Address) -> Option<u16> {
    address.socket.port().checked_sub(FIRST_PORT)
}

impl Clone for Shared {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl Clock for Shared {
    fn now(&self) -> Duration {
        self.0.borrow().now
    }

    fn time_ms(&self) -> u64 {
        FIRST_TIME_MS + self.now().as_millis() as u64
    }
}

impl Transport for Socket {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        self.0.0.borrow_mut().send(self.1, to, bytes);
        Ok(())
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        let mut world = self.0.0.borrow_mut();
        let end = world.now.saturating_add(wait);
        loop {
            let message = world.inboxes.get_mut(&self.1).and_then(VecDeque::pop_front);
            if message.is_some() || !world.step(end) {
                return Ok(message);
            }
        }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        if let Ok(mut world) = self.0.0.try_borrow_mut() {
            world.inboxes.remove(&self.1);
        }
    }
}

impl<S: Service> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cluster").field("service", &S::name()).finish_non_exhaustive()
    }
}

impl<S: Service> fmt::Debug for ClusterClient<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClusterClient").field("seen", self.0.seen()).finish_non_exhaustive()
    }
}
