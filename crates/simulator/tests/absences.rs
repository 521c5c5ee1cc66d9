//! A member is absent while the others trim their logs and end periods. Each test ends with all checks of a
//! random run: no update is applied twice or lost, and the values are equal.

use crate::changes::{finish, wait};
use chinwag_node::protocol::Replica;
use chinwag_proto::rules::STANDARD;
use chinwag_simulator::{
    changes::{Action, World},
    plan::Settings,
};

const BACKLOG: u64 = 10;
const COPIES: &str = "returns by a copy";

/// Longer than any test, in milliseconds.
const MONTH_MS: u64 = 30 * 24 * 3_600_000;

fn cluster(replicas: u64, amend: impl FnOnce(&mut Settings)) -> World {
    let mut settings = Settings {
        replicas,
        clients: 4,
        copies: 1,
        ack_replicas: 1,
        delay_ms: 5,
        backlog: BACKLOG,
        ..Settings::default()
    };
    amend(&mut settings);
    let mut world = World::new(7, settings, &STANDARD, false);
    world.pass(1_500);
    world
}

fn replica(world: &World, process: usize) -> &Replica {
    world.processes[process].replica().unwrap()
}

fn wait_until_trimmed(world: &mut World, absent: usize) {
    let replica_ts = replica(world, absent).replica_ts().clone();
    wait(world, |world| {
        [0, 1].iter().all(|other| !replica_ts.covers(replica(world, *other).discarded()))
    });
    world.pass(5_000);
}

/// scylladb/scylladb#4277: the isolated member keeps accepting updates.
#[test]
fn majority_stays_small_during_an_absence() {
    let mut world = cluster(3, |_| {});
    world.act(Action::Isolate(2, MONTH_MS));
    wait_until_trimmed(&mut world, 2);
    let updates = world.updates();

    let mut longest = (0, 0);
    world.pass_until(60_000, |world| {
        let replica = replica(world, 0);
        longest = (longest.0.max(replica.log_len()), longest.1.max(replica.kept_periods().count()));
        false
    });

    assert!(world.updates() as u64 > updates as u64 + 10 * BACKLOG && world.group().period > 15);
    assert!(longest.0 as u64 <= 2 * BACKLOG && longest.1 <= 9, "{longest:?}");
    assert!(
        replica(&world, 2).replica_ts().counts().nth(2)
            > replica(&world, 0).replica_ts().counts().nth(2)
    );
    finish(&mut world);
    assert_eq!(world.count_of(COPIES), 1);
}

/// hashicorp/raft#212.
#[test]
fn one_copy_suffices_on_a_distant_link() {
    let mut world = cluster(3, |settings| settings.delay_ms = 300);
    world.act(Action::Isolate(2, MONTH_MS));
    wait_until_trimmed(&mut world, 2);

    world.act(Action::Isolate(2, 0));
    wait(&mut world, |world| world.count_of(COPIES) > 0);
    world.pass(20_000);

    assert_eq!(world.count_of(COPIES), 1);
    finish(&mut world);
}

#[test]
fn limited_log_does_not_stop_a_majority() {
    let mut world = cluster(3, |settings| {
        settings.backlog = 0;
        settings.log_records_max = 60;
    });
    world.act(Action::Vanish(2));

    for _ in 0..4 {
        let acknowledged = world.count_of("updates acknowledged");
        wait(&mut world, |world| world.count_of("updates acknowledged") > acknowledged + 30);
    }

    world.act(Action::Return(2));
    finish(&mut world);
}

#[test]
fn member_without_room_for_its_copy_stops_nobody() {
    let mut world = cluster(3, |settings| settings.log_records_max = 36);
    world.act(Action::Isolate(2, MONTH_MS));
    wait_until_trimmed(&mut world, 2);

    world.act(Action::Fill(2, MONTH_MS));
    world.act(Action::Isolate(2, 0));
    for _ in 0..3 {
        let acknowledged = world.count_of("updates acknowledged");
        wait(&mut world, |world| world.count_of("updates acknowledged") > acknowledged + 20);
    }

    assert_eq!(world.count_of(COPIES), 0);
    finish(&mut world);
}

#[test]
fn side_without_a_majority_trims_nothing() {
    let mut world = cluster(2, |settings| settings.backlog = 3);
    world.act(Action::Vanish(1));

    wait(&mut world, |world| replica(world, 0).log_len() > 12);

    assert_eq!(replica(&world, 0).trimmed(), None);
    world.act(Action::Return(1));
    finish(&mut world);
}

/// logcabin/logcabin#174, camunda/camunda#4784.
#[test]
fn return_survives_a_power_loss_at_each_step() {
    for steps in (1..60).step_by(14) {
        let mut world = cluster(3, |_| {});
        world.act(Action::Isolate(2, MONTH_MS));
        wait_until_trimmed(&mut world, 2);

        world.act(Action::Isolate(2, 0));
        world.pass(1_000);
        world.act(Action::Crash(2, steps));
        world.pass(3_000);

        finish(&mut world);
    }
}
