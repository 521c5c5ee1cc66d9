//! Tests end-to-end simulations, which combine all features: users send requests through *gateways*
//! (simulated HTTP servers) while faults and reconfigurations happen.
//!
//! A *plan* describes a run, line by line. `do 500 1 update` makes user 1 send an update at 500 ms, and a
//! fault is written as `fault TIME_MS KIND TARGET AMOUNT DURATION_MS`. Many tests run their plan again with a
//! seeded bug, to show that the simulator would notice it.

use crate::support::violation;
#[cfg(feature = "seeded-bugs")]
use crate::support::{find_in, seeded_bug};
use chinwag_model_catalogue::shard::Shard;
use chinwag_simulator::{End, Feature, Plan, campaign, plan::generate, run};
#[cfg(feature = "seeded-bugs")]
use std::assert_matches;

/// Returns a plan of three replicas, two users, two gateways and one subscriber.
fn plan(rest: &str) -> Plan {
    let text = format!(
        "service registers\nclients 2\ngateways 2\nsubscribers 1\ndelay_ms 5\nfaults_end_ms 7000\n{rest}"
    );
    Plan::parse(&text).unwrap()
}

#[track_caller]
fn assert_violates(plan: &Plan, bug: &str, property: &str) {
    let found = violation(plan, bug);
    assert!(found.as_ref().is_some_and(|what| what.starts_with(property)), "{bug}: {found:?}");
}

/// Asserts that the plan passes, and that its run exercises each of these features.
#[track_caller]
fn assert_passes_with(plan: &Plan, features: &[Feature]) {
    let result = run(plan, None, true);
    assert_eq!(result.end, End::Passed, "{:#?}", result.event_log);
    for feature in features {
        assert!(result.counts.uses(*feature) > 0, "no {feature:?}: {:#?}", result.event_log);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn small_campaign_exercises_every_feature() {
    let summary = campaign::run_seeds(
        20_000..=20_399,
        Shard::ALL,
        generate::end_to_end,
        None,
        2,
        None,
        false,
    );

    assert_eq!(summary.failures, []);
    let is_unused = |feature| summary.features.get(feature).is_none_or(|count| *count == 0);
    let unused: Vec<_> = Feature::ALL.iter().filter(|(feature, _)| is_unused(feature)).collect();
    assert!(unused.is_empty(), "{unused:?}");
    assert_eq!(summary.pairs.len(), Feature::PAIRED.len().pow(2), "two features have not met");
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn seeds_that_once_failed_pass() {
    for (seed, situation) in [
        (5_216, "an old copy records a late duplicate, and gossips before its peer has answered"),
        (204_255, "a member moves back while a replica joins"),
        (700_613, "the only member moves before a joiner learns of its admission"),
        (720_073, "a late packet of the restored machine reaches the other old member"),
        (802_776, "a late poll from before its join is refused while a member leaves"),
        (902_589, "two members swap their addresses while replicas without data join"),
    ] {
        assert_eq!(run(&generate::end_to_end(seed), None, false).end, End::Passed, "{situation}");
    }
}

/// Each seeded bug, with the seed at which the search for it begins, and the property that it violates.
#[cfg(feature = "seeded-bugs")]
const BUGS: &[(&str, u64, &str)] = &[
    ("pool: numbers requests by loans", 30, "a client gets the result of its own request"),
    ("pool: key omits the dependencies", 3, "the cluster accepts updates again"),
    ("session: trusts every token", 13, "only updates with false dependencies stay blocked"),
    ("session: releases held requests early", 6, "a request waits for an earlier update"),
    ("stops garbage collection at a blocked record", 4, "only blocked records stay in the logs"),
    ("records updates while it leaves", 187, "no healthy replica stops"),
    ("never resumes after a failed leave", 191, "every leave ends"),
    ("reuses an entry without a gap", 206, "only updates with false dependencies stay blocked"),
    ("keeps its votes in a new epoch", 2, "no healthy replica stops"),
    ("keeps its value before a gap", 290, "values pass all gaps"),
    ("compares all records since its capture", 20, "no audit raises a false alarm"),
    ("keeps its measured time after a renewal", 5, "nothing expires early"),
    ("measures no time", 0, "every deadline eventually passes"),
];

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
#[cfg(feature = "seeded-bugs")]
fn random_runs_find_the_seeded_bugs() {
    for (name, hint, property) in BUGS {
        find_in(generate::end_to_end, name, *hint, property);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
#[cfg(feature = "seeded-bugs")]
fn failing_run_is_reduced_and_replayed_from_its_text() {
    let (name, _, property) = BUGS[2];
    // The plan is written by hand, because shrinking a random one can take many minutes.
    let plan = plan(
        "do 500 1 update\ndo 1000 0 keyed-update\nfault 1200 kill 2 0 100\ndo 1500 1 query\n\
         do 2000 0 forged-update\ndo 3000 0 query\ndo 3500 1 update",
    );

    let (small, _) = chinwag_simulator::plan::shrink::shrink(&plan, Some(seeded_bug(name)));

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
    #[cfg(feature = "seeded-bugs")]
    assert_violates(
        &plan,
        "session: trusts every token",
        "only updates with false dependencies stay blocked",
    );
}

#[test]
fn first_try_is_durable_and_covers_its_token() {
    // With a batch, the records wait for the gossip timer. The user sometimes changes its server.
    let turns = (0..30).map(|turn| 2_000 + 60 * turn);
    let steps: String = turns.map(|ms| format!("do {ms} 0 update\ndo {ms} 0 query\n")).collect();
    let plan = plan(&format!("member_apis 3\nbatch 64\n{steps}"));

    assert_passes_with(&plan, &[Feature::FirstTry, Feature::MissedTry]);

    #[cfg(feature = "seeded-bugs")]
    {
        use chinwag_node::seeded_bugs::RuntimeSwitch::{
            AnswersBeforeCommit, FirstTryIgnoresTokens,
        };

        for (bug, property) in [
            (AnswersBeforeCommit, "an answer shows only durable updates"),
            (FirstTryIgnoresTokens, "a read reflects everything its session has seen"),
        ] {
            let _bug = bug.activate();
            assert_eq!(run(&plan, None, false).end, End::Violated(property.into()));
        }
    }
}

#[test]
fn counter_stays_exact_with_late_deletions() {
    // The read lies amid four additions. The eighth update deletes the counter with that read's context.
    let updates = [100, 200, 300, 400, 600, 700, 800, 5_500]
        .map(|ms| format!("do {} 0 update\n", 1_000 + ms));
    let plan = plan(&format!(
        "service store\nlease_ms 300\ncounters 1\ndo 1500 0 query\n{}",
        updates.concat()
    ));

    assert_passes_with(&plan, &[Feature::Fold]);
    #[cfg(feature = "seeded-bugs")]
    assert_violates(&plan, "admits every update", "a counter has the additions");
}

#[test]
fn write_catches_up_with_the_context_of_another_session() {
    // From the 17th update on, a write takes the context of an earlier user, who has just read.
    let turns = (0..64).map(|turn| {
        let (ms, user) = (2_000 + 2 * turn, turn % 6);
        format!("do {ms} {user} query\ndo {} {user} update\n", ms + 6)
    });
    let steps: String = turns.collect();
    // With a batch, the records wait for the gossip timer.
    let settings = "service store\nlease_ms 300\ncounters 1\nclients 6\ngateways 3\nmember_apis 3\n\
                    delay_ms 3\nbatch 64";
    let plans = [0, 1, 2, 3].map(|seed| plan(&format!("seed {seed}\n{settings}\n{steps}")));

    plans.iter().for_each(|plan| assert_passes_with(plan, &[]));

    #[cfg(feature = "seeded-bugs")]
    {
        let _bug = chinwag_node::seeded_bugs::RuntimeSwitch::IgnoresContext.activate();
        let ends = plans.map(|plan| run(&plan, None, false).end);
        let property = "a write with a context replaces";
        let is_found = |end: &End| matches!(end, End::Violated(what) if what.starts_with(property));
        assert!(ends.iter().any(is_found), "{ends:?}");
    }
}

#[test]
fn checked_writes_replace_the_values_of_other_sessions() {
    let plan = plan("service store\nlease_ms 300\nreplicas 1\nwriters 3\nloss 20");

    assert_passes_with(&plan, &[Feature::CheckedWrite]);

    #[cfg(feature = "seeded-bugs")]
    {
        let _bug = chinwag_node::seeded_bugs::RuntimeSwitch::SkipsCheck.activate();
        let end = run(&plan, None, false).end;
        assert_matches!(&end, End::Violated(what) if what.starts_with("a write replaces all"));
    }
}

#[test]
fn writes_replace_the_latest_values_or_those_of_their_context() {
    // Every fourth update is a plain write. Users 3 and 4 take turns to send these, so that neither has seen
    // the other's latest write.
    let user = |turn| if turn % 4 == 0 { 3 + turn / 4 % 2 } else { turn % 3 };
    let turns = (0..18).map(|turn| format!("do {} {} update\n", 1_000 + 300 * turn, user(turn)));
    let updates: String = turns.collect();
    let plan = plan(&format!("service store\nlease_ms 300\nclients 5\n{updates}do 2000 0 query"));

    assert_passes_with(&plan, &[Feature::ReplacingWrite, Feature::ContextWrite]);

    #[cfg(feature = "seeded-bugs")]
    {
        assert_violates(
            &plan,
            "replaces values that the context lacks",
            "a write with a context keeps",
        );

        let _bug = chinwag_node::seeded_bugs::RuntimeSwitch::SkipsCatchUp.activate();
        let end = run(&plan, None, false).end;
        assert_matches!(&end, End::Violated(what) if what.starts_with("a write replaces all"));
    }
}

#[test]
fn guarded_write_takes_effect_only_during_its_lease() {
    let plan = plan("service store\nlease_ms 1000\nholders 3\nfaults_end_ms 30000");

    assert_passes_with(&plan, &[Feature::GuardedWrite, Feature::LateGuardedWrite]);
    #[cfg(feature = "seeded-bugs")]
    assert_violates(&plan, "takes the guarded write of a waiter", "every later holder sees");
}

#[test]
fn restore_ends_the_sessions_that_saw_later_updates() {
    let plan = plan(
        "do 1000 0 update\nfault 2000 backup 1 0 0\ndo 3000 0 update\ndo 3300 0 query\n\
         fault 4000 restore 0 0 300\ndo 6000 0 query\ndo 6300 0 query",
    );

    assert_passes_with(&plan, &[Feature::Backup, Feature::Restore, Feature::LostSession]);
}

/// User 1 has seen a lost update, and must catch up because its update goes to two replicas. It waits for the
/// catch-up of user 0 together with user 2, which has seen nothing.
#[test]
fn refusal_of_a_catch_up_is_not_shared() {
    let plan = plan(
        "seed 1\nclients 3\ngateways 1\ncopies 2\nfault 2000 backup 1 0 0\ndo 3000 1 update\n\
         fault 4000 restore 0 0 300\ndo 6500 0 update\ndo 6500 1 keyed-update\ndo 6500 2 update",
    );

    assert_passes_with(&plan, &[Feature::Restore, Feature::LostSession]);
}

/// The service panics on one copy of an update. Another replica stores the second copy, but no reply arrives
/// in time. The corrected program applies the update after the session has gone on without it.
#[test]
fn update_that_panicked_may_be_overtaken() {
    let plan = Plan::parse(
        "seed 0\nservice registers\nclients 1\ngateways 1\nsubscribers 0\nshared_clients 2\nspares 3\n\
         copies 2\nack_replicas 2\nbacklog 15\nrate 125\nloss 100\ndelay_ms 300\nfaults_end_ms 8500\n\
         fault 4762 poison 0 0 0",
    )
    .unwrap();

    assert_passes_with(&plan, &[Feature::Panic, Feature::HeldRequest]);
}

#[test]
fn host_skips_the_commit_for_unopened_fragments() {
    let plan = plan("shared_clients 2\nbatch 0\nack_replicas 1");

    assert_passes_with(&plan, &[Feature::SkippedCommit]);
    assert_violates(&plan, "host: needs no commit", "a host that has handled a packet needs");
}

/// This plan also fails if a flush releases the held requests.
#[test]
fn held_request_waits_for_an_update_with_an_unknown_outcome() {
    let plan = plan("shared_clients 2\ndelay_ms 100");

    assert_passes_with(&plan, &[Feature::ConcurrentRequest, Feature::HeldRequest]);
    #[cfg(feature = "seeded-bugs")]
    assert_violates(
        &plan,
        "session: releases held requests early",
        "a request waits for an earlier",
    );
}

#[test]
fn crash_costs_a_client_one_error() {
    let plan = plan("faults_end_ms 1000");

    assert_passes_with(&plan, &[Feature::SessionBegunAgain]);

    #[cfg(feature = "seeded-bugs")]
    {
        let _bug = chinwag_node::seeded_bugs::RuntimeSwitch::AwaitsUnreachableUpdates.activate();
        let end = run(&plan, None, false).end;
        assert_eq!(end, End::Violated("a crash costs one error, and no outage".into()));
    }
}

#[test]
fn old_and_new_replicas_serve_together() {
    let plan = plan(
        "do 1000 0 update\nfault 2000 upgrade 0 0 300\ndo 3000 0 update\ndo 3000 1 update\ndo 4000 0 query",
    );

    assert_passes_with(&plan, &[Feature::Migration, Feature::MixedVersions]);
}

#[test]
fn subscriber_resumes_from_its_cursor_after_an_upgrade() {
    let plan = plan(
        "do 1000 0 update\nfault 2000 upgrade 0 0 300\nfault 3000 upgrade 1 0 300\n\
         fault 4000 upgrade 2 0 300\ndo 5000 0 update",
    );

    assert_passes_with(&plan, &[Feature::Migration, Feature::ResumedSubscription]);
}

/// A replica restarts on an old copy of its directory. Before it meets a peer, it accepts exactly as many
/// updates as it has forgotten. This is rare in random runs.
#[test]
fn only_digests_reveal_an_old_copy_with_equal_counts() {
    let plan = plan(
        "seed 0\nfaults_end_ms 12000\nfault 1000 copy-disk 0 0 0\ndo 1500 0 update\n\
         fault 3000 isolate 0 0 7000\nfault 3000 old-copy 0 0 0\nfault 7500 pause 1 0 2000\n\
         fault 7500 pause 2 0 2000\ndo 8000 1 update",
    );

    assert_passes_with(&plan, &[Feature::RefusedOldCopy]);
    #[cfg(feature = "seeded-bugs")]
    assert_violates(
        &plan,
        "host: compares only counts of records",
        "replicas with equal timestamps have equal data",
    );
}

/// This situation is rare in random runs.
#[test]
fn removal_works_while_the_first_member_is_cut_off() {
    assert_passes_with(&plan("seed 5\nreplicas 5\nfault 2000 off 4 0 0"), &[Feature::LostMember]);
}

#[test]
fn member_that_is_replaced_during_its_leave_reports_its_lost_update() {
    let plan = plan(
        "seed 1\nspares 1\nfaults_end_ms 16000\nfault 2000 isolate 2 0 12000\ndo 2010 0 update\n\
         do 2010 1 update\nfault 2400 leave 2 0 0\nfault 2500 replace 3 2 0",
    );

    assert_passes_with(&plan, &[Feature::LostMember, Feature::LostUpdate]);
}

/// The query must already be waiting when the update is declared lost, because the host refuses later queries
/// before the protocol sees them. This is rare in random runs.
#[test]
fn query_that_waits_for_an_update_is_refused_when_that_is_lost() {
    let plan = plan(
        "seed 4\nspares 1\nfaults_end_ms 40000\nfault 2000 isolate 0 0 12000\ndo 2010 0 update\n\
         do 2010 1 update\nfault 4000 off 0 0 0\nfault 12000 remove-lost 0 0 0\ndo 12450 0 query\n\
         do 12450 1 query",
    );

    assert_passes_with(&plan, &[Feature::LostUpdate]);
    #[cfg(feature = "seeded-bugs")]
    assert_violates(
        &plan,
        "serves sessions with lost updates",
        "a session that has seen a lost update",
    );
}

/// A read replica has updates that no surviving member has. If their origin is removed as lost, the read
/// replica stops. If the cluster loses its quorum instead, it is restored from the read replica's directory.
#[test]
fn updates_that_only_a_read_replica_has_are_kept() {
    for (command, is_lost) in [("remove-lost 2 0 0", true), ("lose-quorum 0 0 0", false)] {
        let plan = plan(&format!(
            "seed 1\nspares 1\nfaults_end_ms 40000\nfault 1000 follow 3 0 0\nfault 2000 isolate 2 8 12000\n\
             do 2010 0 update\ndo 2010 1 update\nfault 13000 off 2 0 0\nfault 18000 {command}"
        ));

        let result = run(&plan, None, true);

        let has = [Feature::StoppedReadReplica, Feature::LostUpdate]
            .map(|one| result.counts.uses(one) > 0);
        assert_eq!((result.end, has), (End::Passed, [is_lost; 2]), "{:#?}", result.event_log);
    }
}

#[test]
fn absent_member_returns_although_only_an_outvoted_one_is_left() {
    let updates: String = (6..=20).map(|second| format!("do {second}000 0 update\n")).collect();
    let plan = plan(&format!(
        "seed 1\naudit_s 1\nbacklog 2\nfaults_end_ms 25000\n{updates}fault 1000 wrong-value 2 0 0\n\
         fault 5000 isolate 1 0 19000\nfault 23000 off 0 0 0"
    ));

    assert_passes_with(&plan, &[Feature::Outvoted, Feature::Trim, Feature::LostMember]);
}

#[test]
fn damaged_members_keep_their_names_and_the_updates_that_only_they_have() {
    let plan = plan(
        "seed 1\nordered 1\nfaults_end_ms 12000\nfault 2000 isolate 2 0 4000\ndo 2010 0 update\n\
         do 2010 1 update\nfault 3000 damage 2 1000 1\nfault 3000 kill 2 0 100\n\
         fault 5000 lose-journal 0 0 100",
    );

    let result = run(&plan, None, true);

    let has = [Feature::Summary, Feature::LostMember].map(|one| result.counts.uses(one) > 0);
    assert_eq!((result.end, has), (End::Passed, [true, false]), "{:#?}", result.event_log);
}
