//! The requests that only the store has: `/v1/kv` and `/v1/elements`. Each becomes an update or a query,
//! which `routes.rs` sends to the cluster.

use crate::http::{
    access::Rights,
    preconditions::{self, Preconditions},
    problem::{Problem, no_store},
    routes::{Result, ask, change, content, written},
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
use chinwag_node::protocol::ServiceTable;
use chinwag_proto::RequestId;
use chinwag_reflect::{
    erased::{Erased, Part},
    json,
};
use chinwag_services::{
    Blob, Context, Cursor, ElementPage, Item, Page, Store, StoreAnswer, StoreOp, StoreQuery,
    StoreValue, Version,
};
use serde::Deserialize;

/// The header with the context of a read.
pub const CONTEXT: &str = "chinwag-context";

/// The media type of a value that is not text.
const BYTES: &str = "application/octet-stream";

/// A browser that shows a raw value in spite of its type runs no script in it, and loads nothing for it.
const RAW_POLICY: &str = "sandbox; default-src 'none'";

/// Erases an operation or a query of the store, if the service is the store.
pub fn of_store<P: Part>(service: &ServiceTable, data: P::Of<Store>) -> Result<Erased<P>> {
    if service.is::<Store>() { Ok(Erased::new::<Store>(data)) } else { Err(no_store(service)) }
}

/// Returns data with the types of the store, if their service is the store.
pub fn to_store<P: Part>(data: &Erased<P>) -> Option<&P::Of<Store>> {
    data.service().is::<Store>().then(|| data.get::<Store>())
}

/// The parameters of a request, or the reason why they are invalid.
pub type Parameters<T> = std::result::Result<Query<T>, QueryRejection>;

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
pub struct Writing {
    ttl_ms: Option<u64>,
    context: Option<Context>,
}

/// The parameters of the deletion of a key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deleting {
    context: Option<Context>,
}

pub async fn write(
    State(api): Api,
    rights: Rights,
    Key(key): Key,
    parameters: Parameters<Writing>,
    request: Request,
) -> Result {
    let Writing { ttl_ms, context } = valid(parameters)?;
    let (head, body) = request.into_parts();
    let preconditions = Preconditions::of(&head.headers)?;
    let value = blob(&head.headers, content(body, api.body_bytes_max()).await?)?;
    let expiring = ttl_ms.map(|ttl_ms| Version::of_expiring(&value, ttl_ms));
    let op = match (value, ttl_ms) {
        (Blob::Text(value), None) => StoreOp::Put { key, value },
        (value, ttl_ms) => StoreOp::Write { key, value, ttl_ms },
    };
    let op = of_store(api.service(), within(context, preconditions.guard(op)))?;
    let mut response = change(&api, &rights, &head, op, None).await?;
    if let Some(&id) = response.extensions().get::<RequestId>() {
        response
            .headers_mut()
            .insert(ETAG, preconditions::tag(expiring.unwrap_or(Version::of_write(id))));
    }
    Ok(response)
}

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

pub async fn delete(
    State(api): Api,
    rights: Rights,
    Key(key): Key,
    parameters: Parameters<Deleting>,
    head: Parts,
) -> Result {
    let Deleting { context } = valid(parameters)?;
    let op = Preconditions::of(&head.headers)?.guard(StoreOp::Delete(key));
    change(&api, &rights, &head, of_store(api.service(), within(context, op))?, None).await
}

fn within(context: Option<Context>, op: StoreOp) -> StoreOp {
    context.into_iter().fold(op, StoreOp::with_context)
}

/// Selects the keys to delete.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Deletion {
    #[serde(default)]
    prefix: String,
}

pub async fn delete_prefix(
    State(api): Api,
    rights: Rights,
    deletion: Parameters<Deletion>,
    head: Parts,
) -> Result {
    let Deletion { prefix } = valid(deletion)?;
    let op = of_store(api.service(), StoreOp::DeletePrefix(prefix))?;
    change(&api, &rights, &head, op, None).await
}

/// The parameters of a read.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Form {
    #[serde(default)]
    raw: bool,
}

pub async fn read(
    State(api): Api,
    rights: Rights,
    Key(key): Key,
    form: Parameters<Form>,
    headers: HeaderMap,
) -> Result {
    let Form { raw } = valid(form)?;
    let preconditions = Preconditions::of(&headers)?;
    let query = of_store(api.service(), StoreQuery::Read(vec![key.clone()]))?;
    let (answer, seen) = ask(&api, &rights, &headers, query).await?;
    let StoreAnswer::Items(mut items) = answer.into_typed::<Store>() else {
        unreachable!("the store answers a read with items")
    };
    let context = [(CONTEXT, seen.context().to_string())];
    let Some(Item { version, values, .. }) = items.pop() else {
        let reason = format!("key {key:?} has no value");
        let problem = Problem::new(StatusCode::NOT_FOUND, "no_value", reason);
        return Ok(seen.mark((context, problem).into_response()));
    };
    let mut response = match preconditions.instead_of_read(version) {
        Some(response) => seen.mark(response),
        None if raw => seen.mark(raw_value(&key, values).into_response()),
        None => seen.respond(written(json::write(&StoreAnswer::Values(values)))?),
    };
    response.headers_mut().insert(ETAG, preconditions::tag(version));
    // A cached value must pass through the session and the rights again.
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("private, no-cache"));
    Ok((context, response).into_response())
}

/// Returns the last text or bytes. The writer does not choose the media type, because HTML would run its
/// scripts with the rights of the reader.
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
pub struct Selection {
    #[serde(default)]
    prefix: String,
    after: Option<String>,
    limit: Option<u32>,
}

pub async fn entries(
    State(api): Api,
    rights: Rights,
    selection: Parameters<Selection>,
    headers: HeaderMap,
) -> Result {
    let Selection { prefix, after, limit } = valid(selection)?;
    let query = StoreQuery::Entries(Page { prefix, after, limit });
    let query = of_store(api.service(), query)?;
    let (answer, seen) = ask(&api, &rights, &headers, query).await?;
    Ok(seen.respond(written(json::write_data(api.service(), &answer))?))
}

/// Selects a page of the elements of a key.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ElementSelection {
    after: Option<Cursor>,
    limit: Option<u32>,
}

pub async fn elements(
    State(api): Api,
    rights: Rights,
    Key(key): Key,
    selection: Parameters<ElementSelection>,
    headers: HeaderMap,
) -> Result {
    let ElementSelection { after, limit } = valid(selection)?;
    let query = of_store(api.service(), StoreQuery::Elements(ElementPage { key, after, limit }))?;
    let (answer, seen) = ask(&api, &rights, &headers, query).await?;
    Ok(seen.respond(written(json::write_data(api.service(), &answer))?))
}
