//! Child processes, a cluster of them on loopback, and functions that run the program's commands.

use chinwag_node::{
    client::Route,
    config::{Config, DurabilityConfig, ReplicaConfig},
    protocol::ServiceVTable,
    wire::Status,
};
use chinwag_proto::{causal::ReplicaId, service::Service};
use chinwag_runtime::{
    client::blocking::Client,
    net,
    server::{Server, ServerError, creation},
};
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use serde_json::Value;
use std::{
    collections::BTreeMap,
    env, fs,
    io::{BufRead, BufReader, ErrorKind},
    net::SocketAddr,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Output, Stdio},
    sync::LazyLock,
    thread,
    time::{Duration, Instant},
};

/// The path of an optimised `chinwag`, if the environment names one. With it, the long tests run fast
/// replicas without being built with optimisation themselves.
static OPTIMISED_PROGRAM: LazyLock<Option<String>> =
    LazyLock::new(|| env::var("CHINWAG_TESTED_PROGRAM").ok());

/// The timeout for every expected event. After it, the test fails.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The interval between gossip messages, unless a test sets another one.
const GOSSIP_INTERVAL_MS: u64 = 20;

/// The timeout of one status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(300);

/// The longest pause between two checks of a condition.
const POLL_PAUSE_MAX: Duration = Duration::from_millis(200);

/// Waits for a condition. The pauses grow, because many checks start a process or make a handshake, and would
/// take the processor from the replicas that they wait for.
pub fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    let mut pause = Duration::from_millis(5);
    while !done() {
        assert!(Instant::now() < end, "not within {TIMEOUT:?}: {what}");
        thread::sleep(pause);
        pause = POLL_PAUSE_MAX.min(pause * 2);
    }
}

/// Opens a replica that has run in this process before.
///
/// Its port can still be in use, because a child that another test starts has copies of all sockets until it
/// runs its program.
pub fn reopen<S: Service>(config: &Path) -> Server<S> {
    let mut server = None;
    wait_until("the port is free", || {
        match Server::open(config) {
            Err(ServerError::Io(error)) if error.kind() == ErrorKind::AddrInUse => {}
            opened => server = Some(opened.unwrap()),
        }
        server.is_some()
    });
    server.unwrap()
}

/// Returns the path of the program `chinwag`.
pub fn program() -> &'static str {
    OPTIMISED_PROGRAM.as_deref().unwrap_or(env!("CARGO_BIN_EXE_chinwag"))
}

pub fn is_program_optimised() -> bool {
    OPTIMISED_PROGRAM.is_some() || !cfg!(debug_assertions)
}

/// A child process, which is killed when this value is dropped.
pub struct Process(Child);

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().unwrap())
    }

    /// Starts a command that prints JSON, and waits for its first line.
    pub fn spawn_json(command: &mut Command) -> (Self, Value) {
        let mut process = Self::spawn(command.stdout(Stdio::piped()).stderr(Stdio::null()));
        let line = BufReader::new(process.0.stdout.take().unwrap()).lines().next();
        (process, line.expect("the command prints a line").unwrap().parse().unwrap())
    }

    pub fn id(&self) -> u32 {
        self.0.id()
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.0), signal).unwrap();
    }

    /// Returns the exit status if the process has ended.
    pub fn status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().unwrap()
    }

    /// Waits until the process ends by itself.
    pub fn wait(mut self) -> ExitStatus {
        wait_until("the process ends", || self.status().is_some());
        self.status().unwrap()
    }

    /// Sends SIGTERM, and waits until the process ends.
    pub fn terminate(self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.wait()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Replica processes with their files. The processes end when this value is dropped.
pub struct Cluster {
    /// Declared first, so that the processes end before their directory is deleted.
    processes: BTreeMap<u16, Process>,
    pub directory: tempfile::TempDir,
    /// The settings that clients use.
    pub config: Config,
}

impl Cluster {
    pub fn start<S: Service>(replicas: u16, read_replicas: u16) -> Self {
        Self::start_at::<S>(replicas, read_replicas, DurabilityConfig::default())
    }

    pub fn start_at<S: Service>(
        replicas: u16,
        read_replicas: u16,
        durability: DurabilityConfig,
    ) -> Self {
        let mut cluster = Self::on_free_ports::<S>(replicas + read_replicas);
        cluster.config.read_replicas = cluster.config.replicas.split_off(replicas.into());
        cluster.launch::<S>(|replica| replica.durability = durability)
    }

    /// Starts a cluster with a key ring, which is required on all networks except loopback.
    pub fn start_with_keys<S: Service>(replicas: u16) -> Self {
        Self::on_free_ports::<S>(replicas).with_keys().launch::<S>(|_| {})
    }

    /// Starts members whose clients do not take a busy machine for a reason to turn to another one.
    pub fn start_with_patient_clients<S: Service>(replicas: u16) -> Self {
        let mut cluster = Self::on_free_ports::<S>(replicas);
        cluster.config.client.retry_after_ms = 3_000;
        cluster.launch::<S>(|_| {})
    }

    /// Creates a cluster on free ports, without files or processes.
    pub fn on_free_ports<S: Service>(replicas: u16) -> Self {
        Self::new(config::<S>(&net::free_addresses(replicas).unwrap()))
    }

    pub fn new(config: Config) -> Self {
        Self { processes: BTreeMap::new(), directory: tempfile::tempdir().unwrap(), config }
    }

    /// Generates a key ring in the file `ring`, and adds it to the settings.
    pub fn with_keys(mut self) -> Self {
        text(&chinwag().arg("keygen").arg(self.file("ring")).output().unwrap());
        self.config.key_file = Some(self.file("ring"));
        self
    }

    /// Writes the config file of each replica. `adjust` changes the default settings.
    pub fn configure(&self, adjust: impl Fn(&mut ReplicaConfig)) {
        for id in self.ids() {
            let mut replica = ReplicaConfig::new(id, format!("rm{id}").into());
            if let Some(own) = usize::from(id).checked_sub(self.config.replicas.len()) {
                let listen = Some(self.config.read_replicas[own].clone());
                let read_replica = ReplicaConfig::read_replica(self.config.replicas[0].clone());
                replica = ReplicaConfig { listen, data_dir: replica.data_dir, ..read_replica };
            }
            adjust(&mut replica);
            let config = Config { replica: Some(replica), ..self.config.clone() };
            fs::write(self.path(id), toml_of(&config)).unwrap();
        }
    }

    /// Makes the data directories of the configured members.
    pub fn create<S: Service>(&self) {
        create::<S>(self.config.membership().members().map(|id| self.path(id.0)));
    }

    /// Configures and starts all replicas, and waits until they accept updates.
    pub fn launch<S: Service>(mut self, adjust: impl Fn(&mut ReplicaConfig)) -> Self {
        self.configure(|replica| {
            replica.gossip_interval_ms = GOSSIP_INTERVAL_MS;
            adjust(replica);
        });
        self.create::<S>();
        for id in self.ids() {
            self.run(id);
        }
        for id in self.ids() {
            self.wait_until_ready::<S>(id);
        }
        self
    }

    /// Returns the numbers of the members and the read replicas.
    pub fn ids(&self) -> Vec<u16> {
        (0..self.config.replica_count()).collect()
    }

    /// Returns the path of a file in the cluster's directory.
    pub fn file(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the path of a replica's config file.
    pub fn path(&self, id: u16) -> PathBuf {
        self.file(&format!("rm{id}.toml"))
    }

    pub fn run(&mut self, id: u16) {
        self.run_with(id, |_| {});
    }

    /// Starts a replica. `adjust` changes its command `serve`.
    pub fn run_with(&mut self, id: u16, adjust: impl FnOnce(&mut Command)) {
        let mut command = chinwag();
        command.arg("serve").arg("--config").arg(self.path(id)).stderr(Stdio::null());
        adjust(&mut command);
        self.processes.insert(id, Process::spawn(&mut command));
    }

    pub fn process(&self, id: u16) -> &Process {
        &self.processes[&id]
    }

    /// Sends SIGKILL.
    pub fn kill(&mut self, id: u16) {
        drop(self.processes.remove(&id).unwrap());
    }

    /// Copies the data directory of a running replica at one moment, like a snapshot of its volume.
    pub fn snapshot(&self, id: u16, to: &Path) {
        let process = &self.processes[&id];
        process.signal(Signal::STOP);
        waitpid(Some(Pid::from_child(&process.0)), WaitOptions::UNTRACED).unwrap();
        copy_directory(&self.file(&format!("rm{id}")), to);
        process.signal(Signal::CONT);
    }

    /// Pauses a member during `action`, and then waits until all members are in contact and agree again.
    pub fn while_paused<S: Service>(&self, id: u16, action: impl FnOnce()) {
        self.process(id).signal(Signal::STOP);
        action();
        self.process(id).signal(Signal::CONT);

        self.wait_until_all_agree::<S>();
        wait_until("all members are in contact", || {
            self.statuses::<S>().is_some_and(|all| all.iter().all(|status| status.lost.is_empty()))
        });
    }

    /// Returns the members that accept an update during `action`.
    pub fn accepting<S: Service>(&self, action: impl FnOnce()) -> Vec<u16> {
        let count = |id| self.wait_for::<S>(id).replica_ts.get(ReplicaId(id));
        let before: Vec<_> = self.ids().into_iter().map(count).collect();
        action();
        self.ids().into_iter().filter(|id| count(*id) > before[usize::from(*id)]).collect()
    }

    /// Sends SIGTERM, and waits until the replica ends.
    pub fn terminate(&mut self, id: u16) -> ExitStatus {
        self.processes.remove(&id).unwrap().terminate()
    }

    pub fn has_ended(&mut self, id: u16) -> bool {
        self.processes.get_mut(&id).unwrap().status().is_some()
    }

    /// Waits until the replica ends by itself.
    pub fn exit(&mut self, id: u16) -> ExitStatus {
        self.processes.remove(&id).unwrap().wait()
    }

    /// Waits until a replica answers, and returns its status.
    pub fn wait_for<S: Service>(&self, id: u16) -> Status {
        let mut status = None;
        wait_until("a replica answers", || {
            status = self.status::<S>(id);
            status.is_some()
        });
        status.unwrap()
    }

    pub fn wait_until_ready<S: Service>(&self, id: u16) {
        wait_until("a replica is ready", || self.status::<S>(id).is_some_and(|s| !s.recovering));
    }

    pub fn client<S: Service>(&self, timeout: Duration) -> Client<S> {
        connect(&self.config, timeout)
    }

    pub fn status<S: Service>(&self, id: u16) -> Option<Status> {
        self.client::<S>(TIMEOUT).status(ReplicaId(id), STATUS_TIMEOUT)
    }

    pub fn wait_until_all_agree<S: Service>(&self) {
        // Use one client for all attempts, because each new client needs a handshake with every replica.
        let client = self.client::<S>(TIMEOUT);
        wait_until("all replicas hold and reflect the same", || {
            self.statuses_through(&client).is_some_and(|all| {
                let settled = |s: &Status| s.replica_ts == s.discarded;
                let agrees =
                    |s: &Status| s.replica_ts == all[0].replica_ts && s.value_ts == s.replica_ts;
                all.iter().all(|s| agrees(s) && settled(s) == settled(&all[0]))
            })
        });
    }

    /// Returns the status of each replica if all answer.
    pub fn statuses<S: Service>(&self) -> Option<Vec<Status>> {
        self.statuses_through(&self.client::<S>(TIMEOUT))
    }

    fn statuses_through<S: Service>(&self, client: &Client<S>) -> Option<Vec<Status>> {
        let status = |id| client.status(ReplicaId(id), STATUS_TIMEOUT);
        self.ids().into_iter().map(status).collect()
    }

    pub fn answers<S: Service>(&self, query: &S::Query) -> Vec<S::Answer> {
        let ask = |id| {
            let client = self.client::<S>(TIMEOUT);
            client.set_route(Route::Only(ReplicaId(id)));
            client.query(query.clone()).unwrap()
        };
        self.ids().into_iter().map(ask).collect()
    }

    /// Returns a command that uses the config file of the first replica.
    pub fn command(&self, words: &[&str]) -> Command {
        let mut command = chinwag();
        command.args(words).env("CHINWAG_CONFIG", self.path(0));
        command
    }

    pub fn call(&self, words: &[&str]) -> Output {
        self.command(words).output().unwrap()
    }
}

/// Returns the program `chinwag`, without the settings of the developer's environment.
pub fn chinwag() -> Command {
    let mut command = Command::new(program());
    command.stdin(Stdio::null());
    for name in ["RUST_LOG", "CHINWAG_CONFIG", "CHINWAG_KEYS"] {
        command.env_remove(name);
    }
    command
}

/// Returns the clients' settings for replicas at these addresses.
pub fn config<S: Service>(addresses: &[SocketAddr]) -> Config {
    let replicas: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
    let service = S::name();
    let text = format!(
        "cluster = 'test'\nservice = '{service}'\nreplicas = {replicas:?}\nclient.retry_after_ms = 100"
    );
    toml::from_str(&text).unwrap()
}

/// Initialises a cluster from these config files like `chinwag init`, but without first looking for a running
/// cluster.
pub fn create<S: Service>(files: impl Iterator<Item = PathBuf>) {
    let configs: Vec<_> = files.map(|file| Config::read(file).unwrap()).collect();
    creation::create(ServiceVTable::for_service::<S>(), &configs).unwrap();
}

/// Starts a new session.
pub fn connect<S: Service>(config: &Config, timeout: Duration) -> Client<S> {
    Client::builder(config).timeout(timeout).connect().unwrap()
}

pub fn toml_of(config: &Config) -> String {
    toml::to_string(config).unwrap()
}

/// Returns the output of a command that must have succeeded.
pub fn text(output: &Output) -> String {
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout.clone()).unwrap().trim().to_string()
}

/// Copies a directory with all its content. No process may change it meanwhile.
pub fn copy_directory(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-r").args([from, to]).status().unwrap().success());
}

/// Opens the log file with this name, for reading and for appending.
pub fn open_log(directory: &Path, name: &str) -> fs::File {
    let path = directory.join(format!("{name}.log"));
    fs::File::options().create(true).read(true).append(true).open(path).unwrap()
}
