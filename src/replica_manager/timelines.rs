//! The beginning of a timeline in a restore. `timeline.rs` explains timelines.

use super::ReplicaManager;
use crate::{
    Effects, GAP_NUMBERS, Gap, Group, Member, MemberState, Replica, ReplicaId, Service, Timeline,
};
use std::sync::Arc;

/// How far the lost members can have advanced an entry by gaps of their own. A dependency beyond this is a
/// false one, which must not use up the numbers of the entry.
const LOST_NUMBERS_MAX: u64 = 1_024 * GAP_NUMBERS;

impl ReplicaManager {
    /// Turns the backup of any member or reader into the state of this replica, as the only member of a new
    /// timeline. `directory` is the random number of its data directory.
    ///
    /// # Panics
    ///
    /// With an [`Interruption`](crate::Interruption) as the payload, if the service panics.
    pub fn restore<S: Service>(
        &self,
        mut backup: Replica<S>,
        timeline: Timeline,
        address: &str,
        directory: u32,
    ) -> Replica<S> {
        let mut group = self.first_group(&backup, timeline);
        group.settings.values.extend(&self.settings.values);
        // The backup can be that of another machine, which keeps its key to join again.
        group.entries[self.id.index()].key = None;
        group.revoke_unused(self.settings.revoked.iter().copied());
        let me = &mut group.entries[self.id.index()];
        me.address = address.into();
        me.directory = directory;
        backup.resume(Vec::new());
        backup.forget_member();
        backup.become_member(self.rules, me.generation);
        let fx = &mut Effects::default();
        let mut state = self.start(backup, fx);
        self.follow_chosen(&mut state, &Arc::new(group), fx);
        state.replica
    }

    /// Returns the first group record of a timeline. It frees all other entries, and gives every origin a
    /// gap, so that no number of a lost record returns, and no acknowledged record stays blocked by one.
    fn first_group<S: Service>(&self, replica: &Replica<S>, timeline: Timeline) -> Group {
        let cut = replica.replica_ts().clone();
        let timeline = timeline.after_position(cut.ordered());
        let mut group = self.group(replica).into_owned();

        // A blocked record can depend on entries and gaps that only the lost members knew.
        let mut used = cut.clone();
        for record in replica.pending() {
            for (origin, count) in record.update.prev.entries() {
                let highest = cut.get(origin).max(timeline.start) + LOST_NUMBERS_MAX;
                if self.rules.skips_dependency(count, highest) {
                    used.set(origin, count.max(used.get(origin)));
                }
            }
        }

        let entries = used.len().max(group.entries.len()).max(self.membership.replicas.into());
        group.entries.resize(entries, Member::founder(String::new()));
        group.gaps =
            vec![Gap { origin: ReplicaId::SEQUENCER, last: cut.ordered(), end: timeline.start }];
        for (origin, member) in (0..).map(ReplicaId).zip(&mut group.entries) {
            member.state = if origin == self.id { MemberState::Active } else { MemberState::Free };
            member.period = group.period;
            member.previous_period = group.period;
            let end = timeline.number_after(used.get(origin));
            group.gaps.push(Gap { origin, last: cut.get(origin), end });
        }
        group.timelines.begin(timeline, cut.clone());
        Group { epoch: group.epoch + 1, changes: group.changes + 1, cut, ..group }
    }
}
