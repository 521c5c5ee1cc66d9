//! Stands between the browser and stateright's explorer, to add `page.css` and `page.js` to its page.
//!
//! Stateright lets a model write only the text and the diagram of a step. Its page would otherwise begin with
//! no step at all, and say nothing about a wrong link.

use std::{
    io::{self, Read, Write},
    net::{SocketAddr, TcpStream},
};
use tiny_http::{Request, Response, Server};

const ADDITIONS: &str = concat!(
    "<style>",
    include_str!("page.css"),
    "</style><script>",
    include_str!("page.js"),
    "</script></body>"
);

/// Passes each request on to stateright's explorer at this address. Returns only if the server fails.
pub fn serve(server: &Server, explorer: SocketAddr) {
    for request in server.incoming_requests() {
        let response = forward(&request, explorer).unwrap_or_else(|error| {
            Response::from_data(format!("The explorer has stopped: {error}")).with_status_code(502)
        });

        // The browser may have left the page.
        let _ = request.respond(response);
    }
}

fn forward(request: &Request, explorer: SocketAddr) -> io::Result<Response<io::Cursor<Vec<u8>>>> {
    // With HTTP/1.0, the body is all that follows the head, up to the end of the connection.
    let path = request.url().split('?').next().unwrap_or_default();
    let mut stream = TcpStream::connect(explorer)?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;

    let (head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    let status = head.split(' ').nth(1).and_then(|code| code.parse::<u16>().ok());
    let body = if path == "/" { body.replace("</body>", ADDITIONS) } else { body.to_owned() };
    Ok(Response::from_data(body).with_status_code(status.ok_or(io::ErrorKind::InvalidData)?))
}
