//! The clocks of a replica, and ghost state for the true time.
//!
//! A state of a model has no common clock, because each step belongs to one node. For leases, each replica
//! notes the true time that has passed there since it got each update. For expiry, it can meet each of the
//! [`READINGS`] at any moment, so its time of day also jumps back and forth.

use super::{MembershipEvent, Outgoing, ReplicaNode, ReplicaNodeState, vote_step::open};
use crate::{
    application::{Application, Op, Payload, TAGS_MAX, Tag, Tags},
    properties::store::{is_lease, is_tick},
    store::{FIRST_EXPIRY, TTL_MS},
    view::Record,
};
use chinwag_proto::{
    Input, ManagerState, Message, Phase, Proposal, ReplicaManager, Sequencing, Service,
};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    sync::Arc,
};

/// The time of a step of the clock after the last fault, in milliseconds.
const FAIR_STEP_MS: u16 = 1_000;

/// The times of day that a replica gets from its own clock and from its peers. All writes have the time zero.
pub struct Reading {
    /// The own clock, in milliseconds.
    pub own_ms: u64,
    /// The clocks of the peers that it hears, in milliseconds.
    pub peers_ms: &'static [u64],
    /// Whether the deadlines have truly passed, or no other clock can show that they have not.
    permits_expiry: bool,
}

/// The readings that a replica can meet. The first one, with a slow clock, remains after the last fault.
pub const READINGS: [Reading; 7] = [
    Reading { own_ms: 0, peers_ms: &[60_000, 60_000], permits_expiry: true },
    Reading { own_ms: 60_000, peers_ms: &[], permits_expiry: true },
    Reading { own_ms: 1_999, peers_ms: &[], permits_expiry: false },
    Reading { own_ms: 60_000, peers_ms: &[1_000, 1_000], permits_expiry: false },
    Reading { own_ms: 1_000, peers_ms: &[60_000, 1_000], permits_expiry: false },
    Reading { own_ms: 60_000, peers_ms: &[1_000], permits_expiry: false },
    Reading { own_ms: 1_000, peers_ms: &[60_000], permits_expiry: false },
];

/// For each lease: the milliseconds since a replica has logged it, up to [`TTL_MS`].
pub type Ages = BTreeMap<Tag, u16>;

/// The bounds of the clock of a replica.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// How often the clock advances or causes an expiry before the faults end.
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
    /// Ghost: whether the replica has made an expiry that its clocks did not permit.
    pub has_expired_early: bool,
}

impl ReplicaNode {
    /// Returns the steps of the clock that the bounds allow.
    pub(super) fn clock_events(&self, local: &ReplicaNodeState) -> Vec<MembershipEvent> {
        let (Some(bounds), Some(clock)) = (self.clock, &local.clock) else { return Vec::new() };
        if !local.is_active() || clock.steps == 0 {
            return Vec::new();
        }

        let mut events: Vec<_> =
            bounds.elapsed_ms.iter().copied().map(MembershipEvent::TimePasses).collect();
        if has_deadlines(local) {
            events.extend((0..READINGS.len() as u8).map(MembershipEvent::ReadsClocks));
        }
        events
    }

    /// Returns the step of the clock after the last fault. Time passes while it can change the value.
    pub fn fair_clock_event(&self, local: &ReplicaNodeState) -> Option<MembershipEvent> {
        if self.clock.is_none() || !local.is_active() {
            return None;
        }
        if self.expiry(local, &READINGS[0]).is_some() {
            return Some(MembershipEvent::ReadsClocks(0));
        }
        let has_timeouts = !local.state.replica.value().timeouts().is_empty();
        has_timeouts.then_some(MembershipEvent::TimePasses(FAIR_STEP_MS))
    }

    /// Lets the replica remove the values that it takes for overdue.
    pub(super) fn read_clocks(
        &self,
        local: &ReplicaNodeState,
        reading: &Reading,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        let mut later = local.clone();
        let Some(op) = self.expiry(local, reading) else { return (later, Vec::new()) };

        let clock = later.clock.as_mut().expect("only a replica with a clock has this event");
        clock.steps = clock.steps.saturating_sub(1);
        clock.has_expired_early |= !reading.permits_expiry;
        self.step(&later, Input::Expiry(op))
    }

    /// Returns the expiry for these clocks, with a tag of its own and with the seeded bug of the writes.
    fn expiry(&self, local: &ReplicaNodeState, reading: &Reading) -> Option<Op> {
        let time = self.node.trusted_time(reading.own_ms, reading.peers_ms);
        let mut op = ReplicaManager::next_expiry(&local.state.replica, time.earliest_ms).ok()??;

        let mut tags = (FIRST_EXPIRY + self.node.id.0 as Tag..TAGS_MAX as Tag).step_by(2);
        op.tag = tags.find(|tag| !local.order().contains(tag))?;
        if let Payload::Store(own) = &mut op.payload
            && let Payload::Store(write) = &local.records().next()?.update.op.payload
        {
            own.bug = write.bug;
        }
        Some(op)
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

fn has_deadlines(local: &ReplicaNodeState) -> bool {
    local.state.replica.value().expiry(u64::MAX).is_some()
}

/// Notes the updates that a step has logged, and a tick that it has made.
pub(super) fn observe_time(
    before: &ReplicaNodeState,
    next: &mut ReplicaNodeState,
    input: &Input<Application>,
) {
    let Some(clock) = &mut next.clock else { return };
    for record in next.received.values().filter(|r| is_lease(r)) {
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
