//! Converts the durable state to other types, for snapshots and for migrations to a new version of the
//! service, and validates a state that came from another replica.

use crate::{
    causal::{self, ReplicaId, Update, Value},
    membership::MEMBERS_MAX,
    node::DurableState,
    ordered::AcceptorState,
    service::Service,
};

impl<S: Service, V> DurableState<S, V> {
    /// Returns a clone of this state with a different value. Pass `()` to get everything except the value,
    /// which a snapshot stores separately.
    pub fn with_value<W>(&self, value: W) -> DurableState<S, W> {
        DurableState {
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
            acceptor: self.acceptor.clone(),
        }
    }
}

impl<S: Service> DurableState<S> {
    /// Returns the same state with the types of a later version of the service.
    /// It forgets the panics of the earlier version.
    pub fn migrated<New: Service>(
        self,
        value: impl FnOnce(S) -> New,
        op: impl Fn(S::Op) -> New::Op + Copy + Send + Sync + 'static,
    ) -> DurableState<New> {
        let mut new = self.map(value, op);
        new.causal.value.failures.clear();
        new
    }

    /// Returns the same state with the types of another service.
    pub fn map<New: Service>(
        self,
        value: impl FnOnce(S) -> New,
        op: impl Fn(S::Op) -> New::Op + Copy + Send + Sync + 'static,
    ) -> DurableState<New> {
        let map = move |update: &Update<S>| op(update.op.clone());
        let accepted = self.acceptor.accepted.as_ref().map(|proposal| proposal.map(map));
        let Value { data, failures } = self.causal.value;

        DurableState {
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
            acceptor: AcceptorState {
                accepted,
                view: self.acceptor.view,
                barrier: self.acceptor.barrier,
            },
        }
    }

    /// Returns whether a state received from another replica meets the invariants that handlers rely on.
    pub fn is_sound(&self) -> bool {
        let entries = usize::from(MEMBERS_MAX);
        let causal::Replica { value_ts, log, replica_ts, everywhere, .. } = &self.causal;
        let timestamps = [value_ts, replica_ts, log.discarded(), everywhere];
        let mut accepted = self.acceptor.accepted.iter().flat_map(|proposal| &proposal.records);

        timestamps.into_iter().all(|ts| ts.len() <= entries)
            && accepted.all(|r| r.origin == ReplicaId::SEQUENCER && r.ts.len() <= entries)
            && self.membership_state.is_sound(replica_ts)
            && replica_ts.covers(value_ts)
            && log.discarded().covers(everywhere)
            && log.is_sound(replica_ts, value_ts)
    }
}
