//! Models the passing of time at a replica, to check that leases and values never expire early.
//!
//! A model has no global clock, because each step belongs to one node. It treats two kinds of time.
//!
//! A lease ends with a *tick*, an ordered update from the leader. Each replica tracks, as ghost state that
//! only properties read, how much real time has passed since it logged each lease.
//!
//! A value with a time to live ends with an *expiry*, which depends on the wall clock. A replica can see any
//! of the [`READINGS`] at any moment, so its wall clock also jumps back and forth.

use super::{
    MembershipEvent, ModelReplica, ModelReplicaState, Outgoing, consensus_step::open_proposal,
};
use crate::{
    application::{Application, Op, Payload, TAGS_MAX, Tag, Tags},
    properties::{
        reason::list,
        store::{is_lease, is_tick},
    },
    store::{FIRST_EXPIRY, TTL_MS},
    view::Record,
};
use chinwag_proto::{
    Message,
    node::{Clocks, Input, KnownClock, ReplicaNode, ReplicaState},
    ordered::{ConsensusMessage, Phase, Proposal},
    service::Service,
};
use std::{
    collections::{BTreeMap, btree_map::Entry},
    fmt,
    sync::Arc,
};

/// How far the clock advances in each step after the last fault, in milliseconds.
const FAIR_STEP_MS: u16 = 1_000;

/// The wall-clock times that a replica sees locally and from its peers. All writes happen at time zero.
pub struct Reading {
    /// The replica's own clock.
    own: KnownClock,
    /// The clocks of the peers that the replica can reach, if it has read them.
    peers: &'static [Option<KnownClock>],
    /// The number of members, which need not be that of the model.
    members: usize,
    /// The replica's certain time, in milliseconds.
    certain_ms: u64,
    /// Whether an expiry is acceptable, because the deadlines have really passed.
    permits_expiry: bool,
}

impl Reading {
    /// Returns a reading from before the deadlines, in a cluster of three.
    const fn early(own: KnownClock, peers: &'static [Option<KnownClock>]) -> Self {
        Self { own, peers, members: 3, certain_ms: 1_000, permits_expiry: false }
    }

    /// Returns a reading from after the deadlines, in a cluster of three.
    const fn late(own: KnownClock, peers: &'static [Option<KnownClock>]) -> Self {
        Self { permits_expiry: true, ..Self::early(own, peers) }
    }
}

/// Prints what the clocks show, as a clause about the replica.
impl fmt::Display for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let show = |clock: &KnownClock| {
            format!("{} ms{}", clock.time_ms, if clock.is_good { " (good)" } else { "" })
        };

        write!(f, "its clock shows {}", show(&self.own))?;
        let peers: Vec<_> = self.peers.iter().flatten().map(show).collect();
        if peers.is_empty() {
            write!(f, ", it hears no peer, and it is sure only of {} ms", self.certain_ms)
        } else {
            write!(f, ", and those of its peers show {}", list(&peers))
        }
    }
}

const fn good(time_ms: u64) -> KnownClock {
    KnownClock { time_ms, is_good: true }
}

const fn unconfirmed(time_ms: u64) -> KnownClock {
    KnownClock { time_ms, is_good: false }
}

const BEFORE: KnownClock = unconfirmed(1_000);
const AFTER: KnownClock = unconfirmed(60_000);

/// The readings that a replica can see. After the last fault it sees only the first one, in which its own
/// clock is slow.
pub const READINGS: [Reading; 12] = [
    Reading::late(BEFORE, &[Some(good(60_000))]),
    Reading::late(good(1_000), &[Some(AFTER), Some(AFTER)]),
    Reading::early(good(1_999), &[]),
    Reading::early(good(60_000), &[Some(BEFORE), Some(BEFORE)]),
    Reading::early(BEFORE, &[Some(good(60_000)), Some(BEFORE)]),
    Reading::early(AFTER, &[Some(good(1_000))]),
    Reading::early(good(60_000), &[Some(good(1_000))]),
    Reading::early(AFTER, &[Some(BEFORE)]),
    Reading::early(BEFORE, &[Some(AFTER)]),
    Reading::early(AFTER, &[]),
    Reading { certain_ms: 60_000, ..Reading::early(BEFORE, &[]) },
    Reading { members: 5, ..Reading::early(AFTER, &[Some(AFTER), None, None, None]) },
];

/// For each lease: the milliseconds since a replica has logged it, up to [`TTL_MS`].
pub type Ages = BTreeMap<Tag, u16>;

/// Limits how a replica's clock advances, to keep the state space finite.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// How often the clock advances or causes an expiry before the faults end.
    pub steps: u8,
    /// The times by which the clock can advance in one step, in milliseconds.
    pub elapsed_ms: &'static [u16],
}

/// The clock of a replica in a model.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct ClockState {
    /// How many more clock events may happen before the faults end.
    pub steps: u8,
    /// Ghost: the real time that has passed since each lease was logged.
    pub ages: Ages,
    /// Ghost: the leases that were logged since the clock last advanced. They may have arrived at the very
    /// end of the current interval, so the next advance adds nothing to their ages.
    pub recent: Tags,
    /// Ghost: the ticks that this replica has made, each with the ages at that moment.
    pub ticks: Vec<(Record, Ages)>,
    /// Ghost: the index in [`READINGS`] of the first reading at which the replica has made an expiry that its
    /// clocks did not permit.
    pub early_reading: Option<u8>,
}

impl ModelReplica {
    /// Returns the steps of the clock that the bounds allow.
    pub(super) fn clock_events(&self, local: &ModelReplicaState) -> Vec<MembershipEvent> {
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

    /// Returns the next clock event after the last fault, or `None` if nothing is left to expire.
    pub fn fair_clock_event(&self, local: &ModelReplicaState) -> Option<MembershipEvent> {
        if self.clock.is_none() || !local.is_active() {
            return None;
        }
        if self.expiry(local, &READINGS[0]).is_some() {
            return Some(MembershipEvent::ReadsClocks(0));
        }

        let has_timeouts = !local.state.durable.value().timeouts().is_empty();
        has_timeouts.then_some(MembershipEvent::TimePasses(FAIR_STEP_MS))
    }

    /// Lets the replica remove the values that are overdue according to the reading with this index.
    pub(super) fn read_clocks(
        &self,
        local: &ModelReplicaState,
        index: u8,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        let reading = &READINGS[usize::from(index)];
        let mut later = local.clone();
        let Some(op) = self.expiry(local, reading) else { return (later, Vec::new()) };

        let clock = later.clock.as_mut().expect("only a replica with a clock has this event");
        clock.steps = clock.steps.saturating_sub(1);
        if !reading.permits_expiry {
            clock.early_reading.get_or_insert(index);
        }
        self.step(&later, Input::Expiry(op))
    }

    /// Returns the expiry operation that is due at this reading, if any. It gets an unused tag, and inherits
    /// the seeded bug that the model's writes carry.
    fn expiry(&self, local: &ModelReplicaState, reading: &Reading) -> Option<Op> {
        let &Reading { own, peers, members, certain_ms, .. } = reading;
        let clocks = Clocks { own, peers, members, certain_ms, latest_ms: certain_ms };
        let time = self.node.trusted_time(clocks);
        let mut op = ReplicaNode::next_expiry(&local.state.durable, time.earliest_ms).ok()??;

        // The two replicas of a model use alternate tags, so that their expiries never share one.
        let mut tags = (FIRST_EXPIRY + self.node.id.0 as Tag..TAGS_MAX as Tag).step_by(2);
        op.tag = tags.find(|tag| !local.order().contains(tag))?;
        if let Payload::Store(own) = &mut op.payload
            && let Payload::Store(write) = &local.records().next()?.update.op.payload
        {
            own.bug = write.bug;
        }
        Some(op)
    }

    /// Advances real time, and reports the elapsed time to the replica.
    pub(super) fn pass_time(
        &self,
        local: &ModelReplicaState,
        elapsed_ms: u16,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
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

/// Returns whether the store holds a value with a time to live.
fn has_deadlines(local: &ModelReplicaState) -> bool {
    local.state.durable.value().expiry(u64::MAX).is_some()
}

/// Updates the ghost state with the leases that a step has logged and the ticks that it has proposed.
pub(super) fn observe_time(
    before: &ModelReplicaState,
    next: &mut ModelReplicaState,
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
    let proposed = open_proposal(&next.state).into_iter().flat_map(|proposal| &proposal.records);
    for record in proposed.filter(|record| is_tick(record)) {
        if earlier.iter().all(|proposal| !proposal.records.contains(record)) {
            clock.ticks.push((Record::clone(record), clock.ages.clone()));
        }
    }
}

/// Returns the proposals that existed before a step, in the replica's state or in the input. A leader that
/// proposes their records again completes earlier work and decides nothing new.
pub(super) fn known_proposals<'a>(
    before: &'a ReplicaState<Application>,
    input: &'a Input<Application>,
) -> Vec<&'a Arc<Proposal<Application>>> {
    let mut earlier: Vec<_> = before.durable.acceptor().accepted.iter().collect();
    earlier.extend(open_proposal(before));
    if let Phase::Candidate { joined } = &before.consensus.phase {
        earlier.extend(joined.values().flatten());
    }
    if let Input::Message(_, Message::Consensus(ConsensusMessage::Joined { accepted, .. })) = input
    {
        earlier.extend(accepted);
    }
    earlier
}
