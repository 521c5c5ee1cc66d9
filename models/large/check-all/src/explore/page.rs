//! Serves the explorer's web page over HTTP on loopback, and routes its API requests to `explorer.rs`.
//!
//! Any website that the user has open can send requests to this port. So `http.rs` checks the `Host` header,
//! and a POST must contain JSON, which browsers allow only for scripts of our own page.

use super::{
    explorer::Explorer,
    http::{self, JSON, Request, Response},
    location::{Location, Walk},
};
use crate::{
    CliError,
    runner::{self, Panicked},
};
use chinwag_service::dynamic::view::{CARDS, STYLE};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;
use std::{io, net::TcpListener};

const BAD_REQUEST: u16 = 400;

/// Serves on this socket, on threads that end with the process. `start_page` is the URL fragment to open if
/// the user's URL has none.
pub fn serve(listener: TcpListener, start_page: String, explorer: Explorer) -> io::Result<()> {
    http::serve(listener, move |request| reply(request, &start_page, &explorer))
}

fn reply(request: &Request<'_>, start_page: &str, explorer: &Explorer) -> Response {
    match (request.method, request.path) {
        ("GET", "/") => Response::ok("text/html; charset=utf-8", include_str!("assets/page.html")),
        ("GET", "/page.css") => Response::ok("text/css", STYLE),
        ("GET", "/page.js") => Response::ok("text/javascript", include_str!("assets/page.js")),
        ("GET", "/cards.js") => Response::ok("text/javascript", CARDS),
        ("GET", "/api/catalogue") => {
            let mut catalogue = explorer.catalogue();
            catalogue["opening"] = json!(start_page);
            Response::ok(JSON, catalogue.to_string())
        }
        // This prevents cross-site request forgery, because an HTML form cannot send JSON's media type.
        ("POST", _) if request.content_type != Some(JSON) => {
            Response::text(415, "the body must be application/json")
        }
        ("POST", path) => match str::from_utf8(request.body) {
            Ok(body) => handle_api_request(path, body, explorer),
            Err(error) => Response::text(BAD_REQUEST, &format!("the body is not text: {error}")),
        },
        _ => Response::text(404, "there is no such page"),
    }
}

/// A request to download the run up to a location as a file.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExportRequest {
    place: Location,
    format: String,
}

fn handle_api_request(path: &str, body: &str, explorer: &Explorer) -> Response {
    let result = runner::catch_panic(|| match path {
        "/api/state" => explorer.state(&parse_body(body)?),
        "/api/find" => explorer.find(&parse_body(body)?),
        "/api/nearest" => explorer.nearest(&parse_body(body)?),
        "/api/walk" => explorer.walk(&parse_body::<Walk>(body)?),
        "/api/export" => {
            let export: ExportRequest = parse_body(body)?;
            explorer.export(&export.place, &export.format)
        }
        _ => Err(CliError("there is no such request".to_owned())),
    });

    match result {
        Ok(Ok(value)) => Response::ok(JSON, value.to_string()),
        Ok(Err(CliError(text))) => Response::text(BAD_REQUEST, &text),
        Err(Panicked(text)) => {
            explorer.clear_models();
            let text = format!("an assertion failed: {text}");
            Response::text(500, &text)
        }
    }
}

fn parse_body<T: DeserializeOwned>(body: &str) -> Result<T, CliError> {
    serde_json::from_str(body).map_err(|error| CliError(format!("the request: {error}")))
}
