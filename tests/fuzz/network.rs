//! Bytes from the network: datagrams, long messages, encrypted datagrams and tokens.

use super::{
    bounded,
    datagrams::{GROUP, codec, named, seeds},
    files, within,
};
use chinwag::{
    ReplicaId, RequestId, Service, SessionToken,
    data::Place,
    host::{Counters, Host, HostConfig, HostError, Input},
    net::{KeyRing, KeyUse, Opened, Role, SecureChannel},
    protocol::{ClientId, Message, ReplicaManager, Sender, Serial, Update},
    services::{BankAccount, BulletinBoard, Counter, OrSet, Store, StoreOp, StoreQuery},
    session::{ClientSetup, Session},
    storage::MemoryStorage,
    subscription::{Position, Since},
    wire::{
        CHUNK_BYTES, Chunk, DATAGRAM_BYTES_MAX, Direction, Packet, Topic, Transfer, TransferOffer,
    },
};
use sha2::{Digest, Sha256};
use std::{
    fmt::{Debug, Display},
    net::SocketAddr,
    str::FromStr,
    time::Duration,
};

/// Bytes that decoding a message may allocate for each of its own bytes. An empty string takes one byte on
/// the wire and 24 in memory, and a vector of them grows by doubling.
const ALLOCATED_PER_BYTE: u64 = 80;

/// Bytes that decoding may allocate in addition, for any message.
const ALLOCATED_ALWAYS: u64 = 256;

/// The magic number, the version, the kind and the cluster.
const HEADER_BYTES: usize = 12;

/// Separates the datagrams in an input of [`replica`].
const SEPARATOR: &[u8] = b"\n--\n";

pub fn datagram(bytes: &[u8]) -> bool {
    if bytes.len() > DATAGRAM_BYTES_MAX {
        assert!(codec().decode::<Store>(bytes).is_err(), "a datagram above the limit is accepted");
        return false;
    }
    message::<Store>(bytes)
        | message::<Counter>(bytes)
        | message::<OrSet>(bytes)
        | message::<BulletinBoard>(bytes)
        | message::<BankAccount>(bytes)
}

pub fn datagram_seeds() -> Vec<Vec<u8>> {
    seeds().into_iter().map(|(_, bytes)| bytes).chain(files("tests/corpus/datagram")).collect()
}

/// The input is the content of a transfer whose digest is correct.
pub fn long_message(bytes: &[u8]) -> bool {
    message::<Store>(bytes)
}

pub fn long_seeds() -> Vec<Vec<u8>> {
    [vec![long_update()], datagram_seeds()].concat()
}

fn message<S: Service>(bytes: &[u8]) -> bool {
    let bytes_max = ALLOCATED_ALWAYS + ALLOCATED_PER_BYTE * bytes.len() as u64;
    let Ok((sender, packet)) = within(bytes_max, || codec().decode::<S>(bytes)) else {
        return false;
    };
    // No program writes a packet of another version, so the check cannot write it again.
    if !matches!(packet, Packet::OtherVersion { .. }) {
        let written = codec().encode(sender, &packet).expect("a decoded packet can be encoded");
        assert_eq!(codec().decode::<S>(&written), Ok((sender, packet)));
    }
    true
}

fn long_update() -> Vec<u8> {
    let id = RequestId { front_end: ClientId(7), serial: Serial::default() };
    let op = StoreOp::Put { key: "door".into(), value: "open".repeat(400) };
    let update = Update::<Store> { id, acknowledged: id.serial, prev: GROUP.zero(), op };
    let packet = Packet::Message(Message::Update(update));
    codec().encode(Sender::FrontEnd(id.front_end), &packet).unwrap()
}

/// A replica receives several datagrams, and assembles the chunks among them. Returns whether it has
/// accepted an update.
pub fn replica(mut input: &[u8]) -> bool {
    let config = HostConfig::without_handshake(ReplicaManager::new(ReplicaId(0), GROUP), codec());
    let storage = MemoryStorage::default();
    let mut now = Duration::ZERO;
    let mut host = Host::<Store, _, _>::open(config, storage, Counters::default(), now).unwrap();
    for peer in GROUP.members() {
        host.set_peer(peer, address(peer.0));
    }
    while !input.is_empty() {
        let end = input.windows(SEPARATOR.len()).position(|bytes| bytes == SEPARATOR);
        let (bytes, rest) = input.split_at(end.unwrap_or(input.len()));
        input = rest.get(SEPARATOR.len()..).unwrap_or_default();
        now += Duration::from_millis(60);
        for input in [Input::Datagram { from: address(1), bytes }, Input::Tick] {
            let output = match host.handle(now, input) {
                Ok(output) => output,
                // A peer can report updates or votes that this replica has lost, or its replacement.
                Err(
                    HostError::StateLost { .. }
                    | HostError::VotesLost { .. }
                    | HostError::NumbersReused { .. }
                    | HostError::Superseded { .. }
                    | HostError::Replaced,
                ) => return false,
                Err(error) => panic!("a datagram stops the replica: {error}"),
            };
            for (_, bytes) in output.datagrams {
                codec().decode::<Store>(&bytes).expect("the replica sends valid datagrams");
            }
        }
    }
    host.state().replica.replica_ts().weight() > 0
}

pub fn replica_seeds() -> Vec<Vec<u8>> {
    let message = long_update();
    let digest = *Sha256::digest(&message).first_chunk().unwrap();
    let total = message.len() as u64;
    let offer = TransferOffer { digest, total, topic: Topic::Request(0), is_eager: true };
    let chunk = |(offset, bytes): (u64, &[u8])| {
        Transfer::Chunk(Chunk { digest, total, offset, bytes: bytes.to_vec() })
    };
    let chunks = (0..).step_by(CHUNK_BYTES).zip(message.chunks(CHUNK_BYTES)).map(chunk);
    let datagram = |transfer| {
        let packet = Packet::<Store>::Transfer(Direction::ToReplica, transfer);
        codec().encode(Sender::FrontEnd(ClientId(7)), &packet).unwrap()
    };
    let upload: Vec<_> = [Transfer::Offer(offer)].into_iter().chain(chunks).map(datagram).collect();
    let mut seeds = datagram_seeds();
    seeds.extend([seeds.join(SEPARATOR), upload.join(SEPARATOR)]);
    seeds
}

/// The input is used twice: as a change of an encrypted datagram, which must be rejected, and as the
/// message of a client that has the key, so that the code behind the authentication gets it too.
pub fn sealed(input: &[u8]) -> bool {
    let mut ring = KeyRing::default();
    ring.add(KeyUse::Peer).and_then(|_| ring.add(KeyUse::Client)).unwrap();
    let mut replica = SecureChannel::new(Role::Replica, codec().cluster, ring.clone(), [1; 40]);
    let mut client = SecureChannel::new(Role::Client, codec().cluster, ring, [2; 40]);
    let [of_client, of_replica] = [1, 2].map(address);
    let query = named("query");
    let hello = client.seal(of_replica, &query).unwrap();
    let Ok(Opened::Answer(challenge, _)) = replica.open(of_client, &hello) else { panic!() };
    let Ok(Opened::Answer(valid, _)) = client.open(of_replica, &challenge) else { panic!() };

    let mut changed = valid.clone();
    for (byte, change) in changed.iter_mut().zip(input) {
        *byte ^= change;
    }
    for forged in [input, &changed].into_iter().filter(|bytes| **bytes != valid) {
        assert!(
            bounded(input, || replica.open(of_client, forged)).is_err(),
            "a forgery is accepted"
        );
    }

    // Encryption leaves out the header, except for the kind.
    let (Some(kind), Some(body)) = (input.get(3), input.get(HEADER_BYTES..)) else { return false };
    let mut plain = [&query[..HEADER_BYTES], body].concat();
    plain[3] = *kind;
    let Ok(datagram) = client.seal(of_replica, &plain) else { return false };
    let Ok(Opened::Plain(opened)) = replica.open(of_client, &datagram) else {
        assert!(plain.len() > DATAGRAM_BYTES_MAX, "a valid datagram is rejected");
        return false;
    };
    assert_eq!(opened, plain);
    assert!(replica.open(of_client, &datagram).is_err(), "a replay is accepted");
    true
}

/// Texts that clients of the HTTP API send back: session tokens, positions, and identifiers.
pub fn token(bytes: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(bytes) else { return false };
    let mut session = session();
    let merged = parse::<SessionToken>(text).is_some_and(|token| {
        let is_merged = bounded(bytes, || session.merge_token(&token)).is_ok();
        assert!(self::session().merge_token(&session.token()).is_ok(), "its own token is rejected");
        is_merged
    });
    let subscribed = parse::<Position>(text).is_some_and(|position| {
        let query = StoreQuery::Get("door".into());
        bounded(bytes, || session.subscribe(&query, Since::Position(position))).is_ok()
    });
    merged | subscribed | parse::<RequestId>(text).is_some() | parse::<Place>(text).is_some()
}

pub fn token_seeds() -> Vec<Vec<u8>> {
    let token = session().token();
    let id = RequestId { front_end: ClientId(7), serial: Serial { incarnation: 1, number: 3 } };
    let place = Place::between(None, None, id);
    let texts =
        [token.to_string(), format!("{token}-{:048}", 0), id.to_string(), place.to_string()];
    texts.map(String::into_bytes).into()
}

fn parse<T: Debug + Display + FromStr + PartialEq>(text: &str) -> Option<T> {
    let value: T = bounded(text.as_bytes(), || text.parse().ok())?;
    assert_eq!(value.to_string().parse().ok().as_ref(), Some(&value));
    Some(value)
}

fn session() -> Session<Store> {
    let setup = ClientSetup {
        front_end: ClientId(7),
        incarnation: 0,
        codec: codec(),
        earlier: Vec::new(),
        replicas: GROUP.members().map(|id| Some(address(id.0))).collect(),
        retry_after: Duration::from_secs(1),
        give_up_after: Duration::from_secs(1),
        sending: Default::default(),
    };
    Session::new(setup, GROUP.zero())
}

fn address(number: u16) -> SocketAddr {
    ([127, 0, 0, 1], 1_000 + number).into()
}
