//! Random schedules of requests, deliveries and faults. Every step must pass the `InvariantChecker`, and all
//! replicas must converge after the faults end.
//!
//! A failing schedule is shrunk, and printed as the list of its events. To run more schedules:
//! `PROPTEST_CASES=20000 cargo test --release --test protocol schedules`.

use super::{config, fresh_seed};
use crate::common::{Cluster, ClusterExt, InvariantChecker, variant};
use chinwag_models::test_cluster::{Setting, Step};
use chinwag_proto::Sender;
use proptest::prelude::*;

/// One schedule from this seed has a retry at a replica with two records, of which one is blocked. That is
/// rare, so not every seed has one.
const SEED: u64 = 1;

fn setting() -> impl Strategy<Value = Setting> {
    let membership = (2..=4u16, 1..=3usize, 1..=2u16);
    let gossip_options = (0..=3u32, any::<bool>(), any::<bool>(), any::<bool>());
    (membership, gossip_options).prop_map(|((replicas, clients, copies), gossip_options)| {
        let (batch, pulls, ring, relays) = gossip_options;
        let relays = relays || ring;
        Setting { replicas, clients, copies, batch, pulls, ring, relays, first_count: 0 }
    })
}

fn step() -> impl Strategy<Value = Step> {
    let index = 0..64usize;
    let replica = 0..8u16;
    prop_oneof![
        5 => index.clone().prop_map(Step::Update),
        1 => index.clone().prop_map(Step::Independent),
        2 => index.clone().prop_map(Step::Query),
        1 => (index.clone(), index.clone()).prop_map(|(a, b)| Step::Tell(a, b)),
        2 => (index.clone(), replica.clone()).prop_map(|(a, b)| Step::Turn(a, b)),
        2 => index.clone().prop_map(Step::Retry),
        1 => index.clone().prop_map(Step::RestartClient),
        12 => index.clone().prop_map(Step::Deliver),
        8 => index.clone().prop_map(Step::DeliverRecent),
        2 => index.clone().prop_map(Step::Drop),
        2 => index.clone().prop_map(Step::Duplicate),
        2 => (index.clone(), 1..3usize).prop_map(|(a, b)| Step::Fragment(a, b)),
        6 => (replica.clone(), replica.clone()).prop_map(|(a, b)| Step::Tick(a, b)),
        6 => (replica.clone(), replica.clone()).prop_map(|(a, b)| Step::Gossip(a, b)),
        1 => replica.clone().prop_map(Step::Crash),
        1 => replica.prop_map(Step::Recover),
    ]
}

fn build(setting: &Setting) -> Cluster {
    let membership = setting.membership();
    Cluster::with_setting(setting, variant(), InvariantChecker::new(membership), |_| ())
}

/// Restarts all replicas, ends all faults, and fires timers.
fn heal(cluster: &mut Cluster) {
    cluster.recover_all();
    for _ in 0..20 {
        cluster.settle();
        if cluster.clients.iter().all(|client| client.is_idle()) {
            return;
        }
        for client in 0..cluster.clients.len() {
            cluster.retry(client);
        }
    }
    panic!("a client is never answered");
}

fn check_schedules(settings: ProptestConfig) {
    let schedules = proptest::collection::vec(step(), 0..160);

    proptest!(settings, |(setting in setting(), steps in schedules)| {
        check_schedule(&setting, &steps);
    });
}

fn check_schedule(setting: &Setting, steps: &[Step]) {
    let mut cluster = build(setting);

    for step in steps {
        let Ok(()) = cluster.play(step);
    }
    heal(&mut cluster);

    if steps.iter().any(|step| matches!(step, Step::RestartClient(_) | Step::Independent(_))) {
        // The last update of a client acknowledges only requests that were finished when it was sent.
        for client in 0..setting.clients {
            cluster.update(client, format!("last {client}"));
        }
        heal(&mut cluster);
    }
    cluster.assert_converged();
    let is_replica = |s: &Sender| matches!(s, Sender::Replica(_));
    assert!(!cluster.events.iter().any(|(s, _)| is_replica(s)), "no replica lost state");
}

#[test]
fn every_schedule_keeps_the_invariants_and_ends_in_agreement() {
    check_schedules(ProptestConfig { cases: 100, ..config(SEED) });
}

#[test]
#[ignore = "slow"]
fn more_schedules_end_in_agreement() {
    check_schedules(config(SEED));
}

#[test]
#[ignore = "takes a new seed in each run"]
fn schedules_never_tried_before_end_in_agreement() {
    let seed = fresh_seed();
    println!("Unless it is set already, PROPTEST_RNG_SEED={seed} repeats this run.");

    check_schedules(config(seed));
}
