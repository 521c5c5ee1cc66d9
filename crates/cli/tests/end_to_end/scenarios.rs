//! Tests single, scripted faults, with expectations that are too specific to check under random faults.

use super::{
    deployment::Deployment,
    proxy::{End, LinkFaults},
    seeds::seed,
};
use crate::common::processes::{chinwag, text, toml_of};
use chinwag_node::{client::Route, config::Config};
use chinwag_proto::causal::ReplicaId;
use chinwag_service::store::StoreOp;
use std::{fs, process::Output, thread, time::Duration};

/// A paused replica continues with all datagrams that waited in its socket, and with overdue timers.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn paused_replica_resumes_without_a_message_storm() {
    let mut deployment = Deployment::start(seed());
    deployment.pause(0);
    put_at_rm1(&deployment, "open");
    deployment.heal();
    assert_eq!(deployment.read_replicas()[0]["door"], ["open".into()]);
    let is_to_peer = |from, to| from == End::Replica(0) && matches!(to, End::Replica(1..));

    deployment.pause(0);
    thread::sleep(Duration::from_secs(2));
    let before = deployment.network().counts(is_to_peer).passed;
    deployment.heal();
    deployment.wait_until_settled();
    thread::sleep(Duration::from_millis(200));

    let sent = deployment.network().counts(is_to_peer).passed - before;
    assert!(sent <= 20, "{sent} datagrams after a pause in which nothing happened");
}

/// The replicas cannot reach each other, and the client is far from the only one with a value.
#[test]
fn deletion_after_a_catch_up_removes_a_distant_value() {
    let deployment = Deployment::start(seed());
    deployment.network().set(|from, to| LinkFaults {
        cut: matches!((from, to), (End::Replica(_), End::Replica(_))),
        latency_ms: if [from, to].contains(&End::Replica(0)) { 0 } else { 100 },
        ..LinkFaults::default()
    });
    put_at_rm1(&deployment, "far");
    let mut patient = Config::read(deployment.client_config()).unwrap();
    patient.client.retry_after_ms = 5_000;
    fs::write(deployment.client_config(), toml_of(&patient)).unwrap();

    text(&call(&deployment, &["update", "--catch-up", "delete", "door"]));

    deployment.network().calm();
    assert!(deployment.read_replicas()[0].get("door").is_none_or(|values| values.is_empty()));
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn replica_that_only_its_peers_reach_is_not_removed() {
    let deployment = Deployment::start(seed());
    deployment.network().set(|from, to| LinkFaults {
        cut: matches!((from, to), (End::Client(_), End::Replica(0))),
        ..LinkFaults::default()
    });

    let output = call(&deployment, &["remove", "rm0", "--yes"]);

    let said = String::from_utf8(output.stderr).unwrap();
    assert!(output.status.code() == Some(1) && said.contains("is not lost"), "{said}");
}

fn put_at_rm1(deployment: &Deployment, value: &str) {
    let client = deployment.client();
    client.set_route(Route::Only(ReplicaId(1)));
    client.update(StoreOp::Put { key: "door".into(), value: value.into() }).unwrap();
}

fn call(deployment: &Deployment, words: &[&str]) -> Output {
    chinwag().args(words).arg("--config").arg(deployment.client_config()).output().unwrap()
}
