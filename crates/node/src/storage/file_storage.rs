//! Stores a replica in a data directory, as a checkpoint and a journal (write-ahead log) of the changes
//! since. The [parent module](super) defines *batch* and *summary*, and `journal_reader.rs` reads the
//! journal.
//!
//! | file | holds | written |
//! |---|---|---|
//! | `identity` | the cluster, service and replica, as text | as the last step of creating the directory |
//! | `identity.copy` | a second copy of `identity` | at startup, if the two differ |
//! | `lock` | nothing; locked while a process serves | once |
//! | `tables` | the last checkpoint and its journal offset | by the [`Engine`], in the background |
//! | `journal.N` | batches, summaries, and zeros | appended to; a checkpoint begins the next one |
//! | `summary` | a second copy of the checkpoint's summary and journal offset | after each checkpoint |
//! | `stopped` | the summary and offset at the end of the journal | at a clean shutdown, and when idle |
//! | `time` | the last known time of day; see `stored_time.rs` | every few seconds |
//! | `reserve` | zeros; see [`RESERVE`] | before an update, if it is missing |
//!
//! A checkpoint becomes durable atomically, together with the journal offset that it covers. Only then are
//! the older journal files removed. So the checkpoint and at most two journal files always contain the whole
//! state.
//!
//! The journal is preallocated with zeros. An append therefore changes neither the length of the file nor its
//! block map, and a full disk is detected before a batch is written. The journal grows by one *extent*
//! ([`JOURNAL_EXTENT`]) at a time.
//!
//! A *mark* is a journal offset together with the summary at that offset. The *stop mark* is the file
//! `stopped`. `replica/durability/commit.rs` decides when to sync.

use crate::{
    storage::{
        Chain, Checkpoint, Disk, Engine, EngineStats, FRAME_OVERHEAD, HEADER_BYTES, Header,
        Identity, Ingestion, SavedState, Storage, StorageError, TABLES, catch_read_failure,
        checkpoint::JOURNAL_OFFSET_KEY,
        copy_name,
        disk::{io_error, replace_atomically},
        frames::{IS_SUMMARY, frame_length},
        journal_name, journal_number,
        journal_reader::{
            Journal, JournalFile, JournalMark, JournalOffset, Owner, STOPPED, SUMMARY, corrupt,
        },
        read_original_or_copy,
    },
    wire::{FreeSpace, Schema},
};
use chinwag_proto::{causal::ReplicaId, storage::Rows};
use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
};
use tracing::{debug, warn};

/// The name of the file with the identity of a data directory.
pub const IDENTITY: &str = "identity";

/// The file with the identity that a directory is changing to. The change is committed as soon as a
/// checkpoint for the new identity is durable.
pub const NEXT_IDENTITY: &str = "identity.next";

/// The temporary file into which a replica downloads the snapshot of a peer.
pub(crate) const SNAPSHOT_DOWNLOAD: &str = "copy.new";

/// The temporary file that buffers the records which a read replica receives while it downloads a snapshot.
pub(crate) const SPOOL: &str = "spool.new";

/// The number of bytes by which the journal grows at a time.
pub const JOURNAL_EXTENT: usize = 1 << 20;

/// Shortens the random number of a data directory to the 32 bits that the cluster configuration stores. The
/// result is never zero.
pub fn directory_number(random: u64) -> u32 {
    ((random & 0xffff_ffff) as u32).max(1)
}

/// The [`Storage`] that keeps a replica in the files of a data directory.
#[derive(Debug)]
pub struct FileStorage<D> {
    /// Declared before `disk` so that it is dropped first: its threads must end before the directory is
    /// unlocked.
    engine: Box<dyn Engine>,
    disk: D,
    identity: Identity,
    /// The random number that identifies this data directory.
    number: u64,
    /// The number of the oldest journal file that recovery would need.
    first_file: u64,
    /// The number of the current journal file, to which batches are appended.
    file: u64,
    /// The name of the current journal file.
    name: String,
    /// The total size of the journal files before the current one, in bytes.
    earlier_bytes: usize,
    /// The journal offset and the summary of the checkpoint that is being written, if any.
    running: Option<JournalMark>,
    /// Whether the file [`STOPPED`] exists.
    has_stop_mark: bool,
    chain: Chain,
    /// The sequence number of the last frame that is known to be synced.
    synced: u64,
    /// The offset of the next frame in the current file, in bytes.
    end: usize,
    /// The durably preallocated size of the current file, in bytes.
    capacity: usize,
    /// Whether this process has loaded the state before.
    has_loaded: bool,
    /// The number of bytes by which the journal grows at a time.
    extent: usize,
    /// The size of the file [`RESERVE`] in bytes. Zero if this process has not written it yet, or has removed
    /// it.
    reserve_bytes: u64,
    /// Whether the reserve is used up, or too little space is free for checkpoints and compactions.
    is_short_of_space: bool,
    /// A write or sync failed. The content of the disk is unknown, so this process must not write again.
    failed: bool,
}

impl<D: Disk> FileStorage<D> {
    /// Opens the storage on a disk. To initialise an empty directory, pass a unique random number as `first`.
    /// To open an existing one, pass `None`.
    ///
    /// Fails if the directory is not in the state that `first` implies, belongs to another identity, or holds
    /// data of incompatible types.
    pub fn open_on(
        mut disk: D,
        identity: &Identity,
        first: Option<u64>,
    ) -> Result<Self, StorageError> {
        finish_identity_change(&mut disk)?;

        let path = disk.path(IDENTITY);
        let found = read_original_or_copy(IDENTITY, |name| disk.read(name))
            .map_err(io_error("read it", &path))?;
        let directory = || path.parent().unwrap_or(Path::new(".")).into();
        let Some(bytes) = found else {
            let first = first.ok_or(StorageError::Uninitialised { path: directory() })?;
            return Self::initialise(disk, identity, first);
        };
        if first.is_some() {
            return Err(StorageError::Initialised { path: directory() });
        }

        let (found, number) = Identity::read(&path, &bytes)?;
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

        store_twice(&mut disk, IDENTITY, &bytes)?;
        let engine = disk.engine(/* may_create */ false)?;
        Ok(Self::new(engine, disk, identity, number))
    }

    /// Creates a data directory on a disk that is empty, or holds only the leftovers of a failed attempt.
    /// `fill` writes the initial checkpoints. The identity is installed last, so no replica can start on a
    /// partial result.
    pub(crate) fn restore_on(
        mut disk: D,
        identity: &Identity,
        number: u64,
        fill: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<D, StorageError> {
        replace_atomically(&mut disk, NEXT_IDENTITY, &[identity.to_text(number).as_bytes()])?;
        for name in list_files(&disk)?.iter().filter(|name| is_data_file(name)) {
            disk.remove(name).map_err(io_error("remove it", &disk.path(name)))?;
        }

        let mut storage = Self::new(disk.engine(/* may_create */ true)?, disk, identity, number);
        storage.begin_file(1)?;
        fill(&mut storage)?;

        install_next_identity(&mut storage.disk)?;
        Ok(storage.into_disk())
    }

    fn new(engine: Box<dyn Engine>, disk: D, identity: &Identity, number: u64) -> Self {
        Self {
            engine,
            disk,
            identity: identity.clone(),
            number,
            first_file: 1,
            file: 1,
            name: journal_name(1),
            earlier_bytes: 0,
            running: None,
            has_stop_mark: false,
            chain: Chain::new(0, 0),
            synced: 0,
            end: HEADER_BYTES,
            capacity: 0,
            has_loaded: false,
            extent: JOURNAL_EXTENT,
            reserve_bytes: 0,
            is_short_of_space: false,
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

    /// Returns the statistics of the storage engine.
    pub fn stats(&self) -> Arc<EngineStats> {
        self.engine.stats()
    }

    /// Returns the disk.
    pub fn disk(&mut self) -> &mut D {
        &mut self.disk
    }

    fn into_disk(self) -> D {
        drop(self.engine);
        self.disk
    }

    /// Initialises a directory that has no identity. The identity is written last, so an interrupted attempt
    /// leaves no data and can be retried. A directory that does contain data has lost its identity, and is
    /// refused.
    fn initialise(mut disk: D, identity: &Identity, number: u64) -> Result<Self, StorageError> {
        for name in list_files(&disk)?.iter().filter(|name| journal_number(name).is_some()) {
            let path = disk.path(name);
            let bytes = disk.read(name).map_err(io_error("read it", &path))?.unwrap_or_default();
            if *name != journal_name(1) || bytes.iter().skip(HEADER_BYTES).any(|byte| *byte != 0) {
                return Err(StorageError::Initialised { path });
            }
        }

        let engine = disk.engine(/* may_create */ true)?;
        if engine.rows().bytes() > 0 {
            return Err(StorageError::Initialised { path: disk.path(TABLES) });
        }

        let text = identity.to_text(number);
        let mut storage = Self::new(engine, disk, identity, number);
        storage.begin_file(1)?;
        storage.replace(IDENTITY, &[text.as_bytes()])?;
        store_twice(&mut storage.disk, IDENTITY, text.as_bytes())?;
        Ok(storage)
    }

    /// Atomically replaces the identity of a loaded directory, and its state by `checkpoint`. After a crash
    /// before the checkpoint is durable, nothing has changed. After a later crash, the next startup completes
    /// the change.
    pub fn change_identity(
        mut self,
        identity: &Identity,
        checkpoint: Checkpoint,
    ) -> Result<D, StorageError> {
        self.identity = identity.clone();
        self.replace(NEXT_IDENTITY, &[identity.to_text(self.number).as_bytes()])?;

        // Do not seal the previous file, because it must remain the end of the journal if the change fails.
        self.begin_file(self.file + 1)?;
        self.checkpoint(checkpoint)?;
        install_next_identity(&mut self.disk)?;
        Ok(self.into_disk())
    }

    /// Returns the [`directory_number`].
    pub fn number(&self) -> u32 {
        directory_number(self.number)
    }

    /// Creates an empty journal file, and makes it the current one. It has room only for its *seal*, the
    /// empty frame that ends a file.
    fn begin_file(&mut self, number: u64) -> Result<(), StorageError> {
        let room = FRAME_OVERHEAD;
        let header = self.create_file(number, self.chain.sequence, room)?;
        self.switch_to_file(number, &header, room);
        Ok(())
    }

    /// Durably creates a journal file with `room` bytes of zeros after its header. `base` is the sequence
    /// number of the last frame in the previous file.
    fn create_file(&mut self, number: u64, base: u64, room: usize) -> Result<Header, StorageError> {
        let header = Header { base, ..self.identity.header(self.number) };
        self.replace(&journal_name(number), &[&header.bytes(), &vec![0; room]]).map(|()| header)
    }

    fn switch_to_file(&mut self, number: u64, header: &Header, room: usize) {
        self.earlier_bytes += self.capacity;
        self.file = number;
        self.name = journal_name(number);
        self.chain = Chain::new(header.seed(), header.base);
        self.synced = header.base;
        self.end = HEADER_BYTES;
        self.capacity = HEADER_BYTES + room;
    }

    /// Seals the current journal file, and switches to a new one.
    fn rotate(&mut self) -> Result<(), StorageError> {
        let next = self.file + 1;
        let seal = self.chain.sequence + 1;
        // Preallocate only a little. On a full disk, a whole extent would use up the reserve that the
        // checkpoint needs.
        let room = FRAME_OVERHEAD.max(self.extent / SMALL_EXTENT_DIVISOR);
        let header = self.retry_without_reserve(|storage| storage.create_file(next, seal, room))?;

        self.write_frame(&[], 0)?;
        self.sync()?;
        self.switch_to_file(next, &header, room);
        debug!(file = next, "rotated the journal");
        Ok(())
    }

    fn write_frame(&mut self, payload: &[u8], flags: u32) -> Result<(), StorageError> {
        self.remove_stop_mark()?;

        let unsynced = u32::try_from(self.chain.sequence - self.synced).unwrap_or(u32::MAX);
        let frame = self.chain.encode_frame(unsynced.min(!IS_SUMMARY) | flags, payload)?;
        let at = self.end as u64;
        self.on_journal("append to it", |disk, name| disk.write_at(name, at, &frame))?;
        self.end += frame.len();
        Ok(())
    }

    /// Removes the journal files that a durable checkpoint has superseded. Errors are ignored, because a
    /// leftover file only wastes space.
    fn remove_files_before(&mut self, first: u64) {
        for name in self.disk.names().unwrap_or_default() {
            if journal_number(&name).is_some_and(|number| number < first) {
                let _ = self.disk.remove(&name);
            }
        }
        self.first_file = first;
        self.earlier_bytes = 0;
    }

    /// Replaces a file atomically. An I/O error blocks all further writes.
    fn replace(&mut self, name: &str, content: &[&[u8]]) -> Result<(), StorageError> {
        self.refuse_after_failure(name)?;
        let result = replace_atomically(&mut self.disk, name, content);
        self.failed = matches!(result, Err(StorageError::Io { .. }));
        result
    }

    /// Runs an operation on the last file of the journal. A failure blocks all further writes, because it
    /// leaves the content of the disk unknown.
    fn on_journal(
        &mut self,
        doing: &'static str,
        operation: impl FnOnce(&mut D, &str) -> io::Result<()>,
    ) -> Result<(), StorageError> {
        self.refuse_after_failure(&self.name)?;
        operation(&mut self.disk, &self.name).map_err(|error| {
            self.failed = true;
            StorageError::Io { doing, path: self.disk.path(&self.name), error }
        })
    }

    fn refuse_after_failure(&self, name: &str) -> Result<(), StorageError> {
        if self.failed {
            Err(StorageError::FailedBefore { path: self.disk.path(name) })
        } else {
            Ok(())
        }
    }

    /// Reads the batches after `position` into `saved`, and prepares the journal for appending.
    fn load_journal(
        &mut self,
        position: JournalOffset,
        saved: SavedState,
    ) -> Result<SavedState, StorageError> {
        let mut journal = Journal::default();
        journal.read(&self.identity.header(self.number), position, &mut |name| {
            read_with_path(&mut self.disk, name)
        })?;
        self.resume_journal(journal, position, saved)
    }

    /// Prepares a journal that was just read for appending, removes obsolete files, and returns `saved` with
    /// the journal's batches.
    fn resume_journal(
        &mut self,
        journal: Journal,
        position: JournalOffset,
        saved: SavedState,
    ) -> Result<SavedState, StorageError> {
        // A killed process may have left the checkpoint or the next file visible, but not durable.
        self.on_journal("sync its directory", |disk, _| disk.sync_directory())?;
        self.remove_files_before(position.file);

        // Remove temporary files only on the first load. The host also reloads after a panic of the service,
        // and may be downloading a snapshot at that time.
        let is_first_load = !std::mem::replace(&mut self.has_loaded, true);
        for name in list_files(&self.disk)? {
            self.has_stop_mark |= name == STOPPED;
            if is_first_load && [SNAPSHOT_DOWNLOAD, SPOOL].contains(&&*name) {
                let _ = self.disk.remove(&name);
            }
        }

        self.capacity = 0;
        for file in &journal.files {
            self.resume(file)?;
        }
        self.remove_stop_mark()?;

        Ok(SavedState {
            batches: journal.batches.into_iter().map(|batch| batch.bytes).collect(),
            torn_bytes: journal.files.last().map_or(0, |file| file.torn_bytes as u64),
            ..saved
        })
    }

    /// Returns the mark for the present end of the journal.
    fn mark(&self, summary: Vec<u8>) -> JournalMark {
        let owner = Some(checkpoint_owner(&self.identity, self.number));
        JournalMark {
            position: JournalOffset { file: self.file, sequence: self.chain.sequence, owner },
            summary,
        }
    }

    /// Returns whether the stored checkpoint is known to belong to this directory and to be newer than
    /// `position`. If so, the journal must not be replayed on the summary at `position`, because a snapshot
    /// may have replaced the state in between.
    fn has_tables_after(&self, position: JournalOffset) -> bool {
        self.stored_position().is_some_and(|stored| stored.sequence > position.sequence)
    }

    /// Returns the journal offset of the stored checkpoint, if it is readable and belongs to this directory.
    fn stored_position(&self) -> Option<JournalOffset> {
        let stored = JournalOffset::from_rows(&*self.engine.rows(), Path::new(TABLES)).ok();
        stored.filter(|stored| stored.owner == Some(checkpoint_owner(&self.identity, self.number)))
    }

    fn read_mark(&mut self, name: &str) -> Result<Option<JournalMark>, StorageError> {
        let owner = Some(checkpoint_owner(&self.identity, self.number));
        Ok(self.read(name)?.and_then(|bytes| JournalMark::decode(&bytes, owner)))
    }

    fn read(&mut self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        read_with_path(&mut self.disk, name).map(|(_, bytes)| bytes)
    }

    /// Writes the file [`SUMMARY`]. If the disk is full, removes the file instead, because a stale summary is
    /// worse than none.
    fn store_summary(&mut self, mark: &[u8]) -> Result<(), StorageError> {
        match self.replace(SUMMARY, &[mark]) {
            Err(StorageError::NoSpace { .. }) => self.remove_durably(SUMMARY),
            stored => stored,
        }
    }

    fn remove_stop_mark(&mut self) -> Result<(), StorageError> {
        if std::mem::take(&mut self.has_stop_mark) { self.remove_durably(STOPPED) } else { Ok(()) }
    }

    fn remove_durably(&mut self, name: &str) -> Result<(), StorageError> {
        self.on_journal("remove its old marker file", |disk, _| match disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync_directory(),
        })
    }

    /// Makes `file` the current journal file, and erases a torn write at its end.
    ///
    /// All frames are rewritten and synced, because the page cache may have returned data that never reached
    /// the disk, for example after a failed sync. The header needs no rewrite: it was synced before the file
    /// got its name.
    fn resume(&mut self, file: &JournalFile) -> Result<(), StorageError> {
        self.switch_to_file(file.number, &file.header, file.bytes.len() - HEADER_BYTES);
        self.chain = file.chain;
        self.end = file.end;

        self.on_journal("write it", |disk, name| {
            disk.write_at(name, HEADER_BYTES as u64, &file.bytes[HEADER_BYTES..file.end])
        })?;
        self.on_journal("erase its torn write", |disk, name| {
            disk.write_at(name, file.end as u64, &vec![0; file.bytes.len() - file.end])
        })?;
        self.sync()
    }
}

impl<D: Disk> Storage for FileStorage<D> {
    fn load(&mut self) -> Result<SavedState, StorageError> {
        if let Err(error) = self.finish_checkpoint(/* wait */ true)
            && !error.is_rolled_back()
        {
            return Err(error);
        }

        let rows = self.engine.rows();
        let tables = self.disk.path(TABLES);
        let position = JournalOffset::from_rows(&*rows, &tables)?;
        check_owner(position, &self.identity, self.number, &tables)?;
        let saved = self.load_journal(position, SavedState::from_checkpoint(Arc::clone(&rows))?)?;

        // A crash just after a checkpoint leaves a stale summary file. Refresh it, because the journal cannot
        // be replayed on the stale summary if that checkpoint installed a snapshot.
        if let Some(mark) = catch_read_failure(|| rows.get(JOURNAL_OFFSET_KEY))?
            && self.read(SUMMARY)?.as_ref() != Some(&mark)
        {
            self.store_summary(&mark)?;
        }
        Ok(saved)
    }

    fn load_after_corruption(&mut self) -> Result<Option<SavedState>, StorageError> {
        let from_summary = |summary| SavedState { root: Some(summary), ..SavedState::default() };
        let is_damage = |loaded: &Result<_, _>| {
            matches!(loaded, Err(StorageError::Unreadable(_) | StorageError::Corrupt { .. }))
        };

        let mut loaded = self.load();
        let mut from = None;

        // If the checkpoint is corrupted, start from the second copy of its summary.
        if is_damage(&loaded)
            && let Some(JournalMark { position, summary }) = self.read_mark(SUMMARY)?
            && !self.has_tables_after(position)
        {
            loaded = self.load_journal(position, from_summary(summary));
            from = Some(position);
        }

        // If the journal is corrupted, start from a summary that it contains after the damage.
        let owner = self.identity.header(self.number);
        if is_damage(&loaded)
            && let Some(position) = from.or_else(|| self.stored_position())
            && let Some((journal, summary)) =
                Journal::read_intact_tail(&owner, position, &mut |name| {
                    read_with_path(&mut self.disk, name)
                })?
        {
            loaded = self.resume_journal(journal, position, from_summary(summary));
        }
        if !is_damage(&loaded) {
            return loaded.map(Some);
        }

        // The last resort is the summary in the stop mark. If there is no stop mark we give up, because the
        // lost batches may have contained consensus votes that the replica must not forget.
        let Some(stop) = self.read_mark(STOPPED)? else { return Ok(None) };
        self.has_stop_mark = true;
        self.chain.sequence = stop.position.sequence;
        self.begin_file(stop.position.file + 1)?;
        Ok(Some(from_summary(stop.summary)))
    }

    fn check(&self) -> Result<(), StorageError> {
        self.engine.check()
    }

    fn close(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        if self.synced < self.chain.sequence {
            self.sync()?;
        }

        let mark = self.mark(summary.into()).encode();
        self.replace(STOPPED, &[&mark])?;
        self.has_stop_mark = true;
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.retry_without_reserve(|storage| storage.preallocate(bytes))
    }

    fn reserve_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        if self.is_short_of_space || self.end + bytes + 2 * FRAME_OVERHEAD > self.capacity {
            self.check_free_space(bytes)?;
        }
        self.ensure_reserve()?;
        self.preallocate(bytes)
    }

    fn free_space(&self) -> Option<FreeSpace> {
        let journal = self.earlier_bytes + self.end;
        let reserved = self.reserve_bytes.saturating_sub(self.extent as u64);
        Some(FreeSpace {
            free_bytes: self.disk.free_bytes()? + reserved,
            needed_bytes: self.engine.reserve_bytes() + (self.extent + journal) as u64,
            data_bytes: self.stats().bytes.load(Ordering::Relaxed),
        })
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        assert!(frame_length(batch)? > 0, "an empty frame would seal the file");
        self.reserve(batch.len())?;
        self.write_frame(batch, 0)
    }

    fn append_summary(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        self.preallocate(summary.len())?;
        self.write_frame(summary, IS_SUMMARY)
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        self.on_journal("sync it", D::sync)?;
        self.synced = self.chain.sequence;
        Ok(())
    }

    fn begin_checkpoint(&mut self, mut checkpoint: Checkpoint) -> Result<(), StorageError> {
        assert!(self.running.is_none(), "a checkpoint is running");
        self.refuse_after_failure(TABLES)?;
        if self.synced < self.chain.sequence {
            self.sync()?;
        }

        // Rotate only if the journal has a single file. After a failed checkpoint it already has two, and the
        // new checkpoint's offset then lies inside the second.
        if self.file == self.first_file && self.end > HEADER_BYTES {
            self.rotate()?;
        }

        let mark = self.running.insert(self.mark(std::mem::take(&mut checkpoint.summary))).encode();
        let replaces_all_rows = checkpoint.is_from_snapshot() && self.engine.check().is_err();
        let ingestion: Ingestion = Box::new(move |base, out| {
            checkpoint.write(base, out)?;
            out(JOURNAL_OFFSET_KEY.to_vec(), Some(mark))
        });

        if replaces_all_rows {
            self.engine.begin_replacement(ingestion);
        } else {
            self.engine.begin(ingestion);
        }
        Ok(())
    }

    fn finish_checkpoint(&mut self, wait: bool) -> Result<Option<Arc<dyn Rows>>, StorageError> {
        let Some(result) = self.engine.finish(&mut self.disk, wait) else { return Ok(None) };
        let mark = self.running.take().expect("the engine was running");

        match &result {
            Ok(()) => {
                self.store_summary(&mark.encode())?;
                self.remove_stop_mark()?;
                self.remove_files_before(mark.position.file);
                self.adapt_reserve();
            }
            Err(StorageError::NoSpace { .. }) => self.free_reserve(),
            Err(error) => self.failed |= !error.is_rolled_back(),
        }

        result.map(|()| Some(self.engine.rows()))
    }

    fn scratch(&mut self) -> Option<&mut dyn Disk> {
        Some(&mut self.disk)
    }
}

/// Ensures that a file and its second copy both have this content. A full disk is not an error, because the
/// next startup tries again.
fn store_twice(disk: &mut dyn Disk, name: &str, content: &[u8]) -> Result<(), StorageError> {
    for file in [name.to_owned(), copy_name(name)] {
        if disk.read(&file).is_ok_and(|stored| stored.as_deref() == Some(content)) {
            continue;
        }

        match replace_atomically(disk, &file, &[content]) {
            Ok(()) if file == name => {
                warn!("{}: was damaged, and is repaired. Check the disk", disk.path(name).display())
            }
            Ok(()) | Err(StorageError::NoSpace { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Completes or abandons a change of the identity that was interrupted.
pub fn finish_identity_change(disk: &mut impl Disk) -> Result<(), StorageError> {
    let names = list_files(disk)?;
    // A change is pending only if both files exist. `NEXT_IDENTITY` alone is the leftover of a failed
    // restore.
    if ![IDENTITY, NEXT_IDENTITY].iter().all(|needed| names.iter().any(|name| name == needed)) {
        return Ok(());
    }

    let path = disk.path(NEXT_IDENTITY);
    let next = disk.read(NEXT_IDENTITY).map_err(io_error("read it", &path))?.unwrap_or_default();
    let position = JournalOffset::from_rows(&*disk.engine(false)?.rows(), &disk.path(TABLES))?;
    if committed_identity(&path, &next, position).is_none() {
        debug!("abandoning an interrupted change of the directory's identity");
        return disk.remove(NEXT_IDENTITY).map_err(io_error("remove it", &path));
    }

    debug!("completing an interrupted change of the directory's identity");
    disk.sync_directory().map_err(io_error("sync its directory", &path))?;
    install_next_identity(disk)
}

/// Parses `text`, the content of [`NEXT_IDENTITY`]. Returns that identity if the change to it is committed,
/// which means that the checkpoint at `position` was written for it.
pub fn committed_identity(path: &Path, text: &[u8], position: JournalOffset) -> Option<Identity> {
    let (next, number) = Identity::read(path, text).ok()?;
    (position.owner == Some(checkpoint_owner(&next, number))).then_some(next)
}

fn install_next_identity(disk: &mut impl Disk) -> Result<(), StorageError> {
    let renamed = disk.rename(NEXT_IDENTITY, IDENTITY).and_then(|()| disk.sync_directory());
    renamed.map_err(io_error("rename it", &disk.path(NEXT_IDENTITY)))
}

/// Fails if a checkpoint was written for another identity, or for a directory with another number.
pub fn check_owner(
    position: JournalOffset,
    identity: &Identity,
    number: u64,
    path: &Path,
) -> Result<(), StorageError> {
    if position.owner.is_some_and(|owner| owner != checkpoint_owner(identity, number)) {
        return Err(corrupt(
            path,
            0,
            "the checkpoint was written for another directory or identity",
        ));
    }
    Ok(())
}

/// Returns the tag that ties a checkpoint to this identity and this data directory.
fn checkpoint_owner(identity: &Identity, directory: u64) -> Owner {
    let service_version = identity.types.types().version;
    // A read replica keeps its directory when it is promoted to a member. Inverting the number tells its
    // earlier checkpoints from the member's. Otherwise an interrupted promotion would look complete.
    let directory =
        if identity.replica == ReplicaId::READ_REPLICA { !directory } else { directory };
    Owner { directory, cluster: identity.cluster_id.0, service_version }
}

fn read_with_path(
    disk: &mut impl Disk,
    name: &str,
) -> Result<(PathBuf, Option<Vec<u8>>), StorageError> {
    let path = disk.path(name);
    disk.read(name).map_err(io_error("read it", &path)).map(|bytes| (path, bytes))
}

fn list_files(disk: &impl Disk) -> Result<Vec<String>, StorageError> {
    disk.names().map_err(io_error("read it", &disk.path("")))
}

/// Returns whether a name is that of the checkpoint or of a file of the journal.
pub fn is_data_file(name: &str) -> bool {
    [TABLES, SUMMARY].contains(&name) || journal_number(name).is_some()
}

/// A ballast file of zeros, which lets a replica recover from a full disk. Its size is one extent of the
/// journal, plus up to 64 MiB for a compaction.
///
/// Gossip, deletions and checkpoints can free space, but they must write first. When one of them finds the
/// disk full, this file is removed to make room. It is written again before the next ordinary update is
/// accepted.
pub const RESERVE: &str = "reserve";

/// The most space that [`RESERVE`] holds for a compaction, in bytes. If a compaction needs more, the replica
/// leaves the rest free, but cannot keep other programs from using it.
const COMPACTION_RESERVE_BYTES_MAX: u64 = 64 << 20;

/// If the journal cannot grow by a whole extent, it grows by an extent divided by this number.
const SMALL_EXTENT_DIVISOR: usize = 16;

impl<D: Disk> FileStorage<D> {
    /// Fails if an update of this size would leave too little space for the next checkpoint and for a
    /// compaction. Without these, removing data would not free any space.
    fn check_free_space(&mut self, bytes: usize) -> Result<(), StorageError> {
        // The update takes space in the journal, and again in the next checkpoint.
        let space = self.free_space();
        self.is_short_of_space =
            space.is_some_and(|space| space.free_bytes < space.needed_bytes + 2 * bytes as u64);

        self.engine.set_short_of_space(self.is_short_of_space);
        if self.is_short_of_space {
            debug!(?space, "too little disk space is free to accept updates");
            return Err(StorageError::NoSpace { path: self.disk.path(&self.name) });
        }
        Ok(())
    }

    /// Runs an operation. If the disk is full, removes the reserve and runs the operation again.
    fn retry_without_reserve<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        match attempt(self) {
            Err(StorageError::NoSpace { .. }) => {
                self.free_reserve();
                attempt(self)
            }
            done => done,
        }
    }

    fn free_reserve(&mut self) {
        if self.reserve_bytes > 0 {
            debug!(bytes = self.reserve_bytes, "disk space is short: releasing the reserve");
        }

        self.reserve_bytes = 0;
        // Make the next update check the free space before it writes the reserve again.
        self.is_short_of_space = true;
        // An error means that the reserve does not exist.
        let _ = self.disk.remove(RESERVE);
    }

    /// Resizes the reserve to match the size of the data. If space is short, releases it instead, so that a
    /// compaction can run.
    fn adapt_reserve(&mut self) {
        if self.is_short_of_space {
            self.free_reserve();
        } else if self.reserve_bytes > 0 && self.reserve_bytes != self.wanted_reserve_bytes() {
            // The error can be ignored: the next update writes the reserve again, and is refused if that
            // fails too.
            let _ = self.write_reserve();
        }
    }

    fn ensure_reserve(&mut self) -> Result<(), StorageError> {
        if self.reserve_bytes > 0 { Ok(()) } else { self.write_reserve() }
    }

    /// Returns the target size of the reserve. It is rounded down to whole extents, so that it rarely
    /// changes.
    fn wanted_reserve_bytes(&self) -> u64 {
        let extent = self.extent as u64;
        extent + self.engine.reserve_bytes().min(COMPACTION_RESERVE_BYTES_MAX) / extent * extent
    }

    fn write_reserve(&mut self) -> Result<(), StorageError> {
        let bytes = self.wanted_reserve_bytes();
        if let Err(error) = self.disk.allocate(RESERVE, bytes) {
            self.free_reserve();
            return Err(io_error("write it", &self.disk.path(RESERVE))(error));
        }
        self.reserve_bytes = bytes;
        Ok(())
    }

    /// Extends the current journal file with zeros, if it has no room for a payload of this size.
    fn preallocate(&mut self, bytes: usize) -> Result<(), StorageError> {
        // Leave room for two frames: the payload's, and the empty one that seals the file.
        let needed = self.end + bytes + 2 * FRAME_OVERHEAD;
        if needed <= self.capacity {
            return Ok(());
        }

        let path = self.disk.path(&self.name);
        let at = self.capacity as u64;
        let mut write = |extent: usize| {
            let zeros = vec![0; extent.max(needed - self.capacity)];
            // This part of the file has no data yet, so a failed write loses nothing.
            let written = self.disk.write_at(&self.name, at, &zeros);
            written.map(|()| zeros.len()).map_err(io_error("lengthen it", &path))
        };

        // Even a failed write can fill the disk, and the checkpoint that frees space needs some too.
        let small = self.extent / SMALL_EXTENT_DIVISOR;
        let length = match write(if self.is_short_of_space { small } else { self.extent }) {
            Err(StorageError::NoSpace { .. }) => write(small),
            done => done,
        }?;

        self.capacity += length;
        self.sync()
    }
}
