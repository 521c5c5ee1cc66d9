//! The parts of a host that most other parts need. `mod.rs` passes them on as one value.

use super::{journal::Journal, observer::Observers, outbox::Outbox, state_machine::StateMachine};
use std::time::Duration;

/// The time, the replica, and the three destinations of its effects.
pub(super) struct Context {
    /// The time of the input or the commit that the host is handling.
    pub now: Duration,
    pub machine: StateMachine,
    pub journal: Journal,
    pub outbox: Outbox,
    pub observer: Observers,
}
