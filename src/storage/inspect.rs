//! Reads a data directory without changing it, for `chinwag verify` and `chinwag dump`.

use crate::{
    protocol::{Change, Replica, ReplicaManager, Service},
    storage::{
        Chain, HEADER_BYTES, Header, IDENTITY, Identity, JOURNAL, Locked, SPARE_SNAPSHOT,
        StorageError,
        disk::{io_error, read_if_there},
        file_storage::next_journal,
        frames::read_frames,
        journal::read_batch,
        journal_file::{corrupt, read_journal, repair},
        migration::{conversion, recover_from},
    },
    wire::StateError,
};
use std::{
    fs::{File, TryLockError},
    path::{Path, PathBuf},
};

/// The readable content of a data directory.
#[derive(Debug)]
pub struct Inspection {
    /// The identity of the directory.
    pub identity: Identity,
    /// The last checkpoint and its number among the batches, as far as it can be read. Empty: there was
    /// none yet.
    pub snapshot: Option<(u64, Vec<u8>)>,
    /// The batches after the checkpoint.
    pub batches: Vec<FoundBatch>,
    /// The size of an incomplete last batch, in bytes. Recovery discards it.
    pub torn_bytes: u64,
    /// The first damage. Data after it was not read.
    pub damage: Option<StorageError>,
}

/// A batch of the journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundBatch {
    /// The sequence number of the batch.
    pub sequence: u64,
    /// Where its frame starts in the file.
    pub offset: u64,
    /// The encoded changes of the batch.
    pub bytes: Vec<u8>,
}

/// Reads a directory that no process serves.
pub fn inspect(directory: &Path) -> Result<Inspection, StorageError> {
    let _lock = lock(directory)?;
    let path = |name: &str| directory.join(name);
    let read = |name: &str| read_if_there(&path(name)).map_err(io_error("read it", &path(name)));
    let Some(identity) = read(IDENTITY)? else {
        return Err(StorageError::NoReplica { path: directory.into() });
    };
    let (identity, numbers) = Identity::read(&path(IDENTITY), &identity)?;
    let replica = identity.replica;
    let cluster = identity.cluster_id;
    let owner = Header { replica, cluster, directory: numbers.own, base: 0 };
    let mut found =
        Inspection { identity, snapshot: None, batches: Vec::new(), torn_bytes: 0, damage: None };
    // After an interrupted change of the identity, the new journal does not have its final name yet.
    let next =
        read(&next_journal(&found.identity))?.filter(|bytes| Header::read(&owner, bytes).is_ok());
    let journal = if next.is_some() { next } else { read(JOURNAL)? };
    let Some(mut bytes) = journal else {
        found.damage = Some(corrupt(&path(JOURNAL), 0, "the file is missing"));
        return Ok(found);
    };
    if read_journal(&path(JOURNAL), &owner, &bytes).is_err()
        && let Some(spare) = read(SPARE_SNAPSHOT)?
    {
        repair(&mut bytes, &spare);
    }
    found.read_journal(&path(JOURNAL), &owner, &bytes);
    Ok(found)
}

impl Inspection {
    fn read_journal(&mut self, path: &Path, owner: &Header, bytes: &[u8]) {
        self.damage = read_journal(path, owner, bytes).err();
        let whole = match &self.damage {
            Some(StorageError::Corrupt { offset, .. }) => {
                usize::try_from(*offset).expect("the file is in memory")
            }
            _ => bytes.len(),
        };
        // If the header is intact, read up to the first damage.
        let Ok(header) = Header::read(owner, bytes) else { return };
        let body = &bytes[HEADER_BYTES..whole.max(HEADER_BYTES)];
        let Ok(found) = read_frames(body, Chain::new(header.seed(), header.base)) else { return };
        let Some(((number, _, snapshot), batches)) = found.frames.split_first() else { return };
        let batch = |(sequence, offset, bytes): &(u64, usize, &[u8])| FoundBatch {
            sequence: *sequence,
            offset: (HEADER_BYTES + offset) as u64,
            bytes: bytes.to_vec(),
        };
        self.snapshot = Some((*number, snapshot.to_vec()));
        self.batches = batches.iter().map(batch).collect();
        self.torn_bytes = found.torn as u64;
    }

    /// Returns the replica that a start would recover.
    pub fn replica<S: Service>(&self) -> Result<Replica<S>, StateError> {
        let Identity { replica, membership, ref types, .. } = self.identity;
        let node = ReplicaManager::new(replica, membership);
        let snapshot = self.snapshot.as_ref().map(|(_, snapshot)| snapshot.as_slice());
        let batches: Vec<_> = self.batches.iter().map(|batch| batch.bytes.clone()).collect();
        recover_from(types, &node, snapshot.filter(|snapshot| !snapshot.is_empty()), &batches)
    }

    /// The changes of one batch.
    pub fn changes<S: Service>(&self, batch: &FoundBatch) -> Result<Vec<Change<S>>, StateError> {
        let Identity { membership, types, .. } = &self.identity;
        conversion::<S>(types)?;
        read_batch(*membership, types.types().version, &batch.bytes)
    }
}

/// Prevents that a replica starts in the meantime, because it would change the files.
fn lock(directory: &Path) -> Result<Option<Locked>, StorageError> {
    let path: PathBuf = directory.join("lock");
    let Ok(file) = File::open(&path) else { return Ok(None) };
    match file.try_lock_shared() {
        Ok(()) => Ok(Some(Locked(file))),
        Err(TryLockError::WouldBlock) => Err(StorageError::Locked { path }),
        Err(TryLockError::Error(error)) => Err(io_error("lock it", &path)(error)),
    }
}
