//! The disk of a simulated replica, with a record of its use. The storage on this disk is the deployed one.

use crate::{
    damage::{Damage, DamagedEngine},
    mutations::{DiskMutation, StorageMutation},
    random::Random,
};
use chinwag_node::{
    protocol::{Change, ServiceTable},
    storage::{
        Checkpoint, Disk, Engine, FaultyDisk, FileStorage, Saved, Storage, StorageError,
        decode_changes, encode_changes, journal_name, journal_number,
    },
};
use chinwag_proto::{Membership, ReplicaId, Rows};
use std::{
    io,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

/// A disk that can report a sync that it did not perform.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    /// The underlying disk, which can lose data, fill up and fail.
    pub disk: FaultyDisk,
    /// Whether syncs report success without any effect.
    pub lies: bool,
    /// Whether a false sync was reported, so that confirmed data may be lost.
    pub has_faked_sync: bool,
    /// The rows that cannot be read. Copies of the disk share them.
    pub damage: SharedCell<Damage>,
    /// The seeded bug, if any.
    pub mutation: Option<DiskMutation>,
    /// Whether there is written data for which no sync was reported.
    pub dirty: bool,
    /// Whether there is written data that was not really synced.
    pub truly_dirty: bool,
    /// The number of requested syncs.
    pub syncs: u64,
    /// Receives the contents of the disk at power loss, while the caller cannot get the disk back from a
    /// function.
    pub left: Option<SharedCell<Option<FaultyDisk>>>,
}

impl SimDisk {
    /// Limits the free space to this many bytes.
    pub fn fill(&mut self, room: usize) {
        self.disk.space = Some(self.disk.used() + room);
    }

    /// Saves the contents if power is lost at the step that was just performed.
    fn leave(&self) {
        let is_off = self.disk.fails_at.is_some_and(|at| self.disk.steps() >= at);
        if let (Some(left), true) = (&self.left, is_off) {
            left.lock().get_or_insert_with(|| self.disk.clone());
        }
    }

    /// Returns the disk after power loss.
    pub fn lose_power(&self, piece: usize, survives: impl FnMut() -> bool) -> Self {
        let disk = self.disk.lose_power(piece, survives);
        Self {
            disk,
            has_faked_sync: self.has_faked_sync,
            damage: self.damage.clone(),
            mutation: self.mutation,
            ..Self::default()
        }
    }
}

impl Disk for SimDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        self.disk.read(name)
    }

    fn create(&mut self, name: &str) -> io::Result<()> {
        let done = self.disk.create(name);
        self.leave();
        done
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // Other files count only after they are synced and renamed.
        if journal_number(name).is_some() {
            self.dirty = true;
            self.truly_dirty = true;
        }
        let done = self.disk.write_at(name, offset, bytes);
        self.leave();
        done
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.syncs += 1;
        let mutations = match self.mutation {
            Some(DiskMutation::SyncsEverySecondTime) => self.syncs.is_multiple_of(2),
            Some(DiskMutation::SkipsDirectorySync) | None => false,
        };
        self.has_faked_sync |= self.lies;
        let is_journal = journal_number(name).is_some();
        if self.lies || mutations {
            self.dirty &= !is_journal;
            return Ok(());
        }
        let done = self.disk.sync(name);
        self.leave();
        done?;
        self.dirty &= !is_journal;
        self.truly_dirty &= !is_journal;
        Ok(())
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let done = self.disk.rename(from, to);
        self.leave();
        done
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        let done = self.disk.remove(name);
        self.leave();
        done
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        self.has_faked_sync |= self.lies;
        if self.lies || self.mutation == Some(DiskMutation::SkipsDirectorySync) {
            Ok(())
        } else {
            let done = self.disk.sync_directory();
            self.leave();
            done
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

/// A value that a run shares with the storage or the observer that a host owns.
#[derive(Clone, Debug, Default)]
pub struct SharedCell<T>(Arc<Mutex<T>>);

impl<T: Default> SharedCell<T> {
    /// Returns the value for a change.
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

/// The deployed storage on a simulated disk. It can also simulate a seeded bug of the storage.
#[derive(Debug)]
pub struct SimStorage {
    /// The deployed storage.
    pub file: FileStorage<SimDisk>,
    /// The seeded bug, if any.
    pub mutation: Option<StorageMutation>,
    /// The replica and its group.
    pub me: (ReplicaId, Membership),
    /// The written changes.
    pub written: Written,
    /// The batch that a seeded bug holds back.
    pub late: Option<Vec<u8>>,
    /// Decides how long each checkpoint takes.
    pub random: Random,
    /// How often the host is still told that the running checkpoint has not ended.
    pub polls_left: u64,
    /// The service whose operations are in the journal.
    pub service: &'static ServiceTable,
}

impl SimStorage {
    /// A seeded bug: replaces the journal by an equal one, but the disk has no journal in between.
    fn write_anew(&mut self) -> io::Result<()> {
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
    fn load(&mut self) -> Result<Saved, StorageError> {
        if self.mutation == Some(StorageMutation::RecoversByRewriting) {
            self.write_anew().map_err(|error| StorageError::Io {
                doing: "write it anew",
                path: PathBuf::from("journal"),
                error,
            })?;
        }
        let mut saved = self.file.load()?;
        match self.mutation {
            Some(StorageMutation::DropsTheLastBatch) => drop(saved.batches.pop()),
            Some(StorageMutation::IgnoresCheckpoint) => {
                saved = Saved { batches: saved.batches, ..Saved::default() }
            }
            Some(StorageMutation::IgnoresJournal) if saved.snapshot.is_some() => {
                saved.batches.clear()
            }
            _ => {}
        }
        Ok(saved)
    }

    fn load_remains(&mut self) -> Result<Option<Saved>, StorageError> {
        self.file.load_remains()
    }

    fn check(&self) -> Result<(), StorageError> {
        self.file.check()
    }

    fn append_summary(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        // No message waits for a summary, so the checks must not wait for its sync either.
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
        match self.mutation {
            Some(StorageMutation::ReservesNothing) => Ok(()),
            _ => self.file.reserve(bytes),
        }
    }

    fn reserve_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        match self.mutation {
            Some(StorageMutation::ReservesNothing) => Ok(()),
            _ => self.file.reserve_for_update(bytes),
        }
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        if let Ok(changes) = decode_changes(self.service, self.me.1, batch) {
            self.written.lock().push(changes);
        }
        match self.mutation {
            Some(StorageMutation::SkipsGossipRecords) => {
                let kept = self.without_gossip(batch);
                if kept.is_empty() { Ok(()) } else { self.file.append(&kept) }
            }
            Some(StorageMutation::WritesLater) => {
                let before = self.late.replace(batch.to_vec());
                before.map_or(Ok(()), |before| self.file.append(&before))
            }
            _ => self.file.append(batch),
        }
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        match self.mutation {
            Some(StorageMutation::NeverSyncs) => {
                self.file.disk().dirty = false;
                Ok(())
            }
            _ => self.file.sync(),
        }
    }

    fn begin_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), StorageError> {
        self.polls_left = self.random.pick(&[0, 0, 1, 5, 40]);
        match self.mutation {
            Some(StorageMutation::SkipsCheckpoints) => Ok(()),
            _ => self.file.begin_checkpoint(checkpoint),
        }
    }

    fn finish_checkpoint(&mut self, wait: bool) -> Result<Option<Arc<dyn Rows>>, StorageError> {
        if !wait && self.polls_left > 0 {
            self.polls_left -= 1;
            return Ok(None);
        }
        match self.mutation {
            // The storage reports the rows of the checkpoint before.
            Some(StorageMutation::SkipsCheckpoints) => Ok(Some(self.file.load()?.rows)),
            _ => self.file.finish_checkpoint(wait),
        }
    }

    fn scratch(&mut self) -> Option<&mut dyn Disk> {
        self.file.scratch()
    }
}
