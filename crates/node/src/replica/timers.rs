//! Gives the protocol's timers their durations, because the protocol itself only starts and cancels them.
//!
//! This file also measures the elapsed time for the *service's timeouts*, such as leases. The other parts of
//! the host keep their own deadlines.
//!
//! `Timer::Order` drives consensus: at a follower it is the leader timeout, and at a leader or candidate it
//! retries. A *view* is one leader's term, and its *round* grows with each election. See
//! `src/ordered/mod.rs`.

use crate::protocol::{Effects, ReplicaState};
use chinwag_proto::{
    Timer,
    causal::ReplicaId,
    ordered::{Phase, View},
};
use std::{collections::BTreeMap, mem, time::Duration};

/// How long an ordered update may wait before its replica tries to replace the leader. Four round trips are
/// added. The total doubles with each successive leader that orders nothing, up to a factor of 32.
pub const LEADER_TIMEOUT: Duration = Duration::from_millis(400);

/// The round trips that an ordered update can need: one each for forwarding it, for an election, for the
/// proposal in progress, and for its own proposal.
const LEADER_ROUND_TRIPS: u32 = 4;

/// On slow disks, the time of this many syncs takes the place of [`LEADER_TIMEOUT`]. An ordered update waits
/// for the disks of its replica, of the leader, of an acceptor, and of the leader again. Each of them may
/// have to finish another sync first.
const LEADER_SYNCS: u32 = 8;

/// Timeouts allow at most this long for a sync, so that one stall of a disk cannot put off the next election
/// for minutes.
const SYNC_TIME_MAX: Duration = Duration::from_secs(2);

/// The leader timeout grows by this time plus half a round trip from each replica id to the next, so that two
/// replicas rarely start an election concurrently.
pub const LEADER_STAGGER: Duration = Duration::from_millis(60);

/// How long a leader waits before it asks again for missing votes. An allowance for the round trip is added.
pub const VOTE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How often a member reports the elapsed time to the protocol while the service has running timeouts.
const CLOCK_INTERVAL: Duration = Duration::from_millis(50);

/// [`CLOCK_INTERVAL`] grows by this time for each running timeout, because each report visits all of them.
const CLOCK_INTERVAL_PER_TIMEOUT: Duration = Duration::from_micros(20);

/// If the clock is read late, at most this much of the delay counts against leases. The process may have been
/// suspended, and clients could not renew their leases during that time.
const CLOCK_DELAY_MAX: Duration = Duration::from_secs(1);

/// How often the timeout for a leader doubles at most.
const DOUBLINGS_MAX: u64 = 5;

/// The running timers of a replica.
#[derive(Debug)]
pub(super) struct Timers {
    me: ReplicaId,
    gossip_interval: Duration,
    /// The round-trip time to the most distant acceptor.
    round_trip: Duration,
    /// The time that slow disks add to the leader timeout. It is zero for syncs of up to 50 ms.
    disk_allowance: Duration,
    deadlines: BTreeMap<Timer, Duration>,
    backoff: LeaderBackoff,
    /// The end of the last interval that was measured for timeouts.
    clock_read_at: Duration,
    clock_interval: Duration,
}

/// Doubles the timeout for a leader with each leader that has ordered nothing. Otherwise replicas would
/// replace each other forever if a large proposal or a long link takes more time than the timeout.
#[derive(Debug, Default)]
struct LeaderBackoff {
    /// The number of the latest ordered update, and the round of the view in which this replica first had it.
    /// `None` before the first step.
    progress: Option<(u64, u64)>,
    round: u64,
}

impl Timers {
    pub fn new(me: ReplicaId, gossip_interval: Duration) -> Self {
        let backoff = LeaderBackoff::default();
        Self {
            me,
            gossip_interval,
            round_trip: Duration::ZERO,
            disk_allowance: Duration::ZERO,
            deadlines: BTreeMap::new(),
            backoff,
            clock_read_at: Duration::ZERO,
            clock_interval: CLOCK_INTERVAL,
        }
    }

    pub fn set_round_trip(&mut self, longest: Duration) {
        self.round_trip = longest;
    }

    /// Sets how long consensus has to wait for a sync. This also moves a running leader timeout, because the
    /// sync that reveals a slow disk comes after the step that has started the timer.
    pub fn set_sync_time(&mut self, sync_time: Duration, state: &ReplicaState) {
        let allowance =
            (sync_time.min(SYNC_TIME_MAX) * LEADER_SYNCS).saturating_sub(LEADER_TIMEOUT);
        let earlier = mem::replace(&mut self.disk_allowance, allowance);

        if state.consensus.phase == Phase::Follower
            && let Some(deadline) = self.deadlines.get_mut(&Timer::Order)
        {
            *deadline = (*deadline + allowance).saturating_sub(earlier);
        }
    }

    pub fn gossip_interval(&self) -> Duration {
        self.gossip_interval
    }

    /// Starts and cancels the timers of a step that has led to this state, and removes them from its effects.
    pub fn on_step(&mut self, now: Duration, state: &ReplicaState, fx: &mut Effects) {
        let timeouts = state.consensus.stopwatch.as_ref().map_or(0, |own| own.elapsed_ms.len());
        self.clock_interval =
            CLOCK_INTERVAL + CLOCK_INTERVAL_PER_TIMEOUT * timeouts.try_into().unwrap_or(u32::MAX);
        self.backoff.update(state.durable.replica_ts().ordered(), state.durable.acceptor().view);

        let retry_interval = VOTE_RETRY_INTERVAL + self.disk_allowance / LEADER_SYNCS;
        for timer in fx.start_timers.drain(..) {
            let duration = match (timer, &state.consensus.phase) {
                (Timer::Order, Phase::Follower) => self.leader_timeout(),
                // The leader is preparing an immediate update, whose *barrier* makes causal updates wait. It
                // gives up after a fixed number of these intervals, which together allow for five round
                // trips.
                (Timer::Order, Phase::Leader { barrier: Some(_), .. }) => {
                    retry_interval + self.round_trip / 4
                }
                (Timer::Order, Phase::Candidate { .. } | Phase::Leader { .. }) => {
                    retry_interval + self.round_trip * 3 / 2
                }
                (Timer::Gossip { .. } | Timer::Retry { .. }, _) => self.gossip_interval,
            };
            self.deadlines.insert(timer, now + duration);
        }

        for timer in fx.cancel_timers.drain(..) {
            self.cancel(timer);
        }
    }

    /// Starts timers that are due immediately.
    pub fn start_due(&mut self, now: Duration, timers: impl IntoIterator<Item = Timer>) {
        self.deadlines.extend(timers.into_iter().map(|timer| (timer, now)));
    }

    /// Lets a running timer expire at this time, unless it does so earlier.
    pub fn bring_forward(&mut self, timer: Timer, at: Duration) {
        self.deadlines.entry(timer).and_modify(|deadline| *deadline = at.min(*deadline));
    }

    /// Lets a timer that cannot fire now expire again after one interval of gossip.
    pub fn postpone(&mut self, now: Duration, timer: Timer) {
        self.deadlines.insert(timer, now + self.gossip_interval);
    }

    /// Restarts a running timeout for the leader, because a long message from or to it is on its way.
    /// Otherwise, on a slow network, replicas would replace each leader before its proposal has arrived.
    pub fn extend_leader_timeout(&mut self, now: Duration) {
        let deadline = now + self.leader_timeout();
        self.deadlines.entry(Timer::Order).and_modify(|at| *at = deadline);
    }

    pub fn cancel(&mut self, timer: Timer) {
        self.deadlines.remove(&timer);
    }

    pub fn cancel_all(&mut self) {
        self.deadlines.clear();
    }

    /// Returns the expired timers.
    pub fn due(&self, now: Duration) -> Vec<Timer> {
        self.deadlines.iter().filter(|(_, at)| **at <= now).map(|(timer, _)| *timer).collect()
    }

    pub fn deadline(&self) -> Option<Duration> {
        self.deadlines.values().min().copied()
    }

    /// Returns when to call [`Timers::read_clock`] next.
    pub fn clock_deadline(&self) -> Duration {
        self.clock_read_at + self.clock_interval
    }

    /// Returns the time since the last call that counts for the service's timeouts, in whole milliseconds.
    pub fn read_clock(&mut self, now: Duration) -> u64 {
        let began = mem::replace(&mut self.clock_read_at, now);
        let elapsed = now.saturating_sub(began).min(self.clock_interval + CLOCK_DELAY_MAX);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    fn leader_timeout(&self) -> Duration {
        let stagger = (LEADER_STAGGER + self.round_trip / 2) * u32::from(self.me.0);
        let timeout = LEADER_TIMEOUT + self.round_trip * LEADER_ROUND_TRIPS + stagger;
        timeout * self.backoff.factor() + self.disk_allowance
    }
}

impl LeaderBackoff {
    fn update(&mut self, position: u64, view: View) {
        // A new configuration is progress too. The rounds of its epoch begin far above the earlier ones, and
        // that jump must not count as a series of failed leaders.
        let is_new_epoch = View::first_in_epoch(view.epoch()).round > self.round;
        self.round = view.round;
        if is_new_epoch || self.progress.is_none_or(|(known, _)| known != position) {
            self.progress = Some((position, view.round));
        }
    }

    fn factor(&self) -> u32 {
        let views = self.progress.map_or(0, |(_, round)| self.round.saturating_sub(round));
        1 << views.saturating_sub(1).min(DOUBLINGS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::SECOND;

    #[test]
    fn leader_timeout_doubles_until_an_update_is_ordered() {
        let mut timers = Timers::new(ReplicaId(0), SECOND);
        let mut timeout = |position, round| {
            timers.backoff.update(position, View { round, ..View::NONE });
            timers.leader_timeout()
        };

        let timeouts =
            [timeout(0, 0), timeout(0, 1), timeout(0, 2), timeout(0, 99), timeout(1, 99)];

        assert_eq!(timeouts, [1, 1, 2, 32, 1].map(|factor| factor * LEADER_TIMEOUT));
    }

    #[test]
    fn new_epoch_resets_the_leader_timeout() {
        let mut timers = Timers::new(ReplicaId(0), SECOND);
        timers.backoff.update(0, View::NONE);

        timers.backoff.update(0, View { round: View::first_in_epoch(1).round + 1, ..View::NONE });

        assert_eq!(timers.leader_timeout(), LEADER_TIMEOUT);
    }
}
