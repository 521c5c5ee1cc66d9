//! Schedules the *sweeps* in which a member removes *overdue* values, whose time to live has passed.
//!
//! A member that is alone and in doubt about the time removes old values late. But it can remove *recent*
//! values on time: those that it has written since the last update of another member, because an offset of
//! the clock cancels out, and those that it has had for all of their time to live.
//!
//! A replica that is left with overdue values refuses the queries that would read them. If it hid these
//! values instead, a client could overwrite live data that it believes to be absent.
//!
//! `clock/` says what time it is, and `maintenance.rs` runs a sweep.

use super::{clock::ClusterClock, parts::HostParts, peers::Peers};
use crate::transport::TimeOfDay;
use chinwag_proto::{
    node::{CLOCK_TOLERANCE_MS, TrustedTime},
    service::Recent,
};
use std::{mem, time::Duration};
use tracing::info;

/// How often a member looks for overdue values. Each removal costs a write to the journal.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// The pause between sweeps while overdue values remain, during which clients are served.
const BACKLOG_PAUSE: Duration = Duration::from_millis(10);

/// A member delays its removals by this time plus a round trip for each reachable member with a lower id, so
/// that usually only one member removes a value.
const STAGGER: Duration = Duration::from_millis(400);

/// How long a value may be overdue before its reads are refused. A member adds the delay of its removals.
const USUAL_DELAY_MS: u64 = 2_000;

/// Each sweep of recent values searches this far back again, because a write can arrive after its deadline.
const RECENT_OVERLAP_MS: u64 = 2_000;

/// How often a sweep searches all recent values, for those from before the steady period, and for writes that
/// came even later.
const RESCAN_INTERVAL: Duration = Duration::from_secs(10);

/// An update whose time is further behind the member's has not merely been retried.
const RETRY_LAG_MAX_MS: u64 = 30_000;

/// How long a replica waits for another one to remove its overdue values, before it counts as stuck.
const REMOVAL_AWAITED_FOR: Duration = Duration::from_secs(3);

/// The longest time for which a starting member ignores clients, while it removes the values that expired
/// when it was down.
const FIRST_SWEEP_TIMEOUT: Duration = Duration::from_secs(3);

/// The schedule of a member's removals, and the overdue values that they have left.
#[derive(Default)]
pub(super) struct Expiry {
    /// When the replica was first told the time of day. Until then, it does not sweep.
    started_at: Option<Duration>,
    sweep_at: Duration,
    steady: Option<SteadyPeriod>,
    /// The time up to which the recent values are removed, or zero if the next sweep must search all.
    recent_swept_ms: u64,
    rescan_at: Duration,
    /// A time at which the replica has overdue values that it should have removed, as of the last sweep.
    overdue_ms: Option<u64>,
    /// Since when each sweep has left such values, unless a backlog of its removals will reach them.
    overdue_since: Option<Duration>,
    has_backlog: bool,
    /// True once a sweep since the start has left no overdue values.
    has_swept: bool,
    /// Whether the log says that the only member acts on its clock alone.
    has_reported_alone: bool,
}

/// The period in which one clock has given the deadlines of all new values, and has not jumped ahead.
#[derive(Clone, Copy)]
struct SteadyPeriod {
    since: Duration,
    /// The member has had every value with a time from before this period at least since then.
    held_since: Duration,
    /// That clock, as of the last sweep.
    clock: TimeOfDay,
    /// By how much the earliest time that the member trusts is behind that clock.
    doubt_ms: u64,
    /// The number of applied updates that other members have accepted or ordered.
    foreign_updates: u128,
}

/// The times of one sweep, in milliseconds since 1970.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sweep {
    /// A member removes the values that have expired by this time. `None` at a read replica.
    pub cutoff_ms: Option<u64>,
    /// The further values that a member removes if it is alone, and doubts its clock.
    pub recent: Option<Recent>,
    /// The values that have expired by this time should be gone.
    pub overdue_ms: u64,
}

impl Expiry {
    /// Lets the sweeps begin, because the replica knows the time of day.
    pub fn begin(&mut self, now: Duration) {
        self.started_at.get_or_insert(now);
    }

    /// Makes a sweep urgent, because the machine may have slept.
    pub fn on_jump(&mut self) {
        self.sweep_at = Duration::ZERO;
    }

    /// Returns for how long the replica has been running.
    pub fn uptime(&self, now: Duration) -> Duration {
        now.saturating_sub(self.started_at.unwrap_or_default())
    }

    /// Logs once if the only member removes values, because no peer can check its clock.
    pub fn on_removal(&mut self, cx: &HostParts) {
        let is_only_member = cx.machine.node().membership.members().count() == 1;
        if is_only_member && !mem::replace(&mut self.has_reported_alone, true) {
            info!("this member has no peer, so it deletes expired values by its own clock alone");
        }
    }

    /// Returns whether it is time for the next sweep.
    pub fn is_due(&self, now: Duration) -> bool {
        self.started_at.is_some() && now >= self.sweep_at
    }

    /// Returns whether a sweep must precede the next request, because values may have expired unnoticed while
    /// the replica was down or did not run.
    pub fn is_urgent(&self, now: Duration) -> bool {
        let is_late = now >= self.sweep_at + Duration::from_millis(USUAL_DELAY_MS);
        self.delays_clients(now) || (self.started_at.is_some() && is_late)
    }

    /// Begins the sweep that is due.
    pub fn begin_sweep(
        &mut self,
        cx: &HostParts,
        peers: &Peers,
        clock: &ClusterClock,
    ) -> Option<Sweep> {
        let node = cx.machine.node();
        let own_ms = clock.own(cx.now)?.time_ms;

        self.has_backlog = false;
        self.sweep_at =
            cx.now + if self.delays_clients(cx.now) { BACKLOG_PAUSE } else { SWEEP_INTERVAL };
        let Some(time) = clock.time(cx.now, node) else {
            return Some(Sweep {
                cutoff_ms: None,
                recent: None,
                overdue_ms: own_ms.saturating_sub(USUAL_DELAY_MS),
            });
        };

        // Wait one more millisecond, because the time of an update is rounded down.
        let mut delay = Duration::from_millis(1);
        for _ in peers.responsive(cx.now).filter(|peer| *peer < node.id) {
            delay += STAGGER + peers.longest_round_trip();
        }
        let delayed = |ms: u64| ms.saturating_sub(millis(delay));

        let cutoff_ms = delayed(time.earliest_ms);
        let steady = self.continue_steady_period(cx, time);
        let recent = (!clock.hears_peer() && time.earliest_ms < time.latest_ms).then(|| {
            let now_ms = delayed(time.latest_ms);
            let swept_ms = self.recent_swept_ms.min(now_ms).saturating_sub(RECENT_OVERLAP_MS);
            Recent {
                written_from_ms: time.latest_ms.saturating_sub(millis(cx.now - steady.since)),
                ttl_ms_max: millis(cx.now - steady.held_since),
                deadlines_from_ms: swept_ms,
                now_ms,
            }
        });

        // The own clock counts, unless the member knows that it is wrong.
        let believed_ms = own_ms.clamp(time.earliest_ms, time.latest_ms);
        let usual_delay_ms = if self.delays_clients(cx.now) { 0 } else { USUAL_DELAY_MS };
        let overdue_ms = delayed(believed_ms).saturating_sub(usual_delay_ms);
        Some(Sweep { cutoff_ms: Some(cutoff_ms), recent, overdue_ms })
    }

    /// Returns the period in which all new values have got their deadlines from the clock of the latest time.
    fn continue_steady_period(&mut self, cx: &HostParts, time: TrustedTime) -> SteadyPeriod {
        let value_ts = cx.machine.durable().value_ts();
        let foreign_updates = value_ts.weight() - u128::from(value_ts.get(cx.machine.node().id));

        // Another member's clock has given the deadlines of its updates. They can arrive before that member
        // counts as reachable. And after a jump ahead, the own values would expire early.
        let (mut since, mut held_since) = (cx.now, cx.now);
        if let Some(earlier) = self.steady
            && earlier.foreign_updates == foreign_updates
            && time.latest_ms <= earlier.clock.at(cx.now) + CLOCK_TOLERANCE_MS
        {
            (since, held_since) = (earlier.since, earlier.held_since);
        }

        let clock = TimeOfDay::new(cx.now, time.latest_ms);
        let doubt_ms = time.latest_ms - time.earliest_ms;
        *self.steady.insert(SteadyPeriod { since, held_since, clock, doubt_ms, foreign_updates })
    }

    /// Notes the time of a client's update. If the client has it from another member's clock, the update must
    /// not count as recent, or its values would expire early by the difference.
    pub fn on_update(&mut self, now: Duration, time_ms: u64) {
        let Some(steady) = &mut self.steady else { return };
        let lag_ms = steady.clock.at(now).saturating_sub(time_ms);
        if lag_ms <= (steady.doubt_ms / 2).min(RETRY_LAG_MAX_MS) {
            return;
        }

        // Its time to live counts from now at the earliest. If its time lies within the steady period, it
        // would also pass for a value of that period.
        steady.held_since = now;
        if lag_ms <= millis(now - steady.since) {
            self.steady = None;
        }
    }

    /// Notes that a removal has left overdue values.
    pub fn on_backlog(&mut self, now: Duration) {
        self.has_backlog = true;
        self.sweep_at = now + BACKLOG_PAUSE;
    }

    /// Notes that this sweep has found nothing more to remove.
    pub fn on_complete(&mut self, sweep: Sweep) {
        self.recent_swept_ms = sweep.recent.map_or(0, |recent| recent.now_ms);
    }

    /// Notes whether this sweep has left values that should be gone, and schedules the next full search.
    pub fn end_sweep(&mut self, now: Duration, sweep: Sweep, has_overdue: bool) {
        let has_become_overdue = has_overdue && self.overdue_ms.is_none();
        self.overdue_ms = has_overdue.then_some(sweep.overdue_ms);
        let will_remove = self.has_backlog && sweep.cutoff_ms >= Some(sweep.overdue_ms);
        self.overdue_since =
            (has_overdue && !will_remove).then(|| self.overdue_since.unwrap_or(now));
        self.has_swept |= !has_overdue && !self.has_backlog;

        if has_become_overdue || now >= self.rescan_at {
            self.rescan_at = now + RESCAN_INTERVAL;
            self.recent_swept_ms = 0;
        }
    }

    /// Returns the time by which a query must not read overdue values, if the replica has any.
    pub fn overdue_ms(&self) -> Option<u64> {
        self.overdue_ms
    }

    /// Returns whether the replica has overdue values that nobody seems to remove, as when clocks disagree.
    pub fn is_stuck(&self, now: Duration) -> bool {
        self.overdue_since.is_some_and(|since| now >= since + REMOVAL_AWAITED_FOR)
    }

    /// Returns whether clients must wait, because they could read values that expired while the member was
    /// down.
    pub fn delays_clients(&self, now: Duration) -> bool {
        !self.has_swept && self.started_at.is_some_and(|at| now < at + FIRST_SWEEP_TIMEOUT)
    }

    /// Returns when to sweep again if the last sweep has left overdue values. Other sweeps set no deadline,
    /// and rely on the event loop's regular `Input::Tick`.
    pub fn deadline(&self) -> Option<Duration> {
        self.has_backlog.then_some(self.sweep_at)
    }
}

fn millis(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}
