//! Keeps a record blocked after the service has panicked on it. `panics.rs` catches the panic.
//!
//! A failed record is never skipped, because the record that overflows a sum differs between replicas. All
//! guarantees rest on one invariant: the value timestamp covers no record that is not applied. So a replica
//! also holds back each record that would make its value timestamp cover a failed one.

use super::Replica;
use crate::{Interruption, LogRecord, Rules, Service, ServicePanic, Timestamp};
use std::sync::Arc;

impl<S: Service> Replica<S> {
    /// Continues a recovery from a checkpoint without repeating these interrupted calls of the service.
    ///
    /// Failures are not durable, so a corrected program passes none and applies the blocked records here.
    /// This must happen before any further change, because a later record can depend on them.
    pub fn resume(&mut self, rules: &Rules, failures: Vec<Interruption>) {
        self.failures = failures;
        let released = self.pending.release();
        self.execute(rules, released, &mut Vec::new());
    }

    /// Returns the interrupted calls of the service that this replica does not repeat.
    pub fn failures(&self) -> &[Interruption] {
        &self.failures
    }

    /// Returns the records in the log on which the service has panicked.
    pub fn failed_records(&self) -> impl Iterator<Item = (Arc<LogRecord<S>>, &ServicePanic)> {
        self.failures.iter().filter_map(|failure| {
            let (key, id) = failure.record?;
            // The interrupted step was lost, so another update can have got this number.
            let record = self.record(key).filter(|record| record.update.id == id)?;
            Some((record, &failure.panic))
        })
    }

    /// Returns whether a failed record keeps the value timestamp from ever covering `ts`.
    pub fn is_held_back(&self, rules: &Rules, ts: &Timestamp) -> bool {
        self.failed_records().any(|(failed, _)| rules.passes_failed(&self.value_ts, ts, &failed.ts))
    }

    /// Returns the panic after which this replica no longer calls [`Service::settled`]. This is safe,
    /// because that method changes no answer.
    pub fn failed_settling(&self) -> Option<&ServicePanic> {
        let failure = self.failures.iter().find(|failure| failure.record.is_none())?;
        Some(&failure.panic)
    }
}
