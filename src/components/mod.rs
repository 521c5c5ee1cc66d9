//! The containers in the state of a replica: its value, its update log and its executed operation table.
//!
//! They offer [`causal`](crate::causal) operations in its own terms. Indexes, limits, periods and panics of
//! the service stay inside them.

mod executed;
mod pacing;
mod pending;
mod update_log;
mod value;

pub use executed::ExecutedOperations;
pub(crate) use pacing::take_in_turns;
pub use pacing::{GossipWindow, Pacing};
pub use update_log::{GAPS_MAX, UpdateLog};
pub use value::Value;
