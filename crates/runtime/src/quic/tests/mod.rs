//! Tests the QUIC transport with real sockets on loopback: who may connect, how messages are delivered, and
//! which limits restrain a hostile endpoint.

mod handshakes;

use super::{
    endpoint::{Endpoint, split_channel},
    streams::{Budget, CLIENT_BYTES_MAX, GUARANTEED_BYTES, SHORT_BYTES_MAX},
    *,
};
use crate::{
    net::STOP_POLL,
    telemetry::DiskWatch,
    tls::{KeyFile, KeyRing, Role},
};
use chinwag_node::{
    protocol::{Message, ServiceVTable},
    transport::{Address, CongestionControl, KeyRole, RESPONSE_TIMEOUT, SenderKey, Transport},
    wire::{ClusterId, Codec, LinkError, Packet, payload::Kind},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, ReplicaId},
    membership::Membership,
};
use chinwag_service::demos::Counter;
use std::{
    net::{SocketAddr, UdpSocket},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};
use tempfile::TempDir;

/// The timeout for every expected event. After it, the test fails.
const TIMEOUT: Duration = Duration::from_secs(60);
const REQUEST_BYTES_MAX: usize = 1 << 20;
const CODEC: Codec =
    Codec::new(ClusterId(7), Membership::new(2), ServiceVTable::for_service::<Counter>());

/// The ring of a cluster, and a directory for its files.
struct Keys(KeyRing, TempDir);

impl Keys {
    fn new() -> Self {
        Self(KeyRing::generate().unwrap(), tempfile::tempdir().unwrap())
    }

    fn write(&self, ring: &KeyRing, name: &str) -> PathBuf {
        let path = self.1.path().join(name);
        ring.write(&path).unwrap();
        path
    }

    fn replica_key(&self) -> Option<KeyFile> {
        Some(KeyFile::open(&self.write(&self.0, "ring"), Role::Replica).unwrap())
    }

    fn client_key(&self) -> Option<KeyFile> {
        Some(
            KeyFile::open(&self.write(&self.0.for_clients().unwrap(), "clients"), Role::Client)
                .unwrap(),
        )
    }

    fn issue(&mut self, name: &str) -> Option<KeyFile> {
        self.issue_as(name, KeyRole::Client)
    }

    fn issue_as(&mut self, name: &str, role: KeyRole) -> Option<KeyFile> {
        let ring = self.0.issue(name, role).unwrap();
        Some(KeyFile::open(&self.write(&ring, name), Role::Client).unwrap())
    }
}

fn replica(keys: Option<KeyFile>) -> ReplicaTransport {
    let congestion_control = CongestionControl::Cubic;
    let request_bytes_max = REQUEST_BYTES_MAX;
    let options = ReplicaOptions { id: ReplicaId(0), keys, congestion_control, request_bytes_max };
    ReplicaTransport::bind(([127, 0, 0, 1], 0).into(), options).unwrap()
}

fn client(keys: Option<KeyFile>) -> ClientTransport {
    ClientTransport::open_unshared(ClientOptions { keys, ..ClientOptions::default() }).unwrap()
}

/// Returns a message with this sender and kind, followed by this number of bytes.
fn message(sender: Sender, packet: &Packet, length: usize) -> Vec<u8> {
    let mut bytes = CODEC.encode(sender, packet).unwrap();
    bytes.extend((0..length).map(|at| (at / 7).to_le_bytes()[0]));
    bytes
}

fn request(length: usize) -> Vec<u8> {
    message(
        Sender::FrontEnd(ClientId(1)),
        &Packet::StatusRequest { round: 1, hurries_gossip: true },
        length,
    )
}

fn reply(length: usize) -> Vec<u8> {
    message(Sender::Replica(ReplicaId(0)), &Packet::Losses(Default::default()), length)
}

fn pull() -> Vec<u8> {
    let pull = Message::Pull { replica_ts: CODEC.membership.zero() };
    message(Sender::Replica(ReplicaId(1)), &Packet::Message(pull), 0)
}

fn send(from: &mut impl Transport, to: impl Into<Address>, bytes: Vec<u8>) {
    from.send(to.into(), bytes).unwrap();
    from.flush().unwrap();
}

fn receive(transport: &mut impl Transport) -> (Address, Vec<u8>) {
    transport.receive(TIMEOUT).unwrap().expect("a message arrives")
}

/// Waits until a replica has dropped something for this reason. No message may arrive meanwhile.
fn expect_drop(replica: &mut ReplicaTransport, reason: TransportDrop) {
    let end = Instant::now() + TIMEOUT;
    while !replica.drops().contains_key(&reason) {
        assert!(Instant::now() < end, "no {reason:?} among {:?}", replica.drops());
        assert_eq!(replica.receive(STOP_POLL).unwrap(), None);
    }
}

fn wait_until(mut is_reached: impl FnMut() -> bool) {
    let end = Instant::now() + TIMEOUT;
    while !is_reached() {
        assert!(Instant::now() < end, "the event does not happen");
        std::thread::sleep(Duration::from_millis(1));
    }
}

#[test]
fn messages_of_any_size_arrive_in_both_directions() {
    let keys = Keys::new();
    let mut replica = replica(keys.replica_key());
    let mut client = client(keys.client_key());

    for length in [0, SHORT_BYTES_MAX - 20, SHORT_BYTES_MAX, 300_000] {
        send(&mut client, replica.address(), request(length));
        let (from, bytes) = receive(&mut replica);
        send(&mut replica, from, reply(length));

        assert!(bytes == request(length) && receive(&mut client).1 == reply(length));
    }
}

#[test]
fn sessions_share_a_connection_and_get_their_own_replies() {
    let keys = Keys::new();
    let mut replica = replica(keys.replica_key());
    let options = ClientOptions { keys: keys.client_key(), ..ClientOptions::default() };
    let mut sessions = [(); 2].map(|()| ClientTransport::open(options.clone()).unwrap());

    for (length, session) in sessions.iter_mut().enumerate() {
        send(session, replica.address(), request(0));
        let (from, _) = receive(&mut replica);
        send(&mut replica, from, reply(length));
    }

    assert_eq!(sessions.each_mut().map(|session| receive(session).1), [reply(0), reply(1)]);
    assert_eq!(replica.client_connections(), 1);
    drop(sessions);
    wait_until(|| replica.client_connections() == 0);
}

/// A forked child must not send, because it would reuse its parent's encryption nonces.
#[test]
fn child_of_a_fork_sends_nothing() {
    let replica = replica(None);
    let mut client = client(None);

    client.set_process(crate::net::Process::OTHER);

    assert!(client.send(replica.address().into(), request(0)).is_err());
}

#[test]
fn session_in_the_process_needs_no_connection() {
    let mut replica = replica(Keys::new().replica_key());
    let options = ClientOptions { in_process: Some(replica.in_process()), ..Default::default() };
    let mut client = ClientTransport::open_unshared(options).unwrap();

    send(&mut client, IN_PROCESS, request(0));
    let (from, _) = receive(&mut replica);
    send(&mut replica, from, reply(0));

    assert_eq!((receive(&mut client).1, replica.client_connections()), (reply(0), 0));
}

#[test]
fn peer_is_answered_on_the_connection_that_it_opened() {
    let keys = Keys::new();
    let [mut outside, mut inside] = [(); 2].map(|()| replica(keys.replica_key()));

    send(&mut inside, outside.address(), pull());
    let (from, _) = receive(&mut outside);

    assert_eq!(from, inside.address().into());
    assert!(outside.link(from.socket).is_some(), "it need not dial");
}

#[test]
fn stranger_is_refused_with_the_reason() {
    let other = Keys::new();
    let mut rotated = Keys::new();
    rotated.0.add().and_then(|id| rotated.0.make_primary(id)).unwrap();
    let strangers = [
        (None, TransportDrop::MissingKey),
        (other.client_key(), TransportDrop::UnknownKey),
        (rotated.issue("mallory"), TransportDrop::UnknownKey),
    ];

    for (keys, reason) in strangers {
        let mut replica = replica(Keys::new().replica_key());
        let mut stranger = client(keys);
        send(&mut stranger, replica.address(), request(0));

        expect_drop(&mut replica, reason);
        assert!(stranger.cancel_unsent(&[replica.address()]), "its request has no effect");
        wait_until(|| stranger.is_refused(replica.address()));
    }
}

/// Returns the endpoint of a client that does nothing unless the test calls it.
fn manual_client(keys: Option<KeyFile>) -> Endpoint {
    let socket = Arc::new(crate::net::socket::UdpSocket::bind(([127, 0, 0, 1], 0).into()).unwrap());
    Endpoint::new(socket, keys, CongestionControl::Cubic, None)
}

#[test]
fn refused_client_pauses_before_it_dials_again() {
    let replica = replica(Keys::new().replica_key());
    let mut client = manual_client(None);
    let start = Instant::now();
    let mut dials_at = |now| {
        client.send_to_replica(now, 1, replica.address(), request(0));
        let dials = client.is_dialing(replica.address());
        client.flush(now);
        wait_until(|| {
            client.read_socket(now).unwrap();
            !client.is_dialing(replica.address())
        });
        dials
    };

    let dials = [0, 199, 200].map(|ms| dials_at(start + Duration::from_millis(ms)));

    assert_eq!(dials, [true, false, true]);
}

/// The first request waits for the handshake, and so takes a different code path from later ones.
#[test]
fn delivered_request_cannot_be_taken_back() {
    let mut replica = replica(None);
    let mut client = client(None);

    send(&mut client, replica.address(), request(0));
    receive(&mut replica);

    assert!(!client.cancel_unsent(&[replica.address()]));
}

#[test]
fn peers_name_the_difference_of_their_keys() {
    let [mut with, mut without] = [Keys::new().replica_key(), None].map(replica);
    let mut errors = [None, None];

    wait_until(|| {
        send(&mut with, without.address(), pull());
        send(&mut without, with.address(), pull());
        errors = [errors[0].or(with.link_error()), errors[1].or(without.link_error())];
        errors.iter().all(Option::is_some)
    });

    let expected =
        [(without.address(), LinkError::WithoutKeys), (with.address(), LinkError::WithKeys)];
    assert_eq!(errors, expected.map(Some));
}

#[test]
fn client_cannot_send_the_messages_of_a_peer() {
    let keys = Keys::new();
    let mut replica = replica(keys.replica_key());
    let mut client = client(keys.client_key());

    send(&mut client, replica.address(), pull());

    expect_drop(&mut replica, TransportDrop::NotAllowed);
}

#[test]
fn revocation_closes_an_open_connection() {
    let mut keys = Keys::new();
    let mut alice = client(keys.issue("alice"));
    let mut replica = replica(keys.replica_key());
    send(&mut alice, replica.address(), request(0));
    receive(&mut replica);

    replica.set_revoked(&[keys.0.named_keys()[0].id].into());

    wait_until(|| {
        send(&mut alice, replica.address(), request(0));
        assert_eq!(replica.receive(STOP_POLL).unwrap(), None);
        replica.drops().contains_key(&TransportDrop::UnknownKey)
    });
    assert_eq!(replica.client_connections(), 0);

    // The refusal of a later connection says nothing about the request on the first one.
    wait_until(|| {
        send(&mut alice, replica.address(), request(0));
        assert_eq!(replica.receive(STOP_POLL).unwrap(), None);
        alice.is_refused(replica.address())
    });
    assert!(!alice.cancel_unsent(&[replica.address()]));
}

#[test]
fn removed_member_gets_only_the_notice() {
    let mut keys = Keys::new();
    let mut removed = replica(keys.issue_as("paris", KeyRole::Member));
    let mut member = replica(keys.replica_key());
    let notice = Packet::Removed { to: Default::default(), members: 1, kept: 0, changes: 1 };
    let notice = message(Sender::Replica(ReplicaId(0)), &notice, 0);
    member.set_revoked(&[removed.key().id].into());

    send(&mut removed, member.address(), pull());
    let (from, _) = receive(&mut member);
    send(&mut member, from, pull());
    send(&mut member, from, notice.clone());

    assert_eq!((from.key, receive(&mut removed).1), (removed.key(), notice));
}

#[test]
fn revoked_key_holds_only_a_few_connections() {
    let mut keys = Keys::new();
    let key = keys.issue_as("paris", KeyRole::Member);
    let mut removed =
        [(); super::endpoint::REVOKED_CONNECTIONS_MAX + 1].map(|()| replica(key.clone()));
    let mut member = replica(keys.replica_key());
    member.set_revoked(&[removed[0].key().id].into());

    for one in &mut removed {
        send(one, member.address(), pull());
        receive(&mut member);
    }

    assert_eq!(member.drops().get(&TransportDrop::ConnectionLimit), Some(&1));
}

#[test]
fn read_replica_key_displaces_only_its_own_connections() {
    let mut keys = Keys::new();
    let mut honest = replica(keys.issue_as("edge", KeyRole::ReadReplica));
    let stolen = keys.issue_as("stolen", KeyRole::ReadReplica);
    let mut thieves =
        [(); endpoint::READ_REPLICA_CONNECTIONS_MAX].map(|()| replica(stolen.clone()));
    let mut member = replica(keys.replica_key());

    for one in [&mut honest].into_iter().chain(&mut thieves) {
        send(one, member.address(), pull());
        receive(&mut member);
    }

    assert_eq!(member.drops().get(&TransportDrop::ConnectionLimit), Some(&1));
    assert!(member.link(honest.address()).is_some_and(|link| link.window_bytes > 0));
}

/// The member's transport is locked meanwhile, so no timer can end the closed connection.
#[test]
fn revocation_frees_the_queues_of_a_peer_at_once() {
    let mut keys = Keys::new();
    let mut edge = replica(keys.issue_as("edge", KeyRole::ReadReplica));
    let mut member = replica(keys.replica_key());
    send(&mut edge, member.address(), pull());
    receive(&mut member);

    let used_bytes = member.driver().with(|endpoint| {
        let now = Instant::now();
        endpoint.send_to_replica(now, 0, edge.address(), [pull(), vec![0; 1 << 20]].concat());
        endpoint.set_revoked(now, &[edge.key().id].into());
        endpoint.flush(now);
        endpoint.used_bytes()
    });

    assert!(used_bytes.is_empty(), "{used_bytes:?}");
    wait_until(|| {
        send(&mut edge, member.address(), pull());
        member.receive(STOP_POLL).unwrap().is_some()
    });
}

#[test]
fn revoked_peer_gets_little_memory() {
    let mut keys = Keys::new();
    let mut edge = replica(keys.issue_as("edge", KeyRole::ReadReplica));
    let mut member = replica(keys.replica_key());
    member.set_revoked(&[edge.key().id].into());
    send(&mut edge, member.address(), pull());
    receive(&mut member);

    member.driver().with(|endpoint| {
        let notice = vec![Kind::Notice as u8; 1 << 10];
        for _ in 0..2_048 {
            endpoint.send_to_replica(Instant::now(), 0, edge.address(), notice.clone());
        }
    });

    assert!(member.drops().contains_key(&TransportDrop::QueueFull));
}

/// The member dials here, so the limit does not depend on the admission of a caller. The short message
/// follows the long one in the same stream.
#[test]
fn long_message_of_an_untrusted_peer_is_skipped() {
    let gossip = |length| [vec![Kind::Gossip as u8], vec![0; length]].concat();

    for role in [KeyRole::ReadReplica, KeyRole::Member] {
        let mut keys = Keys::new();
        let mut peer = replica(keys.issue_as("paris", role));
        let mut member = replica(keys.replica_key());
        if role == KeyRole::Member {
            member.set_revoked(&[peer.key().id].into());
        }
        send(&mut member, peer.address(), vec![Kind::Notice as u8]);
        receive(&mut peer);

        send(&mut peer, member.address(), gossip(300_000));
        send(&mut peer, member.address(), gossip(10));

        assert_eq!(receive(&mut member).1.len(), gossip(10).len(), "{role}");
    }
}

#[test]
fn untrusted_peer_cannot_fill_the_inbox() {
    let mut keys = Keys::new();
    let mut peer = replica(keys.issue_as("edge", KeyRole::ReadReplica));
    let member = replica(keys.replica_key());

    for _ in 0..=inbox::UNTRUSTED_MESSAGES_MAX {
        send(&mut peer, member.address(), pull());
    }

    wait_until(|| member.drops().contains_key(&TransportDrop::QueueFull));
}

/// An operator replaces a leaked ring by a new one from `keygen`, whose keys have the same numbers.
#[test]
fn new_secret_under_the_same_number_closes_connections() {
    let mut keys = Keys::new();
    let file = keys.replica_key();
    let mut replica = replica(file.clone());
    let mut client = client(keys.client_key());
    send(&mut client, replica.address(), request(0));
    receive(&mut replica);

    keys.0 = Keys::new().0;
    keys.write(&keys.0, "ring");
    file.unwrap().reload().unwrap();
    send(&mut client, replica.address(), request(0));

    wait_until(|| {
        assert_eq!(replica.receive(STOP_POLL).unwrap(), None);
        replica.client_connections() == 0
    });
}

#[test]
fn new_primary_key_takes_over_without_a_loss() {
    let mut keys = Keys::new();
    let new = keys.0.add().unwrap();
    let mut replica = replica(keys.replica_key());
    let file = keys.client_key();
    let mut client = client(file.clone());
    send(&mut client, replica.address(), request(0));
    let (before, _) = receive(&mut replica);

    keys.0.make_primary(new).unwrap();
    keys.client_key();
    file.unwrap().reload().unwrap();
    send(&mut client, replica.address(), request(0));
    let (after, _) = receive(&mut replica);
    send(&mut replica, before, reply(0));

    assert_ne!(split_channel(before.channel).0, split_channel(after.channel).0);
    assert_eq!(receive(&mut client).1, reply(0));
}

#[test]
fn request_beyond_the_limit_is_refused_at_its_header() {
    let mut replica = replica(None);
    let mut client = client(None);

    send(&mut client, replica.address(), request(REQUEST_BYTES_MAX));
    expect_drop(&mut replica, TransportDrop::TooLarge);
    send(&mut client, replica.address(), request(0));

    assert_eq!(receive(&mut replica).1, request(0));
}

#[test]
fn long_message_in_transit_is_not_sent_twice() {
    let mut replica = replica(None);
    let mut client = client(None);

    for length in [100_000, 100_000, 0] {
        client.send(replica.address().into(), request(length)).unwrap();
    }
    client.flush().unwrap();

    assert!([receive(&mut replica).1, receive(&mut replica).1] == [request(0), request(100_000)]);
    wait_until(|| client.link(replica.address()).is_some_and(|link| !link.is_transferring()));
    assert_eq!(replica.receive(Duration::ZERO).unwrap(), None);
}

/// Connections must make progress while neither end waits for a message, for example during a disk write.
#[test]
fn connections_work_while_nobody_waits() {
    let replica = replica(None);
    let mut client = client(None);

    send(&mut client, replica.address(), request(300_000));

    wait_until(|| client.link(replica.address()).is_some_and(|link| !link.is_transferring()));
}

#[test]
fn unread_replies_leave_memory_for_others() {
    let mut replica = replica(None);
    let mut clients = [(); 2].map(|()| client(None));
    let [greedy, modest] = clients.each_mut().map(|client| {
        send(client, replica.address(), request(0));
        receive(&mut replica).0
    });
    let large = [reply(0), vec![0; 8 << 20]].concat();

    // Each reply is for another session, so none is a duplicate.
    for session in 1..=1_000 {
        let to = Address { channel: greedy.channel + session, ..greedy };
        replica.send(to, large.clone()).unwrap();
        if replica.drops().contains_key(&TransportDrop::QueueFull) {
            break;
        }
    }
    send(&mut replica, modest, reply(100_000));

    assert_eq!(replica.drops()[&TransportDrop::QueueFull], 1);
    assert!(receive(&mut clients[1]).1 == reply(100_000));
}

#[test]
fn long_messages_free_their_memory_at_both_ends() {
    let mut replica = replica(None);
    let mut client = client(None);
    send(&mut client, replica.address(), request(REQUEST_BYTES_MAX / 2));
    let (from, _) = receive(&mut replica);

    send(&mut replica, from, reply(REQUEST_BYTES_MAX));
    receive(&mut client);

    wait_until(|| replica.driver().with(|all| all.used_bytes()) == [0]);
    wait_until(|| client.driver().with(|all| all.used_bytes()) == [0]);
}

#[test]
fn clients_have_a_common_limit_until_their_connections_end() {
    let mut budget = Budget::default();
    let [mut first, mut second, mut third] =
        [(); 3].map(|()| budget.memory_for(SenderKey::OPERATOR));

    assert!(first.take(CLIENT_BYTES_MAX / 2) && second.take(CLIENT_BYTES_MAX / 2));
    assert!(!third.take_if_plentiful(1));
    assert_eq!([100, 1 << 20].map(|bytes| third.take(bytes)), [true, false]);

    drop(first);
    assert!(third.take(1 << 20));
}

#[test]
fn read_replica_key_leaves_a_quarter_of_a_budget() {
    let mut keys = Keys::new();
    let [stolen, honest] = ["stolen", "edge"]
        .map(|name| keys.issue_as(name, KeyRole::ReadReplica).unwrap().ring().sender_key());
    let mut budget = Budget::default();
    let quarter = CLIENT_BYTES_MAX / 4;
    let mut thieves: Vec<_> =
        (0..CLIENT_CONNECTIONS_MAX).map(|_| budget.memory_for(stolen)).collect();

    let taken = [0, 1, 2, 3].map(|index| thieves[index].take(quarter));
    assert!(thieves[3..].iter_mut().all(|thief| thief.take(GUARANTEED_BYTES)));

    assert_eq!(taken, [true, true, true, false]);
    assert!(budget.memory_for(honest).take(quarter));
    thieves.clear();
    assert!(budget.memory_for(stolen).take(quarter));
}

/// The clock stands still, so no connection ends by a timer.
#[test]
fn failed_handshakes_do_not_accumulate() {
    let socket = Arc::new(crate::net::socket::UdpSocket::bind(([127, 0, 0, 1], 0).into()).unwrap());
    let address = socket.address();
    let keys = Keys::new();
    let serving = endpoint::Serving { id: ReplicaId(0), request_bytes_max: REQUEST_BYTES_MAX };
    let mut replica =
        Endpoint::new(socket, keys.replica_key(), CongestionControl::Cubic, Some(serving));
    let now = Instant::now();

    for refused in 1..=endpoint::CLOSING_MAX as u64 + 10 {
        let mut stranger = manual_client(None);
        stranger.send_to_replica(now, 1, address, request(0));
        wait_until(|| {
            for _ in 0..2 {
                for end in [&mut stranger, &mut replica] {
                    end.read_socket(now).unwrap();
                    end.flush(now);
                }
            }
            replica.problems.dropped.get(&TransportDrop::MissingKey) == Some(&refused)
        });
    }

    assert_eq!(replica.used_bytes().len(), endpoint::CLOSING_MAX);
}

#[test]
fn full_inbox_keeps_room_for_other_senders() {
    let inbox = inbox::Inbox::default();
    let socket: SocketAddr = ([10, 0, 0, 1], 9).into();
    let is_taken = |connection: u64| {
        inbox.push(Address { channel: connection << 32, ..socket.into() }, Vec::new())
    };

    let taken = (0..20_000).filter(|_| is_taken(1)).count();

    assert_eq!((taken, is_taken(2), is_taken(0)), (8_192, true, true));
}

#[test]
fn busy_replica_announces_its_delay() {
    let mut replica = replica(None);
    let options = ClientOptions { in_process: Some(replica.in_process()), ..Default::default() };
    let mut client = ClientTransport::open_unshared(options).unwrap();
    send(&mut client, replica.address(), request(0));
    let (from, _) = receive(&mut replica);

    replica.on_commit(TIMEOUT);
    send(&mut replica, from, reply(0));

    assert_eq!(receive(&mut client).1, reply(0));
    let delays = [replica.address(), IN_PROCESS].map(|to| client.link(to).unwrap().delay);
    assert_eq!(delays, [TIMEOUT; 2]);
}

#[test]
fn ping_reveals_that_a_busy_replica_hangs() {
    let mut replica = replica(None);
    let disk = DiskWatch::default();
    replica.announce_waits(disk.clone());
    let mut client = client(None);
    let address = replica.address();
    replica.on_commit(STOP_POLL);
    send(&mut client, address, request(0));
    wait_until(|| client.link(address).is_some_and(|link| !link.delay.is_zero()));

    disk.during(Duration::ZERO, || {
        wait_until(|| {
            client.ping_if_busy(address);
            client.flush().unwrap();
            let link = client.link(address).unwrap();
            link.has_slow_disk && link.delay.is_zero() && link.stalled_for.is_zero()
        });
    });
}

#[test]
fn link_is_stalled_until_the_replica_makes_progress() {
    let mut replica = replica(None);
    let options = ClientOptions { in_process: Some(replica.in_process()), ..Default::default() };
    let mut client = ClientTransport::open_unshared(options).unwrap();
    let address = replica.address();
    send(&mut client, address, request(0));
    receive(&mut replica);

    // The replica's transport can acknowledge nothing while its lock is held.
    replica.driver().with(|_| {
        wait_until(|| {
            [address, IN_PROCESS].into_iter().all(|to| {
                send(&mut client, to, request(0));
                client.link(to).unwrap().is_stalled()
            })
        });
    });

    wait_until(|| {
        replica.on_commit(Duration::ZERO);
        [address, IN_PROCESS].into_iter().all(|to| !client.link(to).unwrap().is_stalled())
    });
}

#[test]
fn read_overtakes_other_requests_which_keep_their_order() {
    let mut replica = replica(None);
    let from = Address { channel: 1, ..IN_PROCESS.into() };
    for bytes in [vec![101], vec![102], request(0), vec![103]] {
        replica.in_process().replica.push(from, bytes);
    }

    let reads = [(); 2].map(|()| replica.take_read());
    let others = [(); 3].map(|()| receive(&mut replica).1);

    assert_eq!(reads, [Some((from, request(0))), None]);
    assert_eq!(others, [[101], [102], [103]]);
}

#[test]
fn message_of_a_peer_can_overtake_requests() {
    let mut replica = replica(None);
    let peer = Address::from(IN_PROCESS);
    replica.in_process().replica.push(Address { channel: 1, ..peer }, request(0));
    replica.in_process().replica.push(peer, vec![101]);

    let taken = [(); 2].map(|()| replica.take_from_peer(usize::MAX));

    assert_eq!(taken, [Some((peer, vec![101])), None]);
}

/// Forwards datagrams between one client and the address in `target`, or drops them if there is none.
fn relay(target: &Arc<Mutex<Option<SocketAddr>>>) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(STOP_POLL)).unwrap();
    let address = socket.local_addr().unwrap();
    let target = Arc::downgrade(target);

    std::thread::spawn(move || {
        let mut buffer = [0; 2_000];
        let mut client = None;
        while let Some(target) = target.upgrade() {
            let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
            let client = *client.get_or_insert(from);
            let Some(target) = *lock(&target) else { continue };
            if from == client || from == target {
                let _ =
                    socket.send_to(&buffer[..length], if from == client { target } else { client });
            }
        }
    });
    address
}

/// Returns a client whose connection leads through a relay, and the setting of that relay.
fn behind_relay(
    keys: &Keys,
    replica: &mut ReplicaTransport,
) -> (ClientTransport, SocketAddr, Arc<Mutex<Option<SocketAddr>>>) {
    let target = Arc::new(Mutex::new(Some(replica.address())));
    let address = relay(&target);
    let mut client = client(keys.client_key());
    send(&mut client, address, request(0));
    let (from, _) = receive(replica);
    send(replica, from, reply(0));
    receive(&mut client);
    (client, address, target)
}

#[test]
fn restarted_replica_resets_an_old_connection() {
    let keys = Keys::new();
    let mut first = replica(keys.replica_key());
    let mut second = replica(keys.replica_key());
    let target = Arc::new(Mutex::new(Some(first.address())));
    let address = relay(&target);
    // No timer of this client ever fires, so only a reset can end its connection.
    let mut client = manual_client(keys.client_key());
    let mut reach = |replica: &mut ReplicaTransport| {
        *lock(&target) = Some(replica.address());
        wait_until(|| {
            client.read_socket(Instant::now()).unwrap();
            client.send_to_replica(Instant::now(), 1, address, request(100));
            client.flush(Instant::now());
            replica.receive(STOP_POLL).unwrap().is_some()
        });
    };

    reach(&mut first);
    reach(&mut second);
}

/// With a shared secret, anyone who sees a packet could forward it to another replica, and use that replica's
/// stateless reset to end the connection.
#[test]
fn each_replica_has_its_own_reset_secret() {
    let keys = tls::Tls::new(Some(Keys::new().0));

    let [first, second] = [0, 1].map(|id| keys.restart_secret(ReplicaId(id), "reset"));

    assert!(first != second);
}

#[test]
fn distant_connection_may_be_silent_for_longer() {
    let waits = [1, 1_000].map(|ms| connection::response_timeout(Duration::from_millis(ms)));

    assert_eq!(waits, [RESPONSE_TIMEOUT, Duration::from_secs(6)]);
}

#[test]
fn silent_connection_ends_before_its_idle_timeout() {
    let keys = Keys::new();
    let mut replica = replica(keys.replica_key());
    let (mut client, address, target) = behind_relay(&keys, &mut replica);

    *lock(&target) = None;
    send(&mut client, address, request(100_000));
    wait_until(|| client.link(address).is_some_and(|link| link.window_bytes == 0));
    *lock(&target) = Some(replica.address());
    send(&mut client, address, request(0));

    assert_eq!(receive(&mut replica).1, request(0));
    assert_eq!(replica.client_connections(), 2, "the replica has not given up the first one yet");
}

/// The first packet of a client with a key is replayed from many ports, or the client never answers.
#[test]
fn unfinished_handshakes_leave_room_for_a_client() {
    let keys = Keys::new();
    let mut replica = replica(keys.replica_key());
    let sink = UdpSocket::bind("127.0.0.1:0").unwrap();
    let mut buffer = [0; 2_000];
    let mut victim = client(keys.client_key());
    let mut has_retry = false;
    let end = Instant::now() + TIMEOUT;
    while !has_retry {
        assert!(Instant::now() < end, "the replica never asks for a proof of the address");
        // The packets are collected first, because a handshake without an answer soon ends.
        let first_packets = [(); 80].map(|()| {
            let trap = UdpSocket::bind("127.0.0.1:0").unwrap();
            send(&mut victim, trap.local_addr().unwrap(), request(0));
            let length = trap.recv(&mut buffer).unwrap();
            (buffer[..length].to_vec(), trap)
        });
        for (packet, _) in &first_packets {
            sink.send_to(packet, replica.address()).unwrap();
            assert_eq!(replica.receive(Duration::ZERO).unwrap(), None);
        }
        sink.set_nonblocking(true).unwrap();
        while sink.recv(&mut buffer).is_ok() {
            // These bits of the first byte mark a packet of the type Retry (RFC 9000, section 17.2.5).
            has_retry |= buffer[0] & 0xb0 == 0xb0;
        }
    }

    let mut client = client(keys.client_key());
    send(&mut client, replica.address(), request(0));

    assert_eq!(receive(&mut replica).1, request(0));
}
