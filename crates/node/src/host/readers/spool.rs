//! Stores the answers that a reader gets during the transfer of a copy. Otherwise a long transfer would be
//! outdated at its end, and be repeated forever.

use crate::{
    storage::{Disk, file_storage::SPOOL},
    transport::Address,
};
use chinwag_proto::ReaderProgress;
use std::{collections::VecDeque, io};

/// Maximum size of all answers since the beginning of a copy, in bytes. The copy then begins again.
const SPOOL_BYTES_MAX: u64 = 4 << 30;

/// A queue of encoded answers, in a temporary file.
#[derive(Debug)]
pub(super) struct Spool {
    /// The progress of a reader that has the copy and all answers.
    pub reached: ReaderProgress,
    /// The sender and the size of each answer, and its bytes if the storage has no place for files.
    answers: VecDeque<(Address, usize, Vec<u8>)>,
    /// The offsets of the first answer, and after the last one.
    start: u64,
    end: u64,
}

impl Spool {
    /// Creates an empty queue for a copy that has at least this progress.
    pub fn new(reached: ReaderProgress) -> Self {
        Self { reached, answers: VecDeque::new(), start: 0, end: 0 }
    }

    pub fn push(
        &mut self,
        from: Address,
        bytes: &[u8],
        disk: Option<&mut dyn Disk>,
    ) -> io::Result<()> {
        if self.end > SPOOL_BYTES_MAX {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut in_memory = Vec::new();
        match disk {
            None => in_memory = bytes.to_vec(),
            Some(disk) => {
                if self.end == 0 {
                    disk.create(SPOOL)?;
                }
                disk.write_at(SPOOL, self.end, bytes)?;
            }
        }
        self.answers.push_back((from, bytes.len(), in_memory));
        self.end += bytes.len() as u64;
        Ok(())
    }

    /// Removes the oldest answer. Returns `None` if there is none, or if it cannot be read.
    pub fn pop(&mut self, disk: Option<&mut dyn Disk>) -> Option<(Address, Vec<u8>)> {
        let (from, length, mut bytes) = self.answers.pop_front()?;
        if let Some(disk) = disk {
            bytes.resize(length, 0);
            disk.reader(SPOOL).and_then(|file| file.read_at(self.start, &mut bytes)).ok()?;
        }
        self.start += length as u64;
        Some((from, bytes))
    }

    /// Frees the space on the disk.
    pub fn remove(self, disk: Option<&mut dyn Disk>) {
        if let Some(disk) = disk {
            // The file may not exist, and the next start removes it otherwise.
            let _ = disk.remove(SPOOL);
        }
    }
}
