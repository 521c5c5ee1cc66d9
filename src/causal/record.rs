//! Updates and their log records. `message.rs` has the messages that carry them.
//!
//! A client sends an [`Update`]. The replica that accepts it, its *origin*, gives it a unique timestamp and
//! stores it as a [`LogRecord`]. An update that is retried at another replica can have several records.

use crate::{
    causal::{RecordKey, ReplicaId, RequestId, Serial, Timestamp},
    membership::Period,
    service::{Hashable, Service},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{cmp::Ordering, fmt, sync::Arc};

/// A request to change the data.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct Update<S: Service> {
    /// The identifier of the request.
    pub id: RequestId,
    /// The period, a numbered span of time, in which the client made the request. Replicas remember the
    /// identifier for a few periods, and refuse the request afterwards. A retry keeps the period.
    #[serde(default)]
    pub period: Period,
    /// When the client made the update, in milliseconds since 1970. All copies of a request have the same
    /// time. Only the service uses it.
    #[serde(default)]
    pub time_ms: u64,
    /// The client promises never to retry a request with a lower serial than this, so that replicas can
    /// forget those identifiers. At most `id.serial`.
    pub acknowledged: Serial,
    /// The dependencies: everything that the client had seen.
    pub prev: Timestamp,
    /// The operation.
    pub op: S::Op,
}

/// An update in the log of a replica.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
pub struct LogRecord<S: Service> {
    /// The replica that accepted the update.
    pub origin: ReplicaId,
    /// `prev` with the entry of `origin` replaced by that replica's own count.
    ///
    /// If the origin has promised to place new updates after an [immediate](crate::service::Order::Immediate)
    /// update, the timestamp counts that update too. This promise is its
    /// [barrier](crate::ordered::AcceptorState::barrier).
    pub ts: Timestamp,
    /// The request itself.
    pub update: Update<S>,
    /// Whether the record only fills the position of an ordered update, because [`Service::decide`] panicked.
    /// Its operation is never applied.
    pub is_void: bool,
}

impl<S: Service> LogRecord<S> {
    /// Creates an ordinary record, which is not void.
    pub fn new(origin: ReplicaId, ts: Timestamp, update: Update<S>) -> Self {
        Self { origin, ts, update, is_void: false }
    }

    /// Returns the identity of the record.
    pub fn key(&self) -> RecordKey {
        RecordKey { origin: self.origin, seq: self.ts.get(self.origin) }
    }

    /// Returns the ordered update that this causal record must still wait for, if any. A record can wait for
    /// one outside its `prev` because of its origin's barrier: see [`LogRecord::ts`].
    pub fn awaited_barrier(&self, value_ts: &Timestamp) -> Option<RecordKey> {
        let origin = ReplicaId::SEQUENCER;
        let is_behind = self.origin != origin && self.ts.ordered() > value_ts.ordered();
        is_behind.then(|| RecordKey { origin, seq: self.ts.ordered() })
    }

    /// Returns the size of the encoded operation in bytes, or zero if it cannot be encoded.
    pub(crate) fn op_bytes(&self) -> usize {
        crate::storage::encoding::size::<S, _>(&self.update.op).unwrap_or(0)
    }

    /// Subtracts the size of the operation from the budget `bytes_left`. Returns whether any budget was left
    /// before that, so that even an oversized record is admitted if it comes first.
    pub(crate) fn consume_budget(&self, bytes_left: &mut usize) -> bool {
        let has_room = *bytes_left > 0;
        *bytes_left = bytes_left.saturating_sub(self.op_bytes());
        has_room
    }

    /// Returns whether `ts` equals `prev`, except for the origin's entry and a possibly higher count of
    /// ordered updates.
    pub fn has_valid_timestamp(&self) -> bool {
        let prev = &self.update.prev;
        let ordered = self.ts.ordered();
        prev.ordered() <= ordered
            && self.ts == prev.with(self.origin, self.key().seq).with(ReplicaId::SEQUENCER, ordered)
    }
}

/// A record that a step has *processed*: it was either applied, or recognized as a duplicate. Subscriptions
/// need both kinds: see [`Feed`](crate::node::Feed).
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
pub struct ProcessedRecord<S: Service> {
    /// The record.
    pub record: Arc<LogRecord<S>>,
    /// Whether this is the first record of its update. If not, it is a duplicate and was not applied again.
    pub is_first: bool,
}

/// Compares updates in an arbitrary total order, for sorting only.
pub(crate) fn update_cmp<S: Hashable>(a: &Update<S>, b: &Update<S>) -> Ordering {
    (a.id, a.period, a.time_ms, a.acknowledged, &a.op)
        .cmp(&(b.id, b.period, b.time_ms, b.acknowledged, &b.op))
        .then_with(|| a.prev.total_cmp(&b.prev))
}

/// Compares lists of records in an arbitrary total order, for sorting only.
pub(crate) fn records_cmp<S: Hashable>(
    a: &[Arc<LogRecord<S>>],
    b: &[Arc<LogRecord<S>>],
) -> Ordering {
    let pairs = a.iter().zip(b).map(|(x, y)| {
        let origins = (x.origin, x.is_void).cmp(&(y.origin, y.is_void));
        origins.then_with(|| x.ts.total_cmp(&y.ts)).then_with(|| update_cmp(&x.update, &y.update))
    });
    pairs.fold(a.len().cmp(&b.len()), Ordering::then)
}

/// Prints `fe0#3 Add(1) after [0,0]`.
impl<S: Service> fmt::Debug for Update<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} {:?} after {:?}", self.id, self.op, self.prev)?;
        if self.period > 0 {
            write!(f, " in period {}", self.period)?;
        }
        Ok(())
    }
}

/// Prints `rm1:2 [0,2] fe0#3 Add(1) after [0,0]`.
impl<S: Service> fmt::Debug for LogRecord<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let void = if self.is_void { " (void)" } else { "" };
        write!(f, "{:?} {:?} {:?}{void}", self.key(), self.ts, self.update)
    }
}
