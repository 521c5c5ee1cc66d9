//! Serves simple web pages: the metrics and health of a replica, and `chinwag cluster --watch`.
//!
//! Each connection carries one request. When [`CONNECTIONS_MAX`] connections are open, the next one closes
//! the oldest. So a health probe never waits for idle or slow clients.

use crate::{
    http::{
        access::is_proxied,
        listener::{HttpService, Listener, Listening, LocalAddress, OtherAccount},
        routes::read_body,
    },
    net,
    telemetry::{
        ApiMetrics, METRICS_MEDIA_TYPE,
        pages::{Pages, Response},
    },
};
use axum::{
    Router,
    extract::{self, ConnectInfo},
    http::{HeaderValue, StatusCode, header::ALLOW, request::Parts},
    response::IntoResponse,
    routing::get,
};
use hyper::server::conn::http1;
use std::{
    future, io,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};
use tokio::{runtime, task, time::timeout};

/// Maximum number of open connections. Each costs a file descriptor.
pub const CONNECTIONS_MAX: usize = 32;

/// Maximum size of a request line and its headers, in bytes.
pub const HEAD_BYTES_MAX: usize = 8_192;

/// Maximum number of headers in a request.
pub const HEADERS_MAX: usize = 64;

/// Maximum size of the body of a request, in bytes.
pub const BODY_BYTES_MAX: usize = 64 << 10;

/// How long a client can take for the head of its request, for the body, and for each part of the response.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);

/// The content security policy: a page loads only files of its own server, has no inline scripts or styles,
/// and cannot be framed.
pub const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                          img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A request with its complete body.
#[derive(Debug)]
pub struct Request {
    head: Parts,
    body: Vec<u8>,
}

/// Serves the metrics and health pages of a replica at this address. If it is private, other accounts do
/// not get `/state`, which is the only page that can have stored data.
pub fn serve_monitoring(
    pages: Pages,
    address: SocketAddr,
    is_private: bool,
) -> io::Result<Listening> {
    // These pages never block, so they need no worker thread and work even if none can be spawned.
    start(net::listen(address)?, is_private, move |request| {
        future::ready(match (request.page(), request.refuse_stranger()) {
            (Err(refusal), _) | (Ok("/state"), Some(refusal)) => refusal,
            (Ok(path), _) => pages.get(path),
        })
    })
}

/// Serves the metrics of a gateway (an API server without a replica) at this address.
pub(super) fn serve_api_metrics(metrics: ApiMetrics, address: SocketAddr) -> io::Result<Listening> {
    let is_private = false;
    start(net::listen(address)?, is_private, move |request| {
        future::ready(match request.page() {
            Err(refusal) => refusal,
            Ok("/metrics") => Response::ok(METRICS_MEDIA_TYPE, metrics.text()),
            Ok(_) => Response::text(404, "there is /metrics. /readyz is at the port of the API"),
        })
    })
}

/// Returns a router for the metrics and health pages of a replica.
pub(crate) fn monitoring_router(pages: &Pages) -> Router {
    let mut router = Router::new();
    for path in ["/metrics", "/healthz", "/readyz"] {
        let pages = pages.clone();
        router = router.route(path, get(move || future::ready(with_headers(pages.get(path)))));
    }
    router
}

/// Serves on this socket, on threads that end with the process. `respond` may block, and keeps other
/// machines and accounts out with [`Request::refuse_stranger`].
pub fn serve(
    listener: TcpListener,
    respond: impl Fn(&Request) -> Response + Send + Sync + 'static,
) -> io::Result<()> {
    let respond = Arc::new(respond);
    let is_private = true;
    let listening = start(listener, is_private, move |request| {
        let respond = Arc::clone(&respond);
        let work = task::spawn_blocking(move || respond(&request));
        async { work.await.unwrap_or_else(|error| Response::text(500, &error.to_string())) }
    })?;
    listening.detach();
    Ok(())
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

    /// Returns the value of a header, or `None` if it is missing, repeated or not ASCII.
    pub fn header(&self, name: &str) -> Option<&str> {
        let mut found = self.head.headers.get_all(name).iter();
        let first = found.next()?;
        if found.next().is_some() {
            return None;
        }
        first.to_str().ok()
    }

    /// Refuses a request that does not come from this machine, or that is not addressed to it. A page of
    /// another site whose name resolves to 127.0.0.1 (DNS rebinding) sends the name of that site. A private
    /// server also refuses the other accounts of this machine.
    pub fn refuse_stranger(&self) -> Option<Response> {
        let ConnectInfo::<SocketAddr>(from) =
            self.head.extensions.get().expect("the listener adds it");
        let LocalAddress(to) = self.head.extensions.get().expect("the listener adds it");

        let ours = [to.to_string(), format!("localhost:{}", to.port())];
        let is_ours = self.header("host").is_some_and(|host| ours.iter().any(|ours| ours == host));
        let is_loopback = from.ip().is_loopback() && to.ip().is_loopback();

        let reason = "only for this machine, as its loopback address or localhost, with the port and \
                      without a proxy";
        if !is_ours || !is_loopback || is_proxied(&self.head.headers) {
            return Some(Response::text(403, reason));
        }

        let OtherAccount(reason) = self.head.extensions.get()?;
        Some(Response::text(403, &format!("{reason}. Open this page under that account")))
    }
}

fn start<F: Future<Output = Response> + Send + 'static>(
    socket: TcpListener,
    is_private: bool,
    respond: impl Fn(Request) -> F + Clone + Send + Sync + 'static,
) -> io::Result<Listening> {
    let handler = move |request: extract::Request| async move {
        let (head, body) = request.into_parts();
        with_headers(match timeout(TRANSFER_TIMEOUT, read_body(body, BODY_BYTES_MAX)).await {
            Ok(Ok(body)) => respond(Request { head, body }).await,
            Ok(Err(problem)) => Response::text(problem.status, &problem.message),
            Err(_) => Response::text(408, "the body did not arrive in time"),
        })
    };

    let mut http = http1::Builder::new();
    http.keep_alive(false).title_case_headers(true).auto_date_header(false);
    http.header_read_timeout(TRANSFER_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX);

    let listener = Listener {
        service: HttpService::new(Router::new().fallback(handler)),
        http,
        allows_half_close: true,
        anonymous_max: CONNECTIONS_MAX,
        authenticated_max: 0,
        send_timeout: TRANSFER_TIMEOUT,
        linger: TRANSFER_TIMEOUT,
        credentials: None,
        is_private,
    };
    listener.start(socket, runtime::Builder::new_current_thread().enable_all().build()?)
}

/// Converts a page into an HTTP response, with the security and cache headers that all pages share.
pub(super) fn with_headers(Response { status, kind, body }: Response) -> axum::response::Response {
    let headers = [
        ("content-type", kind),
        ("content-security-policy", POLICY),
        ("x-content-type-options", "nosniff"),
        ("referrer-policy", "no-referrer"),
        ("cache-control", "no-store"),
    ];

    let status = StatusCode::from_u16(status).expect("pages use standard codes");
    let mut response = (status, headers, body).into_response();
    if status == StatusCode::METHOD_NOT_ALLOWED {
        response.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
    }
    response
}
