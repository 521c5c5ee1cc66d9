//! Encrypts and authenticates datagrams, and rejects replayed ones.
//!
//! This layer is between nodes and sockets, and neither the protocol nor the host knows of it. SECURITY.md
//! describes its guarantees and their limits. Sans I/O.
//!
//! A replica accepts a datagram only with a *proof*. This is a MAC over the sender's boot and address, with a
//! secret of the receiver's own boot. The receiver sends the proof in a challenge to every sender of a hello.
//! So a datagram that was recorded before the receiver's start is not valid after it. A sender with a false
//! address gets only the challenge, which is no longer than the hello. A client accepts a datagram only if it
//! contains the number of the client's own boot in the place of the proof.

mod channel;
mod cipher;
mod error;
mod key_file;
mod key_ring;
mod named;
mod senders;
#[cfg(test)]
mod tests;
mod window;

pub use channel::Channel;
pub use error::SealError;
pub use key_file::KeyFile;
pub use key_ring::NamedKey;
pub use key_ring::{Key, KeyRing, KeyUse};
pub use senders::SENDERS_MAX;

use crate::{
    net::socket::canonical,
    protocol::ClientId,
    wire::{self, ClusterId, Direction, WIRE_VERSION, payload::direction},
};
use cipher::{Cipher, Class, CookieKey, HEADER, Header, NUMBER_MAX, TAG};
use senders::Senders;
use std::{borrow::Cow, collections::BTreeMap, fmt, net::SocketAddr};

/// The number of bytes that encryption adds to a datagram.
pub const SEAL_OVERHEAD: usize = HEADER + 1 + TAG - wire::HEADER_BYTES;

/// The longest datagram on the wire: with the headers of IPv6 and UDP, the 1,280 bytes that every path of
/// IPv6 carries whole.
pub const SEALED_BYTES_MAX: usize = wire::DATAGRAM_BYTES_MAX + SEAL_OVERHEAD;

/// The size of a hello and of a challenge: a kind and a number. No datagram is shorter, so that a challenge
/// never amplifies traffic.
const HELLO_BYTES: usize = 9;

/// Maximum number of replica addresses to remember.
const ROUTES_MAX: usize = 1_024;

const KIND_HELLO: u8 = 30;
const KIND_CHALLENGE: u8 = 31;
const KIND_BITS: u8 = 5;

/// The content of a received datagram.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opened {
    /// A plain datagram, for the node.
    Plain(Vec<u8>),
    /// A datagram to send back. The node gets nothing.
    Answer(Vec<u8>, Option<SealError>),
}

/// The sender of encrypted datagrams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A replica.
    Replica,
    /// A client.
    Client,
}

/// An address to which requests or gossip are sent.
#[derive(Default)]
struct Route {
    /// The other side's proof of our address; zero: none yet.
    cookie: u64,
    /// The last plain datagram for this address, to be sent once there is a proof.
    last: Vec<u8>,
}

/// Seals and opens all datagrams of one process.
pub struct SecureChannel {
    role: Role,
    cluster: ClusterId,
    ring: KeyRing,
    /// The keys that this process accepts, by number.
    keys: BTreeMap<u16, Key>,
    /// The seed of the current session, for a client with a named key.
    seed: u64,
    boot: u64,
    number: u64,
    ciphers: BTreeMap<(u16, Class), Cipher>,
    routes: BTreeMap<SocketAddr, Route>,
    senders: Senders,
}

impl fmt::Debug for SecureChannel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sealer of boot {:x} with {:?}", self.boot, self.ring)
    }
}

impl SecureChannel {
    /// Creates a sealer. `random` must be unique, because it identifies this process start and provides its
    /// secret.
    pub fn new(role: Role, cluster: ClusterId, ring: KeyRing, random: [u8; 40]) -> Self {
        let (secret, boot) = random.split_first_chunk::<32>().expect("40 bytes are more than 32");
        let boot = u64::from_le_bytes(boot.try_into().expect("8 bytes are left"));
        Self {
            role,
            cluster,
            keys: accepted(role, &ring),
            seed: 0,
            ring,
            boot,
            number: 0,
            ciphers: BTreeMap::new(),
            routes: BTreeMap::new(),
            senders: Senders::new(CookieKey::new(secret)),
        }
    }

    /// Returns the key ring.
    pub fn ring(&self) -> &KeyRing {
        &self.ring
    }

    /// Begins a session of a client, and returns the identifier that its requests must have.
    ///
    /// With the shared key, this is `seed`. With a named key, it is a hash of the name and `seed`, and
    /// requests of all other sessions are refused from now on.
    pub fn begin_session(&mut self, seed: ClientId) -> ClientId {
        self.seed = seed.0;
        let name = self.ring.primary(KeyUse::Client).and_then(|key| key.name.as_ref());
        name.map_or(seed, |name| named::session(name, seed.0))
    }

    /// Returns the name of the client, for a request with a named key.
    fn client_name(&self, class: Class, key: u16) -> Option<&str> {
        self.keys.get(&key).filter(|_| class == Class::Request)?.name.as_deref()
    }

    /// Does this process send requests or gossip to this address?
    pub(crate) fn sends_to(&self, address: SocketAddr) -> bool {
        self.routes.contains_key(&canonical(address))
    }

    /// Forgets the datagrams that wait until these addresses answer a hello, if none of the addresses has
    /// ever done so.
    pub(crate) fn take_back(&mut self, from: &[SocketAddr]) -> bool {
        let is_proved = |address: &SocketAddr| {
            self.routes.get(&canonical(*address)).is_some_and(|route| route.cookie != 0)
        };
        let none_left = !from.iter().any(is_proved);
        if none_left {
            for address in from.iter() {
                self.routes.remove(&canonical(*address));
            }
        }
        none_left
    }

    /// Switches to this key ring.
    pub fn change_keys(&mut self, ring: KeyRing) {
        let keys = accepted(self.role, &ring);
        let kept = |id: u16| keys.get(&id).map(|key| key.secret);
        let gone = self.keys.values().filter(|key| kept(key.id) != Some(key.secret));
        let gone: Vec<_> = gone.map(|key| key.id).collect();
        self.ciphers.retain(|(id, _), _| !gone.contains(id));
        self.senders.forget_keys(&gone);
        self.ring = ring;
        self.keys = keys;
    }

    /// Encrypts a datagram. Returns a hello instead if the receiver has not validated this address yet. The
    /// datagram then waits for the challenge.
    pub fn seal(&mut self, to: SocketAddr, plain: &[u8]) -> Result<Vec<u8>, SealError> {
        let kind = *plain.get(wire::KIND_AT).ok_or(SealError::Length)?;
        let class = class(kind).ok_or(SealError::NotAllowed)?;
        if class == Class::Reply {
            let receiver = self.senders.receiver(to).ok_or(SealError::EncryptionFailed)?;
            return self.seal_as(class, receiver.key, receiver.boot, plain);
        }
        let key = self.ring.primary(class.key_use()).ok_or(SealError::EncryptionFailed)?.id;
        if self.routes.len() >= ROUTES_MAX {
            // Names changed their addresses very often. Forgotten routes start with a hello again.
            self.routes.clear();
        }
        let route = self.routes.entry(canonical(to)).or_default();
        plain.clone_into(&mut route.last);
        match route.cookie {
            0 => {
                let hello = special(KIND_HELLO, 0);
                self.finish(class, key, 0, WIRE_VERSION, &hello)
            }
            cookie => self.seal_as(class, key, cookie, plain),
        }
    }

    fn seal_as(
        &mut self,
        class: Class,
        key: u16,
        cookie: u64,
        plain: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        let mut plain = Cow::Borrowed(plain);
        if let Some(name) = self.client_name(class, key) {
            named::write_seed(plain.to_mut(), name, self.seed)?;
        }
        let rest = plain.get(wire::HEADER_BYTES..).ok_or(SealError::Length)?;
        let padding = HELLO_BYTES.saturating_sub(1 + rest.len());
        let padding_field = u8::try_from(padding).expect("it is less than `HELLO_BYTES`");
        let first = plain[wire::KIND_AT] | padding_field << KIND_BITS;
        let mut inside = Vec::with_capacity(1 + rest.len() + padding);
        inside.push(first);
        inside.extend_from_slice(rest);
        inside.resize(1 + rest.len() + padding, 0);
        self.finish(class, key, cookie, plain[wire::KIND_AT - 1], &inside)
    }

    fn finish(
        &mut self,
        class: Class,
        key: u16,
        cookie: u64,
        version: u8,
        inside: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        let boot = self.boot;
        let number = self.number;
        if number > NUMBER_MAX {
            return Err(SealError::EncryptionFailed);
        }
        if !self.ciphers.contains_key(&(key, class)) {
            let found = self.keys.get(&key).filter(|key| key.used_by == class.key_use());
            let secret = found.ok_or(SealError::EncryptionFailed)?;
            let cipher = Cipher::new(secret, self.cluster, class, boot);
            self.ciphers.insert((key, class), cipher);
        }
        self.number += 1;
        let header = Header { version, key, boot, number, cookie };
        Ok(self.ciphers[&(key, class)].seal(&header, inside))
    }

    /// Decrypts a datagram. Forged, repeated and foreign datagrams change nothing.
    pub fn open(&mut self, from: SocketAddr, datagram: &[u8]) -> Result<Opened, SealError> {
        if datagram.starts_with(&wire::MAGIC) {
            return Err(SealError::Plain);
        }
        if !(HEADER + HELLO_BYTES + TAG..=SEALED_BYTES_MAX).contains(&datagram.len()) {
            return Err(SealError::Length);
        }
        let header = Header::read(datagram).ok_or(SealError::Plain)?;
        if header.boot == self.boot {
            return Err(SealError::Mine);
        }
        let key = self.keys.get(&header.key).ok_or(SealError::UnknownKey)?;
        let class = match (self.role, key.used_by) {
            (Role::Replica, KeyUse::Peer) => Class::Peer,
            (Role::Replica, KeyUse::Client) => Class::Request,
            (Role::Client, KeyUse::Client) => Class::Reply,
            (Role::Client, KeyUse::Peer) => return Err(SealError::NotForUs),
        };
        let name = (key.id, class, header.boot);
        if self.senders.is_duplicate(name, header.number) {
            return Err(SealError::Replayed);
        }
        let opened = match self.senders.cipher(name) {
            Some(cipher) => (cipher.open(&header, datagram), None),
            None => {
                let cipher = Cipher::new(key, self.cluster, class, header.boot);
                (cipher.open(&header, datagram), Some(cipher))
            }
        };
        let inside = opened.0.ok_or(SealError::Forged)?;
        let new = opened.1;
        self.take(from, &header, class, &inside, new)
    }

    /// Checks that an authenticated datagram is fresh and allowed.
    fn take(
        &mut self,
        from: SocketAddr,
        header: &Header,
        class_of_key: Class,
        inside: &[u8],
        new: Option<Cipher>,
    ) -> Result<Opened, SealError> {
        let (first, rest) = inside.split_first().ok_or(SealError::Length)?;
        let kind = first & ((1 << KIND_BITS) - 1);
        let name = (header.key, class_of_key, header.boot);
        if kind == KIND_CHALLENGE && class_of_key != Class::Request {
            self.for_this_boot(header)?;
            self.senders.record_arrival(name, header.number, from, 0, new);
            return self.on_challenge(from, rest);
        }
        if kind != KIND_HELLO && class(kind) != Some(class_of_key) {
            return Err(SealError::NotAllowed);
        }
        if class_of_key == Class::Reply {
            self.for_this_boot(header)?;
            self.senders.record_arrival(name, header.number, from, 0, new);
        } else {
            let cookie = self.senders.cookie(name, from);
            if kind == KIND_HELLO || header.cookie != cookie {
                let why = (kind != KIND_HELLO).then_some(SealError::UnvalidatedAddress);
                return self
                    .challenge(header, class_of_key, cookie)
                    .map(|c| Opened::Answer(c, why));
            }
            self.senders.record_arrival(name, header.number, from, cookie, new);
        }
        let mut plain = self.plain(header.version, kind, first >> KIND_BITS, rest)?;
        if let Some(name) = self.client_name(class_of_key, header.key) {
            named::write_session(&mut plain, name)?;
        }
        Ok(Opened::Plain(plain))
    }

    fn for_this_boot(&self, header: &Header) -> Result<(), SealError> {
        if header.cookie == self.boot { Ok(()) } else { Err(SealError::NotForUs) }
    }

    /// A challenge is never longer than the hello, and nothing is stored.
    fn challenge(
        &mut self,
        header: &Header,
        class: Class,
        cookie: u64,
    ) -> Result<Vec<u8>, SealError> {
        let answer = if class == Class::Peer { Class::Peer } else { Class::Reply };
        let inside = special(KIND_CHALLENGE, cookie);
        self.finish(answer, header.key, header.boot, WIRE_VERSION, &inside)
    }

    /// Handles a challenge, and sends the waiting datagrams.
    fn on_challenge(&mut self, from: SocketAddr, rest: &[u8]) -> Result<Opened, SealError> {
        let cookie = rest.try_into().map(u64::from_le_bytes).map_err(|_| SealError::Length)?;
        let route = self.routes.get_mut(&canonical(from)).ok_or(SealError::NotForUs)?;
        if route.cookie == cookie {
            // This answers a hello that was sent before the first challenge.
            return Err(SealError::UnvalidatedAddress);
        }
        route.cookie = cookie;
        let last = route.last.clone();
        self.seal(from, &last).map(|sealed| Opened::Answer(sealed, None))
    }

    fn plain(&self, version: u8, kind: u8, padding: u8, rest: &[u8]) -> Result<Vec<u8>, SealError> {
        let end = rest.len().checked_sub(padding.into()).ok_or(SealError::Length)?;
        let mut plain = Vec::with_capacity(wire::HEADER_BYTES + end);
        plain.extend_from_slice(&wire::MAGIC);
        plain.extend_from_slice(&[version, kind]);
        plain.extend_from_slice(&self.cluster.0.to_le_bytes());
        plain.extend_from_slice(&rest[..end]);
        Ok(plain)
    }
}

/// A client never accepts the named keys of others, because their holders could then forge replies.
fn accepted(role: Role, ring: &KeyRing) -> BTreeMap<u16, Key> {
    let named = ring.named_keys().iter().filter(|_| role == Role::Replica);
    let all = named.filter_map(|key| ring.derive(key)).chain(ring.keys().iter().cloned());
    all.map(|key| (key.id, key)).collect()
}

fn class(kind: u8) -> Option<Class> {
    direction(kind).map(|direction| match direction {
        Direction::BetweenReplicas => Class::Peer,
        Direction::ToReplica => Class::Request,
        Direction::ToClient => Class::Reply,
    })
}

fn special(kind: u8, number: u64) -> [u8; HELLO_BYTES] {
    let mut inside = [kind; HELLO_BYTES];
    inside[1..].copy_from_slice(&number.to_le_bytes());
    inside
}
