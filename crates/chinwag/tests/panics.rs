//! Services that panic or refuse an operation, on deployed hosts with real clients.

use crate::common::{
    hosts::{self, GOSSIP_INTERVAL, MS, address},
    typed::TypedConnection,
};
use chinwag::{
    AppliedUpdate, ClientError, Order, ReplicaId, RequestId, Route, Service, Timestamp,
    subscription::Since,
};
use chinwag_models::mutants::Variant;
use chinwag_node::{
    host::{Host, Input},
    protocol::{ErasedOp, Message, Update},
    session::ClientSetup,
    storage::{Identity, MemoryStorage},
    transport::{Address, Clock, Transport},
    wire::{Packet, PanicReport},
};
use chinwag_proto::{ClientId, Membership, Refusal, Sender, Timer};
use chinwag_runtime::files;
use chinwag_simulator::mutations::seed_steps;
use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{Config, TestError, TestRunner},
};
use serde::{Deserialize, Serialize};
use std::{
    cell::RefCell,
    collections::{BTreeMap, VecDeque},
    io,
    marker::PhantomData,
    net::SocketAddr,
    time::Duration,
};

/// A sum with the list of its updates. Unless it is `CORRECTED`, it overflows above 255.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Stock<const CORRECTED: bool> {
    sum: i32,
    applied: Vec<RequestId>,
    fails_to_settle: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
enum Op {
    Add(i32),
    /// A forced update that adds the quotient of 100 and this number.
    AddShare(i32),
    AddForced(i32),
    AddImmediately(i32),
    Fence,
    BreakSettled,
    HasNoOrder,
}

impl<const CORRECTED: bool> Service for Stock<CORRECTED> {
    const NAME: &'static str = "stock";
    type Op = Op;
    /// The divisor of the sum.
    type Query = i32;
    type Answer = i32;

    fn validate(op: &Op) -> Result<(), String> {
        if *op == Op::Add(0) { Err("the amount is zero".into()) } else { Ok(()) }
    }

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        // The value changes before the panic, so a replica must not keep it.
        self.applied.push(update.id);
        match update.op {
            Op::Add(amount) | Op::AddForced(amount) | Op::AddImmediately(amount) => {
                self.sum += amount;
            }
            Op::BreakSettled => self.fails_to_settle = true,
            Op::Fence => {}
            Op::AddShare(_) | Op::HasNoOrder => unreachable!("it is decided or refused"),
        }
        assert!(CORRECTED || self.sum <= 255, "overflow");
    }

    fn answer(&self, divisor: &i32) -> i32 {
        self.sum / divisor
    }

    fn settled(&mut self, _: &Timestamp) {
        if self.fails_to_settle {
            self.sum = -1;
            panic!("no tombstone");
        }
    }

    fn order(op: &Op) -> Order {
        match op {
            Op::Add(_) | Op::BreakSettled => Order::Causal,
            Op::AddShare(_) | Op::AddForced(_) | Op::Fence => Order::Forced,
            Op::AddImmediately(_) => Order::Immediate,
            Op::HasNoOrder => panic!("no order"),
        }
    }

    fn decide(&self, _: &[Op], op: &Op) -> Op {
        if let Op::AddShare(divisor) = op { Op::AddForced(100 / divisor) } else { *op }
    }

    fn fence() -> Option<Op> {
        Some(Op::Fence)
    }
}

type Faulty = Stock<false>;
type Corrected = Stock<true>;

const CLIENT: u16 = 9;

/// Hosts in memory. Datagrams arrive at once, and time passes while a client waits.
struct Network<S: Service> {
    membership: Membership,
    hosts: Vec<Host>,
    now: Duration,
    inbox: VecDeque<(u16, Vec<u8>)>,
    /// Whether datagrams between replicas are lost.
    is_partitioned: bool,
    /// A replica that gets no datagrams.
    down: Option<u16>,
    /// Whether clients get the newest datagram first.
    reverses_replies: bool,
    service: PhantomData<S>,
}

impl<S: Service> Network<S> {
    fn new(replicas: u16) -> Self {
        Self::of(vec![hosts::founded::<S>(Membership::of(replicas)); replicas.into()])
    }

    fn of(storages: Vec<MemoryStorage>) -> Self {
        let mut network = Self {
            membership: Membership::of(storages.len() as u16),
            hosts: Vec::new(),
            now: Duration::ZERO,
            inbox: VecDeque::new(),
            is_partitioned: false,
            down: None,
            reverses_replies: false,
            service: PhantomData,
        };
        network.hosts = (0..).zip(storages).map(|(id, saved)| network.open(id, saved)).collect();
        network
    }

    fn open(&self, id: u16, storage: MemoryStorage) -> Host {
        hosts::open(hosts::config_of::<S>(id, self.membership), storage, self.now)
    }

    fn restart(&mut self, id: u16) {
        let storage = self.hosts[usize::from(id)].storage::<MemoryStorage>().clone();
        self.hosts[usize::from(id)] = self.open(id, storage);
    }

    /// Starts all replicas with another program, and lets them exchange their updates.
    fn upgraded<T: Service>(&self) -> Network<T> {
        let storages =
            self.hosts.iter().map(|host| host.storage::<MemoryStorage>().clone()).collect();
        let mut network = Network::of(storages);
        network.settle();
        network
    }

    fn deliver(&mut self, from: u16, to: u16, bytes: Vec<u8>) {
        if to == CLIENT {
            self.inbox.push_back((from, bytes));
        } else if self.down != Some(to) && (from == CLIENT || !self.is_partitioned) {
            self.handle(to, Input::Message { from: address(from).into(), bytes: &bytes });
        }
    }

    fn handle(&mut self, id: u16, input: Input<'_>) {
        let output = self.hosts[usize::from(id)].handle(self.now, input).unwrap();
        for (to, bytes) in output.messages {
            self.deliver(id, to.socket.port() - address(0).port(), bytes);
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        for id in 0..self.membership.replicas {
            if self.down != Some(id) {
                self.handle(id, Input::Tick);
            }
        }
    }

    fn settle(&mut self) {
        self.is_partitioned = false;
        for _ in 0..30 {
            self.pass(GOSSIP_INTERVAL);
        }
    }

    /// Sends an update without the checks of a client, and returns the timestamp or the refusal.
    fn send(&mut self, to: u16, update: Update) -> Result<Timestamp, Refusal> {
        let codec = hosts::codec_of::<S>(self.membership);
        let sender = Sender::FrontEnd(update.id.client);
        let packet = Packet::Message(Message::Update(update));
        self.inbox.clear();
        self.deliver(CLIENT, to, codec.encode(sender, &packet).unwrap());
        match codec.decode(&self.inbox.pop_back().unwrap().1).unwrap().1 {
            Packet::Message(Message::UpdateReply { ts, .. }) => Ok(ts),
            Packet::Message(Message::Refused { reason, .. }) => Err(reason),
            other => panic!("{other:?}"),
        }
    }
}

impl<const CORRECTED: bool> Network<Stock<CORRECTED>> {
    fn sums(&self) -> Vec<i32> {
        self.hosts
            .iter()
            .map(|host| host.state().replica.value().get::<Stock<CORRECTED>>().sum)
            .collect()
    }
}

fn update(number: u64, prev: Timestamp, op: Op) -> Update {
    let id = hosts::request(number);
    Update {
        id,
        period: 0,
        acknowledged: id.serial,
        prev,
        op: ErasedOp::new::<Faulty>(op),
        time_ms: 0,
    }
}

/// A network that its clients share.
struct Cluster(RefCell<Network<Faulty>>);

impl Cluster {
    fn of(replicas: u16) -> Self {
        let mut network = Network::new(replicas);
        network.settle();
        Self(RefCell::new(network))
    }

    fn client(&self, number: u64) -> TypedConnection<Faulty, &Self, &Self> {
        let membership = self.0.borrow().membership;
        let setup = ClientSetup {
            client: ClientId(number),
            incarnation: 0,
            codec: hosts::codec_of::<Faulty>(membership),
            replicas: (0..membership.replicas).map(|id| Some(address(id))).collect(),
            retry_after: Duration::from_millis(200),
            give_up_after: Duration::from_secs(60),
            sending: Default::default(),
        };
        TypedConnection::new(setup, self, self)
    }

    fn client_at(&self, number: u64, replica: u16) -> TypedConnection<Faulty, &Self, &Self> {
        let mut client = self.client(number);
        client.set_route(Route::Only(ReplicaId(replica)));
        client
    }

    /// Returns the sums after the replicas have exchanged their updates.
    fn final_sums(&self) -> Vec<i32> {
        self.0.borrow_mut().settle();
        self.0.borrow().sums()
    }

    fn reports(&self) -> Vec<PanicReport> {
        self.0.borrow().hosts.iter().filter_map(|host| Some(*host.status().panic?)).collect()
    }

    /// Lets rm0 and rm1 acknowledge two concurrent updates whose sum overflows.
    fn overflow(&self) -> [TypedConnection<Faulty, &Self, &Self>; 2] {
        self.0.borrow_mut().is_partitioned = true;
        let mut clients = [self.client_at(1, 0), self.client_at(2, 1)];
        clients[0].update(Op::Add(200)).unwrap();
        clients[1].update(Op::Add(100)).unwrap();
        self.0.borrow_mut().settle();
        clients
    }
}

impl Clock for &Cluster {
    fn now(&self) -> Duration {
        self.0.borrow().now
    }
}

impl Transport for &Cluster {
    fn send(&mut self, to: Address, bytes: Vec<u8>) -> io::Result<()> {
        self.0.borrow_mut().deliver(CLIENT, to.socket.port() - address(0).port(), bytes);
        Ok(())
    }

    /// As the real transport does, this one knows that nothing was sent to an empty set of addresses.
    fn take_back(&mut self, from: &[SocketAddr]) -> bool {
        from.is_empty()
    }

    fn receive(&mut self, wait: Duration) -> io::Result<Option<(Address, Vec<u8>)>> {
        let mut network = self.0.borrow_mut();
        let next = if network.reverses_replies {
            network.inbox.pop_back()
        } else {
            network.inbox.pop_front()
        };
        let Some((from, bytes)) = next else {
            network.pass(wait.min(GOSSIP_INTERVAL));
            return Ok(None);
        };
        Ok(Some((address(from).into(), bytes)))
    }
}

fn refusal<T: std::fmt::Debug>(result: Result<T, ClientError>) -> Refusal {
    match result {
        Err(ClientError::Refused(reason)) => reason,
        other => panic!("not refused: {other:?}"),
    }
}

#[test]
fn panic_in_answer_fails_only_that_query() {
    let cluster = Cluster::of(3);
    let mut client = cluster.client(1);
    client.update(Op::Add(6)).unwrap();

    let failed = client.query(0);

    assert_eq!(refusal(failed), Refusal::ServiceFailed);
    assert_eq!(client.query(2).unwrap(), 3);
    let [report] = &cluster.reports()[..] else { panic!("the client has tried other replicas") };
    assert!(
        report.to_string().contains("`answer` for 0: \"attempt to divide by zero\""),
        "{report}"
    );
}

#[test]
fn panic_for_a_blocked_query_keeps_the_releasing_update() {
    let cluster = Cluster::of(2);
    let mut client = cluster.client_at(1, 0);
    client.update(Op::Add(6)).unwrap();
    client.set_route(Route::Only(ReplicaId(1)));

    let failed = client.query(0);

    assert_eq!(refusal(failed), Refusal::ServiceFailed);
    assert_eq!(cluster.0.borrow().sums(), [6, 6]);
}

#[test]
fn panic_ends_only_that_subscription() {
    let cluster = Cluster::of(1);
    let mut client = cluster.client(1);

    client.subscribe(&0, Since::Now).unwrap();
    let failed = client.notifications().next().unwrap();

    assert_eq!(refusal(failed), Refusal::ServiceFailed);
    assert_eq!(cluster.reports().len(), 1);
    client.subscribe(&1, Since::Now).unwrap();
    assert_eq!(client.next_notification(Duration::MAX).unwrap().unwrap().answer, Some(0));
}

#[test]
fn panic_in_decide_fails_only_that_update() {
    let cluster = Cluster::of(3);
    cluster.client_at(1, 0).update(Op::AddShare(50)).unwrap();
    let mut at_follower = cluster.client_at(2, 2);

    let failed = at_follower.update(Op::AddShare(0));

    assert_eq!(refusal(failed), Refusal::DecisionFailed);
    at_follower.update(Op::AddShare(20)).unwrap();
    assert_eq!(cluster.final_sums(), [7, 7, 7]);
    assert!(cluster.0.borrow().hosts[0].status().leads);
    assert_eq!(cluster.reports().len(), 1);
}

/// A service that decides every operation as a text of this length.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Padding;

impl Service for Padding {
    type Op = (usize, String);
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _: AppliedUpdate<'_, Self::Op>) {}

    fn answer(&self, (): &()) {}

    fn order(_: &Self::Op) -> Order {
        Order::Forced
    }

    fn decide(&self, _: &[Self::Op], (length, _): &Self::Op) -> Self::Op {
        (*length, " ".repeat(*length))
    }
}

#[test]
fn decision_that_no_message_can_carry_fails() {
    let mut network = Network::<Padding>::new(2);
    network.settle();
    let zero = network.membership.zero();
    let of = |number, length| {
        update(number, zero.clone(), Op::Fence)
            .with_op(ErasedOp::new::<Padding>((length, String::new())))
    };

    assert_eq!(network.send(0, of(1, 40 << 20)), Err(Refusal::DecisionFailed));

    assert!(network.send(0, of(2, 40)).is_ok());
}

#[test]
fn failed_decision_is_final_after_restarts() {
    let mut network = Network::<Faulty>::new(1);
    let failing = update(1, network.membership.zero(), Op::AddShare(0));
    assert_eq!(network.send(0, failing.clone()), Err(Refusal::DecisionFailed));

    network.restart(0);
    assert_eq!(network.send(0, failing.clone()), Err(Refusal::DecisionFailed));
    network.hosts[0].checkpoint().unwrap();
    network.restart(0);

    assert_eq!(network.send(0, failing), Err(Refusal::DecisionFailed));
    assert_eq!(network.hosts[0].status().panic, None, "the service is not asked again");
    assert_eq!(network.hosts[0].state().replica.value().get::<Faulty>().applied, []);
}

#[test]
fn new_update_that_panics_is_refused_and_undone() {
    for (replicas, op) in [(3, Op::Add(300)), (1, Op::AddForced(300))] {
        let cluster = Cluster::of(replicas);
        let mut client = cluster.client(1);
        client.update(Op::Add(5)).unwrap();

        let failed = client.update(op);

        assert_eq!(refusal(failed), Refusal::ServiceFailed);
        client.update(Op::AddForced(1)).unwrap();
        assert_eq!(cluster.final_sums(), vec![6; replicas.into()]);
        let [PanicReport::Request(panic)] = &cluster.reports()[..] else { panic!() };
        assert_eq!((&*panic.method, &panic.input), ("apply", &format!("{op:?}")));
    }
}

#[test]
fn session_continues_after_a_panic_with_unknown_outcome() {
    let cluster = Cluster::of(2);
    cluster.0.borrow_mut().down = Some(0);
    let mut client = cluster.client(1);
    client.prefer(ReplicaId(0));

    let error = client.update(Op::Add(300)).unwrap_err();

    assert!(!error.had_no_effect(), "the silent replica may have stored it");
    client.update(Op::Add(1)).unwrap();
}

#[test]
fn panic_is_not_reported_as_a_missing_dependency() {
    let cluster = Cluster::of(2);
    cluster.0.borrow_mut().is_partitioned = true;
    let mut client = cluster.client(1);
    client.prefer(ReplicaId(0));
    client.update(Op::Add(1)).unwrap();
    // The client probes the other replica, whose status lacks the update and comes before the refusal.
    cluster.0.borrow_mut().reverses_replies = true;

    let failed = client.update(Op::Add(300));

    assert_eq!(refusal(failed), Refusal::ServiceFailed);
}

fn datagram(number: u64, op: Op) -> Vec<u8> {
    let membership = Membership::of(1);
    let packet = Packet::Message(Message::Update(update(number, membership.zero(), op)));
    hosts::codec_of::<Faulty>(membership)
        .encode(Sender::FrontEnd(ClientId(number)), &packet)
        .unwrap()
}

#[test]
fn reload_keeps_other_updates_of_the_batch() {
    let directory = tempfile::tempdir().unwrap();
    let membership = Membership::of(1);
    let identity = Identity {
        cluster: "test".into(),
        service: "stock".into(),
        cluster_id: hosts::codec_of::<Faulty>(membership).cluster,
        membership,
        replica: ReplicaId(0),
        types: Default::default(),
    };
    let open = |init| {
        let storage = files::open_storage(directory.path(), &identity, init).unwrap();
        hosts::open(hosts::config_of::<Faulty>(0, membership), storage, Duration::ZERO)
    };
    let mut host = open(true);

    for (number, amount) in [(1, 7), (2, 300), (3, 1), (4, 20), (5, 300), (6, 100)] {
        let from = address(CLIENT + number);
        let bytes = &datagram(number.into(), Op::Add(amount));
        host.handle_input(Duration::ZERO, Input::Message { from: from.into(), bytes }).unwrap();
        if number % 3 == 0 {
            host.commit(Duration::ZERO).unwrap();
        }
    }

    assert_eq!(host.state().replica.value().get::<Faulty>().sum, 128);
    drop(host);
    assert_eq!(open(false).state().replica.value().get::<Faulty>().sum, 128);
}

#[test]
fn slow_reload_delays_only_its_own_client() {
    let mut network = Network::<Faulty>::new(1);
    let zero = network.membership.zero();
    let stored = network.send(0, update(9, zero.clone(), Op::Add(4)));
    let mut give = |at, port, number, amount| {
        let from = address(port);
        let bytes = &datagram(number, Op::Add(amount));
        network.hosts[0].handle_input(at, Input::Message { from: from.into(), bytes }).unwrap();
    };

    give(Duration::ZERO, CLIENT, 1, 300);
    give(500 * MS, CLIENT + 1, 2, 10);
    give(600 * MS, CLIENT + 1, 3, 2);
    network.now = 600 * MS;
    network.hosts[0].commit(network.now).unwrap();

    assert_eq!(network.sums(), [6], "other ports are refused only during the burst");
    assert_eq!(network.send(0, update(4, zero.clone(), Op::Add(1))), Err(Refusal::Overloaded));
    assert_eq!(network.send(0, update(9, zero.clone(), Op::Add(4))), stored, "a repetition");
    network.pass(3_000 * MS);
    assert!(network.send(0, update(4, zero, Op::Add(1))).is_ok());
}

#[test]
fn client_and_replica_refuse_an_invalid_operation() {
    let cluster = Cluster::of(1);
    let zero = cluster.0.borrow().membership.zero();

    for (op, expected) in [(Op::Add(0), "the amount is zero"), (Op::HasNoOrder, "`order`")] {
        let error = cluster.client(1).update(op).unwrap_err();
        let refused = cluster.0.borrow_mut().send(0, update(2, zero.clone(), op));

        assert!(
            matches!(&error, ClientError::Invalid(reason) if reason.contains(expected)),
            "{error}"
        );
        assert_eq!(refused, Err(Refusal::Invalid));
    }
    assert_eq!(cluster.0.borrow().hosts[0].status().replica_ts, zero);
}

#[test]
fn stored_update_that_panics_waits_for_a_correction() {
    let cluster = Cluster::of(2);

    let [mut ann, mut bob] = cluster.overflow();

    let reports: Vec<_> = cluster.reports().iter().map(PanicReport::to_string).collect();
    assert!(
        reports[0].contains("Add(100): \"overflow\". This update, rm1:1, is stored"),
        "{reports:?}"
    );
    assert!(reports[1].contains("Add(200)"), "{reports:?}");
    ann.update(Op::Add(1)).unwrap();
    assert_eq!((ann.query(1).unwrap(), bob.query(1).unwrap()), (201, 100));
    cluster.0.borrow_mut().restart(0);
    assert_eq!(cluster.final_sums(), [201, 100]);
    assert_eq!(cluster.0.borrow().upgraded::<Corrected>().sums(), [301, 301]);
}

#[test]
fn request_behind_a_failed_update_is_refused() {
    let cluster = Cluster::of(2);
    let [mut ann, bob] = cluster.overflow();

    ann.set_route(Route::Only(ReplicaId(1)));
    assert_eq!(refusal(ann.query(1)), Refusal::DependencyFailed);
    assert_eq!(refusal(ann.update(Op::Add(1))), Refusal::DependencyFailed);
    assert_eq!(refusal(ann.update(Op::AddForced(1))), Refusal::DependencyFailed);
    ann.set_route(Route::Fastest);
    ann.prefer(ReplicaId(1));
    assert_eq!(ann.query(1).unwrap(), 200, "the other replica has applied it");

    ann.merge_token(&bob.token()).unwrap();
    let asked_at = (&cluster).now();
    assert_eq!(refusal(ann.query(1)), Refusal::DependencyFailed);
    assert!((&cluster).now() < asked_at + 10_000 * MS, "the client does not wait for its timeout");
}

#[test]
fn updates_behind_a_failed_one_fill_only_the_log() {
    let cluster = Cluster::of(2);
    let [mut ann, _] = cluster.overflow();
    for host in &mut cluster.0.borrow_mut().hosts {
        host.set_log_records_max(20);
    }

    let accepted = (0..50).take_while(|_| {
        cluster.0.borrow_mut().settle();
        ann.update(Op::Add(1)).is_ok()
    });
    let accepted = accepted.count() as i32;

    assert!((20..50).contains(&accepted), "the peer discards until this log is full: {accepted}");
    assert_eq!(cluster.0.borrow().hosts[1].status().log, 20);
    assert_eq!(cluster.0.borrow().upgraded::<Corrected>().sums(), [300 + accepted; 2]);
}

#[test]
fn new_session_does_not_wait_for_a_failed_update() {
    let cluster = Cluster::of(2);
    drop(cluster.overflow());
    let asked_at = (&cluster).now();

    cluster.client(3).catch_up().unwrap();

    assert_eq!((&cluster).now(), asked_at);
}

#[test]
fn leader_with_a_failed_update_declines_immediate_ones() {
    let cluster = Cluster::of(2);
    let [mut ann, _] = cluster.overflow();

    let error = ann.update(Op::AddImmediately(1)).unwrap_err();

    assert!(matches!(error, ClientError::Declined(_)), "{error}");
}

#[test]
fn chosen_update_that_panics_stops_no_causal_update() {
    let cluster = Cluster::of(3);
    cluster.client(1).update(Op::AddForced(300)).unwrap();
    cluster.0.borrow_mut().settle();

    let mut other = cluster.client(2);
    other.update(Op::Add(-100)).unwrap();

    assert_eq!(refusal(other.update(Op::AddForced(1))), Refusal::DependencyFailed);
    assert_eq!(cluster.final_sums(), [-100; 3]);
    assert_eq!(cluster.0.borrow().upgraded::<Corrected>().sums(), [200; 3]);
}

#[test]
fn panic_in_settled_ends_only_further_calls() {
    let cluster = Cluster::of(2);
    let mut client = cluster.client(1);

    client.update(Op::BreakSettled).unwrap();
    client.update(Op::Add(4)).unwrap();

    assert_eq!(cluster.final_sums(), [4, 4]);
    assert!(matches!(cluster.reports()[..], [PanicReport::Settling(_), PanicReport::Settling(_)]));
    assert_eq!(cluster.0.borrow().hosts[0].status().log, 0);
}

#[derive(Clone, Debug)]
enum Step {
    /// A session sends an update to one or two replicas.
    Update {
        session: usize,
        to: Vec<u16>,
        amount: i32,
    },
    /// A session sees the value of a replica.
    Read {
        session: usize,
        at: u16,
    },
    Gossip {
        from: u16,
        to: u16,
    },
    Checkpoint(u16),
    Restart(u16),
}

fn step() -> impl Strategy<Value = Step> {
    let amount = prop::sample::select(vec![-120, 1, 130, 200]);
    prop_oneof![
        4 => (0..3_usize, vec(0..3_u16, 1..3), amount)
            .prop_map(|(session, to, amount)| Step::Update { session, to, amount }),
        1 => (0..3_usize, 0..3_u16).prop_map(|(session, at)| Step::Read { session, at }),
        4 => (0..3_u16, 1..3_u16).prop_map(|(from, by)| Step::Gossip { from, to: (from + by) % 3 }),
        1 => (0..3_u16).prop_map(Step::Checkpoint),
        1 => (0..3_u16).prop_map(Step::Restart),
    ]
}

/// The dependencies and the timestamps of each acknowledged update.
type Acknowledged = BTreeMap<RequestId, (Timestamp, Vec<Timestamp>)>;

/// Checks that each value has exactly the updates that its timestamp covers, once and in causal order.
fn check_values<const CORRECTED: bool>(
    network: &Network<Stock<CORRECTED>>,
    acknowledged: &Acknowledged,
) -> Result<(), TestCaseError> {
    let covered = |ts: &Timestamp| -> Vec<RequestId> {
        let is_covered = |stamps: &[Timestamp]| stamps.iter().any(|stamp| ts.covers(stamp));
        acknowledged.iter().filter(|(_, (_, all))| is_covered(all)).map(|(id, _)| *id).collect()
    };
    for host in &network.hosts {
        let replica = &host.state().replica;
        let applied = &replica.value().get::<Stock<CORRECTED>>().applied;
        let mut sorted = applied.clone();
        sorted.sort();
        prop_assert_eq!(sorted, covered(replica.value_ts()));
        for (place, id) in applied.iter().enumerate() {
            let dependencies = covered(&acknowledged[id].0);
            prop_assert!(dependencies.iter().all(|earlier| applied[..place].contains(earlier)));
        }
        prop_assert!(replica.is_sound());
    }
    Ok(())
}

fn play(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let mut network = Network::<Faulty>::new(3);
    network.is_partitioned = true;
    let mut sessions = vec![network.membership.zero(); 3];
    let mut acknowledged = Acknowledged::new();
    for (number, step) in (1..).zip(steps) {
        match step {
            Step::Update { session, mut to, amount } => {
                let update = update(number, sessions[session].clone(), Op::Add(amount));
                to.dedup();
                for replica in to {
                    let Ok(ts) = network.send(replica, update.clone()) else { continue };
                    sessions[session].merge(&ts);
                    let new = (update.prev.clone(), Vec::new());
                    acknowledged.entry(update.id).or_insert(new).1.push(ts);
                }
            }
            Step::Read { session, at } => {
                sessions[session].merge(network.hosts[usize::from(at)].state().replica.value_ts());
            }
            // The second message brings the records that an interrupted step has lost.
            Step::Gossip { from, to } => {
                for _ in 0..2 {
                    network.now += 5 * GOSSIP_INTERVAL;
                    let host = &mut network.hosts[usize::from(from)];
                    host.fire_timer(network.now, Timer::Gossip { to: ReplicaId(to) }).unwrap();
                    let sent = host.commit(network.now).unwrap().messages;
                    for (_, bytes) in sent.iter().filter(|(at, _)| at.socket == address(to)) {
                        network.handle(to, Input::Message { from: address(from).into(), bytes });
                    }
                }
            }
            Step::Checkpoint(id) => network.hosts[usize::from(id)].checkpoint().unwrap(),
            Step::Restart(id) => network.restart(id),
        }
        check_values(&network, &acknowledged)?;
    }
    network.settle();
    check_values(&network, &acknowledged)?;
    let corrected = network.upgraded::<Corrected>();
    check_values(&corrected, &acknowledged)?;
    for host in &corrected.hosts {
        prop_assert_eq!(
            host.state().replica.value().get::<Corrected>().applied.len(),
            acknowledged.len()
        );
        prop_assert_eq!(host.status().log, 0);
    }
    Ok(())
}

#[test]
fn overflows_break_no_guarantee_in_random_schedules() {
    let mut runner = TestRunner::new(Config { failure_persistence: None, ..Config::default() });

    runner.run(&vec(step(), 0..40), play).unwrap();
}

#[test]
fn log_drains_after_a_corrected_program_applies_failed_records() {
    let update = |session, to, amount| Step::Update { session, to: vec![to], amount };
    let mut steps = vec![update(1, 2, 1), update(1, 0, 130), update(0, 0, 130), update(0, 0, 1)];
    steps.extend(
        [(0, 1), (0, 2), (2, 0), (2, 1), (1, 0)].map(|(from, to)| Step::Gossip { from, to }),
    );
    steps.push(Step::Checkpoint(0));

    play(steps).unwrap();
}

#[test]
fn random_schedules_find_a_covered_failed_record() {
    let _bug = seed_steps(Variant::with_bug("applies dependents of a failed record"));
    let config = Config { failure_persistence: None, max_shrink_iters: 0, ..Config::default() };
    let rng = proptest::test_runner::TestRng::deterministic_rng(config.rng_algorithm);

    let found = TestRunner::new_with_rng(config, rng).run(&vec(step(), 0..40), play);

    assert!(matches!(found, Err(TestError::Fail(..))), "{found:?}");
}
