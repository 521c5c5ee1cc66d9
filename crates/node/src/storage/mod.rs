//! The data directory of a replica, which survives a power failure.

// A truncated length makes stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

pub mod background;
mod backup;
pub mod checkpoint;
pub mod disk;
pub mod engine;
mod faulty_disk;
pub mod file_storage;
pub(crate) mod frames;
pub(crate) mod identity;
mod interface;
pub mod journal;
pub mod journal_file;
pub mod migration;
pub mod progress;
pub(crate) mod recovery;
pub mod remains;
pub mod salvage;
pub mod snapshot;
mod stream;

pub use background::{Background, catch_read_failure};
pub use backup::{
    Backup, BackupError, BackupHeader, BackupWriter, FirstMember, StoredReplica, create_on,
    write_first_state,
};
pub use checkpoint::{Checkpoint, RowSink, verify_tables};
pub use disk::Disk;
pub use engine::{Engine, EngineStats, Ingestion, TABLES};
pub use faulty_disk::FaultyDisk;
pub use file_storage::{FileStorage, RESERVE, directory_number};
pub use frames::FRAME_BYTES_MAX;
pub use identity::{
    Identity, copy_name, has_checksum, read_either, with_checksum, without_checksum,
};
pub use interface::{FORMAT_VERSION, MemoryStorage, REMEDY, Saved, Storage, StorageError};
pub use journal::{CHANGE_BYTES_EXTRA, decode_changes, encode_changes};
pub use journal_file::{FoundBatch, journal_name, journal_number};
pub use progress::{Progress, no_progress};
pub use stream::{ReadAt, StreamReader, StreamWriter};

pub(crate) use frames::{Chain, FRAME_OVERHEAD, Frames};
pub use identity::{HEADER_BYTES, Header};
