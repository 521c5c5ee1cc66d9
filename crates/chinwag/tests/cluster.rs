//! The cluster in memory, as an application uses it: partitions, crashes, outcomes and the times of updates.

use crate::mistakes::{Inventory, Op};
use chinwag::{
    ClientError, ReplicaId, Route,
    services::{Condition, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue},
    testing::{Cluster, ClusterClient},
};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

fn set(client: &mut ClusterClient<Store>, value: &str) {
    client
        .update(StoreOp::SetField {
            key: "flags".into(),
            field: "beta".into(),
            value: value.into(),
        })
        .unwrap();
}

fn flag(client: &mut ClusterClient<Store>) -> Option<String> {
    let StoreAnswer::Values(values) = client.query(StoreQuery::Get("flags".into())).unwrap() else {
        return None;
    };
    let [StoreValue::Map(fields)] = &values[..] else { return None };
    fields.get("beta").cloned()
}

#[test]
fn isolated_replica_serves_and_catches_up() {
    let cluster = Cluster::<Store>::new(3);
    cluster.isolate(0);
    set(&mut cluster.client_at(0), "on");
    cluster.advance(SECOND * 5);
    let during = flag(&mut cluster.client_at(1));

    cluster.heal();
    cluster.assert_converged();

    assert_eq!([during, flag(&mut cluster.client_at(1))], [None, Some("on".into())]);
}

#[test]
#[should_panic(expected = "Call `heal` first")]
fn partition_prevents_convergence() {
    let cluster = Cluster::<Store>::new(2);
    cluster.isolate(0);
    set(&mut cluster.client_at(0), "on");

    cluster.assert_converged();
}

#[test]
fn client_fails_over_and_a_restart_loses_nothing() {
    let cluster = Cluster::<Store>::new(3);
    let mut client = cluster.client();
    set(&mut client, "on");
    cluster.assert_converged();

    for replica in 0..3 {
        cluster.crash(replica);
        assert_eq!(flag(&mut client), Some("on".into()));
        cluster.restart(replica);
        cluster.advance(SECOND);
    }

    assert_eq!(cluster.value(0), cluster.value(2));
}

#[test]
fn each_partition_is_a_side_of_its_own() {
    let cluster = Cluster::<Store>::new(4);
    cluster.partition(&[0, 1]);
    cluster.isolate(2);

    set(&mut cluster.client_at(0), "on");
    cluster.advance(SECOND * 5);

    let has_update = [0, 1, 2, 3].map(|replica| flag(&mut cluster.client_at(replica)).is_some());
    assert_eq!(has_update, [true, true, false, false]);
}

#[test]
fn delay_holds_back_gossip() {
    let cluster = Cluster::<Store>::new(2);
    cluster.set_delay(SECOND * 2);
    let began = cluster.now();

    set(&mut cluster.client_at(0), "on");
    cluster.assert_converged();

    assert!(cluster.now() >= began + SECOND * 2);
}

#[test]
fn later_ordered_write_wins() {
    let cluster = Cluster::<Store>::new(3);
    cluster.isolate(2);
    set(&mut cluster.client_at(2), "on");
    cluster.advance(SECOND);
    let change =
        StoreOp::SetField { key: "flags".into(), field: "beta".into(), value: "off".into() };
    let conditions = vec![Condition::Absent("lock".into())];

    cluster.client_at(0).update(StoreOp::Batch { conditions, changes: vec![change] }).unwrap();

    cluster.heal();
    cluster.assert_converged();
    assert_eq!(flag(&mut cluster.client()), Some("off".into()));
}

#[test]
fn later_write_of_an_old_session_wins() {
    let cluster = Cluster::<Store>::new(3);
    let [mut ann, mut bob] = [0, 1].map(|replica| cluster.client_at(replica));
    set(&mut ann, "new");
    for _ in 0..3 {
        set(&mut bob, "on");
    }
    cluster.advance(SECOND);

    set(&mut ann, "off");

    cluster.assert_converged();
    assert_eq!([flag(&mut ann), flag(&mut bob)], [Some("off".into()), Some("off".into())]);
}

#[test]
fn repetition_at_another_replica_keeps_its_time() {
    let cluster = Cluster::<Store>::new(2);
    let mut client = cluster.client_at(0);
    set(&mut client, "first");
    cluster.assert_converged();
    cluster.isolate(0);
    // After the catch-up, the request reaches rm0, but its reply comes too late.
    client.set_timeout(Duration::from_micros(3_500));
    let update = StoreOp::Put { key: "door".into(), value: "open".into() };
    assert!(matches!(client.update(update), Err(ClientError::OutcomeUnknown { .. })));
    client.set_route(Route::Only(ReplicaId(1)));
    client.set_timeout(SECOND * 10);
    cluster.advance(SECOND * 2);

    client.flush().unwrap();

    cluster.heal();
    cluster.assert_converged();
}

#[test]
fn write_replaces_all_that_its_replica_has_without_asking_others() {
    let cluster = Cluster::<Store>::new(3);
    let put = |value: &str| StoreOp::Put { key: "door".into(), value: value.into() };
    let [mut ann, mut bob, mut eve] = [0, 0, 1].map(|replica| cluster.client_at(replica));
    for client in [&mut ann, &mut eve, &mut bob] {
        client.update(put("old")).unwrap();
        cluster.assert_converged();
    }
    cluster.isolate(0);
    eve.update(put("eve")).unwrap();

    ann.set_timeout(Duration::from_millis(20));
    ann.update(put("ann")).unwrap();

    cluster.heal();
    cluster.assert_converged();
    assert_eq!(bob.query(StoreQuery::Get("door".into())).unwrap().texts(), ["eve", "ann"]);
}

#[test]
fn ordered_update_returns_its_outcome() {
    let cluster = Cluster::<Inventory>::new(3);
    let mut client = cluster.client();
    let mut outcome =
        |op| client.update(op).map(|done| done.outcome).map_err(|error| error.to_string());

    let found = [Op::Reserve("ann".into()), Op::Touch, Op::Reserve("bob".into())].map(&mut outcome);

    assert_eq!(
        found,
        [
            Ok(Some(Op::Reserved(0, "ann".into()))),
            Ok(None),
            Ok(Some(Op::Reserved(1, "bob".into())))
        ]
    );
    assert!(outcome(Op::Reserve("eve".into())).unwrap_err().contains("no seat is free"));
    assert!(outcome(Op::Reserved(0, "eve".into())).unwrap_err().contains("no client can send"));
}
