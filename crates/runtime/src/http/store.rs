//! The requests that only the key-value store has: `/v1/kv` and `/v1/elements`. Each becomes an update or a
//! query, which `routes.rs` sends to the cluster.

use crate::http::{
    access::Rights,
    bodies::{Answered, Entries},
    preconditions::{self, Preconditions},
    problem::{Problem, no_store},
    routes::{Result, json_body, read_body, run_query, run_update},
    session_tokens::SessionTokens,
    sessions::Api,
};
use axum::{
    extract::{FromRequestParts, Path, Query, Request, State, rejection::QueryRejection},
    http::{
        HeaderMap, HeaderValue, StatusCode,
        header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG},
        request::Parts,
    },
    response::{IntoResponse, Response},
};
use chinwag_node::protocol::{ErasedAnswer, ServiceVTable};
use chinwag_proto::causal::RequestId;
use chinwag_service::{
    dynamic::{
        erased::{Erased, Part},
        json,
    },
    store::{
        Blob, Cursor, Direction, ElementPage, Item, Page, PagedQuery, ReadContext, Store,
        StoreAnswer, StoreOp, StoreQuery, StoreValue, Version,
    },
};
use serde::Deserialize;

/// The header with the context of a read, which is its timestamp. A write that passes this context replaces
/// only the values that the read has seen.
pub const CONTEXT: &str = "chinwag-context";

/// The media type of a value that is not text.
const BYTES: &str = "application/octet-stream";

/// The content security policy for raw values. Even a browser that ignores the media type and renders a value
/// as HTML then runs no script and loads nothing.
const RAW_POLICY: &str = "sandbox; default-src 'none'";

/// Erases the type of a store operation or query. Fails with status 404 if the service is not the store.
pub fn erase_store<P: Part>(service: &ServiceVTable, data: P::Of<Store>) -> Result<Erased<P>> {
    if service.is::<Store>() { Ok(Erased::new::<Store>(data)) } else { Err(no_store(service)) }
}

/// Downcasts type-erased data to the type of the store. Returns `None` for another service.
pub fn downcast_store<P: Part>(data: &Erased<P>) -> Option<&P::Of<Store>> {
    data.service().is::<Store>().then(|| data.get::<Store>())
}

/// The parameters of a request, or the reason why they are invalid.
pub type Parameters<T> = std::result::Result<Query<T>, QueryRejection>;

/// Unwraps the parameters, or fails with status 400.
pub fn valid<T>(parameters: Parameters<T>) -> Result<T> {
    parameters.map(|Query(all)| all).map_err(|error| Problem::invalid(error.body_text()))
}

/// The key in a path. Unlike [`Path`], it reports errors as JSON.
pub struct Key(String);

impl<T: Send + Sync> FromRequestParts<T> for Key {
    type Rejection = Problem;

    async fn from_request_parts(head: &mut Parts, state: &T) -> Result<Self> {
        let path = Path::from_request_parts(head, state).await;
        path.map(|Path(key)| Self(key)).map_err(|error| Problem::invalid(error.body_text()))
    }
}

/// The parameters of a write.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PutParams {
    ttl_ms: Option<u64>,
    context: Option<ReadContext>,
}

/// The parameters of the deletion of a key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteParams {
    context: Option<ReadContext>,
}

/// Handles `PUT /v1/kv/{key}`.
pub async fn write(
    State(api): Api,
    rights: Rights,
    Key(key): Key,
    parameters: Parameters<PutParams>,
    request: Request,
) -> Result {
    let PutParams { ttl_ms, context } = valid(parameters)?;
    let (head, body) = request.into_parts();
    let preconditions = Preconditions::from_headers(&head.headers)?;
    let value = blob(&head.headers, read_body(body, api.body_bytes_max()).await?)?;

    let op = match (value, ttl_ms) {
        (Blob::Text(value), None) => StoreOp::Put { key, value },
        (value, ttl_ms) => StoreOp::Write { key, value, ttl_ms },
    };
    let op = erase_store(api.service(), with_context(context, preconditions.guard(op)))?;

    let mut response = run_update(&api, &rights, &head, op, None).await?;
    if let Some(&id) = response.extensions().get::<RequestId>() {
        response.headers_mut().insert(ETAG, preconditions::tag(Version::from_write(id)));
    }
    Ok(response)
}

/// Interprets a body as bytes if its media type says so, and otherwise as UTF-8 text.
fn blob(headers: &HeaderMap, body: Vec<u8>) -> Result<Blob> {
    let kind = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()?.split(';').next());
    if kind.is_some_and(|kind| kind.trim().eq_ignore_ascii_case(BYTES)) {
        return Ok(Blob::Bytes(body));
    }
    String::from_utf8(body).map(Blob::Text).map_err(|_| {
        Problem::invalid(format!(
            "the body is not text in UTF-8. For bytes, send `Content-Type: {BYTES}`"
        ))
    })
}

/// Handles `DELETE /v1/kv/{key}`.
pub async fn delete(
    State(api): Api,
    rights: Rights,
    Key(key): Key,
    parameters: Parameters<DeleteParams>,
    head: Parts,
) -> Result {
    let DeleteParams { context } = valid(parameters)?;
    let op = Preconditions::from_headers(&head.headers)?.guard(StoreOp::Delete(key));
    let op = erase_store(api.service(), with_context(context, op))?;
    run_update(&api, &rights, &head, op, None).await
}

fn with_context(context: Option<ReadContext>, op: StoreOp) -> StoreOp {
    match context {
        Some(context) => op.with_context(context),
        None => op,
    }
}

/// Selects the keys to delete.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeletePrefixParams {
    #[serde(default)]
    prefix: String,
}

/// Handles `DELETE /v1/kv`.
pub async fn delete_prefix(
    State(api): Api,
    rights: Rights,
    parameters: Parameters<DeletePrefixParams>,
    head: Parts,
) -> Result {
    let DeletePrefixParams { prefix } = valid(parameters)?;
    let op = erase_store(api.service(), StoreOp::DeletePrefix(prefix))?;
    run_update(&api, &rights, &head, op, None).await
}

/// The parameters of a read.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetParams {
    #[serde(default)]
    raw: bool,
}

/// Handles `GET /v1/kv/{key}`.
pub async fn read(
    State(api): Api,
    rights: Rights,
    Key(key): Key,
    parameters: Parameters<GetParams>,
    headers: HeaderMap,
) -> Result {
    let GetParams { raw } = valid(parameters)?;
    let preconditions = Preconditions::from_headers(&headers)?;

    let query = erase_store(api.service(), StoreQuery::Read(vec![key.clone()]))?;
    let respond = |answer, seen| respond_with_value(&key, raw, &preconditions, answer, seen);
    run_query(&api, &rights, &headers, query, respond).await
}

fn respond_with_value(
    key: &str,
    is_raw: bool,
    preconditions: &Preconditions,
    answer: ErasedAnswer,
    seen: SessionTokens,
) -> Result {
    let StoreAnswer::Items(mut items) = answer.into_typed::<Store>() else {
        unreachable!("the store answers a read with items")
    };

    let context = [(CONTEXT, seen.context().to_string())];
    let Some(Item { version, values, .. }) = items.pop() else {
        let reason = format!("key {key:?} has no value");
        let problem = Problem::new(StatusCode::NOT_FOUND, "no_value", reason);
        return Ok(seen.attach((context, problem).into_response()));
    };

    let mut response = match preconditions.instead_of_read(version) {
        Some(response) => seen.attach(response),
        None if is_raw => seen.attach(raw_value(key, values).into_response()),
        None => seen.respond(json_body(json::write(&StoreAnswer::Values(values)))?),
    };
    response.headers_mut().insert(ETAG, preconditions::tag(version));
    // Caches must revalidate, so that every read is checked against the session and the rights.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
    Ok((context, response).into_response())
}

/// Responds with the last text or binary value of a key. The writer cannot choose the media type, because
/// stored HTML would run its scripts with the rights of the reader.
fn raw_value(key: &str, values: Vec<StoreValue>) -> Result<Response> {
    let raw = values.into_iter().rev().find_map(|value| match value {
        StoreValue::Text(text) => Some(("text/plain; charset=utf-8", text.into_bytes())),
        StoreValue::Bytes(bytes) => Some((BYTES, bytes)),
        StoreValue::Counter(_)
        | StoreValue::Set(_)
        | StoreValue::Map(_)
        | StoreValue::List(_)
        | StoreValue::TooLarge(_) => None,
    });

    let Some((kind, body)) = raw else {
        let reason = format!(
            "key {key:?} has no text or bytes that fit into an answer: read it without `raw`"
        );
        return Err(Problem::new(StatusCode::NOT_ACCEPTABLE, "no_raw_value", reason));
    };
    Ok(([(CONTENT_TYPE, kind), (CONTENT_SECURITY_POLICY, RAW_POLICY)], body).into_response())
}

/// Selects a page of entries.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListParams {
    #[serde(default)]
    prefix: String,
    after: Option<String>,
    limit: Option<u32>,
    #[serde(default)]
    backward: bool,
}

/// Handles `GET /v1/kv`.
pub async fn entries(
    State(api): Api,
    rights: Rights,
    parameters: Parameters<ListParams>,
    headers: HeaderMap,
) -> Result {
    let ListParams { prefix, after, limit, backward } = valid(parameters)?;
    let query = PagedQuery::Entries(Page { prefix, after, limit }).going(direction(backward));
    let sent = query.with_lookahead().expect("the query is for a page of keys");

    run_query(&api, &rights, &headers, erase_store(api.service(), sent)?, |answer, seen| {
        let mut answer = answer.into_typed::<Store>();
        let next = query.end_page(&mut answer);
        let StoreAnswer::Entries(entries) = answer else {
            unreachable!("the store answers with entries")
        };
        Ok(seen.respond(json_body(json::write(&Entries { entries, next }))?))
    })
    .await
}

/// Responds to a `POST /v1/query` for a page of keys. `answer` belongs to [`StoreQuery::with_lookahead`].
pub fn respond_with_keys(query: &StoreQuery, answer: ErasedAnswer, seen: SessionTokens) -> Result {
    let mut answer = answer.into_typed::<Store>();
    let next = query.end_page(&mut answer);
    let body = Answered { answer, context: Some(seen.context().to_string()), next: Some(next) };
    Ok(seen.respond(json_body(json::write(&body))?))
}

/// Selects a page of the elements of a key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ElementsParams {
    after: Option<Cursor>,
    limit: Option<u32>,
    #[serde(default)]
    backward: bool,
}

/// Handles `GET /v1/elements/{key}`.
pub async fn elements(
    State(api): Api,
    rights: Rights,
    Key(key): Key,
    parameters: Parameters<ElementsParams>,
    headers: HeaderMap,
) -> Result {
    let ElementsParams { after, limit, backward } = valid(parameters)?;
    let query = PagedQuery::Elements(ElementPage { key, after, limit }).going(direction(backward));
    let query = erase_store(api.service(), query)?;
    run_query(&api, &rights, &headers, query, respond_with_elements).await
}

fn direction(is_backward: bool) -> Direction {
    if is_backward { Direction::Backward } else { Direction::Forward }
}

fn respond_with_elements(answer: ErasedAnswer, seen: SessionTokens) -> Result {
    Ok(seen.respond(json_body(json::write_data(answer.service(), &answer))?))
}
