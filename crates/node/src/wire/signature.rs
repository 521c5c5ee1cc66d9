//! Signs the timestamps in session tokens and positions. `wire/token.rs` and `wire/position.rs`
//! have their formats.

use chinwag_proto::{ClusterSecret, Timestamp};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;

/// The first half of an HMAC-SHA256. Zero stands for no signature.
pub(crate) type Signature = u128;

/// Signs a timestamp, and for a position the digest of its answer. Without a secret, the result is zero.
///
/// The signature omits zeros in the timestamp, because a replacement adds some.
pub(crate) fn sign(
    secret: Option<ClusterSecret>,
    ts: &Timestamp,
    answer: Option<u64>,
) -> Signature {
    let Some(secret) = secret else { return 0 };
    let mut mac = Hmac::<Sha256>::new_from_slice(&secret.key).expect("HMAC takes any key");
    mac.update(&[u8::from(answer.is_some())]);
    mac.update(&answer.unwrap_or_default().to_le_bytes());
    for (origin, count) in ts.entries().filter(|(_, count)| *count > 0) {
        mac.update(&origin.0.to_le_bytes());
        mac.update(&count.to_le_bytes());
    }
    let whole = mac.finalize().into_bytes();
    u128::from_le_bytes(*whole.first_chunk().expect("a digest has 32 bytes"))
}
