//! Lets the web pages of the origins in `api_origins` use the API. They may send no cookies, so their session
//! token travels in `Chinwag-Session`. On a server without tokens, `access.rs` refuses all other pages.

use axum::http::{
    HeaderMap, HeaderValue, Method,
    header::{
        ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
        ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
        ORIGIN, VARY,
    },
    request::Parts,
};
use chinwag_node::config::Origin;

/// How long a browser may cache the result of a preflight request, in seconds.
const PREFLIGHT_MAX_AGE_S: u16 = 600;

const METHODS: &str = "GET,HEAD,POST,PUT,DELETE";

/// The headers of a response that a page can read, beside those that browsers always show.
const EXPOSED: &str =
    "chinwag-session,chinwag-service-version,chinwag-context,etag,retry-after,chinwag-slow";

/// Returns whether a browser only asks what its page may send. Such a request has no access token, and its
/// response consists of the headers of [`add_headers`].
pub fn is_preflight(origins: &[Origin], request: &Parts) -> bool {
    !origins.is_empty() && request.method == Method::OPTIONS
}

/// Tells a browser whether the page that has made a request may read the response.
pub fn add_headers(origins: &[Origin], request: &Parts, response: &mut HeaderMap) {
    if origins.is_empty() {
        return;
    }

    response.append(VARY, HeaderValue::from_static("origin, access-control-request-headers"));
    if let Some(origin) = request.headers.get(ORIGIN)
        && origins.iter().any(|allowed| origin == allowed.as_str())
    {
        response.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin.clone());
    }

    if !is_preflight(origins, request) {
        response.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(EXPOSED));
        return;
    }

    response.insert(ACCESS_CONTROL_ALLOW_METHODS, HeaderValue::from_static(METHODS));
    response.insert(ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_S.into());
    // Allow all headers, so that the route can refuse a wrong one with an error that the page can read.
    if let Some(wanted) = request.headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        response.insert(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
    }
}
