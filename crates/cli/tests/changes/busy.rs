//! Tests that the operator's commands do not take a short silence for the loss of a member.

use super::{begin, run, said};
use crate::common::processes::{Cluster, text};
use chinwag_service::demos::Counter;
use rustix::process::Signal;
use std::{process::Output, thread, time::Duration};

/// Longer than the usual timeouts of the commands, and far shorter than their wait for a busy member.
const STALL: Duration = Duration::from_millis(3_500);

/// Runs these commands together, while these members stall.
fn run_during_stall<const N: usize>(
    cluster: &Cluster,
    members: &[u16],
    commands: [&[&str]; N],
) -> [Output; N] {
    let signal = |signal| members.iter().for_each(|id| cluster.process(*id).signal(signal));

    signal(Signal::STOP);
    let commands = commands.map(|words| begin(cluster, words));
    thread::sleep(STALL);
    signal(Signal::CONT);

    commands.map(|command| command.wait_with_output().unwrap())
}

#[test]
fn stalled_member_leaves_instead_of_being_lost() {
    let cluster = Cluster::start::<Counter>(3, 0);

    let [remove] = run_during_stall(&cluster, &[2], [&["remove", "rm2", "--yes"]]);

    assert_eq!(text(&remove), "rm2 has left. The members are rm0, rm1");
}

#[test]
fn stalled_cluster_is_not_restored() {
    let cluster = Cluster::start::<Counter>(2, 0);
    text(&run(&cluster, &["backup", "monday"]));

    let [restore, doctor, set, backup] = run_during_stall(
        &cluster,
        &[0, 1],
        [
            &["restore", "monday", "--data-dir", "second"],
            &["doctor", "--compare-ms", "0"],
            &["set", "ack_replicas", "2"],
            &["backup", "tuesday"],
        ],
    );

    let (code, reason) = said(&restore);
    assert!(code == Some(2) && reason.contains("nothing is created"), "{reason}");
    assert!(!said(&doctor).1.contains("restore"), "{doctor:?}");
    assert_eq!(text(&set), "ack_replicas = 2");
    text(&backup);
}
