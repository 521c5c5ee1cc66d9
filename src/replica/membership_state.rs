//! The part of the durable state that is about the group: its newest record, the gaps in the numbers, and the
//! place of this replica. `group.rs` explains group records.

use super::Replica;
use crate::{
    Gap, Group, GroupCommand, MemberEpoch, Period, ProcessedRecord, ReplicaId, Rules, Service,
    Timestamp, View, Votes,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum number of gaps that a replica remembers. When there are more, two old gaps of one entry are
/// merged, and sessions that have been idle since the time between these two are refused.
pub const GAPS_MAX: usize = 256;

/// The default is the state of a founding member before the first change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct MembershipState {
    group: Option<Arc<Group>>,
    /// The gaps that the replica timestamp has passed, oldest first.
    gaps: Vec<Gap>,
    /// The number of earlier members with the entry of this replica.
    generation: u32,
    /// The request of this member to leave. It records no updates while the request can take effect.
    leave: Option<Arc<GroupCommand>>,
    /// The period until the first group record. A restored cluster continues with that of its backup, so that
    /// expired requests stay expired.
    first_period: Period,
}

impl MembershipState {
    /// Returns the state of a founding member that remembers the gaps of this one, if `keeps_gaps`.
    pub fn restored(&self, keeps_gaps: bool) -> Self {
        let gaps = if keeps_gaps { self.gaps.clone() } else { Vec::new() };
        Self { gaps, first_period: self.period(), ..Self::default() }
    }

    /// Takes over the place of the member that continues with this copy.
    pub fn take_place_of(&mut self, member: &Self) {
        self.generation = member.generation;
        self.leave.clone_from(&member.leave);
    }

    fn period(&self) -> Period {
        self.group.as_ref().map_or(self.first_period, |group| group.period)
    }

    pub fn is_sound(&self, replica_ts: &Timestamp) -> bool {
        let is_passed = |gap: &Gap| gap.is_sound() && gap.end <= replica_ts.get(gap.origin);
        self.group.as_ref().is_none_or(|group| group.is_sound() && replica_ts.covers(&group.cut))
            && self.gaps.iter().all(is_passed)
    }
}

impl<S: Service> Replica<S> {
    /// Returns the newest group record, or `None` before the first change or renewal.
    pub fn group(&self) -> Option<&Arc<Group>> {
        self.membership_state.group.as_ref()
    }

    /// Returns the epoch of the newest group record, or 0 without one.
    pub fn epoch(&self) -> u64 {
        self.group().map_or(0, |group| group.epoch)
    }

    /// Returns the newest period that the replica knows.
    pub fn period(&self) -> Period {
        self.membership_state.period()
    }

    /// Returns the period around which the member with this entry records updates. For a reader, this is the
    /// newest one.
    pub fn period_of(&self, id: ReplicaId) -> Period {
        let member = self.group().and_then(|group| group.entries.get(id.index()));
        member.map_or(self.period(), |member| member.period)
    }

    /// Returns the epoch, and the member that this replica is.
    pub fn member_epoch(&self) -> MemberEpoch {
        MemberEpoch { epoch: self.epoch(), generation: self.membership_state.generation }
    }

    /// Returns the request of this member to leave, if it has taken effect or still can.
    pub fn leave(&self) -> Option<&GroupCommand> {
        self.membership_state.leave.as_deref()
    }

    /// Returns the gaps that the replica timestamp has passed, oldest first.
    pub fn gaps(&self) -> &[Gap] {
        &self.membership_state.gaps
    }

    /// Returns whether a timestamp counts an update that was lost with a member.
    pub fn has_lost_with_member(&self, ts: &Timestamp) -> bool {
        self.gaps().iter().any(|gap| gap.has_lost(ts))
            || self.group().is_some_and(|group| group.has_lost_entry(ts))
    }

    /// Returns the number after which the next record of this origin follows the number `seq`.
    pub(crate) fn after_gaps(&self, origin: ReplicaId, seq: u64) -> u64 {
        let own = self.gaps().iter().filter(|gap| gap.origin == origin);
        own.fold(seq, |seq, gap| if (gap.last..gap.end).contains(&seq) { gap.end } else { seq })
    }

    /// Returns the number of records that this replica has received and `known` does not count.
    pub fn count_beyond(&self, known: &Timestamp) -> u64 {
        let numbers =
            self.replica_ts.entries().map(|(origin, n)| n.saturating_sub(known.get(origin)));
        let skipped = |gap: &Gap| gap.end.saturating_sub(gap.last.max(known.get(gap.origin)));
        let skipped = self.gaps().iter().map(skipped).fold(0, u64::saturating_add);
        numbers.fold(0, u64::saturating_add).saturating_sub(skipped)
    }

    /// Passes a gap, and applies the records that have waited for a lost one. They were acknowledged.
    pub(super) fn pass_gap(
        &mut self,
        rules: &Rules,
        gap: Gap,
        processed: &mut Vec<ProcessedRecord<S>>,
    ) {
        self.replica_ts.set(gap.origin, gap.end);
        self.membership_state.gaps.push(gap);
        self.merge_old_gaps();
        let before = self.value_ts.clone();
        self.value_ts.set(gap.origin, rules.value_after_gap(before.get(gap.origin), gap.end));
        let woken = self.pending.wake(&before, &self.value_ts);
        self.execute(rules, woken, processed);
    }

    fn merge_old_gaps(&mut self) {
        let gaps = &mut self.membership_state.gaps;
        if gaps.len() <= GAPS_MAX {
            return;
        }
        let earlier = |later: usize| {
            let Gap { origin, end, .. } = gaps[later];
            let earlier = gaps[..later].iter().rposition(|gap| gap.origin == origin)?;
            // The log must have no records between the two.
            (end <= self.discarded.get(origin)).then_some((earlier, later))
        };
        if let Some((earlier, later)) = (0..gaps.len()).find_map(earlier) {
            gaps[earlier].end = gaps.remove(later).end;
        }
    }

    /// Enters the epoch of a group. The barrier stays, because an immediate update can still get its
    /// position.
    pub(super) fn enter(&mut self, rules: &Rules, group: &Arc<Group>, is_member: bool) {
        self.membership_state.group = Some(Arc::clone(group));
        self.membership_state
            .leave
            .take_if(|leave| is_member && rules.resumes_recording(leave.changes, group.changes));
        if rules.votes_anew() {
            self.votes.view = View::first_of(group.epoch);
            self.votes.accepted = None;
        }
        let ordered = self.replica_ts.ordered();
        let awaited = self.pending().map(|record| record.ts.ordered()).max().unwrap_or(0);
        if is_member && S::fence().is_some() && rules.inherits_barrier(awaited, ordered) {
            self.votes.barrier = self.votes.barrier.max(ordered + 1);
        }
        self.widen_to(group.entries.len());
        self.expire_periods(rules, group);
    }

    pub(super) fn begin_leave(&mut self, command: &Arc<GroupCommand>) {
        self.membership_state.leave = Some(Arc::clone(command));
    }

    /// Drops the promises and the place of the member whose copy this is.
    pub(crate) fn forget_member(&mut self, keeps_votes: bool) {
        self.membership_state.generation = 0;
        self.membership_state.leave = None;
        if !keeps_votes {
            self.votes = Votes { view: View::first_of(self.epoch()), ..Votes::default() };
        }
    }

    /// Turns the state of a reader into that of a member.
    pub(crate) fn become_member(&mut self, rules: &Rules, generation: u32) {
        self.membership_state.generation = generation;
        self.votes.barrier = rules.first_barrier(self.replica_ts.ordered());
    }

    /// Gives the replica's own timestamps at least this number of entries, so that they all print alike.
    pub(super) fn widen_to(&mut self, entries: usize) {
        for ts in
            [&mut self.value_ts, &mut self.replica_ts, &mut self.discarded, &mut self.everywhere]
        {
            if ts.len() < entries {
                *ts = ts.widened(entries);
            }
        }
    }
}
