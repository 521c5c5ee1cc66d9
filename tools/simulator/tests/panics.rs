//! Tests that a panic in a service's code affects as little as possible. A new request that panics is
//! refused. An update that panics after it was acknowledged stays in the log as a *failed* record, until a
//! corrected program applies it.

use chinwag_harness::{
    blocking::{SharedCluster, TestClient, first_update},
    hosts::{self, GOSSIP_INTERVAL, MS, address},
};
use chinwag_node::{
    client::{ClientError, Route},
    protocol::{ErasedOp, Message, ServiceVTable},
    replica::Input,
    storage::Identity,
    transport::Clock,
    wire::{Packet, PanicReport, Since},
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, ReplicaId, RequestId, Timestamp, Update},
    membership::Membership,
    service::{AppliedUpdate, Order, Service},
};
use chinwag_runtime::disk;
use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{Config, TestRunner},
};
use serde::{Deserialize, Serialize};
use std::{assert_matches, collections::BTreeMap, ops::Deref, time::Duration};

/// A service that keeps a sum and the ids of its updates. Unless it is `CORRECTED`, it panics above 255.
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

    // Otherwise a client would first ask for the time, and so never send an update to a silent replica.
    fn may_set_deadline(_: &Op) -> bool {
        false
    }
}

type Faulty = Stock<false>;
type Corrected = Stock<true>;

const CLIENT: u16 = 9;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A simulated cluster whose service may panic.
struct Panicking<S: Service>(SharedCluster<S>);

type Cluster = Panicking<Faulty>;

impl<S: Service> Deref for Panicking<S> {
    type Target = SharedCluster<S>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl<S: Service> Panicking<S> {
    fn new(replicas: u16) -> Self {
        let cluster = SharedCluster::new(replicas);
        cluster.cluster().expects_panics = true;
        Self(cluster)
    }

    fn zero(&self) -> Timestamp {
        self.cluster().config.membership.zero()
    }

    /// Sends an update without the checks of a client, and returns the timestamp or the refusal.
    fn ask(&self, to: u16, update: Update<S>) -> Result<Timestamp, Refusal> {
        self.take_replies();
        self.send_update(to, update);
        self.pass(20 * MS);
        outcome(self.take_replies().pop().unwrap())
    }
}

impl Cluster {
    fn ids(&self) -> std::ops::Range<u16> {
        0..self.cluster().config.membership.replicas
    }

    fn any_client(&self) -> TestClient<Faulty> {
        self.client(0, TIMEOUT)
    }

    /// Lets the replicas exchange their updates.
    fn settle(&self) {
        self.isolate(&[]);
        self.pass(30 * GOSSIP_INTERVAL);
    }

    /// Returns the sums after the replicas have exchanged their updates.
    fn final_sums(&self) -> Vec<i32> {
        self.settle();
        self.ids().map(|id| self.value(id).sum).collect()
    }

    /// Starts all replicas with the corrected program. Returns their final sums.
    fn correct(&self) -> Vec<i32> {
        for id in self.ids() {
            self.cluster().nodes[usize::from(id)].service =
                ServiceVTable::for_service::<Corrected>();
            self.restart(id);
        }
        self.settle();
        self.ids().map(|id| self.host(id).state().durable.value().get::<Corrected>().sum).collect()
    }

    fn reports(&self) -> Vec<PanicReport> {
        self.ids().filter_map(|id| Some(*self.host(id).status().panic?)).collect()
    }

    /// Lets rm0 and rm1 acknowledge two concurrent updates whose sum overflows.
    fn overflow(&self) -> [TestClient<Faulty>; 2] {
        self.isolate(&[0]);
        let mut clients = [0, 1].map(|id| self.client_of(id, TIMEOUT));
        clients[0].update(Op::Add(200)).unwrap();
        clients[1].update(Op::Add(100)).unwrap();
        self.settle();
        clients
    }
}

fn outcome(reply: Packet) -> Result<Timestamp, Refusal> {
    match reply {
        Packet::Message(Message::UpdateReply { ts, .. }) => Ok(ts),
        Packet::Message(Message::Refused { reason, .. }) => Err(reason),
        other => panic!("{other:?}"),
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
    let cluster = Cluster::new(3);
    let mut client = cluster.any_client();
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
    let cluster = Cluster::new(2);
    let mut client = cluster.client_of(0, TIMEOUT);
    client.update(Op::Add(6)).unwrap();
    client.set_route(Route::Only(ReplicaId(1)));

    let failed = client.query(0);

    assert_eq!(refusal(failed), Refusal::ServiceFailed);
    assert_eq!([0, 1].map(|id| cluster.value(id).sum), [6, 6]);
}

#[test]
fn panic_ends_only_that_subscription() {
    let cluster = Cluster::new(1);
    let mut client = cluster.any_client();

    client.subscribe(&0, Since::Now).unwrap();
    let failed = client.notifications().next().unwrap();

    assert_eq!(refusal(failed), Refusal::ServiceFailed);
    assert_eq!(cluster.reports().len(), 1);

    client.subscribe(&1, Since::Now).unwrap();
    assert_eq!(client.next_notification(Duration::MAX).unwrap().unwrap().answer, Some(0));
}

#[test]
fn panic_in_decide_fails_only_that_update() {
    let cluster = Cluster::new(3);
    cluster.client_of(0, TIMEOUT).update(Op::AddShare(50)).unwrap();
    let mut at_follower = cluster.client_of(2, TIMEOUT);

    let failed = at_follower.update(Op::AddShare(0));

    assert_eq!(refusal(failed), Refusal::DecisionFailed);
    at_follower.update(Op::AddShare(20)).unwrap();
    assert_eq!(cluster.final_sums(), [7, 7, 7]);
    assert!(cluster.host(0).status().leads);
    assert_eq!(cluster.reports().len(), 1);
}

/// A service whose `decide` pads each operation to the length that the operation asks for.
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
    let cluster = Panicking::<Padding>::new(2);
    let padded = |number, length| first_update(number, cluster.zero(), (length, String::new()));

    assert_eq!(cluster.ask(0, padded(1, 40 << 20)), Err(Refusal::DecisionFailed));

    assert!(cluster.ask(0, padded(2, 40)).is_ok());
}

#[test]
fn failed_decision_is_final_after_restarts() {
    let cluster = Cluster::new(1);
    let failing = first_update(1, cluster.zero(), Op::AddShare(0));
    assert_eq!(cluster.ask(0, failing.clone()), Err(Refusal::DecisionFailed));

    cluster.restart(0);
    assert_eq!(cluster.ask(0, failing.clone()), Err(Refusal::DecisionFailed));

    cluster.host(0).checkpoint().unwrap();
    cluster.restart(0);

    assert_eq!(cluster.ask(0, failing), Err(Refusal::DecisionFailed));
    assert_eq!(cluster.host(0).status().panic, None, "the service is not asked again");
    assert_eq!(cluster.host(0).state().durable.value().get::<Faulty>().applied, []);
}

#[test]
fn new_update_that_panics_is_refused_and_undone() {
    for (replicas, op) in [(3, Op::Add(300)), (1, Op::AddForced(300))] {
        let cluster = Cluster::new(replicas);
        let mut client = cluster.any_client();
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
    let cluster = Cluster::new(2);
    cluster.cut_off(0);
    let mut client = cluster.any_client();
    client.prefer(ReplicaId(0));

    let error = client.update(Op::Add(300)).unwrap_err();

    assert!(!error.had_no_effect(), "the silent replica may have stored it");
    client.update(Op::Add(1)).unwrap();
}

#[test]
fn update_whose_copies_all_panic_has_no_effect() {
    let cluster = Cluster::new(2);
    cluster.cluster().plan.settings.copies = 2;
    cluster.set_client_delays([1, 5]);

    let failed = cluster.any_client().update(Op::Add(300));

    assert_eq!(refusal(failed), Refusal::ServiceFailed);
}

#[test]
fn panic_for_one_copy_awaits_the_other() {
    let cluster = Cluster::new(2);
    cluster.set_client_delays([1, 5]);
    cluster.isolate(&[0]);
    cluster.client_of(0, TIMEOUT).update(Op::Add(200)).unwrap();
    cluster.cluster().plan.settings.copies = 2;
    let mut client = cluster.any_client();

    // The sum overflows only at rm0, which answers first.
    client.update(Op::Add(100)).unwrap();

    assert_eq!(client.query(1).unwrap(), 100);
}

#[test]
fn panic_is_not_reported_as_a_missing_dependency() {
    let cluster = Cluster::new(2);
    cluster.isolate(&[0]);
    let mut client = cluster.any_client();
    client.prefer(ReplicaId(0));
    client.update(Op::Add(1)).unwrap();
    // With these delays, the client learns that rm1 lacks the first update before rm0's refusal arrives.
    cluster.set_client_delays([5, 1]);

    let failed = client.update(Op::Add(300));

    assert_eq!(refusal(failed), Refusal::ServiceFailed);
}

fn datagram(number: u64, op: Op) -> Vec<u8> {
    let membership = Membership::new(1);
    let update = first_update::<Faulty>(number, membership.zero(), op);
    let packet = Packet::Message(Message::Update(update.with_op(ErasedOp::new::<Faulty>(op))));
    hosts::codec_for::<Faulty>(membership)
        .encode(Sender::FrontEnd(ClientId(number)), &packet)
        .unwrap()
}

#[test]
fn reload_keeps_other_updates_of_the_batch() {
    let directory = tempfile::tempdir().unwrap();
    let membership = Membership::new(1);
    let identity = Identity {
        cluster: "test".into(),
        service: "stock".into(),
        cluster_id: hosts::codec_for::<Faulty>(membership).cluster,
        replica: ReplicaId(0),
        types: Default::default(),
    };

    let open = |init| {
        let storage = disk::open_storage(directory.path(), &identity, init).unwrap();
        hosts::open(hosts::config_for::<Faulty>(0, membership), storage, Duration::ZERO)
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

    assert_eq!(host.state().durable.value().get::<Faulty>().sum, 128);
    drop(host);
    assert_eq!(open(false).state().durable.value().get::<Faulty>().sum, 128);
}

#[test]
fn client_and_replica_refuse_an_invalid_operation() {
    let cluster = Cluster::new(1);
    let zero = cluster.zero();

    for (op, expected) in [(Op::Add(0), "the amount is zero"), (Op::HasNoOrder, "`order`")] {
        let error = cluster.any_client().update(op).unwrap_err();
        let refused = cluster.ask(0, first_update(2, zero.clone(), op));

        assert_matches!(&error, ClientError::Invalid(reason) if reason.contains(expected));
        assert_eq!(refused, Err(Refusal::Invalid));
    }
    assert_eq!(cluster.host(0).status().replica_ts, zero);
}

#[test]
fn stored_update_that_panics_waits_for_a_correction() {
    let cluster = Cluster::new(2);

    let [mut ann, mut bob] = cluster.overflow();

    let reports: Vec<_> = cluster.reports().iter().map(PanicReport::to_string).collect();
    assert!(
        reports[0].contains("Add(100): \"overflow\". This update, rm1:1, is stored"),
        "{reports:?}"
    );
    assert!(reports[1].contains("Add(200)"), "{reports:?}");

    ann.update(Op::Add(1)).unwrap();
    assert_eq!((ann.query(1).unwrap(), bob.query(1).unwrap()), (201, 100));

    cluster.restart(0);
    assert_eq!(cluster.final_sums(), [201, 100]);
    assert_eq!(cluster.correct(), [301, 301]);
}

#[test]
fn request_behind_a_failed_update_is_refused() {
    let cluster = Cluster::new(2);
    let [mut ann, bob] = cluster.overflow();

    ann.set_route(Route::Only(ReplicaId(1)));
    assert_eq!(refusal(ann.query(1)), Refusal::DependencyFailed);
    assert_eq!(refusal(ann.update(Op::Add(1))), Refusal::DependencyFailed);
    assert_eq!(refusal(ann.update(Op::AddForced(1))), Refusal::DependencyFailed);

    ann.set_route(Route::Fastest);
    ann.prefer(ReplicaId(1));
    assert_eq!(ann.query(1).unwrap(), 200, "the other replica has applied it");

    ann.merge_token(&bob.token()).unwrap();
    let asked_at = cluster.now();
    assert_eq!(refusal(ann.query(1)), Refusal::DependencyFailed);
    assert!(cluster.now() < asked_at + 10_000 * MS, "the client does not wait for its timeout");
}

#[test]
fn updates_behind_a_failed_one_need_bounded_memory() {
    let cluster = Cluster::new(2);
    cluster.restart_with(|config| config.node.limits.pending_updates = 1);
    let [mut ann, _] = cluster.overflow();

    for _ in 0..30 {
        ann.update(Op::Add(1)).unwrap();
        cluster.settle();
    }

    assert_eq!(cluster.host(1).status().pending, 20);
    assert_eq!(cluster.correct(), [330; 2]);
}

#[test]
fn new_session_does_not_wait_for_a_failed_update() {
    let cluster = Cluster::new(2);
    drop(cluster.overflow());
    let asked_at = cluster.now();

    cluster.any_client().catch_up().unwrap();

    assert!(cluster.now() < asked_at + GOSSIP_INTERVAL);
}

#[test]
fn leader_with_a_failed_update_declines_immediate_ones() {
    let cluster = Cluster::new(2);
    let [mut ann, _] = cluster.overflow();

    let error = ann.update(Op::AddImmediately(1)).unwrap_err();

    assert_matches!(error, ClientError::Declined(_));
}

#[test]
fn chosen_update_that_panics_stops_no_causal_update() {
    let cluster = Cluster::new(3);
    cluster.any_client().update(Op::AddForced(300)).unwrap();
    cluster.settle();

    let mut other = cluster.any_client();
    other.update(Op::Add(-100)).unwrap();

    assert_eq!(refusal(other.update(Op::AddForced(1))), Refusal::DependencyFailed);
    assert_eq!(cluster.final_sums(), [-100; 3]);
    assert_eq!(cluster.correct(), [200; 3]);
}

#[test]
fn panic_in_settled_ends_only_further_calls() {
    let cluster = Cluster::new(2);
    let mut client = cluster.any_client();

    client.update(Op::BreakSettled).unwrap();
    client.update(Op::Add(4)).unwrap();

    assert_eq!(cluster.final_sums(), [4, 4]);
    assert_matches!(cluster.reports()[..], [PanicReport::Settling(_), PanicReport::Settling(_)]);
    assert_eq!(cluster.host(0).status().log, 0);
}

/// The number of random schedules in each test.
const SCHEDULES: u32 = 32;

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
    cluster: &Cluster,
    acknowledged: &Acknowledged,
) -> Result<(), TestCaseError> {
    let covered = |ts: &Timestamp| -> Vec<RequestId> {
        let is_covered = |stamps: &[Timestamp]| stamps.iter().any(|stamp| ts.covers(stamp));
        acknowledged.iter().filter(|(_, (_, all))| is_covered(all)).map(|(id, _)| *id).collect()
    };

    for id in cluster.ids() {
        let host = cluster.host(id);
        let replica = &host.state().durable;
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

/// Runs a schedule with the faulty service, and checks the values after each step. Then checks that the
/// corrected service applies every acknowledged update.
fn play(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let cluster = Cluster::new(3);
    // Without a grace period, a restarted replica answers at once.
    cluster.restart_with(|config| config.grace = Duration::ZERO);
    cluster.isolate(&[0, 1]);

    let mut sessions = vec![cluster.zero(); 3];
    let mut acknowledged = Acknowledged::new();
    for (number, step) in (1..).zip(steps) {
        match step {
            Step::Update { session, mut to, amount } => {
                let update = first_update(number, sessions[session].clone(), Op::Add(amount));
                to.dedup();
                for replica in to {
                    let Ok(ts) = cluster.ask(replica, update.clone()) else { continue };
                    sessions[session].merge(&ts);
                    let new = (update.prev.clone(), Vec::new());
                    acknowledged.entry(update.id).or_insert(new).1.push(ts);
                }
            }
            Step::Read { session, at } => {
                sessions[session].merge(cluster.host(at).state().durable.value_ts());
            }
            // Gossip runs for several rounds, so that records dropped because of a panic are retransmitted.
            Step::Gossip { from, to } => {
                cluster.isolate(&[3 - from - to]);
                cluster.cut(to, from);
                cluster.pass(10 * GOSSIP_INTERVAL);
                cluster.network().reconnect();
                cluster.isolate(&[0, 1]);
            }
            Step::Checkpoint(id) => cluster.host(id).checkpoint().unwrap(),
            Step::Restart(id) => cluster.restart(id),
        }
        check_values::<false>(&cluster, &acknowledged)?;
    }

    cluster.settle();
    check_values::<false>(&cluster, &acknowledged)?;

    cluster.correct();
    check_values::<true>(&cluster, &acknowledged)?;
    for id in cluster.ids() {
        let host = cluster.host(id);
        prop_assert_eq!(
            host.state().durable.value().get::<Corrected>().applied.len(),
            acknowledged.len()
        );
        prop_assert_eq!(host.status().log, 0);
    }
    Ok(())
}

#[test]
fn overflows_break_no_guarantee_in_random_schedules() {
    // A debug build runs fewer schedules. The part `simulation` runs all of them in an optimised build.
    let schedules = if cfg!(debug_assertions) { SCHEDULES / 8 } else { SCHEDULES };
    let mut runner =
        TestRunner::new(Config { failure_persistence: None, ..Config::with_cases(schedules) });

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
#[cfg(feature = "seeded-bugs")]
fn random_schedules_find_a_covered_failed_record() {
    use chinwag_simulator::seeded_bugs::switch_on;
    use proptest::test_runner::TestError;

    let _bug = switch_on(crate::support::seeded_bug("applies dependents of a failed record"));
    let config =
        Config { failure_persistence: None, max_shrink_iters: 0, ..Config::with_cases(SCHEDULES) };
    let rng = proptest::test_runner::TestRng::deterministic_rng(config.rng_algorithm);

    let found = TestRunner::new_with_rng(config, rng).run(&vec(step(), 0..40), play);

    assert_matches!(found, Err(TestError::Fail(..)));
}
