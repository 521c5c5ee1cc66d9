//! Replicas of other clusters: larger ones, and those with an earlier version of the service.

use super::Replica;
use crate::protocol::{LogRecord, RecordKey, ReplicaId, Service, Timestamp, Update, Votes};
use std::{collections::BTreeSet, sync::Arc};

impl<S: Service, V> Replica<S, V> {
    /// Returns a copy with another value. With `()`, it holds the data that a snapshot has after the value.
    pub(crate) fn with_value<W>(&self, value: W) -> Replica<S, W> {
        Replica {
            value,
            value_ts: self.value_ts.clone(),
            replica_ts: self.replica_ts.clone(),
            log: self.log.clone(),
            log_bytes: self.log_bytes,
            pending: self.pending.clone(),
            applied_late: self.applied_late.clone(),
            executed: self.executed.clone(),
            finished: self.finished.clone(),
            discarded: self.discarded.clone(),
            restores: self.restores.clone(),
            retired: self.retired.clone(),
            lineage: self.lineage.clone(),
            votes: self.votes.clone(),
            decided: self.decided.clone(),
            failures: self.failures.clone(),
        }
    }
}

impl<S: Service> Replica<S> {
    /// Returns the state with longer timestamps. The new entries are zero, because the new replica has
    /// recorded nothing yet. The value stays as it is, because a missing entry counts as zero.
    pub fn widened(&self, entries: usize) -> Self {
        let mut wide = self.clone();
        let widen = |ts: &mut Timestamp| *ts = ts.widened(entries);
        let own = [&mut wide.value_ts, &mut wide.replica_ts, &mut wide.discarded];
        for ts in own {
            widen(ts);
        }
        for restore in &mut wide.restores {
            restore.widen(entries);
        }
        wide.votes.accepted = wide.votes.accepted.map(|proposal| proposal.widened(entries));
        wide
    }

    /// Adds the promises of other replicas in the vote on ordered updates to those of this one.
    ///
    /// A replacement replica does this with the promises of all members before it votes. The replaced one can
    /// have accepted a chosen proposal that a single other member has accepted.
    pub fn add_votes<'a>(&mut self, others: impl IntoIterator<Item = &'a Votes<S>>) {
        let ballot = |votes: &Votes<S>| votes.accepted.as_ref().map(|proposal| proposal.ballot);
        for other in others {
            self.votes.view = self.votes.view.max(other.view);
            self.votes.barrier = self.votes.barrier.max(other.barrier);
            if ballot(other) > ballot(&self.votes) {
                self.votes.accepted.clone_from(&other.accepted);
            }
        }
    }

    /// Drops the promises of the member whose copy this is.
    pub(in crate::protocol) fn forget_votes(&mut self) {
        self.votes = Votes::default();
    }

    /// Returns the same state with the types of a later version of the service.
    pub fn migrated<New: Service>(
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
            executed: self.executed,
            finished: self.finished,
            discarded: self.discarded,
            restores: self.restores,
            retired: self.retired,
            lineage: self.lineage,
            votes: Votes { accepted, view: self.votes.view, barrier: self.votes.barrier },
            decided: self.decided.map_values(move |old| old.map(op)),
            failures: Vec::new(),
        }
    }

    /// Checks a state that came from another replica. A state that passes breaks no assumption of the
    /// handlers.
    ///
    /// `entries` is the expected length of all timestamps.
    pub fn is_sound(&self, entries: usize) -> bool {
        let all = [&self.value_ts, &self.replica_ts, &self.discarded];
        let kept = self.restores.iter().map(|restore| &restore.kept);
        if !all.into_iter().chain(kept).all(|ts| ts.len() == entries) {
            return false;
        }
        let is_passed = |key: &RecordKey| key.seq <= self.discarded.get(key.origin);
        let fits = |key: &RecordKey, r: &LogRecord<S>| {
            let prev = &r.update.prev;
            let origin = r.origin;
            (origin.index() < r.ts.len() || origin == ReplicaId::SEQUENCER)
                && r.ts.len() == prev.len()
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
        let held = self.replica_ts.entries().map(|(k, n)| n.saturating_sub(self.discarded.get(k)));
        let accepted = self.votes.accepted.iter().flat_map(|proposal| &proposal.records);
        let mut accepted = accepted.map(|r| (r.origin, r.ts.len(), r.update.prev.len()));
        accepted.all(|found| found == (ReplicaId::SEQUENCER, entries, entries))
            && self.replica_ts.covers(&self.value_ts)
            && self.replica_ts.covers(&self.discarded)
            && held.fold(0, u64::saturating_add) == unpassed
            && late == self.applied_late
            && self.pending.is_sound(|key| self.record(key), &self.value_ts)
    }
}
