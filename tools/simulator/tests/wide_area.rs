//! Tests replicas and clients on wide-area links with low bandwidth, high latency or outages. A record's
//! *origin* is the replica that accepted the update. A *hub* forwards records between two replicas that
//! cannot reach each other.

use crate::large::Texts;
use chinwag_harness::blocking::SharedCluster;
use chinwag_node::{
    client::{ClientSetup, Operation, Session},
    protocol::ErasedOp,
    transport::{Clock, Transport},
    wire::{LinkError, Readiness},
};
use chinwag_proto::{
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp, Update},
    service::Service,
};
use chinwag_service::demos::{BankAccount, BankOp, Counter};
use chinwag_simulator::machine::disk::SimStorage;
use std::time::Duration;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(30);

/// Rates in kB/s: 2 and 100 Mbit/s.
const SLOW: u64 = 250;
const FAST: u64 = 12_500;

/// The endpoint of all clients.
const CLIENTS: u16 = 3;

/// The size of each text that [`write`] adds, in bytes.
const TEXT_BYTES: u64 = 4_000;

#[test]
fn backlog_crosses_a_slow_link_once() {
    let cluster = SharedCluster::connected(SLOW, 100);
    cluster.isolate(&[2]);
    let backlog = write(&cluster, 0, 0..250);
    cluster.pass(8 * SECOND);
    cluster.network().sent_bytes.clear();

    cluster.isolate(&[]);
    let took = wait_until(&cluster, || texts(&cluster, 2) == 250);
    cluster.pass(3 * SECOND);

    let sent = [0, 1].map(|peer| cluster.sent_bytes(peer, 2));
    assert!(sent[0] + sent[1] <= backlog * 3 / 2, "{sent:?} for {backlog} bytes");
    assert!(sent[0].min(sent[1]) < backlog / 50, "both peers have sent records: {sent:?}");
    assert!(took <= Duration::from_millis(backlog / SLOW) * 3 / 2, "{took:?}");
}

#[test]
fn returning_member_is_ready_once_it_has_its_backlog() {
    let cluster = SharedCluster::connected(SLOW, 100);
    cluster.isolate(&[2]);
    write(&cluster, 0, 0..250);
    cluster.pass(8 * SECOND);

    cluster.isolate(&[]);
    cluster.restart(2);
    // Steady writes keep the member behind its peers, so it must not wait for these.
    let mut written = 250;
    while cluster.host(2).status().readiness() != Readiness::Ready {
        assert!(written < 350, "it stays unready");
        write(&cluster, 0, written..written + 1);
        written += 1;
        cluster.pass(100 * MS);
    }

    assert!(texts(&cluster, 2) >= 250);
}

#[test]
fn member_that_starts_alone_is_ready_until_it_meets_a_backlog() {
    let cluster = SharedCluster::connected(SLOW, 100);
    let readiness = |replica| cluster.host(replica).status().readiness();
    cluster.isolate(&[2]);
    write(&cluster, 0, 0..250);
    cluster.restart(2);
    cluster.pass(8 * SECOND);
    assert_eq!(readiness(2), Readiness::Ready);

    cluster.isolate(&[]);
    wait_until(&cluster, || readiness(2) == Readiness::CatchingUp);
    wait_until(&cluster, || readiness(2) == Readiness::Ready);

    assert_eq!(texts(&cluster, 2), 250);
}

#[test]
fn only_a_long_cut_makes_a_member_ready_before_it_has_its_backlog() {
    let cluster = SharedCluster::connected(SLOW, 100);
    let readiness = || cluster.host(2).status().readiness();
    cluster.isolate(&[2]);
    write(&cluster, 0, 0..250);
    cluster.pass(8 * SECOND);
    cluster.isolate(&[]);
    cluster.restart(2);
    wait_until(&cluster, || texts(&cluster, 2) > 50);

    cluster.isolate(&[2]);
    cluster.pass(10 * SECOND);
    assert_eq!(readiness(), Readiness::CatchingUp);

    wait_until(&cluster, || readiness() == Readiness::Ready);
}

#[test]
fn members_that_return_together_still_wait_for_a_later_peer() {
    let cluster = SharedCluster::connected(SLOW, 100);
    let readiness = || cluster.host(2).status().readiness();
    cluster.isolate(&[0]);
    write(&cluster, 0, 0..250);
    cluster.restart(1);
    cluster.restart(2);
    cluster.pass(60 * SECOND);
    assert_eq!(readiness(), Readiness::Ready);

    cluster.isolate(&[]);

    wait_until(&cluster, || readiness() == Readiness::CatchingUp);
}

/// Otherwise a site that returns with a backlog would take all others out of service.
#[test]
fn member_that_has_caught_up_stays_ready() {
    let cluster = SharedCluster::connected(SLOW, 100);
    cluster.isolate(&[2]);
    write(&cluster, 2, 0..250);
    cluster.restart(0);
    cluster.pass(100 * SECOND);

    cluster.isolate(&[]);

    wait_until(&cluster, || {
        assert_eq!(cluster.host(0).status().readiness(), Readiness::Ready);
        texts(&cluster, 0) == 250
    });
}

#[test]
fn records_of_a_broken_connection_are_sent_again() {
    let cluster = SharedCluster::connected(SLOW, 200);
    cluster.network().sever((1, 2));
    let written = write(&cluster, 0, 0..10);
    wait_until(&cluster, || cluster.sent_bytes(0, 2) > written);

    let now = cluster.now().as_micros() as u64;
    cluster.network().disconnect(now, (0, 2));
    assert_eq!(texts(&cluster, 2), 0);
    cluster.pass(2 * SECOND);

    assert_eq!(texts(&cluster, 2), 10);
}

#[test]
fn logs_drain_through_a_hub() {
    let cluster = SharedCluster::connected(FAST, 100);
    cluster.sever(0, 2);

    for replica in 0..3 {
        write(&cluster, replica, 10 * u64::from(replica)..10 * u64::from(replica + 1));
    }
    cluster.pass(8 * SECOND);

    assert_eq!([0, 1, 2].map(|replica| texts(&cluster, replica)), [30; 3]);
    assert_eq!(logs(&cluster), [0; 3]);
}

#[test]
fn origin_takes_over_from_the_hub() {
    let cluster = SharedCluster::connected(FAST, 100);
    cluster.sever(0, 2);
    write(&cluster, 0, 0..10);
    wait_until(&cluster, || texts(&cluster, 2) == 10);
    cluster.pass(8 * SECOND);

    cluster.isolate(&[]);
    cluster.pass(5 * SECOND);
    cluster.network().sent_bytes.clear();

    let mut written = 0;
    for first in (10..110).step_by(5) {
        written += write(&cluster, 0, first..first + 5);
        cluster.pass(100 * MS);
    }
    cluster.pass(SECOND);

    assert_eq!(texts(&cluster, 2), 110);
    let forwarded = cluster.sent_bytes(1, 2);
    assert!(forwarded < written / 5, "the hub has sent {forwarded} of {written} bytes");
}

/// The path through rm1 is faster than the direct link between rm0 and rm2. Gossip from rm1 therefore always
/// mentions records that are still in flight on the direct link.
#[test]
fn logs_drain_under_load_beside_a_faster_detour() {
    let cluster = SharedCluster::<Counter>::connected(FAST, 20);
    cluster.set_round_trip((0, 2), 600);

    for number in 0..150 {
        for replica in 0..3 {
            cluster.send_update(replica, update(replica.into(), number, 1));
        }
        cluster.pass(50 * MS);
    }

    let logs = logs(&cluster);
    assert!(logs.iter().all(|log| *log <= 120), "{logs:?}, and two seconds have 120 records");
}

#[test]
fn distant_replicas_keep_their_leader() {
    let cluster = SharedCluster::<BankAccount>::connected(FAST, 600);
    let mut clients = [0, 1, 2].map(|replica| cluster.client_of(replica, TIMEOUT));
    clients[0].update(BankOp::Withdraw(0)).unwrap();
    let views = || [0, 1, 2].map(|replica| cluster.host(replica).state().durable.acceptor().view);
    let first = views()[0];

    let durations = [1, 2, 0, 2, 1, 0].map(|client| {
        let start = cluster.now();
        clients[client].update(BankOp::Withdraw(0)).unwrap();
        cluster.now() - start
    });

    assert_eq!(views(), [first; 3]);
    assert!(durations.iter().all(|took| *took < 1_300 * MS), "two round trips: {durations:?}");
}

#[test]
fn busy_clients_of_the_leader_need_one_round_trip() {
    let cluster = with_distant_leader();

    withdraw(&cluster, 0, 0..8);
    let mut sent = 8;
    for _ in 0..1_000 {
        cluster.pass(MS);
        let answered = cluster.take_replies().len() as u64;
        withdraw(&cluster, 0, sent..sent + answered);
        sent += answered;
    }

    assert_eq!(sent - 8, 1 + 7 + 7 * 8, "from the third round on, all clients share each round");
}

/// After a consensus round, the leader may *linger*: it delays the next round, so that the clients it has
/// just answered can join the batch. Here the first update has a round to itself, and its client sends
/// nothing more.
#[test]
fn leader_lingers_briefly_and_only_if_it_can_help() {
    let lingers = |first_at, waiting: u64| {
        let cluster = with_distant_leader();
        let ordered = || cluster.host(0).status().replica_ts.ordered();
        withdraw(&cluster, first_at, 0..1);
        cluster.pass(70 * MS);
        withdraw(&cluster, 0, 1..1 + waiting);
        wait_until(&cluster, || ordered() == 2);

        let took = wait_until(&cluster, || ordered() == 2 + waiting);

        assert!(took < 150 * MS, "{took:?}");
        took > 115 * MS
    };

    assert_eq!([lingers(0, 1), lingers(0, 2), lingers(1, 1)], [true, false, false]);
}

#[test]
fn immediate_update_succeeds_over_a_satellite_link() {
    let cluster = SharedCluster::<BankAccount>::connected(FAST, 1_100);
    let mut client = cluster.client_of(1, TIMEOUT);
    client.update(BankOp::Deposit(100)).unwrap();

    client.update(BankOp::Interest(10)).unwrap();

    let balance = |replica| cluster.value(replica).answer(&());
    assert_eq!([0, 1, 2].map(balance), [110; 3]);
}

#[test]
fn peer_with_a_full_disk_is_only_probed() {
    let cluster = SharedCluster::connected(FAST, 20);
    cluster.host(2).storage_mut::<SimStorage>().file.disk().fill(0);
    let backlog = write(&cluster, 0, 0..100);
    cluster.pass(3 * SECOND);
    cluster.network().sent_bytes.clear();

    cluster.pass(5 * SECOND);
    let probes = cluster.sent_bytes(0, 2) + cluster.sent_bytes(1, 2);
    assert_eq!(texts(&cluster, 2), 0);

    cluster.host(2).storage_mut::<SimStorage>().file.disk().disk.space = None;
    cluster.pass(3 * SECOND);

    assert!(probes < backlog, "{probes} bytes in five seconds");
    assert_eq!(texts(&cluster, 2), 100);
}

#[test]
fn peer_without_gossip_is_reported_as_stalled() {
    let cluster = SharedCluster::connected(FAST, 100);
    cluster.network().loses_gossip.insert((0, 2));
    let errors = || {
        let lost = cluster.host(0).status().lost;
        lost.iter().map(|lost| (lost.peer, lost.link_error)).collect::<Vec<_>>()
    };

    write(&cluster, 0, 0..1);
    cluster.pass(12 * SECOND);
    let while_stalled = errors();
    cluster.network().loses_gossip.clear();
    cluster.pass(35 * SECOND);

    assert_eq!([while_stalled, errors()], [vec![(ReplicaId(2), LinkError::Stalled)], vec![]]);
}

#[test]
fn new_session_uses_the_nearest_replica() {
    let cluster = SharedCluster::<Counter>::connected(FAST, 250);
    cluster.set_round_trip((0, CLIENTS), 250);
    cluster.set_round_trip((1, CLIENTS), 100);

    let (setup, mut socket) = cluster.socket(0);
    let setup = ClientSetup { begins_at_nearest: true, ..setup };
    let mut session = Session::new(setup, Timestamp::zero(3));
    let start = cluster.now();

    session.submit(start, Operation::Update(ErasedOp::new::<Counter>(1))).unwrap();
    while session.poll_completion().is_none() {
        while let Some(transmit) = session.poll_transmit() {
            socket.send(transmit.to.into(), transmit.bytes).unwrap();
        }
        let (_, reply) = socket.receive(SECOND).unwrap().expect("no message is lost");
        session.handle_message(cluster.now(), None, &reply);
    }

    assert_eq!(cluster.sent()[0], [0, 0, 1]);
    assert!(cluster.now() - start < 10 * MS, "{:?}", cluster.now() - start);
}

#[test]
fn new_session_sees_its_own_site_and_waits_for_no_other() {
    let cluster = SharedCluster::<Counter>::connected(FAST, 250);
    cluster.set_round_trip((0, 1), 2);
    cluster.set_round_trip((1, CLIENTS), 8);
    cluster.set_round_trip((2, CLIENTS), 250);
    cluster.pass(3 * SECOND);

    cluster.client_of(1, TIMEOUT).update(7).unwrap();
    let mut client = cluster.client_with_catch_up(0, TIMEOUT);
    let start = cluster.now();

    client.update(1).unwrap();

    assert_eq!(client.query(()).unwrap(), 8);
    assert!(cluster.now() - start < 100 * MS, "{:?}", cluster.now() - start);
}

#[test]
fn origin_is_reachable_while_a_peer_hears_it() {
    let cluster = SharedCluster::<Counter>::connected(FAST, 200);

    let unreachable = [0, 1].map(|peer| {
        cluster.sever(peer, 2);
        cluster.pass(4 * SECOND);
        cluster.host(0).status().unreachable
    });

    assert_eq!(unreachable, [vec![], vec![ReplicaId(2)]]);
}

/// The distant replica answers after the client's usual wait of 200 ms.
#[test]
fn catch_up_sees_a_distant_write() {
    let cluster = SharedCluster::<Counter>::connected(FAST, 250);
    for distant in [1, 2] {
        cluster.set_round_trip((distant, CLIENTS), 250);
        cluster.network().loses_gossip.insert((distant, 0));
    }
    cluster.client_of(2, TIMEOUT).update(7).unwrap();
    let mut reader = cluster.client(0, TIMEOUT);

    reader.catch_up().unwrap();

    assert_eq!(reader.query(()).unwrap(), 7);
}

/// Returns an update without dependencies that acknowledges all earlier ones of its client.
fn update<S: Service>(client: u64, number: u64, op: S::Op) -> Update<S> {
    let serial = Serial { incarnation: 0, number };
    let id = RequestId { client: ClientId(1_000 + client), serial };
    Update { id, period: 0, acknowledged: serial, prev: Timestamp::zero(3), op, time_ms: 0 }
}

/// Adds a text for each number at one replica, and returns their total size in bytes.
fn write(cluster: &SharedCluster<Texts>, replica: u16, numbers: std::ops::Range<u64>) -> u64 {
    let count = numbers.end - numbers.start;
    let expected = cluster.host(replica).status().updates + count;
    for number in numbers {
        let text = format!("{number:0width$}", width = TEXT_BYTES as usize);
        cluster.send_update(replica, update(replica.into(), number, text));
    }
    wait_until(cluster, || cluster.host(replica).status().updates == expected);
    count * TEXT_BYTES
}

fn texts(cluster: &SharedCluster<Texts>, replica: u16) -> usize {
    cluster.value(replica).0.len()
}

fn logs<S: Service>(cluster: &SharedCluster<S>) -> [u64; 3] {
    [0, 1, 2].map(|replica| cluster.host(replica).status().log)
}

/// Returns how long the condition took to become true.
#[track_caller]
fn wait_until<S: Service>(cluster: &SharedCluster<S>, condition: impl Fn() -> bool) -> Duration {
    let start = cluster.now();
    while !condition() {
        assert!(cluster.now() < start + TIMEOUT, "the condition stays false");
        cluster.pass(10 * MS);
    }
    cluster.now() - start
}

/// Returns a cluster with round trips of 100 ms, in which rm0 has ordered one update.
fn with_distant_leader() -> SharedCluster<BankAccount> {
    let cluster = SharedCluster::connected(FAST, 100);
    cluster.client_of(0, TIMEOUT).update(BankOp::Withdraw(0)).unwrap();
    cluster.pass(SECOND);
    cluster.take_replies();
    cluster
}

/// Sends a forced update of each of these clients to a replica.
fn withdraw(cluster: &SharedCluster<BankAccount>, replica: u16, clients: std::ops::Range<u64>) {
    for client in clients {
        cluster.send_update(replica, update(100 + client, 0, BankOp::Withdraw(0)));
    }
}
