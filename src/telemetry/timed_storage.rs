//! Measures the duration of disk operations.

use crate::{
    net::Clock,
    protocol::ReplicaId,
    storage::{Saved, Storage, StorageError},
    telemetry::DiskMetrics,
};

/// A storage wrapper that measures the duration of disk operations.
#[derive(Debug)]
pub struct TimedStorage<D, C> {
    storage: D,
    clock: C,
    times: DiskMetrics,
}

impl<D: Storage, C: Clock> TimedStorage<D, C> {
    /// Wraps a storage, and reports its durations to these metrics.
    pub fn new(storage: D, clock: C, metrics: &crate::telemetry::Metrics) -> Self {
        Self { storage, clock, times: metrics.disk.clone() }
    }
}

impl<D, C> TimedStorage<D, C> {
    /// The storage that is timed.
    pub fn timed(&mut self) -> &mut D {
        &mut self.storage
    }
}

impl<D: Storage, C: Clock> Storage for TimedStorage<D, C> {
    fn directories(&self) -> Vec<u32> {
        self.storage.directories()
    }

    fn pin(&mut self, peer: ReplicaId, directory: u32) -> Result<(), StorageError> {
        self.storage.pin(peer, directory)
    }

    fn load(&mut self) -> Result<Saved, StorageError> {
        self.storage.load()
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

    fn checkpoint(&mut self, snapshot: &[u8]) -> Result<(), StorageError> {
        let start = self.clock.now();
        let taken = self.storage.checkpoint(snapshot);
        self.times.checkpoint.observe(self.clock.now().saturating_sub(start).as_secs_f64());
        taken
    }
}
