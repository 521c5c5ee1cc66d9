//! Long absences: a replica trims its log although a member lacks the records, and that member returns by a
//! copy. The runtime decides when a log is too long, and transfers the copy.
//!
//! An absent member stays a member and a voter. No timeout can make a step here unsafe.

use super::{ManagerState, ReplicaManager};
use crate::{Change, CopyRefusal, Effects, GroupReport, Replica, Service, Timestamp};

impl ReplicaManager {
    /// Returns the part of the records in `wanted` that the replica may remove from its log.
    pub fn trimmable<S: Service>(&self, replica: &Replica<S>, wanted: &Timestamp) -> Timestamp {
        let Some(group) = replica.group() else { return self.membership.zero() };
        let mut upto = self.rules.trimmable(&group.cut, replica.replica_ts());
        upto.meet(wanted);
        upto
    }

    /// Removes the records in `wanted` from the log, as far as that is safe and fits into one step.
    pub fn on_trim<S: Service>(
        &self,
        state: &mut ManagerState<S>,
        wanted: &Timestamp,
        fx: &mut Effects<S>,
    ) {
        let replica = &state.replica;
        let upto = self.trimmable(replica, wanted);
        let upto = self.pacing(&state.claimed).part_of(&upto, &replica.causal);
        if !replica.discarded().covers(&upto) {
            self.commit(state, Change::Trim { upto }, fx);
        }
    }

    /// Returns whether gossip with this report cannot bring the replica up to date, but a copy of its sender
    /// can. Another peer may still have the missing records.
    pub fn needs_copy<S: Service>(&self, replica: &Replica<S>, report: &GroupReport) -> bool {
        let lacks = |trimmed| self.rules.needs_copy(trimmed, replica.replica_ts());
        report.trimmed.as_ref().is_some_and(lacks)
    }

    /// Turns the copy of a peer into the next state of this member, whose present state is `own`. Returns the
    /// change that has added the records of `own` to the copy.
    ///
    /// The runtime must make the copy durable before the member handles any further input, and then start
    /// with it as after a crash.
    ///
    /// # Panics
    ///
    /// With an [`Interruption`](crate::Interruption) as the payload, if the service panics.
    pub fn continue_with_copy<S: Service>(
        &self,
        copy: &mut Replica<S>,
        own: &Replica<S>,
    ) -> Result<Change<S>, CopyRefusal> {
        copy.continue_as(self.rules, self.id, own)
    }
}
