//! A simulated cluster that a test controls directly, with the production code's blocking clients. Virtual
//! time advances only while a client waits for a reply, or when the test lets it pass.

use super::typed::TypedConnection;
use chinwag_model_catalogue::model::ServiceKind;
use chinwag_node::{
    client::{ClientSetup, Route},
    protocol::{ErasedOp, Message},
    replica::{Host, HostConfig},
    transport::{Address, Clock, Link, Transport},
    wire::{Packet, description},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp, Update},
    service::Service,
};
use chinwag_simulator::{
    Plan,
    checker::Unchecked,
    cluster::{Cluster, clients::ClientProcess, node_address},
    machine::disk::{SimDisk, SimStorage},
    network::{Network, Parcel},
    plan::Settings,
};
use std::{
    cell::{RefCell, RefMut},
    io,
    net::SocketAddr,
    rc::Rc,
    time::Duration,
};

/// A simulated cluster that several clients share.
pub struct SharedCluster<S: Service>(Rc<RefCell<World<S>>>);

struct World<S: Service> {
    cluster: Cluster<Unchecked<S>>,
    /// The updates, queries and status requests of all clients, by replica.
    sent: [Vec<u64>; 3],
}

/// Selects messages by sender, receiver and content.
pub type Selector = fn(u16, u16, &Packet) -> bool;

/// The messages between replicas, and the faults that a test has chosen for them.
pub struct Traffic {
    /// Selects the messages that the network drops.
    pub loses: Selector,
    /// Selects the messages that wait for [`Shared::release`].
    pub holds: Selector,
    held: Vec<Parcel>,
    /// The messages that were neither dropped nor held, each with its sender.
    pub sent: Vec<(u16, Packet)>,
}

impl Traffic {
    /// Returns the sender of each recorded packet that `is_wanted` selects.
    pub fn senders(&self, is_wanted: fn(&Packet) -> bool) -> Vec<u16> {
        self.sent.iter().filter(|(_, packet)| is_wanted(packet)).map(|(from, _)| *from).collect()
    }
}

/// Returns the first update of the client with this number.
pub fn first_update<S: Service>(client: u64, prev: Timestamp, op: S::Op) -> Update<S> {
    let id = RequestId { client: ClientId(client), serial: Serial::default() };
    Update { id, period: 0, acknowledged: id.serial, prev, op, time_ms: 0 }
}

/// The socket of a client.
pub struct Socket<S: Service>(SharedCluster<S>, SocketAddr);

/// A client of a [`SharedCluster`].
pub type TestClient<S> = TypedConnection<S, Socket<S>, SharedCluster<S>>;

impl<S: Service> Clone for SharedCluster<S> {
    fn clone(&self) -> Self {
        Self(Rc::clone(&self.0))
    }
}

impl<S: Service> SharedCluster<S> {
    /// Starts a cluster, and waits until its replicas have heard from each other.
    pub fn new(replicas: u16) -> Self {
        let shared = Self::starting(replicas);
        shared.pass(Duration::from_secs(1));
        shared
    }

    /// Starts three replicas on links with this rate in kB/s and this round-trip time, and waits until they
    /// have heard from each other. Clients have a round-trip time of 1 ms to each replica.
    pub fn connected(rate: u64, round_trip_ms: u64) -> Self {
        let shared = Self::starting(3);
        shared.network().settings.rate = rate;
        for replica in 0..3 {
            shared.set_round_trip((replica, (replica + 1) % 3), round_trip_ms);
            shared.set_round_trip((replica, 3), 1);
        }
        shared.pass(Duration::from_millis(1_000 + 4 * round_trip_ms));
        shared
    }

    /// Creates a cluster whose replicas have sent nothing yet.
    pub fn starting(replicas: u16) -> Self {
        Self::with_ack_replicas(replicas, 1)
    }

    /// Creates a cluster as [`SharedCluster::starting`] does, in which so many members must have an update
    /// before its reply.
    pub fn with_ack_replicas(replicas: u16, ack_replicas: u16) -> Self {
        let settings = Settings {
            replicas: replicas.into(),
            ack_replicas: ack_replicas.into(),
            delay_ms: 1,
            ..Settings::default()
        };
        let serves = ServiceKind::Transcript;
        let plan = Plan { seed: 0, settings, service: serves, operations: vec![], faults: vec![] };

        let cluster = Cluster::new(&plan, None, false);
        let sent = [(); 3].map(|()| vec![0; replicas.into()]);
        Self(Rc::new(RefCell::new(World { cluster, sent })))
    }

    /// Returns the simulator.
    pub fn cluster(&self) -> RefMut<'_, Cluster<Unchecked<S>>> {
        RefMut::map(self.0.borrow_mut(), |world| &mut world.cluster)
    }

    /// Starts recording all messages between replicas. The result also lets a test drop or hold messages.
    pub fn watch(&self) -> Rc<RefCell<Traffic>> {
        let traffic = Traffic {
            loses: |_, _, _| false,
            holds: |_, _, _| false,
            held: Vec::new(),
            sent: Vec::new(),
        };
        let traffic = Rc::new(RefCell::new(traffic));

        let shared = Rc::clone(&traffic);
        let codec = self.cluster().config.codec();
        self.cluster().filter = Box::new(move |(from, to), parcel| {
            if [parcel.from, parcel.to] != [from, to].map(ReplicaId).map(node_address) {
                return true;
            }

            let mut traffic = shared.borrow_mut();
            let (_, packet) = codec.decode(&parcel.bytes).unwrap();
            if (traffic.holds)(from, to, &packet) {
                traffic.held.push(parcel.clone());
            } else if !(traffic.loses)(from, to, &packet) {
                traffic.sent.push((from, packet));
                return true;
            }
            false
        });

        traffic
    }

    /// Sends the held messages, and holds no further ones.
    pub fn release(&self, traffic: &RefCell<Traffic>) {
        traffic.borrow_mut().holds = |_, _, _| false;
        let held = std::mem::take(&mut traffic.borrow_mut().held);
        for Parcel { from, to, bytes } in held {
            self.cluster().send(from, to, bytes);
        }
    }

    /// Repairs all severed links, and then separates each of these replicas from its peers. Clients still
    /// reach them. `isolate(&[])` therefore heals a partition.
    pub fn isolate(&self, replicas: &[u16]) {
        let cluster = &mut self.0.borrow_mut().cluster;
        cluster.network.repair_severed_links();
        for peer in 0..cluster.nodes.len() as u16 {
            for replica in replicas.iter() {
                cluster.network.sever((*replica, peer));
            }
        }
    }

    /// Returns a copy of the disk of a replica.
    pub fn disk(&self, replica: u16) -> SimDisk {
        self.host(replica).storage_mut::<SimStorage>().file.disk().clone()
    }

    /// Restarts a member with the empty directory of another cluster with the same name.
    pub fn create_again(&self, replica: u16) {
        let disk = self.cluster().config.first_disk(ReplicaId(replica), 2);
        self.restart_on(replica, disk);
    }

    /// Restarts a replica on this disk, or on an empty one.
    pub fn restart_on(&self, replica: u16, disk: SimDisk) {
        self.cluster().restart_on(ReplicaId(replica), disk);
    }

    /// Starts a replica again.
    pub fn restart(&self, replica: u16) {
        self.restart_on(replica, self.disk(replica));
    }

    /// Restarts all replicas with changed settings, and waits until they know each other.
    pub fn restart_with(&self, adjust: fn(&mut HostConfig)) {
        self.cluster().config.adjust = adjust;
        let membership = self.0.borrow().cluster.config.membership;
        for replica in membership.members() {
            self.restart(replica.0);
        }
        self.pass(Duration::from_secs(1));
    }

    /// Returns whether a replica is down.
    pub fn has_stopped(&self, replica: u16) -> bool {
        self.0.borrow().cluster.nodes[usize::from(replica)].host.is_none()
    }

    /// Returns a client that uses only this replica.
    pub fn client_of(&self, replica: u16, give_up_after: Duration) -> TestClient<S> {
        let mut client = self.client(replica, give_up_after);
        client.set_route(Route::Only(ReplicaId(replica)));
        client
    }

    /// Drops all further messages from `from` to `to`. The opposite direction keeps working.
    pub fn cut(&self, from: u16, to: u16) {
        self.cluster().network.cut((from, to), u64::MAX);
    }

    /// Repairs all severed links, and sets the one-way delay between the clients and each replica.
    pub fn set_client_delays<const N: usize>(&self, ms: [u64; N]) {
        let network = &mut self.cluster().network;
        network.repair_severed_links();
        for (replica, ms) in (0..).zip(ms) {
            let links = [(replica, N as u16), (N as u16, replica)];
            network.fixed.extend(links.map(|link| (link, ms * 1_000)));
        }
    }

    /// Sets the one-way delay between any two of the first `replicas` replicas.
    pub fn set_peer_delay(&self, replicas: u16, ms: u64) {
        let links = (0..replicas).flat_map(|from| (0..replicas).map(move |to| (from, to)));
        self.cluster().network.fixed.extend(links.map(|link| (link, ms * 1_000)));
    }

    /// From now on, two replicas do not hear each other. The number after the last replica stands for all
    /// clients.
    pub fn sever(&self, a: u16, b: u16) {
        self.cluster().network.sever((a, b));
    }

    /// From now on, the replica hears neither clients nor peers, and they do not hear it.
    pub fn cut_off(&self, replica: u16) {
        let clients = self.0.borrow().cluster.nodes.len() as u16;
        for other in 0..=clients {
            self.sever(replica, other);
        }
    }

    /// Returns a client that tries the replica `first` before the others.
    pub fn client(&self, first: u16, give_up_after: Duration) -> TestClient<S> {
        let (setup, socket) = self.socket(first);
        TypedConnection::new(ClientSetup { give_up_after, ..setup }, socket, self.clone())
    }

    /// Returns a client that catches up with the nearby members before its first update.
    pub fn client_with_catch_up(&self, first: u16, give_up_after: Duration) -> TestClient<S> {
        let (setup, socket) = self.socket(first);
        let setup = ClientSetup { give_up_after, builds_on_latest: true, ..setup };
        TypedConnection::new(setup, socket, self.clone())
    }

    /// Returns the settings and the socket of a new client. A client's id determines which replica it tries
    /// first, so the id is chosen to select `first`.
    pub fn socket(&self, first: u16) -> (ClientSetup, Socket<S>) {
        let cluster = &mut self.0.borrow_mut().cluster;
        let number = (cluster.external_clients.len() * cluster.nodes.len()) as u16 + first;
        let process = ClientProcess::new(number);
        cluster.external_clients.insert(process.address, Default::default());
        (process.setup(&cluster.plan, &cluster.config), Socket(self.clone(), process.address))
    }

    /// Sends an update to a replica once, without the checks of a client.
    pub fn send_update(&self, replica: u16, update: Update<S>) {
        let update = update.with_op(ErasedOp::new::<S>(update.op.clone()));
        self.send(
            Sender::FrontEnd(update.id.client),
            replica,
            &Packet::Message(Message::Update(update)),
        );
    }

    /// Sends a packet to a replica once. Each client has its own address.
    pub fn send(&self, sender: Sender, replica: u16, packet: &Packet) {
        let mut cluster = self.cluster();
        let number = if let Sender::FrontEnd(client) = sender { client.0 as u16 } else { 0 };
        let from = ClientProcess::new(number).address;
        cluster.external_clients.entry(from).or_default();
        let bytes = cluster.config.codec().encode(sender, packet).unwrap();
        cluster.send(from, node_address(ReplicaId(replica)), bytes);
    }

    /// Lets the replies to clients arrive in order, as on a connection, so that each refusal has its cause.
    pub fn keep_replies_in_order(&self) {
        let clients = self.cluster().nodes.len() as u16;
        for replica in 0..clients {
            self.network().fixed.insert((replica, clients), 500);
        }
    }

    /// Takes the packets that wait for any client.
    pub fn take_replies(&self) -> Vec<Packet> {
        let mut cluster = self.cluster();
        let codec = cluster.config.codec();
        let replies = cluster.external_clients.values_mut().flat_map(std::mem::take);
        replies.map(|(_, bytes)| codec.decode(&bytes).unwrap().1).collect()
    }

    /// Changes the delays or the faults of all links.
    pub fn set_network(&self, change: fn(&mut Settings)) {
        change(&mut self.cluster().network.settings);
    }

    /// Returns the network.
    pub fn network(&self) -> RefMut<'_, Network> {
        RefMut::map(self.0.borrow_mut(), |world| &mut world.cluster.network)
    }

    /// Returns the bytes that one replica has sent to another on their connections.
    pub fn sent_bytes(&self, from: u16, to: u16) -> u64 {
        self.network().sent_bytes.get(&(from, to)).copied().unwrap_or_default()
    }

    /// Sets the round trip of a connection. The number after the last replica stands for all clients.
    pub fn set_round_trip(&self, (a, b): (u16, u16), ms: u64) {
        self.network().fixed.extend([(a, b), (b, a)].map(|link| (link, ms * 500)));
    }

    /// Advances virtual time, and asserts that the simulation has not ended with a failure.
    pub fn pass(&self, time: Duration) {
        let cluster = &mut self.0.borrow_mut().cluster;
        let end = cluster.now + time.as_micros() as u64;
        while cluster.next(end) {}
        assert_eq!(cluster.end, None);
    }

    /// Returns the host of a running replica.
    pub fn host(&self, replica: u16) -> RefMut<'_, Host> {
        RefMut::map(self.0.borrow_mut(), |world| {
            let node = &mut world.cluster.nodes[usize::from(replica)];
            node.host.as_mut().expect("the replica runs")
        })
    }

    /// Returns a copy of the value of a replica.
    pub fn value(&self, replica: u16) -> S {
        self.host(replica).state().durable.value().get::<S>().clone()
    }

    /// Returns the number of updates, queries and status requests to each replica since the last call.
    pub fn sent(&self) -> [Vec<u64>; 3] {
        let sent = &mut self.0.borrow_mut().sent;
        let none = sent.clone().map(|counts| vec![0; counts.len()]);
        std::mem::replace(sent, none)
    }
}

impl<S: Service> Clock for SharedCluster<S> {
    fn now(&self) -> Duration {
        Duration::from_micros(self.0.borrow().cluster.now)
    }
}

impl<S: Service> Transport for Socket<S> {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        let World { cluster, sent } = &mut *self.0.0.borrow_mut();
        let codec = cluster.config.codec();
        let kind = match codec.decode(&bytes).map(|(_, packet)| packet) {
            Ok(Packet::Message(Message::Update(_))) => Some(0),
            Ok(Packet::Message(Message::Query { .. })) => Some(1),
            Ok(Packet::StatusRequest { .. }) => Some(2),
            Ok(
                Packet::Poll(_)
                | Packet::Relay(_)
                | Packet::LossesRequest
                | Packet::ExportRequest(_),
            ) => None,
            Err(_) if bytes == description::request() => None,
            other => panic!("a client sends {other:?}"),
        };
        if let Some(kind) = kind {
            sent[kind][usize::from(to.socket.port() - 4_000)] += 1;
        }

        cluster.send(self.1, to.socket, bytes);
        Ok(())
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        let cluster = &mut self.0.0.borrow_mut().cluster;
        let end = cluster.now + wait.as_nanos().div_ceil(1_000) as u64;
        loop {
            let inbox =
                cluster.external_clients.get_mut(&self.1).expect("the client has an address");
            if let Some((from, bytes)) = inbox.pop_front() {
                return Ok(Some((from.into(), bytes)));
            }
            if !cluster.next(end) {
                assert_eq!(cluster.end, None);
                return Ok(None);
            }
        }
    }

    /// Succeeds only if there is no address to take a request back from. The real transport succeeds then
    /// too.
    fn cancel_unsent(&mut self, from: &[SocketAddr]) -> bool {
        from.is_empty()
    }

    fn link(&self, to: SocketAddr) -> Option<Link> {
        self.0.0.borrow().cluster.link(self.1, to)
    }
}
