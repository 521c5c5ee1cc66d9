//! Simulates corruption on disk: some rows of the storage engine become unreadable.
//!
//! Only the reads of a host, the production code that runs a replica, fail. The simulator's checks can still
//! read the rows, so they know which data must not be lost.

use crate::{machine::disk::SharedCell, random::Random};
use chinwag_node::storage::{Disk, Engine, Ingestion, StorageError};
use chinwag_proto::storage::{EncodedRows, ReadFailure, Rows};
use std::{cell::Cell, ops::Range, sync::Arc};

thread_local! {
    /// True while this thread runs the code of a host, and false while it runs a check.
    static IS_HOST: Cell<bool> = const { Cell::new(false) };
}

/// The damage of a disk. It outlasts restarts, until the engine replaces all rows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Damage {
    /// Selects the damaged keys.
    pub seed: u64,
    /// The share of keys that are damaged, in thousandths.
    pub permille: u64,
    /// Whether the engine has noticed the damage, in a read or in a background scan (a scrub).
    pub is_found: bool,
}

/// Runs `call` as the code of a host, so that its reads of damaged rows fail.
pub(crate) fn as_host<T>(call: impl FnOnce() -> T) -> T {
    IS_HOST.set(true);
    let result = call();
    IS_HOST.set(false);
    result
}

/// An engine whose rows can be damaged.
pub(crate) struct DamagedEngine {
    engine: Box<dyn Engine>,
    rows: Arc<DamagedRows>,
    /// Whether the write in progress replaces all rows, and so removes the damage.
    is_replacing: bool,
}

struct DamagedRows {
    rows: Arc<dyn Rows>,
    damage: SharedCell<Damage>,
}

impl DamagedEngine {
    pub fn new(engine: Box<dyn Engine>, damage: SharedCell<Damage>) -> Self {
        Self {
            rows: Arc::new(DamagedRows { rows: engine.rows(), damage }),
            engine,
            is_replacing: false,
        }
    }
}

impl Engine for DamagedEngine {
    fn rows(&self) -> Arc<dyn Rows> {
        self.rows.clone()
    }

    fn begin(&mut self, ingestion: Ingestion) {
        let base = self.rows();
        self.is_replacing = false;
        self.engine.begin(Box::new(move |_, out| ingestion(&base, out)));
    }

    fn begin_replacement(&mut self, ingestion: Ingestion) {
        self.is_replacing = true;
        self.engine.begin_replacement(ingestion);
    }

    fn finish(&mut self, disk: &mut dyn Disk, wait: bool) -> Option<Result<(), StorageError>> {
        let result = self.engine.finish(disk, wait)?;
        if result.is_ok() {
            let damage = self.rows.damage.clone();
            if self.is_replacing {
                damage.take();
            }
            self.rows = Arc::new(DamagedRows { rows: self.engine.rows(), damage });
        }
        Some(result)
    }

    fn check(&self) -> Result<(), StorageError> {
        if self.rows.damage.lock().is_found { Err(failure().into()) } else { Ok(()) }
    }
}

impl DamagedRows {
    /// Unwinds with a read failure if a host is reading a damaged row.
    fn check_readable(&self, key: &[u8]) {
        let mut damage = self.damage.lock();
        if IS_HOST.get() && damage.hits(key) {
            damage.is_found = true;
            failure().unwind();
        }
    }
}

impl Damage {
    /// Returns whether the row with this key is damaged.
    fn hits(&self, key: &[u8]) -> bool {
        let hash =
            || key.iter().fold(0, |hash: u64, byte| hash.wrapping_mul(257) ^ u64::from(*byte));
        self.permille > 0 && Random::from_seeds(&[self.seed, hash()]).chance(self.permille)
    }
}

impl Rows for DamagedRows {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.rows.get(key).inspect(|_| self.check_readable(key))
    }

    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        Box::new(self.rows.range(keys).inspect(|(key, _)| self.check_readable(key)))
    }

    fn bytes(&self) -> u64 {
        self.rows.bytes()
    }
}

fn failure() -> ReadFailure {
    ReadFailure::new("a row is damaged")
}
