//! Updates that are safe to repeat, at any replica.

use crate::problem::Problem;
use axum::http::{HeaderMap, HeaderName};
use chinwag::RequestId;
use sha2::{Digest, Sha256};

/// The header that identifies an update, so that its repetition has no effect.
pub const KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// Maximum number of characters in an idempotency key.
pub const KEY_LENGTH_MAX: usize = 255;

/// Returns the identifier of the update with this content, if the request names it by a key.
///
/// The identifier is computed from the owner, the key and the content, so every server finds the same one.
/// Replicas apply updates of the same identifier once.
pub fn identifier(
    headers: &HeaderMap,
    owner: &str,
    content: &[u8],
) -> Result<Option<RequestId>, Problem> {
    let Some(value) = headers.get(KEY) else { return Ok(None) };
    let refused = |why| Err(Problem::invalid(format!("Idempotency-Key: {why}")));
    let text = value.to_str().unwrap_or_default();
    if text.is_empty() || text.len() > KEY_LENGTH_MAX || headers.get_all(KEY).iter().count() > 1 {
        return refused(format!("use one text with 1 to {KEY_LENGTH_MAX} characters of ASCII"));
    }
    let (client, number) = match text.rsplit_once(";n=") {
        None => (text, 0),
        Some((client, number)) => match number.parse() {
            Ok(number) if number <= RequestId::KEY_NUMBER_MAX => (client, number),
            _ => return refused(format!("`n` is a number up to {}", RequestId::KEY_NUMBER_MAX)),
        },
    };
    // A header has no line breaks, so no key can stand for the key of another owner.
    let client = format!("{owner}\n{client}");
    let [client, content] = [client.as_bytes(), content].map(|text| {
        let digest = Sha256::digest(text);
        u64::from_be_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
    });
    Ok(Some(RequestId::of_key(client, number, content)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identifier_depends_on_the_key_and_the_content() {
        let of = |key: &str, content: &str| {
            let headers = HeaderMap::from_iter([(KEY, key.parse().unwrap())]);
            identifier(&headers, "", content.as_bytes()).map(Option::unwrap)
        };
        let id = of("a", "1").unwrap();
        assert_eq!(of("a", "1").unwrap(), id);
        assert_ne!(of("b", "1").unwrap(), id);
        assert_ne!(of("a", "2").unwrap(), id);

        let [first, second] = ["a;n=1", "a;n=2"].map(|key| of(key, "1").unwrap());
        assert_eq!(first.front_end, second.front_end);
        assert!(first.serial < second.serial, "replicas forget the first one after the second");
        assert!(of("a;n=x", "1").is_err());
        assert!(of("", "1").is_err());
    }
}
