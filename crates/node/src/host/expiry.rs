//! When a member removes overdue values, and which clocks it compares for that. The protocol decides which
//! time to trust, and makes the update.

use super::{context::Context, peers::Peers};
use crate::{transport::TimeOfDay, wire::ClockReading};
use chinwag_proto::{CLOCK_TOLERANCE_MS, ReplicaId, TrustedTime};
use std::{collections::BTreeMap, time::Duration};

/// How often a member looks for overdue values. Each removal costs a write to the journal.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The pause between the removals of a backlog, in which clients have their turn.
const BACKLOG_PAUSE: Duration = Duration::from_millis(10);

/// How much longer each further member waits, beside a round trip, so that usually only one removes a value.
const STAGGER: Duration = Duration::from_millis(400);

/// How long a member that starts waits for the clock of a peer, before it trusts its own one.
const COMPARISON_TIMEOUT: Duration = Duration::from_millis(1_500);

/// How long clients wait at most for the removal of the values that became overdue during a stop.
const FIRST_SWEEP_TIMEOUT: Duration = Duration::from_secs(3);

/// The clocks that a member knows, and the schedule of its removals.
#[derive(Default)]
pub(super) struct Expiry {
    /// `None` until the driver tells the time of day.
    own_clock: Option<TimeOfDay>,
    peer_clocks: BTreeMap<ReplicaId, TimeOfDay>,
    started_at: Duration,
    sweep_at: Duration,
    has_backlog: bool,
    /// Whether the member has been without overdue values at some time since its start.
    has_swept: bool,
}

impl Expiry {
    pub fn set_clock(&mut self, now: Duration, time_ms: u64) {
        if self.own_clock.replace(TimeOfDay::new(now, time_ms)).is_none() {
            self.started_at = now;
        }
    }

    /// Returns the reading of the own clock for the reply to a heartbeat.
    pub fn reading(&self, now: Duration, asked_at: Duration) -> Option<ClockReading> {
        Some(ClockReading { asked_at, time_ms: self.own_clock?.at(now) })
    }

    /// Notes the clock of a peer, unless the reply is so late that a correct clock would seem wrong.
    pub fn on_reading(&mut self, now: Duration, peer: ReplicaId, reading: ClockReading) {
        if let Some(round_trip) = now.checked_sub(reading.asked_at)
            && round_trip <= Duration::from_millis(CLOCK_TOLERANCE_MS)
        {
            self.peer_clocks.insert(peer, TimeOfDay::new(now - round_trip / 2, reading.time_ms));
        }
    }

    /// Returns the time that follows from the own clock and from those of the members that answer.
    pub fn time(&self, cx: &Context, peers: &Peers) -> Option<TrustedTime> {
        let own_ms = self.own_clock?.at(cx.now);
        let clocks = answering(cx, peers).filter_map(|peer| self.peer_clocks.get(&peer));
        let peers_ms: Vec<_> = clocks.map(|clock| clock.at(cx.now)).collect();
        Some(cx.machine.manager().trusted_time(own_ms, &peers_ms))
    }

    /// Returns whether the member has just started, and a peer may still contradict its clock.
    pub fn awaits_comparison(&self, cx: &Context) -> bool {
        self.peer_clocks.is_empty()
            && cx.machine.manager().membership.members().count() > 1
            && cx.now < self.started_at + COMPARISON_TIMEOUT
    }

    /// Returns the latest deadline that this member should act on, if it is time to look for overdue values.
    pub fn begin_sweep(&mut self, cx: &Context, peers: &Peers) -> Option<u64> {
        if cx.now < self.sweep_at {
            return None;
        }
        self.has_backlog = false;
        self.sweep_at =
            cx.now + if self.delays_clients(cx.now) { BACKLOG_PAUSE } else { SWEEP_INTERVAL };

        // The time of an update is rounded down.
        let mut delay = Duration::from_millis(1);
        for _ in answering(cx, peers).filter(|peer| *peer < cx.machine.manager().id) {
            delay += STAGGER + peers.longest_round_trip();
        }
        Some(self.time(cx, peers)?.earliest_ms.saturating_sub(delay.as_millis().try_into().ok()?))
    }

    /// Notes that a removal has left overdue values.
    pub fn on_backlog(&mut self, now: Duration) {
        self.has_backlog = true;
        self.sweep_at = now + BACKLOG_PAUSE;
    }

    /// Notes that no value is overdue.
    pub fn on_swept(&mut self) {
        self.has_swept = true;
    }

    /// Returns whether clients must wait, because they could get values whose time has passed during a stop.
    pub fn delays_clients(&self, now: Duration) -> bool {
        self.own_clock.is_some() && !self.has_swept && now < self.started_at + FIRST_SWEEP_TIMEOUT
    }

    /// Returns when to continue with a backlog. For other sweeps, the driver must tick regularly.
    pub fn deadline(&self) -> Option<Duration> {
        self.has_backlog.then_some(self.sweep_at)
    }
}

/// Returns the other members whose contact is not lost.
fn answering(cx: &Context, peers: &Peers) -> impl Iterator<Item = ReplicaId> {
    let manager = cx.machine.manager();
    manager.membership.members().filter(|peer| *peer != manager.id && peers.answers(*peer, cx.now))
}
