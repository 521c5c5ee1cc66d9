//! Tests long absences with real processes: a member returns after the others have trimmed their logs, and
//! idle sessions expire.

use crate::common::processes::{Cluster, TIMEOUT, text, wait_until};
use chinwag_node::{client::Route, config::ReplicaConfig};
use chinwag_proto::causal::ReplicaId;
use chinwag_runtime::{client::blocking::Client, net};
use chinwag_service::{
    demos::Counter,
    store::{Store, StoreAnswer, StoreOp, StoreQuery},
};
use std::{
    io::{Read, Write},
    net::TcpStream,
    num::NonZeroU64,
};

const BACKLOG: u64 = 40;

fn forget_soon(replica: &mut ReplicaConfig) {
    replica.backlog_records_max = NonZeroU64::new(BACKLOG);
    replica.retry_window_s = NonZeroU64::new(1);
    replica.period_updates_min = NonZeroU64::new(5);
}

fn client_at(cluster: &Cluster, id: u16) -> Client<Store> {
    let client = cluster.client(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(id)));
    client
}

fn put(key: &str, value: &str) -> StoreOp {
    StoreOp::Put { key: key.into(), value: value.into() }
}

/// A key that was deleted during the absence stays deleted, and an addition that the member had not yet
/// gossiped counts once. Compare scylladb/scylladb#4277 and #3560.
#[test]
fn member_returns_by_a_snapshot_and_keeps_its_updates() {
    let mut cluster = Cluster::on_free_ports::<Store>(3).with_keys().launch::<Store>(forget_soon);
    let writer = client_at(&cluster, 0);
    writer.update(put("old", "text")).unwrap();
    cluster.wait_until_all_agree::<Store>();
    cluster.kill(0);
    cluster.kill(1);
    client_at(&cluster, 2)
        .update(StoreOp::Add { key: "unsent".into(), amount: 5, ttl_ms: None })
        .unwrap();
    cluster.kill(2);
    cluster.run(0);
    cluster.run(1);
    cluster.wait_until_ready::<Store>(0);

    writer.update(StoreOp::Delete("old".into())).unwrap();
    let mut written = 0;
    wait_until("both members have trimmed their logs", || {
        for _ in 0..BACKLOG {
            writer.update(put(&format!("key {written}"), "text")).unwrap();
            written += 1;
        }
        let is_short = |id| cluster.status::<Store>(id).is_some_and(|s| s.log < 5 * BACKLOG);
        written > 10 * BACKLOG && is_short(0) && is_short(1)
    });
    cluster.run(2);
    wait_until("the member has returned and all logs are empty", || {
        cluster
            .statuses::<Store>()
            .is_some_and(|all| all.iter().all(|s| s.log == 0 && s.value_ts == all[0].value_ts))
    });
    client_at(&cluster, 2)
        .update(StoreOp::Add { key: "unsent".into(), amount: 1, ttl_ms: None })
        .unwrap();
    cluster.kill(2);
    cluster.run(2);
    cluster.wait_until_all_agree::<Store>();

    for key in ["old", "unsent", "key 0"] {
        let answers = cluster.answers::<Store>(&StoreQuery::Lookup(key.into()));
        assert!(answers.iter().all(|answer| *answer == answers[0]), "{key}: {answers:?}");
    }
    assert_eq!(text(&cluster.call(&["query", "get", "unsent"])).trim(), "6");
    assert_eq!(
        writer.query(StoreQuery::Lookup("old".into())).unwrap(),
        StoreAnswer::Values(Vec::new())
    );
}

/// Sends a request. Returns the status, the session token and the whole response.
fn http(api: &str, request: &str, headers: &str) -> (u16, String, String) {
    let mut stream = TcpStream::connect(api).unwrap();
    let body = if request.starts_with("POST") { "1" } else { "" };
    let head = format!(
        "Connection: close\r\nContent-Type: application/json\r\nContent-Length: {}",
        body.len()
    );
    write!(stream, "{request} HTTP/1.1\r\nHost: {api}\r\n{headers}{head}\r\n\r\n{body}").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let token = response.lines().find_map(|line| line.strip_prefix("chinwag-session: "));
    (response[9..12].parse().unwrap(), token.unwrap_or_default().into(), response)
}

/// The replicas discard what they know about old sessions, but an idle client can still continue its own.
/// Compare tigerbeetle/tigerbeetle#781.
#[test]
fn sessions_are_forgotten_and_an_idle_one_continues() {
    let api = net::free_addresses(1).unwrap()[0].to_string();
    let cluster = Cluster::on_free_ports::<Counter>(1).launch::<Counter>(|replica| {
        forget_soon(replica);
        replica.api = Some(api.clone());
    });
    wait_until("the API listens", || TcpStream::connect(&api).is_ok());
    let add = |key: &str, token: &str| {
        http(
            &api,
            "POST /v1/update",
            &format!("Idempotency-Key: {key}\r\nChinwag-Session: {token}\r\n"),
        )
    };
    let renew =
        |token: &str| http(&api, "GET /v1/session", &format!("Chinwag-Session: {token}\r\n")).1;
    let idle = cluster.client::<Counter>(TIMEOUT);
    idle.update(1).unwrap();
    let old = add("first", "").1;
    let mut added = 2;

    // Until the idempotency key expires, the replica answers each retry without applying it again.
    wait_until("the first key has expired", || {
        cluster.client::<Counter>(TIMEOUT).update(1).unwrap();
        added += 1;
        add("first", &old).0 != 200
    });
    let (status, _, response) = add("first", &old);
    let remembered = || cluster.wait_for::<Counter>(0).executed_operations;
    wait_until("the first sessions are forgotten", || {
        cluster.client::<Counter>(TIMEOUT).update(1).unwrap();
        added += 1;
        remembered() < added
    });
    idle.update(1).unwrap();

    assert!(status == 428 && response.contains("token_expired"), "{response}");
    assert_eq!([add("first", &old).0, add("second", &renew(&old)).0], [428, 200]);
    assert_eq!(idle.query(()).unwrap(), i128::from(added) + 2);
}
