//! The key ring and its file format, which is PEM (RFC 7468). `certificate.rs` issues and verifies the
//! certificates.
//!
//! A *key ring* has the keys of one *holder*: the operator, a replica or a client. A *root key* is a
//! certificate authority of the cluster, and new connections use the *primary* one. For each root key, the
//! file has the holder's certificate, the holder's private key, and the certificate of the root key. The
//! primary key comes first. The operator's ring also has the root's private key after each root certificate,
//! and begins with the list of issued keys (`named.rs`) in TOML, which other readers of PEM skip.
//!
//! Rotating a key without downtime takes three rounds over all files: add the new key, make it primary, and
//! remove the old one. That way, every replica accepts the connections of all others at every step.

use super::{Key, Sharing, open_secret};
use crate::disk::directory::replace_file_with_mode_max;
use chinwag_node::{
    config::{from_secret_toml, secret_file_name},
    transport::{KeyRole, SenderKey},
};
use chinwag_proto::membership::{KeyId, REVOKED_KEYS_MAX};
use pem::{EncodeConfig, LineEnding};
use rcgen::KeyPair;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    io::{self, ErrorKind, Read},
    path::{Path, PathBuf},
    sync::LazyLock,
};

/// Maximum number of named keys in a key ring, including the revoked ones.
pub const NAMED_KEYS_MAX: usize = REVOKED_KEYS_MAX;

/// Maximum number of root keys in a key ring.
pub const KEYS_MAX: usize = 16;

/// Maximum number of bytes to read from the file of a key ring.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The entry for an issued key in the operator's ring.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamedKey {
    /// The random number by which the cluster knows the key.
    pub id: KeyId,
    /// The name of the holder.
    pub name: String,
    /// The permissions of the key's holder.
    pub role: KeyRole,
    /// Whether the operator has revoked the key. The entry stays, so that a restore keeps the revocation.
    pub revoked: bool,
}

impl fmt::Debug for NamedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}{}", self.role, self.name, if self.revoked { ", revoked" } else { "" })
    }
}

/// The keys of an operator, a replica or a client. Exactly one is primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRing {
    pub(super) keys: Vec<Key>,
    pub(super) named: Vec<NamedKey>,
}

/// An error in a key ring.
#[derive(Debug, thiserror::Error)]
#[error("{}: {problem}", secret_file_name(path))]
pub struct KeyRingError {
    /// The file of the key ring.
    pub path: PathBuf,
    /// The error and its remedy.
    pub problem: String,
    /// [`ErrorKind::InvalidData`] if the operator must correct the file; else the error of the system, which
    /// may be temporary.
    pub kind: ErrorKind,
}

/// The text before the first block of PEM.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Preamble {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    named: Vec<NamedKey>,
}

impl KeyRing {
    /// Creates the operator's ring for a new cluster. Fails if the system provides no random numbers.
    pub fn generate() -> Result<Self, String> {
        let mut ring = Self { keys: Vec::new(), named: Vec::new() };
        ring.add()?;
        Ok(ring)
    }

    /// Returns the ring of a cluster without keys. Everybody knows it, so it protects nothing.
    pub(crate) fn public() -> &'static Self {
        static PUBLIC: LazyLock<KeyRing> = LazyLock::new(|| {
            let pair = key_pair(&[0; 32]);
            let key = Key { primary: true, ..Key::new_operator(1, &pair, &pair) };
            KeyRing { keys: vec![key], named: Vec::new() }
        });
        &PUBLIC
    }

    /// Returns the keys in ascending order of their numbers.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Returns the key for new connections.
    pub fn primary(&self) -> &Key {
        self.keys.iter().find(|key| key.primary).expect("one key is primary")
    }

    /// Returns the key that was issued by the root key with this name.
    pub(crate) fn find_by_root(&self, name: &str) -> Option<&Key> {
        self.keys.iter().find(|key| key.identity.root_name == name)
    }

    /// Returns the role and the key ID with which the holder of this ring authenticates.
    pub fn sender_key(&self) -> SenderKey {
        self.primary().identity.key
    }

    /// Adds a random root key and returns its number.
    ///
    /// Fails if this is not the operator's ring, or if the ring is full. Discard the ring after an error,
    /// because it may then hold too many keys.
    pub fn add(&mut self) -> Result<u16, String> {
        self.check_operator()?;

        let last = self.keys.last().map_or(0, |key| key.id);
        let id = last.checked_add(1).ok_or("there are no unused key numbers left")?;

        let key = Key::new_operator(id, &random_key_pair()?, &random_key_pair()?);
        self.keys.push(Key { primary: self.keys.is_empty(), ..key });
        self.validate()?;
        Ok(id)
    }

    /// Makes key `id` the one for new connections. Fails if the ring has no such key.
    pub fn make_primary(&mut self, id: u16) -> Result<(), String> {
        self.get(id)?;
        for key in &mut self.keys {
            key.primary = key.id == id;
        }
        Ok(())
    }

    /// Removes key `id`. Fails if it is the primary key, or if the ring has no such key.
    pub fn remove(&mut self, id: u16) -> Result<(), String> {
        if self.get(id)?.primary {
            return Err(format!("key {id} is primary; make another one primary first"));
        }
        self.keys.retain(|key| key.id != id);
        Ok(())
    }

    /// Issues a key ring that all clients can share. Fails unless this is the operator's ring.
    pub fn for_clients(&self) -> Result<Self, String> {
        self.for_holder(SenderKey { id: 0, role: KeyRole::Client }, "")
    }

    /// Issues a ring for `holder`, with a new certificate from each root key.
    pub(super) fn for_holder(&self, holder: SenderKey, name: &str) -> Result<Self, String> {
        self.check_operator()?;

        let mut keys = Vec::new();
        for key in &self.keys {
            let issued = key.root.issue(holder, name, &random_key_pair()?);
            keys.push(Key { primary: key.primary, ..issued });
        }
        Ok(Self { keys, named: Vec::new() })
    }

    /// Fails with the reason unless this is the operator's ring.
    pub fn check_operator(&self) -> Result<(), String> {
        let mut roles = self.keys.iter().map(|key| key.identity.key.role);
        let Some(role) = roles.find(|role| *role != KeyRole::Operator) else { return Ok(()) };
        Err(format!(
            "this is the key of a {role}. Name the operator's ring, which `chinwag keygen` has made"
        ))
    }

    fn get(&self, id: u16) -> Result<&Key, String> {
        let key = self.keys.iter().find(|key| key.id == id);
        key.ok_or_else(|| format!("there is no key {id}; there are {:?}", self.keys))
    }

    /// Reads a key ring. Fails if the file is unreadable or invalid, or if other users have access to it.
    pub fn read(path: &Path) -> Result<Self, KeyRingError> {
        let invalid = |problem: String| KeyRingError {
            path: path.into(),
            problem,
            kind: ErrorKind::InvalidData,
        };
        let unreadable = |e: io::Error| KeyRingError {
            path: path.into(),
            problem: format!("the key ring cannot be read: {e}"),
            kind: e.kind(),
        };

        let file = open_secret(path, Sharing::OnlyByRoot).map_err(unreadable)?;
        let text = chinwag_service::text::read(file.take(FILE_BYTES_MAX)).map_err(unreadable)?;
        Self::parse(&text).map_err(invalid)
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let start = text.find("-----BEGIN").ok_or(
            "this is not a key ring, because it has no certificate in PEM. `chinwag keygen` makes a ring",
        )?;
        let Preamble { named } = from_secret_toml(&text[..start])
            .map_err(|reason| format!("not valid in a key ring: {reason}"))?;

        // The errors of the libraries are not shown, because they could quote a private key.
        let damaged = "a certificate or a private key is damaged, missing, or not from chinwag. Copy the \
                       whole file again, or run `chinwag keys issue` again";
        let mut blocks =
            pem::parse_many(&text[start..]).map_err(|_| damaged)?.into_iter().peekable();
        let mut keys = Vec::new();
        while keys.is_empty() || blocks.peek().is_some() {
            let key = Key::from_pem(&mut blocks).ok_or(damaged)?;
            keys.push(Key { primary: keys.is_empty(), ..key });
        }

        keys.sort_by_key(|key| key.id);
        let ring = Self { keys, named };
        ring.validate()?;
        Ok(ring)
    }

    /// Checks the limits on the number of keys, and that no two root keys have the same number.
    pub(super) fn validate(&self) -> Result<(), String> {
        if self.named.len() > NAMED_KEYS_MAX {
            return Err(format!(
                "a ring has at most {NAMED_KEYS_MAX} named keys, including the revoked ones"
            ));
        }
        if self.keys.windows(2).any(|two| two[0].id == two[1].id) {
            return Err("two keys have the same number".into());
        }
        if self.keys.is_empty() || self.keys.len() > KEYS_MAX {
            return Err(format!("a ring has 1 to {KEYS_MAX} keys, not {}", self.keys.len()));
        }
        Ok(())
    }

    /// Replaces the file atomically. Only its owner can read a new file. An existing file keeps its owner and
    /// its group, so that the replica's system user can still read its keys.
    pub fn write(&self, path: &Path) -> Result<(), KeyRingError> {
        let mut blocks = self.primary().to_pem();
        blocks.extend(self.keys.iter().filter(|key| !key.primary).flat_map(Key::to_pem));

        let preamble = Preamble { named: self.named.clone() };
        let mut text = toml::to_string(&preamble).expect("it has only text and numbers");
        text +=
            &pem::encode_many_config(&blocks, EncodeConfig::new().set_line_ending(LineEnding::LF));

        replace_file_with_mode_max(0o640, path, text.as_bytes()).map_err(|e| KeyRingError {
            path: path.into(),
            problem: format!("cannot be written: {e}"),
            kind: e.kind(),
        })
    }
}

fn random_key_pair() -> Result<KeyPair, String> {
    let mut seed = [0; 32];
    getrandom::fill(&mut seed)
        .map_err(|error| format!("cannot generate random numbers: {error}"))?;
    Ok(key_pair(&seed))
}

/// Returns a key pair of Ed25519 in version 1 of PKCS #8 (RFC 8410). `KeyPair::generate_for` would use
/// version 2, which OpenSSL 3.0 cannot read.
fn key_pair(seed: &[u8; 32]) -> KeyPair {
    let prefix = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";
    KeyPair::try_from([&prefix[..], seed].concat()).expect("any 32 bytes are a seed")
}
