//! Trials of restores, which treat each state as a backup. A *trial* tries further inputs on a clone of a
//! replica: see `mod.rs`.
//!
//! A restore begins a new *timeline*, a history of the cluster in which all updates beyond the backup are
//! lost. It skips a *gap* of sequence numbers, so that it never reuses the number of a lost update. The
//! trials check only the restored state, whereas the models `restore*` continue to run from it.

use super::{Outcome, Trial, UNKNOWN_REPLICA, trial_update};
use crate::application::{Application, Payload, Tags};
use chinwag_models::seeded_bugs::{DriverBug, SnapshotBug};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::{EARLIER_TIMELINES_MAX, GAP_NUMBERS, Membership, Timeline},
    node::{DurableState, ReplicaNode},
};

/// A timeline after those of the models.
pub(super) const LATER: Timeline = Timeline { start: 1 << 50, random: 1 };

impl Trial<'_> {
    pub(super) fn try_restores(&self) -> Outcome {
        let backup = &self.after.durable;
        let restored = self.try_restore(LATER)?;
        self.try_install(backup, restored.clone(), /* is_usable */ false)?;
        if !self.entered_epoch() {
            return Ok(());
        }

        // A restore must also work if the clock, which gives the start of the timeline, is far behind.
        self.try_restore(Timeline { start: 0, ..LATER })?;
        self.try_orphans()?;
        self.try_read_replicas(&restored)?;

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
        mut backup: DurableState<Application>,
        timeline: Timeline,
    ) -> DurableState<Application> {
        if self.driver == DriverBug::Snapshot(SnapshotBug::RestoreDropsBlocked) {
            let log = &mut backup.causal.log;
            log.wake(&Timestamp::zero(1), &Timestamp::from_iter([LATER.start; 2]));
        }

        let node = ReplicaNode::new(ReplicaId(0), Membership::new(1)).with_rules(self.node.rules());
        node.restore(backup, timeline, "restored", u32::MAX)
    }

    /// Restores the current state into `timeline`, checks the result and returns it.
    fn try_restore(&self, timeline: Timeline) -> Result<DurableState<Application>, String> {
        let backup = &self.after.durable;
        let new = self.restore(backup.clone(), timeline);

        let all: Tags = self.ghost.records().map(|record| record.update.op.tag).collect();
        let order = &new.value().order;
        let has_all = Tags::from_slice(order) == all && order.len() == all.0.count_ones() as usize;
        ensure!(
            has_all,
            "has received {all}, but a restore from its backup applies {}",
            Tags::from_slice(order)
        );

        let configuration = self.node.configuration(&new);
        let is_alone =
            configuration.members().map(|(name, _)| name).eq(configuration.owner_of(u32::MAX))
                && configuration.entries[0].generation == new.member_epoch().generation
                && configuration.entries[0].address == "restored";
        let is_fresh = new.is_sound()
            && new.leave_request().is_none()
            && new.acceptor().accepted.is_none()
            && new.period_of(ReplicaId(0)) == backup.period();
        ensure!(
            is_alone && is_fresh,
            "is restored with other members, acceptor state or another period"
        );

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

        // The positions of ordered updates must continue at the time of the restore. If they ran ahead of the
        // clock, a later restore of an older backup would make them go backwards.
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

    /// A read replica replaces its data by a snapshot of the restored cluster, unless it holds a record that
    /// the backup lacks or comes from a different restore.
    fn try_read_replicas(&self, restored: &DurableState<Application>) -> Outcome {
        let backup = &self.after.durable;
        let mut ahead = backup.clone();
        let update = trial_update(Payload::Noop, backup.period(), Timestamp::zero(1));
        self.add_record(&mut ahead, ReplicaId(0), update);
        let sibling = self.restore(backup.clone(), Timeline { random: 2, ..LATER });

        let keeps_data = [backup, &ahead, &sibling]
            .map(|state| ReplicaNode::holds_lost_records(state, restored));
        ensure!(
            keeps_data == [false, true, true],
            "misjudges which read replicas have lost records"
        );
        Ok(())
    }

    /// A restore applies a record even if it depends on a member or a gap that the backup does not know. If
    /// the dependency is too large to be real, the record stays blocked and does not inflate the timestamps.
    fn try_orphans(&self) -> Outcome {
        for (count, is_plausible) in
            [(1, true), (LATER.start + GAP_NUMBERS, true), (2 * LATER.start, false)]
        {
            let mut backup = self.after.durable.clone();
            let orphan = trial_update(
                Payload::Noop,
                backup.period(),
                Timestamp::zero(1).with(UNKNOWN_REPLICA, count),
            );
            self.add_record(&mut backup, ReplicaId(0), orphan);

            let is_applied = self.restore(backup, LATER).pending_count() == 0;
            ensure!(
                is_applied == is_plausible,
                "{} a record in a restore, although that record depends on \
                 {UNKNOWN_REPLICA:?}:{count}, which {}",
                if is_applied { "applies" } else { "does not apply" },
                if is_plausible {
                    "was lost with an unknown member"
                } else {
                    "cannot have existed"
                }
            );
        }
        Ok(())
    }
}
