//! Owns the state of the protocol, and runs its handlers. `durability/journal.rs` makes their changes
//! durable.
//!
//! If the service panics while it changes the value, the effects of that step are dropped, and the replica is
//! recovered from its storage. To the protocol, this is a crash and a lost message. The handlers themselves
//! deal with panics in the methods that only read the value.
//!
//! A *step* is one call of a handler. `step.rs` passes its effects on to the other parts of the host.

use super::{HostError, Observer, Step, StepInput, durability::journal::Journal};
use crate::{
    protocol::{
        DurableState, Effects, ErasedService, Event, Gossip, Input, Message, ReplicaState,
        ServiceVTable, empty_replica,
    },
    storage::recovery::{catch_interruption, replay},
    wire::Names,
};
use chinwag_proto::{
    Refusal, Sender, Timer,
    causal::{GossipWindow, ReplicaId, RequestId, Timestamp},
    membership::{ClusterSecret, Digests, MemberName, Settings},
    node::{Limits, ReplicaNode},
    ordered::Phase,
    service::Interruption,
};
use std::mem;
use tracing::debug;

/// The replica of the protocol: its constants and its variables.
#[derive(Debug)]
pub(super) struct StateMachine {
    /// The protocol's constants. `membership` is kept in step with the newest cluster configuration, because
    /// other parts of the host read it.
    node: ReplicaNode,
    /// The configured limits. [`StepLimits`] can lower the copy in `node`.
    limits: Limits,
    state: ReplicaState,
    replacements: u64,
}

/// The limits that the host sets for one step, in addition to the protocol's own.
pub(super) struct StepLimits {
    /// The flow-control window, if the step sends gossip to one peer.
    pub window: Option<GossipWindow>,
    pub discard_records_max: usize,
    /// True if the leader must not propose the updates of clients yet. See `linger.rs`.
    pub holds_proposals: bool,
}

/// A step that a panic of the service has ended. The state is invalid until [`StateMachine::roll_back`].
pub(super) struct InterruptedStep {
    interruption: Interruption,
    /// The identifier of the client's update that the step was handling, if any.
    update: Option<RequestId>,
}

/// The consequences of a rollback.
pub(super) struct Rollback {
    /// The update that caused the panic, if it was never stored or gossiped, so that it can still be refused.
    pub failed_update: Option<RequestId>,
    /// The timers to start, if the replica has lost its volatile state as in a crash.
    pub restart_timers: Option<Vec<Timer>>,
}

impl StateMachine {
    /// Starts with a recovered replica. Also returns the timers to start.
    pub fn start(
        mut node: ReplicaNode,
        replica: DurableState,
        observer: &mut dyn Observer,
    ) -> (Self, Vec<Timer>) {
        node.membership = node.members(&replica);
        observer.started(node.membership, Names::from_configuration(&node.configuration(&replica)));
        for failure in replica.failures() {
            observer.event(&Event::Panicked(failure.panic.clone()));
        }

        let mut fx = Effects::default();
        let state = node.start(replica, &mut fx);
        (Self { limits: node.limits, node, state, replacements: 0 }, fx.start_timers)
    }

    pub fn service(&self) -> &'static ServiceVTable {
        self.state.durable.value().service()
    }

    pub fn node(&self) -> &ReplicaNode {
        &self.node
    }

    pub fn settings(&self) -> &Settings {
        self.node.settings(&self.state.durable)
    }

    /// Returns the name of the member that has this id, or that had it last.
    pub fn name_of(&self, id: ReplicaId) -> MemberName {
        Names::from_configuration(&self.node.configuration(&self.state.durable)).get(id)
    }

    /// Returns the name of this replica.
    pub fn name(&self) -> MemberName {
        MemberName { id: self.node.id, generation: self.state.durable.member_epoch().generation }
    }

    pub fn state(&self) -> &ReplicaState {
        &self.state
    }

    pub fn durable(&self) -> &DurableState {
        &self.state.durable
    }

    /// Returns the value timestamp, if it must be attached to this reply. A client needs it to send a
    /// *checked* update: one that it sends without first asking for the replica's timestamp, and that is
    /// refused if it would replace a value that the client has not seen.
    pub fn value_ts_for(&self, reply: &Message) -> Option<&Timestamp> {
        let is_needed = match reply {
            Message::UpdateReply { decided: None, .. } => {
                self.service().store_hooks.replaces_latest
                    && self.node().replies_with_value_ts(self.durable())
            }
            _ => matches!(reply, Message::Refused { reason: Refusal::Outdated, .. }),
        };
        is_needed.then(|| self.durable().value_ts())
    }

    /// Returns the durable state for writing a checkpoint, which moves rows to disk but changes no content.
    pub fn durable_mut(&mut self) -> &mut DurableState {
        &mut self.state.durable
    }

    /// Returns how often the whole state has been replaced, for example by a snapshot. A new count means that
    /// the value may have changed without a step.
    pub fn replacements(&self) -> u64 {
        self.replacements
    }

    pub fn digests(&self) -> Digests<'_, ErasedService> {
        Digests::new(&self.state.durable)
    }

    /// Returns the secret of the cluster, if the replica has stored it.
    pub fn secret(&self) -> Option<ClusterSecret> {
        self.state.durable.history.secret
    }

    /// Runs one handler, and passes its events to the observer. Returns `Some` if the service has panicked,
    /// and the caller must then roll back.
    ///
    /// Fails if a peer has shown that this replica has lost data, or if code outside the service has
    /// panicked.
    pub fn step(
        &mut self,
        input: Input,
        limits: StepLimits,
        fx: &mut Effects,
        observer: &mut dyn Observer,
    ) -> Result<Option<InterruptedStep>, HostError> {
        self.node.window = limits.window;
        self.node.limits.discard_records =
            self.limits.discard_records.min(limits.discard_records_max as u64);
        self.node.limits.ordered_batch =
            if limits.holds_proposals { 0 } else { self.limits.ordered_batch };

        let is_from_peer = matches!(input, Input::Message(Sender::Replica(_), _));
        let (query, update) = match &input {
            Input::Message(_, Message::Query { id, .. }) => (Some(*id), None),
            Input::Message(_, Message::Update(update)) => (None, Some(update.id)),
            _ => (None, None),
        };
        let traced = observer.wants_steps().then(|| input.clone());

        if let Err(interruption) =
            catch_interruption(|| step(&self.node, &mut self.state, input, fx))?
        {
            observer.event(&Event::Panicked(interruption.panic.clone()));
            return Ok(Some(InterruptedStep { interruption, update }));
        }
        self.node.membership = self.node.members(&self.state.durable);
        Digests::add(&mut self.state.durable, &fx.journal);

        if let Some(input) = &traced {
            self.trace(StepInput::Handled(input), fx, observer);
        }
        if let Some(id) = query.filter(|id| self.state.causal.waiting.contains_key(id)) {
            debug!(%id, "query blocked on missing dependencies");
            observer.query_blocked(id);
        }

        for event in &fx.events {
            observer.event(event);
            // Only a peer's report of lost data counts. A client can be wrong, and must not be able to stop a
            // replica.
            if is_from_peer && let Event::StateLost { known, remembered } = *event {
                return Err(HostError::StateLost { origin: self.node.id, known, remembered });
            }
        }
        Ok(None)
    }

    /// Returns a fragment of gossip with the own records that a peer with this window has not been sent.
    ///
    /// It is a part of the protocol's answer to a pull, which changes no state.
    pub fn own_records_for(
        &mut self,
        peer: ReplicaId,
        window: GossipWindow,
        observer: &mut dyn Observer,
    ) -> Option<Gossip> {
        let me = self.node.id;
        let known = self.durable().replica_ts().with(me, window.sent.get(me));
        let mut fx = Effects::default();
        self.node.window = Some(window);
        self.node.on_pull(&mut self.state, peer, known, &mut fx);

        let (to, Message::Gossip(whole)) = fx.sends.pop()? else { return None };
        if whole.log.is_empty() {
            return None;
        }
        let fragment = Gossip { asks: false, ..whole.fragment(whole.log.clone()) };

        if observer.wants_steps() {
            fx.sends.push((to, Message::Gossip(fragment.clone())));
            self.trace(
                StepInput::Handled(&Input::Timer(Timer::Gossip { to: peer })),
                &fx,
                observer,
            );
        }
        Some(fragment)
    }

    /// Calls [`Service::collect_garbage`](chinwag_proto::service::Service::collect_garbage).
    pub fn collect_garbage(
        &mut self,
        observer: &mut dyn Observer,
    ) -> Result<Result<bool, InterruptedStep>, HostError> {
        let collected = catch_interruption(|| self.state.durable.causal.value.collect_garbage())?;
        Ok(collected.map_err(|interruption| {
            observer.event(&Event::Panicked(interruption.panic.clone()));
            InterruptedStep { interruption, update: None }
        }))
    }

    /// Reports a step with these effects, which has led to the current state.
    pub fn trace(&self, input: StepInput<'_>, fx: &Effects, observer: &mut dyn Observer) {
        observer.stepped(&Step {
            input,
            limits: &self.node.limits,
            journal: &fx.journal,
            sends: &fx.sends,
            state: &self.state,
        });
    }

    /// Drops blocked requests, as if they had been lost.
    pub fn give_up(&mut self, requests: &[RequestId], observer: &mut dyn Observer) {
        for id in requests {
            self.state.give_up(*id);
        }
        self.trace(StepInput::GaveUp(requests), &Effects::default(), observer);
    }

    /// Drops the pending reconfiguration command, as if it had been lost.
    pub fn drop_command(&mut self) {
        self.state.consensus.command = None;
    }

    /// Forgets the measured timeouts, and stops being the leader or a candidate. A crash does the same, so
    /// the protocol tolerates it.
    ///
    /// The replica keeps its role until it has finished an interrupted round or a reconfiguration, for which
    /// it would otherwise start the next election. Neither reads the value, and it may be the only
    /// replica that knows of them.
    pub fn resign(&mut self) {
        self.state.consensus.stopwatch = None;

        let phase = mem::replace(&mut self.state.consensus.phase, Phase::Follower);
        if self.node.awaits_order(&self.state) {
            self.state.consensus.phase = phase;
        }
    }

    /// Forgets the digests of discarded records.
    pub fn discard_digests(&mut self) {
        Digests::discard(&mut self.state.durable);
    }

    /// Undoes an interrupted step: reloads the stored state, and replays the changes that earlier steps have
    /// queued for the next commit.
    pub fn roll_back(
        &mut self,
        step: InterruptedStep,
        journal: &mut Journal,
    ) -> Result<Rollback, HostError> {
        // If the service panicked on the update that this step received, nobody else has its record yet, so
        // it can still be refused. It cannot be a duplicate, because handling a duplicate applies nothing.
        let new_record = step.interruption.record.filter(|(_, id)| Some(*id) == step.update);
        let mut failures = self.state.durable.failures().to_vec();
        if new_record.is_none() {
            failures.push(step.interruption);
        }

        // Drop the invalid value first, so that it and the recovered one need not fit into memory together.
        let empty = empty_replica(self.service(), self.node.membership.replicas.into());
        drop(mem::replace(&mut self.state.durable, empty));
        let saved = journal.load()?;
        let (replica, _) = replay(self.service(), &self.node, &saved, journal.queued(), failures)?;

        let failed_update = new_record.map(|(_, id)| id);
        // A causal update is applied before its handler changes any volatile state, so that state is still
        // valid. Keeping it saves a leader election, and keeps the blocked queries of other clients.
        if new_record.is_some_and(|(key, _)| key.origin != ReplicaId::SEQUENCER) {
            // The value is the same as before the step, so `replacements` does not change.
            self.state.durable = replica;
            return Ok(Rollback { failed_update, restart_timers: None });
        }
        Ok(Rollback { failed_update, restart_timers: Some(self.restart(replica)) })
    }

    /// Stores which members have agreed on another value than ours in an audit (`audit/mod.rs`). This takes a
    /// checkpoint, because no journal entry exists for it. Returns false, and changes nothing, if the disk is
    /// full.
    pub fn store_verdict(
        &mut self,
        outvoted_by: Vec<ReplicaId>,
        journal: &mut Journal,
        observer: &mut dyn Observer,
    ) -> Result<bool, HostError> {
        let replica = &mut self.state.durable;
        journal.finish_checkpoint(replica, /* wait */ true, observer)?;

        let before = mem::replace(&mut replica.history.outvoted_by, outvoted_by);
        let is_stored = journal.try_checkpoint(replica, observer)?;
        if !is_stored {
            replica.history.outvoted_by = before;
        }
        Ok(is_stored)
    }

    /// Replaces the state by `replica`, which must already be on disk, and resets the volatile state as after
    /// a crash. Returns the timers to start.
    pub fn restart(&mut self, replica: DurableState) -> Vec<Timer> {
        let mut fx = Effects::default();
        self.node.membership = self.node.members(&replica);
        self.state = self.node.start(replica, &mut fx);
        self.replacements += 1;
        fx.start_timers
    }
}

fn step(node: &ReplicaNode, state: &mut ReplicaState, input: Input, fx: &mut Effects) {
    #[cfg(feature = "seeded-bugs")]
    if let Some(steps) = crate::seeded_bugs::steps() {
        return fx.append(steps.replica(node, state, input));
    }
    node.handle(state, input, fx);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{Parts, config};

    #[test]
    fn full_disk_leaves_the_state_unchanged() {
        let mut parts = Parts::new(&config());
        parts.storage().is_full = true;
        let Parts { mut machine, mut journal, mut observer, .. } = parts;

        let is_stored =
            machine.store_verdict(vec![ReplicaId(1)], &mut journal, &mut observer).unwrap();

        assert!(!is_stored && machine.durable().history.outvoted_by.is_empty());
    }
}
