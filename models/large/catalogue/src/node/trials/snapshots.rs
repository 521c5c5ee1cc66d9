//! Trials of snapshots. A *trial* tries further inputs on a clone of a replica: see `mod.rs`.
//!
//! The states before and after a step play two members, one of which is behind, and each tries to install a
//! snapshot of the other.

use super::{Outcome, Trial};
use crate::application::{Application, Tags};
use chinwag_proto::{
    membership::{ClusterSecret, MemberName},
    node::DurableState,
    ordered::{AcceptorState, View},
};

impl Trial<'_> {
    /// Tries the current state as a snapshot for a read replica, for a new member and for an existing member.
    pub(super) fn try_snapshots(&self) -> Outcome {
        let [before, after] = [&self.before.durable, &self.after.durable];
        let mut snapshot = after.clone();
        self.read_replica().adopt_snapshot(&mut snapshot);
        let blank_acceptor =
            AcceptorState { view: View::first_in_epoch(after.epoch()), ..AcceptorState::default() };
        let is_blank = snapshot.leave_request().is_none() && *snapshot.acceptor() == blank_acceptor;
        ensure!(is_blank, "passes its acceptor state or its leave to a read replica");

        self.read_replica().promote(&mut snapshot, MemberName { id: self.node.id, generation: 7 });
        let has_barrier = snapshot.acceptor().barrier == after.replica_ts().ordered();
        ensure!(has_barrier, "lets a new member record updates before an immediate one");
        if self.node.is_read_replica() {
            return Ok(());
        }

        self.try_install(
            before,
            snapshot.clone(),
            self.is_member() && before.timeline() == after.timeline(),
        )?;
        if self.is_member() {
            self.try_summaries()?;
            let is_recent = before.epoch() == after.epoch()
                && before.gaps() == after.gaps()
                && before.replica_ts().covers(after.discarded());
            self.try_install(after, before.clone(), is_recent)?;
        }

        // A member that has skipped the sequence numbers of a lost peer refuses a snapshot whose source has
        // not skipped them yet.
        if let Some(gap) = after.gaps().get(before.gaps().len())
            && gap.last == before.count_of(gap.origin)
        {
            let mut ahead = before.clone();
            ahead.commit(self.node.rules(), &chinwag_proto::node::Change::PassGap { gap: *gap });
            self.try_install(&ahead, before.clone(), /* is_usable */ false)?;
        }

        // A snapshot from another cluster is refused.
        snapshot.history.secret = Some(ClusterSecret::default());
        self.try_install(after, snapshot, /* is_usable */ false)
    }

    /// Tries the repair of a corrupt member, which has only a *summary*: its own state without the value. The
    /// state before the step plays its checkpoint, and the step's changes play its journal.
    fn try_summaries(&self) -> Outcome {
        let [before, after] = [&self.before.durable, &self.after.durable];
        let mut own = before.summary_with_log();
        for change in &self.fx.journal {
            own.commit_to_summary(self.node.rules(), change);
        }

        let keeps_promises = own.acceptor() == after.acceptor()
            && own.leave_request() == after.leave_request()
            && own.configuration() == after.configuration();
        ensure!(keeps_promises, "forgets a promise in its summary");

        let is_recent = before.epoch() == after.epoch() && before.gaps() == after.gaps();
        self.try_install(&own, before.clone(), is_recent)?;

        // Without its log, the member needs a snapshot that has all of its records.
        let has_all = is_recent && before.replica_ts() == after.replica_ts();
        self.try_install(&after.summary(), before.clone(), has_all)
    }

    /// Checks that a member in state `own` accepts the snapshot if and only if `is_usable` is set. Afterwards
    /// it must have the updates of both states, and its own identity and promises.
    pub(super) fn try_install(
        &self,
        own: &DurableState<Application>,
        mut snapshot: DurableState<Application>,
        is_usable: bool,
    ) -> Outcome {
        let result = self.node.install_snapshot(&mut snapshot, own).map(drop);
        ensure!(
            result.is_ok() == is_usable,
            "answers {result:?} to a snapshot of epoch {}",
            snapshot.epoch()
        );
        if !is_usable {
            return Ok(());
        }

        let both = &self.after.durable;
        let has_all = snapshot.is_sound()
            && snapshot.replica_ts() == both.replica_ts()
            && snapshot.value().order.len() == both.value().order.len()
            && Tags::from_slice(&snapshot.value().order) == self.ghost.applied();
        ensure!(has_all, "loses or duplicates an update with a snapshot");

        let keeps_promises = if snapshot.epoch() == own.epoch() {
            snapshot.acceptor() == own.acceptor() && snapshot.leave_request() == own.leave_request()
        } else {
            let AcceptorState { view, accepted, barrier } = snapshot.acceptor();
            *view == View::first_in_epoch(snapshot.epoch())
                && accepted.is_none()
                && *barrier >= own.acceptor().barrier
                && snapshot.leave_request() == own.leave_request().and(both.leave_request())
        };
        let is_same = snapshot.member_epoch().generation == own.member_epoch().generation;
        ensure!(
            keeps_promises && is_same,
            "changes its name, its acceptor state or its leave with a snapshot"
        );
        Ok(())
    }
}
