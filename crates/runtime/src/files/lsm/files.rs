//! The files of a tree: their list, their checksums, their repair, and the first problem with them.
//!
//! | Class of an error | Reaction |
//! |---|---|
//! | the disk is full | the write is undone, and repeated later |
//! | damage | the parity repairs the file; otherwise the replica takes a copy |
//! | any other in a read | only this read fails |
//! | any other in a write or a sync | nothing more is written, and the replica stops |

use super::lock;
use crate::files::{directory::private_file, parity::Parity};
use chinwag_node::storage::{EngineStats, REMEDY, StorageError, disk::io_error};
use chinwag_proto::ReadFailure;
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
use tracing::warn;
use xxhash_rust::xxh3::Xxh3;

/// The folders of the library, and the file that names its list of files.
pub const INDEX_FOLDER: &str = "tables";
pub const BLOB_FOLDER: &str = "blobs";
pub const CURRENT: &str = "current";

/// The folder with the parity of each listed file, and of the list.
pub const PARITY_FOLDER: &str = "parity";

/// The folder to which a start moves the files of other programs, because the library refuses them.
const STRAY_FOLDER: &str = "stray";

/// A file that never changes.
#[derive(Clone, Debug)]
pub struct Listed {
    /// The path inside the directory of the tree.
    pub name: String,
    pub checksum: u128,
}

/// The content of a list of files.
#[derive(Default)]
pub struct List {
    /// The files with the keys and the small rows. Each run is in the order of its keys, and the first is the
    /// newest.
    pub runs: Vec<Vec<Listed>>,
    pub blobs: Vec<Listed>,
}

impl List {
    pub fn into_files(self) -> Vec<Listed> {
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
    /// The names of the files that have parity, or get it at the moment.
    protected: Mutex<BTreeSet<String>>,
    repairing: Mutex<()>,
    /// The thread that may write the next list of files.
    committer: Mutex<Option<ThreadId>>,
    commit_ended: Condvar,
    /// Whether the files in the directory are those of another tree by now.
    is_replaced: AtomicBool,
}

impl Listed {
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

    /// Returns a damage that the parity cannot repair.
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

    /// Counts an error. Unless it is known to have changed nothing, it forbids further writes.
    pub fn on_error(&self, error: &StorageError) {
        self.stats.errors.fetch_add(1, Relaxed);
        if !error.is_undone() {
            lock(&self.failure).get_or_insert_with(|| error.to_string());
        }
    }

    /// Ends all reads and repairs, because another tree takes over the names of the files.
    pub fn retire(&self) {
        let _repairing = lock(&self.repairing);
        self.is_replaced.store(true, SeqCst);
    }

    /// Fails if an earlier read can have used the file of another tree.
    pub fn check_current(&self) -> Result<(), ReadFailure> {
        if self.is_replaced.load(SeqCst) {
            return Err(ReadFailure::new("a copy has replaced the damaged data. Try again"));
        }
        Ok(())
    }

    // ---- the list ----

    /// Waits until this thread alone may write a list. After a failed sync, the last list can be current on
    /// the disk but not in memory, and the library would let a waiting thread overwrite it at once.
    pub fn begin_commit(&self) -> Result<(), StorageError> {
        let me = thread::current().id();
        let free = self
            .commit_ended
            .wait_while(lock(&self.committer), |owner| owner.is_some_and(|owner| owner != me));
        *free.unwrap_or_else(PoisonError::into_inner) = Some(me);
        self.check_writable()
    }

    /// Undoes [`TreeFiles::begin_commit`], if this thread has called it. Any error must be recorded before.
    pub fn end_commit(&self) {
        lock(&self.committer).take_if(|owner| *owner == thread::current().id());
        self.commit_ended.notify_all();
    }

    /// Returns the number of the list of files and that file, as [`CURRENT`] names them.
    pub fn current(&self) -> Result<(u64, Listed), StorageError> {
        let path = self.directory.join(CURRENT);
        let bytes = fs::read(&path).map_err(|error| unreadable(&path, error))?;
        let mut bytes = bytes.as_slice();
        let (Some(number), Some(checksum)) = (take(&mut bytes), take(&mut bytes)) else {
            return Err(damaged(&path, "it is too short").into());
        };
        let number = u64::from_le_bytes(number);
        Ok((number, Listed::list(number, u128::from_le_bytes(checksum))))
    }

    /// Verifies or repairs the list of files and [`CURRENT`], and returns the list. Nobody else may write.
    pub fn repair_list(&self) -> Result<Listed, StorageError> {
        let named = self.current().and_then(|(_, list)| self.try_repair(&list).map(|_| list));
        let Err(StorageError::Unreadable(failure)) = named else { return named };
        let path = self.directory.join(CURRENT);
        // A list gets its parity only after it was current. With an earlier one, the library would delete
        // the newest files.
        let numbers = self.names_in("").into_iter().chain(self.names_in(PARITY_FOLDER));
        let newest: Option<u64> =
            numbers.filter_map(|name| name.strip_prefix('v')?.parse().ok()).max();
        let Some((number, parity)) = newest.and_then(|number| {
            Some((number, Parity::open(&self.parity_path(&format!("v{number}")))?))
        }) else {
            return Err(ReadFailure::new(format!(
                "{} names a list of files: {failure}",
                path.display()
            ))
            .into());
        };
        let list = Listed::list(number, parity.checksum());
        self.try_repair(&list)?;
        let content = [&number.to_le_bytes()[..], &list.checksum.to_le_bytes(), &[0]].concat();
        self.rewrite(CURRENT, |mut file| file.write_all(&content))?;
        self.on_repaired(CURRENT);
        Ok(list)
    }

    /// Returns the files in a verified list, without opening the tree.
    pub fn read_list(&self, list: &Listed) -> Result<List, StorageError> {
        let path = self.directory.join(&list.name);
        parse_list(&path).ok_or_else(|| io_error("read it", &path)(ErrorKind::Interrupted.into()))
    }

    /// Proves that each file is the listed one, and moves away those that the library cannot have written.
    pub fn prepare_start(&self, listed: &[Listed]) -> Result<(), StorageError> {
        for folder in [INDEX_FOLDER, BLOB_FOLDER] {
            let path = self.directory.join(folder);
            fs::create_dir_all(&path).map_err(io_error("make it", &path))?;
            for name in self.names_in(folder).iter().filter(|name| !is_number(name)) {
                let (path, strays) = (path.join(name), self.directory.join(STRAY_FOLDER));
                fs::create_dir_all(&strays)
                    .and_then(|()| fs::rename(&path, strays.join(format!("{folder}.{name}"))))
                    .map_err(io_error("move this stray file away", &path))?;
                warn!(
                    "{}: is no file of this replica, and was moved to {}",
                    path.display(),
                    strays.display()
                );
            }
        }
        for file in listed {
            if self.with_parity(file).is_some_and(|(data, parity)| parity.belongs_to(&data)) {
                lock(&self.protected).insert(file.name.clone());
            } else {
                self.repair(file)?;
            }
        }
        Ok(())
    }

    /// Deletes the files of the library that have none of these names. After an error, a start does it.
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
        crate::files::directory::names_in(&self.directory.join(folder)).unwrap_or_default()
    }

    // ---- parity ----

    /// Writes the parity of those files that are new, and of the list.
    pub fn protect<'a>(&self, files: impl Iterator<Item = &'a Listed>) {
        for file in self.current().map(|(_, list)| list).into_iter().chain(files.cloned()) {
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
    pub fn scrub(&self, file: &Listed) -> Result<(), StorageError> {
        if !self.with_parity(file).is_some_and(|(data, parity)| parity.is_intact(&data)) {
            self.repair(file)?;
            self.write_parity(file);
        }
        Ok(())
    }

    /// Compares a file with its checksum, and returns whether it had to be repaired.
    pub fn repair(&self, file: &Listed) -> Result<bool, StorageError> {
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
        files: impl IntoIterator<Item = &'a Listed>,
    ) -> Result<(), StorageError> {
        files.into_iter().try_for_each(|file| match self.repair(file) {
            Ok(_) | Err(StorageError::Unreadable(_)) => Ok(()),
            Err(error) => Err(error),
        })
    }

    fn try_repair(&self, file: &Listed) -> Result<bool, StorageError> {
        let _repairing = lock(&self.repairing);
        self.check_current()?;
        let damage = match self.verify(file) {
            Err(damage @ StorageError::Unreadable(_)) => damage,
            result => return result.map(|()| false),
        };
        let Some(parity) = self.parity_of(file) else { return Err(damage) };
        match self.rewrite(&file.name, |data| parity.repair(data)).and_then(|()| self.verify(file))
        {
            Ok(()) => self.on_repaired(&file.name),
            Err(error) if error.is_undone() => return Err(damage),
            Err(error) => return Err(error),
        }
        Ok(true)
    }

    /// Changes a file durably and in place, because the library keeps it open. A link is replaced by a copy
    /// first, so that commands never change the directory which they read.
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

    fn verify(&self, file: &Listed) -> Result<(), StorageError> {
        let path = self.directory.join(&file.name);
        let mut buffer = vec![0; 256 << 10];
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

    /// After an error, such as a full disk, the next scrub tries again.
    fn write_parity(&self, file: &Listed) {
        let path = self.parity_path(&file.name);
        let _ = fs::create_dir(self.directory.join(PARITY_FOLDER));
        let data = File::open(self.directory.join(&file.name));
        match data.and_then(|data| Parity::write(&data, file.checksum, &path)) {
            Ok(bytes) => _ = self.stats.written_bytes.fetch_add(bytes, Relaxed),
            Err(_) => _ = fs::remove_file(path),
        }
    }

    fn with_parity(&self, file: &Listed) -> Option<(File, Parity)> {
        File::open(self.directory.join(&file.name)).ok().zip(self.parity_of(file))
    }

    fn parity_of(&self, file: &Listed) -> Option<Parity> {
        Parity::open(&self.parity_path(&file.name))
            .filter(|parity| parity.checksum() == file.checksum)
    }

    fn parity_path(&self, name: &str) -> PathBuf {
        self.directory.join(PARITY_FOLDER).join(name.replace('/', "."))
    }
}

fn parse_list(path: &Path) -> Option<List> {
    let reader = sfa::Reader::new(path).ok()?;
    let section = |name: &[u8]| reader.toc().section(name)?.buf_reader(path).ok();
    // Each entry has a number, the kind of its checksum, the checksum, and some further bytes.
    let read = |mut from: &mut dyn Read, folder, further| {
        let mut files = Vec::new();
        for _ in 0..u32::from_le_bytes(take(&mut from)?) {
            let number = u64::from_le_bytes(take(&mut from)?);
            take::<1>(&mut from)?;
            files.push(Listed::new(folder, number, u128::from_le_bytes(take(&mut from)?)));
            from.read_exact(&mut vec![0; further]).ok()?;
        }
        Some(files)
    };
    let mut levels = section(b"tables")?;
    let mut runs = Vec::new();
    for _ in 0..take::<1>(&mut levels)?[0] {
        for _ in 0..take::<1>(&mut levels)?[0] {
            runs.push(read(&mut levels, INDEX_FOLDER, size_of::<SeqNo>())?);
        }
    }
    Some(List { runs, blobs: read(&mut section(b"blob_files")?, BLOB_FOLDER, 0)? })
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

/// Tells damage from the errors of a read that can pass, such as a lack of descriptors or of rights.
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
