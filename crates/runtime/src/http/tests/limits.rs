//! Tests that a greedy client cannot take the connections and memory that other clients need.

use super::{
    common::{Cluster, begin, read_until},
    credentials::{Files, bearer},
};
use crate::http::{connections::Connections, quota::Quota, sessions::SESSIONS_MAX};
use chinwag_proto::causal::ReplicaId;
use chinwag_service::store::Store;
use futures_util::FutureExt;
use serde_json::json;
use std::{iter::from_fn, pin::pin, time::Duration};

#[tokio::test]
async fn token_waits_only_behind_its_own_requests() {
    let quota = Quota::new(64);
    let held = quota.try_acquire("greedy", 48);
    let mut queued = pin!(quota.acquire("greedy", 1, Duration::MAX));

    assert!(queued.as_mut().now_or_never().is_none());
    assert!(quota.try_acquire("modest", 16).is_some());
    assert!(quota.try_acquire("modest", 17).is_none());

    drop(held);
    assert!(queued.await.is_some());
}

#[test]
fn strangers_evict_their_own_connections_first() {
    let connections = Connections::new(4, 4);
    let open = |address| connections.open([10, 0, 0, address].into());
    let with_token = open(1);
    assert!(with_token.try_assign("shop"));

    let all = [with_token, open(2), open(1), open(1), open(1), open(1)];
    let newly_evicted = || all.iter().position(|one| one.evicted().now_or_never().is_some());

    assert_eq!([newly_evicted(), newly_evicted()], [Some(2), None]);
    let _third = open(3);
    assert_eq!([newly_evicted(), newly_evicted()], [Some(3), None]);
    open(4);
    assert_eq!([newly_evicted(), newly_evicted()], [Some(1), None], "the total has a limit too");
}

#[test]
fn burst_from_one_address_can_use_all_room() {
    let connections = Connections::new(4, 4);

    let all = [(); 4].map(|()| connections.open([10, 0, 0, 1].into()));

    assert!(all.iter().all(|one| one.evicted().now_or_never().is_none()));
}

#[test]
fn ipv6_network_counts_as_one_address() {
    let connections = Connections::new(4, 4);
    let open = |network, host| connections.open([0x2001, 0xdb8, 0, network, 0, 0, 0, host].into());

    let all = [open(1, 1), open(2, 1), open(2, 2), open(2, 3), open(2, 4)];

    assert_eq!(all.iter().position(|one| one.evicted().now_or_never().is_some()), Some(1));
}

#[test]
fn token_cannot_take_all_connections() {
    let connections = Connections::new(4, 4);
    let all = [1, 2, 3, 4].map(|address| connections.open([10, 0, 0, address].into()));

    assert_eq!(all.each_ref().map(|one| one.try_assign("greedy")), [true, true, true, false]);
    assert!(all[0].try_assign("modest"));
    assert!(all[3].try_assign("greedy"), "a reused connection counts for its last token");
}

/// The quota fills with unread responses. A watcher of that token then waits, and loses no update.
#[test]
fn unread_responses_fill_only_their_own_quota() {
    let files = Files::new(&[("greedy", ""), ("modest", "")]);
    let cluster = Cluster::start::<Store>(1, &files.settings);
    let put = |key: &str, text: &str| {
        let reply =
            cluster.ask(0, &format!("PUT kv/{key}"), &[("Authorization", &bearer("modest"))], text);
        assert_eq!(reply.status, 200);
    };
    let get =
        |token, path: &str| begin(&cluster.urls[0], &format!("GET {path}"), &bearer(token), "");
    // JSON escapes each of these characters, so the value takes six megabytes.
    let large = "\u{1}".repeat(1_000_000);
    put("a", &large);
    let mut watcher = get("greedy", "watch?key=b");
    read_until(&mut watcher, "started");

    let accepted = |token| {
        let mut response = get(token, "kv/a");
        let status = read_until(&mut response, "HTTP");
        if status.contains("200") {
            return Some(response);
        }
        assert_eq!(status, "HTTP/1.1 503 Service Unavailable");
        assert_eq!(read_until(&mut response, "retry-after"), "retry-after: 1");
        None
    };
    let unread: Vec<_> = from_fn(|| accepted("greedy")).take(30).collect();
    put("b", &large);

    assert!((10..30).contains(&unread.len()), "{}", unread.len());
    assert!(accepted("modest").is_some());
    drop(unread);
    assert_eq!(read_until(&mut watcher, "changed").matches(r#""put""#).count(), 1);
}

#[test]
fn requests_without_a_quorum_leave_room_for_others() {
    let files = Files::new(&[("shop", "")]);
    let cluster = Cluster::start::<Store>(2, &files.settings);
    let token = bearer("shop");
    let put = || cluster.ask(0, "PUT kv/a", &[("Authorization", &token)], "1").status;
    // A new replica takes updates only after its peers have answered.
    let config = &cluster.configs[0];
    let timeout = Duration::from_secs(60);
    let client = crate::client::blocking::Client::<Store>::builder(config)
        .timeout(timeout)
        .connect()
        .unwrap();
    while client.status(ReplicaId(0), timeout).unwrap().recovering {}
    cluster.stop(1);
    let lock = json!({ "compare_and_set": { "key": "lock", "value": "me" } }).to_string();
    while cluster.ask(0, "GET replicas", &[("Authorization", &token)], "").body["replicas"][1]["answers"]
        == true
    {}

    let waiting: Vec<_> = (0..SESSIONS_MAX * 3 / 4 + 20)
        .map(|_| begin(&cluster.urls[0], "POST update", &token, &lock))
        .collect();

    assert_eq!(put(), 200);
    for request in waiting.iter().map(|request| request.get_ref()) {
        request.set_nonblocking(true).unwrap();
        // On a slow machine, the replica refuses the later ones, because it knows that it is isolated.
        let mut head = [0; 12];
        assert!(
            request.peek(&mut head).is_err() || head.ends_with(b"503"),
            "the write has waited for another request"
        );
    }
}

#[test]
fn large_values_end_neither_listings_nor_watches() {
    let cluster = Cluster::start::<Store>(1, &super::common::open_to_all());
    let watch =
        |since: &str| begin(&cluster.urls[0], &format!("GET watch?prefix=s{since}"), "", "");
    let mut first = watch("");
    assert!(read_until(&mut first, "x-accel-buffering").contains("no"));
    let position = read_until(&mut first, "id: ").replace("id: ", "&since=");
    drop(first);

    for number in 0..5 {
        let field =
            json!({ "key": "set", "field": number.to_string(), "value": "v".repeat(999_999) });
        let write = json!({ "set_field": field });
        cluster.ask(0, "POST update", &[], &write.to_string());
    }

    let page = json!({ "entries": [["set", [{ "too_large": "5000000" }]]] });
    let event = read_until(&mut watch(position.trim()), "data: ");
    assert!(event.contains(&page["entries"][0][1].to_string()), "{} bytes", event.len());
    assert_eq!(cluster.ask(0, "GET kv", &[], "").body, page);
    assert_eq!(cluster.ask(0, "GET kv/set", &[], "").body["values"], page["entries"][0][1]);
}
