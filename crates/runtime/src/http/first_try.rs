//! Lets the member in this process answer a request at once, without a session of the pool.
//!
//! Such a *first try* gets an answer or nothing. It never waits for updates, and has no errors. After
//! nothing, `routes.rs` makes the ordinary call. `server/shared_host.rs` lends the host.
//!
//! Because a first try cannot block, those of different sessions can share a request to `/v1/queries`. The
//! client then makes the ordinary calls itself.

use crate::{
    http::{
        access::Rights,
        direct_json,
        middleware::{BODY_BYTES_FREE, charge_response},
        problem::Problem,
        router::Call,
        routes::{ANSWER_COPIES, Result, charge_keys, json_body, read_body},
        session_tokens::{SessionTokens, json_response, parse_tokens},
        sessions::Sessions,
        store,
        typed_json::Typed,
        versions::ClientVersion,
    },
    server::shared_host::Turn,
};
use axum::{
    body::Body,
    http::{HeaderMap, StatusCode},
};
use chinwag_node::{
    protocol::{ErasedAnswer, ErasedQuery, ErasedService, ServiceVTable},
    transport::Clock,
    wire::SessionToken,
};
use chinwag_proto::{causal::Timestamp, service::Service};
use chinwag_service::{dynamic::json, store::ReadContext};
use serde_json::Value;
use std::time::Duration;
use tracing::debug;

/// Maximum size of the body of `/v1/queries`, in bytes. A body of this size is parsed without a turn.
const BODY_BYTES_MAX: usize = 64 << 10;

/// Once the answers to one request have this size in bytes, its further queries get nothing.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// Once a request has used the host for this long after its first query, its further queries get nothing.
/// A service's queries can be arbitrarily slow, and the replica handles no message meanwhile.
const DURATION_MAX: Duration = Duration::from_millis(50);

/// One session in a request to `/v1/queries`.
struct Asked {
    /// Empty if a token is malformed.
    tokens: Vec<SessionToken>,
    /// `None` stands for a query that needs an ordinary call.
    queries: Vec<Option<ErasedQuery>>,
}

/// The answers for one session, of which at least one is `Some`.
struct Found {
    answers: Vec<Option<ErasedAnswer>>,
    ts: Timestamp,
    token: SessionToken,
}

/// One session in the response: its token, its context and its answers.
type Written = Option<(String, String, Vec<Option<Typed<ErasedAnswer>>>)>;

/// Tries a query that the client may send. Returns the answer, its encoded size in bytes, and the token.
pub async fn query(
    api: &Sessions,
    headers: &HeaderMap,
    query: &ErasedQuery,
) -> Option<(ErasedAnswer, usize, SessionTokens)> {
    let host = api.shared_host()?;
    let (tokens, seen) = SessionTokens::for_first_try(headers, api.cluster())?;

    let query = query.clone();
    let found = host.run(move |turn| {
        let mut first_try = turn.host.first_try(turn.now, &tokens)?;
        Some((first_try.answer(&query)?, first_try.finish()))
    });
    let Some(((answer, bytes), (ts, token))) = found.await.flatten() else {
        api.metrics().record_first_tries(0, 1);
        return None;
    };

    debug!("query answered at once");
    api.metrics().record_first_tries(1, 0);
    api.note_served(&ts);
    Some((answer, bytes, seen.with_context(ts).with_token(token)))
}

/// Tries to issue the token of `GET /v1/session`.
pub async fn token_for_update(api: &Sessions, headers: &HeaderMap) -> Option<SessionTokens> {
    let host = api.shared_host()?;
    let (tokens, seen) = SessionTokens::for_first_try(headers, api.cluster())?;

    let issued = host.run(move |turn| {
        let first_try = turn.host.first_try(turn.now, &tokens)?;
        Some((first_try.value_ts().clone(), first_try.token_for_update()))
    });
    let (value_ts, token) = issued.await.flatten()?;

    // The update that follows need not queue with those that may block.
    api.note_served(&value_ts);
    Some(seen.with_token(token))
}

/// Handles `POST /v1/queries`.
pub async fn queries(
    Call { api, rights, .. }: Call<'_>,
    version: &ClientVersion,
    body: Body,
) -> Result {
    let Some(host) = api.shared_host() else {
        let reason = "only a member answers queries at once. Send each query to /v1/query";
        return Err(Problem::new(StatusCode::NOT_FOUND, "unknown_path", reason));
    };

    let text = read_body(body, BODY_BYTES_MAX.min(api.body_bytes_max())).await?;
    let (sessions, key_count) = check_sessions(rights, version, parse(version.table(), &text)?);
    let _key_memory = charge_keys(api, rights, key_count)?;

    let session_count = sessions.len();
    let query_count: usize = sessions.iter().map(|session| session.queries.len()).sum();
    let (mut found, bytes) =
        host.run(move |turn| answer_all(turn, &sessions)).await.unwrap_or_default();
    found.resize_with(session_count, || None);

    // All sessions have the same timestamp.
    if let Some(Found { ts, .. }) = found.iter().flatten().next() {
        api.note_served(ts);
    }
    let answered = found.iter().flatten().flat_map(|found| &found.answers).flatten().count();
    debug!(answered, of = query_count, "queries answered at once");
    api.metrics().record_first_tries(answered, query_count - answered);

    // A first try must not wait for memory, because it would occupy that of its answers meanwhile.
    let name = rights.token_name();
    let overloaded = || Problem::overloaded(name, "unread responses");
    let mut reserved = None;
    if bytes > BODY_BYTES_FREE {
        let permit = api.response_memory().try_acquire(name, ANSWER_COPIES * bytes);
        reserved = Some(permit.ok_or_else(overloaded)?);
    }

    let body = api.convert(name, bytes, || write(version, found)).await?;
    charge_response(api, name, json_response(body), reserved).await.map_err(|_| overloaded())
}

/// Returns the tokens and the queries of each session. An invalid query becomes `None`.
fn parse(
    service: &'static ServiceVTable,
    text: &[u8],
) -> Result<Vec<(String, Vec<Option<ErasedQuery>>)>> {
    let parse_all = || direct_json::read(text).or_else(|| json::parse(text).ok());
    let parsed: Option<Vec<(String, Vec<Typed<ErasedQuery>>)>> = service.scope(parse_all);
    if let Some(sessions) = parsed {
        let valid = |Typed(query)| Some(query);
        let all_valid =
            |(tokens, queries): (_, Vec<_>)| (tokens, queries.into_iter().map(valid).collect());
        return Ok(sessions.into_iter().map(all_valid).collect());
    }

    // One invalid query must not fail the others, so parse each of them alone.
    let sessions: Vec<(String, Vec<Value>)> = json::parse(text).map_err(Problem::invalid)?;
    let parse_query = |query: &Value| json::parse_data(service, query.to_string().as_bytes()).ok();
    let parse_session =
        |(tokens, queries): (_, Vec<_>)| (tokens, queries.iter().map(parse_query).collect());
    Ok(sessions.into_iter().map(parse_session).collect())
}

/// Migrates the queries, and drops those that need an ordinary call. Also returns the number of their keys.
fn check_sessions(
    rights: &Rights,
    version: &ClientVersion,
    sessions: Vec<(String, Vec<Option<ErasedQuery>>)>,
) -> (Vec<Asked>, usize) {
    let mut key_count = 0;
    let mut check = |query: Option<ErasedQuery>| {
        let query = version.query(query?).ok()?;
        let keys = ErasedService::keys_of_query(&query);
        rights.check_read(&keys).ok()?;

        // The response has no place for the `next` of a page.
        if store::downcast_store(&query).is_some_and(|query| query.with_lookahead().is_some()) {
            return None;
        }

        // A query without keys takes memory too.
        key_count += keys.len().max(1);
        drop(keys);
        Some(query)
    };

    let mut checked = Vec::with_capacity(sessions.len());
    for (tokens, queries) in sessions {
        let tokens = parse_tokens(&tokens).unwrap_or_default();
        checked.push(Asked { tokens, queries: queries.into_iter().map(&mut check).collect() });
    }
    (checked, key_count)
}

/// Answers the sessions in their order, until the request reaches a limit. Also returns the encoded size of
/// all answers, in bytes.
fn answer_all(turn: Turn<'_>, sessions: &[Asked]) -> (Vec<Option<Found>>, usize) {
    let Turn { host, clock, now } = turn;
    let mut found = Vec::with_capacity(sessions.len());
    let mut total_bytes = 0;
    let mut ends_at = None;
    let mut is_over = false;

    for Asked { tokens, queries } in sessions {
        let first_try = if is_over { None } else { host.first_try(now, tokens) };
        let Some(mut first_try) = first_try else {
            found.push(None);
            continue;
        };

        let mut answers = vec![None; queries.len()];
        for (query, place) in queries.iter().zip(&mut answers) {
            let Some(query) = query else { continue };
            if let Some((answer, bytes)) = first_try.answer(query) {
                *place = Some(answer);
                total_bytes += bytes;
            }

            let now = clock.now();
            let is_late = now >= *ends_at.get_or_insert(now + DURATION_MAX);
            is_over = is_late || total_bytes >= ANSWER_BYTES_MAX;
            if is_over {
                break;
            }
        }

        // A session that has seen nothing must not come to depend on this member's updates.
        if answers.iter().any(Option::is_some) {
            let (ts, token) = first_try.finish();
            found.push(Some(Found { answers, ts, token }));
        } else {
            found.push(None);
        }
    }
    (found, total_bytes)
}

/// Writes the body of the response. An answer that the client could not read becomes `null`.
fn write(version: &ClientVersion, found: Vec<Option<Found>>) -> Result<Vec<u8>> {
    let migrate = |answer: Option<_>| version.answer(answer?).ok().map(Typed);
    let mut sessions: Vec<Written> = Vec::with_capacity(found.len());
    for found in found {
        sessions.push(found.map(|Found { answers, ts, token }| {
            let context = ReadContext::from_timestamp(ts).to_string();
            (token.into(), context, answers.into_iter().map(migrate).collect())
        }));
    }

    let service = version.table();
    if let Ok(body) = json::write_data(service, &sessions) {
        return Ok(body);
    }

    for answer in sessions.iter_mut().flatten().flat_map(|(_, _, answers)| answers) {
        answer.take_if(|answer| json::write_data(service, &*answer).is_err());
    }
    json_body(json::write_data(service, &sessions))
}
