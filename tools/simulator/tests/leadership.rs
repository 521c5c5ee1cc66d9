//! Tests that the consensus leader follows its clients between distant sites, and that its proposals wait for
//! no third site.

use chinwag_harness::blocking::{SharedCluster, first_update};
use chinwag_node::transport::Clock;
use chinwag_proto::causal::Timestamp;
use chinwag_service::demos::{BankAccount, BankOp};
use chinwag_simulator::machine::disk::SimStorage;
use std::time::Duration;

type Bank = SharedCluster<BankAccount>;
type Fault = fn(&Bank);

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Returns three members with this round trip between them. The leader is rm0.
fn bank(round_trip_ms: u64) -> Bank {
    let cluster = Bank::connected(12_500, round_trip_ms);
    withdraw(&cluster, 0, 1);
    cluster.pass(SECOND);
    cluster
}

/// Makes this number of ordered updates at a member, one after the other. Returns the time of the last one.
fn withdraw(cluster: &Bank, member: u16, count: u32) -> Duration {
    let mut client = cluster.client_of(member, 10 * SECOND);
    let mut began = cluster.now();
    for _ in 0..count {
        began = cluster.now();
        client.update(BankOp::Withdraw(0)).unwrap();
    }
    cluster.now() - began
}

fn leader(cluster: &Bank) -> u16 {
    cluster.host(1).state().durable.acceptor().view.leader.0
}

#[test]
fn leader_returns_after_a_failover() {
    let cluster = bank(200);
    cluster.set_round_trip((0, 1), 20);
    cluster.isolate(&[0]);
    withdraw(&cluster, 2, 1);
    cluster.isolate(&[]);
    cluster.pass(3 * SECOND);

    let times = [withdraw(&cluster, 0, 5), withdraw(&cluster, 0, 45)];

    assert!(times[0] > 200 * MS && times[1] < 30 * MS, "{times:?}");
}

/// Returns a bank whose members rm0 and rm1 share a site.
fn bank_with_near_quorum() -> Bank {
    let cluster = bank(200);
    cluster.set_round_trip((0, 1), 1);
    cluster.pass(3 * SECOND);
    cluster
}

#[test]
fn leader_stays_at_a_site_with_a_quorum() {
    let cluster = bank_with_near_quorum();
    let changes = cluster.host(2).status().leader_changes;

    withdraw(&cluster, 2, 100);

    assert_eq!((leader(&cluster), cluster.host(2).status().leader_changes), (0, changes));
}

#[test]
fn leader_returns_to_a_site_with_a_quorum_under_any_load() {
    let cluster = bank_with_near_quorum();
    cluster.isolate(&[0]);
    withdraw(&cluster, 2, 50);
    cluster.isolate(&[]);
    cluster.pass(3 * SECOND);
    assert_eq!(leader(&cluster), 2);

    let times = [[0, 2, 1, 2]; 3].concat().into_iter().map(|member| withdraw(&cluster, member, 1));

    let times = times.skip(8).step_by(2).collect::<Vec<_>>();
    assert!(times.iter().all(|time| *time < 10 * MS), "{times:?}");
}

#[test]
fn leader_does_not_move_for_nothing() {
    let cluster = bank(200);
    cluster.set_round_trip((0, 1), 20);
    cluster.pass(3 * SECOND);

    withdraw(&cluster, 2, 100);

    assert_eq!(leader(&cluster), 0);
}

#[test]
fn leader_moves_only_to_a_fit_and_distant_member() {
    let faults: [(u64, Fault); _] = [
        (20, |_| {}),
        (20, |cluster| cluster.cut_off(2)),
        (2, |_| {}),
        (20, |cluster| cluster.sever(1, 2)),
        (20, |cluster| cluster.host(1).storage_mut::<SimStorage>().sync_time = 200 * MS),
    ];

    let leaders = faults.map(|(round_trip_ms, fault)| {
        let cluster = bank(round_trip_ms);
        withdraw(&cluster, 1, 30);
        fault(&cluster);
        cluster.pass(3 * SECOND);
        withdraw(&cluster, 1, 100);
        leader(&cluster)
    });

    assert_eq!(leaders, [1, 1, 0, 0, 0]);
}

#[test]
fn candidate_without_a_quorum_yields_to_a_peer() {
    let cluster = Bank::new(5);
    withdraw(&cluster, 0, 1);
    cluster.pass(SECOND);
    for peer in 1..4 {
        cluster.sever(4, peer);
    }

    // The leader's disk stalls, so rm4 deposes it, and cannot win the election.
    cluster.host(0).storage_mut::<SimStorage>().sync_time = 2 * SECOND;
    cluster.send_update(4, first_update::<BankAccount>(7, Timestamp::zero(5), BankOp::Withdraw(0)));
    cluster.pass(SECOND);
    cluster.host(0).storage_mut::<SimStorage>().sync_time = Duration::ZERO;
    cluster.pass(3 * SECOND);

    withdraw(&cluster, 4, 3);
    assert!(cluster.host(4).status().leader_changes > 1);
}

#[test]
fn member_that_was_away_must_earn_the_lead_again() {
    let cluster = bank(20);
    withdraw(&cluster, 0, 80);
    cluster.pass(SECOND);
    cluster.isolate(&[0]);
    withdraw(&cluster, 2, 50);
    cluster.isolate(&[]);
    cluster.pass(3 * SECOND);

    let leaders = [10, 40].map(|count| {
        withdraw(&cluster, 0, count);
        leader(&cluster)
    });

    assert_eq!(leaders, [2, 0]);
}

#[test]
fn alternating_load_moves_the_leader_once_a_minute() {
    let cluster = bank(20);

    let leaders = [(1, 0), (0, 0), (1, 0), (0, 60), (1, 0)].map(|(member, pause_s)| {
        cluster.pass(pause_s * SECOND);
        withdraw(&cluster, member, 50);
        leader(&cluster)
    });

    assert_eq!(leaders, [1, 1, 1, 0, 0]);
}

#[test]
fn vote_waits_for_no_gossip_of_a_third_site() {
    let cluster = bank(20);
    cluster.set_round_trip((0, 2), 300);
    cluster.set_round_trip((1, 2), 2_000);
    cluster.send_update(2, first_update::<BankAccount>(7, Timestamp::zero(3), BankOp::Deposit(1)));
    cluster.pass(300 * MS);

    let time = withdraw(&cluster, 0, 1);

    assert!(time < 30 * MS, "{time:?}");
}
