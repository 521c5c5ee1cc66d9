//! Hosts in memory, on a virtual clock: members compare their values under load, and are repaired. The
//! simulator has audits during changes of the members.

use crate::common::{
    hosts::{address, codec_of, config_of, request, update},
    rm,
};
use chinwag_node::{
    host::{FIRST_AUDIT_AFTER, Host, HostConfig, Input, Observer},
    protocol::{Message, Sequencing},
    storage::MemoryStorage,
    wire::{
        AuditMessage, ChunkRequest, Divergence, GroupReply, GroupRequest, NoDigest, Packet,
        Readiness, RepairProgress, RepairRequest,
    },
};
use chinwag_proto::{
    AppliedUpdate, ClientId, Encoding, Membership, Order, ReplicaId, Sender, Service,
};
use serde::{Deserialize, Serialize};
use std::{cell::Cell, collections::BTreeMap, time::Duration};

mod votes;

/// The time that each message takes, and the time between two updates at each member.
const DELAY: Duration = Duration::from_millis(20);
const SECOND: Duration = Duration::from_secs(1);

/// The number of the address of all clients.
const CLIENT: u16 = 9;

const NOBODY: [u16; 0] = [];

/// The only forced operation.
const FORCED: i64 = 0;

/// A value from this amount on has deadlines.
const TICKING: i64 = 1 << 40;

thread_local! {
    /// The next call of `apply` adds this amount by mistake.
    static DAMAGE: Cell<i64> = const { Cell::new(0) };
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Fragile(i64);

impl Service for Fragile {
    const ENCODING: Encoding = Encoding::Compact;
    type Op = i64;
    type Query = ();
    type Answer = i64;

    fn apply(&mut self, update: AppliedUpdate<'_, i64>) {
        self.0 += update.op + DAMAGE.take();
    }

    fn answer(&self, (): &()) -> i64 {
        self.0
    }

    fn order(op: &i64) -> Order {
        if *op == FORCED { Order::Forced } else { Order::Causal }
    }

    fn tick(&self, _: u64) -> Option<i64> {
        (self.0 >= TICKING).then_some(FORCED)
    }
}

/// Counts the comparisons with each peer.
#[derive(Default)]
struct Compared(BTreeMap<ReplicaId, u32>);

impl Observer for Compared {
    fn audited(&mut self, peers: &[ReplicaId], _: Option<&Divergence>) {
        for peer in peers {
            *self.0.entry(*peer).or_default() += 1;
        }
    }
}

struct Network {
    now: Duration,
    group: Membership,
    interval: Duration,
    hosts: BTreeMap<u16, Host>,
    /// The sender, the receiver and the bytes of each message.
    travelling: Vec<(u16, u16, Vec<u8>)>,
    /// The chunks of copies, which wait until `chunks_wait_until`.
    delayed: Vec<(u16, u16, Vec<u8>)>,
    chunks_wait_until: Duration,
    /// Selects the lost messages by sender, receiver and content.
    loses: fn(u16, u16, &Packet) -> bool,
    /// The members that get an update in each step.
    loaded: Vec<u16>,
    updates: u64,
    /// A member refuses updates while it installs a copy.
    refused: u64,
    /// The messages about audits so far, each with its sender and its receiver.
    audit_messages: Vec<(u16, u16, AuditMessage)>,
    /// The sender of each proposal so far.
    proposers: Vec<u16>,
    /// The packets to clients in the last step.
    replies: Vec<Packet>,
}

impl Network {
    fn new(members: u16, interval: Duration) -> Self {
        let mut network = Self {
            now: Duration::ZERO,
            group: Membership::of(members),
            interval,
            hosts: BTreeMap::new(),
            travelling: Vec::new(),
            delayed: Vec::new(),
            chunks_wait_until: Duration::ZERO,
            loses: |_, _, _| false,
            loaded: (0..members).collect(),
            updates: 0,
            refused: 0,
            audit_messages: Vec::new(),
            proposers: Vec::new(),
            replies: Vec::new(),
        };
        for id in 0..members {
            network.start(id, MemoryStorage::default());
        }
        network
    }

    fn start(&mut self, id: u16, storage: MemoryStorage) {
        let config = HostConfig {
            audit_interval: Some(self.interval),
            ..config_of::<Fragile>(id, self.group)
        };
        let mut host = Host::open(config, storage, Compared::default(), self.now).unwrap();
        for peer in self.group.members() {
            host.set_peer(peer, address(peer.0));
        }
        self.hosts.insert(id, host);
    }

    fn restart(&mut self, id: u16) {
        let storage = self.hosts.remove(&id).unwrap().into_storage();
        self.start(id, storage);
    }

    fn deliver(&mut self, from: u16, to: u16, bytes: &[u8]) {
        let input = Input::Message { from: address(from).into(), bytes };
        self.hosts.get_mut(&to).unwrap().handle_input(self.now, input).unwrap();
    }

    fn send(&mut self, sender: Sender, to: u16, packet: &Packet) {
        let from = if let Sender::Replica(id) = sender { id.0.min(CLIENT) } else { CLIENT };
        self.deliver(from, to, &codec_of::<Fragile>(self.group).encode(sender, packet).unwrap());
    }

    fn add(&mut self, at: u16) {
        self.updates += 1;
        self.deliver(CLIENT, at, &update(self.group, request(self.updates), self.group.zero(), 1));
    }

    fn damage(&mut self, at: u16, amount: i64) {
        DAMAGE.set(amount);
        self.add(at);
        assert_eq!(DAMAGE.get(), 0);
    }

    fn step(&mut self) {
        self.now += DELAY;
        for (from, to, bytes) in std::mem::take(&mut self.travelling) {
            self.deliver(from, to, &bytes);
        }
        for at in self.loaded.clone() {
            self.add(at);
        }
        self.replies.clear();
        for (from, to, bytes) in self.delayed.extract_if(.., |_| self.now >= self.chunks_wait_until)
        {
            self.travelling.push((from, to, bytes));
        }
        for (from, host) in &mut self.hosts {
            for (to, bytes) in host.handle(self.now, Input::Tick).unwrap().messages {
                let to = to.socket.port() - address(0).port();
                let (_, packet) = codec_of::<Fragile>(self.group).decode(&bytes).unwrap();
                if to == CLIENT {
                    self.refused +=
                        u64::from(matches!(packet, Packet::Message(Message::Refused { .. })));
                    self.replies.push(packet);
                } else if matches!(packet, Packet::SnapshotChunk(_)) {
                    self.delayed.push((*from, to, bytes));
                } else if !(self.loses)(*from, to, &packet) {
                    self.travelling.push((*from, to, bytes));
                    match packet {
                        Packet::Audit(message) => self.audit_messages.push((*from, to, message)),
                        Packet::Message(Message::Sequencing(Sequencing::Propose(_))) => {
                            self.proposers.push(*from);
                        }
                        _ => {}
                    }
                }
            }
        }
    }

    #[track_caller]
    fn run_until(&mut self, holds: impl Fn(&Self) -> bool) {
        let end = self.now + 2 * FIRST_AUDIT_AFTER;
        while !holds(self) {
            assert!(self.now < end, "alarms: {:?}", self.alarms());
            self.step();
        }
    }

    fn comparisons(&self, at: u16, with: u16) -> u32 {
        self.hosts[&at].observer::<Compared>().0.get(&rm(with)).copied().unwrap_or_default()
    }

    /// Runs until each member has been compared with the next one again.
    #[track_caller]
    fn audit(&mut self) {
        let count = |network: &Self, id| network.comparisons(id, (id + 1) % network.group.replicas);
        let before: Vec<_> = self.hosts.keys().map(|id| count(self, *id)).collect();
        self.run_until(|network| (0..).zip(&before).all(|(id, known)| count(network, id) > *known));
    }

    /// Returns for each member the numbers of the peers with another value.
    fn alarms(&self) -> Vec<Vec<u16>> {
        let peers = |found: Divergence| found.peers.iter().map(|peer| peer.0).collect();
        self.hosts.values().map(|host| host.status().divergence.map_or(Vec::new(), peers)).collect()
    }

    fn unready(&self) -> Vec<u16> {
        let is_diverged = |id: &u16| self.hosts[id].status().readiness() == Readiness::Diverged;
        self.hosts.keys().copied().filter(is_diverged).collect()
    }

    /// Repeats the requests of `chinwag repair` until the repair has ended.
    fn repair(&mut self, member: u16, source: u16) -> RepairProgress {
        let request =
            RepairRequest { member: rm(member), source: rm(source), ticket: self.updates };
        let request = Packet::GroupRequest(GroupRequest::Repair(request));
        for _ in 0..2_000 {
            for to in [source, member] {
                self.send(Sender::Replica(ReplicaId::READER), to, &request);
            }
            self.step();
            for end in [RepairProgress::Installed, RepairProgress::Failed] {
                if self.replies.contains(&Packet::GroupReply(GroupReply::Repair(end))) {
                    return end;
                }
            }
        }
        panic!("the repair does not end");
    }

    /// Ends the load and the losses. Returns for each member by how much its final value is too high.
    fn errors(&mut self) -> Vec<i64> {
        self.loaded.clear();
        self.loses = |_, _, _| false;
        self.run_until(|network| {
            let applied = network.hosts.values().map(|host| host.status().value_ts.weight());
            applied.min() == Some((network.updates - network.refused).into())
        });
        let updates = i64::try_from(self.updates - self.refused).unwrap();
        self.hosts
            .values()
            .map(|host| host.state().replica.value().get::<Fragile>().0 - updates)
            .collect()
    }

    /// Returns whether a member gives the first chunk of a copy to a reader, and of a backup to a client.
    fn gives_chunks(&mut self, at: u16) -> [bool; 2] {
        let request = ChunkRequest { transfer: [1; 16], offset: 0, length: 8 };
        self.send(Sender::Replica(ReplicaId::READER), at, &Packet::SnapshotRequest(request));
        self.send(Sender::FrontEnd(ClientId(1)), at, &Packet::BackupRequest(request));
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
    let mut network = Network::new(3, 4 * SECOND);

    network.run_until(|network| network.now > 15 * SECOND);

    let is_request = |message: &AuditMessage| matches!(message, AuditMessage::Request(..));
    assert!(network.audit_messages.iter().all(|(from, _, sent)| *from == 0 || !is_request(sent)));
    assert_eq!([network.comparisons(0, 1), network.comparisons(2, 1)], [3, 3]);
    assert_eq!(network.alarms(), [NOBODY; 3]);
}

/// etcd-io/etcd#15919. Each restart falls into another step of an audit.
#[test]
fn restarts_during_audits_raise_no_alarm() {
    let mut network = Network::new(3, SECOND);

    for steps in 0..12 {
        let known = network.audit_messages.len();
        network.run_until(|network| network.audit_messages.len() > known);
        for _ in 0..steps {
            network.step();
        }
        network.restart(steps % 3);
        network.audit();

        assert_eq!(network.alarms(), [NOBODY; 3]);
    }
}

/// etcd-io/etcd#14828 and #8313: the member that runs the audit has the wrong value.
#[test]
fn outvoted_member_is_unready_and_gives_no_copy() {
    let mut network = Network::new(3, SECOND);

    network.damage(0, 100);
    network.audit();

    assert_eq!(network.alarms(), [vec![1, 2], vec![0], vec![0]]);
    assert_eq!(network.unready(), [0]);
    assert_eq!([0, 1].map(|at| network.gives_chunks(at)), [[false, true], [true, true]]);
}

#[test]
fn all_stay_ready_if_no_majority_agrees() {
    let mut network = Network::new(3, SECOND);

    network.damage(0, 100);
    network.damage(1, 200);
    network.audit();

    assert_eq!(network.alarms(), [[1, 2], [0, 2], [0, 1]]);
    assert_eq!(network.unready(), NOBODY);
}

#[test]
fn members_compare_without_a_silent_one() {
    let mut network = Network::new(3, SECOND);
    network.loses = |from, to, _| from == 0 || to == 0;

    network.damage(1, 100);
    network.run_until(|network| network.comparisons(2, 1) > 0);

    assert_eq!(network.alarms(), [vec![], vec![2], vec![1]]);
    assert_eq!(network.unready(), NOBODY);
}

/// etcd-io/etcd#13766.
#[test]
fn lagging_member_is_compared_when_it_catches_up() {
    let mut network = Network::new(3, SECOND);
    network.loaded.clear();
    network.loses = |_, to, packet| to == 2 && matches!(packet, Packet::Message(_));
    network.damage(2, 100);
    network.add(0);

    network.run_until(|network| network.comparisons(0, 1) > 0);
    let while_behind = (network.comparisons(0, 2), network.unready());
    network.loses = |_, _, _| false;
    network.audit();

    assert_eq!(while_behind, (0, vec![]));
    assert_eq!(network.unready(), [2]);
}

#[test]
fn restarted_member_regains_its_alarm_before_the_interval() {
    let mut network = Network::new(3, 3_600 * SECOND);
    network.loaded.clear();
    network.damage(2, 100);
    network.audit();

    network.restart(2);

    assert_eq!(network.unready(), NOBODY);
    network.run_until(|network| network.unready() == [2]);
}

#[test]
fn repair_keeps_unsent_updates_and_ends_the_alarm() {
    let mut network = Network::new(3, SECOND);
    network.damage(1, 100);
    network.audit();
    network.loses = |from, _, packet| from == 1 && matches!(packet, Packet::Message(_));
    network.add(1);

    let outcome = network.repair(1, 0);

    assert_eq!(outcome, RepairProgress::Installed);
    let [at_source, own] = [0, 1].map(|id| network.hosts[&id].status().value_ts.get(rm(1)));
    assert!(at_source < own, "rm1 has no unsent updates");
    assert_eq!(network.errors(), [0, 0, 0]);
    network.run_until(|network| network.alarms() == [NOBODY; 3]);
}

/// Meanwhile the peers discard records that the copy lacks.
#[test]
fn slow_copy_repairs_a_member_under_load() {
    let mut network = Network::new(3, SECOND);
    network.damage(1, 100);
    network.audit();
    network.chunks_wait_until = network.now + SECOND / 2;

    let outcome = network.repair(1, 0);

    assert_eq!((outcome, network.errors()), (RepairProgress::Installed, vec![0, 0, 0]));
}

#[test]
fn outvoted_member_repairs_a_wrong_majority() {
    let mut network = Network::new(3, SECOND);
    network.damage(1, 100);
    network.damage(2, 100);
    network.audit();
    assert_eq!(network.unready(), [0]);

    let outcomes = [1, 2].map(|member| network.repair(member, 0));

    assert_eq!((outcomes, network.errors()), ([RepairProgress::Installed; 2], vec![0, 0, 0]));
    network.run_until(|network| network.alarms() == [NOBODY; 3]);
}

#[test]
fn member_continues_after_a_failed_repair() {
    let mut network = Network::new(3, SECOND);
    network.loaded.clear();
    network.damage(1, 100);
    network.loses = |_, _, packet| matches!(packet, Packet::SnapshotRequest(_));

    let outcome = network.repair(1, 0);
    network.add(0);

    assert_eq!((outcome, network.errors()), (RepairProgress::Failed, vec![0, 100, 0]));
}

#[test]
fn late_outcome_does_not_accuse_a_repaired_member() {
    let mut network = Network::new(3, SECOND);
    network.damage(1, 100);
    network.audit();
    let mut sent = network.audit_messages.iter().map(|(_, _, message)| message);
    let late = sent.rfind(|message| matches!(message, AuditMessage::Outcome(_))).unwrap().clone();
    network.repair(1, 0);
    network.run_until(|network| network.alarms() == [NOBODY; 3]);

    network.send(Sender::Replica(rm(0)), 1, &Packet::Audit(late));
    network.step();

    assert_eq!(network.alarms(), [NOBODY; 3]);
}

/// The copy brings updates that no step has passed to the capture.
#[test]
fn copy_ends_a_capture() {
    let mut network = Network::new(3, 3_600 * SECOND);
    let client = Sender::FrontEnd(ClientId(1));
    network.send(client, 1, &Packet::ValueRequest { round: 0, at: None });
    network.repair(1, 0);

    let at = Some(network.hosts[&1].status().value_ts);
    network.send(client, 1, &Packet::ValueRequest { round: 0, at });
    network.step();

    let digest = network.replies.iter().find_map(|packet| match packet {
        Packet::ValueReport(_, report) => Some(report.digest.clone()),
        _ => None,
    });
    assert_eq!(digest, Some(Err(NoDigest::NoCapture)));
}
