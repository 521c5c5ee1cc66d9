//! A small HTTP server: the pages of a replica, of `chinwag cluster --watch`, and of the explorer.
//!
//! Each connection has its own thread and carries one request. When [`CONNECTIONS_MAX`] connections are open,
//! the next one closes the oldest. So a probe never waits for idle or slow clients.

use crate::runtime::{
    Clock, Condition, Health, Metrics, OPENMETRICS,
    net::socket::{self, canonical},
    net::udp::SystemClock,
};
use httparse::{EMPTY_HEADER, Error, Status};
use std::{
    collections::VecDeque,
    io::{self, Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Weak},
    thread,
    time::Duration,
};

/// Connections that are open at the same time. Each costs a thread and a file descriptor.
pub const CONNECTIONS_MAX: usize = 32;

/// Bytes of a request line and its headers.
pub const HEAD_BYTES_MAX: usize = 8_192;

/// Headers of a request.
pub const HEADERS_MAX: usize = 64;

/// Bytes of the body of a request.
pub const BODY_BYTES_MAX: usize = 64 << 10;

/// How long a client can take to send its request, and again to receive the response.
pub const TRANSFER_WITHIN: Duration = Duration::from_secs(5);

/// The pause after an error of the listening socket, for example because all file descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(10);

/// Headers of each response. A page can load only files of the same server, nothing inline, and nothing in a
/// frame.
const HEADERS: &str = "Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; \
                       connect-src 'self'; img-src 'self' data:; base-uri 'none'; form-action 'none'; \
                       frame-ancestors 'none'\r\nX-Content-Type-Options: nosniff\r\n\
                       Referrer-Policy: no-referrer\r\nCache-Control: no-store\r\nConnection: close";

/// The media type of JSON.
pub const JSON: &str = "application/json";

const PLAIN: &str = "text/plain; charset=utf-8";

const NOT_ALLOWED: &str = "405 Method Not Allowed";

/// The sources of a replica's pages.
#[derive(Clone, Debug)]
pub struct Pages {
    /// The metrics of the replica.
    pub metrics: Metrics,
    /// The condition of the replica, and its snapshot for the live view.
    pub health: Arc<Health>,
    /// The clock of the replica.
    pub clock: SystemClock,
}

/// A request. HEAD arrives as GET, and the server then leaves out the body of the response.
#[derive(Clone, Copy, Debug)]
pub struct Request<'a> {
    /// The method.
    pub method: &'a str,
    /// The path, without the query.
    pub path: &'a str,
    /// The body.
    pub body: &'a [u8],
    headers: &'a [httparse::Header<'a>],
    /// The addresses of the client and of this server.
    between: (SocketAddr, SocketAddr),
}

/// A response.
#[derive(Clone, Debug)]
pub struct Response {
    /// The status code and its reason phrase.
    pub status: &'static str,
    /// The media type of the body.
    pub kind: &'static str,
    /// The body.
    pub body: String,
}

impl Pages {
    /// Serves the pages at this address, on threads that end with the process. Returns the address.
    pub fn serve(self, address: SocketAddr) -> io::Result<SocketAddr> {
        let listener = socket::listen(address)?;
        let at = listener.local_addr()?;
        serve(listener, self.clock, move |request| self.respond(request))?;
        Ok(at)
    }

    fn respond(&self, request: &Request<'_>) -> Response {
        match request.page() {
            Err(refusal) => refusal,
            Ok("/metrics") => Response::ok(OPENMETRICS, self.metrics.text()),
            Ok("/healthz") if self.health.is_alive(self.clock.now()) => {
                Response::text("200 OK", "alive")
            }
            Ok("/healthz") => {
                Response::text("503 Service Unavailable", "the replica hangs, or has not started")
            }
            Ok("/readyz") => match self.health.condition() {
                // A replica without contact to a peer, or with a full log, stays ready: all others are in
                // this condition at the same time, and without any ready replica nobody could read either.
                condition @ (Condition::Ready | Condition::LogFull) => {
                    let lost = self.health.lost_peers();
                    let lost = lost.iter().map(|lost| format!("\n{lost}"));
                    Response::text("200 OK", &format!("{condition}{}", lost.collect::<String>()))
                }
                other => Response::text("503 Service Unavailable", &other.to_string()),
            },
            Ok("/state") => match request.stranger() {
                Some(refusal) => refusal,
                None => Response::ok(JSON, self.health.live.ask(self.clock.now()).to_string()),
            },
            Ok(_) => {
                Response::text("404 Not Found", "there are /metrics, /healthz, /readyz and /state")
            }
        }
    }
}

/// Serves on this socket, on threads that end with the process.
pub fn serve(
    listener: TcpListener,
    clock: SystemClock,
    respond: impl Fn(&Request<'_>) -> Response + Send + Sync + 'static,
) -> io::Result<()> {
    let respond = Arc::new(respond);
    let accept = move || {
        let mut open = VecDeque::<Weak<TcpStream>>::new();
        for accepted in listener.incoming() {
            open.retain(|stream| stream.strong_count() > 0);
            if accepted.is_err() || open.len() >= CONNECTIONS_MAX {
                let oldest = open.pop_front().and_then(|stream| stream.upgrade());
                // Its thread then finds the end of the connection.
                oldest.map(|stream| stream.shutdown(Shutdown::Both));
            }
            let Ok(stream) = accepted.map(Arc::new) else {
                thread::sleep(ACCEPT_PAUSE);
                continue;
            };
            open.push_back(Arc::downgrade(&stream));
            let respond = Arc::clone(&respond);
            // A client that caused an error, or is gone, asks again.
            let converse = move || drop(converse(&stream, &clock, &*respond));
            if thread::Builder::new().name("http".into()).spawn(converse.clone()).is_err() {
                converse(); // The system allows no further thread.
            }
        }
    };
    thread::Builder::new().name("http".into()).spawn(accept).map(drop)
}

fn converse(
    stream: &TcpStream,
    clock: &SystemClock,
    respond: impl Fn(&Request<'_>) -> Response,
) -> io::Result<()> {
    let timed = || Timed { stream, clock, end: clock.now() + TRANSFER_WITHIN };
    let (response, is_head) = answer(&mut timed(), respond)?;
    let Response { status, kind, body } = response;
    let (length, allow) =
        (body.len(), if status == NOT_ALLOWED { "Allow: GET, HEAD\r\n" } else { "" });
    let head = format!(
        "HTTP/1.1 {status}\r\n{allow}Content-Type: {kind}\r\nContent-Length: {length}\r\n{HEADERS}\r\n\r\n"
    );
    let mut timed = timed();
    timed.write_all(head.as_bytes())?;
    if !is_head {
        timed.write_all(body.as_bytes())?;
    }
    stream.shutdown(Shutdown::Write)?;
    // To close a socket with unread data resets the connection, and the client can then lose the response.
    io::copy(&mut timed, &mut io::sink()).map(drop)
}

/// Reads a request. Returns the response, and whether the client wants only its head.
fn answer(
    stream: &mut Timed<'_>,
    respond: impl Fn(&Request<'_>) -> Response,
) -> io::Result<(Response, bool)> {
    let (from, to) = (stream.stream.peer_addr()?, stream.stream.local_addr()?);
    let between = (canonical(from), canonical(to));
    let (mut bytes, mut buffer) = (Vec::new(), [0; 4_096]);
    loop {
        match stream.read(&mut buffer)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            length => bytes.extend_from_slice(&buffer[..length]),
        }
        let mut headers = [EMPTY_HEADER; HEADERS_MAX];
        let mut parsed = httparse::Request::new(&mut headers);
        let refusal = match parsed.parse(&bytes) {
            Ok(Status::Partial) if bytes.len() < HEAD_BYTES_MAX => continue,
            Ok(Status::Partial) | Err(Error::TooManyHeaders) => {
                "431 Request Header Fields Too Large"
            }
            Err(Error::Version) => "505 HTTP Version Not Supported",
            Err(_) => "400 Bad Request",
            Ok(Status::Complete(head)) => {
                let (method, path) = (parsed.method.unwrap_or(""), path(parsed.path.unwrap_or("")));
                let is_head = method == "HEAD";
                let method = if is_head { "GET" } else { method };
                let mut request =
                    Request { method, path, body: &[], headers: parsed.headers, between };
                match request.body_length() {
                    Ok(length) if bytes.len() < head + length => continue,
                    Ok(length) => {
                        request.body = &bytes[head..head + length];
                        return Ok((respond(&request), is_head));
                    }
                    Err(refusal) => refusal,
                }
            }
        };
        return Ok((Response::text(refusal, "this request is not supported"), false));
    }
}

/// The path of a request target, which can also be a complete URL.
fn path(target: &str) -> &str {
    let path = match target.split_once("://") {
        Some((scheme, rest)) if !scheme.contains('/') => {
            rest.find('/').map_or("/", |start| &rest[start..])
        }
        _ => target,
    };
    path.split('?').next().unwrap_or_default()
}

impl<'a> Request<'a> {
    /// Returns the path of a GET request, or refuses another method.
    pub fn page(&self) -> Result<&'a str, Response> {
        let refusal = || Response::text(NOT_ALLOWED, "GET and HEAD only");
        if self.method == "GET" { Ok(self.path) } else { Err(refusal()) }
    }

    /// The value of a header that the request has exactly once.
    pub fn header(&self, name: &str) -> Option<&'a str> {
        let mut found = self.headers.iter().filter(|header| header.name.eq_ignore_ascii_case(name));
        let (first, second) = (found.next()?, found.next());
        std::str::from_utf8(first.value).ok().filter(|_| second.is_none()).map(str::trim)
    }

    /// The announced length of the body, or the status of the refusal.
    fn body_length(&self) -> Result<usize, &'static str> {
        let has = |name| self.headers.iter().any(|header| header.name.eq_ignore_ascii_case(name));
        if has("transfer-encoding") {
            return Err("411 Length Required");
        }
        match self.header("content-length").map(str::parse) {
            None if has("content-length") => Err("400 Bad Request"),
            None => Ok(0),
            Some(Ok(length)) if length <= BODY_BYTES_MAX => Ok(length),
            Some(Ok(_)) => Err("413 Content Too Large"),
            Some(Err(_)) => Err("400 Bad Request"),
        }
    }

    /// Refuses a request that does not come from this machine, or that is not addressed to it. A page of
    /// another site whose name was bound to 127.0.0.1 sends the name of that site.
    pub fn stranger(&self) -> Option<Response> {
        let (from, to) = self.between;
        let ours = [to.to_string(), format!("localhost:{}", to.port())];
        let is_ours = self.header("host").is_some_and(|host| ours.iter().any(|ours| ours == host));
        let is_near = from.ip().is_loopback() && to.ip().is_loopback();
        let why = "only for this machine, as its loopback address or localhost, with the port";
        (!is_ours || !is_near).then(|| Response::text("403 Forbidden", why))
    }
}

impl Response {
    /// A page of this media type.
    pub fn ok(kind: &'static str, body: impl Into<String>) -> Self {
        Self { status: "200 OK", kind, body: body.into() }
    }

    /// A line of text with this status.
    pub fn text(status: &'static str, line: &str) -> Self {
        Self { status, kind: PLAIN, body: format!("{line}\n") }
    }

    /// The response for an unknown path.
    pub fn not_found() -> Self {
        Self::text("404 Not Found", "there is no such page")
    }
}

/// A connection whose transfers must end at this time of the clock, however slowly the client reads or
/// writes.
struct Timed<'a> {
    stream: &'a TcpStream,
    clock: &'a SystemClock,
    end: Duration,
}

impl Timed<'_> {
    fn left(&self) -> io::Result<Option<Duration>> {
        let left = self.end.saturating_sub(self.clock.now());
        if left.is_zero() { Err(io::ErrorKind::TimedOut.into()) } else { Ok(Some(left)) }
    }
}

impl Read for Timed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.stream.set_read_timeout(self.left()?)?;
        self.stream.read(buffer)
    }
}

impl Write for Timed<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.stream.set_write_timeout(self.left()?)?;
        self.stream.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Requests a page from a server of this module. Returns the status code and the body. A longer time or a
/// larger response is an error.
pub fn get(
    at: SocketAddr,
    path: &str,
    within: Duration,
    bytes_max: usize,
    clock: &SystemClock,
) -> io::Result<(u16, String)> {
    let stream = &TcpStream::connect_timeout(&at, within)?;
    let mut timed = Timed { stream, clock, end: clock.now() + within };
    write!(timed, "GET {path} HTTP/1.1\r\nHost: {at}\r\n\r\n")?;
    let mut answer = String::new();
    timed.take(bytes_max as u64).read_to_string(&mut answer)?;
    let code = answer.strip_prefix("HTTP/1.1 ").and_then(|rest| rest.get(..3)?.parse().ok());
    let parts = code.zip(answer.split_once("\r\n\r\n"));
    let (code, (_, body)) = parts.ok_or(io::ErrorKind::InvalidData)?;
    Ok((code, body.to_string()))
}
