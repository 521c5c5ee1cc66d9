//! The updates that members make themselves as time passes: expiries of values, and the leader's ticks.
//! `tools/simulator/tests/leases.rs` tests them with running clocks.

use crate::common::{rm, ts, variant};
use chinwag_models::test_cluster::{Hook, TestCluster};
use chinwag_proto::{
    Effects, Message, Sender, Timer,
    causal::ReplicaId,
    membership::{ConfigurationAction, ConfigurationCommand, Membership},
    node::{Input, ReplicaNode},
    ordered::ConsensusMessage,
    service::Service,
};
use chinwag_service::store::{FOLD_AFTER_MS, Store, StoreOp};

type Cluster = TestCluster<Store, Unobserved>;

struct Unobserved;

impl Hook<Store> for Unobserved {
    type Failure = ();
}

/// Returns three members that have applied these updates. If one of them is ordered, rm0 is the leader.
fn cluster_after(ops: impl IntoIterator<Item = StoreOp>) -> Cluster {
    let mut cluster = Cluster::new(Membership::new(3), variant(), Unobserved, |_| ());
    let ann = cluster.client(rm(0));
    for op in ops {
        cluster.update(ann, op);
        cluster.settle();
    }
    cluster
}

fn add(ttl_ms: Option<u64>) -> StoreOp {
    StoreOp::Add { key: "visits".into(), amount: 1, ttl_ms }
}

fn lock() -> StoreOp {
    StoreOp::Lock { key: "door".into(), holder: "ann".into(), ttl_ms: 1, fence: None }
}

fn expiry(cluster: &Cluster) -> Input<Store> {
    Input::Expiry(cluster.replica(rm(0)).value().expiry(1_000).unwrap())
}

/// Reports elapsed time to rm0, and completes the tick that it may propose.
fn advance_leader_clock(cluster: &mut Cluster, elapsed_ms: u64) {
    // A new timeout counts only from the next reading of the clock.
    cluster.step_replica(rm(0), Input::Clock(0));
    cluster.step_replica(rm(0), Input::Clock(elapsed_ms));
    cluster.settle();
}

#[test]
fn expiry_sends_its_gossip_but_no_reply() {
    let mut cluster = cluster_after([add(Some(1))]);
    cluster.replicas[0].node.batch = 1;

    cluster.step_replica(rm(0), expiry(&cluster));

    let receivers: Vec<_> = cluster.network.iter().map(|packet| packet.to).collect();
    assert_eq!(receivers, [rm(1), rm(2)].map(Sender::Replica));
}

/// The request to leave names the member's last record, so a later one would not be handed over.
#[test]
fn leaving_member_records_no_expiry() {
    let mut cluster = cluster_after([add(Some(1))]);
    let action = ConfigurationAction::Leave { id: rm(1), replica_ts: ts([0]) };
    let leave = ConsensusMessage::Command(ConfigurationCommand { changes: 0, action });
    cluster.step_replica(rm(1), Input::Message(Sender::Replica(rm(1)), Message::Consensus(leave)));

    cluster.step_replica(rm(1), expiry(&cluster));

    assert_eq!(cluster.replica(rm(1)).count_of(rm(1)), 0);
}

#[test]
fn read_replica_records_no_expiry() {
    let cluster = cluster_after([add(Some(1))]);
    let node = ReplicaNode::new(ReplicaId::READ_REPLICA, cluster.membership);
    let mut state = node.start(cluster.replica(rm(0)).clone(), &mut Effects::default());
    let mut fx = Effects::default();

    node.handle(&mut state, expiry(&cluster), &mut fx);

    assert_eq!(fx.journal, []);
}

/// The last reading drops the stopwatch, which would otherwise keep waking the host.
#[test]
fn clock_is_read_once_more_after_the_last_lease() {
    let mut cluster = cluster_after([lock()]);
    let needs_clock =
        |cluster: &Cluster| cluster.replicas[0].node.needs_clock(cluster.state(rm(0)));
    assert!(needs_clock(&cluster));

    advance_leader_clock(&mut cluster, 1);
    assert!(needs_clock(&cluster));

    cluster.step_replica(rm(0), Input::Clock(0));
    assert!(!needs_clock(&cluster));
}

#[test]
fn follower_ends_a_lease_after_losing_its_leader() {
    let mut cluster = cluster_after([lock()]);
    cluster.crash(rm(0));

    for _ in 0..10 {
        cluster.step_replica(rm(1), Input::Clock(1));
        cluster.step_replica(rm(1), Input::Timer(Timer::Order));
        cluster.deliver_all();
    }

    assert_eq!(cluster.replica(rm(1)).value().timeouts(), []);
}

/// The next fold of a counter has a timeout of zero. Each member has its own idea of what is left to fold, so
/// a follower that expected this tick could depose a healthy leader.
#[test]
fn zero_timeout_is_due_only_at_the_leader() {
    let mut cluster = cluster_after(vec![add(None); 200].into_iter().chain(Store::fence()));
    for _ in 0..2 {
        advance_leader_clock(&mut cluster, FOLD_AFTER_MS);
    }
    let ordered = cluster.replica(rm(0)).value_ts().ordered();

    cluster.step_replica(rm(1), Input::Clock(0));
    assert_eq!(cluster.state(rm(1)).consensus.stopwatch.as_ref().unwrap().due, []);

    advance_leader_clock(&mut cluster, 0);
    assert_eq!(cluster.replica(rm(0)).value_ts().ordered(), ordered + 1);
}
