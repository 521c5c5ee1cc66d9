//! Arbitrary states that satisfy the invariants, and arbitrary inputs.
//!
//! A replica is built from its journal. The records have arbitrary dependencies (also impossible or circular
//! ones), identifiers and acknowledgements, and an arbitrary part of the applied records is discarded. Its
//! knowledge of its peers is arbitrary, but covers only records that it holds.
//!
//! Inputs satisfy only the checks of the decoder and the same invariants at their sender: a record's
//! timestamp equals its dependencies with one higher count, and a relayed row is not ahead of the relaying
//! replica.

use super::invariants::peers;
use chinwag_models::mutants::Variant;
use chinwag_proto::{
    AppliedUpdate, Change, ClientId, Effects, Gossip, GroupReport, Input, LogRecord, ManagerState,
    MemberEpoch, Membership, Message, Replica, ReplicaId, ReplicaManager, RequestId, Sender,
    Serial, Service, Steps, Timer, Timestamp, Update, WaitingQuery, rules::STANDARD,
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
pub struct Ran(pub Vec<RequestId>);

impl Service for Ran {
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
pub enum Act {
    Handle(Input<Ran>),
    /// The replica crashes, and restarts from its durable state.
    StartAgain,
}

/// A state and an input.
#[derive(Clone, Debug)]
pub struct Case {
    pub manager: ReplicaManager,
    pub before: ManagerState<Ran>,
    pub act: Act,
}

impl Case {
    /// Returns the state after the input, in this variant of the protocol.
    pub fn after(&self, variant: Variant) -> ManagerState<Ran> {
        let acting = self.manager.clone().with_rules(variant.rules);
        let mut after = self.before.clone();
        match &self.act {
            Act::Handle(input) => drop(variant.driver.replica(&acting, &mut after, input.clone())),
            Act::StartAgain => {
                after = variant.driver.start(&acting, after.replica, &mut Effects::default())
            }
        }
        after
    }
}

impl Arbitrary for Case {
    fn arbitrary(g: &mut Gen) -> Self {
        let manager = manager(g);
        let before = state(g, &manager);
        let act = match below(g, 12) {
            0 => Act::StartAgain,
            _ => Act::Handle(input(g, &manager, &before)),
        };
        Self { manager, before, act }
    }
}

fn below(g: &mut Gen, bound: u64) -> u64 {
    u64::arbitrary(g) % bound
}

fn manager(g: &mut Gen) -> ReplicaManager {
    let mut membership = Membership::of(2 + below(g, 2) as u16);
    // Sometimes, an entry has no member.
    if below(g, 6) == 0 {
        membership =
            Membership { absent: 1 << below(g, 2), ..Membership::of(membership.replicas + 1) };
    }
    let members: Vec<_> = membership.members().collect();
    let id = *g.choose(&members).expect("there are two");
    let mut manager = ReplicaManager::new(id, membership);
    manager.pulls = bool::arbitrary(g);
    manager.relays = bool::arbitrary(g);
    manager.batch = below(g, 3) as u32;
    manager
}

/// Returns any timestamp, mostly with small entries.
fn vector(g: &mut Gen, entries: usize) -> Timestamp {
    (0..entries).map(|_| below(g, 4)).collect()
}

fn id(g: &mut Gen) -> RequestId {
    let serial = Serial { incarnation: below(g, 2).into(), number: below(g, 4) };
    RequestId { client: ClientId(below(g, 3)), serial }
}

fn update(g: &mut Gen, entries: usize) -> Update<Ran> {
    let id = id(g);
    let mut acknowledged = Serial { number: below(g, id.serial.number + 1), ..id.serial };
    if id.serial.incarnation > 0 && below(g, 3) == 0 {
        // An acknowledgement from the client's previous incarnation.
        acknowledged = Serial { incarnation: 0, number: below(g, 4) };
    }
    // Half of the records have few dependencies, so that some updates can be applied.
    let mut prev = vector(g, entries);
    if bool::arbitrary(g) {
        prev.meet(&vector(g, entries));
    }
    Update { id, period: 0, acknowledged, prev, op: (), time_ms: 0 }
}

fn record(g: &mut Gen, entries: usize, origin: ReplicaId, seq: u64) -> Arc<LogRecord<Ran>> {
    let mut update = update(g, entries);
    update.prev.set(origin, update.prev.get(origin).min(seq - 1));
    Arc::new(LogRecord::new(origin, update.prev.with(origin, seq), update))
}

/// A record for each count beyond `from`, in ascending order.
fn records(g: &mut Gen, from: &Timestamp, upto: &Timestamp) -> Vec<Arc<LogRecord<Ran>>> {
    let mut all = Vec::new();
    for (origin, last) in upto.entries() {
        for seq in from.get(origin) + 1..=last {
            all.push(record(g, upto.len(), origin, seq));
        }
    }
    all
}

fn replica(g: &mut Gen, membership: Membership) -> Replica<Ran> {
    let entries = usize::from(membership.replicas);
    let mut replica = Replica::empty(entries);
    let replica_ts = vector(g, entries);
    let records = records(g, &membership.zero(), &replica_ts);
    replica.commit(&STANDARD, &Change::Log { replica_ts, records });
    let mut upto = replica.replica_ts().clone();
    upto.meet(&vector(g, entries));
    replica.commit(&STANDARD, &Change::Discard { upto });
    replica
}

fn state(g: &mut Gen, manager: &ReplicaManager) -> ManagerState<Ran> {
    let entries = usize::from(manager.membership.replicas);
    let mut state = manager.start(replica(g, manager.membership), &mut Effects::default());
    for peer in manager.membership.members() {
        let mut row = vector(g, entries);
        row.meet(state.replica.replica_ts());
        if peer != manager.id {
            row.merge(state.replica.discarded());
        }
        state.causal.timestamp_table[peer.index()] = row;
    }
    for _ in 0..below(g, 4) {
        let id = id(g);
        let prev = vector(g, entries);
        if !state.replica.value_ts().covers(&prev) {
            state.causal.waiting.insert(id, WaitingQuery { prev, query: () });
        }
    }
    for peer in peers(manager) {
        state.causal.pending_acks[peer.index()] =
            !manager.has_reason(&state, peer) && bool::arbitrary(g);
    }
    state.causal.unsent = below(g, u64::from(manager.batch).max(1)) as u32;
    state
}

fn input(g: &mut Gen, manager: &ReplicaManager, state: &ManagerState<Ran>) -> Input<Ran> {
    let entries = usize::from(manager.membership.replicas);
    let others: Vec<_> = peers(manager).collect();
    let peer = *g.choose(&others).expect("a group has two members at least");
    let front_end = Sender::FrontEnd(ClientId(below(g, 3)));
    match below(g, 8) {
        0..=1 => Input::Message(front_end, Message::Update(update(g, entries))),
        2 => {
            let id = id(g);
            let prev = vector(g, entries);
            Input::Message(front_end, Message::Query { id, prev, query: () })
        }
        3 => {
            let replica_ts = vector(g, entries);
            Input::Message(Sender::Replica(peer), Message::Pull { replica_ts })
        }
        4 => Input::Timer(Timer::Gossip { to: peer }),
        _ => Input::Message(Sender::Replica(peer), Message::Gossip(gossip(g, manager, state))),
    }
}

/// Returns gossip that may leave a gap, repeat known records, or claim more records than it carries.
fn gossip(g: &mut Gen, manager: &ReplicaManager, state: &ManagerState<Ran>) -> Gossip<Ran> {
    let entries = usize::from(manager.membership.replicas);
    let replica_ts = state.replica.replica_ts();
    let mut from = if bool::arbitrary(g) { replica_ts.clone() } else { vector(g, entries) };
    let mut ts = vector(g, entries);
    if bool::arbitrary(g) {
        // Otherwise, most gossip would tell this replica that it has lost its state.
        ts.set(manager.id, ts.get(manager.id).min(replica_ts.get(manager.id)));
    }
    if bool::arbitrary(g) {
        from.meet(&vector(g, entries));
    }
    let rows = if bool::arbitrary(g) { usize::from(manager.membership.replicas) } else { 0 };
    let row = |g: &mut Gen| {
        let mut row = vector(g, entries);
        row.meet(&ts);
        row
    };
    let table = (0..rows).map(|_| row(g)).collect();
    let mut log = records(g, &from, &ts);
    if below(g, 4) == 0 && !log.is_empty() {
        log.remove(below(g, log.len() as u64) as usize);
    }
    // Few senders have the name of no member.
    let sender = MemberEpoch {
        timeline: Default::default(),
        epoch: 0,
        generation: u32::from(below(g, 6) == 0),
    };
    let group = GroupReport { leaving: Default::default(), sender, record: None, trimmed: None };
    Gossip { log, ts, complete: bool::arbitrary(g), asks: bool::arbitrary(g), table, group }
}
