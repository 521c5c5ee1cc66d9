//! Signs session tokens and watch cursors, so that users cannot forge or edit them. `wire/token.rs` and
//! `watch_cursor.rs` define their formats, and choose the fields to sign.

use chinwag_proto::{causal::Timestamp, membership::ClusterSecret};
use hmac::{Hmac, KeyInit, Mac};
use sha2::Sha256;
use std::{cell::RefCell, fmt};

/// The first half of an HMAC-SHA256. Zero stands for no signature.
pub(crate) type Signature = u128;

/// Signs the tokens of one session. In the HTTP server, each request verifies a token and issues one.
///
/// The signer caches the keyed MAC, because half of the work depends only on the key.
#[derive(Default)]
pub(crate) struct Signer(RefCell<Option<(ClusterSecret, Hmac<Sha256>)>>);

impl Signer {
    /// Signs a timestamp together with further fields. The first field must name the kind of the signed text.
    ///
    /// Zero entries are not signed, so that a signature stays valid when new members make timestamps longer.
    #[inline]
    pub fn sign(&self, secret: ClusterSecret, fields: &[&[u8]], ts: &Timestamp) -> Signature {
        let mut cached = self.0.borrow_mut();
        cached.take_if(|(known, _)| *known != secret);
        let keyed = || Hmac::new_from_slice(&secret.key).expect("HMAC takes any key");
        let mut mac = cached.get_or_insert_with(|| (secret, keyed())).1.clone();

        // With the lengths, no bytes can move from one field to the next.
        for field in fields {
            mac.update(&(field.len() as u64).to_le_bytes());
            mac.update(field);
        }
        for (origin, count) in ts.entries().filter(|(_, count)| *count > 0) {
            mac.update(&origin.0.to_le_bytes());
            mac.update(&count.to_le_bytes());
        }

        let whole = mac.finalize().into_bytes();
        u128::from_le_bytes(*whole.first_chunk().expect("a digest has 32 bytes"))
    }
}

impl fmt::Debug for Signer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Signer").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signature_is_independent_of_earlier_ones() {
        let first = ClusterSecret::new([1; 24]);
        let second = ClusterSecret { key: [2; 16], ..first };
        let signer = Signer::default();

        for (secret, count) in [(first, 1), (first, 2), (second, 2), (first, 3)] {
            let ts = Timestamp::from_iter([count]);

            assert_eq!(signer.sign(secret, &[], &ts), Signer::default().sign(secret, &[], &ts));
        }
    }
}
