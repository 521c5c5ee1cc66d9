//! Tests the requests that a member answers at once: `/v1/queries`, and the first try of ordinary calls.

use super::common::{Cluster, open_to_all, read_until, send, wait_until};
use crate::{
    http::Settings,
    net::SystemClock,
    telemetry::{Metrics, pages::Pages},
};
use chinwag_proto::service::{AppliedUpdate, Service};
use chinwag_service::store::Store;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

/// Returns the answers of each session, once the first one has got any. A busy member may give none.
fn answers(cluster: &Cluster, headers: &[(&str, &str)], sessions: &Value) -> Value {
    let mut body = Value::Null;
    wait_until("the member answers at once", || {
        let reply = cluster.ask(0, "POST queries", headers, &sessions.to_string());
        assert_eq!(reply.status, 200, "{reply:?}");
        body = reply.body;
        !body[0].is_null()
    });
    body.as_array().unwrap().iter().map(|session| session[2].clone()).collect()
}

fn text(value: &str) -> Value {
    json!({ "value": { "text": value } })
}

#[test]
fn first_try_has_the_results_of_an_ordinary_call() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let [old, new] = ["1", "2"].map(|value| cluster.ask(0, "PUT kv/a", &[], value).session);
    let sessions = json!([[format!("{old}, {new}"), [{ "get": "a" }]]]).to_string();

    let mut found = Value::Null;
    wait_until("the member answers at once", || {
        found = cluster.ask(0, "POST queries", &[], &sessions).body[0].take();
        !found.is_null()
    });

    let ordinary = cluster.ask(0, "POST query", &[], r#"{"get":"a"}"#).body;
    assert_eq!(ordinary, json!({ "answer": found[2][0], "context": found[1] }));
    let headers = [("Chinwag-Session", found[0].as_str().unwrap()), ("Idempotency-Key", "k")];
    assert_eq!(cluster.ask(0, "PUT kv/a", &headers, "3").status, 200, "the token has a time");
}

#[test]
fn session_without_an_answer_affects_no_other() {
    // The second member writes while the first one is down, and then stops.
    let mut cluster = Cluster::start::<Store>(2, &open_to_all());
    let own = cluster.ask(0, "PUT kv/a", &[], "1").session;
    assert_eq!(cluster.ask(1, "PUT kv/b", &[("Chinwag-Session", &own)], "1").status, 200);
    cluster.stop(0);
    drop(cluster.reopen::<Store>(0));
    let ahead = cluster.ask(1, "PUT kv/a", &[("Chinwag-Session", &own)], "2").session;
    cluster.stop(1);
    drop(cluster.reopen::<Store>(1));
    cluster.restart_with_api::<Store>(0, &open_to_all());
    let foreign = Cluster::start::<Store>(2, &open_to_all()).ask(0, "PUT kv/a", &[], "3").session;
    let forged = format!("{}00", &ahead[..ahead.len() - 2]);
    let both = format!("{own},{ahead}");

    let tokens = [&own, &ahead, &both, &foreign, &forged, "x", "", &own];
    let found = answers(&cluster, &[], &tokens.map(|own| json!([own, [{ "get": "a" }]])).into());

    assert_eq!(found, json!([[text("1")], null, null, null, null, null, null, [text("1")]]));
}

#[test]
fn query_without_an_answer_affects_no_other() {
    let tokens = tempfile::NamedTempFile::new().unwrap();
    let shop = "{ name = 'shop', token = '0123456789abcdef', read = ['own/'], write = [''] }";
    std::fs::write(&tokens, format!("tokens = [{shop}]")).unwrap();
    let settings = Settings { tokens: Some(tokens.path().into()), ..open_to_all() };
    let cluster = Cluster::start::<Store>(1, &settings);
    let shop = [("Authorization", "Bearer 0123456789abcdef")];
    cluster.ask(0, "PUT kv/secret", &shop, "1");
    let token = cluster.ask(0, "PUT kv/own/a", &shop, "2").session;

    for query in [
        json!({ "get": "secret" }),
        json!({ "read": ["own/a", "secret"] }),
        json!({ "keys": { "prefix": "own/" } }),
        json!({ "gte": "own/a" }),
        json!(null),
    ] {
        let sessions = json!([[token, [query, { "get": "own/a" }]], [token, [query]]]);

        assert_eq!(
            answers(&cluster, &shop, &sessions),
            json!([[null, text("2")], null]),
            "{query}"
        );
    }
}

#[test]
fn request_and_its_answers_are_limited() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let token = cluster.ask(0, "PUT kv/a", &[], &"v".repeat(600_000)).session;
    let gets = |count| json!([[token, vec![json!({ "get": "a" }); count]]]);

    let found = answers(&cluster, &[], &gets(3));
    let [long, malformed] = [gets(6_000), json!([token])]
        .map(|body| cluster.ask(0, "POST queries", &[], &body.to_string()).status);

    assert_eq!([0, 1, 2].map(|index| found[0][index].is_null()), [false, false, true]);
    assert_eq!([long, malformed], [413, 400]);
}

#[test]
fn gateway_has_no_first_tries() {
    let mut cluster = Cluster::start::<Store>(1, &open_to_all());
    let gateway = cluster.add_gateway::<Store>(&open_to_all());

    assert_eq!(cluster.ask(gateway, "POST queries", &[], "[]").status, 404);
}

#[test]
fn ordinary_reads_with_a_token_are_answered_at_once() {
    let metrics = Metrics::default();
    let clock = SystemClock::default();
    let pages = Pages { metrics: metrics.clone(), health: Arc::default(), clock };
    let cluster = Cluster::start::<Store>(1, &Settings { pages: Some(pages), ..open_to_all() });
    let put = cluster.ask(0, "PUT kv/a", &[], "1");
    let is_at_once = |what, headers: &[(&str, &str)], body| {
        let count = || {
            let page = metrics.api.text();
            let line = page.lines().find(|line| line.starts_with("chinwag_api_first_try_answers"));
            line.unwrap().to_owned()
        };
        let before = count();
        let reply = cluster.ask(0, what, headers, body);
        assert!(reply.text().contains(r#"{"text":"1"}"#) && !reply.session.is_empty(), "{reply:?}");
        count() != before
    };

    let session = ("Chinwag-Session", &*put.session);
    let burst = format!("chinwag-api-burst={}", put.session);
    for (what, body) in [("GET kv/a", ""), ("GET kv", ""), ("POST query", r#"{"get":"a"}"#)] {
        wait_until(what, || is_at_once(what, &[session], body));
        wait_until(what, || is_at_once(what, &[("Cookie", &put.cookies[0])], body));
        assert!(!is_at_once(what, &[], body), "{what} must catch up");
        assert!(!is_at_once(what, &[("Cookie", &burst)], body), "{what} may lack a token");
        assert!(!is_at_once(what, &[session, ("Chinwag-Fresh", "true")], body), "{what}");
    }
}

/// A service whose queries misbehave.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Moody;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
enum Mood {
    Good,
    Panics,
    HasNoJson,
    Slow,
    /// Waits for [`DISK`], as a read of a hanging disk would.
    Hangs,
}

static DISK: Mutex<()> = Mutex::new(());
static HANGS_IN_API: AtomicBool = AtomicBool::new(false);

impl Service for Moody {
    type Op = u8;
    type Query = Mood;
    type Answer = BTreeMap<(u8, u8), u8>;

    fn apply(&mut self, _: AppliedUpdate<'_, u8>) {}

    fn answer(&self, mood: &Mood) -> Self::Answer {
        match mood {
            Mood::Good => {}
            Mood::Panics => panic!("as requested"),
            Mood::HasNoJson => return BTreeMap::from([((0, 0), 0)]),
            Mood::Slow => thread::sleep(Duration::from_millis(30)),
            Mood::Hangs if thread::current().name() == Some("api") => {
                HANGS_IN_API.store(true, Ordering::Relaxed);
                drop(DISK.lock());
            }
            Mood::Hangs => {}
        }
        BTreeMap::new()
    }
}

fn moody_cluster() -> (Cluster, String) {
    let cluster = Cluster::start::<Moody>(1, &open_to_all());
    let token = cluster.ask(0, "POST update", &[], "1").session;
    (cluster, token)
}

#[test]
fn failing_query_gets_its_error_from_the_ordinary_call() {
    let (cluster, token) = moody_cluster();

    for (mood, code) in [("Panics", "service_failed"), ("HasNoJson", "no_json")] {
        let found = answers(&cluster, &[], &json!([[token, [mood, "Good"]]]));
        let ordinary =
            cluster.ask(0, "POST query", &[("Chinwag-Session", &token)], &json!(mood).to_string());

        assert_eq!((found, &ordinary.body["code"]), (json!([[null, {}]]), &json!(code)));
    }
}

#[test]
fn slow_queries_end_their_request_and_starve_no_update() {
    let (cluster, token) = moody_cluster();
    let slow = json!([[token, vec!["Slow"; 100]]]);
    let is_done = AtomicBool::new(false);

    let found = answers(&cluster, &[], &slow);
    let statuses = thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                while !is_done.load(Ordering::Relaxed) {
                    cluster.ask(0, "POST queries", &[], &slow.to_string());
                }
            });
        }
        let statuses = [(); 3].map(|()| cluster.ask(0, "POST update", &[], "1").status);
        is_done.store(true, Ordering::Relaxed);
        statuses
    });

    assert_eq!((&found[0][0], &found[0][3]), (&json!({}), &Value::Null));
    assert_eq!(statuses, [200; 3]);
}

/// Posts to `/v1/queries` after a ping, so that the request wakes the very thread that polls the sockets.
fn begin_on_idle_connection(url: &str, body: &str) -> BufReader<TcpStream> {
    let stream = TcpStream::connect(url.split('/').nth(2).unwrap()).unwrap();
    let mut connection = BufReader::new(stream);
    let host = "HTTP/1.1\r\nHost: localhost\r\n";

    connection.get_mut().write_all(format!("HEAD / {host}\r\n").as_bytes()).unwrap();
    connection.by_ref().lines().find(|line| line.as_ref().unwrap().is_empty());
    // The other threads go to sleep during a further round trip.
    send(&format!("HEAD {url}/openapi.json"), &[], b"");

    let request = format!("POST /v1/queries {host}Content-Length: {}\r\n\r\n{body}", body.len());
    connection.get_mut().write_all(request.as_bytes()).unwrap();
    connection
}

#[test]
fn hanging_query_blocks_only_its_own_thread() {
    let (cluster, token) = moody_cluster();
    let url = &cluster.urls[0];
    let hangs = json!([[token, ["Hangs"]]]).to_string();
    let disk = DISK.lock().unwrap();
    let mut requests = Vec::new();
    wait_until("a query hangs", || {
        HANGS_IN_API.load(Ordering::Relaxed) || {
            requests.push(begin_on_idle_connection(url, &hangs));
            false
        }
    });

    let others = [(); 3].map(|()| cluster.ask(0, "POST queries", &[], &hangs).body);
    let ping = send(&format!("HEAD {url}/openapi.json"), &[], b"");
    drop(disk);

    assert_eq!((json!(others), ping.status), (json!([[null], [null], [null]]), 200));
    for mut request in requests {
        assert_eq!(read_until(&mut request, "HTTP"), "HTTP/1.1 200 OK");
    }
    assert_eq!(cluster.ask(0, "POST update", &[], "1").status, 200);
}
