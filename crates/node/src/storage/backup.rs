//! Backup files: the state of one replica at one moment, from which a new cluster can start.
//!
//! A backup file begins with a [`BackupHeader`] as text, so that an operator can inspect it with `head`. The
//! checksum of the header follows, and then a snapshot of the replica in the format of `snapshot_format.rs`.
//! The snapshot holds the state as *rows* (key-value pairs).

use crate::{
    protocol::{Change, DurableState, ServiceVTable, empty_replica},
    storage::{
        Checkpoint, Disk, FileStorage, Identity, Progress, ReadAt, SavedState, SnapshotReader,
        Storage, StorageError,
        background::catch_panic,
        checkpoint::FrozenChanges,
        interface::describe_format,
        migration::{check_sound, find_migration, recover_from, recover_rows},
        no_progress,
        progress::with_progress,
        recovery::catch_interruption,
    },
    wire::{Schema, StateError},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::{ClusterSecret, Configuration, Membership, Settings, Timeline},
    node::ReplicaNode,
    rules::STANDARD,
    storage::Rows,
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
pub const BACKUP_VERSION: u16 = 14;

const TITLE: &str = "chinwag backup\n";

/// How many bytes of a backup file are read at a time. The header always fits into the first read.
const READ_BYTES: u64 = 1 << 20;

/// Describes when and from which replica a backup was taken.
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
    /// The replica's timestamp: how many updates the backup contains from each origin.
    pub holds: Timestamp,
}

/// An open backup whose checksums were verified. Its rows are read from disk on demand.
pub struct Backup {
    /// When and from which replica the backup was taken.
    pub header: BackupHeader,
    source: Source,
    /// Receives the size of each row that is read.
    progress: Progress,
}

/// The operator's choices for the single member with which a restored cluster starts.
#[derive(Debug)]
pub struct FirstMember<'a> {
    /// The address at which others reach the member: `host:port`.
    pub address: &'a str,
    /// The shared settings, which take precedence over those in a backup.
    pub settings: Settings,
    /// A fresh random secret. It replaces the one in the backup if the new cluster has a different name.
    pub secret: ClusterSecret,
}

/// The content of a data directory that serves as a backup.
pub struct StoredReplica {
    /// The identity of the directory.
    pub identity: Identity,
    /// Its checkpoint and its journal.
    pub saved: SavedState,
    /// The size of the files with the rows, in bytes.
    pub table_bytes: u64,
    /// Keeps the directory locked while the backup exists.
    pub lock: Box<dyn Any + Send + Sync>,
}

enum Source {
    File(Schema, Arc<dyn Rows>),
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
    #[error("{path}: {}", describe_format("backup", *.1, BACKUP_VERSION), path = .0.display())]
    Version(PathBuf, u16),
    /// The backup belongs to a different service.
    #[error("the backup is of service {found:?}, and the config file says service = {expected:?}")]
    Service {
        /// The service in the backup.
        found: String,
        /// The service in the config file.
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
        "{0:?} cannot provide a backup: it does not answer, is too busy, is still starting, cannot encode \
         its data, or another backup of it is being taken. `chinwag doctor` shows most of these causes. \
         --timeout-ms waits longer, and --replica asks another one. A read replica's key permits no backup"
    )]
    TimedOut(ReplicaId),
    /// The replica abandoned the transfer, for example because it restarted, or it sent invalid data.
    #[error(
        "the backup of {0:?} was aborted: the replica has restarted or has damaged data, or the output has \
         blocked for too long. Try again, or name another --replica"
    )]
    Aborted(ReplicaId),
}

impl From<StorageError> for BackupError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::State(error) => Self::State(error),
            error => Self::Storage(error),
        }
    }
}

/// Writes a backup file from the snapshot that a replica sends, and verifies the snapshot as it arrives.
#[derive(Debug)]
pub struct BackupWriter<W> {
    service: &'static ServiceVTable,
    source: Identity,
    out: W,
    /// The name of the output, for messages.
    path: PathBuf,
    reader: SnapshotReader,
    /// The first bytes of the snapshot. They are buffered until its preamble is complete, because the header
    /// of the file is derived from the preamble.
    buffered: Vec<u8>,
    header: Option<BackupHeader>,
}

impl<W: Write> BackupWriter<W> {
    /// Prepares the backup of the replica with this identity. `path` names the output in errors.
    pub fn new(service: &'static ServiceVTable, source: Identity, out: W, path: &Path) -> Self {
        let reader = SnapshotReader::default();
        Self { service, source, out, path: path.into(), reader, buffered: Vec::new(), header: None }
    }

    /// Returns the replica that provides the backup.
    pub fn replica(&self) -> ReplicaId {
        self.source.replica
    }

    /// Writes the next bytes of the snapshot. Returns the header once the backup is complete, and `None`
    /// before.
    ///
    /// Fails if the bytes are corrupted, if the output fails, or if this version of the service could not
    /// restore the backup.
    pub fn push(&mut self, bytes: &[u8]) -> Result<Option<BackupHeader>, BackupError> {
        self.reader.push(bytes).map_err(|_| BackupError::Aborted(self.source.replica))?;

        let failed = |error| BackupError::Io(self.path.clone(), error);
        if self.header.is_some() {
            self.out.write_all(bytes).map_err(failed)?;
        } else {
            self.buffered.extend_from_slice(bytes);
            let Some(preamble) = self.reader.preamble() else { return Ok(None) };
            find_migration(self.service, &preamble.types())?;

            let source = Identity { types: preamble.types(), ..self.source.clone() };
            let header = BackupHeader::new(&source, &preamble.holds, SystemTime::now());
            let text = toml::to_string(&header).expect("it has only text and numbers");
            let text = format!("{TITLE}{text}\n");
            let checksum = crc32fast::hash(text.as_bytes()).to_le_bytes();

            self.out
                .write_all(&[text.as_bytes(), &checksum, &self.buffered].concat())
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
    /// Creates the header for a backup that is taken at the time `made` from a replica with the timestamp
    /// `holds`.
    pub fn new(identity: &Identity, holds: &Timestamp, made: SystemTime) -> Self {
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
    /// Treats the content of a data directory as a backup. To report progress, wrap the rows of `stored`
    /// beforehand.
    pub fn from_stored_replica(header: BackupHeader, stored: StoredReplica) -> Self {
        Self { header, source: Source::Directory(Box::new(stored)), progress: no_progress() }
    }

    /// Verifies and opens a backup that is in memory. `path` is used only in error messages.
    pub fn parse(path: &Path, bytes: &[u8]) -> Result<Self, BackupError> {
        Self::open(path, Arc::new(bytes.to_vec()), bytes.len() as u64, &no_progress())
    }

    /// Opens a backup file of `length` bytes, and reads all of it to verify its checksums. `path` is used
    /// only in error messages.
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
        let mut reader = SnapshotReader::default();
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
        Ok(Self { header, source: Source::File(schema, rows), progress: Arc::clone(progress) })
    }

    /// Returns the size of the rows, in bytes.
    pub fn bytes(&self) -> u64 {
        match &self.source {
            Source::File(_, rows) => rows.bytes(),
            Source::Directory(found) => found.table_bytes,
        }
    }

    /// Decodes the replica's state, whose tables keep reading their rows from the backup. Fails if the
    /// service cannot read the stored types. This does not compare the service's name: see
    /// [`Backup::check_service`].
    pub fn replica(&self, service: &'static ServiceVTable) -> Result<DurableState, BackupError> {
        let replica = match &self.source {
            Source::File(schema, rows) => {
                recover_rows(service, schema, with_progress(Arc::clone(rows), &self.progress))?
            }
            Source::Directory(found) => {
                let Identity { replica, ref types, .. } = found.identity;
                recover_from(
                    service,
                    types,
                    &ReplicaNode::new(replica, Membership::new(1)),
                    &found.saved,
                )?
            }
        };

        catch_panic(|| Ok(check_sound(&replica)?))?;
        Ok(replica)
    }

    /// Restores the backup to an empty disk, as the only member of a new cluster, and returns the disk.
    ///
    /// `timeline` distinguishes the history after this restore from that of the original cluster. `number` is
    /// a random number that identifies the new data directory.
    pub fn restore_on<D: Disk>(
        &self,
        service: &'static ServiceVTable,
        disk: D,
        identity: &Identity,
        number: u64,
        first: &FirstMember<'_>,
        timeline: Timeline,
    ) -> Result<D, BackupError> {
        self.check_service(&identity.service)?;
        let mut saved = self.replica(service)?;
        if identity.cluster_id.to_string() != self.header.cluster_id {
            // Users of the new cluster must not be able to sign session tokens of the old one.
            saved.history.secret = Some(first.secret);
        }

        let mut node = ReplicaNode::new(identity.replica, Membership::new(identity.replica.0 + 1));
        node.settings = first.settings.clone();

        let fill = |storage: &mut FileStorage<D>| {
            // Load the rows into the storage engine first. The restore applies updates that were waiting for
            // dependencies, and their point lookups would be slow in the backup file.
            write_checkpoint(storage, &mut saved)?;
            let mut new = begin_timeline(&node, saved, timeline, first, storage.number())?;
            write_checkpoint(storage, &mut new)
        };
        Ok(FileStorage::restore_on(disk, identity, number, |storage| {
            catch_panic(|| service.scope(|| fill(storage)))
        })?)
    }

    /// Checks that the backup belongs to the service with this name.
    pub fn check_service(&self, name: &str) -> Result<(), BackupError> {
        let found = self.header.service.clone();
        let expected = name.to_owned();
        if found == expected { Ok(()) } else { Err(BackupError::Service { found, expected }) }
    }
}

/// Returns the state with which the first member begins a timeline. This function is not generic, because
/// each crate with a kind of disk would otherwise compile the protocol's consensus again.
fn begin_timeline(
    node: &ReplicaNode,
    saved: DurableState,
    timeline: Timeline,
    first: &FirstMember<'_>,
    directory: u32,
) -> Result<DurableState, StorageError> {
    let new = catch_interruption(|| node.restore(saved, timeline, first.address, directory))?;
    Ok(new.map_err(|stop| StateError::ServiceFailed(stop.panic))?)
}

/// Creates the data directory of a founding member on an empty disk, and returns the disk. `number` is a
/// random number that identifies the directory. See [`write_initial_state`] for the other arguments.
pub fn create_on<D: Disk>(
    service: &'static ServiceVTable,
    disk: D,
    identity: &Identity,
    number: u64,
    configuration: &Configuration,
    secret: ClusterSecret,
) -> Result<D, StorageError> {
    FileStorage::restore_on(disk, identity, number, |storage| {
        write_initial_state(service, storage, configuration, secret)
    })
}

/// Writes the initial configuration and the secret of a new cluster to an empty storage. All founding members
/// must get the same values, and no member may be initialised twice.
pub fn write_initial_state(
    service: &'static ServiceVTable,
    storage: &mut impl Storage,
    configuration: &Configuration,
    secret: ClusterSecret,
) -> Result<(), StorageError> {
    service.scope(|| {
        let mut replica = empty_replica(service, configuration.entries.len());
        replica.history.secret = Some(secret);
        replica.commit(
            &STANDARD,
            &Change::EnterEpoch { configuration: Arc::new(configuration.clone()), is_member: true },
        );
        write_checkpoint(storage, &mut replica)
    })
}

/// Writes a checkpoint of a replica, and frees the memory of its changes.
fn write_checkpoint(
    storage: &mut impl Storage,
    replica: &mut DurableState,
) -> Result<(), StorageError> {
    let frozen = FrozenChanges::freeze(replica);
    let rows = storage.checkpoint(Checkpoint::new(replica)?)?;
    frozen.rebase(replica, &rows);
    Ok(())
}

/// Parses the header at the start of a backup file. Also returns the offset at which the snapshot begins.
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
