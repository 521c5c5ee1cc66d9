//! Tests the commands `remove` and `members` with real processes, and that clients keep working through
//! reconfigurations.

use crate::common::processes::{Cluster, Process, TIMEOUT, chinwag, text, toml_of, wait_until};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    wire::Since,
};
use chinwag_runtime::net;
use chinwag_service::demos::Counter;
use serde_json::Value;
use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
    process::{Command, Output, Stdio},
    sync::atomic::{AtomicBool, AtomicI64, Ordering},
    thread,
    time::{Duration, Instant},
};

/// A replica that has joined.
struct Joined {
    process: Process,
    address: String,
    api: String,
}

fn free_address() -> String {
    net::free_addresses(1).unwrap()[0].to_string()
}

/// Returns a command whose config file lists only these addresses.
fn command(cluster: &Cluster, addresses: &[&str], words: &[&str]) -> Command {
    let replicas = addresses.iter().map(ToString::to_string).collect();
    let path = cluster.file(&format!("{}.toml", addresses.join("-")));
    if !path.exists() {
        fs::write(&path, toml_of(&Config { replicas, ..cluster.config.clone() })).unwrap();
    }
    let mut command = chinwag();
    command.args(words).env("CHINWAG_CONFIG", path);
    command
}

fn call(cluster: &Cluster, address: &str, words: &[&str]) -> Output {
    command(cluster, &[address], words).output().unwrap()
}

fn failure(output: &Output) -> (Option<i32>, String) {
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into())
}

/// Returns a field of each object that a command has printed.
fn fields(output: &Output, field: &str) -> Vec<String> {
    let of = |line: &str| line.parse::<Value>().unwrap()[field].to_string().replace('"', "");
    text(output).lines().map(of).collect()
}

/// Starts a new replica, and waits until it takes updates.
fn join(cluster: &Cluster, through: &str) -> Joined {
    let address = free_address();
    let api = free_address();
    let mut command = chinwag();
    command.args(["serve", "--join", through, "--listen", &address, "--api", &api, "--data-dir"]);
    command.arg(cluster.file(&address)).stderr(Stdio::null());
    command.args(
        cluster.config.key_file.iter().flat_map(|ring| ["--keys".as_ref(), ring.as_os_str()]),
    );
    let process = Process::spawn(&mut command);
    wait_until("the new member serves its API", || TcpStream::connect(&api).is_ok());
    wait_until("the new member is ready", || {
        let status = call(cluster, &address, &["status"]);
        status.status.success() && !text(&status).contains("RECOVERING")
    });
    Joined { process, address, api }
}

/// Adds 1 through the HTTP API.
fn add_by_http(api: &str) {
    let mut stream = TcpStream::connect(api).unwrap();
    let head = "Connection: close\r\nContent-Type: application/json\r\nContent-Length: 1";
    write!(stream, "POST /v1/update HTTP/1.1\r\nHost: {api}\r\n{head}\r\n\r\n1").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
}

/// Sets a flag when it is dropped, so that the threads of a failing test end.
struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn clients_follow_from_one_to_five_to_three() {
    let mut cluster = Cluster::start_with_keys::<Counter>(1);
    let first = cluster.config.replicas[0].clone();
    let [writer, poster, subscriber] = [(); 3].map(|()| cluster.client::<Counter>(TIMEOUT));
    subscriber.subscribe(&(), Since::Session(subscriber.token())).unwrap();
    let [sent, notified] = [0, 0].map(AtomicI64::new);
    let is_over = AtomicBool::new(false);
    let goes_on = || !is_over.load(Ordering::Relaxed);

    let mut members = Vec::new();
    thread::scope(|scope| {
        let _end = SetOnDrop(&is_over);
        let load = scope.spawn(|| {
            let mut longest = Duration::ZERO;
            while goes_on() {
                let began = Instant::now();
                writer.update(1).unwrap();
                longest = longest.max(began.elapsed());
                poster.post(1).unwrap();
                poster.flush().unwrap();
                let own = sent.fetch_add(2, Ordering::Relaxed) / 2 + 1;
                assert!(writer.query(()).unwrap() >= own.into());
            }
            println!("the longest of {sent:?} updates has taken {longest:?}");
        });
        scope.spawn(|| {
            while goes_on() {
                let next = subscriber.next_notification(Duration::from_millis(50)).unwrap();
                let sum = next.and_then(|next| next.answer).unwrap_or(0);
                notified.fetch_max(sum.try_into().unwrap(), Ordering::Relaxed);
            }
        });
        let continues = || {
            let target = sent.load(Ordering::Relaxed) + 6;
            wait_until("the clients continue", || {
                assert!(!load.is_finished());
                notified.load(Ordering::Relaxed) >= target
            });
        };
        for _ in 0..4 {
            continues();
            members.push(join(&cluster, &first));
        }
        for name in ["rm0", "rm1"] {
            text(&call(&cluster, &first, &["remove", name]));
            continues();
        }
    });

    assert!(cluster.exit(0).success() && members.remove(0).process.wait().success());
    // The config file still names only the first member.
    assert_eq!(
        fields(&call(&cluster, &first, &["members", "--json"]), "name"),
        ["rm2", "rm3", "rm4"]
    );
    assert_eq!(text(&call(&cluster, &first, &["query"])), sent.into_inner().to_string());
}

#[test]
fn init_finds_its_entry_by_the_port() {
    let cluster = Cluster::on_free_ports::<Counter>(2);
    cluster.configure(|replica| {
        replica.id = ReplicaConfig::default().id;
        replica.listen = Some(cluster.config.replicas[1].clone());
    });

    assert!(text(&cluster.call(&["init"])).ends_with("joins when it starts"));
}

#[test]
fn init_refuses_an_address_that_would_not_work() {
    let cases = [
        (Some("[::]:1"), "", false),
        (Some("127.0.0.1:1"), "--join 127.0.0.1:2", false),
        (None, "--join 127.0.0.1:2", false),
        (Some("[::]:1"), "--join 127.0.0.1:2", true),
    ];

    for (listen, join, works) in cases {
        let cluster = Cluster::on_free_ports::<Counter>(1);
        cluster.configure(|replica| {
            replica.id = ReplicaConfig::default().id;
            replica.listen = listen.map(String::from);
        });

        let mut init = cluster.command(&["init", "--advertise", "192.0.2.1:1"]);
        let (_, said) = failure(&init.args(join.split_whitespace()).output().unwrap());

        assert_eq!(said.contains("is not in `replicas`"), !works, "{listen:?} {join}: {said}");
        assert_eq!(cluster.file("rm0").exists(), works);
    }
}

#[test]
fn backup_waits_for_the_updates_of_all_members() {
    let cluster = Cluster::on_free_ports::<Counter>(2)
        .launch::<Counter>(|replica| replica.gossip_interval_ms = 2_000);
    for replica in ["0", "1", "0", "1"] {
        text(&cluster.call(&["update", "--replica", replica, "add", "1"]));
    }

    let file = cluster.file("backup");
    let said = text(&cluster.call(&["backup", file.to_str().unwrap(), "--timeout-ms", "60000"]));

    assert!(said.contains(" at [2,2]"), "{said}");
}

#[test]
fn backup_without_a_quorum_is_kept_but_fails() {
    let mut cluster = Cluster::start::<Counter>(2, 0);
    text(&cluster.call(&["update", "--replica", "0", "add", "1"]));
    cluster.kill(1);

    let file = cluster.file("backup");
    let (code, reason) = failure(&cluster.call(&["backup", file.to_str().unwrap()]));

    assert!(code == Some(3) && reason.contains("no quorum of the members"), "{reason}");
    assert!(file.exists());
}

#[test]
fn doctor_compares_the_config_file_with_the_members() {
    let cluster = Cluster::start::<Counter>(2, 0);
    let alias = cluster.config.replicas[0].replace(':', ":0");
    let absent = free_address();

    let [doctor, members] = ["doctor", "members"]
        .map(|word| command(&cluster, &[&alias, &absent], &[word]).output().unwrap());

    let found = String::from_utf8_lossy(&doctor.stdout);
    assert_eq!(failure(&doctor), (Some(1), "chinwag: 1 problem\n".into()), "{found}");
    assert!(found.contains(&format!("{absent}: is listed in `replicas`, but is not a")), "{found}");
    assert!(found.contains("rm1: note: is a member, but") && !found.contains("rm0: "), "{found}");
    assert!(failure(&members).1.starts_with(&absent), "{members:?}");
}

#[test]
fn commands_need_only_one_address_of_a_member() {
    let mut cluster = Cluster::start::<Counter>(2, 0);
    let [gone, second] = [0, 1].map(|id| cluster.config.replicas[id].clone());
    text(&call(&cluster, &second, &["remove", &gone]));
    cluster.exit(0);
    let new = join(&cluster, &second);
    let run = |words: &[&str]| command(&cluster, &[&second, &gone], words).output().unwrap();
    let backup = cluster.file("backup");

    text(&run(&["update", "--replica", "0", "add", "5"]));

    assert_eq!(fields(&run(&["status", "--json"]), "address"), [&*new.address, &second]);
    assert!(text(&run(&["status"])).contains("rm0.1 "));
    assert!(String::from_utf8_lossy(&run(&["doctor"]).stdout).contains("rm0.1 is healthy"));
    assert!(
        text(&run(&["backup", backup.to_str().unwrap(), "--replica", "0"])).contains("rm0.1 at [1")
    );
    assert_eq!(
        text(&run(&["remove", "rm0"])),
        "rm0 is no longer a member. The members are rm0.1, rm1"
    );
    assert_eq!(run(&["remove", "rm0.2"]).status.code(), Some(2));
}

#[test]
fn api_and_gateway_outlive_the_founding_member() {
    let mut cluster = Cluster::start::<Counter>(1, 0);
    let first = cluster.config.replicas[0].clone();
    let api = free_address();
    let mut gateway = command(&cluster, &[&first], &["gateway", "--listen", &api]);
    let running = Process::spawn(gateway.stdout(Stdio::null()).stderr(Stdio::null()));
    wait_until("the gateway listens", || TcpStream::connect(&api).is_ok());
    let members = [(); 2].map(|()| join(&cluster, &first));
    add_by_http(&api);

    text(&cluster.call(&["remove", "rm0"]));
    cluster.exit(0);

    let recorded = || {
        let statuses = text(&call(&cluster, &members[0].address, &["status", "--json"]));
        let count = |line: &str| line.parse::<Value>().unwrap()["status"]["updates"].as_u64();
        statuses.lines().filter_map(count).collect::<Vec<_>>()
    };
    for (own, member) in members.iter().enumerate() {
        // On a busy machine, a slow update also goes to the other member.
        wait_until("the API uses only its own replica", || {
            let mut expected = recorded();
            expected[own] += 5;
            for _ in 0..5 {
                add_by_http(&member.api);
            }
            recorded() == expected
        });
    }
    // Requests at the same time need new sessions.
    thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| add_by_http(&api));
        }
    });

    drop(running);
    let _restarted = Process::spawn(&mut gateway);
    wait_until("the gateway listens", || TcpStream::connect(&api).is_ok());
    add_by_http(&api);
}

#[test]
fn lost_member_is_removed_only_after_consent() {
    let mut cluster = Cluster::start::<Counter>(5, 0);
    let at = cluster.config.replicas[0].clone();
    let remove = |cluster: &Cluster, more: &[&str]| {
        call(cluster, &at, &[&["remove", "rm4", "--timeout-ms", "2000"], more].concat())
    };
    cluster.kill(3);
    cluster.kill(4);

    let (code, said) = failure(&remove(&cluster, &[]));
    let removed = text(&remove(&cluster, &["--yes"]));

    assert!(code == Some(1) && said.contains("add --yes"), "{said}");
    assert!(removed.starts_with("rm4 is removed. The members are rm0, rm1, rm2, rm3"), "{removed}");
    let members = call(&cluster, &at, &["members", "--json"]);
    assert_eq!(fields(&members, "state"), ["member", "member", "member", "member", "lost"]);
    assert_eq!(fields(&members, "answers"), ["true", "true", "true", "false", "false"]);
    assert_eq!(fields(&members, "waits_for")[4], "[rm3]");
}

/// After its restart, rm0 does not know whether rm1 has the removal.
#[test]
fn removal_succeeds_only_when_a_quorum_confirms_it() {
    let mut cluster = Cluster::start::<Counter>(3, 0);
    text(&cluster.call(&["remove", "rm2"]));
    cluster.exit(2);
    cluster.kill(1);
    cluster.kill(0);
    cluster.run(0);
    cluster.wait_for::<Counter>(0);

    let words = ["remove", "rm2", "--wait-s", "0", "--timeout-ms", "5000"];
    let (code, said) = failure(&cluster.call(&words));

    assert!(code == Some(3) && said.contains("to confirm the removal: rm1"), "{said}");
}

#[test]
fn one_of_two_concurrent_operators_is_refused() {
    let cluster = Cluster::start::<Counter>(2, 0);
    let all: Vec<_> = cluster.config.replicas.iter().map(String::as_str).collect();
    let mut commands = ["rm0", "rm1"].map(|name| command(&cluster, &all, &["remove", name]));

    let mut outputs = thread::scope(|scope| {
        commands
            .each_mut()
            .map(|one| scope.spawn(|| one.output().unwrap()))
            .map(|one| one.join().unwrap())
    });

    outputs.sort_by_key(|output| output.status.code());
    assert!(text(&outputs[0]).contains("has left"));
    let (code, said) = failure(&outputs[1]);
    assert!(code == Some(1) && said.contains("is not removed, because"), "{said}");
}

#[test]
fn local_cluster_has_read_replicas_and_lets_members_leave() {
    let directory = tempfile::tempdir().unwrap();
    let start = || {
        let words = [
            "cluster",
            "--replicas",
            "2",
            "--read-replicas",
            "1",
            "--service",
            "counter",
            "--json",
        ];
        Process::spawn_json(chinwag().args(words).arg("--dir").arg(directory.path()))
    };
    let config = directory.path().join("cluster.toml");
    let run =
        |words: &[&str]| chinwag().args(words).env("CHINWAG_CONFIG", &config).output().unwrap();
    let (first, _) = start();
    text(&run(&["update", "add", "5"]));
    assert_eq!(run(&["update", "--replica", "2", "add", "1"]).status.code(), Some(1));

    text(&run(&["remove", "rm0"]));
    wait_until("the cluster notes it", || directory.path().join("rm0.left").exists());
    assert!(first.terminate().success());
    let (_second, started) = start();

    assert_eq!(started["replicas"].as_array().unwrap().len(), 2);
    text(&run(&["update", "add", "1"]));
    wait_until("the read replica follows", || text(&run(&["query", "--replica", "2"])) == "6");
}
