//! Backups in the file system. `chinwag_node::storage` has their format, and the steps of a restore.
//!
//! A *timeline* is one history of a cluster. Each restore begins a new one.

use crate::disk::{DirectoryDisk, check_empty, directory::random_number, inspect};
use chinwag_node::{
    protocol::ServiceVTable,
    storage::{
        Backup, BackupError, BackupHeader, FirstMember, Identity, Progress, TABLES, journal_name,
        migration::find_migration, no_progress,
    },
};
use chinwag_proto::membership::{ClusterSecret, Timeline};
use std::{
    fs,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

/// Opens a backup file, and verifies its checksums.
pub fn read_backup(path: &Path, progress: &Progress) -> Result<Backup, BackupError> {
    let unreadable = |error| BackupError::Io(path.into(), error);
    let file = fs::File::open(path).map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(unreadable(io::Error::other(
            "not a regular file; save the backup in one first",
        )));
    }

    Backup::open(path, Arc::new(file), metadata.len(), progress)
}

/// Uses a data directory that is not in use, or a copy of one, as a backup. Verifies all of its files.
pub fn backup_from_directory(
    service: &'static ServiceVTable,
    path: &Path,
    progress: &Progress,
) -> Result<Backup, BackupError> {
    let mut inspection = inspect(path, progress)?;
    find_migration(service, &inspection.identity.types)?;
    if let Some(damage) = inspection.damage.take() {
        return Err(damage.into());
    }

    let replica = inspection.replica(service, &no_progress())?;
    let newest_file =
        inspection.batches.last().map_or(TABLES.into(), |batch| journal_name(batch.file));
    let modified = fs::metadata(path.join(newest_file)).and_then(|file| file.modified());
    let taken_at = modified.unwrap_or_else(|_| SystemTime::now());
    let header = BackupHeader::new(&inspection.identity, replica.replica_ts(), taken_at);
    Ok(Backup::from_stored_replica(header, inspection.into_backup_source(progress)))
}

/// Restores a backup into a data directory, whose replica becomes the only member of a new timeline.
///
/// If the directory exists and is not empty, this fails without changing it.
pub fn restore(
    service: &'static ServiceVTable,
    backup: &Backup,
    identity: &Identity,
    directory: &Path,
    first: &FirstMember<'_>,
) -> Result<(), BackupError> {
    backup.check_service(&identity.service)?;
    check_empty(directory)?;

    let timeline = new_timeline().map_err(|error| BackupError::Io(directory.into(), error))?;
    let disk = DirectoryDisk::open(directory, /* init */ true)?;
    backup.restore_on(service, disk, identity, random_number(directory)?, first, timeline).map(drop)
}

/// Returns the secret for a new cluster. Errors: the system has no random numbers.
pub fn new_secret() -> io::Result<ClusterSecret> {
    let mut random = [0; 24];
    getrandom::fill(&mut random).map_err(io::Error::other)?;
    Ok(ClusterSecret::new(random))
}

/// Returns the identity for a timeline that begins now. Errors: the system has no random numbers.
fn new_timeline() -> io::Result<Timeline> {
    Ok(Timeline { start: time_us(), random: getrandom::u32().map_err(io::Error::other)? })
}

/// Returns the time of day, in microseconds since 1970.
fn time_us() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_micros().try_into().unwrap_or(0)
}

/// A file that gets its name only when it is complete. Only its owner can read it.
#[derive(Debug)]
pub struct BackupFile {
    file: tempfile::NamedTempFile,
    path: PathBuf,
}

impl BackupFile {
    /// Creates a temporary file beside this path.
    pub fn create(path: &Path) -> Result<Self, BackupError> {
        let file =
            tempfile::Builder::new().prefix(".chinwag-backup-").tempfile_in(parent_directory(path));
        Ok(Self {
            file: file.map_err(|error| BackupError::Io(path.into(), error))?,
            path: path.into(),
        })
    }

    /// Makes the file durable under its name. Fails if the name exists.
    pub fn commit(self) -> Result<(), BackupError> {
        let commit = || {
            self.file.as_file().sync_all()?;
            self.file.persist_noclobber(&self.path)?;
            fs::File::open(parent_directory(&self.path))?.sync_all()
        };
        commit().map_err(|error| BackupError::Io(self.path.clone(), error))
    }
}

impl Write for BackupFile {
    /// Syncs after every write, because one large sync at the end would stall a replica on the same disk.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = self.file.as_file();
        file.write_all(bytes)?;
        file.sync_data()?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn parent_directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
