//! Encoding of datagrams. [`Codec::decode`] accepts only content that the protocol code can rely on.
//!
//! `"CW" | version u8 | kind u8 | cluster u64 little-endian | sender | payload`. Each piece of the payload
//! is `postcard`; see `codec.rs`. Kinds are never renumbered. `versions.rs` explains the version. On the
//! network, datagrams are encrypted; see `net/seal/`. Datagrams to replicas end with the fingerprint of the
//! sender's types, and those between replicas also with a [`Mark`].

use crate::Hashable;
use crate::runtime::{
    COPY_DIGEST_BYTES, ClusterId, EncodeError, MARK_BYTES, MESSAGE_BYTES_MAX, Mark, Poll,
    Rejection, Status, Transfer, Wanted,
    wire::codec::{DecodeError, Reader, Writer, record_bytes},
    wire::earlier::earlier,
    wire::long::check_length,
    wire::payload::{self, Direction, direction},
    wire::versions::{service_version, version_byte},
};
use crate::{
    FrontEndId, GOSSIP_ANSWER_MAX, Gossip, Group, LogRecord, Message, ReplicaId, RequestId, Sender,
    Service, ServiceTypes, Timestamp,
};
use derive_where::derive_where;
use std::{cell::Cell, net::SocketAddr};

/// The longest datagram that is sent or accepted: fits every path without fragmentation.
pub const DATAGRAM_BYTES_MAX: usize = 1_200;

/// Maximum number of datagrams for one gossip message. The rest counts as lost: the acknowledgement shows
/// the received part, and the next message continues there.
pub const GOSSIP_FRAGMENTS_MAX: usize = 64;

/// Records of one gossip message that are looked at. Bounds the work of cutting.
pub const GOSSIP_RECORDS_MAX: usize = GOSSIP_ANSWER_MAX;

/// Replicas whose lag a status tells, so that it fits a datagram.
pub const LAGS_MAX: u16 = 64;

pub(in crate::runtime) const MAGIC: [u8; 2] = *b"CW";

/// Bytes before the sender.
pub(in crate::runtime) const HEADER_BYTES: usize = 12;

/// Where the kind is in the header; the versions are before it.
pub(in crate::runtime) const KIND_AT: usize = 3;
pub(in crate::runtime) const VERSION_AT: usize = 2;

/// Flags before the sender: it is a client, and each timestamp has the number of ordered updates.
const FROM_CLIENT: u8 = 1;
const HAS_ORDER: u8 = 2;

/// Bytes of the fingerprint of the sender's types.
const TYPES_BYTES: usize = 4;

/// The content of a datagram: a message of the protocol or of the runtime.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub enum Packet<S: Service> {
    /// One of the protocol's.
    Message(Message<S>),
    /// A datagram of the transfer of a message that is too long for one datagram.
    Transfer(Direction, Transfer),
    /// An answer is longer than [`Codec::answer_bytes_max`].
    AnswerTooLarge {
        /// The query.
        id: RequestId,
        /// How long the answer is.
        bytes: u64,
    },
    /// A request of a client with data of another version of the service, or of changed types.
    OtherVersion {
        /// The request.
        id: RequestId,
        /// The types of the client.
        types: ServiceTypes,
    },
    /// A subscriber asks for its next notification.
    Poll(Poll),
    /// The reply to a poll.
    PollReply {
        /// The poll.
        id: RequestId,
        /// The encoded notification or error.
        result: Vec<u8>,
    },
    /// A client asks for the status of a replica.
    StatusRequest,
    /// How a replica is.
    Status(Status),
    /// A replica has started, and asks which of its updates the peer knows.
    Joining {
        /// The updates that it has.
        replica_ts: Timestamp,
    },
    /// A newcomer asks for pieces of a copy of the whole replica.
    CopyRequest(Wanted),
    /// A piece of a copy.
    CopyPart(CopyPart),
    /// A client asks for pieces of a backup. A request for no pieces frees the image.
    BackupRequest(Wanted),
    /// A piece of a backup.
    BackupPart(CopyPart),
    /// A replica of a restored cluster says how it begins.
    Restored(Proposal),
    /// The receiver was replaced and must stop.
    Replaced,
    /// The receiver is not accepted as the replica that it claims to be.
    Rejected {
        /// The reason.
        why: Rejection,
        /// The address of the process that is accepted, if it was heard.
        other: Option<SocketAddr>,
    },
    /// The updates that the receiver must have, according to its peer.
    Known {
        /// The receiver holds at least this, or it has lost state.
        replica_ts: Timestamp,
        /// The request that made the last of its own updates, if the peer still has the record.
        newest: Option<RequestId>,
    },
}

/// After which number a replica of a restored cluster wants to count updates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Proposal {
    /// Names the backup; zero: the replica was never restored.
    pub backup: u64,
    /// The number.
    pub start: u64,
    /// All have agreed on it, so updates may have followed.
    pub agreed: bool,
    /// The sender requests the same information in return.
    pub asks: bool,
}

/// A piece of a copy of a replica, or of a long message.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct CopyPart {
    /// The digest of the image.
    pub digest: [u8; COPY_DIGEST_BYTES],
    /// The size of the image, in bytes.
    pub total: u64,
    /// Where the piece begins.
    pub offset: u64,
    /// The piece.
    pub bytes: Vec<u8>,
}

/// Writes and reads the datagrams of one cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Codec {
    /// The identifier of the cluster.
    pub cluster: ClusterId,
    /// The size of the cluster.
    pub group: Group,
    /// The version of the service that answers are written for. `None`: that of the service itself.
    pub(in crate::runtime) service_version: Option<u32>,
    /// The fingerprint of the sender's types. Zero: it is not known, or the sender does not use the types.
    pub(in crate::runtime) types: u32,
    /// Records that one datagram of gossip carries at most.
    pub(in crate::runtime) records_max: usize,
    /// The size of the largest value, from which the limits of requests and answers follow.
    pub(in crate::runtime) value_bytes_max: usize,
    /// The sender's data directory and process, at the end of datagrams between replicas.
    pub(in crate::runtime) mark: Mark,
}

impl Codec {
    /// Encodes a message, and cuts gossip into fragments. A result that is longer than
    /// [`DATAGRAM_BYTES_MAX`] needs a [`Transfer`].
    pub fn datagrams<S: Service>(
        &self,
        sender: Sender,
        message: &Message<S>,
    ) -> Result<Vec<Vec<u8>>, EncodeError> {
        match message {
            Message::Gossip(gossip) => self.gossip(sender, gossip, None),
            Message::QueryReply { id, ts, answer } => self.answer::<S>(sender, *id, ts, answer),
            message => Ok(vec![self.encode_long(sender, &Packet::Message(message.clone()))?]),
        }
    }

    /// One datagram.
    pub fn encode<S: Service>(
        &self,
        sender: Sender,
        packet: &Packet<S>,
    ) -> Result<Vec<u8>, EncodeError> {
        within(self.encode_long(sender, packet)?, DATAGRAM_BYTES_MAX)
    }

    /// Encodes a packet of up to [`MESSAGE_BYTES_MAX`] bytes.
    pub fn encode_long<S: Service>(
        &self,
        sender: Sender,
        packet: &Packet<S>,
    ) -> Result<Vec<u8>, EncodeError> {
        let mut out = Writer::default();
        out.with_order(|out, ordered| {
            self.header(out, sender, (payload::kind(packet), ordered), S::VERSION);
            payload::write(out, packet);
        });
        let direction = direction(payload::kind(packet));
        if direction != Some(Direction::ToClient) {
            out.raw(&self.types.to_le_bytes());
        }
        if direction == Some(Direction::BetweenReplicas) {
            out.raw(&self.mark.bytes());
        }
        within(out.finish()?, MESSAGE_BYTES_MAX)
    }

    /// Writes everything before the payload. `ordered`: timestamps have the number of ordered updates.
    fn header(
        &self,
        out: &mut Writer,
        sender: Sender,
        (kind, ordered): (u8, bool),
        service_version: u32,
    ) {
        let version = version_byte(service_version);
        out.raw(&MAGIC).raw(&[version, kind]).raw(&self.cluster.0.to_le_bytes());
        let flags = if ordered { HAS_ORDER } else { 0 };
        match sender {
            Sender::Replica(ReplicaId(id)) => out.put(&flags).put(&id),
            Sender::FrontEnd(FrontEndId(id)) => out.put(&(FROM_CLIENT | flags)).put(&id),
        };
    }

    fn answer<S: Service>(
        &self,
        sender: Sender,
        id: RequestId,
        ts: &Timestamp,
        answer: &S::Answer,
    ) -> Result<Vec<Vec<u8>>, EncodeError> {
        let version = self.written::<S>();
        let mut out = Writer::default();
        out.with_order(|out, ordered| {
            self.header(out, sender, (payload::KIND_ANSWER, ordered), version);
            out.request_id(id).timestamp(ts);
        });
        if version == S::VERSION {
            out.put(answer);
        } else {
            let written = earlier::<S>(version).and_then(|earlier| (earlier.answer)(answer));
            out.raw(&written.ok_or(EncodeError::Service)?);
        }
        let whole = out.finish()?;
        if whole.len() <= self.answer_bytes_max() {
            return Ok(vec![whole]);
        }
        let bytes = whole.len() as u64;
        Ok(vec![self.encode::<S>(sender, &Packet::AnswerTooLarge { id, bytes })?])
    }

    /// Encodes gossip. A long message omits the records in `held`, which the receiver has reported.
    pub(in crate::runtime) fn gossip<S: Service>(
        &self,
        sender: Sender,
        whole: &Gossip<S>,
        held: Option<&Timestamp>,
    ) -> Result<Vec<Vec<u8>>, EncodeError> {
        let room = DATAGRAM_BYTES_MAX.saturating_sub(self.gossip_overhead(whole.table.len()));
        let beyond = |held: Option<&Timestamp>| {
            let new =
                whole.log.iter().filter(|r| held.is_none_or(|ts| r.key().seq > ts.get(r.origin)));
            let mut log = Vec::with_capacity(whole.log.len().min(GOSSIP_RECORDS_MAX));
            log.extend(new.take(GOSSIP_RECORDS_MAX).cloned());
            Gossip { log, ts: whole.ts.clone(), table: whole.table.clone(), ..*whole }
        };
        let (gossip, longest) = (beyond(None), Cell::new(0));
        // One more than that many would be too large together.
        let least = room / self.records_max.saturating_add(1) + 1;
        let stamps =
            gossip.table.iter().chain([&gossip.ts]).chain(gossip.log.iter().map(|r| &r.ts));
        let has_order = stamps.into_iter().any(|ts| ts.ordered() > 0);
        // One that cannot be encoded has no size, and is refused when it is written.
        let size = |record: &LogRecord<S>| {
            let bytes = record_bytes(record, has_order).unwrap_or(0);
            longest.set(bytes.max(longest.get()));
            bytes.max(least)
        };
        let cut = gossip.fragments(room, size);
        if longest.get() > room {
            return Ok(vec![self.long_gossip(sender, beyond(held))?]);
        }
        // The last fragment is always sent, because it alone contains the complete timestamp and requests
        // the acknowledgement.
        let last = cut.len().saturating_sub(1);
        let kept = cut.into_iter().enumerate();
        let kept = kept.filter(|(i, _)| *i < GOSSIP_FRAGMENTS_MAX - 1 || *i == last);
        kept.map(|(_, fragment)| self.encode(sender, &Packet::Message(Message::Gossip(fragment))))
            .collect()
    }

    fn timestamp_bytes_max(&self) -> usize {
        10 * (usize::from(self.group.updatable) + 1)
    }

    /// Header, flags, lengths, timestamp and table of a gossip message at their longest.
    fn gossip_overhead(&self, rows: usize) -> usize {
        12 + 11 + 2 + 5 + 3 + TYPES_BYTES + MARK_BYTES + self.timestamp_bytes_max() * (1 + rows)
    }

    /// Reads one datagram. Never panics, and allocates in proportion to it.
    pub fn decode<S: Service>(&self, bytes: &[u8]) -> Result<(Sender, Packet<S>), DecodeError> {
        if bytes.len() > DATAGRAM_BYTES_MAX {
            return Err(DecodeError::TooLong);
        }
        self.decode_long(bytes)
    }

    /// Reads a packet of any length. Never panics, and allocates in proportion to it.
    pub fn decode_long<S: Service>(
        &self,
        bytes: &[u8],
    ) -> Result<(Sender, Packet<S>), DecodeError> {
        let mut reader = Reader::new(bytes, self.group);
        if reader.array()? != MAGIC {
            return Err(DecodeError::Magic);
        }
        let [version, kind] = reader.array()?;
        let version = service_version::<S>(version).ok_or(DecodeError::Version)?;
        if u64::from_le_bytes(reader.array()?) != self.cluster.0 {
            return Err(DecodeError::Cluster);
        }
        let sender = self.sender(&mut reader)?;
        let direction = direction(kind);
        if direction == Some(Direction::BetweenReplicas) {
            let _: [u8; MARK_BYTES] = reader.last()?;
        }
        let fingerprint = match direction {
            Some(Direction::BetweenReplicas | Direction::ToReplica) => {
                u32::from_le_bytes(reader.last::<TYPES_BYTES>()?)
            }
            Some(Direction::ToClient) | None => 0,
        };
        let (theirs, ours) = (
            ServiceTypes { version, fingerprint },
            ServiceTypes { version: S::VERSION, fingerprint: self.types },
        );
        let is_changed = version == S::VERSION && !theirs.fits(ours);
        if is_changed && matches!(sender, Sender::Replica(_)) {
            return Err(DecodeError::Types { theirs, ours });
        }
        reader.of_types(theirs, is_changed);
        if direction == Some(Direction::ToReplica) {
            reader.limit_nesting();
        }
        let packet = payload::read(self, &mut reader, sender, kind)?;
        reader.end()?;
        Ok((sender, packet))
    }

    fn sender(&self, reader: &mut Reader<'_>) -> Result<Sender, DecodeError> {
        let flags: u8 = reader.take()?;
        reader.with_order(flags & HAS_ORDER != 0);
        match flags & !HAS_ORDER {
            0 => {
                let id: u16 = reader.take()?;
                let known = id < self.group.replicas;
                known.then_some(Sender::Replica(ReplicaId(id))).ok_or(DecodeError::Sender)
            }
            FROM_CLIENT => Ok(Sender::FrontEnd(FrontEndId(reader.take()?))),
            _ => Err(DecodeError::Sender),
        }
    }

    /// Reads only the sender of an encoded packet.
    pub(in crate::runtime) fn sender_of(&self, bytes: &[u8]) -> Result<Sender, DecodeError> {
        self.sender(&mut Reader::new(bytes.get(HEADER_BYTES..).unwrap_or_default(), self.group))
    }
}

fn within(bytes: Vec<u8>, limit: usize) -> Result<Vec<u8>, EncodeError> {
    check_length(bytes.len(), limit).map(|()| bytes)
}
