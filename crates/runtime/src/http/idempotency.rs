//! The headers that make it safe to retry an update, at any replica.
//!
//! A retry must carry the same idempotency key and the same session token. A client normally fetches that
//! token from `/v1/session` first. To save this round trip, it can reuse the token of an earlier response. If
//! it asks for a *checked update*, the replica refuses the update when the reused token misses a value that
//! the update should replace.

use crate::http::{access::is_proxied, listener::LocalAddress, problem::Problem};
use axum::{
    extract::ConnectInfo,
    http::{HeaderMap, HeaderName, StatusCode, request::Parts},
};
use chinwag_node::{
    client::{IdempotencyKey, TokenReuse, pool::parse_idempotency_key},
    protocol::ErasedOp,
    wire::SessionToken,
};
use std::{net::SocketAddr, time::Duration};

/// The header that identifies an update, so that a retry does not apply it twice.
pub const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The header with the time since the client received its session token, in milliseconds.
const TOKEN_AGE: HeaderName = HeaderName::from_static("chinwag-token-age");

/// The header that asks for a checked update. Its value names both ends of the client's connection.
const CHECKED: HeaderName = HeaderName::from_static("chinwag-checked");

/// Returns the idempotency key of an update, if the request has one. `owner` is the name of the client's
/// access token. `source` is the JSON from which `op` was read.
pub fn key(
    headers: &HeaderMap,
    owner: &str,
    op: &ErasedOp,
    source: Option<&[u8]>,
) -> Result<Option<IdempotencyKey>, Problem> {
    let Some(value) = headers.get(KEY) else { return Ok(None) };
    let key = parse_idempotency_key(value.to_str().unwrap_or_default(), owner, op, source);
    let key = key.map_err(|reason| Problem::invalid(format!("Idempotency-Key: {reason}")))?;
    Ok(Some(key))
}

/// Reads the headers of an update whose client has not asked for a new session token first.
pub fn token_reuse(headers: &HeaderMap) -> Result<Option<TokenReuse>, Problem> {
    let is_checked = headers.contains_key(CHECKED);
    let age = headers.get(TOKEN_AGE);
    if age.is_none() && !is_checked {
        return Ok(None);
    }

    let age_ms = age.and_then(|age| age.to_str().ok()?.parse().ok());
    match age_ms {
        Some(age_ms) if headers.contains_key(KEY) => Ok(Some(TokenReuse { age_ms, is_checked })),
        _ => Err(Problem::invalid(
            "an update in one round trip needs `Idempotency-Key`, and `Chinwag-Token-Age` with 0 to 65535 \
             milliseconds",
        )),
    }
}

/// Returns whether a checked update has arrived on the connection that its client has named.
///
/// A proxy can retry a request by itself. If one replica recorded the first attempt and another refused the
/// retry, the client would send a new update, and both would take effect. So a checked update that has passed
/// through a proxy is never recorded.
pub fn is_direct(head: &Parts) -> bool {
    let Parts { headers, extensions, .. } = head;
    let (Some(&ConnectInfo(client)), Some(&LocalAddress(server))) =
        (extensions.get::<ConnectInfo<SocketAddr>>(), extensions.get())
    else {
        return false;
    };

    let named = headers.get(CHECKED).and_then(|value| value.to_str().ok()?.split_once(' '));
    let is_same =
        named.is_some_and(|(from, to)| from.parse() == Ok(client) && to.parse() == Ok(server));

    // A transparent proxy preserves the addresses, so look for its headers too.
    is_same && !is_proxied(headers)
}

/// Returns the error for a checked update that is not [direct](is_direct).
pub fn indirect_connection() -> Problem {
    let reason = "`Chinwag-Checked` needs a connection without a proxy, and must name its two addresses. \
                  Send a new update with the token of this response, and without this header";
    Problem::new(StatusCode::PRECONDITION_REQUIRED, "indirect_connection", reason)
}

/// Returns the error for an idempotency key without a suitable session token.
pub fn session_required(token: &SessionToken) -> Problem {
    let reason = format!(
        "this update with `Idempotency-Key` needs a new session token, as from /v1/session. Send it again \
         with the header `Chinwag-Session: {token}` and without `Chinwag-Token-Age` and `Chinwag-Checked`, \
         and keep this token for every retry"
    );
    Problem::new(StatusCode::PRECONDITION_REQUIRED, "session_required", reason)
}

/// How long a request waits for a token that covers its context. It is refused in any case, and its client
/// must learn that before it gives up on this server, and doubts the outcome.
pub const CONTEXT_WAIT_MAX: Duration = Duration::from_millis(200);

/// Returns the error for an idempotency key with a session token that does not cover the update's context.
pub fn context_required() -> Problem {
    let reason = "the context has seen updates that have not reached this server or this session, so this \
                  attempt has no effect. Try again later, or read the key again";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "dependency_unavailable", reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_has_an_owner_and_a_number() {
        let op = ErasedOp::new::<chinwag_service::demos::Counter>(1);
        let of = |text: &str| {
            let headers = HeaderMap::from_iter([(KEY, text.parse().unwrap())]);
            key(&headers, "ann", &op, None).ok().flatten().map(|key| (key.name, key.number))
        };
        assert_eq!(of("a"), Some(("ann\na".into(), 0)));
        assert_eq!(of("a;n=2"), Some(("ann\na".into(), 2)));
        assert_eq!([of("a;n=x"), of("")], [None, None]);
    }

    #[test]
    fn direct_connection_has_both_named_addresses() {
        let named = |addresses: &str, other_header: &str| {
            let request = axum::http::Request::builder()
                .header(other_header, "any")
                .header(CHECKED, addresses)
                .extension(ConnectInfo::<SocketAddr>("[::1]:1".parse().unwrap()))
                .extension(LocalAddress("[::1]:2".parse().unwrap()));
            is_direct(&request.body(()).unwrap().into_parts().0)
        };

        assert!(named("[::1]:1 [::1]:2", "accept"));
        assert!(!named("[::1]:1 [::1]:2", "via"));
        assert!(!named("[::1]:3 [::1]:2", "accept"));
        assert!(!named("[::1]:1 [::1]:3", "accept"));
    }

    #[test]
    fn token_reuse_needs_a_key_and_an_age() {
        let is_valid = |names: [HeaderName; 2]| {
            let headers = HeaderMap::from_iter(names.map(|name| (name, "3".parse().unwrap())));
            token_reuse(&headers).is_ok()
        };

        assert!(is_valid([KEY, TOKEN_AGE]));
        assert!(!is_valid([KEY, CHECKED]));
        assert!(!is_valid([TOKEN_AGE, CHECKED]));
    }
}
