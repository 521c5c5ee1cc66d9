//! Keeps the timestamps in a value meaningful after a restore into a smaller cluster. `restoring.rs` makes
//! the rest of the restored state.
//!
//! For example, the value stores `[0,0,4]`, and the restored cluster has two entries. Stored timestamps are
//! never rewritten, and no session of that cluster could cover this one. So the service gets timestamps with
//! five entries: three retired ones, and then the two of the cluster. A join can still add an entry at the
//! end.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// The value timestamp of the backup, as the service saw it, at the latest restore into a smaller cluster.
///
/// Empty without such a restore. Only an operator can make it grow: each such restore adds the entries of
/// the larger cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct RetiredEntries(Vec<u64>);

impl RetiredEntries {
    /// Retires all entries of the cluster that had this value timestamp.
    pub fn retire(&mut self, value_ts: &Timestamp) {
        self.0 = self.translate(value_ts).counts().collect();
    }

    /// Returns the timestamp that the service gets for `ts`. One result covers another exactly if the
    /// arguments do.
    #[inline]
    pub fn translate<'a>(&self, ts: &'a Timestamp) -> Cow<'a, Timestamp> {
        if self.0.is_empty() {
            return Cow::Borrowed(ts);
        }
        // A restore skips numbers of ordered updates too, so every session that has read from the restored
        // cluster counts some. A new session counts none, and must not replace data that it has not seen.
        let has_seen_backup = ts.ordered() > 0;
        Cow::Owned(ts.prefixed(self.0.iter().map(|count| if has_seen_backup { *count } else { 0 })))
    }
}
