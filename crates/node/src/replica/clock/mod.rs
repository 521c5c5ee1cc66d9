//! Keeps what a member knows about the time of day: its own clock, those of its peers, and the time that it
//! has last trusted. The rule that chooses among them is [`ReplicaNode::trusted_time`], and `expiry.rs` acts
//! on the result.
//!
//! Each `now` is the uptime. Every reading advances with it, so the clocks need to be read only rarely.

mod routing;
#[cfg(test)]
mod tests;

use crate::{storage::StoredTime, transport::TimeOfDay, wire::ClockReading};
use chinwag_proto::{
    causal::ReplicaId,
    node::{CLOCK_TOLERANCE_MS, Clocks, KnownClock, ReplicaNode, TimeBasis, TrustedTime},
};
use std::{collections::BTreeMap, time::Duration};

/// How often a member stores its time. After a crash, its certain time is late by at most this much more than
/// its downtime.
const STORE_INTERVAL_MS: u64 = 10_000;

/// How long a member in doubt waits for the answers of its peers, before it gives clients a time anyway.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(1);

/// The clocks that one member knows.
#[derive(Default)]
pub(super) struct ClusterClock {
    /// `None` until [`ClusterClock::set_own`] is first called.
    own: Option<OwnClock>,
    /// The peers with which the member has contact, and their clocks once it has read them.
    peers: BTreeMap<ReplicaId, Option<RunningClock>>,
    /// The time that the member has last trusted, in this process or an earlier one.
    trusted: Option<RunningTime>,
    /// Whether a majority of clocks has agreed since this process started.
    has_had_majority: bool,
    store_at: Duration,
    compares_until: Duration,
}

#[derive(Clone, Copy)]
struct OwnClock {
    clock: RunningClock,
    /// The first reading since the start or the last jump. Many small steps away from it count as a jump too.
    first: TimeOfDay,
    /// The uptime of that reading.
    steady_since: Duration,
}

/// A [`KnownClock`] that advances with the uptime.
#[derive(Clone, Copy)]
struct RunningClock {
    time: TimeOfDay,
    is_good: bool,
}

/// A [`StoredTime`] that advances with the uptime.
#[derive(Clone, Copy)]
struct RunningTime {
    certain: TimeOfDay,
    latest: TimeOfDay,
}

impl ClusterClock {
    /// Creates the clock of a process that has just started, and has loaded this time.
    pub fn new(now: Duration, stored: Option<StoredTime>) -> Self {
        Self { trusted: stored.map(|time| RunningTime::new(now, time)), ..Self::default() }
    }

    /// Notes a reading of the member's own clock. Returns whether it has jumped against the uptime, so that
    /// the member must read the clocks of its peers again.
    pub fn set_own(&mut self, now: Duration, time_ms: u64) -> bool {
        let time = TimeOfDay::new(now, time_ms);
        if let Some(own) = &mut self.own
            && own.first.at(now).abs_diff(time_ms) <= CLOCK_TOLERANCE_MS
        {
            own.clock.time = time;
            return false;
        }

        let clock = RunningClock { time, is_good: false };
        let earlier = self.own.replace(OwnClock { clock, first: time, steady_since: now });
        let trusted = self.trusted_at(now);
        let Some(earlier) = earlier else {
            // The last process may have run for some time after it stored its time.
            if time_ms < trusted.latest_ms {
                let latest_ms = trusted.latest_ms.saturating_add(STORE_INTERVAL_MS);
                self.trusted = Some(RunningTime::new(now, StoredTime { latest_ms, ..trusted }));
            }
            return false;
        };

        // A member in doubt has counted deadlines from this clock too, and it may have been right.
        if self.peers.values().all(Option::is_none) {
            let latest_ms = trusted.latest_ms.max(earlier.clock.time.at(now));
            self.trusted = Some(RunningTime::new(now, StoredTime { latest_ms, ..trusted }));
        }

        // Either the clock was set, or the uptime has stood still while the machine slept. In the second
        // case, all readings are behind by the length of the sleep.
        self.peers.values_mut().for_each(|clock| *clock = None);
        self.compares_until = now + COMPARISON_TIMEOUT;
        true
    }

    /// Sets the peers with which the member has contact, and forgets the clocks of all others.
    pub fn set_peers(&mut self, now: Duration, node: &ReplicaNode, reachable: &[ReplicaId]) {
        self.peers.retain(|peer, _| reachable.contains(peer));
        for peer in reachable {
            self.peers.entry(*peer).or_default();
        }
        self.remember(now, node);
    }

    /// Notes the clock of a peer. `is_good` is `None` if the reading comes with a heartbeat, which does not
    /// say so. Returns whether to ask the peer for that, because its clock differs from the own one.
    pub fn on_reading(
        &mut self,
        now: Duration,
        node: &ReplicaNode,
        peer: ReplicaId,
        reading: ClockReading,
        is_good: Option<bool>,
    ) -> bool {
        // A late reply would make a right clock seem wrong, and one that spans a sleep does not look late.
        let (Some(own), Some(round_trip)) = (self.own, now.checked_sub(reading.asked_at)) else {
            return false;
        };
        if round_trip > Duration::from_millis(CLOCK_TOLERANCE_MS)
            || reading.asked_at < own.steady_since
        {
            return false;
        }

        let time = TimeOfDay::new(now - round_trip / 2, reading.time_ms);
        let earlier = self.peers.get(&peer).copied().flatten().map(|clock| clock.at(now));
        let stays_good =
            earlier.is_some_and(|clock| clock.is_good && clock.agrees_with(time.at(now)));
        self.peers
            .insert(peer, Some(RunningClock { time, is_good: is_good.unwrap_or(stays_good) }));
        self.remember(now, node);

        let must_ask = is_good.is_none() && !own.clock.at(now).agrees_with(time.at(now));
        if must_ask && earlier.is_none() {
            self.compares_until = now + COMPARISON_TIMEOUT;
        }
        must_ask
    }

    /// Returns the member's own clock.
    pub fn own(&self, now: Duration) -> Option<KnownClock> {
        Some(self.own?.clock.at(now))
    }

    /// Returns the time to trust. A read replica has none, because nothing checks its clock.
    pub fn time(&self, now: Duration, node: &ReplicaNode) -> Option<TrustedTime> {
        if node.is_read_replica() {
            return None;
        }

        let own = self.own(now)?;
        let mut peers: Vec<_> = self.peers.values().map(|clock| Some((*clock)?.at(now))).collect();
        let members = node.membership.members().count();
        // A member that knows the time counts absent peers as votes against a change. Otherwise two wrong
        // clocks of five would win as soon as two right ones were away.
        if self.has_had_majority {
            peers.resize(peers.len().max(members - 1), None);
        }

        let StoredTime { certain_ms, latest_ms } = self.trusted_at(now);
        Some(node.trusted_time(Clocks { own, peers: &peers, members, certain_ms, latest_ms }))
    }

    /// Returns whether the member knows the clock of any peer.
    pub fn hears_peer(&self) -> bool {
        self.peers.values().any(Option::is_some)
    }

    /// Returns whether a peer's clock differs from the member's own, and the member does not go by its own.
    pub fn is_own_disputed(&self, now: Duration, node: &ReplicaNode) -> bool {
        let (Some(own), Some(time)) = (self.own(now), self.time(now, node)) else { return false };
        let differs = |clock: &RunningClock| !own.agrees_with(clock.time.at(now));
        let is_trusted = own.agrees_with(time.earliest_ms) && own.agrees_with(time.latest_ms);
        !is_trusted && self.peers.values().flatten().any(differs)
    }

    /// Returns until when the member waits for answers that may end its doubt, if it does so now.
    pub fn compares_until(&self, now: Duration, node: &ReplicaNode) -> Option<Duration> {
        if now >= self.compares_until || self.peers.is_empty() {
            return None;
        }

        match self.time(now, node)?.basis {
            TimeBasis::Majority | TimeBasis::GoodClocks => None,
            TimeBasis::Disagreement | TimeBasis::StoredTime => Some(self.compares_until),
        }
    }

    /// Returns the time to store for the next start, if that is due or the member `is_stopping`.
    pub fn time_to_store(
        &mut self,
        now: Duration,
        node: &ReplicaNode,
        is_stopping: bool,
    ) -> Option<StoredTime> {
        // The only member always trusts its clock, and a read replica deletes nothing.
        let needs_time = node.membership.members().count() > 1 && !node.is_read_replica();
        if !needs_time || self.own.is_none() || (now < self.store_at && !is_stopping) {
            return None;
        }

        let time = self.trusted?.at(now);
        self.store_at = now + Duration::from_millis(STORE_INTERVAL_MS);
        Some(time)
    }

    /// Keeps the present time for a later doubt, and notes whether the own clock is good.
    fn remember(&mut self, now: Duration, node: &ReplicaNode) {
        let Some(TrustedTime { earliest_ms, latest_ms, basis }) = self.time(now, node) else {
            return;
        };
        let own = &mut self.own.as_mut().expect("a member with a time has a clock").clock;

        match basis {
            TimeBasis::Majority => {
                own.is_good = own.at(now).agrees_with(earliest_ms);
                self.has_had_majority = true;
            }
            // The clock of the only member stays good when a second member joins.
            TimeBasis::GoodClocks => own.is_good |= node.membership.members().count() == 1,
            TimeBasis::Disagreement => {}
            // The member has learnt nothing.
            TimeBasis::StoredTime => return,
        }
        self.trusted =
            Some(RunningTime::new(now, StoredTime { certain_ms: earliest_ms, latest_ms }));
    }

    /// Returns the time that the member has last trusted, plus the uptime since, or zero if it knows none.
    fn trusted_at(&self, now: Duration) -> StoredTime {
        self.trusted.map(|time| time.at(now)).unwrap_or_default()
    }
}

impl RunningClock {
    fn at(self, now: Duration) -> KnownClock {
        KnownClock { time_ms: self.time.at(now), is_good: self.is_good }
    }
}

impl RunningTime {
    fn new(now: Duration, time: StoredTime) -> Self {
        Self {
            certain: TimeOfDay::new(now, time.certain_ms),
            latest: TimeOfDay::new(now, time.latest_ms),
        }
    }

    fn at(self, now: Duration) -> StoredTime {
        StoredTime { certain_ms: self.certain.at(now), latest_ms: self.latest.at(now) }
    }
}
