//! Disagreements about the identity of a replica, as operators see them.

use chinwag_proto::MemberName;
use serde::{Deserialize, Serialize};

/// Why a replica refuses a peer, or is refused by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conflict {
    /// A process with a copy of the peer's data directory runs beside the peer.
    SecondProcess,
    /// The peer hears another process that has a copy of this replica's data directory.
    RefusedProcess,
    /// The peer has given the numbers of some of its updates to other updates.
    OldCopy,
    /// The peer has other updates of a third replica, or other ordered updates, under the same numbers.
    OtherHistory,
    /// The peer belongs to another cluster with the same name.
    OtherCluster,
    /// The peer serves a later timeline, although a majority of this one works.
    OtherTimeline,
}

impl Conflict {
    /// A word for the labels of metrics.
    pub fn reason(self) -> &'static str {
        match self {
            Self::SecondProcess => "second_process",
            Self::RefusedProcess => "refused_process",
            Self::OldCopy => "old_copy",
            Self::OtherHistory => "other_history",
            Self::OtherCluster => "other_cluster",
            Self::OtherTimeline => "other_timeline",
        }
    }

    /// The problem and its remedy, for the log and `chinwag doctor`.
    pub fn explain(self, peer: MemberName) -> String {
        match self {
            Self::SecondProcess => format!(
                "refuses a second process that claims to be {peer:?}: its data directory is a copy. Stop it"
            ),
            Self::RefusedProcess => format!(
                "is refused by {peer:?}, because another process serves with a copy of this data directory. \
                 Updates that only this process holds reach no other replica. Stop the copy"
            ),
            Self::OldCopy => format!(
                "refuses {peer:?}, which has accepted updates with an old copy of its data directory. Put \
                 back its newest directory, or run `chinwag remove {peer:?}`"
            ),
            Self::OtherHistory => format!(
                "exchanges no updates with {peer:?}, which has different data, because a replica has served \
                 with an old copy of its data directory. Take a backup of both with `chinwag backup \
                 --replica`, and restore the cluster from one of them"
            ),
            Self::OtherCluster => format!(
                "refuses {peer:?}, which belongs to another cluster with the same name. Check `replicas`, \
                 and that no data directory is left from a deleted cluster"
            ),
            Self::OtherTimeline => format!(
                "refuses {peer:?}, which was restored and serves another timeline, although a majority of \
                 this one works. Stop the side that you give up, and replace its members"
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
    /// The sender belongs to another cluster with the same name.
    OtherCluster,
}
