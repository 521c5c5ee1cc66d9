//! The kinds of packets, and their allowed senders. `outline.rs` encodes the content of a message after its
//! header, and `validate.rs` checks the decoded content.

use crate::wire::{
    Codec, DecodeError, Direction, KIND_AT, POLL_QUERY_BYTES_MAX, Packet, Reader,
    outline::Outline,
    validate::{self, ensure},
};
use chinwag_proto::{Message, Sender, Service};

// A kind has only the facts that are needed before decoding: the direction, the stream, the priority
// and the extensions.
const TO_REPLICA: u8 = 10;
pub(super) const TO_CLIENT: u8 = 11;
const TO_PEER: u8 = 12;
const TO_PEER_WITH_FLOW: u8 = 13;
const NOTICE: u8 = 14;
const READ: u8 = 15;
const GOSSIP: u8 = 5;
const BACKUP_CHUNK: u8 = 20;
pub(super) const DESCRIPTION_REQUEST: u8 = 33;
pub(super) const DESCRIPTION: u8 = 34;

/// Maximum size of the outline of a client's packet, in bytes. The longest one is a poll, with its query, one
/// timestamp and a few numbers. Decoding comes before validation, and can allocate many times the size of its
/// input.
const CLIENT_OUTLINE_BYTES_MAX: usize = POLL_QUERY_BYTES_MAX + 256;

/// Returns the direction of the messages of this kind, or `None` for an unknown kind.
pub fn direction(kind: u8) -> Option<Direction> {
    match kind {
        TO_REPLICA | READ | DESCRIPTION_REQUEST => Some(Direction::ToReplica),
        TO_CLIENT | BACKUP_CHUNK | DESCRIPTION => Some(Direction::ToClient),
        TO_PEER | NOTICE | TO_PEER_WITH_FLOW | GOSSIP => Some(Direction::BetweenReplicas),
        _ => None,
    }
}

/// Returns whether an encoded message is gossip.
pub fn is_gossip(message: &[u8]) -> bool {
    message.get(KIND_AT) == Some(&GOSSIP)
}

/// Returns whether an encoded message is a query or a request for the status, which write nothing.
pub fn is_read(message: &[u8]) -> bool {
    message.get(KIND_AT) == Some(&READ)
}

/// Returns whether an encoded message tells its receiver that it must end.
pub fn is_notice(message: &[u8]) -> bool {
    message.get(KIND_AT) == Some(&NOTICE)
}

/// Returns whether messages of this kind carry the secret of the cluster.
pub(super) fn has_secret(kind: u8) -> bool {
    kind == TO_CLIENT
}

/// Returns whether messages of this kind carry the state of the flow of records.
pub(super) fn has_flow(kind: u8) -> bool {
    matches!(kind, GOSSIP | TO_PEER_WITH_FLOW)
}

/// Returns the kind in the header of a packet.
pub(super) fn kind(packet: &Packet) -> u8 {
    kind_and_name(packet).0
}

/// Returns the name of a packet, for counters.
pub(crate) fn name(packet: &Packet) -> &'static str {
    kind_and_name(packet).1
}

fn kind_and_name(packet: &Packet) -> (u8, &'static str) {
    match packet {
        Packet::Message(message) => (kind_of_message(message), message.kind()),
        // This packet is never sent. It results from decoding a request of another version of the service.
        Packet::OtherVersion { .. } => (TO_REPLICA, "request of another version"),
        Packet::Poll(_) => (TO_REPLICA, "poll"),
        Packet::PollReply { .. } => (TO_CLIENT, "poll reply"),
        Packet::ReaderAnswer(_) => (TO_PEER, "reader answer"),
        Packet::StatusRequest { .. } => (READ, "status request"),
        Packet::ValueRequest { .. } => (TO_REPLICA, "value request"),
        Packet::BackupRequest(_) => (TO_REPLICA, "backup request"),
        Packet::LossesRequest => (TO_REPLICA, "losses request"),
        Packet::AnswerTooLarge { .. } => (TO_CLIENT, "answer too large"),
        Packet::Declined { .. } => (TO_CLIENT, "declined"),
        Packet::Status(..) => (TO_CLIENT, "status"),
        Packet::ValueReport(..) => (TO_CLIENT, "value report"),
        Packet::Losses(_) => (TO_CLIENT, "losses"),
        Packet::BackupChunk(_) => (BACKUP_CHUNK, "backup part"),
        Packet::Audit(_) => (TO_PEER, "audit"),
        Packet::Heartbeat { .. } => (TO_PEER, "recovering"),
        Packet::HeartbeatReply(_) => (TO_PEER_WITH_FLOW, "known"),
        Packet::ReaderPoll(_) => (TO_PEER, "reader poll"),
        Packet::SnapshotRequest(_) => (TO_PEER, "copy request"),
        Packet::SnapshotChunk(_) => (TO_PEER, "copy part"),
        Packet::Superseded { .. } => (NOTICE, "superseded"),
        Packet::GroupRequest(_) => (TO_PEER, "group request"),
        Packet::GroupReply(_) => (TO_PEER, "group reply"),
        Packet::Removed { .. } => (NOTICE, "removed"),
        Packet::KeyRevoked { .. } => (NOTICE, "key revoked"),
        Packet::Rejected { .. } => (TO_PEER, "rejected"),
    }
}

fn kind_of_message(message: &Message<impl Service>) -> u8 {
    match message {
        Message::Update(_) | Message::Tell { .. } => TO_REPLICA,
        Message::Query { .. } => READ,
        Message::UpdateReply { .. } | Message::QueryReply { .. } | Message::Refused { .. } => {
            TO_CLIENT
        }
        Message::Gossip(_) => GOSSIP,
        Message::Pull { .. } => TO_PEER_WITH_FLOW,
        Message::Sequencing(_) => TO_PEER,
    }
}

/// Reads and validates the payload of this kind, if this sender may send it.
pub(super) fn read(
    codec: &Codec,
    reader: &mut Reader<'_>,
    sender: Sender,
    kind: u8,
) -> Result<Packet, DecodeError> {
    let outline = read_outline(reader, sender, kind)?;
    let request = outline.request();
    let mut packet = match (outline.attach(reader), request) {
        (Err(DecodeError::ServiceVersion), Some(id)) if matches!(kind, TO_REPLICA | READ) => {
            reader.remainder();
            Packet::OtherVersion { id, types: reader.types() }
        }
        (packet, _) => packet?,
    };
    validate::packet(&mut packet, sender, codec.membership)?;
    Ok(packet)
}

/// Reads the outline of a packet of this kind, if this sender may send it.
pub(super) fn read_outline(
    reader: &mut Reader<'_>,
    sender: Sender,
    kind: u8,
) -> Result<Outline<'static>, DecodeError> {
    let is_request = direction(kind).ok_or(DecodeError::Kind)? == Direction::ToReplica;
    ensure(is_request == matches!(sender, Sender::FrontEnd(_)), DecodeError::Sender)?;
    ensure(kind != DESCRIPTION_REQUEST && kind != DESCRIPTION, DecodeError::Sender)?;
    let outline =
        if is_request { reader.take_at_most(CLIENT_OUTLINE_BYTES_MAX)? } else { reader.take()? };
    let found = match &outline {
        Outline::Message(message) => kind_of_message(message),
        Outline::ReaderAnswer(..) => TO_PEER,
        Outline::Whole(packet) => self::kind(packet),
    };
    // The transport has admitted the message by its kind. Without this check, a client could send a packet
    // that only replicas may send.
    ensure(found == kind, DecodeError::Sender)?;
    // A replica uses the identifier in its refusal even if it cannot read the attachments.
    outline.request().map_or(Ok(()), |id| validate::request(id, sender))?;
    Ok(outline)
}
