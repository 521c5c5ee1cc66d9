//! The durable state of a replica: that of the causal protocol, with the group and the vote.
//!
//! The runtime writes each [`Change`] to the journal. Replaying the changes with [`Replica::commit`] restores
//! the state.

mod capture;
mod converting;
mod copying;
mod history;
mod membership_state;
mod summary;

pub use capture::{Capture, Reach};
pub use copying::CopyRefusal;
pub use history::ClusterSecret;

use crate::{
    ClientId, Datum, Gap, Group, GroupCommand, Hashable, Interruption, LogRecord, Period,
    ProcessedRecord, Proposal, RecordKey, ReplicaId, RequestId, Rules, Serial, Service,
    ServicePanic, Tables, Timestamp, View, Votes, causal, rules::Known,
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{ops::RangeInclusive, sync::Arc};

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
    /// The member has stopped recording updates, because it wants to leave, or hands them over.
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
/// Handlers change it only together with the journal.
/// `V` differs from `S` only while a snapshot is written or read: see `Replica::with_value`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable, V)]
#[serde(bound = "V: Datum")]
pub struct Replica<S: Service, V = S> {
    /// The state of the causal protocol. Snapshots rely on the name of this field, and on its being the
    /// first.
    pub causal: causal::Replica<S, V>,
    /// Evidence for the runtime, which no handler uses.
    pub history: history::ClusterHistory,
    /// The group, and the place of this replica in it.
    membership_state: membership_state::MembershipState,
    /// Promises in the vote on ordered updates.
    votes: Votes<S>,
}

impl<S: Service> Replica<S> {
    /// Creates the initial state for a cluster with this number of replicas that accept updates.
    pub fn empty(entries: usize) -> Self {
        Self {
            causal: causal::Replica::empty(entries),
            history: history::ClusterHistory::default(),
            membership_state: membership_state::MembershipState::default(),
            votes: Votes::default(),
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
                self.causal.append(replica_ts, records, processed);
                self.widen_to(self.replica_ts().len());
            }
            Change::Discard { upto } => self.causal.discard(upto),
            Change::Trim { upto } => self.causal.remove_records(upto),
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

    /// Returns the knowledge about an identifier.
    pub fn known(&self, id: RequestId) -> Known {
        Known {
            finished: self.causal.executed.is_finished(id),
            executed: self.has_executed(id),
            waiting: self.causal.log.has_blocked(id),
        }
    }

    /// Returns the merged timestamps of all received records of an update, if the update is known.
    pub fn timestamp_of(&self, id: RequestId) -> Option<Timestamp> {
        self.causal.timestamp_of(id)
    }

    // ---- ordered updates ----

    /// Returns the decided operation of an ordered update, if the update is known and not void.
    pub fn decided(&self, id: RequestId) -> Option<S::Op> {
        self.decision(id).flatten()
    }

    /// Returns whether an ordered update is known to have no effect: see [`LogRecord::is_void`].
    pub fn is_void(&self, id: RequestId) -> bool {
        matches!(self.decision(id), Some(None))
    }

    /// Returns whether an update is known, and has a position in the total order.
    pub(crate) fn is_ordered(&self, id: RequestId) -> bool {
        self.decision(id).is_some()
    }

    fn decision(&self, id: RequestId) -> Option<Option<S::Op>> {
        self.causal.executed.decision(id).or_else(|| {
            let record =
                self.causal.log.blocked_of(id).find(|r| r.origin == ReplicaId::SEQUENCER)?;
            Some((!record.is_void).then(|| record.update.op.clone()))
        })
    }

    /// Returns the promises in the vote on ordered updates.
    pub fn votes(&self) -> &Votes<S> {
        &self.votes
    }

    /// Returns whether the value reflects all ordered updates in the log. After a gap, the timestamps
    /// alone cannot tell.
    pub(super) fn has_applied_ordered(&self) -> bool {
        self.value_ts().ordered() == self.replica_ts().ordered()
            && !self.causal.log.has_blocked_ordered()
    }

    // ---- the value and the timestamps ----

    /// Returns the data.
    pub fn value(&self) -> &S {
        &self.causal.value.data
    }

    /// Returns the timestamp of the applied records.
    pub fn value_ts(&self) -> &Timestamp {
        &self.causal.value_ts
    }

    /// Returns the timestamp of the received records.
    pub fn replica_ts(&self) -> &Timestamp {
        &self.causal.replica_ts
    }

    /// Returns the number of updates that this replica has recorded itself. It is zero for a reader.
    pub fn count_of(&self, me: ReplicaId) -> u64 {
        self.replica_ts().get(me)
    }

    /// Returns the timestamp of the records that have left the log, unless they are blocked.
    pub fn discarded(&self) -> &Timestamp {
        self.causal.log.discarded()
    }

    /// Returns the timestamp of the discarded records that every member is known to have, so it is a lower
    /// bound for the replica timestamp of every member. The other discarded records were trimmed.
    pub fn everywhere(&self) -> &Timestamp {
        &self.causal.everywhere
    }

    /// Returns [`Replica::discarded`] if a member may lack some of these records.
    pub fn trimmed(&self) -> Option<&Timestamp> {
        (!self.everywhere().covers(self.discarded())).then_some(self.discarded())
    }

    // ---- panics of the service ----

    /// Continues a recovery from a checkpoint without repeating these interrupted calls of the service.
    ///
    /// Failures are not durable, so a corrected program passes none and applies the blocked records here.
    /// This must happen before any further change, because a later record can depend on them.
    pub fn resume(&mut self, failures: Vec<Interruption>) {
        self.causal.value.failures = failures;
        let released = self.causal.log.release();
        self.causal.apply_stable(released, &mut Vec::new());
        for gap in self.gaps().to_vec() {
            self.skip_in_value(gap.origin, gap.end, &mut Vec::new());
        }
    }

    /// Returns the interrupted calls of the service that this replica does not repeat.
    pub fn failures(&self) -> &[Interruption] {
        &self.causal.value.failures
    }

    /// Returns the records in the log on which the service has panicked.
    pub fn failed_records(&self) -> impl Iterator<Item = (Arc<LogRecord<S>>, &ServicePanic)> {
        self.causal.value.failed_records(&self.causal.log)
    }

    /// Returns whether a failed record keeps the value timestamp from ever covering `ts`.
    pub fn is_held_back(&self, ts: &Timestamp) -> bool {
        self.causal.value.holds_back(ts, self.value_ts(), &self.causal.log)
    }

    /// Returns the panic after which this replica no longer calls [`Service::settled`].
    pub fn failed_settling(&self) -> Option<&ServicePanic> {
        self.causal.value.failed_settling()
    }

    // ---- the log ----

    /// Returns the log in ascending order of its keys.
    pub fn log(&self) -> impl ExactSizeIterator<Item = Arc<LogRecord<S>>> {
        self.causal.log.records()
    }

    /// Returns the number of records in the log.
    pub fn log_len(&self) -> usize {
        self.causal.log.len()
    }

    /// Returns the size of the encoded operations in the log, in bytes.
    pub fn log_bytes(&self) -> usize {
        self.causal.log.bytes()
    }

    /// Returns one record of the log.
    pub fn record(&self, key: RecordKey) -> Option<Arc<LogRecord<S>>> {
        self.causal.log.get(key)
    }

    /// Returns the records of one origin after the number `known`, in ascending order, without the blocked
    /// ones that [`Replica::discarded`] counts. The cost depends on the number that the caller takes.
    pub fn records_after(
        &self,
        origin: ReplicaId,
        known: u64,
    ) -> impl Iterator<Item = Arc<LogRecord<S>>> {
        self.causal.log.between(origin, known, self.count_of(origin))
    }

    /// Returns the number of records that this replica has received and `known` does not count.
    pub fn count_beyond(&self, known: &Timestamp) -> u64 {
        self.causal.log.count_between(known, self.replica_ts())
    }

    /// Returns the records that are blocked on missing dependencies.
    pub fn pending(&self) -> impl Iterator<Item = Arc<LogRecord<S>>> {
        self.causal.log.blocked()
    }

    /// Returns the number of blocked records.
    pub fn pending_count(&self) -> usize {
        self.causal.log.blocked_count()
    }

    /// Returns the identifier of each blocked record of one client. An update with two records occurs twice.
    pub fn waiting_of(&self, client: ClientId) -> impl Iterator<Item = RequestId> + '_ {
        self.causal.log.blocked_of_client(client)
    }

    // ---- the deduplication table ----

    /// Returns the deduplication table: applied updates, each with the merged timestamps of its applied
    /// records. They are in ascending order within each period.
    pub fn executed(&self) -> impl Iterator<Item = (RequestId, Timestamp)> {
        self.causal.executed.rows()
    }

    /// Returns the number of rows of [`Replica::executed`].
    pub fn executed_count(&self) -> usize {
        self.causal.executed.count_since(0)
    }

    /// Returns whether the deduplication table has this update.
    pub fn has_executed(&self, id: RequestId) -> bool {
        self.causal.executed.contains(id)
    }

    /// Returns the updates of [`Replica::executed`] in a range.
    pub fn executed_in(&self, ids: RangeInclusive<RequestId>) -> impl Iterator<Item = RequestId> {
        self.causal.executed.ids_in(ids)
    }

    /// Returns the number of updates in the deduplication table that further periods would remove. The
    /// others belong to the windows of absent members.
    pub fn recently_executed_count(&self) -> usize {
        self.causal.executed.count_since(self.period().saturating_sub(1))
    }

    /// Returns the periods of which the replica keeps identifiers, in ascending order.
    pub fn kept_periods(&self) -> impl Iterator<Item = Period> {
        self.causal.executed.periods()
    }

    /// Returns the number below which all requests of a client are finished.
    pub fn finished(&self, client: ClientId) -> Serial {
        self.causal.executed.finished(client)
    }

    /// Returns, for each known client and period, the number below which all of its requests are finished.
    pub fn watermarks(&self) -> impl Iterator<Item = (ClientId, Serial)> {
        self.causal.executed.watermarks()
    }

    // ---- checkpoints ----

    /// Names the tables of the protocol, for checkpoints.
    pub fn own_tables(&mut self, tables: &mut Tables<'_>) {
        self.causal.executed.tables(tables);
        tables.add("digests", &mut self.history.earlier_digests);
        self.causal.log.tables(tables);
    }

    /// Names the tables of the service, for checkpoints.
    pub fn value_tables(&mut self, tables: &mut Tables<'_>) {
        self.causal.value.data.tables(tables);
    }
}
