//! The checked actors as real processes, with UDP sockets and files.

use crate::process::{Process, check};
use std::{fs, net::UdpSocket};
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
