use super::*;
use crate::{
    net::Found,
    protocol::{ClientId, Membership, Message, Refusal, Sender},
    services::Counter,
    session::{IdempotencyKey, RequestPolicy, Trust},
    wire::{Claim, ClusterId, Codec, Packet},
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
    let membership = Membership::of(replicas.len().try_into().unwrap());
    let setup = ClientSetup {
        front_end: ClientId(1),
        incarnation: 0,
        codec: Codec::new(ClusterId(7), membership),
        earlier: Vec::new(),
        replicas,
        retry_after: Duration::from_millis(200),
        give_up_after: Duration::from_secs(10),
        sending: RequestPolicy::default(),
    };
    Session::new(setup, membership.zero())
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
    let codec = Codec::new(ClusterId(7), Membership::of(1));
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
    let codec = Codec::new(ClusterId(7), Membership::of(2));
    for ordered in [0, 3] {
        let ts = Timestamp::from_iter([1, 2]).with(ReplicaId::SEQUENCER, ordered);
        let token: SessionToken =
            SessionToken::of(codec.cluster, &[Claim::new(None, &ts)]).to_string().parse().unwrap();
        assert_eq!(token.claims(codec, &[]).unwrap(), [Claim::new(None, &ts)]);
    }
}

#[test]
fn client_of_another_process_sends_nothing() {
    use crate::net::{self, Channel};
    let address = ([127, 0, 0, 1], 9).into();
    let mut channel = Channel::new(net::client_transport([&address]).unwrap(), None);
    channel.reserve_for(Process::OTHER);
    let mut client = Client::<Counter, _, _>::new(
        session(Some(address)).setup,
        channel,
        net::SystemClock::default(),
    );
    client.process = Process::OTHER;

    let errors = [
        client.update(1).err(),
        client.post(1).err(),
        client.query(()).err(),
        client.synchronize().err(),
        client.next_notification(Duration::ZERO).err(),
    ];

    assert!(errors.iter().all(|error| matches!(error, Some(ClientError::Forked))), "{errors:?}");
    assert!(client.transport.send(address, b"").is_err());
    assert!(client.transport.receive(&mut [0], Duration::ZERO).is_err());
}

#[test]
fn identifier_keeps_158_bits_of_a_digest() {
    let id = |number, digest| RequestId::of_key(ClientId(1), number, digest);
    let with_bit =
        |bit: usize| id(5, std::array::from_fn(|at| u8::from(at == bit / 8) << (bit % 8)));

    let all: std::collections::BTreeSet<_> = (0..256).map(with_bit).collect();

    assert_eq!(all.len(), 1 + 158);
    let same_key = id(5, [255; 32]).same_key().unwrap();
    assert!(id(4, [255; 32]) < *same_key.start() && *same_key.end() < id(6, [0; 32]));
    for id in all {
        assert!(same_key.contains(&id));
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(postcard::from_bytes(&postcard::to_allocvec(&id).unwrap()), Ok(id));
    }
    assert_eq!(size_of::<RequestId>(), 32);
}

#[test]
fn identifier_of_a_key_tells_origins_apart() {
    let key = IdempotencyKey { name: "order".into(), number: 0, operation: [1; 32] };
    let ordered = Timestamp::zero(2).with(ReplicaId::SEQUENCER, 1);
    let all = [Timestamp::from_iter([1, 0]), Timestamp::from_iter([0, 1]), ordered];

    let ids: std::collections::BTreeSet<_> =
        all.iter().map(|prev| key.identifier::<Counter>(prev)).collect();

    assert_eq!(ids.len(), 3);
}

#[test]
fn every_claim_of_a_token_is_verified() {
    let secret = crate::protocol::ClusterSecret::new([1; 24]);
    let forged = crate::protocol::ClusterSecret { key: [2; 16], ..secret };
    let seen = Timestamp::from_iter([1]);
    let claims = [secret, forged].map(|secret| Claim::new(Some(secret), &seen));

    let admitted = Trust::of(Some(secret)).admit(&claims, &seen);

    assert!(matches!(admitted, Err(SessionError::NotIssued)));
}
