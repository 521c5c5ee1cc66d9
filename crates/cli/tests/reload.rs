//! Tests that SIGHUP reloads the key ring in every process that serves the HTTP API, and that `doctor` and
//! the metrics report a failed reload.

use crate::{
    common::processes::{Cluster, Process, TIMEOUT, chinwag, wait_until},
    wrong_value::page,
};
use chinwag_node::transport::KeyRole;
use chinwag_runtime::{disk::replace_file, tls::KeyRing};
use chinwag_service::store::Store;
use rustix::process::Signal;
use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    path::Path,
    process::Stdio,
};
use tempfile::NamedTempFile;

/// A process that serves the API, with its log.
struct Server {
    process: Process,
    log: NamedTempFile,
}

impl Server {
    fn start(directory: &Path, words: &[&str]) -> Self {
        Self::start_until(directory, words, "/v1")
    }

    fn start_until(directory: &Path, words: &[&str], announcement: &str) -> Self {
        let log = NamedTempFile::new().unwrap();
        let mut command = chinwag();
        command
            .args(words)
            .env("RUST_LOG", "info")
            .current_dir(directory)
            .stdout(Stdio::null())
            .stderr(log.reopen().unwrap());
        let server = Self { process: Process::spawn(&mut command), log };
        server.logged(announcement);
        server
    }

    /// Waits for a text in the log, and returns the rest of the log.
    fn logged(&self, text: &str) -> String {
        let rest = || Some(fs::read_to_string(&self.log).ok()?.split_once(text)?.1.to_owned());
        wait_until(text, || rest().is_some());
        rest().unwrap()
    }

    fn reload(&self, outcome: &str) {
        self.process.signal(Signal::HUP);
        self.logged(outcome);
    }

    fn can_write(&self) -> bool {
        self.succeeds("API is at http://", "PUT /v1/kv/a")
    }

    /// Sends a request to the address that follows `announcement` in the log.
    fn succeeds(&self, announcement: &str, request: &str) -> bool {
        let url = self.logged(announcement);
        let mut stream = TcpStream::connect(url.split('/').next().unwrap()).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        let mut status = [0; 12];
        stream.read_exact(&mut status).is_ok() && status.ends_with(b"200")
    }
}

#[test]
fn cluster_and_gateway_keep_the_last_valid_keys() {
    let directory = tempfile::tempdir().unwrap();
    let cluster = Server::start(directory.path(), &["cluster", "--replicas", "1", "--api"]);
    let gateway = || Server::start(directory.path(), &["gateway", "--listen", "127.0.0.1:0"]);
    let servers = [cluster, gateway(), gateway()];
    // The second gateway opens its first session while the file is faulty.
    assert!(servers[..2].iter().all(Server::can_write));
    let path = directory.path().join("chinwag-cluster/keys.pem");
    let mut ring = KeyRing::generate().unwrap();

    let named = ring.issue("gateway", KeyRole::Client).unwrap();
    ring.write(&path).unwrap();
    servers[0].reload("has read its credentials");
    servers[0].logged("read the key ring again");
    named.write(&path).unwrap();
    for gateway in &servers[1..] {
        gateway.reload("has read its credentials");
    }
    fs::write(&path, "damaged").unwrap();
    for server in &servers {
        server.reload("keeps its old key ring");
    }

    assert_eq!(servers.each_ref().map(Server::can_write), [true; 3]);
    assert!(!servers.iter().any(|server| server.succeeds("API is at http://", "GET /readyz")));
    wait_until("the health page has failed", || {
        !servers[0].succeeds("pages are at http://", "GET /readyz")
    });
}

#[test]
fn doctor_fails_until_a_broken_file_is_repaired() {
    let mut cluster = Cluster::on_free_ports::<Store>(2).with_keys();
    let api = cluster.config.replicas.pop();
    let tokens = cluster.file("tokens.toml");
    replace_file(&tokens, b"tokens = []").unwrap();
    let cluster = cluster.launch::<Store>(|replica| {
        replica.api = api.clone();
        replica.api_tokens = Some(tokens.clone());
    });
    let own_ring = cluster.file("operator-ring");
    fs::copy(cluster.file("ring"), &own_ring).unwrap();
    let doctor_says = |code, text| {
        let output = cluster.call(&["doctor", "--keys", own_ring.to_str().unwrap()]);
        output.status.code() == Some(code) && String::from_utf8_lossy(&output.stdout).contains(text)
    };

    for (path, cause) in
        [(tokens, "rm0: the token file"), (cluster.file("ring"), "rm0: the key ring")]
    {
        let intact = fs::read(&path).unwrap();
        fs::write(&path, "damaged").unwrap();
        cluster.process(0).signal(Signal::HUP);
        wait_until(cause, || doctor_says(1, cause));

        fs::write(&path, intact).unwrap();
        cluster.process(0).signal(Signal::HUP);
        wait_until("the problem has ended", || doctor_says(0, "rm0 is healthy"));
    }
}

#[test]
fn metric_shows_a_broken_key_ring_with_and_without_an_api() {
    let directory = tempfile::tempdir().unwrap();
    let cluster =
        Server::start_until(directory.path(), &["cluster", "--replicas", "1"], "pages are at");
    let gateway = Server::start(
        directory.path(),
        &["gateway", "--listen", "127.0.0.1:0", "--http", "127.0.0.1:0"],
    );
    let path = directory.path().join("chinwag-cluster/keys.pem");
    let intact = fs::read(&path).unwrap();

    for (content, value) in [(&b"damaged"[..], 1), (&intact, 0)] {
        fs::write(&path, content).unwrap();
        let line = format!("chinwag_reload_failed{{file=\"key_ring\"}} {value}");
        for (server, announcement) in
            [(&cluster, "pages are at http://"), (&gateway, "metrics are at http://")]
        {
            let at = server.logged(announcement).split('/').next().unwrap().parse().unwrap();
            server.process.signal(Signal::HUP);
            wait_until(&line, || page(at, "/metrics").contains(&line));
        }
    }
}
