//! States from elsewhere: of another replica, or of an earlier version of the service.

use super::Replica;
use crate::{MEMBERS_MAX, ReplicaId, Service, Update, Value, Votes, causal};

impl<S: Service, V> Replica<S, V> {
    /// Returns a copy with another value. With `()`, it holds the data that a snapshot has after the value.
    pub fn with_value<W>(&self, value: W) -> Replica<S, W> {
        Replica {
            causal: causal::Replica {
                value: self.causal.value.with_data(value),
                value_ts: self.causal.value_ts.clone(),
                log: self.causal.log.clone(),
                replica_ts: self.causal.replica_ts.clone(),
                executed: self.causal.executed.clone(),
                everywhere: self.causal.everywhere.clone(),
            },
            history: self.history.clone(),
            membership_state: self.membership_state.clone(),
            votes: self.votes.clone(),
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
        let mut new = self.map(value, op);
        new.causal.value.failures.clear();
        new
    }

    /// Returns the same state with the types of another service.
    pub fn map<New: Service>(
        self,
        value: impl FnOnce(S) -> New,
        op: impl Fn(S::Op) -> New::Op + Copy + Send + Sync + 'static,
    ) -> Replica<New> {
        let map = move |update: &Update<S>| op(update.op.clone());
        let accepted = self.votes.accepted.as_ref().map(|proposal| proposal.map(map));
        let Value { data, failures } = self.causal.value;
        Replica {
            causal: causal::Replica {
                value: Value { data: value(data), failures },
                value_ts: self.causal.value_ts,
                log: self.causal.log.map(map),
                replica_ts: self.causal.replica_ts,
                executed: self.causal.executed.migrated(op),
                everywhere: self.causal.everywhere,
            },
            history: self.history,
            membership_state: self.membership_state,
            votes: Votes { accepted, view: self.votes.view, barrier: self.votes.barrier },
        }
    }

    /// Checks a state that came from another replica. A state that passes breaks no assumption of the
    /// handlers.
    pub fn is_sound(&self) -> bool {
        let entries = usize::from(MEMBERS_MAX);
        let causal::Replica { value_ts, log, replica_ts, everywhere, .. } = &self.causal;
        let own = [value_ts, replica_ts, log.discarded(), everywhere];
        let mut accepted = self.votes.accepted.iter().flat_map(|proposal| &proposal.records);
        own.into_iter().all(|ts| ts.len() <= entries)
            && accepted.all(|r| r.origin == ReplicaId::SEQUENCER && r.ts.len() <= entries)
            && self.membership_state.is_sound(replica_ts)
            && replica_ts.covers(value_ts)
            && log.discarded().covers(everywhere)
            && log.is_sound(replica_ts, value_ts)
    }
}
