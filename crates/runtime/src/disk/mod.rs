//! Data directories and backups in the file system, and the storage engine. `chinwag_node::storage` has the
//! formats, and the order of the writes.
//!
//! - `directory.rs` locks, reads and writes a data directory.
//! - `lsm/` is the storage engine, which holds the checkpoints.
//! - `parity.rs` repairs corruption in the engine's files.
//! - `backup_file.rs` writes and restores backups.
//! - `inspect.rs` reads the directory of a stopped replica.
//!
//! `crates/node/src/replica/durability/commit.rs` decides when a replica syncs its journal.

// An `as` cast can change a number silently, which would corrupt the data that this module writes.
#![deny(clippy::cast_possible_truncation, clippy::cast_possible_wrap, clippy::cast_sign_loss)]

mod backup_file;
pub(crate) mod directory;
mod inspect;
mod lsm;
mod parity;

pub use backup_file::{BackupFile, backup_from_directory, new_secret, read_backup, restore};
pub use directory::{
    DirectoryDisk, DirectoryStorage, check_empty, create_private_directory, open_storage,
    replace_file,
};
pub(crate) use directory::{Locked, read_identity};
pub use inspect::{Inspection, inspect, salvage_directory};
