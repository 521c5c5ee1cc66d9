//! A small HTTP server that answers only this machine. `page.rs` has the content.
//!
//! `tiny_http` limits neither the number of connections, nor the size of a request's headers, nor the time to
//! read them. We accept this because only programs on the user's own machine can connect.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpListener},
    sync::Arc,
    thread,
};
use tiny_http::{Method, Server, StatusCode};

/// The media type of JSON.
pub const JSON: &str = "application/json";

/// Maximum combined size of a request's URL and headers, in bytes.
const HEAD_BYTES_MAX: usize = 8_192;

/// Maximum number of headers in a request that is answered.
const HEADERS_MAX: usize = 64;

/// Maximum size of the body of a request, in bytes.
const BODY_BYTES_MAX: usize = 64 << 10;

/// The Content Security Policy: only files of this server, no inline code, and no embedding in frames.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; \
                      img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// A request from this machine, with its complete body.
pub struct Request<'a> {
    /// The method. HEAD arrives as GET, and the server then leaves out the body of the response.
    pub method: &'a str,
    /// The path, without the query.
    pub path: &'a str,
    /// The media type of the body, if the request names exactly one.
    pub content_type: Option<&'a str>,
    /// The body.
    pub body: &'a [u8],
}

/// A response.
pub struct Response {
    status: u16,
    content_type: &'static str,
    body: String,
}

impl Response {
    /// Returns a page of this media type.
    pub fn ok(content_type: &'static str, body: impl Into<String>) -> Self {
        Self { status: 200, content_type, body: body.into() }
    }

    /// Returns a line of text with this status.
    pub fn text(status: u16, line: &str) -> Self {
        Self { status, content_type: "text/plain; charset=utf-8", body: format!("{line}\n") }
    }
}

/// Serves on this socket, on threads that end with the process. `respond` may block.
pub fn serve(
    listener: TcpListener,
    respond: impl Fn(&Request<'_>) -> Response + Send + Sync + 'static,
) -> io::Result<()> {
    let address = listener.local_addr()?;
    let server = Server::from_listener(listener, None).map_err(io::Error::other)?;
    let respond = Arc::new(respond);

    thread::Builder::new().spawn(move || {
        for mut request in server.incoming_requests() {
            let respond = Arc::clone(&respond);
            // If no thread can be spawned, the request is dropped, and `tiny_http` answers with status 500.
            let _ = thread::Builder::new().spawn(move || {
                let response = answer(&mut request, address, &*respond);
                let _ = send(request, &response); // The client may have gone.
            });
        }
    })?;
    Ok(())
}

fn answer(
    request: &mut tiny_http::Request,
    address: SocketAddr,
    respond: &impl Fn(&Request<'_>) -> Response,
) -> Response {
    let headers = request.headers();
    let sizes = headers.iter().map(|header| header.field.as_str().len() + header.value.len());
    if headers.len() > HEADERS_MAX || request.url().len() + sizes.sum::<usize>() > HEAD_BYTES_MAX {
        return Response::text(431, "the head of the request is too large");
    }
    if !is_local(request, address) {
        let reason = "only for this machine, as its loopback address or localhost, with the port";
        return Response::text(403, reason);
    }

    let mut body = Vec::new();
    let read = request.as_reader().take(BODY_BYTES_MAX as u64 + 1).read_to_end(&mut body);
    if body.len() > BODY_BYTES_MAX {
        return Response::text(413, &format!("the body has more than {BODY_BYTES_MAX} bytes"));
    }
    if read.is_err() || request.body_length().is_some_and(|length| body.len() < length) {
        let reason = "the body does not match its `Content-Length` or `Transfer-Encoding`";
        return Response::text(400, reason);
    }

    let url = request.url();
    respond(&Request {
        method: if *request.method() == Method::Head { "GET" } else { request.method().as_str() },
        path: url.split_once('?').map_or(url, |(path, _)| path),
        content_type: header(request, "content-type"),
        body: &body,
    })
}

/// Returns whether a request comes from this machine and is addressed to it. A page of another site whose
/// name resolves to 127.0.0.1 (DNS rebinding) sends the name of that site.
fn is_local(request: &tiny_http::Request, address: SocketAddr) -> bool {
    let ours = [address.to_string(), format!("localhost:{}", address.port())];
    let is_our_host =
        header(request, "host").is_some_and(|host| ours.iter().any(|ours| ours == host));
    let is_from_loopback = request.remote_addr().is_some_and(|from| from.ip().is_loopback());
    is_our_host && is_from_loopback && address.ip().is_loopback()
}

/// Returns the value of a header that the request has exactly once.
fn header<'a>(request: &'a tiny_http::Request, name: &'static str) -> Option<&'a str> {
    let mut found = request.headers().iter().filter(|header| header.field.equiv(name));
    match (found.next(), found.next()) {
        (Some(only), None) => Some(only.value.as_str()),
        _ => None,
    }
}

/// Writes the response by hand, because `tiny_http` cannot ask the client to close the connection. An open
/// connection occupies one of its threads, for which another connection may wait.
fn send(request: tiny_http::Request, response: &Response) -> io::Result<()> {
    let Response { status, content_type, body } = response;
    let mut text = format!(
        "HTTP/1.1 {status} {}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\n\
         Content-Security-Policy: {POLICY}\r\nX-Content-Type-Options: nosniff\r\n\
         Referrer-Policy: no-referrer\r\nCache-Control: no-store\r\nConnection: close\r\n\r\n",
        StatusCode(*status).default_reason_phrase(),
        body.len()
    );
    if *request.method() != Method::Head {
        text += body;
    }

    let mut writer = request.into_writer();
    writer.write_all(text.as_bytes())?;
    writer.flush()
}
