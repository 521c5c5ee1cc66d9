//! Tests of a session against hand-written replies: ordering, cancellation, and tokens after a restore.
//!
//! An update is *abandoned* if its caller has given up while it may still take effect. A restore from a
//! backup begins a new *timeline*, and loses the updates that the backup lacks.

mod checks;
mod members;
mod periods;

use super::*;
use crate::{
    protocol::{ServiceVTable, Update},
    replica::{
        Host, HostConfig,
        fixtures::{COUNTER, add, total},
    },
    storage::MemoryStorage,
    transport::SenderKey,
    wire::{Claim, ClusterId, Losses, ResumePoint, WatchCursor},
};
use chinwag_proto::{
    membership::{ClusterSecret, GAP_NUMBERS, Gap, Membership, Timeline, Timelines},
    node::{Limits, ReplicaNode},
};
use chinwag_service::demos::{BankAccount, BankOp, Counter};
use std::assert_matches;

const START: Duration = Duration::ZERO;
const TIMEOUT: Duration = REQUEST_TIMEOUT;

/// Returns the settings for a cluster of one replica, which has this port.
pub(crate) fn setup(port: Option<u16>) -> ClientSetup {
    let codec = Codec::new(ClusterId(7), Membership::new(1), COUNTER);
    ClientSetup::new(ClientId(1), codec, vec![port.map(address)]).sequential()
}

fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn session(port: Option<u16>) -> Session {
    Session::new(setup(port), Membership::new(1).zero())
}

/// Returns the status of a single replica without updates.
pub(crate) fn empty_status() -> Status {
    let node = ReplicaNode::new(ReplicaId(0), Membership::new(1));
    let config = HostConfig { grace: Duration::ZERO, ..HostConfig::new(node, setup(None).codec) };
    Host::open(config, MemoryStorage::default(), (), START).unwrap().status()
}

fn transmits(session: &mut Session) -> Vec<Transmit> {
    std::iter::from_fn(|| session.poll_transmit()).collect()
}

fn sent_updates(session: &mut Session) -> Vec<Update> {
    let codec = session.setup.codec;
    let update = |transmit: Transmit| match codec.decode(&transmit.bytes).unwrap().1 {
        Packet::Message(Message::Update(update)) => Some(update),
        _ => None,
    };
    transmits(session).into_iter().filter_map(update).collect()
}

fn reply(session: &mut Session, message: Message) {
    let bytes =
        session.setup.codec.encode(Sender::Replica(ReplicaId(0)), &Packet::Message(message));
    session.handle_message(START, None, &bytes.unwrap());
}

fn acknowledge(session: &mut Session, id: RequestId) {
    reply(session, Message::UpdateReply { id, ts: Timestamp::from_iter([1]), decided: None });
}

fn error(session: &mut Session) -> ClientError {
    session.poll_completion().unwrap().result.unwrap_err()
}

/// Returns a session whose update was sent and then cancelled, and the identifier of this update.
fn session_with_abandoned_update() -> (Session, RequestId) {
    let mut session = session(Some(1));
    let operation = session.submit(START, Operation::Update(add(1))).unwrap();
    session.cancel(START, operation);
    let ClientError::OutcomeUnknown { id, .. } = error(&mut session) else { panic!("not sent") };
    transmits(&mut session);
    (session, id)
}

#[test]
fn restart_forgets_an_abandoned_update() {
    let (mut session, _) = session_with_abandoned_update();

    session.restart(START, ClientId(1));

    assert_eq!(session.next_deadline(), None);
}

#[test]
fn open_request_follows_a_new_address_at_once() {
    let mut session = session(Some(1));
    session.submit(START, Operation::Query(total())).unwrap();
    transmits(&mut session);

    for port in [1, 2] {
        session.handle_lookup(START, 0, "rm0:7400".into(), Some(address(port)));
    }

    let receivers: Vec<_> = transmits(&mut session).iter().map(|transmit| transmit.to).collect();
    assert_eq!(receivers, [address(2)]);
}

#[test]
fn only_the_default_timeout_grows_with_the_round_trip() {
    let fails_at = |prepare: fn(&mut Session)| {
        let setup = ClientSetup { allows_for_distance: true, ..setup(Some(1)) };
        let mut session = Session::new(setup, Membership::new(1).zero());
        prepare(&mut session);
        session.submit(START, Operation::Query(total())).unwrap();
        session.measure_links(|_| {
            Some(Link { round_trip: Duration::from_secs(1), ..Link::default() })
        });

        loop {
            let now = session.next_deadline().unwrap();
            session.handle_timeout(now);
            if session.poll_completion().is_some() {
                assert_eq!(session.timeout(), now);
                return now;
            }
        }
    };

    assert_eq!(fails_at(|_| {}), TIMEOUT + Duration::from_secs(20));
    assert_eq!(fails_at(|session| session.set_timeout(TIMEOUT)), TIMEOUT);
}

#[test]
fn request_fails_at_once_without_any_address() {
    let mut session = session(None);
    session.submit(START, Operation::Query(total())).unwrap();
    assert!(session.poll_completion().is_none(), "the lookup is in progress");

    session.handle_lookup(START, 0, "rm0:7400".into(), None);

    assert_matches!(error(&mut session), ClientError::NoAddress(names) if names == ["rm0:7400"]);
}

#[test]
fn cancelled_update_in_the_queue_is_never_sent() {
    let mut session = session(Some(1));
    let [query, cancelled, _] =
        [Operation::Query(total()), Operation::Update(add(1)), Operation::Update(add(2))]
            .map(|operation| session.submit(START, operation).unwrap());

    session.cancel(START, cancelled);
    session.cancel(START, query);

    assert_matches!(error(&mut session), ClientError::EarlierUpdatePending);
    assert_matches!(error(&mut session), ClientError::TimedOut { .. });
    let sent: Vec<_> = sent_updates(&mut session).iter().map(|update| update.op.clone()).collect();
    assert_eq!(sent, [add(2)]);
}

#[test]
fn update_that_expires_with_its_predecessor_is_not_sent() {
    let mut session = session(Some(1));
    session.submit(START, Operation::Query(total())).unwrap();
    session.submit(START, Operation::Update(add(1))).unwrap();

    session.handle_timeout(TIMEOUT);

    assert_eq!(sent_updates(&mut session), []);
    assert!(error(&mut session).had_no_effect() && error(&mut session).had_no_effect());
}

#[test]
fn later_update_depends_on_an_abandoned_one() {
    let (mut session, abandoned) = session_with_abandoned_update();
    session.submit(START, Operation::Update(add(2))).unwrap();
    assert_eq!(sent_updates(&mut session), []);

    acknowledge(&mut session, abandoned);

    assert_eq!(sent_updates(&mut session)[0].prev, Timestamp::from_iter([1]));
    assert!(session.poll_completion().is_none(), "the abandoned update has had its completion");
}

#[test]
fn shared_session_waits_only_for_an_unknown_outcome_of_its_own_order() {
    // Returns how many messages a later withdrawal (ordered) and deposit (causal) send immediately, and how
    // many follow when `first` is acknowledged.
    let sent_after = |first: BankOp, is_abandoned: bool| {
        let codec = Codec::new(
            ClusterId(7),
            Membership::new(1),
            ServiceVTable::for_service::<BankAccount>(),
        );
        let setup = ClientSetup { codec, is_shared: true, ..setup(Some(1)) };
        let mut session = Session::new(setup, codec.membership.zero());
        let submit = |session: &mut Session, op| {
            let id =
                session.submit(START, Operation::Update(ErasedOp::new::<BankAccount>(op))).unwrap();
            (id, sent_updates(session))
        };

        let (operation, first) = submit(&mut session, first);
        if is_abandoned {
            session.cancel(START, operation);
        }

        let later =
            [BankOp::Withdraw(1), BankOp::Deposit(1)].map(|op| submit(&mut session, op).1.len());
        acknowledge(&mut session, first[0].id);
        (later, sent_updates(&mut session).len())
    };

    assert_eq!(sent_after(BankOp::Withdraw(1), false), ([1, 1], 0));
    assert_eq!(sent_after(BankOp::Withdraw(1), true), ([0, 1], 1));
    assert_eq!(sent_after(BankOp::Deposit(1), true), ([0, 0], 2));
}

/// Returns a shared session with two more updates than it may have in flight, and the updates that it has
/// sent.
fn session_with_held_updates() -> (Session, Vec<Update>) {
    let setup = ClientSetup { is_shared: true, ..setup(Some(1)) };
    let mut session = Session::new(setup, Membership::new(1).zero());
    for amount in 0..i64::try_from(Limits::STANDARD.in_flight).unwrap() + 2 {
        session.submit(START, Operation::Update(add(amount))).unwrap();
    }
    let sent = sent_updates(&mut session);
    (session, sent)
}

#[test]
fn held_updates_are_sent_in_their_order() {
    let (mut session, sent) = session_with_held_updates();

    acknowledge(&mut session, sent[0].id);

    let next: Vec<_> = sent_updates(&mut session).into_iter().map(|update| update.op).collect();
    assert_eq!(sent.len(), Limits::STANDARD.in_flight);
    assert_eq!(next, [add(sent.len().try_into().unwrap())]);
}

#[test]
fn held_update_fails_if_its_reply_would_be_late() {
    let (mut session, sent) = session_with_held_updates();
    let reply =
        Message::UpdateReply { id: sent[0].id, ts: Timestamp::from_iter([1]), decided: None };
    let bytes = session.setup.codec.encode_message(Sender::Replica(ReplicaId(0)), &reply).unwrap();

    session.handle_message(TIMEOUT * 3 / 4, None, &bytes);

    assert_eq!(sent_updates(&mut session), []);
    assert!(session.poll_completion().unwrap().result.is_ok());
    assert_matches!(error(&mut session), ClientError::Refused(Refusal::Overloaded));
}

#[test]
fn ordered_update_waits_longer_at_a_busy_replica() {
    let retried_at = [BankOp::Deposit(1), BankOp::Withdraw(1)].map(|op| {
        let service = ServiceVTable::for_service::<BankAccount>();
        let codec = Codec::new(ClusterId(7), Membership::new(1), service);
        let mut session =
            Session::new(ClientSetup { codec, ..setup(Some(1)) }, codec.membership.zero());
        session.measure_links(|_| Some(Link { delay: Duration::from_secs(1), ..Link::default() }));
        session.submit(START, Operation::Update(ErasedOp::new::<BankAccount>(op))).unwrap();
        transmits(&mut session);
        assert_eq!(session.awaited_busy_replicas(), [address(1)]);

        loop {
            let now = session.next_deadline().unwrap();
            session.handle_timeout(now);
            if !transmits(&mut session).is_empty() {
                return now.as_secs();
            }
        }
    });

    assert_eq!(retried_at, [3, 9]);
}

#[test]
fn poll_at_a_busy_replica_is_not_repeated() {
    let polls = [Duration::ZERO, TIMEOUT / 10].map(|delay| {
        let mut session = session(Some(1));
        session.measure_links(|_| Some(Link { delay, ..Link::default() }));
        session.subscribe(&total(), Since::Now).unwrap();
        session.submit(START, Operation::AwaitNotification).unwrap();
        transmits(&mut session);

        session.handle_timeout(session.next_deadline().unwrap());
        transmits(&mut session).len()
    });

    assert_eq!(polls, [1, 0]);
}

/// Returns a session whose poll has had one timeout, while a large reply was on its way.
fn session_with_a_poll_in_transit() -> (Session, OperationId) {
    let mut session = session(Some(1));
    session.subscribe(&total(), Since::Now).unwrap();
    let wait = session.submit(START, Operation::AwaitNotification).unwrap();
    transmits(&mut session);

    session.measure_links(|_| Some(Link { is_receiving: true, ..Link::default() }));
    session.handle_timeout(session.next_deadline().unwrap());
    assert!(transmits(&mut session).is_empty());
    (session, wait)
}

/// The links are measured only before a timeout. A deadline that moved with each wait would never be reached,
/// and the subscriber would stay at a dead replica.
#[test]
fn short_waits_do_not_postpone_the_timeout_of_a_poll() {
    let (mut session, wait) = session_with_a_poll_in_transit();
    let deadline = session.next_deadline().unwrap();

    let now = deadline - Duration::from_millis(1);
    session.cancel(now, wait);
    session.submit(now, Operation::AwaitNotification).unwrap();

    assert_eq!(session.next_deadline(), Some(deadline));
}

#[test]
fn overdue_poll_is_judged_by_a_new_measurement() {
    let polls = [true, false].map(|is_receiving| {
        let (mut session, wait) = session_with_a_poll_in_transit();
        let now = session.next_deadline().unwrap() + TIMEOUT;
        session.cancel(START, wait);
        session.submit(now, Operation::AwaitNotification).unwrap();
        assert!(session.next_deadline().unwrap() <= now);

        session.measure_links(|_| Some(Link { is_receiving, ..Link::default() }));
        session.handle_timeout(now);
        transmits(&mut session).len()
    });

    assert_eq!(polls, [0, 1]);
}

#[test]
fn permanently_refused_abandoned_update_blocks_nothing() {
    let (mut session, id) = session_with_abandoned_update();
    session.submit(START, Operation::Update(add(2))).unwrap();

    reply(&mut session, Message::Refused { id, reason: Refusal::ServiceFailed });

    assert_eq!(sent_updates(&mut session)[0].op, add(2));
}

#[test]
fn flush_ends_with_the_abandoned_update() {
    let (mut session, abandoned) = session_with_abandoned_update();
    session.submit(START, Operation::Flush).unwrap();
    assert!(session.poll_completion().is_none());

    acknowledge(&mut session, abandoned);

    assert_matches!(session.poll_completion().unwrap().result, Ok(Output::Done));
}

#[test]
fn flush_retries_an_update_that_its_only_replica_refused() {
    let (mut session, id) = session_with_abandoned_update();
    session.set_route(Route::Only(ReplicaId(0)));
    reply(&mut session, Message::Refused { id, reason: Refusal::Overloaded });

    session.submit(START, Operation::Flush).unwrap();
    acknowledge(&mut session, id);

    assert_matches!(session.poll_completion().unwrap().result, Ok(Output::Done));
}

#[test]
fn full_queue_refuses_operations_until_one_ends() {
    let mut session = session(Some(1));
    let mut submit = || session.submit(START, Operation::Query(total()));
    let accepted: Vec<_> = (0..OPERATIONS_MAX).map(|_| submit().unwrap()).collect();

    assert_matches!(submit(), Err(ClientError::QueueFull));
    session.cancel(START, accepted[0]);
    assert!(session.submit(START, Operation::Query(total())).is_ok());
}

#[test]
fn new_subscription_serves_the_waiting_operation() {
    let mut session = session(Some(1));
    session.subscribe(&total(), Since::Now).unwrap();
    session.submit(START, Operation::AwaitNotification).unwrap();
    transmits(&mut session);

    session.subscribe(&total(), Since::Now).unwrap();
    session.handle_timeout(session.next_deadline().unwrap());

    assert_eq!(transmits(&mut session).len(), 1);
}

/// The update number at which the restored timeline starts. Its backup contains the first 5 updates.
const RESTORED: u64 = 1_000;

fn secret() -> ClusterSecret {
    ClusterSecret::new([1; 24])
}

fn timeline_at(start: u64) -> Timeline {
    Timeline { start, random: 0 }
}

/// Returns the token of a session that has seen `count` updates, in the timeline that starts at `timeline`.
fn token(timeline: u64, count: u64) -> SessionToken {
    let claim = Claim::new(&Timestamp::from_iter([count]))
        .in_timeline(timeline_at(timeline))
        .signed(Some(secret()));
    SessionToken::from_claims(ClusterId(7), &[claim])
}

/// Delivers a packet from the cluster in this timeline.
fn reply_in(timeline: u64, session: &mut Session, packet: &Packet) {
    let codec =
        Codec { secret: Some(secret()), timeline: timeline_at(timeline), ..session.setup.codec };
    session.handle_message(
        START,
        None,
        &codec.encode(Sender::Replica(ReplicaId(0)), packet).unwrap(),
    );
}

/// Delivers an arbitrary reply from the restored cluster, and then its list of losses if the session asks for
/// it.
fn contact_restored_cluster(session: &mut Session) {
    let id = session.requests.dispatcher().id(99);
    reply_in(RESTORED, session, &Packet::AnswerTooLarge { id, bytes: 0 });

    let codec = session.setup.codec;
    let asks = |sent: &Transmit| codec.decode(&sent.bytes).unwrap().1 == Packet::LossesRequest;
    if transmits(session).iter().any(asks) {
        reply_in(RESTORED, session, &losses_after(&[(5, RESTORED)]));
    }
}

/// Returns a session that has seen this number of updates before the restore.
fn session_before_the_restore(count: u64) -> Session {
    let mut session = session(Some(1));
    session.merge_token(&token(0, count)).unwrap();
    reply_in(0, &mut session, &losses_after(&[]));
    session.check_tokens().unwrap();
    session
}

#[test]
fn newer_token_does_not_hide_lost_updates() {
    let mut session = session_before_the_restore(6);

    session.merge_token(&token(RESTORED, RESTORED + 1)).unwrap();
    contact_restored_cluster(&mut session);

    assert_matches!(session.check_tokens(), Err(SessionError::Lost));
    session.submit(START, Operation::Update(add(1))).unwrap();
    assert_eq!(sent_updates(&mut session), []);
}

#[test]
fn newer_token_does_not_hide_the_update_of_a_lost_member() {
    let gap = Gap { origin: ReplicaId(0), last: 5, end: 5 + GAP_NUMBERS };
    let losses = Losses { gaps: vec![gap], known: vec![gap.end], ..Losses::default() };

    let are_lost = [[5, gap.end], [6, gap.end], [gap.end, 6]].map(|[first, second]| {
        let mut session = session_before_the_restore(first);
        session.merge_token(&token(0, second)).unwrap();
        // This replica does not know the gap yet.
        reply_in(0, &mut session, &losses_after(&[]));
        reply_in(0, &mut session, &Packet::Losses(losses.clone()));
        session.check_tokens().is_err()
    });

    assert_eq!(are_lost, [false, true, true]);
}

#[test]
fn newer_session_does_not_hide_a_lost_token() {
    let mut session = session(Some(1));
    session.merge_token(&token(RESTORED, RESTORED + 1)).unwrap();
    contact_restored_cluster(&mut session);

    session.merge_token(&token(0, 6)).unwrap();
    contact_restored_cluster(&mut session);

    assert_matches!(session.check_tokens(), Err(SessionError::Lost));
}

#[test]
fn adopted_context_does_not_hide_lost_updates() {
    let mut newer = session(Some(1));
    newer.merge_token(&token(RESTORED, RESTORED + 1)).unwrap();
    contact_restored_cluster(&mut newer);
    let mut session = session_before_the_restore(6);

    session.adopt(&newer.delegate().unwrap());
    contact_restored_cluster(&mut session);

    assert_eq!(session.seen(), newer.seen());
    assert_matches!(session.check_tokens(), Err(SessionError::Lost));
}

#[test]
fn session_within_the_backup_continues_in_the_new_timeline() {
    let mut session = session_before_the_restore(5);

    contact_restored_cluster(&mut session);

    session.check_tokens().unwrap();
    assert_eq!(session.token(), token(RESTORED, 5));
}

#[test]
fn reply_from_before_the_restore_acknowledges_nothing() {
    let mut session = session_before_the_restore(5);
    contact_restored_cluster(&mut session);
    session.submit(START, Operation::Update(add(1))).unwrap();
    let id = sent_updates(&mut session)[0].id;

    let late = Message::UpdateReply { id, ts: Timestamp::from_iter([6]), decided: None };
    reply_in(0, &mut session, &Packet::Message(late));

    assert!(session.poll_completion().is_none());
}

/// Returns the list of losses after these restores. Each pair has the number of updates in the backup, and
/// the start of the new timeline.
fn losses_after(restores: &[(u64, u64)]) -> Packet {
    let mut timelines = Timelines::default();
    for (kept, start) in restores {
        timelines.begin(timeline_at(*start), Timestamp::from_iter([*kept]));
    }
    Packet::Losses(Losses { timelines, ..Losses::default() })
}

#[test]
fn token_is_checked_although_another_one_waits_for_its_verification() {
    let mut session = session_before_the_restore(5);

    session.merge_token(&token(RESTORED, RESTORED + 1)).unwrap();
    session.merge_token(&token(0, 6)).unwrap();
    contact_restored_cluster(&mut session);

    assert_matches!(session.check_tokens(), Err(SessionError::Lost));
}

#[test]
fn outdated_restores_do_not_hide_the_loss_in_a_later_one() {
    let mut session = session_before_the_restore(5);
    contact_restored_cluster(&mut session);
    session.merge_token(&token(RESTORED, RESTORED + 2)).unwrap();
    let second = 2 * RESTORED;

    let id = session.requests.dispatcher().id(99);
    reply_in(second, &mut session, &Packet::AnswerTooLarge { id, bytes: 0 });
    let restores = [(5, RESTORED), (RESTORED + 1, second)];
    reply_in(second, &mut session, &losses_after(&restores));

    assert_matches!(session.check_tokens(), Err(SessionError::Lost));
}

#[test]
fn later_restore_does_not_hide_the_loss_in_an_earlier_one() {
    let mut session = session_before_the_restore(6);
    let second = 2 * RESTORED;

    let restores = [(5, RESTORED), (RESTORED + 1, second)];
    reply_in(second, &mut session, &losses_after(&restores));

    assert_matches!(session.check_tokens(), Err(SessionError::Lost));
}

/// With the old status, a catch-up would merge lost updates into a session of the new timeline.
#[test]
fn status_from_before_the_restore_is_forgotten() {
    let mut session = session_before_the_restore(5);
    session.submit(START, Operation::CatchUp(None, Scope::Cluster)).unwrap();
    let sent = transmits(&mut session);
    let request = session.setup.codec.decode(&sent[0].bytes);
    let Packet::StatusRequest { round, .. } = request.unwrap().1 else { panic!("wrong packet") };
    let status = Status { replica_ts: Timestamp::from_iter([7]), ..empty_status() };
    reply_in(0, &mut session, &Packet::Status(round, status.into()));
    assert!(session.replicas.status(Contact(0)).is_some());

    contact_restored_cluster(&mut session);

    assert!(session.replicas.status(Contact(0)).is_none());
}

/// Without the timeline in the cursor, each notification from a restored cluster would cost an extra round
/// trip.
#[test]
fn cursor_names_its_timeline() {
    let codec =
        Codec { secret: Some(secret()), timeline: timeline_at(RESTORED), ..setup(None).codec };
    let resume_point =
        ResumePoint { ts: Timestamp::from_iter([RESTORED + 1]), answer: 0, last_key: None };

    let cursor = WatchCursor::new(codec, &resume_point);

    assert_eq!(*cursor.session(), token(RESTORED, RESTORED + 1));
}

#[test]
fn reply_from_before_the_restore_refutes_no_token() {
    let mut session = session_before_the_restore(5);
    session.merge_token(&token(RESTORED, RESTORED + 1)).unwrap();
    session.submit(START, Operation::Query(total())).unwrap();

    reply_in(0, &mut session, &losses_after(&[]));

    assert!(session.poll_completion().is_none());
    assert_matches!(session.check_tokens(), Err(SessionError::Unverified));
}

#[test]
fn session_of_an_undone_timeline_gets_a_definite_error() {
    let mut session = session(Some(1));
    session.merge_token(&token(RESTORED, RESTORED + 1)).unwrap();
    let earlier = Issuer { secret: secret(), timeline: Timeline::FIRST };
    let seen = session.seen().clone();

    let verdicts = [1, 2, 9]
        .map(|seconds| session.verifier.on_reply(Duration::from_secs(seconds), earlier, &seen));

    assert_eq!(
        verdicts,
        [Verdict::Outdated, Verdict::Outdated, Verdict::Refuted(Refusal::Restored)]
    );
}

#[test]
fn new_session_returns_to_an_earlier_timeline_only_after_a_silence() {
    let mut session = session(Some(1));
    contact_restored_cluster(&mut session);
    let earlier = Issuer { secret: secret(), timeline: Timeline::FIRST };
    let seen = session.seen().clone();

    let verdicts = [1, 60]
        .map(|seconds| session.verifier.on_reply(Duration::from_secs(seconds), earlier, &seen));

    assert_eq!(verdicts, [Verdict::Outdated, Verdict::Accepted]);
}

#[test]
fn earlier_update_of_a_lost_session_ends_and_hides_nothing() {
    let mut session = session_before_the_restore(5);
    session.submit(START, Operation::Persistent(add(1))).unwrap();
    let id = sent_updates(&mut session)[0].id;
    session.merge_token(&token(0, 6)).unwrap();
    contact_restored_cluster(&mut session);

    let reply =
        Message::UpdateReply { id, ts: Timestamp::from_iter([RESTORED + 1]), decided: None };
    reply_in(RESTORED, &mut session, &Packet::Message(reply));
    contact_restored_cluster(&mut session);

    assert!(session.poll_completion().unwrap().result.is_ok());
    assert_matches!(session.check_tokens(), Err(SessionError::Lost));
}

#[test]
fn read_replica_cannot_send_more_than_an_answer() {
    let session = session(Some(1));
    let codec = session.setup.codec;
    let id = RequestId { client: ClientId(1), serial: Default::default() };
    let reply = Packet::PollReply { id, result: vec![0; codec.answer_bytes_max()] };
    let bytes = codec.encode(Sender::Replica(ReplicaId(0)), &reply).unwrap();

    let is_decoded = |role| {
        let from = Address { key: SenderKey { id: 1, role }, ..address(1).into() };
        session.decode(from, &bytes).is_some()
    };

    assert_eq!([KeyRole::Member, KeyRole::ReadReplica].map(is_decoded), [true, false]);
}

/// Returns a shared session of a bank, and the identifier of its update `op`, which was sent and then
/// cancelled.
fn bank_session_with_abandoned(op: BankOp) -> (Session, RequestId) {
    let service = ServiceVTable::for_service::<BankAccount>();
    let codec = Codec::new(ClusterId(7), Membership::new(1), service);
    let setup = ClientSetup { codec, is_shared: true, ..setup(Some(1)) };
    let mut session = Session::new(setup, codec.membership.zero());

    let update = Operation::Update(ErasedOp::new::<BankAccount>(op));
    let operation = session.submit(START, update).unwrap();
    session.cancel(START, operation);
    let ClientError::OutcomeUnknown { id, .. } = error(&mut session) else { panic!("not sent") };
    transmits(&mut session);
    (session, id)
}

#[test]
fn flush_of_an_ordered_update_delays_no_causal_one() {
    let (mut session, _) = bank_session_with_abandoned(BankOp::Withdraw(1));
    session.submit(START, Operation::Flush).unwrap();

    let deposit = ErasedOp::new::<BankAccount>(BankOp::Deposit(1));
    session.submit(START, Operation::Update(deposit)).unwrap();

    assert_eq!(sent_updates(&mut session).len(), 1);
    assert!(session.poll_completion().is_none(), "the flush still waits");
}

#[test]
fn flush_ignores_an_abandoned_fence() {
    let (mut session, _) = bank_session_with_abandoned(BankAccount::fence().unwrap());

    session.submit(START, Operation::Flush).unwrap();

    assert!(session.poll_completion().is_some_and(|flush| flush.result.is_ok()));
}

#[test]
fn update_is_retracted_even_during_a_flush() {
    let (mut session, id) = bank_session_with_abandoned(BankOp::Deposit(1));
    session.submit(START, Operation::Flush).unwrap();

    session.retract(START, id);

    assert!(session.state().in_flight.is_empty());
    assert!(session.poll_completion().is_some_and(|flush| flush.result.is_ok()));
}

#[test]
fn explanation_counts_only_for_its_own_refusal() {
    use crate::wire::Explanation;

    for (case, is_for_another, reason, expected) in [
        ("own", false, Refusal::Invalid, "invalid operation, without effect: too much"),
        ("other request", true, Refusal::Invalid, "refused, without effect: the service finds"),
        ("other refusal", false, Refusal::KeyReused, "refused, without effect: another update has"),
    ] {
        let mut session = session(Some(9));
        session.submit(START, Operation::Update(ErasedOp::new::<Counter>(1))).unwrap();
        let id = sent_updates(&mut session)[0].id;
        let mut explained = id;
        explained.serial.number += u64::from(is_for_another);

        let packet = Packet::Explanation(explained, Explanation::from_service("too much".into()));
        let bytes = session.setup.codec.encode(Sender::Replica(ReplicaId(0)), &packet).unwrap();
        session.handle_message(START, None, &bytes);
        reply(&mut session, Message::Refused { id, reason });

        let text = error(&mut session).to_string();
        assert!(text.starts_with(expected), "{case}: {text}");
    }
}
