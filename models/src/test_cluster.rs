//! An in-memory cluster that runs the real handlers, for tests that decide which messages arrive and when.
//!
//! There is no clock, so a test fires the timers that it needs. The cluster checks nothing itself: a [`Hook`]
//! sees each step. Hosts, disks and time are the subject of the simulator.

use crate::{Transcript, seeded_bugs::Variant};
use chinwag_proto::{
    Destination, Effects, Event, Message, Sender, Timer,
    causal::{
        ClientId, FrontEnd, FrontEndState, ReplicaId, RequestId, Routing, Serial, Timestamp, Update,
    },
    membership::Membership,
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState, Steps},
    service::{Request, Service},
};
use std::collections::{BTreeMap, BTreeSet};

/// [`TestCluster::deliver_all`] panics after this many messages, because they seem to be endless.
const DELIVERIES_MAX: usize = 100_000;

/// [`TestCluster::settle`] panics after this many rounds of gossip.
const GOSSIP_ROUNDS_MAX: usize = 100;

/// Replicas, clients, and the messages in flight between them.
#[derive(Clone)]
pub struct TestCluster<S: Service, H: Hook<S>> {
    /// The current members.
    pub membership: Membership,
    /// The replicas by their numbers, including those that have been replaced.
    pub replicas: Vec<TestReplica<S>>,
    /// The clients by their numbers, which are also their identifiers.
    pub clients: Vec<TestClient<S>>,
    /// Messages in flight, oldest first.
    pub network: Vec<Packet<S>>,
    /// Above this number of messages in flight, the network loses the oldest ones.
    pub network_max: usize,
    /// Replicas that exchange messages only with clients, and not with other replicas.
    pub isolated: BTreeSet<ReplicaId>,
    /// The events of all nodes so far.
    pub events: Vec<(Sender, Event<S>)>,
    /// The observer of each step.
    pub hook: H,
    variant: Variant,
    /// The number of updates that each replica starts out having accepted, and the initial serial number of
    /// every client.
    first_count: u64,
    /// The number of messages sent so far, by kind.
    sent: BTreeMap<&'static str, usize>,
    /// The number of the last operation or query of a [`Step`].
    last_request: u64,
    /// The first failure of the hook. After it, replicas take no more steps.
    failure: Option<H::Failure>,
}

/// A replica with its disk.
#[derive(Clone)]
pub struct TestReplica<S: Service> {
    /// The settings of the replica.
    pub node: ReplicaNode,
    /// The state, or `None` while the replica is down.
    pub state: Option<ReplicaState<S>>,
    /// The durable state at the last crash.
    pub checkpoint: DurableState<S>,
    /// The changes since the checkpoint.
    pub journal: Vec<Change<S>>,
    /// The timers that the replica has started, and that have not fired.
    pub timers: BTreeSet<Timer>,
}

/// A client with the results that it has received.
#[derive(Clone)]
pub struct TestClient<S: Service> {
    /// The settings of the client.
    pub node: FrontEnd,
    /// The state of the client.
    pub state: FrontEndState<S>,
    /// The answers to its queries, in the order of arrival.
    pub answers: Vec<S::Answer>,
    /// The messages from other clients, in the order of arrival.
    pub told: Vec<String>,
}

/// A message in flight.
#[derive(Clone, Debug)]
pub struct Packet<S: Service> {
    /// The sequence number of the message in this run. Duplicates and fragments have that of their original.
    pub number: usize,
    /// The sender.
    pub from: Sender,
    /// The receiver.
    pub to: Sender,
    /// The content.
    pub message: Message<S>,
}

/// An observer of a [`TestCluster`]. It can panic, or return a failure for [`TestCluster::check`].
#[expect(unused_variables, reason = "the names document the parameters")]
pub trait Hook<S: Service> {
    /// The description of a wrong step.
    type Failure: Clone;

    /// A replica has started from its checkpoint.
    fn replica_started(&mut self, replica: &TestReplica<S>) -> Result<(), Self::Failure> {
        Ok(())
    }

    /// A running replica is about to crash. `recovered` is the result of replaying its journal on its
    /// checkpoint.
    fn before_crash(
        &mut self,
        replica: &TestReplica<S>,
        recovered: &DurableState<S>,
    ) -> Result<(), Self::Failure> {
        Ok(())
    }

    /// A replica is about to handle an input.
    fn before_replica_step(
        &mut self,
        node: &ReplicaNode,
        state: &ReplicaState<S>,
        input: &Input<S>,
    ) -> Result<(), Self::Failure> {
        Ok(())
    }

    /// A replica has handled an input.
    fn after_replica_step(
        &mut self,
        node: &ReplicaNode,
        state: &ReplicaState<S>,
        fx: &Effects<S>,
    ) -> Result<(), Self::Failure> {
        Ok(())
    }

    /// A client has begun a session.
    fn client_started(&mut self, client: usize) {}

    /// A client is about to make a request, which will have this identifier.
    fn before_request(&mut self, client: usize, id: RequestId, request: &Request<S>) {}

    /// A client has handled an input. `before` is its timestamp before that step.
    fn after_client_step(
        &mut self,
        client: usize,
        before: &Timestamp,
        state: &FrontEndState<S>,
        fx: &Effects<S>,
    ) {
    }

    /// A node has sent a message.
    fn sent(&mut self, packet: &Packet<S>) {}

    /// A message is about to reach its receiver.
    fn arrives(&mut self, packet: &Packet<S>) {}
}

/// The members and the settings of a cluster in a random run.
#[derive(Clone, Debug)]
pub struct Setting {
    /// The number of replicas.
    pub replicas: u16,
    /// The number of clients.
    pub clients: usize,
    /// The number of replicas to which a client sends each update.
    pub copies: u16,
    /// See [`ReplicaNode::batch`].
    pub batch: u32,
    /// See [`ReplicaNode::pulls`].
    pub pulls: bool,
    /// Whether a replica gossips only to the next one.
    pub ring: bool,
    /// See [`ReplicaNode::relays`].
    pub relays: bool,
    /// The number of updates that each replica starts out having accepted, and the initial serial number of
    /// every client.
    pub first_count: u64,
}

/// A step of a random run. Numbers of clients (`usize`), replicas (`u16`) and messages (`usize`) are taken
/// modulo the number of candidates.
#[derive(Clone, Debug)]
pub enum Step {
    /// One of all possible small steps, with equal probability.
    Any(usize),
    /// A client makes an update.
    Update(usize),
    /// A client makes an update that does not wait for its earlier ones.
    Independent(usize),
    /// A client makes a query.
    Query(usize),
    /// A client sends a message to another one.
    Tell(usize, usize),
    /// A client turns to another replica.
    Turn(usize, u16),
    /// A client retries its outstanding requests.
    Retry(usize),
    /// A client loses its state.
    RestartClient(usize),
    /// A replica receives a request with dependencies that its client has never seen.
    Forge(u16, u64),
    /// A message arrives.
    Deliver(usize),
    /// One of the four latest messages arrives.
    DeliverRecent(usize),
    /// A message is lost.
    Drop(usize),
    /// A message is duplicated.
    Duplicate(usize),
    /// A gossip message is split into fragments of this many records.
    Fragment(usize, usize),
    /// The gossip timer of a replica for a peer fires.
    Tick(u16, u16),
    /// A replica stops.
    Crash(u16),
    /// A replica starts if it is down.
    Recover(u16),
    /// A replica crashes and restarts immediately.
    Restart(u16),
    /// A replica receives an update, and its client receives the reply.
    Post(usize, u16),
    /// A replica receives a query, and its client receives the answer.
    Read(usize, u16),
    /// A gossip message is sent and arrives.
    Gossip(u16, u16),
    /// A gossip message arrives in fragments, the last one first.
    GossipBackwards(u16, u16),
    /// All messages in flight to a replica arrive, the latest first.
    Flood(u16),
}

/// A service with numbered operations and queries, for [`TestCluster::play`].
pub trait Numbered: Service {
    /// Returns the operation with this number.
    fn op(number: u64) -> Self::Op;
    /// Returns the query with this number.
    fn query(number: u64) -> Self::Query;
}

impl Numbered for Transcript {
    fn op(number: u64) -> u8 {
        number as u8
    }

    fn query(_: u64) {}
}

impl Setting {
    /// Returns the members.
    pub fn membership(&self) -> Membership {
        Membership::new(self.replicas)
    }

    /// Applies the settings to a replica.
    pub fn configure(&self, node: &mut ReplicaNode) {
        let ReplicaNode { id, membership, .. } = *node;
        node.batch = self.batch;
        node.pulls = self.pulls;
        node.relays = self.relays;
        if self.ring {
            let next = ReplicaId((id.0 + 1) % membership.replicas);
            node.partners = [next].into_iter().filter(|peer| *peer != id).collect();
        }
    }
}

impl<S: Service> TestReplica<S> {
    /// Creates a replica that is down.
    pub fn new(node: ReplicaNode, checkpoint: DurableState<S>) -> Self {
        Self { node, state: None, checkpoint, journal: Vec::new(), timers: BTreeSet::new() }
    }

    /// Returns the durable part of the state, also while the replica is down.
    pub fn durable(&self) -> &DurableState<S> {
        self.state.as_ref().map_or(&self.checkpoint, |state| &state.durable)
    }
}

impl<S: Service> TestClient<S> {
    /// Returns whether all requests are complete.
    pub fn is_idle(&self) -> bool {
        self.state.in_flight.is_empty() && self.state.outbox.is_empty()
    }
}

impl<S: Service> Packet<S> {
    /// Returns whether the message is of this kind.
    pub fn is(&self, kind: &str) -> bool {
        self.message.kind() == kind
    }

    /// Returns whether this replica is the receiver.
    pub fn goes_to(&self, to: ReplicaId) -> bool {
        self.to == Sender::Replica(to)
    }

    /// Returns whether these replicas are the sender and the receiver.
    pub fn goes(&self, from: ReplicaId, to: ReplicaId) -> bool {
        self.from == Sender::Replica(from) && self.goes_to(to)
    }
}

impl<S: Service, H: Hook<S>> TestCluster<S, H> {
    /// Starts empty replicas, which gossip to all others unless `configure` changes that.
    pub fn new(
        membership: Membership,
        variant: Variant,
        hook: H,
        configure: impl Fn(&mut ReplicaNode),
    ) -> Self {
        Self::starting_at(0, membership, variant, hook, configure)
    }

    /// Starts the replicas and the clients of a setting. `configure` makes further changes.
    pub fn with_setting(
        setting: &Setting,
        variant: Variant,
        hook: H,
        configure: impl Fn(&mut ReplicaNode),
    ) -> Self {
        let membership = setting.membership();
        let mut cluster =
            Self::starting_at(setting.first_count, membership, variant, hook, |node| {
                setting.configure(node);
                configure(node);
            });

        for client in 0..setting.clients {
            let home = ReplicaId(client as u16 % membership.replicas);
            cluster.client_with(Routing::Home(home), |node| node.copies = setting.copies);
        }
        cluster
    }

    fn starting_at(
        first_count: u64,
        membership: Membership,
        variant: Variant,
        hook: H,
        configure: impl Fn(&mut ReplicaNode),
    ) -> Self {
        let replica = |id| {
            let mut node = ReplicaNode::new(id, membership).with_rules(variant.rules);
            configure(&mut node);
            TestReplica::new(node, replica_at(membership, first_count))
        };

        let mut cluster = Self {
            membership,
            replicas: membership.members().map(replica).collect(),
            clients: Vec::new(),
            network: Vec::new(),
            network_max: usize::MAX,
            isolated: BTreeSet::new(),
            events: Vec::new(),
            hook,
            variant,
            first_count,
            sent: BTreeMap::new(),
            last_request: 0,
            failure: None,
        };

        cluster.recover_all();
        cluster
    }

    /// Returns the first failure of the hook.
    pub fn check(&self) -> Result<(), H::Failure> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    // ---- clients ----

    /// Adds a client that prefers this replica. Returns its number.
    pub fn client(&mut self, home: ReplicaId) -> usize {
        self.client_with(Routing::Home(home), |_| ())
    }

    /// Adds a client, and returns its number. A message that it addresses to any replica goes to the one that
    /// [`TestCluster::turn_to`] or its routing has selected.
    pub fn client_with(&mut self, routing: Routing, configure: impl Fn(&mut FrontEnd)) -> usize {
        let client = self.clients.len();
        let id = ClientId(client as u64);
        let mut node = FrontEnd::new(id, 0, self.membership, routing);
        configure(&mut node);
        let mut state = node.start(timestamp_at(self.membership, self.first_count));
        state.next = self.first_count;

        self.clients.push(TestClient { node, state, answers: Vec::new(), told: Vec::new() });
        self.hook.client_started(client);
        client
    }

    /// Lets the client lose its state, and restart with its next incarnation and the current members.
    pub fn restart_client(&mut self, client: usize) {
        let TestClient { node, state, .. } = &mut self.clients[client];
        node.incarnation += 1;
        node.membership = self.membership;
        *state = node.start(timestamp_at(self.membership, self.first_count));
        self.hook.client_started(client);
    }

    /// Sends the client's next request to this replica.
    pub fn turn_to(&mut self, client: usize, replica: ReplicaId) {
        self.clients[client].state.contact = replica;
    }

    /// Makes a request, which stays in flight.
    pub fn request(&mut self, client: usize, request: Request<S>) -> RequestId {
        let TestClient { node, state, .. } = &self.clients[client];
        let queued = state.outbox.iter().filter(|r| !matches!(r, Request::Tell { .. })).count();
        let serial = Serial { incarnation: node.incarnation, number: state.next + queued as u64 };
        let id = RequestId { client: node.id, serial };

        self.hook.before_request(client, id, &request);
        self.step_client(client, Input::Request(request));
        id
    }

    /// Sends an update, which stays in flight.
    pub fn update(&mut self, client: usize, op: impl Into<S::Op>) -> RequestId {
        self.request(client, Request::Update(op.into()))
    }

    /// Sends an update and delivers it and the reply, but no other message. Returns its timestamp.
    pub fn post(&mut self, client: usize, op: impl Into<S::Op>) -> Timestamp {
        let id = self.update(client, op);
        self.exchange(id);
        self.acknowledged_ts(id).unwrap_or_else(|| panic!("{id:?} got no timestamp"))
    }

    /// Sends a query to the client's replica. Returns the answer if it comes immediately.
    pub fn ask(&mut self, client: usize) -> Option<S::Answer>
    where
        S: Service<Query = ()>,
    {
        let count = self.clients[client].answers.len();
        let id = self.request(client, Request::Query(()));
        self.exchange(id);
        self.clients[client].answers.get(count).cloned()
    }

    /// Sends a message from one client to another, which stays in flight.
    pub fn tell(&mut self, from: usize, to: usize, body: &str) {
        let to = self.clients[to].node.id;
        self.request(from, Request::Tell { to, body: body.into() });
    }

    /// Delivers this request, and then the reply.
    pub fn exchange(&mut self, request: RequestId) {
        self.deliver_where(|packet| match &packet.message {
            Message::Update(Update { id, .. }) | Message::Query { id, .. } => *id == request,
            _ => false,
        });
        self.deliver_where(|packet| match &packet.message {
            Message::UpdateReply { id, .. }
            | Message::QueryReply { id, .. }
            | Message::Refused { id, .. } => *id == request,
            _ => false,
        });
    }

    /// Fires the retry timer of every outstanding request of this client.
    pub fn retry(&mut self, client: usize) {
        let numbers: Vec<_> = self.clients[client].state.in_flight.keys().copied().collect();
        for number in numbers {
            self.step_client(client, Input::Timer(Timer::Retry { number }));
        }
    }

    // ---- the network ----

    /// Delivers one message.
    pub fn deliver(&mut self, index: usize) {
        let packet = self.network.remove(index);
        self.arrive(packet);
    }

    /// Delivers the selected messages in flight, oldest first. The messages that they cause stay in flight.
    pub fn deliver_where(&mut self, is_selected: impl Fn(&Packet<S>) -> bool) -> usize {
        let taken = self.take_where(is_selected);
        let count = taken.len();
        for packet in taken {
            self.arrive(packet);
        }
        count
    }

    /// Removes the selected messages from the network. The test can drop them, or deliver them later.
    pub fn take_where(&mut self, is_selected: impl Fn(&Packet<S>) -> bool) -> Vec<Packet<S>> {
        self.network.extract_if(.., |packet| is_selected(packet)).collect()
    }

    /// Delivers all messages, including those that they cause.
    pub fn deliver_all(&mut self) {
        for _ in 0..DELIVERIES_MAX {
            if self.network.is_empty() {
                return;
            }
            self.deliver(0);
        }
        panic!("messages cause messages without end: {:?}", self.network.first());
    }

    /// Delivers a message. Crashed replicas and unknown clients receive nothing.
    pub fn arrive(&mut self, packet: Packet<S>) {
        if let (Sender::Replica(from), Sender::Replica(to)) = (packet.from, packet.to)
            && (self.isolated.contains(&from) || self.isolated.contains(&to))
        {
            return;
        }

        self.hook.arrives(&packet);
        let input = Input::Message(packet.from, packet.message);
        match packet.to {
            Sender::Replica(to) => self.step_replica(to, input),
            Sender::FrontEnd(ClientId(to)) if to < self.clients.len() as u64 => {
                self.step_client(to as usize, input);
            }
            Sender::FrontEnd(_) => {}
        }
    }

    /// Moves a message to the end of the network. Gossip is split into fragments of `size` records.
    fn fragment(&mut self, index: usize, size: usize) {
        let packet = self.network.remove(index);
        let Message::Gossip(gossip) = packet.message else { return self.network.push(packet) };
        for fragment in gossip.fragments(size, |_| 1) {
            self.network.push(Packet { message: Message::Gossip(fragment), ..packet });
        }
    }

    // ---- gossip ----

    /// Fires a gossip timer, unless both replicas are the same. The messages stay in flight.
    pub fn tick(&mut self, from: ReplicaId, to: ReplicaId) {
        if from != to {
            self.step_replica(from, Input::Timer(Timer::Gossip { to }));
        }
    }

    /// Fires a gossip timer, and delivers the gossip.
    pub fn gossip(&mut self, from: ReplicaId, to: ReplicaId) {
        self.tick(from, to);
        self.deliver_where(|packet| packet.is("gossip") && packet.goes(from, to));
    }

    /// Returns whether a replica has a reason to gossip to a peer.
    pub fn should_gossip(&self, from: ReplicaId, to: ReplicaId) -> bool {
        let TestReplica { node, state, .. } = &self.replicas[from.index()];
        state.as_ref().is_some_and(|state| node.should_gossip(state, to))
    }

    /// Delivers all messages and fires timers until no replica has a reason to gossip. Returns the number of
    /// rounds.
    pub fn settle(&mut self) -> usize {
        for round in 0..GOSSIP_ROUNDS_MAX {
            self.deliver_all();
            let mut links = pairs(self.membership);
            links.retain(|(from, to)| self.should_gossip(*from, *to));
            if links.is_empty() {
                return round;
            }

            for (from, to) in links {
                self.tick(from, to);
            }
        }
        panic!("gossip never ends");
    }

    // ---- crashes ----

    /// Stops a replica, which keeps only its checkpoint and its journal.
    pub fn crash(&mut self, id: ReplicaId) {
        let replica = &mut self.replicas[id.index()];
        if replica.state.is_none() || self.failure.is_some() {
            return;
        }

        let mut recovered = replica.checkpoint.clone();
        for change in &replica.journal {
            self.variant.driver.commit(&mut recovered, self.variant.rules, change);
        }
        self.failure = self.hook.before_crash(replica, &recovered).err();
        *replica = TestReplica::new(replica.node.clone(), recovered);
    }

    /// Starts a replica from its disk. A running replica crashes first.
    pub fn recover(&mut self, id: ReplicaId) {
        self.crash(id);
        if self.failure.is_some() {
            return;
        }

        let replica = &mut self.replicas[id.index()];
        let mut fx = Effects::default();
        replica.state =
            Some(self.variant.driver.start(&replica.node, replica.checkpoint.clone(), &mut fx));
        self.perform(id, fx);
        self.failure = self.hook.replica_started(&self.replicas[id.index()]).err();
    }

    /// Starts all members that are down.
    pub fn recover_all(&mut self) {
        for id in self.membership.members() {
            if self.replicas[id.index()].state.is_none() {
                self.recover(id);
            }
        }
    }

    // ---- steps ----

    /// Lets a replica handle an input, unless it is down.
    pub fn step_replica(&mut self, id: ReplicaId, input: Input<S>) {
        let TestReplica { node, state, timers, .. } = &mut self.replicas[id.index()];
        let (Some(state), None) = (state, &self.failure) else { return };

        if let Input::Timer(timer) = &input {
            timers.remove(timer);
        }

        let mut fx = Effects::default();
        let result = self.hook.before_replica_step(node, state, &input).and_then(|()| {
            fx = self.variant.driver.replica(node, state, input);
            self.hook.after_replica_step(node, state, &fx)
        });
        self.failure = result.err();
        self.perform(id, fx);
    }

    /// Carries out the effects of a step of a replica.
    fn perform(&mut self, id: ReplicaId, mut fx: Effects<S>) {
        let replica = &mut self.replicas[id.index()];
        // As in a real replica, journal entries are written before messages are sent.
        replica.journal.append(&mut fx.journal);
        replica.timers.extend(&fx.start_timers);
        self.send(Sender::Replica(id), id, fx);
    }

    fn step_client(&mut self, client: usize, input: Input<S>) {
        let TestClient { node, state, answers, told } = &mut self.clients[client];
        let before = state.ts.clone();
        let fx = self.variant.driver.client(node, state, input);

        for event in &fx.events {
            match event {
                Event::Answered { answer, .. } => answers.push(answer.clone()),
                Event::Told { body } => told.push(String::from_utf8_lossy(body).into()),
                Event::Acknowledged { .. }
                | Event::StateLost { .. }
                | Event::Panicked(_)
                | Event::QueryRefused { .. } => {}
            }
        }
        self.hook.after_client_step(client, &before, state, &fx);

        let from = Sender::FrontEnd(node.id);
        let contact = state.contact;
        self.send(from, contact, fx);
    }

    /// Records the events of a step, and sends its messages. Those addressed to any replica go to `contact`.
    fn send(&mut self, from: Sender, contact: ReplicaId, fx: Effects<S>) {
        self.events.extend(fx.events.into_iter().map(|event| (from, event)));

        for (to, message) in fx.sends {
            let to = match to {
                Destination::Replica(to) => Sender::Replica(to),
                Destination::AnyReplica | Destination::AnyMember => Sender::Replica(contact),
                Destination::FrontEnd(to) => Sender::FrontEnd(to),
            };
            let packet = Packet { number: self.messages(), from, to, message };
            *self.sent.entry(packet.message.kind()).or_default() += 1;
            self.hook.sent(&packet);
            self.network.push(packet);
        }

        let surplus = self.network.len().saturating_sub(self.network_max);
        self.network.drain(..surplus);
    }

    // ---- observations ----

    /// Returns the state of a running replica.
    pub fn state(&self, id: ReplicaId) -> &ReplicaState<S> {
        self.replicas[id.index()].state.as_ref().expect("the replica is up")
    }

    /// Returns the durable part of the state of a running replica.
    pub fn replica(&self, id: ReplicaId) -> &DurableState<S> {
        &self.state(id).durable
    }

    /// Returns `(replica timestamp, value timestamp)`.
    pub fn timestamps(&self, id: ReplicaId) -> (Timestamp, Timestamp) {
        let replica = self.replica(id);
        (replica.replica_ts().clone(), replica.value_ts().clone())
    }

    /// Returns the timestamp that the client received for its update.
    pub fn acknowledged_ts(&self, id: RequestId) -> Option<Timestamp> {
        self.events.iter().find_map(|(_, event)| match event {
            Event::Acknowledged { id: stamped, ts, .. } if *stamped == id => Some(ts.clone()),
            _ => None,
        })
    }

    /// Returns the number of messages of this kind that were sent.
    pub fn count(&self, kind: &'static str) -> usize {
        self.sent.get(kind).copied().unwrap_or_default()
    }

    /// Returns the number of all messages that were sent.
    pub fn messages(&self) -> usize {
        self.sent.values().sum()
    }
}

impl<S: Numbered, H: Hook<S>> TestCluster<S, H> {
    /// Performs a step. Returns the first failure of the hook.
    pub fn play(&mut self, step: &Step) -> Result<(), H::Failure> {
        let replicas = self.membership.replicas;
        let rm = |n: u16| ReplicaId(n % replicas);
        let clients = self.clients.len();
        let in_flight = self.network.len();

        match *step {
            Step::Any(choice) => return self.play(&self.any_step(choice)),
            Step::Update(client) => {
                self.next_request(client % clients, |n| Request::Update(S::op(n)))
            }
            Step::Independent(client) => {
                self.next_request(client % clients, |n| Request::Independent(S::op(n)));
            }
            Step::Query(client) => {
                self.next_request(client % clients, |n| Request::Query(S::query(n)))
            }
            Step::Tell(from, to) => self.tell(from % clients, to % clients, ""),
            Step::Turn(client, to) => self.turn_to(client % clients, rm(to)),
            Step::Retry(client) => self.retry(client % clients),
            Step::RestartClient(client) => self.restart_client(client % clients),
            Step::Forge(at, claim) => self.forge(rm(at), claim),
            Step::Deliver(_)
            | Step::DeliverRecent(_)
            | Step::Drop(_)
            | Step::Duplicate(_)
            | Step::Fragment(..)
                if in_flight == 0 => {}
            Step::Deliver(n) => self.deliver(n % in_flight),
            Step::DeliverRecent(n) => self.deliver(in_flight - 1 - n % 4 % in_flight),
            Step::Drop(n) => drop(self.network.remove(n % in_flight)),
            Step::Duplicate(n) => {
                let packet = self.network.remove(n % in_flight);
                self.network.extend([packet.clone(), packet]);
            }
            Step::Fragment(n, size) => self.fragment(n % in_flight, size),
            Step::Tick(from, to) => self.tick(rm(from), rm(to)),
            Step::Crash(id) => self.crash(rm(id)),
            Step::Recover(id) if self.replicas[rm(id).index()].state.is_some() => {}
            Step::Recover(id) | Step::Restart(id) => self.recover(rm(id)),
            Step::Post(client, at) | Step::Read(client, at) => {
                let is_post = matches!(step, Step::Post(..));
                self.turn_to(client % clients, rm(at));
                self.play(&if is_post { Step::Update(client) } else { Step::Query(client) })?;
                let id = Sender::FrontEnd(self.clients[client % clients].node.id);
                self.deliver_where(|packet| packet.from == id);
                self.deliver_where(|packet| packet.to == id);
            }
            Step::Gossip(from, to) => {
                self.tick(rm(from), rm(to));
                self.deliver_where(|packet| packet.goes(rm(from), rm(to)));
            }
            Step::GossipBackwards(from, to) => {
                self.tick(rm(from), rm(to));
                for index in (0..self.network.len()).rev() {
                    self.fragment(index, 1);
                }
                self.network.reverse();
                self.deliver_where(|packet| packet.goes(rm(from), rm(to)));
            }
            Step::Flood(to) => {
                self.network.reverse();
                self.deliver_where(|packet| packet.goes_to(rm(to)));
            }
        }

        self.check()
    }

    /// Lists all small steps that are possible now, and returns the one that `choice` selects.
    fn any_step(&self, choice: usize) -> Step {
        let replicas = 0..self.membership.replicas;
        let mut steps = Vec::new();
        for kind in [Step::Deliver, Step::Duplicate, Step::Drop, |n| Step::Fragment(n, 1)] {
            steps.extend((0..self.network.len()).map(kind));
        }
        for client in 0..self.clients.len() {
            steps.extend([
                Step::Update(client),
                Step::Independent(client),
                Step::Query(client),
                Step::Retry(client),
            ]);
            steps.extend(replicas.clone().map(|to| Step::Turn(client, to)));
        }
        for from in replicas.clone() {
            steps.extend(replicas.clone().map(|to| Step::Tick(from, to)));
            steps.push(Step::Restart(from));
        }

        steps.swap_remove(choice % steps.len())
    }

    fn next_request(&mut self, client: usize, request: impl FnOnce(u64) -> Request<S>) {
        self.last_request += 1;
        self.request(client, request(self.last_request));
    }

    /// Sends a forged request. In `claim`, two bits per replica select the dependencies, bits 32 to 35 the
    /// serial number, and bits 36 and 37 whether it is a query.
    fn forge(&mut self, at: ReplicaId, claim: u64) {
        self.last_request += 1;
        let count = |origin: u16| self.first_count + (claim >> (2 * origin) & 3);
        let prev: Timestamp = (0..self.membership.replicas).map(count).collect();
        let serial = Serial { incarnation: 7, number: self.first_count + (claim >> 32 & 15) };
        let id = RequestId { client: ClientId(u64::MAX), serial };

        let message = if claim >> 36 & 3 == 0 {
            Message::Query { id, prev, query: S::query(self.last_request) }
        } else {
            let op = S::op(self.last_request);
            Message::Update(Update {
                id,
                period: 0,
                acknowledged: Serial::default(),
                prev,
                op,
                time_ms: 0,
            })
        };
        self.step_replica(at, Input::Message(Sender::FrontEnd(id.client), message));
    }
}

/// Returns all ordered pairs of different replicas.
pub fn pairs(membership: Membership) -> Vec<(ReplicaId, ReplicaId)> {
    let all = || membership.members();
    all().flat_map(|from| all().filter(move |to| from != *to).map(move |to| (from, to))).collect()
}

fn timestamp_at(membership: Membership, count: u64) -> Timestamp {
    (0..membership.replicas).map(|_| count).collect()
}

/// Returns a replica after this many updates of each origin. All of them have left the log and the
/// executed operation table.
pub(crate) fn replica_at<S: Service>(membership: Membership, count: u64) -> DurableState<S> {
    let mut replica = DurableState::<S>::empty(membership.replicas.into());
    if count > 0 {
        let ts = timestamp_at(membership, count);
        replica.causal.replica_ts = ts.clone();
        replica.causal.value_ts = ts.clone();
        replica.causal.discard(&ts);
    }
    replica
}
