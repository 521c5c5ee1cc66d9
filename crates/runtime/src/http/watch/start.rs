//! Chooses the point from which a watch starts, and checks it. `source.rs` subscribes from there.

use crate::http::{
    access::Rights,
    problem::Problem,
    session_tokens::{SESSION, SessionTokens},
    sessions::{Session, Sessions},
};
use axum::http::HeaderMap;
use chinwag_node::{
    client::Operation,
    protocol::ErasedQuery,
    wire::{SessionToken, Since, SubscribeError},
};
use chinwag_proto::causal::ReplicaId;
use std::sync::Arc;

/// The header in which a browser repeats the cursor of the last event, when it connects again.
const LAST_EVENT_ID: &str = "last-event-id";

/// The starting point of a watch.
pub struct Start {
    pub since: Since,
    /// `None` if the point needed no test, or the test has failed at a replica.
    pub tested: Option<TestedStart>,
}

/// The result of a query that has tested a [`Start`].
pub struct TestedStart {
    /// All that the client is known to have seen.
    pub token: SessionToken,
    /// The replica that has answered, and so has all of that.
    pub replica: Option<ReplicaId>,
}

/// Returns the starting point of a watch: the client's cursor if it has one, and otherwise its session.
/// `parameter` is the value of `since`.
pub async fn choose_start(
    api: &Arc<Sessions>,
    rights: &Rights,
    headers: &HeaderMap,
    parameter: Option<&str>,
    query: &ErasedQuery,
    is_gateway: bool,
) -> Result<Start, Problem> {
    // A browser connects again with its first URL, so the header is newer than the parameter.
    let mut cursor = parameter;
    if let Some(value) = headers.get(LAST_EVENT_ID)
        && let Ok(last) = value.to_str()
    {
        cursor = Some(last);
    }

    let mut is_new_session = false;
    let since = match cursor {
        Some(cursor) => {
            let cursor = cursor.parse();
            Since::Cursor(cursor.map_err(|error| Problem::invalid(format!("since: {error}")))?)
        }
        None => {
            let mut session = api.begin(rights).await?;
            let seen = SessionTokens::from_headers(headers, &session, api.cluster())?;
            session = seen.complete(session).await?;
            is_new_session = seen.is_empty();
            if is_new_session {
                session = session.share_catch_up(None).await?;
            }
            Since::Session(session.token())
        }
    };

    // Test the starting point with a query, because a gateway cannot validate it locally. A replica can, but
    // would wait forever for unreachable updates, so on a replica the test fails only for unreachable
    // updates.
    if !is_gateway && is_new_session {
        return Ok(Start { since, tested: None });
    }

    // A gateway must resume on the side of a partition that has the client's session. Cookies do not matter,
    // because no cursor is added to them.
    let needs_tokens = is_gateway && cursor.is_some() && headers.contains_key(SESSION);
    let merge = |session: &Session| {
        if needs_tokens {
            SessionTokens::from_headers(headers, session, api.cluster())?;
        }
        Ok(merge_start(session, &since))
    };

    let needs_quorum = false;
    let tested = match api.begin_with_tokens(rights, needs_quorum, merge).await? {
        (session, Ok(())) => check_start(session, query, &since).await,
        (_, Err(problem)) => Err(problem),
    };
    match tested {
        Err(problem) if is_gateway || problem.is_unreachable() => Err(problem),
        tested => Ok(Start { since, tested: tested.ok() }),
    }
}

/// Makes a session depend on the updates from which a watch starts.
fn merge_start(session: &Session, since: &Since) -> Result<(), Problem> {
    match since {
        Since::Now => {}
        Since::Session(token) => session.merge_token(token)?,
        Since::Cursor(cursor) => session.merge_token(cursor.session())?,
    }
    Ok(())
}

/// Sends a query to check that the cluster has issued the session token in `since`, and has all of its
/// dependencies. The session must have merged that token.
async fn check_start(
    mut client: Session,
    query: &ErasedQuery,
    since: &Since,
) -> Result<TestedStart, Problem> {
    // The answer adds updates that the client does not get.
    let token = client.token();
    client.send_query(Operation::Query(query.clone())).await?;
    if let Err(SubscribeError::Token(error)) = client.subscribe(query, since.clone()) {
        return Err(error.into());
    }
    Ok(TestedStart { token, replica: client.with_session(|session| session.last_replica()) })
}
