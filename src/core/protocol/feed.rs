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

use super::{LogRecord, ProcessedRecord, Rules, Service, Timestamp};
use crate::Hashable;
use derive_where::derive_where;
use std::{collections::VecDeque, sync::Arc};

/// The recently applied updates of one replica, in the order in which it applied them.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct Feed<S: Service> {
    recent: VecDeque<Recent<S>>,
    /// The merged timestamps of all records that were processed before the first of `recent`.
    floor: Timestamp,
    /// The merged timestamps of all processed records: the value timestamp.
    reached: Timestamp,
    /// The sizes of all updates in `recent` together.
    size: usize,
}

#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
struct Recent<S: Service> {
    record: Arc<LogRecord<S>>,
    /// The timestamps of further records of the update.
    others: Vec<Timestamp>,
    /// The merged timestamps of all records that were processed until then, this one included.
    upto: Timestamp,
    size: usize,
}

/// The updates that a subscriber at some position has not seen.
#[derive(Clone, Debug, PartialEq)]
pub enum Unseen<S: Service> {
    /// The subscriber has seen updates that this replica has not applied yet. It must wait.
    NotYet,
    /// Some of the updates may be gone. The subscriber gets the current state instead.
    TooOld,
    /// Exactly these updates, in causal order.
    Updates(Vec<Arc<LogRecord<S>>>),
}

impl<S: Service> Feed<S> {
    /// Starts the feed of a replica with this value timestamp, whose earlier updates are not known.
    pub fn starting_at(rules: &Rules, value_ts: &Timestamp) -> Self {
        let floor = rules.feed_floor_at_start(value_ts);
        Self { recent: VecDeque::new(), floor, reached: value_ts.clone(), size: 0 }
    }

    /// Adds the records that a step has processed. Then forgets the oldest updates until the sizes of the
    /// others add up to `size_max` at most.
    pub fn note(
        &mut self,
        rules: &Rules,
        step: &[ProcessedRecord<S>],
        size_of: impl Fn(&LogRecord<S>) -> usize,
        size_max: usize,
    ) {
        for ProcessedRecord { record, is_first } in step {
            self.reached.merge(&record.ts);
            if *is_first {
                let (upto, size) = (self.reached.clone(), size_of(record));
                self.size += size;
                let (record, others) = (Arc::clone(record), Vec::new());
                self.recent.push_back(Recent { record, others, upto, size });
                continue;
            }
            // A repeated request usually follows soon, so the search begins with the newest update. An update
            // that was forgotten needs no further timestamp, because `floor` covers it.
            let same = |recent: &&mut Recent<S>| recent.record.update.id == record.update.id;
            if let Some(recent) = self.recent.iter_mut().rev().find(same) {
                recent.others.push(record.ts.clone());
            }
        }
        while self.size > size_max {
            let Some(oldest) = self.recent.pop_front() else { return };
            self.size -= oldest.size;
            self.floor = rules.feed_floor(&self.floor, &oldest.upto, oldest.record.key());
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
        if !rules.may_resume(position, &self.floor) {
            return Unseen::TooOld;
        }
        let newest_first = self.recent.iter().rev();
        let newer = newest_first.take_while(|recent| !position.covers(&recent.upto));
        let unseen = newer.filter(|recent| {
            let Recent { record, others, .. } = recent;
            !rules.has_seen(position, record.key(), &record.ts, others)
        });
        let mut unseen: Vec<_> = unseen.map(|recent| Arc::clone(&recent.record)).collect();
        unseen.reverse();
        Unseen::Updates(unseen)
    }

    /// Returns the position of a subscriber that has seen everything here.
    pub fn reached(&self) -> &Timestamp {
        &self.reached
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
