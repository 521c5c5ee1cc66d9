//! The requests that only the key-value store has: `/v1/kv` and `/v1/elements`. Each becomes an update or a
//! query, which `routes.rs` sends to the cluster.

use crate::http::{
    bodies::{Answered, Entries},
    preconditions::{self, Preconditions},
    problem::{Problem, no_store},
    router::Call,
    routes::{Result, json_body, read_body, run_query, run_update},
    session_tokens::SessionTokens,
    strict::Route,
};
use axum::{
    body::Body,
    extract::Query,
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
use percent_encoding::percent_decode_str;
use serde::{Deserialize, de::DeserializeOwned};

/// The header with the context of a read, which is its timestamp. A write that passes this context replaces
/// only the values that the read has seen.
const CONTEXT: &str = "chinwag-context";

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

/// Parses the parameters of a request, or fails with status 400.
pub fn parameters<T: DeserializeOwned>(head: &Parts) -> Result<T> {
    match Query::try_from_uri(&head.uri) {
        Ok(Query(all)) => Ok(all),
        Err(error) => Err(Problem::invalid(error.body_text())),
    }
}

/// Returns the key in the path of a request whose route has one.
fn key(head: &Parts) -> Result<String> {
    let path = head.uri.path();
    let encoded = Route::find(path).and_then(|route| route.key_in(path));
    match percent_decode_str(encoded.expect("the route has a key")).decode_utf8() {
        Ok(key) => Ok(key.into_owned()),
        Err(_) => Err(Problem::invalid("the key in the path is not text in UTF-8")),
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
pub async fn write(call: Call<'_>, body: Body) -> Result {
    let Call { api, head, .. } = call;
    let key = key(head)?;
    let PutParams { ttl_ms, context } = parameters(head)?;
    let preconditions = Preconditions::from_headers(&head.headers)?;
    let value = blob(&head.headers, read_body(body, api.body_bytes_max()).await?)?;

    let op = match (value, ttl_ms) {
        (Blob::Text(value), None) => StoreOp::Put { key, value },
        (value, ttl_ms) => StoreOp::Write { key, value, ttl_ms },
    };
    let op = erase_store(api.service(), with_context(context, preconditions.guard(op)))?;

    let mut response = run_update(call, op, None).await?;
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
pub async fn delete(call: Call<'_>) -> Result {
    let Call { api, head, .. } = call;
    let key = key(head)?;
    let DeleteParams { context } = parameters(head)?;
    let op = Preconditions::from_headers(&head.headers)?.guard(StoreOp::Delete(key));
    let op = erase_store(api.service(), with_context(context, op))?;
    run_update(call, op, None).await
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
pub async fn delete_prefix(call: Call<'_>) -> Result {
    let Call { api, head, .. } = call;
    let DeletePrefixParams { prefix } = parameters(head)?;
    let op = erase_store(api.service(), StoreOp::DeletePrefix(prefix))?;
    run_update(call, op, None).await
}

/// The parameters of a read.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GetParams {
    #[serde(default)]
    raw: bool,
}

/// Handles `GET /v1/kv/{key}`.
pub async fn read(call: Call<'_>) -> Result {
    let Call { api, head, .. } = call;
    let key = key(head)?;
    let GetParams { raw } = parameters(head)?;
    let preconditions = Preconditions::from_headers(&head.headers)?;

    let query = erase_store(api.service(), StoreQuery::Read(vec![key.clone()]))?;
    let respond = |answer, seen| respond_with_value(&key, raw, &preconditions, answer, seen);
    run_query(call, query, respond).await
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
pub async fn entries(call: Call<'_>) -> Result {
    let Call { api, head, .. } = call;
    let ListParams { prefix, after, limit, backward } = parameters(head)?;
    let query = PagedQuery::Entries(Page { prefix, after, limit }).going(direction(backward));
    let sent = query.with_lookahead().expect("the query is for a page of keys");

    run_query(call, erase_store(api.service(), sent)?, |answer, seen| {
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
pub async fn elements(call: Call<'_>) -> Result {
    let Call { api, head, .. } = call;
    let key = key(head)?;
    let ElementsParams { after, limit, backward } = parameters(head)?;
    let query = PagedQuery::Elements(ElementPage { key, after, limit }).going(direction(backward));
    let query = erase_store(api.service(), query)?;
    run_query(call, query, respond_with_elements).await
}

fn direction(is_backward: bool) -> Direction {
    if is_backward { Direction::Backward } else { Direction::Forward }
}

fn respond_with_elements(answer: ErasedAnswer, seen: SessionTokens) -> Result {
    Ok(seen.respond(json_body(json::write(answer.get::<Store>()))?))
}
