//! A member is absent while the others trim their logs and end periods. Each test ends with all checks of a
//! random run: no update is applied twice or lost, and the values are equal.

use crate::support::world::World;
use chinwag_catalogue::store::write;
use chinwag_proto::ReplicaId;
use chinwag_simulator::{Feature, fault::Kind};

const BACKLOG: u64 = 10;

/// Longer than any test, in milliseconds.
const MONTH_MS: u64 = 30 * 24 * 3_600_000;

/// Starts three members, unless these lines of a plan say otherwise.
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

/// scylladb/scylladb#4277: the isolated member keeps accepting updates.
#[test]
fn majority_stays_small_during_an_absence() {
    // The users stay at rm0, because the majority must keep the updates that depend on those of rm2.
    let mut world = cluster("gateways 1\nspares 0\nordered 0");
    world.fault(Kind::Isolate, 2, 0, MONTH_MS);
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
    assert!(updates > 10 * BACKLOG && world.group().period > 15, "{updates} in {}", world.group());
    assert!(longest.0 as u64 <= 2 * BACKLOG && longest.1 <= 9, "{longest:?}");
    assert!(
        world.replica(2).replica_ts().counts().nth(2)
            > world.replica(0).replica_ts().counts().nth(2)
    );
    world.finish();
    assert_eq!(world.count(Feature::Copy), 1);
}

/// hashicorp/raft#212.
#[test]
fn one_copy_suffices_on_a_distant_link() {
    let mut world = cluster("delay_ms 300");
    world.fault(Kind::Isolate, 2, 0, MONTH_MS);
    wait_until_trimmed(&mut world, 2);

    world.0.cluster.network.reconnect();
    world.wait(|world| world.count(Feature::Copy) > 0);
    world.pass(20_000);

    assert_eq!(world.count(Feature::Copy), 1);
    world.finish();
}

#[test]
fn member_without_room_for_its_copy_stops_nobody() {
    let mut world = cluster("");
    world.fault(Kind::Isolate, 2, 0, MONTH_MS);
    wait_until_trimmed(&mut world, 2);

    world.fault(Kind::Full, 2, 0, MONTH_MS);
    world.0.cluster.network.reconnect();
    for _ in 0..3 {
        let acknowledged = world.count(Feature::Acknowledgement);
        world.wait(|world| world.count(Feature::Acknowledgement) > acknowledged + 20);
    }

    assert_eq!(world.count(Feature::Copy), 0);
    world.finish();
}

#[test]
fn side_without_a_majority_trims_nothing() {
    let mut world = cluster("replicas 2\nbacklog 3");
    world.act(Kind::Off, 1);

    world.wait(|world| world.replica(0).log_len() > 12);

    assert_eq!(world.replica(0).trimmed(), None);
    world.act(Kind::On, 1);
    world.finish();
}

/// logcabin/logcabin#174, camunda/camunda#4784.
#[test]
fn return_survives_a_power_loss_at_each_step() {
    for steps in (1..60).step_by(14) {
        let mut world = cluster("");
        world.fault(Kind::Isolate, 2, 0, MONTH_MS);
        wait_until_trimmed(&mut world, 2);

        world.0.cluster.network.reconnect();
        world.pass(1_000);
        world.fault(Kind::Crash, 2, steps, 100);
        world.pass(3_000);

        world.finish();
    }
}
