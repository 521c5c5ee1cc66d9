//! Fuzz targets for bytes from the network: messages and tokens. The QUIC library has its own fuzz targets.

use super::{LEVELS, bounded, within};
use chinwag::{
    ReplicaId, RequestId, Service, SessionToken,
    crdt::Place,
    services::{BankAccount, BulletinBoard, Counter, OrSet, Store, StoreOp, StoreQuery},
    subscription::{Since, WatchCursor},
};
use chinwag_harness::messages::{MEMBERSHIP, codec, codec_of, nested, seeds};
use chinwag_node::{
    client::{ClientSetup, Session},
    protocol::{ErasedOp, ErasedQuery, Message, Update},
    replica::{Counters, Host, HostConfig, HostError, Input},
    storage::MemoryStorage,
    transport::{Address, KeyRole, SenderKey},
    wire::{DecodeError, Direction, Packet, description, payload::Kind},
};
use chinwag_proto::{
    Sender,
    causal::{ClientId, Serial},
    node::ReplicaNode,
};
use std::{
    fmt::{Debug, Display},
    net::SocketAddr,
    str::FromStr,
    time::Duration,
};

/// Bytes that decoding a message may allocate for each of its own bytes. A batch with one change needs the
/// most: it takes three bytes on the wire, and its vector reserves room for four operations.
const ALLOCATED_PER_BYTE: u64 = 120;

/// Bytes that decoding may allocate in addition, for any message.
const ALLOCATED_ALWAYS: u64 = 256;

/// Separates the messages in an input of [`replica`].
const SEPARATOR: &[u8] = b"\n--\n";

/// Decodes the input as a message of each built-in service.
pub fn message(bytes: &[u8]) -> bool {
    decodes::<Store>(bytes)
        | decodes::<Counter>(bytes)
        | decodes::<OrSet>(bytes)
        | decodes::<BulletinBoard>(bytes)
        | decodes::<BankAccount>(bytes)
}

pub fn message_seeds() -> Vec<Vec<u8>> {
    seeds()
        .into_iter()
        .map(|(_, bytes)| bytes)
        .chain([long_update()])
        .chain(nested(3))
        .chain(nested(300))
        .chain(nested(LEVELS))
        .collect()
}

fn decodes<S: Service>(bytes: &[u8]) -> bool {
    let codec = codec_of::<S>();
    let bytes_max = ALLOCATED_ALWAYS + ALLOCATED_PER_BYTE * bytes.len() as u64;
    // Only members can send a message between replicas whose nesting has no limit, and they are trusted.
    let is_from_peer =
        Kind::peek(bytes).is_some_and(|kind| kind.direction() == Direction::BetweenReplicas);
    let decode = || {
        if is_from_peer { codec.decode_untrusted(bytes) } else { codec.decode_with_header(bytes) }
    };
    let Ok((header, packet)) = within(bytes_max, decode) else { return false };
    let sender = header.sender;

    // `OtherVersion` is only a result of decoding. It is never encoded, so it has no round trip to check.
    if !matches!(packet, Packet::OtherVersion { .. }) {
        let written = codec.encode(sender, &packet).expect("a decoded packet can be encoded");
        assert_eq!(codec.decode(&written), Ok((sender, packet)));
    }
    true
}

fn long_update() -> Vec<u8> {
    let id = RequestId { client: ClientId(7), serial: Serial::default() };
    let op = StoreOp::Put { key: "door".into(), value: "open".repeat(400) };
    let op = ErasedOp::new::<Store>(op);
    let update = Update::new(op, MEMBERSHIP.zero(), id, id.serial, Default::default());
    let packet = Packet::Message(Message::Update(update));
    codec().encode(Sender::FrontEnd(id.client), &packet).unwrap()
}

/// Splits the input into messages, and feeds them to a replica under a revoked key, a read replica's key and
/// a trusted key. Returns whether the replica accepted an update.
pub fn replica(mut input: &[u8]) -> bool {
    let mut config = HostConfig {
        grace: Duration::ZERO,
        ..HostConfig::new(ReplicaNode::new(ReplicaId(0), MEMBERSHIP), codec())
    };
    let revoked = SenderKey { id: 1, role: KeyRole::Member };
    let read_replica = SenderKey { id: 2, role: KeyRole::ReadReplica };
    config.node.settings.revoked.insert(revoked.id);
    let storage = MemoryStorage::default();
    let mut now = Duration::ZERO;
    let mut host = Host::open(config, storage, Counters::default(), now).unwrap();
    for peer in MEMBERSHIP.members() {
        host.set_peer(peer, address(peer.0));
    }

    while !input.is_empty() {
        let end = input.windows(SEPARATOR.len()).position(|bytes| bytes == SEPARATOR);
        let (bytes, rest) = input.split_at(end.unwrap_or(input.len()));
        input = rest.get(SEPARATOR.len()..).unwrap_or_default();

        now += Duration::from_millis(60);
        let sent_with = |key| Input::Message { from: Address { key, ..address(1).into() }, bytes };
        let mut inputs = vec![sent_with(revoked), sent_with(read_replica)];
        // A trusted peer sends no operation that is nested more deeply than a request may be.
        if codec().decode_untrusted(bytes).err() != Some(DecodeError::Data) {
            inputs.push(sent_with(SenderKey::OPERATOR));
        }
        inputs.push(Input::Tick);

        for input in inputs {
            let output = match host.handle(now, input) {
                Ok(output) => output,
                // These stops are legitimate: a peer may report that this replica has lost updates or votes,
                // or that it is no longer a member.
                Err(
                    HostError::StateLost { .. }
                    | HostError::VotesLost { .. }
                    | HostError::NumbersReused { .. }
                    | HostError::Superseded { .. }
                    | HostError::Removed { .. },
                ) => return false,
                Err(error) => panic!("a message stops the replica: {error}"),
            };
            assert_eq!(output.exit, None, "nobody has asked this replica to leave");

            for (_, bytes) in output.messages {
                if description::read_reply(&bytes).is_none() {
                    codec().decode(&bytes).expect("the replica sends valid messages");
                }
            }
        }
    }

    host.state().durable.replica_ts().weight() > 0
}

pub fn replica_seeds() -> Vec<Vec<u8>> {
    let mut seeds = message_seeds();
    seeds.push(seeds.join(SEPARATOR));
    seeds
}

/// Parses the input as each text that HTTP clients send back: session tokens, watch cursors and identifiers.
pub fn token(bytes: &[u8]) -> bool {
    let Ok(text) = str::from_utf8(bytes) else { return false };
    let mut session = session();

    let merged = parse::<SessionToken>(text).is_some_and(|token| {
        let is_merged = bounded(bytes, || session.merge_token(&token)).is_ok();
        assert!(self::session().merge_token(&session.token()).is_ok(), "its own token is rejected");
        is_merged
    });

    let subscribed = parse::<WatchCursor>(text).is_some_and(|cursor| {
        let query = StoreQuery::Get("door".into());
        bounded(bytes, || {
            session.subscribe(&ErasedQuery::new::<Store>(query), Since::Cursor(cursor))
        })
        .is_ok()
    });

    merged | subscribed | parse::<RequestId>(text).is_some() | parse::<Place>(text).is_some()
}

pub fn token_seeds() -> Vec<Vec<u8>> {
    let token = session().token();
    let id = RequestId { client: ClientId(7), serial: Serial { incarnation: 1, number: 3 } };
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

fn session() -> Session {
    let replicas = MEMBERSHIP.members().map(|id| Some(address(id.0))).collect();
    let setup = ClientSetup {
        retry_after: Duration::from_secs(1),
        give_up_after: Duration::from_secs(1),
        ..ClientSetup::new(ClientId(7), codec(), replicas).sequential()
    };
    Session::new(setup, MEMBERSHIP.zero())
}

fn address(number: u16) -> SocketAddr {
    ([127, 0, 0, 1], 1_000 + number).into()
}
