//! Recordings of replicas that served clients over UDP are runs of the proved system, and altered recordings
//! are not.

use crate::support::{alterations::alterations, guard::Guard};
use chinwag_conformance::{
    Oracle, TraceEvent, TraceEventKind, TraceRejection, TraceWriter, read_trace,
};
use chinwag_node::{
    client::Route,
    config::{ClientConfig, Config, ReplicaConfig},
    protocol::ServiceVTable,
    replica,
};
use chinwag_proto::{
    Message, Sender,
    causal::ReplicaId,
    node::{Change, Input, ReplicaNode},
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
    path::Path,
    process::{Child, Command, Stdio},
    sync::{
        atomic::{AtomicBool, AtomicUsize, Ordering},
        mpsc::channel,
    },
    thread,
    time::{Duration, Instant},
};

type Events = Vec<(ReplicaNode, Vec<TraceEvent<Store>>)>;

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
    let writer = TraceWriter::create(directory, ReplicaId(id)).expect("there is room");
    let clock = SystemClock::default();
    let config = Config { replica: Some(replica), ..config.clone() };
    let observer = Guard::new(writer, node);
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
        keep_busy(config, 1);
        thread::sleep(Duration::from_millis(300));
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
            .args(["--exact", "udp_trace::serves_until_it_is_killed", "--ignored"])
            .stdout(Stdio::null());
        command.env(PROCESS, format!("{id} {is_first}")).env(DIRECTORY, directory);
        Self(command.spawn().expect("it starts"))
    }
}

impl Drop for Process {
    /// Sends SIGKILL.
    fn drop(&mut self) {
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
        });

        for (after, id) in [(8, 1), (16, 0), (24, 1)] {
            while acknowledged.load(Ordering::Relaxed) < after && !updates.is_finished() {
                thread::sleep(Duration::from_millis(1));
            }
            let place = &mut processes[usize::from(id)];
            drop(place.take());
            *place = Some(Process::start(directory, id, false));
        }
    });
    thread::sleep(Duration::from_millis(300));
}

fn read(config: &Config, directory: &Path) -> Events {
    let read_events = |id| {
        let node = replica::replica_node(config, &replica_config(id, directory));
        (node, read_trace(directory, ReplicaId(id)).expect("it can be read"))
    };
    (0..REPLICAS).map(read_events).collect()
}

/// Counts the gossip messages that arrived with fewer records than any sent message with the same claim,
/// because the sender's host omitted some.
fn trimmed(trace: &Events) -> usize {
    let all = || trace.iter().flat_map(|(_, events)| events);
    let arrived = all().filter_map(|event| match &event.kind {
        TraceEventKind::Input(Input::Message(Sender::Replica(_), Message::Gossip(gossip))) => {
            Some(gossip)
        }
        _ => None,
    });

    let sent: Vec<_> = all().flat_map(|event| &event.effects.sends).collect();
    let is_sent = |gossip: &chinwag_proto::Gossip<_>| {
        sent.iter().any(|(_, message)| matches!(message, Message::Gossip(g) if g == gossip))
    };
    arrived.filter(|gossip| !is_sent(gossip)).count()
}

fn is_refused(oracle: &Oracle, trace: &Events) -> bool {
    let membership = trace[0].0.membership;
    matches!(
        oracle.check_trace(membership, trace),
        Err(TraceRejection::Stuck(_) | TraceRejection::Answer { .. })
    )
}

/// Returns three events of each replica that recorded an update, but never its last event. An event that only
/// discards records may be missing from a valid run, because the next acknowledgement has the same effect.
fn journalling(trace: &Events) -> Vec<(usize, usize)> {
    let select = |(m, (_, events)): (usize, &(_, Vec<TraceEvent<Store>>))| {
        let early = events.iter().enumerate().take(events.len().saturating_sub(1));
        let records = |change: &Change<_>| matches!(change, Change::Log { .. });
        let found = early.filter(|(_, event)| event.effects.journal.iter().any(records));
        let found: Vec<_> = found.map(|(n, _)| (m, n)).collect();
        let step = (found.len() / 3).max(1);
        found.into_iter().step_by(step).take(3).collect::<Vec<_>>()
    };
    trace.iter().enumerate().flat_map(select).collect()
}

fn rejects_altered_recordings(oracle: &Oracle, config: &Config, directory: &Path) {
    let mut trace = read(config, directory);
    let places = journalling(&trace);
    assert_eq!(places.len(), 9, "three of each replica");

    for (replica, event) in places {
        let left_out = trace[replica].1.remove(event);
        assert!(is_refused(oracle, &trace), "without event {event} of rm{replica}");
        trace[replica].1.insert(event, left_out);

        trace[replica].1.swap(event, event + 1);
        assert!(is_refused(oracle, &trace), "event {event} of rm{replica} comes later");
        trace[replica].1.swap(event, event + 1);
    }

    for (what, alter) in alterations() {
        let mut trace = read(config, directory);
        let mut events = trace.iter_mut().flat_map(|(_, events)| events);
        assert!(events.any(alter), "{what}: there is no such event");
        assert!(is_refused(oracle, &trace), "{what}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn udp_recording_conforms_to_the_proved_system() {
    let directory = tempfile::tempdir().expect("there is room");
    let begin = Instant::now();
    let config = config();
    run(&config, directory.path());
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    let trace = read(&config, directory.path());
    let membership = trace[0].0.membership;
    let ran = begin.elapsed();

    let count: usize = trace.iter().map(|(_, events)| events.len()).sum();
    let starts = trace.iter().flat_map(|(_, events)| events);
    assert_eq!(starts.filter(|e| matches!(e.kind, TraceEventKind::Start)).count(), 4);
    assert_eq!(oracle.check_trace(membership, &trace), Ok(count + UPDATES));
    let trimmed = trimmed(&trace);
    assert!(trimmed > 0, "the driver left records out of gossip");
    let accepted = begin.elapsed();

    rejects_altered_recordings(&oracle, &config, directory.path());
    let all = begin.elapsed();
    eprintln!("{count} events, {trimmed} trimmed; run {ran:?}, accepted {accepted:?}, all {all:?}");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn recording_with_kills_conforms_to_the_proved_system() {
    let directory = tempfile::tempdir().expect("there is room");
    let config = config();
    run_with_kills(&config, directory.path());
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    let trace = read(&config, directory.path());

    let starts = trace.iter().flat_map(|(_, events)| events);
    assert_eq!(starts.filter(|e| matches!(e.kind, TraceEventKind::Start)).count(), 6);
    let count: usize = trace.iter().map(|(_, events)| events.len()).sum();
    assert_eq!(oracle.check_trace(trace[0].0.membership, &trace), Ok(count + UPDATES));
    rejects_altered_recordings(&oracle, &config, directory.path());
}
