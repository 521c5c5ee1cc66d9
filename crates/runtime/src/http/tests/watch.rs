//! Tests watches, which deliver changes as server-sent events.

use super::common::{Cluster, begin, open_to_all, read_until, wait_until};
use crate::http::watch::events::End;
use chinwag_node::client::ClientError;
use chinwag_proto::Refusal;
use chinwag_service::store::Store;
use serde_json::{Value, json};
use std::{
    io::{BufRead, BufReader},
    time::Duration,
};

/// Opens a watch, and returns the cursor and the content of each event.
fn events(
    cluster: &Cluster,
    at: usize,
    what: &str,
) -> impl Iterator<Item = (String, Value)> + use<> {
    events_with_cookie(cluster, at, what, "")
}

fn events_with_cookie(
    cluster: &Cluster,
    at: usize,
    what: &str,
    cookie: &str,
) -> impl Iterator<Item = (String, Value)> + use<> {
    let agent = ureq::Agent::config_builder()
        .timeout_recv_body(Some(Duration::from_secs(60)))
        .build()
        .new_agent();
    let request = agent.get(format!("{}/watch?{what}", cluster.urls[at]));
    let response = request.header("Cookie", cookie).call().unwrap();

    let lines = BufReader::new(response.into_body().into_reader()).lines();
    let mut fields = lines.map(Result::unwrap).filter_map(|line| {
        line.split_once(": ").map(|(name, value)| (name.to_string(), value.to_string()))
    });
    std::iter::from_fn(move || {
        let mut next = |name| Some(fields.find(|field| field.0 == name)?.1);
        Some((next("id")?, serde_json::from_str(&next("data")?).unwrap()))
    })
}

#[test]
fn watcher_gets_each_change_and_resumes_at_another_replica() {
    watch_and_resume(&Cluster::start::<Store>(2, &open_to_all()));
}

#[test]
fn edited_and_foreign_tokens_and_cursors_are_gone() {
    let issue = |cluster: &Cluster| {
        let token = cluster.ask(0, "PUT kv/door", &[], "open").session;
        [token, events(cluster, 0, "key=door").next().unwrap().0]
    };
    let edit = |mut text: String| {
        let digit = if text.pop() == Some('7') { "3" } else { "7" };
        text + digit
    };
    let mut cluster = Cluster::start::<Store>(1, &open_to_all());
    let gateway = super::common::serve::<Store>(&cluster.configs[0], &open_to_all(), None);
    cluster.urls.push(gateway);
    let foreign = issue(&Cluster::start::<Store>(1, &open_to_all()));
    let own = issue(&cluster);
    let is_refused = |at, what, header: (&str, &str)| {
        let reply = cluster.ask(at, what, &[header], "");
        reply.status == 410 && reply.body["not_issued"] == true
    };

    for [token, cursor] in [own.clone().map(edit), foreign] {
        for at in [0, 1] {
            let cookie = format!("chinwag-api-1={token}");
            for what in ["DELETE kv/door", "GET kv/door", "GET replicas", "GET watch?key=door"] {
                for header in [("Chinwag-Session", token.as_str()), ("Cookie", &cookie)] {
                    assert!(is_refused(at, what, header), "{at} {what} {header:?}");
                }
            }
            let header = ("Last-Event-ID", cursor.as_str());
            assert!(is_refused(at, "GET watch?key=door", header), "{at}");
            assert_eq!(
                cluster.ask(at, "GET kv/door", &[("Chinwag-Session", &own[0])], "").status,
                200
            );
        }
    }
}

#[test]
fn gateway_sends_changes_and_resumes() {
    let mut cluster = Cluster::start::<Store>(2, &open_to_all());
    let gateway = super::common::serve::<Store>(&cluster.configs[0], &open_to_all(), None);
    cluster.urls.fill(gateway);

    watch_and_resume(&cluster);
}

#[test]
fn prefix_arrives_in_pages_and_then_as_changes() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let put = |key: &str| {
        cluster.ask(0, &format!("PUT kv/{key}?ttl_ms=600000"), &[], &"v".repeat(40_000))
    };
    let outline = |(_, event): &(String, Value)| {
        let keys: Value =
            event["items"].as_array().unwrap().iter().map(|item| item["key"].clone()).collect();
        json!([event["cleared"], event["absent"], keys, event["cursor"].is_string()])
    };
    put("p/a");
    put("p/b");
    let mut changes = events(&cluster, 0, "prefix=p/");
    let mut all: Vec<_> = changes.by_ref().take(2).collect();

    put("p/a");
    cluster.ask(0, "DELETE kv/p/b", &[], "");
    all.extend(changes.next());
    put("p/c");
    all.extend(changes.next());
    cluster.ask(0, "DELETE kv?prefix=p", &[], "");
    all.extend(changes.next());

    let expected = json!([
        [["p/"], [], ["p/a"], false],
        [[], [], ["p/b"], true],
        [[], ["p/b"], [], true],
        [[], [], ["p/c"], true],
        [["p/"], [], [], true],
    ]);
    assert_eq!(all.iter().map(outline).collect::<Value>(), expected);
}

#[test]
fn copy_that_begins_again_gets_all_pages() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let mut changes = events(&cluster, 0, "prefix=p/");
    changes.next().unwrap();
    let put = |key| json!({ "put": { "key": key, "value": "v".repeat(40_000) } });
    let batch =
        json!({ "batch": { "changes": [{ "delete_prefix": "p/" }, put("p/a"), put("p/b")] } });

    cluster.ask(0, "POST update", &[], &batch.to_string());
    let [(id, first), (_, second)] = [(); 2].map(|()| changes.next().unwrap());
    let (_, resumed) = events(&cluster, 0, &format!("prefix=p/&since={id}")).next().unwrap();

    let keys = [&first, &second, &resumed].map(|event| event["items"][0]["key"].clone());
    assert_eq!((keys, &first["cursor"]), (["p/a", "p/b", "p/b"].map(Value::from), &Value::Null));
}

#[test]
fn one_watch_follows_several_keys() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let mut changes = events(&cluster, 0, "key=a&key=b%26c");
    changes.next().unwrap();

    let found = [["ab", "a"], ["b", "b&c"]].map(|keys| {
        for key in keys {
            cluster.ask(0, &format!("PUT kv/{key}"), &[], "");
        }
        let answer = changes.next().unwrap().1["answer"].take();
        answer["items"]
            .as_array()
            .unwrap()
            .iter()
            .map(|item| item["key"].clone())
            .collect::<Value>()
    });

    assert_eq!(found, [json!(["a"]), json!(["a", "b&c"])]);
    for wrong in
        ["", "key=a&prefix=b", "prefix=a&prefix=b", "changes=b", "query=%7B%22keys%22:%7B%7D%7D"]
    {
        assert_eq!(cluster.ask(0, &format!("GET watch?{wrong}"), &[], "").status, 400, "{wrong}");
    }
}

/// A new session has no token, and a browser may have lost one in a burst.
#[test]
fn watch_without_all_tokens_catches_up_first() {
    // Only a catch-up may bring an update to the other replica, or the watch would race with gossip.
    let without_gossip = "gossip_interval_ms = 3_600_000\ngossip_batch = 10_000";
    let cluster = Cluster::start_with::<Store>(2, &open_to_all(), without_gossip);
    let after_burst =
        format!("chinwag-api-burst={}", cluster.ask(0, "GET session", &[], "").session);

    let mut keys = 0..;
    for cookie in ["", &after_burst] {
        // On a busy machine, a catch-up can take the peer for a distant or a crashed one.
        wait_until("a watch begins with the peer's write", || {
            let key = keys.next().unwrap();
            assert_eq!(cluster.ask(0, &format!("PUT kv/{key}"), &[], "open").status, 200);
            let mut watch = events_with_cookie(&cluster, 1, &format!("key={key}"), cookie);

            watch.next().unwrap().1["answer"] == json!({ "values": [{ "text": "open" }] })
        });
    }
}

/// The watch would otherwise stay silent, and its client would not try another server.
#[test]
fn replica_refuses_to_watch_from_unreachable_updates() {
    let mut cluster = Cluster::start::<Store>(2, &open_to_all());
    // A new replica takes updates only after its peers have answered.
    for at in [0, 1] {
        assert_eq!(cluster.ask(at, "PUT kv/door", &[], "open").status, 200);
    }
    cluster.stop(0);
    drop(cluster.reopen::<Store>(0));
    let token = cluster.ask(1, "PUT kv/door", &[], "shut").session;
    cluster.stop(1);
    drop(cluster.reopen::<Store>(1));
    cluster.restart_with_api::<Store>(0, &open_to_all());

    let reply = cluster.ask(0, "GET watch?key=door", &[("Chinwag-Session", &token)], "");

    assert_eq!((reply.status, &reply.body["code"]), (503, &json!("dependency_unreachable")));
}

/// After the event `failed`, a client may give up.
#[test]
fn transient_error_only_interrupts_a_watch() {
    let errors = [
        ClientError::SessionLost { may_take_effect: false },
        ClientError::Refused(Refusal::Overloaded),
    ];

    for text in errors.map(|error| End::from(error).text()) {
        assert!(text.starts_with(": "), "{text}");
    }
}

#[test]
fn watcher_is_told_of_isolation_and_continues() {
    let mut cluster = Cluster::start::<Store>(2, &open_to_all());
    let gateway = cluster.add_gateway::<Store>(&open_to_all());
    let watch = |cluster: &Cluster, at: usize| {
        let mut response = begin(&cluster.urls[at], "GET watch?key=door", "", "");
        assert_ne!(read_until(&mut response, "started"), "");
        response
    };
    let mut all = vec![watch(&cluster, 0), watch(&cluster, gateway)];
    let expect = |all: &mut [_], text| {
        for (number, response) in all.iter_mut().enumerate() {
            assert_ne!(read_until(response, text), "", "watch {number} lacks {text}");
        }
    };

    cluster.stop(1);
    expect(&mut all, "event: isolated");
    all.push(watch(&cluster, 0));
    expect(&mut all[2..], "event: isolated");
    cluster.restart::<Store>(1);

    expect(&mut all, "event: connected");
    cluster.ask(0, "PUT kv/door", &[], "open");
    expect(&mut all, "changed");
}

fn watch_and_resume(cluster: &Cluster) {
    let put = |value| cluster.ask(0, "PUT kv/door", &[], value);
    let answer = |value: &str| json!({ "values": [{ "text": value }] });

    let mut first = events(cluster, 0, "key=door");
    assert_eq!(first.next().unwrap().1["answer"], json!({ "values": [] }));
    put("open");
    let (cursor, event) = first.next().unwrap();
    assert_eq!((&event["kind"], &event["answer"]), (&json!("changed"), &answer("open")));
    assert_eq!(event["updates"][0]["op"], json!({ "put": { "key": "door", "value": "open" } }));
    drop(first);

    put("shut");
    let mut second = events(cluster, 1, &format!("key=door&since={cursor}"));
    let event = second.next().unwrap().1;
    assert_eq!((&event["kind"], &event["answer"]), (&json!("changed"), &answer("shut")));
    assert_eq!(event["updates"].as_array().unwrap().len(), 1);
}
