//! The durable state of a replica, and the only way to change it.
//!
//! The runtime writes each [`Change`] to the journal. Replaying the changes with [`Replica::commit`] restores
//! the state.

mod capture;
mod converting;
mod copying;
mod deduplication;
mod failures;
mod history;
mod membership_state;
mod restoring;
mod retired;

pub use capture::{Capture, Reach};
pub use copying::CopyRefusal;
pub use history::ClusterSecret;
pub use membership_state::GAPS_MAX;
pub use restoring::{RESTORES_MAX, Restore};

use super::{
    AppliedUpdate, ClientId, Datum, Gap, Group, GroupCommand, Interruption, LogRecord, Period,
    ProcessedRecord, Proposal, RecordKey, ReplicaId, RequestId, Rules, Serial, Service,
    ServicePanic, Table, Tables, Timestamp, View, Votes,
    pending::Pending,
    rules::{Forgetting, Known},
};
use crate::Hashable;
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    panic::resume_unwind,
    sync::Arc,
};

/// A change of the durable state, as the journal contains it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub enum Change<S: Service> {
    /// New records, from a client or from gossip, together with the new replica timestamp.
    Log {
        /// The replica timestamp afterwards.
        replica_ts: Timestamp,
        /// The records, in ascending order.
        records: Vec<Arc<LogRecord<S>>>,
    },
    /// Records that every replica has leave the log, unless they are blocked here. A blocked record leaves
    /// with the first such change after it is applied.
    Discard {
        /// The last record of each origin that every replica has.
        upto: Timestamp,
    },
    /// The replica has joined a view of the vote on ordered updates.
    Join {
        /// The view.
        view: View,
    },
    /// The replica has accepted a proposal of ordered updates.
    Accept {
        /// The proposal.
        proposal: Arc<Proposal<S>>,
    },
    /// The replica has raised its barrier, because an immediate update follows.
    RaiseBarrier {
        /// The position of the immediate update.
        position: u64,
    },
    /// The replica has all records of an origin before a gap, and continues after it.
    PassGap {
        /// The gap.
        gap: Gap,
    },
    /// The replica has entered the epoch of a chosen group record.
    Enter {
        /// The group record.
        group: Arc<Group>,
        /// Whether this replica is one of its members.
        is_member: bool,
    },
    /// The member has stopped recording updates, because it wants to leave.
    Leave {
        /// Its request, with its replica timestamp.
        command: Arc<GroupCommand>,
    },
    /// Records leave the log as with `Discard`, although a member may lack them. That member then needs a
    /// copy.
    Trim {
        /// The last record of each origin to leave. The cut of the newest group record covers it.
        upto: Timestamp,
    },
}

/// The data with its log and timestamps.
///
/// The fields are private, because [`Replica::commit`] is the only way to change them.
/// `V` differs from `S` only while a snapshot is written or read: see `Replica::with_value`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable, V)]
#[serde(bound = "V: Datum")]
pub struct Replica<S: Service, V = S> {
    /// The data. Snapshots rely on the name of this field, and on its being the first.
    value: V,
    /// The merged timestamps of all applied records. `replica_ts` covers it.
    value_ts: Timestamp,
    /// For each origin, the number of its records that have arrived, without gaps.
    replica_ts: Timestamp,
    /// Exactly the records with `discarded < seq <= replica_ts`, and those in `pending` or `applied_late`.
    ///
    /// A record from before a join has shorter timestamps here, so read it with [`Replica::record`].
    log: Table<RecordKey, Arc<LogRecord<S>>>,
    /// The size of the encoded operations in the log, in bytes.
    log_bytes: usize,
    /// The records in the log that are blocked, with their missing dependencies.
    pending: Pending,
    /// The records in the log that were applied after `discarded` had passed them.
    applied_late: BTreeSet<RecordKey>,
    /// The identifiers of the updates, by which the replica applies each of them once.
    deduplication: deduplication::Deduplication<S>,
    /// The records that have left the log, except for those in `pending` or `applied_late`.
    discarded: Timestamp,
    /// The discarded records that every member is known to have, so this is a lower bound for the replica
    /// timestamp of every member. The other discarded records were trimmed.
    everywhere: Timestamp,
    /// The backups from which the cluster was restored, oldest first.
    restores: Vec<Restore>,
    /// The entries of larger clusters from which this one was restored. Only the service sees them.
    retired: retired::RetiredEntries,
    /// Evidence for the runtime, which no handler uses.
    pub history: history::ClusterHistory,
    /// The group, and the place of this replica in it.
    membership_state: membership_state::MembershipState,
    /// Promises in the vote on ordered updates.
    votes: Votes<S>,
    /// The calls of the service that have panicked in this process, and are not repeated.
    #[serde(skip)]
    failures: Vec<Interruption>,
}

impl<S: Service> Replica<S> {
    /// Creates the initial state for a cluster with this number of replicas that accept updates.
    pub fn empty(entries: usize) -> Self {
        let zero = Timestamp::zero(entries);
        Self {
            value: S::default(),
            value_ts: zero.clone(),
            replica_ts: zero.clone(),
            log: Table::new(),
            log_bytes: 0,
            pending: Pending::default(),
            applied_late: BTreeSet::new(),
            deduplication: deduplication::Deduplication::default(),
            discarded: zero.clone(),
            everywhere: zero,
            restores: Vec::new(),
            retired: retired::RetiredEntries::default(),
            history: history::ClusterHistory::default(),
            membership_state: membership_state::MembershipState::default(),
            votes: Votes::default(),
            failures: Vec::new(),
        }
    }

    /// Makes one change, and applies all updates that become ready.
    ///
    /// # Panics
    ///
    /// With an [`Interruption`] as the payload, if the service panics.
    pub fn commit(&mut self, rules: &Rules, change: &Change<S>) {
        self.commit_noting(rules, change, &mut Vec::new());
    }

    /// Makes one change, as [`Replica::commit`] does, and adds the processed records to `processed`.
    pub fn commit_noting(
        &mut self,
        rules: &Rules,
        change: &Change<S>,
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        match change {
            Change::Log { replica_ts, records } => {
                let entries = self.replica_ts.len().max(replica_ts.len());
                self.replica_ts = replica_ts.clone();
                self.widen_to(entries);
                for record in records {
                    self.add(rules, record);
                }
                self.execute(rules, records.iter().map(|r| r.key()).collect(), processed);
            }
            Change::Discard { upto } => self.discard(rules, upto),
            Change::Trim { upto } => self.remove_records(rules, upto),
            Change::Join { view } => self.votes.view = *view,
            Change::RaiseBarrier { position } => self.votes.barrier = *position,
            Change::PassGap { gap } => self.pass_gap(rules, *gap, processed),
            Change::Enter { group, is_member } => self.enter(rules, group, *is_member),
            Change::Leave { command } => self.begin_leave(command),
            Change::Accept { proposal } => {
                self.votes.view = proposal.ballot.view;
                self.votes.accepted = Some(Arc::clone(proposal));
            }
        }
    }

    fn add(&mut self, rules: &Rules, record: &Arc<LogRecord<S>>) {
        let super::Update { id, period, acknowledged, .. } = record.update;
        let finished = self.deduplication.of(period).finished.or_default(id.client);
        *finished = (*finished).max(acknowledged);
        self.log_bytes += record.op_bytes();
        self.log.insert(record.key(), Arc::clone(record));
        self.pending.add(record.key());
        self.forget(rules, period, id, acknowledged, false);
    }

    /// Applies all updates whose dependencies are met, in causal order, until none is left.
    ///
    /// This is part of a single change, so no query sees an intermediate value. `candidates` are blocked
    /// records that are not in the index of missing dependencies yet.
    fn execute(
        &mut self,
        rules: &Rules,
        mut candidates: Vec<RecordKey>,
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        // Ascending rank respects causality. If another blocked record comes before this one, its
        // dependencies are smaller, so it is in the set as well and is applied first.
        let mut ready = BTreeMap::new();
        loop {
            for key in candidates.drain(..) {
                let Some(record) = self.record(key) else { continue };
                let prev = &record.update.prev;
                let behind_barrier = || record.awaited_barrier(&self.value_ts);
                let awaited = rules.awaits(prev, &self.value_ts, &self.replica_ts);
                match awaited.or_else(behind_barrier) {
                    Some(awaited) => self.pending.wait(key, record.update.id, awaited),
                    None => drop(ready.insert((rules.rank(prev, key), key), record)),
                }
            }
            let Some((_, record)) = ready.pop_first() else { return };
            if self.is_held_back(rules, &record.ts) {
                self.pending.hold(record.key(), record.update.id);
                continue;
            }
            let before = self.value_ts.clone();
            processed.push(self.run(rules, record));
            if rules.runs_to_fixpoint() {
                candidates = self.pending.wake(&before, &self.value_ts);
            }
        }
    }

    fn run(&mut self, rules: &Rules, record: Arc<LogRecord<S>>) -> ProcessedRecord<S> {
        let key = record.key();
        let super::Update { id, period, time_ms, op, prev, .. } = &record.update;
        let id = *id;
        let ts = &record.ts;
        self.pending.remove(key, id);
        // Only the tables of this period count, because all replicas have them now.
        let tables = self.deduplication.of(*period);
        let earlier = tables.executed.insert(id, ts.clone());
        let fresh = rules.is_fresh(earlier.is_some(), ts, &self.value_ts);
        let service_prev = self.retired.translate(prev);
        let service_ts = self.retired.translate(ts);
        let update =
            AppliedUpdate { op, id, prev: &service_prev, ts: &service_ts, time_ms: *time_ms };
        let value = &mut self.value;
        let called = if record.is_void {
            Ok(())
        } else if fresh {
            ServicePanic::catch("apply", op, || value.apply(update))
        } else {
            ServicePanic::catch("merge_duplicate", op, || value.merge_duplicate(update))
        };
        if let Err(panic) = called {
            resume_unwind(Box::new(Interruption { record: Some((key, id)), panic }));
        }
        if let Some(earlier) = earlier
            && let Some(merged) = tables.executed.get_mut(&id)
        {
            merged.merge(&earlier.widened(ts.len()));
        }
        if key.origin == ReplicaId::SEQUENCER {
            tables.decided.insert(id, (!record.is_void).then(|| op.clone()));
        }
        rules.reflect(&mut self.value_ts, ts, fresh, &self.replica_ts);
        if key.seq <= self.discarded.get(key.origin) {
            self.applied_late.insert(key);
        }
        ProcessedRecord { record, is_first: fresh }
    }

    fn discard(&mut self, rules: &Rules, upto: &Timestamp) {
        self.everywhere.merge(upto);
        self.remove_records(rules, upto);
    }

    fn remove_records(&mut self, rules: &Rules, upto: &Timestamp) {
        let late = std::mem::take(&mut self.applied_late);
        let mut removed: Vec<_> =
            late.iter().filter_map(|key| Some((*key, self.log.remove(key)?))).collect();
        for (origin, last) in upto.entries() {
            let first = RecordKey { origin, seq: self.discarded.get(origin) + 1 };
            let keys = first..=RecordKey { origin, seq: last };
            let leaves = |key: &RecordKey| rules.leaves_log(self.pending.contains(*key));
            removed.extend(self.log.extract_if(keys, None, leaves));
        }
        // One search for each client is enough, because a later acknowledgement includes the earlier ones.
        let mut latest = BTreeMap::<(Period, ClientId), (Serial, Serial)>::new();
        for (key, record) in removed {
            let super::Update { id, period, acknowledged, .. } = record.update;
            self.log_bytes = self.log_bytes.saturating_sub(record.op_bytes());
            self.pending.remove(key, id);
            if rules.is_common(key, &self.everywhere) {
                let highest = latest.entry((period, id.client)).or_default();
                *highest = (highest.0.max(id.serial), highest.1.max(acknowledged));
            }
        }
        for ((period, client), (serial, acknowledged)) in latest {
            self.forget(rules, period, RequestId { client, serial }, acknowledged, true);
        }
        self.discarded.merge(upto);
        self.settle(&rules.settled(&self.discarded, &self.value_ts));
    }

    fn settle(&mut self, everywhere: &Timestamp) {
        let everywhere = &*self.retired.translate(everywhere);
        if self.failed_settling().is_none()
            && let Err(panic) =
                ServicePanic::catch("settled", everywhere, || self.value.settled(everywhere))
        {
            resume_unwind(Box::new(Interruption { record: None, panic }));
        }
    }

    /// Removes identifiers from the deduplication table that no replica will ever record again.
    ///
    /// Every replica has a record with this acknowledgement, so every replica refuses the requests before it.
    /// Records that a replica made before it had that record have arrived here, because its gossip claimed
    /// them and left no gap (see `Rules::learn`). Therefore no further record of these identifiers can
    /// arrive. The proof is `egc_safe` in `proofs/coq`.
    ///
    /// Differs from the paper: Ladin et al. use clocks and a maximum message delay instead.
    fn forget(
        &mut self,
        rules: &Rules,
        period: Period,
        id: RequestId,
        acknowledged: Serial,
        everywhere: bool,
    ) {
        let forgets = |candidate, waiting| {
            let record = id.serial;
            rules.forgets(Forgetting { candidate, record, acknowledged, everywhere, waiting })
        };
        // The search below reads the disk. The first update of a session needs none.
        if !rules.collects_on_arrival(everywhere) || !forgets(Serial::default(), false) {
            return;
        }
        let Some(tables) = self.deduplication.existing(period) else { return };
        let first = RequestId { serial: Serial::default(), ..id };
        let last = RequestId { serial: id.serial.max(acknowledged), ..id };
        let end = RequestId { serial: Serial { incarnation: u128::MAX, number: u64::MAX }, ..id };
        let forgotten = tables.executed.extract_if(first..=last, Some(end), |candidate| {
            forgets(candidate.serial, self.pending.has(*candidate))
        });
        for (id, _) in forgotten {
            tables.decided.remove(&id);
        }
    }

    /// Drops the identifiers of the periods of which no further record can arrive.
    fn expire_periods(&mut self, rules: &Rules, group: &Group) {
        let periods = self.deduplication.periods();
        let expired: Vec<_> = periods.filter(|period| !group.is_live(rules, *period)).collect();
        if expired.is_empty() {
            return;
        }
        let mut blocked = Vec::new();
        if rules.keeps_blocked_identifiers() {
            blocked.extend(self.pending().map(|r| (r.update.period, r.update.id)));
        }
        for period in expired {
            let kept = blocked.iter().filter(|(of, _)| *of == period).map(|(_, id)| *id);
            self.deduplication.expire(period, kept);
        }
    }

    /// Returns the knowledge about an identifier.
    pub fn known(&self, id: RequestId) -> Known {
        Known {
            finished: self.finished(id.client) > id.serial,
            executed: self.has_executed(id),
            waiting: self.pending.has(id),
        }
    }

    /// Returns the merged timestamps of all received records of an update, if the update is known.
    pub fn timestamp_of(&self, id: RequestId) -> Option<Timestamp> {
        let waiting = self.pending.of(id).map(|key| self.blocked(key).ts.clone());
        let executed = self.deduplication.all().find_map(|tables| tables.executed.get(&id));
        let executed = executed.map(|ts| ts.widened(self.replica_ts.len()));
        waiting.chain(executed).reduce(|mut ts, other| {
            ts.merge(&other);
            ts
        })
    }

    /// Returns the decided operation of an ordered update, if the update is known and not void.
    pub fn decided(&self, id: RequestId) -> Option<S::Op> {
        self.decision(id).flatten()
    }

    /// Returns whether an ordered update is known to have no effect: see [`LogRecord::is_void`].
    pub fn is_void(&self, id: RequestId) -> bool {
        matches!(self.decision(id), Some(None))
    }

    fn decision(&self, id: RequestId) -> Option<Option<S::Op>> {
        if let Some(decided) = self.deduplication.all().find_map(|tables| tables.decided.get(&id)) {
            return Some(decided.into_owned());
        }
        let record =
            self.blocked(self.pending.of(id).find(|key| key.origin == ReplicaId::SEQUENCER)?);
        Some((!record.is_void).then(|| record.update.op.clone()))
    }

    /// Returns the promises in the vote on ordered updates.
    pub fn votes(&self) -> &Votes<S> {
        &self.votes
    }

    /// Returns whether the log has a record that was still blocked when every replica had it, and is applied
    /// now.
    pub(super) fn has_applied_late(&self) -> bool {
        !self.applied_late.is_empty()
    }

    /// Returns the records of one origin after the number `known`, in ascending order. It leaves out the
    /// blocked records that [`Replica::discarded`] counts, because a peer that lacks them needs a copy.
    ///
    /// The cost depends on the number of records that the caller takes, not on the length of the log.
    pub fn records_after(
        &self,
        origin: ReplicaId,
        known: u64,
    ) -> impl Iterator<Item = Arc<LogRecord<S>>> {
        let seq = known.max(self.discarded.get(origin));
        let first = RecordKey { origin, seq: seq.saturating_add(1) };
        let last = RecordKey { origin, seq: self.replica_ts.get(origin) };
        self.log.range(first..=last).map(|(_, record)| self.widen(record))
    }

    /// Returns the largest part of `upto` that one change may discard, because it reads each record. It has
    /// at most `records` further ones, and ends with the one that reaches `bytes`.
    pub(super) fn limit_discard(
        &self,
        upto: &Timestamp,
        mut records: u64,
        bytes: usize,
    ) -> Timestamp {
        let mut limited = upto.clone();
        let mut room = bytes;
        for (origin, last) in upto.entries() {
            let discarded = self.after_gaps(origin, self.discarded.get(origin));
            // The numbers in a gap have no records, so they must not use up the limit.
            let is_between =
                |gap: &&Gap| gap.origin == origin && discarded <= gap.last && gap.end <= last;
            let gaps = self.gaps().iter().filter(is_between);
            let skipped: u64 = gaps.clone().map(|gap| gap.end - gap.last).sum();
            let mut count = last.saturating_sub(discarded).saturating_sub(skipped).min(records);
            if self.log_bytes > bytes && count > 0 {
                let taken = self.records_after(origin, discarded).take(count as usize);
                count = taken.take_while(|record| record.takes_room(&mut room)).count() as u64;
            }
            records -= count;
            let mut end = discarded + count;
            for gap in gaps {
                if gap.last <= end {
                    end += gap.end - gap.last;
                }
            }
            limited.set(origin, last.min(self.after_gaps(origin, end)));
        }
        limited
    }

    /// Returns the data.
    pub fn value(&self) -> &S {
        &self.value
    }

    /// Returns the timestamp of the applied records.
    pub fn value_ts(&self) -> &Timestamp {
        &self.value_ts
    }

    /// Returns the timestamp of the received records.
    pub fn replica_ts(&self) -> &Timestamp {
        &self.replica_ts
    }

    /// Returns the timestamp of the records that have left the log, unless they are blocked.
    pub fn discarded(&self) -> &Timestamp {
        &self.discarded
    }

    /// Returns the timestamp of the discarded records that every member is known to have.
    pub fn everywhere(&self) -> &Timestamp {
        &self.everywhere
    }

    /// Returns [`Replica::discarded`] if a member may lack some of these records.
    pub fn trimmed(&self) -> Option<&Timestamp> {
        (!self.everywhere.covers(&self.discarded)).then_some(&self.discarded)
    }

    /// Returns the log in ascending order of its keys.
    pub fn log(&self) -> impl ExactSizeIterator<Item = Arc<LogRecord<S>>> {
        self.log.values().map(|record| self.widen(record))
    }

    /// Returns the number of records in the log.
    pub fn log_len(&self) -> usize {
        self.log.len()
    }

    /// Returns the size of the encoded operations in the log, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.log_bytes
    }

    /// Returns one record of the log.
    pub fn record(&self, key: RecordKey) -> Option<Arc<LogRecord<S>>> {
        self.log.get(&key).map(|record| self.widen(record))
    }

    fn blocked(&self, key: RecordKey) -> Arc<LogRecord<S>> {
        self.record(key).expect("a blocked record is in the log")
    }

    /// Gives the timestamps of a stored record the length that messages need.
    fn widen(&self, record: Cow<'_, Arc<LogRecord<S>>>) -> Arc<LogRecord<S>> {
        let entries = self.replica_ts.len();
        if record.ts.len() < entries {
            Arc::new(record.widened(entries))
        } else {
            record.into_owned()
        }
    }

    /// Returns the records that are blocked on missing dependencies.
    pub fn pending(&self) -> impl Iterator<Item = Arc<LogRecord<S>>> {
        self.pending.keys().map(|key| self.blocked(key))
    }

    /// Returns the first blocked record.
    pub(super) fn first_pending(&self) -> Option<RecordKey> {
        self.pending.keys().next()
    }

    /// Returns whether the value reflects all ordered updates in the log. After a recovery, the timestamps
    /// alone cannot tell.
    pub(super) fn has_applied_ordered(&self) -> bool {
        self.value_ts.ordered() == self.replica_ts.ordered() && !self.pending.has_ordered()
    }

    /// Returns the number of blocked records.
    pub fn pending_count(&self) -> usize {
        self.pending.len()
    }

    /// Returns the identifier of each blocked record of one client. An update with two records occurs twice.
    pub fn waiting_of(&self, client: ClientId) -> impl Iterator<Item = RequestId> + '_ {
        self.pending.of_front_end(client)
    }

    /// Returns the deduplication table: applied updates, each with the merged timestamps of its applied
    /// records. They are in ascending order within each period.
    pub fn executed(&self) -> impl Iterator<Item = (RequestId, Timestamp)> {
        let rows = self.deduplication.all().flat_map(|tables| tables.executed.iter());
        rows.map(|(id, ts)| (*id, ts.into_owned()))
    }

    /// Returns the number of rows of [`Replica::executed`].
    pub fn executed_count(&self) -> usize {
        self.deduplication.all().map(|tables| tables.executed.len()).sum()
    }

    /// Returns whether the deduplication table has this update.
    pub fn has_executed(&self, id: RequestId) -> bool {
        self.deduplication.all().any(|tables| tables.executed.contains_key(&id))
    }

    /// Returns the updates of [`Replica::executed`] in a range.
    pub fn executed_in(&self, ids: RangeInclusive<RequestId>) -> impl Iterator<Item = RequestId> {
        self.deduplication.executed_in(ids)
    }

    /// Returns the number of updates in the deduplication table that further periods would remove. The
    /// others belong to the windows of absent members.
    pub fn recently_executed_count(&self) -> usize {
        let first = self.period().saturating_sub(1);
        self.deduplication.since(first).map(|tables| tables.executed.len()).sum()
    }

    /// Returns the periods of which the replica keeps identifiers, in ascending order.
    pub fn kept_periods(&self) -> impl Iterator<Item = Period> {
        self.deduplication.periods()
    }

    /// Returns the number below which all requests of a client are finished.
    pub fn finished(&self, client: ClientId) -> Serial {
        let marks = self.deduplication.all().filter_map(|tables| tables.finished.get(&client));
        marks.map(|mark| *mark).max().unwrap_or_default()
    }

    /// Returns, for each known client and period, the number below which all of its requests are finished.
    pub fn watermarks(&self) -> impl Iterator<Item = (ClientId, Serial)> {
        let rows = self.deduplication.all().flat_map(|tables| tables.finished.iter());
        rows.map(|(client, mark)| (*client, *mark))
    }

    /// Names the tables of the protocol, for checkpoints.
    pub fn own_tables(&mut self, tables: &mut Tables<'_>) {
        self.deduplication.tables(tables);
        tables.add("digests", &mut self.history.earlier_digests);
        tables.add("log", &mut self.log);
    }

    /// Names the tables of the service, for checkpoints.
    pub fn value_tables(&mut self, tables: &mut Tables<'_>) {
        self.value.tables(tables);
    }

    /// Returns the number of updates that this replica has recorded itself. It is zero for a reader.
    pub fn count_of(&self, me: ReplicaId) -> u64 {
        self.replica_ts.get(me)
    }
}
