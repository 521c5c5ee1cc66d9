//! The recordings of real processes are executions of the model, and altered recordings are not.

use crate::common::processes::{Cluster, TIMEOUT, wait_until};
use chinwag::{
    Client, ReplicaId, Route, Service,
    host::{Observer, Step, StepInput},
    protocol::Timer,
    services::{Blob, Counter, OrSet, OrSetOp, READY_MADE, Store, StoreOp, StoreQuery},
    telemetry::{Recorder, TraceHeader, TraceStep},
    wire::ClusterId,
};
use chinwag_models::trace::{self, Conformance, End, Instrumented, Summary, Trace};
use std::{
    fs,
    path::PathBuf,
    thread,
    time::{Duration, Instant},
};

mod changes;

fn start<S: Service>(gossip_interval_ms: u64, records: bool) -> Cluster {
    let mut cluster = Cluster::of::<S>(3);
    cluster.config.client.retry_after_ms = 200;
    cluster.launch::<S>(|replica| {
        replica.gossip_interval_ms = gossip_interval_ms;
        replica.record = records.then(|| "trace".into());
    })
}

/// Stops all replicas with SIGTERM as soon as their logs are empty. Returns the path of their recording.
fn settle_and_stop<S: Service>(cluster: &mut Cluster) -> PathBuf {
    wait_until("all hold the same, and know it", || {
        cluster.statuses::<S>().is_some_and(|all| {
            all.iter().all(|s| s.replica_ts == all[0].replica_ts && s.discarded == s.replica_ts)
        })
    });
    for id in cluster.ids() {
        cluster.terminate(id);
    }
    cluster.file("trace")
}

fn accepted(verdict: Conformance) -> Summary {
    match verdict {
        Conformance::Accepted(summary) => summary,
        Conformance::Refused(refused) => panic!("{refused}"),
    }
}

#[test]
fn recording_with_kills_conforms_to_the_model() {
    let mut cluster = start::<OrSet>(20, true);
    let mut client = cluster.client::<OrSet>(TIMEOUT);
    for round in 0..6 {
        for number in 0..20 {
            client.update(OrSetOp::Add(format!("{round}.{number}"))).unwrap();
        }
        // Two of the three replicas are always running.
        let id = round % 3;
        cluster.kill(id);
        client.update(OrSetOp::Add(format!("{round}"))).unwrap();
        cluster.run(id, false);
        cluster.wait_until_ready::<OrSet>(id);
        let mut reader = cluster.client::<OrSet>(TIMEOUT);
        reader.set_route(Route::Only(ReplicaId(id)));
        reader.query(()).unwrap();
    }
    let path = settle_and_stop::<OrSet>(&mut cluster);

    let summary = accepted(trace::check_directory(&path, &READY_MADE).unwrap());
    assert_eq!(summary.missing, Vec::<String>::new());
    assert_eq!((summary.boots, summary.killed, summary.updates), (9, 6, 126));
    assert!(summary.quiescent && summary.forged_requests == 0, "{summary:?}");
    eprintln!("{summary:?}");

    // The explorer omits timers that caused no message.
    let shown = trace::record_directory(&path, &READY_MADE).unwrap();
    let speaks = |step: &&chinwag_models::render::RunStep| step.action.starts_with("gossips to");
    let mut spoken = shown.run.steps.iter().filter(speaks);
    assert!(spoken.all(|step| !step.sent.is_empty() || !step.changes.is_empty()));
    let note =
        shown.notes.iter().find_map(|note| note.strip_prefix("Timer steps")?.strip_suffix('.'));
    let left_out = note.and_then(|note| note.rsplit(' ').next()?.parse::<usize>().ok()).unwrap();
    let most = summary.steps - left_out;
    assert!(left_out > 0 && shown.frames.len() <= most.min(5_000), "{left_out} of {most}");
}

#[test]
fn recording_with_ticks_conforms_to_the_model() {
    let mut cluster = start::<Store>(20, true);
    let mut client = cluster.client::<Store>(TIMEOUT);
    let value = Blob::Text("here".into());

    client.update(StoreOp::Write { key: "ann".into(), value, ttl_ms: Some(1) }).unwrap();
    wait_until("the key expires", || {
        client.query(StoreQuery::Get("ann".into())).unwrap().texts().is_empty()
    });
    let path = settle_and_stop::<Store>(&mut cluster);

    let summary = accepted(trace::check_directory(&path, &READY_MADE).unwrap());
    assert_eq!((summary.missing, summary.forged_requests), (Vec::new(), 0));
}

type Small = Trace<Instrumented<OrSet>>;
type SmallStep = TraceStep<Instrumented<OrSet>>;

#[test]
fn incomplete_recording_is_marked() {
    let directory = tempfile::tempdir().unwrap();
    let membership = chinwag::protocol::Membership::of(1);
    let node = chinwag::protocol::ReplicaManager::new(ReplicaId(0), membership);
    let header = TraceHeader::of(&node, ClusterId(1), ("counter", 1));
    let limit = 1_200;
    let mut recorder = Recorder::create(directory.path(), &header).unwrap().with_bytes_max(limit);
    let mut fx = chinwag::protocol::Effects::default();
    let state = node.start::<Counter>(chinwag::protocol::Replica::empty(1), &mut fx);
    let timer = chinwag::protocol::Input::<Counter>::Timer(Timer::Retry { number: 0 });
    for number in 0..10 {
        let input = if number == 0 { StepInput::Started } else { StepInput::Handled(&timer) };
        let step = Step {
            input,
            journal: &[],
            sends: &[],
            start_timers: &[],
            cancel_timers: &[],
            state: &state,
        };
        recorder.stepped(&step);
        Observer::<Counter>::about_to_commit(&mut recorder);
    }
    assert!(recorder.finish().unwrap_err().contains("it would be longer than 1200 bytes"));
    let read = Trace::<Counter>::read(directory.path()).unwrap();
    assert!(matches!(&read.boots[0].end, End::GaveUp(why) if why.contains("1200")));
    assert!(read.boots[0].steps.len() < 10, "some steps did not fit");
}

/// Files of a process that was killed before its recording had its final name, or just after.
#[test]
fn start_killed_before_its_first_line_leaves_no_gap() {
    let directory = tempfile::tempdir().unwrap();
    let node =
        chinwag::protocol::ReplicaManager::new(ReplicaId(0), chinwag::protocol::Membership::of(1));
    let header = TraceHeader::of(&node, ClusterId(1), ("counter", 1));
    let create = || Recorder::create(directory.path(), &header).unwrap();
    let unnamed = directory.path().join("rm0.unnamed");
    create();
    let named = directory.path().join(header.owner().file_name(0));
    for left in ["", "{\"format\":"] {
        fs::write(&unnamed, left).unwrap();
        create();
    }
    fs::hard_link(&named, &unnamed).unwrap();
    create();
    let read = Trace::<Counter>::read(directory.path()).unwrap();
    let numbers: Vec<_> = read.boots.iter().map(|boot| boot.header.boot).collect();
    assert_eq!(numbers, [0, 1, 2, 3]);
    assert!(!unnamed.exists());

    fs::write(&named, "").unwrap();
    let why = Trace::<Counter>::read(directory.path()).unwrap_err().to_string();
    assert!(why.contains("rm0.00000.jsonl:1: the file is empty"), "{why}");
}

/// Prints the ratio of the rates with and without recording, measured alternately in one run. There is no
/// limit, because the ratio depends on the machine. Run it with `cargo test --test deployed trace --
/// --ignored --nocapture`.
#[test]
#[ignore = "it measures"]
fn cost_of_recording() {
    let mut rates = [0.0; 2];
    let rounds = 3;
    for round in 0..2 * rounds {
        let records = round % 2 == 1;
        let mut cluster = start::<Counter>(20, records);
        let clients: Vec<_> = (0..8).map(|_| cluster.client::<Counter>(TIMEOUT)).collect();
        let begin = Instant::now();
        let count = |mut client: Client<Counter>| {
            let mut done = 0;
            while begin.elapsed() < Duration::from_secs(3) {
                client.update(1).unwrap();
                done += 1;
            }
            done
        };
        let total: u32 = thread::scope(|scope| {
            let all: Vec<_> = clients.into_iter().map(|c| scope.spawn(|| count(c))).collect();
            all.into_iter().map(|one| one.join().unwrap()).sum()
        });
        rates[usize::from(records)] += f64::from(total) / 3.0 / f64::from(rounds);
        let path = settle_and_stop::<Counter>(&mut cluster);
        if records {
            let bytes: u64 =
                fs::read_dir(&path).unwrap().map(|f| f.unwrap().metadata().unwrap().len()).sum();
            let begin = Instant::now();
            let summary = accepted(trace::check_directory(&path, &READY_MADE).unwrap());
            let rate = summary.steps as f64 / begin.elapsed().as_secs_f64();
            let each = bytes / summary.steps as u64;
            eprintln!("{} steps of {each} bytes, {rate:.0} steps/s; {summary:?}", summary.steps);
        }
    }
    let ratio = rates[1] / rates[0];
    eprintln!("updates/s without {:.0}, with {:.0}: {ratio:.2}", rates[0], rates[1]);
}
