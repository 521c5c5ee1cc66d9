//! Stores the state of a replica in its data directory, so that it survives a crash or a power failure.
//!
//! The *journal* is a write-ahead log. The host (the replica's event loop, in `replica/`) appends the changes
//! of the replica to it in *batches*, each of which is atomic. From time to time, a *checkpoint* writes the
//! state into the storage engine as *rows* (key-value pairs), which makes the older batches unnecessary.
//! Recovery loads the last checkpoint and replays the batches after it.
//!
//! A *summary* is the replica's state without the service's data: mainly its timestamps and its acceptor
//! state. It is stored redundantly, because a peer can replace corrupted data with a *snapshot* of its own
//! state, but cannot know what this replica has promised in consensus.
//!
//! Start with [`Storage`], which is the interface, and [`FileStorage`], which implements it. When to sync the
//! journal is decided elsewhere, in `replica/durability/commit.rs`.
//!
//! | Subject | Files |
//! |---|---|
//! | the data directory | `interface.rs`, `file_storage.rs`, `identity.rs` |
//! | the journal | `batch.rs`, `frames.rs`, `journal_reader.rs` |
//! | checkpoints | `checkpoint/`, `root.rs`, `engine.rs` |
//! | loading the state at startup | `recovery.rs`, `migration.rs` |
//! | snapshots and backups | `snapshot_format.rs`, `backup.rs` |
//! | rescuing corrupted data | `salvage.rs`, `remains/` |
//! | file operations, and a simulated disk | `disk.rs`, `faulty_disk.rs` |
//! | long-running work | `background.rs`, `progress.rs` |

// A cast that silently truncates a length would make stored or sent data unreadable.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

pub mod background;
mod backup;
pub mod batch;
pub mod checkpoint;
pub mod disk;
pub mod engine;
mod faulty_disk;
pub mod file_storage;
pub(crate) mod frames;
pub(crate) mod identity;
mod interface;
pub mod journal_reader;
pub mod migration;
pub mod progress;
pub(crate) mod recovery;
pub mod remains;
pub mod root;
pub mod salvage;
mod snapshot_format;
mod stored_time;

pub use background::{Background, catch_read_failure};
pub use backup::{
    BACKUP_VERSION, Backup, BackupError, BackupHeader, BackupWriter, FirstMember, StoredReplica,
    create_on, write_initial_state,
};
pub use batch::{CHANGE_BYTES_EXTRA, decode_changes, encode_changes};
pub use checkpoint::{Checkpoint, RowSink, verify_tables};
pub use disk::Disk;
pub use engine::{Engine, EngineStats, Ingestion, TABLES};
pub use faulty_disk::FaultyDisk;
pub use file_storage::{FileStorage, RESERVE, directory_number};
pub use frames::FRAME_BYTES_MAX;
pub use identity::{
    Identity, copy_name, has_checksum, read_original_or_copy, with_checksum, without_checksum,
};
pub use interface::{FORMAT_VERSION, MemoryStorage, REMEDY, SavedState, Storage, StorageError};
pub use journal_reader::{FoundBatch, journal_name, journal_number};
pub use progress::{Progress, no_progress};
pub use snapshot_format::{ReadAt, SnapshotReader, SnapshotWriter};
pub use stored_time::StoredTime;

pub(crate) use frames::{Chain, FRAME_OVERHEAD, Frames};
pub use identity::{HEADER_BYTES, Header};
