//! Periodically checks the bounds on time and memory, and the stop flag.

use crate::{
    options::Options,
    report::{SearchEnd, resident_bytes},
};
use std::{
    sync::atomic::Ordering::Relaxed,
    time::{Duration, Instant},
};

/// How often bounds are checked and progress is reported.
const TICK: Duration = Duration::from_millis(200);

/// Tracks the time and memory of a search against its bounds.
pub(super) struct Budget<'a> {
    options: &'a Options,
    started: Instant,
    last_check: Instant,
}

impl<'a> Budget<'a> {
    pub fn start(options: &'a Options) -> Self {
        let now = Instant::now();
        Budget { options, started: now, last_check: now }
    }

    pub fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns whether the next check is due. This call is cheap.
    pub fn is_due(&mut self) -> bool {
        let is_due = self.is_stopped() || self.last_check.elapsed() >= TICK;
        if is_due {
            self.last_check = Instant::now();
        }
        is_due
    }

    /// Returns the bound that the search has reached, if any. `own_bytes` is the current size of its tables.
    pub fn bound_met(&self, own_bytes: u64) -> Option<SearchEnd> {
        if self.is_stopped() {
            Some(SearchEnd::Stopped)
        } else if self.options.time_max.is_some_and(|max| self.elapsed() >= max) {
            Some(SearchEnd::Time)
        } else if self.options.memory_max.is_some_and(|max| own_bytes.max(resident_bytes()) > max) {
            Some(SearchEnd::Memory)
        } else {
            None
        }
    }

    fn is_stopped(&self) -> bool {
        self.options.stop.is_some_and(|stop| stop.load(Relaxed))
    }
}
