//! Tests updates, queries, sessions and idempotency keys over HTTP, with a user-defined service.

use super::{
    common::{Cluster, begin, open_to_all, read_until, wait_until},
    credentials::{Files, bearer},
};
use chinwag_proto::{
    causal::RequestId,
    service::{AppliedUpdate, Order, Service},
};
use chinwag_service::store::Store;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{Write, read_to_string},
    net::TcpStream,
};

/// Amounts by account and update.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Ledger(BTreeMap<u64, BTreeMap<RequestId, i64>>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Op {
    Enter { account: u64, amount: i64 },
}

/// An account whose entries the leader reduces to 10.
const LIMITED_ACCOUNT: u64 = 7;

impl Service for Ledger {
    const NAME: &'static str = "ledger";
    type Op = Op;
    type Query = u64;
    type Answer = BTreeMap<RequestId, i64>;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        let Op::Enter { account, amount } = update.op;
        self.0.entry(*account).or_default().insert(update.id, *amount);
    }

    fn order(Op::Enter { account, .. }: &Op) -> Order {
        if *account == LIMITED_ACCOUNT { Order::Forced } else { Order::Causal }
    }

    fn decide(&self, _: &[Op], &Op::Enter { account, amount }: &Op) -> Op {
        Op::Enter { account, amount: amount.min(10) }
    }

    fn may_set_deadline(_: &Op) -> bool {
        false
    }

    fn answer(&self, account: &u64) -> Self::Answer {
        self.0.get(account).cloned().unwrap_or_default()
    }
}

fn cluster(replicas: u16) -> Cluster {
    Cluster::start::<Ledger>(replicas, &open_to_all())
}

fn enter(amount: i64) -> String {
    json!({ "Enter": { "account": u64::MAX.to_string(), "amount": amount } }).to_string()
}

const ACCOUNT: &str = "\"18446744073709551615\"";

#[test]
fn session_reads_its_own_write_at_any_replica() {
    let cluster = cluster(3);
    let done = cluster.ask(0, "POST update", &[], &enter(i64::MIN));
    assert_eq!(done.status, 200, "{done:?}");
    let entries = json!({ done.body["id"].as_str().unwrap(): i64::MIN.to_string() });

    for at in [2, 1, 0] {
        let headers = [("Chinwag-Session", &*done.session)];
        let found = cluster.ask(at, "POST query", &headers, ACCOUNT);
        assert_eq!((found.status, found.body), (200, json!({ "answer": entries })));
    }
    let found = cluster.ask(1, "POST query", &[], ACCOUNT);
    assert_eq!(found.body, json!({ "answer": entries }), "without a session, the newest data");
}

/// A client that sends two requests at a time gets two tokens, and sends both.
#[test]
fn session_can_have_several_tokens() {
    let cluster = cluster(2);
    let [first, second] = [0, 1].map(|at| cluster.ask(at, "POST update", &[], &enter(1)));
    let both = format!("{}, {}", first.session, second.session);
    let found = cluster.ask(0, "POST query", &[("Chinwag-Session", &both)], ACCOUNT);
    assert_eq!(found.body["answer"].as_object().unwrap().len(), 2);
}

#[test]
fn browser_keeps_the_session_in_a_cookie() {
    let cluster = cluster(2);
    let [cookie] = &cluster.ask(0, "POST update", &[], &enter(1)).cookies[..] else { panic!() };
    let (pair, rules) = cookie.split_once("; ").unwrap();
    assert_eq!(rules, "Path=/; HttpOnly; SameSite=Strict");

    let foreign = format!("chinwag-other-1=cw00; {pair}");
    let found = cluster.ask(1, "POST query", &[("Cookie", &foreign)], ACCOUNT);
    assert_eq!(found.body["answer"].as_object().unwrap().len(), 1);
    let name = pair.split('=').next().unwrap();
    let [old, _] = &found.cookies[..] else { panic!("{found:?}") };
    assert!(old.starts_with(&format!("{name}=; Max-Age=0")), "{old}");
}

#[test]
fn false_cookie_ends_the_session() {
    let cluster = cluster(1);
    let token = cluster.ask(0, "POST update", &[], &enter(1)).session;
    let (head, count) = token.split_at(token.len() - 2);
    assert_eq!(count, "01");

    for value in ["damaged".into(), format!("{head}09")] {
        let cookie = format!("chinwag-other-1=cw00; chinwag-api-old={value}");
        let reply = cluster.ask(0, "POST update", &[("Cookie", &cookie)], &enter(1));

        assert_eq!((reply.status, &reply.body["code"]), (410, &json!("session_lost")));
        let [deleted] = &reply.cookies[..] else { panic!("{reply:?}") };
        assert!(deleted.starts_with("chinwag-api-old=; Max-Age=0"), "{deleted}");
    }
}

#[test]
fn update_with_the_same_key_is_applied_once() {
    let cluster = cluster(3);
    let session = cluster.ask(0, "POST query", &[], ACCOUNT).session;
    let send = |at, key: &str, amount| {
        cluster.ask(
            at,
            "POST update",
            &[("Idempotency-Key", key), ("Chinwag-Session", &session)],
            &enter(amount),
        )
    };
    let done = [0, 1, 2, 0].map(|at| send(at, "order 7", 5));
    assert!(done.iter().all(|again| again.body == done[0].body), "{done:?}");
    let numbered = [1, 2].map(|number| send(0, &format!("shop;n={number}"), 5));
    assert_ne!(numbered[0].body, numbered[1].body);

    let all = done.iter().chain(&numbered).map(|reply| &*reply.session);
    let sessions = all.collect::<Vec<_>>().join(",");
    let found = cluster.ask(1, "POST query", &[("Chinwag-Session", &sessions)], ACCOUNT);
    assert_eq!(found.body["answer"].as_object().unwrap().len(), 3, "{found:?}");

    for amount in [6, 7, 8, 9] {
        let refused = send(1, "order 7", amount);
        assert_eq!(
            (refused.status, &refused.body["code"]),
            (422, &json!("key_reused")),
            "{refused:?}"
        );
    }
}

#[test]
fn keyed_write_with_a_ttl_needs_a_new_token() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let mut watch = begin(&cluster.urls[0], "GET watch?key=hits", "", "");
    let event = read_until(&mut watch, "cursor");
    let (_, cursor) = event.split_once(r#""cursor":""#).unwrap();
    let op = json!({ "add": { "key": "hits", "amount": 1, "ttl_ms": 600_000 } }).to_string();
    let send = |token: &str| {
        cluster.ask(0, "POST update", &[("Idempotency-Key", "a"), ("Chinwag-Session", token)], &op)
    };

    let of_watch = send(cursor.split(['-', '"']).next().unwrap());
    let of_read = send(&cluster.ask(0, "GET kv/hits", &[], "").session);
    let renewed = send(&of_read.session);
    let of_write = send(&renewed.session);

    let statuses = [of_watch, of_read, renewed, of_write].map(|reply| reply.status);
    assert_eq!(statuses, [428, 428, 200, 428]);
}

/// With `session_required`, the client would change its token, although an earlier attempt may have used it.
#[test]
fn keyed_write_needs_a_token_with_its_context() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let old = cluster.ask(0, "GET session", &[], "").session;
    cluster.ask(0, "PUT kv/door", &[], "open");
    let read = cluster.ask(0, "GET kv/door", &[], "");
    let put = format!("PUT kv/door?context={}", read.header("chinwag-context"));

    let [refused, done] = [old, read.session].map(|token| {
        cluster.ask(0, &put, &[("Idempotency-Key", "k"), ("Chinwag-Session", &token)], "shut")
    });

    assert_eq!((refused.status, &refused.body["code"]), (503, &json!("dependency_unavailable")));
    assert_eq!(done.status, 200, "{done:?}");
}

/// Sends a checked put on a new connection. Returns the code of its error, or `None` after a success.
///
/// For the key `relayed`, it names another client address, as if a proxy had passed the request on.
fn checked_put(cluster: &Cluster, key: &str, token: &str, more_headers: &str) -> Option<String> {
    let mut stream = TcpStream::connect(cluster.urls[0].split('/').nth(2).unwrap()).unwrap();
    let (from, to) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
    let from = if key == "relayed" { to } else { from };
    let request = format!(
        "PUT /v1/kv/{key} HTTP/1.0\r\nHost: localhost\r\nIdempotency-Key: {key}\r\n\
         Chinwag-Session: {token}\r\nChinwag-Token-Age: 3\r\nChinwag-Checked: {from} {to}\r\n\
         {more_headers}Content-Length: 3\r\n\r\nnew"
    );
    stream.write_all(request.as_bytes()).unwrap();

    let response = read_to_string(stream).unwrap();
    let body: Value = serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap();
    body["code"].as_str().map(String::from)
}

#[test]
fn checked_put_is_recorded_only_if_it_is_safe() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let token = cluster.ask(0, "PUT kv/seen", &[], "old").session;
    cluster.ask(0, "PUT kv/unseen", &[], "old");

    for (key, header, code) in [
        ("seen", "", None),
        ("unseen", "", Some("token_outdated")),
        ("relayed", "", Some("indirect_connection")),
        ("b?ttl_ms=60000", "", Some("session_required")),
        ("c", "If-None-Match: *\r\n", Some("session_required")),
    ] {
        assert_eq!(checked_put(&cluster, key, &token, header).as_deref(), code, "{key}");
    }

    let entries = json!([["seen", [{ "text": "new" }]], ["unseen", [{ "text": "old" }]]]);
    assert_eq!(cluster.ask(0, "GET kv", &[], "").body["entries"], entries);
}

#[test]
fn checked_put_needs_the_right_to_read() {
    let files = Files::new(&[("writer", "readable")]);
    let cluster = Cluster::start::<Store>(1, &files.settings);
    let writer = bearer("writer");
    let put = |key| cluster.ask(0, &format!("PUT kv/{key}"), &[("Authorization", &writer)], "old");
    let token = put("first").session;
    put("present");
    put("readable");

    let header = format!("Authorization: {writer}\r\n");
    let codes = ["present", "absent", "readable"]
        .map(|key| checked_put(&cluster, key, &token, &header).unwrap_or_default());

    assert_eq!(codes, ["session_required", "session_required", "token_outdated"]);
}

/// On a slow machine, the wait for the context can end an attempt first, so the test repeats each write.
#[test]
fn write_with_a_context_gets_a_suitable_token() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let old = cluster.ask(0, "GET kv/door", &[], "").session;
    cluster.ask(0, "PUT kv/door", &[], "open");
    let read = cluster.ask(0, "GET kv/door", &[], "");
    let path = format!("door?context={}", read.header("chinwag-context"));
    let gets_token = |parameters: &str, token: (&str, &str)| {
        let headers = [("Idempotency-Key", "k"), token];
        let reply = cluster.ask(0, &format!("PUT kv/{path}{parameters}"), &headers, "shut");
        reply.body["code"] == "session_required"
    };

    let cookie = format!("chinwag-api-1={old}");
    wait_until("a write with a cookie gets a token", || gets_token("", ("Cookie", &cookie)));
    wait_until("a write with a TTL gets a token", || {
        gets_token("&ttl_ms=60000", ("Chinwag-Session", &old))
    });
    wait_until("a checked put gets a token", || {
        checked_put(&cluster, &path, &old, "").unwrap() == "session_required"
    });
}

#[test]
fn retry_of_a_checked_put_has_the_same_age() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let token = cluster.ask(0, "GET kv/door", &[], "").session;
    assert_eq!(checked_put(&cluster, "door", &token, ""), None);
    let retry = |more: &[(&str, &str)]| {
        let same = [("Idempotency-Key", "door"), ("Chinwag-Session", &token)];
        cluster.ask(0, "PUT kv/door", &[&same, more].concat(), "new").status
    };
    let age = ("Chinwag-Token-Age", "3");
    let other_connection = format!("127.0.0.1:9 {}", cluster.urls[0].split('/').nth(2).unwrap());

    assert_eq!(retry(&[age]), 200);
    assert_eq!(retry(&[("Chinwag-Token-Age", "4")]), 422);
    assert_eq!(retry(&[age, ("Chinwag-Checked", &other_connection)]), 428);
}

#[test]
fn reply_has_a_decision_that_differs_from_the_request() {
    let cluster = cluster(1);
    let op =
        |amount| json!({ "Enter": { "account": LIMITED_ACCOUNT.to_string(), "amount": amount } });

    let replies =
        ["5", "50"].map(|amount| cluster.ask(0, "POST update", &[], &op(amount).to_string()));

    let found = replies.map(|reply| (reply.status, reply.body.get("outcome").cloned()));
    assert_eq!(found, [(200, None), (200, Some(op("10")))]);
}

#[test]
fn only_an_ordered_update_has_a_position() {
    let cluster = cluster(1);
    let ordered = json!({ "Enter": { "account": LIMITED_ACCOUNT.to_string(), "amount": "1" } });
    let position = |op: String| {
        let reply = cluster.ask(0, "POST update", &[], &op);
        assert_eq!(reply.status, 200, "{reply:?}");
        Some(reply.body.get("position")?.as_str().unwrap().parse::<u64>().unwrap())
    };

    let [first, causal, second] =
        [ordered.to_string(), enter(1), ordered.to_string()].map(position);

    assert!(first.unwrap() < second.unwrap());
    assert_eq!(causal, None);
}

/// A service whose decision cannot be written as JSON, because the keys of its map are pairs.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Seats;

impl Service for Seats {
    const NAME: &'static str = "seats";
    type Op = BTreeMap<(u8, u8), u8>;
    type Query = u8;
    type Answer = u8;

    fn apply(&mut self, _: AppliedUpdate<'_, Self::Op>) {}

    fn order(_: &Self::Op) -> Order {
        Order::Forced
    }

    fn decide(&self, _: &[Self::Op], _: &Self::Op) -> Self::Op {
        BTreeMap::from([((0, 0), 1)])
    }

    fn answer(&self, _: &u8) -> u8 {
        0
    }
}

#[test]
fn update_succeeds_without_its_unwritable_outcome() {
    let cluster = Cluster::start::<Seats>(1, &open_to_all());

    let reply = cluster.ask(0, "POST update", &[], "{}");

    assert_eq!((reply.status, reply.body.get("outcome")), (200, None), "{reply:?}");
}

#[test]
fn description_lists_the_operations_of_the_service() {
    let api = cluster(1).ask(0, "GET openapi.json", &[], "").body;

    let listed = api["paths"]["/v1/update"]["post"]["description"].as_str().unwrap();

    assert!(listed.contains("operation.Enter.amount"), "{listed}");
    let enter = &api["components"]["schemas"]["service.Op"]["oneOf"][0]["properties"]["Enter"];
    assert_eq!(enter["required"], json!(["account", "amount"]));
    for reference in api.to_string().split("\"$ref\":\"#").skip(1) {
        let target = reference.split('"').next().unwrap();
        assert!(api.pointer(target).is_some(), "{target}");
    }
}

#[test]
fn key_needs_the_same_token_in_a_header() {
    let cluster = cluster(1);
    let send =
        |header| cluster.ask(0, "POST update", &[("Idempotency-Key", "k"), header], &enter(1));

    let bare = send(("Accept", "*/*"));
    let empty = send(("Chinwag-Session", ""));
    let cookie = send(("Cookie", &bare.cookies[0]));
    let done = send(("Chinwag-Session", &bare.session));
    let changed = send(("Chinwag-Session", &done.session));

    let statuses = [&bare, &empty, &cookie, &done, &changed].map(|reply| reply.status);
    assert_eq!(statuses, [428, 428, 428, 200, 422]);
    assert!(bare.body["message"].as_str().unwrap().contains(&bare.session));
    let found = cluster.ask(0, "POST query", &[], ACCOUNT);
    assert_eq!(found.body["answer"], json!({ done.body["id"].as_str().unwrap(): "1" }));
}

#[test]
fn mistake_in_a_request_is_named() {
    let cluster = cluster(1);
    let fails = |what: &str, headers: &[(&str, &str)], body: &str| {
        let reply = cluster.ask(0, what, headers, body);
        assert_eq!(reply.body["status"], json!(reply.status));
        assert_eq!(reply.body["may_take_effect"], json!(false));
        (reply.status, reply.body["code"].to_string(), reply.body["message"].to_string())
    };

    let (status, code, message) =
        fails("POST update", &[], r#"{"Enter":{"account":"x","amount":1}}"#);
    assert_eq!((status, &*code), (400, "\"invalid_request\""));
    assert!(message.contains("`Enter.account`: invalid value"), "{message}");
    assert_eq!(fails("POST query", &[("Chinwag-Session", "x")], "1").0, 400);
    assert_eq!(fails("POST updates", &[], "1").0, 404);
    assert_eq!(fails("GET update", &[], "").0, 405);
    assert_eq!(fails("GET kv/door", &[], "").1, "\"no_store\"");
    assert_eq!(fails("POST query", &[("Origin", "http://evil.example")], "1").0, 403);
}
