//! Errors of decoding and encoding.

use crate::{encoding::DataError, protocol::ServiceTypes};
use std::fmt;

/// Why received bytes are invalid. They changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DecodeError {
    /// Longer than any datagram that we send.
    TooLong,
    /// Shorter than a header.
    TooShort,
    /// The bytes are not a chinwag datagram.
    Magic,
    /// The protocol version is not supported.
    Version,
    /// The datagram belongs to a cluster with another name, service or size.
    Cluster,
    /// The datagram has data of another version of the service, which this version cannot read.
    ServiceVersion,
    /// The sender has the same version of the service, but other types.
    Types {
        /// The types of the sender.
        theirs: ServiceTypes,
        /// The types of this program.
        ours: ServiceTypes,
    },
    /// The kind of datagram is unknown.
    Kind,
    /// The sender is not a member of the cluster, or may not send this kind of datagram.
    Sender,
    /// The data is truncated or has an invalid encoding.
    Malformed,
    /// An operation, a query or an answer does not fit the types of the service.
    Data,
    /// Extra bytes follow the message.
    Trailing,
    /// A count or number beyond [`COUNT_MAX`](super::COUNT_MAX).
    Count,
    /// A record that no replica can have made.
    Record,
    /// Records that do not ascend.
    Order,
    /// A timestamp table that does not have one row for each replica.
    Table,
    /// An update that acknowledges itself or later requests.
    Acknowledged,
}

impl DecodeError {
    /// Returns a short label for counters.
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
            Self::Malformed | Self::Data => "malformed",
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

/// The reason why a message cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EncodeError {
    /// The encoded message exceeds the size limit.
    TooLarge {
        /// The size of the message, in bytes.
        bytes: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The service's own encoding failed.
    Service(DataError),
}

impl fmt::Display for EncodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLarge { bytes, limit } => {
                write!(f, "it takes {bytes} bytes, and the limit is {limit}")
            }
            Self::Service(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for EncodeError {}
