//! A replica in a model: the protocol's node, a simulated disk, and *ghost state* that only properties read.
//!
//! This module plays the part of the runtime. In one atomic step, it runs a handler, writes the journal and
//! sends the messages. It also checks the *step properties*, which look at a single step, and remembers each
//! failure as a bit of [`violation`].
//!
//! `replica_step.rs` has most of these checks. `mod.rs` lists the files with the other methods of
//! [`ModelReplica`].

use super::{
    ChangeRole, ChangeState, Clock, ClockState, FeedState, HandshakeState, LifeStage, Outgoing,
    PermanentFault, ReadReplicaState, Rule,
    clock::observe_time,
    handshake::add_digests,
    panics,
    reconfiguration_step::ReconfigurationStep,
    replica_step::{ReplicaStep, check_start_timers},
    trials::Trial,
    violation,
};
use crate::application::Application;
use chinwag_models::seeded_bugs::{DriverBug, EffectKind};
use chinwag_proto::{
    Destination, Effects, Event, Gossip, Message, Sender, Timer,
    causal::{LogRecord, RecordKey, ReplicaId, RequestId, Timestamp},
    node::{Change, DurableState, HeldReplies, Input, ReplicaNode, ReplicaState, Steps},
    service::{Order, Service},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// A replica of a model.
#[derive(Clone, Debug)]
pub struct ModelReplica {
    /// The protocol's node.
    pub node: ReplicaNode,
    /// How often the replica may crash; [`UNLIMITED`] for any number of times.
    pub crashes: u8,
    /// The bounds of the clock, if time passes in the model.
    pub clock: Option<Clock>,
    /// The number of records that fit into one gossip message. Longer gossip is split into fragments.
    pub records_per_gossip_max: usize,
    /// Whether the ghost state records that a duplicate of a forgotten update has arrived.
    pub tracks_late_duplicates: bool,
    /// The seeded bug, if any, in the code that calls the protocol's handlers and carries out their effects.
    pub driver: DriverBug,
    /// The permanent fault that the replica can have.
    pub fault: PermanentFault,
    /// Whether the step properties are checked.
    pub step_properties: bool,
    /// Whether further inputs are tried on a clone of the state after each step: see `trials/mod.rs`.
    pub trials: bool,
    /// How many replicas must have an update before its client gets the reply.
    pub ack_replicas: u16,
    /// Whether the replica keeps a feed for subscribers.
    pub subscribers: bool,
    /// Whether the replica asks its peers after a restart whether it has lost state.
    pub handshakes: bool,
    /// Whether the model has a read replica.
    pub has_read_replica: bool,
    /// The replica's part in the reconfigurations, if the model has any.
    pub changes: Option<ChangeRole>,
}

/// A replica that has violated a step property stops at this number of records. Otherwise a mistake that
/// makes records without end would exhaust the memory before the search reports the violation.
const FAULTY_RECORDS_MAX: usize = 32;

/// A budget that is never used up.
pub const UNLIMITED: u8 = u8::MAX;

/// The state of a replica in a model.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ModelReplicaState {
    /// The state of the protocol.
    pub state: ReplicaState<Application>,
    /// The state that the replica would recover from its journal after a crash.
    pub disk: DurableState<Application>,
    /// Changes that are not in the journal yet. This is empty unless a seeded bug delays the writes.
    pub unwritten: Vec<Change<Application>>,
    /// Crashes left.
    pub crashes: u8,
    /// Whether the replica runs normally, runs from an old disk, or has stopped permanently.
    pub life_stage: LifeStage,
    /// An old copy of the disk, to which the replica may be rolled back.
    pub backup: Option<Box<DurableState<Application>>>,
    /// Timers that the replica needs, but that no handler has started. They never fire. The state lists the
    /// stopped timers instead of the running ones, because a running timer without a purpose would multiply
    /// the states.
    pub stopped_timers: Vec<Timer>,
    /// The replies that wait for further replicas, if the model asks for more than one.
    pub held_replies: Option<HeldReplies<()>>,
    /// The feed, if the model has subscribers.
    pub feed: Option<Box<FeedState>>,
    /// The state for handshakes, if the model has them.
    pub handshake: Option<Box<HandshakeState>>,
    /// The state for the exchange with a read replica, if the model has one.
    pub polling: Option<Box<ReadReplicaState>>,
    /// The state for reconfigurations, if the model has any.
    pub changes: Option<Box<ChangeState>>,
    /// The clock, if time passes in the model.
    pub clock: Option<Box<ClockState>>,
    /// Ghost: the replica has installed a snapshot as a read replica.
    pub has_fetched_snapshot: bool,
    /// Ghost: one bit for each peer to which the current gossip was already sent. Sending it again adds
    /// nothing in a model where messages stay in the network.
    pub gossiped_to: u16,
    /// Ghost: every record that the replica has ever logged, including the discarded ones.
    pub received: BTreeMap<RecordKey, Arc<LogRecord<Application>>>,
    /// Ghost: the identifiers that the replica has *forgotten*, that is, removed from its executed operation
    /// table.
    pub forgotten: BTreeSet<RequestId>,
    /// Ghost: a duplicate of an update arrived after the replica had forgotten its identifier.
    pub saw_late_duplicate: bool,
    /// Ghost: the step properties that this replica has violated, as bits of [`violation`].
    pub violations: u64,
    /// Ghost: for a bit in `violations`, what the replica did wrong when it first set that bit. The text
    /// continues a sentence that begins with the replica's name. A bit has none if it has only one cause,
    /// which the step itself shows.
    pub mistakes: BTreeMap<u64, Box<str>>,
}

impl ModelReplicaState {
    /// Remembers that the replica has violated the step property with this bit, and how.
    pub(super) fn violate(&mut self, bit: u64, mistake: impl Into<Box<str>>) {
        if self.violations & bit == 0 {
            self.violations |= bit;
            self.mistakes.insert(bit, mistake.into());
        }
    }

    /// Remembers the rules that do not hold.
    fn judge(&mut self, rules: impl IntoIterator<Item = Rule>) {
        for (_, bit, mistake) in rules.into_iter().filter(|(holds, ..)| !holds) {
            self.violate(bit, mistake);
        }
    }

    /// Compares a reply to an ordered update with the log. Returns the bits of the violated step properties.
    pub fn check_outcome(&self, sent: &Message<Application>) -> u64 {
        let Message::UpdateReply { id, ts, decided } = sent else { return 0 };
        let is_ordered = |r: &LogRecord<Application>| r.origin == ReplicaId::SEQUENCER;

        match self.received.values().find(|r| is_ordered(r) && r.update.id == *id) {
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

        let old = &before.state.durable;
        let new = &self.state.durable;
        let forgotten = old.executed().map(|(id, _)| id).filter(|id| !new.has_executed(*id));
        self.forgotten.extend(forgotten);

        let rows =
            before.state.causal.timestamp_table.iter().zip(&self.state.causal.timestamp_table);
        let monotone = new.replica_ts().covers(old.replica_ts())
            && new.value_ts().covers(old.value_ts())
            && (new.epoch() > old.epoch() || rows.into_iter().all(|(old, new)| new.covers(old)));
        if !monotone {
            self.violations |= violation::MONOTONE;
        }
    }
}

impl ModelReplica {
    /// Returns the initial state of the replica, with an empty disk.
    pub fn start(&self) -> ModelReplicaState {
        let empty = self.empty_disk();
        let new_feed = || Box::new(FeedState::new(self.node.rules(), self.node.membership.zero()));
        let mut local = ModelReplicaState {
            state: self.node.start(empty.clone(), &mut Effects::default()),
            disk: empty,
            unwritten: Vec::new(),
            crashes: self.crashes,
            life_stage: match self.fault {
                PermanentFault::Removed => LifeStage::Lost,
                PermanentFault::None | PermanentFault::Failing | PermanentFault::OldCopy => {
                    LifeStage::Up
                }
            },
            backup: None,
            stopped_timers: Vec::new(),
            held_replies: None,
            feed: self.subscribers.then(new_feed),
            handshake: self.handshakes.then(Box::default),
            polling: None,
            changes: self.changes.map(|role| Box::new(role.start(self.node.id))),
            clock: self
                .clock
                .map(|own| Box::new(ClockState { steps: own.steps, ..Default::default() })),
            has_fetched_snapshot: false,
            gossiped_to: 0,
            received: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            saw_late_duplicate: false,
            violations: 0,
            mistakes: BTreeMap::new(),
        };

        self.restart_from_disk(&mut local);
        local
    }

    /// Runs one handler and writes its journal atomically. Returns the next state and the messages to send.
    pub fn step(
        &self,
        local: &ModelReplicaState,
        input: Input<Application>,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        self.without_panic(local, || {
            let (mut next, mut sends) = self.in_state(local).handle(local, input);
            self.in_state(&next).answer_polls(&mut next, &mut sends);
            (next, sends)
        })
    }

    /// Runs a step. After a panic, the replica has its earlier state and remembers the violation.
    pub(super) fn without_panic(
        &self,
        local: &ModelReplicaState,
        step: impl FnOnce() -> (ModelReplicaState, Vec<Outgoing>),
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        panics::catch(self.step_properties, step).unwrap_or_else(|message| {
            let mut next = local.clone();
            next.violate(violation::PANIC, format!("panics: {message}"));
            (next, Vec::new())
        })
    }

    pub(super) fn empty_disk(&self) -> DurableState<Application> {
        DurableState::empty(self.node.membership.replicas.into())
    }

    /// Returns the other members.
    pub(super) fn peers(&self) -> impl Iterator<Item = ReplicaId> {
        self.node.membership.members().filter(|peer| *peer != self.node.id)
    }

    /// Passes one input through the stand-ins for the runtime and the protocol's handler, and checks the
    /// step.
    fn handle(
        &self,
        local: &ModelReplicaState,
        input: Input<Application>,
    ) -> (ModelReplicaState, Vec<Outgoing>) {
        if self.step_properties
            && local.violations != 0
            && local.received.len() > FAULTY_RECORDS_MAX
        {
            return (local.clone(), Vec::new());
        }
        if local.life_stage == LifeStage::Lost {
            return (local.clone(), Vec::new());
        }

        let mut next = local.clone();
        let mut fx = Effects::default();
        // The runtime handles or drops some messages before they reach the protocol.
        if self.on_removal_message(&mut next, &input, &mut fx.sends)
            || self.on_snapshot_message(&mut next, &input, &mut fx.sends)
            || self.on_poll_message(&mut next, &input, &mut fx.sends)
        {
            return (next, fx.sends);
        }

        let from = match input {
            Input::Message(Sender::Replica(node), _) => Some(node),
            _ => None,
        };
        let Some(input) = self.resolve_sender(local, input) else { return (next, fx.sends) };
        if let Input::Message(sender, message) = &input
            && !self.admit(&mut next, *sender, message, &mut fx.sends)
        {
            return (next, fx.sends);
        }

        next.saw_late_duplicate |= self.tracks_late_duplicates && is_late_duplicate(local, &input);
        let node = &self.node;
        fx.append(self.driver.replica(node, &mut next.state, input.clone()));
        fx.assert_no_panic();

        let before = &local.state;
        let after = &next.state;
        // The checks in `replica_step.rs` assume that the members never change.
        if self.step_properties && self.changes.is_none() {
            let rules = ReplicaStep { node, before, input: &input, after, fx: &fx }.check();
            next.judge(rules);
        }

        next.stopped_timers = stopped_timers(node, &next.state, &fx, |timer| {
            let was_needed = match timer {
                Timer::Gossip { to } => node.members(&before.durable).is_member(to),
                Timer::Order | Timer::Retry { .. } => node.awaits_order(before),
            };
            was_needed && !local.stopped_timers.contains(&timer) && input != Input::Timer(timer)
        });
        self.observe_changes(local, &mut next, &input, &fx);
        if let Some(feed) = &mut next.feed {
            feed.note(&fx.processed, &next.state.durable);
        }

        // Make the step durable before any message leaves.
        let has_detected_loss =
            fx.events.iter().any(|event| matches!(event, Event::StateLost { .. }));
        self.journal(&mut next, &fx.journal);
        add_digests(&mut next, &fx.journal);
        self.note_recent(&mut next, &fx.journal);

        self.withhold(&mut next, &mut fx.sends);
        if local.life_stage == LifeStage::Restored && has_detected_loss {
            next.life_stage = LifeStage::Lost;
        }
        if self.serves_old_copy(local) {
            return (next, Vec::new());
        }
        let mut sends = self.fragment(fx.sends, &mut next.violations);

        // Update the ghost state, and run the checks that depend on it.
        next.observe(local, &fx.journal);
        if self.step_properties && self.changes.is_some() {
            let step =
                ReconfigurationStep { node, before: local, after: &next, journal: &fx.journal };
            let rules = step.check();
            next.judge(rules);
        }
        if self.trials
            && next.violations == 0
            && let Err((bit, failure)) = Trial::new(self, &local.state, &input, &next).check()
        {
            next.violate(bit, failure);
        }
        observe_time(local, &mut next, &input);
        next.violations |= self.check_sends(local, &next, &input, &sends);
        next.gossiped_to = self.gossiped_to(local, &next, &input, &sends);

        self.hold_replies(&mut next, &mut sends);
        self.resolve_destinations(&next, &mut sends);
        if let (Some(from), Input::Message(_, Message::Gossip(gossip))) = (from, &input) {
            sends.extend(self.catch_up_after(&mut next, from, gossip));
            self.join_after(&mut next, gossip);
        }
        (next, sends)
    }

    /// Returns the timers that may be running, each with whether the replica has a reason to act on it.
    pub fn timers(&self, local: &ModelReplicaState) -> Vec<(Timer, bool)> {
        let this = self.in_state(local);
        let node = &this.node;
        let must_discard =
            super::replica_step::limits_discards(node) && node.has_records_to_discard(&local.state);
        let is_due = |timer| match timer {
            Timer::Gossip { to } => node.should_gossip(&local.state, to) || must_discard,
            Timer::Order | Timer::Retry { .. } => node.awaits_order(&local.state),
        };

        let all = gossip_timers(node, &local.state).chain([Timer::Order]);
        let acts = local.is_active() && self.accepts_updates(local);
        let running = all.filter(|timer| acts && !local.stopped_timers.contains(timer));
        running.map(|timer| (timer, is_due(timer))).collect()
    }

    /// Returns the running timers on which the replica has a reason to act.
    pub fn due_timers(&self, local: &ModelReplicaState) -> impl Iterator<Item = Timer> + use<> {
        self.timers(local).into_iter().filter_map(|(timer, is_due)| is_due.then_some(timer))
    }

    /// Starts the replica from its disk.
    pub(super) fn restart_from_disk(&self, next: &mut ModelReplicaState) {
        let node = &self.node;
        let mut fx = Effects::default();
        next.state = self.driver.start(node, next.disk.clone(), &mut fx);
        if self.step_properties {
            next.violations |= check_start_timers(node, &next.state, &fx);
        }

        next.stopped_timers = stopped_timers(node, &next.state, &fx, |_| false);
        next.held_replies =
            (self.ack_replicas > 1).then(|| HeldReplies::new(node.id, self.ack_replicas));
        next.polling = self.has_read_replica.then(Box::default);
        if let Some(feed) = &mut next.feed {
            feed.restart(&next.state.durable);
        }
    }

    /// Holds each reply until `ack_replicas` replicas have its update, as the runtime does, and checks that
    /// none is released earlier.
    fn hold_replies(&self, next: &mut ModelReplicaState, sends: &mut Vec<Outgoing>) {
        let Some(held) = &mut next.held_replies else { return };
        let state = &next.state;
        if held.ack_replicas() != self.ack_replicas {
            next.violations |= violation::REPLICATED;
        }

        if self.driver != DriverBug::Drops(EffectKind::Holds) {
            sends.retain(|(_, message)| match message {
                Message::UpdateReply { id, ts, .. } => !held.hold(*id, ts, (), state),
                _ => true,
            });
        }
        sends.extend(held.release(state, |()| true));

        // Check on a clone that no reply is released twice, and that the waiting ones can be dropped.
        let mut rest = held.clone();
        let is_released_twice = !rest.release(state, |()| false).is_empty();
        if is_released_twice || rest != HeldReplies::new(self.node.id, self.ack_replicas) {
            next.violations |= violation::REPLICATED;
        }

        for (_, message) in sends {
            let Message::UpdateReply { ts, .. } = message else { continue };
            let has_update = |id: &ReplicaId| {
                let is_me = *id == self.node.id;
                let known = &next.state.causal.timestamp_table[id.index()];
                if is_me { next.state.durable.replica_ts() } else { known }.covers(ts)
            };
            let holders =
                self.node.members(&next.state.durable).entries().filter(has_update).count();
            if holders < self.ack_replicas.into() {
                let needed = self.ack_replicas;
                let mistake = format!(
                    "replies when {holders} of the required {needed} replicas are known to have the update"
                );
                next.violate(violation::REPLICATED, mistake);
            }
        }
    }

    /// Stops the replica between two steps, and starts it again from its disk.
    ///
    /// The downtime needs no modelling, because the network can delay or lose any message anyway.
    pub fn crash(&self, local: &ModelReplicaState) -> ModelReplicaState {
        self.without_panic(local, || (self.in_state(local).restarted(local), Vec::new())).0
    }

    fn restarted(&self, local: &ModelReplicaState) -> ModelReplicaState {
        let mut next = local.clone();
        next.unwritten.clear();
        if let Some(changes) = &mut next.changes {
            changes.told_by.clear();
            changes.wants_snapshot = false;
        }
        next.gossiped_to = 0;

        self.restart_from_disk(&mut next);
        self.begin_handshake(&mut next);
        if local.crashes != UNLIMITED {
            next.crashes -= 1;
        }
        next
    }

    /// Returns one bit for each peer that needs no further gossip: either this step has sent it gossip, or an
    /// earlier step did and nothing that affects the message has changed since.
    fn gossiped_to(
        &self,
        before: &ModelReplicaState,
        next: &ModelReplicaState,
        input: &Input<Application>,
        sends: &[Outgoing],
    ) -> u16 {
        let old = &before.state;
        let new = &next.state;
        let timer = |to| *input == Input::Timer(Timer::Gossip { to });
        let sent = |to| {
            sends
                .iter()
                .any(|(d, m)| *d == Destination::Replica(to) && matches!(m, Message::Gossip(_)))
        };
        let pulled = matches!(input, Input::Message(_, Message::Pull { .. }));

        let is_unchanged = |to: usize| {
            old.durable.replica_ts() == new.durable.replica_ts()
                && old.durable.epoch() == new.durable.epoch()
                && old.durable.trimmed() == new.durable.trimmed()
                && old.epoch_by_peer[to] == new.epoch_by_peer[to]
                && old.causal.timestamp_table[to] == new.causal.timestamp_table[to]
                && (!self.node.relays || old.causal.timestamp_table == new.causal.timestamp_table)
                && old.causal.pending_acks[to] >= new.causal.pending_acks[to]
        };

        let mut peers = 0;
        for to in self.node.members(&new.durable).entries() {
            let index = to.index();
            let is_sent_now = timer(to) || sent(to) && !pulled;
            let is_still_current = before.gossiped_to >> index & 1 == 1 && is_unchanged(index);
            peers |= u16::from(is_sent_now || is_still_current) << index;
        }
        peers
    }

    /// Applies the changes of a step to the disk, unless a seeded bug drops or delays them.
    fn journal(&self, next: &mut ModelReplicaState, journal: &[Change<Application>]) {
        let rules = self.node.rules();
        for change in std::mem::take(&mut next.unwritten) {
            next.disk.commit(rules, &change);
        }

        for change in journal {
            let dropped = match (self.driver, change) {
                (DriverBug::LosesSyncedWrites, Change::Log { records, .. }) => records.len() == 1,
                (DriverBug::SkipsBarrier, Change::RaiseBarrier { .. })
                | (DriverBug::SkipsViews, Change::JoinView { .. }) => true,
                _ => false,
            };
            match self.driver {
                DriverBug::SendsBeforeSync => next.unwritten.push(change.clone()),
                _ if dropped => {}
                _ => self.driver.commit(&mut next.disk, rules, change),
            }
        }
    }

    /// Splits each gossip message into fragments, and adds any mistake in the splitting to `violations`.
    fn fragment(&self, sends: Vec<Outgoing>, violations: &mut u64) -> Vec<Outgoing> {
        let mut fragmented = Vec::new();
        for (to, message) in sends {
            let Message::Gossip(gossip) = message else {
                fragmented.push((to, message));
                continue;
            };

            let mut parts = gossip.clone().fragments(self.records_per_gossip_max, |_| 1);
            if self.driver == DriverBug::Drops(EffectKind::Fragments) {
                parts.truncate(1);
            }

            if self.step_properties {
                *violations |= check_fragments(&gossip, &parts, self.records_per_gossip_max);
                // The search continues with only one fragment size, but every size must work.
                if gossip.log.len() > 1 {
                    for size in 1..=gossip.log.len() {
                        let resized = gossip.clone().fragments(size, |_| 1);
                        *violations |= check_fragments(&gossip, &resized, size);
                    }
                }
            }

            fragmented.extend(parts.into_iter().map(|part| (to, Message::Gossip(part))));
        }
        fragmented
    }

    /// Returns the properties that the messages of a step violate, as bits of [`violation`].
    fn check_sends(
        &self,
        before: &ModelReplicaState,
        next: &ModelReplicaState,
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
                    if !self.node.members(&before.state.durable).has_entry(self.node.id)
                        && !before.state.durable.known(*id).executed
                        && !before.state.durable.known(*id).waiting
                    {
                        found |= violation::READ_ONLY;
                    }
                    if next.disk.count_of(self.node.id) < next.state.durable.count_of(self.node.id)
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
        before: &ModelReplicaState,
        input: &Input<Application>,
        sends: &[Outgoing],
    ) -> bool {
        let replica = &before.state.durable;
        match input {
            Input::Message(_, Message::Update(update)) => {
                let finished = replica.known(update.id).finished;
                // An ordered update needs a quorum.
                let is_ordered = Application::order(&update.op) != Order::Causal;
                // While the members stay the same, a member has no reason to refuse an update that it can
                // apply at once.
                let may_refuse = self.changes.is_some()
                    || !self.node.membership.has_entry(self.node.id)
                    || !replica.value_ts().covers(&update.prev);

                let replies = sends.iter().any(|(_, m)| matches!(m, Message::UpdateReply { .. }));
                let refuses = sends.iter().any(|(_, m)| matches!(m, Message::Refused { .. }));
                finished || is_ordered || replies || (refuses && may_refuse)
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

/// Returns the timers that should be running after a step, but are not.
fn stopped_timers(
    node: &ReplicaNode,
    state: &ReplicaState<Application>,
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
    node: &ReplicaNode,
    state: &ReplicaState<Application>,
) -> impl Iterator<Item = Timer> + use<> {
    let me = node.id;
    node.members(&state.durable)
        .members()
        .filter(move |to| *to != me)
        .map(|to| Timer::Gossip { to })
}

fn is_late_duplicate(local: &ModelReplicaState, input: &Input<Application>) -> bool {
    match input {
        Input::Message(_, Message::Update(update)) => local.forgotten.contains(&update.id),
        _ => false,
    }
}

/// Checks that the fragments add up to the whole message, and that only the last one claims more records than
/// it carries. Each has `records_max` records, but the last can have fewer. Returns the violation's bit, or
/// 0.
fn check_fragments(
    whole: &Gossip<Application>,
    parts: &[Gossip<Application>],
    records_max: usize,
) -> u64 {
    let Some((last, others)) = parts.split_last() else { return violation::FRAGMENTS };
    let carried_ts = |g: &Gossip<Application>| {
        let mut ts = Timestamp::zero(whole.ts.len());
        for r in &g.log {
            ts.set(r.origin, r.key().seq);
        }
        ts
    };
    let is_part = |g: &Gossip<Application>| {
        (g.complete, g.asks, &g.configuration) == (false, whole.asks, &whole.configuration)
            && g.table.is_empty()
            && g.ts == carried_ts(g)
            && g.log.len() == records_max
    };

    let rest = Gossip { log: last.log.clone(), ..whole.clone() };
    let all = parts.iter().flat_map(|g| &g.log);
    let holds = parts.iter().all(|g| g.log.len() <= records_max)
        && others.iter().all(is_part)
        && *last == rest
        && all.eq(&whole.log);
    if holds { 0 } else { violation::FRAGMENTS }
}
