//! The checked actors as real processes, with UDP sockets and files.

use crate::process::{Process, check, example, run};
use std::{
    collections::BTreeSet,
    fs,
    net::{SocketAddr, UdpSocket},
    sync::Arc,
    thread,
};
use tempfile::TempDir;

#[test]
fn write_at_one_process_is_read_at_another() {
    let cluster = Cluster::new();
    let [_rm0, rm1, rm2] = ["rm0", "rm1", "rm2"].map(|name| cluster.start(name));

    let text = check(&[cluster.args("fe0"), vec!["write:7@rm0 read@rm2"]].concat(), 0);

    assert!(text.contains(" [7] at "), "{text}");
    rm2.line_with("rm2 <- fe0: query");
    // No client chooses this replica, so gossip must bring the update.
    rm1.line_with("value [7]");
}

#[test]
fn front_end_keeps_its_timestamp_between_commands() {
    let cluster = Cluster::new();
    let rm0 = cluster.start("rm0");
    cluster.run("fe0 write:7@rm0", 0);
    drop(rm0);
    let rm2 = cluster.start("rm2");

    let fe0 = Process::start(&cluster.args("fe0 read@rm2"));

    assert!(rm2.line_with("query").ends_with("after [1,0,0]"));
    let _rm0 = cluster.start("rm0");
    assert!(fe0.line_with("answer").ends_with("[7] at [1,0,0]"));
}

#[test]
fn front_end_turns_to_a_running_replica() {
    let cluster = Cluster::new();
    let _rm2 = cluster.start("rm2");

    let text = cluster.run("fe0 write:7 write:8@rm1 read", 0);

    assert!(text.starts_with("fe0: no response, trying rm1"), "{text}");
    assert!(text.ends_with("[7, 8] at [0,0,2]\n"), "{text}");
}

#[test]
fn restarted_processes_lose_no_update() {
    let cluster = Cluster::new();
    let first = cluster.start("rm0");
    cluster.run("fe0 write:1", 0);

    drop(first);
    let _second = cluster.start("rm0");
    let text = cluster.run("fe0 write:2 read", 0);

    assert!(text.ends_with("[1, 2] at [2,0,0]\n"), "{text}");
}

#[test]
fn front_end_without_files_reuses_no_identifier() {
    let cluster = Cluster::new();
    let _rm0 = cluster.start("rm0");
    cluster.run("fe0 write:1", 0);

    cluster.delete(&["fe0.state", "fe0.peers"]);
    let text = cluster.run("fe0 write:2 read", 0);

    assert!(text.ends_with("[1, 2] at [2,0,0]\n"), "{text}");
}

#[test]
fn actor_does_not_start_without_its_own_file() {
    let cluster = Cluster::new();
    drop(cluster.start("rm0"));

    assert!(cluster.run("rm0 --replicas=2", 2).contains("belongs to the replicas"));
    fs::write(cluster.dir.path().join("rm0.state"), "").unwrap();
    assert!(cluster.run("rm0", 2).contains("cannot read"));
    cluster.delete(&["rm0.state"]);
    assert!(cluster.run("rm0", 2).contains("cannot read"));
}

#[test]
fn missing_response_is_no_success() {
    assert!(Cluster::new().run("fe0 write:1 --timeout=0", 3).contains("unknown"));
}

#[test]
fn replica_stops_when_gossip_shows_its_lost_update() {
    let cluster = Cluster::new();
    let rm0 = cluster.start("rm0");
    cluster.run("fe0 write:1", 0);
    let rm1 = cluster.start("rm1");
    rm1.line_with("value [1]");

    drop(rm0);
    cluster.delete(&["rm0.state", "rm0.peers"]);

    // The gossip of rm1 continues, because rm2 never confirms the update.
    assert!(cluster.run("rm0", 2).contains("has lost updates"));
}

#[test]
fn read_only_replica_refuses_updates_and_serves_reads() {
    let cluster = Cluster::new();
    let _replicas = ["rm0", "rm2 --read-only"].map(|words| cluster.start(words));

    let text = cluster.run("fe0 write:7@rm2 read@rm2", 0);

    let refusal = text.lines().find(|line| line.starts_with("fe0 <- rm2: refused"));
    assert!(refusal.is_some_and(|line| line.ends_with("ReadOnly")), "{text}");
    assert!(text.ends_with("[7] at [1,0,0]\n"), "{text}");
}

#[test]
fn own_service_survives_losses_a_kill_and_a_second_process() {
    let dir = TempDir::new().unwrap();
    let addresses = start_lossy_relay();
    let spawn = |actor: usize, words: &str| {
        let mut command = example("add_wins");
        command.args(["spawn", "--replicas=2", "--timeout=300", "--addresses", &addresses[actor]]);
        command.arg("--dir").arg(dir.path()).args(words.split(' '));
        command
    };
    let [rm0, rm1] =
        [(0, "rm0"), (1, "rm1")].map(|(actor, name)| Process::spawn(&mut spawn(actor, name)));
    let first = run(&mut spawn(2, "fe0 add:1@rm0"), 0);

    drop((rm0, rm1));
    let _restarted =
        [(0, "rm0"), (1, "rm1")].map(|(actor, name)| Process::spawn(&mut spawn(actor, name)));
    let second = run(&mut spawn(2, "fe0 add:2 read@rm1"), 0);

    assert!(first.contains("no response, trying"), "{first}");
    assert!(second.lines().last().unwrap().contains(" {1, 2} at "), "{second}");
}

#[test]
fn request_that_cannot_arrive_is_refused() {
    let cluster = Cluster::new();

    let [invalid, long] = ["fe0 invalid", "fe0 long:70000"]
        .map(|words| run(example("register").args(cluster.args(words)), 2));

    assert!(invalid.contains("the service refuses `invalid`: it is never valid"), "{invalid}");
    assert!(long.contains("the limit over UDP is 60000"), "{long}");
}

#[test]
fn gossip_with_large_updates_fits_into_datagrams() {
    let cluster = Cluster::new();
    let start = |words| Process::spawn(example("register").args(cluster.args(words)));
    let _rm0 = start("rm0");
    run(example("register").args(cluster.args("fe0 long:40000@rm0 long:40001@rm0")), 0);

    let rm1 = start("rm1");

    rm1.line_with("} at [2,0,0]");
}

/// Starts a relay between three actors, which loses the first packet on each link. Returns the `--addresses`
/// of each actor: its own port, and those at which the relay stands in for the others.
fn start_lossy_relay() -> [String; 3] {
    let bind = |()| UdpSocket::bind("127.0.0.1:0").unwrap();
    let stand_ins = Arc::new([(); 3].map(bind));
    let real: [SocketAddr; 3] = [(); 3].map(bind).map(|socket| socket.local_addr().unwrap());

    for to in 0..3 {
        let stand_ins = Arc::clone(&stand_ins);
        thread::spawn(move || {
            let mut buffer = [0; 65_536];
            let mut has_lost = BTreeSet::new();
            while let Ok((bytes, sender)) = stand_ins[to].recv_from(&mut buffer) {
                if let Some(from) = real.iter().position(|address| *address == sender)
                    && !has_lost.insert(from)
                {
                    stand_ins[from].send_to(&buffer[..bytes], real[to]).unwrap();
                }
            }
        });
    }

    [0, 1, 2].map(|actor| {
        let mut addresses = stand_ins.each_ref().map(|socket| socket.local_addr().unwrap());
        addresses[actor] = real[actor];
        addresses.map(|address| address.to_string()).join(",")
    })
}

/// Free ports and a directory for three replicas and a front end.
struct Cluster {
    addresses: String,
    dir: TempDir,
}

impl Cluster {
    fn new() -> Self {
        let sockets = [(); 4].map(|()| UdpSocket::bind("127.0.0.1:0").unwrap());
        let addresses = sockets.each_ref().map(|socket| socket.local_addr().unwrap().to_string());
        Self { addresses: addresses.join(","), dir: TempDir::new().unwrap() }
    }

    fn args<'a>(&'a self, words: &'a str) -> Vec<&'a str> {
        let dir = self.dir.path().to_str().unwrap();
        let mut args = vec!["spawn", "--addresses", &self.addresses, "--dir", dir];
        args.extend(words.split(' '));
        args
    }

    /// Starts a replica, and waits until it listens.
    fn start(&self, name: &str) -> Process {
        let process = Process::start(&self.args(name));
        process.line_with("value");
        process
    }

    #[track_caller]
    fn run(&self, words: &str, exit_code: i32) -> String {
        check(&self.args(words), exit_code)
    }

    fn delete(&self, files: &[&str]) {
        for file in files {
            fs::remove_file(self.dir.path().join(file)).unwrap();
        }
    }
}
