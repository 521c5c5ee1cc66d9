//! The *summary* of a replica: its group, its votes and its timestamps, without its value.
//!
//! A member whose data are damaged keeps only its summary, and handles no input until it has a copy. In the
//! summary, the lost records count as discarded. So `copying.rs` accepts only a copy that has all of them,
//! and the member never reuses a number or forgets a vote.

use super::{Change, Replica};
use crate::{Rules, Service};
use std::sync::Arc;

impl<S: Service> Replica<S> {
    /// Returns the summary. It reads no table, and has the initial value and an empty log.
    pub fn summary(&self) -> Self {
        let mut summary = Self::empty(self.replica_ts().len());
        summary.causal.replica_ts = self.replica_ts().clone();
        summary.causal.everywhere = self.everywhere().clone();
        summary.causal.log.discarded = self.replica_ts().clone();
        summary.causal.log.gaps = self.gaps().to_vec();
        summary.history.secret = self.history.secret;
        summary.history.digests.clone_from(&self.history.digests);
        summary.history.outvoted_by.clone_from(&self.history.outvoted_by);
        summary.membership_state = self.membership_state.clone();
        summary.votes = self.votes.clone();
        summary
    }

    /// Returns the summary together with the log, which can have records that no peer has.
    pub fn summary_with_log(&self) -> Self {
        let mut summary = self.summary();
        summary.causal.log = self.causal.log.clone();
        summary
    }

    /// Returns the summary together with the value, for a salvage. All received records count as applied.
    pub fn without_log(self) -> Self {
        let mut summary = self.summary();
        summary.causal.value_ts = self.causal.replica_ts;
        summary.causal.value = self.causal.value;
        summary
    }

    /// Makes a change of the journal in a summary. It applies no record, and discards none.
    pub fn commit_to_summary(&mut self, rules: &Rules, change: &Change<S>) {
        match change {
            Change::Log { replica_ts, records } => {
                for record in records {
                    self.causal.log.insert(Arc::clone(record));
                }
                self.causal.replica_ts.merge(replica_ts);
                self.widen_to(self.replica_ts().len());
            }
            Change::PassGap { gap } => {
                self.causal.replica_ts.set(gap.origin, gap.end);
                self.causal.log.skip(*gap);
            }
            Change::Discard { .. } | Change::Trim { .. } => {}
            Change::Join { .. }
            | Change::Accept { .. }
            | Change::RaiseBarrier { .. }
            | Change::Enter { .. }
            | Change::Leave { .. } => self.commit(rules, change),
        }
    }
}
