//! Checked updates, which replace the values of other clients in one round trip.
//!
//! In a service such as the built-in key-value store, a write replaces only the values that its dependencies
//! (`prev`) cover. To overwrite everything that a replica has, a client can first fetch the replica's value
//! timestamp, but that costs a round trip. A busy client is optimistic instead: it sends the update
//! immediately, and asks the replica to refuse it if fetching first would have made a difference.
//!
//! The replica may check `prev`, but never changes it. A retry at another replica would get another `prev`,
//! and the two records of one update would replace different values.

use crate::{
    Message,
    causal::{FrontEnd, FrontEndState, Timestamp, Update},
    node::{DurableState, ReplicaNode, UpdateClass},
    service::{Admittance, Service, Unanswered},
};

/// Tracks the optimistic check of one update across its retries. Each transmission is a *copy* of the update.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum CheckState {
    /// No check is requested, and the dependencies of the update can no longer change.
    #[default]
    Off,
    /// No copy is on its way or recorded, and the next one asks for a check.
    Wanted,
    /// Exactly one copy can take effect, and it has asked for a check. If the check fails, the client may
    /// safely send the update again with other dependencies.
    Pending,
}

impl CheckState {
    /// Notes that a copy of the update is being sent. Returns whether it asks for a check.
    ///
    /// A retry after a timeout never asks for one. A replica may have recorded the first copy, so the client
    /// could not change the dependencies if the check failed.
    pub fn on_send(&mut self) -> bool {
        let is_only_copy = *self == Self::Wanted;
        *self = if is_only_copy { Self::Pending } else { Self::Off };
        is_only_copy
    }

    /// Notes that a replica has refused a copy for a reason other than a failed check.
    pub fn on_refusal(&mut self) {
        if *self == Self::Pending {
            *self = Self::Wanted;
        }
    }
}

impl FrontEnd {
    /// Handles [`Refusal::Outdated`](crate::Refusal::Outdated) for the request with this number. Returns the
    /// update with the replica's `value_ts` among its dependencies, which needs no further check.
    ///
    /// Returns `None` for a late refusal, because a retry with the old dependencies may be recorded. The
    /// network must deliver each copy at most once, as for [`FrontEnd::renew`].
    pub fn on_outdated<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        number: u64,
        check: &mut CheckState,
        value_ts: &Timestamp,
    ) -> Option<Message<S>> {
        if *check != CheckState::Pending {
            return None;
        }
        *check = CheckState::Off;

        state.ts.merge(value_ts);
        state.in_flight.get_mut(&number)?.prev.merge(value_ts);
        Some(self.message(state, number))
    }
}

impl ReplicaNode {
    /// Returns whether a checked update must be refused with [`Refusal::Outdated`](crate::Refusal::Outdated).
    /// If not, [`ReplicaNode::on_update`] handles it like any other update.
    ///
    /// A duplicate always passes, because a refusal would wrongly tell the client that it had no effect.
    pub fn is_outdated<S: Service>(&self, replica: &DurableState<S>, update: &Update<S>) -> bool {
        if update.prev.covers(replica.value_ts()) {
            return false;
        }

        // The update may pass only if the reply tells the client about the updates that it has missed.
        // Suppose that the client deletes a value that one of those updates has already deleted. Without
        // depending on that update, the client could still read the value at another replica.
        let may_pass = self.replies_with_value_ts(replica)
            && replica.causal.value.has_seen_enough(&update.op, &update.prev);
        !may_pass && self.classify(replica, update) == UpdateClass::New
    }

    /// Asks the service whether this member may record an update. The host calls this after
    /// [`ReplicaNode::is_outdated`], so that a checked update first gets its final dependencies.
    ///
    /// Only a new causal update can be refused or held. To the protocol, such a copy is lost or delayed.
    #[doc(hidden)]
    pub fn admits<S: Service>(
        &self,
        replica: &DurableState<S>,
        update: &Update<S>,
    ) -> Result<Admittance, Unanswered> {
        let admittance = replica.causal.value.admits(update, replica.value_ts());
        if matches!(admittance, Ok(Admittance::Yes))
            || self.classify(replica, update) != UpdateClass::New
        {
            return Ok(Admittance::Yes);
        }
        admittance
    }

    /// Returns whether the reply to a causal update includes the value timestamp, which the client merges.
    ///
    /// The reply omits it if updates must be acknowledged by several replicas. The session must then survive
    /// the loss of this replica, so it must not depend on updates that exist only here.
    pub fn replies_with_value_ts<S: Service>(&self, replica: &DurableState<S>) -> bool {
        self.settings(replica).ack_replicas() <= 1
    }
}
