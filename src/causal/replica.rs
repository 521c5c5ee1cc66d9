//! The data of a replica manager, and how stable updates are applied to it. `garbage_collection.rs` shortens
//! the log.
//!
//! An update is *stable* once the value reflects everything that its client had seen (`prev <= value_ts`).
//! Until it is applied, its record is *blocked* in the log.

use crate::{
    causal::{
        ExecutedOperations, LogRecord, ProcessedRecord, RecordKey, RequestId, Timestamp, UpdateLog,
        Value,
    },
    service::{Hashable, Service},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, sync::Arc};

/// The state of a replica manager that survives a crash. Only [`Replica::append`] and [`Replica::discard`]
/// change it in a step, so a journal of these calls can rebuild it.
///
/// `V` is the type of the value. It differs from `S` only while a snapshot is written or read, because the
/// value is encoded separately.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable, V)]
#[serde(bound = "V: crate::service::Datum")]
pub struct Replica<S: Service, V = S> {
    /// The value: the data of the service. It must be the first field, because snapshots rely on that.
    pub value: Value<V>,
    /// The value timestamp: the updates that the value reflects.
    pub value_ts: Timestamp,
    /// The update log. A record stays until it is applied here, and every replica manager has it.
    pub log: UpdateLog<S>,
    /// The replica timestamp: the updates that have entered the log, applied or not. It counts the records
    /// of each origin without a gap, and `value_ts <= replica_ts`.
    pub replica_ts: Timestamp,
    /// The executed operation table: the identifiers of the applied updates.
    pub executed: ExecutedOperations<S>,
    /// The records that every replica manager is known to have received.
    pub everywhere: Timestamp,
}

impl<S: Service> Replica<S> {
    /// Creates the initial state for this number of replica managers.
    pub fn empty(entries: usize) -> Self {
        Self {
            value: Value::default(),
            value_ts: Timestamp::zero(entries),
            log: UpdateLog::new(entries),
            replica_ts: Timestamp::zero(entries),
            executed: ExecutedOperations::default(),
            everywhere: Timestamp::zero(entries),
        }
    }

    /// Returns whether an update is new: its identifier is neither in the executed operation table nor in the
    /// log. Applied updates are in the table, so it is enough to search the log's blocked records.
    ///
    /// Differs from the textbook: a *finished* request is not new either. A request is finished once a later
    /// update of its client has declared that it will never be retried. Garbage collection removes only the
    /// identifiers of finished requests.
    pub fn is_new(&self, id: RequestId) -> bool {
        !self.executed.contains(id) && !self.log.has_blocked(id) && !self.executed.is_finished(id)
    }

    /// Returns the merged timestamps of all records of an update, unless garbage collection has removed it.
    pub fn timestamp_of(&self, id: RequestId) -> Option<Timestamp> {
        let blocked = self.log.blocked_of(id).map(|record| record.ts.clone());
        let executed = self.executed.timestamp_of(id).map(|ts| ts.widened(self.replica_ts.len()));
        blocked.chain(executed).reduce(|mut ts, other| {
            ts.merge(&other);
            ts
        })
    }

    /// Adds records to the log, and applies all updates that are stable afterwards. `replica_ts` counts the
    /// new records. The applied ones are added to `processed`.
    pub fn append(
        &mut self,
        replica_ts: &Timestamp,
        records: &[Arc<LogRecord<S>>],
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        for record in records {
            self.log.insert(Arc::clone(record));
            self.executed.note_acknowledgement(&record.update);
        }
        self.replica_ts.merge(replica_ts);

        self.apply_stable(records.iter().map(|record| record.key()).collect(), processed);
    }

    /// Coordination: applies the stable updates among `candidates` in causal order, and then those that
    /// become stable through them. The others stay blocked in the log.
    ///
    /// An update is *stable* if the value reflects everything that its client had seen. A value timestamp can
    /// cover a blocked record for a moment, when its last dependency has just been applied. But this function
    /// returns only when no stable record is left, so no query and no new update sees such a state.
    pub fn apply_stable(
        &mut self,
        mut candidates: Vec<RecordKey>,
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        let mut stable = BTreeMap::new();
        loop {
            for key in candidates.drain(..) {
                let Some(record) = self.log.get(key) else { continue };
                if record.update.prev <= self.value_ts {
                    // One stable update can depend on another. The dependency then has the smaller `prev`, so
                    // sorting by the sum of the entries (`weight`) applies it first.
                    stable.insert((record.update.prev.weight(), key), record);
                } else {
                    self.log.block(&record, &self.value_ts);
                }
            }

            let Some((_, record)) = stable.pop_first() else { return };
            // In the textbook's protocol, a stable update never waits. Here it can still wait for a totally
            // ordered update, or behind a record on which the service has panicked.
            if let Some(awaited) = self.value.postpones(&record, &self.value_ts, &self.log) {
                self.log.block_until(&record, awaited);
                continue;
            }

            let before = self.value_ts.clone();
            processed.push(self.execute(record));
            candidates = self.log.wake(&before, &self.value_ts);
        }
    }

    /// Execution: applies the operation of a record to the value, unless it was applied before.
    ///
    /// An update that a front end has sent to two replica managers has two records with different timestamps.
    /// Only the executed operation table can tell whether it was applied, because the value timestamp can
    /// cover a record that is not applied yet
    /// (`docs/learn/corner-cases.md#c2-a-timestamp-cannot-replace-the-executed-operation-table`).
    pub fn execute(&mut self, record: Arc<LogRecord<S>>) -> ProcessedRecord<S> {
        // ANCHOR: execute
        let is_first = self.executed.insert(&record);
        if is_first {
            self.value.apply(&record);
        } else {
            // The operation does not run again, but the service may need the duplicate's timestamp.
            self.value.merge_duplicate(&record);
        }

        // Merge the timestamp of a duplicate record too, because a client may have received it, and its
        // queries would wait forever (`docs/learn/corner-cases.md#c10-one-update-two-records`).
        self.value_ts.merge(&record.ts);
        self.log.mark_applied(&record);
        ProcessedRecord { record, is_first }
        // ANCHOR_END: execute
    }
}
