//! The web page on which people browse and edit the keys of a store. Its scripts use the API as any client
//! does.

use crate::http::pages::POLICY;
use axum::{
    http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE},
    response::{IntoResponse, Response},
};
use chinwag_service::dynamic::view::{CARDS, STYLE};

/// Returns the file of the page that has this path.
pub fn file(path: &str) -> Option<Response> {
    let (kind, text) = match path {
        "/" => ("text/html; charset=utf-8", include_str!("data.html")),
        "/data.css" => ("text/css", include_str!("data.css")),
        "/data.js" => ("text/javascript", include_str!("data.js")),
        "/api.js" => ("text/javascript", include_str!("api.js")),
        "/changes.js" => ("text/javascript", include_str!("changes.js")),
        "/controls.js" => ("text/javascript", include_str!("controls.js")),
        "/form.js" => ("text/javascript", include_str!("form.js")),
        "/replicas.js" => ("text/javascript", include_str!("replicas.js")),
        "/table.js" => ("text/javascript", include_str!("table.js")),
        "/values.js" => ("text/javascript", include_str!("values.js")),
        "/viewer.js" => ("text/javascript", include_str!("viewer.js")),
        "/page.css" => ("text/css", STYLE),
        "/cards.js" => ("text/javascript", CARDS),
        _ => return None,
    };

    let headers =
        [(CONTENT_TYPE, kind), (CONTENT_SECURITY_POLICY, POLICY), (CACHE_CONTROL, "no-cache")];
    Some((headers, text).into_response())
}
