//! Decides whether the packet of a peer shows that a replica has started from an old copy of its directory.
//! `storage/digests.rs` compares records, and `lifecycle/handshake.rs` asks the peers after a start.
//!
//! Only the replica that has lost state stops. Other replicas cannot know which of two histories the operator
//! wants to keep, so they refuse each other's messages and report the conflict.

use super::Arrival;
use crate::{
    host::{HostError, state_machine::StateMachine},
    protocol::{ManagerState, Message, Replica, ReplicaId, Sequencing, Service, Timestamp},
    storage::digests::claims,
    wire::{Conflict, InstanceId, Packet, PeerReport, Promises},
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
    /// Returns the conflict with the sender of a packet, if there is one. `theirs` are the digests that
    /// accompany gossip. Errors: this replica has lost state and must stop.
    pub fn check<S: Service>(
        &mut self,
        arrival: &Arrival<'_, S>,
        theirs: &[u64],
        machine: &StateMachine<S>,
    ) -> Result<Option<Conflict>, HostError> {
        let Arrival { peer, instance, packet, .. } = *arrival;
        let differences = match packet {
            Packet::Message(Message::Gossip(gossip)) => machine
                .digests()
                .differences(claims(gossip).zip(theirs.iter().copied()), &gossip.log),
            Packet::HeartbeatReply(report) if is_foreign(machine.replica(), report) => {
                self.diverged = Some((instance, Conflict::OtherCluster));
                Vec::new()
            }
            Packet::HeartbeatReply(report) => {
                check_nothing_is_lost(machine.replica(), peer, report)?;
                machine.digests().differences::<S>(report.digests.iter().copied(), &[])
            }
            Packet::Message(Message::Sequencing(message)) => {
                add_promises(&mut self.promises, message);
                Vec::new()
            }
            _ => Vec::new(),
        };
        if differences.iter().any(|key| key.origin == machine.node().id) {
            return Err(HostError::NumbersReused { peer });
        }
        if differences.iter().any(|key| key.origin == peer) {
            self.diverged = Some((instance, Conflict::OldCopy));
        } else if !differences.is_empty() {
            self.diverged = Some((instance, Conflict::OtherHistory));
        }
        Ok(self
            .diverged
            .filter(|(diverged, _)| *diverged == instance)
            .map(|(_, conflict)| conflict))
    }

    /// Returns the report with which the peer, which has the records in `held`, checks its own state.
    pub fn report<S: Service>(
        &self,
        peer: ReplicaId,
        held: &Timestamp,
        machine: &StateMachine<S>,
    ) -> PeerReport {
        PeerReport {
            replica_ts: expected_at(machine.state(), peer),
            digests: machine.digests().shared_with(held),
            promises: self.promises,
            secret: machine.secret(),
        }
    }
}

/// Returns the updates that a peer must have, according to this replica.
pub(super) fn expected_at<S: Service>(state: &ManagerState<S>, peer: ReplicaId) -> Timestamp {
    let row = state.known_by_peer[peer.index()].clone();
    if peer.index() < row.len() {
        // The peer must also have all records that it made itself.
        row.with(peer, state.replica.replica_ts().get(peer).max(row.get(peer)))
    } else {
        row
    }
}

fn is_foreign<S: Service>(replica: &Replica<S>, report: &PeerReport) -> bool {
    replica.lineage.secret.zip(report.secret).is_some_and(|(ours, theirs)| ours != theirs)
}

fn check_nothing_is_lost<S: Service>(
    replica: &Replica<S>,
    peer: ReplicaId,
    report: &PeerReport,
) -> Result<(), HostError> {
    let held = replica.replica_ts();
    let beyond = report.replica_ts.entries().find(|(origin, count)| *count > held.get(*origin));
    if let Some((origin, known)) = beyond {
        return Err(HostError::StateLost { origin, known, remembered: held.get(origin) });
    }
    let Promises { view, ballot, barrier } = report.promises;
    let votes = replica.votes();
    let accepted = votes.accepted.as_ref().map(|proposal| proposal.ballot);
    if view > Some(votes.view) || ballot > accepted || barrier > votes.barrier.max(held.ordered()) {
        return Err(HostError::VotesLost { peer });
    }
    Ok(())
}

/// Adds the promises that the sender of a message has made durable before it sent the message.
fn add_promises<S: Service>(promises: &mut Promises, message: &Sequencing<S>) {
    match message {
        Sequencing::NewView { view } | Sequencing::Joined { view, .. } => {
            promises.view = promises.view.max(Some(*view));
        }
        Sequencing::Propose(proposal) => {
            promises.view = promises.view.max(Some(proposal.ballot.view));
        }
        Sequencing::Accepted { ballot } | Sequencing::Chosen { ballot } => {
            promises.ballot = promises.ballot.max(Some(*ballot));
        }
        Sequencing::BarrierRaised { position, .. } => {
            promises.barrier = promises.barrier.max(*position);
        }
        Sequencing::Forward(_) | Sequencing::RaiseBarrier { .. } => {}
    }
}
