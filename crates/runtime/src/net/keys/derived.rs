//! The key pairs of both ends of a connection. They follow from one secret in the ring of the replicas.
//!
//! The end that *dials* is a client or a peer, and the end that *accepts* is always a replica. A client gets
//! only the secret of its own end and the public key of the other end, so it cannot act as a replica.

use super::{Key, KeyRing, KeyUse};
use hkdf::Hkdf;
use ring::signature::{Ed25519KeyPair, KeyPair};
use sha2::Sha256;

/// Random bytes from which keys are derived.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Secret(pub(super) [u8; 32]);

/// A public key of Ed25519.
pub(crate) type PublicKey = [u8; 32];

/// The key with which a process opens connections.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct DialKey {
    pub id: u16,
    pub secret: Secret,
    /// The key that the replica must have.
    pub replica_key: PublicKey,
}

/// The key with which a replica accepts the connections of one [`DialKey`].
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct AcceptKey {
    pub id: u16,
    pub used_by: KeyUse,
    /// The name of the only client that can dial. `None` for a shared key.
    pub name: Option<String>,
    /// The [`DialKey::secret`] of the other end.
    pub dial_secret: Secret,
    pub secret: Secret,
}

impl Secret {
    /// Returns an independent secret for this purpose (HKDF, RFC 5869).
    pub fn derive(&self, purpose: &[u8]) -> Self {
        let mut derived = [0; 32];
        let hkdf = Hkdf::<Sha256>::new(Some(b"chinwag keys 2"), &self.0);
        hkdf.expand(purpose, &mut derived).expect("32 bytes can be derived");
        Self(derived)
    }

    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }
}

/// Returns the seed of the key pair with which the holder of a secret signs its handshakes.
pub(crate) fn key_pair(secret: &Secret) -> Secret {
    secret.derive(b"sign")
}

/// Returns the public key of [`key_pair`].
pub(crate) fn public_key(secret: &Secret) -> PublicKey {
    let pair = Ed25519KeyPair::from_seed_unchecked(key_pair(secret).bytes());
    let pair = pair.expect("any 32 bytes are a seed");
    pair.public_key().as_ref().try_into().expect("a public key has 32 bytes")
}

impl KeyRing {
    /// Returns the ring of a cluster without keys. Everybody knows it, so it protects nothing.
    pub(crate) fn public() -> Self {
        let key = |(id, used_by)| {
            let secret = Secret([0; 32]);
            Key { id, used_by, primary: true, name: None, secret, replica_key: None }
        };
        Self { keys: [(1, KeyUse::Peer), (2, KeyUse::Client)].map(key).into(), named: Vec::new() }
    }

    /// Returns the primary key for connections of this kind.
    pub(crate) fn dial_key(&self, used_by: KeyUse) -> Option<DialKey> {
        let Key { id, secret, replica_key, .. } = self.primary(used_by)?.for_dialing();
        Some(DialKey { id, secret, replica_key: replica_key? })
    }

    /// Returns the key with this number, unless it is revoked. This needs no public-key cryptography, so a
    /// stranger can ask for any number.
    pub(crate) fn accept_key(&self, id: u16) -> Option<AcceptKey> {
        let shared = |id| self.keys.iter().find(|key| key.id == id && key.replica_key.is_none());
        let (key, name, dial_secret) = match shared(id) {
            Some(key) => (key, None, key.secret.derive(b"dial")),
            None => {
                let named = self.named.iter().find(|key| key.id == id && !key.revoked)?;
                let key = shared(named.from).filter(|key| key.used_by == KeyUse::Client)?;
                let purpose = [b"named".as_slice(), &id.to_le_bytes(), named.name.as_bytes()];
                (key, Some(named.name.clone()), key.secret.derive(&purpose.concat()))
            }
        };
        let secret = key.secret.derive(b"accept");
        Some(AcceptKey { id, used_by: key.used_by, name, dial_secret, secret })
    }
}

impl Key {
    /// Returns the key without the secret of the end that accepts.
    pub(super) fn for_dialing(&self) -> Self {
        if self.replica_key.is_some() {
            return self.clone();
        }
        let replica_key = Some(public_key(&self.secret.derive(b"accept")));
        Self { secret: self.secret.derive(b"dial"), replica_key, ..self.clone() }
    }
}
