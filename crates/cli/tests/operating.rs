//! Tests real processes from an operator's point of view: logs, monitoring pages, signals and closed pipes.

use crate::common::{
    metrics_text,
    processes::{Cluster, Process, TIMEOUT, chinwag, program, wait_until},
};
use chinwag_cli::Syntax;
use chinwag_node::client::Route;
use chinwag_proto::causal::ReplicaId;
use chinwag_runtime::net;
use chinwag_service::store::Store;
use rustix::process::Signal;
use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::{fs::PermissionsExt, net::UnixDatagram},
    path::PathBuf,
    process::{Command, Stdio},
    thread,
    time::{Duration, Instant},
};

/// The timeout for a replica under load to end after SIGTERM. It needs 50 ms until it checks the signal,
/// and one sync. The rest is for a machine under load.
const STOPS_WITHIN: Duration = Duration::from_secs(5);

/// Three replicas that serve their pages and write their logs to files.
struct Site {
    cluster: Cluster,
    http: Vec<SocketAddr>,
}

impl Site {
    /// Writes the files without starting the replicas.
    fn new() -> Self {
        let http = net::free_addresses(3).unwrap();
        let cluster = Cluster::on_free_ports::<Store>(3);
        cluster.configure(|replica| {
            replica.http_listen = Some(http[usize::from(replica.id)].to_string());
        });
        cluster.create::<Store>();
        Self { cluster, http }
    }

    /// Starts all replicas, and waits until they are ready.
    fn ready(mut self) -> Self {
        for id in 0..3 {
            self.start(id, |_| {});
        }
        for id in 0..3 {
            self.wait_for_page(id, "/readyz", "200");
        }
        self
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.file(name)
    }

    fn start(&mut self, id: u16, adjust: impl FnOnce(&mut Command)) {
        let log = fs::File::create(self.path(&format!("rm{id}.log"))).unwrap();
        self.cluster.run_with(id, |command| adjust(command.stderr(log)));
    }

    fn page(&self, id: usize, path: &str) -> Option<(String, String)> {
        let mut stream = TcpStream::connect(self.http[id]).ok()?;
        stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.to_string(), body.to_string()))
    }

    fn wait_for_page(&self, id: usize, path: &str, code: &str) {
        wait_until(path, || self.page(id, path).is_some_and(|(found, _)| found == code));
    }
}

#[test]
fn replica_becomes_ready_logs_no_payload_and_stops_promptly() {
    let mut site = Site::new();
    let supervisor = UnixDatagram::bind(site.path("notify")).unwrap();
    supervisor.set_read_timeout(Some(TIMEOUT)).unwrap();
    let notify = site.path("notify");
    site.start(0, |command| {
        command.env("NOTIFY_SOCKET", notify).args(["--log", "trace", "--log-format", "json"]);
    });
    let mut told = String::new();
    let mut wait_for = |word: &str| {
        while !told.contains(word) {
            let mut buffer = [0; 1_000];
            let length = supervisor.recv(&mut buffer).expect(word);
            told += &String::from_utf8_lossy(&buffer[..length]);
        }
    };
    wait_for("READY=1");
    site.wait_for_page(0, "/healthz", "200");
    let (code, reason) = site.page(0, "/readyz").unwrap();
    assert!(code == "503" && reason.contains("waiting for its peers"), "{code} {reason}");

    for id in 1..3 {
        site.start(id, |_| {});
    }
    site.wait_for_page(0, "/readyz", "200");
    wait_for("STATUS=rm0: ready");
    let client = site.cluster.client::<Store>(TIMEOUT);
    client.set_route(Route::Only(ReplicaId(0)));
    let secret = site.cluster.call(&["update", "--replica", "0", "put", "plugh", "xyzzy"]);
    assert!(secret.status.success(), "{secret:?}");
    let (_, text) = site.page(0, "/metrics").unwrap();
    assert_eq!(metrics_text::read(&text)["chinwag_updates_total"], 1.0);

    let load = thread::spawn(move || {
        let put = Store::parse_update(&["put", "k", "v"]).unwrap();
        while client.update(put.clone()).is_ok() {}
    });
    wait_until("load", || {
        let (_, text) = site.page(0, "/metrics").unwrap();
        metrics_text::read(&text)["chinwag_updates_total"] > 50.0
    });
    let signalled = Instant::now();
    let code = site.cluster.terminate(0).code();
    let took = signalled.elapsed();
    assert!(code == Some(0) && took < STOPS_WITHIN, "{code:?} after {took:?}");
    println!("stopped {took:?} after SIGTERM");
    wait_for("STOPPING=1");
    drop(load);

    let log = fs::read_to_string(site.path("rm0.log")).unwrap();
    assert!(!log.contains("xyzzy") && !log.contains("plugh"), "a payload is in the log");
    let lines: Vec<serde_json::Value> =
        log.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    let said = |word: &str| {
        lines.iter().any(|line| line["message"].as_str().is_some_and(|text| text.contains(word)))
    };
    assert!(
        said("serving kv 9 at") && said("stopped, with") && said("packet received"),
        "{}",
        lines[0]
    );
    assert!(said("hands its updates over"));
}

#[test]
fn one_id_finds_an_update_in_all_debug_logs() {
    let mut site = Site::new();
    for id in 0..3 {
        site.start(id, |command| {
            command.env("RUST_LOG", "debug");
        });
    }
    site.wait_for_page(0, "/readyz", "200");
    let mut put = chinwag();
    put.args(["update", "--json", "--replica", "0", "put", "plugh", "xyzzy", "--config"]);
    put.arg(site.path("rm0.toml"));

    let silent = put.output().unwrap();
    let logged = put.env("RUST_LOG", "debug").output().unwrap();

    assert_eq!(String::from_utf8_lossy(&silent.stderr), "");
    let printed: serde_json::Value = serde_json::from_slice(&logged.stdout).unwrap();
    let id = printed["id"].as_str().unwrap();
    fs::write(site.path("client.log"), logged.stderr).unwrap();
    for (file, step) in [
        ("client.log", "sent a request"),
        ("rm0.log", "replica{name=rm0}: request received"),
        ("rm0.log", "request answered"),
        ("rm2.log", "update durable"),
    ] {
        let log = || fs::read_to_string(site.path(file)).unwrap();
        wait_until(step, || log().contains(&format!("{step} id={id}")));
        for unwanted in ["plugh", "xyzzy", "packet received"] {
            assert!(!log().contains(unwanted), "{file} contains {unwanted}");
        }
    }
}

#[test]
fn replica_reports_an_unreachable_peer_and_stays_ready() {
    let mut site = Site::new().ready();
    assert_eq!(site.page(0, "/readyz").unwrap().1, "ready\n");
    site.cluster.terminate(2);

    wait_until("rm0 reports rm2", || {
        let (code, text) = site.page(0, "/readyz").unwrap();
        assert_eq!(code, "200");
        text.contains("no contact with rm2 for ")
    });
    let (_, text) = site.page(0, "/metrics").unwrap();
    let figures = metrics_text::read(&text);
    assert!(figures["chinwag_peer_silent_seconds{peer=\"rm2\"}"] >= 5.0, "{text}");
    assert_eq!(figures["chinwag_peer_silent_seconds{peer=\"rm1\"}"], 0.0);
    wait_until("rm0 logs it, after it has changed its pages", || {
        let log = fs::read_to_string(site.path("rm0.log")).unwrap();
        log.contains("no contact with rm2 for ") && log.contains(" s: nothing arrives from it")
    });
    wait_until("the other replicas answer `status` in time", || {
        let status = site.cluster.call(&["status", "--timeout-ms", "300"]);
        String::from_utf8(status.stdout).unwrap().contains("no contact with rm2")
    });
}

#[test]
fn commands_tolerate_a_closed_pipe() {
    let mut site = Site::new().ready();
    let config = site.path("rm0.toml").to_str().unwrap().to_string();
    let session = site.path("session").to_str().unwrap().to_string();
    let data = site.path("rm2").to_str().unwrap().to_string();

    let with_config = |words: &str| -> Vec<String> {
        let mut all: Vec<_> = words.split(' ').map(str::to_string).collect();
        all.splice(1..1, ["--config".to_string(), config.clone()]);
        all
    };
    let update = with_config(&format!("update --session {session} put a b"));
    let query = with_config(&format!("query --session {session} get a"));
    site.cluster.terminate(2);

    let commands = [
        (update, 0),
        (query, 0),
        (with_config("status --timeout-ms 300"), 1),
        (vec!["verify".into(), data.clone()], 0),
        (vec!["dump".into(), data.clone()], 0),
        (vec!["dump".into(), "--json".into(), data], 0),
        (vec!["--help".into()], 0),
    ];

    for (words, expected) in commands {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = chinwag().args(&words).stdout(writer).output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(expected), "{words:?}: {said}");
    }
}

#[test]
fn cluster_without_replicas_reports_cause_and_remedy() {
    let cluster = Cluster::on_free_ports::<Store>(1);
    cluster.configure(|_| {});
    cluster.create::<Store>();
    fs::copy(cluster.path(0), cluster.file("cluster.toml")).unwrap();
    fs::write(cluster.file("rm0/identity"), "not a replica's").unwrap();
    let mut command = chinwag();
    command.args(["cluster", "--replicas", "1", "--dir"]).arg(cluster.directory.path());
    let output = command.output().unwrap();
    let said = String::from_utf8(output.stderr).unwrap();
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(said.contains("rm0: ended (exit status: 2)"), "{said}");
    assert!(said.contains("rm0.toml` starts it again"), "{said}");
    assert!(said.contains("no replica can start"), "{said}");
}

#[test]
fn replica_continues_with_an_unwritable_log() {
    let mut site = Site::new();
    let ring = site.path("ring");
    assert!(chinwag().arg("keygen").arg(&ring).status().unwrap().success());
    let (closed, broken) = std::io::pipe().unwrap();
    drop(closed);
    let (_never_read, stuck) = std::io::pipe().unwrap();
    let mut filler = stuck.try_clone().unwrap();
    // The thread ends when the reader closes the pipe.
    thread::spawn(move || filler.write_all(&[b'x'; 1 << 20]));
    let full = fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    for (id, log) in (0..).zip([Stdio::from(full), Stdio::from(broken), Stdio::from(stuck)]) {
        site.start(id, |command| {
            command.arg("--keys").arg(&ring).args(["--log", "trace"]).stderr(log);
        });
    }
    for id in 0..3 {
        site.wait_for_page(id, "/readyz", "200");
    }

    for id in 0..3 {
        site.cluster.process(id).signal(Signal::HUP);
    }

    let put = site.cluster.call(&["update", "--keys", ring.to_str().unwrap(), "put", "a", "b"]);
    assert!(put.status.success(), "{put:?}");
    for id in 0..3 {
        assert_eq!(site.cluster.terminate(id).code(), Some(0));
    }
}

#[test]
fn only_permanent_errors_prevent_a_systemd_restart() {
    let unit = concat!(env!("CARGO_MANIFEST_DIR"), "/../../packaging/chinwag.service");
    let unit = fs::read_to_string(unit).unwrap();
    assert!(unit.contains("\nRestartPreventExitStatus=2 5\n"), "{unit}");
    let site = Site::new();
    let path = |name: &str| site.path(name).to_str().unwrap().to_string();
    assert!(chinwag().args(["keygen", &path("ring")]).status().unwrap().success());
    fs::write(site.path("bad"), "nonsense").unwrap();
    fs::set_permissions(site.path("bad"), fs::Permissions::from_mode(0o600)).unwrap();
    fs::write(site.path("file"), "").unwrap();
    let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
    let [udp_port, tcp_port] =
        [udp.local_addr(), tcp.local_addr()].map(|at| at.unwrap().to_string());
    let ring = path("ring");
    let bad = path("bad");
    let none = path("none");
    let file = path("file");

    let cases: [(&[&str], i32, &str); 10] = [
        (&["--keys", &ring, "--listen", "192.0.2.1:9"], 1, "192.0.2.1:9"),
        (&["--listen", &udp_port], 1, "replica.listen"),
        (&["--http", &tcp_port], 1, "replica.http_listen"),
        (&["--keys", &none], 1, "none: the key ring cannot be read"),
        (&["--data-dir", &none], 1, "no replica is here"),
        (&["--config", &none], 1, "No such file"),
        (&["--data-dir", &file], 4, "Not a directory"),
        (&["--keys", &bad], 2, "this is not a key ring"),
        (&["--id", "9"], 2, "replica.id: use 0 to 2"),
        (&["--listen", "192.0.2.1:9"], 2, "without keys"),
    ];
    for (words, expected, reason) in cases {
        let mut command = chinwag();
        command.arg("serve").args(words);
        if !words.contains(&"--config") {
            command.arg("--config").arg(site.path("rm0.toml"));
        }
        let output = command.output().unwrap();
        let said = String::from_utf8(output.stderr).unwrap();
        assert!(
            output.status.code() == Some(expected) && said.contains(reason),
            "{words:?}: {said}"
        );
    }
}

/// Starts `chinwag cluster` in the directory `c`. Returns the process, and its output when all replicas have
/// started.
fn cluster_in(directory: &std::path::Path) -> (Process, serde_json::Value) {
    let mut command = Command::new("sh");
    command.args(["-c", "umask 0; exec \"$0\" \"$@\"", program()]);
    command.args(["cluster", "--json", "--dir", "c"]).current_dir(directory);
    Process::spawn_json(&mut command)
}

#[test]
fn replicas_of_a_killed_cluster_stop() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, started) = cluster_in(directory.path());
    let pages: Vec<SocketAddr> = started["replicas"]
        .as_array()
        .unwrap()
        .iter()
        .map(|replica| replica["http"].as_str().unwrap().parse().unwrap())
        .collect();
    let serves = |page: &SocketAddr| TcpStream::connect(page).is_ok();
    wait_until("all serve", || pages.iter().all(serves));

    drop(cluster);

    wait_until("none serves", || !pages.iter().any(serves));
}

#[test]
fn files_are_private_with_any_umask() {
    let directory = tempfile::tempdir().unwrap();
    let (cluster, _) = cluster_in(directory.path());
    let mut update = Command::new("sh");
    update
        .args(["-c", "umask 0; exec \"$0\" update --session ann --config c/cluster.toml put a b"]);
    update.arg(program()).current_dir(directory.path());
    let updated = update.output().unwrap();
    assert!(updated.status.success(), "{updated:?}");
    assert_eq!(cluster.terminate().code(), Some(0));

    let mut found = Vec::new();
    let mut left = vec![directory.path().to_path_buf()];
    while let Some(directory) = left.pop() {
        for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
            let path = entry.path();
            let about = entry.metadata().unwrap();
            let expected = if about.is_dir() { 0o700 } else { 0o600 };
            assert_eq!(about.permissions().mode() & 0o777, expected, "{path:?}");
            found.push(entry.file_name().into_string().unwrap());
            // The storage engine makes its own files, in a directory that nobody else can enter.
            left.extend((about.is_dir() && !path.ends_with("tables")).then_some(path));
        }
    }
    for name in ["ann", "journal.1", "identity", "lock", "keys.pem"] {
        assert!(found.iter().any(|file| file == name), "{name}: {found:?}");
    }
}
