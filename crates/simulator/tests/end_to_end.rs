//! Runs with the HTTP server's sessions, subscribers, upgrades, old copies and restores.

use crate::support::{find, mutation, violation};
use chinwag_models::shard::Shard;
use chinwag_simulator::{End, Feature, Plan, campaign, run, shrink::shrink};

/// Returns a plan of three replicas, two users, two gateways and one subscriber.
fn plan(rest: &str) -> Plan {
    let text = format!(
        "service registers\nclients 2\ngateways 2\nsubscribers 1\ndelay_ms 5\nfaults_end_ms 7000\n{rest}"
    );
    Plan::parse(&text).unwrap()
}

#[track_caller]
fn assert_passes_with(plan: &Plan, features: &[Feature]) {
    let result = run(plan, None, true);
    assert_eq!(result.end, End::Passed, "{:#?}", result.story);
    for feature in features {
        assert!(
            result.counts.features.contains_key(feature),
            "no {feature:?}: {:#?}",
            result.story
        );
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn small_campaign_exercises_every_feature() {
    let plan = |seed| Plan::of_seed(seed, false);

    let summary = campaign::run_seeds(0..=299, Shard::ALL, plan, None, 2, None, false);

    assert_eq!(summary.failures, []);
    let is_unused = |feature| summary.features.get(feature).is_none_or(|count| *count == 0);
    let unused: Vec<_> = Feature::ALL.iter().filter(|(feature, _)| is_unused(feature)).collect();
    assert!(unused.is_empty(), "{unused:?}");
}

/// The bug, the seed at which the search begins, and the consequence.
const REPAIRED: [(&str, u64, &str); 5] = [
    ("pool: numbers requests by loans", 60, "a client gets the result of its own request"),
    ("pool: key omits the dependencies", 99, "replicas with equal timestamps have equal data"),
    ("session: trusts every token", 15, "no acknowledged update is lost"),
    ("host: compares only counts of records", 18, "replicas with equal timestamps have equal data"),
    ("stops collection at a blocked record", 18, "only blocked records stay in the logs"),
];

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn random_runs_find_the_repaired_bugs() {
    for (name, hint, property) in REPAIRED {
        let plan = find(name, hint, property);

        assert_eq!(run(&plan, None, false).end, End::Passed, "without `{name}`");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn failing_run_is_reduced_and_replayed_from_its_text() {
    let (name, hint, property) = REPAIRED[3];
    let plan = find(name, hint, property);

    let (small, _) = shrink(&plan, Some(mutation(name)));

    let again = Plan::parse(&small.to_string()).unwrap();
    assert!(violation(&again, name).is_some_and(|what| what.starts_with(property)), "{small}");
    assert!(small.operations.len() < plan.operations.len() / 2, "{small}");
}

#[test]
fn forged_token_is_refused() {
    let plan = plan("do 1000 0 keyed-update\ndo 2000 0 forged-update\ndo 3000 0 query");

    assert_passes_with(
        &plan,
        &[Feature::SessionRequired, Feature::ForgedToken, Feature::Notification],
    );
    let lost = violation(&plan, "session: trusts every token");
    assert!(
        lost.as_ref().is_some_and(|what| what.starts_with("no acknowledged update is lost")),
        "{lost:?}"
    );
}

#[test]
fn restore_ends_the_sessions_that_saw_later_updates() {
    let plan = plan(
        "do 1000 0 update\nfault 2000 backup 1 0 0\ndo 3000 0 update\ndo 3300 0 query\n\
         fault 4000 restore 0 0 300\ndo 6000 0 query",
    );

    assert_passes_with(&plan, &[Feature::Backup, Feature::Restore, Feature::LostSession]);
}

#[test]
fn old_and_new_replicas_serve_together() {
    let plan = plan(
        "do 1000 0 update\nfault 2000 upgrade 0 0 300\ndo 3000 0 update\ndo 3000 1 update\ndo 4000 0 query",
    );

    assert_passes_with(&plan, &[Feature::Migration, Feature::MixedVersions]);
}
