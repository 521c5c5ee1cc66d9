//! Tests ordered updates, which go through consensus, in simulated runs with full disks and crashes.

use chinwag_harness::blocking::SharedCluster;
use chinwag_node::client::ClientError;
use chinwag_service::store::{Condition, Store, StoreOp};
use chinwag_simulator::{
    End, Plan,
    plan::{fault::Kind, generate},
    run,
};
use std::{assert_matches, time::Duration};

fn three_replicas(rest: &str) -> Plan {
    let text = format!(
        "seed 7\nreplicas 3\nclients 1\ncopies 1\nbatch 0\n\
         ack_replicas 1\nfragment 0\nfaults_end_ms 6000\nloss 0\nduplicate 0\nlate 0\ncorrupt 0\noutlier 0\n\
         delay_ms 1\n{rest}\n"
    );
    Plan::parse(&text).unwrap()
}

#[test]
fn voter_with_a_full_disk_keeps_running() {
    let plan = three_replicas(
        "service bank\nreplicas 7\nseed 203833375457394\ndo 2029 0 update\ndo 5236 0 update\n\
         fault 747 partition 6 114 4627\nfault 2258 full 4 0 4389",
    );

    assert_eq!(run(&plan, None, false).end, End::Passed);
}

#[test]
fn held_reply_keeps_the_cause_of_its_decline() {
    let cluster = SharedCluster::<Store>::with_ack_replicas(3, 3);
    cluster.keep_replies_in_order();
    cluster.pass(Duration::from_secs(2));
    let mut client = cluster.client_of(1, Duration::from_secs(10));
    client.update(StoreOp::Put { key: "k".into(), value: "text".into() }).unwrap();
    let add = StoreOp::Add { key: "k".into(), amount: 1, ttl_ms: None };

    let result = client.update(add.only_if(Condition::Present("k".into())));

    assert_matches!(result, Err(ClientError::Declined(reason)) if reason.contains("another kind"));
}

/// The fourth update pays interest. It is declined if a replica is down.
#[test]
fn immediate_update_needs_all_replicas() {
    for (fault, is_paid) in [("", true), ("fault 900 kill 2 0 4000", false)] {
        let updates = "do 1000 0 update\n".repeat(5);
        let plan = three_replicas(&format!("service interest\n{updates}{fault}"));

        let outcome = run(&plan, None, true);

        assert_eq!(outcome.end, End::Passed);
        let pays = |line: &String| line.contains("receives reply") && line.contains("Interest");
        assert_eq!(outcome.event_log.iter().any(pays), is_paid, "{:#?}", outcome.event_log);
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn crashes_of_leaders_reveal_a_bug_in_consensus() {
    let plans = || (0..100).map(generate::with_crashing_leaders);
    let crashes = |plan| run(&plan, None, false).counts.faults.remove(&Kind::CrashLeader);

    assert!(plans().take(10).filter_map(crashes).sum::<u64>() > 10);
    assert!(
        plans().any(|one| crate::support::violation(&one, "ignores accepted proposals").is_some())
    );
}
