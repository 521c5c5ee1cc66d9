//! Tests that replica processes detect a diverged value by themselves, and that the operator can replace the
//! affected member.

use crate::common::processes::{Cluster, TIMEOUT, wait_until};
use chinwag_node::{
    config::Config,
    protocol::{ErasedOp, Message, ServiceVTable, Update},
    replica::{Host, HostConfig, Input},
    wire::Packet,
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp},
};
use chinwag_runtime::{disk, net};
use chinwag_service::demos::Counter;
use std::{
    fs,
    io::{Read, Write},
    net::{SocketAddr, TcpStream},
    time::Duration,
};

/// Starts three members that have each applied their own amount under the same request identifier. Returns
/// the cluster and the addresses of rm1's monitoring pages and API.
fn diverged(amounts: [i64; 3]) -> (Cluster, SocketAddr, SocketAddr) {
    let mut cluster = Cluster::on_free_ports::<Counter>(5);
    let api = cluster.config.replicas.pop().unwrap();
    let pages = cluster.config.replicas.pop().unwrap();
    let mut cluster = cluster.with_keys().launch::<Counter>(|replica| {
        replica.audit_interval_s = 1;
        replica.http_listen = (replica.id == 1).then(|| pages.clone());
        replica.api = (replica.id == 1).then(|| api.clone());
    });
    for id in 0..3 {
        cluster.terminate(id);
    }

    for (id, op) in (0..).zip(amounts) {
        let config = Config::read(cluster.path(id)).unwrap();
        let identity = config.identity(ServiceVTable::for_service::<Counter>(), ReplicaId(id));
        let storage =
            disk::open_storage(&cluster.file(&format!("rm{id}")), &identity, false).unwrap();
        let alone = HostConfig {
            grace: Duration::ZERO,
            ..HostConfig::from_config(&config, ServiceVTable::for_service::<Counter>(), 1)
        };
        let mut host = Host::open(alone, storage, (), Duration::ZERO).unwrap();

        let id = RequestId { client: ClientId(1), serial: Serial::default() };
        let op = ErasedOp::new::<Counter>(op);
        let update = Update::new(op, Timestamp::zero(3), id, id.serial, Default::default());

        let packet = Packet::Message(Message::Update(update));
        let bytes = &config
            .codec(ServiceVTable::for_service::<Counter>())
            .encode(Sender::FrontEnd(id.client), &packet)
            .unwrap();
        let from = net::lookup("127.0.0.1:9").unwrap().into();
        host.handle(Duration::ZERO, Input::Message { from, bytes }).unwrap();
        assert_eq!(host.status().value_ts.weight(), 1);
    }

    for id in 0..3 {
        let log = fs::File::create(cluster.file(&format!("rm{id}.log"))).unwrap();
        cluster.run_with(id, |command| {
            command.stderr(log);
        });
    }
    for id in 0..3 {
        cluster.wait_until_ready::<Counter>(id);
    }
    (cluster, pages.parse().unwrap(), api.parse().unwrap())
}

pub fn page(at: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(at).unwrap();
    stream.write_all(format!("GET {path} HTTP/1.1\r\n\r\n").as_bytes()).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

/// Returns the exit code of a command in the directory of the cluster, and all of its output.
fn run(cluster: &Cluster, words: &[&str]) -> (i32, String) {
    let output = cluster.command(words).current_dir(cluster.directory.path()).output().unwrap();
    let said = String::from_utf8([output.stderr, output.stdout].concat()).unwrap();
    (output.status.code().unwrap(), said)
}

#[track_caller]
fn expect(cluster: &Cluster, words: &[&str], code: i32, part: &str) {
    let (found, said) = run(cluster, words);
    assert!(found == code && said.contains(part), "{found}: {said}");
}

#[test]
fn watch_at_a_wrong_member_ends_with_its_cause() {
    let (_cluster, _, api) = diverged([7, 1_000_000, 7]);
    let url = format!("http://{api}/v1/watch?query=null");
    let agent: ureq::Agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .timeout_global(Some(TIMEOUT))
        .build()
        .into();
    let watch = || agent.get(&url).call().unwrap().body_mut().read_to_string().unwrap();

    // The first watch ends at the audit, and the second begins after it.
    for events in [watch(), watch()] {
        let (_, problem) = events.split_once("event: failed\n").expect(&events);
        assert!(problem.contains(r#""code":"damaged""#), "{events}");
    }
}

#[test]
fn wrong_member_is_found_and_replaced() {
    let (mut cluster, pages, _) = diverged([7, 1_000_000, 7]);
    wait_until("rm1 is not ready", || page(pages, "/readyz").contains("its value differs"));
    assert!(page(pages, "/readyz").starts_with("HTTP/1.1 503"));
    let alarm = "chinwag_peer_value_differs{peer=\"rm0\"} 1";
    wait_until("the metric shows the alarm", || page(pages, "/metrics").contains(alarm));
    expect(&cluster, &["doctor"], 1, "rm1: an audit has found another value on rm0, rm2");
    expect(&cluster, &["backup", "--replica", "1", "rm1.backup"], 0, "rm1.backup");

    expect(&cluster, &["remove", "rm1"], 0, "rm1 has left");
    assert!(cluster.exit(1).success());
    fs::remove_dir_all(cluster.file("rm1")).unwrap();
    let member = cluster.config.replicas[0].clone();
    cluster.run_with(1, |serve| {
        serve.args(["--join", &member]);
    });

    wait_until("all values are equal", || {
        run(&cluster, &["doctor"]).1.contains("equal on rm0, rm1.1, rm2")
    });
    assert!(fs::read_to_string(cluster.file("rm1.log")).unwrap().contains("another value on"));
}
