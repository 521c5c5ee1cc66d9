//! Tests the production client in a simulated cluster: which replicas it contacts, how often it does so, and
//! which errors it reports.

use chinwag_harness::blocking::{SharedCluster, TestClient};
use chinwag_node::{
    client::{ClientError, MissingUpdates, PROBE_INTERVAL, Route, Session},
    transport::Clock,
    wire::{ClusterId, SessionError, SessionToken},
};
use chinwag_proto::{Refusal, causal::ReplicaId, service::Service};
use chinwag_service::{
    demos::Counter,
    store::{Store, StoreAnswer, StoreOp, StoreQuery},
};
use chinwag_simulator::cluster::clients::RETRY_AFTER;
use std::{assert_matches, time::Duration};

const MS: Duration = Duration::from_millis(1);
const TIMEOUT: Duration = Duration::from_secs(10);

fn cluster(replicas: u16) -> SharedCluster<Counter> {
    SharedCluster::new(replicas)
}

#[test]
fn client_prefers_the_fastest_replica() {
    let cluster = cluster(3);
    cluster.set_client_delays([40, 2, 20]);
    let mut client = cluster.client(0, TIMEOUT);

    for _ in 0..10 {
        assert_eq!(client.query(()).unwrap(), 0);
    }

    let [_, queries, probes] = cluster.sent();
    assert_eq!(queries, [2, 8, 0], "rm0 is used until the others have answered their probes");
    assert_eq!(probes, [0, 1, 1], "the others are probed once the session makes a second call");
}

#[test]
fn session_with_one_request_contacts_one_replica() {
    let cluster = cluster(3);
    let mut client = cluster.client(1, TIMEOUT);

    client.query(()).unwrap();

    assert_eq!(cluster.sent(), [vec![0; 3], vec![0, 1, 0], vec![0; 3]]);
}

#[test]
fn client_notices_a_replica_that_becomes_fast_or_returns() {
    let cluster = cluster(2);
    cluster.set_client_delays([2, 20]);
    let mut client = cluster.client(0, TIMEOUT);
    for _ in 0..10 {
        assert_eq!(client.query(()).unwrap(), 0);
    }

    cluster.cut_off(0);
    for _ in 0..10 {
        assert_eq!(client.query(()).unwrap(), 0);
    }
    let [_, queries, _] = cluster.sent();
    assert_eq!(queries, [11, 10], "the client avoids rm0 after one unanswered query");

    cluster.set_client_delays([2, 20]);
    let back = PROBE_INTERVAL + RETRY_AFTER;
    let asked = back.as_millis() as u64 / 40;
    for _ in 0..asked {
        assert_eq!(client.query(()).unwrap(), 0);
    }

    cluster.sent();
    for _ in 0..10 {
        assert_eq!(client.query(()).unwrap(), 0);
    }
    assert_eq!(cluster.sent()[1], [10, 0]);
}

#[test]
fn client_avoids_a_lagging_replica_until_it_has_caught_up() {
    let cluster = cluster(3);
    cluster.set_client_delays([2, 20, 40]);
    cluster.isolate(&[0]);
    let mut writer = cluster.client_of(1, TIMEOUT);
    writer.update(1).unwrap();
    let mut client = cluster.client(0, TIMEOUT);
    client.merge_token(&writer.token()).unwrap();
    let mut queries_at_rm0 = |time: Duration| {
        cluster.sent();
        for _ in 0..time.as_millis() / 100 {
            assert_eq!(client.query(()).unwrap(), 1);
            cluster.pass(100 * MS);
        }
        cluster.sent()[1][0]
    };

    assert_eq!(queries_at_rm0(3 * PROBE_INTERVAL), 1, "rm0 answers its probes, but still lags");

    cluster.isolate(&[]);
    queries_at_rm0(2 * PROBE_INTERVAL);
    assert_eq!(queries_at_rm0(1000 * MS), 10);
}

#[test]
fn catch_up_backs_off_from_a_silent_replica() {
    let cluster = cluster(1);
    let mut client = cluster.client(0, TIMEOUT);
    cluster.cut_off(0);

    client.synchronize().unwrap_err();

    let [_, _, status_requests] = cluster.sent();
    assert!(status_requests[0] < 20, "{status_requests:?} in {TIMEOUT:?}");
}

#[test]
fn waiting_messages_do_not_change_measured_delays() {
    let cluster = cluster(2);
    cluster.set_client_delays([2, 4]);
    let mut client = cluster.client(0, TIMEOUT);

    for _ in 0..4 {
        client.query(()).unwrap();
        cluster.pass(Duration::from_secs(60));
    }
    assert_eq!(cluster.sent()[2], [0, 3], "rm1 is probed, and replies while the client is idle");

    cluster.set_client_delays([40, 4]);
    for _ in 0..10 {
        assert_eq!(client.query(()).unwrap(), 0);
    }
    let [_, queries, _] = cluster.sent();
    assert_eq!(queries, [2, 8], "the client leaves its preferred replica after two slow replies");
}

#[test]
fn copied_updates_are_applied_once() {
    for copies in [2, 3] {
        let cluster = cluster(3);
        cluster.cluster().plan.settings.copies = copies;
        let mut client = cluster.client(0, TIMEOUT);

        for total in 1..=60 {
            // Sometimes, all replicas but one are slow.
            let late = |id| if total % 6 == 0 && total / 6 % 3 != id { 60 } else { 2 };
            cluster.set_client_delays([late(0), late(1), late(2)]);
            client.update(1).unwrap();
            cluster.set_client_delays([2; 3]);
            assert_eq!(client.query(()).unwrap(), total.into(), "with {copies} copies");
        }

        let [updates, ..] = cluster.sent();
        assert!(
            updates.iter().sum::<u64>() > 63,
            "some were sent twice: {updates:?} with {copies} copies"
        );

        cluster.set_client_delays([1, 1, 1]);
        cluster.pass(2_000 * MS);
        let records = cluster.host(0).state().durable.replica_ts().weight();
        assert!(records > 60, "some were recorded twice: {records} with {copies} copies");
        for replica in 0..3 {
            assert_eq!(cluster.value(replica).answer(&()), 60, "with {copies} copies");
        }
    }
}

#[test]
fn requests_are_sent_once_by_default() {
    let cluster = cluster(3);
    cluster.set_client_delays([2, 4, 4]);
    let mut client = cluster.client(0, TIMEOUT);

    for round in 0..60 {
        cluster.set_client_delays([if round % 7 == 6 { 60 } else { 2 }, 4, 4]);
        client.update(1).unwrap();
    }
    assert_eq!(cluster.sent()[0].iter().sum::<u64>(), 60);

    let mut client = cluster.client(0, TIMEOUT);
    for round in 0..60 {
        cluster.set_client_delays([if round % 7 == 6 { 60 } else { 2 }, 4, 4]);
        client.query(()).unwrap();
    }
    assert_eq!(cluster.sent()[1].iter().sum::<u64>(), 60);
}

/// Sends two updates to rm0 that no other replica receives. Returns the token of their session.
fn lose_two_updates(cluster: &SharedCluster<Counter>) -> SessionToken {
    cluster.isolate(&[0]);
    let mut client = cluster.client(0, TIMEOUT);
    client.set_route(Route::Only(ReplicaId(0)));
    client.update(1).unwrap();
    client.update(1).unwrap();
    cluster.cut_off(0);
    client.token()
}

const LOST_UPDATES: [MissingUpdates; 1] = [MissingUpdates { origin: ReplicaId(0), from: 1, to: 2 }];

#[test]
fn query_with_lost_dependencies_ends_with_their_names() {
    let cluster = cluster(3);
    let token = lose_two_updates(&cluster);

    for wait in [50 * MS, RETRY_AFTER, 1_000 * MS, TIMEOUT] {
        let mut client = cluster.client(1, wait);
        client.merge_token(&token).unwrap();

        let start = cluster.now();
        let error = client.query(()).unwrap_err();

        assert_eq!(cluster.now() - start, wait);
        assert!(error.had_no_effect());
        let ClientError::DependencyUnavailable(past) = error else { panic!("{error}") };
        assert_eq!(past.missing, LOST_UPDATES);
        assert_eq!(past.answered, [ReplicaId(1), ReplicaId(2)]);
        assert_eq!(client.token(), token, "a failed query leaves the token unchanged");
    }
}

#[test]
fn dependencies_on_some_replica_are_not_reported_as_lost() {
    let cluster = cluster(3);
    let token = lose_two_updates(&cluster);
    cluster.set_client_delays([1, 1, 1]);
    cluster.cut_off(1);
    cluster.sever(0, 2);

    let mut client = cluster.client(2, TIMEOUT);
    client.merge_token(&token).unwrap();
    client.set_route(Route::Only(ReplicaId(1)));
    assert_matches!(
        client.query(()),
        Err(ClientError::TimedOut { .. }),
        "rm0 holds it, rm1 is silent"
    );

    client.set_route(Route::Fastest);
    assert_eq!(client.query(()).unwrap(), 2);
}

#[test]
fn blocked_query_names_the_replica_that_waits() {
    let cluster = cluster(3);
    cluster.isolate(&[2]);
    let mut client = cluster.client_of(0, TIMEOUT);
    client.update(1).unwrap();
    let problem = |client: &mut TestClient<Counter>, route| {
        client.set_route(route);
        client.query(()).unwrap_err().to_string()
    };

    let bound = problem(&mut client, Route::Only(ReplicaId(2)));
    // With a write on the other side too, no replica has all updates of the session.
    let mut other = cluster.client_of(2, TIMEOUT);
    other.update(1).unwrap();
    client.merge_token(&other.token()).unwrap();
    let free = problem(&mut client, Route::Fastest);

    assert!(bound.contains("rm2 has not received rm0's update 1, which"), "{bound}");
    assert!(free.contains("rm0 has not received rm2's update 1, which"), "{free}");
}

#[test]
fn timeout_without_evidence_reports_no_lost_updates() {
    let cluster = cluster(2);
    let token = lose_two_updates(&cluster);
    let mut client = cluster.client(1, TIMEOUT);
    assert_eq!(client.query(()).unwrap(), 0);

    client.merge_token(&token).unwrap();
    cluster.cut_off(1);

    assert_matches!(client.query(()), Err(ClientError::TimedOut { .. }));
}

#[test]
fn update_with_lost_dependencies_names_them() {
    let refusing = cluster(3);
    refusing.restart_with(|config| config.node.limits.pending_updates = 0);
    let token = lose_two_updates(&refusing);
    let mut client = refusing.client(1, TIMEOUT);
    client.merge_token(&token).unwrap();

    let error = client.update(1).unwrap_err();
    assert!(!error.had_no_effect(), "a copy may be on its way: {error}");
    let ClientError::OutcomeUnknown { refused, missing, .. } = error else { panic!("{error}") };
    assert_eq!(refused, Some(Refusal::MissingDependency));
    assert_eq!(missing.unwrap().missing, LOST_UPDATES);

    let accepting = cluster(3);
    let mut client = accepting.client(1, TIMEOUT);
    client.merge_token(&lose_two_updates(&accepting)).unwrap();
    client.update(1).unwrap();
    assert_matches!(
        client.query(()),
        Err(ClientError::DependencyUnavailable(_)),
        "a query cannot see the blocked update"
    );
}

/// The updates follow each other faster than gossip spreads them, so each new session finds the previous
/// update on only one replica.
#[test]
fn first_update_of_a_session_builds_on_all_updates() {
    let cluster = SharedCluster::<Store>::new(3);
    for number in 0..300 {
        let mut client = cluster.client_with_catch_up(number % 3, TIMEOUT);
        client.update(put(&number.to_string())).unwrap();
    }

    let mut reader = cluster.client(0, TIMEOUT);
    reader.catch_up().unwrap();
    assert_eq!(reader.query(get()).unwrap(), StoreAnswer::Values(vec!["299".into()]));
}

#[test]
fn first_update_needs_one_reachable_replica_and_none_else() {
    let cluster = SharedCluster::<Store>::new(3);
    let client = |first| cluster.client_with_catch_up(first, TIMEOUT);

    client(0).update(put("open")).unwrap();
    cluster.pass(1_000 * MS);

    for replica in [0, 1] {
        cluster.cut_off(replica);
    }
    client(0).update(put("closed")).unwrap();
    let mut reader = client(2);
    assert_eq!(reader.query(get()).unwrap(), StoreAnswer::Values(vec!["closed".into()]));

    cluster.cut_off(2);
    let error = client(0).update(put("ajar")).unwrap_err();
    assert!(error.had_no_effect(), "no update was sent: {error}");
}

fn put(value: &str) -> StoreOp {
    StoreOp::Put { key: "door".into(), value: value.into() }
}

fn get() -> StoreQuery {
    StoreQuery::Lookup("door".into())
}

#[test]
fn token_is_valid_only_in_its_cluster() {
    let cluster = cluster(2);
    let mut writer = cluster.client(0, TIMEOUT);
    writer.update(5).unwrap();

    let word = writer.token().to_string();
    assert!(word.chars().all(char::is_alphanumeric), "{word}");
    let as_json = serde_json::to_string(&writer.token()).unwrap();
    assert_eq!(as_json, format!("{word:?}"));

    let token: SessionToken = serde_json::from_str(&as_json).unwrap();
    assert_eq!(token, word.parse().unwrap());
    let mut reader = cluster.client(1, TIMEOUT);
    reader.merge_token(&token).unwrap();
    assert_eq!(reader.query(()).unwrap(), 5, "it waits for gossip if it must");

    let (mut setup, _) = cluster.socket(0);
    setup.codec.cluster = ClusterId::new("other", "any");
    let zero = setup.codec.membership.zero();
    let mut other = Session::new(setup, zero);
    assert!(other.merge_token(&token).is_err());
    assert_matches!("nonsense".parse::<SessionToken>(), Err(SessionError::NotAToken));
    assert!(serde_json::from_str::<SessionToken>("\"cw0\"").is_err());
}

#[test]
fn fresh_read_without_a_fence_needs_all_replicas() {
    let cluster = cluster(3);
    cluster.client(0, TIMEOUT).synchronize().unwrap();

    cluster.cut_off(2);

    assert_matches!(cluster.client(1, TIMEOUT).synchronize(), Err(ClientError::NoFence));
}
