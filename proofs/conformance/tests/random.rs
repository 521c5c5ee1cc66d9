//! Compares random steps of larger clusters with the proved ones. There are three strategies to choose the
//! steps.

use crate::support::{changes, comparison};
use changes::{Change, changed};
use chinwag_conformance::{Mismatch, Oracle};
use chinwag_models::{
    seeded_bugs::Variant,
    test_cluster::{Numbered, Setting, Step},
};
use chinwag_proto::{
    causal::{RequestId, Timestamp},
    service::{AppliedUpdate, Hashable, Service},
};
use proptest::{
    prelude::*,
    test_runner::{Config, RngAlgorithm, TestError, TestRng, TestRunner},
};
use serde::{Deserialize, Serialize};
use std::cell::Cell;

/// Maximum number of steps in one run.
const STEPS_MAX: usize = 120;

/// Records each call with its arguments. So it shows in which order a replica executes updates.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Calls(Vec<Arguments>);

type Arguments = (Call, RequestId, u64, Vec<u64>, Vec<u64>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Call {
    Apply,
    MergeDuplicate,
}

impl Calls {
    fn record(&mut self, call: Call, update: AppliedUpdate<'_, u64>) {
        let counts = |ts: &Timestamp| ts.entries().map(|(_, count)| count).collect();
        self.0.push((call, update.id, *update.op, counts(update.prev), counts(update.ts)));
    }
}

impl Service for Calls {
    type Op = u64;
    type Query = ();
    type Answer = Self;

    fn apply(&mut self, update: AppliedUpdate<'_, u64>) {
        self.record(Call::Apply, update);
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, u64>) {
        self.record(Call::MergeDuplicate, update);
    }

    fn answer(&self, (): &()) -> Self {
        self.clone()
    }
}

impl Numbered for Calls {
    fn op(number: u64) -> u64 {
        number
    }

    fn query(_: u64) {}
}

/// The initial count of each replica: zero, or just below a number at which a narrower integer would
/// overflow.
fn first_counts() -> BoxedStrategy<u64> {
    let below = |limit: u64| (1..=3_u64).prop_map(move |distance| limit - distance);
    prop_oneof![
        3 => Just(0),
        2 => below(1 << 8),
        2 => below(1 << 16),
        2 => below(1 << 32),
        1 => Just(u64::MAX - 10_000),
    ]
    .boxed()
}

/// Clusters of up to seven replicas.
fn clusters() -> BoxedStrategy<Setting> {
    let membership = (1..=7u16, 1..=3usize, 1..=2u16);
    let ways = (0..=3u32, any::<bool>(), any::<bool>(), any::<bool>());
    let setting = (membership, ways, first_counts()).prop_map(|(membership, ways, first)| {
        let (replicas, clients, copies) = membership;
        let (batch, pulls, ring, relays) = ways;
        Setting { replicas, clients, copies, batch, pulls, ring, relays, first_count: first }
    });
    setting.boxed()
}

/// Clusters of three replicas and three clients: the smallest in which an update becomes stable together
/// with an update that it depends on.
fn three_replicas() -> BoxedStrategy<Setting> {
    let setting = |(batch, pulls, first)| {
        let replicas = 3;
        let clients = 3;
        let copies = 1;
        let ring = false;
        let relays = false;
        Setting { replicas, clients, copies, batch, pulls, ring, relays, first_count: first }
    };
    (0..=3u32, any::<bool>(), first_counts()).prop_map(setting).boxed()
}

/// Chooses among all possible steps with equal probability.
fn uniform() -> BoxedStrategy<Step> {
    (0..usize::MAX).prop_map(Step::Any).boxed()
}

/// Chooses first the kind of step, and then a step of this kind.
fn by_kind() -> BoxedStrategy<Step> {
    let n = 0..64usize;
    let m = 0..9u16;
    prop_oneof![
        5 => n.clone().prop_map(Step::Update),
        1 => n.clone().prop_map(Step::Independent),
        2 => n.clone().prop_map(Step::Query),
        1 => (n.clone(), n.clone()).prop_map(|(a, b)| Step::Tell(a, b)),
        3 => (n.clone(), m.clone()).prop_map(|(a, b)| Step::Turn(a, b)),
        1 => n.clone().prop_map(Step::Retry),
        1 => n.clone().prop_map(Step::RestartClient),
        1 => (m.clone(), any::<u64>()).prop_map(|(a, b)| Step::Forge(a, b)),
        16 => n.clone().prop_map(Step::Deliver),
        1 => n.clone().prop_map(Step::Drop),
        2 => n.clone().prop_map(Step::Duplicate),
        2 => n.clone().prop_map(|n| Step::Fragment(n, 1)),
        8 => (m.clone(), m.clone()).prop_map(|(a, b)| Step::Tick(a, b)),
        1 => m.prop_map(Step::Restart),
    ]
    .boxed()
}

/// Chooses larger steps, so that short runs make progress: requests with their replies, and gossip that
/// arrives, sometimes in reverse order.
fn runs() -> BoxedStrategy<Step> {
    let n = 0..64usize;
    let m = 0..9u16;
    let post = (n.clone(), m.clone()).prop_map(|(a, b)| Step::Post(a, b));
    prop_oneof![
        8 => post,
        2 => (n.clone(), m.clone()).prop_map(|(a, b)| Step::Read(a, b)),
        6 => (m.clone(), m.clone()).prop_map(|(a, b)| Step::Gossip(a, b)),
        3 => (m.clone(), m.clone()).prop_map(|(a, b)| Step::GossipBackwards(a, b)),
        2 => (m.clone(), m.clone()).prop_map(|(a, b)| Step::Tick(a, b)),
        2 => m.clone().prop_map(Step::Flood),
        1 => n.prop_map(Step::Retry),
        1 => m.prop_map(Step::Restart),
    ]
    .boxed()
}

/// The number of random runs that look for a seeded bug. For the correct protocol, proptest's settings give
/// the number.
const BUG_SEARCH_CASES: u32 = 1_024;

/// Plays random runs, the same ones each time. Returns the number of steps that were equal, and the first
/// difference, if any.
fn play<S: Numbered + Hashable>(
    oracle: &Oracle,
    settings: BoxedStrategy<Setting>,
    steps: BoxedStrategy<Step>,
    variant: Variant,
    config: Config,
) -> (usize, Option<(&'static str, String)>) {
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let compared = Cell::new(0);
    let part = Cell::new(None);
    let whole = (settings, proptest::collection::vec(steps, 0..STEPS_MAX));
    let config = Config { failure_persistence: None, ..config };

    let end = TestRunner::new_with_rng(config, rng).run(&whole, |(setting, steps)| {
        let mut cluster = comparison::cluster::<S>(oracle, &setting, variant);
        let end =
            cluster.check().and_then(|()| steps.iter().try_for_each(|step| cluster.play(step)));
        if part.get().is_none() {
            compared.set(compared.get() + cluster.hook.compared);
        }

        end.map_err(|mismatch| {
            let Mismatch::Differs { part: what, .. } = mismatch else { panic!("{mismatch}") };
            part.set(Some(part.get().unwrap_or(what)));
            TestCaseError::fail(mismatch.to_string())
        })
    });

    match end {
        Ok(()) => (compared.get(), None),
        Err(TestError::Fail(reason, run)) => {
            let part = part.get().expect("something differed");
            (compared.get(), Some((part, format!("{reason}\n{run:#?}"))))
        }
        Err(TestError::Abort(reason)) => panic!("{reason}"),
    }
}

/// Compares at least this many steps of the protocol. The runs are the same each time. To compare more steps,
/// run `PROPTEST_CASES=20000 cargo test --release -p chinwag-conformance --test conformance random`.
fn assert_conforms<S: Numbered + Hashable>(
    times: u32,
    settings: BoxedStrategy<Setting>,
    steps: BoxedStrategy<Step>,
    at_least: usize,
) {
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    let config = Config::default();
    let config = Config { cases: config.cases.saturating_mul(times), ..config };

    let (compared, differs) = play::<S>(&oracle, settings, steps, Variant::CORRECT, config);

    if let Some((_, run)) = differs {
        panic!("{run}");
    }
    println!("{compared} steps compared");
    if std::env::var_os("PROPTEST_CASES").is_none() {
        assert!(compared >= at_least, "only {compared} steps were compared");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_chosen_uniformly_equal_the_proved_ones() {
    assert_conforms::<Calls>(4, clusters(), uniform(), 25_000);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_chosen_by_kind_equal_the_proved_ones() {
    assert_conforms::<Calls>(4, clusters(), by_kind(), 20_000);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_of_short_runs_equal_the_proved_ones() {
    assert_conforms::<Calls>(1, clusters(), runs(), 20_000);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_of_three_replicas_equal_the_proved_ones() {
    assert_conforms::<Calls>(1, three_replicas(), runs(), 20_000);
}

// ---- seeded bugs ----

fn find_bug(
    oracle: &Oracle,
    settings: BoxedStrategy<Setting>,
    steps: BoxedStrategy<Step>,
    variant: Variant,
) -> Option<&'static str> {
    let config = Config { cases: BUG_SEARCH_CASES, max_shrink_iters: 0, ..Config::default() };
    play::<Calls>(oracle, settings, steps, variant, config).1.map(|(part, _)| part)
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn each_strategy_finds_seeded_bugs() {
    let oracle = Oracle::new().expect("the checked-in functions can be read");

    for bug in [
        "records duplicates",
        "stamps with the replica timestamp",
        "applies duplicates",
        "drops queries that must wait",
        "records known updates again",
        "sends only its own records",
        "overwrites a row of its timestamp table",
        "never acknowledges gossip",
        "discards records that a quorum has",
    ] {
        for steps in [uniform(), by_kind(), runs()] {
            assert!(
                find_bug(&oracle, clusters(), steps, Variant::with_bug(bug)).is_some(),
                "{bug}"
            );
        }
    }
}

/// The value of [`Calls`] shows the order of execution, so each strategy finds this bug.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn each_strategy_finds_execution_in_key_order() {
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    let naive = Variant::with_bug("applies in key order");
    let found = |steps| find_bug(&oracle, three_replicas(), steps, naive);

    assert_eq!([found(uniform()), found(by_kind()), found(runs())], [Some("value"); 3]);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn each_strategy_finds_narrow_comparisons() {
    let oracle = Oracle::new().expect("the checked-in functions can be read");
    for bits in [8, 16, 32] {
        let variant = Variant::with_bug(&format!("compares only {bits} bits of a count"));
        for steps in [uniform(), by_kind(), runs()] {
            assert!(find_bug(&oracle, clusters(), steps, variant).is_some(), "{bits} bits");
        }
    }
}

/// The reverse test: the protocol is correct, and the extracted function is changed.
#[test]
fn changed_function_is_found() {
    for (function, body) in [
        ("is_stable", "True"),
        ("before_in_rank", "False"),
        ("may_forget", "False"),
        ("with_table", "s"),
    ] {
        let oracle = changed(&[Change::Body(function, body)]);
        let found = find_bug(&oracle, clusters(), runs(), Variant::CORRECT)
            .or_else(|| find_bug(&oracle, three_replicas(), runs(), Variant::CORRECT));
        println!("{function}: {found:?}");
        assert!(found.is_some(), "{function}");
    }
}
