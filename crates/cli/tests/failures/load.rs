//! Clients that work during the faults, and the check of their observations.
//!
//! Clients add elements to a set, each element once, and read the whole set from random replicas. For the
//! history checker, each element is a key that is written once, and a read returns all keys at once.

use super::{
    cluster::{CLIENTS, Cluster, REPLICAS, read_at},
    proxy::End,
    seeds::rng_of,
};
use crate::common::history::{History, Outcome};
use crate::common::processes::{TIMEOUT, connect, wait_until};
use chinwag_node::{
    config::Config,
    session::{ClientError, Route},
};
use chinwag_proto::ReplicaId;
use chinwag_services::{OrSet, OrSetOp};
use rand::RngExt;
use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst},
    },
    thread,
    time::Duration,
};

/// The time limit of an update. After it, the client continues without knowing the outcome.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The time limit of a query. It is short, because the replica may be unreachable.
const READ_TIMEOUT: Duration = Duration::from_millis(250);

/// An operation of a session, with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Added(String, Outcome),
    Read(BTreeSet<String>),
}

/// The operations of each session, in order.
pub type Sessions = Vec<Vec<Event>>;

/// The operations of all clients so far.
#[derive(Debug, Default)]
pub struct Progress {
    stop: AtomicBool,
    acknowledged: [AtomicUsize; CLIENTS],
    read: [AtomicUsize; CLIENTS],
}

impl Progress {
    pub fn acknowledged(&self, client: usize) -> usize {
        self.acknowledged[client].load(SeqCst)
    }

    /// Waits until a client has received this many more answers.
    pub fn wait_to_read(&self, client: usize, more: usize) {
        let read = || self.read[client].load(SeqCst);
        let before = read();
        wait_until("a client is answered", || read() >= before + more);
    }

    /// Waits until each of these clients has this many more acknowledged updates.
    pub fn wait(&self, clients: &[usize], more: usize) {
        let before: Vec<_> = clients.iter().map(|client| self.acknowledged(*client)).collect();
        wait_until("updates are acknowledged", || {
            let mut both = clients.iter().zip(&before);
            both.all(|(client, before)| self.acknowledged(*client) >= before + more)
        });
    }
}

/// Stops the clients, also when a test fails.
struct StopsClients<'a>(&'a Progress);

impl Drop for StopsClients<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, SeqCst);
    }
}

/// Runs clients while `disturb` causes faults. Then ends the faults of the network, and lets each session
/// read once more from every replica.
pub fn under_load(
    seed: u64,
    cluster: &mut Cluster,
    disturb: impl FnOnce(&mut Cluster, &Progress),
) -> Sessions {
    let progress = Arc::<Progress>::default();
    let start = |number| {
        let config = cluster.as_seen_by(End::Client(number));
        let progress = Arc::clone(&progress);
        thread::spawn(move || work(seed, &config, number, &progress))
    };
    let clients: Vec<_> = (0..CLIENTS).map(start).collect();
    {
        let _stops = StopsClients(&progress);
        progress.wait(&[0, 1, 2], 1);
        disturb(cluster, &progress);
        cluster.network.calm();
    }
    clients.into_iter().map(|client| client.join().unwrap()).collect()
}

fn work(seed: u64, config: &Config, number: usize, progress: &Progress) -> Vec<Event> {
    let mut client = connect::<OrSet>(config, UPDATE_TIMEOUT);
    let mut rng = rng_of([seed, 77, number as u64]);
    let mut events = Vec::new();
    for count in 0.. {
        if progress.stop.load(SeqCst) {
            break;
        }
        let element = format!("{number}.{count}");
        let outcome = match client.update(OrSetOp::Add(element.clone())) {
            Ok(_) => Outcome::Committed,
            Err(ClientError::OutcomeUnknown { .. }) => Outcome::Unknown,
            Err(_) => Outcome::Failed,
        };
        events.push(Event::Added(element, outcome));
        let counted = usize::from(outcome == Outcome::Committed);
        progress.acknowledged[number].fetch_add(counted, SeqCst);
        if rng.random_bool(0.4) {
            client.set_timeout(READ_TIMEOUT);
            client.set_route(Route::Only(ReplicaId(rng.random_range(0..REPLICAS))));
            if let Ok(answer) = client.query(()) {
                events.push(Event::Read(answer));
                progress.read[number].fetch_add(1, SeqCst);
            }
            client.set_route(Route::Fastest);
            client.set_timeout(UPDATE_TIMEOUT);
        }
        thread::sleep(Duration::from_millis(rng.random_range(2..=8)));
    }
    client.set_timeout(TIMEOUT);
    events.extend((0..REPLICAS).map(|id| Event::Read(read_at(&mut client, id))));
    events
}

/// Checks the replies to clients and the final answers of the replicas.
///
/// No acknowledged update is lost, every element was added by a client, and all answers are equal. The
/// history is causally consistent and keeps all session guarantees.
pub fn verdict(sessions: &Sessions, answers: &[BTreeSet<String>]) -> Result<(), String> {
    if let Some(other) = answers.iter().find(|answer| **answer != answers[0]) {
        let differ: Vec<_> = other.symmetric_difference(&answers[0]).collect();
        return Err(format!("replicas differ in {differ:?}"));
    }
    let lost: Vec<_> =
        added(sessions, |o| o == Outcome::Committed).filter(|e| !answers[0].contains(*e)).collect();
    if !lost.is_empty() {
        return Err(format!("acknowledged, then lost: {lost:?}"));
    }
    let asked: BTreeSet<_> = added(sessions, |o| o != Outcome::Failed).collect();
    let invented: Vec<_> = answers[0].iter().filter(|element| !asked.contains(element)).collect();
    if !invented.is_empty() {
        return Err(format!("no client asked for {invented:?}, or it was refused"));
    }
    judged(sessions)
}

fn added(sessions: &Sessions, fits: fn(Outcome) -> bool) -> impl Iterator<Item = &String> {
    sessions.iter().flatten().filter_map(move |event| match event {
        Event::Added(element, outcome) if fits(*outcome) => Some(element),
        _ => None,
    })
}

/// Returns the result of the history checker.
fn judged(sessions: &Sessions) -> Result<(), String> {
    let all: BTreeSet<_> = added(sessions, |o| o != Outcome::Failed).collect();
    let mut history = History::default();
    for (number, session) in sessions.iter().enumerate() {
        let name = format!("client {number}");
        // A write that a session has read once stays in its dependencies, so the history lists only the
        // missing elements of each read.
        let mut met = BTreeSet::new();
        for event in session {
            match event {
                Event::Added(element, outcome) => history.write(&name, element, "in", *outcome),
                Event::Read(seen) => {
                    let mut found = Vec::new();
                    for &element in all.iter().filter(|element| !seen.contains(**element)) {
                        found.push((element.clone(), None));
                    }
                    for element in seen.iter().filter(|element| met.insert(*element)) {
                        found.push((element.clone(), Some("in".into())));
                    }
                    history.read_all(&name, found);
                }
            }
        }
    }
    history.check().map_err(|violation| format!("the history is not causal: {violation}"))
}
