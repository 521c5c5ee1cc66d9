//! The content of a message after its header. `validate.rs` checks the decoded content.
//!
//! Most packets have the derived encoding of [`Packet`], and share one kind for each direction. Messages of
//! the protocol and other packets with data of the service have their own kinds and are written field by
//! field, because the service has its own encoding and migrations, and because records are compact.

use crate::{
    protocol::{Gossip, Message, ReaderReply},
    wire::{
        Codec, DecodeError, Direction, KIND_AT, Packet, Poll, Reader, ReaderAnswer, Writer,
        compact, sequencing,
        validate::{self, ensure},
    },
};
use chinwag_proto::{ClientId, GroupReport, MEMBERS_MAX, RequestId, Sender};

const UPDATE: u8 = 0;
const UPDATE_REPLY: u8 = 1;
const QUERY: u8 = 2;
pub(super) const ANSWER: u8 = 3;
const REFUSED: u8 = 4;
const GOSSIP: u8 = 5;
const PULL: u8 = 6;
const TELL: u8 = 7;
const SEQUENCING: u8 = 21;
const DECIDED: u8 = 22;
const POLL: u8 = 25;
const POLL_REPLY: u8 = 26;
const READER_ANSWER: u8 = 32;
pub(super) const DESCRIPTION_REQUEST: u8 = 33;
pub(super) const DESCRIPTION: u8 = 34;

// The kinds with the derived encoding. The last two differ from the others in their header extensions.
const TO_REPLICA: u8 = 10;
const TO_CLIENT: u8 = 11;
const TO_PEER: u8 = 12;
const HEARTBEAT_REPLY: u8 = 13;
const BACKUP_CHUNK: u8 = 20;

/// Maximum size of a client's packet with the derived encoding, in bytes. The longest one has one timestamp.
/// Decoding comes before validation, and can allocate many times the size of its input.
const CLIENT_PACKET_BYTES_MAX: usize = 256;

/// Flags of gossip: it asks for an acknowledgement, and its sender has a group record.
const ASKS: u8 = 1;
const HAS_GROUP: u8 = 2;

/// Returns the direction of the messages of this kind, or `None` for an unknown kind.
pub fn direction(kind: u8) -> Option<Direction> {
    match kind {
        TO_REPLICA | UPDATE | QUERY | TELL | POLL | DESCRIPTION_REQUEST => {
            Some(Direction::ToReplica)
        }
        TO_CLIENT | UPDATE_REPLY | DECIDED | ANSWER | REFUSED | POLL_REPLY | BACKUP_CHUNK
        | DESCRIPTION => Some(Direction::ToClient),
        TO_PEER | GOSSIP | PULL | SEQUENCING | HEARTBEAT_REPLY | READER_ANSWER => {
            Some(Direction::BetweenReplicas)
        }
        _ => None,
    }
}

/// Returns whether an encoded message is gossip.
pub fn is_gossip(message: &[u8]) -> bool {
    message.get(KIND_AT) == Some(&GOSSIP)
}

/// Returns whether messages of this kind carry the secret of the cluster.
pub(super) fn has_secret(kind: u8) -> bool {
    direction(kind) == Some(Direction::ToClient) && kind != BACKUP_CHUNK
}

/// Returns whether messages of this kind carry the state of the flow of records.
pub(super) fn has_flow(kind: u8) -> bool {
    matches!(kind, GOSSIP | PULL | HEARTBEAT_REPLY)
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
        Packet::Message(message) => {
            let kind = match message {
                Message::Update(_) => UPDATE,
                Message::UpdateReply { decided: Some(_), .. } => DECIDED,
                Message::UpdateReply { decided: None, .. } => UPDATE_REPLY,
                Message::Query { .. } => QUERY,
                Message::QueryReply { .. } => ANSWER,
                Message::Refused { .. } => REFUSED,
                Message::Gossip(_) => GOSSIP,
                Message::Pull { .. } => PULL,
                Message::Tell { .. } => TELL,
                Message::Sequencing(_) => SEQUENCING,
            };
            (kind, message.kind())
        }
        // This packet is never sent. It results from decoding a request of another version of the service.
        Packet::OtherVersion { .. } => (QUERY, "request of another version"),
        Packet::Poll(_) => (POLL, "poll"),
        Packet::PollReply { .. } => (POLL_REPLY, "poll reply"),
        Packet::ReaderAnswer(_) => (READER_ANSWER, "reader answer"),
        Packet::StatusRequest { .. } => (TO_REPLICA, "status request"),
        Packet::ValueRequest { .. } => (TO_REPLICA, "value request"),
        Packet::BackupRequest(_) => (TO_REPLICA, "backup request"),
        Packet::RestoresRequest => (TO_REPLICA, "restores request"),
        Packet::AnswerTooLarge { .. } => (TO_CLIENT, "answer too large"),
        Packet::Declined { .. } => (TO_CLIENT, "declined"),
        Packet::Status(..) => (TO_CLIENT, "status"),
        Packet::ValueReport(..) => (TO_CLIENT, "value report"),
        Packet::Restores(_) => (TO_CLIENT, "restores"),
        Packet::BackupChunk(_) => (BACKUP_CHUNK, "backup part"),
        Packet::Audit(_) => (TO_PEER, "audit"),
        Packet::Heartbeat { .. } => (TO_PEER, "recovering"),
        Packet::HeartbeatReply(_) => (HEARTBEAT_REPLY, "known"),
        Packet::ReaderPoll(_) => (TO_PEER, "reader poll"),
        Packet::SnapshotRequest(_) => (TO_PEER, "copy request"),
        Packet::SnapshotChunk(_) => (TO_PEER, "copy part"),
        Packet::OfferRequest => (TO_PEER, "offer request"),
        Packet::Offer { .. } => (TO_PEER, "offer"),
        Packet::GroupRequest(_) => (TO_PEER, "group request"),
        Packet::GroupReply(_) => (TO_PEER, "group reply"),
        Packet::Removed { .. } => (TO_PEER, "removed"),
        Packet::Rejected { .. } => (TO_PEER, "rejected"),
    }
}

/// Writes the payload. A request leaves out its client, because the header names the sender.
pub(super) fn write(out: &mut Writer, packet: &Packet) {
    match packet {
        Packet::Message(message) => write_message(out, message),
        Packet::OtherVersion { .. } => out,
        Packet::Poll(Poll { id, types, ts, answer, proof, query }) => {
            out.serial(id.serial).put(types).timestamp(ts).put(answer).put(proof).raw(query)
        }
        Packet::PollReply { id, result } => out.request_id(*id).raw(result),
        Packet::ReaderAnswer(answer) => match &answer.reply {
            None => out.put(answer).put(&0u8),
            Some(ReaderReply::TooOld) => out.put(answer).put(&1u8),
            Some(ReaderReply::Records(gossip)) => write_gossip(out.put(answer).put(&2u8), gossip),
        },
        derived => out.put(derived),
    };
}

/// Writes the payload of a message of the protocol.
fn write_message<'a>(out: &'a mut Writer, message: &Message) -> &'a mut Writer {
    match message {
        Message::Update(update) => out.update(update),
        Message::UpdateReply { id, ts, decided: None } => out.request_id(*id).timestamp(ts),
        Message::UpdateReply { id, ts, decided: Some(op) } => {
            out.request_id(*id).timestamp(ts).data(op)
        }
        Message::Query { id, prev, query } => out.serial(id.serial).timestamp(prev).data(query),
        Message::QueryReply { id, ts, answer } => out.request_id(*id).timestamp(ts).data(answer),
        Message::Refused { id, reason } => out.request_id(*id).put(reason),
        Message::Gossip(gossip) => write_gossip(out, gossip),
        Message::Pull { replica_ts } => out.timestamp(replica_ts),
        Message::Sequencing(message) => sequencing::write(out, message),
        Message::Tell { ts, body } => out.timestamp(ts).raw(body),
    }
}

fn write_gossip<'a>(out: &'a mut Writer, gossip: &Gossip) -> &'a mut Writer {
    let Gossip { log, ts, complete, asks, table, group } = gossip;
    let flags = if *asks { ASKS } else { 0 };
    if group.is_founding() {
        out.put(&(complete, flags));
    } else {
        out.put(&(complete, flags | HAS_GROUP, group));
    }
    out.timestamp(ts).put(&table.len());
    for row in table {
        out.timestamp(row);
    }
    compact::write_records(out, log)
}

/// Reads and validates the payload of this kind, if this sender may send it.
pub(super) fn read(
    codec: &Codec,
    reader: &mut Reader<'_>,
    sender: Sender,
    kind: u8,
) -> Result<Packet, DecodeError> {
    let is_request = direction(kind).ok_or(DecodeError::Kind)? == Direction::ToReplica;
    let mut packet = match sender {
        Sender::FrontEnd(client) if is_request => read_request(reader, client, kind)?,
        Sender::Replica(_) if !is_request => read_from_replica(codec, reader, kind)?,
        Sender::FrontEnd(_) | Sender::Replica(_) => return Err(DecodeError::Sender),
    };
    validate::packet(&mut packet, codec.membership)?;
    Ok(packet)
}

/// Reads only the identifier of the request to which a payload with data of the service belongs.
pub(super) fn request_of(reader: &mut Reader<'_>, sender: Sender, kind: u8) -> Option<RequestId> {
    match (kind, sender) {
        (UPDATE | QUERY, Sender::FrontEnd(client)) => {
            Some(RequestId { client, serial: reader.serial().ok()? })
        }
        (ANSWER | DECIDED, Sender::Replica(_)) => reader.request_id().ok(),
        _ => None,
    }
}

fn read_request(
    reader: &mut Reader<'_>,
    client: ClientId,
    kind: u8,
) -> Result<Packet, DecodeError> {
    let (id, message) = match kind {
        UPDATE => {
            let id = RequestId { client, serial: reader.clone().serial()? };
            (id, reader.update(client).map(Message::Update))
        }
        QUERY => {
            let id = RequestId { client, serial: reader.serial()? };
            let prev = reader.timestamp()?;
            (id, reader.query().map(|query| Message::Query { id, prev, query }))
        }
        TELL => {
            let ts = reader.timestamp()?;
            return Ok(Packet::Message(Message::Tell { ts, body: reader.remainder().to_vec() }));
        }
        POLL => {
            return Ok(Packet::Poll(Poll {
                id: RequestId { client, serial: reader.serial()? },
                types: reader.take()?,
                ts: reader.timestamp()?,
                answer: reader.take()?,
                proof: reader.take()?,
                query: reader.remainder().to_vec(),
            }));
        }
        _ => return read_derived(reader, kind),
    };
    if matches!(message, Err(DecodeError::ServiceVersion)) {
        reader.remainder();
        return Ok(Packet::OtherVersion { id, types: reader.types() });
    }
    message.map(Packet::Message)
}

fn read_from_replica(
    codec: &Codec,
    reader: &mut Reader<'_>,
    kind: u8,
) -> Result<Packet, DecodeError> {
    Ok(Packet::Message(match kind {
        UPDATE_REPLY | DECIDED => Message::UpdateReply {
            id: reader.request_id()?,
            ts: reader.timestamp()?,
            decided: if kind == DECIDED { Some(reader.op()?) } else { None },
        },
        ANSWER => Message::QueryReply {
            id: reader.request_id()?,
            ts: reader.timestamp()?,
            answer: reader.answer()?,
        },
        REFUSED => Message::Refused { id: reader.request_id()?, reason: reader.take()? },
        GOSSIP => Message::Gossip(read_gossip(codec, reader)?),
        PULL => Message::Pull { replica_ts: reader.timestamp()? },
        SEQUENCING => Message::Sequencing(sequencing::read(reader)?),
        POLL_REPLY => {
            let id = reader.request_id()?;
            return Ok(Packet::PollReply { id, result: reader.remainder().to_vec() });
        }
        READER_ANSWER => {
            let mut answer: ReaderAnswer = reader.take()?;
            answer.reply = match reader.take::<u8>()? {
                0 => None,
                1 => Some(ReaderReply::TooOld),
                2 => Some(ReaderReply::Records(read_gossip(codec, reader)?)),
                _ => return Err(DecodeError::Malformed),
            };
            return Ok(Packet::ReaderAnswer(answer));
        }
        _ => return read_derived(reader, kind),
    }))
}

fn read_derived(reader: &mut Reader<'_>, kind: u8) -> Result<Packet, DecodeError> {
    ensure(kind != DESCRIPTION_REQUEST && kind != DESCRIPTION, DecodeError::Sender)?;
    let is_too_long = kind == TO_REPLICA && reader.remaining_bytes() > CLIENT_PACKET_BYTES_MAX;
    ensure(!is_too_long, DecodeError::TooLong)?;
    let packet = reader.take()?;
    // The transport has admitted the message by its kind. Without this check, a client could send a packet
    // that only replicas may send.
    ensure(self::kind(&packet) == kind, DecodeError::Sender)?;
    Ok(packet)
}

fn read_gossip(codec: &Codec, reader: &mut Reader<'_>) -> Result<Gossip, DecodeError> {
    let (complete, flags): (bool, u8) = reader.take()?;
    let group = match flags & !ASKS {
        0 => GroupReport::default(),
        HAS_GROUP => reader.take()?,
        _ => return Err(DecodeError::Malformed),
    };
    let ts = reader.timestamp()?;
    let rows: u16 = reader.take()?;
    ensure(rows <= codec.membership.replicas.max(MEMBERS_MAX), DecodeError::Table)?;
    let table = (0..rows).map(|_| reader.timestamp()).collect::<Result<_, _>>()?;
    let log = compact::read_records(reader)?;
    Ok(Gossip { log, ts, complete, asks: flags & ASKS != 0, table, group })
}
