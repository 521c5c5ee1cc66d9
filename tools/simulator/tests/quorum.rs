//! Tests that forced updates succeed whenever a quorum is running, no matter what other clients have sent.
//!
//! A *forced* update, such as a withdrawal, is ordered by consensus. An *immediate* update, such as paying
//! interest, additionally needs every member.

use chinwag_harness::blocking::SharedCluster;
use chinwag_node::replica::{LEADER_STAGGER, LEADER_TIMEOUT, QUERY_TIMEOUT};
use chinwag_proto::{
    causal::{ClientId, RequestId, Serial, Timestamp, Update},
    service::{AppliedUpdate, Order, Service},
};
use chinwag_service::demos::{BankAccount, BankOp};
use chinwag_simulator::machine::disk::SimStorage;
use serde::{Deserialize, Serialize};
use std::{assert_matches, time::Duration};

const MS: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(5);

/// An update without dependencies that acknowledges all earlier ones of its client.
fn update<S: Service>(client: u64, number: u64, op: S::Op) -> Update<S> {
    let serial = Serial { incarnation: 0, number };
    let id = RequestId { client: ClientId(1_000 + client), serial };
    Update { id, period: 0, acknowledged: serial, prev: Timestamp::zero(3), op, time_ms: 0 }
}

/// Three replicas with a balance of 100. The leader is rm0.
fn bank() -> SharedCluster<BankAccount> {
    let cluster = SharedCluster::new(3);
    let mut client = cluster.client_of(0, TIMEOUT);
    client.update(BankOp::Deposit(101)).unwrap();
    client.update(BankOp::Withdraw(1)).unwrap();
    cluster.pass(2_000 * MS);
    cluster
}

/// Returns the number of ordered updates that a replica has applied.
fn positions<S: Service>(cluster: &SharedCluster<S>, replica: u16) -> u64 {
    cluster.host(replica).state().durable.value_ts().ordered()
}

#[test]
fn retried_immediate_update_does_not_keep_a_dead_leader() {
    let cluster = bank();
    let interest = update(0, 0, BankOp::Interest(10));
    cluster.send_update(0, interest.clone());
    while positions(&cluster, 1) < 2 || positions(&cluster, 2) < 2 {
        cluster.pass(MS / 10);
    }

    cluster.cut_off(0);
    cluster.restart(1);
    cluster.restart(2);
    cluster.pass(10_000 * MS);

    cluster.send_update(1, interest.clone());
    cluster.send_update(2, interest);
    cluster.pass(10 * MS);

    assert_eq!(cluster.host(1).state().consensus.requests.len(), 1, "the reply waits for rm0");
    cluster.client_of(1, TIMEOUT).update(BankOp::Withdraw(5)).unwrap();
}

#[test]
fn slow_links_do_not_replace_leaders_forever() {
    let cluster = bank();
    cluster.cut_off(0);
    cluster.set_peer_delay(3, 700);

    for client in 1..3 {
        cluster.send_update(client, update(client.into(), 0, BankOp::Withdraw(5)));
    }
    cluster.pass(60_000 * MS);

    assert_eq!([positions(&cluster, 1), positions(&cluster, 2)], [3, 3]);
}

/// Gives the disks these sync times, and lets each replica in turn take a withdrawal. Returns the number of
/// changes of the leader.
fn withdraw_with_syncs(cluster: &SharedCluster<BankAccount>, sync_ms: &[u32]) -> u64 {
    let before = cluster.host(0).status().leader_changes;
    for (replica, ms) in (0..).zip(sync_ms) {
        cluster.host(replica).storage_mut::<SimStorage>().sync_time = *ms * MS;
    }

    for replica in 0..sync_ms.len() as u16 {
        let mut client = cluster.client_of(replica, 12 * TIMEOUT);
        client.update(BankOp::Deposit(1)).unwrap();
        client.update(BankOp::Withdraw(1)).unwrap();
    }
    cluster.host(0).status().leader_changes - before
}

#[test]
fn leader_changes_only_for_a_faster_disk() {
    let cases: [&[u32]; 5] =
        [&[300; 3], &[1_000; 3], &[0, 0, 1_000], &[0, 0, 1_000, 1_000, 1_000], &[1_000, 0, 0]];

    let changes = cases.map(|sync_ms| {
        let cluster = SharedCluster::new(sync_ms.len() as u16);
        cluster.client_of(0, TIMEOUT).update(BankOp::Withdraw(0)).unwrap();
        [(); 2].map(|()| withdraw_with_syncs(&cluster, sync_ms))
    });

    // In the fourth case, the two fast members compete until the first slow sync has ended.
    assert_matches!(changes, [[0, 0], [0, 0], [0, 0], [_, 0], [1, 0]]);
}

#[test]
fn idle_replica_stops_reporting_a_slow_disk() {
    let cluster = bank();
    withdraw_with_syncs(&cluster, &[300; 3]);

    cluster.host(2).storage_mut::<SimStorage>().sync_time = Duration::ZERO;
    cluster.pass(61_000 * MS);

    assert_eq!(cluster.host(2).status().slow_sync_ms, None);
}

#[test]
fn recovered_disks_delay_no_failover() {
    let cluster = bank();
    let reported = [[300; 3], [0; 3], [0, 0, 40]].map(|sync_ms| {
        withdraw_with_syncs(&cluster, &sync_ms);
        cluster.host(2).status().slow_sync_ms
    });

    cluster.cut_off(0);
    cluster.send_update(1, update(0, 0, BankOp::Withdraw(5)));
    cluster.pass(LEADER_TIMEOUT + LEADER_STAGGER + 150 * MS);

    assert_matches!(reported, [Some(300), _, None]);
    assert!(cluster.host(1).status().leads);
}

/// Another client keeps abandoning withdrawals, each before the leader's timeout expires. This must not keep
/// resetting that timeout.
#[test]
fn abandoned_updates_do_not_keep_a_dead_leader() {
    let cluster = bank();
    cluster.cut_off(0);
    cluster.send_update(1, update(0, 0, BankOp::Withdraw(5)));

    for round in 0..25 {
        cluster.send_update(1, update(1, 2 * round, BankOp::Withdraw(0)));
        cluster.pass(100 * MS);
        cluster.send_update(2, update(1, 2 * round + 1, BankOp::Deposit(0)));
        cluster.pass(100 * MS);
    }

    assert!(positions(&cluster, 1) > 1, "rm1 still waits for rm0");
}

#[test]
fn forced_update_waits_for_few_declined_immediate_ones() {
    let cluster = bank();
    cluster.cut_off(2);
    for client in 0..40 {
        cluster.send_update(0, update(client, 0, BankOp::Interest(1)));
    }
    cluster.pass(10 * MS);

    cluster.send_update(0, update(40, 0, BankOp::Withdraw(5)));
    cluster.pass(TIMEOUT);

    assert_eq!(cluster.client_of(0, TIMEOUT).query(()).unwrap(), 95);
}

#[test]
fn forced_updates_with_false_dependencies_expire() {
    let cluster = bank();
    let prev = Timestamp::from_iter([0, 0, 7]);
    cluster.send_update(1, Update { prev, ..update(0, 0, BankOp::Withdraw(5)) });
    cluster.pass(10 * MS);
    let kept = || [0, 1].map(|replica| cluster.host(replica).state().consensus.requests.len());
    assert_eq!(kept(), [1, 1]);

    cluster.pass(2 * QUERY_TIMEOUT + 1_000 * MS);

    assert_eq!(kept(), [0, 0]);
}

/// A service that counts its updates, where `true` is immediate and `false` is forced. It defines no *fence*,
/// the ordered no-op of `Service::fence`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Unfenced(u64);

impl Service for Unfenced {
    type Op = bool;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: AppliedUpdate<'_, bool>) {
        self.0 += 1;
    }

    fn answer(&self, (): &()) -> u64 {
        self.0
    }

    fn order(op: &bool) -> Order {
        if *op { Order::Immediate } else { Order::Forced }
    }
}

#[test]
fn immediate_update_without_a_fence_stops_nothing() {
    let cluster = SharedCluster::<Unfenced>::new(3);
    let mut client = cluster.client_of(0, TIMEOUT);
    client.update(false).unwrap();
    cluster.cut_off(2);

    cluster.send_update(0, update(0, 0, true));
    cluster.pass(10 * MS);

    client.update(false).unwrap();
    assert_eq!(client.query(()).unwrap(), 2);
}

#[test]
fn timeout_of_an_ordered_update_names_the_quorum() {
    let cluster = bank();
    cluster.isolate(&[2]);

    let error = cluster.client_of(2, TIMEOUT).update(BankOp::Withdraw(5)).unwrap_err();

    assert!(error.to_string().contains("until its replica reaches a quorum"), "{error}");
}
