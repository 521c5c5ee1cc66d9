//! Identifies the client of each request, and leases the memory for its body and its response. `routes.rs`
//! handles the request.

use crate::{
    http::{
        access::Rights,
        budget::{Budget, Client},
        connections::Connection,
        credentials::Credentials,
        origins,
        problem::Problem,
        readiness, seen, strict,
        versions::{self, SERVICE_VERSION},
    },
    telemetry::ApiMetrics,
};
use axum::{
    Router,
    body::{Body, HttpBody, to_bytes},
    extract::ConnectInfo,
    http::{HeaderValue, Request, header::X_CONTENT_TYPE_OPTIONS},
    response::{IntoResponse, Response},
};
use chinwag_node::{pool::ANSWER_TIMEOUT, protocol::ServiceTable};
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use std::{net::SocketAddr, sync::Arc, time::Instant};
use tokio::time::timeout;

/// A body or an event up to this size needs no lease, in bytes. So short requests work while long ones wait.
pub const BODY_BYTES_FREE: usize = 4 << 10;

/// The memory for each byte in the body of a request: the body, the operation, and its encoding.
const BODY_COPIES: usize = 3;

/// The way of all requests to the routes.
pub struct Admission {
    /// The version of the service, for responses that are not written in the version of their request.
    version: HeaderValue,
    routes: TowerToHyperService<Router>,
    credentials: Arc<Credentials>,
    memory: Arc<Budget>,
    body_bytes_max: usize,
    metrics: ApiMetrics,
}

impl Admission {
    pub fn new(
        service: &ServiceTable,
        routes: Router,
        credentials: Arc<Credentials>,
        memory: Arc<Budget>,
        body_bytes_max: usize,
        metrics: ApiMetrics,
    ) -> Self {
        Self {
            version: versions::header(service),
            routes: TowerToHyperService::new(routes),
            credentials,
            memory,
            body_bytes_max,
            metrics,
        }
    }

    /// Handles and counts a request, and adds the headers for browsers to its response.
    pub async fn respond(&self, request: Request<Body>) -> Response {
        let began = Instant::now();
        let (method, route) = labels(&request);
        let origins = self.credentials.origins();
        let origin = origins::allowed(origins, request.headers()).cloned();
        // The certificate says nothing about the server of a program that has mounted the router.
        let is_own = request.extensions().get::<Arc<Connection>>().is_some();
        let is_secure = is_own && self.credentials.tls().is_some() || seen::was_encrypted(&request);
        let mut response = match origins::preflight(origins, &request) {
            Some(response) => response,
            None => self.admit(request).await,
        };
        let headers = response.headers_mut();
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.entry(SERVICE_VERSION).or_insert_with(|| self.version.clone());
        if !origins.is_empty() {
            origins::share(origin, headers);
        }
        if is_secure {
            seen::secure_cookies(headers);
        }
        self.metrics.record(method, route, response.status().as_u16(), began.elapsed());
        response
    }

    /// Passes a request to its route, which refuses a client without rights, because some pages need none.
    async fn admit(&self, mut request: Request<Body>) -> Response {
        // The routes must not see the path parameters of a router in which they are mounted.
        let extensions = std::mem::take(request.extensions_mut());
        let from = extensions.get::<ConnectInfo<SocketAddr>>().map(|from| from.ip());
        let rights = Rights::of(
            request.headers(),
            self.credentials.tokens().as_deref(),
            self.credentials.origins(),
            from,
        );
        let client = rights.as_ref().ok().map(|rights| rights.client().clone());
        request.extensions_mut().insert(rights);
        let Some(client) = client else { return self.route(request).await };
        if let Some(connection) = extensions.get::<Arc<Connection>>() {
            connection.assign(&client);
        }
        let declared = request.body().size_hint().upper().and_then(|bytes| bytes.try_into().ok());
        let bytes = declared.unwrap_or(usize::MAX).min(self.body_bytes_max);
        let mut lease = None;
        if bytes > BODY_BYTES_FREE {
            lease =
                timeout(ANSWER_TIMEOUT, self.memory.take(&client, BODY_COPIES * bytes)).await.ok();
            if lease.is_none() {
                return Problem::no_memory().into_response();
            }
        }
        let response = self.route(request).await;
        drop(lease);
        self.leased(&client, response).await
    }

    async fn route(&self, request: Request<Body>) -> Response {
        let Ok(response) = self.routes.call(request).await;
        response
    }

    /// Refuses a long response without room, because it would hold its memory while it waits. The response to
    /// an update that may take effect is always short. Watches lease each of their parts.
    async fn leased(&self, client: &Client, response: Response) -> Response {
        if response.body().size_hint().lower() <= BODY_BYTES_FREE as u64 {
            return response;
        }
        let (head, body) = response.into_parts();
        let bytes = to_bytes(body, usize::MAX).await.expect("a body of known size is in memory");
        match self.memory.try_take(client, bytes.len()) {
            Some(lease) => Response::from_parts(head, Body::from(lease.attach(bytes))),
            None => Problem::no_memory().into_response(),
        }
    }
}

/// Returns the method and the route for the metrics. They contain no text of the client, and so no key.
fn labels(request: &Request<Body>) -> (&'static str, &'static str) {
    let methods = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"];
    let method = methods.into_iter().find(|method| request.method() == *method);
    let path = request.uri().path();
    let route = strict::route_of(path).or((path == readiness::PATH).then_some(readiness::PATH));
    (method.unwrap_or("other"), route.unwrap_or("other"))
}
