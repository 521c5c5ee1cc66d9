//! The data directory of a replica, which survives a power failure.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod backup;
pub(crate) mod digests;
pub(crate) mod disk;
mod durability;
mod faulty_disk;
pub(crate) mod file_storage;
pub(crate) mod frames;
pub(crate) mod identity;
mod inspect;
mod interface;
pub(crate) mod journal;
pub(crate) mod journal_file;
pub(crate) mod migration;
pub(crate) mod recovery;
pub(crate) mod snapshot;

pub use backup::{Backup, BackupError, restore_start};
#[cfg(feature = "internals")]
pub use digests::Digests;
pub use disk::{DirectoryDisk, Disk, create_private_directory, replace_file};
pub use durability::{Durability, DurabilityConfig};
pub use faulty_disk::FaultyDisk;
pub use file_storage::{FileStorage, RESERVE, is_empty};
pub use frames::FRAME_BYTES_MAX;
pub use identity::Identity;
pub use inspect::{Inspection, inspect};
pub use interface::{FORMAT_VERSION, MemoryStorage, Saved, Storage, StorageError};
pub use journal::{CHANGE_BYTES_EXTRA, decode_changes, encode_changes};

pub(crate) use disk::Locked;
pub(crate) use file_storage::{IDENTITY, JOURNAL, SPARE_SNAPSHOT};
pub(crate) use frames::{Chain, FRAME_OVERHEAD, Frames};
pub(crate) use identity::{DirectoryIds, HEADER_BYTES, Header};
