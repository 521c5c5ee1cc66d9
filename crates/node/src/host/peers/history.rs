//! Collects the evidence in the packets of a peer that a replica has started from an old copy of its
//! directory. `src/digests.rs` compares records, and `src/handshake.rs` judges the evidence.
//!
//! Only the replica that has lost state stops. Other replicas cannot know which of two histories the operator
//! wants to keep, so they refuse each other's messages and report the conflict.

use super::Arrival;
use crate::{
    host::{HostError, state_machine::StateMachine},
    protocol::{Message, Replica},
    wire::{Conflict, InstanceId, Packet, PeerReport},
};
use chinwag_proto::{
    Finding, Loss, PeerEvidence, Promises, RecordKey, ReplicaId, Timestamp, claims,
};

/// The evidence about the history of one peer, since the start of this replica.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The process of the peer that has another history. Only a start from another directory changes a
    /// history.
    diverged: Option<(InstanceId, Conflict)>,
    promises: Promises,
}

impl History {
    /// Returns the conflict with the sender of a packet, if there is one. `peer_digests` are those that
    /// accompany gossip. Errors: this replica has lost state and must stop.
    pub fn check(
        &mut self,
        arrival: &Arrival<'_>,
        peer_digests: &[u64],
        machine: &StateMachine,
    ) -> Result<Option<Conflict>, HostError> {
        let Arrival { peer, instance, packet, .. } = *arrival;
        let mut expected = None;
        let differences = match packet {
            Packet::Message(Message::Gossip(gossip)) => machine
                .digests()
                .differences(claims(gossip).zip(peer_digests.iter().copied()), &gossip.log),
            Packet::HeartbeatReply(report) => {
                expected = Some((&report.replica_ts, report.promises));
                machine.digests().differences(report.digests.iter().copied(), &[])
            }
            Packet::Message(Message::Sequencing(message)) => {
                self.promises.add(message);
                Vec::new()
            }
            _ => Vec::new(),
        };
        #[cfg(feature = "mutants")]
        let differences = if crate::seeded::SeededBug::ComparesOnlyCounts.is_active() {
            Vec::new()
        } else {
            differences
        };
        let evidence = PeerEvidence { peer, expected, differences: &differences };
        match evidence.judge(machine.manager().rules(), machine.manager().id, machine.replica()) {
            Some(Finding::Lost(loss)) => return Err(error_of(loss, peer, machine.replica())),
            Some(Finding::PeerReusedNumber) => self.diverged = Some((instance, Conflict::OldCopy)),
            Some(Finding::OtherReusedNumber) => {
                self.diverged = Some((instance, Conflict::OtherHistory))
            }
            None => {}
        }
        Ok(self
            .diverged
            .filter(|(diverged, _)| *diverged == instance)
            .map(|(_, conflict)| conflict))
    }

    /// Returns the report with which the peer, which has the records in `peer_ts`, checks its own state.
    pub fn report(
        &self,
        peer: ReplicaId,
        peer_ts: &Timestamp,
        machine: &StateMachine,
    ) -> PeerReport {
        PeerReport {
            clock: None,
            has_majority: false,
            replica_ts: machine.state().expected_at(peer),
            digests: machine.digests().shared_with(peer_ts),
            promises: self.promises,
            moved: Vec::new(),
            overdue: Vec::new(),
        }
    }
}

fn error_of(loss: Loss, peer: ReplicaId, replica: &Replica) -> HostError {
    let peer = replica.group().and_then(|group| group.name_of(peer)).unwrap_or(peer.into());
    match loss {
        Loss::Record(RecordKey { origin, seq: known }) => {
            HostError::StateLost { origin, known, remembered: replica.replica_ts().get(origin) }
        }
        Loss::Votes => HostError::VotesLost { peer },
        Loss::Numbers => HostError::NumbersReused { peer },
    }
}
