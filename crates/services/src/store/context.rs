//! The context of a read, with which a later write keeps the values that this read has not shown.

use chinwag_proto::{MEMBERS_MAX, ReplicaId, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{cmp::Ordering, fmt, str::FromStr};

/// The updates that an answer reflects, for [`StoreOp::WithContext`](super::StoreOp::WithContext).
///
/// As text and in JSON, it is numbers with dots, such as `4.17.0.2`. The default, `0`, has seen nothing.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Context(Box<Timestamp>);

/// A text is not a [`Context`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a context is numbers with dots, such as 4.17.0.2: take it from the response to a read")]
pub struct NoContext;

impl Context {
    /// Returns the context of an answer with this timestamp.
    pub fn of(ts: Timestamp) -> Self {
        Self(Box::new(ts))
    }

    /// Returns the timestamp of the answer.
    pub fn ts(&self) -> &Timestamp {
        &self.0
    }

    /// Returns the part of an update's dependencies that the read had seen. Replicas agree only about the
    /// dependencies, so a context from elsewhere must not add to them.
    pub(super) fn within(&self, prev: &Timestamp) -> Timestamp {
        let mut seen = prev.clone();
        seen.meet(&self.0);
        seen
    }
}

impl Default for Context {
    fn default() -> Self {
        Self::of(Timestamp::zero(1))
    }
}

/// An arbitrary total order, for sorting only.
impl Ord for Context {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for Context {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The number of ordered updates, and then the entry of each replica.
impl fmt::Display for Context {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.ordered())?;
        self.0.counts().try_for_each(|count| write!(f, ".{count}"))
    }
}

impl FromStr for Context {
    type Err = NoContext;

    fn from_str(text: &str) -> Result<Self, NoContext> {
        let numbers = text.splitn(1 + usize::from(MEMBERS_MAX), '.').map(str::parse);
        let numbers = numbers.collect::<Result<Vec<u64>, _>>().map_err(|_| NoContext)?;
        let counts: Timestamp = numbers[1..].iter().copied().collect();
        Ok(Self::of(counts.widened(1).with(ReplicaId::SEQUENCER, numbers[0])))
    }
}

impl Serialize for Context {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(self);
        }
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Context {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer)?.parse().map_err(de::Error::custom);
        }
        Timestamp::deserialize(deserializer).map(Self::of)
    }
}
