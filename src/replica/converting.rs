//! States from elsewhere: of another replica, or of an earlier version of the service.

use super::Replica;
use crate::{LogRecord, MEMBERS_MAX, RecordKey, ReplicaId, Service, Update, Votes};
use std::{collections::BTreeSet, sync::Arc};

impl<S: Service, V> Replica<S, V> {
    /// Returns a copy with another value. With `()`, it holds the data that a snapshot has after the value.
    pub fn with_value<W>(&self, value: W) -> Replica<S, W> {
        Replica {
            value,
            value_ts: self.value_ts.clone(),
            replica_ts: self.replica_ts.clone(),
            log: self.log.clone(),
            log_bytes: self.log_bytes,
            pending: self.pending.clone(),
            applied_late: self.applied_late.clone(),
            deduplication: self.deduplication.clone(),
            discarded: self.discarded.clone(),
            everywhere: self.everywhere.clone(),
            restores: self.restores.clone(),
            retired: self.retired.clone(),
            history: self.history.clone(),
            membership_state: self.membership_state.clone(),
            votes: self.votes.clone(),
            failures: self.failures.clone(),
        }
    }
}

impl<S: Service> Replica<S> {
    /// Returns the same state with the types of a later version of the service.
    /// It forgets the panics of the earlier version.
    pub fn migrated<New: Service>(
        self,
        value: impl FnOnce(S) -> New,
        op: impl Fn(S::Op) -> New::Op + Copy + Send + Sync + 'static,
    ) -> Replica<New> {
        Replica { failures: Vec::new(), ..self.map(value, op) }
    }

    /// Returns the same state with the types of another service.
    pub fn map<New: Service>(
        self,
        value: impl FnOnce(S) -> New,
        op: impl Fn(S::Op) -> New::Op + Copy + Send + Sync + 'static,
    ) -> Replica<New> {
        let map = move |update: &Update<S>| op(update.op.clone());
        let accepted = self.votes.accepted.as_ref().map(|proposal| proposal.map(map));
        let log = self.log.map_values(move |old| Arc::new(old.with_op::<New>(map(&old.update))));
        Replica {
            value: value(self.value),
            value_ts: self.value_ts,
            replica_ts: self.replica_ts,
            log_bytes: log.values().map(|record| record.op_bytes()).sum(),
            log,
            pending: self.pending,
            applied_late: self.applied_late,
            deduplication: self.deduplication.migrated(op),
            discarded: self.discarded,
            everywhere: self.everywhere,
            restores: self.restores,
            retired: self.retired,
            history: self.history,
            membership_state: self.membership_state,
            votes: Votes { accepted, view: self.votes.view, barrier: self.votes.barrier },
            failures: self.failures,
        }
    }

    /// Checks a state that came from another replica. A state that passes breaks no assumption of the
    /// handlers.
    pub fn is_sound(&self) -> bool {
        let entries = usize::from(MEMBERS_MAX);
        let all = [&self.value_ts, &self.replica_ts, &self.discarded, &self.everywhere];
        let kept = self.restores.iter().map(|restore| &restore.kept);
        if !all.into_iter().chain(kept).all(|ts| ts.len() <= entries) {
            return false;
        }
        let is_passed = |key: &RecordKey| key.seq <= self.discarded.get(key.origin);
        let fits = |key: &RecordKey, r: &LogRecord<S>| {
            let prev = &r.update.prev;
            let origin = r.origin;
            (origin.index() < r.ts.len() || origin == ReplicaId::SEQUENCER)
                && prev.len() <= entries
                && r.ts.len() <= entries
                && r.key() == *key
                && prev.get(origin) < key.seq
                && r.is_stamped()
                && key.seq <= self.replica_ts.get(origin)
        };
        let mut unpassed = 0;
        let mut late = BTreeSet::new();
        for (key, record) in self.log.iter() {
            if !fits(&key, &record) {
                return false;
            }
            if !is_passed(&key) {
                unpassed += 1;
            } else if !self.pending.contains(*key) {
                late.insert(*key);
            }
        }
        let mut accepted = self.votes.accepted.iter().flat_map(|proposal| &proposal.records);
        accepted.all(|r| r.origin == ReplicaId::SEQUENCER && r.ts.len() <= entries)
            && self.membership_state.is_sound(&self.replica_ts)
            && self.replica_ts.covers(&self.value_ts)
            && self.replica_ts.covers(&self.discarded)
            && self.discarded.covers(&self.everywhere)
            && self.count_beyond(&self.discarded) == unpassed
            && late == self.applied_late
            && self.pending.is_sound(|key| self.record(key), &self.value_ts)
    }
}
