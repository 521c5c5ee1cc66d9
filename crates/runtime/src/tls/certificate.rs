//! X.509 certificates, with which both ends of a connection prove their roles. `key_ring.rs` stores them.
//!
//! Each *root key* in the operator's ring is a certificate authority. A *holder*, such as a replica or a
//! client, gets its own private key, its certificate and the root certificate. It can therefore verify all
//! other holders, but cannot impersonate them.
//!
//! The subject has the role, the number and the name of the key: `OU=member, UID=2817, CN=paris`.

use chinwag_node::transport::{KeyRole, SenderKey};
use pem::Pem;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
};
use ring::digest::{SHA256, digest};
use rustls::{
    RootCertStore,
    crypto::{
        CryptoProvider,
        ring::{cipher_suite, kx_group},
    },
    pki_types::{CertificateDer, PrivateKeyDer, TrustAnchor, UnixTime},
    server::{WebPkiClientVerifier, danger::ClientCertVerifier},
    sign::CertifiedKey,
};
use std::{
    fmt,
    sync::{Arc, LazyLock},
    time::Duration,
};
use x509_parser::{asn1_rs::Oid, parse_x509_certificate, x509::X509Name};

/// The labels of PEM blocks.
const CERTIFICATE: &str = "CERTIFICATE";
const PRIVATE_KEY: &str = "PRIVATE KEY";

/// The attributes `OU`, `UID` and `CN` of a subject (RFC 4519).
const ROLE_OID: &[u64] = &[2, 5, 4, 11];
const NUMBER_OID: &[u64] = &[0, 9, 2342, 19_200_300, 100, 1, 1];
const NAME_OID: &[u64] = &[2, 5, 4, 3];

/// The cryptography for TLS. One cipher suite and one key exchange group are enough, because both ends run
/// this program.
#[expect(deprecated, reason = "the other provider needs more tools than a compiler for C")]
pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    Arc::new(CryptoProvider {
        cipher_suites: vec![cipher_suite::TLS13_AES_128_GCM_SHA256],
        kx_groups: vec![kx_group::X25519],
        ..rustls::crypto::ring::default_provider()
    })
});

/// One root key, with the certificate that it has issued to the holder of a ring.
#[derive(Clone)]
pub struct Key {
    /// The number of the root key.
    pub id: u16,
    /// Whether new connections use this key.
    pub primary: bool,
    pub(crate) root: Root,
    pub(crate) identity: Identity,
    pub(crate) certified: Arc<CertifiedKey>,
    /// The holder's private key, in PKCS #8.
    pub(crate) private_key: Vec<u8>,
}

impl Key {
    /// Creates a root key and the operator's certificate from their key pairs.
    pub(super) fn new_operator(id: u16, root: &KeyPair, own: &KeyPair) -> Self {
        let certificate = root_params(id, root).self_signed(root).expect("the fields are valid");
        let root = Root::new(certificate.into(), Some(root.serialize_der()));
        root.expect("the certificate is new").issue(SenderKey::OPERATOR, "", own)
    }

    /// Returns `None` unless the root key has signed the certificate, and the private key belongs to it.
    fn new(root: Root, certificate: CertificateDer<'static>, private_key: Vec<u8>) -> Option<Self> {
        let verifier = client_verifier(vec![root.anchor.clone()]);
        verifier.verify_client_cert(&certificate, &[], UnixTime::now()).ok()?;

        let identity = Identity::read(&certificate)?;
        let encoded = PrivateKeyDer::Pkcs8(private_key.clone().into());
        let certified = CertifiedKey::from_der(vec![certificate], encoded, &PROVIDER).ok()?.into();
        Some(Self { id: root.id, primary: false, root, identity, certified, private_key })
    }

    /// Reads the blocks of one key, and returns `None` if one is missing or damaged.
    pub(super) fn from_pem(blocks: &mut impl Iterator<Item = Pem>) -> Option<Self> {
        let mut next =
            |label| blocks.next().filter(|block| block.tag() == label).map(Pem::into_contents);

        let certificate = next(CERTIFICATE)?;
        let private_key = next(PRIVATE_KEY)?;
        let root_certificate = next(CERTIFICATE)?;
        let is_operator = Identity::read(&certificate)?.key.role == KeyRole::Operator;
        let root_key = if is_operator { Some(next(PRIVATE_KEY)?) } else { None };

        Self::new(Root::new(root_certificate.into(), root_key)?, certificate.into(), private_key)
    }

    pub(super) fn to_pem(&self) -> Vec<Pem> {
        let mut blocks = vec![
            Pem::new(CERTIFICATE, self.certified.cert[0].to_vec()),
            Pem::new(PRIVATE_KEY, self.private_key.clone()),
            Pem::new(CERTIFICATE, self.root.certificate.to_vec()),
        ];
        if let Some(key_pair) = &self.root.key_pair {
            blocks.push(Pem::new(PRIVATE_KEY, key_pair.serialize_der()));
        }
        blocks
    }
}

/// Comparing the certificates is enough, because a certificate determines its private key and its root key.
impl PartialEq for Key {
    fn eq(&self, other: &Self) -> bool {
        self.primary == other.primary && self.certified.cert == other.certified.cert
    }
}

impl Eq for Key {}

/// Omits the secrets.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holder = format!("{} {}", self.identity.key.role, self.identity.name);
        let primary = if self.primary { ", primary" } else { "" };
        write!(f, "key {} ({}{primary})", self.id, holder.trim_end())
    }
}

/// The certificate authority of a cluster.
#[derive(Clone)]
pub(crate) struct Root {
    id: u16,
    certificate: CertificateDer<'static>,
    pub anchor: TrustAnchor<'static>,
    /// Only the operator has the private key.
    key_pair: Option<Arc<KeyPair>>,
}

impl Root {
    /// Returns `None` if the certificate or the private key is malformed, or if they do not belong together.
    fn new(certificate: CertificateDer<'static>, private_key: Option<Vec<u8>>) -> Option<Self> {
        let mut store = RootCertStore::empty();
        store.add(certificate.clone()).ok()?;
        let anchor = store.roots.pop()?;

        let (_, parsed) = parse_x509_certificate(&certificate).ok()?;
        let id = attribute(parsed.subject(), NUMBER_OID)?.parse().ok()?;

        let key_pair = private_key.map(KeyPair::try_from).transpose().ok()?;
        if let Some(pair) = &key_pair
            && attribute(parsed.subject(), NAME_OID)? != root_name(pair)
        {
            return None;
        }
        Some(Self { id, certificate, anchor, key_pair: key_pair.map(Arc::new) })
    }

    /// Certifies the key pair of a holder. Panics unless this root key is from the operator's ring.
    pub(super) fn issue(&self, holder: SenderKey, name: &str, own: &KeyPair) -> Key {
        let signer = self.key_pair.as_deref().expect("only the operator issues keys");

        let mut params = params(role_attribute(holder.role), holder.id, name);
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if holder.role != KeyRole::Client {
            let server_name = root_name(signer).try_into().expect("the name is ASCII");
            params.subject_alt_names = vec![SanType::DnsName(server_name)];
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }

        let issuer = Issuer::new(root_params(self.id, signer), signer);
        let certificate = params.signed_by(own, &issuer).expect("the fields are valid");

        let mut root = self.clone();
        if holder.role != KeyRole::Operator {
            root.key_pair = None;
        }
        Key::new(root, certificate.into(), own.serialize_der()).expect("the certificate is new")
    }
}

/// The holder of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    pub key: SenderKey,
    /// Empty for the operator, and for the key that clients share.
    pub name: String,
    /// The name of the root key that has issued the certificate.
    pub root_name: String,
}

impl Identity {
    /// Reads the subject and the issuer of a certificate, without verifying it.
    pub fn read(certificate: &[u8]) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(certificate).ok()?;
        let subject = parsed.subject();

        let role = match attribute(subject, ROLE_OID)? {
            "client" => KeyRole::Client,
            "read-replica" => KeyRole::ReadReplica,
            "member" => KeyRole::Member,
            "operator" => KeyRole::Operator,
            _ => return None,
        };
        Some(Self {
            key: SenderKey { id: attribute(subject, NUMBER_OID)?.parse().ok()?, role },
            name: attribute(subject, NAME_OID).unwrap_or_default().into(),
            root_name: attribute(parsed.issuer(), NAME_OID)?.into(),
        })
    }
}

/// Returns a verifier that demands a certificate from one of these root keys.
pub(crate) fn client_verifier(roots: Vec<TrustAnchor<'static>>) -> Arc<dyn ClientCertVerifier> {
    let roots = Arc::new(RootCertStore { roots });
    WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&PROVIDER))
        .clear_root_hint_subjects()
        .build()
        .expect("a ring has a root key")
}

/// Returns the name of a role in a certificate's subject. These names are signed, so they must not change.
fn role_attribute(role: KeyRole) -> &'static str {
    match role {
        KeyRole::Client => "client",
        KeyRole::ReadReplica => "read-replica",
        KeyRole::Member => "member",
        KeyRole::Operator => "operator",
    }
}

/// Returns the fields that all certificates have.
fn params(role: &str, number: u32, name: &str) -> CertificateParams {
    let mut subject = DistinguishedName::new();
    subject.push(DnType::from_oid(ROLE_OID), role);
    subject.push(DnType::from_oid(NUMBER_OID), number.to_string());
    if !name.is_empty() {
        subject.push(DnType::from_oid(NAME_OID), name);
    }

    // Neither a wrong clock nor a forgotten date may stop a cluster. The last second of 9999 means that a
    // certificate does not expire (RFC 5280, section 4.1.2.5).
    let mut params = CertificateParams::default();
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31) + Duration::from_secs(24 * 60 * 60 - 1);
    params.distinguished_name = subject;
    params
}

fn root_params(id: u16, key_pair: &KeyPair) -> CertificateParams {
    let mut params = params("root", id.into(), &root_name(key_pair));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// Returns the unique name of a root key. It is also the server name of all replicas, so that their
/// certificates do not depend on their addresses.
fn root_name(key_pair: &KeyPair) -> String {
    let hash = digest(&SHA256, key_pair.public_key_raw());
    let start = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    format!("{:032x}.chinwag", u128::from_be_bytes(*start))
}

fn attribute<'a>(name: &'a X509Name<'_>, oid: &[u64]) -> Option<&'a str> {
    let oid = Oid::from(oid).ok()?;
    name.iter_attributes().find(|attribute| *attribute.attr_type() == oid)?.as_str().ok()
}

#[cfg(test)]
impl Key {
    /// Forges two operator certificates with this holder's key. One names the holder as its issuer, and the
    /// other names the root.
    pub(crate) fn forged_operators(&self) -> [CertifiedKey; 2] {
        let Identity { key, name, root_name } = &self.identity;
        let own = KeyPair::try_from(self.private_key.clone()).unwrap();
        let issuers = [
            params(role_attribute(key.role), key.id, name),
            params("root", self.id.into(), root_name),
        ];

        issuers.map(|issuer| {
            let mut params = params("operator", 0, "");
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
            let forged = params.signed_by(&own, &Issuer::new(issuer, &own)).unwrap();
            let chain = vec![forged.into(), self.certified.cert[0].clone()];
            CertifiedKey::new(chain, Arc::clone(&self.certified.key))
        })
    }
}
