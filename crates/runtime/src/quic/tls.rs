//! Authenticates connections with mutual TLS 1.3. The verifiers of rustls check the certificates, which
//! `tls/certificate.rs` issues.
//!
//! The *caller* is the end that dials, and a *root key* is a certificate authority of the cluster (see
//! `tls/key_ring.rs`). The caller names its root key as the server name (SNI), so that a replica can show the
//! matching certificate during a rotation. The caller offers an application protocol (ALPN), whose name has
//! its wire version and says whether it is a client or a peer.
//!
//! In TLS 1.3, the caller finishes the handshake first. So it can be refused after it has begun to send, and
//! [`Refused`] then tells it that the replica has read nothing.

use super::TransportDrop;
use crate::tls::{Identity, KeyRing, PROVIDER, client_verifier};
use chinwag_node::{
    transport::KeyRole,
    wire::{LinkError, WIRE_VERSION},
};
use chinwag_proto::{causal::ReplicaId, membership::KeyId};
use quinn_proto::{
    ConnectionError, TransportErrorCode, VarInt,
    crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig},
};
use ring::hmac;
use rustls::{
    AlertDescription, RootCertStore,
    client::Resumption,
    pki_types::CertificateDer,
    server::{ClientHello, NoServerSessionStorage, ResolvesServerCert},
    sign::{CertifiedKey, SingleCertAndKey},
    version::TLS13,
};
use std::{any::Any, collections::BTreeSet, sync::Arc};

/// The code with which a replica closes a new connection because of its key.
const KEY_REFUSED: u32 = 0x100;

/// The base of the close code for a caller with another wire version. The replica adds its own version to it.
const VERSION_REFUSED: u32 = 0x200;

/// The settings of TLS for one state of a key ring. A reload needs a new value.
#[derive(Clone, Debug)]
pub(super) struct Tls {
    ring: KeyRing,
    has_keys: bool,
}

impl Tls {
    /// Without a ring, connections use keys that everybody knows.
    pub fn new(ring: Option<KeyRing>) -> Self {
        Self { has_keys: ring.is_some(), ring: ring.unwrap_or_else(|| KeyRing::public().clone()) }
    }

    /// Returns the settings for accepting all callers. Each finished handshake must pass [`Tls::admit`].
    ///
    /// A replica resumes no TLS session and takes no early data. So each connection proves its key again, and
    /// no message can be replayed.
    pub fn server_config(&self) -> Arc<QuicServerConfig> {
        let roots = self.ring.keys().iter().map(|key| key.root.anchor.clone());
        let mut config = rustls::ServerConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])
            .expect("the cipher belongs to TLS 1.3")
            .with_client_cert_verifier(client_verifier(roots.collect()))
            .with_cert_resolver(Arc::new(CertificateByRoot(self.ring.clone())));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;

        // TLS selects the first of these protocols that the caller offers. Other versions pass the handshake
        // and fail in `admit`, because an alert of TLS could tell neither end the version of the other one.
        let others = (0..=u8::MAX).filter(|version| *version != WIRE_VERSION);
        for version in [WIRE_VERSION].into_iter().chain(others.rev()) {
            config.alpn_protocols.extend(Caller::ALL.map(|caller| caller.protocol(version)));
        }

        Arc::new(config.try_into().expect("the cipher is the initial one of QUIC"))
    }

    /// Returns the settings for dialing with the primary key. Connect with [`Tls::server_name`].
    pub fn client_config(&self, caller: Caller) -> Arc<QuicClientConfig> {
        let key = self.ring.primary();
        let certificate = SingleCertAndKey::from(Arc::clone(&key.certified));
        let mut config = rustls::ClientConfig::builder_with_provider(Arc::clone(&PROVIDER))
            .with_protocol_versions(&[&TLS13])
            .expect("the cipher belongs to TLS 1.3")
            .with_root_certificates(RootCertStore { roots: vec![key.root.anchor.clone()] })
            .with_client_cert_resolver(Arc::new(certificate));
        config.alpn_protocols = vec![caller.protocol(WIRE_VERSION)];
        config.resumption = Resumption::disabled();

        Arc::new(config.try_into().expect("the cipher is the initial one of QUIC"))
    }

    /// Returns the name for which all replicas have a certificate from the primary root key.
    pub fn server_name(&self) -> &str {
        &self.ring.primary().identity.root_name
    }

    /// Returns whether the primary identity is unchanged, so that connections dialed with `earlier` can stay
    /// in use.
    pub fn has_same_primary(&self, earlier: &Self) -> bool {
        self.ring.primary().identity == earlier.ring.primary().identity
    }

    /// Checks the key, the role and the wire version of a caller whose handshake has finished. After an
    /// error, read nothing from the connection, and close it with [`Rejection::close_code`].
    pub fn admit(
        &self,
        hello: &Hello,
        identity: &Identity,
        revoked: &BTreeSet<KeyId>,
    ) -> Result<(), Rejection> {
        if !self.trusts(hello.caller, identity, revoked) {
            return Err(Rejection::UnknownKey);
        }
        if hello.caller == Caller::Peer && identity.key.role == KeyRole::Client {
            return Err(Rejection::WrongRole);
        }
        if hello.version != WIRE_VERSION {
            return Err(Rejection::OtherVersion(hello.version));
        }
        Ok(())
    }

    /// Returns whether a replica keeps a new connection, or an old one after a reload. A revoked peer may
    /// connect so that it can be told to stop. Otherwise it would keep serving.
    pub fn trusts(&self, caller: Caller, identity: &Identity, revoked: &BTreeSet<KeyId>) -> bool {
        let is_revoked_client = caller == Caller::Client && revoked.contains(&identity.key.id);
        self.ring.find_by_root(&identity.root_name).is_some() && !is_revoked_client
    }

    /// Explains why the handshake of a caller has failed. Returns `None` if the reason is unrelated to keys.
    pub fn explain(&self, hello: &Hello, error: &ConnectionError) -> Option<Rejection> {
        if !is_about_certificate(error) {
            None
        } else if !self.has_keys {
            Some(Rejection::UnexpectedKey)
        } else if KeyRing::public().find_by_root(&hello.root_name).is_some() {
            Some(Rejection::MissingKey)
        } else {
            Some(Rejection::UnknownKey)
        }
    }

    /// Derives a secret that survives a restart, so that a replica can send stateless resets for its earlier
    /// connections. Replicas must not share it, because an attacker could then make one reset the live
    /// connections of another.
    pub fn restart_secret(&self, id: ReplicaId, purpose: &str) -> [u8; 32] {
        let own = if self.has_keys { id.0 } else { 0 };
        let key = hmac::Key::new(hmac::HMAC_SHA256, &self.ring.primary().private_key);
        let secret = hmac::sign(&key, format!("{purpose} {own}").as_bytes());
        secret.as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

/// Returns the identity of the other end, from the `peer_identity` of a finished handshake.
pub(super) fn identity(peer_identity: Option<Box<dyn Any>>) -> Option<Identity> {
    let chain = peer_identity?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    Identity::read(chain.first()?)
}

/// The kind of process that has dialed. The key of a replica permits both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Caller {
    Client,
    Peer,
}

impl Caller {
    const ALL: [Self; 2] = [Self::Client, Self::Peer];

    /// Returns the name of the application protocol, such as `chinwag/16`.
    pub fn protocol(self, version: u8) -> Vec<u8> {
        match self {
            Self::Client => format!("chinwag/{version}").into(),
            Self::Peer => format!("chinwag-peer/{version}").into(),
        }
    }
}

/// The claims in the first message of a caller.
#[derive(Clone, Debug)]
pub(super) struct Hello {
    pub caller: Caller,
    version: u8,
    root_name: String,
}

impl Hello {
    /// Reads the `handshake_data` of an accepted connection, which is known before the handshake ends.
    pub fn read(handshake_data: Option<Box<dyn Any>>) -> Option<Self> {
        let data = handshake_data?.downcast::<HandshakeData>().ok()?;
        let protocol = data.protocol?;

        let (_, version) = str::from_utf8(&protocol).ok()?.split_once('/')?;
        let version = version.parse().ok()?;
        let caller = Caller::ALL.into_iter().find(|caller| caller.protocol(version) == protocol)?;
        Some(Self { caller, version, root_name: data.server_name.unwrap_or_default() })
    }
}

/// Why a replica does not accept a caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    MissingKey,
    UnexpectedKey,
    /// The key is revoked, or does not come from a root key in the ring.
    UnknownKey,
    /// The holder of a client's key calls as a peer.
    WrongRole,
    /// The other end has this wire version.
    OtherVersion(u8),
}

impl Rejection {
    /// Returns the code for closing a connection that [`Tls::admit`] has rejected. Never use it for an
    /// admitted connection, because it promises that no message had an effect.
    pub fn close_code(self) -> VarInt {
        if matches!(self, Self::OtherVersion(_)) {
            (VERSION_REFUSED + u32::from(WIRE_VERSION)).into()
        } else {
            KEY_REFUSED.into()
        }
    }

    /// Returns the reason under which the replica counts the connection.
    pub fn drop_reason(self) -> TransportDrop {
        match self {
            Self::MissingKey => TransportDrop::MissingKey,
            Self::UnexpectedKey => TransportDrop::UnexpectedKey,
            Self::UnknownKey => TransportDrop::UnknownKey,
            Self::WrongRole => TransportDrop::NotAllowed,
            Self::OtherVersion(_) => TransportDrop::OtherVersion,
        }
    }

    /// Returns the reason for the log and for `doctor`, in case the caller has the address of a peer.
    pub fn link_error(self) -> LinkError {
        match self {
            Self::MissingKey => LinkError::WithoutKeys,
            Self::UnexpectedKey => LinkError::WithKeys,
            Self::UnknownKey | Self::WrongRole => LinkError::UnknownKey,
            Self::OtherVersion(theirs) => LinkError::OtherVersion { theirs, ours: WIRE_VERSION },
        }
    }
}

/// A rejection as the caller sees it. The replica has read no message from the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Refused {
    Key,
    /// The replica has this wire version.
    Version(u8),
}

impl Refused {
    /// Interprets the end of a dialed connection, during its handshake or after it.
    pub fn from_error(error: &ConnectionError) -> Option<Self> {
        let ConnectionError::ApplicationClosed(close) = error else {
            return is_about_certificate(error).then_some(Self::Key);
        };

        let code = close.error_code.into_inner();
        if code == u64::from(KEY_REFUSED) {
            return Some(Self::Key);
        }
        let version = code.checked_sub(VERSION_REFUSED.into())?;
        u8::try_from(version).ok().map(Self::Version)
    }
}

/// Returns whether either end has rejected the certificate of the other one.
fn is_about_certificate(error: &ConnectionError) -> bool {
    let code = match error {
        ConnectionError::TransportError(error) => error.code,
        ConnectionError::ConnectionClosed(close) => close.error_code,
        _ => return false,
    };
    let alerts = [
        AlertDescription::BadCertificate,
        AlertDescription::CertificateRequired,
        AlertDescription::CertificateUnknown,
        AlertDescription::DecryptError,
        AlertDescription::UnknownCA,
        AlertDescription::UnsupportedCertificate,
    ];
    alerts.into_iter().any(|alert| code == TransportErrorCode::crypto(alert.into()))
}

/// Chooses the certificate from the root key that the caller names, or else from the primary one.
#[derive(Debug)]
struct CertificateByRoot(KeyRing);

impl ResolvesServerCert for CertificateByRoot {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let named = hello.server_name().and_then(|name| self.0.find_by_root(name));
        Some(Arc::clone(&named.unwrap_or(self.0.primary()).certified))
    }
}
