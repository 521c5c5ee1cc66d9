//! Splits a list of work items, such as models, evenly among several machines.

use std::{fmt, str::FromStr};

/// Maximum number of shards of one piece of work.
pub const SHARDS_MAX: u64 = 10_000;

/// One of several equal shares, written `2/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Shard {
    /// The number of this shard, from 1.
    pub number: u64,
    /// The total number of shards.
    pub total: u64,
}

impl Shard {
    /// All of the work.
    pub const ALL: Self = Self { number: 1, total: 1 };

    /// Returns whether the item with this zero-based index belongs to the shard.
    pub fn contains(self, index: u64) -> bool {
        index % self.total == self.number - 1
    }
}

impl fmt::Display for Shard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.number, self.total)
    }
}

impl FromStr for Shard {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/').map(|(number, total)| (number.parse(), total.parse()));
        match parts {
            Some((Ok(number), Ok(total)))
                if (1..=total).contains(&number) && total <= SHARDS_MAX =>
            {
                Ok(Self { number, total })
            }
            _ => Err(format!("use I/N with 1 to {SHARDS_MAX} shards, such as 2/8")),
        }
    }
}
