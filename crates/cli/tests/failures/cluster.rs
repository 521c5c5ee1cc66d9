//! Replicas in separate processes. They reach each other and their clients only through [`Network`].

use super::proxy::{End, Network};
use crate::common::processes::{
    Process, TIMEOUT, chinwag, config, connect, create, program, text, toml_of, wait_until,
};
use chinwag_node::{
    config::{Config, ReplicaConfig},
    session::Route,
    wire::Status,
};
use chinwag_proto::{ReplicaId, Timestamp};
use chinwag_runtime::client::Client;
use chinwag_services::OrSet;
use rustix::process::Signal;
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write},
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    process::{Command, ExitStatus, Stdio},
    sync::atomic::{AtomicU32, Ordering},
    thread,
    time::{Duration, Instant},
};

/// The number of replicas in a cluster.
pub const REPLICAS: u16 = 3;

/// The number of clients of a cluster.
pub const CLIENTS: usize = 3;

/// The first port. It is outside the range that the system assigns by itself, so the port of a killed replica
/// stays free.
const FIRST_PORT: u16 = 21_000;

/// The processes and the network between them. They end when this value is dropped. If the test fails,
/// their directory stays.
pub struct Cluster {
    directory: tempfile::TempDir,
    /// The configuration with the real addresses of the replicas, which bypasses the network.
    direct: Config,
    pub network: Network,
    children: Vec<Option<Process>>,
}

impl Cluster {
    /// Creates a cluster of the service `set` without starting its replicas.
    pub fn new(seed: u64, has_keys: bool) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let addresses = addresses(REPLICAS);
        let keys = has_keys.then(|| directory.path().join("ring"));
        let direct = Config {
            // A separate name, because a process from an earlier run may still send to one of our ports.
            cluster: format!("failing-{}", addresses[0].ip()),
            key_file: keys,
            ..config::<OrSet>(&addresses)
        };
        let mut network = Network::new(seed);
        for (b, at) in addresses.iter().enumerate() {
            let end = End::Replica(b as u16);
            for (a, from) in addresses.iter().enumerate().take(b) {
                network.link((End::Replica(a as u16), Some(*from)), (end, *at));
            }
            for client in 0..CLIENTS {
                network.link((End::Client(client), None), (end, *at));
            }
        }
        let children = (0..REPLICAS).map(|_| None).collect();
        let cluster = Self { directory, direct, network, children };
        if has_keys {
            text(&chinwag().arg("keygen").arg(cluster.path("ring")).output().unwrap());
        }
        for id in 0..REPLICAS {
            cluster.configure(id);
        }
        create::<OrSet>((0..REPLICAS).map(|id| cluster.path(&format!("rm{id}.toml"))));
        cluster
    }

    /// Writes the configuration file of a replica.
    fn configure(&self, id: u16) {
        let replica = ReplicaConfig {
            gossip_interval_ms: 20,
            listen: Some(self.direct.replicas[usize::from(id)].clone()),
            ..ReplicaConfig::new(id, format!("rm{id}").into())
        };
        // With the real addresses in the group record, commands would bypass the network.
        let config = Config { replica: Some(replica), ..self.as_seen_by(End::Client(0)) };
        fs::write(self.path(&format!("rm{id}.toml")), toml_of(&config)).unwrap();
    }

    /// Returns the configuration with which a client or replica reaches the others through the network.
    pub fn as_seen_by(&self, end: End) -> Config {
        let door = |id| match End::Replica(id) {
            me if me == end => self.direct.replicas[usize::from(id)].clone(),
            other => self.network.door(end, other).to_string(),
        };
        Config { replicas: (0..REPLICAS).map(door).collect(), ..self.direct.clone() }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the command that starts a replica. `through` is a program that runs the rest of its arguments
    /// as a command.
    pub fn command(&self, id: u16, through: &[&str]) -> Command {
        let mut command = self.subcommand("serve", id, through);
        command.args(["--peers", &self.as_seen_by(End::Replica(id)).replicas.join(",")]);
        command
    }

    /// Returns any command with the configuration and the log of a replica.
    pub fn subcommand(&self, name: &str, id: u16, through: &[&str]) -> Command {
        let words = [through, &[program(), name, "--config"]].concat();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]).arg(self.path(&format!("rm{id}.toml")));
        command.stdin(Stdio::null()).stderr(self.log(id));
        command
    }

    /// Opens the log file of a process.
    pub fn log(&self, id: u16) -> File {
        open_log(self.directory.path(), &format!("rm{id}"))
    }

    pub fn run(&mut self, id: u16) {
        let command = self.command(id, &[]);
        self.spawn(id, command);
    }

    pub fn spawn(&mut self, id: u16, mut command: Command) {
        self.children[usize::from(id)] = Some(Process::spawn(&mut command));
    }

    /// Waits until every replica is ready.
    pub fn wait_until_ready(&self) {
        for id in 0..REPLICAS {
            wait_until("a replica takes updates", || {
                self.status(id).is_some_and(|status| !status.recovering)
            });
        }
    }

    /// Returns the real address of a replica, which bypasses the network.
    pub fn address(&self, id: u16) -> SocketAddr {
        self.direct.replicas[usize::from(id)].parse().unwrap()
    }

    pub fn pid(&self, id: u16) -> u32 {
        self.children[usize::from(id)].as_ref().expect("it runs").id()
    }

    pub fn signal(&self, id: u16, signal: Signal) {
        self.children[usize::from(id)].as_ref().expect("it runs").signal(signal);
    }

    /// Sends SIGKILL. Panics if the process had ended by itself.
    pub fn kill(&mut self, id: u16) {
        self.assert_running(id);
        self.children[usize::from(id)] = None;
    }

    /// Panics if the process has ended by itself.
    pub fn assert_running(&mut self, id: u16) {
        let child = self.children[usize::from(id)].as_mut().expect("it was started");
        if let Some(status) = child.status() {
            panic!("rm{id} ended by itself with {status}");
        }
    }

    /// Waits until the process ends by itself.
    pub fn wait_for_end(&mut self, id: u16) -> ExitStatus {
        self.children[usize::from(id)].take().expect("it runs").wait()
    }

    pub fn has_ended(&mut self, id: u16) -> bool {
        self.children[usize::from(id)].as_mut().expect("it was started").status().is_some()
    }

    /// Returns a memory figure of the process from the operating system, in KiB.
    pub fn memory(&self, id: u16, which: &str) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid(id))).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix(which)).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }

    /// Returns a client that bypasses the network and its faults.
    pub fn client(&self) -> Client<OrSet> {
        connect(&self.direct, TIMEOUT)
    }

    pub fn status(&self, id: u16) -> Option<Status> {
        self.client().connection().status(ReplicaId(id), Duration::from_secs(5))
    }

    /// Waits until all replicas have applied the same updates and their logs are empty. Returns their
    /// timestamp.
    pub fn wait_until_settled(&self) -> Timestamp {
        let mut client = self.client();
        let mut last = String::new();
        let end = Instant::now() + TIMEOUT;
        loop {
            let all: Vec<_> =
                client.connection().statuses(Duration::from_millis(500)).into_iter().collect();
            let is_quiet =
                |s: &Status| s.log + s.pending + s.waiting == 0 && !s.full && !s.recovering;
            let first = all[0].as_ref().map(|first| first.replica_ts.clone());
            let done = |s: &Option<Status>| {
                let held = s.as_ref().filter(|s| is_quiet(s) && s.value_ts == s.discarded);
                held.is_some_and(|s| {
                    first == Some(s.value_ts.clone()) && s.value_ts == s.replica_ts
                })
            };
            if all.iter().all(done) {
                return first.expect("all replicas have answered");
            }
            for status in all.iter() {
                last = format!("{last}\n{status:?}");
            }
            assert!(Instant::now() < end, "not quiet within {TIMEOUT:?}:{last}");
            last.clear();
            thread::sleep(Duration::from_millis(20));
        }
    }

    /// Creates a cluster, and starts it. Returns when all replicas are ready.
    pub fn start(seed: u64, has_keys: bool) -> Self {
        let mut cluster = Self::new(seed, has_keys);
        for id in 0..REPLICAS {
            cluster.run(id);
        }
        cluster.wait_until_ready();
        cluster
    }

    /// Waits until the replicas have settled, and returns their answers.
    pub fn wait_until_quiet(&self) -> Vec<BTreeSet<String>> {
        self.wait_until_settled();
        let mut client = self.client();
        (0..REPLICAS).map(|id| read_at(&mut client, id)).collect()
    }

    /// Stops all replicas with SIGTERM or SIGINT. Each must end without an error.
    pub fn stop(mut self) {
        for id in 0..REPLICAS {
            self.signal(id, [Signal::TERM, Signal::INT][usize::from(id) % 2]);
        }
        for id in 0..REPLICAS {
            assert_eq!(self.wait_for_end(id).code(), Some(0));
        }
    }
}

/// Returns the answer of a replica. Panics after the time limit.
pub fn read_at(client: &mut Client<OrSet>, id: u16) -> BTreeSet<String> {
    client.set_route(Route::Only(ReplicaId(id)));
    client.query(()).expect("undisturbed replicas answer")
}

/// Returns the start of a command that runs `script` and then a program in separate namespaces. The
/// namespaces end with the program.
pub fn in_own_namespaces<'a>(which: &'a str, script: &'a str) -> [&'a str; 6] {
    ["unshare", which, "sh", "-c", script, "sh"]
}

/// Returns whether programs can be started with this command. If not, prints the name of the omitted test.
pub fn may(through: &[&str], what: &str) -> bool {
    let tried = Command::new(through[0]).args(&through[1..]).arg("true").output();
    let may = tried.is_ok_and(|tried| tried.status.success());
    if !may {
        // Does not use `eprintln`, because the test runner hides its output when a test succeeds.
        let said =
            writeln!(io::stderr(), "NOT TRIED: {what}; `{}` fails here", through[..2].join(" "));
        said.expect("standard error is open");
    }
    may
}

/// Opens the log file with this name, for reading and for appending.
pub fn open_log(directory: &Path, name: &str) -> File {
    let path = directory.join(format!("{name}.log"));
    File::options().create(true).read(true).append(true).open(path).unwrap()
}

/// Keeps the directory of a test that fails, and prints the ends of the logs with these names.
pub fn keep_after_panic(directory: &mut tempfile::TempDir, logs: impl Iterator<Item = String>) {
    if !thread::panicking() {
        return;
    }
    directory.disable_cleanup(true);
    let directory = directory.path();
    eprintln!("the logs and the data stay in {}", directory.display());
    for name in logs {
        let Ok(log) = fs::read_to_string(directory.join(format!("{name}.log"))) else { continue };
        let last: Vec<_> = log.lines().rev().take(10).collect();
        eprintln!("{name} said, the last first:\n{}", last.join("\n"));
    }
}

/// Returns addresses that only this cluster uses. Linux assigns all of 127.0.0.0/8 to loopback.
pub fn addresses(count: u16) -> Vec<SocketAddr> {
    static CLUSTERS: AtomicU32 = AtomicU32::new(1);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    let number = CLUSTERS.fetch_add(1, Ordering::Relaxed) as u8;
    let at = Ipv4Addr::new(127, 64 | high & 0x3f, low, number);
    (0..count).map(|id| (at, FIRST_PORT + id).into()).collect()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.children.clear();
        keep_after_panic(&mut self.directory, (0..REPLICAS).map(|id| format!("rm{id}")));
    }
}

/// Returns the script for [`in_own_namespaces`] that puts a directory on a disk of this size, in MiB.
pub fn move_to_small_disk(directory: &std::path::Path, size: u32) -> String {
    // The working directory stays the one below the mount.
    format!(
        "cd {directory:?} && mount -t tmpfs -o size={size}m tmpfs \"$PWD\" && cp -a . \"$PWD\" && exec \"$@\""
    )
}
