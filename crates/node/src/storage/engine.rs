//! The interface of the storage engine, and the engine for simulated disks. `chinwag-runtime` has the
//! deployed one.

use crate::storage::{
    Disk, RowSink, StorageError, background::catch_panic, disk::replace_on, journal_file::corrupt,
};
use chinwag_proto::{EncodedRows, Merge, ReadFailure, Rows};
use std::{
    collections::BTreeMap,
    fmt,
    ops::Range,
    sync::{Arc, atomic::AtomicU64},
};

/// The name of the engine's data in a data directory.
pub const TABLES: &str = "tables";

/// Writes changes to the present rows, which it gets as its first argument.
pub type Ingestion =
    Box<dyn FnOnce(&Arc<dyn Rows>, &mut RowSink<'_>) -> Result<(), StorageError> + Send>;

/// A durable, ordered map from bytes to bytes, which changes by one [`Ingestion`] at a time.
///
/// An ingestion is atomic: after a power failure, the engine has all of its changes or none.
pub trait Engine: Send {
    /// Returns the rows after the last finished ingestion. Later ones do not change the result.
    fn rows(&self) -> Arc<dyn Rows>;

    /// Begins an ingestion. No other one is running.
    fn begin(&mut self, ingestion: Ingestion);

    /// Begins an ingestion that replaces all rows, and reads none of them. Earlier results of
    /// [`Engine::rows`] can fail after its end.
    fn begin_replacement(&mut self, ingestion: Ingestion);

    /// See [`Storage::check`](super::Storage::check).
    fn check(&self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Returns the figures that the engine keeps up to date.
    fn stats(&self) -> Arc<EngineStats> {
        Arc::default()
    }

    /// Returns the result of the running ingestion, or `None` if it has not ended and `wait` is false. After
    /// `Ok`, the changes are durable. [`StorageError::is_undone`] tells whether an error has changed nothing.
    fn finish(&mut self, disk: &mut dyn Disk, wait: bool) -> Option<Result<(), StorageError>>;

    /// Returns the free space that the engine needs to reclaim the space of removed rows, in bytes.
    fn reserve_bytes(&self) -> u64 {
        0
    }

    /// Tells whether updates are refused for lack of space, so that any removed row is worth reclaiming.
    fn set_short_of_space(&mut self, is_short: bool) {
        let _ = is_short;
    }
}

/// The figures of an engine since it was opened.
#[derive(Debug, Default)]
pub struct EngineStats {
    /// The present size of the files with the rows.
    pub bytes: AtomicU64,
    /// The size of all files that checkpoints and compactions have completed, with their parity.
    pub written_bytes: AtomicU64,
    /// The failed reads and writes.
    pub errors: AtomicU64,
    /// The files that their parity has repaired.
    pub repaired_files: AtomicU64,
    /// How often a copy has replaced damaged rows.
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
    /// Returns a snapshot without rows.
    pub fn none() -> Arc<dyn Rows> {
        Arc::new(Self::default())
    }

    /// Returns the rows after an ingestion.
    pub fn after(base: &Arc<dyn Rows>, ingestion: Ingestion) -> Result<Self, StorageError> {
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

/// Rows that are lost. Each read fails.
pub struct LostRows(pub ReadFailure);

impl Rows for LostRows {
    fn range(&self, _: Range<Vec<u8>>) -> EncodedRows<'_> {
        self.0.clone().unwind()
    }

    fn bytes(&self) -> u64 {
        0
    }
}

/// The rows that an ingestion would leave. Only its changes are in memory.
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
                    "keys ascend"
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
    /// Reads the file. There is none before the first ingestion.
    pub fn open(disk: &mut (impl Disk + ?Sized)) -> Result<Self, StorageError> {
        let path = disk.path(TABLES);
        let Some(bytes) = disk.read(TABLES).map_err(super::disk::io_error("read it", &path))?
        else {
            return Ok(Self { rows: MemoryRows::none(), running: None });
        };
        let intact = bytes.split_last_chunk().filter(|(rows, sum)| checksum(rows) == **sum);
        let rows = intact.and_then(|(rows, _)| postcard::from_bytes(rows).ok());
        let rows = rows.ok_or_else(|| corrupt(&path, 0, "the checkpoint is damaged"))?;
        Ok(Self { rows: Arc::new(MemoryRows(rows)), running: None })
    }

    fn write(&mut self, disk: &mut dyn Disk, rows: MemoryRows) -> Result<(), StorageError> {
        let bytes = postcard::to_allocvec(&rows.0).expect("it has only bytes");
        replace_on(disk, TABLES, &[&bytes, &checksum(&bytes)])?;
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
        self.running = Some((ingestion, MemoryRows::none()));
    }

    fn finish(&mut self, disk: &mut dyn Disk, _wait: bool) -> Option<Result<(), StorageError>> {
        self.running
            .take()
            .map(|(ingestion, base)| self.write(disk, MemoryRows::after(&base, ingestion)?))
    }
}

fn checksum(bytes: &[u8]) -> [u8; 4] {
    crc32fast::hash(bytes).to_le_bytes()
}
