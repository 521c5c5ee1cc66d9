//! The operator's list of the keys that a ring has issued and revoked. `key_ring.rs` stores it.

use super::{KeyRing, NamedKey};
use chinwag_node::transport::{KeyRole, SenderKey};
use chinwag_proto::membership::KeyId;
use std::collections::BTreeSet;

/// Maximum number of characters in the name of a key.
pub const KEY_NAME_LENGTH_MAX: usize = 64;

impl KeyRing {
    /// Returns the entries for the keys that this ring has issued.
    pub fn named_keys(&self) -> &[NamedKey] {
        &self.named
    }

    /// Issues a key ring for the holder `name`, and lists the key in this ring. A holder whose key is not
    /// revoked keeps its ID.
    ///
    /// Fails if the name is invalid or already has another role, if the list is full, or if this is not the
    /// operator's ring.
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
                    "{name:?} is a {}. Leave out --role, or choose another name",
                    key.role
                ));
            }
            None => {
                let id = self.unused_id()?;
                self.named.push(NamedKey { id, name: name.into(), role, revoked: false });
                id
            }
        };

        self.validate()?;
        self.for_holder(SenderKey { id, role }, name)
    }

    /// Marks these keys as revoked. Returns whether the ring has changed.
    pub fn mark_revoked(&mut self, revoked: &BTreeSet<KeyId>) -> bool {
        let before = self.named.clone();
        for key in &mut self.named {
            key.revoked |= revoked.contains(&key.id);
        }
        self.named != before
    }

    /// Picks an ID for a new key. It is random, because another copy of this ring may have issued keys too.
    fn unused_id(&self) -> Result<KeyId, String> {
        loop {
            let id = getrandom::u32()
                .map_err(|error| format!("cannot generate random numbers: {error}"))?;
            if id != 0 && self.named.iter().all(|key| key.id != id) {
                return Ok(id);
            }
        }
    }
}
