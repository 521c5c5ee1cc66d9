//! The reasons for dropping an encrypted datagram.

use std::fmt;

/// Why an encrypted datagram was dropped. Nothing was changed by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SealError {
    /// The datagram is not encrypted.
    Plain,
    /// The datagram is too long or too short.
    Length,
    /// The datagram names a key that is not in the ring.
    UnknownKey,
    /// The datagram was changed, or encrypted for another key, cluster or direction.
    Forged,
    /// The datagram was received before, or it is older than the replay window.
    Replayed,
    /// The holder of this key must not send this message.
    NotAllowed,
    /// The datagram was sent to an earlier start of this process, or from an address that is not validated.
    /// The sender was asked to validate its address.
    UnvalidatedAddress,
    /// The datagram is for another process.
    NotForUs,
    /// This process sent the datagram itself.
    Mine,
    /// An outgoing datagram cannot be encrypted: there is no key, or the receiving client has sent no
    /// request.
    EncryptionFailed,
}

impl SealError {
    /// Returns a short label for counters.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Plain => "not encrypted",
            Self::Length => "invalid length",
            Self::UnknownKey => "unknown key",
            Self::Forged => "authentication failed",
            Self::Replayed => "replayed",
            Self::NotAllowed => "key not permitted",
            Self::UnvalidatedAddress => "unvalidated address",
            Self::NotForUs => "wrong receiver",
            Self::Mine => "sent by this process",
            Self::EncryptionFailed => "encryption failed",
        }
    }
}

impl fmt::Display for SealError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}
