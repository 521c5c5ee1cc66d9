//! Keeps the log bounded while a member is absent for a long time. A replica *trims* its log, which removes
//! records that the absent member lacks, and that member later catches up from a snapshot. The runtime
//! decides when a log is too long, and transfers the snapshot.
//!
//! An absent member remains a member and still counts for the size of a quorum, so safety never depends on a
//! timeout.
//!
//! The limit is the setting `backlog_records_max` (`settings.rs`), and `snapshot.rs` installs the snapshot.

use crate::{
    Effects,
    causal::Timestamp,
    membership::{ConfigurationReport, SnapshotRefusal},
    node::{Change, DurableState, ReplicaNode, ReplicaState},
    service::Service,
};

impl ReplicaNode {
    /// Returns the timestamp up to which the replica may trim its log. It is at most `wanted`.
    pub fn trimmable<S: Service>(
        &self,
        replica: &DurableState<S>,
        wanted: &Timestamp,
    ) -> Timestamp {
        let Some(configuration) = replica.configuration() else { return self.membership.zero() };
        let mut upto = self.rules.trimmable(&configuration.cut, replica.replica_ts());
        upto.meet(wanted);
        upto
    }

    /// Removes the records in `wanted` from the log, as far as that is safe and fits into one step.
    pub fn on_trim<S: Service>(
        &self,
        state: &mut ReplicaState<S>,
        wanted: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.durable;
        let upto = self.trimmable(replica, wanted);
        let upto = self.pacing(&state.claimed).discardable_part(&upto, &replica.causal);
        if !replica.discarded().covers(&upto) {
            self.commit(state, Change::Trim { upto }, fx);
        }
    }

    /// Returns whether the sender of `report` has trimmed records that this replica lacks, so that only its
    /// snapshot can help. Another peer may still have the records.
    pub fn needs_snapshot<S: Service>(
        &self,
        replica: &DurableState<S>,
        report: &ConfigurationReport,
    ) -> bool {
        let lacks = |trimmed| self.rules.needs_snapshot(trimmed, replica.replica_ts());
        report.trimmed.as_ref().is_some_and(lacks)
    }

    /// Turns the snapshot of a peer into the next state of this member, whose current state is `own`. Returns
    /// the change that has added the records of `own` to the snapshot.
    ///
    /// The runtime must make the snapshot durable before the member handles any further input, and then
    /// restart the member from the snapshot, as after a crash.
    ///
    /// # Panics
    ///
    /// With an [`Interruption`](crate::service::Interruption) as the payload, if the service panics.
    pub fn install_snapshot<S: Service>(
        &self,
        snapshot: &mut DurableState<S>,
        own: &DurableState<S>,
    ) -> Result<Change<S>, SnapshotRefusal> {
        snapshot.continue_as(self.rules, self.id, own)
    }
}
