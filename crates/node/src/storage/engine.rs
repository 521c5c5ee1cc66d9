//! The interface of the storage engine, which holds the last checkpoint as *rows* (key-value pairs). This
//! file also has a simple engine for simulated disks. The production engine is in `chinwag-runtime`.

use crate::storage::{
    Disk, RowSink, StorageError, background::catch_panic, disk::replace_atomically,
    journal_reader::corrupt,
};
use chinwag_proto::storage::{EncodedRows, Merge, ReadFailure, Rows};
use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{Arc, atomic::AtomicU64},
};

/// The name of the engine's data in a data directory.
pub const TABLES: &str = "tables";

/// One atomic bulk write. The function receives the current rows, and passes its changes to the sink in
/// ascending key order.
pub type Ingestion =
    Box<dyn FnOnce(&Arc<dyn Rows>, &mut RowSink<'_>) -> Result<(), StorageError> + Send>;

/// A durable, ordered map from bytes to bytes, which changes by one [`Ingestion`] at a time.
///
/// An ingestion is atomic: after a power failure, the engine has all of its changes or none.
pub trait Engine: Send {
    /// Returns an immutable view of the rows as of the last finished ingestion.
    fn rows(&self) -> Arc<dyn Rows>;

    /// Starts an ingestion. The previous one must have finished.
    fn begin(&mut self, ingestion: Ingestion);

    /// Starts an ingestion that replaces all rows without reading them, so it also works if they are
    /// corrupted. Once it has finished, reads from earlier results of [`Engine::rows`] can fail.
    fn begin_replacement(&mut self, ingestion: Ingestion);

    /// Reports errors that any thread has met in the engine. See [`Storage::check`](super::Storage::check).
    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Returns the engine's statistics, which it keeps updating.
    fn stats(&self) -> Arc<EngineStats> {
        Arc::default()
    }

    /// Returns the result of the running ingestion, or `None` if it has not finished and `wait` is false.
    /// After `Ok`, the changes are durable. After an error, [`StorageError::is_rolled_back`] tells whether
    /// the stored rows are unchanged.
    fn finish(&mut self, disk: &mut dyn Disk, wait: bool) -> Option<Result<(), StorageError>>;

    /// Returns the free space that the engine needs to reclaim the space of removed rows, in bytes.
    fn reserve_bytes(&self) -> u64 {
        0
    }

    /// Tells the engine whether the replica is refusing updates for lack of disk space. If so, a compaction
    /// is worthwhile even if it frees only a little.
    fn set_short_of_space(&mut self, is_short: bool) {
        let _ = is_short;
    }
}

/// The statistics of a storage engine. The counters start at zero when it is opened.
#[derive(Debug, Default)]
pub struct EngineStats {
    /// The present size of the files with the rows.
    pub bytes: AtomicU64,
    /// The total size of the files that checkpoints and compactions have written, including their parity
    /// data.
    pub written_bytes: AtomicU64,
    /// The number of failed reads and writes.
    pub errors: AtomicU64,
    /// The number of corrupted files that were repaired from their parity data.
    pub repaired_files: AtomicU64,
    /// How often corrupted rows were replaced by a peer's snapshot.
    pub replacements: AtomicU64,
}

impl fmt::Debug for dyn Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "an engine with {:?}", self.rows())
    }
}

/// Rows in memory.
#[derive(Debug, Default)]
pub struct MemoryRows(BTreeMap<Vec<u8>, Vec<u8>>);

impl MemoryRows {
    /// Returns an empty set of rows.
    pub fn empty() -> Arc<dyn Rows> {
        Arc::new(Self::default())
    }

    /// Returns the rows that result from applying an ingestion to `base`.
    pub fn from_ingestion(
        base: &Arc<dyn Rows>,
        ingestion: Ingestion,
    ) -> Result<Self, StorageError> {
        Ok(Self(Overlay::new(base, ingestion)?.range(all_keys()).collect()))
    }
}

impl Rows for MemoryRows {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.0.get(key).cloned()
    }

    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        Box::new(self.0.range(keys).map(|(key, row)| (key.clone(), row.clone())))
    }

    fn bytes(&self) -> u64 {
        self.0.iter().map(|(key, row)| (key.len() + row.len()) as u64).sum()
    }
}

/// Stands in for rows that were lost to corruption. Every read fails with the given error.
pub struct LostRows(pub ReadFailure);

impl Rows for LostRows {
    fn range(&self, _: Range<Vec<u8>>) -> EncodedRows<'_> {
        self.0.clone().unwind()
    }

    fn bytes(&self) -> u64 {
        0
    }
}

/// A view of `base` as if an ingestion had been applied to it. Only the changes are held in memory.
pub(crate) struct Overlay {
    changes: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    base: Arc<dyn Rows>,
}

impl Overlay {
    pub fn new(base: &Arc<dyn Rows>, ingestion: Ingestion) -> Result<Self, StorageError> {
        let mut changes = BTreeMap::new();
        catch_panic(|| {
            ingestion(base, &mut |key, row| {
                assert!(
                    changes.last_key_value().is_none_or(|(last, _)| *last < key),
                    "an ingestion writes keys in ascending order"
                );
                changes.insert(key, row);
                Ok(())
            })
        })?;

        Ok(Self { changes, base: Arc::clone(base) })
    }

    pub fn with_base(self, base: Arc<dyn Rows>) -> Self {
        Self { base, ..self }
    }
}

impl Rows for Overlay {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.changes.get(key).map_or_else(|| self.base.get(key), Clone::clone)
    }

    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        let changes = self.changes.range(keys.clone()).map(|(key, row)| (key.clone(), row.clone()));
        let base = self.base.range(keys).map(|(key, row)| (key, Some(row)));
        Box::new(Merge::new(changes, base).filter_map(|(key, row)| Some((key, row?))))
    }

    fn bytes(&self) -> u64 {
        self.base.bytes() + self.changes.values().flatten().map(Vec::len).sum::<usize>() as u64
    }
}

/// Returns a range with all keys that checkpoints use.
pub(crate) fn all_keys() -> Range<Vec<u8>> {
    vec![0]..vec![u8::MAX]
}

/// Keeps all rows in memory, and replaces one file with each ingestion. It uses only a [`Disk`], so a test
/// can cut the power at each of its steps.
pub(super) struct FileEngine {
    rows: Arc<dyn Rows>,
    /// The running ingestion, and the rows that it changes.
    running: Option<(Ingestion, Arc<dyn Rows>)>,
}

impl FileEngine {
    /// Loads the rows from the engine's file, which does not exist before the first ingestion.
    pub fn open(disk: &mut (impl Disk + ?Sized)) -> Result<Self, StorageError> {
        let path = disk.path(TABLES);
        let Some(bytes) = disk.read(TABLES).map_err(super::disk::io_error("read it", &path))?
        else {
            return Ok(Self { rows: MemoryRows::empty(), running: None });
        };

        let intact = bytes.split_last_chunk().filter(|(rows, sum)| checksum(rows) == **sum);
        let rows = intact.and_then(|(rows, _)| postcard::from_bytes(rows).ok());
        let rows = rows.ok_or_else(|| corrupt(&path, 0, "the checkpoint is damaged"))?;
        Ok(Self { rows: Arc::new(MemoryRows(rows)), running: None })
    }

    fn write(&mut self, disk: &mut dyn Disk, rows: MemoryRows) -> Result<(), StorageError> {
        let bytes = postcard::to_vec(&rows.0).expect("it has only bytes");
        replace_atomically(disk, TABLES, &[&bytes, &checksum(&bytes)])?;
        self.rows = Arc::new(rows);
        Ok(())
    }
}

impl Engine for FileEngine {
    fn rows(&self) -> Arc<dyn Rows> {
        Arc::clone(&self.rows)
    }

    fn begin(&mut self, ingestion: Ingestion) {
        self.running = Some((ingestion, self.rows()));
    }

    fn begin_replacement(&mut self, ingestion: Ingestion) {
        self.running = Some((ingestion, MemoryRows::empty()));
    }

    fn finish(&mut self, disk: &mut dyn Disk, _wait: bool) -> Option<Result<(), StorageError>> {
        let (ingestion, base) = self.running.take()?;
        Some(MemoryRows::from_ingestion(&base, ingestion).and_then(|rows| self.write(disk, rows)))
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32fast::hash(bytes).to_le_bytes()
}
