//! Tests of a whole host that need its private state. Each part has its own tests beside its code.

use super::{
    BATCH_INPUTS_MAX, CHECKPOINT_WHEN_IDLE_FOR, Counters, DropReason, Host, HostConfig, HostError,
    Input, Output, READ_BATCH_REPLIES_MAX,
    fixtures::{COUNTER, MEMBERS, MS, PEER, SECOND, TestStorage, address, config, total, update},
    peers::Peers,
    read_replicas::READ_REPLICA_POLL_HELD_FOR,
};
use crate::{
    protocol::{Change, Message, Update},
    storage::Storage,
    transport::{Address, KeyRole, SenderKey},
    wire::{
        Chunk, ChunkRequest, ClusterId, Codec, InstanceId, Pace, Packet, ReadReplicaPoll, Rejection,
    },
};
use chinwag_proto::{
    Refusal, Sender,
    causal::{ClientId, ReplicaId, RequestId},
    membership::{Configuration, Membership},
    node::ReplicaNode,
    rules::STANDARD,
};
use std::time::Duration;

#[test]
fn refusal_has_a_reply_and_a_metric() {
    let codec = config().codec;
    let observer = Counters::default();
    let mut host: Host =
        Host::open(config(), TestStorage::default(), observer, Duration::ZERO).unwrap();
    host.storage_mut::<TestStorage>().is_full = true;
    let id = update(1, 1).id;
    let bytes =
        codec.encode(Sender::FrontEnd(id.client), &Packet::Message(Message::Update(update(1, 1))));

    let output = host
        .handle(MS, Input::Message { from: address(9).into(), bytes: &bytes.unwrap() })
        .unwrap();

    let reply = Packet::Message(Message::Refused { id, reason: Refusal::DiskFull });
    assert_eq!(codec.decode(&output.messages[0].1).unwrap().1, reply);
    assert_eq!(host.observer::<Counters>().dropped[&DropReason::DiskFull], 1);
}

fn open(config: HostConfig, storage: TestStorage) -> Host {
    Host::open(config, storage, (), Duration::ZERO).unwrap()
}

fn deliver(host: &mut Host, sender: Sender, packet: &Packet) -> Result<Output, HostError> {
    let bytes = config().codec.encode(sender, packet).unwrap();
    host.handle(MS, Input::Message { from: address(1).into(), bytes: &bytes })
}

#[test]
fn revoked_key_cannot_pose_as_another_cluster() {
    let mut revoking = config();
    revoking.node.settings.revoked.insert(2);
    let mut host = open(revoking, TestStorage::default());
    let mut codec = Codec { identity: Some([1; 8]), ..config().codec };
    codec.member_epoch.generation = 9;
    let replica_ts = MEMBERS.zero().with(PEER, 5);
    let heartbeat = Packet::Heartbeat { replica_ts, sent_at: Duration::ZERO };
    let bytes = codec.encode(Sender::Replica(PEER), &heartbeat).unwrap();
    let from =
        Address { key: SenderKey { id: 2, role: KeyRole::ReadReplica }, ..address(1).into() };

    let output = host.handle(MS, Input::Message { from, bytes: &bytes });

    assert!(output.is_ok(), "{:?}", output.err());
    assert_eq!(host.status().conflicts, []);
}

#[test]
fn updates_wait_for_a_slow_checkpoint_but_queries_do_not() {
    let mut host = open(HostConfig { checkpoint_bytes_min: 1, ..config() }, TestStorage::default());
    host.storage_mut::<TestStorage>().is_slow = true;
    let mut replies = |message| {
        deliver(&mut host, Sender::FrontEnd(ClientId(1)), &Packet::Message(message))
            .unwrap()
            .messages
            .len()
    };
    let id = |number| RequestId::in_model(1, number);
    let updates = (0..3).map(|number| Message::Update(Update { id: id(number), ..update(1, 0) }));

    let update_replies: Vec<_> = updates.map(&mut replies).collect();
    let query_replies = replies(Message::Query { id: id(3), prev: MEMBERS.zero(), query: total() });
    host.handle(Duration::ZERO, Input::Tick).unwrap();
    host.storage_mut::<TestStorage>().is_slow = false;
    let wake_at = host.commit(MS).unwrap().wake_at;
    let later = host.handle(MS, Input::Tick).unwrap().messages;

    assert_eq!((update_replies, query_replies, wake_at), (vec![1, 1, 0], 1, MS));
    assert!(later.iter().any(|(to, _)| *to == address(1).into()));
    assert_eq!(host.status().value_ts.get(ReplicaId(0)), 3);
}

#[test]
fn key_revoked_during_a_wait_permits_no_update() {
    let config = HostConfig { checkpoint_bytes_min: 1, ..config() };
    let codec = config.codec;
    let mut host = Host::open(config, TestStorage::default(), Counters::default(), MS).unwrap();
    host.storage_mut::<TestStorage>().is_slow = true;
    let from = Address { key: SenderKey { id: 2, role: KeyRole::Client }, ..address(9).into() };
    for number in 0..3 {
        let update = Update { id: RequestId::in_model(1, number), ..update(1, 0) };
        let bytes = codec.encode_message(Sender::FrontEnd(ClientId(1)), &Message::Update(update));
        host.handle(MS, Input::Message { from, bytes: &bytes.unwrap() }).unwrap();
    }
    assert!(host.deferred.is_due(), "the last update waits for the checkpoint");

    host.configuration.settings.revoked.insert(2);
    host.storage_mut::<TestStorage>().is_slow = false;
    host.commit(MS).unwrap();
    host.handle(MS, Input::Tick).unwrap();

    assert_eq!(host.status().value_ts.get(ReplicaId(0)), 2);
    assert_eq!(host.observer::<Counters>().dropped[&DropReason::NotPermitted], 1);
}

#[test]
fn any_input_or_queued_output_needs_a_commit() {
    type Cause = fn(&mut Host);
    let causes: [(&str, Cause); _] = [
        ("tick", |host| host.handle_input(MS, Input::Tick).unwrap()),
        ("message without a reply", |host| {
            let bytes = config().codec.encode(Sender::Replica(PEER), &Packet::Stopped).unwrap();
            host.handle_input(MS, Input::Message { from: address(1).into(), bytes: &bytes })
                .unwrap();
        }),
        ("output without an input", |host| host.cx.outbox.queue_packet(PEER, Packet::Stopped)),
    ];

    for (case, cause) in causes {
        let mut host = open(config(), TestStorage::default());
        assert!(host.needs_commit(), "the start needs a commit");
        host.commit(MS).unwrap();
        let before = host.needs_commit();

        cause(&mut host);

        assert_eq!((before, host.needs_commit()), (false, true), "{case}");
    }
}

#[test]
fn pulls_of_one_peer_and_batch_share_an_answer_unless_the_log_grows() {
    let members = Membership::new(3);
    let codec = Codec::new(ClusterId(7), members, COUNTER);
    let config = HostConfig::new(ReplicaNode::new(ReplicaId(0), members), codec);
    let mut host = open(HostConfig { grace: Duration::ZERO, ..config }, TestStorage::default());
    host.commit(MS).unwrap();
    let mut answers_after = |sender, message| {
        let bytes = codec.encode(sender, &Packet::Message(message)).unwrap();
        host.handle_input(MS, Input::Message { from: address(1).into(), bytes: &bytes }).unwrap();
        let queued = host.cx.outbox.messages().iter();
        queued.filter(|(_, message)| matches!(message, Message::Gossip(_))).count()
    };
    let pull = || Message::Pull { replica_ts: members.zero() };

    for (client, expected) in [(1, [1, 1, 2]), (2, [3, 3, 4])] {
        let update = Update { prev: members.zero(), ..update(client, 0) };
        answers_after(Sender::FrontEnd(ClientId(client)), Message::Update(update));

        let answers = [1, 1, 2].map(|peer| answers_after(Sender::Replica(ReplicaId(peer)), pull()));

        assert_eq!(answers, expected);
    }
}

#[test]
fn only_a_batch_with_changes_collects_many_replies() {
    let mut host = open(config(), TestStorage::default());
    host.commit(MS).unwrap();
    let mut is_full_after = |packet: &Packet| {
        let bytes = config().codec.encode(Sender::FrontEnd(ClientId(1)), packet).unwrap();
        host.handle_input(MS, Input::Message { from: address(9).into(), bytes: &bytes }).unwrap();
        host.has_full_batch()
    };
    let query = Message::Query { id: update(1, 0).id, prev: MEMBERS.zero(), query: total() };
    let reads = [Packet::Message(query), Packet::StatusRequest { round: 0, hurries_gossip: false }];

    let replies = (1..BATCH_INPUTS_MAX).find(|count| is_full_after(&reads[count % 2]));
    let is_full_with_update = is_full_after(&Packet::Message(Message::Update(update(1, 0))));

    assert_eq!((replies, is_full_with_update), (Some(READ_BATCH_REPLIES_MAX), false));
}

fn first_poll() -> Packet {
    let progress = chinwag_proto::membership::ReadReplicaProgress {
        replica_ts: MEMBERS.zero(),
        discarded: MEMBERS.zero(),
        epoch: 0,
        timeline: Default::default(),
    };
    Packet::ReadReplicaPoll(ReadReplicaPoll { progress, pace: Pace::Round })
}

#[test]
fn new_member_stops_counting_as_read_replica() {
    let mut host = open(config(), TestStorage::default());
    host.commit(MS).unwrap();
    let heartbeat = Packet::Heartbeat { replica_ts: MEMBERS.zero(), sent_at: Duration::ZERO };

    let read_replicas =
        [(ReplicaId::READ_REPLICA, first_poll()), (PEER, heartbeat)].map(|(sender, packet)| {
            deliver(&mut host, Sender::Replica(sender), &packet).unwrap();
            host.description().read_replicas
        });

    assert_eq!(read_replicas, [vec![address(1)], vec![]]);
}

#[test]
fn polls_of_one_batch_get_their_own_answers() {
    let mut host = open(config(), TestStorage::default());
    host.commit(MS).unwrap();
    let codec = config().codec;
    let Packet::ReadReplicaPoll(mut poll) = first_poll() else { unreachable!() };
    poll.pace = Pace::Probe;

    for (port, count) in [(5, 0), (6, 1), (7, 0)] {
        poll.progress.replica_ts = MEMBERS.zero().with(PEER, count);
        let packet = Packet::ReadReplicaPoll(poll.clone());
        let bytes = codec.encode(Sender::Replica(ReplicaId::READ_REPLICA), &packet).unwrap();
        host.handle_input(MS, Input::Message { from: address(port).into(), bytes: &bytes })
            .unwrap();
    }
    let output = host.handle(MS, Input::Tick).unwrap();

    let answers =
        output.messages.iter().filter_map(|(to, bytes)| match codec.decode(bytes).unwrap().1 {
            Packet::ReadReplicaAnswer(answer) => Some((to.socket.port(), answer.asked.get(PEER))),
            _ => None,
        });
    assert_eq!(answers.collect::<Vec<_>>(), [(5, 0), (6, 1), (7, 0)]);
}

/// A removed member may lack records that the others have discarded, so nobody may catch up from it.
#[test]
fn removed_member_serves_no_polls_or_snapshots() {
    let mut host = open(config(), TestStorage::default());
    host.commit(MS).unwrap();
    deliver(&mut host, Sender::Replica(ReplicaId::READ_REPLICA), &first_poll()).unwrap();
    let mut configuration = Configuration { epoch: 1, ..Configuration::founding(MEMBERS, &[]) };
    configuration.entries[0].generation = 1;
    let removal = Change::EnterEpoch { configuration: configuration.into(), is_member: false };
    let request = ChunkRequest { transfer: Default::default(), offset: 0, length: 1_000 };

    COUNTER.scope(|| host.cx.machine.durable_mut().commit(&STANDARD, &removal));
    let outputs = [
        deliver(&mut host, Sender::Replica(PEER), &Packet::SnapshotRequest(request)).unwrap(),
        host.handle(MS + READ_REPLICA_POLL_HELD_FOR, Input::Tick).unwrap(),
    ];

    let served: Vec<_> = outputs
        .iter()
        .flat_map(|output| &output.messages)
        .map(|(_, bytes)| config().codec.decode(bytes).unwrap().1)
        .filter(|packet| matches!(packet, Packet::SnapshotChunk(_) | Packet::ReadReplicaAnswer(_)))
        .collect();
    assert_eq!(served, [Packet::SnapshotChunk(Chunk::gone(request))]);
}

#[test]
fn idle_replica_writes_its_changed_rows_once() {
    let mut host = open(config(), TestStorage::default());
    let update = Packet::Message(Message::Update(update(1, 0)));
    deliver(&mut host, Sender::FrontEnd(ClientId(1)), &update).unwrap();

    let batches = [CHECKPOINT_WHEN_IDLE_FOR, CHECKPOINT_WHEN_IDLE_FOR + MS].map(|now| {
        host.commit(now).unwrap();
        host.storage_mut::<TestStorage>().load().unwrap().batches.len()
    });

    assert_eq!(batches, [1, 0]);
}

/// Notifies the process `to` that a restore has begun a timeline at `start`. Returns whether the host stops.
fn ends_for_timeline(host: &mut Host, now: Duration, to: InstanceId, start: u64) -> bool {
    let mut configuration = Box::new(Configuration::founding(MEMBERS, &[]));
    configuration.timelines.current.start = start;
    let bytes =
        config().codec.encode(Sender::Replica(PEER), &Packet::Superseded { to, configuration });
    host.handle(now, Input::Message { from: address(2).into(), bytes: &bytes.unwrap() }).is_err()
}

/// Lets time pass until the peer counts as lost, and returns this time.
fn lose_peer(host: &mut Host) -> Duration {
    while !host.is_isolated() {
        host.handle(host.cx.now + SECOND, Input::Tick).unwrap();
    }
    host.cx.now
}

/// A delayed notice can come from a restore that the operator has since abandoned.
#[test]
fn later_timeline_stops_only_the_named_process() {
    let mut host = open(config(), TestStorage::default());
    let own = host.cx.outbox.codec().instance;
    let earlier = InstanceId { directory: 7, process: 1 };
    let now = lose_peer(&mut host);

    let stops = [(earlier, 1_000), (own, 0), (own, 1_000)]
        .map(|(to, start)| ends_for_timeline(&mut host, now, to, start));

    assert_eq!(stops, [false, false, true]);
}

#[test]
fn timeline_that_a_quorum_outlived_stays_refused() {
    let mut host = open(config(), TestStorage::default());
    let own = host.cx.outbox.codec().instance;
    assert!(!ends_for_timeline(&mut host, Duration::ZERO, own, 1_000));
    let heartbeat = Packet::Heartbeat { replica_ts: MEMBERS.zero(), sent_at: Duration::ZERO };
    let bytes = config().codec.encode(Sender::Replica(PEER), &heartbeat).unwrap();
    host.handle(6 * SECOND, Input::Message { from: address(1).into(), bytes: &bytes }).unwrap();
    let now = lose_peer(&mut host);

    let stops = [1_000, 2_000].map(|start| ends_for_timeline(&mut host, now, own, start));

    assert_eq!(stops, [false, true]);
    assert_eq!(host.status().conflicts, [(PEER, crate::wire::Conflict::OtherTimeline)]);
}

#[test]
fn last_packet_of_stopped_peer_proves_no_quorum() {
    let mut host = open(config(), TestStorage::default());
    let own = host.cx.outbox.codec().instance;
    assert!(!ends_for_timeline(&mut host, Duration::ZERO, own, 1_000));
    let heartbeat = Packet::Heartbeat { replica_ts: MEMBERS.zero(), sent_at: Duration::ZERO };
    deliver(&mut host, Sender::Replica(PEER), &heartbeat).unwrap();

    let now = lose_peer(&mut host);

    assert!(ends_for_timeline(&mut host, now, own, 1_000));
}

#[test]
fn report_for_another_member_stops_nobody() {
    let secret = chinwag_proto::membership::ClusterSecret::new([7; 24]);
    let codec = crate::wire::Codec { secret: Some(secret), ..config().codec };
    let mut host = open(config(), TestStorage::default());
    host.cx.outbox.set_issuer(Some(secret), codec.timeline);
    let report = Packet::HeartbeatReply(crate::wire::PeerReport {
        clock: None,
        has_quorum: true,
        replica_ts: MEMBERS.zero().with(PEER, 1),
        value_ts: MEMBERS.zero(),
        digests: Vec::new(),
        promises: Default::default(),
        moved: Vec::new(),
        overdue: Vec::new(),
    });
    let flow = host.peers.flow(PEER, &MEMBERS.zero());

    let stops = [2, 0].map(|to| {
        let bytes =
            codec.encode_for_peer(PEER, ReplicaId(to), &report, || flow.clone(), Vec::new());
        host.handle(MS, Input::Message { from: address(1).into(), bytes: &bytes.unwrap() }).is_err()
    });

    assert_eq!(stops, [false, true]);
}

#[test]
fn rejection_counts_only_for_the_process_that_it_names() {
    let mut host = open(config(), TestStorage::default());
    host.peers = Peers::new(&config(), 1, Duration::ZERO);
    let earlier = InstanceId { directory: 7, process: 1 };
    let reason = Rejection::SecondProcess;

    let stops = [earlier, host.cx.outbox.codec().instance].map(|to| {
        let rejected = Packet::Rejected { to, reason, other: None };
        deliver(&mut host, Sender::Replica(PEER), &rejected).is_err()
    });

    assert_eq!(stops, [false, true]);
}
