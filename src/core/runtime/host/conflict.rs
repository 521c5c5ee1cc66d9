//! Disagreements about the identity of a replica, as operators see them.

use crate::ReplicaId;
use serde::{Deserialize, Serialize};

/// Why a replica refuses a peer, or is refused by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conflict {
    /// The peer uses a different data directory than at the first contact.
    OtherDirectory,
    /// A process with a copy of the peer's data directory runs beside the peer.
    SecondProcess,
    /// The peer has recorded another data directory under the number of this replica.
    RefusedDirectory,
    /// The peer hears another process that has a copy of this replica's data directory.
    RefusedProcess,
}

impl Conflict {
    /// A word for the labels of metrics.
    pub fn reason(self) -> &'static str {
        match self {
            Self::OtherDirectory => "other_data_directory",
            Self::SecondProcess => "second_process",
            Self::RefusedDirectory => "refused_data_directory",
            Self::RefusedProcess => "refused_process",
        }
    }

    /// The problem and its remedy, for the log and `chinwag doctor`.
    pub fn explain(self, peer: ReplicaId) -> String {
        match self {
            Self::OtherDirectory => format!(
                "refuses a replica that claims to be {peer:?} but has another data directory. Check that \
                 {peer:?} has its own directory, and that no `replicas` names an address of another cluster"
            ),
            Self::SecondProcess => format!(
                "refuses a second process that claims to be {peer:?}: its data directory is a copy. Stop it"
            ),
            Self::RefusedDirectory => format!(
                "is refused by {peer:?}, which knows another data directory under this number. Check the \
                 address of {peer:?} in `replicas`: it may belong to another cluster"
            ),
            Self::RefusedProcess => format!(
                "is refused by {peer:?}, because another process serves with a copy of this data directory. \
                 Updates that only this process holds reach no other replica. Stop the copy"
            ),
        }
    }
}

/// The answer to a replica that is not accepted as the peer that it claims to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Rejection {
    /// Undecided, because the previously known process still has time to answer.
    Checking,
    /// The process that was heard earlier still runs, so this one has a copy of its data directory.
    SecondProcess,
    /// Another data directory is recorded for this replica.
    OtherDirectory,
}
