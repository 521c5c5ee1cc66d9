//! A session that depends on an update of a lost replica, with real processes.

use crate::common::processes::{Cluster, TIMEOUT, chinwag};
use chinwag_node::session::{ClientError, MissingUpdates, Route};
use chinwag_proto::ReplicaId;
use chinwag_services::Counter;
use std::{
    process::Output,
    time::{Duration, Instant},
};

/// An interval so long that no gossip is sent during the test.
const NEVER_MS: u64 = 3_600_000;

/// The time limit of the dependent session. It is many times as long as an answer takes.
const WAIT: Duration = Duration::from_secs(2);

/// Additional time for a machine under load.
const SLACK: Duration = Duration::from_secs(20);

fn call(cluster: &Cluster, words: &[&str]) -> Output {
    chinwag().args(words).env("CHINWAG_CONFIG", cluster.path(1)).output().unwrap()
}

#[test]
fn query_reports_updates_lost_with_a_replica() {
    let mut cluster = Cluster::of::<Counter>(3)
        .launch::<Counter>(|replica| replica.gossip_interval_ms = NEVER_MS);
    let mut dependent = cluster.client::<Counter>(WAIT);
    dependent.set_route(Route::Only(ReplicaId(0)));
    let before = cluster.client::<Counter>(TIMEOUT).token();
    for _ in 0..3 {
        dependent.update(1).unwrap();
    }
    let file = cluster.directory.path().join("session");
    let session = ["--session", file.to_str().unwrap()];
    let done = call(&cluster, &[&["update", "--replica", "0", "add", "1"], &session[..]].concat());
    assert!(done.status.success(), "{done:?}");
    cluster.kill(0);

    dependent.set_route(Route::Fastest);
    let start = Instant::now();
    let error = dependent.query(()).unwrap_err();
    assert!(start.elapsed() < WAIT + SLACK, "it took {:?}", start.elapsed());
    let text = error.to_string();
    let ClientError::DependencyUnavailable(past) = error else { panic!("{error}") };
    assert_eq!(past.missing, [MissingUpdates { origin: ReplicaId(0), from: 1, to: 3 }]);
    assert_eq!(past.answered, [ReplicaId(1), ReplicaId(2)]);
    assert!(
        text.contains("rm0's updates 1..3 are on no replica that answered (rm1, rm2)"),
        "{text}"
    );
    let words = [&["query", "value", "--timeout-ms", "2000"], &session[..]].concat();
    let output = call(&cluster, &words);
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(6), "{said}");
    assert!(said.contains("rm0's updates 1..4"), "{said}");

    let mut other = cluster.client::<Counter>(TIMEOUT);
    other.merge_token(&before).unwrap();
    other.update(10).unwrap();
    assert_eq!(other.query(()).unwrap(), 10, "an independent client is served");

    cluster.kill(1);
    cluster.kill(2);
    dependent.set_timeout(Duration::from_millis(500));
    assert!(matches!(dependent.query(()), Err(ClientError::TimedOut)), "no replica answered");

    cluster.run(0);
    dependent.set_timeout(TIMEOUT);
    assert_eq!(dependent.query(()).unwrap(), 4, "it was not lost after all");
}
