//! Accepts connections within limits, and passes their requests to a service. `api.rs` and `pages.rs` each
//! run a listener with its own threads, so that a health probe never waits for the API.

use crate::http::{
    budget::{Budget, anonymous},
    connections::{Connection, Connections},
    credentials::Credentials,
    socket::Socket,
};
use axum::{extract::ConnectInfo, response::Response};
use chinwag_node::transport::canonical;
use futures_util::future::select;
use hyper::{
    Request,
    body::Incoming,
    server::conn::http1,
    service::{Service, service_fn},
};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::{
    convert::Infallible,
    io,
    net::{self, SocketAddr},
    pin::pin,
    sync::Arc,
    thread::{self, JoinHandle},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpListener, TcpStream},
    runtime::Runtime,
    sync::{Semaphore, oneshot},
    task,
    time::{sleep, timeout},
};

/// How long a client can take for the TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The encrypted bytes that a connection buffers for sending: one TLS record.
const TLS_BUFFER_BYTES: usize = 16 << 10;

/// The pause after an error of the listening socket, for example because all file descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// The settings of a server, which all of its connections share.
pub(super) struct Listener<T> {
    /// Answers the requests. A router for a single handler would cost 3 % more instructions.
    pub service: T,
    /// The settings of the protocol, including the limits for the head of a request.
    pub http: http1::Builder,
    /// Maximum number of open connections. A further one closes a connection of the client with the most.
    pub connections_max: usize,
    /// How long a client can accept no bytes of a response. Then the connection ends.
    pub send_timeout: Duration,
    /// How long the server reads after its last response. To close a socket with unread data resets the
    /// connection, and the client can then lose the response.
    pub linger: Duration,
    /// The memory for long heads.
    pub memory: Arc<Budget>,
    /// The source of the certificate, for a server that can use TLS.
    pub credentials: Option<Arc<Credentials>>,
}

/// The address of the server on the connection of a request.
#[derive(Clone, Copy)]
pub(super) struct LocalAddress(pub SocketAddr);

/// A running HTTP server. Dropping this value closes its port and its connections.
#[must_use = "the server stops when this value is dropped"]
pub struct Listening {
    address: SocketAddr,
    /// Dropping the sender stops the thread.
    running: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl Listening {
    /// Returns the address of the server.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Lets the server run until the process ends.
    pub fn detach(self) {
        std::mem::forget(self);
    }
}

impl Drop for Listening {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.running.take() {
            drop(stop);
            // The thread has already reported a panic.
            let _ = thread.join();
        }
    }
}

impl<T> Listener<T>
where
    T: Service<Request<Incoming>, Response = Response, Error = Infallible, Future: Send>
        + Send
        + Sync
        + 'static,
{
    /// Serves on this socket, with a thread of its own and the threads of the runtime.
    pub fn start(mut self, socket: net::TcpListener, runtime: Runtime) -> io::Result<Listening> {
        let address = socket.local_addr()?;
        socket.set_nonblocking(true)?;
        let socket = {
            let _inside = runtime.enter();
            TcpListener::from_std(socket)?
        };
        // Without `writev`, hyper would copy each response into a buffer that has no lease.
        self.http.timer(TokioTimer::new()).writev(true);
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().name("http".into()).spawn(move || {
            runtime.block_on(async {
                select(stopped, pin!(Arc::new(self).accept(socket))).await;
            });
            runtime.shutdown_background();
        })?;
        Ok(Listening { address, running: Some((stop, thread)) })
    }

    async fn accept(self: Arc<Self>, socket: TcpListener) {
        let connections = Connections::new(self.connections_max);
        // One more, for the connection that displaces another one.
        let descriptors = Arc::new(Semaphore::new(self.connections_max + 1));
        loop {
            let descriptor =
                Arc::clone(&descriptors).acquire_owned().await.expect("it is never closed");
            let Ok((stream, from)) = socket.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let (connection, closed) = connections.open(anonymous(from.ip()));
            let listener = Arc::clone(&self);
            tokio::spawn(async move {
                select(closed, pin!(listener.serve(stream, from, Arc::new(connection)))).await;
                drop(descriptor);
            });
            // Otherwise a burst of connections could close one whose request has arrived but was not read.
            task::yield_now().await;
        }
    }

    async fn serve(&self, stream: TcpStream, from: SocketAddr, connection: Arc<Connection>) {
        let Ok(to) = stream.local_addr() else { return };
        let ends = (ConnectInfo(canonical(from)), LocalAddress(canonical(to)));
        let memory = Arc::clone(&self.memory);
        let mut socket = Socket::new(stream, Arc::clone(&connection), memory, self.send_timeout);
        let tls = self.credentials.as_ref().and_then(|credentials| credentials.tls());
        let has_responded = if let Some(tls) = tls {
            let handshake = timeout(HANDSHAKE_TIMEOUT, tls.accept(&mut socket));
            let Ok(Ok(mut stream)) = handshake.await else { return };
            stream.get_mut().1.set_buffer_limit(Some(TLS_BUFFER_BYTES));
            self.serve_requests(stream, ends, &connection).await
        } else {
            self.serve_requests(&mut socket, ends, &connection).await
        };
        if has_responded {
            let _ = timeout(self.linger, socket.drain()).await;
        }
    }

    /// Returns whether the connection has ended with a response, which the client may not have read yet.
    async fn serve_requests(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        (from, to): (ConnectInfo<SocketAddr>, LocalAddress),
        connection: &Arc<Connection>,
    ) -> bool {
        let service = service_fn(|mut request: Request<Incoming>| {
            request.extensions_mut().insert(from);
            request.extensions_mut().insert(to);
            request.extensions_mut().insert(Arc::clone(connection));
            connection.during_request(self.service.call(request))
        });
        // Errors are not logged, because they affect only this connection, and its client can retry.
        let result = self.http.serve_connection(TokioIo::new(stream), service).await;
        result.err().is_none_or(|error| error.is_parse())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::handler::Handler;
    use hyper_util::service::TowerToHyperService;
    use std::io::{Read, Write};

    /// Without tokens, this address decides whether a client is served.
    #[test]
    fn handler_gets_the_address_of_the_client() {
        let echo = async |ConnectInfo(from): ConnectInfo<SocketAddr>| from.to_string();
        let listener = Listener {
            service: TowerToHyperService::new(echo.with_state(())),
            http: http1::Builder::new(),
            connections_max: 1,
            send_timeout: HANDSHAKE_TIMEOUT,
            linger: Duration::ZERO,
            memory: Budget::new(1 << 30),
            credentials: None,
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let server =
            listener.start(net::TcpListener::bind("127.0.0.1:0").unwrap(), runtime).unwrap();

        let mut stream = net::TcpStream::connect(server.address()).unwrap();
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();

        assert!(response.ends_with(&stream.local_addr().unwrap().to_string()), "{response}");
    }
}
