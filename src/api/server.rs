//! Accepts connections, with limits.

use crate::{
    access::Tokens,
    routes::routes,
    sessions::{SESSIONS_MAX, Sessions},
};
use axum::Router;
use chinwag::runtime::{Config, Subscriptions, command::Syntax};
use hyper::server::conn::http1;
use hyper_util::{
    rt::{TokioIo, TokioTimer},
    service::TowerToHyperService,
};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::{
    io,
    net::{SocketAddr, TcpListener},
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    runtime,
    sync::Semaphore,
    time::{sleep, timeout},
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        crypto::ring,
        pki_types::{CertificateDer, PrivateKeyDer, pem, pem::PemObject},
    },
};
use tracing::{info, warn};

/// Maximum number of open connections. Further ones wait until one of them ends.
pub const CONNECTIONS_MAX: usize = 16_384;

/// File descriptors that connections leave for sessions, health pages and the journal.
const DESCRIPTORS_RESERVED: usize = SESSIONS_MAX + 384;

/// How long a client can take to send the head of its next request. Then the connection ends.
pub const HEAD_WITHIN: Duration = Duration::from_secs(30);

/// How long a client can take for the TLS handshake.
pub const HANDSHAKE_WITHIN: Duration = Duration::from_secs(10);

/// The pause after an error of the listening socket, for example because all file descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// The address, tokens and certificate of the API.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address to listen at.
    pub address: SocketAddr,
    /// The file with the tokens of clients. Without it, only this machine can use the API.
    pub tokens: Option<PathBuf>,
    /// The file with the certificate for TLS, and those of its issuers, as PEM.
    pub certificate: Option<PathBuf>,
    /// The file with the private key of the certificate, as PEM.
    pub private_key: Option<PathBuf>,
}

/// Serves the API of a cluster, on threads that end with the process. Returns its URL.
///
/// `subscriptions` are those of a replica in this process. Without them, changes come over the network.
///
/// Errors name the setting. Those of the kind [`InvalidInput`](io::ErrorKind::InvalidInput) mean that the
/// operator must correct the configuration.
pub fn serve<S: Syntax>(
    config: Config,
    settings: &Settings,
    subscriptions: Option<Subscriptions<S>>,
) -> io::Result<String> {
    let at = settings.address;
    let tokens = settings.tokens.as_deref().map(Tokens::read).transpose()?;
    if !at.ip().is_loopback() && tokens.is_none() {
        return Err(invalid(format!(
            "{at}: without tokens, anyone who reaches this address could change the data. Name a \
             file with tokens by `api_tokens`, or use a loopback address"
        )));
    }
    let tls = match (&settings.certificate, &settings.private_key) {
        (Some(certificate), Some(key)) => Some(tls(certificate, key)?),
        (None, None) => None,
        _ => return Err(invalid("api_certificate and api_private_key: set both, or neither")),
    };
    if !at.ip().is_loopback() && tls.is_none() {
        warn!(
            "the HTTP API at {at} is not encrypted: set `api_certificate`, or use a proxy that encrypts"
        );
    }
    let listener = TcpListener::bind(at)
        .map_err(|error| io::Error::new(error.kind(), format!("{at}: {error}")))?;
    let url =
        format!("http{}://{}/v1", if tls.is_some() { "s" } else { "" }, listener.local_addr()?);
    listener.set_nonblocking(true)?;
    let runtime = runtime::Builder::new_multi_thread().thread_name("api").enable_all().build()?;
    // A gateway also opens a socket to the cluster for each subscriber.
    let connections = connections_max(if subscriptions.is_some() { 1 } else { 2 });
    let routes = routes(Sessions::new(config, tokens), subscriptions);
    thread::Builder::new().name("api".into()).spawn(move || {
        runtime.block_on(async {
            match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => accept(listener, tls, routes, connections).await,
                Err(error) => warn!("the HTTP API at {at} has ended: {error}"),
            }
        });
    })?;
    Ok(url)
}

/// Raises the limit of open files, and returns the number of connections that fit.
///
/// Connections must not use all descriptors, because a replica stops if it cannot open its next journal.
fn connections_max(descriptors_each: usize) -> usize {
    let wanted = (DESCRIPTORS_RESERVED + CONNECTIONS_MAX * descriptors_each) as u64;
    let enough = |limit: Option<u64>| limit.map_or(wanted, |limit| limit.min(wanted));
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if enough(current) < wanted {
        // After a failure, the old limit applies.
        let _ = setrlimit(Resource::Nofile, Rlimit { current: Some(enough(maximum)), maximum });
    }
    let limit = enough(getrlimit(Resource::Nofile).current) as usize;
    let free = limit.saturating_sub(DESCRIPTORS_RESERVED).max(limit / 4);
    let connections = free / descriptors_each;
    if connections < CONNECTIONS_MAX {
        info!(
            "the HTTP API serves {connections} connections at a time. For {CONNECTIONS_MAX}, raise the \
             limit of open files to {wanted} (`ulimit -n`, `LimitNOFILE`)"
        );
    }
    connections
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, why.into())
}

#[expect(deprecated, reason = "the other provider needs more tools than a compiler for C")]
fn tls(certificate: &Path, key: &Path) -> io::Result<TlsAcceptor> {
    let unreadable =
        |path: &Path, error: pem::Error| invalid(format!("{}: {error}", path.display()));
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
    let chain: Vec<_> = chain.map_err(|error| unreadable(certificate, error))?;
    let private = PrivateKeyDer::from_pem_file(key).map_err(|error| unreadable(key, error))?;
    let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, private));
    let config = config.map_err(|error| {
        invalid(format!("{} and {}: {error}", certificate.display(), key.display()))
    })?;
    Ok(Arc::new(config).into())
}

async fn accept(
    listener: tokio::net::TcpListener,
    tls: Option<TlsAcceptor>,
    routes: Router,
    connections: usize,
) {
    let open = Arc::new(Semaphore::new(connections));
    loop {
        let place = Arc::clone(&open).acquire_owned().await.expect("it is never closed");
        let Ok((stream, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let (tls, routes) = (tls.clone(), routes.clone());
        tokio::spawn(async move {
            converse(stream, tls, routes).await;
            drop(place);
        });
    }
}

async fn converse(stream: TcpStream, tls: Option<TlsAcceptor>, routes: Router) {
    let _ = stream.set_nodelay(true);
    match tls {
        None => answer(stream, routes).await,
        Some(tls) => {
            if let Ok(Ok(stream)) = timeout(HANDSHAKE_WITHIN, tls.accept(stream)).await {
                answer(stream, routes).await;
            }
        }
    }
}

async fn answer(stream: impl AsyncRead + AsyncWrite + Unpin, routes: Router) {
    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(HEAD_WITHIN).writev(false);
    // Ignore errors, because they affect only this connection, and its client can retry.
    let _ = server.serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes)).await;
}
