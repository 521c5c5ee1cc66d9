//! Tests reconfiguration under load: replicas join, leave, and are removed after their machine is lost. Each
//! member owns an *entry* of the vector timestamps, which a later member can reuse.
//!
//! `World::finish` runs the simulator's final checks, for example that all replicas converge.

use crate::support::world::{LIMIT_MS, World};
use chinwag_node::replica::HostError;
use chinwag_proto::causal::ReplicaId;
use chinwag_simulator::{
    Feature,
    cluster::machine_of,
    plan::fault::{Fault, Machines},
};
use std::assert_matches;

fn cluster(replicas: u64) -> World {
    World::busy(&format!("replicas {replicas}"))
}

/// Starts a new replica, and waits until it is a member.
#[track_caller]
fn join(world: &mut World, machine: u16) {
    world.inject(Fault::Join { machine, is_misplaced: false });
    world.wait(|world| world.node(machine).name.is_some());
}

#[track_caller]
fn replace(world: &mut World, old: u16, new: u16) {
    world.inject(Fault::Replace { machine: new, old });
    world.wait(|world| world.node(new).name.is_some());
}

#[track_caller]
fn leave(world: &mut World, machine: u16) {
    world.inject(Fault::Leave { machine });
    world.wait(|world| world.node(machine).has_left);
}

/// Returns the machines of the members, in the order of their entries.
fn members(world: &World) -> Vec<u16> {
    world.configuration().members().map(|(_, member)| machine_of(member).0).collect()
}

fn wait_for_an_ordered_update(world: &mut World) {
    let before = world.replica(0).value_ts().ordered();
    world.wait(|world| world.replica(0).value_ts().ordered() > before);
}

#[test]
fn wrong_address_leaves_a_cluster_of_one_unchanged() {
    let mut world = cluster(1);

    world.inject(Fault::Join { machine: 1, is_misplaced: true });
    world.wait(|world| world.node(1).error.is_some());

    assert_matches!(world.node(1).error, Some(HostError::Unreached { .. }));
    assert_eq!(world.configuration().epoch, 0);
    wait_for_an_ordered_update(&mut world);
    world.finish();
}

#[test]
fn replica_that_a_minority_reaches_does_not_join() {
    let mut world = cluster(3);

    world.inject(Fault::Join { machine: 3, is_misplaced: false });
    for member in [1, 2] {
        world.inject(Fault::OneWay { machine: member, to: 3, for_ms: LIMIT_MS });
    }
    world.wait(|world| world.node(3).host.as_ref().is_some_and(|h| !h.awaits_data()));
    world.pass(5_000);

    assert_eq!(world.configuration().epoch, 0);
}

#[test]
fn setting_changes_while_the_first_member_is_cut_off() {
    let mut world = cluster(3);
    world.inject(Fault::Isolate { machine: 0, with: Machines::NONE, for_ms: 2 * LIMIT_MS });
    world.pass(10_000);

    world.inject(Fault::Set { extra_acks: 1 });

    world.wait(|world| world.configuration().settings.ack_replicas() == 2);
}

/// The configuration with the new address needs the vote of the new member, which knows only the old address.
#[test]
fn sole_member_moves_before_the_new_one_knows_of_its_join() {
    let mut world = cluster(1);
    world.inject(Fault::Join { machine: 1, is_misplaced: false });
    world.wait(|world| members(world).len() == 2);
    world.inject(Fault::Kill { machine: 1, down_ms: 1_000 });

    world.inject(Fault::Move { machine: 0, to: 2, down_ms: 10 });

    world.wait(|world| members(world) == [2, 1]);
}

/// A failed join must not cost a single member its quorum, as in etcd-io/etcd#3505.
#[test]
fn loss_during_the_snapshot_leaves_the_configuration_unchanged() {
    let mut world = cluster(1);
    world.inject(Fault::Join { machine: 1, is_misplaced: false });
    world.pass(2);
    assert!(world.node(1).host.as_ref().unwrap().awaits_data());

    world.inject(Fault::Off { machine: 1 });

    wait_for_an_ordered_update(&mut world);
    assert_eq!(world.configuration().epoch, 0);
}

#[test]
fn removed_member_with_its_old_directory_ends() {
    let mut world = cluster(3);
    world.inject(Fault::Off { machine: 2 });
    replace(&mut world, 2, 3);

    world.inject(Fault::On { machine: 2 });
    world.wait(|world| world.node(2).error.is_some());

    let error = world.node(2).error.as_ref().unwrap();
    assert!(matches!(error, HostError::Removed { .. }) && error.to_string().contains("--join"));
    world.finish();
}

/// Timestamps must not grow with each replaced member. See akkadotnet/akka.net#4200.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn hundred_replacements_keep_the_sum_and_four_entries() {
    let mut world = cluster(3);

    for oldest in 0..100 {
        join(&mut world, (oldest + 3) % 6);
        world.pass(500);
        leave(&mut world, oldest % 6);
    }
    world.finish();

    assert_eq!((members(&world).len(), world.configuration().entries.len()), (3, 4));
    assert!(world.count(Feature::Acknowledgement) > 200);
    assert_eq!(world.count(Feature::LostUpdate), 0);
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn hundred_losses_reuse_three_entries() {
    let mut world = cluster(3);

    for oldest in 0..100 {
        replace(&mut world, oldest % 3, oldest % 3);
        world.pass(500);
    }
    world.finish();

    assert_eq!(world.count(Feature::LostMember), 100);
    assert_eq!((members(&world).len(), world.configuration().entries.len()), (3, 3));
}

/// The scenario comes from akka/akka-core#21647 and #22130.
#[test]
fn member_returns_after_all_others_were_replaced() {
    let mut world = cluster(3);
    world.inject(Fault::Off { machine: 0 });

    join(&mut world, 3);
    join(&mut world, 4);
    leave(&mut world, 1);
    join(&mut world, 5);

    world.inject(Fault::Off { machine: 2 });
    world.pass(6_000);
    world.inject(Fault::RemoveLost { machine: 2 });
    world.wait(|world| world.configuration().membership().lost != 0);
    world.pass(2_000);
    assert_ne!(
        world.configuration().membership().lost,
        0,
        "the absent member may have further records"
    );

    world.inject(Fault::On { machine: 0 });
    world.wait(|world| world.configuration().membership().lost == 0);

    world.finish();
    assert_eq!(members(&world), [0, 5, 3, 4]);
}

#[test]
fn session_with_a_lost_number_is_refused() {
    // An ordered update would make the users turn away from the isolated member.
    let mut world = World::busy("replicas 3\nordered 0");
    let recorded = |world: &World| world.replica(2).count_of(ReplicaId(2));

    world.inject(Fault::Isolate { machine: 2, with: Machines::NONE, for_ms: LIMIT_MS });
    world.pass(100);
    let before = recorded(&world);
    world.wait(|world| recorded(world) > before);
    world.pass(20);

    world.inject(Fault::Off { machine: 2 });
    replace(&mut world, 2, 3);
    world.wait(|world| world.count(Feature::LostSession) > 0);
    world.finish();

    assert_eq!(world.node(3).name.unwrap().to_string(), "rm2.1");
    assert!(world.count(Feature::LostUpdate) > 0);
}

/// The power fails either at the only member, which sends the snapshot, or at the joining replica.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn join_ends_after_a_power_loss_at_any_step() {
    for (victim, steps) in [(0, 1..25), (1, 1..100)] {
        for step in steps {
            let mut world = cluster(1);

            world.inject(Fault::Join { machine: 1, is_misplaced: false });
            world.pass(1);
            world.inject(Fault::Crash { machine: victim, at_operation: step, down_ms: 100 });
            world.wait(|world| world.node(1).name.is_some());

            world.0.finish();
            assert_eq!(world.0.cluster.end, None, "machine {victim} at step {step}");
        }
    }
}

#[test]
fn snapshot_ends_after_its_source_or_receiver_is_killed() {
    for (victim, after_ms) in [0, 1].into_iter().flat_map(|p| [2, 5, 8].map(|ms| (p, ms))) {
        let mut world = cluster(1);
        world.inject(Fault::Join { machine: 1, is_misplaced: false });
        world.pass(after_ms);

        world.inject(Fault::Kill { machine: victim, down_ms: 100 });

        world.wait(|world| world.node(1).name.is_some());
    }
}

#[test]
fn lost_member_ends_although_its_name_is_given_again() {
    let mut world = World::busy("");
    world.inject(Fault::Off { machine: 2 });
    world.inject(Fault::Join { machine: 3, is_misplaced: false });
    world.wait(|world| world.node(3).name.is_some());

    world.inject(Fault::Isolate { machine: 2, with: Machines::NONE, for_ms: 1_000 });
    world.inject(Fault::On { machine: 2 });
    world.inject(Fault::LoseQuorum {
        machine: 2,
        other_survivors: Machines::NONE,
        restore_after_ms: 2_000,
    });

    for machine in [0, 1, 4] {
        world.inject(Fault::Join { machine, is_misplaced: false });
        world.wait(|world| world.node(machine).name.is_some());
    }

    world.inject(Fault::On { machine: 3 });

    world.wait(|world| matches!(world.node(3).error, Some(HostError::Superseded { .. })));
}
