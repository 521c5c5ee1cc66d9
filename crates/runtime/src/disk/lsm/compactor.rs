//! The background thread that compacts a tree and deletes obsolete files. It also *scrubs* the tree: it
//! periodically reads all files to detect and repair corruption.
//!
//! "The library" is `lsm_tree`. An *ingestion* writes one checkpoint into the tree. A *view* is a set of
//! files that readers keep alive (`view.rs`), and a *blob* is a large row that is stored apart from its key.

use super::{
    Shared,
    files::{TreeFiles, is_damage},
    lock, system_error,
};
use chinwag_node::storage::{StorageError, background::catch_panic, disk::io_error};
use chinwag_proto::storage::ReadFailure;
use lsm_tree::{
    AbstractTree, SeqNo,
    compaction::{
        CompactionFilter, Factory, ItemAccessor, Leveled, PullDown, Verdict, filter::Context,
    },
};
use rustix::io::Errno;
use std::{
    io,
    sync::{
        Arc,
        atomic::Ordering::Relaxed,
        mpsc::{Receiver, RecvTimeoutError},
    },
    time::{Duration, Instant},
};
use tracing::{debug, warn};

/// The size of a file that a compaction writes, in bytes.
const FILE_BYTES: u64 = 16 << 20;

/// The number of files in level 0 that triggers a compaction.
const FILES_TO_COMPACT: u8 = 8;

/// While the next level is this many times as large as level 0, small files in level 0 are only merged with
/// each other.
const NEXT_LEVEL_RATIO: u64 = 16;

/// After this time without an ingestion, the tree counts as idle, and a failed compaction is retried.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// How often the thread checks whether an old view is still in use.
const OLD_VIEWS_INTERVAL: Duration = Duration::from_millis(500);

/// The longest delay before the first scrub. The delay is random, so that members do not scrub together.
const FIRST_SCRUB_WITHIN: Duration = Duration::from_secs(60);

/// The longest pause between two scrubs. Each pause is random too.
const SCRUB_INTERVAL_MAX: Duration = Duration::from_secs(24 * 3_600);

/// The rate limit of a scrub.
const SCRUB_BYTES_PER_SECOND: f64 = 4e6;

/// How far the thread lowers its scheduling priority.
#[cfg(target_os = "linux")]
const NICENESS: i32 = 5;

/// A compaction may drop overwritten rows below this sequence number. The maximum allows it to drop all of
/// them, because old views keep their own files.
const GC_WATERMARK: SeqNo = SeqNo::MAX;

/// The state of the compaction thread.
pub struct Compactor {
    shared: Arc<Shared>,
    /// The tree's size in bytes, if the last major compaction left it unchanged. No further major compaction
    /// is tried while the tree has this size.
    irreducible_bytes: Option<u64>,
    /// The bytes of stale blobs that a major compaction has kept, because their files are mostly live data.
    kept_stale_bytes: u64,
    /// The names of the files that the current scrub has yet to read.
    unscrubbed: Vec<String>,
    /// When to scrub the next file.
    scrub_at: Instant,
}

impl Compactor {
    pub fn new(shared: Arc<Shared>) -> Self {
        let scrub_at = Instant::now() + jittered(FIRST_SCRUB_WITHIN);
        Self {
            shared,
            irreducible_bytes: None,
            kept_stale_bytes: 0,
            unscrubbed: Vec::new(),
            scrub_at,
        }
    }

    /// Runs until the sender of `woken` is dropped or a fatal error occurs, which [`TreeFiles`] then reports.
    pub fn run(mut self, woken: &Receiver<()>) {
        // On other systems, `nice` would affect the whole process. A failure costs only latency.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(NICENESS);

        let result = catch_panic(|| self.keep_compacting(woken));
        self.shared.is_stuck.store(true, Relaxed);
        if let Err(StorageError::State(panic)) = result {
            let files = &self.shared.files;
            let cause = io::Error::other(panic.to_string());
            files.on_error(&io_error("compact it", &files.directory)(cause));
        }
    }

    fn keep_compacting(&mut self, woken: &Receiver<()>) -> Result<(), StorageError> {
        let mut ingested_at = Instant::now();
        let mut has_met_damage = false;
        loop {
            self.scrub(Instant::now());

            // Stop compacting after irreparable damage, because every attempt would fail until the tree is
            // replaced.
            let result = match self.shared.files.damage() {
                Some(damage) if has_met_damage => Err(damage.into()),
                _ => self.compact(ingested_at.elapsed() >= IDLE_AFTER),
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
            let until_scrub = self.scrub_at.saturating_duration_since(Instant::now());
            match woken.recv_timeout(pause.min(until_scrub)) {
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
            // If the read fails, for example for lack of file descriptors, the next scrub retries.
            if let Err(error) = files.scrub(file) {
                files.stats.errors.fetch_add(1, Relaxed);
                warn!("the scrub has failed: {error}");
            }
            let bytes = files.directory.join(&file.name).metadata().map_or(0, |file| file.len());
            self.scrub_at = now + Duration::from_secs_f64(bytes as f64 / SCRUB_BYTES_PER_SECOND);
        }

        if self.unscrubbed.is_empty() {
            self.scrub_at = now + jittered(SCRUB_INTERVAL_MAX);
        }
    }

    /// Runs one compaction. Returns whether there was any work.
    fn compact(&mut self, is_idle: bool) -> Result<bool, StorageError> {
        let shared = Arc::clone(&self.shared);
        let tree = &shared.tree;
        let version_before = tree.current_version().id();
        let is_major = self.irreducible_bytes != Some(tree.disk_space())
            && self.needs_major_compaction(is_idle);
        // A merge within level 0 must exclude ingestions, because the library would treat its output as newer
        // than an ingestion that finished during the merge.
        let is_within_level_0 = !is_major && self.has_many_small_files();

        let damages_before = shared.files.damages_found();
        shared.write(is_within_level_0, || {
            shared.files.begin_commit()?;
            let done = if is_major {
                self.compact_major()
            } else if is_within_level_0 {
                tree.compact(Arc::new(PullDown(0, 0)), GC_WATERMARK)
            } else if self.has_many_small_files() {
                // An ingestion has added a file meanwhile, and wakes this thread again.
                Ok(())
            } else {
                let levels = Leveled::default().with_l0_threshold(FILES_TO_COMPACT);
                tree.compact(Arc::new(levels.with_table_target_size(FILE_BYTES)), GC_WATERMARK)
            };
            let Err(error) = done.map_err(system_error) else { return Ok(()) };

            // `EIO` may come from a failed sync, which is fatal. It counts as corruption only if reading the
            // files reveals new damage.
            let is_eio = Errno::from_io_error(&error) == Some(Errno::IO);
            let known = if is_eio { damages_before } else { 0 };
            if is_damage(&error) {
                shared.repair_all()?;
                if shared.files.damages_found() > known {
                    self.irreducible_bytes = None;
                    return Err(ReadFailure::new(error.to_string()).into());
                }
            }
            Err(io_error("compact it", &shared.files.directory)(error))
        })?;
        if tree.current_version().id() == version_before {
            return Ok(false);
        }

        let latest = lock(&shared.latest);
        let view = shared.new_view(shared.last_view().empty_ranges.clone());
        *lock(&latest.0) = Arc::clone(&view);
        drop(latest);
        shared.files.protect(view.listed());
        Ok(true)
    }

    /// Runs a major compaction, which merges all levels.
    fn compact_major(&mut self) -> lsm_tree::Result<()> {
        let Shared { tree, hidden_blob_bytes, .. } = &*self.shared;
        let bytes = tree.disk_space();
        let stale_bytes = tree.stale_blob_bytes();
        let hidden_bytes = hidden_blob_bytes.load(Relaxed);

        debug!("starting a major compaction of {bytes} bytes");
        let done = tree.major_compact(FILE_BYTES, GC_WATERMARK);
        self.irreducible_bytes = (tree.disk_space() == bytes).then_some(bytes);
        done?;

        hidden_blob_bytes.fetch_sub(hidden_bytes, Relaxed);
        // One compaction finds the stale blobs, and only the next one frees them.
        self.kept_stale_bytes = if tree.stale_blob_bytes() < stale_bytes { 0 } else { stale_bytes };
        Ok(())
    }

    /// Returns whether a major compaction would free enough space. Leveled compactions alone may never merge
    /// a tombstone with the row that it deletes.
    fn needs_major_compaction(&self, is_idle: bool) -> bool {
        let Shared { tree, files, hidden_blob_bytes, is_short_of_space, .. } = &*self.shared;
        let view = self.shared.last_view();
        let stale_bytes = tree.stale_blob_bytes().saturating_sub(self.kept_stale_bytes);
        let reclaimable_bytes = stale_bytes + hidden_blob_bytes.load(Relaxed);
        let tombstones = tree.tombstone_count();

        let is_wanted = (is_idle && reclaimable_bytes > view.index_bytes)
            || (is_short_of_space.load(Relaxed) && tombstones + reclaimable_bytes > 0);
        let has_room = || {
            crate::disk::directory::free_bytes(&files.directory)
                .is_none_or(|free| free > view.index_bytes)
        };

        let has_many_tombstones = tombstones * 4 > tree.approximate_len() as u64;
        let is_mostly_stale = stale_bytes > (view.blob_bytes + view.index_bytes) / 2;
        has_many_tombstones || is_mostly_stale || (is_wanted && has_room())
    }

    /// Returns whether level 0 is due for compaction, but too small to justify rewriting the next level.
    /// Every checkpoint spans the whole key range, so it overlaps all of that level.
    fn has_many_small_files(&self) -> bool {
        let version = self.shared.tree.current_version();
        let mut later = version.iter_levels().skip(1).map(|level| level.size());
        let next_bytes = later.find(|bytes| *bytes > 0).unwrap_or(0);
        version.l0().table_count() >= FILES_TO_COMPACT.into()
            && version.l0().size() < (next_bytes / NEXT_LEVEL_RATIO).min(FILE_BYTES / 2)
    }
}

/// Releases the commit lock while a compaction merges files, so that checkpoints can commit. It poses as a
/// compaction filter, because the library has no other hook at the start and the end of a merge.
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
        if let Err(error) = self.0.begin_commit() {
            self.0.on_error(&error);
            // Unwind to abort the compaction, because this method cannot return an error.
            ReadFailure::new(error.to_string()).unwind();
        }
    }
}

/// Returns a random duration between 10 % and 100 % of `longest`.
fn jittered(longest: Duration) -> Duration {
    longest / 1_000 * (100 + getrandom::u32().unwrap_or(0) % 900)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::lsm::files::TreeFiles;
    use std::{assert_matches, fs};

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

        assert_matches!(result, Err(StorageError::Unreadable(_)));
        assert!(shared.files.damage().is_some() && shared.files.check_writable().is_ok());
    }
}
