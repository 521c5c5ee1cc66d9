//! Serves the page and answers its requests, over HTTP on the loopback.
//!
//! Any program that can reach the port can send requests. So `http.rs` requires that a request names this
//! host, and only scripts of this page can send JSON.

use super::{
    explorer::Explorer,
    http::{self, JSON, Request, Response},
    location::{Location, Walk},
};
use crate::{
    CliError,
    runner::{self, Panicked},
};
use chinwag_catalogue::model::Model;
use chinwag_reflect::view::{CARDS, STYLE};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::json;
use std::{io, net::TcpListener};

const BAD_REQUEST: u16 = 400;

/// The settings of the page.
pub struct PageSettings {
    /// The port of stateright's explorer.
    pub stateright_port: u16,
    /// The default content: the last part of an address.
    pub start_page: String,
    /// The model of stateright's explorer.
    pub model: &'static Model,
}

/// Serves on this socket, on threads that end with the process.
pub fn serve(listener: TcpListener, setting: PageSettings, explorer: Explorer) -> io::Result<()> {
    http::serve(listener, move |request| reply(request, &setting, &explorer))
}

fn reply(request: &Request<'_>, setting: &PageSettings, explorer: &Explorer) -> Response {
    match (request.method, request.path) {
        ("GET", "/") => Response::ok("text/html; charset=utf-8", include_str!("assets/page.html")),
        ("GET", "/page.css") => Response::ok("text/css", STYLE),
        ("GET", "/page.js") => Response::ok("text/javascript", include_str!("assets/page.js")),
        ("GET", "/cards.js") => Response::ok("text/javascript", CARDS),
        ("GET", "/api/catalogue") => {
            let mut all = explorer.catalogue();
            all["stateright"] = json!(format!("http://127.0.0.1:{}/", setting.stateright_port));
            all["stateright_model"] = json!(setting.model.name);
            all["opening"] = json!(setting.start_page);
            Response::ok(JSON, all.to_string())
        }
        // A form of another site cannot send this type.
        ("POST", _) if request.content_type != Some(JSON) => {
            Response::text(415, "the body must be application/json")
        }
        ("POST", path) => match str::from_utf8(request.body) {
            Ok(body) => parse_request(path, body, explorer),
            Err(error) => Response::text(BAD_REQUEST, &format!("the body is not text: {error}")),
        },
        _ => Response::text(404, "there is no such page"),
    }
}

/// A place and the format of the file that is wanted.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Export {
    place: Location,
    format: String,
}

fn parse_request(path: &str, body: &str, explorer: &Explorer) -> Response {
    let answered = runner::catch_panic(|| match path {
        "/api/state" => explorer.state(&read(body)?),
        "/api/find" => explorer.find(&read(body)?),
        "/api/nearest" => explorer.nearest(&read(body)?),
        "/api/walk" => explorer.walk(&read::<Walk>(body)?),
        "/api/export" => {
            let export: Export = read(body)?;
            explorer.export(&export.place, &export.format)
        }
        _ => Err(CliError("there is no such request".to_owned())),
    });
    match answered {
        Ok(Ok(value)) => Response::ok(JSON, value.to_string()),
        Ok(Err(CliError(text))) => Response::text(BAD_REQUEST, &text),
        Err(Panicked(text)) => {
            explorer.forget();
            let text = format!("an assertion failed: {text}");
            Response::text(500, &text)
        }
    }
}

fn read<T: DeserializeOwned>(body: &str) -> Result<T, CliError> {
    serde_json::from_str(body).map_err(|error| CliError(format!("the request: {error}")))
}
