//! Decides whether the packet of a peer shows that a replica has started from an old copy of its directory.
//! `digests.rs` compares records, and `joining.rs` asks the peers after a start.
//!
//! Only the replica that has lost state stops. Other replicas cannot know which of two histories the operator
//! wants to keep, so they refuse each other's messages and report the conflict.

use super::joining::known_of;
use crate::{
    host::HostError,
    protocol::{ManagerState, Message, Replica, ReplicaId, Sequencing, Service, Timestamp},
    storage::digests::{Digests, claims},
    wire::{Conflict, InstanceId, Packet, PeerReport, Promises},
};
use std::collections::BTreeMap;

/// The evidence of one replica about its peers, since its start.
#[derive(Debug)]
pub(super) struct Divergence {
    me: ReplicaId,
    /// The peers with another history, each with its process. Only a start from another directory changes a
    /// history.
    refused: BTreeMap<ReplicaId, (InstanceId, Conflict)>,
    promised: BTreeMap<ReplicaId, Promises>,
}

/// A packet of a peer.
pub(super) struct Arrival<'a, S: Service> {
    pub peer: ReplicaId,
    pub process: InstanceId,
    pub packet: &'a Packet<S>,
    /// The digests that accompany gossip.
    pub digests: &'a [u64],
}

impl Divergence {
    pub fn new(me: ReplicaId) -> Self {
        Self { me, refused: BTreeMap::new(), promised: BTreeMap::new() }
    }

    /// Returns the conflict with the sender of a packet, if there is one. Errors: this replica has lost state
    /// and must stop.
    pub fn check<S: Service>(
        &mut self,
        replica: &Replica<S>,
        digests: &Digests,
        arrival: &Arrival<'_, S>,
    ) -> Result<Option<Conflict>, HostError> {
        let Arrival { peer, process, packet, .. } = *arrival;
        let differences = match packet {
            Packet::Message(Message::Gossip(gossip)) => {
                let theirs = claims(gossip).zip(arrival.digests.iter().copied());
                digests.differences(theirs, &gossip.log)
            }
            Packet::HeartbeatReply(report) if is_foreign(replica, report) => {
                self.refused.insert(peer, (process, Conflict::OtherCluster));
                Vec::new()
            }
            Packet::HeartbeatReply(report) => {
                check_nothing_is_lost(replica, peer, report)?;
                digests.differences::<S>(report.digests.iter().copied(), &[])
            }
            Packet::Message(Message::Sequencing(message)) => {
                add_promises(self.promised.entry(peer).or_default(), message);
                Vec::new()
            }
            _ => Vec::new(),
        };
        if differences.iter().any(|key| key.origin == self.me) {
            return Err(HostError::NumbersReused { peer });
        }
        if differences.iter().any(|key| key.origin == peer) {
            self.refused.insert(peer, (process, Conflict::OldCopy));
        } else if !differences.is_empty() {
            self.refused.insert(peer, (process, Conflict::OtherHistory));
        }
        let refused = self.refused.get(&peer).filter(|(refused, _)| *refused == process);
        Ok(refused.map(|(_, conflict)| *conflict))
    }

    /// Returns the report with which a peer that has the records in `held` checks its own state.
    pub fn report<S: Service>(
        &self,
        state: &ManagerState<S>,
        digests: &Digests,
        peer: ReplicaId,
        held: &Timestamp,
    ) -> Packet<S> {
        Packet::HeartbeatReply(PeerReport {
            replica_ts: known_of(state, peer),
            digests: digests.shared_with(held),
            promises: self.promised.get(&peer).copied().unwrap_or_default(),
            secret: state.replica.lineage.secret,
        })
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
