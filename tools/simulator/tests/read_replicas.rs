//! Tests read replicas in a cluster of three members. A read replica starts from a snapshot, and then polls a
//! member for new records. Members keep their recent records in memory for this purpose, so a read replica
//! needs another snapshot only if it falls too far behind.

use chinwag_harness::blocking::{SharedCluster, Traffic, first_update};
use chinwag_node::{
    protocol::ErasedQuery,
    replica::{
        HostConfig, PROBE_MEMBERS_INTERVAL, READ_REPLICA_POLL_HELD_FOR, RECENT_BYTES_MAX,
        SOURCE_TIMEOUT,
    },
    transport::Clock,
    wire::{
        NotificationKind::{Connected, Isolated, Started},
        Packet, Since,
    },
};
use chinwag_proto::{causal::ReplicaId, service::Service};
use chinwag_service::demos::Counter;
use chinwag_simulator::machine::Node;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{cell::RefCell, iter::from_fn, rc::Rc, task::Waker, time::Duration};

const MEMBERS: [u16; 3] = [0, 1, 2];

/// The node of the first read replica, which polls rm0 first.
const READ_REPLICA: u16 = 3;

/// Enough memory for about four records, in bytes.
const FEW_RECORDS_BYTES: usize = 1_400;

/// The time between two updates, and between two checks of a read replica's value.
const DELAY: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);

/// A cluster of members and read replicas, with its recorded traffic.
struct Site {
    cluster: SharedCluster<Counter>,
    traffic: Rc<RefCell<Traffic>>,
    updates: u64,
}

/// Lets each member keep `BYTES` of recent records for its read replicas.
fn keeping<const BYTES: usize>(config: &mut HostConfig) {
    config.recent_bytes_max = BYTES;
    config.first_source = ReplicaId(0);
}

impl Site {
    /// Starts the members and one read replica, and waits until the read replica has installed its snapshot.
    fn new(adjust: fn(&mut HostConfig)) -> Self {
        let cluster = SharedCluster::starting(3);
        cluster.restart_with(adjust);
        let site = Self { traffic: cluster.watch(), cluster, updates: 0 };
        site.add_read_replica();
        site.wait_for(READ_REPLICA, 0);
        site
    }

    fn add_read_replica(&self) {
        let mut cluster = self.cluster.cluster();
        let id = ReplicaId(cluster.nodes.len() as u16);
        let node = Node::new(id, cluster.config.service);
        cluster.nodes.push(node);
        cluster.restart_on(id, Default::default());
    }

    fn start(&self, node: u16) {
        self.cluster.cluster().switch_on(ReplicaId(node), 0);
        self.cluster.pass(Duration::from_micros(1));
    }

    fn stop(&self, node: u16) {
        self.cluster.cluster().switch_off(ReplicaId(node));
    }

    /// Runs until the node shows this value. Returns how long that took.
    fn wait_for(&self, node: u16, value: i64) -> Duration {
        let start = self.cluster.now();
        while self.cluster.host(node).awaits_data() || self.value(node) != value {
            assert!(
                self.cluster.now() - start < 120 * SECOND,
                "{} instead of {value}",
                self.value(node)
            );
            self.cluster.pass(DELAY);
        }
        self.cluster.now() - start
    }

    fn value(&self, node: u16) -> i64 {
        self.cluster.value(node).answer(&()).try_into().unwrap()
    }

    /// Returns how many snapshots were sent to read replicas. Each snapshot fits into one chunk.
    fn snapshots(&self) -> usize {
        self.traffic.borrow().senders(is_chunk).len()
    }

    /// Sends the same update to each of these nodes. It depends on everything that the first node has
    /// applied.
    fn add(&mut self, nodes: &[u16], amount: i64) {
        self.updates += 1;
        let prev = self.cluster.host(nodes[0]).status().value_ts;
        for node in nodes {
            self.cluster.send_update(*node, first_update(self.updates, prev.clone(), amount));
        }
    }

    /// Adds 1 at a member, this many times, and waits until all members have discarded the records.
    fn count(&mut self, member: u16, times: usize) {
        for _ in 0..times {
            self.add(&[member], 1);
            self.cluster.pass(DELAY);
        }
        self.cluster.pass(3 * SECOND);
        assert!(MEMBERS.iter().all(|id| self.cluster.host(*id).status().log == 0));
    }
}

fn is_chunk(packet: &Packet) -> bool {
    matches!(packet, Packet::SnapshotChunk(_))
}

/// A read replica that keeps up needs no second snapshot (statement 47 of `docs/learn/textbook-to-code.md`).
#[test]
fn read_replica_needs_one_snapshot_and_then_only_records() {
    let mut site = Site::new(keeping::<RECENT_BYTES_MAX>);

    for member in MEMBERS {
        site.count(member, 50);
    }

    assert_eq!((site.value(READ_REPLICA), site.snapshots()), (150, 1));
    let status = site.cluster.host(READ_REPLICA).status();
    assert_eq!((status.log, status.recovering, status.catching_up), (0, false, false));
}

/// An update that is sent to a read replica has no effect anywhere (statement 47 of
/// `docs/learn/textbook-to-code.md`).
#[test]
fn read_replica_refuses_updates() {
    let mut site = Site::new(keeping::<RECENT_BYTES_MAX>);

    site.add(&[READ_REPLICA], 1);
    site.cluster.pass(SECOND);

    assert!((0..=READ_REPLICA).all(|node| site.value(node) == 0));
}

#[test]
fn returning_read_replica_takes_a_snapshot_only_if_no_member_has_the_records() {
    for (memory, snapshots) in
        [keeping::<RECENT_BYTES_MAX>, keeping::<FEW_RECORDS_BYTES>].into_iter().zip([1, 2])
    {
        let mut site = Site::new(memory);
        site.count(0, 1);
        site.stop(READ_REPLICA);
        site.count(1, 20);

        site.start(READ_REPLICA);
        assert_eq!(site.value(READ_REPLICA), 1);
        site.wait_for(READ_REPLICA, 21);

        assert_eq!(site.snapshots(), snapshots);
    }
}

#[test]
fn member_frees_its_latest_records_when_its_read_replicas_have_left() {
    let mut site = Site::new(keeping::<RECENT_BYTES_MAX>);
    site.stop(READ_REPLICA);
    site.count(1, 20);
    site.cluster.pass(65 * SECOND);

    site.start(READ_REPLICA);
    site.wait_for(READ_REPLICA, 20);

    assert_eq!(site.snapshots(), 2);
}

#[test]
fn read_replica_prefers_the_records_of_another_member_to_a_snapshot() {
    let mut site = Site::new(keeping::<RECENT_BYTES_MAX>);
    site.stop(READ_REPLICA);
    site.count(1, 20);
    site.stop(0);
    site.start(0);
    site.cluster.pass(SECOND);

    site.start(READ_REPLICA);
    site.wait_for(READ_REPLICA, 20);

    assert_eq!(site.snapshots(), 1);
}

#[test]
fn read_replica_leaves_a_silent_member_and_returns_to_it() {
    let mut site = Site::new(keeping::<RECENT_BYTES_MAX>);
    site.stop(0);
    site.add(&[1], 1);
    assert!(
        site.wait_for(READ_REPLICA, 1) <= READ_REPLICA_POLL_HELD_FOR + SOURCE_TIMEOUT + 20 * DELAY
    );

    site.start(0);
    site.cluster.pass(3 * PROBE_MEMBERS_INTERVAL);
    site.cluster.cut(1, READ_REPLICA);
    site.cluster.cut(2, READ_REPLICA);
    site.add(&[0], 1);

    assert!(site.wait_for(READ_REPLICA, 2) < SECOND / 2);
    assert_eq!(site.snapshots(), 1);
}

#[test]
fn read_replica_leaves_a_member_that_is_cut_off_from_the_others() {
    let mut site = Site::new(keeping::<RECENT_BYTES_MAX>);
    site.cluster.cut(1, 0);
    site.cluster.cut(2, 0);

    site.add(&[2], 1);

    assert!(site.wait_for(READ_REPLICA, 1) <= 2 * PROBE_MEMBERS_INTERVAL + SECOND);
}

/// By the time the snapshot arrives, it is behind by more records than the member normally keeps.
#[test]
fn slow_snapshot_is_not_repeated() {
    let mut site = Site::new(keeping::<{ 20 * FEW_RECORDS_BYTES }>);
    site.traffic.borrow_mut().holds = |_, _, packet| is_chunk(packet);
    site.cluster.restart_on(READ_REPLICA, Default::default());
    site.cluster.pass(SECOND / 10);
    site.count(0, 200);

    site.cluster.release(&site.traffic);
    let sent = site.snapshots();
    site.wait_for(READ_REPLICA, 200);

    assert_eq!(site.snapshots(), sent);
}

/// All members start again with empty directories, so only the read replica still has the data.
#[test]
fn read_replica_keeps_its_data_when_the_cluster_is_created_again() {
    let mut site = Site::new(keeping::<RECENT_BYTES_MAX>);
    site.count(0, 1);

    for member in MEMBERS {
        site.stop(member);
    }
    site.cluster.pass(SECOND);
    for member in MEMBERS {
        site.cluster.create_again(member);
    }
    site.cluster.pass(2 * SECOND);
    site.add(&[0], 7);
    site.cluster.pass(10 * SECOND);

    site.wait_for(READ_REPLICA, 1);
    assert!(!site.cluster.host(READ_REPLICA).status().conflicts.is_empty());
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn idle_read_replicas_cause_little_traffic() {
    const READ_REPLICAS: u16 = 100;
    let mut site = Site::new(keeping::<RECENT_BYTES_MAX>);
    for _ in 1..READ_REPLICAS {
        site.add_read_replica();
    }

    site.add(&[0], 1);
    for node in READ_REPLICA..READ_REPLICA + READ_REPLICAS {
        site.wait_for(node, 1);
    }
    site.cluster.pass(3 * SECOND);

    site.traffic.borrow_mut().sent.clear();
    site.cluster.pass(10 * SECOND);

    let messages = site.traffic.borrow().sent.len();
    assert!(messages / 10 <= 2 * usize::from(READ_REPLICA + READ_REPLICAS), "{messages}");
}

/// Update number k adds 4 to the power k, so a value shows which updates were applied, and how often.
#[test]
fn read_replicas_stay_causal_and_converge_under_random_faults() {
    const UPDATES: usize = 30;
    let read_replicas = [READ_REPLICA, READ_REPLICA + 1];
    let seeds = if cfg!(debug_assertions) { 3 } else { 60 };
    for seed in 0..seeds {
        let memories =
            [keeping::<0>, keeping::<FEW_RECORDS_BYTES>, keeping::<{ 2 * FEW_RECORDS_BYTES }>];
        let mut site = Site::new(memories[seed as usize % 3]);
        site.add_read_replica();
        site.cluster.set_network(|settings| {
            settings.delay_ms = 20;
            settings.loss = 100;
            settings.duplicate = 100;
        });

        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut dependencies = Vec::new();
        while dependencies.len() < UPDATES {
            let member = random.random_range(0..3);
            let node = random.random_range(0..5);
            match random.random_range(0..100) {
                0..15 if !site.cluster.host(member).status().recovering => {
                    let shown = site.value(member);
                    site.add(&[member, node], 1 << (2 * dependencies.len()));
                    site.cluster.pass(DELAY);
                    dependencies.push(shown);
                }
                15 if node < READ_REPLICA || random.random() => site.cluster.restart(node),
                15 => site.cluster.restart_on(node, Default::default()),
                16..19 => {
                    site.cluster.isolate(&[]);
                    site.cluster.sever(member, node);
                    site.cluster.sever(0, READ_REPLICA);
                }
                19..21 => site.cluster.isolate(&[]),
                _ => {}
            }

            for _ in 0..5 {
                site.cluster.pass(DELAY);
                for value in read_replicas.map(|read_replica| site.value(read_replica)) {
                    let applied = |k: &usize| value >> (2 * k) & 1 == 1;
                    let applied = (0..dependencies.len()).filter(applied);
                    let closure = applied.fold(0, |all, k| all | 1 << (2 * k) | dependencies[k]);
                    assert_eq!(value, closure, "seed {seed}");
                }
            }
        }

        site.cluster.isolate(&[]);
        site.cluster.network().heal();
        site.cluster.pass(8 * SECOND);
        for read_replica in read_replicas {
            site.wait_for(read_replica, site.value(0));
        }
    }
}

#[test]
fn subscriber_learns_that_the_source_is_isolated() {
    let site = Site::new(keeping::<RECENT_BYTES_MAX>);
    let subscriptions = site.cluster.host(READ_REPLICA).subscriptions(Waker::noop().clone());
    let mut watch = subscriptions.subscribe(ErasedQuery::new::<Counter>(()), Since::Now).unwrap();
    let mut kinds_after = |cut_off: &[u16]| {
        site.cluster.isolate(cut_off);
        site.cluster.pass(15 * SECOND);
        from_fn(|| watch.try_next()).map(|next| next.kind).collect::<Vec<_>>()
    };

    let kinds = [&[][..], &[0, READ_REPLICA], &[]].map(&mut kinds_after);

    assert_eq!(kinds, [[Started], [Isolated], [Connected]]);
}
