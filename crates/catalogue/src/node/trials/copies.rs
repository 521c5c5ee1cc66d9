//! Trials of copies. The states before and after a step stand for two members, one of which is behind.

use super::{Outcome, Trial};
use crate::application::{Application, Tags};
use chinwag_proto::{ClusterSecret, MemberName, Replica, View, Votes};

impl Trial<'_> {
    pub(super) fn try_copies(&self) -> Outcome {
        let [before, after] = [&self.before.replica, &self.after.replica];
        let mut copy = after.clone();
        self.reader().adopt_copy(&mut copy);
        let no_votes = Votes { view: View::first_of(after.epoch()), ..Votes::default() };
        let is_blank = copy.leave().is_none() && *copy.votes() == no_votes;
        ensure!(is_blank, "passes its votes or its leave to a reader");
        self.reader().promote(&mut copy, MemberName { id: self.node.id, generation: 7 });
        let has_barrier = copy.votes().barrier == after.replica_ts().ordered();
        ensure!(has_barrier, "lets a new member record updates before an immediate one");
        if self.node.is_reader() {
            return Ok(());
        }

        self.try_install(
            before,
            copy.clone(),
            self.is_member() && before.timeline() == after.timeline(),
        )?;
        if self.is_member() {
            self.try_summaries()?;
            let is_recent = before.epoch() == after.epoch()
                && before.gaps() == after.gaps()
                && before.replica_ts().covers(after.discarded());
            self.try_install(after, before.clone(), is_recent)?;
        }
        if let Some(gap) = after.gaps().get(before.gaps().len())
            && gap.last == before.count_of(gap.origin)
        {
            let mut ahead = before.clone();
            ahead.commit(self.node.rules(), &chinwag_proto::Change::PassGap { gap: *gap });
            self.try_install(&ahead, before.clone(), false)?;
        }
        copy.history.secret = Some(ClusterSecret::default());
        self.try_install(after, copy, false)
    }

    /// The state before the step is the checkpoint of a damaged member, and the step is in its journal.
    fn try_summaries(&self) -> Outcome {
        let [before, after] = [&self.before.replica, &self.after.replica];
        let mut own = before.summary_with_log();
        for change in &self.fx.journal {
            own.commit_to_summary(self.node.rules(), change);
        }
        let keeps_promises = own.votes() == after.votes()
            && own.leave() == after.leave()
            && own.group() == after.group();
        ensure!(keeps_promises, "forgets a promise in its summary");
        let is_recent = before.epoch() == after.epoch() && before.gaps() == after.gaps();
        self.try_install(&own, before.clone(), is_recent)?;
        // Without its log, the member needs a copy with all of its records.
        let has_all = is_recent && before.replica_ts() == after.replica_ts();
        self.try_install(&after.summary(), before.clone(), has_all)
    }

    /// A member that installs a copy has the updates of both, and keeps its own place and promises.
    pub(super) fn try_install(
        &self,
        own: &Replica<Application>,
        mut copy: Replica<Application>,
        fits: bool,
    ) -> Outcome {
        let result = self.node.continue_with_copy(&mut copy, own).map(drop);
        ensure!(result.is_ok() == fits, "answers {result:?} to a copy of epoch {}", copy.epoch());
        if !fits {
            return Ok(());
        }
        let both = &self.after.replica;
        let has_all = copy.is_sound()
            && copy.replica_ts() == both.replica_ts()
            && copy.value().order.len() == both.value().order.len()
            && Tags::of(&copy.value().order) == self.ghost.applied();
        ensure!(has_all, "loses or repeats an update with a copy");
        let keeps_place = if copy.epoch() == own.epoch() {
            copy.votes() == own.votes() && copy.leave() == own.leave()
        } else {
            let Votes { view, accepted, barrier } = copy.votes();
            *view == View::first_of(copy.epoch())
                && accepted.is_none()
                && *barrier >= own.votes().barrier
                && copy.leave() == own.leave().and(both.leave())
        };
        let is_same = copy.member_epoch().generation == own.member_epoch().generation;
        ensure!(keeps_place && is_same, "changes its name, its votes or its leave with a copy");
        Ok(())
    }
}
