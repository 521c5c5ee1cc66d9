//! Leases and ticks in virtual time: scenarios from public reports, and random runs. Each test ends with all
//! checks of a random run.

use chinwag_models::mutants::Variant;
use chinwag_proto::rules::STANDARD;
use chinwag_services::StoreOp;
use chinwag_simulator::{
    End, generate,
    leases::{self, Outage, World, acquire, renew},
    mutations,
    plan::Settings,
    run,
};
use std::collections::BTreeSet;

const ANN: usize = 0;
const BOB: usize = 1;

fn cluster() -> World {
    let settings =
        Settings { replicas: 3, clients: 2, copies: 1, delay_ms: 5, ..Settings::default() };
    World::new(7, settings, &STANDARD, false)
}

#[track_caller]
fn finish(mut world: World) {
    world.finish();
    assert_eq!(world.violation, None);
}

/// In etcd-io/etcd#9888, each new leader began every lease again, so that none ever ended.
#[test]
fn lease_ends_although_leaders_keep_changing() {
    let mut world = cluster();
    let begun = world.now_ms();
    assert_eq!(world.update(ANN, 0, acquire("ann", 60_000)), Some(true));
    let mut changes = 0;

    while !world.pass_until(5_000, |world| world.texts("lock").iter().all(Vec::is_empty)) {
        assert!(world.now_ms() < begun + 75_000, "{:?}", world.violation);
        world.disturb(world.leader().unwrap(), Outage::PowerLoss, 1_000);
        changes += 1;
    }

    assert!((60_000..75_000).contains(&(world.now_ms() - begun)), "{}", world.now_ms() - begun);
    assert!(changes >= 12);
    finish(world);
}

/// In etcd-io/etcd#15247, a leader woke up and ended the leases that its successor had renewed.
#[test]
fn paused_leader_does_not_end_a_renewed_lease() {
    let mut world = cluster();
    assert_eq!(world.update(ANN, 0, acquire("ann", 10_000)), Some(true));
    world.pass(3_000);
    let paused = world.leader().unwrap();

    world.disturb(paused, Outage::Pause, 30_000);
    for _ in 0..15 {
        assert_eq!(world.update(ANN, (paused + 1) % 3, renew("ann", 10_000)), Some(true));
        world.pass(3_000);
    }

    assert_eq!(world.texts("lock"), [["ann"]; 3]);
    assert_eq!(world.update(BOB, paused, acquire("bob", 10_000)), Some(false));
    finish(world);
}

/// In etcd-io/etcd#2660, all keys expired at once when the majority returned.
#[test]
fn holder_renews_after_a_long_absence_of_the_majority() {
    for outage in [Outage::PowerLoss, Outage::Pause, Outage::Isolation] {
        let mut world = cluster();
        assert_eq!(world.update(ANN, 0, acquire("ann", 10_000)), Some(true));
        world.pass(2_000);
        let leader = world.leader().unwrap();

        for follower in [1, 2] {
            world.disturb((leader + follower) % 3, outage, 60_000);
        }
        world.pass(62_000);

        assert_eq!(world.update(ANN, leader, renew("ann", 10_000)), Some(true), "{outage:?}");
        finish(world);
    }
}

#[test]
fn store_without_deadlines_sends_no_ticks() {
    let mut world = cluster();
    let forced =
        StoreOp::CompareAndSet { key: "door".into(), expected: None, value: Some("open".into()) };
    assert_eq!(world.update(ANN, 0, forced), Some(true));

    world.pass(30_000);
    world.disturb(world.leader().unwrap(), Outage::PowerLoss, 10_000);
    world.pass(30_000);

    assert_eq!((world.positions(), world.leader()), (1, None));
    finish(world);
}

#[test]
fn random_runs_with_leases_pass() {
    let mut counted = BTreeSet::new();

    for seed in 0..3 {
        let result = run(&generate::with_leases(seed), None, false);
        assert_eq!(result.end, End::Passed, "seed {seed}");
        counted.extend(result.counts.leases.into_keys());
    }

    let all = [
        "batches declined",
        "causal writes with a duration",
        "changes of two keys",
        "isolations",
        "leases renewed",
        "locks acquired",
        "locks released",
        "pauses",
        "power losses",
        "updates answered",
        "versions replaced",
    ];
    assert_eq!(counted, all.into());
}

/// The seeds are only hints, which save time: see [`crate::support::find`].
#[test]
fn random_runs_find_seeded_bugs_of_ticks() {
    for (name, hint, property) in [
        ("keeps its measured time after the tick of another leader", 0, "nothing expires early"),
        ("keeps its measured time after its own tick", 0, "nothing expires early"),
        ("measures no time", 0, "every deadline eventually passes"),
    ] {
        let variant = Variant::with_bug(name);
        let _steps = mutations::seed_steps(variant);
        let finds = |seed: &u64| {
            let result = leases::run(*seed, leases::settings(*seed), variant.rules, false);
            matches!(result.end, End::Violated(what) if what.starts_with(property))
        };

        let seed = (hint..hint + 20).find(finds);

        println!("seed {seed:?} finds `{name}`");
        assert!(seed.is_some(), "no seed from {hint} finds `{name}`");
    }
}
