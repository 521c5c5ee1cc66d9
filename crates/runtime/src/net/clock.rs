//! The clock of the operating system.

use chinwag_node::transport::Clock;
use std::time::Duration;

/// How long a loop waits at most before it checks whether it should stop.
pub const STOP_POLL: Duration = Duration::from_millis(50);

/// A clock that measures the time since its creation.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock(std::time::Instant);

impl Default for SystemClock {
    fn default() -> Self {
        Self(std::time::Instant::now())
    }
}

impl Clock for SystemClock {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    fn time_ms(&self) -> u64 {
        let since_1970 = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        since_1970.as_millis().try_into().unwrap_or(u64::MAX)
    }
}
