//! Updates that are safe to repeat, at any replica.

use crate::http::problem::Problem;
use axum::http::{HeaderMap, HeaderName, StatusCode};
use chinwag_node::{pool::parse_idempotency_key, session::IdempotencyKey, wire::SessionToken};
use serde::Serialize;

/// The header that identifies an update, so that its repetition has no effect.
pub const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The header with the time at which the client made an update that has a key.
const TIME: HeaderName = HeaderName::from_static("chinwag-time");

/// Returns the key of an update, if the request has one. `source` is the JSON from which `op` was read.
pub fn key(
    headers: &HeaderMap,
    owner: &str,
    op: &impl Serialize,
    source: Option<&[u8]>,
) -> Result<Option<IdempotencyKey>, Problem> {
    let time_ms = time_ms(headers)?;
    let Some(value) = headers.get(KEY) else {
        let reason = "Chinwag-Time: only an update with `Idempotency-Key` can have its own time";
        return if time_ms.is_none() { Ok(None) } else { Err(Problem::invalid(reason)) };
    };
    let key = parse_idempotency_key(value.to_str().unwrap_or_default(), owner, op, source);
    let key = key.map_err(|reason| Problem::invalid(format!("Idempotency-Key: {reason}")))?;
    Ok(Some(IdempotencyKey { time_ms, ..key }))
}

fn time_ms(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get(TIME) else { return Ok(None) };
    let time_ms = value.to_str().ok().and_then(|text| text.parse().ok());
    let reason =
        || format!("Chinwag-Time: {value:?} is not a whole number of milliseconds since 1970");
    time_ms.map(Some).ok_or_else(|| Problem::invalid(reason()))
}

/// Returns the error for a key without a session token.
pub fn session_required(token: &SessionToken) -> Problem {
    let reason = format!(
        "a request with `Idempotency-Key` needs a session token. Send it again with the header \
         `Chinwag-Session: {token}`, and keep this header for every repetition"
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
