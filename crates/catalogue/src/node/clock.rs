//! The monotonic clock of a replica, and ghost state for the true time.
//!
//! A state of a model has no common clock, because each step belongs to one node. So each replica notes the
//! true time that has passed there since it got each update. `properties/store.rs` adds these times along the
//! ticks, which gives the shortest true time that any run with these steps can have taken.

use super::{MembershipEvent, Outgoing, ReplicaNode, ReplicaNodeState, vote_step::open};
use crate::{
    application::{Application, Tag, Tags},
    properties::store::{is_tick, timed_write},
    store::TTL_MS,
    view::Record,
};
use chinwag_proto::{Input, ManagerState, Message, Phase, Proposal, Sequencing, Service};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

/// The time of a step of the clock after the last fault, in milliseconds.
const FAIR_STEP_MS: u16 = 1_000;

/// For ticks and for writes with a duration: the milliseconds since a replica has logged them, up to
/// [`TTL_MS`].
pub type Ages = BTreeMap<Tag, u16>;

/// The bounds of the clock of a replica.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// How often the clock advances before the faults end.
    pub steps: u8,
    /// The times by which it can advance in one step, in milliseconds.
    pub elapsed_ms: &'static [u16],
}

/// The clock of a replica in a model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClockState {
    /// Steps left.
    pub steps: u8,
    /// Ghost: the true time since each update.
    pub ages: Ages,
    /// Ghost: the updates that were logged since the last step of the clock. They can have come at the very
    /// end of its next interval, so that interval adds nothing to their ages.
    pub recent: Tags,
    /// Ghost: the ticks that this replica has made, each with the ages at that moment.
    pub ticks: Vec<(Record, Ages)>,
}

impl ReplicaNode {
    /// Returns the steps of the clock that the bounds allow.
    pub(super) fn clock_events(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        let has_steps = local.is_active() && local.clock.as_ref().is_some_and(|own| own.steps > 0);
        let elapsed_ms = match self.clock {
            Some(own) if has_steps => own.elapsed_ms,
            _ => &[],
        };
        elapsed_ms.iter().copied().map(MembershipEvent::TimePasses).collect()
    }

    /// Returns the step of the clock after the last fault. Time passes while the value has deadlines.
    pub fn fair_clock_event(&self, local: &ReplicaNodeState) -> Option<MembershipEvent> {
        let has_deadlines = local.state.replica.value().tick(0).is_some();
        (self.clock.is_some() && local.is_active() && has_deadlines)
            .then_some(MembershipEvent::TimePasses(FAIR_STEP_MS))
    }

    /// Lets true time pass, and tells the replica.
    pub(super) fn pass_time(
        &self,
        local: &ReplicaNodeState,
        elapsed_ms: u16,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        let mut later = local.clone();
        let clock = later.clock.as_mut().expect("only a replica with a clock has this event");
        clock.steps = clock.steps.saturating_sub(1);
        let recent = std::mem::take(&mut clock.recent);
        for (_, age) in clock.ages.iter_mut().filter(|(tag, _)| !recent.contains(**tag)) {
            *age = age.saturating_add(elapsed_ms).min(TTL_MS);
        }
        self.step(&later, Input::Clock(elapsed_ms.into()))
    }
}

/// Notes the updates that a step has logged, and a tick that it has made.
pub(super) fn observe_time(
    before: &ReplicaNodeState,
    next: &mut ReplicaNodeState,
    input: &Input<Application>,
) {
    let Some(clock) = &mut next.clock else { return };
    for record in next.received.values().filter(|r| is_tick(r) || timed_write(r).is_some()) {
        let tag = record.update.op.tag;
        if let Entry::Vacant(age) = clock.ages.entry(tag) {
            age.insert(0);
            clock.recent = clock.recent.with(tag);
        }
    }
    let earlier = known_proposals(&before.state, input);
    let proposed = open(&next.state).into_iter().flat_map(|proposal| &proposal.records);
    for record in proposed.filter(|record| is_tick(record)) {
        if earlier.iter().all(|proposal| !proposal.records.contains(record)) {
            clock.ticks.push((Record::clone(record), clock.ages.clone()));
        }
    }
}

/// Returns the proposals from before a step, one of which a new leader can complete.
pub(super) fn known_proposals<'a>(
    before: &'a ManagerState<Application>,
    input: &'a Input<Application>,
) -> Vec<&'a Arc<Proposal<Application>>> {
    let mut earlier: Vec<_> = before.replica.votes().accepted.iter().collect();
    earlier.extend(open(before));
    if let Phase::Candidate { joined } = &before.sequencer.phase {
        earlier.extend(joined.values().flatten());
    }
    if let Input::Message(_, Message::Sequencing(Sequencing::Joined { accepted, .. })) = input {
        earlier.extend(accepted);
    }
    earlier
}
