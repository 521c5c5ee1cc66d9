//! Tests a long absence of one member. Meanwhile, the others *trim* their logs: they discard records that the
//! absent member lacks, so it needs a snapshot when it returns. They also end *periods*, the intervals by
//! which old request ids are garbage collected.
//!
//! Each test ends with the simulator's final checks: no update is lost or applied twice, and all values are
//! equal.

use crate::support::world::World;
use chinwag_model_catalogue::store::write;
use chinwag_proto::causal::ReplicaId;
use chinwag_simulator::{
    Feature,
    plan::fault::{Fault, Machines},
};

/// The number of records that the members keep for an absent peer before they trim their logs.
const BACKLOG: u64 = 10;

/// Longer than any test, in milliseconds.
const MONTH_MS: u64 = 30 * 24 * 3_600_000;

/// Starts a cluster under load. It has three members, unless the plan lines in `settings` say otherwise.
fn cluster(settings: &str) -> World {
    World::busy(&format!("backlog {BACKLOG}\n{settings}"))
}

fn wait_until_trimmed(world: &mut World, absent: u16) {
    let replica_ts = world.replica(absent).replica_ts().clone();
    world.wait(|world| {
        [0, 1].iter().all(|other| !replica_ts.covers(world.replica(*other).discarded()))
    });
    world.pass(5_000);
}

/// Reproduces scylladb/scylladb#4277. The isolated member keeps accepting updates.
#[test]
fn quorum_stays_small_during_an_absence() {
    // All users stay at rm0. Otherwise their updates could depend on those of rm2, and could not be trimmed.
    let mut world = cluster("gateways 1\nspares 0\nordered 0");
    world.inject(Fault::Isolate { machine: 2, with: Machines::NONE, for_ms: MONTH_MS });
    assert_eq!(world.0.update(ReplicaId(2), write("far", "away", None)), Some(true));
    wait_until_trimmed(&mut world, 2);
    let updates = world.count(Feature::Acknowledgement);

    let mut longest = (0, 0);
    world.pass_until(60_000, |world| {
        let replica = world.replica(0);
        longest = (longest.0.max(replica.log_len()), longest.1.max(replica.kept_periods().count()));
        false
    });

    let updates = world.count(Feature::Acknowledgement) - updates;
    assert!(
        updates > 10 * BACKLOG && world.configuration().period > 15,
        "{updates} in {}",
        world.configuration()
    );
    assert!(longest.0 as u64 <= 2 * BACKLOG && longest.1 <= 9, "{longest:?}");
    assert!(
        world.replica(2).replica_ts().counts().nth(2)
            > world.replica(0).replica_ts().counts().nth(2)
    );

    world.finish();
    assert_eq!(world.count(Feature::Snapshot), 1);
}

/// A slow member must not need one snapshot after another, as in hashicorp/raft#212.
#[test]
fn one_snapshot_suffices_on_a_distant_link() {
    let mut world = cluster("delay_ms 300");
    world.inject(Fault::Isolate { machine: 2, with: Machines::NONE, for_ms: MONTH_MS });
    wait_until_trimmed(&mut world, 2);

    world.0.cluster.network.reconnect();
    world.wait(|world| world.count(Feature::Snapshot) > 0);
    world.pass(20_000);

    assert_eq!(world.count(Feature::Snapshot), 1);
    world.finish();
}

#[test]
fn member_without_room_for_its_snapshot_stops_nobody() {
    let mut world = cluster("");
    world.inject(Fault::Isolate { machine: 2, with: Machines::NONE, for_ms: MONTH_MS });
    wait_until_trimmed(&mut world, 2);

    world.inject(Fault::Full { machine: 2, free_bytes: 0, for_ms: MONTH_MS });
    world.0.cluster.network.reconnect();
    for _ in 0..3 {
        let acknowledged = world.count(Feature::Acknowledgement);
        world.wait(|world| world.count(Feature::Acknowledgement) > acknowledged + 20);
    }

    assert_eq!(world.count(Feature::Snapshot), 0);
    world.finish();
}

#[test]
fn side_without_a_quorum_trims_nothing() {
    let mut world = cluster("replicas 2\nbacklog 3");
    world.inject(Fault::Off { machine: 1 });

    world.wait(|world| world.replica(0).log_len() > 12);

    assert_eq!(world.replica(0).trimmed(), None);
    world.inject(Fault::On { machine: 1 });
    world.finish();
}

/// The power fails while the returning member catches up. See logcabin/logcabin#174 and camunda/camunda#4784.
#[test]
fn return_survives_a_power_loss_at_each_step() {
    for steps in (1..60).step_by(14) {
        let mut world = cluster("");
        world.inject(Fault::Isolate { machine: 2, with: Machines::NONE, for_ms: MONTH_MS });
        wait_until_trimmed(&mut world, 2);

        world.0.cluster.network.reconnect();
        world.pass(1_000);
        world.inject(Fault::Crash { machine: 2, at_operation: steps, down_ms: 100 });
        world.pass(3_000);

        world.finish();
    }
}
