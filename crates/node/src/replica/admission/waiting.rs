//! Limits the total size of the queries and ordered updates that wait. The protocol holds these requests, and
//! limits only their number.

use crate::protocol::{ErasedQuery, ErasedService, Message, ReplicaState, Update};
use chinwag_proto::{
    causal::RequestId,
    service::{Order, Service, ServicePanic},
};
use std::collections::BTreeMap;

/// Maximum total size of the large queries that wait, and separately of the large ordered updates, in bytes.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Updates of up to this many bytes are not counted, because the protocol's limit on their number is enough.
const SMALL_UPDATE_BYTES: usize = 8 << 10;

/// Queries that keep up to this many bytes are not counted, so that they can wait even if large ones have
/// taken all room. The protocol's limit on their number bounds them to 10 MiB.
const SMALL_QUERY_BYTES: usize = 1 << 10;

/// The memory that a decoded key takes besides its text, in bytes: a `String` and its allocation.
const KEY_OVERHEAD_BYTES: usize = 56;

/// The large requests that are waiting. Each kind has its own budget, because a client that may only read
/// can make its queries block, and must not take the room of updates.
#[derive(Debug, Default)]
pub(super) struct WaitingRequests {
    queries: Budget,
    updates: Budget,
}

/// The sizes of waiting requests, and of finished ones that have not been removed yet.
#[derive(Debug, Default)]
struct Budget {
    sizes: BTreeMap<RequestId, usize>,
    /// The sum of `sizes`.
    total: usize,
}

impl WaitingRequests {
    /// Counts a message of this size if it has to wait. Returns false if there is no room for it.
    pub fn try_reserve(&mut self, state: &ReplicaState, message: &Message, bytes: usize) -> bool {
        match message {
            Message::Query { id, prev, query } if !state.durable.value_ts().covers(prev) => {
                let bytes = bytes + KEY_OVERHEAD_BYTES * key_count(query);
                let is_waiting = |id: &RequestId| state.causal.waiting.contains_key(id);
                bytes <= SMALL_QUERY_BYTES || self.queries.try_reserve(*id, bytes, is_waiting)
            }
            Message::Update(update)
                if bytes > SMALL_UPDATE_BYTES && is_new_ordered(state, update) =>
            {
                let is_waiting = |id: &RequestId| state.consensus.requests.contains_key(id);
                self.updates.try_reserve(update.id, bytes, is_waiting)
            }
            _ => true,
        }
    }
}

impl Budget {
    fn try_reserve(
        &mut self,
        id: RequestId,
        bytes: usize,
        is_waiting: impl Fn(&RequestId) -> bool,
    ) -> bool {
        // Finished requests are removed lazily, only when their room is needed.
        if self.total + bytes > WAITING_BYTES_MAX {
            self.sizes.retain(|id, _| is_waiting(id));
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

/// Returns the number of keys that a query names. Many short keys take far more memory than their encoding.
fn key_count(query: &ErasedQuery) -> usize {
    // A client can send any query, so a panic of the service must not stop the replica.
    ServicePanic::catch("keys_of_query", query, || ErasedService::keys_of_query(query).len())
        .unwrap_or(0)
}

/// Returns whether an update would begin to wait for consensus.
fn is_new_ordered(state: &ReplicaState, update: &Update) -> bool {
    if ErasedService::order(&update.op) == Order::Causal {
        return false;
    }

    // A refusal promises that the update has no effect, so a known update is never refused.
    let is_known = state.durable.timestamp_of(update.id).is_some()
        || state.consensus.requests.get(&update.id).is_some_and(|known| known.update == *update);
    !is_known
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        protocol::ErasedOp,
        replica::fixtures::{Parts, config, total, update},
    };
    use chinwag_proto::Sender;
    use chinwag_service::store::{Condition, Store, StoreOp, StoreQuery};

    /// Returns a query that depends on an update of the peer.
    fn blocked(client: u64, query: ErasedQuery) -> Message {
        let Update { id, prev, .. } = update(client, 1);
        Message::Query { id, prev, query }
    }

    /// Returns a replica at which one blocked query has taken all room but these bytes.
    fn with_room(bytes: usize) -> (WaitingRequests, Parts) {
        let mut waiting = WaitingRequests::default();
        let mut parts = Parts::new(&config());
        let query = blocked(1, total());
        let overhead = KEY_OVERHEAD_BYTES * key_count(&total());

        assert!(waiting.try_reserve(
            parts.machine.state(),
            &query,
            WAITING_BYTES_MAX - overhead - bytes
        ));
        parts.step(Sender::FrontEnd(update(1, 1).id.client), query);
        (waiting, parts)
    }

    #[test]
    fn blocked_queries_leave_room_for_ordered_updates() {
        let (mut waiting, parts) = with_room(0);
        let condition = Condition::Absent("a".into());
        let op = StoreOp::Batch { conditions: vec![condition], changes: Vec::new() };
        let ordered = Message::Update(Update { op: ErasedOp::new::<Store>(op), ..update(2, 0) });

        assert!(!waiting.try_reserve(parts.machine.state(), &blocked(3, total()), 20_000));
        assert!(waiting.try_reserve(parts.machine.state(), &ordered, 20_000));
    }

    #[test]
    fn blocked_query_counts_with_its_decoded_keys() {
        let (mut waiting, parts) = with_room(10_000);
        let read = |keys| ErasedQuery::new::<Store>(StoreQuery::Read(vec!["a".into(); keys]));

        assert!(!waiting.try_reserve(parts.machine.state(), &blocked(2, read(1_000)), 2_100));
        assert!(waiting.try_reserve(
            parts.machine.state(),
            &blocked(3, read(1)),
            10_000 - KEY_OVERHEAD_BYTES
        ));
        assert!(
            waiting.try_reserve(parts.machine.state(), &blocked(4, read(1)), 100),
            "small ones always fit"
        );
    }
}
