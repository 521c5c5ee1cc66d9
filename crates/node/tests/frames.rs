//! Tests the size limit of a journal frame. This is not among the journal's unit tests, because they use a
//! counting allocator that would really write all 4 GiB.

use chinwag_harness::hosts;
use chinwag_node::storage::{FRAME_BYTES_MAX, FaultyDisk, FileStorage, Storage, StorageError};
use std::assert_matches;

/// The huge buffer costs no memory, because the operating system maps zeroed pages lazily.
#[test]
fn frame_of_four_gibibytes_is_refused_without_loss() {
    let identity = hosts::identity(1);
    let mut disk = FaultyDisk::default();
    let mut storage = FileStorage::open_on(&mut disk, &identity, Some(9)).unwrap();
    storage.load().unwrap();
    storage.append(b"before").unwrap();
    let huge = vec![0; FRAME_BYTES_MAX + 1];

    assert_matches!(storage.append(&huge), Err(StorageError::TooLarge { .. }));

    storage.append(b"after").unwrap();
    let saved = FileStorage::open_on(&mut disk, &identity, None).unwrap().load().unwrap();
    assert_eq!(saved.batches, [&b"before"[..], b"after"]);
}
