//! Encodes and decodes whole messages. [`Codec::decode`] also validates them, so that the protocol can rely
//! on their content.
//!
//! A message is a [`Header`] encoded with `postcard`, followed by a payload. `header.rs` explains the terms
//! in the header, and `outline.rs` describes the payload.

use crate::{
    protocol::{
        DurableState, ErasedAnswer, ErasedService, Gossip, LogRecord, Message, reason_to_decline,
    },
    wire::{
        Codec, DecodeError, Direction, EncodeError, Flow, Header, InstanceId, MESSAGE_BYTES_MAX,
        Origins, Packet, ReadReplicaAnswer, Reader, Writer,
        fields::record_bytes,
        limits::check_length,
        outline::{self, Outline},
        payload::{self, Kind},
        validate::{self, ensure},
    },
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ReplicaId, RequestId, Timestamp},
    membership::MemberEpoch,
    service::{Encoding, Service, ServicePanic, ServiceTypes},
    storage::encoding::DataError,
};
use chinwag_service::dynamic::erased::EarlierVersion;

/// Maximum size of the records in one fragment of gossip, in bytes, unless a single record is larger. The
/// receiver applies a backlog one fragment at a time.
const FRAGMENT_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a header, in bytes. The longest one has digests and a timestamp for all entries.
const HEADER_BYTES_MAX: usize = 2 << 10;

/// A packet whose operation, query or answer does not fit the types of this program.
pub(crate) struct Unreadable {
    pub header: Header,
    /// `None` for a packet between replicas.
    pub request: Option<RequestId>,
    pub problem: DataError,
}

impl Codec {
    /// Encodes a protocol message. A reply is converted to the service version of its client. An answer that
    /// cannot be encoded is replaced by a refusal.
    pub fn encode_message(
        &self,
        sender: Sender,
        message: &Message,
    ) -> Result<Vec<u8>, EncodeError> {
        match message {
            Message::QueryReply { id, ts, answer } => {
                // The service may shorten or migrate the answer.
                let encode = || self.encode_query_reply(sender, *id, ts, answer);
                let reason = match ServicePanic::catch("shortened", id, encode) {
                    Ok(Ok(bytes)) => return Ok(bytes),
                    Ok(Err(_)) => Refusal::Encoding,
                    Err(_) => Refusal::ServiceFailed,
                };
                self.encode_message(sender, &Message::Refused { id: *id, reason })
            }
            Message::UpdateReply { id, ts, decided: Some(op) }
                if self.receiver_version() != self.service.version =>
            {
                // A client that cannot read the reply would not learn that its update has succeeded. Only
                // in the compact encoding do we know that the operations of its version have no new fields.
                let is_readable =
                    self.extends_receiver() && self.service.encoding == Encoding::Compact;
                let decided = is_readable.then(|| op.clone());

                let id = *id;
                let ts = ts.clone();
                let packet = match reason_to_decline(op) {
                    Some(reason) => Packet::Declined { id, ts, reason },
                    None => Packet::Message(Message::UpdateReply { id, ts, decided }),
                };
                self.encode(sender, &packet)
            }
            message => self.encode(sender, &Packet::Message(message.clone())),
        }
    }

    /// Encodes a packet of up to [`MESSAGE_BYTES_MAX`] bytes.
    pub fn encode(&self, sender: Sender, packet: &Packet) -> Result<Vec<u8>, EncodeError> {
        encode_with(&self.header(sender, payload::kind(packet)), packet)
    }

    /// Encodes a reply that carries no operation or answer, together with the value timestamp of its replica.
    pub(crate) fn encode_with_value_ts(
        &self,
        sender: Sender,
        reply: &Message,
        value_ts: &Timestamp,
    ) -> Result<Vec<u8>, EncodeError> {
        let header =
            Header { value_ts: Some(value_ts.clone()), ..self.header(sender, Kind::ToClient) };
        encode_with(&header, &Packet::Message(reply.clone()))
    }

    /// Encodes the answer of a member to a read replica. See [`Header::is_from_isolated_member`].
    pub(crate) fn encode_for_read_replica(
        &self,
        sender: ReplicaId,
        answer: ReadReplicaAnswer,
        is_isolated: bool,
    ) -> Result<Vec<u8>, EncodeError> {
        let flow = is_isolated.then(|| Flow {
            number: 0,
            seen: 0,
            replica_ts: answer.member.replica_ts.clone(),
            wanted: Origins::default(),
            sync_ms: 0,
        });

        let packet = Packet::ReadReplicaAnswer(answer.into());
        let header = self.header(Sender::Replica(sender), payload::kind(&packet));
        encode_with(&Header { flow, ..header }, &packet)
    }

    /// Encodes a packet for a peer. `flow` is called only if this kind of packet carries flow control fields.
    /// `digests` are the record digests that accompany gossip.
    pub fn encode_for_peer(
        &self,
        sender: ReplicaId,
        receiver: ReplicaId,
        packet: &Packet,
        flow: impl FnOnce() -> Flow,
        digests: Vec<u64>,
    ) -> Result<Vec<u8>, EncodeError> {
        let mut header = self.header(Sender::Replica(sender), payload::kind(packet));
        header.digests = digests;

        if header.identity.is_some() {
            header.receiver = Some(receiver);
        }
        if matches!(header.kind, Kind::Gossip | Kind::ToPeerWithFlow) {
            header.flow = Some(flow());
        }

        encode_with(&header, packet)
    }

    pub(crate) fn header(&self, sender: Sender, kind: Kind) -> Header {
        let is_for_peer = kind.direction() == Direction::BetweenReplicas;
        let is_for_client = kind.direction() == Direction::ToClient;

        // Peers get the cluster's random identity, so that they can detect another cluster with the same
        // name.
        let own = if is_for_peer { self.secret.map(|secret| secret.identity) } else { None };
        // Hide the epoch from clients while the members are unchanged. A new epoch would make them fetch the
        // configuration, although their config file already lists all members.
        let hides_epoch = self.has_original_members && is_for_client;
        let member = if hides_epoch { MemberEpoch::default() } else { self.member_epoch };
        let mut types = self.named_types();
        if is_for_client {
            types.fingerprint = 0;
        }

        Header {
            kind,
            is_checked: false,
            cluster: self.cluster,
            sender,
            types,
            instance: if is_for_peer { self.instance } else { InstanceId::default() },
            identity: own.or(self.identity),
            receiver: None,
            secret: if kind == Kind::ToClient { self.secret } else { None },
            timeline: self.timeline,
            epoch: member.epoch,
            generation: member.generation,
            period: self.period,
            digests: Vec::new(),
            flow: None,
            value_ts: None,
        }
    }

    /// Encodes the reply to a query. An answer that is too large is shortened if the service can do so, and
    /// is otherwise replaced by [`Packet::AnswerTooLarge`].
    fn encode_query_reply(
        &self,
        sender: Sender,
        id: RequestId,
        ts: &Timestamp,
        answer: &ErasedAnswer,
    ) -> Result<Vec<u8>, EncodeError> {
        let mut encoded = self.encode_answer(sender, id, ts, answer)?;
        if encoded.len() > self.answer_bytes_max()
            && let Some(short) = (ErasedService::STORE_HOOKS.shortened)(answer)
        {
            encoded = self.encode_answer(sender, id, ts, &short)?;
        }

        if encoded.len() <= self.answer_bytes_max() {
            return Ok(encoded);
        }
        let bytes = encoded.len() as u64;
        self.encode(sender, &Packet::AnswerTooLarge { id, bytes })
    }

    fn encode_answer(
        &self,
        sender: Sender,
        id: RequestId,
        ts: &Timestamp,
        answer: &ErasedAnswer,
    ) -> Result<Vec<u8>, EncodeError> {
        let earlier = EarlierVersion::find(self.service, self.receiver_version());
        // The header names the version that is actually written. If that is a later, compatible one, the
        // client knows that it must skip new fields.
        let version =
            earlier.as_ref().map_or(self.receiver_version(), |earlier| earlier.vtable().version);
        let mut header = self.header(sender, Kind::ToClient);
        header.types.version = version;

        let mut out = Writer::ordered();
        let reply = chinwag_proto::Message::QueryReply { id, ts: ts.clone(), answer: () };
        out.put(&header).put(&Outline::Message(reply));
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
        let record_bytes_min = FRAGMENT_BYTES_MAX / self.records_max.saturating_add(1) + 1;
        // A record that cannot be encoded has no size, and is refused when it is written.
        let size = |record: &LogRecord| record_bytes(record).unwrap_or(0).max(record_bytes_min);
        gossip.fragments(FRAGMENT_BYTES_MAX, size)
    }

    /// Reads one packet. Never panics, and allocates in proportion to the length of the input.
    ///
    /// The nesting of a message between replicas has no limit in the compact encoding. Unless such a message
    /// comes from a member, use [`Codec::decode_untrusted`].
    pub fn decode(&self, bytes: &[u8]) -> Result<(Sender, Packet), DecodeError> {
        self.decode_with_header(bytes).map(|(header, packet)| (header.sender, packet))
    }

    /// Reads one packet as [`Codec::decode`] does, and returns it with its whole header.
    pub fn decode_with_header(&self, bytes: &[u8]) -> Result<(Header, Packet), DecodeError> {
        let (header, reader) = self.read_header(bytes)?;
        self.read_payload(header, reader)
    }

    /// Reads one packet as [`Codec::decode_with_header`] does, but limits its nesting like that of a request,
    /// whatever its kind. No input can then overflow the stack.
    pub fn decode_untrusted(&self, bytes: &[u8]) -> Result<(Header, Packet), DecodeError> {
        let (header, mut reader) = self.read_header(bytes)?;
        reader.limit_nesting();
        self.read_payload(header, reader)
    }

    #[inline]
    fn read_payload(
        &self,
        header: Header,
        mut reader: Reader<'_>,
    ) -> Result<(Header, Packet), DecodeError> {
        let packet = payload::read(self, &mut reader, header.sender, header.kind)?;
        reader.end()?;
        Ok((header, packet))
    }

    /// Returns the identifier of a client's update without decoding its operation, or `None` for any other
    /// packet.
    pub(crate) fn update_id(&self, bytes: &[u8]) -> Option<RequestId> {
        let (header, mut reader) = self.read_header(bytes).ok()?;
        // The outline of a message between replicas has no limit.
        if header.kind.direction() != Direction::ToReplica {
            return None;
        }

        match payload::read_outline(&mut reader, header.sender, header.kind).ok()? {
            Outline::Message(chinwag_proto::Message::Update(update)) => Some(update.id),
            Outline::Message(_) | Outline::ReadReplicaAnswer(..) | Outline::Whole(_) => None,
        }
    }

    /// Returns the details of a packet that fails with [`DecodeError::Data`].
    pub(crate) fn unreadable(&self, bytes: &[u8]) -> Option<Unreadable> {
        let (header, mut reader) = self.read_header(bytes).ok()?;
        let outline = payload::read_outline(&mut reader, header.sender, header.kind).ok()?;
        let request = outline.request();
        outline.attach(&mut reader).err()?;
        Some(Unreadable { header, request, problem: reader.into_problem()? })
    }

    /// Returns the header of a packet, and a reader for its payload.
    #[inline]
    fn read_header<'a>(&self, bytes: &'a [u8]) -> Result<(Header, Reader<'a>), DecodeError> {
        let mut reader = Reader::new(bytes, self.membership, self.service);
        let mut header: Header = reader.take_at_most(HEADER_BYTES_MAX)?;

        let is_request = header.kind.direction() == Direction::ToReplica;
        let bytes_max = if is_request { self.request_bytes_max() } else { MESSAGE_BYTES_MAX };
        ensure(bytes.len() <= bytes_max, DecodeError::TooLong)?;
        ensure(header.cluster == self.cluster, DecodeError::Cluster)?;
        validate::header(&mut header, self.membership)?;

        let theirs = header.types;
        let ours = ServiceTypes { version: self.service.version, fingerprint: self.types };
        let is_changed = theirs.version == ours.version && !theirs.fits(ours);
        if is_changed && matches!(header.sender, Sender::Replica(_)) {
            return Err(DecodeError::Types { theirs, ours });
        }

        reader.set_types(theirs, is_changed);
        reader.set_ordered(true);
        match header.kind.direction() {
            Direction::ToReplica => reader.limit_nesting(),
            Direction::ToClient => reader.limit_nesting_of_reply(),
            Direction::BetweenReplicas => {}
        }
        Ok((header, reader))
    }

    /// Returns whether a header carries a random cluster identity other than ours. If this codec has no
    /// secret yet, every identity counts as foreign.
    pub(crate) fn names_other_cluster(&self, request: &Header) -> bool {
        let is_other = |identity| self.secret.is_none_or(|own| own.identity != identity);
        request.identity.is_some_and(is_other)
    }

    /// Returns whether a request's dependencies `prev` include updates that the cluster has lost. The
    /// request's timeline is meaningful only if it also carries a cluster identity.
    pub(crate) fn depends_on_lost(
        &self,
        request: &Header,
        prev: &Timestamp,
        replica: &DurableState,
    ) -> bool {
        let Header { identity, timeline, .. } = *request;
        replica.has_lost(prev) || (identity.is_some() && !replica.keeps(timeline, prev))
    }

    /// Returns whether a message comes from the same cluster and timeline as this codec. A replica with a new
    /// data directory has no secret yet, and accepts any cluster identity.
    pub(crate) fn has_same_history(&self, message: &Header) -> bool {
        let Header { identity, timeline, .. } = *message;
        timeline == self.timeline && self.secret.is_none_or(|own| Some(own.identity) == identity)
    }
}

fn encode_with(header: &Header, packet: &Packet) -> Result<Vec<u8>, EncodeError> {
    let mut out = Writer::ordered();
    outline::write(out.put(header), packet);

    let bytes = out.finish()?;
    check_length(bytes.len(), MESSAGE_BYTES_MAX)?;
    Ok(bytes)
}
