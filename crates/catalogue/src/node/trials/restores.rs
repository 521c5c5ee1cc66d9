//! Trials of restores: each state is a backup. The models `restore*` continue in such a timeline.

use super::{Outcome, STRANGER, Trial, visit};
use crate::application::{Application, Payload, Tags};
use chinwag_models::mutants::{CopyBug, DriverMutation};
use chinwag_proto::{
    EARLIER_TIMELINES_MAX, GAP_NUMBERS, Membership, Replica, ReplicaId, ReplicaManager, Timeline,
    Timestamp,
};

/// A timeline after those of the models.
pub(super) const LATER: Timeline = Timeline { start: 1 << 50, random: 1 };

impl Trial<'_> {
    pub(super) fn try_restores(&self) -> Outcome {
        let backup = &self.after.replica;
        let restored = self.try_restore(LATER)?;
        self.try_install(backup, restored.clone(), false)?;
        if !self.has_entered() {
            return Ok(());
        }
        // The clock of this restore is wrong.
        self.try_restore(Timeline { start: 0, ..LATER })?;
        self.try_orphans()?;
        self.try_readers(&restored)?;

        let mut last = restored;
        for _ in 0..EARLIER_TIMELINES_MAX {
            last = self.restore(last, LATER);
        }
        let kept = backup.replica_ts().with(ReplicaId(0), 1);
        let is_right =
            last.is_sound() && last.keeps(LATER, &kept) && !last.keeps(backup.timeline(), &kept);
        ensure!(is_right, "remembers the wrong timelines after many restores");
        Ok(())
    }

    fn restore(
        &self,
        mut backup: Replica<Application>,
        timeline: Timeline,
    ) -> Replica<Application> {
        if self.driver == DriverMutation::Copy(CopyBug::RestoreDropsBlocked) {
            let log = &mut backup.causal.log;
            log.wake(&Timestamp::zero(1), &Timestamp::from_iter([LATER.start; 2]));
        }
        let node =
            ReplicaManager::new(ReplicaId(0), Membership::of(1)).with_rules(self.node.rules());
        node.restore(backup, timeline, "restored", u32::MAX)
    }

    fn try_restore(&self, timeline: Timeline) -> Result<Replica<Application>, String> {
        let backup = &self.after.replica;
        let new = self.restore(backup.clone(), timeline);

        let all: Tags = self.ghost.records().map(|record| record.update.op.tag).collect();
        let order = &new.value().order;
        let has_all = Tags::of(order) == all && order.len() == all.0.count_ones() as usize;
        ensure!(has_all, "has {all:?}, and a restore of it applies {:?}", Tags::of(order));

        let group = self.node.group(&new);
        let is_alone = group.members().map(|(name, _)| name).eq(group.owner_of(u32::MAX))
            && group.entries[0].generation == new.member_epoch().generation
            && group.entries[0].address == "restored";
        let is_fresh = new.is_sound()
            && new.leave().is_none()
            && new.votes().accepted.is_none()
            && new.period_of(ReplicaId(0)) == backup.period();
        ensure!(is_alone && is_fresh, "is restored with other members, a vote or another period");

        let old = backup.timeline();
        let kept = backup.replica_ts();
        let skips = kept.entries().all(|(origin, count)| {
            let lost = kept.with(origin, count + 1);
            new.value_ts().get(origin) >= count + GAP_NUMBERS
                && new.has_lost(&lost)
                && !new.keeps(old, &lost)
        });
        ensure!(
            skips && new.timeline() > old,
            "uses the numbers of lost updates again after a restore"
        );
        // Positions that run ahead of the clock would fall with the next restore of an older backup.
        let follows_clock = timeline != LATER || new.value_ts().ordered() == LATER.start;
        ensure!(follows_clock, "does not continue its positions at the time of a restore");

        let sibling = Timeline { random: 2, ..new.timeline() };
        let is_right = new.keeps(old, kept)
            && !new.has_lost(kept)
            && new.keeps(new.timeline(), new.value_ts())
            && new.keeps(sibling, kept) == (kept.weight() == 0);
        ensure!(is_right, "refuses the wrong sessions after a restore");
        Ok(new)
    }

    /// A reader gives up its data for a restored copy, unless it has a further record or another timeline.
    fn try_readers(&self, restored: &Replica<Application>) -> Outcome {
        let backup = &self.after.replica;
        let mut ahead = backup.clone();
        let update = visit(Payload::Noop, backup.period(), Timestamp::zero(1));
        self.add_record(&mut ahead, ReplicaId(0), update);
        let sibling = self.restore(backup.clone(), Timeline { random: 2, ..LATER });

        let keeps_data = [backup, &ahead, &sibling]
            .map(|reader| ReplicaManager::holds_lost_records(reader, restored));
        ensure!(keeps_data == [false, true, true], "misjudges which readers have lost records");
        Ok(())
    }

    /// A record takes effect although it depends on a member or a gap that the backup does not know. A false
    /// dependency raises no number.
    fn try_orphans(&self) -> Outcome {
        for (count, is_true) in
            [(1, true), (LATER.start + GAP_NUMBERS, true), (2 * LATER.start, false)]
        {
            let mut backup = self.after.replica.clone();
            let orphan =
                visit(Payload::Noop, backup.period(), Timestamp::zero(1).with(STRANGER, count));
            self.add_record(&mut backup, ReplicaId(0), orphan);
            let is_applied = self.restore(backup, LATER).pending_count() == 0;
            ensure!(is_applied == is_true, "misjudges the lost dependency {count} in a restore");
        }
        Ok(())
    }
}
