//! Running digests of each origin's records, which show that one number was given to two updates.
//! `handshake.rs` draws the consequences.
//!
//! Counts cannot show this: an old copy of a data directory has the right count again after it has accepted
//! as many updates as it forgot. The digest up to a record is the sum of the hashes of this record and all
//! earlier ones of its origin. The latest digest is durable, so it outlasts the log.
//!
//! A replica discards only records that all peers have confirmed, and it compares the digests before it
//! believes a confirmation. So the replica with more records can always compute the digest of the other.

use crate::{Change, Gossip, LogRecord, RecordKey, Replica, ReplicaId, Service, Timestamp};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3Default;

/// The digest up to each record in the log of a replica, and up to the last discarded record of each origin.
#[derive(Debug)]
pub struct Digests<'a, S: Service>(&'a Replica<S>);

impl<'a, S: Service> Digests<'a, S> {
    /// Returns the digests of a replica.
    pub fn of(replica: &'a Replica<S>) -> Self {
        Self(replica)
    }

    /// Adds the records in these changes to the digests of the replica that made them.
    pub fn add(replica: &mut Replica<S>, changes: &[Change<S>]) {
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
    pub fn discard(replica: &mut Replica<S>) {
        if replica.history.earlier_digests.is_empty() {
            return;
        }
        for (origin, seq) in replica.discarded().clone().entries() {
            let key = |seq| RecordKey { origin, seq };
            // A search would pass all rows that were removed since the last checkpoint.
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

    /// Returns the digest up to the last record of each origin that a peer with this timestamp has too.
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
    pub fn of_gossip(&self, gossip: &Gossip<S>) -> Vec<u64> {
        claims(gossip).map_while(|key| self.get(key)).collect()
    }

    /// Returns the records up to which a peer has other digests. `arriving` are the records in the peer's
    /// message, in ascending order.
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

    /// Returns the digest up to an arriving record, if the replica would take it because there is no gap.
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
pub fn claims<S: Service>(gossip: &Gossip<S>) -> impl Iterator<Item = RecordKey> + '_ {
    let origins = gossip.log.chunk_by(|one, next| one.origin == next.origin);
    let carried = origins.filter_map(<[_]>::last).map(|record| record.key());
    let confirmed = gossip.ts.entries().map(|(origin, seq)| RecordKey { origin, seq });
    let carried = carried.filter(|key| key.seq < gossip.ts.get(key.origin));
    carried.chain(confirmed.filter(|key| key.seq > 0))
}

fn slot(origin: ReplicaId) -> usize {
    if origin == ReplicaId::SEQUENCER { 0 } else { origin.index() + 1 }
}

/// Hashes the identifier and the timestamps of a record.
///
/// The hash omits the operation, because migrations change it and equal operations can have different bytes.
/// It omits zeros in timestamps, because a replacement adds some. It need not be cryptographic, because
/// it detects accidents among replicas that trust each other.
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
