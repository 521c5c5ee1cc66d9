//! Running digests of each origin's records, which show that one number was given to two updates.
//! `protocol/handshake.rs` draws the consequences.
//!
//! Counts cannot show this: an old copy of a data directory has the right count again after it has accepted
//! as many updates as it forgot. The digest up to a record is the sum of the hashes of this record and all
//! earlier ones of its origin. The latest digest is durable, so it outlasts the log.
//!
//! A replica discards only records that all peers have confirmed, and it compares the digests before it
//! believes a confirmation. So the replica with more records can always compute the digest of the other.

use crate::protocol::{
    Change, Gossip, LogRecord, RecordKey, Replica, ReplicaId, Service, Timestamp,
};
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// The digest up to each record in the log, and up to the last discarded record of each origin.
#[derive(Debug, Default)]
pub struct Digests(BTreeMap<ReplicaId, Run>);

/// The digests up to consecutive records of one origin.
#[derive(Debug)]
struct Run {
    last: u64,
    /// The digest up to record `last`, then up to the record before it, and so on. Never empty.
    newest_first: VecDeque<u64>,
}

impl Digests {
    /// Computes the earlier digests of a replica from its latest ones and its log.
    pub fn of<S: Service>(replica: &Replica<S>) -> Self {
        let run = |(origin, last)| {
            let mut digest = replica.lineage.digests.get(slot(origin)).copied().unwrap_or_default();
            let mut newest_first = VecDeque::from([digest]);
            let numbers = (replica.discarded().get(origin) + 1..=last).rev();
            for record in numbers.map_while(|seq| replica.record(RecordKey { origin, seq })) {
                digest = digest.wrapping_sub(hash(record));
                newest_first.push_back(digest);
            }
            (origin, Run { last, newest_first })
        };
        Self(replica.replica_ts().entries().map(run).collect())
    }

    /// Adds the records in these changes, here and to the durable digests of the replica that made them.
    pub fn add<S: Service>(&mut self, replica: &mut Replica<S>, changes: &[Change<S>]) {
        for change in changes {
            let Change::Log { records, .. } = change else { continue };
            for record in records {
                let latest = &mut replica.lineage.digests;
                let slot = slot(record.origin);
                latest.resize(latest.len().max(slot + 1), 0);
                let first = || Run { last: 0, newest_first: [latest[slot]].into() };
                let run = self.0.entry(record.origin).or_insert_with(first);
                latest[slot] = latest[slot].wrapping_add(hash(record));
                run.last = record.key().seq;
                run.newest_first.push_front(latest[slot]);
            }
        }
    }

    /// Forgets the digests before the last discarded record of each origin.
    pub fn discard(&mut self, discarded: &Timestamp) {
        for (origin, run) in &mut self.0 {
            let kept = run.last.saturating_sub(discarded.get(*origin)) + 1;
            run.newest_first.truncate(usize::try_from(kept).unwrap_or(usize::MAX));
        }
    }

    /// Returns the digest up to a record, unless the record has not arrived or a later one is discarded.
    pub fn get(&self, key: RecordKey) -> Option<u64> {
        let run = self.0.get(&key.origin)?;
        run.newest_first.get(usize::try_from(run.last.checked_sub(key.seq)?).ok()?).copied()
    }

    /// Returns the digest up to the last record of each origin that a peer with this timestamp has too.
    pub fn shared_with(&self, replica_ts: &Timestamp) -> Vec<(RecordKey, u64)> {
        let shared = |(&origin, run): (&ReplicaId, &Run)| {
            let key = RecordKey { origin, seq: run.last.min(replica_ts.get(origin)) };
            Some((key, self.get(key).filter(|_| key.seq > 0)?))
        };
        self.0.iter().filter_map(shared).collect()
    }

    /// Returns the digests that accompany one fragment of this replica's gossip.
    pub fn of_gossip<S: Service>(&self, gossip: &Gossip<S>) -> Vec<u64> {
        claims(gossip).map_while(|key| self.get(key)).collect()
    }

    /// Returns the records up to which a peer has other digests. `arriving` are the records in the peer's
    /// message, in ascending order.
    pub fn differences<S: Service>(
        &self,
        theirs: impl IntoIterator<Item = (RecordKey, u64)>,
        arriving: &[Arc<LogRecord<S>>],
    ) -> Vec<RecordKey> {
        #[cfg(feature = "mutants")]
        if crate::testing::seeded::SeededBug::ComparesOnlyCounts.is_active() {
            return Vec::new();
        }
        let differs = |&(key, theirs): &(RecordKey, u64)| {
            self.get(key).or_else(|| self.predict(key, arriving)).is_some_and(|ours| ours != theirs)
        };
        theirs.into_iter().filter(differs).map(|(key, _)| key).collect()
    }

    /// Returns the digest up to an arriving record, if the replica would take it because there is no gap.
    fn predict<S: Service>(&self, key: RecordKey, arriving: &[Arc<LogRecord<S>>]) -> Option<u64> {
        let run = self.0.get(&key.origin);
        let (mut last, mut digest) = run.map_or((0, 0), |run| (run.last, run.newest_first[0]));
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
pub(crate) fn claims<S: Service>(gossip: &Gossip<S>) -> impl Iterator<Item = RecordKey> + '_ {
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
/// It omits zeros in timestamps, because a replacement adds some.
fn hash<S: Service>(record: &LogRecord<S>) -> u64 {
    let id = record.update.id;
    let prev = &record.update.prev;
    let mut hash = Sha256::new();
    hash.update(id.front_end.0.to_le_bytes());
    hash.update(id.serial.incarnation.to_le_bytes());
    hash.update(id.serial.number.to_le_bytes());
    hash.update(prev.get(record.origin).to_le_bytes());
    hash.update(prev.ordered().to_le_bytes());
    for (origin, count) in record.ts.entries().filter(|(_, count)| *count > 0) {
        hash.update(origin.0.to_le_bytes());
        hash.update(count.to_le_bytes());
    }
    u64::from_le_bytes(*hash.finalize().first_chunk().expect("a digest has 32 bytes"))
}
