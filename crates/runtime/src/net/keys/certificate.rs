//! Certificates, with which both ends of a connection prove their roles.
//!
//! Each *root key* in the operator's ring signs one certificate for each holder. A holder gets only its own
//! secret and the public root key, so it can check all others, but cannot act as them.

use chinwag_node::transport::SenderKey;
use ring::{
    hkdf,
    signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey},
};
use serde::{Deserialize, Serialize};

/// The size of a signature of Ed25519.
const SIGNATURE_BYTES: usize = 64;

/// Random bytes from which keys are derived.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Secret(pub(super) [u8; 32]);

/// A public key of Ed25519.
pub(crate) type PublicKey = [u8; 32];

/// The signed content of a certificate. Its encoding is followed by the signature.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub key: SenderKey,
    /// Empty for the operator, and for the key that clients share.
    pub name: String,
    pub public_key: PublicKey,
}

/// Everything that a process needs for connections under one root key.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Credential {
    pub root: PublicKey,
    /// The secret for the proof in the first packet, which all holders share.
    pub admission: Secret,
    /// The seed of the holder's key pair.
    pub secret: Secret,
    pub certificate: Vec<u8>,
}

impl Secret {
    /// Returns an independent secret for this purpose (HKDF, RFC 5869).
    pub fn derive(&self, purpose: &[u8]) -> Self {
        let mut derived = [0; 32];
        let key = hkdf::Salt::new(hkdf::HKDF_SHA256, b"chinwag keys 3").extract(&self.0);
        key.expand(&[purpose], hkdf::HKDF_SHA256)
            .and_then(|output| output.fill(&mut derived))
            .expect("32 bytes can be derived");
        Self(derived)
    }

    pub fn bytes(&self) -> &[u8; 32] {
        &self.0
    }

    fn key_pair(&self) -> (Ed25519KeyPair, PublicKey) {
        let pair = Ed25519KeyPair::from_seed_unchecked(&self.0).expect("any 32 bytes are a seed");
        let public = pair.public_key().as_ref().try_into().expect("a public key has 32 bytes");
        (pair, public)
    }
}

impl Credential {
    /// Returns the credential of a holder under the root key with this secret. It is the same at each call.
    pub fn issue(root_secret: &Secret, key: SenderKey, name: &str) -> Self {
        let secret = root_secret.derive(b"holders").derive(&encode(&(key, name)));
        let (_, public_key) = secret.key_pair();
        let (signer, root) = root_secret.derive(b"root").key_pair();
        let mut certificate = encode(&Holder { key, name: name.into(), public_key });
        certificate.extend(signer.sign(&certificate).as_ref());
        Self { root, admission: root_secret.derive(b"admission"), secret, certificate }
    }

    /// Returns whether the parts fit together, so that the file is not damaged.
    pub fn is_sound(&self) -> bool {
        let (_, own) = self.secret.key_pair();
        Holder::verify(&self.certificate, &self.root).is_some_and(|holder| holder.public_key == own)
    }

    pub fn holder(&self) -> Holder {
        Holder::unverified(&self.certificate).expect("a ring has only sound credentials")
    }
}

impl Holder {
    /// Returns the content of a certificate, if this root key has signed it.
    pub fn verify(certificate: &[u8], root: &PublicKey) -> Option<Self> {
        let (content, signature) = certificate.split_last_chunk::<SIGNATURE_BYTES>()?;
        UnparsedPublicKey::new(&ED25519, root).verify(content, signature).ok()?;
        Self::unverified(content)
    }

    /// Returns the content of a certificate that was verified before.
    pub fn unverified(certificate: &[u8]) -> Option<Self> {
        postcard::from_bytes(certificate).ok()
    }
}

pub(super) fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_extend(value, Vec::new()).expect("it has only text and numbers")
}
