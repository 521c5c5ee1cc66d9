//! An observer that sees all messages and states, and checks the properties of `docs/properties.md` after
//! each step.

use super::{Packet, Texts, Transcript, entries};
use chinwag_models::test_cluster::{Hook, TestReplica};
use chinwag_proto::{
    Change, Effects, Event, FrontEndState, Input, LogRecord, ManagerState, Membership, Message,
    RecordKey, Replica, ReplicaId, ReplicaManager, Request, RequestId, Sender, Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet, HashMap, VecDeque},
    convert::Infallible,
    sync::Arc,
};

type Record = Arc<LogRecord<Transcript>>;

#[derive(Clone)]
pub struct Ghost {
    membership: Membership,
    /// Every record that any replica ever made.
    records: BTreeMap<RecordKey, Record>,
    stamps: HashMap<Timestamp, RecordKey>,
    /// The records that each replica has received.
    received: Vec<BTreeSet<RecordKey>>,
    /// The durable state of each replica, computed from its journal.
    folded: Vec<Replica<Transcript>>,
    /// The identifiers that each replica has removed from its deduplication table.
    forgotten: Vec<BTreeSet<RequestId>>,
    texts: BTreeMap<RequestId, String>,
    /// The updates that each client has seen.
    seen: Vec<Texts>,
    /// The updates that each client sent in its session, whether it has seen their effect or not.
    session: Vec<Texts>,
    /// For each message that a client will send to another client: the updates that its receiver then has
    /// seen.
    words: Vec<VecDeque<Texts>>,
    /// The same for the messages that were sent, by the numbers of their packets.
    spoken: BTreeMap<usize, Texts>,
    /// The state of the replica that is taking a step.
    before: Option<ManagerState<Transcript>>,
    /// The updates that must be applied before an update, or be in the answer to a query.
    past: BTreeMap<RequestId, Texts>,
}

impl Hook<Transcript> for Ghost {
    type Failure = Infallible;

    // ---- clients ----

    fn client_started(&mut self, client: usize) {
        self.seen.resize(self.seen.len().max(client + 1), Texts::new());
        self.session.resize(self.seen.len(), Texts::new());
        self.seen[client].clear();
        self.session[client].clear();
        self.words.resize(self.seen.len(), VecDeque::new());
        self.words[client].clear();
    }

    fn before_request(&mut self, client: usize, id: RequestId, request: &Request<Transcript>) {
        let mut past = self.seen[client].clone();
        if !matches!(request, Request::Independent(_)) {
            past.extend(self.session[client].iter().cloned());
        }
        match request {
            Request::Update(text) | Request::Independent(text) => {
                assert!(!self.texts.values().any(|t| t == text), "{text} was used before");
                self.texts.insert(id, text.clone());
                self.session[client].insert(text.clone());
                self.past.insert(id, past);
            }
            Request::Query(()) => {
                self.past.insert(id, past);
            }
            Request::Tell { .. } => self.words[client].push_back(past),
        }
    }

    fn sent(&mut self, packet: &Packet) {
        if let (Sender::FrontEnd(from), Message::Tell { .. }) = (packet.from, &packet.message) {
            let seen = self.words[from.0 as usize].pop_front().expect("it was asked to");
            self.spoken.insert(packet.number, seen);
        }
    }

    fn arrives(&mut self, packet: &Packet) {
        if let (Sender::FrontEnd(to), Some(seen)) = (packet.to, self.spoken.get(&packet.number)) {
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
                    let lacks: Vec<_> = self.past[id].difference(&got).collect();
                    assert!(lacks.is_empty(), "the answer to {id:?} lacks {lacks:?}");
                    self.seen[client].extend(got);
                }
                Event::Told { .. } | Event::StateLost { .. } | Event::Panicked(_) => {}
            }
        }
    }

    // ---- replicas ----

    fn replica_started(&mut self, replica: &TestReplica<Transcript>) -> Result<(), Infallible> {
        let me = replica.node.id;
        assert_eq!(&self.folded[me.index()], replica.durable(), "{me:?} is not its journal");
        let peers = usize::from(self.membership.replicas) - 1;
        assert_eq!(replica.timers.len(), peers, "{me:?} needs a gossip timer for each peer");
        Ok(())
    }

    fn before_replica_step(
        &mut self,
        _: &ReplicaManager,
        state: &ManagerState<Transcript>,
        _: &Input<Transcript>,
    ) -> Result<(), Infallible> {
        self.before = Some(state.clone());
        Ok(())
    }

    fn after_replica_step(
        &mut self,
        node: &ReplicaManager,
        after: &ManagerState<Transcript>,
        fx: &Effects<Transcript>,
    ) -> Result<(), Infallible> {
        let before = &self.before.take().expect("the step has begun");
        let me = node.id;
        for change in &fx.journal {
            self.folded[me.index()].commit(node.rules(), change);
            match change {
                Change::Log { records, .. } => self.logged(me, records),
                Change::Discard { upto } => self.discarded(me, upto, &after.replica),
                Change::PassGap { .. }
                | Change::Trim { .. }
                | Change::Enter { .. }
                | Change::Leave { .. } => {
                    unreachable!("the members are fixed")
                }
                Change::Join { .. } | Change::Accept { .. } | Change::RaiseBarrier { .. } => {}
            }
        }
        assert_eq!(self.folded[me.index()], after.replica, "{me:?} changed beside its journal");
        self.moved_forward(me, before, after);
        self.ran_rightly(me, &before.replica, &after.replica);
        self.holds_together(me, after);
        for (_, message) in &fx.sends {
            self.said(me, &after.replica, message);
        }
        let ids = |state: &ManagerState<_>| state.replica.executed().map(|(id, _)| id).collect();
        let had: BTreeSet<RequestId> = ids(before);
        let has: BTreeSet<RequestId> = ids(after);
        self.forgotten[me.index()].extend(had.difference(&has));
        Ok(())
    }
}

impl Ghost {
    pub fn new(membership: Membership) -> Self {
        let n = usize::from(membership.replicas);
        Self {
            membership,
            records: BTreeMap::new(),
            stamps: HashMap::new(),
            received: vec![BTreeSet::new(); n],
            folded: vec![Replica::empty(membership.replicas.into()); n],
            forgotten: vec![BTreeSet::new(); n],
            texts: BTreeMap::new(),
            seen: Vec::new(),
            session: Vec::new(),
            words: Vec::new(),
            spoken: BTreeMap::new(),
            before: None,
            past: BTreeMap::new(),
        }
    }

    fn logged(&mut self, me: ReplicaId, records: &[Record]) {
        for record in records {
            let key = record.key();
            let id = record.update.id;
            let first = self.records.entry(key).or_insert_with(|| Arc::clone(record));
            assert_eq!(first, record, "two records are {key:?}");
            let same = *self.stamps.entry(record.ts.clone()).or_insert(key);
            assert_eq!(same, key, "two records have the timestamp {:?}", record.ts);
            assert!(record.update.prev < record.ts, "{record:?} is not after its past");
            let new = self.received[me.index()].insert(key);
            assert!(new, "{me:?} logs {key:?} again");
            let late = self.forgotten[me.index()].contains(&id);
            assert!(!late, "{me:?} logs {record:?}, which it had forgotten");
        }
    }

    fn discarded(&self, me: ReplicaId, upto: &Timestamp, replica: &Replica<Transcript>) {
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

    fn moved_forward(
        &self,
        me: ReplicaId,
        before: &ManagerState<Transcript>,
        after: &ManagerState<Transcript>,
    ) {
        let old = &before.replica;
        let new = &after.replica;
        assert!(new.replica_ts().covers(old.replica_ts()), "replica timestamp of {me:?}");
        assert!(new.value_ts().covers(old.value_ts()), "value timestamp of {me:?}");
        for peer in self.membership.members() {
            let known = &after.causal.timestamp_table[peer.index()];
            assert!(known.covers(&before.causal.timestamp_table[peer.index()]), "table of {me:?}");
            let really = self.folded[peer.index()].replica_ts();
            assert!(really.covers(known), "{me:?} takes {peer:?} to hold {known:?}");
            assert!(new.replica_ts().covers(known), "{me:?} has {known:?} in its table");
        }
        for (k, n) in new.replica_ts().entries() {
            let made = self.folded[k.index()].replica_ts().get(k);
            assert!(n <= made, "{me:?} holds {n} of {k:?}, which made {made}");
        }
    }

    fn ran_rightly(&self, me: ReplicaId, old: &Replica<Transcript>, new: &Replica<Transcript>) {
        let old = &old.value().0;
        let new = &new.value().0;
        assert!(new.starts_with(old), "{me:?} undid an update");
        let mut ran: Texts = old.iter().cloned().collect();
        for text in &new[old.len()..] {
            let id = self.texts.iter().find(|(_, t)| *t == text).expect("someone asked for it").0;
            let early: Vec<_> = self.past[id].difference(&ran).collect();
            assert!(early.is_empty(), "{me:?} runs {text} before {early:?}");
            assert!(ran.insert(text.clone()), "{me:?} runs {text} again");
        }
    }

    fn holds_together(&self, me: ReplicaId, state: &ManagerState<Transcript>) {
        let replica = &state.replica;
        let replica_ts = replica.replica_ts();
        let reflected = replica.value_ts();
        assert!(
            replica_ts.covers(reflected),
            "{me:?} reflects {reflected:?} and holds {replica_ts:?}"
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

        let mut ran = Timestamp::zero(replica_ts.len());
        let mut told = BTreeSet::new();
        for record in all().filter(|key| !waiting.contains(key)).map(|key| &self.records[key]) {
            ran.merge(&record.ts);
            told.insert((record.update.op.clone(), entries(&record.ts)));
        }
        assert_eq!(replica.value().1, told, "timestamps that the service at {me:?} knows");
        assert_eq!(*reflected, ran, "value timestamp of {me:?}");
        for record in self.records.values().filter(|r| reflected.covers(&r.ts)) {
            assert!(replica.value().0.contains(&record.update.op), "{me:?} lacks {record:?}");
        }
        for record in replica.pending() {
            assert!(!reflected.covers(&record.update.prev), "{me:?} lets {record:?} wait");
        }
        for (id, query) in &state.causal.waiting {
            assert!(!reflected.covers(&query.prev), "{me:?} lets {id:?} wait");
        }
    }

    fn said(&self, me: ReplicaId, replica: &Replica<Transcript>, message: &Message<Transcript>) {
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
            | Message::Sequencing(_)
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
