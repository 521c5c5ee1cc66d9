//! Data directories and backups in the file system, and the storage engine. `chinwag_node::storage` has the
//! formats, and the order of the writes.

// A truncated length makes stored or sent data unreadable.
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
