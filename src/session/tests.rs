use super::*;
use crate::{
    protocol::{Membership, Update},
    services::Counter,
    wire::ClusterId,
};

const START: Duration = Duration::ZERO;
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the settings for a cluster of one replica, which has this port.
pub(crate) fn setup(port: Option<u16>) -> ClientSetup {
    ClientSetup {
        front_end: ClientId(1),
        incarnation: 0,
        codec: Codec::new(ClusterId(7), Membership::of(1)),
        earlier: Vec::new(),
        replicas: vec![port.map(address)],
        retry_after: Duration::from_millis(200),
        give_up_after: TIMEOUT,
        sending: RequestPolicy::default(),
    }
}

fn address(port: u16) -> SocketAddr {
    ([127, 0, 0, 1], port).into()
}

fn session(port: Option<u16>) -> Session<Counter> {
    Session::new(setup(port), Membership::of(1).zero())
}

fn transmits(session: &mut Session<Counter>) -> Vec<Transmit> {
    std::iter::from_fn(|| session.poll_transmit()).collect()
}

fn sent_updates(session: &mut Session<Counter>) -> Vec<Update<Counter>> {
    let codec = session.setup.codec;
    let update = |transmit: Transmit| match codec.decode(&transmit.bytes).unwrap().1 {
        Packet::Message(Message::Update(update)) => Some(update),
        _ => None,
    };
    transmits(session).into_iter().filter_map(update).collect()
}

fn reply(session: &mut Session<Counter>, message: Message<Counter>) {
    let bytes =
        session.setup.codec.encode(Sender::Replica(ReplicaId(0)), &Packet::Message(message));
    session.handle_datagram(START, &bytes.unwrap());
}

fn acknowledge(session: &mut Session<Counter>, id: RequestId) {
    reply(session, Message::UpdateReply { id, ts: Timestamp::from_iter([1]), decided: None });
}

fn error(session: &mut Session<Counter>) -> ClientError {
    session.poll_completion().unwrap().result.unwrap_err()
}

/// Returns a session whose update was sent and then cancelled, and the identifier of this update.
fn session_with_abandoned_update() -> (Session<Counter>, RequestId) {
    let mut session = session(Some(1));
    let operation = session.submit(START, Operation::Update(1)).unwrap();
    session.cancel(START, operation);
    let ClientError::OutcomeUnknown { id, .. } = error(&mut session) else { panic!("it was sent") };
    transmits(&mut session);
    (session, id)
}

#[test]
fn open_request_follows_a_new_address_at_once() {
    let mut session = session(Some(1));
    session.submit(START, Operation::Query(())).unwrap();
    transmits(&mut session);

    for port in [1, 2] {
        session.handle_lookup(START, ReplicaId(0), "rm0:7400".into(), Some(address(port)));
    }

    let receivers: Vec<_> = transmits(&mut session).iter().map(|transmit| transmit.to).collect();
    assert_eq!(receivers, [address(2)]);
}

#[test]
fn request_fails_at_once_without_any_address() {
    let mut session = session(None);
    session.submit(START, Operation::Query(())).unwrap();
    assert!(session.poll_completion().is_none(), "the lookup is in progress");

    session.handle_lookup(START, ReplicaId(0), "rm0:7400".into(), None);

    assert!(matches!(error(&mut session), ClientError::NoAddress(names) if names == ["rm0:7400"]));
}

/// Otherwise, a program that posts updates would use a whole processor, and never read its socket.
#[test]
fn session_sleeps_after_no_replica_had_room() {
    let mut session = session(Some(1));
    session.submit(START, Operation::Persistent(1)).unwrap();
    let id = sent_updates(&mut session)[0].id;

    reply(&mut session, Message::Refused { id, reason: Refusal::LogFull });
    // This copy makes the outcome unknown, so the update stays in progress.
    session.handle_lookup(START, ReplicaId(0), "rm0:7400".into(), Some(address(2)));

    for _ in 0..10 {
        let now = session.next_deadline().unwrap();
        session.handle_timeout(now);
        assert!(session.next_deadline().unwrap() > now, "{now:?}");
    }
}

#[test]
fn cancelled_update_in_the_queue_is_never_sent() {
    let mut session = session(Some(1));
    let [query, cancelled, _] = [Operation::Query(()), Operation::Update(1), Operation::Update(2)]
        .map(|operation| session.submit(START, operation).unwrap());

    session.cancel(START, cancelled);
    session.cancel(START, query);

    assert!(matches!(error(&mut session), ClientError::EarlierUpdatePending));
    assert!(matches!(error(&mut session), ClientError::TimedOut));
    let sent: Vec<_> = sent_updates(&mut session).iter().map(|update| update.op).collect();
    assert_eq!(sent, [2]);
}

#[test]
fn update_that_expires_with_its_predecessor_is_not_sent() {
    let mut session = session(Some(1));
    session.submit(START, Operation::Query(())).unwrap();
    session.submit(START, Operation::Update(1)).unwrap();

    session.handle_timeout(TIMEOUT);

    assert_eq!(sent_updates(&mut session), []);
    assert!(error(&mut session).had_no_effect() && error(&mut session).had_no_effect());
}

#[test]
fn later_update_depends_on_an_abandoned_one() {
    let (mut session, abandoned) = session_with_abandoned_update();
    session.submit(START, Operation::Update(2)).unwrap();
    assert_eq!(sent_updates(&mut session), []);

    acknowledge(&mut session, abandoned);

    assert_eq!(sent_updates(&mut session)[0].prev, Timestamp::from_iter([1]));
    assert!(session.poll_completion().is_none(), "the abandoned update has had its completion");
}

#[test]
fn abandoned_update_that_fails_for_good_blocks_nothing() {
    let (mut session, id) = session_with_abandoned_update();
    session.submit(START, Operation::Update(2)).unwrap();

    reply(&mut session, Message::Refused { id, reason: Refusal::ServiceFailed });

    assert_eq!(sent_updates(&mut session)[0].op, 2);
}

#[test]
fn flush_ends_with_the_abandoned_update() {
    let (mut session, abandoned) = session_with_abandoned_update();
    session.submit(START, Operation::Flush).unwrap();
    assert!(session.poll_completion().is_none());

    acknowledge(&mut session, abandoned);

    assert!(matches!(session.poll_completion().unwrap().result, Ok(Output::Done)));
}

#[test]
fn full_queue_refuses_operations_until_one_ends() {
    let mut session = session(Some(1));
    let mut submit = || session.submit(START, Operation::Query(()));
    let accepted: Vec<_> = (0..OPERATIONS_MAX).map(|_| submit().unwrap()).collect();

    assert!(matches!(submit(), Err(ClientError::QueueFull)));
    session.cancel(START, accepted[0]);
    assert!(session.submit(START, Operation::Query(())).is_ok());
}

#[test]
fn new_subscription_serves_the_waiting_operation() {
    let mut session = session(Some(1));
    session.subscribe(&(), Since::Now).unwrap();
    session.submit(START, Operation::AwaitNotification).unwrap();
    transmits(&mut session);

    session.subscribe(&(), Since::Now).unwrap();
    session.handle_timeout(session.next_deadline().unwrap());

    assert_eq!(transmits(&mut session).len(), 1);
}
