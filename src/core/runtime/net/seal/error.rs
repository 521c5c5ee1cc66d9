//! The reasons for dropping a sealed datagram.

use std::fmt;

/// Why a sealed datagram was dropped. Nothing was changed by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SealError {
    /// It is not sealed.
    Plain,
    /// It is too long or too short.
    Length,
    /// It names a key that is not in the ring.
    UnknownKey,
    /// It was changed, or sealed with another key, for another cluster, or by someone of another kind.
    Forged,
    /// It was received before, or it is older than the replay window.
    Replayed,
    /// The holder of this key must not send this message.
    NotAllowed,
    /// It was sent to an earlier start of this process, or by another address than it claims; the sender was
    /// asked to prove the address.
    Unproved,
    /// It is for another process.
    NotForUs,
    /// It is one of our own.
    Mine,
    /// To send: there is no key, or the receiver never asked for anything.
    Unsealable,
}

impl SealError {
    /// In a few words, for counters.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Plain => "not encrypted",
            Self::Length => "invalid length",
            Self::UnknownKey => "unknown key",
            Self::Forged => "authentication failed",
            Self::Replayed => "replayed",
            Self::NotAllowed => "key not permitted",
            Self::Unproved => "unvalidated address",
            Self::NotForUs => "wrong receiver",
            Self::Mine => "sent by this process",
            Self::Unsealable => "encryption failed",
        }
    }
}

impl fmt::Display for SealError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}
