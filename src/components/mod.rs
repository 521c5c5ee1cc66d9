//! The containers in the state of a replica: its value, its update log and its executed operation table.
//!
//! Their methods use the textbook's terms, and hide indexes, limits, the expiry of identifiers and panics of
//! the service. This keeps the protocol in [`causal`](crate::causal) short.

mod executed;
mod pacing;
mod pending;
mod update_log;
mod value;

pub use executed::ExecutedOperations;
pub(crate) use pacing::take_round_robin;
pub use pacing::{GossipWindow, Pacing};
pub use update_log::{GAPS_MAX, UpdateLog};
pub use value::Value;
