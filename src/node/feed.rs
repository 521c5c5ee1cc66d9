//! The updates that a replica has applied recently, kept so that a subscriber can resume where it stopped.
//! The runtime decides when and to whom they are sent.
//!
//! A subscriber's *cursor* is the value timestamp of the replica that served it last. At the end of a step, a
//! value timestamp covers exactly the records that the replica has *processed*, which means applied or
//! recognized as duplicates. So the cursor tells which updates the subscriber has seen, and any replica can
//! continue from there.
//!
//! Three details matter:
//!
//! - A timestamp with a 3 for some replica need not cover that replica's first three records, because one of
//!   them can still be blocked. So the records are compared one by one, with their complete timestamps.
//! - An update that two replicas have recorded has two timestamps, and a cursor can cover only one of them.
//! - The merged timestamp of two cursors covers records that neither replica had processed. So the
//!   timestamp of a session is not a valid cursor.

use crate::{
    Rules,
    causal::{ProcessedRecord, RecordKey, RequestId, Timestamp},
    membership::Gap,
    service::{Hashable, Service},
    storage::encoding,
};
use derive_where::derive_where;
use std::{collections::VecDeque, marker::PhantomData};

/// Maximum memory for the updates in a feed, in bytes.
const FEED_BYTES_MAX: usize = 32 << 20;

/// The recently applied updates of one replica, in the order in which it applied them.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct Feed<S: Service> {
    recent: VecDeque<FeedItem>,
    /// The encoded operations of `recent`, concatenated. Keeping decoded records would scatter long-lived
    /// allocations among short-lived ones, and the fragmented heap would slow down every update.
    ops: VecDeque<u8>,
    /// The merged timestamps of all records that were processed before the first of `recent`.
    floor: Timestamp,
    /// The merged timestamps of all processed records: the value timestamp.
    reached: Timestamp,
    /// The sequence numbers that the replica has skipped because their updates are lost (see [`Gap`]). Empty
    /// until the replica passes a gap while this feed exists.
    gaps: Vec<Gap>,
    service: PhantomData<fn() -> S>,
}

/// One applied update, without its operation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FeedItem {
    id: RequestId,
    key: RecordKey,
    ts: Timestamp,
    /// The timestamps of duplicate records, which exist if several replicas accepted the update.
    duplicate_ts: Vec<Timestamp>,
    /// The merged timestamps of all records that were processed up to and including this one.
    upto: Timestamp,
    op_bytes: usize,
}

/// The updates that a subscriber at some cursor has not seen.
#[derive(Clone, Debug, PartialEq)]
pub enum Unseen<S: Service> {
    /// The subscriber must wait, because it has seen updates that this replica has not applied yet.
    NotYet,
    /// The subscriber must start over from the current state, because the feed may have evicted updates that
    /// it needs, or because it has seen an update that the cluster has since lost.
    TooOld,
    /// Exactly these updates, in causal order.
    Updates(Vec<(RequestId, S::Op)>),
}

impl<S: Service> Feed<S> {
    /// Starts the feed of a replica with this value timestamp, whose earlier updates are not known.
    pub fn starting_at(rules: &Rules, value_ts: &Timestamp) -> Self {
        let floor = rules.feed_floor_at_start(value_ts);
        let (recent, ops, gaps) = Default::default();
        Self { recent, ops, floor, reached: value_ts.clone(), gaps, service: PhantomData }
    }

    /// Adds processed records, and forgets the oldest ones beyond the limit of memory.
    pub fn append_within_limit(&mut self, rules: &Rules, processed: &[ProcessedRecord<S>]) {
        self.append(processed);
        self.evict_while(rules, |feed| feed.bytes() > FEED_BYTES_MAX);
    }

    /// Adds the records that a step has processed.
    pub fn append(&mut self, step: &[ProcessedRecord<S>]) {
        for ProcessedRecord { record, is_first } in step {
            self.reached.merge(&record.ts);
            if record.is_void {
                continue;
            }

            if *is_first {
                let op_bytes = self.push_op(&record.update.op);
                let id = record.update.id;
                let key = record.key();
                let ts = record.ts.clone();
                let upto = self.reached.clone();
                let duplicate_ts = Vec::new();
                self.recent.push_back(FeedItem { id, key, ts, duplicate_ts, upto, op_bytes });
                continue;
            }

            // A duplicate usually arrives soon after the original, so search from the newest update. If the
            // update was already evicted, nothing needs recording, because `floor` covers it.
            let same = |recent: &&mut FeedItem| recent.id == record.update.id;
            if let Some(recent) = self.recent.iter_mut().rev().find(same) {
                recent.duplicate_ts.push(record.ts.clone());
            }
        }
    }

    /// Advances the feed to a value timestamp that has skipped lost updates. Call this after passing the
    /// records of the same step to [`Feed::append`].
    pub fn pass_gaps(&mut self, value_ts: &Timestamp, gaps: Vec<Gap>) {
        self.reached.merge(value_ts);
        self.gaps = gaps;
    }

    /// Appends an operation to `ops`, and returns its size in bytes.
    fn push_op(&mut self, op: &S::Op) -> usize {
        // Encoding cannot fail here: the runtime encodes the operation for the journal too, and stops if that
        // fails.
        let bytes = encoding::encode::<S, _>(op).unwrap_or_default();
        if self.ops.capacity() < self.ops.len() + bytes.len() {
            // A ring buffer touches all of its capacity, so doubling it would double the memory.
            self.ops.reserve_exact(bytes.len() + self.ops.len() / 8);
        }
        self.ops.extend(&bytes);
        bytes.len()
    }

    /// Forgets the oldest updates as long as the condition holds.
    pub fn evict_while(&mut self, rules: &Rules, is_too_long: impl Fn(&Self) -> bool) {
        while is_too_long(self)
            && let Some(oldest) = self.recent.pop_front()
        {
            self.ops.drain(..oldest.op_bytes);
            self.floor = rules.feed_floor(&self.floor, &oldest.upto, oldest.key);
        }
    }

    /// Returns the updates that a subscriber at this cursor has not seen. Afterwards, its cursor is
    /// [`Feed::reached`].
    ///
    /// The cost depends on the number of updates since the cursor, not on the length of the feed.
    pub fn unseen(&self, rules: &Rules, cursor: &Timestamp) -> Unseen<S> {
        if !rules.may_continue(cursor, &self.reached) {
            return Unseen::NotYet;
        }
        let has_seen_lost = self.gaps.iter().any(|gap| gap.has_lost(cursor));
        if !rules.may_resume(cursor, &self.floor) || rules.must_start_over(has_seen_lost) {
            return Unseen::TooOld;
        }

        let newest_first = self.recent.iter().rev();
        let newer = newest_first.take_while(|recent| !cursor.covers(&recent.upto));
        let mut unseen = Vec::new();
        let mut bytes = Vec::new();
        let mut start = self.ops.len();
        for FeedItem { id, key, ts, duplicate_ts, op_bytes, .. } in newer {
            start -= op_bytes;
            if rules.has_seen(cursor, *key, ts, duplicate_ts) {
                continue;
            }

            bytes.clear();
            bytes.extend(self.ops.range(start..start + op_bytes));
            let Ok(op) = encoding::decode::<S, _>(&bytes) else { return Unseen::TooOld };
            unseen.push((*id, op));
        }

        unseen.reverse();
        Unseen::Updates(unseen)
    }

    /// Returns whether these updates are the last ones that the replica has applied, in this order.
    pub fn ends_with(&self, ids: impl ExactSizeIterator<Item = RequestId>) -> bool {
        let start = self.recent.len().saturating_sub(ids.len());
        self.recent.range(start..).map(|recent| recent.id).eq(ids)
    }

    /// Returns the cursor of a subscriber that has seen everything here.
    pub fn reached(&self) -> &Timestamp {
        &self.reached
    }

    /// Returns an estimate of the memory for the updates that are kept, in bytes, including spare capacity.
    pub fn bytes(&self) -> usize {
        self.ops.len() / 8 * 9 + self.recent.len() * 2 * size_of::<FeedItem>()
    }

    /// Returns the number of updates that are kept.
    pub fn len(&self) -> usize {
        self.recent.len()
    }

    /// Returns whether no update is kept.
    pub fn is_empty(&self) -> bool {
        self.recent.is_empty()
    }
}
