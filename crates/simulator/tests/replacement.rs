//! Replacement of a replica while clients continue, and the updates that are lost with it.

use crate::support;
use chinwag_simulator::{End, Plan, RunResult, fault::Kind, run, shrink::shrink};

use support::{find, mutation, violation};

/// Returns a plan of three replicas and two clients that write and read before and after `rest`.
fn set_of_three(rest: &str) -> Plan {
    let text = format!(
        "seed 7\nservice set\ndurability fsync\nreplicas 3\nwritable 3\nclients 2\ncopies 1\n\
         batch 0\nack_replicas 1\nfragment 0\nfaults_end_ms 9000\nloss 0\nduplicate 0\nlate 0\ncorrupt 0\n\
         outlier 0\ndelay_ms 5\nlarge 0\ndo 1000 0 update\ndo 1100 0 query\ndo 1200 1 update\n\
         do 1300 0 tell 1\ndo 5500 0 update\ndo 5600 1 query\ndo 5700 1 update\ndo 6000 0 query\n{rest}\n"
    );
    Plan::parse(&text).expect("it makes sense")
}

fn told(outcome: &RunResult, what: &str) -> bool {
    outcome.story.iter().any(|line| line.contains(what))
}

#[test]
fn sessions_continue_after_a_replacement() {
    for old in 0..3 {
        let outcome = run(&set_of_three(&format!("fault 3000 replace {old} 0 1000")), None, true);
        assert_eq!(outcome.end, End::Passed, "rm{old}");
        assert_eq!((outcome.counts.faults[&Kind::Replace], outcome.counts.copies), (1, 1));
        assert!(told(&outcome, "rm3 has its copy") && told(&outcome, "client 0 continues"));
    }
}

#[test]
fn replaced_replica_that_still_runs_stops() {
    // The replica can send the updates that it accepts now only to peers that ignore it.
    let unheard = "do 3200 0 update\ndo 3250 0 update\nfault 3000 replace 0 1 1000";
    let outcome = run(&set_of_three(unheard), None, true);
    assert_eq!(outcome.end, End::Passed);
    assert!(told(&outcome, "rm0 stops") && told(&outcome, "was replaced"), "{:?}", outcome.story);
}

/// A regression test of the simulator, which waited forever for the replica to detect its empty disk.
#[test]
fn replaced_replica_with_an_empty_disk_stops() {
    let wiped = "do 2900 0 update\nfault 3000 replace 0 1 5000\nfault 5000 wipe 0 0 1000";
    assert_eq!(run(&set_of_three(wiped), None, false).end, End::Passed);
}

/// Power loss at each step of the disk while each member records the replacement. The new replica still gets
/// its copy.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn power_loss_during_a_replacement_loses_nothing() {
    let mut cut = 0;
    for step in 1..=32 {
        let fault = format!("fault 3000 replace 0 {} 1000", 2 * step);
        let outcome = run(&set_of_three(&fault), None, false);
        assert_eq!(outcome.end, End::Passed, "step {step}");
        assert_eq!(outcome.counts.copies, 1, "step {step}");
        cut += outcome.counts.recoveries_cut;
    }
    assert_eq!(cut, CUT, "of 64 recordings, so many are not over before their step");
}

const CUT: u64 = 56;

/// Only client 0 can reach rm0. It gets updates acknowledged by this replica alone, and then the replica is
/// lost.
fn unheard(ack_replicas: u16) -> Plan {
    set_of_three(&format!(
        "ack_replicas {ack_replicas}\ndo 2000 0 update\ndo 2100 0 update\n\
         fault 1900 partition 0 17 1600\nfault 3450 replace 0 0 1000"
    ))
}

/// All later requests of the client that has seen the lost updates are blocked, and no replica invents an
/// answer. The other client is served.
#[test]
fn only_clients_that_saw_lost_updates_are_blocked() {
    let lost = run(&unheard(1), None, false);
    let mut kept = unheard(1);
    kept.faults.retain(|fault| fault.kind != Kind::Partition);
    let kept = run(&kept, None, false);
    assert_eq!((lost.end, kept.end), (End::Passed, End::Passed));
    assert_eq!([lost.counts.blocked_clients, kept.counts.blocked_clients], [1, 0]);
}

#[test]
fn update_on_two_replicas_survives_the_loss_of_one() {
    let outcome = run(&unheard(2), None, false);
    assert_eq!(outcome.end, End::Passed);
    assert_eq!(outcome.counts.blocked_clients, 0);
}

/// The process of a client ends while an update is outstanding. The next process continues the session with
/// another incarnation.
#[test]
fn sessions_continue_in_other_processes() {
    let ends = "do 2000 1 update\nfault 2001 renew 1 0 0\ndo 2002 1 update\nfault 2500 renew 0 0 0";
    let plan = set_of_three(ends);
    let outcome = run(&plan, None, false);
    assert_eq!(outcome.end, End::Passed);
    assert_eq!(outcome.counts.faults[&Kind::Renew], 2);
    assert!(violation(&plan, "client: reuses its incarnation").is_some());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn a_failing_replacement_is_made_small() {
    let name = "discards records that the replacement lacks";
    let (small, _) =
        shrink(&find(name, 0, "a log record is discarded only after every"), Some(mutation(name)));
    assert!(
        violation(&small, name)
            .is_some_and(|what| what.contains("only after every replica has it"))
    );
    assert!(small.operations.len() <= 6 && small.settings.replicas <= 3, "{small}");
    assert!(matches!(&small.faults[..], [only] if only.kind == Kind::Replace), "{small}");
    assert_eq!(run(&small, None, false).end, End::Passed);
}

#[test]
fn impossible_replacement_is_rejected_with_a_reason() {
    let text = set_of_three("fault 3000 replace 0 0 1000").to_string();
    let cases = [
        ("replicas 3", "replicas 4", "set writable to replicas"),
        ("large 0", "large 1", "set large to 0"),
        ("large 0", "large 0\nfault 1 replace 1 0 0", "only one replica is replaced"),
        ("large 0", "large 0\nfault 1 sever 0 1 0", "leave out `fault .. sever`"),
        ("replace 0", "replace 3", "no valid target"),
        ("replicas 3\nwritable 3", "replicas 1\nwritable 1", "set replicas to 2"),
    ];
    for (from, to, why) in cases {
        let changed = text.replace(from, to);
        assert_ne!(changed, text, "{from}");
        let refused = Plan::parse(&changed).expect_err(to);
        assert!(refused.contains(why), "{to}: {refused}");
    }
}
