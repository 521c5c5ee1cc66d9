//! Compares every step of every replica in the small models with the proved one, and the reactions of their
//! clients. With a seeded bug, some step must differ.

use crate::support;
use chinwag_conformance::{Mismatch, Oracle};
use chinwag_model_catalogue::{
    catalogue::{self, CATALOGUE},
    model::{Family, Model, Tier},
};
use chinwag_models::seeded_bugs::{DriverBug, Expected, SEEDED_BUGS, SeededBug, Variant};
use chinwag_proto::node::Limits;
use std::{
    collections::BTreeSet,
    sync::{
        Mutex,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    thread,
};
use support::{Compared, compare};

/// Models with more states take too long for every test run.
const SMALL_STATES_MAX: u64 = 610_000;

/// Models with more states have never been compared completely, because that takes too long.
const DEEP_STATES_MAX: u64 = 20_000_000;

/// Maximum number of states that the test searches in each model of membership.
const MEMBERSHIP_STATES_MAX: u64 = 20_000;

fn oracle() -> Oracle {
    Oracle::new().expect("the checked-in functions can be read")
}

/// Compares all steps in these models, or those in their first states that the proofs cover. Returns the sums
/// of their counts.
fn compare_all(models: &[&Model], states_max: Option<u64>) -> Compared {
    let next = AtomicUsize::new(0);
    let sum = Mutex::new(Compared::default());
    let work = || {
        let oracle = oracle();
        while let Some(model) = models.get(next.fetch_add(1, Relaxed)) {
            let (report, compared) = compare(&oracle, model, Variant::CORRECT, states_max);
            let compared = compared.unwrap_or_else(|(what, mismatch)| {
                panic!("{}: {what}\n{mismatch}", model.name);
            });
            let is_complete = report.is_exhaustive() && compared.unproved == 0;
            assert!(is_complete || states_max.is_some(), "{}", model.name);
            println!("{:16} {compared:?}", model.name);

            let mut sum = sum.lock().expect("no other thread panicked");
            sum.steps += compared.steps;
            sum.steps_after_loss += compared.steps_after_loss;
            sum.transitions += compared.transitions;
            sum.client_steps += compared.client_steps;
        }
    };

    let threads = thread::available_parallelism().map_or(1, |n| n.get().min(models.len()));
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    sum.into_inner().expect("no other thread panicked")
}

/// Returns whether a model can use something that the extracted functions lack: immediate updates, feeds,
/// held replies, handshakes, restores, checked updates, or the low limits of the outage models.
fn is_beyond_proofs(model: &Model) -> bool {
    matches!(
        model.family(),
        Family::Immediate
            | Family::Observed
            | Family::Outage
            | Family::Handshake
            | Family::ReadReplicas
            | Family::Reconfiguration
            | Family::Store
    )
}

/// Returns the selected models, the largest first.
fn models(fits: impl Fn(&Model) -> bool) -> Vec<&'static Model> {
    let mut models: Vec<_> = CATALOGUE.iter().filter(|m| !is_beyond_proofs(m) && fits(m)).collect();
    models.sort_by_key(|model| std::cmp::Reverse(model.expected_size.0));
    models
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_in_the_small_models_equal_the_proved_ones() {
    let is_proved = |model: &Model| model.limits == Limits::STANDARD;
    let small = models(|m| m.expected_size.0 <= SMALL_STATES_MAX && is_proved(m));
    let Compared { steps, transitions, client_steps, .. } = compare_all(&small, None);
    assert_eq!((small.len(), steps, transitions, client_steps), (47, 98_486, 22_052_758, 2_295));
}

/// These models are large, and some have restores or immediate updates. So this test takes the steps in their
/// first states, as far as the proofs cover them.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_in_the_models_of_membership_equal_the_proved_ones() {
    let has_membership = |model: &&Model| {
        matches!(model.family(), Family::ReadReplicas | Family::Reconfiguration)
            && model.limits == Limits::STANDARD
    };
    let models: Vec<_> = CATALOGUE.iter().filter(has_membership).collect();

    let Compared { steps, steps_after_loss, client_steps, .. } =
        compare_all(&models, Some(MEMBERSHIP_STATES_MAX));

    // Fingerprints order the eager deliveries, so another hash function reaches other states first.
    assert_eq!((models.len(), steps, steps_after_loss, client_steps), (46, 21_051, 2_720, 362));
}

/// Run it with `cargo test --release -p chinwag-conformance --test conformance -- --ignored larger`.
#[test]
#[ignore = "half a minute, optimised"]
fn steps_in_the_larger_models_equal_the_proved_ones() {
    let larger =
        models(|model| model.expected_size.0 > SMALL_STATES_MAX && model.tier() != Tier::All);
    let Compared { steps, transitions, .. } = compare_all(&larger, None);
    assert_eq!((larger.len(), steps, transitions), (7, 29_055, 68_368_073));
}

/// Run it with `--ignored deep`.
#[test]
#[ignore = "minutes, optimised"]
fn steps_in_the_deep_models_equal_the_proved_ones() {
    let deep =
        models(|model| model.expected_size.0 <= DEEP_STATES_MAX && model.tier() == Tier::All);
    let Compared { steps, transitions, .. } = compare_all(&deep, None);
    assert_eq!((deep.len(), steps, transitions), (3, 8_030, 281_749_042));
}

// ---- seeded bugs ----

/// Models of different kinds, in which the test looks for a seeded bug.
const BUG_SEARCH_MODELS: [&str; 9] = [
    "forged-timestamp",
    "forged-peer-entry",
    "monotonic-reads",
    "no-pulls",
    "client-messages",
    "set",
    "fragments",
    "late-duplicates",
    "bank-crash",
];

/// Maximum number of states that the test searches in each of [`BUG_SEARCH_MODELS`].
const BUG_SEARCH_STATES_MAX: u64 = 5_000;

/// Returns the model that reveals a seeded bug, and the part that differs there.
fn find_bug(oracle: &Oracle, seeded_bug: &SeededBug) -> Option<(&'static str, &'static str)> {
    // Some consensus bugs show only after many steps.
    let own = match seeded_bug.expected {
        Expected::Killed { model, .. } => Some((model, 100 * BUG_SEARCH_STATES_MAX)),
        Expected::Equivalent(_) => None,
    };
    // A short search of the bug's own model finds most bugs.
    let likely = own
        .map(|(model, _)| model)
        .filter(|model| catalogue::find(model).is_some_and(|m| m.limits == Limits::STANDARD));

    likely
        .into_iter()
        .chain(BUG_SEARCH_MODELS)
        .map(|name| (name, BUG_SEARCH_STATES_MAX))
        .chain(own)
        .find_map(|(name, states)| {
            let model = catalogue::find(name).expect("it is in the catalogue");
            let (_, compared) = compare(oracle, model, seeded_bug.variant, Some(states));
            match compared {
                Ok(_) => None,
                Err((_, Mismatch::Differs { part, .. })) => Some((name, part)),
                Err((_, error)) => panic!("{}: {error}", seeded_bug.name),
            }
        })
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn every_observable_seeded_bug_of_a_replica_is_found() {
    let oracle = oracle();
    let is_unproved = |seeded_bug: &SeededBug| match seeded_bug.expected {
        Expected::Killed { model, .. } => catalogue::find(model).is_some_and(is_beyond_proofs),
        Expected::Equivalent(_) => false,
    };
    let is_replica_bug = |seeded_bug: &&SeededBug| {
        matches!(
            seeded_bug.variant.driver,
            DriverBug::None | DriverBug::Replica(_) | DriverBug::Commit(_)
        ) && !is_unproved(seeded_bug)
    };

    let mut found = 0;
    let mut missed = BTreeSet::new();
    for seeded_bug in SEEDED_BUGS.iter().filter(is_replica_bug) {
        match find_bug(&oracle, seeded_bug) {
            Some((model, part)) => {
                println!("{:44} {model}: {part}", seeded_bug.name);
                found += 1;
            }
            None => drop(missed.insert(seeded_bug.name)),
        }
    }

    let equivalent = SEEDED_BUGS.iter().filter(|m| matches!(m.expected, Expected::Equivalent(_)));
    assert_eq!(missed, equivalent.map(|m| m.name).collect());
    assert_eq!(found, 67);
}
