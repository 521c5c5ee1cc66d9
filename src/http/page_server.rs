//! Serves pages with hyper: those of a replica, of `chinwag cluster --watch`, and of the explorer.
//!
//! Each server has its own thread, and each connection carries one request. When [`CONNECTIONS_MAX`]
//! connections are open, the next one closes the oldest of the address that has the most. So a probe never
//! waits for the HTTP API, or for idle or slow clients.

use crate::net::socket::{self, canonical};
pub use crate::telemetry::pages::{JSON, Pages, Response};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::{
    body::{Bytes, Incoming},
    http::request::Parts,
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use std::{
    cell::Cell,
    collections::VecDeque,
    future, io,
    net::{IpAddr, SocketAddr, TcpListener},
    pin::pin,
    sync::Arc,
    thread,
    time::Duration,
};
use tokio::{
    net::TcpStream,
    runtime,
    task::{self, JoinHandle, LocalSet},
    time::{Instant, sleep, timeout, timeout_at},
};

/// Maximum number of open connections. Each costs a file descriptor.
pub const CONNECTIONS_MAX: usize = 32;

/// Maximum size of a request line and its headers, in bytes.
pub const HEAD_BYTES_MAX: usize = 8_192;

/// Maximum number of headers in a request.
pub const HEADERS_MAX: usize = 64;

/// Maximum size of the body of a request, in bytes.
pub const BODY_BYTES_MAX: usize = 64 << 10;

/// How long a client can take to send its request, and again to receive the response.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after an error of the listening socket, for example because all file descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// A page can load only files of the same server, nothing inline, and nothing in a frame.
pub const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                          img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A request with its complete body.
#[derive(Debug)]
pub struct Request {
    head: Parts,
    body: Bytes,
    /// The addresses of the client and of this server.
    between: (SocketAddr, SocketAddr),
}

impl Pages {
    /// Serves the pages at this address, on a thread that ends with the process. Returns the address.
    pub fn serve(self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = socket::listen(address)?;
        let at = listener.local_addr()?;
        // These pages never block, so they are served even if the system allows no further thread.
        start(listener, move |request| {
            future::ready(match (request.page(), request.stranger()) {
                (Err(refusal), _) | (Ok("/state"), Some(refusal)) => refusal,
                (Ok(path), _) => self.get(path),
            })
        })?;
        Ok(at)
    }
}

/// Serves on this socket, on threads that end with the process. `respond` may block.
pub fn serve(
    listener: TcpListener,
    respond: impl Fn(&Request) -> Response + Send + Sync + 'static,
) -> io::Result<()> {
    let respond = Arc::new(respond);
    start(listener, move |request| {
        let respond = Arc::clone(&respond);
        let work = task::spawn_blocking(move || respond(&request));
        async { work.await.unwrap_or_else(|error| Response::text(500, &error.to_string())) }
    })
}

impl Request {
    /// Returns the method. HEAD arrives as GET, and the server then leaves out the body of the response.
    pub fn method(&self) -> &str {
        if self.head.method == "HEAD" { "GET" } else { self.head.method.as_str() }
    }

    /// Returns the path, without the query.
    pub fn path(&self) -> &str {
        self.head.uri.path()
    }

    /// Returns the body.
    pub fn body(&self) -> &[u8] {
        &self.body
    }

    /// Returns the path of a GET request, or refuses another method.
    pub fn page(&self) -> Result<&str, Response> {
        let refusal = || Response::text(405, "GET and HEAD only");
        if self.method() == "GET" { Ok(self.path()) } else { Err(refusal()) }
    }

    /// The value of a header that the request has exactly once.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut found = self.head.headers.get_all(name).iter();
        found.next()?.to_str().ok().filter(|_| found.next().is_none())
    }

    /// Refuses a request that does not come from this machine, or that is not addressed to it. A page of
    /// another site whose name resolves to 127.0.0.1 (DNS rebinding) sends the name of that site.
    pub fn stranger(&self) -> Option<Response> {
        let (from, to) = self.between;
        let ours = [to.to_string(), format!("localhost:{}", to.port())];
        let is_ours = self.header("host").is_some_and(|host| ours.iter().any(|ours| ours == host));
        let is_near = from.ip().is_loopback() && to.ip().is_loopback();
        let why = "only for this machine, as its loopback address or localhost, with the port";
        (!is_ours || !is_near).then(|| Response::text(403, why))
    }
}

fn start<F: Future<Output = Response> + 'static>(
    listener: TcpListener,
    respond: impl Fn(Request) -> F + Clone + Send + 'static,
) -> io::Result<()> {
    let runtime =
        runtime::Builder::new_current_thread().thread_name("http").enable_all().build()?;
    listener.set_nonblocking(true)?;
    let listener = {
        let _inside = runtime.enter();
        tokio::net::TcpListener::from_std(listener)?
    };
    let accept = async move {
        let mut open = VecDeque::<(IpAddr, JoinHandle<_>)>::new();
        loop {
            let accepted = listener.accept().await;
            open.retain(|(_, connection)| !connection.is_finished());
            if (accepted.is_err() || open.len() >= CONNECTIONS_MAX)
                && let Some((_, oldest)) = first_to_close(&open).and_then(|at| open.remove(at))
            {
                oldest.abort();
            }
            match accepted {
                Ok((stream, from)) => open
                    .push_back((from.ip(), task::spawn_local(converse(stream, respond.clone())))),
                Err(_) => sleep(ACCEPT_PAUSE).await,
            }
            // Otherwise a burst of connections could close one whose request has arrived but was not read.
            task::yield_now().await;
        }
    };
    let run = move || LocalSet::new().block_on(&runtime, accept);
    thread::Builder::new().name("http".into()).spawn::<_, ()>(run).map(drop)
}

/// Returns the index of the oldest connection of the address that has the most.
fn first_to_close<T>(open: &VecDeque<(IpAddr, T)>) -> Option<usize> {
    let count = |at: &usize| open.iter().filter(|(address, _)| *address == open[*at].0).count();
    (0..open.len()).rev().max_by_key(count)
}

async fn converse<F: Future<Output = Response>>(
    mut stream: TcpStream,
    respond: impl Fn(Request) -> F,
) -> io::Result<()> {
    let between = (canonical(stream.peer_addr()?), canonical(stream.local_addr()?));
    let soon = || Instant::now() + TRANSFER_TIMEOUT;
    // `None` while the client waits for the server.
    let deadline = Cell::new(Some(soon()));
    let service = service_fn(|request: hyper::Request<Incoming>| async {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
        deadline.set(None);
        let response = match body {
            Ok(body) => respond(Request { head, body: body.to_bytes(), between }).await,
            Err(error) if error.is::<LengthLimitError>() => {
                Response::text(413, &format!("the body has more than {BODY_BYTES_MAX} bytes"))
            }
            Err(error) => Response::text(400, &error.to_string()),
        };
        deadline.set(Some(soon()));
        with_headers(response)
    });
    let mut server = http1::Builder::new();
    server.keep_alive(false).half_close(true).title_case_headers(true).auto_date_header(false);
    server.max_buf_size(HEAD_BYTES_MAX).max_headers(HEADERS_MAX);
    {
        let mut connection = pin!(server.serve_connection(TokioIo::new(&mut stream), service));
        while timeout_at(deadline.get().unwrap_or_else(soon), &mut connection).await.is_err() {
            if deadline.get().is_some_and(|deadline| deadline <= Instant::now()) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }
    timeout(TRANSFER_TIMEOUT, drain(&stream)).await?
}

fn with_headers(response: Response) -> hyper::http::Result<hyper::Response<String>> {
    let Response { status, kind, body } = response;
    let head = hyper::Response::builder()
        .status(status)
        .header("content-type", kind)
        .header("content-security-policy", POLICY)
        .header("x-content-type-options", "nosniff")
        .header("referrer-policy", "no-referrer")
        .header("cache-control", "no-store");
    if status == 405 { head.header("allow", "GET, HEAD").body(body) } else { head.body(body) }
}

/// Reads until the client closes. To close a socket with unread data resets the connection, and the client
/// can then lose the response.
async fn drain(stream: &TcpStream) -> io::Result<()> {
    loop {
        stream.readable().await?;
        match stream.try_read(&mut [0; 4_096]) {
            Ok(0) => return Ok(()),
            Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
            _ => task::yield_now().await,
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn busiest_address_loses_its_oldest_connection() {
        let open = [1, 2, 2, 3].map(|last| ([10, 0, 0, last].into(), ()));

        assert_eq!(super::first_to_close(&open.into()), Some(1));
    }
}
