//! The handlers that work with any service. `store.rs` has the key-value handlers, and `router.rs` chooses
//! among them.
//!
//! Unless its request is answered at once (`first_try.rs`), a handler borrows a session from the pool
//! (`sessions.rs`), and merges the client's session tokens into it (`session_tokens.rs`). An *ordered* update
//! goes through consensus. `idempotency.rs` explains retries and checked updates.

use crate::http::{
    access::Rights,
    bodies::{Answered, Empty, Recorded, ReplicaStatus, Replicas},
    direct_json, first_try, idempotency,
    middleware::{BODY_BYTES_FREE, BODY_TIMEOUT, BodyMemory, charge_response},
    preconditions::{self, has_preconditions},
    problem::Problem,
    quota::Permit,
    router::Call,
    session_tokens::SessionTokens,
    sessions::{KEY_OVERHEAD_BYTES, Session, Sessions},
    store,
    typed_json::Typed,
    versions::ClientVersion,
};
use axum::{
    Extension,
    body::{Body, HttpBody},
    http::{HeaderMap, HeaderName, StatusCode, request::Parts},
    response::{IntoResponse, Response},
};
use chinwag_node::{
    client::{
        ClientError, IdempotencyKey, Operation, Output, Scope, TokenReuse,
        pool::{ANSWER_TIMEOUT, ApiRequest, TokenSource, reveals_data},
    },
    protocol::{ErasedAnswer, ErasedOp, ErasedQuery, ErasedService, validate},
    wire::{SessionError, SessionToken},
};
use chinwag_proto::{
    Refusal,
    causal::ReplicaId,
    service::{Keys, Order, Service},
};
use chinwag_service::{
    dynamic::{
        erased::{Erased, Part},
        json,
    },
    store::Store,
};
use futures_util::StreamExt;
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// How long the server waits for the status of the replicas.
pub const STATUS_TIMEOUT: Duration = Duration::from_millis(500);

/// The header with which a query asks to see every ordered update that was acknowledged before it.
const FRESH: HeaderName = HeaderName::from_static("chinwag-fresh");

/// How many copies of an answer are in memory at the same time: the answer, and its JSON.
pub const ANSWER_COPIES: usize = 2;

/// How many copies of a parsed update or query a request keeps while it waits.
const OPERATION_COPIES: usize = 2;

pub type Result<T = Response> = std::result::Result<T, Problem>;

/// Handles `POST /v1/update`.
pub async fn update(call: Call<'_>, version: &ClientVersion, body: Body) -> Result {
    let text = read_body(body, call.api.body_bytes_max()).await?;
    let op = parse_body(call, version, &text).await?;
    run_update(call, op, Some((&text, version))).await
}

/// Handles `POST /v1/query`.
pub async fn query(call: Call<'_>, version: &ClientVersion, body: Body) -> Result {
    let api = call.api;
    let text = read_body(body, api.body_bytes_max()).await?;
    let query = version.query(parse_body(call, version, &text).await?)?;
    drop(text);

    if let Some(page) = store::downcast_store(&query)
        && let Some(sent) = page.with_lookahead()
    {
        let sent = ErasedQuery::new::<Store>(sent);
        let respond = |answer, seen| store::respond_with_keys(page, answer, seen);
        return run_query(call, sent, respond).await;
    }

    run_query(call, query, |answer, seen| {
        let answer = Typed(version.answer(answer)?);
        let context = api.service().is::<Store>().then(|| seen.context().to_string());
        let body = json::write_data(version.table(), &Answered { answer, context, next: None });
        Ok(seen.respond(json_body(body)?))
    })
    .await
}

/// Parses an update or a query. A large one waits for its turn, because no quota covers its JSON tree, which
/// can take a hundred times the memory of the text.
async fn parse_body<P: Part>(
    Call { api, rights, .. }: Call<'_>,
    version: &ClientVersion,
    text: &[u8],
) -> Result<Erased<P>> {
    let service = version.table();
    let parse = || match service.scope(|| direct_json::read(text)) {
        Some(Typed(parsed)) => Ok(parsed),
        None => json::parse_data(service, text),
    };
    api.convert(rights.token_name(), text.len(), parse).await.map_err(Problem::invalid)
}

/// Sends an update to the cluster. If the client sent JSON, `source` is this JSON and the service version in
/// which it is written.
///
/// After a success, the response has the [`RequestId`](chinwag_proto::causal::RequestId) as an extension.
pub async fn run_update(
    Call { api, rights, head }: Call<'_>,
    original: ErasedOp,
    source: Option<(&[u8], &ClientVersion)>,
) -> Result {
    let headers = &head.headers;
    let (update, key_memory) = check_request(api, rights, headers, original, source)?;
    let is_ordered = ErasedService::order(&update.op) != Order::Causal;
    let sent = SentUpdate {
        is_ordered,
        op: update.op.clone(),
        has_key: update.key.is_some(),
        reads_operations: source.is_none_or(|(_, version)| version.reads_operations()),
    };

    let (session, seen) = begin(api, rights, headers, is_ordered).await?;
    let (session, choice) = choose_token(session, seen.source(), rights, head, update).await?;
    let operation = match choice {
        TokenChoice::Send(operation) => operation,
        TokenChoice::Retry { token, problem } => {
            return Ok(seen.with_token(token).attach(problem.into_response()));
        }
    };

    let memory = (head.extensions.get::<BodyMemory>().cloned(), key_memory);
    let (session, result) = session.send_update(operation, memory).await;
    build_response(api, rights, headers, &session, seen, &sent, result)
}

/// An update that is valid and permitted, in the server's version of the service.
struct ValidUpdate {
    op: ErasedOp,
    key: Option<IdempotencyKey>,
    reuse: Option<TokenReuse>,
}

/// Checks an update, its headers and the rights of its client. Also returns the memory charged for its keys.
fn check_request(
    api: &Sessions,
    rights: &Rights,
    headers: &HeaderMap,
    original: ErasedOp,
    source: Option<(&[u8], &ClientVersion)>,
) -> Result<(ValidUpdate, Option<Permit>)> {
    let (text, version) = source.unzip();
    let op = match version {
        Some(version) => version.op(original.clone())?,
        None => original.clone(),
    };

    // Validate first, because the other methods of the service may panic on an invalid operation.
    validate(&op).map_err(ClientError::Invalid)?;
    rights.check_update(&op)?;
    let key_count =
        ErasedService::keys_of_update(&op).len() + ErasedService::keys_of_condition(&op).len();
    let key_memory = charge_keys(api, rights, key_count)?;

    // The idempotency key covers the operation before its migration, so that an upgraded server still
    // recognises a retry.
    let mut key = idempotency::key(headers, rights.token_name(), &original, text)?;
    if let Some(key) = &mut key {
        key.version = version.and_then(ClientVersion::number);
    }
    let reuse = idempotency::token_reuse(headers)?;

    Ok((ValidUpdate { op, key, reuse }, key_memory))
}

/// Whether an update can be sent with the token of its session.
enum TokenChoice {
    Send(Operation),
    /// An update with an idempotency key but no usable session token is refused, and gets a token for its
    /// retry.
    Retry {
        token: SessionToken,
        problem: Problem,
    },
}

/// Decides whether an update can use the client's session tokens, and lets the session catch up if it needs a
/// new one.
async fn choose_token(
    session: Session,
    source: TokenSource,
    rights: &Rights,
    head: &Parts,
    update: ValidUpdate,
) -> Result<(Session, TokenChoice)> {
    let ValidUpdate { op, key, reuse } = update;
    let is_checked = reuse.is_some_and(|reuse| reuse.is_checked);
    let is_indirect = is_checked && !idempotency::is_direct(head);
    // The result of the check tells whether a key has a value, so it needs the right to read.
    let is_check_forbidden =
        is_checked && rights.check_read(&ErasedService::keys_of_update(&op)).is_err();

    // With an idempotency key, the token fixes the dependencies of every retry, so it must suit the update.
    let has_key = key.is_some();
    let lacks_token = has_key && !session.with_session(|session| session.has_token_for(&op, reuse));
    let lacks_context = has_key && session.with_session(|session| session.lacks_context_of(&op));

    let is_token_wrong = is_indirect || is_check_forbidden || lacks_token;
    let tokens = if is_token_wrong || lacks_context { source.into_unsuitable() } else { source };
    let request = ApiRequest::Update { op, key, reuse, tokens };

    let preparation = session.prepare(request.preparation());
    let session = if lacks_context {
        // The request is refused in any case, and its client must learn that before it gives up.
        match tokio::time::timeout(idempotency::CONTEXT_WAIT_MAX, preparation).await {
            Ok(prepared) => prepared?,
            Err(_) => return Err(idempotency::context_required()),
        }
    } else {
        preparation.await?
    };

    if let Some(operation) = request.into_operation() {
        return Ok((session, TokenChoice::Send(operation)));
    }

    let token = session.token_for_update();
    let lacks_only_context = lacks_context && !is_token_wrong && source == TokenSource::Header;
    let problem = if is_indirect {
        idempotency::indirect_connection()
    } else if lacks_only_context && !is_checked {
        idempotency::context_required()
    } else {
        idempotency::session_required(&token)
    };
    Ok((session, TokenChoice::Retry { token, problem }))
}

/// The facts about an update on which its response depends.
struct SentUpdate {
    op: ErasedOp,
    is_ordered: bool,
    has_key: bool,
    /// Whether the client can read the operations of the server's version.
    reads_operations: bool,
}

/// Builds the response to an update from the cluster's result.
fn build_response(
    api: &Sessions,
    rights: &Rights,
    headers: &HeaderMap,
    session: &Session,
    seen: SessionTokens,
    sent: &SentUpdate,
    result: std::result::Result<Output, ClientError>,
) -> Result {
    let is_expired = matches!(result, Err(ClientError::Refused(Refusal::OutsideWindow { .. })));
    let needs_token = reveals_data(&result) || is_expired;
    let ack = match result {
        Ok(Output::Acknowledged(ack)) => ack,
        Ok(_) => unreachable!("an update ends with its acknowledgement"),
        Err(ClientError::Declined(_)) if has_preconditions(headers) => {
            return Ok(seen.after(session).attach(preconditions::failed().into_response()));
        }
        Err(error) if needs_token => {
            let problem = problem_of_update(error, &sent.op, rights);
            return Ok(seen.after(session).attach(problem.into_response()));
        }
        // Only this attempt is known to have failed. An earlier one may have reached another server, or this
        // one before a restart.
        Err(error)
            if sent.has_key
                && (matches!(error.refusal(), Some(Refusal::NoQuorum | Refusal::ReadOnly))
                    || matches!(error, ClientError::Invalid(_))) =>
        {
            return Err(problem_of_update(error, &sent.op, rights).at("this attempt"));
        }
        Err(ClientError::Refused(Refusal::NotPermitted))
            if api.credentials().has_read_replica_key() =>
        {
            let reason = "this server is a read replica, whose key permits no updates. Send them to a \
                          member, or to a gateway with a client key";
            return Err(Problem::new(StatusCode::FORBIDDEN, "forbidden", reason));
        }
        Err(error) => return Err(problem_of_update(error, &sent.op, rights)),
    };
    api.note_served(&session.seen());

    let mut recorded = Recorded { id: ack.id, position: None, outcome: None };
    if sent.is_ordered {
        recorded.position = Some(ack.ts.ordered().to_string());
    }
    // An outcome that equals the operation tells the client nothing new.
    if sent.reads_operations && ack.outcome.as_ref() != Some(&sent.op) {
        recorded.outcome = ack.outcome;
    }

    // The update has taken effect, so omit an outcome that cannot be written as JSON instead of failing.
    let mut body = json::write_data(api.service(), &recorded);
    if body.is_err() {
        recorded.outcome = None;
        body = json::write(&recorded);
    }

    let response = seen.after(session).respond(json_body(body)?);
    Ok((Extension(ack.id), response).into_response())
}

/// Converts the error of a valid update. The store names the key at fault, which would tell the client about
/// a value that it may write but not read.
fn problem_of_update(error: ClientError, op: &ErasedOp, rights: &Rights) -> Problem {
    let revealed = match &error {
        ClientError::Declined(decline) if let Some(key) = decline.key() => vec![Keys::One(key)],
        ClientError::Declined(_) | ClientError::Invalid(_) => ErasedService::keys_of_update(op),
        _ => Vec::new(),
    };

    let is_secret = op.service().is::<Store>() && rights.check_read(&revealed).is_err();
    let problem = Problem::from(error);
    if is_secret { problem.without_data() } else { problem }
}

/// Checks the rights of the client, sends its query to the cluster, and lets `respond` make the response.
///
/// Nobody knows the size of an answer in advance. Reserving the largest size for every query would let a few
/// slow or blocked ones hold up all reads. So an answer is charged when it arrives. If it does not fit into
/// the quota, the request frees it and its session, waits for that much memory, and then asks again.
pub async fn run_query(
    Call { api, rights, head }: Call<'_>,
    query: ErasedQuery,
    respond: impl Fn(ErasedAnswer, SessionTokens) -> Result,
) -> Result {
    let keys = ErasedService::keys_of_query(&query);
    rights.check_read(&keys)?;
    let _key_memory = charge_keys(api, rights, keys.len())?;
    drop(keys);

    let (name, memory) = (rights.token_name(), api.response_memory());
    let mut reserved = None;
    let mut waiting_since = None;

    loop {
        let (answer, bytes, seen) = send_query(api, rights, &head.headers, &query).await?;
        let mut needed = ANSWER_COPIES * bytes;
        if bytes > BODY_BYTES_FREE {
            // A request that has waited keeps its place, even if its answer has grown a little meanwhile.
            let enough = if reserved.is_some() { bytes } else { needed };
            reserved = memory.try_extend(name, reserved, enough);
        }

        if bytes > BODY_BYTES_FREE && reserved.is_none() {
            drop(answer);
        } else {
            let response = api.convert(name, bytes, || respond(answer, seen)).await?;
            match charge_response(api, name, response, reserved).await {
                Ok(response) => return Ok(response),
                Err(response_bytes) => needed = needed.max(response_bytes),
            }
        }

        let waited = waiting_since.get_or_insert_with(Instant::now).elapsed();
        reserved = memory.acquire(name, needed, ANSWER_TIMEOUT.saturating_sub(waited)).await;
        if reserved.is_none() {
            return Err(Problem::overloaded(name, "unread responses"));
        }
    }
}

/// Charges the keys of an update or a query. Their text counts with the body, but many short keys take far
/// more memory than their JSON.
pub fn charge_keys(api: &Sessions, rights: &Rights, count: usize) -> Result<Option<Permit>> {
    api.charge_parsed(rights.token_name(), OPERATION_COPIES * KEY_OVERHEAD_BYTES * count)
}

/// Returns the answer to a query, its encoded size in bytes, and the token.
async fn send_query(
    api: &Arc<Sessions>,
    rights: &Rights,
    headers: &HeaderMap,
    query: &ErasedQuery,
) -> Result<(ErasedAnswer, usize, SessionTokens)> {
    let is_fresh = is_fresh(headers);
    if !is_fresh && let Some(answered) = first_try::query(api, headers, query).await {
        return Ok(answered);
    }

    // This future is large, and most requests would only copy it.
    Box::pin(query_with_session(api, rights, headers, query.clone(), is_fresh)).await
}

/// Sends a query with a borrowed session.
async fn query_with_session(
    api: &Arc<Sessions>,
    rights: &Rights,
    headers: &HeaderMap,
    query: ErasedQuery,
    is_fresh: bool,
) -> Result<(ErasedAnswer, usize, SessionTokens)> {
    let (session, seen) = begin(api, rights, headers, is_fresh).await?;
    let request = ApiRequest::Query { query, is_fresh, tokens: seen.source() };
    let mut session = session.prepare(request.preparation()).await?;

    let operation = request.into_operation().expect("only an update can lack a token");
    let (answer, bytes) = session.send_query(operation).await?;
    api.note_served(&session.seen());
    Ok((answer, bytes, seen.after(&session)))
}

/// Reads the header [`FRESH`]. `strict.rs` has checked that it is `true` or `false`.
fn is_fresh(headers: &HeaderMap) -> bool {
    headers.get(FRESH).is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"))
}

/// Borrows a session that has seen the same updates as the client.
pub async fn begin(
    api: &Arc<Sessions>,
    rights: &Rights,
    headers: &HeaderMap,
    needs_quorum: bool,
) -> Result<(Session, SessionTokens)> {
    let merge = |session: &Session| SessionTokens::from_headers(headers, session, api.cluster());
    let (session, seen) = api.begin_with_tokens(rights, needs_quorum, merge).await?;
    Ok((seen.complete(session).await?, seen))
}

/// Handles `GET /v1/session`, which issues the session token for an update with an idempotency key. The token
/// has the current period (the numbered window within which replicas recognise a retry), and the dependencies
/// that an update without a key would get.
pub async fn issue_session_token(Call { api, rights, head }: Call<'_>) -> Result {
    let seen = match first_try::token_for_update(api, &head.headers).await {
        Some(seen) => seen,
        None => Box::pin(token_from_session(api, rights, &head.headers)).await?,
    };
    Ok(seen.respond(json_body(json::write(&Empty {}))?))
}

/// Lets a borrowed session issue the token for an update.
async fn token_from_session(
    api: &Arc<Sessions>,
    rights: &Rights,
    headers: &HeaderMap,
) -> Result<SessionTokens> {
    let (mut session, mut seen) = begin(api, rights, headers, false).await?;

    if seen.is_empty() {
        session = session.share_catch_up(Some(Order::Causal)).await?;
    } else if api.service().store_hooks.replaces_latest {
        session.catch_up(Some(Order::Causal), Scope::Nearest).await?;
        // After the loss of a member, only a further reply shows whether the token's updates were kept.
        if let Err(SessionError::Unverified) =
            session.with_session(|session| session.check_tokens())
        {
            session.catch_up(Some(Order::Causal), Scope::Nearest).await?;
        }
        session.with_session(|session| session.check_tokens())?;
    } else {
        session.learn_period().await?;
        seen = SessionTokens::from_headers(headers, &session, api.cluster())?;
    }

    Ok(seen.with_token(session.token_for_update()))
}

/// Handles `GET /v1/replicas`, which reports the replicas that have applied all that the session has seen.
pub async fn replicas(Call { api, rights, head }: Call<'_>) -> Result {
    let session = api.begin(rights).await?;
    let mut seen = SessionTokens::from_headers(&head.headers, &session, api.cluster())?;
    let session = seen.complete(session).await?;
    if !seen.is_empty() {
        seen = seen.with_token(session.token());
    }

    let statuses = session.statuses(STATUS_TIMEOUT).await;
    if let Err(error @ (SessionError::NotIssued | SessionError::Lost)) =
        session.with_session(|session| session.check_tokens())
    {
        return Err(error.into());
    }

    let state = |id: ReplicaId| {
        let status = statuses.get(id.index())?.as_ref();
        let has_session = status.is_some_and(|status| status.value_ts.covers(&session.seen()));
        Some(ReplicaStatus { replica: id.0, answers: status.is_some(), has_session })
    };
    let known = session.with_session(|session| session.known_replicas());
    let replicas = known.iter().filter_map(|replica| state(replica.name.id)).collect();
    Ok(seen.respond(json_body(json::write(&Replicas { replicas }))?))
}

/// Turns a failure to write JSON into an error with status 500.
pub fn json_body(json: serde_json::Result<Vec<u8>>) -> Result<Vec<u8>> {
    json.map_err(|error| {
        let reason = format!("the value cannot be written as JSON: {error}");
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "no_json", reason)
    })
}

/// Reads the body of a request, which must arrive within [`BODY_TIMEOUT`] and have at most `bytes_max`.
pub async fn read_body(body: Body, bytes_max: usize) -> Result<Vec<u8>> {
    let declared = body.size_hint().lower().try_into().unwrap_or(usize::MAX);
    let mut bytes = Vec::with_capacity(declared.min(bytes_max));
    let mut parts = body.into_data_stream();

    let read = async {
        // Copy each part as it arrives, because even a one-byte part can keep a whole read buffer alive.
        while !parts.is_end_stream()
            && let Some(part) = parts.next().await
        {
            match part {
                Ok(part) if bytes.len() + part.len() <= bytes_max => bytes.extend_from_slice(&part),
                Ok(_) => return Err(Problem::body_too_large(bytes_max)),
                Err(_) => {
                    let reason =
                        "the body does not match its `Content-Length` or `Transfer-Encoding`";
                    return Err(Problem::invalid(reason));
                }
            }
        }
        Ok(bytes)
    };

    tokio::time::timeout(BODY_TIMEOUT, read).await.unwrap_or_else(|_| {
        let reason = format!("the body did not arrive within {BODY_TIMEOUT:?}");
        Err(Problem::new(StatusCode::REQUEST_TIMEOUT, "timeout", reason))
    })
}
