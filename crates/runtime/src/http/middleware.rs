//! The layers around the routes: metrics, CORS, authentication, and the limits for bodies and responses.
//! `sessions.rs` limits the requests in progress.

use crate::http::{
    access::Rights,
    connections::Connection,
    listener::HttpService,
    problem::Problem,
    readiness, seen,
    sessions::{Api, Sessions},
    store, strict,
    versions::{self, SERVICE_VERSION},
};
use axum::{
    Router,
    body::{Body, HttpBody, to_bytes},
    extract::{ConnectInfo, Request, State},
    http::{
        HeaderName, HeaderValue, Method, StatusCode,
        header::{CONTENT_TYPE, ETAG, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS},
    },
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use chinwag_node::{config::Origin, pool::ANSWER_TIMEOUT};
use chinwag_proto::RequestId;
use std::{
    net::SocketAddr,
    sync::Arc,
    time::{Duration, Instant},
};
use tower::ServiceBuilder;
use tower_http::{
    cors::{AllowHeaders, AllowOrigin, CorsLayer},
    limit::RequestBodyLimitLayer,
    timeout::RequestBodyDeadlineLayer,
};

/// How long a client can take to send the body of a request.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// A body or an event up to this size needs no permit, in bytes. So short requests work while long ones wait.
pub const BODY_BYTES_FREE: usize = 4 << 10;

/// The memory for each byte in the body of a request: the body, the operation, and its encoding.
const BODY_COPIES: usize = 3;

/// How long a browser may remember a preflight.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);

/// Wraps the routes in all layers. A request passes them from top to bottom.
pub fn wrap(routes: Router, api: &Arc<Sessions>) -> HttpService {
    let bytes_max = api.body_bytes_max();
    let service = ServiceBuilder::new()
        .layer(from_fn_with_state(Arc::clone(api), finish_response))
        .option_layer(cors(api.credentials().origins()))
        .layer(from_fn_with_state(Arc::clone(api), admit))
        .map_response(move |response| explain_body_limit(response, bytes_max))
        .layer(RequestBodyLimitLayer::new(bytes_max))
        .layer(RequestBodyDeadlineLayer::new(BODY_TIMEOUT))
        .service(routes);
    HttpService::new(service)
}

/// Adds the headers of all responses, deletes the cookies of a lost session, and records the metrics.
async fn finish_response(State(api): Api, request: Request, next: Next) -> Response {
    let began = Instant::now();
    let (method, route) = labels(&request);
    // The certificate says nothing about the server of a program that has mounted the router.
    let is_own = request.extensions().get::<Arc<Connection>>().is_some();
    let is_secure = is_own && api.credentials().tls().is_some() || seen::was_encrypted(&request);
    let cookies = seen::cookies_in_use(request.headers());

    let mut response = next.run(request).await;

    if response.status() == StatusCode::GONE {
        seen::delete_cookies(response.headers_mut(), &cookies, api.cluster());
    }
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(SERVICE_VERSION).or_insert_with(|| versions::header(api.service()));
    if is_secure {
        seen::secure_cookies(headers);
    }

    api.metrics().record(method, route, response.status().as_u16(), began.elapsed());
    response
}

/// Lets web pages of these origins use the API. They may send no cookies, so their session is in the header.
fn cors(origins: &[Origin]) -> Option<CorsLayer> {
    if origins.is_empty() {
        return None;
    }

    let origins = origins.iter().map(|origin| origin.as_str().parse().expect("an origin is ASCII"));
    let context = HeaderName::from_static(store::CONTEXT);
    let layer = CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_methods([Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE])
        // All headers pass here, because the route refuses a wrong one with a message that the page can read.
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers([seen::SESSION, SERVICE_VERSION, context, ETAG, RETRY_AFTER])
        .max_age(PREFLIGHT_MAX_AGE);
    Some(layer)
}

/// Authenticates a request, and counts its connection, its body and its response for its token.
async fn admit(State(api): Api, mut request: Request, next: Next) -> Result<Response, Problem> {
    let from = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|from| from.ip());
    let credentials = api.credentials();
    let rights =
        Rights::of(request.headers(), credentials.tokens().as_deref(), credentials.origins(), from);
    request.extensions_mut().insert(rights.clone());

    // It is the route that refuses a client without rights, because some pages need none.
    let Ok(rights) = rights else { return Ok(next.run(request).await) };
    let name = rights.owner();

    if let Some(connection) = request.extensions().get::<Arc<Connection>>()
        && !connection.try_assign(name)
    {
        return Err(Problem::overloaded(name, "open connections"));
    }

    let declared = request.body().size_hint().upper().and_then(|bytes| bytes.try_into().ok());
    let bytes = declared.unwrap_or(usize::MAX).min(api.body_bytes_max());
    let mut permit = None;
    if bytes > BODY_BYTES_FREE {
        permit = api.request_memory().acquire(name, BODY_COPIES * bytes, ANSWER_TIMEOUT).await;
        if permit.is_none() {
            return Err(Problem::overloaded(name, "large requests in progress"));
        }
    }

    let response = next.run(request).await;
    drop(permit);
    count_response(&api, name, response).await
}

/// Refuses a long response without room, because it would hold its memory while it waits. Watches
/// count each of their events.
async fn count_response(
    api: &Sessions,
    name: &str,
    response: Response,
) -> Result<Response, Problem> {
    if response.body().size_hint().lower() <= BODY_BYTES_FREE as u64 {
        return Ok(response);
    }

    let (head, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await.expect("a body of known size is in memory");
    match api.response_memory().try_acquire(name, bytes.len()) {
        Some(permit) => Ok(Response::from_parts(head, Body::from(permit.attach(bytes)))),
        None => {
            let mut problem = Problem::overloaded(name, "unread responses");
            // The outcome of an ordered update can be long.
            problem.may_take_effect = head.extensions.get::<RequestId>().is_some();
            Err(problem)
        }
    }
}

/// Replaces the plain text with which the limit for bodies refuses a request by an error in JSON.
fn explain_body_limit(response: impl IntoResponse, bytes_max: usize) -> Response {
    let response = response.into_response();
    if response.status() == StatusCode::PAYLOAD_TOO_LARGE
        && response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != "application/json")
    {
        return Problem::body_too_large(bytes_max).into_response();
    }
    response
}

/// Returns the method and the route for the metrics. They contain no text of the client, and so no key.
fn labels(request: &Request) -> (&'static str, &'static str) {
    let methods = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"];
    let method = methods.into_iter().find(|method| request.method() == *method);
    let path = request.uri().path();
    let route = strict::route_of(path).or((path == readiness::PATH).then_some(readiness::PATH));
    (method.unwrap_or("other"), route.unwrap_or("other"))
}
