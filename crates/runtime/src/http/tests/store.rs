//! Tests the store's HTTP routes, and the API's description of all routes.

use super::common::{Cluster, open_to_all};
use crate::{client::blocking::Client, http::description};
use chinwag_node::{client::Route, protocol::ServiceVTable, wire::NotificationKind};
use chinwag_proto::causal::ReplicaId;
use chinwag_service::store::{Store, StoreOp};
use serde_json::{Value, json};
use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};

#[test]
fn keys_have_paths() {
    let cluster = Cluster::start::<Store>(2, &open_to_all());
    let mut session = String::new();
    let mut ask = |at, what: &str, body: &str| {
        let reply = cluster.ask(at, what, &[("Chinwag-Session", &session)], body);
        session = reply.session;
        (reply.status, reply.body)
    };
    let text = |text: &str| json!([{ "text": text }]);

    for key in ["a/door", "a/%C3%BC%2F%3F", "b"] {
        assert_eq!(ask(0, &format!("PUT kv/{key}"), "open").0, 200);
    }
    assert_eq!(ask(1, "GET kv/a/door", ""), (200, json!({ "values": text("open") })));
    let page = |key: &str, next| json!({ "entries": [[key, text("open")]], "next": next });
    assert_eq!(ask(0, "GET kv?prefix=a/&limit=1", "").1, page("a/door", Some("a/door")));
    assert_eq!(ask(0, "GET kv?prefix=a/&after=a/door", "").1, page("a/ü/?", None));
    assert_eq!(ask(0, "GET kv?limit=many", "").0, 400);

    assert_eq!(ask(0, "DELETE kv/a/door", "").0, 200);
    let (status, body) = ask(1, "GET kv/a/door", "");
    assert_eq!((status, &body["code"]), (404, &json!("no_value")));
}

#[test]
fn every_page_of_keys_says_whether_more_follow() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    for key in ["a", "b", "c"] {
        cluster.ask(0, &format!("PUT kv/{key}"), &[], &"v".repeat(20_000));
    }
    let next = |what: &str, body: &str| cluster.ask(0, what, &[], body).body.get("next").cloned();
    let query = |query: Value| next("POST query", &query.to_string());

    for name in ["entries", "scan"] {
        assert_eq!(query(json!({ name: {} })), Some(json!("b")), "{name}");
        assert_eq!(query(json!({ name: { "limit": 2 } })), Some(json!("b")), "{name}");
    }
    for name in ["keys", "entries", "scan"] {
        assert_eq!(query(json!({ name: { "limit": 1 } })), Some(json!("a")), "{name}");
        assert_eq!(
            query(json!({ name: { "after": "b", "limit": 1 } })),
            Some(Value::Null),
            "{name}"
        );
    }
    assert_eq!(query(json!({ "changes": "" })), Some(json!("b")));
    assert_eq!(query(json!({ "get": "a" })), None);
    assert_eq!(
        [next("GET kv", ""), next("GET kv?after=b", "")],
        [json!("b"), Value::Null].map(Some)
    );
}

/// The scenario of the clients compares its own lists with the description, so it notices a new kind of
/// notification or a new field of a page only if the description has it.
#[test]
fn description_has_all_notifications_and_fields_of_pages() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let ask = |what, body| cluster.ask(0, what, &[], body).body;
    let schemas = &ask("GET openapi.json", "")["components"]["schemas"];
    let resolve = |schema: &Value| match schema["$ref"].as_str() {
        Some(path) => schemas[path.rsplit('/').next().unwrap()].clone(),
        None => schema.clone(),
    };
    let names =
        |object: &Value| object.as_object().unwrap().keys().cloned().collect::<BTreeSet<_>>();

    let elements = resolve(&schemas["Elements"]["properties"]["elements"]);
    for (page, schema) in [
        (&ask("GET kv", ""), &schemas["Entries"]),
        (&ask("POST query", r#"{"scan":{}}"#), &schemas["Answered"]),
        (&ask("GET elements/a", "")["elements"], &elements),
    ] {
        assert_eq!(names(page), names(&schema["properties"]));
    }

    // The binary encoding numbers the kinds, so this finds a new one without a list.
    let decode = |number: u8| postcard::from_bytes::<NotificationKind>(&[number]).ok();
    let described = resolve(&schemas["Notification"]["properties"]["kind"]).to_string();
    for kind in (0..).map_while(decode) {
        assert!(described.contains(&json!(kind).to_string()), "{kind:?} in {described}");
    }
}

#[test]
fn elements_come_in_pages() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    for element in ["blue", "red"] {
        let insert = json!({ "insert": { "key": "a/tags", "element": element } });
        cluster.ask(0, "POST update", &[], &insert.to_string());
    }

    let [first, second, wrong] = ["limit=1", "after=set:blue", "after=blue"]
        .map(|selection| cluster.ask(0, &format!("GET elements/a/tags?{selection}"), &[], ""));

    let page = |element: &str, next: Option<&str>| {
        let values = json!([{ "set": [element] }]);
        json!({ "elements": { "values": values, "total": "2", "next": next, "ttls_ms": [] } })
    };
    assert_eq!([first.body, second.body], [page("blue", Some("set:blue")), page("red", None)]);
    assert_eq!(wrong.status, 400);
}

#[test]
fn replicas_report_whether_they_cover_a_session() {
    let cluster = Cluster::start::<Store>(2, &open_to_all());
    let session = cluster.ask(0, "PUT kv/door", &[], "open").session;
    let end = Instant::now() + Duration::from_secs(60);
    let both = json!([
        { "replica": 0, "answers": true, "has_session": true },
        { "replica": 1, "answers": true, "has_session": true },
    ]);
    let ask = || cluster.ask(0, "GET replicas", &[("Chinwag-Session", &session)], "").body;
    while ask() != json!({ "replicas": both }) {
        assert!(Instant::now() < end, "{}", ask());
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn every_described_path_and_method_has_a_handler() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let description = cluster.ask(0, "GET openapi.json", &[], "").body;
    let paths = description["paths"].as_object().unwrap();

    for (path, described) in paths {
        for method in ["get", "put", "post", "delete"] {
            let path = path.strip_prefix("/v1/").unwrap().replace("{key}", "door");
            let what = format!("{} {}/{path}", method.to_uppercase(), cluster.urls[0]);
            let reply = super::common::send(&what, &[], b"");

            assert_eq!(described.get(method).is_some(), reply.status != 405, "{what}");
            assert_ne!(reply.body["code"], "unknown_path", "{what}");
        }
    }
    let item = &description["components"]["schemas"]["service.Item"];
    assert_eq!(
        item["required"],
        json!(["key", "version", "values", "earlier_ttls_ms", "has_expiring_parts"])
    );
    let problem = &description["components"]["schemas"]["Problem"];
    let fields: Vec<_> =
        problem["required"].as_array().unwrap().iter().filter_map(Value::as_str).collect();
    let found = cluster.ask(0, "GET nothing", &[], "").body;
    assert!(fields.iter().all(|field| found.get(field).is_some()), "{found}");
}

#[test]
fn path_names_its_key_in_percent_encoding() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());

    let statuses = ["a%2Fb", "/c+d%20", "%ff", ""]
        .map(|key| cluster.ask(0, &format!("PUT kv/{key}"), &[], "1").status);
    let wrong_method = cluster.ask(0, "POST kv/a", &[], "");

    assert_eq!(statuses, [200, 200, 400, 404]);
    let keys = cluster.ask(0, "POST query", &[], r#"{"keys":{}}"#).body;
    assert_eq!(keys["answer"], json!({ "keys": ["/c+d ", "a/b"] }));
    assert_eq!((wrong_method.status, wrong_method.header("Allow")), (405, "DELETE,GET,HEAD,PUT"));
}

#[test]
fn schemas_of_all_bodies_come_from_the_types() {
    let written: Value = include_str!("../openapi.json").parse().unwrap();

    let api: Value = description::openapi(ServiceVTable::for_service::<Store>()).parse().unwrap();

    assert!(!written["paths"].to_string().contains(r#""properties""#));
    let schemas = &api["components"]["schemas"];
    for (name, texts) in written["components"]["schemas"].as_object().unwrap() {
        for (field, text) in texts["properties"].as_object().unwrap() {
            let description = &schemas[name]["properties"][field]["description"];
            assert_eq!(*text, json!({ "description": description }), "{name}.{field}");
        }
    }
    for reference in api.to_string().split("\"$ref\":\"#").skip(1) {
        let target = reference.split('"').next().unwrap();
        assert!(api.pointer(target).is_some(), "{target}");
    }
    let required = ["Problem", "Recorded", "Notification"].map(|name| &schemas[name]["required"]);
    let expected = json!([
        ["status", "code", "message", "may_take_effect"],
        ["id"],
        ["kind", "updates", "cursor"],
    ]);
    assert_eq!(json!(required), expected);
}

#[test]
fn value_can_have_a_megabyte() {
    let cluster = Cluster::start::<Store>(2, &open_to_all());
    let value = "v".repeat(1 << 20);

    let put = cluster.ask(0, "PUT kv/large", &[], &value);
    let too_large = cluster.ask(0, "PUT kv/large", &[], &"v".repeat(1_100_000));
    let get = cluster.ask(1, "GET kv/large", &[("Chinwag-Session", &put.session)], "");

    assert_eq!([put.status, too_large.status, get.status], [200, 413, 200]);
    assert!(get.body == json!({ "values": [{ "text": value }] }));
}

#[test]
fn replica_records_the_updates_of_its_own_api() {
    let cluster = Cluster::start::<Store>(3, &open_to_all());
    let config = &cluster.configs[0];
    let timeout = Duration::from_secs(60);
    let client = Client::<Store>::builder(config).timeout(timeout).connect().unwrap();
    for at in 0..3 {
        client.set_route(Route::Only(ReplicaId(at)));
        client.update(StoreOp::Delete("door".into())).unwrap();
        let token = client.token().to_string();

        let put = cluster.ask(at.into(), "PUT kv/door", &[("Chinwag-Session", &token)], "open");

        assert_eq!(put.status, 200);
        // Even if a retry went elsewhere, this replica got the first copy before this further update.
        let next = client.update(StoreOp::Delete("door".into())).unwrap();
        assert!(next.ts.get(ReplicaId(at)) >= 3, "rm{at}: {:?}", next.ts);
    }
}

#[test]
fn every_route_refuses_unknown_input() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let status =
        |what: &str, headers: &[(&str, &str)], body| cluster.ask(0, what, headers, body).status;

    for (what, body) in [
        ("PUT kv/a?", "1"),
        ("DELETE kv/a?", ""),
        ("GET kv/a?", ""),
        ("GET kv?", ""),
        ("GET replicas?", ""),
        ("GET openapi.json?", ""),
        ("GET watch?key=a&", ""),
        ("POST update?", r#"{"delete":"a"}"#),
        ("POST query?", r#"{"get":"a"}"#),
    ] {
        assert_eq!(status(&format!("{what}ttl=1"), &[], body), 400, "{what}");
        for name in ["If-Match", "Content-Range", "Chinwag-Fresh", "Chinwag-Sesion"] {
            assert_eq!(status(what, &[(name, "1")], body), 400, "{what} {name}");
        }
    }
    assert_eq!(status("DELETE kv/a", &[], "old"), 400);
    assert_eq!(status("GET kv?prefix=%ff", &[], ""), 400);
    assert_eq!(status("GET kv", &[("Chinwag-Fresh", "false"), ("Chinwag-Fresh", "true")], ""), 400);
    assert_eq!(status("PUT kv/a", &[("Content-Encoding", "gzip")], "1"), 415);
    assert_eq!(status("PUT kv/a", &[("Content-Type", "text/plain; charset=UTF-16")], "1"), 415);
    assert_eq!(status("GET kv/a", &[("Chinwag-Fresh", "True")], ""), 404);
}

#[test]
fn declined_update_advances_the_session() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let old = cluster.ask(0, "PUT kv/a", &[], "1").session;
    let lock = r#"{"compare_and_set":{"key":"lock","value":"held"}}"#;
    cluster.ask(0, "POST update", &[], lock);

    let declined = cluster.ask(0, "POST update", &[("Chinwag-Session", &old)], lock);

    // A token ends with its timestamp, after the time at which it was issued.
    let timestamp = |token: &str| token[token.len() - 6..].to_owned();
    let latest = cluster.ask(0, "GET kv/lock", &[], "").session;
    assert_eq!((declined.status, timestamp(&declined.session)), (409, timestamp(&latest)));
}
