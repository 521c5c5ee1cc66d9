//! Limits the memory of the queries and ordered updates that wait. The protocol holds these requests, and
//! limits only their number.
//!
//! If there is no room, a new update is refused, but a new query *displaces* older ones. A client that may
//! only read can make its queries block, and they stay long after it has stopped waiting for them, so a
//! refusal would let it lock out all others. Dropping a query is safe, because its client retries.

use crate::{
    protocol::{ErasedQuery, ErasedService, ReplicaState, Update},
    replica::state_machine::StateMachine,
    transport::SenderKey,
};
use chinwag_proto::{
    causal::RequestId,
    service::{Order, Service, ServicePanic},
};
use std::collections::BTreeMap;

/// Maximum total size of the large queries that wait, and separately of the large ordered updates, in bytes.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Updates of up to this many bytes are not counted, because the protocol's limit on their number is enough.
const SMALL_UPDATE_BYTES: usize = 8 << 10;

/// Queries that keep up to this many bytes are not counted, so that they are not displaced when large ones
/// have taken all room. The protocol's limit on their number bounds them to 10 MiB.
const SMALL_QUERY_BYTES: usize = 1 << 10;

/// The memory that a decoded key takes besides its text, in bytes: a `String` and its allocation.
const KEY_OVERHEAD_BYTES: usize = 56;

/// The queries that wait, and finished ones that have not been removed yet.
#[derive(Debug, Default)]
pub(super) struct WaitingQueries {
    /// All queries, each with a size of one.
    places: Shares,
    /// The large queries, with their sizes in bytes.
    memory: Shares,
}

/// The large ordered updates that wait, and finished ones that have not been removed yet.
#[derive(Debug, Default)]
pub(super) struct WaitingUpdates {
    sizes: BTreeMap<RequestId, usize>,
    /// The sum of `sizes`.
    total: usize,
}

/// Tracks how much of one limit the queries of each sender's key use.
#[derive(Debug, Default)]
struct Shares {
    queries: BTreeMap<RequestId, Reservation>,
    /// The keys that have at least one of `queries`.
    by_key: BTreeMap<SenderKey, Share>,
    /// The sum of the sizes of `queries`.
    total: usize,
    last_arrival: u64,
}

#[derive(Debug)]
struct Reservation {
    key: SenderKey,
    /// Numbers the queries in the order of their latest arrival.
    arrival: u64,
    size: usize,
}

#[derive(Debug, Default)]
struct Share {
    by_arrival: BTreeMap<u64, RequestId>,
    total: usize,
}

impl WaitingQueries {
    /// Counts a query that has to wait, and whose message has this size. Returns the queries that the caller
    /// must drop to stay within the limits.
    ///
    /// The key that uses the most loses its oldest query, which can be the new one if it has no other.
    pub fn reserve(
        &mut self,
        machine: &StateMachine,
        key: SenderKey,
        id: RequestId,
        query: &ErasedQuery,
        bytes: usize,
    ) -> Vec<RequestId> {
        let waiting = &machine.state().causal.waiting;
        let places_max = machine.node().limits.waiting_queries;
        let has_finished_queries = self.places.total > waiting.len();

        let bytes = bytes + KEY_OVERHEAD_BYTES * key_count(query);
        self.places.insert(key, id, 1);
        if bytes > SMALL_QUERY_BYTES {
            self.memory.insert(key, id, bytes);
        }

        // Finished queries are removed lazily, only when their room is needed.
        let is_full = self.places.total > places_max || self.memory.total > WAITING_BYTES_MAX;
        if is_full && has_finished_queries {
            let mut finished: Vec<_> = self.places.queries.keys().copied().collect();
            finished.retain(|other| *other != id && !waiting.contains_key(other));
            for other in finished {
                self.remove(other);
            }
        }

        let mut displaced = Vec::new();
        while let Some(oldest) = self.memory.next_to_displace(WAITING_BYTES_MAX) {
            self.remove(oldest);
            displaced.push(oldest);
        }
        while let Some(oldest) = self.places.next_to_displace(places_max) {
            self.remove(oldest);
            displaced.push(oldest);
        }

        self.assert_invariants(places_max);
        displaced
    }

    fn remove(&mut self, id: RequestId) {
        self.places.remove(id);
        self.memory.remove(id);
    }

    fn assert_invariants(&self, places_max: usize) {
        let Self { places, memory } = self;
        assert_eq!(places.total, places.queries.len(), "a query does not take exactly one place");
        assert!(memory.queries.len() <= places.queries.len(), "a query has memory but no place");
        assert!(
            places.total <= places_max && memory.total <= WAITING_BYTES_MAX,
            "too few queries were displaced"
        );
    }
}

impl WaitingUpdates {
    /// Counts an update of this size if it has to wait for consensus. Returns false if there is no room.
    pub fn try_reserve(&mut self, state: &ReplicaState, update: &Update, bytes: usize) -> bool {
        if bytes <= SMALL_UPDATE_BYTES || !is_new_ordered(state, update) {
            return true;
        }

        // Finished updates are removed lazily, only when their room is needed.
        if self.total + bytes > WAITING_BYTES_MAX {
            self.sizes.retain(|id, _| state.consensus.requests.contains_key(id));
            self.total = self.sizes.values().sum();
        }

        // A retried update counts once, with its largest size.
        let added = bytes.saturating_sub(self.sizes.get(&update.id).copied().unwrap_or(0));
        if self.total + added > WAITING_BYTES_MAX {
            return false;
        }

        *self.sizes.entry(update.id).or_default() += added;
        self.total += added;
        true
    }
}

impl Shares {
    /// Adds a query as the newest of its key. A retry counts once, with its largest size. It also becomes the
    /// newest, because it shows that its client still waits.
    fn insert(&mut self, key: SenderKey, id: RequestId, size: usize) {
        let size = self.remove(id).map_or(size, |earlier| earlier.size.max(size));
        self.last_arrival += 1;

        let share = self.by_key.entry(key).or_default();
        share.by_arrival.insert(self.last_arrival, id);
        share.total += size;
        self.total += size;
        self.queries.insert(id, Reservation { key, arrival: self.last_arrival, size });
    }

    fn remove(&mut self, id: RequestId) -> Option<Reservation> {
        let removed = self.queries.remove(&id)?;

        let share = self.by_key.get_mut(&removed.key).expect("the key of a query has a share");
        share.by_arrival.remove(&removed.arrival);
        share.total -= removed.size;
        self.total -= removed.size;
        if share.by_arrival.is_empty() {
            assert_eq!(share.total, 0, "a key without queries still has a share");
            self.by_key.remove(&removed.key);
        }
        Some(removed)
    }

    /// Returns the oldest query of the key with the largest share, if the total exceeds `total_max`.
    fn next_to_displace(&self, total_max: usize) -> Option<RequestId> {
        if self.total <= total_max {
            return None;
        }

        let largest = self.by_key.values().max_by_key(|share| share.total)?;
        largest.by_arrival.values().next().copied()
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
        protocol::Message,
        replica::fixtures::{Parts, config, total, update},
        transport::KeyRole,
    };
    use chinwag_proto::Sender;
    use chinwag_service::store::{Store, StoreQuery};

    const GREEDY: SenderKey = SenderKey { id: 1, role: KeyRole::ReadReplica };
    const MODEST: SenderKey = SenderKey { id: 2, role: KeyRole::Client };
    const NOBODY: [u64; 0] = [];

    /// A replica with three places for waiting queries.
    struct Fixture {
        queries: WaitingQueries,
        parts: Parts,
    }

    impl Fixture {
        fn new() -> Self {
            let mut config = config();
            config.node.limits.waiting_queries = 3;
            Self { queries: WaitingQueries::default(), parts: Parts::new(&config) }
        }

        /// Blocks a client's query of this size, and returns the clients whose queries are displaced.
        fn block(&mut self, key: SenderKey, client: u64, bytes: usize) -> Vec<u64> {
            let Update { id, prev, .. } = update(client, 1);
            let displaced = self.queries.reserve(&self.parts.machine, key, id, &total(), bytes);

            self.parts.machine.give_up(&displaced, &mut ());
            if !displaced.contains(&id) {
                let query = Message::Query { id, prev, query: total() };
                self.parts.step(Sender::FrontEnd(id.client), query);
            }
            displaced.iter().map(|id| id.client.0).collect()
        }
    }

    #[test]
    fn key_with_most_queries_loses_its_oldest() {
        let mut host = Fixture::new();
        host.block(MODEST, 1, 40);
        host.block(GREEDY, 3, 40);
        host.block(GREEDY, 2, 40);

        assert_eq!(host.block(GREEDY, 4, 40), [3]);
        assert_eq!(host.block(GREEDY, 5, 40), [2]);
    }

    #[test]
    fn retried_query_outlasts_abandoned_ones() {
        let mut host = Fixture::new();
        for client in 1..=3 {
            host.block(MODEST, client, 40);
        }

        assert_eq!(host.block(MODEST, 1, 40), NOBODY);
        assert_eq!(host.block(MODEST, 4, 40), [2]);
    }

    #[test]
    fn finished_queries_do_not_count_against_their_key() {
        let mut host = Fixture::new();
        host.block(MODEST, 1, 40);
        host.block(MODEST, 2, 40);
        host.block(MODEST, 3, 40);
        host.parts.machine.give_up(&[update(2, 1).id, update(3, 1).id], &mut ());

        assert_eq!(host.block(GREEDY, 4, 40), NOBODY);
        assert_eq!(host.block(GREEDY, 5, 40), NOBODY);
        assert_eq!(host.block(GREEDY, 6, 40), [4]);
    }

    #[test]
    fn large_query_displaces_no_small_one() {
        let mut host = Fixture::new();
        host.block(GREEDY, 1, 40);
        host.block(GREEDY, 2, WAITING_BYTES_MAX - 10_000);

        assert_eq!(host.block(MODEST, 3, 20_000), [2]);
        assert_eq!(host.block(GREEDY, 4, WAITING_BYTES_MAX - 10_000), [4], "nor a smaller share");
    }

    #[test]
    fn blocked_query_counts_with_its_decoded_keys() {
        let mut host = Fixture::new();
        host.block(GREEDY, 1, WAITING_BYTES_MAX - 10_000);
        let read = ErasedQuery::new::<Store>(StoreQuery::Read(vec!["a".into(); 1_000]));

        let id = update(2, 1).id;
        let displaced = host.queries.reserve(&host.parts.machine, MODEST, id, &read, 2_100);

        assert_eq!(displaced, [update(1, 1).id]);
    }
}
