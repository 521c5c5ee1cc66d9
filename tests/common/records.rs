//! Builds the log of a replica by hand, for states that a small cluster does not reach.

use super::Transcript;
use chinwag_proto::{
    causal::{LogRecord, ReplicaId, RequestId, Serial, Timestamp, Update},
    membership::Gap,
    node::{Change, DurableState},
    rules::STANDARD,
};
use std::sync::Arc;

/// The encoded size of the operation of each record from [`record_after`].
pub const OP_BYTES: usize = 12;

/// Returns a record whose update has no other record, and acknowledges nothing.
pub fn record_after(prev: Timestamp, origin: ReplicaId, seq: u64) -> LogRecord<Transcript> {
    let id = RequestId::in_model(origin.0.into(), seq);
    let op = format!("{:05}:{seq:05}", origin.0);
    let ts = prev.with(origin, seq);
    LogRecord::new(origin, ts, Update::new(op, prev, id, Serial::default(), Default::default()))
}

/// Returns the origin and the sequence number of each record.
pub fn keys(records: impl IntoIterator<Item = Arc<LogRecord<Transcript>>>) -> Vec<(u16, u64)> {
    records.into_iter().map(|record| (record.origin.0, record.key().seq)).collect()
}

pub trait DurableStateExt {
    /// Logs a record, and counts it in the replica timestamp.
    fn add(&mut self, record: LogRecord<Transcript>);

    /// Logs records of one origin that all depend on `prev`.
    fn add_all(&mut self, prev: Timestamp, origin: ReplicaId, seqs: impl IntoIterator<Item = u64>) {
        for seq in seqs {
            self.add(record_after(prev.clone(), origin, seq));
        }
    }

    /// Passes a gap from the last record of an origin up to `end`.
    fn skip_to(&mut self, origin: ReplicaId, end: u64);

    fn discard(&mut self, upto: Timestamp);
}

impl DurableStateExt for DurableState<Transcript> {
    fn add(&mut self, record: LogRecord<Transcript>) {
        let replica_ts = self.replica_ts().with(record.origin, record.key().seq);
        self.commit(&STANDARD, &Change::Log { replica_ts, records: vec![record.into()] });
    }

    fn skip_to(&mut self, origin: ReplicaId, end: u64) {
        let gap = Gap { origin, last: self.count_of(origin), end };
        self.commit(&STANDARD, &Change::PassGap { gap });
    }

    fn discard(&mut self, upto: Timestamp) {
        self.commit(&STANDARD, &Change::Discard { upto });
    }
}
