//! The questions that can be asked of a history. `judge.rs` answers them.

/// A question about a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum ConsistencyModel {
    /// Causal consistency, CC: each transaction is explained by some order of its causal past.
    Causal,
    /// Causal memory, CM: as CC, and one order explains all transactions of a session.
    CausalMemory,
    /// Causal convergence, CCv: as CC, and one order explains all transactions of all sessions. For
    /// transactional stores, this is also called transactional causal consistency.
    CausalConvergence,
    /// A session reads its own writes, or newer ones.
    ReadYourWrites,
    /// A session never reads older values than before.
    MonotonicReads,
    /// A session that has read a write reads no value older than the earlier writes of its writer.
    MonotonicWrites,
    /// A session that has read a write reads no value older than those that its writer had read.
    WritesFollowReads,
}

impl ConsistencyModel {
    /// All, in the order in which they are answered.
    pub const ALL: [ConsistencyModel; 7] = [
        ConsistencyModel::Causal,
        ConsistencyModel::CausalMemory,
        ConsistencyModel::CausalConvergence,
        ConsistencyModel::ReadYourWrites,
        ConsistencyModel::MonotonicReads,
        ConsistencyModel::MonotonicWrites,
        ConsistencyModel::WritesFollowReads,
    ];

    /// Returns the readable name.
    pub fn name(self) -> &'static str {
        match self {
            ConsistencyModel::Causal => "causal consistency (CC)",
            ConsistencyModel::CausalMemory => "causal memory (CM)",
            ConsistencyModel::CausalConvergence => "causal convergence (CCv)",
            ConsistencyModel::ReadYourWrites => "read your writes",
            ConsistencyModel::MonotonicReads => "monotonic reads",
            ConsistencyModel::MonotonicWrites => "monotonic writes",
            ConsistencyModel::WritesFollowReads => "writes follow reads",
        }
    }
}
