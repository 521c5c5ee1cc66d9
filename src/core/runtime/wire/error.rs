//! Why bytes cannot be read, or something cannot be written.

use crate::ServiceTypes;
use std::fmt;

/// Why received bytes are invalid. They changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DecodeError {
    /// Longer than any datagram that we send.
    TooLong,
    /// Shorter than a header.
    TooShort,
    /// Not ours at all.
    Magic,
    /// Of a version that this program does not speak.
    Version,
    /// Of another cluster, or of one with another service or size.
    Cluster,
    /// With data of another version of the service, which this version cannot read.
    ServiceVersion,
    /// From a replica with the same version of the service, but with other types.
    Types {
        /// The types of the sender.
        theirs: ServiceTypes,
        /// The types of this program.
        ours: ServiceTypes,
    },
    /// Of a kind that this version does not have.
    Kind,
    /// From a sender that the cluster does not have, or that may not send this.
    Sender,
    /// Ends early, or is not the encoding of anything.
    Malformed,
    /// Goes on after its end.
    Trailing,
    /// A count or number beyond [`COUNT_MAX`](super::COUNT_MAX).
    Count,
    /// A record that no replica can have made.
    Record,
    /// Records that do not ascend.
    Order,
    /// A timestamp table that has not one row for each replica.
    Table,
    /// An update that acknowledges itself or later requests.
    Acknowledged,
}

impl DecodeError {
    /// In a few words, for counters.
    pub fn reason(self) -> &'static str {
        match self {
            Self::TooLong => "longer than a datagram",
            Self::TooShort => "shorter than a header",
            Self::Magic => "not a chinwag datagram",
            Self::Version => "of another version",
            Self::Cluster => "of another cluster",
            Self::ServiceVersion => "of another version of the service",
            Self::Types { .. } => "of the same version of the service with other types",
            Self::Kind => "of an unknown kind",
            Self::Sender => "from a sender that may not send it",
            Self::Malformed => "malformed",
            Self::Trailing => "followed by something",
            Self::Count => "a count beyond the limit",
            Self::Record => "an impossible record",
            Self::Order => "records out of order",
            Self::Table => "a table of another size",
            Self::Acknowledged => "acknowledges the future",
        }
    }
}

impl fmt::Display for DecodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.reason())
    }
}

impl std::error::Error for DecodeError {}

/// Why something cannot be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodeError {
    /// It takes more bytes than there are.
    TooLarge {
        /// That it takes.
        bytes: usize,
        /// That there are.
        limit: usize,
    },
    /// The service's own encoding failed.
    Service,
}

impl fmt::Display for EncodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { bytes, limit } => {
                write!(f, "it takes {bytes} bytes, and the limit is {limit}")
            }
            Self::Service => f.write_str("the service's types cannot be encoded"),
        }
    }
}

impl std::error::Error for EncodeError {}
