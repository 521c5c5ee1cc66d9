//! The updates that a replica has applied recently, for subscriptions. When and to whom they are sent is up
//! to the runtime.
//!
//! A subscriber's *position* is the value timestamp of the replica that served it last. At the end of a
//! step, a value timestamp covers exactly the records that the replica has processed. So the position
//! says which updates the subscriber has seen, and every replica can continue from there.
//!
//! Three details matter:
//!
//! - A timestamp with the entry 3 does not cover the first three records of that replica, because one of
//!   them can still be blocked. So the records are compared one by one, with their complete timestamps.
//! - An update that two replicas have recorded has two timestamps, and a position can cover only one of them.
//! - The merged timestamp of two positions covers records that neither replica had processed. So the
//!   timestamp of a session is no position.

use super::{Gap, ProcessedRecord, RecordKey, RequestId, Rules, Service, Timestamp};
use crate::{Hashable, encoding};
use derive_where::derive_where;
use std::{collections::VecDeque, marker::PhantomData};

/// The memory for applied updates after which subscribers can resume, in bytes.
const FEED_BYTES_MAX: usize = 32 << 20;

/// The recently applied updates of one replica, in the order in which it applied them.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct Feed<S: Service> {
    recent: VecDeque<Recent>,
    /// The encoded operations of `recent`, one after the other. Decoded records would live long among
    /// short-lived allocations, and the fragmented heap slows down every update.
    ops: VecDeque<u8>,
    /// The merged timestamps of all records that were processed before the first of `recent`.
    floor: Timestamp,
    /// The merged timestamps of all processed records: the value timestamp.
    reached: Timestamp,
    /// The gaps of the replica, if it has passed one since the feed began.
    gaps: Vec<Gap>,
    service: PhantomData<fn() -> S>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Recent {
    id: RequestId,
    key: RecordKey,
    ts: Timestamp,
    /// The timestamps of further records of the update.
    others: Vec<Timestamp>,
    /// The merged timestamps of all records that were processed until then, this one included.
    upto: Timestamp,
    op_bytes: usize,
}

/// The updates that a subscriber at some position has not seen.
#[derive(Clone, Debug, PartialEq)]
pub enum Unseen<S: Service> {
    /// The subscriber has seen updates that this replica has not applied yet. It must wait.
    NotYet,
    /// Some of the updates may be gone, or the subscriber has seen a lost one. It gets the current state.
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
    pub fn note_within_limit(&mut self, rules: &Rules, processed: &[ProcessedRecord<S>]) {
        self.note(processed);
        self.forget_while(rules, |feed| feed.bytes() > FEED_BYTES_MAX);
    }

    /// Adds the records that a step has processed.
    pub fn note(&mut self, step: &[ProcessedRecord<S>]) {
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
                let others = Vec::new();
                self.recent.push_back(Recent { id, key, ts, others, upto, op_bytes });
                continue;
            }
            // A repeated request usually follows soon, so the search begins with the newest update. An update
            // that was forgotten needs no further timestamp, because `floor` covers it.
            let same = |recent: &&mut Recent| recent.id == record.update.id;
            if let Some(recent) = self.recent.iter_mut().rev().find(same) {
                recent.others.push(record.ts.clone());
            }
        }
    }

    /// Follows the value timestamp over gaps, after [`Feed::note`] has got the records of the same step.
    pub fn reach(&mut self, value_ts: &Timestamp, gaps: Vec<Gap>) {
        self.reached.merge(value_ts);
        self.gaps = gaps;
    }

    /// Appends an operation to `ops`, and returns its size in bytes.
    fn push_op(&mut self, op: &S::Op) -> usize {
        // The runtime has encoded the operation for the journal, and stops if that fails.
        let bytes = encoding::encode::<S, _>(op).unwrap_or_default();
        if self.ops.capacity() < self.ops.len() + bytes.len() {
            // A ring buffer touches all of its capacity, so doubling it would double the memory.
            self.ops.reserve_exact(bytes.len() + self.ops.len() / 8);
        }
        self.ops.extend(&bytes);
        bytes.len()
    }

    /// Forgets the oldest updates as long as the condition holds.
    pub fn forget_while(&mut self, rules: &Rules, is_too_long: impl Fn(&Self) -> bool) {
        while is_too_long(self)
            && let Some(oldest) = self.recent.pop_front()
        {
            self.ops.drain(..oldest.op_bytes);
            self.floor = rules.feed_floor(&self.floor, &oldest.upto, oldest.key);
        }
    }

    /// Returns the updates that a subscriber at this position has not seen. Afterwards, its position is
    /// [`Feed::reached`].
    ///
    /// The cost depends on the number of updates since the position, not on the length of the feed.
    pub fn unseen(&self, rules: &Rules, position: &Timestamp) -> Unseen<S> {
        if !rules.may_continue(position, &self.reached) {
            return Unseen::NotYet;
        }
        let has_seen_lost = self.gaps.iter().any(|gap| gap.has_lost(position));
        if !rules.may_resume(position, &self.floor) || rules.must_start_over(has_seen_lost) {
            return Unseen::TooOld;
        }
        let newest_first = self.recent.iter().rev();
        let newer = newest_first.take_while(|recent| !position.covers(&recent.upto));
        let mut unseen = Vec::new();
        let mut bytes = Vec::new();
        let mut start = self.ops.len();
        for Recent { id, key, ts, others, op_bytes, .. } in newer {
            start -= op_bytes;
            if rules.has_seen(position, *key, ts, others) {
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

    /// Returns the position of a subscriber that has seen everything here.
    pub fn reached(&self) -> &Timestamp {
        &self.reached
    }

    /// Returns an estimate of the memory for the updates that are kept, in bytes, including spare capacity.
    pub fn bytes(&self) -> usize {
        self.ops.len() / 8 * 9 + self.recent.len() * 2 * size_of::<Recent>()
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
