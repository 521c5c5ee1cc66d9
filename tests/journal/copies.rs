//! Copies of a directory that is in use, and the second copy of its checkpoint.

use super::{HEADER, directory_with, open};
use chinwag::storage::{FileStorage, Saved, Storage, StorageError};
use std::fs;

/// Copies the files of a live directory one by one, in each order, with `between` after each.
fn copies(between: impl Fn(&mut FileStorage)) -> Vec<(tempfile::TempDir, Vec<Vec<u8>>)> {
    let names = ["identity", "image", "journal"];
    let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
    let copy = |order: [usize; 3]| {
        let (live, _) = directory_with(&[b"one"]);
        let (mut storage, _) = open(live.path()).unwrap();
        storage.checkpoint(b"image of one").unwrap();
        let copy = tempfile::tempdir().unwrap();
        for name in order.map(|i| names[i]) {
            fs::copy(live.path().join(name), copy.path().join(name)).unwrap();
            between(&mut storage);
        }
        let (_, Saved { snapshot, batches, .. }) =
            open(copy.path()).expect("a copy can be restored");
        (copy, snapshot.into_iter().chain(batches).collect())
    };
    orders.into_iter().map(copy).collect()
}

#[test]
fn live_directory_can_be_copied_in_any_order() {
    for (_, found) in copies(|storage| storage.checkpoint(b"a later image").unwrap()) {
        assert!([b"image of one".as_slice(), b"a later image"].contains(&&*found[0]), "{found:?}");
    }
    for (_, found) in copies(|storage| storage.append(b"two").unwrap()) {
        assert_eq!(found[0], b"image of one");
        assert!(found[1..].iter().all(|batch| batch == b"two") && found.len() <= 3, "{found:?}");
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn damaged_checkpoint_is_repaired_from_its_second_copy() {
    let (directory, _) = directory_with(&[b"one"]);
    let (mut storage, _) = open(directory.path()).unwrap();
    storage.checkpoint(b"image").unwrap();
    storage.append(b"two").unwrap();
    storage.sync().unwrap();
    drop(storage);
    let [journal, snapshot] = ["journal", "image"].map(|name| directory.path().join(name));
    let whole = fs::read(&journal).unwrap();
    let spare = fs::read(&snapshot).unwrap();

    for at in HEADER..spare.len() {
        let mut damaged = whole.clone();
        damaged[at] ^= 0x10;
        fs::write(&journal, &damaged).unwrap();
        let (_, saved) = open(directory.path()).unwrap();
        assert_eq!(saved.snapshot.as_deref(), Some(b"image".as_slice()), "byte {at}");
        assert_eq!(saved.batches, [b"two"], "byte {at}");
        assert_eq!(fs::read(&journal).unwrap(), whole, "byte {at} is not repaired");

        fs::write(&journal, &damaged).unwrap();
        for bad in [&damaged[..spare.len()], &spare[..at], &[]] {
            fs::write(&snapshot, bad).unwrap();
            assert!(matches!(open(directory.path()), Err(StorageError::Corrupt { .. })));
        }
        fs::write(&snapshot, &spare).unwrap();
    }
}

#[test]
fn damaged_second_copy_of_the_checkpoint_does_not_matter() {
    let (directory, _) = directory_with(&[b"one"]);
    let (mut storage, _) = open(directory.path()).unwrap();
    storage.checkpoint(b"image").unwrap();
    drop(storage);

    fs::write(directory.path().join("image"), b"damaged").unwrap();

    assert_eq!(open(directory.path()).unwrap().1.snapshot.as_deref(), Some(b"image".as_slice()));
}
