//! The time of a session's updates. It comes from the members, because deadlines count from it, and nobody
//! checks the clock of a client.

use crate::transport::TimeOfDay;
use std::time::Duration;

/// The time goes back only by more than this, in milliseconds, because statuses have different delays.
const JITTER_MS: u64 = 250;

/// The clocks of the program and of the members.
#[derive(Default)]
pub(super) struct SessionClock {
    own: Option<TimeOfDay>,
    members: Option<TimeOfDay>,
    /// When the program made the next update, by its own clock, if that was before the submission.
    posted_ms: Option<u64>,
}

impl SessionClock {
    pub fn set_own(&mut self, now: Duration, time_ms: u64, posted_ms: Option<u64>) {
        // The monotonic clock stops while the machine sleeps, so deadlines would be early until a status.
        let slept_ms = self.own.map_or(0, |own| time_ms.saturating_sub(own.at(now)));
        if let Some(members) = &mut self.members
            && slept_ms > JITTER_MS
        {
            *members = TimeOfDay::new(now, members.at(now).saturating_add(slept_ms));
        }

        self.own = Some(TimeOfDay::new(now, time_ms));
        self.posted_ms = posted_ms;
    }

    pub fn follows_members(&self) -> bool {
        self.members.is_some()
    }

    /// Follows the time in a member's status that has just arrived.
    pub fn on_status(&mut self, now: Duration, time_ms: u64) {
        let behind_ms = self.members.map_or(0, |known| known.at(now).saturating_sub(time_ms));
        if behind_ms == 0 || behind_ms > JITTER_MS {
            self.members = Some(TimeOfDay::new(now, time_ms));
        }
    }

    /// Returns the time for an update that is first sent now, in milliseconds since 1970.
    pub fn time_ms(&self, now: Duration) -> u64 {
        let own_ms = self.own.map_or(0, |own| own.at(now));
        let age_ms = self.posted_ms.map_or(0, |posted_ms| own_ms.saturating_sub(posted_ms));
        self.members.map_or(own_ms, |members| members.at(now)).saturating_sub(age_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_the_members_passes_during_a_sleep() {
        let mut clock = SessionClock::default();
        clock.set_own(Duration::ZERO, 0, None);
        clock.on_status(Duration::ZERO, 500_000);

        let now = Duration::from_secs(1);
        clock.set_own(now, 60_000, None);

        assert_eq!(clock.time_ms(now), 560_000);
    }
}
