//! Vector timestamps: one counter for the updates that each replica has accepted, and one more for the
//! *ordered* updates, which go through consensus.
//!
//! Timestamps are deliberately not `Ord`. A derived order would be lexicographic, and `<=` would then
//! say nothing about causality.

use crate::causal::RecordKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use smallvec::SmallVec;
use std::{
    cmp::Ordering,
    fmt,
    hash::{Hash, Hasher},
    iter,
};

/// The number of a replica, which is also the position of its entry in timestamps: `rm0`, `rm1` and so on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct ReplicaId(pub u16);

impl ReplicaId {
    /// The virtual origin of ordered updates, which gives them a timestamp entry of their own. It is not a
    /// replica: consensus decides which update comes next, and any member can then add it to its log. See
    /// `ordered/paxos/mod.rs`.
    #[doc(hidden)]
    pub const SEQUENCER: Self = Self(u16::MAX);

    /// The identifier that all read replicas share. A client tells them apart by their addresses.
    #[doc(hidden)]
    pub const READ_REPLICA: Self = Self(u16::MAX - 1);

    /// Returns the position of its entry.
    #[inline]
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl fmt::Debug for ReplicaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::SEQUENCER => f.write_str("ordered"),
            Self::READ_REPLICA => f.write_str("read replica"),
            Self(number) => write!(f, "rm{number}"),
        }
    }
}

/// Number of entries that a timestamp stores without allocation. Larger clusters work, with one allocation
/// for each copy.
pub const INLINE_ENTRIES: usize = 5;

/// A set of updates, as one count for each replica that accepts updates.
///
/// A timestamp *covers* another one if each of its entries is at least as large. It stands for all updates
/// whose timestamps it covers. These are not always the first `n` updates of each replica: `[0,2]` excludes
/// the first update of rm1 if that has the timestamp `[1,1]`.
///
/// A missing entry counts as zero, so `[2,1]` equals `[2,1,0]`. A stored timestamp therefore stays valid when
/// a new member adds an entry to later timestamps.
///
/// One more entry, [`ReplicaId::SEQUENCER`], counts the updates with a place in the total order. It is zero
/// and invisible in a cluster whose service has only causal operations.
#[derive(Clone)]
pub struct Timestamp(SmallVec<u64, { INLINE_ENTRIES + 1 }>);

impl Timestamp {
    /// The name of the newtype struct around a serialized timestamp. Encodings ignore it, and the value
    /// digest recognizes timestamps by it.
    #[doc(hidden)]
    pub const SERDE_NAME: &str = "chinwag::Timestamp";

    /// Returns the timestamp that counts no updates.
    pub fn zero(entries: usize) -> Self {
        Self(SmallVec::from_elem(0, entries + 1))
    }

    /// Returns the number of entries, without that of the ordered updates.
    #[expect(clippy::len_without_is_empty, reason = "a cluster has at least one member")]
    #[inline]
    pub fn len(&self) -> usize {
        self.0.len() - 1
    }

    /// Returns the entry of one replica, or the number of ordered updates. A missing entry is zero.
    #[inline]
    pub fn get(&self, origin: ReplicaId) -> u64 {
        if origin == ReplicaId::SEQUENCER {
            return self.ordered();
        }
        self.0[..self.len()].get(origin.index()).copied().unwrap_or(0)
    }

    /// Returns the number of ordered updates.
    #[inline]
    pub fn ordered(&self) -> u64 {
        self.0[self.len()]
    }

    /// Returns the entries of the replicas in order, and then that of the ordered updates if it is not zero.
    #[inline]
    pub fn entries(&self) -> impl Iterator<Item = (ReplicaId, u64)> + '_ {
        let ordered = Some((ReplicaId::SEQUENCER, self.ordered())).filter(|(_, n)| *n > 0);
        self.counts().enumerate().map(|(i, n)| (ReplicaId(i as u16), n)).chain(ordered)
    }

    /// Returns the entries of the replicas in order, without the number of ordered updates.
    #[inline]
    #[doc(hidden)]
    pub fn counts(&self) -> impl Iterator<Item = u64> + '_ {
        self.0[..self.len()].iter().copied()
    }

    /// Returns whether every entry is at least as large as in `other`.
    #[inline]
    pub fn covers(&self, other: &Self) -> bool {
        if self.0.len() != other.0.len() {
            return self.padded_pairs(other).all(|(a, b)| a >= b);
        }
        self.0.iter().zip(&other.0).all(|(a, b)| a >= b)
    }

    /// Finds the first entry in which this timestamp exceeds `other`, and returns the record that it names.
    /// For example, `[1,5,2]` and `[1,3,0]` give `rm1:5`. Returns `None` if `other` covers this timestamp.
    #[doc(hidden)]
    pub fn first_beyond(&self, other: &Self) -> Option<RecordKey> {
        let beyond = self.entries().find(|(origin, seq)| *seq > other.get(*origin));
        beyond.map(|(origin, seq)| RecordKey { origin, seq })
    }

    /// Returns a copy with at least this number of entries. Further entries are zero, because a new replica
    /// has recorded nothing yet.
    #[doc(hidden)]
    pub fn widened(&self, entries: usize) -> Self {
        let mut wide = self.clone();
        let ordered = wide.0.pop().unwrap_or(0);
        wide.0.resize(entries.max(self.len()).max(1), 0);
        wide.0.push(ordered);
        wide
    }

    /// Takes the entry-wise maximum with `other`. The result has the length of the longer timestamp.
    #[inline]
    pub fn merge(&mut self, other: &Self) {
        if self.0.len() != other.0.len() {
            *self = Self(self.padded_pairs(other).map(|(a, b)| a.max(b)).collect());
            return;
        }

        for (a, b) in self.0.iter_mut().zip(&other.0) {
            *a = (*a).max(*b);
        }
    }

    /// Takes the entry-wise minimum with `other`. The result has the length of the longer timestamp.
    #[doc(hidden)]
    pub fn meet(&mut self, other: &Self) {
        if self.0.len() != other.0.len() {
            *self = Self(self.padded_pairs(other).map(|(a, b)| a.min(b)).collect());
            return;
        }

        for (a, b) in self.0.iter_mut().zip(&other.0) {
            *a = (*a).min(*b);
        }
    }

    /// Replaces one entry, or adds it if it is missing.
    #[inline]
    #[doc(hidden)]
    pub fn set(&mut self, origin: ReplicaId, count: u64) {
        let is_ordered = origin == ReplicaId::SEQUENCER;
        if !is_ordered && origin.index() >= self.len() {
            *self = self.widened(origin.index() + 1);
        }

        let index = if is_ordered { self.len() } else { origin.index() };
        self.0[index] = count;
    }

    /// A copy with one entry replaced.
    #[inline]
    #[doc(hidden)]
    pub fn with(&self, origin: ReplicaId, count: u64) -> Self {
        let mut ts = self.clone();
        ts.set(origin, count);
        ts
    }

    /// Returns the sum of the entries.
    ///
    /// If `b` covers `a` and they differ, `a.weight() < b.weight()`. Sorting by weight therefore puts causes
    /// before effects, whereas causality itself is only a partial order and cannot be sorted by.
    pub fn weight(&self) -> u128 {
        self.0.iter().map(|n| u128::from(*n)).sum()
    }

    /// An arbitrary total order, for sorting only.
    #[doc(hidden)]
    pub fn total_cmp(&self, other: &Self) -> Ordering {
        if self.0.len() != other.0.len() {
            let differing = self.padded_pairs(other).find(|(a, b)| a != b);
            return differing.map_or(Ordering::Equal, |(a, b)| a.cmp(&b));
        }
        self.0.cmp(&other.0)
    }

    /// Pairs the entries of two timestamps, with zero for a missing one, and the ordered updates last.
    #[cold]
    fn padded_pairs<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (u64, u64)> + 'a {
        let padded = |ts: &'a Self| ts.counts().chain(iter::repeat(0));
        let counts = padded(self).zip(padded(other)).take(self.len().max(other.len()));
        counts.chain([(self.ordered(), other.ordered())])
    }
}

impl PartialEq for Timestamp {
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        if self.0.len() != other.0.len() {
            return self.total_cmp(other).is_eq();
        }
        self.0 == other.0
    }
}

impl Eq for Timestamp {}

/// Leaves out the zeros after the last positive entry of a replica, because equality ignores them.
impl Hash for Timestamp {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        let counts = &self.0[..self.len()];
        let end = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
        counts[..end].hash(state);
        self.ordered().hash(state);
    }
}

/// Builds a timestamp from its entries, in the order of the replicas.
impl FromIterator<u64> for Timestamp {
    fn from_iter<I: IntoIterator<Item = u64>>(entries: I) -> Self {
        Self(entries.into_iter().chain([0]).collect())
    }
}

/// One element of a timestamp as text: the number of ordered updates is a string, such as `[2,0,"5"]`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Entry {
    Count(u64),
    Ordered(String),
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_struct(Self::SERDE_NAME, &Entries(self))
    }
}

/// The content of a serialized timestamp.
struct Entries<'a>(&'a Timestamp);

impl Serialize for Entries<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self(ts) = self;
        if !serializer.is_human_readable() {
            return ts.0.serialize(serializer);
        }

        let ordered = Some(ts.ordered()).filter(|count| *count > 0);
        let ordered = ordered.map(|count| Entry::Ordered(count.to_string()));
        serializer.collect_seq(ts.counts().map(Entry::Count).chain(ordered))
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            let all = SmallVec::deserialize(deserializer)?;
            let missing = || de::Error::custom("a timestamp has at least one entry");
            return if all.len() > 1 { Ok(Self(all)) } else { Err(missing()) };
        }

        let entries = Vec::<Entry>::deserialize(deserializer)?;
        let mut counts = Vec::new();
        let mut ordered = 0;
        for entry in entries {
            match entry {
                Entry::Count(count) => counts.push(count),
                Entry::Ordered(text) => ordered = text.parse().map_err(de::Error::custom)?,
            }
        }

        let mut ts: Self = counts.into_iter().collect();
        ts.set(ReplicaId::SEQUENCER, ordered);
        Ok(ts)
    }
}

/// Causality: `a < b` if `b` covers `a` and they differ; concurrent timestamps do not compare.
impl PartialOrd for Timestamp {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        match (self.covers(other), other.covers(self)) {
            (true, true) => Some(Ordering::Equal),
            (true, false) => Some(Ordering::Greater),
            (false, true) => Some(Ordering::Less),
            (false, false) => None,
        }
    }

    #[inline]
    fn le(&self, other: &Self) -> bool {
        other.covers(self)
    }
}

/// Prints `[2,0,1]`, or `[2,0,1;5]` with five ordered updates.
impl fmt::Debug for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[")?;
        for (i, n) in self.counts().enumerate() {
            write!(f, "{}{n}", if i == 0 { "" } else { "," })?;
        }
        if self.ordered() > 0 {
            write!(f, ";{}", self.ordered())?;
        }
        f.write_str("]")
    }
}
