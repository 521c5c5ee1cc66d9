//! An index of the blocked log records and their missing dependencies, so that no handler scans the log.
//!
//! A record is *blocked* while it waits for its dependencies. When the value timestamp advances, the index
//! tells which records to examine again.

use crate::{
    causal::{ClientId, LogRecord, RecordKey, ReplicaId, RequestId, Serial, Timestamp},
    service::Service,
};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::Arc};

/// The records that are not applied yet.
///
/// Each record is filed under its first missing dependency: the first entry of its `prev` that the value
/// timestamp does not cover. The same log and value timestamp therefore always give the same index. A record
/// that is held back after a panic of the service (see `value.rs`) waits for [`NEVER`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Pending {
    keys: BTreeSet<RecordKey>,
    /// The records, indexed by request identifier. An update can have several records.
    ids: BTreeSet<(RequestId, RecordKey)>,
    /// Pairs of a missing record and a record that waits for it.
    waiters: BTreeSet<(RecordKey, RecordKey)>,
}

/// The lowest key, for the start of a range.
const FIRST: RecordKey = RecordKey { origin: ReplicaId(0), seq: 0 };
/// The key of a record that never arrives. It is also the highest key, for the end of a range.
pub(crate) const NEVER: RecordKey = RecordKey { origin: ReplicaId(u16::MAX), seq: u64::MAX };

impl Pending {
    /// Returns whether the index is consistent with the log and the value timestamp.
    pub fn is_sound<S: Service>(
        &self,
        record_of: impl Fn(RecordKey) -> Option<Arc<LogRecord<S>>>,
        value_ts: &Timestamp,
    ) -> bool {
        let mut expected = Self { keys: self.keys.clone(), ..Self::default() };
        for key in &self.keys {
            let Some(record) = record_of(*key) else { return false };
            let missing = record.update.prev.first_beyond(value_ts);
            let awaited = missing.or_else(|| record.awaited_barrier(value_ts));
            if awaited.is_none() && value_ts.covers(&record.ts) {
                return false;
            }
            expected.wait(*key, record.update.id, awaited.unwrap_or(NEVER));
        }

        expected == *self
    }

    /// Adds a record. Most records are applied in the same step, so only [`Pending::wait`] indexes them.
    pub fn add(&mut self, key: RecordKey) {
        self.keys.insert(key);
    }

    pub fn remove(&mut self, key: RecordKey, id: RequestId) {
        self.keys.remove(&key);
        self.ids.remove(&(id, key));
    }

    /// Notes that the record `key`, of the update `id`, waits for the record `awaited`.
    pub fn wait(&mut self, key: RecordKey, id: RequestId, awaited: RecordKey) {
        self.ids.insert((id, key));
        self.waiters.insert((awaited, key));
    }

    /// Removes and returns the records that wait for [`NEVER`].
    pub fn release(&mut self) -> Vec<RecordKey> {
        self.waiters.split_off(&(NEVER, FIRST)).into_iter().map(|(_, key)| key).collect()
    }

    /// Removes and returns the records whose missing dependency is covered now that the value timestamp has
    /// advanced from `before` to `after`.
    pub fn wake(&mut self, before: &Timestamp, after: &Timestamp) -> Vec<RecordKey> {
        let mut woken = Vec::new();
        if self.waiters.is_empty() {
            return woken;
        }

        for (origin, seq) in after.entries().filter(|(i, n)| before.get(*i) < *n) {
            let from = (RecordKey { origin, seq: 0 }, FIRST);
            let to = (RecordKey { origin, seq: seq.saturating_add(1) }, FIRST);
            let satisfied: Vec<_> = self.waiters.range(from..to).copied().collect();
            for waiter in satisfied {
                self.waiters.remove(&waiter);
                woken.push(waiter.1);
            }
        }
        woken
    }

    pub fn contains(&self, key: RecordKey) -> bool {
        self.keys.contains(&key)
    }

    pub fn contains_update(&self, id: RequestId) -> bool {
        !self.ids.is_empty() && self.keys_for_update(id).next().is_some()
    }

    /// Returns the blocked records of one update.
    pub fn keys_for_update(&self, id: RequestId) -> impl Iterator<Item = RecordKey> + '_ {
        self.ids.range((id, FIRST)..=(id, NEVER)).map(|(_, key)| *key)
    }

    /// Returns the identifiers of the blocked records of one client.
    pub fn ids_for_client(&self, client: ClientId) -> impl Iterator<Item = RequestId> + '_ {
        let first = RequestId { client, serial: Serial::default() };
        let ours = self.ids.range((first, FIRST)..).map(|(id, _)| *id);
        ours.take_while(move |id| id.client == client)
    }

    pub fn keys(&self) -> impl Iterator<Item = RecordKey> + '_ {
        self.keys.iter().copied()
    }

    /// Returns whether an ordered update is blocked. The keys of ordered updates sort last.
    pub fn has_ordered(&self) -> bool {
        self.keys.last().is_some_and(|key| key.origin == ReplicaId::SEQUENCER)
    }

    pub fn len(&self) -> usize {
        self.keys.len()
    }
}
