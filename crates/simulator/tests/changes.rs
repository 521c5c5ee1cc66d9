//! Replicas join, leave and are removed as lost, while clients keep sending requests. Each test ends with all
//! checks of a random run.

use chinwag_models::mutants::Variant;
use chinwag_node::host::HostError;
use chinwag_proto::rules::STANDARD;
use chinwag_simulator::{
    End, Plan,
    changes::{self, Action, ProcessState, Tally, World},
    generate, mutations,
    plan::Settings,
    run,
};

/// The limit for each wait, in milliseconds of virtual time.
const LIMIT_MS: u64 = 30_000;

const LOST_UPDATES: &str = "acknowledged updates lost with their members";

fn cluster(replicas: u64) -> World {
    let settings = Settings {
        replicas,
        clients: 3,
        copies: 1,
        ack_replicas: 1,
        delay_ms: 5,
        ..Settings::default()
    };
    let mut world = World::new(7, settings, &STANDARD, false);
    world.pass(1_500);
    world
}

#[track_caller]
pub fn wait(world: &mut World, holds: impl FnMut(&World) -> bool) {
    assert!(world.pass_until(LIMIT_MS, holds), "{:?} in {}", world.violation, world.group());
}

#[track_caller]
pub fn finish(world: &mut World) {
    world.finish();
    assert_eq!(world.violation, None);
}

/// Starts a new replica, and waits until it is a member.
#[track_caller]
fn add(world: &mut World, action: Action) {
    let new = world.processes.len();
    world.act(action);
    wait(world, |world| world.processes[new].name().is_some());
}

#[track_caller]
fn leave(world: &mut World, member: usize) {
    world.act(Action::Leave(member));
    wait(world, |world| world.processes[member].state == ProcessState::Ended);
}

/// Returns the sum of a counter to which each update adds 1.
fn sum(world: &World) -> usize {
    let replica = world.processes[world.members()[0]].replica().unwrap();
    replica.value().get::<Tally>().counts.iter().map(|count| usize::from(*count)).sum()
}

fn wait_for_an_ordered_update(world: &mut World) {
    let ordered =
        |world: &World| world.processes[0].replica().unwrap().value().get::<Tally>().ordered.len();
    let before = ordered(world);
    wait(world, |world| ordered(world) > before);
}

#[test]
fn wrong_address_leaves_a_group_of_one_unchanged() {
    let mut world = cluster(1);

    world.act(Action::JoinWithWrongAddress);
    wait(&mut world, |world| world.processes[1].state == ProcessState::Ended);

    assert!(matches!(world.processes[1].error, Some(HostError::Unreached { .. })));
    assert_eq!(world.group().epoch, 0);
    wait_for_an_ordered_update(&mut world);
    finish(&mut world);
}

#[test]
fn replica_that_a_minority_reaches_does_not_join() {
    let mut world = cluster(3);

    world.act(Action::Join);
    for member in [1, 2] {
        world.act(Action::Cut(member, 3, LIMIT_MS));
    }
    wait(&mut world, |world| world.processes[3].host.as_ref().is_some_and(|h| !h.awaits_data()));
    world.pass(5_000);

    assert_eq!(world.group().epoch, 0);
}

/// Otherwise the next restart of this member would remove it.
#[test]
fn successor_of_a_healthy_member_gives_up() {
    let mut world = cluster(3);

    world.act(Action::Replace(2));
    world.pass(LIMIT_MS / 2);
    wait(&mut world, |world| world.processes[3].state == ProcessState::Ended);

    assert!(matches!(world.processes[3].error, Some(HostError::NotLost(_))));
    assert_eq!(world.group().epoch, 0);
}

/// etcd-io/etcd#3505.
#[test]
fn loss_during_the_copy_leaves_the_group_unchanged() {
    let mut world = cluster(1);
    world.act(Action::Join);
    world.pass(2);
    assert!(world.processes[1].host.as_ref().unwrap().awaits_data());

    world.act(Action::Vanish(1));

    wait_for_an_ordered_update(&mut world);
    assert_eq!(world.group().epoch, 0);
}

#[test]
fn removed_member_with_its_old_directory_ends() {
    let mut world = cluster(3);
    world.act(Action::Vanish(2));
    add(&mut world, Action::Replace(2));

    world.act(Action::Return(2));
    wait(&mut world, |world| world.processes[2].state == ProcessState::Ended);

    let error = world.processes[2].error.as_ref().unwrap();
    assert!(matches!(error, HostError::Removed { .. }) && error.to_string().contains("--join"));
    finish(&mut world);
}

/// akkadotnet/akka.net#4200.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn hundred_replacements_keep_the_sum_and_four_entries() {
    let mut world = cluster(3);

    for oldest in 0..100 {
        add(&mut world, Action::Join);
        world.pass(500);
        leave(&mut world, oldest);
    }
    finish(&mut world);

    assert_eq!((world.members().len(), world.group().entries.len()), (3, 4));
    assert!(world.updates() > 200, "only {} updates", world.updates());
    assert_eq!(sum(&world), world.updates());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn hundred_losses_reuse_three_entries() {
    let mut world = cluster(3);

    for oldest in 0..100 {
        world.act(Action::ReplaceInPlace(oldest));
        wait(&mut world, |world| world.processes[oldest + 3].name().is_some());
        world.pass(500);
    }
    finish(&mut world);

    assert_eq!((world.members().len(), world.group().entries.len()), (3, 3));
}

/// akka/akka-core#21647 and #22130.
#[test]
fn member_returns_after_all_others_were_replaced() {
    let mut world = cluster(3);
    world.act(Action::Vanish(0));
    add(&mut world, Action::Join);
    add(&mut world, Action::Join);
    leave(&mut world, 1);
    add(&mut world, Action::Join);
    world.act(Action::Vanish(2));
    world.pass(6_000);
    world.act(Action::RemoveLost(2));
    wait(&mut world, |world| world.group().membership().lost != 0);
    world.pass(2_000);
    assert_ne!(world.group().membership().lost, 0, "the absent member may have further records");

    world.act(Action::Return(0));
    wait(&mut world, |world| world.group().membership().lost == 0);

    finish(&mut world);
    assert_eq!(world.members(), [0, 5, 3, 4]);
}

#[test]
fn session_with_a_lost_number_is_refused() {
    let mut world = cluster(3);
    let recorded = |world: &World| world.processes[2].replica().unwrap().replica_ts().weight();
    world.act(Action::Isolate(2, LIMIT_MS));
    world.pass(100);
    let before = recorded(&world);
    wait(&mut world, |world| recorded(world) > before);
    world.pass(20);

    world.act(Action::Vanish(2));
    add(&mut world, Action::Replace(2));
    finish(&mut world);

    assert_eq!(world.processes[3].name().unwrap().to_string(), "rm2.1");
    assert!(world.count_of(LOST_UPDATES) > 0);
    assert!(world.count_of("sessions refused for a lost update") > 0);
}

/// With a single founding member, that one is the source of the copy.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn join_ends_after_a_power_loss_at_any_step() {
    for (victim, steps) in [(0, 1..25), (1, 1..100)] {
        for step in steps {
            let mut world = cluster(1);

            world.act(Action::Join);
            world.act(Action::Crash(victim, step));
            wait(&mut world, |world| world.processes[1].name().is_some());

            world.finish();
            assert_eq!(world.violation, None, "p{victim} at step {step}");
        }
    }
}

#[test]
fn copy_ends_after_its_source_or_receiver_is_killed() {
    for (victim, after_ms) in [0, 1].into_iter().flat_map(|p| [2, 5, 8].map(|ms| (p, ms))) {
        let mut world = cluster(1);
        world.act(Action::Join);
        world.pass(after_ms);

        world.act(Action::Kill(victim, 100));

        wait(&mut world, |world| world.processes[1].name().is_some());
    }
}

#[test]
fn run_with_changes_depends_on_its_plan_alone() {
    let plan = generate::with_changes(1);
    let read_back = Plan::parse(&plan.to_string()).unwrap();

    let [once, again] = [plan, read_back].map(|plan| run(&plan, None, false));

    assert_eq!(once, again);
    assert_eq!(once.end, End::Passed);
}

/// In 145 and 1104, an empty founder has waited for a removed one. In 270, a removed member has got the
/// gossip for a later one at its address. In 6378, the last acknowledgement comes late. In 11690, a reader
/// keeps more identifiers than the members.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn seeds_of_earlier_failures_pass() {
    for seed in [145, 270, 1_104, 6_378, 11_690] {
        let end = changes::run(seed, changes::settings(seed), &STANDARD, false).end;

        assert_eq!(end, End::Passed, "seed {seed}");
    }
}

/// The bug, the seed at which the search begins, and the violated property.
const BUGS: &[(&str, u64, &str)] = &[
    ("records updates while it leaves", 9, "no healthy replica stops"),
    ("never resumes after a failed leave", 8, "every leave ends"),
    ("reuses an entry without a gap", 9, "every vote ends"),
    ("keeps its votes in a new epoch", 21, "every join ends"),
    ("keeps its value before a gap", 39, "no record stays blocked"),
    ("compares all records since its capture", 1, "no audit raises a false alarm"),
    ("serves sessions with lost updates", 28, "a query reflects its session"),
];

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn seeded_bugs_of_changes_are_found() {
    for (name, first, property) in BUGS {
        let variant = Variant::with_bug(name);
        let _steps = mutations::seed_steps(variant);
        let finds = |seed: &u64| {
            let end = changes::run(*seed, changes::settings(*seed), variant.rules, false).end;
            matches!(end, End::Violated(what) if what.starts_with(property))
        };

        let found = (*first..first + 500).find(finds);

        assert!(found.is_some(), "no run finds that a replica {name}");
    }
}
