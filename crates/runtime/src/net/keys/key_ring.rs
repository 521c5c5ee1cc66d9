//! The file of keys. `derived.rs` computes the key pairs for TLS from its secrets.
//!
//! ```toml
//! [[keys]]
//! id = 1
//! use = "peer"        # between replicas; "client": between clients and replicas
//! primary = true      # the one for new connections; replicas accept all
//! secret = "64 hexadecimal digits"
//! replica_key = ".."  # only in the ring of a client: the public key of the replicas
//! ```
//!
//! Keys are changed without downtime in three rounds over all files: add the new one, make it primary, remove
//! the old one. At every moment, every replica then accepts the connections of all others.

use super::{PublicKey, Secret};
use crate::files::directory::replace_within;
use chinwag_node::config::{from_secret_toml, secret_file_name};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeSet,
    fmt,
    fs::File,
    io::{self, ErrorKind, Read},
    path::{Path, PathBuf},
};

/// Maximum number of named keys in a key ring, including the revoked ones.
pub const NAMED_KEYS_MAX: usize = 4_096;

/// Maximum number of shared keys in a key ring.
pub const KEYS_MAX: usize = 16;

/// Maximum number of bytes to read from the file of a key ring.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The entry for the key of one client in the key ring of the replicas, which derive the secret.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NamedKey {
    /// The number of the key, which each new connection names.
    pub id: u16,
    /// The name of the client.
    pub name: String,
    /// The number of the shared client key from which the secret is derived.
    pub from: u16,
    /// Whether replicas refuse the key. The entry stays, because a new key with the same number and name
    /// would have the same secret.
    pub revoked: bool,
}

impl fmt::Debug for NamedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let revoked = if self.revoked { ", revoked" } else { "" };
        write!(f, "key {} (client {}, from key {}{revoked})", self.id, self.name, self.from)
    }
}

/// The processes that may use a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum KeyUse {
    /// For connections between replicas.
    Peer,
    /// For connections between clients and replicas.
    Client,
}

impl fmt::Display for KeyUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Peer => "peer",
            Self::Client => "client",
        })
    }
}

/// One key.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    /// The number of the key, which each new connection names.
    pub id: u16,
    /// The processes that may use it.
    pub used_by: KeyUse,
    /// Whether new connections of its kind use this key.
    pub primary: bool,
    /// The name of the only client that has this key. `None` for a shared key.
    pub name: Option<String>,
    pub(super) secret: Secret,
    /// `Some` in the ring of a client, whose `secret` can only open connections.
    pub(super) replica_key: Option<PublicKey>,
}

/// Omits the secret.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let primary = if self.primary { ", primary" } else { "" };
        let name = self.name.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
        write!(f, "key {} ({}{name}{primary})", self.id, self.used_by)
    }
}

/// The keys of a replica or client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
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

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Written {
    keys: Vec<WrittenKey>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    named: Vec<NamedKey>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenKey {
    id: u16,
    #[serde(rename = "use")]
    used_by: KeyUse,
    #[serde(default)]
    primary: bool,
    name: Option<String>,
    secret: String,
    replica_key: Option<String>,
}

impl KeyRing {
    /// The keys, ascending by number.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Returns the key for new connections.
    pub fn primary(&self, used_by: KeyUse) -> Option<&Key> {
        self.keys.iter().find(|key| key.used_by == used_by && key.primary)
    }

    /// Adds a random key, and returns its number. The first key of each kind becomes primary.
    pub fn add(&mut self, used_by: KeyUse) -> Result<u16, String> {
        if self.is_for_clients() {
            return Err(
                "this is the ring of a client. Add the key to the ring of the replicas, and write this \
                 file again with `chinwag keys for-clients`"
                    .into(),
            );
        }
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).map_err(|error| format!("no randomness: {error}"))?;
        let id = self.next_id()?;
        let primary = self.primary(used_by).is_none();
        let secret = Secret(secret);
        self.keys.push(Key { id, used_by, primary, name: None, secret, replica_key: None });
        self.problem().map_or(Ok(id), Err)
    }

    /// Makes this the key for new connections.
    pub fn make_primary(&mut self, id: u16) -> Result<(), String> {
        let used_by = self.get(id)?.used_by;
        for key in self.keys.iter_mut().filter(|key| key.used_by == used_by) {
            key.primary = key.id == id;
        }
        Ok(())
    }

    /// Removes a key that is not primary, and the named keys that are derived from it.
    pub fn remove(&mut self, id: u16) -> Result<(), String> {
        if self.get(id)?.primary {
            return Err(format!("key {id} is primary; make another one primary first"));
        }
        self.keys.retain(|key| key.id != id);
        self.named.retain(|key| key.from != id);
        Ok(())
    }

    /// Returns the key ring for clients, with which they cannot act as a replica.
    pub fn for_clients(&self) -> Self {
        let keys = self.keys.iter().filter(|key| key.used_by == KeyUse::Client);
        Self { keys: keys.map(Key::for_dialing).collect(), named: Vec::new() }
    }

    /// Returns whether a key lacks the secret that a replica needs.
    pub(super) fn is_for_clients(&self) -> bool {
        self.keys.iter().any(|key| key.replica_key.is_some())
    }

    fn ids(&self) -> BTreeSet<u16> {
        self.keys.iter().map(|key| key.id).chain(self.named.iter().map(|key| key.id)).collect()
    }

    pub(super) fn next_id(&self) -> Result<u16, &'static str> {
        self.ids().last().unwrap_or(&0).checked_add(1).ok_or("the numbers of keys are used up")
    }

    fn get(&self, id: u16) -> Result<&Key, String> {
        if let Some(NamedKey { name, .. }) = self.named.iter().find(|key| key.id == id) {
            return Err(format!(
                "key {id} belongs to the client {name:?}; `chinwag keys revoke` withdraws it"
            ));
        }
        let key = self.keys.iter().find(|key| key.id == id);
        key.ok_or_else(|| format!("there is no key {id}; there are {:?}", self.keys))
    }

    /// Reads a file that other users cannot read.
    pub fn read(path: &Path) -> Result<Self, KeyRingError> {
        let error = |problem: String| KeyRingError {
            path: path.into(),
            problem,
            kind: ErrorKind::InvalidData,
        };
        let open = |e: io::Error| KeyRingError {
            path: path.into(),
            problem: format!("the key ring cannot be read: {e}"),
            kind: e.kind(),
        };
        let file = File::open(path).map_err(open)?;
        if let Some(mode) = mode_if_public(&file, path).map_err(open)? {
            return Err(error(format!(
                "other users can read these keys (mode {mode:03o}): chmod 600 the file, or mount the secret \
                 with mode 440. If others may have read the keys, replace them"
            )));
        }
        let mut text = String::new();
        file.take(FILE_BYTES_MAX).read_to_string(&mut text).map_err(open)?;
        Self::parse(&text).map_err(error)
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let written: Written = from_secret_toml(text)
            .map_err(|reason| format!("not valid in a key ring: {reason}"))?;
        let mut keys = written.keys.into_iter().map(read_key).collect::<Result<Vec<_>, _>>()?;
        keys.sort_by_key(|key| key.id);
        let ring = Self { keys, named: written.named };
        let is_incomplete = |key: &&Key| key.replica_key.is_none();
        if let Some(key) = ring.keys.iter().find(is_incomplete)
            && ring.primary(KeyUse::Peer).is_none()
        {
            return Err(format!(
                "key {} has no `replica_key`, so an earlier version has written this ring of a client. \
                 Its holder could pose as a replica: rotate the key of the clients, and write their rings \
                 again with `chinwag keys for-clients` or `chinwag keys issue`",
                key.id
            ));
        }
        ring.problem().map_or(Ok(ring), Err)
    }

    pub(super) fn problem(&self) -> Option<String> {
        if self.named.len() > NAMED_KEYS_MAX {
            return Some(format!(
                "a ring has at most {NAMED_KEYS_MAX} named keys; rotate the client key to drop revoked ones"
            ));
        }
        if self.ids().len() != self.keys.len() + self.named.len() {
            return Some("two keys have the same number".into());
        }
        if self.keys.is_empty() || self.keys.len() > KEYS_MAX {
            return Some(format!("a ring has 1 to {KEYS_MAX} keys, not {}", self.keys.len()));
        }
        for used_by in [KeyUse::Peer, KeyUse::Client] {
            let of_use = || self.keys.iter().filter(|key| key.used_by == used_by);
            let primary = of_use().filter(|key| key.primary).count();
            if of_use().next().is_some() && primary != 1 {
                return Some(format!("{primary} {used_by} keys are primary; exactly one must be"));
            }
        }
        None
    }

    /// Writes the file completely or not at all. Only its owner can read a new file; an existing file keeps
    /// its owner and its group, so that the service can still read its keys.
    pub fn write(&self, path: &Path) -> Result<(), KeyRingError> {
        let keys = self.keys.iter().map(written_key).collect();
        let written = Written { keys, named: self.named.clone() };
        let text = toml::to_string(&written).expect("it has only text and numbers");
        replace_within(0o640, path, text.as_bytes()).map_err(|e| KeyRingError {
            path: path.into(),
            problem: format!("cannot be written: {e}"),
            kind: e.kind(),
        })
    }
}

fn read_key(written: WrittenKey) -> Result<Key, String> {
    let WrittenKey { id, used_by, primary, name, secret, replica_key } = written;
    let read = |field, text: &str| {
        from_hex(text)
            .ok_or_else(|| format!("the {field} of key {id} is not 64 hexadecimal digits"))
    };
    let secret = Secret(read("secret", &secret)?);
    let replica_key = replica_key.map(|text| read("replica_key", &text)).transpose()?;
    Ok(Key { id, used_by, primary, name, secret, replica_key })
}

fn written_key(key: &Key) -> WrittenKey {
    let Key { id, used_by, primary, name, secret, replica_key } = key.clone();
    let hex = |bytes: [u8; 32]| bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let replica_key = replica_key.map(hex);
    WrittenKey { id, used_by, primary, name, secret: hex(secret.0), replica_key }
}

fn from_hex(text: &str) -> Option<[u8; 32]> {
    let digit = |c: char| u8::try_from(c.to_digit(16)?).ok();
    let digits: [u8; 64] = text.chars().map(digit).collect::<Option<Vec<_>>>()?.try_into().ok()?;
    Some(std::array::from_fn(|index| digits[2 * index] << 4 | digits[2 * index + 1]))
}

/// The mode of a key ring that other users can read; none if it is private.
///
/// Group `root` or the group of the service may read a ring that `root` owns, as for PostgreSQL's keys:
/// Kubernetes delivers secrets this way. systemd delivers credentials this way too, in a directory that only
/// the service can enter, and there the owner does not matter.
#[cfg(unix)]
fn mode_if_public(file: &File, path: &Path) -> io::Result<Option<u32>> {
    use std::os::unix::fs::MetadataExt;
    let found = file.metadata()?;
    let mode = found.mode() & 0o777;
    let credentials = std::env::var_os("CREDENTIALS_DIRECTORY");
    let is_credential = credentials.is_some_and(|directory| path.starts_with(directory));
    let group_may = if found.uid() == 0 || is_credential { 0o040 } else { 0 };
    Ok((mode & 0o077 & !group_may != 0).then_some(mode))
}

#[cfg(not(unix))]
fn mode_if_public(_: &File, _: &Path) -> io::Result<Option<u32>> {
    Ok(None)
}
