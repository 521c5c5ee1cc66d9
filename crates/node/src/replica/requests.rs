//! Takes a client's request, or a peer's protocol message, through admission control.
//!
//! `admission/mod.rs` decides whether the message is accepted, refused or dropped, and this file carries the
//! decision out. An accepted message continues in `step.rs`.

use super::{
    DropReason, Envelope, Handled, Host, HostError, Observer,
    admission::{self, Decision, Denial},
    membership::commands,
    peers,
};
use crate::{
    protocol::{Effects, ErasedService, Gossip, Input as NodeInput, Message, Update},
    wire::{Header, Packet},
};
use chinwag_proto::{
    Destination, Refusal, Sender, Timer,
    causal::{ReplicaId, RequestId},
    node::ReplicaNode,
    service::Service,
};
use tracing::debug;

impl Host {
    /// Passes a message to the protocol if it is admitted.
    pub(super) fn on_message(&mut self, envelope: Envelope<'_>, message: Message) -> Handled {
        let Some(id) = admission::request_id(&message) else {
            return self.admit(envelope, message, Self::accept);
        };

        debug!(%id, kind = message.kind(), from = %envelope.from.socket, "request received");
        let dropped = self.admit(envelope, message, Self::accept)?;
        if let Some(reason) = dropped {
            debug!(%id, ?reason, "request dropped without a reply");
        }
        Ok(dropped)
    }

    /// Passes a message to `accept`, or refuses or drops it.
    pub(super) fn admit(
        &mut self,
        envelope: Envelope<'_>,
        message: Message,
        accept: fn(&mut Self, Envelope<'_>, Message) -> Result<(), HostError>,
    ) -> Handled {
        let sender = envelope.header.sender;
        if self.installer.is_repairing() && matches!(sender, Sender::Replica(_)) {
            return Ok(Some(DropReason::Repairing));
        }
        if let Message::Gossip(gossip) = &message
            && commands::may_be_for_successor(gossip, &self.cx.machine)
        {
            return Ok(Some(DropReason::NoMember));
        }
        if matches!(sender, Sender::FrontEnd(_)) && self.expiry.is_urgent(envelope.now) {
            // Clients wait until the values that expired during the downtime are removed. The timer for that
            // may not have fired yet, so try it now.
            self.sweep()?;
            if self.expiry.delays_clients(envelope.now) {
                return Ok(Some(DropReason::Starting));
            }
        }

        self.clients.on_message(envelope);
        match self.decide(envelope, &message)? {
            Decision::Accept => accept(self, envelope, message)?,
            Decision::Refuse(id, denial) => self.refuse(id, denial, Some(&message)),
            Decision::Hold => self.hold(envelope, message),
            Decision::Drop(reason) => return Ok(Some(reason)),
        }
        Ok(None)
    }

    /// Asks the admission about a message.
    pub(super) fn decide(
        &mut self,
        envelope: Envelope<'_>,
        message: &Message,
    ) -> Result<Decision, HostError> {
        let header = envelope.header;
        let is_foreign = matches!(header.sender, Sender::FrontEnd(_))
            && self.cx.outbox.codec().names_other_cluster(header);
        let is_installing = self.role.is_member() && self.installer.is_installing();
        let reads_overdue = self.reads_overdue(message);
        let candidate = admission::Candidate {
            envelope,
            message,
            is_foreign,
            is_installing,
            has_unreachable_dependency: self.has_unreachable_dependency(message),
            is_stopping: self.handover.is_some(),
            is_outvoted: self.audits.is_outvoted(),
            reads_overdue,
            // Only this refusal needs it, and most requests should not pay for it.
            is_isolated: reads_overdue && self.is_isolated(),
            can_order: self.peers.can_order(envelope.now),
        };

        self.admission.check(&mut self.cx, &candidate, &self.lifecycle)
    }

    /// Holds an update, and asks the peers for the records on which it depends.
    fn hold(&mut self, envelope: Envelope<'_>, message: Message) {
        let Message::Update(update) = message else { unreachable!("only updates are held") };
        self.peers.on_dependencies(&update.prev, self.cx.machine.durable().replica_ts());

        let mut fx = Effects::default();
        self.cx.machine.node().pull_for(self.cx.machine.state(), &update.prev, &mut fx);
        self.cx.outbox.messages_mut().append(&mut fx.sends);

        self.admission.held.hold(envelope, update, self.cx.outbox.codec().membership);
    }

    /// Returns whether this batch already sends records to `peer`, and none has been added to the log since.
    ///
    /// Records count as sent only at the commit, so a further pull would read the same ones from disk again.
    /// Pulls pile up at a busy replica, and that work could then keep it from answering anybody.
    fn has_queued_answer(&self, peer: ReplicaId) -> bool {
        let replica_ts = self.cx.machine.durable().replica_ts();
        self.cx.outbox.messages().iter().any(|(to, message)| {
            let Message::Gossip(gossip) = message else { return false };
            *to == Destination::Replica(peer) && !gossip.log.is_empty() && gossip.ts == *replica_ts
        })
    }

    /// Passes an admitted message to the protocol, and notes which records it shows to be missing.
    fn accept(&mut self, envelope: Envelope<'_>, message: Message) -> Result<(), HostError> {
        let now = envelope.now;
        let sender = envelope.header.sender;
        let replica_ts = self.cx.machine.durable().replica_ts();

        let mut asked = None;
        if let Message::Update(update) = &message {
            if ErasedService::may_set_deadline(&update.op) {
                self.expiry.on_update(now, update.time_ms);
            }
            self.explanations.on_update(update);
            asked = Some((update.id, update.op.clone()));
        }

        // The step consumes the message, so first save the parts of gossip that are needed afterwards.
        let mut gossip = None;
        let mut report = None;
        match (sender, &message) {
            (
                Sender::Replica(peer),
                Message::Gossip(Gossip { ts, complete, configuration, .. }),
            ) if self.role.is_member() => {
                gossip = Some((peer, complete.then(|| ts.clone()), replica_ts.clone()));
                report = (*complete && configuration.trimmed.is_some())
                    .then(|| (ts.clone(), configuration.clone()));
            }
            (_, Message::Query { prev, .. } | Message::Update(Update { prev, .. })) => {
                self.peers.on_dependencies(prev, replica_ts);
            }
            (Sender::Replica(peer), Message::Pull { .. }) if self.has_queued_answer(peer) => {
                return Ok(());
            }
            _ => {}
        }

        self.step(NodeInput::Message(sender, message))?;

        if let Some((id, op)) = asked
            && let Some((_, Message::Refused { reason: Refusal::Invalid, .. })) =
                self.cx.outbox.messages().last()
        {
            self.explanations.on_invalid(id, &op);
        }
        if let Some((peer, claim, before)) = gossip {
            if let Some((peer_ts, report)) = report {
                self.peers.on_trimmed(peer, report.trimmed.as_ref());
                let round_trip = self.peers.longest_round_trip();
                self.installer.on_gossip(
                    now,
                    round_trip,
                    peer,
                    &peer_ts,
                    &report,
                    &self.cx.machine,
                );
            }

            let replica_ts = self.cx.machine.durable().replica_ts();
            self.peers.on_gossip(peer, envelope, claim, &before, replica_ts);
            if let Some(at) = self.peers.report_at(peer, replica_ts) {
                // With `ack_replicas` above 1, a client of the peer waits for this report.
                let is_awaited = self.cx.machine.settings().ack_replicas() > 1;
                let at = if is_awaited { now } else { at.max(now) };
                self.timers.bring_forward(Timer::Gossip { to: peer }, at);
            }
        }
        Ok(())
    }

    /// Handles gossip for a second time if it had overtaken records that its timestamp counts, and these
    /// records have now arrived. To the protocol, this is a delayed duplicate.
    pub(super) fn replay_early_gossip(&mut self) -> Result<(), HostError> {
        let now = self.cx.now;
        while let Some(early) = self.peers.take_early(self.cx.machine.durable().replica_ts()) {
            let Ok((header @ Header { sender: Sender::Replica(peer), .. }, packet)) =
                self.cx.outbox.codec().decode_with_header(&early.bytes)
            else {
                continue;
            };
            let envelope = Envelope {
                now,
                header: &header,
                from: early.from.into(),
                bytes: &early.bytes,
                waited_for: None,
            };

            // Check the peer's history again, because we lacked the records to compare its digests with the
            // first time.
            let arrival = peers::Arrival::new(envelope, peer, &packet);
            if self.peers.verify_history(&mut self.cx, &arrival)?.is_none()
                && let Packet::Message(message) = packet
            {
                self.on_message(envelope, message)?;
            }
        }
        Ok(())
    }

    /// Queues the refusal of a request, and counts it. `request` is `None` if the decoded request is not
    /// available.
    pub(super) fn refuse(&mut self, id: RequestId, denial: Denial, request: Option<&Message>) {
        let Denial { reason, explanation, counted_as } = denial;
        if let Some(explanation) = explanation {
            self.explanations.insert(id, explanation);
        }

        let mut fx = Effects::default();
        fx.sends.push((Destination::FrontEnd(id.client), Message::Refused { id, reason }));
        // Pull the update's missing dependencies, so that the client's retry can be accepted.
        if let (Some(Message::Update(update)), Refusal::Overloaded) = (request, reason) {
            self.cx.machine.node().pull_for(self.cx.machine.state(), &update.prev, &mut fx);
        }
        self.cx.outbox.messages_mut().append(&mut fx.sends);

        // `Outdated` is part of normal operation: the client catches up and retries without its caller
        // noticing. So it does not count as a dropped message.
        if reason != Refusal::Outdated {
            self.cx.observer.dropped(counted_as);
        }
    }

    /// Returns whether a message is a query that may read a value which should have expired.
    fn reads_overdue(&self, message: &Message) -> bool {
        let Message::Query { query, .. } = message else { return false };
        let Some(now_ms) = self.expiry.overdue_ms() else { return false };
        ReplicaNode::reads_overdue(self.cx.machine.durable(), query, now_ms)
    }

    /// Returns whether a message is an update with dependencies that this replica lacks and cannot get.
    fn has_unreachable_dependency(&self, message: &Message) -> bool {
        let Message::Update(Update { prev, .. }) = message else { return false };
        let replica_ts = self.cx.machine.durable().replica_ts();
        let is_missing = |origin| prev.get(origin) > replica_ts.get(origin);
        !replica_ts.covers(prev) && self.unreachable_origins().into_iter().any(is_missing)
    }
}
