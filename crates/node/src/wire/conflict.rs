//! Disagreements about the identity of a replica, as operators see them.

use chinwag_proto::membership::MemberName;
use serde::{Deserialize, Serialize};

/// Why a replica refuses a peer, or is refused by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Conflict {
    /// A process with a copy of the peer's data directory runs beside the peer.
    SecondProcess,
    /// The peer receives messages from another process that has a copy of this replica's data directory.
    RefusedProcess,
    /// The peer has started from an old copy of its data directory, and has reused sequence numbers for
    /// different updates.
    OldCopy,
    /// The peer and this replica hold different updates under the same sequence numbers. These are ordered
    /// updates, or those of a third replica.
    OtherHistory,
    /// The peer belongs to another cluster with the same name.
    OtherCluster,
    /// The peer was restored from a backup, which began a new timeline, but a quorum of the original cluster
    /// is still running.
    OtherTimeline,
}

impl Conflict {
    /// Returns the label of this conflict in metrics.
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

    /// Describes the problem and its remedy, for the log and `chinwag doctor`.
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
                "refuses {peer:?}, which was restored and serves another timeline, although a quorum of \
                 this one works. Stop the side that you want to abandon, and replace its members"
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
