//! Updates that are safe to repeat, at any replica.

use crate::{
    http::{json, problem::Problem},
    protocol::RequestId,
    session::IdempotencyKey,
    wire::SessionToken,
};
use axum::http::{HeaderMap, HeaderName, StatusCode};
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// The header that identifies an update, so that its repetition has no effect.
pub const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// The header with the time at which the client made an update that has a key.
const TIME: HeaderName = HeaderName::from_static("chinwag-time");

/// Maximum number of characters in an idempotency key.
pub const KEY_LENGTH_MAX: usize = 255;

/// Returns the key of an update, if the request has one. `source` is the JSON from which `op` was read.
pub fn key(
    headers: &HeaderMap,
    owner: &str,
    op: &impl Serialize,
    source: Option<&[u8]>,
) -> Result<Option<IdempotencyKey>, Problem> {
    let time_ms = time_ms(headers)?;
    let Some(value) = headers.get(KEY) else {
        let why = "Chinwag-Time: only an update with `Idempotency-Key` can have its own time";
        return if time_ms.is_none() { Ok(None) } else { Err(Problem::invalid(why)) };
    };
    let key = parse_idempotency_key(value.to_str().unwrap_or_default(), owner, op, source);
    let key = key.map_err(|why| Problem::invalid(format!("Idempotency-Key: {why}")))?;
    Ok(Some(IdempotencyKey { time_ms, ..key }))
}

fn time_ms(headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    let Some(value) = headers.get(TIME) else { return Ok(None) };
    let time_ms = value.to_str().ok().and_then(|text| text.parse().ok());
    let why =
        || format!("Chinwag-Time: {value:?} is not a whole number of milliseconds since 1970");
    time_ms.map(Some).ok_or_else(|| Problem::invalid(why()))
}

/// Returns the key in the text of the header, or the reason why the text is invalid. `owner` separates users
/// that do not trust each other.
pub fn parse_idempotency_key(
    text: &str,
    owner: &str,
    op: &impl Serialize,
    source: Option<&[u8]>,
) -> Result<IdempotencyKey, String> {
    if text.is_empty() || text.len() > KEY_LENGTH_MAX {
        return Err(format!("use one text with 1 to {KEY_LENGTH_MAX} characters of ASCII"));
    }
    let (client, number) = match text.rsplit_once(";n=") {
        None => (text, 0),
        Some((client, number)) => match number.parse() {
            Ok(number) if number <= RequestId::KEY_NUMBER_MAX => (client, number),
            _ => return Err(format!("`n` is a number up to {}", RequestId::KEY_NUMBER_MAX)),
        },
    };
    // A header has no line breaks, so no key can stand for the key of another owner.
    let name = format!("{owner}\n{client}");
    match digest(op, source) {
        Ok(operation) => Ok(IdempotencyKey { name, number, operation, time_ms: None }),
        Err(error) => Err(format!("the operation cannot be written as JSON: {error}")),
    }
}

/// Returns the error for a key without a session token.
pub fn session_required(token: &SessionToken) -> Problem {
    let why = format!(
        "a request with `Idempotency-Key` needs a session token. Send it again with the header \
         `Chinwag-Session: {token}`, and keep this header for every repetition"
    );
    Problem::new(StatusCode::PRECONDITION_REQUIRED, "session_required", why)
}

/// Returns a digest that is equal for repetitions, and different for different operations.
///
/// The source alone is not enough, because a field can have a random default. The operation alone is not
/// enough, because a `HashSet` is written in random order, and the order of a `Vec` counts.
fn digest(op: &impl Serialize, source: Option<&[u8]>) -> serde_json::Result<[u8; 32]> {
    let written = json::write(op)?;
    let source = serde_json::from_slice::<Value>(source.unwrap_or(&written))?.to_string();
    let unordered = unordered_digest(&serde_json::from_slice(&written)?);
    Ok(Sha256::new().chain_update(unordered).chain_update(source).finalize().into())
}

/// Returns a digest that ignores the order of all fields and elements.
fn unordered_digest(value: &Value) -> [u8; 32] {
    let field = |(name, value): (&String, &Value)| {
        Sha256::new().chain_update(unordered_digest(value)).chain_update(name).finalize().into()
    };
    let (kind, mut parts): (_, Vec<[u8; 32]>) = match value {
        Value::Array(items) => ("[", items.iter().map(unordered_digest).collect()),
        Value::Object(fields) => ("{", fields.iter().map(field).collect()),
        plain => return Sha256::digest(plain.to_string()).into(),
    };
    parts.sort_unstable();
    Sha256::new().chain_update(kind).chain_update(parts.as_flattened()).finalize().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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

    #[test]
    fn digest_ignores_only_layout_and_hash_order() {
        let of = |op: Value, source: &str| digest(&op, Some(source.as_bytes())).unwrap();
        let first = of(json!({ "a": [1, 2], "id": 7 }), r#"{"a":[1,2]}"#);

        assert_eq!(of(json!({ "a": [2, 1], "id": 7 }), r#"{ "a": [1, 2] }"#), first, "a set");
        assert_ne!(of(json!({ "a": [2, 1], "id": 7 }), r#"{"a":[2,1]}"#), first, "a list");
        assert_ne!(
            of(json!({ "a": [1, 2], "id": 8 }), r#"{"a":[1,2]}"#),
            first,
            "a random default"
        );
    }
}
