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
use std::{pin::pin, time::Duration};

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
fn response_keeps_only_the_memory_of_its_bytes() {
    let quota = Quota::new(64);
    let reserved = quota.try_acquire("shop", 48).unwrap();

    let _response = reserved.attach(vec![0; 8].into());

    assert_eq!([41, 40].map(|bytes| quota.try_acquire("shop", bytes).is_some()), [false, true]);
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
fn closed_connections_no_longer_count_for_their_address() {
    let connections = Connections::new(3, 0);
    let open = |address| connections.open([10, 0, 0, address].into());
    let oldest = open(1);
    drop([open(2), open(2)]);

    let all = [oldest, open(2), open(3), open(4)];

    let evicted = all.map(|one| one.evicted().now_or_never().is_some());
    assert_eq!(evicted, [true, false, false, false]);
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

/// The quota fills with unread responses. A large read and a watcher of that token then wait, and the
/// watcher loses no update.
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
        assert_eq!(read_until(&mut response, "HTTP"), "HTTP/1.1 200 OK");
        response
    };
    // These fill the 96 MiB of their token.
    let unread = [(); 16].map(|()| accepted("greedy"));
    put("b", &large);
    let mut waiting = get("greedy", "kv/a");

    accepted("modest");
    assert!(read_until(&mut get("greedy", "kv/small"), "HTTP").contains("404"));
    waiting.get_ref().set_nonblocking(true).unwrap();
    assert!(waiting.get_ref().peek(&mut [0]).is_err(), "the quota has no room for this response");
    waiting.get_ref().set_nonblocking(false).unwrap();

    drop(unread);
    assert_eq!(read_until(&mut waiting, "HTTP"), "HTTP/1.1 200 OK");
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
fn read_of_too_many_texts_fails_also_in_a_watch() {
    let cluster = Cluster::start::<Store>(1, &super::common::open_to_all());
    let keys: Vec<_> = (0..34).map(|number| number.to_string()).collect();
    for key in &keys {
        cluster.ask(0, &format!("PUT kv/{key}"), &[], &"v".repeat(1 << 20));
    }

    let read = cluster.ask(0, "POST query", &[], &json!({ "read": keys[..5] }).to_string());
    let mut watch =
        begin(&cluster.urls[0], &format!("GET watch?key={}", keys.join("&key=")), "", "");

    assert_eq!(read.body["code"], "answer_too_large");
    assert!(read_until(&mut watch, "data: ").contains("answer_too_large"));
}

#[test]
fn large_values_end_neither_listings_nor_watches() {
    let cluster = Cluster::start::<Store>(1, &super::common::open_to_all());
    let watch =
        |since: &str| begin(&cluster.urls[0], &format!("GET watch?prefix=s{since}"), "", "");
    let mut first = watch("");
    assert!(read_until(&mut first, "x-accel-buffering").contains("no"));
    let cursor = read_until(&mut first, "id: ").replace("id: ", "&since=");
    drop(first);

    for number in 0..5 {
        let field =
            json!({ "key": "set", "field": number.to_string(), "value": "v".repeat(999_999) });
        let write = json!({ "set_field": field });
        cluster.ask(0, "POST update", &[], &write.to_string());
    }

    let page = json!({ "entries": [["set", [{ "too_large": "5000000" }]]], "next": "set" });
    let event = read_until(&mut watch(cursor.trim()), "data: ");
    assert!(event.contains(&page["entries"][0][1].to_string()), "{} bytes", event.len());
    assert_eq!(cluster.ask(0, "GET kv", &[], "").body, page);
    assert_eq!(cluster.ask(0, "GET kv/set", &[], "").body["values"], page["entries"][0][1]);
}
