//! The deployed [`Engine`]: the log-structured merge tree of fjall. No other file names that library.
//!
//! This file uses the tree without fjall's journal and threads, and makes up for five gaps, which
//! `docs/internals/storage.md` describes: the tree does not verify its list of files, takes a directory
//! without that list for a new one, keeps the files of a failed write, names no file in its errors, and
//! makes reads wait for the `fsync` of a compaction.

use crate::files::directory::{create_private_directory, free_bytes};
use chinwag_node::storage::{
    Background, Disk, Engine, Ingestion, REMEDY, StorageError,
    background::{Task, catch_panic},
    disk::io_error,
};
use chinwag_proto::{EncodedKeys, EncodedRows, ReadFailure, Rows};
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Config, InternalValue, KvSeparationOptions, SeqNo,
    SequenceNumberCounter, Tree, ValueType, compaction::Leveled, config::PinningPolicy,
    table::filter::standard_bloom,
};
use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Read},
    ops::Range,
    os::unix::fs::{FileExt, symlink},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering::Relaxed},
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread,
    time::Duration,
};
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// The memory for blocks that were read, in bytes.
const CACHE_BYTES: u64 = 32 << 20;

/// A row of this size, in bytes, goes into a *blob file*, so that compactions need not copy it.
const BLOB_BYTES_MIN: u32 = 4 << 10;

/// The size of a file that a compaction writes, in bytes.
const FILE_BYTES: u64 = 16 << 20;

/// The numbers of uncompacted ingestions at which a compaction begins, at which further ones wait for it, and
/// at which they fail. The list of files can name only 255.
const RUNS_TO_COMPACT: u8 = 8;
const RUNS_TO_WAIT: usize = 64;
const RUNS_MAX: usize = 200;

/// After this time without an ingestion, the tree counts as idle, and a failed compaction is repeated.
const IDLE_AFTER: Duration = Duration::from_secs(5);

/// How often the thread for compactions looks whether an old view is still in use.
const OLD_VIEWS_INTERVAL: Duration = Duration::from_millis(500);

/// The folders of the tree, and the file that names its list of files.
const INDEX_FOLDER: &str = "tables";
const BLOB_FOLDER: &str = "blobs";
const CURRENT: &str = "current";

/// The size of the fields before the key of a blob, and the place of their checksum.
const BLOB_HEADER_BYTES: usize = 38;
const BLOB_CHECKSUM: Range<usize> = 4..20;

/// A tree in a directory, with one thread for compactions and one for the running ingestion.
pub(super) struct LsmEngine {
    shared: Arc<Shared>,
    rows: Arc<dyn Rows>,
    running: Option<Task<Arc<Snapshot>>>,
    /// Wakes the thread for compactions, which ends when this sender is dropped.
    wake: Option<Sender<()>>,
    compactions: Task<()>,
}

struct Shared {
    tree: AnyTree,
    directory: PathBuf,
    /// The snapshot after the last ingestion. Ingestions become visible only while this is locked.
    latest: Mutex<Arc<Snapshot>>,
    /// All views that may still be in use, oldest first. Dropping one can delete files, so this list keeps
    /// the replica's thread from being the last owner.
    views: Mutex<Vec<Arc<View>>>,
    /// Ingestions and compactions share this lock, because their unfinished files look like leftovers.
    writing: RwLock<()>,
    is_short_of_space: AtomicBool,
    /// Whether the last compaction has failed, so that waiting for it is useless.
    is_stuck: AtomicBool,
    must_stop: AtomicBool,
}

/// The rows after one ingestion. A compaction gives the latest snapshot another view of the same rows, so
/// that the old files can be deleted.
struct Snapshot(Mutex<Arc<View>>);

type Items = Box<dyn DoubleEndedIterator<Item = lsm_tree::Result<InternalValue>>>;
type Get = Box<dyn Fn(&[u8]) -> lsm_tree::Result<Option<InternalValue>> + Send + Sync>;

/// One set of files, which stay on disk while it exists. The library does not export the type of this set, so
/// closures hold it.
struct View {
    get: Get,
    range: Box<dyn Fn(Range<Vec<u8>>) -> Items + Send + Sync>,
    directory: PathBuf,
    /// The path and the checksum of each file.
    files: Vec<(PathBuf, u128)>,
    index_bytes: u64,
    blob_bytes: u64,
}

impl LsmEngine {
    /// Opens the tree in this directory. With `may_create`, makes an empty one if there are no data.
    pub fn open(directory: &Path, may_create: bool) -> Result<Self, StorageError> {
        let has_data = fs::read_dir(directory.join(INDEX_FOLDER))
            .is_ok_and(|mut files| files.next().is_some());
        if may_create && !has_data {
            let _ = fs::remove_dir_all(directory);
            create_private_directory(directory).map_err(io_error("make it", directory))?;
        } else {
            verify_list(directory)?;
            // A killed process may have left the last ingestion visible, but not durable.
            sync_folder(directory)?;
        }
        let tree = open_tree(directory, directory)?;
        let view = View::of(&tree, directory);
        let shared = Arc::new(Shared {
            tree,
            directory: directory.into(),
            views: Mutex::new(vec![Arc::clone(&view)]),
            latest: Mutex::new(Arc::new(Snapshot(Mutex::new(view)))),
            writing: RwLock::default(),
            is_short_of_space: AtomicBool::new(false),
            is_stuck: AtomicBool::new(false),
            must_stop: AtomicBool::new(false),
        });
        let rows = Arc::clone(&lock(&shared.latest));
        let (wake, woken) = mpsc::channel();
        let compactor = Arc::clone(&shared);
        let compactions = Background::Threads.start("compaction", move || {
            let result = catch_panic(|| compactor.keep_compacting(&woken));
            compactor.is_stuck.store(true, Relaxed);
            // No error may look like one after which a checkpoint has changed nothing.
            result.map_err(|error| match error {
                StorageError::State(reason) => io_error("compact it", &compactor.directory)(
                    io::Error::other(reason.to_string()),
                ),
                other => other,
            })
        });
        Ok(Self { shared, rows, running: None, wake: Some(wake), compactions })
    }

    fn wake_compactor(&self) {
        // An error means that the thread has failed, which `finish` reports.
        let _ = self.wake.as_ref().map(|wake| wake.send(()));
    }
}

impl Engine for LsmEngine {
    fn rows(&self) -> Arc<dyn Rows> {
        Arc::clone(&self.rows)
    }

    fn begin(&mut self, ingestion: Ingestion) {
        let shared = Arc::clone(&self.shared);
        let base = self.rows();
        self.running = Some(Background::Threads.start("checkpoint", move || {
            shared.await_compaction()?;
            shared.without_leftovers(|| shared.ingest(&base, ingestion))
        }));
    }

    fn finish(&mut self, _: &mut dyn Disk, wait: bool) -> Option<Result<(), StorageError>> {
        let running = self.running.as_mut()?;
        let result = if wait { running.wait() } else { running.poll() }?;
        self.running = None;
        if let Some(Err(error)) = self.compactions.poll() {
            return Some(Err(error));
        }
        self.wake_compactor();
        Some(result.map(|snapshot| self.rows = snapshot))
    }

    /// A compaction of everything copies all small rows, and at most an eighth of the large ones.
    fn reserve_bytes(&self) -> u64 {
        // The lock of `latest` would make the replica wait for an ingestion.
        lock(&self.shared.views).last().map_or(0, |view| view.index_bytes + view.blob_bytes / 8)
    }

    fn set_short_of_space(&mut self, is_short: bool) {
        if !self.shared.is_short_of_space.swap(is_short, Relaxed) && is_short {
            self.wake_compactor();
        }
    }
}

/// Waits for the threads, because another process can open the directory afterwards.
impl Drop for LsmEngine {
    fn drop(&mut self) {
        self.shared.must_stop.store(true, Relaxed);
        self.wake = None;
        drop(self.running.as_mut().map(Task::wait));
        drop(self.compactions.wait());
        // A new tree in this process can reuse the name of a file that an old view would delete later. The
        // next start deletes such files instead.
        self.rows = Arc::clone(&lock(&self.shared.latest)) as _;
        self.shared.drop_unused_views();
        let mut views = lock(&self.shared.views);
        views.pop();
        std::mem::forget(std::mem::take(&mut *views));
    }
}

impl Shared {
    fn ingest(
        &self,
        base: &Arc<dyn Rows>,
        ingestion: Ingestion,
    ) -> Result<Arc<Snapshot>, StorageError> {
        let failed = |error| self.error("write a checkpoint", error);
        let mut writer = self.tree.ingestion().map_err(failed)?;
        ingestion(base, &mut |key, row| {
            if self.must_stop.load(Relaxed) {
                return Err(failed(io::Error::from(io::ErrorKind::Interrupted).into()));
            }
            match row {
                Some(row) => writer.write(key, row),
                None => writer.write_tombstone(key),
            }
            .map_err(failed)
        })?;
        // The library syncs new blob files, but not their names.
        sync_folder(&self.directory.join(BLOB_FOLDER))?;
        let mut latest = lock(&self.latest);
        writer.finish().map_err(failed)?;
        *latest = Arc::new(Snapshot(Mutex::new(self.view())));
        Ok(Arc::clone(&latest))
    }

    fn await_compaction(&self) -> Result<(), StorageError> {
        let must_wait = || !self.is_stuck.load(Relaxed) && !self.must_stop.load(Relaxed);
        while self.tree.l0_run_count() >= RUNS_TO_WAIT && must_wait() {
            thread::sleep(Duration::from_millis(10));
        }
        if self.tree.l0_run_count() >= RUNS_MAX {
            return Err(StorageError::NoSpace { path: self.directory.clone() });
        }
        Ok(())
    }

    fn keep_compacting(&self, woken: &Receiver<()>) -> Result<(), StorageError> {
        // Only on Linux, this changes the priority of a single thread. A failure costs only latency.
        #[cfg(target_os = "linux")]
        let _ = rustix::process::nice(5);
        let mut idle_for = Duration::ZERO;
        // The size after the last complete compaction that gained nothing or failed.
        let mut smallest = None;
        loop {
            let is_idle = idle_for >= IDLE_AFTER;
            let result = self.without_leftovers(|| self.compact(is_idle, &mut smallest));
            self.is_stuck.store(result.is_err(), Relaxed);
            let has_old_views = self.drop_unused_views();
            match result {
                Ok(true) if !self.must_stop.load(Relaxed) => continue,
                Ok(_) | Err(StorageError::NoSpace { .. }) => {}
                Err(error) => return Err(error),
            }
            let pause = if has_old_views { OLD_VIEWS_INTERVAL } else { IDLE_AFTER };
            match woken.recv_timeout(pause) {
                Ok(()) => idle_for = Duration::ZERO,
                Err(RecvTimeoutError::Timeout) => idle_for += pause,
                Err(RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// Deletes the files that only unused views have. Returns whether an old view is still in use.
    fn drop_unused_views(&self) -> bool {
        let mut views = lock(&self.views);
        let unused: Vec<_> = views.extract_if(.., |view| Arc::strong_count(view) == 1).collect();
        let has_old = views.len() > 1;
        drop(views);
        drop(unused);
        has_old
    }

    /// Runs one compaction. Returns whether there was any work.
    fn compact(&self, is_idle: bool, smallest: &mut Option<u64>) -> Result<bool, StorageError> {
        // Old views keep their own files, so a compaction need not keep old rows for them.
        let keeps_from = SeqNo::MAX;
        let before = self.tree.current_version().id();
        let bytes = self.tree.disk_space();
        let done = if *smallest != Some(bytes) && self.is_worth_a_rewrite(is_idle) {
            let done = self.tree.major_compact(FILE_BYTES, keeps_from);
            *smallest = (self.tree.disk_space() == bytes).then_some(bytes);
            done
        } else {
            let levels = Leveled::default().with_l0_threshold(RUNS_TO_COMPACT);
            self.tree.compact(Arc::new(levels.with_table_target_size(FILE_BYTES)), keeps_from)
        };
        done.map_err(|error| self.error("compact it", error))?;
        if self.tree.current_version().id() == before {
            return Ok(false);
        }
        let latest = lock(&self.latest);
        let view = self.view();
        *lock(&latest.0) = view;
        Ok(true)
    }

    /// Returns whether enough space would return to compact everything. Other compactions may never bring a
    /// removal together with its row.
    fn is_worth_a_rewrite(&self, is_idle: bool) -> bool {
        let version = self.tree.current_version();
        let index_bytes: u64 = version.iter_tables().map(|table| table.metadata.file_size).sum();
        let blob_bytes = version.blob_files.on_disk_size();
        let stale_bytes = version.gc_stats().stale_bytes();
        let removals = self.tree.tombstone_count();
        let is_short = self.is_short_of_space.load(Relaxed);
        let could_free_much = is_short || is_idle && blob_bytes > index_bytes;
        let has_room = || free_bytes(&self.directory).is_none_or(|free| free > index_bytes);
        removals * 4 > self.tree.approximate_len() as u64
            || stale_bytes > (blob_bytes + index_bytes) / 2
            || could_free_much && removals + stale_bytes > 0 && has_room()
    }

    /// Returns a view of the present files. The caller has locked `latest`.
    fn view(&self) -> Arc<View> {
        // An error leaves an old list of files, which the next start deletes.
        let _ = self.tree.get_version_history_lock().maintenance(&self.directory, SeqNo::MAX);
        let view = View::of(&self.tree, &self.directory);
        lock(&self.views).push(Arc::clone(&view));
        view
    }

    /// Runs an ingestion or a compaction. If it fails, deletes its files, which may be filling the disk.
    fn without_leftovers<T>(
        &self,
        write: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        let shared = self.writing.read();
        let result = write();
        drop(shared);
        if let Err(error @ (StorageError::NoSpace { .. } | StorageError::State(_))) = &result {
            let _alone = self.writing.write();
            if verify_list(&self.directory)? != self.tree.current_version().id() {
                let error = io::Error::other(error.to_string());
                return Err(io_error("sync its list of files", &self.directory)(error));
            }
            let mut views = lock(&self.views).clone();
            views.push(View::of(&self.tree, &self.directory));
            let used: BTreeSet<_> =
                views.iter().flat_map(|view| &view.files).map(|file| &file.0).collect();
            for path in data_files(&self.directory).filter(|path| !used.contains(path)) {
                // The next start deletes the file otherwise.
                let _ = fs::remove_file(path);
            }
        }
        result
    }

    fn error(&self, doing: &'static str, error: lsm_tree::Error) -> StorageError {
        match error {
            lsm_tree::Error::Io(error) if error.raw_os_error().is_some() => {
                io_error(doing, &self.directory)(error)
            }
            lsm_tree::Error::Io(error) if self.must_stop.load(Relaxed) => {
                io_error(doing, &self.directory)(error)
            }
            error => View::of(&self.tree, &self.directory).failure(&error).into(),
        }
    }
}

impl View {
    /// `directory` has the real files, if the tree has only links to them.
    fn of(tree: &AnyTree, directory: &Path) -> Arc<Self> {
        let whole = tree.get_version_history_lock().latest_version();
        let version = tree.current_version();
        let path = |folder, id: u64| directory.join(folder).join(id.to_string());
        let index =
            version.iter_tables().map(|file| (path(INDEX_FOLDER, file.id()), file.checksum()));
        let blobs =
            version.blob_files.iter().map(|file| (path(BLOB_FOLDER, file.id()), file.checksum()));
        Arc::new(Self {
            directory: directory.into(),
            files: index.chain(blobs).map(|(path, sum)| (path, sum.into_u128())).collect(),
            index_bytes: version.iter_tables().map(|table| table.metadata.file_size).sum(),
            blob_bytes: version.blob_files.on_disk_size(),
            range: Box::new(move |keys| {
                Box::new(Tree::create_internal_range(whole.clone(), &keys, SeqNo::MAX, None))
            }),
            get: Box::new(move |key| {
                let hash = standard_bloom::Builder::get_hash(key);
                let newest_first = version.iter_levels().flat_map(|level| level.iter());
                let mut files = newest_first.filter_map(|run| run.get_for_key(key));
                files.find_map(|file| file.get(key, SeqNo::MAX, hash).transpose()).transpose()
            }),
        })
    }

    /// Returns the row of an item, or `None` if the item marks a removal.
    fn row(&self, item: &InternalValue) -> Option<Vec<u8>> {
        match item.key.value_type {
            ValueType::Value => Some(item.value.to_vec()),
            ValueType::Indirection => {
                Some(self.blob(item).unwrap_or_else(|failure| failure.unwind()))
            }
            ValueType::Tombstone | ValueType::WeakTombstone => None,
        }
    }

    /// Reads a large row. The library's own function would wait for a lock that compactions hold.
    fn blob(&self, item: &InternalValue) -> Result<Vec<u8>, ReadFailure> {
        let ((offset, id, length), _) = postcard::take_from_bytes::<(u64, u64, usize)>(&item.value)
            .map_err(|_| self.failure(&lsm_tree::Error::InvalidHeader("Blob")))?;
        let path = self.directory.join(BLOB_FOLDER).join(id.to_string());
        let start = BLOB_HEADER_BYTES + item.key.user_key.len();
        let mut bytes = vec![0; start + length];
        let read = File::open(&path).and_then(|file| file.read_exact_at(&mut bytes, offset));
        read.map_err(|error| unreadable(&path, &error))?;
        let is_intact = bytes[BLOB_CHECKSUM] == xxh3_128(&bytes[BLOB_HEADER_BYTES..]).to_le_bytes()
            && bytes[BLOB_HEADER_BYTES..start] == *item.key.user_key;
        if !is_intact {
            return Err(damaged(
                &path,
                format_args!("the row at byte {offset} has a wrong checksum"),
            ));
        }
        bytes.drain(..start);
        Ok(bytes)
    }

    /// Finds the file that has caused an error.
    fn failure(&self, error: &lsm_tree::Error) -> ReadFailure {
        let found = verify_files(&self.files, &|_| {}).err();
        found.unwrap_or_else(|| match error {
            lsm_tree::Error::Io(error) => unreadable(&self.directory, error),
            error => damaged(&self.directory, error),
        })
    }
}

impl Snapshot {
    fn view(&self) -> Arc<View> {
        Arc::clone(&lock(&self.0))
    }
}

impl Rows for Snapshot {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        let view = self.view();
        view.row(&(view.get)(key).unwrap_or_else(|error| view.failure(&error).unwind())?)
    }

    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        let view = self.view();
        Box::new((view.range)(keys).filter_map(move |item| {
            let item = item.unwrap_or_else(|error| view.failure(&error).unwind());
            Some((item.key.user_key.to_vec(), view.row(&item)?))
        }))
    }

    fn keys(&self, keys: Range<Vec<u8>>) -> EncodedKeys<'_> {
        let view = self.view();
        Box::new((view.range)(keys).filter_map(move |item| {
            let item = item.unwrap_or_else(|error| view.failure(&error).unwind());
            (!item.is_tombstone()).then(|| item.key.user_key.to_vec())
        }))
    }

    fn bytes(&self) -> u64 {
        let view = self.view();
        view.index_bytes + view.blob_bytes
    }
}

/// The rows of a tree that no process uses, read without any change of its directory.
pub(super) struct ReadOnlyTree {
    snapshot: Snapshot,
    /// The library deletes leftovers when it opens a tree, so it gets only links to the files.
    _links: tempfile::TempDir,
}

impl ReadOnlyTree {
    pub fn open(directory: &Path) -> Result<Self, StorageError> {
        let list = format!("v{}", verify_list(directory)?);
        let link = || {
            let real = directory.canonicalize()?;
            let links = tempfile::tempdir()?;
            for folder in [INDEX_FOLDER, BLOB_FOLDER] {
                fs::create_dir(links.path().join(folder))?;
            }
            for path in data_files(&real).chain([CURRENT, &list].map(|name| real.join(name))) {
                symlink(
                    &path,
                    links.path().join(path.strip_prefix(&real).map_err(io::Error::other)?),
                )?;
            }
            Ok(links)
        };
        let links = link().map_err(io_error("make links to its files", &std::env::temp_dir()))?;
        let view = View::of(&open_tree(links.path(), directory)?, directory);
        Ok(Self { snapshot: Snapshot(Mutex::new(view)), _links: links })
    }

    /// Compares all files with their checksums. `progress` gets the size of each piece that was read.
    pub fn verify(&self, progress: &dyn Fn(u64)) -> Result<(), ReadFailure> {
        verify_files(&self.snapshot.view().files, progress)
    }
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

/// Opens the tree at `path`. Errors name the files in `directory`.
fn open_tree(path: &Path, directory: &Path) -> Result<AnyTree, StorageError> {
    let numbers = SequenceNumberCounter::default();
    // Without the folder of blob files, the library would open the tree and forget these files.
    for (file, _) in listed_files(directory).unwrap_or_default() {
        fs::metadata(&file).map_err(|error| unreadable(&file, &error))?;
    }
    let blobs = KvSeparationOptions::default().separation_threshold(BLOB_BYTES_MIN);
    // With filters and indexes in parts, no block is too large for the cache.
    let config = Config::new(path, numbers.clone(), SequenceNumberCounter::default())
        .use_cache(Arc::new(Cache::with_capacity_bytes(CACHE_BYTES)))
        .filter_block_partitioning_policy(PinningPolicy::all(true))
        .index_block_partitioning_policy(PinningPolicy::all(true))
        .with_kv_separation(Some(blobs.staleness_threshold(0.5)));
    // The library asserts some facts about the files that it opens.
    let opened = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| config.open()));
    let tree = opened.unwrap_or(Err(lsm_tree::Error::Unrecoverable)).map_err(|error| {
        let found = listed_files(directory).and_then(|files| verify_files(&files, &|_| {}).err());
        match (found, error) {
            (Some(failure), _) => failure.into(),
            (None, lsm_tree::Error::Io(error)) => io_error("open it", directory)(error),
            (None, error) => damaged(directory, error).into(),
        }
    })?;
    numbers.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
    Ok(tree)
}

/// Compares the list of files with its checksum, and returns its number.
fn verify_list(directory: &Path) -> Result<u64, ReadFailure> {
    let current = directory.join(CURRENT);
    let bytes = fs::read(&current).map_err(|error| unreadable(&current, &error))?;
    let fields =
        bytes.split_first_chunk().and_then(|(number, rest)| Some((number, rest.first_chunk()?)));
    let (number, sum) = fields.ok_or_else(|| damaged(&current, "it is too short"))?;
    let number = u64::from_le_bytes(*number);
    let list = (directory.join(format!("v{number}")), u128::from_le_bytes(*sum));
    let blame =
        |failure| ReadFailure(format!("{} names a list of files: {failure}", current.display()));
    verify_files(&[list], &|_| {}).map(|()| number).map_err(blame)
}

/// Returns the paths and checksums in the list of files, without opening the tree.
fn listed_files(directory: &Path) -> Option<Vec<(PathBuf, u128)>> {
    fn take<const N: usize>(from: &mut impl Read) -> Option<[u8; N]> {
        let mut bytes = [0; N];
        from.read_exact(&mut bytes).ok().map(|()| bytes)
    }
    let list = directory.join(format!("v{}", verify_list(directory).ok()?));
    let reader = sfa::Reader::new(&list).ok()?;
    let section = |name: &[u8]| reader.toc().section(name)?.buf_reader(&list).ok();
    let mut files = Vec::new();
    // Each entry has a number, the kind of its checksum, the checksum, and some further bytes.
    let mut read = |mut from: &mut dyn Read, folder, further| {
        for _ in 0..u32::from_le_bytes(take(&mut from)?) {
            let path =
                directory.join(folder).join(u64::from_le_bytes(take(&mut from)?).to_string());
            take::<1>(&mut from)?;
            files.push((path, u128::from_le_bytes(take(&mut from)?)));
            from.read_exact(&mut vec![0; further]).ok()?;
        }
        Some(())
    };
    let mut levels = section(b"tables")?;
    for _ in 0..take::<1>(&mut levels)?[0] {
        for _ in 0..take::<1>(&mut levels)?[0] {
            read(&mut levels, INDEX_FOLDER, size_of::<SeqNo>())?;
        }
    }
    read(&mut section(b"blob_files")?, BLOB_FOLDER, 0)?;
    Some(files)
}

fn verify_files(files: &[(PathBuf, u128)], progress: &dyn Fn(u64)) -> Result<(), ReadFailure> {
    let mut buffer = vec![0; 256 << 10];
    for (path, expected) in files {
        let mut hash = Xxh3::new();
        let mut file = File::open(path).map_err(|error| unreadable(path, &error))?;
        while let count @ 1.. = file.read(&mut buffer).map_err(|error| unreadable(path, &error))? {
            hash.update(&buffer[..count]);
            progress(count as u64);
        }
        if hash.digest128() != *expected {
            return Err(damaged(path, "its checksum is wrong"));
        }
    }
    Ok(())
}

fn data_files(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let folders = [INDEX_FOLDER, BLOB_FOLDER].map(|folder| fs::read_dir(directory.join(folder)));
    folders.into_iter().flatten().flatten().flatten().map(|entry| entry.path())
}

fn sync_folder(path: &Path) -> Result<(), StorageError> {
    File::open(path).and_then(|folder| folder.sync_all()).map_err(io_error("sync it", path))
}

fn unreadable(path: &Path, error: &io::Error) -> ReadFailure {
    match error.kind() {
        io::ErrorKind::NotFound => damaged(path, "the file is missing, as in an incomplete copy"),
        io::ErrorKind::UnexpectedEof => damaged(path, "the file is too short"),
        _ => ReadFailure(format!(
            "{}: read it: {error}. Remove the cause and start the replica again. If the disk is broken, \
             give its place to a new replica with `chinwag remove` and `chinwag serve --join`",
            path.display()
        )),
    }
}

fn damaged(path: &Path, problem: impl std::fmt::Display) -> ReadFailure {
    ReadFailure(format!("{}: corrupt: {problem}. {}", path.display(), REMEDY))
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
