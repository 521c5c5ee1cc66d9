//! Checked updates, which replace the values of other clients in one round trip.
//!
//! An update replaces the values that its `prev` covers. To replace all that a replica has, a client can ask
//! for the value timestamp first. A busy client instead sends the update at once, and lets the replica check
//! that asking would have made no difference.
//!
//! The replica may check `prev`, but never changes it. A retry at another replica would get another `prev`,
//! and the two records of one update would replace different values.

use crate::{
    FrontEnd, FrontEndState, Message, Replica, ReplicaManager, Service, Timestamp, Update,
    UpdateClass,
};

/// Whether the next copy of a client's update asks for a check, and whether a failed check still counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Check {
    /// The dependencies of the update are final.
    #[default]
    Off,
    /// No copy is on its way or recorded, and the next one asks for a check.
    Wanted,
    /// The only copy that can take effect has asked for a check.
    Pending,
}

impl Check {
    /// Notes that a copy of the update leaves. Returns whether it asks for a check.
    ///
    /// A retry after a timeout never does. The first copy may be recorded, so the update cannot change.
    pub fn on_send(&mut self) -> bool {
        let is_only_copy = *self == Self::Wanted;
        *self = if is_only_copy { Self::Pending } else { Self::Off };
        is_only_copy
    }

    /// Notes that a replica has refused a copy for another reason than its check.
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
        check: &mut Check,
        value_ts: &Timestamp,
    ) -> Option<Message<S>> {
        if *check != Check::Pending {
            return None;
        }
        *check = Check::Off;

        state.ts.merge(value_ts);
        state.in_flight.get_mut(&number)?.prev.merge(value_ts);
        Some(self.message(state, number))
    }
}

impl ReplicaManager {
    /// Returns whether a checked update gets [`Refusal::Outdated`](crate::Refusal::Outdated). Otherwise,
    /// [`ReplicaManager::on_update`] handles it as any other one.
    ///
    /// A duplicate passes, because a refusal would deny that it has taken effect.
    pub fn is_outdated<S: Service>(&self, replica: &Replica<S>, update: &Update<S>) -> bool {
        if update.prev.covers(replica.value_ts()) {
            return false;
        }

        // The client must learn of the other updates afterwards. If one of them has deleted a value already,
        // it could otherwise read that value at another replica, after its own deletion.
        let may_pass = self.replies_with_value_ts(replica)
            && replica.causal.value.has_seen_enough(&update.op, &update.prev);
        !may_pass && self.classify(replica, update) == UpdateClass::New
    }

    /// Returns whether the reply to a causal update has the value timestamp, which the client merges.
    ///
    /// It has none if several replicas must acknowledge an update, because the session must then survive the
    /// loss of this replica.
    pub fn replies_with_value_ts<S: Service>(&self, replica: &Replica<S>) -> bool {
        self.settings(replica).ack_replicas() <= 1
    }
}
