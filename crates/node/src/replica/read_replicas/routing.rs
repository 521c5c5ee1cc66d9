//! Routes the packets between members and read replicas, which only answer queries.
//!
//! A read replica polls one member, and gets gossip in the answers. `serving.rs` has the member's
//! side of this exchange, and `following.rs` has the read replica's side.

use crate::{
    protocol::{Gossip, Message},
    replica::{
        DropReason, Envelope, Handled, Host, HostError, role::Role, snapshot::sender::Receiver,
    },
    wire::Packet,
};

impl Host {
    /// Handles a packet that a member has received from a read replica. Operators and joining replicas send
    /// their reconfiguration requests under the same sender id, so these arrive here too.
    pub(crate) fn on_read_replica_packet(
        &mut self,
        envelope: Envelope<'_>,
        packet: Packet,
    ) -> Handled {
        let Envelope { now, from, .. } = envelope;
        Ok(match packet {
            // The data may be old or incomplete.
            _ if !self.lifecycle.is_serving() || self.installer.is_installing() => {
                Some(DropReason::Starting)
            }
            Packet::ConfigurationRequest(request) => {
                return self.on_configuration_request(envelope, request);
            }
            // A removed member receives no further records, so its read replicas must follow another member.
            _ if self.cx.machine.node().is_removed(self.cx.machine.durable()) => {
                Some(DropReason::NoMember)
            }
            // A read replica asks the member that it follows for snapshots, so it must follow another one.
            _ if self.audits.is_outvoted() => Some(DropReason::Diverged),
            Packet::ReadReplicaPoll(poll) if let Role::Member(member) = &mut self.role => {
                let dropped =
                    member.read_replicas.on_poll(now, from, envelope.header.types.version, poll);
                // A member that has lost its data polls only until it learns that its key is in use.
                if from.key.own_id().is_some_and(|key| self.configuration.holder_of(key).is_some())
                {
                    member.read_replicas.on_member(from.socket);
                }
                dropped
            }
            Packet::SnapshotRequest(request) => {
                self.snapshots.on_request(&mut self.cx, Receiver::ReadReplica(from), request)
            }
            _ => Some(DropReason::Unexpected),
        })
    }

    /// Passes the gossip that a read replica has polled to the protocol, and notes whether it had new
    /// records.
    pub(crate) fn on_followed_gossip(&mut self, envelope: Envelope<'_>, gossip: Gossip) -> Handled {
        let before = self.cx.machine.durable().replica_ts().clone();
        let without_records = Gossip { log: Vec::new(), ..gossip.clone() };
        let handled = self.on_message(envelope, Message::Gossip(gossip));

        if let Role::ReadReplica(read_replica) = &mut self.role {
            let has_advanced = *self.cx.machine.durable().replica_ts() != before;
            read_replica.on_gossip_handled(&self.cx, &without_records, has_advanced);
        }
        handled
    }

    /// Handles one of the poll answers that a read replica has buffered while it was downloading a snapshot.
    pub(crate) fn handle_spooled(&mut self) -> Result<(), HostError> {
        let now = self.cx.now;
        let Role::ReadReplica(read_replica) = &mut self.role else { return Ok(()) };
        if let Some((from, bytes)) =
            read_replica.following.take_spooled(&mut self.cx, &self.installer)
            && let Ok((header, Packet::ReadReplicaAnswer(answer))) =
                self.cx.outbox.codec().decode_with_header(&bytes)
            && let Some(gossip) =
                read_replica.following.check_answer(&mut self.cx, &mut self.installer, *answer)
        {
            self.on_followed_gossip(
                Envelope { now, header: &header, from, bytes: &bytes, waited_for: None },
                gossip,
            )?;
        }
        Ok(())
    }
}
