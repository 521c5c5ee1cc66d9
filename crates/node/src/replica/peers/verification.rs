//! Decides whether a packet counts as a peer's: its sender must be a member, be the accepted process, and
//! share our history. `identity.rs` and `history.rs` collect the evidence, and this module acts on it.
//!
//! If two processes claim to be the same replica, the later one exits during startup, before it accepts any
//! update. A replica that is already serving reports the conflict and continues, unless all its peers have
//! accepted a duplicate in its place. Replicas in conflict ignore each other's updates.

use super::{
    Arrival, Peer, Peers,
    identity::{IdentityCheck, IdentityClaim},
    liveness::LOST_AFTER,
};
use crate::{
    protocol::{Gossip, Message, ReplicaState},
    replica::{
        DropReason, Envelope, HostError, HostParts, Observer,
        durability::outbox::Outbox,
        membership::{commands, startup::Lifecycle},
    },
    wire::{Conflict, Flow, InstanceId, LinkError, Packet, Rejection},
};
use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::{Configuration, Relation, Timeline},
};
use std::{net::SocketAddr, time::Duration};
use tracing::debug;

/// The state of the verification that belongs to no single peer.
#[derive(Debug)]
pub(super) struct Verification {
    /// False if this replica has no data directory. It then accepts every process as its peer.
    verifies_identities: bool,
    /// The latest timeline of which another replica has told this one, and when it first did.
    later_timeline: Option<(Timeline, Duration)>,
}

impl Verification {
    /// Creates the state for a replica whose data directory has this identifier, or zero if it has none.
    pub fn new(directory: u32) -> Self {
        Self { verifies_identities: directory != 0, later_timeline: None }
    }

    /// Records a later timeline, and returns when this replica first heard of the latest one.
    fn on_later_timeline(&mut self, now: Duration, timeline: Timeline) -> Duration {
        if let Some((known, since)) = self.later_timeline
            && known >= timeline
        {
            return since;
        }

        self.later_timeline = Some((timeline, now));
        now
    }
}

impl Peers {
    /// Checks that the sender is a member, and otherwise returns the reason to drop its packet. A sender that
    /// was removed or belongs to an earlier timeline is notified. `configuration` is the newest one that this
    /// replica knows.
    ///
    /// Fails if this replica is empty and the sender belongs to another cluster of the same name that has
    /// data.
    pub fn verify_membership(
        &mut self,
        cx: &mut HostParts,
        arrival: &Arrival<'_>,
        configuration: &Configuration,
    ) -> Result<Option<DropReason>, HostError> {
        let Arrival { envelope, peer, instance, packet } = *arrival;
        let Envelope { now, from, header, .. } = envelope;
        let node = cx.machine.node();
        let replica = cx.machine.durable();
        if peer == ReplicaId::READ_REPLICA {
            return Ok(None);
        }

        let codec = *cx.outbox.codec();
        // A read replica may hold the last surviving data of its cluster, so it switches to another cluster
        // only if it is empty.
        let is_empty_read_replica = node.is_read_replica() && replica.replica_ts().weight() == 0;
        if codec.names_other_cluster(header) && !is_empty_read_replica {
            return self.on_other_cluster(cx, arrival).map(Some);
        }
        if node.is_read_replica() {
            return Ok(None);
        }

        let member_epoch = header.member_epoch();
        match node.relation(replica, peer, member_epoch) {
            Relation::Member => {}
            _ if header.timeline < codec.timeline => {
                if matches!(packet, Packet::Heartbeat { .. }) {
                    cx.outbox.queue_addressed(
                        from,
                        &Packet::Superseded {
                            to: instance,
                            configuration: configuration.clone().into(),
                        },
                    );
                }
                return Ok(Some(DropReason::NoMember));
            }
            Relation::Newer if codec.has_same_history(header) && peer != node.id => {
                self.add_newer(peer, member_epoch.generation, now);
            }
            Relation::Removed if codec.member_epoch.epoch > 0 && !node.is_removed(replica) => {
                let members = node.membership.members().map(|_| 1).sum();
                if let Some(kept) = commands::last_kept_record(peer, packet, replica) {
                    let notice = Packet::Removed {
                        to: instance,
                        members,
                        kept,
                        changes: configuration.changes,
                    };
                    cx.outbox.queue_addressed(from, &notice);
                }
                return Ok(Some(DropReason::NoMember));
            }
            Relation::Newer | Relation::Removed => return Ok(Some(DropReason::NoMember)),
        }

        // A later member may already have taken over the sender's entry.
        if self.all[peer.index()].generation != member_epoch.generation {
            return Ok(Some(DropReason::NoMember));
        }
        Ok(None)
    }

    /// Handles the notice that the cluster was restored from a backup and now has the configuration `later`.
    /// Fails if this member has lost contact with a quorum, because the restored cluster has then replaced
    /// it.
    ///
    /// If a quorum is still heard well after the first notice, the old cluster is alive, and we only report a
    /// conflict. We keep that conclusion, because otherwise the next restart of a peer would stop this
    /// member.
    pub fn on_later_timeline(
        &mut self,
        cx: &mut HostParts,
        arrival: &Arrival<'_>,
        later: &Configuration,
        lifecycle: &mut Lifecycle,
    ) -> Result<DropReason, HostError> {
        let (now, from) = arrival.time_and_address();
        let since = self.verification.on_later_timeline(now, later.timeline());

        // Two kinds of packets do not prove that the old cluster is alive: early ones, which peers may have
        // sent just before they were stopped for the restore, and those from the address of the restored
        // member.
        let settled = since + LOST_AFTER;
        let is_old_cluster_alive = self.is_quorum_with(|peer| match peer.addresses.last_heard() {
            Some((at, address)) => at > settled && address != from,
            None => false,
        });
        if is_old_cluster_alive {
            self.on_link_error(now, from, LinkError::Refused);
            let peer = &mut self.all[arrival.peer.index()];
            return Ok(peer.record_conflict(now, from, Conflict::OtherTimeline, &mut cx.observer));
        }

        // The failure detector has not given up on the old cluster yet, so it is too early to tell.
        if self.is_quorum_with(|peer| !peer.liveness.is_lost(now)) {
            lifecycle.on_identity_check(now);
            return Ok(DropReason::Unconfirmed);
        }

        let (_, member) = later.members().next().expect("a configuration has a member");
        Err(HostError::Superseded { address: member.address.clone() })
    }

    /// Handles a packet from another cluster with the same name, so that both sides report the conflict.
    ///
    /// Fails if only the other cluster has data. Ours was then probably created by mistake, and would serve
    /// empty answers in place of the real data.
    fn on_other_cluster(
        &mut self,
        cx: &mut HostParts,
        arrival: &Arrival<'_>,
    ) -> Result<DropReason, HostError> {
        let (now, from) = arrival.time_and_address();
        if let Packet::Heartbeat { replica_ts: peer_ts, .. } = arrival.packet {
            let replica_ts = cx.machine.durable().replica_ts().clone();
            if replica_ts.weight() == 0 && peer_ts.weight() > 0 {
                return Err(HostError::OtherCluster { from });
            }

            // An empty sender stops when it gets a heartbeat that shows our data.
            let reply = if peer_ts.weight() == 0 && replica_ts.weight() > 0 {
                Packet::Heartbeat { replica_ts, sent_at: Duration::ZERO }
            } else {
                Packet::Rejected {
                    to: arrival.instance,
                    reason: Rejection::OtherCluster,
                    other: None,
                }
            };
            cx.outbox.queue_addressed(from.into(), &reply);
        }

        self.on_link_error(now, from, LinkError::Refused);
        let peer = &mut self.all[arrival.peer.index()];
        Ok(peer.record_conflict(now, from, Conflict::OtherCluster, &mut cx.observer))
    }

    /// Checks that a packet comes from the process that we accept as this peer, and otherwise returns the
    /// reason to drop it. Fails if this replica is itself rejected as a duplicate and must stop.
    pub fn verify_identity(
        &mut self,
        cx: &mut HostParts,
        arrival: &Arrival<'_>,
        lifecycle: &mut Lifecycle,
    ) -> Result<Option<DropReason>, HostError> {
        let state = cx.machine.state();
        let index = arrival.peer.index();
        let dropped = match *arrival.packet {
            _ if !self.verification.verifies_identities => None,
            Packet::Rejected { reason: rejection, other, .. } => {
                Some(self.on_rejected(arrival, rejection, other, lifecycle, &mut cx.observer)?)
            }
            _ => self.all[index].verify_identity(arrival, state, &mut cx.outbox, &mut cx.observer),
        };

        let (now, from) = arrival.time_and_address();
        if let Some(DropReason::Conflict(_)) = dropped {
            self.all[index].liveness.on_link_error(now, LinkError::Refused);
        } else {
            self.all[index].liveness.on_message(now, from);
        }
        Ok(dropped)
    }

    /// Returns a reason to drop a packet if the peer's history has diverged from ours. Fails if this replica
    /// has lost state and must stop.
    pub fn verify_history(
        &mut self,
        cx: &mut HostParts,
        arrival: &Arrival<'_>,
    ) -> Result<Option<DropReason>, HostError> {
        let (now, from) = arrival.time_and_address();
        let peer = &mut self.all[arrival.peer.index()];
        let digests = arrival.envelope.header.digests.clone();

        let Some(conflict) = peer.history.check(arrival, &digests, &cx.machine)? else {
            return Ok(None);
        };

        // Send a report, so that the peer detects the divergence too.
        match arrival.packet {
            Packet::Message(Message::Gossip(Gossip { ts: peer_ts, .. }))
            | Packet::Heartbeat { replica_ts: peer_ts, .. } => {
                let report = peer.report(peer_ts, &cx.machine);
                cx.outbox.queue_packet(peer.id, Packet::HeartbeatReply(report));
            }
            Packet::HeartbeatReply(_) => peer.liveness.on_reply(now),
            _ => {}
        }

        Ok(Some(peer.record_conflict(now, from, conflict, &mut cx.observer)))
    }

    /// Records that a packet has passed the identity and history checks, and handles its flow control fields.
    pub fn on_verified(
        &mut self,
        arrival: &Arrival<'_>,
        flow: Option<Flow>,
        lifecycle: &Lifecycle,
    ) {
        let (now, from) = arrival.time_and_address();
        let peer = &mut self.all[arrival.peer.index()];
        peer.addresses.on_verified(now, from);
        peer.received.on_verified(arrival.instance);
        if let Some(flow) = &flow {
            peer.sync_time.on_report(now, Duration::from_millis(flow.sync_ms.into()));
        }

        let has_records = matches!(
            arrival.packet,
            Packet::Message(Message::Gossip(gossip)) if !gossip.log.is_empty()
        );
        peer.replication.on_message(has_records);

        let Some(flow) = flow else { return };
        let is_news = peer.replication.on_flow(now, flow);

        // Acknowledged gossip postpones heartbeats only while all is well. Otherwise we need the heartbeat
        // replies: they pass on what a silent peer expects us to have, and tell us whether an overdue member
        // is back and whether the peer reaches a quorum.
        if is_news
            && lifecycle.has_all_answers()
            && !peer.replies.has_overdue_members()
            && self.has_quorum(now)
        {
            self.all[arrival.peer.index()].liveness.on_report(now);
        }
    }

    /// Handles the notice that a peer does not accept this replica. `other` is the process that it accepts.
    fn on_rejected(
        &mut self,
        arrival: &Arrival<'_>,
        rejection: Rejection,
        other: Option<SocketAddr>,
        lifecycle: &mut Lifecycle,
        observer: &mut dyn Observer,
    ) -> Result<DropReason, HostError> {
        let (now, from) = arrival.time_and_address();
        let peer = &mut self.all[arrival.peer.index()];

        match rejection {
            Rejection::Checking => {
                lifecycle.on_identity_check(now);
                Ok(DropReason::Unconfirmed)
            }
            Rejection::SecondProcess => {
                let conflict = Conflict::RefusedProcess;
                let dropped = peer.record_conflict(now, from, conflict, observer);

                // A replica that serves stops only if its further updates would reach no peer.
                let all_refuse = self.active().all(|peer| peer.problems.has_conflict(conflict));
                if all_refuse || !lifecycle.is_serving() {
                    return Err(HostError::SecondProcess {
                        peer: self.all[arrival.peer.index()].name(),
                        other,
                    });
                }
                Ok(dropped)
            }
            // `verify_membership` detects this case earlier, from the cluster identity in the header.
            Rejection::OtherCluster => Ok(DropReason::Unexpected),
        }
    }
}

impl Peer {
    fn verify_identity(
        &mut self,
        arrival: &Arrival<'_>,
        state: &ReplicaState,
        outbox: &mut Outbox,
        observer: &mut dyn Observer,
    ) -> Option<DropReason> {
        let Arrival { instance, packet, .. } = *arrival;
        let (now, from) = arrival.time_and_address();

        if self.identity.is_current(now, instance, from) {
            // The accepted process still runs, so a process that is being checked is a duplicate.
            if matches!(packet, Packet::HeartbeatReply(_))
                && let Some((duplicate, address)) = self.identity.on_reply()
            {
                self.reject(duplicate, address, Rejection::SecondProcess, outbox);
                self.record_conflict(now, address, Conflict::SecondProcess, observer);
            }
            return None;
        }

        let claim = IdentityClaim { instance, from, configured: self.addresses.configured() };
        let (rejection, reason) = match self.identity.check(now, claim, self.link.round_trip) {
            IdentityCheck::Accepted => {
                debug!(peer = ?self.id, %from, "accepted a new process as this peer");
                return None;
            }
            IdentityCheck::Checking => (Rejection::Checking, DropReason::Unconfirmed),
            IdentityCheck::Refused => (
                Rejection::SecondProcess,
                self.record_conflict(now, from, Conflict::SecondProcess, observer),
            ),
        };

        // A rejection is never answered, or two replicas could reject each other without end.
        if self.addresses.configured().is_some()
            && !matches!(packet, Packet::Rejected { .. })
            && self.identity.may_reject(now)
        {
            self.reject(instance, from, rejection, outbox);
            if rejection == Rejection::Checking {
                self.challenge(from, state.durable.replica_ts(), outbox);
            }
        }

        Some(reason)
    }

    /// Asks the process that was heard earlier whether it still runs, wherever it may be.
    fn challenge(&self, duplicate: SocketAddr, replica_ts: &Timestamp, outbox: &mut Outbox) {
        let heard = self.identity.address();
        let mut configured = self.addresses.configured();
        if configured == heard {
            configured = None;
        }

        for to in [heard, configured].into_iter().flatten().filter(|at| *at != duplicate) {
            outbox.queue_addressed(
                to.into(),
                &Packet::Heartbeat { replica_ts: replica_ts.clone(), sent_at: Duration::MAX },
            );
        }
    }

    fn reject(
        &self,
        to: InstanceId,
        address: SocketAddr,
        rejection: Rejection,
        outbox: &mut Outbox,
    ) {
        let rejected = Packet::Rejected { to, reason: rejection, other: self.identity.address() };
        outbox.queue_addressed(address.into(), &rejected);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::{MEMBERS, MS, PEER, Parts, address, config, header};
    use chinwag_proto::Sender;

    /// The challenge is retried, because otherwise one lost message would let a duplicate replace the
    /// original process.
    #[test]
    fn known_process_is_challenged_throughout_the_check() {
        let mut parts = Parts::new(&config());
        let mut lifecycle = Lifecycle::start(&config(), Duration::ZERO, &parts.machine);
        let mut peers = Peers::new(&config(), 1, Duration::ZERO);
        peers.set_address(PEER, address(1));
        let packet = Packet::Heartbeat { replica_ts: MEMBERS.zero(), sent_at: Duration::ZERO };
        let mut header = header(Sender::Replica(PEER)).clone();
        header.instance = InstanceId { directory: 7, process: 2 };

        for ms in 0..1_000 {
            let envelope = Envelope {
                now: ms * MS,
                header: &header,
                from: address(2).into(),
                bytes: &[],
                waited_for: None,
            };
            let arrival = Arrival::new(envelope, PEER, &packet);
            let dropped = peers.verify_identity(&mut parts, &arrival, &mut lifecycle);
            assert_eq!(dropped.unwrap(), Some(DropReason::Unconfirmed));
        }

        assert_eq!(parts.sent().iter().filter(|(to, _)| *to == address(1).into()).count(), 10);
    }
}
