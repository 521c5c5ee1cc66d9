//! Errors of decoding and encoding.

use chinwag_proto::{
    service::{ServicePanic, ServiceTypes},
    storage::encoding::DataError,
};

/// The reason why received bytes were rejected. Rejected bytes have no effect on the replica's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
#[error("{}", self.reason())]
pub enum DecodeError {
    /// The message exceeds the size limit for its kind.
    TooLong,
    /// The bytes end within a field of fixed size.
    TooShort,
    /// The message belongs to a cluster with another name or service.
    Cluster,
    /// The message has data of another version of the service, which this version cannot read.
    ServiceVersion,
    /// The sender has the same version of the service, but other types.
    Types {
        /// The types of the sender.
        theirs: ServiceTypes,
        /// The types of this program.
        ours: ServiceTypes,
    },
    /// The kind of a change in the journal is unknown.
    Kind,
    /// The sender is not a member of the cluster, or may not send this kind of message.
    Sender,
    /// The data is truncated or has an invalid encoding.
    Malformed,
    /// An operation, a query or an answer does not fit the types of the service.
    Data,
    /// Extra bytes follow the message.
    Trailing,
    /// A count or number beyond [`COUNT_MAX`](super::COUNT_MAX).
    Count,
    /// A record, proposal or configuration is one that no correct replica could have produced.
    Record,
    /// The records are not in strictly ascending order.
    Order,
    /// A timestamp table has the wrong size, or a row that is ahead of its sender's timestamp.
    Table,
    /// An update that acknowledges itself or later requests.
    Acknowledged,
}

impl DecodeError {
    /// Returns a short label for counters.
    pub fn reason(self) -> &'static str {
        match self {
            Self::TooLong => "longer than allowed",
            Self::TooShort => "truncated",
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

/// The reason why a message cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EncodeError {
    /// The encoded message exceeds the size limit.
    #[error("it takes {bytes} bytes, and the limit is {limit}")]
    TooLarge {
        /// The size of the message, in bytes.
        bytes: usize,
        /// The limit, in bytes.
        limit: usize,
    },
    /// The service's own encoding failed.
    #[error(transparent)]
    Service(DataError),
}

/// Why the state of a replica cannot be encoded, decoded or replayed.
#[derive(Debug, thiserror::Error)]
pub enum StateError {
    /// The service cannot decode the stored data.
    #[error(
        "the {what} is intact, but this service cannot decode it: {reason}. If a type was changed, undo \
         the change, or increase `Service::VERSION` and write a migration"
    )]
    Unreadable {
        /// The unreadable part.
        what: &'static str,
        /// Where decoding failed, and why.
        reason: String,
    },
    /// The program declares the stored version as compatible, but its types have changed by more than
    /// additions.
    #[error(
        "the data were written by {service} {version}, which `Service::COMPATIBLE_SINCE` includes, but \
         {change}. Correct the type, or write a migration"
    )]
    Incompatible {
        /// The service's name.
        service: &'static str,
        /// The version of the data.
        version: u32,
        /// The first change that is not a pure addition.
        change: String,
    },
    /// The program has other types for a version of the service than the stored data.
    #[error(
        "the data were written by {service} {version}, and this program has other types for that \
         version: {change}. Undo the change, or make it in a new `Service::VERSION` with a migration"
    )]
    ChangedTypes {
        /// The service's name.
        service: &'static str,
        /// The version of the data.
        version: u32,
        /// The first place that differs.
        change: String,
    },
    /// The stored data belongs to another version of the service.
    #[error(
        "the data were written by {service} {found}, and this is {service} {expected}, which cannot \
         read them. Use a program of version {found}{}",
        if found < expected { ", or return a migration in `Service::migrations`" } else { "" }
    )]
    OtherVersion {
        /// The service's name.
        service: &'static str,
        /// The version of the data.
        found: u32,
        /// The version of the service.
        expected: u32,
    },
    /// The service's data cannot be encoded, or cannot be decoded again.
    #[error("the data cannot be stored and read again: {0}")]
    Unwritable(DataError),
    /// Code outside the service panicked. No change of this batch is durable.
    #[error(
        "the program panicked: {reason:?}. The stored data are intact. If the panic comes from the \
         service, correct it first; then try again"
    )]
    Panicked {
        /// The message of the panic, at most [`PANIC_TEXT_MAX`](chinwag_proto::service::PANIC_TEXT_MAX)
        /// bytes.
        reason: String,
    },
    /// A restore applies all stored updates, and the service panicked on one of them.
    #[error("{0}. Nothing was changed. Correct the service, and try again")]
    ServiceFailed(ServicePanic),
}
