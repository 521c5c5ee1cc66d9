//! Removes values whose time to live has passed. Each member does this with a causal update of its own,
//! without consensus. Leases need consensus, and `ordered/ticks.rs` expires them.
//!
//! The update names what it removes, so a wrong clock can remove a value early or late, but cannot make
//! replicas differ.

use crate::{
    Destination, Effects,
    causal::{ClientId, RequestId, Serial, Update},
    node::{DurableState, ReplicaNode, ReplicaState, UpdateClass},
    ordered::assert_storable,
    service::{Order, Recent, Service, ServicePanic},
};

/// Two clocks agree if they differ by at most this time, in milliseconds.
pub const CLOCK_TOLERANCE_MS: u64 = 2_000;

/// The time of day that a member trusts, in milliseconds since 1970.
///
/// The two times differ if no peer has confirmed the member's clock, or if the member distrusts it and an
/// even number of clocks gives two medians. In these cases, values expire late rather than early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrustedTime {
    /// The member removes the values that have expired at this time.
    pub earliest_ms: u64,
    /// The time from which new deadlines count.
    pub latest_ms: u64,
    /// Whether the member's own clock differs from those of most peers.
    pub is_own_clock_wrong: bool,
}

impl ReplicaNode {
    /// Returns the time of a member that has read no peer's clock since its start. `certain_ms` is a time
    /// that has surely passed. The member cannot tell a long downtime from a clock that is ahead.
    pub fn unconfirmed_time(&self, own_ms: u64, certain_ms: u64) -> TrustedTime {
        TrustedTime {
            earliest_ms: self.rules.unconfirmed_expiry_ms(own_ms, certain_ms),
            latest_ms: own_ms.max(certain_ms),
            is_own_clock_wrong: false,
        }
    }

    /// Returns this member's own time, or the median of all clocks if most peers disagree with it.
    pub fn trusted_time(&self, own_ms: u64, peers_ms: &[u64]) -> TrustedTime {
        let differing = peers_ms.iter().filter(|ms| ms.abs_diff(own_ms) > CLOCK_TOLERANCE_MS);
        if self.rules.trusts_own_clock(differing.count(), peers_ms.len()) {
            return TrustedTime {
                earliest_ms: own_ms,
                latest_ms: own_ms,
                is_own_clock_wrong: false,
            };
        }

        let mut all = [peers_ms, &[own_ms]].concat();
        all.sort_unstable();
        TrustedTime {
            earliest_ms: all[self.rules.lower_median(all.len())],
            latest_ms: all[all.len() / 2],
            is_own_clock_wrong: true,
        }
    }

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
