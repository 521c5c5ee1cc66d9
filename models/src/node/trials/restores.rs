//! Trials of restores: each state is a backup. The simulator runs the restored cluster.

use super::{Outcome, Trial, vote};
use crate::{
    application::{Application, Tags},
    mutants::{CopyBug, DriverMutation},
};
use chinwag_proto::{
    Effects, GAP_NUMBERS, GroupAction, GroupCommand, Membership, RESTORES_MAX, Replica, ReplicaId,
    ReplicaManager, Sequencing,
};

/// The lowest start of a restore. The runtime takes the time, which is above the numbers of a model.
const START: u64 = 1_000;

impl Trial<'_> {
    pub(super) fn try_restores(&self) -> Outcome {
        let backup = &self.after.replica;
        let entries = backup.replica_ts().len();
        let same = self.try_restore(entries, true)?;
        self.try_install(backup, same.clone(), false)?;
        if !self.has_entered() {
            return Ok(());
        }
        self.try_restore(entries, false)?;
        self.try_join(self.try_restore(1, true)?)?;

        let lost = backup.replica_ts().with(ReplicaId(0), backup.count_of(ReplicaId(0)) + 1);
        let mut last = same;
        for _ in 0..RESTORES_MAX {
            last = last.restored(entries, true, (0, START));
        }
        let is_merged = last.restores().len() == RESTORES_MAX && last.has_lost(&lost);
        ensure!(is_merged, "forgets a loss, or no restore, after many restores");
        Ok(())
    }

    fn try_restore(
        &self,
        entries: usize,
        same_cluster: bool,
    ) -> Result<Replica<Application>, String> {
        let backup = &self.after.replica;
        let mut source = backup.clone();
        if self.driver == DriverMutation::Copy(CopyBug::RestoreDropsBlocked) {
            backup.pending().for_each(|record| source.causal.log.mark_applied(&record));
        }
        let mut new = source.restored(entries, same_cluster, (0, START));
        // Another replica has proposed a higher start.
        let start = new.timeline() + 1;
        new.agree(start, true);

        let all: Tags = self.ghost.records().map(|record| record.update.op.tag).collect();
        let order = &new.value().order;
        let has_all = Tags::of(order) == all && order.len() == all.0.count_ones() as usize;
        ensure!(has_all, "has {all:?}, and a restore of it applies {:?}", Tags::of(order));
        let is_empty = new.is_sound() && new.log_len() == 0 && new.pending_count() == 0;
        let is_founding = new.member_epoch() == Default::default()
            && new.leave().is_none()
            && new.votes().accepted.is_none()
            && new.votes().view.epoch() == 0
            && new.period() == backup.period();
        ensure!(
            is_empty && is_founding,
            "is restored with a log, a group, a vote or another period"
        );
        ensure!(
            new.applied_ts().covers(backup.value_ts()),
            "is restored with data that nobody can replace"
        );

        let kept = backup.replica_ts();
        let margin = if backup.gaps().is_empty() { 1 } else { GAP_NUMBERS };
        let skips = new.value_ts().entries().all(|(_, count)| count == start)
            && kept.entries().all(|(origin, count)| {
                count + margin < start && new.has_lost(&kept.with(origin, count + 1))
            });
        ensure!(skips, "uses the numbers of lost updates again after a restore");
        let keeps_sessions = same_cluster && entries == kept.len() || kept.weight() == 0;
        let is_right = new.has_lost(kept) != keeps_sessions && !new.has_lost(new.value_ts());
        ensure!(is_right, "refuses the wrong sessions after a restore");
        Ok(new)
    }

    /// A member that joins a restored cluster skips the lost numbers too, and begins in its period.
    fn try_join(&self, restored: Replica<Application>) -> Outcome {
        let node =
            ReplicaManager::new(ReplicaId(0), Membership::of(1)).with_rules(self.node.rules());
        let action = GroupAction::Join { address: "new".into(), directory: 1 };
        let join = Sequencing::Command(GroupCommand { changes: 0, action });
        let mut state = node.start(restored.clone(), &mut Effects::default());
        node.handle(&mut state, vote(node.id, join), &mut Effects::default());
        let group = node.group(&state.replica);
        let period = restored.period();
        let is_right = state.replica.count_of(ReplicaId(1)) == restored.timeline()
            && group
                .members()
                .all(|(_, member)| [member.period, member.previous_period] == [period; 2]);
        ensure!(is_right, "gives old numbers or periods to a member that joins after a restore");
        Ok(())
    }
}
