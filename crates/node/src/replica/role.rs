//! Separates the parts of a host that depend on its role. A *member* accepts updates and takes part in
//! consensus. A *read replica* follows a member and only answers queries.
//!
//! A host never changes its role: a read replica that has joined the cluster stops, and restarts as a member.

use super::{
    DropReason, Envelope, HostConfig, HostError, HostParts,
    membership::commands::{Departure, Relocation},
    read_replicas::{Following, Joining, ReadReplicas},
    snapshot::installer::SnapshotInstaller,
};
use crate::{
    protocol::Gossip,
    wire::{NameProbe, Packet},
};
use chinwag_proto::{
    causal::ReplicaId,
    membership::{Configuration, MemberName},
};
use std::time::Duration;

/// Whether a replica is a member or a read replica.
#[derive(Debug)]
pub(super) enum Role {
    Member(Box<Member>),
    ReadReplica(Box<ReadReplica>),
}

/// The parts that only a member has.
#[derive(Debug)]
pub(super) struct Member {
    pub read_replicas: ReadReplicas,
    pub departure: Departure,
    pub relocation: Relocation,
    /// The latest request to probe a joining replica, until the event loop resolves its host name. One slot
    /// is enough, because joining replicas retry.
    pub name_probe: Option<NameProbe>,
}

/// The parts that only a read replica has.
#[derive(Debug)]
pub(super) struct ReadReplica {
    pub following: Following,
    /// `Some` if this read replica wants to become a member.
    joining: Option<Joining>,
}

/// The work that remains for the host after a read replica has handled a packet.
#[expect(clippy::large_enum_variant, reason = "it is only returned, and never stored")]
pub(super) enum ReadReplicaOutcome {
    Done,
    /// The protocol must handle this gossip.
    Gossip(Gossip),
    /// Read replicas do not handle this kind of packet.
    Dropped(DropReason),
}

impl Role {
    pub fn new(
        config: &HostConfig,
        configuration: &Configuration,
        now: Duration,
        has_data: bool,
    ) -> Self {
        if config.node.is_read_replica() {
            Self::ReadReplica(Box::new(ReadReplica {
                following: Following::new(config, configuration, now, has_data),
                joining: config
                    .applicant
                    .clone()
                    .map(|applicant| Joining::new(applicant, config.key, now)),
            }))
        } else {
            Self::Member(Box::new(Member {
                read_replicas: ReadReplicas::new(config),
                departure: Departure::default(),
                relocation: Relocation::new(config),
                name_probe: None,
            }))
        }
    }

    pub fn is_member(&self) -> bool {
        matches!(self, Self::Member(_))
    }

    /// Returns whether this is a read replica that wants to become a member.
    pub fn is_joining(&self) -> bool {
        matches!(self, Self::ReadReplica(read_replica) if read_replica.joining.is_some())
    }

    /// Returns the member that this read replica becomes when its journal is durable.
    pub fn joined(&self) -> Option<MemberName> {
        let Self::ReadReplica(read_replica) = self else { return None };
        read_replica.joining.as_ref()?.joined()
    }

    /// Queues a member's answers to its read replicas, or a read replica's requests. Fails if this replica is
    /// trying to join and cannot succeed.
    pub fn advance(
        &mut self,
        cx: &mut HostParts,
        installer: &mut SnapshotInstaller,
        is_isolated: bool,
    ) -> Result<(), HostError> {
        match self {
            Self::Member(member) => member.read_replicas.answer(cx, is_isolated),
            Self::ReadReplica(read_replica) => {
                read_replica.following.send_requests(cx, installer);
                read_replica.following.report_lost(cx, installer);
                if let Some(joining) = &mut read_replica.joining {
                    joining.send_requests(cx, &read_replica.following, installer)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the earliest time at which a part of this role has work to do.
    pub fn deadline(&self, cx: &HostParts, installer: &SnapshotInstaller) -> Option<Duration> {
        match self {
            Self::Member(member) => member.read_replicas.deadline(cx.now),
            Self::ReadReplica(read_replica) => {
                let joining = read_replica.joining.iter().map(Joining::deadline);
                joining.chain([read_replica.following.deadline(cx, installer)]).min()
            }
        }
    }
}

impl ReadReplica {
    /// Handles the packet of a member.
    pub fn on_packet(
        &mut self,
        cx: &mut HostParts,
        installer: &mut SnapshotInstaller,
        envelope: Envelope<'_>,
        member: ReplicaId,
        packet: Packet,
    ) -> Result<ReadReplicaOutcome, HostError> {
        self.following.on_heard(member, envelope);
        Ok(match packet {
            Packet::ReadReplicaAnswer(answer) => {
                let gossip = self.following.on_answer(cx, installer, member, envelope, *answer);
                gossip.map_or(ReadReplicaOutcome::Done, ReadReplicaOutcome::Gossip)
            }
            Packet::SnapshotChunk(chunk) => {
                installer.on_chunk(cx, member, &chunk, |packet, outbox| {
                    self.following.send_to_source(&packet, outbox);
                })?;
                ReadReplicaOutcome::Done
            }
            Packet::ConfigurationReply(reply) if let Some(joining) = &mut self.joining => {
                joining.on_configuration_reply(cx.now, cx.machine.name_of(member), reply);
                ReadReplicaOutcome::Done
            }
            // The members treat a joining replica as their peer a moment before it learns that it is one.
            _ if self.joining.is_some() => ReadReplicaOutcome::Dropped(DropReason::Starting),
            _ => ReadReplicaOutcome::Dropped(DropReason::Unexpected),
        })
    }

    /// Notes that the protocol has handled the gossip of a member, which is given without its records.
    pub fn on_gossip_handled(&mut self, cx: &HostParts, gossip: &Gossip, has_advanced: bool) {
        if let Some(joining) = &mut self.joining {
            joining.on_reply(gossip, &cx.machine);
        }
        self.following.on_handled(cx.now, has_advanced);
    }
}
