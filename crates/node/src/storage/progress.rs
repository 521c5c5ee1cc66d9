//! Reports how far a command has read the rows of a replica. The command draws the progress bar.

use chinwag_proto::storage::{EncodedRows, Rows};
use std::{ops::Range, sync::Arc};

/// A callback that receives the number of bytes read since its previous call. Any thread can call it.
pub type Progress = Arc<dyn Fn(u64) + Send + Sync>;

/// Returns a [`Progress`] that does nothing.
pub fn no_progress() -> Progress {
    Arc::new(|_| {})
}

/// Wraps `rows` so that a range scan reports the size of each row to `progress`.
pub fn with_progress(rows: Arc<dyn Rows>, progress: &Progress) -> Arc<dyn Rows> {
    Arc::new(ReportingRows { rows, progress: Arc::clone(progress) })
}

struct ReportingRows {
    rows: Arc<dyn Rows>,
    progress: Progress,
}

impl Rows for ReportingRows {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.rows.get(key)
    }

    fn range(&self, keys: Range<Vec<u8>>) -> EncodedRows<'_> {
        let report =
            |(key, row): &(Vec<u8>, Vec<u8>)| (self.progress)((key.len() + row.len()) as u64);
        Box::new(self.rows.range(keys).inspect(report))
    }

    fn bytes(&self) -> u64 {
        self.rows.bytes()
    }
}
