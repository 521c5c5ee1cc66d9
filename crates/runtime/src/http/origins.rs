//! Lets web pages of the configured origins use the API (CORS). `access.rs` decides about their rights.
//!
//! Browsers do not get the permission to send cookies, so such a page keeps its session in the header.

use crate::http::problem::Problem;
use axum::{
    extract::Request,
    http::{
        HeaderMap, HeaderValue, Method, StatusCode,
        header::{
            ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
            ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
            ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, ORIGIN, VARY,
        },
    },
    response::{IntoResponse, Response},
};
use chinwag_node::config::Origin;

/// How long a browser may remember a preflight, in seconds.
const PREFLIGHT_MAX_AGE_S: &str = "600";

/// Returns the origin of a request, if it is one of the allowed ones.
pub fn allowed<'a>(origins: &[Origin], headers: &'a HeaderMap) -> Option<&'a HeaderValue> {
    headers.get(ORIGIN).filter(|given| origins.iter().any(|origin| origin.as_str() == *given))
}

/// Answers a request if it is a preflight, in which a browser asks for permission and sends no token.
pub fn preflight(origins: &[Origin], request: &Request) -> Option<Response> {
    let headers = request.headers();
    if request.method() != Method::OPTIONS || !headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD) {
        return None;
    }
    if allowed(origins, headers).is_none() {
        let reason =
            "pages of this origin may not use the API. Add it to `api_origins`, or --api-origin";
        return Some(Problem::new(StatusCode::FORBIDDEN, "other_site", reason).into_response());
    }
    let permissions = [
        (ACCESS_CONTROL_ALLOW_METHODS, "GET, HEAD, POST, PUT, DELETE"),
        (ACCESS_CONTROL_MAX_AGE, PREFLIGHT_MAX_AGE_S),
    ];
    let mut response = (StatusCode::NO_CONTENT, permissions).into_response();
    // All headers pass here, because the route refuses a wrong one with a message that the page can read.
    if let Some(names) = headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
        response.headers_mut().insert(ACCESS_CONTROL_ALLOW_HEADERS, names.clone());
    }
    Some(response)
}

/// Lets the page of an allowed origin read a response.
pub fn share(origin: Option<HeaderValue>, headers: &mut HeaderMap) {
    // Also without an origin, so that a cache does not give this response to a page that has one.
    headers.append(VARY, HeaderValue::from_static("Origin"));
    if let Some(origin) = origin {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, origin);
        let exposed = HeaderValue::from_static(
            "Chinwag-Session, Chinwag-Service-Version, Chinwag-Context, ETag",
        );
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, exposed);
    }
}
