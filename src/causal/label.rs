//! The period and the wall-clock time that a client attaches to each update.
//!
//! A *period* is a numbered span of time. Replicas remember the identifiers of updates only for a few
//! periods, their deduplication window, and refuse updates outside it. `executed.rs` has the
//! details.

use crate::{
    Effects, Message, Refusal,
    causal::{FrontEnd, FrontEndState, RequestId, Serial, Timestamp, Update},
    membership::Period,
    service::Service,
};

/// The fields of an update that the causal protocol only passes on. A retry keeps them unchanged: with a
/// later period, it could be accepted after the replicas have forgotten its identifier, and be applied twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct UpdateLabel {
    /// The current period, as the client has learned it from a replica.
    pub period: Period,
    /// The time, in milliseconds since 1970. The runtime sets it.
    pub time_ms: u64,
}

impl<S: Service> Update<S> {
    /// Creates an update from its fields.
    pub fn new(
        op: S::Op,
        prev: Timestamp,
        id: RequestId,
        acknowledged: Serial,
        label: UpdateLabel,
    ) -> Self {
        Self { id, period: label.period, time_ms: label.time_ms, acknowledged, prev, op }
    }
}

impl FrontEnd {
    /// Adopts the period that a replica has reported for future updates, unless the client knows a later one.
    pub fn on_period<S: Service>(&self, state: &mut FrontEndState<S>, period: Period) {
        state.label.period = state.label.period.max(period);
    }

    /// Handles a refusal. After [`Refusal::OutsideWindow`], the client adopts the replica's period even if it
    /// is an earlier one, so that it can work with a member that was absent. Nothing else lowers its period.
    ///
    /// Only a refusal by a read-only replica causes an immediate retry. All others wait for the retry timer,
    /// because a request that every replica refuses would otherwise circulate at the speed of the network.
    pub fn on_refused<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        id: RequestId,
        reason: Refusal,
        fx: &mut Effects<S>,
    ) {
        if reason == Refusal::ReadOnly {
            self.on_read_only(state, id, fx);
        } else if let Refusal::OutsideWindow { period } = reason
            && self.is_mine(id)
        {
            state.label.period = period;
        }
    }

    /// Relabels a request in flight with the client's current period, and returns the message to send.
    ///
    /// Call this only if every earlier transmission was refused. Otherwise the update can take effect once in
    /// each period.
    pub fn renew<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        number: u64,
    ) -> Option<Message<S>> {
        state.in_flight.get_mut(&number)?.label.period = state.label.period;
        Some(self.message(state, number))
    }
}
