//! Timelines, which keep the history of a cluster after a restore apart from its history before.
//! `restore.rs` has the handler that begins one.
//!
//! Restoring a backup or a data directory can lose updates, so it begins a new timeline. The restored replica
//! is its only member, which needs no consensus, and the others join as new members. Replicas ignore messages
//! from other timelines. A session can continue only if the restore kept every update that it has seen.

use crate::{causal::Timestamp, membership::GAP_NUMBERS};
use serde::{Deserialize, Serialize};

/// Maximum number of earlier timelines that a cluster remembers. It refuses the sessions of older ones.
pub const EARLIER_TIMELINES_MAX: usize = 6;

/// The identity of one history of a cluster. A later timeline compares as greater, unless a clock was wrong.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timeline {
    /// When the timeline began, in microseconds since 1970. Its new records have sequence numbers above this
    /// value. Positions of ordered updates therefore remain valid fencing tokens across a restore, because no
    /// cluster orders more than one update per microsecond.
    pub start: u64,
    /// A random number, which tells timelines with the same start apart.
    pub random: u32,
}

/// The timeline of a cluster, and those from which it descends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timelines {
    /// The current timeline.
    pub current: Timeline,
    /// The earlier timelines, oldest first, each with a timestamp of the records that survived its end.
    pub earlier: Vec<(Timeline, Timestamp)>,
}

impl Timeline {
    /// The timeline of a cluster that was never restored.
    pub const FIRST: Self = Self { start: 0, random: 0 };

    /// Returns this timeline with `start` raised above `position`, which is necessary only if a clock was
    /// wrong.
    pub(crate) fn after_position(self, position: u64) -> Self {
        if position < self.start {
            self
        } else {
            Self { start: self.number_after(position), ..self }
        }
    }

    /// Returns the sequence number after which an origin continues in this timeline, given the highest number
    /// that it is known to have used.
    pub(crate) fn number_after(self, used: u64) -> u64 {
        // Skipped numbers can put an origin ahead of the clock. Adding the remainder of `start` then makes
        // two restores of the same backup continue at different numbers.
        self.start.max(used + GAP_NUMBERS + self.start % GAP_NUMBERS)
    }
}

impl Timelines {
    /// Returns whether all records that `ts` counts in `timeline` have survived into the current timeline.
    pub fn keeps(&self, timeline: Timeline, ts: &Timestamp) -> bool {
        timeline == self.current
            || ts.weight() == 0
            || self.earlier.iter().any(|(earlier, kept)| *earlier == timeline && kept.covers(ts))
    }

    /// Ends the current timeline with the records in `kept`, and continues with `next`.
    pub fn begin(&mut self, next: Timeline, kept: Timestamp) {
        if self.earlier.len() == EARLIER_TIMELINES_MAX {
            self.earlier.remove(0);
        }
        self.earlier.push((self.current, kept));
        self.current = next;
    }
}
