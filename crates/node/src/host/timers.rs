//! The timers of the protocol and their durations. The other parts have deadlines of their own.

use crate::protocol::{Effects, ManagerState};
use chinwag_proto::{Phase, ReplicaId, Timer, View};
use std::{collections::BTreeMap, mem, time::Duration};

/// How long an ordered update may wait before its replica tries to replace the leader, beside four round
/// trips. The time doubles with each further leader that orders nothing, up to 32 times.
pub const LEADER_TIMEOUT: Duration = Duration::from_millis(400);

/// An update is forwarded, and waits for an election, for the open proposal and for its own one.
const LEADER_ROUND_TRIPS: u32 = 4;

/// How much longer each following replica waits, so that two of them rarely try at the same time, beside half
/// a round trip.
pub const LEADER_STAGGER: Duration = Duration::from_millis(60);

/// How often a leader asks again for missing votes, beside a time that follows from the round trip.
pub const VOTE_RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// How often a member whose value has timeouts reads its clock. Folds of counters follow at this interval.
const CLOCK_INTERVAL: Duration = Duration::from_millis(50);

/// The interval grows by this time with each timeout, because each reading visits all of them.
const CLOCK_INTERVAL_PER_TIMEOUT: Duration = Duration::from_micros(20);

/// How much of the delay of a reading counts. A suspended process could not take the renewals of leases.
const CLOCK_DELAY_MAX: Duration = Duration::from_secs(1);

/// How often the timeout for a leader doubles at most.
const DOUBLINGS_MAX: u64 = 5;

/// The running timers of a replica.
#[derive(Debug)]
pub(super) struct Timers {
    me: ReplicaId,
    gossip_interval: Duration,
    /// The round trip to the most distant voter.
    round_trip: Duration,
    deadlines: BTreeMap<Timer, Duration>,
    back_off: LeaderBackOff,
    /// The end of the last interval that was measured for timeouts.
    clock_read_at: Duration,
    clock_interval: Duration,
}

/// Doubles the timeout for a leader with each leader that has ordered nothing. Otherwise replicas would
/// replace each other forever if a large proposal or a long link takes more time than the timeout.
#[derive(Debug, Default)]
struct LeaderBackOff {
    /// The last position and the round in which the replica had it first, or `None` before the first step.
    progress: Option<(u64, u64)>,
    round: u64,
}

impl Timers {
    pub fn new(me: ReplicaId, gossip_interval: Duration) -> Self {
        let back_off = LeaderBackOff::default();
        Self {
            me,
            gossip_interval,
            round_trip: Duration::ZERO,
            deadlines: BTreeMap::new(),
            back_off,
            clock_read_at: Duration::ZERO,
            clock_interval: CLOCK_INTERVAL,
        }
    }

    pub fn set_round_trip(&mut self, longest: Duration) {
        self.round_trip = longest;
    }

    pub fn gossip_interval(&self) -> Duration {
        self.gossip_interval
    }

    /// Starts and cancels the timers of a step that has led to this state, and removes them from its effects.
    pub fn on_step(&mut self, now: Duration, state: &ManagerState, fx: &mut Effects) {
        let timeouts = state.sequencer.stopwatch.as_ref().map_or(0, |own| own.elapsed_ms.len());
        self.clock_interval =
            CLOCK_INTERVAL + CLOCK_INTERVAL_PER_TIMEOUT * timeouts.try_into().unwrap_or(u32::MAX);
        self.back_off.update(state.replica.replica_ts().ordered(), state.replica.votes().view);
        for timer in fx.start_timers.drain(..) {
            let duration = match (timer, &state.sequencer.phase) {
                (Timer::Order, Phase::Follower) => self.leader_timeout(),
                // The leader declines an immediate update after a fixed number of these intervals, and causal
                // updates wait until then. Together they last five round trips.
                (Timer::Order, Phase::Leader { barrier: Some(_), .. }) => {
                    VOTE_RETRY_INTERVAL + self.round_trip / 4
                }
                (Timer::Order, Phase::Candidate { .. } | Phase::Leader { .. }) => {
                    VOTE_RETRY_INTERVAL + self.round_trip * 3 / 2
                }
                (Timer::Gossip { .. } | Timer::Retry { .. }, _) => self.gossip_interval,
            };
            self.deadlines.insert(timer, now + duration);
        }
        for timer in fx.cancel_timers.drain(..) {
            self.cancel(timer);
        }
    }

    /// Starts timers that are due at once.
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

    /// Returns when the next interval for timeouts ends.
    pub fn clock_deadline(&self) -> Duration {
        self.clock_read_at + self.clock_interval
    }

    /// Ends the interval for timeouts, and returns its length in milliseconds, rounded down.
    pub fn read_clock(&mut self, now: Duration) -> u64 {
        let began = mem::replace(&mut self.clock_read_at, now);
        let elapsed = now.saturating_sub(began).min(self.clock_interval + CLOCK_DELAY_MAX);
        u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)
    }

    fn leader_timeout(&self) -> Duration {
        let stagger = (LEADER_STAGGER + self.round_trip / 2) * u32::from(self.me.0);
        (LEADER_TIMEOUT + self.round_trip * LEADER_ROUND_TRIPS + stagger) * self.back_off.factor()
    }
}

impl LeaderBackOff {
    fn update(&mut self, position: u64, view: View) {
        // A group record is progress too, and the rounds of its epoch begin far above the earlier ones.
        let is_new_epoch = View::first_of(view.epoch()).round > self.round;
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
    use crate::host::fixtures::SECOND;

    #[test]
    fn leader_timeout_doubles_until_an_update_is_ordered() {
        let mut timers = Timers::new(ReplicaId(0), SECOND);
        let mut timeout = |position, round| {
            timers.back_off.update(position, View { round, ..View::NONE });
            timers.leader_timeout()
        };

        let timeouts =
            [timeout(0, 0), timeout(0, 1), timeout(0, 2), timeout(0, 99), timeout(1, 99)];

        assert_eq!(timeouts, [1, 1, 2, 32, 1].map(|factor| factor * LEADER_TIMEOUT));
    }

    #[test]
    fn new_epoch_resets_the_leader_timeout() {
        let mut timers = Timers::new(ReplicaId(0), SECOND);
        timers.back_off.update(0, View::NONE);

        timers.back_off.update(0, View { round: View::first_of(1).round + 1, ..View::NONE });

        assert_eq!(timers.leader_timeout(), LEADER_TIMEOUT);
    }
}
