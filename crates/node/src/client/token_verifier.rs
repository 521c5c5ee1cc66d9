//! Decides whether the tokens of a session were issued by the cluster that answers it. `wire/token.rs` has
//! the format of tokens, and `requests/` defers requests until their dependencies are verified.
//!
//! A session token consists of *claims*: timestamps that are signed with the cluster's secret. Each reply
//! contains that secret. A session that already knows it verifies a token immediately, and otherwise keeps
//! the claims until the first reply.
//!
//! A genuine token can still refer to updates that the cluster has lost. This happens after a restore from a
//! backup, which begins a new *timeline*, and after the removal of a dead member, which leaves a *gap* in
//! that member's update numbers. In both cases, numbering continues far above all earlier numbers. Merging
//! such a number into an older timestamp would hide the loss, so the session first checks each timestamp
//! separately against the cluster's list of [`Losses`]. This includes the timestamps in replies, because a
//! removed member can still answer one request while a remaining member answers another.

use crate::wire::{Claim, ClusterId, Codec, Losses, SessionError, SessionToken, Signer, TokenTime};
use chinwag_proto::{
    Refusal,
    causal::Timestamp,
    membership::{ClusterSecret, GAP_NUMBERS, Period, Timeline},
};
use std::time::Duration;

/// Maximum number of claims that a session keeps until a replica answers. Each takes less than 300 bytes.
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
    /// Returns `ts` as a signed claim of this cluster and timeline.
    fn claim(self, ts: &Timestamp) -> Claim {
        Claim::new(ts).in_timeline(self.timeline).signed(Some(self.secret))
    }
}

/// Whether a session can continue with the sender of a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The sender's cluster has issued all tokens of the session, and has lost none of their updates.
    Accepted,
    /// The session must first ask which updates are lost.
    NeedsLosses,
    /// The reply is from an earlier timeline, or from a read replica with other data, and so proves nothing.
    Outdated,
    /// The session belongs to another cluster, has a forged token, or depends on lost updates.
    Refuted(Refusal),
}

/// One of the timestamps that were merged into the session's timestamp.
struct Part<'a> {
    /// The timeline in which the updates of `ts` were seen.
    timeline: Timeline,
    ts: &'a Timestamp,
}

impl TokenVerifier {
    /// Forgets all tokens, for a session that starts over. Keeps what the session knows about the cluster.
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

        if let Some(issuer) = self.issuer
            && issuer.secret.identity == identity
        {
            for claim in claims {
                claim.verify(&self.signer, issuer.secret)?;
            }

            // A genuine token can still refer to lost updates. It needs no reply from a replica only if it
            // is from the session's timeline, and the merge can hide no loss.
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

        if self.is_verified() {
            // These are the first claims to wait, so all status requests so far are older than they are.
            self.has_asked = false;
        }
        self.keep_own_claim(seen);
        self.unverified.extend(new.into_iter().cloned());
        Ok(())
    }

    /// Admits the updates that another session of this process has seen with `issuer`. Returns false if they
    /// belong to another cluster, or if too many claims are waiting.
    pub fn adopt(&mut self, issuer: Issuer, other_ts: &Timestamp, seen: &Timestamp) -> bool {
        if self.evaluate(issuer, seen) == Verdict::Accepted
            && self.may_merge(issuer, other_ts, seen)
        {
            self.accept(issuer);
            return true;
        }

        // The updates may be foreign or lost, so they need the same checks as a token.
        self.admit(&[issuer.claim(other_ts)], seen).is_ok()
    }

    /// Prepares the merge of a timestamp from a replica into `seen`. Unless [`TokenVerifier::is_safe_merge`]
    /// holds, both are kept as claims to verify.
    pub fn before_merge(&mut self, ts: &Timestamp, seen: &Timestamp) {
        let Some(issuer) = self.issuer else { return };
        if self.is_safe_merge(ts, seen) {
            return;
        }

        self.keep_own_claim(seen);
        let claim = issuer.claim(ts);
        if !self.unverified.contains(&claim) {
            self.unverified.push(claim);
        }
    }

    /// Returns whether a timestamp from a replica can be merged into `seen` without a trace, because that
    /// hides no loss in either of them.
    pub fn is_safe_merge(&self, ts: &Timestamp, seen: &Timestamp) -> bool {
        let Some(issuer) = self.issuer else { return true };

        // While claims wait, only they are checked and signed, so they must cover all of `seen`.
        self.is_verified() && self.may_merge(issuer, ts, seen)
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
            // A member has just named another cluster or timeline.
            return Verdict::Outdated;
        }

        // `on_reply` would hold these verdicts against the session, although the read replica may be the one
        // with the wrong data.
        let verdict = self.evaluate(issuer, seen);
        if matches!(verdict, Verdict::Outdated | Verdict::Refuted(Refusal::UnknownSession)) {
            return Verdict::Outdated;
        }

        // Only the replies of members count for `heard_at`, so undo the change that `on_reply` makes to it.
        let heard_at = if is_known { self.heard_at } else { None };
        let verdict = self.on_reply(now, issuer, seen);
        self.heard_at = heard_at;
        verdict
    }

    /// Decides whether the session can use a reply from a member, and verifies the waiting claims.
    pub fn on_reply(&mut self, now: Duration, issuer: Issuer, seen: &Timestamp) -> Verdict {
        if let Some(known) = self.issuer {
            if known.secret != issuer.secret {
                // The losses of one cluster say nothing about another.
                self.losses = Losses::default();
            } else if issuer.timeline < known.timeline && self.is_recently_heard(now) {
                // The reply is delayed, or comes from a replica that was left running during a restore.
                return Verdict::Outdated;
            }
        }

        let mut verdict = self.evaluate(issuer, seen);
        if verdict == Verdict::Outdated {
            let since = *self.outdated_since.get_or_insert(now);
            if now >= since + TIMELINE_SEARCH_TIMEOUT {
                // No member answers from the session's timeline, so we conclude that the restore was undone.
                verdict = Verdict::Refuted(Refusal::Restored);
            }
        } else {
            self.outdated_since = None;
        }

        match verdict {
            Verdict::Outdated => return verdict,
            Verdict::Accepted => self.accept(issuer),
            Verdict::NeedsLosses => self.refutation = None,
            // The loss is final. Keep the timestamp as a claim, so that no later merge can hide the loss.
            Verdict::Refuted(Refusal::Restored) => {
                self.keep_own_claim(seen);
                self.refutation = Some(Refusal::Restored);
            }
            // We have asked nobody since we got the token, so this may be an old reply from a cluster that no
            // longer exists.
            Verdict::Refuted(_) if !self.is_verified() && !self.has_asked => self.refutation = None,
            Verdict::Refuted(reason) => self.refutation = Some(reason),
        }

        // Claims name their own cluster and timeline, so `issuer` can follow the replies while they wait. A
        // verified session keeps its issuer, because nothing else says where its dependencies come from.
        if !self.is_verified() {
            self.issuer = Some(issuer);
        }
        if self.issuer == Some(issuer) {
            self.heard_at = Some(now);
        }
        verdict
    }

    /// Stores a replica's list of the cluster's restores and gaps, which [`Verdict::NeedsLosses`] asks for.
    pub fn on_losses(&mut self, losses: &Losses) {
        self.losses.clone_from(losses);
    }

    /// Notes that the session has asked a replica for its status.
    pub fn on_status_request(&mut self) {
        self.has_asked = true;
    }

    /// Returns the codec for requests, whose headers name the cluster and the timeline of their dependencies.
    pub fn request_codec(&self, codec: Codec, seen: &Timestamp) -> Codec {
        let timeline = self.parts(seen).map(|part| part.timeline).max().unwrap_or_default();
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

    /// Returns whether the cluster has signed all waiting claims, and none is known to be lost.
    pub fn is_genuine(&self) -> bool {
        let is_signed = |claim: &Claim| {
            self.issuer.is_some_and(|issuer| claim.verify(&self.signer, issuer.secret).is_ok())
        };
        self.refutation.is_none() && self.unverified.iter().all(is_signed)
    }

    /// Returns the cluster's secret, if verified dependencies tie the session to that cluster. Otherwise the
    /// secret may be that of a cluster which has been replaced.
    pub fn confirmed_secret(&self, seen: &Timestamp) -> Option<ClusterSecret> {
        let issuer = self.issuer?;
        if !self.is_verified() || seen.weight() == 0 {
            return None;
        }
        Some(issuer.secret)
    }

    /// Returns the latest timeline of the waiting tokens that are signed with this secret. The session must
    /// not search for a timeline that somebody has invented.
    pub fn claimed_timeline(&self, secret: ClusterSecret) -> Option<Timeline> {
        let genuine =
            self.unverified.iter().filter(|claim| claim.verify(&self.signer, secret).is_ok());
        genuine.map(Claim::timeline).max()
    }

    /// Returns the cluster and the timeline that the session uses, or `None` if it has not learnt them yet.
    pub fn issuer(&self) -> Option<Issuer> {
        self.issuer
    }

    /// Returns the time of the last reply in which a member has named the session's issuer.
    pub fn heard_at(&self) -> Option<Duration> {
        self.heard_at
    }

    /// Returns whether no claim is waiting for verification.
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
            // A token must cover all that its session has seen. This claim is unsigned, because a signature
            // would vouch for the unverified claims that are merged into `seen`.
            claims.push(Claim::new(seen));
        }
        SessionToken::from_claims(cluster, &claims)
    }

    /// Returns whether a member has named the session's issuer within [`EARLIER_TIMELINES_IGNORED_FOR`].
    fn is_recently_heard(&self, now: Duration) -> bool {
        self.heard_at.is_some_and(|at| now < at + EARLIER_TIMELINES_IGNORED_FOR)
    }

    /// Continues the session with `issuer`, against which all its dependencies have been verified.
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

    /// Decides whether the session could continue with `issuer`, without changing any state.
    fn evaluate(&self, issuer: Issuer, seen: &Timestamp) -> Verdict {
        if self.identity(seen).is_some_and(|identity| identity != issuer.secret.identity) {
            return Verdict::Refuted(Refusal::UnknownSession);
        }
        for claim in &self.unverified {
            if claim.verify(&self.signer, issuer.secret).is_err() {
                return Verdict::Refuted(Refusal::UnknownSession);
            }
        }

        // A replica knows nothing about the timelines after its own.
        if self.parts(seen).any(|part| part.timeline > issuer.timeline) {
            return Verdict::Outdated;
        }

        for part in self.parts(seen) {
            let verdict = self.check_losses(issuer, part.timeline, part.ts, seen);
            if verdict != Verdict::Accepted {
                return verdict;
            }
        }
        Verdict::Accepted
    }

    /// Returns whether merging two timestamps of the issuer's timeline is known to hide no loss.
    fn may_merge(&self, issuer: Issuer, one: &Timestamp, other: &Timestamp) -> bool {
        self.check_losses(issuer, issuer.timeline, one, other) == Verdict::Accepted
            && self.check_losses(issuer, issuer.timeline, other, one) == Verdict::Accepted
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
        assert!(
            timeline <= issuer.timeline,
            "an issuer cannot know the losses of a later timeline"
        );
        let Losses { timelines, gaps, known } = &self.losses;

        // The merge can hide a lost update only where it raises a count across a gap.
        let mut may_cross_gap = false;
        let mut may_cross_unknown_gap = false;
        for (entry, (count, other_count)) in ts.counts().zip(other.counts()).enumerate() {
            if count == 0 || !may_have_gap_between(count, other_count) {
                continue;
            }
            may_cross_gap = true;

            // Our list of gaps is complete only up to this count.
            let known_count = known.get(entry).copied().unwrap_or(0);
            if may_have_gap_between(known_count, other_count) {
                may_cross_unknown_gap = true;
            }
        }

        // Without a restore or a gap in between, the session need not fetch the list of losses at all.
        if timeline == issuer.timeline && !may_cross_gap {
            return Verdict::Accepted;
        }

        if timelines.current != issuer.timeline || may_cross_unknown_gap {
            return Verdict::NeedsLosses;
        }
        if !timelines.keeps(timeline, ts) || gaps.iter().any(|gap| gap.has_lost(ts)) {
            return Verdict::Refuted(Refusal::Restored);
        }
        Verdict::Accepted
    }

    /// Returns the non-zero timestamps that were merged into `seen`.
    fn parts<'a>(&'a self, seen: &'a Timestamp) -> impl Iterator<Item = Part<'a>> {
        let own = match self.issuer {
            Some(issuer) if self.is_verified() => {
                Some(Part { timeline: issuer.timeline, ts: seen })
            }
            // While there are claims, one of them covers the session's own updates: see `keep_own_claim`.
            Some(_) | None => None,
        };

        let claims =
            self.unverified.iter().map(|claim| Part { timeline: claim.timeline(), ts: claim.ts() });
        claims.chain(own).filter(|part| part.ts.weight() > 0)
    }

    /// Returns the identity of the session's cluster. A session that has seen nothing fits every cluster.
    fn identity(&self, seen: &Timestamp) -> Option<[u8; 8]> {
        if let Some(claim) = self.unverified.first() {
            return Some(claim.identity());
        }

        let issuer = self.issuer?;
        if seen.weight() == 0 {
            return None;
        }
        Some(issuer.secret.identity)
    }
}

/// Returns whether `high` is so far above `low` that a gap may lie between these two counts of one member.
///
/// A gap skips [`GAP_NUMBERS`] numbers, and no isolated member accepts even half as many updates. So a lost
/// update is always at least that half below the numbers after the gap.
pub(crate) fn may_have_gap_between(low: u64, high: u64) -> bool {
    high.saturating_sub(low) >= GAP_NUMBERS / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::fixtures::COUNTER;
    use chinwag_proto::{causal::ReplicaId, membership::Membership};
    use std::assert_matches;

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

        assert_matches!(admitted, Err(SessionError::NotIssued));
    }
}
