//! Authenticates connections with TLS 1.3. Both ends show a certificate of `keys/certificate.rs`.
//!
//! The identifier in the first packet of a connection names the root key, and proves that its sender has a
//! ring with this key. So a replica turns a stranger away before it stores anything or uses public-key
//! cryptography, as the first MAC of WireGuard does. This proof can be replayed, so it only saves work: TLS
//! alone decides who the other end is.

use super::TransportDrop;
use crate::net::keys::{Credential, Holder, Key, KeyRing, PublicKey, Secret};
use chinwag_node::transport::KeyRole;
use chinwag_proto::KeyId;
use quinn_proto::{
    ConnectionId,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use ring::hmac;
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
    client::{
        Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::{
        CryptoProvider,
        ring::{cipher_suite, kx_group, sign},
        verify_tls13_signature_with_raw_key,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use std::sync::{Arc, LazyLock};

/// The name of the application protocol in the handshake (ALPN).
const PROTOCOL: &[u8] = b"chinwag/2";

/// The first identifier of a connection has the longest size that QUIC allows: flags, the numbers of the root
/// key and of the holder's key, random bytes, and the proof.
const IDENTIFIER_BYTES: usize = 20;
const RANDOM_AT: usize = 7;
const PROOF_AT: usize = 13;
const HAS_KEYS: u8 = 1;
const IS_REPLICA: u8 = 2;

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

/// The statements in the first packet of a connection.
pub(super) struct Hello<'a> {
    /// The own credential under the root key that the other end has chosen.
    pub credential: &'a Credential,
    /// The key that the other end claims to have.
    pub key: KeyId,
    pub is_replica: bool,
}

/// Returns the identifier for the first packet of a connection. `has_keys` is false for the public ring.
pub(super) fn first_identifier(key: &Key, has_keys: bool, is_replica: bool) -> ConnectionId {
    let mut identifier = [0; IDENTIFIER_BYTES];
    identifier[0] = u8::from(has_keys) * HAS_KEYS + u8::from(is_replica) * IS_REPLICA;
    identifier[1..3].copy_from_slice(&key.id.to_le_bytes());
    identifier[3..RANDOM_AT].copy_from_slice(&key.credential.holder().key.id.to_le_bytes());
    getrandom::fill(&mut identifier[RANDOM_AT..PROOF_AT]).expect("TLS needs random numbers too");
    let proof = proof(&key.credential.admission, &identifier[..PROOF_AT]);
    identifier[PROOF_AT..].copy_from_slice(&proof.as_ref()[..IDENTIFIER_BYTES - PROOF_AT]);
    ConnectionId::new(&identifier)
}

/// Reads the first identifier of a connection, if its sender has a ring with a root key of this one.
pub(super) fn admit<'a>(
    identifier: &[u8],
    ring: &'a KeyRing,
    has_keys: bool,
) -> Result<Hello<'a>, TransportDrop> {
    let Ok([flags @ 0..4, low, high, a, b, c, d, ..]) =
        <[u8; IDENTIFIER_BYTES]>::try_from(identifier)
    else {
        return Err(TransportDrop::InvalidDatagram);
    };
    if (flags & HAS_KEYS != 0) != has_keys {
        return Err(if has_keys {
            TransportDrop::MissingKey
        } else {
            TransportDrop::UnexpectedKey
        });
    }
    let root = ring.keys().iter().find(|key| key.id == u16::from_le_bytes([low, high]));
    let credential = &root.ok_or(TransportDrop::UnknownKey)?.credential;
    let (signed, theirs) = identifier.split_at(PROOF_AT);
    // All bytes are compared, so that the duration does not tell how many are right.
    let ours = proof(&credential.admission, signed);
    let difference = theirs.iter().zip(ours.as_ref()).fold(0, |all, (a, b)| all | (a ^ b));
    if difference != 0 {
        return Err(TransportDrop::WrongKey);
    }
    Ok(Hello {
        credential,
        key: KeyId::from_le_bytes([a, b, c, d]),
        is_replica: flags & IS_REPLICA != 0,
    })
}

/// Returns the settings of the end that dials.
pub(super) fn dialing(own: &Credential) -> Arc<QuicClientConfig> {
    let mut tls = rustls::ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&TLS13])
        .expect("the cipher belongs to TLS 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier { root: own.root, is_replica: true }))
        .with_client_cert_resolver(certified(own));
    tls.alpn_protocols = vec![PROTOCOL.into()];
    tls.enable_sni = false;
    tls.resumption = Resumption::disabled();
    Arc::new(tls.try_into().expect("the cipher is the initial one of QUIC"))
}

/// Returns the settings of the end that accepts. `is_replica` is the claim of the other end.
///
/// It resumes no session and takes no early data. So each connection proves its key again, and no message
/// can be replayed.
pub(super) fn accepting(own: &Credential, is_replica: bool) -> Arc<QuicServerConfig> {
    let mut tls = rustls::ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
        .with_protocol_versions(&[&TLS13])
        .expect("the cipher belongs to TLS 1.3")
        .with_client_cert_verifier(Arc::new(Verifier { root: own.root, is_replica }))
        .with_cert_resolver(certified(own));
    tls.alpn_protocols = vec![PROTOCOL.into()];
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    Arc::new(tls.try_into().expect("the cipher is the initial one of QUIC"))
}

fn proof(secret: &Secret, signed: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.bytes()), signed)
}

fn certified(own: &Credential) -> Arc<SingleCertAndKey> {
    let private = [PRIVATE_PREFIX, own.secret.bytes()].concat();
    let private = sign::any_eddsa_type(&private.into()).expect("any 32 bytes are a seed");
    Arc::new(CertifiedKey::new(vec![own.certificate.clone().into()], private).into())
}

/// Returns the other end of a connection whose handshake is complete.
pub(super) fn holder_of(connection: &quinn_proto::Connection) -> Option<Holder> {
    let identity = connection.crypto_session().peer_identity()?;
    Holder::unverified(identity.downcast_ref::<Vec<CertificateDer<'static>>>()?.first()?)
}

/// Accepts only the holders of certificates from one root key.
#[derive(Debug)]
struct Verifier {
    root: PublicKey,
    /// Whether the other end acts as a replica, which no client may.
    is_replica: bool,
}

impl Verifier {
    fn verify_key(&self, certificate: &CertificateDer<'_>) -> Result<(), Error> {
        let holder =
            Holder::verify(certificate, &self.root).ok_or(CertificateError::UnknownIssuer)?;
        if self.is_replica && holder.key.role == KeyRole::Client {
            return Err(CertificateError::InvalidPurpose.into());
        }
        Ok(())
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
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let holder = Holder::unverified(certificate).ok_or(CertificateError::BadEncoding)?;
            let key = [PUBLIC_PREFIX, &holder.public_key].concat().into();
            let algorithms = &PROVIDER.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &key, signature, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ED25519]
        }
    };
}

impl ServerCertVerifier for Verifier {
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

impl ClientCertVerifier for Verifier {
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
