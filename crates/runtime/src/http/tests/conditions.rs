//! Tests conditional requests with `ETag`, `If-Match` and `If-None-Match`.

use super::common::{Cluster, open_to_all, send};
use chinwag_service::store::Store;
use serde_json::json;
use std::thread;

const OTHER: &str = "\"0123456789abcdef\"";

#[test]
fn tag_of_a_write_is_that_of_every_later_read() {
    let cluster = Cluster::start::<Store>(2, &open_to_all());
    let mut session = String::new();
    let mut tags = Vec::new();

    for (value, condition) in [("a", "If-None-Match"), ("b", "Accept"), ("a", "If-Match")] {
        let put =
            cluster.ask(0, "PUT kv/k", &[("Chinwag-Session", &session), (condition, "*")], value);
        session.clone_from(&put.session);
        let get = cluster.ask(1, "GET kv/k", &[("Chinwag-Session", &session)], "");

        assert_eq!(get.body, json!({ "values": [{ "text": value }] }));
        assert_eq!(get.header("etag"), put.header("etag"));
        tags.push(get.header("etag").to_owned());
    }

    assert_ne!(tags[0], tags[2], "the same text again");
}

#[test]
fn read_obeys_its_conditions() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let tag = cluster.ask(0, "PUT kv/k", &[], "a").header("etag").to_owned();
    let weak = format!("{OTHER}, W/{tag}");

    for (headers, status) in [
        (&[("If-None-Match", &*tag)][..], 304),
        (&[("If-None-Match", &weak)], 304),
        (&[("If-None-Match", OTHER), ("If-None-Match", &tag)], 304),
        (&[("If-None-Match", "*")], 304),
        (&[("If-None-Match", OTHER)], 200),
        (&[("If-Match", &tag)], 200),
        (&[("If-Match", "*")], 200),
        (&[("If-Match", &weak)], 412),
        (&[("If-Match", OTHER), ("If-None-Match", &tag)], 412),
    ] {
        for method in ["GET", "HEAD"] {
            let reply = send(&format!("{method} {}/kv/k", cluster.urls[0]), headers, b"");
            assert_eq!(
                (reply.status, reply.header("etag")),
                (status, &*tag),
                "{method} {headers:?}"
            );
            assert!(!reply.session.is_empty());
        }
    }
    assert_eq!(cluster.ask(0, "GET kv/none", &[("If-Match", "*")], "").status, 404);
}

#[test]
fn change_with_a_failed_condition_has_no_effect() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let old = cluster.ask(0, "PUT kv/k", &[], "old").header("etag").to_owned();
    let tag = cluster.ask(0, "PUT kv/k", &[], "new").header("etag").to_owned();
    let weak = format!("W/{tag}");

    for (key, headers) in [
        ("k", &[("If-Match", &*old)][..]),
        ("k", &[("If-Match", "\"no version\"")]),
        ("k", &[("If-Match", &weak)]),
        ("k", &[("If-None-Match", "*")]),
        ("k", &[("If-None-Match", &weak)]),
        ("k", &[("If-Match", &tag), ("If-None-Match", &tag)]),
        ("none", &[("If-Match", "*")]),
    ] {
        for method in ["PUT", "DELETE"] {
            let reply = cluster.ask(0, &format!("{method} kv/{key}"), headers, "");
            let found = (reply.status, &reply.body["code"], reply.header("etag"));
            assert_eq!(found, (412, &json!("precondition_failed"), ""), "{method} {headers:?}");
            assert!(!reply.session.is_empty());
        }
    }

    let all = cluster.ask(0, "GET kv", &[], "").body;
    assert_eq!(all, json!({ "entries": [["k", [{ "text": "new" }]]], "next": null }));
    let both = format!("{old}, {tag}");
    assert_eq!(cluster.ask(0, "DELETE kv/k", &[("If-Match", &both)], "").status, 200);
    assert_eq!(cluster.ask(0, "GET kv/k", &[], "").status, 404);
    assert_eq!(cluster.ask(0, "PUT kv/k", &[("If-None-Match", &tag)], "").status, 200);
}

#[test]
fn one_of_several_writers_with_the_same_tag_wins() {
    let cluster = Cluster::start::<Store>(3, &open_to_all());
    let first = cluster.ask(0, "PUT kv/k", &[], "first");
    let headers = [("If-Match", first.header("etag")), ("Chinwag-Session", &first.session)];

    let mut statuses = thread::scope(|scope| {
        let put = |at| cluster.ask(at, "PUT kv/k", &headers, "second").status;
        [0, 1, 2].map(|at| scope.spawn(move || put(at))).map(|writer| writer.join().unwrap())
    });

    statuses.sort_unstable();
    assert_eq!(statuses, [200, 412, 412]);
}

#[test]
fn retried_conditional_write_gets_its_first_result() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let session = cluster.ask(0, "GET session", &[], "").session;
    let headers = [("If-None-Match", "*"), ("Idempotency-Key", "k"), ("Chinwag-Session", &session)];

    let [first, again] = [(); 2].map(|()| cluster.ask(0, "PUT kv/lock", &headers, "ann"));

    assert_eq!([first.status, again.status], [200, 200]);
    assert_eq!(again.header("etag"), first.header("etag"));
}
