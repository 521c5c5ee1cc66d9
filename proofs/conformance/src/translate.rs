//! Translates states and messages from Rust to Coq. Every comparison relies on this translation, so read it
//! beside the tables in `proofs/conformance/README.md`.

use crate::{
    coq_types::{Change, Config, Gossip, Id, Manager, Out, Reason, Record, Replica, Request, Ts},
    error::Error,
};
use chinwag_proto::{
    Destination, Event, Message, Refusal,
    causal::{ClientId, LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Membership,
    node::{self, Input, PENDING_UPDATES_MAX, ReplicaNode, ReplicaState, WAITING_QUERIES_MAX},
    ordered::{ConsensusMessage, Phase, Proposal},
    service::{AppliedUpdate, Hashable},
};
use std::{
    borrow::Borrow,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Marks a call of Coq's `apply` in the history of a value, which is the list of calls of the service.
pub(crate) const APPLY: u64 = 0;

/// The rank given to a client, serial number or operation that the translator has not seen.
const UNKNOWN: u64 = u64::MAX;

/// The panic message for a reconfiguration, which cannot be translated.
pub(crate) const NO_RECONFIGURATION: &str = "the proved handlers have no reconfigurations";

/// Translates Rust values to Coq's types. It replaces each client, serial number and operation by its rank
/// among those that occur in the compared step.
///
/// This loses nothing, because the proved functions only compare identifiers, and never look into operations.
pub(crate) struct Translator<S: Hashable> {
    /// The clients with their serial numbers, both ascending. Each list begins with the zero serial, so that
    /// rank 0 still means "no request is finished".
    serials: Vec<(ClientId, Vec<Serial>)>,
    /// The operations, ascending.
    ops: Vec<S::Op>,
    /// The time of each update. The proved records have none, because only the service reads it.
    times_ms: BTreeMap<RequestId, u64>,
}

impl<S: Hashable> Translator<S> {
    /// Creates a translator for the identifiers and operations in a replica, its waiting queries and its
    /// inputs.
    pub fn from_inputs<'a>(
        replica: &node::DurableState<S>,
        waiting: impl Iterator<Item = RequestId>,
        inputs: impl IntoIterator<Item = &'a Input<S>>,
    ) -> Self {
        let (mut updates, mut ids): (Vec<&Update<S>>, Vec<_>) = Default::default();
        ids.extend(waiting);
        for input in inputs {
            match input {
                Input::Message(_, Message::Update(update)) => updates.push(update),
                Input::Message(_, Message::Query { id, .. }) => ids.push(*id),
                Input::Message(_, Message::Gossip(gossip)) => {
                    updates.extend(gossip.log.iter().map(|record| &record.update));
                }
                _ => {}
            }
        }

        Self::from_updates(replica, updates, ids)
    }

    /// Creates a translator for a step with consensus. It also needs the step's outcome, because the leader
    /// can decide on an operation that occurred nowhere before.
    pub fn from_ordered_step(
        before: &ReplicaState<S>,
        input: Option<&Input<S>>,
        after: &ReplicaState<S>,
        journal: &[node::Change<S>],
    ) -> Self {
        let mut proposals = [proposals(before), proposals(after)].concat();
        proposals.extend(journal.iter().filter_map(|change| match change {
            node::Change::Accept { proposal } => Some(proposal),
            _ => None,
        }));

        let mut updates: Vec<&Update<S>> = Vec::new();
        let mut ids: Vec<_> = before.causal.waiting.keys().copied().collect();
        match input {
            Some(Input::Message(_, Message::Update(update))) => updates.push(update),
            Some(Input::Message(_, Message::Query { id, .. })) => ids.push(*id),
            Some(Input::Message(_, Message::Gossip(gossip))) => {
                updates.extend(gossip.log.iter().map(|record| &record.update));
            }
            Some(Input::Message(_, Message::Consensus(message))) => match message {
                ConsensusMessage::Forward(update) => updates.push(update),
                ConsensusMessage::Joined { accepted, .. } => proposals.extend(accepted),
                ConsensusMessage::Propose(proposal) => proposals.push(proposal),
                ConsensusMessage::NewView { .. }
                | ConsensusMessage::Accepted { .. }
                | ConsensusMessage::Chosen { .. }
                | ConsensusMessage::RaiseBarrier { .. }
                | ConsensusMessage::BarrierRaised { .. }
                | ConsensusMessage::Command(_) => {}
            },
            _ => {}
        }

        updates.extend(before.consensus.requests.values().map(|request| &request.update));
        let records = proposals.into_iter().flat_map(|proposal| &proposal.records);
        updates.extend(records.map(|record| &record.update));
        Self::from_updates(&before.durable, updates, ids)
    }

    /// Creates a translator for the identifiers and operations in a checkpoint and its journal.
    pub fn from_journal(replica: &node::DurableState<S>, journal: &[node::Change<S>]) -> Self {
        let records = journal.iter().flat_map(|change| match change {
            node::Change::Log { records, .. } => &records[..],
            _ => &[],
        });
        Self::from_updates(replica, records.map(|record| &record.update).collect(), Vec::new())
    }

    fn from_updates(
        replica: &node::DurableState<S>,
        updates: Vec<&Update<S>>,
        mut ids: Vec<RequestId>,
    ) -> Self {
        let mut serials: BTreeMap<ClientId, BTreeSet<Serial>> = BTreeMap::new();
        let mut ops = BTreeSet::new();
        let mut times_ms = BTreeMap::new();
        let mut add_serial = |client, serial| {
            let zero = || BTreeSet::from([Serial::default()]);
            serials.entry(client).or_insert_with(zero).insert(serial);
        };

        let log: Vec<_> = replica.log().collect();
        ids.extend(replica.executed().map(|(id, _)| id));
        for (client, watermark) in replica.watermarks() {
            add_serial(client, watermark);
        }
        for update in updates.into_iter().chain(log.iter().map(|record| &record.update)) {
            add_serial(update.id.client, update.id.serial);
            add_serial(update.id.client, update.acknowledged);
            ops.insert(&update.op);
            times_ms.insert(update.id, update.time_ms);
        }
        for id in ids {
            add_serial(id.client, id.serial);
        }

        let ranked =
            |(client, serials): (_, BTreeSet<_>)| (client, serials.into_iter().collect::<Vec<_>>());
        Self {
            serials: serials.into_iter().map(ranked).collect(),
            ops: ops.into_iter().cloned().collect(),
            times_ms,
        }
    }

    fn client(&self, client: ClientId) -> u64 {
        let index = self.serials.binary_search_by_key(&client, |(known, _)| *known);
        index.map_or(UNKNOWN, |index| index as u64)
    }

    fn serial(&self, client: ClientId, serial: Serial) -> u64 {
        let Ok(row) = self.serials.binary_search_by_key(&client, |(known, _)| *known) else {
            return UNKNOWN;
        };
        self.serials[row].1.binary_search(&serial).map_or(UNKNOWN, |index| index as u64)
    }

    pub fn id(&self, id: RequestId) -> Id {
        (self.client(id.client), self.serial(id.client, id.serial))
    }

    /// Translates an identifier back to Rust.
    pub fn request_id(&self, (client, serial): Id) -> Option<RequestId> {
        let (client, serials) = self.serials.get(usize::try_from(client).ok()?)?;
        let serial = *serials.get(usize::try_from(serial).ok()?)?;
        Some(RequestId { client: *client, serial })
    }

    /// Returns the operation with this number.
    pub fn op(&self, number: u64) -> Option<&S::Op> {
        self.ops.get(usize::try_from(number).ok()?)
    }

    pub fn request(&self, update: &Update<S>) -> Request {
        let Update { id, acknowledged, prev, op, .. } = update;
        Request {
            id: self.id(*id),
            acknowledged: self.serial(id.client, *acknowledged),
            prev: ts(prev),
            op: self.op_number(op),
        }
    }

    pub fn op_number(&self, op: &S::Op) -> u64 {
        self.ops.binary_search(op).map_or(UNKNOWN, |index| index as u64)
    }

    fn record(&self, record: &Arc<LogRecord<S>>) -> Record {
        let Request { id, acknowledged, prev, op, .. } = self.request(&record.update);
        // In Coq, the origin of ordered updates is the timestamp entry after those of the replicas.
        let origin = match record.origin {
            ReplicaId::SEQUENCER => record.ts.len() as u64,
            ReplicaId(number) => number.into(),
        };
        Record { origin, ts: ts(&record.ts), id, acknowledged, prev, op }
    }

    pub fn records(&self, records: impl Iterator<Item: Borrow<Arc<LogRecord<S>>>>) -> Vec<Record> {
        records.map(|record| self.record(record.borrow())).collect()
    }

    /// Translates the durable replica and the timestamp table. The value stays empty, because the oracle
    /// compares it by its history.
    pub fn replica(&self, me: u64, from: &node::DurableState<S>, table: &[Timestamp]) -> Replica {
        let blocked: BTreeSet<_> = from.pending().map(|record| record.key()).collect();
        let executed = from.executed().map(|(id, stamp)| (self.id(id), ts(&stamp)));
        let watermarks = from.watermarks();

        Replica {
            me,
            replica_ts: ts(from.replica_ts()),
            value_ts: ts(from.value_ts()),
            waiting: self.records(from.pending()),
            ran: self.records(from.log().filter(|record| !blocked.contains(&record.key()))),
            executed: executed.collect(),
            value: Vec::new(),
            finished: watermarks
                .map(|(id, watermark)| (self.client(id), self.serial(id, watermark)))
                .collect(),
            discarded: ts(from.discarded()),
            table: table.iter().map(ts).collect(),
        }
    }

    /// Translates the state of a replica.
    pub fn manager(&self, me: u64, state: &ReplicaState<S>) -> Manager {
        let queries =
            state.causal.waiting.iter().map(|(id, query)| (self.id(*id), ts(&query.prev)));

        // The entry of ordered updates is one more replica in Coq, of which nothing is known.
        let mut replica = self.replica(me, &state.durable, &state.causal.timestamp_table);
        replica.table.push(Ts::new(Vec::new()));
        let mut owed = state.causal.pending_acks.clone();
        owed.push(false);

        Manager { replica, queries: queries.collect(), owed, unsent: state.causal.unsent.into() }
            .sorted()
    }

    pub fn gossip(&self, from: u64, to: u64, gossip: &chinwag_proto::Gossip<S>) -> Gossip {
        Gossip {
            from,
            to,
            log: self.records(gossip.log.iter()),
            ts: ts(&gossip.ts),
            complete: gossip.complete,
            asks: gossip.asks,
            table: gossip.table.iter().map(ts).collect(),
        }
    }

    pub fn change(&self, change: &node::Change<S>) -> Change {
        match change {
            node::Change::Log { replica_ts, records } => {
                Change::Log { replica_ts: ts(replica_ts), records: self.records(records.iter()) }
            }
            node::Change::Discard { upto } => Change::Discard { upto: ts(upto) },
            node::Change::PassGap { .. }
            | node::Change::Trim { .. }
            | node::Change::EnterEpoch { .. }
            | node::Change::Leave { .. } => unreachable!("{NO_RECONFIGURATION}"),
            node::Change::JoinView { .. }
            | node::Change::Accept { .. }
            | node::Change::RaiseBarrier { .. } => {
                unreachable!("the histories of this comparison have no ordered updates")
            }
        }
    }

    /// Translates a message that the replica sends. The value of an answer stays empty, because the oracle
    /// compares it by its history.
    pub fn sent(&self, me: u64, to: Destination, message: &Message<S>) -> Out {
        match (to, message) {
            (Destination::FrontEnd(to), Message::UpdateReply { id, ts: stamp, .. })
                if to == id.client =>
            {
                Out::Reply { id: self.id(*id), ts: ts(stamp) }
            }
            (Destination::FrontEnd(to), Message::QueryReply { id, ts: stamp, .. })
                if to == id.client =>
            {
                Out::Answer { id: self.id(*id), value: Vec::new(), ts: ts(stamp) }
            }
            (Destination::FrontEnd(to), Message::Refused { id, reason }) if to == id.client => {
                let id = self.id(*id);
                match reason {
                    Refusal::ReadOnly => Out::Refusal { id, reason: Reason::ReadOnly },
                    Refusal::MissingDependency => {
                        Out::Refusal { id, reason: Reason::MissingDependency }
                    }
                    Refusal::Overloaded => Out::Refusal { id, reason: Reason::Overloaded },
                    Refusal::DiskFull
                    | Refusal::NoQuorum
                    | Refusal::Outdated
                    | Refusal::Restored
                    | Refusal::Encoding
                    | Refusal::NotPermitted
                    | Refusal::UnknownSession
                    | Refusal::OtherVersion { .. }
                    | Refusal::Invalid
                    | Refusal::ServiceFailed
                    | Refusal::DecisionFailed
                    | Refusal::Damaged
                    | Refusal::DependencyFailed
                    | Refusal::OutsideWindow { .. }
                    | Refusal::KeyReused => Out::Other("a refusal of the driver's".into()),
                }
            }
            (Destination::Replica(to), Message::Gossip(gossip)) => {
                Out::Gossip(self.gossip(me, to.0.into(), gossip))
            }
            (Destination::Replica(to), Message::Pull { replica_ts }) => {
                Out::Pull { to: to.0.into(), replica_ts: ts(replica_ts) }
            }
            _ => Out::Other(format!("{message:?} to {to:?}")),
        }
    }

    /// Translates an event. Coq lists events among the sent messages.
    pub fn event(&self, event: &Event<S>) -> Out {
        match event {
            Event::StateLost { known, remembered } => {
                Out::Lost { known: *known, remembered: *remembered }
            }
            other => Out::Other(format!("{other:?}")),
        }
    }
}

/// Returns the proposals that a replica remembers.
fn proposals<S: Hashable>(state: &ReplicaState<S>) -> Vec<&Arc<Proposal<S>>> {
    let mut all: Vec<_> = state.durable.acceptor().accepted.iter().collect();
    all.extend(&state.consensus.deferred_proposal);
    match &state.consensus.phase {
        Phase::Follower => {}
        Phase::Candidate { joined } => all.extend(joined.values().flatten()),
        Phase::Leader { proposal, .. } => all.extend(proposal),
    }
    all
}

/// Translates the settings of a replica. The epoch is always 0, because the extracted functions have no
/// reconfiguration. The last absent index is the entry of ordered updates.
pub(crate) fn config(node: &ReplicaNode) -> Config {
    let membership = node.membership;
    let absent = membership.entries().filter(|index| !membership.is_member(*index));

    Config {
        partners: node.partners.iter().map(|peer| peer.0.into()).collect(),
        batch: node.batch.into(),
        pulls: node.pulls,
        relays: node.relays,
        pending_max: PENDING_UPDATES_MAX as u64,
        waiting_max: WAITING_QUERIES_MAX as u64,
        epoch: 0,
        absent: absent.map(|index| index.0).chain([membership.replicas]).map(u64::from).collect(),
        sequencer: None,
    }
}

pub(crate) fn ts(ts: &Timestamp) -> Ts {
    Ts::new(ts.entries().map(|(_, count)| count).collect())
}

/// Applies this history to a value of the real service. The first element of the history is the latest call.
pub(crate) fn replay<S: Hashable>(
    translator: &Translator<S>,
    membership: Membership,
    mut value: S,
    history: &[Record],
) -> Result<S, Error> {
    for call in history.iter().rev() {
        let unknown = || Error::Shape { expected: "a known update", found: format!("{call:?}") };
        let id = translator.request_id(call.id).ok_or_else(unknown)?;
        let op = translator.op(call.op).ok_or_else(unknown)?;
        let prev = timestamp(membership, &call.prev)?;
        let ts = timestamp(membership, &call.ts)?;
        let time_ms = *translator.times_ms.get(&id).ok_or_else(unknown)?;

        let update = AppliedUpdate { op, id, prev: &prev, ts: &ts, time_ms };
        match call.origin {
            APPLY => value.apply(update),
            _ => value.merge_duplicate(update),
        }
    }
    Ok(value)
}

/// Translates a timestamp back to Rust.
fn timestamp(membership: Membership, ts: &Ts) -> Result<Timestamp, Error> {
    let entries = ts.entries();
    let length = usize::from(membership.replicas);
    if entries.len() > length + 1 {
        let found = format!("{} entries", entries.len());
        return Err(Error::Shape { expected: "an entry for each replica", found });
    }

    let entry = |index: usize| entries.get(index).copied().unwrap_or(0);
    let counts: Timestamp = (0..length).map(entry).collect();
    Ok(counts.with(ReplicaId::SEQUENCER, entry(length)))
}
