//! Parses the HTTP header `Idempotency-Key`, and computes a digest of the operation that it belongs to. The
//! digest lets replicas tell a retry from a different update that reuses the key.

use crate::{client::IdempotencyKey, protocol::ErasedOp};
use chinwag_proto::causal::RequestId;
use chinwag_service::{dynamic::json, store::Store};
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Maximum number of characters in an idempotency key.
pub const KEY_LENGTH_MAX: usize = 255;

/// Parses the text of the header, such as `order-17`, or `alice;n=3` with a sequence number.
///
/// `owner` gives users that do not trust each other separate namespaces. `source` is the JSON from which `op`
/// was parsed, if any. Fails with a message for the user if the text is invalid or `op` cannot be encoded.
pub fn parse_idempotency_key(
    text: &str,
    owner: &str,
    op: &ErasedOp,
    source: Option<&[u8]>,
) -> Result<IdempotencyKey, String> {
    if text.is_empty() || text.len() > KEY_LENGTH_MAX {
        return Err(format!("use one text with 1 to {KEY_LENGTH_MAX} characters of ASCII"));
    }

    // A key without a sequence number has the number 0.
    let (client, number) = text.rsplit_once(";n=").unwrap_or((text, "0"));
    let number = match number.parse() {
        Ok(number) if number <= RequestId::KEY_NUMBER_MAX => number,
        Ok(_) | Err(_) => {
            return Err(format!("`n` is a number up to {}", RequestId::KEY_NUMBER_MAX));
        }
    };

    // A header cannot contain a line break, so nobody can craft a key that collides with another owner's.
    let name = [owner, "\n", client].concat();
    Ok(IdempotencyKey { name, number, operation: digest(op, source)?, version: None })
}

/// Returns a digest that is equal for retries, and different for different operations.
fn digest(op: &ErasedOp, source: Option<&[u8]>) -> Result<[u8; 32], String> {
    // The operations of the store have no hash tables and no random defaults, so each has one encoding. It
    // changes only with an incompatible version of the store, which the identifier covers anyway.
    if op.service().is::<Store>() {
        let encoded =
            op.encode().map_err(|error| format!("the operation cannot be encoded: {error}"))?;
        return Ok(Sha256::digest(encoded).into());
    }

    json_digest(op, source)
        .map_err(|error| format!("the operation cannot be written as JSON: {error}"))
}

/// Returns the digest of an operation of any service.
///
/// The digest covers both the parsed operation and its JSON source. The source alone would miss a field with
/// a random default. The parsed operation alone would miss a reordered `Vec`: its hash must ignore order,
/// because a `HashSet` is serialized in random order.
fn json_digest(op: &impl Serialize, source: Option<&[u8]>) -> serde_json::Result<[u8; 32]> {
    let written = json::write(op)?;

    // Parse the source and print it again, so that its layout does not count.
    let source: Value = serde_json::from_slice(source.unwrap_or(&written))?;
    let parsed: Value = serde_json::from_slice(&written)?;

    let digest =
        Sha256::new().chain_update(unordered_digest(&parsed)).chain_update(source.to_string());
    Ok(digest.finalize().into())
}

/// Returns a digest that ignores the order of all fields and elements. It also ignores empty fields, because
/// a compatible version of the service can add them between two retries.
fn unordered_digest(value: &Value) -> [u8; 32] {
    let mut parts: Vec<[u8; 32]> = Vec::new();
    let bracket = match value {
        Value::Array(items) => {
            parts.extend(items.iter().map(unordered_digest));
            "["
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                if is_default(field) {
                    continue;
                }
                let digest = Sha256::new().chain_update(unordered_digest(field)).chain_update(name);
                parts.push(digest.finalize().into());
            }
            "{"
        }
        plain => return Sha256::digest(plain.to_string()).into(),
    };

    // The bracket tells an array from an object with the same parts, such as `[]` from `{}`.
    parts.sort_unstable();
    Sha256::new().chain_update(bracket).chain_update(parts.as_flattened()).finalize().into()
}

/// Returns whether a field has the usual default of its type.
fn is_default(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(is_set) => !is_set,
        Value::Number(number) => number.as_f64() == Some(0.0),
        // Wide integers are written as text.
        Value::String(text) => text.is_empty() || text == "0",
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn digest_of_a_write_ignores_only_its_spelling() {
        let hash = |source: &str| {
            let op = ErasedOp::new::<Store>(json::parse(source.as_bytes()).unwrap());
            digest(&op, Some(source.as_bytes())).unwrap()
        };
        let first = hash(r#"{"add":{"key":"a","amount":1}}"#);

        assert_eq!(hash(r#"{"add": {"amount": "1", "key": "a", "ttl_ms": null}}"#), first);
        assert_ne!(hash(r#"{"add":{"key":"a","amount":2}}"#), first);
        assert_ne!(hash(r#"{"add":{"key":"a","amount":1,"ttl_ms":0}}"#), first);
    }

    #[test]
    fn digest_ignores_only_layout_and_hash_order() {
        let hash = |op: Value, source: &str| json_digest(&op, Some(source.as_bytes())).unwrap();
        let first = hash(json!({ "a": [1, 2], "id": 7 }), r#"{"a":[1,2]}"#);

        assert_eq!(hash(json!({ "a": [2, 1], "id": 7 }), r#"{ "a": [1, 2] }"#), first, "a set");
        assert_eq!(
            hash(json!({ "a": [1, 2], "id": 7, "b": 0 }), r#"{"a":[1,2]}"#),
            first,
            "a new field"
        );
        assert_ne!(hash(json!({ "a": [2, 1], "id": 7 }), r#"{"a":[2,1]}"#), first, "a list");
        assert_ne!(
            hash(json!({ "a": [1, 2], "id": 8 }), r#"{"a":[1,2]}"#),
            first,
            "a random default"
        );
    }
}
