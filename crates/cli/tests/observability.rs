//! Tests that metrics count the right events, that the monitoring pages show them, and that idle HTTP
//! connections are closed.

use crate::common::metrics_text;
use chinwag_harness::hosts::{self, address};
use chinwag_node::{
    config::Config,
    protocol::Message,
    replica::{Host, HostConfig, Input},
    storage::{FaultyDisk, FileStorage, MemoryStorage, Storage},
    transport::{Address, Clock, Transport},
    wire::{Codec, Packet, PeerReport},
};
use chinwag_proto::{Sender, causal::ReplicaId, membership::Membership};
use chinwag_runtime::{
    http::pages::{
        BODY_BYTES_MAX, CONNECTIONS_MAX, HEAD_BYTES_MAX, HEADERS_MAX, TRANSFER_TIMEOUT,
        serve_monitoring,
    },
    net::SystemClock,
    quic::ReplicaTransport,
    settings,
    telemetry::{
        HEALTHY_WITHIN, Health, Metrics, SAMPLE_INTERVAL, Telemetry, TimedStorage, pages::Pages,
    },
    tls::KeyRing,
};
use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{SocketAddr, TcpStream, UdpSocket},
    path::Path,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

const MEMBERSHIP: Membership = Membership::new(3);
const SECOND: Duration = Duration::from_secs(1);

/// A clock that the test sets.
#[derive(Clone, Debug, Default)]
struct ManualClock(Arc<Mutex<Duration>>);

impl Clock for ManualClock {
    fn now(&self) -> Duration {
        *self.0.lock().unwrap()
    }
}

struct Bench {
    clock: ManualClock,
    metrics: Metrics,
    health: Arc<Health>,
    host: Host,
    sent: Vec<(Address, Vec<u8>)>,
}

fn codec() -> Codec {
    hosts::codec(MEMBERSHIP)
}

impl Bench {
    fn new(id: u16, storage: impl Storage + Send + 'static, grace: Duration) -> Self {
        let clock = ManualClock(Arc::new(Mutex::new(SECOND)));
        let metrics = Metrics::default();
        let health = Arc::<Health>::default();
        let me = ReplicaId(id);
        let watch = Telemetry::new(me, clock.clone(), metrics.clone(), Arc::clone(&health));
        let storage = TimedStorage::new(storage, clock.clone(), &metrics);

        let config = HostConfig { grace, ..hosts::config(id, MEMBERSHIP) };
        let mut host = Host::open(config, storage, watch, clock.now()).unwrap();
        for peer in MEMBERSHIP.members() {
            host.set_peer(peer, address(peer.0));
        }

        let mut bench = Self { clock, metrics, health, host, sent: Vec::new() };
        bench.pass(Duration::ZERO);
        bench
    }

    fn pass(&mut self, time: Duration) {
        *self.clock.0.lock().unwrap() = self.clock.now() + time;
        let output = self.host.handle(self.clock.now(), Input::Tick).unwrap();
        self.sent.extend(output.messages);
    }

    fn take(&mut self, bytes: &[u8]) {
        self.take_from(address(9), bytes);
    }

    /// Delivers a datagram from this address. The address matters, because a host with a data directory
    /// accepts a peer immediately only from its configured address.
    fn take_from(&mut self, from: SocketAddr, bytes: &[u8]) {
        let input = Input::Message { from: from.into(), bytes };
        let output = self.host.handle(self.clock.now(), input).unwrap();
        self.sent.extend(output.messages);
    }

    /// Returns the messages to this address since the last call.
    fn to(&mut self, to: SocketAddr) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.sent)
            .into_iter()
            .filter(|s| s.0.socket == to)
            .map(|s| s.1)
            .collect()
    }

    fn figures(&mut self) -> BTreeMap<String, f64> {
        self.pass(SAMPLE_INTERVAL);
        metrics_text::read(&self.metrics.text())
    }

    /// Returns the metrics with this prefix that the action changes.
    fn moved(&mut self, names: &[&str], what: impl FnOnce(&mut Self)) -> Vec<(String, f64)> {
        let before = self.figures();
        what(self);
        let after = self.figures();
        let by = |(name, value): (&String, &f64)| {
            (name.clone(), value - before.get(name).copied().unwrap_or(0.0))
        };
        let wanted = |name: &String| names.iter().any(|start| name.starts_with(start));
        after.iter().map(by).filter(|(name, by)| *by != 0.0 && wanted(name)).collect()
    }
}

fn update(number: u64) -> Vec<u8> {
    hosts::update(MEMBERSHIP, hosts::request(number), MEMBERSHIP.zero(), 1)
}

fn query(number: u64, prev: &[u64]) -> Vec<u8> {
    hosts::query(MEMBERSHIP, hosts::request(number), prev.iter().copied().collect())
}

fn on_disk() -> Bench {
    let identity = hosts::identity(0);
    let storage = FileStorage::open_on(FaultyDisk::default(), &identity, Some(1)).unwrap();
    Bench::new(0, storage.with_extent(4_096), Duration::ZERO)
}

fn named(moved: &[(String, f64)]) -> Vec<(&str, f64)> {
    moved.iter().map(|(name, by)| (name.as_str(), *by)).collect()
}

#[test]
fn update_changes_the_update_metrics() {
    let mut bench = on_disk();
    let names = [
        "chinwag_updates",
        "chinwag_log",
        "chinwag_executed_operations",
        "chinwag_replication_lag",
        "chinwag_fsync_seconds_count",
        "chinwag_batch_records_sum",
        "chinwag_batch_bytes_count",
        "chinwag_messages_received",
        "chinwag_bytes_received",
        "chinwag_messages_sent_total{kind=\"up",
    ];
    let bytes = update(1).len() as f64;

    let moved = bench.moved(&names, |bench| bench.take(&update(1)));

    let expected = [
        ("chinwag_batch_bytes_count", 1.0),
        ("chinwag_batch_records_sum", 1.0),
        ("chinwag_bytes_received_total{kind=\"update\"}", bytes),
        ("chinwag_executed_operations", 1.0),
        ("chinwag_fsync_seconds_count", 1.0),
        ("chinwag_log_records", 1.0),
        ("chinwag_messages_received_total{kind=\"update\"}", 1.0),
        ("chinwag_messages_sent_total{kind=\"update_reply\"}", 1.0),
        ("chinwag_replication_lag_updates{peer=\"rm1\"}", 1.0),
        ("chinwag_replication_lag_updates{peer=\"rm2\"}", 1.0),
        ("chinwag_updates_held{origin=\"rm0\"}", 1.0),
        ("chinwag_updates_total", 1.0),
    ];
    assert_eq!(named(&moved), expected);
    assert_eq!(bench.host.status().updates, 1);
}

#[test]
fn blocked_queries_and_their_age_are_reported() {
    let mut bench = on_disk();
    let mut peer = Bench::new(1, MemoryStorage::default(), Duration::ZERO);
    let names = ["chinwag_quer"];
    let moved = bench.moved(&names, |bench| {
        bench.take(&query(1, &[0, 1]));
        bench.take(&query(1, &[0, 1]));
        bench.pass(2 * SECOND);
    });
    let age = (2 * SECOND + SAMPLE_INTERVAL).as_secs_f64();
    let expected = [
        ("chinwag_queries_held_back_total", 1.0),
        ("chinwag_queries_waiting", 1.0),
        ("chinwag_query_held_back_oldest_seconds", age),
    ];
    assert_eq!(named(&moved), expected);

    peer.take(&update(2));
    peer.pass(SECOND);
    let gossip = peer.to(address(0));
    let names =
        ["chinwag_queries", "chinwag_query_held_back_seconds_sum", "chinwag_query_held_back_o"];
    let moved = bench.moved(&names, |bench| {
        for bytes in gossip.iter() {
            bench.take_from(address(1), bytes);
        }
    });
    let held = (2 * SECOND + 2 * SAMPLE_INTERVAL).as_secs_f64();
    let oldest = moved.iter().find(|(name, _)| name.contains("oldest")).unwrap().1;
    assert!(oldest < -age, "none is held back any more: {moved:?}");
    let rest: Vec<_> =
        named(&moved).into_iter().filter(|(name, _)| !name.contains("oldest")).collect();
    let expected = [
        ("chinwag_queries_total", 1.0),
        ("chinwag_queries_waiting", -1.0),
        ("chinwag_query_held_back_seconds_sum", held),
    ];
    assert_eq!(rest, expected);
    assert_eq!(bench.host.status().queries, 1);
}

#[test]
fn metrics_show_drops_full_disks_and_checkpoints() {
    let mut bench = on_disk();
    let names =
        ["chinwag_dropped", "chinwag_replica_state", "chinwag_checkpoint_time_seconds_count"];
    let moved = bench.moved(&names, |bench| bench.take(b"not one of ours"));
    assert_eq!(named(&moved), [("chinwag_dropped_total{reason=\"malformed\"}", 1.0)]);

    let moved = bench.moved(&names, |bench| bench.host.checkpoint().unwrap());
    assert_eq!(named(&moved), [("chinwag_checkpoint_time_seconds_count", 1.0)]);
    assert!(bench.figures()["chinwag_checkpoint_bytes"] > 0.0);

    let moved = bench.moved(&names, |bench| {
        bench
            .host
            .storage_mut::<TimedStorage<FileStorage<FaultyDisk>, ManualClock>>()
            .inner_mut()
            .disk()
            .space = Some(0);
        (1..).map(update).find(|update| {
            bench.take(update);
            bench.host.status().full
        });
    });
    let expected = [
        ("chinwag_dropped_total{reason=\"disk_full\"}", 1.0),
        ("chinwag_replica_state{state=\"full\"}", 1.0),
        ("chinwag_replica_state{state=\"ready\"}", -1.0),
    ];
    assert_eq!(named(&moved), expected);
    assert_eq!(bench.health.readiness().label(), "full");
}

#[test]
fn sent_messages_and_bytes_are_counted() {
    let mut bench = Bench::new(0, MemoryStorage::default(), Duration::ZERO);
    for number in 1..=100 {
        bench.take(&update(number));
    }
    bench.pass(SECOND);
    let figures = bench.figures();
    let sum = |start: &str| -> f64 {
        figures.iter().filter(|(name, _)| name.starts_with(start)).map(|(_, value)| value).sum()
    };
    let bytes: usize = bench.sent.iter().map(|(_, bytes)| bytes.len()).sum();
    assert_eq!(sum("chinwag_messages_sent_total"), bench.sent.len() as f64);
    assert_eq!(sum("chinwag_bytes_sent_total"), bytes as f64);
    assert_eq!(
        figures["chinwag_messages_sent_total{kind=\"gossip\"}"], 102.0,
        "one for each commit and peer"
    );
}

#[test]
fn replica_reports_whether_it_is_ready_or_hangs() {
    let mut bench = Bench::new(0, MemoryStorage::default(), SECOND / 4);
    bench.pass(SECOND / 10);
    assert_eq!(bench.health.readiness().label(), "recovering", "its peers can still object");
    assert_eq!(bench.figures()["chinwag_replica_state{state=\"recovering\"}"], 1.0);

    for peer in 1..3 {
        let packet = Packet::HeartbeatReply(PeerReport {
            clock: None,
            has_quorum: true,
            moved: Vec::new(),
            overdue: Vec::new(),
            replica_ts: MEMBERSHIP.zero(),
            value_ts: MEMBERSHIP.zero(),
            digests: Vec::new(),
            promises: Default::default(),
        });
        bench.take(&codec().encode(Sender::Replica(ReplicaId(peer)), &packet).unwrap());
    }

    assert_eq!(bench.health.readiness().label(), "ready");
    let figures = bench.figures();
    assert_eq!(figures["chinwag_replica_state{state=\"recovering\"}"], 0.0);
    assert_eq!(figures["chinwag_replica_state{state=\"ready\"}"], 1.0);

    let now = bench.clock.now();
    assert!(bench.health.is_alive(now) && !bench.health.is_alive(now + HEALTHY_WITHIN));
}

fn ask(at: SocketAddr, request: &[u8]) -> String {
    let mut stream = TcpStream::connect(at).unwrap();
    stream.write_all(request).unwrap();
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).unwrap();
    String::from_utf8(answer).unwrap()
}

fn pages() -> SocketAddr {
    let metrics = Metrics::default();
    let health = Arc::<Health>::default();
    let pages = Pages { metrics, health, clock: SystemClock::default() };
    let server = serve_monitoring(pages, ([127, 0, 0, 1], 0).into(), false).unwrap();
    let at = server.address();
    server.detach();
    at
}

#[test]
fn slow_clients_never_delay_a_probe() {
    let at = pages();
    // More connections than the server keeps open: silent ones, and ones that never finish their request.
    let slow: Vec<_> = (0..3 * CONNECTIONS_MAX)
        .map(|i| {
            let mut stream = TcpStream::connect(at).unwrap();
            stream.write_all(&b"GET /healthz HTTP/1.1\r\nX: "[..i % 20]).unwrap();
            stream
        })
        .collect();

    let start = Instant::now();
    let health = ask(at, b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n");

    assert!(health.starts_with("HTTP/1.1 503 "), "{health}");
    assert!(start.elapsed() < TRANSFER_TIMEOUT / 2, "{:?}", start.elapsed());
    drop(slow);
}

#[test]
fn pages_support_common_http_1_clients() {
    let at = pages();
    let metrics = ask(at, b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
    let (head, body) = metrics.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.1 200 OK") && head.contains("version=0.0.4"), "{head}");
    assert!(head.contains(&format!("Content-Length: {}", body.len())), "{head}");
    metrics_text::read(body);
    assert_eq!(ask(at, b"HEAD /metrics HTTP/1.1\r\nHost: x\r\n\r\n"), format!("{head}\r\n\r\n"));

    let many = [b"GET / HTTP/1.1\r\n".to_vec(), b"a: b\r\n".repeat(HEADERS_MAX + 1)].concat();
    let long = [b"GET / HTTP/1.1\r\n".to_vec(), vec![b'x'; HEAD_BYTES_MAX]].concat();
    let large = format!("POST / HTTP/1.1\r\nContent-Length: {}\r\n\r\n", BODY_BYTES_MAX + 1);
    let large = [large.into_bytes(), vec![b'x'; BODY_BYTES_MAX + 1]].concat();
    let cases: [(&[u8], &str); 18] = [
        (b"GET /healthz HTTP/1.1\r\n\r\n", "503"),
        (b"HEAD /healthz HTTP/1.1\r\n\r\n", "503"),
        (b"GET /readyz HTTP/1.0\r\n\r\n", "503"),
        (b"GET /readyz?verbose=1 HTTP/1.1\nHost: x\n\n", "503"),
        (b"GET http://localhost:9464/readyz?a HTTP/1.1\r\n\r\n", "503"),
        (b"GET /metrics HTTP/1.1\r\n\r\nGET /readyz HTTP/1.1\r\n\r\n", "200"),
        (b"GET /else HTTP/1.1\r\n\r\n", "404"),
        (b"POST /metrics HTTP/1.1\r\nContent-Length: 2\r\n\r\nab", "405"),
        (b"OPTIONS * HTTP/1.1\r\n\r\n", "405"),
        (b"GET / HTTP/1.1\r\nContent-Length: -1\r\n\r\n", "400"),
        (b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n", "405"),
        (&large, "413"),
        (b"POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nno size\r\n", "400"),
        (b"GET /metrics HTTP/2\r\n\r\n", "400"),
        (b"\xff\xfe\r\n\r\n", "400"),
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", "400"),
        (&many, "431"),
        (&long, "431"),
    ];
    for (request, code) in cases {
        let answer = ask(at, request);
        let request = String::from_utf8_lossy(&request[..request.len().min(60)]);
        assert_eq!(answer.split(' ').nth(1), Some(code), "{request}: {answer}");
        assert_eq!(answer.contains("\r\nAllow: GET, HEAD\r\n"), code == "405", "{answer}");
    }
}

/// A monotonic clock normally never jumps, but it can if a running virtual machine is frozen and copied.
#[test]
fn clock_jumps_cause_only_delays() {
    let mut bench = on_disk();
    let mut peer = Bench::new(1, MemoryStorage::default(), Duration::ZERO);
    bench.take(&update(1));
    bench.take(&query(2, &[1, 1]));
    bench.pass(3_600 * SECOND);
    bench.take(&update(3));
    let seen = |bench: &Bench| {
        let status = bench.host.status();
        (status.log, status.executed_operations, status.pending)
    };
    assert_eq!(seen(&bench), (2, 2, 0), "nothing is collected because time has passed");

    *bench.clock.0.lock().unwrap() = SECOND / 2;
    bench.take(&query(4, &[2, 1]));
    bench.pass(SAMPLE_INTERVAL);
    bench.sent.clear();
    bench.take(&update(5));
    let said = codec().decode(&bench.to(address(9))[0]).unwrap().1;
    let acknowledged = matches!(said, Packet::Message(Message::UpdateReply { .. }));
    assert!(acknowledged, "{said:?}");
    peer.take(&update(6));
    peer.pass(SECOND);
    for bytes in peer.to(address(0)).iter() {
        bench.take_from(address(1), bytes);
    }
    assert_eq!(bench.to(address(9)).len(), 2, "gossip is taken, and both queries are answered");
    *bench.clock.0.lock().unwrap() = 3_602 * SECOND;
    // The first gossip was lost, which the reply to the next one reveals.
    for _ in 0..4 {
        bench.pass(SECOND);
        for bytes in bench.to(address(1)).iter() {
            peer.take_from(address(0), bytes);
        }
        peer.pass(SECOND);
        for bytes in peer.to(address(0)).iter() {
            bench.take_from(address(1), bytes);
        }
    }
    let held = peer.host.status().value_ts;
    assert_eq!(held, [3, 1].into_iter().collect(), "gossip goes on once the clock is back");
    assert_eq!(seen(&bench), (4, 4, 0));
}

#[test]
fn dropped_datagrams_are_counted_by_reason() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("ring");
    let ring = KeyRing::generate().unwrap();
    ring.write(&path).unwrap();
    let text = "cluster = 'c'\nservice = 'counter'\nreplicas = ['127.0.0.1:1']\nkey_file = 'x'";
    let mut config = Config::parse(Path::new("f.toml"), text).unwrap();
    config.key_file = Some(path);
    let options = settings::replica_options(&config, ReplicaId(0)).unwrap();
    let mut transport = ReplicaTransport::bind(([127, 0, 0, 1], 0).into(), options).unwrap();
    let at = transport.address();
    let metrics = Metrics::default();
    metrics.watch_transport(&mut transport);

    let sender = UdpSocket::bind("127.0.0.1:0").unwrap();
    let garbage: [&[u8]; 3] = [b"CW", b"short", &[7; 100]];
    for bytes in garbage {
        sender.send_to(bytes, at).unwrap();
    }
    let end = Instant::now() + 60 * SECOND;
    while transport.dropped() < 3 && Instant::now() < end {
        assert!(transport.receive(SECOND / 10).unwrap().is_none());
    }
    let figures = metrics_text::read(&metrics.text());
    let expected = [("chinwag_dropped_total{reason=\"invalid_datagram\"}".to_string(), 3.0)];
    let dropped = figures.into_iter().filter(|(name, _)| name.contains("dropped_total"));
    assert_eq!(dropped.collect::<Vec<_>>(), expected);
}
