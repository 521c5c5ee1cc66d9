//! Judges the speed of the disk by its last syncs, for the operator and for the timeouts of consensus.
//!
//! A replica cannot notice a sync that never ends. `crates/runtime/src/telemetry/disk_watch.rs` reports that.

use crate::wire::SLOW_DISK_REMEDY;
use std::time::Duration;
use tracing::warn;

/// A sync that takes this long is slow. Even a rotating disk needs only a tenth of it.
pub const SLOW_SYNC: Duration = Duration::from_millis(200);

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
        if took < SLOW_SYNC {
            return;
        }

        let now = began_at + took;
        self.last_slow_at = now;
        if let Some(ms) = self.slow_sync_ms(now)
            && now >= self.warn_from
        {
            self.warn_from = now + REPORTED_FOR;
            warn!("the disk is slow: syncs take {ms} ms. {SLOW_DISK_REMEDY}");
        }
    }

    /// Returns the time to allow for the next sync.
    pub fn expected(&self) -> Duration {
        self.recurring.max(self.samples[0])
    }

    /// Returns how long recent syncs have taken, if the disk is slow.
    pub fn slow_sync_ms(&self, now: Duration) -> Option<u32> {
        let is_slow = self.recurring >= SLOW_SYNC && now < self.last_slow_at + REPORTED_FOR;
        is_slow.then(|| self.recurring.as_millis().try_into().unwrap_or(u32::MAX))
    }
}
