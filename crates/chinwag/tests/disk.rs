//! Tests the crash safety of `FileStorage` on a simulated disk. The power fails at every step of a script,
//! and any subset of the unsynced data may survive. Further tests cover failed syncs and full disks.

use crate::journal::identity;
use chinwag_node::storage::{Disk, FaultyDisk, FileStorage, SavedState, Storage, StorageError};
use proptest::prelude::*;
use rand::{RngExt, SeedableRng, rngs::Xoshiro256PlusPlus};
use std::assert_matches;

/// An operation of the storage.
#[derive(Clone, Copy, Debug)]
enum Call {
    Append,
    Sync,
    /// Begins a checkpoint, after waiting for the previous one to finish.
    Begin,
    /// Ends the running checkpoint, if there is one.
    Finish,
}

use Call::*;

/// Covers batches that are synced singly and together, checkpoints after synced and unsynced batches, and a
/// batch that is appended during a checkpoint.
const SCRIPT: [Call; 16] = [
    Append, Sync, Append, Append, Append, Sync, Begin, Append, Sync, Finish, Append, Append, Begin,
    Finish, Append, Sync,
];

/// The number of bytes by which the journal grows at a time. It is small, so that the script needs several.
const EXTENT: usize = 96;

/// The number of bytes that a power loss keeps or loses as a unit. A journal frame spans several units.
const PIECE: usize = 8;

/// A power loss makes one choice for each unsynced piece: to keep it or to lose it. Up to this many choices,
/// the test tries all combinations. Beyond that, it takes a random sample.
const CHOICES_MAX: u32 = 13;

/// Returns the batch with this number. The lengths vary, and batch 1 is exactly as long as the checksummed
/// part of a frame header. That is a corner case, because in a journal's first frame the checksums of the
/// header and of the batch have the same seed.
fn batch(number: usize) -> Vec<u8> {
    let length = [5, 16, 8, 11][number % 4];
    (0..length).map(|i| (number * 16 + i) as u8 | 1).collect()
}

fn snapshot(batches: usize) -> Vec<u8> {
    (1..=batches).flat_map(batch).collect()
}

/// How far a run got before its first error.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    initialised: bool,
    /// The number of batches that the run tried to append.
    tried: usize,
    /// The number of batches that the storage confirmed as durable.
    synced: usize,
}

fn failing(mut disk: FaultyDisk, at: u64) -> FaultyDisk {
    disk.fails_at = Some(at);
    disk
}

/// Runs calls on a new directory until the end or the first error.
fn run(disk: &mut FaultyDisk, calls: &[Call]) -> Progress {
    let mut progress = Progress::default();
    let _ = try_run(disk, calls, &mut progress);
    progress
}

fn try_run(
    disk: &mut FaultyDisk,
    calls: &[Call],
    progress: &mut Progress,
) -> Result<(), StorageError> {
    let mut storage = FileStorage::open_on(disk, &identity(), Some(9))?.with_extent(EXTENT);
    progress.initialised = true;
    storage.load()?;

    for call in calls {
        match call {
            Append => {
                progress.tried += 1;
                storage.append(&batch(progress.tried))?;
            }
            Sync => storage.sync()?,
            Begin => {
                storage.finish_checkpoint(true)?;
                storage.begin_checkpoint(snapshot(progress.tried).into())?;
            }
            Finish => drop(storage.finish_checkpoint(true)?),
        }

        if matches!(call, Sync | Begin) {
            progress.synced = progress.tried;
        }
    }
    Ok(())
}

fn reopen(disk: &mut FaultyDisk) -> Result<SavedState, StorageError> {
    FileStorage::open_on(disk, &identity(), None)?.with_extent(EXTENT).load()
}

/// Returns the number of recovered batches. Panics if they are not the first ones, in order.
fn recovered(saved: &SavedState) -> usize {
    let is_snapshot = |n: &usize| saved.root.as_ref().is_none_or(|found| *found == snapshot(*n));
    let covered = (0..=SCRIPT.len()).find(is_snapshot).expect("the run wrote this checkpoint");
    for (i, found) in saved.batches.iter().enumerate() {
        assert_eq!(*found, batch(covered + i + 1), "after a checkpoint of {covered} batches");
    }
    covered + saved.batches.len()
}

/// Asserts that recovery finds every synced batch and invents none, and that the storage works afterwards.
fn assert_recovers(disk: &mut FaultyDisk, progress: Progress, context: &str) {
    match reopen(disk) {
        Ok(saved) => {
            let count = recovered(&saved);
            let allowed = progress.synced..=progress.tried;
            assert!(allowed.contains(&count), "{context}: {count} recovered, {progress:?}");
            assert_usable(disk, count, context);
        }
        Err(StorageError::Uninitialised { .. }) if !progress.initialised => {}
        Err(error) => panic!("{context}, {progress:?}: {error}"),
    }
}

/// Checks that recovered data is durable, and that the next batch follows it.
fn assert_usable(disk: &mut FaultyDisk, count: usize, context: &str) {
    let mut disk = disk.lose_power(PIECE, || false);
    let mut storage =
        FileStorage::open_on(&mut disk, &identity(), None).unwrap().with_extent(EXTENT);
    assert_eq!(recovered(&storage.load().unwrap()), count, "{context}: not durable once read");

    storage.append(&batch(count + 1)).unwrap();
    storage.sync().unwrap();
    let mut left = storage.disk().lose_power(PIECE, || false);
    assert_eq!(recovered(&reopen(&mut left).unwrap()), count + 1, "{context}: cannot continue");

    storage.checkpoint(snapshot(count + 1).into()).unwrap();
    let mut left = disk.lose_power(PIECE, || false);
    assert_eq!(recovered(&reopen(&mut left).unwrap()), count + 1, "{context}: makes no checkpoint");
}

/// Returns all disks that power loss may leave or, if there are too many, a sample of them. The flag tells
/// whether the list is complete.
fn disks_after_power_loss(disk: &FaultyDisk) -> (Vec<FaultyDisk>, bool) {
    let choices = disk.choices(PIECE);
    let all = choices <= CHOICES_MAX;
    let left = (0..1u64 << choices.min(CHOICES_MAX)).map(|mask| {
        let mut at = 0;
        let mut rng = Xoshiro256PlusPlus::seed_from_u64(mask);
        disk.lose_power(PIECE, || {
            at += 1;
            if all { mask >> (at - 1) & 1 == 1 } else { rng.random() }
        })
    });
    (left.collect(), all)
}

/// The final assertion pins the coverage: the number of disk operations in the script, of checked disks, and
/// of operations after which only a sample of the possible disks was checked.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow: needs --release")]
fn power_loss_keeps_synced_data_and_invents_nothing() {
    let mut whole = FaultyDisk::default();
    assert_eq!(run(&mut whole, &SCRIPT).synced, 8);

    let mut checked = 0;
    let mut sampled = 0;
    for fails_at in 1..=whole.steps() {
        let mut disk = failing(FaultyDisk::default(), fails_at);
        let progress = run(&mut disk, &SCRIPT);
        let (left, all) = disks_after_power_loss(&disk);
        sampled += u32::from(!all);
        for mut disk in left {
            assert_recovers(&mut disk, progress, &format!("step {fails_at}"));
            checked += 1;
        }
    }

    assert_eq!((whole.steps(), checked, sampled), (83, 65_550, 7));
}

#[test]
fn power_loss_while_recovering_from_power_loss_changes_nothing() {
    let mut whole = FaultyDisk::default();
    run(&mut whole, &SCRIPT);

    let mut rng = Xoshiro256PlusPlus::seed_from_u64(1);
    let mut checked = 0;
    for first in 1..=whole.steps() {
        let mut disk = failing(FaultyDisk::default(), first);
        let progress = run(&mut disk, &SCRIPT);
        let left = disk.lose_power(PIECE, || rng.random());

        let mut sound = left.clone();
        let _ = reopen(&mut sound);
        for second in 1..=sound.steps() {
            let mut disk = failing(left.clone(), second);
            assert!(reopen(&mut disk).is_err(), "the disk works without power");
            for _ in 0..8 {
                let mut left = disk.lose_power(PIECE, || rng.random());
                assert_recovers(&mut left, progress, &format!("steps {first}, {second}"));
                checked += 1;
            }
        }
    }

    assert_eq!(checked, 3528);
}

fn call() -> impl Strategy<Value = Call> {
    prop_oneof![2 => Just(Append), 1 => Just(Sync), 1 => Just(Begin), 1 => Just(Finish)]
}

proptest! {
    /// Power loss at any byte, with random scripts.
    #[test]
    fn power_loss_at_any_byte_of_any_script(
        calls in proptest::collection::vec(call(), 0..12),
        fails_at in 1..70u64,
        seed in any::<u64>(),
    ) {
        let mut disk = failing(FaultyDisk::default(), fails_at);
        let progress = run(&mut disk, &calls);

        let mut rng = Xoshiro256PlusPlus::seed_from_u64(seed);
        let mut left = disk.lose_power(1, || rng.random());
        assert_recovers(&mut left, progress, "any script");
    }
}

/// After a failed sync, the kernel gives up on the unwritten data, so a retry would falsely report success.
#[test]
fn a_sync_that_failed_is_not_tried_again() {
    let mut disk = FaultyDisk::default();
    let mut storage = FileStorage::open_on(&mut disk, &identity(), Some(9)).unwrap();
    storage.load().unwrap();
    storage.append(&batch(1)).unwrap();
    storage.sync().unwrap();
    storage.append(&batch(2)).unwrap();

    storage.disk().sync_fails = true;
    assert_matches!(storage.sync(), Err(StorageError::Io { .. }));
    assert_matches!(storage.sync(), Err(StorageError::FailedBefore { .. }));
    assert_matches!(storage.append(&batch(3)), Err(StorageError::FailedBefore { .. }));
    assert_matches!(storage.checkpoint(snapshot(2).into()), Err(StorageError::FailedBefore { .. }));

    // A restarted process still reads the batch from the page cache. Once it has, the batch must be durable.
    assert_eq!(recovered(&reopen(&mut disk).unwrap()), 2);
    let mut disk = disk.lose_power(PIECE, || false);
    assert_eq!(recovered(&reopen(&mut disk).unwrap()), 2);
}

#[test]
fn full_disk_is_detected_before_a_batch_is_written() {
    let mut disk = FaultyDisk::default();
    let storage = FileStorage::open_on(&mut disk, &identity(), Some(9)).unwrap();
    let mut storage = storage.with_extent(EXTENT);
    storage.load().unwrap();
    storage.disk().space = Some(1_000);

    let mut count = 0;
    while storage.reserve(20).is_ok() {
        count += 1;
        storage.append(&batch(count)).unwrap();
        storage.sync().unwrap();
    }

    assert_matches!(storage.reserve(20), Err(StorageError::NoSpace { .. }));
    assert_matches!(storage.checkpoint(snapshot(count).into()), Err(StorageError::NoSpace { .. }));
    let names = storage.disk().names().unwrap();
    assert!(
        !names.iter().any(|name| name.ends_with(".new")),
        "they would fill the disk: {names:?}"
    );

    storage.disk().space = Some(2_000);
    count += 1;
    storage.append(&batch(count)).unwrap();
    storage.checkpoint(snapshot(count).into()).unwrap();

    let mut disk = disk.lose_power(PIECE, || false);
    let saved = reopen(&mut disk).unwrap();
    assert_eq!((saved.root, saved.batches.len()), (Some(snapshot(count)), 0));
}

#[test]
fn files_of_two_times_or_directories_are_not_mixed() {
    let run = |first, calls: &[Call]| {
        let mut disk = FaultyDisk::default();
        let mut storage = FileStorage::open_on(&mut disk, &identity(), Some(first)).unwrap();
        storage.load().unwrap();
        for (i, call) in calls.iter().enumerate() {
            match call {
                Append => storage.append(&batch(i)).unwrap(),
                Sync => storage.sync().unwrap(),
                Begin => storage.begin_checkpoint(b"image".into()).unwrap(),
                Finish => drop(storage.finish_checkpoint(true).unwrap()),
            }
        }
        disk
    };

    let take = |disk: &mut FaultyDisk, name: &str, from: &mut FaultyDisk| {
        let bytes = from.read(name).unwrap().unwrap();
        disk.create(name).unwrap();
        disk.write_at(name, 0, &bytes).unwrap();
        reopen(disk)
    };
    let calls = [Append, Sync, Begin, Append, Sync, Finish];

    for name in ["journal.2", "tables"] {
        let refused = take(&mut run(1, &calls), name, &mut run(2, &calls));
        assert_matches!(
            refused,
            Err(StorageError::Corrupt { offset: 0, .. }),
            "{name}: {refused:?}"
        );
    }

    let refused = take(
        &mut run(1, &[Append, Begin, Append, Finish, Begin, Finish]),
        "tables",
        &mut run(1, &calls),
    );
    assert_matches!(
        refused,
        Err(StorageError::Corrupt { .. }),
        "an earlier checkpoint: {refused:?}"
    );
}
