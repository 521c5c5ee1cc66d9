//! Tests that the real storage engine (an LSM tree) and the simulator's engine obey the same contract, and
//! how the real one handles corrupted files. An *ingestion* writes a sorted set of changed rows atomically.

use crate::journal::identity;
use chinwag_node::storage::{
    Disk, Engine, FaultyDisk, FileStorage, StorageError, catch_read_failure, no_progress,
    remains::SurvivingRows,
};
use chinwag_proto::storage::Rows;
use chinwag_runtime::disk::{DirectoryDisk, salvage_directory};
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{
    assert_matches,
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

type Map = BTreeMap<Vec<u8>, Vec<u8>>;
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A row of this many bytes is stored in a separate blob file.
const LARGE: usize = 5_000;

/// Ingests changes, and returns whether that succeeded. If `fails` is set, an error follows the last change.
fn ingest(engine: &mut dyn Engine, disk: &mut dyn Disk, changes: Changes, fails: bool) -> bool {
    engine.begin(Box::new(move |_, out| {
        for (key, row) in changes {
            out(key, row)?;
        }
        if fails { Err(StorageError::NoSpace { path: "test".into() }) } else { Ok(()) }
    }));
    engine.finish(disk, true).unwrap().is_ok()
}

fn content(rows: &dyn Rows) -> Map {
    rows.range(vec![0]..vec![255]).collect()
}

fn rows(keys: std::ops::Range<u8>, bytes: usize) -> Changes {
    keys.map(|key| (vec![1, key], Some(vec![key; bytes]))).collect()
}

fn files(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

fn size(directory: &Path) -> u64 {
    files(directory).iter().filter_map(|path| Some(path.metadata().ok()?.len())).sum()
}

/// Compares an engine with a `BTreeMap` during random ingestions. The real engine compacts many times
/// meanwhile, which must not affect the older snapshots that are still in use.
fn keeps_the_contract(mut disk: impl Disk) {
    let mut random = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut engine = disk.engine(true).unwrap();
    let mut expected = Map::new();
    let mut snapshots = Vec::new();

    for round in 1..=60u8 {
        let change = |_| {
            let row = [None, Some(0), Some(20), Some(LARGE)][random.random_range(0..4)];
            (vec![1, random.random_range(0..30)], row.map(|bytes| vec![round; bytes]))
        };
        let changes: Changes = (0..12).map(change).collect();
        let fails = round % 7 == 0;

        assert_eq!(ingest(&mut *engine, &mut disk, changes.clone(), fails), !fails);

        if !fails {
            for (key, row) in changes {
                match row {
                    Some(row) => expected.insert(key, row),
                    None => expected.remove(&key),
                };
            }
        }
        if round % 4 == 0 {
            snapshots.push((engine.rows(), expected.clone()));
        }

        for (rows, expected) in snapshots.iter().chain([&(engine.rows(), expected.clone())]) {
            let part = vec![1, 5]..vec![1, 20];
            let backwards =
                expected.range(part.clone()).rev().map(|(key, row)| (key.clone(), row.clone()));
            assert!(
                rows.keys(vec![0]..vec![255]).eq(expected.keys().cloned())
                    && content(&**rows) == *expected
                    && rows.range(part).rev().eq(backwards),
                "round {round}"
            );
            assert!((0..30).all(|key| rows.get(&[1, key]).as_ref() == expected.get(&vec![1, key])));
        }

        if round % 25 == 0 {
            snapshots.clear();
            drop(engine);
            engine = disk.engine(false).unwrap();
        }
    }
}

#[test]
fn deployed_engine_keeps_the_contract() {
    let directory = tempfile::tempdir().unwrap();
    keeps_the_contract(DirectoryDisk::open(directory.path(), true).unwrap());
}

#[test]
fn engine_of_the_simulator_keeps_the_contract() {
    keeps_the_contract(FaultyDisk::default());
}

#[test]
fn failed_ingestion_leaves_no_files() {
    let directory = tempfile::tempdir().unwrap();
    let mut disk = DirectoryDisk::open(directory.path(), true).unwrap();
    let mut engine = disk.engine(true).unwrap();
    ingest(&mut *engine, &mut disk, rows(0..10, LARGE), false);

    ingest(&mut *engine, &mut disk, rows(0..200, LARGE), true);

    assert!(size(directory.path()) < 20 * LARGE as u64);
    assert_eq!(content(&*engine.rows()).len(), 10);
}

#[test]
fn space_returns_after_all_rows_are_removed() {
    for bytes in [1_000, LARGE] {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = DirectoryDisk::open(directory.path(), true).unwrap();
        let mut engine = disk.engine(true).unwrap();
        ingest(&mut *engine, &mut disk, rows(0..200, bytes), false);
        let full = size(directory.path());

        ingest(
            &mut *engine,
            &mut disk,
            rows(0..200, 0).into_keys().map(|key| (key, None)).collect(),
            false,
        );

        // A replica holds the latest rows all the time.
        let _rows = engine.rows();
        let deadline = Instant::now() + Duration::from_secs(60);
        while size(directory.path()) > full / 10 {
            assert!(
                Instant::now() < deadline,
                "rows of {bytes} bytes: {:?}",
                files(directory.path())
            );
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}

/// Each file in turn gets bit flips at many offsets, is removed, and is truncated.
#[test]
fn small_damage_to_any_file_changes_nothing() {
    let original = tempfile::tempdir().unwrap();
    let mut disk = DirectoryDisk::open(original.path(), true).unwrap();
    let mut engine = disk.engine(true).unwrap();
    let changes: Changes = rows(0..100, 50).into_iter().chain(rows(7..9, LARGE)).collect();
    ingest(&mut *engine, &mut disk, changes, false);
    let expected = content(&*engine.rows());
    drop(engine);
    drop(disk.engine(false).unwrap());

    let tables = disk.path("tables");
    let intact: Vec<_> =
        files(&tables).into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect();

    for (bytes, path) in &intact {
        let flip = |at: usize| Some([&bytes[..at], &[bytes[at] ^ 4], &bytes[at + 1..]].concat());
        let flipped = (0..bytes.len()).rev().step_by(bytes.len() / 30 + 1).map(flip);
        for damaged in flipped.chain([None, Some(bytes[..bytes.len() / 2].to_vec())]) {
            damaged.map_or_else(|| fs::remove_file(path), |bytes| fs::write(path, bytes)).unwrap();

            let read = disk.engine(false).and_then(|engine| {
                let rows = engine.rows();
                let has_all =
                    || expected.iter().all(|(key, row)| rows.get(key).as_ref() == Some(row));
                catch_read_failure(|| has_all() && content(&*rows) == expected)
            });

            assert_matches!(read, Ok(true), "{path:?}: {read:?}");

            for file in files(&tables) {
                fs::remove_file(file).unwrap();
            }
            for (bytes, path) in &intact {
                fs::write(path, bytes).unwrap();
            }
        }
    }
}

#[test]
fn copy_without_a_folder_is_refused() {
    for folder in ["tables/blobs", "tables/tables"] {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = DirectoryDisk::open(directory.path(), true).unwrap();
        let mut engine = disk.engine(true).unwrap();
        assert!(ingest(
            &mut *engine,
            &mut disk,
            rows(0..100, 1_000).into_iter().chain(rows(0..20, LARGE)).collect(),
            false
        ));
        drop(engine);
        fs::remove_dir_all(directory.path().join(folder)).unwrap();

        let reason = disk.engine(false).unwrap().check().unwrap_err().to_string();

        assert!(reason.contains(folder) && reason.contains("incomplete copy"), "{reason}");
    }
}

/// Returns a directory with one ingestion.
fn directory_with(changes: Changes) -> (tempfile::TempDir, DirectoryDisk) {
    let directory = tempfile::tempdir().unwrap();
    let mut disk = DirectoryDisk::open(directory.path(), true).unwrap();
    assert!(ingest(&mut *disk.engine(true).unwrap(), &mut disk, changes, false));
    (directory, disk)
}

#[test]
fn file_of_another_tree_is_damage_but_a_stray_file_is_not() {
    let [(_own, mut disk), (_other, other)] =
        [0..100, 100..200].map(|keys| directory_with(rows(keys, 1_000)));
    let name = "tables/tables/0";

    let problems = ["tables/tables/0.bak", name].map(|to| {
        fs::copy(other.path(name), disk.path(to)).unwrap();
        disk.engine(false).unwrap().check().map_err(|error| error.to_string().contains(name))
    });

    assert_eq!(problems, [Ok(()), Err(true)]);
    assert!(disk.path("tables/stray/tables.0.bak").exists());
}

/// Replacing a file by a folder causes a read error that doesn't indicate corruption. It stands in for
/// transient errors such as running out of file descriptors.
#[test]
fn transient_read_error_stops_no_writes() {
    let (_directory, mut disk) = directory_with(rows(0..1, LARGE));
    let mut engine = disk.engine(false).unwrap();
    let blob = files(&disk.path("tables/blobs")).remove(0);
    fs::remove_file(&blob).and_then(|()| fs::create_dir(&blob)).unwrap();

    engine.begin(Box::new(|base, out| out(vec![1, 1], base.get(&[1, 0]))));
    let error = engine.finish(&mut disk, true).unwrap().unwrap_err();

    assert_matches!(&error, StorageError::Unreadable(failure) if failure.is_transient);
    assert!(engine.check().is_ok() && ingest(&mut *engine, &mut disk, rows(1..2, 1), false));
}

/// The *remains* are the rows that can be salvaged from a corrupted directory. A corrupted block may have
/// held a newer row or a tombstone, so the older rows in its key range count as lost too.
#[test]
fn remains_name_each_row_that_can_be_wrong() {
    let directory = tempfile::tempdir().unwrap();
    let open = || DirectoryDisk::open(directory.path(), true).unwrap();
    FileStorage::open_on(open(), &identity(), Some(9)).unwrap();
    let mut disk = open();
    let mut engine = disk.engine(false).unwrap();

    ingest(&mut *engine, &mut disk, rows(0..200, 3_000), false);
    let mut newer: Changes =
        rows(20..180, 2_000).into_iter().chain(rows(180..200, LARGE)).collect();
    newer.extend([(vec![1, 30], None), (vec![1, 90], None)]);
    ingest(&mut *engine, &mut disk, newer, false);
    let expected = content(&*engine.rows());
    drop(engine);

    let blob = files(&disk.path("tables/blobs")).remove(0).display().to_string();
    for (name, part) in [("tables/tables/1", 100_000..200_000), (&*blob, 0..60_000)] {
        let mut bytes = fs::read(disk.path(name)).unwrap();
        bytes[part].fill(0);
        fs::write(disk.path(name), bytes).unwrap();
    }
    drop(disk);

    let (remains, _guard) = salvage_directory(directory.path(), &no_progress()).unwrap();

    let SurvivingRows { rows, lost } = remains.tables;
    let is_lost = |key: &Vec<u8>| lost.iter().any(|range| range.contains(key));
    let [found, expected] = [content(&*rows), expected].map(|mut rows| {
        rows.retain(|key, _| !is_lost(key));
        rows
    });
    assert!(found == expected && lost.len() == 2 && found.len() > 125, "{lost:?}");
}

/// The tree that replaces the old one reuses its file names.
#[test]
fn old_rows_never_read_the_files_of_a_replacement() {
    let (_directory, mut disk) = directory_with(rows(0..2, LARGE));
    let mut engine = disk.engine(false).unwrap();
    let old = engine.rows();
    // This read caches the row's location, so the next read goes straight to the blob file of that name.
    assert!(old.get(&[1, 0]).is_some());

    engine.begin_replacement(Box::new(|_, out| out(vec![1, 0], Some(vec![9; LARGE]))));
    engine.finish(&mut disk, true).unwrap().unwrap();

    assert!(catch_read_failure(|| old.get(&[1, 0])).is_err() && engine.check().is_ok());
    assert_eq!(content(&*engine.rows()).len(), 1);
}

#[test]
fn small_checkpoints_do_not_rewrite_the_other_rows() {
    let (directory, mut disk) = directory_with(rows(0..255, 4_000));
    let mut engine = disk.engine(false).unwrap();
    let stats = engine.stats();

    for bytes in 0..20 {
        ingest(&mut *engine, &mut disk, rows(7..8, bytes), false);
        assert_eq!(engine.rows().get(&[1, 7]).unwrap().len(), bytes);
    }
    drop(engine);

    assert!(stats.written_bytes.load(std::sync::atomic::Ordering::Relaxed) < 200_000, "{stats:?}");
    assert!(files(&directory.path().join("tables/parity")).len() < 20);
}

/// A scan skips the ranges of tombstones that earlier scans have found. This must not change its result.
#[test]
fn scans_agree_after_many_removals() {
    let key = |number: u16| number.to_be_bytes().to_vec();
    let (_directory, mut disk) =
        directory_with((0..9_000).map(|number| (key(number), Some(Vec::new()))).collect());
    let mut engine = disk.engine(false).unwrap();
    let is_kept = |number: &u16| number.is_multiple_of(1_000) || *number > 2_000;
    ingest(
        &mut *engine,
        &mut disk,
        (0..2_000).filter(|n| !is_kept(n)).map(|n| (key(n), None)).collect(),
        false,
    );

    for (start, end) in [
        (1_200, 1_900),
        (1, 900),
        (500, 1_001),
        (0, 2_002),
        (0, 2_002),
        (1_000, 1_500),
        (999, 2_000),
    ] {
        let backward = || engine.rows().keys(key(start)..key(end)).rev().collect::<Vec<_>>();
        let expected: Vec<_> = (start..end).rev().filter(is_kept).map(key).collect();
        assert_eq!([backward(), backward()], [expected.clone(), expected], "{start}");
        assert!(
            engine.rows().keys(key(start)..key(end)).eq((start..end).filter(is_kept).map(key)),
            "{start}"
        );
    }

    ingest(&mut *engine, &mut disk, [(key(700), Some(Vec::new()))].into(), false);
    assert!(engine.rows().keys(key(1)..key(1_001)).eq([700, 1_000].map(key)));
}
