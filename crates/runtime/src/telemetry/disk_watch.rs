//! Shows other threads that a replica is waiting for its disk. The replica's own thread can then neither log
//! nor answer, so that a disk that hangs would look like a broken network.
//!
//! `timed_storage.rs` marks the waits. The log, the metrics, the health pages, the HTTP API and the transport
//! report them.

use crate::telemetry::WARN_INTERVAL;
use chinwag_node::{
    replica::{SLOW_SYNC, STALL_MAX},
    wire::SLOW_DISK_REMEDY,
};
use std::{
    io,
    panic::{self, AssertUnwindSafe},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    thread,
    time::{Duration, Instant},
};
use tracing::warn;

/// A wait of this length gets a warning while it still lasts.
const WARN_AFTER: Duration = Duration::from_secs(1);

/// A wait is *overdue* after twice the time of the last sync, and at the latest after this time.
const OVERDUE_AFTER_MAX: Duration = Duration::from_secs(6);

/// The wait of a replica for its disk. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskWatch(Arc<Mutex<Option<Wait>>>);

#[derive(Clone, Copy, Debug)]
struct Wait {
    since: Instant,
    expected: Duration,
}

impl DiskWatch {
    /// Runs an operation that may block on the disk, probably for the `expected` time.
    pub fn during<T>(&self, expected: Duration, operation: impl FnOnce() -> T) -> T {
        *self.lock() = Some(Wait { since: Instant::now(), expected });
        // Damaged rows unwind the stack, and the replica continues afterwards.
        let result = panic::catch_unwind(AssertUnwindSafe(operation));
        *self.lock() = None;
        result.unwrap_or_else(|cause| panic::resume_unwind(cause))
    }

    /// Returns how long the current wait has lasted, or zero if there is none.
    pub fn waited(&self) -> Duration {
        self.lock().map_or(Duration::ZERO, |wait| wait.since.elapsed())
    }

    /// Returns for how long the current wait has been overdue, or zero. A disk that is steadily slow is never
    /// overdue, because clients that left it would only repeat their requests.
    pub fn overdue_for(&self) -> Duration {
        let Some(wait) = *self.lock() else { return Duration::ZERO };
        wait.since.elapsed().saturating_sub((wait.expected * 2).min(OVERDUE_AFTER_MAX))
    }

    /// Returns whether the current wait is more than a stall, so that the replica counts as stopped.
    pub fn hangs(&self) -> bool {
        self.overdue_for() >= STALL_MAX
    }

    /// Returns whether the replica is in a wait that is long, or is expected to be.
    pub fn is_slow(&self) -> bool {
        self.lock().is_some_and(|wait| wait.expected.max(wait.since.elapsed()) >= SLOW_SYNC)
    }

    /// Starts a thread that warns of long waits. It ends soon after the last clone is dropped.
    pub fn log_long_waits(&self) -> io::Result<()> {
        let shared = Arc::downgrade(&self.0);
        let watch = move || {
            while let Some(waited) = shared.upgrade().map(|wait| Self(wait).waited()) {
                if waited < WARN_AFTER {
                    thread::sleep(WARN_AFTER - waited);
                } else {
                    warn!(
                        "the disk is slow or hangs: a write has waited {waited:.0?}. {SLOW_DISK_REMEDY}"
                    );
                    thread::sleep(WARN_INTERVAL);
                }
            }
        };
        thread::Builder::new().name("chinwag-disk".into()).spawn(watch).map(drop)
    }

    /// Pretends that a wait has lasted for this time.
    #[cfg(test)]
    pub fn set_wait(&self, waited: Duration, expected: Duration) {
        *self.lock() = Some(Wait { since: Instant::now() - waited, expected });
    }

    fn lock(&self) -> MutexGuard<'_, Option<Wait>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
