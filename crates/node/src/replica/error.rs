//! The reasons for which a [`Host`](super::Host), and with it the replica, stops.
//!
//! A *timeline* is one history of the cluster. Each restore from a backup begins a new one.

use crate::{storage::StorageError, wire::StateError};
use chinwag_proto::{causal::ReplicaId, membership::MemberName};
use std::{fmt, net::SocketAddr};

/// The planned end of a host, which handles no further input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// This member has left the cluster, as an operator has asked. The other members have all of its updates.
    Left,
    /// This read replica has joined the cluster under the given name, and must restart as a member.
    Joined(MemberName),
}

/// The reason why a host has failed. No message that it has sent depends on a change that is not durable.
#[derive(Debug, thiserror::Error)]
pub enum HostError {
    /// The storage failed.
    #[error(transparent)]
    Storage(StorageError),
    /// The replica's state cannot be encoded, decoded or replayed.
    #[error(transparent)]
    State(#[from] StateError),
    /// The service uses the compact encoding, but the structure of the named part of its types is unknown.
    #[error(
        "the structure of `{0}` is unknown, so the compact encoding could misread it. Remove \
         `Service::ENCODING` to use the self-describing encoding"
    )]
    OpaqueType(String),
    /// A peer says that an operator has removed this replica from the cluster in its absence.
    #[error(
        "this replica was removed as lost, according to {peer:?}, and must not serve. `chinwag dump` shows \
         the updates in its data directory. To make it a member again, start it with --join and an empty \
         directory"
    )]
    Removed {
        /// The peer.
        peer: MemberName,
    },
    /// The cluster has revoked the key of this replica.
    #[error(
        "the key of this replica is revoked. Use `chinwag keys issue` to create one with a new name"
    )]
    KeyRevoked,
    /// The key of this replica belongs to the named other member.
    #[error(
        "this key belongs to {0}, and is revoked when that member is removed. Use `chinwag keys \
         issue` to create one with a new name"
    )]
    KeyInUse(MemberName),
    /// A joining replica could not be reached at its address by a quorum of the members.
    #[error(
        "the members {by:?} do not reach this replica at {address}, so it has not joined. Check that they \
         run and can resolve this address, and correct --listen or --advertise"
    )]
    Unreached {
        /// The address.
        address: String,
        /// The members from which no probe has arrived.
        by: Vec<MemberName>,
    },
    /// A peer knows that this replica has held updates which it does not hold now: it has lost state, and
    /// must not continue under its old identity.
    #[error(
        "state was lost: a peer knows that this replica had the updates of {origin:?} up to number {known}, \
         but it has them only up to {remembered}. The data directory is an old copy. Put back the newest \
         copy; if there is none, run `chinwag remove` for this member, and let it --join with an empty \
         directory"
    )]
    StateLost {
        /// The replica that accepted the updates.
        origin: ReplicaId,
        /// The sequence number up to which this replica had these updates, at least.
        known: u64,
        /// The sequence number up to which this replica has them now.
        remembered: u64,
    },
    /// A peer holds different updates under this replica's sequence numbers. So some process has accepted
    /// updates while running on an old copy of this replica's data directory.
    #[error(
        "state was lost: {peer:?} has other updates of this replica under the same numbers, because this \
         replica has run with an old copy of its data directory. Keep this directory: `chinwag dump` shows \
         its updates. Put back the newest copy; if there is none, run `chinwag remove` for this member, and \
         let it --join with an empty directory"
    )]
    NumbersReused {
        /// The peer.
        peer: MemberName,
    },
    /// The cluster was restored from a backup, and continues in a new timeline without this replica.
    #[error(
        "the cluster was restored at {address}, and this member of the earlier timeline cannot reach a \
         quorum. Keep its data directory, which may have further updates: `chinwag dump` shows them. Start \
         it with an empty directory and --join {address}. If the restore was a mistake, stop that replica \
         instead"
    )]
    Superseded {
        /// The address of a current member.
        address: String,
    },
    /// This read replica has updates that its cluster has lost, and installing a snapshot would destroy them.
    #[error(
        "this replica has updates that its cluster has lost in a restore or with a removed member, so it \
         keeps its data directory. `chinwag dump` shows them. To continue, start it with an empty directory"
    )]
    HoldsLostUpdates,
    /// A peer has received votes on ordered updates that this replica has forgotten.
    #[error(
        "state was lost: {peer:?} has votes of this replica that its data directory lacks, so the \
         directory is an old copy. Put back the newest copy; if there is none, run \
         `chinwag remove` for this member, and let it --join with an empty directory"
    )]
    VotesLost {
        /// The peer.
        peer: MemberName,
    },
    /// Another process serves as this replica, usually with a copy of its data directory.
    #[error(fmt = fmt_second_process)]
    SecondProcess {
        /// The peer that receives messages from both processes.
        peer: MemberName,
        /// The address of the other process, as the peer sees it.
        other: Option<SocketAddr>,
    },
    /// This replica has no data, and a member of another cluster with the same name has some.
    #[error(
        "a cluster with this name has data, and its member at {from} expects a peer here. This data \
         directory belongs to a second, empty one. Delete it, and start with --join {from}"
    )]
    OtherCluster {
        /// The address of that member.
        from: SocketAddr,
    },
}

impl From<StorageError> for HostError {
    fn from(error: StorageError) -> Self {
        match error {
            StorageError::State(error) => Self::State(error),
            error => Self::Storage(error),
        }
    }
}

fn fmt_second_process(
    peer: &MemberName,
    other: &Option<SocketAddr>,
    f: &mut fmt::Formatter<'_>,
) -> fmt::Result {
    f.write_str("another process already serves as this replica")?;
    if let Some(address) = other {
        write!(f, ": {peer:?} reaches it at {address}")?;
    }
    f.write_str(
        ". Give each replica its own directory. If this data directory is a copy, delete it; \
         if the other one is, stop that process first",
    )
}
