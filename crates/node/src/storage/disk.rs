//! The interface through which [`FileStorage`](crate::storage::FileStorage) uses the files of one directory.

use crate::storage::{Engine, ReadAt, StorageError, engine::FileEngine};
use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The file operations that a storage needs, within one directory. Tests implement them with a simulated
/// disk.
///
/// The content of a file is durable after [`Disk::sync`], and its name after [`Disk::sync_directory`]. A
/// power failure may keep any part of the changes that were not synced.
pub trait Disk {
    /// Reads a whole file. Returns `None` if it does not exist.
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>>;

    /// Creates an empty file, or truncates an existing one.
    fn create(&mut self, name: &str) -> io::Result<()>;

    /// Writes into an existing file, and extends it if necessary.
    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()>;

    /// Returns when all data of the file would survive a power failure. After an error, the data since the
    /// last success may be lost, even if another call succeeds.
    fn sync(&mut self, name: &str) -> io::Result<()>;

    /// Renames a file, and replaces an existing one.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file.
    fn remove(&mut self, name: &str) -> io::Result<()>;

    /// Makes all earlier creations, renames and removals of files durable.
    fn sync_directory(&mut self) -> io::Result<()>;

    /// Returns the path of a file, for use in error messages.
    fn path(&self, name: &str) -> PathBuf;

    /// Returns the names of all files.
    fn names(&self) -> io::Result<Vec<String>>;

    /// Returns the free space in bytes, if it is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }

    /// Creates or replaces a file of zeros that occupies this number of bytes on the disk.
    fn allocate(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        write_zeros(self, name, bytes)
    }

    /// Opens a file for reading. The result stays valid after the removal of the file.
    fn reader(&mut self, name: &str) -> io::Result<Arc<dyn ReadAt>> {
        Ok(Arc::new(self.read(name)?.ok_or(io::ErrorKind::NotFound)?))
    }

    /// Opens the storage engine that holds the checkpoints. If its files are missing, `may_create` allows it
    /// to start empty.
    fn engine(&mut self, may_create: bool) -> Result<Box<dyn Engine>, StorageError> {
        let _ = may_create;
        Ok(Box::new(FileEngine::open(self)?))
    }
}

/// Creates or replaces a file with this number of zeros.
pub fn write_zeros(disk: &mut (impl Disk + ?Sized), name: &str, bytes: u64) -> io::Result<()> {
    disk.create(name)?;
    disk.write_at(name, 0, &vec![0; usize::try_from(bytes).map_err(io::Error::other)?])
}

/// Replaces a file atomically: after power loss, it has the old or the new content. Nothing has changed after
/// [`StorageError::NoSpace`]. After any other error, the content of the disk is unknown.
pub(super) fn replace_atomically(
    disk: &mut dyn Disk,
    name: &str,
    content: &[&[u8]],
) -> Result<(), StorageError> {
    let temporary = format!("{name}.new");
    let path = disk.path(&temporary);

    let mut write = || {
        disk.create(&temporary)?;
        let mut offset = 0;
        for part in content {
            disk.write_at(&temporary, offset, part)?;
            offset += part.len() as u64;
        }
        Ok(())
    };
    if let Err(error) = write() {
        // The partial file may be what has filled the disk. Nothing reads it, so a failure to remove it is
        // harmless.
        let _ = disk.remove(&temporary);
        return Err(io_error("write it", &path)(error));
    }

    let failed = |doing| {
        let path = path.clone();
        move |error| StorageError::Io { doing, path, error }
    };
    disk.sync(&temporary).map_err(failed("sync it"))?;
    disk.rename(&temporary, name).map_err(failed("rename it"))?;
    disk.sync_directory().map_err(failed("sync its directory"))
}

impl<D: Disk> Disk for &mut D {
    fn read(&mut self, name: &str) -> io::Result<Option<Vec<u8>>> {
        (**self).read(name)
    }

    fn create(&mut self, name: &str) -> io::Result<()> {
        (**self).create(name)
    }

    fn write_at(&mut self, name: &str, offset: u64, bytes: &[u8]) -> io::Result<()> {
        (**self).write_at(name, offset, bytes)
    }

    fn sync(&mut self, name: &str) -> io::Result<()> {
        (**self).sync(name)
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        (**self).rename(from, to)
    }

    fn remove(&mut self, name: &str) -> io::Result<()> {
        (**self).remove(name)
    }

    fn sync_directory(&mut self) -> io::Result<()> {
        (**self).sync_directory()
    }

    fn path(&self, name: &str) -> PathBuf {
        (**self).path(name)
    }

    fn names(&self) -> io::Result<Vec<String>> {
        (**self).names()
    }

    fn free_bytes(&self) -> Option<u64> {
        (**self).free_bytes()
    }

    fn allocate(&mut self, name: &str, bytes: u64) -> io::Result<()> {
        (**self).allocate(name, bytes)
    }

    fn reader(&mut self, name: &str) -> io::Result<Arc<dyn ReadAt>> {
        (**self).reader(name)
    }

    fn engine(&mut self, may_create: bool) -> Result<Box<dyn Engine>, StorageError> {
        (**self).engine(may_create)
    }
}

/// Returns a function for `map_err` that adds the failed operation and the path to an I/O error. A full disk
/// or an exceeded quota becomes [`StorageError::NoSpace`].
pub fn io_error(
    doing: &'static str,
    path: &Path,
) -> impl FnOnce(io::Error) -> StorageError + use<> {
    let path = path.to_path_buf();
    move |error| match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => StorageError::NoSpace { path },
        _ => StorageError::Io { doing, path, error },
    }
}

/// Describes an error of the system in a data directory, with a remedy if the sandbox of
/// `packaging/chinwag.service` can be its cause. Outside that sandbox, the directory looks writable.
pub fn with_remedy(error: &io::Error) -> String {
    match error.kind() {
        // An error that this program has worded already has its remedy.
        _ if error.raw_os_error().is_none() => error.to_string(),
        io::ErrorKind::ReadOnlyFilesystem => format!(
            "{error}. Check that the disk is mounted for writing. The systemd unit may write only to \
             /var/lib/chinwag, so mount the disk there, or run `systemctl edit chinwag` and add \
             `ReadWritePaths=DIRECTORY` below `[Service]`"
        ),
        io::ErrorKind::PermissionDenied => format!(
            "{error}. Check the owner and the mode of this path and its parents. The systemd unit hides \
             /home and /root, so move a data directory from there to /var/lib/chinwag"
        ),
        _ => error.to_string(),
    }
}
