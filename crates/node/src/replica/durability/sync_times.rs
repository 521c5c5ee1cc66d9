//! Judges the speed of the disk by its last syncs, for the operator and for the timeouts of consensus.
//!
//! A replica cannot notice a sync that never ends. `crates/runtime/src/telemetry/disk_watch.rs` reports that.

use crate::wire::SLOW_DISK_REMEDY;
use std::time::Duration;
use tracing::warn;

/// A sync that takes this long is slow. Even a rotating disk needs only a tenth of it.
pub const SLOW_SYNC: Duration = Duration::from_millis(200);

/// If the latest sync has taken this long, the disk counts as slow without a second sample.
const VERY_SLOW_SYNC: Duration = Duration::from_secs(1);

/// Slow syncs that add up to less than this are only a *stall*, such as a compaction can cause. A stall does
/// not make a member unready.
pub const STALL_MAX: Duration = Duration::from_secs(4);

/// The number of syncs by which the disk is judged.
const SAMPLES: usize = 8;

/// How long a slow disk is reported if no further sync follows, and how often the log mentions it.
const REPORTED_FOR: Duration = Duration::from_secs(60);

/// The durations of the last syncs of the journal.
#[derive(Debug, Default)]
pub(crate) struct SyncTimes {
    /// The latest one comes first.
    samples: [Duration; SAMPLES],
    /// The second longest sample, because even a healthy disk has a single slow sync now and then.
    recurring: Duration,
    /// The sum of the current series of slow syncs.
    slow_for: Duration,
    last_slow_at: Duration,
    warn_from: Duration,
}

impl SyncTimes {
    /// Records a sync, and warns if the disk is slow.
    pub fn record(&mut self, began_at: Duration, took: Duration) {
        self.samples.rotate_right(1);
        self.samples[0] = took;
        let mut sorted = self.samples;
        sorted.sort_unstable();
        self.recurring = sorted[SAMPLES - 2];

        let now = began_at + took;
        if self.has_series_ended(began_at) {
            self.slow_for = Duration::ZERO;
        }
        if took < SLOW_SYNC {
            return;
        }

        self.slow_for += took;
        self.last_slow_at = now;
        if let Some(ms) = self.slow_sync_ms(now)
            && now >= self.warn_from
        {
            self.warn_from = now + REPORTED_FOR;
            warn!("the disk is slow: syncs take {ms} ms. {SLOW_DISK_REMEDY}");
        }
    }

    /// Returns whether the series of slow syncs is over, after a sync that began at this time.
    fn has_series_ended(&self, began_at: Duration) -> bool {
        if began_at >= self.last_slow_at + REPORTED_FOR {
            return true;
        }

        // A disk that has stayed slow must prove more than one that has only stalled. Otherwise the readiness
        // of its member would flap.
        let fast_syncs_needed = if self.slow_for >= STALL_MAX { SAMPLES - 1 } else { 2 };
        self.samples[..fast_syncs_needed].iter().all(|took| *took < SLOW_SYNC)
    }

    /// Returns the sum of the current series of slow syncs, or zero if there is none.
    pub fn slow_for(&self, now: Duration) -> Duration {
        if now < self.last_slow_at + REPORTED_FOR { self.slow_for } else { Duration::ZERO }
    }

    /// Returns when the last slow sync has ended.
    pub fn last_slow_at(&self) -> Duration {
        self.last_slow_at
    }

    /// Returns the time to allow for the next sync.
    pub fn expected(&self) -> Duration {
        self.recurring.max(self.samples[0])
    }

    /// Returns how long recent syncs have taken, if the disk is slow.
    pub fn slow_sync_ms(&self, now: Duration) -> Option<u32> {
        let is_slow = self.recurring >= SLOW_SYNC || self.samples[0] >= VERY_SLOW_SYNC;
        let is_recent = now < self.last_slow_at + REPORTED_FOR;
        (is_slow && is_recent).then(|| self.expected().as_millis().try_into().unwrap_or(u32::MAX))
    }
}
