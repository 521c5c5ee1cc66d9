//! Tests copies of a data directory that were taken while the replica was running, so that their files date
//! from different moments. Such a copy must either load a consistent state or be refused.

use super::identity;
use chinwag_node::storage::{Disk, FaultyDisk, FileStorage, Storage, StorageError, journal_number};
use std::assert_matches;

/// Returns the disk after each step of two checkpoints, with the number of batches that it has.
fn moments() -> Vec<(FaultyDisk, usize)> {
    let mut storage =
        FileStorage::open_on(FaultyDisk::default(), &identity(), Some(9)).unwrap().with_extent(96);
    storage.load().unwrap();

    let mut moments = Vec::new();
    let mut batches = 0;
    for step in 0..11 {
        match step % 4 {
            1 => storage.begin_checkpoint(vec![1; batches].into()).unwrap(),
            3 => drop(storage.finish_checkpoint(true).unwrap()),
            _ => {
                storage.append(&[1]).and_then(|()| storage.sync()).unwrap();
                batches += 1;
            }
        }
        moments.push((storage.disk().clone(), batches));
    }
    moments
}

/// Splits the files into three sets (even journal files, odd journal files, and all others), and tries every
/// combination of moments at which the sets could have been copied.
#[test]
fn mixed_copy_is_refused_or_has_all_that_its_oldest_file_had() {
    let moments = moments();
    let mut outcomes = [0, 0];

    for choice in 0..moments.len().pow(3) {
        let chosen =
            [0, 1, 2].map(|digit| &moments[choice / moments.len().pow(digit) % moments.len()]);
        let mut copy = FaultyDisk::default();
        for (group, (disk, _)) in chosen.iter().enumerate() {
            let group_of =
                |name: &String| journal_number(name).map_or(0, |number| 1 + number as usize % 2);
            for name in disk.names().unwrap().iter().filter(|name| group_of(name) == group) {
                let bytes = disk.clone().read(name).unwrap().unwrap();
                copy.create(name).and_then(|()| copy.write_at(name, 0, &bytes)).unwrap();
            }
        }

        let loaded = FileStorage::open_on(copy, &identity(), None).unwrap().load();

        outcomes[usize::from(loaded.is_ok())] += 1;
        match loaded {
            Ok(saved) => {
                let count = saved.root.unwrap_or_default().len() + saved.batches.len();
                assert!(
                    chosen.iter().any(|(_, batches)| *batches == count),
                    "copy {choice}: {count}"
                );
            }
            Err(error) => {
                assert_matches!(error, StorageError::Corrupt { .. }, "copy {choice}: {error}")
            }
        }
    }

    assert!(outcomes.iter().all(|count| *count > 100), "{outcomes:?}");
}

#[test]
fn copy_without_one_of_its_files_is_refused() {
    for (moment, (disk, _)) in moments().into_iter().enumerate() {
        for name in disk.names().unwrap() {
            let mut copy = disk.clone();
            copy.remove(&name).unwrap();

            let loaded = FileStorage::open_on(copy, &identity(), None)
                .and_then(|mut storage| storage.load());

            // These files are redundant: the tables also contain the summary, and the identity is stored
            // twice.
            let is_redundant = name == "summary" || name.starts_with("identity");
            assert_eq!(loaded.is_ok(), is_redundant, "without {name} at moment {moment}");
        }
    }
}
