//! Timelines: the histories of a cluster. `replica_manager/timelines.rs` has the handler that begins one.
//!
//! A restore of a backup or a data directory begins a new timeline, with one replica as its only member. It
//! needs no vote. The others then join it as new members. Replicas ignore the messages of other timelines,
//! and a session continues in the new one only if that has kept all updates which the session has seen.

use crate::{GAP_NUMBERS, Timestamp};
use serde::{Deserialize, Serialize};

/// Maximum number of earlier timelines that a cluster remembers. It refuses the sessions of older ones.
pub const EARLIER_TIMELINES_MAX: usize = 6;

/// The identity of one history of a cluster. A later timeline compares as greater, unless a clock was wrong.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Timeline {
    /// Records have numbers after this one. It is the time of the beginning in microseconds since 1970, so
    /// that positions stay valid as fencing numbers: no earlier timeline has used one in each microsecond.
    pub start: u64,
    /// A random number, which tells timelines with the same start apart.
    pub random: u32,
}

/// The timeline of a cluster, and those from which it descends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timelines {
    /// The present timeline.
    pub current: Timeline,
    /// The earlier timelines, oldest first, each with its records that the next one has kept.
    pub earlier: Vec<(Timeline, Timestamp)>,
}

impl Timeline {
    /// The timeline of a cluster that was never restored.
    pub const FIRST: Self = Self { start: 0, random: 0 };

    /// Returns this timeline with a start above this position. Only a wrong clock makes a change necessary.
    pub(crate) fn after_position(self, position: u64) -> Self {
        if position < self.start {
            self
        } else {
            Self { start: self.number_after(position), ..self }
        }
    }

    /// Returns the number after which an entry continues in this timeline, if it has reached `used` before.
    pub(crate) fn number_after(self, used: u64) -> u64 {
        // Gaps can take an entry ahead of the clock. The remainder then gives other numbers to each restore
        // of one backup.
        self.start.max(used + GAP_NUMBERS + self.start % GAP_NUMBERS)
    }
}

impl Timelines {
    /// Returns whether the present timeline continues the records that `ts` counts in `timeline`.
    pub fn keeps(&self, timeline: Timeline, ts: &Timestamp) -> bool {
        timeline == self.current
            || ts.weight() == 0
            || self.earlier.iter().any(|(earlier, kept)| *earlier == timeline && kept.covers(ts))
    }

    /// Ends the present timeline with the records in `kept`, and continues with `next`.
    pub fn begin(&mut self, next: Timeline, kept: Timestamp) {
        if self.earlier.len() == EARLIER_TIMELINES_MAX {
            self.earlier.remove(0);
        }
        self.earlier.push((self.current, kept));
        self.current = next;
    }
}
