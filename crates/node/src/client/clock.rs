//! Provides the wall-clock time that a session puts into its updates.
//!
//! A value's time to live counts from this time. The session therefore follows the clocks of the members,
//! because the members check their clocks against each other. An update that may set a deadline waits until
//! a member has reported its time. Other updates use the unchecked local clock until then.

use crate::transport::TimeOfDay;
use std::time::Duration;

/// Differences up to this many milliseconds count as noise, because status replies have varying delays. The
/// session's time moves backwards only for a larger difference.
const JITTER_MS: u64 = 250;

/// How long a session relies on a member's time. Its own monotonic clock drifts meanwhile, and the member may
/// have corrected its time.
const READING_LIFETIME: Duration = Duration::from_secs(30);

/// The latest readings of the local wall clock and of a member's, each advanced by the monotonic clock.
#[derive(Default)]
pub(super) struct SessionClock {
    local: Option<TimeOfDay>,
    /// The time from the latest status reply of a member.
    members: Option<TimeOfDay>,
    /// Until when that time needs no new reply. A jump of the local clock ends this early.
    valid_until: Duration,
    /// The uptime at which the program created the next update, if it was queued before its submission.
    posted_at: Option<Duration>,
    /// The time that all updates carry, whenever they are sent.
    frozen_ms: Option<u64>,
}

impl SessionClock {
    /// Records a reading of the local wall clock, in milliseconds since 1970. If the next update has waited
    /// in a queue, `posted_at` is the uptime at which the program created it.
    pub fn set_local_time(&mut self, now: Duration, time_ms: u64, posted_at: Option<Duration>) {
        // The monotonic clock stops while the machine is suspended, but the local clock may also have been
        // set. Only a member can tell. Until then we assume a sleep, because nothing expires early that way.
        if let Some(local) = self.local
            && let Some(members) = &mut self.members
        {
            let slept_ms = time_ms.saturating_sub(local.at(now));
            if slept_ms > JITTER_MS {
                *members = TimeOfDay::new(now, members.at(now).saturating_add(slept_ms));
                self.valid_until = Duration::ZERO;
            }
        }

        self.local = Some(TimeOfDay::new(now, time_ms));
        self.posted_at = posted_at;
    }

    /// Returns whether a member has reported its time recently, and the local clock has not jumped since.
    pub fn follows_members(&self, now: Duration) -> bool {
        now < self.valid_until
    }

    /// Follows the time in a member's status that has just arrived.
    pub fn on_status(&mut self, now: Duration, time_ms: u64) {
        self.valid_until = now + READING_LIFETIME;
        if let Some(members) = self.members {
            // A status that was longer on its way than the previous one shows a slightly earlier time.
            // Following it would move the session's time backwards.
            let behind_ms = members.at(now).saturating_sub(time_ms);
            if (1..=JITTER_MS).contains(&behind_ms) {
                return;
            }
        }

        self.members = Some(TimeOfDay::new(now, time_ms));
    }

    /// Returns the present time, and lets all updates carry it until the next call.
    pub fn freeze(&mut self, now: Duration) -> u64 {
        self.frozen_ms = None;
        *self.frozen_ms.insert(self.time_ms(now))
    }

    /// Returns the time for an update that is first sent now, in milliseconds since 1970.
    pub fn time_ms(&self, now: Duration) -> u64 {
        if let Some(frozen_ms) = self.frozen_ms {
            return frozen_ms;
        }

        let now_ms = self.members.or(self.local).map_or(0, |clock| clock.at(now));
        let Some(posted_at) = self.posted_at else { return now_ms };

        // A queued update carries the time of its creation. Its age leaves out a sleep, which only lets it
        // expire late. The wall clock would count that, but also each step by which it is set ahead.
        let age = now.saturating_sub(posted_at);
        now_ms.saturating_sub(age.as_millis().try_into().unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_the_members_passes_during_a_sleep() {
        let mut clock = SessionClock::default();
        clock.set_local_time(Duration::ZERO, 0, None);
        clock.on_status(Duration::ZERO, 500_000);

        let now = Duration::from_secs(1);
        clock.set_local_time(now, 60_000, None);

        assert_eq!((clock.time_ms(now), clock.follows_members(now)), (560_000, false));
    }

    #[test]
    fn old_time_of_a_member_needs_a_new_status() {
        let mut clock = SessionClock::default();

        clock.on_status(Duration::ZERO, 500_000);

        let follows = [29, 31].map(|seconds| clock.follows_members(Duration::from_secs(seconds)));
        assert_eq!(follows, [true, false]);
    }

    #[test]
    fn queued_update_does_not_age_by_a_jump() {
        let [posted_at, now] = [1, 4].map(Duration::from_secs);
        let mut clock = SessionClock::default();
        clock.set_local_time(posted_at, 1_000, None);

        clock.set_local_time(now, 400_000, Some(posted_at));
        clock.on_status(now, 500_000);

        assert_eq!(clock.time_ms(now), 497_000);
    }
}
