//! The log records of a replica. `pending.rs` is the index of the blocked ones.
//!
//! A record is identified by its *origin*, the replica that accepted the update, and its sequence number
//! there. These numbers are consecutive, except for *gaps*: when a member is lost or the cluster is restored,
//! a range of numbers is skipped, because lost records may have used them. See [`Gap`].

use crate::{
    causal::{
        ClientId, LogRecord, RecordKey, ReplicaId, RequestId, Timestamp, Update, pending::Pending,
    },
    membership::{Gap, MEMBERS_MAX},
    service::{Hashable, Service},
    storage::{Table, Tables},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{borrow::Cow, collections::BTreeSet, sync::Arc};

/// Maximum number of gaps that a replica remembers. Beyond it, two old gaps of one origin are merged. The
/// records between them then count as lost, so a session that has been idle since that time is refused.
pub const GAPS_MAX: usize = 256;

/// The update log: the records that a replica has received and not discarded.
///
/// A record is *blocked* from its arrival until it is applied.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct UpdateLog<S: Service> {
    /// Exactly the records with `discarded < seq <= replica_ts`, and those in `pending` or `applied_late`.
    ///
    /// A record that was stored before a member joined lacks that member's timestamp entry. Read records with
    /// [`UpdateLog::get`], which adds it.
    records: Table<RecordKey, Arc<LogRecord<S>>>,
    /// The size of the encoded operations, in bytes.
    bytes: usize,
    /// The blocked records, with their missing dependencies.
    pending: Pending,
    /// The records that were still blocked when `discarded` advanced past them, and have been applied since.
    /// The next garbage collection removes them.
    applied_late: BTreeSet<RecordKey>,
    /// The records that have left the log, except for those in `pending` or `applied_late`.
    pub(crate) discarded: Timestamp,
    /// The ranges of sequence numbers that the replica timestamp has skipped, oldest first.
    pub(crate) gaps: Vec<Gap>,
}

impl<S: Service> UpdateLog<S> {
    /// Creates an empty log for timestamps with this number of entries.
    pub fn new(entries: usize) -> Self {
        Self {
            records: Table::new(),
            bytes: 0,
            pending: Pending::default(),
            applied_late: BTreeSet::new(),
            discarded: Timestamp::zero(entries),
            gaps: Vec::new(),
        }
    }

    // ---- records ----

    /// Adds a record. The caller must apply or block it next.
    pub fn insert(&mut self, record: Arc<LogRecord<S>>) {
        // The first record of a new member makes all timestamps longer, before any record is applied.
        if self.discarded.len() < record.ts.len() {
            self.discarded = self.discarded.widened(record.ts.len());
        }

        self.bytes += record.op_bytes();
        self.pending.add(record.key());
        self.records.insert(record.key(), record);
    }

    /// Returns one record.
    pub fn get(&self, key: RecordKey) -> Option<Arc<LogRecord<S>>> {
        self.records.get(&key).map(|record| self.widen(record))
    }

    /// Returns all records in ascending order of their keys.
    pub fn records(&self) -> impl ExactSizeIterator<Item = Arc<LogRecord<S>>> {
        self.records.values().map(|record| self.widen(record))
    }

    /// Returns the records of one origin with `known < seq <= last`, in ascending order. It omits blocked
    /// records that [`UpdateLog::discarded`] counts, because a peer that lacks those needs a snapshot anyway.
    ///
    /// The cost depends on the number of records that the caller takes, not on the length of the log.
    pub(crate) fn between(
        &self,
        origin: ReplicaId,
        known: u64,
        last: u64,
    ) -> impl Iterator<Item = Arc<LogRecord<S>>> {
        let seq = known.max(self.discarded.get(origin)).saturating_add(1);
        let keys = RecordKey { origin, seq }..=RecordKey { origin, seq: last };
        self.records.range(keys).map(|(_, record)| self.widen(record))
    }

    /// Returns the number of records.
    pub(crate) fn len(&self) -> usize {
        self.records.len()
    }

    /// Returns the size of the encoded operations, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Pads the timestamps of a stored record to the current number of entries, as messages require.
    fn widen(&self, record: Cow<'_, Arc<LogRecord<S>>>) -> Arc<LogRecord<S>> {
        let entries = self.discarded.len();
        if record.ts.len() < entries {
            Arc::new(record.widened(entries))
        } else {
            record.into_owned()
        }
    }

    // ---- blocked records ----

    /// Blocks a record on its first dependency that the value timestamp does not cover.
    pub fn block(&mut self, record: &LogRecord<S>, value_ts: &Timestamp) {
        if let Some(awaited) = record.update.prev.first_beyond(value_ts) {
            self.block_until(record, awaited);
        }
    }

    /// Blocks a record until the value timestamp counts the record `awaited`.
    pub fn block_until(&mut self, record: &LogRecord<S>, awaited: RecordKey) {
        self.pending.wait(record.key(), record.update.id, awaited);
    }

    /// Returns the blocked records that have waited for this advance of the value timestamp. The caller must
    /// apply each of them, or block it again.
    pub fn wake(&mut self, before: &Timestamp, after: &Timestamp) -> Vec<RecordKey> {
        self.pending.wake(before, after)
    }

    /// Returns the records that were held back after a panic of the service. The caller must apply each of
    /// them, or block it again.
    pub(crate) fn release(&mut self) -> Vec<RecordKey> {
        self.pending.release()
    }

    /// Notes that a record is no longer blocked.
    pub fn mark_applied(&mut self, record: &LogRecord<S>) {
        let key = record.key();
        self.pending.remove(key, record.update.id);
        if key.seq <= self.discarded.get(key.origin) {
            self.applied_late.insert(key);
        }
    }

    /// Returns whether a record of this update is blocked.
    pub fn has_blocked(&self, id: RequestId) -> bool {
        self.pending.contains_update(id)
    }

    /// Returns whether an ordered update is blocked.
    pub(crate) fn has_blocked_ordered(&self) -> bool {
        self.pending.has_ordered()
    }

    /// Returns the blocked records in ascending order of their keys.
    pub fn blocked(&self) -> impl Iterator<Item = Arc<LogRecord<S>>> {
        self.pending.keys().map(|key| self.blocked_record(key))
    }

    /// Returns the blocked records of one update.
    pub fn blocked_of(&self, id: RequestId) -> impl Iterator<Item = Arc<LogRecord<S>>> {
        self.pending.keys_for_update(id).map(|key| self.blocked_record(key))
    }

    /// Returns the identifier of each blocked record of one client. An update with two records occurs twice.
    pub(crate) fn blocked_of_client(&self, client: ClientId) -> impl Iterator<Item = RequestId> {
        self.pending.ids_for_client(client)
    }

    /// Returns the number of blocked records.
    pub(crate) fn blocked_count(&self) -> usize {
        self.pending.len()
    }

    fn blocked_record(&self, key: RecordKey) -> Arc<LogRecord<S>> {
        self.get(key).expect("a blocked record is in the log")
    }

    // ---- discarded records ----

    /// Returns the timestamp up to which records have been removed. Blocked records below it are still here.
    pub fn discarded(&self) -> &Timestamp {
        &self.discarded
    }

    /// Returns whether a record that garbage collection had to keep, because it was blocked, is now applied.
    pub fn has_applied_late(&self) -> bool {
        !self.applied_late.is_empty()
    }

    /// Removes and returns the applied records up to `upto`.
    ///
    /// A blocked record stays until the first call after it is applied. Later records are removed regardless,
    /// because it may stay blocked forever.
    pub fn remove_applied(&mut self, upto: &Timestamp) -> Vec<Arc<LogRecord<S>>> {
        let late = std::mem::take(&mut self.applied_late);
        let mut removed: Vec<_> = late.iter().filter_map(|key| self.records.remove(key)).collect();
        for (origin, last) in upto.entries() {
            let first = RecordKey { origin, seq: self.discarded.get(origin) + 1 };
            let keys = first..=RecordKey { origin, seq: last };
            let is_applied = |key: &RecordKey| !self.pending.contains(*key);
            let applied = self.records.extract_if(keys, None, usize::MAX, is_applied);
            removed.extend(applied.into_iter().map(|(_, record)| record));
        }

        for record in &removed {
            self.bytes = self.bytes.saturating_sub(record.op_bytes());
        }
        self.discarded.merge(upto);
        removed
    }

    /// Lowers `upto` so that discarding up to the result removes at most `records` records, and stops after
    /// the record whose operation exhausts `bytes`. The limit is needed because discarding reads each record.
    pub(crate) fn limit_discard(
        &self,
        upto: &Timestamp,
        mut records: u64,
        bytes: usize,
    ) -> Timestamp {
        let mut limited = upto.clone();
        let mut bytes_left = bytes;

        for (origin, last) in upto.entries() {
            let discarded = self.after_gaps(origin, self.discarded.get(origin));

            // The numbers in a gap have no records, so they must not use up the limit.
            let is_between =
                |gap: &&Gap| gap.origin == origin && discarded <= gap.last && gap.end <= last;
            let gaps = self.gaps.iter().filter(is_between);
            let skipped: u64 = gaps.clone().map(|gap| gap.end - gap.last).sum();

            let mut count = last.saturating_sub(discarded).saturating_sub(skipped).min(records);
            if self.bytes > bytes && count > 0 {
                let taken = self.between(origin, discarded, last).take(count as usize);
                count = taken.take_while(|record| record.consume_budget(&mut bytes_left)).count()
                    as u64;
            }
            records -= count;

            // Turn the count back into a sequence number, by jumping over the gaps on the way.
            let mut end = discarded + count;
            for gap in gaps {
                if gap.last <= end {
                    end += gap.end - gap.last;
                }
            }
            limited.set(origin, last.min(self.after_gaps(origin, end)));
        }
        limited
    }

    // ---- gaps ----

    /// Returns whether advancing the value timestamp from `before` to `after` crosses a gap with a lost
    /// record on which a blocked record depends.
    pub(crate) fn awaits_lost_between(&self, before: &Timestamp, after: &Timestamp) -> bool {
        self.gaps.iter().any(|gap| {
            (before.get(gap.origin)..after.get(gap.origin)).contains(&gap.last)
                && self.blocked().any(|record| gap.has_lost(&record.update.prev))
        })
    }

    /// Notes that the numbers in a gap have no records.
    pub(crate) fn skip(&mut self, gap: Gap) {
        let gaps = &mut self.gaps;
        gaps.push(gap);
        if gaps.len() <= GAPS_MAX {
            return;
        }

        // There are too many gaps, so merge the oldest two that follow each other at one origin.
        let mergeable_pair = |later: usize| {
            let Gap { origin, end, .. } = gaps[later];
            let earlier = gaps[..later].iter().rposition(|gap| gap.origin == origin)?;
            // The log must have no records between the two.
            (end <= self.discarded.get(origin)).then_some((earlier, later))
        };
        if let Some((earlier, later)) = (0..gaps.len()).find_map(mergeable_pair) {
            gaps[earlier].end = gaps.remove(later).end;
        }
    }

    /// Advances `seq` past any gaps that contain or directly follow it. The origin's next record has the
    /// result plus one as its number.
    pub(crate) fn after_gaps(&self, origin: ReplicaId, seq: u64) -> u64 {
        let own = self.gaps.iter().filter(|gap| gap.origin == origin);
        own.fold(seq, |seq, gap| if (gap.last..gap.end).contains(&seq) { gap.end } else { seq })
    }

    /// Returns the number of records that `replica_ts` counts and `known` does not.
    pub(crate) fn count_between(&self, known: &Timestamp, replica_ts: &Timestamp) -> u64 {
        let numbers = replica_ts.entries().map(|(origin, n)| n.saturating_sub(known.get(origin)));
        let skipped = |gap: &Gap| gap.end.saturating_sub(gap.last.max(known.get(gap.origin)));
        let skipped = self.gaps.iter().map(skipped).fold(0, u64::saturating_add);
        numbers.fold(0, u64::saturating_add).saturating_sub(skipped)
    }

    // ---- checkpoints and snapshots ----

    /// Registers the table of records, so that checkpoints store its rows on disk.
    pub(crate) fn tables(&mut self, tables: &mut Tables<'_>) {
        tables.add("log", &mut self.records);
    }

    /// Returns the same log with the operations of another service.
    pub(crate) fn map<New: Service>(
        self,
        op: impl Fn(&Update<S>) -> New::Op + Copy + Send + Sync + 'static,
    ) -> UpdateLog<New> {
        let records =
            self.records.map_values(move |old| Arc::new(old.with_op::<New>(op(&old.update))));
        UpdateLog {
            bytes: records.values().map(|record| record.op_bytes()).sum(),
            records,
            pending: self.pending,
            applied_late: self.applied_late,
            discarded: self.discarded,
            gaps: self.gaps,
        }
    }

    /// Returns whether the log satisfies its invariants and is consistent with the replica's timestamps.
    pub(crate) fn is_sound(&self, replica_ts: &Timestamp, value_ts: &Timestamp) -> bool {
        let entries = usize::from(MEMBERS_MAX);
        let is_well_formed = |key: &RecordKey, record: &LogRecord<S>| {
            let prev = &record.update.prev;
            let origin = record.origin;
            (origin.index() < record.ts.len() || origin == ReplicaId::SEQUENCER)
                && prev.len() <= entries
                && record.ts.len() <= entries
                && record.key() == *key
                && prev.get(origin) < key.seq
                && record.has_valid_timestamp()
                && key.seq <= replica_ts.get(origin)
        };

        let mut undiscarded = 0;
        let mut late = BTreeSet::new();
        for (key, record) in self.records.iter() {
            if !is_well_formed(&key, &record) {
                return false;
            }
            if key.seq > self.discarded.get(key.origin) {
                undiscarded += 1;
            } else if !self.pending.contains(*key) {
                late.insert(*key);
            }
        }

        self.gaps.iter().all(|gap| gap.is_sound() && gap.end <= replica_ts.get(gap.origin))
            && replica_ts.covers(&self.discarded)
            && self.count_between(&self.discarded, replica_ts) == undiscarded
            && late == self.applied_late
            && self.pending.is_sound(|key| self.get(key), value_ts)
    }
}
