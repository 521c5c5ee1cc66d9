//! Updates that are safe to repeat, at any replica.

use crate::http::problem::Problem;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use chinwag_node::{pool::parse_idempotency_key, session::IdempotencyKey, wire::SessionToken};
use serde::Serialize;

/// The header that identifies an update, so that its repetition has no effect.
pub const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Returns the key of an update, if the request has one. `source` is the JSON from which `op` was read.
pub fn key(
    headers: &HeaderMap,
    owner: &str,
    op: &impl Serialize,
    source: Option<&[u8]>,
) -> Result<Option<IdempotencyKey>, Problem> {
    let Some(value) = headers.get(KEY) else { return Ok(None) };
    let key = parse_idempotency_key(value.to_str().unwrap_or_default(), owner, op, source);
    let key = key.map_err(|reason| Problem::invalid(format!("Idempotency-Key: {reason}")))?;
    Ok(Some(key))
}

/// Returns the error for a key without a session token.
pub fn session_required(token: &SessionToken) -> Problem {
    let reason = format!(
        "a request with `Idempotency-Key` needs the session token of an HTTP response. Send it again with \
         the header `Chinwag-Session: {token}`, and keep this header for every repetition"
    );
    Problem::new(StatusCode::PRECONDITION_REQUIRED, "session_required", reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_an_owner_and_a_number() {
        let of = |text: &str| {
            let headers = HeaderMap::from_iter([(KEY, text.parse().unwrap())]);
            key(&headers, "ann", &1, None).ok().flatten().map(|key| (key.name, key.number))
        };
        assert_eq!(of("a"), Some(("ann\na".into(), 0)));
        assert_eq!(of("a;n=2"), Some(("ann\na".into(), 2)));
        assert_eq!([of("a;n=x"), of("")], [None, None]);
    }
}
