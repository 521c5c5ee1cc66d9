//! The contract of a storage engine, for the deployed one and for that of the simulator, and the deployed one
//! with damaged files.

use chinwag_node::storage::{Disk, Engine, FaultyDisk, StorageError, catch_read_failure};
use chinwag_proto::Rows;
use chinwag_runtime::files::DirectoryDisk;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

type Map = BTreeMap<Vec<u8>, Vec<u8>>;
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A row of this size is in a file of its own kind.
const LARGE: usize = 5_000;

/// Writes changes. With `fails`, the ingestion ends with an error after the last one.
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

/// The deployed engine compacts many times during these ingestions, while the old snapshots are in use.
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

/// Each file is removed, cut, and changed at bytes all over it.
#[test]
fn damage_names_its_file_or_changes_nothing() {
    let original = tempfile::tempdir().unwrap();
    let mut disk = DirectoryDisk::open(original.path(), true).unwrap();
    let mut engine = disk.engine(true).unwrap();
    let changes: Changes = rows(0..100, 50).into_iter().chain(rows(7..9, LARGE)).collect();
    ingest(&mut *engine, &mut disk, changes, false);
    let expected = content(&*engine.rows());
    drop(engine);
    drop(disk.engine(false).unwrap());
    let mut reported = 0;
    let tables = disk.path("tables");
    let intact: Vec<_> =
        files(&tables).into_iter().map(|path| (fs::read(&path).unwrap(), path)).collect();
    for (bytes, path) in &intact {
        let flip = |at: usize| Some([&bytes[..at], &[bytes[at] ^ 4], &bytes[at + 1..]].concat());
        let flipped = (0..bytes.len()).rev().step_by(bytes.len() / 60 + 1).map(flip);
        for damaged in flipped.chain([None, Some(bytes[..bytes.len() / 2].to_vec())]) {
            damaged.map_or_else(|| fs::remove_file(path), |bytes| fs::write(path, bytes)).unwrap();

            let read = disk.engine(false).and_then(|engine| {
                let rows = engine.rows();
                let has_all =
                    || expected.iter().all(|(key, row)| rows.get(key).as_ref() == Some(row));
                catch_read_failure(|| has_all() && content(&*rows) == expected)
            });

            match read.map_err(|error| error.to_string()) {
                Ok(is_unchanged) => assert!(is_unchanged, "{path:?}"),
                Err(reason) => {
                    assert!(
                        reason.contains(path.to_str().unwrap()) && reason.contains("--join"),
                        "{reason}"
                    );
                    reported += 1;
                }
            }
            for file in files(&tables) {
                fs::remove_file(file).unwrap();
            }
            for (bytes, path) in &intact {
                fs::write(path, bytes).unwrap();
            }
        }
    }
    assert!(reported > 150, "{reported}");
}

#[test]
fn copy_without_a_folder_is_refused() {
    for folder in ["tables/blobs", "tables/tables"] {
        let directory = tempfile::tempdir().unwrap();
        let mut disk = DirectoryDisk::open(directory.path(), true).unwrap();
        let mut engine = disk.engine(true).unwrap();
        assert!(ingest(&mut *engine, &mut disk, rows(0..4, LARGE), false));
        drop(engine);
        fs::remove_dir_all(directory.path().join(folder)).unwrap();

        let reason = disk.engine(false).unwrap_err().to_string();

        assert!(reason.contains(folder) && reason.contains("incomplete copy"), "{reason}");
    }
}
