//! The period and the time that a client gives each update. `components/executed.rs` explains periods.

use crate::{
    Effects, FrontEnd, FrontEndState, Message, Period, Refusal, RequestId, Serial, Service,
    Timestamp, Update,
};

/// The parts of an update that the causal protocol only passes on. A repeated request keeps them, because
/// replicas can have forgotten its identifier in a later period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct UpdateLabel {
    /// The period, as a replica has named it.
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
    /// Makes later updates belong to the period that a replica has named, unless the client knows a later
    /// one.
    pub fn on_period<S: Service>(&self, state: &mut FrontEndState<S>, period: Period) {
        state.label.period = state.label.period.max(period);
    }

    /// Handles a refusal. Only one outside the window of a replica takes a client back, to the period of a
    /// member that was absent.
    ///
    /// Unless the replica is read-only, the timer repeats the request. If all replicas refused at once, the
    /// request would otherwise circulate at the speed of the network.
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

    /// Moves a request in flight to the present period of the client. Returns its new message.
    ///
    /// Every earlier copy must have been refused, or the update can take effect once in each period.
    pub fn renew<S: Service>(
        &self,
        state: &mut FrontEndState<S>,
        number: u64,
    ) -> Option<Message<S>> {
        state.in_flight.get_mut(&number)?.label.period = state.label.period;
        Some(self.message(state, number))
    }
}
