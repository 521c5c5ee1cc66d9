//! Tests `chinwag::testing::Cluster`, the in-memory cluster with virtual time, in the way that an
//! application's tests use it: partitions, crashes, concurrent writes, leases and rolling upgrades.

use crate::{
    conversions::todo::{self, Todo, v1},
    mistakes::{Inventory, Op},
};
use chinwag::{
    ClientError, LeaseError, ReplicaId, Route, Service,
    blocking::{Client, Lease},
    services::{Condition, Store, StoreAnswer, StoreOp, StoreQuery, StoreValue},
    subscription::Since,
    testing::Cluster,
};
use std::{assert_matches, thread, time::Duration};
use tokio::task::JoinSet;

const SECOND: Duration = Duration::from_secs(1);

/// Writes the feature flag that [`flag`] reads.
fn set(client: &Client<Store>, value: &str) {
    client
        .update(StoreOp::SetField {
            key: "flags".into(),
            field: "beta".into(),
            value: value.into(),
            ttl_ms: None,
        })
        .unwrap();
}

fn flag(client: &Client<Store>) -> Option<String> {
    let StoreAnswer::Values(values) = client.query(StoreQuery::Lookup("flags".into())).unwrap()
    else {
        return None;
    };
    let [StoreValue::Map(fields)] = &values[..] else { return None };
    fields.get("beta").cloned()
}

#[test]
#[should_panic(expected = "Call `heal` first")]
fn partition_prevents_convergence() {
    let cluster = Cluster::<Store>::new(2);
    cluster.isolate(0);
    set(&cluster.client_at(0), "on");

    cluster.assert_converged();
}

#[test]
fn client_fails_over_and_a_restart_loses_nothing() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client();
    set(&client, "on");
    cluster.assert_converged();

    for replica in 0..3 {
        cluster.crash(replica);
        assert_eq!(flag(&client), Some("on".into()));
        cluster.restart(replica);
        cluster.advance(SECOND);
    }

    assert_eq!(cluster.value(0), cluster.value(2));
}

/// Crashes rm0 while it is the only replica that has the client's latest update.
fn crash_with_update(cluster: &Cluster<Store>, client: &Client<Store>) {
    cluster.assert_converged();
    cluster.isolate(0);
    client.set_route(Route::Only(ReplicaId(0)));
    set(client, "lost");
    client.set_route(Route::Fastest);
    cluster.crash(0);
}

fn is_lost<T>(result: Result<T, ClientError>) -> bool {
    matches!(result, Err(ClientError::SessionLost { .. }))
}

#[test]
fn lost_session_is_reported_to_clones_watches_and_leases() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client();
    let clone = client.clone();
    let lease = Lease::acquire(&cluster.config(), &client, "lock", SECOND * 60, None).unwrap();
    crash_with_update(&cluster, &client);
    client.subscribe(&StoreQuery::Get("flags".into()), Since::Now).unwrap();

    assert!(is_lost(client.next_notification(SECOND * 5)));

    assert!(!lease.is_held());
    assert!(is_lost(clone.catch_up()));
    assert_eq!([flag(&client), flag(&clone)], [None, None]);
    assert!(client.next_notification(SECOND).unwrap().unwrap().answer.is_some());
}

#[test]
fn client_that_only_posts_begins_again() {
    let cluster = Cluster::<Store>::new(2);
    let client = cluster.client();
    let post = |key: &str| client.post(StoreOp::Put { key: key.into(), value: "1".into() });
    crash_with_update(&cluster, &client);

    let mut losses = 0;
    for _ in 0..50 {
        losses += u32::from(is_lost(post("early")));
        cluster.advance(SECOND / 10);
    }

    let before = cluster.value(1);
    post("late").unwrap();
    client.flush().unwrap();

    assert_eq!(losses, 1);
    assert_ne!(cluster.value(1), before);
}

#[test]
fn named_session_waits_for_a_crashed_replica() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client();
    client.merge_token(&cluster.client().token()).unwrap();
    crash_with_update(&cluster, &client);

    let query = client.query(StoreQuery::Get("flags".into())).unwrap_err();
    let update = client.update(StoreOp::Delete("flags".into())).unwrap_err();
    cluster.restart(0);

    for error in [query, update] {
        assert_matches!(error, ClientError::DependencyUnavailable(_));
    }
    assert_eq!(flag(&client), Some("lost".into()));
}

#[test]
fn busy_member_that_is_cut_off_blocks_no_ordered_update() {
    let cluster = Cluster::<Store>::new(3);
    cluster.isolate(0);
    cluster.advance(SECOND * 4);
    for _ in 0..20 {
        set(&cluster.client_at(0), "busy");
    }

    for key in ["a", "b", "c"] {
        let put = StoreOp::Put { key: key.into(), value: "1".into() };
        let client = cluster.client();
        client.update(put.only_if(Condition::Absent(key.into()))).unwrap();
        client.synchronize().unwrap();
    }
}

#[test]
fn each_partition_is_a_side_of_its_own() {
    let cluster = Cluster::<Store>::new(4);
    cluster.partition(&[0, 1]);
    cluster.isolate(2);

    set(&cluster.client_at(0), "on");
    cluster.advance(SECOND * 5);

    let has_update = [0, 1, 2, 3].map(|replica| flag(&cluster.client_at(replica)).is_some());
    assert_eq!(has_update, [true, true, false, false]);
}

#[test]
fn delay_holds_back_gossip() {
    let cluster = Cluster::<Store>::new(2);
    cluster.set_delay(SECOND * 2);
    let began = cluster.now();

    set(&cluster.client_at(0), "on");
    cluster.assert_converged();

    assert!(cluster.now() >= began + SECOND * 2);
}

#[test]
fn later_ordered_write_wins() {
    let cluster = Cluster::<Store>::new(3);
    cluster.isolate(2);
    set(&cluster.client_at(2), "on");
    cluster.advance(SECOND);

    let change = StoreOp::SetField {
        key: "flags".into(),
        field: "beta".into(),
        value: "off".into(),
        ttl_ms: None,
    };
    let conditions = vec![Condition::Absent("lock".into())];

    cluster.client_at(0).update(StoreOp::Batch { conditions, changes: vec![change] }).unwrap();

    cluster.heal();
    cluster.assert_converged();
    assert_eq!(flag(&cluster.client()), Some("off".into()));
}

#[test]
fn later_write_of_an_old_session_wins() {
    let cluster = Cluster::<Store>::new(3);
    let [ann, bob] = [0, 1].map(|replica| cluster.client_at(replica));
    set(&ann, "new");
    for _ in 0..3 {
        set(&bob, "on");
    }
    cluster.advance(SECOND);

    set(&ann, "off");

    cluster.assert_converged();
    assert_eq!([flag(&ann), flag(&bob)], [Some("off".into()), Some("off".into())]);
}

#[test]
fn retry_at_another_replica_keeps_its_time() {
    let cluster = Cluster::<Store>::new(2);
    let client = cluster.client_at(0);
    set(&client, "first");
    cluster.assert_converged();
    cluster.isolate(0);

    // The timeout is just long enough for the client to catch up and for the update to reach rm0, but it
    // expires before the reply arrives.
    client.set_timeout(Duration::from_millis(3));
    let update = StoreOp::Put { key: "door".into(), value: "open".into() };
    assert_matches!(client.update(update), Err(ClientError::OutcomeUnknown { .. }));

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
    let [ann, bob, eve] = [0, 0, 1].map(|replica| cluster.client_at(replica));
    for client in [&ann, &eve, &bob] {
        client.update(put("old")).unwrap();
        cluster.assert_converged();
    }

    cluster.isolate(0);
    eve.update(put("eve")).unwrap();

    ann.set_timeout(Duration::from_millis(20));
    ann.update(put("ann")).unwrap();

    cluster.heal();
    cluster.assert_converged();
    assert_eq!(bob.query(StoreQuery::Lookup("door".into())).unwrap().texts(), ["eve", "ann"]);
}

#[test]
fn ordered_update_returns_its_outcome() {
    let cluster = Cluster::<Inventory>::new(3);
    let client = cluster.client();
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

#[test]
fn posted_updates_outlast_an_outage_in_the_same_way_in_each_run() {
    let run = || {
        let cluster = Cluster::<Todo>::new(1);
        let client = cluster.client();
        client.post(todo::Op::Add("milk".into())).unwrap();
        cluster.advance(SECOND);
        assert_eq!(texts(&cluster.value(0)), ["milk"]);

        cluster.crash(0);
        client.post(todo::Op::Add("tea".into())).unwrap();
        assert_matches!(client.flush(), Err(ClientError::OutcomeUnknown { .. }));

        cluster.restart(0);
        drop(client);
        (cluster.value(0), cluster.now())
    };

    let [first, second] = [run(), run()];

    assert_eq!(texts(&first.0), ["milk", "tea"]);
    assert_eq!(first, second);
}

#[test]
fn lease_lasts_in_virtual_time_until_the_quorum_is_lost() {
    let cluster = Cluster::<Store>::new(3);
    let client = cluster.client();
    let acquire =
        || Lease::acquire(&cluster.config(), &client, "printer", SECOND * 5, Some(SECOND * 20));
    let lease = acquire().unwrap();

    assert_matches!(acquire(), Err(LeaseError::Taken(_)));
    assert!(lease.is_held());

    cluster.crash(0);
    cluster.crash(1);
    cluster.advance(SECOND * 5);

    assert_matches!(lease.release(&client), Err(LeaseError::Lost(_)));
}

#[test]
fn threads_take_turns_with_a_lease() {
    let cluster = Cluster::<Store>::new(3);
    let work = |client: Client<Store>| {
        let lease = Lease::acquire(&cluster.config(), &client, "lock", SECOND * 5, None).unwrap();
        let before = flag(&client).unwrap_or_default();
        set(&client, &(before + "x"));
        lease.release(&client).unwrap();
    };

    thread::scope(|scope| {
        for client in [(); 3].map(|()| cluster.client()) {
            scope.spawn(move || work(client));
        }
    });

    cluster.assert_converged();
    assert_eq!(flag(&cluster.client()), Some("xxx".into()));
}

#[test]
fn subscriber_gets_the_update_of_another_thread() {
    let cluster = Cluster::<Todo>::new(2);
    let [reader, writer] = [0, 1].map(|replica| cluster.client_at(replica));
    reader.subscribe(&(), Since::Now).unwrap();

    let writer = thread::spawn(move || writer.update(todo::Op::Add("milk".into())).unwrap().id);
    let first = reader.notifications().find_map(|news| news.unwrap().answer?.pop());

    assert_eq!(first, Some((writer.join().unwrap(), "milk".into(), false)));
}

#[tokio::test(start_paused = true)]
async fn async_clients_follow_the_paused_clock_of_tokio() {
    let cluster = Cluster::<Store>::new(3);
    let (config, client) = (cluster.config(), cluster.async_client().await);
    let lease = chinwag::Lease::acquire(&config, &client, "lock", SECOND * 3, None).await.unwrap();
    let began = cluster.now();

    client.post(StoreOp::Put { key: "door".into(), value: "open".into() }).await.unwrap();
    tokio::time::sleep(SECOND * 10).await;

    assert_eq!((cluster.now() - began).as_secs_f32().round(), 10.0);
    lease.release(&client).await.unwrap();
    let read = || client.query(StoreQuery::Lookup("door".into()));
    assert_eq!(read().await.unwrap().texts(), ["open"]);

    (0..3).for_each(|replica| cluster.crash(replica));
    assert_matches!(read().await, Err(ClientError::TimedOut { .. }));
}

#[test]
fn lease_excludes_others_until_it_is_dropped() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    let acquire =
        || Lease::acquire(&cluster.config(), &client, "k", SECOND * 60, Some(Duration::ZERO));
    let first = acquire().unwrap();
    let fence = first.fence();

    let taken = acquire();
    drop(first);

    assert_matches!(taken, Err(LeaseError::Taken(_)));
    assert!(acquire().unwrap().fence() > fence);
}

#[test]
fn lease_is_lost_with_its_key() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.client();
    let lease = Lease::acquire(&cluster.config(), &client, "k", SECOND * 9, None).unwrap();

    client.update(StoreOp::Delete("k".into())).unwrap();
    cluster.advance(SECOND * 5);

    assert!(!lease.is_held());
    assert_matches!(lease.release(&client), Err(LeaseError::Lost(_)));
}

/// A round trip takes 2 ms. The replica checks that each write has seen the key's latest value. Only the
/// first write passes this check, so the others need a second round trip.
#[tokio::test(start_paused = true)]
async fn calls_of_clones_run_concurrently() {
    let cluster = Cluster::<Store>::new(1);
    let client = cluster.async_client().await;
    let put = || StoreOp::Put { key: "door".into(), value: "open".into() };
    client.update(put()).await.unwrap();
    let began = cluster.now();

    let (mut writes, mut reads) = (JoinSet::new(), JoinSet::new());
    for _ in 0..20 {
        let (writer, reader) = (client.clone(), client.clone());
        writes.spawn(async move { writer.update(put()).await.unwrap() });
        reads.spawn(async move { reader.query(StoreQuery::Lookup("door".into())).await.unwrap() });
    }

    reads.join_all().await;
    assert_eq!((cluster.now() - began).as_millis(), 2);
    writes.join_all().await;
    assert_eq!((cluster.now() - began).as_millis(), 4);
}

#[tokio::test]
#[should_panic(expected = "use `async_client`")]
async fn async_test_gets_no_blocking_client() {
    Cluster::<Store>::new(1).client();
}

fn texts(todo: &Todo) -> Vec<String> {
    let mut texts: Vec<_> = todo.answer(&()).into_iter().map(|(_, text, _)| text).collect();
    texts.sort();
    texts
}

#[test]
fn replicas_are_upgraded_while_both_versions_write() {
    let old = Cluster::<v1::Todo>::new(3);
    let early = old.client_at(2);
    let item = early.update(v1::Op::Add("milk".into())).unwrap().id;
    old.assert_converged();

    let new = old.upgrade::<Todo>(0);
    new.assert_converged();
    new.client_at(0).update(todo::Op::Rename { item, text: "oat milk".into() }).unwrap();
    early.update(v1::Op::Add("tea".into())).unwrap();
    old.assert_converged();

    let during = [0, 1].map(|replica| texts(&new.value(replica)));
    assert_eq!(during, [["oat milk", "tea"], ["milk", "tea"]]);
    assert_eq!(old.value(1), old.value(2));

    for replica in 1..3 {
        old.upgrade::<Todo>(replica).assert_converged();
    }
    new.restart(2);
    early.update(v1::Op::Check(item)).unwrap();
    new.assert_converged();

    assert_eq!(texts(&new.value(1)), ["oat milk", "tea"]);
    assert_eq!(early.query(()).unwrap()[0], (item, "oat milk".into(), true));
}

#[test]
#[should_panic(expected = "rm0 cannot start")]
fn earlier_version_refuses_migrated_data() {
    Cluster::<Todo>::new(1).upgrade::<v1::Todo>(0);
}
