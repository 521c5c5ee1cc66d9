use super::*;
use crate::{
    FrontEndId, Group, Message, Refusal, Sender,
    runtime::{ClusterId, Codec, Packet, RequestPolicy, net::resolve::Found},
    services::Counter,
};
use std::net::SocketAddr;

fn found(port: Option<u16>) -> Found {
    let address = port.map(|port| ([127, 0, 0, 1], port).into());
    Found { replica: ReplicaId(0), name: "rm0:7400".into(), address }
}

/// A session of a cluster of one replica.
fn session(address: Option<SocketAddr>) -> Session<Counter> {
    session_of(vec![address])
}

fn session_of(replicas: Vec<Option<SocketAddr>>) -> Session<Counter> {
    let group = Group::of(replicas.len() as u16);
    let setup = ClientSetup {
        front_end: FrontEndId(1),
        incarnation: 0,
        codec: Codec::new(ClusterId(7), group),
        earlier: Vec::new(),
        replicas,
        retry_after: Duration::from_millis(200),
        give_up_after: Duration::from_secs(10),
        sending: RequestPolicy::default(),
    };
    Session::new(setup, group.zero())
}

fn ports(core: &mut Session<Counter>) -> Vec<u16> {
    core.take_datagrams().into_iter().map(|(to, _)| to.port()).collect()
}

#[test]
fn open_request_follows_a_new_address_at_once() {
    let mut core = session(found(Some(1)).address);
    core.begin_query(Duration::ZERO, ()).unwrap();
    assert_eq!(ports(&mut core), [1]);

    core.found(Duration::ZERO, found(Some(1)));
    assert!(ports(&mut core).is_empty(), "it is the same address");
    core.found(Duration::ZERO, found(Some(2)));
    assert_eq!(ports(&mut core), [2]);
}

/// Otherwise, a program that posts updates would use a whole processor, and never read its socket.
#[test]
fn session_sleeps_after_no_replica_had_room() {
    let mut core = session(found(Some(1)).address);
    let id = core.update(Duration::ZERO, 1).unwrap();
    let refused = Message::<Counter>::Refused { id, reason: Refusal::LogFull };
    let codec = Codec::new(ClusterId(7), Group::of(1));
    let bytes = codec.encode(Sender::Replica(ReplicaId(0)), &Packet::Message(refused)).unwrap();
    core.handle_datagram(Duration::ZERO, &bytes);

    for _ in 0..10 {
        let now = core.wake_at().unwrap();
        core.handle_time(now);
        assert!(core.wake_at().unwrap() > now, "{now:?}");
    }
}

/// A replica that was replaced has no address.
#[test]
fn session_expects_no_answer_from_a_replica_without_address() {
    let mut core = session_of(vec![None, None]);
    for _ in 0..2 {
        core.query(Duration::ZERO, ()).unwrap();
    }
    core.handle_time(Duration::ZERO);
    assert!(!core.may_have_mail());
}

#[test]
fn request_fails_at_once_without_any_address() {
    let mut core = session(None);
    let ticket = core.begin_query(Duration::ZERO, ()).unwrap();
    assert!(core.poll(Duration::ZERO, ticket).is_none(), "the lookup is in progress");

    core.found(Duration::ZERO, found(None));
    let error = core.poll(Duration::ZERO, ticket).unwrap().unwrap_err();
    assert!(matches!(error, ClientError::NoAddress(names) if names == ["rm0:7400"]));
}

#[test]
fn token_contains_the_seen_ordered_updates() {
    let codec = Codec::new(ClusterId(7), Group::of(2));
    for ordered in [0, 3] {
        let ts = Timestamp::from_iter([1, 2]).with(ReplicaId::SEQUENCER, ordered);
        let token: SessionToken =
            SessionToken::new(codec.cluster, &ts).to_string().parse().unwrap();
        assert_eq!(token.open(codec, &[]).unwrap(), ts);
    }
}
