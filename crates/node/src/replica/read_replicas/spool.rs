//! Queues the records that a read replica receives while it downloads a snapshot.
//!
//! Without them, a slow download could end after the members had discarded the records that follow the
//! snapshot. The read replica would then need another snapshot, and might never catch up.
//!
//! The records arrive in a member's *answers* to the polls of `following.rs`, and are stored in that form.

use crate::{
    storage::{Disk, file_storage::SPOOL},
    transport::Address,
};
use chinwag_proto::membership::ReadReplicaProgress;
use std::{collections::VecDeque, io};

/// Maximum total size of the answers spooled for one snapshot, in bytes. Beyond it, the transfer starts over.
const SPOOL_BYTES_MAX: u64 = 4 << 30;

/// A queue of encoded answers, in a temporary file.
#[derive(Debug)]
pub(super) struct Spool {
    /// The progress that the read replica will have after installing the snapshot and applying all answers.
    pub reached: ReadReplicaProgress,
    /// The sender and the size of each answer, and its bytes if the storage has no place for files.
    answers: VecDeque<(Address, usize, Vec<u8>)>,
    /// The queued answers occupy the bytes `start..end` of the file.
    start: u64,
    end: u64,
}

impl Spool {
    /// Creates an empty queue for a snapshot that has at least this progress.
    pub fn new(reached: ReadReplicaProgress) -> Self {
        Self { reached, answers: VecDeque::new(), start: 0, end: 0 }
    }

    /// Appends an answer, in memory if there is no `disk`. Fails if the spool is full or the write fails.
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
            // An error is harmless: either the file does not exist, or the next start removes it.
            let _ = disk.remove(SPOOL);
        }
    }
}
