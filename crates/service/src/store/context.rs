//! Read contexts, which make read-modify-write safe without consensus, as in Dynamo. A client passes the
//! context of its read to a later write. That write then replaces only the values that the read has seen, and
//! keeps those that were written in between.

use chinwag_proto::{
    causal::{ReplicaId, Timestamp},
    membership::MEMBERS_MAX,
};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use std::{
    cmp::Ordering,
    fmt::{self, NumBuffer, Write},
    str::FromStr,
};

/// The updates that an answer reflects, for [`StoreOp::WithContext`](super::StoreOp::WithContext).
///
/// As text and in JSON, a context is a list of numbers separated by dots, such as `4.17.0.2`. The default,
/// `0`, covers no update.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ReadContext(Box<Timestamp>);

/// The error for a string that cannot be parsed as a [`ReadContext`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a context is numbers with dots, such as 4.17.0.2: take it from the response to a read")]
pub struct NoContext;

impl ReadContext {
    /// Returns the context of an answer with this timestamp.
    #[doc(hidden)]
    pub fn from_timestamp(ts: Timestamp) -> Self {
        Self(Box::new(ts))
    }

    /// Returns the timestamp of the answer.
    #[doc(hidden)]
    pub fn ts(&self) -> &Timestamp {
        &self.0
    }

    /// Returns the entry-wise minimum of the context and an update's dependencies. Only the dependencies are
    /// certain to be applied first at every replica, so a context must not reach beyond them.
    pub(super) fn within(&self, prev: &Timestamp) -> Timestamp {
        let mut seen = prev.clone();
        seen.meet(&self.0);
        seen
    }
}

impl Default for ReadContext {
    fn default() -> Self {
        Self::from_timestamp(Timestamp::zero(1))
    }
}

/// An arbitrary total order, for sorting only.
impl Ord for ReadContext {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.total_cmp(&other.0)
    }
}

impl PartialOrd for ReadContext {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Prints the number of ordered updates, followed by the timestamp entry of each replica.
impl fmt::Display for ReadContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut digits = NumBuffer::new();
        f.write_str(self.0.ordered().format_into(&mut digits))?;
        for count in self.0.counts() {
            f.write_char('.')?;
            f.write_str(count.format_into(&mut digits))?;
        }
        Ok(())
    }
}

impl FromStr for ReadContext {
    type Err = NoContext;

    fn from_str(text: &str) -> Result<Self, NoContext> {
        let numbers = text.splitn(1 + usize::from(MEMBERS_MAX), '.').map(str::parse);
        let numbers = numbers.collect::<Result<Vec<u64>, _>>().map_err(|_| NoContext)?;
        let counts: Timestamp = numbers[1..].iter().copied().collect();
        Ok(Self::from_timestamp(counts.widened(1).with(ReplicaId::SEQUENCER, numbers[0])))
    }
}

impl Serialize for ReadContext {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return serializer.collect_str(self);
        }
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for ReadContext {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if deserializer.is_human_readable() {
            return String::deserialize(deserializer)?.parse().map_err(de::Error::custom);
        }
        Timestamp::deserialize(deserializer).map(Self::from_timestamp)
    }
}
