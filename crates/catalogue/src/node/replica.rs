//! A replica of a model: the protocol's node, its disk and its ghost state.

use super::{
    ChangeRole, ChangeState, Clock, ClockState, FeedState, HandshakeState, MemberState, Outgoing,
    ReaderState, Role,
    clock::observe_time,
    group_step::GroupStep,
    handshake::add_digests,
    panics,
    replica_step::{ReplicaStep, check_start_timers},
    trials::Trial,
    violation,
};
use crate::application::Application;
use chinwag_models::mutants::{DriverMutation, EffectKind};
use chinwag_proto::{
    Change, Destination, Effects, Event, Gossip, HeldReplies, Input, LogRecord, ManagerState,
    Message, Order, RecordKey, Replica, ReplicaId, ReplicaManager, RequestId, Sender, Service,
    Steps, Timer, Timestamp,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A replica of a model.
#[derive(Clone, Debug)]
pub struct ReplicaNode {
    /// The protocol's node.
    pub node: ReplicaManager,
    /// How often the replica may crash; [`UNLIMITED`] for any number of times.
    pub crashes: u8,
    /// The bounds of the clock, if time passes in the model.
    pub clock: Option<Clock>,
    /// Records that fit in one message.
    pub records_per_gossip_max: usize,
    /// Whether ghost state records a repeated request for a forgotten update.
    pub tracks_late_duplicates: bool,
    /// The disk.
    pub driver: DriverMutation,
    /// The lasting fault that the replica can have.
    pub role: Role,
    /// Is each step checked by itself?
    pub step_properties: bool,
    /// Whether further inputs are tried after each step.
    pub trials: bool,
    /// How many replicas must have an update before its client gets the reply.
    pub ack_replicas: u16,
    /// Whether the replica keeps a feed for subscribers.
    pub subscribers: bool,
    /// Whether the replica asks its peers after a restart whether it has lost state.
    pub handshakes: bool,
    /// Whether the model has a reader.
    pub has_reader: bool,
    /// The changes of the members, if the model has any.
    pub changes: Option<ChangeRole>,
}

/// A replica that has violated a step property stops at this number of records. Otherwise a mistake that
/// makes records without end would exhaust the memory before the search reports the violation.
const FAULTY_RECORDS_MAX: usize = 32;

/// A budget that is never used up.
pub const UNLIMITED: u8 = u8::MAX;

/// The state of a replica in a model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReplicaNodeState {
    /// The state of the protocol.
    pub state: ManagerState<Application>,
    /// The replica on the disk, recovered from the journal.
    pub disk: Replica<Application>,
    /// Changes that are not in the journal yet. Only a faulty driver has any.
    pub unwritten: Vec<Change<Application>>,
    /// Crashes left.
    pub crashes: u8,
    /// The stage in its life.
    pub member_state: MemberState,
    /// A copy of its disk that may come back.
    pub backup: Option<Box<Replica<Application>>>,
    /// Timers that the replica needs, but that no handler has started. They never fire. The state lists
    /// these and not the running ones, because a running timer without a purpose would multiply the states.
    pub stopped_timers: Vec<Timer>,
    /// The replies that wait for further replicas, if the model asks for more than one.
    pub held_replies: Option<HeldReplies<()>>,
    /// The feed, if the model has subscribers.
    pub feed: Option<Box<FeedState>>,
    /// The state for handshakes, if the model has them.
    pub handshake: Option<Box<HandshakeState>>,
    /// The state for the exchange with a reader, if the model has one.
    pub reader: Option<Box<ReaderState>>,
    /// The state for changes of the members, if the model has any.
    pub changes: Option<Box<ChangeState>>,
    /// The clock, if time passes in the model.
    pub clock: Option<Box<ClockState>>,
    /// Ghost: the replica is a reader, and has installed a copy.
    pub has_copied: bool,
    /// Ghost state: the peers that have already got the current gossip. Another copy adds nothing in a
    /// model where messages stay in the network.
    pub gossiped_to: u16,
    /// Ghost: every record that it ever logged.
    pub received: BTreeMap<RecordKey, Arc<LogRecord<Application>>>,
    /// Ghost: identifiers that left its deduplication table.
    pub forgotten: BTreeSet<RequestId>,
    /// Ghost: an update that it had forgotten was requested once more, and refused.
    pub late: bool,
    /// Ghost: properties broken in a step.
    pub violations: u64,
    /// Ghost: the message of a handler that has panicked, or of the first trial that has failed.
    pub failure: Option<Box<str>>,
}

impl ReplicaNodeState {
    /// Compares a reply to an ordered update with the log. Returns the bits of the violated step properties.
    pub fn check_outcome(&self, sent: &Message<Application>) -> u64 {
        let Message::UpdateReply { id, ts, decided } = sent else { return 0 };
        match self
            .received
            .values()
            .find(|r| r.origin == ReplicaId::SEQUENCER && r.update.id == *id)
        {
            Some(r) if (Some(&r.update.op), &r.ts) != (decided.as_ref(), ts) => violation::OUTCOME,
            None if decided.is_some() => violation::UNCHOSEN,
            Some(_) | None => 0,
        }
    }

    /// Brings the ghost state up to date after a step from `before` that journalled these changes.
    pub fn observe<'a>(
        &mut self,
        before: &Self,
        journal: impl IntoIterator<Item = &'a Change<Application>>,
    ) {
        for change in journal {
            let Change::Log { records, .. } = change else { continue };
            for record in records {
                if before.forgotten.contains(&record.update.id) {
                    self.violations |= violation::LATE_DUPLICATE;
                }
                if self.received.insert(record.key(), Arc::clone(record)).is_some() {
                    self.violations |= violation::JOURNALLED_TWICE;
                }
            }
        }
        let was = &before.state.replica;
        let is = &self.state.replica;
        let forgotten = was.executed().map(|(id, _)| id).filter(|id| !is.has_executed(*id));
        self.forgotten.extend(forgotten);
        let rows =
            before.state.causal.timestamp_table.iter().zip(&self.state.causal.timestamp_table);
        let monotone = is.replica_ts().covers(was.replica_ts())
            && is.value_ts().covers(was.value_ts())
            && (is.epoch() > was.epoch() || rows.into_iter().all(|(was, is)| is.covers(was)));
        if !monotone {
            self.violations |= violation::MONOTONE;
        }
    }
}

impl ReplicaNode {
    /// The first state.
    pub fn start(&self) -> ReplicaNodeState {
        let empty = self.empty_disk();
        let new_feed = || Box::new(FeedState::new(self.node.rules(), self.node.membership.zero()));
        let mut local = ReplicaNodeState {
            state: self.node.start(empty.clone(), &mut Effects::default()),
            disk: empty,
            unwritten: Vec::new(),
            crashes: self.crashes,
            member_state: match self.role {
                Role::Removed => MemberState::Lost,
                Role::None | Role::Failing | Role::OldCopy => MemberState::Up,
            },
            backup: None,
            stopped_timers: Vec::new(),
            held_replies: None,
            feed: self.subscribers.then(new_feed),
            handshake: self.handshakes.then(Box::default),
            reader: None,
            changes: self.changes.map(|role| Box::new(role.start(self.node.id))),
            clock: self
                .clock
                .map(|own| Box::new(ClockState { steps: own.steps, ..Default::default() })),
            has_copied: false,
            gossiped_to: 0,
            received: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            late: false,
            violations: 0,
            failure: None,
        };
        self.restart_from_disk(&mut local);
        local
    }

    /// One handler, its journal and its sends: one atomic step.
    pub fn step(
        &self,
        local: &ReplicaNodeState,
        input: Input<Application>,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        self.without_panic(local, || {
            let (mut next, mut sends) = self.in_state(local).handle(local, input);
            self.in_state(&next).serve_reader(&mut next, &mut sends);
            (next, sends)
        })
    }

    /// Runs a step. After a panic, the replica has its earlier state and remembers the violation.
    pub(super) fn without_panic(
        &self,
        local: &ReplicaNodeState,
        step: impl FnOnce() -> (ReplicaNodeState, Vec<Outgoing>),
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        panics::catch(self.step_properties, step).unwrap_or_else(|message| {
            let violations = local.violations | violation::PANIC;
            (ReplicaNodeState { violations, failure: Some(message), ..local.clone() }, Vec::new())
        })
    }

    pub(super) fn empty_disk(&self) -> Replica<Application> {
        Replica::empty(self.node.membership.replicas.into())
    }

    /// Returns the other members.
    pub(super) fn peers(&self) -> impl Iterator<Item = ReplicaId> {
        self.node.membership.members().filter(|peer| *peer != self.node.id)
    }

    fn handle(
        &self,
        local: &ReplicaNodeState,
        input: Input<Application>,
    ) -> (ReplicaNodeState, Vec<Outgoing>) {
        if self.step_properties
            && local.violations != 0
            && local.received.len() > FAULTY_RECORDS_MAX
        {
            return (local.clone(), Vec::new());
        }
        if local.member_state == MemberState::Lost {
            return (local.clone(), Vec::new());
        }
        let mut next = local.clone();
        let mut fx = Effects::default();
        if self.on_removal_message(&mut next, &input, &mut fx.sends)
            || self.on_copy_message(&mut next, &input, &mut fx.sends)
            || self.on_reader_message(&mut next, &input, &mut fx.sends)
        {
            return (next, fx.sends);
        }
        let from = match input {
            Input::Message(Sender::Replica(node), _) => Some(node),
            _ => None,
        };
        let Some(input) = self.with_entry(local, input) else { return (next, fx.sends) };
        if let Input::Message(sender, message) = &input
            && !self.admit(&mut next, *sender, message, &mut fx.sends)
        {
            return (next, fx.sends);
        }
        next.late |= self.tracks_late_duplicates && is_late_duplicate(local, &input);
        let node = &self.node;
        fx.append(self.driver.replica(node, &mut next.state, input.clone()));
        fx.assert_no_panic();
        let before = &local.state;
        let after = &next.state;
        // These properties of steps know only the founding members.
        if self.step_properties && self.changes.is_none() {
            next.violations |= ReplicaStep { node, before, input: &input, after, fx: &fx }.check();
        }
        next.stopped_timers = stopped_timers(node, &next.state, &fx, |timer| {
            let was_needed = match timer {
                Timer::Gossip { to } => node.members(&before.replica).is_member(to),
                Timer::Order | Timer::Retry { .. } => node.awaits_order(before),
            };
            was_needed && !local.stopped_timers.contains(&timer) && input != Input::Timer(timer)
        });
        self.observe_changes(local, &mut next, &input, &fx);
        if let Some(feed) = &mut next.feed {
            feed.note(&fx.processed, &next.state.replica);
        }
        let found_out = fx.events.iter().any(|event| matches!(event, Event::StateLost { .. }));
        self.journal(&mut next, &fx.journal);
        add_digests(&mut next, &fx.journal);
        self.note_recent(&mut next, &fx.journal);
        self.withhold(&mut next, &mut fx.sends);
        if local.member_state == MemberState::Restored && found_out {
            next.member_state = MemberState::Lost;
        }
        if self.serves_old_copy(local) {
            return (next, Vec::new());
        }
        let mut sends = self.fragment(fx.sends, &mut next.violations);
        next.observe(local, &fx.journal);
        if self.step_properties && self.changes.is_some() {
            next.violations |=
                GroupStep { node, before: local, after: &next, journal: &fx.journal }.check();
        }
        if self.trials
            && next.violations == 0
            && let Err((bit, failure)) = Trial::of(self, &local.state, &input, &next).check()
        {
            next.violations |= bit;
            next.failure = Some(failure.into());
        }
        observe_time(local, &mut next, &input);
        next.violations |= self.check_sends(local, &next, &input, &sends);
        next.gossiped_to = self.gossiped_to(local, &next, &input, &sends);
        self.hold_replies(&mut next, &mut sends);
        self.address(&next, &mut sends);
        if let (Some(from), Input::Message(_, Message::Gossip(gossip))) = (from, &input) {
            sends.extend(self.catch_up_after(&mut next, from, gossip));
            self.join_after(&mut next, gossip);
        }
        (next, sends)
    }

    /// Returns the timers that may be running, each with whether the replica has a reason to act on it.
    pub fn timers(&self, local: &ReplicaNodeState) -> Vec<(Timer, bool)> {
        let this = self.in_state(local);
        let node = &this.node;
        let must_discard =
            super::replica_step::limits_discards(node) && node.has_records_to_discard(&local.state);
        let is_due = |timer| match timer {
            Timer::Gossip { to } => node.has_reason(&local.state, to) || must_discard,
            Timer::Order | Timer::Retry { .. } => node.awaits_order(&local.state),
        };
        let all = gossip_timers(node, &local.state).chain([Timer::Order]);
        let acts = local.is_active() && self.accepts_updates(local);
        let running = all.filter(|timer| acts && !local.stopped_timers.contains(timer));
        running.map(|timer| (timer, is_due(timer))).collect()
    }

    /// Returns the running timers on which the replica has a reason to act.
    pub fn due_timers(&self, local: &ReplicaNodeState) -> impl Iterator<Item = Timer> + use<> {
        self.timers(local).into_iter().filter_map(|(timer, is_due)| is_due.then_some(timer))
    }

    /// Starts the replica from its disk.
    pub(super) fn restart_from_disk(&self, next: &mut ReplicaNodeState) {
        let node = &self.node;
        let mut fx = Effects::default();
        next.state = self.driver.start(node, next.disk.clone(), &mut fx);
        if self.step_properties {
            next.violations |= check_start_timers(node, &next.state, &fx);
        }
        next.stopped_timers = stopped_timers(node, &next.state, &fx, |_| false);
        next.held_replies =
            (self.ack_replicas > 1).then(|| HeldReplies::new(node.id, self.ack_replicas));
        next.reader = self.has_reader.then(Box::default);
        if let Some(feed) = &mut next.feed {
            feed.restart(&next.state.replica);
        }
    }

    /// Holds and releases replies as a host does, and checks that enough replicas have their updates.
    fn hold_replies(&self, next: &mut ReplicaNodeState, sends: &mut Vec<Outgoing>) {
        let Some(held) = &mut next.held_replies else { return };
        let state = &next.state;
        if held.ack_replicas() != self.ack_replicas {
            next.violations |= violation::REPLICATED;
        }
        if self.driver != DriverMutation::Drops(EffectKind::Holds) {
            sends.retain(|(_, message)| match message {
                Message::UpdateReply { id, ts, .. } => !held.hold(*id, ts, (), state),
                _ => true,
            });
        }
        sends.extend(held.release(state, |()| true));
        // A reply leaves once, and the runtime can drop those that still wait.
        let mut rest = held.clone();
        let is_repeated = !rest.release(state, |()| false).is_empty();
        if is_repeated || rest != HeldReplies::new(self.node.id, self.ack_replicas) {
            next.violations |= violation::REPLICATED;
        }
        for (_, message) in sends {
            let Message::UpdateReply { ts, .. } = message else { continue };
            let has_it = |id: &ReplicaId| {
                let is_me = *id == self.node.id;
                let known = &state.causal.timestamp_table[id.index()];
                if is_me { state.replica.replica_ts() } else { known }.covers(ts)
            };
            if self.node.members(&state.replica).places().filter(has_it).count()
                < self.ack_replicas.into()
            {
                next.violations |= violation::REPLICATED;
            }
        }
    }

    /// Stops the replica between two steps, and starts it again from its disk.
    ///
    /// How long it is down does not matter: messages wait, or never come.
    pub fn crash(&self, local: &ReplicaNodeState) -> ReplicaNodeState {
        self.without_panic(local, || (self.in_state(local).restarted(local), Vec::new())).0
    }

    fn restarted(&self, local: &ReplicaNodeState) -> ReplicaNodeState {
        let mut next = local.clone();
        next.unwritten.clear();
        if let Some(changes) = &mut next.changes {
            changes.told_by.clear();
            changes.wants_copy = false;
        }
        next.gossiped_to = 0;
        self.restart_from_disk(&mut next);
        self.begin_handshake(&mut next);
        if local.crashes != UNLIMITED {
            next.crashes -= 1;
        }
        next
    }

    fn gossiped_to(
        &self,
        before: &ReplicaNodeState,
        next: &ReplicaNodeState,
        input: &Input<Application>,
        sends: &[Outgoing],
    ) -> u16 {
        let was = &before.state;
        let is = &next.state;
        let timer = |to| *input == Input::Timer(Timer::Gossip { to });
        let sent = |to| {
            sends
                .iter()
                .any(|(d, m)| *d == Destination::Replica(to) && matches!(m, Message::Gossip(_)))
        };
        let pulled = matches!(input, Input::Message(_, Message::Pull { .. }));
        let same = |to: usize| {
            was.replica.replica_ts() == is.replica.replica_ts()
                && was.replica.epoch() == is.replica.epoch()
                && was.replica.trimmed() == is.replica.trimmed()
                && was.epoch_by_peer[to] == is.epoch_by_peer[to]
                && was.causal.timestamp_table[to] == is.causal.timestamp_table[to]
                && (!self.node.relays || was.causal.timestamp_table == is.causal.timestamp_table)
                && was.causal.pending_acks[to] >= is.causal.pending_acks[to]
        };
        let peers = self.node.members(&is.replica).places();
        peers.fold(0, |said, to| {
            let index = to.index();
            let says = timer(to) || sent(to) && !pulled;
            let keeps = before.gossiped_to >> index & 1 == 1 && same(index);
            said | u16::from(says || keeps) << index
        })
    }

    /// Applies the journal to the disk, as the handler wrote it.
    fn journal(&self, next: &mut ReplicaNodeState, journal: &[Change<Application>]) {
        let rules = self.node.rules();
        for change in std::mem::take(&mut next.unwritten) {
            next.disk.commit(rules, &change);
        }
        for change in journal {
            let dropped = match (self.driver, change) {
                (DriverMutation::LosesSyncedWrites, Change::Log { records, .. }) => {
                    records.len() == 1
                }
                (DriverMutation::SkipsBarrier, Change::RaiseBarrier { .. })
                | (DriverMutation::SkipsViews, Change::Join { .. }) => true,
                _ => false,
            };
            match self.driver {
                DriverMutation::SendsBeforeSync => next.unwritten.push(change.clone()),
                _ if dropped => {}
                _ => self.driver.commit(&mut next.disk, rules, change),
            }
        }
    }

    fn fragment(&self, sends: Vec<Outgoing>, broken: &mut u64) -> Vec<Outgoing> {
        let mut whole = |(to, message)| match message {
            Message::Gossip(gossip) => {
                let mut cut = gossip.clone().fragments(self.records_per_gossip_max, |_| 1);
                if self.driver == DriverMutation::Drops(EffectKind::Fragments) {
                    cut.truncate(1);
                }
                if self.step_properties {
                    *broken |= check_fragments(&gossip, &cut, self.records_per_gossip_max);
                    // The search follows one size of fragments, but each size must work.
                    if gossip.log.len() > 1 {
                        for room in 1..=gossip.log.len() {
                            *broken |= check_fragments(
                                &gossip,
                                &gossip.clone().fragments(room, |_| 1),
                                room,
                            );
                        }
                    }
                }
                cut.into_iter().map(|g| (to, Message::Gossip(g))).collect()
            }
            other => vec![(to, other)],
        };
        sends.into_iter().flat_map(&mut whole).collect()
    }

    fn check_sends(
        &self,
        before: &ReplicaNodeState,
        next: &ReplicaNodeState,
        input: &Input<Application>,
        sends: &[Outgoing],
    ) -> u64 {
        let mut found = 0;
        let durable = next.disk.replica_ts();
        for (_, message) in sends {
            found |= next.check_outcome(message);
            match message {
                Message::UpdateReply { id, ts, .. } => {
                    let mut records = next.received.values().filter(|r| r.update.id == *id);
                    if !records.all(|r| ts.covers(&r.ts)) {
                        found |= violation::REPLY;
                    }
                    if !self.node.members(&before.state.replica).has_entry(self.node.id)
                        && !before.state.replica.known(*id).executed
                        && !before.state.replica.known(*id).waiting
                    {
                        found |= violation::READ_ONLY;
                    }
                    if next.disk.count_of(self.node.id) < next.state.replica.count_of(self.node.id)
                    {
                        found |= violation::DURABLE;
                    }
                }
                Message::Gossip(gossip) if !durable.covers(&gossip.ts) => {
                    found |= violation::DURABLE
                }
                _ => {}
            }
        }
        if !self.serves_clients(before, input, sends) {
            found |= violation::AVAILABLE;
        }
        found
    }

    /// Returns whether the replica serves all requests that it can serve alone.
    fn serves_clients(
        &self,
        before: &ReplicaNodeState,
        input: &Input<Application>,
        sends: &[Outgoing],
    ) -> bool {
        let replica = &before.state.replica;
        match input {
            Input::Message(_, Message::Update(update)) => {
                let finished = replica.known(update.id).finished;
                // An ordered update needs a majority.
                let is_ordered = Application::order(&update.op) != Order::Causal;
                finished
                    || is_ordered
                    || sends.iter().any(|(_, m)| {
                        matches!(m, Message::UpdateReply { .. } | Message::Refused { .. })
                    })
            }
            Input::Message(_, Message::Query { prev, .. })
                if replica.value_ts().covers(prev) && !replica.has_lost(prev) =>
            {
                sends.iter().any(|(_, m)| matches!(m, Message::QueryReply { .. }))
            }
            _ => true,
        }
    }
}

/// Returns the timers that a replica needs after a step, and that neither still run nor were started.
fn stopped_timers(
    node: &ReplicaManager,
    state: &ManagerState<Application>,
    fx: &Effects<Application>,
    still_runs: impl Fn(Timer) -> bool,
) -> Vec<Timer> {
    let runs = |timer: &Timer| {
        (still_runs(*timer) || fx.start_timers.contains(timer)) && !fx.cancel_timers.contains(timer)
    };
    let needed = gossip_timers(node, state).chain(node.awaits_order(state).then_some(Timer::Order));
    needed.filter(|timer| !runs(timer)).collect()
}

fn gossip_timers(
    node: &ReplicaManager,
    state: &ManagerState<Application>,
) -> impl Iterator<Item = Timer> + use<> {
    let me = node.id;
    node.members(&state.replica)
        .members()
        .filter(move |to| *to != me)
        .map(|to| Timer::Gossip { to })
}

fn is_late_duplicate(local: &ReplicaNodeState, input: &Input<Application>) -> bool {
    match input {
        Input::Message(_, Message::Update(update)) => local.forgotten.contains(&update.id),
        _ => false,
    }
}

/// Returns whether the fragments have the same content as their message, and none claims more than it
/// carries. Each has `records_max` records, and the last one can have fewer.
fn check_fragments(
    whole: &Gossip<Application>,
    cut: &[Gossip<Application>],
    records_max: usize,
) -> u64 {
    let Some((last, others)) = cut.split_last() else { return violation::FRAGMENTS };
    let carries = |g: &Gossip<Application>| {
        let mut ts = Timestamp::zero(whole.ts.len());
        for r in &g.log {
            ts.set(r.origin, r.key().seq);
        }
        ts
    };
    let is_part = |g: &Gossip<Application>| {
        (g.complete, g.asks, &g.group) == (false, whole.asks, &whole.group)
            && g.table.is_empty()
            && g.ts == carries(g)
            && g.log.len() == records_max
    };
    let rest = Gossip { log: last.log.clone(), ..whole.clone() };
    let all = cut.iter().flat_map(|g| &g.log);
    let holds = cut.iter().all(|g| g.log.len() <= records_max)
        && others.iter().all(is_part)
        && *last == rest
        && all.eq(&whole.log);
    if holds { 0 } else { violation::FRAGMENTS }
}
