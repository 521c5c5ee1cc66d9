//! Proptest strategies that generate valid packets of replicas and clients.

use chinwag_node::{
    protocol::{
        ConsensusMessage, ErasedAnswer, ErasedOp, ErasedQuery, Gossip, LogRecord, Message,
        Proposal, ServiceVTable, Update,
    },
    wire::{
        COUNT_MAX, CaptureState, Chunk, ChunkRequest, ClockReading, ClusterId, Codec,
        ConfigurationReply, ConfigurationRequest, Conflict, Divergence, ExportRequest, ExportStep,
        InstanceId, LinkError, LostPeer, NameProbe, NoDigest, Packet, PanicReport, PeerLink,
        PeerReport, Poll, Rejection, Status, TRANSFER_ID_BYTES, ValueReport, Versions,
    },
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, RecordKey, ReplicaId, RequestId, Serial, Timestamp},
    membership::{
        Configuration, ConfigurationAction, ConfigurationCommand, ConfigurationReport, MemberEpoch,
        Membership, Promises, Timeline, Timelines,
    },
    ordered::{Ballot, View},
    service::{ServicePanic, ServiceTypes},
};
use chinwag_service::store::{Store, StoreAnswer, StoreOp, StoreQuery, StoreValue};
use proptest::{collection::vec, prelude::*};
use std::{sync::Arc, time::Duration};

pub const MEMBERSHIP: Membership = Membership::new(3);

const TYPES: ServiceTypes = ServiceTypes { version: 3, fingerprint: 7 };

pub fn codec() -> Codec {
    Codec::new(ClusterId::new("test", "kv"), MEMBERSHIP, ServiceVTable::for_service::<Store>())
}

pub fn count() -> impl Strategy<Value = u64> {
    prop_oneof![0..5u64, 0..=COUNT_MAX]
}

pub fn timestamp() -> impl Strategy<Value = Timestamp> {
    (vec(count(), 3), prop_oneof![Just(0), count()])
        .prop_map(|(counts, ordered)| with_ordered(&Timestamp::from_iter(counts), ordered))
}

fn with_ordered(ts: &Timestamp, ordered: u64) -> Timestamp {
    ts.with(ReplicaId::SEQUENCER, ordered)
}

pub fn serial() -> impl Strategy<Value = Serial> {
    (prop_oneof![0..3u128, any::<u128>()], count())
        .prop_map(|(incarnation, number)| Serial { incarnation, number })
}

pub fn request_id() -> impl Strategy<Value = RequestId> {
    (any::<u64>(), serial())
        .prop_map(|(client, serial)| RequestId { client: ClientId(client), serial })
}

pub fn op() -> impl Strategy<Value = ErasedOp> {
    prop_oneof![
        ("[a-z]{0,8}", ".{0,20}").prop_map(|(key, value)| StoreOp::Put { key, value }),
        "[a-z]{0,8}".prop_map(StoreOp::Delete),
    ]
    .prop_map(ErasedOp::new::<Store>)
}

pub fn update() -> impl Strategy<Value = Update> {
    (request_id(), serial(), timestamp(), op()).prop_map(|(id, acknowledged, prev, op)| Update {
        id,
        period: 0,
        acknowledged: acknowledged.min(id.serial),
        prev,
        op,
        time_ms: 0,
    })
}

pub fn record() -> impl Strategy<Value = Arc<LogRecord>> {
    (update(), 0..4u16, 1..100u64).prop_map(|(mut update, origin, seq)| {
        let origin = if origin == 3 { ReplicaId::SEQUENCER } else { ReplicaId(origin) };
        let before = update.prev.get(origin) % seq;
        update.prev.set(origin, before);
        Arc::new(LogRecord::new(origin, update.prev.with(origin, seq), update))
    })
}

pub fn gossip() -> impl Strategy<Value = Gossip> {
    let table = prop_oneof![Just(Vec::new()), vec(timestamp(), 3)];
    (vec(record(), 0..6), timestamp(), any::<bool>(), any::<bool>(), table, report()).prop_map(
        |(mut log, ts, complete, asks, table, report)| {
            log.sort_by_key(|record| record.key());
            log.dedup_by_key(|record| record.key());

            // Gossip is valid only if its timestamp covers all its records and every row of its table.
            let mut ts = ts;
            for record in &log {
                ts.set(record.origin, ts.get(record.origin).max(record.key().seq));
            }
            let mut table = table;
            for row in &mut table {
                Timestamp::meet(row, &ts);
            }
            Gossip { log, ts, complete, asks, table, configuration: report }
        },
    )
}

fn report() -> impl Strategy<Value = ConfigurationReport> {
    let changed = (1..99u64, 0..3u32, any::<bool>()).prop_map(|(epoch, generation, has_record)| {
        let configuration = Configuration {
            epoch,
            ..Configuration::founding(MEMBERSHIP, &["a.example.org:7400".into()])
        };
        ConfigurationReport {
            leaving: Default::default(),
            sender: MemberEpoch { timeline: Timeline::FIRST, epoch, generation },
            record: has_record.then(|| Arc::new(configuration)),
            trimmed: (generation > 1).then(|| MEMBERSHIP.zero().with(ReplicaId(1), epoch)),
        }
    });
    prop_oneof![Just(ConfigurationReport::default()), changed]
}

fn command() -> impl Strategy<Value = ConfigurationCommand> {
    let id = || (0..16u16).prop_map(ReplicaId);
    let action = prop_oneof![
        ("[a-z]{1,9}:7", 1..u32::MAX).prop_map(|(address, directory)| {
            ConfigurationAction::Join { key: None, address, directory }
        }),
        (id(), vec(0..99u64, 3)).prop_map(|(id, counts)| ConfigurationAction::Leave {
            id,
            replica_ts: Timestamp::from_iter(counts)
        }),
        id().prop_map(|id| ConfigurationAction::RemoveLost { id }),
    ];
    (any::<u64>(), action).prop_map(|(changes, action)| ConfigurationCommand { changes, action })
}

fn ballot() -> impl Strategy<Value = Ballot> {
    (0..1_000u64, 0..3u16, 1..1_000u64).prop_map(|(round, leader, count)| Ballot {
        view: View { round, leader: ReplicaId(leader) },
        count,
    })
}

fn consensus_message() -> impl Strategy<Value = ConsensusMessage> {
    let proposal = || {
        (ballot(), vec(update(), 1..5), 0..99u64).prop_map(|(ballot, updates, held)| {
            let records = (held..).zip(updates).map(|(before, mut update)| {
                update.prev = with_ordered(&update.prev, before);
                let ts = with_ordered(&update.prev, before + 1);
                Arc::new(LogRecord {
                    origin: ReplicaId::SEQUENCER,
                    ts,
                    is_void: update.id.serial.number % 2 == 1,
                    update,
                })
            });
            Arc::new(Proposal { ballot, records: records.collect(), configuration: None })
        })
    };
    prop_oneof![
        update().prop_map(ConsensusMessage::Forward),
        ballot().prop_map(|ballot| ConsensusMessage::NewView { view: ballot.view }),
        (ballot(), proptest::option::of(proposal())).prop_map(|(ballot, accepted)| {
            ConsensusMessage::Joined { view: ballot.view, accepted }
        }),
        command().prop_map(ConsensusMessage::Command),
        proposal().prop_map(ConsensusMessage::Propose),
        ballot().prop_map(|ballot| ConsensusMessage::Accepted { ballot }),
        ballot().prop_map(|ballot| ConsensusMessage::Chosen { ballot }),
        (0..99u64).prop_map(|position| ConsensusMessage::RaiseBarrier { position }),
        (0..99u64, timestamp()).prop_map(|(position, replica_ts)| {
            ConsensusMessage::BarrierRaised { position, replica_ts, epoch: position }
        }),
    ]
}

fn lost_peer(seconds: u32) -> LostPeer {
    let address = ([2, 0, 0, 1, 0, 0, 0, seconds as u16], 7_400).into();
    LostPeer {
        peer: ReplicaId(300),
        generation: 1,
        seconds,
        link_error: LinkError::OtherAddress(address),
    }
}

/// Generates packets that a replica sends.
pub fn from_replica() -> impl Strategy<Value = Packet> {
    let reasons = [
        Refusal::ReadOnly,
        Refusal::MissingDependency,
        Refusal::Overloaded,
        Refusal::DiskFull,
        Refusal::NoQuorum,
        Refusal::Outdated,
        Refusal::Damaged,
        Refusal::Restored,
        Refusal::UnknownSession,
        Refusal::OtherVersion { client: TYPES, replica: TYPES },
    ];
    let message = prop_oneof![
        (request_id(), timestamp(), proptest::option::of(op()))
            .prop_map(|(id, ts, decided)| Message::UpdateReply { id, ts, decided }),
        consensus_message().prop_map(Message::Consensus),
        (request_id(), timestamp(), vec(".{0,9}", 0..4)).prop_map(|(id, ts, values)| {
            let values = values.into_iter().map(StoreValue::from).collect();
            Message::QueryReply {
                id,
                ts,
                answer: ErasedAnswer::new::<Store>(StoreAnswer::Values(values)),
            }
        }),
        (request_id(), prop::sample::select(reasons.to_vec()))
            .prop_map(|(id, reason)| Message::Refused { id, reason }),
        gossip().prop_map(Message::Gossip),
        timestamp().prop_map(|replica_ts| Message::Pull { replica_ts }),
    ];

    let status = (timestamp(), timestamp(), timestamp(), any::<[u64; 6]>()).prop_map(
        |(
            replica_ts,
            value_ts,
            discarded,
            [log, pending, waiting, executed_operations, dropped, other_versions],
        )| {
            Packet::Status(
                log as u32,
                Box::new(Status {
                    leads: executed_operations % 2 == 1,
                    replica_ts,
                    value_ts,
                    discarded,
                    log,
                    pending,
                    waiting,
                    executed_operations,
                    dropped,
                    other_versions,
                    ack_replicas: pending as u16,
                    full: waiting % 2 == 1,
                    was_full: true,
                    unreachable: vec![ReplicaId(1), ReplicaId::SEQUENCER],
                    free_space: None,
                    needs_snapshot: false,
                    catching_up: log % 2 == 1,
                    cannot_acknowledge: false,
                    recovering: executed_operations % 2 == 1,
                    updates: executed_operations,
                    queries: waiting,
                    lag: vec![log as u32; (pending % 64) as usize],
                    data_problem: (log % 2 == 0).then(|| "a problem".into()),
                    panic: (log % 3 == 0).then(|| {
                        let method = "apply".into();
                        let input = "Add(1)".into();
                        PanicReport::Request(ServicePanic { method, input, message: "no".into() })
                            .into()
                    }),
                    service_version: log as u32,
                    versions: Versions::current(),
                    links: vec![
                        PeerLink {
                            peer: ReplicaId(1),
                            round_trip_us: log as u32,
                            in_flight_bytes: pending,
                            loss_permille: 7,
                            is_distant: true,
                            is_slow: false
                        };
                        (waiting % 3) as usize
                    ],
                    leader_changes: dropped,
                    time_ms: None,
                    has_wrong_clock: false,
                    slow_sync_ms: None,
                    is_slow: false,
                    divergence: (log % 2 == 1)
                        .then(|| Divergence { peers: vec![ReplicaId(2)], is_outvoted: true }),
                    lost: vec![lost_peer(log as u32); (executed_operations % 8) as usize],
                    conflicts: vec![
                        (ReplicaId(log as u16), Conflict::OtherCluster);
                        (dropped % 64) as usize
                    ],
                }),
            )
        },
    );

    let heartbeat = prop_oneof![
        timestamp()
            .prop_map(|replica_ts| Packet::Heartbeat { replica_ts, sent_at: Default::default() }),
        (timestamp(), proptest::option::of(request_id())).prop_map(|(replica_ts, id)| {
            let number = id.map_or(0, |id| id.serial.number);
            Packet::HeartbeatReply(PeerReport {
                clock: None,
                has_quorum: true,
                moved: vec![([10, 0, 0, 1], 7).into()],
                overdue: vec![RecordKey { origin: ReplicaId(1), seq: 3 }],
                value_ts: replica_ts.clone(),
                replica_ts,
                digests: vec![(RecordKey { origin: ReplicaId(1), seq: number }, number)],
                promises: Promises { barrier: number, ..Default::default() },
            })
        }),
    ];

    let clock = prop_oneof![
        any::<Duration>().prop_map(|sent_at| Packet::ClockRequest { sent_at }),
        any::<(Duration, u64, bool)>().prop_map(|(asked_at, time_ms, is_good)| {
            Packet::ClockReply { reading: ClockReading { asked_at, time_ms }, is_good }
        }),
    ];

    let misc = prop_oneof![
        chunk_request().prop_map(Packet::SnapshotRequest),
        chunk().prop_map(Packet::SnapshotChunk),
        chunk().prop_map(Packet::BackupChunk),
        request_id().prop_map(|id| Packet::ExportReply { id, state: CaptureState::Gone }),
        (request_id(), any::<Vec<u8>>()).prop_map(|(id, result)| Packet::PollReply { id, result }),
        instance().prop_map(|to| Packet::Superseded {
            to,
            configuration: Configuration::founding(MEMBERSHIP, &[]).into()
        }),
        (timeline(), vec((timeline(), timestamp()), 0..3)).prop_map(|(current, earlier)| {
            Packet::Losses(chinwag_node::wire::Losses {
                timelines: Timelines { current, earlier },
                ..Default::default()
            })
        }),
        (any::<u32>(), timestamp(), "[a-z]{0,240}").prop_map(|(round, value_ts, reason)| {
            let digest = Err(NoDigest::Failed(reason));
            Packet::ValueReport(round, ValueReport { types: TYPES, value_ts, digest })
        }),
        prop_oneof![
            instance().prop_map(|to| Packet::Removed { to, members: 3, kept: 7, changes: 2 }),
            (timeline(), command()).prop_map(|(timeline, command)| Packet::ConfigurationRequest(
                ConfigurationRequest::Submit(timeline, command)
            )),
            any::<u32>().prop_map(|directory| Packet::ConfigurationReply(
                ConfigurationReply::Reached { directory }
            )),
            ("[a-z]{1,60}:7400", any::<u32>()).prop_map(|(name, directory)| {
                Packet::ConfigurationRequest(ConfigurationRequest::ProbeName(NameProbe {
                    name,
                    directory,
                }))
            }),
        ],
        (instance(), any::<Option<(u32, u16)>>()).prop_map(|(to, other)| Packet::Rejected {
            to,
            reason: Rejection::Checking,
            other: other.map(|(ip, port)| (std::net::Ipv4Addr::from(ip), port).into()),
        }),
    ];

    let message = message.prop_map(Packet::Message).boxed();
    prop_oneof![5 => message, 1 => status, 1 => heartbeat, 1 => clock, 1 => misc].boxed()
}

fn instance() -> impl Strategy<Value = InstanceId> {
    any::<(u32, u16)>().prop_map(|(directory, process)| InstanceId { directory, process })
}

fn chunk_request() -> impl Strategy<Value = ChunkRequest> {
    any::<([u8; TRANSFER_ID_BYTES], u64, u32)>()
        .prop_map(|(transfer, offset, length)| ChunkRequest { transfer, offset, length })
}

pub fn chunk() -> impl Strategy<Value = Chunk> {
    let bytes = vec(any::<u8>(), 0..1_000);
    (any::<[u8; TRANSFER_ID_BYTES]>(), 0..1u64 << 40, 0..1u64 << 40, bytes).prop_map(
        |(transfer, offset, beyond, bytes)| {
            let total = offset + bytes.len() as u64 + beyond;
            Chunk { transfer, total, offset, bytes }
        },
    )
}

/// Generates packets that a client sends.
pub fn from_client() -> impl Strategy<Value = Packet> {
    prop_oneof![
        update().prop_map(|update| Packet::Message(Message::Update(update))),
        (request_id(), timestamp(), "[a-z]{0,8}").prop_map(|(id, prev, key)| {
            Packet::Message(Message::Query {
                id,
                prev,
                query: ErasedQuery::new::<Store>(StoreQuery::Get(key)),
            })
        }),
        (timestamp(), vec(any::<u8>(), 0..40))
            .prop_map(|(ts, body)| Packet::Message(Message::Tell { ts, body })),
        any::<(u32, bool)>()
            .prop_map(|(round, hurries_gossip)| Packet::StatusRequest { round, hurries_gossip }),
        (request_id(), timestamp(), any::<(Option<u64>, Vec<u8>)>()).prop_map(
            |(id, ts, (answer, query))| {
                Packet::Poll(Poll {
                    id,
                    types: TYPES,
                    ts,
                    answer,
                    proof: chinwag_node::wire::CursorProof {
                        digest: u128::MAX,
                        ..Default::default()
                    },
                    query,
                    last_key: None,
                })
            }
        ),
        (any::<u32>(), proptest::option::of(timestamp()))
            .prop_map(|(round, at)| Packet::ValueRequest { round, at }),
        chunk_request().prop_map(Packet::BackupRequest),
        export_request().prop_map(Packet::ExportRequest),
    ]
}

fn export_request() -> impl Strategy<Value = ExportRequest> {
    let step = prop_oneof![
        timestamp().prop_map(|prev| ExportStep::Capture { prev }),
        Just(ExportStep::Read),
        Just(ExportStep::Keep),
        Just(ExportStep::Release),
    ];
    (request_id(), step, "[a-z]{0,2000}").prop_map(|(id, step, key)| {
        let query = step.has_query().then(|| ErasedQuery::new::<Store>(StoreQuery::Get(key)));
        ExportRequest { id, step, query }
    })
}

/// Returns a packet and a possible sender.
pub fn packet() -> impl Strategy<Value = (Sender, Packet)> {
    prop_oneof![
        (0..3u16, from_replica()).prop_map(|(id, packet)| (Sender::Replica(ReplicaId(id)), packet)),
        (any::<u64>(), from_client()).prop_map(|(other, packet)| {
            let client = match &packet {
                Packet::Message(Message::Update(update)) => update.id.client,
                Packet::Message(Message::Query { id, .. }) => id.client,
                Packet::Poll(poll) => poll.id.client,
                Packet::ExportRequest(request) => request.id.client,
                _ => ClientId(other),
            };
            (Sender::FrontEnd(client), packet)
        }),
    ]
}

fn timeline() -> impl Strategy<Value = Timeline> {
    (0..1u64 << 60, any::<u32>()).prop_map(|(start, random)| Timeline { start, random })
}
