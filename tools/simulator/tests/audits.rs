//! Tests *audits*, in which the members compare digests of their values to detect divergence. Any difference
//! raises an alarm, and a member is *outvoted* if a majority agrees on a value other than its own.
//!
//! These tests run audits under load. The simulator's random runs also cover audits during reconfigurations.

mod leaving;
mod outvoted;

use chinwag_harness::blocking::{Selector, SharedCluster, Traffic, first_update};
use chinwag_node::{
    replica::{CHECKPOINT_BYTES_MIN, FIRST_AUDIT_AFTER, HostConfig},
    transport::Clock,
    wire::{
        AuditMessage, ChunkRequest, ConfigurationReply, ConfigurationRequest, Divergence, NoDigest,
        Packet, Readiness,
    },
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId},
    membership::Membership,
    service::{AppliedUpdate, Encoding, Order, Service},
};
use serde::{Deserialize, Serialize};
use std::{
    cell::{Cell, RefCell},
    rc::Rc,
    time::Duration,
};

/// The time that each message takes, and the time between two updates at each member.
const DELAY: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);

const MEMBERSHIP: Membership = Membership::new(3);
const NOBODY: [u16; 0] = [];

/// The only forced operation.
const FORCED: i64 = 0;

/// An operation that adds 1. The first replica that applies it also adds [`DAMAGE`], and so diverges.
const DAMAGING: i64 = -1;

thread_local! {
    static DAMAGE: Cell<i64> = const { Cell::new(0) };
}

/// A counter that a test can corrupt at a single replica.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Fragile(i64);

impl Service for Fragile {
    const ENCODING: Encoding = Encoding::Compact;
    type Op = i64;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, update: AppliedUpdate<'_, i64>) {
        self.0 += if *update.op == DAMAGING { 1 + DAMAGE.take() } else { *update.op };
    }

    fn answer(&self, (): &()) -> i64 {
        self.0
    }

    fn order(op: &i64) -> Order {
        if *op == FORCED { Order::Forced } else { Order::Causal }
    }
}

/// A cluster of three members, with a generator of load.
struct Members {
    cluster: SharedCluster<Fragile>,
    traffic: Rc<RefCell<Traffic>>,
    /// The members that get an update in each step.
    loaded: Vec<u16>,
    updates: u64,
    /// The packets to clients in the last step.
    replies: Vec<Packet>,
}

/// Sets the audit interval.
fn every<const SECONDS: u32>(config: &mut HostConfig) {
    config.audit_interval = Some(SECONDS * SECOND);
    config.checkpoint_bytes_min = CHECKPOINT_BYTES_MIN;
}

fn is_audit(packet: &Packet) -> bool {
    matches!(packet, Packet::Audit(_))
}

impl Members {
    fn new(interval: fn(&mut HostConfig)) -> Self {
        let cluster = SharedCluster::starting(3);
        cluster.set_peer_delay(3, DELAY.as_millis() as u64);
        cluster.restart_with(interval);
        // A test begins between two audits.
        cluster.pass(SECOND / 2);
        Self {
            traffic: cluster.watch(),
            cluster,
            loaded: vec![0, 1, 2],
            updates: 0,
            replies: Vec::new(),
        }
    }

    fn lose(&self, selector: Selector) {
        self.traffic.borrow_mut().loses = selector;
    }

    fn senders(&self, is_wanted: fn(&Packet) -> bool) -> Vec<u16> {
        self.traffic.borrow().senders(is_wanted)
    }

    fn add(&mut self, at: u16, amount: i64) {
        self.updates += 1;
        self.cluster.send_update(at, first_update(self.updates, MEMBERSHIP.zero(), amount));
    }

    /// Makes the value of one member wrong by `amount`.
    fn damage(&mut self, at: u16, amount: i64) {
        DAMAGE.set(amount);
        self.add(at, DAMAGING);
        self.run_until(|_| DAMAGE.get() == 0);
    }

    fn step(&mut self) {
        for at in self.loaded.clone() {
            self.add(at, 1);
        }
        self.cluster.pass(DELAY);
        self.replies = self.cluster.take_replies();
    }

    #[track_caller]
    fn run_until(&mut self, holds: impl Fn(&Self) -> bool) {
        let end = self.cluster.now() + 2 * FIRST_AUDIT_AFTER;
        while !holds(self) {
            assert!(self.cluster.now() < end, "alarms: {:?}", self.alarms());
            self.step();
        }
    }

    fn comparisons(&self, at: u16, with: u16) -> u32 {
        let node = &self.cluster.cluster().nodes[usize::from(at)];
        node.comparisons.get(&ReplicaId(with)).copied().unwrap_or_default()
    }

    /// Runs until each member has been compared with the next one again.
    #[track_caller]
    fn audit(&mut self) {
        let count = |members: &Self, id| members.comparisons(id, (id + 1) % 3);
        let before = [0, 1, 2].map(|id| count(self, id));
        self.run_until(|members| (0..).zip(before).all(|(id, known)| count(members, id) > known));
    }

    /// Returns, for each member, the peers whose values it reports as different from its own.
    fn alarms(&self) -> Vec<Vec<u16>> {
        let peers = |found: Divergence| found.peers.iter().map(|peer| peer.0).collect();
        (0..3)
            .map(|id| self.cluster.host(id).status().divergence.map_or(Vec::new(), peers))
            .collect()
    }

    fn unready(&self) -> Vec<u16> {
        (0..3)
            .filter(|id| self.cluster.host(*id).status().readiness() == Readiness::Diverged)
            .collect()
    }

    /// Makes a member detect corruption on its disk, and waits until it has replaced its data with a
    /// snapshot.
    fn install_snapshot(&mut self, at: u16) {
        let damage = self.cluster.cluster().nodes[usize::from(at)].disk().unwrap().damage.clone();
        damage.lock().is_found = true;
        self.run_until(|members| {
            !damage.lock().is_found && !members.cluster.host(at).status().needs_snapshot
        });
    }

    /// Returns whether a member serves a snapshot to a read replica, and whether it serves a backup to a
    /// client.
    fn gives_chunks(&mut self, at: u16) -> [bool; 2] {
        let request = ChunkRequest { transfer: [1; 16], offset: 0, length: 8 };
        self.cluster.send(
            Sender::Replica(ReplicaId::READ_REPLICA),
            at,
            &Packet::SnapshotRequest(request),
        );
        self.cluster.send(Sender::FrontEnd(ClientId(1)), at, &Packet::BackupRequest(request));
        self.step();

        let has = |is: fn(&Packet) -> bool| self.replies.iter().any(is);
        [
            has(|packet| matches!(packet, Packet::SnapshotChunk(_))),
            has(|packet| matches!(packet, Packet::BackupChunk(_))),
        ]
    }
}

#[test]
fn lowest_member_audits_once_in_each_interval() {
    let mut members = Members::new(every::<4>);

    members.run_until(|members| members.cluster.now() > 15 * SECOND);

    let auditors = members.senders(|sent| matches!(sent, Packet::Audit(AuditMessage::Request(..))));
    assert!(auditors.iter().all(|from| *from == 0));
    assert_eq!([members.comparisons(0, 1), members.comparisons(2, 1)], [3, 3]);
    assert_eq!(members.alarms(), [NOBODY; 3]);
}

/// Each restart interrupts a different step of an audit. See etcd-io/etcd#15919.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn restarts_during_audits_raise_no_alarm() {
    let mut members = Members::new(every::<1>);

    for steps in 0..12 {
        let known = members.senders(is_audit).len();
        members.run_until(|members| members.senders(is_audit).len() > known);
        for _ in 0..steps {
            members.step();
        }
        members.cluster.restart(steps % 3);
        members.audit();

        assert_eq!(members.alarms(), [NOBODY; 3]);
    }
}

/// etcd-io/etcd#14828 and #8313: the member that runs the audit has the wrong value.
#[test]
fn outvoted_member_is_unready_and_gives_no_snapshot() {
    let mut members = Members::new(every::<1>);

    members.damage(0, 100);
    members.audit();

    assert_eq!(members.alarms(), [vec![1, 2], vec![0], vec![0]]);
    assert_eq!(members.unready(), [0]);
    assert_eq!([0, 1].map(|at| members.gives_chunks(at)), [[false, true], [true, true]]);
}

#[test]
fn all_stay_ready_if_no_majority_agrees() {
    let mut members = Members::new(every::<1>);

    members.damage(0, 100);
    members.damage(1, 200);
    members.audit();

    assert_eq!(members.alarms(), [[1, 2], [0, 2], [0, 1]]);
    assert_eq!(members.unready(), NOBODY);
}

#[test]
fn members_compare_without_a_silent_one() {
    let mut members = Members::new(every::<1>);
    members.lose(|from, to, _| from == 0 || to == 0);

    members.damage(1, 100);
    let before = members.comparisons(2, 1);
    members.run_until(|members| members.comparisons(2, 1) > before);

    assert_eq!(members.alarms(), [vec![], vec![2], vec![1]]);
    assert_eq!(members.unready(), NOBODY);
}

/// A member that lags behind must not escape the audit. See etcd-io/etcd#13766.
#[test]
fn lagging_member_is_compared_when_it_catches_up() {
    let mut members = Members::new(every::<1>);
    members.loaded.clear();
    let before = [1, 2].map(|peer| members.comparisons(0, peer));

    members.lose(|_, to, packet| to == 2 && matches!(packet, Packet::Message(_)));
    members.damage(2, 100);
    members.add(0, 1);

    members.run_until(|members| members.comparisons(0, 1) > before[0]);
    let while_behind = (members.comparisons(0, 2), members.unready());
    members.lose(|_, _, _| false);
    members.audit();

    assert_eq!(while_behind, (before[1], vec![]));
    assert_eq!(members.unready(), [2]);
}

#[test]
fn restarted_member_regains_its_alarm_before_the_interval() {
    let mut members = Members::new(every::<3_600>);
    members.loaded.clear();
    members.damage(2, 100);
    members.audit();

    members.cluster.restart(2);

    assert_eq!(members.unready(), NOBODY);
    members.run_until(|members| members.unready() == [2]);
}

#[test]
fn late_outcome_does_not_accuse_a_repaired_member() {
    let mut members = Members::new(every::<1>);
    members.damage(1, 100);
    members.audit();

    let sent = std::mem::take(&mut members.traffic.borrow_mut().sent);
    let (_, late) = sent
        .iter()
        .rfind(|(_, sent)| matches!(sent, Packet::Audit(AuditMessage::Outcome(_))))
        .unwrap();
    members.install_snapshot(1);
    members.run_until(|members| members.alarms() == [NOBODY; 3]);

    members.cluster.send(Sender::Replica(ReplicaId(0)), 1, late);
    members.step();

    assert_eq!(members.alarms(), [NOBODY; 3]);
}

/// A *capture* retains a value and the records applied after it, so that a digest can be computed for a later
/// timestamp. A snapshot brings updates that bypass the capture, which makes the capture invalid.
#[test]
fn snapshot_ends_a_capture() {
    let mut members = Members::new(every::<3_600>);
    let client = Sender::FrontEnd(ClientId(1));
    members.cluster.send(client, 1, &Packet::ValueRequest { round: 0, at: None });
    members.install_snapshot(1);

    let at = Some(members.cluster.host(1).status().value_ts);
    members.cluster.send(client, 1, &Packet::ValueRequest { round: 0, at });
    members.step();

    let digest = members.replies.iter().find_map(|packet| match packet {
        Packet::ValueReport(_, report) => Some(report.digest.clone()),
        _ => None,
    });
    assert_eq!(digest, Some(Err(NoDigest::NoCapture)));
}
