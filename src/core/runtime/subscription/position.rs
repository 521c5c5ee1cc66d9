//! The position of a subscriber: which updates it has seen, and the answer that it got last.

use crate::{
    Service, Timestamp,
    runtime::{Codec, SessionError, SessionToken},
};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::{fmt, str::FromStr};

/// The position of a subscriber after a notification, as one word.
///
/// A position is valid at every replica, and stays valid as long as the replica has the later updates. It is
/// more than a [`SessionToken`]: a session covers the updates that it depends on, and a position exactly
/// those that the subscriber has received.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Position {
    seen: SessionToken,
    answer: u64,
}

impl Position {
    /// Returns the token of a session that has seen the notification.
    pub fn session(&self) -> &SessionToken {
        &self.seen
    }

    pub(in crate::runtime) fn new(codec: Codec, place: &Place) -> Self {
        Self { seen: SessionToken::new(codec.cluster, &place.ts), answer: place.answer }
    }

    /// Returns the place if the position belongs to this cluster, or to this cluster before a replacement.
    pub(in crate::runtime) fn open(
        &self,
        codec: Codec,
        earlier: &[Codec],
    ) -> Result<Place, SessionError> {
        Ok(Place { ts: self.seen.open(codec, earlier)?, answer: self.answer })
    }
}

/// The content of a position.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::runtime) struct Place {
    /// The value timestamp of the replica that sent the last notification.
    pub ts: Timestamp,
    /// The digest of the answer in it.
    pub answer: u64,
}

/// Returns a short digest of an answer, the same at every replica.
pub(in crate::runtime) fn digest<S: Service>(answer: &S::Answer) -> u64 {
    // An answer that cannot be encoded cannot be sent either.
    let bytes = crate::encoding::encode::<S, _>(answer).unwrap_or_default();
    let digest = Sha256::digest(&bytes);
    u64::from_le_bytes(*digest.first_chunk().expect("a digest has 32 bytes"))
}

/// The session, a hyphen, and the digest of the answer.
impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:x}", self.seen, self.answer)
    }
}

impl FromStr for Position {
    type Err = SessionError;

    fn from_str(text: &str) -> Result<Self, SessionError> {
        let (seen, answer) = text.split_once('-').ok_or(SessionError::NotAPosition)?;
        let answer = u64::from_str_radix(answer, 16).map_err(|_| SessionError::NotAPosition)?;
        Ok(Self { seen: seen.parse()?, answer })
    }
}

impl From<Position> for String {
    fn from(position: Position) -> Self {
        position.to_string()
    }
}

impl TryFrom<String> for Position {
    type Error = SessionError;

    fn try_from(text: String) -> Result<Self, SessionError> {
        text.parse()
    }
}
