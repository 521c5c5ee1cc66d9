//! Tests that decoding inverts encoding, and that a host rejects or survives malformed messages.
//!
//! A packet's *outline* is its encoding without the log records and the service's data, which follow
//! separately.

use crate::common::packets;
use chinwag_harness::{hosts, messages};
use chinwag_node::{
    protocol::{
        ConsensusMessage, ErasedAnswer, ErasedOp, ErasedQuery, Gossip, LogRecord, Message,
        ReadReplicaReply, Update,
    },
    replica::{Host, HostConfig, HostError, Input, QUERY_TIMEOUT},
    storage::MemoryStorage,
    wire::{
        COUNT_MAX, Chunk, ClusterId, DecodeError, Flow, Header, Losses, MESSAGE_BYTES_MAX,
        POLL_QUERY_BYTES_MAX, Packet, Poll, ReadReplicaAnswer, ServiceTypes, TRANSFER_ID_BYTES,
        payload::Kind,
    },
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, ReplicaId, RequestId, Serial, Timestamp},
    membership::ReadReplicaProgress,
    service::{AppliedUpdate, Encoding, Service},
};
use chinwag_service::store::{Page, Store, StoreAnswer, StoreOp, StoreQuery};
use packets::{MEMBERSHIP, codec, packet};
use proptest::{collection::vec, prelude::*};
use std::{net::SocketAddr, sync::Arc, time::Duration};

fn message() -> impl Strategy<Value = Vec<u8>> {
    packet().prop_map(|(sender, packet)| codec().encode(sender, &packet).unwrap())
}

/// A message with some bytes changed, cut off or added.
fn damaged() -> impl Strategy<Value = Vec<u8>> {
    let damage = (vec((any::<prop::sample::Index>(), any::<u8>()), 0..4), any::<u16>());
    (message().boxed(), damage, vec(any::<u8>(), 0..4)).prop_map(
        |(mut bytes, (flips, cut), extra)| {
            for (at, byte) in flips {
                let at = at.index(bytes.len());
                // Move the corruption past the header's kind and cluster id, because the decoder would reject
                // it there without reading the rest.
                let at =
                    if at < 12 && bytes.len() > 12 { 12 + at % (bytes.len() - 12) } else { at };
                bytes[at] = byte;
            }

            if cut % 4 == 0 {
                bytes.truncate(usize::from(cut) % (bytes.len() + 1));
            }
            bytes.extend(extra);
            bytes
        },
    )
}

fn host() -> Host {
    let config = HostConfig { codec: codec(), ..hosts::config(0, MEMBERSHIP) };
    hosts::open(config, MemoryStorage::default(), Duration::ZERO)
}

proptest! {
    #[test]
    fn decoding_inverts_encoding((sender, packet) in packet()) {
        let bytes = codec().encode(sender, &packet).unwrap();
        prop_assert_eq!(codec().decode(&bytes), Ok((sender, packet)));
    }

    #[test]
    fn truncated_message_is_rejected((sender, packet) in packet()) {
        let bytes = codec().encode(sender, &packet).unwrap();
        for end in 0..bytes.len() {
            prop_assert!(codec().decode(&bytes[..end]).is_err());
        }
        let longer = [bytes.as_slice(), &[0]].concat();
        prop_assert!(codec().decode(&longer).is_err());
    }

    #[test]
    fn any_bytes_are_read_or_refused(valid in message(), bytes in vec(any::<u8>(), 0..1_300)) {
        let (_, payload) = postcard::take_from_bytes::<Header>(&valid).unwrap();
        let header = &valid[..valid.len() - payload.len()];

        let _ = codec().decode(&bytes);
        let _ = codec().decode(&[header, &bytes].concat());
    }

    #[test]
    fn a_host_withstands_damaged_messages(messages in vec(damaged(), 1..20)) {
        let mut host = host();
        let from = SocketAddr::from(([127, 0, 0, 1], 7));
        for (i, bytes) in messages.iter().enumerate() {
            let now = Duration::from_millis(60 * i as u64);
            let outcome = host.handle(now, Input::Message { from: from.into(), bytes })
                .and_then(|_| host.handle(now, Input::Tick));
            match outcome {
                Ok(output) => for (_, bytes) in output.messages {
                    prop_assert!(codec().decode(&bytes).is_ok());
                },
                // The damaged message looked like a valid message of a peer. It reported updates that this
                // replica never made, or its removal.
                Err(HostError::StateLost { .. } | HostError::Removed { .. }) => host = self::host(),
                Err(HostError::VotesLost { .. } | HostError::NumbersReused { .. }) => host = self::host(),
                Err(error) => return Err(TestCaseError::fail(error.to_string())),
            }
        }
    }
}

/// Returns consecutive records of rm0, which put values of these lengths.
fn records_with_lengths(lengths: &[usize]) -> Vec<Arc<LogRecord>> {
    let record = |(i, length): (usize, &usize)| {
        let seq = i as u64 + 1;
        let op = StoreOp::Put { key: "k".into(), value: "v".repeat(*length) };
        let serial = Serial { incarnation: 0, number: seq };
        let id = RequestId { client: ClientId(7), serial };
        let op = ErasedOp::new::<Store>(op);
        let update = Update::new(op, MEMBERSHIP.zero(), id, serial, Default::default());
        let origin = ReplicaId(0);
        Arc::new(LogRecord::new(origin, update.prev.with(origin, seq), update))
    };
    lengths.iter().enumerate().map(record).collect()
}

#[test]
fn answer_beyond_the_limit_is_reported() {
    let codec = codec().with_value_bytes_max(100_000);
    let is_reported = |count| {
        let answer = StoreAnswer::Keys(vec!["k".repeat(100_000); count]);
        let reply = Message::QueryReply {
            id: hosts::request(1),
            ts: MEMBERSHIP.zero(),
            answer: ErasedAnswer::new::<Store>(answer),
        };
        let sent = codec.encode_message(Sender::Replica(ReplicaId(0)), &reply).unwrap();
        matches!(codec.decode(&sent).unwrap().1, Packet::AnswerTooLarge { .. })
    };

    assert_eq!([4, 5].map(is_reported), [false, true]);
}

#[test]
fn request_beyond_the_limit_is_rejected() {
    let codec = codec().with_value_bytes_max(100_000);
    let read = |length| {
        let update = records_with_lengths(&[length])[0].update.clone();
        let bytes = codec.encode_message(Sender::FrontEnd(ClientId(7)), &Message::Update(update));
        codec.decode(&bytes.unwrap()).err()
    };

    assert_eq!([100_000, 110_000].map(read), [None, Some(DecodeError::TooLong)]);
}

#[test]
fn deeply_nested_request_is_malformed() {
    #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
    struct Nest(Option<Box<Nest>>);
    impl Service for Nest {
        const ENCODING: Encoding = Encoding::Compact;
        type Op = ();
        type Query = Self;
        type Answer = ();
        fn apply(&mut self, _: AppliedUpdate<'_, ()>) {}
        fn answer(&self, _: &Self) {}
    }

    let id = hosts::request(1);
    let prev = MEMBERSHIP.zero();
    let query =
        Packet::Message(Message::Query { id, prev, query: ErasedQuery::new::<Nest>(Nest(None)) });
    let nests = hosts::codec_for::<Nest>(MEMBERSHIP);
    let flat = nests.encode(Sender::FrontEnd(id.client), &query).unwrap();
    let (head, query) = flat.split_at(flat.len() - 1);

    let read = |depth| nests.decode(&[head, &vec![1; depth], query].concat()).err();

    assert_eq!([100, 1_000_000].map(read), [None, Some(DecodeError::Data)]);
}

#[test]
fn deeply_nested_reply_is_malformed() {
    let read = |levels| {
        let [_, reply, _] = messages::nested(levels);
        messages::codec().decode(&reply).err()
    };

    assert_eq!([3, 100_000].map(read), [None, Some(DecodeError::Data)]);
}

#[test]
fn reply_has_long_byte_strings_but_no_long_lists() {
    let losses = Packet::Losses(Losses { known: vec![0; 1 << 20], ..Losses::default() });
    let notification = Packet::PollReply { id: hosts::request(1), result: vec![0; 1 << 20] };

    let read = |packet| {
        let bytes = codec().encode(Sender::Replica(ReplicaId(0)), &packet).unwrap();
        codec().decode(&bytes).err()
    };

    assert_eq!([losses, notification].map(read), [Some(DecodeError::TooLong), None]);
}

#[test]
fn invalid_message_is_rejected_with_its_reason() {
    let pull = Packet::Message(Message::Pull { replica_ts: MEMBERSHIP.zero() });
    let sender = Sender::Replica(ReplicaId(1));
    let good = codec().encode(sender, &pull).unwrap();
    let changed =
        |change: fn(&mut Header)| codec().decode(&with_header(&good, change)).unwrap_err();
    let beyond = MEMBERSHIP.zero().with(ReplicaId(0), COUNT_MAX + 1);
    let flow =
        Flow { sync_ms: 0, number: 0, seen: 0, replica_ts: beyond, wanted: Default::default() };
    let with_flow = with_header(&good, |header| header.flow = Some(flow));
    let padded = |bytes| codec().decode(&[good.clone(), vec![0; bytes]].concat());

    assert_eq!(changed(|header| header.cluster = ClusterId(0)), DecodeError::Cluster);
    assert_eq!(
        changed(|header| header.sender = Sender::Replica(ReplicaId(16))),
        DecodeError::Sender
    );
    assert_eq!(changed(|header| header.epoch = COUNT_MAX + 1), DecodeError::Count);
    assert_eq!(changed(|header| header.digests = vec![0; 10_000]), DecodeError::TooLong);
    assert_eq!(codec().decode(&with_flow), Err(DecodeError::Count));
    assert_eq!(padded(1), Err(DecodeError::Trailing));
    assert_eq!(padded(MESSAGE_BYTES_MAX), Err(DecodeError::TooLong));
    assert_eq!(codec().decode(&[]), Err(DecodeError::Malformed));
}

#[test]
fn impossible_records_are_rejected() {
    let good = records_with_lengths(&[1, 2]);
    let refused = |log: Vec<Arc<LogRecord>>| {
        let ts = Timestamp::from_iter([2, 0, 0]);
        let gossip = Gossip { log, ts, ..empty_gossip() };
        let packet = Packet::Message(Message::Gossip(gossip));
        let bytes = codec().encode(Sender::Replica(ReplicaId(1)), &packet).unwrap();
        codec().decode(&bytes).unwrap_err()
    };

    let mut waits_for_itself = (*good[0]).clone();
    waits_for_itself.update.prev = waits_for_itself.ts.clone();
    let mut huge = (*good[0]).clone();
    huge.ts.set(ReplicaId(0), COUNT_MAX + 1);
    let swapped = vec![good[1].clone(), good[0].clone()];

    assert_eq!(refused(vec![Arc::new(waits_for_itself)]), DecodeError::Record);
    assert_eq!(refused(vec![Arc::new(huge)]), DecodeError::Count);
    assert_eq!(refused(swapped), DecodeError::Order);
    assert_eq!(refused(vec![good[0].clone(); 2]), DecodeError::Order);
    let third = records_with_lengths(&[1, 2, 3])[2].clone();
    assert_eq!(refused(vec![third]), DecodeError::Record, "more than the sender claims to hold");
}

#[test]
fn table_beyond_the_timestamp_of_its_sender_is_rejected() {
    let ts = Timestamp::from_iter([2, 0, 0]);
    let mut table = vec![ts.clone(); 3];
    let read = |table| {
        let gossip = Gossip {
            log: Vec::new(),
            ts: ts.clone(),
            complete: true,
            asks: false,
            table,
            configuration: Default::default(),
        };
        let packet = Packet::Message(Message::Gossip(gossip));
        let bytes = codec().encode(Sender::Replica(ReplicaId(1)), &packet).unwrap();
        codec().decode(&bytes).map(|_| ())
    };

    assert_eq!(read(table.clone()), Ok(()));
    table[2].set(ReplicaId(2), 1);
    assert_eq!(read(table), Err(DecodeError::Table));
}

#[test]
fn message_of_a_later_version_is_only_counted() {
    let mut host = host();
    let from = SocketAddr::from(([127, 0, 0, 1], 7));
    let forward = Packet::Message(Message::Consensus(ConsensusMessage::Forward(update())));
    let bytes =
        with_header(&codec().encode(PEER, &forward).unwrap(), |header| header.types.version += 16);
    let before = host.state().clone();

    host.handle_input(Duration::ZERO, Input::Message { from: from.into(), bytes: &bytes }).unwrap();

    assert_eq!((host.status().other_versions, host.status().dropped), (1, 1));
    assert_eq!(*host.state(), before);
}

#[test]
fn record_with_an_invalid_reference_is_rejected() {
    let log = records_with_lengths(&[1]);
    let ts = Timestamp::from_iter([1, 0, 0]);
    let gossip = Gossip { log, ts, ..empty_gossip() };
    let packet = Packet::Message(Message::Gossip(gossip));
    let sender = Sender::Replica(ReplicaId(1));
    let good = codec().encode(sender, &packet).unwrap();

    let first = good.len() - 16;
    assert_eq!(good[first], 0x40, "this byte holds the first record's origin and flags");
    let read = |flag| {
        let mut bytes = good.clone();
        bytes[first] |= flag;
        codec().decode(&bytes).map(|_| ())
    };

    assert_eq!(read(0), Ok(()));
    for flag in [0x10, 0x20, 0x80] {
        assert_eq!(read(flag), Err(DecodeError::Record), "{flag:x}");
    }
    assert_eq!(read(0x03), Err(DecodeError::Record), "the timestamp counts no record of rm3");
}

#[test]
fn query_with_false_dependencies_expires() {
    let mut host = host();
    let from = SocketAddr::from(([127, 0, 0, 1], 7));
    let id = RequestId { client: ClientId(1), serial: Serial::default() };
    let prev = Timestamp::from_iter([0, 5, 0]);
    let packet = Packet::Message(Message::Query {
        id,
        prev,
        query: ErasedQuery::new::<Store>(StoreQuery::Keys(Page::default())),
    });
    let bytes = codec().encode(Sender::FrontEnd(id.client), &packet).unwrap();

    host.handle(Duration::ZERO, Input::Message { from: from.into(), bytes: &bytes }).unwrap();
    assert_eq!(host.status().waiting, 1);

    host.handle(QUERY_TIMEOUT, Input::Tick).unwrap();
    assert_eq!(host.status().waiting, 1, "it may have come just now");
    host.handle(QUERY_TIMEOUT * 2, Input::Tick).unwrap();
    assert_eq!(host.status().waiting, 0);
}

#[test]
fn chunks_outside_of_a_snapshot_are_rejected() {
    let read = |total, offset| {
        let transfer = [1; TRANSFER_ID_BYTES];
        let bytes = vec![0; 10];
        let part = Chunk { transfer, total, offset, bytes };
        let packet = Packet::SnapshotChunk(part);
        let bytes = codec().encode(Sender::Replica(ReplicaId(1)), &packet).unwrap();
        codec().decode(&bytes).map(|_| ())
    };

    assert_eq!(read(1 << 40, (1 << 40) - 10), Ok(()));
    assert_eq!(read(20, 11), Err(DecodeError::Count), "its end is beyond");
    assert_eq!(read(20, 21), Err(DecodeError::Count), "its start is beyond");
}

#[test]
fn client_cannot_disguise_a_packet_between_replicas() {
    let client = Sender::FrontEnd(ClientId(7));
    let peer_packet = Packet::ConfigurationReply(chinwag_node::wire::ConfigurationReply::Submitted);
    let bytes = codec().encode(client, &peer_packet).unwrap();

    let bytes = with_header(&bytes, |header| header.kind = Kind::ToReplica);

    assert_eq!(codec().decode(&bytes), Err(DecodeError::Sender));
}

#[test]
fn client_cannot_disguise_gossip_as_a_request() {
    let client = Sender::FrontEnd(CLIENT);
    let read = |rows| {
        let gossip = Gossip { table: vec![MEMBERSHIP.zero(); rows], ..empty_gossip() };
        let bytes = codec().encode(client, &Packet::Message(Message::Gossip(gossip))).unwrap();
        codec().decode(&with_header(&bytes, |header| header.kind = Kind::ToReplica)).err()
    };

    assert_eq!(read(3), Some(DecodeError::Sender));
    assert_eq!(read(1_000), Some(DecodeError::TooLong), "it is not decoded");
}

#[test]
fn packet_in_the_wrong_direction_is_rejected() {
    for (sender, packet) in with_timestamp(&MEMBERSHIP.zero()) {
        let other = if sender == PEER { Sender::FrontEnd(CLIENT) } else { PEER };

        assert_eq!(round_trip(other, &packet), Err(DecodeError::Sender), "{packet:?}");
    }
}

#[test]
fn request_for_another_client_is_rejected() {
    let requests = with_serial(serial(1)).into_iter().filter(|(sender, _)| *sender != PEER);

    let errors: Vec<_> = requests
        .map(|(_, packet)| round_trip(Sender::FrontEnd(ClientId(8)), &packet).err())
        .collect();

    assert_eq!(errors, [Some(DecodeError::Sender); 4]);
}

#[test]
fn request_numbers_are_bounded() {
    for (number, error) in [(COUNT_MAX, None), (COUNT_MAX + 1, Some(DecodeError::Count))] {
        for (sender, packet) in with_serial(serial(number)) {
            assert_eq!(round_trip(sender, &packet).err(), error, "{packet:?}");
        }
    }
}

#[test]
fn acknowledgement_is_bounded_by_its_update() {
    let errors = |acknowledged| {
        let id = RequestId { client: CLIENT, serial: Serial { incarnation: 1, number: 5 } };
        let update = Update { id, acknowledged, ..update() };
        let forward = Message::Consensus(ConsensusMessage::Forward(update.clone()));
        [Message::Update(update), forward].map(|message| {
            let (sender, packet) = with_sender(message);
            round_trip(sender, &packet).err()
        })
    };

    assert_eq!(errors(Serial { incarnation: 1, number: 5 }), [None; 2]);
    assert_eq!(errors(Serial { incarnation: 1, number: 6 }), [Some(DecodeError::Acknowledged); 2]);
    assert_eq!(errors(serial(COUNT_MAX + 1)), [Some(DecodeError::Count); 2]);
}

#[test]
fn numbers_of_barriers_are_bounded() {
    let raised = |position, epoch| ConsensusMessage::BarrierRaised {
        position,
        replica_ts: MEMBERSHIP.zero(),
        epoch,
    };
    let beyond = COUNT_MAX + 1;

    for step in
        [ConsensusMessage::RaiseBarrier { position: beyond }, raised(beyond, 0), raised(0, beyond)]
    {
        let packet = Packet::Message(Message::Consensus(step));
        assert_eq!(round_trip(PEER, &packet), Err(DecodeError::Count), "{packet:?}");
    }
}

#[test]
fn derived_timestamps_are_bounded() {
    let beyond = |origin| MEMBERSHIP.zero().with(origin, COUNT_MAX + 1);
    let too_long = [[1; 17], [0; 17]].map(Timestamp::from_iter);

    for ts in [ReplicaId(0), ReplicaId::SEQUENCER].map(beyond).iter().chain(&too_long) {
        for (sender, packet) in with_timestamp(ts) {
            assert_eq!(round_trip(sender, &packet), Err(DecodeError::Count), "{packet:?}");
        }
    }
}

#[test]
fn derived_timestamps_are_widened_and_trimmed() {
    let cases: [(&[u64], &[u64]); 2] = [(&[1], &[1, 0, 0]), (&[1, 0, 0, 1, 0, 0], &[1, 0, 0, 1])];

    for (written, read) in cases {
        let [written, read] =
            [written, read].map(|ts| with_timestamp(&ts.iter().copied().collect()));
        for ((sender, written), (_, read)) in written.into_iter().zip(read) {
            // Equality ignores the zeros at the end of a timestamp.
            assert_eq!(format!("{:?}", round_trip(sender, &written).unwrap()), format!("{read:?}"));
        }
    }
}

#[test]
fn table_has_one_row_for_each_member_at_most() {
    let error = |rows| {
        let gossip = Gossip { table: vec![MEMBERSHIP.zero(); rows], ..empty_gossip() };
        round_trip(PEER, &Packet::Message(Message::Gossip(gossip))).err()
    };

    assert_eq!([16, 17].map(error), [None, Some(DecodeError::Table)]);
}

#[test]
fn records_inside_an_outline_are_rejected() {
    let good = codec().encode(PEER, &Packet::Message(Message::Gossip(empty_gossip()))).unwrap();
    let record = &records_with_lengths(&[1])[0];
    let Update { id, period, time_ms, acknowledged, ref prev, .. } = record.update;
    let derived = [(record.origin, &record.ts, id, period, time_ms, acknowledged, prev, false)];
    let log = postcard::to_vec(&derived[..]).unwrap();
    // The log starts after two one-byte enum tags: `Packet::Message` and `Message::Gossip`.
    let (_, payload) = postcard::take_from_bytes::<Header>(&good).unwrap();
    let at = good.len() - payload.len() + 2;

    let read = codec().decode(&[&good[..at], &log, &good[at + 1..]].concat());

    assert_eq!(read, Err(DecodeError::Malformed));
}

#[test]
fn outline_of_a_client_fits_the_longest_poll() {
    let error = |query_bytes| {
        let client = ClientId(u64::MAX);
        let poll = Poll {
            last_key: None,
            id: RequestId { client, serial: Serial { incarnation: u128::MAX, number: COUNT_MAX } },
            types: ServiceTypes { version: u32::MAX, fingerprint: u32::MAX },
            ts: Timestamp::from_iter([COUNT_MAX; 16]).with(ReplicaId::SEQUENCER, COUNT_MAX),
            answer: Some(u64::MAX),
            proof: chinwag_node::wire::CursorProof { digest: u128::MAX, ..Default::default() },
            query: vec![0; query_bytes],
        };
        round_trip(Sender::FrontEnd(client), &Packet::Poll(poll)).err()
    };

    assert_eq!(error(POLL_QUERY_BYTES_MAX), None);
    assert_eq!(error(POLL_QUERY_BYTES_MAX + 1), Some(DecodeError::TooLong));
}

#[test]
fn longest_admitted_update_is_accepted() {
    let codec = codec().with_value_bytes_max(100_000);
    let serial = Serial { incarnation: u128::MAX, number: COUNT_MAX };
    let id = RequestId { client: ClientId(u64::MAX), serial };
    let prev = Timestamp::from_iter([COUNT_MAX; 16]);
    let prev = prev.with(ReplicaId::SEQUENCER, COUNT_MAX);
    let op_with_length = |length| records_with_lengths(&[length])[0].update.op.clone();
    let mut ops = (100_000..codec.request_bytes_max()).rev().map(op_with_length);
    let op = ops.find(|op| codec.admit(op).is_ok()).unwrap();
    let longest =
        Update { id, period: u32::MAX, time_ms: COUNT_MAX, acknowledged: serial, prev, op };

    let bytes =
        codec.encode_message(Sender::FrontEnd(id.client), &Message::Update(longest)).unwrap();

    let extension_bytes = 64;
    assert!(bytes.len() + extension_bytes <= codec.request_bytes_max());
    assert!(codec.decode(&bytes).is_ok());
}

const CLIENT: ClientId = ClientId(7);
const PEER: Sender = Sender::Replica(ReplicaId(1));

/// Returns an encoded message with a change of its header.
fn with_header(message: &[u8], change: impl FnOnce(&mut Header)) -> Vec<u8> {
    let (mut header, payload) = postcard::take_from_bytes(message).unwrap();
    change(&mut header);
    [&postcard::to_vec(&header).unwrap(), payload].concat()
}

fn round_trip(sender: Sender, packet: &Packet) -> Result<Packet, DecodeError> {
    codec().decode(&codec().encode(sender, packet).unwrap()).map(|(_, packet)| packet)
}

/// Returns a message as a packet, with a sender that may send it.
fn with_sender(message: Message) -> (Sender, Packet) {
    let is_request =
        matches!(message, Message::Update(_) | Message::Query { .. } | Message::Tell { .. });
    (if is_request { Sender::FrontEnd(CLIENT) } else { PEER }, Packet::Message(message))
}

fn serial(number: u64) -> Serial {
    Serial { incarnation: 0, number }
}

fn update() -> Update {
    records_with_lengths(&[1])[0].update.clone()
}

fn empty_gossip() -> Gossip {
    Gossip::new(Vec::new(), MEMBERSHIP.zero())
}

/// Returns the packets that have both the identifier of a request and a timestamp.
fn request_packets(id: RequestId, ts: &Timestamp) -> Vec<(Sender, Packet)> {
    let update = Update { id, prev: ts.clone(), ..update() };
    let query = ErasedQuery::new::<Store>(StoreQuery::Get("k".into()));
    let answer = ErasedAnswer::new::<Store>(StoreAnswer::Keys(Vec::new()));
    let types = ServiceTypes { version: 1, fingerprint: 0 };
    let poll = Poll {
        id,
        types,
        ts: ts.clone(),
        answer: None,
        proof: Default::default(),
        query: Vec::new(),
        last_key: None,
    };
    let step = chinwag_node::wire::ExportStep::Capture { prev: ts.clone() };
    let export = chinwag_node::wire::ExportRequest { id, step, query: Some(query.clone()) };
    vec![
        with_sender(Message::Update(update.clone())),
        with_sender(Message::Consensus(ConsensusMessage::Forward(update))),
        with_sender(Message::UpdateReply { id, ts: ts.clone(), decided: None }),
        with_sender(Message::Query { id, prev: ts.clone(), query }),
        with_sender(Message::QueryReply { id, ts: ts.clone(), answer }),
        (Sender::FrontEnd(CLIENT), Packet::Poll(poll)),
        (Sender::FrontEnd(CLIENT), Packet::ExportRequest(export)),
        (PEER, Packet::Declined { id, ts: ts.clone(), reason: String::new() }),
    ]
}

/// Returns packets with this serial in the identifier of a request.
fn with_serial(serial: Serial) -> Vec<(Sender, Packet)> {
    let id = RequestId { client: CLIENT, serial };
    let mut packets = request_packets(id, &MEMBERSHIP.zero());
    packets.extend([
        with_sender(Message::Refused { id, reason: Refusal::Overloaded }),
        (PEER, Packet::PollReply { id, result: Vec::new() }),
        (PEER, Packet::AnswerTooLarge { id, bytes: 0 }),
    ]);
    packets
}

/// Returns a packet for each place in which a message of the protocol has a timestamp, and a few others.
fn with_timestamp(ts: &Timestamp) -> Vec<(Sender, Packet)> {
    let gossip = Gossip { ts: ts.clone(), ..empty_gossip() };
    let all = Timestamp::from_iter([COUNT_MAX; 16]);
    let raised = ConsensusMessage::BarrierRaised { position: 1, replica_ts: ts.clone(), epoch: 0 };
    let answer = ReadReplicaAnswer {
        asked: MEMBERSHIP.zero(),
        secret: None,
        member: ReadReplicaProgress {
            replica_ts: MEMBERSHIP.zero(),
            discarded: MEMBERSHIP.zero(),
            epoch: 0,
            timeline: Default::default(),
        },
        digests: Vec::new(),
        reply: Some(ReadReplicaReply::Records(gossip.clone())),
    };

    let mut packets = request_packets(update().id, ts);
    packets.extend([
        with_sender(Message::Gossip(gossip)),
        with_sender(Message::Gossip(Gossip { ts: all, table: vec![ts.clone()], ..empty_gossip() })),
        with_sender(Message::Pull { replica_ts: ts.clone() }),
        with_sender(Message::Consensus(raised)),
        with_sender(Message::Tell { ts: ts.clone(), body: Vec::new() }),
        (PEER, Packet::ReadReplicaAnswer(answer.into())),
        (PEER, Packet::Heartbeat { replica_ts: ts.clone(), sent_at: Duration::ZERO }),
    ]);
    packets
}
