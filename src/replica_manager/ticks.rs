//! How time reaches a service: the leader of the vote proposes a forced update with the time since the last
//! one. `data::Expiring` turns these ticks into deadlines.
//!
//! The intervals of all ticks never overlap, so the time of the service never runs ahead of the true time. A
//! tick at position p + 1 contains only time that its leader has measured after it applied position p, or,
//! if it has proposed the positions since some tick itself, after it proposed that tick.

use super::{ManagerState, ReplicaManager};
use crate::{Effects, Event, Phase, Proposal, Replica, Service, ServicePanic, Stopwatch, Timer};

/// The usual time between two ticks, in milliseconds.
pub const TICK_INTERVAL_MS: u64 = 1_000;

/// Maximum time in a tick at the usual interval, in milliseconds. Otherwise an outage would end all leases at
/// once. A longer interval raises this limit by as much.
pub const TICK_MS_MAX: u64 = 2_000;

impl ReplicaManager {
    /// Returns whether the host must call [`ReplicaManager::on_clock`], because the value has deadlines.
    pub fn needs_clock<S: Service>(&self, state: &ManagerState<S>) -> bool {
        state.sequencer.stopwatch.is_some()
            || self.is_voter(&state.replica) && tick_of(&state.replica, 0) != Ok(None)
    }

    /// Handles the monotonic time since the last call, in milliseconds.
    pub fn on_clock<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        elapsed_ms: u64,
        fx: &mut Effects<S>,
    ) {
        if !self.is_voter(&state.replica) || !self.needs_clock(state) {
            state.sequencer.stopwatch = None;
            return;
        }
        let applied = state.replica.value_ts().ordered();
        let is_current = |old: &Stopwatch| self.rules.is_stopwatch_current(old.position, applied);
        let mut stopwatch =
            state.sequencer.stopwatch.filter(is_current).unwrap_or(Stopwatch::at(applied));
        let measured_ms = self.rules.measured_ms(elapsed_ms, stopwatch.is_running);
        let wanted_ms = interval_of(&state.replica);
        let interval_ms = wanted_ms.min(self.limits.tick_interval_ms).max(TICK_INTERVAL_MS);
        let limit_ms = interval_ms.saturating_add(TICK_MS_MAX - TICK_INTERVAL_MS);
        if stopwatch.elapsed_ms > limit_ms && state.sequencer.phase == Phase::Follower {
            // An update has shortened the interval. The leader needs time to get it.
            stopwatch.elapsed_ms = 0;
        }
        stopwatch.elapsed_ms = self.rules.tick_ms(
            stopwatch.elapsed_ms.saturating_add(measured_ms),
            limit_ms.max(stopwatch.elapsed_ms),
        );
        let becomes_due = !stopwatch.is_due
            && (stopwatch.elapsed_ms >= interval_ms || wanted_ms == 0 && may_hurry(state));
        state.sequencer.stopwatch = Some(stopwatch);
        if becomes_due && self.next_tick(state, fx).is_some() {
            state.sequencer.stopwatch = Some(Stopwatch { is_due: true, ..stopwatch });
            if state.sequencer.phase == Phase::Follower {
                // The timeout for the leader begins now, even if its last proposal has started the timer.
                fx.start_timers.push(Timer::Order);
            }
            self.propose_next(state, fx);
        }
        // The next interval begins after everything that has happened so far.
        if let Some(stopwatch) = &mut state.sequencer.stopwatch {
            stopwatch.is_running = true;
        }
    }

    /// Returns whether the next position should be a tick.
    pub(super) fn is_tick_due<S: Service>(&self, state: &ManagerState<S>) -> bool {
        let ordered = state.replica.replica_ts().ordered();
        state.sequencer.stopwatch.is_some_and(|stopwatch| {
            stopwatch.is_due && self.rules.is_stopwatch_current(stopwatch.position, ordered)
        })
    }

    /// Returns the tick for the next proposal, if one is due, and begins to measure the time for the next.
    pub(super) fn take_tick<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        has_requests: bool,
        fx: &mut Effects<S>,
    ) -> Option<S::Op> {
        let last = state.replica.votes().accepted.as_deref();
        // Urgent ticks and the updates of clients take turns.
        let must_yield = has_requests && last.is_some_and(Proposal::is_made_by_leader);
        if !self.is_tick_due(state) || must_yield {
            return None;
        }
        let tick = self.next_tick(state, fx)?;
        let stopwatch = state.sequencer.stopwatch.as_mut()?;
        *stopwatch = Stopwatch::at(stopwatch.position);
        Some(tick)
    }

    /// Lets the stopwatch continue past a chosen proposal, unless that may be the tick of another leader.
    pub(super) fn pass_own_proposal<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        chosen: &Proposal<S>,
    ) {
        if let (Some(stopwatch), Some(first)) =
            (&mut state.sequencer.stopwatch, chosen.records.first())
            && stopwatch.position + 1 == first.key().seq
            && self.rules.is_own_proposal(chosen.ballot.count)
        {
            stopwatch.position = chosen.last();
        }
    }

    /// Asks the service for a tick with the measured time. Without a tick, the stopwatch ends. After a panic,
    /// it begins again, so that the next attempt follows in a second.
    fn next_tick<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        fx: &mut Effects<S>,
    ) -> Option<S::Op> {
        let Stopwatch { position, elapsed_ms, .. } = state.sequencer.stopwatch?;
        match tick_of(&state.replica, elapsed_ms) {
            Ok(Some(tick)) => return Some(tick),
            Ok(None) => state.sequencer.stopwatch = None,
            Err(panic) => {
                fx.events.push(Event::Panicked(panic));
                state.sequencer.stopwatch = Some(Stopwatch::at(position));
            }
        }
        None
    }
}

fn tick_of<S: Service>(
    replica: &Replica<S>,
    elapsed_ms: u64,
) -> Result<Option<S::Op>, ServicePanic> {
    ServicePanic::catch("tick", &elapsed_ms, || {
        replica.value().tick(elapsed_ms).inspect(super::positions::assert_storable::<S>)
    })
}

fn interval_of<S: Service>(replica: &Replica<S>) -> u64 {
    ServicePanic::catch("tick_interval_ms", &(), || replica.value().tick_interval_ms())
        .unwrap_or(TICK_INTERVAL_MS)
}

/// Returns whether the replica leads, and has no open tick that may do the remaining work.
fn may_hurry<S: Service>(state: &ManagerState<S>) -> bool {
    let Phase::Leader { proposal, .. } = &state.sequencer.phase else { return false };
    !proposal.as_deref().is_some_and(Proposal::is_made_by_leader)
}
