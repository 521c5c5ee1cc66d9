//! Backup files: the state of one replica at one moment, from which a new cluster can start.
//!
//! The file begins with some lines of text, so that `head` describes it. Their checksum follows, and then the
//! stream of `stream.rs`.

use crate::{
    protocol::{Change, Replica, ServiceTable, empty_replica},
    storage::{
        Checkpoint, Disk, FileStorage, Identity, Progress, ReadAt, Saved, Storage, StorageError,
        StreamReader,
        background::catch_panic,
        checkpoint::Frozen,
        migration::{check_sound, conversion, recover_from, recover_rows},
        no_progress,
        progress::counted,
        recovery::catch_interruption,
    },
    wire::{Schema, StateError},
};
use chinwag_proto::{
    ClusterSecret, Group, Membership, ReplicaId, ReplicaManager, Rows, Settings, Timeline,
    Timestamp, rules::STANDARD,
};
use serde::{Deserialize, Serialize};
use std::{
    any::Any,
    fmt,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
    time::{SystemTime, UNIX_EPOCH},
};

/// The version of the file format. A file of another version is refused.
pub const BACKUP_VERSION: u16 = 12;

const TITLE: &str = "chinwag backup\n";

/// The number of bytes that are read at a time. The text at the beginning is shorter.
const READ_BYTES: u64 = 1 << 20;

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
    /// The replica that provided the backup.
    pub replica: u16,
    /// The number of updates in the backup, for each origin.
    pub holds: Timestamp,
}

/// A backup whose checksums are correct. Its rows stay in the file.
pub struct Backup {
    /// The origin of the backup.
    pub header: BackupHeader,
    source: Source,
    /// Gets the size of the rows that are read.
    progress: Progress,
}

/// The choices of the operator for the only member of a restored cluster.
#[derive(Debug)]
pub struct FirstMember<'a> {
    /// The address at which others reach the member: `host:port`.
    pub address: &'a str,
    /// The shared settings, which take precedence over those in a backup.
    pub settings: Settings,
    /// A random secret, in case the backup is that of a cluster with another name.
    pub secret: ClusterSecret,
}

/// The content of a data directory that serves as a backup.
pub struct StoredReplica {
    /// The identity of the directory.
    pub identity: Identity,
    /// Its checkpoint and its journal.
    pub saved: Saved,
    /// The size of the files with the rows, in bytes.
    pub table_bytes: u64,
    /// Keeps the directory locked while the backup exists.
    pub lock: Box<dyn Any + Send + Sync>,
}

enum Source {
    Stream(Schema, Arc<dyn Rows>),
    Directory(Box<StoredReplica>),
}

impl fmt::Debug for Backup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.header.fmt(f)
    }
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
         asks another one. A reader's key permits no backup"
    )]
    Silent(ReplicaId),
    /// The replica has lost the backup while it was sent, or has sent invalid data.
    #[error(
        "the backup of {0:?} broke off: the replica has restarted or has damaged data, or the output has \
         blocked for too long. Try again, or name another --replica"
    )]
    BrokenOff(ReplicaId),
}

impl From<StorageError> for BackupError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::State(error) => Self::State(error),
            error => Self::Storage(error),
        }
    }
}

/// Writes the stream that a replica sends as a backup file, and verifies it.
#[derive(Debug)]
pub struct BackupWriter<W> {
    service: &'static ServiceTable,
    source: Identity,
    out: W,
    /// The name of the output, for messages.
    path: PathBuf,
    reader: StreamReader,
    /// The beginning of the stream, which waits until the header is known.
    first: Vec<u8>,
    header: Option<BackupHeader>,
}

impl<W: Write> BackupWriter<W> {
    /// Prepares the backup of the replica with this identity. `path` names the output in errors.
    pub fn new(service: &'static ServiceTable, source: Identity, out: W, path: &Path) -> Self {
        let reader = StreamReader::default();
        Self { service, source, out, path: path.into(), reader, first: Vec::new(), header: None }
    }

    /// Returns the replica that provides the backup.
    pub fn replica(&self) -> ReplicaId {
        self.source.replica
    }

    /// Writes the next bytes of the stream. Returns the header after the last ones. Fails if the service
    /// could not restore the backup.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Option<BackupHeader>, BackupError> {
        self.reader.push(bytes).map_err(|_| BackupError::BrokenOff(self.source.replica))?;
        let failed = |error| BackupError::Io(self.path.clone(), error);
        if self.header.is_some() {
            self.out.write_all(bytes).map_err(failed)?;
        } else {
            self.first.extend_from_slice(bytes);
            let Some(preamble) = self.reader.preamble() else { return Ok(None) };
            conversion(self.service, &preamble.types())?;
            let source = Identity { types: preamble.types(), ..self.source.clone() };
            let header = BackupHeader::of(&source, &preamble.holds, SystemTime::now());
            let text = toml::to_string(&header).expect("it has only text and numbers");
            let text = format!("{TITLE}{text}\n");
            let checksum = crc32fast::hash(text.as_bytes()).to_le_bytes();
            self.out
                .write_all(&[text.as_bytes(), &checksum, &self.first].concat())
                .map_err(failed)?;
            self.header = Some(header);
        }
        if !self.reader.is_complete() {
            return Ok(None);
        }
        self.out.flush().map_err(failed)?;
        Ok(self.header.clone())
    }

    /// Returns the output.
    pub fn into_inner(self) -> W {
        self.out
    }
}

impl BackupHeader {
    /// Describes the backup of a replica that has these updates.
    pub fn of(identity: &Identity, holds: &Timestamp, made: SystemTime) -> Self {
        Self {
            format: BACKUP_VERSION,
            made: httpdate::fmt_http_date(made.max(UNIX_EPOCH)),
            service: identity.service.clone(),
            service_version: identity.types.types().version,
            cluster: identity.cluster.clone(),
            cluster_id: identity.cluster_id.to_string(),
            replica: identity.replica.0,
            holds: holds.clone(),
        }
    }
}

impl Backup {
    /// Uses the content of a data directory as a backup. Its rows report their own progress.
    pub fn of_replica(header: BackupHeader, stored: StoredReplica) -> Self {
        Self { header, source: Source::Directory(Box::new(stored)), progress: no_progress() }
    }

    /// Verifies the bytes of a file; the path is for errors.
    pub fn parse(path: &Path, bytes: &[u8]) -> Result<Self, BackupError> {
        Self::open(path, Arc::new(bytes.to_vec()), bytes.len() as u64, &no_progress())
    }

    /// Verifies a file of this length in bytes; the path is for errors.
    pub fn open(
        path: &Path,
        file: Arc<dyn ReadAt>,
        length: u64,
        progress: &Progress,
    ) -> Result<Self, BackupError> {
        let read = |offset: u64| {
            let count =
                usize::try_from(READ_BYTES.min(length - offset)).expect("it is at most 1 MiB");
            let mut bytes = vec![0; count];
            file.read_at(offset, &mut bytes)
                .map_err(|error| BackupError::Io(path.into(), error))?;
            Ok::<_, BackupError>(bytes)
        };
        let (header, start) = parse_header(path, &read(0)?)?;
        let mut reader = StreamReader::default();
        let mut offset = start;
        while offset < length {
            let bytes = read(offset)?;
            reader.push(&bytes).map_err(|reason| BackupError::Damaged(path.into(), reason))?;
            offset += bytes.len() as u64;
            progress(bytes.len() as u64);
        }
        if !reader.is_complete() {
            let reason = format!("damaged: its end is missing after {length} bytes");
            return Err(BackupError::Damaged(path.into(), reason));
        }
        let (schema, rows) = reader.into_rows(file, start, path.into());
        Ok(Self { header, source: Source::Stream(schema, rows), progress: Arc::clone(progress) })
    }

    /// Returns the size of the rows, in bytes.
    pub fn bytes(&self) -> u64 {
        match &self.source {
            Source::Stream(_, rows) => rows.bytes(),
            Source::Directory(found) => found.table_bytes,
        }
    }

    /// Decodes the replica in the backup. Its tables read the backup. Fails if the service cannot read its
    /// types. The name of the service is not compared: see [`Backup::check_service`].
    pub fn replica(&self, service: &'static ServiceTable) -> Result<Replica, BackupError> {
        let replica = match &self.source {
            Source::Stream(schema, rows) => {
                recover_rows(service, schema, counted(Arc::clone(rows), &self.progress))?
            }
            Source::Directory(found) => {
                let Identity { replica, ref types, .. } = found.identity;
                recover_from(
                    service,
                    types,
                    &ReplicaManager::new(replica, Membership::of(1)),
                    &found.saved,
                )?
            }
        };
        catch_panic(|| Ok(check_sound(&replica)?))?;
        Ok(replica)
    }

    /// Makes the storage of the only member of a new timeline on an empty disk, and returns the disk. No
    /// other directory has this `number`.
    pub fn restore_on<D: Disk>(
        &self,
        service: &'static ServiceTable,
        disk: D,
        identity: &Identity,
        number: u64,
        first: &FirstMember<'_>,
        timeline: Timeline,
    ) -> Result<D, BackupError> {
        self.check_service(&identity.service)?;
        let mut saved = self.replica(service)?;
        if identity.cluster_id.to_string() != self.header.cluster_id {
            // Users of the new cluster must not be able to sign tokens of the old one.
            saved.history.secret = Some(first.secret);
        }
        let mut manager =
            ReplicaManager::new(identity.replica, Membership::of(identity.replica.0 + 1));
        manager.settings = first.settings.clone();
        let fill = |storage: &mut FileStorage<D>| {
            // Blocked updates read single rows, which the engine finds faster than the file.
            write_rows(storage, &mut saved)?;
            let new = catch_interruption(|| {
                manager.restore(saved, timeline, first.address, storage.number())
            })?;
            write_rows(storage, &mut new.map_err(|stop| StateError::ServiceFailed(stop.panic))?)
        };
        Ok(FileStorage::restore_on(disk, identity, number, |storage| {
            catch_panic(|| service.scope(|| fill(storage)))
        })?)
    }

    /// Checks that the backup is of the service with this name.
    pub fn check_service(&self, name: &str) -> Result<(), BackupError> {
        let found = self.header.service.clone();
        let expected = name.to_owned();
        if found == expected { Ok(()) } else { Err(BackupError::Service { found, expected }) }
    }
}

/// Makes the storage of a member of a new cluster on an empty disk, and returns the disk. `number` is the
/// random number of the directory. [`write_first_state`] has the other arguments.
pub fn create_on<D: Disk>(
    service: &'static ServiceTable,
    disk: D,
    identity: &Identity,
    number: u64,
    group: &Group,
    secret: ClusterSecret,
) -> Result<D, StorageError> {
    FileStorage::restore_on(disk, identity, number, |storage| {
        write_first_state(service, storage, group, secret)
    })
}

/// Gives an empty storage the first group record of a cluster, and its random secret. All members of this
/// group must get the same ones, and each only once.
pub fn write_first_state(
    service: &'static ServiceTable,
    storage: &mut impl Storage,
    group: &Group,
    secret: ClusterSecret,
) -> Result<(), StorageError> {
    service.scope(|| {
        let mut replica = empty_replica(service, group.entries.len());
        replica.history.secret = Some(secret);
        replica
            .commit(&STANDARD, &Change::Enter { group: Arc::new(group.clone()), is_member: true });
        write_rows(storage, &mut replica)
    })
}

/// Writes a checkpoint of a replica, and frees the memory of its changes.
fn write_rows(storage: &mut impl Storage, replica: &mut Replica) -> Result<(), StorageError> {
    let frozen = Frozen::of(replica);
    let rows = storage.checkpoint(Checkpoint::of(replica)?)?;
    frozen.rebase(replica, &rows);
    Ok(())
}

/// Returns the header in the first bytes of a file, and the place at which the stream begins.
fn parse_header(path: &Path, bytes: &[u8]) -> Result<(BackupHeader, u64), BackupError> {
    if !bytes.starts_with(TITLE.as_bytes()) {
        return Err(BackupError::Damaged(path.into(), "not a backup of chinwag".into()));
    }
    let damaged = || BackupError::Damaged(path.into(), "damaged in its first lines".into());
    let end = bytes.windows(2).position(|two| two == b"\n\n").ok_or_else(damaged)? + 2;
    let text = std::str::from_utf8(&bytes[TITLE.len()..end]).map_err(|_| damaged())?;
    let found = text.lines().find_map(|line| line.strip_prefix("format = ")?.parse().ok());
    if let Some(found) = found.filter(|found| *found != BACKUP_VERSION) {
        return Err(BackupError::Version(path.into(), found));
    }
    let checksum = crc32fast::hash(&bytes[..end]).to_le_bytes();
    if !bytes[end..].starts_with(&checksum) {
        return Err(damaged());
    }
    let header = toml::from_str(text).map_err(|_| damaged())?;
    Ok((header, (end + checksum.len()) as u64))
}
