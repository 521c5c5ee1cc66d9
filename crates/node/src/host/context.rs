//! The parts of a host that most other parts need. `mod.rs` passes them on as one value.

use super::{journal::Journal, outbox::Outbox, state_machine::StateMachine};
use chinwag_proto::Service;
use std::time::Duration;

/// The time, the replica, and the three destinations of its effects.
#[derive(Debug)]
pub(super) struct Context<S: Service, D, O> {
    /// The time of the input or the commit that the host is handling.
    pub now: Duration,
    pub machine: StateMachine<S>,
    pub journal: Journal<S, D>,
    pub outbox: Outbox<S>,
    pub observer: O,
}
