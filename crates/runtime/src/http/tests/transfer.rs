//! Export and import: bad lines, large values, slow clients and revoked tokens.

use super::{
    common::{Cluster, begin, open_to_all, read_until, send, wait_until},
    credentials::{Files, bearer},
};
use crate::{
    client::{Client, ExportError},
    http::{Api, Settings},
};
use axum::{
    body::Body,
    extract::Request,
    http::{Version, request::Builder},
    response::Response,
};
use chinwag_node::{config::Config, protocol::ServiceTable};
use chinwag_services::Store;
use futures_util::{StreamExt, stream};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use serde_json::{Value, json};
use std::{io, sync::atomic::Ordering, thread, time::Duration};
use tokio::{runtime::Runtime, sync::oneshot};

pub fn line(key: &str, text: &str) -> String {
    format!("{}\n", json!({ "key": key, "values": [{ "text": text }] }))
}

fn export(cluster: &Cluster) -> String {
    let what = format!("GET {}/export", cluster.urls[0]);
    send(&what, &[("Authorization", &bearer("ann"))], b"").text().into()
}

/// An API without sockets, so that no buffer lies between a test and a body.
struct Mounted {
    api: Api,
    runtime: Runtime,
}

impl Mounted {
    fn new(config: &Config, settings: &Settings) -> Self {
        let api = Api::new(ServiceTable::of::<Store>(), config.clone(), settings, None).unwrap();
        Self { api, runtime: Runtime::new().unwrap() }
    }

    fn ask(&self, method: &str, path: &str, body: Body) -> Response {
        self.send(Request::builder().method(method).uri(path), body)
    }

    fn send(&self, request: Builder, body: Body) -> Response {
        let request = request.header("Authorization", bearer("ann")).body(body).unwrap();
        self.runtime.block_on(TowerToHyperService::new(self.api.router()).call(request)).unwrap()
    }

    /// Replaces all tokens, so that Ann can no longer read everything.
    fn change_rights(&self, files: &Files, token: (&str, &str)) {
        files.write(&[token]);
        files.settings.reload.store(true, Ordering::Relaxed);
        wait_until("the rights have changed", || {
            self.ask("GET", "/v1/kv", Body::empty()).status().is_client_error()
        });
    }

    /// Returns the first three parts of a body as JSON, and an error of the stream as null.
    fn parts(&self, response: Response) -> Vec<Value> {
        let parts = response.into_body().into_data_stream().take(3);
        let parts = parts
            .map(|part| part.map_or(Value::Null, |part| serde_json::from_slice(&part).unwrap()));
        self.runtime.block_on(parts.collect())
    }
}

#[test]
fn import_continues_after_a_bad_line() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let lines = ["a", "b", "c"].map(|key| line(key, "new"));
    let old = cluster.ask(0, "PUT kv/a", &[], "seen").session;
    cluster.ask(0, "PUT kv/a", &[], "unseen");
    let bad = [&*lines[0], &lines[1].replace("text", &"x".repeat(9_000)), &lines[2]].concat();

    let failed = cluster.ask(0, "POST import", &[("Chinwag-Session", &old)], &bad);
    let before = export(&cluster);
    let rest =
        cluster.ask(0, "POST import?from_line=2", &[], &lines.concat().replacen("new", "", 1));

    let fields = ["status", "code", "line", "may_take_effect"].map(|name| &failed.body[name]);
    assert_eq!(json!(fields), json!([400, "invalid_line", "2", true]));
    assert!(failed.bytes.len() < 1_000 && !failed.session.is_empty());
    assert_eq!(rest.body, json!({ "keys": "2" }));
    assert_eq!([before, export(&cluster)], [lines[0].clone(), lines.concat()]);
}

/// Four concurrent texts fill an answer, and each of their bytes has an escape.
#[test]
fn longest_line_of_an_export_can_be_imported() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let text = "\u{1}".repeat(1 << 20);
    let value = json!({ "text": text }).to_string();

    let longest = format!(r#"{{"key":"a","values":[{}]}}"#, [&*value; 4].join(","));
    let mut response = begin(&cluster.urls[0], "POST import", "", &longest);

    assert_eq!(read_until(&mut response, "{"), r#"{"keys":"1"}"#);
    let raw = super::common::send(&format!("GET {}/kv/a?raw=true", cluster.urls[0]), &[], b"");
    assert!(raw.text() == text);
}

#[test]
fn line_without_room_for_its_elements_is_not_parsed() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());

    let reply = cluster.ask(0, "POST import", &[], &"{".repeat(300_000));
    let skipped = cluster.ask(0, "POST import?from_line=2", &[], &"{".repeat(300_000));

    assert_eq!((reply.status, &reply.body["line"]), (503, &json!("1")));
    assert_eq!(skipped.status, 200);
}

#[test]
fn broken_upload_stores_only_its_complete_lines() {
    let files = Files::new(&[("ann", "")]);
    let cluster = Cluster::start::<Store>(1, &files.settings);
    let api = Mounted::new(&cluster.configs[0], &files.settings);
    let parts = [Ok(line("a", "") + line("b", "").trim()), Err(io::Error::other("reset"))];

    let response = api.ask("POST", "/v1/import", Body::from_stream(stream::iter(parts)));

    assert_eq!(api.parts(response)[0]["line"], "2");
    assert_eq!(export(&cluster), line("a", ""));
}

/// The export reads its second page only when the client wants it, and so after the revocation.
#[test]
fn export_of_a_revoked_token_ends_with_an_error() {
    let files = Files::new(&[("ann", "")]);
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let api = Mounted::new(&cluster.configs[0], &files.settings);
    cluster.ask(0, "POST import", &[], &(line("a", &"x".repeat(40_000)) + &line("b", "")));
    let response = api.ask("GET", "/v1/export", Body::empty());

    api.change_rights(&files, ("bob", ""));

    let parts = api.parts(response);
    assert_eq!(json!([parts[0]["key"], parts[1]["status"], parts[2]]), json!(["a", 401, null]));
}

#[test]
fn unread_exports_fill_only_the_share_of_their_client() {
    let files = Files::new(&[("ann", "")]);
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let api = Mounted::new(&cluster.configs[0], &files.settings);
    // Six megabytes in JSON.
    cluster.ask(0, "PUT kv/a", &[], &"\u{1}".repeat(1 << 20));
    let export = || api.ask("GET", "/v1/export", Body::empty());

    let unread: Vec<_> =
        (0..16).map(|_| export()).take_while(|response| response.status() == 200).collect();

    assert_eq!(unread.len(), 14);
    drop(unread);
    assert_eq!(export().status(), 200);
}

#[test]
fn revoked_token_cannot_keep_an_import_open() {
    let files = Files::new(&[("ann", "")]);
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let api = Mounted::new(&cluster.configs[0], &files.settings);
    let (begin, begun) = oneshot::channel();
    let (part, sent) = oneshot::channel::<&str>();
    let body = Body::from_stream(stream::once(async move {
        begin.send(()).unwrap();
        sent.await
    }));

    let status = thread::scope(|scope| {
        let import = scope.spawn(|| api.ask("POST", "/v1/import", body).status());
        begun.blocking_recv().unwrap();
        api.change_rights(&files, ("bob", ""));
        part.send("\n").unwrap();
        import.join().unwrap()
    });

    assert_eq!(status, 401);
}

#[test]
fn export_ends_when_its_token_loses_the_prefix() {
    let files = Files::new(&[("ann", "")]);
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let api = Mounted::new(&cluster.configs[0], &files.settings);
    cluster.ask(0, "POST import", &[], &(line("a", &"x".repeat(40_000)) + &line("b", "")));
    let response = api.ask("GET", "/v1/export", Body::empty());

    api.change_rights(&files, ("ann", "other"));

    assert_eq!(api.parts(response)[1]["status"], 403);
}

#[test]
fn export_needs_a_protocol_that_marks_its_end() {
    let files = Files::new(&[("ann", "")]);
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let api = Mounted::new(&cluster.configs[0], &files.settings);

    let statuses = [Version::HTTP_10, Version::HTTP_11].map(|version| {
        api.send(Request::builder().uri("/v1/export").version(version), Body::empty()).status()
    });

    assert_eq!(statuses, [400, 200]);
}

/// Each line fills an update.
#[test]
fn later_update_of_an_import_replaces_an_earlier_one() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    let lines = ["x", "y"].map(|letter| line("a", &letter.repeat(40_000)));
    // A session that has seen nothing would catch up before each update.
    cluster.ask(0, "PUT kv/a", &[], "old");

    cluster.ask(0, "POST import", &[], &lines.concat());

    assert!(export(&cluster) == lines[1]);
}

#[test]
fn export_names_a_key_with_too_many_values() {
    let cluster = Cluster::start::<Store>(1, &open_to_all());
    cluster.ask(0, "PUT kv/a", &[], "small");
    for digit in 0..5 {
        cluster.ask(0, "PUT kv/b?context=0", &[], &digit.to_string().repeat(999_999));
    }
    let mut client = Client::<Store>::builder(&cluster.configs[0])
        .timeout(Duration::from_secs(60))
        .connect()
        .unwrap();
    let files = Files::new(&[("ann", "")]);
    let mounted = Mounted::new(&cluster.configs[0], &files.settings);

    let error = client.export("", io::sink()).unwrap_err();
    let parts = mounted.parts(mounted.ask("GET", "/v1/export", Body::empty()));
    cluster.ask(0, "PUT kv/b", &[], "new");

    assert!(matches!(&error, ExportError::KeyTooLarge { key, .. } if key == "b"), "{error}");
    assert!(parts[1]["message"].as_str().unwrap().starts_with("key \"b\": "), "{parts:?}");
    assert_eq!(export(&cluster), line("a", "small") + &line("b", "new"));
}
