//! Manages the files of a tree: their list (the manifest), their checksums, their repair, and error handling.
//!
//! | Class of an error | Reaction |
//! |---|---|
//! | the disk is full | the write is rolled back, and retried later |
//! | damage | the parity repairs the file; otherwise the replica fetches a snapshot from a peer |
//! | any other in a read | only this read fails |
//! | any other in a write or a sync | nothing more is written, and the replica stops |
//!
//! "The library" is `lsm_tree`. A file's *parity* is its error-correcting code (`disk/parity.rs`), and a
//! *view* is a set of files that readers keep alive (`view.rs`).

use super::lock;
use crate::disk::{directory::private_file, parity::Parity};
use chinwag_node::storage::{EngineStats, REMEDY, StorageError, disk::io_error};
use chinwag_proto::storage::ReadFailure;
use lsm_tree::SeqNo;
use rustix::io::Errno;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::{self, ErrorKind, Read, Write},
    path::{Path, PathBuf},
    sync::{
        Arc, Condvar, Mutex, PoisonError,
        atomic::{
            AtomicBool,
            Ordering::{Relaxed, SeqCst},
        },
    },
    thread::{self, ThreadId},
};
use tracing::{debug, warn};
use xxhash_rust::xxh3::Xxh3;

/// The library's folder for sorted files, which hold the keys and the small rows.
pub const INDEX_FOLDER: &str = "tables";

/// The library's folder for blob files, which hold the large rows.
pub const BLOB_FOLDER: &str = "blobs";

/// The file that points to the current list of files.
pub const CURRENT: &str = "current";

/// The folder with the parity of each listed file, and of the list.
pub const PARITY_FOLDER: &str = "parity";

/// The folder to which foreign files are moved on startup, because the library refuses to open with them.
const STRAY_FOLDER: &str = "stray";

/// The size of each read while a file's checksum is verified, in bytes.
const VERIFY_BUFFER_BYTES: usize = 256 << 10;

/// An immutable file of the tree, with its expected checksum.
#[derive(Clone, Debug)]
pub struct ListedFile {
    /// The path inside the directory of the tree.
    pub name: String,
    pub checksum: u128,
}

/// The content of a list of files.
#[derive(Default)]
pub struct List {
    /// The sorted runs, newest first. Each lists its files in key order.
    pub runs: Vec<Vec<ListedFile>>,
    pub blobs: Vec<ListedFile>,
}

impl List {
    pub fn into_files(self) -> Vec<ListedFile> {
        self.runs.into_iter().flatten().chain(self.blobs).collect()
    }
}

/// The directory of a tree, which all of its threads share.
pub struct TreeFiles {
    pub directory: PathBuf,
    pub stats: Arc<EngineStats>,
    /// The first error after which nothing may be written.
    failure: Mutex<Option<String>>,
    /// The files that their parity cannot repair, by name.
    damage: Mutex<BTreeMap<String, ReadFailure>>,
    /// The names of the files whose parity exists or is being written.
    protected: Mutex<BTreeSet<String>>,
    repairing: Mutex<()>,
    /// The thread that may write the next list of files.
    committer: Mutex<Option<ThreadId>>,
    commit_ended: Condvar,
    /// True once another tree has replaced this one in the directory.
    is_replaced: AtomicBool,
}

impl ListedFile {
    pub fn new(folder: &str, number: u64, checksum: u128) -> Self {
        Self { name: format!("{folder}/{number}"), checksum }
    }

    fn list(number: u64, checksum: u128) -> Self {
        Self { name: format!("v{number}"), checksum }
    }
}

impl TreeFiles {
    pub fn new(directory: &Path, stats: Arc<EngineStats>) -> Arc<Self> {
        Arc::new(Self {
            directory: directory.into(),
            stats,
            failure: Mutex::default(),
            damage: Mutex::default(),
            protected: Mutex::default(),
            repairing: Mutex::default(),
            committer: Mutex::default(),
            commit_ended: Condvar::new(),
            is_replaced: AtomicBool::new(false),
        })
    }

    // ---- problems ----

    /// Fails after an error that forbids further writes.
    pub fn check_writable(&self) -> Result<(), StorageError> {
        match lock(&self.failure).clone() {
            Some(cause) => Err(StorageError::EngineFailed { cause }),
            None => Ok(()),
        }
    }

    /// Returns the error for one of the files that parity could not repair, if there are any.
    pub fn damage(&self) -> Option<ReadFailure> {
        lock(&self.damage).values().next().cloned()
    }

    pub fn has_damaged_blobs(&self) -> bool {
        lock(&self.damage).keys().any(|name| name.starts_with(BLOB_FOLDER))
    }

    /// Returns how many damaged files were found, whether or not their parity has repaired them.
    pub fn damages_found(&self) -> u64 {
        self.stats.repaired_files.load(Relaxed) + lock(&self.damage).len() as u64
    }

    /// Counts an error. Further writes are forbidden, unless the failed operation is known to have changed
    /// nothing.
    pub fn on_error(&self, error: &StorageError) {
        self.stats.errors.fetch_add(1, Relaxed);
        if !error.is_rolled_back() {
            lock(&self.failure).get_or_insert_with(|| error.to_string());
        }
    }

    /// Makes all further reads and repairs fail, because another tree is about to reuse the file names.
    pub fn retire(&self) {
        let _repairing = lock(&self.repairing);
        self.is_replaced.store(true, SeqCst);
    }

    /// Fails if this tree was replaced. Call it after a read, because a read during the replacement may have
    /// seen the new tree's files.
    pub fn check_current(&self) -> Result<(), ReadFailure> {
        if self.is_replaced.load(SeqCst) {
            return Err(ReadFailure::new("a snapshot has replaced the damaged data. Try again"));
        }
        Ok(())
    }

    // ---- the list ----

    /// Takes the commit lock, which a thread needs to write a new list of files. Fails if writes are
    /// forbidden.
    ///
    /// After a failed sync, a list can be current on disk but not in memory. Without this lock, the library
    /// would let a waiting thread overwrite that list before the error is recorded.
    pub fn begin_commit(&self) -> Result<(), StorageError> {
        let me = thread::current().id();
        let free = self
            .commit_ended
            .wait_while(lock(&self.committer), |owner| owner.is_some_and(|owner| owner != me));
        *free.unwrap_or_else(PoisonError::into_inner) = Some(me);
        self.check_writable()
    }

    /// Releases the lock of [`TreeFiles::begin_commit`], if this thread holds it. Record any error first.
    pub fn end_commit(&self) {
        lock(&self.committer).take_if(|owner| *owner == thread::current().id());
        self.commit_ended.notify_all();
    }

    /// Reads [`CURRENT`], and returns the version number and the file of the list that it points to.
    pub fn current(&self) -> Result<(u64, ListedFile), StorageError> {
        let path = self.directory.join(CURRENT);
        let bytes = fs::read(&path).map_err(|error| unreadable(&path, error))?;

        let mut bytes = bytes.as_slice();
        let (Some(number), Some(checksum)) = (take(&mut bytes), take(&mut bytes)) else {
            return Err(damaged(&path, "it is too short").into());
        };
        let number = u64::from_le_bytes(number);
        Ok((number, ListedFile::list(number, u128::from_le_bytes(checksum))))
    }

    /// Verifies or repairs the list of files and [`CURRENT`], and returns the list. No other thread may write
    /// meanwhile.
    pub fn repair_list(&self) -> Result<ListedFile, StorageError> {
        let named = self.current().and_then(|(_, list)| self.try_repair(&list).map(|_| list));
        let Err(StorageError::Unreadable(failure)) = named else { return named };

        let path = self.directory.join(CURRENT);
        // `CURRENT` itself may be damaged, so fall back to the newest list, provided that it has parity: only
        // a committed list gets parity. With an older list, the library would delete the newest files.
        let names = self.names_in("").into_iter().chain(self.names_in(PARITY_FOLDER));
        let newest: Option<u64> =
            names.filter_map(|name| name.strip_prefix('v')?.parse().ok()).max();
        let parity =
            newest.and_then(|number| Parity::open(&self.parity_path(&format!("v{number}"))));
        let (Some(number), Some(parity)) = (newest, parity) else {
            let reason = format!("{} names a list of files: {failure}", path.display());
            return Err(ReadFailure::new(reason).into());
        };
        let list = ListedFile::list(number, parity.checksum());
        self.try_repair(&list)?;

        let content = [&number.to_le_bytes()[..], &list.checksum.to_le_bytes(), &[0]].concat();
        self.rewrite(CURRENT, |mut file| file.write_all(&content))?;
        self.on_repaired(CURRENT);
        Ok(list)
    }

    /// Returns the files in a verified list, without opening the tree.
    pub fn read_list(&self, list: &ListedFile) -> Result<List, StorageError> {
        let path = self.directory.join(&list.name);
        parse_list(&path).ok_or_else(|| io_error("read it", &path)(ErrorKind::Interrupted.into()))
    }

    /// Prepares for opening the tree: moves foreign files away, and checks that each file is the listed one.
    pub fn prepare_start(&self, listed: &[ListedFile]) -> Result<(), StorageError> {
        for folder in [INDEX_FOLDER, BLOB_FOLDER] {
            let path = self.directory.join(folder);
            fs::create_dir_all(&path).map_err(io_error("make it", &path))?;
            for name in self.names_in(folder).iter().filter(|name| !is_number(name)) {
                let (path, strays) = (path.join(name), self.directory.join(STRAY_FOLDER));
                fs::create_dir_all(&strays)
                    .and_then(|()| fs::rename(&path, strays.join(format!("{folder}.{name}"))))
                    .map_err(io_error("move this stray file away", &path))?;
                warn!(
                    "{}: does not belong to this replica, and was moved to {}",
                    path.display(),
                    strays.display()
                );
            }
        }

        for file in listed {
            if self.open_with_parity(file).is_some_and(|(data, parity)| parity.belongs_to(&data)) {
                lock(&self.protected).insert(file.name.clone());
            } else {
                self.repair(file)?;
            }
        }
        Ok(())
    }

    /// Deletes the library's files that are not in `used`. Ignores errors, because the next start cleans up.
    pub fn remove_all_except(&self, used: &BTreeSet<&str>) {
        for folder in [INDEX_FOLDER, BLOB_FOLDER] {
            for number in self.names_in(folder).iter().filter(|name| is_number(name)) {
                let name = format!("{folder}/{number}");
                if !used.contains(name.as_str()) {
                    let _ = fs::remove_file(self.directory.join(name));
                }
            }
        }
    }

    /// Returns the names in a folder, as far as it can be read.
    pub fn names_in(&self, folder: &str) -> Vec<String> {
        crate::disk::directory::names_in(&self.directory.join(folder)).unwrap_or_default()
    }

    // ---- parity ----

    /// Writes the parity of those files that are new, and of the list.
    pub fn protect<'a>(&self, files: impl Iterator<Item = &'a ListedFile>) {
        let list = self.current().ok().map(|(_, list)| list);
        for file in list.into_iter().chain(files.cloned()) {
            let is_new = lock(&self.protected).insert(file.name.clone());
            if is_new {
                let bytes =
                    fs::metadata(self.directory.join(&file.name)).map_or(0, |file| file.len());
                self.stats.written_bytes.fetch_add(bytes, Relaxed);
                self.write_parity(&file);
            }
        }
    }

    /// Deletes the parity of the files that the library has deleted. `used` are the names in all views.
    pub fn remove_old_parity(&self, used: &BTreeSet<&str>) {
        let is_gone = |name: &str| {
            !used.contains(name) && matches!(self.directory.join(name).try_exists(), Ok(false))
        };

        lock(&self.protected).retain(|name| !is_gone(name));
        for name in self.names_in(PARITY_FOLDER) {
            if is_gone(&name.replace('.', "/")) {
                let _ = fs::remove_file(self.parity_path(&name));
            }
        }
    }

    /// Reads a file and its parity, and repairs either one from the other.
    pub fn scrub(&self, file: &ListedFile) -> Result<(), StorageError> {
        if !self.open_with_parity(file).is_some_and(|(data, parity)| parity.is_intact(&data)) {
            self.repair(file)?;
            self.write_parity(file);
        }
        Ok(())
    }

    /// Compares a file with its checksum, and returns whether it had to be repaired.
    pub fn repair(&self, file: &ListedFile) -> Result<bool, StorageError> {
        if let Some(known) = lock(&self.damage).get(&file.name) {
            return Err(known.clone().into());
        }

        let result = self.try_repair(file);
        if let Err(StorageError::Unreadable(failure)) = &result {
            lock(&self.damage).insert(file.name.clone(), failure.clone());
        }
        result
    }

    /// Repairs files as far as possible. [`TreeFiles::damage`] reports the others.
    pub fn repair_each<'a>(
        &self,
        files: impl IntoIterator<Item = &'a ListedFile>,
    ) -> Result<(), StorageError> {
        for file in files {
            match self.repair(file) {
                Ok(_) | Err(StorageError::Unreadable(_)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    fn try_repair(&self, file: &ListedFile) -> Result<bool, StorageError> {
        let _repairing = lock(&self.repairing);
        self.check_current()?;

        let damage = match self.verify(file) {
            Err(damage @ StorageError::Unreadable(_)) => damage,
            result => return result.map(|()| false),
        };

        let Some(parity) = self.open_parity(file) else { return Err(damage) };
        let rewritten = self.rewrite(&file.name, |data| parity.repair(data));
        match rewritten.and_then(|()| self.verify(file)) {
            Ok(()) => self.on_repaired(&file.name),
            Err(error) if error.is_rolled_back() => return Err(damage),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Modifies a file and syncs it. This happens in place, because the library keeps the file open. A
    /// symlink is first replaced by a copy, so that read-only commands never change the original.
    fn rewrite(
        &self,
        name: &str,
        change: impl FnOnce(&File) -> io::Result<()>,
    ) -> Result<(), StorageError> {
        self.check_writable()?;
        let path = self.directory.join(name);
        let rewrite = || {
            let original = fs::read_link(&path);
            if original.is_ok() {
                fs::remove_file(&path)?;
            }
            let mut file = private_file().read(true).open(&path)?;
            if let Ok(mut original) = original.and_then(File::open) {
                io::copy(&mut original, &mut file)?;
                io::Seek::rewind(&mut file)?;
            }

            change(&file)?;
            file.sync_all()
        };

        rewrite()
            .map_err(io_error("repair it", &path))
            .and_then(|()| sync_folder(path.parent().expect("it is in the directory")))
            .inspect_err(|error| self.on_error(error))
    }

    fn on_repaired(&self, name: &str) {
        self.stats.repaired_files.fetch_add(1, Relaxed);
        warn!(
            "{}: was damaged, and is repaired. Check the disk",
            self.directory.join(name).display()
        );
    }

    fn verify(&self, file: &ListedFile) -> Result<(), StorageError> {
        let path = self.directory.join(&file.name);
        let mut buffer = vec![0; VERIFY_BUFFER_BYTES];
        let mut hash = Xxh3::new();
        let mut data = File::open(&path).map_err(|error| unreadable(&path, error))?;
        while let count @ 1.. = data.read(&mut buffer).map_err(|error| unreadable(&path, error))? {
            hash.update(&buffer[..count]);
        }

        if hash.digest128() != file.checksum {
            return Err(damaged(&path, "its checksum is wrong").into());
        }
        Ok(())
    }

    /// Writes the parity of a file. If that fails, for example on a full disk, the next scrub retries.
    fn write_parity(&self, file: &ListedFile) {
        let path = self.parity_path(&file.name);
        let _ = fs::create_dir(self.directory.join(PARITY_FOLDER));
        let data = File::open(self.directory.join(&file.name));
        match data.and_then(|data| Parity::write(&data, file.checksum, &path)) {
            Ok(bytes) => _ = self.stats.written_bytes.fetch_add(bytes, Relaxed),
            Err(error) => {
                debug!("{}: cannot write this parity file: {error}", path.display());
                let _ = fs::remove_file(path);
            }
        }
    }

    fn open_with_parity(&self, file: &ListedFile) -> Option<(File, Parity)> {
        File::open(self.directory.join(&file.name)).ok().zip(self.open_parity(file))
    }

    fn open_parity(&self, file: &ListedFile) -> Option<Parity> {
        Parity::open(&self.parity_path(&file.name))
            .filter(|parity| parity.checksum() == file.checksum)
    }

    fn parity_path(&self, name: &str) -> PathBuf {
        self.directory.join(PARITY_FOLDER).join(name.replace('/', "."))
    }
}

fn parse_list(path: &Path) -> Option<List> {
    let reader = sfa::Reader::new(path).ok()?;
    let bytes = fs::read(path).ok()?;
    let section = |name: &[u8]| {
        let entry = reader.toc().section(name)?;
        bytes.get(entry.pos().try_into().ok()?..)?.get(..entry.len().try_into().ok()?)
    };

    let mut levels = section(b"tables")?;
    let mut runs = Vec::new();
    let [level_count] = take::<1>(&mut levels)?;
    for _ in 0..level_count {
        let [run_count] = take::<1>(&mut levels)?;
        for _ in 0..run_count {
            runs.push(parse_entries(&mut levels, INDEX_FOLDER, size_of::<SeqNo>())?);
        }
    }

    let blobs = parse_entries(&mut section(b"blob_files")?, BLOB_FOLDER, 0)?;
    Some(List { runs, blobs })
}

/// Parses a count and that many file entries. Each entry ends with `skipped_bytes` that are not needed here.
fn parse_entries(
    from: &mut impl Read,
    folder: &str,
    skipped_bytes: usize,
) -> Option<Vec<ListedFile>> {
    let count = u32::from_le_bytes(take(from)?);
    let mut files = Vec::new();
    for _ in 0..count {
        let number = u64::from_le_bytes(take(from)?);
        let _checksum_kind = take::<1>(from)?;
        let checksum = u128::from_le_bytes(take(from)?);
        from.read_exact(&mut vec![0; skipped_bytes]).ok()?;
        files.push(ListedFile::new(folder, number, checksum));
    }
    Some(files)
}

fn take<const N: usize>(from: &mut impl Read) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).ok().map(|()| bytes)
}

fn is_number(name: &str) -> bool {
    name.parse::<u64>().is_ok_and(|number| number.to_string() == name)
}

pub fn sync_folder(path: &Path) -> Result<(), StorageError> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(io_error("sync it", path))
}

/// Returns whether a read error means corruption, rather than a transient problem such as a lack of file
/// descriptors or permissions.
pub fn is_damage(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::IO | Errno::BADMSG))
        || matches!(
            error.kind(),
            ErrorKind::InvalidData | ErrorKind::UnexpectedEof | ErrorKind::NotFound
        )
}

fn unreadable(path: &Path, error: io::Error) -> StorageError {
    match error.kind() {
        ErrorKind::NotFound => {
            damaged(path, "the file is missing, as in an incomplete copy").into()
        }
        _ if is_damage(&error) => damaged(path, error).into(),
        _ => StorageError::Io { doing: "read it", path: path.into(), error },
    }
}

fn damaged(path: &Path, problem: impl std::fmt::Display) -> ReadFailure {
    ReadFailure::new(format!("{}: corrupt: {problem}. {REMEDY}", path.display()))
}
