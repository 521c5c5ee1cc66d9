//! The thread that compacts a tree, deletes its old files, and reads all others now and then: the *scrub*.

use super::{
    Shared,
    files::{BLOB_FOLDER, TreeFiles, is_damage, sync_folder},
    lock, system_error,
};
use chinwag_node::storage::{StorageError, background::catch_panic, disk::io_error};
use chinwag_proto::ReadFailure;
use lsm_tree::{
    AbstractTree, SeqNo,
    compaction::{
        CompactionFilter, Factory, ItemAccessor, Leveled, PullDown, Verdict, filter::Context,
    },
};
use std::{
    io,
    sync::{
        Arc,
        atomic::Ordering::Relaxed,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};

/// The size of a file that a compaction writes, in bytes.
const FILE_BYTES: u64 = 16 << 20;

/// The number of uncompacted files at which a compaction begins.
const FILES_TO_COMPACT: u8 = 8;

/// These files are only merged with each other while the next level is this many times as large.
const NEXT_LEVEL_RATIO: u64 = 16;

/// After this time without an ingestion, the tree counts as idle, and a failed compaction is repeated.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// How often the thread looks whether an old view is still in use.
const OLD_VIEWS_INTERVAL: Duration = Duration::from_millis(500);

/// The first scrub begins at a random time within this one, so that the members do not scrub together.
const FIRST_SCRUB_WITHIN: Duration = Duration::from_secs(60);

/// The longest pause between two scrubs. Each pause is random too.
const SCRUB_INTERVAL_MAX: Duration = Duration::from_secs(24 * 3_600);

const SCRUB_BYTES_PER_SECOND: f64 = 4e6;

/// Old views keep their own files, so a compaction need not keep old rows for them.
const KEEPS_FROM: SeqNo = SeqNo::MAX;

pub struct Compactor {
    shared: Arc<Shared>,
    /// The size after the last complete compaction that gained nothing or failed.
    smallest: Option<u64>,
    /// The size of the stale blobs that a complete compaction has left, because their files are mostly alive.
    kept_stale_bytes: u64,
    /// The names of the files that the running scrub has not read, and the time for the next one.
    unscrubbed: Vec<String>,
    scrub_at: Instant,
}

impl Compactor {
    pub fn new(shared: Arc<Shared>) -> Self {
        let scrub_at = Instant::now() + part_of(FIRST_SCRUB_WITHIN);
        Self { shared, smallest: None, kept_stale_bytes: 0, unscrubbed: Vec::new(), scrub_at }
    }

    /// Works until the sender is dropped, or until an error, which the files then report.
    pub fn run(mut self, woken: &Receiver<()>) {
        // Only on Linux, this changes the priority of a single thread. A failure costs only latency.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(5);
        let result = catch_panic(|| self.keep_compacting(woken));
        self.shared.is_stuck.store(true, Relaxed);
        if let Err(StorageError::State(panic)) = result {
            let files = &self.shared.files;
            files.on_error(&io_error("compact it", &files.directory)(io::Error::other(
                panic.to_string(),
            )));
        }
    }

    fn keep_compacting(&mut self, woken: &Receiver<()>) -> Result<(), StorageError> {
        let mut ingested_at = Instant::now();
        let mut has_met_damage = false;
        loop {
            self.scrub(Instant::now());
            // Each further compaction would meet the same damage, until a copy replaces the tree.
            let result = match self.shared.files.damage().filter(|_| has_met_damage) {
                Some(damage) => Err(damage.into()),
                None => self.compact(ingested_at.elapsed() >= IDLE_AFTER),
            };
            self.shared.is_stuck.store(result.is_err(), Relaxed);
            let has_old_views = self.shared.drop_unused_views();
            match result {
                Ok(true) if !self.shared.must_stop.load(Relaxed) => continue,
                Ok(_) | Err(StorageError::NoSpace { .. }) => {}
                Err(StorageError::Unreadable(_)) => {
                    has_met_damage = self.shared.files.damage().is_some()
                }
                Err(error) => return Err(error),
            }
            let pause = if has_old_views { OLD_VIEWS_INTERVAL } else { IDLE_AFTER };
            match woken
                .recv_timeout(pause.min(self.scrub_at.saturating_duration_since(Instant::now())))
            {
                Ok(()) => ingested_at = Instant::now(),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// Reads the next file of the scrub, if it is due.
    fn scrub(&mut self, now: Instant) {
        if now < self.scrub_at {
            return;
        }
        let files = &self.shared.files;
        let view = self.shared.last_view();
        if self.unscrubbed.is_empty() {
            self.unscrubbed = view.listed().map(|file| file.name.clone()).collect();
        }
        let next = self.unscrubbed.pop();
        if let Some(file) = view.listed().find(|file| Some(&file.name) == next.as_ref()) {
            // The next scrub tries again after a read that has failed, for example for lack of descriptors.
            if let Err(error) = files.scrub(file) {
                files.stats.errors.fetch_add(1, Relaxed);
                tracing::warn!("the scrub has failed: {error}");
            }
            let bytes = files.directory.join(&file.name).metadata().map_or(0, |file| file.len());
            self.scrub_at = now + Duration::from_secs_f64(bytes as f64 / SCRUB_BYTES_PER_SECOND);
        }
        if self.unscrubbed.is_empty() {
            self.scrub_at = now + part_of(SCRUB_INTERVAL_MAX);
        }
    }

    /// Runs one compaction. Returns whether there was any work.
    fn compact(&mut self, is_idle: bool) -> Result<bool, StorageError> {
        let shared = Arc::clone(&self.shared);
        let tree = &shared.tree;
        let before = tree.current_version().id();
        let is_complete =
            self.smallest != Some(tree.disk_space()) && self.is_worth_a_rewrite(is_idle);
        // The library would take the result of a merge inside the first level for newer than an ingestion
        // that has ended meanwhile.
        let is_alone = !is_complete && self.has_many_small_files();
        let damages_before = shared.files.damages_found();
        shared.write(is_alone, || {
            shared.files.begin_commit()?;
            let done = if is_complete {
                self.rewrite()
            } else if is_alone {
                tree.compact(Arc::new(PullDown(0, 0)), KEEPS_FROM)
            } else if self.has_many_small_files() {
                // An ingestion has added a file meanwhile, and wakes this thread again.
                Ok(())
            } else {
                let levels = Leveled::default().with_l0_threshold(FILES_TO_COMPACT);
                tree.compact(Arc::new(levels.with_table_target_size(FILE_BYTES)), KEEPS_FROM)
            };
            let Err(error) = done.map_err(system_error) else { return Ok(()) };
            // An error of the disk can be that of a sync, unless it repeats in a read.
            let known = if rustix::io::Errno::from_io_error(&error) == Some(rustix::io::Errno::IO) {
                damages_before
            } else {
                0
            };
            if is_damage(&error)
                && shared.repair_all().map(|()| shared.files.damages_found() > known)?
            {
                self.smallest = None;
                return Err(ReadFailure::new(error.to_string()).into());
            }
            Err(io_error("compact it", &shared.files.directory)(error))
        })?;
        if tree.current_version().id() == before {
            return Ok(false);
        }
        let latest = lock(&shared.latest);
        let view = shared.new_view(shared.last_view().empty_ranges.clone());
        *lock(&latest.0) = Arc::clone(&view);
        drop(latest);
        shared.files.protect(view.listed());
        Ok(true)
    }

    /// Compacts everything.
    fn rewrite(&mut self) -> lsm_tree::Result<()> {
        let Shared { tree, hidden_blob_bytes, .. } = &*self.shared;
        let bytes = tree.disk_space();
        let stale_bytes = tree.stale_blob_bytes();
        let hidden_bytes = hidden_blob_bytes.load(Relaxed);
        let done = tree.major_compact(FILE_BYTES, KEEPS_FROM);
        self.smallest = (tree.disk_space() == bytes).then_some(bytes);
        done?;
        hidden_blob_bytes.fetch_sub(hidden_bytes, Relaxed);
        // One compaction finds the stale blobs, and only the next one frees them.
        self.kept_stale_bytes = if tree.stale_blob_bytes() < stale_bytes { 0 } else { stale_bytes };
        Ok(())
    }

    /// Returns whether enough space would return to compact everything. Other compactions may never bring a
    /// removal together with its row.
    fn is_worth_a_rewrite(&self, is_idle: bool) -> bool {
        let Shared { tree, files, hidden_blob_bytes, is_short_of_space, .. } = &*self.shared;
        let view = self.shared.last_view();
        let stale_bytes = tree.stale_blob_bytes().saturating_sub(self.kept_stale_bytes);
        let gain = stale_bytes + hidden_blob_bytes.load(Relaxed);
        let removals = tree.tombstone_count();
        let is_wanted = is_idle && gain > view.index_bytes
            || is_short_of_space.load(Relaxed) && removals + gain > 0;
        let has_room = || {
            crate::files::directory::free_bytes(&files.directory)
                .is_none_or(|free| free > view.index_bytes)
        };
        removals * 4 > tree.approximate_len() as u64
            || stale_bytes > (view.blob_bytes + view.index_bytes) / 2
            || is_wanted && has_room()
    }

    /// Returns whether a compaction is due for files that are not worth a rewrite of the next level. Each
    /// checkpoint has the first and the last key, so it overlaps all of that level.
    fn has_many_small_files(&self) -> bool {
        let version = self.shared.tree.current_version();
        let mut later = version.iter_levels().skip(1).map(|level| level.size());
        let next_bytes = later.find(|bytes| *bytes > 0).unwrap_or(0);
        version.l0().table_count() >= FILES_TO_COMPACT.into()
            && version.l0().size() < (next_bytes / NEXT_LEVEL_RATIO).min(FILE_BYTES / 2)
    }
}

/// Lets checkpoints commit while a compaction merges its files. It filters nothing, but the library calls no
/// other code at the beginning and the end of a merge.
pub struct MergeHooks(pub Arc<TreeFiles>);

impl Factory for MergeHooks {
    fn name(&self) -> &str {
        "hooks"
    }

    fn make_filter(&self, _: &Context) -> Box<dyn CompactionFilter> {
        self.0.end_commit();
        Box::new(Self(Arc::clone(&self.0)))
    }
}

impl CompactionFilter for MergeHooks {
    fn filter_item(&mut self, _: ItemAccessor<'_>, _: &Context) -> lsm_tree::Result<Verdict> {
        Ok(Verdict::Keep)
    }

    fn finish(self: Box<Self>) {
        // The library syncs the blob files that it has moved, but not their names.
        let synced = sync_folder(&self.0.directory.join(BLOB_FOLDER));
        if let Err(error) = synced.and_then(|()| self.0.begin_commit()) {
            self.0.on_error(&error);
            // This method cannot return an error.
            ReadFailure::new(error.to_string()).unwind();
        }
    }
}

/// Returns a random time between a tenth of this one and all of it.
fn part_of(longest: Duration) -> Duration {
    longest / 1_000 * (100 + getrandom::u32().unwrap_or(0) % 900)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::lsm::files::TreeFiles;
    use std::fs;

    #[test]
    fn scrub_repairs_files_and_parity_and_reports_the_rest() {
        let directory = tempfile::tempdir().unwrap();
        let shared = Shared::create(TreeFiles::new(directory.path(), Arc::default())).unwrap();
        shared.ingest(Box::new(|_, out| out(vec![1], Some(vec![7; 100_000])))).unwrap();
        let mut compactor = Compactor::new(Arc::clone(&shared));

        let results =
            [("parity/blobs.0", 9), ("blobs/0", 9), ("blobs/0", 90_000)].map(|(name, lost)| {
                let path = directory.path().join(name);
                let intact = fs::read(&path).unwrap();
                fs::write(&path, &intact[..intact.len() - lost]).unwrap();
                for _ in shared.last_view().listed() {
                    compactor.scrub(compactor.scrub_at);
                }
                (fs::read(&path).unwrap() == intact, shared.files.damage().is_some())
            });

        assert_eq!(results, [(true, false), (true, false), (false, true)]);
    }

    /// No memory is mapped at the first addresses of a process, so a read of them fails with `EIO`.
    #[test]
    #[cfg(target_os = "linux")]
    fn unreadable_sector_in_a_compaction_stops_no_writes() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| directory.path().join(name);
        let shared = Shared::create(TreeFiles::new(directory.path(), Arc::default())).unwrap();
        shared.ingest(Box::new(|_, out| out(vec![1], None))).unwrap();
        fs::remove_file(path("parity/tables.0")).unwrap();
        fs::remove_file(path("tables/0")).unwrap();
        std::os::unix::fs::symlink("/proc/self/mem", path("tables/0")).unwrap();

        let result = Compactor::new(Arc::clone(&shared)).compact(false);

        assert!(matches!(result, Err(StorageError::Unreadable(_))), "{result:?}");
        assert!(shared.files.damage().is_some() && shared.files.check_writable().is_ok());
    }
}
