//! The file `time` of a data directory: what a member knew of the time of day. `replica/clock/` says why.
//!
//! The file is overwritten in place, because an earlier time or none is safe too. It has the two fields of
//! [`StoredTime`] and then a check word, so that a torn or damaged one counts as absent.

use crate::storage::{Disk, StorageError, disk::io_error};

const NAME: &str = "time";

/// The time of day that a member keeps for its next start, in milliseconds since 1970. The two fields differ
/// only if the clocks that it knew disagreed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StoredTime {
    /// A time that has surely passed, by which values may expire.
    pub certain_ms: u64,
    /// The time from which new deadlines counted.
    pub latest_ms: u64,
}

impl StoredTime {
    /// The rotation keeps equal fields from cancelling out.
    fn check_word(self) -> u64 {
        !(self.certain_ms ^ self.latest_ms.rotate_left(32))
    }
}

/// Returns the stored time, if there is an intact one.
pub fn load(disk: &mut dyn Disk) -> Option<StoredTime> {
    let bytes = disk.read(NAME).ok()??;
    let (&[certain, latest, check_word], []) = bytes.as_chunks() else { return None };

    let [certain_ms, latest_ms, check_word] = [certain, latest, check_word].map(u64::from_le_bytes);
    let time = StoredTime { certain_ms, latest_ms };
    (time.check_word() == check_word).then_some(time)
}

/// Replaces the stored time, unless the disk is full.
pub fn store(disk: &mut dyn Disk, time: StoredTime) -> Result<(), StorageError> {
    let bytes = [time.certain_ms, time.latest_ms, time.check_word()].map(u64::to_le_bytes).concat();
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
        let stored = *b"\x00\x10\xa5\xd4\xe8\x00\x00\x00\x01\x10\xa5\xd4\xe8\x00\x00\x00\
            \x17\xef\x5a\x2b\x16\xef\x5a\x2b";
        let mut damaged = stored;
        damaged[4] += 1;

        let found = [&stored[..], &damaged, &stored[..23], &[0; 24]].map(|bytes| {
            let mut disk = FaultyDisk::default();
            disk.create(NAME).unwrap();
            disk.write_at(NAME, 0, bytes).unwrap();
            load(&mut disk)
        });

        let time = StoredTime { certain_ms: 1_000_000_000_000, latest_ms: 1_000_000_000_001 };
        assert_eq!(found, [Some(time), None, None, None]);
    }
}
