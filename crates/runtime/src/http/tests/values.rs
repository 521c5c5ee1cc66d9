//! Tests binary and raw values, expiry, and deletion by prefix over HTTP.

use super::common::{Cluster, open_to_all, send, wait_until};
use chinwag_service::store::Store;
use serde_json::json;

#[test]
fn raw_value_is_exact_and_never_html() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let url = format!("{}/kv/k", cluster.urls[0]);

    for (sent, value, served) in [
        ("text/html", &b"<script>alert(1)</script>"[..], "text/plain; charset=utf-8"),
        ("application/octet-stream", b"\xff\0<html>", "application/octet-stream"),
    ] {
        assert_eq!(send(&format!("PUT {url}"), &[("Content-Type", sent)], value).status, 200);
        let raw = send(&format!("GET {url}?raw=true"), &[("Accept", "text/html")], b"");

        assert_eq!(raw.bytes, value);
        let names = ["content-type", "x-content-type-options", "content-security-policy"];
        assert_eq!(
            names.map(|name| raw.header(name)),
            [served, "nosniff", "sandbox; default-src 'none'"]
        );
    }
    let json = cluster.ask(0, "GET kv/k", &[], "").body;
    assert_eq!(json, json!({ "values": [{ "bytes": "/wA8aHRtbD4=" }] }));
    assert_eq!(send(&format!("PUT {url}"), &[], b"\xff").status, 400);
}

#[test]
fn counter_has_no_raw_value() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    cluster.ask(0, "POST update", &[], r#"{"add":{"key":"k","amount":1}}"#);

    let statuses = ["k?raw=true", "k?raw=false", "k?raw=1", "none?raw=true"]
        .map(|path| cluster.ask(0, &format!("GET kv/{path}"), &[], "").status);

    assert_eq!(statuses, [406, 200, 400, 404]);
}

#[test]
fn value_expires_after_its_time_to_live() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let status = |what: &str| cluster.ask(0, what, &[], "").status;

    let written = ["long?ttl_ms=3600000", "short?ttl_ms=1", "k?ttl_ms=0", "k?ttl_ms=soon"]
        .map(|path| status(&format!("PUT kv/{path}")));

    assert_eq!(written, [200, 200, 422, 400]);
    wait_until("the value has expired", || status("GET kv/short") == 404);
    let long = cluster.ask(0, "POST query", &[], r#"{"read":["long"]}"#).body;
    assert_eq!(long["answer"]["items"][0]["ttl_ms"], "3600000");
}

#[test]
fn deletion_by_prefix_needs_a_prefix() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    for key in ["a/1", "a/2", "ab"] {
        cluster.ask(0, &format!("PUT kv/{key}"), &[], "");
    }

    let statuses = ["", "?prefix=", "?prefix=a&limit=1", "?prefix=a/"]
        .map(|selection| cluster.ask(0, &format!("DELETE kv{selection}"), &[], "").status);

    assert_eq!(statuses, [422, 422, 400, 200]);
    let rest = cluster.ask(0, "GET kv", &[], "").body;
    assert_eq!(rest, json!({ "entries": [["ab", [{ "text": "" }]]], "next": null }));
}

#[test]
fn write_replaces_all_values_unless_it_has_a_context() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let read = cluster.ask(0, "GET kv/k", &[], "");
    let old = [("Chinwag-Session", &*read.session)];
    let with_context = format!("kv/k?context={}", read.header("chinwag-context"));

    let counts =
        ["PUT kv/k", &format!("PUT {with_context}"), &format!("DELETE {with_context}"), "PUT kv/k"]
            .map(|what| {
                cluster.ask(0, what, &old, "");
                cluster.ask(0, "GET kv/k", &[], "").body["values"].as_array().unwrap().len()
            });

    assert_eq!(counts, [1, 2, 2, 1]);
}
