//! Tests that a token's rights are checked for every key when a request or an event involves several keys.

use super::common::{Cluster, begin, open_to_all, read_until};
use crate::http::Settings;
use chinwag_service::store::Store;
use serde_json::{Value, json};
use std::io::BufRead;

const OPERATOR: &str = "Bearer 0123456789abcdef";
const SHOP: &str = "Bearer fedcba9876543210";

const TOKENS: &str = "tokens = [
    { name = 'operator', token = '0123456789abcdef', read = [''], write = [''] },
    { name = 'shop', token = 'fedcba9876543210', read = ['own/', 'read/'], write = ['own/', 'write/'] },
]";

/// Starts a replica and a gateway.
fn cluster() -> Cluster {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&tokens, TOKENS).unwrap();
    let settings = Settings { tokens: Some(tokens.path().into()), ..open_to_all() };
    let mut cluster = Cluster::start::<Store>(1, &settings);
    cluster.add_gateway::<Store>(&settings);
    cluster
}

fn put(key: &str) -> Value {
    json!({ "put": { "key": key, "value": "" } })
}

fn batch(conditions: &[Value], changes: &[Value]) -> Value {
    json!({ "batch": { "conditions": conditions, "changes": changes } })
}

#[test]
fn refusal_names_no_key_that_the_token_may_not_read() {
    let cluster = cluster();
    let send = |token, op: Value| {
        cluster.ask(0, "POST update", &[("Authorization", token)], &op.to_string())
    };
    let add = |key: &str| json!({ "add": { "key": key, "amount": 1 } });
    send(OPERATOR, batch(&[], &[put("own/text"), put("write/text")]));

    for conditions in [&[][..], &[json!({ "absent": "read/1" })]] {
        for (token, key, is_named) in
            [(SHOP, "own/text", true), (SHOP, "write/text", false), (OPERATOR, "write/text", true)]
        {
            let reply = send(token, batch(conditions, &[add("own/sum"), add(key)]));

            assert_eq!(reply.status, if conditions.is_empty() { 422 } else { 409 });
            let message = reply.body["message"].as_str().unwrap();
            assert_eq!(
                [key, "kind"].map(|part| message.contains(part)),
                [is_named; 2],
                "{message}"
            );
        }
    }
}

#[test]
fn update_needs_rights_for_every_key() {
    let cluster = cluster();
    let status = |op: &Value| {
        cluster.ask(0, "POST update", &[("Authorization", SHOP)], &op.to_string()).status
    };
    let conditions = |key: &str| {
        let versions = json!({ "key": key, "any_of": [] });
        [
            json!({ "absent": key }),
            json!({ "present": key }),
            json!({ "equals": { "key": key, "value": "" } }),
            json!({ "version": versions }),
            json!({ "not_version": versions }),
        ]
    };
    let readable = json!({ "absent": "read/1" });

    let mut forbidden = vec![
        batch(&[], &[put("own/1"), put("read/1"), put("own/2")]),
        batch(&[], &[put("own/1"), json!({ "delete_prefix": "own" })]),
        json!("delete_all"),
        json!({ "delete_prefix": "read/" }),
        json!({ "write": { "key": "read/1", "value": { "text": "" }, "ttl_ms": 1 } }),
    ];
    for hidden in conditions("write/1") {
        forbidden.push(batch(&[readable.clone(), hidden.clone()], &[put("own/1")]));
        forbidden.push(batch(&[hidden], &[]));
    }

    for op in &forbidden {
        assert_eq!(status(op), 403, "{op}");
    }
    let nested = batch(&[], &[batch(&[], &[put("read/1")])]);
    let expiry = json!({ "expire": { "now_ms": 1, "expired": [] } });
    assert_eq!([status(&nested), status(&expiry)], [422, 422]);
    let all = cluster.ask(0, "GET kv", &[("Authorization", OPERATOR)], "").body;
    assert_eq!(all, json!({ "entries": [], "next": null }));
    let changes = [put("own/1"), put("write/1"), json!({ "delete_prefix": "write/2" })];
    assert_eq!(status(&batch(&[readable], &changes)), 200);
}

#[test]
fn reads_and_conditions_need_rights_for_every_key() {
    let cluster = cluster();

    for (what, header, body, status) in [
        ("POST query", "Accept", r#"{"read":["own/1","read/1"]}"#, 200),
        ("POST query", "Accept", r#"{"read":["own/1","write/1","read/1"]}"#, 403),
        ("POST query", "Accept", r#"{"scan":{"prefix":"own"}}"#, 403),
        ("GET watch?key=own/1&key=write/1", "Accept", "", 403),
        ("GET watch?prefix=own", "Accept", "", 403),
        ("GET kv/write/1?raw=true", "Accept", "", 403),
        ("GET kv/write/1", "If-None-Match", "", 403),
        ("PUT kv/write/1", "Accept", "", 200),
        ("PUT kv/write/1", "If-Match", "", 403),
        ("DELETE kv/write/1", "If-None-Match", "", 403),
        ("DELETE kv?prefix=own", "Accept", "", 403),
        ("DELETE kv?prefix=own/", "Accept", "", 200),
    ] {
        let reply = cluster.ask(0, what, &[("Authorization", SHOP), (header, "*")], body);
        assert_eq!(reply.status, status, "{what} {header} {body}");
    }
}

#[test]
fn watcher_gets_only_its_part_of_batches_and_expiries() {
    let cluster = cluster();
    let mut watchers = Vec::new();
    for url in &cluster.urls {
        for watched in ["prefix=own/", "key=own/1&key=own/2"] {
            let mut response = begin(url, &format!("GET watch?{watched}"), SHOP, "");
            assert_ne!(read_until(&mut response, "cursor"), "");
            watchers.push((watched, response));
        }
    }
    let expiring =
        |key, ttl_ms| json!({ "write": { "key": key, "value": { "text": "" }, "ttl_ms": ttl_ms } });

    for op in [
        batch(&[json!({ "absent": "secret/1" })], &[put("secret/2"), put("own/1")]),
        json!("delete_all"),
        batch(&[], &[expiring("secret/3", 1), expiring("own/2", 1), expiring("secret/4", 60_000)]),
    ] {
        let reply = cluster.ask(0, "POST update", &[("Authorization", OPERATOR)], &op.to_string());
        assert_eq!(reply.status, 200, "{reply:?}");
    }

    for (watched, watcher) in watchers {
        let parts: &[_] = if watched.starts_with("prefix") {
            &[r#""cleared":["own/"]"#]
        } else {
            &[
                r#""expired":[{"key":"own/2","part":"value"}]"#,
                r#""put":{"key":"own/1""#,
                r#"{"delete"#,
                r#""write":{"key":"own/2""#,
            ]
        };
        let mut text = String::new();
        for line in watcher.lines().take(100) {
            text += &line.unwrap();
            assert!(!text.contains("secret"), "{text}");
            if text.contains(parts[0]) {
                break;
            }
        }
        for part in parts {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
