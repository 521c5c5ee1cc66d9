//! Seeded bugs in how a replica applies and discards records. A step with such a bug runs the real handler,
//! undoes its durable changes, and replays them with the mistake.
//!
//! The table `BUGS` in `mod.rs` describes each bug. A record is *stable* once its dependencies are applied,
//! and *blocked* until then. To *forget* an update is to remove its identifier from the executed operation
//! table.

use chinwag_proto::{
    Rules,
    causal::{LogRecord, ProcessedRecord, RecordKey, RequestId, Timestamp, Update},
    node::{Change, DurableState},
    service::Service,
};
use std::sync::Arc;

/// A seeded bug in applying or discarding records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the table `BUGS` describes each one")]
pub enum CommitBug {
    IgnoresDependencies,
    WaitsForLog,
    ComparesLexicographically,
    ScansOnce,
    PassesFailedRecord,
    AppliesInKeyOrder,
    AppliesNewestFirst,
    AppliesInIdOrder,
    AppliesDuplicates,
    DeduplicatesByContent,
    SkipsCoveredUpdates,
    HasNoTable,
    SkipsTimestampOfDuplicate,
    CountsLoggedUpdates,
    MergesReplicaTimestamp,
    KeepsValueTimestamp,
    DiscardsBlockedRecords,
    ForgetsWithRecord,
    ForgetsOnAcknowledgement,
    ForgetsUnacknowledged,
    ForgetsBlocked,
    ForgetsWithTrimmedRecord,
    ExpiresBlocked,
    IgnoresAcknowledgements,
    NeverForgets,
    SettlesApplied,
    NeverSettles,
}

impl CommitBug {
    /// Acts like [`DurableState::commit_collecting`], but with this bug.
    pub(super) fn commit<S: Service>(
        self,
        replica: &mut DurableState<S>,
        rules: &Rules,
        change: &Change<S>,
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        if let Change::Log { replica_ts, records } = change {
            return self.append(replica, replica_ts, records, processed);
        }

        let before = replica.clone();
        if let (Self::DiscardsBlockedRecords, Change::Discard { upto }) = (self, change) {
            for record in before.pending().filter(|r| r.key().seq <= upto.get(r.origin)) {
                replica.causal.log.mark_applied(&record);
            }
        }
        replica.commit_collecting(rules, change, processed);

        let removed: Vec<_> = before.log().filter(|r| replica.record(r.key()).is_none()).collect();
        let causal = &mut replica.causal;
        match (self, change) {
            (Self::ForgetsWithRecord | Self::ForgetsUnacknowledged, Change::Discard { .. })
            | (Self::ForgetsBlocked, Change::Discard { .. })
            | (Self::ForgetsWithTrimmedRecord, Change::Trim { .. }) => {
                self.forget(replica, &removed)
            }
            (Self::NeverForgets, Change::Discard { .. }) => {
                causal.executed = before.causal.executed
            }
            (Self::NeverSettles, Change::Discard { .. }) => causal.value = before.causal.value,
            (Self::SettlesApplied, Change::Discard { .. }) => causal.value.settle(&causal.value_ts),
            (Self::ExpiresBlocked, Change::EnterEpoch { configuration, .. }) => {
                for period in before
                    .kept_periods()
                    .filter(|period| !configuration.is_period_live(rules, *period))
                {
                    causal.executed.expire(period, std::iter::empty());
                }
            }
            _ => {}
        }
    }

    /// Appends records, and applies the stable ones. For simplicity, it rescans all blocked records each
    /// time.
    fn append<S: Service>(
        self,
        replica: &mut DurableState<S>,
        replica_ts: &Timestamp,
        records: &[Arc<LogRecord<S>>],
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        for record in records {
            replica.causal.log.insert(Arc::clone(record));
            if self != Self::IgnoresAcknowledgements {
                replica.causal.executed.note_acknowledgement(&record.update);
            }
        }
        replica.causal.replica_ts.merge(replica_ts);
        if self == Self::ForgetsOnAcknowledgement {
            self.forget(replica, records);
        }

        let first_value_ts = replica.value_ts().clone();
        loop {
            let stable = replica.pending().filter(|r| self.is_stable(r, replica, &first_value_ts));
            let Some(record) = stable.min_by_key(|r| (self.rank(r), r.key())) else { break };
            processed.push(self.execute(replica, record));
        }

        let causal = &mut replica.causal;
        let value_ts = if self == Self::ScansOnce { &first_value_ts } else { &causal.value_ts };
        for record in causal.log.blocked().collect::<Vec<_>>() {
            let postponed = || causal.value.postpones(&record, value_ts, &causal.log);
            if let Some(awaited) = record.update.prev.first_beyond(value_ts).or_else(postponed) {
                causal.log.block_until(&record, awaited);
            }
        }
    }

    fn is_stable<S: Service>(
        self,
        record: &LogRecord<S>,
        replica: &DurableState<S>,
        first_value_ts: &Timestamp,
    ) -> bool {
        let prev = &record.update.prev;
        let value_ts = replica.value_ts();
        let is_stable = match self {
            Self::IgnoresDependencies => true,
            Self::WaitsForLog => prev <= replica.replica_ts(),
            Self::ComparesLexicographically => prev.total_cmp(value_ts).is_le(),
            Self::ScansOnce => prev <= first_value_ts,
            _ => prev <= value_ts,
        };

        let is_postponed = if self == Self::PassesFailedRecord {
            replica.failed_records().any(|(failed, _)| failed.key() == record.key())
        } else {
            replica.causal.value.postpones(record, value_ts, &replica.causal.log).is_some()
        };
        is_stable && !is_postponed
    }

    /// Returns the sort key of a stable record. The record with the lowest key is applied first.
    fn rank<S: Service>(self, record: &LogRecord<S>) -> u128 {
        let RecordKey { seq, .. } = record.key();
        match self {
            Self::AppliesInKeyOrder => 0,
            Self::AppliesNewestFirst => (u64::MAX - seq).into(),
            Self::AppliesInIdOrder => {
                let RequestId { client, serial } = record.update.id;
                u128::from(client.0) << 64 | u128::from(serial.number)
            }
            _ => record.update.prev.weight(),
        }
    }

    /// Applies a stable record, or merges it as a duplicate, and advances the value timestamp.
    fn execute<S: Service>(
        self,
        replica: &mut DurableState<S>,
        record: Arc<LogRecord<S>>,
    ) -> ProcessedRecord<S> {
        let has_equal_operation = self == Self::DeduplicatesByContent
            && replica.log().any(|other| {
                other.update.op == record.update.op && replica.known(other.update.id).executed
            });

        let causal = &mut replica.causal;
        let before = causal.value_ts.clone();
        let is_new = causal.executed.insert(&record);
        let is_first = match self {
            Self::AppliesDuplicates => true,
            Self::SkipsCoveredUpdates => is_new && !before.covers(&record.ts),
            Self::HasNoTable => !before.covers(&record.ts),
            _ => is_new && !has_equal_operation,
        };

        if is_first {
            causal.value.apply(&record);
        } else {
            causal.value.merge_duplicate(&record);
        }

        match self {
            Self::KeepsValueTimestamp => {}
            Self::SkipsTimestampOfDuplicate if !is_first => {}
            Self::MergesReplicaTimestamp if is_first => causal.value_ts.merge(&causal.replica_ts),
            Self::CountsLoggedUpdates => {
                causal.value_ts.merge(&record.ts);
                causal.value_ts.merge(&causal.replica_ts);
            }
            _ => causal.value_ts.merge(&record.ts),
        }

        causal.log.mark_applied(&record);
        causal.log.wake(&before, &causal.value_ts);
        ProcessedRecord { record, is_first }
    }

    /// Removes the request identifiers that this bug wrongly considers acknowledged by `records`.
    fn forget<S: Service>(self, replica: &mut DurableState<S>, records: &[Arc<LogRecord<S>>]) {
        let mut updates: Vec<Update<S>> = records.iter().map(|r| r.update.clone()).collect();
        for update in &mut updates {
            if self == Self::ForgetsWithRecord {
                update.acknowledged = update.id.serial;
            }
            if matches!(self, Self::ForgetsWithRecord | Self::ForgetsUnacknowledged) {
                update.acknowledged.number += 1;
            }
        }

        let causal = &mut replica.causal;
        let ignores_blocked = matches!(self, Self::ForgetsWithRecord | Self::ForgetsBlocked);
        causal.executed.remove_if(&updates, |id, acknowledged| {
            id.serial < acknowledged && (ignores_blocked || !causal.log.has_blocked(id))
        });
    }
}
