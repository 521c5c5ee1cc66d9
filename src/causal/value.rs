//! Holds the data of a service, and calls its methods so that a panic in them does not stop the replica (see
//! `service/panics.rs`).
//!
//! A record on which the service has panicked is a *failed* record. It stays blocked and is never skipped,
//! because replicas would diverge: if a sum overflows, for example, each replica may fail on a different one
//! of the concurrent additions.
//!
//! All guarantees rely on the invariant that every record that the value timestamp covers is applied. So a
//! replica also *holds back* any record that would make its value timestamp cover a failed one.

use crate::{
    causal::{LogRecord, RecordKey, Timestamp, Update, UpdateLog, pending::NEVER},
    service::{Admittance, AppliedUpdate, Interruption, Service, ServicePanic, Unanswered},
};
use serde::{Deserialize, Serialize};
use std::{
    fmt::Debug,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    sync::Arc,
};

/// The value of a replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Value<V> {
    /// The data. Snapshots rely on the name of this field, and on its being the first.
    pub data: V,
    /// The calls of the service that have panicked in this process, and are not retried.
    #[serde(skip)]
    pub(crate) failures: Vec<Interruption>,
}

impl<V> Value<V> {
    /// Returns the same value with other data.
    pub(crate) fn with_data<W>(&self, data: W) -> Value<W> {
        Value { data, failures: self.failures.clone() }
    }
}

impl<S: Service> Value<S> {
    /// Applies the operation of a record, unless the record is [void](LogRecord::is_void).
    ///
    /// # Panics
    ///
    /// With an [`Interruption`] as the payload, if the service panics.
    pub fn apply(&mut self, record: &LogRecord<S>) {
        self.call("apply", S::apply, record);
    }

    /// Tells the service about a duplicate record of an applied update. Panics as [`Value::apply`] does.
    pub fn merge_duplicate(&mut self, record: &LogRecord<S>) {
        self.call("merge_duplicate", S::merge_duplicate, record);
    }

    /// Passes a record to the service's `method`, unless the record is void. `name` identifies the method in
    /// the report of a panic.
    fn call(
        &mut self,
        name: &'static str,
        method: impl FnOnce(&mut S, AppliedUpdate<'_, S::Op>),
        record: &LogRecord<S>,
    ) {
        if record.is_void {
            return;
        }

        let Update { id, time_ms, ref op, ref prev, .. } = record.update;
        let update = AppliedUpdate { op, id, prev, ts: &record.ts, time_ms };
        if let Err(panic) = ServicePanic::catch(name, op, || method(&mut self.data, update)) {
            resume_unwind(Box::new(Interruption { record: Some((record.key(), id)), panic }));
        }
    }

    /// Answers a query. This changes nothing, so the value stays valid after an error.
    pub fn answer(&self, query: &S::Query) -> Result<S::Answer, Unanswered> {
        let checked_answer = || {
            let answer = self.data.answer(query);
            (S::STORE_HOOKS.check_answer)(&self.data, query, &answer).map(|()| answer)
        };

        let answer = || ServicePanic::catch("answer", query, checked_answer);
        // `ServicePanic::catch` lets a failed disk read (`ReadFailure`) unwind further, so catch it here.
        let read = catch_unwind(AssertUnwindSafe(answer)).map_err(|_| Unanswered::Unreadable)?;
        read.map_err(Unanswered::Panicked)?.map_err(Unanswered::Refused)
    }

    /// Calls the hook `has_seen_enough`. A panic or a failed read counts as `false`, which only costs the
    /// client a round trip.
    pub(crate) fn has_seen_enough(&self, op: &S::Op, prev: &Timestamp) -> bool {
        let hook = || (S::STORE_HOOKS.has_seen_enough)(&self.data, op, prev);
        let check = || ServicePanic::catch("has_seen_enough", op, hook);
        matches!(catch_unwind(AssertUnwindSafe(check)), Ok(Ok(true)))
    }

    /// Calls [`Service::reads_overdue`]. A panic or a failed read counts as `true`, which only sends the
    /// client to another replica.
    pub(crate) fn reads_overdue(&self, query: &S::Query, now_ms: u64) -> bool {
        let check = || {
            ServicePanic::catch("reads_overdue", query, || self.data.reads_overdue(query, now_ms))
        };
        !matches!(catch_unwind(AssertUnwindSafe(check)), Ok(Ok(false)))
    }

    /// Calls the hook `admits`.
    pub(crate) fn admits(
        &self,
        update: &Update<S>,
        applied: &Timestamp,
    ) -> Result<Admittance, Unanswered> {
        let Update { op, prev, .. } = update;
        let hook = || (S::STORE_HOOKS.admits)(&self.data, op, prev, applied);
        let ask = || ServicePanic::catch("admits", op, hook);
        let read = catch_unwind(AssertUnwindSafe(ask)).map_err(|_| Unanswered::Unreadable)?;
        read.map_err(Unanswered::Panicked)
    }

    /// Tells the service of the updates that every member has, and that are applied here. Panics as
    /// [`Value::apply`] does.
    pub fn settle(&mut self, settled: &Timestamp) {
        self.call_cleanup("settled", settled, |data| data.settled(settled));
    }

    /// Calls [`Service::collect_garbage`]. Panics as [`Value::apply`] does.
    pub fn collect_garbage(&mut self) -> bool {
        self.call_cleanup("collect_garbage", &(), S::collect_garbage)
    }

    /// Calls one of the service's cleanup methods, `settled` or `collect_garbage`. Does nothing once either
    /// of them has panicked.
    fn call_cleanup<T: Default>(
        &mut self,
        name: &str,
        input: &impl Debug,
        method: impl FnOnce(&mut S) -> T,
    ) -> T {
        if self.failed_settling().is_some() {
            return T::default();
        }

        ServicePanic::catch(name, input, || method(&mut self.data))
            .unwrap_or_else(|panic| resume_unwind(Box::new(Interruption { record: None, panic })))
    }

    /// Returns the record that a stable record must still wait for, if any. This is either an immediate
    /// update that must come first (see [`LogRecord::awaited_barrier`]), or a key that never arrives if a
    /// failed record holds this one back.
    pub fn postpones(
        &self,
        record: &LogRecord<S>,
        value_ts: &Timestamp,
        log: &UpdateLog<S>,
    ) -> Option<RecordKey> {
        let barrier = record.awaited_barrier(value_ts);
        barrier.or_else(|| self.holds_back(&record.ts, value_ts, log).then_some(NEVER))
    }

    /// Returns whether a failed record forbids merging `ts` into the value timestamp. There are two cases.
    ///
    /// First, the result could cover the failed record, and queries would then assume that it was applied.
    ///
    /// Second, the result could unblock an update whose dependency was lost with a member. The failed record
    /// may be a duplicate of that dependency, and would then have to be applied first.
    pub(crate) fn holds_back(
        &self,
        ts: &Timestamp,
        value_ts: &Timestamp,
        log: &UpdateLog<S>,
    ) -> bool {
        self.failed_records(log).any(|(failed, _)| {
            let mut after = value_ts.clone();
            after.merge(ts);
            after.covers(&failed.ts) || log.awaits_lost_between(value_ts, &after)
        })
    }

    /// Returns the records in the log on which the service has panicked.
    pub(crate) fn failed_records(
        &self,
        log: &UpdateLog<S>,
    ) -> impl Iterator<Item = (Arc<LogRecord<S>>, &ServicePanic)> {
        self.failures.iter().filter_map(|failure| {
            let (key, id) = failure.record?;
            // The step that panicked never reached the journal, so another update may have this key by now.
            let record = log.get(key).filter(|record| record.update.id == id)?;
            Some((record, &failure.panic))
        })
    }

    /// Returns the panic after which [`Service::settled`] and [`Service::collect_garbage`] are no longer
    /// called. This is safe, because they change no answer.
    pub(crate) fn failed_settling(&self) -> Option<&ServicePanic> {
        let failure = self.failures.iter().find(|failure| failure.record.is_none())?;
        Some(&failure.panic)
    }
}
