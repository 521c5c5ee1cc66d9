//! Splits work over machines.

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

    /// Whether the item at this place, from 0, belongs to this share.
    pub fn contains(self, place: u64) -> bool {
        place % self.total == self.number - 1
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
        let parts = text.split_once('/').map(|(number, of)| (number.parse(), of.parse()));
        match parts {
            Some((Ok(number), Ok(of))) if (1..=of).contains(&number) && of <= SHARDS_MAX => {
                Ok(Self { number, total: of })
            }
            _ => Err(format!("use I/N with 1 to {SHARDS_MAX} shards, such as 2/8")),
        }
    }
}
