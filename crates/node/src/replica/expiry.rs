//! Schedules the *sweeps* in which a member removes *overdue* values, whose time to live has passed.
//!
//! A wrong clock could remove values too early, so the member also tracks the clocks of its peers. The
//! protocol decides which time to trust, and makes the update that removes the values.
//!
//! See `src/node/expiry.rs` for these decisions, and `maintenance.rs` for the code that runs a sweep.

use super::{parts::HostParts, peers::Peers};
use crate::{transport::TimeOfDay, wire::ClockReading};
use chinwag_proto::{
    causal::ReplicaId,
    node::{CLOCK_TOLERANCE_MS, TrustedTime},
};
use std::{collections::BTreeMap, time::Duration};
use tracing::{info, warn};

/// How often a member looks for overdue values. Each removal costs a write to the journal.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The pause between sweeps while overdue values remain, during which clients are served.
const BACKLOG_PAUSE: Duration = Duration::from_millis(10);

/// A member delays its removals by this time plus a round trip for each reachable member with a lower id, so
/// that usually only one member removes a value.
const STAGGER: Duration = Duration::from_millis(400);

/// How long a starting member waits for a peer's clock reading before it trusts its own clock alone. After a
/// boot, the clock is wrong just while the network is down, because NTP needs the network too. This allows a
/// minute for the network, and time to connect.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(90);

/// The longest time for which a starting member ignores clients, while it removes the values that expired
/// when it was down.
const FIRST_SWEEP_TIMEOUT: Duration = Duration::from_secs(3);

/// The clocks that a member knows, and the schedule of its removals.
#[derive(Default)]
pub(super) struct Expiry {
    /// `None` until `Host::set_time_of_day` is first called.
    own_clock: Option<TimeOfDay>,
    peer_clocks: BTreeMap<ReplicaId, TimeOfDay>,
    started_at: Duration,
    sweep_at: Duration,
    has_backlog: bool,
    /// True once a sweep since the start has left no overdue values.
    has_swept: bool,
    /// True if the member has been the only one since its start, and so has had to trust its clock.
    was_only_member: bool,
    /// Whether the log says that the member acts on its clock alone, and no peer has been heard since.
    has_reported_alone: bool,
}

impl Expiry {
    pub fn set_clock(&mut self, now: Duration, time_ms: u64) {
        if self.own_clock.replace(TimeOfDay::new(now, time_ms)).is_none() {
            self.started_at = now;
        }
    }

    /// Reads this member's clock, for the reply to a heartbeat.
    pub fn reading(&self, now: Duration, asked_at: Duration) -> Option<ClockReading> {
        Some(ClockReading { asked_at, time_ms: self.own_clock?.at(now) })
    }

    /// Notes the clock of a peer, unless the reply is so late that a correct clock would seem wrong.
    pub fn on_reading(&mut self, now: Duration, peer: ReplicaId, reading: ClockReading) {
        if let Some(round_trip) = now.checked_sub(reading.asked_at)
            && round_trip <= Duration::from_millis(CLOCK_TOLERANCE_MS)
        {
            self.peer_clocks.insert(peer, TimeOfDay::new(now - round_trip / 2, reading.time_ms));
            self.has_reported_alone = false;
        }
    }

    /// Returns the time to trust, given this member's clock and those of the reachable peers.
    pub fn time(&self, cx: &HostParts, peers: &Peers) -> Option<TrustedTime> {
        let own_ms = self.own_clock?.at(cx.now);
        let mut peers_ms = self.times_ms(cx.now, reachable_peers(cx, peers));

        // A cut must not make the member forget that its clock is ahead. The old readings may be wrong by
        // now, so it uses only the closest: one clock cannot outvote its own, but only delay expiry.
        if peers_ms.is_empty() {
            let lost_ms = self.times_ms(cx.now, cx.machine.node().membership.members());
            peers_ms.extend(lost_ms.into_iter().min_by_key(|ms| ms.abs_diff(own_ms)));
        }
        Some(cx.machine.node().trusted_time(own_ms, &peers_ms))
    }

    /// Returns the present times of those of these peers whose clocks have been read.
    fn times_ms(&self, now: Duration, peers: impl Iterator<Item = ReplicaId>) -> Vec<u64> {
        let clocks = peers.filter_map(|peer| self.peer_clocks.get(&peer));
        clocks.map(|clock| clock.at(now)).collect()
    }

    /// Returns whether the member has started so recently that its network may still be coming up.
    pub fn is_starting(&self, now: Duration) -> bool {
        now < self.started_at + COMPARISON_TIMEOUT
    }

    /// Returns whether the member has just started, and a peer may still contradict its clock.
    pub fn awaits_comparison(&self, now: Duration) -> bool {
        self.peer_clocks.is_empty() && !self.was_only_member && self.is_starting(now)
    }

    /// Logs once if the member removes values although no peer can check its clock.
    pub fn on_removal(&mut self, cx: &HostParts, peers: &Peers) {
        if self.has_reported_alone || !self.times_ms(cx.now, reachable_peers(cx, peers)).is_empty()
        {
            return;
        }

        self.has_reported_alone = true;
        if is_only_member(cx) {
            info!("this member has no peer, so it deletes expired values by its own clock alone");
        } else {
            warn!(
                "this member hears no peer, so it deletes expired values by its own clock alone. If that \
                 clock is ahead, they expire early at all replicas"
            );
        }
    }

    /// Begins a sweep if one is due, and returns its cutoff in milliseconds since 1970. This member should
    /// remove the values that have expired by then.
    pub fn begin_sweep(&mut self, cx: &HostParts, peers: &Peers) -> Option<u64> {
        if cx.now < self.sweep_at {
            return None;
        }

        self.was_only_member |= is_only_member(cx);
        self.has_backlog = false;
        self.sweep_at =
            cx.now + if self.delays_clients(cx.now) { BACKLOG_PAUSE } else { SWEEP_INTERVAL };

        // Wait one more millisecond, because the time of an update is rounded down.
        let mut delay = Duration::from_millis(1);
        for _ in reachable_peers(cx, peers).filter(|peer| *peer < cx.machine.node().id) {
            delay += STAGGER + peers.longest_round_trip();
        }
        let delay_ms: u64 = delay.as_millis().try_into().ok()?;
        Some(self.time(cx, peers)?.earliest_ms.saturating_sub(delay_ms))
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

    /// Returns whether clients must wait, because they could read values that expired while the member was
    /// down.
    pub fn delays_clients(&self, now: Duration) -> bool {
        self.own_clock.is_some() && !self.has_swept && now < self.started_at + FIRST_SWEEP_TIMEOUT
    }

    /// Returns when to sweep again if the last sweep has left overdue values. Other sweeps set no deadline,
    /// and rely on the event loop's regular `Input::Tick`.
    pub fn deadline(&self) -> Option<Duration> {
        self.has_backlog.then_some(self.sweep_at)
    }
}

fn is_only_member(cx: &HostParts) -> bool {
    cx.machine.node().membership.members().count() == 1
}

/// Returns the other members that this one is in contact with.
fn reachable_peers(cx: &HostParts, peers: &Peers) -> impl Iterator<Item = ReplicaId> {
    let node = cx.machine.node();
    node.membership.members().filter(|peer| *peer != node.id && peers.is_responsive(*peer, cx.now))
}
