//! The web page on which people browse and edit the keys of a store. Its scripts use the API as any client
//! does.

use crate::http::pages::POLICY;
use axum::{
    Router,
    http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE},
    routing::get,
};
use chinwag_service::dynamic::view::{CARDS, STYLE};

/// The files of the page. They contain no data, so they need no access token.
pub fn files() -> Router {
    let file = |kind: &'static str, text: &'static str| {
        let headers =
            [(CONTENT_TYPE, kind), (CONTENT_SECURITY_POLICY, POLICY), (CACHE_CONTROL, "no-cache")];
        get(move || async move { (headers, text) })
    };
    Router::new()
        .route("/", file("text/html; charset=utf-8", include_str!("data.html")))
        .route("/data.css", file("text/css", include_str!("data.css")))
        .route("/data.js", file("text/javascript", include_str!("data.js")))
        .route("/api.js", file("text/javascript", include_str!("api.js")))
        .route("/changes.js", file("text/javascript", include_str!("changes.js")))
        .route("/controls.js", file("text/javascript", include_str!("controls.js")))
        .route("/form.js", file("text/javascript", include_str!("form.js")))
        .route("/replicas.js", file("text/javascript", include_str!("replicas.js")))
        .route("/table.js", file("text/javascript", include_str!("table.js")))
        .route("/values.js", file("text/javascript", include_str!("values.js")))
        .route("/viewer.js", file("text/javascript", include_str!("viewer.js")))
        .route("/page.css", file("text/css", STYLE))
        .route("/cards.js", file("text/javascript", CARDS))
}
