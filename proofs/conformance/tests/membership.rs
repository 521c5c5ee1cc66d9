//! Compares random runs of a cluster that starts with one founder, and has joins, leaves, lost members, read
//! replicas, renewals, trims, snapshots and crashes. `support/changing_cluster.rs` plays the runs.

use crate::support::{
    cases::{self, Case, Rm},
    changing_cluster::{Counts, FIRST_MIXED_SEED, play},
};
use chinwag_conformance::{Mismatch, Oracle};
use chinwag_models::seeded_bugs::Variant;
use std::{collections::BTreeSet, env};

/// The number of runs of the correct protocol.
const RUNS: u64 = 48;

/// The number of further runs, each with its own mix of actions.
const MIXED_RUNS: u64 = 9;

/// Maximum number of runs that look for one seeded bug.
const BUG_SEARCH_RUNS_MAX: u64 = 100;

/// Without these events, the comparison would miss most rules of membership.
const REQUIRED_EVENTS: [&str; 21] = [
    "a member joins",
    "a member leaves",
    "an entry is reused",
    "a period expires",
    "a log is trimmed",
    "a member installs a snapshot",
    "a member installs a stale snapshot",
    "a member refuses a snapshot",
    "a read replica adopts a stale snapshot",
    "a read replica is too old",
    "a leader proposes a tick",
    "a leader proposes a fence",
    "an entry is closed",
    "a record is lost",
    "a record is applied without its lost dependency",
    "a session is refused",
    "a waiting request is refused",
    "a lost member is ignored",
    "a lost member records an update",
    "a read replica holds a lost record",
    "a closed entry is reused",
];

fn oracle() -> Oracle {
    Oracle::new().expect("the checked-in functions can be read")
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_with_changing_members_equal_the_proved_ones() {
    let oracle = oracle();
    let mut counts = Counts::default();

    for seed in 0..RUNS {
        play(&oracle, None, seed, &mut counts)
            .unwrap_or_else(|mismatch| panic!("seed {seed}: {mismatch}"));
    }

    println!("{} steps: {counts:#?}", counts.steps.values().sum::<usize>());
    for event in REQUIRED_EVENTS {
        assert!(counts.events.get(event).is_some_and(|count| *count >= 10), "too rare: {event}");
    }
}

/// `.ci/parts` derives `FIRST_SEED` from the commit, so each commit meets new runs.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn steps_of_other_mixes_equal_the_proved_ones() {
    let oracle = oracle();
    let first = env::var("FIRST_SEED").map_or(0, |seed| seed.parse().expect("it is a number"));

    for seed in first..first + MIXED_RUNS {
        play(&oracle, None, FIRST_MIXED_SEED + seed, &mut Counts::default())
            .unwrap_or_else(|mismatch| panic!("FIRST_SEED={seed}: {mismatch}"));
    }
}

/// Random runs do not reach this step.
#[test]
fn replica_with_a_lost_record_stays_out_of_the_closing_epoch() {
    let Rm(node, state) = cases::holds_one();

    let (after, _) = oracle().step(&node, &state, &cases::closing_of_rm0([0; 3])).unwrap();

    assert_eq!(after.durable.epoch(), 0);
}

/// Random runs do not reach this step either. The replica lacks the cut, so it has the epoch of the snapshot.
#[test]
fn snapshot_from_before_a_passed_gap_is_refused() {
    let Rm(node, state) = Rm::new(2).after(cases::closing_of_rm0([0, 1, 0]));
    let Rm(_, source) = cases::holds_one();

    let after = oracle().install(&node, &state, &source.durable).unwrap();

    assert_eq!(after.durable.replica_ts(), state.durable.replica_ts());
}

/// The sections of the table of seeded bugs that concern membership.
const SECTIONS: [&str; 6] = [
    "reconfiguration",
    "long absences",
    "periods",
    "read replicas",
    "found by tests: reconfiguration",
    "found by tests: periods",
];

/// The bugs in these sections that the comparison cannot find, by reason.
const EXCLUDED: [(&str, &[&str]); 5] = [
    ("the proved handlers have no immediate updates", &["forgets the barrier of a lost member"]),
    ("the proved handlers have no subscribers", &["lets a subscriber keep a lost update"]),
    (
        "the proved handlers have no restores",
        &[
            "hears the members of another timeline",
            "skips only the entries that it knows",
            "restores without the blocked records",
        ],
    ),
    (
        "the host decides when to shut down, to start, to reply and to answer a poll",
        &[
            "ends as soon as it has left",
            "compares proposals of earlier epochs",
            "counts the copy of a leaving member",
            "tells a read replica only of new records",
        ],
    ),
    ("`front_end.rs` finds the bugs of clients", &["retries an update in a later period"]),
];

/// Returns a step that shows a bug, if random runs seldom reach one.
fn rare_case(bug: &str) -> Option<Case> {
    match bug {
        "drops identifiers of later periods" => Some(cases::record_of_a_later_period()),
        "expires identifiers of blocked records" => Some(cases::period_ends_while_blocked()),
        "hears removed members" => Some(cases::gossip_of_a_stranger()),
        "never takes a snapshot as a member" => Some(cases::cut_is_trimmed()),
        "records updates after its own gap" => Some(cases::update_after_own_gap()),
        _ => None,
    }
}

/// Returns the first difference that a seeded bug causes.
fn find_bug(oracle: &Oracle, name: &str) -> Option<Mismatch> {
    let bug = Variant::with_bug(name);
    let Some((Rm(node, state), input)) = rare_case(name) else {
        let run = |seed| play(oracle, Some(bug), seed, &mut Counts::default()).err();
        return (0..BUG_SEARCH_RUNS_MAX).find_map(run);
    };

    let [correct, seeded] = [Variant::CORRECT, bug].map(|variant| {
        oracle.set_seeded_bug(variant.driver);
        oracle.step(&node.clone().with_rules(variant.rules), &state, &input).err()
    });
    assert_eq!(correct, None, "{name}");
    seeded
}

/// Returns the names of the seeded bugs in [`SECTIONS`], so that a new bug is compared unless it is excluded.
fn membership_bugs() -> BTreeSet<&'static str> {
    let table = include_str!("../../../models/src/seeded_bugs/mod.rs");
    let section = |title| {
        let (_, rest) = table.split_once(&format!("// ---- {title} ----")).expect("it exists");
        rest.split("// ----").next().unwrap_or(rest)
    };
    let rows = SECTIONS.into_iter().flat_map(|title| section(title).lines());
    rows.filter_map(|row| row.strip_prefix("    \"")?.split('"').next()).collect()
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn every_seeded_bug_of_membership_is_found() {
    let oracle = oracle();
    let mut bugs = membership_bugs();
    for name in EXCLUDED.iter().flat_map(|(_, names)| *names) {
        assert!(bugs.remove(name), "there is no bug {name:?}");
    }

    for name in &bugs {
        match find_bug(&oracle, name) {
            Some(Mismatch::Differs { part, .. }) => println!("{name:56} {part}"),
            other => panic!("{name}: {other:?}"),
        }
    }

    assert_eq!(bugs.len(), 47);
}
