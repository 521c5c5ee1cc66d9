//! Arbitrary states that satisfy the invariants, and arbitrary inputs.
//!
//! A replica is built from its journal. The records have arbitrary dependencies (also impossible or circular
//! ones), identifiers and acknowledgements, and an arbitrary part of the applied records is discarded. Its
//! knowledge of its peers is arbitrary, but covers only records that it holds.
//!
//! Inputs are constrained only by what the decoder checks, and by the invariants of their sender. So a
//! record's timestamp equals its dependencies with one entry raised, and a relayed row of the timestamp table
//! is not ahead of the replica that relays it.

use super::invariants::peers;
use chinwag_models::seeded_bugs::Variant;
use chinwag_proto::{
    Effects, Gossip, Message, Sender, Timer,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update, WaitingQuery},
    membership::{ConfigurationReport, MemberEpoch, Membership},
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState, Steps},
    rules::STANDARD,
    service::{AppliedUpdate, Service},
};
use quickcheck::{Arbitrary, Gen};
use std::sync::Arc;

/// The applied updates, in order.
#[derive(
    Clone,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    serde::Serialize,
    serde::Deserialize,
)]
pub struct AppliedIds(pub Vec<RequestId>);

impl Service for AppliedIds {
    type Op = ();
    type Query = ();
    type Answer = ();

    fn apply(&mut self, update: AppliedUpdate<'_, ()>) {
        self.0.push(update.id);
    }

    fn answer(&self, (): &()) {}
}

/// An input of a replica.
#[expect(clippy::large_enum_variant, reason = "nearly all values are inputs")]
#[derive(Clone, Debug)]
pub enum Action {
    Handle(Input<AppliedIds>),
    /// The replica crashes, and restarts from its durable state.
    Restart,
}

/// A state and an input.
#[derive(Clone, Debug)]
pub struct Case {
    pub node: ReplicaNode,
    pub before: ReplicaState<AppliedIds>,
    pub action: Action,
}

impl Case {
    /// Returns the state after the input, in this variant of the protocol.
    pub fn after(&self, variant: Variant) -> ReplicaState<AppliedIds> {
        let node = self.node.clone().with_rules(variant.rules);
        let mut after = self.before.clone();
        match &self.action {
            Action::Handle(input) => drop(variant.driver.replica(&node, &mut after, input.clone())),
            Action::Restart => {
                after = variant.driver.start(&node, after.durable, &mut Effects::default())
            }
        }
        after
    }
}

impl Arbitrary for Case {
    fn arbitrary(g: &mut Gen) -> Self {
        let node = node(g);
        let before = state(g, &node);
        let action = match below(g, 12) {
            0 => Action::Restart,
            _ => Action::Handle(input(g, &node, &before)),
        };
        Self { node, before, action }
    }
}

fn below(g: &mut Gen, bound: u64) -> u64 {
    u64::arbitrary(g) % bound
}

fn node(g: &mut Gen) -> ReplicaNode {
    let mut membership = Membership::new(2 + below(g, 2) as u16);
    // Sometimes, a timestamp entry is vacant, as after the removal of a member.
    if below(g, 6) == 0 {
        membership =
            Membership { absent: 1 << below(g, 2), ..Membership::new(membership.replicas + 1) };
    }

    let members: Vec<_> = membership.members().collect();
    let id = *g.choose(&members).expect("there are two");
    let mut node = ReplicaNode::new(id, membership);
    node.pulls = bool::arbitrary(g);
    node.relays = bool::arbitrary(g);
    node.batch = below(g, 3) as u32;
    node
}

/// Returns any timestamp, mostly with small entries.
fn timestamp(g: &mut Gen, entries: usize) -> Timestamp {
    (0..entries).map(|_| below(g, 4)).collect()
}

fn id(g: &mut Gen) -> RequestId {
    let serial = Serial { incarnation: below(g, 2).into(), number: below(g, 4) };
    RequestId { client: ClientId(below(g, 3)), serial }
}

fn update(g: &mut Gen, entries: usize) -> Update<AppliedIds> {
    let id = id(g);
    let mut acknowledged = Serial { number: below(g, id.serial.number + 1), ..id.serial };
    if id.serial.incarnation > 0 && below(g, 3) == 0 {
        // An acknowledgement from the client's previous incarnation.
        acknowledged = Serial { incarnation: 0, number: below(g, 4) };
    }

    // Half of the records have few dependencies, so that some updates can be applied.
    let mut prev = timestamp(g, entries);
    if bool::arbitrary(g) {
        prev.meet(&timestamp(g, entries));
    }
    Update { id, period: 0, acknowledged, prev, op: (), time_ms: 0 }
}

fn record(g: &mut Gen, entries: usize, origin: ReplicaId, seq: u64) -> Arc<LogRecord<AppliedIds>> {
    let mut update = update(g, entries);
    update.prev.set(origin, update.prev.get(origin).min(seq - 1));
    Arc::new(LogRecord::new(origin, update.prev.with(origin, seq), update))
}

/// Returns an arbitrary record for each sequence number after `from` and up to `upto`, in ascending order.
fn records(g: &mut Gen, from: &Timestamp, upto: &Timestamp) -> Vec<Arc<LogRecord<AppliedIds>>> {
    let mut all = Vec::new();
    for (origin, last) in upto.entries() {
        for seq in from.get(origin) + 1..=last {
            all.push(record(g, upto.len(), origin, seq));
        }
    }
    all
}

fn replica(g: &mut Gen, membership: Membership) -> DurableState<AppliedIds> {
    let entries = usize::from(membership.replicas);
    let mut replica = DurableState::empty(entries);
    let replica_ts = timestamp(g, entries);
    let records = records(g, &membership.zero(), &replica_ts);
    replica.commit(&STANDARD, &Change::Log { replica_ts, records });

    let mut upto = replica.replica_ts().clone();
    upto.meet(&timestamp(g, entries));
    replica.commit(&STANDARD, &Change::Discard { upto });
    replica
}

fn state(g: &mut Gen, node: &ReplicaNode) -> ReplicaState<AppliedIds> {
    let entries = usize::from(node.membership.replicas);
    let mut state = node.start(replica(g, node.membership), &mut Effects::default());

    for peer in node.membership.members() {
        let mut row = timestamp(g, entries);
        row.meet(state.durable.replica_ts());
        if peer != node.id {
            row.merge(state.durable.discarded());
        }
        state.causal.timestamp_table[peer.index()] = row;
    }

    for _ in 0..below(g, 4) {
        let id = id(g);
        let prev = timestamp(g, entries);
        if !state.durable.value_ts().covers(&prev) {
            state.causal.waiting.insert(id, WaitingQuery { prev, query: () });
        }
    }

    for peer in peers(node) {
        state.causal.pending_acks[peer.index()] =
            !node.should_gossip(&state, peer) && bool::arbitrary(g);
    }
    state.causal.unsent = below(g, u64::from(node.batch).max(1)) as u32;
    state
}

fn input(g: &mut Gen, node: &ReplicaNode, state: &ReplicaState<AppliedIds>) -> Input<AppliedIds> {
    let entries = usize::from(node.membership.replicas);
    let others: Vec<_> = peers(node).collect();
    let peer = *g.choose(&others).expect("a cluster has two members at least");
    let front_end = Sender::FrontEnd(ClientId(below(g, 3)));

    match below(g, 8) {
        0..=1 => Input::Message(front_end, Message::Update(update(g, entries))),
        2 => {
            let id = id(g);
            let prev = timestamp(g, entries);
            Input::Message(front_end, Message::Query { id, prev, query: () })
        }
        3 => {
            let replica_ts = timestamp(g, entries);
            Input::Message(Sender::Replica(peer), Message::Pull { replica_ts })
        }
        4 => Input::Timer(Timer::Gossip { to: peer }),
        _ => Input::Message(Sender::Replica(peer), Message::Gossip(gossip(g, node, state))),
    }
}

/// Returns gossip that may leave a gap, repeat known records, or claim more records than it carries.
fn gossip(g: &mut Gen, node: &ReplicaNode, state: &ReplicaState<AppliedIds>) -> Gossip<AppliedIds> {
    let entries = usize::from(node.membership.replicas);
    let replica_ts = state.durable.replica_ts();

    let mut from = if bool::arbitrary(g) { replica_ts.clone() } else { timestamp(g, entries) };
    let mut ts = timestamp(g, entries);
    if bool::arbitrary(g) {
        // Otherwise, most gossip would tell this replica that it has lost its state.
        ts.set(node.id, ts.get(node.id).min(replica_ts.get(node.id)));
    }
    if bool::arbitrary(g) {
        from.meet(&timestamp(g, entries));
    }

    let rows = if bool::arbitrary(g) { usize::from(node.membership.replicas) } else { 0 };
    let row = |g: &mut Gen| {
        let mut row = timestamp(g, entries);
        row.meet(&ts);
        row
    };
    let table = (0..rows).map(|_| row(g)).collect();

    let mut log = records(g, &from, &ts);
    if below(g, 4) == 0 && !log.is_empty() {
        log.remove(below(g, log.len() as u64) as usize);
    }

    // One sender in six has the wrong generation, so it is not the current member with its entry.
    let sender = MemberEpoch {
        timeline: Default::default(),
        epoch: 0,
        generation: u32::from(below(g, 6) == 0),
    };
    let report =
        ConfigurationReport { leaving: Default::default(), sender, record: None, trimmed: None };
    Gossip {
        log,
        ts,
        complete: bool::arbitrary(g),
        asks: bool::arbitrary(g),
        table,
        configuration: report,
    }
}
