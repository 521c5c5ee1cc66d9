//! The *summary* of a replica: its configuration, consensus promises and timestamps, without its value.
//!
//! A member whose data is damaged keeps only its summary, and handles no input until it has a peer's
//! snapshot. The summary counts the lost records as discarded, so `membership/snapshot.rs` accepts only a
//! snapshot that includes all of them. The member therefore never reuses a sequence number or forgets a
//! promise.

use crate::{
    Rules,
    node::{Change, DurableState},
    service::Service,
};
use std::sync::Arc;

impl<S: Service> DurableState<S> {
    /// Returns the summary, as a state with the initial value and an empty log. This reads no table from
    /// disk.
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
        summary.acceptor = self.acceptor.clone();
        summary
    }

    /// Returns the summary together with the log, which can have records that no peer has.
    pub fn summary_with_log(&self) -> Self {
        let mut summary = self.summary();
        summary.causal.log = self.causal.log.clone();
        summary
    }

    /// Returns the summary together with the value, to salvage a replica whose log is damaged. All received
    /// records count as applied.
    pub fn without_log(self) -> Self {
        let mut summary = self.summary();
        summary.causal.value_ts = self.causal.replica_ts;
        summary.causal.value = self.causal.value;
        summary
    }

    /// Replays a change from the journal on a summary, without applying or discarding any record.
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
            Change::JoinView { .. }
            | Change::Accept { .. }
            | Change::RaiseBarrier { .. }
            | Change::EnterEpoch { .. }
            | Change::Leave { .. } => self.commit(rules, change),
        }
    }
}
