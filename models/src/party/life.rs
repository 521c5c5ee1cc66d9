//! The role and the progress of a replica in a replacement. `replacing.rs` has the steps.

use chinwag::protocol::ReplicaManager;

/// The role of a replica in a replacement.
#[derive(Clone, Debug, Default)]
pub enum Part {
    /// No replica is replaced.
    #[default]
    None,
    /// The replica is lost, or an old copy of it comes back, at any moment; it is replaced, lost or not.
    Old,
    /// The replica records the replacement at any moment, and continues as this node.
    Stays(Box<ReplicaManager>),
    /// The replica takes the old one's place.
    New,
    /// The replica was replaced before the start.
    Gone,
}

/// The progress of a replica in a replacement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Life {
    /// The replica runs with its original configuration and data.
    #[default]
    Up,
    /// The replica has recorded the replacement, or is the new one and has its copy.
    Recorded,
    /// A new replica. It waits until enough members have recorded the replacement, and then for its copy.
    Waits {
        /// The members that have confirmed this, as bits.
        confirmed: u16,
        /// The replica has asked for a copy.
        asked: bool,
    },
    /// The replica runs with an old copy of its data. It accepts no updates and sends no gossip until its
    /// peers have reported the lost updates (`src/host/joining.rs`).
    Restored,
    /// The replica has stopped permanently: it was lost or replaced, or it has noticed that it lost data.
    Lost,
}
