//! The file of keys. `certificate.rs` computes the credentials for TLS from its secrets.
//!
//! ```toml
//! [[keys]]
//! id = 1
//! primary = true      # the one for new connections; replicas accept all
//! secret = ".."       # in the operator's ring: a root key, as 64 hexadecimal digits
//! credential = ".."   # in any other ring: a certificate from this root key, with its secret
//! ```
//!
//! Keys are changed without downtime in three rounds over all files: add the new one, make it primary, remove
//! the old one. At every moment, every replica then accepts the connections of all others.

use super::{Credential, Holder, Secret, certificate::encode};
use crate::files::directory::replace_within;
use chinwag_node::{
    config::{from_secret_toml, secret_file_name},
    transport::{KeyRole, SenderKey},
};
use chinwag_proto::{KeyId, REVOKED_KEYS_MAX};
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    fs::File,
    io::{self, ErrorKind, Read},
    path::{Path, PathBuf},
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
    /// What the holder may do.
    pub role: KeyRole,
    /// Whether the operator has revoked the key. The entry stays, so that a restore keeps the revocation.
    pub revoked: bool,
}

impl fmt::Debug for NamedKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}{}", self.role, self.name, if self.revoked { ", revoked" } else { "" })
    }
}

/// One root key, as far as the holder of a ring has it.
#[derive(Clone, PartialEq, Eq)]
pub struct Key {
    /// The number of the root key, which each new connection names.
    pub id: u16,
    /// Whether new connections use this key.
    pub primary: bool,
    /// Only the operator's ring has the secret of the root key.
    pub(super) secret: Option<Secret>,
    pub(crate) credential: Credential,
}

impl Key {
    fn of_operator(id: u16, primary: bool, secret: Secret) -> Self {
        Self {
            id,
            primary,
            secret: Some(secret),
            credential: Credential::issue(&secret, SenderKey::OPERATOR, ""),
        }
    }
}

/// Omits the secrets.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Holder { key, name, .. } = self.credential.holder();
        let holder = format!("{} {name}", key.role);
        let primary = if self.primary { ", primary" } else { "" };
        write!(f, "key {} ({}{primary})", self.id, holder.trim_end())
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
    #[serde(default)]
    primary: bool,
    secret: Option<String>,
    credential: Option<String>,
}

impl KeyRing {
    /// Creates the operator's ring for a new cluster. Errors: the system has no random numbers.
    pub fn generate() -> Result<Self, String> {
        let mut ring = Self { keys: Vec::new(), named: Vec::new() };
        ring.add()?;
        Ok(ring)
    }

    /// Returns the ring of a cluster without keys. Everybody knows it, so it protects nothing.
    pub(crate) fn public() -> Self {
        Self { keys: vec![Key::of_operator(1, true, Secret([0; 32]))], named: Vec::new() }
    }

    /// The keys, ascending by number.
    pub fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// Returns the key for new connections.
    pub fn primary(&self) -> &Key {
        self.keys.iter().find(|key| key.primary).expect("one key is primary")
    }

    /// Returns the role and the number that the holder of this ring proves.
    pub fn sender_key(&self) -> SenderKey {
        self.primary().credential.holder().key
    }

    /// Adds a random root key to the operator's ring, and returns its number.
    pub fn add(&mut self) -> Result<u16, String> {
        self.check_operator()?;
        let mut secret = [0; 32];
        getrandom::fill(&mut secret).map_err(|error| format!("no randomness: {error}"))?;
        let last = self.keys.last().map_or(0, |key| key.id);
        let id = last.checked_add(1).ok_or("the numbers of keys are used up")?;
        self.keys.push(Key::of_operator(id, self.keys.is_empty(), Secret(secret)));
        self.problem().map_or(Ok(id), Err)
    }

    /// Makes this the key for new connections.
    pub fn make_primary(&mut self, id: u16) -> Result<(), String> {
        self.get(id)?;
        for key in &mut self.keys {
            key.primary = key.id == id;
        }
        Ok(())
    }

    /// Removes a key that is not primary.
    pub fn remove(&mut self, id: u16) -> Result<(), String> {
        if self.get(id)?.primary {
            return Err(format!("key {id} is primary; make another one primary first"));
        }
        self.keys.retain(|key| key.id != id);
        Ok(())
    }

    /// Returns the key ring that clients can share. Errors: this is not the operator's ring.
    pub fn for_clients(&self) -> Result<Self, String> {
        self.for_holder(SenderKey { id: 0, role: KeyRole::Client }, "")
    }

    pub(super) fn for_holder(&self, holder: SenderKey, name: &str) -> Result<Self, String> {
        self.check_operator()?;
        let issue = |key: &Key| {
            Some(Key {
                secret: None,
                credential: Credential::issue(&key.secret?, holder, name),
                ..*key
            })
        };
        Ok(Self { keys: self.keys.iter().filter_map(issue).collect(), named: Vec::new() })
    }

    /// Fails with the reason unless this is the operator's ring.
    pub fn check_operator(&self) -> Result<(), String> {
        let Some(issued) = self.keys.iter().find(|key| key.secret.is_none()) else { return Ok(()) };
        let role = issued.credential.holder().key.role;
        Err(format!(
            "this is the key of a {role}. Name the operator's ring, which `chinwag keygen` has made"
        ))
    }

    fn get(&self, id: u16) -> Result<&Key, String> {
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
        if text.contains("\nuse = ") {
            return Err(
                "the ring is from an earlier version. Make a new one with `chinwag keygen`".into(),
            );
        }
        let written: Written = from_secret_toml(text)
            .map_err(|reason| format!("not valid in a key ring: {reason}"))?;
        let mut keys = written.keys.into_iter().map(read_key).collect::<Result<Vec<_>, _>>()?;
        keys.sort_by_key(|key| key.id);
        let ring = Self { keys, named: written.named };
        ring.problem().map_or(Ok(ring), Err)
    }

    pub(super) fn problem(&self) -> Option<String> {
        if self.named.len() > NAMED_KEYS_MAX {
            return Some(format!(
                "a ring has at most {NAMED_KEYS_MAX} named keys, including the revoked ones"
            ));
        }
        if self.keys.windows(2).any(|two| two[0].id == two[1].id) {
            return Some("two keys have the same number".into());
        }
        if self.keys.is_empty() || self.keys.len() > KEYS_MAX {
            return Some(format!("a ring has 1 to {KEYS_MAX} keys, not {}", self.keys.len()));
        }
        let primary = self.keys.iter().filter(|key| key.primary).count();
        (primary != 1).then(|| format!("{primary} keys are primary; exactly one must be"))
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

fn read_key(WrittenKey { id, primary, secret, credential }: WrittenKey) -> Result<Key, String> {
    if let Some(text) = secret {
        let secret = from_hex(&text).and_then(|bytes| bytes.try_into().ok());
        let secret =
            secret.ok_or(format!("the secret of key {id} is not 64 hexadecimal digits"))?;
        return Ok(Key::of_operator(id, primary, Secret(secret)));
    }
    let credential = credential.and_then(|text| postcard::from_bytes(&from_hex(&text)?).ok());
    let credential = credential
        .filter(Credential::is_sound)
        .ok_or(format!("the credential of key {id} is damaged. Issue the key again"))?;
    Ok(Key { id, primary, secret: None, credential })
}

fn written_key(key: &Key) -> WrittenKey {
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    WrittenKey {
        id: key.id,
        primary: key.primary,
        secret: key.secret.map(|secret| hex(&secret.0)),
        credential: key.secret.is_none().then(|| hex(&encode(&key.credential))),
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |c: &u8| u8::try_from(char::from(*c).to_digit(16)?).ok();
    text.as_bytes().chunks(2).map(|two| Some(digit(&two[0])? << 4 | digit(two.get(1)?)?)).collect()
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
