//! Fuzz targets for bytes from a disk: the files of a data directory, and backups.

use super::bounded;
use chinwag::{ReplicaId, services::Store};
use chinwag_harness::messages::{MEMBERSHIP, codec, gossip};
use chinwag_node::{
    protocol::{Change, LogRecord, ServiceVTable, empty_replica},
    storage::{
        Backup, BackupWriter, Disk, FaultyDisk, FileStorage, Identity, SavedState, SnapshotWriter,
        Storage, StorageError, decode_changes, encode_changes, root, verify_tables,
    },
    wire::Schema,
};
use chinwag_proto::{ordered::View, rules::STANDARD};
use std::{path::Path, sync::LazyLock};

/// The journal grows in small steps, so that it fits into a short input.
const EXTENT: usize = 64;

static IDENTITY: LazyLock<Identity> = LazyLock::new(|| Identity {
    cluster: "test".into(),
    service: "kv".into(),
    cluster_id: codec().cluster,
    replica: ReplicaId(0),
    types: Schema::for_service::<Store>(),
});

/// Loads the input as a journal file, first unchanged and then with corrected checksums.
pub fn journal(bytes: &[u8]) -> bool {
    let is_intact = load_journal(bytes);
    let repaired = with_checksums(bytes.to_vec());
    // A seed passes only if both versions load, which shows that `with_checksums` is correct.
    load_journal(&repaired) && is_intact
}

/// Returns whether the journal loads. If it does, asserts that appending to it works too.
fn load_journal(bytes: &[u8]) -> bool {
    let mut storage = open(disk_with("journal.1", bytes)).unwrap();
    let Ok(mut saved) = bounded(bytes, || storage.load()) else { return false };

    storage.append(b"next").and_then(|()| storage.sync()).unwrap();
    saved.batches.push(b"next".to_vec());

    let again = open(storage.disk().clone()).unwrap().load().unwrap();
    assert_eq!((again.root, again.batches), (saved.root, saved.batches));
    true
}

/// Corrects the checksums of the header and of each frame. `crates/node/src/storage/frames.rs` describes the
/// layout.
fn with_checksums(mut bytes: Vec<u8>) -> Vec<u8> {
    fn seal_all(bytes: &mut [u8]) -> Option<()> {
        let (seed, mut rest) = seal(0, 32, bytes)?;
        let mut crc = seed;
        while rest.iter().any(|byte| *byte != 0) {
            let length = u32::from_le_bytes(*rest.first_chunk()?) as usize;
            (crc, rest) = seal(crc, length, seal(seed, 16, rest)?.1)?;
        }
        Some(())
    }

    seal_all(&mut bytes);
    bytes
}

/// Computes the checksum of the first `length` bytes, and writes it directly after them. Returns the checksum
/// and the bytes that follow it.
fn seal(seed: u32, length: usize, bytes: &mut [u8]) -> Option<(u32, &mut [u8])> {
    let (content, rest) = bytes.split_at_mut_checked(length)?;
    let (checksum, rest) = rest.split_first_chunk_mut()?;
    let mut hasher = crc32fast::Hasher::new_with_initial(seed);
    hasher.update(content);
    let crc = hasher.finalize();
    *checksum = crc.to_le_bytes();
    Some((crc, rest))
}

pub fn journal_seeds() -> Vec<Vec<u8>> {
    let mut storage = new_storage();
    storage.load().unwrap();
    for batch in ["first", "second", "third"] {
        storage.append(batch.as_bytes()).and_then(|()| storage.sync()).unwrap();
    }
    let valid = storage.disk().read("journal.1").unwrap().unwrap();

    // Set the header's frame number to its maximum, so that the number of the first frame overflows.
    let mut overflowing = valid.clone();
    overflowing[24..32].fill(0xff);
    vec![valid, overflowing]
}

pub fn batch(bytes: &[u8]) -> bool {
    let Ok(changes) =
        bounded(bytes, || decode_changes(ServiceVTable::for_service::<Store>(), MEMBERSHIP, bytes))
    else {
        return false;
    };
    let written = encode_changes(&changes).expect("decoded changes can be encoded");
    assert_eq!(
        decode_changes(ServiceVTable::for_service::<Store>(), MEMBERSHIP, &written),
        Ok(changes)
    );
    true
}

pub fn batch_seeds() -> Vec<Vec<u8>> {
    let changes = [
        log(),
        Change::Discard { upto: MEMBERSHIP.zero() },
        Change::JoinView { view: View { round: 2, leader: ReplicaId(1) } },
        Change::RaiseBarrier { position: 1 },
    ];
    vec![encode_changes(&changes).unwrap()]
}

/// Decodes the input as the state of a replica, as found in a checkpoint, a backup or a snapshot.
pub fn snapshot(bytes: &[u8]) -> bool {
    let decode = |bytes: &[u8]| root::decode(ServiceVTable::for_service::<Store>(), bytes);
    let Ok(replica) = bounded(bytes, || decode(bytes)) else { return false };
    let written = root::encode(&replica).expect("a decoded state can be encoded");
    assert_eq!(decode(&written).ok().as_ref(), Some(&replica));
    replica.is_sound()
}

pub fn snapshot_seeds() -> Vec<Vec<u8>> {
    let mut replica =
        empty_replica(ServiceVTable::for_service::<Store>(), MEMBERSHIP.replicas.into());
    replica.commit(&STANDARD, &log());
    vec![root::encode(&replica).unwrap()]
}

/// Parses the input as the snapshot in a backup file, after adding a valid header and correcting the
/// checksums.
pub fn backup(stream: &[u8]) -> bool {
    static HEADER: LazyLock<Vec<u8>> = LazyLock::new(|| {
        let stream = &backup_seeds()[0];
        let mut writer = BackupWriter::new(
            ServiceVTable::for_service::<Store>(),
            IDENTITY.clone(),
            Vec::new(),
            Path::new("backup"),
        );
        writer.push(stream).unwrap();
        writer.into_inner().strip_suffix(stream.as_slice()).unwrap().to_vec()
    });

    let parse = |bytes: &[u8]| Backup::parse(Path::new("backup"), bytes).ok();
    let _ = bounded(stream, || parse(stream));

    let mut bytes = [&HEADER, stream].concat();
    let mut rest = &mut bytes[HEADER.len()..];
    let mut checksum = 0;
    while let Some(length) = rest.first_chunk().map(|length| u32::from_le_bytes(*length) as usize)
        && let Some(next) = seal(checksum, 8 + length, rest)
    {
        (checksum, rest) = next;
    }

    let Some(backup) = bounded(&bytes, || parse(&bytes)) else { return false };
    bounded(&bytes, || {
        backup
            .replica(ServiceVTable::for_service::<Store>())
            .is_ok_and(|mut replica| verify_tables(&mut replica).is_ok())
    })
}

pub fn backup_seeds() -> Vec<Vec<u8>> {
    let mut replica =
        empty_replica(ServiceVTable::for_service::<Store>(), MEMBERSHIP.replicas.into());
    replica.commit(&STANDARD, &log());
    vec![
        SnapshotWriter::new(&mut replica, &SavedState::default().rows)
            .unwrap()
            .read(usize::MAX)
            .unwrap(),
    ]
}

pub fn identity(bytes: &[u8]) -> bool {
    let disk = disk_with("identity", bytes);
    bounded(bytes, || open(disk).map_err(|error| error.to_string())).is_ok()
}

pub fn identity_seeds() -> Vec<Vec<u8>> {
    vec![new_storage().disk().read("identity").unwrap().unwrap()]
}

/// Returns a change that logs three records: one that can be applied, and two with missing dependencies.
fn log() -> Change {
    let mut records = gossip(3, false).log;
    let mut update = records[0].update.clone();
    update.prev = MEMBERSHIP.zero();
    let ts = update.prev.with(ReplicaId(0), 1);
    records[0] = LogRecord::new(ReplicaId(0), ts, update).into();
    Change::Log { replica_ts: MEMBERSHIP.zero().with(ReplicaId(0), 3), records }
}

fn new_storage() -> FileStorage<FaultyDisk> {
    FileStorage::open_on(FaultyDisk::default(), &IDENTITY, Some(1)).unwrap().with_extent(EXTENT)
}

/// Returns a new data directory in which one file has this content.
fn disk_with(name: &str, bytes: &[u8]) -> FaultyDisk {
    static EMPTY: LazyLock<FaultyDisk> = LazyLock::new(|| new_storage().disk().clone());
    let mut disk = EMPTY.clone();
    disk.create(name).and_then(|()| disk.write_at(name, 0, bytes)).unwrap();
    disk
}

fn open(disk: FaultyDisk) -> Result<FileStorage<FaultyDisk>, StorageError> {
    FileStorage::open_on(disk, &IDENTITY, None).map(|storage| storage.with_extent(EXTENT))
}
