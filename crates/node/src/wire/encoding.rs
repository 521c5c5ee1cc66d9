//! Encoding of messages. [`Codec::decode`] accepts only content that the protocol code can rely on.
//!
//! `"CW" | version u8 | kind u8 | cluster u64 little-endian | sender | extensions | payload`.
//! `extensions.rs` has the optional fields before the payload, `payload.rs` the kinds, `outline.rs` the
//! payload, and `codec.rs` explains the version. Kinds are never renumbered. Messages to replicas end with
//! the fingerprint of the sender's types, and those between replicas also with an
//! [`InstanceId`](crate::wire::InstanceId).

use crate::{
    protocol::{
        ErasedAnswer, ErasedService, Gossip, LogRecord, Message, Replica, reason_to_decline,
    },
    wire::{
        Codec, DecodeError, Direction, EncodeError, Flow, HEADER_BYTES, HeaderExtensions,
        INSTANCE_ID_BYTES, KIND_AT, MAGIC, MESSAGE_BYTES_MAX, Packet, Reader, Writer,
        codec::{service_version, version_byte},
        fields::record_bytes,
        limits::check_length,
        outline::{self, Outline},
        payload::{self, direction},
        validate::ensure,
    },
};
use chinwag_proto::{
    ClientId, MEMBERS_MAX, MemberEpoch, Refusal, ReplicaId, RequestId, Sender, Service,
    ServicePanic, ServiceTypes, Timeline, Timestamp, encoding::DataError,
};
use chinwag_reflect::erased::Earlier;

/// The size of the records in one fragment of gossip at most, in bytes, unless a single record is longer. The
/// receiver applies a backlog in such steps.
const FRAGMENT_BYTES_MAX: usize = 64 << 10;

/// Flags before the sender: it is a client, and each compact timestamp has the number of ordered updates.
pub(super) const FROM_CLIENT: u8 = 1;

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
    /// Encodes a message of the protocol. A reply takes the form that its client can read.
    pub fn encode_message(
        &self,
        sender: Sender,
        message: &Message,
    ) -> Result<Vec<u8>, EncodeError> {
        match message {
            Message::QueryReply { id, ts, answer } => {
                // The service may shorten or migrate the answer.
                let encode = || self.answer(sender, *id, ts, answer);
                let reason = match ServicePanic::catch("shortened", id, encode) {
                    Ok(Ok(bytes)) => return Ok(bytes),
                    Ok(Err(_)) => Refusal::Encoding,
                    Err(_) => Refusal::ServiceFailed,
                };
                self.encode_message(sender, &Message::Refused { id: *id, reason })
            }
            Message::UpdateReply { id, ts, decided: Some(op) }
                if self.written() != self.service.version =>
            {
                let id = *id;
                let ts = ts.clone();
                let packet = match reason_to_decline(op) {
                    Some(reason) => Packet::Declined { id, ts, reason },
                    None => Packet::Message(Message::UpdateReply { id, ts, decided: None }),
                };
                self.encode(sender, &packet)
            }
            message => self.encode(sender, &Packet::Message(message.clone())),
        }
    }

    /// Encodes a packet of up to [`MESSAGE_BYTES_MAX`] bytes.
    pub fn encode(&self, sender: Sender, packet: &Packet) -> Result<Vec<u8>, EncodeError> {
        self.encode_with(sender, packet, &self.extensions(payload::kind(packet)))
    }

    /// Encodes a packet for a peer, with the state of the flow if its kind has one, and with the digests that
    /// accompany gossip.
    pub fn encode_for_peer(
        &self,
        sender: ReplicaId,
        receiver: ReplicaId,
        packet: &Packet,
        flow: impl FnOnce() -> Flow,
        digests: Vec<u64>,
    ) -> Result<Vec<u8>, EncodeError> {
        let flow = payload::has_flow(payload::kind(packet)).then(flow);
        let extensions = HeaderExtensions {
            receiver: Some(receiver),
            flow,
            digests,
            ..self.extensions(payload::kind(packet))
        };
        self.encode_with(Sender::Replica(sender), packet, &extensions)
    }

    fn extensions(&self, kind: u8) -> HeaderExtensions {
        let secret = if payload::has_secret(kind) { self.secret } else { None };
        // A peer must see that both have the same history.
        let is_for_peer = direction(kind) == Some(Direction::BetweenReplicas);
        let own = if is_for_peer { self.secret.map(|secret| secret.identity) } else { None };
        let timeline = if secret.is_some() || is_for_peer || self.identity.is_some() {
            self.timeline
        } else {
            Timeline::FIRST
        };
        // A client would ask for the group, although its configuration has all members.
        let is_hidden = self.is_group_unchanged && direction(kind) == Some(Direction::ToClient);
        let member_epoch = if is_hidden { MemberEpoch::default() } else { self.member_epoch };
        HeaderExtensions {
            identity: own.or(self.identity),
            secret,
            timeline,
            member_epoch,
            period: self.period,
            ..HeaderExtensions::default()
        }
    }

    fn encode_with(
        &self,
        sender: Sender,
        packet: &Packet,
        extensions: &HeaderExtensions,
    ) -> Result<Vec<u8>, EncodeError> {
        let kind = payload::kind(packet);
        let mut out = Writer::default();
        out.with_order(|out, _| {
            self.header(out, sender, kind, self.service.version, extensions);
            outline::write(out, packet);
        });
        let direction = direction(kind);
        if direction != Some(Direction::ToClient) {
            out.raw(&self.types.to_le_bytes());
        }
        if direction == Some(Direction::BetweenReplicas) {
            out.raw(&self.instance.bytes());
        }
        let bytes = out.finish()?;
        check_length(bytes.len(), MESSAGE_BYTES_MAX).map(|()| bytes)
    }

    /// Writes everything before the payload.
    fn header(
        &self,
        out: &mut Writer,
        sender: Sender,
        kind: u8,
        service_version: u32,
        extensions: &HeaderExtensions,
    ) {
        let version = version_byte(service_version);
        out.raw(&MAGIC).raw(&[version, kind]).raw(&self.cluster.0.to_le_bytes());
        let flags = extensions.flags() | if out.has_order() { HAS_ORDER } else { 0 };
        match sender {
            Sender::Replica(ReplicaId(id)) => out.put(&flags).put(&id),
            Sender::FrontEnd(ClientId(id)) => out.put(&(FROM_CLIENT | flags)).put(&id),
        };
        extensions.write(out, sender);
    }

    fn answer(
        &self,
        sender: Sender,
        id: RequestId,
        ts: &Timestamp,
        answer: &ErasedAnswer,
    ) -> Result<Vec<u8>, EncodeError> {
        let mut whole = self.encode_answer(sender, id, ts, answer)?;
        if whole.len() > self.answer_bytes_max()
            && let Some(short) = ErasedService::shortened(answer)
        {
            whole = self.encode_answer(sender, id, ts, &short)?;
        }
        if whole.len() <= self.answer_bytes_max() {
            return Ok(whole);
        }
        let bytes = whole.len() as u64;
        self.encode(sender, &Packet::AnswerTooLarge { id, bytes })
    }

    fn encode_answer(
        &self,
        sender: Sender,
        id: RequestId,
        ts: &Timestamp,
        answer: &ErasedAnswer,
    ) -> Result<Vec<u8>, EncodeError> {
        let earlier = Earlier::find(self.service, self.written());
        // The client must know if the answer has a compatible version, because it then skips new fields.
        let version = earlier.as_ref().map_or(self.written(), |earlier| earlier.table().version);
        let mut out = Writer::default();
        let kind = payload::TO_CLIENT;
        self.header(&mut out, sender, kind, version, &self.extensions(kind));
        let reply = chinwag_proto::Message::QueryReply { id, ts: ts.clone(), answer: () };
        out.put(&Outline::Message(reply));
        if version == self.service.version {
            out.data(answer);
        } else {
            let written = earlier.and_then(|earlier| earlier.encode_answer(answer));
            let missing = || EncodeError::Service(DataError::new("the answer has no migration"));
            out.raw(&written.ok_or_else(missing)?);
        }
        out.finish()
    }

    /// Cuts gossip into fragments, each of which is a message of its own.
    pub(crate) fn fragments(&self, gossip: Gossip) -> Vec<Gossip> {
        // Each record counts with at least this size, so that at most `records_max` fit into a fragment.
        let least = FRAGMENT_BYTES_MAX / self.records_max.saturating_add(1) + 1;
        // A record that cannot be encoded has no size, and is refused when it is written.
        let size = |record: &LogRecord| record_bytes(record, true).unwrap_or(0).max(least);
        gossip.fragments(FRAGMENT_BYTES_MAX, size)
    }

    /// Reads one packet. Never panics, and allocates in proportion to the length of the input.
    pub fn decode(&self, bytes: &[u8]) -> Result<(Sender, Packet), DecodeError> {
        let is_request =
            bytes.get(KIND_AT).copied().and_then(direction) == Some(Direction::ToReplica);
        if bytes.len() > if is_request { self.request_bytes_max() } else { MESSAGE_BYTES_MAX } {
            return Err(DecodeError::TooLong);
        }
        let (sender, kind, mut reader) = self.read_header(bytes)?;
        let packet = payload::read(self, &mut reader, sender, kind)?;
        reader.end()?;
        Ok((sender, packet))
    }

    /// Returns the details of a packet that fails with [`DecodeError::Data`].
    pub(crate) fn unreadable(&self, bytes: &[u8]) -> Option<Unreadable> {
        let (sender, kind, mut reader) = self.read_header(bytes).ok()?;
        let outline = payload::read_outline(&mut reader, sender, kind).ok()?;
        let request = outline.request();
        outline.attach(&mut reader).err()?;
        Some(Unreadable { sender, request, problem: reader.into_problem()? })
    }

    /// Returns the sender and the kind of a packet, and a reader for its payload.
    fn read_header<'a>(&self, bytes: &'a [u8]) -> Result<(Sender, u8, Reader<'a>), DecodeError> {
        let mut reader = Reader::new(bytes, self.membership, self.service);
        if reader.array()? != MAGIC {
            return Err(DecodeError::Magic);
        }
        let [version, kind] = reader.array()?;
        let version = service_version(version, self.service.version).ok_or(DecodeError::Version)?;
        let cluster = u64::from_le_bytes(reader.array()?);
        ensure(cluster == self.cluster.0, DecodeError::Cluster)?;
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
        let ours = ServiceTypes { version: self.service.version, fingerprint: self.types };
        let is_changed = version == self.service.version && !theirs.fits(ours);
        if is_changed && matches!(sender, Sender::Replica(_)) {
            return Err(DecodeError::Types { theirs, ours });
        }
        reader.of_types(theirs, is_changed);
        if direction == Some(Direction::ToReplica) {
            reader.limit_nesting();
        }
        Ok((sender, kind, reader))
    }

    fn sender(&self, reader: &mut Reader<'_>) -> Result<(Sender, HeaderExtensions), DecodeError> {
        let flags: u8 = reader.take()?;
        reader.with_order(flags & HAS_ORDER != 0);
        let sender = match flags & !(HAS_ORDER | HeaderExtensions::FLAGS) {
            0 => {
                let id: u16 = reader.take()?;
                let is_member = id < self.membership.replicas.max(MEMBERS_MAX);
                ensure(is_member || id == ReplicaId::READER.0, DecodeError::Sender)?;
                Sender::Replica(ReplicaId(id))
            }
            FROM_CLIENT => Sender::FrontEnd(reader.take()?),
            _ => return Err(DecodeError::Sender),
        };
        Ok((sender, HeaderExtensions::read(reader, flags, sender)?))
    }

    /// Reads only the extensions of an encoded packet. A malformed packet has none.
    pub(crate) fn extensions_in(&self, bytes: &[u8]) -> HeaderExtensions {
        let mut reader = Reader::new(
            bytes.get(HEADER_BYTES..).unwrap_or_default(),
            self.membership,
            self.service,
        );
        self.sender(&mut reader).map(|(_, extensions)| extensions).unwrap_or_default()
    }

    /// Reads only the state of the flow in an encoded packet.
    pub fn flow_in(&self, bytes: &[u8]) -> Option<Flow> {
        self.extensions_in(bytes).flow
    }

    /// Returns whether a request names the random identity of a cluster whose secret this codec does not
    /// have.
    pub(crate) fn names_other_cluster(&self, request: &[u8]) -> bool {
        let is_other = |identity| self.secret.is_none_or(|own| own.identity != identity);
        self.extensions_in(request).identity.is_some_and(is_other)
    }

    /// Returns whether the dependencies `prev` of an encoded request are lost at this replica. A request that
    /// names no cluster names no timeline either.
    pub(crate) fn depends_on_lost(
        &self,
        request: &[u8],
        prev: &Timestamp,
        replica: &Replica,
    ) -> bool {
        let HeaderExtensions { identity, timeline, .. } = self.extensions_in(request);
        replica.has_lost(prev) || identity.is_some() && !replica.keeps(timeline, prev)
    }

    /// Returns whether a replica with a group record has sent this message in the cluster and the timeline of
    /// this codec. A new data directory has no history yet, and believes any cluster.
    pub(crate) fn is_of_same_history(&self, message: &[u8]) -> bool {
        let HeaderExtensions { identity, timeline, .. } = self.extensions_in(message);
        timeline == self.timeline && self.secret.is_none_or(|own| Some(own.identity) == identity)
    }
}
