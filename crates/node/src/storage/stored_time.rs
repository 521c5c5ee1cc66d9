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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::FaultyDisk;

    #[test]
    fn only_an_intact_file_has_a_time() {
        let stored = *b"\x00\x10\xa5\xd4\xe8\x00\x00\x00\xff\xef\x5a\x2b\x17\xff\xff\xff";
        let mut damaged = stored;
        damaged[4] += 1;

        let found = [&stored[..], &damaged, &stored[..15], &[0; 16]].map(|bytes| {
            let mut disk = FaultyDisk::default();
            disk.create(NAME).unwrap();
            disk.write_at(NAME, 0, bytes).unwrap();
            load(&mut disk)
        });

        assert_eq!(found, [Some(1_000_000_000_000), None, None, None]);
    }
}
