//! Read replicas, which answer queries but accept no updates, and for which no member ever waits. The runtime
//! decides which member a read replica polls, and transfers snapshots.
//!
//! A read replica has no row in the timestamp table, so members may discard records that it lacks. It starts
//! from a member's snapshot, and then polls for new records. Each member keeps one buffer of recent records
//! for all read replicas. A read replica that falls behind this buffer fetches a new snapshot.
//!
//! The reply to a poll is ordinary gossip. Its timestamp table tells the read replica which records every
//! member has, so that it can discard them. As with any gossip, the table counts only once the receiver holds
//! all of the sender's records. Otherwise it could forget a request identifier before a duplicate arrives.
//!
//! `configuration.rs` defines epochs and gaps, and `timeline.rs` timelines. `node/limits.rs` limits the size
//! of a reply.

use crate::{
    Gossip,
    causal::{LogRecord, RecordKey, ReplicaId, Timestamp, take_round_robin},
    membership::{Gap, Timeline},
    node::{Change, DurableState, ReplicaNode, ReplicaState},
    service::{Hashable, Service},
};
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// The estimated memory of a buffered record, excluding its encoded operation, in bytes.
const RECORD_BYTES_EXTRA: usize = 320;

/// How far a read replica has caught up, as it reports in each poll.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReadReplicaProgress {
    /// The records that the read replica has.
    pub replica_ts: Timestamp,
    /// The records that the read replica knows every member to have.
    pub discarded: Timestamp,
    /// The epoch of the read replica.
    pub epoch: u64,
    /// The timeline of these records.
    pub timeline: Timeline,
}

impl ReadReplicaProgress {
    /// Returns the progress of a read replica with this state.
    pub fn new<S: Service>(replica: &DurableState<S>) -> Self {
        Self {
            replica_ts: replica.replica_ts().clone(),
            discarded: replica.everywhere().clone(),
            epoch: replica.epoch(),
            timeline: replica.timeline(),
        }
    }
}

/// The reply of a member to the poll of a read replica.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
#[allow(clippy::large_enum_variant, reason = "a reply lives only while it is encoded or handled")]
pub enum ReadReplicaReply<S: Service> {
    /// The next records, for [`ReplicaNode::on_gossip`].
    Records(Gossip<S>),
    /// The read replica cannot catch up from this member's records, and needs a snapshot.
    TooOld,
}

/// The latest records of a member, including those that have left its log. A crash loses them.
#[derive(Clone, Debug, PartialEq)]
#[derive_where(Eq, Hash; S: Hashable)]
#[derive_where(Default)]
pub struct RecentRecords<S: Service> {
    /// The latest records of each origin, in ascending order.
    by_origin: BTreeMap<ReplicaId, VecDeque<Arc<LogRecord<S>>>>,
    /// The origin and the size of each record, oldest first.
    arrivals: VecDeque<(ReplicaId, usize)>,
    bytes: usize,
}

impl<S: Service> RecentRecords<S> {
    /// Adds the records of all changes since the last call, and forgets the oldest ones beyond `bytes_max`.
    pub fn append(&mut self, changes: &[Change<S>], bytes_max: usize) {
        for change in changes {
            let Change::Log { records, .. } = change else { continue };
            for record in records {
                let bytes = record.op_bytes() + RECORD_BYTES_EXTRA;
                self.by_origin.entry(record.origin).or_default().push_back(Arc::clone(record));
                self.arrivals.push_back((record.origin, bytes));
                self.bytes += bytes;
            }
        }

        while self.bytes > bytes_max
            && let Some((origin, bytes)) = self.arrivals.pop_front()
        {
            self.by_origin.get_mut(&origin).and_then(VecDeque::pop_front);
            self.bytes -= bytes;
        }
    }

    /// Returns the keys of the kept records, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = RecordKey> {
        self.by_origin.values().flatten().map(|record| record.key())
    }

    /// Returns the records of one origin after the number `known`, if the first of them is kept.
    fn after(
        &self,
        origin: ReplicaId,
        known: u64,
    ) -> Option<impl Iterator<Item = Arc<LogRecord<S>>>> {
        let records = self.by_origin.get(&origin)?;
        let skipped = records.binary_search_by_key(&(known + 1), |record| record.key().seq).ok()?;
        Some(records.range(skipped..).cloned())
    }
}

impl ReplicaNode {
    /// Returns whether this is a read replica, which has no timestamp entry of its own.
    pub fn is_read_replica(&self) -> bool {
        self.id == ReplicaId::READ_REPLICA
    }

    /// Returns whether this member has anything new for a read replica. Until then, it delays its reply to a
    /// poll.
    pub fn has_news_for<S: Service>(
        &self,
        state: &ReplicaState<S>,
        read_replica: &ReadReplicaProgress,
    ) -> bool {
        self.rules()
            .has_news_for_read_replica(read_replica, &ReadReplicaProgress::new(&state.durable))
    }

    /// Returns the reply to the poll of a read replica. The member's state does not change.
    pub fn reply_to_read_replica<S: Service>(
        &self,
        state: &ReplicaState<S>,
        recent: &RecentRecords<S>,
        read_replica: &ReadReplicaProgress,
    ) -> ReadReplicaReply<S> {
        let replica = &state.durable;
        let received = &read_replica.replica_ts;

        // Gossip carries only the gaps of the newest configuration, so an older gap needs a snapshot.
        let listed_gaps = replica
            .configuration()
            .map(|configuration| configuration.all_gaps())
            .unwrap_or_default();
        let is_unknown =
            |gap: &Gap| received.get(gap.origin) < gap.end && !listed_gaps.contains(gap);
        // A read replica that holds a lost record would differ from the members forever.
        if read_replica.timeline != replica.timeline()
            || replica.has_lost(received)
            || replica.gaps().iter().any(is_unknown)
        {
            return ReadReplicaReply::TooOld;
        }

        let ts = replica.replica_ts().clone();
        let mut queues = Vec::<Box<dyn Iterator<Item = _>>>::new();
        for (origin, _) in ts.entries().filter(|(origin, count)| *count > received.get(*origin)) {
            let known = replica.causal.log.after_gaps(origin, received.get(origin));
            if let Some(records) = recent.after(origin, known) {
                queues.push(Box::new(records));
            } else if self.rules().is_too_old(known, replica.discarded().get(origin)) {
                return ReadReplicaReply::TooOld;
            } else {
                queues.push(Box::new(replica.records_after(origin, known)));
            }
        }

        let (records_max, bytes_max) =
            (self.limits.read_replica_records, self.limits.read_replica_bytes);
        // `may_stop` is false, so the reply is filled even with records whose dependencies are unsent.
        let log = take_round_robin(queues, received.clone(), &ts, records_max, bytes_max, false);
        let everywhere = self.rules().everywhere_for_read_replica(replica.everywhere(), &ts);
        let table = vec![everywhere; self.members(replica).replicas.into()];
        let configuration = Self::configuration_report(replica, read_replica.epoch);
        ReadReplicaReply::Records(Gossip {
            log,
            ts,
            complete: true,
            asks: false,
            table,
            configuration,
        })
    }

    /// Returns whether a read replica has records that the cluster has lost, according to a member's
    /// snapshot. It must then keep its data, which may be the last copy of these updates.
    pub fn holds_lost_records<S: Service>(
        read_replica: &DurableState<S>,
        snapshot: &DurableState<S>,
    ) -> bool {
        snapshot.has_lost(read_replica.replica_ts())
            || !snapshot.keeps(read_replica.timeline(), read_replica.replica_ts())
    }

    /// Turns a member's snapshot into the state of a read replica.
    ///
    /// The snapshot replaces the read replica's state, even if that has additional records. This is safe
    /// because a read replica acknowledges no updates, and a session that has seen these records waits until
    /// they arrive again.
    pub fn adopt_snapshot<S: Service>(&self, snapshot: &mut DurableState<S>) {
        snapshot.forget_member();
    }
}
