//! The steps around the handlers: metrics, cookies, authentication, and the limits for bodies and responses.
//! `sessions.rs` limits the requests in progress.
//!
//! A request passes the functions of this file from top to bottom, and then reaches `router.rs`. They are no
//! layers of `tower`, because each of those would clone and box its state for every request.

use crate::http::{
    access::{Rights, refuse_account},
    connections::Connection,
    cors,
    listener::{HttpService, OtherAccount},
    local_replica::SLOW,
    problem::{ErrorCode, Problem, is_debug_enabled},
    quota::Permit,
    readiness,
    router::Router,
    session_tokens::SESSION,
    sessions::Sessions,
    strict::Route,
    versions::{self, SERVICE_VERSION},
};
use axum::{
    Extension,
    body::{Body, HttpBody, to_bytes},
    extract::{ConnectInfo, Request},
    http::{
        HeaderValue, StatusCode,
        header::{CACHE_CONTROL, X_CONTENT_TYPE_OPTIONS},
        request::Parts,
    },
    response::{IntoResponse, Response},
};
use chinwag_node::client::pool::ANSWER_TIMEOUT;
use chinwag_proto::causal::RequestId;
use std::{
    net::SocketAddr,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tower::service_fn;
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

/// Returns the service that answers all requests of the API.
pub fn service(router: Router) -> HttpService {
    let router = Arc::new(router);
    HttpService::new(service_fn(move |request: Request| {
        let router = Arc::clone(&router);
        let (mut head, body) = request.into_parts();
        async move { Ok(respond(&router, &mut head, body).await) }
    }))
}

/// Answers a request, and records it in the metrics.
async fn respond(router: &Router, head: &mut Parts, body: Body) -> Response {
    let began = Instant::now();
    let api = &router.api;
    let route = Route::find(head.uri.path());

    let mut response = if cors::is_preflight(api.credentials().origins(), head) {
        Response::default()
    } else {
        admit_unless_hanging(router, route, head, body).await
    };
    add_cookies(api, head, &mut response);
    add_headers(api, head, &mut response);

    let (method, route) = labels(head, route);
    api.metrics().record(method, route, response.status().as_u16(), began.elapsed());
    response
}

/// Fails a request if the disk of the local replica hangs, so that it does not wait for its timeout.
async fn admit_unless_hanging(
    router: &Router,
    route: Option<&'static Route>,
    head: &mut Parts,
    body: Body,
) -> Response {
    let path = head.uri.path();
    let is_probe = path == readiness::PATH;
    let is_update = !head.method.is_safe() && !matches!(path, "/v1/query" | "/v1/queries");

    let admitted = pin!(admit(router, route, head, body));
    if is_probe {
        return admitted.await;
    }
    match router.api.local_replica().run_unless_hanging(is_update, admitted).await {
        Ok(response) => response,
        Err(problem) => (Extension(Hanging), problem).into_response(),
    }
}

/// Authenticates a request. If that succeeds, it applies the quotas of the access token and logs the result.
async fn admit(
    router: &Router,
    route: Option<&'static Route>,
    head: &mut Parts,
    body: Body,
) -> Response {
    let from = head.extensions.get::<ConnectInfo<SocketAddr>>().map(|from| from.ip());
    let credentials = router.api.credentials();
    let rights = match head.extensions.get::<OtherAccount>() {
        Some(other_account) => Err(refuse_account(other_account)),
        None => Rights::authenticate(
            &head.headers,
            credentials.tokens().as_deref(),
            credentials.origins(),
            from,
        ),
    };

    // Some paths need no access token, so refusing an unauthenticated client is left to the router.
    let Ok(granted) = &rights else { return router.respond(route, &rights, head, body).await };

    // The span links the HTTP request to the identifiers of the requests that it sends to the cluster.
    let span = debug_span!("http", request = next_request_number());
    let response = {
        let charged = pin!(async {
            let body_bytes = body.size_hint().upper();
            charge_request(&router.api, granted, head, body_bytes).await?;
            let response = router.respond(route, &rights, head, body).await;
            charge_result(&router.api, granted.token_name(), response).await
        });
        charged.instrument(span.clone()).await.into_response()
    };

    if is_debug_enabled() {
        // The path and the error message stay out of the log, because they can contain keys and tokens.
        let (method, route) = labels(head, route);
        let status = response.status().as_u16();
        let code = response.extensions().get::<ErrorCode>().map(|code| &*code.0);
        let token_name = granted.token_name();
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

/// Charges the connection, the head and the body of a request to its access token. `body_bytes` is the
/// declared size of the body. The memory is free again when `head` is dropped.
async fn charge_request(
    api: &Sessions,
    rights: &Rights,
    head: &mut Parts,
    body_bytes: Option<u64>,
) -> Result<(), Problem> {
    let name = rights.token_name();
    if let Some(connection) = head.extensions.get::<Arc<Connection>>() {
        if !connection.try_assign(name) {
            return Err(Problem::overloaded(name, "open connections"));
        }
        connection.set_rights(rights);
    }

    if let Some(held) = charge_head(api, name, head)? {
        head.extensions.insert(held);
    }

    let declared = body_bytes.and_then(|bytes| bytes.try_into().ok());
    let bytes = declared.unwrap_or(usize::MAX).min(api.body_bytes_max());
    if bytes > BODY_BYTES_FREE {
        let permit = api.request_memory().acquire(name, BODY_COPIES * bytes, ANSWER_TIMEOUT).await;
        let permit =
            permit.ok_or_else(|| Problem::overloaded(name, "large requests in progress"))?;
        head.extensions.insert(BodyMemory { _permit: Arc::new(permit) });
    }
    Ok(())
}

/// Charges the path, the parameters and the headers of a request, unless they are small.
fn charge_head(api: &Sessions, name: &str, head: &Parts) -> Result<Option<HeadMemory>, Problem> {
    let mut bytes = head.uri.path_and_query().map_or(0, |target| target.as_str().len());
    for (header, value) in &head.headers {
        bytes += header.as_str().len() + value.len();
    }
    if bytes <= BODY_BYTES_FREE {
        return Ok(None);
    }

    let permit = api.charge_parsed(name, HEAD_COPIES * bytes)?;
    Ok(permit.map(|permit| HeadMemory { _permit: Arc::new(permit) }))
}

/// Charges the response of a handler. It cannot wait for the quota, because it would occupy its memory
/// meanwhile.
async fn charge_result(
    api: &Sessions,
    name: &str,
    response: Response,
) -> Result<Response, Problem> {
    // The response may be the large outcome of an ordered update, which has already taken effect.
    let may_take_effect = response.extensions().get::<RequestId>().is_some();
    charge_response(api, name, response, None).await.map_err(|_| {
        let mut problem = Problem::overloaded(name, "unread responses");
        problem.may_take_effect = may_take_effect;
        problem
    })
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

/// Lets a browser keep the token of the response, or forget a session that has ended.
fn add_cookies(api: &Sessions, head: &Parts, response: &mut Response) {
    if head.headers.contains_key(SESSION) {
        return;
    }
    let token = response.headers().get(SESSION).cloned();
    if token.is_none() && response.status() != StatusCode::GONE {
        return;
    }

    // Our certificate implies TLS only on our own listener, not in a program that has mounted the router.
    let is_own_listener = head.extensions.get::<Arc<Connection>>().is_some();
    let has_tls = is_own_listener && api.credentials().tls().is_some();
    let cookies = api.issued_cookies().of_request(head, api.cluster(), has_tls);

    let headers = response.headers_mut();
    match token {
        Some(token) => cookies.replace(headers, token.to_str().expect("a token is plain text")),
        None => cookies.delete(headers),
    }
}

/// Adds the headers that all responses have.
fn add_headers(api: &Sessions, head: &Parts, response: &mut Response) {
    let is_hanging = response.extensions().get::<Hanging>().is_some();
    let headers = response.headers_mut();
    cors::add_headers(api.credentials().origins(), head, headers);

    // A response depends on the session, the rights and the data of that moment. Even a browser must not keep
    // it: Chromium would answer from a status 410 for ever.
    headers.entry(CACHE_CONTROL).or_insert(const { HeaderValue::from_static("no-store") });
    headers.insert(X_CONTENT_TYPE_OPTIONS, const { HeaderValue::from_static("nosniff") });
    // Clients take the version for a sign of life, which a proxy's error page lacks too.
    if !is_hanging {
        headers.entry(SERVICE_VERSION).or_insert_with(|| versions::header(api.service()));
    }
    if api.local_replica().is_slow() {
        headers.insert(SLOW, HeaderValue::from_static("true"));
    }
}

/// Returns the method and the route template for metrics and logs. Both are constants, so they reveal no key.
fn labels(head: &Parts, route: Option<&'static Route>) -> (&'static str, &'static str) {
    let methods = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"];
    let method = methods.into_iter().find(|method| head.method == *method);
    let template = match route {
        Some(route) => route.template(),
        None if head.uri.path() == readiness::PATH => readiness::PATH,
        None => "other",
    };
    (method.unwrap_or("other"), template)
}
