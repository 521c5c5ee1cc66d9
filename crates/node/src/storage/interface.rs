//! The interface through which a host (the replica's event loop) persists its replica, the errors of that
//! interface, and an in-memory implementation. [`FileStorage`](super::FileStorage) is the implementation on
//! disk. The [parent module](super) defines *journal*, *batch*, *checkpoint* and *summary*.

use crate::{
    storage::{
        Checkpoint, Disk, StoredTime, checkpoint::read_root, disk::with_remedy, engine::MemoryRows,
    },
    wire::{FreeSpace, StateError},
};
use chinwag_proto::{
    service::ServiceTypes,
    storage::{ReadFailure, Rows},
};
use std::{cmp::Ordering, io, path::PathBuf, sync::Arc, time::Duration};

/// The version of the disk format. A directory of another version is refused.
pub const FORMAT_VERSION: u16 = 18;

/// The advice for a damaged data directory.
pub const REMEDY: &str = "A running replica repairs itself from an intact member. If it does not, and a \
    quorum is intact, stop it, and replace it with `chinwag remove` and `chinwag serve --join`. Without \
    such a quorum, stop all members, run `chinwag salvage DIR... --to FILE` with all their directories, and \
    `chinwag restore` that file or a backup";

/// Durable storage of one replica.
pub trait Storage {
    /// Returns the last checkpoint and every complete batch after it. If a checkpoint is being written, waits
    /// for it first.
    fn load(&mut self) -> Result<SavedState, StorageError>;

    /// Loads what has survived corruption: the root of a checkpoint or a
    /// [summary](chinwag_proto::node::DurableState::summary), and all batches after it. Returns `None` if a
    /// batch may be missing. The next checkpoint must install a peer's snapshot.
    fn load_after_corruption(&mut self) -> Result<Option<SavedState>, StorageError> {
        Ok(None)
    }

    /// Reports errors that any thread has met in the storage. [`StorageError::Unreadable`] means that rows
    /// are corrupted, and persists until a peer's snapshot has replaced them. After any other error, the host
    /// must stop.
    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Appends the replica's current summary to the journal, so that its consensus votes survive corruption
    /// of the earlier batches. It becomes durable with the next batch. Errors are the same as for
    /// [`Storage::append`].
    fn append_summary(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        let _ = summary;
        Ok(())
    }

    /// Syncs the journal, and records its end and the replica's summary in a separate file. This lets
    /// recovery tell lost batches from a torn write. The storage stays usable: the next write removes that
    /// file first.
    fn close(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        let _ = summary;
        Ok(())
    }

    /// Stores the time of day for the next start, unless the disk is full.
    fn store_time(&mut self, time: StoredTime) -> Result<(), StorageError> {
        self.scratch().map_or(Ok(()), |disk| super::stored_time::store(disk, time))
    }

    /// Returns the last time that [`Storage::store_time`] has stored, if it has survived.
    fn load_time(&mut self) -> Option<StoredTime> {
        self.scratch().and_then(super::stored_time::load)
    }

    /// Reserves space for a batch of up to `bytes` bytes, so that appending it cannot find the disk full.
    /// After [`StorageError::NoSpace`], nothing has changed, and the call can be retried.
    fn reserve(&mut self, bytes: usize) -> Result<(), StorageError>;

    /// Reserves space for a batch with client updates. It leaves a reserve for gossip, removals and
    /// checkpoints, because these can free space. Errors are the same as for [`Storage::reserve`].
    fn reserve_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.reserve(bytes)
    }

    /// Measures the space that [`Storage::reserve_for_update`] requires and finds, if the disk tells it.
    fn free_space(&self) -> Option<FreeSpace> {
        None
    }

    /// Appends a non-empty batch, which is durable once [`Storage::sync`] has returned. After an error the
    /// host must stop, because it is unknown whether the batch was written.
    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError>;

    /// Returns when all batches would survive a power failure. After an error the replica must stop. A
    /// failed sync is never retried, because the system may have discarded the data.
    fn sync(&mut self) -> Result<(), StorageError>;

    /// Returns how long the last [`Storage::sync`] took, or zero if this storage has no clock.
    fn last_sync_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Syncs the journal, and starts writing a checkpoint that supersedes the previous one and all batches so
    /// far. Batches can be appended meanwhile, but only one checkpoint may run at a time.
    ///
    /// After [`StorageError::NoSpace`] the stored state is still complete, and no checkpoint is running.
    fn begin_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), StorageError>;

    /// Returns the rows of the running checkpoint if it has become durable, and `None` otherwise. If `wait`
    /// is true, blocks until the checkpoint has finished.
    ///
    /// After [`StorageError::NoSpace`] and [`StorageError::State`] the stored state is still complete, and no
    /// checkpoint is running.
    fn finish_checkpoint(&mut self, wait: bool) -> Result<Option<Arc<dyn Rows>>, StorageError>;

    /// Writes a checkpoint, and returns its rows when it is durable.
    fn checkpoint(&mut self, checkpoint: Checkpoint) -> Result<Arc<dyn Rows>, StorageError> {
        self.begin_checkpoint(checkpoint)?;
        Ok(self.finish_checkpoint(/* wait */ true)?.expect("a checkpoint is running"))
    }

    /// Returns a disk for temporary files that may be too large for memory, if this storage has one.
    fn scratch(&mut self) -> Option<&mut dyn Disk> {
        None
    }
}

/// The state that a storage has loaded, still in encoded form.
#[derive(Clone, Debug)]
pub struct SavedState {
    /// The root of the last checkpoint: the encoded state without the rows of its tables. `None` before the
    /// first checkpoint.
    pub root: Option<Vec<u8>>,
    /// All rows of the last checkpoint.
    pub rows: Arc<dyn Rows>,
    /// The batches after the checkpoint.
    pub batches: Vec<Vec<u8>>,
    /// The size of an incomplete last batch that was discarded, in bytes.
    pub torn_bytes: u64,
}

impl SavedState {
    /// Returns the checkpoint in these rows, without later batches.
    pub(crate) fn from_checkpoint(rows: Arc<dyn Rows>) -> Result<Self, StorageError> {
        let root = super::catch_read_failure(|| read_root(&*rows))?;
        Ok(Self { root, rows, batches: Vec::new(), torn_bytes: 0 })
    }
}

impl Default for SavedState {
    fn default() -> Self {
        Self { root: None, rows: MemoryRows::empty(), batches: Vec::new(), torn_bytes: 0 }
    }
}

/// The reason why a storage operation failed. The host must stop, unless the operation documents the error as
/// recoverable.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// A system call failed.
    #[error("{path}: {doing}: {}", with_remedy(error))]
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The affected file.
        path: PathBuf,
        /// The error of the system.
        error: io::Error,
    },
    /// The content of a file is damaged.
    #[error("{path}: corrupt at byte {offset}: {problem}. {REMEDY}")]
    Corrupt {
        /// The damaged file.
        path: PathBuf,
        /// The offset of the damage, in bytes.
        offset: u64,
        /// The damage.
        problem: &'static str,
    },
    /// The directory contains no replica, and initialisation was not requested.
    #[error(
        "{path}: no replica is here. Mount the directory. A new replica, or one that has lost its data, \
         needs `chinwag init --join ADDRESS` first. Leave out --join only for a new cluster"
    )]
    Uninitialised {
        /// The directory.
        path: PathBuf,
    },
    /// There is no data directory and no backup at this path.
    #[error("{path}: is neither a backup nor the data directory of a replica")]
    NoReplica {
        /// The path.
        path: PathBuf,
    },
    /// Initialisation was requested, but the directory already contains a replica.
    #[error("{path}: a replica is here already")]
    Initialised {
        /// The directory.
        path: PathBuf,
    },
    /// A replica is to be created or restored, and the directory is not empty.
    #[error(
        "{path}: already exists, but this needs an empty data directory. Nothing was changed. \
         Move the directory away first"
    )]
    NotEmpty {
        /// The existing file.
        path: PathBuf,
    },
    /// The directory is another replica's.
    #[error("{path}: belongs to `{found}`, but the config file says `{expected}`")]
    Foreign {
        /// The file with the identity.
        path: PathBuf,
        /// The identity in the directory.
        found: String,
        /// The identity in the config file.
        expected: String,
    },
    /// The stored data has a different schema than this version of the service.
    #[error(
        "{path}: nothing was changed. {}",
        describe_types(service, found.version, expected.version, change)
    )]
    Types {
        /// The file that names the types.
        path: PathBuf,
        /// The service's name.
        service: String,
        /// The types of the data.
        found: ServiceTypes,
        /// The types of the service.
        expected: ServiceTypes,
        /// The first place in which the types differ.
        change: String,
    },
    /// The directory has another disk format version.
    #[error("{path}: {}", describe_format("disk", *found, FORMAT_VERSION))]
    Version {
        /// The file that names the version.
        path: PathBuf,
        /// The format version of the directory.
        found: u16,
    },
    /// No space is left. Nothing was changed.
    #[error("{path}: no space is left for it. Nothing was changed. Free some space, and try again")]
    NoSpace {
        /// The file that could not grow.
        path: PathBuf,
    },
    /// The rows of a table cannot be read.
    #[error(transparent)]
    Unreadable(#[from] ReadFailure),
    /// The service cannot encode or decode its data. Nothing was changed.
    #[error(transparent)]
    State(#[from] StateError),
    /// A row or a batch exceeds [`FRAME_BYTES_MAX`](super::FRAME_BYTES_MAX). Nothing was changed.
    #[error("a row or a batch takes {bytes} bytes, and must be smaller than 4 GiB. Split the row")]
    TooLarge {
        /// The size of the data, in bytes.
        bytes: usize,
    },
    /// The disk failed earlier in this process, and is not tried again.
    #[error("{path}: not written, because of an earlier disk failure")]
    FailedBefore {
        /// The file that was not written.
        path: PathBuf,
    },
    /// An operation of the engine has failed, so the content of its files is unknown.
    #[error("{cause}. Nothing more is written. Remove the cause, and start the replica again")]
    EngineFailed {
        /// The first error.
        cause: String,
    },
    /// Another process has locked the directory.
    #[error("{path}: another process uses this directory")]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
}

impl StorageError {
    /// Returns whether the stored state is known to be unchanged after a write failed with this error.
    pub fn is_rolled_back(&self) -> bool {
        matches!(self, Self::NoSpace { .. } | Self::State(_) | Self::Unreadable(_))
    }
}

/// Explains why this program refuses data in the format `found`, and how to continue.
pub(super) fn describe_format(kind: &str, found: u16, own: u16) -> String {
    let remedy = if found > own {
        "A newer version of chinwag has written it. Use that version, or restore a backup from before the \
         upgrade"
    } else {
        "It is older than chinwag 0.1. Serve it with the program that wrote it, and copy the data to a new \
         cluster: those of the store with `chinwag export` and `chinwag import`, and others with a client"
    };
    format!(
        "has {kind} format {found}, and this program reads {own}. Nothing was changed. {remedy}"
    )
}

fn describe_types(service: &str, written: u32, now: u32, change: &str) -> String {
    let remedy = match written.cmp(&now) {
        Ordering::Less => format!(
            "this is {service} {now}, which cannot read them. If the types have only gained variants, and \
             fields with defaults, add `const COMPATIBLE_SINCE: u32 = {written};` to the service. Otherwise \
             return a migration from version {written}, with exactly its types, in `Service::migrations`"
        ),
        Ordering::Greater => format!("this is {service} {now}. Use the newer program"),
        Ordering::Equal => format!(
            "since then the types of the service have changed, but not its version: {change}. Increase \
             `Service::VERSION`, or undo the change"
        ),
    };
    format!("The data were written by {service} {written}, and {remedy}")
}

/// Storage in memory, for tests and simulations.
#[derive(Clone, Debug, Default)]
pub struct MemoryStorage {
    saved: SavedState,
    /// True between `begin_checkpoint` and `finish_checkpoint`.
    is_running: bool,
    time: Option<StoredTime>,
}

impl Storage for MemoryStorage {
    fn store_time(&mut self, time: StoredTime) -> Result<(), StorageError> {
        self.time = Some(time);
        Ok(())
    }

    fn load_time(&mut self) -> Option<StoredTime> {
        self.time
    }

    fn load(&mut self) -> Result<SavedState, StorageError> {
        self.is_running = false;
        Ok(self.saved.clone())
    }

    fn reserve(&mut self, _: usize) -> Result<(), StorageError> {
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        self.saved.batches.push(batch.to_vec());
        Ok(())
    }

    fn begin_checkpoint(&mut self, checkpoint: Checkpoint) -> Result<(), StorageError> {
        let rows = MemoryRows::from_ingestion(&self.saved.rows, checkpoint.into_ingestion())?;
        self.saved = SavedState::from_checkpoint(Arc::new(rows))?;
        self.is_running = true;
        Ok(())
    }

    fn finish_checkpoint(&mut self, _wait: bool) -> Result<Option<Arc<dyn Rows>>, StorageError> {
        Ok(std::mem::take(&mut self.is_running).then(|| Arc::clone(&self.saved.rows)))
    }
}
