//! The cursor from which a subscriber resumes. It records which updates the subscriber has seen and a digest
//! of its last answer, and is signed by the cluster.
//!
//! A subscriber can keep a *local copy* of the data that it watches. If that data is large, it arrives in
//! several *pages*, and the cursor also records the last key so far. `poll.rs` carries the cursor to a
//! replica.

use crate::{
    protocol::ErasedAnswer,
    wire::{Claim, Codec, SessionError, SessionToken, Signature, signature::sign},
};
use chinwag_proto::{causal::Timestamp, membership::ClusterSecret, storage::KEY_BYTES_MAX};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{fmt, str::FromStr};

/// The point from which a subscriber can resume after a notification. It prints and parses as one word.
///
/// A cursor is valid at every replica, for as long as that replica retains the later updates. It is more
/// precise than a [`SessionToken`]: a token is a lower bound on what a session must see, whereas a cursor
/// names exactly the updates that the subscriber has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct WatchCursor {
    seen: SessionToken,
    answer: u64,
    signature: Signature,
    last_key: Option<String>,
}

impl WatchCursor {
    /// Returns the token of a session that has seen the notification.
    pub fn session(&self) -> &SessionToken {
        &self.seen
    }

    /// Returns false while a subscriber that keeps a copy waits for further pages. A subscription that
    /// resumes from such a cursor continues with these pages.
    pub fn is_complete(&self) -> bool {
        self.last_key.is_none()
    }

    pub(crate) fn new(codec: Codec, point: &ResumePoint) -> Self {
        let claim = Claim::new(codec.secret, &point.ts).in_timeline(codec.timeline);
        let seen = SessionToken::from_claims(codec.cluster, &[claim]);
        let last_key = point.last_key.clone();
        Self { seen, answer: point.answer, signature: point.sign(codec.secret), last_key }
    }

    /// Decodes the cursor without verifying it. Returns its content, and the proof to pass to
    /// [`ResumePoint::is_issued_with`].
    pub(crate) fn open(&self, codec: Codec) -> Result<(ResumePoint, u128), SessionError> {
        let mut claims = self.seen.claims(codec)?;
        let claim = claims.pop().unwrap_or_else(|| Claim::new(None, &codec.membership.zero()));
        if !claims.is_empty() {
            return Err(SessionError::NotAPosition);
        }

        let last_key = self.last_key.clone();
        let point = ResumePoint { ts: claim.ts().clone(), answer: self.answer, last_key };
        Ok((point, proof(&claim, self.signature)))
    }
}

/// Condenses the signatures of a cursor, so that they fit into a poll.
fn proof(claim: &Claim, signature: Signature) -> u128 {
    if !claim.is_signed() && signature == 0 {
        return 0;
    }

    let mut digest = Sha256::new_with_prefix(claim.identity());
    digest.update(claim.signature().to_le_bytes());
    digest.update(signature.to_le_bytes());
    u128::from_le_bytes(*digest.finalize().first_chunk().expect("a digest has 32 bytes"))
}

/// The content of a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ResumePoint {
    /// The value timestamp of the replica that sent the last notification.
    pub ts: Timestamp,
    /// The digest of the answer in the last notification.
    pub answer: u64,
    /// The key at which the subscriber's local copy ends, if further pages follow. It is not signed, because
    /// a subscriber that forges it harms only its own copy.
    pub last_key: Option<String>,
}

impl ResumePoint {
    /// Returns whether the proof `given` shows that the cluster with this secret has issued this resume
    /// point.
    ///
    /// The cursor before all updates needs no signature, because a new cluster has no secret at first.
    pub fn is_issued_with(&self, secret: Option<ClusterSecret>, given: u128) -> bool {
        given == 0 && self.ts.weight() == 0
            || secret.is_some() && given == proof(&Claim::new(secret, &self.ts), self.sign(secret))
    }

    fn sign(&self, secret: Option<ClusterSecret>) -> Signature {
        sign(secret, &self.ts, Some(self.answer))
    }
}

/// Returns a short digest of an answer, the same at every replica.
pub(crate) fn digest(answer: &ErasedAnswer) -> u64 {
    // An answer that cannot be encoded cannot be sent either.
    let bytes = answer.encode().unwrap_or_default();
    let digest = Sha256::digest(&bytes);
    u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// The session, a hyphen, the digest of the answer, and the signature. An incomplete cursor continues with a
/// hyphen and its last key in hexadecimal digits.
impl fmt::Display for WatchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}{:032x}", self.seen, self.answer, self.signature)?;
        let Some(key) = &self.last_key else { return Ok(()) };
        f.write_str("-")?;
        key.bytes().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl FromStr for WatchCursor {
    type Err = SessionError;

    fn from_str(text: &str) -> Result<Self, SessionError> {
        let (seen, rest) = text.split_once('-').ok_or(SessionError::NotAPosition)?;
        let (rest, last_key) = match rest.split_once('-') {
            Some((rest, key)) => (rest, Some(parse_key(key).ok_or(SessionError::NotAPosition)?)),
            None => (rest, None),
        };

        let (answer, signature) = rest.split_at_checked(16).ok_or(SessionError::NotAPosition)?;
        let signature =
            u128::from_str_radix(signature, 16).map_err(|_| SessionError::NotAPosition)?;
        let answer = u64::from_str_radix(answer, 16).map_err(|_| SessionError::NotAPosition)?;
        Ok(Self { seen: seen.parse()?, answer, signature, last_key })
    }
}

fn parse_key(digits: &str) -> Option<String> {
    let byte = |at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
    let bytes: Vec<_> = (0..digits.len()).step_by(2).map(byte).collect::<Option<_>>()?;
    String::from_utf8(bytes).ok().filter(|key| key.len() <= KEY_BYTES_MAX)
}

impl From<WatchCursor> for String {
    fn from(cursor: WatchCursor) -> Self {
        cursor.to_string()
    }
}

impl TryFrom<String> for WatchCursor {
    type Error = SessionError;

    fn try_from(text: String) -> Result<Self, SessionError> {
        text.parse()
    }
}
