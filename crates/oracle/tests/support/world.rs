//! A cluster in memory that compares every step of its replicas.

use chinwag::{
    ReplicaId, RequestId, Timestamp,
    protocol::{
        Change, ClientId, Destination, Effects, FrontEnd, FrontEndState, Input, ManagerState,
        Membership, Message, Replica, ReplicaManager, Request, Routing, Rules, Sender, Serial,
        Timer, Update,
    },
    services::{Store, StoreOp, StoreQuery},
};
use chinwag_oracle::{Mismatch, Oracle, TraceEvent, TraceEventKind};

/// A service with numbered operations and queries.
pub trait Numbered: chinwag::protocol::Hashable {
    fn op(number: u64) -> Self::Op;
    fn query(number: u64) -> Self::Query;
}

impl Numbered for Store {
    fn op(number: u64) -> StoreOp {
        StoreOp::Put { key: key(number), value: number.to_string() }
    }

    fn query(number: u64) -> StoreQuery {
        StoreQuery::Get(key(number))
    }
}

fn key(number: u64) -> String {
    ["x", "y"][number as usize % 2].into()
}

/// Messages in flight. Above this limit, the network loses the oldest ones.
const NETWORK_MAX: usize = 60;

/// The members of the cluster.
#[derive(Clone, Debug)]
pub struct Setting {
    pub writable: u16,
    pub read_only: u16,
    pub clients: usize,
    pub copies: u16,
    pub batch: u32,
    pub pulls: bool,
    pub ring: bool,
    pub relays: bool,
    /// The initial count of every replica, and the initial serial number of every client.
    pub first: u64,
}

/// The next event. Numbers are taken modulo the number of candidates.
#[derive(Clone, Debug)]
pub enum Step {
    /// One of all possible steps, with equal probability.
    Any(usize),
    Update(usize),
    Independent(usize),
    Query(usize),
    Tell(usize, usize),
    Turn(usize, u16),
    Retry(usize),
    Restart(usize),
    /// An update, or a query, of a client that claims dependencies it has never seen.
    Lie(u16, u64),
    Deliver(usize),
    Lose(usize),
    Repeat(usize),
    Cut(usize),
    Tick(u16, u16),
    Crash(u16),
    /// A replica receives an update, and its client receives the reply.
    Post(usize, u16),
    /// A replica receives a query, and its client receives the answer.
    Read(usize, u16),
    /// A gossip message is sent and arrives.
    Meet(u16, u16),
    /// A gossip message arrives in fragments, the last one first.
    MeetBackwards(u16, u16),
    /// All messages in flight to a replica arrive, the latest first.
    Flood(u16),
}

struct Manager<S: chinwag::protocol::Hashable> {
    node: ReplicaManager,
    state: ManagerState<S>,
    checkpoint: Replica<S>,
    /// The changes since the checkpoint.
    journal: Vec<Change<S>>,
}

struct Packet<S: chinwag::protocol::Hashable> {
    from: Sender,
    to: Sender,
    message: Message<S>,
}

/// Replicas, clients and a network.
pub struct World<'a, S: chinwag::protocol::Hashable> {
    oracle: &'a Oracle,
    membership: Membership,
    managers: Vec<Manager<S>>,
    clients: Vec<(FrontEnd, FrontEndState<S>)>,
    network: Vec<Packet<S>>,
    /// See [`Setting::first`].
    first: u64,
    /// The number of the next operation.
    next: u64,
    /// The number of compared steps.
    pub compared: usize,
    /// The events of each replica, if the test records them.
    pub tape: Option<Vec<Vec<TraceEvent<S>>>>,
}

impl<'a, S: Numbered> World<'a, S> {
    pub fn new(
        oracle: &'a Oracle,
        setting: &Setting,
        rules: &'static Rules,
    ) -> Result<Self, Mismatch> {
        let membership = Membership::of(setting.writable).and_read_only(setting.read_only);
        let manager = |id| {
            let node = node(id, membership, setting).with_rules(rules);
            let checkpoint = replica_at(membership, setting.first);
            let state = oracle.start(&node, checkpoint.clone())?;
            Ok(Manager { node, state, checkpoint, journal: Vec::new() })
        };
        let client = |n: usize| {
            let home = Routing::Home(ReplicaId(n as u16 % membership.replicas));
            let mut node = FrontEnd::new(ClientId(n as u64), 0, membership, home).with_rules(rules);
            node.copies = setting.copies;
            let mut state = node.start(timestamp_at(membership, setting.first));
            state.next = setting.first;
            (node, state)
        };
        Ok(Self {
            oracle,
            membership,
            first: setting.first,
            managers: membership.members().map(manager).collect::<Result<_, Mismatch>>()?,
            clients: (0..setting.clients).map(client).collect(),
            network: Vec::new(),
            next: 0,
            compared: membership.replicas.into(),
            tape: None,
        })
    }

    /// Performs a step.
    pub fn play(&mut self, step: &Step) -> Result<(), Mismatch> {
        let replicas = self.membership.replicas;
        let clients = self.clients.len();
        let manager = |n: u16| ReplicaId(n % replicas);
        match *step {
            Step::Any(choice) => return self.any(choice),
            Step::Update(c) => self.request(c % clients, Request::Update),
            Step::Independent(c) => self.request(c % clients, Request::Independent),
            Step::Query(c) => self.query(c % clients),
            Step::Tell(a, b) => {
                let to = self.clients[b % clients].0.id;
                self.client(a % clients, Input::Request(Request::Tell { to, body: Vec::new() }));
            }
            Step::Turn(c, to) => self.clients[c % clients].1.contact = manager(to),
            Step::Retry(c) => self.retry(c % clients),
            Step::Restart(c) => self.restart(c % clients),
            Step::Lie(at, claim) => return self.lie(manager(at), claim),
            Step::Deliver(n) => return self.deliver(n),
            Step::Lose(n) => drop(self.take(n)),
            Step::Repeat(n) => self.repeat(n),
            Step::Cut(n) => self.cut(n),
            Step::Tick(a, b) => return self.tick(manager(a), manager(b)),
            Step::Crash(m) => return self.crash(manager(m)),
            Step::Post(c, at) => {
                self.clients[c % clients].1.contact = manager(at);
                self.request(c % clients, Request::Update);
                return self.exchange(c % clients);
            }
            Step::Read(c, at) => {
                self.clients[c % clients].1.contact = manager(at);
                self.query(c % clients);
                return self.exchange(c % clients);
            }
            Step::Meet(a, b) => {
                self.tick(manager(a), manager(b))?;
                return self.arrive(|p| p.is_between(manager(a), manager(b)));
            }
            Step::MeetBackwards(a, b) => {
                self.tick(manager(a), manager(b))?;
                for n in (0..self.network.len()).rev() {
                    self.cut(n);
                }
                self.network.reverse();
                return self.arrive(|p| p.is_between(manager(a), manager(b)));
            }
            Step::Flood(to) => {
                self.network.reverse();
                return self.arrive(|p| p.to == Sender::Replica(manager(to)));
            }
        }
        Ok(())
    }

    /// Performs one of all possible steps.
    fn any(&mut self, choice: usize) -> Result<(), Mismatch> {
        let mut steps = Vec::new();
        let packets = 0..self.network.len();
        steps.extend(packets.clone().map(Step::Deliver));
        steps.extend(packets.clone().map(Step::Repeat));
        steps.extend(packets.clone().map(Step::Lose));
        steps.extend(packets.map(Step::Cut));
        for client in 0..self.clients.len() {
            let independent = Step::Independent(client);
            let again = Step::Retry(client);
            steps.extend([Step::Update(client), independent, Step::Query(client), again]);
            steps.extend((0..self.membership.replicas).map(|to| Step::Turn(client, to)));
        }
        for a in 0..self.membership.replicas {
            steps.extend((0..self.membership.replicas).map(|b| Step::Tick(a, b)));
            steps.push(Step::Crash(a));
        }
        self.play(&steps.swap_remove(choice % steps.len()))
    }

    // ---- clients ----

    fn request(&mut self, client: usize, kind: fn(S::Op) -> Request<S>) {
        self.next += 1;
        self.client(client, Input::Request(kind(S::op(self.next))));
    }

    fn query(&mut self, client: usize) {
        self.next += 1;
        self.client(client, Input::Request(Request::Query(S::query(self.next))));
    }

    fn retry(&mut self, client: usize) {
        let numbers: Vec<_> = self.clients[client].1.in_flight.keys().copied().collect();
        for number in numbers {
            self.client(client, Input::Timer(Timer::Retry { number }));
        }
    }

    fn restart(&mut self, client: usize) {
        let (node, state) = &mut self.clients[client];
        node.incarnation += 1;
        *state = node.start(timestamp_at(self.membership, self.first));
    }

    fn client(&mut self, client: usize, input: Input<S>) {
        let (node, state) = &mut self.clients[client];
        let mut fx = Effects::default();
        node.handle(state, input, &mut fx);
        let id = node.id;
        let contact = state.contact;
        self.send(Sender::FrontEnd(id), contact, fx);
    }

    fn lie(&mut self, at: ReplicaId, claim: u64) -> Result<(), Mismatch> {
        self.next += 1;
        let counts =
            (0..self.membership.writable).map(|origin| self.first + (claim >> (2 * origin) & 3));
        let prev: Timestamp = counts.collect();
        let serial = Serial { incarnation: 7, number: self.first + (claim >> 32 & 15) };
        let id = RequestId { front_end: ClientId(u64::MAX), serial };
        let message = match claim >> 36 & 3 {
            0 => Message::Query { id, prev, query: S::query(self.next) },
            _ => {
                let acknowledged = Serial::default();
                let op = S::op(self.next);
                Message::Update(Update { id, acknowledged, prev, op })
            }
        };
        self.manager(at, Input::Message(Sender::FrontEnd(id.front_end), message))
    }

    /// Delivers all messages of a client, and the replies.
    fn exchange(&mut self, client: usize) -> Result<(), Mismatch> {
        let id = Sender::FrontEnd(self.clients[client].0.id);
        self.arrive(|p| p.from == id)?;
        self.arrive(|p| p.to == id)
    }

    // ---- the network ----

    fn take(&mut self, n: usize) -> Option<Packet<S>> {
        let flying = self.network.len();
        (flying > 0).then(|| self.network.remove(n % flying))
    }

    fn repeat(&mut self, n: usize) {
        let Some(packet) = self.take(n) else { return };
        let Packet { from, to, message } = &packet;
        self.network.push(Packet { from: *from, to: *to, message: message.clone() });
        self.network.push(packet);
    }

    fn cut(&mut self, n: usize) {
        let Some(Packet { from, to, message }) = self.take(n) else { return };
        match message {
            Message::Gossip(gossip) => {
                for fragment in gossip.fragments(1, |_| 1) {
                    self.network.push(Packet { from, to, message: Message::Gossip(fragment) });
                }
            }
            message => self.network.push(Packet { from, to, message }),
        }
    }

    fn arrive(&mut self, fits: impl Fn(&Packet<S>) -> bool) -> Result<(), Mismatch> {
        let (taken, left) = std::mem::take(&mut self.network).into_iter().partition(fits);
        self.network = left;
        Vec::into_iter(taken).try_for_each(|packet| self.hand_over(packet))
    }

    fn deliver(&mut self, n: usize) -> Result<(), Mismatch> {
        self.take(n).map_or(Ok(()), |packet| self.hand_over(packet))
    }

    fn hand_over(&mut self, packet: Packet<S>) -> Result<(), Mismatch> {
        let input = Input::Message(packet.from, packet.message);
        match packet.to {
            Sender::Replica(to) => self.manager(to, input),
            Sender::FrontEnd(ClientId(u64::MAX)) => Ok(()),
            Sender::FrontEnd(to) => {
                self.client(to.0 as usize, input);
                Ok(())
            }
        }
    }

    // ---- replicas ----

    fn tick(&mut self, from: ReplicaId, to: ReplicaId) -> Result<(), Mismatch> {
        if from == to {
            return Ok(());
        }
        self.manager(from, Input::Timer(Timer::Gossip { to }))
    }

    fn crash(&mut self, id: ReplicaId) -> Result<(), Mismatch> {
        let Manager { node, state, checkpoint, journal } = &mut self.managers[id.index()];
        *checkpoint = self.oracle.recover(node, checkpoint.clone(), journal)?;
        journal.clear();
        *state = self.oracle.start(node, checkpoint.clone())?;
        self.compared += 2;
        self.record(id, TraceEventKind::Start, &Effects::default());
        Ok(())
    }

    fn manager(&mut self, id: ReplicaId, input: Input<S>) -> Result<(), Mismatch> {
        let Manager { node, state, journal, .. } = &mut self.managers[id.index()];
        let (after, fx) = self.oracle.step(node, state, &input)?;
        *state = after;
        journal.extend(fx.journal.iter().cloned());
        self.compared += 1;
        self.record(id, TraceEventKind::Input(input), &fx);
        self.send(Sender::Replica(id), id, fx);
        Ok(())
    }

    fn record(&mut self, id: ReplicaId, happened: TraceEventKind<S>, fx: &Effects<S>) {
        let Some(tape) = &mut self.tape else { return };
        let journal = fx.journal.clone();
        let sends = fx.sends.clone();
        let effects = Effects { journal, sends, events: fx.events.clone(), ..Effects::default() };
        let replica = &self.managers[id.index()].state.replica;
        let after = [replica.replica_ts(), replica.value_ts(), replica.discarded()];
        tape[id.index()].push(TraceEvent { happened, effects, after: after.map(Timestamp::clone) });
    }

    fn send(&mut self, from: Sender, contact: ReplicaId, fx: Effects<S>) {
        for (to, message) in fx.sends {
            let to = match to {
                Destination::Replica(to) => Sender::Replica(to),
                Destination::AnyReplica | Destination::AnyWritable => Sender::Replica(contact),
                Destination::FrontEnd(to) => Sender::FrontEnd(to),
            };
            self.network.push(Packet { from, to, message });
        }
        let surplus = self.network.len().saturating_sub(NETWORK_MAX);
        self.network.drain(..surplus);
    }
}

impl<S: chinwag::protocol::Hashable> Packet<S> {
    fn is_between(&self, from: ReplicaId, to: ReplicaId) -> bool {
        (self.from, self.to) == (Sender::Replica(from), Sender::Replica(to))
    }
}

pub fn node(id: ReplicaId, membership: Membership, setting: &Setting) -> ReplicaManager {
    let mut node = ReplicaManager::new(id, membership);
    node.batch = setting.batch;
    node.pulls = setting.pulls;
    node.relays = setting.relays;
    if setting.ring && membership.is_writable(id) {
        let read_only = membership.members().filter(|peer| !membership.is_writable(*peer));
        let next = ReplicaId((id.0 + 1) % membership.writable);
        node.partners = [next].into_iter().filter(|peer| *peer != id).chain(read_only).collect();
    }
    node
}

fn timestamp_at(membership: Membership, count: u64) -> Timestamp {
    membership.members().filter(|id| membership.is_writable(*id)).map(|_| count).collect()
}

/// Returns a replica after this many updates of each origin. All of them have left the log and the
/// deduplication table.
fn replica_at<S: chinwag::protocol::Hashable>(membership: Membership, count: u64) -> Replica<S> {
    let empty = Replica::<S>::empty(membership.writable.into());
    let mut fields = serde_json::to_value(empty).expect("an empty replica is JSON");
    for field in ["value_ts", "replica_ts", "discarded"] {
        let ts =
            serde_json::to_value(timestamp_at(membership, count)).expect("a timestamp is JSON");
        *fields.get_mut(field).expect("the replica has this field") = ts;
    }
    serde_json::from_value(fields).expect("the replica has the same fields")
}
