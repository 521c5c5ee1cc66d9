//! The keys of one process start, and the format of an encrypted datagram.
//!
//! `"CS" | version u8 | key u16 | boot u64 | number u48 | cookie u64 | sealed | tag of 16 bytes`, numbers
//! little-endian. `sealed` is the plain datagram without the first 12 bytes of its header, behind one byte:
//! the kind, and above its five bits how many zeros were added at the end. The cluster is associated data, as
//! is all that stands before.
//!
//! Each boot of each process seals under a key of its own, HKDF-SHA256 of (cluster, class, boot) from the
//! shared one, with AES-256-GCM and its running number as the nonce: no nonce is used twice, unless two boots
//! get the same 64 random bits.

use super::{KeyUse, key_ring::Key};
use crate::wire::ClusterId;
use aes_gcm::{
    Aes256Gcm, KeyInit, Tag,
    aead::{AeadInOut, Nonce},
};
use hkdf::Hkdf;
use sha2::Sha256;

/// The kinds of sender and receiver. Each class has its own keys, so that a datagram of one class is never
/// accepted in another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Class {
    /// Replicas with each other.
    Peer = 0,
    /// Clients to replicas.
    Request = 1,
    /// Replicas to clients.
    Reply = 2,
}

impl Class {
    pub fn key_use(self) -> KeyUse {
        match self {
            Self::Peer => KeyUse::Peer,
            Self::Request | Self::Reply => KeyUse::Client,
        }
    }
}

pub(super) const MAGIC: [u8; 2] = *b"CS";

/// Bytes before the encrypted part.
pub(super) const HEADER: usize = 27;

pub(super) const TAG: usize = 16;

/// The highest number of a datagram: six bytes.
pub(super) const NUMBER_MAX: u64 = (1 << 48) - 1;

/// The plain header of an encrypted datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    /// The format version of the unencrypted datagram.
    pub version: u8,
    pub key: u16,
    pub boot: u64,
    pub number: u64,
    pub cookie: u64,
}

impl Header {
    pub fn read(bytes: &[u8]) -> Option<Self> {
        let (header, _) = bytes.split_first_chunk::<HEADER>()?;
        let number = |from: usize, to: usize| {
            header[from..to].iter().rev().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte))
        };
        (header[..2] == MAGIC).then(|| Self {
            version: header[2],
            key: u16::from_le_bytes([header[3], header[4]]),
            boot: number(5, 13),
            number: number(13, 19),
            cookie: number(19, 27),
        })
    }

    pub fn bytes(&self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[..2].copy_from_slice(&MAGIC);
        bytes[2] = self.version;
        bytes[3..5].copy_from_slice(&self.key.to_le_bytes());
        bytes[5..13].copy_from_slice(&self.boot.to_le_bytes());
        bytes[13..19].copy_from_slice(&self.number.to_le_bytes()[..6]);
        bytes[19..].copy_from_slice(&self.cookie.to_le_bytes());
        bytes
    }
}

/// Seals and opens the datagrams of one class of one boot.
#[derive(Clone)]
pub(super) struct Cipher {
    aes: Box<Aes256Gcm>,
    cluster: ClusterId,
}

impl Cipher {
    pub fn new(key: &Key, cluster: ClusterId, class: Class, boot: u64) -> Self {
        let hkdf = Hkdf::<Sha256>::new(Some(&cluster.0.to_le_bytes()), &key.secret);
        let info = [b"chinwag datagram 1".as_slice(), &[class as u8], &boot.to_le_bytes()].concat();
        let mut subkey = [0; 32];
        hkdf.expand(&info, &mut subkey).expect("32 bytes can be derived");
        Self { aes: Box::new(Aes256Gcm::new(&subkey.into())), cluster }
    }

    /// Returns the encrypted datagram, including its header.
    pub fn seal(&self, header: &Header, plain: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER + plain.len() + TAG);
        out.extend_from_slice(&header.bytes());
        out.extend_from_slice(plain);
        let (nonce, associated) = self.public_part(header);
        let sealed =
            self.aes.encrypt_inout_detached(&nonce, &associated, (&mut out[HEADER..]).into());
        out.extend_from_slice(&sealed.expect("a datagram is short enough"));
        out
    }

    /// Returns the decrypted bytes, or nothing if the datagram was changed or encrypted with another key.
    pub fn open(&self, header: &Header, datagram: &[u8]) -> Option<Vec<u8>> {
        let (sealed, tag) = datagram.get(HEADER..)?.split_last_chunk::<TAG>()?;
        let mut plain = sealed.to_vec();
        let (nonce, associated) = self.public_part(header);
        let tag = Tag::from(*tag);
        let opened =
            self.aes.decrypt_inout_detached(&nonce, &associated, plain.as_mut_slice().into(), &tag);
        opened.ok().map(|()| plain)
    }

    fn public_part(&self, header: &Header) -> (Nonce<Aes256Gcm>, [u8; HEADER + 8]) {
        let mut nonce = [0; 12];
        nonce[..8].copy_from_slice(&header.number.to_le_bytes());
        let mut associated = [0; HEADER + 8];
        associated[..HEADER].copy_from_slice(&header.bytes());
        associated[HEADER..].copy_from_slice(&self.cluster.0.to_le_bytes());
        (nonce.into(), associated)
    }
}

/// A secret of this boot of a replica, from which proofs of addresses are made.
#[derive(Clone)]
pub(super) struct CookieKey(Hkdf<Sha256>);

impl CookieKey {
    pub fn new(secret: &[u8; 32]) -> Self {
        Self(Hkdf::new(None, secret))
    }

    /// A token of eight bytes (a MAC) that is known only to a receiver of datagrams at this address.
    pub fn cookie(&self, generation: u64, boot: u64, address: std::net::SocketAddr) -> u64 {
        let info = format!("{generation} {boot} {address}");
        let mut cookie = [0; 8];
        self.0.expand(info.as_bytes(), &mut cookie).expect("8 bytes can be derived");
        // Zero means "no proof".
        u64::from_le_bytes(cookie).max(1)
    }
}
