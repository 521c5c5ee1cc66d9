//! One replica in a directory: identity, lock, checkpoint, journal.
//!
//! | file | holds | written |
//! |---|---|---|
//! | `identity` | whose directory this is, as text | last of all at its creation |
//! | `identity.copy` | the same | at a start, if the two differ |
//! | `lock` | nothing; locked while a process serves | once |
//! | `tables` | the last checkpoint and its journal position | by the [`Engine`], in the background |
//! | `journal.N` | batches, summaries, and zeros | appended to; a checkpoint begins the next one |
//! | `summary` | the votes and timestamps of the checkpoint, once more | after each checkpoint |
//! | `stopped` | the same for the end of the journal | at a clean stop, and in a pause |
//! | `reserve` | zeros; see [`RESERVE`] | before an update, if it is missing |
//!
//! A checkpoint becomes durable in one step, together with its position. Only then are the earlier files of
//! the journal removed. So the checkpoint and at most two of these files always contain the whole replica.
//!
//! The journal is filled with zeros ahead of the last frame, so that an append changes no length and no map
//! of blocks, and so that a full disk is detected before a batch is written.

use crate::{
    storage::{
        Chain, Checkpoint, Disk, Engine, EngineStats, FRAME_OVERHEAD, HEADER_BYTES, Header,
        Identity, Ingestion, Saved, Storage, StorageError, TABLES, catch_read_failure,
        checkpoint::POSITION,
        copy_name,
        disk::{io_error, replace_on},
        frames::{IS_SUMMARY, frame_length},
        journal_file::{Journal, JournalFile, Mark, Owner, Position, STOPPED, SUMMARY, corrupt},
        journal_name, journal_number, read_either,
    },
    wire::Schema,
};
use chinwag_proto::{ReplicaId, Rows};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};
use tracing::warn;

/// The name of the file with the identity of a data directory.
pub const IDENTITY: &str = "identity";

/// The identity that a directory is about to have. It counts as soon as a checkpoint names it.
pub const NEXT_IDENTITY: &str = "identity.next";

/// The temporary file in which a new replica collects the copy of a peer.
pub(crate) const COPY: &str = "copy.new";

/// The temporary file with the records that a reader has received during the transfer of a copy.
pub(crate) const SPOOL: &str = "spool.new";

/// The number of bytes by which the journal grows at a time.
pub const JOURNAL_EXTENT: usize = 1 << 20;

/// Returns the part of a data directory's random number that group records have. It is never zero.
pub fn directory_number(random: u64) -> u32 {
    ((random & 0xffff_ffff) as u32).max(1)
}

/// A replica in a directory.
#[derive(Debug)]
pub struct FileStorage<D> {
    /// Comes before `disk`, so that its threads end before the directory is unlocked.
    engine: Box<dyn Engine>,
    disk: D,
    identity: Identity,
    number: u64,
    /// The number of the first file of the journal that a start would read.
    first_file: u64,
    /// The number and the name of the file that gets the next batch.
    file: u64,
    name: String,
    /// The size of the files from `first_file` on, without the last one, in bytes.
    earlier_bytes: usize,
    /// The mark of the running checkpoint.
    running: Option<Mark>,
    /// Whether the file [`STOPPED`] exists.
    is_stopped: bool,
    chain: Chain,
    /// The last frame that is known to be synced.
    synced: u64,
    /// Where the next frame goes.
    end: usize,
    /// Up to where the journal is filled with zeros, durably.
    capacity: usize,
    /// Whether this process has loaded the state before.
    has_loaded: bool,
    extent: usize,
    /// The size of the reserve that this process has written and not used, in bytes.
    reserve_bytes: u64,
    /// Whether the reserve is used up, or too little space is free for checkpoints and compactions.
    is_short_of_space: bool,
    /// A write or sync failed. The content of the disk is unknown, so this process must not write again.
    failed: bool,
}

impl<D: Disk> FileStorage<D> {
    /// Opens the storage on any disk. `first` is given at the first start only: a number that no other
    /// directory has.
    pub fn on(mut disk: D, identity: &Identity, first: Option<u64>) -> Result<Self, StorageError> {
        finish_identity_change(&mut disk)?;
        let path = disk.path(IDENTITY);
        let found =
            read_either(IDENTITY, |name| disk.read(name)).map_err(io_error("read it", &path))?;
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
        let engine = disk.engine(false)?;
        Ok(Self::new(engine, disk, identity, number))
    }

    /// Writes a directory with this number to a disk that is empty, or has the leftovers of a failed attempt.
    /// `fill` writes its checkpoints. No replica starts there before the last one is durable.
    pub(crate) fn restore_on(
        mut disk: D,
        identity: &Identity,
        number: u64,
        fill: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<D, StorageError> {
        replace_on(&mut disk, NEXT_IDENTITY, &[identity.text(number).as_bytes()])?;
        for name in names_on(&disk)?.iter().filter(|name| is_data(name)) {
            disk.remove(name).map_err(io_error("remove it", &disk.path(name)))?;
        }
        let mut storage = Self::new(disk.engine(true)?, disk, identity, number);
        storage.begin_file(1)?;
        fill(&mut storage)?;
        take_next_identity(&mut storage.disk)?;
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
            is_stopped: false,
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

    /// Returns the figures of the engine.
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

    /// The identity is written last, so a directory without one has never acknowledged an update.
    fn initialise(mut disk: D, identity: &Identity, number: u64) -> Result<Self, StorageError> {
        for name in names_on(&disk)?.iter().filter(|name| journal_number(name).is_some()) {
            let path = disk.path(name);
            let bytes = disk.read(name).map_err(io_error("read it", &path))?.unwrap_or_default();
            if *name != journal_name(1) || bytes.iter().skip(HEADER_BYTES).any(|byte| *byte != 0) {
                return Err(StorageError::Initialised { path });
            }
        }
        let engine = disk.engine(true)?;
        if engine.rows().bytes() > 0 {
            return Err(StorageError::Initialised { path: disk.path(TABLES) });
        }
        let text = identity.text(number);
        let mut storage = Self::new(engine, disk, identity, number);
        storage.begin_file(1)?;
        storage.replace(IDENTITY, &[text.as_bytes()])?;
        store_twice(&mut storage.disk, IDENTITY, text.as_bytes())?;
        Ok(storage)
    }

    /// Gives a loaded directory another identity, with this checkpoint and no batches. If it is interrupted
    /// before the checkpoint is durable, nothing changes; otherwise the next start completes it.
    pub fn change_identity(
        mut self,
        identity: &Identity,
        checkpoint: Checkpoint,
    ) -> Result<D, StorageError> {
        self.identity = identity.clone();
        self.replace(NEXT_IDENTITY, &[identity.text(self.number).as_bytes()])?;
        // The earlier file gets no seal, because it stays the last one if the change fails.
        self.begin_file(self.file + 1)?;
        self.checkpoint(checkpoint)?;
        take_next_identity(&mut self.disk)?;
        Ok(self.into_disk())
    }

    /// Returns the [`directory_number`].
    pub fn number(&self) -> u32 {
        directory_number(self.number)
    }

    /// Writes an empty file of the journal with room for a seal, and continues there.
    fn begin_file(&mut self, number: u64) -> Result<(), StorageError> {
        let room = FRAME_OVERHEAD;
        let header = self.create_file(number, self.chain.sequence, room)?;
        self.continue_in(number, &header, room);
        Ok(())
    }

    fn create_file(&mut self, number: u64, base: u64, room: usize) -> Result<Header, StorageError> {
        let header = Header { base, ..self.identity.header(self.number) };
        self.replace(&journal_name(number), &[&header.bytes(), &vec![0; room]]).map(|()| header)
    }

    fn continue_in(&mut self, number: u64, header: &Header, room: usize) {
        self.earlier_bytes += self.capacity;
        self.file = number;
        self.name = journal_name(number);
        self.chain = Chain::new(header.seed(), header.base);
        self.synced = header.base;
        self.end = HEADER_BYTES;
        self.capacity = HEADER_BYTES + room;
    }

    /// Continues the journal in the next file.
    fn rotate(&mut self) -> Result<(), StorageError> {
        let next = self.file + 1;
        let seal = self.chain.sequence + 1;
        // On a full disk, a whole extent would take the reserve away from the checkpoint.
        let room = FRAME_OVERHEAD.max(self.extent / SMALL_EXTENT_ONE_IN);
        let header = self.or_without_reserve(|storage| storage.create_file(next, seal, room))?;
        self.write_frame(&[], 0)?;
        self.sync()?;
        self.continue_in(next, &header, room);
        Ok(())
    }

    fn write_frame(&mut self, payload: &[u8], flags: u32) -> Result<(), StorageError> {
        self.remove_stop_mark()?;
        let unsynced = u32::try_from(self.chain.sequence - self.synced).unwrap_or(u32::MAX);
        let frame = self.chain.frame(unsynced.min(!IS_SUMMARY) | flags, payload)?;
        let at = self.end as u64;
        self.on_journal("append to it", |disk, name| disk.write_at(name, at, &frame))?;
        self.end += frame.len();
        Ok(())
    }

    /// Removes the files of the journal that a durable checkpoint has replaced. Errors cost only space.
    fn remove_files_before(&mut self, first: u64) {
        for name in self.disk.names().unwrap_or_default() {
            if journal_number(&name).is_some_and(|number| number < first) {
                let _ = self.disk.remove(&name);
            }
        }
        self.first_file = first;
        self.earlier_bytes = 0;
    }

    fn replace(&mut self, name: &str, content: &[&[u8]]) -> Result<(), StorageError> {
        self.refuse_after_failure(name)?;
        let result = replace_on(&mut self.disk, name, content);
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

    /// Adds the batches after a position to the state there, and continues after the last one.
    fn load_journal(&mut self, position: Position, saved: Saved) -> Result<Saved, StorageError> {
        let mut journal = Journal::default();
        journal.read(&self.identity.header(self.number), position, &mut |name| {
            read_with_path(&mut self.disk, name)
        })?;
        self.continue_after(journal, position, saved)
    }

    fn continue_after(
        &mut self,
        journal: Journal,
        position: Position,
        saved: Saved,
    ) -> Result<Saved, StorageError> {
        // A killed process may have left the checkpoint or the next file visible, but not durable.
        self.on_journal("sync its directory", |disk, _| disk.sync_directory())?;
        self.remove_files_before(position.file);
        // A host loads again after a panic of the service, and can be writing these files then.
        let is_start = !std::mem::replace(&mut self.has_loaded, true);
        for name in names_on(&self.disk)? {
            self.is_stopped |= name == STOPPED;
            if is_start && [COPY, SPOOL].contains(&&*name) {
                let _ = self.disk.remove(&name);
            }
        }
        self.capacity = 0;
        for file in &journal.files {
            self.resume(file)?;
        }
        self.remove_stop_mark()?;
        Ok(Saved {
            batches: journal.batches.into_iter().map(|batch| batch.bytes).collect(),
            torn_bytes: journal.files.last().map_or(0, |file| file.torn_bytes as u64),
            ..saved
        })
    }

    /// Returns the mark for the present end of the journal.
    fn mark(&self, summary: Vec<u8>) -> Mark {
        let owner = Some(owner_of(&self.identity, self.number));
        Mark {
            position: Position { file: self.file, sequence: self.chain.sequence, owner },
            summary,
        }
    }

    /// Returns whether the tables are known to be the own ones, and newer than a position. The journal of a
    /// copy does not continue the summary from before it.
    fn has_tables_after(&self, position: Position) -> bool {
        self.stored_position().is_some_and(|stored| stored.sequence > position.sequence)
    }

    /// Returns the position in the tables, if they are known to be the own ones.
    fn stored_position(&self) -> Option<Position> {
        let stored = Position::of(&*self.engine.rows(), Path::new(TABLES)).ok();
        stored.filter(|stored| stored.owner == Some(owner_of(&self.identity, self.number)))
    }

    fn read_mark(&mut self, name: &str) -> Result<Option<Mark>, StorageError> {
        let owner = Some(owner_of(&self.identity, self.number));
        Ok(self.read(name)?.and_then(|bytes| Mark::decode(&bytes, owner)))
    }

    fn read(&mut self, name: &str) -> Result<Option<Vec<u8>>, StorageError> {
        read_with_path(&mut self.disk, name).map(|(_, bytes)| bytes)
    }

    /// On a full disk, no summary is better than an old one.
    fn store_summary(&mut self, mark: &[u8]) -> Result<(), StorageError> {
        match self.replace(SUMMARY, &[mark]) {
            Err(StorageError::NoSpace { .. }) => self.remove_durably(SUMMARY),
            stored => stored,
        }
    }

    fn remove_stop_mark(&mut self) -> Result<(), StorageError> {
        if std::mem::take(&mut self.is_stopped) { self.remove_durably(STOPPED) } else { Ok(()) }
    }

    fn remove_durably(&mut self, name: &str) -> Result<(), StorageError> {
        self.on_journal("remove its old mark", |disk, _| match disk.remove(name) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => disk.sync_directory(),
        })
    }

    /// Continues after the last frame of a file. All read data is written again, because the system may
    /// return data that never reached the disk, for example after a failed sync. The incomplete end is
    /// erased. The header was synced before the file got its name.
    fn resume(&mut self, file: &JournalFile) -> Result<(), StorageError> {
        self.continue_in(file.number, &file.header, file.bytes.len() - HEADER_BYTES);
        self.chain = file.chain;
        self.end = file.end;
        self.on_journal("write it", |disk, name| {
            disk.write_at(name, HEADER_BYTES as u64, &file.bytes[HEADER_BYTES..file.end])
        })?;
        self.on_journal("erase its torn end", |disk, name| {
            disk.write_at(name, file.end as u64, &vec![0; file.bytes.len() - file.end])
        })?;
        self.sync()
    }
}

impl<D: Disk> Storage for FileStorage<D> {
    fn load(&mut self) -> Result<Saved, StorageError> {
        if let Err(error) = self.finish_checkpoint(true)
            && !error.is_undone()
        {
            return Err(error);
        }
        let rows = self.engine.rows();
        let tables = self.disk.path(TABLES);
        let position = Position::of(&*rows, &tables)?;
        check_owner(position, &self.identity, self.number, &tables)?;
        let saved = self.load_journal(position, Saved::of(Arc::clone(&rows))?)?;
        // After a crash, the file can be from before a copy, which this journal does not continue.
        if let Some(mark) = catch_read_failure(|| rows.get(POSITION))?
            && self.read(SUMMARY)?.as_ref() != Some(&mark)
        {
            self.store_summary(&mark)?;
        }
        Ok(saved)
    }

    fn load_remains(&mut self) -> Result<Option<Saved>, StorageError> {
        let of_summary = |summary| Saved { snapshot: Some(summary), ..Saved::default() };
        let is_damage = |loaded: &Result<_, _>| {
            matches!(loaded, Err(StorageError::Unreadable(_) | StorageError::Corrupt { .. }))
        };
        let mut loaded = self.load();
        let mut from = None;
        if is_damage(&loaded)
            && let Some(Mark { position, summary }) = self.read_mark(SUMMARY)?
            && !self.has_tables_after(position)
        {
            loaded = self.load_journal(position, of_summary(summary));
            from = Some(position);
        }
        let owner = self.identity.header(self.number);
        if is_damage(&loaded)
            && let Some(position) = from.or_else(|| self.stored_position())
            && let Some((journal, summary)) =
                Journal::after_damage(&owner, position, &mut |name| {
                    read_with_path(&mut self.disk, name)
                })?
        {
            loaded = self.continue_after(journal, position, of_summary(summary));
        }
        if !is_damage(&loaded) {
            return loaded.map(Some);
        }
        // Without this mark, nobody knows whether the lost batches had votes.
        let Some(stop) = self.read_mark(STOPPED)? else { return Ok(None) };
        self.is_stopped = true;
        self.chain.sequence = stop.position.sequence;
        self.begin_file(stop.position.file + 1)?;
        Ok(Some(of_summary(stop.summary)))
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
        self.is_stopped = true;
        Ok(())
    }

    fn reserve(&mut self, bytes: usize) -> Result<(), StorageError> {
        self.or_without_reserve(|storage| storage.lengthen(bytes))
    }

    fn reserve_for_update(&mut self, bytes: usize) -> Result<(), StorageError> {
        if self.is_short_of_space || self.end + bytes + 2 * FRAME_OVERHEAD > self.capacity {
            self.measure_space(bytes)?;
        }
        self.keep_reserve()?;
        self.lengthen(bytes)
    }

    fn append(&mut self, batch: &[u8]) -> Result<(), StorageError> {
        assert!(frame_length(batch)? > 0, "an empty frame would seal the file");
        self.reserve(batch.len())?;
        self.write_frame(batch, 0)
    }

    fn append_summary(&mut self, summary: &[u8]) -> Result<(), StorageError> {
        self.lengthen(summary.len())?;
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
        // After a failed checkpoint there are two files already, and the position is inside the second one.
        if self.file == self.first_file && self.end > HEADER_BYTES {
            self.rotate()?;
        }
        let mark = self.running.insert(self.mark(std::mem::take(&mut checkpoint.summary))).encode();
        let replaces = checkpoint.is_of_copy() && self.engine.check().is_err();
        let ingestion: Ingestion = Box::new(move |base, out| {
            checkpoint.write(base, out)?;
            out(POSITION.to_vec(), Some(mark))
        });
        if replaces {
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
            Err(error) => self.failed |= !error.is_undone(),
        }
        result.map(|()| Some(self.engine.rows()))
    }

    fn scratch(&mut self) -> Option<&mut dyn Disk> {
        Some(&mut self.disk)
    }
}

/// Writes a file and its copy, as far as they differ from this content. On a full disk, a later start does
/// it.
fn store_twice(disk: &mut dyn Disk, name: &str, content: &[u8]) -> Result<(), StorageError> {
    for file in [name.to_owned(), copy_name(name)] {
        if disk.read(&file).is_ok_and(|stored| stored.as_deref() == Some(content)) {
            continue;
        }
        match replace_on(disk, &file, &[content]) {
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
    let names = names_on(disk)?;
    // Without an identity, the file marks a restore that has failed.
    if ![IDENTITY, NEXT_IDENTITY].iter().all(|needed| names.iter().any(|name| name == needed)) {
        return Ok(());
    }
    let path = disk.path(NEXT_IDENTITY);
    let next = disk.read(NEXT_IDENTITY).map_err(io_error("read it", &path))?.unwrap_or_default();
    let position = Position::of(&*disk.engine(false)?.rows(), &disk.path(TABLES))?;
    if completed_change(&path, &next, position).is_none() {
        return disk.remove(NEXT_IDENTITY).map_err(io_error("remove it", &path));
    }
    disk.sync_directory().map_err(io_error("sync its directory", &path))?;
    take_next_identity(disk)
}

/// Returns the identity in the text of [`NEXT_IDENTITY`], if the checkpoint at this position names it.
pub fn completed_change(path: &Path, text: &[u8], position: Position) -> Option<Identity> {
    let (next, number) = Identity::read(path, text).ok()?;
    (position.owner == Some(owner_of(&next, number))).then_some(next)
}

fn take_next_identity(disk: &mut impl Disk) -> Result<(), StorageError> {
    let renamed = disk.rename(NEXT_IDENTITY, IDENTITY).and_then(|()| disk.sync_directory());
    renamed.map_err(io_error("rename it", &disk.path(NEXT_IDENTITY)))
}

/// Fails if a checkpoint was written for another identity, or for a directory with another number.
pub fn check_owner(
    position: Position,
    identity: &Identity,
    number: u64,
    path: &Path,
) -> Result<(), StorageError> {
    if position.owner.is_some_and(|owner| owner != owner_of(identity, number)) {
        return Err(corrupt(
            path,
            0,
            "the checkpoint was written for another directory or identity",
        ));
    }
    Ok(())
}

fn owner_of(identity: &Identity, directory: u64) -> Owner {
    let service_version = identity.types.types().version;
    // A reader that becomes a member keeps its directory. Its earlier checkpoints must not count as those of
    // the member, or an interrupted promotion would count as complete.
    let directory = if identity.replica == ReplicaId::READER { !directory } else { directory };
    Owner { directory, cluster: identity.cluster_id.0, service_version }
}

fn read_with_path(
    disk: &mut impl Disk,
    name: &str,
) -> Result<(PathBuf, Option<Vec<u8>>), StorageError> {
    let path = disk.path(name);
    disk.read(name).map_err(io_error("read it", &path)).map(|bytes| (path, bytes))
}

fn names_on(disk: &impl Disk) -> Result<Vec<String>, StorageError> {
    disk.names().map_err(io_error("read it", &disk.path("")))
}

/// Returns whether a name is that of the checkpoint or of a file of the journal.
pub fn is_data(name: &str) -> bool {
    [TABLES, SUMMARY].contains(&name) || journal_number(name).is_some()
}

/// The file that keeps space on a disk that is nearly full. Its size is one extent of the journal, and the
/// space for a compaction up to 64 MiB.
///
/// Gossip, removals and checkpoints free a full disk, but all of them write first. So a file of zeros keeps
/// some space that updates cannot use. It is removed when one of them finds no other space, and written again
/// before the next update is taken.
pub const RESERVE: &str = "reserve";

/// Maximum part of [`RESERVE`] for a compaction, in bytes. A replica keeps the rest of that space free, but
/// other programs can take it.
const COMPACTION_RESERVE_BYTES_MAX: u64 = 64 << 20;

/// If the journal cannot grow by a whole extent, it grows by an extent divided by this number.
const SMALL_EXTENT_ONE_IN: usize = 16;

impl<D: Disk> FileStorage<D> {
    /// Fails if an update of this size would leave too little space for the next checkpoint and for a
    /// compaction. Without these, removing data would not free any space.
    fn measure_space(&mut self, bytes: usize) -> Result<(), StorageError> {
        let journal = self.earlier_bytes + self.end + bytes;
        let needed = self.engine.reserve_bytes() + (self.extent + bytes + journal) as u64;
        let reserved = self.reserve_bytes.saturating_sub(self.extent as u64);
        self.is_short_of_space =
            self.disk.free_bytes().is_some_and(|free| free + reserved < needed);
        self.engine.set_short_of_space(self.is_short_of_space);
        if self.is_short_of_space {
            return Err(StorageError::NoSpace { path: self.disk.path(&self.name) });
        }
        Ok(())
    }

    /// Runs an operation. If the disk is full, removes the reserve and runs the operation again.
    fn or_without_reserve<T>(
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
        self.reserve_bytes = 0;
        // The next update must not write the reserve again without a look at the free space.
        self.is_short_of_space = true;
        // An error means that the reserve does not exist.
        let _ = self.disk.remove(RESERVE);
    }

    /// Lets the reserve follow the size of the data, or gives it to the compaction that can free space.
    fn adapt_reserve(&mut self) {
        if self.is_short_of_space {
            self.free_reserve();
        } else if self.reserve_bytes > 0 && self.reserve_bytes != self.wanted_reserve_bytes() {
            // After an error, the next update tries again, and is refused.
            let _ = self.write_reserve();
        }
    }

    fn keep_reserve(&mut self) -> Result<(), StorageError> {
        if self.reserve_bytes > 0 { Ok(()) } else { self.write_reserve() }
    }

    /// The result has whole extents, so that it rarely changes.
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

    fn lengthen(&mut self, bytes: usize) -> Result<(), StorageError> {
        // The second frame is the seal.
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
        let small = self.extent / SMALL_EXTENT_ONE_IN;
        let length = match write(if self.is_short_of_space { small } else { self.extent }) {
            Err(StorageError::NoSpace { .. }) => write(small),
            done => done,
        }?;
        self.capacity += length;
        self.sync()
    }
}
