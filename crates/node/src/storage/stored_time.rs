//! The file `time` of a data directory: a time of day that has surely passed. `replica/expiry.rs` says why.
//!
//! The file is overwritten in place, because an earlier time or none is safe too. It has the milliseconds
//! since 1970 and then their complement, so that a torn or damaged one counts as absent.

use crate::storage::{Disk, StorageError, disk::io_error};

const NAME: &str = "time";

/// Returns the stored time, if there is an intact one.
pub fn load(disk: &mut dyn Disk) -> Option<u64> {
    let bytes = disk.read(NAME).ok()??;
    let ([time, complement], []) = bytes.as_chunks() else { return None };

    let time_ms = u64::from_le_bytes(*time);
    (time_ms == !u64::from_le_bytes(*complement)).then_some(time_ms)
}

/// Replaces the stored time, unless the disk is full.
pub fn store(disk: &mut dyn Disk, time_ms: u64) -> Result<(), StorageError> {
    let bytes = [time_ms.to_le_bytes(), (!time_ms).to_le_bytes()].concat();
    let mut write = || {
        if load(disk).is_none() {
            disk.create(NAME)?;
            disk.sync_directory()?;
        }
        disk.write_at(NAME, 0, &bytes)?;
        disk.sync(NAME)
    };

    match write().map_err(io_error("write it", &disk.path(NAME))) {
        Err(StorageError::NoSpace { .. }) => Ok(()),
        result => result,
    }
}
