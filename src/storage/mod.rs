//! The data directory of a replica, which survives a power failure.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

pub(crate) mod background;
mod backup;
pub(crate) mod checkpoint;
pub(crate) mod digests;
pub(crate) mod disk;
mod durability;
mod engine;
mod faulty_disk;
pub(crate) mod file_storage;
pub(crate) mod frames;
pub(crate) mod identity;
mod inspect;
mod interface;
pub(crate) mod journal;
mod journal_file;
mod lsm;
pub(crate) mod migration;
mod progress;
pub(crate) mod recovery;
pub(crate) mod snapshot;
mod stream;

pub use background::{Background, catch_read_failure};
pub use backup::{Backup, BackupError, BackupFile, BackupHeader, BackupWriter, restore_start};
pub use checkpoint::{Checkpoint, RowSink, verify_tables};
#[cfg(feature = "internals")]
pub use digests::Digests;
pub use disk::{DirectoryDisk, Disk, create_private_directory, replace_file};
pub use durability::{Durability, DurabilityConfig};
pub use engine::{Engine, Ingestion, TABLES};
pub use faulty_disk::FaultyDisk;
pub use file_storage::{FileStorage, RESERVE, is_empty};
pub use frames::FRAME_BYTES_MAX;
pub use identity::Identity;
pub use inspect::{Inspection, inspect};
pub use interface::{FORMAT_VERSION, MemoryStorage, Saved, Storage, StorageError};
pub use journal::{CHANGE_BYTES_EXTRA, decode_changes, encode_changes};
pub use journal_file::{FoundBatch, journal_name, journal_number};
pub use progress::{Progress, no_progress};
pub use stream::{ReadAt, StreamReader, StreamWriter};

pub(crate) use disk::Locked;
pub(crate) use frames::{Chain, FRAME_OVERHEAD, Frames};
pub(crate) use identity::{DirectoryIds, HEADER_BYTES, Header};
