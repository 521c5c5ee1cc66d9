//! The data directory of a replica, which survives a power failure.

pub(in crate::runtime) mod disk;
mod durability;
mod faulty_disk;
pub(in crate::runtime) mod file_storage;
pub(in crate::runtime) mod frames;
pub(in crate::runtime) mod identity;
mod inspect;
mod interface;
pub(in crate::runtime) mod journal;
pub(in crate::runtime) mod journal_file;
mod reserve;
mod timed_storage;

pub use disk::{DirectoryDisk, Disk, create_private_directory, replace_file};
pub use durability::*;
pub use faulty_disk::*;
pub use file_storage::*;
pub use frames::FRAME_BYTES_MAX;
pub use identity::*;
pub use inspect::*;
pub use interface::*;
pub use journal::{CHANGE_BYTES_EXTRA, decode_changes, encode_changes};
pub use reserve::RESERVE;
pub use timed_storage::*;
