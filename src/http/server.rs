//! Accepts connections, with limits.

use crate::{
    config::{self, Config},
    host::Subscriptions,
    http::{
        admission::Admission,
        budget::{Budget, stranger},
        connections::{Connection, Connections},
        credentials::{Credentials, Settings},
        routes::routes,
        sessions::{SESSIONS_MAX, Sessions},
        socket::Socket,
    },
    net::Role,
    protocol::Service,
    server,
};
use futures_util::future::select;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::{convert::Infallible, io, net::TcpListener, pin::pin, sync::Arc, thread, time::Duration};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    runtime,
    sync::Semaphore,
    time::{sleep, timeout},
};
use tracing::{info, warn};

/// Maximum number of open connections. A further one closes a connection of the client with the most.
pub const CONNECTIONS_MAX: usize = 16_384;

/// File descriptors that connections leave for sessions, health pages and the journal.
const DESCRIPTORS_RESERVED: usize = SESSIONS_MAX + 384;

/// How long a client can take to send the head of its next request. Then the connection ends.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a client can take for the TLS handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a client can accept no bytes of a response. Then the connection ends.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of the head of a request, in bytes. It leaves room for many session tokens.
const HEAD_BYTES_MAX: usize = 256 << 10;

/// The encrypted bytes that a connection buffers for sending: one TLS record.
const TLS_BUFFER_BYTES: usize = 16 << 10;

/// The pause after an error of the listening socket, for example because all file descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// Serves the API of a cluster, on threads that end with the process. Returns its URL.
///
/// `subscriptions` are those of a replica in this process. Without them, changes come over the network.
///
/// Errors name the setting. Those of the kind [`InvalidInput`](io::ErrorKind::InvalidInput) mean that the
/// operator must correct the configuration.
pub fn serve<S: Service>(
    config: Config,
    settings: &Settings,
    subscriptions: Option<Subscriptions<S>>,
) -> io::Result<String> {
    let at = settings.address;
    // Beside a replica, the API must refuse the same key rings as the replica does.
    let party = if subscriptions.is_some() { Role::Replica } else { Role::Client };
    let credentials = Arc::new(Credentials::read(settings, config::key_file(&config, party)?)?);
    if !at.ip().is_loopback() && credentials.tokens().is_none() {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!(
                "{at}: without tokens, anyone who reaches this address could change the data. Name a \
             file with tokens by `api_tokens`, or use a loopback address"
            ),
        ));
    }
    let tls = credentials.tls();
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
    let sessions = Sessions::new(config, Arc::clone(&credentials));
    let memory = Arc::clone(sessions.memory());
    let body_bytes_max = sessions.body_bytes_max();
    let routes = routes(sessions, subscriptions);
    let admission =
        Admission::new(routes, Arc::clone(&credentials), Arc::clone(&memory), body_bytes_max);
    let server = Arc::new(Server { admission, credentials: Arc::clone(&credentials), memory });
    // On its own thread, because reading a file can block.
    thread::Builder::new().name("credentials".into()).spawn::<_, ()>(move || {
        loop {
            thread::sleep(server::STOP_POLL);
            credentials.reload_if_asked();
        }
    })?;
    thread::Builder::new().name("api".into()).spawn(move || {
        runtime.block_on(async {
            match tokio::net::TcpListener::from_std(listener) {
                Ok(listener) => server.accept(listener, connections).await,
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
    let limit = usize::try_from(enough(getrlimit(Resource::Nofile).current)).unwrap_or(usize::MAX);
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

/// The state that all connections share.
struct Server {
    admission: Admission,
    credentials: Arc<Credentials>,
    memory: Arc<Budget>,
}

impl Server {
    async fn accept(self: Arc<Self>, listener: tokio::net::TcpListener, count_max: usize) {
        let connections = Connections::new(count_max);
        // One more, for the connection that displaces another one.
        let descriptors = Arc::new(Semaphore::new(count_max + 1));
        loop {
            let descriptor =
                Arc::clone(&descriptors).acquire_owned().await.expect("it is never closed");
            let Ok((stream, from)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let (connection, closed) = connections.open(stranger(from.ip()));
            let server = Arc::clone(&self);
            tokio::spawn(async move {
                select(closed, pin!(server.converse(stream, Arc::new(connection)))).await;
                drop(descriptor);
            });
        }
    }

    async fn converse(&self, stream: TcpStream, connection: Arc<Connection>) {
        let socket =
            Socket::new(stream, Arc::clone(&connection), Arc::clone(&self.memory), SEND_TIMEOUT);
        match self.credentials.tls() {
            None => self.answer(socket, &connection).await,
            Some(tls) => {
                if let Ok(Ok(mut stream)) = timeout(HANDSHAKE_TIMEOUT, tls.accept(socket)).await {
                    stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
                    self.answer(stream, &connection).await;
                }
            }
        }
    }

    async fn answer(&self, stream: impl AsyncRead + AsyncWrite + Unpin, connection: &Connection) {
        let mut server = http1::Builder::new();
        server.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT);
        // Without `writev`, hyper would copy each response into a buffer that has no lease.
        server.max_buf_size(HEAD_BYTES_MAX).writev(true);
        let service = service_fn(|request| async {
            let response = self.admission.respond(connection, request);
            Ok::<_, Infallible>(connection.during_request(response).await)
        });
        // Ignore errors, because they affect only this connection, and its client can retry.
        let _ = server.serve_connection(TokioIo::new(stream), service).await;
    }
}
