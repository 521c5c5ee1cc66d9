//! Reads a data directory without changing it, for `chinwag verify`, `dump`, `restore` and `salvage`.
//!
//! A directory holds an *identity* that names its replica, a *checkpoint* of the replica's state, and a
//! *journal* with the batches of later changes. A checkpoint consists of the rows of the service's tables and
//! a *root* with the remaining state. `chinwag_node::storage` defines these formats.

use crate::disk::{
    Locked,
    directory::{check_format, names_in, read_if_exists},
    lsm::{self, ReadOnlyTree},
};
use chinwag_node::{
    protocol::{Change, DurableState, ServiceVTable},
    storage::{
        FoundBatch, Identity, Progress, RESERVE, SavedState, StorageError, StoredReplica, TABLES,
        batch::read_batch,
        catch_read_failure,
        checkpoint::read_root,
        copy_name,
        disk::io_error,
        engine::MemoryRows,
        file_storage::{IDENTITY, NEXT_IDENTITY, check_owner, committed_identity},
        has_checksum, journal_number,
        journal_reader::{Journal, JournalMark, JournalOffset, STOPPED, SUMMARY},
        migration::{find_migration, recover_from},
        progress::with_progress,
        read_original_or_copy,
        salvage::DirectoryRemains,
    },
    wire::StateError,
};
use chinwag_proto::{membership::Membership, node::ReplicaNode, storage::Rows};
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
    /// The sequence number of the last batch that the checkpoint covers, and the checkpoint's encoded root.
    /// `None` if there is no checkpoint yet, or if it is damaged.
    pub checkpoint: Option<(u64, Vec<u8>)>,
    /// The batches after the checkpoint.
    pub batches: Vec<FoundBatch>,
    /// The size of an incomplete last batch, in bytes. Recovery discards it.
    pub torn_bytes: u64,
    /// The first corruption that was found. The data after it was not read.
    pub damage: Option<StorageError>,
    /// The damaged files that a replica repairs or replaces by itself.
    pub repairable: Vec<PathBuf>,
    tree: Option<Arc<ReadOnlyTree>>,
    _lock: Option<Locked>,
}

/// Reads the identity, the checkpoint's root and the journal of a stopped replica, and verifies its other
/// files. `progress` is called with the size of each verified file, in bytes.
///
/// Errors: the directory is in use, or has no readable identity. Other problems are reported in
/// [`Inspection::damage`].
pub fn inspect(directory: &Path, progress: &Progress) -> Result<Inspection, StorageError> {
    let _lock = lock(directory)?;
    let (identity, number) = read_identity(directory)?;

    let mut found = Inspection {
        identity,
        checkpoint: None,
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

/// Reads whatever is still intact in the data directory of a stopped replica.
///
/// The second value is a guard for the lock and for temporary files. Keep it alive while you use the first.
pub fn salvage_directory(
    directory: &Path,
    progress: &Progress,
) -> Result<(DirectoryRemains, impl Sized + use<>), StorageError> {
    let lock = lock(directory)?;
    let (identity, number) = read_identity(directory)?;

    let path = directory.join(TABLES);
    let (tables, links) = lsm::salvage_rows(&path, progress)?;
    let position = JournalOffset::from_surviving_rows(&tables, &path)?;
    let journal =
        Journal::salvage(&identity.header(number), position, &mut |name| read_in(directory, name))?;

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

/// Returns the directory's identity, and the random number that distinguishes it from other directories.
fn read_identity(directory: &Path) -> Result<(Identity, u64), StorageError> {
    check_format(directory)?;

    let path = directory.join(IDENTITY);
    let found = read_original_or_copy(IDENTITY, |name| read_if_exists(&directory.join(name)));
    match found.map_err(io_error("read it", &path))? {
        Some(bytes) => Identity::read(&path, &bytes),
        None => Err(StorageError::NoReplica { path: directory.into() }),
    }
}

fn read_in(directory: &Path, name: &str) -> Result<(PathBuf, Option<Vec<u8>>), StorageError> {
    let path = directory.join(name);
    read_if_exists(&path).map_err(io_error("read it", &path)).map(|bytes| (path, bytes))
}

/// Returns the damaged files whose content is also stored elsewhere.
fn redundant_damage(directory: &Path) -> Vec<PathBuf> {
    let is_damaged = |name: &String, bytes: Vec<u8>| {
        let has_copy = name.ends_with(&copy_name("")) || directory.join(copy_name(name)).exists();
        let is_mark = [SUMMARY, STOPPED].contains(&name.as_str());
        (has_copy && !has_checksum(&bytes))
            || (is_mark && JournalMark::decode_any(&bytes).is_none())
    };

    let names = names_in(directory).unwrap_or_default().into_iter();
    let small_files = names.filter(|name| name != RESERVE && journal_number(name).is_none());
    let damaged = small_files.filter(|name| {
        std::fs::read(directory.join(name)).is_ok_and(|bytes| is_damaged(name, bytes))
    });
    damaged.map(|name| directory.join(name)).collect()
}

impl Inspection {
    /// Reads the checkpoint and then the journal into `self`, stopping at the first error.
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

        let position = JournalOffset::from_rows(&**tree, &tables)?;
        if let (path, Some(next)) = read(NEXT_IDENTITY)?
            && let Some(next) = committed_identity(&path, &next, position)
        {
            self.identity = next;
        }
        check_owner(position, &self.identity, number, &tables)?;

        self.checkpoint =
            catch_read_failure(|| read_root(&**tree))?.map(|root| (position.sequence, root));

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

    /// Returns the state that the replica would recover on startup. Its tables are read lazily, and report
    /// the bytes that they read to `progress`.
    pub fn replica(
        &self,
        service: &'static ServiceVTable,
        progress: &Progress,
    ) -> Result<DurableState, StorageError> {
        let Identity { replica, ref types, .. } = self.identity;
        let node = ReplicaNode::new(replica, Membership::new(1));
        recover_from(service, types, &node, &self.saved(progress))
    }

    /// Converts the inspection into the source of a backup, which keeps the directory locked.
    pub(super) fn into_backup_source(self, progress: &Progress) -> StoredReplica {
        StoredReplica {
            saved: self.saved(progress),
            table_bytes: self.table_bytes(),
            identity: self.identity,
            lock: Box::new(self._lock),
        }
    }

    fn saved(&self, progress: &Progress) -> SavedState {
        let rows =
            self.tree.clone().map_or_else(MemoryRows::empty, |tree| with_progress(tree, progress));
        SavedState {
            root: self.checkpoint.as_ref().map(|(_, root)| root.clone()),
            rows,
            batches: self.batches.iter().map(|batch| batch.bytes.clone()).collect(),
            torn_bytes: 0,
        }
    }

    /// Decodes the changes in one journal batch.
    pub fn changes(
        &self,
        service: &'static ServiceVTable,
        batch: &FoundBatch,
    ) -> Result<Vec<Change>, StateError> {
        let types = &self.identity.types;
        find_migration(service, types)?;
        read_batch(service, Membership::new(1), types.types().version, &batch.bytes)
    }
}

impl fmt::Debug for Inspection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { identity, batches, damage, .. } = self;
        write!(f, "{}: {} batches, damage {damage:?}", identity.describe(), batches.len())
    }
}

/// Takes a shared lock, so that no replica can start and change the files while they are read. Returns `None`
/// if there is no lock file.
fn lock(directory: &Path) -> Result<Option<Locked>, StorageError> {
    let path: PathBuf = directory.join("lock");
    let file = match File::open(&path) {
        Ok(file) => file,
        Err(_) if !path.exists() => return Ok(None),
        Err(error) => return Err(io_error("open it", &path)(error)),
    };

    match file.try_lock_shared() {
        Ok(()) => Ok(Some(Locked(file))),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked { path }),
        Err(TryLockError::Error(error)) => Err(io_error("lock it", &path)(error)),
    }
}
