//! The deployed [`Engine`]: the log-structured merge tree of fjall. No other module depends on fjall.
//!
//! This module uses the tree without fjall's journal and threads, and works around the library's shortcomings
//! that `docs/architecture.md` describes. In these files, "the library" is the crate `lsm_tree`. An
//! *ingestion* writes the rows of one checkpoint as a new sorted run. The *list of files* is the tree's
//! manifest.
//!
//! A *view* (`view.rs`) is a fixed set of files from which rows are read. A *snapshot* here is a read
//! snapshot of the rows after one ingestion, not the state that a replica sends to a peer. `compactor.rs`
//! merges files, `files.rs` verifies and repairs them, and `salvage.rs` reads what is left of an irreparable
//! tree.

mod compactor;
mod files;
mod salvage;
mod view;

use crate::disk::directory::create_private_directory;
use chinwag_node::storage::{
    Background, Disk, Engine, EngineStats, Ingestion, Progress, StorageError,
    background::{Task, catch_panic},
    disk::io_error,
    engine::{LostRows, MemoryRows},
    remains::SurvivingRows,
};
use chinwag_proto::storage::{EmptyRanges, EncodedRows, ReadFailure, Rows};
use compactor::{Compactor, MergeHooks};
use files::{BLOB_FOLDER, CURRENT, INDEX_FOLDER, List, TreeFiles, sync_folder};
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, KvSeparationOptions, SeqNo, SequenceNumberCounter,
    config::PinningPolicy,
};
use std::{
    collections::BTreeSet,
    fs, io, mem,
    ops::Range,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc::{self, Sender},
    },
    thread,
    time::Duration,
};
use tracing::debug;
use view::{Snapshot, View};

/// The capacity of the block cache, in bytes.
const CACHE_BYTES: u64 = 32 << 20;

/// A row of at least this many bytes goes into a *blob file*, so that compactions need not copy it.
const BLOB_BYTES_MIN: u32 = 4 << 10;

/// With this many runs in level 0, an ingestion stalls until a compaction has merged them.
const RUNS_TO_WAIT: usize = 64;

/// With this many runs in level 0, an ingestion fails, because the list of files holds only 255 per level.
const RUNS_MAX: usize = 200;

/// How often a stalled ingestion checks whether it can continue.
const STALL_POLL: Duration = Duration::from_millis(10);

/// An ingestion that writes this many consecutive tombstones scans them once afterwards. If that is slow, the
/// range is recorded as empty, and queries skip it.
const TOMBSTONES_TO_PRESCAN: usize = 256;

/// The extensions of the directories of a new tree and of the damaged one, while one replaces the other.
const NEXT: &str = "new";
const REPLACED: &str = "replaced";

/// A tree in a directory, with one thread for compactions and one for the running ingestion.
pub(super) struct LsmEngine {
    directory: PathBuf,
    stats: Arc<EngineStats>,
    /// Declared before `tree` so that it is dropped first, and keeps no old view alive when the tree closes.
    rows: Arc<dyn Rows>,
    /// An error if the tree is too damaged to be opened.
    tree: Result<OpenTree, ReadFailure>,
    /// The ingestion in progress. It yields the new snapshot, or `None` if it wrote a replacement tree into
    /// [`NEXT`].
    running: Option<Task<Option<Arc<Snapshot>>>>,
}

struct OpenTree {
    shared: Arc<Shared>,
    /// Wakes the thread for compactions, which ends when this sender is dropped.
    wake: Option<Sender<()>>,
    compactions: Task<()>,
}

/// The state that the replica's thread shares with the ingestion and compaction threads.
struct Shared {
    tree: AnyTree,
    files: Arc<TreeFiles>,
    /// The snapshot after the last ingestion. Ingestions become visible only while this is locked.
    latest: Mutex<Arc<Snapshot>>,
    /// All views that may still be in use, oldest first. Dropping one can delete files, so this list keeps
    /// the replica's thread from being the last owner.
    views: Mutex<Vec<Arc<View>>>,
    /// Held by every ingestion and compaction, usually in shared mode. The cleanup after an error takes it
    /// exclusively, because it would mistake their unfinished files for leftovers.
    writing: RwLock<()>,
    /// An estimate of the blobs that were replaced or removed since the last major compaction, in bytes.
    hidden_blob_bytes: AtomicU64,
    is_short_of_space: AtomicBool,
    /// Whether the last compaction has failed, so that waiting for it is useless.
    is_stuck: AtomicBool,
    must_stop: AtomicBool,
}

impl LsmEngine {
    /// Opens the tree in this directory. With `may_create`, makes an empty one if there are no data.
    pub fn open(
        directory: &Path,
        may_create: bool,
        stats: Arc<EngineStats>,
    ) -> Result<Self, StorageError> {
        // Roll back a replacement that a crash has interrupted.
        let replaced = directory.with_extension(REPLACED);
        if replaced.exists() && !directory.exists() {
            debug!("{}: rolling back an interrupted replacement", directory.display());
            fs::rename(&replaced, directory).map_err(io_error("rename it", &replaced))?;
        }
        let _ = fs::remove_dir_all(directory.with_extension(NEXT));

        let files = TreeFiles::new(directory, Arc::clone(&stats));
        let is_new = may_create && files.names_in(INDEX_FOLDER).is_empty();
        let opened = if is_new { Shared::create(files) } else { Shared::open(files) };
        let tree = match opened {
            Ok(shared) => Ok(OpenTree::start(shared)?),
            Err(StorageError::Unreadable(damage)) if !may_create => Err(damage),
            Err(error) => return Err(error),
        };

        if replaced.exists() {
            sync_folder(&directory.join(".."))?;
            let _ = fs::remove_dir_all(replaced);
        }

        let rows: Arc<dyn Rows> = match &tree {
            Ok(tree) => lock(&tree.shared.latest).clone(),
            Err(damage) => Arc::new(LostRows(damage.clone())),
        };
        Ok(Self { directory: directory.into(), stats, rows, tree, running: None })
    }

    /// Switches to the finished tree in [`NEXT`]. Until the rename is durable, a restart finds the old tree.
    fn take_next_tree(&mut self) -> Result<(), StorageError> {
        if let Ok(old) = mem::replace(&mut self.tree, Err(ReadFailure::new("it is replaced"))) {
            old.shared.files.retire();
        }

        let directory = self.directory.clone();
        fs::create_dir_all(&directory)
            .and_then(|()| fs::rename(&directory, directory.with_extension(REPLACED)))
            .and_then(|()| fs::rename(directory.with_extension(NEXT), &directory))
            .map_err(io_error("replace it", &directory))?;

        *self = Self::open(&directory, /* may_create */ false, Arc::clone(&self.stats))?;
        self.stats.replacements.fetch_add(1, Relaxed);
        self.check()
    }
}

impl Engine for LsmEngine {
    fn rows(&self) -> Arc<dyn Rows> {
        Arc::clone(&self.rows)
    }

    fn begin(&mut self, ingestion: Ingestion) {
        let shared = self.tree.as_ref().map(|tree| Arc::clone(&tree.shared)).map_err(Clone::clone);
        self.running = Some(
            Background::Threads.start("checkpoint", move || shared?.ingest(ingestion).map(Some)),
        );
    }

    fn begin_replacement(&mut self, ingestion: Ingestion) {
        let next = self.directory.with_extension(NEXT);
        let files = TreeFiles::new(&next, Arc::clone(&self.stats));
        self.running = Some(Background::Threads.start("checkpoint", move || {
            let written = Shared::create(files).and_then(|tree| tree.ingest(ingestion));
            written.map(|_| None).inspect_err(|_| _ = fs::remove_dir_all(next))
        }));
    }

    fn finish(&mut self, _: &mut dyn Disk, wait: bool) -> Option<Result<(), StorageError>> {
        let running = self.running.as_mut()?;
        let result = if wait { running.wait() } else { running.poll() }?;
        self.running = None;
        if let Ok(tree) = &self.tree {
            tree.wake_compactor();
        }

        Some(match result {
            Ok(Some(snapshot)) => {
                self.rows = snapshot;
                Ok(())
            }
            // The old tree is closed by now, so no error may suggest that the write was rolled back.
            Ok(None) => self
                .take_next_tree()
                .map_err(|error| StorageError::EngineFailed { cause: error.to_string() }),
            Err(error) => Err(error),
        })
    }

    fn check(&self) -> Result<(), StorageError> {
        let files = &self.tree.as_ref().map_err(Clone::clone)?.shared.files;
        files.check_writable()?;
        files.damage().map_or(Ok(()), |damage| Err(damage.into()))
    }

    fn stats(&self) -> Arc<EngineStats> {
        Arc::clone(&self.stats)
    }

    /// A major compaction copies all small rows, and at most an eighth of the blobs.
    fn reserve_bytes(&self) -> u64 {
        let Ok(tree) = &self.tree else { return 0 };
        let view = tree.shared.last_view();
        view.index_bytes + view.blob_bytes / 8
    }

    fn set_short_of_space(&mut self, is_short: bool) {
        if let Ok(tree) = &self.tree
            && !tree.shared.is_short_of_space.swap(is_short, Relaxed)
            && is_short
        {
            tree.wake_compactor();
        }
    }
}

/// Waits for the threads, because another process can open the directory afterwards.
impl Drop for LsmEngine {
    fn drop(&mut self) {
        if let Ok(tree) = &self.tree {
            tree.shared.must_stop.store(true, Relaxed);
        }
        drop(self.running.as_mut().map(Task::wait));
    }
}

impl OpenTree {
    fn start(shared: Arc<Shared>) -> Result<Self, StorageError> {
        let (wake, woken) = mpsc::channel();
        let compactor = Compactor::new(Arc::clone(&shared));
        let mut compactions = Background::Threads.start("compaction", move || {
            compactor.run(&woken);
            Ok(())
        });
        compactions.poll().transpose()?;
        Ok(Self { shared, wake: Some(wake), compactions })
    }

    fn wake_compactor(&self) {
        // An error means that the thread has failed, which `check` reports.
        let _ = self.wake.as_ref().map(|wake| wake.send(()));
    }
}

impl Drop for OpenTree {
    fn drop(&mut self) {
        self.shared.must_stop.store(true, Relaxed);
        self.wake = None;
        drop(self.compactions.wait());

        // Leak the old views that are still in use. Dropping them later would delete files whose names a new
        // tree in this process may have reused. The next start deletes those files instead.
        self.shared.drop_unused_views();
        let mut views = lock(&self.shared.views);
        views.pop();
        mem::forget(mem::take(&mut *views));
    }
}

impl Shared {
    fn create(files: Arc<TreeFiles>) -> Result<Arc<Self>, StorageError> {
        let directory = &files.directory;
        let _ = fs::remove_dir_all(directory);
        create_private_directory(directory).map_err(io_error("make it", directory))?;
        Ok(Self::new(open_tree(&files)?, files))
    }

    fn open(files: Arc<TreeFiles>) -> Result<Arc<Self>, StorageError> {
        let listed = files.read_list(&files.repair_list()?)?.into_files();
        // A killed process may have left the last ingestion visible, but not durable.
        sync_folder(&files.directory)?;
        files.prepare_start(&listed)?;

        let tree = open_tree(&files).or_else(|error| {
            let mut is_repaired = false;
            for file in &listed {
                is_repaired |= files.repair(file)?;
            }
            if is_repaired { open_tree(&files) } else { Err(error) }
        })?;
        Ok(Self::new(tree, files))
    }

    fn new(tree: AnyTree, files: Arc<TreeFiles>) -> Arc<Self> {
        let view = View::new(&tree, &files, EmptyRanges::default());
        files.protect(view.listed());
        files.stats.bytes.store(view.index_bytes + view.blob_bytes, Relaxed);

        // The sizes of rows deleted before this start are unknown, so assume the average for each.
        let mean_blob_bytes = view.blob_bytes / tree.approximate_len().max(1) as u64;
        Arc::new(Self {
            hidden_blob_bytes: AtomicU64::new(tree.tombstone_count() * mean_blob_bytes),
            tree,
            files,
            views: Mutex::new(vec![Arc::clone(&view)]),
            latest: Mutex::new(Arc::new(Snapshot(Mutex::new(view)))),
            writing: RwLock::default(),
            is_short_of_space: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            must_stop: AtomicBool::new(false),
        })
    }

    /// Writes a checkpoint and the parity of its files, and returns the resulting rows.
    fn ingest(&self, ingestion: Ingestion) -> Result<Arc<Snapshot>, StorageError> {
        self.await_compaction()?;

        let mut removals = Vec::new();
        // The write is not exclusive, so a compaction can run concurrently.
        let snapshot = self.write(false, || self.write_rows(ingestion, &mut removals))?;
        self.files.protect(snapshot.view().listed());

        for first in removals {
            // A read error can be ignored here, because the next query of this range reports it.
            let _ = catch_panic(|| Ok(snapshot.keys(first..vec![u8::MAX]).next()));
        }
        Ok(snapshot)
    }

    /// Writes and commits the rows of an ingestion. Adds the first key of each long series of tombstones to
    /// `removals`.
    fn write_rows(
        &self,
        ingestion: Ingestion,
        removals: &mut Vec<Vec<u8>>,
    ) -> Result<Arc<Snapshot>, StorageError> {
        let failed =
            |error| io_error("write a checkpoint", &self.files.directory)(system_error(error));
        let base: Arc<dyn Rows> = lock(&self.latest).clone();
        let view = self.last_view();
        let mut writer = self.tree.ingestion().map_err(failed)?;
        let mut empty_ranges = view.empty_ranges.clone();
        // The first key and the length of the current series of consecutive tombstones.
        let (mut series_start, mut series_length) = (Vec::new(), 0);

        let mut write = |key: Vec<u8>, row: Option<Vec<u8>>| {
            if self.must_stop.load(Relaxed) {
                return Err(failed(io::Error::from(io::ErrorKind::Interrupted).into()));
            }

            // Track overwritten blobs only if blobs dominate the tree. Otherwise, freeing them cannot be
            // worth a major compaction.
            if view.blob_bytes > view.index_bytes {
                self.hidden_blob_bytes.fetch_add(view.blob_bytes_of(&key), Relaxed);
            }

            series_length = if row.is_some() { 0 } else { series_length + 1 };
            match series_length {
                0 => empty_ranges.fill(&key),
                1 => series_start.clone_from(&key),
                TOMBSTONES_TO_PRESCAN => removals.push(mem::take(&mut series_start)),
                _ => {}
            }

            match row {
                Some(row) => writer.write(key, row),
                None => writer.write_tombstone(key),
            }
            .map_err(failed)
        };
        catch_panic(|| ingestion(&base, &mut write))?;

        self.files.begin_commit()?;
        let mut latest = lock(&self.latest);
        writer.finish().map_err(failed)?;
        *latest = Arc::new(Snapshot(Mutex::new(self.new_view(empty_ranges))));
        Ok(Arc::clone(&latest))
    }

    /// Applies backpressure: waits while level 0 has too many runs, and fails if it is full.
    fn await_compaction(&self) -> Result<(), StorageError> {
        let must_wait = || !self.is_stuck.load(Relaxed) && !self.must_stop.load(Relaxed);
        while self.tree.l0_run_count() >= RUNS_TO_WAIT && must_wait() {
            thread::sleep(STALL_POLL);
        }

        if self.tree.l0_run_count() >= RUNS_MAX {
            debug!("refusing a checkpoint: at least {RUNS_MAX} earlier ones await compaction");
            return Err(StorageError::NoSpace { path: self.files.directory.clone() });
        }
        Ok(())
    }

    /// Drops the unused views, which deletes the files that no other view needs. Returns whether an old view
    /// is still in use.
    fn drop_unused_views(&self) -> bool {
        let mut views = lock(&self.views);
        let unused: Vec<_> = views.extract_if(.., |view| Arc::strong_count(view) == 1).collect();
        let used = views.clone();
        drop(views);

        if !unused.is_empty() {
            drop(unused);
            self.files.remove_old_parity(&names_in(&used));
        }
        used.len() > 1
    }

    /// Returns a view of the present files. The caller must have locked `latest`.
    fn new_view(&self, empty_ranges: EmptyRanges<Vec<u8>>) -> Arc<View> {
        // An error leaves an old list of files, which the next start deletes.
        let _ = self.tree.get_version_history_lock().maintenance(&self.files.directory, SeqNo::MAX);

        let has_tombstones = self.tree.tombstone_count() > 0;
        let empty_ranges = if has_tombstones { empty_ranges } else { EmptyRanges::default() };
        let view = View::new(&self.tree, &self.files, empty_ranges);
        self.files.stats.bytes.store(view.index_bytes + view.blob_bytes, Relaxed);
        lock(&self.views).push(Arc::clone(&view));
        view
    }

    /// Compares all files with their checksums, and repairs them as far as possible.
    fn repair_all(&self) -> Result<(), StorageError> {
        self.files.check_writable()?;
        self.files.repair_each(self.last_view().listed())
    }

    /// Returns the newest view. Unlike the lock of `latest`, this never waits for an ingestion.
    fn last_view(&self) -> Arc<View> {
        Arc::clone(lock(&self.views).last().expect("the latest snapshot uses one"))
    }

    /// Runs an ingestion or a compaction. With `is_exclusive`, no other one runs concurrently.
    ///
    /// After a recoverable error, this deletes the unfinished files, which may be filling the disk. Any other
    /// error forbids all further writes.
    fn write<T>(
        &self,
        is_exclusive: bool,
        write: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let guards = (
            is_exclusive.then(|| self.writing.write()),
            (!is_exclusive).then(|| self.writing.read()),
        );
        self.files.check_writable()?;

        let failed = |doing, reason: String| {
            io_error(doing, &self.files.directory)(io::Error::other(reason))
        };
        let result = catch_panic(|| Ok(write())).unwrap_or_else(|panic| {
            // Corruption can make the library panic, because it reads some bytes without a checksum. Its
            // locks are then poisoned, so repair the files for the next start.
            let _ = self.repair_all();
            Err(failed("write it", panic.to_string()))
        });
        let Err(mut error) = result else {
            self.files.end_commit();
            return result;
        };

        // A full disk normally leaves the tree unchanged, but a sync can report it too. If the list of files
        // on disk then differs from the one in memory, the error is fatal.
        if error.is_rolled_back()
            && self.files.begin_commit().is_ok()
            && !self.is_stored_list_current()
        {
            error = failed("sync its list of files", error.to_string());
        }
        self.files.on_error(&error);
        self.files.end_commit();
        drop(guards);

        let _exclusive = self.writing.write();
        if self.files.check_writable().is_ok() {
            let mut views = lock(&self.views).clone();
            views.push(View::new(&self.tree, &self.files, EmptyRanges::default()));
            self.files.remove_all_except(&names_in(&views));
        }
        Err(error)
    }

    /// Returns whether the list of files on disk is known to be the one that the tree uses in memory.
    fn is_stored_list_current(&self) -> bool {
        self.files.current().is_ok_and(|(stored, _)| stored == self.tree.current_version().id())
    }
}

/// The rows of a tree that no process uses, read without any change of its directory.
pub(super) struct ReadOnlyTree {
    snapshot: Snapshot,
    /// The damaged files, which are read through their parity.
    pub repairable: Vec<PathBuf>,
    /// The library deletes leftovers when it opens a tree, so it gets only links to the files.
    _links: tempfile::TempDir,
}

impl ReadOnlyTree {
    /// Compares all files with their checksums. `progress` gets the size of each one.
    pub fn open(directory: &Path, progress: &Progress) -> Result<Self, StorageError> {
        let links = temporary_directory()?;
        let open = || {
            let (files, list) = link_and_repair(directory, links.path(), progress)?;
            files.damage().map_or(Ok(()), Err)?;

            let mut names = vec![CURRENT.to_owned(), files.current()?.1.name];
            names.extend(list.into_files().into_iter().map(|file| file.name));
            names.retain(|name| !links.path().join(name).is_symlink());
            Ok((View::new(&open_tree(&files)?, &files, EmptyRanges::default()), names))
        };

        let (view, repaired) =
            open().map_err(|error| with_real_path(&error, links.path(), directory))?;
        let repairable = repaired.iter().map(|name| directory.join(name)).collect();
        Ok(Self { snapshot: Snapshot(Mutex::new(view)), repairable, _links: links })
    }
}

/// Returns the readable rows of a closed tree, and a temporary directory that must outlive them.
pub(super) fn salvage_rows(
    directory: &Path,
    progress: &Progress,
) -> Result<(SurvivingRows, tempfile::TempDir), StorageError> {
    let links = temporary_directory()?;
    let remains = match link_and_repair(directory, links.path(), progress) {
        Ok((files, list)) => catch_panic(|| Ok(salvage::salvage(&files, &list.runs))),
        // Without the list, the order of the files is unknown, so all keys count as lost.
        Err(StorageError::Unreadable(_)) => {
            Ok(SurvivingRows { rows: MemoryRows::empty(), lost: vec![vec![0]..vec![u8::MAX]] })
        }
        Err(error) => Err(error),
    };
    Ok((remains.map_err(|error| with_real_path(&error, links.path(), directory))?, links))
}

fn temporary_directory() -> Result<tempfile::TempDir, StorageError> {
    tempfile::tempdir().map_err(io_error("make links to its files", &std::env::temp_dir()))
}

/// Fills `links` with a link to each file of a tree, or with a copy that its parity has repaired.
fn link_and_repair(
    directory: &Path,
    links: &Path,
    progress: &Progress,
) -> Result<(Arc<TreeFiles>, List), StorageError> {
    let link_error = |error| io_error("make links to its files", links)(error);
    let real = TreeFiles::new(&std::path::absolute(directory).map_err(link_error)?, Arc::default());
    let files = TreeFiles::new(links, Arc::default());
    let link =
        |name: &str| symlink(real.directory.join(name), links.join(name)).map_err(link_error);

    let folders = [INDEX_FOLDER, BLOB_FOLDER];
    for folder in folders {
        fs::create_dir(links.join(folder)).map_err(link_error)?;
    }
    for name in real.names_in("").iter().filter(|name| !folders.contains(&name.as_str())) {
        link(name)?;
    }

    let list = files.read_list(&files.repair_list()?)?;
    for file in list.runs.iter().flatten().chain(&list.blobs) {
        link(&file.name)?;
        files.repair_each([file])?;
        progress(fs::metadata(links.join(&file.name)).map_or(0, |file| file.len()));
    }
    Ok((files, list))
}

/// Replaces the temporary directory in an error message with the real one, which the operator knows.
fn with_real_path(error: &StorageError, links: &Path, directory: &Path) -> ReadFailure {
    ReadFailure::new(
        error.to_string().replace(&*links.to_string_lossy(), &directory.to_string_lossy()),
    )
}

impl Rows for ReadOnlyTree {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.snapshot.get(key)
    }

    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        self.snapshot.range(keys)
    }

    fn bytes(&self) -> u64 {
        self.snapshot.bytes()
    }
}

fn open_tree(files: &Arc<TreeFiles>) -> Result<AnyTree, StorageError> {
    let directory = &files.directory;
    let sequence_numbers = SequenceNumberCounter::default();
    let blobs = KvSeparationOptions::default().separation_threshold(BLOB_BYTES_MIN);
    // Partition the filters and indexes, so that no block is too large for the cache.
    let config = Config::new(directory, sequence_numbers.clone(), SequenceNumberCounter::default())
        .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
        .filter_block_partitioning_policy(PinningPolicy::all(true))
        .index_block_partitioning_policy(PinningPolicy::all(true))
        .with_compaction_filter_factory(Some(Arc::new(MergeHooks(Arc::clone(files)))))
        .with_kv_separation(Some(blobs.staleness_threshold(0.5)));

    // A corrupt file can fail an assertion in the library.
    let opened = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| config.open()));
    let tree = opened
        .unwrap_or(Err(lsm_tree::Error::Unrecoverable))
        .map_err(system_error)
        .map_err(io_error("open it", directory))?;

    sequence_numbers.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
    Ok(tree)
}

/// Converts an error of the library to an I/O error. Anything but an I/O failure counts as invalid data.
fn system_error(error: lsm_tree::Error) -> io::Error {
    match error {
        lsm_tree::Error::Io(error) => error,
        error => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
    }
}

fn names_in(views: &[Arc<View>]) -> BTreeSet<&str> {
    views.iter().flat_map(|view| view.listed()).map(|file| file.name.as_str()).collect()
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
