//! Tests the checker and the shadow with seeded bugs. A replay with faulty rules agrees with its own steps,
//! so only these two can detect the bug.

use chinwag::{
    ReplicaId, RequestId,
    protocol::{
        ClientId, Effects, Input, ManagerState, Membership, ReplicaManager, Routing, Rules, Sender,
        Serial, rules::STANDARD,
    },
    services::Counter,
    telemetry::TraceInput,
};
use chinwag_models::{
    application::TAGS_MAX,
    mutants::MUTANTS,
    test_cluster::{Hook, TestCluster, TestReplica, pairs},
    trace::{Checker, Instrumented, Shadow},
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};

type S = Instrumented<Counter>;

const REPLICAS: u16 = 3;
const CLIENTS: usize = 3;
const RUNS: u64 = 150;
const STEPS: usize = 400;

/// Shows each step to the checker or to the shadow.
struct Observer {
    states: Vec<Option<ManagerState<S>>>,
    checker: Checker<Counter>,
    /// If present, the shadow checks the run instead of the checker.
    shadow: Option<Shadow>,
}

impl Hook<S> for Observer {
    type Failure = String;

    fn replica_started(&mut self, replica: &TestReplica<S>) -> Result<(), String> {
        self.states.push(replica.state.clone());
        Ok(())
    }

    fn before_replica_step(
        &mut self,
        node: &ReplicaManager,
        _: &ManagerState<S>,
        input: &Input<S>,
    ) -> Result<(), String> {
        let Some(shadow) = &mut self.shadow else { return Ok(()) };
        let traced = match input.clone() {
            Input::Message(from, message) => TraceInput::Message { from, message },
            Input::Timer(timer) => TraceInput::Timer(timer),
            Input::Trim(_) | Input::Clock(_) => {
                unreachable!("these runs have no group records or ticks")
            }
            Input::Request(_) | Input::Cancel(_) => unreachable!("clients are not replicas"),
        };
        shadow.step(node.id.index(), &traced);
        shadow.check().map_err(|(invariant, why)| [vec![invariant], why].concat().join("\n"))
    }

    fn after_replica_step(
        &mut self,
        node: &ReplicaManager,
        state: &ManagerState<S>,
        fx: &Effects<S>,
    ) -> Result<(), String> {
        if self.shadow.is_some() {
            return Ok(());
        }
        self.states[node.id.index()] = Some(state.clone());
        self.checker.step(&borrowed(&self.states), node.id.index(), &fx.journal)
    }
}

fn borrowed(states: &[Option<ManagerState<S>>]) -> Vec<Option<&ManagerState<S>>> {
    states.iter().map(Option::as_ref).collect()
}

/// A cluster whose network loses, repeats and reorders, and whose clients go anywhere.
struct Run {
    cluster: TestCluster<S, Observer>,
    /// Maximum number of requests of each client.
    requests_max: u64,
    rng: Xoshiro256PlusPlus,
}

impl Run {
    fn new(rules: &'static Rules, seed: u64) -> Self {
        let membership = Membership::of(REPLICAS);
        let observer =
            Observer { states: Vec::new(), checker: Checker::new(membership), shadow: None };
        let mut cluster = TestCluster::new(membership, rules, observer, |_| ());
        for _ in 0..CLIENTS {
            cluster.client_with(Routing::Any, |node| *node = node.clone().with_rules(&STANDARD));
        }
        Self { cluster, requests_max: u64::MAX, rng: Xoshiro256PlusPlus::seed_from_u64(seed) }
    }

    /// Checked by every property.
    fn with_shadow(rules: &'static Rules, seed: u64) -> Self {
        let mut run = Self::new(rules, seed);
        let each = (TAGS_MAX / CLIENTS) as u64;
        let id = |client, number| RequestId {
            front_end: ClientId(client),
            serial: Serial { incarnation: 0, number },
        };
        let ids = (0..CLIENTS as u64).flat_map(|client| (0..each).map(move |n| id(client, n)));
        let nodes = run.cluster.replicas.iter().map(|replica| replica.node.clone());
        run.cluster.hook.shadow =
            Some(Shadow::of(Membership::of(REPLICAS), ids.zip(0..).collect(), nodes));
        run.requests_max = each;
        run
    }

    fn step(&mut self) -> Result<(), String> {
        let Self { cluster, rng, .. } = self;
        let [a, b] = [(); 2].map(|()| ReplicaId(rng.random_range(0..REPLICAS)));
        let client = rng.random_range(0..CLIENTS);
        let index = rng.random_range(0..cluster.network.len().max(1));
        match rng.random_range(0..8) {
            0 => {
                cluster.turn_to(client, a);
                cluster.retry(client);
                let sender = &cluster.clients[client];
                if sender.is_idle() && sender.state.next < self.requests_max {
                    cluster.update(client, 1);
                }
            }
            1 | 2 => cluster.tick(a, b),
            _ if cluster.network.is_empty() => {}
            3 => drop(cluster.network.remove(index)),
            4 => cluster.arrive(cluster.network[index].clone()),
            _ => cluster.deliver(index),
        }
        cluster.deliver_where(|packet| matches!(packet.to, Sender::FrontEnd(_)));
        cluster.check()
    }

    /// Performs all steps, and settles.
    fn finish(mut self) -> Result<bool, String> {
        for _ in 0..STEPS {
            self.step()?;
        }
        self.settle()
    }

    /// Repeats all messages until the cluster is idle, and then checks the final state.
    fn settle(&mut self) -> Result<bool, String> {
        let cluster = &mut self.cluster;
        for _ in 0..20 {
            cluster.deliver_where(|_| true);
            for (from, to) in pairs(cluster.membership) {
                cluster.tick(from, to);
            }
        }
        cluster.check()?;
        match &cluster.hook.shadow {
            Some(_) => Ok(true),
            None => cluster.hook.checker.end(&borrowed(&cluster.hook.states)),
        }
    }
}

/// Returns the first complaint of the checker about many runs with these rules.
fn first_violation(
    rules: &'static Rules,
    runs: u64,
    begin: fn(&'static Rules, u64) -> Run,
) -> Option<String> {
    (0..runs).find_map(|seed| begin(rules, seed).finish().err())
}

#[test]
fn the_checker_accepts_the_protocol_and_sees_quiet_ends() {
    assert_eq!(first_violation(&STANDARD, RUNS, Run::new), None);
    assert_eq!(Run::new(&STANDARD, 0).finish(), Ok(true));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn each_property_of_the_checker_detects_wrong_rules() {
    let found =
        MUTANTS.iter().filter_map(|m| Some((m.name, first_violation(m.rules, RUNS, Run::new)?)));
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
    assert_eq!(first_violation(&STANDARD, SHADOWED, Run::with_shadow), None);
}

/// These runs have no client observations, crashes or final state. The models and the
/// simulator cover these.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn shadow_detects_seeded_bugs_by_many_properties() {
    for (name, invariant) in FOUND {
        let mutant = MUTANTS.iter().find(|mutant| mutant.name == name).expect(name);
        // A run ends at its first violation, and it depends on the schedule which property that is.
        let mut complaints =
            (0..RUNS).filter_map(|seed| Run::with_shadow(mutant.rules, seed).finish().err());
        let why = complaints.find(|why| why.starts_with(invariant));
        let why = why.unwrap_or_else(|| panic!("{name} never violates {invariant:?}"));
        // The complaint names the replica, the record and the timestamps.
        assert!(why.lines().count() > 2 && !why.contains("not so here"), "{name}: {why}");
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
