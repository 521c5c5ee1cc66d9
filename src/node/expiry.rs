//! Removes values whose time to live has passed. Each member does this with a causal update of its own,
//! without consensus. Leases need consensus, and `ordered/ticks.rs` expires them.
//!
//! The update names what it removes, so a wrong clock can remove a value early or late, but cannot make
//! replicas differ. `time.rs` decides which clock to trust.

use crate::{
    Destination, Effects,
    causal::{ClientId, RequestId, Serial, Update},
    node::{DurableState, ReplicaNode, ReplicaState, UpdateClass},
    ordered::assert_storable,
    service::{Order, Recent, Service, ServicePanic},
};

impl ReplicaNode {
    /// Returns the operation that removes values which have expired at this time, if the replica has any.
    pub fn next_expiry<S: Service>(
        replica: &DurableState<S>,
        now_ms: u64,
    ) -> Result<Option<S::Op>, ServicePanic> {
        Self::checked_expiry::<S>(now_ms, || replica.value().expiry(now_ms))
    }

    /// Like [`ReplicaNode::next_expiry`], but only for the values that `recent` selects.
    pub fn next_recent_expiry<S: Service>(
        replica: &DurableState<S>,
        recent: Recent,
    ) -> Result<Option<S::Op>, ServicePanic> {
        Self::checked_expiry::<S>(recent.now_ms, || replica.value().recent_expiry(recent))
    }

    /// Returns whether a query may read a value that has expired at this time.
    pub fn reads_overdue<S: Service>(
        replica: &DurableState<S>,
        query: &S::Query,
        now_ms: u64,
    ) -> bool {
        replica.causal.value.reads_overdue(query, now_ms)
    }

    fn checked_expiry<S: Service>(
        now_ms: u64,
        find: impl FnOnce() -> Option<S::Op>,
    ) -> Result<Option<S::Op>, ServicePanic> {
        ServicePanic::catch("expiry", &now_ms, || {
            let op = find()?;
            assert!(S::order(&op) == Order::Causal, "the operation is not causal");
            assert_storable::<S>(&op);
            Some(op)
        })
    }

    /// Records the result of [`ReplicaNode::next_expiry`], unless the replica takes no updates.
    pub fn on_expiry<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        op: S::Op,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.durable;
        if !self.is_voter(replica) {
            return;
        }

        let client = ClientId::for_member(self.id);
        // A restored replica, or a new member with the same identifier, may reuse sequence numbers. The
        // timeline and the epoch keep the request identifier unique.
        let incarnation = u128::from(replica.timeline().start) << 64 | u128::from(replica.epoch());
        let serial = Serial { incarnation, number: replica.count_of(self.id) + 1 };
        let update = Update {
            id: RequestId { client, serial },
            period: replica.period_of(self.id),
            time_ms: 0,
            acknowledged: serial,
            prev: replica.value_ts().clone(),
            op,
        };

        // Skip the update if an earlier expiry is still blocked behind a barrier (see
        // `ordered/paxos/mod.rs`), because both would remove the same values.
        if replica.pending_from(client).next().is_some()
            || self.classify(replica, &update) != UpdateClass::New
            || self.is_held_back(replica, &update)
            || replica.is_log_full()
        {
            return;
        }

        let floor = self.barrier_floor(replica, &update.prev);
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.accept(replica, state, update, &floor, fx);
        });

        // No real client waits for the reply.
        fx.sends.retain(|(to, _)| *to != Destination::FrontEnd(client));
        self.drop_redundant_acks(state);
    }
}
