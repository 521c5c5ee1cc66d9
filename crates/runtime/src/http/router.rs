//! Passes each request to its handler. `middleware.rs` has authenticated it and charged its memory.
//!
//! `openapi.json` says which paths and methods exist below `/v1`, and `strict.rs` reads that.

use crate::{
    http::{
        access::Rights,
        data_page, description, first_try,
        problem::Problem,
        readiness::{self, Readiness},
        routes::{self, Result},
        sessions::Sessions,
        store,
        strict::{Accepted, Route},
        versions::{self, ClientVersion, SERVICE_VERSION},
        watch::{source::LocalSubscriptions, watch},
    },
    telemetry::pages::Pages,
};
use axum::{
    body::{Body, Bytes, HttpBody},
    http::{
        HeaderValue, Method, StatusCode,
        header::{ALLOW, CONTENT_LENGTH, CONTENT_TYPE},
        request::Parts,
    },
    response::{IntoResponse, Response},
};
use chinwag_node::replica::Subscriptions;
use std::sync::{Arc, OnceLock};

/// The handlers of a server, with the state that only one of them needs.
pub struct Router {
    pub api: Arc<Sessions>,
    /// `None` at a gateway.
    subscriptions: Option<Arc<LocalSubscriptions>>,
    readiness: Readiness,
    /// The response of `/v1/openapi.json`.
    description: OnceLock<Bytes>,
}

/// A request whose client is authenticated, and whose input its route supports.
#[derive(Clone, Copy)]
pub struct Call<'a> {
    pub api: &'a Arc<Sessions>,
    pub rights: &'a Rights,
    pub head: &'a Parts,
}

impl Router {
    /// Creates the handlers. The subscriptions and the pages are those of a replica in this process.
    pub fn new(
        api: Arc<Sessions>,
        subscriptions: Option<Subscriptions>,
        pages: Option<Pages>,
    ) -> Self {
        Self {
            subscriptions: subscriptions.map(LocalSubscriptions::new),
            readiness: Readiness::new(Arc::clone(&api), pages),
            description: OnceLock::new(),
            api,
        }
    }

    /// Returns the response to a request. `route` is that of its path, if `openapi.json` has one.
    pub async fn respond(
        &self,
        route: Option<&'static Route>,
        rights: &Result<Rights>,
        head: &Parts,
        body: Body,
    ) -> Response {
        let bytes_max = self.api.body_bytes_max();
        let result = if body.size_hint().lower() > bytes_max as u64 {
            Err(Problem::body_too_large(bytes_max))
        } else if let Some(route) = route {
            self.respond_in_api(route, rights, head, body).await
        } else {
            Box::pin(self.respond_with_page(rights, head, body)).await
        };

        let response = result.into_response();
        if head.method == Method::HEAD { without_body(response) } else { response }
    }

    async fn respond_in_api(
        &self,
        route: &'static Route,
        rights: &Result<Rights>,
        head: &Parts,
        mut body: Body,
    ) -> Result {
        let method = method_of(head);
        let Some(accepted) = route.accepted(method) else {
            return unknown_method(rights, route.allowed_methods());
        };
        accepted.check(head, &mut body).await?;

        let api = &self.api;
        let call = authorized(rights).map(|rights| Call { api, rights, head });
        match route.template() {
            "/v1/session" => return routes::issue_session_token(call?).await,
            "/v1/replicas" => return Box::pin(routes::replicas(call?)).await,
            "/v1/openapi.json" => return Ok(self.describe(call?).await),
            _ => {}
        }

        // The other paths read or write data of the service, in the version that the client has named.
        let version = ClientVersion::from_request(api.service(), head)?;
        let call = call?;
        // Each request would copy the largest of these futures, so all but those of gets are boxed.
        let result = match (method, route.template()) {
            ("POST", "/v1/query") => routes::query(call, &version, body).await,
            ("POST", "/v1/queries") => first_try::queries(call, &version, body).await,
            ("POST", "/v1/update") => Box::pin(routes::update(call, &version, body)).await,
            ("GET", "/v1/kv/{key}") => store::read(call).await,
            ("PUT", "/v1/kv/{key}") => Box::pin(store::write(call, body)).await,
            ("DELETE", "/v1/kv/{key}") => Box::pin(store::delete(call)).await,
            ("GET", "/v1/kv") => Box::pin(store::entries(call)).await,
            ("DELETE", "/v1/kv") => Box::pin(store::delete_prefix(call)).await,
            ("GET", "/v1/elements/{key}") => Box::pin(store::elements(call)).await,
            ("GET", "/v1/watch") => {
                Box::pin(watch(call, version.clone(), self.subscriptions.clone())).await
            }
            (method, path) => unreachable!("{method} {path} is described, but has no handler"),
        };

        let mut response = result.into_response();
        // `middleware.rs` adds the server's own version to each response that names none.
        if version.table() != api.service() {
            response.headers_mut().insert(SERVICE_VERSION, versions::header(version.table()));
        }
        Ok(response)
    }

    /// Handles `GET /v1/openapi.json`, which clients also use as their ping.
    async fn describe(&self, Call { api, .. }: Call<'_>) -> Response {
        api.local_replica().wait_while_stalled().await;
        let text = self.description.get_or_init(|| description::openapi(api.service()).into());
        ([(CONTENT_TYPE, "application/json")], text.clone()).into_response()
    }

    /// Handles the paths outside the API. They contain no data, so they need no access token.
    async fn respond_with_page(
        &self,
        rights: &Result<Rights>,
        head: &Parts,
        mut body: Body,
    ) -> Result {
        let path = head.uri.path();
        let file = data_page::file(path);
        if file.is_none() && path != readiness::PATH {
            authorized(rights)?;
            let reason = "see /v1/openapi.json for all paths";
            return Err(Problem::new(StatusCode::NOT_FOUND, "unknown_path", reason));
        }
        if method_of(head) != "GET" {
            return unknown_method(rights, "GET,HEAD");
        }

        // A load balancer may add any input to its probe.
        let Some(file) = file else { return Ok(self.readiness.respond().await) };
        Accepted::default().check(head, &mut body).await?;
        Ok(file)
    }
}

/// Returns the method whose handler answers a request.
fn method_of(head: &Parts) -> &str {
    if head.method == Method::HEAD { "GET" } else { head.method.as_str() }
}

fn authorized(rights: &Result<Rights>) -> Result<&Rights> {
    rights.as_ref().map_err(Problem::clone)
}

fn unknown_method(rights: &Result<Rights>, allowed: &'static str) -> Result {
    authorized(rights)?;
    let reason = "this path has no such method: see /v1/openapi.json";
    let problem = Problem::new(StatusCode::METHOD_NOT_ALLOWED, "method_not_allowed", reason);
    Ok(([(ALLOW, HeaderValue::from_static(allowed))], problem).into_response())
}

/// Drops the body of the response to `HEAD` now, so that a ping needs no memory from the quota.
fn without_body(response: Response) -> Response {
    let (mut head, body) = response.into_parts();
    if let Some(bytes) = body.size_hint().exact() {
        head.headers.insert(CONTENT_LENGTH, bytes.into());
    }
    Response::from_parts(head, Body::empty())
}
