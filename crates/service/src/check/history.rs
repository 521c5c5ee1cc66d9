//! Represents a *history*: the updates of one execution, with the timestamps that the protocol would give
//! them. A *record* is an update as logged by its *origin*, which is the replica that accepted it, or the
//! sequencer for an ordered update. A retried update can have several records.
//!
//! A *view* is a causally closed subset of a history: what a replica may have applied at some moment. It has
//! nothing to do with the views of Paxos. `scripts.rs` extends histories, and `values.rs` applies their
//! records to the service.

use crate::dynamic::erased::{ErasedOp, ErasedService};
use chinwag_proto::{
    causal::{ReplicaId, RequestId, Timestamp},
    service::{AppliedUpdate, Order},
    storage::encoding::{self, DataError},
};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// A subset of a history's records as a bit set, in which bit `i` stands for record `i`.
pub type RecordSet = u32;

/// Maximum number of records in a history.
pub const RECORDS_MAX: usize = RecordSet::BITS as usize;

/// An operation that a client can send, or the one into which `Service::decide` has turned it.
#[derive(Debug)]
pub struct Operation {
    pub op: ErasedOp,
    /// The operation before its migration, if a client of the service's earlier version has sent it.
    pub unmigrated: Option<ErasedOp>,
    pub order: Order,
    /// The name of the enum variant of `op`. It is empty for types such as numbers and tuples.
    pub kind: String,
    /// The encoding of `op`.
    pub bytes: Vec<u8>,
    pub hash: u64,
}

/// An update as one replica has logged it, or as consensus has ordered it.
#[derive(Clone, Debug)]
pub struct Record {
    pub id: RequestId,
    pub origin: ReplicaId,
    /// The dependencies: the updates that the client or the leader had seen.
    pub prev: Timestamp,
    pub ts: Timestamp,
    pub time_ms: u64,
    /// The client's number, as passed to the function that generates the sample operations.
    pub client_number: u64,
    /// For an update that a replica issues itself (`Service::expiry` or `Service::tick`): how long after the
    /// last update it happens. The `time_ms` of such a record is zero. `None` for the update of a client.
    pub issued_after_ms: Option<u64>,
    /// The operation of the client.
    pub sent: Arc<Operation>,
    /// The operation that replicas apply. It differs from `sent` only for an ordered update.
    pub decided: Arc<Operation>,
}

/// A causally closed set of records that a replica can have applied, with the resulting value timestamp.
#[derive(Clone, Debug)]
pub struct View {
    pub set: RecordSet,
    pub ts: Timestamp,
}

/// The records of a run, in the order in which they were made.
#[derive(Clone, Debug)]
pub struct History {
    replicas: u16,
    entries: Vec<Entry>,
}

#[derive(Clone, Debug)]
struct Entry {
    record: Arc<Record>,
    /// The records that every replica applies before this one.
    dependencies: RecordSet,
    hash: u64,
}

impl Operation {
    pub fn new(op: ErasedOp, old: Option<ErasedOp>, order: Order) -> Result<Self, DataError> {
        let bytes = encoding::encode_sorted::<ErasedService, _>(&op)?;
        let old_bytes =
            old.as_ref().map(encoding::encode_sorted::<ErasedService, _>).transpose()?;
        let hash = mix(xxh3_64(&bytes), old_bytes.map_or(0, |bytes| xxh3_64(&bytes)));
        let kind = kind_of(&format!("{op:?}"));
        Ok(Self { op, unmigrated: old, order, kind, bytes, hash })
    }
}

impl Record {
    pub fn is_ordered(&self) -> bool {
        self.origin == ReplicaId::SEQUENCER
    }

    /// Returns whether this record depends on another one.
    pub fn has_seen(&self, other: &Self) -> bool {
        self.prev.covers(&other.ts)
    }

    /// Returns the update as the service gets it, with `op` in place of the stored operation.
    pub fn update<'a>(&'a self, op: &'a ErasedOp) -> AppliedUpdate<'a, ErasedOp> {
        AppliedUpdate { op, id: self.id, prev: &self.prev, ts: &self.ts, time_ms: self.time_ms }
    }

    /// Returns a hash of the record that reads the timestamp entries in the order of `replicas`. Permuting
    /// that list renumbers the replicas.
    fn hash(&self, replicas: &[ReplicaId]) -> u64 {
        let mut hash = mix(self.sent.hash, self.decided.hash);
        hash = mix(mix(hash, self.id.client.0), self.id.serial.number);
        hash = mix(mix(hash, self.client_number), self.time_ms);
        for replica in replicas {
            hash = mix(hash, self.prev.get(*replica) << 32 | self.ts.get(*replica));
        }
        mix(hash, self.prev.ordered() << 32 | self.ts.ordered())
    }
}

impl History {
    pub fn new(replicas: u16) -> Self {
        Self { replicas, entries: Vec::new() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Returns the set of all records.
    pub fn all(&self) -> RecordSet {
        RecordSet::MAX.checked_shr((RECORDS_MAX - self.len()) as u32).unwrap_or(0)
    }

    pub fn zero_ts(&self) -> Timestamp {
        Timestamp::zero(self.replicas.into())
    }

    pub fn records(&self) -> impl DoubleEndedIterator<Item = &Arc<Record>> {
        self.entries.iter().map(|entry| &entry.record)
    }

    /// Returns the records in a set, each with its bit.
    pub fn records_in(
        &self,
        set: RecordSet,
    ) -> impl DoubleEndedIterator<Item = (RecordSet, &Arc<Record>)> {
        self.entries_in(set).map(|(bit, entry)| (bit, &entry.record))
    }

    /// Returns the first record of each update.
    pub fn updates(&self) -> impl Iterator<Item = &Arc<Record>> {
        let all = self.records_in(self.all());
        all.filter(|(bit, record)| !self.has_update(bit - 1, record.id)).map(|(_, record)| record)
    }

    /// Returns whether `set` contains any record of the update `id`.
    pub fn has_update(&self, set: RecordSet, id: RequestId) -> bool {
        self.records_in(set).any(|(_, record)| record.id == id)
    }

    /// Returns the last update of each client, if it is in `set`. Only such a client can read `set` next,
    /// because a session must see its own writes.
    pub fn sessions_in(&self, set: RecordSet) -> impl Iterator<Item = &Arc<Record>> {
        self.updates().filter(move |last| {
            let is_later =
                |other: &Arc<Record>| other.id.client == last.id.client && other.id > last.id;
            last.issued_after_ms.is_none()
                && self.has_update(set, last.id)
                && !self.records().any(is_later)
        })
    }

    /// Returns the records of a set on which no other record in it depends. A replica can have applied any of
    /// them last.
    pub fn maximal_records(&self, set: RecordSet) -> RecordSet {
        set & !self.entries_in(set).fold(0, |all, (_, entry)| all | entry.dependencies)
    }

    /// Returns the replicas that can make the next record. Replicas without a record are interchangeable, so
    /// only one of them is included (symmetry reduction).
    pub fn origins(&self) -> impl Iterator<Item = ReplicaId> + use<> {
        let used = self.records().filter(|r| !r.is_ordered()).map(|r| r.origin.0 + 1).max();
        (0..self.replicas.min(used.unwrap_or(0) + 1)).map(ReplicaId)
    }

    /// Returns the number of the next record of an origin.
    pub fn next_number(&self, origin: ReplicaId) -> u64 {
        self.records().filter(|record| record.origin == origin).count() as u64 + 1
    }

    /// Returns the timestamp of the next causal record of an origin. It covers the last immediate update,
    /// because such an update acts as a barrier: every replica orders its later records after it.
    pub fn next_timestamp(&self, origin: ReplicaId, prev: &Timestamp) -> Timestamp {
        let immediate = self.records().rfind(|record| record.sent.order == Order::Immediate);
        let barrier = immediate.map_or(0, |record| record.ts.ordered()).max(prev.ordered());
        prev.with(origin, self.next_number(origin)).with(ReplicaId::SEQUENCER, barrier)
    }

    /// Returns this history with one more record.
    pub fn with(&self, record: Record) -> Self {
        let mut awaited = record.prev.clone();
        if !record.is_ordered() {
            awaited.set(ReplicaId::SEQUENCER, record.ts.ordered());
        }
        let dependencies = self.view_from(awaited).set;

        let hash = record.hash(&(0..self.replicas).map(ReplicaId).collect::<Vec<_>>());
        let entry = Entry { record: Arc::new(record), dependencies, hash };
        Self { replicas: self.replicas, entries: [&self.entries[..], &[entry]].concat() }
    }

    /// Returns the smallest view whose timestamp covers `ts`.
    pub fn view_from(&self, mut ts: Timestamp) -> View {
        let mut set = 0;
        loop {
            let before = set;
            for (bit, record) in self.records_in(!before) {
                if ts.covers(&record.ts)
                    || (record.is_ordered() && record.ts.ordered() <= ts.ordered())
                {
                    set |= bit;
                    ts.merge(&record.ts);
                }
            }

            if set == before {
                return View { set, ts };
            }
        }
    }

    /// Returns all views, the empty one first.
    pub fn views(&self) -> Vec<View> {
        let mut views = vec![View { set: 0, ts: self.zero_ts() }];
        for (bit, record) in self.records_in(self.all()) {
            for index in 0..views.len() {
                if views[index].set & bit != 0 {
                    continue;
                }

                let view = self.view_from(merged(&views[index].ts, &record.ts));
                if views.iter().all(|known| known.set != view.set) {
                    views.push(view);
                }
            }
        }
        views
    }

    /// Returns the value timestamp after the records of a set.
    pub fn timestamp_of(&self, set: RecordSet) -> Timestamp {
        self.records_in(set).fold(self.zero_ts(), |ts, (_, record)| merged(&ts, &record.ts))
    }

    /// Returns a hash of the records in a set. Equal sets have the same hash even in different histories.
    pub fn set_hash(&self, set: RecordSet) -> u64 {
        self.entries_in(set).fold(0, |sum, (_, entry)| sum.wrapping_add(entry.hash))
    }

    /// Returns a hash for recognising equivalent histories, which differ only in the numbering of their
    /// replicas or in the order of independent steps.
    pub fn canonical_hash(&self) -> u64 {
        let first_update = |origin| self.records().find(|r| r.origin == origin).map(|r| r.id);
        let mut replicas: Vec<_> = (0..self.replicas).map(ReplicaId).collect();
        replicas.sort_by_key(|origin| first_update(*origin));
        self.records().fold(0, |sum, record| sum.wrapping_add(record.hash(&replicas)))
    }

    fn entries_in(&self, set: RecordSet) -> impl DoubleEndedIterator<Item = (RecordSet, &Entry)> {
        let all = self.entries.iter().enumerate().map(|(index, entry)| (1 << index, entry));
        all.filter(move |(bit, _)| set & bit != 0)
    }
}

/// Returns the names of the nested variants at the start of an operation's `Debug` text, such as
/// `Hall::Reserved`.
fn kind_of(mut text: &str) -> String {
    let mut names = Vec::new();
    while text.starts_with(char::is_uppercase) {
        let rest = text.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
        names.push(&text[..text.len() - rest.len()]);
        text = rest.strip_prefix('(').unwrap_or_default();
    }
    names.join("::")
}

/// Returns the least timestamp that covers both.
pub fn merged(one: &Timestamp, other: &Timestamp) -> Timestamp {
    let mut both = one.clone();
    both.merge(other);
    both
}

/// Adds a number to a hash, with the finaliser of SplitMix64.
fn mix(hash: u64, number: u64) -> u64 {
    let mut mixed = (hash.rotate_left(23) ^ number).wrapping_add(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ mixed >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ mixed >> 31
}

#[cfg(test)]
mod tests {
    #[test]
    fn kind_has_the_names_of_nested_variants() {
        let texts = ["Hall(Reserved { seat: 1 })", "Add(\"Milk\")", "Reset", "(1, Red)"];

        assert_eq!(texts.map(super::kind_of), ["Hall::Reserved", "Add", "Reset", ""]);
    }
}
