//! The timeouts of a service, such as leases. Each member measures them on its monotonic clock, and the
//! consensus leader ends them with an ordered update, called a *tick*. `node/expiry.rs` removes expired
//! values, which needs no consensus.
//!
//! A member counts only time after it has applied the update that began a timeout, so none ends early.
//! Followers measure too, so that a change of the leader loses no time.

use crate::{
    Effects, Event, Timer,
    node::{ReplicaNode, ReplicaState},
    ordered::{Phase, Proposal, Stopwatch, assert_storable},
    service::{Service, ServicePanic},
};
use std::mem;

impl ReplicaNode {
    /// Returns whether the runtime must call [`ReplicaNode::on_clock`], because the value has timeouts.
    pub fn needs_clock<S: Service>(&self, state: &ReplicaState<S>) -> bool {
        let has_timeouts = || !state.durable.value().timeouts().is_empty();
        state.consensus.stopwatch.is_some()
            || (self.is_voter(&state.durable)
                && ServicePanic::catch("timeouts", &(), has_timeouts) != Ok(false))
    }

    /// Advances all timeouts by `elapsed_ms`, the monotonic time since the last call. If one expires, the
    /// leader proposes a tick.
    pub fn on_clock<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        elapsed_ms: u64,
        fx: &mut Effects<S>,
    ) {
        let was_due = self.is_tick_due(state);
        let earlier = state.consensus.stopwatch.take().unwrap_or_default();
        let timeouts =
            match ServicePanic::catch("timeouts", &(), || state.durable.value().timeouts()) {
                Ok(timeouts) => timeouts,
                Err(panic) => return fx.events.push(Event::Panicked(panic)),
            };
        if timeouts.is_empty() || !self.is_voter(&state.durable) {
            return;
        }

        let is_follower = state.consensus.phase == Phase::Follower;
        let position = state.durable.value_ts().ordered();
        let mut stopwatch = Stopwatch { position, ..Stopwatch::default() };
        for timeout in timeouts {
            let earlier_ms = earlier.elapsed_ms.get(&timeout).copied();
            let measured_ms = self.rules.measured_ms(earlier_ms, elapsed_ms).min(timeout.after_ms);
            stopwatch.elapsed_ms.insert(timeout, measured_ms);
            if measured_ms == timeout.after_ms && (measured_ms > 0 || !is_follower) {
                stopwatch.due.push(timeout);
            }
        }
        state.consensus.stopwatch = Some(stopwatch);

        if self.is_tick_due(state) {
            if is_follower && !was_due {
                // Give the leader a full timeout to propose the tick, even if the timer is already running.
                fx.start_timers.push(Timer::Order);
            }
            self.propose_next(state, fx);
        }
    }

    /// Returns whether a timeout has expired, and no ordered update that might have ended it has arrived
    /// since.
    pub(crate) fn is_tick_due<S: Service>(&self, state: &ReplicaState<S>) -> bool {
        let ordered = state.durable.replica_ts().ordered();
        let stopwatch = state.consensus.stopwatch.as_ref();
        stopwatch.is_some_and(|own| !own.due.is_empty() && own.position == ordered)
    }

    /// Returns the tick for the next proposal, if one is due.
    pub(crate) fn take_tick<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        has_requests: bool,
        fx: &mut Effects<S>,
    ) -> Option<S::Op> {
        let stopwatch = state.consensus.stopwatch.as_mut()?;
        let last = state.durable.acceptor().accepted.as_deref();
        // Ticks and the updates of clients take turns.
        let must_yield = has_requests && last.is_some_and(Proposal::is_made_by_leader);
        if stopwatch.due.is_empty() || must_yield {
            return None;
        }

        let due = mem::take(&mut stopwatch.due);
        let tick = || state.durable.value().tick(&due).inspect(assert_storable::<S>);
        ServicePanic::catch("tick", &due, tick).unwrap_or_else(|panic| {
            fx.events.push(Event::Panicked(panic));
            None
        })
    }
}
