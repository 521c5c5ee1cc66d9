//! Handles the datagrams that a session receives.

use crate::{
    protocol::{Input, Message, Refusal, RequestId, Sender, Service},
    session::{Route, Session},
    wire::{Direction, Packet, Readiness, Status, Unreadable},
};
use std::time::Duration;

impl<S: Service> Session<S> {
    /// Handles a datagram. Datagrams for other receivers are dropped.
    pub fn handle_datagram(&mut self, now: Duration, bytes: &[u8]) {
        match self.setup.codec.decode::<S>(bytes) {
            Ok((sender, packet)) => self.on_packet(now, sender, packet, bytes),
            Err(_) => self.on_unreadable(bytes),
        }
    }

    /// Ends the wait for a request whose reply does not fit the types of this program.
    pub(crate) fn on_unreadable(&mut self, bytes: &[u8]) {
        if let Some(Unreadable { sender: Sender::Replica(_), request: Some(id), problem }) =
            self.setup.codec.unreadable::<S>(bytes)
            && id == self.id(id.serial.number)
            && let Some(attempts) = self.attempts.get_mut(&id.serial.number)
        {
            attempts.unreadable = Some(problem);
        }
    }

    pub(crate) fn on_packet(
        &mut self,
        now: Duration,
        sender: Sender,
        packet: Packet<S>,
        bytes: &[u8],
    ) {
        // The timestamps of another cluster mean nothing to this session, but its refusals end requests.
        let may_be_refusal =
            matches!(packet, Packet::Message(Message::Refused { .. }) | Packet::PollReply { .. });
        if !self.note_secret(now, sender, bytes) && !may_be_refusal {
            return;
        }
        let message = match packet {
            Packet::Message(message) => message,
            Packet::Transfer(Direction::ToClient, transfer) => {
                return self.on_transfer(now, sender, transfer);
            }
            Packet::AnswerTooLarge { id, bytes } => {
                let asked = id == self.id(id.serial.number)
                    && self.state.in_flight.contains_key(&id.serial.number);
                self.too_large = asked.then_some(bytes).or(self.too_large);
                return;
            }
            Packet::Declined { id, ts, reason } => {
                if id == self.id(id.serial.number)
                    && self.state.in_flight.contains_key(&id.serial.number)
                {
                    self.declined = Some((id, reason));
                }
                Message::UpdateReply { id, ts, decided: None }
            }
            Packet::Status(round, status) => return self.note_status(now, sender, round, status),
            Packet::PollReply { id, result } => {
                let Some(subscriber) = &mut self.subscriber else { return };
                return subscriber.on_reply(sender, id, result);
            }
            Packet::StatusRequest { .. }
            | Packet::ValueRequest { .. }
            | Packet::ValueReport(..)
            | Packet::Poll(_)
            | Packet::OtherVersion { .. }
            | Packet::Heartbeat { .. }
            | Packet::HeartbeatReply { .. }
            | Packet::SnapshotRequest(_)
            | Packet::SnapshotChunk(_)
            | Packet::BackupRequest(_)
            | Packet::BackupChunk(_)
            | Packet::Restored(_)
            | Packet::Transfer(..)
            | Packet::Replaced
            | Packet::Rejected { .. } => return,
        };
        self.note(now, sender, &message);
        match message {
            // An earlier session of this client can have used the same number.
            Message::Refused { id, .. } if id != self.id(id.serial.number) => {}
            // The client would try the next replica at once, which is a busy loop if all replicas have
            // refused. Its timer repeats the request instead.
            Message::Refused { id, .. } if self.everyone_refused(id) => {}
            Message::Refused { reason: Refusal::UnknownSession, .. } => {}
            Message::Refused { id, reason: Refusal::LogFull }
                if self.look_for_room(now, id.serial.number) => {}
            message => self.step(now, Input::Message(sender, message)),
        }
    }

    /// Verifies the session with the secret in a reply. Returns whether the session may use the reply.
    fn note_secret(&mut self, now: Duration, sender: Sender, reply: &[u8]) -> bool {
        let secret = self.setup.codec.evidence_in(reply).secret;
        let (Some(secret), Sender::Replica(replica)) = (secret, sender) else { return true };
        let was_verified = self.trust.is_verified();
        let is_other = self.trust.secret().is_some_and(|known| known != secret);
        let fits = self.trust.on_reply(secret, &self.state.ts);
        if fits && is_other {
            self.forget_statuses();
        }
        if !was_verified {
            self.release_held(now, replica);
        }
        fits
    }

    fn everyone_refused(&self, id: RequestId) -> bool {
        let refused = self.attempts.get(&id.serial.number).map_or(0, |a| a.refused);
        refused > u32::from(self.setup.codec.membership.replicas) || self.route != Route::Fastest
    }

    fn note_status(&mut self, now: Duration, sender: Sender, round: u32, status: Status) {
        let Sender::Replica(replica) = sender else { return };
        let took = self.probes.answered(replica, now).filter(|_| !self.is_idle);
        // Avoid a replica that accepts no updates now, even if it responds quickly.
        if let (Some(took), Readiness::Ready) = (took, status.readiness()) {
            self.nearest.measured(replica, took);
        }
        self.offer(now, replica, &status);
        // A reply to an earlier request can lack updates that were acknowledged since.
        if round == self.status_round {
            self.statuses[replica.index()] = Some(status);
        }
    }

    /// Learns the response time of the sender.
    fn note(&mut self, now: Duration, sender: Sender, message: &Message<S>) {
        match message {
            Message::UpdateReply { id, .. } | Message::QueryReply { id, .. }
                if *id == self.id(id.serial.number) =>
            {
                self.note_answer(now, id.serial.number, sender);
            }
            Message::Refused { id, reason } if *id == self.id(id.serial.number) => {
                self.note_refusal(id.serial.number, sender, *reason);
            }
            _ => {}
        }
    }
}
