//! Keys of single clients, and the sessions that belong to such a key. `key_ring.rs` stores them.
//!
//! A key alone would not stop a client from using the session of another one, because notifications and
//! answers show the identifiers of sessions. So a request with a named key contains a *seed* in the place of
//! its session, and the replica computes the session as a hash of the name and the seed.

use super::{Key, KeyRing, KeyUse, NamedKey, public_key};
use chinwag_node::wire::HEADER_BYTES;
use chinwag_proto::ClientId;
use sha2::{Digest, Sha256};

/// Maximum number of characters in the name of a client.
pub const KEY_NAME_LENGTH_MAX: usize = 64;

/// The size of an encoded session whose highest bit is set.
const SESSION_BYTES: usize = 10;

impl KeyRing {
    /// Returns the entries for the keys of single clients.
    pub fn named_keys(&self) -> &[NamedKey] {
        &self.named
    }

    /// Returns the key ring for the client with this name. Adds a named key to this ring, unless the client
    /// has a valid one from the primary client key.
    pub fn issue(&mut self, name: &str) -> Result<Self, String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
        if !(1..=KEY_NAME_LENGTH_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
            return Err(format!(
                "{name:?} is not a name: use 1 to {KEY_NAME_LENGTH_MAX} letters, digits or any of -_.@"
            ));
        }
        let shared = self.primary(KeyUse::Peer).and(self.primary(KeyUse::Client));
        let from = shared.ok_or("only the key ring of the replicas can issue a key")?.id;
        let is_current = |key: &&NamedKey| key.name == name && key.from == from && !key.revoked;
        if !self.named.iter().any(|key| is_current(&key)) {
            let id = self.next_id()?;
            self.named.push(NamedKey { id, name: name.into(), from, revoked: false });
        }
        let key = self.named.iter().find(is_current).and_then(|key| self.derive(key));
        self.problem().map_or(Ok(Self { keys: key.into_iter().collect(), named: Vec::new() }), Err)
    }

    /// Revokes all keys of the client with this name.
    pub fn revoke(&mut self, name: &str) -> Result<(), String> {
        if !self.named.iter().any(|key| key.name == name) {
            return Err(format!(
                "no key has the name {name:?}; `chinwag keys list` shows the names"
            ));
        }
        for key in &mut self.named {
            key.revoked |= key.name == name;
        }
        Ok(())
    }

    /// Returns a named key with its secret, unless it is revoked.
    fn derive(&self, named: &NamedKey) -> Option<Key> {
        let key = self.accept_key(named.id)?;
        Some(Key {
            id: key.id,
            used_by: KeyUse::Client,
            primary: true,
            name: key.name,
            secret: key.dial_secret,
            replica_key: Some(public_key(&key.secret)),
        })
    }
}

/// Returns the session for a seed. It does not depend on the secret, so sessions survive a key rotation.
pub(crate) fn session(name: &str, seed: u64) -> ClientId {
    let digest = Sha256::new().chain_update(seed.to_le_bytes()).chain_update(name).finalize();
    let hash = u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"));
    ClientId(hash | 1 << 63)
}

/// Replaces the session in a request by its seed. Returns `None` for a request of another session.
pub(crate) fn write_seed(request: &mut [u8], name: &str, seed: u64) -> Option<()> {
    let sender = sender(request).filter(|sender| **sender == encoded(session(name, seed)))?;
    sender[..8].copy_from_slice(&seed.to_le_bytes());
    Some(())
}

/// Replaces the seed in a request by its session. Returns `None` if the request is too short.
pub(crate) fn write_session(request: &mut [u8], name: &str) -> Option<()> {
    let sender = sender(request)?;
    let [seed @ .., _, _] = *sender;
    *sender = encoded(session(name, u64::from_le_bytes(seed)));
    Some(())
}

/// The sender follows the header and one byte of flags.
fn sender(request: &mut [u8]) -> Option<&mut [u8; SESSION_BYTES]> {
    request.get_mut(HEADER_BYTES + 1..)?.first_chunk_mut()
}

fn encoded(session: ClientId) -> [u8; SESSION_BYTES] {
    let mut bytes = [0; SESSION_BYTES];
    postcard::to_slice(&session.0, &mut bytes).expect("every number of 64 bits fits");
    bytes
}
