//! Data directories in the file system, and files that only their owner can read.
//!
//! A directory's *identity* is a file that names its cluster, service and replica. `chinwag_node::storage`
//! defines all file names and formats.

use crate::disk::lsm::LsmEngine;
use chinwag_node::storage::{
    Disk, Engine, FileStorage, Identity, ReadAt, StorageError, TABLES, copy_name,
    disk::{io_error, write_zeros},
    file_storage::{IDENTITY, NEXT_IDENTITY, finish_identity_change, is_data_file},
    has_checksum, read_original_or_copy,
};
use std::{
    collections::BTreeMap,
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The storage of a deployed replica.
pub type DirectoryStorage = FileStorage<DirectoryDisk>;

/// Opens a data directory. With `init`, creates it. Without `init`, a missing or empty directory is an error.
pub fn open_storage(
    directory: &Path,
    identity: &Identity,
    init: bool,
) -> Result<DirectoryStorage, StorageError> {
    let number = init.then(|| random_number(directory)).transpose()?;
    FileStorage::open_on(DirectoryDisk::open(directory, init)?, identity, number)
}

/// Reads the identity of a data directory, if it has one.
pub(crate) fn read_identity(directory: &Path) -> Result<Option<Identity>, StorageError> {
    check_format(directory)?;
    if directory.join(NEXT_IDENTITY).exists() {
        finish_identity_change(&mut DirectoryDisk::open(directory, /* init */ false)?)?;
    }

    let path = directory.join(IDENTITY);
    let found = read_original_or_copy(IDENTITY, |name| read_if_exists(&directory.join(name)))
        .map_err(io_error("read it", &path))?;
    let Some(bytes) = found else { return Ok(None) };
    let (identity, _) = Identity::read(&path, &bytes)?;
    Ok(Some(identity))
}

/// Fails if a directory has another disk format, or if another version has begun to convert it.
///
/// Call this before any other access, because the files of another format look like corruption or like
/// leftovers, which a replica repairs and deletes. All other problems are left to that access.
pub(crate) fn check_format(directory: &Path) -> Result<(), StorageError> {
    for name in [IDENTITY, &copy_name(IDENTITY), NEXT_IDENTITY] {
        let path = directory.join(name);
        if let Ok(bytes) = fs::read(&path)
            && has_checksum(&bytes)
            && let Err(error @ StorageError::Version { .. }) = Identity::read(&path, &bytes)
        {
            return Err(error);
        }
    }
    Ok(())
}

/// Checks that a directory is empty or missing. The lock file, `lost+found`, temporary files and the
/// leftovers of a failed restore do not count.
pub fn check_empty(directory: &Path) -> Result<(), StorageError> {
    check_format(directory)?;
    let names = match names_in(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        names => names.map_err(io_error("read it", directory))?,
    };

    let was_restoring = names.iter().any(|name| name == NEXT_IDENTITY);
    let is_leftover = |name: &str| {
        ["lock", "lost+found", NEXT_IDENTITY].contains(&name)
            || name.ends_with(".new")
            || (was_restoring && is_data_file(name))
    };
    match names.iter().find(|name| !is_leftover(name)) {
        Some(name) => Err(StorageError::NotEmpty { path: directory.join(name) }),
        None => Ok(()),
    }
}

/// Returns a random number that distinguishes a new data directory from all others.
pub(crate) fn random_number(directory: &Path) -> Result<u64, StorageError> {
    getrandom::u64().map_err(io::Error::other).map_err(io_error("choose its number", directory))
}

/// A directory in the file system. It is locked until this value is dropped.
#[derive(Debug)]
pub struct DirectoryDisk {
    directory: PathBuf,
    /// Files that were written to, by name.
    open: BTreeMap<String, File>,
    _lock: Locked,
}

impl DirectoryDisk {
    /// Opens and locks a directory. With `init`, creates it if necessary.
    ///
    /// Errors: the directory is missing, inaccessible, already locked, or of another format.
    pub fn open(directory: &Path, init: bool) -> Result<Self, StorageError> {
        check_format(directory)?;
        if init {
            create_durably(directory).map_err(io_error("make it", directory))?;
        } else if !directory.is_dir() {
            return Err(StorageError::Uninitialised { path: directory.into() });
        }

        let lock = lock(&directory.join("lock"))?;
        Ok(Self { directory: directory.into(), open: BTreeMap::new(), _lock: lock })
    }

    fn file(&mut self, name: &str) -> io::Result<&mut File> {
        if !self.open.contains_key(name) {
            let file = OpenOptions::new().write(true).open(self.path(name))?;
            self.open.insert(name.into(), file);
        }
        Ok(self.open.get_mut(name).expect("it was just inserted"))
    }
}

impl Disk for DirectoryDisk {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        read_if_exists(&self.path(name))
    }

    fn create(&mut self, name: &str) -> io::Result<()> {
        let file = private_file().truncate(true).open(self.path(name))?;
        self.open.insert(name.into(), file);
        Ok(())
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.file(name)?;
        cfg_select! {
            unix => std::os::unix::fs::FileExt::write_all_at(file, bytes, offset),
            _ => io::Seek::seek(file, io::SeekFrom::Start(offset)).and_then(|_| file.write_all(bytes)),
        }
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        self.file(name)?.sync_data()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))?;
        self.open.remove(to);
        if let Some(file) = self.open.remove(from) {
            self.open.insert(to.into(), file);
        }
        Ok(())
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        self.open.remove(name);
        if name == TABLES {
            fs::remove_dir_all(self.path(name))
        } else {
            fs::remove_file(self.path(name))
        }
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        File::open(&self.directory)?.sync_all()
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        names_in(&self.directory)
    }

    fn free_bytes(&self) -> Option<u64> {
        free_bytes(&self.directory)
    }

    fn allocate(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        let file = private_file().open(self.path(name))?;
        file.set_len(bytes)?;
        match rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes) {
            Err(rustix::io::Errno::OPNOTSUPP) => write_zeros(self, name, bytes),
            done => Ok(done?),
        }
    }

    fn reader(&mut self, name: &str) -> io::Result<Arc<dyn ReadAt>> {
        Ok(Arc::new(File::open(self.path(name))?))
    }

    fn engine(&mut self, may_create: bool) -> Result<Box<dyn Engine>, StorageError> {
        Ok(Box::new(LsmEngine::open(&self.path(TABLES), may_create, Arc::default())?))
    }
}

pub(super) fn names_in(directory: &Path) -> io::Result<Vec<String>> {
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into())).collect()
}

/// Returns the space available to unprivileged users on the file system that contains `path`, in bytes.
pub(super) fn free_bytes(path: &Path) -> Option<u64> {
    // Some network file systems report no blocks at all.
    let found = rustix::fs::statvfs(path).ok().filter(|found| found.f_blocks > 0)?;
    Some(found.f_bavail.saturating_mul(found.f_frsize))
}

/// Options to create a file that only its owner can read, independent of the umask. The mode of an existing
/// file stays.
pub(crate) fn private_file() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options
}

/// Creates a directory and its parents that only their owner can enter, independent of the umask. The mode
/// of an existing directory stays.
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(path)
}

/// Creates a private directory, and syncs its parent so that the new entry survives a power loss.
fn create_durably(directory: &Path) -> io::Result<()> {
    create_private_directory(directory)?;
    match directory.canonicalize()?.parent() {
        Some(parent) => File::open(parent)?.sync_all(),
        None => Ok(()),
    }
}

/// A locked file, which is unlocked when it is dropped.
#[derive(Debug)]
pub(crate) struct Locked(pub File);

impl Drop for Locked {
    fn drop(&mut self) {
        // Closing the file is not enough: while another thread starts a child process, the child shares the
        // lock for a moment.
        let _ = self.0.unlock();
    }
}

fn lock(path: &Path) -> Result<Locked, StorageError> {
    let file = private_file().open(path).map_err(io_error("open it", path))?;
    match file.try_lock() {
        Ok(()) => Ok(Locked(file)),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked { path: path.into() }),
        Err(TryLockError::Error(error)) => Err(io_error("lock it", path)(error)),
    }
}

/// Reads a whole file. Returns `None` if it does not exist.
pub(crate) fn read_if_exists(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Replaces a file atomically: after power loss, it has the old or the new content. An existing file keeps
/// its owner, group and mode, and only its owner can read a new one. After an error, the temporary file
/// `NAME.new` may remain.
pub fn replace_file(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_file_with_mode_max(0o777, path, content)
}

/// Replaces a file like [`replace_file`], but clears any permission bits that are not in `mode_max`.
pub(crate) fn replace_file_with_mode_max(
    mode_max: u32,
    path: &Path,
    content: &[u8],
) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_os_string();
    temporary.push(".new");
    // An existing file would keep its mode and could be a link, so the temporary file is always a new one.
    remove_if_exists(Path::new(&temporary))?;
    let mut file = private_file().create_new(true).open(&temporary)?;
    match fs::metadata(path) {
        Ok(old) => copy_permissions(&file, &old, mode_max)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    file.write_all(content)?;
    file.sync_all()?;

    fs::rename(&temporary, path)?;
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(directory.unwrap_or(Path::new(".")))?.sync_all()
}

/// Copies the owner, group and mode from `old`. If the ownership cannot be copied, the group's permissions
/// are cleared, because they might now apply to a different group.
#[cfg(unix)]
fn copy_permissions(file: &File, old: &fs::Metadata, mode_max: u32) -> io::Result<()> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
    let has_same_owner = fchown(file, Some(old.uid()), Some(old.gid())).is_ok();
    let allowed = if has_same_owner { mode_max } else { mode_max & !0o070 };
    file.set_permissions(fs::Permissions::from_mode(old.mode() & allowed))
}

#[cfg(not(unix))]
fn copy_permissions(_: &File, _: &fs::Metadata, _: u32) -> io::Result<()> {
    Ok(())
}

/// Removes a file, if there is one.
fn remove_if_exists(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}
