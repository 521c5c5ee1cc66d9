//! Owns the state of the protocol, and runs its handlers. `journal.rs` makes their changes durable.
//!
//! If the service panics while it changes the value, the effects of that step are dropped, and the replica is
//! recovered from its storage. To the protocol, this is a crash and a lost message. The handlers themselves
//! deal with panics in the methods that only read the value.

use super::{HostError, Observer, Step, StepInput, journal::Journal};
use crate::{
    protocol::{
        Effects, ErasedService, Event, Input, ManagerState, Message, Replica, ServiceTable,
        empty_replica,
    },
    storage::recovery::{catch_interruption, replay},
    wire::Names,
};
use chinwag_proto::{
    ClusterSecret, Digests, GossipWindow, Interruption, Limits, MemberName, Refusal, ReplicaId,
    ReplicaManager, RequestId, Sender, Settings, Timer, Timestamp,
};
use std::mem;

/// The replica of the protocol: its constants and its variables.
#[derive(Debug)]
pub(super) struct StateMachine {
    /// Its `membership` follows the newest group record, for the other parts of the host.
    manager: ReplicaManager,
    /// The configured limits. Those of `manager` can be lower for a step.
    limits: Limits,
    state: ManagerState,
    replacements: u64,
}

/// A step that a panic of the service has ended. The state is invalid until [`StateMachine::roll_back`].
pub(super) struct InterruptedStep {
    interruption: Interruption,
    /// The input of the step, if it was the update of a client.
    update: Option<RequestId>,
}

/// The consequences of a rollback.
pub(super) struct Rollback {
    /// The update that caused the panic, if nobody knows of it, so that it can still be refused.
    pub failed_update: Option<RequestId>,
    /// The timers to start, if the replica has lost its volatile state as in a crash.
    pub restart_timers: Option<Vec<Timer>>,
}

impl StateMachine {
    /// Starts with a recovered replica. Also returns the timers to start.
    pub fn start(
        mut manager: ReplicaManager,
        replica: Replica,
        observer: &mut dyn Observer,
    ) -> (Self, Vec<Timer>) {
        manager.membership = manager.members(&replica);
        observer.started(manager.membership, Names::of(&manager.group(&replica)));
        for failure in replica.failures() {
            observer.event(&Event::Panicked(failure.panic.clone()));
        }
        let mut fx = Effects::default();
        let state = manager.start(replica, &mut fx);
        (Self { limits: manager.limits, manager, state, replacements: 0 }, fx.start_timers)
    }

    pub fn service(&self) -> &'static ServiceTable {
        self.state.replica.value().service()
    }

    pub fn manager(&self) -> &ReplicaManager {
        &self.manager
    }

    pub fn settings(&self) -> &Settings {
        self.manager.settings(&self.state.replica)
    }

    /// Returns the name of the present or last member with this entry.
    pub fn name_of(&self, id: ReplicaId) -> MemberName {
        Names::of(&self.manager.group(&self.state.replica)).get(id)
    }

    /// Returns the name of this replica.
    pub fn name(&self) -> MemberName {
        MemberName { id: self.manager.id, generation: self.state.replica.member_epoch().generation }
    }

    pub fn state(&self) -> &ManagerState {
        &self.state
    }

    pub fn replica(&self) -> &Replica {
        &self.state.replica
    }

    /// Returns the value timestamp, if the client of this reply needs it for a checked update.
    pub fn value_ts_for(&self, reply: &Message) -> Option<&Timestamp> {
        let is_needed = match reply {
            Message::UpdateReply { decided: None, .. } => {
                self.service().replaces_latest
                    && self.manager().replies_with_value_ts(self.replica())
            }
            _ => matches!(reply, Message::Refused { reason: Refusal::Outdated, .. }),
        };
        is_needed.then(|| self.replica().value_ts())
    }

    /// Returns the replica for checkpoints, which move the rows of its tables but change none.
    pub fn replica_mut(&mut self) -> &mut Replica {
        &mut self.state.replica
    }

    /// Returns how often the replica has been replaced, so that its value has changed without a step.
    pub fn replacements(&self) -> u64 {
        self.replacements
    }

    pub fn digests(&self) -> Digests<'_, ErasedService> {
        Digests::of(&self.state.replica)
    }

    /// Returns the secret of the cluster, if the replica has stored it.
    pub fn secret(&self) -> Option<ClusterSecret> {
        self.state.replica.history.secret
    }

    /// Limits the gossip of the following steps, or removes these limits.
    pub fn set_window(&mut self, window: Option<GossipWindow>) {
        self.manager.window = window;
    }

    /// Lets each following step discard at most this number of records, within the limit of the protocol.
    pub fn limit_discarding(&mut self, records: usize) {
        self.manager.limits.discard_records = self.limits.discard_records.min(records as u64);
    }

    /// Keeps the following steps from proposing the updates of clients, or allows it again.
    pub fn hold_proposals(&mut self, holds: bool) {
        self.manager.limits.ordered_batch = if holds { 0 } else { self.limits.ordered_batch };
    }

    /// Runs one handler, and passes its events to the observer. Errors: a peer has shown that this replica
    /// has lost data, or code outside the service has panicked.
    pub fn step(
        &mut self,
        input: Input,
        fx: &mut Effects,
        observer: &mut dyn Observer,
    ) -> Result<Option<InterruptedStep>, HostError> {
        let is_from_peer = matches!(input, Input::Message(Sender::Replica(_), _));
        let (query, update) = match &input {
            Input::Message(_, Message::Query { id, .. }) => (Some(*id), None),
            Input::Message(_, Message::Update(update)) => (None, Some(update.id)),
            _ => (None, None),
        };
        let traced = observer.wants_steps().then(|| input.clone());
        if let Err(interruption) =
            catch_interruption(|| step(&self.manager, &mut self.state, input, fx))?
        {
            observer.event(&Event::Panicked(interruption.panic.clone()));
            return Ok(Some(InterruptedStep { interruption, update }));
        }
        self.manager.membership = self.manager.members(&self.state.replica);
        Digests::add(&mut self.state.replica, &fx.journal);
        if let Some(input) = &traced {
            self.trace(StepInput::Handled(input), fx, observer);
        }
        if let Some(id) = query.filter(|id| self.state.causal.waiting.contains_key(id)) {
            observer.query_blocked(id);
        }
        for event in fx.events.drain(..) {
            observer.event(&event);
            // Only a peer's report of lost data counts. A client can be wrong, and must not be able to stop a
            // replica.
            if is_from_peer && let Event::StateLost { known, remembered } = event {
                return Err(HostError::StateLost { origin: self.manager.id, known, remembered });
            }
        }
        Ok(None)
    }

    /// Calls [`Service::collect_garbage`](chinwag_proto::Service::collect_garbage).
    pub fn collect_garbage(
        &mut self,
        observer: &mut dyn Observer,
    ) -> Result<Result<bool, InterruptedStep>, HostError> {
        let collected = catch_interruption(|| self.state.replica.causal.value.collect_garbage())?;
        Ok(collected.map_err(|interruption| {
            observer.event(&Event::Panicked(interruption.panic.clone()));
            InterruptedStep { interruption, update: None }
        }))
    }

    /// Reports a step with these effects, which has led to the current state.
    pub fn trace(&self, input: StepInput<'_>, fx: &Effects, observer: &mut dyn Observer) {
        observer.stepped(&Step {
            input,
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

    /// Drops the kept command to change the members, as if it had been lost.
    pub fn drop_command(&mut self) {
        self.state.sequencer.command = None;
    }

    /// Forgets the digests of discarded records.
    pub fn discard_digests(&mut self) {
        Digests::discard(&mut self.state.replica);
    }

    /// Replaces the replica by the stored one, with the changes that wait for the next commit.
    pub fn roll_back(
        &mut self,
        step: InterruptedStep,
        journal: &mut Journal,
    ) -> Result<Rollback, HostError> {
        // A record that the step itself has made is known to nobody, so its update can still be refused.
        // The handler of a known update applies nothing.
        let new = step.interruption.record.filter(|(_, id)| Some(*id) == step.update);
        let mut failures = self.state.replica.failures().to_vec();
        if new.is_none() {
            failures.push(step.interruption);
        }
        // The damaged value is dropped first, so that both need not fit into memory.
        let empty = empty_replica(self.service(), self.manager.membership.replicas.into());
        drop(mem::replace(&mut self.state.replica, empty));
        let saved = journal.load()?;
        let (replica, _) =
            replay(self.service(), &self.manager, &saved, journal.queued(), failures)?;

        let failed_update = new.map(|(_, id)| id);
        // A causal update is applied before its handler changes any other variable. Keeping them spares the
        // other clients a new vote and lost queries.
        if new.is_some_and(|(key, _)| key.origin != ReplicaId::SEQUENCER) {
            // The value is the same as before the step, so this is no replacement.
            self.state.replica = replica;
            return Ok(Rollback { failed_update, restart_timers: None });
        }
        Ok(Rollback { failed_update, restart_timers: Some(self.restart(replica)) })
    }

    /// Stores the verdict of an audit, which the journal does not cover. Returns false if the disk is full
    /// and nothing has changed.
    pub fn store_verdict(
        &mut self,
        outvoted_by: Vec<ReplicaId>,
        journal: &mut Journal,
        observer: &mut dyn Observer,
    ) -> Result<bool, HostError> {
        let replica = &mut self.state.replica;
        journal.finish_checkpoint(replica, true, observer)?;
        let before = mem::replace(&mut replica.history.outvoted_by, outvoted_by);
        let is_stored = journal.try_checkpoint(replica, observer)?;
        if !is_stored {
            replica.history.outvoted_by = before;
        }
        Ok(is_stored)
    }

    /// Continues with a replica that is durable. Returns the timers to start.
    pub fn restart(&mut self, replica: Replica) -> Vec<Timer> {
        let mut fx = Effects::default();
        self.manager.membership = self.manager.members(&replica);
        self.state = self.manager.start(replica, &mut fx);
        self.replacements += 1;
        fx.start_timers
    }
}

fn step(manager: &ReplicaManager, state: &mut ManagerState, input: Input, fx: &mut Effects) {
    #[cfg(feature = "mutants")]
    if let Some(steps) = crate::seeded::steps() {
        return fx.append(steps.replica(manager, state, input));
    }
    manager.handle(state, input, fx);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::fixtures::{Parts, config};

    #[test]
    fn full_disk_leaves_the_state_unchanged() {
        let mut parts = Parts::new(&config());
        parts.storage().is_full = true;
        let Parts { mut machine, mut journal, mut observer, .. } = parts;

        let is_stored =
            machine.store_verdict(vec![ReplicaId(1)], &mut journal, &mut observer).unwrap();

        assert!(!is_stored && machine.replica().history.outvoted_by.is_empty());
    }
}
