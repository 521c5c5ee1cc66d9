//! Computes the value that a replica would have at a common timestamp, so that replicas can compare their
//! values while updates continue. `crates/node/src/replica/audit` exchanges the timestamps and the digests.
//!
//! For example, rm0 captures its value at `[5,2]`, and rm1 at `[4,3]`. The target is `[5,3]`. When rm0 has
//! reached `[7,4]`, it applies to its captured value only the later records that the target covers.
//!
//! At the end of a step, a value timestamp covers exactly the *processed* records: those that were applied or
//! recognized as duplicates. So all replicas that have passed the target select the same records. A selected
//! record depends only on selected ones, because its timestamp covers its dependencies. The order in which a
//! replica has processed them is therefore a causal one, and the results are equal because concurrent updates
//! commute.

use crate::{
    Rules,
    causal::{LogRecord, ProcessedRecord, Timestamp},
    node::DurableState,
    service::{AppliedUpdate, Service},
};
use std::collections::BTreeSet;

/// A clone of the value of a replica, and the records that the replica has processed since.
///
/// A capture is valid only while its owner passes every step to [`Capture::append`]. Drop it when a snapshot
/// or a recovery replaces the replica's state.
#[derive(Clone, Debug)]
pub struct Capture<S: Service> {
    value: S,
    value_ts: Timestamp,
    /// The records processed since the value was cloned, in the order of processing.
    later: Vec<ProcessedRecord<S>>,
    later_bytes: usize,
}

/// Whether a [`Capture`] can give the value at a target timestamp.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetStatus {
    /// The replica has processed all records up to the target.
    Reached,
    /// The replica has not applied all updates up to the target yet.
    NotYet,
    /// The captured value is beyond the target, or the target counts lost updates.
    Never,
}

impl<S: Service> Capture<S> {
    /// Clones the value of a replica between two steps.
    pub fn new(replica: &DurableState<S>) -> Self {
        Self {
            value: replica.value().clone(),
            value_ts: replica.value_ts().clone(),
            later: Vec::new(),
            later_bytes: 0,
        }
    }

    /// Adds the records that a step has processed.
    pub fn append(&mut self, step: &[ProcessedRecord<S>]) {
        for processed in step {
            self.later_bytes += size_of::<LogRecord<S>>() + processed.record.op_bytes();
            self.later.push(processed.clone());
        }
    }

    /// Returns an estimate of the memory for the appended records, in bytes.
    pub fn bytes(&self) -> usize {
        self.later_bytes
    }

    /// Returns whether [`Capture::value_at`] may be called, given the current state of the replica.
    pub fn target_status(
        &self,
        rules: &Rules,
        replica: &DurableState<S>,
        target: &Timestamp,
    ) -> TargetStatus {
        if !rules.may_compare(&self.value_ts, target, replica.has_lost(target)) {
            TargetStatus::Never
        } else if rules.has_reached(replica.value_ts(), replica.replica_ts(), target) {
            TargetStatus::Reached
        } else {
            TargetStatus::NotYet
        }
    }

    /// Returns the value at a target that is [reached](TargetStatus::Reached).
    ///
    /// # Panics
    ///
    /// If the service panics.
    pub fn value_at(self, rules: &Rules, target: &Timestamp) -> S {
        let Self { mut value, later, .. } = self;
        // The updates whose first record is beyond the target.
        let mut skipped = BTreeSet::new();

        for ProcessedRecord { record, is_first } in later {
            let id = record.update.id;
            if !rules.is_compared(target, record.key(), &record.ts) {
                if is_first {
                    skipped.insert(id);
                }
                continue;
            }

            let is_fresh = rules.is_fresh_in_capture(is_first, skipped.remove(&id));
            if record.is_void {
                continue;
            }

            let prev = &record.update.prev;
            let time_ms = record.update.time_ms;
            let update = AppliedUpdate { op: &record.update.op, id, prev, ts: &record.ts, time_ms };
            if is_fresh {
                value.apply(update);
            } else {
                value.merge_duplicate(update);
            }
        }
        value
    }
}
