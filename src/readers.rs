//! Readers: replicas that answer queries, and that no member waits for. The runtime decides which member a
//! reader asks, and transfers the copies.
//!
//! A reader has no row in a timestamp table, so members discard records that it lacks. It begins with a copy
//! of a member, and then polls for records. A member keeps its latest records for all readers together, and a
//! reader that needs an older one takes a new copy.
//!
//! The reply to a poll is gossip, which the reader handles as any replica does. Its table says that every
//! member has the records in the sender's `everywhere`. As with any gossip, the reader believes this only
//! when it holds all records of the sender, because it could otherwise forget an identifier too early.

use super::{
    Change, Gap, Gossip, LogRecord, ManagerState, RecordKey, Replica, ReplicaId, ReplicaManager,
    Service, Timeline, Timestamp, components::take_in_turns,
};
use crate::Hashable;
use derive_where::derive_where;
use serde::{Deserialize, Serialize};
use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// The memory of a kept record beside its encoded operation, in bytes, as an estimate.
const RECORD_BYTES_EXTRA: usize = 320;

/// How far a reader is. A poll contains nothing else that the protocol uses.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ReaderProgress {
    /// The records that the reader has.
    pub replica_ts: Timestamp,
    /// The records that the reader knows every member to have.
    pub discarded: Timestamp,
    /// The epoch of the reader.
    pub epoch: u64,
    /// The timeline of these records.
    pub timeline: Timeline,
}

impl ReaderProgress {
    /// Returns the progress of a reader with this state.
    pub fn of<S: Service>(replica: &Replica<S>) -> Self {
        Self {
            replica_ts: replica.replica_ts().clone(),
            discarded: replica.everywhere().clone(),
            epoch: replica.epoch(),
            timeline: replica.timeline(),
        }
    }
}

/// The reply of a member to the poll of a reader.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[derive_where(Eq, Hash; S: Hashable)]
#[serde(bound = "")]
#[allow(clippy::large_enum_variant, reason = "a reply lives only while it is encoded or handled")]
pub enum ReaderReply<S: Service> {
    /// The next records, for [`ReplicaManager::on_gossip`].
    Records(Gossip<S>),
    /// The member no longer has some records that the reader lacks. A copy of the member has them.
    TooOld,
}

/// The latest records of a member, also those that have left its log. A crash loses them.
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
    pub fn note(&mut self, changes: &[Change<S>], bytes_max: usize) {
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

impl ReplicaManager {
    /// Returns whether this replica is a reader: it has no place in the cluster.
    pub fn is_reader(&self) -> bool {
        self.id == ReplicaId::READER
    }

    /// Returns whether a reply would help a reader. A member holds a poll until then.
    pub fn has_news_for<S: Service>(
        &self,
        state: &ManagerState<S>,
        reader: &ReaderProgress,
    ) -> bool {
        self.rules().has_news_for_reader(reader, &ReaderProgress::of(&state.replica))
    }

    /// Returns the reply to the poll of a reader. The member does not change.
    pub fn reply_to_reader<S: Service>(
        &self,
        state: &ManagerState<S>,
        recent: &RecentRecords<S>,
        reader: &ReaderProgress,
    ) -> ReaderReply<S> {
        let replica = &state.replica;
        let reader_ts = &reader.replica_ts;
        // The reader learns only the gaps that the newest group names.
        let named = replica.group().map(|group| group.all_gaps()).unwrap_or_default();
        let is_unknown = |gap: &Gap| reader_ts.get(gap.origin) < gap.end && !named.contains(gap);
        // A reader that holds a lost record would differ from the members forever.
        if reader.timeline != replica.timeline()
            || replica.has_lost(reader_ts)
            || replica.gaps().iter().any(is_unknown)
        {
            return ReaderReply::TooOld;
        }
        let ts = replica.replica_ts().clone();
        let mut queues = Vec::<Box<dyn Iterator<Item = _>>>::new();
        for (origin, _) in ts.entries().filter(|(origin, count)| *count > reader_ts.get(*origin)) {
            let known = replica.causal.log.after_gaps(origin, reader_ts.get(origin));
            if let Some(records) = recent.after(origin, known) {
                queues.push(Box::new(records));
            } else if self.rules().is_too_old(known, replica.discarded().get(origin)) {
                return ReaderReply::TooOld;
            } else {
                queues.push(Box::new(replica.records_after(origin, known)));
            }
        }
        let (records_max, bytes_max) = (self.limits.reader_records, self.limits.reader_bytes);
        let log = take_in_turns(queues, reader_ts.clone(), &ts, records_max, bytes_max, false);
        let everywhere = self.rules().everywhere_for_reader(replica.everywhere(), &ts);
        let table = vec![everywhere; self.members(replica).replicas.into()];
        let group = Self::group_report(replica, reader.epoch);
        ReaderReply::Records(Gossip { log, ts, complete: true, asks: false, table, group })
    }

    /// Returns whether a reader has records that the cluster has given up, according to the copy of a member.
    /// The reader can have the last copy of these updates, so it must keep its data.
    pub fn holds_lost_records<S: Service>(reader: &Replica<S>, copy: &Replica<S>) -> bool {
        copy.has_lost(reader.replica_ts()) || !copy.keeps(reader.timeline(), reader.replica_ts())
    }

    /// Turns the copy of a member into the state of a reader.
    ///
    /// The copy replaces the reader's own state, although that can have further records. A reader has
    /// acknowledged none of them, and sessions that have seen them wait until they return.
    pub fn adopt_copy<S: Service>(&self, copy: &mut Replica<S>) {
        copy.forget_member();
    }
}
