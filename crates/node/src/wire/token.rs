//! Session tokens: the updates that a session has seen, signed by its cluster.
//!
//! A client passes a token to another session, which then sees at least the same updates.
//! `client/token_verifier.rs` verifies tokens.
//!
//! A token consists of *claims*, each of which is a signed timestamp. A claim can also name its *timeline*,
//! which changes with each restore from a backup, and a *period*: a numbered span of time that each update
//! names, so that replicas can forget old request identifiers. The signature covers all of these.

use crate::wire::{ClusterId, Codec, DecodeError, Reader, Signature, Signer, Writer};
use chinwag_proto::{
    causal::Timestamp,
    membership::{ClusterSecret, Period, Timeline},
};
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// Identifies a cluster and the updates that a client has seen there. Opaque; prints, parses and is
/// serialised as one word.
///
/// A token is signed, so it is safe to accept one from an untrusted user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct SessionToken(Vec<u8>);

/// The first byte of each claim in a token. The second kind also has the number of ordered updates.
const TOKEN_KINDS: [u8; 2] = [5, 6];

/// A flag in the first byte of a claim: a timeline follows the signature. Clients of the HTTP API
/// read it there (docs/use/http.md#timelines).
const HAS_TIMELINE: u8 = 0x10;

/// A flag in the first byte of a claim: a period follows the timeline.
const HAS_PERIOD: u8 = 0x20;

/// A flag in the first byte of a claim: a time follows the period.
const HAS_TIME: u8 = 0x40;

/// A flag in the first byte of a claim: [`TokenTime::is_for_update`].
const IS_FOR_UPDATE: u8 = 0x80;

const TOKEN_PREFIX: &str = "cw";

/// The time at which a token was issued. An update with an idempotency key uses it as its own time, so that
/// all its retries agree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct TokenTime {
    /// When the token was issued, in milliseconds since 1970. Zero if the token has no time.
    pub ms: u64,
    /// Whether the client requested this token in order to send an update. Only then may a time to live be
    /// measured from its time, because a token from any other response may be much older than the update.
    pub is_for_update: bool,
}

/// A signed timestamp in a token. A token has several only if its session could not verify them yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Claim {
    identity: [u8; 8],
    signature: Signature,
    /// The timeline in which the updates were seen.
    timeline: Timeline,
    /// The period and the time to use for an update that is sent with this token and an idempotency key.
    period: Period,
    time: TokenTime,
    ts: Timestamp,
}

impl Claim {
    /// Returns the claim of a timestamp, which is valid only after [`Claim::signed`] unless it is zero.
    pub fn new(ts: &Timestamp) -> Self {
        Self {
            identity: [0; 8],
            signature: 0,
            timeline: Timeline::FIRST,
            period: 0,
            time: TokenTime::default(),
            ts: ts.clone(),
        }
    }

    /// Signs the claim, if there is a secret. Any later change makes it invalid.
    pub fn signed(self, secret: Option<ClusterSecret>) -> Self {
        match secret {
            Some(secret) => self.signed_by(&Signer::default(), secret),
            None => self,
        }
    }

    /// Signs the claim like [`Claim::signed`], but reuses the cached work in a session's signer.
    pub(crate) fn signed_by(self, signer: &Signer, secret: ClusterSecret) -> Self {
        Self { identity: secret.identity, signature: self.sign(signer, secret), ..self }
    }

    fn sign(&self, signer: &Signer, secret: ClusterSecret) -> Signature {
        let Self { identity: _, signature: _, timeline, period, time, ts } = self;
        let fields: [&[u8]; 6] = [
            b"token",
            &timeline.start.to_le_bytes(),
            &timeline.random.to_le_bytes(),
            &period.to_le_bytes(),
            &time.ms.to_le_bytes(),
            &[time.is_for_update.into()],
        ];
        signer.sign(secret, &fields, ts)
    }

    /// Returns this claim for updates of this timeline.
    pub fn in_timeline(self, timeline: Timeline) -> Self {
        Self { timeline, ..self }
    }

    /// Returns this claim for a session that is in this period.
    pub fn in_period(self, period: Period) -> Self {
        Self { period, ..self }
    }

    /// Returns this claim with a time of day.
    pub fn with_time(self, time: TokenTime) -> Self {
        Self { time, ..self }
    }

    /// Checks that the cluster with this secret has issued the claim.
    pub(crate) fn verify(
        &self,
        signer: &Signer,
        secret: ClusterSecret,
    ) -> Result<(), SessionError> {
        if self.identity == secret.identity && self.signature == self.sign(signer, secret) {
            Ok(())
        } else {
            Err(SessionError::NotIssued)
        }
    }

    /// Returns the updates in all claims, as a timestamp with this number of entries.
    pub fn merged(claims: &[Self], entries: usize) -> Timestamp {
        let mut ts = Timestamp::zero(entries);
        for claim in claims {
            ts.merge(&claim.ts);
        }
        ts
    }

    /// Returns whether the claim has a signature or names a cluster.
    pub fn is_signed(&self) -> bool {
        self.signature != 0 || self.identity != [0; 8]
    }

    /// Returns the random identity of the cluster that has signed the claim.
    pub fn identity(&self) -> [u8; 8] {
        self.identity
    }

    /// Returns the signature of the claim, or zero without one.
    pub fn signature(&self) -> Signature {
        self.signature
    }

    /// Returns the timeline in which the updates were seen.
    pub fn timeline(&self) -> Timeline {
        self.timeline
    }

    /// Returns the period of an update that has an idempotency key and this token.
    pub fn period(&self) -> Period {
        self.period
    }

    /// Returns the time of an update that has an idempotency key and this token.
    pub fn time(&self) -> TokenTime {
        self.time
    }

    /// Returns the updates that the session has seen.
    pub fn ts(&self) -> &Timestamp {
        &self.ts
    }
}

impl SessionToken {
    /// Returns the token with these claims of a cluster.
    #[doc(hidden)]
    pub fn from_claims(cluster: ClusterId, claims: &[Claim]) -> Self {
        let mut out = Writer::default();
        for Claim { identity, signature, timeline, period, time, ts } in claims {
            out.with_order(|out, ordered| {
                let flags = if *timeline == Timeline::FIRST { 0 } else { HAS_TIMELINE };
                let flags = if *period == 0 { flags } else { flags | HAS_PERIOD };
                let flags = if time.ms == 0 { flags } else { flags | HAS_TIME };
                let flags = if time.is_for_update { flags | IS_FOR_UPDATE } else { flags };

                out.raw(&[TOKEN_KINDS[usize::from(ordered)] | flags]).raw(&cluster.0.to_le_bytes());
                out.raw(identity).raw(&signature.to_le_bytes());

                if *timeline != Timeline::FIRST {
                    out.put(timeline);
                }
                if *period != 0 {
                    out.put(period);
                }
                if time.ms != 0 {
                    out.put(&time.ms);
                }
                out.timestamp(ts);
            });
        }

        Self(out.finish().expect("numbers can be encoded"))
    }

    fn to_text(&self) -> String {
        // Every HTTP response has a token, and `{:02x}` for each byte is many times slower.
        let digit = |nibble: u8| if nibble < 10 { b'0' + nibble } else { b'a' - 10 + nibble };
        let mut text = vec![0; TOKEN_PREFIX.len() + 2 * self.0.len()];
        let (prefix, digits) = text.split_at_mut(TOKEN_PREFIX.len());

        prefix.copy_from_slice(TOKEN_PREFIX.as_bytes());
        for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(&self.0) {
            *pair = [digit(byte >> 4), digit(byte & 0xf)];
        }
        String::from_utf8(text).expect("digits are ASCII")
    }

    /// Decodes the claims without verifying their signatures. The token of a session that never got a reply
    /// has none. Fails if the token is malformed or names another cluster.
    #[doc(hidden)]
    pub fn claims(&self, codec: Codec) -> Result<Vec<Claim>, SessionError> {
        let mut claims = Vec::new();
        let mut reader = Reader::new(&self.0, codec.membership, codec.service);

        while !reader.is_empty() {
            let [first, cluster @ ..] = reader.array::<9>().map_err(SessionError::Malformed)?;
            let kind = first & !(HAS_TIMELINE | HAS_PERIOD | HAS_TIME | IS_FOR_UPDATE);
            if codec.cluster.0.to_le_bytes() != cluster {
                return Err(SessionError::Foreign);
            }
            if !TOKEN_KINDS.contains(&kind) {
                return Err(SessionError::OtherFormat);
            }

            reader.set_ordered(kind == TOKEN_KINDS[1]);
            let identity = reader.array().map_err(SessionError::Malformed)?;
            let signature = u128::from_le_bytes(reader.array().map_err(SessionError::Malformed)?);

            let timeline =
                if first & HAS_TIMELINE == 0 { Ok(Timeline::FIRST) } else { reader.take() };
            let timeline = timeline.map_err(SessionError::Malformed)?;
            let period = if first & HAS_PERIOD == 0 { Ok(0) } else { reader.take() };
            let period = period.map_err(SessionError::Malformed)?;
            let ms = if first & HAS_TIME == 0 { Ok(0) } else { reader.take() };
            let ms = ms.map_err(SessionError::Malformed)?;
            let time = TokenTime { ms, is_for_update: first & IS_FOR_UPDATE != 0 };

            let ts = reader.timestamp().map_err(SessionError::Malformed)?;
            claims.push(Claim { identity, signature, timeline, period, time, ts });
        }

        claims.retain(|claim| claim.is_signed() || claim.ts.weight() > 0);
        Ok(claims)
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_text())
    }
}

impl From<SessionToken> for String {
    fn from(token: SessionToken) -> Self {
        token.to_text()
    }
}

impl TryFrom<String> for SessionToken {
    type Error = SessionError;

    fn try_from(text: String) -> Result<Self, SessionError> {
        text.parse()
    }
}

impl FromStr for SessionToken {
    type Err = SessionError;

    fn from_str(text: &str) -> Result<Self, SessionError> {
        let digits = text.strip_prefix(TOKEN_PREFIX).unwrap_or("").as_bytes();
        let (pairs @ [_, ..], []) = digits.as_chunks() else { return Err(SessionError::NotAToken) };

        // Neither loop ends early, so that the compiler can handle many digits in one instruction.
        if !digits.iter().fold(true, |is_valid, digit| is_valid & digit.is_ascii_hexdigit()) {
            return Err(SessionError::NotAToken);
        }
        let value = |digit: u8| (digit & 0xf) + if digit.is_ascii_digit() { 0 } else { 9 };
        Ok(Self(pairs.iter().map(|&[high, low]| value(high) * 16 + value(low)).collect()))
    }
}

/// Why a session cannot be continued. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum SessionError {
    /// The text is not a token.
    #[error("not a session token")]
    NotAToken,
    /// The text is not the cursor of a subscription.
    #[error("not the cursor of a subscription")]
    NotACursor,
    /// The token is damaged.
    #[error("the session token is damaged: {0}")]
    Malformed(DecodeError),
    /// The token has a format that this program does not know.
    #[error(
        "the session token is damaged, or comes from a newer version of chinwag. Use that version, or start \
         a new session"
    )]
    OtherFormat,
    /// The session belongs to another cluster.
    #[error(
        "this session belongs to another cluster, perhaps one that was deleted. To start a new session, \
         delete its file or name another one"
    )]
    Foreign,
    /// The token or cursor was edited, or belongs to another cluster with the same name.
    #[error(
        "this cluster has not issued the token or cursor: it was edited, or its cluster was deleted. Start \
         again without it"
    )]
    NotIssued,
    /// The token or cursor contains updates that the cluster lost in a restore, or with a removed member.
    #[error(
        "the token or cursor has updates that are lost, because the cluster was restored from an older \
         backup, or their replicas were removed. Start again without it"
    )]
    Lost,
    /// The token or cursor cannot be verified yet, because no replica that knows the secret has answered.
    #[error(
        "the token or cursor cannot be verified, because replicas are starting or do not answer. Try again"
    )]
    Unverified,
    /// The session has got too many tokens before its first contact with a replica.
    #[error("the session has too many tokens that no replica has verified. Make a request first")]
    TooMany,
}
