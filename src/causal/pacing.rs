//! Limits how much of the log one step sends or discards.
//!
//! While a peer is absent, the log can grow to millions of records on disk. Handling all of them in one step
//! would stall the replica, so the methods here select a portion. A short log is always handled whole. The
//! *origin* of a record is the replica that accepted its update.
//!
//! The limits themselves are in `node/limits.rs`.

use crate::{
    causal::{LogRecord, Replica, ReplicaId, Timestamp},
    node::{BACKLOG_OP_BYTES_MIN, BACKLOG_RECORDS_MIN, Limits},
    service::Service,
};
use std::{collections::BTreeMap, sync::Arc};

/// The limits for reading the log in one step.
#[derive(Clone, Copy, Debug)]
pub struct Pacing<'a> {
    /// The limits of the replica.
    pub limits: &'a Limits,
    /// Further limits for gossip, which the runtime sets from the state of its connection to the peer.
    pub window: Option<&'a GossipWindow>,
    /// The records that each peer says it has. This can be ahead of the peer's row in the timestamp table,
    /// which counts only records that we have too.
    pub claimed: &'a BTreeMap<ReplicaId, Timestamp>,
}

/// The flow-control window for gossip: the part of a long log that the runtime can send to a peer now.
///
/// A handler reads no other records from disk, because the runtime would only drop them. Omitting them is
/// safe, because to the peer it looks like the loss of some fragments.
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
    /// Returns the records to gossip to a peer that already has those in `known`, sorted by key.
    ///
    /// If they exceed a limit, only the oldest ones of each origin are returned. To the receiver, this looks
    /// like a message of which some fragments were lost.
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

    /// Returns whether a peer lacks so many records or bytes that it should get gossip only from the timer.
    pub fn is_far_behind<S: Service>(&self, replica: &Replica<S>, known: &Timestamp) -> bool {
        // An estimate, because the exact sizes would have to be read from disk.
        let record_bytes = replica.log.bytes() / replica.log.len().max(1);
        let backlog_records = (BACKLOG_OP_BYTES_MIN / record_bytes.max(1)).max(1);

        let lag_max = self.limits.batch_lag.min(backlog_records as u64);
        replica.log.count_between(known, &replica.replica_ts) > lag_max
    }

    /// Returns the timestamp up to which one step may discard records. It is at most `upto`.
    pub fn discardable_part<S: Service>(
        &self,
        upto: &Timestamp,
        replica: &Replica<S>,
    ) -> Timestamp {
        replica.log.limit_discard(upto, self.limits.discard_records, self.limits.discard_bytes)
    }

    /// Returns whether the log exceeds `records_max` records, or the byte limit of a gossip message.
    pub(crate) fn is_long<S: Service>(&self, replica: &Replica<S>, records_max: usize) -> bool {
        replica.log.len() > records_max || replica.log.bytes() > self.limits.gossip_bytes
    }

    /// Returns the records that `sent` does not count. If they do not all fit, they are selected round-robin
    /// from the origins, each after its dependencies. Sending one origin at a time could leave its whole
    /// backlog blocked in the receiver's memory.
    fn select<S: Service>(
        &self,
        replica: &Replica<S>,
        mut sent: Timestamp,
        records_max: usize,
    ) -> Vec<Arc<LogRecord<S>>> {
        let replica_ts = &replica.replica_ts;
        let is_backlog =
            replica.log.len() > BACKLOG_RECORDS_MIN || replica.log.bytes() > BACKLOG_OP_BYTES_MIN;
        let is_long = self.is_long(replica, records_max) || (is_backlog && self.window.is_some());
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
        // The receiver fetches the remaining origins from other peers in parallel. Assume that one more
        // message for each of those origins is on its way, so that we can send the records that depend on it.
        for (origin, _) in replica_ts.entries().filter(|(origin, _)| !is_wanted(*origin)) {
            sent.set(origin, sent.get(origin).saturating_add(records_max as u64));
        }

        let records_max = window.map_or(records_max, |window| window.records.min(records_max));
        let bytes_left =
            window.map_or(usize::MAX, |window| window.bytes).min(self.limits.gossip_bytes);
        take_round_robin(queues, sent, replica_ts, records_max, bytes_left, window.is_some())
    }
}

/// Takes records from the queue of each origin in turn, each after its dependencies, and sorts them by key.
///
/// The receiver has the records in `sent`, and the sender those in `replica_ts`. The result is limited to
/// `records_max` records and about `bytes_left` bytes of operations. If every queue begins with a record
/// whose dependencies are unsent, the selection stops there if `may_stop` is set. Otherwise such a record is
/// taken anyway.
pub(crate) fn take_round_robin<S: Service>(
    queues: impl IntoIterator<Item = impl Iterator<Item = Arc<LogRecord<S>>>>,
    mut sent: Timestamp,
    replica_ts: &Timestamp,
    records_max: usize,
    mut bytes_left: usize,
    may_stop: bool,
) -> Vec<Arc<LogRecord<S>>> {
    let mut queues: Vec<_> = queues.into_iter().map(Iterator::peekable).collect();
    let mut log = Vec::new();

    while log.len() < records_max {
        let is_sendable = |record: &Arc<LogRecord<S>>| {
            let mut others = record.ts.entries().filter(|(origin, _)| *origin != record.origin);
            others.all(|(origin, count)| count.min(replica_ts.get(origin)) <= sent.get(origin))
        };
        queues.retain_mut(|queue| queue.peek().is_some());

        // A faulty client can invent dependencies that form a cycle, so that no record is ever sendable. To
        // guarantee progress, each message gets at least one record.
        let turn = queues.iter_mut().position(|queue| queue.peek().is_some_and(is_sendable));
        let turn = match turn {
            Some(turn) => turn,
            None if may_stop && !log.is_empty() => break,
            None => 0,
        };

        let next = queues.get_mut(turn).and_then(Iterator::next);
        let Some(record) = next.filter(|record| record.consume_budget(&mut bytes_left)) else {
            break;
        };
        sent.set(record.origin, record.key().seq);
        log.push(record);
        queues[turn..].rotate_left(1);
    }

    log.sort_unstable_by_key(|record| record.key());
    log
}
