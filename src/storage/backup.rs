//! Backup files: the state of one replica at one moment, from which a new cluster can start.
//!
//! The file begins with some lines of text, so that `head` describes it. The schema and the snapshot follow,
//! and a checksum of the complete file.

use crate::{
    protocol::{Replica, ReplicaId, ReplicaManager, Service, Timestamp},
    storage::{
        Disk, FileStorage, Identity, StorageError, inspect, migration::recover_snapshot,
        recovery::catch_interruption, snapshot,
    },
    wire::{SNAPSHOT_BYTES_MAX, Schema, StateError},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{
    fs,
    io::{self, Read, Write},
    path::{Path, PathBuf},
    time::{SystemTime, UNIX_EPOCH},
};

/// The version of the file format. A file of another version is refused.
pub const BACKUP_VERSION: u16 = 2;

const TITLE: &str = "chinwag backup\n";
const CHECKSUM_BYTES: usize = 32;

/// Maximum size of the text header and the schema, in bytes.
const TEXT_BYTES_MAX: usize = 64 << 20;

/// The origin of a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BackupHeader {
    /// The version of the file format.
    pub format: u16,
    /// The time at which the backup was taken.
    pub made: String,
    /// The service's name.
    pub service: String,
    /// The version of the service's types.
    pub service_version: u32,
    /// The cluster's name.
    pub cluster: String,
    /// The cluster's identity.
    pub cluster_id: String,
    /// The number of replicas that accepted updates, which is the length of a timestamp.
    pub writable: u16,
    /// The replica that provided the backup.
    pub replica: u16,
    /// The number of updates in the backup, for each origin.
    pub holds: Timestamp,
    /// The size of the snapshot, in bytes.
    pub bytes: u64,
}

/// A backup that was read, or is to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// The origin of the backup.
    pub header: BackupHeader,
    schema: Schema,
    snapshot: Vec<u8>,
}

/// The reason why a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file cannot be read or written.
    #[error("{0}: {1}")]
    Io(PathBuf, io::Error),
    /// The file is not a backup, or was changed.
    #[error("{0}: {1}. Use another backup")]
    Damaged(PathBuf, String),
    /// The file has another format version.
    #[error(
        "{0}: a backup in format {1}, and this program reads format {BACKUP_VERSION} only. Use the \
         program that made it, or a newer one"
    )]
    Version(PathBuf, u16),
    /// The backup is of another service.
    #[error(
        "the backup is of service {found:?}, and the configuration says service = {expected:?}"
    )]
    Service {
        /// The service in the backup.
        found: String,
        /// The service in the configuration.
        expected: String,
    },
    /// The data directory cannot be made.
    #[error(transparent)]
    Storage(StorageError),
    /// The service cannot decode or encode the data.
    #[error(transparent)]
    State(#[from] StateError),
    /// The replica did not answer.
    #[error(
        "{0:?} cannot provide a backup: it does not answer, is still starting, cannot encode its \
         data, or another backup of it is being taken. `chinwag doctor` shows the cause; --replica \
         asks another one"
    )]
    Silent(ReplicaId),
}

impl Backup {
    /// Creates a backup from a snapshot that a replica sent.
    pub fn received<S: Service>(
        source: &Identity,
        mut snapshot: Vec<u8>,
    ) -> Result<Self, BackupError> {
        let types = snapshot::pop_types(&mut snapshot)?;
        let replica = recover_snapshot::<S>(&types.into(), &snapshot, source.membership.writable)?;
        if types.version != S::version() {
            snapshot = snapshot::encode(&replica)?;
        }
        Ok(Self::of(source, &replica, snapshot, SystemTime::now()))
    }

    fn of<S: Service>(
        identity: &Identity,
        replica: &Replica<S>,
        snapshot: Vec<u8>,
        made: SystemTime,
    ) -> Self {
        let header = BackupHeader {
            format: BACKUP_VERSION,
            made: httpdate::fmt_http_date(made.max(std::time::UNIX_EPOCH)),
            service: identity.service.clone(),
            service_version: S::version(),
            cluster: identity.cluster.clone(),
            cluster_id: identity.cluster_id.to_string(),
            writable: identity.membership.writable,
            replica: identity.replica.0,
            holds: replica.replica_ts().clone(),
            bytes: snapshot.len() as u64,
        };
        Self { header, schema: Schema::of::<S>(), snapshot }
    }

    /// Creates a backup from a data directory that is not in use, or from a copy of one.
    pub fn of_directory<S: Service>(path: &Path) -> Result<Self, BackupError> {
        let found = inspect(path).map_err(BackupError::Storage)?;
        let replica = found.replica::<S>()?;
        if let Some(damage) = found.damage {
            return Err(BackupError::Storage(damage));
        }
        let snapshot = snapshot::encode(&replica)?;
        let changed = fs::metadata(path.join("journal")).and_then(|file| file.modified());
        let made = changed.unwrap_or_else(|_| SystemTime::now());
        Ok(Self::of(&found.identity, &replica, snapshot, made))
    }

    /// Reads a file and checks it.
    pub fn read(path: &Path) -> Result<Self, BackupError> {
        let unreadable = |error| BackupError::Io(path.into(), error);
        let file = fs::File::open(path).map_err(unreadable)?;
        let mut bytes = Vec::new();
        let most = SNAPSHOT_BYTES_MAX + (TEXT_BYTES_MAX + CHECKSUM_BYTES) as u64;
        file.take(most + 1).read_to_end(&mut bytes).map_err(unreadable)?;
        Self::parse(path, &bytes)
    }

    /// Checks the bytes of a file; the path is for errors.
    pub fn parse(path: &Path, bytes: &[u8]) -> Result<Self, BackupError> {
        let damaged = |why: &str| BackupError::Damaged(path.into(), why.into());
        let start = &bytes[..bytes.len().min(TEXT_BYTES_MAX)];
        if !start.starts_with(TITLE.as_bytes()) {
            return Err(damaged("not a backup of chinwag"));
        }
        let text = paragraph(start, TITLE.len());
        let (text, end) = text.ok_or_else(|| damaged("damaged in its first lines"))?;
        let found = text.lines().find_map(|line| line.strip_prefix("format = "));
        if let Some(found) =
            found.and_then(|found| found.parse().ok()).filter(|found| *found != BACKUP_VERSION)
        {
            return Err(BackupError::Version(path.into(), found));
        }
        let header: BackupHeader =
            toml::from_str(text).map_err(|_| damaged("damaged in its first lines"))?;
        let (schema, end) =
            paragraph(start, end).ok_or_else(|| damaged("damaged in its schema"))?;
        let schema = Schema::new(header.service_version, schema);
        let expected =
            (end as u64).saturating_add(header.bytes).saturating_add(CHECKSUM_BYTES as u64);
        if bytes.len() as u64 != expected {
            let found = bytes.len();
            return Err(damaged(&format!(
                "damaged: it has {found} bytes and should have {expected}"
            )));
        }
        let (content, checksum) = bytes.split_at(bytes.len() - CHECKSUM_BYTES);
        if Sha256::digest(content)[..] != *checksum {
            return Err(damaged("damaged: its checksum is wrong"));
        }
        Ok(Self { header, schema, snapshot: content[end..].to_vec() })
    }

    /// Writes the backup in its file format.
    pub fn write(&self, to: &mut impl Write) -> io::Result<()> {
        let text = toml::to_string(&self.header).expect("it has only text and numbers");
        let text = format!("{TITLE}{text}\n{}\n", self.schema);
        let checksum = Sha256::new().chain_update(&text).chain_update(&self.snapshot).finalize();
        to.write_all(text.as_bytes())?;
        to.write_all(&self.snapshot)?;
        to.write_all(&checksum)
    }

    /// Creates the file atomically. Only its owner can read it. Fails if the file exists.
    pub fn save(&self, path: &Path) -> Result<(), BackupError> {
        let failed = |error| BackupError::Io(path.into(), error);
        let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let directory = directory.unwrap_or(Path::new("."));
        let mut file = tempfile_in(directory).map_err(failed)?;
        let mut write = || {
            self.write(&mut file.file)?;
            file.file.sync_all()?;
            // Unlike a rename, a link never replaces a file.
            fs::hard_link(&file.path, path)?;
            fs::File::open(directory)?.sync_all()
        };
        write().map_err(failed)
    }

    /// Decodes the replica in the backup. Fails if `S` cannot read its types. The name of the service is
    /// not compared: see [`Backup::check_service`].
    pub fn replica<S: Service>(&self) -> Result<Replica<S>, BackupError> {
        Ok(recover_snapshot(&self.schema, &self.snapshot, self.header.writable)?)
    }

    /// Makes the data directory of a replica of a new cluster, which starts with this backup.
    ///
    /// All replicas of the cluster must be restored from the same backup. Then they agree on the
    /// number after which updates are counted: the greatest `start` of all. [`restore_start`] gives one.
    pub fn restore<S: Service>(
        &self,
        identity: &Identity,
        directory: &Path,
        start: u64,
    ) -> Result<(), BackupError> {
        let snapshot = self.first_snapshot::<S>(identity, start)?;
        FileStorage::restore(directory, identity, &snapshot).map_err(BackupError::Storage)
    }

    /// Does [`Backup::restore`] on any empty disk, and returns the disk. No other directory has this
    /// `number`.
    pub fn restore_on<S: Service, D: Disk>(
        &self,
        disk: D,
        identity: &Identity,
        number: u64,
        start: u64,
    ) -> Result<D, BackupError> {
        let snapshot = self.first_snapshot::<S>(identity, start)?;
        FileStorage::restore_on(disk, identity, number, &snapshot).map_err(BackupError::Storage)
    }

    /// Returns the snapshot with which a restored replica starts.
    fn first_snapshot<S: Service>(
        &self,
        identity: &Identity,
        start: u64,
    ) -> Result<Vec<u8>, BackupError> {
        self.check_service(&identity.service)?;
        let saved = self.replica::<S>()?;
        let same_cluster = identity.cluster_id.to_string() == self.header.cluster_id;
        let rules = ReplicaManager::new(identity.replica, identity.membership);
        let entries = identity.membership.writable.into();
        let restore = || saved.restored(rules.rules(), entries, same_cluster, (self.name(), start));
        let new = catch_interruption(restore)?;
        let new = new.map_err(|interruption| StateError::ServiceFailed(interruption.panic))?;
        Ok(snapshot::encode(&new)?)
    }

    /// Checks that the backup is of the service with this name.
    pub fn check_service(&self, name: &str) -> Result<(), BackupError> {
        let found = self.header.service.clone();
        let expected = name.to_owned();
        if found == expected { Ok(()) } else { Err(BackupError::Service { found, expected }) }
    }

    /// Returns an identifier that is equal for all backups with the same content.
    fn name(&self) -> u64 {
        let digest = Sha256::digest(&self.snapshot);
        u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
    }
}

/// Returns the text from `start` to the next empty line, and the position after that line.
fn paragraph(bytes: &[u8], start: usize) -> Option<(&str, usize)> {
    let end = start + bytes[start..].windows(2).position(|two| two == b"\n\n")?;
    Some((std::str::from_utf8(&bytes[start..=end]).ok()?, end + 2))
}

/// The number after which a cluster that is restored now counts its updates: microseconds since 1970.
///
/// The cluster cannot have used this number before, unless it made more than a million updates per second or
/// the clock was set back.
pub fn restore_start() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.as_micros().try_into().unwrap_or(0)
}

/// A file that is removed when this is dropped.
struct Temporary {
    path: PathBuf,
    file: fs::File,
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

fn tempfile_in(directory: &Path) -> io::Result<Temporary> {
    use std::os::unix::fs::OpenOptionsExt;
    let number = getrandom::u64().map_err(io::Error::other)?;
    let path = directory.join(format!(".chinwag-backup-{number:016x}"));
    let file = fs::OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path)?;
    Ok(Temporary { path, file })
}
