//! Authenticates connections: TLS 1.3 with raw public keys (RFC 7250). `keys/derived.rs` provides the keys.
//!
//! Each end accepts exactly one public key of the other. The identifier in the first packet of a connection
//! names this key, and proves that its sender knows the key's secret. So a replica turns a stranger away
//! before it stores anything or uses public-key cryptography, as the first MAC of WireGuard does. This proof
//! can be replayed, so it only saves work: TLS alone decides who the other end is.

use super::TransportDrop;
use crate::net::keys::{AcceptKey, DialKey, KeyRing, PublicKey, Secret, key_pair, public_key};
use quinn_proto::{
    ConnectionId,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use ring::hmac;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::{
        AlwaysResolvesClientRawPublicKeys, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{
        CryptoProvider,
        ring::{cipher_suite, kx_group, sign},
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime},
    server::{
        AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::CertifiedKey,
    version::TLS13,
};
use std::sync::{Arc, LazyLock};

/// The name of the application protocol in the handshake (ALPN).
const PROTOCOL: &[u8] = b"chinwag/1";

/// The first identifier of a connection has the longest size that QUIC allows: a flag for keys, the number of
/// the key, random bytes, and the proof.
const IDENTIFIER_BYTES: usize = 20;
const RANDOM_AT: usize = 3;
const PROOF_AT: usize = 11;

/// The bytes before the key in the encodings of a public and of a private key of Ed25519 (RFC 8410).
const PUBLIC_PREFIX: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";
const PRIVATE_PREFIX: &[u8] = b"\x30\x2e\x02\x01\x00\x30\x05\x06\x03\x2b\x65\x70\x04\x22\x04\x20";

/// One cipher and one group, because both ends are this program.
#[expect(deprecated, reason = "the other provider needs more tools than a compiler for C")]
static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    Arc::new(CryptoProvider {
        cipher_suites: vec![cipher_suite::TLS13_AES_128_GCM_SHA256],
        kx_groups: vec![kx_group::X25519],
        ..rustls::crypto::ring::default_provider()
    })
});

/// Returns the identifier for the first packet of a connection. `has_keys` is false for the public ring.
pub(super) fn first_identifier(key: &DialKey, has_keys: bool) -> ConnectionId {
    let mut identifier = [0; IDENTIFIER_BYTES];
    identifier[0] = has_keys.into();
    identifier[1..RANDOM_AT].copy_from_slice(&key.id.to_le_bytes());
    getrandom::fill(&mut identifier[RANDOM_AT..PROOF_AT]).expect("TLS needs random numbers too");
    let proof = proof(&key.secret, &identifier[..PROOF_AT]);
    identifier[PROOF_AT..].copy_from_slice(&proof.as_ref()[..IDENTIFIER_BYTES - PROOF_AT]);
    ConnectionId::new(&identifier)
}

/// Returns the key that the first identifier of a connection names, if its sender has this key.
pub(super) fn admit(
    identifier: &[u8],
    ring: &KeyRing,
    has_keys: bool,
) -> Result<AcceptKey, TransportDrop> {
    let Ok([flag @ (0 | 1), low, high, ..]) = <[u8; IDENTIFIER_BYTES]>::try_from(identifier) else {
        return Err(TransportDrop::InvalidDatagram);
    };
    if flag != u8::from(has_keys) {
        return Err(if has_keys {
            TransportDrop::MissingKey
        } else {
            TransportDrop::UnexpectedKey
        });
    }
    let key = ring.accept_key(u16::from_le_bytes([low, high])).ok_or(TransportDrop::UnknownKey)?;
    let (signed, theirs) = identifier.split_at(PROOF_AT);
    // All bytes are compared, so that the duration does not tell how many are right.
    let ours = proof(&key.dial_secret, signed);
    let difference = theirs.iter().zip(ours.as_ref()).fold(0, |all, (a, b)| all | (a ^ b));
    if difference == 0 { Ok(key) } else { Err(TransportDrop::WrongKey) }
}

/// Returns the settings of the end that dials.
pub(super) fn dialing(key: &DialKey) -> Arc<QuicClientConfig> {
    let own = AlwaysResolvesClientRawPublicKeys::new(certified(&key.secret));
    let mut tls = rustls::ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&TLS13])
        .expect("the cipher belongs to TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Pinned::new(&key.replica_key)))
        .with_client_cert_resolver(Arc::new(own));
    tls.alpn_protocols = vec![PROTOCOL.into()];
    tls.enable_sni = false;
    tls.resumption = Resumption::disabled();
    Arc::new(tls.try_into().expect("the cipher is the initial one of QUIC"))
}

/// Returns the settings of the end that accepts.
///
/// It resumes no session and takes no early data. So each connection proves its key again, and no message
/// can be replayed.
pub(super) fn accepting(key: &AcceptKey) -> Arc<QuicServerConfig> {
    let own = AlwaysResolvesServerRawPublicKeys::new(certified(&key.secret));
    let mut tls = rustls::ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&TLS13])
        .expect("the cipher belongs to TLS 1.3")
        .with_client_cert_verifier(Arc::new(Pinned::new(&public_key(&key.dial_secret))))
        .with_cert_resolver(Arc::new(own));
    tls.alpn_protocols = vec![PROTOCOL.into()];
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    Arc::new(tls.try_into().expect("the cipher is the initial one of QUIC"))
}

fn proof(secret: &Secret, signed: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.derive(b"admit").bytes()), signed)
}

fn certified(secret: &Secret) -> Arc<CertifiedKey> {
    let private = [PRIVATE_PREFIX, key_pair(secret).bytes()].concat();
    let private = sign::any_eddsa_type(&private.into()).expect("any 32 bytes are a seed");
    let public = private.public_key().expect("a pair has a public key").to_vec();
    Arc::new(CertifiedKey::new(vec![public.into()], private))
}

/// Accepts only the holder of one key pair.
#[derive(Debug)]
struct Pinned(SubjectPublicKeyInfoDer<'static>);

impl Pinned {
    fn new(key: &PublicKey) -> Self {
        Self([PUBLIC_PREFIX, key].concat().into())
    }

    fn verify_key(&self, key: &CertificateDer<'_>) -> Result<(), Error> {
        if **key == *self.0 { Ok(()) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    fn verify_signature(
        &self,
        message: &[u8],
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &PROVIDER.signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &self.0, signature, algorithms)
    }
}

/// The methods that the verifiers of both ends have in common.
macro_rules! verifies_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _key: &CertificateDer<'_>,
            _signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(rustls::PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            _key: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.verify_signature(message, signature)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for Pinned {
    fn verify_server_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _revocations: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_key(key).map(|()| ServerCertVerified::assertion())
    }

    verifies_signatures!();
}

impl ClientCertVerifier for Pinned {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        key: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_key(key).map(|()| ClientCertVerified::assertion())
    }

    verifies_signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::KeyUse;
    use rustls::internal::msgs::codec::Codec;

    /// Returns the signature of a handshake (RFC 8446, section 4.4.3).
    fn signature(secret: &Secret, message: &[u8]) -> DigitallySignedStruct {
        let signer = certified(secret).key.choose_scheme(&[SignatureScheme::ED25519]).unwrap();
        let bytes = [b"\x08\x07\x00\x40".as_slice(), &signer.sign(message).unwrap()].concat();
        DigitallySignedStruct::read_bytes(&bytes).unwrap()
    }

    /// Every client knows the public key of the replicas, and can present it.
    #[test]
    fn public_key_without_its_secret_is_refused() {
        let owner = KeyRing::public().dial_key(KeyUse::Client).unwrap().secret;
        let pinned = Pinned::new(&public_key(&owner));
        let key = CertificateDer::from(pinned.0.to_vec());

        let is_accepted = [owner, owner.derive(b"impostor")].map(|secret| {
            let signed = signature(&secret, b"hello");
            [
                ServerCertVerifier::verify_tls13_signature(&pinned, b"hello", &key, &signed)
                    .is_ok(),
                ClientCertVerifier::verify_tls13_signature(&pinned, b"hello", &key, &signed)
                    .is_ok(),
            ]
        });

        assert_eq!(is_accepted, [[true; 2], [false; 2]]);
    }
}
