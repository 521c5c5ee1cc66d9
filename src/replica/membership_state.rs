//! The part of the durable state that is about the group: its newest record, and the place of this replica.
//! `group.rs` explains group records.

use super::Replica;
use crate::{
    Gap, Group, GroupCommand, MemberEpoch, Period, ProcessedRecord, ReplicaId, Rules, Service,
    Timeline, Timelines, Timestamp, View, Votes, causal,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The default is the state of a founding member before the first change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct MembershipState {
    group: Option<Arc<Group>>,
    /// The number of earlier members with the entry of this replica.
    generation: u32,
    /// The request of this member to leave. It records no updates while the request can take effect.
    leave: Option<Arc<GroupCommand>>,
}

impl MembershipState {
    /// Takes over the place of the member that continues with this copy.
    pub fn take_place_of(&mut self, member: &Self) {
        self.generation = member.generation;
        self.leave.clone_from(&member.leave);
    }

    pub fn is_sound(&self, replica_ts: &Timestamp) -> bool {
        self.group.as_ref().is_none_or(|group| group.is_sound() && replica_ts.covers(&group.cut))
    }
}

impl<S: Service> Replica<S> {
    /// Returns the newest group record. In epoch 0, a replica need not have one.
    pub fn group(&self) -> Option<&Arc<Group>> {
        self.membership_state.group.as_ref()
    }

    /// Returns the epoch of the newest group record, or 0 without one.
    pub fn epoch(&self) -> u64 {
        self.group().map_or(0, |group| group.epoch)
    }

    /// Returns [`Group::changes`] of the newest group record, or 0 without one.
    pub fn changes(&self) -> u64 {
        self.group().map_or(0, |group| group.changes)
    }

    /// Returns the timeline of the newest group record.
    pub fn timeline(&self) -> Timeline {
        self.group().map_or(Timeline::FIRST, |group| group.timeline())
    }

    /// Returns whether the timeline of this replica continues the records that `ts` counts in `timeline`.
    pub fn keeps(&self, timeline: Timeline, ts: &Timestamp) -> bool {
        match self.group() {
            Some(group) => group.timelines.keeps(timeline, ts),
            None => Timelines::default().keeps(timeline, ts),
        }
    }

    /// Returns the newest period that the replica knows.
    pub fn period(&self) -> Period {
        self.group().map_or(0, |group| group.period)
    }

    /// Returns the period around which the member with this entry records updates. For a reader, this is the
    /// newest one.
    pub fn period_of(&self, id: ReplicaId) -> Period {
        let member = self.group().and_then(|group| group.entries.get(id.index()));
        member.map_or(self.period(), |member| member.period)
    }

    /// Returns the epoch, and the member that this replica is.
    pub fn member_epoch(&self) -> MemberEpoch {
        MemberEpoch {
            timeline: self.timeline(),
            epoch: self.epoch(),
            generation: self.membership_state.generation,
        }
    }

    /// Returns the request of this member to leave, if it has taken effect or still can.
    pub fn leave(&self) -> Option<&GroupCommand> {
        self.membership_state.leave.as_deref()
    }

    /// Returns the gaps that the replica timestamp has passed, oldest first.
    pub fn gaps(&self) -> &[Gap] {
        &self.causal.log.gaps
    }

    /// Returns whether a timestamp counts an update that was lost with a member, or with an earlier timeline.
    pub fn has_lost(&self, ts: &Timestamp) -> bool {
        self.gaps().iter().any(|gap| gap.has_lost(ts))
            || self.group().is_some_and(|group| group.has_lost_entry(ts))
    }

    /// Passes a gap, and applies the records that have waited for a lost one. They were acknowledged.
    pub(super) fn pass_gap(
        &mut self,
        rules: &Rules,
        gap: Gap,
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        self.causal.replica_ts.set(gap.origin, gap.end);
        self.causal.log.skip(gap);
        let end = rules.value_after_gap(self.value_ts().get(gap.origin), gap.end);
        self.skip_in_value(gap.origin, end, processed);
    }

    /// Raises one entry of the value timestamp, unless it would then cover a record on which the service has
    /// panicked. [`Replica::resume`] tries again.
    pub(super) fn skip_in_value(
        &mut self,
        origin: ReplicaId,
        end: u64,
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        let before = self.value_ts().clone();
        let skipped = before.with(origin, end);
        if self.is_held_back(&skipped) {
            return;
        }
        let causal = &mut self.causal;
        causal.value_ts.merge(&skipped);
        let woken = causal.log.wake(&before, &causal.value_ts);
        causal.apply_stable(woken, processed);
    }

    /// Enters the epoch of a group. The barrier stays, because an immediate update can still get its
    /// position.
    pub(super) fn enter(&mut self, rules: &Rules, group: &Arc<Group>, is_member: bool) {
        self.membership_state.group = Some(Arc::clone(group));
        self.membership_state
            .leave
            .take_if(|leave| is_member && rules.resumes_recording(leave.changes, group.changes));
        // Each epoch has a vote of its own, because a majority of the old members is none of the new ones.
        self.votes.view = View::first_of(group.epoch);
        self.votes.accepted = None;
        if is_member {
            self.inherit_barrier(rules);
        }
        self.widen_to(group.entries.len());
        self.expire_periods(rules, group);
    }

    /// Raises the barrier if a blocked record waits for an immediate update. Each epoch begins with this. A
    /// summary can lack such records, so the copy that replaces it needs a further call.
    pub fn inherit_barrier(&mut self, rules: &Rules) {
        let ordered = self.replica_ts().ordered();
        let awaited = self.pending().map(|record| record.ts.ordered()).max().unwrap_or(0);
        if S::fence().is_some() && rules.inherits_barrier(awaited, ordered) {
            self.votes.barrier = self.votes.barrier.max(ordered + 1);
        }
    }

    /// Drops the identifiers of the periods of which no further record can arrive.
    fn expire_periods(&mut self, rules: &Rules, group: &Group) {
        let expired: Vec<_> =
            self.kept_periods().filter(|period| !group.is_live(rules, *period)).collect();
        if expired.is_empty() {
            return;
        }
        // The identifier of a blocked record outlasts its period, because the record can be a second one.
        let blocked: Vec<_> = self.pending().map(|r| (r.update.period, r.update.id)).collect();
        for period in expired {
            let kept = blocked.iter().filter(|(of, _)| *of == period).map(|(_, id)| *id);
            self.causal.executed.expire(period, kept);
        }
    }

    pub(super) fn begin_leave(&mut self, command: &Arc<GroupCommand>) {
        self.membership_state.leave = Some(Arc::clone(command));
    }

    /// Drops the place of the member whose copy this is, and its promises. With these, a reader would try to
    /// complete an open proposal.
    pub(crate) fn forget_member(&mut self) {
        self.membership_state.generation = 0;
        self.membership_state.leave = None;
        self.votes = Votes { view: View::first_of(self.epoch()), ..Votes::default() };
    }

    /// Turns the state of a reader into that of a member.
    pub(crate) fn become_member(&mut self, rules: &Rules, generation: u32) {
        self.membership_state.generation = generation;
        self.votes.barrier = rules.first_barrier(self.replica_ts().ordered());
    }

    /// Gives the replica's own timestamps at least this number of entries, so that they all print alike.
    pub(crate) fn widen_to(&mut self, entries: usize) {
        for ts in self.timestamps() {
            if ts.len() < entries {
                *ts = ts.widened(entries);
            }
        }
    }

    /// Returns the replica's own timestamps for writing.
    fn timestamps(&mut self) -> [&mut Timestamp; 4] {
        let causal::Replica { value_ts, replica_ts, log, everywhere, .. } = &mut self.causal;
        [value_ts, replica_ts, &mut log.discarded, everywhere]
    }
}
