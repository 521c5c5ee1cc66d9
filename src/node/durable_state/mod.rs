//! The durable state of a replica: the state of the causal protocol, the cluster configuration
//! (`membership/configuration.rs`), and the promises that the replica has made in consensus
//! (`ordered/paxos/mod.rs`).
//!
//! The runtime writes each [`Change`] to the journal. Replaying the changes with [`DurableState::commit`]
//! restores the state.
//!
//! `conversion.rs` converts the state for snapshots and migrations, and `summary.rs` reduces it to the part
//! that a damaged replica keeps. `membership/state.rs` has the methods that concern the configuration.

mod conversion;
mod summary;

use crate::{
    Rules,
    causal::{
        self, ClientId, LogRecord, ProcessedRecord, RecordKey, ReplicaId, RequestId, Serial,
        Timestamp,
    },
    membership::{self, Configuration, ConfigurationCommand, Gap, Period},
    ordered::{AcceptorState, Proposal, View},
    rules::UpdateKnowledge,
    service::{Datum, Hashable, Interruption, Service, ServicePanic},
    storage::Tables,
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
    /// Garbage-collects the records that every member has. A record that is still blocked on missing
    /// dependencies stays until the first such change after it is applied.
    Discard {
        /// The last record of each origin that every replica has.
        upto: Timestamp,
    },
    /// The replica has joined a consensus view, and so promises to ignore proposals of earlier views.
    JoinView {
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
    /// The replica skips the sequence numbers of lost updates, having received all records before them.
    PassGap {
        /// The gap.
        gap: Gap,
    },
    /// The replica has entered the epoch of a chosen configuration.
    EnterEpoch {
        /// The configuration.
        configuration: Arc<Configuration>,
        /// Whether this replica is one of its members.
        is_member: bool,
    },
    /// The member has asked to leave, and has stopped accepting updates.
    Leave {
        /// Its request, with its replica timestamp.
        command: Arc<ConfigurationCommand>,
    },
    /// Removes records from the log even though a member may lack them. That member will need a snapshot.
    Trim {
        /// The last record to remove of each origin. The cut of the newest configuration covers it.
        upto: Timestamp,
    },
}

/// Everything that a replica keeps across a crash.
///
/// Handlers write each change of this state to the journal. `V` is the type of the value. It differs from `S`
/// only while a snapshot is written or read: see [`DurableState::with_value`].
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable, V)]
#[serde(bound = "V: Datum")]
pub struct DurableState<S: Service, V = S> {
    /// The state of the causal protocol. Snapshots rely on the name of this field, and on its being the
    /// first.
    pub causal: causal::Replica<S, V>,
    /// The cluster's identity and the digests of the records. Only the runtime uses them.
    pub history: membership::ClusterHistory,
    /// The configuration, and which of its members this replica is.
    pub(crate) membership_state: membership::MembershipState,
    /// The promises that this replica has made in consensus.
    pub(crate) acceptor: AcceptorState<S>,
}

impl<S: Service> DurableState<S> {
    /// Creates the initial state for a cluster with this number of replicas that accept updates.
    pub fn empty(entries: usize) -> Self {
        Self {
            causal: causal::Replica::empty(entries),
            history: membership::ClusterHistory::default(),
            membership_state: membership::MembershipState::default(),
            acceptor: AcceptorState::default(),
        }
    }

    /// Makes one change, and applies all updates that become stable.
    ///
    /// # Panics
    ///
    /// With an [`Interruption`] as the payload, if the service panics.
    pub fn commit(&mut self, rules: &Rules, change: &Change<S>) {
        self.commit_collecting(rules, change, &mut Vec::new());
    }

    /// Makes one change, as [`DurableState::commit`] does, and adds the processed records to `processed`.
    pub fn commit_collecting(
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
            Change::JoinView { view } => self.acceptor.view = *view,
            Change::RaiseBarrier { position } => self.acceptor.barrier = *position,
            Change::PassGap { gap } => self.pass_gap(rules, *gap, processed),
            Change::EnterEpoch { configuration, is_member } => {
                self.enter_epoch(rules, configuration, *is_member)
            }
            Change::Leave { command } => self.begin_leave(command),
            Change::Accept { proposal } => {
                self.acceptor.view = proposal.ballot.view;
                self.acceptor.accepted = Some(Arc::clone(proposal));
            }
        }
    }

    /// Returns what this replica knows about the update with this identifier.
    pub fn known(&self, id: RequestId) -> UpdateKnowledge {
        UpdateKnowledge {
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

    /// Returns `None` if no ordered update has this identifier, and `Some(None)` if the update is void.
    fn decision(&self, id: RequestId) -> Option<Option<S::Op>> {
        self.causal.executed.decision(id).or_else(|| {
            let record =
                self.causal.log.blocked_of(id).find(|r| r.origin == ReplicaId::SEQUENCER)?;
            Some((!record.is_void).then(|| record.update.op.clone()))
        })
    }

    /// Returns the promises that this replica has made in consensus.
    pub fn acceptor(&self) -> &AcceptorState<S> {
        &self.acceptor
    }

    /// Returns whether the value reflects all ordered updates in the log. After a gap, the timestamps
    /// alone cannot tell.
    pub(crate) fn has_applied_ordered(&self) -> bool {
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

    /// Returns the last sequence number of `origin` that this replica has reached. It is zero for the
    /// identifier of a read replica.
    pub fn count_of(&self, origin: ReplicaId) -> u64 {
        self.replica_ts().get(origin)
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

    /// Returns [`DurableState::discarded`] if a member may lack some of these records.
    pub fn trimmed(&self) -> Option<&Timestamp> {
        (!self.everywhere().covers(self.discarded())).then_some(self.discarded())
    }

    // ---- panics of the service ----

    /// Resumes applying records after a checkpoint was loaded, but skips the calls in `failures`, in which
    /// the service has panicked before.
    ///
    /// Failures are not durable. After a restart with a fixed service, the list is empty, and this call
    /// applies the records that had failed. Call it before any other change, because later records can depend
    /// on them.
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

    /// Returns whether the value timestamp can never cover `ts`, because the service has panicked on a
    /// record.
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

    /// Returns the records of `origin` after the sequence number `known`, in ascending order. It omits
    /// blocked records that [`DurableState::discarded`] already counts. The iterator is lazy.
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
    pub fn pending_from(&self, client: ClientId) -> impl Iterator<Item = RequestId> + '_ {
        self.causal.log.blocked_of_client(client)
    }

    // ---- the executed operation table ----

    /// Returns the executed operation table: applied updates, each with the merged timestamps of its applied
    /// records. They are in ascending order within each period.
    pub fn executed(&self) -> impl Iterator<Item = (RequestId, Timestamp)> {
        self.causal.executed.rows()
    }

    /// Returns the number of rows of [`DurableState::executed`].
    pub fn executed_count(&self) -> usize {
        self.causal.executed.count_since(0)
    }

    /// Returns whether the executed operation table has this update.
    pub fn has_executed(&self, id: RequestId) -> bool {
        self.causal.executed.contains(id)
    }

    /// Returns the updates of [`DurableState::executed`] in a range.
    pub fn executed_in(&self, ids: RangeInclusive<RequestId>) -> impl Iterator<Item = RequestId> {
        self.causal.executed.ids_in(ids)
    }

    /// Returns how many rows of the executed operation table belong to recent periods, and would be removed
    /// by starting new periods. Older rows must stay until an absent member returns.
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

    /// Registers the tables of the protocol, for checkpoints.
    pub fn own_tables(&mut self, tables: &mut Tables<'_>) {
        self.causal.executed.tables(tables);
        tables.add("digests", &mut self.history.earlier_digests);
        self.causal.log.tables(tables);
    }

    /// Registers the tables of the service, for checkpoints.
    pub fn value_tables(&mut self, tables: &mut Tables<'_>) {
        self.causal.value.data.tables(tables);
    }
}
