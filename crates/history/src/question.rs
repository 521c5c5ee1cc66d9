//! The questions that can be asked of a history. `judge.rs` answers them.

/// A question about a history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Question {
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

impl Question {
    /// All, in the order in which they are answered.
    pub const ALL: [Question; 7] = [
        Question::Causal,
        Question::CausalMemory,
        Question::CausalConvergence,
        Question::ReadYourWrites,
        Question::MonotonicReads,
        Question::MonotonicWrites,
        Question::WritesFollowReads,
    ];

    /// Returns the readable name.
    pub fn name(self) -> &'static str {
        match self {
            Question::Causal => "causal consistency (CC)",
            Question::CausalMemory => "causal memory (CM)",
            Question::CausalConvergence => "causal convergence (CCv)",
            Question::ReadYourWrites => "read your writes",
            Question::MonotonicReads => "monotonic reads",
            Question::MonotonicWrites => "monotonic writes",
            Question::WritesFollowReads => "writes follow reads",
        }
    }
}
