//! Why a host stops.

use crate::{
    encoding::DataError,
    protocol::{ReplicaId, ServicePanic},
    storage::StorageError,
};
use std::{fmt, net::SocketAddr};

/// Why a host stops. Nothing was sent that is not durable.
#[derive(Debug)]
pub enum HostError {
    /// The storage failed.
    Storage(StorageError),
    /// The service cannot decode the stored data.
    Unreadable {
        /// The unreadable part.
        what: &'static str,
        /// The place and the problem.
        why: String,
    },
    /// The program has other types for a version of the service than the stored data.
    ChangedTypes {
        /// The service's name.
        service: &'static str,
        /// The version of the data.
        version: u32,
        /// The first place that differs.
        change: String,
    },
    /// The service has the compact encoding, but its schema is opaque at this place.
    OpaqueType(String),
    /// The stored data belongs to another version of the service.
    OtherVersion {
        /// The service's name.
        service: &'static str,
        /// The version of the data.
        found: u32,
        /// The version of the service.
        expected: u32,
    },
    /// The service's data cannot be encoded, or cannot be decoded again.
    Unwritable(DataError),
    /// A peer says that this replica was replaced by another one.
    Replaced,
    /// This replica was restored from a backup, and a peer was not restored together with it.
    RestoredApart {
        /// The peer.
        peer: ReplicaId,
        /// The peer was restored from the same backup, but at another time: it is in service already.
        same_backup: bool,
    },
    /// A peer knows that this replica has held updates which it does not hold now: it has lost state, and
    /// must not continue under its old identity.
    StateLost {
        /// The replica that accepted the updates.
        origin: ReplicaId,
        /// The number of these updates that this replica had, at least.
        known: u64,
        /// The number of these updates that this replica has now.
        remembered: u64,
    },
    /// A peer has other updates of this replica under the same numbers: this replica, or a copy of it, has
    /// accepted updates with an old copy of the data directory.
    NumbersReused {
        /// The peer.
        peer: ReplicaId,
    },
    /// A peer has received votes on ordered updates that this replica has forgotten.
    VotesLost {
        /// The peer.
        peer: ReplicaId,
    },
    /// Another process serves as this replica, usually with a copy of its data directory.
    SecondProcess {
        /// The peer that receives datagrams from both processes.
        peer: ReplicaId,
        /// The address of the other process, as the peer sees it.
        other: Option<SocketAddr>,
    },
    /// A peer has recorded another data directory for this replica.
    OtherDirectory {
        /// The peer.
        peer: ReplicaId,
        /// The address of the peer.
        from: SocketAddr,
        /// Other peers accept this data directory.
        accepted: bool,
    },
    /// Code outside the service panicked. No change of this batch is durable.
    Panicked {
        /// The message of the panic, at most [`PANIC_TEXT_MAX`](crate::protocol::PANIC_TEXT_MAX) bytes.
        why: String,
    },
    /// A restore applies all stored updates, and the service panicked on one of them.
    ServiceFailed(ServicePanic),
}

impl fmt::Display for HostError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Storage(error) => error.fmt(f),
            Self::Unreadable { what, why } => write!(
                f,
                "the {what} is intact, but this service cannot decode it: {why}. If a type was changed, undo \
                 the change, or increase `Service::VERSION` and write a migration"
            ),
            Self::ChangedTypes { service, version, change } => write!(
                f,
                "the data were written by {service} {version}, and this program has other types for that \
                 version: {change}. Undo the change, or make it in a new `Service::VERSION` with a migration"
            ),
            Self::OpaqueType(place) => write!(
                f,
                "the structure of `{place}` is unknown, so the compact encoding could misread it. Remove \
                 `Service::ENCODING` to use the self-describing encoding"
            ),
            Self::OtherVersion { service, found, expected } => write!(
                f,
                "the data were written by {service} {found}, and this is {service} {expected}, which cannot \
                 read them. Use a program of version {found}, or return a migration in `Service::migrations`"
            ),
            Self::Unwritable(why) => write!(f, "the data cannot be stored and read again: {why}"),
            Self::Replaced => f.write_str(
                "this replica was replaced: a peer says that another one has its place. Its \
                 directory is of no use any more, and it must not serve",
            ),
            Self::RestoredApart { peer, same_backup: true } => write!(
                f,
                "this replica was restored, but {peer:?} has served since an earlier restore. One \
                 that is lost again cannot be restored beside the others: replace it with `chinwag replace`"
            ),
            Self::RestoredApart { peer, same_backup: false } => write!(
                f,
                "this replica was restored from a backup, and {peer:?} was not restored from the \
                 same one. Restore all replicas from one backup, each into an empty data directory"
            ),
            Self::StateLost { origin, known, remembered } => write!(
                f,
                "state was lost: a peer knows that this replica had {known} updates of \
                 {origin:?}, but it has {remembered}. The data directory was wiped or is an old \
                 copy. Put back the newest copy; if there is none, use `chinwag replace`"
            ),
            Self::NumbersReused { peer } => write!(
                f,
                "state was lost: {peer:?} has other updates of this replica under the same numbers, because \
                 an old copy of the data directory has served. Keep this directory: `chinwag dump` shows \
                 its updates. Put back the newest copy; if there is none, use `chinwag replace`"
            ),
            Self::VotesLost { peer } => write!(
                f,
                "state was lost: {peer:?} has votes of this replica that its data directory lacks, so the \
                 directory is an old copy. Put back the newest copy; if there is none, use `chinwag replace`"
            ),
            Self::SecondProcess { peer, other } => {
                write!(f, "another process already serves as this replica")?;
                other
                    .iter()
                    .try_for_each(|address| write!(f, ": {peer:?} reaches it at {address}"))?;
                f.write_str(
                    ". Give each replica its own `replica.id`. If this data directory is a copy, delete it; \
                     if the other one is, stop that process first",
                )
            }
            Self::OtherDirectory { peer, from, accepted: true } => write!(
                f,
                "{peer:?} at {from} knows another data directory under this number, but other peers accept \
                 this one. This address probably belongs to another cluster: correct `replicas`"
            ),
            Self::OtherDirectory { peer, from, accepted: false } => write!(
                f,
                "{peer:?} at {from} knows another data directory under this number, and this one is new. If \
                 the old directory was lost, put back its newest copy, or give its place to a new replica \
                 with `chinwag replace`. If {from} belongs to another cluster, correct `replicas` instead"
            ),
            Self::Panicked { why } => write!(
                f,
                "the program panicked: {why:?}. The stored data are intact. If the panic comes from the \
                 service, correct it first; then try again"
            ),
            Self::ServiceFailed(panic) => {
                write!(f, "{panic}. Nothing was changed. Correct the service, and try again")
            }
        }
    }
}

impl std::error::Error for HostError {}

impl From<StorageError> for HostError {
    fn from(error: StorageError) -> Self {
        Self::Storage(error)
    }
}
