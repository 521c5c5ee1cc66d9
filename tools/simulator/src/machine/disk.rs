//! The disk of a simulated replica. The production storage runs on it, inside a wrapper that records each
//! written change for the checker and can add a seeded bug.
//!
//! A *change* is an entry of the journal, and a *host* is the production code that runs one replica.
//! `damage.rs` simulates unreadable rows.

use crate::{
    machine::damage::{Damage, DamagedEngine},
    random::Random,
    seeded_bugs::{DiskBug, StorageBug},
};
use chinwag_node::{
    protocol::{Change, ServiceVTable},
    storage::{
        Checkpoint, Disk, Engine, FaultyDisk, FileStorage, SavedState, Storage, StorageError,
        decode_changes, encode_changes, journal_name, journal_number,
    },
};
use chinwag_proto::{causal::ReplicaId, membership::Membership, storage::Rows};
use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

/// A disk that can report a sync that it did not perform.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    /// The underlying disk, which can lose data, fill up and fail.
    pub disk: FaultyDisk,
    /// Whether syncs report success without any effect.
    pub fakes_syncs: bool,
    /// Whether a false sync was reported, so that confirmed data may be lost.
    pub has_faked_sync: bool,
    /// The rows that cannot be read. Copies of the disk share them.
    pub damage: SharedCell<Damage>,
    /// The seeded bug, if any.
    pub bug: Option<DiskBug>,
    /// Whether there is written data for which no sync was reported.
    pub dirty: bool,
    /// Whether there is written data that was not really synced.
    pub truly_dirty: bool,
    /// The number of requested syncs.
    pub syncs: u64,
    /// If set, receives the contents of the disk at the moment of a power loss. This is needed during
    /// recovery, because a function that fails there consumes the disk.
    pub remains: Option<SharedCell<Option<FaultyDisk>>>,
}

impl SimDisk {
    /// Limits the free space to this many bytes.
    pub fn fill(&mut self, room: usize) {
        self.disk.space = Some(self.disk.used() + room);
    }

    /// Saves the contents if power is lost at the step that was just performed.
    fn save_if_power_lost(&self) {
        let is_off = self.disk.fails_at.is_some_and(|at| self.disk.steps() >= at);
        if is_off && let Some(remains) = &self.remains {
            remains.lock().get_or_insert_with(|| self.disk.clone());
        }
    }

    /// Returns the disk after a power loss. Unsynced data is split into pieces of `piece` bytes, and
    /// `survives` decides which of them remain.
    pub fn lose_power(&self, piece: usize, survives: impl FnMut() -> bool) -> Self {
        let disk = self.disk.lose_power(piece, survives);
        Self {
            disk,
            has_faked_sync: self.has_faked_sync,
            damage: self.damage.clone(),
            bug: self.bug,
            ..Self::default()
        }
    }
}

impl Disk for SimDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.disk.read(name)
    }

    fn create(&mut self, name: &str) -> io::Result<()> {
        let result = self.disk.create(name);
        self.save_if_power_lost();
        result
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // Only the journal makes the disk dirty, because other files take effect only after a sync and a
        // rename.
        if journal_number(name).is_some() {
            self.dirty = true;
            self.truly_dirty = true;
        }
        let result = self.disk.write_at(name, offset, bytes);
        self.save_if_power_lost();
        result
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.syncs += 1;
        let bug_skips_sync = match self.bug {
            Some(DiskBug::SyncsEverySecondTime) => self.syncs.is_multiple_of(2),
            Some(DiskBug::SkipsDirectorySync) | None => false,
        };
        self.has_faked_sync |= self.fakes_syncs;

        let is_journal = journal_number(name).is_some();
        if self.fakes_syncs || bug_skips_sync {
            self.dirty &= !is_journal;
            return Ok(());
        }

        let result = self.disk.sync(name);
        self.save_if_power_lost();
        result?;
        self.dirty &= !is_journal;
        self.truly_dirty &= !is_journal;
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let result = self.disk.rename(from, to);
        self.save_if_power_lost();
        result
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        let result = self.disk.remove(name);
        self.save_if_power_lost();
        result
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        self.has_faked_sync |= self.fakes_syncs;
        if self.fakes_syncs || self.bug == Some(DiskBug::SkipsDirectorySync) {
            Ok(())
        } else {
            let result = self.disk.sync_directory();
            self.save_if_power_lost();
            result
        }
    }

    fn engine(&mut self, may_create: bool) -> Result<Box<dyn Engine>, StorageError> {
        Ok(Box::new(DamagedEngine::new(self.disk.engine(may_create)?, self.damage.clone())))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.disk.path(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        self.disk.names()
    }
}

/// A value that the simulator can still reach after a host has taken ownership of the storage or observer
/// that holds it.
#[derive(Clone, Debug, Default)]
pub struct SharedCell<T>(Arc<Mutex<T>>);

impl<T: Default> SharedCell<T> {
    /// Locks the value for reading or writing.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the value, and leaves the default.
    pub fn take(&self) -> T {
        std::mem::take(&mut self.lock())
    }
}

/// The changes that the host passed to its storage since the last check, by batch.
pub type Written = SharedCell<Vec<Vec<Change>>>;

/// The production storage on a simulated disk. It can also simulate a seeded bug of the storage.
#[derive(Debug)]
pub struct SimStorage {
    /// The production storage.
    pub file: FileStorage<SimDisk>,
    /// The seeded bug, if any.
    pub bug: Option<StorageBug>,
    /// The replica's identifier, and the membership of its cluster.
    pub me: (ReplicaId, Membership),
    /// The written changes.
    pub written: Written,
    /// How long each sync of the journal takes.
    pub sync_time: Duration,
    /// The time that the current step has spent in syncs.
    pub waited: Duration,
    /// The batch that a seeded bug holds back.
    pub delayed_batch: Option<Vec<u8>>,
    /// Decides how long each checkpoint takes.
    pub random: Random,
    /// The number of further polls for which the running checkpoint is reported as unfinished.
    pub polls_left: u64,
    /// The service whose operations are in the journal.
    pub service: &'static ServiceVTable,
}

impl SimStorage {
    /// Implements a seeded bug: rewrites the journal in place, so that a power loss in between destroys it.
    fn rewrite_journal(&mut self) -> io::Result<()> {
        let disk = self.file.disk();
        let last = disk.names()?.iter().filter_map(|name| journal_number(name)).max();
        let name = &journal_name(last.unwrap_or(1));
        let Some(bytes) = disk.read(name)? else { return Ok(()) };

        disk.create(name)?;
        disk.sync_directory()?;
        disk.write_at(name, 0, &bytes)?;
        disk.sync(name)
    }

    /// Returns the batch without the changes that came by gossip.
    fn without_gossip(&self, batch: &[u8]) -> Vec<u8> {
        let changes = decode_changes(self.service, self.me.1, batch).unwrap_or_default();
        let gossiped = |change: &Change| match change {
            Change::Log { records, .. } => records.iter().any(|r| r.origin != self.me.0),
            _ => false,
        };
        let kept: Vec<_> = changes.into_iter().filter(|change| !gossiped(change)).collect();
        encode_changes(&kept).unwrap_or_default()
    }
}

impl Storage for SimStorage {
    fn load(&mut self) -> Result<SavedState, StorageError> {
        if self.bug == Some(StorageBug::RecoversByRewriting) {
            self.rewrite_journal().map_err(|error| StorageError::Io {
                doing: "write it anew",
                path: PathBuf::from("journal"),
                error,
            })?;
        }

        let mut saved = self.file.load()?;
        match self.bug {
            Some(StorageBug::DropsTheLastBatch) => drop(saved.batches.pop()),
            Some(StorageBug::IgnoresCheckpoint) => {
                saved = SavedState { batches: saved.batches, ..SavedState::default() }
            }
            Some(StorageBug::IgnoresJournal) if saved.root.is_some() => saved.batches.clear(),
            _ => {}
        }
        Ok(saved)
    }

    fn load_after_corruption(&mut self) -> Result<Option<SavedState>, StorageError> {
        self.file.load_after_corruption()
    }

    fn check(&self) -> Result<(), StorageError> {
        self.file.check()
    }

    fn append_summary(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        // The summary of the replica's state, which serves to recover from corruption, does not make the disk
        // dirty. No message waits for its sync, so the checks must not wait either.
        let SimDisk { dirty, truly_dirty, .. } = *self.file.disk();
        let appended = self.file.append_summary(summary);
        self.file.disk().dirty &= dirty;
        self.file.disk().truly_dirty &= truly_dirty;
        appended
    }

    fn close(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        self.file.close(summary)
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), StorageError> {
        match self.bug {
            Some(StorageBug::ReservesNothing) => Ok(()),
            _ => self.file.reserve(bytes),
        }
    }

    fn reserve_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        match self.bug {
            Some(StorageBug::ReservesNothing) => Ok(()),
            _ => self.file.reserve_for_update(bytes),
        }
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        if let Ok(changes) = decode_changes(self.service, self.me.1, batch) {
            self.written.lock().push(changes);
        }

        match self.bug {
            Some(StorageBug::SkipsGossipRecords) => {
                let kept = self.without_gossip(batch);
                if kept.is_empty() { Ok(()) } else { self.file.append(&kept) }
            }
            Some(StorageBug::WritesLater) => {
                let before = self.delayed_batch.replace(batch.to_vec());
                before.map_or(Ok(()), |before| self.file.append(&before))
            }
            _ => self.file.append(batch),
        }
    }

    fn last_sync_time(&self) -> Duration {
        self.sync_time
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.waited += self.sync_time;
        match self.bug {
            Some(StorageBug::NeverSyncs) => {
                self.file.disk().dirty = false;
                Ok(())
            }
            _ => self.file.sync(),
        }
    }

    fn begin_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), StorageError> {
        self.polls_left = self.random.pick(&[0, 0, 1, 5, 40]);
        match self.bug {
            Some(StorageBug::SkipsCheckpoints) => Ok(()),
            _ => self.file.begin_checkpoint(checkpoint),
        }
    }

    fn finish_checkpoint(&mut self, wait: bool) -> Result<Option<Arc<dyn Rows>>, StorageError> {
        if !wait && self.polls_left > 0 {
            self.polls_left -= 1;
            return Ok(None);
        }
        match self.bug {
            // The bug returns the rows of the previous checkpoint.
            Some(StorageBug::SkipsCheckpoints) => Ok(Some(self.file.load()?.rows)),
            _ => self.file.finish_checkpoint(wait),
        }
    }

    fn scratch(&mut self) -> Option<&mut dyn Disk> {
        self.file.scratch()
    }
}
