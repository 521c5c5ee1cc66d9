//! Encoding of datagrams. [`Codec::decode`] accepts only content that the protocol code can rely on.
//!
//! `"CW" | version u8 | kind u8 | cluster u64 little-endian | sender | evidence | payload`.
//! `evidence.rs` has the optional fields before the payload. Each piece of the payload
//! is `postcard`; see `fields.rs`. Kinds are never renumbered. `codec.rs` explains the version. On the
//! network, datagrams are encrypted; see `net/seal/`. Datagrams to replicas end with the fingerprint of the
//! sender's types, and those between replicas also with a [`InstanceId`](crate::wire::InstanceId).

use crate::{
    encoding::{DataError, erased::Earlier},
    protocol::{
        ClientId, Gossip, LogRecord, Message, Refusal, ReplicaId, RequestId, Sender, Service,
        ServicePanic, ServiceTypes, Timestamp, reason_to_decline,
    },
    wire::{
        Codec, DATAGRAM_BYTES_MAX, DecodeError, Direction, EncodeError, Evidence,
        GOSSIP_FRAGMENTS_MAX, GOSSIP_RECORDS_MAX, HEADER_BYTES, INSTANCE_ID_BYTES, MAGIC,
        MESSAGE_BYTES_MAX, Packet, Reader, Writer,
        codec::{service_version, version_byte},
        fields::record_bytes,
        long::check_length,
        payload::{self, direction},
    },
};
use std::cell::Cell;

/// Flags before the sender: it is a client, and each timestamp has the number of ordered updates.
const FROM_CLIENT: u8 = 1;

const HAS_ORDER: u8 = 2;

/// Bytes of the fingerprint of the sender's types.
const TYPES_BYTES: usize = 4;

/// A packet whose operation, query or answer does not fit the types of this program.
pub(crate) struct Unreadable {
    pub sender: Sender,
    /// `None` for a packet between replicas.
    pub request: Option<RequestId>,
    pub problem: DataError,
}

impl Codec {
    /// Encodes a message, and cuts gossip into fragments. A result that is longer than
    /// [`DATAGRAM_BYTES_MAX`] needs a [`Transfer`](super::Transfer).
    pub fn datagrams<S: Service>(
        &self,
        sender: Sender,
        message: &Message<S>,
    ) -> Result<Vec<Vec<u8>>, EncodeError> {
        match message {
            Message::Gossip(gossip) => self.gossip(sender, gossip, None, |_| Vec::new()),
            Message::QueryReply { id, ts, answer } => {
                // The service may shorten or migrate the answer.
                let encode = || self.answer::<S>(sender, *id, ts, answer);
                let reason = match ServicePanic::catch("shortened", id, encode) {
                    Ok(Ok(datagrams)) => return Ok(datagrams),
                    Ok(Err(_)) => Refusal::Encoding,
                    Err(_) => Refusal::ServiceFailed,
                };
                self.datagrams(sender, &Message::<S>::Refused { id: *id, reason })
            }
            Message::UpdateReply { id, ts, decided: Some(op) }
                if self.written::<S>() != S::version() =>
            {
                let id = *id;
                let ts = ts.clone();
                let packet = match reason_to_decline::<S>(op) {
                    Some(reason) => Packet::<S>::Declined { id, ts, reason },
                    None => Packet::Message(Message::UpdateReply { id, ts, decided: None }),
                };
                Ok(vec![self.encode_long(sender, &packet)?])
            }
            message => Ok(vec![self.encode_long(sender, &Packet::Message(message.clone()))?]),
        }
    }

    /// Encodes a packet as one datagram.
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
        self.encode_with(sender, packet, &self.evidence(payload::kind(packet)))
    }

    fn evidence(&self, kind: u8) -> Evidence {
        let secret = self.secret.filter(|_| payload::has_secret(kind));
        let timeline = secret.map_or(0, |_| self.timeline);
        Evidence { identity: self.identity, secret, timeline, digests: Vec::new() }
    }

    fn encode_with<S: Service>(
        &self,
        sender: Sender,
        packet: &Packet<S>,
        evidence: &Evidence,
    ) -> Result<Vec<u8>, EncodeError> {
        let mut out = Writer::default();
        out.with_order(|out, ordered| {
            self.header(out, sender, (payload::kind(packet), ordered), S::version(), evidence);
            payload::write(out, packet);
        });
        let direction = direction(payload::kind(packet));
        if direction != Some(Direction::ToClient) {
            out.raw(&self.types.to_le_bytes());
        }
        if direction == Some(Direction::BetweenReplicas) {
            out.raw(&self.instance.bytes());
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
        evidence: &Evidence,
    ) {
        let version = version_byte(service_version);
        out.raw(&MAGIC).raw(&[version, kind]).raw(&self.cluster.0.to_le_bytes());
        let flags = evidence.flags() | if ordered { HAS_ORDER } else { 0 };
        match sender {
            Sender::Replica(ReplicaId(id)) => out.put(&flags).put(&id),
            Sender::FrontEnd(ClientId(id)) => out.put(&(FROM_CLIENT | flags)).put(&id),
        };
        evidence.write(out);
    }

    fn answer<S: Service>(
        &self,
        sender: Sender,
        id: RequestId,
        ts: &Timestamp,
        answer: &S::Answer,
    ) -> Result<Vec<Vec<u8>>, EncodeError> {
        let mut whole = self.encode_answer::<S>(sender, id, ts, answer)?;
        if whole.len() > self.answer_bytes_max()
            && let Some(short) = S::shortened(answer)
        {
            whole = self.encode_answer::<S>(sender, id, ts, &short)?;
        }
        if whole.len() <= self.answer_bytes_max() {
            return Ok(vec![whole]);
        }
        let bytes = whole.len() as u64;
        Ok(vec![self.encode::<S>(sender, &Packet::AnswerTooLarge { id, bytes })?])
    }

    fn encode_answer<S: Service>(
        &self,
        sender: Sender,
        id: RequestId,
        ts: &Timestamp,
        answer: &S::Answer,
    ) -> Result<Vec<u8>, EncodeError> {
        let version = self.written::<S>();
        let mut out = Writer::default();
        out.with_order(|out, ordered| {
            let kind = payload::KIND_ANSWER;
            self.header(out, sender, (kind, ordered), version, &self.evidence(kind));
            out.request_id(id).timestamp(ts);
        });
        if version == S::version() {
            out.data::<S>(answer);
        } else {
            let written =
                Earlier::find::<S>(version).and_then(|earlier| earlier.encode_answer::<S>(answer));
            let missing = || EncodeError::Service(DataError::new("the answer has no migration"));
            out.raw(&written.ok_or_else(missing)?);
        }
        out.finish()
    }

    /// Encodes gossip. A long message omits the records in `held`, which the receiver has reported.
    /// `digests` returns the digests that accompany a fragment.
    pub(crate) fn gossip<S: Service>(
        &self,
        sender: Sender,
        whole: &Gossip<S>,
        held: Option<&Timestamp>,
        digests: impl Fn(&Gossip<S>) -> Vec<u64>,
    ) -> Result<Vec<Vec<u8>>, EncodeError> {
        let room = DATAGRAM_BYTES_MAX.saturating_sub(self.gossip_overhead(whole.table.len()));
        let beyond = |held: Option<&Timestamp>| {
            let new =
                whole.log.iter().filter(|r| held.is_none_or(|ts| r.key().seq > ts.get(r.origin)));
            let mut log = Vec::with_capacity(whole.log.len().min(GOSSIP_RECORDS_MAX));
            log.extend(new.take(GOSSIP_RECORDS_MAX).cloned());
            Gossip { log, ts: whole.ts.clone(), table: whole.table.clone(), ..*whole }
        };
        let gossip = beyond(None);
        let longest = Cell::new(0);
        // Each record counts with at least this size, so that at most `records_max` fit into a fragment.
        let least = room / self.records_max.saturating_add(1) + 1;
        let stamps =
            gossip.table.iter().chain([&gossip.ts]).chain(gossip.log.iter().map(|r| &r.ts));
        let has_order = stamps.into_iter().any(|ts| ts.ordered() > 0);
        // A record that cannot be encoded has no size, and is refused when it is written.
        let size = |record: &LogRecord<S>| {
            let bytes = record_bytes(record, has_order).unwrap_or(0);
            longest.set(bytes.max(longest.get()));
            bytes.max(least)
        };
        let encode = |gossip| {
            let evidence = Evidence { digests: digests(&gossip), ..Evidence::default() };
            self.encode_with(sender, &Packet::Message(Message::Gossip(gossip)), &evidence)
        };
        let cut = gossip.fragments(room, size);
        if longest.get() > room {
            return Ok(vec![encode(Self::long_gossip(beyond(held)))?]);
        }
        // The last fragment is always sent, because it alone contains the complete timestamp and requests
        // the acknowledgement.
        let last = cut.len().saturating_sub(1);
        let kept = cut.into_iter().enumerate();
        let kept = kept.filter(|(i, _)| *i < GOSSIP_FRAGMENTS_MAX - 1 || *i == last);
        kept.map(|(_, fragment)| within(encode(fragment)?, DATAGRAM_BYTES_MAX)).collect()
    }

    fn timestamp_bytes_max(&self) -> usize {
        10 * (usize::from(self.membership.writable) + 1)
    }

    /// Header, flags, digests, lengths, timestamp and table of a gossip message at their longest.
    fn gossip_overhead(&self, rows: usize) -> usize {
        let header = 12 + 11 + Evidence::digest_bytes_max(self.membership.writable);
        header
            + 2
            + 5
            + 3
            + TYPES_BYTES
            + INSTANCE_ID_BYTES
            + self.timestamp_bytes_max() * (1 + rows)
    }

    /// Reads one datagram. Never panics, and allocates in proportion to the length of the input.
    pub fn decode<S: Service>(&self, bytes: &[u8]) -> Result<(Sender, Packet<S>), DecodeError> {
        if bytes.len() > DATAGRAM_BYTES_MAX {
            return Err(DecodeError::TooLong);
        }
        self.decode_long(bytes)
    }

    /// Reads a packet of any length. Never panics, and allocates in proportion to the length of the input.
    pub fn decode_long<S: Service>(
        &self,
        bytes: &[u8],
    ) -> Result<(Sender, Packet<S>), DecodeError> {
        let (sender, kind, mut reader) = self.read_header::<S>(bytes)?;
        let packet = payload::read(self, &mut reader, sender, kind)?;
        reader.end()?;
        Ok((sender, packet))
    }

    /// Returns the details of a packet that fails with [`DecodeError::Data`].
    pub(crate) fn unreadable<S: Service>(&self, bytes: &[u8]) -> Option<Unreadable> {
        let (sender, kind, mut reader) = self.read_header::<S>(bytes).ok()?;
        let request = payload::request_of(&mut reader.clone(), sender, kind);
        payload::read::<S>(self, &mut reader, sender, kind).err()?;
        Some(Unreadable { sender, request, problem: reader.into_problem()? })
    }

    /// Returns the sender and the kind of a packet, and a reader for its payload.
    fn read_header<'a, S: Service>(
        &self,
        bytes: &'a [u8],
    ) -> Result<(Sender, u8, Reader<'a>), DecodeError> {
        let mut reader = Reader::new(bytes, self.membership);
        if reader.array()? != MAGIC {
            return Err(DecodeError::Magic);
        }
        let [version, kind] = reader.array()?;
        let version = service_version::<S>(version).ok_or(DecodeError::Version)?;
        if u64::from_le_bytes(reader.array()?) != self.cluster.0 {
            return Err(DecodeError::Cluster);
        }
        let (sender, _) = self.sender(&mut reader)?;
        let direction = direction(kind);
        if direction == Some(Direction::BetweenReplicas) {
            let _: [u8; INSTANCE_ID_BYTES] = reader.last()?;
        }
        let fingerprint = match direction {
            Some(Direction::BetweenReplicas | Direction::ToReplica) => {
                u32::from_le_bytes(reader.last::<TYPES_BYTES>()?)
            }
            Some(Direction::ToClient) | None => 0,
        };
        let theirs = ServiceTypes { version, fingerprint };
        let ours = ServiceTypes { version: S::version(), fingerprint: self.types };
        let is_changed = version == S::version() && !theirs.fits(ours);
        if is_changed && matches!(sender, Sender::Replica(_)) {
            return Err(DecodeError::Types { theirs, ours });
        }
        reader.of_types(theirs, is_changed);
        if direction == Some(Direction::ToReplica) {
            reader.limit_nesting();
        }
        Ok((sender, kind, reader))
    }

    fn sender(&self, reader: &mut Reader<'_>) -> Result<(Sender, Evidence), DecodeError> {
        let flags: u8 = reader.take()?;
        reader.with_order(flags & HAS_ORDER != 0);
        let sender = match flags & !(HAS_ORDER | Evidence::FLAGS) {
            0 => {
                let id: u16 = reader.take()?;
                let known = id < self.membership.replicas;
                known.then_some(Sender::Replica(ReplicaId(id))).ok_or(DecodeError::Sender)
            }
            FROM_CLIENT => Ok(Sender::FrontEnd(ClientId(reader.take()?))),
            _ => Err(DecodeError::Sender),
        };
        Ok((sender?, Evidence::read(reader, flags)?))
    }

    /// Reads only the sender of an encoded packet.
    pub(crate) fn sender_of(&self, bytes: &[u8]) -> Result<Sender, DecodeError> {
        self.head(bytes).map(|(sender, _)| sender)
    }

    /// Reads only the evidence of an encoded packet. A malformed packet has none.
    pub(crate) fn evidence_in(&self, bytes: &[u8]) -> Evidence {
        self.head(bytes).map(|(_, evidence)| evidence).unwrap_or_default()
    }

    /// Returns whether a request names the random identity of a cluster whose secret this codec does not
    /// have.
    pub(crate) fn names_other_cluster(&self, request: &[u8]) -> bool {
        let is_other = |identity| self.secret.is_none_or(|own| own.identity != identity);
        self.evidence_in(request).identity.is_some_and(is_other)
    }

    fn head(&self, bytes: &[u8]) -> Result<(Sender, Evidence), DecodeError> {
        self.sender(&mut Reader::new(
            bytes.get(HEADER_BYTES..).unwrap_or_default(),
            self.membership,
        ))
    }
}

fn within(bytes: Vec<u8>, limit: usize) -> Result<Vec<u8>, EncodeError> {
    check_length(bytes.len(), limit).map(|()| bytes)
}
