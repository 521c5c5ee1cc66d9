//! Keys of single holders, and the sessions that belong to such a key. `key_ring.rs` stores them.
//!
//! A key alone would not stop a client from using the session of another one, because notifications and
//! answers show the identifiers of sessions. So a request with a named key contains a *seed* in the place of
//! its session, and the replica computes the session as a hash of the name and the seed.

use super::{Holder, KeyRing, NamedKey};
use chinwag_node::{
    transport::{KeyRole, SenderKey},
    wire::HEADER_BYTES,
};
use chinwag_proto::{ClientId, KeyId};
use ring::digest::{SHA256, digest};
use std::collections::BTreeSet;

/// Maximum number of characters in the name of a key.
pub const KEY_NAME_LENGTH_MAX: usize = 64;

/// The size of an encoded session whose highest bit is set.
const SESSION_BYTES: usize = 10;

impl KeyRing {
    /// Returns the entries for the keys that this ring has issued.
    pub fn named_keys(&self) -> &[NamedKey] {
        &self.named
    }

    /// Returns the key ring for the holder with this name. Adds a named key to this ring, unless the holder
    /// has one that is not revoked.
    pub fn issue(&mut self, name: &str, role: KeyRole) -> Result<Self, String> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
        if !(1..=KEY_NAME_LENGTH_MAX).contains(&name.len()) || !name.chars().all(is_allowed) {
            return Err(format!(
                "{name:?} is not a name: use 1 to {KEY_NAME_LENGTH_MAX} letters, digits or any of -_.@"
            ));
        }
        let id = match self.named.iter().find(|key| key.name == name && !key.revoked) {
            Some(key) if key.role == role => key.id,
            Some(key) => {
                return Err(format!(
                    "{name:?} is a {0}. Add --role {0}, or choose another name",
                    key.role
                ));
            }
            None => {
                let id = self.unused_id()?;
                self.named.push(NamedKey { id, name: name.into(), role, revoked: false });
                id
            }
        };
        self.problem().map_or_else(|| self.for_holder(SenderKey { id, role }, name), Err)
    }

    /// Notes that the keys with this name are revoked, and returns their numbers for the cluster.
    pub fn revoke(&mut self, name: &str) -> Result<Vec<KeyId>, String> {
        self.check_operator()?;
        let mut ids = Vec::new();
        for key in self.named.iter_mut().filter(|key| key.name == name) {
            key.revoked = true;
            ids.push(key.id);
        }
        if ids.is_empty() {
            return Err(format!(
                "no key has the name {name:?}; `chinwag keys list` shows the names"
            ));
        }
        Ok(ids)
    }

    /// Notes the keys that a cluster has revoked. Returns whether the ring has changed.
    pub fn note_revoked(&mut self, revoked: &BTreeSet<KeyId>) -> bool {
        let before = self.named.clone();
        for key in &mut self.named {
            key.revoked |= revoked.contains(&key.id);
        }
        self.named != before
    }

    /// The number is random, because another copy of this ring can have issued further keys.
    fn unused_id(&self) -> Result<KeyId, String> {
        loop {
            let id = getrandom::u32().map_err(|error| format!("no randomness: {error}"))?;
            if id != 0 && self.named.iter().all(|key| key.id != id) {
                return Ok(id);
            }
        }
    }
}

impl Holder {
    /// Returns the name to which the sessions of this holder belong. Members share theirs, so that a client
    /// of the HTTP API can repeat an update at another one.
    pub fn session_name(&self) -> Option<&str> {
        (!self.name.is_empty() && self.key.role != KeyRole::Member).then_some(&self.name)
    }
}

/// Returns the session for a seed. It does not depend on the secret, so sessions survive a key rotation.
pub(crate) fn session(name: &str, seed: u64) -> ClientId {
    let digest = digest(&SHA256, &[&seed.to_le_bytes(), name.as_bytes()].concat());
    let hash = u64::from_le_bytes(*digest.as_ref().first_chunk().expect("a digest has 32 bytes"));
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
