//! An observer that sees all messages and states, and checks the properties of `docs/reference/properties.md`
//! after each step.
//!
//! It keeps *ghost state*: a global history that no replica has, such as every record ever made and
//! everything that each client has seen. An update is identified by its text, which is unique within a test.

use super::{Packet, Texts, Transcript, entries};
use chinwag_models::test_cluster::{Hook, TestReplica};
use chinwag_proto::{
    Effects, Event, Message, Sender,
    causal::{FrontEndState, LogRecord, RecordKey, ReplicaId, RequestId, Timestamp},
    membership::Membership,
    node::{Change, DurableState, Input, ReplicaNode, ReplicaState},
    service::Request,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    sync::Arc,
};

type Record = Arc<LogRecord<Transcript>>;

#[derive(Clone)]
pub struct InvariantChecker {
    membership: Membership,
    /// Every record that any replica ever made.
    records: BTreeMap<RecordKey, Record>,
    keys_by_ts: HashMap<Timestamp, RecordKey>,
    /// The records that each replica has received.
    received: Vec<BTreeSet<RecordKey>>,
    /// The durable state of each replica, computed from its journal.
    replayed: Vec<DurableState<Transcript>>,
    /// The identifiers that each replica has removed from its executed operation table.
    forgotten: Vec<BTreeSet<RequestId>>,
    texts: BTreeMap<RequestId, String>,
    /// The updates that each client has seen.
    seen: Vec<Texts>,
    /// The updates that each client sent in its session, whether it has seen their effect or not.
    session: Vec<Texts>,
    /// For each client, the updates that each of its queued `Tell` messages will reveal to the receiver.
    queued_tells: Vec<VecDeque<Texts>>,
    /// The updates that each sent `Tell` message reveals, by the number of its packet.
    sent_tells: BTreeMap<usize, Texts>,
    /// The state of the replica that is taking a step.
    before: Option<ReplicaState<Transcript>>,
    /// The updates that must be applied before an update, or be in the answer to a query.
    dependencies: BTreeMap<RequestId, Texts>,
}

impl Hook<Transcript> for InvariantChecker {
    type Failure = !;

    // ---- clients ----

    fn client_started(&mut self, client: usize) {
        self.seen.resize(self.seen.len().max(client + 1), Texts::new());
        self.session.resize(self.seen.len(), Texts::new());
        self.seen[client].clear();
        self.session[client].clear();
        self.queued_tells.resize(self.seen.len(), VecDeque::new());
        self.queued_tells[client].clear();
    }

    fn before_request(&mut self, client: usize, id: RequestId, request: &Request<Transcript>) {
        let mut dependencies = self.seen[client].clone();
        if !matches!(request, Request::Independent(_)) {
            dependencies.extend(self.session[client].iter().cloned());
        }

        match request {
            Request::Update(text) | Request::Independent(text) => {
                assert!(!self.texts.values().any(|t| t == text), "{text} was used before");
                self.texts.insert(id, text.clone());
                self.session[client].insert(text.clone());
                self.dependencies.insert(id, dependencies);
            }
            Request::Query(()) => {
                self.dependencies.insert(id, dependencies);
            }
            Request::Tell { .. } => self.queued_tells[client].push_back(dependencies),
        }
    }

    fn sent(&mut self, packet: &Packet) {
        if let (Sender::FrontEnd(from), Message::Tell { .. }) = (packet.from, &packet.message) {
            let seen =
                self.queued_tells[from.0 as usize].pop_front().expect("the message was queued");
            self.sent_tells.insert(packet.number, seen);
        }
    }

    fn arrives(&mut self, packet: &Packet) {
        if let (Sender::FrontEnd(to), Some(seen)) = (packet.to, self.sent_tells.get(&packet.number))
        {
            self.seen[to.0 as usize].extend(seen.iter().cloned());
        }
    }

    fn after_client_step(
        &mut self,
        client: usize,
        before: &Timestamp,
        after: &FrontEndState<Transcript>,
        fx: &Effects<Transcript>,
    ) {
        assert!(after.ts.covers(before), "the timestamp of client {client} shrank");

        for event in &fx.events {
            match event {
                Event::Acknowledged { id, ts, .. } => {
                    assert!(after.ts.covers(ts), "client {client} does not see its update");
                    let recorded = self.records.values().any(|record| record.update.id == *id);
                    assert!(recorded, "{id:?} got a timestamp and no record");
                    self.seen[client].insert(self.texts[id].clone());
                }
                Event::Answered { id, answer, ts } => {
                    assert!(after.ts.covers(ts), "client {client} does not see its answer");
                    let got: Texts = answer.iter().cloned().collect();
                    let lacks: Vec<_> = self.dependencies[id].difference(&got).collect();
                    assert!(lacks.is_empty(), "the answer to {id:?} lacks {lacks:?}");
                    self.seen[client].extend(got);
                }
                Event::Told { .. }
                | Event::StateLost { .. }
                | Event::Panicked(_)
                | Event::QueryRefused { .. } => {}
            }
        }
    }

    // ---- replicas ----

    fn replica_started(&mut self, replica: &TestReplica<Transcript>) -> Result<(), !> {
        let me = replica.node.id;
        assert_eq!(
            &self.replayed[me.index()],
            replica.durable(),
            "{me:?} differs from its journal"
        );
        let peers = usize::from(self.membership.replicas) - 1;
        assert_eq!(replica.timers.len(), peers, "{me:?} needs a gossip timer for each peer");
        Ok(())
    }

    fn before_replica_step(
        &mut self,
        _: &ReplicaNode,
        state: &ReplicaState<Transcript>,
        _: &Input<Transcript>,
    ) -> Result<(), !> {
        self.before = Some(state.clone());
        Ok(())
    }

    fn after_replica_step(
        &mut self,
        node: &ReplicaNode,
        after: &ReplicaState<Transcript>,
        fx: &Effects<Transcript>,
    ) -> Result<(), !> {
        let before = &self.before.take().expect("the step has begun");
        let me = node.id;

        for change in &fx.journal {
            self.replayed[me.index()].commit(node.rules(), change);
            match change {
                Change::Log { records, .. } => self.check_logged(me, records),
                Change::Discard { upto } => self.check_discarded(me, upto, &after.durable),
                Change::PassGap { .. }
                | Change::Trim { .. }
                | Change::EnterEpoch { .. }
                | Change::Leave { .. } => {
                    unreachable!("the members are fixed")
                }
                Change::JoinView { .. } | Change::Accept { .. } | Change::RaiseBarrier { .. } => {}
            }
        }
        assert_eq!(self.replayed[me.index()], after.durable, "{me:?} has an unjournaled change");

        self.check_timestamps(me, before, after);
        self.check_execution_order(me, &before.durable, &after.durable);
        self.check_state(me, after);
        for (_, message) in &fx.sends {
            self.check_message(me, &after.durable, message);
        }

        let ids = |state: &ReplicaState<_>| state.durable.executed().map(|(id, _)| id).collect();
        let had: BTreeSet<RequestId> = ids(before);
        let has: BTreeSet<RequestId> = ids(after);
        self.forgotten[me.index()].extend(had.difference(&has));
        Ok(())
    }
}

impl InvariantChecker {
    pub fn new(membership: Membership) -> Self {
        let n = usize::from(membership.replicas);
        Self {
            membership,
            records: BTreeMap::new(),
            keys_by_ts: HashMap::new(),
            received: vec![BTreeSet::new(); n],
            replayed: vec![DurableState::empty(membership.replicas.into()); n],
            forgotten: vec![BTreeSet::new(); n],
            texts: BTreeMap::new(),
            seen: Vec::new(),
            session: Vec::new(),
            queued_tells: Vec::new(),
            sent_tells: BTreeMap::new(),
            before: None,
            dependencies: BTreeMap::new(),
        }
    }

    /// Checks that new records have unique keys and timestamps, and that the replica logs each only once.
    fn check_logged(&mut self, me: ReplicaId, records: &[Record]) {
        for record in records {
            let key = record.key();
            let id = record.update.id;

            let first = self.records.entry(key).or_insert_with(|| Arc::clone(record));
            assert_eq!(first, record, "two records are {key:?}");
            let same = *self.keys_by_ts.entry(record.ts.clone()).or_insert(key);
            assert_eq!(same, key, "two records have the timestamp {:?}", record.ts);
            assert!(record.update.prev < record.ts, "{record:?} is not after its dependencies");

            let new = self.received[me.index()].insert(key);
            assert!(new, "{me:?} logs {key:?} again");
            let late = self.forgotten[me.index()].contains(&id);
            assert!(!late, "{me:?} logs {record:?}, which it had forgotten");
        }
    }

    /// Checks that every member has the discarded records, and that this replica has applied them.
    fn check_discarded(&self, me: ReplicaId, upto: &Timestamp, replica: &DurableState<Transcript>) {
        for key in self.received[me.index()].iter().filter(|k| k.seq <= upto.get(k.origin)) {
            for peer in self.membership.members() {
                let holds = self.received[peer.index()].contains(key);
                assert!(holds, "{me:?} discards {key:?}, which {peer:?} lacks");
            }

            if replica.pending().any(|record| record.key() == *key) {
                continue;
            }
            let record = &self.records[key];
            assert!(replica.value().0.contains(&record.update.op), "{record:?} never ran");
            assert!(replica.value_ts().covers(&record.ts), "{record:?} is not reflected");
        }
    }

    /// Checks that timestamps only grow, and never count records that do not exist or that a peer lacks.
    fn check_timestamps(
        &self,
        me: ReplicaId,
        before: &ReplicaState<Transcript>,
        after: &ReplicaState<Transcript>,
    ) {
        let old = &before.durable;
        let new = &after.durable;
        assert!(new.replica_ts().covers(old.replica_ts()), "replica timestamp of {me:?}");
        assert!(new.value_ts().covers(old.value_ts()), "value timestamp of {me:?}");

        for peer in self.membership.members() {
            let known = &after.causal.timestamp_table[peer.index()];
            assert!(known.covers(&before.causal.timestamp_table[peer.index()]), "table of {me:?}");
            let actual = self.replayed[peer.index()].replica_ts();
            assert!(actual.covers(known), "{me:?} wrongly believes that {peer:?} has {known:?}");
            assert!(new.replica_ts().covers(known), "{me:?} has {known:?} in its table");
        }

        for (k, n) in new.replica_ts().entries() {
            let made = self.replayed[k.index()].replica_ts().get(k);
            assert!(n <= made, "{me:?} holds {n} of {k:?}, which made {made}");
        }
    }

    /// Checks that each update is applied once, and after its dependencies.
    fn check_execution_order(
        &self,
        me: ReplicaId,
        old: &DurableState<Transcript>,
        new: &DurableState<Transcript>,
    ) {
        let old = &old.value().0;
        let new = &new.value().0;
        assert!(new.starts_with(old), "{me:?} undid an update");

        let mut applied: Texts = old.iter().cloned().collect();
        for text in &new[old.len()..] {
            let id = self.texts.iter().find(|(_, t)| *t == text).expect("someone asked for it").0;
            let missing: Vec<_> = self.dependencies[id].difference(&applied).collect();
            assert!(missing.is_empty(), "{me:?} runs {text} before {missing:?}");
            assert!(applied.insert(text.clone()), "{me:?} runs {text} again");
        }
    }

    /// Checks that the log, the value and their timestamps agree, and that nothing waits without a reason.
    fn check_state(&self, me: ReplicaId, state: &ReplicaState<Transcript>) {
        let replica = &state.durable;
        let replica_ts = replica.replica_ts();
        let value_ts = replica.value_ts();
        assert!(
            replica_ts.covers(value_ts),
            "{me:?} reflects {value_ts:?} and holds {replica_ts:?}"
        );

        let all = || self.received[me.index()].iter();
        for (origin, n) in replica_ts.entries() {
            let seqs: Vec<_> = all().filter(|k| k.origin == origin).map(|k| k.seq).collect();
            assert_eq!(seqs, (1..=n).collect::<Vec<_>>(), "{me:?} says {replica_ts:?}");
        }

        let logged: Vec<_> = replica.log().map(|record| record.key()).collect();
        let waiting: BTreeSet<_> = replica.pending().map(|record| record.key()).collect();
        let kept =
            |k: &&RecordKey| k.seq > replica.discarded().get(k.origin) || waiting.contains(k);
        assert_eq!(logged, all().filter(kept).copied().collect::<Vec<_>>(), "log of {me:?}");

        let mut applied = Timestamp::zero(replica_ts.len());
        let mut told = BTreeSet::new();
        for record in all().filter(|key| !waiting.contains(key)).map(|key| &self.records[key]) {
            applied.merge(&record.ts);
            told.insert((record.update.op.clone(), entries(&record.ts)));
        }
        assert_eq!(replica.value().1, told, "timestamps that the service at {me:?} knows");
        assert_eq!(*value_ts, applied, "value timestamp of {me:?}");
        for record in self.records.values().filter(|r| value_ts.covers(&r.ts)) {
            assert!(replica.value().0.contains(&record.update.op), "{me:?} lacks {record:?}");
        }

        for record in replica.pending() {
            assert!(!value_ts.covers(&record.update.prev), "{me:?} lets {record:?} wait");
        }
        for (id, query) in &state.causal.waiting {
            assert!(!value_ts.covers(&query.prev), "{me:?} lets {id:?} wait");
        }
    }

    /// Checks the timestamp of an outgoing message against the sender's state.
    fn check_message(
        &self,
        me: ReplicaId,
        replica: &DurableState<Transcript>,
        message: &Message<Transcript>,
    ) {
        match message {
            Message::UpdateReply { id, ts, .. } => {
                for key in &self.received[me.index()] {
                    let record = &self.records[key];
                    let covers = record.update.id != *id || ts.covers(&record.ts);
                    assert!(covers, "{me:?} answers {ts:?} to {id:?}, and holds {record:?}");
                }
            }
            Message::QueryReply { ts, .. } => {
                assert_eq!(ts, replica.value_ts(), "the stamp of an answer of {me:?}");
            }
            Message::Gossip(gossip) => {
                let fits = replica.replica_ts().covers(&gossip.ts);
                assert!(fits, "{me:?} claims {:?} in gossip", gossip.ts);
            }
            Message::Update(_)
            | Message::Query { .. }
            | Message::Refused { .. }
            | Message::Consensus(_)
            | Message::Pull { .. }
            | Message::Tell { .. } => {}
        }
    }

    // ---- observations ----

    pub fn records_of(&self, id: RequestId) -> Vec<Timestamp> {
        let records = self.records.values().filter(|record| record.update.id == id);
        records.map(|record| record.ts.clone()).collect()
    }

    /// Returns the texts of all updates that any replica has recorded.
    pub fn recorded(&self) -> Texts {
        self.records.values().map(|record| record.update.op.clone()).collect()
    }
}
