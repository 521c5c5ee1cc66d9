//! Guarded mode: processes serve clients over UDP and with real files, while a [`Guard`] compares each of
//! their steps with the proved functions.

use crate::support::guard::Guard;
use chinwag_node::{
    client::Route,
    config::{ClientConfig, Config, ReplicaConfig},
    protocol::{ErasedQuery, Message, ServiceVTable},
    replica::{self, Input},
    transport::Transport,
    wire::{ConfigurationRequest, Packet},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial},
    membership::{ConfigurationAction, ConfigurationCommand, Timeline},
};
use chinwag_runtime::{
    client::blocking::Client,
    disk,
    net::{self, SystemClock},
    quic::ReplicaTransport,
    server::{self, Server, ServerOptions, creation},
    settings::replica_options,
};
use chinwag_service::store::{Store, StoreOp, StoreQuery};
use std::{
    collections::BTreeMap,
    env,
    fs::{self, File},
    net::SocketAddr,
    num::NonZeroU64,
    path::Path,
    process::{Child, Command, Stdio},
    slice,
    sync::{atomic::AtomicBool, mpsc::channel},
    thread,
    time::{Duration, Instant},
};

const ALL: [u16; 3] = [0, 1, 2];
const TIMEOUT: Duration = Duration::from_secs(60);

/// The pause between updates. It keeps the logs short, because the cost of a comparison grows with them.
const UPDATE_INTERVAL: Duration = Duration::from_millis(50);

/// Environment variables that tell a process of this test its replica number and the test's directory.
const REPLICA: &str = "CHINWAG_TEST_REPLICA";
const DIRECTORY: &str = "CHINWAG_TEST_DIRECTORY";

fn config() -> Config {
    let addresses = net::free_addresses(ALL.len() as u16).expect("loopback has ports");
    Config {
        configuration: None,
        cluster: "linked".into(),
        service: "kv".into(),
        replicas: addresses.iter().map(|address| address.to_string()).collect(),
        read_replicas: Vec::new(),
        value_bytes_max: None,
        described_by: None,
        network: None,
        members_file: None,
        congestion_control: None,
        key_file: None,
        replica: None,
        client: ClientConfig { retry_after_ms: 200, ..ClientConfig::default() },
    }
}

/// Returns settings with which the replica soon ends a period and trims its log.
fn replica_config(id: u16, directory: &Path) -> ReplicaConfig {
    ReplicaConfig {
        gossip_interval_ms: 150,
        gossip_batch: 4,
        audit_interval_s: 0,
        backlog_records_max: NonZeroU64::new(8),
        retry_window_s: NonZeroU64::new(1),
        period_updates_min: NonZeroU64::new(1),
        ..ReplicaConfig::new(id, directory.join(format!("rm{id}")))
    }
}

fn report_file(directory: &Path, id: u16) -> File {
    let path = directory.join(format!("report{id}"));
    File::options().create(true).append(true).open(path).expect("there is room")
}

/// Counts the lines that the guards of these replicas have reported.
fn reported(directory: &Path, replicas: &[u16]) -> BTreeMap<String, usize> {
    let mut counts = BTreeMap::new();
    for id in replicas {
        let report = fs::read_to_string(directory.join(format!("report{id}"))).unwrap_or_default();
        for line in report.lines() {
            *counts.entry(line.to_owned()).or_default() += 1;
        }
    }
    counts
}

/// Does what `chinwag init` and the first start do: rm0 founds the cluster, and each other replica joins it.
/// The server takes no observer, so the replica runs without a guard until it is a member.
fn become_member(config: &Config, directory: &Path, id: u16) {
    let mut config = Config { replica: Some(replica_config(id, directory)), ..config.clone() };
    let configs = slice::from_mut(&mut config);
    creation::prepare(configs).expect("the settings are valid");
    creation::init(ServiceVTable::for_service::<Store>(), configs).expect("the directory is new");
    Server::<Store>::start(config, ServerOptions::default()).expect("the cluster admits it");
}

/// Does what `chinwag remove` does for a silent member, and waits until its entry is closed.
fn remove_as_lost(config: &Config, directory: &Path, id: u16) {
    // The only changes so far were the joins.
    let changes = ALL.len() as u64 - 1;
    let action = ConfigurationAction::RemoveLost { id: ReplicaId(id) };
    let request =
        ConfigurationRequest::Submit(Timeline::FIRST, ConfigurationCommand { changes, action });
    let codec = config.codec(ServiceVTable::for_service::<Store>());
    let packet = Packet::ConfigurationRequest(request);
    let bytes =
        codec.encode(Sender::Replica(ReplicaId::READ_REPLICA), &packet).expect("it is short");

    let options = replica_options(config, ReplicaId::READ_REPLICA).expect("there is no key file");
    let mut transport =
        ReplicaTransport::bind(([127, 0, 0, 1], 0).into(), options).expect("loopback has ports");
    let founder: SocketAddr = config.replicas[0].parse().expect("it is an address");

    // The founder refuses the command until it has noticed the member's silence.
    let start = Instant::now();
    while !reported(directory, &ALL).contains_key("event: a gap is passed") {
        assert!(start.elapsed() < TIMEOUT, "the entry is not closed");
        transport.send(founder.into(), bytes.clone()).expect("it can be sent");
        while transport.receive(UPDATE_INTERVAL).expect("the socket works").is_some() {}
    }
}

/// A replica in a process of its own, which is killed when this value is dropped.
struct Process(Child);

impl Process {
    fn start(directory: &Path, id: u16) -> Self {
        let mut command = Command::new(env::current_exe().expect("this test has a file"));
        command
            .args(["--exact", "guarded::serves_until_it_is_killed", "--ignored", "--nocapture"])
            .stdout(Stdio::null());
        command.env(REPLICA, id.to_string()).env(DIRECTORY, directory);
        Self(command.spawn().expect("it starts"))
    }
}

impl Drop for Process {
    /// Sends SIGKILL. Panics if the process has already ended, as it does at a step that differs.
    fn drop(&mut self) {
        let ended = self.0.try_wait().expect("it is a child");
        assert!(ended.is_none() || thread::panicking(), "a replica has stopped: {ended:?}");

        self.0.kill().expect("it still ran");
        self.0.wait().expect("it is gone");
    }
}

#[test]
#[ignore = "no test: the process that another one starts and kills"]
fn serves_until_it_is_killed() {
    let (Ok(id), Ok(directory)) = (env::var(REPLICA), env::var(DIRECTORY)) else { return };
    let id = id.parse().expect("a number");
    let directory = Path::new(&directory);
    let text = fs::read_to_string(directory.join("config")).expect("it was written");
    let config: Config = serde_json::from_str(&text).expect("it is a configuration");
    let replica = replica_config(id, directory);
    let config = Config { replica: Some(replica.clone()), ..config };

    let service = ServiceVTable::for_service::<Store>();
    let identity = config.identity(service, ReplicaId(id));
    let storage = disk::open_storage(&replica.data_dir, &identity, false).expect("it opens");
    let guard = Guard::new(replica::replica_node(&config, &replica), report_file(directory, id));
    let clock = SystemClock::default();
    let mut host = server::open(service, &config, storage, guard, &clock).expect("it starts");
    let mut socket = server::listen(&config, &replica).expect("it binds");

    let (_sender, addresses) = channel();
    let never = AtomicBool::new(false);
    server::serve(&mut host, &mut socket, &clock, &addresses, &never).expect("it serves");
}

/// Sends updates until the running replicas have together reported a line this many more times.
///
/// The client reads each update at each of them. A replica answers only if it has all of that client's
/// updates, so this fails if a restart has lost one for good.
fn work_until(client: &Client<Store>, directory: &Path, running: &[u16], line: &str, times: usize) {
    let count = || reported(directory, running).get(line).copied().unwrap_or(0);
    let wanted = count() + times;
    let start = Instant::now();

    for (number, id) in running.iter().cycle().enumerate() {
        // Periods are so short here that a delayed update may be refused.
        let key = format!("k{}", number % 5);
        client.set_route(Route::Only(ReplicaId(*id)));
        let _ = client.update(StoreOp::Put { key: key.clone(), value: number.to_string() });
        for reader in running {
            client.set_route(Route::Only(ReplicaId(*reader)));
            client
                .query(StoreQuery::Lookup(key.clone()))
                .expect("no guard has stopped its replica, and no update is lost");
        }

        if count() >= wanted {
            return;
        }
        assert!(start.elapsed() < TIMEOUT, "the replicas have not reported {line:?}");
        thread::sleep(UPDATE_INTERVAL);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn serving_replicas_take_only_proved_steps() {
    let directory = tempfile::tempdir().expect("there is room");
    let directory = directory.path();
    let config = config();
    let text = serde_json::to_string(&config).expect("it can be written");
    fs::write(directory.join("config"), text).expect("there is room");
    let mut processes = ALL.map(|id| {
        become_member(&config, directory, id);
        Some(Process::start(directory, id))
    });
    let client = Client::builder(&config).timeout(TIMEOUT).connect().expect("it has a socket");
    let work_until =
        |running: &[u16], line, times| work_until(&client, directory, running, line, times);

    work_until(&ALL, "event: records are discarded", ALL.len());
    for (killed, survivors) in [(2, [0, 1]), (0, [1, 2])] {
        work_until(&ALL, "event: a period begins", ALL.len());
        processes[usize::from(killed)] = None;
        work_until(&survivors, "event: a log is trimmed", survivors.len());
        processes[usize::from(killed)] = Some(Process::start(directory, killed));
    }
    work_until(&ALL, "event: a period begins", ALL.len());

    // rm2 loses its disk, and a new member takes its entry.
    processes[2] = None;
    fs::remove_dir_all(replica_config(2, directory).data_dir).expect("it exists");
    remove_as_lost(&config, directory, 2);
    become_member(&config, directory, 2);
    processes[2] = Some(Process::start(directory, 2));
    work_until(&ALL, "event: a period begins", ALL.len());
    work_until(&ALL, "event: a period expires", 1);

    drop(processes);
    let counts = reported(directory, &ALL);
    println!("{counts:#?}");

    // Each killed replica needs a snapshot, and a slow one may too.
    let uncompared = counts.get("event: a step after a snapshot is not compared").unwrap_or(&0);
    let steps = counts.iter().filter(|(line, _)| !line.starts_with("event: "));
    let compared: usize = steps.map(|(_, count)| count).sum();
    assert!(compared > 100 && compared > 20 * uncompared, "{counts:?}");
}

#[test]
#[should_panic(expected = "differs from the proved one")]
fn guard_stops_a_replica_that_differs() {
    let directory = tempfile::tempdir().expect("there is room");
    let replica = replica_config(0, directory.path());
    let config = Config { replica: Some(replica.clone()), ..config() };
    let service = ServiceVTable::for_service::<Store>();
    let identity = config.identity(service, ReplicaId(0));
    let storage = disk::open_storage(&replica.data_dir, &identity, true).expect("it opens");
    let mut other_node = replica::replica_node(&config, &replica);
    other_node.pulls = false;
    let guard = Guard::new(other_node, report_file(directory.path(), 0));
    let mut host =
        server::open(service, &config, storage, guard, &SystemClock::default()).expect("it starts");

    // A query for an update of rm1 makes the replica pull it, which the guard's settings forbid.
    let id = RequestId { client: ClientId(1), serial: Serial::default() };
    let prev = config.membership().zero().with(ReplicaId(1), 1);
    let query = ErasedQuery::new::<Store>(StoreQuery::Lookup("k0".into()));
    let packet = Packet::Message(Message::Query { id, prev, query });
    let bytes =
        config.codec(service).encode(Sender::FrontEnd(id.client), &packet).expect("it is short");
    let from = SocketAddr::from(([127, 0, 0, 1], 9)).into();
    host.handle(Duration::from_secs(60), Input::Message { from, bytes: &bytes })
        .expect("it is handled");
}
