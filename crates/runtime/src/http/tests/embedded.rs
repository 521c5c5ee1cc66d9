//! Tests the HTTP servers of a [`Server`], and its routers when they are mounted in another program's server.

use super::common::{begin, read_until, send, wait_until};
use crate::{disk::replace_file, net::free_addresses, server::Server};
use axum::{
    Router,
    body::{Body, to_bytes},
    extract::ConnectInfo,
    http::Request,
};
use chinwag_service::store::Store;
use std::{
    fs,
    net::{SocketAddr, TcpListener},
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};
use tempfile::TempDir;
use tower::ServiceExt;

const TOKEN: &str = "0123456789abcdef";

fn create(settings: &str) -> (Server<Store>, TempDir) {
    let directory = tempfile::tempdir().unwrap();
    write_token(&directory, TOKEN);
    let path = directory.path().join("rm0.toml");
    let at = free_addresses(1).unwrap()[0];
    let cluster = format!("cluster = 'c'\nservice = 'kv'\nreplicas = ['{at}']");
    fs::write(&path, format!("{cluster}\n[replica]\nid = 0\ndata_dir = 'd'\n{settings}")).unwrap();
    (Server::create(&path).unwrap(), directory)
}

fn write_token(directory: &TempDir, token: &str) {
    let text = format!("tokens = [{{ name = 'a', token = '{token}', read = [''], write = [''] }}]");
    replace_file(&directory.path().join("tokens"), text.as_bytes()).unwrap();
}

/// Runs the replica during a test of its routers, which are mounted below a path with a parameter.
fn with_routers(
    mut server: Server<Store>,
    test: impl FnOnce(&dyn Fn(&str, Option<&str>, &str) -> (u16, String)),
) {
    let app = Router::new()
        .nest("/{tenant}", server.api_router().unwrap())
        .merge(server.monitoring_router());
    let stop = server.stop_flag();
    let running = thread::spawn(|| server.run());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();

    test(&|what, from, token| {
        let (method, path) = what.split_once(' ').unwrap();
        let mut request = Request::builder().method(method).uri(path).header("Host", "localhost");
        if !token.is_empty() {
            request = request.header("Authorization", format!("Bearer {token}"));
        }
        if let Some(from) = from {
            request = request.extension(ConnectInfo::<SocketAddr>(from.parse().unwrap()));
        }
        let body = if method == "PUT" { "open" } else { "" };

        runtime.block_on(async {
            let request = request.body(Body::from(body)).unwrap();
            let response = app.clone().oneshot(request).await.unwrap();
            let status = response.status().as_u16();
            let body = to_bytes(response.into_body(), 1 << 20).await.unwrap();
            (status, String::from_utf8(body.into()).unwrap())
        })
    });

    stop.store(true, Ordering::Relaxed);
    running.join().unwrap().unwrap();
}

#[test]
fn server_serves_the_api_until_it_stops() {
    let ports = free_addresses(2).unwrap();
    let (server, _directory) =
        create(&format!("api = '{}'\nhttp_listen = '{}'", ports[0], ports[1]));
    let stop = server.stop_flag();
    let running = thread::spawn(|| server.run());

    let mut response = begin(&format!("http://{}/v1", ports[0]), "PUT kv/door", "", "open");
    assert_eq!(read_until(&mut response, "HTTP/1.1"), "HTTP/1.1 200 OK");
    let page = |at: usize, path| send(&format!("GET http://{}/{path}", ports[at]), &[], b"");
    wait_until("the replica is ready", || page(0, "readyz").text() == "ready\n");
    assert!(page(1, "metrics").text().contains(r#"chinwag_api_requests_total{method="PUT""#));

    stop.store(true, Ordering::Relaxed);
    running.join().unwrap().unwrap();
    for port in ports {
        TcpListener::bind(port).expect("the port is free again");
    }
}

#[test]
fn session_whose_task_has_ended_is_not_reused() {
    let (mut server, _directory) = create("api_tokens = 'tokens'");
    let app = server.api_router().unwrap();
    let stop = server.stop_flag();
    let running = thread::spawn(|| server.run());

    // The task of a pooled session ends with the runtime of its first request.
    let statuses = [(); 2].map(|()| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let request = Request::put("/v1/kv/door")
            .header("Host", "localhost")
            .header("Authorization", format!("Bearer {TOKEN}"));
        let response = app.clone().oneshot(request.body(Body::from("open")).unwrap());
        runtime.block_on(response).unwrap().status().as_u16()
    });

    assert_eq!(statuses, [200, 200]);
    stop.store(true, Ordering::Relaxed);
    running.join().unwrap().unwrap();
}

#[test]
fn mounted_routers_serve_below_any_path() {
    let (server, _directory) = create("api_tokens = 'tokens'");

    with_routers(server, |ask| {
        assert_eq!(ask("PUT /shop/v1/kv/door", None, "").0, 401);
        assert_eq!(ask("PUT /shop/v1/kv/door", None, TOKEN).0, 200);
        assert!(ask("GET /shop/v1/kv/door", None, TOKEN).1.contains("open"));
        assert_eq!(ask("GET /shop/v1/kv/door?typo=1", None, TOKEN).0, 400);
        assert!(ask("GET /metrics", None, "").1.contains("chinwag_"));
    });
}

#[test]
fn router_without_tokens_serves_only_this_machine() {
    let (server, _directory) = create("");

    with_routers(server, |ask| {
        assert_eq!(ask("PUT /a/v1/kv/door", Some("127.0.0.1:9"), "").0, 200);
        assert_eq!(ask("PUT /a/v1/kv/door", Some("192.0.2.1:9"), "").0, 403);
        let (status, text) = ask("PUT /a/v1/kv/door", None, "");
        assert!(status == 403 && text.contains("connect_info"), "{status} {text}");
    });
}

#[test]
fn reload_flag_reaches_a_mounted_router() {
    let (server, directory) = create("api_tokens = 'tokens'");
    write_token(&directory, "fedcba9876543210");
    let reload = server.reload_flag();

    with_routers(server, |ask| {
        write_token(&directory, TOKEN);
        assert_eq!(ask("GET /a/v1/openapi.json", None, TOKEN).0, 401);
        reload.store(true, Ordering::Relaxed);
        let deadline = Instant::now() + Duration::from_secs(60);
        while ask("GET /a/v1/openapi.json", None, TOKEN).0 != 200 {
            assert!(Instant::now() < deadline, "the tokens were not read again");
            thread::yield_now();
        }
    });
}
