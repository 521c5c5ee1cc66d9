//! Room on a disk that is nearly full.
//!
//! Gossip and checkpoints free a disk that the log has filled, but both write first. So a file of zeros keeps
//! some space that updates cannot use. It is removed when one of them finds no other space, and written again
//! before the next update is taken.

use crate::storage::{
    Disk, FRAME_OVERHEAD, FileStorage, JOURNAL, SPARE_SNAPSHOT, StorageError, disk::io_error,
};

/// The file that keeps the space. Its size is one extent of the journal.
pub const RESERVE: &str = "reserve";

/// If the journal cannot grow by a whole extent, it grows by an extent divided by this number.
const SMALL_EXTENT_ONE_IN: usize = 16;

impl<D: Disk> FileStorage<D> {
    /// Makes room for an update. Fails if the reserve cannot be kept as well.
    pub(crate) fn make_room_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        let attempt = |storage: &mut Self| {
            storage.keep_reserve()?;
            storage.lengthen(bytes)
        };
        match attempt(self) {
            // The second copy of the checkpoint may take the last space. It is not needed.
            Err(StorageError::NoSpace { .. }) if self.disk.remove(SPARE_SNAPSHOT).is_ok() => {
                attempt(self)
            }
            done => done,
        }
    }

    /// Makes room for other changes than updates, and uses the reserve if necessary.
    pub(crate) fn make_room(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.or_without_reserve(|storage| storage.lengthen(bytes))
    }

    /// Runs an operation. If the disk is full, removes the reserve and runs the operation again.
    pub(crate) fn or_without_reserve<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        match attempt(self) {
            Err(StorageError::NoSpace { .. }) => {
                self.has_reserve = false;
                // An error means that the reserve does not exist.
                let _ = self.disk.remove(RESERVE);
                let _ = self.disk.remove(SPARE_SNAPSHOT);
                attempt(self)
            }
            done => done,
        }
    }

    /// Runs an operation that extends the journal by an extent, or by a small one if there is no space.
    pub(crate) fn by_extent<T>(
        &mut self,
        mut lengthen: impl FnMut(&mut Self, usize) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        match lengthen(self, self.extent) {
            Err(StorageError::NoSpace { .. }) => lengthen(self, self.extent / SMALL_EXTENT_ONE_IN),
            done => done,
        }
    }

    fn keep_reserve(&mut self) -> Result<(), StorageError> {
        if !self.has_reserve {
            let zeros = vec![0; self.extent];
            let written = self.disk.create(RESERVE);
            let written = written.and_then(|()| self.disk.write_at(RESERVE, 0, &zeros));
            if let Err(error) = written {
                let _ = self.disk.remove(RESERVE);
                return Err(io_error("write it", &self.disk.path(RESERVE))(error));
            }
            self.has_reserve = true;
        }
        Ok(())
    }

    fn lengthen(&mut self, bytes: usize) -> Result<(), StorageError> {
        let needed = self.end + bytes + FRAME_OVERHEAD;
        if needed <= self.capacity {
            return Ok(());
        }
        let path = self.disk.path(JOURNAL);
        let at = self.capacity as u64;
        let length = self.by_extent(|storage, extent| {
            let zeros = vec![0; extent.max(needed - storage.capacity)];
            // This part of the file has no data yet, so a failed write loses nothing.
            let written = storage.disk.write_at(JOURNAL, at, &zeros);
            written.map(|()| zeros.len()).map_err(io_error("lengthen it", &path))
        })?;
        self.capacity += length;
        self.certain("sync it", JOURNAL, |disk| disk.sync(JOURNAL))?;
        self.synced = self.chain.sequence;
        Ok(())
    }
}
