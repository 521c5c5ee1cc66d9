//! Tests leases and expiring keys under wrong clocks, crashes and changes of the leader. Several scenarios
//! come from etcd's bug reports. A *tick* is an ordered update with which the leader ends overdue leases.

use crate::support::world::World;
use chinwag_model_catalogue::store::{LOCK, PRESENCE, texts, write};
use chinwag_proto::causal::ReplicaId;
use chinwag_service::store::StoreOp;
use chinwag_simulator::{
    end_to_end::ledger::Ledger,
    plan::fault::{Fault, Machines},
};

fn cluster() -> World {
    World::idle("service store\nlease_ms 1000")
}

fn acquire(holder: &str, ttl_ms: u64) -> StoreOp {
    StoreOp::Lock { key: LOCK.into(), holder: holder.into(), ttl_ms, fence: None }
}

/// Returns the renewal of a client that has taken the lock with the first ordered update.
fn renew(holder: &str, ttl_ms: u64) -> StoreOp {
    StoreOp::Lock { key: LOCK.into(), holder: holder.into(), ttl_ms, fence: Some(1) }
}

impl World {
    fn update(&mut self, replica: u16, op: StoreOp) -> Option<bool> {
        self.0.update(ReplicaId(replica), op)
    }

    fn leader(&self) -> Option<u16> {
        self.0.cluster.leader().map(|machine| machine.0)
    }

    fn now_ms(&self) -> u64 {
        self.0.cluster.now / 1_000
    }

    /// Returns the queue of the lock at each running replica.
    fn holders(&self) -> Vec<Vec<String>> {
        self.texts(LOCK)
    }

    fn texts(&self, key: &str) -> Vec<Vec<String>> {
        let stores =
            (0..3).filter_map(|id| Ledger::from_erased(self.node(id).replica()?.value()).store());
        stores.map(|store| texts(store, key)).collect()
    }
}

/// The member with the wrong clock takes the write, and is the first one to look for overdue values.
#[test]
fn wrong_clock_neither_sets_nor_ends_a_deadline() {
    for error_ms in [-3_600_000, 3_600_000] {
        let mut world = cluster();
        world.pass(3_000);
        world.0.cluster.nodes[0].clock_error_ms = error_ms;

        assert_eq!(world.update(0, write(PRESENCE, "here", Some(5_000))), Some(true));
        world.pass(4_500);
        assert_eq!(world.texts(PRESENCE), [["here"]; 3]);
        world.pass(1_000);

        assert_eq!(world.texts(PRESENCE), [[""; 0]; 3]);
        let is_named = |id| world.node(id).host.as_ref().unwrap().status().has_wrong_clock;
        assert_eq!([0, 1, 2].map(is_named), [true, false, false]);
    }
}

#[test]
fn nothing_expires_early_between_two_clocks_that_differ() {
    for (error_ms, writer) in [(-3_600_000, 0), (3_600_000, 1)] {
        let mut world = cluster();
        world.inject(Fault::Crash { machine: 2, at_operation: 0, down_ms: 60_000 });
        assert_eq!(world.update(1, write("earlier", "here", Some(50_000))), Some(true));
        world.pass(1_000);

        world.inject(Fault::Crash { machine: 0, at_operation: 0, down_ms: 1_000 });
        world.0.cluster.nodes[0].clock_error_ms = error_ms;
        world.pass(10_000);
        assert_eq!(world.update(writer, write("later", "here", Some(50_000))), Some(true));
        world.pass(5_000);

        assert_eq!(["earlier", "later"].map(|key| world.texts(key)), [[["here"]; 2]; 2]);
    }
}

/// Restarts a member with a clock that is an hour ahead, and without a network for so long.
fn boot_with_a_wrong_clock(isolated_ms: u64) -> World {
    let mut world = cluster();
    assert_eq!(world.update(0, write(PRESENCE, "here", Some(500_000))), Some(true));
    world.pass(1_000);

    world.inject(Fault::Crash { machine: 0, at_operation: 0, down_ms: 1_000 });
    world.inject(Fault::Isolate { machine: 0, with: Machines::NONE, for_ms: 1_000 + isolated_ms });
    world.0.cluster.nodes[0].clock_error_ms = 3_600_000;
    world
}

#[test]
fn starting_member_compares_its_clock_before_it_deletes() {
    let mut world = boot_with_a_wrong_clock(60_000);

    world.pass(100_000);

    assert_eq!(world.texts(PRESENCE), [["here"]; 3]);
}

#[test]
fn member_remembers_the_clocks_of_lost_peers() {
    let mut world = boot_with_a_wrong_clock(0);
    world.pass(100_000);

    world.inject(Fault::Isolate { machine: 0, with: Machines::NONE, for_ms: 20_000 });
    world.pass(30_000);

    assert_eq!(world.texts(PRESENCE), [["here"]; 3]);
}

/// An expiry is an update. If a stopping member created one, it might fail to hand it over, and sessions
/// would depend on an unavailable update. The crashed peer makes the stop last beyond the key's deadline.
#[test]
fn stopping_member_leaves_expiry_to_its_peers() {
    let mut world = cluster();
    world.pass(3_000);
    world.inject(Fault::Crash { machine: 2, at_operation: 0, down_ms: 60_000 });
    assert_eq!(world.update(0, write(PRESENCE, "here", Some(1_000))), Some(true));

    world.inject(Fault::Stop { machine: 0, down_ms: 60_000 });
    world.pass(4_000);

    assert_eq!([0, 1].map(|origin| world.replica(1).count_of(ReplicaId(origin))), [1, 1]);
}

/// In etcd-io/etcd#9888, each new leader restarted the timer of every lease, so that none ever expired.
#[test]
fn lease_ends_although_leaders_keep_changing() {
    let mut world = cluster();
    let begun = world.now_ms();
    assert_eq!(world.update(0, acquire("ann", 60_000)), Some(true));
    let ordered = StoreOp::CompareAndSet { key: "door".into(), expected: None, value: None };
    let mut changes = 0;

    while !world.pass_until(4_000, |world| world.holders().iter().all(Vec::is_empty)) {
        assert!(world.now_ms() < begun + 75_000, "{:?}", world.0.cluster.end);
        let leader = world.leader().unwrap();
        world.inject(Fault::Crash { machine: leader, at_operation: 0, down_ms: 1_000 });
        // rm2 never crashes, so it remembers how much of the lease has elapsed.
        assert_eq!(world.update(u16::from(leader == 0), ordered.clone()), Some(true));
        changes += 1;
    }

    assert!((60_000..75_000).contains(&(world.now_ms() - begun)), "{}", world.now_ms() - begun);
    assert!(changes >= 12);
    world.finish();
}

/// In etcd-io/etcd#15247, a leader woke up and ended the leases that its successor had renewed.
#[test]
fn paused_leader_does_not_end_a_renewed_lease() {
    let mut world = cluster();
    assert_eq!(world.update(0, acquire("ann", 10_000)), Some(true));
    world.pass(3_000);
    let paused = world.leader().unwrap();

    world.inject(Fault::Pause { machine: paused, for_ms: 30_000 });
    for _ in 0..15 {
        assert_eq!(world.update((paused + 1) % 3, renew("ann", 10_000)), Some(true));
        world.pass(3_000);
    }

    assert_eq!(world.holders(), [["ann"]; 3]);
    assert_eq!(world.update(paused, acquire("bob", 10_000)), Some(true));
    assert!(world.pass_until(3_000, |world| world.holders() == [["ann", "bob"]; 3]));
    world.finish();
}

/// In etcd-io/etcd#2660, all keys expired at once when the cluster regained its quorum.
#[test]
fn holder_renews_after_a_long_absence_of_the_quorum() {
    let outages: [fn(u16) -> Fault; 3] = [
        |machine| Fault::Crash { machine, at_operation: 0, down_ms: 60_000 },
        |machine| Fault::Pause { machine, for_ms: 60_000 },
        |machine| Fault::Isolate { machine, with: Machines::NONE, for_ms: 60_000 },
    ];
    for outage in outages {
        let mut world = cluster();
        assert_eq!(world.update(0, acquire("ann", 10_000)), Some(true));
        world.pass(2_000);
        let leader = world.leader().unwrap();

        for follower in [1, 2] {
            world.inject(outage((leader + follower) % 3));
        }
        world.pass(62_000);

        assert_eq!(
            world.update(leader, renew("ann", 10_000)),
            Some(true),
            "{:?}",
            outage(0).kind()
        );
        world.finish();
    }
}

#[test]
fn idle_store_ends_a_long_lease_with_one_tick() {
    let mut world = cluster();
    let begun = world.now_ms();
    assert_eq!(world.update(0, acquire("ann", 200_000)), Some(true));

    assert!(world.pass_until(204_000, |world| world.holders().iter().all(Vec::is_empty)));

    let ticks = world.replica(1).replica_ts().ordered() - 1;
    assert!(world.now_ms() >= begun + 200_000 && ticks == 1, "{ticks}");
}

#[test]
fn store_without_deadlines_sends_no_ticks() {
    let mut world = cluster();
    let forced =
        StoreOp::CompareAndSet { key: "door".into(), expected: None, value: Some("open".into()) };
    assert_eq!(world.update(0, forced), Some(true));

    world.pass(30_000);
    world.inject(Fault::Crash {
        machine: world.leader().unwrap(),
        at_operation: 0,
        down_ms: 10_000,
    });
    world.pass(30_000);

    assert_eq!((world.replica(1).replica_ts().ordered(), world.leader()), (1, None));
    world.finish();
}
