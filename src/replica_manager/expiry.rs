//! Expiry: a member removes overdue values by a causal update of its own. `ticks.rs` ends leases.
//!
//! The update names what it removes, so a wrong clock can remove a value early or late, but cannot make
//! replicas differ.

use super::{ManagerState, ReplicaManager, UpdateClass, positions::assert_storable};
use crate::{
    ClientId, Destination, Effects, Order, Replica, RequestId, Serial, Service, ServicePanic,
    Update,
};

/// Two clocks agree if they differ by at most this time, in milliseconds.
pub const CLOCK_TOLERANCE_MS: u64 = 2_000;

/// The time of day that a member trusts, in milliseconds since 1970.
///
/// The two times differ only if the clocks have no majority. Values then expire late rather than early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrustedTime {
    /// The time by which the member removes values.
    pub earliest_ms: u64,
    /// The time from which new deadlines count.
    pub latest_ms: u64,
    /// Whether the member's own clock differs from those of most peers.
    pub is_own_clock_wrong: bool,
}

impl ReplicaManager {
    /// Returns the time of the own clock, or the median of all clocks if most peers contradict it.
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

    /// Returns the operation that removes values which are overdue at this time, if the replica has any.
    pub fn next_expiry<S: Service>(
        replica: &Replica<S>,
        now_ms: u64,
    ) -> Result<Option<S::Op>, ServicePanic> {
        ServicePanic::catch("expiry", &now_ms, || {
            let op = replica.value().expiry(now_ms)?;
            assert!(S::order(&op) == Order::Causal, "the operation is not causal");
            assert_storable::<S>(&op);
            Some(op)
        })
    }

    /// Records the result of [`ReplicaManager::next_expiry`], unless the replica takes no updates.
    pub fn on_expiry<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        op: S::Op,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        if !self.is_voter(replica) {
            return;
        }

        let client = ClientId::of_member(self.id);
        // A restore or a new member in this entry can count its records anew.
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

        // While an expiry waits behind a barrier, each further one would name the same values.
        if replica.waiting_of(client).next().is_some()
            || self.classify(replica, &update) != UpdateClass::New
            || self.is_held_back(replica, &update)
        {
            return;
        }

        let floor = self.floor(replica, &update.prev);
        self.causal_step(state, fx, |causal, replica, state, fx| {
            causal.accept(replica, state, update, &floor, fx);
        });
        fx.sends.retain(|(to, _)| *to != Destination::FrontEnd(client));
        self.drop_needless_receipts(state);
    }
}
