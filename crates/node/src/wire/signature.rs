//! Signs the timestamps in session tokens and watch cursors, so that users cannot forge dependencies.
//! `wire/token.rs` and `watch_cursor.rs` define their formats.

use chinwag_proto::{causal::Timestamp, membership::ClusterSecret};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::{cell::RefCell, fmt};

/// The first half of an HMAC-SHA256. Zero stands for no signature.
pub(crate) type Signature = u128;

/// Signs the timestamps of one session. In the HTTP server, each request verifies a token and issues one.
///
/// The signer caches the keyed MAC, because half of the work depends only on the key. It also caches the last
/// signature, because consecutive tokens often have the same timestamp.
#[derive(Default)]
pub(crate) struct Signer(RefCell<Option<LastSigned>>);

struct LastSigned {
    secret: ClusterSecret,
    keyed_mac: Hmac<Sha256>,
    ts: Timestamp,
    signature: Signature,
}

impl Signer {
    /// Returns the signature that [`sign`] gives the timestamp of a token.
    pub fn sign(&self, secret: ClusterSecret, ts: &Timestamp) -> Signature {
        let mut last = self.0.borrow_mut();
        let keyed_mac = match last.as_ref().filter(|last| last.secret == secret) {
            Some(last) if last.ts == *ts => return last.signature,
            Some(last) => last.keyed_mac.clone(),
            None => keyed_mac(secret),
        };

        let signature = sign_with(keyed_mac.clone(), ts, None);
        *last = Some(LastSigned { secret, keyed_mac, ts: ts.clone(), signature });
        signature
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}

/// Signs a timestamp, and for a cursor the digest of its answer. Without a secret, the result is zero.
///
/// Zero entries are not signed, so that a signature stays valid when new members make timestamps longer.
pub(crate) fn sign(
    secret: Option<ClusterSecret>,
    ts: &Timestamp,
    answer: Option<u64>,
) -> Signature {
    secret.map_or(0, |secret| sign_with(keyed_mac(secret), ts, answer))
}

fn keyed_mac(secret: ClusterSecret) -> Hmac<Sha256> {
    Hmac::new_from_slice(&secret.key).expect("HMAC takes any key")
}

fn sign_with(mut mac: Hmac<Sha256>, ts: &Timestamp, answer: Option<u64>) -> Signature {
    mac.update(&[u8::from(answer.is_some())]);
    mac.update(&answer.unwrap_or_default().to_le_bytes());
    for (origin, count) in ts.entries().filter(|(_, count)| *count > 0) {
        mac.update(&origin.0.to_le_bytes());
        mac.update(&count.to_le_bytes());
    }

    let whole = mac.finalize().into_bytes();
    u128::from_le_bytes(*whole.first_chunk().expect("a digest has 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_independent_of_earlier_ones() {
        let first = ClusterSecret::new([1; 24]);
        let second = ClusterSecret { key: [2; 16], ..first };
        let signer = Signer::default();

        for (secret, count) in [(first, 1), (first, 1), (first, 2), (second, 2), (first, 3)] {
            let ts = Timestamp::from_iter([count]);

            assert_eq!(signer.sign(secret, &ts), sign(Some(secret), &ts, None));
        }
    }
}
