//! Detects that a replica has started from an old copy of its data directory.
//!
//! Such a replica has forgotten records or consensus promises, and may reuse sequence numbers for different
//! updates. This module collects the evidence from a peer's packets. `src/membership/digests.rs` compares the
//! records, and `src/membership/handshake.rs` judges the evidence.
//!
//! Only the replica that has lost state stops. Other replicas cannot know which of two histories the operator
//! wants to keep, so they refuse each other's messages and report the conflict.

use super::Arrival;
use crate::{
    protocol::{DurableState, Message},
    replica::{HostError, state_machine::StateMachine},
    wire::{Conflict, InstanceId, Packet, PeerReport},
};
use chinwag_proto::{
    causal::{RecordKey, ReplicaId, Timestamp},
    membership::{LossFinding, PeerEvidence, Promises, StateLoss, digest_keys},
};

/// The evidence about the history of one peer, since the start of this replica.
#[derive(Debug, Default)]
pub(super) struct History {
    /// The peer process whose history was found to differ from ours. The conflict lasts as long as that
    /// process, because only a restart from another directory can change its history.
    diverged: Option<(InstanceId, Conflict)>,
    /// The consensus promises and votes that the peer has sent to us, and must therefore remember.
    promises: Promises,
}

impl History {
    /// Compares the sender's history with ours, and returns the conflict if they have diverged.
    /// `peer_digests` are the record digests from the header of a gossip message.
    ///
    /// Fails if the packet proves that this replica has lost state. It must then stop.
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
                .differences(digest_keys(gossip).zip(peer_digests.iter().copied()), &gossip.log),
            Packet::HeartbeatReply(report) => {
                expected = Some((&report.replica_ts, report.promises));
                machine.digests().differences(report.digests.iter().copied(), &[])
            }
            Packet::Message(Message::Consensus(message)) => {
                self.promises.add(message);
                Vec::new()
            }
            _ => Vec::new(),
        };
        #[cfg(feature = "seeded-bugs")]
        let differences = if crate::seeded_bugs::RuntimeSwitch::ComparesOnlyCounts.is_active() {
            Vec::new()
        } else {
            differences
        };

        let evidence = PeerEvidence { peer, expected, differences: &differences };
        match evidence.detect_loss(machine.node().rules(), machine.node().id, machine.durable()) {
            Some(LossFinding::Lost(loss)) => {
                return Err(loss_to_error(loss, peer, machine.durable()));
            }
            Some(LossFinding::PeerReusedNumber) => {
                self.diverged = Some((instance, Conflict::OldCopy))
            }
            Some(LossFinding::OtherReusedNumber) => {
                self.diverged = Some((instance, Conflict::OtherHistory))
            }
            None => {}
        }

        Ok(self
            .diverged
            .filter(|(diverged, _)| *diverged == instance)
            .map(|(_, conflict)| conflict))
    }

    /// Builds the report with which the peer checks that it has not lost state. `peer_ts` is the peer's
    /// replica timestamp.
    pub fn report(
        &self,
        peer: ReplicaId,
        peer_ts: &Timestamp,
        machine: &StateMachine,
    ) -> PeerReport {
        PeerReport {
            clock: None,
            has_quorum: false,
            replica_ts: machine.state().expected_at(peer),
            value_ts: machine.durable().value_ts().clone(),
            digests: machine.digests().shared_with(peer_ts),
            promises: self.promises,
            moved: Vec::new(),
            overdue: Vec::new(),
        }
    }
}

/// Returns the error with which this replica stops after `peer` has shown that it has lost state.
fn loss_to_error(loss: StateLoss, peer: ReplicaId, replica: &DurableState) -> HostError {
    let peer = replica.configuration().and_then(|own| own.name_of(peer)).unwrap_or(peer.into());
    match loss {
        StateLoss::Record(RecordKey { origin, seq: known }) => {
            HostError::StateLost { origin, known, remembered: replica.replica_ts().get(origin) }
        }
        StateLoss::Promises => HostError::VotesLost { peer },
        StateLoss::ReusedNumber => HostError::NumbersReused { peer },
    }
}
