//! Runs one *step*, which is one call of a protocol handler, and hands its effects to the parts of the host.
//!
//! A step only queues its changes and messages. `durability/commit.rs` writes and sends them later.

use super::{
    COMMAND_KEPT_FOR, Host, HostError,
    linger::Linger,
    role::Role,
    state_machine::{InterruptedStep, StepLimits},
};
use crate::{
    protocol::{Change, ConsensusMessage, Effects, Event, Input as NodeInput, Message},
    wire::Explanation,
};
use chinwag_proto::{
    Destination, Refusal, Sender, Timer,
    causal::{GossipWindow, ReplicaId},
    node::ReplicaNode,
};
use tracing::debug;

impl Host {
    /// Runs a handler of the protocol, and queues its effects.
    pub(super) fn step(&mut self, input: NodeInput) -> Result<(), HostError> {
        let now = self.cx.now;
        if self.awaits_data() {
            return Ok(());
        }

        let mut fx = self.spare_effects.take().unwrap_or_default();
        // A pending reconfiguration command expires unless it is sent again. Members also send routine
        // commands for garbage collection (*renewals*, see `durability/retention.rs`). These must not keep a
        // pending reconfiguration alive.
        if now >= self.drop_command_at {
            self.cx.machine.drop_command();
        }
        if let NodeInput::Message(_, Message::Consensus(ConsensusMessage::Command(command))) =
            &input
            && !(command.action.is_renewal()
                && ReplicaNode::has_pending_reconfiguration(self.cx.machine.state()))
        {
            self.drop_command_at = now + COMMAND_KEPT_FOR;
        }

        let is_retry = matches!(input, NodeInput::Timer(Timer::Order));
        let window = self.window_for(&input);
        let discard_records_max = match input {
            // Trimming has its own backoff, and must keep up with the rate of new updates.
            NodeInput::Trim(_) => usize::MAX,
            _ => self.retention.discard_limit(now, &self.cx.machine),
        };
        let linger = self.linger.or_else(|| self.linger_after(&input));
        let limits = StepLimits { window, discard_records_max, holds_proposals: linger.is_some() };

        if let Some(interrupted) =
            self.cx.machine.step(input, limits, &mut fx, &mut self.cx.observer)?
        {
            return self.roll_back(interrupted);
        }

        debug_assert!(
            fx.journal.is_empty() || !self.installer.is_installing(),
            "a step has changed the state that a snapshot is about to replace"
        );

        for event in fx.events.drain(..) {
            if let Event::QueryRefused { id, reason } = event {
                self.explanations.insert(id, Explanation::from_service(reason));
            }
        }

        self.linger = if Linger::is_possible(self.cx.machine.state()) { linger } else { None };
        self.timers.on_step(now, self.cx.machine.state(), &mut fx);
        self.leadership.on_step(now, self.cx.machine.state());
        self.send_dependencies(&fx, is_retry);
        if let Role::Member(member) = &mut self.role {
            member.read_replicas.on_changes(&fx.journal);
        }
        self.retention.on_changes(now, &fx.journal);
        self.on_configuration_changes(&fx.journal);
        self.log_recorded(&fx.journal);
        self.cx.journal.queue(&mut fx.journal);
        self.audits.on_processed(&fx.processed);
        self.subscribers.on_processed(&mut fx.processed);
        self.cx.outbox.messages_mut().append(&mut fx.sends);

        debug_assert!(
            *fx == Effects::default(),
            "the next step would repeat an effect of this one"
        );
        self.spare_effects = Some(fx);
        Ok(())
    }

    /// Logs each update that a step has recorded, and whether it is still blocked on its dependencies.
    fn log_recorded(&self, changes: &[Change]) {
        let value_ts = self.cx.machine.durable().value_ts();
        for change in changes {
            let Change::Log { records, .. } = change else { continue };
            let updates = records.iter().map(|record| &record.update);
            // Leave out the ticks, which even an idle leader creates.
            for update in updates.filter(|update| !update.id.client.is_reserved()) {
                debug!(id = %update.id, blocked = !value_ts.covers(&update.prev), "update recorded");
            }
        }
    }

    /// Delivers a consensus message from this replica to itself.
    pub(super) fn submit(&mut self, message: ConsensusMessage) -> Result<(), HostError> {
        let me = Sender::Replica(self.cx.machine.node().id);
        self.step(NodeInput::Message(me, Message::Consensus(message)))
    }

    /// Returns how long the leader should wait before its next proposal, in case this input completes a
    /// consensus round. See `linger.rs`.
    fn linger_after(&self, input: &NodeInput) -> Option<Linger> {
        let NodeInput::Message(
            Sender::Replica(voter),
            Message::Consensus(ConsensusMessage::Accepted { .. }),
        ) = input
        else {
            return None;
        };
        Linger::after_vote(self.cx.now, self.cx.machine.state(), self.peers.link(*voter).round_trip)
    }

    /// Returns the flow-control window of the peer to which this input makes the replica gossip, if any.
    fn window_for(&self, input: &NodeInput) -> Option<GossipWindow> {
        let (NodeInput::Timer(Timer::Gossip { to })
        | NodeInput::Message(Sender::Replica(to), Message::Pull { .. })) = input
        else {
            return None;
        };
        let replica_ts = self.cx.machine.durable().replica_ts();
        Some(self.peers.window(*to, self.cx.now, replica_ts))
    }

    /// Schedules gossip right behind each proposal and each forwarded update, because the receiver needs the
    /// causal records on which they depend. `is_retry` says whether the votes are overdue.
    fn send_dependencies(&mut self, fx: &Effects, is_retry: bool) {
        for (to, message) in &fx.sends {
            let (&Destination::Replica(to), Message::Consensus(message)) = (to, message) else {
                continue;
            };

            // Only causal records count, because consensus brings the peer the earlier ordered updates.
            match message {
                ConsensusMessage::Propose(proposal)
                    if let Some(first) = proposal.records.first() =>
                {
                    let needed = first.update.prev.with(ReplicaId::SEQUENCER, 0);
                    self.peers.relay_once(self.cx.now, to, &needed, is_retry);
                }
                // The leader has usually got the records of third members already, and pulls the others.
                ConsensusMessage::Propose(_) | ConsensusMessage::Forward(_) => {}
                _ => continue,
            }
            let causal = self.cx.machine.durable().replica_ts().with(ReplicaId::SEQUENCER, 0);
            if self.peers.has_unsent(to, &causal) {
                self.timers.start_due(self.cx.now, [Timer::Gossip { to }]);
            }
        }
    }

    /// Returns to the state before a step in which the service has panicked.
    pub(super) fn roll_back(&mut self, interrupted: InterruptedStep) -> Result<(), HostError> {
        let now = self.cx.now;
        let rollback = self.cx.machine.roll_back(interrupted, &mut self.cx.journal)?;

        if let Some(id) = rollback.failed_update {
            self.refuse(id, Refusal::ServiceFailed.into(), None);
        }
        if let Some(timers) = rollback.restart_timers {
            self.timers.start_due(now, timers);
            self.pull_from_all();
        }
        Ok(())
    }
}
