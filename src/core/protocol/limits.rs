//! How much a party keeps or sends at once: one value, so that a model can start near a limit.

use super::{
    BARRIER_TRIES_MAX, GOSSIP_ANSWER_MAX, GOSSIP_LOG_MAX, IN_FLIGHT_MAX, ORDERED_BATCH_BYTES_MAX,
    ORDERED_BATCH_MAX, PENDING_UPDATES_MAX, WAITING_QUERIES_MAX,
};

/// The limits of a replica manager or front end. Deployed ones use [`Limits::STANDARD`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Independent updates that a front end has in progress at once.
    pub in_flight: usize,
    /// Updates that wait for missing dependencies. Gossip may bring more.
    pub pending_updates: usize,
    /// Queries that wait until the value contains all updates that their client has seen.
    pub waiting_queries: usize,
    /// Records in one message of gossip, before it is cut into fragments.
    pub gossip_records: usize,
    /// Records in the answer to one [`Message::Pull`](super::Message::Pull).
    pub answer_records: usize,
    /// Ordered updates in one proposal.
    pub ordered_batch: usize,
    /// Bytes in a proposal with several updates.
    pub ordered_batch_bytes: usize,
    /// How often other replicas are asked to raise their barriers, before an immediate update is refused.
    pub barrier_tries: u8,
}

impl Limits {
    /// The limits of deployed nodes.
    pub const STANDARD: Self = Self {
        in_flight: IN_FLIGHT_MAX,
        pending_updates: PENDING_UPDATES_MAX,
        waiting_queries: WAITING_QUERIES_MAX,
        gossip_records: GOSSIP_LOG_MAX,
        answer_records: GOSSIP_ANSWER_MAX,
        ordered_batch: ORDERED_BATCH_MAX,
        ordered_batch_bytes: ORDERED_BATCH_BYTES_MAX,
        barrier_tries: BARRIER_TRIES_MAX,
    };
}
