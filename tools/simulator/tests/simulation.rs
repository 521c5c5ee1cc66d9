//! Tests the simulator itself: a run depends only on its seed, correct code violates no property, and seeded
//! bugs are found and shrunk to small plans.
//!
//! A *plan* describes a run, line by line. `do 500 1 update` makes client 1 send an update at 500 ms, and a
//! fault is written as `fault TIME_MS KIND TARGET AMOUNT DURATION_MS`.

use crate::support;
use chinwag_simulator::{
    End, PLAN_BEGINS, Plan,
    plan::{fault::Kind, generate},
    run,
};

use support::{find, violation};

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn a_run_depends_on_its_seed_alone() {
    for plan in [Plan::from_seed(3), Plan::from_seed(4), generate::large(1)] {
        let seed = plan.seed;

        let once = run(&plan, None, false);
        let again = run(&plan, None, false);
        let other = run(&Plan { seed: seed + 1, ..plan }, None, false);

        assert_eq!(once, again, "seed {seed}");
        assert_ne!(once.digest, other.digest, "seed {seed}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn a_corpus_of_seeds_is_sound() {
    let mut kinds = std::collections::BTreeSet::new();
    for seed in 0..60 {
        let outcome = run(&Plan::from_seed(seed), None, false);
        assert!(!matches!(outcome.end, End::Violated(_)), "seed {seed}: {:?}", outcome.end);
        kinds.extend(outcome.counts.faults.into_keys());
    }

    assert!(kinds.len() >= 20, "only {kinds:?} occurred");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn a_run_of_thousands_of_requests_is_sound() {
    let plan = generate::large(2);
    assert!(plan.updates() > 500, "{}", plan.updates());
    assert_eq!(run(&plan, None, false).end, End::Passed);
}

/// Covers a selection of the seeded bugs. `simulate --seeded-bugs` searches for all of them.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
#[cfg(feature = "seeded-bugs")]
fn seeded_bugs_of_every_layer_are_found() {
    for (name, hint, property) in FINDS {
        find(name, *hint, property);
    }
}

/// The bug, the seed at which the search begins, and the violated property.
#[cfg(feature = "seeded-bugs")]
const FINDS: &[(&str, u64, &str)] = &[
    ("retries with a new request number", 1, "an update is applied at most once"),
    ("assumes that sent messages arrive", 1, "a replica never overestimates the data of a peer"),
    ("scans blocked updates only once", 1, "nothing stays blocked once its dependencies are met"),
    ("answers too early", 17, "read your writes"),
    ("records known updates again", 2, "the journal reproduces the replica"),
    ("host: ignores its peers' reports", 15, "the cluster accepts updates again"),
    ("storage: never syncs", 14, "sent data survives a power failure"),
    ("wire: leaves out the dependencies", 18, "a read reflects everything its session has seen"),
    ("wire: swaps timestamp entries", 1, "timestamps refer only to existing updates"),
    ("disk: does not sync directories", 18, "written data can be read back"),
    ("host: stops at an invalid message", 23, "a replica runs as long as its disk works"),
    ("sends only its own records", 5, "idle replicas are equal"),
    (
        "ignores other clients' timestamps",
        143,
        "updates are applied after everything their clients had seen",
    ),
    ("applies in key order", 713, "updates are applied in causal order"),
    ("host: sends only the first message", 6, "every join ends"),
    ("wire: every fragment is complete", 1_331, "every request is eventually answered"),
];

/// Seeded bugs that only one kind of fault reveals. Each row has the kind of fault, the bug, the seed at
/// which the search begins, and the violated property.
const SPECIAL: [(Kind, &str, u64, &str); 4] = [
    (Kind::CrashStart, "storage: recovers by rewriting", 22, "written data can be read back"),
    (Kind::Return, "client: reuses request numbers", 23, "every request"),
    (Kind::FalseDependencies, "accepts any dependencies", 10, "the log has no gaps"),
    (
        Kind::Renew,
        "client: reuses its incarnation",
        112,
        "updates are applied after everything their clients had seen",
    ),
];

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn each_special_fault_finds_a_bug_of_its_own() {
    for (kind, name, hint, property) in SPECIAL {
        for seed in (0..12).chain([find(name, hint, property).seed]) {
            let mut without = Plan::from_seed(seed);
            without.faults.retain(|fault| fault.kind() != kind);
            assert_eq!(violation(&without, name), None, "{name}, seed {seed} without {kind:?}");
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
#[cfg(feature = "seeded-bugs")]
fn a_failing_run_is_shrunk() {
    use chinwag_simulator::plan::shrink::shrink;
    use support::seeded_bug;

    let plan = find("scans blocked updates only once", 1, "nothing stays blocked");

    let (small, _) = shrink(&plan, Some(seeded_bug("scans blocked updates only once")));

    let what = violation(&small, "scans blocked updates only once");
    assert_eq!(what.as_deref(), Some("nothing stays blocked once its dependencies are met"));
    assert!(small.operations.len() <= 6 && small.faults.len() <= 1, "{small}");
    assert!(small.operations.len() < plan.operations.len(), "{small}");
    assert_eq!(run(&small, None, false).end, End::Passed);
}

#[test]
fn a_plan_is_read_back_as_it_was_written() {
    for seed in 0..200 {
        let plan = Plan::from_seed(seed);
        assert_eq!(Plan::parse(&plan.to_string()), Ok(plan));
    }
}

#[test]
fn a_plan_that_makes_no_sense_is_refused() {
    let cases = [
        ("replicas 10", "line 1: `10` is not a number up to 9"),
        ("do 5 0 keyed-update", "set gateways to 1"),
        ("gateways 1\nfault 5 swap-disk 0 0 0", "an end-to-end run has no fault `swap-disk`"),
        ("replicas 0", "line 1: `replicas` must be at least 1"),
        ("", "there is no plan in it"),
        ("# nothing\n\n", "there is no plan in it"),
        ("\ncolour 3", "line 2: unknown name `colour`"),
        ("service shop", "`shop` is none of transcript, counter, set, registers, board, bank"),
        ("fault 5 flood 0 0 0", "`flood` is none of crash, kill"),
        ("clients 1\ndo 5 1 update", "there are 1 clients, from 0"),
        ("replicas 2\nack_replicas 1\nfault 5 crash 2 0 0", "no valid target"),
        ("replicas 2\nack_replicas 1\nfault 5 sever 0 1 0", "leave one of them"),
        ("replicas 3\nack_replicas 2\nfault 5 sever 0 1 0", "ack_replicas to 1"),
    ];

    for (text, reason) in cases {
        let refused = Plan::parse(text).expect_err(text);
        assert!(refused.contains(reason), "{text}: {refused}");
    }
}

#[test]
fn failure_report_can_be_read_as_a_plan() {
    let plan = Plan::from_seed(7);
    let printed = format!(
        "seed 7, 1 in all\nVIOLATED: something\n\n{PLAN_BEGINS}: simulate\n{plan}# its end:\n"
    );
    assert_eq!(Plan::parse(&printed), Ok(plan));
}

fn counter_of_three(rest: &str) -> Plan {
    let text = format!(
        "seed 7\nservice counter\nreplicas 3\nclients 1\ncopies 1\n\
         batch 0\nack_replicas 1\nfragment 0\nfaults_end_ms 6000\nloss 0\nduplicate 0\nlate 0\ncorrupt 0\n\
         outlier 0\n\
         delay_ms 5\n{rest}\n"
    );
    Plan::parse(&text).expect("the plan is valid")
}

/// The link between rm0 and rm2 is down, so their updates travel through rm1. The logs must become empty once
/// the link works again.
#[test]
fn updates_find_their_way_around_a_severed_link() {
    let asked = "do 1100 0 update\ndo 1300 2 update\ndo 1500 1 update\ndo 2000 0 query";
    let plan = counter_of_three(&format!("clients 3\nfault 1000 sever 0 2 0\n{asked}"));
    let outcome = run(&plan, None, true);

    assert_eq!(outcome.end, End::Passed);
    assert_eq!(outcome.counts.faults[&Kind::Sever], 1);
    assert!(outcome.stats.cut > 0, "nothing was lost there");
    assert!(outcome.event_log.iter().any(|line| line.ends_with("severed links are restored")));

    #[cfg(feature = "seeded-bugs")]
    for (bug, property) in [
        ("sends only its own records", "idle replicas are equal"),
        ("never discards records", "logs are eventually empty"),
    ] {
        let expected = format!("{property} (within 60000 ms after the faults)");
        assert_eq!(violation(&plan, bug), Some(expected));
    }
}

/// The simulator once stopped the host before it checked whether there was a copy of the disk to swap in.
#[test]
fn restore_without_a_backup_changes_nothing() {
    let outcome = run(&counter_of_three("fault 5000 swap-disk 2 0 100"), None, false);

    assert_eq!(outcome.end, End::Passed);
    assert_eq!(outcome.counts.swapped, 0);
}

/// A replica that starts with an older copy of its disk refuses to serve, and then continues with
/// its own disk.
#[test]
fn replica_with_lost_state_refuses_to_serve() {
    for swap in ["copy-disk 0 0 0\nfault 4000 swap-disk 0 0 0", "roam 0 0 0\nfault 4000 wipe 0 0 0"]
    {
        let plan = counter_of_three(&format!(
            "do 2000 0 update\ndo 2100 0 query\ndo 3000 0 update\ndo 3500 0 query\n\
             do 5000 0 update\nfault 1500 {swap}"
        ));

        let outcome = run(&plan, None, false);

        assert_eq!(outcome.end, End::Passed);
        assert_eq!((outcome.counts.swapped, outcome.counts.refused), (1, 1));
        assert!(
            outcome.counts.faults.len() > 1 && !outcome.counts.faults.contains_key(&Kind::Crash)
        );
    }
}

/// An update reaches a wiped replica before its peer can report the loss, which is rare in random runs. The
/// replica must not accept updates during the *grace period* after its start.
#[test]
fn grace_period_keeps_an_update_from_an_old_copy() {
    let text = "service counter\nreplicas 2\ncopies 2\nclients 4\ndelay_ms 20\nfaults_end_ms 7000\nseed 0\n\
                do 2000 0 update\nfault 4000 wipe 1 0 0\ndo 4000 3 update";
    let plan = Plan::parse(text).unwrap();

    assert_eq!(run(&plan, None, false).end, End::Passed);
    let found = violation(&plan, "host: starts without a grace period");
    assert_eq!(found.as_deref(), Some("a replica that lost state takes no update"));
}

#[test]
fn record_leaves_before_its_reply() {
    let plan = counter_of_three("do 2000 0 update\ndo 2010 0 update\ndo 3000 0 update");

    assert_eq!(run(&plan, None, false).end, End::Passed);
    #[cfg(feature = "seeded-bugs")]
    {
        let _bug = chinwag_node::seeded_bugs::RuntimeSwitch::RepliesFirst.activate();
        assert_eq!(
            run(&plan, None, false).end,
            End::Violated("a record leaves before its reply".into())
        );
    }
}

/// Recovery takes three disk operations. The power fails a second time at each of them in turn.
#[test]
fn power_loss_during_recovery_loses_nothing() {
    for step in 1..=3 {
        let plan = counter_of_three(&format!(
            "do 2000 0 update\ndo 2100 0 query\nfault 3000 crash-start 0 {step} 100\n\
             do 3500 0 update\ndo 4000 0 query"
        ));

        let outcome = run(&plan, None, false);

        assert_eq!(outcome.end, End::Passed);
        assert_eq!(outcome.counts.recoveries_cut, 1, "step {step}");
    }
}

#[test]
fn false_dependencies_of_clients_are_rejected() {
    let plan = counter_of_three(
        "do 1000 0 update\ndo 2000 0 update\ndo 3000 0 query\ndo 4000 0 update\n\
         fault 4500 false-dependencies 0 10 0\nfault 4600 false-dependencies 1 10 0\ndo 5000 0 query",
    );

    let outcome = run(&plan, None, false);

    assert_eq!((outcome.end, outcome.counts.faults[&Kind::FalseDependencies]), (End::Passed, 2));
    assert!(violation(&plan, "accepts any dependencies").is_some());
}
