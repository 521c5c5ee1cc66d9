//! Guarded mode: replicas serve clients over UDP and with real files, while a [`Guard`] compares each of
//! their steps with the proved functions.

use crate::support::guard::Guard;
use chinwag_node::{
    client::Route,
    config::{ClientConfig, Config, ReplicaConfig},
    protocol::{ErasedQuery, Message, ServiceVTable},
    replica::{self, Input},
    wire::Packet,
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial},
};
use chinwag_runtime::{
    client::blocking::Client,
    disk,
    net::{self, SystemClock},
    server,
};
use chinwag_service::store::{Store, StoreAnswer, StoreOp, StoreQuery};
use std::{
    env, fs,
    net::SocketAddr,
    path::Path,
    process::{Child, Command, Stdio},
    sync::{
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc::channel,
    },
    thread,
    time::Duration,
};

const REPLICAS: u16 = 3;
const UPDATES: usize = 40;
const TIMEOUT: Duration = Duration::from_secs(60);

/// Stops a replica when it is dropped.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Gives a replica enough steps to compare, even if the clients have preferred the others.
fn keep_busy(config: &Config, id: u16) {
    let client = client(config);
    client.set_route(Route::Only(ReplicaId(id)));
    for _ in 0..20 {
        client.query(StoreQuery::Lookup("k0".into())).expect("it is answered");
    }
}

fn config() -> Config {
    let addresses = net::free_addresses(REPLICAS).expect("loopback has ports");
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

fn replica_config(id: u16, directory: &Path) -> ReplicaConfig {
    ReplicaConfig {
        gossip_interval_ms: 60,
        gossip_batch: 4,
        audit_interval_s: 0,
        ..ReplicaConfig::new(id, directory.join(format!("rm{id}")))
    }
}

/// Serves one replica from its start to `stop`. The guard compares each step before it has an effect.
fn serve(config: &Config, id: u16, directory: &Path, is_first: bool, stop: &AtomicBool) {
    let replica = replica_config(id, directory);
    let service = ServiceVTable::for_service::<Store>();
    let identity = config.identity(service, ReplicaId(id));
    let storage = disk::open_storage(&replica.data_dir, &identity, is_first).expect("it opens");
    let node = replica::replica_node(config, &replica);
    let clock = SystemClock::default();
    let config = Config { replica: Some(replica), ..config.clone() };
    let observer = Guard::new(node);
    let mut host = server::open(service, &config, storage, observer, &clock).expect("it starts");
    let mut socket = server::listen(&config, config.replica.as_ref().expect("it is a replica"))
        .expect("it binds");

    let (sender, addresses) = channel();
    for (peer, address) in config.membership().members().zip(&config.replicas) {
        sender.send((peer, address.parse().expect("an address"))).expect("it is here");
    }

    server::serve(&mut host, &mut socket, &clock, &addresses, stop).expect("it serves");
    let guard: &Guard = host.observer();
    assert!(guard.compared > 20, "only {} steps were compared", guard.compared);
}

fn client(config: &Config) -> Client<Store> {
    Client::builder(config).timeout(TIMEOUT).connect().expect("it has a socket")
}

fn put(clients: &[Client<Store>], number: usize) {
    let client = &clients[number % 2];
    let key = format!("k{}", number % 5);
    let op = StoreOp::Put { key: key.clone(), value: number.to_string() };
    client.update(op).expect("a replica takes it");

    if number.is_multiple_of(4) {
        client.set_route(Route::Only(ReplicaId((number / 4) as u16 % REPLICAS)));
        let answer = client.query(StoreQuery::Lookup(key)).expect("it is answered");
        assert!(matches!(answer, StoreAnswer::Values(values) if !values.is_empty()));
    }
}

/// Lets each client read at each replica. A replica answers only if it has all of that client's updates, so
/// this fails if a restart has lost one for good.
fn read_everywhere(clients: &[Client<Store>]) {
    for client in clients {
        for id in 0..REPLICAS {
            client.set_route(Route::Only(ReplicaId(id)));
            client.query(StoreQuery::Lookup("k0".into())).expect("no update is lost");
        }
    }
}

/// Sends half of the updates before rm1 restarts from its storage, and half afterwards.
fn run(config: &Config, directory: &Path) {
    let stop = AtomicBool::new(false);
    let stop_rm1 = AtomicBool::new(false);
    thread::scope(|scope| {
        let _also_after_a_panic = (StopOnDrop(&stop), StopOnDrop(&stop_rm1));
        let serves =
            |id, is_first, stop| scope.spawn(move || serve(config, id, directory, is_first, stop));
        serves(0, true, &stop);
        serves(2, true, &stop);
        let rm1 = serves(1, true, &stop_rm1);

        let clients = [client(config), client(config)];
        for number in 0..UPDATES / 2 {
            put(&clients, number);
        }
        keep_busy(config, 1);

        stop_rm1.store(true, Ordering::Relaxed);
        rm1.join().expect("it ends well");
        serves(1, false, &stop);

        for number in UPDATES / 2..UPDATES {
            put(&clients, number);
        }
        (0..REPLICAS).for_each(|id| keep_busy(config, id));
        read_everywhere(&clients);
    });
}

/// Environment variable that tells a process of this test its replica number, and whether the replica is new.
const PROCESS: &str = "CHINWAG_TEST_PROCESS";
const DIRECTORY: &str = "CHINWAG_TEST_DIRECTORY";

/// A replica in a process of its own, which is killed when this value is dropped.
struct Process(Child);

impl Process {
    fn start(directory: &Path, id: u16, is_first: bool) -> Self {
        let mut command = Command::new(env::current_exe().expect("this test has a file"));
        command
            .args(["--exact", "guarded::serves_until_it_is_killed", "--ignored"])
            .stdout(Stdio::null());
        command.env(PROCESS, format!("{id} {is_first}")).env(DIRECTORY, directory);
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
    let (Ok(process), Ok(directory)) = (env::var(PROCESS), env::var(DIRECTORY)) else { return };
    let (id, is_first) = process.split_once(' ').expect("two words");
    let directory = Path::new(&directory);
    let text = fs::read_to_string(directory.join("config")).expect("it was written");
    let config: Config = serde_json::from_str(&text).expect("it is a configuration");
    let id = id.parse().expect("a number");
    let is_first = is_first == "true";
    serve(&config, id, directory, is_first, &AtomicBool::new(false));
}

/// Kills two replicas while updates arrive, one of them twice, and all replicas at the end.
fn run_with_kills(config: &Config, directory: &Path) {
    let text = serde_json::to_string(config).expect("it can be written");
    fs::write(directory.join("config"), text).expect("there is room");
    let mut processes = [0, 1, 2].map(|id| Some(Process::start(directory, id, true)));

    let acknowledged = AtomicUsize::new(0);
    thread::scope(|scope| {
        let updates = scope.spawn(|| {
            let clients = [client(config), client(config)];
            for number in 0..UPDATES {
                put(&clients, number);
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
            clients
        });

        for (after, id) in [(8, 1), (16, 0), (24, 1)] {
            while acknowledged.load(Ordering::Relaxed) < after && !updates.is_finished() {
                thread::sleep(Duration::from_millis(1));
            }
            let place = &mut processes[usize::from(id)];
            drop(place.take());
            *place = Some(Process::start(directory, id, false));
        }
        read_everywhere(&updates.join().expect("all updates succeed"));
    });
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn serving_replicas_take_only_proved_steps() {
    let directory = tempfile::tempdir().expect("there is room");

    run(&config(), directory.path());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn killed_replicas_take_only_proved_steps() {
    let directory = tempfile::tempdir().expect("there is room");

    run_with_kills(&config(), directory.path());
}

#[test]
#[should_panic(expected = "differ from the proved ones")]
fn guard_stops_a_replica_that_differs() {
    let directory = tempfile::tempdir().expect("there is room");
    let replica = replica_config(0, directory.path());
    let config = Config { replica: Some(replica.clone()), ..config() };
    let service = ServiceVTable::for_service::<Store>();
    let identity = config.identity(service, ReplicaId(0));
    let storage = disk::open_storage(&replica.data_dir, &identity, true).expect("it opens");
    let mut other_node = replica::replica_node(&config, &replica);
    other_node.pulls = false;
    let guard = Guard::new(other_node);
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
