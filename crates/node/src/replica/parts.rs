//! Bundles the parts of a host that most other parts need, so that they can be passed as one argument.

use super::{
    durability::{journal::Journal, outbox::Outbox},
    observer::Observers,
    state_machine::StateMachine,
};
use std::time::Duration;

/// The current time, the protocol's state, and the destinations of a step's effects: the journal for changes,
/// the outbox for messages, and the observers for events.
pub(super) struct HostParts {
    /// The time of the input or the commit that the host is handling.
    pub now: Duration,
    pub machine: StateMachine,
    pub journal: Journal,
    pub outbox: Outbox,
    pub observer: Observers,
}
