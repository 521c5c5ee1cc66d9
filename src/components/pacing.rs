//! Limits the work of one step on a long log. Without a long log, every method here returns everything.

use crate::{
    BACKLOG_RECORDS_MIN, Limits, LogRecord, ReplicaId, Service, Timestamp, causal::Replica,
};
use std::{collections::BTreeMap, sync::Arc};

/// The limits for reading the log in one step.
#[derive(Clone, Copy, Debug)]
pub struct Pacing<'a> {
    /// The limits of the replica.
    pub limits: &'a Limits,
    /// Further limits for gossip, which the runtime sets from the state of its link.
    pub window: Option<&'a GossipWindow>,
    /// The records that peers have reported beyond their rows of the timestamp table.
    pub claimed: &'a BTreeMap<ReplicaId, Timestamp>,
}

/// The part of a long log that the runtime can send to a peer now. A handler reads no other records from
/// disk, because the runtime would drop them. For the peer, they are in fragments that were lost.
#[derive(Clone, Debug)]
pub struct GossipWindow {
    /// The records that the peer has, or that are on their way.
    pub sent: Timestamp,
    /// The origins whose records the peer wants from this replica.
    pub origins: Vec<ReplicaId>,
    /// Maximum number of further records.
    pub records: usize,
    /// Maximum size of their operations in bytes. The last record can exceed it.
    pub bytes: usize,
}

impl Pacing<'_> {
    /// Returns the records for gossip to a peer that is known to have those in `known`, ordered by their
    /// keys.
    ///
    /// If they exceed a limit, these are the first ones of each origin. For the receiver, the result is a
    /// message of which some fragments were lost.
    pub fn records_beyond<S: Service>(
        &self,
        known: &Timestamp,
        replica: &Replica<S>,
        to: ReplicaId,
    ) -> Vec<Arc<LogRecord<S>>> {
        let mut sent = known.clone();
        if let Some(claimed) = self.claimed.get(&to) {
            sent.merge(claimed);
        }
        self.select(replica, sent, self.limits.gossip_records)
    }

    /// Returns the records for the answer to a pull, as [`Pacing::records_beyond`] does for other gossip.
    pub fn pulled_records_beyond<S: Service>(
        &self,
        known: &Timestamp,
        replica: &Replica<S>,
    ) -> Vec<Arc<LogRecord<S>>> {
        self.select(replica, known.clone(), self.limits.answer_records)
    }

    /// Returns whether a peer lacks so many records that it should get gossip only from the timer.
    pub fn is_far_behind<S: Service>(&self, replica: &Replica<S>, known: &Timestamp) -> bool {
        replica.log.count_between(known, &replica.replica_ts) > self.limits.batch_lag
    }

    /// Returns the part of the records in `upto` that one step may remove from the log.
    pub fn part_of<S: Service>(&self, upto: &Timestamp, replica: &Replica<S>) -> Timestamp {
        replica.log.limit_discard(upto, self.limits.discard_records, self.limits.discard_bytes)
    }

    /// Returns whether the log does not fit into a message with this number of records.
    pub(crate) fn is_long<S: Service>(&self, replica: &Replica<S>, records_max: usize) -> bool {
        replica.log.len() > records_max || replica.log.bytes() > self.limits.gossip_bytes
    }

    /// Returns the records after `sent`. If they do not all fit, the origins take turns, and a record comes
    /// after its dependencies. Otherwise, the whole backlog of one origin could stay blocked in the
    /// receiver's memory.
    fn select<S: Service>(
        &self,
        replica: &Replica<S>,
        mut sent: Timestamp,
        records_max: usize,
    ) -> Vec<Arc<LogRecord<S>>> {
        let replica_ts = &replica.replica_ts;
        let whole_max = self.window.map_or(records_max, |_| records_max.min(BACKLOG_RECORDS_MIN));
        let is_long = self.is_long(replica, whole_max);
        let window = if is_long { self.window } else { None };
        let is_wanted = |origin| window.is_none_or(|window| window.origins.contains(&origin));
        if let Some(window) = window {
            sent.merge(&window.sent);
        }
        let origins = replica_ts.entries().map(|(origin, count)| (origin, count, sent.get(origin)));
        let origins = origins.filter(|(origin, count, after)| count > after && is_wanted(*origin));
        let queues =
            origins.map(|(origin, count, after)| replica.log.between(origin, after, count));
        if !is_long {
            return queues.flatten().collect();
        }
        let queues: Vec<_> = queues.collect();
        sent.merge(replica.log.discarded());
        // Another peer sends the other origins at the same time, and may be one message behind.
        for (origin, _) in replica_ts.entries().filter(|(origin, _)| !is_wanted(*origin)) {
            sent.set(origin, sent.get(origin).saturating_add(records_max as u64));
        }
        let records_max = window.map_or(records_max, |window| window.records.min(records_max));
        let room = window.map_or(usize::MAX, |window| window.bytes).min(self.limits.gossip_bytes);
        take_in_turns(queues, sent, replica_ts, records_max, room, window.is_some())
    }
}

/// Takes records from the queue of each origin in turn, each after its dependencies, and sorts them by key.
///
/// The receiver has the records in `sent`, and the sender those in `replica_ts`. With `may_stop`, the
/// result ends before a record whose dependencies are in no queue.
pub(crate) fn take_in_turns<S: Service>(
    queues: impl IntoIterator<Item = impl Iterator<Item = Arc<LogRecord<S>>>>,
    mut sent: Timestamp,
    replica_ts: &Timestamp,
    records_max: usize,
    mut room: usize,
    may_stop: bool,
) -> Vec<Arc<LogRecord<S>>> {
    let mut queues: Vec<_> = queues.into_iter().map(Iterator::peekable).collect();
    let mut log = Vec::new();
    while log.len() < records_max {
        let is_ready = |record: &Arc<LogRecord<S>>| {
            let mut others = record.ts.entries().filter(|(origin, _)| *origin != record.origin);
            others.all(|(origin, count)| count.min(replica_ts.get(origin)) <= sent.get(origin))
        };
        queues.retain_mut(|queue| queue.peek().is_some());
        // False dependencies can form a cycle, in which no record is ready. So each message has at least
        // one record, also if the others wait for another peer.
        let turn = queues.iter_mut().position(|queue| queue.peek().is_some_and(is_ready));
        let Some(turn) = turn.or((!may_stop || log.is_empty()).then_some(0)) else {
            break;
        };
        let next = queues.get_mut(turn).and_then(Iterator::next);
        let Some(record) = next.filter(|record| record.takes_room(&mut room)) else { break };
        sent.set(record.origin, record.key().seq);
        log.push(record);
        queues[turn..].rotate_left(1);
    }
    log.sort_unstable_by_key(|record| record.key());
    log
}
