//! The cursor from which a subscriber resumes. It records which updates the subscriber has seen and a digest
//! of its last answer, and is signed by the cluster.
//!
//! A subscriber can keep a *local copy* of the data that it watches. If that data is large, it arrives in
//! several *pages*, and the cursor also records the last key so far. `poll.rs` carries the cursor to a
//! replica.

use crate::{
    protocol::ErasedAnswer,
    wire::{Claim, Codec, SessionError, SessionToken, Signature, Signer, TokenTime},
};
use chinwag_proto::{
    causal::Timestamp,
    membership::{ClusterSecret, Timeline},
    storage::KEY_BYTES_MAX,
};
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
        let claim = Claim::new(&point.ts).in_timeline(codec.timeline).signed(codec.secret);
        let seen = SessionToken::from_claims(codec.cluster, &[claim]);
        let last_key = point.last_key.clone();
        Self { seen, answer: point.answer, signature: point.sign(codec.secret), last_key }
    }

    /// Decodes the cursor without verifying it. Returns its content, and the proof to pass to
    /// [`ResumePoint::is_issued_with`].
    pub(crate) fn open(&self, codec: Codec) -> Result<(ResumePoint, CursorProof), SessionError> {
        let mut claims = self.seen.claims(codec)?;
        let claim = claims.pop().unwrap_or_else(|| Claim::new(&codec.membership.zero()));
        if !claims.is_empty() || claim.period() != 0 || claim.time() != TokenTime::default() {
            return Err(SessionError::NotACursor);
        }

        let last_key = self.last_key.clone();
        let point = ResumePoint { ts: claim.ts().clone(), answer: self.answer, last_key };
        Ok((point, CursorProof::new(&claim, self.signature)))
    }
}

/// The parts of a cursor that a replica needs to verify its content. The default stands for no signature.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CursorProof {
    /// The timeline of the cursor's token.
    pub timeline: Timeline,
    /// The signatures, condensed so that they fit into a poll.
    pub digest: u128,
}

impl CursorProof {
    fn new(claim: &Claim, signature: Signature) -> Self {
        if !claim.is_signed() && signature == 0 {
            return Self::default();
        }

        let mut digest = Sha256::new_with_prefix(claim.identity());
        digest.update(claim.signature().to_le_bytes());
        digest.update(signature.to_le_bytes());
        let digest = *digest.finalize().first_chunk().expect("a digest has 32 bytes");
        Self { timeline: claim.timeline(), digest: u128::from_le_bytes(digest) }
    }
}

/// The content of a cursor.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct ResumePoint {
    /// The value timestamp of the replica that sent the last notification.
    pub ts: Timestamp,
    /// The digest of the answer in the last notification.
    pub answer: u64,
    /// The key at which the subscriber's local copy ends, if further pages follow.
    pub last_key: Option<String>,
}

impl ResumePoint {
    /// Returns whether the proof `given` shows that the cluster with this secret has issued this resume
    /// point.
    ///
    /// The cursor before all updates needs no signature, because a new cluster has no secret at first.
    pub fn is_issued_with(&self, secret: Option<ClusterSecret>, given: CursorProof) -> bool {
        let claim = || Claim::new(&self.ts).in_timeline(given.timeline).signed(secret);
        (given == CursorProof::default() && self.ts.weight() == 0)
            || (secret.is_some() && given == CursorProof::new(&claim(), self.sign(secret)))
    }

    fn sign(&self, secret: Option<ClusterSecret>) -> Signature {
        let Self { ts, answer, last_key } = self;
        let fields: [&[u8]; 4] = [
            b"cursor",
            &answer.to_le_bytes(),
            &[last_key.is_some().into()],
            last_key.as_deref().unwrap_or_default().as_bytes(),
        ];
        secret.map_or(0, |secret| Signer::default().sign(secret, &fields, ts))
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
        let (seen, rest) = text.split_once('-').ok_or(SessionError::NotACursor)?;
        let (rest, last_key) = match rest.split_once('-') {
            Some((rest, key)) => (rest, Some(parse_key(key).ok_or(SessionError::NotACursor)?)),
            None => (rest, None),
        };

        let (answer, signature) = rest.split_at_checked(16).ok_or(SessionError::NotACursor)?;
        let signature =
            u128::from_str_radix(signature, 16).map_err(|_| SessionError::NotACursor)?;
        let answer = u64::from_str_radix(answer, 16).map_err(|_| SessionError::NotACursor)?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{replica::fixtures::COUNTER, wire::ClusterId};
    use chinwag_proto::membership::Membership;

    const SECRET: ClusterSecret = ClusterSecret { identity: [1; 8], key: [2; 16] };

    fn codec() -> Codec {
        let timeline = Timeline { start: 2, random: 3 };
        Codec {
            secret: Some(SECRET),
            timeline,
            ..Codec::new(ClusterId(7), Membership::new(1), COUNTER)
        }
    }

    /// Returns each text that differs in one hexadecimal digit, apart from those of the prefix `cw`.
    fn edits(text: &str) -> impl Iterator<Item = String> {
        let places = (2..text.len()).filter(|at| &text[*at..=*at] != "-");
        let all = places.flat_map(move |at| {
            (0..16).map(move |digit| format!("{}{digit:x}{}", &text[..at], &text[at + 1..]))
        });
        all.filter(move |edited| edited != text)
    }

    #[test]
    fn every_edit_of_a_token_is_refused() {
        let time = TokenTime { ms: 5, is_for_update: true };
        let claim = Claim::new(&Timestamp::from_iter([6])).in_timeline(codec().timeline);
        let claim = claim.in_period(4).with_time(time).signed(Some(SECRET));
        let text = SessionToken::from_claims(codec().cluster, &[claim]).to_string();
        let is_accepted = |text: &String| {
            let claims = text.parse::<SessionToken>().and_then(|token| token.claims(codec()));
            let is_genuine = |claim: &Claim| claim.verify(&Signer::default(), SECRET).is_ok();
            claims.is_ok_and(|claims| claims.iter().all(is_genuine))
        };

        assert!(is_accepted(&text));
        assert_eq!(edits(&text).find(is_accepted), None);
    }

    #[test]
    fn every_edit_of_a_cursor_is_refused() {
        let point =
            ResumePoint { ts: Timestamp::from_iter([6]), answer: 8, last_key: Some("k".into()) };
        let cursor = WatchCursor::new(codec(), &point);
        let is_accepted = |text: &String| {
            let opened = text.parse::<WatchCursor>().and_then(|cursor| cursor.open(codec()));
            opened.is_ok_and(|(point, proof)| point.is_issued_with(Some(SECRET), proof))
        };

        let claim = cursor.seen.claims(codec()).unwrap().remove(0).in_period(4);
        let seen = SessionToken::from_claims(codec().cluster, &[claim]);
        let with_period = WatchCursor { seen, ..cursor.clone() }.to_string();
        let completed = WatchCursor { last_key: None, ..cursor.clone() }.to_string();

        let text = cursor.to_string();
        assert!(is_accepted(&text));
        assert_eq!(edits(&text).chain([with_period, completed]).find(is_accepted), None);
    }
}
