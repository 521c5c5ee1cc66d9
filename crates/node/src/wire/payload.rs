//! The kinds of packets, and their allowed senders. `outline.rs` encodes the content of a message after its
//! header, and `validate.rs` checks the decoded content.

use crate::wire::{
    Codec, DecodeError, Direction, POLL_QUERY_BYTES_MAX, Packet, Reader, Relay,
    outline::Outline,
    validate::{self, ensure},
};
use chinwag_proto::{Message, Sender, service::Service};
use serde::{Deserialize, Serialize};

/// The class of a message, in its first byte. The transport derives the message's direction, stream and
/// priority from it without decoding the rest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A client's request that has no more specific kind.
    ToReplica,
    /// A query or a request for the status.
    Read,
    /// A reply, which carries the secret of the cluster.
    ToClient,
    /// A part of a backup.
    BackupChunk,
    /// A message between replicas that has no more specific kind.
    ToPeer,
    /// A pull (a request for gossip), or the reply to a heartbeat. Both carry the fields of `flow.rs`.
    ToPeerWithFlow,
    /// Tells a replica that it must shut down, for example because it was removed.
    Notice,
    /// Records for a peer.
    Gossip,
    /// Asks for a [`Description`](super::Description).
    DescriptionRequest,
    /// A [`Description`](super::Description).
    Description,
    /// Says how long the sender currently needs for a message, and whether it is waiting for its disk. The
    /// transports exchange these notices by themselves.
    Busy,
}

impl Kind {
    /// Returns the kind of an encoded message, or `None` if it begins with no known one.
    pub fn peek(message: &[u8]) -> Option<Self> {
        postcard::from_bytes(message).ok()
    }

    /// Returns who sends and who receives the messages of this kind.
    pub fn direction(self) -> Direction {
        match self {
            Self::ToReplica | Self::Read | Self::DescriptionRequest => Direction::ToReplica,
            Self::ToClient | Self::BackupChunk | Self::Description | Self::Busy => {
                Direction::ToClient
            }
            Self::ToPeer | Self::ToPeerWithFlow | Self::Notice | Self::Gossip => {
                Direction::BetweenReplicas
            }
        }
    }
}

/// Maximum size of a client's packet without its attachments (see `outline.rs`), in bytes. The limit is
/// needed because decoding precedes validation, and can allocate many times the size of its input. The
/// largest outline is that of a poll, with its query, one timestamp and a few numbers.
const CLIENT_OUTLINE_BYTES_MAX: usize = POLL_QUERY_BYTES_MAX + 256;

/// Returns whether an encoded message is gossip.
pub fn is_gossip(message: &[u8]) -> bool {
    Kind::peek(message) == Some(Kind::Gossip)
}

/// Returns whether an encoded message is a query or a request for the status, which write nothing.
pub fn is_read(message: &[u8]) -> bool {
    Kind::peek(message) == Some(Kind::Read)
}

/// Returns whether an encoded message tells its receiver to shut down.
pub fn is_notice(message: &[u8]) -> bool {
    Kind::peek(message) == Some(Kind::Notice)
}

/// Returns the kind in the header of a packet.
pub(super) fn kind(packet: &Packet) -> Kind {
    kind_and_name(packet).0
}

/// Returns the name of a packet, for counters.
pub(crate) fn name(packet: &Packet) -> &'static str {
    kind_and_name(packet).1
}

fn kind_and_name(packet: &Packet) -> (Kind, &'static str) {
    match packet {
        Packet::Message(message) => (kind_of_message(message), message.kind()),
        // This packet is never sent. It results from decoding a request of another version of the service.
        Packet::OtherVersion { .. } => (Kind::ToReplica, "request of another version"),
        Packet::Poll(_) => (Kind::ToReplica, "poll"),
        Packet::PollReply { .. } => (Kind::ToClient, "poll reply"),
        Packet::ExportRequest(_) => (Kind::Read, "export request"),
        Packet::ExportReply { .. } => (Kind::ToClient, "export reply"),
        Packet::ReadReplicaAnswer(_) => (Kind::ToPeer, "read replica answer"),
        Packet::StatusRequest { .. } => (Kind::Read, "status request"),
        Packet::ValueRequest { .. } => (Kind::ToReplica, "value request"),
        Packet::BackupRequest(_) => (Kind::ToReplica, "backup request"),
        Packet::LossesRequest => (Kind::ToReplica, "losses request"),
        Packet::AnswerTooLarge { .. } => (Kind::ToClient, "answer too large"),
        Packet::Declined { .. } => (Kind::ToClient, "declined"),
        Packet::Explanation(..) => (Kind::ToClient, "explanation"),
        Packet::Status(..) => (Kind::ToClient, "status"),
        Packet::ValueReport(..) => (Kind::ToClient, "value report"),
        Packet::Losses(_) => (Kind::ToClient, "losses"),
        Packet::BackupChunk(_) => (Kind::BackupChunk, "backup chunk"),
        Packet::Relay(Relay::FromClient { .. }) => (Kind::Read, "status request"),
        Packet::Relay(Relay::ToPeer(_)) => (Kind::ToPeer, "status request"),
        Packet::Relay(Relay::FromPeer(..)) => (Kind::ToPeer, "status"),
        Packet::Relay(Relay::ToClient { .. }) => (Kind::ToClient, "status"),
        Packet::ClockRequest { .. } => (Kind::ToPeer, "clock request"),
        Packet::ClockReply { .. } => (Kind::ToPeer, "clock reply"),
        Packet::Stopped => (Kind::ToPeer, "stopped"),
        Packet::Audit(_) => (Kind::ToPeer, "audit"),
        Packet::Heartbeat { .. } => (Kind::ToPeer, "heartbeat"),
        Packet::HeartbeatReply(_) => (Kind::ToPeerWithFlow, "known"),
        Packet::ReadReplicaPoll(_) => (Kind::ToPeer, "read replica poll"),
        Packet::SnapshotRequest(_) => (Kind::ToPeer, "snapshot request"),
        Packet::SnapshotChunk(_) => (Kind::ToPeer, "snapshot chunk"),
        Packet::Superseded { .. } => (Kind::Notice, "superseded"),
        Packet::ConfigurationRequest(_) => (Kind::ToPeer, "configuration request"),
        Packet::ConfigurationReply(_) => (Kind::ToPeer, "configuration reply"),
        Packet::Removed { .. } => (Kind::Notice, "removed"),
        Packet::KeyRevoked { .. } => (Kind::Notice, "key revoked"),
        Packet::Rejected { .. } => (Kind::ToPeer, "rejected"),
    }
}

fn kind_of_message(message: &Message<impl Service>) -> Kind {
    match message {
        Message::Update(_) | Message::Tell { .. } => Kind::ToReplica,
        Message::Query { .. } => Kind::Read,
        Message::UpdateReply { .. } | Message::QueryReply { .. } | Message::Refused { .. } => {
            Kind::ToClient
        }
        Message::Gossip(_) => Kind::Gossip,
        Message::Pull { .. } => Kind::ToPeerWithFlow,
        Message::Consensus(_) => Kind::ToPeer,
    }
}

/// Reads and validates the payload of this kind, if this sender may send it.
#[inline]
pub(super) fn read(
    codec: &Codec,
    reader: &mut Reader<'_>,
    sender: Sender,
    kind: Kind,
) -> Result<Packet, DecodeError> {
    let outline = read_outline(reader, sender, kind)?;
    let request = outline.request();

    let mut packet = match (outline.attach(reader), request) {
        (Err(DecodeError::ServiceVersion), Some(id))
            if matches!(kind, Kind::ToReplica | Kind::Read) =>
        {
            reader.remainder();
            Packet::OtherVersion { id, types: reader.types() }
        }
        (packet, _) => packet?,
    };

    validate::packet(&mut packet, sender, codec.membership)?;
    Ok(packet)
}

/// Reads the outline of a packet of this kind, if this sender may send it.
#[inline]
pub(super) fn read_outline(
    reader: &mut Reader<'_>,
    sender: Sender,
    kind: Kind,
) -> Result<Outline<'static>, DecodeError> {
    let is_request = kind.direction() == Direction::ToReplica;
    ensure(is_request == matches!(sender, Sender::FrontEnd(_)), DecodeError::Sender)?;

    let outline = match kind.direction() {
        Direction::ToReplica => reader.take_at_most(CLIENT_OUTLINE_BYTES_MAX)?,
        Direction::ToClient => reader.take_reply_outline()?,
        Direction::BetweenReplicas => reader.take()?,
    };
    let found = match &outline {
        Outline::Message(message) => kind_of_message(message),
        Outline::ReadReplicaAnswer(..) => Kind::ToPeer,
        Outline::Whole(packet) => self::kind(packet),
    };

    // The transport has admitted the message by its kind. Without this check, a client could send a packet
    // that only replicas may send.
    ensure(found == kind, DecodeError::Sender)?;

    // Validate the identifier now, because the replica uses it in its refusal if it cannot read the
    // attachments.
    if let Some(id) = outline.request() {
        validate::request(id, sender)?;
    }
    Ok(outline)
}
