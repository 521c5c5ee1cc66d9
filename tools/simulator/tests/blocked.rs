//! Tests *blocked* records: updates that every replica has logged but cannot apply, because their
//! dependencies are missing. They must hold up neither other updates nor garbage collection.

use chinwag_harness::blocking::SharedCluster;
use chinwag_node::client::{ClientError, Route};
use chinwag_proto::{
    Refusal,
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Membership,
    node::ReplicaNode,
};
use chinwag_service::demos::Counter;
use std::{assert_matches, time::Duration};

const MS: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(10);
const BLOCKED_MAX: usize = 7;

/// Four replicas that accept few blocked updates.
fn cluster() -> SharedCluster<Counter> {
    let cluster = SharedCluster::starting(4);
    cluster.restart_with(|config| config.node.limits.pending_updates = BLOCKED_MAX);
    cluster
}

/// Returns an update that adds 1,000, and depends on the first `count` updates of rm0.
fn after_rm0(client: u64, count: u64) -> Update<Counter> {
    let id = RequestId { client: ClientId(1_000 + client), serial: Serial::default() };
    let prev = Timestamp::from_iter([count, 0, 0, 0]);
    Update::new(1_000, prev, id, id.serial, Default::default())
}

/// Adds 1 at rm1, 300 times.
fn write_many(cluster: &SharedCluster<Counter>) {
    let mut client = cluster.client_of(1, TIMEOUT);
    for _ in 0..300 {
        client.update(1).unwrap();
        cluster.pass(30 * MS);
    }
    cluster.pass(2_000 * MS);
}

/// Returns each replica's value, the length of its log, and the size of its executed operation table.
fn contents(cluster: &SharedCluster<Counter>) -> [(i128, usize, usize); 4] {
    [0, 1, 2, 3].map(|id| {
        let value = cluster.client_of(id, TIMEOUT).query(()).unwrap();
        let host = cluster.host(id);
        let replica = &host.state().durable;
        assert!(replica.is_sound());
        (value, replica.log_len(), replica.executed_count())
    })
}

#[test]
fn logs_drain_and_gossip_ends_behind_a_blocked_record() {
    let cluster = cluster();
    cluster.send_update(1, after_rm0(0, 1));

    write_many(&cluster);

    assert_eq!(contents(&cluster), [(300, 1, 1); 4]);

    for id in 0..4 {
        cluster.restart(id);
    }
    cluster.pass(2_000 * MS);

    for id in 0..4 {
        let host = cluster.host(id);
        assert!(host.status().lag.iter().all(|lag| *lag == 0), "no peer lacks anything");
        let node = ReplicaNode::new(ReplicaId(id), Membership::new(4));
        let mut peers = (0..4).filter(|peer| *peer != id).map(ReplicaId);
        assert!(peers.all(|peer| !node.should_gossip(host.state(), peer)), "rm{id} sends gossip");
    }
}

#[test]
fn blocked_record_survives_restarts_and_is_applied_once() {
    let cluster = cluster();
    cluster.send_update(1, after_rm0(0, 1));
    cluster.send_update(2, after_rm0(0, 1));
    write_many(&cluster);

    cluster.host(1).checkpoint().unwrap();
    cluster.host(3).checkpoint().unwrap();
    for id in 0..4 {
        cluster.restart(id);
    }
    cluster.pass(2_000 * MS);

    cluster.client_of(0, TIMEOUT).update(1).unwrap();
    cluster.pass(2_000 * MS);
    for id in 0..3 {
        cluster.send_update(id, after_rm0(0, 1));
    }
    cluster.pass(2_000 * MS);

    for id in 0..4 {
        cluster.restart(id);
    }
    cluster.pass(2_000 * MS);

    assert_eq!(contents(&cluster), [(1_301, 0, 3); 4], "one identifier for each client");
}

#[test]
fn blocked_records_leave_room_for_other_updates() {
    let cluster = cluster();
    for client in 0..180 {
        cluster.send_update(
            (client % 4) as u16,
            Update {
                prev: Timestamp::zero(4).with(ReplicaId(((client + 1) % 4) as u16), 1 << 40),
                ..after_rm0(client, 0)
            },
        );
    }

    write_many(&cluster);
    let mut roaming = cluster.client_of(1, TIMEOUT);
    roaming.update(1).unwrap();
    // rm2 has got the record before the reply.
    roaming.set_route(Route::Only(ReplicaId(3)));
    let too_early = roaming.update(1).unwrap_err();
    cluster.pass(200 * MS);
    roaming.update(1).unwrap();
    cluster.pass(2_000 * MS);

    assert_matches!(too_early, ClientError::Refused(Refusal::Overloaded));
    assert_eq!(contents(&cluster), [(302, 4 * BLOCKED_MAX, 2); 4]);
}
