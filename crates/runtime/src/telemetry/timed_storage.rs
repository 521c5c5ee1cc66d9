//! Measures the duration of disk operations.

use crate::telemetry::{DiskMetrics, Metrics};
use chinwag_node::{
    storage::{Checkpoint, Disk, SavedState, Storage, StorageError},
    transport::Clock,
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
}

impl<D: Storage, C: Clock> TimedStorage<D, C> {
    /// Wraps a storage, and reports its durations to these metrics.
    pub fn new(storage: D, clock: C, metrics: &Metrics) -> Self {
        Self { storage, clock, times: metrics.disk.clone(), checkpoint_began: Duration::ZERO }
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
        self.storage.append_summary(summary)
    }

    fn close(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        self.storage.close(summary)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.storage.reserve(bytes)
    }

    fn reserve_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.storage.reserve_for_update(bytes)
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        self.storage.append(batch)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        let start = self.clock.now();
        let synced = self.storage.sync();
        self.times.sync.observe(self.clock.now().saturating_sub(start).as_secs_f64());
        synced
    }

    fn begin_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), StorageError> {
        self.checkpoint_began = self.clock.now();
        self.storage.begin_checkpoint(checkpoint)
    }

    fn finish_checkpoint(&mut self, wait: bool) -> Result<Option<Arc<dyn Rows>>, StorageError> {
        let rows = self.storage.finish_checkpoint(wait)?;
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
