//! Running digests of each origin's records, which reveal that a replica has used one sequence number for two
//! different updates. `handshake.rs` decides which replica must then stop.
//!
//! This happens if an operator replaces a data directory with an old copy. Timestamps cannot reveal it,
//! because the replica has the right count again once it has accepted as many updates as it forgot.
//!
//! The *digest up to* a record is the sum of the hashes of that record and of all earlier records of its
//! *origin*, the replica that accepted it. The latest digest is durable, so it survives garbage collection.
//!
//! A replica discards only records that all peers have confirmed, and it compares the digests before it
//! believes a confirmation. So the replica with more records can always compute the digest of the other.

use crate::{
    Gossip,
    causal::{LogRecord, RecordKey, ReplicaId, Timestamp},
    node::{Change, DurableState},
    service::Service,
};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// The digest up to each record in the log of a replica, and up to the last discarded record of each origin.
#[derive(Debug)]
pub struct Digests<'a, S: Service>(&'a DurableState<S>);

impl<'a, S: Service> Digests<'a, S> {
    /// Borrows the digests that `replica` stores.
    pub fn new(replica: &'a DurableState<S>) -> Self {
        Self(replica)
    }

    /// Adds the records in these changes to the digests of the replica that made them.
    pub fn add(replica: &mut DurableState<S>, changes: &[Change<S>]) {
        for change in changes {
            let Change::Log { records, .. } = change else { continue };
            for record in records {
                let latest = &mut replica.history.digests;
                let slot = slot(record.origin);
                latest.resize(latest.len().max(slot + 1), 0);
                replica.history.earlier_digests.insert(record.key(), latest[slot]);
                latest[slot] = latest[slot].wrapping_add(hash(record));
            }
        }
    }

    /// Forgets the digests before the last discarded record of each origin.
    pub fn discard(replica: &mut DurableState<S>) {
        if replica.history.earlier_digests.is_empty() {
            return;
        }

        for (origin, seq) in replica.discarded().clone().entries() {
            let key = |seq| RecordKey { origin, seq };
            // Avoid a needless range scan, which would visit every row removed since the last checkpoint.
            if !replica.history.earlier_digests.contains_key(&key(seq)) {
                continue;
            }

            replica.history.earlier_digests.extract_if(
                key(0)..=key(seq),
                Some(key(u64::MAX)),
                usize::MAX,
                |_| true,
            );
        }
    }

    /// Returns the digest up to a record, unless the record has not arrived or a later one is discarded.
    pub fn get(&self, key: RecordKey) -> Option<u64> {
        let history = &self.0.history;
        if key.seq == self.0.replica_ts().get(key.origin) {
            return Some(history.digests.get(slot(key.origin)).copied().unwrap_or_default());
        }

        let next = RecordKey { seq: key.seq.checked_add(1)?, ..key };
        history.earlier_digests.get(&next).as_deref().copied()
    }

    /// Returns, for each origin, the digest up to the last record that both this replica and a peer with the
    /// replica timestamp `replica_ts` have received.
    pub fn shared_with(&self, replica_ts: &Timestamp) -> Vec<(RecordKey, u64)> {
        let shared = |(origin, last): (ReplicaId, u64)| {
            let key = RecordKey { origin, seq: last.min(replica_ts.get(origin)) };
            if key.seq == 0 {
                return None;
            }
            Some((key, self.get(key)?))
        };
        self.0.replica_ts().entries().filter_map(shared).collect()
    }

    /// Returns the digests that accompany one fragment of this replica's gossip.
    pub fn for_gossip(&self, gossip: &Gossip<S>) -> Vec<u64> {
        digest_keys(gossip).map_while(|key| self.get(key)).collect()
    }

    /// Returns the keys at which a peer's digests differ from ours. `arriving` holds the records in the
    /// peer's message, in ascending order.
    pub fn differences(
        &self,
        peer_digests: impl IntoIterator<Item = (RecordKey, u64)>,
        arriving: &[Arc<LogRecord<S>>],
    ) -> Vec<RecordKey> {
        let differs = |&(key, peer_digest): &(RecordKey, u64)| {
            self.get(key)
                .or_else(|| self.predict(key, arriving))
                .is_some_and(|own| own != peer_digest)
        };
        peer_digests.into_iter().filter(differs).map(|(key, _)| key).collect()
    }

    /// Computes the digest that `key` will have once the arriving records are in the log. Returns `None` if a
    /// record up to `key` would still be missing.
    fn predict(&self, key: RecordKey, arriving: &[Arc<LogRecord<S>>]) -> Option<u64> {
        let mut last = self.0.replica_ts().get(key.origin);
        let mut digest = self.get(RecordKey { seq: last, ..key })?;
        for record in arriving.iter().filter(|record| record.origin == key.origin) {
            if last < key.seq && record.key().seq == last + 1 {
                last += 1;
                digest = digest.wrapping_add(hash(record));
            }
        }

        (last == key.seq).then_some(digest)
    }
}

/// Returns the records whose digests accompany gossip: for each origin, the last one that the gossip carries,
/// and the last one that it confirms.
pub fn digest_keys<S: Service>(gossip: &Gossip<S>) -> impl Iterator<Item = RecordKey> + '_ {
    let origins = gossip.log.chunk_by(|one, next| one.origin == next.origin);
    let carried = origins.filter_map(<[_]>::last).map(|record| record.key());
    let confirmed = gossip.ts.entries().map(|(origin, seq)| RecordKey { origin, seq });
    let carried = carried.filter(|key| key.seq < gossip.ts.get(key.origin));
    carried.chain(confirmed.filter(|key| key.seq > 0))
}

/// Returns the index of an origin in the list of latest digests, where ordered updates come first.
fn slot(origin: ReplicaId) -> usize {
    if origin == ReplicaId::SEQUENCER { 0 } else { origin.index() + 1 }
}

/// Hashes the identifier and the timestamps of a record.
///
/// The hash omits the operation, because migrations change it and equal operations can have different
/// encodings. It omits zeros in timestamps, because timestamps are padded when members join. It need not be
/// cryptographic, because it only detects accidents among replicas that trust each other.
fn hash<S: Service>(record: &LogRecord<S>) -> u64 {
    let id = record.update.id;
    let prev = &record.update.prev;

    let mut hash = Xxh3Default::new();
    hash.update(&id.client.0.to_le_bytes());
    hash.update(&id.serial.incarnation.to_le_bytes());
    hash.update(&id.serial.number.to_le_bytes());
    hash.update(&prev.get(record.origin).to_le_bytes());
    hash.update(&prev.ordered().to_le_bytes());
    for (origin, count) in record.ts.entries().filter(|(_, count)| *count > 0) {
        hash.update(&origin.0.to_le_bytes());
        hash.update(&count.to_le_bytes());
    }

    hash.digest()
}
