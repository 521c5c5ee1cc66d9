//! Limits the total size of the queries and ordered updates that wait. The protocol holds these requests, and
//! limits only their number.

use crate::protocol::{ErasedService, Message, ReplicaState};
use chinwag_proto::{
    causal::RequestId,
    service::{Order, Service},
};
use std::collections::BTreeMap;

/// Maximum total size of the large requests that wait, in bytes.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Requests of up to this many bytes are not counted, because the protocol's limit on their number is enough.
const SMALL_REQUEST_BYTES: usize = 8 << 10;

/// The large requests that are waiting, and finished ones that have not been removed yet.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests {
    sizes: BTreeMap<RequestId, usize>,
    /// The sum of `sizes`.
    total: usize,
}

impl WaitingRequests {
    /// Counts a message of this size if it has to wait. Returns false if there is no room for it.
    pub fn try_reserve(&mut self, state: &ReplicaState, message: &Message, bytes: usize) -> bool {
        if bytes <= SMALL_REQUEST_BYTES {
            return true;
        }
        let Some(id) = waiting_request_id(state, message) else { return true };

        // Finished requests are removed lazily, only when their room is needed.
        if self.total + bytes > WAITING_BYTES_MAX {
            self.sizes.retain(|id, _| {
                state.causal.waiting.contains_key(id) || state.consensus.requests.contains_key(id)
            });
            self.total = self.sizes.values().sum();
        }

        // A retried request counts once, with its largest size.
        let added = bytes.saturating_sub(self.sizes.get(&id).copied().unwrap_or(0));
        if self.total + added > WAITING_BYTES_MAX {
            return false;
        }

        *self.sizes.entry(id).or_default() += added;
        self.total += added;
        true
    }
}

/// Returns the identifier of a request that would wait in memory: a blocked query, or a new ordered update.
fn waiting_request_id(state: &ReplicaState, message: &Message) -> Option<RequestId> {
    if let Message::Query { id, prev, .. } = message {
        return (!state.durable.value_ts().covers(prev)).then_some(*id);
    }

    let Message::Update(update) = message else { return None };
    if ErasedService::order(&update.op) == Order::Causal {
        return None;
    }

    // A refusal promises that the update has no effect, so a known update is never refused.
    let is_known = state.durable.timestamp_of(update.id).is_some()
        || state.consensus.requests.get(&update.id).is_some_and(|known| known.update == *update);
    (!is_known).then_some(update.id)
}
