//! A cluster in memory whose members change. It takes random steps, and compares each with the proved one.
//!
//! This file plays the parts of the hosts, the clients and the operator. A *machine* is a member or a read
//! replica, and its index is the number of its data directory.

use super::{kind_of, knows_of_loss};
use chinwag_conformance::{Mismatch, Oracle};
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::{
    Destination, Effects, Message, Refusal, Sender, Timer,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::{
        ConfigurationAction, ConfigurationCommand, Gap, MemberName, Membership,
        ReadReplicaProgress, ReadReplicaReply, Setting,
    },
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState, Steps},
    ordered::ConsensusMessage,
    service::{AppliedUpdate, Order, Service, Timeout},
};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// The number of random actions in one run. A run with losses has twice as many, to replace members.
const ACTIONS: usize = 800;

const CLIENTS: usize = 3;
const MEMBERS_MAX: usize = 4;
const READ_REPLICAS_MAX: usize = 2;

/// Runs from this seed on draw their own mix of actions (swarm testing). Earlier ones have the same mix.
pub const FIRST_MIXED_SEED: u64 = 1 << 32;

/// The numbers at which the kinds of action in [`Cluster::act`] begin. The last kind is the delivery.
const FIRST_NUMBERS: [usize; 15] = [0, 10, 13, 15, 28, 31, 34, 42, 44, 53, 55, 56, 57, 58, 65];

/// The numbers of compared steps by kind, and of notable events.
#[derive(Debug, Default)]
pub struct Counts {
    pub steps: BTreeMap<&'static str, usize>,
    pub events: BTreeMap<&'static str, usize>,
}

/// The way in which members disappear in a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scenario {
    Leaves,
    /// The members stay once there are three, and one of them is isolated for many periods.
    LongAbsence,
    /// Isolated members are removed as lost. They keep running.
    Losses,
}

/// Plays the run with this seed, up to its first difference.
pub fn play(
    oracle: &Oracle,
    bug: Option<Variant>,
    seed: u64,
    counts: &mut Counts,
) -> Result<(), Mismatch> {
    oracle.set_seeded_bug(bug.unwrap_or(Variant::CORRECT).driver);
    let mut cluster = Cluster {
        oracle,
        bug,
        counts,
        random: Xoshiro256PlusPlus::seed_from_u64(seed),
        mix: mix_of(seed),
        machines: Vec::new(),
        scenario: [Scenario::Leaves, Scenario::LongAbsence, Scenario::Losses][seed as usize % 3],
        lost: Vec::new(),
        isolated: None,
        network: Vec::new(),
        old_packets: Vec::new(),
        snapshots: Vec::new(),
        updates: Vec::new(),
        last_reply: Timestamp::zero(1),
        last_number: 0,
    };
    cluster.add_machine(ReplicaId(0))?;
    let actions = if cluster.scenario == Scenario::Losses { 2 * ACTIONS } else { ACTIONS };
    (0..actions).try_for_each(|_| cluster.act())
}

/// Returns the numbers of the actions in a run. Each occurs once, or 0, 1 or 4 times in a mixed run.
fn mix_of(seed: u64) -> Vec<usize> {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(!seed);
    let mut mix = Vec::new();
    for kind in FIRST_NUMBERS.windows(2) {
        let weight = if seed < FIRST_MIXED_SEED { 1 } else { [0, 1, 4][random.random_range(0..3)] };
        mix.extend((0..weight).flat_map(|_| kind[0]..kind[1]));
    }

    // Without deliveries, a run would show nothing.
    mix.extend(FIRST_NUMBERS[FIRST_NUMBERS.len() - 1]..100);
    mix
}

/// A service that records each call, so that its value shows a wrong order or decision.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
struct Leases {
    /// The operations, each with whether it came in a duplicate record.
    calls: Vec<(Op, bool)>,
    /// The position of the forced update that holds the lease.
    lease: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
enum Op {
    Causal(u64),
    /// Takes the lease. The leader decides on the second number.
    Forced(u64, usize),
    /// Ends the lease with this position.
    Tick(u64),
    Fence,
}

impl Service for Leases {
    type Op = Op;
    type Query = ();
    type Answer = Self;

    fn apply(&mut self, update: AppliedUpdate<'_, Op>) {
        self.calls.push((*update.op, false));
        match update.op {
            Op::Forced(..) => self.lease = Some(update.ts.ordered()),
            Op::Tick(_) => self.lease = None,
            Op::Causal(_) | Op::Fence => {}
        }
    }

    fn merge_duplicate(&mut self, update: AppliedUpdate<'_, Op>) {
        self.calls.push((*update.op, true));
    }

    fn answer(&self, (): &()) -> Self {
        self.clone()
    }

    fn order(op: &Op) -> Order {
        if matches!(op, Op::Causal(_)) { Order::Causal } else { Order::Forced }
    }

    fn decide(&self, so_far: &[Op], op: &Op) -> Op {
        let Op::Forced(number, _) = op else { return *op };
        Op::Forced(*number, self.calls.len() + so_far.len())
    }

    fn timeouts(&self) -> Vec<Timeout> {
        self.lease.iter().map(|&position| Timeout { position, after_ms: position % 2 }).collect()
    }

    fn tick(&self, due: &[Timeout]) -> Option<Op> {
        due.iter().map(|due| due.position).find(|due| Some(*due) == self.lease).map(Op::Tick)
    }

    fn fence() -> Option<Op> {
        Some(Op::Fence)
    }
}

struct Machine {
    node: ReplicaNode,
    state: ReplicaState<Leases>,
    checkpoint: DurableState<Leases>,
    journal: Vec<Change<Leases>>,
}

impl Machine {
    fn new(node: ReplicaNode, state: ReplicaState<Leases>) -> Self {
        Self { node, checkpoint: state.durable.clone(), state, journal: Vec::new() }
    }

    fn name(&self) -> MemberName {
        MemberName { id: self.node.id, generation: self.state.durable.member_epoch().generation }
    }

    fn is_member(&self) -> bool {
        !self.node.is_read_replica() && !self.node.is_removed(&self.state.durable)
    }
}

#[derive(Clone)]
struct Packet {
    from: MemberName,
    /// The index of the receiving machine.
    to: usize,
    message: Message<Leases>,
    is_poll_reply: bool,
}

struct Cluster<'a> {
    oracle: &'a Oracle,
    bug: Option<Variant>,
    counts: &'a mut Counts,
    random: Xoshiro256PlusPlus,
    mix: Vec<usize>,
    machines: Vec<Machine>,
    scenario: Scenario,
    /// The members that were removed as lost, whether they know it or not.
    lost: Vec<MemberName>,
    /// The machine that receives no packets at present. In [`Scenario::Losses`], it cannot send any either.
    isolated: Option<usize>,
    network: Vec<Packet>,
    /// The packets that have left the network. Each can arrive again, however late.
    old_packets: Vec<Packet>,
    snapshots: Vec<DurableState<Leases>>,
    /// All updates of clients so far, which they can retry.
    updates: Vec<Update<Leases>>,
    last_reply: Timestamp,
    last_number: u64,
}

impl Cluster<'_> {
    fn act(&mut self) -> Result<(), Mismatch> {
        let member = self.pick_member();
        // Mostly a member, but also read replicas and former members.
        let any = if self.one_in(5) { self.below(self.machines.len()) } else { member };

        let members = self.machines.iter().filter(|machine| machine.is_member()).count();
        let is_settled = self.scenario == Scenario::LongAbsence && members >= 3;

        let index = self.below(self.mix.len());
        match self.mix[index] {
            0..10 => self.update(any),
            10..13 => self.retry(any),
            13..15 => self.query(any),
            15..28 => self.gossip_timer(member),
            28..31 => self.step(any, Input::Timer(Timer::Order)),
            31..34 => self.step(any, Input::Clock(1)),
            34..42 => self.reconfigure(member, is_settled),
            42..44 => self.trim(any),
            44..52 if is_settled => (0..4).try_for_each(|_| self.deliver()),
            44..53 => self.poll(member),
            53..55 => self.offer_snapshot(member),
            55 => self.crash(any),
            56 => self.give_up(any),
            57 => self.expire_values(any),
            58 if self.scenario == Scenario::LongAbsence => {
                let stays = self.isolated.filter(|_| !self.one_in(4));
                self.isolated =
                    if self.isolated.is_none() && is_settled { Some(member) } else { stays };
                Ok(())
            }
            58..61 if self.scenario == Scenario::Losses => self.lose_member(member),
            58 => {
                self.isolated = self.one_in(2).then_some(member);
                Ok(())
            }
            59..65 => self.repeat_packet(),
            // Consensus needs a faster network if it must do without a member.
            _ if self.scenario == Scenario::Losses => (0..6).try_for_each(|_| self.deliver()),
            _ => (0..2).try_for_each(|_| self.deliver()),
        }
    }

    // ---- clients ----

    fn update(&mut self, at: usize) -> Result<(), Mismatch> {
        let id = self.next_id();
        let op = if self.one_in(3) {
            Op::Forced(self.last_number, 0)
        } else {
            Op::Causal(self.last_number)
        };
        let acknowledged = Serial { number: id.serial.number.saturating_sub(8), ..id.serial };
        let offset = [-2, -1, -1, 0, 0, 0, 0, 1, 1, 2][self.below(10)];
        let Machine { node, state, .. } = &self.machines[at];
        let period = state.durable.period_of(node.id).saturating_add_signed(offset);

        let update = Update { id, period, time_ms: 0, acknowledged, prev: self.dependencies(), op };
        self.updates.push(update.clone());
        self.step(at, Input::Message(Sender::FrontEnd(id.client), Message::Update(update)))
    }

    fn retry(&mut self, at: usize) -> Result<(), Mismatch> {
        let Some(index) = self.mostly_recent(self.updates.len()) else { return Ok(()) };
        let mut update = self.updates[index].clone();
        // A replica recognises a duplicate by its identifier, whatever its period.
        if !self.machines[at].state.durable.causal.is_new(update.id) {
            update.period += u32::from(self.one_in(2));
        }
        self.step(at, Input::Message(Sender::FrontEnd(update.id.client), Message::Update(update)))
    }

    fn query(&mut self, at: usize) -> Result<(), Mismatch> {
        let id = self.next_id();
        let query = Message::Query { id, prev: self.dependencies(), query: () };
        self.step(at, Input::Message(Sender::FrontEnd(id.client), query))
    }

    fn next_id(&mut self) -> RequestId {
        self.last_number += 1;
        let serial = Serial { incarnation: 0, number: self.last_number };
        RequestId { client: ClientId(self.below(CLIENTS) as u64), serial }
    }

    /// Returns the timestamp of a client that is new, has just got a reply, or has read somewhere. Some
    /// clients also claim the next forced update. That raises barriers, as an immediate update would.
    fn dependencies(&mut self) -> Timestamp {
        let source = self.pick_member();
        let read = self.machines[source].state.durable.value_ts().clone();
        match self.below(24) {
            0..6 => Timestamp::zero(1),
            6..12 => self.last_reply.clone(),
            12 => read.with(ReplicaId::SEQUENCER, read.ordered() + 1),
            _ => read,
        }
    }

    // ---- the operator and the hosts ----

    fn add_machine(&mut self, id: ReplicaId) -> Result<(), Mismatch> {
        let rules = self.bug.unwrap_or(Variant::CORRECT).rules;
        let mut node = ReplicaNode::new(id, Membership::new(1)).with_rules(rules);
        node.batch = self.below(3) as u32;
        node.relays = !self.one_in(4);
        node.limits.ordered_batch = 1 + self.below(3);
        node.limits.pending_updates = 4;
        node.limits.waiting_queries = 2;

        let state = self.oracle.start(&node, DurableState::empty(1))?;
        self.count_step("start");
        self.machines.push(Machine::new(node, state));
        Ok(())
    }

    fn reconfigure(&mut self, at: usize, only_renews: bool) -> Result<(), Mismatch> {
        let applicant = self.pick(|machine| machine.node.is_read_replica());
        let choice = if only_renews { 7 + self.below(5) } else { self.below(12) };
        // Some commands are meant for the previous or the next configuration.
        let offset = [-1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1][self.below(12)];

        let Machine { node, state, .. } = &self.machines[at];
        let members = node.members(&state.durable).members().count();
        let action = match choice {
            0..4 if members < MEMBERS_MAX => ConfigurationAction::Join {
                address: applicant.to_string(),
                directory: applicant as u32,
                key: None,
            },
            4..6 if self.scenario == Scenario::Leaves && (members > 2 || choice == 4) => {
                ConfigurationAction::Leave { id: node.id, replica_ts: Timestamp::zero(1) }
            }
            // With a seeded bug, a single member would carry out this command again and again in one step.
            6 if members > 1 => ConfigurationAction::Set {
                setting: Setting::AckReplicas,
                value: (1 + state.durable.epoch() % 2).try_into().expect("it is positive"),
            },
            _ => ConfigurationAction::Renew {
                epoch: state.durable.epoch(),
                ends_period: choice != 7,
            },
        };
        let is_join = matches!(action, ConfigurationAction::Join { .. });
        if is_join && !self.machines[applicant].node.is_read_replica() {
            return self.add_machine(ReplicaId::READ_REPLICA);
        }

        let changes = state.durable.changes().saturating_add_signed(offset);
        self.submit(at, ConfigurationCommand { changes, action })
    }

    /// Takes the next step towards the loss of a member: isolates it, lets it serve clients and read
    /// replicas, and asks the member `at` to remove it. Afterwards the lost member is reachable again.
    fn lose_member(&mut self, at: usize) -> Result<(), Mismatch> {
        let known = self.machines.iter().map(|any| any.node.configuration(&any.state.durable));
        let newest =
            known.max_by_key(|known| known.epoch).expect("the founder exists").into_owned();
        let is_listed = |machine: &Machine| newest.name_of(machine.node.id) == Some(machine.name());

        let Some(isolated) = self.isolated.filter(|at| is_listed(&self.machines[*at])) else {
            let has_quorum_without_it = newest.members().count() >= 3;
            self.isolated = (has_quorum_without_it && self.one_in(2)).then_some(at);
            return Ok(());
        };
        self.update(isolated)?;
        self.poll(isolated)?;
        self.query(at)?;

        let action = ConfigurationAction::RemoveLost { id: self.machines[isolated].node.id };
        self.submit(at, ConfigurationCommand { changes: newest.changes, action })
    }

    fn submit(&mut self, at: usize, command: ConfigurationCommand) -> Result<(), Mismatch> {
        let message = Message::Consensus(ConsensusMessage::Command(command));
        self.step(at, Input::Message(Sender::Replica(self.machines[at].node.id), message))
    }

    fn gossip_timer(&mut self, at: usize) -> Result<(), Mismatch> {
        let Machine { node, state, .. } = &self.machines[at];
        let peers: Vec<_> =
            node.members(&state.durable).entries().filter(|to| *to != node.id).collect();
        if peers.is_empty() {
            return Ok(());
        }
        let to = peers[self.below(peers.len())];
        self.step(at, Input::Timer(Timer::Gossip { to }))
    }

    fn trim(&mut self, at: usize) -> Result<(), Mismatch> {
        let all = self.machines[at].state.durable.replica_ts().clone();
        let wanted = if self.one_in(3) { self.dependencies() } else { all };
        self.step(at, Input::Trim(wanted))
    }

    fn expire_values(&mut self, at: usize) -> Result<(), Mismatch> {
        self.last_number += 1;
        self.step(at, Input::Expiry(Op::Causal(self.last_number)))
    }

    fn give_up(&mut self, at: usize) -> Result<(), Mismatch> {
        let Machine { node, state, .. } = &mut self.machines[at];
        let mut waiting = state.causal.waiting.keys().chain(state.consensus.requests.keys());
        let Some(id) = waiting.next().copied() else { return Ok(()) };
        *state = self.oracle.give_up(node, state, id)?;
        self.count_step("give up");
        Ok(())
    }

    fn crash(&mut self, at: usize) -> Result<(), Mismatch> {
        let Machine { node, state, checkpoint, journal } = &self.machines[at];
        let recovered = self.oracle.recover(node, checkpoint, journal)?;
        assert!(recovered == state.durable, "the journal restores the replica");

        self.machines[at] = Machine::new(node.clone(), self.oracle.restart(node, state)?);
        self.count_step("recovery");
        self.count_step("start");
        Ok(())
    }

    // ---- read replicas and snapshots ----

    fn poll(&mut self, member: usize) -> Result<(), Mismatch> {
        let read_replicas = self.machines.iter().filter(|machine| machine.node.is_read_replica());
        let count = read_replicas.count();
        if count == 0 || count < READ_REPLICAS_MAX && self.one_in(20) {
            return self.add_machine(ReplicaId::READ_REPLICA);
        }
        let to = self.pick(|machine| machine.node.is_read_replica());
        let kept = self.below(12);

        let source = &self.machines[member];
        if !source.is_member() {
            return Ok(());
        }
        let logged = source.journal.iter().flat_map(|change| match change {
            Change::Log { records, .. } => &records[..],
            _ => &[],
        });
        let logged: Vec<Arc<LogRecord<_>>> = logged.cloned().collect();
        let recent = &logged[logged.len().saturating_sub(kept)..];
        let progress = ReadReplicaProgress::new(&self.machines[to].state.durable);
        let reply = self.oracle.poll(&source.node, &source.state, recent, &progress)?;

        let from = source.name();
        let holds_lost_record = source.state.durable.has_lost(&progress.replica_ts);
        self.count_step("poll");
        self.count_event("a read replica holds a lost record", holds_lost_record);
        match reply {
            ReadReplicaReply::Records(gossip) => {
                let message = Message::Gossip(gossip);
                self.network.push(Packet { from, to, message, is_poll_reply: true });
                Ok(())
            }
            ReadReplicaReply::TooOld => {
                self.count_event("a read replica is too old", true);
                self.send_snapshot(member, to)
            }
        }
    }

    /// Offers the new snapshot of a member, or an earlier snapshot, to any machine.
    fn offer_snapshot(&mut self, source: usize) -> Result<(), Mismatch> {
        let to = self.pick(|machine| machine.is_member() || machine.node.is_read_replica());
        match self.mostly_recent(self.snapshots.len()) {
            Some(index) if self.one_in(2) => self.install(to, index),
            _ => self.send_snapshot(source, to),
        }
    }

    fn send_snapshot(&mut self, source: usize, to: usize) -> Result<(), Mismatch> {
        self.snapshots.push(self.machines[source].state.durable.clone());
        self.install(to, self.snapshots.len() - 1)
    }

    fn install(&mut self, at: usize, index: usize) -> Result<(), Mismatch> {
        let snapshot = &self.snapshots[index];
        let Machine { node, state, .. } = &self.machines[at];
        let after = self.oracle.install(node, state, snapshot)?;

        let is_stale = !snapshot.replica_ts().covers(state.durable.replica_ts());
        let is_taken = node.install_snapshot(&mut snapshot.clone(), &state.durable).is_ok();
        let event = match (node.is_read_replica(), is_taken, is_stale) {
            (true, _, false) => "a read replica adopts a snapshot",
            (true, _, true) => "a read replica adopts a stale snapshot",
            (false, true, false) => "a member installs a snapshot",
            (false, true, true) => "a member installs a stale snapshot",
            (false, false, _) => "a member refuses a snapshot",
        };
        self.machines[at] = Machine::new(node.clone(), after);
        self.count_step("snapshot");
        self.count_event(event, true);
        Ok(())
    }

    // ---- the network ----

    /// Delivers a packet, mostly the oldest one. Sometimes loses it, or cuts it into fragments.
    fn deliver(&mut self) -> Result<(), Mismatch> {
        if self.network.is_empty() {
            return Ok(());
        }
        let index = if self.one_in(4) { self.below(self.network.len()) } else { 0 };
        let packet = self.network.remove(index);
        self.old_packets.push(packet.clone());

        match (&packet.message, self.below(12)) {
            (_, 0) => Ok(()),
            (Message::Gossip(whole), 1..3) if whole.log.len() > 1 => {
                let pieces = whole.clone().fragments(whole.log.len() / 2, |_| 1);
                self.oracle.check_fragments(whole, &pieces)?;
                self.count_step("fragments");
                let messages = pieces.into_iter().map(Message::Gossip);
                self.network.extend(messages.map(|message| Packet { message, ..packet }));
                Ok(())
            }
            _ => self.arrive(packet),
        }
    }

    fn repeat_packet(&mut self) -> Result<(), Mismatch> {
        let Some(index) = self.mostly_recent(self.old_packets.len()) else { return Ok(()) };
        let mut packet = self.old_packets[index].clone();

        // A lost member can get gossip that was meant for another one, such as its successor at that address.
        if !self.lost.is_empty() && matches!(packet.message, Message::Gossip(_)) && self.one_in(4) {
            let lost = self.lost.clone();
            packet.to = self.pick(|machine| lost.contains(&machine.name()));
        }
        self.arrive(packet)
    }

    fn arrive(
        &mut self,
        Packet { from, to, message, is_poll_reply }: Packet,
    ) -> Result<(), Mismatch> {
        // A host hears only gossip from strangers, and a read replica hears only replies to its polls.
        let Machine { node, state, .. } = &self.machines[to];
        let is_from_member = node.configuration(&state.durable).name_of(from.id) == Some(from);
        let is_heard = is_from_member || matches!(message, Message::Gossip(_));
        let is_expected = from.id != node.id && is_poll_reply == node.is_read_replica();
        let is_muted = self.scenario == Scenario::Losses
            && self.isolated.is_some_and(|isolated| self.machines[isolated].name() == from);
        if !is_heard || !is_expected || is_muted || self.isolated == Some(to) {
            return Ok(());
        }

        let before = state.clone();
        self.step(to, Input::Message(Sender::Replica(from.id), message.clone()))?;

        let Message::Gossip(gossip) = &message else { return Ok(()) };
        let has_lost_record = self.lost.contains(&from) && before.durable.has_lost(&gossip.ts);
        let is_ignored = !is_from_member && self.machines[to].state == before;
        self.count_event("a lost member is ignored", has_lost_record && is_ignored);

        let Machine { node, state, .. } = &self.machines[to];
        if is_poll_reply {
            let member = self.oracle.promote(node, state, to as u32, (from.id, gossip))?;
            self.count_step("promotion");
            if let Some((node, state)) = member {
                let was_closed = self.lost.iter().any(|lost| lost.id == node.id);
                self.machines[to] = Machine::new(node, state);
                self.count_event("a closed entry is reused", was_closed);
                self.count_event("a member joins", true);
                self.count_event("an entry is reused", self.machines[to].name().generation > 0);
            }
        } else if node.needs_snapshot(&state.durable, &gossip.configuration) && self.one_in(3) {
            let source = self.pick(|machine| machine.name() == from);
            self.send_snapshot(source, to)?;
        }
        Ok(())
    }

    /// Compares one step of a machine, and carries out its effects.
    fn step(&mut self, at: usize, input: Input<Leases>) -> Result<(), Mismatch> {
        let (after, fx) = match self.unaffected_step(at, &input) {
            Some(result) => result,
            None => self.oracle.step(&self.machines[at].node, &self.machines[at].state, &input)?,
        };
        self.note_losses(at, &after.durable, &fx);
        let machine = &mut self.machines[at];

        let was_member = machine.is_member();
        let before = std::mem::replace(&mut machine.state, after).durable;
        let after = &machine.state.durable;
        let has_left = was_member && !machine.is_member() && after.leave_request().is_some();
        let has_expired =
            before.kept_periods().any(|old| after.kept_periods().all(|new| new != old));

        // A message for a member goes to the machine that the sender knows under this entry.
        let from = machine.name();
        for (to, message) in fx.sends {
            match (to, message) {
                (Destination::Replica(to), message) => {
                    let owner = |replica| {
                        let configuration = machine.node.configuration(replica);
                        configuration
                            .entries
                            .get(to.index())
                            .map(|member| member.directory as usize)
                    };
                    let to = owner(after).expect("the replica sends only to known entries");
                    self.network.push(Packet { from, to, message, is_poll_reply: false });
                }
                (_, Message::UpdateReply { ts, .. }) => self.last_reply = ts,
                _ => {}
            }
        }
        machine.journal.extend(fx.journal.iter().cloned());

        self.count_step(kind_of(&input));
        self.count_event("a member leaves", has_left);
        self.count_event("a period expires", has_expired);
        for change in &fx.journal {
            self.count_event("a log is trimmed", matches!(change, Change::Trim { .. }));
            self.count_event("an epoch is entered", matches!(change, Change::EnterEpoch { .. }));
            if let Change::Accept { proposal } = change
                && proposal.ballot.view.leader == from.id
                && let Some(record) = proposal.records.first()
            {
                self.count_event(
                    "a leader proposes a tick",
                    matches!(record.update.op, Op::Tick(_)),
                );
                self.count_event("a leader proposes a fence", record.update.op == Op::Fence);
            }
        }
        Ok(())
    }

    /// Notes the members that a step removes as lost, and counts the consequences of earlier losses.
    fn note_losses(&mut self, at: usize, after: &DurableState<Leases>, fx: &Effects<Leases>) {
        let machine = &self.machines[at];
        let before = &machine.state;
        let configuration = machine.node.configuration(after);
        for (id, member) in (0..).map(ReplicaId).zip(&configuration.entries) {
            let name = MemberName { id, generation: member.generation };
            if configuration.membership().is_lost(id) && !self.lost.contains(&name) {
                self.lost.push(name);
            }
        }

        // Each gap counts once, at the first replica that passes it.
        let is_new =
            |gap: &&Gap| self.machines.iter().all(|any| !any.state.durable.gaps().contains(gap));
        let closed: Vec<_> = after.gaps().iter().filter(is_new).collect();
        let loses_record = self
            .machines
            .iter()
            .any(|any| closed.iter().any(|gap| gap.has_lost(any.state.durable.replica_ts())));
        let refused = fx.sends.iter().filter_map(|(_, message)| match message {
            Message::Refused { id, reason: Refusal::Restored } => Some(id),
            _ => None,
        });
        let was_waiting = |id| {
            before.causal.waiting.contains_key(id) || before.consensus.requests.contains_key(id)
        };
        let id = machine.node.id;
        let has_recorded = after.count_of(id) == before.durable.count_of(id) + 1;

        let events = [
            ("a replica that knows of a loss takes a step", knows_of_loss(after)),
            ("a record is lost", loses_record),
            (
                "a record is applied without its lost dependency",
                fx.processed.iter().any(|applied| after.has_lost(&applied.record.update.prev)),
            ),
            ("a session is refused", refused.clone().next().is_some()),
            ("a waiting request is refused", refused.clone().any(was_waiting)),
            ("a lost member takes a step", self.lost.contains(&machine.name())),
            (
                "a lost member records an update",
                self.lost.contains(&machine.name()) && has_recorded,
            ),
        ];
        *self.counts.events.entry("an entry is closed").or_default() += closed.len();
        for (event, has_happened) in events {
            self.count_event(event, has_happened);
        }
    }

    /// Returns the result of a step if there is a seeded bug that does not change it. The search for the bug
    /// skips the comparison of such steps, which takes most of the time.
    fn unaffected_step(
        &self,
        at: usize,
        input: &Input<Leases>,
    ) -> Option<(ReplicaState<Leases>, Effects<Leases>)> {
        let Machine { node, state, .. } = &self.machines[at];
        let [seeded, correct] = [self.bug?, Variant::CORRECT].map(|variant| {
            let mut after = state.clone();
            let node = node.clone().with_rules(variant.rules);
            let fx = variant.driver.replica(&node, &mut after, input.clone());
            (after, fx)
        });
        (seeded == correct).then_some(seeded)
    }

    // ---- counts and choices ----

    fn count_step(&mut self, kind: &'static str) {
        *self.counts.steps.entry(kind).or_default() += 1;
    }

    fn count_event(&mut self, event: &'static str, has_happened: bool) {
        *self.counts.events.entry(event).or_default() += usize::from(has_happened);
    }

    /// Returns a machine that takes itself for a member. It is seldom a lost one.
    fn pick_member(&mut self) -> usize {
        let avoided = if self.one_in(3) { Vec::new() } else { self.lost.clone() };
        self.pick(|machine| machine.is_member() && !avoided.contains(&machine.name()))
    }

    /// Returns a machine that fits, or the founder if none does.
    fn pick(&mut self, fits: impl Fn(&Machine) -> bool) -> usize {
        let all: Vec<_> = (0..self.machines.len()).filter(|at| fits(&self.machines[*at])).collect();
        all.get(self.below(all.len().max(1))).copied().unwrap_or(0)
    }

    /// Returns an index into a list of this length, in half of the cases one of the last few.
    fn mostly_recent(&mut self, length: usize) -> Option<usize> {
        let range = if self.one_in(2) { length.min(4) } else { length };
        (length > 0).then(|| length - 1 - self.below(range))
    }

    fn below(&mut self, end: usize) -> usize {
        self.random.random_range(0..end)
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }
}
