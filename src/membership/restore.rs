//! Restores a backup as a new cluster of one member, which begins a new timeline. `timeline.rs` explains
//! timelines, and `configuration.rs` explains entries and gaps.

use crate::{
    Effects,
    causal::ReplicaId,
    membership::{Configuration, GAP_NUMBERS, Gap, Member, MemberState, Timeline},
    node::{DurableState, ReplicaNode},
    service::Service,
};
use std::sync::Arc;

/// How far the lost cluster can plausibly have advanced an origin's sequence numbers since the backup. A
/// dependency beyond this is bogus, and is ignored so that it cannot exhaust the numbers.
const LOST_NUMBERS_MAX: u64 = 1_024 * GAP_NUMBERS;

impl ReplicaNode {
    /// Turns the backup of any member or read replica into the state of this replica, as the only member of a
    /// new timeline. `directory` is the random identifier of its data directory.
    ///
    /// # Panics
    ///
    /// With an [`Interruption`](crate::service::Interruption) as the payload, if the service panics.
    pub fn restore<S: Service>(
        &self,
        mut backup: DurableState<S>,
        timeline: Timeline,
        address: &str,
        directory: u32,
    ) -> DurableState<S> {
        let mut configuration = self.first_configuration(&backup, timeline);
        configuration.settings.values.extend(&self.settings.values);
        // The backup may come from another machine, which needs its key to rejoin, so do not take that key
        // over.
        configuration.entries[self.id.index()].key = None;
        configuration.revoke_unused(self.settings.revoked.iter().copied());
        let me = &mut configuration.entries[self.id.index()];
        me.address = address.into();
        me.directory = directory;

        backup.resume(Vec::new());
        backup.forget_member();
        backup.become_member(self.rules, me.generation);

        let fx = &mut Effects::default();
        let mut state = self.start(backup, fx);
        self.adopt_configuration(&mut state, &Arc::new(configuration), fx);
        state.durable
    }

    /// Returns the first configuration of a timeline, in which this replica is the only member. Every origin
    /// gets a gap, so that no sequence number of a lost record is reused, and no acknowledged record waits
    /// for a lost one forever.
    fn first_configuration<S: Service>(
        &self,
        replica: &DurableState<S>,
        timeline: Timeline,
    ) -> Configuration {
        let cut = replica.replica_ts().clone();
        let timeline = timeline.after_position(cut.ordered());
        let mut configuration = self.configuration(replica).into_owned();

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

        let entries =
            used.len().max(configuration.entries.len()).max(self.membership.replicas.into());
        configuration.entries.resize(entries, Member::founder(String::new()));
        configuration.gaps =
            vec![Gap { origin: ReplicaId::SEQUENCER, last: cut.ordered(), end: timeline.start }];
        for (origin, member) in (0..).map(ReplicaId).zip(&mut configuration.entries) {
            member.state = if origin == self.id { MemberState::Active } else { MemberState::Free };
            member.period = configuration.period;
            member.previous_period = configuration.period;
            let end = timeline.number_after(used.get(origin));
            configuration.gaps.push(Gap { origin, last: cut.get(origin), end });
        }

        configuration.timelines.begin(timeline, cut.clone());
        Configuration {
            epoch: configuration.epoch + 1,
            changes: configuration.changes + 1,
            cut,
            ..configuration
        }
    }
}
