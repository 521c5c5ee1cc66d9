//! The content of a message after its header, for each kind.

use crate::wire::{
    AuditMessage, CHUNK_BYTES_MAX, Chunk, Codec, DecodeError, Direction, GroupRequest, InstanceId,
    KIND_AT, Packet, PeerReport, Poll, Reader, ReaderAnswer, ReaderPoll, RestoreOffer, Writer,
    changes, compact, comparison, sequencing,
    status_payload::{read_status, write_status},
};
use chinwag_proto::{
    Gossip, GroupReport, LogRecord, MEMBERS_MAX, Message, RequestId, Restore, Sender, Service,
    Standing,
};
use std::sync::Arc;

const KIND_UPDATE: u8 = 0;
const KIND_UPDATE_REPLY: u8 = 1;
const KIND_QUERY: u8 = 2;
pub(crate) const KIND_ANSWER: u8 = 3;
const KIND_REFUSED: u8 = 4;
const KIND_GOSSIP: u8 = 5;
const KIND_PULL: u8 = 6;
const KIND_TELL: u8 = 7;
const KIND_ANSWER_TOO_LARGE: u8 = 9;
const KIND_STATUS_REQUEST: u8 = 10;
const KIND_STATUS: u8 = 11;
const KIND_HEARTBEAT: u8 = 12;
const KIND_HEARTBEAT_REPLY: u8 = 13;
const KIND_SNAPSHOT_REQUEST: u8 = 14;
const KIND_SNAPSHOT_CHUNK: u8 = 15;
const KIND_REMOVED: u8 = 16;
const KIND_REJECTED: u8 = 17;
const KIND_OFFER: u8 = 18;
const KIND_BACKUP_REQUEST: u8 = 19;
const KIND_BACKUP_CHUNK: u8 = 20;
const KIND_SEQUENCING: u8 = 21;
const KIND_DECIDED: u8 = 22;
const KIND_POLL: u8 = 25;
const KIND_POLL_REPLY: u8 = 26;
const KIND_DECLINED: u8 = 27;
const KIND_OFFER_REQUEST: u8 = 28;
const KIND_RESTORES_REQUEST: u8 = 29;
const KIND_RESTORES: u8 = 30;
const KIND_READER_POLL: u8 = 31;
const KIND_READER_ANSWER: u8 = 32;
pub(super) const KIND_DESCRIPTION_REQUEST: u8 = 33;
pub(super) const KIND_DESCRIPTION: u8 = 34;
const KIND_GROUP_REQUEST: u8 = 35;
const KIND_GROUP_REPLY: u8 = 36;
const KIND_AUDIT: u8 = 37;

/// Flags of gossip: it asks for an acknowledgement, and its sender has a group record.
const ASKS: u8 = 1;
const HAS_GROUP: u8 = 2;

pub fn direction(kind: u8) -> Option<Direction> {
    match kind {
        KIND_GOSSIP | KIND_PULL | KIND_SEQUENCING | KIND_HEARTBEAT | KIND_HEARTBEAT_REPLY => {
            Some(Direction::BetweenReplicas)
        }
        KIND_SNAPSHOT_REQUEST
        | KIND_SNAPSHOT_CHUNK
        | KIND_REMOVED
        | KIND_REJECTED
        | KIND_OFFER_REQUEST
        | KIND_READER_POLL
        | KIND_READER_ANSWER
        | KIND_GROUP_REQUEST
        | KIND_GROUP_REPLY
        | KIND_AUDIT
        | KIND_OFFER => Some(Direction::BetweenReplicas),
        KIND_UPDATE | KIND_QUERY | KIND_TELL | KIND_STATUS_REQUEST | KIND_BACKUP_REQUEST => {
            Some(Direction::ToReplica)
        }
        KIND_POLL | KIND_RESTORES_REQUEST | KIND_DESCRIPTION_REQUEST => Some(Direction::ToReplica),
        KIND_UPDATE_REPLY
        | KIND_DECIDED
        | KIND_DECLINED
        | KIND_ANSWER
        | KIND_ANSWER_TOO_LARGE
        | KIND_REFUSED
        | KIND_STATUS
        | KIND_BACKUP_CHUNK
        | KIND_POLL_REPLY
        | KIND_DESCRIPTION
        | KIND_RESTORES => Some(Direction::ToClient),
        _ => None,
    }
}

/// Returns whether messages of this kind carry the secret of the cluster.
pub(super) fn has_secret(kind: u8) -> bool {
    direction(kind) == Some(Direction::ToClient) && kind != KIND_BACKUP_CHUNK
}

/// Returns whether messages of this kind carry the state of the flow of records.
pub(super) fn has_flow(kind: u8) -> bool {
    matches!(kind, KIND_GOSSIP | KIND_PULL | KIND_HEARTBEAT_REPLY)
}

/// Returns whether an encoded message is gossip.
pub fn is_gossip(message: &[u8]) -> bool {
    message.get(KIND_AT) == Some(&KIND_GOSSIP)
}

pub(crate) fn kind<S: Service>(packet: &Packet<S>) -> u8 {
    match packet {
        Packet::Message(Message::Update(_)) => KIND_UPDATE,
        Packet::Message(Message::UpdateReply { decided: Some(_), .. }) => KIND_DECIDED,
        Packet::Message(Message::UpdateReply { decided: None, .. }) => KIND_UPDATE_REPLY,
        Packet::Message(Message::Query { .. }) => KIND_QUERY,
        Packet::Message(Message::QueryReply { .. }) => KIND_ANSWER,
        Packet::Message(Message::Refused { .. }) => KIND_REFUSED,
        Packet::Message(Message::Gossip(_)) => KIND_GOSSIP,
        Packet::Message(Message::Pull { .. }) => KIND_PULL,
        Packet::Message(Message::Tell { .. }) => KIND_TELL,
        Packet::Message(Message::Sequencing(_)) => KIND_SEQUENCING,
        Packet::AnswerTooLarge { .. } => KIND_ANSWER_TOO_LARGE,
        // This packet is never sent. It results from decoding a request of another version of the service.
        Packet::OtherVersion { .. } => KIND_QUERY,
        Packet::StatusRequest { .. } | Packet::ValueRequest { .. } => KIND_STATUS_REQUEST,
        Packet::Declined { .. } => KIND_DECLINED,
        Packet::Poll(_) => KIND_POLL,
        Packet::PollReply { .. } => KIND_POLL_REPLY,
        Packet::Status(..) | Packet::ValueReport(..) => KIND_STATUS,
        Packet::Audit(_) => KIND_AUDIT,
        Packet::Heartbeat { .. } => KIND_HEARTBEAT,
        Packet::HeartbeatReply { .. } => KIND_HEARTBEAT_REPLY,
        Packet::ReaderPoll(_) => KIND_READER_POLL,
        Packet::ReaderAnswer(_) => KIND_READER_ANSWER,
        Packet::SnapshotRequest(_) => KIND_SNAPSHOT_REQUEST,
        Packet::SnapshotChunk(_) => KIND_SNAPSHOT_CHUNK,
        Packet::BackupRequest(_) => KIND_BACKUP_REQUEST,
        Packet::BackupChunk(_) => KIND_BACKUP_CHUNK,
        Packet::OfferRequest => KIND_OFFER_REQUEST,
        Packet::Offer { .. } => KIND_OFFER,
        Packet::RestoresRequest => KIND_RESTORES_REQUEST,
        Packet::Restores(_) => KIND_RESTORES,
        Packet::GroupRequest(_) => KIND_GROUP_REQUEST,
        Packet::GroupReply(_) => KIND_GROUP_REPLY,
        Packet::Removed { .. } => KIND_REMOVED,
        Packet::Rejected { .. } => KIND_REJECTED,
    }
}

/// The kind in words, for counters.
pub(crate) fn name<S: Service>(packet: &Packet<S>) -> &'static str {
    match packet {
        Packet::Message(message) => message.kind(),
        Packet::AnswerTooLarge { .. } => "answer too large",
        Packet::OtherVersion { .. } => "request of another version",
        Packet::StatusRequest { .. } => "status request",
        Packet::Declined { .. } => "declined",
        Packet::Poll(_) => "poll",
        Packet::PollReply { .. } => "poll reply",
        Packet::Status(..) => "status",
        Packet::ValueRequest { .. } => "value request",
        Packet::ValueReport(..) => "value report",
        Packet::Audit(_) => "audit",
        Packet::Heartbeat { .. } => "recovering",
        Packet::HeartbeatReply { .. } => "known",
        Packet::ReaderPoll(_) => "reader poll",
        Packet::ReaderAnswer(_) => "reader answer",
        Packet::SnapshotRequest(_) => "copy request",
        Packet::SnapshotChunk(_) => "copy part",
        Packet::BackupRequest(_) => "backup request",
        Packet::BackupChunk(_) => "backup part",
        Packet::OfferRequest => "offer request",
        Packet::Offer { .. } => "offer",
        Packet::RestoresRequest => "restores request",
        Packet::Restores(_) => "restores",
        Packet::GroupRequest(_) => "group request",
        Packet::GroupReply(_) => "group reply",
        Packet::Removed { .. } => "removed",
        Packet::Rejected { .. } => "rejected",
    }
}

/// Reads the payload of this kind, if this sender may send it.
pub(crate) fn read<S: Service>(
    codec: &Codec,
    reader: &mut Reader<'_>,
    sender: Sender,
    kind: u8,
) -> Result<Packet<S>, DecodeError> {
    let message = match (kind, sender) {
        (KIND_UPDATE, Sender::FrontEnd(front_end)) => {
            let id = RequestId { front_end, serial: reader.clone().serial()? };
            let update = match reader.update(front_end) {
                Err(DecodeError::ServiceVersion) => {
                    reader.remainder();
                    return Ok(Packet::OtherVersion { id, types: reader.types::<S>() });
                }
                update => update?,
            };
            Message::Update(update)
        }
        (KIND_QUERY, Sender::FrontEnd(front_end)) => {
            let id = RequestId { front_end, serial: reader.serial()? };
            let prev = reader.timestamp()?;
            match reader.query::<S>() {
                Err(DecodeError::ServiceVersion) => {
                    reader.remainder();
                    return Ok(Packet::OtherVersion { id, types: reader.types::<S>() });
                }
                query => Message::Query { id, prev, query: query? },
            }
        }
        (KIND_TELL, Sender::FrontEnd(_)) => {
            Message::Tell { ts: reader.timestamp()?, body: reader.remainder().to_vec() }
        }
        (KIND_STATUS_REQUEST, Sender::FrontEnd(_)) => {
            return Ok(match comparison::read_round(reader)? {
                (round, false) => Packet::StatusRequest { round },
                (round, true) => {
                    Packet::ValueRequest { round, at: comparison::read_request(reader)? }
                }
            });
        }
        (KIND_UPDATE_REPLY, Sender::Replica(_)) => Message::UpdateReply {
            id: reader.request_id()?,
            ts: reader.timestamp()?,
            decided: None,
        },
        (KIND_DECIDED, Sender::Replica(_)) => {
            let id = reader.request_id()?;
            let ts = reader.timestamp()?;
            Message::UpdateReply { id, ts, decided: Some(reader.op::<S>()?) }
        }
        (KIND_DECLINED, Sender::Replica(_)) => {
            let id = reader.request_id()?;
            let ts = reader.timestamp()?;
            return Ok(Packet::Declined { id, ts, reason: reader.take()? });
        }
        (KIND_ANSWER, Sender::Replica(_)) => {
            let id = reader.request_id()?;
            let ts = reader.timestamp()?;
            Message::QueryReply { id, ts, answer: reader.answer::<S>()? }
        }
        (KIND_REFUSED, Sender::Replica(_)) => {
            Message::Refused { id: reader.request_id()?, reason: reader.take()? }
        }
        (KIND_GOSSIP, Sender::Replica(_)) => Message::Gossip(read_gossip(codec, reader)?),
        (KIND_SEQUENCING, Sender::Replica(_)) => Message::Sequencing(sequencing::read(reader)?),
        (KIND_PULL, Sender::Replica(_)) => Message::Pull { replica_ts: reader.timestamp()? },
        (KIND_ANSWER_TOO_LARGE, Sender::Replica(_)) => {
            let id = reader.request_id()?;
            let bytes = reader.take()?;
            return Ok(Packet::AnswerTooLarge { id, bytes });
        }
        (KIND_STATUS, Sender::Replica(_)) => {
            return Ok(match comparison::read_round(reader)? {
                (round, false) => Packet::Status(round, read_status(reader)?),
                (round, true) => Packet::ValueReport(round, comparison::read_report(reader)?),
            });
        }
        (KIND_AUDIT, Sender::Replica(_)) => return AuditMessage::read(reader).map(Packet::Audit),
        (KIND_POLL, Sender::FrontEnd(client)) => {
            return Poll::read(reader, client).map(Packet::Poll);
        }
        (KIND_POLL_REPLY, Sender::Replica(_)) => {
            let id = reader.request_id()?;
            let result = reader.remainder().to_vec();
            return Ok(Packet::PollReply { id, result });
        }
        (KIND_HEARTBEAT, Sender::Replica(_)) => {
            return Ok(Packet::Heartbeat { replica_ts: reader.timestamp()? });
        }
        (KIND_HEARTBEAT_REPLY, Sender::Replica(_)) => {
            let replica_ts = reader.timestamp()?;
            let digests = (0..reader.count()?).map(|_| reader.take()).collect::<Result<_, _>>()?;
            let (promises, secret) = reader.take()?;
            return Ok(Packet::HeartbeatReply(PeerReport {
                replica_ts,
                digests,
                promises,
                secret,
            }));
        }
        (KIND_READER_POLL, Sender::Replica(_)) => {
            return ReaderPoll::read(reader).map(Packet::ReaderPoll);
        }
        (KIND_READER_ANSWER, Sender::Replica(_)) => {
            return ReaderAnswer::read(codec, reader).map(Packet::ReaderAnswer);
        }
        (KIND_SNAPSHOT_REQUEST, Sender::Replica(_)) => {
            return Ok(Packet::SnapshotRequest(reader.take()?));
        }
        (KIND_SNAPSHOT_CHUNK, Sender::Replica(_)) => {
            return read_chunk(reader).map(Packet::SnapshotChunk);
        }
        (KIND_BACKUP_REQUEST, Sender::FrontEnd(_)) => {
            return Ok(Packet::BackupRequest(reader.take()?));
        }
        (KIND_BACKUP_CHUNK, Sender::Replica(_)) => {
            return read_chunk(reader).map(Packet::BackupChunk);
        }
        (KIND_OFFER_REQUEST, Sender::Replica(_)) => return Ok(Packet::OfferRequest),
        (KIND_OFFER, Sender::Replica(_)) => {
            let to = InstanceId::from_bytes(reader.array()?);
            let backup = reader.take()?;
            let start = reader.count()?;
            let agreed = reader.take()?;
            return Ok(Packet::Offer { to, offer: RestoreOffer { backup, start, agreed } });
        }
        (KIND_RESTORES_REQUEST, Sender::FrontEnd(_)) => return Ok(Packet::RestoresRequest),
        (KIND_RESTORES, Sender::Replica(_)) => {
            let restores = (0..reader.count()?).map(|_| read_restore(reader));
            return restores.collect::<Result<_, _>>().map(Packet::Restores);
        }
        (KIND_GROUP_REQUEST, Sender::Replica(_)) => {
            return GroupRequest::read(reader).map(Packet::GroupRequest);
        }
        (KIND_GROUP_REPLY, Sender::Replica(_)) => return reader.take().map(Packet::GroupReply),
        (KIND_REMOVED, Sender::Replica(_)) => {
            let to = InstanceId::from_bytes(reader.array()?);
            let (members, kept, changes) = reader.take()?;
            return Ok(Packet::Removed { to, members, kept, changes });
        }
        (KIND_REJECTED, Sender::Replica(_)) => {
            let to = InstanceId::from_bytes(reader.array()?);
            let (why, other) = reader.take()?;
            return Ok(Packet::Rejected { to, why, other, timeline: reader.count()? });
        }
        _ if direction(kind).is_some() => return Err(DecodeError::Sender),
        _ => return Err(DecodeError::Kind),
    };
    Ok(Packet::Message(message))
}

/// Reads only the identifier of the request to which a payload with data of the service belongs.
pub(super) fn request_of(reader: &mut Reader<'_>, sender: Sender, kind: u8) -> Option<RequestId> {
    match (kind, sender) {
        (KIND_UPDATE | KIND_QUERY, Sender::FrontEnd(front_end)) => {
            Some(RequestId { front_end, serial: reader.serial().ok()? })
        }
        (KIND_ANSWER | KIND_DECIDED, Sender::Replica(_)) => reader.request_id().ok(),
        _ => None,
    }
}

pub(super) fn read_gossip<S: Service>(
    codec: &Codec,
    reader: &mut Reader<'_>,
) -> Result<Gossip<S>, DecodeError> {
    let complete = reader.take()?;
    let flags: u8 = reader.take()?;
    let asks = flags & ASKS != 0;
    let group = match flags & !ASKS {
        0 => GroupReport::default(),
        HAS_GROUP => {
            let sender = Standing { epoch: reader.count()?, generation: reader.take()? };
            let record = changes::read_optional_group(reader)?;
            GroupReport { sender, record, trimmed: changes::read_trimmed(reader)? }
        }
        _ => return Err(DecodeError::Malformed),
    };
    let ts = reader.timestamp()?;
    let rows: u16 = reader.take()?;
    if rows > codec.membership.replicas.max(MEMBERS_MAX) {
        return Err(DecodeError::Table);
    }
    let table = (0..rows).map(|_| reader.timestamp()).collect::<Result<Vec<_>, _>>()?;
    // A sender never reports more of a peer than it holds itself, or sends more than it claims.
    if table.iter().any(|row| !ts.covers(row)) {
        return Err(DecodeError::Table);
    }
    let log = compact::read_records(reader)?;
    if log.iter().any(|record: &Arc<LogRecord<S>>| record.key().seq > ts.get(record.origin)) {
        return Err(DecodeError::Record);
    }
    Ok(Gossip { log, ts, complete, asks, table, group })
}

/// Writes the payload.
pub(crate) fn write<S: Service>(out: &mut Writer, packet: &Packet<S>) {
    match packet {
        Packet::Message(Message::Update(update)) => out.update(update),
        Packet::Message(Message::UpdateReply { id, ts, decided }) => {
            out.request_id(*id).timestamp(ts);
            decided.iter().fold(out, |out, op| out.data::<S>(op))
        }
        Packet::Message(Message::Sequencing(message)) => sequencing::write(out, message),
        Packet::Message(Message::Query { id, prev, query }) => {
            out.serial(id.serial).timestamp(prev).data::<S>(query)
        }
        Packet::Message(Message::QueryReply { id, ts, answer }) => {
            out.request_id(*id).timestamp(ts).data::<S>(answer)
        }
        Packet::Message(Message::Refused { id, reason }) => out.request_id(*id).put(reason),
        Packet::Message(Message::Gossip(gossip)) => write_gossip(out, gossip),
        Packet::Message(Message::Pull { replica_ts }) => out.timestamp(replica_ts),
        Packet::Message(Message::Tell { ts, body }) => out.timestamp(ts).raw(body),
        Packet::AnswerTooLarge { id, bytes } => out.request_id(*id).put(bytes),
        Packet::StatusRequest { round } => out.put(round),
        Packet::OtherVersion { .. } => out,
        Packet::Declined { id, ts, reason } => out.request_id(*id).timestamp(ts).put(reason),
        Packet::Poll(poll) => poll.write(out),
        Packet::ReaderPoll(poll) => poll.write(out),
        Packet::ReaderAnswer(answer) => answer.write(out),
        Packet::PollReply { id, result } => out.request_id(*id).raw(result),
        Packet::Status(round, status) => write_status(out.put(round), status),
        Packet::ValueRequest { round, at } => comparison::write_request(out, *round, at.as_ref()),
        Packet::ValueReport(round, report) => comparison::write_report(out, *round, report),
        Packet::Audit(message) => message.write(out),
        Packet::Heartbeat { replica_ts } => out.timestamp(replica_ts),
        Packet::HeartbeatReply(PeerReport { replica_ts, digests, promises, secret }) => {
            out.timestamp(replica_ts).put(digests).put(promises).put(secret)
        }
        Packet::SnapshotRequest(wanted) | Packet::BackupRequest(wanted) => out.put(wanted),
        Packet::Offer { to, offer: RestoreOffer { backup, start, agreed } } => {
            out.raw(&to.bytes()).put(backup).put(start).put(agreed)
        }
        Packet::Restores(restores) => restores.iter().fold(out.put(&restores.len()), write_restore),
        Packet::SnapshotChunk(part) | Packet::BackupChunk(part) => write_chunk(out, part),
        Packet::GroupRequest(request) => out.put(request),
        Packet::GroupReply(reply) => out.put(reply),
        Packet::Removed { to, members, kept, changes } => {
            out.raw(&to.bytes()).put(members).put(kept).put(changes)
        }
        Packet::OfferRequest | Packet::RestoresRequest => out,
        Packet::Rejected { to, why, other, timeline } => {
            out.raw(&to.bytes()).put(why).put(other).put(timeline)
        }
    };
}

fn write_restore<'a>(out: &'a mut Writer, restore: &Restore) -> &'a mut Writer {
    let Restore { backup, kept, start, agreed } = restore;
    out.put(backup).timestamp(kept).put(start).put(agreed)
}

fn read_restore(reader: &mut Reader<'_>) -> Result<Restore, DecodeError> {
    let backup = reader.take()?;
    let kept = reader.timestamp()?;
    Ok(Restore { backup, kept, start: reader.count()?, agreed: reader.take()? })
}

pub(super) fn write_gossip<'a, S: Service>(
    out: &'a mut Writer,
    gossip: &Gossip<S>,
) -> &'a mut Writer {
    let Gossip { log, ts, complete, asks, table, group } = gossip;
    let has_group = !group.is_founding();
    out.put(complete).put(&(if *asks { ASKS } else { 0 } | if has_group { HAS_GROUP } else { 0 }));
    if has_group {
        out.put(&group.sender.epoch).put(&group.sender.generation).put(&group.record);
        out.put(&group.trimmed);
    }
    out.timestamp(ts).put(&table.len());
    for row in table {
        out.timestamp(row);
    }
    compact::write_records(out, log)
}

fn write_chunk<'a>(out: &'a mut Writer, part: &Chunk) -> &'a mut Writer {
    let Chunk { transfer, total, offset, bytes } = part;
    out.raw(transfer).put(total).put(offset).put(&(bytes.len() as u64)).raw(bytes)
}

fn read_chunk(reader: &mut Reader<'_>) -> Result<Chunk, DecodeError> {
    let transfer = reader.array()?;
    let total = reader.count()?;
    let offset = reader.count()?;
    let length = reader.count()?;
    let bytes = reader.remainder();
    if length != bytes.len() as u64 || length > CHUNK_BYTES_MAX.into() {
        return Err(DecodeError::Malformed);
    }
    if offset + length > total {
        return Err(DecodeError::Count);
    }
    Ok(Chunk { transfer, total, offset, bytes: bytes.to_vec() })
}
