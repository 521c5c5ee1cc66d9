//! Tests graceful shutdown, in which a replica refuses new updates and hands its records over to its peers
//! before it exits, and the records that a crashed one has left.

use chinwag_harness::blocking::{SharedCluster, first_update};
use chinwag_node::{
    client::ClientError,
    protocol::Message,
    replica::{HANDOVER_TIMEOUT, SILENT_AFTER, WINDOW_BYTES_MIN},
    transport::Clock,
    wire::{Cause, Packet},
};
use chinwag_proto::{
    Refusal,
    causal::{ReplicaId, Timestamp},
};
use chinwag_service::{
    demos::{BankAccount, BankOp},
    store::{Store, StoreOp},
};
use chinwag_simulator::plan::{STORE, fault::Fault};
use std::{assert_matches, time::Duration};

type Bank = SharedCluster<BankAccount>;

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(10);

/// After rm0 has stopped, only rm1 has both deposits. Periodic gossip is too rare to send them to rm2.
#[test]
fn stop_hands_over_the_records_of_all_origins() {
    let cluster = Bank::new(3);
    cluster.restart_with(|config| config.gossip_interval = 1_000 * SECOND);
    cluster.sever(0, 2);
    deposit(&cluster, 0).unwrap();
    deposit(&cluster, 1).unwrap();

    let with_silent_peer = time_of_stop(&cluster, &[0]);
    let with_stopped_peer = time_of_stop(&cluster, &[1]);

    assert_eq!(cluster.host(2).status().value_ts.weight(), 2);
    assert!(with_silent_peer < SILENT_AFTER + SECOND && with_stopped_peer < SECOND / 10);
}

#[test]
fn crash_loses_no_write_while_one_peer_lags() {
    crash_after_writing(WINDOW_BYTES_MIN * 3 / 2);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn crash_loses_no_write_while_one_peer_lags_far() {
    crash_after_writing(WINDOW_BYTES_MIN * 4);
}

fn crash_after_writing(bytes: u64) {
    let cluster = SharedCluster::<Store>::starting(3);
    cluster.cluster().plan.service = STORE;
    cluster.pass(2 * SECOND);
    cluster.watch().borrow_mut().loses =
        |_, to, packet| to == 1 && matches!(packet, Packet::Message(Message::Gossip(_)));
    let mut client = cluster.client_of(0, TIMEOUT);

    // These fill the window of rm1, which is the first choice.
    for number in 0..bytes / 4_000 {
        client.update(StoreOp::Put { key: number.to_string(), value: "x".repeat(4_000) }).unwrap();
    }
    let acknowledged = cluster.value(0);
    cluster.cluster().switch_off(ReplicaId(0));
    cluster.pass(SECOND);

    assert!(cluster.value(2) == acknowledged);
}

#[test]
fn stop_hands_over_to_a_restarted_peer() {
    let cluster = Bank::new(2);
    cluster.restart_with(|config| config.gossip_interval = 1_000 * SECOND);
    begin_stop(&cluster, 1, 1_000);
    cluster.pass(TIMEOUT);
    deposit(&cluster, 0).unwrap();

    time_of_stop(&cluster, &[0]);

    assert_eq!(cluster.host(1).status().value_ts.weight(), 1);
}

#[test]
fn members_that_stop_together_need_no_timeout() {
    let cluster = Bank::connected(12_500, 200);
    for replica in 0..3 {
        deposit(&cluster, replica).unwrap();
    }

    assert!(time_of_stop(&cluster, &[0, 1, 2]) < SECOND);
}

#[test]
fn unconfirmed_stop_refuses_updates_and_ends() {
    let cluster = Bank::new(2);
    cluster.watch().borrow_mut().loses =
        |_, _, packet| matches!(packet, Packet::Message(Message::Gossip(_)));
    deposit(&cluster, 0).unwrap();

    cluster.keep_replies_in_order();
    begin_stop(&cluster, 0, 60_000);

    assert_matches!(
        deposit(&cluster, 0),
        Err(ClientError::Unavailable { cause: Cause::Stopping, .. })
    );
    assert!(time_of_stop(&cluster, &[0]) > HANDOVER_TIMEOUT - SECOND);
}

#[test]
fn stopping_leader_finishes_its_consensus_round() {
    let cluster = Bank::connected(12_500, 200);
    cluster.client_of(0, SECOND / 20).update(BankOp::Withdraw(0)).unwrap_err();

    time_of_stop(&cluster, &[0]);

    assert_eq!([1, 2].map(|peer| cluster.host(peer).status().value_ts.ordered()), [1, 1]);
}

/// The retry of an update in a running consensus round must not be refused, because a refusal promises that
/// the update has no effect.
#[test]
fn stop_refuses_no_retry_during_a_consensus_round() {
    let cluster = Bank::new(2);
    let update = |client| first_update(client, Timestamp::zero(2), BankOp::Withdraw(0));
    cluster.keep_replies_in_order();
    cluster.isolate(&[0]);
    cluster.send_update(0, update(1));
    cluster.pass(SECOND / 10);

    begin_stop(&cluster, 0, 60_000);
    cluster.send_update(0, update(1));
    cluster.send_update(0, update(2));
    cluster.pass(SECOND);

    let refused = Message::Refused { id: update(2).id, reason: Refusal::ReadOnly };
    let explanation = Packet::Explanation(update(2).id, Cause::Stopping.into());
    assert_eq!(cluster.take_replies(), [explanation, Packet::Message(refused)]);
}

#[test]
fn rolling_restart_fails_no_request() {
    for members in [2, 3] {
        let cluster = Bank::new(members);
        cluster.set_peer_delay(members, 100);
        let mut client = cluster.client(0, 3 * TIMEOUT);

        for replica in 0..members {
            client.update(BankOp::Deposit(1)).unwrap();
            begin_stop(&cluster, replica, 4_500);
            let end = cluster.now() + 7 * SECOND;
            while cluster.now() < end {
                client.update(BankOp::Withdraw(1)).unwrap();
                client.update(BankOp::Deposit(1)).unwrap();
            }
        }
    }
}

fn deposit(cluster: &Bank, replica: u16) -> Result<(), ClientError> {
    cluster.client_of(replica, TIMEOUT).update(BankOp::Deposit(1)).map(drop)
}

fn begin_stop(cluster: &Bank, machine: u16, down_ms: u64) {
    cluster.cluster().begin_fault(Fault::Stop { machine, down_ms });
}

/// Stops these replicas, and returns the time until the last one has ended.
fn time_of_stop(cluster: &Bank, replicas: &[u16]) -> Duration {
    let began = cluster.now();
    for replica in replicas {
        begin_stop(cluster, *replica, 60_000);
    }

    while !replicas.iter().all(|replica| cluster.has_stopped(*replica)) {
        assert!(cluster.now() < began + HANDOVER_TIMEOUT + SECOND);
        cluster.pass(SECOND / 100);
    }
    cluster.now() - began
}
