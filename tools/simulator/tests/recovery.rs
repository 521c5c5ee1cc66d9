//! Tests replicas that restart with their own data directory, with an *old copy* of it, or with the directory
//! of another cluster. A replica on an old copy has forgotten updates and may reuse their sequence numbers,
//! so it must stop as soon as a peer reveals this.

use chinwag_harness::blocking::SharedCluster;
use chinwag_node::{
    replica::LOST_AFTER,
    wire::{Conflict, Packet},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    node::Limits,
    service::Service,
};
use chinwag_service::demos::Counter;
use chinwag_simulator::{machine::disk::SimDisk, random::Random};
use std::time::Duration;

/// The interval between gossip messages.
const ROUND: Duration = Duration::from_millis(100);

type Cluster = SharedCluster<Counter>;

/// Starts three replicas.
fn cluster() -> Cluster {
    let cluster = Cluster::starting(3);
    cluster.pass(4 * ROUND);
    cluster
}

fn takes_update(cluster: &Cluster, replica: u16) -> bool {
    cluster.client_of(replica, ROUND / 10).update(1).is_ok()
}

fn replica_ts(cluster: &Cluster, replica: u16) -> Timestamp {
    cluster.host(replica).state().durable.replica_ts().clone()
}

#[test]
fn handshake_backs_off_from_a_silent_peer() {
    let cluster = Cluster::starting(2);
    let traffic = cluster.watch();
    traffic.borrow_mut().loses = |from, _, _| from == 1;
    cluster.pass(LOST_AFTER);
    traffic.borrow_mut().sent.clear();

    cluster.pass(100 * ROUND);

    let heartbeats = traffic.borrow().senders(|packet| matches!(packet, Packet::Heartbeat { .. }));
    assert!(heartbeats.len() < 25, "{} in ten seconds", heartbeats.len());
}

/// The operator has lost a directory, and has run `init` again while the peers were unreachable.
#[test]
fn empty_second_cluster_stops_before_it_serves() {
    let cluster = cluster();
    assert!(takes_update(&cluster, 0));
    cluster.pass(6 * ROUND);

    cluster.create_again(0);
    cluster.pass(ROUND / 2);

    assert_eq!(stopped(&cluster), [true, false, false]);
}

#[test]
fn two_empty_clusters_only_report_each_other() {
    let cluster = cluster();

    cluster.create_again(0);
    cluster.pass(20 * ROUND);

    assert_eq!(stopped(&cluster), [false; 3]);
    assert_eq!(cluster.host(1).status().conflicts, [(ReplicaId(0), Conflict::OtherCluster)]);
}

#[test]
fn listed_replica_that_is_no_member_is_no_peer() {
    let cluster = cluster();

    cluster.restart_with(|config| {
        config.node.membership = chinwag_proto::membership::Membership::new(5)
    });
    write(&cluster, 0, 1);
    cluster.pass(100 * ROUND);
    cluster.restart(0);
    cluster.pass(100 * ROUND);

    let status = cluster.host(0).status();
    assert_eq!((status.lost, status.replica_ts.len()), (Vec::new(), 3));
}

#[test]
fn intact_replica_restarts_without_its_peers() {
    let cluster = cluster();
    assert!(takes_update(&cluster, 0));

    cluster.isolate(&[0]);
    cluster.restart(0);

    cluster.pass(40 * ROUND);
    assert!(!takes_update(&cluster, 0), "its network may still come up");
    cluster.pass(4 * ROUND);
    assert!(takes_update(&cluster, 0));
}

#[test]
fn old_copy_takes_no_update_while_its_network_is_late() {
    let cluster = cluster();
    let old = cluster.disk(0);
    write(&cluster, 0, 1);
    cluster.pass(2 * ROUND);

    cluster.isolate(&[0]);
    cluster.restart_on(0, old);
    cluster.pass(30 * ROUND);
    let is_taken = takes_update(&cluster, 0);
    cluster.isolate(&[]);
    cluster.pass(12 * ROUND);

    assert_eq!((is_taken, cluster.has_stopped(0)), (false, true));
}

#[test]
fn restarted_peer_still_detects_an_old_copy() {
    let cluster = cluster();
    let old = cluster.disk(0);
    cluster.isolate(&[2]);
    assert!(takes_update(&cluster, 0));
    cluster.pass(4 * ROUND);

    cluster.restart(1);
    cluster.restart_on(0, old);
    cluster.pass(2 * ROUND);

    assert!(cluster.has_stopped(0));
}

/// The original and its copy both assign number 2 to an update. The peers know the update of the copy.
#[test]
fn original_does_not_serve_after_its_copy_has() {
    let cluster = cluster();
    assert!(takes_update(&cluster, 0));
    cluster.pass(4 * ROUND);
    let copy = cluster.disk(0);

    cluster.isolate(&[0]);
    assert!(takes_update(&cluster, 0));
    let original = cluster.disk(0);

    cluster.isolate(&[2]);
    cluster.restart_on(0, copy);
    cluster.pass(6 * ROUND);
    assert!(takes_update(&cluster, 0));
    cluster.pass(4 * ROUND);

    cluster.restart_on(0, original);
    cluster.pass(2 * ROUND);

    assert!(cluster.has_stopped(0));
}

fn write(cluster: &Cluster, replica: u16, updates: u64) {
    let mut client = cluster.client_of(replica, 100 * ROUND);
    for _ in 0..updates {
        client.update(1).unwrap();
    }
}

fn stopped<S: Service>(cluster: &SharedCluster<S>) -> [bool; 3] {
    [0, 1, 2].map(|id| cluster.has_stopped(id))
}

/// The old copy has forgotten three updates, and accepts fewer, equally many or more new ones. By the time it
/// meets its peers, all replicas have restarted, and the forgotten records have been discarded from all logs.
#[test]
fn old_copy_stops_however_late_it_meets_peers() {
    for updates in [0, 1, 3, 4, 200] {
        let cluster = cluster();
        write(&cluster, 0, 1);
        let old = cluster.disk(0);
        write(&cluster, 0, 3);
        cluster.pass(10 * ROUND);
        assert_eq!(cluster.host(1).state().durable.log_len(), 0);

        cluster.isolate(&[0]);
        cluster.restart_on(0, old);
        write(&cluster, 0, updates);

        cluster.host(1).checkpoint().unwrap();
        for id in [0, 1, 2, 0] {
            cluster.restart(id);
            cluster.pass(50 * ROUND);
        }

        cluster.set_network(|set| set.delay_ms = 400);
        cluster.isolate(&[]);
        cluster.pass(50 * ROUND);

        assert_eq!(stopped(&cluster), [true, false, false], "{updates} updates");
        assert_eq!([1, 2].map(|id| replica_ts(&cluster, id).weight()), [4, 4], "{updates} updates");
    }
}

/// The copy has forgotten none of its own updates, so no digest would make the peers refuse its gossip.
#[test]
fn old_copy_that_hears_nobody_keeps_its_updates_to_itself() {
    let cluster = cluster();
    write(&cluster, 0, 1);
    let old = cluster.disk(0);
    write(&cluster, 1, 1);
    cluster.pass(10 * ROUND);

    cluster.cut(1, 0);
    cluster.cut(2, 0);
    cluster.restart_on(0, old);
    write(&cluster, 0, 5);
    cluster.pass(50 * ROUND);

    assert_eq!(replica_ts(&cluster, 1).weight(), 2);
}

/// rm2 answers the handshake before it gets the forgotten update from rm1.
#[test]
fn peer_refuses_an_old_copy_that_no_longer_hears_it() {
    let cluster = Cluster::new(3);
    write(&cluster, 0, 1);
    cluster.pass(10 * ROUND);
    let old = cluster.disk(0);

    cluster.isolate(&[2]);
    write(&cluster, 0, 1);
    cluster.pass(10 * ROUND);
    cluster.isolate(&[1]);
    cluster.restart_on(0, old);
    cluster.pass(10 * ROUND);

    cluster.isolate(&[]);
    cluster.cut(1, 0);
    cluster.cut(2, 0);
    cluster.pass(50 * ROUND);
    write(&cluster, 0, 5);
    cluster.pass(50 * ROUND);

    assert_eq!(replica_ts(&cluster, 2).weight(), 2);
    assert_eq!(cluster.host(2).status().conflicts, [(ReplicaId(0), Conflict::OldCopy)]);
}

#[test]
fn newest_directory_is_accepted_after_an_old_copy() {
    let cluster = cluster();
    write(&cluster, 0, 1);
    let old = cluster.disk(0);
    write(&cluster, 0, 1);
    cluster.pass(10 * ROUND);
    let newest = cluster.disk(0);

    cluster.isolate(&[0]);
    cluster.restart_on(0, old);
    write(&cluster, 0, 5);
    cluster.set_network(|set| set.delay_ms = 400);
    cluster.isolate(&[]);
    cluster.pass(50 * ROUND);

    cluster.restart_on(0, newest);
    write(&cluster, 0, 1);
    cluster.pass(50 * ROUND);

    assert_eq!([0, 1, 2].map(|id| replica_ts(&cluster, id).weight()), [3; 3]);
}

/// rm1 has the forgotten update, and rm2 has the updates of the copy.
#[test]
fn peers_with_different_histories_report_and_keep_running() {
    let cluster = Cluster::new(3);
    write(&cluster, 0, 1);
    cluster.pass(10 * ROUND);
    let old = cluster.disk(0);

    cluster.isolate(&[2]);
    write(&cluster, 0, 1);
    cluster.pass(10 * ROUND);

    cluster.isolate(&[1]);
    cluster.restart_on(0, old);
    write(&cluster, 0, 3);
    cluster.pass(30 * ROUND);

    cluster.isolate(&[]);
    cluster.pass(50 * ROUND);

    assert_eq!(stopped(&cluster), [true, false, false]);
    assert_eq!([1, 2].map(|id| replica_ts(&cluster, id).weight()), [2, 4]);
    for (id, peer) in [(1, 2), (2, 1)] {
        let conflicts = cluster.host(id).status().conflicts;
        assert!(conflicts.contains(&(ReplicaId(peer), Conflict::OtherHistory)), "{conflicts:?}");
    }
}

#[test]
fn old_copy_without_the_records_of_others_stops() {
    let cluster = cluster();
    write(&cluster, 0, 1);
    let old = cluster.disk(0);
    write(&cluster, 1, 2);
    cluster.pass(10 * ROUND);

    cluster.isolate(&[0]);
    cluster.restart_on(0, old);
    cluster.restart(1);
    cluster.pass(50 * ROUND);

    cluster.isolate(&[]);
    cluster.pass(10 * ROUND);

    assert_eq!(stopped(&cluster), [true, false, false]);
}

/// Only rm2 knows that rm0 once had rm2's update, and it reaches rm0 only through rm1. rm1 learns of the loss
/// after it has answered rm0's startup heartbeat, when steady gossip makes further heartbeats unnecessary.
#[test]
fn busy_old_copy_hears_an_objection_through_a_hub() {
    let cluster = Cluster::new(3);
    write(&cluster, 0, 1);
    cluster.pass(30 * ROUND);
    let old = cluster.disk(0);

    cluster.isolate(&[1]);
    write(&cluster, 2, 1);
    cluster.pass(10 * ROUND);

    cluster.isolate(&[2]);
    cluster.restart_on(0, old);
    cluster.pass(10 * ROUND);
    assert_eq!(stopped(&cluster), [false; 3]);

    cluster.isolate(&[]);
    cluster.sever(0, 2);
    for _ in 0..100 {
        takes_update(&cluster, 0);
        cluster.pass(ROUND);
    }

    assert_eq!(stopped(&cluster), [true, false, false]);
}

/// rm0 has voted for an ordered update but has not yet confirmed its record, so only the vote reveals the
/// loss.
#[test]
fn old_copy_without_its_vote_stops() {
    use chinwag_service::demos::{BankAccount, BankOp};
    let cluster = SharedCluster::<BankAccount>::new(3);
    let mut client = cluster.client_of(1, 50 * ROUND);
    client.update(BankOp::Deposit(2)).unwrap();
    client.update(BankOp::Withdraw(1)).unwrap();
    cluster.pass(10 * ROUND + ROUND / 4);

    let old = cluster.disk(0);
    cluster.isolate(&[2]);
    client.update(BankOp::Withdraw(1)).unwrap();

    cluster.restart_on(0, old);
    assert_eq!(cluster.host(1).state().causal.timestamp_table[0].ordered(), 1);
    cluster.pass(10 * ROUND);

    assert_eq!(stopped(&cluster), [true, false, false]);
}

/// The peer lacks more records than fit into one gossip message, and a restart has reset the timestamp table.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn long_absent_peer_catches_up_in_steps() {
    let cluster = cluster();
    cluster.isolate(&[0]);
    let mut client = cluster.client_of(0, ROUND);
    for _ in 0..=2 * Limits::STANDARD.gossip_records {
        client.update(1).unwrap();
    }
    let all = replica_ts(&cluster, 0);

    cluster.isolate(&[2]);
    cluster.pass(100 * ROUND);
    assert_eq!(replica_ts(&cluster, 1), all);

    cluster.restart(0);
    cluster.pass(8 * ROUND);
    assert_eq!(cluster.host(0).state().causal.timestamp_table[1], all);

    cluster.isolate(&[]);
    cluster.pass(100 * ROUND);

    assert_eq!(replica_ts(&cluster, 2), all);
    assert_eq!(cluster.host(0).state().durable.log_len(), 0);
}

/// A plain restart must recover the replica's whole state. After a restart on an old copy, the replica must
/// stop if its peers rely on data that it has lost. If no replica stops, all must converge.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn random_restarts_recover_everything_or_stop() {
    for seed in 0..256 {
        let cluster = cluster();
        let mut random = Random::from_seeds(&[seed]);
        let mut copies = [0, 1, 2].map(|id| cluster.disk(id));

        for _ in 0..random.below(80) {
            let id = random.below(3) as u16;
            match random.below(16) {
                _ if cluster.has_stopped(id) => {}
                0 => cluster.isolate(&[id][..random.below(2) as usize]),
                1 => copies[usize::from(id)] = cluster.disk(id),
                2 => put_back(&cluster, id, copies[usize::from(id)].clone(), seed),
                3 => cluster.host(id).checkpoint().unwrap(),
                4 | 5 => {
                    let before = cluster.host(id).state().durable.clone();
                    cluster.restart(id);
                    assert_eq!(cluster.host(id).state().durable, before, "seed {seed}");
                    cluster.pass(ROUND / 10);
                }
                6..11 => cluster.pass(ROUND),
                _ => drop(takes_update(&cluster, id % 2)),
            }
        }

        cluster.isolate(&[]);
        cluster.pass(30 * ROUND);

        if !(0..3).any(|id| cluster.has_stopped(id)) {
            let value = |id| cluster.host(id).state().durable.value().clone();
            let [a, b, c] = [0, 1, 2].map(|id| (replica_ts(&cluster, id), value(id)));
            assert!(a == b && b == c, "seed {seed}: {a:?} {b:?} {c:?}");
        }
    }
}

/// Restarts a replica on an old copy. It may recover the updates of others from its peers, but not its own.
fn put_back(cluster: &Cluster, id: u16, copy: SimDisk, seed: u64) {
    let me = ReplicaId(id);
    let peers = (0..3).filter(|peer| *peer != id && !cluster.has_stopped(*peer));
    let known: Vec<_> = peers
        .map(|peer| cluster.host(peer).state().causal.timestamp_table[me.index()].clone())
        .collect();

    cluster.isolate(&[]);
    cluster.restart_on(id, copy);
    let own = cluster.host(id).state().durable.count_of(me);
    cluster.pass(2 * ROUND);

    for known in known.iter() {
        if cluster.has_stopped(id) {
            break;
        }
        assert!(replica_ts(cluster, id).covers(known), "seed {seed}: rm{id} lacks {known:?}");
        assert!(id == 2 || own >= known.get(me), "seed {seed}: rm{id} lost its updates");
    }
}
