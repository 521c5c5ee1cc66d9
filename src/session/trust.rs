//! Decides whether the tokens of a session were issued by the cluster that answers it. `wire/token.rs` has
//! the format of tokens, and `requests/` holds requests back until their dependencies are verified.
//!
//! Each reply contains the secret of its cluster. A session that knows the secret verifies a token at once.
//! Otherwise it keeps the token until the first reply.

use crate::{
    protocol::{ClusterSecret, Timestamp},
    wire::{Claim, ClusterId, Codec, SessionError, SessionToken},
};

/// Maximum number of tokens that a session keeps until a replica answers. Each takes less than 300 bytes.
const UNVERIFIED_TOKENS_MAX: usize = 1_024;

/// The knowledge of a session about the cluster whose updates it has seen.
#[derive(Debug, Default)]
pub(super) struct Trust {
    secret: Option<ClusterSecret>,
    /// Claims that are part of the session's timestamp, but not verified. All name the same identity.
    unverified: Vec<Claim>,
    /// Whether a replica was asked since the first unverified claim. Earlier datagrams refute nothing,
    /// because they can be from a cluster that was deleted since.
    has_asked: bool,
    /// Whether the last replica that answered does not know this session.
    is_refuted: bool,
}

impl Trust {
    /// Continues a verified session that knows this secret.
    pub fn of(secret: Option<ClusterSecret>) -> Self {
        Self { secret, ..Self::default() }
    }

    /// Admits the claims of a token to a session that has seen `seen`. After an error, nothing has changed.
    pub fn admit(&mut self, claims: &[Claim], seen: &Timestamp) -> Result<(), SessionError> {
        #[cfg(feature = "mutants")]
        if crate::testing::seeded::SeededBug::TrustsTokens.is_active() {
            return Ok(());
        }
        let Some(first) = claims.first() else { return Ok(()) };
        let identity = self.identity(seen).unwrap_or(first.identity());
        if claims.iter().any(|claim| claim.identity() != identity) {
            return Err(SessionError::NotIssued);
        }
        if let Some(secret) = self.secret.filter(|secret| secret.identity == identity) {
            return claims.iter().try_for_each(|claim| claim.verify(secret));
        }
        let new: Vec<_> = claims.iter().filter(|claim| !self.unverified.contains(claim)).collect();
        if self.unverified.len() + new.len() > UNVERIFIED_TOKENS_MAX {
            return Err(SessionError::TooMany);
        }
        self.has_asked &= !self.is_verified();
        self.unverified.extend(new.into_iter().cloned());
        Ok(())
    }

    /// Handles the secret in a reply. Returns whether the session may use the reply.
    pub fn on_reply(&mut self, secret: ClusterSecret, seen: &Timestamp) -> bool {
        let fits = self.identity(seen).is_none_or(|identity| identity == secret.identity)
            && self.unverified.iter().all(|claim| claim.verify(secret).is_ok());
        if fits || !self.is_verified() {
            self.secret = Some(secret);
        }
        if fits {
            self.unverified.clear();
        }
        self.is_refuted = !fits && (self.has_asked || self.is_verified());
        fits
    }

    /// Notes that the session has asked a replica for its status.
    pub fn on_question(&mut self) {
        self.has_asked = true;
    }

    /// Returns the identity of the session's cluster. A session that has seen nothing fits every cluster.
    fn identity(&self, seen: &Timestamp) -> Option<[u8; 8]> {
        let known = self.secret.filter(|_| seen.weight() > 0).map(|secret| secret.identity);
        self.unverified.first().map(Claim::identity).or(known)
    }

    /// Returns the encoding of requests, which name the cluster of their dependencies.
    pub fn request_codec(&self, codec: Codec, seen: &Timestamp) -> Codec {
        Codec { identity: self.identity(seen), ..codec }
    }

    /// Checks that the replies so far have confirmed all tokens.
    pub fn check(&self) -> Result<(), SessionError> {
        if self.is_refuted {
            return Err(SessionError::NotIssued);
        }
        if self.is_verified() { Ok(()) } else { Err(SessionError::Unverified) }
    }

    /// Returns the secret, unless it can be outdated because the session has seen no verified update.
    pub fn certain_secret(&self, seen: &Timestamp) -> Option<ClusterSecret> {
        self.secret.filter(|_| self.is_verified() && seen.weight() > 0)
    }

    pub fn secret(&self) -> Option<ClusterSecret> {
        self.secret
    }

    pub fn is_verified(&self) -> bool {
        self.unverified.is_empty()
    }

    pub fn is_refuted(&self) -> bool {
        self.is_refuted
    }

    /// Returns the token of a session that has seen `seen`. Unverified claims keep their own signatures.
    pub fn token(&self, cluster: ClusterId, seen: &Timestamp) -> SessionToken {
        if self.is_verified() {
            return SessionToken::of(cluster, &[Claim::new(self.secret, seen)]);
        }
        let mut claims = self.unverified.clone();
        if !Claim::merged(&claims, seen.len()).covers(seen) {
            claims.push(Claim::new(None, seen));
        }
        SessionToken::of(cluster, &claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::{Membership, ReplicaId};

    #[test]
    fn token_contains_the_seen_ordered_updates() {
        let codec = Codec::new(ClusterId(7), Membership::of(2));
        for ordered in [0, 3] {
            let ts = Timestamp::from_iter([1, 2]).with(ReplicaId::SEQUENCER, ordered);
            let token: SessionToken = SessionToken::of(codec.cluster, &[Claim::new(None, &ts)])
                .to_string()
                .parse()
                .unwrap();
            assert_eq!(token.claims(codec, &[]).unwrap(), [Claim::new(None, &ts)]);
        }
    }

    #[test]
    fn every_claim_of_a_token_is_verified() {
        let secret = ClusterSecret::new([1; 24]);
        let forged = ClusterSecret { key: [2; 16], ..secret };
        let seen = Timestamp::from_iter([1]);
        let claims = [secret, forged].map(|secret| Claim::new(Some(secret), &seen));

        let admitted = Trust::of(Some(secret)).admit(&claims, &seen);

        assert!(matches!(admitted, Err(SessionError::NotIssued)));
    }
}
