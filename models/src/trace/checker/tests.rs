//! Tests the checker and the shadow with seeded bugs. A replay with faulty rules agrees with its own steps,
//! so only these two can detect the bug.

use super::{Checker, Replayer, ReplicaId};
use crate::{
    application::TAGS_MAX,
    mutants::MUTANTS,
    trace::{instrumented::Instrumented, shadow::Shadow},
};
use chinwag::{
    RequestId, Timestamp,
    protocol::{
        ClientId, Destination, Effects, Input, Membership, Message, Replica, ReplicaManager, Rules,
        Sender, Serial, Timer, Update,
    },
    services::Counter,
    telemetry::TraceInput,
    wire::{ClusterId, Codec},
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};

type S = Instrumented<Counter>;

const REPLICAS: u16 = 3;
const CLIENTS: usize = 3;
const RUNS: u64 = 150;
const STEPS: usize = 400;

/// A cluster in memory whose network loses, repeats and reorders, and whose clients go anywhere.
struct Run {
    replayers: Vec<Replayer<Counter>>,
    checker: Checker<Counter>,
    /// If present, the shadow checks the run instead of the checker.
    shadow: Option<Shadow>,
    flying: Vec<(Sender, ReplicaId, Message<S>)>,
    clients: [Timestamp; CLIENTS],
    outstanding: [Option<Update<S>>; CLIENTS],
    asked: [u64; CLIENTS],
    /// Maximum number of requests of each client.
    asks_max: u64,
    random: Xoshiro256PlusPlus,
}

impl Run {
    fn new(rules: &'static Rules, seed: u64) -> Self {
        let membership = Membership::of(REPLICAS);
        let codec = Codec::new(ClusterId::of("judge", "counter", membership), membership);
        let replayer = |id| {
            let node = ReplicaManager::new(id, membership).with_rules(rules);
            let mut replayer = Replayer::new(node, codec);
            let replica = Replica::empty(REPLICAS.into());
            replayer.state = Some(replayer.node.start(replica, &mut Effects::default()));
            replayer
        };
        Self {
            replayers: membership.members().map(replayer).collect(),
            checker: Checker::new(membership),
            shadow: None,
            flying: Vec::new(),
            clients: [(); CLIENTS].map(|()| membership.zero()),
            outstanding: [(); CLIENTS].map(|()| None),
            asked: [0; CLIENTS],
            asks_max: u64::MAX,
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
        }
    }

    /// Checked by every property.
    fn with_shadow(rules: &'static Rules, seed: u64) -> Self {
        let mut run = Self::new(rules, seed);
        let each = (TAGS_MAX / CLIENTS) as u64;
        let ids = (0..CLIENTS as u64).flat_map(|client| (1..=each).map(move |n| id(client, n)));
        let nodes = run.replayers.iter().map(|replayer| replayer.node.clone());
        run.shadow = Some(Shadow::of(Membership::of(REPLICAS), ids.zip(0..).collect(), nodes));
        run.asks_max = each;
        run
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end)
    }

    fn ask(&mut self) {
        let client = self.below(CLIENTS);
        if self.outstanding[client].is_none() && self.asked[client] < self.asks_max {
            self.asked[client] += 1;
            let id = id(client as u64, self.asked[client]);
            let prev = self.clients[client].clone();
            let acknowledged = id.serial;
            self.outstanding[client] = Some(Update { id, acknowledged, prev, op: 1 });
        }
        let to = ReplicaId(self.below(REPLICAS.into()) as u16);
        let Some(update) = self.outstanding[client].clone() else { return };
        let from = Sender::FrontEnd(update.id.front_end);
        self.flying.push((from, to, Message::Update(update)));
    }

    fn step(&mut self) -> Result<(), String> {
        match self.below(8) {
            0 => self.ask(),
            1 | 2 => {
                let at = self.below(REPLICAS.into());
                let to = self.below(REPLICAS.into());
                if at != to {
                    let to = ReplicaId(to as u16);
                    return self.handle(at, Input::Timer(Timer::Gossip { to }));
                }
            }
            _ if self.flying.is_empty() => {}
            3 => {
                let lost = self.below(self.flying.len());
                self.flying.swap_remove(lost);
            }
            kind => {
                let at = self.below(self.flying.len());
                let (from, to, message) = match kind {
                    4 => self.flying[at].clone(),
                    _ => self.flying.swap_remove(at),
                };
                return self.handle(to.index(), Input::Message(from, message));
            }
        }
        Ok(())
    }

    fn handle(&mut self, node: usize, input: Input<S>) -> Result<(), String> {
        let traced = match &input {
            Input::Message(from, message) => {
                TraceInput::Message { from: *from, message: message.clone() }
            }
            Input::Timer(timer) => TraceInput::Timer(*timer),
            Input::Request(_) | Input::Cancel(_) => unreachable!("clients are not replicas"),
        };
        let mut fx = Effects::default();
        let replayer = &mut self.replayers[node];
        let state = replayer.state.as_mut().expect("all have started");
        replayer.node.handle(state, input, &mut fx);
        for (to, message) in fx.sends.drain(..) {
            match (to, message) {
                (Destination::Replica(peer), message) => {
                    self.flying.push((Sender::Replica(ReplicaId(node as u16)), peer, message));
                }
                (Destination::FrontEnd(front_end), Message::UpdateReply { id, ts, .. }) => {
                    let client = front_end.0 as usize;
                    if self.outstanding[client].as_ref().is_some_and(|update| update.id == id) {
                        self.outstanding[client] = None;
                        self.clients[client].merge(&ts);
                    }
                }
                _ => {}
            }
        }
        match &mut self.shadow {
            Some(shadow) => {
                shadow.step(node, &traced);
                let told = |(invariant, why)| [vec![invariant], why].concat().join("\n");
                shadow.check().map_err(told)
            }
            None => self.checker.step(&self.replayers, node, &fx.journal),
        }
    }

    /// Repeats all messages until the cluster is idle, and then checks the final state.
    fn settle(&mut self) -> Result<bool, String> {
        for _ in 0..20 {
            for (from, to, message) in std::mem::take(&mut self.flying) {
                self.handle(to.index(), Input::Message(from, message))?;
            }
            for (at, to) in (0..9).map(|i| (i / 3, ReplicaId(i as u16 % 3))) {
                if at != to.index() {
                    self.handle(at, Input::Timer(Timer::Gossip { to }))?;
                }
            }
        }
        match &self.shadow {
            Some(_) => Ok(true),
            None => self.checker.end(&self.replayers),
        }
    }
}

fn id(client: u64, number: u64) -> RequestId {
    let serial = Serial { incarnation: 0, number };
    RequestId { front_end: ClientId(client), serial }
}

/// Returns the first complaint of the checker about many runs with these rules.
fn mismatch(
    rules: &'static Rules,
    runs: u64,
    begin: fn(&'static Rules, u64) -> Run,
) -> Option<String> {
    (0..runs).find_map(|seed| {
        let mut run = begin(rules, seed);
        let steps = (0..STEPS).try_for_each(|_| run.step());
        steps.and_then(|()| run.settle().map(drop)).err()
    })
}

#[test]
fn the_judge_accepts_the_protocol_and_sees_quiet_ends() {
    assert_eq!(mismatch(&chinwag::protocol::rules::STANDARD, RUNS, Run::new), None);
    let mut run = Run::new(&chinwag::protocol::rules::STANDARD, 0);
    (0..STEPS).try_for_each(|_| run.step()).unwrap();
    assert_eq!(run.settle(), Ok(true));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn each_property_of_the_judge_detects_wrong_rules() {
    let found = MUTANTS.iter().filter_map(|m| Some((m.name, mismatch(m.rules, RUNS, Run::new)?)));
    let found: Vec<_> = found.collect();
    let by = |invariant: &str| found.iter().filter(|(_, why)| why.contains(invariant)).count();
    for invariant in [
        "must cover only its dependencies",
        "which is not applied",
        "before its dependency",
        "must create only one record of",
        "assumes that",
        "discards records up to",
        "records, but",
        "must be journalled only once",
    ] {
        assert!(by(invariant) > 0, "{invariant} finds out nothing: {found:?}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn the_shadow_accepts_the_protocol() {
    assert_eq!(mismatch(&chinwag::protocol::rules::STANDARD, SHADOWED, Run::with_shadow), None);
}

/// These runs have no client observations, read-only replicas, crashes or final state. The models and the
/// simulator cover these.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn shadow_detects_seeded_bugs_by_many_properties() {
    for (name, invariant) in FOUND {
        let mutant = MUTANTS.iter().find(|mutant| mutant.name == name).expect(name);
        let why = mismatch(mutant.rules, RUNS, Run::with_shadow);
        assert!(why.as_ref().is_some_and(|why| why.starts_with(invariant)), "{name}: {why:?}");
        // The complaint names the replica, the record and the timestamps.
        let is_explained = |why: &String| why.lines().count() > 2 && !why.contains("not so here");
        assert!(why.as_ref().is_some_and(is_explained), "{name}: {why:?}");
    }
}

/// The number of runs with correct rules in which every property is checked after each step.
const SHADOWED: u64 = 10;

const FOUND: [(&str, &str); 13] = [
    ("records duplicates", "a replica records an update once"),
    ("records acknowledged requests again", "an update is applied at most once"),
    ("drops duplicates silently", "an isolated replica still serves clients"),
    ("answers duplicates with the value's timestamp", "a reply covers every record of its update"),
    (
        "omits dependencies from a timestamp",
        "an update's timestamp is its dependencies plus itself",
    ),
    ("numbers updates by the client's timestamp", "timestamps are unique"),
    ("counts dependencies as received", "the log has no gaps"),
    ("ignores missing dependencies", "the value contains only received updates"),
    ("scans blocked updates only once", "nothing stays blocked once its dependencies are met"),
    (
        "has no deduplication table",
        "the value contains exactly the updates that its timestamp covers",
    ),
    ("assumes that sent messages arrive", "a replica never overestimates the data of a peer"),
    ("overwrites a row of its timestamp table", "timestamps never decrease"),
    (
        "discards records that a majority has",
        "a log record is discarded only after every replica has it",
    ),
];
