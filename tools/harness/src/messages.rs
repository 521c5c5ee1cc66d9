//! Valid messages of every kind, which serve as seed inputs for the fuzz targets.
//! `crates/cli/tests/compatibility/formats.rs` compares their bytes with those of each release.

use chinwag_node::{
    protocol::{
        ConsensusMessage, ErasedAnswer, ErasedOp, ErasedQuery, Gossip, LogRecord, Message,
        Proposal, ReadReplicaReply, ServiceVTable, Update,
    },
    wire::{
        AuditMessage, Chunk, ChunkRequest, ClusterId, Codec, ConfigurationReply,
        ConfigurationRequest, Conflict, Divergence, Flow, InstanceId, LinkError, LostPeer,
        NoDigest, Packet, PeerLink, PeerReport, Poll, ReadReplicaAnswer, Rejection, Schema, Status,
        TRANSFER_ID_BYTES, ValueReport, Versions,
    },
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, RecordKey, ReplicaId, RequestId, Serial, Timestamp},
    membership::{
        Configuration, ConfigurationAction, ConfigurationCommand, ConfigurationReport, MemberEpoch,
        Membership, Promises, ReadReplicaProgress, Timeline, Timelines,
    },
    ordered::{Ballot, View},
    service::Service,
};
use chinwag_service::{
    dynamic::ValueDigest,
    store::{Store, StoreAnswer, StoreOp, StoreQuery, StoreValue},
};
use std::sync::Arc;

/// The membership of the cluster that the messages belong to.
pub const MEMBERSHIP: Membership = Membership::new(3);

/// Returns the codec of this cluster.
pub fn codec() -> Codec {
    codec_of::<Store>()
}

/// Returns the codec of the same cluster with any service.
pub fn codec_of<S: Service>() -> Codec {
    Codec::new(ClusterId::new("test", "kv"), MEMBERSHIP, ServiceVTable::for_service::<S>())
}

/// Returns at least one message of each kind, with its name.
pub fn seeds() -> Vec<(String, Vec<u8>)> {
    let encoded = |(name, sender, packet): (&str, Sender, Packet)| {
        (name.to_string(), codec().encode(sender, &packet).expect("it is small"))
    };
    packets().into_iter().map(encoded).chain([with_flow()]).collect()
}

/// Returns gossip as a replica sends it to a peer, with digests and flow control state.
fn with_flow() -> (String, Vec<u8>) {
    let gossip = gossip(2, false);
    let wanted = [ReplicaId(0), ReplicaId::SEQUENCER].into_iter().collect();
    let flow = Flow { sync_ms: 0, number: 9, seen: 1, replica_ts: gossip.ts.clone(), wanted };
    let packet = Packet::Message(Message::Gossip(gossip));
    let bytes = codec().encode_for_peer(ReplicaId(1), ReplicaId(0), &packet, || flow, vec![7]);
    ("gossip-flow".into(), bytes.expect("it is small"))
}

fn packets() -> Vec<(&'static str, Sender, Packet)> {
    let front_end = ClientId(0x1234_5678_9abc_def0);
    let id = RequestId { client: front_end, serial: Serial { incarnation: 1, number: 300 } };
    let ts = Timestamp::from_iter([5, 700, 2]);
    let replica = Sender::Replica(ReplicaId(1));
    let client = Sender::FrontEnd(front_end);

    let values = ["open", "", "ü"].map(StoreValue::from).to_vec();
    let answer = StoreAnswer::Values(values);
    let query = StoreQuery::Get("door".into());

    let transfer = [3; TRANSFER_ID_BYTES];
    let bytes = vec![7; 40];
    let chunk = Chunk { transfer, total: 1_000, offset: 900, bytes };
    let wanted = ChunkRequest { transfer, offset: 900, length: 40 };

    let timeline = Timeline { start: 1 << 51, random: 7 };
    let to = InstanceId { directory: 7, process: 1 };
    let timelines = Timelines { current: timeline, earlier: vec![(Timeline::FIRST, ts.clone())] };
    let later =
        Configuration { timelines: timelines.clone(), ..Configuration::founding(MEMBERSHIP, &[]) };
    let other = Some(([10, 0, 0, 1], 4_001).into());
    let rejected = Packet::Rejected { to, reason: Rejection::SecondProcess, other };
    let digests = vec![(ReplicaId(1), value_report(&ts).digest.unwrap())];
    let message = Packet::Message;

    let command = ConfigurationCommand {
        changes: 0,
        action: ConfigurationAction::RemoveLost { id: ReplicaId(2) },
    };
    let record =
        Some(Configuration { epoch: 1, ..Configuration::founding(Membership::new(3), &[]) }.into());
    let configuration = ConfigurationReport {
        leaving: Default::default(),
        sender: MemberEpoch { timeline, epoch: 1, generation: 0 },
        record,
        trimmed: None,
    };

    let poll = Poll {
        id,
        types: Schema::for_service::<Store>().types(),
        ts: ts.clone(),
        answer: Some(3),
        proof: chinwag_node::wire::CursorProof { digest: 4, ..Default::default() },
        query: vec![5],
        last_key: Some("door".into()),
    };
    let records = ReadReplicaAnswer {
        asked: ts.clone(),
        secret: None,
        member: ReadReplicaProgress {
            replica_ts: ts.clone(),
            discarded: MEMBERSHIP.zero(),
            epoch: 1,
            timeline,
        },
        digests: Vec::new(),
        reply: Some(ReadReplicaReply::Records(gossip(1, false))),
    };

    vec![
        ("update", Sender::FrontEnd(update(300).id.client), message(Message::Update(update(300)))),
        (
            "update-reply",
            replica,
            message(Message::UpdateReply { id, ts: ts.clone(), decided: None }),
        ),
        (
            "query",
            client,
            message(Message::Query {
                id,
                prev: ts.clone(),
                query: ErasedQuery::new::<Store>(query),
            }),
        ),
        (
            "answer",
            replica,
            message(Message::QueryReply {
                id,
                ts: ts.clone(),
                answer: ErasedAnswer::new::<Store>(answer),
            }),
        ),
        ("refused", replica, message(Message::Refused { id, reason: Refusal::Overloaded })),
        ("gossip", replica, message(Message::Gossip(gossip(6, false)))),
        ("gossip-table", replica, message(Message::Gossip(gossip(1, true)))),
        ("gossip-empty", replica, message(Message::Gossip(gossip(0, false)))),
        ("pull", replica, message(Message::Pull { replica_ts: ts.clone() })),
        ("tell", client, message(Message::Tell { ts: ts.clone(), body: b"hello".to_vec() })),
        ("answer-too-large", replica, Packet::AnswerTooLarge { id, bytes: 1 << 40 }),
        ("status-request", client, Packet::StatusRequest { round: 7, hurries_gossip: true }),
        ("status", replica, Packet::Status(7, status(&ts).into())),
        ("value-request", client, Packet::ValueRequest { round: 7, at: Some(ts.clone()) }),
        ("value-report", replica, Packet::ValueReport(7, value_report(&ts))),
        ("audit-request", replica, Packet::Audit(AuditMessage::Request(7, Some(ts.clone())))),
        ("audit-report", replica, Packet::Audit(AuditMessage::Report(7, value_report(&ts)))),
        ("audit-outcome", replica, Packet::Audit(AuditMessage::Outcome(digests))),
        (
            "heartbeat",
            replica,
            Packet::Heartbeat { replica_ts: ts.clone(), sent_at: Default::default() },
        ),
        ("known", replica, Packet::HeartbeatReply(report(ts, 7))),
        ("copy-request", replica, Packet::SnapshotRequest(wanted)),
        ("copy-part", replica, Packet::SnapshotChunk(chunk.clone())),
        ("backup-request", client, Packet::BackupRequest(wanted)),
        ("backup-part", replica, Packet::BackupChunk(chunk)),
        ("superseded", replica, Packet::Superseded { to, configuration: later.into() }),
        ("losses-request", client, Packet::LossesRequest),
        (
            "losses",
            replica,
            Packet::Losses(chinwag_node::wire::Losses { timelines, ..Default::default() }),
        ),
        ("removed", replica, Packet::Removed { to, members: 3, kept: 7, changes: 2 }),
        (
            "configuration-request",
            replica,
            Packet::ConfigurationRequest(ConfigurationRequest::Submit(timeline, command)),
        ),
        ("configuration-reply", replica, Packet::ConfigurationReply(ConfigurationReply::Submitted)),
        (
            "gossip-configuration",
            replica,
            message(Message::Gossip(Gossip { configuration, ..gossip(1, false) })),
        ),
        ("rejected", replica, rejected),
        ("poll", client, Packet::Poll(poll)),
        ("read-replica-answer", replica, Packet::ReadReplicaAnswer(records.into())),
        ("propose", replica, message(Message::Consensus(ConsensusMessage::Propose(proposal())))),
    ]
}

/// Returns a proposal whose records have all the fields that the encoding of [`gossip`] can omit.
pub fn proposal() -> Arc<Proposal> {
    let origin = ReplicaId::SEQUENCER;
    let record = |seq| {
        let mut update = Update { period: 3, time_ms: 1_000 * seq, ..update(seq) };
        update.acknowledged.number = 0;
        update.prev.set(origin, seq - 1);
        Arc::new(LogRecord { origin, ts: update.prev.with(origin, seq), is_void: seq == 2, update })
    };

    let ballot = Ballot { view: View { round: 4, leader: ReplicaId(1) }, count: 5 };
    Arc::new(Proposal { ballot, records: (1..=2).map(record).collect(), configuration: None })
}

fn value_report(ts: &Timestamp) -> ValueReport {
    let digest = ValueDigest::compute(&Store::default(), ts).unwrap().ok_or(NoDigest::OptedOut);
    ValueReport { types: Schema::for_service::<Store>().types(), value_ts: ts.clone(), digest }
}

fn update(number: u64) -> Update {
    let serial = Serial { incarnation: 1, number };
    let id = RequestId { client: ClientId(77), serial };
    let op = StoreOp::Put { key: "door".into(), value: "open".repeat(number as usize % 9) };
    let op = ErasedOp::new::<Store>(op);
    let prev = Timestamp::from_iter([0, 600, 1]);
    Update::new(op, prev, id, serial, Default::default())
}

/// Returns gossip with this many records of rm0, and optionally with a timestamp table.
pub fn gossip(records: u64, with_table: bool) -> Gossip {
    let ts = Timestamp::from_iter([records, 700, 2]);
    let record = |seq| {
        let update = update(seq);
        let origin = ReplicaId(0);
        Arc::new(LogRecord::new(origin, update.prev.with(origin, seq), update))
    };
    let table = if with_table { vec![ts.clone(); 3] } else { Vec::new() };

    Gossip {
        log: (1..=records).map(record).collect(),
        ts,
        complete: true,
        asks: true,
        table,
        configuration: Default::default(),
    }
}

fn status(ts: &Timestamp) -> Status {
    Status {
        leads: false,
        replica_ts: ts.clone(),
        value_ts: ts.clone(),
        discarded: ts.clone(),
        log: 1,
        pending: 300,
        waiting: 70_000,
        executed_operations: 1 << 33,
        dropped: u64::MAX,
        other_versions: 0,
        ack_replicas: 2,
        full: true,
        was_full: true,
        unreachable: vec![ReplicaId(2)],
        free_space: Some(chinwag_node::wire::FreeSpace {
            free_bytes: 3,
            needed_bytes: 2,
            data_bytes: 1,
        }),
        needs_snapshot: false,
        catching_up: true,
        cannot_acknowledge: false,
        recovering: true,
        updates: 1,
        queries: 2,
        lag: vec![0, 3],
        data_problem: None,
        panic: None,
        service_version: 2,
        versions: Versions {
            chinwag: "1.2.3".into(),
            wire_format: 4,
            disk_format: 5,
            backup_format: 6,
        },
        lost: vec![LostPeer {
            peer: ReplicaId(2),
            generation: 1,
            seconds: 300,
            link_error: LinkError::Silent,
        }],
        conflicts: vec![(ReplicaId(2), Conflict::SecondProcess)],
        links: vec![PeerLink {
            peer: ReplicaId(2),
            round_trip_us: 150_000,
            in_flight_bytes: 1 << 20,
            loss_permille: 9,
            is_distant: true,
            is_slow: true,
        }],
        leader_changes: 3,
        time_ms: None,
        has_wrong_clock: false,
        slow_sync_ms: Some(300),
        is_slow: true,
        divergence: Some(Divergence { peers: vec![ReplicaId(1)], is_outvoted: true }),
    }
}

/// Returns a report of a peer in which all fields are set.
fn report(replica_ts: Timestamp, number: u64) -> PeerReport {
    let key = RecordKey { origin: ReplicaId(1), seq: number };
    let promises = Promises { barrier: number, ..Default::default() };
    PeerReport {
        moved: Vec::new(),
        has_quorum: true,
        overdue: Vec::new(),
        clock: None,
        value_ts: replica_ts.clone(),
        replica_ts,
        digests: vec![(key, number)],
        promises,
    }
}

/// Returns a request, a reply and gossip of the store, whose operation has this many levels of batches.
pub fn nested(levels: usize) -> [Vec<u8>; 3] {
    let batch = |changes| StoreOp::Batch { conditions: Vec::new(), changes };
    let op = ErasedOp::new::<Store>(batch(vec![batch(Vec::new())]));
    let two_levels = op.encode().unwrap();
    let level = &two_levels[..two_levels.len() / 2];

    let request = Update { op: op.clone(), ..update(1) };
    let client = Sender::FrontEnd(request.id.client);
    let peer = Sender::Replica(ReplicaId(1));
    let reply =
        Message::UpdateReply { id: request.id, ts: MEMBERSHIP.zero(), decided: Some(op.clone()) };
    let mut gossip = gossip(1, false);
    Arc::make_mut(&mut gossip.log[0]).update.op = op;

    // The levels are added to the bytes, because encoding them would overflow the stack.
    let messages =
        [(client, Message::Update(request)), (peer, reply), (peer, Message::Gossip(gossip))];
    messages.map(|(sender, message)| {
        let bytes = codec().encode(sender, &Packet::Message(message)).unwrap();
        let at = bytes.windows(two_levels.len()).position(|part| part == two_levels).unwrap();
        [&bytes[..at], &level.repeat(levels - 2), &bytes[at..]].concat()
    })
}
