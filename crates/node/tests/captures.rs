//! Tests the comparison of values between replicas that keep applying updates.
//!
//! Each replica takes a *capture*: a clone of its value, plus the records that it processes afterwards. From
//! that it computes its value at a common *target* timestamp. The results must be equal, no matter when each
//! capture was taken.

use chinwag_models::{
    seeded_bugs::{Variant, rules_with_bug},
    test_cluster::{Hook, Numbered, Setting, Step, TestCluster, TestReplica},
};
use chinwag_proto::{
    Effects, Rules,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Gap,
    node::{Capture, Change, DurableState, ReplicaNode, ReplicaState, TargetStatus},
    rules::STANDARD,
    service::{AppliedUpdate, Interruption, Service, ServicePanic},
};
use chinwag_service::{
    demos::Counter,
    dynamic::ValueDigest,
    store::{Store, StoreOp},
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

const SEEDS: u64 = 100;

/// The store, with a mix of operations on registers, counters and sets, including deletions.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Mixed(Store);

impl Service for Mixed {
    type Op = StoreOp;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        self.0.apply(update);
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, StoreOp>) {
        self.0.merge_duplicate(update);
    }

    fn settled(&mut self, everywhere: &Timestamp) {
        self.0.settled(everywhere);
    }

    fn comparable(&self, applied: &Timestamp) -> Option<impl Serialize> {
        self.0.comparable(applied)
    }

    fn answer(&self, (): &()) {}
}

impl Numbered for Mixed {
    fn op(number: u64) -> StoreOp {
        let key = (number % 2).to_string();
        let element = String::new();
        match number % 5 {
            0 => StoreOp::Put { key, value: number.to_string() },
            1 => StoreOp::Add { key, amount: 1, ttl_ms: None },
            2 => StoreOp::Insert { key, element, ttl_ms: None },
            3 => StoreOp::Remove { key, element },
            _ => StoreOp::Delete(key),
        }
    }

    fn query(_: u64) {}
}

/// Passes each step of a replica to its capture. A restart loses the capture.
#[derive(Clone, Default)]
struct Captures(BTreeMap<ReplicaId, Capture<Mixed>>);

impl Hook<Mixed> for Captures {
    type Failure = !;

    fn replica_started(&mut self, replica: &TestReplica<Mixed>) -> Result<(), !> {
        self.0.remove(&replica.node.id);
        Ok(())
    }

    fn after_replica_step(
        &mut self,
        node: &ReplicaNode,
        _: &ReplicaState<Mixed>,
        fx: &Effects<Mixed>,
    ) -> Result<(), !> {
        if let Some(capture) = self.0.get_mut(&node.id) {
            capture.append(&fx.processed);
        }
        Ok(())
    }
}

type Cluster = TestCluster<Mixed, Captures>;

fn play(cluster: &mut Cluster, random: &mut Xoshiro256PlusPlus, steps: usize) {
    for _ in 0..steps {
        let n = random.random_range(0..64);
        let [a, b] = [(); 2].map(|()| random.random_range(0..12));
        let step = match random.random_range(0..100) {
            0..25 => Step::Post(n, a),
            25..35 => Step::Update(n),
            35..40 => Step::Retry(n),
            40..45 => Step::Turn(n, a),
            45..65 => Step::Deliver(n),
            65..70 => Step::Drop(n),
            70..90 => Step::Gossip(a, b),
            90..99 => Step::GossipBackwards(a, b),
            _ => Step::Restart(a),
        };
        let Ok(()) = cluster.play(&step);
    }
}

/// Runs three comparisons under random load. Returns how many digests matched the first one of their
/// comparison, or `None` if any differed, which is a false alarm.
fn compare(seed: u64, rules: &'static Rules) -> Option<usize> {
    let random = &mut Xoshiro256PlusPlus::seed_from_u64(seed);
    let setting = Setting {
        replicas: random.random_range(2..=4),
        clients: 3,
        copies: random.random_range(1..=2),
        batch: 0,
        pulls: random.random(),
        ring: false,
        relays: false,
        first_count: 0,
    };
    let mut cluster = Cluster::with_setting(
        &setting,
        Variant { rules, ..Variant::CORRECT },
        Captures::default(),
        |_| (),
    );

    let mut equal = 0;
    for _ in 0..3 {
        let mut target = Timestamp::zero(1);
        let mut pending: Vec<_> = setting.membership().members().collect();
        for id in &pending {
            play(&mut cluster, random, 6);
            cluster.hook.0.insert(*id, Capture::new(cluster.replica(*id)));
            target.merge(cluster.replica(*id).value_ts());
        }

        let mut digests = Vec::new();
        for _ in 0..10 {
            play(&mut cluster, random, 6);
            pending.retain(|id| {
                let replica = cluster.replicas[id.index()].durable();
                // A delayed request can cause a new capture after a restart.
                let capture = cluster.hook.0.entry(*id).or_insert_with(|| Capture::new(replica));
                let reach = capture.target_status(rules, replica, &target);
                if reach == TargetStatus::Reached {
                    let value = capture.clone().value_at(rules, &target);
                    digests.push(ValueDigest::compute(&value, &target).unwrap());
                }
                reach == TargetStatus::NotYet
            });
        }

        if digests.iter().any(|digest| *digest != digests[0]) {
            return None;
        }
        equal += digests.len().saturating_sub(1);
    }
    Some(equal)
}

#[test]
fn random_runs_raise_no_false_alarm() {
    let run = |seed| compare(seed, &STANDARD).unwrap_or_else(|| panic!("seed {seed}"));

    let equal: usize = (0..SEEDS).map(run).sum();

    assert!(equal as u64 > 2 * SEEDS, "only {equal} digests were compared");
}

#[test]
fn random_runs_find_the_seeded_bugs() {
    for bug in [
        "compares at a target before its capture",
        "compares all records since its capture",
        "selects compared records by their numbers",
        "compares without an update whose first record is later",
        "applies each compared record",
    ] {
        assert!((0..SEEDS).any(|seed| compare(seed, rules_with_bug(bug)).is_none()), "{bug}");
    }
}

/// Returns the first record of rm0, which adds 1.
fn record() -> LogRecord<Counter> {
    let id = RequestId { client: ClientId(1), serial: Serial::default() };
    LogRecord::new(
        ReplicaId(0),
        Timestamp::from_iter([1, 0]),
        Update {
            id,
            period: 0,
            acknowledged: id.serial,
            prev: Timestamp::from_iter([0, 0]),
            op: 1,
            time_ms: 0,
        },
    )
}

/// Captures the value, makes a change, and returns the value at the target if the replica has reached it.
fn value_after(
    mut replica: DurableState<Counter>,
    change: &Change<Counter>,
    rules: &Rules,
    target: Timestamp,
) -> Result<Counter, TargetStatus> {
    let mut capture = Capture::new(&replica);
    let mut processed = Vec::new();
    replica.commit_collecting(rules, change, &mut processed);
    capture.append(&processed);

    match capture.target_status(rules, &replica, &target) {
        TargetStatus::Reached => Ok(capture.value_at(rules, &target)),
        other => Err(other),
    }
}

fn log(record: LogRecord<Counter>) -> Change<Counter> {
    Change::Log { replica_ts: record.ts.clone(), records: vec![Arc::new(record)] }
}

#[test]
fn void_record_is_not_applied() {
    let change = log(LogRecord { is_void: true, ..record() });

    let value =
        value_after(DurableState::empty(2), &change, &STANDARD, Timestamp::from_iter([1, 0]));

    assert_eq!(value, Ok(Counter::default()));
}

#[test]
fn replica_with_a_failed_record_stays_behind() {
    let mut replica = DurableState::empty(2);
    let panic = ServicePanic { method: "apply".into(), input: "1".into(), message: "no".into() };
    let failed = Some((record().key(), record().update.id));
    replica.resume(vec![Interruption { record: failed, panic }]);

    let values =
        [&STANDARD, rules_with_bug("compares when it has received the target")].map(|rules| {
            value_after(replica.clone(), &log(record()), rules, Timestamp::from_iter([1, 0]))
        });

    assert_eq!(values, [Err(TargetStatus::NotYet), Ok(Counter::default())]);
}

/// A read replica has applied `rm0:1`, which the members have lost for good and skip as a *gap*. A member can
/// never compute a value at a target that includes this record.
#[test]
fn target_with_a_lost_update_is_refused() {
    let change = Change::PassGap { gap: Gap { origin: ReplicaId(0), last: 0, end: 100 } };

    let values =
        [&STANDARD, rules_with_bug("compares at a target with a lost update")].map(|rules| {
            value_after(DurableState::empty(2), &change, rules, Timestamp::from_iter([1, 0]))
        });

    assert_eq!(values, [Err(TargetStatus::Never), Ok(Counter::default())]);
}
