//! The parts that only a member has, and those that only a reader has. A host never changes its role: a
//! reader that has joined ends, and starts again as a member.

use super::{
    Context, Envelope, HostConfig, HostError,
    changes::{Departure, Relocation},
    installer::{SnapshotInstaller, SnapshotProgress},
    readers::{Following, Joining, Readers},
};
use crate::{
    protocol::Gossip,
    wire::{NameProbe, Packet},
};
use chinwag_proto::{Group, MemberName, ReplicaId};
use std::time::Duration;

/// Whether a replica is a member or a reader.
#[derive(Debug)]
pub(super) enum Role {
    Member(Box<Member>),
    Reader(Box<Reader>),
}

/// The parts that only a member has.
#[derive(Debug)]
pub(super) struct Member {
    pub readers: Readers,
    pub departure: Departure,
    pub relocation: Relocation,
    /// The last probe whose name the driver has yet to look up. New replicas repeat theirs.
    pub name_probe: Option<NameProbe>,
}

/// The parts that only a reader has.
#[derive(Debug)]
pub(super) struct Reader {
    pub following: Following,
    /// `Some` if this reader wants to become a member.
    joining: Option<Joining>,
}

/// The work that remains for the host after a reader has handled a packet.
pub(super) enum ReaderOutcome {
    Done,
    /// The protocol must handle this gossip.
    Gossip(Gossip),
    Snapshot(SnapshotProgress),
    /// Readers do not handle this kind of packet.
    Unexpected,
}

impl Role {
    pub fn new(config: &HostConfig, group: &Group, now: Duration, has_data: bool) -> Self {
        if config.manager.is_reader() {
            Self::Reader(Box::new(Reader {
                following: Following::new(config, group, now, has_data),
                joining: config
                    .applicant
                    .clone()
                    .map(|applicant| Joining::new(applicant, config.key, now)),
            }))
        } else {
            Self::Member(Box::new(Member {
                readers: Readers::new(config),
                departure: Departure::default(),
                relocation: Relocation::new(config),
                name_probe: None,
            }))
        }
    }

    pub fn is_member(&self) -> bool {
        matches!(self, Self::Member(_))
    }

    /// Returns whether this is a reader that wants to become a member.
    pub fn is_joining(&self) -> bool {
        matches!(self, Self::Reader(reader) if reader.joining.is_some())
    }

    /// Returns the member that this reader becomes when its journal is durable.
    pub fn joined(&self) -> Option<MemberName> {
        let Self::Reader(reader) = self else { return None };
        reader.joining.as_ref()?.joined()
    }

    /// Queues the answers of a member to its readers, or the requests of a reader. Errors: a join cannot
    /// succeed.
    pub fn advance(
        &mut self,
        cx: &mut Context,
        installer: &mut SnapshotInstaller,
    ) -> Result<(), HostError> {
        match self {
            Self::Member(member) => member.readers.answer(cx),
            Self::Reader(reader) => {
                reader.following.ask(cx, installer);
                reader.following.report_lost(cx, installer);
                if let Some(joining) = &mut reader.joining {
                    joining.ask(cx, &reader.following, installer)?;
                }
            }
        }
        Ok(())
    }

    /// Returns the earliest time at which a part of this role has work to do.
    pub fn deadline(&self, cx: &Context, installer: &SnapshotInstaller) -> Option<Duration> {
        match self {
            Self::Member(member) => member.readers.deadline(cx.now),
            Self::Reader(reader) => {
                let joining = reader.joining.iter().map(Joining::deadline);
                joining.chain([reader.following.deadline(cx, installer)]).min()
            }
        }
    }
}

impl Reader {
    /// Handles the packet of a member.
    pub fn on_packet(
        &mut self,
        cx: &mut Context,
        installer: &mut SnapshotInstaller,
        envelope: Envelope<'_>,
        member: ReplicaId,
        packet: Packet,
    ) -> Result<ReaderOutcome, HostError> {
        self.following.on_heard(member, envelope);
        Ok(match packet {
            Packet::ReaderAnswer(answer) => {
                let gossip = self.following.on_answer(cx, installer, member, envelope, *answer);
                gossip.map_or(ReaderOutcome::Done, ReaderOutcome::Gossip)
            }
            Packet::SnapshotChunk(chunk) => {
                let progress = installer.on_chunk(cx, member, &chunk, |packet, outbox| {
                    self.following.send_to_source(&packet, outbox);
                })?;
                ReaderOutcome::Snapshot(progress)
            }
            Packet::GroupReply(reply) if let Some(joining) = &mut self.joining => {
                joining.on_group_reply(cx.now, cx.machine.name_of(member), reply);
                ReaderOutcome::Done
            }
            _ => ReaderOutcome::Unexpected,
        })
    }

    /// Notes that the protocol has handled the gossip of a member, which is given without its records.
    pub fn on_gossip_handled(&mut self, cx: &Context, gossip: &Gossip, has_advanced: bool) {
        if let Some(joining) = &mut self.joining {
            joining.on_reply(gossip, &cx.machine);
        }
        self.following.on_handled(cx.now, has_advanced);
    }
}
