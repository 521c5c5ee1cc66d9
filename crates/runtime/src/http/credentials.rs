//! The access tokens, the HTTPS certificate and the cluster's key ring, which a server reloads when its
//! operator asks. `access.rs` checks requests against the tokens.

use crate::{
    http::access::{Rights, Tokens},
    telemetry::{
        ApiMetrics, ReloadedFile,
        pages::{INVALID_KEYS, INVALID_TOKENS, Pages},
    },
    tls::{KeyFile, Sharing, open_secret},
};
use chinwag_node::config::{Origin, reject_directory, secret_file_name};
use chinwag_node::transport::KeyRole;
use chinwag_service::text;
use std::{
    fs::File,
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::watch;
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        self, ServerConfig,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};
use tracing::{error, info};

/// The settings of the API.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    /// The file with the access tokens of clients. Without it, only this machine can use the API.
    pub tokens: Option<PathBuf>,
    /// The file with the certificate for TLS, and those of its issuers, as PEM.
    pub certificate: Option<PathBuf>,
    /// The file with the private key of the certificate, as PEM.
    pub private_key: Option<PathBuf>,
    /// The origins of the web pages that may use the API.
    pub origins: Vec<Origin>,
    /// Whether an API without tokens serves only the account of this process, and `root`.
    pub is_private: bool,
    /// The metrics and the readiness of the replica in this process. `None` in a gateway, which runs no
    /// replica.
    pub pages: Option<Pages>,
    /// Set this to read these files and the key ring again. The server clears it.
    pub reload: Arc<AtomicBool>,
}

/// The content of the files with credentials.
pub struct Credentials {
    settings: Settings,
    tokens: watch::Sender<Option<Arc<Tokens>>>,
    tls: watch::Sender<Option<TlsAcceptor>>,
    keys: Option<KeyFile>,
    /// Passes each request to reload on to a replica in this process.
    reloaded: Arc<AtomicBool>,
}

impl Credentials {
    /// Reads the files for the first time.
    pub fn read(settings: &Settings, keys: Option<KeyFile>) -> io::Result<Self> {
        let tokens = watch::Sender::new(read_tokens(settings)?);
        let tls = watch::Sender::new(read_tls(settings)?);
        Ok(Self { settings: settings.clone(), tokens, tls, keys, reloaded: Arc::default() })
    }

    /// Reloads the files if [`Settings::reload`] is set. A mistake in one does not keep the others from being
    /// reloaded.
    pub fn reload_if_asked(&self, metrics: &ApiMetrics) {
        if !self.settings.reload.swap(false, Ordering::Relaxed) {
            return;
        }
        self.reloaded.store(true, Ordering::Relaxed);

        let keys = self.keys.as_ref().map_or(Ok(()), KeyFile::reload);
        let tls = read_tls(&self.settings).map(|new| drop(self.tls.send_replace(new)));
        let tokens = read_tokens(&self.settings).map(|new| drop(self.tokens.send_replace(new)));

        if let Err(error) = &tokens {
            self.tokens.send_replace(Some(Arc::new(Tokens::invalid())));
            error!(
                "the HTTP API accepts no token until you correct this, and reload again: {error}"
            );
        }
        if let Some(pages) = &self.settings.pages {
            pages.health.set_api_problem(self.problem());
        }
        metrics.set_reload_failed(ReloadedFile::KeyRing, keys.is_err());
        metrics.set_reload_failed(ReloadedFile::Certificate, tls.is_err());
        metrics.set_reload_failed(ReloadedFile::Tokens, tokens.is_err());

        if keys.is_ok() && tls.is_ok() && tokens.is_ok() {
            info!("the HTTP API has read its credentials again");
        }
        for (name, result) in [("key ring", keys), ("certificate", tls)] {
            if let Err(error) = result {
                error!("the HTTP API keeps its old {name}: {error}");
            }
        }
    }

    /// Returns why the server is not ready, if the last reload has found a mistake in its tokens or keys.
    pub fn problem(&self) -> Option<&'static str> {
        if self.tokens().is_some_and(|tokens| tokens.is_invalid()) {
            return Some(INVALID_TOKENS);
        }
        self.keys.as_ref().is_some_and(KeyFile::is_invalid).then_some(INVALID_KEYS)
    }

    pub fn reloaded(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.reloaded)
    }

    /// Returns whether the account of a client decides about its access. Otherwise its token does.
    pub fn is_private(&self) -> bool {
        self.settings.is_private && self.settings.tokens.is_none()
    }

    pub fn origins(&self) -> &[Origin] {
        &self.settings.origins
    }

    pub fn tokens(&self) -> Option<Arc<Tokens>> {
        self.tokens.borrow().clone()
    }

    pub fn tls(&self) -> Option<TlsAcceptor> {
        self.tls.borrow().clone()
    }

    pub fn keys(&self) -> Option<KeyFile> {
        self.keys.clone()
    }

    /// Returns whether the server's key is that of a read replica, which may not send updates.
    pub fn has_read_replica_key(&self) -> bool {
        let role = self.keys.as_ref().map(|keys| keys.ring().sender_key().role);
        role == Some(KeyRole::ReadReplica)
    }

    /// Completes when the access token of a client is removed, or loses the right to read one of these
    /// prefixes.
    pub fn revoked(
        &self,
        rights: Rights,
        prefixes: Vec<String>,
    ) -> impl Future<Output = ()> + use<> {
        let mut tokens = self.tokens.subscribe();
        async move {
            let is_revoked = |tokens: &Option<Arc<Tokens>>| {
                let Some(tokens) = tokens else { return false };
                // The rights alone do not tell, because there may be no prefixes.
                !tokens.contains(&rights)
                    || prefixes.iter().any(|prefix| !tokens.may_still_read(&rights, prefix))
            };
            let _ = tokens.wait_for(is_revoked).await;
        }
    }
}

fn read_tokens(settings: &Settings) -> io::Result<Option<Arc<Tokens>>> {
    let Some(path) = &settings.tokens else { return Ok(None) };
    Ok(Some(Arc::new(Tokens::read(path)?)))
}

fn read_tls(settings: &Settings) -> io::Result<Option<TlsAcceptor>> {
    match (&settings.certificate, &settings.private_key) {
        (Some(certificate), Some(key)) => tls_acceptor(certificate, key).map(Some),
        (None, None) => Ok(None),
        _ => Err(invalid("api_certificate and api_private_key: set both, or neither")),
    }
}

fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, reason.into())
}

/// Reads the file of the certificates, which is a secret only if it also has a private key.
fn read_certificates(path: &Path) -> io::Result<String> {
    let text = read_pem(path, reject_directory(path).and_then(|()| File::open(path)))?;
    if text.contains("PRIVATE KEY-----") {
        open_secret(path, Sharing::WithGroup).map_err(|error| unreadable(path, &error))?;
    }
    Ok(text)
}

fn read_private_key(path: &Path) -> io::Result<String> {
    read_pem(path, open_secret(path, Sharing::WithGroup))
}

fn unreadable(path: &Path, error: &io::Error) -> io::Error {
    invalid(format!("{}: {error}", secret_file_name(path)))
}

/// Reads a PEM file. Each line is decoded by itself, because a chain is often several files in a row, and a
/// comment in another encoding does no harm.
fn read_pem(path: &Path, opened: io::Result<File>) -> io::Result<String> {
    let mut bytes = Vec::new();
    let read = opened.and_then(|mut file| file.read_to_end(&mut bytes));
    read.map_err(|error| unreadable(path, &error))?;

    let lines = bytes.split_inclusive(|byte| *byte == b'\n');
    Ok(lines.filter_map(|line| text::decode(line).ok()).collect())
}

#[expect(deprecated, reason = "the other provider needs more tools than a compiler for C")]
fn tls_acceptor(certificate: &Path, key: &Path) -> io::Result<TlsAcceptor> {
    // The errors of the parser are not shown, because they quote a line, which can be the complete key.
    let lacks = |path: &Path, what: &str| {
        let name = secret_file_name(path);
        invalid(format!("{name}: the file has no {what} in the PEM format, as text in UTF-8"))
    };

    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(read_certificates(certificate)?.as_bytes()).collect();
    let chain = chain.ok().filter(|chain| !chain.is_empty());
    let chain = chain.ok_or_else(|| lacks(certificate, "certificate"))?;
    let private = PrivateKeyDer::from_pem_slice(read_private_key(key)?.as_bytes())
        .map_err(|_| lacks(key, "unencrypted private key"))?;

    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, private));
    let config = config.map_err(|error| {
        let reason = match error {
            rustls::Error::InconsistentKeys(_) => "the key does not belong to the first certificate",
            rustls::Error::InvalidCertificate(_) => {
                "the certificate is damaged, or older than X.509 version 3. Issue one with a `subjectAltName`"
            }
            _ => "the key is not supported. Use ECDSA with P-256 or P-384, Ed25519, or RSA with 2,048 to \
                  4,096 bits",
        };
        invalid(format!("{} and {}: {reason}", certificate.display(), key.display()))
    })?;
    Ok(Arc::new(config).into())
}
