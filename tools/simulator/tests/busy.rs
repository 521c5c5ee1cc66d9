//! Tests that a request costs no more messages because it has waited at a busy replica, and that a session
//! still leaves a replica that is dead or much slower than the others. Also tests when a member
//! reports itself as slow.

use crate::support::session::{bound_session, run};
use chinwag_harness::blocking::{SharedCluster, Socket, first_update};
use chinwag_node::{
    client::{Operation, Route, Scope, Session},
    protocol::{ErasedOp, ErasedQuery},
    transport::Clock,
    wire::Readiness,
};
use chinwag_proto::causal::{ReplicaId, Timestamp};
use chinwag_service::demos::{BankAccount, BankOp};
use chinwag_simulator::machine::disk::SimStorage;
use std::{collections::BTreeSet, time::Duration};

type Bank = SharedCluster<BankAccount>;

const MS: Duration = Duration::from_millis(1);

fn update(op: BankOp) -> Operation {
    Operation::Update(ErasedOp::new::<BankAccount>(op))
}

fn deposit() -> Operation {
    update(BankOp::Deposit(1))
}

fn set_sync_times(cluster: &Bank, sync_ms: [u32; 3]) {
    for (replica, ms) in (0..).zip(sync_ms) {
        cluster.host(replica).storage_mut::<SimStorage>().sync_time = ms * MS;
    }
}

/// Gives each replica an update of another client, so that its next requests wait for a sync.
fn occupy(cluster: &Bank) {
    for replica in 0..3 {
        let client = 1_000 + cluster.now().as_millis() as u64 % 1_000 * 3 + u64::from(replica);
        let update = first_update::<BankAccount>(client, Timestamp::zero(3), BankOp::Deposit(1));
        cluster.send_update(replica, update);
    }
    cluster.pass(7 * MS);
}

fn free_session(cluster: &Bank) -> (Session, Socket<BankAccount>) {
    let (setup, socket) = cluster.socket(0);
    (Session::new(setup.for_pool(None), Timestamp::zero(3)), socket)
}

fn pinned_session(cluster: &Bank) -> (Session, Socket<BankAccount>) {
    let (mut session, socket) = free_session(cluster);
    session.set_route(Route::Only(ReplicaId(1)));
    (session, socket)
}

/// Returns the numbers of updates, queries and status requests that each of four operations costs.
fn costs(open: fn(&Bank) -> (Session, Socket<BankAccount>), sync_ms: u32) -> [[u64; 3]; 4] {
    let query = Operation::Query(ErasedQuery::new::<BankAccount>(()));
    let catch_up = Operation::CatchUp(None, Scope::Nearest);

    [deposit(), update(BankOp::Withdraw(1)), query, catch_up].map(|operation| {
        let cluster = Bank::connected(100_000, 1);
        let (mut session, mut socket) = open(&cluster);
        session.set_timeout(60_000 * MS);
        run(&cluster, &mut session, &mut socket, update(BankOp::Withdraw(0))).unwrap();
        // The regular probes of the other replicas go out during the first slow request.
        set_sync_times(&cluster, [20; 3]);
        for first in [deposit(), Operation::CatchUp(None, Scope::Cluster)] {
            run(&cluster, &mut session, &mut socket, first).unwrap();
        }
        cluster.pass(300 * MS);

        set_sync_times(&cluster, [sync_ms; 3]);
        occupy(&cluster);
        cluster.pass(sync_ms * MS);

        occupy(&cluster);
        cluster.sent();
        run(&cluster, &mut session, &mut socket, operation).unwrap();
        cluster.sent().map(|by_replica| by_replica.iter().sum())
    })
}

#[test]
fn waiting_costs_no_further_messages() {
    for open in [free_session, pinned_session, bound_session] {
        let [idle, busy] = [0, 500].map(|sync_ms| costs(open, sync_ms));

        assert_eq!(busy, idle);
    }
}

/// Returns how long a deposit takes after `fault`, if the session's replica rm0 was busy before.
fn time_after(sync_ms: [u32; 3], fault: fn(&Bank)) -> Duration {
    let cluster = Bank::connected(100_000, 1);
    let (mut session, mut socket) = free_session(&cluster);
    session.prefer(ReplicaId(0));
    for first in [deposit(), Operation::CatchUp(None, Scope::Cluster)] {
        run(&cluster, &mut session, &mut socket, first).unwrap();
    }
    cluster.pass(500 * MS);
    set_sync_times(&cluster, sync_ms);
    occupy(&cluster);
    cluster.pass(sync_ms[0] * MS);

    fault(&cluster);
    let began = cluster.now();
    run(&cluster, &mut session, &mut socket, deposit()).unwrap();
    cluster.now() - began
}

#[test]
fn busy_replica_that_dies_is_left_at_the_first_timeout() {
    let time = time_after([150, 0, 0], |cluster| cluster.cut_off(0));

    assert!(time < 250 * MS, "{time:?}");
}

#[test]
fn only_slow_disk_is_left_at_the_first_timeout() {
    let time = time_after([2_000, 0, 0], |_| {});

    assert!(time < 250 * MS, "{time:?}");
}

/// Makes a deposit at rm1 every 100 ms, for this many seconds. Returns the members that were ever slow.
fn slow_members_during(cluster: &Bank, seconds: u32) -> Vec<u16> {
    let mut slow = BTreeSet::new();
    for _ in 0..10 * seconds {
        let client = 2_000 + cluster.now().as_millis() as u64;
        let update = first_update::<BankAccount>(client, Timestamp::zero(3), BankOp::Deposit(1));
        cluster.send_update(1, update);
        cluster.pass(100 * MS);

        slow.extend((0..3).filter(|id| cluster.host(*id).status().readiness() == Readiness::Slow));
    }
    slow.into_iter().collect()
}

#[test]
fn member_is_slow_only_if_the_others_serve_better() {
    let cases: [(_, _, &[u16]); _] = [
        ([500, 0, 0], 1, &[0]),
        ([500, 0, 0], 100, &[0]),
        ([500, 0, 0], 300, &[]),
        ([500, 0, 500], 1, &[]),
        ([500, 150, 150], 1, &[]),
        ([2_000; 3], 1, &[]),
    ];

    for (sync_ms, round_trip_ms, expected) in cases {
        let cluster = Bank::connected(100_000, round_trip_ms);
        set_sync_times(&cluster, sync_ms);

        assert_eq!(slow_members_during(&cluster, 8), expected, "{sync_ms:?}, {round_trip_ms} ms");
    }
}

#[test]
fn repeated_stalls_make_no_member_slow() {
    let cluster = Bank::connected(100_000, 1);

    for stall_ms in [3_000, 300, 1_500, 3_000] {
        set_sync_times(&cluster, [stall_ms, 0, 0]);
        let during = slow_members_during(&cluster, 2);
        set_sync_times(&cluster, [0; 3]);

        assert_eq!((during, slow_members_during(&cluster, 3)), (vec![], vec![]), "{stall_ms} ms");
    }
}

#[test]
fn slow_member_is_ready_once_recovered_or_alone() {
    let remedies: [fn(&Bank); _] =
        [|cluster| set_sync_times(cluster, [0; 3]), |cluster| cluster.isolate(&[0])];

    for remedy in remedies {
        let cluster = Bank::connected(100_000, 1);
        set_sync_times(&cluster, [500, 0, 0]);
        assert_eq!(slow_members_during(&cluster, 6), [0]);

        remedy(&cluster);
        slow_members_during(&cluster, 12);

        assert_eq!(cluster.host(0).status().readiness(), Readiness::Ready);
    }
}

#[test]
fn member_is_slow_right_after_a_hang() {
    let cluster = Bank::connected(100_000, 1);
    set_sync_times(&cluster, [0, 6_000, 0]);

    assert_eq!(slow_members_during(&cluster, 7), [1]);
}

#[test]
fn updates_of_a_very_slow_member_stay_reachable() {
    let cluster = Bank::connected(100_000, 1);
    set_sync_times(&cluster, [3_500, 0, 0]);
    slow_members_during(&cluster, 8);

    for _ in 0..10 {
        slow_members_during(&cluster, 1);
        assert_eq!(cluster.host(1).status().unreachable, []);
    }
}

#[test]
fn catch_up_waits_for_no_slow_member() {
    let cluster = Bank::connected(100_000, 1);
    let (mut session, mut socket) = bound_session(&cluster);
    set_sync_times(&cluster, [0, 0, 1_000]);
    slow_members_during(&cluster, 3);

    let began = cluster.now();
    run(&cluster, &mut session, &mut socket, Operation::CatchUp(None, Scope::Site)).unwrap();

    let time = cluster.now() - began;
    assert!(time < 30 * MS, "{time:?}");
}

#[test]
fn short_log_is_discarded_twice_a_second() {
    let cluster = SharedCluster::<chinwag_service::demos::Counter>::new(3);
    let mut client = cluster.client(0, Duration::from_secs(10));
    let mut discards = 0;

    for _ in 0..100 {
        let before = cluster.host(0).state().durable.discarded().clone();
        client.update(1).unwrap();
        cluster.pass(Duration::from_millis(50));
        discards += usize::from(*cluster.host(0).state().durable.discarded() != before);
    }
    cluster.pass(Duration::from_secs(1));

    assert!((5..=12).contains(&discards), "{discards}");
    assert_eq!(cluster.host(0).status().log, 0);
}
