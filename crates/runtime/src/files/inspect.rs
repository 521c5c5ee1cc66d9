//! Reads a data directory without changing it, for `chinwag verify`, `dump`, `restore` and `salvage`.

use crate::files::{
    Locked,
    directory::{names_in, read_if_there},
    lsm::{self, ReadOnlyTree},
};
use chinwag_node::{
    protocol::{Change, Replica, ServiceTable},
    storage::{
        FoundBatch, Identity, Progress, RESERVE, Saved, StorageError, StoredReplica, TABLES,
        catch_read_failure,
        checkpoint::root_of,
        copy_name,
        disk::io_error,
        engine::MemoryRows,
        file_storage::{IDENTITY, NEXT_IDENTITY, check_owner, completed_change},
        has_checksum,
        journal::read_batch,
        journal_file::{Journal, Mark, Position, STOPPED, SUMMARY},
        journal_number,
        migration::{conversion, recover_from},
        progress::counted,
        read_either,
        salvage::DirectoryRemains,
    },
    wire::StateError,
};
use chinwag_proto::{Membership, ReplicaManager, Rows};
use std::{
    fmt,
    fs::{File, TryLockError},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The readable content of a data directory. No replica can start there while this value exists.
pub struct Inspection {
    /// The identity of the directory.
    pub identity: Identity,
    /// The number of the last batch in the checkpoint, and the root. `None` if there was no checkpoint yet,
    /// or if it is damaged.
    pub snapshot: Option<(u64, Vec<u8>)>,
    /// The batches after the checkpoint.
    pub batches: Vec<FoundBatch>,
    /// The size of an incomplete last batch, in bytes. Recovery discards it.
    pub torn_bytes: u64,
    /// The first damage. Data after it was not read.
    pub damage: Option<StorageError>,
    /// The damaged files that a replica repairs or replaces by itself.
    pub repairable: Vec<PathBuf>,
    tree: Option<Arc<ReadOnlyTree>>,
    _lock: Option<Locked>,
}

/// Reads the identity, the root and the journal of a directory that no process serves, and verifies its other
/// files. `progress` gets their sizes.
pub fn inspect(directory: &Path, progress: &Progress) -> Result<Inspection, StorageError> {
    let _lock = lock(directory)?;
    let (identity, number) = read_identity(directory)?;
    let mut found = Inspection {
        identity,
        snapshot: None,
        batches: Vec::new(),
        torn_bytes: 0,
        damage: None,
        tree: None,
        repairable: redundant_damage(directory),
        _lock,
    };
    found.damage = found.read(directory, number, progress).err();
    Ok(found)
}

/// Reads all that is left in a directory that no process serves. The result needs the second value.
pub fn read_remains(
    directory: &Path,
    progress: &Progress,
) -> Result<(DirectoryRemains, impl Sized + use<>), StorageError> {
    let lock = lock(directory)?;
    let (identity, number) = read_identity(directory)?;
    let path = directory.join(TABLES);
    let (tables, links) = lsm::read_remains(&path, progress)?;
    let position = Position::of_remains(&tables, &path)?;
    let journal =
        Journal::remains(&identity.header(number), position, &mut |name| read_in(directory, name))?;
    let lost_end = journal.damage.map(|damage| match damage {
        StorageError::Corrupt { path, offset, problem } => {
            format!("{}, byte {offset}: {problem}", path.display())
        }
        other => other.to_string(),
    });
    let summary = journal.mark.map(|mark| mark.summary);
    let remains = DirectoryRemains {
        path: directory.into(),
        identity,
        tables,
        summary,
        batches: journal.batches,
        last_summary: journal.stop.map(|mark| mark.summary),
        lost_end,
    };
    Ok((remains, (lock, links)))
}

fn read_identity(directory: &Path) -> Result<(Identity, u64), StorageError> {
    let path = directory.join(IDENTITY);
    let found = read_either(IDENTITY, |name| read_if_there(&directory.join(name)));
    match found.map_err(io_error("read it", &path))? {
        Some(bytes) => Identity::read(&path, &bytes),
        None => Err(StorageError::NoReplica { path: directory.into() }),
    }
}

fn read_in(directory: &Path, name: &str) -> Result<(PathBuf, Option<Vec<u8>>), StorageError> {
    let path = directory.join(name);
    read_if_there(&path).map_err(io_error("read it", &path)).map(|bytes| (path, bytes))
}

/// Returns the damaged files whose content stands in a second place.
fn redundant_damage(directory: &Path) -> Vec<PathBuf> {
    let is_damaged = |name: &String, bytes: Vec<u8>| {
        let has_copy = name.ends_with(&copy_name("")) || directory.join(copy_name(name)).exists();
        has_copy && !has_checksum(&bytes)
            || [SUMMARY, STOPPED].contains(&name.as_str()) && Mark::decode_any(&bytes).is_none()
    };
    let names = names_in(directory).unwrap_or_default().into_iter();
    let small = names.filter(|name| name != RESERVE && journal_number(name).is_none());
    let damaged = small.filter(|name| {
        std::fs::read(directory.join(name)).is_ok_and(|bytes| is_damaged(name, bytes))
    });
    damaged.map(|name| directory.join(name)).collect()
}

impl Inspection {
    fn read(
        &mut self,
        directory: &Path,
        number: u64,
        progress: &Progress,
    ) -> Result<(), StorageError> {
        let mut read = |name: &str| read_in(directory, name);
        let tables = directory.join(TABLES);
        let tree = self.tree.insert(Arc::new(ReadOnlyTree::open(&tables, progress)?));
        self.repairable.extend_from_slice(&tree.repairable);
        let position = Position::of(&**tree, &tables)?;
        if let (path, Some(next)) = read(NEXT_IDENTITY)?
            && let Some(next) = completed_change(&path, &next, position)
        {
            self.identity = next;
        }
        check_owner(position, &self.identity, number, &tables)?;
        self.snapshot =
            catch_read_failure(|| root_of(&**tree))?.map(|root| (position.sequence, root));
        let mut journal = Journal::default();
        let result = journal.read(&self.identity.header(number), position, &mut read);
        self.batches = journal.batches;
        self.torn_bytes = journal.files.last().map_or(0, |file| file.torn_bytes as u64);
        result
    }

    /// Returns the size of the files with the rows, in bytes.
    pub fn table_bytes(&self) -> u64 {
        self.tree.as_ref().map_or(0, |tree| tree.bytes())
    }

    /// Returns the replica that a start would recover. `progress` gets the size of the rows that its tables
    /// read later.
    pub fn replica(
        &self,
        service: &'static ServiceTable,
        progress: &Progress,
    ) -> Result<Replica, StorageError> {
        let Identity { replica, ref types, .. } = self.identity;
        recover_from(
            service,
            types,
            &ReplicaManager::new(replica, Membership::of(1)),
            &self.saved(progress),
        )
    }

    /// Returns the content for a backup, which keeps the lock.
    pub(super) fn into_backup_source(self, progress: &Progress) -> StoredReplica {
        StoredReplica {
            saved: self.saved(progress),
            table_bytes: self.table_bytes(),
            identity: self.identity,
            lock: Box::new(self._lock),
        }
    }

    fn saved(&self, progress: &Progress) -> Saved {
        let rows = self.tree.clone().map_or_else(MemoryRows::none, |tree| counted(tree, progress));
        Saved {
            snapshot: self.snapshot.as_ref().map(|(_, root)| root.clone()),
            rows,
            batches: self.batches.iter().map(|batch| batch.bytes.clone()).collect(),
            torn_bytes: 0,
        }
    }

    /// The changes of one batch.
    pub fn changes(
        &self,
        service: &'static ServiceTable,
        batch: &FoundBatch,
    ) -> Result<Vec<Change>, StateError> {
        let types = &self.identity.types;
        conversion(service, types)?;
        read_batch(service, Membership::of(1), types.types().version, &batch.bytes)
    }
}

impl fmt::Debug for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { identity, batches, damage, .. } = self;
        write!(f, "{}: {} batches, damage {damage:?}", identity.describe(), batches.len())
    }
}

/// Prevents that a replica starts in the meantime, because it would change the files.
fn lock(directory: &Path) -> Result<Option<Locked>, StorageError> {
    let path: PathBuf = directory.join("lock");
    let Ok(file) = File::open(&path) else { return Ok(None) };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(Locked(file))),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked { path }),
        Err(TryLockError::Error(error)) => Err(io_error("lock it", &path)(error)),
    }
}
