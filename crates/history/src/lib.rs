//! Checks the client history of *any* store: whether it is causally consistent, and whether it keeps the
//! session guarantees. A history contains only the operations of each session in their order, and the
//! values that they read. Timestamps and replicas play no role.
//!
//! Each write of a key must have a value of its own, so that each read tells its write; otherwise to
//! decide is NP-hard (Bouajjani, Enea, Guerraoui and Hamza, "On verifying causal consistency", POPL
//! 2017). Operations may be grouped into transactions, which are atomic; all definitions are those of
//! that paper with transactions for operations. The initial state comes before everything.
//!
//! With n operations, s sessions that write, and no key written by more than k of them:
//!
//! | question | time | refused beyond |
//! |---|---|---|
//! | causal consistency (CC) | O(n (s + k log n)), and see below | [`CLOCK_BYTES_MAX`] |
//! | causal convergence (CCv) | the same | the same, [`CONSTRAINTS_MAX`] |
//! | causal memory (CM) | O(n² s t), t all sessions | [`MEMORY_TRANSACTIONS_MAX`], [`MEMORY_STEPS_MAX`] |
//! | a session guarantee | as CC; quadratic in stale reads | the same, [`GUARANTEE_STEPS_MAX`] |
//!
//! A transaction of r reads from different writers adds O(r² k), and r to the fourth if all writes conflict.
//!
//! The answer to an undecidable question is [`Verdict::Undecided`], never a guess. To find the shortest
//! cycle can take longer than to find any cycle. Beyond [`WALK_STEPS_MAX`], the shortest cycle so far is
//! shown.
//!
//! `crates/history/tests/small.rs` compares with the definitions on all small histories.

mod causal;
mod check;
mod explain;
mod finish;
pub mod formats;
mod guarantees;
mod memory;
mod names;
mod order;
mod paths;
mod reads;
mod record;
mod violation;

pub use causal::CONSTRAINTS_MAX;
pub use check::{ConsistencyModel, Report, Verdict, check};
pub use guarantees::GUARANTEE_STEPS_MAX;
pub use memory::{MEMORY_STEPS_MAX, MEMORY_TRANSACTIONS_MAX};
pub use order::CLOCK_BYTES_MAX;
pub use paths::WALK_STEPS_MAX;
pub use record::{History, HistoryError, OPERATIONS_MAX, Outcome, Recorder};
pub use violation::{Link, LinkKind, Operation, Pattern, Reason, Violation, letter};
