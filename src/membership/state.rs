//! The part of the durable state that concerns membership: the newest configuration, and which member this
//! replica is. `configuration.rs` defines configurations, epochs, entries, gaps and periods.
//!
//! `timeline.rs` explains timelines, and `ordered/paxos/mod.rs` explains barriers and positions.

use crate::{
    Rules,
    causal::{self, ProcessedRecord, ReplicaId, Timestamp},
    membership::{
        Configuration, ConfigurationCommand, GAP_NUMBERS, Gap, MemberEpoch, Period, Timeline,
        Timelines,
    },
    node::DurableState,
    ordered::{AcceptorState, View},
    service::Service,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A replica's configuration and identity. The default describes a founding member in epoch 0.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct MembershipState {
    configuration: Option<Arc<Configuration>>,
    /// The number of earlier members with the entry of this replica.
    generation: u32,
    /// The request of this member to leave. The member accepts no updates while the request can take effect.
    leave: Option<Arc<ConfigurationCommand>>,
}

impl MembershipState {
    /// Replaces the identity in a snapshot with that of the member which installs it.
    pub fn adopt_identity(&mut self, member: &Self) {
        self.generation = member.generation;
        self.leave.clone_from(&member.leave);
    }

    pub fn is_sound(&self, replica_ts: &Timestamp) -> bool {
        self.configuration.as_ref().is_none_or(|configuration| {
            configuration.is_sound() && replica_ts.covers(&configuration.cut)
        })
    }
}

impl<S: Service> DurableState<S> {
    /// Returns the newest configuration. In epoch 0, a replica need not have one.
    pub fn configuration(&self) -> Option<&Arc<Configuration>> {
        self.membership_state.configuration.as_ref()
    }

    /// Returns the epoch of the newest configuration, or 0 without one.
    pub fn epoch(&self) -> u64 {
        self.configuration().map_or(0, |configuration| configuration.epoch)
    }

    /// Returns [`Configuration::changes`] of the newest configuration, or 0 without one.
    pub fn changes(&self) -> u64 {
        self.configuration().map_or(0, |configuration| configuration.changes)
    }

    /// Returns the timeline of the newest configuration.
    pub fn timeline(&self) -> Timeline {
        self.configuration().map_or(Timeline::FIRST, |configuration| configuration.timeline())
    }

    /// Returns whether all records that `ts` counts in `timeline` have survived into this replica's timeline.
    pub fn keeps(&self, timeline: Timeline, ts: &Timestamp) -> bool {
        match self.configuration() {
            Some(configuration) => configuration.timelines.keeps(timeline, ts),
            None => Timelines::default().keeps(timeline, ts),
        }
    }

    /// Returns the newest period that the replica knows.
    pub fn period(&self) -> Period {
        self.configuration().map_or(0, |configuration| configuration.period)
    }

    /// Returns the period of the member `id`, which accepts updates at most one period away from it. For a
    /// read replica, returns the newest period.
    pub fn period_of(&self, id: ReplicaId) -> Period {
        let member =
            self.configuration().and_then(|configuration| configuration.entries.get(id.index()));
        member.map_or(self.period(), |member| member.period)
    }

    /// Returns this replica's timeline, epoch and generation.
    pub fn member_epoch(&self) -> MemberEpoch {
        MemberEpoch {
            timeline: self.timeline(),
            epoch: self.epoch(),
            generation: self.membership_state.generation,
        }
    }

    /// Returns the request of this member to leave, if it has taken effect or still can.
    pub fn leave_request(&self) -> Option<&ConfigurationCommand> {
        self.membership_state.leave.as_deref()
    }

    /// Returns the gaps that the replica timestamp has passed, oldest first.
    pub fn gaps(&self) -> &[Gap] {
        &self.causal.log.gaps
    }

    /// Returns whether a timestamp counts an update that was lost with a member, or with an earlier timeline.
    pub fn has_lost(&self, ts: &Timestamp) -> bool {
        self.gaps().iter().any(|gap| gap.has_lost(ts))
            || self.configuration().is_some_and(|configuration| configuration.has_lost_entry(ts))
    }

    /// Returns whether this replica has passed a gap in the entry `id` that is newer than its configuration.
    /// The member which that configuration lists for the entry has then been removed as lost.
    pub(crate) fn is_closed(&self, rules: &Rules, id: ReplicaId) -> bool {
        let last_end =
            |gaps: &[Gap]| gaps.iter().filter(|gap| gap.origin == id).map(|gap| gap.end).max();
        let Some(passed) = last_end(self.gaps()) else { return false };

        let configured = self.configuration().map_or(0, |configuration| {
            configuration.cut.get(id).max(last_end(&configuration.all_gaps()).unwrap_or(0))
        });
        rules.is_closed(passed, configured)
    }

    /// Returns whether the log is too long for another causal update. If this member is lost, the gap in its
    /// entry must cover all numbers that it has used.
    pub(crate) fn is_log_full(&self) -> bool {
        self.count_beyond(self.discarded()) >= GAP_NUMBERS - 1
    }

    /// Skips the sequence numbers in `gap`, and applies the records that were waiting for them. These records
    /// must take effect despite their lost dependencies, because their clients have received replies.
    pub(crate) fn pass_gap(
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
    /// panicked. [`DurableState::resume`] tries again.
    pub(crate) fn skip_in_value(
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

    /// Enters the epoch of a configuration. The barrier stays, because an immediate update can still get its
    /// position.
    pub(crate) fn enter_epoch(
        &mut self,
        rules: &Rules,
        configuration: &Arc<Configuration>,
        is_member: bool,
    ) {
        self.membership_state.configuration = Some(Arc::clone(configuration));
        self.membership_state.leave.take_if(|leave| {
            is_member && rules.resumes_recording(leave.changes, configuration.changes)
        });

        // Consensus starts afresh, because a quorum of the old members need not be a quorum of the new ones.
        self.acceptor.view = View::first_in_epoch(configuration.epoch);
        self.acceptor.accepted = None;
        if is_member {
            self.inherit_barrier(rules);
        }

        self.widen_to(configuration.entries.len());
        self.expire_periods(rules, configuration);
    }

    /// Raises the barrier if a blocked record waits for an immediate update that has no position yet.
    ///
    /// This runs at the start of each epoch. Call it again after a snapshot has replaced a summary
    /// (`node/durable_state/summary.rs`), because the summary may have lacked such records.
    pub fn inherit_barrier(&mut self, rules: &Rules) {
        let ordered = self.replica_ts().ordered();
        let awaited = self.pending().map(|record| record.ts.ordered()).max().unwrap_or(0);
        if S::fence().is_some() && rules.inherits_barrier(awaited, ordered) {
            self.acceptor.barrier = self.acceptor.barrier.max(ordered + 1);
        }
    }

    /// Garbage-collects the request identifiers of each period from which no more records can arrive.
    fn expire_periods(&mut self, rules: &Rules, configuration: &Configuration) {
        let expired: Vec<_> = self
            .kept_periods()
            .filter(|period| !configuration.is_period_live(rules, *period))
            .collect();
        if expired.is_empty() {
            return;
        }

        // Keep the identifiers of blocked records, because such a record may duplicate an applied update.
        let blocked: Vec<_> = self.pending().map(|r| (r.update.period, r.update.id)).collect();
        for period in expired {
            let kept = blocked
                .iter()
                .filter(|(blocked_period, _)| *blocked_period == period)
                .map(|(_, id)| *id);
            self.causal.executed.expire(period, kept);
        }
    }

    pub(crate) fn begin_leave(&mut self, command: &Arc<ConfigurationCommand>) {
        self.membership_state.leave = Some(Arc::clone(command));
    }

    /// Removes the identity and the promises of the member that made this snapshot. A read replica that kept
    /// the promises would try to complete an unfinished proposal.
    pub(crate) fn forget_member(&mut self) {
        self.membership_state.generation = 0;
        self.membership_state.leave = None;
        self.acceptor =
            AcceptorState { view: View::first_in_epoch(self.epoch()), ..AcceptorState::default() };
    }

    /// Turns the state of a read replica into that of a member.
    pub(crate) fn become_member(&mut self, rules: &Rules, generation: u32) {
        self.membership_state.generation = generation;
        self.acceptor.barrier = rules.first_barrier(self.replica_ts().ordered());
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
