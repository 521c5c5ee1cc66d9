//! One replica in a directory: identity, lock, journal.
//!
//! | file | holds | written |
//! |---|---|---|
//! | `identity` | whose directory this is, as text | last of all at the first start, and when a peer is met |
//! | `lock` | nothing; locked while a process serves | once |
//! | `journal` | the last checkpoint, the batches since, zeros | written on; replaced by a checkpoint |
//! | `image` | a second copy of the journal's header and checkpoint | after a checkpoint, if there is room |
//! | `reserve` | zeros; see [`RESERVE`] | before an update, if it is missing |
//!
//! `journal` alone contains the complete replica. It is only appended to, or replaced as a whole. So a copy
//! of a live directory is valid in whichever order its files are copied, and ends with the last complete
//! batch.
//!
//! The journal is filled with zeros ahead of the last frame, so that an append changes no length and no map
//! of blocks, and so that a full disk is detected before a batch is written.
//!
//! `image` is a second copy of the checkpoint, to repair damage in the largest part of most journals.

use crate::{
    protocol::ReplicaId,
    storage::{
        Chain, DirectoryDisk, DirectoryIds, Disk, FRAME_OVERHEAD, Frames, HEADER_BYTES, Header,
        Identity, Saved, Storage, StorageError,
        disk::io_error,
        frames::frame_length,
        journal_file::{beginning, corrupt, read_journal, repair},
    },
    wire::Schema,
};
use std::path::Path;

pub(crate) const IDENTITY: &str = "identity";
pub(crate) const SPARE_SNAPSHOT: &str = "image";
pub(crate) const JOURNAL: &str = "journal";

/// The number of bytes by which the journal grows at a time.
pub const JOURNAL_EXTENT: usize = 1 << 20;

/// A replica in a directory.
#[derive(Debug)]
pub struct FileStorage<D = DirectoryDisk> {
    disk: D,
    identity: Identity,
    numbers: DirectoryIds,
    /// The header of the files. `base` belongs to the current journal.
    header: Header,
    chain: Chain,
    /// The last frame that is known to be synced.
    synced: u64,
    /// Where the next frame goes.
    end: usize,
    /// Up to where the journal is filled with zeros, durably.
    capacity: usize,
    extent: usize,
    /// This process has written the reserve, and has not used it.
    has_reserve: bool,
    /// A write or sync failed. The content of the disk is unknown, so this process must not write again.
    failed: bool,
}

impl FileStorage {
    /// Opens the directory. With `init`, creates it. Without `init`, a missing or empty directory is an
    /// error.
    pub fn open(directory: &Path, identity: &Identity, init: bool) -> Result<Self, StorageError> {
        let number = getrandom::u64();
        let number = number.map_err(|error| {
            io_error("choose its number", directory)(std::io::Error::other(error))
        })?;
        let disk = DirectoryDisk::open(directory, init)?;
        Self::on(disk, identity, init.then_some(number))
    }

    /// Makes a directory that begins with this snapshot. An existing one must be empty, and stays as it is if
    /// not.
    pub(crate) fn restore(
        directory: &Path,
        identity: &Identity,
        snapshot: &[u8],
    ) -> Result<(), StorageError> {
        is_empty(directory)?;
        let number = getrandom::u64().map_err(std::io::Error::other);
        let number = number.map_err(io_error("choose its number", directory))?;
        Self::restore_on(DirectoryDisk::open(directory, true)?, identity, number, snapshot)
            .map(drop)
    }
}

impl<D: Disk> FileStorage<D> {
    /// Opens the storage on any disk. `first` is given at the first start only: a number that no other
    /// directory has.
    pub fn on(mut disk: D, identity: &Identity, first: Option<u64>) -> Result<Self, StorageError> {
        let path = disk.path(IDENTITY);
        let found = disk.read(IDENTITY).map_err(io_error("read it", &path))?;
        let Some(bytes) = found else {
            let directory = path.parent().unwrap_or(Path::new(".")).into();
            let first = first.ok_or(StorageError::Uninitialised { path: directory })?;
            let numbers = DirectoryIds { own: first, peers: Vec::new() };
            let mut storage = Self::new(disk, identity, numbers);
            storage.initialise(identity)?;
            return Ok(storage);
        };
        if first.is_some() {
            let directory = path.parent().unwrap_or(Path::new(".")).into();
            return Err(StorageError::Initialised { path: directory });
        }
        let (found, numbers) = Identity::read(&path, &bytes)?;
        if (Identity { types: identity.types.clone(), ..found.clone() }) != *identity {
            let found = found.describe();
            let expected = identity.describe();
            return Err(StorageError::Foreign { path, found, expected });
        }
        if !found.types.types().fits(identity.types.types()) {
            return Err(StorageError::Types {
                path,
                service: found.service,
                found: found.types.types(),
                expected: identity.types.types(),
                change: found.types.change_to(&identity.types),
            });
        }
        let mut storage = Self::new(disk, identity, numbers);
        storage.finish_identity_change()?;
        Ok(storage)
    }

    /// Writes a directory with this number, which begins with this snapshot, to an empty disk.
    pub(crate) fn restore_on(
        disk: D,
        identity: &Identity,
        number: u64,
        snapshot: &[u8],
    ) -> Result<D, StorageError> {
        let numbers = DirectoryIds { own: number, peers: Vec::new() };
        Self::new(disk, identity, numbers).change_identity(identity, snapshot)
    }

    fn new(disk: D, identity: &Identity, numbers: DirectoryIds) -> Self {
        let Identity { replica, cluster_id: cluster, .. } = *identity;
        let header = Header { replica, cluster, directory: numbers.own, base: 0 };
        let chain = Chain::new(header.seed(), 0);
        let end = HEADER_BYTES;
        let extent = JOURNAL_EXTENT;
        let identity = identity.clone();
        Self {
            disk,
            identity,
            numbers,
            header,
            chain,
            synced: 0,
            end,
            capacity: 0,
            extent,
            has_reserve: false,
            failed: false,
        }
    }

    /// Sets the number of bytes by which the journal grows at a time, for tests.
    pub fn with_extent(self, extent: usize) -> Self {
        Self { extent, ..self }
    }

    /// Returns the types of the data.
    pub(crate) fn types(&self) -> &Schema {
        &self.identity.types
    }

    /// Returns the disk.
    pub fn disk(&mut self) -> &mut D {
        &mut self.disk
    }

    /// The identity is written last, so a directory without one has never acknowledged an update.
    fn initialise(&mut self, identity: &Identity) -> Result<(), StorageError> {
        for (name, unused) in [(SPARE_SNAPSHOT, 0), (JOURNAL, HEADER_BYTES + FRAME_OVERHEAD)] {
            let path = self.disk.path(name);
            let found = self.disk.read(name).map_err(io_error("read it", &path))?;
            let used = found.is_some_and(|bytes| {
                name == SPARE_SNAPSHOT || bytes.iter().skip(unused).any(|byte| *byte != 0)
            });
            if used {
                return Err(StorageError::Initialised { path });
            }
        }
        self.replace(JOURNAL, &[&beginning(&self.header, &[])?.0])?;
        let text = identity.text(&self.numbers);
        self.replace(IDENTITY, &[text.as_bytes()])
    }

    /// Gives the directory another identity, with this snapshot and no batches. If it is interrupted before
    /// the new identity is in place, nothing changes; otherwise the next start completes it.
    pub(crate) fn change_identity(
        mut self,
        identity: &Identity,
        snapshot: &[u8],
    ) -> Result<D, StorageError> {
        let replica = identity.replica;
        let cluster = identity.cluster_id;
        let header = Header { replica, cluster, base: self.chain.sequence, ..self.header };
        self.replace(&next_journal(identity), &[&beginning(&header, snapshot)?.0])?;
        let text = identity.text(&self.numbers);
        self.replace(IDENTITY, &[text.as_bytes()])?;
        self.header = header;
        self.identity = identity.clone();
        self.finish_identity_change()?;
        Ok(self.disk)
    }

    fn finish_identity_change(&mut self) -> Result<(), StorageError> {
        let next = &next_journal(&self.identity);
        let path = self.disk.path(next);
        let found = self.disk.read(next).map_err(io_error("read it", &path))?;
        // A file that a failed attempt left behind was written for another identity.
        if found.is_some_and(|bytes| Header::read(&self.header, &bytes).is_ok()) {
            self.poison_on_error("rename it", next, |disk| disk.rename(next, JOURNAL))?;
            self.poison_on_error("sync its directory", JOURNAL, D::sync_directory)?;
        }
        Ok(())
    }

    /// Replaces a file atomically: after power loss, it has the old or the new content.
    fn replace(&mut self, name: &str, content: &[&[u8]]) -> Result<(), StorageError> {
        let temporary = format!("{name}.new");
        let path = self.disk.path(&temporary);
        let mut write = || {
            self.disk.create(&temporary)?;
            let mut offset = 0;
            for part in content {
                self.disk.write_at(&temporary, offset, part)?;
                offset += part.len() as u64;
            }
            Ok(())
        };
        if let Err(error) = write() {
            // This file may be the reason for the full disk. It is not needed, so errors do not matter.
            let _ = self.disk.remove(&temporary);
            return Err(io_error("write it", &path)(error));
        }
        self.poison_on_error("sync it", &temporary, |disk| disk.sync(&temporary))?;
        self.poison_on_error("rename it", &temporary, |disk| disk.rename(&temporary, name))?;
        self.poison_on_error("sync its directory", name, D::sync_directory)
    }

    /// Runs a disk operation whose failure leaves the content of the disk unknown. A failure blocks all
    /// further writes.
    fn poison_on_error(
        &mut self,
        doing: &'static str,
        name: &str,
        what: impl FnOnce(&mut D) -> std::io::Result<()>,
    ) -> Result<(), StorageError> {
        if self.failed {
            return Err(StorageError::FailedBefore { path: self.disk.path(name) });
        }
        what(&mut self.disk).map_err(|error| {
            self.failed = true;
            StorageError::Io { doing, path: self.disk.path(name), error }
        })
    }

    /// Continues after the last frame. All read data is written again, because the system may return data
    /// that never reached the disk, for example after a failed sync. The incomplete end is erased.
    ///
    /// The first `synced` bytes are left as they are: the journal got its name only after they were synced.
    fn resume_journal(
        &mut self,
        bytes: &[u8],
        synced: usize,
        found: &Frames<'_>,
    ) -> Result<(), StorageError> {
        self.chain = found.chain;
        self.end = HEADER_BYTES + found.end;
        self.capacity = bytes.len();
        let zeros = vec![0; self.capacity - self.end];
        let start = synced as u64;
        let end = self.end as u64;
        self.poison_on_error("write it", JOURNAL, |disk| {
            disk.write_at(JOURNAL, start, &bytes[synced..HEADER_BYTES + found.end])
        })?;
        self.poison_on_error("erase its torn end", JOURNAL, |disk| {
            disk.write_at(JOURNAL, end, &zeros)
        })?;
        self.sync()
    }

    /// Keeps a second copy of the journal's beginning. The copy is optional, so errors are ignored and an
    /// incomplete copy is removed.
    fn write_spare_snapshot(&mut self, beginning: &[u8]) {
        let next = format!("{SPARE_SNAPSHOT}.new");
        let mut write = || {
            self.disk.create(&next)?;
            self.disk.write_at(&next, 0, beginning)?;
            self.disk.sync(&next)?;
            self.disk.rename(&next, SPARE_SNAPSHOT)
        };
        if write().is_err() {
            let _ = self.disk.remove(&next);
        }
    }
}

impl<D: Disk> Storage for FileStorage<D> {
    fn directories(&self) -> Vec<u32> {
        let mut all = self.numbers.peers.clone();
        let me = self.identity.replica.index();
        all.resize(all.len().max(me + 1), 0);
        // Zero means unknown.
        all[me] = ((self.numbers.own & 0xffff_ffff) as u32).max(1);
        all
    }

    fn pin(&mut self, peer: ReplicaId, directory: u32) -> Result<(), StorageError> {
        let before = self.numbers.clone();
        let peers = &mut self.numbers.peers;
        peers.resize(peers.len().max(peer.index() + 1), 0);
        peers[peer.index()] = directory;
        let text = self.identity.text(&self.numbers);
        let written = self.replace(IDENTITY, &[text.as_bytes()]);
        if written.is_err() {
            self.numbers = before;
        }
        written
    }

    fn load(&mut self) -> Result<Saved, StorageError> {
        let path = self.disk.path(JOURNAL);
        let found = self.disk.read(JOURNAL).map_err(io_error("read it", &path))?;
        let mut bytes = found.ok_or_else(|| corrupt(&path, 0, "the file is missing"))?;
        let mut repaired = false;
        if read_journal(&path, &self.header, &bytes).is_err()
            && let Ok(Some(spare)) = self.disk.read(SPARE_SNAPSHOT)
        {
            repaired = repair(&mut bytes, &spare);
        }
        let (base, found) = read_journal(&path, &self.header, &bytes)?;
        let (snapshot, batches) = found.frames.split_first().expect("a journal has a first frame");
        let snapshot = snapshot.2.to_vec();
        let batches = batches.iter().map(|(_, _, batch)| batch.to_vec()).collect();
        self.header.base = base;
        let synced = HEADER_BYTES + FRAME_OVERHEAD + snapshot.len();
        self.resume_journal(&bytes, if repaired { 0 } else { synced }, &found)?;
        let torn_bytes = found.torn as u64;
        Ok(Saved {
            snapshot: Some(snapshot).filter(|snapshot| !snapshot.is_empty()),
            batches,
            torn_bytes,
        })
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.allocate(bytes)
    }

    fn reserve_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.allocate_for_update(bytes)
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        frame_length(batch)?;
        self.reserve(batch.len())?;
        let unsynced = u32::try_from(self.chain.sequence - self.synced).unwrap_or(u32::MAX);
        let frame = self.chain.frame(unsynced, batch)?;
        let at = self.end as u64;
        self.poison_on_error("append to it", JOURNAL, |disk| disk.write_at(JOURNAL, at, &frame))?;
        self.end += frame.len();
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.poison_on_error("sync it", JOURNAL, |disk| disk.sync(JOURNAL))?;
        self.synced = self.chain.sequence;
        Ok(())
    }

    fn checkpoint(&mut self, snapshot: &[u8]) -> Result<(), StorageError> {
        let header = Header { base: self.chain.sequence, ..self.header };
        let (beginning, chain) = beginning(&header, snapshot)?;
        let extent = self.or_without_reserve(|storage| {
            storage.by_extent(|storage, extent| {
                let zeros = vec![0; extent];
                storage.replace(JOURNAL, &[&beginning, &zeros]).map(|()| extent)
            })
        })?;
        self.header = header;
        self.chain = chain;
        self.synced = chain.sequence;
        self.end = beginning.len();
        self.capacity = beginning.len() + extent;
        self.write_spare_snapshot(&beginning);
        Ok(())
    }
}

/// Returns the name of the journal for the identity that a directory is about to have. The name contains the
/// version of the service, so that the result of an interrupted migration is never read with the old types.
pub(super) fn next_journal(identity: &Identity) -> String {
    format!("{JOURNAL}.{}.next", identity.types.types().version)
}

/// Fails if the directory contains files. Leftovers of a failed restore and of the file system do not
/// count.
pub fn is_empty(directory: &Path) -> Result<(), StorageError> {
    let problem = io_error("read it", directory);
    let entries = match std::fs::read_dir(directory) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        entries => {
            entries.and_then(Iterator::collect::<std::io::Result<Vec<_>>>).map_err(problem)?
        }
    };
    let names = entries.iter().map(std::fs::DirEntry::file_name);
    let leftover = |name: &std::ffi::OsStr| {
        let name = name.to_string_lossy();
        ["lock", "lost+found"].contains(&&*name)
            || name.ends_with(".new")
            || name.ends_with(".next")
    };
    match names.into_iter().find(|name| !leftover(name)) {
        Some(name) => Err(StorageError::NotEmpty { path: directory.join(name) }),
        None => Ok(()),
    }
}

/// The file that keeps space on a disk that is nearly full. Its size is one extent of the journal.
///
/// Gossip and checkpoints free a disk that the log has filled, but both write first. So a file of zeros keeps
/// some space that updates cannot use. It is removed when one of them finds no other space, and written again
/// before the next update is taken.
pub const RESERVE: &str = "reserve";

/// If the journal cannot grow by a whole extent, it grows by an extent divided by this number.
const SMALL_EXTENT_ONE_IN: usize = 16;

impl<D: Disk> FileStorage<D> {
    /// Makes room for an update. Fails if the reserve cannot be kept as well.
    fn allocate_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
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
    fn allocate(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.or_without_reserve(|storage| storage.lengthen(bytes))
    }

    /// Runs an operation. If the disk is full, removes the reserve and runs the operation again.
    fn or_without_reserve<T>(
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
    fn by_extent<T>(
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
        self.poison_on_error("sync it", JOURNAL, |disk| disk.sync(JOURNAL))?;
        self.synced = self.chain.sequence;
        Ok(())
    }
}
