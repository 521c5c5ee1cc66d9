//! Limits the total size of the queries and ordered updates that wait. The protocol holds these requests, and
//! limits only their number.

use crate::protocol::{ErasedService, ManagerState, Message};
use chinwag_proto::{Order, RequestId, Service};
use std::collections::BTreeMap;

/// Maximum total size of the large requests that wait, in bytes.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// A request up to this size is not counted, in bytes, because the limit of the protocol is enough for it.
const SMALL_REQUEST_BYTES: usize = 8 << 10;

/// The large requests that may still wait.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests {
    sizes: BTreeMap<RequestId, usize>,
    /// The sum of `sizes`.
    total: usize,
}

impl WaitingRequests {
    /// Counts a message of this size if it has to wait. Returns false if there is no room for it.
    pub fn try_reserve(&mut self, state: &ManagerState, message: &Message, bytes: usize) -> bool {
        if bytes <= SMALL_REQUEST_BYTES {
            return true;
        }
        let Some(id) = must_wait(state, message) else { return true };

        if self.total + bytes > WAITING_BYTES_MAX {
            self.sizes.retain(|id, _| {
                state.causal.waiting.contains_key(id) || state.sequencer.requests.contains_key(id)
            });
            self.total = self.sizes.values().sum();
        }

        // A repeated request counts once, with its largest size.
        let added = bytes.saturating_sub(self.sizes.get(&id).copied().unwrap_or(0));
        if self.total + added > WAITING_BYTES_MAX {
            return false;
        }
        *self.sizes.entry(id).or_default() += added;
        self.total += added;
        true
    }
}

fn must_wait(state: &ManagerState, message: &Message) -> Option<RequestId> {
    if let Message::Query { id, prev, .. } = message {
        return (!state.replica.value_ts().covers(prev)).then_some(*id);
    }
    let Message::Update(update) = message else { return None };
    if ErasedService::order(&update.op) == Order::Causal {
        return None;
    }
    // A refusal promises that the update has no effect, so a known update is never refused.
    let is_known = state.replica.timestamp_of(update.id).is_some()
        || state.sequencer.requests.get(&update.id).is_some_and(|known| known.update == *update);
    (!is_known).then_some(update.id)
}
