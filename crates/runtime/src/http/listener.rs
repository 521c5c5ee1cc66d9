//! Accepts connections within limits, and passes their requests to a `tower` service. `api.rs` and `pages.rs`
//! each run a listener with its own threads, so that a health probe never waits for the API.

use crate::http::{
    connections::{Connection, Connections},
    credentials::Credentials,
    repoll::Repoll,
};
use axum::{
    body::{Body, HttpBody},
    extract::{ConnectInfo, Request},
    response::Response,
};
use chinwag_node::transport::canonical;
use futures_util::{
    StreamExt, TryFutureExt,
    future::{Either, select},
};
use hyper::{body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{
    future, io,
    net::{self, SocketAddr},
    pin::pin,
    sync::Arc,
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, copy, sink},
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    sync::{Semaphore, oneshot, watch},
    task,
    time::{sleep, timeout},
};
use tower::{ServiceExt, util::BoxCloneSyncService};
use tracing::debug;

/// How long a client can take for the TLS handshake. One that opens thousands of connections concurrently
/// needs many seconds for all of them.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);

/// The encrypted bytes that a connection buffers for sending: one TLS record.
const TLS_BUFFER_BYTES: usize = 16 << 10;

/// The unsent bytes that the kernel buffers for a connection. By default, it would buffer megabytes for each
/// client that does not read.
#[cfg(target_os = "linux")]
const UNSENT_BYTES_MAX: u32 = 32 << 10;

/// The pause after an error of the listening socket, for example because all file descriptors are in use.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(10);

/// How long a shutdown, or the revocation of an access token, waits for the requests in progress.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// A service that answers the requests of a server.
pub(super) type HttpService = BoxCloneSyncService<Request, Response, !>;

/// The settings of a server, which all of its connections share.
pub(super) struct Listener {
    pub service: HttpService,
    /// The settings of the protocol, including the limits for the head of a request.
    pub http: http1::Builder,
    /// Whether a client that has closed its side of the connection still gets a response. Otherwise, it
    /// counts as gone.
    pub allows_half_close: bool,
    /// Maximum number of connections that have not sent a valid access token.
    pub anonymous_max: usize,
    /// Maximum number of connections that have sent a valid access token.
    pub authenticated_max: usize,
    /// How long a client can stop reading a response before its connection is closed. Works only on Linux.
    pub send_timeout: Duration,
    /// How long the server keeps reading after its last response. Closing a socket with unread data resets
    /// the connection, and the client could then lose the response.
    pub linger: Duration,
    /// The source of the certificate and the access tokens, for a server that can use them.
    pub credentials: Option<Arc<Credentials>>,
    /// Whether the requests of other accounts of this machine get the extension [`OtherAccount`].
    pub is_private: bool,
}

/// The address of the server on the connection of a request.
#[derive(Clone, Copy)]
pub(super) struct LocalAddress(pub SocketAddr);

/// The request extension which says that a private server must give its client no data, with the reason.
#[derive(Clone)]
pub(super) struct OtherAccount(pub String);

/// What the requests of a connection get to know about its two ends.
struct Ends {
    from: ConnectInfo<SocketAddr>,
    to: LocalAddress,
    other_account: Option<OtherAccount>,
}

/// A running HTTP server. Dropping this value closes its port and its connections.
#[must_use = "the server stops when this value is dropped"]
pub struct Listening {
    address: SocketAddr,
    /// Dropping the sender stops the thread.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    closing: watch::Sender<bool>,
    closing_since: Option<Instant>,
}

/// The shutdown signal for the accept loop and the connections. [`Listening::drain`] reports when all clones
/// have been dropped.
#[derive(Clone)]
struct Closing(watch::Receiver<bool>);

impl Closing {
    async fn wait(mut self) {
        // An error means that the server has been dropped, which also counts as a shutdown.
        let _ = self.0.wait_for(|is_closing| *is_closing).await;
    }
}

impl Listening {
    /// Returns the address of the server.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Begins a graceful shutdown, without blocking. The port, the idle connections and the watches close
    /// immediately, and every other connection closes after its response.
    ///
    /// Returns true once all connections have ended, or 3 s after the first call.
    pub fn drain(&mut self) -> bool {
        self.closing.send_replace(true);
        let since = self.closing_since.get_or_insert_with(Instant::now);
        self.closing.is_closed() || since.elapsed() >= DRAIN_TIMEOUT
    }

    /// Lets the server run until the process ends.
    pub fn detach(self) {
        std::mem::forget(self);
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            self.drain();
            drop(stop);
            // If the thread has panicked, it has already reported that itself.
            let _ = thread.join();
        }
    }
}

impl Listener {
    /// Serves on this socket, with a thread of its own and the threads of the runtime.
    pub fn start(mut self, socket: net::TcpListener, runtime: Runtime) -> io::Result<Listening> {
        let address = socket.local_addr()?;
        socket.set_nonblocking(true)?;
        let socket = {
            let _inside = runtime.enter();
            TcpListener::from_std(socket)?
        };
        // Without `writev`, hyper would copy each response into a buffer that no memory quota covers.
        self.http.timer(TokioTimer::new()).writev(true).half_close(self.allows_half_close);

        let (stop, stopped) = oneshot::channel();
        let (closing, receiver) = watch::channel(false);
        let thread = thread::Builder::new().name("http".into()).spawn(move || {
            runtime.block_on(async {
                let closing = Closing(receiver);
                let accepting = Arc::new(self).accept(socket, closing.clone());
                select(pin!(closing.wait()), pin!(accepting)).await;
                let _ = stopped.await;
            });
            runtime.shutdown_background();
        })?;

        Ok(Listening { address, running: Some((stop, thread)), closing, closing_since: None })
    }

    async fn accept(self: Arc<Self>, socket: TcpListener, closing: Closing) {
        let connections = Connections::new(self.anonymous_max, self.authenticated_max);
        // The extra descriptor lets us accept the connection that evicts another one.
        let descriptors = Arc::new(Semaphore::new(self.anonymous_max + self.authenticated_max + 1));

        loop {
            let descriptor =
                Arc::clone(&descriptors).acquire_owned().await.expect("it is never closed");
            let Ok((stream, from)) = socket.accept().await else {
                sleep(ACCEPT_BACKOFF).await;
                continue;
            };

            // In a spike, many clients give up before we accept them. Hyper would notice that too late to
            // save the TLS handshake and the request.
            if !self.allows_half_close && has_client_closed(&stream) {
                task::yield_now().await;
                continue;
            }

            let connection = connections.open(from.ip());
            let listener = Arc::clone(&self);
            let closing = closing.clone();
            tokio::spawn(async move {
                select(
                    pin!(connection.evicted()),
                    pin!(listener.serve(stream, from, &connection, closing)),
                )
                .await;
                drop(descriptor);
            });
            // Let the task run. A burst of connections could otherwise evict one whose request has arrived
            // but has not been read yet.
            task::yield_now().await;
        }
    }

    async fn serve(
        &self,
        mut socket: TcpStream,
        from: SocketAddr,
        connection: &Arc<Connection>,
        closing: Closing,
    ) {
        let Ok(to) = socket.local_addr() else { return };
        let (from, to) = (canonical(from), canonical(to));
        let other_account =
            if self.is_private { check_account(&socket, from, to).err() } else { None };
        let ends = Ends { from: ConnectInfo(from), to: LocalAddress(to), other_account };

        let _ = socket.set_nodelay(true);
        #[cfg(target_os = "linux")]
        {
            let options = socket2::SockRef::from(&socket);
            let _ = options.set_tcp_user_timeout(Some(self.send_timeout));
            let _ = options.set_tcp_notsent_lowat(UNSENT_BYTES_MAX);
        }

        let tls = self.credentials.as_ref().and_then(|credentials| credentials.tls());
        let has_responded = if let Some(tls) = tls {
            let handshake = timeout(HANDSHAKE_TIMEOUT, tls.accept(&mut socket));
            let Ok(Ok(mut stream)) = handshake.await else {
                debug!("the TLS handshake of the HTTP client at {from} failed or took too long");
                return;
            };
            stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
            self.serve_requests(stream, ends, connection, closing).await
        } else {
            self.serve_requests(&mut socket, ends, connection, closing).await
        };

        if has_responded {
            let _ = timeout(self.linger, copy(&mut socket, &mut sink())).await;
        }
    }

    /// Serves the requests of one connection. Returns whether it has ended with a response, which the client
    /// may not have read yet.
    async fn serve_requests(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        ends: Ends,
        connection: &Arc<Connection>,
        closing: Closing,
    ) -> bool {
        let service = service_fn(|mut request: Request<Incoming>| {
            request.extensions_mut().insert(ends.from);
            request.extensions_mut().insert(ends.to);
            if let Some(other_account) = &ends.other_account {
                request.extensions_mut().insert(other_account.clone());
            }
            request.extensions_mut().insert(Arc::clone(connection));
            self.service
                .clone()
                .oneshot(request.map(Body::new))
                .map_ok(|response| response.map(|body| end_stream_at_close(body, &closing)))
        });

        let mut serving = pin!(self.http.serve_connection(TokioIo::new(stream), service));
        let closed = pin!(closing.clone().wait());
        let revoked = pin!(self.revoked(connection));
        let result = match select(Repoll::new(serving.as_mut()), select(closed, revoked)).await {
            Either::Left((result, _)) => result,
            Either::Right((Either::Left(_closed), _)) => {
                serving.as_mut().graceful_shutdown();
                serving.await
            }
            // The connection counts against the name of its token, and would lock out the replacement. So
            // its client cannot keep it by reading slowly, or by leaving it open after the response.
            Either::Right((Either::Right(_revoked), _)) => {
                serving.as_mut().graceful_shutdown();
                let _ = timeout(DRAIN_TIMEOUT, serving).await;
                return false;
            }
        };

        // Errors are not logged, because they affect only this connection, and its client can retry.
        result.err().is_none_or(|error| error.is_parse())
    }

    /// Completes when the access token of a connection is revoked.
    async fn revoked(&self, connection: &Connection) {
        match &self.credentials {
            Some(credentials) => connection.revoked(credentials).await,
            None => future::pending().await,
        }
    }
}

/// Checks that the client runs under our own account, or under `root`, which can read its files anyway.
#[cfg(target_os = "linux")]
fn check_account(socket: &TcpStream, from: SocketAddr, to: SocketAddr) -> Result<(), OtherAccount> {
    let own = rustix::process::geteuid().as_raw();
    // The owner counts only if the connection still exists, because a later one can have the same addresses.
    let owner =
        super::socket_owner::owner(from, to).and_then(|owner| socket.peer_addr().and(Ok(owner)));

    let cause = match owner {
        Ok(owner) if owner == own || owner == 0 => return Ok(()),
        Ok(owner) => format!("this client runs as user {owner}"),
        Err(error) => {
            format!("the system's sock_diag does not name the account of this client: {error}")
        }
    };
    Err(OtherAccount(format!(
        "`chinwag cluster` serves only the account that runs it, user {own}, and {cause}"
    )))
}

/// Admits every client, because only Linux can name the account of a connection.
#[cfg(not(target_os = "linux"))]
fn check_account(_: &TcpStream, _: SocketAddr, _: SocketAddr) -> Result<(), OtherAccount> {
    Ok(())
}

/// Returns whether the client has closed its side of the connection, even if its request is still unread.
#[cfg(target_os = "linux")]
fn has_client_closed(socket: &TcpStream) -> bool {
    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    poll(&mut [PollFd::new(socket, PollFlags::RDHUP)], Some(&no_wait)) == Ok(1)
}

#[cfg(not(target_os = "linux"))]
fn has_client_closed(_: &TcpStream) -> bool {
    false
}

/// Cuts off a streaming body (see `watch/`) when the server closes, because such a body never ends by
/// itself.
fn end_stream_at_close(body: Body, closing: &Closing) -> Body {
    if body.size_hint().exact().is_some() {
        return body;
    }
    Body::from_stream(body.into_data_stream().take_until(closing.clone().wait()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::tests::common::wait_until;
    use axum::{body::Bytes, handler::Handler};
    use futures_util::stream::repeat_with;
    use std::io::{Read, Write};

    /// Starts a server, and sends one request to it.
    fn request(service: HttpService, send_timeout: Duration) -> (Listening, net::TcpStream) {
        let server = start(net::TcpListener::bind("127.0.0.1:0").unwrap(), service, send_timeout);
        let mut stream = net::TcpStream::connect(server.address()).unwrap();
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        (server, stream)
    }

    fn start(socket: net::TcpListener, service: HttpService, send_timeout: Duration) -> Listening {
        let listener = Listener {
            service,
            http: http1::Builder::new(),
            allows_half_close: false,
            anonymous_max: 1,
            authenticated_max: 0,
            send_timeout,
            linger: Duration::ZERO,
            credentials: None,
            is_private: false,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        listener.start(socket, runtime).unwrap()
    }

    /// Without tokens, this address decides whether a client is served.
    #[test]
    fn handler_gets_the_address_of_the_client() {
        let echo = async |ConnectInfo(from): ConnectInfo<SocketAddr>| from.to_string();

        let (_server, mut stream) =
            request(HttpService::new(echo.with_state(())), HANDSHAKE_TIMEOUT);
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();

        assert!(response.ends_with(&stream.local_addr().unwrap().to_string()), "{response}");
    }

    #[test]
    fn closing_server_finishes_a_request_and_ends_its_stream() {
        let (arrived, arrivals) = std::sync::mpsc::channel();
        let slow = move || async move {
            let (release, released) = oneshot::channel::<()>();
            arrived.send(release).unwrap();
            released.await.unwrap();
            Body::from_stream(futures_util::stream::pending::<io::Result<Bytes>>())
        };
        let (mut server, mut stream) =
            request(HttpService::new(slow.with_state(())), HANDSHAKE_TIMEOUT);
        let release = arrivals.recv().unwrap();

        assert!(!server.drain());
        release.send(()).unwrap();
        wait_until("the connection has ended", || server.closing.is_closed());
        drop(server);

        assert!(io::read_to_string(&mut stream).unwrap().starts_with("HTTP/1.0 200"));
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn request_of_a_departed_client_never_begins() {
        let socket = net::TcpListener::bind("127.0.0.1:0").unwrap();
        let mut stream = net::TcpStream::connect(socket.local_addr().unwrap()).unwrap();
        stream.write_all(b"PUT / HTTP/1.0\r\nContent-Length: 4\r\n\r\nopen").unwrap();
        stream.shutdown(net::Shutdown::Write).unwrap();
        let (sender, begun) = std::sync::mpsc::channel();
        let handler = move || async move { sender.send(()).unwrap() };

        let _server = start(socket, HttpService::new(handler.with_state(())), HANDSHAKE_TIMEOUT);

        // The connection ends with a reset, because the server has not read the request.
        assert_eq!(stream.read(&mut [0]).unwrap_or(0), 0);
        assert!(begun.try_recv().is_err());
    }

    #[test]
    fn evicted_connection_is_closed() {
        let never = || future::pending::<()>();
        let (server, mut first) =
            request(HttpService::new(never.with_state(())), HANDSHAKE_TIMEOUT);
        first.set_nonblocking(true).unwrap();

        let _second = net::TcpStream::connect(server.address()).unwrap();

        wait_until("the first connection has ended", || {
            !first.read(&mut [0]).is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
        });
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn client_that_never_reads_loses_its_connection() {
        let (sender, connections) = std::sync::mpsc::channel();
        let endless = move |request: Request| async move {
            let connection: &Arc<Connection> = request.extensions().get().unwrap();
            sender.send(Arc::downgrade(connection)).unwrap();
            Body::from_stream(repeat_with(|| io::Result::Ok(Bytes::from_static(&[0; 10_000]))))
        };

        let _open = request(HttpService::new(endless.with_state(())), Duration::from_millis(100));

        let connection = connections.recv().unwrap();
        wait_until("the connection has ended", || connection.strong_count() == 0);
    }
}
