//! Decides whether the tokens of a session were issued by the cluster that answers it. `wire/token.rs` has
//! the format of tokens, and `requests/` holds requests back until their dependencies are verified.
//!
//! A session token consists of *claims*: timestamps that are signed with the cluster's secret. Each reply
//! contains that secret. A session that already knows it verifies a token immediately, and otherwise keeps
//! the claims until the first reply.
//!
//! A genuine token can still refer to updates that the cluster has lost. This happens after a restore from a
//! backup, which begins a new *timeline*, and after the removal of a dead member, which leaves a *gap* in
//! that member's update numbers. In both cases, numbering continues far above all earlier numbers. Merging
//! such a number into an older timestamp would hide the loss, so the session first checks each timestamp
//! separately against the cluster's list of [`Losses`].

use crate::wire::{Claim, ClusterId, Codec, Losses, SessionError, SessionToken, Signer, TokenTime};
use chinwag_proto::{
    Refusal,
    causal::Timestamp,
    membership::{ClusterSecret, GAP_NUMBERS, Period, Timeline},
};
use std::time::Duration;

/// Maximum number of tokens that a session keeps until a replica answers. Each takes less than 300 bytes.
const UNVERIFIED_TOKENS_MAX: usize = 1_024;

/// For this long after a member's reply, a session ignores earlier timelines, even if it has no dependencies.
/// Such replies are usually delayed, or come from a replica that the operator forgot to stop. The time is
/// limited because the operator may have undone the restore.
const EARLIER_TIMELINES_IGNORED_FOR: Duration = Duration::from_secs(10);

/// If only members of earlier timelines answer for this long, the session concludes that its own timeline was
/// abandoned.
const TIMELINE_SEARCH_TIMEOUT: Duration = Duration::from_secs(5);

/// Verifies and issues the tokens of a session, and remembers which cluster its dependencies belong to.
#[derive(Debug, Default)]
pub(super) struct TokenVerifier {
    /// The cluster and the timeline that the session uses, once it has learnt them.
    issuer: Option<Issuer>,
    /// The time of the last reply in which a member has named `issuer`.
    heard_at: Option<Duration>,
    /// The cluster's restores and gaps. They are fetched on demand, and can be outdated.
    losses: Losses,
    /// The time since which members have replied only from timelines earlier than the session's.
    outdated_since: Option<Duration>,
    /// Claims that are merged into the session's timestamp, but not verified yet. All name the same cluster.
    unverified: Vec<Claim>,
    /// Whether the session has sent a status request since it got the first unverified claim. Until then, no
    /// reply can reject the claim, because the reply may be an old one from a cluster that no longer exists.
    has_asked: bool,
    /// Why the last replica that answered cannot continue this session.
    refutation: Option<Refusal>,
    signer: Signer,
}

/// The cluster and the timeline from which a reply comes, and for which tokens are signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Issuer {
    pub secret: ClusterSecret,
    pub timeline: Timeline,
}

impl Issuer {
    fn claim(self, ts: &Timestamp) -> Claim {
        Claim::new(ts).in_timeline(self.timeline).signed(Some(self.secret))
    }
}

/// Whether a session can continue with the sender of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Accepted,
    /// The session must first ask which updates are lost.
    NeedsLosses,
    /// The reply is from an earlier timeline, or from a read replica with other data, and so proves nothing.
    Outdated,
    /// The session belongs to another cluster, has a forged token, or depends on lost updates.
    Refuted(Refusal),
}

impl TokenVerifier {
    /// Forgets all tokens, for a session that starts over.
    pub fn restart(&mut self) {
        let Self { issuer, heard_at, losses, signer, .. } = std::mem::take(self);
        *self = Self { issuer, heard_at, losses, signer, ..Self::default() };
    }

    /// Verifies the claims of a token, or keeps them for later verification. `seen` is the session's
    /// timestamp before the merge.
    ///
    /// Fails without changing anything if a claim is forged or from another cluster, or if too many claims
    /// are waiting.
    pub fn admit(&mut self, claims: &[Claim], seen: &Timestamp) -> Result<(), SessionError> {
        #[cfg(feature = "seeded-bugs")]
        if crate::seeded_bugs::RuntimeSwitch::TrustsTokens.is_active() {
            return Ok(());
        }

        let Some(first) = claims.first() else { return Ok(()) };
        let identity = self.identity(seen).unwrap_or(first.identity());
        if claims.iter().any(|claim| claim.identity() != identity) {
            return Err(SessionError::NotIssued);
        }

        if let Some(issuer) = self.issuer.filter(|issuer| issuer.secret.identity == identity) {
            claims.iter().try_for_each(|claim| claim.verify(&self.signer, issuer.secret))?;
            if let [claim] = claims
                && self.is_verified()
                && claim.timeline() == issuer.timeline
                && self.may_merge(issuer, claim.ts(), seen)
            {
                return Ok(());
            }
        }

        let new: Vec<_> = claims.iter().filter(|claim| !self.unverified.contains(claim)).collect();
        if self.unverified.len() + new.len() > UNVERIFIED_TOKENS_MAX {
            return Err(SessionError::TooMany);
        }

        self.has_asked &= !self.is_verified();
        self.keep_own_claim(seen);
        self.unverified.extend(new.into_iter().cloned());
        Ok(())
    }

    /// Admits the updates that another session of this process has seen with `issuer`. Returns false if they
    /// belong to another cluster.
    pub fn adopt(&mut self, issuer: Issuer, other_ts: &Timestamp, seen: &Timestamp) -> bool {
        if self.evaluate(issuer, seen) == Verdict::Accepted
            && self.may_merge(issuer, other_ts, seen)
        {
            self.accept(issuer);
            return true;
        }
        self.admit(&[issuer.claim(other_ts)], seen).is_ok()
    }

    /// Prepares the merge of a replica's `applied` timestamp into `seen`. If the merge could hide a loss,
    /// both are kept as claims to verify.
    pub fn on_catch_up(&mut self, applied: &Timestamp, seen: &Timestamp) {
        if let Some(issuer) = self.issuer
            && !self.may_merge(issuer, applied, seen)
        {
            self.keep_own_claim(seen);
            self.unverified.push(issuer.claim(applied));
        }
    }

    /// Decides whether the session can use a reply from a read replica.
    ///
    /// A read replica can still have the data of a cluster that no longer exists. So it never overrules a
    /// member, and never causes a token to be rejected as foreign.
    pub fn on_read_replica_reply(
        &mut self,
        now: Duration,
        issuer: Issuer,
        seen: &Timestamp,
    ) -> Verdict {
        let is_known = self.issuer == Some(issuer);
        if !is_known && self.is_recently_heard(now) {
            return Verdict::Outdated;
        }
        if let Verdict::Outdated | Verdict::Refuted(Refusal::UnknownSession) =
            self.evaluate(issuer, seen)
        {
            return Verdict::Outdated;
        }

        // Only the replies of members count for `heard_at`.
        let heard_at = if is_known { self.heard_at } else { None };
        let verdict = self.on_reply(now, issuer, seen);
        self.heard_at = heard_at;
        verdict
    }

    fn is_recently_heard(&self, now: Duration) -> bool {
        self.heard_at.is_some_and(|at| now < at + EARLIER_TIMELINES_IGNORED_FOR)
    }

    /// Decides whether the session can use a reply from a member, and verifies the waiting claims.
    pub fn on_reply(&mut self, now: Duration, issuer: Issuer, seen: &Timestamp) -> Verdict {
        if self.issuer.is_some_and(|known| known.secret != issuer.secret) {
            self.losses = Losses::default();
        }

        let is_later =
            |known: Issuer| known.secret == issuer.secret && known.timeline > issuer.timeline;
        if self.issuer.is_some_and(is_later) && self.is_recently_heard(now) {
            return Verdict::Outdated;
        }

        let mut verdict = self.evaluate(issuer, seen);
        if verdict != Verdict::Outdated {
            self.outdated_since = None;
        } else if now >= *self.outdated_since.get_or_insert(now) + TIMELINE_SEARCH_TIMEOUT {
            verdict = Verdict::Refuted(Refusal::Restored);
        }

        match verdict {
            Verdict::Outdated => return verdict,
            Verdict::Accepted => self.accept(issuer),
            Verdict::NeedsLosses => self.refutation = None,
            // The loss is final, so no later timestamp may hide it.
            Verdict::Refuted(Refusal::Restored) => {
                self.keep_own_claim(seen);
                self.refutation = Some(Refusal::Restored);
            }
            Verdict::Refuted(reason) => {
                self.refutation = (self.has_asked || self.is_verified()).then_some(reason);
            }
        }

        if !self.is_verified() {
            self.issuer = Some(issuer);
        }
        if self.issuer == Some(issuer) {
            self.heard_at = Some(now);
        }
        verdict
    }

    fn accept(&mut self, issuer: Issuer) {
        self.issuer = Some(issuer);
        self.unverified.clear();
        self.refutation = None;
    }

    /// Saves the timestamp of a verified session as a separate claim, so that it can still be checked for
    /// losses after a merge.
    fn keep_own_claim(&mut self, seen: &Timestamp) {
        if let Some(issuer) = self.issuer
            && self.is_verified()
            && seen.weight() > 0
        {
            self.unverified.push(issuer.claim(seen));
        }
    }

    pub fn on_losses(&mut self, losses: &Losses) {
        self.losses.clone_from(losses);
    }

    /// Decides whether the session could continue with `issuer`, without changing any state.
    fn evaluate(&self, issuer: Issuer, seen: &Timestamp) -> Verdict {
        let is_same_cluster =
            self.identity(seen).is_none_or(|identity| identity == issuer.secret.identity)
                && self
                    .unverified
                    .iter()
                    .all(|claim| claim.verify(&self.signer, issuer.secret).is_ok());
        if !is_same_cluster {
            return Verdict::Refuted(Refusal::UnknownSession);
        }
        if self.parts(seen).any(|(timeline, _)| timeline > issuer.timeline) {
            return Verdict::Outdated;
        }

        let mut verdicts =
            self.parts(seen).map(|(timeline, ts)| self.check_losses(issuer, timeline, ts, seen));
        verdicts.find(|verdict| *verdict != Verdict::Accepted).unwrap_or(Verdict::Accepted)
    }

    /// Checks `ts` for lost updates, before it is merged with `other`. `timeline` is the timeline of `ts`,
    /// and is not later than the issuer's.
    fn check_losses(
        &self,
        issuer: Issuer,
        timeline: Timeline,
        ts: &Timestamp,
        other: &Timestamp,
    ) -> Verdict {
        let Losses { timelines, gaps, known } = &self.losses;

        // A gap skips `GAP_NUMBERS` numbers, and no isolated member accepts even half as many updates. So the
        // merge can hide a lost update only where it raises a count by at least that half.
        let is_far_below = |low: u64, high: u64| high.saturating_sub(low) >= GAP_NUMBERS / 2;
        let entries = ts.counts().zip(other.counts()).enumerate();
        let mut large_jumps =
            entries.filter(|(_, (own, other))| *own > 0 && is_far_below(*own, *other)).peekable();
        if timeline == issuer.timeline && large_jumps.peek().is_none() {
            return Verdict::Accepted;
        }

        let may_have_unknown_gap = large_jumps
            .any(|(entry, (_, other))| is_far_below(known.get(entry).copied().unwrap_or(0), other));
        if timelines.current != issuer.timeline || may_have_unknown_gap {
            return Verdict::NeedsLosses;
        }

        if !timelines.keeps(timeline, ts) || gaps.iter().any(|gap| gap.has_lost(ts)) {
            return Verdict::Refuted(Refusal::Restored);
        }
        Verdict::Accepted
    }

    /// Returns whether merging two timestamps of the issuer's timeline is known to hide no loss.
    fn may_merge(&self, issuer: Issuer, one: &Timestamp, other: &Timestamp) -> bool {
        self.check_losses(issuer, issuer.timeline, one, other) == Verdict::Accepted
            && self.check_losses(issuer, issuer.timeline, other, one) == Verdict::Accepted
    }

    /// Returns the non-zero timestamps that were merged into `seen`, each with its timeline.
    fn parts<'a>(&'a self, seen: &'a Timestamp) -> impl Iterator<Item = (Timeline, &'a Timestamp)> {
        // While there are claims, one of them covers the session's own updates: see `keep_own_claim`.
        let own = self.issuer.filter(|_| self.is_verified()).map(|own| (own.timeline, seen));
        let claims = self.unverified.iter().map(|claim| (claim.timeline(), claim.ts()));
        claims.chain(own).filter(|(_, ts)| ts.weight() > 0)
    }

    /// Notes that the session has asked a replica for its status.
    pub fn on_status_request(&mut self) {
        self.has_asked = true;
    }

    /// Returns the identity of the session's cluster. A session that has seen nothing fits every cluster.
    fn identity(&self, seen: &Timestamp) -> Option<[u8; 8]> {
        if let Some(claim) = self.unverified.first() {
            return Some(claim.identity());
        }
        let issuer = self.issuer?;
        (seen.weight() > 0).then_some(issuer.secret.identity)
    }

    /// Returns the codec for requests, whose headers name the cluster and the timeline of their dependencies.
    pub fn request_codec(&self, codec: Codec, seen: &Timestamp) -> Codec {
        let timeline = self.parts(seen).map(|(timeline, _)| timeline).max().unwrap_or_default();
        Codec { identity: self.identity(seen), timeline, ..codec }
    }

    /// Checks that the replies so far have confirmed all tokens.
    pub fn check(&self) -> Result<(), SessionError> {
        match self.refutation {
            Some(Refusal::Restored) => Err(SessionError::Lost),
            Some(_) => Err(SessionError::NotIssued),
            None if self.is_verified() => Ok(()),
            None => Err(SessionError::Unverified),
        }
    }

    /// Returns the cluster's secret, if verified dependencies tie the session to that cluster. Otherwise the
    /// secret may be that of a cluster which has been replaced.
    pub fn confirmed_secret(&self, seen: &Timestamp) -> Option<ClusterSecret> {
        let issuer = self.issuer?;
        (self.is_verified() && seen.weight() > 0).then_some(issuer.secret)
    }

    /// Returns the latest timeline of the waiting tokens that are signed with this secret. The session must
    /// not search for a timeline that somebody has invented.
    pub fn claimed_timeline(&self, secret: ClusterSecret) -> Option<Timeline> {
        let genuine =
            self.unverified.iter().filter(|claim| claim.verify(&self.signer, secret).is_ok());
        genuine.map(Claim::timeline).max()
    }

    pub fn issuer(&self) -> Option<Issuer> {
        self.issuer
    }

    /// Returns the time of the last reply of a member.
    pub fn heard_at(&self) -> Option<Duration> {
        self.heard_at
    }

    pub fn is_verified(&self) -> bool {
        self.unverified.is_empty()
    }

    /// Returns why the last replica that answered cannot continue this session.
    pub fn refutation(&self) -> Option<Refusal> {
        self.refutation
    }

    /// Returns the token of a session that has seen `seen`. Unverified claims keep their own signatures.
    pub fn token(
        &self,
        cluster: ClusterId,
        seen: &Timestamp,
        period: Period,
        time: TokenTime,
    ) -> SessionToken {
        if self.is_verified() {
            let mut claim = Claim::new(seen).in_period(period).with_time(time);
            if let Some(Issuer { secret, timeline }) = self.issuer {
                claim = claim.in_timeline(timeline).signed_by(&self.signer, secret);
            }
            return SessionToken::from_claims(cluster, &[claim]);
        }

        let mut claims = self.unverified.clone();
        if !Claim::merged(&claims, seen.len()).covers(seen) {
            claims.push(Claim::new(seen));
        }
        SessionToken::from_claims(cluster, &claims)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::COUNTER;
    use chinwag_proto::{causal::ReplicaId, membership::Membership};

    #[test]
    fn token_contains_the_seen_ordered_updates() {
        let codec = Codec::new(ClusterId(7), Membership::new(2), COUNTER);
        for ordered in [0, 3] {
            let ts = Timestamp::from_iter([1, 2]).with(ReplicaId::SEQUENCER, ordered);

            let token: SessionToken = SessionToken::from_claims(codec.cluster, &[Claim::new(&ts)])
                .to_string()
                .parse()
                .unwrap();

            assert_eq!(token.claims(codec).unwrap(), [Claim::new(&ts)]);
        }
    }

    #[test]
    fn foreign_read_replica_never_overrules_a_member() {
        let member = Issuer {
            secret: ClusterSecret::new([1; 24]),
            timeline: Timeline { start: 0, random: 0 },
        };
        let nothing = Timestamp::from_iter([0]);
        let foreign = Issuer { secret: ClusterSecret::new([2; 24]), ..member };

        for other in [foreign, Issuer { timeline: Timeline { start: 7, random: 0 }, ..member }] {
            let mut verifier = TokenVerifier::default();
            assert_eq!(
                verifier.on_read_replica_reply(Duration::ZERO, other, &nothing),
                Verdict::Accepted
            );
            assert_eq!(verifier.on_reply(Duration::ZERO, member, &nothing), Verdict::Accepted);
            assert_eq!(
                verifier.on_read_replica_reply(Duration::ZERO, other, &nothing),
                Verdict::Outdated
            );
            assert_eq!(
                verifier.on_read_replica_reply(Duration::ZERO, member, &nothing),
                Verdict::Accepted
            );
        }

        let seen = Timestamp::from_iter([1]);
        let mut verifier = TokenVerifier::default();
        verifier.admit(&[member.claim(&seen)], &nothing).unwrap();
        verifier.on_status_request();
        assert_eq!(
            verifier.on_read_replica_reply(Duration::ZERO, foreign, &seen),
            Verdict::Outdated
        );
        assert_eq!(verifier.refutation(), None);
    }

    #[test]
    fn every_claim_of_a_token_is_verified() {
        let secret = ClusterSecret::new([1; 24]);
        let forged = ClusterSecret { key: [2; 16], ..secret };
        let seen = Timestamp::from_iter([1]);
        let claims = [secret, forged].map(|secret| Claim::new(&seen).signed(Some(secret)));
        let mut verifier = TokenVerifier {
            issuer: Some(Issuer { secret, timeline: Timeline { start: 0, random: 0 } }),
            ..TokenVerifier::default()
        };

        let admitted = verifier.admit(&claims, &seen);

        assert!(matches!(admitted, Err(SessionError::NotIssued)));
    }
}
