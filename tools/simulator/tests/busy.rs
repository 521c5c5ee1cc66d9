//! Tests that a request costs no more messages because it has waited at a busy replica, and that a session
//! still leaves a replica that is dead or much slower than the others.

use crate::support::session::{bound_session, run};
use chinwag_harness::blocking::{SharedCluster, Socket, first_update};
use chinwag_node::{
    client::{Operation, Route, Scope, Session, SessionKind},
    protocol::{ErasedOp, ErasedQuery},
    transport::Clock,
};
use chinwag_proto::causal::{ReplicaId, Timestamp};
use chinwag_service::demos::{BankAccount, BankOp};
use chinwag_simulator::machine::disk::SimStorage;
use std::time::Duration;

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
    (Session::new(setup, Timestamp::zero(3)), socket)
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
        session.set_kind(SessionKind::Lent);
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
