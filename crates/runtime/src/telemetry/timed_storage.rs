//! Measures the duration of disk operations, and reports the free space.

use crate::telemetry::{DiskMetrics, Metrics};
use chinwag_node::{
    storage::{Checkpoint, Disk, SavedState, Storage, StorageError, StoredTime},
    transport::Clock,
    wire::FreeSpace,
};
use chinwag_proto::storage::Rows;
use std::{sync::Arc, time::Duration};

/// A storage wrapper that measures the duration of disk operations.
#[derive(Debug)]
pub struct TimedStorage<D, C> {
    storage: D,
    clock: C,
    times: DiskMetrics,
    checkpoint_began: Duration,
    last_sync_time: Duration,
}

impl<D: Storage, C: Clock> TimedStorage<D, C> {
    /// Wraps a storage, and reports its durations to these metrics.
    pub fn new(storage: D, clock: C, metrics: &Metrics) -> Self {
        Self {
            storage,
            clock,
            times: metrics.disk.clone(),
            checkpoint_began: Duration::ZERO,
            last_sync_time: Duration::ZERO,
        }
    }

    /// Runs an operation that writes, and lets other threads see how long it blocks.
    fn watched<T>(&mut self, operation: impl FnOnce(&mut D) -> T) -> T {
        self.times.watch.during(self.last_sync_time, || operation(&mut self.storage))
    }
}

impl<D, C> TimedStorage<D, C> {
    /// Returns the wrapped storage.
    pub fn inner_mut(&mut self) -> &mut D {
        &mut self.storage
    }
}

impl<D: Storage, C: Clock> Storage for TimedStorage<D, C> {
    fn load(&mut self) -> Result<SavedState, StorageError> {
        self.storage.load()
    }

    fn load_after_corruption(&mut self) -> Result<Option<SavedState>, StorageError> {
        self.storage.load_after_corruption()
    }

    fn check(&self) -> Result<(), StorageError> {
        self.storage.check()
    }

    fn append_summary(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        self.watched(|storage| storage.append_summary(summary))
    }

    fn close(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        self.watched(|storage| storage.close(summary))
    }

    fn store_time(&mut self, time: StoredTime) -> Result<(), StorageError> {
        self.watched(|storage| storage.store_time(time))
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.watched(|storage| storage.reserve(bytes))
    }

    fn reserve_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.watched(|storage| storage.reserve_for_update(bytes))
    }

    fn free_space(&self) -> Option<FreeSpace> {
        let space = self.storage.free_space();
        self.times.space_left.set(space.map_or(f64::NAN, |space| space.left_bytes() as f64));
        space
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        self.watched(|storage| storage.append(batch))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        let start = self.clock.now();
        let synced = self.watched(D::sync);
        self.last_sync_time = self.clock.now().saturating_sub(start);
        self.times.sync.observe(self.last_sync_time.as_secs_f64());
        synced
    }

    fn last_sync_time(&self) -> Duration {
        self.last_sync_time
    }

    fn begin_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), StorageError> {
        self.checkpoint_began = self.clock.now();
        self.watched(|storage| storage.begin_checkpoint(checkpoint))
    }

    fn finish_checkpoint(&mut self, wait: bool) -> Result<Option<Arc<dyn Rows>>, StorageError> {
        // A whole checkpoint can take long even on a fast disk.
        let rows = if wait {
            self.storage.finish_checkpoint(wait)?
        } else {
            self.watched(|storage| storage.finish_checkpoint(wait))?
        };
        if rows.is_some() {
            let took = self.clock.now().saturating_sub(self.checkpoint_began);
            self.times.checkpoint.observe(took.as_secs_f64());
        }
        Ok(rows)
    }

    fn scratch(&mut self) -> Option<&mut dyn Disk> {
        self.storage.scratch()
    }
}
