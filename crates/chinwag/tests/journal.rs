//! Tests that acknowledged data in the journal survives a power loss, and that corruption is detected.
//!
//! The journal is a replica's write-ahead log. Each of its *frames* holds one batch of changes, with
//! checksums. A *summary* holds the state that a replica must not forget even if its data is corrupted, such
//! as its votes in consensus. The *remains* are whatever can still be read from a corrupted directory.

use chinwag::ReplicaId;
use chinwag_harness::hosts::{self, address};
use chinwag_node::{
    replica::{Host, Input},
    storage::{
        Disk, FaultyDisk, FileStorage, Identity, MemoryStorage, SavedState, Storage, StorageError,
    },
};
use chinwag_proto::membership::Membership;
use chinwag_runtime::disk::{self, DirectoryDisk, DirectoryStorage};
use std::{assert_matches, fs, path::Path, time::Duration};

mod copies;

/// The size of a journal file's header, in bytes.
const HEADER_BYTES: usize = 36;

/// The number of bytes that a frame adds to its batch.
const FRAME_OVERHEAD: usize = 24;

/// The offset of the first batch in a file of the journal.
const FIRST_FRAME: usize = HEADER_BYTES;

pub fn identity() -> Identity {
    hosts::identity(1)
}

fn open(directory: &Path) -> Result<(DirectoryStorage, SavedState), StorageError> {
    let mut storage = disk::open_storage(directory, &identity(), false)?;
    let saved = storage.load()?;
    Ok((storage, saved))
}

/// Creates a directory with these batches. Also returns the end of each frame in the journal.
fn directory_with(batches: &[&[u8]]) -> (tempfile::TempDir, Vec<usize>) {
    let directory = tempfile::tempdir().unwrap();
    // The directory's number seeds the checksums, so the test fixes it. With a random number, a frame could
    // happen to end in a zero byte, and zeroing that byte would not tear it.
    let disk = DirectoryDisk::open(directory.path(), true).unwrap();
    let mut storage = FileStorage::open_on(disk, &identity(), Some(9)).unwrap().with_extent(4_096);
    storage.load().unwrap();

    let mut end = FIRST_FRAME;
    let append = |batch: &&[u8]| {
        storage.append(batch).unwrap();
        storage.sync().unwrap();
        end += FRAME_OVERHEAD + batch.len();
        end
    };
    let ends = batches.iter().map(append).collect();
    (directory, ends)
}

#[test]
fn torn_write_loses_only_the_last_batch() {
    let batches: [&[u8]; 3] = [b"one", b"two", b"a third batch"];
    let (directory, ends) = directory_with(&batches);
    let journal = directory.path().join("journal.1");
    let whole = fs::read(&journal).unwrap();

    for length in ends[1]..ends[2] {
        fs::write(&journal, [&whole[..length], &vec![0; whole.len() - length]].concat()).unwrap();
        let (mut storage, saved) = open(directory.path()).unwrap();
        assert_eq!(saved.batches, batches[..2], "cut at {length}");
        let torn = whole[..length].iter().rposition(|byte| *byte != 0).unwrap() + 1;
        assert_eq!(saved.torn_bytes as usize, torn.saturating_sub(ends[1]));

        storage.append(b"later").unwrap();
        storage.sync().unwrap();
        drop(storage);
        let (_, saved) = open(directory.path()).unwrap();
        assert_eq!(saved.batches, [batches[0], batches[1], b"later"], "cut at {length}");
    }
}

#[test]
fn journal_that_is_cut_off_is_refused() {
    let (directory, ends) = directory_with(&[b"one", b"a batch that is longer than its frame"]);
    let journal = directory.path().join("journal.1");
    let whole = fs::read(&journal).unwrap();

    for length in FIRST_FRAME..ends[1] + FRAME_OVERHEAD {
        fs::write(&journal, &whole[..length]).unwrap();

        let reason = open(directory.path()).map(drop).unwrap_err().to_string();

        assert!(reason.contains("journal.1") && reason.contains("cut off"), "{length}: {reason}");
    }
}

#[test]
fn unwritten_sectors_lose_the_last_batch() {
    let batches: [&[u8]; 3] = [b"one", b"two", &[7; 2_000]];
    let (directory, ends) = directory_with(&batches);
    let journal = directory.path().join("journal.1");
    let whole = fs::read(&journal).unwrap();

    for hole in (ends[1]..ends[2]).step_by(512) {
        let mut torn = whole.clone();
        torn[hole..(hole + 512).min(ends[2])].fill(0);
        fs::write(&journal, torn).unwrap();
        let (_, saved) = open(directory.path()).unwrap();
        assert_eq!(saved.batches, batches[..2], "hole at {hole}");
    }
}

#[test]
fn flipped_bit_is_reported_with_its_offset() {
    let (directory, ends) = directory_with(&[b"one", b"two", b"three"]);
    let journal = directory.path().join("journal.1");
    let whole = fs::read(&journal).unwrap();

    for bit in 0..ends[1] * 8 {
        let mut damaged = whole.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        fs::write(&journal, damaged).unwrap();

        let start = match bit / 8 {
            at if at < HEADER_BYTES => 0,
            at if at < ends[0] => FIRST_FRAME,
            _ => ends[0],
        };
        match open(directory.path()) {
            Err(StorageError::Corrupt { path, offset, .. }) => {
                assert_eq!((path, offset), (journal.clone(), start as u64), "bit {bit}");
            }
            other => panic!("the flip of bit {bit} went unnoticed: {other:?}"),
        }
    }
}

#[test]
fn a_batch_that_is_missing_is_noticed() {
    let (directory, ends) = directory_with(&[b"one", b"two", b"three"]);
    let journal = directory.path().join("journal.1");
    let whole = fs::read(&journal).unwrap();

    fs::write(&journal, [&whole[..ends[0]], &whole[ends[1]..]].concat()).unwrap();
    assert_matches!(open(directory.path()), Err(StorageError::Corrupt { offset, .. })
        if offset == ends[0] as u64);

    fs::write(&journal, [&whole[..FIRST_FRAME], &whole[ends[0]..]].concat()).unwrap();
    assert_matches!(open(directory.path()), Err(StorageError::Corrupt { .. }));
}

#[test]
fn directory_admits_one_process_of_its_owner() {
    let (directory, _) = directory_with(&[b"one"]);
    let path = directory.path();
    let open = |identity: &Identity, init| disk::open_storage(path, identity, init);
    let other = Identity { replica: ReplicaId(2), ..identity() };

    let serving = open(&identity(), false).unwrap();
    assert_matches!(open(&identity(), false), Err(StorageError::Locked { .. }));

    drop(serving);
    assert_matches!(open(&other, false), Err(StorageError::Foreign { .. }));
    assert_matches!(open(&identity(), true), Err(StorageError::Initialised { .. }));
    assert!(open(&identity(), false).is_ok());
}

#[test]
fn empty_directory_is_created_only_on_request() {
    let directory = tempfile::tempdir().unwrap();
    let missing = directory.path().join("missing");

    for path in [directory.path(), &missing] {
        let refused = disk::open_storage(path, &identity(), false);
        assert_matches!(refused, Err(StorageError::Uninitialised { .. }));
        assert!(disk::open_storage(path, &identity(), true).is_ok());
    }
}

#[test]
fn lost_identity_file_is_no_first_start() {
    let (directory, _) = directory_with(&[b"one"]);
    for name in ["identity", "identity.copy"] {
        fs::remove_file(directory.path().join(name)).unwrap();
    }

    for init in [false, true] {
        assert!(disk::open_storage(directory.path(), &identity(), init).is_err());
    }
}

#[test]
fn any_flipped_bit_of_the_identity_is_repaired_or_reported() {
    let mut intact = FaultyDisk::default();
    FileStorage::open_on(&mut intact, &identity(), Some(9)).unwrap();

    for at in 0..intact.read("identity").unwrap().unwrap().len() {
        let mut disk = intact.clone();
        disk.damage("identity", at, 1);
        FileStorage::open_on(&mut disk, &identity(), None).unwrap();
        assert_eq!(disk.read("identity").unwrap(), intact.read("identity").unwrap());

        disk.damage("identity", at, 1);
        disk.damage("identity.copy", at, 1);

        let opened = FileStorage::open_on(disk, &identity(), None);

        assert_matches!(opened, Err(StorageError::Corrupt { .. }), "{at}: {opened:?}");
    }
}

#[test]
fn any_flipped_bit_of_a_closed_journal_is_noticed() {
    let mut intact = FaultyDisk::default();
    FileStorage::open_on(&mut intact, &identity(), Some(9))
        .unwrap()
        .checkpoint(b"root".into())
        .unwrap();
    for batch in [b"1", b"2"] {
        let mut storage =
            FileStorage::open_on(&mut intact, &identity(), None).unwrap().with_extent(64);
        storage.load().and_then(|_| storage.append(batch)).unwrap();
        storage.close(b"summary").unwrap();
    }

    for at in 0..FIRST_FRAME + 2 * (FRAME_OVERHEAD + 1) {
        let mut disk = intact.clone();
        disk.damage("journal.1", at, 1);

        let mut storage = FileStorage::open_on(disk, &identity(), None).unwrap();

        assert_matches!(storage.load(), Err(StorageError::Corrupt { .. }), "{at}");
        assert_eq!(
            storage.load_after_corruption().unwrap().unwrap().root.unwrap(),
            b"summary",
            "{at}"
        );
    }
}

/// A clean stop leaves a marker with a summary. The next start must invalidate that marker, because it would
/// lack the votes that the replica casts afterwards.
#[test]
fn lost_end_is_damage_only_directly_after_a_clean_stop() {
    let remains = [false, true].map(|starts_again| {
        let mut disk = FaultyDisk::default();
        let mut storage = FileStorage::open_on(&mut disk, &identity(), Some(9)).unwrap();
        storage.checkpoint(b"root".into()).unwrap();
        storage.append(b"batch").and_then(|()| storage.sync()).unwrap();
        storage.close(b"summary").unwrap();
        if starts_again {
            FileStorage::open_on(&mut disk, &identity(), None).unwrap().load().unwrap();
        }

        let mut disk = disk.lose_power(1, || false);
        disk.damage("journal.1", FIRST_FRAME, 1);

        let mut storage = FileStorage::open_on(disk, &identity(), None).unwrap();
        (storage.load().is_ok(), storage.load_after_corruption().unwrap().unwrap().root.unwrap())
    });

    assert_eq!(remains, [(false, b"summary".to_vec()), (true, b"root".to_vec())]);
}

/// Any batch may contain votes, so the remains are usable only if an intact summary follows the corruption.
#[test]
fn damage_after_a_crash_leaves_the_first_later_summary() {
    let mut intact = FaultyDisk::default();
    let mut storage = FileStorage::open_on(&mut intact, &identity(), Some(9)).unwrap();
    storage.checkpoint(b"root".into()).unwrap();
    for frame in [b"1", b"s", b"2", b"t", b"3", b"4"] {
        if frame[0].is_ascii_digit() {
            storage.append(frame)
        } else {
            storage.append_summary(frame)
        }
        .unwrap();
        storage.sync().unwrap();
    }
    let payload = |frame: usize| FIRST_FRAME + frame * (FRAME_OVERHEAD + 1) + 20;

    let remains = [0, payload(0), payload(1), payload(2), payload(3), payload(4)].map(|at| {
        let mut disk = intact.clone();
        disk.damage("journal.1", at, 1);
        let saved =
            FileStorage::open_on(disk, &identity(), None).unwrap().load_after_corruption().unwrap();
        saved.map_or(Vec::new(), |saved| [saved.root.unwrap(), saved.batches.concat()].concat())
    });

    assert_eq!(remains, ["s234", "s234", "t34", "t34", "", ""].map(Vec::from));
}

#[test]
fn journal_outlasts_the_tables_of_another_directory() {
    let [mut own, mut other] = [8, 9].map(|number| {
        let mut disk = FaultyDisk::default();
        let mut storage = FileStorage::open_on(&mut disk, &identity(), Some(number)).unwrap();
        storage.checkpoint(b"root".into()).unwrap();
        storage.append(b"batch").unwrap();
        disk
    });
    own.write_at("tables", 0, &other.read("tables").unwrap().unwrap()).unwrap();

    let mut storage = FileStorage::open_on(own, &identity(), None).unwrap();

    assert!(storage.load().is_err());
    assert_eq!(storage.load_after_corruption().unwrap().unwrap().batches, [b"batch"]);
}

// ---- storage with a host ----

const MEMBERSHIP: Membership = Membership::new(3);

fn open_host(id: u16, storage: impl Storage + Send + 'static) -> Host {
    let mut host = hosts::open(hosts::config(id, MEMBERSHIP), storage, Duration::ZERO);
    let asks_its_peers = host.commit(Duration::ZERO).unwrap();
    assert_eq!(asks_its_peers.messages.len(), 2);
    host
}

#[test]
fn replies_wait_for_the_common_append() {
    let mut host = open_host(0, MemoryStorage::default());
    for number in 1..=5 {
        let bytes = hosts::update(MEMBERSHIP, hosts::request(number), MEMBERSHIP.zero(), 1);
        host.handle_input(
            Duration::ZERO,
            Input::Message { from: address(9).into(), bytes: &bytes },
        )
        .unwrap();
    }

    let output = host.commit(Duration::ZERO).unwrap();

    // One fragment of gossip has all five records.
    assert_eq!(output.messages.len(), 1 + 5);
    assert_eq!(host.into_storage::<MemoryStorage>().load().unwrap().batches.len(), 1);
}
