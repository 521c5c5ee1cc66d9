//! The tokens of an HTTP request that needs no session of the pool. `replica/first_try.rs` answers it.

use crate::{
    client::token_verifier::{Issuer, TokenVerifier},
    wire::{Claim, Codec, SessionToken, TokenTime},
};
use chinwag_proto::causal::Timestamp;

/// Verifies and issues tokens inside a replica, with the same [`TokenVerifier`] as every session. Each
/// `codec` is that of the replica.
#[derive(Debug, Default)]
pub(crate) struct LocalTokens(TokenVerifier);

impl LocalTokens {
    /// Returns the updates in these tokens, if the replica has applied them and may merge them with its
    /// `value_ts`.
    ///
    /// Returns `None` for an invalid token, and for one that needs more than its signature to be verified,
    /// because a restore or a removal may have lost its updates.
    pub fn verify(
        &mut self,
        codec: Codec,
        tokens: &[SessionToken],
        value_ts: &Timestamp,
    ) -> Option<Timestamp> {
        let verifier = &mut self.0;
        let issuer = Issuer { secret: codec.secret?, timeline: codec.timeline };
        let mut seen = codec.membership.zero();
        verifier.restart();
        verifier.adopt(issuer, &seen, &seen);

        for token in tokens {
            let claims = token.claims(codec).ok()?;
            verifier.admit(&claims, &seen).ok()?;
            if !verifier.is_verified() {
                return None;
            }
            seen.merge(&Claim::merged(&claims, seen.len()));
        }

        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::RuntimeSwitch::FirstTryIgnoresTokens.is_active() {
            seen = codec.membership.zero();
        }
        (value_ts.covers(&seen) && verifier.is_safe_merge(value_ts, &seen)).then_some(seen)
    }

    /// Returns the codec for a request with the dependencies that [`LocalTokens::verify`] has just returned.
    pub fn request_codec(&self, codec: Codec, seen: &Timestamp) -> Codec {
        self.0.request_codec(codec, seen)
    }

    /// Returns the token of a timestamp. [`LocalTokens::verify`] must just have succeeded.
    pub fn issue(&self, codec: Codec, seen: &Timestamp, time: TokenTime) -> SessionToken {
        self.0.token(codec.cluster, seen, codec.period, time)
    }
}
