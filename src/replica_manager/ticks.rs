//! How time reaches a service: the leader of the vote proposes a forced update with the time since the last
//! one. `data::Expiring` turns these ticks into deadlines.
//!
//! The intervals of all ticks never overlap, so the time of the service never runs ahead of the true time. A
//! tick at position p + 1 contains only time that its leader has measured after it applied position p, or,
//! if it has proposed the positions since some tick itself, after it proposed that tick.

use super::{ManagerState, ReplicaManager};
use crate::{Effects, Event, Phase, Proposal, Replica, Service, ServicePanic, Stopwatch, Timer};

/// The time between two ticks, in milliseconds.
pub const TICK_INTERVAL_MS: u64 = 1_000;

/// Maximum time in one tick, in milliseconds. Otherwise an outage would end all leases at once.
pub const TICK_MS_MAX: u64 = 2_000;

impl ReplicaManager {
    /// Returns whether the host must call [`ReplicaManager::on_clock`], because the value has deadlines.
    pub fn needs_clock<S: Service>(&self, state: &ManagerState<S>) -> bool {
        state.sequencer.stopwatch.is_some()
            || self.may_tick(&state.replica) && tick_of(&state.replica, 0) != Ok(None)
    }

    /// Handles the monotonic time since the last call, in milliseconds.
    pub fn on_clock<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        elapsed_ms: u64,
        fx: &mut Effects<S>,
    ) {
        if !self.may_tick(&state.replica) || !self.needs_clock(state) {
            state.sequencer.stopwatch = None;
            return;
        }
        let applied = state.replica.value_ts().ordered();
        let is_current = |old: &Stopwatch| self.rules.is_stopwatch_current(old.position, applied);
        let mut stopwatch =
            state.sequencer.stopwatch.filter(is_current).unwrap_or(Stopwatch::at(applied));
        let measured_ms = self.rules.measured_ms(elapsed_ms, stopwatch.is_running);
        stopwatch.elapsed_ms = self.rules.tick_ms(stopwatch.elapsed_ms.saturating_add(measured_ms));
        let becomes_due = !stopwatch.is_due
            && (stopwatch.elapsed_ms >= TICK_INTERVAL_MS || is_urgent_for_leader(state));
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

    /// A wrong value can have deadlines that no leader knows. Its replica would replace each leader for them.
    fn may_tick<S: Service>(&self, replica: &Replica<S>) -> bool {
        self.is_voter(replica) && self.deputies.is_empty()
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

fn is_urgent_for_leader<S: Service>(state: &ManagerState<S>) -> bool {
    let Phase::Leader { proposal, .. } = &state.sequencer.phase else { return false };
    let is_urgent = || state.replica.value().is_tick_urgent();
    // An open tick may do the remaining work.
    !proposal.as_deref().is_some_and(Proposal::is_made_by_leader)
        && ServicePanic::catch("is_tick_urgent", &(), is_urgent).unwrap_or_default()
}
