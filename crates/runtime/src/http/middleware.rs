//! The layers around the routes: metrics, CORS, authentication, and the limits for bodies and responses.
//! `sessions.rs` limits the requests in progress.

use crate::http::{
    access::{Rights, refuse_account},
    connections::Connection,
    listener::{HttpService, OtherAccount},
    local_replica::SLOW,
    problem::{ErrorCode, Problem, is_debug_enabled},
    quota::Permit,
    readiness,
    session_tokens::SESSION,
    sessions::{Api, Sessions},
    store, strict,
    versions::{self, SERVICE_VERSION},
};
use axum::{
    Extension, Router,
    body::{Body, HttpBody, to_bytes},
    extract::{ConnectInfo, Request, State},
    http::{
        HeaderName, HeaderValue, Method, StatusCode,
        header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, RETRY_AFTER, X_CONTENT_TYPE_OPTIONS},
    },
    middleware::{Next, from_fn_with_state},
    response::{IntoResponse, Response},
};
use chinwag_node::{client::pool::ANSWER_TIMEOUT, config::Origin};
use chinwag_proto::causal::RequestId;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tower::ServiceBuilder;
use tower_http::{
    cors::{AllowHeaders, AllowOrigin, CorsLayer},
    limit::RequestBodyLimitLayer,
    timeout::RequestBodyDeadlineLayer,
};
use tracing::{Instrument, debug, debug_span};

/// How long a client can take to send the body of a request.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The largest body or event that does not count against a memory quota, in bytes. This lets small requests
/// proceed while large ones wait for memory.
pub const BODY_BYTES_FREE: usize = 4 << 10;

/// How many copies of a request body are in memory at the same time: the body, the operation, and its
/// encoding.
const BODY_COPIES: usize = 3;

/// How many copies of the head of a request are in memory at the same time: the connection's buffer, and two
/// of its parsed content, such as session tokens or a cursor.
const HEAD_COPIES: usize = 3;

/// How long a browser may cache the result of a CORS preflight request.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(600);

/// The request extension with the memory of a large body. An update keeps it until it ends, even if its
/// client disconnects.
#[derive(Clone)]
pub struct BodyMemory {
    pub _permit: Arc<Permit>,
}

/// The request extension with the memory of a large head. A watch keeps it until it ends.
#[derive(Clone)]
pub struct HeadMemory {
    _permit: Arc<Permit>,
}

/// The response extension which says that [`charge_response`] has charged the body.
#[derive(Clone)]
struct Charged;

/// The response extension which says that the replica's disk hangs.
#[derive(Clone)]
struct Hanging;

/// Wraps the routes in all layers. A request passes them from top to bottom.
pub fn wrap(routes: Router, api: &Arc<Sessions>) -> HttpService {
    let bytes_max = api.body_bytes_max();
    let service = ServiceBuilder::new()
        .layer(from_fn_with_state(Arc::clone(api), finish_response))
        .option_layer(cors(api.credentials().origins()))
        .layer(from_fn_with_state(Arc::clone(api), admit_unless_hanging))
        .map_response(move |response| explain_body_limit(response, bytes_max))
        .layer(RequestBodyLimitLayer::new(bytes_max))
        .layer(RequestBodyDeadlineLayer::new(BODY_TIMEOUT))
        .service(routes);
    HttpService::new(service)
}

/// Adds the headers and the cookies of all responses, and records the metrics.
async fn finish_response(State(api): Api, request: Request, next: Next) -> Response {
    let began = Instant::now();
    let (method, route) = labels(&request);
    let cookies = (!request.headers().contains_key(SESSION)).then(|| {
        // Our certificate implies TLS only on our own listener, not in a program that has mounted the router.
        let is_own_listener = request.extensions().get::<Arc<Connection>>().is_some();
        let has_tls = is_own_listener && api.credentials().tls().is_some();
        api.issued_cookies().of_request(&request, api.cluster(), has_tls)
    });

    let mut response = next.run(request).await;

    let status = response.status();
    let is_hanging = response.extensions().get::<Hanging>().is_some();
    let headers = response.headers_mut();
    if let Some(cookies) = cookies {
        match headers.get(SESSION).cloned() {
            Some(token) => cookies.replace(headers, token.to_str().expect("a token is plain text")),
            None if status == StatusCode::GONE => cookies.delete(headers),
            None => {}
        }
    }

    // A response depends on the session, the rights and the data of that moment. Even a browser must not keep
    // it: Chromium would answer from a status 410 for ever.
    headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    // Clients take the version for a sign of life, which a proxy's error page lacks too.
    if !is_hanging {
        headers.entry(SERVICE_VERSION).or_insert_with(|| versions::header(api.service()));
    }
    if api.local_replica().is_slow() {
        headers.insert(SLOW, HeaderValue::from_static("true"));
    }

    api.metrics().record(method, route, status.as_u16(), began.elapsed());
    response
}

/// Lets web pages of these origins use the API. They may send no cookies, so their session token travels in
/// `Chinwag-Session`.
fn cors(origins: &[Origin]) -> Option<CorsLayer> {
    if origins.is_empty() {
        return None;
    }

    let origins = origins.iter().map(|origin| origin.as_str().parse().expect("an origin is ASCII"));
    let context = HeaderName::from_static(store::CONTEXT);
    let layer = CorsLayer::new()
        .allow_origin(AllowOrigin::list(origins))
        .allow_methods([Method::GET, Method::HEAD, Method::POST, Method::PUT, Method::DELETE])
        // Allow all headers, so that the route can refuse a wrong one with an error that the page can read.
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers([SESSION, SERVICE_VERSION, context, ETAG, RETRY_AFTER, SLOW])
        .max_age(PREFLIGHT_MAX_AGE);
    Some(layer)
}

/// Fails a request if the disk of the local replica hangs, so that it does not wait for its timeout.
async fn admit_unless_hanging(State(api): Api, request: Request, next: Next) -> Response {
    let path = request.uri().path();
    if path == readiness::PATH {
        return admit(&api, request, next).await;
    }

    let is_update = !request.method().is_safe() && !matches!(path, "/v1/query" | "/v1/queries");
    match api.local_replica().run_unless_hanging(is_update, admit(&api, request, next)).await {
        Ok(response) => response,
        Err(problem) => (Extension(Hanging), problem).into_response(),
    }
}

/// Authenticates a request. If that succeeds, it applies the quotas of the access token and logs the result.
async fn admit(api: &Sessions, mut request: Request, next: Next) -> Response {
    let from = request.extensions().get::<ConnectInfo<SocketAddr>>().map(|from| from.ip());
    let credentials = api.credentials();
    let rights = match request.extensions().get::<OtherAccount>() {
        Some(other_account) => Err(refuse_account(other_account)),
        None => Rights::authenticate(
            request.headers(),
            credentials.tokens().as_deref(),
            credentials.origins(),
            from,
        ),
    };
    request.extensions_mut().insert(rights.clone());

    // Some paths need no access token, so refusing an unauthenticated client is left to the route.
    let Ok(rights) = rights else { return next.run(request).await };
    let token_name = rights.token_name();

    let log_labels = is_debug_enabled().then(|| labels(&request));
    // The span links the HTTP request to the identifiers of the requests that it sends to the cluster.
    let span = debug_span!("http", request = next_request_number());
    let response = run_within_quotas(api, &rights, request, next).instrument(span.clone());
    let response = response.await.into_response();

    if let Some((method, route)) = log_labels {
        // The path and the error message stay out of the log, because they can contain keys and tokens.
        let status = response.status().as_u16();
        let code = response.extensions().get::<ErrorCode>().map(|code| &*code.0);
        let _entered = span.enter();
        debug!(method, route, status, code, token_name, "answered an HTTP request");
    }
    response
}

/// Numbers the HTTP requests of this process for the log.
fn next_request_number() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(1);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

/// Runs a request, and charges its connection, head, body and response to its access token.
async fn run_within_quotas(
    api: &Sessions,
    rights: &Rights,
    mut request: Request,
    next: Next,
) -> Result<Response, Problem> {
    let name = rights.token_name();
    if let Some(connection) = request.extensions().get::<Arc<Connection>>() {
        if !connection.try_assign(name) {
            return Err(Problem::overloaded(name, "open connections"));
        }
        connection.set_rights(rights);
    }

    let head_memory = charge_head(api, name, &request)?;
    if let Some(held) = &head_memory {
        request.extensions_mut().insert(held.clone());
    }

    let declared = request.body().size_hint().upper().and_then(|bytes| bytes.try_into().ok());
    let bytes = declared.unwrap_or(usize::MAX).min(api.body_bytes_max());
    let mut memory = None;
    if bytes > BODY_BYTES_FREE {
        let permit = api.request_memory().acquire(name, BODY_COPIES * bytes, ANSWER_TIMEOUT).await;
        let permit =
            permit.ok_or_else(|| Problem::overloaded(name, "large requests in progress"))?;
        let held = BodyMemory { _permit: Arc::new(permit) };
        request.extensions_mut().insert(held.clone());
        memory = Some(held);
    }

    let response = next.run(request).await;
    drop((head_memory, memory));

    // The response may be the large outcome of an ordered update, which has already taken effect.
    let may_take_effect = response.extensions().get::<RequestId>().is_some();
    // It cannot wait for the quota, because it would occupy its memory meanwhile.
    charge_response(api, name, response, None).await.map_err(|_| {
        let mut problem = Problem::overloaded(name, "unread responses");
        problem.may_take_effect = may_take_effect;
        problem
    })
}

/// Charges the path, the parameters and the headers of a request, unless they are small.
fn charge_head(
    api: &Sessions,
    name: &str,
    request: &Request,
) -> Result<Option<HeadMemory>, Problem> {
    let mut bytes = request.uri().path_and_query().map_or(0, |target| target.as_str().len());
    for (header, value) in request.headers() {
        bytes += header.as_str().len() + value.len();
    }
    if bytes <= BODY_BYTES_FREE {
        return Ok(None);
    }

    let permit = api.charge_parsed(name, HEAD_COPIES * bytes)?;
    Ok(permit.map(|permit| HeadMemory { _permit: Arc::new(permit) }))
}

/// Charges a large response to the memory quota, unless that has been done. `reserved` is the memory that the
/// request holds already. An event stream (`watch/memory.rs`) charges each of its events instead.
///
/// If the quota is exhausted, it drops the response, and fails with its size in bytes.
pub async fn charge_response(
    api: &Sessions,
    name: &str,
    response: Response,
    reserved: Option<Permit>,
) -> Result<Response, usize> {
    if response.body().size_hint().lower() <= BODY_BYTES_FREE as u64
        || response.extensions().get::<Charged>().is_some()
    {
        return Ok(response);
    }

    let (mut head, body) = response.into_parts();
    let bytes = to_bytes(body, usize::MAX).await.expect("a body of known size is in memory");
    let permit =
        api.response_memory().try_extend(name, reserved, bytes.len()).ok_or(bytes.len())?;
    head.extensions.insert(Charged);
    Ok(Response::from_parts(head, Body::from(permit.attach(bytes))))
}

/// Replaces the plain-text error of [`RequestBodyLimitLayer`] with our JSON error.
fn explain_body_limit(response: impl IntoResponse, bytes_max: usize) -> Response {
    let response = response.into_response();
    if response.status() == StatusCode::PAYLOAD_TOO_LARGE
        && response.headers().get(CONTENT_TYPE).is_none_or(|kind| kind != "application/json")
    {
        return Problem::body_too_large(bytes_max).into_response();
    }
    response
}

/// Returns the method and the route template for metrics and logs. Both are constants, so they reveal no key.
fn labels(request: &Request) -> (&'static str, &'static str) {
    let methods = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"];
    let method = methods.into_iter().find(|method| request.method() == *method);
    let path = request.uri().path();
    let route =
        strict::route_template(path).or((path == readiness::PATH).then_some(readiness::PATH));
    (method.unwrap_or("other"), route.unwrap_or("other"))
}
